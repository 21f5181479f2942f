//! Ringkeep: a replicated key-value store that runs inside applications.
//!
#![doc = include_str!("sample.md")]

mod from_env;

pub use from_env::{StoreSettings, from_env};
pub use ringkeep_base::error::Detail;
pub use ringkeep_base::settings::{
    Durability, LimitSettings, RedisSettings, Secret, StorageSettings, TimeoutSettings,
    TlsSettings, Tuning,
};
pub use ringkeep_base::{Env, Error, ErrorKind, Result, Settings, Variables};
pub use ringkeep_node::{Node, attached::Attached};
pub use ringkeep_ring::{
    BucketChanges, BucketSettings, Consistency, Kind, Level, Location, Replicas, Resolver,
};
pub use ringkeep_store::remote::Client;
pub use ringkeep_store::{
    AdminOperation, BackupOptions, Bucket, Cached, Change, Claim, ClusterEvent, ClusterEvents,
    Condition, Context, DeadJob, Entry, EventsRequest, EventualBucket, Explanation, Jobs, Lock,
    MemberInfo, Message, Mirror, MirrorOptions, Queue, QueueStats, RateLimit, ReadOptions, Receipt,
    RestoreOptions, Scan, ScanItem, ScanOptions, Status, Store, StrongBucket, Subscription, Task,
    TaskId, Transaction, Ttl, Value, Version, Watch, WatchOptions, WriteOptions,
};

/// Runs the samples of the guide for Rust as documentation tests.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/RUST.md")]
struct Guide;
