//! This node's standing in the cluster: whether it is about to leave or has left, which members it misses, and
//! what it must note on disk before it follows a new topology.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Buf, BufMut};
use tokio::time::Instant;

use super::NodeTopology;
use crate::life::{SharedLife, marks};
use crate::lifecycle::Serving;
use crate::notice;
use ringkeep_base::CollectMap;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{Epoch, NodeNumber};
use ringkeep_base::sync::Mutex;
use ringkeep_engines::BucketEngine;
use ringkeep_life::{Cause, Event, Phase};
use ringkeep_membership::Members;
use ringkeep_peers::TopologySource;
use ringkeep_ring::moves::{Report, Reports};
use ringkeep_ring::shard::ShardId;
use ringkeep_ring::{Departure, Loss, Member, Topology, Transition};
use ringkeep_storage::key::meta_key;
use ringkeep_storage::{Batch, Engine};

/// The members that are missed in an epoch, and those that may lack data.
type LossArguments = (Epoch, BTreeSet<NodeNumber>, Reports);

/// The ephemeral members that this node misses, each with the seconds. It outlasts a change of the node's process,
/// which a web server may make more often than `remove_after_ms`.
const MISSED: &str = "node/missed";
/// The time that requests which have begun get to reach this node's replicas.
const REQUESTS_UNDER_WAY: Duration = Duration::from_millis(500);
/// The advice to a member with a kept disk that the cluster no longer has.
pub(crate) const REMOVED_REMEDY: &str = "start it on an empty directory, as a new node. If it was removed by force, \
    the old one may have the only copy of some writes: first start that once with ephemeral and seeds, which sets them aside";

#[derive(Debug)]
pub(crate) struct Standing {
    pub(super) life: Arc<SharedLife>,
    /// The number of callers that want this node to leave now.
    closing: AtomicUsize,
    /// Set from the start of `save_undone_shards` until the next topology is current.
    pub(super) is_saving: AtomicBool,
    /// The damaged places that were known when this process last revoked the waivers of its shards.
    pub(crate) damages_declared: Mutex<Option<u64>>,
    /// Set once a topology has removed this node.
    removal: OnceLock<Error>,
    /// The last result of `NodeTopology::loss`, with its arguments.
    loss: Mutex<(LossArguments, Loss)>,
    /// The members that are not up.
    missed: Mutex<BTreeMap<NodeNumber, Absence>>,
}

#[derive(Debug)]
struct Absence {
    since: Instant,
    /// How long earlier processes have missed the member.
    inherited: Duration,
}

/// Tells other members that this node is about to leave, until it is dropped.
pub(crate) struct Closing<'a>(&'a Standing);

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        self.0.closing.fetch_sub(1, Ordering::AcqRel);
    }
}

impl Standing {
    /// Continues to miss the members that the previous process missed. If they cannot be read, their time begins again.
    pub(super) fn load(engine: &dyn Engine, life: &Arc<SharedLife>, now: Instant) -> Self {
        let mut stored = engine
            .get(&meta_key(MISSED))
            .ok()
            .flatten()
            .unwrap_or_default();
        let mut missed = BTreeMap::new();
        while let (Ok(node), Ok(seconds)) = (stored.try_get_u32(), stored.try_get_u64()) {
            missed.insert(
                NodeNumber(node),
                Absence {
                    since: now,
                    inherited: Duration::from_secs(seconds),
                },
            );
        }
        Self {
            life: Arc::clone(life),
            closing: AtomicUsize::new(0),
            is_saving: AtomicBool::new(false),
            damages_declared: Mutex::default(),
            removal: OnceLock::new(),
            loss: Mutex::default(),
            missed: Mutex::new(missed),
        }
    }

    pub(crate) fn announce_closing(&self) -> Closing<'_> {
        self.closing.fetch_add(1, Ordering::AcqRel);
        Closing(self)
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Acquire) > 0
    }

    /// Fails while this node sets shards aside before it takes a new era.
    ///
    /// # Errors
    /// `QuorumUnavailable`.
    pub(crate) fn check_not_saving(&self) -> Result<()> {
        if !self.is_saving.load(Ordering::Acquire) {
            return Ok(());
        }
        let text = "this node coordinates no requests until it has set aside the writes that a recovery has undone";
        Err(Error::new(ErrorKind::QuorumUnavailable, text))
    }

    pub(crate) fn begin_leave(&self) {
        self.life.tell(Event::LeaveBegan);
    }

    /// Serves again. A caller that still wants this node to leave begins anew.
    fn cancel_leave(&self) {
        if self.life.phase() == Phase::Leaving && !self.is_closing() {
            notice::warn(
                "this member was leaving, but stays after a recovery: let it leave again when the cluster is healthy",
            );
        }
        self.life.tell(Event::LeaveCancelled);
    }

    /// Whether this node hands over its data, or has done so.
    pub(crate) fn is_leaving(&self) -> bool {
        matches!(self.life.phase(), Phase::Leaving | Phase::Left)
    }

    /// Whether it has left, but still forwards the operations of its application as a client.
    pub(crate) fn has_left(&self) -> bool {
        self.life.phase() == Phase::Left
    }

    /// The error for a node that a topology has removed.
    pub(crate) fn removal(&self) -> Option<&Error> {
        self.removal.get()
    }
}

impl NodeTopology {
    /// Notes a departure of this node in the batch that stores the next topology.
    ///
    /// # Errors
    /// `Closed` if this node was removed, or cannot fill the place that a new era gives back to it. It must not take that topology:
    /// its engines would drop their replicas, or count with empty ones.
    pub(super) fn note_departure(&self, next: &Topology, batch: &mut Batch) -> Result<()> {
        let Some(before) = self.current() else {
            return Ok(());
        };
        if self.is_relied_on_in_vain(&before, next) {
            let text = "a recovery relies on data or a place that this node has given up since";
            if self.standing.removal().is_none() {
                let next_step = if self.standing.life.config.is_ephemeral {
                    ""
                } else {
                    ": remove it by force"
                };
                notice::warn(&format!("{text}, so it ends its membership{next_step}"));
            }
            return Err(self.end_membership(&format!("{text}, so remove it by force")));
        }
        let Some(me) = before.member_with_id(&self.id).map(|member| member.number) else {
            return Ok(());
        };
        if !next.membership().is_gone(me) {
            match (before.departing.get(&me), next.departing.get(&me)) {
                (None, Some(Departure::Leaving)) => self.standing.begin_leave(),
                (_, None) if before.epoch.era != next.epoch.era => self.standing.cancel_leave(),
                _ => {}
            }
            return Ok(());
        }
        // A member with nothing to hand over leaves in one epoch.
        if self.standing.is_closing()
            && next.epoch.number == before.epoch.number + 1
            && !next.is_removed(me)
        {
            self.standing.begin_leave();
        }
        if self.may_have_handed_over() && !next.is_removed(me) && next.forced <= before.epoch {
            marks::put_former(batch, Cause::HandedOver);
            return Ok(());
        }
        Err(self.end_membership("this node was removed from the cluster"))
    }

    /// Whether the end of this node's membership can be the end of its handover. That needs its own report that it owns
    /// and keeps nothing any more. Otherwise, it was removed while it was leaving.
    pub(crate) fn may_have_handed_over(&self) -> bool {
        let has_data = |topology: Arc<Topology>| {
            topology.sealed
                && self
                    .number()
                    .is_some_and(|me| !topology.shards_of(me).is_empty())
        };
        if !self.standing.is_leaving() || self.current().is_some_and(has_data) {
            return false;
        }
        let mut report = Report::default();
        let serving = self.serving.upgrade();
        if let Some(serving) = serving.as_ref().and_then(|serving| serving.get()) {
            serving.eventual.report(&mut report);
        }
        !report.keeps
    }

    /// Whether a new era gives this node a place back that it cannot fill.
    fn is_relied_on_in_vain(&self, before: &Topology, next: &Topology) -> bool {
        let member = before.member_with_id(&self.id);
        let Some(me) = member.map(|member| member.number).or(self.number()) else {
            return false;
        };
        if next.epoch.era == before.epoch.era || next.membership().is_gone(me) {
            return false;
        }
        if before.membership().is_gone(me) || self.standing.has_left() {
            return true;
        }
        // It would serve those shards empty, and the archive would follow. Only the shards of the dead are loaded.
        self.standing.life.config.has_archive && !next.since(before).regained_shards(me).is_empty()
    }

    /// Notes the partitions that this node gets back without their data, in the batch that stores the next topology. No
    /// archive has them, so it serves what is left. Caches have been emptied instead. It also notes the partitions whose
    /// report a new era has undone: all of them, if that was the report of an unfinished restore.
    pub(super) fn note_regained(&self, next: &Topology, batch: &mut Batch) -> Result<()> {
        let mut shards = self.select_shards(next, |step, me| step.regained_shards(me.number));
        shards.retain(|shard| {
            let bucket = next.buckets.get(&shard.bucket);
            bucket.is_some_and(|bucket| bucket.max_bytes.is_none())
        });
        let mut partitions = BTreeSet::from_iter(shards.iter().map(|shard| shard.partition));
        if let Some(before) = self.current().filter(|before| next.eras().gave_up(before)) {
            partitions.extend(before.lost.difference(&next.lost));
            // Such a restore may have been repeated since, so it must not count as one that may be repeated.
            if !before.restoring.is_subset(&next.restoring) {
                partitions.extend(next.partition_ids());
            }
        }
        if !partitions.is_empty() {
            partitions.extend(marks::regained(self.engine.as_ref())?);
            marks::put_regained(batch, &partitions);
        }
        Ok(())
    }

    fn end_membership(&self, cause: &str) -> Error {
        if self.standing.removal().is_none() {
            let mut batch = Batch::new();
            marks::put_former(&mut batch, Cause::RemovedWithSoleCopies);
            // If the disk refuses it, the cluster tells the next process again.
            let _stored = self.engine.apply(batch);
        }
        self.standing.life.wake();
        let error = || Error::new(ErrorKind::Closed, format!("{cause}: {REMOVED_REMEDY}"));
        self.standing.removal.get_or_init(error).clone()
    }

    /// Sets the shards aside whose bucket or move a new era has undone. This node coordinates no further requests until it
    /// has that era: each acknowledged write is on its coordinator, and must be there before it saves.
    ///
    /// # Errors
    /// Those of `SetAside`. This node must not take the topology then, because its engines would drop those shards.
    pub(super) async fn save_undone_shards(&self, next: &Topology) -> Result<()> {
        let shards = self.select_shards(next, |step, me| step.undone_shards(me.number));
        if shards.is_empty() {
            return Ok(());
        }
        self.standing.is_saving.store(true, Ordering::Release);
        self.env.sleep(REQUESTS_UNDER_WAY).await;
        self.set_aside
            .save_shards(&self.engine, self.id.clone(), shards)
            .await
    }

    pub(super) fn select_shards(
        &self,
        next: &Topology,
        select: fn(Transition<'_>, &Member) -> BTreeSet<ShardId>,
    ) -> BTreeSet<ShardId> {
        let Some(before) = self.current() else {
            return BTreeSet::new();
        };
        let me = before.member_with_id(&self.id);
        me.map(|me| select(next.since(&before), me))
            .unwrap_or_default()
    }

    /// Whether this node has taken a topology without itself, which it does only at the end of its handover.
    pub(crate) fn has_left(&self) -> bool {
        let is_gone = |me| {
            self.current()
                .is_some_and(|topology| topology.membership().is_gone(me))
        };
        self.number().is_some_and(is_gone)
    }

    /// The consequences if these members never answer again. It visits every shard, so the result is kept.
    pub(crate) fn loss(
        &self,
        topology: &Topology,
        missed: BTreeSet<NodeNumber>,
        lacking: Reports,
    ) -> Loss {
        let mut last = self.standing.loss.lock();
        let arguments = (topology.epoch, missed, lacking);
        if last.0 != arguments {
            let loss = topology.without(&arguments.1).given(&arguments.2).loss();
            *last = (arguments, loss);
        }
        last.1
    }

    /// The members that may lack data, as far as gossip tells. `serving` is this node.
    pub(crate) fn lacking(&self, serving: Option<&Serving>) -> Reports {
        let read = |members: &mut Members| {
            let states = members.states();
            BTreeMap::from_iter(states.map(|state| (state.number, state.recovering.clone())))
        };
        let mut lacking = self.with_members(read).unwrap_or_default();
        lacking.extend(serving.map(|own| (own.number, own.recovering())));
        lacking.retain(|_, partitions| !partitions.is_empty());
        let reports = lacking.into_iter();
        reports
            .map(|(node, partitions)| (node, Report::lacking(partitions)))
            .collect()
    }

    /// The members that this node misses, and that a topology has not removed.
    pub(crate) fn missed_members(&self, topology: &Topology) -> BTreeSet<NodeNumber> {
        let missed = self.missed().into_keys();
        missed
            .filter(|node| !topology.membership().is_gone(*node))
            .collect()
    }

    /// The members that this node suspects, cannot reach or has never heard, each with the duration. It counts from the first
    /// call that found the member so.
    pub(crate) fn missed(&self) -> BTreeMap<NodeNumber, Duration> {
        let Some(mut absent) = self.with_members(|members| members.absent()) else {
            return BTreeMap::new();
        };
        let topology = self.current();
        let is_member = |node: &NodeNumber| {
            topology
                .as_ref()
                .is_some_and(|now| now.members.contains_key(node))
        };
        absent.extend(
            self.peers
                .unreached()
                .into_iter()
                .chain(self.peers.down())
                .filter(is_member),
        );
        let mut missed = self.standing.missed.lock();
        let now = self.env.now();
        let is_inherited = |absence: &Absence| {
            !absence.inherited.is_zero()
                && now < absence.since + self.standing.life.config.times.settling
        };
        missed.retain(|node, entry| absent.contains(node) || is_inherited(entry));
        let time = |node| {
            let absence = missed.entry(node).or_insert(Absence {
                since: now,
                inherited: Duration::ZERO,
            });
            (
                node,
                absence
                    .inherited
                    .saturating_add(now.saturating_duration_since(absence.since)),
            )
        };
        absent.into_iter().map(time).collect_map()
    }

    /// Stores for the next process how long this node has missed ephemeral members.
    pub(crate) fn store_missed(&self) -> Result<()> {
        let Some(topology) = self.current() else {
            return Ok(());
        };
        let mut bytes = Vec::new();
        for (node, time) in self.missed() {
            if time.as_secs() > 0
                && topology
                    .members
                    .get(&node)
                    .is_some_and(|member| member.ephemeral)
            {
                bytes.put_u32(node.0);
                bytes.put_u64(time.as_secs());
            }
        }
        if self.engine.get(&meta_key(MISSED))?.unwrap_or_default() != bytes {
            let mut batch = Batch::new();
            batch.put(meta_key(MISSED), bytes.into());
            self.engine.apply(batch)?;
        }
        Ok(())
    }
}
