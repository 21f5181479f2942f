//! A member keeps running on a disk that has failed, hangs, is slow, or cannot read a table.

use std::time::Duration;

use futures_util::future::join_all;
use ringkeep::{AdminOperation, BucketSettings, Consistency, Replicas};
use ringkeep_base::settings::Durability;
use ringkeep_simulation::World;
use ringkeep_simulation::cluster::Plan;
use ringkeep_simulation::deployment::{Deployment, DiskFault, EVENTUAL};
use ringkeep_simulation::faults::Fault;
use ringkeep_simulation::notices;

use crate::archive::keep_disks;
use crate::deployments::with_replicas;
use crate::seeds::{on_all_threads, seeds};

const SECOND: Duration = Duration::from_secs(1);
const FAULTS: [DiskFault; 3] = [DiskFault::Failed, DiskFault::Hanging, DiskFault::Unreadable];
const TOO_SLOW: DiskFault = DiskFault::Slow(4_500);

fn is_member(app: &Deployment, replica: u32, id: &str) -> bool {
    let topology = app.node(replica).topology().unwrap();
    topology.member_with_id(id).is_some()
}

async fn assert_status(app: &Deployment, replica: u32, health: &str, text: &str) {
    let status = app.node(replica).status().await.unwrap();
    let notes = status.notes.join("\n");
    assert_eq!(status.health, health, "{status:?}");
    assert!(notes.contains(text), "{status:?}");
    assert!(!notes.contains("goes on by itself"), "{status:?}");
}

#[test]
fn a_rollout_replaces_a_member_with_a_faulty_disk() {
    on_all_threads(seeds(3, 18), |seed| {
        let fault = FAULTS[usize::try_from(seed % 3).unwrap()];
        let faulty = u32::try_from(seed / 3 % 3).unwrap();
        Deployment::run(
            seed,
            |_| {},
            async |app| {
                app.grow_by(3).await;
                app.create_bucket().await;
                app.env.sleep(SECOND * 5).await;
                app.set_disk_fault(faulty, fault, true);
                let delay = Duration::from_millis(app.env.random_below(3_000).pow(2) / 600);
                app.env.sleep(delay).await;
                for old in 0..3 {
                    app.ready(app.add().await).await;
                    app.stop(&[old]).await;
                }
                app.all_ready().await;
                app.check(3).await;
            },
        );
    });
}

#[test]
fn a_member_hands_over_beside_a_faulty_disk() {
    for fault in FAULTS.into_iter().chain([TOO_SLOW]) {
        with_replicas(
            3,
            |_| {},
            async |app| {
                app.set_disk_fault(0, fault, true);
                app.env.sleep(SECOND * 20).await;
                assert_status(app, 1, "degraded", "the others have its data").await;
                let id = app.node(1).id();
                app.stop(&[1]).await;
                assert!(!is_member(app, 2, &id), "{fault:?}");
                app.check(2).await;
            },
        );
    }
}

#[test]
fn the_last_handover_names_the_faulty_disk() {
    with_replicas(
        2,
        |settings| settings.expect = 2,
        async |app| {
            app.set_disk_fault(0, DiskFault::Unreadable, true);
            app.env.sleep(SECOND * 20).await;
            app.stop(&[1]).await;
            let log = notices::lines().join("\n");
            assert!(log.contains("the disk of n1 is faulty"), "{log}");
            assert!(!log.contains("close_ms"), "{log}");
        },
    );
}

#[test]
fn nobody_is_given_up_while_a_faulty_disk_may_have_the_only_copy() {
    for fault in FAULTS {
        Deployment::run_archived(
            1,
            3,
            |_| {},
            async |app| {
                let generation = app.head().await.generation;
                let ids = [app.node(0).id(), app.node(1).id()];
                app.set_disk_fault(0, fault, true);
                app.lose(&[1]);
                app.add().await;
                app.env.sleep(SECOND * 120).await;
                assert!(ids.iter().all(|id| is_member(app, 2, id)), "{fault:?}");
                assert_status(app, 2, "unavailable", "may have the only copy").await;
                app.set_disk_fault(0, fault, false);
                app.settle_and_check("the disk works again").await;
                assert_eq!(app.head().await.generation, generation);
            },
        );
    }
}

#[test]
fn a_fault_of_all_disks_removes_nobody() {
    for fault in FAULTS.into_iter().chain([TOO_SLOW]) {
        with_replicas(
            4,
            |_| {},
            async |app| {
                let ids = [0, 1, 2, 3].map(|replica| app.node(replica).id());
                for is_on in [true, false] {
                    for replica in 0..4 {
                        app.set_disk_fault(replica, fault, is_on);
                    }
                    app.env.sleep(SECOND * 60).await;
                }
                app.all_ready().await;
                assert!(ids.iter().all(|id| is_member(app, 0, id)), "{fault:?}");
                app.check(0).await;
            },
        );
    }
}

#[test]
fn a_kept_disk_joins_beside_a_faulty_one() {
    for fault in FAULTS {
        with_replicas(3, keep_disks, async |app| {
            app.set_disk_fault(0, fault, true);
            let new = app.add().await;
            app.env.sleep(SECOND * 90).await;
            let status = app.node(new).status().await.unwrap();
            assert_eq!(status.partitions_moving, 0, "{fault:?}: {status:?}");
            assert_status(app, new, "degraded", "ringkeep cluster remove").await;
            let own = app.node(0).status().await.unwrap();
            let is_outdated = own.notes[0].contains("outdated");
            assert_eq!(is_outdated, own.epoch < status.epoch, "{fault:?}: {own:?}");
            app.check(new).await;
        });
    }
}

#[test]
fn the_leave_of_a_member_that_stores_nothing_fails() {
    for fault in [DiskFault::Failed, DiskFault::Hanging] {
        // Without a delay, the others do not know of the fault yet.
        for (asked, delay) in [(0, 20), (1, 20), (1, 0)] {
            with_replicas(4, keep_disks, async |app| {
                app.set_disk_fault(0, fault, true);
                app.env.sleep(SECOND * delay).await;
                let node_id = Some(app.node(0).id());
                let leave = async {
                    let node = app.node(asked);
                    let task = node.start_task(AdminOperation::Leave { node_id }).await?;
                    task.wait(Some(SECOND * 60)).await
                };
                let refused = leave.await.unwrap_err();
                assert!(refused.message().contains("cannot hand over"), "{refused}");
            });
        }
    }
}

#[test]
fn a_kept_disk_leaves_beside_a_faulty_one() {
    for fault in FAULTS {
        with_replicas(5, keep_disks, async |app| {
            app.set_disk_fault(0, fault, true);
            let node = app.node(1);
            let leave = node.start_task(AdminOperation::Leave { node_id: None });
            leave.await.unwrap().wait(Some(SECOND * 90)).await.unwrap();
            app.check(2).await;
        });
    }
}

#[test]
fn a_faulty_disk_is_replaced_among_five_without_a_new_replica() {
    for fault in FAULTS.into_iter().chain([TOO_SLOW]) {
        with_replicas(
            5,
            |_| {},
            async |app| {
                let id = app.node(0).id();
                app.set_disk_fault(0, fault, true);
                app.env.sleep(SECOND * 60).await;
                assert!(!is_member(app, 1, &id), "{fault:?}");
                let epoch = || app.node(1).topology().unwrap().epoch;
                let before = epoch();
                app.env.sleep(SECOND * 60).await;
                assert_eq!(epoch(), before, "{fault:?}: it must stay away");
                app.set_disk_fault(0, fault, false);
                app.all_ready().await;
                app.check(0).await;
            },
        );
    }
}

#[test]
fn a_client_passes_over_a_member_that_stores_nothing() {
    for hangs in [false, true] {
        World::run(Plan::new(1, 3, Durability::Interval), async |world| {
            let World { cluster, env, .. } = &world;
            world.start().await.unwrap();
            let client = cluster.outside(0).await.unwrap();
            let again = || BucketSettings::named("again", Replicas::Count(3));
            client.store.create_bucket(again()).await.unwrap();
            env.sleep(SECOND).await;
            let first = cluster
                .node(0)
                .topology()
                .unwrap()
                .members
                .first_key_value()
                .unwrap()
                .1
                .id
                .clone();
            let first = cluster
                .numbers()
                .find(|machine| cluster.node(*machine).id() == first)
                .unwrap();
            let other = cluster.node((first + 1) % 3);
            cluster.break_disk(first, !hangs);
            cluster.hang_disk(first, hangs);
            let bucket = BucketSettings::named("later", Replicas::Count(3));
            other.create_bucket(bucket).await.unwrap();
            env.sleep(SECOND * 5).await;
            let latest = other.status().await.unwrap();
            assert_eq!(client.store.status().await.unwrap().epoch, latest.epoch);
            let new_client = cluster.outside_near(1, first).await.unwrap();
            new_client
                .store
                .bucket("later")
                .put("key", "value")
                .await
                .unwrap();
            client.store.drop_bucket("again").await.unwrap();
            client.store.create_bucket(again()).await.unwrap();
            let bucket = other.bucket("again");
            bucket.put("key", "value").await.unwrap();
        });
    }
}

#[test]
fn a_faulty_disk_with_writes_that_the_others_lack_is_not_replaced() {
    with_replicas(
        3,
        |_| {},
        async |app| {
            let id = app.node(0).id();
            app.split_off(&[0]);
            let bucket = app.node(0).bucket(EVENTUAL);
            bucket.put("sole", "value").w(1).await.unwrap();
            app.set_disk_fault(0, DiskFault::Unreadable, true);
            app.env.sleep(SECOND * 5).await;
            app.network.heal_all();
            app.add().await;
            app.env.sleep(SECOND * 90).await;
            assert!(is_member(app, 1, &id));
            assert_status(app, 1, "degraded", "may have the only copy").await;
            app.set_disk_fault(0, DiskFault::Unreadable, false);
            app.all_ready().await;
            app.stop(&[0]).await;
            let found = app.node(1).bucket(EVENTUAL).get("sole").await.unwrap();
            assert!(found.is_some());
        },
    );
}

#[test]
fn the_calls_of_a_node_whose_disk_hangs_end_after_the_members_have_changed() {
    with_replicas(3, keep_disks, async |app| {
        app.set_disk_fault(0, DiskFault::Hanging, true);
        app.add().await;
        app.env.sleep(SECOND * 40).await;
        for bucket in ["default", EVENTUAL].map(|name| app.node(0).bucket(name)) {
            for key in 0..20 {
                let put = async { bucket.put(key.to_string(), "value").await };
                let ended = app.env.deadline(SECOND * 10).limit(put).await;
                ended.expect("it ends").expect("other owners take it");
            }
        }
    });
}

#[test]
fn a_slow_disk_stops_no_leave() {
    for (leaver, ms) in [(0, 4_500), (2, 1_500), (2, 4_500), (2, 12_000)] {
        with_replicas(4, keep_disks, async |app| {
            let node_id = Some(app.node(leaver).id());
            app.set_disk_fault(0, DiskFault::Slow(ms), true);
            let node = app.node(1);
            let leave = node.start_task(AdminOperation::Leave { node_id });
            leave.await.unwrap().wait(Some(SECOND * 300)).await.unwrap();
            app.check(1).await;
        });
    }
}

#[test]
fn slow_disks_elect_the_successors_of_a_dead_leader() {
    World::run(Plan::new(1, 3, Durability::Interval), async |world| {
        let World { cluster, env, .. } = &world;
        world.start().await.unwrap();
        let node = cluster.node(1);
        let bucket = BucketSettings::named("strong", Replicas::Count(3));
        node.create_bucket(bucket).await.unwrap();
        let bucket = node.bucket("strong");
        for key in 0..20 {
            bucket.put(key.to_string(), "value").await.unwrap();
        }
        cluster.slow_syncs(900);
        cluster.apply(&Fault::Kill { node: 0 });
        env.sleep(SECOND * 20).await;
        for key in 0..20 {
            assert!(bucket.get(key.to_string()).await.unwrap().is_some());
        }
    });
}

#[test]
fn a_join_ends_although_all_disks_are_slow() {
    with_replicas(3, keep_disks, async |app| {
        let new = app.create();
        for replica in 0..=new {
            app.set_disk_fault(replica, DiskFault::Slow(900), true);
        }
        app.start(new).await;
        app.env.sleep(SECOND * 180).await;
        let status = app.node(new).status().await.unwrap();
        assert_eq!(status.members.len(), 4, "{status:?}");
        assert_eq!(status.partitions_moving, 0, "{status:?}");
        app.check(new).await;
    });
}

#[test]
fn disks_that_are_too_slow_for_a_vote_are_named() {
    with_replicas(3, keep_disks, async |app| {
        for replica in [1, 2] {
            app.set_disk_fault(replica, DiskFault::Slow(2_500), true);
        }
        app.env.sleep(SECOND * 20).await;
        assert_status(app, 0, "unavailable", "the disk is too slow").await;
        let bucket = BucketSettings::named("later", Replicas::Count(3));
        let refused = app.node(0).create_bucket(bucket).await.unwrap_err();
        assert!(refused.message().contains("too slow"), "{refused}");
    });
}

#[test]
fn a_member_with_a_slow_disk_follows_each_change_of_the_buckets() {
    for fault in [DiskFault::Slow(1_500), TOO_SLOW, DiskFault::Hanging] {
        with_replicas(3, keep_disks, async |app| {
            let slow = app.node(0);
            let other = app.node(1);
            let names = ["first", "second", "third"];
            for name in names {
                let bucket = BucketSettings::eventual(name, Replicas::Count(3));
                other.create_bucket(bucket).await.unwrap();
            }
            app.env.sleep(SECOND).await;
            app.set_disk_fault(0, fault, true);
            for name in names {
                other.drop_bucket(name).await.unwrap();
                app.env.sleep(SECOND / 2).await;
                let bucket = slow.bucket(name);
                let put = bucket.put("key", "value").consistency(Consistency::One);
                assert!(put.await.is_err(), "{fault:?}: {name}");
            }
        });
    }
}

#[test]
fn the_first_writes_of_all_members_agree_although_disks_are_slow() {
    for ms in [300, 600, 900] {
        World::run(Plan::new(1, 3, Durability::Interval), async |world| {
            let World { cluster, env, .. } = &world;
            cluster.start_all().await.unwrap();
            cluster.slow_syncs(ms);
            let write = async |machine: u32| {
                let bucket = cluster.node(machine).bucket("default");
                let put = || bucket.put("key", "value").timeout(SECOND * 3 / 2);
                while put().await.is_err() {
                    env.sleep(SECOND / 10).await;
                }
            };
            let writes = join_all(cluster.numbers().map(write));
            let written = env.deadline(SECOND * 30).limit(writes).await;
            assert!(written.is_ok(), "{ms} ms");
        });
    }
}

#[test]
fn a_cold_start_ends_although_all_disks_are_slow() {
    for seed in 1..=3 {
        Deployment::run_archived(
            seed,
            3,
            |_| {},
            async |app| {
                app.stop(&[0, 1, 2]).await;
                let founders = [(); 3].map(|()| app.create());
                for replica in founders {
                    app.set_disk_fault(replica, DiskFault::Slow(900), true);
                }
                join_all(founders.map(|replica| app.start(replica))).await;
                app.all_ready().await;
                for replica in founders {
                    app.set_disk_fault(replica, DiskFault::Slow(900), false);
                }
                app.settle_and_check("a cold start on slow disks").await;
            },
        );
    }
}
