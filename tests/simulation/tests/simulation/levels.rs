//! Tests the guarantees of each consistency level while owners are unreachable, and those of a sloppy write
//! whose only owner is lost.

use std::collections::BTreeSet;
use std::time::Duration;

use ringkeep::{Bucket, ErrorKind};
use ringkeep_base::ids::{BucketId, NodeNumber};
use ringkeep_base::settings::Durability;
use ringkeep_ring::{BucketSettings, Consistency, Replicas};
use ringkeep_simulation::cluster::Plan;
use ringkeep_simulation::faults::Fault;
use ringkeep_simulation::history::{Key, Space};
use ringkeep_simulation::{World, scenes};

fn in_a_ring_of_three(scene: impl AsyncFnOnce(&World)) {
    scenes::play(Plan::new(1, 3, Durability::Interval), scene);
}

fn bucket(world: &World, machine: u32) -> Bucket {
    world.cluster.node(machine).bucket(Space::Registers.name())
}

async fn put(
    world: &World,
    machine: u32,
    value: &'static str,
    level: Consistency,
) -> Option<ErrorKind> {
    let result = bucket(world, machine)
        .put("key", value)
        .consistency(level)
        .await;
    result.err().map(|error| error.kind())
}

async fn get(world: &World, machine: u32, level: Consistency) -> Result<Option<String>, ErrorKind> {
    let result = bucket(world, machine).get("key").consistency(level).await;
    let text = |value: bytes::Bytes| String::from_utf8_lossy(&value).into_owned();
    result
        .map(|value| value.map(text))
        .map_err(|error| error.kind())
}

fn some(value: &str) -> Result<Option<String>, ErrorKind> {
    Ok(Some(value.to_owned()))
}

#[test]
fn at_level_one_an_owner_alone_answers_and_all_have_it_in_the_end() {
    in_a_ring_of_three(async |world| {
        world.cluster.apply(&Fault::Isolate { node: 0 });
        assert_eq!(put(world, 0, "alone", Consistency::One).await, None);
        assert_eq!(get(world, 0, Consistency::One).await, some("alone"));
        // Level `one` does not guarantee that other owners see the write yet.
        assert_eq!(get(world, 1, Consistency::One).await, Ok(None));
        assert!(get(world, 0, Consistency::Quorum).await.is_err());
        world.cluster.apply(&Fault::Heal);
        while !world.cluster.settled() {
            world.env.sleep(Duration::from_millis(100)).await;
        }
        for machine in world.cluster.numbers() {
            assert_eq!(get(world, machine, Consistency::One).await, some("alone"));
        }
    });
}

#[test]
fn quorum_reads_see_all_acknowledged_writes_while_one_owner_is_away() {
    in_a_ring_of_three(async |world| {
        for (away, value) in [(0, "one"), (1, "two"), (2, "three")] {
            let (writer, reader) = ((away + 1) % 3, (away + 2) % 3);
            world.cluster.apply(&Fault::Isolate { node: away });
            assert_eq!(put(world, writer, value, Consistency::Quorum).await, None);
            assert_eq!(get(world, reader, Consistency::Quorum).await, some(value));
            world.cluster.apply(&Fault::Heal);
            // The owner that returns has not been repaired yet, but now takes part in reads again.
            assert_eq!(get(world, reader, Consistency::Quorum).await, some(value));
        }
    });
}

#[test]
fn at_level_all_every_owner_has_it_and_none_may_be_away() {
    in_a_ring_of_three(async |world| {
        assert_eq!(put(world, 0, "everywhere", Consistency::All).await, None);
        world.cluster.apply(&Fault::Split {
            groups: vec![0, 1, 2],
        });
        for machine in world.cluster.numbers() {
            assert_eq!(
                get(world, machine, Consistency::One).await,
                some("everywhere")
            );
        }
        world.cluster.apply(&Fault::Heal);
        world.cluster.apply(&Fault::Isolate { node: 2 });
        assert!(
            put(world, 0, "not everywhere", Consistency::All)
                .await
                .is_some()
        );
        assert!(get(world, 0, Consistency::All).await.is_err());
    });
}

#[test]
fn owners_read_and_written_that_overlap_see_what_was_acknowledged() {
    in_a_ring_of_three(async |world| {
        world.cluster.apply(&Fault::Isolate { node: 0 });
        let result = bucket(world, 0).put("key", "at one").w(1).await;
        assert!(result.is_ok(), "{result:?}");
        world.cluster.apply(&Fault::Heal);
        // Only one owner holds the write. A read from all three finds it through any node.
        let result = bucket(world, 2)
            .get("key")
            .r(3)
            .await
            .map_err(|error| error.kind());
        assert_eq!(result.map(|value| value.is_some()), Ok(true));
    });
}

#[test]
fn a_read_fails_with_the_reason_if_the_merged_value_cannot_be_stored() {
    in_a_ring_of_three(async |world| {
        world.cluster.apply(&Fault::Isolate { node: 0 });
        bucket(world, 0)
            .put("key", "at one")
            .w(1)
            .await
            .expect("one owner is enough");
        world.cluster.fill(1, true);
        world.cluster.fill(2, true);
        world.cluster.apply(&Fault::Heal);
        let error = bucket(world, 0)
            .get("key")
            .await
            .expect_err("only one owner can store the value");
        assert!(
            error.message().contains("stored on 1 of the 2 owners"),
            "{error}"
        );
    });
}

/// Machines that hold a copy of a key.
fn holders(world: &World, key: Key) -> BTreeSet<u32> {
    scenes::held(world, key)
        .into_iter()
        .map(|(machine, _)| machine)
        .collect()
}

#[test]
fn a_sloppy_read_waits_for_an_owner_that_is_briefly_slow() {
    in_a_ring_of_three(async |world| {
        let node = world.cluster.node(0);
        let single = BucketSettings::eventual("single", Replicas::Count(1));
        node.create_bucket(single).await.unwrap();
        let single = node.bucket("single");
        let keys = Vec::from_iter((0..32).map(|number| format!("k{number}")));
        for key in &keys {
            single.put(key.clone(), "value").await.unwrap();
        }
        for key in keys {
            world.cluster.apply(&Fault::Pause { node: 1 });
            let resume = async {
                world.env.sleep(Duration::from_millis(150)).await;
                world.cluster.apply(&Fault::Resume { node: 1 });
            };
            let read = async { single.get(key).sloppy(true).await };
            let (read, ()) = tokio::join!(read, resume);
            assert!(read.unwrap().is_some());
            world.env.sleep(Duration::from_secs(1)).await;
        }
    });
}

#[test]
fn a_sloppy_write_outlives_the_disk_of_the_only_owner_that_took_it() {
    World::run(Plan::new(1, 4, Durability::Sync), async |world| {
        scenes::start_cluster(&world).await;
        let key = Key {
            space: Space::Registers,
            number: 0,
        };
        let (owners, fallbacks) = world.replicas(key);
        let [taker, one, other, fallback] = [owners, fallbacks].concat()[..] else {
            panic!("three of four machines are owners")
        };
        for node in [one, other] {
            world.cluster.apply(&Fault::Kill { node });
        }
        // Longer than failure detection takes.
        world.env.sleep(Duration::from_secs(5)).await;
        let result = bucket(&world, taker)
            .put("k0", "kept")
            .sloppy(true)
            .w(2)
            .await;
        let receipt = result.expect("an owner and a fallback are up");
        assert_eq!((receipt.owners(), receipt.fallbacks()), (1, 1));
        // The fallback has handed the write to this owner by now, but must still keep it for the others.
        world.env.sleep(Duration::from_secs(1)).await;
        world.cluster.apply(&Fault::Wipe { node: taker });
        assert_eq!(holders(&world, key), BTreeSet::from([fallback]));
        for node in [one, other] {
            world.cluster.apply(&Fault::Restart { node });
        }
        world.cluster.apply(&Fault::Replace { node: taker });
        world.settle().await;
        // Checked before any read, because read repair could fix an owner.
        assert_eq!(holders(&world, key), BTreeSet::from([taker, one, other]));
        for machine in world.cluster.numbers() {
            let read = bucket(&world, machine)
                .get("k0")
                .await
                .expect("all owners are up");
            assert_eq!(read.as_deref(), Some(&b"kept"[..]), "m{machine}");
        }
    });
}

/// Runs `body` in a cluster of five with a bucket that all members own. Three members have acknowledged a
/// write, but two of them lost it in a power failure and were restarted.
fn with_two_of_five_copies_incomplete(
    cuts: &[Fault],
    body: impl AsyncFnOnce(&World, Bucket, String),
) {
    World::run(Plan::new(1, 5, Durability::Interval), async |world| {
        world.start().await.expect("no fault is active");
        let node = world.cluster.node(0);
        node.create_bucket(BucketSettings::eventual("five", Replicas::Count(5)))
            .await
            .expect("all members are up");
        let five = |machine| world.cluster.node(machine).bucket("five");
        five(0).put("first", "").await.expect("no fault is active");
        // Copies become complete for all buckets at once, so buckets with three replicas must not need the
        // last machine.
        let topology = node.topology().expect("the node is a member");
        let id = topology.bucket_named("five").expect("the bucket exists").id;
        let default = topology
            .buckets
            .get(&BucketId(0))
            .expect("every cluster has a default bucket");
        let without_last = |key: &String| {
            let three = topology.owners(topology.partition_of(id, key.as_bytes()), default);
            !three.contains(&NodeNumber(5))
        };
        let key = (0..)
            .map(|number| format!("key{number}"))
            .find(without_last)
            .expect("one of the keys matches");
        world.env.sleep(Duration::from_secs(2)).await;
        for node in [3, 4] {
            world.cluster.apply(&Fault::Isolate { node });
        }
        five(0)
            .put(key.clone(), "value")
            .await
            .expect("three of five owners are up");
        for node in [0, 1] {
            world.cluster.apply(&Fault::Crash { node, random: 0 });
        }
        world.cluster.apply(&Fault::Heal);
        cuts.iter().for_each(|cut| world.cluster.apply(cut));
        for node in [0, 1] {
            world.cluster.apply(&Fault::Restart { node });
        }
        world.env.sleep(Duration::from_secs(10)).await;
        body(&world, five(3), key).await;
    });
}

#[test]
fn incomplete_replicas_do_not_confirm_each_other() {
    with_two_of_five_copies_incomplete(
        &[Fault::Isolate { node: 2 }],
        async |world, bucket, key| {
            let read = bucket.get(key.clone()).await;
            assert!(
                read.is_err(),
                "the only owner with the value is unreachable: {read:?}"
            );
            world.cluster.apply(&Fault::Heal);
            world.env.sleep(Duration::from_secs(10)).await;
            assert_eq!(
                bucket.get(key.clone()).await.unwrap().as_deref(),
                Some(&b"value"[..])
            );
        },
    );
}

#[test]
fn a_repaired_replica_can_complete_another_one() {
    // Machine 0 cannot reach the last one, but machine 1 can. Machine 0 therefore completes its copy with the
    // help of machine 1.
    let cuts = [Fault::Cut { from: 0, to: 4 }, Fault::Cut { from: 4, to: 0 }];
    with_two_of_five_copies_incomplete(&cuts, async |world, bucket, key| {
        world.cluster.apply(&Fault::Split {
            groups: vec![0, 0, 1, 0, 1],
        });
        assert_eq!(
            bucket.get(key.clone()).await.unwrap().as_deref(),
            Some(&b"value"[..])
        );
    });
}
