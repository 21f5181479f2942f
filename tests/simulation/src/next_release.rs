//! Stands for the next release within this build. Once its cluster uses version 2, it stores records in a format that
//! this release cannot read. The core itself gives its frames and its archive that version, which this release refuses.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use ringkeep::Result;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::settings::Durability;
use ringkeep_base::{Capabilities, VersionRange};
use ringkeep_storage::key::{DATA, STRONG, meta_key};
use ringkeep_storage::{Batch, Cached, Engine, EngineStats, Lsn, Opening, ScanPage};
use ringkeep_wire::control::decode_topology;

use crate::observed::TOPOLOGY;

/// The version of this release.
pub const OLD: u8 = VersionRange::SUPPORTED.most;
/// The version of the next one.
pub const NEW: u8 = OLD + 1;
/// The first bytes of each record in the new format.
const PREFIX: &[u8] = b"\xffthe next format";

/// The capabilities of a program whose newest version is this one.
pub(crate) fn capabilities(most: u8) -> Capabilities {
    Capabilities {
        versions: VersionRange {
            most,
            ..VersionRange::SUPPORTED
        },
        ..Capabilities::ALL
    }
}

/// The engine of the next release. It reads both formats, and writes the one in use.
#[derive(Debug)]
pub(crate) struct NextEngine {
    inner: Arc<dyn Engine>,
    writes_new_format: AtomicBool,
}

impl NextEngine {
    pub(crate) fn wrap(inner: Arc<dyn Engine>) -> Result<Arc<dyn Engine>> {
        let topology = inner.get(&meta_key(TOPOLOGY))?;
        let is_new = topology.is_some_and(|bytes| uses_new_version(&bytes));
        Ok(Arc::new(Self {
            inner,
            writes_new_format: AtomicBool::new(is_new),
        }))
    }
}

fn uses_new_version(topology: &[u8]) -> bool {
    decode_topology(topology).is_ok_and(|topology| topology.version == NEW)
}

fn encode(batch: &Batch) -> Batch {
    let mut encoded = Batch::new();
    for operation in batch.operations() {
        let key = Bytes::copy_from_slice(operation.key);
        let is_record = matches!(key.first(), Some(&(DATA | STRONG)));
        match operation.value {
            Some(value) if is_record => encoded.put(key, [PREFIX, value].concat().into()),
            Some(value) => encoded.put(key, Bytes::copy_from_slice(value)),
            None => encoded.delete(key),
        }
    }
    encoded
}

fn decode(value: Bytes) -> Bytes {
    if value.starts_with(PREFIX) {
        value.slice(PREFIX.len()..)
    } else {
        value
    }
}

impl Engine for NextEngine {
    fn get_cached(&self, key: &[u8]) -> Cached {
        match self.inner.get_cached(key) {
            Cached::Hit(value) => Cached::Hit(value.map(decode)),
            Cached::Unknown => Cached::Unknown,
        }
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.inner.get(key)?.map(decode))
    }

    fn apply(&self, batch: Batch) -> Result<Lsn> {
        for operation in batch.operations() {
            if operation.key == meta_key(TOPOLOGY)
                && let Some(topology) = &operation.value
            {
                let is_new = uses_new_version(topology);
                self.writes_new_format.store(is_new, Ordering::Relaxed);
            }
        }
        if self.writes_new_format.load(Ordering::Relaxed) {
            return self.inner.apply(encode(&batch));
        }
        self.inner.apply(batch)
    }

    fn write_buffered(&self) -> Result<()> {
        self.inner.write_buffered()
    }

    fn synced(&self, lsn: Lsn) -> BoxFuture<'_, Result<()>> {
        self.inner.synced(lsn)
    }

    fn durability(&self) -> Durability {
        self.inner.durability()
    }

    fn scan(&self, from: &[u8], to: &[u8], items_max: usize, bytes_max: usize) -> Result<ScanPage> {
        let mut page = self.inner.scan(from, to, items_max, bytes_max)?;
        for (_, value) in &mut page.items {
            *value = decode(value.clone());
        }
        Ok(page)
    }

    fn drop_range(&self, from: &[u8], to: &[u8]) -> Result<()> {
        self.inner.drop_range(from, to)
    }

    fn reclaim(&self) -> Result<()> {
        self.inner.reclaim()
    }

    fn stats(&self) -> EngineStats {
        self.inner.stats()
    }

    fn flush(&self) -> Result<()> {
        self.inner.flush()
    }

    fn opening(&self) -> Opening {
        self.inner.opening()
    }

    fn accept_opening(&self) -> Result<()> {
        self.inner.accept_opening()
    }

    fn erase(&self) -> Result<Arc<dyn Engine>> {
        Self::wrap(self.inner.erase()?)
    }

    fn close(&self) -> Result<()> {
        self.inner.close()
    }
}

#[cfg(test)]
mod tests {
    use ringkeep_base::ClusterId;
    use ringkeep_ring::{BucketSettings, Member, Replicas, Topology};
    use ringkeep_storage::{MemoryDisk, MemoryEngine};
    use ringkeep_wire::control::encode_topology;

    use super::*;

    #[test]
    fn records_change_their_format_only_with_the_version_in_use() {
        let member = Member {
            capabilities: capabilities(NEW),
            ..Member::named("a")
        };
        let bucket = BucketSettings::eventual("default", Replicas::Count(1));
        let old = Topology::found(ClusterId([1; 16]), [2; 16], 8, bucket, vec![member], true);
        let old = old.unwrap();
        let new = old.next().with_version(NEW).unwrap();
        let disk = MemoryDisk::default();
        let plain = MemoryEngine::open(&disk, Durability::Interval).unwrap();
        let plain: Arc<dyn Engine> = Arc::new(plain);
        let next = NextEngine::wrap(Arc::clone(&plain)).unwrap();
        let key = Bytes::from_static(&[DATA, 1]);
        let record = Bytes::from("record");
        for (topology, is_compatible) in [(old, true), (new, false)] {
            let mut batch = Batch::new();
            batch.put(meta_key(TOPOLOGY), encode_topology(&topology));
            batch.put(key.clone(), record.clone());
            next.apply(batch).unwrap();
            assert_eq!(next.get(&key).unwrap().unwrap(), record);
            assert_eq!(plain.get(&key).unwrap().unwrap() == record, is_compatible);
        }
    }
}
