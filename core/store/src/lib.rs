//! The key-value API shared by nodes and clients: `Store` opens a `Bucket`, whose operations are builders to
//! await. Dropping an operation's future cancels it. Operations that need neither the network nor the disk
//! complete at the first poll.

mod admin;
mod backend;
mod backup;
mod batches;
mod bucket;
mod clear;
mod context;
mod count;
mod driver;
mod entry;
mod export;
mod feed;
mod handle;
mod inquiry;
mod job;
mod lock;
mod many;
mod members;
mod operations;
mod options;
mod queue;
mod rate_limit;
pub mod remote;
mod replacement;
mod scan;
mod slow;
mod strong;
mod transaction;
mod version;
mod waiters;

pub use admin::{MemberInfo, MemberStatus, Status};
pub use backend::{Backend, Control, Readiness};
pub use backup::check_buckets;
pub use batches::{Replied, Round, rounds};
pub use bucket::Bucket;
pub use clear::Clear;
pub use context::Context;
pub use count::Count;
pub use driver::{Driver, ReadyWait, Succession, Target};
pub use entry::{Entry, Receipt, Value};
pub use export::Imported;
pub use feed::{
    Change, Delivery, Inbox, Listening, Message, Mirror, MirrorOptions, Publish, Subscribe, Subscription,
    Watch, WatchOptions,
};
pub use handle::{Defaults, Store};
pub use inquiry::ClusterEvents;
pub use job::Job;
pub use lock::{Acquire, Cached, GetOrSet, Lock};
pub use operations::{Delete, Get, GetMany, Merge, Put, PutMany, Read, ReadMany};
pub(crate) use options::check_timeout;
pub use options::{ReadOptions, ScanOptions, TimeLimit, Ttl, WriteOptions, after_retry};
pub use queue::{Claim, ClaimJob, DeadJob, Jobs, Push, Queue, QueueStats};
pub use rate_limit::{CheckRate, RateLimit};
pub use replacement::Replacement;
pub use ringkeep_peers::{
    AdminOperation, ClusterEvent, EventsPage, EventsRequest, Explanation, HeldRecord, JobId, JobReport,
    ReadAnswer, ReplicaInfo,
};
pub use scan::{Scan, ScanItem};
pub use strong::{Append, Incr, Touch, Update};
pub use transaction::Transaction;
pub use version::{Condition, Version};
pub use waiters::Places;
