//! The backend of an attached store: forwards operations to the node, in this process or over its socket.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use super::AttachedCore;
use crate::backend::{ONCE, REPEATABLE};
use ringkeep_base::env::{BoxFuture, Deadline, Env};
use ringkeep_base::error::Result;
use ringkeep_base::ids::{NodeNumber, Time};
use ringkeep_base::settings::Settings;
use ringkeep_commands::FoundValue;
use ringkeep_peers::{
    AdminOperation, Caller, EventsPage, EventsRequest, ExplainRequest, Explanation, JobId, JobWatch,
    ReadRequest, ScanRequest, Scanned, TransactRequest, TransactResults, WriteRequest, Written,
};
use ringkeep_ring::{BucketSettings, Topology};
use ringkeep_store::{Backend, Readiness, Status};
use ringkeep_wire::feed::{FeedPage, FeedRequest};

impl Backend for AttachedCore {
    fn env(&self) -> &Env {
        &self.env
    }

    fn settings(&self) -> &Settings {
        &self.settings
    }

    fn topology(&self) -> Option<Arc<Topology>> {
        self.backend().topology()
    }

    fn unready(&self) -> String {
        self.backend().unready()
    }

    fn ready(self: Arc<Self>) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move { self.wait_for_node(Backend::ready).await })
    }

    fn started(self: Arc<Self>, readiness: Readiness) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move { self.wait_for_node(|backend| backend.started(readiness)).await })
    }

    fn read(self: Arc<Self>, request: ReadRequest) -> BoxFuture<'static, Result<(Option<Bytes>, Time)>> {
        if let Some(node) = self.node.get() {
            return Arc::clone(node.store().backend()).read(request);
        }
        Box::pin(async move {
            self.carry_out(request.deadline, REPEATABLE, |backend| backend.read(request.clone())).await
        })
    }

    fn write(self: Arc<Self>, request: WriteRequest) -> BoxFuture<'static, Result<Written>> {
        if let Some(node) = self.node.get() {
            return Arc::clone(node.store().backend()).write(request);
        }
        Box::pin(async move {
            self.carry_out(request.deadline, ONCE, |backend| backend.write(request.clone())).await
        })
    }

    fn read_now(
        &self,
        topology: &Topology,
        bucket: &BucketSettings,
        key: &[u8],
        caller: Caller,
    ) -> Option<Option<FoundValue>> {
        self.node.get()?.store().backend().read_now(topology, bucket, key, caller)
    }

    fn transact(self: Arc<Self>, request: TransactRequest) -> BoxFuture<'static, Result<TransactResults>> {
        if let Some(node) = self.node.get() {
            return Arc::clone(node.store().backend()).transact(request);
        }
        Box::pin(async move {
            self.carry_out(request.deadline, ONCE, |backend| backend.transact(request.clone())).await
        })
    }

    fn scan(self: Arc<Self>, request: ScanRequest) -> BoxFuture<'static, Result<Scanned>> {
        Box::pin(async move {
            self.carry_out(request.deadline, REPEATABLE, |backend| backend.scan(request.clone())).await
        })
    }

    fn start_job(
        self: Arc<Self>,
        operation: AdminOperation,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<JobWatch>> {
        Box::pin(async move {
            self.carry_out(deadline, ONCE, |backend| backend.start_job(operation.clone(), deadline)).await
        })
    }

    fn watch_job(self: Arc<Self>, id: JobId, deadline: Deadline) -> BoxFuture<'static, Result<JobWatch>> {
        Box::pin(async move {
            self.carry_out(deadline, REPEATABLE, |backend| backend.watch_job(id, deadline)).await
        })
    }

    fn cancel_job(self: Arc<Self>, id: JobId, deadline: Deadline) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            self.carry_out(deadline, REPEATABLE, |backend| backend.cancel_job(id, deadline)).await
        })
    }

    fn refresh(self: Arc<Self>, deadline: Deadline) -> BoxFuture<'static, Result<()>> {
        self.backend().refresh(deadline)
    }

    fn status(self: Arc<Self>, deadline: Deadline) -> BoxFuture<'static, Result<Status>> {
        Box::pin(
            async move { self.carry_out(deadline, REPEATABLE, |backend| backend.status(deadline)).await },
        )
    }

    fn explain(self: Arc<Self>, request: ExplainRequest) -> BoxFuture<'static, Result<Explanation>> {
        Box::pin(async move {
            self.carry_out(request.deadline, REPEATABLE, |backend| backend.explain(request.clone())).await
        })
    }

    fn events(self: Arc<Self>, request: EventsRequest) -> BoxFuture<'static, Result<EventsPage>> {
        Box::pin(async move {
            let wait = Duration::from_millis(request.wait_ms.into());
            let deadline = self.env.deadline(wait + self.settings.timeout());
            self.carry_out(deadline, REPEATABLE, |backend| backend.events(request.clone())).await
        })
    }

    fn home(&self) -> Option<NodeNumber> {
        self.backend().home()
    }

    fn feed(
        self: Arc<Self>,
        request: FeedRequest,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<FeedPage>> {
        Box::pin(async move {
            self.carry_out(deadline, ONCE, |backend| backend.feed(request.clone(), deadline)).await
        })
    }

    fn metrics(&self) -> Vec<(String, f64)> {
        self.backend().metrics()
    }

    fn close(self: Arc<Self>, timeout: Duration) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            self.closed.store(true, Ordering::Release);
            // A takeover in progress sees the flag and gives the directory back first.
            let _turn = self.turn.lock().await;
            let closed = self.close_node(timeout).await;
            // A client has no data to lose.
            let _closed = self.client.close(None).await;
            self.env.stop();
            closed
        })
    }

    fn abandon(&self) {
        self.closed.store(true, Ordering::Release);
        if let Some(node) = self.node.get() {
            node.store().backend().abandon();
        }
        self.client.store().backend().abandon();
        // A takeover in progress needs its tasks to clean up.
        if self.turn.try_lock().is_ok() {
            self.env.stop();
        }
    }
}
