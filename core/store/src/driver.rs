//! Passes each operation of a store to its backend. Unless that is a node that keeps its disk, another backend can take
//! its place. An operation that has failed for this reason then runs again, unless it may have been applied.
//!
//! The next backend may belong to another cluster, which was restored from the archive. It gets no request that was built
//! from a topology of the former one.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::{Backend, Control, Readiness, Status};
use ringkeep_base::env::{BoxFuture, Deadline, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{ClusterId, NodeNumber, Time};
use ringkeep_base::settings::Settings;
use ringkeep_commands::FoundValue;
use ringkeep_peers::{
    AdminOperation, Caller, EventsPage, EventsRequest, ExplainRequest, Explanation, ReadRequest,
    ScanRequest, Scanned, TaskId, TaskWatch, TransactRequest, TransactResults, WriteRequest,
    Written, no_cluster,
};
use ringkeep_ring::{BucketSettings, Topology};
use ringkeep_wire::feed::{FeedPage, FeedRequest};

/// A wait for the readiness of one backend.
pub type ReadyWait = Box<dyn Fn(Arc<dyn Control>) -> BoxFuture<'static, Result<()>> + Send + Sync>;

/// Backends that follow each other behind one handle.
pub trait Succession: Send + Sync + Debug + 'static {
    /// The backend that runs operations now.
    fn backend(&self) -> Arc<dyn Backend>;
    /// A number that tells it, or the node that serves it, from its successors. `None` while there is none.
    fn nonce(&self) -> Option<u64>;
    /// Waits for the node after the one with this nonce, at which an operation has failed. Returns the error for the
    /// caller if that node is still there, or if none follows in time.
    fn await_successor(
        &self,
        nonce: Option<u64>,
        error: Error,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<()>>;
    /// Turns the error of a backend into that of the handle, for an operation that does not run again.
    fn final_error(&self, error: Error) -> Error {
        error
    }
    /// Fails while the node that runs the operations does not write to the archive of this handle.
    fn check_archive(&self) -> Result<()> {
        Ok(())
    }
    /// Adds to the status of that node what only this handle knows.
    fn amend(&self, _status: &mut Status) {}
    /// Waits until any of the backends is ready.
    fn await_ready(self: Arc<Self>, wait: ReadyWait) -> BoxFuture<'static, Result<()>>;
    /// See [`Control::close`].
    fn close(self: Arc<Self>, timeout: Duration) -> BoxFuture<'static, Result<()>>;
    /// See [`Control::abandon`].
    fn abandon(&self);
}

/// The receiver of a store's operations.
#[derive(Debug)]
pub enum Target {
    /// A node that keeps its disk.
    Fixed(Arc<dyn Backend>),
    /// A client, an attached store, or an ephemeral node.
    Changing(Arc<dyn Succession>),
}

/// Whether an operation may run again after it may have been applied.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Idempotent,
    Writes,
}

/// The error of a request whose cluster has a successor.
pub(crate) fn replaced() -> Error {
    Error::new(
        ErrorKind::QuorumUnavailable,
        "a new cluster has taken the place of the former one: try again",
    )
}

/// Checks that a backend belongs to the cluster of a request, if that has one.
fn check_cluster(backend: &Arc<dyn Backend>, meant: Option<ClusterId>) -> Result<()> {
    match (meant, Arc::clone(backend).control().cluster()) {
        (Some(_), None) => Err(no_cluster()),
        (Some(meant), Some(cluster)) if meant != cluster => Err(replaced()),
        _ => Ok(()),
    }
}

/// Runs the operations of a store.
#[derive(Debug)]
pub struct Driver {
    env: Env,
    settings: Settings,
    target: Target,
}

impl Driver {
    /// Creates a driver.
    #[must_use]
    pub fn new(env: Env, settings: Settings, target: Target) -> Arc<Self> {
        Arc::new(Self {
            env,
            settings,
            target,
        })
    }

    /// Returns the environment in which operations run.
    #[must_use]
    pub fn env(&self) -> &Env {
        &self.env
    }

    /// Returns the settings, whose limits are checked before a request is sent.
    #[must_use]
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the backend that runs operations now.
    #[must_use]
    pub fn backend(&self) -> Arc<dyn Backend> {
        match &self.target {
            Target::Fixed(backend) => Arc::clone(backend),
            Target::Changing(succession) => succession.backend(),
        }
    }

    /// Passes a request to an operation of the backend. `cluster` is that of the topology from which it was built.
    pub(crate) fn run<R: Clone + Send + 'static, T: Send + 'static>(
        &self,
        effect: Effect,
        cluster: Option<ClusterId>,
        deadline: Deadline,
        request: R,
        operation: impl Fn(Arc<dyn Backend>, R) -> BoxFuture<'static, Result<T>> + Send + 'static,
    ) -> BoxFuture<'static, Result<T>> {
        let succession = match &self.target {
            Target::Fixed(backend) => return operation(Arc::clone(backend), request),
            Target::Changing(succession) => Arc::clone(succession),
        };
        Box::pin(async move {
            loop {
                let nonce = succession.nonce();
                let backend = succession.backend();
                let result = match check_cluster(&backend, cluster) {
                    Ok(()) => operation(backend, request.clone()).await,
                    Err(error) => Err(error),
                };
                let error = match result {
                    Err(error) if effect == Effect::Idempotent || !error.maybe_applied() => error,
                    result => return result.map_err(|error| succession.final_error(error)),
                };
                if error.kind() == ErrorKind::NoSuchBucket {
                    // Its name may stand for a new bucket by now.
                    let _best_effort = succession.backend().control().verify(deadline).await;
                }
                succession.await_successor(nonce, error, deadline).await?;
            }
        })
    }

    fn control<T: Send + 'static>(
        &self,
        effect: Effect,
        deadline: Deadline,
        operation: impl Fn(Arc<dyn Control>) -> BoxFuture<'static, Result<T>> + Send + 'static,
    ) -> BoxFuture<'static, Result<T>> {
        self.run(effect, None, deadline, (), move |backend, ()| {
            operation(backend.control())
        })
    }

    fn wait(&self, wait: ReadyWait) -> BoxFuture<'static, Result<()>> {
        match &self.target {
            Target::Fixed(backend) => wait(Arc::clone(backend).control()),
            Target::Changing(succession) => Arc::clone(succession).await_ready(wait),
        }
    }

    /// See [`Succession::check_archive`].
    pub(crate) fn check_archive(&self) -> Result<()> {
        match &self.target {
            Target::Fixed(_) => Ok(()),
            Target::Changing(succession) => succession.check_archive(),
        }
    }

    /// See [`Succession::amend`].
    pub(crate) fn amend(&self, status: &mut Status) {
        if let Target::Changing(succession) = &self.target {
            succession.amend(status);
        }
    }

    /// See [`Backend::topology`].
    #[must_use]
    pub fn topology(&self) -> Option<Arc<Topology>> {
        match &self.target {
            Target::Fixed(backend) => backend.topology(),
            Target::Changing(succession) => succession.backend().topology(),
        }
    }

    pub(crate) fn read_now(
        &self,
        topology: &Topology,
        bucket: &BucketSettings,
        key: &[u8],
        caller: Caller,
    ) -> Option<Option<FoundValue>> {
        match &self.target {
            Target::Fixed(backend) => backend.read_now(topology, bucket, key, caller),
            Target::Changing(succession) => {
                let backend = succession.backend();
                check_cluster(&backend, Some(topology.cluster)).ok()?;
                backend.read_now(topology, bucket, key, caller)
            }
        }
    }

    /// Runs transactions in whichever cluster the store has. For requests that do no harm in another one.
    pub fn transact(
        &self,
        request: TransactRequest,
    ) -> BoxFuture<'static, Result<TransactResults>> {
        self.run(
            Effect::Writes,
            None,
            request.deadline,
            request,
            Backend::transact,
        )
    }

    /// See [`Backend::read`].
    pub fn read(
        &self,
        cluster: ClusterId,
        request: ReadRequest,
    ) -> BoxFuture<'static, Result<(Option<Bytes>, Time)>> {
        self.run(
            Effect::Idempotent,
            Some(cluster),
            request.deadline,
            request,
            Backend::read,
        )
    }

    /// See [`Backend::write`].
    pub fn write(
        &self,
        cluster: ClusterId,
        request: WriteRequest,
    ) -> BoxFuture<'static, Result<Written>> {
        self.run(
            Effect::Writes,
            Some(cluster),
            request.deadline,
            request,
            Backend::write,
        )
    }

    /// See [`Backend::scan`].
    pub fn scan(
        &self,
        cluster: ClusterId,
        request: ScanRequest,
    ) -> BoxFuture<'static, Result<Scanned>> {
        self.run(
            Effect::Idempotent,
            Some(cluster),
            request.deadline,
            request,
            Backend::scan,
        )
    }

    /// See [`Backend::feed`].
    pub fn feed(
        &self,
        cluster: ClusterId,
        request: FeedRequest,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<FeedPage>> {
        self.run(
            Effect::Writes,
            Some(cluster),
            deadline,
            request,
            move |backend, request| backend.feed(request, deadline),
        )
    }

    /// See [`Control::start_task`].
    pub fn start_task(
        &self,
        operation: AdminOperation,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<TaskWatch>> {
        self.control(Effect::Writes, deadline, move |control| {
            control.start_task(operation.clone(), deadline)
        })
    }

    /// See [`Control::watch_task`].
    pub fn watch_task(
        &self,
        id: TaskId,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<TaskWatch>> {
        self.control(Effect::Idempotent, deadline, move |control| {
            control.watch_task(id, deadline)
        })
    }

    /// See [`Control::cancel_task`].
    pub fn cancel_task(&self, id: TaskId, deadline: Deadline) -> BoxFuture<'static, Result<()>> {
        self.control(Effect::Idempotent, deadline, move |control| {
            control.cancel_task(id, deadline)
        })
    }

    /// See [`Control::refresh`].
    pub fn refresh(&self, deadline: Deadline) -> BoxFuture<'static, Result<()>> {
        self.control(Effect::Idempotent, deadline, move |control| {
            control.refresh(deadline)
        })
    }

    /// See [`Control::verify`].
    pub(crate) fn verify(&self, deadline: Deadline) -> BoxFuture<'static, Result<()>> {
        self.control(Effect::Idempotent, deadline, move |control| {
            control.verify(deadline)
        })
    }

    /// See [`Control::has_lost_keys`].
    pub(crate) fn has_lost_keys(&self, deadline: Deadline) -> BoxFuture<'static, Result<bool>> {
        self.control(Effect::Idempotent, deadline, move |control| {
            control.has_lost_keys(deadline)
        })
    }

    /// See [`Control::status`].
    pub fn status(&self, deadline: Deadline) -> BoxFuture<'static, Result<Status>> {
        self.control(Effect::Idempotent, deadline, move |control| {
            control.status(deadline)
        })
    }

    /// See [`Control::explain`].
    pub fn explain(&self, request: ExplainRequest) -> BoxFuture<'static, Result<Explanation>> {
        self.control(Effect::Idempotent, request.deadline, move |control| {
            control.explain(request.clone())
        })
    }

    /// See [`Control::events`].
    pub fn events(&self, request: EventsRequest) -> BoxFuture<'static, Result<EventsPage>> {
        let wait = Duration::from_millis(request.wait_ms.into());
        let deadline = self.env.deadline(wait + self.settings.timeout());
        self.control(Effect::Idempotent, deadline, move |control| {
            control.events(request.clone())
        })
    }

    /// See [`Control::ready`].
    pub fn ready(&self) -> BoxFuture<'static, Result<()>> {
        self.wait(Box::new(Control::ready))
    }

    /// See [`Control::started`].
    pub fn started(&self, readiness: Readiness) -> BoxFuture<'static, Result<()>> {
        self.wait(Box::new(move |control| control.started(readiness)))
    }

    /// See [`Control::close`].
    pub fn close(&self, timeout: Duration) -> BoxFuture<'static, Result<()>> {
        match &self.target {
            Target::Fixed(backend) => Arc::clone(backend).control().close(timeout),
            Target::Changing(succession) => Arc::clone(succession).close(timeout),
        }
    }

    /// See [`Control::unready`].
    #[must_use]
    pub fn unready(&self) -> String {
        self.backend().control().unready()
    }

    /// See [`Control::home`].
    #[must_use]
    pub fn home(&self) -> Option<NodeNumber> {
        self.backend().control().home()
    }

    /// See [`Control::metrics`].
    #[must_use]
    pub fn metrics(&self) -> Vec<(String, f64)> {
        self.backend().control().metrics()
    }

    /// See [`Control::abandon`].
    pub fn abandon(&self) {
        match &self.target {
            Target::Fixed(backend) => Arc::clone(backend).control().abandon(),
            Target::Changing(succession) => succession.abandon(),
        }
    }
}
