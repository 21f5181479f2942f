//! Locks, `get_or_set`, queues, rate limits and feeds. They are built on the basic operations of a bucket.

pub(crate) mod feed;
pub(crate) mod lock;
pub(crate) mod queue;
pub(crate) mod rate_limit;
pub(crate) mod waiters;
