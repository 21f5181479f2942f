//! The backend of an ephemeral node: forwards operations to its current incarnation.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::Incarnations;
use crate::NodeCore;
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

impl Incarnations {
    /// Runs an operation. If it fails because its incarnation has ended, the next one repeats it once it is a
    /// member, provided that this is safe.
    fn forward<T: Send>(
        self: Arc<Self>,
        deadline: Option<Deadline>,
        repeatable: bool,
        operation: impl Fn(Arc<NodeCore>) -> BoxFuture<'static, Result<T>> + Send + 'static,
    ) -> BoxFuture<'static, Result<T>> {
        Box::pin(async move {
            let mut core = self.current();
            loop {
                let error = match operation(Arc::clone(&core)).await {
                    Err(error) if self.is_replaced(&core) && (repeatable || !error.maybe_applied()) => error,
                    ended => return ended,
                };
                let deadline = deadline.unwrap_or_else(|| self.host.env.deadline(Duration::MAX));
                while self.is_replaced(&core) {
                    if !self.wait_for_next(&core, deadline).await {
                        return Err(error);
                    }
                    core = self.current();
                    // If it has not joined in time, the operation reports that.
                    let _joined = deadline.limit(core.gate.joined()).await;
                }
            }
        })
    }
}

impl Backend for Incarnations {
    fn env(&self) -> &Env {
        &self.host.env
    }

    fn settings(&self) -> &Settings {
        &self.host.settings
    }

    fn topology(&self) -> Option<Arc<Topology>> {
        Backend::topology(self.current().as_ref())
    }

    fn unready(&self) -> String {
        self.current().unready()
    }

    fn read(self: Arc<Self>, request: ReadRequest) -> BoxFuture<'static, Result<(Option<Bytes>, Time)>> {
        self.forward(Some(request.deadline), REPEATABLE, move |core| core.read(request.clone()))
    }

    fn write(self: Arc<Self>, request: WriteRequest) -> BoxFuture<'static, Result<Written>> {
        self.forward(Some(request.deadline), ONCE, move |core| core.write(request.clone()))
    }

    fn read_now(
        &self,
        topology: &Topology,
        bucket: &BucketSettings,
        key: &[u8],
        caller: Caller,
    ) -> Option<Option<FoundValue>> {
        self.current().read_here(topology, bucket, key, caller)
    }

    fn transact(self: Arc<Self>, request: TransactRequest) -> BoxFuture<'static, Result<TransactResults>> {
        self.forward(Some(request.deadline), ONCE, move |core| core.transact(request.clone()))
    }

    fn scan(self: Arc<Self>, request: ScanRequest) -> BoxFuture<'static, Result<Scanned>> {
        self.forward(Some(request.deadline), REPEATABLE, move |core| core.scan(request.clone()))
    }

    fn start_job(
        self: Arc<Self>,
        operation: AdminOperation,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<JobWatch>> {
        self.forward(Some(deadline), ONCE, move |core| core.start_job(operation.clone(), deadline))
    }

    fn watch_job(self: Arc<Self>, id: JobId, deadline: Deadline) -> BoxFuture<'static, Result<JobWatch>> {
        self.forward(Some(deadline), REPEATABLE, move |core| core.watch_job(id, deadline))
    }

    fn cancel_job(self: Arc<Self>, id: JobId, deadline: Deadline) -> BoxFuture<'static, Result<()>> {
        self.forward(Some(deadline), REPEATABLE, move |core| core.cancel_job(id, deadline))
    }

    fn refresh(self: Arc<Self>, deadline: Deadline) -> BoxFuture<'static, Result<()>> {
        self.forward(Some(deadline), REPEATABLE, move |core| core.refresh(deadline))
    }

    fn status(self: Arc<Self>, deadline: Deadline) -> BoxFuture<'static, Result<Status>> {
        self.forward(Some(deadline), REPEATABLE, move |core| core.status(deadline))
    }

    fn explain(self: Arc<Self>, request: ExplainRequest) -> BoxFuture<'static, Result<Explanation>> {
        self.forward(Some(request.deadline), REPEATABLE, move |core| core.explain(request.clone()))
    }

    fn events(self: Arc<Self>, request: EventsRequest) -> BoxFuture<'static, Result<EventsPage>> {
        self.forward(None, REPEATABLE, move |core| core.events(request.clone()))
    }

    fn ready(self: Arc<Self>) -> BoxFuture<'static, Result<()>> {
        self.forward(None, REPEATABLE, move |core| core.ready())
    }

    fn started(self: Arc<Self>, readiness: Readiness) -> BoxFuture<'static, Result<()>> {
        self.forward(None, REPEATABLE, move |core| core.started(readiness))
    }

    fn home(&self) -> Option<NodeNumber> {
        self.current().home()
    }

    fn feed(
        self: Arc<Self>,
        request: FeedRequest,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<FeedPage>> {
        self.current().feed(request, deadline)
    }

    fn metrics(&self) -> Vec<(String, f64)> {
        self.current().metrics()
    }

    fn close(self: Arc<Self>, timeout: Duration) -> BoxFuture<'static, Result<()>> {
        Box::pin(self.shut_down(timeout, Some(Box::pin(std::future::pending()))))
    }

    fn abandon(&self) {
        self.stop();
    }
}
