//! Anti-entropy: compares every copy with each other owner of its partition in the background, the stalest
//! pair first. This finds differences that no hint covers. Equal copies cost one root hash each. Also builds
//! missing Merkle trees by a scan.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::exchange::{Exchange, Exchanged};
use super::handoff_scheduler::HandoffScheduler;
use crate::Context;
use ringkeep_base::error::Result;
use ringkeep_base::ids::{NodeNumber, PartitionId};
use ringkeep_base::sync::Mutex;
use ringkeep_peers::current;

/// Partitions whose roots are compared in one request.
const ROOTS: usize = 256;
/// Pause while there is nothing to compare, or all peers are down.
const PAUSE: Duration = Duration::from_secs(1);

/// Another owner, and a partition that this node shares with it.
type Pair = (NodeNumber, PartitionId);

/// Compares this node's copies with those of other owners.
#[derive(Debug)]
pub struct AntiEntropy {
    context: Context,
    exchange: Exchange,
    scheduler: Arc<HandoffScheduler>,
    interval: Duration,
    /// When this run started. `HandoffScheduler` compares everything at the start, so the first round counts
    /// from here.
    began: Instant,
    turns: Mutex<Turns>,
}

#[derive(Debug, Default)]
struct Turns {
    /// When each pair was last tried. A pair that fails goes to the end of the queue.
    tried: BTreeMap<Pair, Instant>,
    /// When each pair was last compared successfully.
    compared: BTreeMap<Pair, Instant>,
}

impl AntiEntropy {
    /// Creates the comparer of this node's copies. With an interval of zero it compares only on request.
    pub(crate) fn new(
        context: Context,
        exchange: Exchange,
        scheduler: Arc<HandoffScheduler>,
    ) -> Self {
        let interval = Duration::from_millis(context.settings.tuning.anti_entropy_interval_ms);
        let began = context.env.now();
        Self {
            context,
            exchange,
            scheduler,
            interval,
            began,
            turns: Mutex::default(),
        }
    }

    /// Runs until the environment stops.
    pub async fn run(self: Arc<Self>) {
        if self.interval.is_zero() {
            return;
        }
        loop {
            let pairs = self.pairs().unwrap_or_default();
            let stalest = self.stalest(&pairs);
            let Some((peer, partitions)) = stalest else {
                self.context.env.sleep(PAUSE.min(self.interval)).await;
                continue;
            };
            // Each pair gets an equal part of the interval, so that a round through all pairs takes about one.
            let share = self
                .interval
                .mul_f64(partitions.len() as f64 / pairs.len().max(1) as f64);
            self.context.env.sleep(share).await;
            let compared = self.compare(peer, &partitions).await;
            let now = self.context.env.now();
            let mut turns = self.turns.lock();
            turns.tried.extend(
                partitions
                    .into_iter()
                    .map(|partition| ((peer, partition), now)),
            );
            turns.compared.extend(
                compared
                    .into_iter()
                    .map(|partition| ((peer, partition), now)),
            );
        }
    }

    /// Age of the oldest comparison. A pair that was not compared yet counts from the start.
    #[must_use]
    pub fn oldest(&self) -> Duration {
        let pairs = self.pairs().unwrap_or_default();
        let turns = self.turns.lock();
        let times = pairs
            .iter()
            .map(|pair| turns.compared.get(pair).copied().unwrap_or(self.began));
        times
            .min()
            .map(|oldest| self.context.env.now().saturating_duration_since(oldest))
            .unwrap_or_default()
    }

    /// Every partition of this node, paired with each other owner.
    fn pairs(&self) -> Result<BTreeSet<Pair>> {
        let topology = current(self.context.source.as_ref())?;
        let mut pairs = BTreeSet::new();
        for partition in topology.partition_ids() {
            for owner in self.scheduler.others(&topology, partition) {
                pairs.insert((owner, partition));
            }
        }
        Ok(pairs)
    }

    /// The healthy peer of the stalest pair, and the stalest partitions shared with it.
    fn stalest(&self, pairs: &BTreeSet<Pair>) -> Option<(NodeNumber, Vec<PartitionId>)> {
        let mut turns = self.turns.lock();
        turns.tried.retain(|pair, _| pairs.contains(pair));
        turns.compared.retain(|pair, _| pairs.contains(pair));
        let last = |pair: &Pair| {
            turns
                .tried
                .get(pair)
                .max(turns.compared.get(pair))
                .copied()
                .unwrap_or(self.began)
        };
        let healthy = pairs
            .iter()
            .filter(|(peer, _)| self.context.peers.is_healthy(*peer));
        let mut ages: Vec<(Instant, Pair)> = healthy.map(|pair| (last(pair), *pair)).collect();
        ages.sort();
        let (_, (peer, _)) = *ages.first()?;
        let of_peer = ages.into_iter().filter(|(_, (other, _))| *other == peer);
        Some((
            peer,
            of_peer
                .take(ROOTS)
                .map(|(_, (_, partition))| partition)
                .collect(),
        ))
    }

    /// Compares copies with a peer's. Returns the partitions that were compared.
    async fn compare(&self, peer: NodeNumber, partitions: &[PartitionId]) -> Vec<PartitionId> {
        let mut compared = Vec::new();
        if self.scheduler.cross_dc().is_behind(peer) {
            return compared;
        }
        let mut exchanged = Exchanged::default();
        let roots = self.exchange.roots(peer, partitions, &mut exchanged).await;
        self.scheduler.count(exchanged);
        // A peer that is still building its trees gets its next turn later.
        for (partition, state) in roots
            .unwrap_or_default()
            .into_iter()
            .filter(|(_, state)| state.known)
        {
            if !state.equal {
                match self.exchange.run(partition, peer).await {
                    Ok(exchanged) => self.scheduler.count(exchanged),
                    // Other partitions may still succeed.
                    Err(_) if self.context.peers.is_healthy(peer) => continue,
                    Err(_) => break,
                }
            }
            compared.push(partition);
        }
        compared
    }

    /// Compares all copies with all other owners now.
    ///
    /// # Errors
    /// The error of the first comparison that failed. The others run all the same.
    pub async fn repair_now(&self) -> Result<Exchanged> {
        let mut total = Exchanged::default();
        let mut failed = None;
        for (peer, partition) in self.pairs()? {
            match self.exchange.run(partition, peer).await {
                Ok(exchanged) => {
                    self.scheduler.count(exchanged);
                    total.add(exchanged);
                    self.turns
                        .lock()
                        .compared
                        .insert((peer, partition), self.context.env.now());
                }
                Err(error) => failed = failed.or(Some(error)),
            }
        }
        match failed {
            Some(error) => Err(error),
            None => Ok(total),
        }
    }

    /// Builds missing trees until the environment stops.
    pub async fn build(self: Arc<Self>) {
        loop {
            let mut failed = false;
            for partition in self.context.replica.trees.wanted() {
                loop {
                    let began = self.context.env.now();
                    let built = self.context.replica.build_trees(partition);
                    self.context.throttle.rest(began).await;
                    match built {
                        Ok(Some(_)) => {}
                        Ok(None) => break,
                        // A damaged copy is repaired by `Quarantine`; a failing disk is tried again after a
                        // pause.
                        Err(_) => {
                            failed = true;
                            break;
                        }
                    }
                }
            }
            if failed {
                self.context.env.sleep(PAUSE).await;
            } else if self.context.replica.trees.wanted().is_empty() {
                self.context.replica.trees.wait_until_wanted().await;
            }
        }
    }
}
