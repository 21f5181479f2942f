//! Messages that explain one key: its location, its record on each replica, and what reads would return.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::Serialize;

use super::topology::NODES;
use crate::layout::extensible::{messages, put, read, values};
use crate::message::KEY_BYTES_MAX;
use ringkeep_base::ids::{BucketId, Epoch, NodeNumber};
use ringkeep_causality::{Record, encoding};

/// The limit of the replicas or reads in one explanation, above what any bucket has.
const ROWS: (usize, ()) = (1_024, ());

messages! {
    /// Asks a member to collect the state of a key from all replicas.
    #[derive(Default)]
    pub struct Explain {
        /// The bucket.
        bucket: BucketId,
        /// The key.
        key: Bytes = KEY_BYTES_MAX,
        /// The sender's epoch.
        epoch: Epoch,
        /// How long the member may take.
        timeout_ms: u32,
    }

    /// Asks a replica for its `KeyState`.
    pub struct Inspect {
        /// The bucket.
        bucket: BucketId,
        /// The key.
        key: Bytes = KEY_BYTES_MAX,
        /// The sender's epoch.
        epoch: Epoch,
    }

    /// Asks a member for its `MemoryUse`.
    pub struct FetchMemory {}

    /// The memory of a member.
    #[derive(Serialize)]
    pub struct MemoryUse {
        /// The resident bytes of its process, which includes the application. 0 if its system does not tell.
        process_bytes: u64,
        /// Its setting `memory_bytes`.
        memory_bytes: u64,
    }

    /// A replica's state of a key.
    #[derive(PartialEq, Eq, Default)]
    pub struct KeyState {
        /// The record without its values, if there is one.
        record: Option<Record>,
        /// Whether the copy is recovering, and so counts in no read quorum.
        recovering: bool,
        /// The owners to which this replica still has to deliver the key.
        missing_owners: BTreeSet<NodeNumber> = NODES,
    }

    /// Diagnosis of one key by one member. Not a snapshot: each replica was asked once.
    #[derive(PartialEq, Eq, Serialize)]
    pub struct Explanation {
        /// The bucket's name.
        bucket: String,
        /// Partition of the key.
        partition: u32,
        /// Epoch of the topology that determined the owners.
        epoch: u64,
        /// Id of the member that asked the replicas.
        answered_by: String,
        /// Owners, then fallbacks, each in preference order.
        replicas: Vec<ReplicaInfo> = ROWS,
        /// Results that reads would have now, for r = 1 up to the bucket's n. Strong buckets have only
        /// one, for a majority.
        reads: Vec<ReadAnswer> = ROWS,
    }

    /// One replica of a key.
    #[derive(PartialEq, Eq, Serialize)]
    pub struct ReplicaInfo {
        /// The node's stable id.
        id: String,
        /// The node's number.
        number: u32,
        /// `owner`, `leader` (the owner that leads the key's partition of a strong bucket) or `fallback`.
        role: String,
        /// `up`, `suspect` or `down`, as the answering member sees it.
        state: String,
        /// Whether the node answered.
        reachable: bool,
        /// Why it did not answer.
        error: Option<String>,
        /// Whether the replica counts towards read quorums: it is an owner, has answered and is not recovering.
        counts: bool,
        /// Whether the copy may have lost data and is being repaired.
        recovering: bool,
        /// The replica's record of the key, or `None` if it has none or did not answer.
        record: Option<HeldRecord>,
        /// Number of answering replicas that hold a hint for this one, because it missed a write.
        hints_pending: u64,
    }

    /// Summary of a replica's record.
    #[derive(PartialEq, Eq, Serialize)]
    pub struct HeldRecord {
        /// Live siblings.
        values: u32,
        /// Deletes among the siblings.
        tombstones: u32,
        /// Expired siblings.
        expired: u32,
        /// Hash of the record in hexadecimal. Equal hashes mean equal records.
        hash: String,
        /// Time of the newest write, in Unix milliseconds.
        time_ms: u64,
        /// Age of the newest write by the answering member's clock.
        age_ms: u64,
        /// Number of entries in the version vector.
        clock_entries: u32,
    }

    /// Result that a read would have.
    #[derive(PartialEq, Eq, Serialize)]
    pub struct ReadAnswer {
        /// Number of owners that must answer.
        r: u32,
        /// `value`, `absent`, `siblings` (a `get` raises a conflict) or `unavailable`.
        answer: String,
        /// Number of live siblings in the result.
        siblings: u32,
        /// Reason if the answer is `unavailable`.
        reason: Option<String>,
    }
}

values! {
    Record: |record, out| put(&encoding::encode(record), out),
        |reader| encoding::decode(&read::<Bytes>(reader, usize::MAX)?);
}
