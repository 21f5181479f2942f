//! Lets operations into a node that is open, and counts them, so that closing can wait for them.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::sync::Notify;

use super::context::NodeContext;
use crate::life::SharedLife;
use crate::topology::NodeTopology;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::watched::Watched;
use ringkeep_engines::Rejections;
use ringkeep_life::{Event, Phase};
use ringkeep_peers::Peers;

/// Admits the operations of one incarnation.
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
    life: Arc<SharedLife>,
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
            life: Arc::clone(&context.life),
            under_way: AtomicUsize::new(0),
            left: Notify::new(),
        })
    }

    pub(crate) fn enter(&self) -> Result<OperationGuard<'_>> {
        let guard = self.enter_to_observe()?;
        self.topology.standing.check_not_saving()?;
        Ok(guard)
    }

    /// Like `enter`, for an operation that touches no data. It also works while this node sets shards aside.
    pub(crate) fn enter_to_observe(&self) -> Result<OperationGuard<'_>> {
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

    /// Waits until the gate is closed.
    pub(crate) async fn closed(&self) {
        self.serves.wait(|_| self.is_closed().then_some(())).await;
    }

    /// Stops this node for good, for example because another process has its identity. Operations then fail
    /// with `reason`.
    pub(crate) fn fence(&self, reason: &Error) {
        if self.fenced().is_some() {
            return;
        }
        // First, because an operation that fails looks at the phase.
        self.life.tell(Event::Fenced);
        if self.stop(reason.clone()) {
            tracing::error!(
                reason = reason.message(),
                "the cluster rejects this node: it stops"
            );
            self.rejections
                .report("identity_taken", self.topology.number(), reason.message());
        }
    }

    /// Acts on a peer's word that this node is no longer a member. A node that leaves often learns of its end in this way.
    pub(crate) fn depart(&self, reason: &Error) {
        if self.topology.may_have_handed_over() {
            self.end_leave();
        } else {
            self.remove(reason);
        }
    }

    /// Acts on the removal of this node. An ephemeral node joins again.
    pub(crate) fn remove(&self, reason: &Error) {
        if !self.life.config.is_ephemeral {
            self.fence(reason);
        } else if self.fenced().is_none() {
            self.life.tell(Event::Removed);
        }
    }

    /// Acts on the end of this node's handover. An ephemeral node continues as a client.
    pub(crate) fn end_leave(&self) {
        if self.life.phase() != Phase::Leaving {
            return;
        }
        tracing::info!("this node has left the cluster");
        if self.life.tell(Event::HandedOver) == Phase::Stopped {
            let text =
                "this node has left the cluster: start it on an empty directory, as a new node";
            self.stop(Error::new(ErrorKind::Closed, text));
        }
    }

    /// Stops this incarnation. Operations wait for the next one.
    pub(crate) fn suspend(&self) {
        let text = "this node is no longer a member, and joins the cluster again: try again when it is ready";
        self.stop(Error::new(ErrorKind::QuorumUnavailable, text));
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
