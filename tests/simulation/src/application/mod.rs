//! Runs a seed with the API that applications use: locks, repeated updates, transaction functions and values
//! with a ttl. Beside the usual faults, answers to clients get lost, and clocks step in both directions, also
//! across a restart. Afterwards the clocks are right, and everything must work again.

mod caches;
mod collections;
mod locks;
mod values;
mod waiting;

use std::time::Duration;

use futures_util::future::{join, join_all};
use parking_lot::Mutex;
use ringkeep::{Bucket, BucketSettings, Kind, Replicas, Result};
use ringkeep_base::settings::Durability;

use crate::World;
use crate::checkers::Violation;
use crate::cluster::{ClientHost, Plan, host};
use crate::faults::{Extent, Fault, Jump, Timed, schedule};
use crate::run::settle;
pub use collections::{NO_PAGE_LEAKS, POPPED_ONCE, WAITERS_WAKE};
pub use locks::{LOCK_IS_FREED, LOST_IS_FINAL, ONE_HOLDER};
pub use values::{COUNTS_ONCE, EXPIRES_ON_TIME, SNAPSHOT, WORKS_AGAIN};
pub use waiting::{IN_ORDER, NO_JOB_IS_LOST, ONE_CLAIM, PERMITS, RATE};

const BUCKET: &str = "application";
const DURATION_MS: u64 = 12_000;
/// Clients in processes of their own. The answers to the first one get lost again and again. With small numbers,
/// a client could draw the same random id as a node.
const CLIENTS: std::ops::Range<u32> = 100..103;

/// The result of a run.
#[derive(Debug)]
pub struct Report {
    /// Locks that were held, and updates and transactions that have ended without an error.
    pub succeeded: u64,
    /// All events.
    pub log: Vec<String>,
    /// All broken promises.
    pub violations: Vec<Violation>,
}

/// The state that all clients of a run share.
struct Run<'a> {
    world: &'a World,
    began_ms: u64,
    /// Whether the clocks are right during the whole run.
    has_right_clocks: bool,
    locks: locks::Holders,
    values: values::Written,
    waiting: Mutex<waiting::Seen>,
    elements: Mutex<collections::Elements>,
    report: Mutex<Report>,
}

#[derive(Clone, Copy)]
enum Workload {
    Values,
    Waiting,
    Collections,
    Caches,
}

/// Runs a seed on this thread, in simulated time.
#[must_use]
pub fn run(seed: u64) -> Report {
    run_with(seed, Workload::Values)
}

/// Like `run`, with queues, a semaphore, a rate limit and a line of waiters.
#[must_use]
pub fn run_waiting(seed: u64) -> Report {
    run_with(seed, Workload::Waiting)
}

/// Like `run`, with the lists and sorted sets of Redis, blocking pops, and the freeing of pages.
#[must_use]
pub fn run_collections(seed: u64) -> Report {
    run_with(seed, Workload::Collections)
}

/// Like `run_waiting`, in a bucket that evicts, beside clients that fill it.
#[must_use]
pub fn run_caches(seed: u64) -> Report {
    run_with(seed, Workload::Caches)
}

fn run_with(seed: u64, workload: Workload) -> Report {
    let mut plan = Plan::new(seed, 3, Durability::Sync);
    if matches!(workload, Workload::Collections) && seed % 4 == 1 {
        // Members leave or lose their disks, and backlogs are short.
        plan = Plan {
            nodes: 5,
            tune: |settings| settings.memory_bytes = 64 << 20,
            ..plan
        };
    }
    World::run(plan, async |world| {
        let report = Mutex::new(Report {
            succeeded: 0,
            log: Vec::new(),
            violations: Vec::new(),
        });
        let clients = start(&world, workload).await.expect("no fault is active");
        let run = Run {
            world: &world,
            began_ms: world.stopwatch.elapsed_ms(),
            has_right_clocks: seed.is_multiple_of(3),
            locks: locks::Holders::default(),
            values: values::Written::default(),
            waiting: Mutex::default(),
            elements: Mutex::default(),
            report,
        };
        run.simulate(&clients, workload).await;
        Report {
            log: world.recorder.book().log,
            ..run.report.into_inner()
        }
    })
}

async fn start(world: &World, workload: Workload) -> Result<Vec<ClientHost>> {
    world.cluster.start_all().await?;
    if let Workload::Collections = workload {
        world.cluster.node(0).require_redis().await?;
    }
    let max_bytes = matches!(workload, Workload::Caches).then_some(caches::MAX_BYTES);
    let settings = BucketSettings {
        kind: Kind::Strong,
        max_bytes,
        ..BucketSettings::named(BUCKET, Replicas::Count(3))
    };
    world.cluster.node(0).create_bucket(settings).await?;
    join_all(CLIENTS.map(|client| world.cluster.outside(client)))
        .await
        .into_iter()
        .collect()
}

impl Run<'_> {
    async fn simulate(&self, clients: &[ClientHost], workload: Workload) {
        let cluster = &self.world.cluster;
        let buckets: Vec<Bucket> = clients
            .iter()
            .map(|client| client.store.bucket(BUCKET))
            .collect();
        let work = buckets.iter().map(async |bucket| {
            match workload {
                Workload::Waiting => return self.wait_for_things(bucket).await,
                Workload::Collections => return self.use_collections(bucket).await,
                Workload::Caches => {
                    return join(self.wait_for_things(bucket), self.use_cache(bucket))
                        .await
                        .0;
                }
                Workload::Values => {}
            }
            let locks = join(self.compete(bucket), self.abandon_locks(bucket));
            let values = join(
                self.transfer(bucket),
                join(self.count(bucket), self.use_ttls(bucket)),
            );
            join(locks, values).await;
        });
        let faults = join(self.disturb(workload), self.lose_answers());
        join(join_all(work), join(faults, self.watch_holders())).await;
        self.note("heal");
        cluster
            .numbers()
            .for_each(|node| cluster.apply(&Fault::Skew { node, ahead_ms: 0 }));
        let unsettled = settle(self.world).await;
        self.report.lock().violations.extend(unsettled);
        match workload {
            Workload::Waiting => return self.check_waiting(&buckets).await,
            Workload::Collections => return self.check_collections(&buckets[1]).await,
            Workload::Caches => {
                self.check_cache(&buckets[1]).await;
                return self.check_waiting(&buckets).await;
            }
            Workload::Values => {}
        }
        let bucket = cluster.node(0).bucket(BUCKET);
        self.check_values(&bucket).await;
        self.check_locks(&bucket).await;
    }

    async fn disturb(&self, workload: Workload) {
        let harms_disks = matches!(workload, Workload::Collections);
        let Plan { seed, nodes, .. } = self.world.plan;
        let extent = Extent {
            nodes,
            duration_ms: DURATION_MS,
            down_max: 1,
            crashes_max: 2,
            wipes_max: (nodes > 3).into(),
            damages_max: (harms_disks && seed % 4 == 2).into(),
            replaces: seed % 8 == 1,
            leaves_max: (nodes > 3).into(),
            regions: 1,
            blackouts_max: (harms_disks && seed % 4 == 3).into(),
            pause_ms_max: 3_000,
            skew_ms_max: 0,
            jump: Jump::None,
            gap_ms_max: 1_500,
        };
        let mut faults = schedule(seed, extent);
        faults.retain(|timed| !matches!(timed.fault, Fault::Skew { .. }));
        faults.extend(self.clock_steps());
        faults.sort_by_key(|timed| timed.at_ms);
        for Timed { at_ms, fault } in faults {
            self.sleep_ms(at_ms.saturating_sub(self.elapsed_ms())).await;
            self.note(&format!("fault {fault:?}"));
            self.world.cluster.apply(&fault);
        }
    }

    /// Draws steps of one clock or of all, by seconds or by an hour. A single node may restart with its new time.
    fn clock_steps(&self) -> Vec<Timed> {
        let mut steps = Vec::new();
        for _ in 0..if self.has_right_clocks { 0 } else { 4 } {
            let at_ms = self.below(DURATION_MS);
            let size_ms = if self.below(2) == 0 {
                15_000
            } else {
                3_600_000
            };
            let ahead_ms = if self.below(2) == 0 {
                size_ms
            } else {
                -size_ms
            };
            let node = u32::try_from(self.below(5)).unwrap_or(0);
            let nodes = if node < 3 { node..node + 1 } else { 0..3 };
            let mut faults: Vec<_> = nodes
                .clone()
                .map(|node| Fault::Skew { node, ahead_ms })
                .collect();
            if node < 3 && self.below(2) == 0 {
                faults.extend([Fault::Kill { node }, Fault::Restart { node }]);
            }
            steps.extend(faults.into_iter().map(|fault| Timed { at_ms, fault }));
            steps.extend(nodes.map(|node| Timed {
                at_ms: at_ms + 3_000,
                fault: Fault::Skew { node, ahead_ms: 0 },
            }));
        }
        steps
    }

    /// Drops the answers to the first client now and then, so that any step of its calls can fail.
    async fn lose_answers(&self) {
        let cluster = &self.world.cluster;
        while self.is_on() {
            let most_ms = if self.below(3) == 0 { 500 } else { 60 };
            self.sleep_ms(self.below(most_ms)).await;
            cluster
                .numbers()
                .for_each(|node| cluster.network().cut(&host(node), "c100"));
            self.sleep_ms(self.below(300)).await;
            cluster
                .numbers()
                .for_each(|node| cluster.network().heal(&host(node), "c100"));
        }
    }

    fn elapsed_ms(&self) -> u64 {
        self.world.stopwatch.elapsed_ms() - self.began_ms
    }

    /// Whether the clients go on with their work.
    fn is_on(&self) -> bool {
        self.elapsed_ms() < DURATION_MS
    }

    fn below(&self, bound: u64) -> u64 {
        self.world.env.random_below(bound)
    }

    async fn sleep_ms(&self, ms: u64) {
        self.world.env.sleep(Duration::from_millis(ms)).await;
    }

    fn note(&self, text: &str) {
        self.world.recorder.note(text);
    }

    fn succeeded(&self) {
        self.report.lock().succeeded += 1;
    }

    fn expect(&self, holds: bool, promise: &'static str, found: impl FnOnce() -> String) {
        if !holds {
            let found = found();
            self.note(&format!("broken: {promise}: {found}"));
            self.report
                .lock()
                .violations
                .push(Violation { promise, found });
        }
    }
}
