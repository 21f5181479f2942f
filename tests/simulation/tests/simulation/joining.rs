//! Tests of new members: they count as up immediately, keep what they have copied across restarts, and also
//! receive writes that only an absent owner holds.

use std::collections::BTreeSet;
use std::time::Duration;

use ringkeep::{AdminOperation, BucketChanges, Consistency, Replicas};
use ringkeep_base::BucketId;
use ringkeep_base::settings::Durability;
use ringkeep_ring::{Stage, Topology};
use ringkeep_simulation::cluster::Plan;
use ringkeep_simulation::faults::Fault;
use ringkeep_simulation::history::Space;
use ringkeep_simulation::workload::Action;
use ringkeep_simulation::{World, scenes};
use ringkeep_storage::Engine;
use ringkeep_storage::key::{DATA, split_data_key};

use super::strong::{create, key_of, owners};

const KEYS: usize = 40;
/// The machine whose member leaves and is replaced by a new one.
const MACHINE: u32 = 3;

fn key(number: usize) -> String {
    format!("key{number}")
}

/// Keys that the machine's member owns but does not hold.
fn missing(world: &World, topology: &Topology) -> Vec<String> {
    let (Some(node), Some(engine)) = (world.cluster.live(MACHINE), world.cluster.engine(MACHINE))
    else {
        return Vec::new();
    };
    let Some(me) = topology.member_with_id(&node.id()) else {
        return Vec::new();
    };
    let stored = engine
        .scan(&[DATA], &[DATA + 1], usize::MAX, usize::MAX)
        .expect("memory can be read")
        .items;
    let held: BTreeSet<_> = stored
        .iter()
        .map(|(key, _)| split_data_key(key).expect("a node wrote it").key)
        .collect();
    let settings = topology
        .buckets
        .get(&BucketId(0))
        .expect("every cluster has a default bucket");
    let owned = |key: &String| {
        let partition = topology.partition_of(settings.id, key.as_bytes());
        topology.moves.get(&partition) != Some(&Stage::Joint)
            && topology.owners(partition, settings).contains(&me.number)
    };
    (0..KEYS)
        .map(key)
        .filter(|key| owned(key) && !held.contains(key.as_bytes()))
        .collect()
}

/// Restarts a new member this long after it joined. Returns all keys that it lacked at any time although it
/// owned them.
async fn restarted_after(world: &World, pause: Duration) -> Vec<String> {
    world.cluster.start_all().await.expect("no fault is active");
    let first = world.cluster.node(0);
    for number in 0..KEYS {
        first
            .default_bucket()
            .put(key(number), "value")
            .w(3)
            .await
            .expect("all members are up");
    }
    world.settle().await;
    let former = world.cluster.node(MACHINE).id();
    let delay = Fault::Links {
        delay_ms: 20,
        jitter_ms: 0,
        lost_per_million: 0,
        reorder: false,
    };
    world.cluster.apply(&delay);
    world.cluster.apply(&Fault::Leave { node: MACHINE });
    let moving = || {
        let node = world
            .cluster
            .live(MACHINE)
            .filter(|node| node.id() != former)?;
        node.topology()
            .filter(|topology| topology.moves.values().any(|stage| *stage == Stage::Joint))
    };
    while moving().is_none() {
        world.env.sleep(Duration::from_millis(10)).await;
    }
    world.env.sleep(pause).await;
    world.cluster.apply(&Fault::Kill { node: MACHINE });
    world.cluster.apply(&Fault::Restart { node: MACHINE });
    let mut lacked = Vec::new();
    for _ in 0..300 {
        world.env.sleep(Duration::from_millis(10)).await;
        let topology = world.cluster.live(MACHINE).and_then(|node| node.topology());
        lacked.extend(
            topology
                .map(|topology| missing(world, &topology))
                .unwrap_or_default(),
        );
    }
    world.settle().await;
    lacked
}

#[test]
fn a_restarted_joiner_has_all_data_that_it_owns() {
    for pause in (0..60).map(|turn| Duration::from_millis(turn * 15)) {
        let plan = Plan::new(1, 4, Durability::Sync);
        let lacked = World::run(plan, async |world| restarted_after(&world, pause).await);
        assert!(
            lacked.is_empty(),
            "the new member lacks {lacked:?} after a restart at {pause:?}"
        );
    }
}

/// Lets all machines except the last write keys, then lets the last one join.
async fn joined(world: &World, keys: usize) -> ringkeep::Bucket {
    let start = async |machine| {
        world
            .cluster
            .start(machine)
            .await
            .expect("no fault is active");
        let node = world.cluster.node(machine);
        node.ready(Some(Duration::from_secs(60)))
            .await
            .expect("the member can join");
        node
    };
    let first = start(0).await;
    for machine in 1..MACHINE {
        start(machine).await;
    }
    let kv = first.default_bucket();
    for number in 0..keys {
        kv.put(key(number), "value")
            .w(3)
            .await
            .expect("all members are up");
    }
    let delay = Fault::Links {
        delay_ms: 20,
        jitter_ms: 0,
        lost_per_million: 0,
        reorder: false,
    };
    world.cluster.apply(&delay);
    start(MACHINE).await;
    kv
}

#[test]
fn a_restarted_joiner_keeps_the_data_that_it_has_copied() {
    World::run(Plan::new(4, 4, Durability::Sync), async |world| {
        let _kv = joined(&world, 800).await;
        let copied = || {
            let node = world.cluster.live(MACHINE);
            node.and_then(|node| node.metrics().get("move_pulled").copied())
                .unwrap_or_default()
        };
        while copied() < 300.0 {
            world.env.sleep(Duration::from_millis(1)).await;
        }
        world.cluster.apply(&Fault::Kill { node: MACHINE });
        world.cluster.apply(&Fault::Restart { node: MACHINE });
        world.settle().await;
        assert_eq!(
            missing(&world, &seen(&world, MACHINE)),
            Vec::<String>::new()
        );
        // It will own about 600 keys, and up to four partitions of 50 keys each were in progress.
        assert!(copied() < 300.0, "{} copied again", copied());
    });
}

#[test]
fn partitions_return_to_their_owners_if_a_joining_member_dies() {
    World::run(Plan::new(5, 4, Durability::Sync), async |world| {
        let kv = joined(&world, KEYS).await;
        let joint = || {
            seen(&world, 0)
                .moves
                .values()
                .filter(|stage| **stage == Stage::Joint)
                .count()
        };
        while joint() == 0 {
            world.env.sleep(Duration::from_millis(1)).await;
        }
        world.cluster.apply(&Fault::Kill { node: MACHINE });
        world.env.sleep(Duration::from_secs(10)).await;
        assert!(
            joint() > 0,
            "the member may return, so its moves are not given up yet"
        );
        world.env.sleep(Duration::from_secs(50)).await;
        assert!(
            seen(&world, 0).moves.is_empty(),
            "{:?}",
            seen(&world, 0).moves
        );
        for number in 0..KEYS {
            kv.put(key(number), "value")
                .w(3)
                .await
                .expect("the owners have not changed");
        }
        world.cluster.apply(&Fault::Restart { node: MACHINE });
        world.settle().await;
        let topology = seen(&world, 0);
        let joiner = world.cluster.node(MACHINE).id();
        let joiner = topology
            .member_with_id(&joiner)
            .expect("the node is a member")
            .number;
        assert!(topology.share(joiner) > 0.2, "{}", topology.share(joiner));
    });
}

#[test]
fn a_join_names_the_dead_member_that_it_waits_for_and_ends_after_its_removal() {
    World::run(Plan::new(5, 5, Durability::Sync), async |world| {
        joined(&world, KEYS).await;
        let first = world.cluster.node(0);
        let dead = world.cluster.node(MACHINE).id();
        world.cluster.apply(&Fault::Kill { node: MACHINE });
        world.cluster.start(MACHINE + 1).await.unwrap();
        let error = first.moved(Duration::from_secs(45)).await.unwrap_err();
        let remedy = format!(
            "should receive some: start it again, or run \"ringkeep cluster remove {dead}\""
        );
        assert!(error.message().contains(&remedy), "{error}");
        let remove = AdminOperation::Remove {
            node_id: dead,
            force: false,
        };
        first.start_task(remove).await.unwrap();
        first.moved(Duration::from_secs(60)).await.unwrap();
    });
}

#[test]
fn a_write_that_only_an_absent_owner_has_reaches_the_new_owner() {
    World::run(Plan::new(1, 5, Durability::Sync), async |world| {
        scenes::start_cluster(&world).await;
        let key = scenes::key_where(&world, Space::Siblings, |owners| !owners.contains(&0));
        let [alone, _, leaver] = world.replicas(key).0[..] else {
            panic!("a key has three owners")
        };
        world.cluster.apply(&Fault::Isolate { node: alone });
        scenes::act(&world, alone, Action::PutBlind(key)).await;
        world.cluster.apply(&Fault::Kill { node: alone });
        world.cluster.apply(&Fault::Heal);
        world.cluster.apply(&Fault::Leave { node: leaver });
        while world.replicas(key).0.contains(&leaver) {
            world.env.sleep(Duration::from_millis(100)).await;
        }
        world.cluster.apply(&Fault::Restart { node: alone });
        world.env.sleep(Duration::from_secs(5)).await;
        world.settle().await;
        let (owners, _) = world.replicas(key);
        let holders: BTreeSet<u32> = scenes::held(&world, key)
            .into_iter()
            .map(|(machine, _)| machine)
            .collect();
        assert!(
            owners.len() == 3 && owners.iter().all(|owner| holders.contains(owner)),
            "{holders:?} of {owners:?}"
        );
    });
}

/// The topology that a machine's node knows.
fn seen(world: &World, machine: u32) -> std::sync::Arc<Topology> {
    world
        .cluster
        .node(machine)
        .topology()
        .expect("the node is a member")
}

#[test]
fn partitions_whose_next_owner_dies_return_to_those_that_are_there() {
    World::run(Plan::new(2, 3, Durability::Sync), async |world| {
        world.cluster.start_all().await.expect("no fault is active");
        let kv = world.cluster.node(0).default_bucket();
        for number in 0..KEYS {
            kv.put(key(number), "value")
                .w(3)
                .await
                .expect("all members are up");
        }
        world.settle().await;
        let delay = Fault::Links {
            delay_ms: 20,
            jitter_ms: 0,
            lost_per_million: 0,
            reorder: false,
        };
        world.cluster.apply(&delay);
        let dies = world.cluster.node(2).id();
        world.cluster.apply(&Fault::Resize { bucket: 0, n: 1 });
        // Keys that are moving to this machine as their only owner.
        let caught = || -> Vec<String> {
            let topology = seen(&world, 0);
            let dies = topology
                .member_with_id(&dies)
                .expect("the node is a member")
                .number;
            let settings = topology
                .buckets
                .get(&BucketId(0))
                .expect("every cluster has a default bucket");
            let is = |key: &String| {
                let partition = topology.partition_of(settings.id, key.as_bytes());
                topology.moves.get(&partition) == Some(&Stage::Joint)
                    && topology.replica_set(partition, settings).following()[..] == [dies]
            };
            (0..KEYS).map(key).filter(is).collect()
        };
        while caught().is_empty() {
            world.env.sleep(Duration::from_millis(5)).await;
        }
        let caught = caught();
        world.cluster.apply(&Fault::Kill { node: 2 });
        world.env.sleep(Duration::from_secs(5)).await;
        for key in &caught {
            let value = kv
                .get(key.clone())
                .await
                .unwrap_or_else(|error| panic!("{key}: {error}"));
            assert_eq!(value.as_deref(), Some(&b"value"[..]));
            kv.put(key.clone(), "value")
                .await
                .expect("two of three owners are up");
        }
        world.cluster.apply(&Fault::Restart { node: 2 });
        world.settle().await;
        assert!(!seen(&world, 1).move_plan().is_moving());
    });
}

#[test]
fn moves_continue_if_their_driver_cannot_reach_the_new_member() {
    World::run(Plan::new(3, 4, Durability::Sync), async |world| {
        world.cluster.start_all().await.expect("no fault is active");
        let kv = world.cluster.node(0).default_bucket();
        for number in 0..KEYS {
            kv.put(key(number), "value")
                .w(3)
                .await
                .expect("all members are up");
        }
        world.settle().await;
        let former = world.cluster.node(MACHINE).id();
        world.cluster.apply(&Fault::Leave { node: MACHINE });
        let joined = || {
            let node = world
                .cluster
                .live(MACHINE)
                .filter(|node| node.id() != former)?;
            seen(&world, 1)
                .member_with_id(&node.id())
                .map(|member| member.number)
        };
        while joined().is_none() {
            world.env.sleep(Duration::from_millis(5)).await;
        }
        // The first voter drives the moves.
        world.cluster.apply(&Fault::Cut {
            from: 0,
            to: MACHINE,
        });
        world.cluster.apply(&Fault::Cut {
            from: MACHINE,
            to: 0,
        });
        let has_its_share = || {
            let topology = seen(&world, 1);
            // Old owners hand a partition to every new owner before they drop it, which needs the cut link.
            let given = topology
                .moves
                .values()
                .all(|stage| matches!(stage, Stage::Dropping(_)));
            joined().is_some_and(|new| topology.share(new) > 0.1)
                && topology.target.is_none()
                && given
        };
        assert!(!has_its_share(), "the member does not have its share yet");
        let node = world.cluster.node(1);
        for round in 0..1_200 {
            if has_its_share() {
                break;
            }
            // Such epochs must not count as progress of the driver.
            if round % 20 == 0 {
                let changes = BucketChanges {
                    ttl_ms: Some(3_600_000 + round),
                    ..BucketChanges::default()
                };
                node.alter_bucket("default", changes).await.unwrap();
            }
            world.env.sleep(Duration::from_millis(100)).await;
        }
        assert!(has_its_share(), "{:?}", seen(&world, 1).moves);
        world.cluster.apply(&Fault::Heal);
        world.settle().await;
        assert!(!seen(&world, 1).move_plan().is_moving());
    });
}

#[test]
fn a_new_member_counts_as_up_before_the_next_round_of_gossip() {
    World::run(Plan::new(1, 3, Durability::Sync), async |world| {
        world.cluster.start_all().await.expect("no fault is active");
        world.env.sleep(Duration::from_millis(50)).await;
        let founder = world.cluster.node(0);
        let status = founder.status().await.expect("the node is ready");
        assert_eq!(
            (status.health.as_str(), status.members.len()),
            ("healthy", 3),
            "{status:?}"
        );
    });
}

#[test]
fn a_new_owner_has_a_complete_copy_of_a_strong_shard_before_a_former_one_deletes_its_own() {
    World::run(Plan::new(6, 4, Durability::Sync), async |world| {
        let cluster = &world.cluster;
        let value = vec![b'v'; 4_000];
        for machine in 0..MACHINE {
            cluster.start(machine).await.expect("no fault is active");
            cluster
                .node(machine)
                .ready(Some(Duration::from_secs(60)))
                .await
                .expect("the member can join");
        }
        let jobs = create(&cluster.node(0), "jobs", 3).await;
        for number in 0..1_000 {
            jobs.put(key(number), value.clone())
                .await
                .expect("all members are up");
        }
        let delay = Fault::Links {
            delay_ms: 20,
            jitter_ms: 0,
            lost_per_million: 0,
            reorder: false,
        };
        cluster.apply(&delay);
        cluster.start(MACHINE).await.expect("no fault is active");
        let node = cluster.node(MACHINE);
        let number = |topology: &Topology| {
            topology
                .member_with_id(&node.id())
                .map(|member| member.number)
        };
        let moved = |topology: &Topology| {
            !topology.move_plan().is_moving()
                && number(topology).is_some_and(|number| topology.move_plan().held_by(number) > 0)
        };
        while !node.topology().is_some_and(|topology| moved(&topology)) {
            world.env.sleep(Duration::from_millis(10)).await;
        }
        (0..MACHINE).for_each(|machine| cluster.apply(&Fault::Kill { node: machine }));
        let mut owned = 0;
        for key in (0..1_000)
            .map(key)
            .filter(|key| owners(&node, "jobs", key).contains(&MACHINE))
        {
            let found = node
                .bucket("jobs")
                .get(key.clone())
                .consistency(Consistency::One)
                .await;
            assert!(matches!(found, Ok(Some(_))), "{key}: {found:?}");
            owned += 1;
        }
        assert!(owned > 500, "{owned}");
    });
}

/// The only owner of a shard copies it slowly to two new owners, and restarts in the middle. The move must
/// end without any further request.
#[test]
fn a_move_continues_after_the_leader_that_copies_a_shard_has_restarted() {
    World::run(Plan::new(1, 3, Durability::Sync), async |world| {
        let World { cluster, env, .. } = &world;
        cluster.start_all().await.unwrap();
        let node = cluster.node(0);
        let jobs = create(&node, "jobs", 1).await;
        let tag = key_of(&node, &jobs, 2);
        for number in 0..KEYS {
            jobs.put(format!("{{{tag}}}{number}"), vec![0_u8; 300_000])
                .await
                .unwrap();
        }
        for to in [0, 1] {
            cluster.apply(&Fault::Link {
                from: 2,
                to,
                delay_ms: 150,
                lost_per_million: 0,
            });
        }
        let changes = BucketChanges {
            n: Some(Replicas::Count(3)),
            ..BucketChanges::default()
        };
        let resizing = node.alter_bucket("jobs", changes);
        let restart = async {
            while cluster.engine(1).unwrap().stats().memory_bytes < 1 << 20 {
                env.sleep(Duration::from_millis(10)).await;
            }
            assert!(node.topology().unwrap().move_plan().is_moving());
            cluster.apply(&Fault::Kill { node: 2 });
            cluster.apply(&Fault::Restart { node: 2 });
        };
        tokio::join!(biased; resizing, restart).0.unwrap();
        env.sleep(Duration::from_secs(60)).await;
        assert!(!node.topology().unwrap().move_plan().is_moving());
    });
}

#[test]
fn a_member_that_joins_with_a_full_disk_serves_its_callers() {
    World::run(Plan::new(1, 4, Durability::Sync), async |world| {
        for machine in 0..MACHINE {
            world.cluster.start(machine).await.unwrap();
            world.cluster.node(machine).ready(None).await.unwrap();
        }
        world
            .cluster
            .node(0)
            .default_bucket()
            .put("k", "v")
            .await
            .unwrap();
        world.cluster.apply(&Fault::Isolate { node: MACHINE });
        world.cluster.start(MACHINE).await.unwrap();
        world.cluster.fill(MACHINE, true);
        world.env.sleep(Duration::from_secs(5)).await;
        world.cluster.apply(&Fault::Heal);
        let read = world
            .cluster
            .node(MACHINE)
            .default_bucket()
            .get("k")
            .timeout(Duration::from_secs(30));
        assert_eq!(read.await.unwrap().unwrap(), "v");
    });
}
