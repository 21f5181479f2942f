//! Passes shards to other leaders: to the first owner in the preference list, so that all nodes lead equally many,
//! and away from a node that is impaired or closes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};

use super::elect::Elections;
use super::poll::{Electorate, Poll};
use super::replicas::LocalReplicas;
use super::shard::{Shard, State};
use super::transact::Leader;
use super::{Limits, StrongDeps};
use ringkeep_base::error::Result;
use ringkeep_base::ids::NodeNumber;
use ringkeep_peers::{current, gone};
use ringkeep_ring::Topology;
use ringkeep_ring::shard::Position;

/// How often a leader looks for owners that should lead in its place.
const INTERVAL: Duration = Duration::from_secs(10);
/// The longest time for which a transfer holds back requests before it is given up.
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// How often a transfer checks whether the followers have all batches.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Shards that are passed on at a time.
const CONCURRENCY: usize = 8;

/// Decides when this node gives up the lead of a shard.
#[derive(Debug)]
pub(crate) struct Transfers {
    deps: Arc<StrongDeps>,
    limits: Limits,
    replicas: Arc<LocalReplicas>,
    elections: Arc<Elections>,
    leader: Arc<Leader>,
}

/// Ends the pause of a leader, also if its transfer is canceled. Its requests would otherwise spin.
struct Pause<'a>(&'a Shard);

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        if let Some(leading) = &mut self.0.state.lock().leading {
            leading.is_paused = false;
        }
    }
}

impl Transfers {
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
        })
    }

    /// Passes shards to their first owners, for as long as the node runs.
    pub(crate) async fn balance_leaders(self: Arc<Self>) {
        loop {
            self.deps.env.sleep(INTERVAL).await;
            let shards = stream::iter(self.replicas.loaded(|state| state.leading.is_some()));
            let transfers = &self;
            // The next round tries again.
            shards
                .for_each_concurrent(CONCURRENCY, |shard| async move {
                    drop(transfers.balance(&shard).await);
                })
                .await;
        }
    }

    async fn balance(&self, shard: &Arc<Shard>) -> Result<()> {
        let topology = current(self.deps.source.as_ref())?;
        let bucket = topology
            .buckets
            .get(&shard.id.bucket)
            .ok_or_else(|| gone(shard.id.bucket))?;
        let keeps_up = |node: &NodeNumber| {
            shard
                .state
                .lock()
                .leading
                .as_ref()
                .is_some_and(|leading| leading.is_in_sync(*node))
        };
        let owners = topology.leaders(shard.id.partition, bucket);
        let mut earlier = owners.iter().take_while(|node| **node != self.deps.number);
        let is_moving = topology.moves.contains_key(&shard.id.partition);
        if is_moving || !earlier.any(|node| self.deps.peers.is_healthy(*node) && keeps_up(node)) {
            return Ok(());
        }
        let mut poll = self.ask_owners(shard, &topology).await?;
        // Those that keep up will have the same position.
        poll.votes.retain(|node, _| keeps_up(node));
        for vote in poll.votes.values_mut() {
            vote.position = Position::default();
        }
        if poll.candidate()? != self.deps.number && self.step_down(shard).await {
            self.leader
                .barrier(
                    shard.id,
                    &topology,
                    self.deps.env.deadline(self.limits.peer_timeout),
                )
                .await?;
        }
        Ok(())
    }

    async fn ask_owners(&self, shard: &Shard, topology: &Topology) -> Result<Poll> {
        let bucket = topology
            .buckets
            .get(&shard.id.bucket)
            .ok_or_else(|| gone(shard.id.bucket))?;
        let deadline = self.deps.env.deadline(self.limits.peer_timeout);
        self.elections
            .poll(
                shard,
                topology,
                &Electorate::of(shard.id, topology, bucket),
                None,
                deadline,
            )
            .await
    }

    /// Steps down once all requests are answered and the followers have all batches, so that none fails. New
    /// requests wait meanwhile, and then go to the next leader. Returns false if that took too long.
    async fn step_down(&self, shard: &Arc<Shard>) -> bool {
        let _electing = shard.electing.lock().await;
        let _pause = Pause(shard);
        let deadline = self.deps.env.deadline(PAUSE_MAX);
        loop {
            {
                let State {
                    leading, backlog, ..
                } = &mut *shard.state.lock();
                leading.take_if(|leading| leading.is_drained(backlog.position().version));
                let Some(leading) = leading else { return true };
                if deadline.passed() {
                    return false;
                }
                leading.is_paused = true;
                // A follower may not have acknowledged the updates in early answers yet.
                self.leader.replicator.notify(shard, leading);
            }
            self.deps.env.sleep(POLL_INTERVAL).await;
        }
    }

    /// Leaves all shards to their other owners, because this node closes.
    pub(crate) async fn resign(&self) {
        let is_shared = |state: &mut State| {
            state
                .leading
                .as_mut()
                .is_some_and(|leading| !leading.followers().is_empty())
        };
        let shards = stream::iter(self.replicas.loaded(is_shared));
        shards
            .for_each_concurrent(None, |shard| async move {
                self.step_down(&shard).await;
            })
            .await;
    }

    /// Steps down where another owner should lead by now, because most disks have space again, or because this
    /// node's disk hangs or fails, or its clock is wrong. This asks the owners without an election, which would
    /// need the disk itself.
    pub(crate) async fn replace_impaired_leaders(&self, topology: &Topology) {
        let me = self.deps.number;
        let is_unfit = self.deps.is_unfit();
        let is_impaired = |state: &mut State| {
            state
                .leading
                .as_mut()
                .is_some_and(|leading| leading.full || is_unfit && !leading.followers().is_empty())
        };
        for shard in self.replicas.loaded(is_impaired) {
            if self
                .ask_owners(&shard, topology)
                .await
                .and_then(|poll| poll.choose(me))
                .is_ok_and(|next| next != me)
            {
                shard.state.lock().leading = None;
            }
        }
    }
}
