//! When keys were last read, in a table of fixed size. A key that it has forgotten counts as used when it was written.

/// The entries among which the oldest makes room.
const WAYS: usize = 4;
/// An entry has the Unix milliseconds, and then this many bits of its key's hash.
const HASH_BITS: u32 = 20;
const HASH_MASK: u64 = (1 << HASH_BITS) - 1;

#[derive(Debug)]
pub(super) struct Recency {
    /// Empty until the first read.
    sets: Vec<[u64; WAYS]>,
    length: usize,
}

impl Recency {
    pub(super) fn new(bytes: usize) -> Self {
        Self {
            sets: Vec::new(),
            length: (bytes / size_of::<[u64; WAYS]>()).max(1),
        }
    }

    fn index(&self, hash: u64) -> usize {
        usize::try_from((hash >> HASH_BITS) % self.length as u64).unwrap_or(0)
    }

    pub(super) fn note(&mut self, hash: u64, now_ms: u64) {
        if self.sets.is_empty() {
            self.sets = vec![[0; WAYS]; self.length];
        }
        let index = self.index(hash);
        let own_or_oldest = self.sets[index]
            .iter_mut()
            .min_by_key(|entry| (!belongs(**entry, hash), **entry));
        if let Some(entry) = own_or_oldest {
            *entry = now_ms << HASH_BITS | hash & HASH_MASK;
        }
    }

    pub(super) fn last_read_ms(&self, hash: u64) -> Option<u64> {
        let entry = self
            .sets
            .get(self.index(hash))?
            .iter()
            .find(|entry| belongs(**entry, hash))?;
        Some(entry >> HASH_BITS)
    }
}

fn belongs(entry: u64, hash: u64) -> bool {
    entry & HASH_MASK == hash & HASH_MASK
}
