//! The requests that one side of a connection can send to the other.

mod layout;

use bytes::Bytes;

use super::frame::Kind;
use super::ingest::Ingest;
use super::listing::Listing;
use super::merkle::MerkleRequest;
use super::message::{Expiry, Mutation, RequestedLevel, Route, SettledItem};
use super::shipment::Shipment;
use super::strong::{Ballot, LeaseRequest, Update};
use super::transaction::Transact;
use ringkeep_base::ids::{BucketId, Epoch, PartitionId, Time, TraceId};

/// A request from one side of a connection to the other.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Request {
    /// Asks a replica to merge a record.
    Apply {
        /// The bucket and partition of the key.
        route: Route,
        /// The key.
        key: Bytes,
        /// When the sender read the record. The receiver refuses records that were captured too long ago.
        captured: Time,
        /// The encoded record.
        record: Bytes,
    },
    /// Asks a replica for its record of a key, or the record's hash.
    Fetch {
        /// The bucket and partition of the key.
        route: Route,
        /// The key.
        key: Bytes,
        /// Whether to return the record instead of its hash.
        full: bool,
    },
    /// Asks a node to list what its copies hold, ordered by bucket and key.
    Page {
        /// The sender's epoch.
        epoch: Epoch,
        /// The trace id of the operation.
        trace: TraceId,
        /// The partition to list. `None` lists all copies that the node owns.
        partition: Option<PartitionId>,
        /// The bucket to list. `None` lists all buckets.
        bucket: Option<BucketId>,
        /// The position to continue from: bucket id in big-endian, then key. Empty for the beginning.
        after: Bytes,
        /// Whether the page may include a key at `after` itself.
        inclusive: bool,
        /// The position at which to stop, exclusive. Empty for no limit.
        end: Bytes,
        /// Lists only keys with this prefix.
        prefix: Bytes,
        /// Maximum number of items in the response.
        items_max: u32,
        /// Size in bytes after which the response ends.
        bytes_max: u32,
        /// Whether to return records instead of hashes.
        records: bool,
        /// If all copies are listed: whether to include fallback copies.
        sloppy: bool,
        /// If one partition is listed: whether the sender's own copy counts towards quorums.
        counts: bool,
    },
    /// Asks a node to coordinate a write.
    Write {
        /// The bucket and partition of the key.
        route: Route,
        /// The key.
        key: Bytes,
        /// The new value, or a delete.
        change: Mutation,
        /// When the value expires.
        expires: Expiry,
        /// The encoded version vector that the writer has seen.
        context: Option<Bytes>,
        /// The write consistency level.
        need: RequestedLevel,
        /// The writer's clock. The coordinator gives the write a later time.
        floor: Time,
        /// Timeout of the coordinator in milliseconds.
        timeout_ms: u32,
    },
    /// Asks a node to coordinate a read.
    Read {
        /// The bucket and partition of the key.
        route: Route,
        /// The key.
        key: Bytes,
        /// The read consistency level.
        need: RequestedLevel,
        /// Timeout of the coordinator in milliseconds.
        timeout_ms: u32,
    },
    /// Asks a node to coordinate one page of a bucket scan.
    Scan {
        /// The bucket.
        bucket: BucketId,
        /// The sender's epoch.
        epoch: Epoch,
        /// The trace id of the operation.
        trace: TraceId,
        /// The key to continue from. Empty to start from the beginning.
        after: Bytes,
        /// Whether the page may include `after` itself.
        inclusive: bool,
        /// The key at which to stop, exclusive. Empty for no limit.
        end: Bytes,
        /// Lists only keys with this prefix.
        prefix: Bytes,
        /// Maximum number of items in the response.
        items_max: u32,
        /// Size in bytes after which the response ends.
        bytes_max: u32,
        /// The read consistency level, for each partition.
        need: RequestedLevel,
        /// Timeout of the coordinator in milliseconds.
        timeout_ms: u32,
        /// Whether to return records instead of only keys.
        values: bool,
        /// Whether fallback nodes count towards the quorum, and their records are listed.
        sloppy: bool,
    },
    /// Tombstone garbage collection: asks a node whether keys are settled there, or orders their collection.
    Collect {
        /// The sender's epoch. A receiver in another epoch refuses.
        epoch: Epoch,
        /// The partition.
        partition: PartitionId,
        /// The bucket.
        bucket: BucketId,
        /// The latest clock of the confirming nodes. Receivers wait until older records expire.
        confirmed: Option<Time>,
        /// Orders the receiver to collect the keys, unless its clock is past this time.
        order: Option<Time>,
        /// The keys and the hashes of their records.
        items: Vec<SettledItem>,
    },
    /// Asks another owner about its Merkle trees, or for the keys and records below them.
    Merkle(MerkleRequest),
    /// Asks a member of another data centre to merge records and forward them to the other owners there.
    Ship(Shipment),
    /// Asks an owner to store many records.
    Ingest(Ingest),
    /// A control message, encoded as protobuf.
    Control(Bytes),
    /// Runs transactions on a strong bucket.
    Transact(Transact),
    /// Sends new batches from the leader of some shards to a follower.
    Replicate {
        /// The sender's epoch.
        epoch: Epoch,
        /// One update for each shard.
        updates: Vec<Update>,
    },
    /// Asks an owner of a shard for its vote.
    Ballot(Ballot),
    /// Asks a node to list keys of the shards that it leads.
    List(Listing),
    /// Asks another owner for read leases, or returns them.
    Lease(LeaseRequest),
}

impl Request {
    /// The frame kind of this request.
    #[must_use]
    pub fn kind(&self) -> Kind {
        match self {
            Self::Apply { .. } => Kind::Apply,
            Self::Fetch { .. } => Kind::Fetch,
            Self::Page { .. } => Kind::Page,
            Self::Write { .. } => Kind::Write,
            Self::Read { .. } => Kind::Read,
            Self::Scan { .. } => Kind::Scan,
            Self::Collect { .. } => Kind::Collect,
            Self::Merkle(request) => request.kind(),
            Self::Ship(_) => Kind::Ship,
            Self::Ingest(_) => Kind::Ingest,
            Self::Control(_) => Kind::ControlRequest,
            Self::Transact(_) => Kind::Transact,
            Self::Replicate { .. } => Kind::Replicate,
            Self::Ballot(_) => Kind::Ballot,
            Self::List(_) => Kind::List,
            Self::Lease(_) => Kind::Lease,
        }
    }

    /// The trace id of the operation, if this request has one.
    pub fn trace(&mut self) -> Option<&mut TraceId> {
        match self {
            Self::Apply { route, .. }
            | Self::Fetch { route, .. }
            | Self::Write { route, .. }
            | Self::Read { route, .. } => Some(&mut route.trace),
            Self::Transact(batch) => Some(&mut batch.trace),
            Self::Page { trace, .. } | Self::Scan { trace, .. } => Some(trace),
            Self::Collect { .. }
            | Self::Merkle(_)
            | Self::Ship(_)
            | Self::Ingest(_)
            | Self::Control(_)
            | Self::Replicate { .. }
            | Self::Lease(_)
            | Self::Ballot(_) => None,
            Self::List(listing) => Some(&mut listing.trace),
        }
    }
}
