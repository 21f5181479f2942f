//! The requests that one side of a connection can send to the other.

mod encoding;

use bytes::Bytes;
use ringkeep_ring::shard::{ShardId, Term};

use super::feed::FeedRequest;
use super::frame::Kind;
use super::ingest::Ingest;
use super::layout::layout;
use super::listing::Listing;
use super::merkle::MerkleRequest;
use super::message::{
    Expiry, KEY_BYTES_MAX, POSITION_BYTES_MAX, Route, SETTLED_ITEMS_MAX, SettledItem,
};
use super::shipment::Shipment;
use super::strong::{Ballot, LeaseRequest, Update};
use super::transaction::Transact;
use ringkeep_base::ids::{BucketId, Epoch, PartitionId, Time, TraceId};
use ringkeep_causality::Payload;
use ringkeep_ring::RequestedLevel;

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
    Page(PageRequest),
    /// Asks a node to coordinate a write.
    Write {
        /// The bucket and partition of the key.
        route: Route,
        /// The key.
        key: Bytes,
        /// The new value, or a delete.
        change: Payload,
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
        /// The most bytes of the record. A larger one fails with `Detail::RepliesTooLarge`.
        reply_bytes_max: u32,
    },
    /// Asks a node to coordinate one page of a bucket scan.
    Scan(ScanPageRequest),
    /// Tombstone garbage collection: asks a node whether keys are settled there, or orders their collection.
    Collect(GcRequest),
    /// Asks another owner about its Merkle trees, or for the keys and records below them.
    Merkle(MerkleRequest),
    /// Asks a member of another data centre to merge records and forward them to the other owners there.
    Ship(Shipment),
    /// Asks an owner to store many records.
    Ingest(Ingest),
    /// A control message, encoded by `control::encode`.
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
    /// Asks a follower whether it still follows these terms. There are at most `TRANSACTIONS_MAX`.
    Confirm(Vec<(ShardId, Term)>),
    /// Follows keys and channels, polls for their news, or publishes a message.
    Feed(FeedRequest),
}

/// Asks a node to list what its copies hold, ordered by bucket and key.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct PageRequest {
    /// The sender's epoch.
    pub epoch: Epoch,
    /// The trace id of the operation.
    pub trace: TraceId,
    /// The partition to list. `None` lists all copies that the node owns.
    pub partition: Option<PartitionId>,
    /// The bucket to list. `None` lists all buckets.
    pub bucket: Option<BucketId>,
    /// The position to continue from: bucket id in big-endian, then key. Empty for the beginning.
    pub after: Bytes,
    /// Whether the page may include a key at `after` itself.
    pub inclusive: bool,
    /// The position at which to stop, exclusive. Empty for no limit.
    pub end: Bytes,
    /// Lists only keys with this prefix.
    pub prefix: Bytes,
    /// Maximum number of items in the response.
    pub items_max: u32,
    /// Size in bytes after which the response ends.
    pub bytes_max: u32,
    /// Whether to return records instead of hashes.
    pub records: bool,
    /// If all copies are listed: whether to include fallback copies.
    pub sloppy: bool,
}

/// Asks a node to coordinate one page of a bucket scan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScanPageRequest {
    /// The bucket.
    pub bucket: BucketId,
    /// The sender's epoch.
    pub epoch: Epoch,
    /// The trace id of the operation.
    pub trace: TraceId,
    /// The key to continue from. Empty to start from the beginning.
    pub after: Bytes,
    /// Whether the page may include `after` itself.
    pub inclusive: bool,
    /// The key at which to stop, exclusive. Empty for no limit.
    pub end: Bytes,
    /// Lists only keys with this prefix.
    pub prefix: Bytes,
    /// Maximum number of items in the response.
    pub items_max: u32,
    /// The most bytes of one value. A larger one may fail with `Detail::RepliesTooLarge`.
    pub bytes_max: u32,
    /// The read consistency level, for each partition.
    pub need: RequestedLevel,
    /// Timeout of the coordinator in milliseconds.
    pub timeout_ms: u32,
    /// Whether to return records instead of only keys.
    pub values: bool,
    /// Whether fallback nodes count towards the quorum, and their records are listed.
    pub sloppy: bool,
}

/// Tombstone garbage collection: asks a node whether keys are settled there, or orders their collection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GcRequest {
    /// The sender's epoch. A receiver in another epoch refuses.
    pub epoch: Epoch,
    /// The partition.
    pub partition: PartitionId,
    /// The bucket.
    pub bucket: BucketId,
    /// The latest clock of the confirming nodes. Receivers wait until older records expire.
    pub confirmed: Option<Time>,
    /// Orders the receiver to collect the keys, unless its clock is past this time.
    pub order: Option<Time>,
    /// The keys and the hashes of their records.
    pub items: Vec<SettledItem>,
}

layout!(PageRequest {
    epoch,
    trace,
    partition,
    bucket,
    after: POSITION_BYTES_MAX,
    inclusive,
    end: POSITION_BYTES_MAX,
    prefix: KEY_BYTES_MAX,
    items_max,
    bytes_max,
    records,
    sloppy,
});
layout!(ScanPageRequest {
    bucket,
    epoch,
    trace,
    after: KEY_BYTES_MAX,
    inclusive,
    end: KEY_BYTES_MAX,
    prefix: KEY_BYTES_MAX,
    items_max,
    bytes_max,
    need,
    timeout_ms,
    values,
    sloppy,
});
layout!(GcRequest {
    epoch,
    partition,
    bucket,
    confirmed,
    order,
    items: (SETTLED_ITEMS_MAX, ())
});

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
            Self::Merkle(_) => Kind::Merkle,
            Self::Ship(_) => Kind::Ship,
            Self::Ingest(_) => Kind::Ingest,
            Self::Control(_) => Kind::ControlRequest,
            Self::Transact(_) => Kind::Transact,
            Self::Replicate { .. } => Kind::Replicate,
            Self::Ballot(_) => Kind::Ballot,
            Self::List(_) => Kind::List,
            Self::Lease(_) => Kind::Lease,
            Self::Confirm(_) => Kind::Confirm,
            Self::Feed(_) => Kind::Feed,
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
            Self::Page(PageRequest { trace, .. }) | Self::Scan(ScanPageRequest { trace, .. }) => {
                Some(trace)
            }
            Self::Collect { .. }
            | Self::Merkle(_)
            | Self::Ship(_)
            | Self::Ingest(_)
            | Self::Control(_)
            | Self::Replicate { .. }
            | Self::Lease(_)
            | Self::Confirm(_)
            | Self::Feed(_)
            | Self::Ballot(_) => None,
            Self::List(listing) => Some(&mut listing.trace),
        }
    }
}
