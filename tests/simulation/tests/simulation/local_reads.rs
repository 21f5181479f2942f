//! Buckets with `local_reads`: what reads and writes cost, and a scene for each rule of the leases, which its
//! planted bug breaks. `strong` runs such buckets under random faults.

use std::time::Duration;

use ringkeep::{Bucket, BucketChanges, BucketSettings, MirrorOptions, Replicas};
use ringkeep_base::planted::Bug;
use ringkeep_base::settings::Durability;
use ringkeep_simulation::World;
use ringkeep_simulation::cluster::Plan;
use ringkeep_simulation::faults::Fault;
use ringkeep_wire::LinkQuality;

use super::planted::is_caught;
use super::strong::owners;

const KEY: &str = "{s}count";
/// Another key of the same shard.
const OTHER: &str = "{s}other";
const MS: Duration = Duration::from_millis(1);

/// A counter whose owners are the machines `first`, which leads, `second` and `third`.
#[derive(Clone)]
struct Scene {
    world: std::sync::Arc<World>,
    first: u32,
    second: u32,
    third: u32,
}

impl Scene {
    fn run<T>(seed: u64, n: u8, scene: impl AsyncFnOnce(&Self) -> T) -> T {
        let durability = if seed.is_multiple_of(2) {
            Durability::Interval
        } else {
            Durability::Sync
        };
        World::run(Plan::new(seed, n.into(), durability), async |world| {
            world.cluster.start_all().await.unwrap();
            let node = world.cluster.node(0);
            let settings = BucketSettings::named("sessions", Replicas::Count(n));
            node.create_bucket(BucketSettings {
                local_reads: true,
                ..settings
            })
            .await
            .unwrap();
            node.bucket("sessions").strong().incr(KEY, 1).await.unwrap();
            world.env.sleep(1_000 * MS).await;
            let [first, second, third] = *owners(&node, "sessions", KEY).first_chunk().unwrap();
            scene(&Self {
                world: world.into(),
                first,
                second,
                third,
            })
            .await
        })
    }

    fn at(&self, machine: u32) -> Bucket {
        self.world.cluster.node(machine).bucket("sessions")
    }

    fn apply(&self, fault: &Fault) {
        self.world.cluster.apply(fault);
    }

    fn cut(&self, one: u32, other: u32) {
        self.world
            .cluster
            .network()
            .cut_both(&format!("m{one}"), &format!("m{other}"));
    }

    async fn sleep(&self, ms: u32) {
        self.world.env.sleep(ms * MS).await;
    }

    /// Reads a key. `None` unless the machine answers from its own replica, which takes no time.
    async fn read_key(&self, machine: u32, key: &'static str) -> Option<i64> {
        let count = || self.world.cluster.node(machine).metrics()["local_reads"];
        let before = count();
        let began = self.world.env.now();
        let value = self
            .at(machine)
            .get(key)
            .timeout(50 * MS)
            .await
            .ok()
            .filter(|_| count() > before)?;
        assert_eq!(self.world.env.now(), began);
        Some(value.map_or(0, |text| {
            std::str::from_utf8(&text).unwrap().parse().unwrap()
        }))
    }

    async fn read(&self, machine: u32) -> Option<i64> {
        self.read_key(machine, KEY).await
    }

    /// Reads until a machine has a lease.
    async fn hold(&self, machine: u32) {
        for _ in 0..500 {
            if self.read(machine).await.is_some() {
                return;
            }
            self.sleep(10).await;
        }
        panic!("m{machine} gets no lease");
    }

    /// The milliseconds that an increment takes.
    async fn write_ms(&self, machine: u32) -> u64 {
        let began_ms = self.world.stopwatch.elapsed_ms();
        self.at(machine).strong().incr(KEY, 1).await.unwrap();
        self.world.stopwatch.elapsed_ms() - began_ms
    }

    /// Increments at one machine. Returns whether another one reads an older value afterwards.
    async fn is_stale(&self, writer: u32, holder: u32) -> bool {
        let sum = self
            .at(writer)
            .strong()
            .incr(KEY, 1)
            .timeout(20_000 * MS)
            .await
            .unwrap();
        self.read(holder).await.is_some_and(|found| found < sum)
    }

    /// Lets `second` lead, and `third` hold a lease. `first` keeps up, but has long given up on `third`.
    async fn let_second_lead(&self) {
        self.apply(&Fault::Kill { node: self.first });
        self.cut(self.first, self.third);
        self.sleep(5_000).await;
        self.write_ms(self.second).await;
        // Leaders pass shards back to their first owners every ten seconds.
        self.sleep(10_500 - u32::try_from(self.world.stopwatch.elapsed_ms() % 10_000).unwrap())
            .await;
        self.apply(&Fault::Restart { node: self.first });
        self.sleep(6_000).await;
        self.write_ms(self.second).await;
        self.hold(self.third).await;
    }
}

/// Checks that a scene reveals a bug. The scene returns whether a promise was broken.
fn is_caught_in(bug: Bug, scene: &impl AsyncFn(&Scene) -> bool) {
    is_caught(bug, |seed| Scene::run(seed, 3, scene));
}

#[test]
fn every_owner_reads_without_a_message_and_soon_again_after_a_write() {
    for n in [3, 5] {
        Scene::run(1, n, async |scene| {
            for machine in 0..n.into() {
                scene.hold(machine).await;
            }
            for sum in 2..50 {
                assert!(scene.write_ms(scene.third).await < 20);
                for machine in 0..n.into() {
                    assert_eq!(scene.read_key(machine, OTHER).await, Some(0));
                }
                scene.sleep(20).await;
                for machine in 0..n.into() {
                    assert_eq!(scene.read(machine).await, Some(sum));
                }
            }
        });
    }
}

#[test]
fn writes_wait_once_for_a_holder_that_is_killed_or_paused() {
    for fault in [|node| Fault::Kill { node }, |node| Fault::Pause { node }] {
        Scene::run(2, 3, async |scene| {
            scene.hold(scene.third).await;
            scene.apply(&fault(scene.third));
            let waited_ms = scene.write_ms(scene.first).await;
            assert!((300..=700).contains(&waited_ms), "{waited_ms} ms");
            assert!(scene.write_ms(scene.first).await < 20);
        });
    }
}

#[test]
fn writes_do_not_wait_for_a_holder_that_has_closed() {
    for leads in [false, true] {
        Scene::run(3, 3, async |scene| {
            let holder = if leads { scene.first } else { scene.third };
            scene.hold(holder).await;
            scene.world.cluster.node(holder).close(None).await.unwrap();
            let waited_ms = scene.write_ms(scene.second).await;
            assert!(waited_ms < 200, "{waited_ms} ms");
        });
    }
}

#[test]
fn a_node_gives_up_its_lease_without_reads_or_without_the_setting() {
    Scene::run(4, 3, async |scene| {
        scene.hold(scene.third).await;
        scene.sleep(11_000).await;
        assert_eq!(scene.read(scene.third).await, None);
        for local_reads in [false, true] {
            let changes = BucketChanges {
                local_reads: Some(local_reads),
                ..BucketChanges::default()
            };
            scene
                .world
                .cluster
                .node(0)
                .alter_bucket("sessions", changes)
                .await
                .unwrap();
            for _ in 0..2 {
                scene.sleep(1_000).await;
                scene.read(scene.third).await;
            }
            assert_eq!(scene.read(scene.third).await.is_some(), local_reads);
        }
    });
}

#[test]
fn the_leader_answers_for_a_value_that_is_about_to_expire() {
    Scene::run(5, 3, async |scene| {
        scene
            .at(scene.first)
            .put(OTHER, "7")
            .ttl(3_000 * MS)
            .await
            .unwrap();
        scene.hold(scene.third).await;
        scene.sleep(500).await;
        assert_eq!(scene.read_key(scene.third, OTHER).await, Some(7));
        scene.sleep(2_000).await;
        assert_eq!(scene.read_key(scene.third, OTHER).await, None);
    });
}

#[test]
fn a_write_that_a_holder_misses_is_caught() {
    for bug in [
        Bug::CommitsWithoutHolders,
        Bug::LeasesNeverEnd,
        Bug::AnswersEarlyDespiteLease,
    ] {
        is_caught_in(bug, &async |scene| {
            scene.hold(scene.third).await;
            scene.apply(&Fault::Isolate { node: scene.third });
            scene.is_stale(scene.second, scene.third).await
        });
    }
}

#[test]
fn a_lease_without_a_margin_for_drift_is_caught() {
    is_caught_in(Bug::HolderIgnoresDrift, &async |scene| {
        scene.world.cluster.set_drift(scene.first, 50_000);
        scene.world.cluster.set_drift(scene.third, -50_000);
        scene.hold(scene.third).await;
        scene.apply(&Fault::Isolate { node: scene.third });
        // With each answer of a follower, the leader looks whether the lease has ended.
        for number in 0..200 {
            let scene = scene.clone();
            scene.world.env.clone().spawn(async move {
                scene.sleep(3 * number).await;
                let _ended = scene.at(scene.first).put(OTHER, "1").await;
            });
        }
        scene.is_stale(scene.first, scene.third).await
    });
}

/// The leader holds a lease, and does not notice that it was replaced.
#[test]
fn leases_of_a_deposed_leader_are_caught() {
    for bug in [Bug::LeaderAloneGrants, Bug::GrantsInLaterTerms] {
        is_caught_in(bug, &async |scene| {
            scene.hold(scene.first).await;
            scene.cut(scene.first, scene.second);
            // The third owner still answers the leader, but cannot forward the write to it.
            scene.apply(&Fault::BlockDials {
                from: scene.third,
                to: scene.first,
            });
            scene.apply(&Fault::Kill { node: scene.third });
            scene.apply(&Fault::Restart { node: scene.third });
            scene.is_stale(scene.second, scene.first).await
        });
    }
}

/// The shard returns to its first owner, which the holder cannot reach.
#[test]
fn a_leader_that_does_not_hear_of_a_holder_is_caught() {
    is_caught_in(Bug::VotesNameNoHolders, &async |scene| {
        scene.let_second_lead().await;
        for _ in 0..500 {
            if scene.is_stale(scene.first, scene.third).await {
                return true;
            }
            scene.sleep(20).await;
        }
        false
    });
}

#[test]
fn a_grantor_that_forgets_its_lease_in_a_restart_is_caught() {
    is_caught_in(Bug::RestartForgetsLeases, &async |scene| {
        scene.let_second_lead().await;
        scene.apply(&Fault::Kill { node: scene.second });
        scene.cut(scene.second, scene.third);
        scene.apply(&Fault::Restart { node: scene.second });
        scene.sleep(20).await;
        scene.is_stale(scene.first, scene.third).await
    });
}

/// A large value is slow on its way to one owner, while small messages are not.
async fn delay_updates(scene: &Scene, to: u32) {
    let slow = LinkQuality {
        delay_per_mb: 400 * MS,
        ..LinkQuality::default()
    };
    scene
        .world
        .cluster
        .network()
        .set_link(&format!("m{}", scene.first), &format!("m{to}"), slow);
    let put = scene.at(scene.first).put(OTHER, vec![0_u8; 500_000]);
    scene.world.env.spawn(async move { drop(put.await) });
    scene.sleep(5).await;
}

#[test]
fn a_holder_that_lacks_earlier_writes_is_caught() {
    is_caught_in(Bug::HolderLacksBatches, &async |scene| {
        delay_updates(scene, scene.third).await;
        let sum = scene.at(scene.first).strong().incr(KEY, 1).await.unwrap();
        scene.hold(scene.third).await;
        scene
            .read(scene.third)
            .await
            .is_some_and(|found| found < sum)
    });
}

#[test]
fn a_holder_that_reads_a_write_before_the_other_has_it_is_caught() {
    is_caught_in(Bug::HolderReadsUncommitted, &async |scene| {
        scene.hold(scene.second).await;
        scene.hold(scene.third).await;
        scene.apply(&Fault::Isolate { node: scene.third });
        let incr = scene.at(scene.first).strong().incr(KEY, 1);
        scene.world.env.spawn(async move { drop(incr.await) });
        scene.sleep(20).await;
        scene.read(scene.second).await > scene.read(scene.third).await
    });
}

#[test]
fn a_holder_with_a_full_disk_that_blocks_writes_is_caught() {
    is_caught_in(Bug::StuckHoldersRenew, &async |scene| {
        scene.hold(scene.third).await;
        scene.apply(&Fault::Fill {
            node: scene.third,
            full: true,
        });
        scene
            .at(scene.first)
            .strong()
            .incr(KEY, 1)
            .timeout(1_100 * MS)
            .await
            .is_err()
    });
}

/// `second` names the key before its commit, and no owner names it to `third` again.
#[test]
fn a_watcher_that_reads_by_a_lease_is_caught() {
    is_caught_in(Bug::WatchersReadLocally, &async |scene: &Scene| {
        let mirror = scene
            .at(scene.third)
            .mirror(MirrorOptions::default())
            .await
            .unwrap();
        scene.hold(scene.third).await;
        scene.cut(scene.first, scene.third);
        scene.write_ms(scene.first).await;
        mirror.sync(Some(20_000 * MS)).await.is_ok()
            && mirror.get(KEY.as_bytes()).unwrap().unwrap() != "2"
    });
}
