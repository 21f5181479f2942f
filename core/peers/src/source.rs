//! Access to the current topology: a node reads its chain of epochs, a client what it has fetched.

use std::fmt::Debug;
use std::sync::Arc;

use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::Epoch;
use ringkeep_ring::Topology;

/// Provides the newest known topology and fetches newer ones.
pub trait TopologySource: Send + Sync + Debug {
    /// Returns the newest known topology, or `None` before there is one.
    fn current(&self) -> Option<Arc<Topology>>;

    /// Fetches from peers until the topology has at least this epoch, or no peer has it.
    fn refresh(&self, least: Epoch, deadline: Deadline) -> BoxFuture<'_, Result<()>>;

    /// Whether the waivers were given in knowledge of this member's last start, and of the damage on its disk.
    fn trusts_waivers(&self) -> bool {
        true
    }
}

/// Returns the newest topology.
///
/// # Errors
/// `QuorumUnavailable` before the store has joined a cluster.
#[inline]
pub fn current(source: &dyn TopologySource) -> Result<Arc<Topology>> {
    source.current().ok_or_else(no_cluster)
}

/// The error of a store without a topology.
pub fn no_cluster() -> Error {
    Error::new(
        ErrorKind::QuorumUnavailable,
        "this store does not belong to a cluster yet: wait for ready, and check its seeds",
    )
}
