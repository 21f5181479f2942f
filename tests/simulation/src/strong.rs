//! Runs a seed on a strong bucket: clients send transactions during faults, and the results must be
//! linearizable.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use ringkeep::{BucketSettings, Replicas, Result, Settings};
use ringkeep_base::env::Env;
use ringkeep_base::settings::Durability;
use ringkeep_commands::{Call, Calls, Command, Expected, Expiry, Outcome, Reply, number};
use ringkeep_peers::TransactRequest;
use ringkeep_store::driver_of;
use ringkeep_wire::strong::Transaction;

use crate::World;
use crate::checkers::Violation;
use crate::checkers::linearizable::{Operation, Seen, Step, check};
use crate::client::Recorder;
use crate::clock::Stopwatch;
use crate::cluster::{ClientHost, Cluster, Plan};
use crate::faults::{Extent, Jump, Timed, schedule};
use crate::liveness::votes_return;
use crate::run::settle;

const BUCKET: &str = "strong";
/// Timeout of a transaction.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Minimum and maximum number of key groups. All keys of a group share a tag, and each group is
/// checked separately. With many groups, the last write of a key often stays the last one.
const GROUPS: (u64, u64) = (3, 12);
const CLIENTS: u64 = 6;
/// Number of clients that run outside the members' processes.
const OUTSIDERS: u64 = 2;
const DURATION_MS: u64 = 10_000;

/// The result of a run.
#[derive(Debug)]
pub struct Report {
    /// Transactions that were sent.
    pub sent: usize,
    /// Transactions whose outcome is known.
    pub answered: usize,
    /// Reads that the nodes that still run have answered under a lease.
    pub local_reads: f64,
    /// All events.
    pub log: Vec<String>,
    /// All broken promises.
    pub violations: Vec<Violation>,
}

/// The recorded operations of each group.
#[derive(Clone, Debug)]
struct Book {
    /// Logs events.
    recorder: Recorder,
    /// Gives every event a distinct time.
    time: Arc<AtomicU64>,
    groups: Arc<Mutex<Vec<Vec<Operation>>>>,
    load: Load,
}

impl Book {
    fn now(&self) -> u64 {
        self.time.fetch_add(1, Ordering::Relaxed)
    }

    fn begin(&self, group: usize, steps: Vec<Step>) -> usize {
        let began = self.now();
        let seen = Seen::Unknown;
        let mut groups = self.groups.lock();
        let operations = groups.get_mut(group).expect("groups are numbered from 0");
        operations.push(Operation {
            steps,
            began,
            returned: None,
            seen,
        });
        operations.len() - 1
    }

    fn end(&self, group: usize, operation: usize, seen: Seen) {
        let returned = Some(self.now());
        let mut groups = self.groups.lock();
        if let Some(one) = groups
            .get_mut(group)
            .and_then(|operations| operations.get_mut(operation))
        {
            (one.seen, one.returned) = (seen, returned);
        }
    }

    /// Removes an operation that was certainly not executed.
    fn withdraw(&self, group: usize, operation: usize) {
        if let Some(one) = self
            .groups
            .lock()
            .get_mut(group)
            .and_then(|group| group.get_mut(operation))
        {
            one.steps.clear();
        }
    }
}

/// Runs a seed on this thread, in simulated time.
#[must_use]
pub fn run(seed: u64) -> Report {
    let plan = plan(seed);
    run_with(plan, &schedule(seed, extent(&plan)))
}

/// Like `run`, but further clients write so much to the same shards that replicas catch up in several pages.
#[must_use]
pub fn run_with_ballast(seed: u64) -> Report {
    // Even seeds have few groups.
    let tune = |settings: &mut Settings| {
        (settings.tuning.frame_bytes, settings.limits.value_bytes) = (1 << 20, 1 << 18);
    };
    let plan = Plan {
        seed: 2 * seed,
        tune,
        ..plan(seed)
    };
    let faults = schedule(seed, extent(&Plan { seed, ..plan }));
    World::run(plan, async |world| {
        simulate(&world, &faults, Load::Ballast).await
    })
}

/// Like `run`, but the bucket has `local_reads`. Clocks drift by up to 5%, and a read follows each transaction.
#[must_use]
pub fn run_with_local_reads(seed: u64) -> Report {
    let plan = plan(seed);
    let faults = schedule(seed, extent(&plan));
    World::run(plan, async |world| {
        simulate(&world, &faults, Load::LocalReads).await
    })
}

/// The work that a run adds to the transactions of its clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Load {
    Plain,
    Ballast,
    LocalReads,
}

pub(crate) fn plan(seed: u64) -> Plan {
    let durability = if seed % 3 == 2 {
        Durability::Interval
    } else {
        Durability::Sync
    };
    let (nodes, regions) = if seed % 7 == 2 {
        (6, 3)
    } else if seed % 4 < 2 || seed % 8 == 2 {
        // With more than three machines, every eighth seed also moves members to another data centre.
        (5, 1)
    } else {
        (3, 1)
    };
    Plan {
        regions,
        ..Plan::new(seed, nodes, durability)
    }
}

/// Like `run`, but with these machines and faults.
#[must_use]
pub fn run_with(plan: Plan, faults: &[Timed]) -> Report {
    World::run(plan, async |world| {
        simulate(&world, faults, Load::Plain).await
    })
}

async fn simulate(world: &World, faults: &[Timed], load: Load) -> Report {
    let World {
        plan,
        env,
        cluster,
        recorder,
        ..
    } = world;
    let count = if plan.seed.is_multiple_of(2) {
        GROUPS.0
    } else {
        GROUPS.1
    };
    let groups = vec![Vec::new(); usize::try_from(count).unwrap_or(1)];
    let groups = Arc::new(Mutex::new(groups));
    let book = Book {
        recorder: recorder.clone(),
        time: Arc::default(),
        groups,
        load,
    };
    let mut violations = Vec::new();
    if let Err(error) = start(cluster, env, load).await {
        violations.push(Violation {
            promise: "a cluster comes up",
            found: error.to_string(),
        });
    } else {
        for number in (0..4 * count).filter(|_| load == Load::Ballast) {
            env.spawn(write_ballast(
                number,
                number % count,
                cluster.clone(),
                env.clone(),
            ));
        }
        disturb(plan, env, cluster, &book, faults).await;
        book.recorder.note("heal");
        violations.extend(settle(world).await);
        violations.extend(votes_return(world).await);
        violations.extend(differences(cluster, count).await);
        let host = cluster.inside(0);
        for group in 0..count {
            // This final read shows whether unanswered writes took effect.
            let steps = vec![Step::Get(0), Step::Get(1), Step::Get(2)];
            let answered = match &host {
                Some(host) => act(cluster, &book, host, CLIENTS, vec![(group, steps)]).await,
                None => false,
            };
            if !answered {
                let found = format!("group {group} cannot be read");
                violations.push(Violation {
                    promise: "a healed cluster answers",
                    found,
                });
            }
        }
    }
    let groups = book.groups.lock().clone();
    let operations = || groups.iter().flatten().filter(|one| !one.steps.is_empty());
    let sent = operations().count();
    let answered = operations().filter(|one| one.returned.is_some()).count();
    for (number, group) in groups.iter().enumerate() {
        let group: Vec<_> = group
            .iter()
            .filter(|one| !one.steps.is_empty())
            .cloned()
            .collect();
        if let Err(found) = check(&group) {
            let found = format!("group {number}: {found}");
            violations.push(Violation {
                promise: "strong buckets are linearizable",
                found,
            });
        }
    }
    let nodes = cluster
        .numbers()
        .filter_map(|machine| cluster.live(machine));
    let local_reads = nodes
        .filter_map(|node| node.metrics().get("local_reads").copied())
        .sum();
    Report {
        sent,
        answered,
        local_reads,
        log: recorder.book().log,
        violations,
    }
}

async fn start(cluster: &Cluster, env: &Env, load: Load) -> Result<()> {
    cluster.start_all().await?;
    let local_reads = load == Load::LocalReads;
    for machine in cluster.numbers().filter(|_| local_reads) {
        cluster.set_drift(
            machine,
            if env.random_below(2) == 0 {
                -50_000
            } else {
                50_000
            },
        );
    }
    let settings = BucketSettings {
        local_reads,
        ..BucketSettings::named(BUCKET, Replicas::Count(3))
    };
    match cluster.live(0) {
        Some(first) => first.create_bucket(settings).await,
        None => Ok(()),
    }
}

/// Lets clients work while faults happen.
async fn disturb(plan: &Plan, env: &Env, cluster: &Cluster, book: &Book, faults: &[Timed]) {
    cluster.slow_syncs(if plan.seed.is_multiple_of(2) { 5 } else { 0 });
    let began = Stopwatch::start(env);
    for number in 0..CLIENTS {
        let (cluster, book, env, began) =
            (cluster.clone(), book.clone(), env.clone(), began.clone());
        let seed = plan.seed;
        env.clone()
            .spawn(async move { work(seed, number, &cluster, &book, &env, &began).await });
    }
    for timed in faults {
        let wait = timed.at_ms.saturating_sub(began.elapsed_ms());
        env.sleep(Duration::from_millis(wait)).await;
        book.recorder.note(&format!("fault {:?}", timed.fault));
        cluster.apply(&timed.fault);
    }
    let wait = DURATION_MS.saturating_sub(began.elapsed_ms()) + 5_000;
    env.sleep(Duration::from_millis(wait)).await;
}

/// The keys that lie between those of a group's transactions.
const BALLAST: [&str; 6] = ["0a", "0b", "1a", "1b", "2a", "2b"];

/// Writes many batches to the shard of a group, and now and then a large value or a deletion.
async fn write_ballast(number: u64, group: u64, cluster: Cluster, env: Env) {
    let began = Stopwatch::start(&env);
    let machines = cluster.numbers().count() as u64;
    while began.elapsed_ms() < DURATION_MS {
        env.sleep(Duration::from_millis(10)).await;
        let Some(host) = cluster
            .inside(u32::try_from((number + began.elapsed_ms() / 1_000) % machines).unwrap_or(0))
        else {
            continue;
        };
        let random = env.random_below(200);
        let name = BALLAST
            .get(usize::try_from(random).unwrap_or(0) % BALLAST.len())
            .unwrap_or(&"");
        let key = Bytes::from(format!("{{g{group}}}{name}"));
        let expires = Expiry::Never;
        let step = match random {
            0..6 => Call::put(key, vec![0; 140_000], expires),
            6..8 => Call::delete(key),
            _ => Command::Incr.call([format!("{{g{group}}}count").into()]),
        };
        let _ended = host
            .pause_switch
            .hold(transact(&host, &[[step].into()]))
            .await;
    }
}

/// Checks that all replicas of a settled cluster have the same version of each key.
async fn differences(cluster: &Cluster, groups: u64) -> Option<Violation> {
    let bucket = cluster.live(0)?.bucket(BUCKET);
    for group in 0..groups {
        for name in BALLAST.into_iter().chain(["0", "1", "2", "count"]) {
            let key = format!("{{g{group}}}{name}");
            let replicas = bucket.explain(key.clone()).await.ok()?.replicas;
            let counted = replicas.iter().filter(|replica| replica.counts);
            let hashes: BTreeSet<_> = counted
                .map(|one| one.record.as_ref().map(|record| &record.hash))
                .collect();
            if hashes.len() > 1 {
                return Some(Violation {
                    promise: "replicas converge",
                    found: format!("{key}: {replicas:?}"),
                });
            }
        }
    }
    None
}

/// Limits for the faults of a seed.
pub(crate) fn extent(plan: &Plan) -> Extent {
    // Members join and leave only if enough others remain.
    let changes = plan.nodes > 3;
    Extent {
        nodes: plan.nodes,
        duration_ms: DURATION_MS,
        down_max: if plan.nodes > 3 { 2 } else { 1 },
        crashes_max: if plan.durability == Durability::Sync {
            4
        } else {
            1
        },
        // Two of three owners store each batch, so one machine may lose its disk.
        wipes_max: usize::from(
            changes && plan.durability == Durability::Sync && plan.seed.is_multiple_of(5),
        ),
        damages_max: if plan.durability == Durability::Sync && plan.seed % 5 == 1 {
            3
        } else {
            0
        },
        replaces: plan.seed.is_multiple_of(10),
        leaves_max: if changes { 2 } else { 0 },
        regions: plan.regions,
        blackouts_max: if plan.durability == Durability::Sync {
            2
        } else {
            0
        },
        pause_ms_max: 4_000,
        skew_ms_max: 2_000,
        jump: if plan.seed % 10 == 4 {
            Jump::DayAhead
        } else {
            Jump::None
        },
        gap_ms_max: if changes { 400 } else { 100 },
    }
}

async fn work(
    seed: u64,
    number: u64,
    cluster: &Cluster,
    book: &Book,
    env: &Env,
    began: &Stopwatch,
) {
    let mut random =
        SmallRng::seed_from_u64(seed ^ (number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let machines = u64::try_from(cluster.numbers().count()).unwrap_or(1);
    let mut connected = None;
    while began.elapsed_ms() < DURATION_MS {
        env.sleep(Duration::from_millis(random.next_u64() % 80))
            .await;
        let groups = u64::try_from(book.groups.lock().len()).unwrap_or(1);
        // One request in eight is a batch.
        let count = if random.next_u64().is_multiple_of(8) {
            3
        } else {
            1
        };
        let all: Vec<_> = (0..count)
            .map(|_| (random.next_u64() % groups, draw(&mut random)))
            .collect();
        let read = |(group, _): &(u64, _)| (*group, vec![Step::Get(0), Step::Get(1), Step::Get(2)]);
        let reads = all.iter().map(read).collect();
        let host = if number + OUTSIDERS >= CLIENTS {
            if connected.is_none() {
                connected = cluster
                    .outside(u32::try_from(number).unwrap_or(0))
                    .await
                    .ok();
            }
            connected.clone()
        } else {
            cluster.inside(u32::try_from(random.next_u64() % machines).unwrap_or(0))
        };
        if let Some(host) = host {
            // A paused process also pauses the clients inside it.
            host.pause_switch
                .hold(act(cluster, book, &host, number, all))
                .await;
        }
        if book.load == Load::LocalReads
            && let Some(host) =
                cluster.inside(u32::try_from(random.next_u64() % machines).unwrap_or(0))
        {
            host.pause_switch
                .hold(act(cluster, book, &host, number, reads))
                .await;
        }
    }
}

/// Draws a transaction on two registers and a counter.
fn draw(random: &mut SmallRng) -> Vec<Step> {
    // Use a new number for each write, so that a reader can tell which write it sees.
    let value = random.next_u64() >> 16;
    match random.next_u64() % 12 {
        0 | 1 => vec![Step::Get(0)],
        2 => vec![Step::Get(0), Step::Get(1)],
        3 | 4 => vec![Step::Put(0, value)],
        5 => vec![
            Step::Get(0),
            Step::Get(1),
            Step::Put(0, value),
            Step::Put(1, value),
        ],
        6 => vec![
            Step::Check(0, None),
            Step::Put(0, value),
            Step::Put(1, value),
        ],
        7 => vec![Step::Delete(0), Step::Delete(1)],
        8 => vec![Step::Get(2)],
        _ => vec![Step::Add(2)],
    }
}

/// Sends transactions as one request, each with its group, and records them. Returns whether all were answered.
async fn act(
    cluster: &Cluster,
    book: &Book,
    host: &ClientHost,
    client: u64,
    all: Vec<(u64, Vec<Step>)>,
) -> bool {
    let sent: Vec<Calls> = all
        .iter()
        .map(|(group, steps)| steps.iter().map(|step| call(*group, step)).collect())
        .collect();
    let begin = |(group, steps): (u64, Vec<Step>)| {
        let index = usize::try_from(group).unwrap_or(0);
        book.recorder
            .note(&format!("c{client} m{} g{group} {steps:?}", host.machine));
        (index, book.begin(index, steps))
    };
    let operations: Vec<_> = all.into_iter().map(begin).collect();
    let results = transact(host, &sent)
        .await
        .unwrap_or_else(|error| vec![Err(error); sent.len()]);
    // If the process has ended, its answers may have been lost with it.
    let has_ended = cluster.has_ended(host);
    let mut answered = 0;
    for (((index, operation), result), calls) in operations.into_iter().zip(results).zip(&sent) {
        match result.map(|outcome| seen(outcome, calls)) {
            Ok(seen) => {
                book.recorder.note(&format!("c{client} {seen:?}"));
                if !has_ended {
                    book.end(index, operation, seen);
                    answered += 1;
                }
            }
            Err(error) => {
                book.recorder
                    .note(&format!("c{client} {} {error}", error.kind().code()));
                if !error.maybe_applied() && !has_ended {
                    book.withdraw(index, operation);
                }
            }
        }
    }
    answered == sent.len()
}

async fn transact(host: &ClientHost, all: &[Calls]) -> Result<Vec<Result<Outcome>>> {
    let driver = Arc::clone(driver_of(&host.store));
    let topology = driver.topology().ok_or_else(ringkeep_peers::no_cluster)?;
    let bucket = topology
        .bucket_named(BUCKET)
        .ok_or_else(ringkeep_peers::no_cluster)?
        .id;
    let place = |calls: &Calls| {
        let partition = calls
            .first()
            .map(|call| topology.partition_of(bucket, call.key()));
        Transaction::new(partition.unwrap_or_default(), calls.clone())
    };
    let deadline = driver.env().deadline(TIMEOUT);
    let trace = driver.env().trace();
    let results = driver
        .transact(TransactRequest::of(
            bucket,
            all.iter().map(place).collect(),
            deadline,
            trace,
        ))
        .await?;
    Ok(results
        .0
        .into_iter()
        .map(|done| Ok(done?.outcome))
        .collect())
}

fn call(group: u64, step: &Step) -> Call {
    let name = |key: &u8| Bytes::from(format!("{{g{group}}}{key}"));
    match step {
        Step::Get(key) => Call::get(name(key)),
        Step::Check(key, None) => Call::check(name(key), Expected::Absent),
        Step::Check(key, Some(_)) => Call::check(name(key), Expected::Present),
        Step::Put(key, value) => Call::put(name(key), value.to_string(), Expiry::Never),
        Step::Delete(key) => Call::delete(name(key)),
        Step::Add(key) => Command::Incr.call([name(key)]),
    }
}

fn seen(outcome: Outcome, calls: &[Call]) -> Seen {
    let result = |(reply, call): (Reply, &Call)| {
        let number = match (call.command, reply) {
            (Command::Incr, Reply::Integer(sum)) => Some(sum),
            (Command::Get, Reply::Value(found)) => number(&found.value),
            (Command::Incr, _) => None,
            _ => return None,
        };
        // Decode unreadable values as a value that no client wrote, which the checker reports.
        Some(number.map_or(u64::MAX, i64::unsigned_abs))
    };
    match outcome {
        Outcome::Done { replies, .. } => {
            Seen::Done(replies.into_iter().zip(calls).map(result).collect())
        }
        Outcome::Refused { .. } => Seen::Refused,
        Outcome::Forgotten { .. } => Seen::Applied,
        Outcome::Unknown => Seen::Unknown,
    }
}
