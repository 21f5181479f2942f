//! A cluster in this process, for tests of applications.

use std::ffi::c_char;
use std::time::Duration;

use ringkeep_surface::{ClusterHandle, Error, Result, errors};

use crate::guard::{Out, free, guard, guard_or};
use crate::input;
use crate::store::{install_hooks, rk_store, wait};
use crate::types::{rk_error, rk_status};

/// Maximum number of nodes or groups in one call. No cluster is larger, so a higher number is a mistake.
const INDEXES_MAX: usize = 1_024;

/// A cluster of real nodes in this process, for tests. Nodes can be killed, restarted and disconnected.
pub struct rk_cluster {
    cluster: ClusterHandle,
}

/// Starts a cluster of size nodes (1 to 32). The default bucket has n replicas. path: the directory for the
/// data. NULL: in memory, with disks that lose unsynced data in a crash. Returns when all nodes serve
/// requests and know each other.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_cluster_start(
    size: usize,
    n: u32,
    path: *const c_char,
    out: *mut *mut rk_cluster,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    let out = unsafe { Out::clear(out) };
    let body = || {
        let out = out.required()?;
        install_hooks();
        // SAFETY: as above.
        let path = unsafe { input::text(path, "path")? };
        let cluster = wait(ClusterHandle::start(size, n, path))?;
        out.give(rk_cluster { cluster });
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { guard(err, body) }
}

/// Returns node i, counted from 0. Freeing the handle does not stop the node. Call it again after a restart.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_cluster_node(
    c: *mut rk_cluster,
    i: usize,
    out: *mut *mut rk_store,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    let out = unsafe { Out::clear(out) };
    let body = || {
        let out = out.required()?;
        // SAFETY: as above.
        let cluster = unsafe { input::handle(c, "the cluster")? };
        let nodes = cluster.cluster.nodes();
        let size = nodes.len();
        let node = nodes.into_iter().nth(i);
        let node = node.ok_or_else(|| {
            Error::invalid(format!("there is no node {i} of {size}: count from 0"))
        })?;
        out.give(rk_store::shared(node));
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { guard(err, body) }
}

/// Connects a client to all nodes. Network partitions between the nodes do not affect it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_cluster_client(
    c: *mut rk_cluster,
    out: *mut *mut rk_store,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    let out = unsafe { Out::clear(out) };
    let body = || {
        let out = out.required()?;
        // SAFETY: as above.
        let cluster = unsafe { input::handle(c, "the cluster")? };
        out.give(rk_store::new(wait(cluster.cluster.client())?));
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { guard(err, body) }
}

/// Kills a node like kill -9: nothing is flushed. No effect if the node is not running.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_cluster_kill(
    c: *mut rk_cluster,
    i: usize,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: guaranteed by this function's caller.
    unsafe { change(c, err, |cluster| wait(cluster.kill(i))) }
}

/// Restarts a killed member with the data that its disk still has. Get its new handle with rk_cluster_node.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_cluster_restart(
    c: *mut rk_cluster,
    i: usize,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: guaranteed by this function's caller.
    unsafe { change(c, err, |cluster| wait(cluster.restart(i))) }
}

/// Cuts the network between groups of nodes until rk_cluster_heal. Replaces an earlier partition. nodes lists
/// the nodes of all groups, one group after the other; sizes has the size of each group. Nodes in no group
/// form one more group.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_cluster_partition(
    c: *mut rk_cluster,
    nodes: *const usize,
    sizes: *const usize,
    groups: usize,
    err: *mut rk_error,
) -> rk_status {
    let cut = |cluster: &ClusterHandle| {
        // SAFETY: the caller passes NULL or valid pointers.
        let sizes = unsafe { numbers(sizes, groups, "sizes")? };
        let total = sizes
            .iter()
            .try_fold(0_usize, |total, size| total.checked_add(*size));
        let total = total.ok_or_else(|| Error::invalid("the sum of the sizes is too large"))?;
        // SAFETY: as above.
        let mut nodes = unsafe { numbers(nodes, total, "nodes")? };
        let mut named = Vec::with_capacity(sizes.len());
        for size in sizes {
            let (group, rest) = nodes.split_at_checked(*size).unwrap_or((nodes, &[]));
            named.push(group.to_vec());
            nodes = rest;
        }
        wait(cluster.partition(named))
    };
    // SAFETY: as above.
    unsafe { change(c, err, cut) }
}

/// Reconnects all nodes. They exchange missed writes in the background; see rk_cluster_settle.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_cluster_heal(c: *mut rk_cluster, err: *mut rk_error) -> rk_status {
    // SAFETY: guaranteed by this function's caller.
    unsafe { change(c, err, |cluster| wait(cluster.heal())) }
}

/// Waits until all replicas have the same data. Returns RK_TIMEOUT if that takes longer than timeout_ms.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_cluster_settle(
    c: *mut rk_cluster,
    timeout_ms: i64,
    err: *mut rk_error,
) -> rk_status {
    let settle = |cluster: &ClusterHandle| {
        let timeout = u64::try_from(timeout_ms).map_err(|_| {
            Error::invalid(format!(
                "timeout_ms={timeout_ms} is negative: give the time to wait"
            ))
        })?;
        wait(cluster.settle(Duration::from_millis(timeout)))
    };
    // SAFETY: guaranteed by this function's caller.
    unsafe { change(c, err, settle) }
}

/// Closes all nodes and frees the cluster.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_cluster_free(c: *mut rk_cluster) {
    // SAFETY: guaranteed by this function's caller.
    if let Some(cluster) = unsafe { c.as_ref() } {
        guard_or((), || {
            // The caller has given up the errors of the close. In a forked child there is nothing to close.
            let _ignored = wait(cluster.cluster.close());
        });
    }
    // SAFETY: guaranteed by this function's caller.
    unsafe { free(c) }
}

/// Runs an operation on a cluster.
///
/// # Safety
/// `c` and `err` are NULL or valid.
unsafe fn change(
    c: *mut rk_cluster,
    err: *mut rk_error,
    what: impl FnOnce(&ClusterHandle) -> Result<()>,
) -> rk_status {
    let body = || {
        // SAFETY: guaranteed by this function's caller.
        let cluster = unsafe { input::handle(c, "the cluster")? };
        what(&cluster.cluster)?;
        Ok(errors::OK)
    };
    // SAFETY: guaranteed by this function's caller.
    unsafe { guard(err, body) }
}

/// Borrows an array of numbers from the caller.
///
/// # Safety
/// `from` is NULL or readable for `count` numbers.
unsafe fn numbers<'a>(from: *const usize, count: usize, name: &str) -> Result<&'a [usize]> {
    if count > INDEXES_MAX {
        return Err(Error::invalid(format!(
            "{name} has {count} numbers, more than {INDEXES_MAX}"
        )));
    }
    match (from.is_null(), count) {
        (_, 0) => Ok(&[]),
        (true, _) => Err(Error::invalid(format!("{name} is NULL"))),
        // SAFETY: readable as the caller guarantees, aligned, and the count is limited above.
        (false, _) if from.is_aligned() => Ok(unsafe { std::slice::from_raw_parts(from, count) }),
        (false, _) => Err(Error::invalid(format!("{name} is not aligned"))),
    }
}
