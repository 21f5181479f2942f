//! The locks of keys. A record is read, changed and written under the lock of its key's stripe. While this node waits
//! for a peer's record of a key, the key is not collected.

use std::sync::atomic::{AtomicU32, Ordering};

use super::collect::RecentlyCollected;
use ringkeep_base::ids::{BucketId, Time};
use ringkeep_base::sync::{Mutex, MutexGuard};
use ringkeep_ring as ring;

/// Number of lock stripes: enough that 64 concurrent writers rarely collide, few enough to stay in the CPU
/// cache.
const STRIPES: usize = 256;

/// The locks of all keys.
#[derive(Debug)]
pub struct KeyLocks {
    pub(super) stripes: Vec<Stripe>,
    /// Pending requests for records of any key whose answers may still be merged.
    fetches: AtomicU32,
}

/// A lock shared by some of the keys.
#[derive(Debug, Default)]
pub(super) struct Stripe {
    /// Also guards the stripe's keys that were recently collected on another node's order.
    pub(super) lock: Mutex<RecentlyCollected>,
    /// Pending requests for records of these keys whose answers may still be merged.
    pub(super) fetches: AtomicU32,
}

impl KeyLocks {
    pub(super) fn new() -> Self {
        Self {
            stripes: (0..STRIPES).map(|_| Stripe::default()).collect(),
            fetches: AtomicU32::new(0),
        }
    }

    pub(super) fn stripe(&self, bucket: BucketId, key: &[u8]) -> &Stripe {
        self.stripes
            .get(stripe_of(bucket, key))
            .expect("`stripe_of` returns less than `STRIPES`")
    }

    /// Waits until all writes in progress have finished.
    pub(super) fn pass_all(&self) {
        for stripe in &self.stripes {
            drop(stripe.lock.lock());
        }
    }

    /// Call this before asking a peer for a record, and keep the result until the answer is merged. The key
    /// is not collected here meanwhile. `since` is when the request began, on this node's clock.
    #[must_use]
    pub fn begin_fetch(&self, bucket: BucketId, key: &[u8], since: Time) -> PendingFetch<'_> {
        PendingFetch::new(&self.stripe(bucket, key).fetches, since)
    }

    /// Like `begin_fetch`, for many records: nothing at all is collected here meanwhile.
    #[must_use]
    pub fn begin_fetches(&self, since: Time) -> PendingFetch<'_> {
        PendingFetch::new(&self.fetches, since)
    }

    /// Locks the key's stripe, unless an answer for one of its keys may still be merged.
    pub(super) fn lock_unless_fetching(
        &self,
        bucket: BucketId,
        key: &[u8],
    ) -> Option<MutexGuard<'_, RecentlyCollected>> {
        let stripe = self.stripe(bucket, key);
        let locked = stripe.lock.lock();
        let pending = stripe.fetches.load(Ordering::SeqCst) + self.fetches.load(Ordering::SeqCst);
        (pending == 0).then_some(locked)
    }
}

/// The number of a key's stripe: the low bits of its token, as the high bits choose the partition.
pub(super) fn stripe_of(bucket: BucketId, key: &[u8]) -> usize {
    usize::try_from(ring::token(bucket, key) & (STRIPES as u64 - 1)).unwrap_or(0)
}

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
