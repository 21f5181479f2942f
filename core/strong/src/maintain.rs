//! Background maintenance of this node's shards after a member or the topology has changed. Each
//! shard with data gets a leader, which then brings all replicas up to date. Replicas that this
//! node no longer owns are deleted. While nothing changes, shards cause no work, and those that are
//! not used are unloaded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};

use super::Strong;
use super::keys;
use super::leading::{Follower, Mode};
use super::outcomes::KEPT_SECONDS;
use super::shard::{Shard, State};
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{Epoch, NodeNumber, PartitionId, Time};
use ringkeep_base::planted;
use ringkeep_base::watched::Watched;
use ringkeep_peers::current;
use ringkeep_ring::shard::{Position, ShardId, Term};
use ringkeep_ring::{BucketSettings, Departure, Kind, Stage, Topology};
use ringkeep_wire::strong::{Ballot, Vote};
use ringkeep_wire::{Request, Response};

use ringkeep_wire::strong::{Answer, Transact, Transaction};

/// How often to check for changes.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often to unload idle replicas. A replica that is loaded again knows only the outcomes of its
/// last batches, so this must not be shorter than the time for which clients retry.
const UNLOAD_INTERVAL: Duration = Duration::from_secs(KEPT_SECONDS as u64);
/// How often leaders with a full disk look for a better one. Those whose disk hangs do so in each round.
const FULL_DISK_INTERVAL: Duration = Duration::from_secs(10);
/// How often a replica that waits for its catch-up makes sure that the shard still has a leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A follower is behind if it lacks a committed batch that is older than this, in milliseconds.
const LAG_MS_MAX: u64 = 1_000;
/// Shards to maintain concurrently.
const CONCURRENCY: usize = 32;
/// How long a small shard takes to reach a new owner.
const COPY_TIME: Duration = Duration::from_millis(10);
/// How many redirects to another leader are followed before the shard is left for the next round.
const HOPS: usize = 4;

/// The part of the cluster state that decides who leads.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
struct ClusterView {
    epoch: Epoch,
    down: BTreeSet<NodeNumber>,
    departing: BTreeMap<NodeNumber, Departure>,
}

impl ClusterView {
    /// Whether a shard may need another leader since this state. A member that fails, returns or is
    /// removed concerns all shards, other changes only those whose owners or settings they alter.
    fn concerns(&self, now: &Self, id: ShardId, topology: &Topology) -> bool {
        let bucket = topology.buckets.get(&id.bucket);
        (&self.down, &self.departing) != (&now.down, &now.departing)
            || bucket.is_none_or(|bucket| topology.changed_for(id.partition, bucket) > self.epoch)
    }
}

/// Replicas that lack writes, as far as one node knows.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Lag {
    /// Shards that this node leads, by the owner that is behind.
    pub followers: BTreeMap<NodeNumber, usize>,
    /// This node's own replicas that no leader has brought up to date yet.
    pub own: usize,
    /// An estimate of the bytes that this node has still to copy or compare for them. Lists of changed keys do not
    /// count.
    pub bytes: u64,
}

/// The shards that still need maintenance.
#[derive(Default)]
struct Work {
    /// Those that need it now.
    due: BTreeSet<ShardId>,
    /// Those whose replica on this node may lack writes, for example because the node has just started.
    unconfirmed: BTreeSet<ShardId>,
}

/// The first key that a follower's catch-up has still to copy or compare, if any.
fn compared_from(state: &State, follower: &Follower) -> Option<Bytes> {
    let is_listed = |position: Option<Position>| position.is_some_and(|at| state.knows_changes_since(at));
    match &follower.mode {
        Mode::Following => None,
        Mode::Asking => (!is_listed(Some(follower.position))).then(Bytes::new),
        Mode::CatchingUp(progress) => {
            progress.sections.iter().find(|one| !is_listed(one.position)).map(|one| one.from.clone())
        }
    }
}

fn behind() -> Error {
    Error::new(ErrorKind::QuorumUnavailable, "the shard has no leader yet, or is being copied")
}

impl Strong {
    /// Maintains the shards for as long as the node runs.
    pub async fn maintain_leaders(self: Arc<Self>, topologies: Arc<Watched<Option<Arc<Topology>>>>) {
        self.deps.env.spawn(Arc::clone(&self.outcomes).expire(self.deps.env.clone()));
        self.deps.env.spawn(Arc::clone(&self).announce_commits());
        self.deps.env.spawn(Arc::clone(&self).prune_changed_keys());
        self.deps.env.spawn(Arc::clone(&self).balance_leaders());
        let (mut seen, mut agreed, mut latest) =
            (ClusterView::default(), ClusterView::default(), Epoch::default());
        let (mut work, mut reminder) = (Work::default(), self.deps.env.deadline(LEADER_CHECK_INTERVAL));
        let mut unload = self.deps.env.deadline(UNLOAD_INTERVAL);
        let mut review = self.deps.env.deadline(FULL_DISK_INTERVAL);
        loop {
            let newer = |topology: &Option<Arc<Topology>>| {
                topology.as_ref().map(|topology| topology.epoch).filter(|epoch| *epoch > latest)
            };
            latest =
                self.deps.env.deadline(POLL_INTERVAL).limit(topologies.wait(newer)).await.unwrap_or(latest);
            if unload.passed() {
                self.unload();
                unload = self.deps.env.deadline(UNLOAD_INTERVAL);
            }
            self.snapshots.expire();
            let _repeated_later = self.sweep().await;
            self.checkpoint_locks(self.deps.env.uptime_ms()).await;
            let Ok(topology) = current(self.deps.source.as_ref()) else { continue };
            if !topology.buckets.values().any(|bucket| bucket.kind == Kind::Strong) && work.due.is_empty() {
                continue;
            }
            if review.passed() || self.deps.lease.runs_out() || self.has_wrong_clock() {
                self.replace_impaired_leaders(&topology).await;
                review = self.deps.env.deadline(FULL_DISK_INTERVAL);
            }
            let (down, departing) = (self.deps.peers.down(), topology.departing.clone());
            let now = ClusterView { epoch: topology.epoch, down, departing };
            // If the engine cannot be read, try again in the next round.
            if now != seen
                && let Ok(stored) = self.stored()
            {
                if seen == ClusterView::default() {
                    work.unconfirmed.extend(&stored);
                }
                work.due.extend(stored.into_iter().filter(|shard| seen.concerns(&now, *shard, &topology)));
                seen = now;
            }
            let damaged = std::mem::take(&mut *self.damaged_shards.lock());
            work.unconfirmed.extend(&damaged);
            work.due.extend(damaged);
            if reminder.passed() {
                work.due.extend(&work.unconfirmed);
                reminder = self.deps.env.deadline(LEADER_CHECK_INTERVAL);
            }
            self.maintain_all(&mut work, &topology).await;
            if agreed != seen && self.agree_on_moves(&topology).await {
                agreed = seen.clone();
            }
        }
    }

    /// The number of shards for which this node still has to find or become the leader, plus the
    /// number of followers that it has to bring up to date.
    #[must_use]
    pub fn unsettled(&self) -> usize {
        let behind = |shard: &Arc<Shard>| {
            let mut state = shard.state.lock();
            let position = state.backlog.position();
            let followers = state.leading.as_mut().map(|leading| leading.behind(position));
            followers.unwrap_or(0)
        };
        let shards: Vec<_> = self.shards.read().values().cloned().collect();
        self.unsettled.load(Ordering::Acquire) + shards.iter().map(behind).sum::<usize>()
    }

    /// The replicas that this node knows to be behind. Batches that are on their way do not count.
    #[must_use]
    pub fn lag(&self) -> Lag {
        let mut lag = Lag { own: self.unconfirmed.load(Ordering::Acquire), ..Lag::default() };
        let Some(topology) = self.deps.source.current() else { return lag };
        let shards: Vec<_> = self.shards.read().values().cloned().collect();
        let due = Time::from_unix_ms(self.deps.env.unix_ms().saturating_sub(LAG_MS_MAX));
        // An estimate cannot tell the buckets of a partition apart, so it begins at the first key that is left.
        let mut left: BTreeMap<(NodeNumber, PartitionId), Bytes> = BTreeMap::new();
        for shard in shards {
            let (id, state) = (shard.id, shard.state.lock());
            let Some(leading) = &state.leading else { continue };
            for follower in leading.behind_followers(&state.backlog, due) {
                if self.is_owner(follower.node, id) && !topology.is_removed(follower.node) {
                    *lag.followers.entry(follower.node).or_default() += 1;
                    if let Some(from) = compared_from(&state, follower) {
                        let from = keys::record(id, state.hard_state.generation, &from);
                        let first = left.entry((follower.node, id.partition)).or_insert_with(|| from.clone());
                        *first = from.min(first.clone());
                    }
                }
            }
        }
        let bytes = |((_, partition), from): (_, Bytes)| {
            self.engine().estimate_bytes(&from, &keys::partition(partition).to)
        };
        Lag { bytes: left.into_iter().map(bytes).sum(), ..lag }
    }

    /// The partitions with a shard whose replica on this node may lack data.
    #[must_use]
    pub fn incomplete(&self) -> BTreeSet<PartitionId> {
        let mut incomplete = self.incomplete.lock();
        incomplete.retain(|id| !self.is_whole(*id).unwrap_or(false));
        incomplete.iter().map(|id| id.partition).collect()
    }

    /// The shards that this node leads.
    #[must_use]
    pub fn led(&self) -> usize {
        self.shards.read().values().filter(|shard| shard.state.lock().leading.is_some()).count()
    }

    async fn maintain_all(self: &Arc<Self>, work: &mut Work, topology: &Topology) {
        let mut tasks = Vec::new();
        for id in std::mem::take(&mut work.due) {
            let asks = work.unconfirmed.contains(&id) && !self.is_confirmed(id, topology);
            // Boxed, because there may be many shards, and few are looked after at a time.
            tasks.push(async move { (id, Box::pin(self.maintain(id, asks, topology)).await) });
        }
        let done: Vec<_> = stream::iter(tasks).buffer_unordered(CONCURRENCY).collect().await;
        work.due = done.into_iter().filter(|(_, done)| done.is_err()).map(|(id, _)| id).collect();
        work.unconfirmed.retain(|id| !self.is_confirmed(*id, topology));
        self.unconfirmed.store(work.unconfirmed.len(), Ordering::Release);
        self.unsettled.store(work.due.union(&work.unconfirmed).count(), Ordering::Release);
    }

    /// Whether a leader has brought this node's replica up to date since it was loaded or damaged. Also true if
    /// none has to.
    fn is_confirmed(&self, id: ShardId, topology: &Topology) -> bool {
        let is_current =
            || self.shards.read().get(&id).cloned().is_some_and(|shard| shard.state.lock().is_current);
        let is_whole = self.is_whole(id).unwrap_or(false);
        planted!(DoubtedReplicasWait if self.engine().opening().may_have_lost() => return true);
        !self.is_owner(self.deps.number, id)
            || is_whole && (is_current() || !self.has_other_owners(id, topology))
    }

    /// Gives a shard a leader, or deletes a replica that is no longer needed. With `asks`, this node does so even
    /// if it is not its turn: the other owners may not have noticed that it was gone.
    async fn maintain(self: &Arc<Self>, id: ShardId, asks: bool, topology: &Topology) -> Result<()> {
        let Some(bucket) = topology.buckets.get(&id.bucket) else {
            return if topology.has_dropped(id.bucket) { self.drop_shard(id) } else { Ok(()) };
        };
        if !topology.owners(id.partition, bucket).contains(&self.deps.number) {
            return self.drop_shard(id);
        }
        if self.has_vote(id, topology) && !self.is_whole(id)? {
            self.incomplete.lock().insert(id);
        }
        if asks || self.turn(topology, id.partition, bucket) {
            // The leader then sends an update to each follower.
            self.barrier(id, topology, self.deps.env.deadline(self.limits.peer_timeout)).await?;
        }
        Ok(())
    }

    /// Whether this node is the first healthy owner of the partition.
    fn turn(&self, topology: &Topology, partition: PartitionId, bucket: &BucketSettings) -> bool {
        let mut owners = topology.leaders(partition, bucket).into_iter();
        let me = self.deps.number;
        owners.find(|node| *node == me || self.deps.peers.is_healthy(*node)) == Some(me)
    }

    /// Deletes a replica that this node no longer owns, or whose bucket was dropped.
    fn drop_shard(&self, id: ShardId) -> Result<()> {
        let mut shards = self.shards.write();
        // The topology may have changed since the caller read it, so check again.
        let topology = current(self.deps.source.as_ref())?;
        let bucket = topology.buckets.get(&id.bucket);
        if bucket.is_some_and(|bucket| topology.owners(id.partition, bucket).contains(&self.deps.number)) {
            return Err(behind());
        }
        if let Some(shard) = shards.get(&id) {
            shard.end();
        }
        Shard::delete(id, self.engine())?;
        shards.remove(&id);
        Ok(())
    }

    /// Returns once the shard has a leader in the current epoch and all its batches are committed.
    pub(crate) async fn barrier(
        self: &Arc<Self>,
        shard: ShardId,
        topology: &Topology,
        deadline: Deadline,
    ) -> Result<()> {
        let Answer::NotLeader(mut leader) = self.transact_own(shard, [], deadline).await? else {
            return Ok(());
        };
        for _ in 0..HOPS {
            let epoch =
                topology.required_epoch(self.owners_changed(shard, &*current(self.deps.source.as_ref())?));
            let timeout_ms = u32::try_from(self.limits.peer_timeout.as_millis()).unwrap_or(u32::MAX);
            let ask = Transact::new(
                shard.bucket,
                epoch,
                timeout_ms,
                [Transaction::new(shard.partition, [])].into(),
            );
            let response =
                self.deps.peers.call(leader, Request::Transact(ask), deadline).await?.into_result()?;
            let Response::Transacted(mut answers) = response else { break };
            match answers.pop() {
                Some(Answer::Transacted(_)) => return Ok(()),
                Some(Answer::NotLeader(other)) => leader = other,
                Some(Answer::Failed(error)) => return Err(error),
                _ => break,
            }
        }
        Err(behind())
    }

    /// Ensures that new owners of a partition can take over. While the owners change, every strong
    /// shard in the partition needs a leader that copies it to the new owners, and then commits with a
    /// majority of both sets. This node checks all shards of the partition if
    /// it is the first healthy owner in any of the buckets, and reports the result for all of them.
    /// Returns whether all checks succeeded.
    async fn agree_on_moves(self: &Arc<Self>, topology: &Topology) -> bool {
        let joint = topology.moves.iter().filter(|(_, stage)| **stage == Stage::Joint);
        let joint: BTreeMap<_, _> =
            joint.map(|(partition, _)| (*partition, topology.changed_at(*partition))).collect();
        self.agreed.lock().retain(|partition, since| joint.get(partition) == Some(since));
        let is_mine = |partition: &PartitionId| {
            // Buckets with the same replica counts have the same owners, so one of each is enough.
            let mut buckets = topology.kinds(*partition).into_iter();
            !self.agreed.lock().contains_key(partition)
                && buckets.any(|bucket| self.turn(topology, *partition, bucket))
        };
        let mut mine: BTreeMap<_, _> =
            joint.into_iter().filter(|(partition, _)| is_mine(partition)).collect();
        let mut work = Vec::new();
        for partition in mine.keys().copied() {
            for bucket in topology.buckets.values().filter(|bucket| bucket.kind == Kind::Strong) {
                let id = ShardId { partition, bucket: bucket.id };
                work.push(async move { (partition, Box::pin(self.agree(id, topology, bucket)).await) });
            }
        }
        let done: Vec<_> = stream::iter(work).buffer_unordered(CONCURRENCY).collect().await;
        for (partition, _) in done.iter().filter(|(_, agreed)| agreed.is_err()) {
            mine.remove(partition);
        }
        self.agreed.lock().extend(mine);
        done.iter().all(|(_, agreed)| agreed.is_ok())
    }

    async fn agree(
        self: &Arc<Self>,
        id: ShardId,
        topology: &Topology,
        bucket: &BucketSettings,
    ) -> Result<()> {
        let deadline = self.deps.env.deadline(self.limits.peer_timeout);
        let mut survey = self.survey(id, topology, bucket, deadline).await?;
        planted!(MovesEarly => return Ok(()));
        if survey.is_unused {
            // A majority already knows the new topology, so the first leader will use it, too.
            return Ok(());
        }
        if !survey.is_joint {
            // This elects a leader, or lets it promote its learners once they have caught up.
            self.barrier(id, topology, deadline).await?;
            survey = self.survey(id, topology, bucket, deadline).await?;
        }
        if !survey.is_joint {
            return Err(behind());
        }
        // All later leaders are joint, too.
        self.barrier(id, topology, deadline).await?;
        let since = topology.changed_for(id.partition, bucket);
        for _ in 0..2 {
            let votes = self.votes_of_new_owners(id, topology, bucket, deadline).await?;
            if votes.iter().all(|vote| vote.position.term.epoch >= since && !vote.is_partial) {
                return Ok(());
            }
            // A small shard is copied by then.
            self.deps.env.sleep(COPY_TIME).await;
        }
        Err(behind())
    }

    /// Asks the owners that a move adds to a shard about their replicas. A former owner deletes its replica
    /// after the move, so theirs must be complete before. Nodes that are down do not count.
    async fn votes_of_new_owners(
        &self,
        id: ShardId,
        topology: &Topology,
        bucket: &BucketSettings,
        deadline: Deadline,
    ) -> Result<Vec<Vote>> {
        let present = topology.replica_set(id.partition, bucket).present();
        let epoch = topology.required_epoch(topology.changed_for(id.partition, bucket));
        let ballot =
            Ballot { epoch, shard: id, term: Term::default(), position: Position::default(), trial: true };
        let mut votes = Vec::new();
        for node in topology.replica_set(id.partition, bucket).following() {
            if !present.contains(&node) && !topology.is_removed(node) && self.deps.peers.is_healthy(node) {
                match self.deps.peers.call(node, Request::Ballot(ballot), deadline).await?.into_result()? {
                    Response::Vote(vote) => votes.push(vote),
                    _ => return Err(behind()),
                }
            }
        }
        Ok(votes)
    }

    /// The moving partitions in which every strong shard has a leader that commits with both sets
    /// of owners, with the epoch in which the move became joint.
    #[must_use]
    pub fn agreed(&self) -> BTreeMap<PartitionId, Epoch> {
        self.agreed.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkeep_base::ids::{BucketId, ClusterId};
    use ringkeep_ring::{Member, Replicas};

    #[test]
    fn a_change_only_concerns_the_shards_that_may_need_another_leader() {
        let bucket = |name: &str| BucketSettings::named(name, Replicas::Count(3));
        let members = (1..=3).map(|number| Member::named(format!("node{number}"))).collect();
        let before =
            Topology::found(ClusterId([1; 16]), [2; 16], 16, bucket("default"), members, true).unwrap();
        let seen = ClusterView { epoch: before.epoch, ..ClusterView::default() };
        let after = before.next().with_bucket(bucket("new")).unwrap();
        let now = ClusterView { epoch: after.epoch, ..ClusterView::default() };
        let shard = |bucket| ShardId { partition: PartitionId(1), bucket: BucketId(bucket) };
        assert!(ClusterView::default().concerns(&now, shard(0), &after), "the node has just started");
        assert!(!seen.concerns(&now, shard(0), &after) && seen.concerns(&now, shard(1), &after));
        assert!(seen.concerns(&now, shard(2), &after), "the bucket was dropped");
        let failed = ClusterView { down: [NodeNumber(2)].into(), ..seen.clone() };
        assert!(seen.concerns(&failed, shard(0), &before) && failed.concerns(&seen, shard(0), &before));
    }
}
