//! Stores the Merkle trees when a node closes, and loads them at the next start. A damaged, incomplete or
//! outdated entry is ignored, as trees can always be rebuilt.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};

use super::merkle::Forest;
use super::merkle::Tree;
use super::trees::{SealedForest, Trees};
use ringkeep_base::CollectMap;
use ringkeep_base::error::{ErrorKind, Result};
use ringkeep_base::ids::{BucketId, CopyNumber, PartitionId};
use ringkeep_storage::engine::{Batch, Engine};
use ringkeep_storage::key::{after, meta_bounds, meta_key};

const NAME_PREFIX: &str = "tree/";
const VERSION: u8 = 1;
/// The size of a copy's main entry: version, generation and number of parts.
const MAIN_ENTRY_BYTES: usize = 1 + 8 + 4;
/// Bytes of a tree per entry, and roughly per batch.
const PART_BYTES: usize = 64 << 10;
/// Keys deleted per batch.
const REMOVED_MAX: usize = 1_024;

/// The stored parts, by partition and bucket.
type StoredTreeParts = BTreeMap<PartitionId, (CopyNumber, BTreeMap<BucketId, Vec<u8>>)>;

impl Trees {
    /// Stores all known trees. The copies accept no more writes afterwards.
    ///
    /// # Errors
    /// Errors of the engine. The next start rebuilds missing trees.
    pub fn store(&self, engine: &dyn Engine) -> Result<()> {
        for SealedForest {
            partition,
            generation,
            forest,
        } in self.seal()
        {
            // The main entry comes last: its number of parts shows that nothing is missing.
            let mut parts: u32 = 0;
            for (bucket, tree) in &forest {
                for (number, part) in (0..).zip(tree.encode().chunks(PART_BYTES)) {
                    let name = format!(
                        "{NAME_PREFIX}{:05}/{:010}/{number:06}",
                        partition.0, bucket.0
                    );
                    put(engine, &name, part)?;
                    parts += 1;
                }
            }
            let mut entry = vec![VERSION];
            entry.put_u64(generation.0);
            entry.put_u32(parts);
            put(engine, &format!("{NAME_PREFIX}{:05}", partition.0), &entry)?;
        }
        Ok(())
    }
}

fn put(engine: &dyn Engine, name: &str, value: &[u8]) -> Result<()> {
    let mut batch = Batch::new();
    batch.put(meta_key(name), Bytes::copy_from_slice(value));
    engine.apply(batch).map(drop)
}

/// Loads and deletes the stored trees, and uses them only after a clean shutdown. They are deleted because a
/// crash would leave them outdated.
///
/// # Errors
/// Errors of the engine, except damage.
pub(super) fn take(
    engine: &dyn Engine,
    partitions: u32,
) -> Result<BTreeMap<PartitionId, (CopyNumber, Forest)>> {
    match take_all(engine) {
        Err(error) if error.kind() == ErrorKind::Corruption => {
            // Unreadable parts cannot be listed. Delete each copy's main entry, without which its parts are
            // ignored.
            let mut batch = Batch::new();
            for partition in 0..partitions {
                batch.delete(meta_key(&format!("{NAME_PREFIX}{partition:05}")));
            }
            engine.apply(batch)?;
            Ok(BTreeMap::new())
        }
        taken => taken,
    }
}

fn take_all(engine: &dyn Engine) -> Result<BTreeMap<PartitionId, (CopyNumber, Forest)>> {
    let clean = engine.opening().clean;
    let bounds = meta_bounds(NAME_PREFIX);
    let mut from = bounds.from.clone();
    let mut parts = StoredTreeParts::new();
    let mut expected = BTreeMap::new();
    loop {
        let page = engine.scan(&from, &bounds.to, REMOVED_MAX, 8 << 20)?;
        let mut batch = Batch::new();
        for (key, value) in &page.items {
            batch.delete(key.clone());
            if clean {
                read(key, value, &mut parts, &mut expected);
            }
        }
        if let Some((last, _)) = page.items.last() {
            from = after(last);
            engine.apply(batch)?;
        }
        if !page.more || page.items.is_empty() {
            break;
        }
    }
    Ok(whole(parts, &expected))
}

/// Reads one entry. A copy's main entry sorts before its parts.
fn read(
    key: &Bytes,
    value: &Bytes,
    parts: &mut StoredTreeParts,
    expected: &mut BTreeMap<PartitionId, u32>,
) {
    // After the tag byte of `meta_key` and the prefix comes `partition`, or `partition/bucket/part`.
    let name = key
        .get(1 + NAME_PREFIX.len()..)
        .and_then(|name| std::str::from_utf8(name).ok())
        .unwrap_or_default();
    let mut numbers = name.split('/').map(str::parse::<u32>);
    let Some(Ok(partition)) = numbers.next() else {
        return;
    };
    let Ok(partition) = u16::try_from(partition).map(PartitionId) else {
        return;
    };
    let Some(Ok(bucket)) = numbers.next() else {
        let mut value = value.clone();
        if value.len() == MAIN_ENTRY_BYTES && value.get_u8() == VERSION {
            parts.insert(partition, (CopyNumber(value.get_u64()), BTreeMap::new()));
            expected.insert(partition, value.get_u32());
        }
        return;
    };
    if let Some((_, buckets)) = parts.get_mut(&partition)
        && let Some(missing) = expected.get_mut(&partition)
    {
        buckets
            .entry(BucketId(bucket))
            .or_default()
            .extend_from_slice(value);
        *missing = missing.wrapping_sub(1);
    }
}

/// The copies whose parts are complete and readable.
fn whole(
    parts: StoredTreeParts,
    missing: &BTreeMap<PartitionId, u32>,
) -> BTreeMap<PartitionId, (CopyNumber, Forest)> {
    let complete = parts
        .into_iter()
        .filter(|(partition, _)| missing.get(partition) == Some(&0));
    let forest = |buckets: BTreeMap<BucketId, Vec<u8>>| -> Result<Forest> {
        buckets
            .into_iter()
            .map(|(bucket, bytes)| Ok((bucket, Tree::decode(bytes.into())?)))
            .collect()
    };
    complete
        .filter_map(|(partition, (generation, buckets))| {
            Some((partition, (generation, forest(buckets).ok()?)))
        })
        .collect_map()
}
