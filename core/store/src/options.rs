//! Options of a call: consistency, timeout, expiry, context and key range. A call's option overrides the
//! bucket's, which overrides the store's. The defaults are `quorum` and the timeout from the settings.

use std::time::Duration;

use bytes::Bytes;

use super::context::Context;
use super::version::Condition;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::settings::TIMEOUT_MS_MAX;
use ringkeep_commands::Expiry;
use ringkeep_ring::{Consistency, Kind, Level};

/// Options of a read.
#[derive(Clone, Debug, Default)]
pub struct ReadOptions {
    /// Consistency level. Excludes `r`. Strong buckets only support `One`, except for scans: any replica may
    /// answer, possibly without the latest writes.
    pub consistency: Option<Consistency>,
    /// Number of owners that must answer, from 1 to the bucket's n.
    pub r: Option<u32>,
    /// Timeout of the whole call, or of each step of a scan, at most one day. The default timeout applies to
    /// each key of a batch and to each page of a count or clear.
    pub timeout: Option<Duration>,
    /// Whether fallbacks may stand in for unavailable owners. Not allowed with level `all`.
    pub sloppy: Option<bool>,
    /// Set this on an event loop's thread. The first poll then neither reads the disk nor waits for it.
    pub event_loop: bool,
}

/// Time to live of a value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ttl {
    /// The value does not expire, even if the bucket has a default.
    Never,
    /// The value expires after this duration, rounded up to milliseconds.
    After(Duration),
    /// The value expires at this Unix time in milliseconds.
    At(u64),
    /// The current value keeps its expiry. Only in strong buckets.
    Keep,
}

/// Converts the time to live of a write to its form in a request.
pub(super) fn expiry(ttl: Option<Ttl>) -> Expiry {
    match ttl {
        None => Expiry::Bucket,
        Some(Ttl::Never) => Expiry::Never,
        Some(Ttl::Keep) => Expiry::Keep,
        Some(Ttl::At(at_ms)) => Expiry::AtMs(at_ms),
        Some(Ttl::After(after)) => Expiry::AfterMs(milliseconds(after)),
    }
}

/// Rounds a time to live up to milliseconds.
pub(super) fn milliseconds(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_nanos().div_ceil(1_000_000))
        .unwrap_or(u64::MAX)
        .max(1)
}

/// Options of a write.
#[derive(Clone, Debug, Default)]
pub struct WriteOptions {
    /// Consistency level. Excludes `w`.
    pub consistency: Option<Consistency>,
    /// Number of owners that must have stored the write, from 1 to the bucket's n.
    pub w: Option<u32>,
    /// Timeout of the whole call, at most one day. The default timeout applies to each key of a batch.
    pub timeout: Option<Duration>,
    /// Whether fallbacks may stand in for unavailable owners. Not allowed with level `all`.
    pub sloppy: Option<bool>,
    /// Time to live. The default is the bucket's, but a value that is changed keeps its expiry.
    pub ttl: Option<Ttl>,
    /// Versions that the writer has seen. The write supersedes them.
    pub context: Option<Context>,
    /// The state that the key must have for the write to take effect. Only in strong buckets.
    pub condition: Option<Condition>,
    /// Repeats the call whose error had this [request](ringkeep_base::Error::request), without applying it twice. The key, the
    /// value and the other options must be the same, except `timeout`. Only in strong buckets.
    pub retry: Option<String>,
    /// Set this on an event loop's thread. The first poll then neither reads the disk nor waits for it.
    pub event_loop: bool,
}

impl WriteOptions {
    /// Corrects the error of a write if it repeats another one.
    pub(crate) fn after_retry(&self, error: Error) -> Error {
        match &self.retry {
            Some(request) if error.kind() != ErrorKind::ConditionFailed => {
                after_retry(request, error)
            }
            _ => error,
        }
    }
}

/// Corrects the error of a repeated write. Its first attempt may have been applied, even if this attempt was
/// not.
#[must_use]
pub fn after_retry(request: &str, error: Error) -> Error {
    if error.request().is_some() {
        return error;
    }
    error
        .maybe_applied_if(true)
        .with_request(Some(request.to_owned()))
}

/// Defines the options of all writes, including those that only strong buckets support.
macro_rules! change_options {
    ($name:ident $(<$generic:ident>)?) => {
        $crate::options::request_options!($name $(<$generic>)?);

        impl $(<$generic>)? $name $(<$generic>)? {
            /// Sets the time to live. Zero means that the value never expires.
            #[must_use]
            pub fn ttl(mut self, ttl: Duration) -> Self {
                self.options.ttl = Some(if ttl.is_zero() { Ttl::Never } else { Ttl::After(ttl) });
                self
            }
        }
    };
}

/// Like `change_options`, without a time to live.
macro_rules! request_options {
    ($name:ident $(<$generic:ident>)?) => {
        impl $(<$generic>)? $name $(<$generic>)? {
            /// Sets all options at once.
            #[must_use]
            pub fn options(mut self, options: WriteOptions) -> Self {
                self.options = options;
                self
            }

            /// Sets the timeout.
            #[must_use]
            pub fn timeout(mut self, timeout: Duration) -> Self {
                self.options.timeout = Some(timeout);
                self
            }

            /// Repeats a call whose error had this [request](ringkeep_base::Error::request), with the same arguments. The two
            /// calls take effect at most once. See [`WriteOptions::retry`].
            #[must_use]
            pub fn retry(mut self, request: impl Into<String>) -> Self {
                self.options.retry = Some(request.into());
                self
            }
        }
    };
}
pub(super) use {change_options, request_options};

/// Key range and limits of a scan or count.
#[derive(Clone, Debug, Default)]
pub struct ScanOptions {
    /// Only keys with this prefix.
    pub prefix: Bytes,
    /// Only keys at or after this one.
    pub start: Bytes,
    /// Only keys before this one. Empty means no limit.
    pub end: Bytes,
    /// Maximum number of items.
    pub limit: Option<u64>,
    /// Options of the read of each page.
    pub read: ReadOptions,
}

/// The time limit of a call that consists of several operations, such as the reads of a batch. There is none
/// if the caller gave no timeout. The default timeout then applies to each operation, because a call can have
/// any number of them.
#[derive(Clone, Copy, Debug)]
pub struct TimeLimit(pub(super) Option<Deadline>);

impl TimeLimit {
    /// Returns the timeout for the next operation.
    ///
    /// # Errors
    /// `Timeout` if the time limit has passed.
    pub fn left(self) -> Result<Option<Duration>> {
        match self.0.map(Deadline::remaining) {
            Some(left) if left.is_zero() => {
                Err(Error::new(ErrorKind::Timeout, "the deadline passed"))
            }
            left => Ok(left),
        }
    }
}

/// Returns the level that the call's options specify, if any. `name` is `r` or `w`.
pub(crate) fn level(
    name: &str,
    consistency: Option<Consistency>,
    count: Option<u32>,
    n: u32,
) -> Result<Option<Level>> {
    match (consistency, count) {
        (Some(_), Some(_)) => Err(Error::invalid(format!(
            "consistency and {name} together: give one of them"
        ))),
        (Some(named), None) => Ok(Some(Level::Consistency(named))),
        (None, Some(0)) => Err(Error::invalid(format!(
            "{name}=0: at least one owner must answer. Raise it, or leave it out"
        ))),
        (None, Some(count)) if count > n => Err(Error::invalid(format!(
            "{name}={count} exceeds the bucket's {n} owners: lower it, or raise n"
        ))),
        (None, Some(count)) => Ok(Some(Level::Count(u8::try_from(count).unwrap_or(u8::MAX)))),
        (None, None) => Ok(None),
    }
}

/// Checks that a timeout is above zero and at most one day.
pub(crate) fn check_timeout(timeout: Duration) -> Result<Duration> {
    if timeout.is_zero() {
        return Err(Error::invalid(
            "timeout=0: it must be above zero. Leave it out for the default",
        ));
    }
    if timeout > Duration::from_millis(TIMEOUT_MS_MAX) {
        return Err(Error::invalid(format!(
            "timeout={} s exceeds a day: check its unit",
            timeout.as_secs()
        )));
    }
    Ok(timeout)
}

/// The options that read from a majority of the owners, whatever the bucket's default is.
pub(crate) fn from_majority(kind: Kind) -> ReadOptions {
    match kind {
        Kind::Strong => ReadOptions::default(),
        Kind::Eventual => ReadOptions {
            consistency: Some(Consistency::Quorum),
            sloppy: Some(false),
            ..ReadOptions::default()
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_of_a_repeated_write_does_not_rule_out_the_first_attempt() {
        let options = WriteOptions {
            retry: Some("request".to_owned()),
            ..WriteOptions::default()
        };
        let unsent = options.after_retry(Error::new(
            ErrorKind::QuorumUnavailable,
            "no member answers",
        ));
        assert_eq!(
            (unsent.maybe_applied(), unsent.request()),
            (true, Some("request"))
        );
        let refused = options.after_retry(Error::new(
            ErrorKind::ConditionFailed,
            "the key has no value",
        ));
        assert_eq!((refused.maybe_applied(), refused.request()), (false, None));
        let first = WriteOptions::default().after_retry(Error::new(ErrorKind::Timeout, "late"));
        assert!(!first.maybe_applied());
    }
}
