//! The node as a store: passes each operation of the application to the part that handles it.

use std::sync::Arc;
use std::time::Duration;

use crate::{health, requests};
use bytes::Bytes;
use ringkeep_engines::Subscriber;

use super::NodeCore;
use super::administration::THIS_PROCESS;
use super::health::{Operation, lacks_room};
use super::lifecycle::OperationGuard;
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{ClusterId, Epoch, NodeNumber, Time};
use ringkeep_base::planted;
use ringkeep_commands::FoundValue;
use ringkeep_peers::{
    AdminOperation, Caller, EventsPage, EventsRequest, ExplainRequest, Explanation, ReadRequest,
    ScanRequest, Scanned, TaskId, TaskWatch, TopologySource, TransactRequest, TransactResults,
    WriteRequest, Written, cancel_task, find_task,
};
use ringkeep_ring::{BucketSettings, Topology};
use ringkeep_store::{Backend, Control, Readiness, Status};
use ringkeep_wire::feed::{FeedPage, FeedRequest};

/// Polling interval of `ready`.
const READY_INTERVAL: Duration = Duration::from_millis(20);
/// Polling interval of `started`, which asks all members.
const STARTED_INTERVAL: Duration = Duration::from_millis(100);

impl NodeCore {
    /// Lets an operation of the application in.
    fn admit(&self) -> Result<OperationGuard<'_>> {
        let guard = self.gate.enter()?;
        self.check_opened()?;
        Ok(guard)
    }

    /// Waits until this node passes a check.
    async fn wait_until<F: Future<Output = Result<()>>>(
        &self,
        interval: Duration,
        check: impl Fn() -> F,
    ) -> Result<()> {
        let _guard = self.gate.enter_to_observe()?;
        loop {
            match check().await {
                // Other members may be down, or not heard of yet.
                Err(error) if error.kind() == ErrorKind::QuorumUnavailable => {}
                ended => return ended,
            }
            if self.gate.is_closed() {
                return Err(self.gate.reason());
            }
            self.env.sleep(interval).await;
        }
    }
}

impl Backend for NodeCore {
    fn topology(&self) -> Option<Arc<Topology>> {
        self.serving.get()?;
        self.topology.served()
    }

    fn read_now(
        &self,
        topology: &Topology,
        bucket: &BucketSettings,
        key: &[u8],
        caller: Caller,
    ) -> Option<Option<FoundValue>> {
        requests::read_here(self, topology, bucket, key, caller)
    }

    fn transact(
        self: Arc<Self>,
        request: TransactRequest,
    ) -> BoxFuture<'static, Result<TransactResults>> {
        Box::pin(async move {
            // A long poll is neither measured nor awaited by `close`.
            let mut guard = Some(self.admit()?);
            if request.is_long_poll() {
                drop(guard.take());
            }
            if request.caller == Caller::EventLoop && requests::may_wait_for_disk(&self, &request) {
                // Leave the event loop's thread. Another thread continues.
                tokio::task::yield_now().await;
            }
            let stored = self.topology.current();
            let ended = if let Some(topology) = &stored
                && let Some(bucket) = requests::unshared(&self, &request, topology)
            {
                requests::transact_unshared(&self, &request, topology, bucket).await
            } else {
                let owner = requests::owner(&self)?;
                let newest = self.topology.unstored_or(stored);
                self.router.transact(&request, newest, Some(&owner)).await
            };
            if guard.is_some() && !lacks_room(&ended) {
                requests::note_latency(&self, &request, &ended);
            }
            ended
        })
    }

    fn read(
        self: Arc<Self>,
        request: ReadRequest,
    ) -> BoxFuture<'static, Result<(Option<Bytes>, Time)>> {
        Box::pin(async move {
            let _guard = self.admit()?;
            let read = requests::read_anywhere(&self, &request, false).await;
            self.latencies
                .record(Operation::Read, request.deadline, read)
        })
    }

    fn write(self: Arc<Self>, request: WriteRequest) -> BoxFuture<'static, Result<Written>> {
        Box::pin(async move {
            let _guard = self.admit()?;
            let refusal = match requests::write_anywhere(&self, &request, false).await {
                Err(error) if is_own_disk(&error) => error,
                ended => {
                    return self
                        .latencies
                        .record(Operation::of(&request), request.deadline, ended);
                }
            };
            planted!(FullDiskRefuses => return Err(refusal));
            let written = requests::write_elsewhere(&self, &request, refusal).await;
            self.latencies
                .record(Operation::of(&request), request.deadline, written)
        })
    }

    fn scan(self: Arc<Self>, request: ScanRequest) -> BoxFuture<'static, Result<Scanned>> {
        Box::pin(async move {
            let _guard = self.admit()?;
            let scanned = if self.topology.is_outdated() {
                self.router.scan(&request).await
            } else {
                requests::scan_here(&self, &request).await
            };
            self.latencies
                .record(Operation::Scan, request.deadline, scanned)
        })
    }

    fn feed(
        self: Arc<Self>,
        request: FeedRequest,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<FeedPage>> {
        Box::pin(
            async move { requests::feed_anywhere(&self, request, Subscriber::Own, deadline).await },
        )
    }

    fn control(self: Arc<Self>) -> Arc<dyn Control> {
        self
    }
}

impl Control for NodeCore {
    fn cluster(&self) -> Option<ClusterId> {
        self.serving.get().map(|serving| serving.cluster)
    }

    fn unready(&self) -> String {
        self.health.unready()
    }

    fn started(self: Arc<Self>, readiness: Readiness) -> BoxFuture<'static, Result<()>> {
        if !self.settings.ephemeral && readiness == Readiness::Now {
            return self.ready();
        }
        Box::pin(async move {
            self.wait_until(STARTED_INTERVAL, || self.health.check_started(readiness))
                .await
        })
    }

    fn ready(self: Arc<Self>) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            self.gate.joined().await?;
            self.wait_until(READY_INTERVAL, || {
                std::future::ready(self.health.check_ready())
            })
            .await
        })
    }

    fn refresh(self: Arc<Self>, deadline: Deadline) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            let _guard = self.gate.enter()?;
            self.topology.refresh(Epoch::default(), deadline).await
        })
    }

    fn verify(self: Arc<Self>, deadline: Deadline) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            let _guard = self.gate.enter()?;
            self.topology.verify(deadline).await
        })
    }

    fn status(self: Arc<Self>, _deadline: Deadline) -> BoxFuture<'static, Result<Status>> {
        Box::pin(async move {
            let _guard = self.gate.enter_to_observe()?;
            Ok(self.health.status())
        })
    }

    fn has_lost_keys(self: Arc<Self>, _deadline: Deadline) -> BoxFuture<'static, Result<bool>> {
        Box::pin(async move {
            let _guard = self.gate.enter()?;
            Ok(requests::has_lost_keys(&self).await)
        })
    }

    fn explain(
        self: Arc<Self>,
        request: ExplainRequest,
    ) -> BoxFuture<'static, Result<Explanation>> {
        Box::pin(async move {
            let _guard = self.admit()?;
            requests::explain_now(&self, &request).await
        })
    }

    fn events(self: Arc<Self>, request: EventsRequest) -> BoxFuture<'static, Result<EventsPage>> {
        Box::pin(async move {
            // Leaves the gate at once: closing the node ends this wait instead of waiting for it.
            drop(self.gate.enter_to_observe()?);
            requests::events_page(&self, &request).await
        })
    }

    fn start_task(
        self: Arc<Self>,
        operation: AdminOperation,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<TaskWatch>> {
        Box::pin(async move {
            let _guard = self.gate.enter()?;
            let joined = deadline.limit(self.gate.joined()).await;
            joined.map_err(|_| Error::new(ErrorKind::Timeout, self.health.unready()))??;
            self.administration
                .start(THIS_PROCESS, operation, deadline)
                .await
        })
    }

    fn watch_task(
        self: Arc<Self>,
        id: TaskId,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<TaskWatch>> {
        Box::pin(async move {
            let _guard = self.gate.enter()?;
            if self.topology.number() == Some(id.node) {
                return self.administration.watch(id.number);
            }
            find_task(&self.env, &self.peers, id, deadline).await
        })
    }

    fn cancel_task(
        self: Arc<Self>,
        id: TaskId,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            let _guard = self.gate.enter()?;
            if self.topology.number() == Some(id.node) {
                return self
                    .administration
                    .cancel(&THIS_PROCESS, id.number)
                    .map(drop);
            }
            cancel_task(&self.peers, id, deadline).await
        })
    }

    fn home(&self) -> Option<NodeNumber> {
        self.serving.get().map(|serving| serving.number)
    }

    fn metrics(&self) -> Vec<(String, f64)> {
        health::metrics_now(self)
    }

    fn close(self: Arc<Self>, timeout: Duration) -> BoxFuture<'static, Result<()>> {
        Box::pin(self.shut_down(timeout, None))
    }

    fn abandon(&self) {
        self.shutdown.stop();
    }
}

/// Whether a write failed because this node's disk is full, broken or damaged, before anything was stored.
fn is_own_disk(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::StorageFull | ErrorKind::Io | ErrorKind::Corruption
    ) && !error.maybe_applied()
}
