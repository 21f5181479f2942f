//! Requests for routing and coordination. Bucket names are resolved, and timeouts have become deadlines.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use bytes::Bytes;
use ringkeep_base::Settings;
use ringkeep_base::error::{Detail, Error};

use ringkeep_base::env::Deadline;
use ringkeep_base::error::Result;
use ringkeep_base::ids::{BucketId, Dot, Time, TraceId};
use ringkeep_causality::{CausalContext, Clock, Payload, Record};
use ringkeep_ring::{Level, RequestedLevel};
use ringkeep_wire::listing::Listed;
use ringkeep_wire::{Expiry, Request, Response, Route};

/// A request on one key, which a member coordinates.
pub trait KeyRequest: Sync {
    /// The result from the coordinator.
    type Answer;
    /// Whether another member can be asked although the first one may have carried out the request.
    const REPEATABLE: bool;

    /// Returns what the router needs to know.
    fn target(&self) -> KeyTarget<'_>;
    /// Creates the message for a coordinator.
    fn message(&self, route: Route, timeout_ms: u32) -> Request;
    /// Converts the coordinator's response.
    ///
    /// # Errors
    /// `Corruption` if it does not match the request.
    fn answer(response: Response) -> Result<Self::Answer>;
}

/// The key of a request, and how to reach its owners.
#[derive(Clone, Copy, Debug)]
pub struct KeyTarget<'a> {
    pub(super) bucket: BucketId,
    pub(super) key: &'a [u8],
    pub(super) sloppy: bool,
    pub(super) deadline: Deadline,
    pub(super) trace: TraceId,
}

/// Kind of thread that polls an operation first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Caller {
    /// A thread that may block on disk I/O.
    Thread,
    /// The thread of an event loop. The first poll neither reads the disk nor waits for it.
    EventLoop,
}

/// A read of one key.
#[derive(Clone, Debug)]
pub struct ReadRequest {
    /// The bucket.
    pub bucket: BucketId,
    /// The key.
    pub key: Bytes,
    /// Owners that must answer.
    pub level: Level,
    /// `level` as sent to other members. They resolve the bucket's default level themselves.
    pub need: RequestedLevel,
    /// Whether fallbacks count towards the level.
    pub sloppy: bool,
    /// Deadline of the whole operation.
    pub deadline: Deadline,
    /// Kind of the calling thread.
    pub caller: Caller,
    /// Trace id, passed to every node that takes part.
    pub trace: TraceId,
    /// The most bytes of the record.
    pub reply_bytes_max: u32,
}

impl KeyRequest for ReadRequest {
    /// The encoded record, and the coordinator's clock.
    type Answer = (Option<Bytes>, Time);
    const REPEATABLE: bool = true;

    fn target(&self) -> KeyTarget<'_> {
        let Self {
            bucket,
            ref key,
            sloppy,
            deadline,
            trace,
            ..
        } = *self;
        KeyTarget {
            bucket,
            key,
            sloppy,
            deadline,
            trace,
        }
    }

    fn message(&self, route: Route, timeout_ms: u32) -> Request {
        Request::Read {
            reply_bytes_max: self.reply_bytes_max,
            route,
            key: self.key.clone(),
            need: self.need,
            timeout_ms,
        }
    }

    fn answer(response: Response) -> Result<Self::Answer> {
        match response {
            Response::Record { record, now } => Ok((record, now)),
            other => Err(unexpected(&other)),
        }
    }
}

/// A write of one key.
#[derive(Clone, Debug)]
pub struct WriteRequest {
    /// The bucket.
    pub bucket: BucketId,
    /// The key.
    pub key: Bytes,
    /// The new value, or a delete.
    pub change: Payload,
    /// When the value expires.
    pub expiry: Expiry,
    /// Versions that the writer has seen.
    pub context: Option<CausalContext>,
    /// Owners that must have stored the write.
    pub level: Level,
    /// `level` as sent to other members. They resolve the bucket's default level themselves.
    pub need: RequestedLevel,
    /// Whether fallbacks count towards the level.
    pub sloppy: bool,
    /// Latest time that the caller's handle has seen. The write gets a later one.
    pub floor: Time,
    /// Deadline of the whole operation.
    pub deadline: Deadline,
    /// Kind of the calling thread.
    pub caller: Caller,
    /// Trace id, passed to every node that takes part.
    pub trace: TraceId,
}

impl KeyRequest for WriteRequest {
    type Answer = Written;
    const REPEATABLE: bool = false;

    fn target(&self) -> KeyTarget<'_> {
        let Self {
            bucket,
            ref key,
            sloppy,
            deadline,
            trace,
            ..
        } = *self;
        KeyTarget {
            bucket,
            key,
            sloppy,
            deadline,
            trace,
        }
    }

    fn message(&self, route: Route, timeout_ms: u32) -> Request {
        Request::Write {
            route,
            key: self.key.clone(),
            change: self.change.clone(),
            expires: self.expiry,
            context: self.context.as_ref().map(CausalContext::encode),
            need: self.need,
            floor: self.floor,
            timeout_ms,
        }
    }

    fn answer(response: Response) -> Result<Written> {
        match response {
            Response::Written {
                dot,
                seen,
                owners,
                fallbacks,
                now,
            } => Ok(Written {
                dot,
                seen: Clock::decode(&seen)?,
                owners: owners.into(),
                fallbacks: fallbacks.into(),
                now,
            }),
            other => Err(unexpected(&other).maybe_applied_if(true)),
        }
    }
}

/// Result of a write.
#[derive(Clone, Debug)]
pub struct Written {
    /// Id of the write.
    pub dot: Dot,
    /// Versions that the writer had seen.
    pub seen: Clock,
    /// Number of owners that have stored the write.
    pub owners: u32,
    /// Number of fallbacks that have stored the write.
    pub fallbacks: u32,
    /// The coordinator's clock.
    pub now: Time,
}

/// A request for one page of a bucket scan.
#[derive(Clone, Debug)]
pub struct ScanRequest {
    /// The bucket.
    pub bucket: BucketId,
    /// The key to start after.
    pub after: Bytes,
    /// Whether to include that key.
    pub inclusive: bool,
    /// Only keys with this prefix.
    pub prefix: Bytes,
    /// Only keys before this one. Empty means no limit.
    pub end: Bytes,
    /// Maximum number of items.
    pub items_max: u32,
    /// Owners of each partition that must answer.
    pub level: Level,
    /// `level` as sent to other members. They resolve the bucket's default level themselves.
    pub need: RequestedLevel,
    /// Whether fallbacks count towards the level.
    pub sloppy: bool,
    /// Deadline of the whole operation.
    pub deadline: Deadline,
    /// Kind of the calling thread.
    pub caller: Caller,
    /// Trace id, passed to every node that takes part.
    pub trace: TraceId,
    /// Set for a client of a port: the most bytes of a value that is too large for a list.
    pub reply_bytes_max: Option<u32>,
}

/// One page of a scan.
#[derive(Clone, Debug)]
pub enum Scanned {
    /// The values of a strong bucket. If the last key was deleted while the page was read, it has the version 0, and only
    /// marks where the next page begins.
    Strong(Listed),
    /// The records of an eventual bucket.
    Eventual(ScannedPage),
}

/// One page of records in key order.
#[derive(Clone, Debug, Default)]
pub struct ScannedPage {
    /// Keys with their merged records.
    pub items: Vec<(Bytes, Record)>,
    /// Whether there may be another page.
    pub more: bool,
    /// Last key of this page. The next page starts after it.
    pub last: Bytes,
    /// The coordinator's clock.
    pub now: Time,
}

impl ReadRequest {
    /// Checks the size of a record for the reply.
    ///
    /// # Errors
    /// `InvalidArgument` with `Detail::RepliesTooLarge`.
    pub fn check_reply(&self, bytes: usize) -> Result<()> {
        if bytes > self.reply_bytes_max as usize {
            let detail = Detail::RepliesTooLarge { bytes: Some(bytes) };
            return Err(ringkeep_commands::replies_too_large().with_detail(detail));
        }
        Ok(())
    }
}

impl ScanRequest {
    /// The size of each of several lists that make up a page.
    #[must_use]
    pub fn list_bytes(&self, settings: &Settings, lists: usize) -> u32 {
        const LIST_BYTES_MIN: u64 = 64 << 10;
        const LIST_BYTES_MAX: u32 = 4 << 20;
        const CLIENT_PAGE_BYTES: u64 = 2 << 20;
        let mut page = settings.memory().page;
        if self.reply_bytes_max.is_some() {
            page = page.min(CLIENT_PAGE_BYTES);
        }
        let list = (page / lists.max(1) as u64).max(LIST_BYTES_MIN);
        u32::try_from(list).map_or(LIST_BYTES_MAX, |list| list.min(LIST_BYTES_MAX))
    }
}

pub(super) fn unexpected(response: &Response) -> Error {
    Error::corrupt(format!("unexpected answer: {:?}", response.kind()))
}
