//! Delivers pending hints to healthy owners, then compares the partitions that need a full comparison. After
//! a start that is every partition with every other owner. Also ends the recovery of copies that may have
//! lost writes. Each owner has its own task, so a slow or failing one delays no other.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::cross_dc::CrossDcReplicator;
use super::exchange::{Exchange, Exchanged};
use super::handoff::{Handoff, Round};
use crate::Context;
use crate::replica::Noted;
use ringkeep_base::CollectMap;
use ringkeep_base::error::Result;
use ringkeep_base::ids::{BucketId, CopyNumber, NodeNumber, PartitionId};
use ringkeep_base::sync::Mutex;
use ringkeep_engines::{knows_damage, lost_data_batch};
use ringkeep_peers::current;
use ringkeep_ring::shard::ShardId;
use ringkeep_ring::{BucketSettings, Consistency, Kind, Level, Topology, copies_needed, majority};

/// Pause after a round that could not deliver everything, usually because the owner is down.
const PAUSE: Duration = Duration::from_millis(200);
/// Partitions whose roots are compared in one request.
const ROOTS: usize = 256;
/// Partitions compared one by one before all remaining roots are compared again; a sixteenth of the remaining
/// ones if that is more. Under load most partitions differ only by writes in flight. Comparing roots again
/// costs much less, above all between data centres.
const TURNS_MIN: usize = 16;
/// How often a node with pending hints checks which owners are healthy.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often to check whether the recovery of a copy can end. The disk may have refused to store that.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(1);

/// A pending comparison of this node's copy of a partition with another owner's.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Comparison {
    /// The partition.
    pub partition: PartitionId,
    /// The other owner.
    pub owner: NodeNumber,
}

/// Delivers hints and runs pending comparisons in the background.
#[derive(Debug)]
pub struct HandoffScheduler {
    context: Context,
    exchange: Exchange,
    handoff: Handoff,
    cross_dc: CrossDcReplicator,
    progress: Mutex<Progress>,
}

#[derive(Debug, Default)]
struct Progress {
    /// Owners that a task is working on.
    serving: BTreeSet<NodeNumber>,
    met: BTreeMap<PartitionId, ComparedOwners>,
    /// Partitions whose copies have recovered since the start.
    recovered: BTreeSet<PartitionId>,
    exchanged: Exchanged,
}

/// The owners that this node's copy was compared with under one actor number.
#[derive(Debug, Default)]
struct ComparedOwners {
    actor: Option<CopyNumber>,
    /// True if the owner's copy counted in quorums then.
    owners: BTreeMap<NodeNumber, bool>,
}

impl HandoffScheduler {
    /// Creates the task; `run` starts it.
    pub(crate) fn new(
        context: Context,
        exchange: Exchange,
        handoff: Handoff,
        cross_dc: CrossDcReplicator,
    ) -> Self {
        Self {
            context,
            exchange,
            handoff,
            cross_dc,
            progress: Mutex::default(),
        }
    }

    /// Replicates to other data centres.
    #[must_use]
    pub fn cross_dc(&self) -> &CrossDcReplicator {
        &self.cross_dc
    }

    /// Totals of all exchanges since the start.
    #[must_use]
    pub fn exchanged(&self) -> Exchanged {
        self.progress.lock().exchanged
    }

    /// Adds an exchange to the totals.
    pub(super) fn count(&self, exchanged: Exchanged) {
        self.progress.lock().exchanged.add(exchanged);
    }

    /// Schedules a comparison of every partition with each other owner. Needed after a start, as missed
    /// writes are unknown.
    ///
    /// # Errors
    /// `QuorumUnavailable` before there is a topology.
    pub fn note_all(&self) -> Result<()> {
        let topology = current(self.context.source.as_ref())?;
        for partition in topology.partition_ids() {
            for owner in self.others(&topology, partition) {
                self.context.hints.note_comparison(owner, partition);
            }
        }
        Ok(())
    }

    /// Schedules a comparison of one bucket's partitions, or of all, with the other owners. Returns the
    /// comparisons.
    ///
    /// # Errors
    /// `QuorumUnavailable` before there is a topology.
    pub fn note(&self, bucket: Option<BucketId>) -> Result<Vec<Comparison>> {
        let topology = current(self.context.source.as_ref())?;
        let me = self.context.replica.number();
        let mut noted = Vec::new();
        for partition in topology.partition_ids() {
            let owners: BTreeSet<NodeNumber> = match bucket {
                None => self.others(&topology, partition),
                Some(bucket) => {
                    let Some(settings) = topology.buckets.get(&bucket) else {
                        continue;
                    };
                    let owners = topology.owners(partition, settings);
                    if !owners.contains(&me) {
                        continue;
                    }
                    owners.into_iter().filter(|owner| *owner != me).collect()
                }
            };
            for owner in owners {
                self.context.hints.note_comparison(owner, partition);
                noted.push(Comparison { partition, owner });
            }
        }
        Ok(noted)
    }

    /// Filters the comparisons that are still pending.
    #[must_use]
    pub fn left_of(&self, noted: &[Comparison]) -> Vec<Comparison> {
        let mut pending: BTreeMap<NodeNumber, BTreeSet<PartitionId>> = BTreeMap::new();
        for owner in noted.iter().map(|comparison| comparison.owner) {
            pending.entry(owner).or_insert_with(|| {
                self.context
                    .hints
                    .pending_comparisons(owner)
                    .into_iter()
                    .collect()
            });
        }
        let is_pending = |comparison: &Comparison| {
            pending
                .get(&comparison.owner)
                .is_some_and(|pending| pending.contains(&comparison.partition))
        };
        noted.iter().copied().filter(is_pending).collect()
    }

    /// Explains, for people, why comparisons are still pending.
    #[must_use]
    pub fn why_left(&self, left: &[Comparison]) -> String {
        let owners = left.iter().map(|comparison| comparison.owner);
        let away: BTreeSet<_> = owners.filter(|owner| !self.can_serve(*owner)).collect();
        let away: Vec<String> = away.into_iter().map(|owner| format!("n{owner}")).collect();
        let count = left.len();
        if away.is_empty() {
            return format!("{count} comparisons are left");
        }
        format!(
            "{count} comparisons are left; {} cannot be reached",
            away.join(", ")
        )
    }

    /// Runs until the environment stops.
    pub async fn run(self: Arc<Self>) {
        let mut reviewed_epoch = None;
        let mut review = self.context.env.deadline(RECOVERY_INTERVAL);
        loop {
            let epoch = current(self.context.source.as_ref())
                .ok()
                .map(|topology| topology.epoch);
            if reviewed_epoch != epoch || review.passed() {
                reviewed_epoch = epoch;
                self.recover_copies();
                review = self.context.env.deadline(RECOVERY_INTERVAL);
            }
            if self.context.hints.is_empty()
                && review.limit(self.context.hints.noted()).await.is_err()
            {
                continue;
            }
            for owner in self.context.hints.owners() {
                if self.can_serve(owner) && self.progress.lock().serving.insert(owner) {
                    let scheduler = Arc::clone(&self);
                    self.context.env.spawn(async move {
                        if !scheduler.serve(owner).await {
                            scheduler.context.env.sleep(PAUSE).await;
                        }
                        scheduler.progress.lock().serving.remove(&owner);
                    });
                }
            }
            self.context.env.sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether an owner is healthy. Also true for a removed member: its hints pass to the new owners.
    fn can_serve(&self, owner: NodeNumber) -> bool {
        current(self.context.source.as_ref()).is_ok_and(|topology| {
            !topology.members.contains_key(&owner) || self.context.peers.is_healthy(owner)
        })
    }

    /// Delivers an owner's hints and runs its comparisons. Returns false if anything is left.
    async fn serve(&self, owner: NodeNumber) -> bool {
        let mut complete = true;
        // Partitions to compare; each is tried once per call.
        let mut partitions: Option<VecDeque<PartitionId>> = None;
        let mut turns_to_roots = 0;
        loop {
            // Hints go first, and again between partitions: readers miss those keys now.
            let round = match self.cross_dc.remote_dc_of(owner) {
                Some(dc) => self.cross_dc.deliver(&dc).await,
                None => self.handoff.deliver(owner).await,
            };
            match round {
                Round::Halted => return false,
                Round::Refused => complete = false,
                Round::Delivered => {}
            }
            if self.cross_dc.is_behind(owner) {
                return false;
            }
            if turns_to_roots == 0 {
                self.compare_roots(owner).await;
                let pending: BTreeSet<_> = self
                    .context
                    .hints
                    .pending_comparisons(owner)
                    .into_iter()
                    .collect();
                let remaining = partitions.get_or_insert_with(|| pending.iter().copied().collect());
                remaining.retain(|partition| pending.contains(partition));
                turns_to_roots = TURNS_MIN.max(remaining.len() / TURNS_MIN);
            }
            turns_to_roots -= 1;
            let Some(partition) = partitions.as_mut().and_then(VecDeque::pop_front) else {
                return complete;
            };
            if !self.compare(partition, owner).await {
                if !self.can_serve(owner) {
                    return false;
                }
                // Other partitions may still succeed.
                complete = false;
            }
        }
    }

    /// Runs one pending comparison. Returns false if it has to be tried again.
    async fn compare(&self, partition: PartitionId, owner: NodeNumber) -> bool {
        let Ok(topology) = current(self.context.source.as_ref()) else {
            return false;
        };
        let mark = self.context.hints.mark();
        let actor_before = self.actor(partition);
        if !self.others(&topology, partition).contains(&owner) {
            // One of the two no longer owns the partition. Compare with the current owners, which may lack
            // the same writes.
            for other in self.others(&topology, partition) {
                self.context.hints.note_comparison(other, partition);
            }
            self.context
                .hints
                .exchanged(owner, partition, mark, |_| false);
            return true;
        }
        let Ok(exchanged) = self.exchange.run(partition, owner).await else {
            return false;
        };
        self.count(exchanged);
        if exchanged.left_out > 0 {
            return false;
        }
        self.record_comparison(
            &topology,
            partition,
            actor_before,
            owner,
            mark,
            exchanged.unsound == 0,
        );
        true
    }

    /// Compares the roots of all pending partitions of an owner with a few requests, and completes those that
    /// are equal. The others are compared one by one.
    async fn compare_roots(&self, owner: NodeNumber) {
        let Ok(topology) = current(self.context.source.as_ref()) else {
            return;
        };
        let pending = self.context.hints.pending_comparisons(owner).into_iter();
        let pending: Vec<_> = pending
            .filter(|partition| self.others(&topology, *partition).contains(&owner))
            .collect();
        for partitions in pending.chunks(ROOTS) {
            let mark = self.context.hints.mark();
            let actors: BTreeMap<_, _> = partitions
                .iter()
                .map(|partition| (*partition, self.actor(*partition)))
                .collect_map();
            let mut exchanged = Exchanged::default();
            let states = self.exchange.roots(owner, partitions, &mut exchanged).await;
            self.count(exchanged);
            for (partition, state) in states.unwrap_or_default() {
                if state.known && state.equal {
                    let actor_before = actors.get(&partition).copied().flatten();
                    self.record_comparison(
                        &topology,
                        partition,
                        actor_before,
                        owner,
                        mark,
                        state.counts,
                    );
                }
            }
        }
    }

    /// Records a finished comparison and removes the hints that it covers (older than `mark`). Ignored if the
    /// copy's actor number changed meanwhile: the copy may have lost writes since. `sound` says whether the
    /// owner's copy counted in quorums. This may end the recovery of this node's copy.
    fn record_comparison(
        &self,
        topology: &Topology,
        partition: PartitionId,
        actor_before: Option<CopyNumber>,
        owner: NodeNumber,
        mark: Noted,
        sound: bool,
    ) {
        if actor_before.is_some() && actor_before != self.actor(partition) {
            return;
        }
        let me = self.context.replica.number();
        self.context
            .hints
            .exchanged(owner, partition, mark, |bucket| {
                topology.buckets.get(&bucket).is_some_and(|bucket| {
                    let owners = topology.owners(partition, bucket);
                    owners.contains(&me) && owners.contains(&owner)
                })
            });
        // A new owner may not have copied anything yet, even if its copy counts.
        let sound = sound && topology.holders(partition).contains(&owner);
        let actor = self.actor(partition);
        let (met, is_late) = {
            let mut progress = self.progress.lock();
            let has_recovered = progress.recovered.contains(&partition);
            let met = progress.met.entry(partition).or_default();
            if met.actor != actor {
                *met = ComparedOwners {
                    actor,
                    owners: BTreeMap::new(),
                };
            }
            met.owners
                .retain(|other, _| !topology.membership().is_former(*other));
            let is_late = has_recovered && !met.owners.contains_key(&owner);
            *met.owners.entry(owner).or_default() |= sound;
            (met.owners.clone(), is_late)
        };
        if is_late {
            // This owner may have returned a write whose hints were lost with it. The others may still lack it.
            for other in met.keys().filter(|other| **other != owner) {
                self.context.hints.note_comparison(*other, partition);
            }
        }
        self.recover(partition, actor, &met);
    }

    /// The owners that the current copy was compared with.
    fn met_now(&self, partition: PartitionId) -> BTreeMap<NodeNumber, bool> {
        let actor = self.actor(partition);
        let progress = self.progress.lock();
        let met = progress
            .met
            .get(&partition)
            .filter(|met| met.actor == actor);
        met.map(|met| met.owners.clone()).unwrap_or_default()
    }

    fn actor(&self, partition: PartitionId) -> Option<CopyNumber> {
        self.context
            .replica
            .copies()
            .get(partition)
            .map(|copy| copy.actor)
    }

    /// Forgets all comparisons of a copy that may have lost writes.
    pub(super) fn forget_comparisons(&self, partition: PartitionId) {
        self.progress.lock().met.remove(&partition);
    }

    /// Schedules comparisons of a copy with all other owners. Without other owners its recovery ends at once.
    pub(super) fn schedule_comparisons(&self, partition: PartitionId) {
        let Ok(topology) = current(self.context.source.as_ref()) else {
            return;
        };
        let others = self.others(&topology, partition);
        for owner in &others {
            self.context.hints.note_comparison(*owner, partition);
        }
        if others.is_empty() {
            self.recover(partition, self.actor(partition), &BTreeMap::new());
        }
    }

    /// The other owners of a partition, over all eventual buckets that this node owns there.
    pub(super) fn others(
        &self,
        topology: &Topology,
        partition: PartitionId,
    ) -> BTreeSet<NodeNumber> {
        let me = self.context.replica.number();
        let mut others = BTreeSet::new();
        let mut replicas = Vec::new();
        for bucket in eventual(topology) {
            // Most buckets have the same replica count, and so the same owners.
            let counts = (bucket.n_at(partition), &bucket.n);
            if replicas.contains(&counts) {
                continue;
            }
            replicas.push(counts);
            let owners = topology.owners(partition, bucket);
            if owners.contains(&me) {
                others.extend(owners.iter().copied().filter(|owner| *owner != me));
            }
        }
        others
    }

    /// Called when another owner whose copy counts in quorums compares a partition. Schedules a comparison in
    /// return if this node's copy is recovering and has not yet met that copy in a sound state.
    pub fn heard_of_sound_copy(&self, partition: PartitionId, owner: NodeNumber) {
        let recovering = self
            .context
            .replica
            .copies()
            .get(partition)
            .is_some_and(|copy| copy.recovering);
        let met_sound = || self.met_now(partition).get(&owner) == Some(&true);
        if recovering && !met_sound() {
            self.context.hints.note_comparison(owner, partition);
        }
    }

    /// Ends the recovery of a copy after comparisons with N - W + 1 other owners whose copies count, or with
    /// all others. At most N - W owners lack an acknowledged write, so one of these has it. Removed members
    /// are not waited for, but a stranded shard waits for its waiver.
    fn recover(
        &self,
        partition: PartitionId,
        actor: Option<CopyNumber>,
        met: &BTreeMap<NodeNumber, bool>,
    ) {
        let Ok(topology) = current(self.context.source.as_ref()) else {
            return;
        };
        let me = self.context.replica.number();
        if topology.move_plan().copiers(partition).contains(&me)
            && !topology.holders(partition).contains(&me)
        {
            // `Rebalance` decides this for a partition that is still being copied.
            return;
        }
        let may_lack_writes = Cell::new(false);
        let has_met_enough = |bucket: &BucketSettings, owners: &[NodeNumber]| {
            let others = || owners.iter().filter(|owner| **owner != me);
            let sound = others()
                .filter(|owner| met.get(owner) == Some(&true))
                .count();
            let met_or_lost =
                |owner: &NodeNumber| met.contains_key(owner) || topology.is_removed(*owner);
            // Loaded records, and writes under another replica count, may have reached only a majority.
            let most = if bucket.earlier.is_empty() && !topology.loads().is_loading_any() {
                owners.len()
            } else {
                majority(owners.len())
            };
            let data_centres: Vec<_> = owners
                .iter()
                .map(|owner| topology.data_centre_of(*owner))
                .collect();
            let acked_by = write_quorum(bucket.w, &data_centres).min(most);
            let shard = ShardId {
                partition,
                bucket: bucket.id,
            };
            let is_stranded = sound < copies_needed(owners.len())
                && owners.iter().any(|owner| topology.is_removed(*owner))
                && (topology.waivers().needs_waiver(shard)
                    || !self.context.source.trusts_waivers());
            let has_all_writes = sound > owners.len() - acked_by;
            if !has_all_writes && bucket.max_bytes.is_none() {
                may_lack_writes.set(true);
            }
            has_all_writes || others().all(met_or_lost) && !is_stranded
        };
        let enough = eventual(&topology).all(|bucket| {
            let sets = topology.replica_set(partition, bucket).sets();
            sets.iter()
                .filter(|owners| owners.contains(&me))
                .all(|owners| has_met_enough(bucket, owners))
        });
        let recovering = self
            .context
            .replica
            .copies()
            .get(partition)
            .is_some_and(|copy| copy.recovering);
        if enough && recovering {
            let engine = self.context.replica.engine();
            if may_lack_writes.get()
                && knows_damage(engine.as_ref())
                && engine.apply(lost_data_batch()).is_err()
            {
                return;
            }
            if self.context.replica.recovered(partition, actor).is_err() {
                // The copy stays recovering, which is safe. `run` tries again soon.
                return;
            }
            self.progress.lock().recovered.insert(partition);
            // This comparison may have restored writes that owners compared earlier still lack. Compare with
            // them again.
            for owner in self.others(&topology, partition) {
                self.context.hints.note_comparison(owner, partition);
            }
        }
    }

    /// Checks the recovering copies again. One may have no other owners now, or may have waited for a member
    /// that was removed, or for the disk.
    fn recover_copies(&self) {
        for (partition, copy) in self.context.replica.copies().all() {
            if copy.recovering {
                self.recover(partition, Some(copy.actor), &self.met_now(partition));
            }
        }
    }
}

/// The buckets whose replicas are compared. Those of strong buckets follow their leader instead.
fn eventual(topology: &Topology) -> impl Iterator<Item = &BucketSettings> {
    topology
        .buckets
        .values()
        .filter(|bucket| bucket.kind == Kind::Eventual)
}

/// The least number of owners that stored an acknowledged write. A call with a lower level of its own is not
/// covered.
fn write_quorum(level: Level, data_centres_of_owners: &[Option<&str>]) -> usize {
    let owners = data_centres_of_owners.len();
    let owners_in = |name| {
        data_centres_of_owners
            .iter()
            .filter(|other| *other == name)
            .count()
    };
    let smallest_data_centre = data_centres_of_owners
        .iter()
        .map(owners_in)
        .min()
        .unwrap_or(0);
    match level {
        Level::Count(count) => usize::from(count).clamp(1, owners.max(1)),
        Level::Consistency(Consistency::One | Consistency::LocalOne) => 1,
        Level::Consistency(Consistency::LocalQuorum) => majority(smallest_data_centre),
        Level::Consistency(Consistency::All) => owners.max(1),
        Level::Consistency(_) => majority(owners),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_quorum_may_have_reached_no_other_data_centre() {
        let owners = ["east", "east", "east", "west", "west", "west"].map(Some);
        assert_eq!(
            write_quorum(Level::Consistency(Consistency::LocalQuorum), &owners),
            2
        );
        assert_eq!(
            write_quorum(Level::Consistency(Consistency::Quorum), &owners),
            4
        );
    }
}
