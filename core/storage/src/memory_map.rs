//! The map in which an engine in memory keeps its data, and the changes to it.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use super::engine::{Batch, Operation};
use super::tree_key::TreeKey;

pub(super) type Map = BTreeMap<TreeKey, Bytes>;

#[derive(Clone, Debug)]
pub(super) enum PendingWrite {
    Batch(Batch),
    Drop(Bytes, Bytes),
}

impl PendingWrite {
    /// Applies the change to a map. Returns the bytes added and removed.
    pub(super) fn apply_to(self, map: &mut Map) -> (u64, u64) {
        let mut added = 0;
        let mut removed = 0;
        match self {
            Self::Batch(batch) => {
                for Operation { key, value } in batch.into_operations() {
                    let before = match value {
                        Some(value) => {
                            added += size(&key, &value);
                            // A clone would allocate a reference counter for each value.
                            map.insert(TreeKey::new(&key), value)
                        }
                        None => map.remove(&TreeKey::new(&key)),
                    };
                    removed += before.map_or(0, |before| size(&key, &before));
                }
            }
            Self::Drop(from, to) => {
                let bounds = (Bound::Included(&*from), Bound::Excluded(&*to));
                let gone: Vec<TreeKey> = map
                    .range::<[u8], _>(bounds)
                    .map(|(key, _)| key.clone())
                    .collect();
                for key in gone {
                    removed += map
                        .remove(&key)
                        .map_or(0, |value| size(key.bytes(), &value));
                }
            }
        }
        (added, removed)
    }
}

fn size(key: &[u8], value: &[u8]) -> u64 {
    key.len() as u64 + value.len() as u64
}

pub(super) fn size_of_all(map: &Map) -> u64 {
    map.iter()
        .map(|(key, value)| size(key.bytes(), value))
        .sum()
}
