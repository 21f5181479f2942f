//! Deterministic workload for the crash tests: the number of a writer's last batch determines all its data.
//! After a kill, the data must match one of these states, no older than the last acknowledged batch.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use ringkeep_base::env::boot_id;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::settings::{Durability, Settings};
use ringkeep_storage::{Batch, DiskEngine, DiskSettings, Engine, Lsn};

/// Number of concurrent writers. Each has its own keys.
pub const WRITERS: u8 = 3;
/// Number of keys per writer.
const KEYS: u64 = 400;

/// Opens the directory with small memtables, so that a short run flushes and compacts.
pub fn open(path: &Path, durability: Durability) -> Result<DiskEngine> {
    let settings = Settings {
        durability,
        ..Settings::default()
    };
    let mut settings = DiskSettings::new(&settings, boot_id());
    settings.memtable_bytes = 128 << 10;
    settings.sync_interval = Duration::from_millis(20);
    DiskEngine::open(path, settings)
}

fn key(writer: u8, number: u64) -> Bytes {
    Bytes::from([&[1, writer][..], &(number % KEYS).to_be_bytes()].concat())
}

fn last_key(writer: u8) -> Bytes {
    Bytes::from(vec![1, writer, 0xff])
}

fn value(writer: u8, batch: u64) -> Bytes {
    let length = usize::try_from(batch * 37 % 701).unwrap_or_default();
    let mut value = batch.to_be_bytes().to_vec();
    value.resize(8 + length, writer ^ batch.to_le_bytes()[0]);
    Bytes::from(value)
}

/// Writes batch `number` of a writer: two puts, a delete, and the number itself. Batches must be written in
/// order.
pub fn write(engine: &dyn Engine, writer: u8, number: u64) -> Result<Lsn> {
    let mut batch = Batch::new();
    batch.put(key(writer, number), value(writer, number));
    batch.put(
        key(writer, number.wrapping_mul(31)),
        value(writer, number + 1),
    );
    batch.delete(key(writer, number + KEYS / 2));
    batch.put(last_key(writer), Bytes::from(number.to_be_bytes().to_vec()));
    engine.apply(batch)
}

/// Returns the number of the writer's last stored batch, or 0 if there is none.
///
/// # Errors
/// `Corruption` if the stored number is too short.
pub fn last(engine: &dyn Engine, writer: u8) -> Result<u64> {
    let Some(value) = engine.get(&last_key(writer))? else {
        return Ok(0);
    };
    let bytes = value
        .first_chunk()
        .ok_or_else(|| Error::corrupt("the writer's number is torn"))?;
    Ok(u64::from_be_bytes(*bytes))
}

/// Checks that a writer's data is exactly the result of its batches up to the last stored one.
///
/// # Errors
/// `Corruption` if data differs or an acknowledged batch is missing. The message says which.
pub fn check(engine: &dyn Engine, writer: u8, acknowledged: u64) -> Result<()> {
    let last = last(engine, writer)?;
    if last < acknowledged {
        return Err(Error::corrupt(format!(
            "writer {writer}: batch {acknowledged} was acknowledged, {last} is there"
        )));
    }
    let mut expected = BTreeMap::new();
    for number in 1..=last {
        expected.insert(key(writer, number), value(writer, number));
        expected.insert(
            key(writer, number.wrapping_mul(31)),
            value(writer, number + 1),
        );
        expected.remove(&key(writer, number + KEYS / 2));
    }
    let page = engine.scan(&[1, writer], &last_key(writer), usize::MAX, usize::MAX)?;
    let found: BTreeMap<Bytes, Bytes> = page.items.into_iter().collect();
    if found != expected {
        let there = found.len();
        let due = expected.len();
        return Err(Error::corrupt(format!(
            "writer {writer}: {there} keys after batch {last}, {due} expected, or others"
        )));
    }
    for (key, value) in expected {
        if engine.get(&key)? != Some(value) {
            return Err(Error::corrupt(format!(
                "writer {writer}: key {key:02x?} reads otherwise than it scans"
            )));
        }
    }
    Ok(())
}
