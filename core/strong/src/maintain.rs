//! Background maintenance of this node's shards after a member or the topology has changed. Each
//! shard with data gets a leader, which then brings all replicas up to date. Replicas that this
//! node no longer owns are deleted. While nothing changes, shards cause no work, and those that are
//! not used are unloaded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};

use super::barrier::behind;
use super::elect::Elections;
use super::keys;
use super::leading::{Follower, Mode};
use super::locks::Checkpoints;
use super::moves::Moves;
use super::outcomes::KEPT_SECONDS;
use super::replicas::LocalReplicas;
use super::shard::{Shard, State};
use super::sweep::Sweeper;
use super::transact::Leader;
use super::transfer::Transfers;
use super::{Limits, StrongDeps};
use ringkeep_base::error::Result;
use ringkeep_base::ids::{Epoch, NodeNumber, PartitionId, Time};
use ringkeep_base::planted;
use ringkeep_base::watched::Watched;
use ringkeep_peers::current;
use ringkeep_ring::shard::{Position, ShardId};
use ringkeep_ring::{Departure, Kind, Topology};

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
        self.down != now.down
            || self.departing != now.departing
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
    let is_listed =
        |position: Option<Position>| position.is_some_and(|at| state.knows_changes_since(at));
    match &follower.mode {
        Mode::Following => None,
        Mode::Asking => (!is_listed(Some(follower.position))).then(Bytes::new),
        Mode::CatchingUp(progress) => progress
            .sections
            .iter()
            .find(|section| !is_listed(section.position))
            .map(|section| section.from.clone()),
    }
}

/// The background task that looks after the shards, and what it knows about their health.
#[derive(Debug)]
pub struct Maintenance {
    deps: Arc<StrongDeps>,
    limits: Limits,
    replicas: Arc<LocalReplicas>,
    leader: Arc<Leader>,
    checkpoints: Arc<Checkpoints>,
    pub(crate) sweeper: Arc<Sweeper>,
    pub(crate) transfers: Arc<Transfers>,
    pub(crate) moves: Arc<Moves>,
    /// Shards without a working leader after the last background round.
    unsettled: AtomicUsize,
    /// Those of them whose replica on this node may lack writes.
    unconfirmed: AtomicUsize,
    /// The shards of all buckets that were dropped up to this epoch are deleted here.
    swept: Watched<Epoch>,
}

impl Maintenance {
    pub(crate) fn new(
        replicas: &Arc<LocalReplicas>,
        elections: &Arc<Elections>,
        leader: &Arc<Leader>,
        checkpoints: &Arc<Checkpoints>,
    ) -> Result<Arc<Self>> {
        let topology = replicas.deps.source.current();
        let is_shared = |id: &ShardId| {
            topology
                .as_ref()
                .is_some_and(|topology| replicas.has_other_owners(*id, topology))
        };
        Ok(Arc::new(Self {
            deps: Arc::clone(&replicas.deps),
            limits: replicas.limits,
            replicas: Arc::clone(replicas),
            leader: Arc::clone(leader),
            checkpoints: Arc::clone(checkpoints),
            sweeper: Sweeper::new(replicas, leader, checkpoints),
            transfers: Transfers::new(replicas, elections, leader),
            moves: Moves::new(replicas, elections, leader),
            unsettled: AtomicUsize::new(0),
            swept: Watched::default(),
            unconfirmed: AtomicUsize::new(replicas.stored()?.into_iter().filter(is_shared).count()),
        }))
    }

    /// Maintains the shards for as long as the node runs.
    pub(crate) async fn run(self: Arc<Self>, topologies: Arc<Watched<Option<Arc<Topology>>>>) {
        // The last view whose shards were made due, and the last one in which all checks of moves succeeded.
        let mut seen = ClusterView::default();
        let mut agreed = ClusterView::default();
        let mut latest = Epoch::default();
        let mut work = Work::default();
        let mut leader_check = self.deps.env.deadline(LEADER_CHECK_INTERVAL);
        let mut unload = self.deps.env.deadline(UNLOAD_INTERVAL);
        let mut disk_check = self.deps.env.deadline(FULL_DISK_INTERVAL);
        loop {
            let newer = |topology: &Option<Arc<Topology>>| {
                topology
                    .as_ref()
                    .map(|topology| topology.epoch)
                    .filter(|epoch| *epoch > latest)
            };
            latest = self
                .deps
                .env
                .deadline(POLL_INTERVAL)
                .limit(topologies.wait(newer))
                .await
                .unwrap_or(latest);
            if unload.passed() {
                self.replicas.unload();
                unload = self.deps.env.deadline(UNLOAD_INTERVAL);
            }
            self.leader.snapshots.expire();
            let _repeated_later = self.sweeper.sweep().await;
            self.checkpoints
                .store_due(&self.leader, self.deps.env.uptime_ms())
                .await;
            let Ok(topology) = current(self.deps.source.as_ref()) else {
                continue;
            };
            let has_strong_buckets = topology
                .buckets
                .values()
                .any(|bucket| bucket.kind == Kind::Strong);
            // The last strong bucket may just have been dropped.
            let must_sweep = topology.dropped_buckets() > 0 && self.swept() < topology.epoch;
            if !has_strong_buckets && !must_sweep && work.due.is_empty() {
                continue;
            }
            if disk_check.passed() || self.deps.is_unfit() {
                self.transfers.replace_impaired_leaders(&topology).await;
                self.find_orphans(&mut work);
                disk_check = self.deps.env.deadline(FULL_DISK_INTERVAL);
            }
            let down = self.deps.peers.down();
            let departing = topology.departing.clone();
            let now = ClusterView {
                epoch: topology.epoch,
                down,
                departing,
            };
            // If the engine cannot be read, try again in the next round.
            if now != seen
                && let Ok(stored) = self.replicas.stored()
            {
                if seen == ClusterView::default() {
                    work.unconfirmed.extend(&stored);
                } else if seen.epoch.era != now.epoch.era {
                    // The other owners of a regained shard may have no replica, and then elect nobody.
                    let is_doubted = |id: &&ShardId| !self.replicas.is_whole(**id).unwrap_or(false);
                    work.unconfirmed.extend(stored.iter().filter(is_doubted));
                }
                work.due.extend(
                    stored
                        .into_iter()
                        .filter(|shard| seen.concerns(&now, *shard, &topology)),
                );
                seen = now;
            }
            let damaged = self.replicas.take_damaged();
            work.unconfirmed.extend(&damaged);
            work.due.extend(damaged);
            if leader_check.passed() {
                work.due.extend(&work.unconfirmed);
                leader_check = self.deps.env.deadline(LEADER_CHECK_INTERVAL);
            }
            self.maintain_all(&mut work, &topology).await;
            if !work.due.iter().any(|id| topology.has_dropped(id.bucket)) {
                self.swept.replace(seen.epoch);
            }
            if agreed != seen && self.moves.agree_on_moves(&topology).await {
                agreed = seen.clone();
            }
        }
    }

    pub(crate) fn swept(&self) -> Epoch {
        self.swept.get()
    }

    /// Finds the shards in which this node has stepped down, and has heard of no successor. Without a leader, nobody
    /// would bring their followers up to date, or evict their values.
    fn find_orphans(&self, work: &mut Work) {
        if self.replicas.is_closing() {
            return;
        }
        for shard in self.replicas.all() {
            let mut state = shard.state.lock();
            if state.leading.is_none() && state.hard_state.current_term.leader == self.deps.number {
                state.is_current = false;
                work.unconfirmed.insert(shard.id);
                work.due.insert(shard.id);
            }
        }
    }

    /// The number of shards for which this node still has to find or become the leader, plus the
    /// number of followers that it has to bring up to date.
    pub(crate) fn unsettled(&self) -> usize {
        let behind = |shard: &Arc<Shard>| {
            let mut state = shard.state.lock();
            let position = state.backlog.position();
            let followers = state
                .leading
                .as_mut()
                .map(|leading| leading.behind(position));
            followers.unwrap_or(0)
        };
        let shards = self.replicas.all();
        self.unsettled.load(Ordering::Acquire) + shards.iter().map(behind).sum::<usize>()
    }

    /// The replicas that this node knows to be behind. Batches that are on their way do not count.
    #[must_use]
    pub fn lag(&self) -> Lag {
        let mut lag = Lag {
            own: self.unconfirmed.load(Ordering::Acquire),
            ..Lag::default()
        };
        let Some(topology) = self.deps.source.current() else {
            return lag;
        };
        let shards = self.replicas.all();
        let due = Time::from_unix_ms(self.deps.env.unix_ms().saturating_sub(LAG_MS_MAX));
        // An estimate cannot tell the buckets of a partition apart, so it begins at the first key that is left.
        let mut uncompared: BTreeMap<(NodeNumber, PartitionId), Bytes> = BTreeMap::new();
        for shard in shards {
            let id = shard.id;
            let state = shard.state.lock();
            let Some(leading) = &state.leading else {
                continue;
            };
            for follower in leading.behind_followers(&state.backlog, due) {
                if self.replicas.is_owner(follower.node, id) && !topology.is_removed(follower.node)
                {
                    *lag.followers.entry(follower.node).or_default() += 1;
                    if let Some(from) = compared_from(&state, follower) {
                        let from = keys::record(id, state.hard_state.generation, &from);
                        let first = uncompared
                            .entry((follower.node, id.partition))
                            .or_insert_with(|| from.clone());
                        *first = from.min(first.clone());
                    }
                }
            }
        }
        let bytes = |((_, partition), from): (_, Bytes)| {
            self.deps
                .engine()
                .estimate_bytes(&from, &keys::partition(partition).to)
        };
        Lag {
            bytes: uncompared.into_iter().map(bytes).sum(),
            ..lag
        }
    }

    async fn maintain_all(&self, work: &mut Work, topology: &Topology) {
        let mut tasks = Vec::new();
        let mut due = Vec::from_iter(std::mem::take(&mut work.due));
        // New leaders copy their shards in the order of their elections.
        due.sort_by_cached_key(|id| topology.move_plan().staying_owners(id.partition));
        for id in due {
            let asks = work.unconfirmed.contains(&id) && !self.is_confirmed(id, topology);
            // Boxed, because there may be many shards, and few are looked after at a time.
            tasks.push(async move { (id, Box::pin(self.maintain(id, asks, topology)).await) });
        }
        let done: Vec<_> = stream::iter(tasks)
            .buffer_unordered(CONCURRENCY)
            .collect()
            .await;
        work.due = done
            .into_iter()
            .filter(|(_, done)| done.is_err())
            .map(|(id, _)| id)
            .collect();
        work.unconfirmed
            .retain(|id| !self.is_confirmed(*id, topology));
        self.unconfirmed
            .store(work.unconfirmed.len(), Ordering::Release);
        self.unsettled
            .store(work.due.union(&work.unconfirmed).count(), Ordering::Release);
    }

    /// Whether a leader has brought this node's replica up to date since it was loaded or damaged. Also true if
    /// none has to.
    fn is_confirmed(&self, id: ShardId, topology: &Topology) -> bool {
        let is_current = || {
            self.replicas
                .get(id)
                .is_some_and(|shard| shard.state.lock().is_current)
        };
        let is_whole = self.replicas.is_whole(id).unwrap_or(false);
        planted!(DoubtedReplicasWait if self.deps.engine().opening().may_have_lost() => return true);
        !self.replicas.is_owner(self.deps.number, id)
            || is_whole && (is_current() || !self.replicas.has_other_owners(id, topology))
    }

    /// Gives a shard a leader, or deletes a replica that is no longer needed. With `asks`, this node does so even
    /// if it is not its turn: the other owners may not have noticed that it was gone.
    async fn maintain(&self, id: ShardId, asks: bool, topology: &Topology) -> Result<()> {
        let Some(bucket) = topology.buckets.get(&id.bucket) else {
            return if topology.has_dropped(id.bucket) {
                self.replicas.drop_shard(id)
            } else {
                Ok(())
            };
        };
        if !topology
            .owners(id.partition, bucket)
            .contains(&self.deps.number)
        {
            if topology
                .move_plan()
                .keeps_copy(self.deps.number, id.partition)
            {
                // The shard stays due, because the target can change without a change of its owners.
                return Err(behind());
            }
            if topology.membership().is_handing_over(self.deps.number) {
                // Freeing the space would slow down the handover, after which the whole directory is erased.
                if let Some(shard) = self.replicas.get(id) {
                    shard.state.lock().leading = None;
                }
                return Ok(());
            }
            return self.replicas.drop_shard(id);
        }
        if self.replicas.has_vote(id, topology) && !self.replicas.is_whole(id)? {
            self.replicas.note_incomplete(id);
        }
        if self.replicas.is_half_loaded(id) {
            // An election would depose the loader.
            return Err(behind());
        }
        if asks || self.replicas.has_turn(topology, id.partition, bucket) {
            // The leader then sends an update to each follower.
            self.leader
                .barrier(
                    id,
                    topology,
                    self.deps.env.deadline(self.limits.peer_timeout),
                )
                .await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkeep_base::ids::{BucketId, ClusterId};
    use ringkeep_ring::{BucketSettings, Member, Replicas};

    #[test]
    fn a_change_only_concerns_the_shards_that_may_need_another_leader() {
        let bucket = |name: &str| BucketSettings::named(name, Replicas::Count(3));
        let members = (1..=3)
            .map(|number| Member::named(format!("node{number}")))
            .collect();
        let before = Topology::found(
            ClusterId([1; 16]),
            [2; 16],
            16,
            bucket("default"),
            members,
            true,
        )
        .unwrap();
        let seen = ClusterView {
            epoch: before.epoch,
            ..ClusterView::default()
        };
        let after = before.next().with_bucket(bucket("new")).unwrap();
        let now = ClusterView {
            epoch: after.epoch,
            ..ClusterView::default()
        };
        let shard = |bucket| ShardId {
            partition: PartitionId(1),
            bucket: BucketId(bucket),
        };
        assert!(
            ClusterView::default().concerns(&now, shard(0), &after),
            "the node has just started"
        );
        assert!(!seen.concerns(&now, shard(0), &after) && seen.concerns(&now, shard(1), &after));
        assert!(
            seen.concerns(&now, shard(2), &after),
            "the bucket was dropped"
        );
        let failed = ClusterView {
            down: [NodeNumber(2)].into(),
            ..seen.clone()
        };
        assert!(
            seen.concerns(&failed, shard(0), &before) && failed.concerns(&seen, shard(0), &before)
        );
    }
}
