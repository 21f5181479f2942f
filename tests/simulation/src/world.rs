//! Environment of one run: a runtime with simulated time, the machines, and the recorder of all events.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use ringkeep::Result;
use ringkeep_base::Env;
use ringkeep_base::env::SystemClock;
use ringkeep_ring::{BucketSettings, Consistency, Level, Replicas, Resolver};

use crate::client::{Recorder, name};
use crate::clock::{SkewedClock, Stopwatch};
use crate::cluster::{Cluster, Plan, data_centre};
use crate::history::{Key, Space};

/// A simulated cluster with everything that a run needs.
#[derive(Debug)]
pub struct World {
    /// Configuration of the cluster.
    pub plan: Plan,
    /// Environment of clients and faults.
    pub env: Env,
    /// Time since the start of the run.
    pub stopwatch: Stopwatch,
    /// The machines.
    pub cluster: Cluster,
    /// Records events, requests and answers.
    pub recorder: Recorder,
}

impl World {
    /// Creates a world and runs `body` in it on this thread. Simulated time skips all waiting.
    pub fn run<T>(plan: Plan, body: impl AsyncFnOnce(Self) -> T) -> T {
        block_on(async {
            let world = Self::new(plan);
            let env = world.env.clone();
            let cluster = world.cluster.clone();
            let result = body(world).await;
            cluster.end_all();
            env.stop();
            result
        })
    }

    fn new(plan: Plan) -> Self {
        let handle = tokio::runtime::Handle::current();
        // The stopwatch reads the time from an environment, and the environment's wall clock reads the
        // stopwatch.
        let first = Env::new(
            handle.clone(),
            Arc::new(SystemClock),
            plan.seed,
            String::new(),
        );
        let stopwatch = Stopwatch::start(&first);
        let clock = Arc::new(SkewedClock::new(stopwatch.clone()));
        let env = Env::new(handle, clock, plan.seed, String::new());
        let cluster = Cluster::new(plan, &env, &stopwatch);
        let recorder = Recorder::new(stopwatch.clone());
        cluster.tell(Arc::new(recorder.clone()));
        Self {
            plan,
            env,
            stopwatch,
            cluster,
            recorder,
        }
    }

    /// Waits until the cluster has settled.
    ///
    /// # Panics
    /// If this takes more than five simulated minutes.
    pub async fn settle(&self) {
        let began = self.stopwatch.elapsed_ms();
        while !self.cluster.settled() {
            self.env.sleep(Duration::from_millis(100)).await;
            assert!(
                self.stopwatch.elapsed_ms() < began + 300_000,
                "{}",
                self.cluster.unsettled()
            );
        }
    }

    /// Returns the machines of a key's owners, and those of its fallbacks. All machines must be running.
    #[must_use]
    pub fn replicas(&self, key: Key) -> (Vec<u32>, Vec<u32>) {
        let running = || {
            self.cluster
                .numbers()
                .filter_map(|machine| Some((machine, self.cluster.live(machine)?)))
        };
        let topology = running()
            .find_map(|(_, node)| node.topology())
            .expect("a member runs");
        let bucket = topology
            .bucket_named(key.space.name())
            .expect("every space has a bucket");
        let partition = topology.partition_of(bucket.id, name(key).as_bytes());
        let machine = |number| {
            let id = &topology.members.get(&number)?.id;
            running()
                .find(|(_, node)| node.id() == *id)
                .map(|(machine, _)| machine)
        };
        let owners = topology
            .owners(partition, bucket)
            .into_iter()
            .filter_map(machine)
            .collect();
        (
            owners,
            topology
                .replica_set(partition, bucket)
                .fallbacks()
                .into_iter()
                .filter_map(machine)
                .collect(),
        )
    }

    /// Starts all machines and creates one bucket per space.
    ///
    /// # Errors
    /// A node cannot start or join, or a bucket cannot be created.
    pub async fn start(&self) -> Result<()> {
        self.cluster.start_all().await?;
        for space in Space::ALL {
            let lww = matches!(space, Space::Registers | Space::Expiring);
            let resolver = if lww {
                Resolver::Lww
            } else {
                Resolver::Siblings
            };
            let settings = BucketSettings {
                resolver,
                ..self.rules(space)
            };
            if let Some(first) = self.cluster.live(0) {
                first.create_bucket(settings).await?;
            }
        }
        Ok(())
    }

    /// The bucket settings of a space. With several regions, each holds three replicas. Requests then need a
    /// majority in every region, or in `Space::Sloppy` only in the local one.
    fn rules(&self, space: Space) -> BucketSettings {
        let relaxed = space == Space::Sloppy;
        if self.plan.regions == 1 {
            return BucketSettings {
                sloppy: relaxed,
                ..BucketSettings::eventual(space.name(), Replicas::Count(3))
            };
        }
        let each = (0..self.plan.regions)
            .map(|region| (data_centre(region), 3))
            .collect();
        let level = if relaxed {
            Consistency::LocalQuorum
        } else {
            Consistency::EachQuorum
        };
        let (r, w) = (Level::Consistency(level), Level::Consistency(level));
        BucketSettings {
            r,
            w,
            ..BucketSettings::eventual(space.name(), Replicas::PerDc(each))
        }
    }
}

/// Runs a future on this thread, in simulated time.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut result = None;
    // Boxed, so that tokio's scheduler is compiled once, and not for each test.
    block_on_boxed(Box::pin(async { result = Some(future.await) }));
    result.expect("the future has ended")
}

fn block_on_boxed(future: LocalBoxFuture<'_, ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    runtime
        .expect("a runtime without a network driver needs nothing from the system")
        .block_on(future);
}
