//! An application that notes what was acknowledged, when, and by which cluster. So it can tell what a cluster must
//! have after a restore: all writes except those that a test has allowed it to lose.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use ringkeep::{BucketSettings, Error, Kind, Level, Replicas, Result, ScanOptions, Store};
use ringkeep_base::{ClusterId, Env, Epoch};
use ringkeep_ring::Topology;

use crate::clock::Stopwatch;
use crate::deployment::EVENTUAL;

/// The default bucket.
pub const STRONG: &str = "default";
/// A strong bucket with one shard.
const COLOCATED: &str = "colocated";
/// An eventual bucket with w=1.
const SINGLE: &str = "single";
/// A write with w=1 has reached all owners after this time.
const SPREAD_MS: u64 = 1_000;
/// The slots of a wheel. Half of them are filled.
const SLOTS: u64 = 8;
/// The wheel in the colocated bucket.
pub const HOT_WHEEL: Wheel = Wheel::new(COLOCATED, "hot");
const WHEELS: [Wheel; 4] = [
    Wheel::new(STRONG, "a"),
    Wheel::new(STRONG, "b"),
    Wheel::new(STRONG, "c"),
    HOT_WHEEL,
];

/// Keys in one shard. Each transaction raises their count, fills one slot and deletes another. The count determines
/// all slots, so half a transaction shows, and so does a mix of two states.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Wheel {
    bucket: &'static str,
    tag: &'static str,
}

/// The application's load.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Load {
    /// Nothing.
    Idle,
    /// Writes that outlive the loss of one member.
    #[default]
    Quorums,
    /// Writes with w=1, too.
    Everything,
}

/// The times of the stopwatch before which the archive has all writes.
#[derive(Clone, Copy, Debug)]
pub struct Reach {
    /// For strong buckets.
    pub strong_ms: u64,
    /// For eventual buckets.
    pub eventual_ms: u64,
}

/// The time of a cluster between two recoveries.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Span {
    /// The cluster.
    pub cluster: ClusterId,
    /// The epoch of the last recovery.
    pub forced: Epoch,
}

impl Span {
    /// The span to which a topology belongs.
    #[must_use]
    pub fn of(topology: &Topology) -> Self {
        Self {
            cluster: topology.cluster,
            forced: topology.forced,
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Ack {
    span: Span,
    kind: Kind,
    at_ms: u64,
}

/// A key that is put once, and deleted at most once.
#[derive(Debug)]
struct Key {
    bucket: &'static str,
    value: Bytes,
    put: Option<Ack>,
    may_be_deleted: bool,
    delete: Option<Ack>,
}

#[derive(Debug)]
struct Turn {
    count: u64,
    ack: Ack,
}

#[derive(Default, Debug)]
struct Notes {
    load: Load,
    /// The name of a key has its index.
    keys: Vec<Key>,
    turns: BTreeMap<Wheel, Vec<Turn>>,
    /// The greatest fence of each generation, between two of its recoveries.
    fences: BTreeMap<(u32, Epoch), u64>,
    /// The spans that may lose their last writes.
    losses: BTreeMap<Span, Reach>,
    /// The broken promises.
    faults: Vec<String>,
}

/// The notes of all replicas. Clones share them.
#[derive(Clone, Debug)]
pub struct Journal {
    stopwatch: Stopwatch,
    notes: Arc<Mutex<Notes>>,
}

impl Wheel {
    const fn new(bucket: &'static str, tag: &'static str) -> Self {
        Self { bucket, tag }
    }

    fn count_key(self) -> String {
        format!("{{{}}}count", self.tag)
    }

    fn slot_key(self, count: u64) -> String {
        format!("{{{}}}slot{}", self.tag, count % SLOTS)
    }
}

fn number_in(value: Option<&Bytes>) -> Result<u64> {
    let Some(value) = value else {
        return Ok(0);
    };
    let parsed = String::from_utf8_lossy(value).parse::<u64>();
    parsed.map_err(|_| Error::corrupt(format!("{value:?} is no number")))
}

fn key_name(index: usize) -> Bytes {
    Bytes::from(format!("key{index}"))
}

fn index_below(env: &Env, bound: usize) -> usize {
    usize::try_from(env.random_below(bound as u64)).expect("the bound is an index")
}

/// A value that cannot be compressed. Its size is rounded down to a multiple of eight.
#[must_use]
pub fn random_value(env: &Env, bytes: usize) -> Bytes {
    let words = (0..bytes / 8).flat_map(|_| env.random().to_le_bytes());
    Bytes::from(Vec::from_iter(words))
}

impl Notes {
    /// Whether a write must still be there.
    fn is_safe(&self, ack: Ack) -> bool {
        match (self.losses.get(&ack.span), ack.kind) {
            (None, _) => true,
            (Some(reach), Kind::Strong) => ack.at_ms < reach.strong_ms,
            (Some(reach), Kind::Eventual) => ack.at_ms < reach.eventual_ms,
        }
    }

    fn least_count(&self, wheel: Wheel) -> u64 {
        let mut turns = self.turns.get(&wheel).into_iter().flatten();
        let last = turns.rfind(|turn| self.is_safe(turn.ack));
        last.map_or(0, |turn| turn.count)
    }

    /// Compares the keys of a bucket with the writes that were acknowledged before `began_ms`.
    fn compare(&self, bucket: &str, found: &BTreeMap<Bytes, Bytes>, began_ms: u64) -> Vec<String> {
        let is_due =
            |ack: Option<Ack>| ack.is_some_and(|ack| ack.at_ms < began_ms && self.is_safe(ack));
        let mut faults = Vec::new();
        for (index, key) in self.keys.iter().enumerate() {
            if key.bucket != bucket {
                continue;
            }
            let fault = match found.get(&key_name(index)) {
                Some(value) if *value != key.value => "has a wrong value",
                Some(_) if is_due(key.delete) => "is back",
                None if is_due(key.put) && !key.may_be_deleted => "is lost",
                _ => continue,
            };
            faults.push(format!(
                "key{index} in {bucket} {fault}: put {:?}, delete {:?}",
                key.put, key.delete
            ));
        }
        faults
    }
}

impl Journal {
    pub(crate) fn new(stopwatch: &Stopwatch) -> Self {
        Self {
            stopwatch: stopwatch.clone(),
            notes: Arc::default(),
        }
    }

    /// The buckets that the application needs besides the default one.
    pub(crate) fn buckets() -> [BucketSettings; 3] {
        let three = || Replicas::Count(3);
        [
            BucketSettings::eventual(EVENTUAL, three()),
            BucketSettings {
                w: Level::Count(1),
                ..BucketSettings::eventual(SINGLE, three())
            },
            BucketSettings {
                colocated: true,
                ..BucketSettings::named(COLOCATED, three())
            },
        ]
    }

    /// Changes what all replicas do.
    pub fn set_load(&self, load: Load) {
        self.notes.lock().load = load;
    }

    /// Allows a cluster to lose the writes that it has acknowledged since these times.
    pub fn allow_loss(&self, span: Span, reach: Reach) {
        self.notes.lock().losses.insert(span, reach);
    }

    /// Everything that was written and acknowledged, with the times.
    #[must_use]
    pub fn history(&self) -> String {
        format!("{:#?}", *self.notes.lock())
    }

    fn ack(&self, store: &Store, bucket: &str) -> Option<Ack> {
        let is_eventual = [EVENTUAL, SINGLE].contains(&bucket);
        Some(Ack {
            span: Span::of(&*store.topology()?),
            kind: if is_eventual {
                Kind::Eventual
            } else {
                Kind::Strong
            },
            at_ms: self.stopwatch.elapsed_ms(),
        })
    }

    fn report(&self, fault: &str) {
        let at_ms = self.stopwatch.elapsed_ms();
        self.notes
            .lock()
            .faults
            .push(format!("at {at_ms} ms: {fault}"));
    }

    /// The application of one replica. It does not wait until its node is ready, so it would see a partial store.
    pub(crate) async fn work(self, store: Store, env: Env) {
        loop {
            env.sleep(Duration::from_millis(200 + env.random_below(1_600)))
                .await;
            let load = self.notes.lock().load;
            if load == Load::Idle {
                continue;
            }
            let wheel = WHEELS[index_below(&env, WHEELS.len())];
            let _may_fail = self.turn(&store, wheel).await;
            let _may_fail = self.put(&store, STRONG, random_value(&env, 8)).await;
            let _may_fail = self.put(&store, EVENTUAL, random_value(&env, 8)).await;
            if load == Load::Everything {
                let _may_fail = self.put(&store, SINGLE, random_value(&env, 8)).await;
            }
            if let Some((index, bucket)) = self.choose_victim(&env)
                && store.bucket(bucket).delete(key_name(index)).await.is_ok()
            {
                let ack = self.ack(&store, bucket);
                self.notes.lock().keys[index].delete = ack;
            }
            if env.random_below(4) == 0 {
                let _may_fail = self.take_lock(&store).await;
            }
        }
    }

    /// Writes a new key.
    ///
    /// # Errors
    /// Those of the put.
    pub async fn put(&self, store: &Store, bucket: &'static str, value: Bytes) -> Result<()> {
        let index = {
            let mut notes = self.notes.lock();
            notes.keys.push(Key {
                bucket,
                value: value.clone(),
                put: None,
                may_be_deleted: false,
                delete: None,
            });
            notes.keys.len() - 1
        };
        store.bucket(bucket).put(key_name(index), value).await?;
        let ack = self.ack(store, bucket);
        self.notes.lock().keys[index].put = ack;
        Ok(())
    }

    /// Chooses a key to delete. It may be one of an earlier generation.
    fn choose_victim(&self, env: &Env) -> Option<(usize, &'static str)> {
        let now_ms = self.stopwatch.elapsed_ms();
        let mut notes = self.notes.lock();
        let index = index_below(env, notes.keys.len());
        let key = &mut notes.keys[index];
        if key.may_be_deleted || key.put?.at_ms + SPREAD_MS > now_ms {
            return None;
        }
        key.may_be_deleted = true;
        Some((index, key.bucket))
    }

    /// Tries one transaction on a wheel.
    ///
    /// # Errors
    /// Those of the transaction.
    pub async fn turn(&self, store: &Store, wheel: Wheel) -> Result<()> {
        let least = self.notes.lock().least_count(wheel);
        let transaction = store.bucket(wheel.bucket).strong().begin(None)?;
        let before = transaction.get(wheel.count_key()).await?;
        let count = number_in(before.as_ref())? + 1;
        transaction.put(wheel.count_key(), count.to_string());
        transaction.put(wheel.slot_key(count), count.to_string());
        transaction.delete(wheel.slot_key(count + SLOTS / 2));
        if !transaction.commit().await? {
            return Ok(());
        }
        let Some(ack) = self.ack(store, wheel.bucket) else {
            return Ok(());
        };
        // A cluster that was succeeded does not know the turns of its successor.
        let is_given_up = self.notes.lock().losses.contains_key(&ack.span);
        if count <= least && !is_given_up {
            self.report(&format!("{wheel:?} was turned to {count} after {least}"));
        }
        let turn = Turn { count, ack };
        self.notes.lock().turns.entry(wheel).or_default().push(turn);
        Ok(())
    }

    async fn take_lock(&self, store: &Store) -> Result<()> {
        let earlier = self.notes.lock().fences.clone();
        let bucket = store.default_bucket().strong();
        let ttl = Duration::from_secs(2);
        let lock = bucket.lock("lock").ttl(ttl).wait(ttl / 10).await?;
        let fence = lock.fence().number();
        if let Some(generation) = store
            .topology()
            .map(|topology| (topology.generation, topology.forced))
        {
            if earlier.range(..=generation).any(|(_, old)| *old >= fence) {
                self.report(&format!(
                    "generation {generation:?} gave the fence {fence} after {earlier:?}"
                ));
            }
            let mut notes = self.notes.lock();
            let greatest = notes.fences.entry(generation).or_default();
            *greatest = fence.max(*greatest);
        }
        lock.release().await.map(drop)
    }

    /// Reads everything through a store. Returns the promises that were broken, now or earlier.
    ///
    /// # Errors
    /// Those of the reads.
    pub(crate) async fn check(&self, store: &Store, env: &Env) -> Result<Vec<String>> {
        let began_ms = self.stopwatch.elapsed_ms();
        let mut faults = Vec::new();
        for bucket in [STRONG, EVENTUAL, SINGLE] {
            if bucket == SINGLE {
                env.sleep(Duration::from_millis(SPREAD_MS)).await;
            }
            let found = scan_keys(store, bucket).await?;
            faults.extend(self.notes.lock().compare(bucket, &found, began_ms));
        }
        for wheel in WHEELS {
            faults.extend(self.check_wheel(store, wheel).await?);
        }
        let notes = self.notes.lock();
        faults.extend(notes.faults.iter().cloned());
        let mut puts = notes.keys.iter().filter_map(|key| key.put);
        if !puts.any(|ack| notes.is_safe(ack)) {
            faults.push("no write had to be there".to_owned());
        }
        if !faults.is_empty() {
            faults.insert(0, format!("allowed losses: {:?}", notes.losses));
        }
        Ok(faults)
    }

    /// The keys that a store lacks, although their puts were acknowledged between two times of the stopwatch.
    ///
    /// # Errors
    /// Those of the reads.
    pub(crate) async fn missing(
        &self,
        store: &Store,
        acked_ms: Range<u64>,
    ) -> Result<BTreeSet<Bytes>> {
        let mut missing = BTreeSet::new();
        for (index, key) in self.notes.lock().keys.iter().enumerate() {
            if key.put.is_some_and(|ack| acked_ms.contains(&ack.at_ms)) {
                missing.insert((index, key_name(index)));
            }
        }
        for bucket in [STRONG, EVENTUAL, SINGLE] {
            let found = scan_keys(store, bucket).await?;
            missing.retain(|(_, name)| !found.contains_key(name));
        }
        let notes = self.notes.lock();
        missing.retain(|(index, _)| !notes.keys[*index].may_be_deleted);
        Ok(missing.into_iter().map(|(_, name)| name).collect())
    }

    async fn check_wheel(&self, store: &Store, wheel: Wheel) -> Result<Option<String>> {
        let least = self.notes.lock().least_count(wheel);
        let bucket = store.bucket(wheel.bucket).strong();
        let read = bucket.transaction(async |transaction| {
            let count = number_in(transaction.get(wheel.count_key()).await?.as_ref())?;
            let mut slots = BTreeMap::new();
            for slot in 0..SLOTS {
                if let Some(value) = transaction.get(wheel.slot_key(slot)).await? {
                    slots.insert(slot, number_in(Some(&value))?);
                }
            }
            Ok((count, slots))
        });
        let (count, slots): (u64, BTreeMap<u64, u64>) = read.await?;
        let last_turns = count.saturating_sub(SLOTS / 2) + 1..=count;
        let expected: BTreeMap<u64, u64> = last_turns.map(|turn| (turn % SLOTS, turn)).collect();
        let is_wrong = count < least || slots != expected;
        Ok(is_wrong.then(|| {
            format!("{wheel:?} has the count {count} (at least {least}) and the slots {slots:?}")
        }))
    }
}

async fn scan_keys(store: &Store, bucket: &str) -> Result<BTreeMap<Bytes, Bytes>> {
    let mut scan = store.bucket(bucket).scan(ScanOptions {
        prefix: "key".into(),
        ..ScanOptions::default()
    });
    let mut found = BTreeMap::new();
    while let Some(item) = scan.next().await? {
        if let Some(value) = item.entry.value()? {
            found.insert(item.key.clone(), value.bytes.clone());
        }
    }
    Ok(found)
}
