//! Planted bugs of strong buckets, as in `planted`.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use ringkeep::{Bucket, BucketChanges, ErrorKind, Replicas};
use ringkeep_base::planted::Bug;
use ringkeep_base::settings::Durability;
use ringkeep_simulation::World;
use ringkeep_simulation::cluster::{Cluster, Plan};
use ringkeep_simulation::faults::{Fault, Timed};
use ringkeep_simulation::strong::{Report, run, run_with};
use ringkeep_storage::Engine;
use ringkeep_storage::key::STRONG;
use ringkeep_wire::LinkQuality;

use super::planted::is_caught;
use super::seeds::on_all_threads;
use super::strong::{create, key_of, owners, put_all};

/// The bugs that random faults reveal.
const BUGS: [Bug; 6] = [
    Bug::AnswersUncommitted,
    Bug::AnyoneLeads,
    Bug::SkipsBatches,
    Bug::FollowsOldLeaders,
    Bug::RepeatsCountTwice,
    Bug::PromisesAreForgotten,
];
/// Long enough for all replicas to catch up.
const SETTLED: Duration = Duration::from_secs(20);

fn is_broken(report: &Report) -> bool {
    report
        .violations
        .iter()
        .any(|found| found.promise.ends_with("linearizable"))
}

/// Checks that a scene on three machines reveals a bug. The scene returns whether a promise was broken.
fn is_caught_in(bug: Bug, durability: Durability, scene: &impl AsyncFn(&World) -> bool) {
    is_caught(bug, |seed| {
        World::run(Plan::new(seed, 3, durability), async |world| {
            world.cluster.start_all().await.expect("no fault is active");
            scene(&world).await
        })
    });
}

#[test]
fn random_faults_reveal_planted_bugs() {
    on_all_threads(0..BUGS.len() as u64, |at| {
        is_caught(BUGS[usize::try_from(at).unwrap()], |seed| {
            is_broken(&run(seed))
        });
    });
}

/// An owner is cut off and misses writes. Then the second one loses power, and the third one is killed for a
/// while. Only the killed one still has the last writes.
fn power_failure(seed: u64) -> Vec<Timed> {
    let machine = |place: u64| u32::try_from((seed + place) % 3).unwrap_or(0);
    let (behind, crashed, killed) = (machine(0), machine(1), machine(2));
    let faults = [
        (0, Fault::Isolate { node: behind }),
        (300, Fault::Kill { node: killed }),
        (
            300,
            Fault::Crash {
                node: crashed,
                random: 0,
            },
        ),
        (300, Fault::Heal),
        (400, Fault::Restart { node: crashed }),
        (3_000, Fault::Restart { node: killed }),
    ];
    let began_ms = 1_000 + seed * 10;
    faults
        .map(|(after_ms, fault)| Timed {
            at_ms: began_ms + after_ms,
            fault,
        })
        .into()
}

/// Purely random faults show this bug in only one of 200 seeds.
#[test]
fn votes_of_replicas_that_lost_batches_are_caught() {
    is_caught(Bug::DoubtedReplicasVote, |seed| {
        is_broken(&run_with(
            Plan::new(seed, 3, Durability::Interval),
            &power_failure(seed),
        ))
    });
}

/// Purely random faults show this bug too rarely. Here, each machine in turn is cut off while it may lead.
#[test]
fn the_checker_catches_unconfirmed_reads() {
    is_caught(Bug::ReadsUnconfirmed, |seed| {
        let cut_off = |node: u32| {
            let at_ms = 500 + seed * 10 + u64::from(node) * 3_000;
            [
                Timed {
                    at_ms,
                    fault: Fault::Isolate { node },
                },
                Timed {
                    at_ms: at_ms + 2_500,
                    fault: Fault::Heal,
                },
            ]
        };
        let faults: Vec<_> = (0..3).flat_map(cut_off).collect();
        is_broken(&run_with(Plan::new(seed, 3, Durability::Sync), &faults))
    });
}

fn bucket(cluster: &Cluster, machine: u32, name: &str) -> Bucket {
    cluster.node(machine).bucket(name)
}

async fn wait_until(world: &World, holds: impl Fn() -> bool) {
    let began_ms = world.stopwatch.elapsed_ms();
    while !holds() {
        world.env.sleep(Duration::from_millis(10)).await;
        assert!(
            world.stopwatch.elapsed_ms() < began_ms + 120_000,
            "the scene does not continue"
        );
    }
}

/// The leader is cut off, and is asked for a key after its successor has changed it. Random faults do not
/// reveal `OldConfirmations` within 200 seeds.
#[test]
fn reads_of_a_deposed_leader_are_caught() {
    for bug in [Bug::ReadsUnconfirmed, Bug::OldConfirmations] {
        is_caught_in(bug, Durability::Sync, &async |world| {
            let node = world.cluster.node(0);
            let jobs = create(&node, "jobs", 3).await;
            let key = key_of(&node, &jobs, 1);
            bucket(&world.cluster, 1, "jobs")
                .put(key.clone(), "1")
                .await
                .unwrap();
            world.cluster.apply(&Fault::Isolate { node: 1 });
            jobs.put(key.clone(), "2").timeout(SETTLED).await.unwrap();
            bucket(&world.cluster, 1, "jobs").get(key).await.is_ok()
        });
    }
}

/// The leader loses power and a committed write. It is back before the others notice.
#[test]
fn a_term_that_outlives_a_restart_is_caught() {
    is_caught_in(
        Bug::TermOutlivesRestart,
        Durability::Interval,
        &async |world| {
            let World { cluster, env, .. } = world;
            let node = cluster.node(0);
            let jobs = create(&node, "jobs", 3).await;
            let key = key_of(&node, &jobs, 1);
            jobs.put(key.clone(), "1").await.unwrap();
            cluster
                .numbers()
                .for_each(|machine| cluster.engine(machine).unwrap().flush().unwrap());
            jobs.put(key.clone(), "2").await.unwrap();
            cluster.apply(&Fault::Crash { node: 1, random: 0 });
            cluster.apply(&Fault::Restart { node: 1 });
            env.sleep(Duration::from_millis(20)).await;
            let found = bucket(cluster, 1, "jobs").get(key).await;
            matches!(found, Ok(value) if value.as_deref() != Some(&b"2"[..]))
        },
    );
}

/// The first attempt of a request arrives late. Its client has repeated it meanwhile, and was told that the
/// key exists.
#[test]
fn a_forgotten_refusal_is_caught() {
    is_caught_in(Bug::ForgetsRefusals, Durability::Sync, &async |world| {
        let World { cluster, env, .. } = world;
        let client = cluster.outside(7).await.unwrap().store;
        let jobs = create(&client, "jobs", 3).await;
        let key = key_of(&client, &jobs, 0);
        jobs.put(key.clone(), "1").await.unwrap();
        let slow = |ms| LinkQuality {
            delay: Duration::from_millis(ms),
            ..LinkQuality::default()
        };
        // The leader gets used to half of the delay. It would refuse a request that is later than its timeout.
        cluster.network().set_link("c7", "m0", slow(1_500));
        for _ in 0..6 {
            jobs.get(key.clone()).await.unwrap();
        }
        cluster.network().set_link("c7", "m0", slow(3_000));
        let put = jobs
            .put(key.clone(), "2")
            .if_absent()
            .timeout(Duration::from_secs(10));
        let error = put.await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConditionFailed, "{error}");
        bucket(cluster, 1, "jobs")
            .delete(key.clone())
            .await
            .unwrap();
        env.sleep(SETTLED).await;
        bucket(cluster, 1, "jobs").get(key).await.unwrap().is_some()
    });
}

/// Changes the number of owners in the bucket `jobs`. Returns as soon as a key has its new owners.
async fn resize(world: &World, key: &str, n: u8) {
    let node = world.cluster.node(0);
    let changes = BucketChanges {
        n: Some(Replicas::Count(n)),
        ..BucketChanges::default()
    };
    node.alter_bucket("jobs", changes)
        .await
        .expect("most machines run");
    wait_until(world, || owners(&node, "jobs", key).len() == usize::from(n)).await;
}

/// Two more machines become owners, but the data reaches them slowly. Once they have taken over, the first
/// owner is cut off. Returns whether they lack a value.
async fn new_owners_lack_a_value(world: &World) -> bool {
    const VALUES: u32 = 40;
    let node = world.cluster.node(0);
    let jobs = create(&node, "jobs", 1).await;
    let tag = key_of(&node, &jobs, 2);
    let key = |number: u32| format!("{{{tag}}}{number}");
    for number in 0..VALUES {
        // Each value is sent in a message of its own.
        jobs.put(key(number), vec![0_u8; 300_000])
            .await
            .expect("no fault is active");
    }
    let slow = LinkQuality {
        delay_per_mb: Duration::from_secs(2),
        ..LinkQuality::default()
    };
    for to in ["m0", "m1"] {
        world.cluster.network().set_link("m2", to, slow);
    }
    resize(world, &tag, 3).await;
    world.cluster.apply(&Fault::Isolate { node: 2 });
    let last = jobs.get(key(VALUES - 1)).timeout(SETTLED).await;
    !matches!(last, Ok(Some(_)))
}

#[test]
fn owners_that_take_over_too_early_are_caught() {
    is_caught_in(Bug::MovesEarly, Durability::Sync, &async |world| {
        new_owners_lack_a_value(world).await
    });
}

/// The only owner counts while two more machines become owners. Its messages reach them slowly, and it is cut off
/// once they have taken over.
#[test]
fn a_commit_by_the_present_owners_alone_is_caught() {
    is_caught_in(Bug::OneSetCommits, Durability::Sync, &async |world| {
        let World { cluster, env, .. } = world;
        let node = cluster.node(0);
        let jobs = create(&node, "jobs", 1).await;
        let key = key_of(&node, &jobs, 2);
        let counted = Arc::new(AtomicI64::new(
            jobs.strong().incr(key.clone(), 1).await.unwrap(),
        ));
        let counter = (
            bucket(cluster, 2, "jobs"),
            key.clone(),
            Arc::clone(&counted),
            env.clone(),
        );
        env.spawn(async move {
            let (jobs, key, counted, env) = counter;
            while let Ok(sum) = jobs.strong().incr(key.clone(), 1).await {
                counted.store(sum, Ordering::Relaxed);
                env.sleep(Duration::from_millis(10)).await;
            }
        });
        for to in [0, 1] {
            cluster.apply(&Fault::Link {
                from: 2,
                to,
                delay_ms: 150,
                lost_per_million: 0,
            });
        }
        resize(world, &key, 3).await;
        cluster.apply(&Fault::Isolate { node: 2 });
        let acknowledged = counted.load(Ordering::Relaxed);
        // A read finds the next leader. It could not tell whether the last one has executed a repeated write.
        jobs.get(key.clone()).timeout(SETTLED).await.unwrap();
        jobs.strong().incr(key, 0).await.unwrap() < acknowledged
    });
}

/// The leader commits a write with one follower. Then both are killed, and only the leader returns.
#[test]
fn a_batch_that_is_sent_before_it_is_written_is_caught() {
    is_caught_in(Bug::SendsUnwritten, Durability::Interval, &async |world| {
        let World { cluster, env, .. } = world;
        let node = cluster.node(0);
        let jobs = create(&node, "jobs", 3).await;
        let key = key_of(&node, &jobs, 0);
        jobs.put(key.clone(), "1").await.unwrap();
        env.sleep(Duration::from_secs(1)).await;
        cluster.apply(&Fault::Isolate { node: 2 });
        jobs.put(key.clone(), "2").await.unwrap();
        [0, 1]
            .into_iter()
            .for_each(|node| cluster.apply(&Fault::Kill { node }));
        cluster.apply(&Fault::Heal);
        cluster.apply(&Fault::Restart { node: 0 });
        env.sleep(SETTLED).await;
        bucket(cluster, 2, "jobs")
            .get(key)
            .await
            .unwrap()
            .as_deref()
            != Some(&b"2"[..])
    });
}

/// Machine 0 becomes the only owner. Machine 1 does not hear of it, and asks machine 2 for its vote.
#[test]
fn votes_of_former_owners_are_caught() {
    is_caught_in(Bug::FormerOwnersVote, Durability::Sync, &async |world| {
        let World { cluster, env, .. } = world;
        let node = cluster.node(0);
        let jobs = create(&node, "jobs", 3).await;
        let key = key_of(&node, &jobs, 0);
        jobs.put(key.clone(), "1").await.unwrap();
        env.sleep(Duration::from_secs(1)).await;
        cluster.apply(&Fault::Isolate { node: 1 });
        resize(world, &key, 1).await;
        // Machine 2 deletes its replica.
        env.sleep(Duration::from_secs(5)).await;
        jobs.put(key.clone(), "2").await.unwrap();
        cluster.network().heal_both("m1", "m2");
        let found = bucket(cluster, 1, "jobs").get(key).await;
        matches!(found, Ok(value) if value.as_deref() != Some(&b"2"[..]))
    });
}

/// Lets the second owner of the keys with the tag `j` miss so much that it catches up in pages.
/// It stays cut off. Returns all owners. The first one leads.
async fn leave_behind(world: &World) -> [u32; 3] {
    let cluster = &world.cluster;
    let node = cluster.node(0);
    create(&node, "jobs", 3)
        .await
        .put("{j}x", "1")
        .await
        .expect("no fault is active");
    world.env.sleep(Duration::from_secs(1)).await;
    let owners: [u32; 3] = owners(&node, "jobs", "{j}")
        .try_into()
        .expect("the key has three owners");
    let [leader, behind, _] = owners;
    cluster.apply(&Fault::Isolate { node: behind });
    // An update ends after the last change of each of its keys. So it would need both values, which are too
    // large together.
    for key in ["{j}0", "{j}1", "{j}0"] {
        let put = bucket(cluster, leader, "jobs").put(key, vec![0_u8; 4_500_000]);
        put.await.expect("two of three owners are left");
    }
    owners
}

/// Kills the leader, so that the second owner takes over. Returns whether that lacks a key.
async fn next_leader_lacks(world: &World, [leader, next, _]: [u32; 3], key: &'static str) -> bool {
    world.cluster.apply(&Fault::Kill { node: leader });
    world.env.sleep(SETTLED).await;
    matches!(
        bucket(&world.cluster, next, "jobs").get(key).await,
        Ok(None)
    )
}

#[test]
fn a_copy_without_its_last_pages_is_caught() {
    is_caught_in(Bug::AdoptsPartOfACopy, Durability::Sync, &async |world| {
        let owners = leave_behind(world).await;
        world.cluster.apply(&Fault::Heal);
        world.env.sleep(SETTLED).await;
        next_leader_lacks(world, owners, "{j}1").await
    });
}

/// The place of a key among the strong records on a machine's disk.
fn place_of(cluster: &Cluster, machine: u32, key: &str) -> Option<u64> {
    let engine = cluster.engine(machine).expect("the machine runs");
    let page = engine
        .scan(&[STRONG], &[STRONG + 1], usize::MAX, usize::MAX)
        .expect("memory can be read");
    let place = page
        .items
        .iter()
        .rposition(|(stored, _)| stored.ends_with(key.as_bytes()));
    place.map(|place| place as u64)
}

/// Damages the block that contains a key. A block has three records.
fn damage(cluster: &Cluster, machine: u32, key: &str) {
    let place = place_of(cluster, machine, key).expect("the machine has the key");
    // Multiples of three would select a record of an eventual bucket.
    let random = place - u64::from(place.is_multiple_of(3));
    cluster.apply(&Fault::Damage {
        node: machine,
        random,
    });
}

/// A replica catches up, and the disk damages its first page before the last one is there.
#[test]
fn a_copy_that_outlives_damage_is_caught() {
    is_caught_in(Bug::CopyOutlivesDamage, Durability::Sync, &async |world| {
        let World { cluster, env, .. } = world;
        let node = cluster.node(0);
        let solo = create(&node, "solo", 1).await;
        put_all(&solo).await;
        let owners = leave_behind(world).await;
        let behind = owners[1];
        let other_key = key_of(&node, &solo, behind);
        // Each page waits for the disk.
        cluster.slow_syncs(300);
        cluster.apply(&Fault::Heal);
        wait_until(world, || place_of(cluster, behind, "{j}0").is_some()).await;
        damage(cluster, behind, "{j}0");
        // Nothing reads the copy yet. Once a read finds other damage, the node learns of all.
        damage(cluster, behind, &other_key);
        let _damaged = bucket(cluster, behind, "solo").get(other_key).await;
        cluster.slow_syncs(0);
        env.sleep(SETTLED).await;
        next_leader_lacks(world, owners, "{j}0").await
    });
}

/// A new owner is killed while it writes a table.
#[test]
fn a_copy_that_outlives_its_table_is_caught() {
    is_caught_in(
        Bug::CopyOutlivesItsTable,
        Durability::Sync,
        &async |world| {
            let World { cluster, env, .. } = world;
            let node = cluster.node(0);
            let jobs = create(&node, "jobs", 1).await;
            let tag = key_of(&node, &jobs, 2);
            let keys: Vec<_> = (0..100)
                .map(|number| format!("{{{tag}}}{number:02}"))
                .collect();
            for key in &keys {
                jobs.put(key.clone(), vec![0_u8; 20_000]).await.unwrap();
            }
            // Each page waits for the disk.
            cluster.slow_syncs(100);
            let interrupt = async {
                wait_until(world, || place_of(cluster, 1, &keys[0]).is_some()).await;
                env.sleep(Duration::from_millis(env.random_below(400)))
                    .await;
                cluster.apply(&Fault::Kill { node: 1 });
                cluster.slow_syncs(0);
                cluster.apply(&Fault::Restart { node: 1 });
            };
            tokio::join!(resize(world, &tag, 3), interrupt);
            env.sleep(SETTLED).await;
            keys.iter().any(|key| place_of(cluster, 1, key).is_none())
        },
    );
}

/// The leader is killed in the middle of a catch-up that the third owner, which has no later batch than the second
/// one, does not take part in.
#[test]
fn a_leader_that_is_partly_updated_is_caught() {
    is_caught_in(Bug::PartialReplicasLead, Durability::Sync, &async |world| {
        let World { cluster, env, .. } = world;
        let jobs = create(&cluster.node(0), "jobs", 3).await;
        jobs.put("{j}x", "1").await.unwrap();
        env.sleep(Duration::from_secs(1)).await;
        let [leader, second, third] = owners(&cluster.node(0), "jobs", "{j}").try_into().unwrap();
        [second, third]
            .into_iter()
            .for_each(|node| cluster.apply(&Fault::Kill { node }));
        for key in ["{j}0", "{j}1", "{j}0"] {
            let put = bucket(cluster, leader, "jobs").put(key, vec![0_u8; 4_500_000]);
            env.spawn(async move { drop(put.timeout(Duration::from_millis(500)).await) });
            env.sleep(Duration::from_millis(10)).await;
        }
        // The next term inherits these batches.
        cluster.apply(&Fault::Kill { node: leader });
        cluster.slow_syncs(300);
        [leader, second]
            .into_iter()
            .for_each(|node| cluster.apply(&Fault::Restart { node }));
        wait_until(world, || {
            cluster.live(second).is_some() && place_of(cluster, second, "{j}0").is_some()
        })
        .await;
        cluster.apply(&Fault::Kill { node: leader });
        cluster.apply(&Fault::Restart { node: third });
        env.sleep(SETTLED).await;
        // The last put without the one before it.
        let has = async |key| {
            bucket(cluster, third, "jobs")
                .get(key)
                .await
                .unwrap()
                .is_some()
        };
        has("{j}0").await && !has("{j}1").await
    });
}
