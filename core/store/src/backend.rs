//! The interface of a node, which coordinates operations, and of a client, which routes them.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::admin::Status;
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::Result;
use ringkeep_base::ids::{ClusterId, NodeNumber, Time};
use ringkeep_commands::FoundValue;
use ringkeep_peers::{
    AdminOperation, Caller, EventsPage, EventsRequest, ExplainRequest, Explanation, ReadRequest,
    ScanRequest, Scanned, TaskId, TaskWatch, TransactRequest, TransactResults, WriteRequest,
    Written,
};
use ringkeep_ring::{BucketSettings, Topology};
use ringkeep_wire::feed::{FeedPage, FeedRequest};

/// Executes the operations on data.
pub trait Backend: Send + Sync + Debug + 'static {
    /// Returns the topology, or `None` before there is one.
    fn topology(&self) -> Option<Arc<Topology>>;
    /// Reads the merged and encoded record of a key, or `None` if the key has no record. The time is the wall
    /// clock of the member that answered.
    fn read(
        self: Arc<Self>,
        request: ReadRequest,
    ) -> BoxFuture<'static, Result<(Option<Bytes>, Time)>>;
    /// Writes a key.
    fn write(self: Arc<Self>, request: WriteRequest) -> BoxFuture<'static, Result<Written>>;
    /// Reads a key of a strong bucket at once, if that needs no other node. `None` if it needs a transaction.
    fn read_now(
        &self,
        _: &Topology,
        _: &BucketSettings,
        _key: &[u8],
        _: Caller,
    ) -> Option<Option<FoundValue>> {
        None
    }
    /// Runs transactions on a strong bucket.
    fn transact(
        self: Arc<Self>,
        request: TransactRequest,
    ) -> BoxFuture<'static, Result<TransactResults>>;
    /// Reads one page of a scan.
    fn scan(self: Arc<Self>, request: ScanRequest) -> BoxFuture<'static, Result<Scanned>>;
    /// Sends a request about a feed to its member, at most once.
    fn feed(
        self: Arc<Self>,
        request: FeedRequest,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<FeedPage>>;
    /// Returns the other operations.
    fn control(self: Arc<Self>) -> Arc<dyn Control>;
}

/// Executes the operations on the cluster, and on the store itself.
pub trait Control: Send + Sync {
    /// Returns the cluster that runs the operations, or `None` before there is one. It never changes.
    fn cluster(&self) -> Option<ClusterId>;
    /// Describes why operations cannot be served yet.
    fn unready(&self) -> String;
    /// Waits until operations can be served.
    fn ready(self: Arc<Self>) -> BoxFuture<'static, Result<()>>;
    /// Waits as `Store::ready` does. An ephemeral node needs more than `ready` for that.
    fn started(self: Arc<Self>, readiness: Readiness) -> BoxFuture<'static, Result<()>>;
    /// Starts an admin operation and follows its reports.
    fn start_task(
        self: Arc<Self>,
        operation: AdminOperation,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<TaskWatch>>;
    /// Follows a task that was started earlier.
    fn watch_task(
        self: Arc<Self>,
        id: TaskId,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<TaskWatch>>;
    /// Cancels a task.
    fn cancel_task(
        self: Arc<Self>,
        id: TaskId,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<()>>;
    /// Fetches the newest topology from peers. Resolves quickly if none answers.
    fn refresh(self: Arc<Self>, deadline: Deadline) -> BoxFuture<'static, Result<()>>;
    /// Fetches a newer topology, or waits until a majority of the voters has shown that there is none.
    fn verify(self: Arc<Self>, deadline: Deadline) -> BoxFuture<'static, Result<()>>;
    /// Returns the state of the cluster.
    fn status(self: Arc<Self>, deadline: Deadline) -> BoxFuture<'static, Result<Status>>;
    /// Whether a removal or a damaged disk may have lost keys, and no operator has accepted that.
    fn has_lost_keys(self: Arc<Self>, deadline: Deadline) -> BoxFuture<'static, Result<bool>>;
    /// Asks all replicas of a key for its state.
    fn explain(self: Arc<Self>, request: ExplainRequest)
    -> BoxFuture<'static, Result<Explanation>>;
    /// Waits for events after a given number.
    fn events(self: Arc<Self>, request: EventsRequest) -> BoxFuture<'static, Result<EventsPage>>;
    /// Returns the member through which all requests go: the node itself, or the one at a client's socket.
    fn home(&self) -> Option<NodeNumber>;
    /// Returns counters and gauges by name.
    fn metrics(&self) -> Vec<(String, f64)>;
    /// Closes the backend. Waits for operations in progress, at most for `timeout`. Idempotent.
    fn close(self: Arc<Self>, timeout: Duration) -> BoxFuture<'static, Result<()>>;
    /// Stops all tasks. Called when the last handle is dropped without `close`.
    fn abandon(&self);
}

/// The moment at which an ephemeral node must be ready.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Readiness {
    /// During the call.
    Now,
    /// At any time since its directory has joined the cluster.
    Once,
}
