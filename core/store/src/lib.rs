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
mod handle;
mod inquiry;
mod many;
mod members;
mod operations;
mod options;
mod recipes;
pub mod remote;
mod replacement;
mod scan;
mod slow;
mod strong;
mod task;
mod transaction;
mod unarchived;
mod version;

pub use admin::{MemberInfo, MemberStatus, Status};
pub use backend::{Backend, Control, Readiness};
pub use backup::{load_archived, open_archive};
pub use batches::{Replied, run_together};
pub use bucket::{Bucket, EventualBucket, StrongBucket};
pub use clear::Clear;
pub use context::Context;
pub use count::Count;
pub use driver::{Driver, ReadyWait, Succession, Target};
pub use entry::{Entry, Receipt, Value};
pub use export::Imported;
pub use handle::{Defaults, Store, driver_of};
pub use inquiry::ClusterEvents;
pub use operations::{Delete, Get, GetMany, Merge, Put, PutMany, Read, ReadMany};
pub(crate) use options::check_timeout;
pub use options::{ReadOptions, ScanOptions, TimeLimit, Ttl, WriteOptions, after_retry};
pub use recipes::feed::{
    Change, Delivery, Inbox, Listening, Message, Mirror, MirrorOptions, Publish, Subscribe,
    Subscription, Watch, WatchOptions, distant_subscribers, subscribe_keys,
};
pub use recipes::lock::{Acquire, Cached, GetOrSet, Lock};
pub use recipes::queue::{Claim, ClaimJob, DeadJob, Jobs, Push, Queue, QueueStats};
pub use recipes::rate_limit::{CheckRate, RateLimit};
pub use recipes::waiters::Places;
pub use replacement::Replacement;
pub use ringkeep_peers::{
    AdminOperation, ClusterEvent, EventsPage, EventsRequest, Explanation, HeldRecord, ReadAnswer,
    ReplicaInfo, TaskId, TaskReport,
};
pub use ringkeep_ring::{BackupOptions, RestoreOptions};
pub use scan::{Scan, ScanItem};
pub use strong::{Append, Incr, Touch, Update, run_commands};
pub use task::Task;
pub use transaction::Transaction;
pub use version::{Condition, Version};
