//! Runs one seed: starts a cluster, lets clients work while faults happen, heals everything, and checks the
//! results.

use std::collections::BTreeMap;
use std::time::Duration;

use ringkeep::Result;
use ringkeep_base::settings::Durability;
use ringkeep_base::{BucketId, NodeNumber};
use ringkeep_node::internal;
use ringkeep_storage::Engine;
use ringkeep_storage::key::{DATA, split_data_key};

use crate::checkers::convergence::{Holding, owners_agree};
use crate::checkers::errors::faults_cause_no_other_errors;
use crate::checkers::{Violation, check};
use crate::client::{Client, Recorder};
use crate::clock::Stopwatch;
use crate::cluster::{Cluster, Plan};
use crate::faults::{Extent, Fault, Jump, schedule};
use crate::history::{History, Key, Space};
use crate::workload::{Shape, Workload};
use crate::world::World;

/// Size of a run.
#[derive(Clone, Copy, Debug)]
pub struct Scale {
    /// Number of machines.
    pub nodes: u32,
    /// Number of regions.
    pub regions: u32,
    /// Number of clients.
    pub clients: u32,
    /// Number of clients that run outside the members' processes.
    pub outsiders: u32,
    /// Duration of the workload and the faults, in simulated milliseconds.
    pub duration_ms: u64,
    /// Maximum time between two faults.
    pub gap_ms_max: u64,
    /// Parameters of the workload.
    pub shape: Shape,
}

impl Default for Scale {
    fn default() -> Self {
        let shape = Shape {
            keys: 4,
            pause_ms_max: 250,
        };
        Self {
            nodes: 5,
            regions: 1,
            clients: 7,
            outsiders: 2,
            duration_ms: 20_000,
            gap_ms_max: 600,
            shape,
        }
    }
}

impl Scale {
    /// A short run with many clients, few keys and frequent faults.
    #[must_use]
    pub fn storm() -> Self {
        let shape = Shape {
            keys: 2,
            pause_ms_max: 40,
        };
        Self {
            clients: 10,
            duration_ms: 5_000,
            gap_ms_max: 120,
            shape,
            ..Self::default()
        }
    }

    /// Returns the size of a seed's run. Every second seed is a storm; every seventh has two regions of three
    /// machines.
    #[must_use]
    pub fn of(seed: u64) -> Self {
        let scale = if seed % 2 == 1 {
            Self::storm()
        } else {
            Self::default()
        };
        if seed % 7 == 2 {
            Self {
                nodes: 6,
                regions: 2,
                ..scale
            }
        } else {
            scale
        }
    }
}

/// Time limit for a healed cluster to settle.
const SETTLE_MS_MAX: u64 = 120_000;

/// Maximum length of a violation in the failure message.
const FOUND_CHARS_MAX: usize = 400;

/// Result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// All events.
    pub log: Vec<String>,
    /// All requests and answers.
    pub history: History,
    /// Number of epochs that members confirmed.
    pub epochs: usize,
    /// Number of nodes that had found damage on their disk at the end.
    pub damaged: usize,
    /// All broken promises.
    pub violations: Vec<Violation>,
}

impl Report {
    /// Returns the number of successful operations.
    #[must_use]
    pub fn succeeded(&self) -> usize {
        self.history
            .operations()
            .iter()
            .filter(|one| one.acked() || one.shown().is_some())
            .count()
    }

    /// Summarises the violations by promise and says how to reproduce them. `None` if there are none.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        if self.violations.is_empty() {
            return None;
        }
        let mut promises: BTreeMap<&str, (usize, &str)> = BTreeMap::new();
        for violation in &self.violations {
            promises
                .entry(violation.promise)
                .or_insert((0, &violation.found))
                .0 += 1;
        }
        let line = |(promise, (count, found)): (&str, (usize, &str))| {
            let found: String = found.chars().take(FOUND_CHARS_MAX).collect();
            format!("\n  {promise}: {count} times, first {found}")
        };
        let found: String = promises.into_iter().map(line).collect();
        let seed = self.seed;
        Some(format!(
            "seed {seed} (RINGKEEP_SEED={seed} shows its log){found}"
        ))
    }
}

/// Runs a seed on this thread, in simulated time.
#[must_use]
pub fn run(seed: u64, scale: Scale) -> Report {
    // Two of three seeds sync before each acknowledgement and may lose power often. The others may lose it
    // once.
    let durability = if seed % 3 == 2 {
        Durability::Interval
    } else {
        Durability::Sync
    };
    // Determines how soon settled records are garbage-collected: within seconds, or not before the end.
    let record_age_max_ms = match seed % 5 {
        0 | 1 => 1_000,
        2 | 3 => 3_000,
        _ => 30_000,
    };
    let plan = Plan {
        record_age_max_ms,
        regions: scale.regions,
        ..Plan::new(seed, scale.nodes, durability)
    };
    World::run(plan, async |world| simulate(&world, scale).await)
}

async fn simulate(world: &World, scale: Scale) -> Report {
    let World {
        cluster, recorder, ..
    } = world;
    let mut violations = Vec::new();
    if let Err(error) = world.start().await {
        violations.push(Violation {
            promise: "a cluster comes up",
            found: error.to_string(),
        });
    } else {
        cluster.network().record();
        disturb(world, scale).await;
        violations.extend(settle(world).await);
        await_lost_fallbacks(world).await;
        violations.extend(converged(cluster));
        violations.extend(trees_right(cluster));
        violations.extend(audit(cluster, recorder, scale).await);
    }
    for delivery in cluster.network().take_log() {
        recorder.note(&format!("{delivery:?}"));
    }
    let book = recorder.book();
    violations.extend(check(&book.history));
    violations.extend(faults_cause_no_other_errors(&book.history));
    violations.extend(book.epochs.check());
    violations
        .iter()
        .for_each(|violation| recorder.note(&violation.to_string()));
    let seed = world.plan.seed;
    let epochs = book.epochs.count();
    let damaged = cluster.found_damaged();
    Report {
        seed,
        log: recorder.book().log,
        history: book.history,
        epochs,
        damaged,
        violations,
    }
}

/// Damage can destroy a fallback copy that only some owners have received. No hint covers the others, so sloppy writes
/// may then differ until the next round of anti-entropy.
async fn await_lost_fallbacks(world: &World) {
    let topology = world.cluster.live(0).and_then(|node| node.topology());
    let Some(sloppy) = topology
        .as_ref()
        .and_then(|topology| topology.bucket_named(Space::Sloppy.name()))
    else {
        return;
    };
    let prefix = format!("bucket {} ", sloppy.id);
    let differences = converged(&world.cluster);
    let are_sloppy = differences
        .iter()
        .all(|violation| violation.found.starts_with(&prefix));
    if world.cluster.found_damaged() > 0 && !differences.is_empty() && are_sloppy {
        let round_ms = ringkeep::Settings::default()
            .tuning
            .anti_entropy_interval_ms;
        world.env.sleep(Duration::from_millis(round_ms)).await;
    }
}

/// Lets clients work while faults happen.
async fn disturb(world: &World, scale: Scale) {
    let World {
        plan: Plan {
            seed, durability, ..
        },
        env,
        cluster,
        recorder,
        ..
    } = world;
    let seed = *seed;
    let stopwatch = Stopwatch::start(env);
    // A normal disk, a very slow one, a slow one, and one without any delay.
    cluster.slow_syncs(match seed % 4 {
        0 => 2,
        1 => 80,
        2 => 20,
        _ => 0,
    });
    for number in 0..scale.clients {
        let client = Client::new(number, cluster.clone(), recorder.clone());
        let workload = Workload::new(seed, number, scale.shape);
        let outsider = number + scale.outsiders >= scale.clients;
        env.spawn(client.work(
            env.clone(),
            workload,
            stopwatch.clone(),
            scale.duration_ms,
            outsider,
        ));
    }
    for timed in schedule(seed, extent(seed, scale, *durability)) {
        let wait = timed.at_ms.saturating_sub(stopwatch.elapsed_ms());
        env.sleep(Duration::from_millis(wait)).await;
        recorder.note(&format!("fault {:?}", timed.fault));
        cluster.apply(&timed.fault);
    }
    // Requests still in progress finish or time out.
    let wait = scale.duration_ms.saturating_sub(stopwatch.elapsed_ms()) + 10_000;
    env.sleep(Duration::from_millis(wait)).await;
}

/// Limits for the faults of a seed.
fn extent(seed: u64, scale: Scale, durability: Durability) -> Extent {
    // Two owners acknowledge each write, so one machine may lose its disk.
    let wipes_max = usize::from(seed % 4 == 3 && scale.nodes > 2);
    // Only one machine may lose acknowledged writes, be it by a lost disk, by damage or by a power failure.
    let damaged = matches!(seed % 7, 0 | 4 | 5) || seed % 21 == 2;
    let mixed = wipes_max == 0 || matches!(seed % 5, 1 | 2 | 4);
    let damages_max = if damaged && mixed && scale.nodes > 2 {
        3
    } else {
        0
    };
    let forgets = (wipes_max > 0 || damages_max > 0) && durability == Durability::Interval;
    Extent {
        nodes: scale.nodes,
        duration_ms: scale.duration_ms,
        down_max: 2,
        crashes_max: if forgets {
            0
        } else {
            crashes_max(scale, durability)
        },
        wipes_max,
        damages_max,
        replaces: seed % 8 == 7,
        // One or two members may leave, possibly at the same time. Their machines join again as new members.
        leaves_max: match seed % 3 {
            0 if scale.nodes > 3 => 1,
            2 if scale.nodes > 3 => 2,
            _ => 0,
        },
        regions: scale.regions,
        blackouts_max: match durability {
            Durability::Sync => 2,
            _ => 0,
        },
        pause_ms_max: 20_000,
        skew_ms_max: 20_000,
        jump: match seed % 10 {
            4 if scale.nodes > 1 => Jump::DayAhead,
            9 if scale.nodes > 1 => Jump::Year,
            _ => Jump::None,
        },
        gap_ms_max: scale.gap_ms_max,
    }
}

/// Maximum number of power failures. Without a sync before each acknowledgement, only one owner may lose
/// unsynced data, and only if there are other owners.
fn crashes_max(scale: Scale, durability: Durability) -> usize {
    match durability {
        Durability::Sync => 8,
        Durability::Interval if scale.nodes < 3 => 0,
        Durability::Interval => 1,
    }
}

/// Ends all faults and waits until the cluster has settled.
pub(crate) async fn settle(world: &World) -> Option<Violation> {
    let World {
        env,
        cluster,
        recorder,
        ..
    } = world;
    cluster.apply(&Fault::Heal);
    cluster.apply(&Fault::Links {
        delay_ms: 1,
        jitter_ms: 0,
        lost_per_million: 0,
        reorder: false,
    });
    cluster
        .numbers()
        .for_each(|node| cluster.apply(&Fault::Resume { node }));
    for node in cluster.numbers() {
        cluster.fill(node, false);
        cluster.break_disk(node, false);
    }
    for node in cluster
        .numbers()
        .filter(|node| cluster.live(*node).is_none())
    {
        cluster.apply(&Fault::Restart { node });
    }
    // The data of a removed member moves to the others.
    cluster
        .numbers()
        .for_each(|node| cluster.apply(&Fault::Remove { node }));
    // Connection attempts that began before the links healed would fail the first reads.
    env.sleep(Duration::from_secs(5)).await;
    cluster
        .numbers()
        .for_each(|node| cluster.apply(&Fault::Remove { node }));
    let stopwatch = Stopwatch::start(env);
    while stopwatch.elapsed_ms() < SETTLE_MS_MAX {
        env.sleep(Duration::from_millis(500)).await;
        if cluster.settled() && !cluster.meets_damage() {
            recorder.note(&format!("settled after {} ms", stopwatch.elapsed_ms()));
            return None;
        }
    }
    let found = cluster.unsettled();
    recorder.note(&format!("not settled: {found}"));
    Some(Violation {
        promise: "a healed cluster settles",
        found,
    })
}

/// Checks the stored records of all owners, before a read could repair them. Lost members are left out.
#[must_use]
pub fn converged(cluster: &Cluster) -> Vec<Violation> {
    let mut holdings = BTreeMap::new();
    let mut numbers = BTreeMap::new();
    for machine in cluster.numbers() {
        let (Some(node), Some(engine)) = (cluster.live(machine), cluster.engine(machine)) else {
            continue;
        };
        numbers.insert(node.id(), NodeNumber(machine));
        match holding(engine.as_ref()) {
            Ok(held) => drop(holdings.insert(NodeNumber(machine), held)),
            Err(error) => {
                return vec![Violation {
                    promise: "stored records can be read",
                    found: error.to_string(),
                }];
            }
        }
    }
    let Some(topology) = cluster.live(0).and_then(|node| node.topology()) else {
        return vec![Violation {
            promise: "a healed cluster settles",
            found: "m0 is down".to_owned(),
        }];
    };
    let owners = |bucket, key: &[u8]| {
        let settings = topology.buckets.get(&BucketId(bucket));
        let owners = settings
            .map(|settings| topology.owners(topology.partition_of(settings.id, key), settings));
        let ids = owners
            .into_iter()
            .flatten()
            .filter_map(|owner| topology.members.get(&owner));
        ids.filter_map(|member| numbers.get(&member.id).copied())
            .collect()
    };
    owners_agree(&holdings, owners)
}

/// Recomputes all Merkle trees. With a wrong tree, copies that differ could look equal.
fn trees_right(cluster: &Cluster) -> Vec<Violation> {
    let nodes = cluster
        .numbers()
        .filter_map(|machine| cluster.live(machine));
    let wrong = nodes.flat_map(|node| {
        internal::check_trees(&node).unwrap_or_else(|error| vec![error.to_string()])
    });
    wrong
        .map(|found| Violation {
            promise: "a Merkle tree is what its copy holds",
            found,
        })
        .collect()
}

fn holding(engine: &dyn Engine) -> Result<Holding> {
    let mut held = Holding::new();
    let mut from = vec![DATA];
    loop {
        let page = engine.scan(&from, &[DATA + 1], 1_000, 1 << 20)?;
        for (key, record) in &page.items {
            let parts = split_data_key(key)?;
            held.insert((parts.bucket.0, parts.key), record.clone());
        }
        match page.items.last() {
            Some((last, _)) if page.more => from = [last, &[0][..]].concat(),
            _ => return Ok(held),
        }
    }
}

/// Reads every key once more through changing nodes. Every read must succeed; the checkers verify the
/// results.
async fn audit(cluster: &Cluster, recorder: &Recorder, scale: Scale) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut auditor = Client::new(scale.clients, cluster.clone(), recorder.clone());
    for space in Space::ALL {
        for number in 0..scale.shape.keys {
            let node = number % scale.nodes;
            let Some(host) = cluster.inside(node) else {
                continue;
            };
            let key = Key { space, number };
            if auditor.audit(key, &host).await.is_none() {
                let found = format!("{key} cannot be read at m{node}");
                violations.push(Violation {
                    promise: "a settled cluster answers",
                    found,
                });
            }
        }
    }
    violations
}
