//! The start of a new cluster with an archive. It waits until no other cluster uses the archive, takes it over with
//! one compare-and-swap, and loads it. Only then does it serve. Any member can continue each of these steps.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, try_join};

use super::head::{HeadWriter, is_closed, is_restoring};
use super::loader::Loader;
use super::silence::{Silence, lists_silent_member, long_silence, usual_silence};
use super::{eventual, strong};
use crate::administration::version_floor;
use crate::ephemeral::notice;
use ringkeep_archive::{Head, State};
use ringkeep_base::dates::rfc3339;
use ringkeep_base::ids::Epoch;
use ringkeep_base::sync::Mutex;
use ringkeep_base::{Error, ErrorKind, Result};
use ringkeep_membership::chain::TopologyChange;
use ringkeep_ring::Inheritance;
use ringkeep_ring::shard::ShardId;
use ringkeep_storage::Batch;
use ringkeep_wire::Request;
use ringkeep_wire::control::{self, Kind};

/// The bytes that are loaded at a time.
const CHUNK_BYTES: usize = 2 << 20;
/// The most former clusters that a head names.
const PREDECESSORS_MAX: usize = 256;
/// How often a long wait or restore is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Tells the members what the cluster waits for.
type Show<'a> = &'a (dyn Fn(String) + Send + Sync);

/// Loads the archive, if there is one, and lets the cluster serve.
pub(super) async fn open(writer: &HeadWriter, show: Show<'_>) -> Result<()> {
    let next_log = Mutex::new(writer.core.env.deadline(LOG_INTERVAL));
    let show = |activity: String| {
        // An ephemeral node logs why it is not ready.
        let mut next_log = next_log.lock();
        if next_log.passed() && !writer.core.settings.ephemeral {
            notice::info(&format!("the archive is not loaded yet: {activity}"));
            *next_log = writer.core.env.deadline(LOG_INTERVAL);
        }
        show(activity);
    };
    let head = take_over(writer, &show).await?;
    if is_restoring(&head) {
        Restore::new(writer, &head).run(&show).await?;
        log_restored(&head);
    }
    propose(writer, TopologyChange::Open).await
}

async fn propose(writer: &HeadWriter, change: TopologyChange) -> Result<()> {
    let core = &writer.core;
    let deadline = core.env.deadline(core.settings.timeout());
    core.agreement.propose(&change, deadline).await.map(drop)
}

fn log_restored(head: &Head) {
    let time = |ms: Option<u64>| rfc3339(ms.unwrap_or(0));
    let mut text = format!(
        "the cluster was restored from its archive, as generation {}. It has all writes up to {}",
        head.generation,
        time(head.strong_ms)
    );
    let is_eventual =
        |bucket: &ringkeep_ring::BucketSettings| bucket.kind == ringkeep_ring::Kind::Eventual;
    if head.buckets.iter().any(is_eventual) {
        text += &format!(", in eventual buckets up to {}", time(head.eventual_ms));
    }
    notice::warn(&text);
}

/// The waits of a new cluster for the end of the last one.
struct Vigil<'a> {
    writer: &'a HeadWriter,
    /// For how long the head has not been written.
    unwritten: Silence<'a>,
    /// For how long its cluster has lacked a majority.
    broken: Silence<'a>,
    /// Whether that has lasted so long that its writes no longer count.
    keeps_crashing: bool,
}

impl<'a> Vigil<'a> {
    fn load(writer: &'a HeadWriter) -> Self {
        Self {
            writer,
            unwritten: Silence::load(writer, "archive/unwritten"),
            broken: Silence::load(writer, "archive/broken"),
            keeps_crashing: false,
        }
    }

    /// Notes a head that was just read, and returns how long this cluster has still to wait.
    async fn time_left(&mut self, head: &Head) -> Duration {
        let unwritten_for = self.unwritten.observe(head.counter);
        let broken_for = self.broken.observe(head.beat);
        // Members that crash again and again write the head, but never run long enough to give up.
        let is_ephemeral = head.members.iter().all(|member| member.is_ephemeral);
        self.keeps_crashing = is_ephemeral && broken_for >= long_silence(head);
        if is_closed(head) || self.keeps_crashing {
            return Duration::ZERO;
        }
        let needed = if lists_silent_member(self.writer, head).await {
            long_silence(head)
        } else {
            usual_silence(head)
        };
        needed.saturating_sub(unwritten_for)
    }

    /// Whether a cluster has shown that it lives between two reads of the head.
    fn shows_life(&self, before: &Head, now: &Head) -> bool {
        if self.keeps_crashing {
            now.cluster != before.cluster || now.beat != before.beat
        } else {
            now.counter != before.counter
        }
    }

    fn reset(&mut self) {
        self.unwritten.reset();
        self.broken.reset();
    }
}

/// Returns the head once it is this cluster's.
async fn take_over(writer: &HeadWriter, show: Show<'_>) -> Result<Arc<Head>> {
    let mut vigil = Vigil::load(writer);
    loop {
        let head = writer
            .read_or_create()
            .await
            .inspect_err(|_| vigil.reset())?;
        let topology = writer.topology()?;
        if head.cluster == topology.cluster || writer.is_succeeded(&head) {
            return writer.check_own(&head).map(|()| head);
        }
        check_inheritable(writer, &head)?;
        let time_left = vigil.time_left(&head).await;
        if !time_left.is_zero() {
            show(format!(
                "the last cluster has not closed, and may still run. This one takes over if the archive stays \
                unchanged for {} s more. If both are meant to run, give each its own archive",
                time_left.as_secs() + 1
            ));
            vigil.unwritten.pause().await;
            continue;
        }
        // The last cluster can still return with its disks, as long as the archive is its own.
        let progress = |done: f64| show(format!("{:.0} % of it are checked", 100.0 * done));
        writer.archive.verify(Some(&head), &progress).await?;
        let claim = |found: &mut Head| {
            if found.cluster != topology.cluster {
                if vigil.shows_life(&head, found) {
                    let text = "another cluster has written it";
                    return Err(Error::new(ErrorKind::QuorumUnavailable, text));
                }
                succeed(found, topology.cluster);
            }
            writer.stamp(found)
        };
        return writer.archive.change(&claim).await;
    }
}

/// Checks that this cluster can continue with the data of a head.
fn check_inheritable(writer: &HeadWriter, head: &Head) -> Result<()> {
    let topology = writer.topology()?;
    let name = &writer.core.settings.cluster_name;
    let quoted = |name: &Option<String>| format!("{:?}", name.as_deref().unwrap_or_default());
    let fault = if head.name != *name {
        format!(
            "it belongs to a cluster with the name {}, not {}: correct cluster_name, or give this cluster its own prefix",
            quoted(&head.name),
            quoted(name)
        )
    } else if !head.is_complete() {
        "its cluster has ended before all data was uploaded: start that cluster with its disks. To go on without \
        the data, use another prefix"
            .to_owned()
    } else if head.partitions != topology.partitions {
        format!(
            "it has {} partitions, not {}: set partitions={0}, and start all nodes on empty directories",
            head.partitions, topology.partitions
        )
    } else if topology.generation > 1 {
        "it was replaced during the restore: start all nodes on empty directories".to_owned()
    } else {
        let next = topology.next().with_inheritance(&inheritance(writer, head));
        return next.map(drop);
    };
    Err(Error::invalid(fault))
}

/// Makes a head that of the next generation.
fn succeed(head: &mut Head, cluster: ringkeep_base::ClusterId) {
    head.predecessors.push(head.cluster);
    let surplus = head.predecessors.len().saturating_sub(PREDECESSORS_MAX);
    head.predecessors.drain(..surplus);
    head.cluster = cluster;
    head.generation = head.generation.saturating_add(1);
    head.state = State::Restoring { after: None };
    head.epoch = Epoch::default();
    head.members.clear();
}

fn inheritance(writer: &HeadWriter, head: &Head) -> Inheritance {
    let core = &writer.core;
    Inheritance {
        origin: head.origin,
        generation: head.generation,
        buckets: head.buckets.clone(),
        next_bucket: head.next_bucket,
        version: head.version,
        uses_redis: head.uses_redis,
        restoring: head.unfinished_restore,
        floor: version_floor(&core.settings, &core.env, head.time.unix_ms()),
    }
}

/// A restore in progress.
struct Restore<'a> {
    writer: &'a HeadWriter,
    head: &'a Arc<Head>,
    loader: Arc<Loader>,
    /// The last key that is loaded.
    loaded: Mutex<Option<(ShardId, Bytes)>>,
}

impl<'a> Restore<'a> {
    fn new(writer: &'a HeadWriter, head: &'a Arc<Head>) -> Self {
        let after = match &head.state {
            State::Restoring { after } => after.clone(),
            _ => None,
        };
        Self {
            writer,
            head,
            loader: Loader::new(&writer.core),
            loaded: Mutex::new(after),
        }
    }

    /// How long this member may write keys after it has found the restore unfinished.
    fn lease(&self) -> Duration {
        self.writer.silence() / 2
    }

    async fn run(&self, show: Show<'_>) -> Result<()> {
        self.record_progress().await?;
        let work = async {
            let inheritance = inheritance(self.writer, self.head);
            propose(self.writer, TopologyChange::Inherit(Box::new(inheritance))).await?;
            self.load(show).await?;
            self.await_rivals(show).await;
            let mut marks = strong::present_marks(self.writer, self.head).await?;
            marks.extend(eventual::present_marks(self.writer, self.head).await?);
            self.sync_disks().await?;
            Ok(marks)
        };
        let marks = tokio::select! {
            biased;
            marks = work => marks?,
            error = self.keep_recording() => return Err(error),
        };
        let finish = |head: &mut Head| {
            self.check_unfinished(head)?;
            if !self.rivals_left().is_zero() {
                return Err(Error::new(
                    ErrorKind::QuorumUnavailable,
                    "another member loads it, too",
                ));
            }
            head.marks = marks.iter().cloned().collect();
            head.state = State::Open;
            self.writer.stamp(head)
        };
        self.writer.archive.change(&finish).await.map(drop)
    }

    async fn load(&self, show: Show<'_>) -> Result<()> {
        let store = self.loader.store();
        let after = self.loaded.lock().clone();
        let mut reader = self.writer.archive.reader(self.head, None, after);
        let mut items = reader.next(CHUNK_BYTES).await?;
        while let Some(last) = items.last() {
            let last = (last.shard, Bytes::copy_from_slice(&last.key));
            let loading = store.load_archived(&self.head.buckets, items);
            ((), items) = try_join(loading, reader.next(CHUNK_BYTES)).await?;
            *self.loaded.lock() = Some(last);
            show(format!(
                "{:.0} % of {} MB are restored",
                100.0 * reader.progress(),
                self.head.stored_bytes().div_ceil(1_000_000)
            ));
        }
        Ok(())
    }

    fn check_unfinished(&self, head: &Head) -> Result<()> {
        self.writer.check_own(head)?;
        if !is_restoring(head) {
            return Err(Error::new(
                ErrorKind::QuorumUnavailable,
                "another member has loaded it",
            ));
        }
        if head.writer.id != self.writer.core.identity.id {
            let core = &self.writer.core;
            *core.archive_status.rival_seen.lock() = Some(core.env.now());
        }
        Ok(())
    }

    /// For how long another member may still write keys. They would replace later writes of the application.
    fn rivals_left(&self) -> Duration {
        let core = &self.writer.core;
        let Some(seen) = *core.archive_status.rival_seen.lock() else {
            return Duration::ZERO;
        };
        let end = seen + self.lease() + core.settings.timeout();
        end.saturating_duration_since(core.env.now())
    }

    async fn await_rivals(&self, show: Show<'_>) {
        while !self.rivals_left().is_zero() {
            show("it waits until the member that began the restore has stopped".to_owned());
            self.writer.core.env.sleep(self.rivals_left()).await;
        }
    }

    /// Returns once the head cannot be written.
    async fn keep_recording(&self) -> Error {
        loop {
            let pause = self.writer.interval().min(self.lease() / 3);
            self.writer.core.env.sleep(pause).await;
            if let Err(error) = self.record_progress().await {
                return error;
            }
        }
    }

    /// Writes the last loaded key into the head, and renews the loader's lease.
    async fn record_progress(&self) -> Result<()> {
        let after = self.loaded.lock().clone();
        self.sync_disks().await?;
        let lease = self.writer.core.env.deadline(self.lease());
        let record = |head: &mut Head| {
            self.check_unfinished(head)?;
            head.state = State::Restoring {
                after: after.clone(),
            };
            self.writer.stamp(head)
        };
        self.writer.archive.change(&record).await?;
        self.loader.allow_until(lease);
        Ok(())
    }

    /// Lets the loaded keys survive a power failure. A member that does not answer doubts its replicas after one.
    async fn sync_disks(&self) -> Result<()> {
        let core = &self.writer.core;
        let topology = self.writer.topology()?;
        let request = Request::Control(control::encode(Kind::Persist(control::Persist {})));
        let deadline = core.env.deadline(self.lease() / 3);
        let is_asked =
            |node: &_| Some(*node) != core.topology.number() && core.peers.is_healthy(*node);
        let others = topology.members.keys().copied().filter(is_asked);
        join_all(others.map(|node| core.peers.call(node, request.clone(), deadline))).await;
        core.engine.synced(core.engine.apply(Batch::new())?).await
    }
}
