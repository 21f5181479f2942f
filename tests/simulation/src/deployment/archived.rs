//! A deployment with an archive, whose clusters succeed each other. Its application is that of `Journal`. Each failure
//! shows the seed, the time, the status of all replicas, and the head.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ringkeep::{Node, Secret, Settings};
use ringkeep_archive::{Archive, Head, MemoryObjects};

use super::{Deployment, NAME};
use crate::cluster::address;
use crate::journal::{Journal, Reach, STRONG, random_value};

const SECOND: Duration = Duration::from_secs(1);
const SECRET: &str = "the-secret-of-the-simulated-archive-0123456789";
/// The seed of a second set of replicas.
const OTHER_NAME: &str = "other.internal:7400";
/// The longest wait: ten minutes for a listed member, and a slow restore.
const PATIENCE: Duration = Duration::from_secs(900);
const BALLAST_VALUE_BYTES: usize = 32 << 10;
/// A failure shows this many broken promises.
const FAULTS_SHOWN: usize = 12;

impl Deployment {
    /// Runs `body` on this many replicas with an archive, once they have written for a while.
    pub fn run_archived<T>(
        seed: u64,
        replicas: u32,
        tune: impl FnOnce(&mut Settings),
        body: impl AsyncFnOnce(&Self) -> T,
    ) -> T {
        let with_archive = |settings: &mut Settings| {
            settings.archive = Some("s3://bucket/app".to_owned());
            settings.archive_secret = Some(Secret::new(SECRET));
            settings.partitions = 4;
            settings.expect = replicas.min(3);
            tune(settings);
        };
        Self::run(seed, with_archive, async |app| {
            Box::pin(app.found(replicas)).await;
            body(app).await
        })
    }

    async fn found(&self, replicas: u32) {
        self.state.lock().uses_journal = true;
        self.add_many(replicas).await;
        self.settle().await;
        for bucket in Journal::buckets() {
            let created = self.oldest().create_bucket(bucket).await;
            self.require(created.is_ok(), &format!("a new bucket: {created:?}"))
                .await;
        }
        self.env.sleep(SECOND * 12).await;
    }

    /// Changes the settings of the processes that start from now on.
    pub fn configure(&self, change: impl FnOnce(&mut Settings)) {
        change(&mut self.settings.lock());
    }

    /// The node of the oldest running replica.
    #[must_use]
    pub fn oldest(&self) -> Node {
        self.node(*self.running().first().expect("a replica runs"))
    }

    /// Starts this many replicas with empty disks.
    pub async fn add_many(&self, count: u32) {
        for _ in 0..count {
            self.add().await;
        }
    }

    /// Starts three replicas that have a name of their own.
    pub async fn add_other_set(&self) -> [u32; 3] {
        let replicas = [self.create(), self.create(), self.create()];
        self.network
            .set_name(OTHER_NAME, BTreeSet::from(replicas.map(address)));
        self.configure(|settings| settings.seeds = vec![OTHER_NAME.to_owned()]);
        for replica in replicas {
            self.start_process(replica).await;
        }
        self.configure(|settings| settings.seeds = vec![NAME.to_owned()]);
        replicas
    }

    /// Kills replicas, and takes them out of the name.
    pub fn lose(&self, replicas: &[u32]) {
        for replica in replicas {
            self.kill(*replica);
            self.list(*replica, false);
        }
    }

    /// Waits until all running replicas are ready, and ephemeral ones have their shares.
    pub async fn settle(&self) {
        let is_ephemeral = self.settings.lock().ephemeral;
        if is_ephemeral {
            return self.all_ready().await;
        }
        for replica in self.running() {
            self.ready(replica).await;
        }
    }

    /// Writes this many bytes that cannot be compressed.
    pub async fn add_ballast(&self, bytes: usize) {
        let node = self.oldest();
        for _ in 0..bytes / BALLAST_VALUE_BYTES {
            let value = random_value(&self.env, BALLAST_VALUE_BYTES);
            let put = self.journal.put(node.store(), STRONG, value).await;
            self.require(put.is_ok(), &format!("ballast: {put:?}"))
                .await;
        }
    }

    /// The head, past all faults of the bucket and without a request to it.
    async fn peek(&self) -> ringkeep::Result<Option<Arc<Head>>> {
        let copy = MemoryObjects::new(&self.env, 0);
        if let Some(bytes) = self.objects.contents().remove("head") {
            copy.overwrite("head", bytes);
        }
        let secret = Secret::new(SECRET);
        let archive = Archive::new(self.env.clone(), copy, Some(&secret), 1 << 20);
        archive.read_head().await
    }

    /// The present head. The bucket does not notice this read.
    pub async fn head(&self) -> Arc<Head> {
        let head = self.peek().await.expect("the head is readable");
        head.expect("the archive exists")
    }

    /// Waits until the head fulfills a condition, and returns it.
    pub async fn await_head(&self, what: &str, holds: &dyn Fn(&Head) -> bool) -> Arc<Head> {
        let deadline = self.env.deadline(PATIENCE);
        loop {
            let head = self.head().await;
            if holds(&head) {
                return head;
            }
            self.require(!deadline.passed(), what).await;
            self.env.sleep(SECOND / 2).await;
        }
    }

    /// The times up to which the archive reaches, by the status of the oldest replica.
    pub async fn reported_reach(&self) -> Reach {
        let deadline = self.env.deadline(SECOND * 60);
        loop {
            let now_ms = self.stopwatch.elapsed_ms();
            if let Ok(status) = self.oldest().status().await
                && let Some(strong_lag_ms) = status.archive_lag_ms
                && let Some(eventual_lag_ms) = status.archive_eventual_lag_ms
            {
                return Reach {
                    strong_ms: now_ms.saturating_sub(strong_lag_ms),
                    eventual_ms: now_ms.saturating_sub(eventual_lag_ms),
                };
            }
            self.require(!deadline.passed(), "the status has a lag")
                .await;
            self.env.sleep(SECOND).await;
        }
    }

    /// Allows the present cluster to lose the lag that it reports now, and all later writes.
    pub async fn allow_loss_of_lag(&self) -> Reach {
        let reach = self.reported_reach().await;
        self.journal.allow_loss(self.head().await.cluster, reach);
        reach
    }

    /// Waits until a replica serves this generation, and checks its data as soon as it is ready. Returns the
    /// time until it served.
    pub async fn await_generation(&self, generation: u32) -> Duration {
        let began = self.stopwatch.elapsed();
        let deadline = self.env.deadline(PATIENCE);
        let serves = |replica: &u32| {
            let topology = self.node(*replica).topology();
            topology.is_some_and(|now| now.generation == generation && !now.opening)
        };
        let step = format!("generation {generation} serves");
        let first = loop {
            if let Some(replica) = self.running().into_iter().find(serves) {
                break replica;
            }
            self.require(!deadline.passed(), &step).await;
            self.env.sleep(SECOND / 10).await;
        };
        let waited = self.stopwatch.elapsed() - began;
        self.ready(first).await;
        self.check_journal(first, &step).await;
        waited
    }

    /// Checks the data through a replica.
    pub async fn check_journal(&self, replica: u32, step: &str) {
        let node = self.node(replica);
        let checked = Box::pin(self.journal.check(node.store(), &self.env)).await;
        let mut faults = checked.unwrap_or_else(|error| vec![format!("a read failed: {error}")]);
        let count = faults.len();
        faults.truncate(FAULTS_SHOWN);
        let text = format!("{step}, and m{replica} has all data. {count} findings: {faults:#?}");
        self.require(count == 0, &text).await;
    }

    /// Waits for all replicas, and checks the data.
    pub async fn settle_and_check(&self, step: &str) {
        self.settle().await;
        self.check_journal(self.running()[0], step).await;
    }

    /// Like `assert`, with a description of the deployment.
    ///
    /// # Panics
    /// Unless the expectation holds.
    pub async fn require(&self, holds: bool, expectation: &str) {
        if holds {
            return;
        }
        let at = self.stopwatch.elapsed();
        let views = Box::pin(self.describe()).await;
        panic!(
            "seed {}, at {at:?}, expected: {expectation}\n{views}",
            self.seed
        );
    }

    async fn describe(&self) -> String {
        let mut lines = vec![format!("head: {:?}", self.peek().await)];
        for replica in self.running() {
            let node = self.node(replica);
            let cluster = node.topology().map(|now| (now.cluster, now.generation));
            let status = self.env.deadline(SECOND * 10).limit(node.status()).await;
            lines.push(format!(
                "m{replica} ({}) in {cluster:?}: {status:?}",
                node.id()
            ));
        }
        lines.join("\n")
    }
}
