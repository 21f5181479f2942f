//! This node's part in partition moves. It copies partitions that it will own from their present owners. Data
//! that it no longer owns is handed over and dropped, as a whole copy or bucket by bucket. The topology alone
//! says what to do; progress is kept in memory and worked out again after a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};

use super::exchange::{Exchange, Exchanged};
use crate::Context;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{BucketId, Epoch, NodeNumber, PartitionId};
use ringkeep_base::sync::Mutex;
use ringkeep_base::watched::Watched;
use ringkeep_peers::current;
use ringkeep_ring::Topology;
use ringkeep_ring::moves::{Report, Stage};
use ringkeep_storage::{Batch, Engine};

/// How often to check for work while the topology stays the same.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Checks skipped after one that found nothing to do, under the same epoch. Not all are skipped, as a write
/// in flight may have left data behind.
const SKIPS_IDLE: u32 = 25;
/// Checks skipped after one that has started tasks, unless one of them fails.
const SKIPS_WORKING: u32 = 4;
/// Pause after a failure, usually because another node is down.
const PAUSE: Duration = Duration::from_millis(200);
/// Partitions whose records are copied or handed over at the same time. Others may wait for a disk meanwhile.
const CONCURRENCY_MAX: u64 = 8;

/// Work to do for a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Task {
    /// Copy it from the present owners. Its joint stage began with this epoch.
    Take(Epoch),
    /// Hand over and drop data that others own now.
    Shed,
}

/// Copies and hands over partitions in the background.
#[derive(Debug)]
pub struct Rebalance {
    context: Context,
    exchange: Exchange,
    progress: Mutex<Progress>,
    copying: Semaphore,
    /// Has a single permit. See `turn_with`.
    turn: Semaphore,
}

#[derive(Debug, Default)]
struct Progress {
    busy: BTreeSet<PartitionId>,
    /// Partitions of which one owner's copy was pulled, with the epoch of the joint stage.
    pulled: BTreeMap<PartitionId, Epoch>,
    /// Partitions that are copied completely, with the epoch of the joint stage.
    copied: BTreeMap<PartitionId, Epoch>,
    /// Whether a task has failed since the last check.
    failed: bool,
    exchanged: Exchanged,
}

/// How many checks can still be skipped, and under which epoch.
#[derive(Debug, Default)]
struct Rest {
    epoch: Epoch,
    left: u32,
}

impl Rest {
    /// Whether this check can be skipped. If so, it uses up one of the skips.
    fn passes(&mut self, epoch: Epoch) -> bool {
        let passes = self.epoch == epoch && self.left > 0;
        self.left = if passes { self.left - 1 } else { 0 };
        passes
    }
}

impl Rebalance {
    /// Creates the task; `run` starts it.
    pub(crate) fn new(context: Context, exchange: Exchange) -> Self {
        // Each may hold a value of the largest size.
        let fitting =
            context.settings.memory().moves / u64::from(context.settings.limits.value_bytes).max(1);
        let copying =
            Semaphore::new(usize::try_from(fitting.clamp(1, CONCURRENCY_MAX)).unwrap_or(1));
        let turn = Semaphore::new(1);
        Self {
            context,
            exchange,
            progress: Mutex::default(),
            copying,
            turn,
        }
    }

    /// Runs until the environment stops.
    pub async fn run(self: Arc<Self>, topologies: Arc<Watched<Option<Arc<Topology>>>>) {
        let mut seen = Epoch::default();
        let mut rest = Rest::default();
        loop {
            // The counter only knows that requests came since the last look, so look often.
            let _idle = self.context.throttle.is_quiet();
            if let Ok(topology) = current(self.context.source.as_ref()) {
                self.compare_changed(&topology, seen);

                seen = topology.epoch;
                let failed = std::mem::take(&mut self.progress.lock().failed);
                if failed || !rest.passes(seen) {
                    let left = if self.look(&topology) {
                        SKIPS_IDLE
                    } else {
                        SKIPS_WORKING
                    };
                    rest = Rest { epoch: seen, left };
                }
            }
            let newer = |topology: &Option<Arc<Topology>>| {
                topology
                    .as_ref()
                    .filter(|topology| topology.epoch > seen)
                    .map(drop)
            };
            let _changed = self
                .context
                .env
                .deadline(POLL_INTERVAL)
                .limit(topologies.wait(newer))
                .await;
        }
    }

    /// Starts pending work. Returns true if there is none and none can appear without a change.
    fn look(self: &Arc<Self>, topology: &Topology) -> bool {
        // Read first: while a copy's trees are missing, it is unknown whether it holds buckets of others.
        let known = self.context.replica.trees.wanted().is_empty();
        let tasks = self.tasks(topology);
        let nothing = known && tasks.is_empty() && topology.moves.is_empty();
        for (partition, task) in tasks {
            if self.progress.lock().busy.insert(partition) {
                self.start(partition, task);
            }
        }
        nothing
    }

    /// Schedules comparisons for partitions whose owners have changed. A new owner copied from a majority
    /// only, and may lack what another owner alone has. A recovering copy does not wait for the end of a
    /// move, because it counts again only after enough comparisons.
    fn compare_changed(&self, topology: &Topology, seen: Epoch) {
        let me = self.context.replica.number();
        let skipped = topology
            .members
            .get(&me)
            .map(|member| member.skipped)
            .unwrap_or_default();
        for (partition, copy) in self.context.replica.copies().all() {
            let waits = !copy.recovering && topology.moves.get(&partition) == Some(&Stage::Joint);
            if waits
                || topology.changed_at(partition).max(skipped) <= seen
                || !topology.owns_any(me, partition)
            {
                continue;
            }
            self.compare(topology, partition);
        }
    }

    /// Schedules a comparison of a copy with all other owners.
    fn compare(&self, topology: &Topology, partition: PartitionId) {
        let me = self.context.replica.number();
        let kinds = topology.kinds(partition).into_iter();
        let others = kinds.flat_map(|bucket| topology.owners(partition, bucket));
        for other in others.filter(|other| *other != me).collect::<BTreeSet<_>>() {
            self.context.hints.note_comparison(other, partition);
        }
    }

    fn start(self: &Arc<Self>, partition: PartitionId, task: Task) {
        let rebalance = Arc::clone(self);
        self.context.env.spawn(async move {
            let done = match task {
                Task::Take(since) => rebalance.take(partition, since).await,
                Task::Shed => rebalance.shed(partition).await,
            };
            if let Err(error) = &done {
                tracing::debug!(%partition, reason = error.message(), "partition move postponed");
                rebalance.context.env.sleep(PAUSE).await;
            }
            let mut progress = rebalance.progress.lock();
            progress.busy.remove(&partition);
            progress.failed |= done.is_err();
        });
    }

    /// This node's progress, for the node that drives the moves.
    pub(crate) fn report(&self, report: &mut Report) {
        let Ok(topology) = current(self.context.source.as_ref()) else {
            return;
        };
        let me = self.context.replica.number();
        // A departing node must first drain its fallback copies to their owners.
        let keeps = topology.departing.contains_key(&me)
            && !self.context.replica.fallbacks().all().is_empty();
        let busy = !self.context.throttle.is_quiet();
        // The moves have not waited for it while it was down.
        let is_stray = |(partition, _): &(PartitionId, _)| !topology.moves.contains_key(partition);
        let strays = topology.departing.contains_key(&me)
            && self.context.replica.copies().all().iter().any(is_stray);
        report.epoch = topology.epoch;
        report.keeps = keeps || strays;
        report.busy = busy;
        let progress = self.progress.lock();
        for (partition, stage) in &topology.moves {
            let since = topology.changed_at(*partition);
            match stage {
                Stage::Joint
                    if progress.copied.get(partition) == Some(&since)
                        && self.context.replica.counts(*partition) =>
                {
                    report.copied.insert(*partition, since);
                }
                Stage::Joint => {}
                Stage::Dropping(leavers) => {
                    if leavers.contains(&me)
                        && !keeps
                        && self.holds_only_its_own(&topology, *partition)
                    {
                        report.dropped.insert(*partition, since);
                    }
                }
            }
        }
    }

    /// Whether this node has copied a partition in its present joint stage.
    pub(crate) fn has_copied(&self, topology: &Topology, partition: PartitionId) -> bool {
        self.progress.lock().copied.get(&partition) == Some(&topology.changed_at(partition))
    }

    /// Whether this node's copy of a partition holds only buckets that it owns there. False while that is
    /// unknown.
    fn holds_only_its_own(&self, topology: &Topology, partition: PartitionId) -> bool {
        let replica = &self.context.replica;
        match replica.copies().get(partition) {
            None => true,
            Some(_) if !topology.owns_any(replica.number(), partition) => false,
            Some(_) => replica
                .leftover_buckets(topology, partition)
                .is_some_and(|leftovers| leftovers.is_empty()),
        }
    }

    /// Partitions that are still to be copied or handed over at the current stage.
    #[must_use]
    pub fn left(&self) -> usize {
        current(self.context.source.as_ref()).map_or(0, |topology| self.tasks(&topology).len())
    }

    /// Totals of all copying since the start.
    #[must_use]
    pub fn exchanged(&self) -> Exchanged {
        self.progress.lock().exchanged
    }

    fn tasks(&self, topology: &Topology) -> Vec<(PartitionId, Task)> {
        let me = self.context.replica.number();
        let mut tasks = Vec::new();
        let copied = self.progress.lock().copied.clone();
        for (partition, stage) in &topology.moves {
            let since = topology.changed_at(*partition);
            if *stage == Stage::Joint
                && (copied.get(partition) != Some(&since)
                    || !self.context.replica.counts(*partition))
                && topology.move_plan().copiers(*partition).contains(&me)
            {
                tasks.push((*partition, Task::Take(since)));
            }
        }
        // The partitions with the fewest owners that stay are copied first.
        tasks.sort_by_cached_key(|(partition, _)| topology.move_plan().staying_owners(*partition));
        let uniform = topology.is_uniform();
        let has_leftovers = |partition| {
            let leftovers = || self.context.replica.leftover_buckets(topology, partition);
            !uniform && leftovers().is_some_and(|leftovers| !leftovers.is_empty())
        };
        for (partition, _) in self.context.replica.copies().all() {
            let has_surplus = !topology.owns_any(me, partition) || has_leftovers(partition);
            if has_surplus && !topology.move_plan().keeps_copy(me, partition) {
                tasks.push((partition, Task::Shed));
            }
        }
        tasks
    }

    /// Copies a partition from a majority of its present owners. Each has confirmed the joint stage by then,
    /// as an owner at an older epoch refuses to list its copy. Existing data is kept: this node may have
    /// reported a complete copy before a restart, so the move can take effect at any time.
    async fn take(&self, partition: PartitionId, since: Epoch) -> Result<()> {
        let me = self.context.replica.number();
        let replica = &self.context.replica;
        let turn = self.copying.acquire().await;
        let topology = current(self.context.source.as_ref())?;
        if !is_joint_since(&topology, partition, since) {
            return Ok(());
        }
        let mut met = BTreeSet::new();
        let losses = replica.copies().losses();
        let copy_before = replica.copies().get(partition);
        if topology.holders(partition).contains(&me) {
            // This node already owns the partition, for another bucket or in a larger set, and has most of
            // it.
            self.progress.lock().pulled.insert(partition, since);
        }
        for owner in sources(&topology, partition, me) {
            if owner == me {
                if replica.counts(partition) {
                    met.insert(me);
                }
            } else if !topology.is_removed(owner) && self.context.peers.is_healthy(owner) {
                // A failing owner does not matter if the others are a majority.
                if let Ok(exchanged) = self.copy_from(partition, since, owner).await {
                    self.progress.lock().exchanged.add(exchanged);
                    if exchanged.unsound == 0 {
                        met.insert(owner);
                    }
                }
            }
        }
        drop(turn);
        let now = current(self.context.source.as_ref())?;
        if !is_joint_since(&now, partition, since) {
            return Ok(());
        }
        let has_met_enough = now.kinds(partition).into_iter().all(|bucket| {
            let replica_set = now.replica_set(partition, bucket);
            !replica_set.must_copy(me)
                || now
                    .quorums()
                    .is_met(&replica_set.present(), &|node| met.contains(&node))
        });
        if !has_met_enough {
            return Err(postponed(
                partition,
                "too few owners have a complete copy to copy from",
            ));
        }
        self.on_disk().await?;
        if !now.holders(partition).contains(&me) {
            // The copy restored what was lost here before it began, but not what was lost since.
            let actor = copy_before
                .or_else(|| replica.copies().get(partition))
                .map(|copy| copy.actor);
            if replica.copies().losses() != losses || !replica.recovered(partition, actor)? {
                return Err(postponed(
                    partition,
                    "this node lost data while it copied the partition",
                ));
            }
        }
        self.progress.lock().copied.insert(partition, since);
        Ok(())
    }

    /// While there are requests, transfers take turns. They then cause no bursts of work, and the rests of the
    /// other node set their pace. Round trips to another data centre take too long for this.
    async fn turn_with(&self, peer: NodeNumber) -> Option<SemaphorePermit<'_>> {
        if !self.context.throttle.had_requests(POLL_INTERVAL) || self.exchange.is_remote(peer) {
            return None;
        }
        self.turn.acquire().await.ok()
    }

    /// Pulls the first owner's copy as a whole, unless most of it survived a restart. Other owners are
    /// compared.
    async fn copy_from(
        &self,
        partition: PartitionId,
        since: Epoch,
        owner: NodeNumber,
    ) -> Result<Exchanged> {
        let _turn = self.turn_with(owner).await;
        let mut exchanged = Exchanged::default();
        let is_pulled = self.progress.lock().pulled.get(&partition) == Some(&since);
        let compares = is_pulled
            || self
                .exchange
                .has_most(partition, owner, &mut exchanged)
                .await?;
        if compares {
            exchanged.add(self.exchange.run(partition, owner).await?);
        } else {
            self.exchange.copy(partition, owner, &mut exchanged).await?;
        }
        self.progress.lock().pulled.insert(partition, since);
        Ok(exchanged)
    }

    /// Hands over data that others own now, and drops it here once its owners have it on disk. Late
    /// writes under an earlier stage do no harm: this node's answer no longer counts for them.
    async fn shed(&self, partition: PartitionId) -> Result<()> {
        let me = self.context.replica.number();
        let topology = current(self.context.source.as_ref())?;
        let since = topology.changed_at(partition);
        // If this list is empty, the whole copy is handed over.
        let leftovers = if topology.owns_any(me, partition) {
            self.context
                .replica
                .leftover_buckets(&topology, partition)
                .unwrap_or_default()
        } else {
            Vec::new()
        };
        let buckets = topology.buckets.values();
        let buckets =
            buckets.filter(|bucket| leftovers.is_empty() || leftovers.contains(&bucket.id));
        let is_down = |node| self.context.peers.is_left_out(node);
        let mut owners = BTreeSet::new();
        for bucket in buckets {
            owners.extend(
                topology
                    .replica_set(partition, bucket)
                    .recipients(&is_down)?,
            );
        }
        let buckets: Vec<_> = if leftovers.is_empty() {
            vec![None]
        } else {
            leftovers.iter().copied().map(Some).collect()
        };
        let mut sent = 0;
        let mut handed = Vec::new();
        for owner in &owners {
            handed.push((*owner, self.exchange.persist(*owner).await?));
            let _turns = (self.copying.acquire().await, self.turn_with(*owner).await);
            for bucket in &buckets {
                if !self
                    .exchange
                    .owner_has_equal_copy(*owner, partition, *bucket)
                    .await?
                {
                    sent += self
                        .exchange
                        .hand_over(partition.into(), *bucket, *owner)
                        .await?;
                }
            }
        }
        // Check all owners again: one may have lost the data before the next one had it.
        for (owner, before) in handed {
            if self.exchange.persist(owner).await? != before {
                return Err(postponed(
                    partition,
                    "an owner may have lost data in the meantime",
                ));
            }
        }
        let now = current(self.context.source.as_ref())?;
        if now.changed_at(partition) != since {
            return Ok(());
        }
        if !now.owns_any(me, partition) {
            // Checked again under the lock: if this node became an owner again, new writes count here.
            let source = self.context.source.as_ref();
            let may_go = || current(source).is_ok_and(|now| !now.owns_any(me, partition));
            self.context.replica.drop_copy(partition, may_go)?;
        } else {
            self.forget(&now, partition, &leftovers).await?;
        }
        self.on_disk().await?;
        tracing::debug!(%partition, sent, owners = owners.len(), "partition handed over");
        Ok(())
    }

    /// Drops buckets from a copy that this node keeps for other buckets.
    async fn forget(
        &self,
        topology: &Topology,
        partition: PartitionId,
        leftovers: &[BucketId],
    ) -> Result<()> {
        let replica = &self.context.replica;
        while let Err(refusal) = replica.renumber(partition) {
            self.context.lease.extend(refusal.lease()?).await?;
        }
        if !replica.counts(partition) {
            // Comparisons made under the old number no longer count.
            self.compare(topology, partition);
        }
        let still = replica
            .leftover_buckets(topology, partition)
            .unwrap_or_default();
        for bucket in leftovers
            .iter()
            .copied()
            .filter(|bucket| still.contains(bucket))
        {
            let mut after = None;
            loop {
                match replica.forget(partition, bucket, after.clone()) {
                    Ok(None) => break,
                    Ok(next) => after = next,
                    Err(refusal) => self.context.lease.extend(refusal.lease()?).await?,
                }
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    async fn on_disk(&self) -> Result<()> {
        let engine: &dyn Engine = self.context.replica.engine().as_ref();
        let barrier = engine.apply(Batch::new())?;
        engine.synced(barrier).await
    }
}

/// The nodes that hold a partition, those in this node's data centre first. The first one sends all records. The
/// order differs between partitions, to spread this load.
fn sources(topology: &Topology, partition: PartitionId, me: NodeNumber) -> Vec<NodeNumber> {
    let mut sources = Vec::from_iter(topology.holders(partition));
    let first = usize::from(partition.0)
        .checked_rem(sources.len())
        .unwrap_or(0);
    sources.rotate_left(first);
    sources.sort_by_key(|node| topology.data_centre_of(*node) != topology.data_centre_of(me));
    sources
}

fn is_joint_since(topology: &Topology, partition: PartitionId, since: Epoch) -> bool {
    topology.moves.get(&partition) == Some(&Stage::Joint) && topology.changed_at(partition) == since
}

fn postponed(partition: PartitionId, why: &str) -> Error {
    Error::new(
        ringkeep_base::ErrorKind::QuorumUnavailable,
        format!("partition {partition}: {why}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unchanged_copies_are_checked_in_each_epoch_and_from_time_to_time() {
        let first = Epoch { era: 0, number: 1 };
        let second = Epoch { era: 0, number: 2 };
        let mut rest = Rest::default();
        assert!(
            !rest.passes(first),
            "a copy that was never checked must not be skipped"
        );
        rest = Rest {
            epoch: first,
            left: SKIPS_IDLE,
        };
        assert!((0..SKIPS_IDLE).all(|_| rest.passes(first)) && !rest.passes(first));
        rest = Rest {
            epoch: first,
            left: SKIPS_IDLE,
        };
        assert!(!rest.passes(second) && !rest.passes(first));
    }
}
