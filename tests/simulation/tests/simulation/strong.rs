//! Strong buckets under random faults: every seed must be linearizable.
//! `RINGKEEP_SEEDS`, `RINGKEEP_SEED_FIRST` and `RINGKEEP_SEED` work as for the other seeds. `RINGKEEP_BUG=b`
//! plants a bug, so that the test lists the seeds that find it.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use ringkeep::{
    Bucket, BucketSettings, Consistency, Error, ErrorKind, Kind, Replicas, Result, Store,
    Transaction, WriteOptions,
};
use ringkeep_base::planted::{Bug, plant};
use ringkeep_base::settings::Durability;
use ringkeep_simulation::World;
use ringkeep_simulation::cluster::{Plan, data_centre};
use ringkeep_simulation::faults::Fault;
use ringkeep_simulation::strong::{Report, run, run_with_ballast, run_with_local_reads};
use ringkeep_storage::Engine;

use super::planted::stored_seed;
use super::seeds::{number, on_all_threads, seeds};

/// The bug that `RINGKEEP_BUG` names.
fn named_bug() -> Option<Bug> {
    let name = std::env::var("RINGKEEP_BUG").ok()?;
    let bug = Bug::ALL
        .iter()
        .copied()
        .find(|bug| format!("{bug:?}") == name);
    Some(bug.unwrap_or_else(|| panic!("RINGKEEP_BUG={name:?} is not in core/base/src/planted.rs")))
}

#[test]
fn strong_buckets_are_linearizable_under_faults() {
    all_seeds_pass(run, seeds(50, 300));
}

#[test]
fn strong_buckets_are_linearizable_while_replicas_catch_up() {
    all_seeds_pass(run_with_ballast, seeds(10, 60));
}

#[test]
fn a_leader_serves_again_if_its_transfer_is_canceled() {
    assert_eq!(run_with_local_reads(184).violations, []);
}

#[test]
fn local_reads_are_linearizable_under_faults() {
    let share = all_seeds_pass(run_with_local_reads, seeds(30, 200));
    assert!(
        share > 0.05,
        "only {share} of the transactions were local reads"
    );
}

/// Returns the share of local reads among the answers.
fn all_seeds_pass(run: fn(u64) -> Report, seeds: Range<u64>) -> f64 {
    let bug = named_bug();
    if let Some(seed) = number("RINGKEEP_SEED") {
        plant(bug);
        let report = run(seed);
        report.log.iter().for_each(|line| println!("{line}"));
        assert_eq!(report.violations, []);
        return 1.0;
    }
    let reports = on_all_threads(seeds, |seed| {
        plant(bug);
        (seed, run(seed))
    });
    let mut sent = 0;
    let mut answered = 0;
    let mut local_reads = 0.0;
    let mut failures = Vec::new();
    for (seed, report) in reports {
        sent += report.sent;
        answered += report.answered;
        local_reads += report.local_reads;
        failures.extend(
            report
                .violations
                .first()
                .map(|found| format!("seed {seed}: {found}")),
        );
    }
    println!("{sent} transactions, {answered} answered, at least {local_reads} locally");
    assert!(
        failures.is_empty(),
        "{} seeds failed\n{}",
        failures.len(),
        failures.join("\n")
    );
    assert!(
        answered * 2 > sent,
        "{answered} of {sent} transactions were answered"
    );
    local_reads / f64::from(u32::try_from(answered).unwrap())
}

/// Isolates a leader with a write that no other replica has. It must not return that write when it
/// leads again.
fn lost_write_returns(planted: Option<Bug>) -> bool {
    plant(planted);
    let returned = World::run(
        Plan::new(stored_seed(Bug::DivergedKeysStay), 3, Durability::Sync),
        async |world| {
            let World { cluster, env, .. } = world;
            cluster.start_all().await.unwrap();
            create(&cluster.node(0), "jobs", 3).await;
            let jobs = |machine: u32| cluster.node(machine).bucket("jobs");
            let pause = |seconds| env.sleep(Duration::from_secs(seconds));
            // All replicas are at the same position, so the first owner leads.
            jobs(0).put("{j}other", "1").await.unwrap();
            let owners = owners(&cluster.node(0), "jobs", "{j}");
            let (old, new) = (owners[0], owners[1]);
            cluster.apply(&Fault::Isolate { node: old });
            let error = jobs(old)
                .put("{j}lost", "x")
                .timeout(Duration::from_secs(3))
                .await
                .unwrap_err();
            assert!(error.maybe_applied());
            pause(10).await;
            assert_eq!(jobs(new).get("{j}lost").await.unwrap(), None);
            cluster.apply(&Fault::Heal);
            pause(10).await;
            // The deposed leader catches up, and then the new leader is killed.
            jobs(new).put("{j}other", "2").await.unwrap();
            pause(1).await;
            cluster.apply(&Fault::Kill { node: new });
            pause(10).await;
            jobs(old).get("{j}lost").await.unwrap().is_some()
        },
    );
    plant(None);
    returned
}

#[test]
fn a_write_that_only_a_deposed_leader_had_does_not_return() {
    assert!(!lost_write_returns(None));
    assert!(
        lost_write_returns(Some(Bug::DivergedKeysStay)),
        "the planted bug was not found"
    );
}

/// The leader deletes expired values, and an isolated replica does not hear of it.
#[test]
fn a_stale_read_returns_no_expired_value() {
    World::run(Plan::new(12, 3, Durability::Sync), async |world| {
        let World { cluster, env, .. } = world;
        cluster.start_all().await.unwrap();
        create(&cluster.node(0), "jobs", 3).await;
        let jobs = |machine: u32| cluster.node(machine).bucket("jobs");
        jobs(0)
            .put("{j}a", "1")
            .ttl(Duration::from_secs(3))
            .await
            .unwrap();
        let last = owners(&cluster.node(0), "jobs", "{j}")[2];
        env.sleep(Duration::from_millis(500)).await;
        cluster.apply(&Fault::Isolate { node: last });
        let stale = || async {
            jobs(last)
                .get("{j}a")
                .consistency(Consistency::One)
                .await
                .unwrap()
        };
        assert_eq!(stale().await.as_deref(), Some(&b"1"[..]));
        env.sleep(Duration::from_secs(3)).await;
        assert_eq!(stale().await, None);
    });
}

pub(crate) async fn create(store: &Store, name: &str, n: u8) -> Bucket {
    let settings = BucketSettings {
        kind: Kind::Strong,
        ..BucketSettings::named(name, Replicas::Count(n))
    };
    store.create_bucket(settings).await.unwrap();
    store.bucket(name)
}

/// The machines that own a key, in order. The first one leads a new bucket.
pub(crate) fn owners(store: &Store, bucket: &str, key: &str) -> Vec<u32> {
    let topology = store.topology().unwrap();
    let bucket = topology.bucket_named(bucket).unwrap();
    let owners = topology
        .replica_set(topology.partition_of(bucket.id, key.as_bytes()), bucket)
        .present();
    owners.iter().map(|owner| owner.0 - 1).collect()
}

/// Returns a key whose first owner is this machine.
pub(crate) fn key_of(store: &Store, bucket: &Bucket, machine: u32) -> String {
    let mut keys = (0..100).map(|number| format!("k{number}"));
    keys.find(|key| owners(store, bucket.name(), key)[0] == machine)
        .unwrap()
}

pub(crate) async fn put_all(bucket: &Bucket) {
    for number in 0..30 {
        bucket.put(format!("k{number}"), "v").await.unwrap();
    }
}

/// A restarted node answers before it notices that its clock is an hour ahead. The client must not
/// send that time to other leaders for good.
#[test]
fn a_wrong_clock_stops_no_other_leader() {
    World::run(Plan::new(13, 3, Durability::Sync), async |world| {
        let World { cluster, env, .. } = world;
        cluster.start_all().await.unwrap();
        let client = cluster.outside(7).await.unwrap().store;
        let jobs = create(&client, "jobs", 3).await;
        let solo = create(&client, "solo", 1).await;
        let key = key_of(&client, &solo, 2);
        solo.put(key.clone(), "v").await.unwrap();
        cluster.apply(&Fault::Kill { node: 2 });
        env.sleep(Duration::from_secs(10)).await;
        // The other two machines lead these keys from now on.
        put_all(&jobs).await;
        cluster.apply(&Fault::Skew {
            node: 2,
            ahead_ms: 3_600_000,
        });
        cluster.apply(&Fault::Restart { node: 2 });
        env.sleep(Duration::from_millis(100)).await;
        assert!(solo.get(key.clone()).await.unwrap().is_some());
        put_all(&jobs).await;
        // Once the node knows, it leads no keys that others have, but still passes requests on.
        env.sleep(Duration::from_secs(5)).await;
        put_all(&cluster.node(2).bucket("jobs")).await;
        assert!(
            solo.get(key).await.unwrap().is_some(),
            "the only owner leads, by the cluster's time"
        );
    });
}

/// The restarted node leads keys before it notices that its clock is an hour ahead. The owners that
/// take over these keys keep their own clocks.
#[test]
fn versions_of_a_wrong_clock_move_no_other_clock() {
    World::run(Plan::new(16, 3, Durability::Sync), async |world| {
        let World { cluster, env, .. } = world;
        cluster.start_all().await.unwrap();
        let client = cluster.outside(7).await.unwrap().store;
        let jobs = create(&client, "jobs", 3).await;
        put_all(&jobs).await;
        cluster.apply(&Fault::Kill { node: 2 });
        cluster.apply(&Fault::Skew {
            node: 2,
            ahead_ms: 3_600_000,
        });
        cluster.apply(&Fault::Restart { node: 2 });
        for _ in 0..3 {
            env.sleep(Duration::from_secs(3)).await;
            put_all(&jobs).await;
        }
        for machine in [0, 1] {
            assert_eq!(cluster.node(machine).metrics()["clock_lead_ms"], 0.0);
        }
    });
}

/// A client that has just created a bucket may ask a member that has not heard of it yet.
#[test]
fn a_new_bucket_can_be_used_at_every_member_at_once() {
    World::run(Plan::new(14, 3, Durability::Sync), async |world| {
        let World { cluster, .. } = world;
        cluster.start_all().await.unwrap();
        let client = cluster.outside(7).await.unwrap().store;
        put_all(&create(&client, "jobs", 3).await).await;
        for from in [0, 1] {
            cluster.apply(&Fault::Link {
                from,
                to: 2,
                delay_ms: 200,
                lost_per_million: 0,
            });
        }
        // Each key has one owner, so the last machine has to answer for some of them.
        put_all(&create(&client, "solo", 1).await).await;
    });
}

#[test]
fn a_write_to_full_disks_fails_after_a_few_messages() {
    World::run(Plan::new(15, 3, Durability::Sync), async |world| {
        let World { cluster, .. } = world;
        cluster.start_all().await.unwrap();
        let client = cluster.outside(7).await.unwrap().store;
        let jobs = create(&client, "jobs", 3).await;
        jobs.put("k", "v").await.unwrap();
        cluster
            .numbers()
            .for_each(|machine| cluster.fill(machine, true));
        cluster.network().record();
        let error = jobs.put("k", "w").await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::StorageFull, "{error}");
        let sent = cluster.network().take_log();
        let asked = sent
            .iter()
            .filter(|frame| frame.kind == ringkeep_wire::Kind::Transact)
            .count();
        assert!(asked <= 10, "{asked} requests");
    });
}

/// Both copies are needed to commit a write, so the whole one alone has every committed write.
#[test]
fn one_of_two_owners_elects_itself_if_the_other_is_damaged() {
    World::run(Plan::new(11, 3, Durability::Sync), async |world| {
        let World { cluster, env, .. } = world;
        cluster.start_all().await.unwrap();
        create(&cluster.node(0), "jobs", 2).await;
        let jobs = |machine: u32| cluster.node(machine).bucket("jobs");
        jobs(0).put("{j}a", "1").await.unwrap();
        let owners = owners(&cluster.node(0), "jobs", "{j}");
        let (leader, other) = (owners[0], owners[1]);
        cluster.apply(&Fault::Kill { node: leader });
        for random in [1, 2, 4, 5, 7, 8, 10, 11] {
            cluster.apply(&Fault::Damage {
                node: other,
                random,
            });
        }
        let stale = jobs(other).get("{j}a").consistency(Consistency::One).await;
        assert!(stale.is_err(), "the read met the damage: {stale:?}");
        env.sleep(Duration::from_secs(5)).await;
        cluster.apply(&Fault::Restart { node: leader });
        env.sleep(Duration::from_secs(20)).await;
        assert_eq!(
            jobs(other).get("{j}a").await.unwrap().as_deref(),
            Some(&b"1"[..])
        );
        jobs(other).put("{j}a", "2").await.unwrap();
    });
}

/// Each of three regions has one replica of every key. Some keys are led from the region that is cut off.
#[test]
fn a_region_that_is_cut_off_refuses_requests_while_the_others_go_on() {
    const KEYS: u32 = 20;
    let plan = Plan {
        regions: 3,
        ..Plan::new(13, 6, Durability::Sync)
    };
    World::run(plan, async |world| {
        let World { cluster, env, .. } = &world;
        cluster.start_all().await.unwrap();
        let n = Replicas::PerDc((0..3).map(|region| (data_centre(region), 1)).collect());
        let settings = BucketSettings {
            kind: Kind::Strong,
            ..BucketSettings::named("jobs", n)
        };
        cluster.node(0).create_bucket(settings).await.unwrap();
        let jobs = |machine: u32| cluster.node(machine).bucket("jobs");
        for key in 0..KEYS {
            jobs(0).strong().incr(format!("k{key}"), 1).await.unwrap();
        }
        // Machines 2 and 5 are in the third region.
        cluster.apply(&Fault::Split {
            groups: vec![0, 0, 1, 0, 0, 1],
        });
        env.sleep(Duration::from_secs(10)).await;
        for key in 0..KEYS {
            assert_eq!(
                jobs(key % 2)
                    .strong()
                    .incr(format!("k{key}"), 1)
                    .await
                    .unwrap(),
                2
            );
        }
        for key in 0..KEYS {
            let timeout = Duration::from_secs(2);
            assert!(
                jobs(2)
                    .get(format!("k{key}"))
                    .timeout(timeout)
                    .await
                    .unwrap_err()
                    .retryable()
            );
            assert!(
                jobs(5)
                    .strong()
                    .incr(format!("k{key}"), 1)
                    .timeout(timeout)
                    .await
                    .unwrap_err()
                    .retryable()
            );
        }
        cluster.apply(&Fault::Heal);
        world.settle().await;
        for machine in cluster.numbers() {
            for key in 0..KEYS {
                let found = jobs(machine).get(format!("k{key}")).await.unwrap();
                assert_eq!(found.as_deref(), Some(&b"2"[..]), "m{machine} k{key}");
            }
        }
    });
}

/// Each transaction writes the same number to two keys. The disks are synced after the tenth, and all machines
/// lose power after the twentieth. Returns the number that is left.
fn left_after_a_power_failure(seed: u64, durability: Durability) -> u64 {
    World::run(Plan::new(seed, 3, durability), async |world| {
        let World { cluster, env, .. } = &world;
        cluster.start_all().await.unwrap();
        create(&cluster.node(0), "jobs", 3).await;
        let jobs = |machine: u32| cluster.node(machine).bucket("jobs");
        for number in 1..=20_u64 {
            let bucket = jobs(0);
            let bucket = bucket.strong();
            let writes = bucket.transaction(async |t| {
                t.put("{j}a", number.to_string());
                t.put("{j}b", number.to_string());
                Ok(())
            });
            writes.await.unwrap();
            if number == 10 {
                cluster
                    .numbers()
                    .for_each(|machine| cluster.engine(machine).unwrap().flush().unwrap());
            }
        }
        for node in cluster.numbers() {
            cluster.apply(&Fault::Crash {
                node,
                random: env.random(),
            });
        }
        for node in cluster.numbers() {
            cluster.apply(&Fault::Restart { node });
        }
        env.sleep(Duration::from_secs(30)).await;
        let mut found = BTreeSet::new();
        for machine in cluster.numbers() {
            for key in ["{j}a", "{j}b"] {
                found.insert(jobs(machine).get(key).await.unwrap());
            }
        }
        assert_eq!(found.len(), 1, "seed {seed}: {found:?}");
        let left = found.pop_first().flatten().unwrap();
        std::str::from_utf8(&left).unwrap().parse().unwrap()
    })
}

#[test]
fn a_power_failure_everywhere_costs_only_writes_that_were_not_synced() {
    for seed in 0..10 {
        assert_eq!(
            left_after_a_power_failure(seed, Durability::Sync),
            20,
            "seed {seed}"
        );
        let left = left_after_a_power_failure(seed, Durability::Interval);
        assert!((10..=20).contains(&left), "seed {seed}: {left}");
    }
}

/// The members carry out increments, but their answers do not reach the client. It repeats each one after a member
/// has died, which may have been the leader.
#[test]
fn a_counter_counts_each_call_once_although_answers_are_lost() {
    World::run(Plan::new(17, 3, Durability::Sync), async |world| {
        let World { cluster, env, .. } = world;
        cluster.start_all().await.unwrap();
        let client = cluster.outside(7).await.unwrap().store;
        let jobs = create(&client, "jobs", 3).await;
        let mut carried_out = 0;
        for sum in 1..=9_u32 {
            // A client sends no write before it has had an answer.
            jobs.get("n").await.unwrap();
            cluster
                .numbers()
                .for_each(|machine| cluster.network().cut(&format!("m{machine}"), "c7"));
            let error = jobs
                .strong()
                .incr("n", 1)
                .timeout(Duration::from_secs(1))
                .await
                .unwrap_err();
            cluster.apply(&Fault::Heal);
            let found = cluster.node(0).bucket("jobs").get("n").await.unwrap();
            carried_out += usize::from(found == Some(sum.to_string().into()));
            cluster.apply(&Fault::Kill { node: sum % 3 });
            env.sleep(Duration::from_secs(5)).await;
            let repeated = jobs
                .strong()
                .incr("n", 1)
                .retry(error.request().unwrap())
                .await;
            assert_eq!(repeated.unwrap(), i64::from(sum));
            cluster.apply(&Fault::Restart { node: sum % 3 });
            env.sleep(Duration::from_secs(5)).await;
        }
        assert!(
            carried_out > 0,
            "no increment was carried out before it was repeated"
        );
    });
}

/// Increments `n` by a transaction or an update, which calls `read` once it has the number.
async fn count(
    jobs: &Bucket,
    updates: bool,
    retry: Option<&str>,
    read: impl Fn() + Send + 'static,
) -> Result<()> {
    let next = move |number: Option<&Bytes>| {
        read();
        let number = number.map_or(0, |text| {
            std::str::from_utf8(text).unwrap().parse::<u32>().unwrap()
        });
        Bytes::from((number + 1).to_string())
    };
    if updates {
        let options = WriteOptions {
            retry: retry.map(str::to_owned),
            ..WriteOptions::default()
        };
        return jobs
            .strong()
            .update("n", move |number| Ok(Some(next(number))))
            .options(options)
            .await
            .map(drop);
    }
    let steps = async |t: &mut Transaction| {
        let number = t.get("n").await?;
        t.put("n", next(number.as_ref()));
        Ok::<_, Error>(())
    };
    match retry {
        Some(request) => jobs
            .strong()
            .retry_transaction(request, steps)
            .await
            .map(drop),
        None => jobs.strong().transaction(steps).await,
    }
}

/// As above, but the functions of the calls compute the sums.
#[test]
fn updates_and_transactions_count_each_call_once_although_answers_are_lost() {
    World::run(Plan::new(19, 3, Durability::Sync), async |world| {
        let World { cluster, env, .. } = world;
        cluster.start_all().await.unwrap();
        let client = cluster.outside(7).await.unwrap().store;
        let jobs = create(&client, "jobs", 3).await;
        let mut carried_out = 0;
        for sum in 1..=9_u32 {
            let updates = sum % 2 == 0;
            let expected = Some(Bytes::from(sum.to_string()));
            let network = cluster.network().clone();
            let cut = move || (0..3).for_each(|machine| network.cut(&format!("m{machine}"), "c7"));
            let error = count(&jobs, updates, None, cut).await.unwrap_err();
            cluster.apply(&Fault::Heal);
            let found = cluster
                .live(0)
                .unwrap()
                .bucket("jobs")
                .get("n")
                .await
                .unwrap();
            carried_out += usize::from(found == expected);
            cluster.apply(&Fault::Kill { node: sum % 3 });
            env.sleep(Duration::from_secs(5)).await;
            for _ in 0..2 {
                count(&jobs, updates, error.request(), || ()).await.unwrap();
                assert_eq!(jobs.get("n").await.unwrap(), expected);
            }
            cluster.apply(&Fault::Restart { node: sum % 3 });
            env.sleep(Duration::from_secs(5)).await;
        }
        assert!(
            carried_out > 0,
            "no call was carried out before it was repeated"
        );
    });
}

/// The only owner of a key waits for no other node, but its disk may be too slow for the caller.
#[test]
fn a_write_that_waits_for_a_slow_disk_can_be_repeated() {
    World::run(Plan::new(18, 3, Durability::Sync), async |world| {
        let World { cluster, .. } = world;
        cluster.start_all().await.unwrap();
        let node = cluster.node(0);
        let solo = create(&node, "solo", 1).await;
        let key = key_of(&node, &solo, 0);
        assert_eq!(solo.strong().incr(key.clone(), 1).await.unwrap(), 1);
        cluster.slow_syncs(1_500);
        let error = solo
            .strong()
            .incr(key.clone(), 1)
            .timeout(Duration::from_millis(500))
            .await
            .unwrap_err();
        assert_eq!(
            solo.strong()
                .incr(key, 1)
                .retry(error.request().unwrap())
                .await
                .unwrap(),
            2
        );
    });
}

#[test]
fn a_leader_with_a_full_disk_is_replaced_once_the_others_have_space() {
    World::run(Plan::new(13, 3, Durability::Sync), async |world| {
        let World { cluster, env, .. } = world;
        cluster.start_all().await.unwrap();
        create(&cluster.node(0), "jobs", 3).await;
        let jobs = |machine: u32| cluster.node(machine).bucket("jobs");
        jobs(0).put("{j}a", "1").await.unwrap();
        let owners = owners(&cluster.node(0), "jobs", "{j}");
        let (first, second) = (owners[0], owners[1]);
        (0..3).for_each(|node| cluster.apply(&Fault::Fill { node, full: true }));
        cluster.apply(&Fault::Kill { node: first });
        env.sleep(Duration::from_secs(5)).await;
        let full = jobs(second).put("{j}a", "2").await.unwrap_err();
        assert!(full.message().contains("full"), "{full}");
        assert_eq!(
            jobs(second).get("{j}a").await.unwrap().as_deref(),
            Some(&b"1"[..])
        );
        (0..3)
            .filter(|node| *node != second)
            .for_each(|node| cluster.apply(&Fault::Fill { node, full: false }));
        cluster.apply(&Fault::Restart { node: first });
        env.sleep(Duration::from_secs(30)).await;
        jobs(first).put("{j}a", "3").await.unwrap();
    });
}

#[test]
fn many_keys_take_one_request_for_each_leader() {
    World::run(Plan::new(16, 3, Durability::Interval), async |world| {
        let World { cluster, .. } = world;
        cluster.start_all().await.unwrap();
        let jobs = create(&cluster.outside(7).await.unwrap().store, "jobs", 3).await;
        let keys = || (0..100).map(|number| format!("key{number}"));
        // The first round finds the leaders.
        for _ in 0..2 {
            cluster.network().record();
            drop(cluster.network().take_log());
            assert!(
                jobs.put_many(keys().map(|key| (key.clone(), key)))
                    .await
                    .iter()
                    .all(Result::is_ok)
            );
            for (found, key) in jobs.get_many(keys()).await.into_iter().zip(keys()) {
                assert_eq!(found.unwrap().unwrap(), key);
            }
        }
        let sent = cluster.network().take_log();
        let asked = sent
            .iter()
            .filter(|frame| frame.kind == ringkeep_wire::Kind::Transact)
            .count();
        assert!((2..=6).contains(&asked), "{asked} requests");
    });
}

#[test]
fn keys_without_a_majority_do_not_fail_the_others_in_their_batch() {
    World::run(Plan::new(17, 5, Durability::Interval), async |world| {
        let World { cluster, .. } = world;
        cluster.start_all().await.unwrap();
        let jobs = create(&cluster.outside(7).await.unwrap().store, "jobs", 3).await;
        let keys = || (0..100).map(|number| format!("key{number}"));
        let put_many = || jobs.put_many(keys().map(|key| (key, "v")));
        assert!(put_many().await.iter().all(Result::is_ok));
        for node in [3, 4] {
            cluster.apply(&Fault::Pause { node });
        }
        let timeout = std::time::Duration::from_secs(1);
        let mut alone = Vec::new();
        // The first round elects new leaders.
        for _ in 0..2 {
            alone.clear();
            for key in keys() {
                alone.push(jobs.put(key, "v").timeout(timeout).await.is_ok());
            }
        }
        assert!(alone.contains(&true) && alone.contains(&false));
        let stored = put_many()
            .timeout(timeout)
            .await
            .into_iter()
            .map(|stored| stored.is_ok());
        assert_eq!(stored.collect::<Vec<_>>(), alone);
        let found = jobs
            .get_many(keys())
            .timeout(timeout)
            .await
            .into_iter()
            .map(|found| found.is_ok());
        assert_eq!(found.collect::<Vec<_>>(), alone);
    });
}
