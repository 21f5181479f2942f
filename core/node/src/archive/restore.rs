//! Loads shards from the archive: all of them into a new cluster, or those that have lost their majority into one that
//! runs. The head names the member that loads, and its progress, so that any other can go on from there.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, try_join};

use ringkeep_peers::TransactRequest;
use ringkeep_store::load_archived;
use ringkeep_strong::ShardLoad;

use super::head::HeadWriter;
use super::loader::Loader;
use super::status::SLOW_LINK_ADVICE;
use super::verdict::{is_verdict_pending, new_loads, overtaken_loads};
use super::{eventual, strong};
use crate::administration::version_floor;
use crate::notice;
use crate::{NodeCore, life};
use ringkeep_archive::{Content, Head, Item, Restore, Spool};
use ringkeep_base::dates::rfc3339;
use ringkeep_base::ids::{Epoch, Time};
use ringkeep_base::sync::Mutex;
use ringkeep_base::{Error, ErrorKind, Result};

use ringkeep_eventual::repair::{ArchivedRecord, RecordLoad};
use ringkeep_life::Waits;
use ringkeep_membership::chain::TopologyChange;
use ringkeep_peers::TopologySource;
use ringkeep_ring::shard::ShardId;
use ringkeep_ring::{BucketSettings, Inheritance, Kind, Topology};
use ringkeep_storage::Batch;
use ringkeep_wire::Request;
use ringkeep_wire::control;

/// The bytes that are loaded at a time.
pub(super) const CHUNK_BYTES: usize = 2 << 20;

/// A chunk that takes longer is reported.
const SLOW_CHUNK: Duration = Duration::from_secs(30);

/// A smaller shard is not worth a table and an election, and is loaded by commands.
const TABLE_BYTES_MIN: usize = 512 << 10;

/// A restore may count this many bytes more for the siblings of a record than its encoding has.
const SIBLINGS_BYTES: usize = 64 << 10;

/// How much of the archive is checked before members are declared dead.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Check {
    /// All segments that will be loaded. Until the verdict, the members can still return with their data.
    Segments,
    /// Only the head, because an operator has decided.
    Head,
}

pub(super) fn overtaken(text: &str) -> Error {
    Error::new(ErrorKind::QuorumUnavailable, text.to_owned())
}

/// The head of another cluster, if this one is new and waits for it.
///
/// # Errors
/// Those of the archive and of `check_inheritable`.
pub(crate) async fn head_to_take_over(core: &NodeCore) -> Result<Option<Arc<Head>>> {
    let own = core.topology.current().filter(|own| own.opening);
    let (Some(own), Some(archive)) = (own, core.archive_status.archive()) else {
        return Ok(None);
    };
    let head = archive
        .read_head()
        .await?
        .filter(|head| head.roster.cluster != own.cluster);
    if let Some(head) = &head {
        check_inheritable(core, head)?;
    }
    Ok(head)
}

/// Checks that a new cluster with this node's settings could continue with the data of another cluster's head.
pub(crate) fn check_inheritable(core: &NodeCore, head: &Head) -> Result<()> {
    let topology = core.topology.current();
    if topology
        .as_ref()
        .is_some_and(|own| !own.opening || own.cluster == head.roster.cluster)
    {
        return Ok(());
    }
    let name = &core.settings.cluster_name;
    let partitions = topology
        .as_ref()
        .map_or(core.settings.partitions, |own| own.partitions);
    let quoted = |name: &Option<String>| format!("{:?}", name.as_deref().unwrap_or_default());
    let fault = if head.name != *name {
        format!(
            "it belongs to a cluster with the name {}, not {}: correct cluster_name, or give this cluster its own prefix",
            quoted(&head.name),
            quoted(name)
        )
    } else if !head.is_complete() {
        "its cluster has ended before all data was uploaded: start that cluster with its disks. Otherwise use \
         another prefix, and try \"ringkeep cluster restore\", which loads the last complete point"
            .to_owned()
    } else if head.partitions != partitions {
        format!(
            "it has {} partitions, not {partitions}: set partitions={0}, and start all nodes on empty directories",
            head.partitions
        )
    } else if topology.as_ref().is_some_and(|own| own.generation > 1) {
        "it was replaced during the restore: start all nodes on empty directories".to_owned()
    } else if let Some(topology) = topology {
        return topology
            .next()
            .with_inheritance(&inheritance(head))
            .map(drop);
    } else {
        return Ok(());
    };
    Err(Error::invalid(fault))
}

fn inheritance(head: &Head) -> Inheritance {
    Inheritance {
        origin: head.origin,
        generation: head.generation,
        buckets: head.buckets.clone(),
        next_bucket: head.next_bucket,
        version: head.version,
        uses_redis: head.uses_redis,
        restoring: head.unfinished_restores.clone(),
        lost: head.lost.clone(),
        floor: head
            .restore
            .as_ref()
            .map_or(Time(0), |restore| restore.floor),
    }
}

impl HeadWriter {
    /// Declares all members of the head dead, and makes it this new cluster's.
    pub(crate) async fn take_over(&self, needed: &Waits, check: Check) -> Result<()> {
        let core = &self.core;
        let cluster = self.topology()?.cluster;
        let seen = self.read_or_create().await?;
        if seen.roster.cluster == cluster {
            return Ok(());
        }
        self.check_founders_agree(Some(&seen)).await?;
        check_inheritable(core, &seen)?;
        let spool = self.keep_downloads().await;
        if check == Check::Segments {
            let progress = |done: f64| {
                core.archive_status
                    .show(format!("{:.0} % of it are checked", 100.0 * done));
            };
            self.archive.verify(Some(&seen), &progress).await?;
        }
        let succeed = |head: &mut Head| {
            if head.roster.cluster != cluster {
                let reach = head.trusted_reach();
                if head.roster.cluster != seen.roster.cluster
                    || !head.roster.succeed(cluster, needed, reach)
                {
                    return Err(overtaken("another cluster has written it"));
                }
                head.generation = head.generation.saturating_add(1);
                head.restore = Some(Restore {
                    floor: version_floor(&core.settings, &core.env, head.time.unix_ms()),
                    shards: head.marks.keys().copied().collect(),
                    loader: self.first_loader(),
                    ..Restore::default()
                });
            }
            self.stamp(head)
        };
        self.archive.change(&succeed).await?;
        self.keep_until_loaded(spool);
        Ok(())
    }

    /// Lets a load use the downloads of the check before it.
    pub(super) async fn keep_downloads(&self) -> Option<Arc<Spool>> {
        let directory = self.core.settings.path.clone();
        self.archive
            .keep_downloads(&directory.unwrap_or_else(std::env::temp_dir))
            .await
    }

    pub(super) fn keep_until_loaded(&self, spool: Option<Arc<Spool>>) {
        let Some(spool) = spool else {
            return;
        };
        let writer = self.clone();
        self.core.env.spawn(async move {
            let is_loading = || {
                writer
                    .archive
                    .known_head()
                    .is_some_and(|head| head.restore.is_some())
            };
            while is_loading() && !writer.core.gate.is_closed() {
                writer.core.env.sleep(writer.interval()).await;
            }
            drop(spool);
        });
    }

    pub(super) fn first_loader(&self) -> ringkeep_life::Loader {
        ringkeep_life::Loader {
            id: self.core.identity.id.clone(),
            renewals: 0,
        }
    }

    /// Loads the shards that the head names, and lets them serve. It takes the place of another loader only if that is
    /// still at the renewal `replaced`.
    pub(crate) async fn load(&self, replaced: Option<u64>) -> Result<()> {
        // In this order, because a recovery changes the head before the topology.
        let topology = self.topology()?;
        let head = self.read_or_create().await?;
        self.check_own(&head)?;
        let head = self.without_abandoned_load(head).await?;
        if is_verdict_pending(&self.core, &head) || !new_loads(&topology, &head).is_empty() {
            return Err(overtaken("the members have not agreed on the recovery yet"));
        }
        if let Some(restore) = &head.restore {
            Load::new(self, &head, restore, replaced)?.run().await?;
            if topology.opening {
                log_restored(&head);
            }
        }
        self.propose(TopologyChange::Open(topology.forced)).await
    }

    /// Lets the shards serve with what they have, because their data cannot be read. The head may be unreachable, too.
    pub(crate) async fn abandon_load(&self, forced: Epoch) -> Result<()> {
        self.propose(TopologyChange::AbandonLoad(forced)).await?;
        notice::error(
            "the load from the archive was given up, so its shards may lack writes of any age: try \
             \"ringkeep cluster restore --into\" with an earlier point",
        );
        Ok(())
    }

    /// Removes a load from this cluster's head if the topology has given it up, or never takes it. The archive then follows
    /// those shards.
    pub(super) async fn without_abandoned_load(&self, head: Arc<Head>) -> Result<Arc<Head>> {
        let topology = self.topology()?;
        if !overtaken_loads(&topology, &head).is_empty() {
            let withdraw = |head: &mut Head| {
                let overtaken = overtaken_loads(&topology, head);
                if let Some(restore) = &mut head.restore {
                    restore.shards.retain(|shard| !overtaken.contains(shard));
                }
                Ok(())
            };
            return self.change(&withdraw).await;
        }
        let is_abandoned = |restore: &Restore| {
            let has_begun = topology.load_floor >= restore.floor && !restore.shards.is_empty();
            has_begun && !topology.loads().is_loading_any()
        };
        if !head.restore.as_ref().is_some_and(is_abandoned) {
            return Ok(head);
        }
        let forget = |head: &mut Head| {
            let Some(restore) = head.restore.take_if(|restore| is_abandoned(restore)) else {
                return Ok(());
            };
            head.marks
                .retain(|shard, _| !restore.shards.contains(shard));
            head.doubt();
            Ok(())
        };
        self.change(&forget).await
    }

    /// Lets all writes so far survive a power failure. A member that does not answer doubts its replicas after one.
    async fn sync_disks(&self) -> Result<()> {
        let core = &self.core;
        let topology = self.topology()?;
        let request =
            Request::Control(control::encode(control::Kind::Persist(control::Persist {})));
        let deadline = core.env.deadline(core.life.config.times.renewal);
        let is_asked = |node: &_| {
            Some(*node) != core.topology.number()
                && core.peers.is_healthy(*node)
                && !topology.is_removed(*node)
        };
        let others = topology.members.keys().copied().filter(is_asked);
        join_all(others.map(|node| core.peers.call(node, request.clone(), deadline))).await;
        core.engine.synced(core.engine.apply(Batch::new())?).await
    }

    pub(super) async fn propose(&self, change: TopologyChange) -> Result<()> {
        let core = &self.core;
        let deadline = core.env.deadline(core.settings.timeout());
        core.agreement.propose(&change, deadline).await.map(drop)
    }
}

fn with_slow_link_advice(error: Error) -> Error {
    if !matches!(
        error.kind(),
        ErrorKind::Timeout | ErrorKind::QuorumUnavailable | ErrorKind::Overloaded
    ) {
        return error;
    }
    let text = format!(
        "its owners have not stored a key in time ({}). {SLOW_LINK_ADVICE}",
        error.message()
    );
    Error::new(error.kind(), text)
}

fn log_restored(head: &Head) {
    let reach = head.reach();
    let mut text = format!(
        "the cluster was restored from its archive, as generation {}. It has all writes up to {}",
        head.generation,
        rfc3339(reach.strong_ms)
    );
    if head
        .buckets
        .iter()
        .any(|bucket: &BucketSettings| bucket.kind == Kind::Eventual)
    {
        text += &format!(", in eventual buckets up to {}", rfc3339(reach.eventual_ms));
    }
    notice::warn(&text);
}

/// How the keys of a shard reach its owners.
enum Way<'a> {
    /// The owners write the keys to their logs.
    Log,
    /// The owners write tables, and record the progress. The head gets this last key once the shard is complete.
    Tables(Box<ShardLoad<'a>>, Bytes),
}

/// Whether these keys are too few for a table.
fn is_small(items: &[Item]) -> bool {
    items.iter().map(Item::byte_len).sum::<usize>() < TABLE_BYTES_MIN
}

/// A load in progress.
struct Load<'a> {
    writer: &'a HeadWriter,
    /// The head, with the marks of the shards to load.
    head: Arc<Head>,
    restore: &'a Restore,
    replaced: Option<u64>,
    loader: Arc<Loader>,
    records: RecordLoad,
    /// The last key that is loaded.
    loaded: Mutex<Option<(ShardId, Bytes)>>,
}

impl<'a> Load<'a> {
    fn new(
        writer: &'a HeadWriter,
        head: &Head,
        restore: &'a Restore,
        replaced: Option<u64>,
    ) -> Result<Self> {
        let mut head = head.clone();
        head.marks.retain(|shard, _| restore.shards.contains(shard));
        Ok(Self {
            writer,
            head: Arc::new(head),
            restore,
            replaced,
            loader: Loader::new(&writer.core),
            records: RecordLoad::new(writer.core.serving()?.eventual.exchange.clone()),
            loaded: Mutex::new(restore.after.clone()),
        })
    }

    async fn run(&self) -> Result<()> {
        self.record_progress().await?;
        let work = async {
            let topology = self.writer.topology()?;
            if topology.opening {
                self.writer
                    .propose(TopologyChange::Inherit(Box::new(inheritance(&self.head))))
                    .await?;
            }
            self.await_owners().await?;
            let loaded = self.load_keys(&topology).await;
            if loaded.is_err() {
                // The next attempt could repeat a finished shard only by commands.
                let _best_effort = self.record_progress().await;
            }
            let largest_bytes = loaded?;
            let mut marks = Vec::new();
            if !topology.opening {
                self.discard_others(&topology).await?;
            } else if self.restore.after.is_none()
                && largest_bytes + SIBLINGS_BYTES
                    < self.writer.core.settings.tuning.record_bytes as usize
            {
                // Otherwise siblings may have got keys of their own, also from an earlier loader.
                // The old marks then let the shards be uploaded again.
                marks = eventual::present_marks(self.writer, &self.head).await?;
            }
            marks.extend(strong::present_marks(self.writer, &self.head).await?);
            self.writer.sync_disks().await?;
            Ok(marks)
        };
        let marks = tokio::select! {
            biased;
            marks = work => marks?,
            error = self.keep_recording() => return Err(error),
        };
        let finish = |head: &mut Head| {
            self.own_restore(head)?;
            head.marks.extend(marks.iter().cloned());
            head.restore = None;
            self.writer.stamp(head)
        };
        self.writer.archive.change(&finish).await.map(drop)
    }

    /// Waits until each shard has an owner that lives. A move to its next owner may still be given up, with all that
    /// was written there.
    async fn await_owners(&self) -> Result<()> {
        loop {
            let topology = self.writer.topology()?;
            if !self
                .restore
                .shards
                .iter()
                .any(|shard| topology.waivers().is_ownerless(*shard))
            {
                return Ok(());
            }
            self.writer.core.topology.newer_than(topology.epoch).await;
        }
    }

    /// Returns the size of the largest record of an eventual bucket.
    async fn load_keys(&self, topology: &Topology) -> Result<usize> {
        let mut largest_bytes = 0;
        let after = self.loaded.lock().clone();
        let mut open = after.as_ref().map(|(shard, _)| (*shard, Way::Log));
        let mut reader = self.writer.archive.reader(&self.head, None, after);
        let mut items = reader.next(CHUNK_BYTES).await?;
        if !items.is_empty() && !topology.sealed {
            self.writer.propose(TopologyChange::Seal).await?;
        }
        while let Some(last) = items.last() {
            for item in &items {
                if let Content::Record(record) = &item.content {
                    largest_bytes = largest_bytes.max(record.len());
                }
            }
            // The way of a shard must not depend on where a chunk ends: owners with half a table take no commands.
            let start = items.partition_point(|item| item.shard != last.shard);
            let is_undecided = start > 0 && is_small(&items[start..]);
            let undecided = items.split_off(if is_undecided { start } else { items.len() });
            let loading = self.load_chunk(topology, &mut open, items);
            let ((), next) = try_join(
                self.watched(reader.progress(), loading),
                reader.next(CHUNK_BYTES),
            )
            .await?;
            items = undecided;
            items.extend(next);
            let activity = format!(
                "{:.0} % of {} shards are restored",
                100.0 * reader.progress(),
                self.head.marks.len()
            );
            self.writer.core.archive_status.show(activity);
        }
        self.end_shard(open).await?;
        Ok(largest_bytes)
    }

    /// Lets the status say if a chunk takes long. Its error may come much later.
    async fn watched(
        &self,
        progress: f64,
        loading: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let core = &self.writer.core;
        let mut loading = std::pin::pin!(loading);
        if let Ok(loaded) = core.env.deadline(SLOW_CHUNK).limit(&mut loading).await {
            return loaded;
        }
        let percent = 100.0 * progress;
        core.archive_status.show(format!(
            "its owners are slow to store the keys before {percent:.0} %. {SLOW_LINK_ADVICE}"
        ));
        loading.await
    }

    /// Loads the next keys. `open` is the shard of the last one so far.
    async fn load_chunk(
        &self,
        topology: &Topology,
        open: &mut Option<(ShardId, Way<'a>)>,
        items: Vec<Item>,
    ) -> Result<()> {
        let mut logged = Vec::new();
        for items in items.chunk_by(|item, next| item.shard == next.shard) {
            let shard = items[0].shard;
            self.loader.check_lease()?;
            self.end_shard(open.take_if(|(open, _)| *open != shard))
                .await?;
            let (_, way) = match open {
                Some(open) => open,
                None => open.insert((shard, self.choose_way(topology, items).await?)),
            };
            let Way::Tables(load, last) = way else {
                logged.extend_from_slice(items);
                continue;
            };
            self.write(std::mem::take(&mut logged)).await?;
            for item in items {
                let Content::Value { bytes, expires } = &item.content else {
                    return Err(Error::corrupt(
                        "a shard of the archive has records of both kinds",
                    ));
                };
                load.add(item.key.clone(), bytes.clone(), *expires).await?;
                last.clone_from(&item.key);
            }
        }
        self.write(logged).await
    }

    /// The way for the shard that begins with these keys. In a cluster that runs, the owners may have other keys.
    async fn choose_way(&self, topology: &Topology, items: &[Item]) -> Result<Way<'a>> {
        let Item { shard, content, .. } = &items[0];
        if !topology.opening || is_small(items) || matches!(content, Content::Record(_)) {
            return Ok(Way::Log);
        }
        let strong = &self.writer.core.serving()?.strong;
        let load = strong.begin_load(*shard, self.restore.floor).await?;
        Ok(load.map_or(Way::Log, |load| Way::Tables(Box::new(load), Bytes::new())))
    }

    async fn end_shard(&self, open: Option<(ShardId, Way<'a>)>) -> Result<()> {
        let Some((shard, Way::Tables(load, last))) = open else {
            return Ok(());
        };
        load.finish().await?;
        // An empty transaction elects a leader.
        let core = &self.writer.core;
        let deadline = core.env.deadline(core.settings.timeout());
        let request = TransactRequest::new(shard, [], deadline, core.env.trace());
        core.route(&request).await?.only()?;
        *self.loaded.lock() = Some((shard, last));
        Ok(())
    }

    /// Writes keys to the logs of their owners, and counts them as loaded.
    async fn write(&self, items: Vec<Item>) -> Result<()> {
        let Some(last) = items.last().map(|last| (last.shard, last.key.clone())) else {
            return Ok(());
        };
        let mut values = Vec::new();
        let mut records = Vec::new();
        for item in items {
            match item.content {
                Content::Value { .. } => values.push(item),
                Content::Record(record) => records.push(ArchivedRecord {
                    bucket: item.shard.bucket,
                    key: item.key,
                    record,
                }),
            }
        }
        let left_out = self
            .records
            .add(records, &|| self.loader.check_lease())
            .await
            .map_err(with_slow_link_advice)?;
        if !left_out.is_empty() {
            self.writer
                .propose(TopologyChange::LeaveOut(left_out))
                .await?;
        }
        let store = self.loader.store(values.iter().map(Item::byte_len).sum());
        load_archived(&store, &self.head.buckets, values)
            .await
            .map_err(with_slow_link_advice)?;
        *self.loaded.lock() = Some(last);
        Ok(())
    }

    /// Deletes the keys of the survivors' replicas that the archive lacks: later writes had deleted them.
    async fn discard_others(&self, topology: &Topology) -> Result<()> {
        let is_strong = |shard: &&ShardId| {
            topology
                .buckets
                .get(&shard.bucket)
                .is_some_and(|bucket| bucket.kind == Kind::Strong)
        };
        let check = || self.loader.check_lease();
        for shard in self.restore.shards.iter().filter(is_strong) {
            life::discard(&self.writer.core, *shard, self.restore.floor, &check).await?;
        }
        Ok(())
    }

    /// The restore in a head, if it is still this one and this member may load it.
    fn own_restore<'h>(&self, head: &'h mut Head) -> Result<&'h mut Restore> {
        self.writer.check_own(head)?;
        let id = &self.writer.core.identity.id;
        let may_load = |restore: &&mut Restore| {
            let is_loader =
                restore.loader.id == *id || self.replaced == Some(restore.loader.renewals);
            restore.floor == self.restore.floor && is_loader
        };
        head.restore
            .as_mut()
            .filter(may_load)
            .ok_or_else(|| overtaken("another member loads it"))
    }

    /// Returns once the head cannot be written.
    async fn keep_recording(&self) -> Error {
        let core = &self.writer.core;
        loop {
            core.env
                .sleep(self.writer.interval().min(core.life.config.times.renewal))
                .await;
            if let Err(error) = self.record_progress().await {
                return error;
            }
        }
    }

    /// Writes the last loaded key into the head, and renews the loader's lease.
    async fn record_progress(&self) -> Result<()> {
        let core = &self.writer.core;
        let after = self.loaded.lock().clone();
        self.writer.sync_disks().await?;
        let lease = core.env.deadline(core.life.config.times.lease);
        let record = |head: &mut Head| {
            let restore = self.own_restore(head)?;
            restore.after.clone_from(&after);
            restore.loader.id.clone_from(&core.identity.id);
            restore.loader.renewals += 1;
            self.writer.stamp(head)
        };
        self.writer.archive.change(&record).await?;
        self.loader.allow_until(lease);
        Ok(())
    }
}
