//! Deletes expired values in the background to free their space. Each replica writes an entry into the node's index
//! by time with every record that expires. The sweep reads only the entries that are due.
//!
//! A write does not read an old record from the disk, so an entry may be stale. Each replica checks the record of a due
//! entry, and drops the entry or moves it to a later time. So a record that expires always has an entry at or after its
//! `first_check_ms`. Only the leader deletes records. After replicas were deleted, a *purge* removes their entries.
//!
//! The anchors of collections use the same index. They do not expire, but when one is due, the leader frees its
//! pages, unless the key still has them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::keys;
use super::locks::{Checkpoints, checkpoint_interval_ms};
use super::record::{Expiry, Record};
use super::replicas::LocalReplicas;
use super::shard::State;
use super::transact::Leader;
use super::{Limits, StrongDeps};
use ringkeep_base::error::Result;
use ringkeep_base::ids::BucketId;
use ringkeep_base::sync::Mutex;
use ringkeep_commands::collections::anchor_due_ms;
use ringkeep_ring::shard::ShardId;
use ringkeep_storage::Batch;
use ringkeep_storage::key::after;

/// The most entries in a page.
const PAGE_ENTRIES: usize = 512;
/// The most bytes of a page's records.
const PAGE_BYTES: usize = 1 << 20;
/// The most pages of one sweep.
const PAGES: usize = 32;
/// The most pages that one sweep reads for a purge.
const PURGED_PAGES: usize = 8;
/// The least time until an expired record is checked again.
const RECHECK_MS_MIN: u64 = 5_000;
/// That time grows up to this limit while no leader deletes the record.
const RECHECK_MS_MAX: u64 = 60_000;
/// A value that lives longer than this many milliseconds gets an entry before its time. See `first_check_ms`.
const EXACT_MS: u64 = 60_000;

/// The time of the entry that a write of this record makes, in Unix milliseconds. `None` if it does not expire.
///
/// A lock is due at its first checkpoint, so that a new leader finds it. A long ttl is rounded down by up to an
/// eighth. A key that is refreshed all the time then has about a dozen entries, not one for each write.
pub(crate) fn first_check_ms(key: &[u8], record: &Record) -> Option<u64> {
    let Some(Expiry { at_ms, countdown }) = record.expiry else {
        return anchor_due_ms(key, &record.value);
    };
    if let Some(lock) = countdown {
        return Some(
            at_ms
                .saturating_sub(lock.left_ms)
                .saturating_add(checkpoint_interval_ms(lock.left_ms)),
        );
    }
    let ttl_ms = at_ms.saturating_sub(record.version.unix_ms());
    let step_ms = if ttl_ms > EXACT_MS {
        1 << (ttl_ms / 8).ilog2()
    } else {
        1
    };
    // Each key has its own grid, so that the entries of a period are not due all at once.
    Some(at_ms - at_ms.wrapping_add(ringkeep_ring::token(BucketId(0), key)) % step_ms)
}

/// When to check a record again after its entry at `due_ms`. `None` if it needs no entry, or has a later one.
fn next_check_ms(key: &[u8], record: &Record, due_ms: u64, now_ms: u64) -> Option<u64> {
    let first_ms = first_check_ms(key, record).filter(|first_ms| *first_ms <= due_ms)?;
    let at_ms = record.expiry.map_or(first_ms, |expiry| expiry.at_ms);
    if let Some(lock) = record.expiry.and_then(|expiry| expiry.countdown) {
        return Some(now_ms.saturating_add(checkpoint_interval_ms(lock.left_ms)));
    }
    if at_ms > now_ms {
        return Some(at_ms);
    }
    let overdue_ms = now_ms - at_ms;
    Some(now_ms + overdue_ms.clamp(RECHECK_MS_MIN, RECHECK_MS_MAX))
}

/// The findings of a page.
#[derive(Default)]
struct Swept {
    /// The expired keys of the shards that this node leads.
    expired: BTreeMap<ShardId, Vec<Bytes>>,
    /// The size of the records that were read.
    bytes: usize,
}

/// Reads the index by time.
#[derive(Debug)]
pub(crate) struct Sweeper {
    deps: Arc<StrongDeps>,
    limits: Limits,
    replicas: Arc<LocalReplicas>,
    leader: Arc<Leader>,
    checkpoints: Arc<Checkpoints>,
    /// The next entry of the purge, while there is one.
    purge_from: Mutex<Option<Bytes>>,
}

impl Sweeper {
    pub(crate) fn new(
        replicas: &Arc<LocalReplicas>,
        leader: &Arc<Leader>,
        checkpoints: &Arc<Checkpoints>,
    ) -> Arc<Self> {
        Arc::new(Self {
            deps: Arc::clone(&replicas.deps),
            limits: replicas.limits,
            replicas: Arc::clone(replicas),
            leader: Arc::clone(leader),
            checkpoints: Arc::clone(checkpoints),
            purge_from: Mutex::default(),
        })
    }

    /// Handles the entries that are due, or some pages of them.
    ///
    /// # Errors
    /// Errors from the storage engine, and of deletions that were not committed. Their entries are due again later.
    pub(crate) async fn sweep(&self) -> Result<()> {
        // An error ends the purge. Its entries then stay until they are due.
        let _purged = self.purge().await;
        for _ in 0..PAGES {
            let now_ms = self.deps.env.unix_ms();
            let due = keys::expiries_until(now_ms);
            let page = self
                .deps
                .engine()
                .scan(&due.from, &due.to, PAGE_ENTRIES, PAGE_BYTES)?;
            if page.items.is_empty() || self.deps.has_wrong_clock() {
                break;
            }
            let mut swept = Swept::default();
            for (entry, _) in page.items {
                if swept.bytes < PAGE_BYTES {
                    self.check_entry(entry, now_ms, &mut swept)?;
                }
            }
            self.leader
                .expire_all(
                    swept.expired,
                    self.deps.env.deadline(self.limits.peer_timeout),
                )
                .await?;
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Goes through some pages of the whole index, and removes the entries of deleted replicas.
    async fn purge(&self) -> Result<()> {
        let index = keys::expiries_until(u64::MAX);
        let resumed = self.purge_from.lock().take();
        let mut from = match resumed {
            Some(from) => from,
            None if self.replicas.take_dropped() => index.from,
            None => return Ok(()),
        };
        for _ in 0..PURGED_PAGES {
            let engine = self.deps.engine();
            let page = engine.scan(&from, &index.to, PAGE_ENTRIES, PAGE_BYTES)?;
            for (entry, _) in &page.items {
                let (_, id, _) = keys::split_expiry(entry)?;
                self.replicas.delete_stray_entry(id, entry)?;
            }
            match page.items.last() {
                Some((last, _)) if page.more => from = after(last),
                _ => return Ok(()),
            }
            tokio::task::yield_now().await;
        }
        *self.purge_from.lock() = Some(from);
        Ok(())
    }

    /// Drops an entry that is due, or moves it to a later time.
    fn check_entry(&self, entry: Bytes, now_ms: u64, swept: &mut Swept) -> Result<()> {
        let (due_ms, id, key) = keys::split_expiry(&entry)?;
        if self.replicas.delete_stray_entry(id, &entry)? {
            return Ok(());
        }
        let shard = self.replicas.shard(id);
        // The lock is held until the entry is gone, because a write of the key may make the same entry.
        let mut state = shard.as_ref().ok().and_then(|shard| shard.writable().ok());
        let locked = state.as_mut();
        let next_ms = match locked.map(|state| (state.read(id, &key, self.deps.engine()), state)) {
            // The record may be in a table that the engine does not have yet.
            Some((Ok(None), state)) => state.is_partial().then_some(now_ms + RECHECK_MS_MIN),
            Some((Ok(Some(record)), state)) => {
                swept.bytes += record.value.len();
                let next_ms = next_check_ms(&key, &record, due_ms, now_ms);
                if next_ms.is_some() && self.expires_or_plans_checkpoint(id, state, &key, &record) {
                    swept.expired.entry(id).or_default().push(key.clone());
                }
                next_ms
            }
            // A damaged replica must not hold up the others.
            _ => Some(now_ms + RECHECK_MS_MAX),
        };
        let mut batch = Batch::new();
        batch.delete(entry);
        if let Some(next_ms) = next_ms {
            keys::put_expiry(&mut batch, next_ms, id, &key);
        }
        // If a crash loses the batch, the entry is due again.
        self.deps.engine().apply(batch.buffered()).map(drop)
    }

    /// Whether this node leads the shard and has to delete or collect a record. It starts the checkpoints of a lock that it
    /// has inherited.
    fn expires_or_plans_checkpoint(
        &self,
        id: ShardId,
        state: &mut State,
        key: &Bytes,
        record: &Record,
    ) -> bool {
        let Some(leading) = &state.leading else {
            return false;
        };
        if self.replicas.is_loading(id) {
            return false;
        }
        let policy = self.replicas.expiry_policy(leading.elected_ms);
        // An anchor that gets here is due: `next_check_ms` has filtered out those with a later time.
        if policy.has_expired(record) || anchor_due_ms(key, &record.value).is_some() {
            return true;
        }
        if record
            .expiry
            .is_some_and(|expiry| expiry.countdown.is_some())
            && !state.checkpoints.contains_key(key)
        {
            self.checkpoints
                .plan_checkpoint(id, state, key, self.deps.env.uptime_ms());
        }
        false
    }
}
