//! Builds maps from iterators with little generated code.

use std::collections::BTreeMap;

/// Adds `collect_map` to iterators over pairs.
pub trait CollectMap<K: Ord, V>: Iterator<Item = (K, V)> + Sized {
    /// Has the same result as `collect`, which compiles a sorting algorithm of 12 kB for each of its calls.
    fn collect_map(self) -> BTreeMap<K, V> {
        let mut map = BTreeMap::new();
        map.extend(self);
        map
    }
}

impl<K: Ord, V, I: Iterator<Item = (K, V)>> CollectMap<K, V> for I {}
