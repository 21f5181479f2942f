//! Runs the workload's operations on the storage engine of Ringkeep.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use ringkeep_base::settings::{Durability, Settings};
use ringkeep_storage::{Batch, Cached, DiskEngine, DiskSettings, Engine, Lsn};
use tokio::runtime::{Builder, Runtime};

/// An engine, and a runtime to wait for its syncs.
pub(crate) struct Ours(DiskEngine, Runtime);

impl Ours {
    /// Opens an engine with this size of the memtable and of the block cache, in bytes.
    pub(crate) fn open(path: &Path, memory: u64, cache: u64) -> Self {
        let mut settings = DiskSettings::new(&Settings::default(), "bench");
        settings.durability = Durability::Interval;
        settings.memtable_bytes = memory;
        settings.block_cache_bytes = cache;
        let runtime = Builder::new_current_thread().build().unwrap();
        Self(DiskEngine::open(path, settings).unwrap(), runtime)
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        let value = match self.0.get_cached(key) {
            Cached::Hit(value) => value,
            Cached::Unknown => self.0.get(key).unwrap(),
        };
        value.map(|value| value.to_vec())
    }

    pub(crate) fn put(&self, key: &[u8], value: Vec<u8>) -> Lsn {
        let mut batch = Batch::new();
        batch.put(Bytes::copy_from_slice(key), Bytes::from(value));
        self.0.apply(batch).unwrap()
    }

    pub(crate) fn delete(&self, key: &[u8]) {
        let mut batch = Batch::new();
        batch.delete(Bytes::copy_from_slice(key));
        self.0.apply(batch).unwrap();
    }

    /// Puts a value and waits until it is durable.
    pub(crate) fn put_synced(&self, key: &[u8], value: Vec<u8>) {
        let lsn = self.put(key, value);
        self.1.handle().block_on(self.0.synced(lsn)).unwrap();
    }

    /// Reads keys and values of this many items. Returns a checksum, so that the reads are not optimised
    /// away.
    pub(crate) fn scan(&self, from: &[u8], items: usize) -> u64 {
        let page = self.0.scan(from, &[2], items, usize::MAX).unwrap();
        page.items
            .iter()
            .map(|(key, value)| u64::from(key[5]) + u64::from(value[0]))
            .sum()
    }

    pub(crate) fn flush(&self) {
        self.0.flush().unwrap();
    }

    /// Waits until background work is done.
    pub(crate) fn settle(&self) {
        let mut last = self.0.stats();
        loop {
            std::thread::sleep(Duration::from_millis(200));
            let now = self.0.stats();
            if now.sealed == 0
                && now.tables == last.tables
                && now.runs < 4
                && now.table_bytes == last.table_bytes
            {
                return;
            }
            last = now;
        }
    }
}
