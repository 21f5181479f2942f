//! The replica: a node's engine, copies and clock. Records are read, changed and written under the lock of
//! their key's stripe. No call here waits for a disk sync; callers do that.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;

use super::clock::RecordClock;
use super::collect::{FreedSpace, GcSchedule, RecentlyCollected};
use super::copies::{Copies, CopyId, CopyRole, CopyState};
use super::fallbacks::{Fallbacks, Writing, size};
use super::limits::Limits;
use super::locks::{KeyLocks, PendingFetch};
use super::merkle::RecordChange;
use super::mint::{Basis, Mint, Minted, next_record};
use super::refusal::Refusal;
use super::retired::Retired;
use super::sibling_stats::SiblingStats;
use super::stored_trees;
use super::trees::Trees;
use super::unsynced::Unsynced;
use ringkeep_base::env::Env;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::hlc::Hlc;
use ringkeep_base::ids::{Actor, BucketId, Dot, NodeNumber, PartitionId, Time};
use ringkeep_base::planted;
use ringkeep_base::sync::RwLockReadGuard;
use ringkeep_causality::encoding::{self, decode, encode};
use ringkeep_causality::{Clock, Record};
use ringkeep_engines::Sessions;
use ringkeep_storage::engine::{Batch, Cached, Engine, Lsn};
use ringkeep_storage::key::{DATA_PREFIX_BYTES, data_key};

/// The result of a merge.
#[derive(Clone, Copy, Debug)]
pub struct Merged {
    /// The latest dot among the stored siblings.
    pub winner: Dot,
    /// The batch to wait for before it counts as stored.
    pub lsn: Lsn,
}

/// A copy that is being written.
pub(super) struct OpenCopy<'a> {
    pub(super) state: CopyState,
    /// Lock of an owner's copy, which prevents a drop during the write.
    _owner: Option<RwLockReadGuard<'a, Option<CopyState>>>,
    /// The same for a fallback copy.
    fallback: Option<Writing<'a>>,
    /// Whether writes may wait in the buffer of the log.
    pub(super) is_buffered: bool,
}

impl<'a> OpenCopy<'a> {
    /// Opens an owner's copy, if the locked slot has one.
    pub(super) fn of_owner(held: RwLockReadGuard<'a, Option<CopyState>>) -> Option<Self> {
        Some(Self {
            state: (*held)?,
            _owner: Some(held),
            fallback: None,
            is_buffered: false,
        })
    }
}

/// A key of a copy.
#[derive(Clone, Copy, Debug)]
pub(super) struct Target<'a> {
    pub(super) copy: CopyId,
    pub(super) bucket: BucketId,
    pub(super) key: &'a [u8],
}

impl Target<'_> {
    pub(super) fn engine_key(&self, open: &OpenCopy<'_>) -> Bytes {
        data_key(
            self.copy.partition,
            open.state.generation,
            self.bucket,
            self.key,
        )
    }

    fn change<'a>(
        &'a self,
        open: &OpenCopy<'_>,
        before: Option<&'a Bytes>,
        after: Option<&'a Bytes>,
    ) -> RecordChange<'a> {
        let partition = self.copy.partition;
        let generation = open.state.generation;
        RecordChange {
            partition,
            generation,
            bucket: self.bucket,
            key: self.key,
            before,
            after,
        }
    }
}

/// One node's copies.
#[derive(Debug)]
pub struct Replica {
    /// Stamps and checks the records in flight.
    pub clock: RecordClock,
    /// The locks of the keys.
    pub locks: KeyLocks,
    /// The writes that a failure could still take back.
    pub unsynced: Unsynced,
    /// The Merkle trees of the owner's copies.
    pub trees: Trees,
    /// When partitions have tombstones to collect.
    pub gc_schedule: GcSchedule,
    /// Learns of each key that is stored in an owner's copy.
    pub(crate) sessions: Option<Arc<Sessions>>,
    pub(super) engine: Arc<dyn Engine>,
    pub(super) copies: Arc<Copies>,
    pub(super) fallbacks: Fallbacks,
    pub(super) retired: Retired,
    /// How often a copy was found damaged since the start.
    pub(super) damaged: AtomicU64,
    pub(super) env: Env,
    number: NodeNumber,
    pub(super) limits: Limits,
    pub(super) reading_threads: Arc<tokio::sync::Semaphore>,
    freed: FreedSpace,
    sibling_stats: SiblingStats,
}

impl Replica {
    /// Opens the replica over an engine. `number` is this node's number in the topology.
    ///
    /// # Errors
    /// Errors of the engine, and `Corruption` among its copy entries.
    pub fn open(
        engine: Arc<dyn Engine>,
        env: Env,
        hlc: Arc<Hlc>,
        number: NodeNumber,
        partitions: u32,
        limits: Limits,
    ) -> Result<Self> {
        let copies = Arc::new(Copies::load(engine.as_ref(), partitions)?);
        let fallbacks = Fallbacks::load(engine.as_ref(), partitions, limits.fallback_bytes_max)?;
        let stored = stored_trees::take(engine.as_ref(), partitions)?;
        Ok(Self {
            clock: RecordClock::new(env.clone(), hlc, &limits),
            locks: KeyLocks::new(),
            unsynced: Unsynced::new(Arc::clone(&engine)),
            trees: Trees::new(partitions, &limits, Arc::clone(&copies), stored),
            gc_schedule: GcSchedule::new(env.clone(), partitions),
            sessions: None,
            engine,
            copies,
            fallbacks,
            retired: Retired::default(),
            damaged: AtomicU64::new(0),
            env,
            number,
            limits,
            reading_threads: Arc::new(tokio::sync::Semaphore::new(limits.reading_threads)),
            freed: FreedSpace::default(),
            sibling_stats: SiblingStats::default(),
        })
    }

    /// This node's number.
    #[must_use]
    pub fn number(&self) -> NodeNumber {
        self.number
    }

    /// The engine.
    #[must_use]
    pub fn engine(&self) -> &Arc<dyn Engine> {
        &self.engine
    }

    /// The copies that this node holds as an owner.
    #[must_use]
    pub fn copies(&self) -> &Copies {
        &self.copies
    }

    /// The fallback copies of this node.
    #[must_use]
    pub fn fallbacks(&self) -> &Fallbacks {
        &self.fallbacks
    }

    /// Counters of keys with several siblings.
    #[must_use]
    pub fn sibling_stats(&self) -> &SiblingStats {
        &self.sibling_stats
    }

    /// A copy's state, if there is one.
    pub(super) fn state(&self, copy: CopyId) -> Option<CopyState> {
        match copy.role {
            CopyRole::Owner => self.copies.get(copy.partition),
            CopyRole::Fallback => self.fallbacks.get(copy.partition),
        }
    }

    /// Whether a copy counts in read quorums. True if there is no copy, as it cannot have lost anything.
    #[must_use]
    pub fn counts(&self, copy: impl Into<CopyId>) -> bool {
        planted!(ForgetfulCopyCounts => return true);
        self.state(copy.into()).is_none_or(|copy| !copy.recovering)
    }

    /// The stored record, encoded, if it is known without reading the disk. The outer `None` means unknown:
    /// call `read`.
    #[must_use]
    pub fn read_cached(
        &self,
        copy: impl Into<CopyId>,
        bucket: BucketId,
        key: &[u8],
    ) -> Option<Option<Bytes>> {
        let id: CopyId = copy.into();
        let Some(copy) = self.state(id) else {
            return Some(None);
        };
        match self
            .engine
            .get_cached(&data_key(id.partition, copy.generation, bucket, key))
        {
            Cached::Hit(found) => self.unsynced.write_log_of(bucket, key).ok().map(|()| found),
            Cached::Unknown => None,
        }
    }

    /// The stored record, encoded; may read the disk.
    ///
    /// # Errors
    /// Errors of the engine.
    pub fn read(
        &self,
        copy: impl Into<CopyId>,
        bucket: BucketId,
        key: &[u8],
    ) -> Result<Option<Bytes>> {
        let id: CopyId = copy.into();
        let Some(copy) = self.state(id) else {
            return Ok(None);
        };
        let found = self
            .engine
            .get(&data_key(id.partition, copy.generation, bucket, key))?;
        self.unsynced.write_log_of(bucket, key)?;
        Ok(found)
    }

    /// Mints a new version over the stored record and stores the result.
    ///
    /// # Errors
    /// `Refusal::Lease` if the clock's lease is used up. No refusal stores anything.
    pub fn mint(&self, mint: &Mint) -> Result<Minted, Refusal> {
        let open = self.open_copy(mint.copy)?;
        let _stripe = self.locks.stripe(mint.bucket, &mint.key).lock.lock();
        let (before, minted) = self.next_version(&open, mint)?;
        let lsn = self.write(&open, mint.target(), before.as_ref(), Some(&minted.record))?;
        Ok(Minted { lsn, ..minted })
    }

    /// Returns the stored record, and the version that replaces it. Call this under the key's stripe lock, and
    /// store the version before the lock is released.
    pub(super) fn next_version(
        &self,
        open: &OpenCopy<'_>,
        mint: &Mint,
    ) -> Result<(Option<Bytes>, Minted), Refusal> {
        self.retired.check(mint.bucket)?;
        let before = self.engine.get(&mint.target().engine_key(open))?;
        let stored = match &before {
            Some(bytes) => decode(bytes)?,
            None => Record::default(),
        };
        let now = self.env.reading();
        let captured = self.clock.hlc.read(now);
        let losses = self.copies.losses();
        let tick = self
            .clock
            .hlc
            .mint(now, mint.floor)
            .map_err(|needed| Refusal::Lease(needed.0))?;
        let actor = Actor {
            node: self.number,
            copy: open.state.actor,
        };
        let (record, dot) =
            next_record(stored, mint, actor, tick, now.wall.unix_ms(), &self.limits)?;
        self.sibling_stats.note(record.values());
        let bytes = encode(&record);
        let basis = &mint.basis;
        planted!(ReceiptCoversRecord => let basis = &Basis::Stored);
        let seen = match basis {
            Basis::Stored => record.clock,
            Basis::Seen(context) => context.clock.clone(),
            Basis::Nothing => Clock::new(),
        };
        Ok((
            before,
            Minted {
                dot,
                seen,
                record: bytes,
                captured,
                lsn: Lsn::default(),
                losses,
            },
        ))
    }

    /// Merges a peer's record into the stored one and returns the winner. `captured` is when the peer read
    /// the record, on the peer's clock. The result may wait in the buffer of the log, so call `write_log`
    /// before it is acknowledged.
    ///
    /// # Errors
    /// `Refusal::Stale` for a record that was read too long ago, `Corruption` for an invalid record,
    /// `Refusal::Lease` as for `mint`, and errors of the engine. Nothing is changed then.
    pub fn merge(
        &self,
        copy: impl Into<CopyId>,
        bucket: BucketId,
        key: &[u8],
        bytes: &Bytes,
        captured: Time,
    ) -> Result<Merged, Refusal> {
        // Checked first, so that a refusal starts no copy. Checked again under the lock, because a record may
        // be collected under it once older ones have expired.
        self.clock.check_age(captured)?;
        let copy: CopyId = copy.into();
        let open = OpenCopy {
            is_buffered: true,
            ..self.open_copy(copy)?
        };
        let open = &open;
        let target = Target { copy, bucket, key };
        let mut recently_collected = self.locks.stripe(bucket, key).lock.lock();
        self.retired.check(bucket)?;
        self.clock.check_age(captured)?;
        let stored = self.engine.get(&target.engine_key(open))?;
        if let Some(left_out) =
            self.left_out(&mut recently_collected, target, bytes, stored.is_some())?
        {
            return Ok(left_out);
        }
        let merged = encoding::merge(stored.as_ref(), bytes)?;
        let lsn = match merged.changed {
            Some(changed) => {
                self.sibling_stats.note(merged.siblings);
                let lsn = self.write(open, target, stored.as_ref(), Some(&changed))?;
                planted!(TreeMissesMerge => self.trees.record_changed(&target.change(open, Some(&changed), stored.as_ref())));
                lsn
            }
            // The stored record may not be on disk yet: an empty batch is a barrier behind it.
            None => self.engine.apply(Batch::new().buffered())?,
        };
        Ok(Merged {
            winner: merged.winner.unwrap_or_default(),
            lsn,
        })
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
        self.unsynced.write_log(merged.lsn)?;
        Ok(merged)
    }

    /// Ignores a record that was collected here by an order which other owners may still have to carry out.
    /// If one of them keeps the record, the first owner restores it later. `recently_collected` is guarded by the key's
    /// lock.
    pub(super) fn left_out(
        &self,
        recently_collected: &mut RecentlyCollected,
        target: Target<'_>,
        sent: &Bytes,
        stored: bool,
    ) -> Result<Option<Merged>> {
        if !recently_collected.has(target, sent, stored, &self.env)? {
            return Ok(None);
        }
        Ok(Some(Merged {
            winner: Dot::default(),
            lsn: self.engine.apply(Batch::new())?,
        }))
    }

    /// Writes or removes a record. Fallback copies have limited space, and count writes for their drain.
    pub(super) fn write(
        &self,
        open: &OpenCopy<'_>,
        target: Target<'_>,
        before: Option<&Bytes>,
        after: Option<&Bytes>,
    ) -> Result<Lsn> {
        let key = target.engine_key(open);
        let mut slot = self.unsynced.begin(target.bucket, target.key);
        let Some(held) = &open.fallback else {
            // A build of the Merkle tree must see both the record and its hash, or neither.
            let _entered = self.trees.enter(target.copy.partition)?;
            let applied = self.apply(open, &key, before, after);
            let lsn =
                applied.inspect_err(|error| self.write_failed(target.copy.partition, error))?;
            slot.applied(lsn);
            self.stored(&target.change(open, before, after));
            return Ok(lsn);
        };
        let new = after.map_or(0, |after| size(&key, after));
        let old = before.map_or(0, |before| size(&key, before));
        self.fallbacks.reserve(held, new)?;
        match self.apply(open, &key, before, after) {
            Ok(lsn) => {
                slot.applied(lsn);
                Fallbacks::written(held);
                self.fallbacks.release(held, old);
                Ok(lsn)
            }
            Err(error) => {
                self.fallbacks.release(held, new);
                Err(error)
            }
        }
    }

    /// Updates the Merkle tree, the schedule of collection and watchers after an owner's record was stored.
    pub(super) fn stored(&self, change: &RecordChange<'_>) {
        self.trees.record_changed(change);
        let size = |record: &Bytes| size(change.key, record) + DATA_PREFIX_BYTES as u64;
        self.freed.shrunk(
            self.engine.as_ref(),
            change.before.map_or(0, size),
            change.after.map_or(0, size),
        );
        if let Some(after) = change.after {
            self.gc_schedule.note(change.partition, after);
            // Records have no order, so watchers read the key in any case.
            if let Some(sessions) = &self.sessions {
                sessions.changed(change.bucket, Time::MAX, [change.key]);
            }
        }
    }

    /// After an I/O error the write may be visible, now or after the next start. So the trees may be wrong.
    pub(super) fn write_failed(&self, partition: PartitionId, error: &Error) {
        if error.kind() == ErrorKind::Io {
            self.trees.doubt(partition);
        }
    }

    /// Drops an owner's whole copy of a partition, if `may_go` still agrees while no write is active. The new
    /// owners must already have its data.
    ///
    /// # Errors
    /// Errors of the engine. The next try or start drops the rest.
    pub fn drop_copy(&self, partition: PartitionId, may_go: impl FnOnce() -> bool) -> Result<()> {
        self.copies
            .drop_copy(partition, self.engine.as_ref(), may_go)
    }

    pub(super) fn open_copy(&self, copy: CopyId) -> Result<OpenCopy<'_>, Refusal> {
        let engine = self.engine.as_ref();
        match copy.role {
            CopyRole::Owner => loop {
                if let Some(open) = OpenCopy::of_owner(self.copies.hold(copy.partition)?) {
                    return Ok(open);
                }
                self.copies
                    .get_or_start(copy.partition, || self.clock.copy_number(), engine)?;
            },
            CopyRole::Fallback => {
                let held =
                    self.fallbacks
                        .write(copy.partition, || self.clock.copy_number(), engine)?;
                Ok(OpenCopy {
                    state: held.state,
                    _owner: None,
                    fallback: Some(held),
                    is_buffered: false,
                })
            }
        }
    }

    /// Stores or removes a record. A full disk still accepts changes that free space: removals, smaller
    /// records, and records without values.
    pub(super) fn apply(
        &self,
        open: &OpenCopy<'_>,
        key: &Bytes,
        before: Option<&Bytes>,
        after: Option<&Bytes>,
    ) -> Result<Lsn> {
        let batch = || {
            let mut batch = Batch::new();
            match after {
                Some(record) => batch.put(key.clone(), record.clone()),
                None => batch.delete(key.clone()),
            }
            if open.is_buffered {
                batch.buffered()
            } else {
                batch
            }
        };
        let lsn = match self.engine.apply(batch()) {
            Err(error) if error.kind() == ErrorKind::StorageFull && frees_space(before, after) => {
                self.engine.apply(batch().freeing_space())
            }
            result => result,
        }?;
        if !open.is_buffered {
            self.unsynced.note_written(lsn);
        }
        Ok(lsn)
    }
}

fn frees_space(before: Option<&Bytes>, after: Option<&Bytes>) -> bool {
    let Some(after) = after else { return true };
    before.is_some_and(|before| after.len() < before.len())
        || decode(after).is_ok_and(|record| record.values() == 0)
}
