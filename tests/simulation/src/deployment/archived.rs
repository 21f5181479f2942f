//! A deployment with an archive, whose clusters succeed each other. Its application is that of `Journal`. Each failure
//! shows the seed, the time, the status of all replicas, and the head.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringkeep::{Node, Secret, Settings, Store};
use ringkeep_archive::{Archive, Head, MemoryObjects};
use ringkeep_ring::Topology;
use ringkeep_store::driver_of;

use super::{Deployment, EVENTUAL, NAME};
use crate::cluster::address;
use crate::journal::{Journal, Reach, STRONG, Span, random_value};

const SECOND: Duration = Duration::from_secs(1);
const SECRET: &str = "the-secret-of-the-simulated-archive-0123456789";
/// The seed of a second set of replicas.
const OTHER_NAME: &str = "other.internal:7400";
/// The longest wait: ten minutes for a listed member, and a slow restore.
const PATIENCE: Duration = Duration::from_secs(900);
/// Short, so that some writes meet members that are at different epochs.
const PROBE_PAUSE: Duration = Duration::from_millis(25);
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

    /// A store of the oldest member that has written nothing, so that no earlier recovery fails its `wait_archived`.
    #[must_use]
    pub fn new_store(&self) -> Store {
        Store::borrowing(Arc::clone(driver_of(self.oldest().store())))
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

    /// Changes the head, as a member would.
    pub async fn change_head(&self, change: &(dyn Fn(&mut Head) + Sync)) {
        self.change_head_in(&self.objects, change).await;
    }

    /// Like `change_head`, for an archive in another bucket.
    pub async fn change_head_in(
        &self,
        bucket: &MemoryObjects,
        change: &(dyn Fn(&mut Head) + Sync),
    ) {
        let secret = Secret::new(SECRET);
        let archive = Archive::new(self.env.clone(), bucket.handle(), Some(&secret), 1 << 20);
        archive.read_head().await.expect("the head is readable");
        let infallible = |head: &mut Head| {
            change(head);
            Ok(())
        };
        archive
            .change(&infallible)
            .await
            .expect("the head is writable");
    }

    /// The present span, according to the head.
    pub async fn span(&self) -> Span {
        let roster = &self.head().await.roster;
        Span {
            cluster: roster.cluster,
            forced: roster.forced,
        }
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
        self.journal.allow_loss(self.span().await, reach);
        reach
    }

    /// Waits until a replica serves this generation, and checks its data as soon as it is ready. Returns the
    /// time until it served.
    pub async fn await_generation(&self, generation: u32) -> Duration {
        let step = format!("generation {generation} serves");
        self.await_service(&step, &|topology| topology.generation == generation)
            .await
    }

    /// Like `await_generation`, for a recovery in place that ends this span.
    pub async fn await_recovery(&self, span: Span) -> Duration {
        let is_later =
            |topology: &Topology| topology.cluster == span.cluster && topology.forced > span.forced;
        self.await_service("the cluster has recovered in place", &is_later)
            .await
    }

    async fn await_service(&self, step: &str, is_meant: &dyn Fn(&Topology) -> bool) -> Duration {
        let began = self.stopwatch.elapsed();
        let deadline = self.env.deadline(PATIENCE);
        let serves = |replica: &u32| {
            let topology = self.node(*replica).topology();
            topology.is_some_and(|now| is_meant(&now) && !now.loads().is_loading_any())
        };
        let first = loop {
            if let Some(replica) = self.running().into_iter().find(serves) {
                break replica;
            }
            self.require(!deadline.passed(), step).await;
            self.env.sleep(SECOND / 10).await;
        };
        let waited = self.stopwatch.elapsed() - began;
        self.ready(first).await;
        self.check_journal(first, step).await;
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

    /// Checks that each key that was put in this time is served, or has been set aside and logged. Returns the number of the latter.
    pub async fn check_set_aside(&self, acked_ms: Range<u64>) -> usize {
        let missing = self.journal.missing(self.oldest().store(), acked_ms).await;
        let missing = missing.expect("the keys can be read");
        let saved = self.keys_set_aside().await.expect("the writes can be read");
        let lost = Vec::from_iter(missing.difference(&saved));
        self.require(
            lost.is_empty(),
            &format!("these keys are set aside: {lost:?}"),
        )
        .await;
        missing.len()
    }

    /// Only those whose place an error in the log has named.
    async fn keys_set_aside(&self) -> ringkeep::Result<BTreeSet<Bytes>> {
        let secret = Secret::new(SECRET);
        let mut keys = BTreeSet::new();
        for objects in [&self.objects, &self.set_aside] {
            let place = Archive::new(self.env.clone(), objects.handle(), Some(&secret), 1 << 20);
            for member in place.list_set_aside().await? {
                let names_it = |line: &String| {
                    line.starts_with("ERROR") && line.contains(&format!("set-aside/{member}"))
                };
                if !crate::notices::lines().iter().any(names_it) {
                    continue;
                }
                let archive = place.set_aside_by(&member);
                let mut reader = archive.reader(&archive.point(None).await?.head, None, None);
                let items = reader.next(usize::MAX).await?;
                keys.extend(items.into_iter().map(|item| item.key));
            }
        }
        Ok(keys)
    }

    /// Writes through a replica until it is dropped, and requires each write to succeed. It uses all partitions of which
    /// these other replicas own no majority.
    pub async fn require_service_without(&self, replica: u32, absent: &[u32]) -> ! {
        let node = self.node(replica);
        let topology = node.topology().expect("the replica is a member");
        let ids = Vec::from_iter(absent.iter().map(|replica| self.node(*replica).id()));
        let mut keys = BTreeMap::new();
        for name in [STRONG, EVENTUAL] {
            let bucket = topology.bucket_named(name).expect("the bucket exists");
            for key in (0..64).map(|index| format!("probe{index}")) {
                let partition = topology.partition_of(bucket.id, key.as_bytes());
                let owners = topology.owners(partition, bucket);
                let gone = owners
                    .iter()
                    .filter(|owner| ids.contains(&topology.members[owner].id));
                if 2 * gone.count() < owners.len() {
                    keys.insert((name, partition), key);
                }
            }
        }
        loop {
            // There may be no such partition.
            self.env.sleep(PROBE_PAUSE).await;
            for ((name, _), key) in &keys {
                self.env.sleep(PROBE_PAUSE).await;
                let put = node.bucket(name).put(key.clone(), "value").await;
                let expectation = format!("m{replica} writes {key} to {name}: {put:?}");
                self.require(put.is_ok(), &expectation).await;
            }
        }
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
