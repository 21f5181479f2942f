//! Finds out when a partition may pass to its new owners: once each of its strong shards is unused, or has a leader
//! that commits with both sets of owners.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};

use super::barrier::behind;
use super::elect::Elections;
use super::replicas::LocalReplicas;
use super::transact::Leader;
use super::{Limits, StrongDeps};
use ringkeep_base::CollectMap;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::Result;
use ringkeep_base::ids::{Epoch, PartitionId};
use ringkeep_base::planted;
use ringkeep_base::sync::Mutex;
use ringkeep_ring::shard::{Position, ShardId, Term};
use ringkeep_ring::{BucketSettings, Kind, Stage, Topology};
use ringkeep_wire::strong::{Ballot, Vote};
use ringkeep_wire::{Request, Response};

/// Shards to check concurrently.
const CONCURRENCY: usize = 32;
/// How long a small shard takes to reach a new owner.
const COPY_TIME: Duration = Duration::from_millis(10);

/// This node's part in moves of partitions.
#[derive(Debug)]
pub(crate) struct Moves {
    deps: Arc<StrongDeps>,
    limits: Limits,
    replicas: Arc<LocalReplicas>,
    elections: Arc<Elections>,
    leader: Arc<Leader>,
    /// See `agreed`.
    agreed: Mutex<BTreeMap<PartitionId, Epoch>>,
}

impl Moves {
    pub(crate) fn new(
        replicas: &Arc<LocalReplicas>,
        elections: &Arc<Elections>,
        leader: &Arc<Leader>,
    ) -> Arc<Self> {
        Arc::new(Self {
            deps: Arc::clone(&replicas.deps),
            limits: replicas.limits,
            replicas: Arc::clone(replicas),
            elections: Arc::clone(elections),
            leader: Arc::clone(leader),
            agreed: Mutex::default(),
        })
    }

    /// Ensures that new owners of a partition can take over. While the owners change, every strong
    /// shard in the partition needs a leader that copies it to the new owners, and then commits with a
    /// majority of both sets. This node checks all shards of the partition if
    /// it is the first working owner in any of the buckets, and reports the result for all of them.
    /// Returns whether all checks succeeded.
    pub(crate) async fn agree_on_moves(&self, topology: &Topology) -> bool {
        let joint = topology
            .moves
            .iter()
            .filter(|(_, stage)| **stage == Stage::Joint);
        let joint: BTreeMap<_, _> = joint
            .map(|(partition, _)| (*partition, topology.changed_at(*partition)))
            .collect_map();
        self.agreed
            .lock()
            .retain(|partition, since| joint.get(partition) == Some(since));
        let is_mine = |partition: &PartitionId| {
            // Buckets with the same replica counts have the same owners, so one of each is enough.
            let mut buckets = topology.kinds(*partition).into_iter();
            !self.agreed.lock().contains_key(partition)
                && buckets.any(|bucket| self.replicas.has_turn(topology, *partition, bucket))
        };
        let mut mine: Vec<_> = joint.into_keys().filter(is_mine).collect();
        mine.sort_by_cached_key(|partition| topology.move_plan().staying_owners(*partition));
        let mut unchecked = BTreeMap::<_, usize>::new();
        let mut work = Vec::new();
        for partition in mine {
            for bucket in topology
                .buckets
                .values()
                .filter(|bucket| bucket.kind == Kind::Strong)
            {
                let id = ShardId {
                    partition,
                    bucket: bucket.id,
                };
                *unchecked.entry(partition).or_default() += 1;
                work.push(
                    async move { (partition, Box::pin(self.agree(id, topology, bucket)).await) },
                );
            }
        }
        let mut checks = stream::iter(work).buffer_unordered(CONCURRENCY);
        while let Some((partition, agreed)) = checks.next().await {
            let shards = unchecked.entry(partition).or_default();
            if agreed.is_ok() {
                *shards -= 1;
            }
            // At once, so that no partition waits for a slower one.
            if *shards == 0 {
                self.agreed
                    .lock()
                    .insert(partition, topology.changed_at(partition));
            }
        }
        unchecked.values().all(|shards| *shards == 0)
    }

    async fn agree(&self, id: ShardId, topology: &Topology, bucket: &BucketSettings) -> Result<()> {
        if self.is_copying(id, topology.changed_for(id.partition, bucket)) {
            return Err(behind());
        }
        let deadline = self.deps.env.deadline(self.limits.peer_timeout);
        let mut survey = self
            .elections
            .survey(id, topology, bucket, deadline)
            .await?;
        planted!(MovesEarly => return Ok(()));
        if survey.is_unused {
            // A majority already knows the new topology, so the first leader will use it, too.
            return Ok(());
        }
        if topology.waivers().is_ownerless(id) {
            // The next owners already elect the leader. One with half a copy can do so only before the move ends.
            return self.leader.barrier(id, topology, deadline).await.map(drop);
        }
        if !survey.is_joint {
            // This elects a leader, or lets it promote its learners once they have caught up.
            self.leader.barrier(id, topology, deadline).await?;
            survey = self
                .elections
                .survey(id, topology, bucket, deadline)
                .await?;
        }
        if !survey.is_joint {
            return Err(behind());
        }
        // All later leaders are joint, too.
        self.leader.barrier(id, topology, deadline).await?;
        let since = topology.changed_for(id.partition, bucket);
        for _ in 0..2 {
            let votes = self
                .votes_of_new_owners(id, topology, bucket, deadline)
                .await?;
            if votes
                .iter()
                .all(|vote| vote.position.term.epoch >= since && !vote.is_partial)
            {
                return Ok(());
            }
            // A small shard is copied by then.
            self.deps.env.sleep(COPY_TIME).await;
        }
        Err(behind())
    }

    /// Whether this node leads a shard and still sends pages to a learner. Asking the owners would only slow that down.
    fn is_copying(&self, id: ShardId, epoch: Epoch) -> bool {
        let Some(shard) = self.replicas.get(id) else {
            return false;
        };
        let state = shard.state.lock();
        state
            .leading
            .as_ref()
            .is_some_and(|leading| leading.term.epoch == epoch && leading.is_teaching())
    }

    /// Asks the owners that a move adds to a shard about their replicas. A former owner deletes its replica
    /// after the move, so theirs must be complete before. Only an owner that departs cannot wait for a node that is down.
    async fn votes_of_new_owners(
        &self,
        id: ShardId,
        topology: &Topology,
        bucket: &BucketSettings,
        deadline: Deadline,
    ) -> Result<Vec<Vote>> {
        let present = topology.replica_set(id.partition, bucket).present();
        let epoch = topology.required_epoch(topology.changed_for(id.partition, bucket));
        let ballot = Ballot {
            epoch,
            shard: id,
            term: Term::default(),
            position: Position::default(),
            trial: true,
        };
        let mut votes = Vec::new();
        let departs = |owner: &_| topology.departing.contains_key(owner);
        let is_urgent = topology.holders(id.partition).iter().any(departs);
        for node in topology.replica_set(id.partition, bucket).following() {
            let is_skipped =
                topology.is_removed(node) || is_urgent && self.deps.peers.is_left_out(node);
            if !present.contains(&node) && !is_skipped {
                match self
                    .deps
                    .peers
                    .call_either_way(node, Request::Ballot(ballot), deadline)
                    .await?
                    .into_result()?
                {
                    Response::Vote(vote) => votes.push(vote),
                    _ => return Err(behind()),
                }
            }
        }
        Ok(votes)
    }

    /// The moving partitions in which every strong shard has a leader that commits with both sets
    /// of owners, with the epoch in which the move became joint.
    pub(crate) fn agreed(&self) -> BTreeMap<PartitionId, Epoch> {
        self.agreed.lock().clone()
    }
}
