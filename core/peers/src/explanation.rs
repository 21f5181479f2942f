//! Result of `explain` for one key: its location, its record on each replica, and what reads would return.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::Serialize;

use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{BucketId, NodeNumber};
use ringkeep_causality::{Record, encoding};
use ringkeep_wire::control::{self, Kind, proto};

/// Maximum number of replicas or reads in one explanation, above what any bucket has.
const ROWS_MAX: usize = 1_024;

/// A request to explain one key.
#[derive(Clone, Debug)]
pub struct ExplainRequest {
    /// The bucket.
    pub bucket: BucketId,
    /// The key.
    pub key: Bytes,
    /// Deadline of the whole operation.
    pub deadline: Deadline,
}

/// A replica's state of a key.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct KeyState {
    /// The record without its values, if there is one.
    pub record: Option<Record>,
    /// Whether the copy is recovering, and so counts in no read quorum.
    pub recovering: bool,
    /// The owners to which this replica still has to deliver the key.
    pub missing_owners: BTreeSet<NodeNumber>,
}

/// A replica and its reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaReply {
    /// The node.
    pub node: NodeNumber,
    /// True for an owner, false for a fallback.
    pub owner: bool,
    /// The replica's data, or why it is unknown.
    pub held: Result<KeyState, String>,
}

/// The result of a read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReadOutcome {
    /// One value.
    Value,
    /// No value: missing, deleted or expired.
    Absent,
    /// Several live siblings, which the client must merge.
    Siblings(usize),
    /// Too few owners can reply, and why.
    Unavailable(String),
}

/// Encodes a replica's state of a key for the reply.
#[must_use]
pub fn inspect_reply(key_state: KeyState) -> proto::InspectReply {
    let record = key_state
        .record
        .map(|record| encoding::encode(&record))
        .unwrap_or_default();
    let missing_owners = key_state
        .missing_owners
        .into_iter()
        .map(|owner| owner.0)
        .collect();
    proto::InspectReply {
        record,
        recovering: key_state.recovering,
        owed: missing_owners,
    }
}

/// Decodes a replica's state of a key.
///
/// # Errors
/// `InvalidArgument` or `Corruption` for an invalid reply.
pub fn key_state_of(reply: Kind) -> Result<KeyState> {
    match reply {
        Kind::InspectReply(reply) => {
            let record = if reply.record.is_empty() {
                None
            } else {
                Some(encoding::decode(&reply.record)?)
            };
            let missing_owners = reply.owed.into_iter().map(NodeNumber).collect();
            Ok(KeyState {
                record,
                recovering: reply.recovering,
                missing_owners,
            })
        }
        _ => Err(control::unexpected_reply("an inspection")),
    }
}

/// Diagnosis of one key by one member. Not a snapshot: each replica was asked once.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Explanation {
    /// The bucket's name.
    pub bucket: String,
    /// Partition of the key.
    pub partition: u32,
    /// Epoch of the topology that determined the owners.
    pub epoch: u64,
    /// Id of the member that asked the replicas.
    pub answered_by: String,
    /// Owners, then fallbacks, each in preference order.
    pub replicas: Vec<ReplicaInfo>,
    /// Results that reads would have now, for r = 1 up to the bucket's n. Strong buckets have only
    /// one, for a majority.
    pub reads: Vec<ReadAnswer>,
}

/// One replica of a key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct ReplicaInfo {
    /// The node's stable id.
    pub id: String,
    /// The node's number.
    pub number: u32,
    /// `owner`, `leader` (the owner that leads the key's partition of a strong bucket) or `fallback`.
    pub role: String,
    /// `up`, `suspect` or `down`, as the answering member sees it.
    pub state: String,
    /// Whether the node answered.
    pub reachable: bool,
    /// Why it did not answer.
    pub error: Option<String>,
    /// Whether the replica counts towards read quorums: it is an owner, has answered and is not recovering.
    pub counts: bool,
    /// Whether the copy may have lost data and is being repaired.
    pub recovering: bool,
    /// The replica's record of the key, or `None` if it has none or did not answer.
    pub record: Option<HeldRecord>,
    /// Number of answering replicas that hold a hint for this one, because it missed a write.
    pub hints_pending: u64,
}

/// Summary of a replica's record.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct HeldRecord {
    /// Live siblings.
    pub values: u32,
    /// Deletes among the siblings.
    pub tombstones: u32,
    /// Expired siblings.
    pub expired: u32,
    /// Hash of the record in hexadecimal. Equal hashes mean equal records.
    pub hash: String,
    /// Time of the newest write, in Unix milliseconds.
    pub time_ms: u64,
    /// Age of the newest write by the answering member's clock.
    pub age_ms: u64,
    /// Number of entries in the version vector.
    pub clock_entries: u32,
}

/// Result that a read would have.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct ReadAnswer {
    /// Number of owners that must answer.
    pub r: u32,
    /// `value`, `absent`, `siblings` (a `get` raises a conflict) or `unavailable`.
    pub answer: String,
    /// Number of live siblings in the result.
    pub siblings: u32,
    /// Reason if the answer is `unavailable`.
    pub reason: Option<String>,
}

const FALLBACK: &str = "fallback";

/// Returns the name of a replica's role.
#[must_use]
pub fn role(owner: bool) -> String {
    if owner { "owner" } else { FALLBACK }.to_owned()
}

impl From<Explanation> for proto::ExplainReply {
    fn from(explanation: Explanation) -> Self {
        let replica = |replica: ReplicaInfo| proto::ReplicaReply {
            id: replica.id,
            number: replica.number,
            role: replica.role,
            state: replica.state,
            error: replica.error,
            recovering: replica.recovering,
            record: replica.record.map(|held| proto::HeldRecord {
                values: held.values,
                tombstones: held.tombstones,
                expired: held.expired,
                hash: held.hash,
                time_ms: held.time_ms,
                age_ms: held.age_ms,
                clock_entries: held.clock_entries,
            }),
            hints_pending: replica.hints_pending,
        };
        let read = |read: ReadAnswer| proto::ReadAnswer {
            r: read.r,
            answer: read.answer,
            siblings: read.siblings,
            reason: read.reason,
        };
        Self {
            bucket: explanation.bucket,
            partition: explanation.partition,
            epoch: explanation.epoch,
            answered_by: explanation.answered_by,
            replicas: explanation.replicas.into_iter().map(replica).collect(),
            reads: explanation.reads.into_iter().map(read).collect(),
        }
    }
}

impl TryFrom<proto::ExplainReply> for Explanation {
    type Error = Error;

    fn try_from(reply: proto::ExplainReply) -> Result<Self> {
        if reply.replicas.len().max(reply.reads.len()) > ROWS_MAX {
            return Err(Error::invalid(format!(
                "an explanation with more than {ROWS_MAX} rows"
            )));
        }
        let replica = |replica: proto::ReplicaReply| ReplicaInfo {
            id: replica.id,
            number: replica.number,
            counts: replica.role != FALLBACK && replica.error.is_none() && !replica.recovering,
            role: replica.role,
            state: replica.state,
            reachable: replica.error.is_none(),
            error: replica.error,
            recovering: replica.recovering,
            record: replica.record.map(|held| HeldRecord {
                values: held.values,
                tombstones: held.tombstones,
                expired: held.expired,
                hash: held.hash,
                time_ms: held.time_ms,
                age_ms: held.age_ms,
                clock_entries: held.clock_entries,
            }),
            hints_pending: replica.hints_pending,
        };
        let read = |read: proto::ReadAnswer| ReadAnswer {
            r: read.r,
            answer: read.answer,
            siblings: read.siblings,
            reason: read.reason,
        };
        Ok(Self {
            bucket: reply.bucket,
            partition: reply.partition,
            epoch: reply.epoch,
            answered_by: reply.answered_by,
            replicas: reply.replicas.into_iter().map(replica).collect(),
            reads: reply.reads.into_iter().map(read).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Explanation {
        let record = HeldRecord {
            values: 2,
            tombstones: 1,
            expired: 1,
            hash: "00ff".to_owned(),
            time_ms: 9,
            age_ms: 3,
            clock_entries: 4,
        };
        let replica = |number, role: &str, error: Option<&str>| ReplicaInfo {
            id: format!("id{number}"),
            number,
            role: role.to_owned(),
            state: "up".to_owned(),
            reachable: error.is_none(),
            error: error.map(str::to_owned),
            counts: role == "owner" && error.is_none(),
            recovering: false,
            record: error.is_none().then(|| record.clone()),
            hints_pending: 7,
        };
        let read = |r, reason: Option<&str>| ReadAnswer {
            r,
            answer: "siblings".to_owned(),
            siblings: 2,
            reason: reason.map(str::to_owned),
        };
        Explanation {
            bucket: "carts".to_owned(),
            partition: 12,
            epoch: 5,
            answered_by: "id1".to_owned(),
            replicas: vec![
                replica(1, "owner", None),
                replica(2, "owner", Some("refused")),
                replica(3, "fallback", None),
            ],
            reads: vec![read(1, None), read(2, Some("why"))],
        }
    }

    #[test]
    fn an_explanation_travels_whole() {
        let reply = proto::ExplainReply::from(sample());
        assert_eq!(Explanation::try_from(reply).unwrap(), sample());
    }

    #[test]
    fn an_explanation_without_bound_is_refused() {
        let mut reply = proto::ExplainReply::from(sample());
        reply.reads = vec![proto::ReadAnswer::default(); ROWS_MAX + 1];
        assert!(Explanation::try_from(reply).is_err());
    }
}
