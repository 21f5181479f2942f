//! Client side of the protocol: connection pool, members by number, and routing with failover. Clients use it
//! for all operations, nodes for keys that they do not own.

mod circuit;
mod events;
mod explanation;
mod failures;
mod feed;
mod jobs;
mod peers;
mod pool;
mod request;
mod retry;
mod router;
mod scans;
mod session;
mod source;
mod transactions;

pub use events::PAGE_MAX as EVENTS_PAGE_MAX;
pub use events::{ClusterEvent, EventsPage, EventsRequest};
pub use explanation::{ExplainRequest, Explanation, HeldRecord, ReadAnswer, ReplicaInfo, role};
pub use feed::Followers;
pub use jobs::{JobId, JobReport, JobWatch};
pub use jobs::{ask_about_job, ask_member, cancel_job, find_job, follow, job_report};
pub use peers::{HealthObservation, Observer, Peers};
pub use pool::{Check, Introduce, Pool};
pub use request::{Caller, ReadRequest, ScanRequest, Scanned, ScannedPage, WriteRequest, Written};
pub use retry::Naming;
pub use ringkeep_ring::AdminOperation;
pub use router::{Router, gone};
pub use source::TopologySource;
pub use source::{current, no_cluster};
pub use transactions::{LocalReplica, TransactRequest, TransactResults};
