//! Tests of bucket changes: all members apply a change within a second, even one that was unreachable before.
//! Data dropped while a member was down does not return with it.

use std::time::Duration;

use bytes::Bytes;
use ringkeep::ErrorKind;
use ringkeep_ring::{BucketChanges, BucketSettings, Level, Replicas};
use ringkeep_simulation::World;
use ringkeep_simulation::cluster::Plan;
use ringkeep_simulation::faults::Fault;
use ringkeep_store::Store;
use ringkeep_wire::LinkQuality;

const SECOND: Duration = Duration::from_secs(1);

fn plan(durability: ringkeep_base::settings::Durability) -> Plan {
    Plan::new(1, 3, durability)
}

fn store(world: &World, machine: u32) -> Store {
    world.cluster.node(machine).store().clone()
}

fn has(world: &World, machine: u32, name: &str) -> bool {
    let buckets = store(world, machine)
        .buckets()
        .expect("the node is a member");
    buckets.iter().any(|bucket| bucket.name == name)
}

fn write_level(world: &World, machine: u32, name: &str) -> Option<Level> {
    let buckets = store(world, machine)
        .buckets()
        .expect("the node is a member");
    buckets
        .into_iter()
        .find(|bucket| bucket.name == name)
        .map(|bucket| bucket.w)
}

/// Starts a cluster with a bucket in which every member has written a key.
async fn founded(world: &World) {
    world.start().await.expect("no fault is active");
    let carts = BucketSettings::eventual("carts", Replicas::Count(3));
    store(world, 0)
        .create_bucket(carts)
        .await
        .expect("the voters agree");
    world.env.sleep(2 * SECOND).await;
    for machine in world.cluster.numbers() {
        let put = store(world, machine)
            .bucket("carts")
            .put(format!("k{machine}"), "old")
            .w(3);
        put.await.expect("every owner is up");
    }
}

#[test]
fn changed_settings_reach_every_member_within_a_second() {
    World::run(
        plan(ringkeep_base::settings::Durability::Interval),
        async |world| {
            founded(&world).await;
            let changes = BucketChanges {
                w: Some(Level::Count(3)),
                ..BucketChanges::default()
            };
            store(&world, 0)
                .alter_bucket("carts", changes)
                .await
                .expect("the voters agree");
            world.env.sleep(SECOND).await;
            for machine in world.cluster.numbers() {
                assert_eq!(
                    write_level(&world, machine, "carts"),
                    Some(Level::Count(3)),
                    "m{machine}"
                );
            }
            for (name, there) in [("new", true), ("carts", false)] {
                if there {
                    let settings = BucketSettings::eventual(name, Replicas::Count(3));
                    store(&world, 1)
                        .create_bucket(settings)
                        .await
                        .expect("the voters agree");
                } else {
                    drop(
                        store(&world, 1)
                            .drop_bucket(name)
                            .await
                            .expect("the voters agree"),
                    );
                }
                world.env.sleep(SECOND).await;
                for machine in world.cluster.numbers() {
                    assert_eq!(has(&world, machine, name), there, "m{machine} {name}");
                }
            }
            let carts = BucketSettings {
                w: Level::Count(3),
                ..BucketSettings::eventual("carts", Replicas::Count(3))
            };
            store(&world, 0)
                .create_bucket(carts)
                .await
                .expect("the voters agree");
            world.env.sleep(SECOND).await;
            // An isolated member misses the change and learns of it by gossip.
            world.cluster.apply(&Fault::Isolate { node: 2 });
            let changes = BucketChanges {
                w: Some(Level::Count(2)),
                ..BucketChanges::default()
            };
            store(&world, 0)
                .alter_bucket("carts", changes)
                .await
                .expect("a majority of the voters agrees");
            assert_eq!(write_level(&world, 2, "carts"), Some(Level::Count(3)));
            world.env.sleep(10 * SECOND).await;
            world.cluster.apply(&Fault::Heal);
            world.env.sleep(SECOND).await;
            assert_eq!(write_level(&world, 2, "carts"), Some(Level::Count(2)));
        },
    );
}

#[test]
fn a_write_right_after_a_change_of_the_ttl_gets_the_new_one_from_every_coordinator() {
    World::run(
        plan(ringkeep_base::settings::Durability::Sync),
        async |world| {
            founded(&world).await;
            let client = world.cluster.outside(7).await.unwrap().store;
            // The client is faster than the topology.
            let slow = LinkQuality {
                delay: SECOND / 10,
                ..LinkQuality::default()
            };
            for from in ["m0", "m1", "m2"] {
                for to in ["m0", "m1", "m2"] {
                    world.cluster.network().set_link(from, to, slow);
                }
            }
            let changes = BucketChanges {
                ttl_ms: Some(600_000),
                ..BucketChanges::default()
            };
            client.alter_bucket("carts", changes).await.unwrap();
            let carts = client.bucket("carts");
            let keys: Vec<_> = (0..20).map(|number| format!("new{number}")).collect();
            let items = keys.iter().map(|key| (key.clone(), "v"));
            for written in carts.put_many(items).await {
                written.unwrap();
            }
            for key in keys {
                let entry = carts.read(key.clone()).await.unwrap();
                assert!(entry.siblings()[0].expires.is_some(), "{key}");
            }
        },
    );
}

#[test]
fn a_client_learns_of_the_end_of_a_task_within_a_round_trip() {
    World::run(
        plan(ringkeep_base::settings::Durability::Sync),
        async |world| {
            founded(&world).await;
            let client = world.cluster.outside(7).await.unwrap().store;
            // The absent member keeps each repair open.
            world.cluster.apply(&Fault::Crash { node: 2, random: 0 });
            for tenths in [100, 103, 106] {
                let running = store(&world, 0).repair(None).await.unwrap();
                let followed = client.task(running.id()).await.unwrap();
                world.env.sleep(tenths * SECOND / 10).await;
                running.cancel().await.unwrap();
                let ended = followed.wait(Some(SECOND / 10)).await.unwrap_err();
                assert_eq!(ended.kind(), ErrorKind::Canceled, "{ended}");
            }
        },
    );
}

#[test]
fn a_client_publishes_to_the_bucket_that_has_the_name_now() {
    World::run(
        plan(ringkeep_base::settings::Durability::Sync),
        async |world| {
            founded(&world).await;
            let client = world.cluster.outside(7).await.unwrap().store;
            client.bucket("carts").publish("news", "old").await.unwrap();
            let member = store(&world, 0);
            member.drop_bucket("carts").await.unwrap();
            let carts = BucketSettings::eventual("carts", Replicas::Count(3));
            member.create_bucket(carts).await.unwrap();
            let news = member.bucket("carts").subscribe("news").await.unwrap();
            client.bucket("carts").publish("news", "new").await.unwrap();
            let message = news.next(Some(SECOND)).await;
            assert_eq!(message.unwrap().unwrap().value, "new");
        },
    );
}

#[test]
fn a_dropped_bucket_stays_dropped_when_a_member_returns() {
    World::run(
        plan(ringkeep_base::settings::Durability::Sync),
        async |world| {
            founded(&world).await;
            world.cluster.apply(&Fault::Crash { node: 2, random: 0 });
            let task = store(&world, 0)
                .drop_bucket("carts")
                .await
                .expect("a majority of the voters agrees");
            world.env.sleep(SECOND).await;
            assert!(!has(&world, 0, "carts") && !has(&world, 1, "carts"));
            let open = task
                .wait(Some(10 * SECOND))
                .await
                .expect_err("a member is away");
            assert_eq!(open.kind(), ErrorKind::Timeout, "{open}");
            assert!(
                task.progress() > 0.5 && task.report().detail.contains("does not answer"),
                "{:?}",
                task.report()
            );
            let carts = BucketSettings::eventual("carts", Replicas::Count(3));
            store(&world, 1)
                .create_bucket(carts)
                .await
                .expect("a majority of the voters agrees");
            store(&world, 1)
                .bucket("carts")
                .put("new", "one")
                .await
                .expect("two of three owners are up");
            world.cluster.apply(&Fault::Restart { node: 2 });
            task.wait(Some(60 * SECOND))
                .await
                .expect("all members are up");
            world.settle().await;
            for machine in world.cluster.numbers() {
                let bucket = store(&world, machine).bucket("carts");
                let count = bucket
                    .count(ringkeep::ScanOptions::default())
                    .await
                    .expect("every owner is up");
                assert_eq!(count, 1, "m{machine}");
                assert_eq!(
                    bucket.get("k2").r(1).await.expect("the node owns the key"),
                    None,
                    "m{machine}"
                );
                let value = bucket.get("new").r(1).await.expect("the node owns the key");
                assert_eq!(value, Some(Bytes::from("one")), "m{machine}");
            }
        },
    );
}

/// The voters may have accepted it. No later change must carry it out.
#[test]
fn the_drop_of_a_killed_member_happens_within_seconds_or_never() {
    for (machines, kill_ms) in [1, 3]
        .into_iter()
        .flat_map(|machines| (5..90).step_by(10).map(move |ms| (machines, ms)))
    {
        let durability = ringkeep_base::settings::Durability::Interval;
        World::run(Plan::new(1, machines, durability), async |world| {
            let World { cluster, env, .. } = &world;
            world.start().await.unwrap();
            let create = async |name| {
                let bucket = BucketSettings::named(name, Replicas::Count(1));
                store(&world, 0).create_bucket(bucket).await.unwrap();
            };
            create("carts").await;
            cluster.slow_syncs(20);
            let proposer = store(&world, 0);
            let until_kill = env.deadline(Duration::from_millis(kill_ms));
            let dropping = async { proposer.drop_bucket("carts").await };
            let _dropped = until_kill.limit(dropping).await;
            cluster.apply(&Fault::Kill { node: 0 });
            env.sleep(SECOND / 10).await;
            cluster.start(0).await.unwrap();
            if machines > 1 {
                env.sleep(SECOND * 8).await;
            }
            let has_stayed = has(&world, 0, "carts");
            create("other").await;
            assert_eq!(
                has(&world, 0, "carts"),
                has_stayed,
                "{machines}, {kill_ms} ms"
            );
        });
    }
}

#[test]
fn a_member_that_is_cut_off_confirms_no_change_and_no_backup() {
    let durability = ringkeep_base::settings::Durability::Interval;
    World::run(plan(durability), async |world| {
        founded(&world).await;
        let alter = async |machine, w| {
            let changes = BucketChanges {
                w: Some(w),
                ..BucketChanges::default()
            };
            store(&world, machine).alter_bucket("carts", changes).await
        };
        alter(0, Level::Count(2)).await.unwrap();
        world.env.sleep(SECOND).await;
        for other in ["m1", "m2"] {
            world.cluster.network().cut_both("m0", other);
        }
        alter(1, Level::Count(1)).await.unwrap();
        let refused = alter(0, Level::Count(2)).await.unwrap_err();
        assert!(refused.retryable(), "{refused}");
        // It must fail before it touches its target.
        let options = ringkeep::BackupOptions {
            target: "/dev/null/backup".to_owned(),
            secret: None,
        };
        let backup = store(&world, 0).backup(options).await.unwrap();
        let refused = backup.wait(None).await.unwrap_err();
        assert!(refused.message().contains("most voters"), "{refused}");
    });
}
