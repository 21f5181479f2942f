//! The ledger of pending hints, with limits on their size. Pure. Each entry has the sequence number of its
//! last note, so that a delivery removes only what was pending when it began.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use ringkeep_base::ids::{BucketId, NodeNumber, PartitionId};

/// A key that an owner missed. Hints sort in the same order as on disk.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Hint {
    /// The owner that missed the key.
    pub owner: NodeNumber,
    /// The partition of the key.
    pub partition: PartitionId,
    /// The bucket.
    pub bucket: BucketId,
    /// The key.
    pub key: Bytes,
}

/// The sequence number of a note; it rises with each note.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct Noted(u64);

/// Limits on hints for single keys.
#[derive(Clone, Copy, Debug)]
pub struct HintLimits {
    /// Most keys.
    pub keys_max: u64,
    /// Most bytes of these keys.
    pub bytes_max: u64,
}

/// The result of a note.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Outcome {
    /// The key was already pending, by itself or with its whole partition.
    Known,
    /// The key is pending now.
    Added,
    /// The limit is reached. The whole partition is pending instead, and these key hints are removed.
    Collapsed(Vec<Hint>),
}

/// A partition that must be compared as a whole.
#[derive(Clone, Copy, Debug)]
struct Whole {
    noted: Noted,
    /// It replaces removed key hints, so it is kept on disk.
    lasting: bool,
}

/// All pending hints.
#[derive(Debug)]
pub(super) struct Ledger {
    limits: HintLimits,
    keys: BTreeMap<Hint, Noted>,
    wholes: BTreeMap<(NodeNumber, PartitionId), Whole>,
    /// Number of pending keys per owner.
    counts: BTreeMap<NodeNumber, u64>,
    bytes: u64,
    last: Noted,
}

impl Hint {
    /// The bytes that the hint counts for: its key, and a tag (1), owner (4), partition (2) and bucket (4).
    fn bytes(&self) -> u64 {
        11 + self.key.len() as u64
    }

    /// Sorts before all hints of this owner and partition.
    fn first(owner: NodeNumber, partition: PartitionId) -> Self {
        Self {
            owner,
            partition,
            bucket: BucketId(0),
            key: Bytes::new(),
        }
    }
}

impl Ledger {
    pub(super) fn new(limits: HintLimits) -> Self {
        Self {
            limits,
            keys: BTreeMap::new(),
            wholes: BTreeMap::new(),
            counts: BTreeMap::new(),
            bytes: 0,
            last: Noted(0),
        }
    }

    fn next(&mut self) -> Noted {
        self.last = Noted(self.last.0 + 1);
        self.last
    }

    /// The last sequence number. Every later note gets a greater one.
    pub(super) fn last(&self) -> Noted {
        self.last
    }

    /// Adds a key.
    pub(super) fn note(&mut self, hint: Hint) -> Outcome {
        let noted = self.next();
        if let Some(whole) = self.wholes.get_mut(&(hint.owner, hint.partition))
            && whole.lasting
        {
            whole.noted = noted;
            return Outcome::Known;
        }
        if let Some(known) = self.keys.get_mut(&hint) {
            *known = noted;
            return Outcome::Known;
        }
        let bytes = hint.bytes();
        if self.keys.len() as u64 >= self.limits.keys_max
            || self.bytes + bytes > self.limits.bytes_max
        {
            let owner = hint.owner;
            let partition = hint.partition;
            self.note_whole(owner, partition, true);
            let dropped = self.of_partition(owner, partition);
            for hint in &dropped {
                self.strike(hint);
            }
            return Outcome::Collapsed(dropped);
        }
        self.bytes += bytes;
        *self.counts.entry(hint.owner).or_default() += 1;
        self.keys.insert(hint, noted);
        Outcome::Added
    }

    /// Adds a whole partition, which is kept on disk if it is `lasting`. Returns whether it was not pending before.
    pub(super) fn note_whole(
        &mut self,
        owner: NodeNumber,
        partition: PartitionId,
        lasting: bool,
    ) -> bool {
        let noted = self.next();
        let mut added = false;
        let whole = self.wholes.entry((owner, partition)).or_insert_with(|| {
            added = true;
            Whole { noted, lasting }
        });
        whole.noted = noted;
        whole.lasting |= lasting;
        added
    }

    fn strike(&mut self, hint: &Hint) {
        if self.keys.remove(hint).is_none() {
            return;
        }
        self.bytes -= hint.bytes();
        if let Some(count) = self.counts.get_mut(&hint.owner) {
            *count -= 1;
            if *count == 0 {
                self.counts.remove(&hint.owner);
            }
        }
    }

    /// Removes a key, unless it was noted again since. Returns whether it was removed.
    pub(super) fn settle(&mut self, hint: &Hint, noted: Noted) -> bool {
        let is_settled = self.keys.get(hint).is_some_and(|last| *last <= noted);
        if is_settled {
            self.strike(hint);
        }
        is_settled
    }

    /// Removes a whole partition, unless it was noted again since. Returns whether it was removed.
    pub(super) fn settle_whole(
        &mut self,
        owner: NodeNumber,
        partition: PartitionId,
        noted: Noted,
    ) -> bool {
        let is_settled = self
            .wholes
            .get(&(owner, partition))
            .is_some_and(|whole| whole.noted <= noted);
        if is_settled {
            self.wholes.remove(&(owner, partition));
        }
        is_settled
    }

    /// Removes and returns a partition's keys in the covered buckets, unless they were noted again since.
    pub(super) fn supersede(
        &mut self,
        owner: NodeNumber,
        partition: PartitionId,
        noted: Noted,
        covers: impl Fn(BucketId) -> bool,
    ) -> Vec<Hint> {
        let mut superseded = self.of_partition(owner, partition);
        superseded.retain(|hint| covers(hint.bucket) && self.settle(hint, noted));
        superseded
    }

    /// Removes and returns all keys of these buckets.
    pub(super) fn forget(&mut self, buckets: impl Fn(BucketId) -> bool) -> Vec<Hint> {
        let forgotten: Vec<Hint> = self
            .keys
            .keys()
            .filter(|hint| buckets(hint.bucket))
            .cloned()
            .collect();
        for hint in &forgotten {
            self.strike(hint);
        }
        forgotten
    }

    fn of_partition(&self, owner: NodeNumber, partition: PartitionId) -> Vec<Hint> {
        let from = Hint::first(owner, partition);
        let own = |hint: &&Hint| hint.owner == owner && hint.partition == partition;
        self.keys
            .range(from..)
            .map(|(hint, _)| hint)
            .take_while(own)
            .cloned()
            .collect()
    }

    /// Up to `max` pending keys of an owner, in order, after the given one.
    pub(super) fn pending_hints(
        &self,
        owner: NodeNumber,
        after: Option<&Hint>,
        max: usize,
    ) -> Vec<(Hint, Noted)> {
        let first = Hint::first(owner, PartitionId(0));
        let from = after.map_or(Bound::Included(&first), Bound::Excluded);
        let own = self
            .keys
            .range((from, Bound::Unbounded))
            .take_while(|(hint, _)| hint.owner == owner);
        own.take(max)
            .map(|(hint, noted)| (hint.clone(), *noted))
            .collect()
    }

    /// The partitions that must be compared with an owner as a whole.
    pub(super) fn pending_comparisons(&self, owner: NodeNumber) -> Vec<PartitionId> {
        let range = (owner, PartitionId(0))..=(owner, PartitionId(u16::MAX));
        self.wholes
            .range(range)
            .map(|((_, partition), _)| *partition)
            .collect()
    }

    pub(super) fn is_lasting(&self, owner: NodeNumber, partition: PartitionId) -> bool {
        self.wholes
            .get(&(owner, partition))
            .is_some_and(|whole| whole.lasting)
    }

    pub(super) fn contains(&self, hint: &Hint) -> bool {
        self.keys.contains_key(hint)
    }

    /// All owners with pending hints.
    pub(super) fn owners(&self) -> Vec<NodeNumber> {
        let mut owners: Vec<NodeNumber> = self.counts.keys().copied().collect();
        owners.extend(self.wholes.keys().map(|(owner, _)| *owner));
        owners.sort_unstable();
        owners.dedup();
        owners
    }

    pub(super) fn pending_hint_count(&self, owner: NodeNumber) -> u64 {
        self.counts.get(&owner).copied().unwrap_or_default()
    }

    pub(super) fn pending_for(&self, owner: NodeNumber) -> u64 {
        self.pending_hint_count(owner) + self.pending_comparisons(owner).len() as u64
    }

    pub(super) fn keys(&self) -> u64 {
        self.keys.len() as u64
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn wholes(&self) -> u64 {
        self.wholes.len() as u64
    }
}
