//! Finds the space of deleted keys. A tombstone does not know the size of the value that it deletes, so the engine
//! looks that up in the background, and counts it as garbage of the value's table. `compaction` rewrites the
//! tables with much garbage. The cost follows the deletes, not the size of the data.

use std::sync::atomic::Ordering;

use super::chunks;
use super::shared::Shared;
use super::sstable::Hashed;
use super::table_errors::table_error;
use super::view::{View, table_for};
use ringkeep_base::error::Result;

/// The most tombstones of a table that are looked up. They stand for the others.
const LOOKUPS_MAX: u64 = 16_384;
/// Garbage below one part in this many of a memtable is not worth a flush, unless a range was dropped. Drops are rare.
const FLUSH_PART: u64 = 8;

impl Shared {
    /// Counts the garbage that the tombstones of one table have made. Returns false if all are counted. If `go_on`
    /// returns false, the count ends without a result.
    pub(super) fn count_garbage(&self, go_on: &mut dyn FnMut() -> bool) -> Result<bool> {
        let view = self.tables.view();
        let mut tables = view
            .all
            .iter()
            .enumerate()
            .flat_map(|(at, run)| run.iter().map(move |table| (at, table)));
        let Some((index, table)) = tables.find(|(_, table)| !table.is_counted()) else {
            return Ok(false);
        };
        let weight = table.table.tombstone_count().div_ceil(LOOKUPS_MAX);
        let mut tombstones = 0_u64;
        let mut found = Vec::new();
        for item in table.scan() {
            let item = item.map_err(table_error)?;
            if !go_on() {
                return Ok(true);
            }
            if !item.is_tombstone() {
                continue;
            }
            tombstones += 1;
            if !tombstones.is_multiple_of(weight) {
                continue;
            }
            let key: &[u8] = &item.key.user_key;
            let hashed = Hashed::new(key);
            for older in view
                .below(index)
                .iter()
                .rev()
                .filter_map(|run| table_for(run, key))
            {
                match older.first_entry(hashed)? {
                    // That tombstone has counted the versions below it.
                    Some(item) if item.is_tombstone() => break,
                    Some(item) => {
                        let bytes = key.len() + item.value.len() + chunks::bytes_after(&item);
                        found.push((older, bytes as u64));
                    }
                    None => {}
                }
            }
        }
        for (older, bytes) in &found {
            older.garbage.fetch_add(bytes * weight, Ordering::AcqRel);
        }
        table.is_counted.store(true, Ordering::Release);
        // If the disk is full, the count must still lead to a rewrite. The next list stores it.
        let _later = self.tables.save();
        Ok(true)
    }

    /// Flushes the memtable early if its deletes free much space: a quarter of the data, or a memtable's worth.
    /// `deletes` is their number at the last call.
    pub(super) fn flush_deletes(&self, deletes: &mut u64) -> Result<()> {
        let active = self.stack.read().active.clone();
        let count = active.deletes();
        if self.has_sealed() || count == 0 || count == *deletes && !self.log.reserve.is_spent() {
            return Ok(());
        }
        let view = self.tables.view();
        let most = self.settings.memtable_bytes;
        let least = if active.has_dropped.load(Ordering::Relaxed) {
            1
        } else {
            most / FLUSH_PART
        };
        let enough = ((view.bytes + self.log.bytes()) / 4).clamp(least, most);
        let mut garbage = active.freed_bytes();
        for (key, weight) in active.sample_tombstones() {
            if garbage >= enough {
                break;
            }
            if let Some(value) = view.get(&key)? {
                garbage += weight * (key.len() + value.len()) as u64;
            }
        }
        if garbage >= enough {
            self.seal_now(&mut self.stack.write())?;
            // Wakes the flush thread.
            self.notify(|_| {});
        }
        // Only now, so that a failure is repeated: a full disk may get no further delete.
        *deletes = if garbage >= enough { 0 } else { count };
        Ok(())
    }

    /// Requests that all tables are rewritten.
    pub(super) fn reclaim(&self) -> Result<()> {
        self.check_open()?;
        self.notify(|progress| {
            progress.reclaim_requested = true;
            progress.merge_requested = true;
        });
        Ok(())
    }

    /// Prepares what `reclaim` has requested: the dropped ranges are deleted, and the memtables flushed. Then counts
    /// all tables of the view as garbage, and returns true once.
    pub(super) fn take_reclaim(&self, view: &View) -> bool {
        if self.dropped.is_empty() && std::mem::take(&mut self.progress().reclaim_requested) {
            let mut stack = self.stack.write();
            // If the disk refuses the buffered batches, the compaction takes only the older ones.
            let _sealed = self.seal_now(&mut stack);
            let after = stack
                .sealed
                .back()
                .map_or(view.flushed, |table| table.last());
            drop(stack);
            self.notify(|progress| progress.reclaim_after = Some(after));
        }
        let is_due = self
            .progress()
            .reclaim_after
            .take_if(|after| *after <= view.flushed)
            .is_some();
        if is_due {
            for table in view.iter() {
                table.garbage.store(table.bytes(), Ordering::Release);
            }
        }
        is_due
    }
}
