//! Explains a key of an eventual bucket: what this node holds, and what reads would return. Records come without
//! their values, so that the reply stays small.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::Coordinator;
use crate::replica::CopyRole;
use ringkeep_base::error::Result;
use ringkeep_base::ids::{BucketId, NodeNumber, PartitionId, TraceId};
use ringkeep_causality::{Payload, Record, encoding};
use ringkeep_peers::{KeyState, ReadOutcome, ReplicaReply};
use ringkeep_ring::preference::Nodes;
use ringkeep_ring::{BucketSettings, Resolver, Topology, scaled};

impl Coordinator {
    /// This node's data for a key, as an owner or as a fallback.
    ///
    /// # Errors
    /// `NoSuchBucket`, and errors of the engine.
    pub fn inspect(&self, bucket: BucketId, key: &Bytes) -> Result<KeyState> {
        // A node that is no owner looks at its fallback copy, as in a sloppy read.
        let sloppy = true;
        let replicas = self.key_replicas(bucket, key, sloppy, TraceId::default())?;
        let record = self.context.replica.read(replicas.copy, bucket, key)?;
        let record = record
            .map(|bytes| encoding::decode(&bytes).map(without_values))
            .transpose()?;
        let mut missing_owners: BTreeSet<NodeNumber> = self
            .context
            .hints
            .owners_with_hint(replicas.partition, bucket, key)
            .into_iter()
            .collect();
        if replicas.copy.role == CopyRole::Fallback && record.is_some() {
            missing_owners.extend(self.context.replica.fallbacks().lacking(replicas.partition));
        }
        Ok(KeyState {
            record,
            recovering: !self.context.replica.counts(replicas.copy),
            missing_owners,
        })
    }
}

/// Predicts the results of reads with r = 1 up to the bucket's n, if `me` coordinates them.
#[must_use]
pub fn predict_reads(
    topology: &Topology,
    partition: PartitionId,
    bucket: &BucketSettings,
    me: NodeNumber,
    replies: &[ReplicaReply],
    now_ms: u64,
) -> Vec<ReadOutcome> {
    let sets = topology.replica_set(partition, bucket).sets();
    let counts = topology.replica_set(partition, bucket).counts();
    let predict = |r| {
        let needed = counts.iter().map(|n| scaled(r, &bucket.n, n));
        let sets: Vec<_> = sets.iter().zip(needed).collect();
        answer_of_sets(&sets, me, replies, bucket.resolver, now_ms)
    };
    (1..=bucket.n.total()).map(predict).collect()
}

/// Removes the values. The hash does not cover them, so it stays the same.
fn without_values(mut record: Record) -> Record {
    for sibling in &mut record.siblings {
        if let Payload::Value(bytes) = &mut sibling.payload {
            *bytes = Bytes::new();
        }
    }
    record
}

/// Like `answer`, for several sets of owners that must each give enough replies. The present owners' records
/// decide what is shown.
fn answer_of_sets(
    sets: &[(&Nodes, usize)],
    me: NodeNumber,
    replies: &[ReplicaReply],
    resolver: Resolver,
    now_ms: u64,
) -> ReadOutcome {
    let of_set = |(set, r): &(&Nodes, usize)| {
        let replies: Vec<ReplicaReply> = replies
            .iter()
            .filter(|reply| set.contains(&reply.node))
            .cloned()
            .collect();
        answer(*r, me, &replies, resolver, now_ms)
    };
    let answers: Vec<ReadOutcome> = sets.iter().map(of_set).collect();
    let unavailable = answers
        .iter()
        .find(|answer| matches!(answer, ReadOutcome::Unavailable(_)));
    unavailable
        .or(answers.first())
        .cloned()
        .unwrap_or(ReadOutcome::Absent)
}

/// Predicts a read of `r` owners, if the coordinator asks them in preference order and gets the same replies.
/// The coordinator is `me` if that is an owner, else the first owner that replied. A real read uses the first
/// replies and then repairs the owners, so below a majority its result may differ.
#[must_use]
pub fn answer(
    r: usize,
    me: NodeNumber,
    replies: &[ReplicaReply],
    resolver: Resolver,
    now_ms: u64,
) -> ReadOutcome {
    let mut owners: Vec<&ReplicaReply> = replies.iter().filter(|reply| reply.owner).collect();
    if owners.len() < r {
        let there = owners.len();
        return ReadOutcome::Unavailable(format!(
            "r={r} needs {r} owners and the cluster has {there} for this key"
        ));
    }
    let own = owners.iter().position(|owner| owner.node == me);
    if let Some(first) = own.or_else(|| owners.iter().position(|owner| owner.held.is_ok())) {
        let coordinator = owners.remove(first);
        owners.insert(0, coordinator);
    }
    let mut merged = Record::default();
    let mut counted = 0;
    let mut reasons = String::new();
    for (position, owner) in owners.iter().enumerate() {
        if counted == r {
            break;
        }
        match &owner.held {
            Err(reason) => reasons.push_str(&format!("; n{}: {reason}", owner.node)),
            Ok(key_state) => {
                // The coordinator uses its own record even if its copy does not count.
                let is_coordinator = position == 0;
                if (is_coordinator || !key_state.recovering)
                    && let Some(record) = &key_state.record
                {
                    merged = merged.merge(record);
                }
                if key_state.recovering {
                    reasons.push_str(&format!("; n{}: its copy is recovering", owner.node));
                } else {
                    counted += 1;
                }
            }
        }
    }
    if counted < r {
        let there = owners.len();
        return ReadOutcome::Unavailable(format!(
            "r={r} needs {r} of {there} owners, {counted} can answer{reasons}"
        ));
    }
    match (resolver, merged.live(now_ms).count()) {
        (Resolver::Lww, _) if merged.shown(now_ms).is_some() => ReadOutcome::Value,
        (Resolver::Lww, _) | (Resolver::Siblings, 0) => ReadOutcome::Absent,
        (Resolver::Siblings, 1) => ReadOutcome::Value,
        (Resolver::Siblings, more) => ReadOutcome::Siblings(more),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkeep_base::ids::{Actor, CopyNumber, Dot, Time};
    use ringkeep_causality::Sibling;

    fn sibling(node: u32, time: u64, payload: Payload) -> Sibling {
        let actor = Actor {
            node: NodeNumber(node),
            copy: CopyNumber(1),
        };
        Sibling {
            dot: Dot {
                time: Time(time),
                actor,
            },
            payload,
            expires: None,
        }
    }

    fn written(node: u32, time: u64) -> Option<Record> {
        Some(Record::first(sibling(
            node,
            time,
            Payload::Value(Bytes::new()),
        )))
    }

    fn replica(node: u32, held: Result<Option<Record>, &str>) -> ReplicaReply {
        let held = held
            .map(|record| KeyState {
                record,
                ..KeyState::default()
            })
            .map_err(str::to_owned);
        ReplicaReply {
            node: NodeNumber(node),
            owner: true,
            held,
        }
    }

    fn answers(me: u32, replies: &[ReplicaReply], resolver: Resolver) -> Vec<ReadOutcome> {
        (1..=3)
            .map(|r| answer(r, NodeNumber(me), replies, resolver, 0))
            .collect()
    }

    fn reason(answer: &ReadOutcome) -> &str {
        match answer {
            ReadOutcome::Unavailable(reason) => reason,
            other => panic!("{other:?} is available"),
        }
    }

    #[test]
    fn r_of_one_answers_what_the_coordinator_holds() {
        let replies = [
            replica(1, Ok(written(1, 5))),
            replica(2, Ok(None)),
            replica(3, Ok(None)),
        ];
        assert_eq!(
            answers(1, &replies, Resolver::Lww),
            [ReadOutcome::Value, ReadOutcome::Value, ReadOutcome::Value]
        );
        assert_eq!(
            answers(2, &replies, Resolver::Lww),
            [ReadOutcome::Absent, ReadOutcome::Value, ReadOutcome::Value]
        );
        // If `me` is no owner, the first owner that replies is the coordinator.
        assert_eq!(
            answers(9, &replies, Resolver::Lww),
            [ReadOutcome::Value, ReadOutcome::Value, ReadOutcome::Value]
        );
    }

    #[test]
    fn versions_of_different_owners_meet_as_siblings() {
        let replies = [
            replica(1, Ok(written(1, 5))),
            replica(2, Ok(written(2, 6))),
            replica(3, Ok(written(3, 7))),
        ];
        let expected = [
            ReadOutcome::Value,
            ReadOutcome::Siblings(2),
            ReadOutcome::Siblings(3),
        ];
        assert_eq!(answers(1, &replies, Resolver::Siblings), expected);
        assert_eq!(
            answers(1, &replies, Resolver::Lww),
            [ReadOutcome::Value, ReadOutcome::Value, ReadOutcome::Value]
        );
    }

    #[test]
    fn a_delete_that_wins_is_absent() {
        let deleted = Some(Record::first(sibling(2, 9, Payload::Tombstone)));
        let replies = [
            replica(1, Ok(written(1, 5))),
            replica(2, Ok(deleted)),
            replica(3, Ok(None)),
        ];
        assert_eq!(
            answers(1, &replies, Resolver::Lww),
            [ReadOutcome::Value, ReadOutcome::Absent, ReadOutcome::Absent]
        );
    }

    #[test]
    fn an_impossible_quorum_gives_its_reason() {
        let mut replies = vec![
            replica(1, Ok(written(1, 5))),
            replica(2, Err("refused")),
            replica(3, Ok(None)),
        ];
        if let Ok(key_state) = &mut replies[2].held {
            key_state.recovering = true;
        }
        let found = answers(1, &replies, Resolver::Lww);
        assert_eq!(found[0], ReadOutcome::Value);
        assert_eq!(
            reason(&found[1]),
            "r=2 needs 2 of 3 owners, 1 can answer; n2: refused; n3: its copy is recovering"
        );
        let alone = answers(1, &replies[..1], Resolver::Lww);
        assert_eq!(
            reason(&alone[2]),
            "r=3 needs 3 owners and the cluster has 1 for this key"
        );
    }

    #[test]
    fn a_recovering_coordinator_shows_what_it_has_and_does_not_count() {
        let mut replies = vec![replica(1, Ok(written(1, 5))), replica(2, Ok(written(2, 6)))];
        if let Ok(key_state) = &mut replies[0].held {
            key_state.recovering = true;
        }
        assert_eq!(
            answer(1, NodeNumber(1), &replies, Resolver::Siblings, 0),
            ReadOutcome::Siblings(2)
        );
        assert!(reason(&answer(2, NodeNumber(1), &replies, Resolver::Siblings, 0)).contains("n1"));
    }

    #[test]
    fn a_fallback_never_counts() {
        let mut replies = vec![replica(1, Ok(None)), replica(2, Ok(written(2, 6)))];
        replies[1].owner = false;
        assert_eq!(
            answer(1, NodeNumber(1), &replies, Resolver::Lww, 0),
            ReadOutcome::Absent
        );
        assert!(matches!(
            answer(2, NodeNumber(1), &replies, Resolver::Lww, 0),
            ReadOutcome::Unavailable(_)
        ));
    }

    #[test]
    fn a_record_keeps_its_hash_without_its_values() {
        let full = Record::first(sibling(
            1,
            5,
            Payload::Value(Bytes::from_static(b"a long value")),
        ));
        let bare = without_values(full.clone());
        assert_eq!(bare.hash(), full.hash());
        assert!(bare.byte_len() < full.byte_len());
    }
}
