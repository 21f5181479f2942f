//! Runs a seed with watches, mirrors and channels, inside the members and in clients. Beside the faults of `strong`,
//! the links of clients are cut and slowed down. The bucket is eventual, strong, or strong with `local_reads`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, join4};
use parking_lot::Mutex;
use ringkeep::{
    Bucket, BucketSettings, Change, Context, Kind, Mirror, MirrorOptions, Replicas, Result,
    ScanOptions, Version, WatchOptions, WriteOptions,
};
use ringkeep_wire::LinkQuality;

use crate::World;
use crate::checkers::Violation;
use crate::cluster::{ClientHost, host};
use crate::faults::{Timed, schedule};
use crate::run::settle;
use crate::strong::{extent, plan};

/// A promise.
pub const ENDS_EQUAL: &str = "a watcher ends equal to the bucket";
/// A promise.
pub const NEVER_BACK: &str = "a watcher never goes back";
/// A promise.
pub const IS_CURRENT: &str = "a mirror has the writes from before its sync and its age";
/// A promise.
pub const IN_ORDER: &str = "messages arrive at most once, in the order of their publisher";
/// A promise.
pub const ARRIVES: &str = "messages arrive in a healed cluster";

const BUCKET: &str = "feeds";
const CLIENTS: std::ops::Range<u32> = 100..102;
/// How long faults happen.
const DURATION_MS: u64 = 10_000;
/// How long watchers may take after the faults. A wrong clock can delay an expiry by 30 seconds.
const CATCH_UP_MS: u64 = 45_000;

/// The result of a run.
#[derive(Debug, Default)]
pub struct Report {
    /// Changes and messages that arrived.
    pub arrived: u64,
    /// All events.
    pub log: Vec<String>,
    /// All broken promises.
    pub violations: Vec<Violation>,
}

type Contents = BTreeMap<Bytes, Bytes>;

struct Run<'a> {
    world: &'a World,
    kind: Kind,
    began_ms: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    report: Report,
    /// Keys that are written once and deleted at most once: whether they have a value, and since when that is certain.
    certain: BTreeMap<String, (bool, u64)>,
    /// The contexts of their puts in an eventual bucket. A delete without one can lose by its coordinator's clock.
    contexts: BTreeMap<String, Context>,
    /// The contents that each running watcher has reported, and whether each running subscriber has the last message.
    views: BTreeMap<String, Contents>,
    has_last: BTreeMap<String, bool>,
}

/// Runs a seed on this thread, in simulated time.
#[must_use]
pub fn run(seed: u64) -> Report {
    World::run(plan(seed), async |world| {
        let kind = if seed % 9 < 3 {
            Kind::Eventual
        } else {
            Kind::Strong
        };
        let clients = start(&world, kind, seed % 9 > 5)
            .await
            .expect("no fault is active");
        let run = Run {
            world: &world,
            kind,
            began_ms: world.stopwatch.elapsed_ms(),
            state: Mutex::default(),
        };
        let outside = CLIENTS
            .zip(&clients)
            .map(|(number, client)| run.follow(format!("c{number}"), client));
        let inside = world
            .cluster
            .numbers()
            .step_by(2)
            .map(|machine| run.follow_inside(machine));
        let writers = join_all((0..3).map(|number| run.write(number)));
        let clients = join4(
            join_all(outside),
            join_all(inside),
            writers,
            run.disturb_clients(),
        );
        tokio::select! {
            biased;
            () = run.disturb_and_check() => {}
            _ = clients => {}
        }
        Report {
            log: world.recorder.book().log,
            ..run.state.into_inner().report
        }
    })
}

async fn start(world: &World, kind: Kind, local_reads: bool) -> Result<Vec<ClientHost>> {
    world.cluster.start_all().await?;
    let settings = match kind {
        Kind::Strong => BucketSettings {
            local_reads,
            ..BucketSettings::named(BUCKET, Replicas::Count(3))
        },
        Kind::Eventual => BucketSettings::eventual(BUCKET, Replicas::Count(3)),
    };
    world.cluster.node(0).create_bucket(settings).await?;
    join_all(CLIENTS.map(|client| world.cluster.outside(client)))
        .await
        .into_iter()
        .collect()
}

async fn contents(bucket: &Bucket) -> Result<Contents> {
    let mut scan = bucket.scan(ScanOptions::default());
    let mut contents = Contents::new();
    while let Some(item) = scan.next().await? {
        contents.extend(
            item.entry
                .value()?
                .map(|value| (item.key.clone(), value.bytes.clone())),
        );
    }
    Ok(contents)
}

impl Run<'_> {
    async fn disturb_and_check(&self) {
        let World {
            plan,
            cluster,
            recorder,
            ..
        } = self.world;
        for Timed { at_ms, fault } in schedule(plan.seed, extent(plan)) {
            self.sleep_ms(at_ms.saturating_sub(self.elapsed_ms())).await;
            recorder.note(&format!("fault {fault:?}"));
            cluster.apply(&fault);
        }
        self.sleep_ms(DURATION_MS.saturating_sub(self.elapsed_ms()) + 2_000)
            .await;
        recorder.note("heal");
        let unsettled = settle(self.world).await;
        self.state.lock().report.violations.extend(unsettled);
        let bucket = cluster.node(0).bucket(BUCKET);
        let until_ms = self.elapsed_ms() + CATCH_UP_MS;
        loop {
            // An error leaves subscribers without the message, which is reported.
            let _published = bucket.publish("news:last", "").await;
            self.sleep_ms(500).await;
            let expected = contents(&bucket).await;
            let state = self.state.lock();
            let differs = |(name, view): (&String, &Contents)| {
                (expected.as_ref().ok() != Some(view))
                    .then(|| format!("{name} has {view:?}, the bucket {expected:?}"))
            };
            let differing = state.views.iter().find_map(differs);
            let deaf = state
                .has_last
                .iter()
                .find(|(_, has)| !**has)
                .map(|(name, _)| name.clone());
            drop(state);
            if differing.is_none() && deaf.is_none() || self.elapsed_ms() > until_ms {
                differing
                    .into_iter()
                    .for_each(|found| self.broken(ENDS_EQUAL, found));
                return deaf
                    .into_iter()
                    .for_each(|found| self.broken(ARRIVES, found));
            }
        }
    }

    /// Cuts and delays the links between clients and some members.
    async fn disturb_clients(&self) {
        let cluster = &self.world.cluster;
        while self.is_on() {
            let client = format!("c{}", u64::from(CLIENTS.start) + self.below(2));
            let machine = host(self.any_machine());
            let slow = LinkQuality {
                delay: Duration::from_millis(self.below(1_500)),
                ..LinkQuality::default()
            };
            match self.below(5) {
                0 => cluster.network().cut_both(&machine, &client),
                1 => cluster
                    .numbers()
                    .for_each(|node| cluster.network().cut(&host(node), &client)),
                2 => cluster.network().set_link(&machine, &client, slow),
                _ => {
                    for node in cluster.numbers().map(host) {
                        cluster.network().heal(&node, &client);
                        cluster.network().heal(&client, &node);
                    }
                }
            }
            self.sleep_ms(self.below(1_000)).await;
        }
    }

    /// Writes new keys, deletes them, and overwrites a few others. Each write has a value of its own.
    async fn write(&self, writer: u64) {
        let timeout = Duration::from_secs(1);
        for number in (0..).take_while(|_| self.is_on()) {
            self.sleep_ms(self.below(200)).await;
            let Some(host) = self.world.cluster.inside(self.any_machine()) else {
                continue;
            };
            let bucket = host.store.bucket(BUCKET);
            let value = format!("{writer}.{number}");
            let hot = format!("hot:{}", self.below(3));
            let once = format!("once:{value}");
            let old = format!("once:{writer}.{}", self.below(number + 1));
            let writing = async {
                Ok::<_, ringkeep::Error>(match self.below(7) {
                    0 | 1 => bucket
                        .put(hot, value)
                        .timeout(timeout)
                        .await
                        .map(|_| None)?,
                    2 => bucket.delete(hot).timeout(timeout).await.map(|_| None)?,
                    3 => bucket
                        .put(format!("ttl:{writer}"), value)
                        .ttl(timeout)
                        .timeout(timeout)
                        .await
                        .map(|_| None)?,
                    4 if self.state.lock().certain.remove(&old).is_some() => {
                        let options = WriteOptions {
                            context: self.state.lock().contexts.remove(&old),
                            ..WriteOptions::default()
                        };
                        let delete = bucket.delete(old.clone()).options(options);
                        delete.timeout(timeout).await?;
                        Some((old, false))
                    }
                    _ => {
                        let receipt = bucket.put(once.clone(), value).timeout(timeout).await?;
                        if self.kind == Kind::Eventual {
                            let context = receipt.context().clone();
                            self.state.lock().contexts.insert(once.clone(), context);
                        }
                        Some((once, true))
                    }
                })
            };
            if let Ok(Some((key, has_value))) = host.pause_switch.hold(writing).await
                && !self.world.cluster.has_ended(&host)
            {
                self.world
                    .recorder
                    .note(&format!("{key} has a value: {has_value}"));
                self.state
                    .lock()
                    .certain
                    .insert(key, (has_value, self.elapsed_ms()));
            }
        }
    }

    /// Follows the bucket in each process of a machine.
    async fn follow_inside(&self, machine: u32) {
        loop {
            if let Some(host) = self.world.cluster.inside(machine) {
                let name = format!("m{machine}.{}", host.session);
                let ended = async {
                    while !self.world.cluster.has_ended(&host) {
                        self.sleep_ms(100).await;
                    }
                };
                tokio::select! {
                    biased;
                    () = ended => {}
                    () = host.pause_switch.hold(self.follow(name.clone(), &host)) => {}
                }
                let mut state = self.state.lock();
                state.views.remove(&name);
                state.has_last.remove(&name);
            }
            self.sleep_ms(100).await;
        }
    }

    async fn follow(&self, name: String, host: &ClientHost) {
        let bucket = host.store.bucket(BUCKET);
        let watching = self.watch(&name, &bucket);
        let mirroring = self.mirror(&name, &bucket);
        join4(
            watching,
            mirroring,
            self.subscribe(&name, &bucket),
            self.publish(&name, &bucket),
        )
        .await;
    }

    /// Repeats a call until it succeeds.
    async fn retry<T>(&self, call: impl AsyncFn() -> Result<T>) -> T {
        loop {
            match call().await {
                Ok(result) => return result,
                Err(_) => self.sleep_ms(200).await,
            }
        }
    }

    async fn watch(&self, name: &str, bucket: &Bucket) {
        self.state
            .lock()
            .views
            .insert(name.to_owned(), Contents::new());
        let watch = self
            .retry(async || bucket.watch(WatchOptions::default()).await)
            .await;
        let mut seen = BTreeSet::new();
        let mut versions = BTreeMap::<Bytes, Option<Version>>::new();
        loop {
            let Change {
                key,
                value,
                version,
            } = match watch.next(None).await {
                Ok(Some(change)) => change,
                Err(error) if !error.retryable() => return,
                _ => continue,
            };
            self.world
                .recorder
                .note(&format!("{name} sees {key:?} {value:?}"));
            if let Some(value) = &value {
                // In an eventual bucket, each coordinator's clock decides whether a value has expired.
                let may_return = self.kind == Kind::Eventual && key.starts_with(b"ttl:");
                if !seen.insert(value.clone()) && !may_return
                    || versions.insert(key.clone(), version) > Some(version)
                {
                    self.broken(NEVER_BACK, format!("{name} sees {key:?} {value:?}"));
                }
            }
            {
                let state = &mut *self.state.lock();
                state.report.arrived += 1;
                let view = state.views.entry(name.to_owned()).or_default();
                view.remove(&key);
                view.extend(value.map(|value| (key, value)));
            }
            if self.below(20) == 0 {
                self.sleep_ms(self.below(500)).await;
            }
        }
    }

    async fn mirror(&self, name: &str, bucket: &Bucket) {
        let options = MirrorOptions {
            prefix: "once:".into(),
            ..MirrorOptions::default()
        };
        let mirror = self
            .retry(async || bucket.mirror(options.clone()).await)
            .await;
        while self.elapsed_ms() < 2 * DURATION_MS {
            self.sleep_ms(self.below(600)).await;
            let began_ms = self.elapsed_ms();
            if self.kind == Kind::Strong {
                let age_ms = u64::try_from(mirror.age().as_millis()).unwrap_or(u64::MAX);
                self.check_mirror(
                    name,
                    &mirror,
                    began_ms.saturating_sub(age_ms).saturating_sub(1),
                );
            }
            if self.below(2) == 0 && mirror.sync(Some(Duration::from_secs(1))).await.is_ok() {
                self.check_mirror(name, &mirror, began_ms);
            }
        }
    }

    /// Checks that a mirror has all writes that were acknowledged before a time.
    fn check_mirror(&self, name: &str, mirror: &Mirror, before_ms: u64) {
        let lacks = |(key, (has_value, at_ms)): &(&String, &(bool, u64))| {
            *at_ms < before_ms
                && mirror
                    .get(key.as_bytes())
                    .is_ok_and(|value| value.is_some() != *has_value)
        };
        let lacking = self
            .state
            .lock()
            .certain
            .iter()
            .find(lacks)
            .map(|write| format!("{name} lacks {write:?}"));
        lacking
            .into_iter()
            .for_each(|found| self.broken(IS_CURRENT, format!("{found} at {before_ms} ms")));
    }

    async fn publish(&self, name: &str, bucket: &Bucket) {
        for number in (0_u64..).take_while(|_| self.is_on()) {
            let publish = bucket.publish(format!("news:{name}"), number.to_be_bytes().to_vec());
            // A message that has failed may still arrive.
            let _published = publish.timeout(Duration::from_millis(300)).await;
            self.sleep_ms(self.below(300)).await;
        }
    }

    async fn subscribe(&self, name: &str, bucket: &Bucket) {
        self.state.lock().has_last.insert(name.to_owned(), false);
        let subscription = self
            .retry(async || bucket.subscribe_prefix("news:").await)
            .await;
        let mut last = BTreeMap::new();
        while let Ok(Some(message)) = subscription.next(None).await {
            self.state.lock().report.arrived += 1;
            if message.channel == "news:last" {
                self.state.lock().has_last.insert(name.to_owned(), true);
            } else if last.insert(message.channel.clone(), message.value.clone())
                >= Some(message.value.clone())
            {
                self.broken(IN_ORDER, format!("{name} gets {message:?}"));
            }
        }
    }

    fn elapsed_ms(&self) -> u64 {
        self.world.stopwatch.elapsed_ms() - self.began_ms
    }

    fn is_on(&self) -> bool {
        self.elapsed_ms() < DURATION_MS
    }

    fn below(&self, bound: u64) -> u64 {
        self.world.env.random_below(bound)
    }

    fn any_machine(&self) -> u32 {
        u32::try_from(self.below(self.world.plan.nodes.into())).unwrap_or(0)
    }

    async fn sleep_ms(&self, ms: u64) {
        self.world.env.sleep(Duration::from_millis(ms)).await;
    }

    fn broken(&self, promise: &'static str, found: String) {
        self.world
            .recorder
            .note(&format!("broken: {promise}: {found}"));
        self.state
            .lock()
            .report
            .violations
            .push(Violation { promise, found });
    }
}
