//! Records requested from peers. Tracks how old an answer may be, and blocks tombstone collection of a key
//! until the answer is merged.

use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use parking_lot::MutexGuard;

use super::collect::Ordered;
use super::copies::CopyId;
use super::mint::Refusal;
use super::store::{Merged, Replica, Target};
use ringkeep_base::error::Result;
use ringkeep_base::ids::{BucketId, Dot, Time};
use ringkeep_storage::Batch;

/// A pending request for a peer's record. It is held until the answer is merged.
#[derive(Debug)]
pub struct PendingFetch<'a> {
    fetches: &'a AtomicU32,
    since: Time,
}

impl<'a> PendingFetch<'a> {
    pub(super) fn new(fetches: &'a AtomicU32, since: Time) -> Self {
        fetches.fetch_add(1, Ordering::SeqCst);
        Self { fetches, since }
    }

    /// When the request began, on this node's clock.
    #[must_use]
    pub fn since(&self) -> Time {
        self.since
    }
}

impl Drop for PendingFetch<'_> {
    fn drop(&mut self) {
        self.fetches.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Replica {
    /// The timestamp to send with a record that is read next. It is no earlier than `heard`, the clock that
    /// the receiver reported (0 if none).
    pub fn capture(&self, heard: Time) -> Time {
        let now = self.now();
        if heard > now {
            self.captured_max.fetch_max(heard.0, Ordering::AcqRel);
        }
        now.max(heard)
    }

    /// A time no earlier than any timestamp that this node has sent with a record.
    pub(super) fn captured(&self) -> Time {
        self.now().max(Time(self.captured_max.load(Ordering::Acquire)))
    }

    /// Call this before asking a peer for a record, and keep the result until the answer is merged. The key
    /// is not collected here meanwhile. `since` is when the request began, on this node's clock.
    #[must_use]
    pub fn begin_fetch(&self, bucket: BucketId, key: &[u8], since: Time) -> PendingFetch<'_> {
        PendingFetch::new(&self.stripe(bucket, key).fetches, since)
    }

    /// Like `begin_fetch`, for many records: nothing at all is collected here meanwhile.
    #[must_use]
    pub fn begin_fetches(&self) -> PendingFetch<'_> {
        PendingFetch::new(&self.fetches, self.now())
    }

    /// Merges a record that this node requested. It counts as old as the request.
    ///
    /// # Errors
    /// See `merge`.
    pub fn merge_fetched(
        &self,
        copy: impl Into<CopyId>,
        bucket: BucketId,
        key: &[u8],
        bytes: &Bytes,
        pending: &PendingFetch<'_>,
    ) -> Result<Merged, Refusal> {
        let merged = self.merge(copy, bucket, key, bytes, pending.since())?;
        self.write_log(merged.lsn)?;
        Ok(merged)
    }

    /// Ignores a record that was collected here by an order which other owners may still have to carry out.
    /// If one of them keeps the record, the first owner restores it later. `ordered` is guarded by the key's
    /// lock.
    pub(super) fn left_out(
        &self,
        ordered: &mut Ordered,
        target: Target<'_>,
        sent: &Bytes,
        stored: bool,
    ) -> Result<Option<Merged>> {
        if !ordered.has(target, sent, stored, &self.env)? {
            return Ok(None);
        }
        Ok(Some(Merged { winner: Dot::default(), lsn: self.engine.apply(Batch::new())? }))
    }

    /// Locks the key's stripe, unless an answer for one of its keys may still be merged.
    pub(super) fn lock_unless_fetching(
        &self,
        bucket: BucketId,
        key: &[u8],
    ) -> Option<MutexGuard<'_, Ordered>> {
        let stripe = self.stripe(bucket, key);
        let locked = stripe.lock.lock();
        let pending = stripe.fetches.load(Ordering::SeqCst) + self.fetches.load(Ordering::SeqCst);
        (pending == 0).then_some(locked)
    }
}
