//! Hints: keys that owners missed because they did not confirm a write, and partitions to compare as a whole.
//! A hint is removed when its owner has the current record, or after a full comparison that began later. Size
//! limits never lose a hint: too many keys collapse into their partition.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

mod ledger;
#[cfg(test)]
mod tests;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;

pub use ledger::{Hint, HintLimits, Noted};
use ledger::{Ledger, Outcome};
use ringkeep_base::Env;
use ringkeep_base::error::{ErrorKind, Result};
use ringkeep_base::events::{EventKind, Events};
use ringkeep_base::ids::{BucketId, NodeNumber, PartitionId};
use ringkeep_base::planted;
use ringkeep_base::settings::Settings;
use ringkeep_base::sync::Mutex;
use ringkeep_storage::key::{HINTS, after, hint_key, prefix_bounds, split_hint_key};
use ringkeep_storage::{Batch, Engine};

/// Pause after the disk refused a write, for example because it is full.
const ERROR_PAUSE: Duration = Duration::from_secs(1);
/// The memory of a hint without its key.
const HINT_BYTES: u64 = 128;
/// Changes stored per batch: few enough not to delay other writers.
const BATCH_CHANGES: usize = 1_024;

impl HintLimits {
    /// Takes the limits from the settings.
    #[must_use]
    pub fn of(settings: &Settings) -> Self {
        // Half of the share is for the keys, and half for the tree around them.
        let half = settings.memory().hints / 2;
        Self {
            keys_max: half / HINT_BYTES,
            bytes_max: half,
        }
    }
}

/// This node's pending hints. Adding one never waits for the disk; `keep` stores changes in the background. A
/// crash can lose recent hints, but every start compares whole copies anyway.
#[derive(Debug)]
pub struct Hints {
    env: Env,
    engine: Arc<dyn Engine>,
    events: Arc<Events>,
    state: Mutex<State>,
    /// Held while changes are stored, so that an older change cannot overwrite a newer one of the same entry.
    storing: Mutex<()>,
    added: Notify,
    changed: Notify,
    delivered: AtomicU64,
    collapsed: AtomicU64,
}

#[derive(Debug)]
struct State {
    ledger: Ledger,
    /// Owners that have not caught up yet, and whether any of their keys collapsed since they fell behind.
    behind: BTreeMap<NodeNumber, bool>,
    /// Entries on disk that may differ from the ledger.
    dirty: BTreeSet<Bytes>,
}

/// Sizes and counters.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct HintStats {
    /// Pending keys.
    pub keys: u64,
    /// Bytes of these keys.
    pub bytes: u64,
    /// Partitions to compare as a whole.
    pub partitions: u64,
    /// Keys delivered since the start.
    pub delivered: u64,
    /// How often keys collapsed into their partition since the start.
    pub collapsed: u64,
}

fn key_of(hint: &Hint) -> Bytes {
    hint_key(hint.owner, hint.partition, Some((hint.bucket, &hint.key)))
}

impl Hints {
    /// Loads the hints from an engine.
    ///
    /// # Errors
    /// `Corruption` for an invalid entry, and errors of the engine.
    pub fn load(
        engine: Arc<dyn Engine>,
        limits: HintLimits,
        env: Env,
        events: Arc<Events>,
    ) -> Result<Self> {
        let ledger = Ledger::new(limits);
        let state = Mutex::new(State {
            ledger,
            behind: BTreeMap::new(),
            dirty: BTreeSet::new(),
        });
        let hints = Self {
            env,
            engine,
            events,
            state,
            storing: Mutex::new(()),
            added: Notify::new(),
            changed: Notify::new(),
            delivered: AtomicU64::new(0),
            collapsed: AtomicU64::new(0),
        };
        let bounds = prefix_bounds(&[HINTS]);
        let mut from = bounds.from;
        loop {
            let page = match hints.engine.scan(&from, &bounds.to, 1_024, 1 << 20) {
                // Continue without them: the comparisons after each start find the same differences.
                Err(error) if error.kind() == ErrorKind::Corruption => return Ok(hints),
                page => page?,
            };
            for (key, _) in &page.items {
                match split_hint_key(key)? {
                    (owner, partition, Some((bucket, key))) => {
                        hints.note(owner, partition, bucket, &key);
                    }
                    (owner, partition, None) => hints.note_partition(owner, partition),
                }
                hints.state.lock().read_back(key);
            }
            match page.items.last() {
                Some((last, _)) if page.more => from = after(last),
                _ => return Ok(hints),
            }
        }
    }

    /// Notes that an owner may lack the newest record of a key. Never fails and never waits.
    pub fn note(&self, owner: NodeNumber, partition: PartitionId, bucket: BucketId, key: &[u8]) {
        planted!(NothingOwed => return);
        let hint = Hint {
            owner,
            partition,
            bucket,
            key: Bytes::copy_from_slice(key),
        };
        let mut state = self.state.lock();
        self.begin(&mut state, owner);
        match state.ledger.note(hint.clone()) {
            Outcome::Known => {}
            Outcome::Added => {
                state.dirty.insert(key_of(&hint));
            }
            Outcome::Collapsed(dropped) => {
                self.collapsed.fetch_add(1, Ordering::Relaxed);
                state.dirty.extend(dropped.iter().map(key_of));
                state.dirty.insert(hint_key(owner, partition, None));
                // Published once until the owner has caught up, as many partitions may collapse.
                if state.behind.insert(owner, true) == Some(false) {
                    let keys = state.ledger.keys();
                    let text = format!(
                        "it missed writes to {keys} keys, which is the limit: whole partitions are compared \
                        instead"
                    );
                    self.publish(EventKind::HintsCollapsed, owner, text);
                }
            }
        }
        drop(state);
        self.changed.notify_one();
        self.added.notify_one();
    }

    /// Notes that an owner may lack some data of a partition.
    pub fn note_partition(&self, owner: NodeNumber, partition: PartitionId) {
        let mut state = self.state.lock();
        state.ledger.note_whole(owner, partition, true);
        state.dirty.insert(hint_key(owner, partition, None));
        self.begin(&mut state, owner);
        drop(state);
        self.changed.notify_one();
        self.added.notify_one();
    }

    /// Schedules a comparison of a partition with an owner. Kept in memory only, as every start schedules it
    /// again.
    pub fn note_comparison(&self, owner: NodeNumber, partition: PartitionId) {
        planted!(NothingOwed => return);
        self.state.lock().ledger.note_whole(owner, partition, false);
        self.added.notify_one();
    }

    /// All owners with pending hints.
    #[must_use]
    pub fn owners(&self) -> Vec<NodeNumber> {
        self.state.lock().ledger.owners()
    }

    /// Up to `max` pending keys of an owner, in order, after the given one. Report each delivery to
    /// `delivered`.
    #[must_use]
    pub fn pending_hints(
        &self,
        owner: NodeNumber,
        after: Option<&Hint>,
        max: usize,
    ) -> Vec<(Hint, Noted)> {
        self.state.lock().ledger.pending_hints(owner, after, max)
    }

    /// The partitions that must be compared with an owner as a whole.
    #[must_use]
    pub fn pending_comparisons(&self, owner: NodeNumber) -> Vec<PartitionId> {
        self.state.lock().ledger.pending_comparisons(owner)
    }

    /// Removes a hint after its delivery, unless the key was noted again since.
    pub fn delivered(&self, hint: &Hint, noted: Noted) {
        if self.void(hint, noted) {
            self.delivered.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Removes a hint that is delivered or obsolete. Returns false if the key was noted again since.
    pub fn void(&self, hint: &Hint, noted: Noted) -> bool {
        let mut state = self.state.lock();
        let is_settled = state.ledger.settle(hint, noted);
        if is_settled {
            state.dirty.insert(key_of(hint));
            self.end(&mut state, hint.owner);
        }
        drop(state);
        self.changed.notify_one();
        is_settled
    }

    /// The current sequence number. Take it before a comparison begins; later notes get greater ones.
    #[must_use]
    pub fn mark(&self) -> Noted {
        self.state.lock().ledger.last()
    }

    /// Removes a partition's hints after a full comparison that began at `mark` and covered these buckets.
    pub fn exchanged(
        &self,
        owner: NodeNumber,
        partition: PartitionId,
        mark: Noted,
        covers: impl Fn(BucketId) -> bool,
    ) {
        let mut state = self.state.lock();
        let superseded = state.ledger.supersede(owner, partition, mark, covers);
        state.dirty.extend(superseded.iter().map(key_of));
        if state.ledger.is_lasting(owner, partition) {
            state.dirty.insert(hint_key(owner, partition, None));
        }
        state.ledger.settle_whole(owner, partition, mark);
        self.end(&mut state, owner);
        drop(state);
        self.changed.notify_one();
    }

    /// Removes the hints of dropped buckets.
    pub fn forget_buckets(&self, dropped: impl Fn(BucketId) -> bool) {
        let mut state = self.state.lock();
        let forgotten = state.ledger.forget(dropped);
        state.dirty.extend(forgotten.iter().map(key_of));
        let owners: BTreeSet<NodeNumber> = forgotten.iter().map(|hint| hint.owner).collect();
        for owner in owners {
            self.end(&mut state, owner);
        }
        drop(state);
        self.changed.notify_one();
    }

    /// Number of pending keys of an owner.
    #[must_use]
    pub fn pending_hint_count(&self, owner: NodeNumber) -> u64 {
        self.state.lock().ledger.pending_hint_count(owner)
    }

    /// The owners with a pending hint for a key, by itself or with its whole partition.
    #[must_use]
    pub fn owners_with_hint(
        &self,
        partition: PartitionId,
        bucket: BucketId,
        key: &Bytes,
    ) -> Vec<NodeNumber> {
        let ledger = &self.state.lock().ledger;
        let is_pending = |owner: &NodeNumber| {
            let hint = Hint {
                owner: *owner,
                partition,
                bucket,
                key: key.clone(),
            };
            ledger.contains(&hint) || ledger.is_lasting(*owner, partition)
        };
        ledger.owners().into_iter().filter(is_pending).collect()
    }

    /// Number of pending keys and whole partitions of an owner.
    #[must_use]
    pub fn pending_for(&self, owner: NodeNumber) -> u64 {
        self.state.lock().ledger.pending_for(owner)
    }

    /// Like `pending_for`, without the comparisons that every start schedules: the owner is known to lack these.
    pub(crate) fn missed_by(&self, owner: NodeNumber) -> u64 {
        let ledger = &self.state.lock().ledger;
        let partitions = ledger.pending_comparisons(owner).into_iter();
        let collapsed = partitions.filter(|partition| ledger.is_lasting(owner, *partition));
        ledger.pending_hint_count(owner) + collapsed.count() as u64
    }

    /// Number of all pending keys and whole partitions.
    #[must_use]
    pub fn len(&self) -> u64 {
        let ledger = &self.state.lock().ledger;
        ledger.keys() + ledger.wholes()
    }

    /// Whether no hints are pending.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Sizes and counters.
    #[must_use]
    pub fn stats(&self) -> HintStats {
        let ledger = &self.state.lock().ledger;
        HintStats {
            keys: ledger.keys(),
            bytes: ledger.bytes(),
            partitions: ledger.wholes(),
            delivered: self.delivered.load(Ordering::Relaxed),
            collapsed: self.collapsed.load(Ordering::Relaxed),
        }
    }

    /// Waits until a hint is added.
    pub async fn noted(&self) {
        self.added.notified().await;
    }

    /// Stores changes as they come, until the environment stops.
    pub async fn keep(self: Arc<Self>) {
        loop {
            self.changed.notified().await;
            while self.store().is_err() {
                self.env.sleep(ERROR_PAUSE).await;
            }
        }
    }

    /// Stores all pending changes. They have reached the operating system when this returns, but may not be
    /// synced.
    ///
    /// # Errors
    /// Errors of the engine. The next call stores the remaining changes.
    pub fn store(&self) -> Result<()> {
        let _turn = self.storing.lock();
        loop {
            let (batch, taken) = self.state.lock().take_changes();
            if taken.is_empty() {
                return Ok(());
            }
            if let Err(error) = self.engine.apply(batch) {
                self.state.lock().dirty.extend(taken);
                return Err(error);
            }
        }
    }

    /// Notes that an owner is behind, and publishes an event if it was not before.
    fn begin(&self, state: &mut State, owner: NodeNumber) {
        if let Entry::Vacant(vacant) = state.behind.entry(owner) {
            vacant.insert(false);
            self.publish(EventKind::HintsPending, owner, "it did not confirm a write");
        }
    }

    /// Publishes an event if an owner that was behind has nothing pending any more.
    fn end(&self, state: &mut State, owner: NodeNumber) {
        if state.ledger.pending_for(owner) == 0 && state.behind.remove(&owner).is_some() {
            self.publish(
                EventKind::HintsDelivered,
                owner,
                "it has received all writes that it missed",
            );
        }
    }

    fn publish(&self, kind: EventKind, owner: NodeNumber, detail: impl Into<String>) {
        self.events
            .publish(self.env.unix_ms(), kind, Some(owner), detail);
    }
}

impl State {
    /// Handles an entry found on disk: it needs a change only if it is no longer pending.
    fn read_back(&mut self, key: &Bytes) {
        if self.is_pending(key) {
            self.dirty.remove(key);
        } else {
            self.dirty.insert(key.clone());
        }
    }

    /// Takes some entries that may differ on disk, with a batch that corrects them.
    fn take_changes(&mut self) -> (Batch, Vec<Bytes>) {
        let taken: Vec<Bytes> = self.dirty.iter().take(BATCH_CHANGES).cloned().collect();
        let mut batch = Batch::new();
        for key in &taken {
            self.dirty.remove(key);
            if self.is_pending(key) {
                batch.put(key.clone(), Bytes::new());
            } else {
                batch.delete(key.clone());
            }
        }
        (batch, taken)
    }

    fn is_pending(&self, key: &Bytes) -> bool {
        match split_hint_key(key) {
            Ok((owner, partition, Some((bucket, key)))) => self.ledger.contains(&Hint {
                owner,
                partition,
                bucket,
                key,
            }),
            Ok((owner, partition, None)) => self.ledger.is_lasting(owner, partition),
            Err(_) => false,
        }
    }
}
