//! Client side of the protocol: connection pool, members by number, and routing with failover. Clients use it
//! for all operations, nodes for keys that they do not own.

mod circuit;
mod explanation;
mod failures;
mod feed;
mod own_cluster;
mod peers;
mod pool;
mod request;
mod retry;
mod router;
mod scans;
mod session;
mod source;
mod tasks;
mod transactions;

pub use explanation::{ExplainRequest, ReadOutcome, ReplicaReply, role};
pub use feed::Followers;
pub use own_cluster::OwnCluster;
pub use peers::{HealthObservation, Observer, Peers};
pub use pool::{Check, Introduce, Pool};
pub use request::{
    Caller, KeyRequest, ReadRequest, ScanRequest, Scanned, ScannedPage, WriteRequest, Written,
};
pub use retry::Naming;
pub use ringkeep_ring::AdminOperation;
pub use ringkeep_wire::control::{
    ClusterEvent, EVENTS_PAGE_MAX, EventsPage, EventsRequest, Explanation, HeldRecord, KeyState,
    ReadAnswer, ReplicaInfo, TaskId, TaskReport,
};
pub use router::{Router, gone};
pub use source::TopologySource;
pub use source::{current, no_cluster};
pub use tasks::TaskWatch;
pub use tasks::{TASK_WAITS, ask_member, await_task, cancel_task, find_task, follow, task_report};
pub use transactions::{BATCH_CALLS_MAX, Round, cork, rounds, uncork};
pub use transactions::{LocalReplica, TransactRequest, TransactResults};
