//! Lets operations into a node that is open, and counts them, so that closing can wait for them.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::sync::Notify;

use super::context::NodeContext;
use crate::ephemeral::notice;
use crate::topology::NodeTopology;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::watched::Watched;
use ringkeep_engines::Rejections;
use ringkeep_peers::Peers;

/// The state of a node between its start and its end.
pub(crate) struct ShutdownGate {
    peers: Arc<Peers>,
    topology: Arc<NodeTopology>,
    rejections: Arc<Rejections>,
    /// Whether this node is a member and serves.
    serves: Watched<bool>,
    closed: AtomicBool,
    /// Whether the shutdown has begun. `ended` has its result.
    pub(super) ending: AtomicBool,
    pub(super) ended: Watched<Option<Result<()>>>,
    /// Why this node must stop: another process has its identity, it is no longer a member, or the cluster
    /// uses a version that it does not support.
    fenced: OnceLock<Error>,
    is_ephemeral: bool,
    /// Whether another incarnation takes the place of this one.
    superseded: Watched<bool>,
    /// Whether that one begins as a new node would.
    starts_afresh: AtomicBool,
    under_way: AtomicUsize,
    left: Notify,
}

/// One operation in progress. Dropping it ends the operation.
pub(crate) struct OperationGuard<'a>(&'a ShutdownGate);

impl ShutdownGate {
    pub(crate) fn new(context: &NodeContext, topology: &Arc<NodeTopology>) -> Arc<Self> {
        Arc::new(Self {
            peers: Arc::clone(&context.peers),
            topology: Arc::clone(topology),
            rejections: Arc::clone(&context.rejections),
            serves: Watched::new(false),
            closed: AtomicBool::new(false),
            ending: AtomicBool::new(false),
            ended: Watched::new(None),
            fenced: OnceLock::new(),
            is_ephemeral: context.settings.ephemeral,
            superseded: Watched::new(false),
            starts_afresh: AtomicBool::new(false),
            under_way: AtomicUsize::new(0),
            left: Notify::new(),
        })
    }

    pub(crate) fn enter(&self) -> Result<OperationGuard<'_>> {
        self.under_way.fetch_add(1, Ordering::AcqRel);
        let guard = OperationGuard(self);
        if self.closed.load(Ordering::Acquire) {
            return Err(self.reason());
        }
        Ok(guard)
    }

    /// Lets the operations continue that wait until this node is a member.
    pub(crate) fn open(&self) {
        self.serves.replace(true);
    }

    /// Waits until this node is a member.
    ///
    /// # Errors
    /// `Closed`, or the reason why the node was fenced.
    pub(crate) async fn joined(&self) -> Result<()> {
        let ended = |serves: &bool| match (self.is_closed(), *serves) {
            (true, _) => Some(Err(self.reason())),
            (false, serves) => serves.then_some(Ok(())),
        };
        self.serves.wait(ended).await
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// The reason why the node was fenced.
    pub(crate) fn fenced(&self) -> Option<&Error> {
        self.fenced.get()
    }

    /// The error for operations on a closed node.
    pub(crate) fn reason(&self) -> Error {
        let closed = || Error::new(ErrorKind::Closed, "the store was closed: open it again");
        self.fenced.get().cloned().unwrap_or_else(closed)
    }

    /// Stops this node for good, for example because another process has its identity. Operations then fail
    /// with `reason`.
    pub(crate) fn fence(&self, reason: &Error) {
        if self.stop(reason.clone()) {
            tracing::error!(
                reason = reason.message(),
                "the cluster rejects this node: it stops"
            );
            self.rejections
                .report("identity_taken", self.topology.number(), reason.message());
        }
    }

    /// Acts on the news that this node is no longer a member. An ephemeral node does not stop: if it was asked to
    /// leave, it continues as a client. Otherwise it joins again.
    pub(crate) fn depart(&self, reason: &Error) {
        let standing = &self.topology.standing;
        let is_news = match (self.is_ephemeral, standing.is_leaving()) {
            (false, false) => return self.fence(reason),
            (false, true) => self.stop(reason.clone()),
            (true, true) => standing.end_leave(),
            (true, false) => {
                if !self.is_closed() {
                    notice::warn(
                        "this node was removed from the cluster: it joins again as a new member",
                    );
                }
                return self.supersede();
            }
        };
        if is_news {
            tracing::info!("this node has left the cluster");
        }
    }

    /// Stops this incarnation, so that the next one can start.
    pub(crate) fn supersede(&self) {
        // First, because an operation that fails looks here.
        self.superseded.replace(true);
        let text = "this node was removed from the cluster, and joins again as a new member: try again when it is \
            ready";
        self.stop(Error::new(ErrorKind::QuorumUnavailable, text));
    }

    /// Stops this incarnation. The next one erases the directory, and may found a cluster.
    pub(crate) fn start_afresh(&self) {
        self.give_up();
        self.superseded.replace(true);
    }

    /// Stops serving a cluster that has lost a majority for good. Operations wait for the next incarnation.
    pub(super) fn give_up(&self) {
        self.starts_afresh.store(true, Ordering::Release);
        let text = "the cluster has lost a majority, and starts again from its archive: try again when it is ready";
        self.stop(Error::new(ErrorKind::QuorumUnavailable, text));
    }

    pub(crate) fn starts_afresh(&self) -> bool {
        self.starts_afresh.load(Ordering::Acquire)
    }

    pub(crate) fn is_superseded(&self) -> bool {
        self.superseded.get()
    }

    pub(crate) async fn superseded(&self) {
        self.superseded
            .wait(|superseded| superseded.then_some(()))
            .await;
    }

    /// Returns false if the node had been stopped before.
    fn stop(&self, reason: Error) -> bool {
        let first = self.fenced.set(reason).is_ok();
        self.close();
        if first {
            self.peers.pool().close();
        }
        first
    }

    /// Refuses new operations. Returns false if the gate was closed before.
    pub(crate) fn close(&self) -> bool {
        let was_open = !self.closed.swap(true, Ordering::AcqRel);
        // Wake the operations that wait for membership, so that they fail.
        self.serves.change(|_| {});
        was_open
    }

    pub(crate) fn under_way(&self) -> usize {
        self.under_way.load(Ordering::Relaxed)
    }

    /// Operations in progress, as the exponent of the next power of two.
    pub(crate) fn workload(&self) -> u32 {
        self.under_way().max(1).next_power_of_two().ilog2()
    }

    /// Waits until no operation is in progress. Close the gate first, or nothing wakes this.
    pub(crate) async fn empty(&self) {
        loop {
            let left = self.left.notified();
            if self.under_way.load(Ordering::Acquire) == 0 {
                return;
            }
            left.await;
        }
    }
}

impl Drop for OperationGuard<'_> {
    fn drop(&mut self) {
        if self.0.under_way.fetch_sub(1, Ordering::AcqRel) == 1
            && self.0.closed.load(Ordering::Acquire)
        {
            self.0.left.notify_waiters();
        }
    }
}
