//! Merkle trees follow writes, are built while writes continue, and survive a clean shutdown.

use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;

use crate::replica::{Basis, Limits, Mint, Replica};
use ringkeep_base::env::{Env, SystemClock};
use ringkeep_base::hlc::Hlc;
use ringkeep_base::ids::{BucketId, NodeNumber, PartitionId, Time};
use ringkeep_base::settings::{Durability, Settings};
use ringkeep_causality::Payload;
use ringkeep_storage::{MemoryDisk, MemoryEngine};

const PARTITION: PartitionId = PartitionId(0);

/// Opens a node's replica over a disk, with a ring of one partition.
fn open(disk: &MemoryDisk, number: u32) -> Replica {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    let env = Env::new(
        runtime.handle().clone(),
        Arc::new(SystemClock),
        1,
        String::new(),
    );
    let hlc = Arc::new(Hlc::above(Time(0)));
    hlc.extend(Time(u64::MAX >> 2));
    let engine = Arc::new(MemoryEngine::open(disk, Durability::Sync).unwrap());
    Replica::open(
        engine,
        env,
        hlc,
        NodeNumber(number),
        1,
        Limits::of(&Settings::default()),
    )
    .unwrap()
}

fn put(replica: &Replica, bucket: u32, key: &str, value: &str) -> Bytes {
    let mint = Mint {
        copy: PARTITION.into(),
        bucket: BucketId(bucket),
        key: Bytes::copy_from_slice(key.as_bytes()),
        payload: Payload::Value(Bytes::copy_from_slice(value.as_bytes())),
        expires: None,
        basis: Basis::Stored,
        floor: Time(0),
        is_restoring: false,
    };
    replica.mint(&mint).unwrap().record
}

fn root(replica: &Replica) -> Option<u128> {
    replica.trees.root(PARTITION, |_| true)
}

fn build(replica: &Replica) {
    while replica.build_trees(PARTITION).unwrap().is_some() {}
}

/// The root after a rebuild.
fn counted(replica: &Replica) -> Option<u128> {
    replica.trees.doubt(PARTITION);
    assert_eq!(root(replica), None);
    build(replica);
    root(replica)
}

#[test]
fn trees_follow_what_is_minted_and_what_is_merged() {
    let ours = open(&MemoryDisk::new(), 1);
    let theirs = open(&MemoryDisk::new(), 2);
    assert_eq!((root(&ours), root(&theirs)), (Some(0), Some(0)));
    for number in 0..100 {
        let key = format!("key:{}", number % 70);
        let record = put(&ours, number % 3, &key, &number.to_string());
        assert_ne!(root(&ours), root(&theirs));
        theirs
            .merge(
                PARTITION,
                BucketId(number % 3),
                key.as_bytes(),
                &record,
                theirs.clock.now(),
            )
            .unwrap();
        assert_eq!(root(&ours), root(&theirs));
    }
    let follows = root(&ours);
    assert_eq!(follows, counted(&ours));
    assert_eq!(follows, counted(&theirs));
    // Only shared buckets are compared.
    let some = |replica: &Replica| replica.trees.root(PARTITION, |bucket| bucket.0 > 0);
    assert_eq!(some(&ours), some(&theirs));
    assert_ne!(some(&ours), follows);
}

#[test]
fn a_clean_end_keeps_the_trees_and_another_end_does_not() {
    let disk = MemoryDisk::new();
    let first = open(&disk, 1);
    (0..2_000).for_each(|number| drop(put(&first, 1, &format!("key:{number}"), "value")));
    let before = root(&first);
    first.trees.store(first.engine().as_ref()).unwrap();
    let late = Mint {
        copy: PARTITION.into(),
        bucket: BucketId(1),
        key: Bytes::from_static(b"late"),
        payload: Payload::Tombstone,
        expires: None,
        basis: Basis::Stored,
        floor: Time(0),
        is_restoring: false,
    };
    assert!(
        first.mint(&late).is_err(),
        "a write that the stored trees would miss must be refused"
    );
    first.engine().close().unwrap();
    disk.kill();
    let second = open(&disk, 1);
    assert_eq!(root(&second), before);
    assert!(before.is_some() && before != Some(0));
    // A start deletes the stored trees, and a killed node stores none.
    put(&second, 1, "key:0", "another");
    disk.kill();
    let third = open(&disk, 1);
    assert_eq!(
        (root(&third), third.trees.wanted()),
        (None, vec![PARTITION])
    );
    build(&third);
    assert!(
        third.trees.wanted().is_empty() && root(&third).is_some_and(|root| Some(root) != before)
    );
}

#[test]
fn a_tree_that_is_too_small_is_rebuilt_with_more_leaves() {
    let replica = open(&MemoryDisk::new(), 1);
    let mut number = 0;
    while replica.trees.wanted().is_empty() {
        put(&replica, 1, &format!("key:{number}"), "value");
        number += 1;
    }
    let bits = |replica: &Replica| replica.trees.summaries(PARTITION, |_| true).unwrap()[0].bits;
    let before = bits(&replica);
    let sum = root(&replica);
    assert!(sum.is_some());
    build(&replica);
    assert!(bits(&replica) > before && replica.trees.wanted().is_empty());
    assert_eq!(root(&replica), sum);
}

proptest! {
    #![proptest_config(ringkeep_fuzzing::cases(24))]

    /// Writes happen before, between and after the steps of a build, in buckets before and behind the scan.
    #[test]
    fn writes_during_a_tree_build_are_counted_once(
        writes in proptest::collection::vec((0..4_u32, 0..900_u32, any::<bool>()), 1..700)
    ) {
        let replica = open(&MemoryDisk::new(), 1);
        for number in 0..1_500 {
            put(&replica, 1 + number % 2, &format!("key:{:04}", number % 900), "first");
        }
        replica.trees.doubt(PARTITION);
        let mut done = false;
        for (bucket, number, step) in writes {
            put(&replica, bucket, &format!("key:{number:04}"), "second");
            if step && !done {
                done = replica.build_trees(PARTITION).unwrap().is_none();
            }
        }
        if !done {
            build(&replica);
        }
        let followed = root(&replica);
        prop_assert!(followed.is_some());
        prop_assert_eq!(followed, counted(&replica));
    }
}
