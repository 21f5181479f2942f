//! Tracks writes that are visible, but that a failure could still take back. Reads must not show them.
//!
//! - A merged record may wait in the buffer of the log, where a crash would lose it. A read writes it first.
//! - With durability `sync`, a power failure must not take back a value either. A read waits for the disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ringkeep_base::error::Result;
use ringkeep_base::ids::BucketId;
use ringkeep_base::planted;
use ringkeep_base::settings::Durability;
use ringkeep_ring as ring;
use ringkeep_storage::engine::{Engine, Lsn};

/// Keys share slots by hash. There are so many that readers rarely wait for another key. It is a multiple of
/// the lock stripes, so that keys with the same slot share a lock.
const SLOTS: usize = 8192;
/// Marks a write in progress, whose batch has no number yet.
const STORING: u64 = u64::MAX;

/// The last batch that changed a key, by the key's hash.
#[derive(Debug)]
pub struct Unsynced {
    engine: Arc<dyn Engine>,
    slots: Box<[AtomicU64; SLOTS]>,
    /// All batches up to this one are known to be handed to the operating system.
    written: AtomicU64,
    /// All batches up to this one are known to be on disk.
    synced: AtomicU64,
}

/// A slot during a write.
pub(super) struct Slot<'a> {
    last: &'a AtomicU64,
    lsn: u64,
}

impl Slot<'_> {
    pub(super) fn applied(&mut self, lsn: Lsn) {
        self.lsn = lsn.0;
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        // If a failed batch has two keys of this slot, the first one restores it.
        if self.lsn != STORING {
            self.last.store(self.lsn, Ordering::Release);
        }
    }
}

impl Unsynced {
    pub(super) fn new(engine: Arc<dyn Engine>) -> Self {
        let slots = Box::new([const { AtomicU64::new(0) }; SLOTS]);
        Self {
            engine,
            slots,
            written: AtomicU64::new(0),
            synced: AtomicU64::new(0),
        }
    }

    #[expect(clippy::cast_possible_truncation, reason = "the low bits are in range")]
    fn slot(&self, bucket: BucketId, key: &[u8]) -> &AtomicU64 {
        &self.slots[ring::token(bucket, key) as usize % SLOTS]
    }

    /// Call this before a write becomes visible, under the key's lock. Dropping the slot records the batch.
    pub(super) fn begin(&self, bucket: BucketId, key: &[u8]) -> Slot<'_> {
        let last = self.slot(bucket, key);
        // A failed write restores the previous number.
        Slot {
            last,
            lsn: last.swap(STORING, Ordering::AcqRel),
        }
    }

    /// Records that a batch, and so every earlier one, has left the buffer of the log.
    pub(super) fn note_written(&self, lsn: Lsn) {
        self.written.fetch_max(lsn.0, Ordering::AcqRel);
    }

    /// Whether a batch of this replica is known to survive a crash of the process.
    fn is_written(&self, lsn: Lsn) -> bool {
        lsn.0 <= self.written.load(Ordering::Acquire)
    }

    /// Hands a batch of this replica to the operating system, together with all others in the buffer of the log.
    /// Call this before a merged record is acknowledged.
    ///
    /// # Errors
    /// `Io` if the disk fails. The batch stays in the buffer, and may still take effect.
    pub fn write_log(&self, lsn: Lsn) -> Result<()> {
        planted!(SendsUnwritten => return Ok(()));
        if !self.is_written(lsn) {
            self.engine
                .write_buffered()
                .map_err(|error| error.maybe_applied_if(true))?;
            self.note_written(lsn);
        }
        Ok(())
    }

    /// Like `write_log`, for the last write of a key. Call this after reading the key.
    pub(super) fn write_log_of(&self, bucket: BucketId, key: &[u8]) -> Result<()> {
        match self.slot(bucket, key).load(Ordering::Acquire) {
            // If the read saw that write, its batch is in the buffer.
            STORING => self.engine.write_buffered(),
            lsn => self
                .write_log(Lsn(lsn))
                .map_err(|error| error.maybe_applied_if(false)),
        }
    }

    /// Like `write_log`, for all records that are visible.
    ///
    /// # Errors
    /// `Io` if the disk fails while the buffer has records of this replica.
    pub fn write_log_of_all(&self) -> Result<()> {
        let is_written = |slot: &AtomicU64| self.is_written(Lsn(slot.load(Ordering::Acquire)));
        match self.engine.write_buffered() {
            Err(_) if self.slots.iter().all(is_written) => Ok(()),
            written => written,
        }
    }

    /// The batch that must be on disk before a read result may be shown; `None` if it is. Call this after the
    /// read.
    #[must_use]
    pub fn of_key(&self, bucket: BucketId, key: &[u8]) -> Option<Lsn> {
        if !self.reads_wait() {
            return None;
        }
        let lsn = match self.slot(bucket, key).load(Ordering::Acquire) {
            // If the read saw that write, its batch has been applied.
            STORING => self.engine.stats().applied.0,
            lsn => lsn,
        };
        (lsn > self.synced.load(Ordering::Acquire)).then_some(Lsn(lsn))
    }

    /// The same for everything read so far.
    #[must_use]
    pub fn of_all(&self) -> Option<Lsn> {
        if !self.reads_wait() {
            return None;
        }
        let stats = self.engine.stats();
        (stats.applied > stats.synced).then_some(stats.applied)
    }

    fn reads_wait(&self) -> bool {
        planted!(ReadsUnsynced => return false);
        self.engine.durability() == Durability::Sync
    }

    /// Waits until a batch is on disk.
    ///
    /// # Errors
    /// `Io` if the disk fails. The data that was read may then be lost.
    pub async fn wait(&self, lsn: Option<Lsn>) -> Result<()> {
        let Some(lsn) = lsn else { return Ok(()) };
        Box::pin(self.engine.synced(lsn)).await?;
        self.synced.fetch_max(lsn.0, Ordering::AcqRel);
        self.note_written(lsn);
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use crate::replica::Replica;
    use std::sync::Arc;

    use bytes::Bytes;

    use super::*;
    use crate::replica::{Limits, PageQuery};
    use ringkeep_base::env::{Env, SystemClock};
    use ringkeep_base::hlc::Hlc;
    use ringkeep_base::ids::{Actor, Dot, NodeNumber, PartitionId, Time};
    use ringkeep_base::settings::Settings;
    use ringkeep_causality::{Payload, Record, Sibling, encode};
    use ringkeep_storage::{MemoryDisk, MemoryEngine};

    pub(crate) const PARTITION: PartitionId = PartitionId(0);
    pub(crate) const BUCKET: BucketId = BucketId(0);

    pub(crate) fn open(disk: &MemoryDisk) -> Replica {
        let env = Env::new(
            tokio::runtime::Handle::current(),
            Arc::new(SystemClock),
            1,
            String::new(),
        );
        let hlc = Arc::new(Hlc::above(Time(0)));
        hlc.extend(Time(u64::MAX >> 2));
        let engine = Arc::new(MemoryEngine::open(disk, Durability::Interval).unwrap());
        Replica::open(
            engine,
            env,
            hlc,
            NodeNumber(1),
            1,
            Limits::of(&Settings::default()),
        )
        .unwrap()
    }

    fn merge(replica: &Replica, key: &str) -> Lsn {
        let dot = Dot {
            time: Time(1),
            actor: Actor::default(),
        };
        let record = Record::first(Sibling {
            dot,
            payload: Payload::Value(Bytes::from("v")),
            expires: None,
        });
        replica
            .merge(
                PARTITION,
                BUCKET,
                key.as_bytes(),
                &encode(&record),
                replica.clock.now(),
            )
            .unwrap()
            .lsn
    }

    /// Whether a buffered write survives a kill after this action.
    fn survives(action: impl FnOnce(&Replica, Lsn)) -> bool {
        let disk = MemoryDisk::new();
        let replica = open(&disk);
        action(&replica, merge(&replica, "key"));
        disk.kill();
        open(&disk)
            .read(PARTITION, BUCKET, b"key")
            .unwrap()
            .is_some()
    }

    #[tokio::test]
    async fn a_buffered_write_is_in_the_log_before_a_read_shows_it() {
        assert!(!survives(|replica, _| drop(
            replica.read(PARTITION, BUCKET, b"other")
        )));
        assert!(survives(|replica, lsn| replica
            .unsynced
            .write_log(lsn)
            .unwrap()));
        assert!(survives(|replica, _| drop(
            replica.read(PARTITION, BUCKET, b"key")
        )));
        assert!(survives(|replica, _| drop(
            replica.read_cached(PARTITION, BUCKET, b"key")
        )));
        assert!(survives(|replica, _| drop(
            replica.page(&PageQuery::of(PARTITION, None, 9, 999))
        )));
    }

    #[tokio::test]
    async fn a_broken_disk_hides_only_the_keys_in_the_buffer() {
        let disk = MemoryDisk::new();
        let replica = open(&disk);
        replica
            .unsynced
            .write_log(merge(&replica, "written"))
            .unwrap();
        let lsn = merge(&replica, "buffered");
        disk.set_failing(true);
        assert!(replica.unsynced.write_log(lsn).unwrap_err().maybe_applied());
        assert!(replica.read(PARTITION, BUCKET, b"buffered").is_err());
        assert!(
            replica
                .read(PARTITION, BUCKET, b"written")
                .unwrap()
                .is_some()
        );
        let page = |after| {
            replica.page(&PageQuery::of(
                PARTITION,
                Some((BUCKET, Bytes::from(after))),
                9,
                999,
            ))
        };
        assert!(page("a").is_err() && replica.unsynced.write_log_of_all().is_err());
        assert_eq!(page("c").unwrap().items.len(), 1);
        disk.set_failing(false);
        assert!(
            replica
                .read(PARTITION, BUCKET, b"buffered")
                .unwrap()
                .is_some()
        );
    }
}
