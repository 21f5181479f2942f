//! Access to the inside of a node, for its ports and for tests. The crate `ringkeep` does not export this.

use std::sync::Arc;

use crate::{Node, NodeParts, lifecycle};
use ringkeep_base::env::BoxFuture;
use ringkeep_base::quota::Pool;
use ringkeep_base::{Env, Result, Settings};
use ringkeep_peers::TopologySource;
use ringkeep_storage::Engine;

/// Opens a node with the given parts.
///
/// # Errors
/// The same as for `open`.
pub fn open_with(parts: NodeParts) -> BoxFuture<'static, Result<Node>> {
    Box::pin(async move {
        lifecycle::open_with(parts)
            .await
            .map_err(|error| error.during("open"))
    })
}

/// Opens the engine that the settings describe, for use in `NodeParts`.
pub fn open_engine(settings: &Settings, env: &Env) -> Result<Arc<dyn Engine>> {
    lifecycle::engine(settings, env)
}

/// The memory that all ports of this node share.
#[must_use]
pub fn memory_pool(node: &Node) -> &Arc<Pool> {
    &node.incarnations.host.pool
}

/// The number of eventual writes that this node has sent, and that an owner has not answered yet.
#[must_use]
pub fn writes_in_flight(node: &Node) -> usize {
    node.core()
        .serving()
        .map_or(0, |serving| serving.eventual.coordinator.writes_in_flight())
}

/// Compares this node's copies with those of all other owners now. Returns what was exchanged.
///
/// # Errors
/// The error of the first failed comparison.
pub fn repair_now(node: &Node) -> BoxFuture<'_, Result<ringkeep_eventual::repair::Exchanged>> {
    Box::pin(async move {
        node.core()
            .serving()?
            .eventual
            .anti_entropy
            .repair_now()
            .await
    })
}

/// Verifies the Merkle trees of this node's copies against their records. Returns the differences.
///
/// # Errors
/// Errors of the engine.
pub fn check_trees(node: &Node) -> Result<Vec<String>> {
    node.core().serving()?.eventual.replica.check_trees()
}

/// Counts the partitions with leftover records of buckets that this node no longer owns there. `None` if
/// this is not known yet.
///
/// # Errors
/// `QuorumUnavailable` before the node serves.
pub fn leftover_copies(node: &Node) -> Result<Option<usize>> {
    let core = node.core();
    let replica = &core.serving()?.eventual.replica;
    let topology = core
        .topology
        .current()
        .ok_or_else(ringkeep_peers::no_cluster)?;
    let leftovers = replica.copies().all().into_iter().map(|(partition, _)| {
        let leftovers = replica.leftover_buckets(&topology, partition)?;
        Some(usize::from(!leftovers.is_empty()))
    });
    Ok(leftovers.sum())
}

/// Counts the members that are not up, and those of them that are down. Much cheaper than `status`.
pub fn members_absent_and_down(node: &Node) -> Option<(usize, usize)> {
    node.core()
        .topology
        .with_members(|members| (members.absent().len(), members.down().len()))
}

/// The storage engine.
pub fn engine_of(node: &Node) -> Arc<dyn Engine> {
    Arc::clone(&node.core().engine)
}
