//! Tombstone garbage collection at one replica: confirms that a key is settled, and removes its record or
//! truncates its version vector by order. Records change only under the key's lock.
//! docs/decisions/0018-settled.md explains why no older record can return.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use tokio::time::Instant;

use super::copies::{CopyId, CopyRole};
use super::refusal::Refusal;
use super::store::{Replica, Target};
use ringkeep_base::Env;
use ringkeep_base::error::Result;
use ringkeep_base::ids::{BucketId, Dot, PartitionId, Time};
use ringkeep_causality::settled::due_ms;
use ringkeep_causality::{
    Collect, Record, RecordHash, collectable, decode, encode, truncate_settled, winner_of,
};
use ringkeep_ring::token;
use ringkeep_storage::Engine;
use ringkeep_wire::Confirmation;

/// Freed bytes between two looks at the engine's size; small compared to a memtable.
const FREED_STEP: u64 = 256 << 10;
/// Space is reclaimed once the freed bytes reach this fraction (1/n) of the table bytes, as that rewrites the
/// rest.
const FREED_PART: u64 = 4;

/// How long a peer may still send a collected record, in peer timeouts: one for the order to collect, one for
/// a read from the last owner, one for the reader's write-back.
const ORDERED_TIMEOUTS: u32 = 3;

/// For each partition, the time from which it may hold something to collect. This avoids useless scans. After
/// a start every partition may.
#[derive(Debug)]
pub struct GcSchedule {
    env: Env,
    due_ms: Vec<AtomicU64>,
}

impl GcSchedule {
    const NEVER: u64 = u64::MAX;

    pub(super) fn new(env: Env, partitions: u32) -> Self {
        Self {
            env,
            due_ms: (0..partitions).map(|_| AtomicU64::new(0)).collect(),
        }
    }

    /// Updates the due time for a record that was just stored, as an earlier scan has missed it.
    pub(super) fn note(&self, partition: PartitionId, record: &Bytes) {
        let known = self
            .slot(partition)
            .map_or(0, |slot| slot.load(Ordering::Relaxed));
        // 0 means that the partition is due already, so the record need not be decoded.
        if known > 0
            && let Some(due) = decode(record).ok().as_ref().and_then(due_ms)
        {
            self.expect_due(partition, due);
        }
    }

    /// Whether a partition may hold something to collect now. Resets the answer until the next write or
    /// `expect_due`.
    pub fn take_due(&self, partition: PartitionId) -> bool {
        let due = self.is_due(partition);
        if due && let Some(slot) = self.slot(partition) {
            slot.store(Self::NEVER, Ordering::Release);
        }
        due
    }

    /// Whether a partition may hold something to collect now.
    #[must_use]
    pub fn is_due(&self, partition: PartitionId) -> bool {
        self.slot(partition)
            .is_some_and(|slot| slot.load(Ordering::Acquire) <= self.env.unix_ms())
    }

    /// Notes that a partition may hold something to collect from this time on, in Unix milliseconds.
    pub fn expect_due(&self, partition: PartitionId, due_ms: u64) {
        if let Some(slot) = self.slot(partition) {
            slot.fetch_min(due_ms, Ordering::AcqRel);
        }
    }

    fn slot(&self, partition: PartitionId) -> Option<&AtomicU64> {
        self.due_ms.get(usize::from(partition.0))
    }
}

/// Bytes freed by records that shrank since the last reclaim.
#[derive(Debug, Default)]
pub(super) struct FreedSpace(AtomicU64);

impl FreedSpace {
    /// Counts bytes freed by records that shrank to half or less, mostly by deletes. Asks the engine to
    /// reclaim them once they are a large part of its data. Regular merges take care of overwritten records.
    pub(super) fn shrunk(&self, engine: &dyn Engine, old: u64, new: u64) {
        if new > old / 2 {
            return;
        }
        let bytes = old - new;
        let before = self.0.fetch_add(bytes, Ordering::AcqRel);
        let freed = before + bytes;
        // Checked only now and then, as the statistics take locks that writers share.
        let looks = freed / FREED_STEP > before / FREED_STEP;
        if looks && freed >= engine.stats().table_bytes / FREED_PART {
            self.0.store(0, Ordering::Release);
            // A closed engine reclaims the space after its next start.
            let _asked = engine.reclaim();
        }
    }
}

/// The keys of one stripe that this node recently collected by order, by token. Until `until`, a peer may
/// still send the old record, if it read it from an owner that had yet to collect it. Times are monotonic. If
/// two keys share a token, only the later one is kept.
#[derive(Debug, Default)]
pub(super) struct RecentlyCollected(BTreeMap<u64, CollectedRecord>);

#[derive(Clone, Copy, Debug)]
struct CollectedRecord {
    hash: RecordHash,
    collect: Collect,
    until: Instant,
}

impl RecentlyCollected {
    fn add(&mut self, settled: &Settled, until: Instant, now: Instant) {
        // Expired entries are purged only now and then, as that visits all entries.
        if self.0.len().is_power_of_two() {
            self.0.retain(|_, collected| collected.until > now);
        }
        let collected = CollectedRecord {
            hash: settled.hash,
            collect: settled.collect,
            until,
        };
        self.0
            .insert(token(settled.bucket, &settled.key), collected);
    }

    /// Whether to ignore this record because its key was just collected. If only its version vector was
    /// truncated, a copy without the key accepts the record: it is being refilled after damage.
    pub(super) fn has(
        &mut self,
        target: Target<'_>,
        record: &Bytes,
        stored: bool,
        env: &Env,
    ) -> Result<bool> {
        if self.0.is_empty() {
            return Ok(false);
        }
        let token = token(target.bucket, target.key);
        let Some(collected) = self.0.get(&token).copied() else {
            return Ok(false);
        };
        if collected.until <= env.now() {
            self.0.remove(&token);
            return Ok(false);
        }
        Ok((stored || collected.collect == Collect::Remove)
            && decode(record)?.hash() == collected.hash)
    }
}

/// Whether an owner ignored a record because it had just collected it; it then reports an empty winner. The
/// hints for the record must stay.
#[must_use]
pub fn is_left_out(winner: Dot, record: &Bytes) -> bool {
    winner == Dot::default() && !matches!(winner_of(record), Ok(None))
}

/// A key believed to be settled: every owner holds the same record.
#[derive(Clone, Debug)]
pub struct Settled {
    /// The partition.
    pub partition: PartitionId,
    /// The bucket.
    pub bucket: BucketId,
    /// The key.
    pub key: Bytes,
    /// The hash of the record that every owner holds.
    pub hash: RecordHash,
    /// Whether to remove the record or to truncate its version vector.
    pub collect: Collect,
    /// Whether the bucket uses last-write-wins.
    pub lww: bool,
}

impl Replica {
    /// Checks a key for collection. An owner confirms if it holds exactly the expected record and agrees on
    /// what to do with it. It answers `Differs` if its copy counts in quorums and holds another record or
    /// none. A fallback node confirms if it holds nothing of the key. To make the answer durable, sync an
    /// empty batch applied after it.
    ///
    /// # Errors
    /// Errors of the engine, and `Corruption`.
    pub fn confirms(&self, role: CopyRole, settled: &Settled) -> Result<Confirmation> {
        let Settled {
            partition,
            bucket,
            key,
            ..
        } = settled;
        if self
            .read(CopyId::fallback(*partition), *bucket, key)?
            .is_some()
        {
            return Ok(Confirmation::No);
        }
        let stored = self.read(*partition, *bucket, key)?;
        let record = match (role, stored) {
            (CopyRole::Fallback, stored) => return Ok(yes_if(stored.is_none())),
            (CopyRole::Owner, _) if !self.counts(*partition) => return Ok(Confirmation::No),
            (CopyRole::Owner, None) => return Ok(Confirmation::Differs),
            (CopyRole::Owner, Some(bytes)) => decode(&bytes)?,
        };
        if record.hash() != settled.hash {
            return Ok(Confirmation::Differs);
        }
        Ok(yes_if(self.agrees(settled, &record)))
    }

    /// Like `confirms`, for a fallback node after the wait: once its clock has passed the confirmation, it
    /// accepts no older record. Does not confirm before that.
    ///
    /// # Errors
    /// See `confirms`; `Refusal::Lease` as for `mint`.
    pub fn confirms_past(
        &self,
        settled: &Settled,
        confirmed: Time,
    ) -> Result<Confirmation, Refusal> {
        if !self.clock.pass(confirmed)? {
            return Ok(Confirmation::No);
        }
        let Some(_stripe) = self
            .locks
            .lock_unless_fetching(settled.bucket, &settled.key)
        else {
            return Ok(Confirmation::No);
        };
        Ok(self.confirms(CopyRole::Fallback, settled)?)
    }

    /// Removes a record or truncates its version vector. Requires that it is still the confirmed record and
    /// that this node's clock is past the confirmation by the lifetime of a record. Returns whether the key
    /// is now as ordered.
    ///
    /// # Errors
    /// `Refusal::Lease` as for `mint`, and errors of the engine. Nothing is changed then.
    pub fn collect(&self, settled: &Settled, confirmed: Time) -> Result<bool, Refusal> {
        if !self.clock.pass(confirmed)? {
            return Ok(false);
        }
        let Settled {
            partition,
            bucket,
            key,
            ..
        } = settled;
        if self
            .copies()
            .get(*partition)
            .is_none_or(|copy| copy.recovering)
        {
            return Ok(false);
        }
        let open = self.open_copy((*partition).into())?;
        let target = Target {
            copy: (*partition).into(),
            bucket: *bucket,
            key,
        };
        let engine_key = target.engine_key(&open);
        let Some(mut collected) = self.locks.lock_unless_fetching(*bucket, key) else {
            return Ok(false);
        };
        if self
            .read(CopyId::fallback(*partition), *bucket, key)?
            .is_some()
        {
            return Ok(false);
        }
        let Some(bytes) = self.engine.get(&engine_key)? else {
            // An earlier order collected it, but its answer was lost.
            return Ok(settled.collect == Collect::Remove);
        };
        let record = decode(&bytes)?;
        // All times in its clock must have passed. A new write is then later than everything that was
        // forgotten, and no dot is issued twice.
        if !self.agrees(settled, &record) || record.clock.greatest() >= self.clock.past(confirmed) {
            return Ok(false);
        }
        let after = match settled.collect {
            Collect::Remove => None,
            Collect::Truncate => Some(encode(&truncate_settled(&record))),
        };
        self.write(&open, target, Some(&bytes), after.as_ref())?;
        let now = self.env.now();
        collected.add(
            settled,
            now + self.limits.peer_timeout * ORDERED_TIMEOUTS,
            now,
        );
        Ok(true)
    }

    fn agrees(&self, settled: &Settled, record: &Record) -> bool {
        record.hash() == settled.hash
            && collectable(record, settled.lww, self.env.unix_ms()) == Some(settled.collect)
    }
}

fn yes_if(yes: bool) -> Confirmation {
    if yes {
        Confirmation::Yes
    } else {
        Confirmation::No
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use crate::replica::{Basis, Limits, Mint};
    use ringkeep_base::env::WallClock;
    use ringkeep_base::hlc::Hlc;
    use ringkeep_base::ids::NodeNumber;
    use ringkeep_base::settings::{Durability, Settings};
    use ringkeep_causality::{Clock, Payload};
    use ringkeep_storage::{MemoryDisk, MemoryEngine};

    const PARTITION: PartitionId = PartitionId(0);
    const BUCKET: BucketId = BucketId(0);
    const LIFE_MS: u64 = 30_000;
    const START_MS: u64 = 1_000_000;

    #[derive(Debug)]
    struct Set(AtomicU64);

    impl WallClock for Set {
        fn unix_ms(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }
    }

    fn replica() -> (Replica, Arc<Set>) {
        let set = Arc::new(Set(AtomicU64::new(START_MS)));
        let env = Env::new(
            tokio::runtime::Handle::current(),
            Arc::clone(&set) as _,
            1,
            String::new(),
        );
        let engine = Arc::new(MemoryEngine::open(&MemoryDisk::new(), Durability::Sync).unwrap());
        let hlc = Arc::new(Hlc::above(Time(0)));
        hlc.extend(Time::from_unix_ms(START_MS * 10));
        let limits = Limits {
            record_age_max_ms: LIFE_MS,
            ..Limits::of(&Settings::default())
        };
        (
            Replica::open(engine, env, hlc, NodeNumber(1), 1, limits).unwrap(),
            set,
        )
    }

    fn write(replica: &Replica, payload: Payload, copy: CopyId) -> Bytes {
        let key = Bytes::from_static(b"key");
        let basis = Basis::Stored;
        let mint = Mint {
            copy,
            bucket: BUCKET,
            key,
            payload,
            expires: None,
            basis,
            floor: Time(0),
            is_restoring: false,
        };
        replica.mint(&mint).unwrap().record
    }

    fn settled(record: &Bytes) -> Settled {
        let hash = ringkeep_causality::hash_of(record).unwrap();
        let key = Bytes::from_static(b"key");
        let collect = Collect::Remove;
        Settled {
            partition: PARTITION,
            bucket: BUCKET,
            key,
            hash,
            collect,
            lww: true,
        }
    }

    fn stored(replica: &Replica) -> Option<Bytes> {
        replica.read(PARTITION, BUCKET, b"key").unwrap()
    }

    #[tokio::test]
    async fn a_collected_record_cannot_be_restored_by_older_copies() {
        let (replica, clock) = replica();
        let value = write(
            &replica,
            Payload::Value(Bytes::from_static(b"old")),
            PARTITION.into(),
        );
        let captured = replica.clock.now();
        let deleted = write(&replica, Payload::Tombstone, PARTITION.into());
        let order = settled(&deleted);
        assert_eq!(
            replica.confirms(CopyRole::Owner, &settled(&value)).unwrap(),
            Confirmation::Differs
        );
        assert_eq!(
            replica.confirms(CopyRole::Owner, &order).unwrap(),
            Confirmation::Yes
        );
        let confirmed = replica.clock.captured();

        assert!(
            !replica.collect(&order, confirmed).unwrap(),
            "older records may still arrive"
        );
        clock
            .0
            .store(confirmed.unix_ms() + LIFE_MS, Ordering::Relaxed);
        assert!(!replica.collect(&order, confirmed).unwrap());
        clock
            .0
            .store(confirmed.unix_ms() + LIFE_MS + 1, Ordering::Relaxed);
        assert!(
            !replica.collect(&settled(&value), confirmed).unwrap(),
            "records with another hash are not collected"
        );
        assert!(replica.collect(&order, confirmed).unwrap());
        assert_eq!(stored(&replica), None);

        // Records read earlier are refused, even if the wall clock goes back.
        clock.0.store(START_MS, Ordering::Relaxed);
        let late = replica.merge(PARTITION, BUCKET, b"key", &value, captured);
        assert!(matches!(late, Err(Refusal::Stale { .. })), "{late:?}");
        assert_eq!(stored(&replica), None);
        // A new write is later than everything that was forgotten.
        let again = decode(&write(
            &replica,
            Payload::Value(Bytes::from_static(b"new")),
            PARTITION.into(),
        ));
        assert!(again.unwrap().clock.greatest() > decode(&deleted).unwrap().clock.greatest());
    }

    #[tokio::test(start_paused = true)]
    async fn a_collected_record_is_ignored_until_late_copies_can_no_longer_arrive() {
        let (replica, clock) = replica();
        let deleted = write(&replica, Payload::Tombstone, PARTITION.into());
        let order = settled(&deleted);
        let confirmed = replica.clock.captured();
        clock
            .0
            .store(confirmed.unix_ms() + LIFE_MS + 1, Ordering::Relaxed);
        assert!(replica.collect(&order, confirmed).unwrap());

        let send = |record: &Bytes| {
            replica
                .merge(PARTITION, BUCKET, b"key", record, replica.clock.now())
                .unwrap()
                .winner
        };
        let last = replica.limits.peer_timeout * ORDERED_TIMEOUTS;
        replica.env.sleep(last - Duration::from_millis(10)).await;
        assert!(
            is_left_out(send(&deleted), &deleted),
            "a late copy from another owner must be ignored"
        );
        assert_eq!(stored(&replica), None);
        replica.env.sleep(Duration::from_millis(20)).await;
        assert!(
            !is_left_out(send(&deleted), &deleted),
            "a later copy is accepted: another replica still holds the record"
        );
        assert_eq!(stored(&replica), Some(deleted));
    }

    #[tokio::test]
    async fn nothing_is_collected_while_an_answer_may_still_be_merged() {
        let (replica, clock) = replica();
        let deleted = write(&replica, Payload::Tombstone, PARTITION.into());
        let order = settled(&deleted);
        let confirmed = replica.clock.captured();
        clock
            .0
            .store(confirmed.unix_ms() + LIFE_MS + 1, Ordering::Relaxed);
        let pending = replica
            .locks
            .begin_fetch(BUCKET, b"key", replica.clock.now());
        assert!(!replica.collect(&order, confirmed).unwrap());
        drop(pending);
        assert!(replica.collect(&order, confirmed).unwrap());
    }

    #[tokio::test]
    async fn a_time_of_the_future_in_its_clock_keeps_a_record() {
        let (replica, clock) = replica();
        write(&replica, Payload::Tombstone, PARTITION.into());
        let far = Clock::from_iter([ringkeep_base::ids::Dot {
            time: Time::from_unix_ms(START_MS + LIFE_MS * 2),
            actor: ringkeep_base::ids::Actor {
                node: NodeNumber(9),
                copy: ringkeep_base::ids::CopyNumber(9),
            },
        }]);
        let stored = decode(&stored(&replica).unwrap()).unwrap();
        let mut ahead = stored.clone();
        ahead.clock.join(&far);
        let ahead = encode(&ahead);
        replica
            .merge(PARTITION, BUCKET, b"key", &ahead, replica.clock.now())
            .unwrap();
        let order = settled(&ahead);
        let confirmed = replica.clock.captured();
        clock
            .0
            .store(confirmed.unix_ms() + LIFE_MS + 1, Ordering::Relaxed);
        assert!(!replica.collect(&order, confirmed).unwrap());
        let confirmed = far.greatest();
        clock
            .0
            .store(confirmed.unix_ms() + LIFE_MS + 1, Ordering::Relaxed);
        assert!(replica.collect(&order, confirmed).unwrap());
    }

    #[tokio::test]
    async fn a_fallback_confirms_only_without_a_copy_and_with_a_later_clock() {
        let (replica, clock) = replica();
        let deleted = settled(&write(
            &replica,
            Payload::Tombstone,
            CopyId::fallback(PARTITION),
        ));
        assert_eq!(
            replica.confirms(CopyRole::Fallback, &deleted).unwrap(),
            Confirmation::No
        );
        let elsewhere = Settled {
            key: Bytes::from_static(b"other"),
            ..deleted
        };
        assert_eq!(
            replica.confirms(CopyRole::Fallback, &elsewhere).unwrap(),
            Confirmation::Yes
        );
        let confirmed = replica.clock.captured();
        assert_eq!(
            replica.confirms_past(&elsewhere, confirmed).unwrap(),
            Confirmation::No
        );
        clock
            .0
            .store(confirmed.unix_ms() + LIFE_MS + 1, Ordering::Relaxed);
        assert_eq!(
            replica.confirms_past(&elsewhere, confirmed).unwrap(),
            Confirmation::Yes
        );
    }

    #[tokio::test]
    async fn confirmations_use_the_latest_known_time_and_wait_for_its_lease() {
        let (replica, clock) = replica();
        let future = Time::from_unix_ms(START_MS * 20);
        assert_eq!(replica.clock.capture(future), future);
        assert_eq!(replica.clock.captured(), future);
        let deleted = settled(&write(&replica, Payload::Tombstone, PARTITION.into()));
        clock
            .0
            .store(future.unix_ms() + LIFE_MS + 1, Ordering::Relaxed);
        assert!(
            matches!(replica.collect(&deleted, future), Err(Refusal::Lease(past)) if past > future)
        );
    }
}
