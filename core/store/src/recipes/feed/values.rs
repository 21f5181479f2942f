//! The contents of a mirror, which its watcher writes. They are dropped while they exceed their limit.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;

use super::Change;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::sync::RwLock;

/// The memory of a key besides its name and its value.
const KEY_BYTES: u64 = 256;
/// A mirror that was too large tries again after a second, and a microsecond for this many bytes of its limit.
const RETRY_BYTES_PER_US: u64 = 4;

#[derive(Debug, Default)]
pub(super) struct Values {
    contents: RwLock<Contents>,
    bytes_max: u64,
    generation: AtomicU64,
    has_ended: AtomicBool,
    /// Whether the contents were dropped for their size, and no scan has ended since.
    is_too_large: AtomicBool,
}

/// The values, and their size.
#[derive(Debug, Default)]
struct Contents {
    map: BTreeMap<Bytes, Bytes>,
    bytes: u64,
}

impl Values {
    pub(super) fn new(bytes_max: u64) -> Self {
        Self {
            bytes_max,
            ..Self::default()
        }
    }

    /// Fails while the contents are dropped for their size.
    pub(super) fn read<T>(&self, read: impl FnOnce(&BTreeMap<Bytes, Bytes>) -> T) -> Result<T> {
        // The contents are dropped under this lock, so they are complete if the check passes.
        let contents = self.contents.read();
        self.check_size()?;
        Ok(read(&contents.map))
    }

    pub(super) fn generation(&self) -> Result<u64> {
        self.check_size()?;
        Ok(self.generation.load(Ordering::Acquire))
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Acquire)
    }

    /// Fails if the contents have become too large and are dropped, with the pause before the next attempt.
    pub(super) fn apply(&self, changes: Vec<Change>) -> Result<(), Duration> {
        let Contents { map, bytes } = &mut *self.contents.write();
        self.generation.fetch_add(1, Ordering::Release);
        for Change { key, value, .. } in changes {
            let size = |value: &Bytes| KEY_BYTES + (key.len() + value.len()) as u64;
            *bytes += value.as_ref().map_or(0, size);
            *bytes -= map.remove(&key).as_ref().map_or(0, size);
            // A slice would keep its whole page in memory.
            if let Some(value) = value {
                map.insert(key, Bytes::copy_from_slice(&value));
            }
        }
        if *bytes <= self.bytes_max {
            return Ok(());
        }
        self.is_too_large.store(true, Ordering::Release);
        map.clear();
        *bytes = 0;
        Err(Duration::from_secs(1) + Duration::from_micros(self.bytes_max / RETRY_BYTES_PER_US))
    }

    /// Notes the end of a scan.
    pub(super) fn complete(&self) {
        self.is_too_large.store(false, Ordering::Release);
    }

    pub(super) fn check_size(&self) -> Result<()> {
        if !self.is_too_large.load(Ordering::Acquire) {
            return Ok(());
        }
        let most = self.bytes_max;
        Err(Error::invalid(format!(
            "the mirror has more than {most} bytes: raise max_bytes, or use a longer prefix"
        )))
    }

    pub(super) fn end(&self) {
        self.has_ended.store(true, Ordering::Release);
        *self.contents.write() = Contents::default();
    }
}
