//! An archive that applies the pages ends up equal to the copy, and a listing that could be short fails.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use proptest::prelude::*;

use super::pages::PAGE_BYTES;
use crate::replica::store::Target;
use crate::replica::{Basis, CopyId, Limits, Mint, PageQuery, Replica};
use ringkeep_base::env::{Env, SystemClock};
use ringkeep_base::error::Result;
use ringkeep_base::hlc::Hlc;
use ringkeep_base::ids::{Actor, BucketId, ClusterId, Dot, NodeNumber, PartitionId, Time};
use ringkeep_base::settings::{Durability, Settings};
use ringkeep_causality::{Payload, Record, Sibling, decode, encode, encoding};
use ringkeep_ring::shard::ShardId;
use ringkeep_ring::{BucketSettings, Member, Replicas, Topology};
use ringkeep_storage::{MemoryDisk, MemoryEngine};
use ringkeep_wire::control::{CHANGES_PAGE_ITEMS_MAX, ChangesPage, CopyChanges, PolledCopies};

const PARTITION: PartitionId = PartitionId(0);
const BUCKET: BucketId = BucketId(0);
const SHARD: ShardId = ShardId {
    partition: PARTITION,
    bucket: BUCKET,
};
/// The only member of the topology.
const OWNER: NodeNumber = NodeNumber(1);
const ROOMY_BYTES: u64 = 1 << 20;
/// Room for three short keys.
const TIGHT_BYTES: u64 = 300;

/// A replica with one shard, and a model of its archive.
struct World {
    replica: Replica,
    topology: Topology,
    marks: BTreeMap<ShardId, Vec<u128>>,
    archive: BTreeMap<Bytes, Bytes>,
}

fn key(number: usize) -> Bytes {
    format!("key:{number:05}").into()
}

impl World {
    fn new(number: NodeNumber, unarchived_bytes_max: u64) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let clock = Arc::new(SystemClock);
        let env = Env::new(runtime.handle().clone(), clock, 1, String::new());
        let hlc = Arc::new(Hlc::above(Time(0)));
        hlc.extend(Time(u64::MAX >> 2));
        let engine = Arc::new(MemoryEngine::open(&MemoryDisk::new(), Durability::Sync).unwrap());
        let limits = Limits {
            unarchived_bytes_max,
            ..Limits::of(&Settings::default())
        };
        let bucket = BucketSettings::eventual("default", Replicas::Count(1));
        let members = vec![Member::named("node")];
        Self {
            replica: Replica::open(engine, env, hlc, number, 1, limits).unwrap(),
            topology: Topology::found(ClusterId([1; 16]), [2; 16], 1, bucket, members, true)
                .unwrap(),
            marks: BTreeMap::new(),
            archive: BTreeMap::new(),
        }
    }

    /// An owner that has been polled once.
    fn polled(unarchived_bytes_max: u64) -> Self {
        let world = Self::new(OWNER, unarchived_bytes_max);
        assert_eq!(world.poll(), PolledCopies::default());
        world
    }

    fn write(&self, copy: CopyId, number: usize, payload: Payload) {
        let mint = Mint {
            copy,
            bucket: BUCKET,
            key: key(number),
            payload,
            expires: None,
            basis: Basis::Stored,
            floor: Time(0),
            is_restoring: false,
        };
        self.replica.mint(&mint).unwrap();
    }

    fn put(&self, number: usize, bytes: usize) {
        let payload = Payload::Value(vec![7; bytes].into());
        self.write(PARTITION.into(), number, payload);
    }

    /// Receives a write of another owner for two neighbouring keys, as repair sends them.
    fn receive(&self, number: usize, time: u64) {
        let record = encode(&Record::first(Sibling {
            dot: Dot {
                time: Time(time),
                actor: Actor::default(),
            },
            payload: Payload::Value(Bytes::from("sent")),
            expires: None,
        }));
        let records = [(key(number), record.clone()), (key(number + 1), record)];
        let replica = &self.replica;
        let now = replica.clock.now();
        for index in replica.ingest(PARTITION, BUCKET, &records, now).unwrap() {
            let (key, record) = &records[index];
            replica.merge(PARTITION, BUCKET, key, record, now).unwrap();
        }
    }

    /// Deletes a key, and removes its tombstone as `Replica::collect` does after its wait.
    fn collect(&self, number: usize) {
        let copy = PARTITION.into();
        self.write(copy, number, Payload::Tombstone);
        let key = key(number);
        let before = self.replica.read(copy, BUCKET, &key).unwrap();
        let open = self.replica.open_copy(copy).unwrap();
        let target = Target {
            copy,
            bucket: BUCKET,
            key: &key,
        };
        self.replica
            .write(&open, target, before.as_ref(), None)
            .unwrap();
    }

    fn build_trees(&self) {
        while self.replica.build_trees(PARTITION).unwrap().is_some() {}
    }

    fn poll(&self) -> PolledCopies {
        let poll = self
            .replica
            .poll_changes(&self.topology, &self.marks, |_| true);
        poll.now_or_never().unwrap()
    }

    fn pages(&self, since: Option<u128>) -> Vec<ChangesPage> {
        all_pages(|after| self.replica.changes_page(SHARD, since, after))
    }

    fn upload(&mut self, changes: CopyChanges) {
        if changes.since.is_none() {
            self.archive.clear();
        }
        for item in self
            .pages(changes.since)
            .into_iter()
            .flat_map(|page| page.items)
        {
            if item.was_removed {
                self.archive.remove(&item.key);
            }
            let Some(record) = item.record else { continue };
            let merged = encoding::merge(self.archive.get(&item.key), &record).unwrap();
            if let Some(merged) = merged.changed {
                self.archive.insert(item.key, merged);
            }
        }
        self.marks.insert(SHARD, vec![changes.root]);
    }

    /// Polls and uploads. Returns what the poll has listed.
    fn archive(&mut self) -> Option<CopyChanges> {
        let changes = self.poll().changed.pop()?;
        self.upload(changes);
        Some(changes)
    }

    fn records(&self) -> BTreeMap<Bytes, Bytes> {
        let query = PageQuery::of(PARTITION, None, 10_000, 100 << 20);
        let items = self.replica.page(&query).unwrap().items.into_iter();
        items.map(|item| (item.key, item.record)).collect()
    }

    fn is_interrupted(&self, since: Option<u128>, after: Option<&Bytes>) -> bool {
        let page = self.replica.changes_page(SHARD, since, after);
        page.is_err_and(|error| error.kind().retryable())
    }
}

fn all_pages(read: impl Fn(Option<&Bytes>) -> Result<ChangesPage>) -> Vec<ChangesPage> {
    let mut pages = vec![read(None).unwrap()];
    while let Some(page) = pages.last().filter(|page| page.more) {
        let next = read(Some(&page.items.last().unwrap().key)).unwrap();
        pages.push(next);
    }
    pages
}

fn keys_of(pages: &[ChangesPage]) -> Vec<Bytes> {
    let items = pages.iter().flat_map(|page| &page.items);
    items.map(|item| item.key.clone()).collect()
}

#[test]
fn only_the_keys_since_the_archived_root_are_listed() {
    let mut world = World::new(OWNER, ROOMY_BYTES);
    world.put(0, 1);
    let first = world.archive().unwrap();
    assert_eq!(first.since, None, "nothing is tracked before a poll");
    assert_eq!(world.archive(), None);

    // These polls are not archived, so their keys add up.
    for number in 1..=3 {
        world.put(number, 1);
        assert_eq!(world.poll().changed[0].since, Some(first.root));
    }
    let second = world.archive().unwrap();
    assert_eq!(keys_of(&world.pages(second.since)), [1, 2, 3].map(key));

    world.put(2, 1);
    assert_eq!(world.archive().unwrap().since, Some(second.root));
    assert_eq!(keys_of(&world.pages(Some(second.root))), [key(2)]);
    assert!(world.is_interrupted(Some(first.root), None));
}

#[test]
fn a_collected_key_leaves_the_archive_although_the_root_is_archived() {
    let mut world = World::polled(ROOMY_BYTES);
    world.put(0, 1);
    let changes = world.poll().changed[0];
    assert_eq!(changes.since, Some(0));
    world.put(1, 1);
    world.upload(changes);
    assert!(world.archive.contains_key(&key(1)));
    world.collect(1);
    assert_eq!(world.archive().unwrap().root, changes.root);
    assert_eq!(world.archive, world.records());
    assert_eq!(world.archive(), None);
}

#[test]
fn a_shard_gives_up_beyond_the_budget_and_returns_its_memory() {
    let mut world = World::polled(TIGHT_BYTES);
    for _ in 0..3 {
        (0..4).for_each(|number| world.put(number, 1));
        assert_eq!(world.archive().unwrap().since, None);
        // A key counts once, however often it is written.
        (0..30).for_each(|number| world.put(number % 3, 1));
        assert!(world.archive().unwrap().since.is_some());
        assert_eq!(world.archive(), None);
    }
}

#[test]
fn pages_are_bounded_and_a_large_record_is_alone() {
    let world = World::polled(ROOMY_BYTES);
    let count = CHANGES_PAGE_ITEMS_MAX + 20;
    for number in 0..count {
        let bytes = match number {
            3 => PAGE_BYTES + 1,
            0..10 => 200 << 10,
            _ => 1,
        };
        world.put(number, bytes);
    }
    assert_eq!(world.poll().changed[0].since, Some(0));
    for since in [Some(0), None] {
        let pages = world.pages(since);
        assert_eq!(keys_of(&pages), Vec::from_iter((0..count).map(key)));
        for page in pages {
            let records = page.items.iter().filter_map(|item| item.record.as_ref());
            let bytes: usize = records.map(Bytes::len).sum();
            assert!(bytes <= PAGE_BYTES || page.items.len() == 1);
            assert!(page.items.len() <= CHANGES_PAGE_ITEMS_MAX);
        }
    }
}

#[test]
fn a_listing_fails_if_its_copy_loses_records() {
    let losses: [fn(&World); 4] = [
        |world| world.replica.trees.doubt(PARTITION),
        |world| world.replica.drop_copy(PARTITION, || true).unwrap(),
        |world| {
            world.replica.drop_copy(PARTITION, || true).unwrap();
            world.put(1, 1);
        },
        |world| {
            world.replica.renumber(PARTITION).unwrap();
            world.replica.forget(PARTITION, BUCKET, None).unwrap();
        },
    ];
    for lose in losses {
        for since in [Some(0), None] {
            let world = World::polled(ROOMY_BYTES);
            (0..2).for_each(|number| world.put(number, PAGE_BYTES));
            world.poll();
            assert!(world.replica.changes_page(SHARD, since, None).unwrap().more);
            lose(&world);
            assert!(world.is_interrupted(since, Some(&key(0))));
            assert!(world.is_interrupted(since, None));
            let polled = world.poll();
            assert!(polled.changed.iter().all(|copy| copy.since.is_none()));
            assert!(world.is_interrupted(since, Some(&key(0))));
            assert!(!world.is_interrupted(None, None));
        }
    }
}

#[test]
fn a_recovering_copy_without_trees_is_reported_and_can_be_read() {
    let world = World::polled(ROOMY_BYTES);
    world.put(0, 1);
    world.replica.renew_copies([PARTITION], true).unwrap();
    world.replica.trees.doubt(PARTITION);
    let expected = PolledCopies {
        changed: Vec::new(),
        unsure: vec![PARTITION],
        incomplete: vec![PARTITION],
    };
    assert_eq!(world.poll(), expected);
    world.build_trees();
    assert_eq!(keys_of(&world.pages(None)), [key(0)]);
    world.replica.trees.doubt(PARTITION);
    world.poll();
    assert_eq!(keys_of(&world.pages(None)), [key(0)]);
}

#[test]
fn sloppy_writes_and_leftover_records_are_listed_together() {
    let value = || Payload::Value(vec![7; 100 << 10].into());
    let fallback = CopyId::fallback(PARTITION);
    let pages_of = |world: &World| {
        all_pages(|after| world.replica.fallback_page(&world.topology, SHARD, after))
    };
    let shards_of = |world: &World| world.replica.fallback_shards(&world.topology).unwrap();

    let owner = World::new(OWNER, ROOMY_BYTES);
    owner.put(0, 1);
    assert!(shards_of(&owner).is_empty());
    owner.write(fallback, 1, value());
    assert_eq!(shards_of(&owner), [SHARD]);
    assert_eq!(keys_of(&pages_of(&owner)), [key(1)]);

    let other = World::new(NodeNumber(2), ROOMY_BYTES);
    (10..30).for_each(|number| other.put(number, 1));
    other.replica.trees.doubt(PARTITION);
    assert_eq!(shards_of(&other), [SHARD]);
    (0..=10).for_each(|number| other.write(fallback, number, value()));
    let pages = pages_of(&other);
    assert_eq!(keys_of(&pages), Vec::from_iter((0..30).map(key)));
    let both = pages.iter().flat_map(|page| &page.items).nth(10).unwrap();
    assert_eq!(decode(both.record.as_ref().unwrap()).unwrap().values(), 2);
    assert_eq!(other.poll(), PolledCopies::default());
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Put(usize),
    Delete(usize),
    Receive(usize),
    Collect(usize),
    /// Polls without an upload.
    Poll,
    /// Uploads what the last poll has listed.
    Upload,
    Archive,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let number = || 0..6_usize;
    let step = prop_oneof![
        number().prop_map(Step::Put),
        number().prop_map(Step::Delete),
        number().prop_map(Step::Receive),
        number().prop_map(Step::Collect),
        Just(Step::Poll),
        Just(Step::Upload),
        Just(Step::Archive),
    ];
    proptest::collection::vec(step, 1..80)
}

proptest! {
    #![proptest_config(ringkeep_fuzzing::cases(128))]

    #[test]
    fn an_archive_that_applies_the_pages_equals_the_copy(steps in steps(), is_tight: bool) {
        let mut world = World::polled(if is_tight { TIGHT_BYTES } else { ROOMY_BYTES });
        // Never collected, so that the root does not return to an earlier one by chance.
        let counter = 99;
        let mut listed = None;
        for (time, step) in (1..).zip(steps.into_iter().chain([Step::Archive])) {
            match step {
                Step::Put(number) => world.put(number, 1),
                Step::Delete(number) => world.write(PARTITION.into(), number, Payload::Tombstone),
                Step::Receive(number) => world.receive(number, time),
                Step::Collect(number) => {
                    world.collect(number);
                    world.put(counter, 1);
                }
                Step::Poll => listed = world.poll().changed.pop(),
                Step::Upload => {
                    let Some(changes) = listed.take() else { continue };
                    if world.is_interrupted(changes.since, None) {
                        prop_assert!(is_tight);
                    } else {
                        world.upload(changes);
                    }
                }
                Step::Archive => {
                    listed = None;
                    let changes = world.archive();
                    prop_assert!(is_tight || changes.is_none_or(|changes| changes.since.is_some()));
                    prop_assert_eq!(&world.archive, &world.records());
                }
            }
        }
        prop_assert_eq!(world.archive(), None);
    }
}
