//! The layer that all language bindings share: handles, operations, options, error codes, the completion
//! queue. A binding only converts arguments and results.
//!
//! A binding passes an [`Operation`] to a bucket, and converts the [`Reply`]. In between, the operation is an
//! [`Op`]. It starts when the caller waits for it ([`Op::wait`]) or starts it
//! ([`Op::start`]). The first poll runs on the calling thread, so local operations complete without a context
//! switch.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]
#![forbid(unsafe_code)]

mod admin;
mod bucket;
mod cluster;
mod connect;
mod delivery;
pub mod errors;
pub mod exit;
mod feed;
pub mod fork;
mod generations;
mod in_flight;
mod jobs;
mod lazy_task;
pub mod log;
mod mirror;
mod op;
mod task;
pub mod workers;
#[rustfmt::skip]
mod operations;
pub mod options;
mod park;
mod queue;
mod reply;
mod runtime;
mod scan;
mod scope;
mod store;
mod strong;
#[cfg(test)]
mod tests;

pub use bucket::BucketHandle;
pub use cluster::ClusterHandle;
pub use feed::{FeedHandle, Notice};
pub use jobs::{ClaimHandle, JobEnd};
pub use mirror::MirrorHandle;
pub use op::{Op, Started, Ticket};
pub use operations::Operation;
pub use options::{CallOptions, ConnectOptions};
pub use queue::{Queue, Wake};
pub use reply::Reply;
pub use ringkeep_base::Variables;
pub use ringkeep_base::error::{Detail, Error, ErrorKind, Result};
pub use ringkeep_base::secrets::redact;
pub use ringkeep_base::settings::{Durability, Settings, TlsSettings};
pub use ringkeep_base::sync;
pub use ringkeep_peers::{cork, uncork};
pub use ringkeep_ring::Consistency;
pub use ringkeep_store::{
    Condition, Context, Entry, MemberInfo, ReadOptions, Receipt, ScanItem, ScanOptions, Status,
    TimeLimit, Ttl, Value, Version, WriteOptions,
};
pub use scan::ScanHandle;
pub use store::StoreHandle;
pub use strong::{LockHandle, LockOptions, TransactionHandle};
pub use task::TaskHandle;
