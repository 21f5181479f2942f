//! Two engines store the buckets of one ring: `ringkeep-strong` and `ringkeep-eventual`. Neither knows the other.
//! This crate has the interface through which a node runs both, and the parts that both need.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

mod checks;
mod dirty_keys;
mod lease;
mod quarantine;
mod rejections;
mod sessions;

pub use checks::{RequestChecks, bucket_for, check_kind};
pub use dirty_keys::{DirtyKeys, KeyBudget};
pub use lease::Lease;
pub use quarantine::{
    DAMAGE_UNREPAIRED, Doubted, Quarantine, damage_batch, end_pending_damage, has_lost_data,
    has_pending_damage, knows_damage, lost_data_batch,
};
pub use rejections::Rejections;
pub use sessions::{Sessions, Subscriber};

use std::collections::BTreeSet;
use std::sync::Arc;

use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::Result;
use ringkeep_base::ids::{Epoch, PartitionId};
use ringkeep_base::watched::Watched;
use ringkeep_ring::Topology;
use ringkeep_ring::moves::Report;
use ringkeep_storage::key::Bounds;

/// Maximum number of items in a page.
pub const PAGE_ITEMS_MAX: u32 = 16_384;
/// Maximum size of a page in bytes. A page and one more record fit into a frame.
pub const PAGE_BYTES_MAX: u32 = 4 << 20;

/// A node's current topology, for tasks that wait for the next one.
pub type Topologies = Arc<Watched<Option<Arc<Topology>>>>;

/// The life of an engine on one node. Requests do not pass here: each engine has messages of its own.
pub trait BucketEngine: Send + Sync {
    /// Starts the background tasks, which follow the changes of the topology.
    fn start(self: Arc<Self>, topologies: &Topologies);

    /// Stores what must be on disk before the node acts on the `next` topology.
    fn prepare<'a>(
        &'a self,
        current: &'a Topology,
        next: &'a Topology,
    ) -> BoxFuture<'a, Result<()>>;

    /// Marks the replicas that may have lost data in these ranges of the disk. They count in no quorum until they
    /// are repaired.
    fn doubt<'a>(&'a self, ranges: &'a [Bounds]) -> BoxFuture<'a, Result<Doubted>>;

    /// Lets the repair of the doubted replicas begin, once the disk goes on without the lost data.
    fn begin_repair(&self, doubted: &Doubted);

    /// The newest epoch up to which the data of all dropped buckets is deleted here.
    fn swept(&self) -> Epoch;

    /// Adds this node's progress with the moves of partitions to a report.
    fn report(&self, report: &mut Report);

    /// The partitions whose replicas on this node may lack writes, so that they do not count yet.
    fn recovering(&self) -> BTreeSet<PartitionId>;

    /// The amount of unfinished background work. 0 if all is settled.
    fn unsettled(&self) -> usize;

    /// The metrics of the engine, by name.
    fn metrics(&self) -> Vec<(&'static str, u64)>;

    /// Passes this node's duties to other owners before it closes. The caller limits the time.
    fn hand_over(self: Arc<Self>) -> BoxFuture<'static, ()>;

    /// Stores what speeds up the next start, after all tasks have stopped. A failure loses no data.
    fn close(&self);
}
