//! An orchestrator: starts, pauses and stops the replicas of an application. All have the same settings, and one
//! name lists those that run. Each replica writes all the time, and `check` finds out whether anything was lost.

mod archived;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use ringkeep::{Node, Result, Settings, Store};
use ringkeep_archive::{MemoryObjects, Objects};
use ringkeep_base::env::SystemClock;
use ringkeep_base::pause_switch::PauseSwitch;
use ringkeep_base::{ClusterId, Env, PartitionId};
use ringkeep_node::{NodeParts, internal};
use ringkeep_ring::{BucketSettings, Replicas};
use ringkeep_storage::{Engine, MemoryDisk, MemoryEngine};
use ringkeep_wire::{Limits, LinkQuality, MemoryNetwork};

use crate::clock::{SkewedClock, Stopwatch};
use crate::cluster::{address, host};
use crate::damage::Damage;
use crate::journal::Journal;
use crate::next_release::{NEW, NextEngine, OLD, capabilities};
use crate::observed::{DiskFaults, Observed};

/// The only seed of all replicas.
pub const NAME: &str = "app.internal:7400";
/// The eventual bucket. The default bucket is strong.
pub const EVENTUAL: &str = "eventual";
/// The time that a replica gets to close.
pub const GRACE: Duration = Duration::from_secs(25);
/// How long anything may take that must end by itself.
const TIMEOUT: Duration = Duration::from_secs(300);

/// A fault of a disk with which its node keeps running.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskFault {
    /// It refuses all writes.
    Failed,
    /// No fsync ends.
    Hanging,
    /// Each fsync takes this many milliseconds.
    Slow(u64),
    /// It cannot read a table.
    Unreadable,
}

#[derive(Debug)]
struct Replica {
    disk: MemoryDisk,
    damage: Damage,
    faults: Arc<DiskFaults>,
    /// Its way to the bucket.
    objects: Arc<MemoryObjects>,
    pause_switch: PauseSwitch,
    clock: Arc<SkewedClock>,
    /// The node and the environment of its application, while the process runs.
    process: Option<(Node, Env)>,
}

#[derive(Debug, Default)]
struct State {
    replicas: Vec<Replica>,
    listed: BTreeSet<String>,
    clusters: BTreeSet<ClusterId>,
    /// Whether the application is that of the journal, which allows several generations.
    uses_journal: bool,
    /// Whether new processes run the next release.
    is_upgraded: bool,
    /// Keys whose write was acknowledged, with their buckets.
    written: BTreeSet<(&'static str, String)>,
    /// For each counter: increments that were acknowledged, and those that were or may have been applied.
    counted: BTreeMap<String, (i64, i64)>,
}

/// The replicas of one application. Clones share them.
#[derive(Clone, Debug)]
pub struct Deployment {
    /// The environment of the orchestrator.
    pub env: Env,
    /// The network between the replicas.
    pub network: MemoryNetwork,
    /// Time since the start.
    pub stopwatch: Stopwatch,
    /// The wall clock of all replicas.
    pub clock: Arc<SkewedClock>,
    /// The bucket of the replicas that have the setting `archive`.
    pub objects: Arc<MemoryObjects>,
    /// The writes that replicas have set aside in their directories.
    pub set_aside: Arc<MemoryObjects>,
    /// The writes of the application of `run_archived`.
    pub journal: Journal,
    seed: u64,
    settings: Arc<Mutex<Settings>>,
    state: Arc<Mutex<State>>,
}

impl Deployment {
    /// Runs `body` in simulated time. `tune` changes the settings of all replicas.
    pub fn run<T>(
        seed: u64,
        tune: impl FnOnce(&mut Settings),
        body: impl AsyncFnOnce(&Self) -> T,
    ) -> T {
        let seeds = vec![NAME.to_owned()];
        let mut settings = Settings {
            seeds,
            ephemeral: true,
            insecure: true,
            partitions: 8,
            ..Settings::default()
        };
        tune(&mut settings);
        crate::notices::begin();
        crate::world::block_on(async {
            let env = Env::new(
                tokio::runtime::Handle::current(),
                Arc::new(SystemClock),
                seed,
                String::new(),
            );
            // It reads the archive of any release.
            let env = env.with_capabilities(capabilities(NEW));
            let network = MemoryNetwork::new(&env, seed, Limits::default());
            let delay = Duration::from_millis(1);
            network.set_usual(LinkQuality {
                delay,
                jitter: delay,
                ..LinkQuality::default()
            });
            network.set_name(NAME, BTreeSet::new());
            let stopwatch = Stopwatch::start(&env);
            let deployment = Self {
                objects: MemoryObjects::new(&env, seed),
                set_aside: MemoryObjects::new(&env, seed),
                journal: Journal::new(&stopwatch),
                clock: Arc::new(SkewedClock::new(stopwatch.clone())),
                env,
                network,
                stopwatch,
                seed,
                settings: Arc::new(Mutex::new(settings)),
                state: Arc::default(),
            };
            deployment.env.spawn(deployment.clone().watch_topologies());
            let result = body(&deployment).await;
            deployment
                .running()
                .into_iter()
                .for_each(|replica| deployment.kill(replica));
            deployment.env.stop();
            let state = deployment.state.lock();
            assert!(
                state.uses_journal || state.clusters.len() <= 1,
                "seed {seed}: a second cluster was created"
            );
            result
        })
    }

    async fn watch_topologies(self) {
        loop {
            for topology in self
                .running()
                .into_iter()
                .filter_map(|replica| self.node(replica).topology())
            {
                self.state.lock().clusters.insert(topology.cluster);
            }
            self.env.sleep(Duration::from_millis(100)).await;
        }
    }

    fn with<T>(&self, replica: u32, act: impl FnOnce(&mut Replica) -> T) -> T {
        act(self
            .state
            .lock()
            .replicas
            .get_mut(replica as usize)
            .expect("the replica was added"))
    }

    /// The replicas whose process runs, the oldest first.
    #[must_use]
    pub fn running(&self) -> Vec<u32> {
        let state = self.state.lock();
        (0..)
            .zip(&state.replicas)
            .filter(|(_, one)| one.process.is_some())
            .map(|(number, _)| number)
            .collect()
    }

    /// The node of a running replica.
    #[must_use]
    pub fn node(&self, replica: u32) -> Node {
        self.with(replica, |one| one.process.clone())
            .expect("the replica runs")
            .0
    }

    /// The switch that pauses a replica's process.
    #[must_use]
    pub fn pause_switch(&self, replica: u32) -> PauseSwitch {
        self.with(replica, |one| one.pause_switch.clone())
    }

    /// Adds a replica to the name, or takes it out.
    pub fn list(&self, replica: u32, is_listed: bool) {
        let listed = &mut self.state.lock().listed;
        let _changed = if is_listed {
            listed.insert(address(replica))
        } else {
            listed.remove(&address(replica))
        };
        self.network.set_name(NAME, listed.clone());
    }

    /// Sets the newest version that the processes support which start from now on.
    pub fn install(&self, newest_version: u8) {
        self.state.lock().is_upgraded = newest_version == NEW;
    }

    /// Starts a replica with a new address and an empty disk.
    pub async fn add(&self) -> u32 {
        let replica = self.create();
        self.start(replica).await;
        replica
    }

    /// Creates a replica that neither runs nor is listed.
    #[must_use]
    pub fn create(&self) -> u32 {
        let replicas = &mut self.state.lock().replicas;
        replicas.push(Replica {
            disk: MemoryDisk::default(),
            damage: Damage::default(),
            faults: Arc::default(),
            objects: self.objects.handle(),
            pause_switch: PauseSwitch::default(),
            clock: Arc::clone(&self.clock),
            process: None,
        });
        u32::try_from(replicas.len() - 1).expect("a test has few replicas")
    }

    /// Gives the next process of a replica a clock of its own.
    pub fn set_boot_clock(&self, replica: u32, ahead_ms: i64) {
        let clock = SkewedClock::new(self.stopwatch.clone());
        clock.set_ahead_ms(ahead_ms);
        self.with(replica, |one| one.clock = Arc::new(clock));
    }

    /// Gives a replica that does not run an empty disk.
    pub fn wipe(&self, replica: u32) {
        self.with(replica, |one| one.disk = MemoryDisk::default());
    }

    /// Creates a replica that neither runs nor is listed, with a copy of another one's disk.
    #[must_use]
    pub fn copy(&self, replica: u32) -> u32 {
        let disk = self.with(replica, |one| one.disk.image());
        let copy = self.create();
        self.with(copy, |one| one.disk = disk);
        copy
    }

    /// Cuts a replica off from others. It still reaches the archive.
    pub fn isolate(&self, replica: u32, others: &[u32]) {
        for other in others {
            self.network.cut_both(&host(replica), &host(*other));
        }
    }

    /// Lets the URL of the archive lead the next process of a replica to this bucket.
    pub fn set_bucket(&self, replica: u32, bucket: &MemoryObjects) {
        self.with(replica, |one| one.objects = bucket.handle());
    }

    /// Lets the requests of a replica to the bucket fail, or work again.
    pub fn cut_off_bucket(&self, replica: u32, is_cut_off: bool) {
        self.with(replica, |one| one.objects.set_cut_off(is_cut_off));
    }

    /// Denies the writes of a replica to the bucket, or allows them again.
    pub fn deny_writes(&self, replica: u32, is_denied: bool) {
        self.with(replica, |one| one.objects.set_read_only(is_denied));
    }

    /// Delays each request of a replica to the bucket.
    pub fn slow_down_bucket(&self, replica: u32, delay: Duration) {
        self.with(replica, |one| one.objects.set_delay(delay));
    }

    /// Cuts some replicas off from all others that run.
    pub fn split_off(&self, side: &[u32]) {
        let mut others = self.running();
        others.retain(|replica| !side.contains(replica));
        for replica in side {
            self.isolate(*replica, &others);
        }
    }

    /// Lists a replica, and starts its process with the disk that it has.
    pub async fn start(&self, replica: u32) {
        self.list(replica, true);
        self.start_process(replica).await;
    }

    /// Like `start`, without a change of the name.
    pub async fn start_process(&self, replica: u32) {
        self.try_start_process(replica)
            .await
            .expect("the node opens");
    }

    /// Like `start_process`, for a node that may refuse to open.
    ///
    /// # Errors
    /// Those of `Node::open`.
    pub async fn try_start_process(&self, replica: u32) -> Result<()> {
        let settings = self.settings.lock().clone();
        let objects: Arc<dyn Objects> = self.with(replica, |one| Arc::clone(&one.objects));
        let objects = settings.archive.is_some().then_some(objects);
        let (disk, pause_switch) =
            self.with(replica, |one| (one.disk.clone(), one.pause_switch.clone()));
        let is_upgraded = self.state.lock().is_upgraded;
        let env = || {
            let clock = self.with(replica, |one| Arc::clone(&one.clock));
            Env::new(
                self.env.handle().clone(),
                clock,
                self.env.random(),
                host(replica),
            )
            .with_capabilities(capabilities(if is_upgraded { NEW } else { OLD }))
            .with_pause_switch(pause_switch.clone())
        };
        let engine =
            MemoryEngine::open(&disk, settings.durability).expect("no process has the disk");
        let damage = self.with(replica, |one| one.damage.clone());
        let faults = self.with(replica, |one| Arc::clone(&one.faults));
        let observed = Observed::new(Arc::new(engine), damage, faults, None);
        let mut engine: Arc<dyn Engine> = Arc::new(observed);
        if is_upgraded {
            engine = NextEngine::wrap(engine)?;
        }
        let parts = NodeParts {
            settings: Settings {
                listen: Some(address(replica)),
                ..settings
            },
            env: env(),
            engine,
            transport: self.network.transport(&host(replica)),
            objects,
            set_aside: Some(self.set_aside.handle()),
        };
        let node = internal::open_with(parts).await?;
        let application = env();
        let store = node.store().clone();
        let uses_journal = self.state.lock().uses_journal;
        if uses_journal {
            application.spawn(self.journal.clone().work(store, application.clone()));
        } else {
            application.spawn(self.clone().write(store, application.clone()));
        }
        self.with(replica, |one| one.process = Some((node, application)));
        Ok(())
    }

    /// Ends a process at once. The name still lists it.
    pub fn kill(&self, replica: u32) {
        self.with(replica, |one| {
            if let Some((node, application)) = one.process.take() {
                application.stop();
                node.kill();
                one.disk.kill();
            }
        });
    }

    /// Like `kill`, and the disk loses what was not synced.
    pub fn cut_power(&self, replica: u32) {
        self.kill(replica);
        self.with(replica, |one| one.disk.crash(0));
    }

    /// Damages all that a replica has of a partition. Its node notices that at once.
    pub fn ruin(&self, replica: u32, partition: PartitionId) {
        self.with(replica, |one| one.damage.ruin(partition));
    }

    /// Begins or ends a fault of a replica's disk.
    pub fn set_disk_fault(&self, replica: u32, fault: DiskFault, is_on: bool) {
        self.with(replica, |one| match fault {
            DiskFault::Failed => one.disk.set_failing(is_on),
            DiskFault::Slow(ms) => one
                .faults
                .sync_ms
                .store(ms * u64::from(is_on), Ordering::Relaxed),
            DiskFault::Hanging => one.faults.hangs.store(is_on, Ordering::Relaxed),
            DiskFault::Unreadable => one.faults.is_unreadable.store(is_on, Ordering::Relaxed),
        });
    }

    /// Closes these replicas at the same time, and takes them out of the name.
    pub async fn stop(&self, replicas: &[u32]) {
        let stop = async |replica: &u32| {
            self.node(*replica)
                .close(Some(GRACE))
                .await
                .expect("the node closes");
            self.kill(*replica);
            self.list(*replica, false);
        };
        join_all(replicas.iter().map(stop)).await;
    }

    /// Waits until a replica is ready, as a startup probe does.
    ///
    /// # Panics
    /// If that takes more than five simulated minutes.
    pub async fn ready(&self, replica: u32) {
        if let Err(error) = self.node(replica).ready(Some(TIMEOUT)).await {
            let mut views = String::new();
            for other in self.running() {
                views += &format!("\nm{other}: {:?}", self.node(other).status().await);
            }
            panic!(
                "m{replica} is not ready after {:?}: {error}{views}",
                self.stopwatch.elapsed()
            );
        }
    }

    /// Waits until all running replicas are ready, and are full members of the same topology.
    ///
    /// # Panics
    /// If that takes more than five simulated minutes.
    pub async fn all_ready(&self) {
        let deadline = self.env.deadline(TIMEOUT);
        loop {
            let running = self.running();
            for replica in &running {
                self.ready(*replica).await;
            }
            let is_settled = |replica: &u32| {
                let topology = self
                    .node(*replica)
                    .topology()
                    .filter(|topology| !topology.move_plan().is_moving());
                topology.is_some_and(|now| {
                    [now.members.len(), now.membership().full_members().len()] == [running.len(); 2]
                })
            };
            if running.iter().all(is_settled) {
                return;
            }
            assert!(
                !deadline.passed(),
                "{running:?} do not settle: {:?}",
                self.node(running[0]).status().await
            );
            self.env.sleep(Duration::from_millis(100)).await;
        }
    }

    /// Starts this many replicas at once, and waits until they are ready.
    pub async fn grow_by(&self, count: usize) {
        for _ in 0..count {
            self.add().await;
        }
        self.all_ready().await;
    }

    /// Creates the eventual bucket.
    pub async fn create_bucket(&self) {
        let bucket = BucketSettings::eventual(EVENTUAL, Replicas::Count(3));
        let first = *self.running().first().expect("a replica runs");
        self.node(first)
            .create_bucket(bucket)
            .await
            .expect("the bucket is created");
    }

    /// The application: writes new keys to both buckets, and increments counters.
    async fn write(self, store: Store, env: Env) {
        loop {
            env.sleep(Duration::from_millis(100 + env.random_below(400)))
                .await;
            let key = format!("{:x}", env.random());
            for bucket in ["default", EVENTUAL] {
                if store.bucket(bucket).put(key.clone(), "value").await.is_ok() {
                    self.state.lock().written.insert((bucket, key.clone()));
                }
            }
            let counter = format!("counter{}", env.random_below(4));
            // The process may be killed meanwhile.
            self.state
                .lock()
                .counted
                .entry(counter.clone())
                .or_default()
                .1 += 1;
            let result = store
                .default_bucket()
                .strong()
                .incr(counter.clone(), 1)
                .await;
            let mut state = self.state.lock();
            let (least, most) = state.counted.entry(counter).or_default();
            *least += i64::from(result.is_ok());
            *most -= i64::from(result.is_err_and(|error| !error.maybe_applied()));
        }
    }

    /// Checks through a replica that no acknowledged write is lost, and that each increment counts once.
    ///
    /// # Panics
    /// If not.
    pub async fn check(&self, replica: u32) {
        let (store, written, counted) = {
            let node = self.node(replica);
            let state = self.state.lock();
            (
                node.store().clone(),
                state.written.clone(),
                state.counted.clone(),
            )
        };
        assert!(
            written.iter().any(|(bucket, _)| *bucket == "default"),
            "nothing was written"
        );
        let mut found = BTreeSet::new();
        for bucket in written
            .iter()
            .map(|(bucket, _)| *bucket)
            .collect::<BTreeSet<_>>()
        {
            let mut scan = store.bucket(bucket).scan(Default::default());
            while let Some(item) = scan.next().await.expect("the scan succeeds") {
                found.insert((bucket, String::from_utf8_lossy(&item.key).into_owned()));
            }
        }
        let lost: Vec<_> = written.difference(&found).collect();
        assert!(
            lost.is_empty(),
            "{} of {} writes are lost: {lost:?}",
            lost.len(),
            written.len()
        );
        for (counter, (least, _)) in counted {
            let value = store
                .default_bucket()
                .strong()
                .incr(counter.clone(), 0)
                .await
                .expect("the counter is read");
            let most = self
                .state
                .lock()
                .counted
                .get(&counter)
                .map_or(0, |(_, most)| *most);
            assert!(
                (least..=most).contains(&value),
                "{counter} is {value}, not {least} to {most}"
            );
        }
    }
}
