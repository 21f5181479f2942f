//! Lets ephemeral members go without an operator. Nothing here uses force.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::lifecycle::NodeContext;
use crate::notice;
use crate::topology::{Agreement, Moves, NodeTopology};
use ringkeep_base::env::Deadline;
use ringkeep_base::env::Env;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::NodeNumber;
use ringkeep_base::settings::Settings;
use ringkeep_base::sync::Mutex;
use ringkeep_membership::chain::TopologyChange;
use ringkeep_peers::{Peers, TopologySource, no_cluster};
use ringkeep_ring::Topology;
use ringkeep_ring::moves::Reports;
use ringkeep_ring::turnover::{Turnover, TurnoverPlanner};

/// Members that begin to close within this time of each other know of it before any of them leaves.
pub(super) const CLOSING_WINDOW: Duration = Duration::from_secs(1);
/// How often a closing node asks whether another member stays.
const CLOSING_INTERVAL: Duration = Duration::from_millis(50);
/// How long a closing node waits if all members that might stay have ended. One may only change its process.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// How often a voter looks for members to remove, and a leaving member checks its successors.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

/// How long the other members get to follow one that has returned.
const REUNION: Duration = Duration::from_secs(10);

/// Leaves and removals of ephemeral members.
pub(crate) struct Departures {
    env: Env,
    settings: Arc<Settings>,
    /// The stable id of this node.
    id: String,
    peers: Arc<Peers>,
    topology: Arc<NodeTopology>,
    agreement: Arc<Agreement>,
    moves: Arc<Moves>,
    ends_archive: Mutex<bool>,
    absences: Mutex<Absences>,
}

/// Notices the end of a split, after which the members return one by one.
#[derive(Default)]
struct Absences {
    /// The members that have been down for longer than `REUNION`.
    long: BTreeSet<NodeNumber>,
    /// Set when one of them has returned.
    reunion: Option<Deadline>,
}

impl Departures {
    pub(crate) fn new(
        context: &NodeContext,
        topology: &Arc<NodeTopology>,
        agreement: &Arc<Agreement>,
        moves: &Arc<Moves>,
    ) -> Arc<Self> {
        Arc::new(Self {
            env: context.env.clone(),
            settings: Arc::clone(&context.settings),
            id: context.identity.id.clone(),
            peers: Arc::clone(&context.peers),
            topology: Arc::clone(topology),
            agreement: Arc::clone(agreement),
            moves: Arc::clone(moves),
            ends_archive: Mutex::default(),
            absences: Mutex::default(),
        })
    }

    async fn ask(&self, nodes: impl Iterator<Item = NodeNumber>, topology: &Topology) -> Reports {
        let deadline = self
            .env
            .deadline(Duration::from_millis(self.settings.timeouts.peer_ms));
        self.agreement
            .reach_working(nodes, topology.epoch, deadline)
            .await
    }

    /// Hands over this node's data and leaves. Calls `look` with each topology on the way. Returns false if no
    /// other member stays: this node then keeps its data.
    ///
    /// # Errors
    /// `InvalidArgument` if a bucket needs this member. `Closed`.
    pub(crate) async fn leave(&self, look: &(dyn Fn(&Topology) + Send + Sync)) -> Result<bool> {
        let _closing = self.topology.standing.announce_closing();
        let Some(me) = self.topology.number() else {
            return Ok(false);
        };
        tokio::select! {
            biased;
            left = self.moves.left(look) => left.map(|()| true),
            given_up = self.leave_while_another_stays(me) => given_up.map(|()| false),
        }
    }

    /// Like `leave`, while the application still runs. It logs a failure, because a kill may come before any close.
    ///
    /// # Errors
    /// The same as for `leave`.
    pub(crate) async fn leave_early(
        &self,
        look: &(dyn Fn(&Topology) + Send + Sync),
    ) -> Result<bool> {
        let is_repeated = self.topology.standing.is_closing();
        let mut leaving = Box::pin(self.leave(look));
        if is_repeated {
            return leaving.await;
        }
        let time = Duration::from_millis(self.settings.timeouts.close_ms);
        let Ok(left) = self.env.deadline(time).limit(&mut leaving).await else {
            self.log_overdue(time);
            return leaving.await;
        };
        self.log_outcome(&left);
        left
    }

    pub(crate) fn log_outcome(&self, left: &Result<bool>) {
        match left {
            Ok(true) => {}
            // The archive takes the data of the last members.
            Ok(false) if self.settings.archive.is_some() => {}
            Ok(false) => {
                self.log_failure(
                    "no other member answers and stays. Let replicas stop one at a time",
                );
            }
            Err(error) => self.log_failure(error.message()),
        }
    }

    pub(crate) fn log_overdue(&self, time: Duration) {
        if let Some(NodeNumber(faulty)) = self.topology.faulty_disks().first() {
            self.log_failure(&format!(
                "the disk of n{faulty} is faulty. Check it with \"ringkeep status\""
            ));
        } else if self.topology.missed().is_empty() {
            self.log_failure(&format!(
                "{time:.1?} were not enough. Raise timeouts.close_ms and the grace period of the platform"
            ));
        } else {
            self.log_failure("other members do not answer. Check them with \"ringkeep status\"");
        }
    }

    fn log_failure(&self, reason: &str) {
        let (Some(topology), Some(me)) = (self.topology.current(), self.topology.number()) else {
            return;
        };
        let owned = topology
            .partition_ids()
            .filter(|partition| topology.holders(*partition).contains(&me))
            .count();
        if owned == 0 || self.settings.listen.is_none() {
            return;
        }
        let text =
            format!("this node closes without having handed over {owned} partitions: {reason}");
        if self.settings.archive.is_some() {
            notice::warn(&format!("{text}. It saves them in the archive instead"));
        } else {
            notice::error(&format!(
                "{text}. Their data is lost if most of their owners lose their directories"
            ));
        }
    }

    /// Proposes to leave, as often as necessary. Returns once there is nobody to take the data.
    async fn leave_while_another_stays(&self, me: NodeNumber) -> Result<()> {
        let window = self.env.deadline(CLOSING_WINDOW);
        let mut closing = BTreeSet::new();
        let mut staying = None;
        let mut silence = None;
        loop {
            let topology = self.topology.current().ok_or_else(no_cluster)?;
            let others = topology
                .membership()
                .staying_members()
                .into_iter()
                .map(|member| member.number);
            let others: BTreeSet<_> = others.filter(|node| *node != me).collect();
            // During the window, any of the others may begin to close. Later, one that stays is enough.
            let is_asked = |node: &NodeNumber| {
                !self.peers.is_down(*node)
                    && staying.is_none_or(|staying| staying == *node || !window.passed())
            };
            let mut reports = self
                .ask(others.iter().copied().filter(is_asked), &topology)
                .await;
            reports.remove(&me);
            if reports.len() == others.len() {
                *self.ends_archive.lock() = reports.values().all(|report| !report.has_archive);
            }
            closing.retain(|node| !reports.contains_key(node));
            for (node, report) in &reports {
                if report.closing {
                    closing.insert(*node);
                }
            }
            staying = reports.keys().copied().find(|node| !closing.contains(node));
            if staying.is_some() {
                silence = None;
            } else if silence.is_none() {
                silence = Some(self.env.deadline(SILENCE_MAX));
            }
            // `silence` is set while no member is known to stay. This node proposes to leave only if one does.
            match silence {
                _ if others.is_empty() && (window.passed() || topology.members.len() == 1) => {
                    return Ok(());
                }
                _ if !window.passed() => {}
                Some(_) if others.is_subset(&closing) => return Ok(()),
                Some(silence) if silence.passed() && self.have_ended(&others - &closing).await => {
                    return Ok(());
                }
                Some(_) => {}
                None => {
                    self.topology.standing.begin_leave();
                    let has_choice = topology.members.values().any(|member| member.is_learner)
                        || !self.silent().is_empty();
                    // Without a place, this node would leave one copy fewer behind.
                    if has_choice
                        && !topology.learners().contains(me)
                        && self
                            .turn_over(|planner| planner.before_leave(me))
                            .await
                            .is_err()
                    {
                        self.env.sleep(CLOSING_INTERVAL).await;
                        continue;
                    }
                    let deadline = self.env.deadline(self.settings.timeout());
                    match self
                        .agreement
                        .propose(&TopologyChange::Leave(self.id.clone()), deadline)
                        .await
                    {
                        // A member that is down may return, or be removed.
                        Err(error) if !error.retryable() => return Err(error),
                        _ => {}
                    }
                }
            }
            let is_under_way = topology.departing.contains_key(&me);
            self.env
                .sleep(if is_under_way {
                    WATCH_INTERVAL
                } else {
                    CLOSING_INTERVAL
                })
                .await;
        }
    }

    /// Whether nothing listens at the addresses of these members. Mere silence may be a short fault of the network.
    async fn have_ended(&self, nodes: BTreeSet<NodeNumber>) -> bool {
        for address in nodes
            .into_iter()
            .filter_map(|node| self.peers.address(node))
        {
            let dialed = self
                .peers
                .pool()
                .connection(&address, self.env.deadline(SILENCE_MAX))
                .await;
            if !dialed.is_err_and(|error| error.is_refused()) {
                return false;
            }
        }
        true
    }

    /// Removes an ephemeral member that stays away, if this node is a voter.
    pub(crate) async fn remove_silent(&self) {
        self.env.sleep(WATCH_INTERVAL).await;
        // If this fails, the next process only removes later.
        let _stored = self.topology.store_missed();
        let Some(topology) = self.topology.current() else {
            return;
        };
        let is_voter = self
            .topology
            .number()
            .is_some_and(|me| topology.voters.contains(&me));
        let is_silent = |(node, time): (NodeNumber, Duration)| {
            let is_ephemeral = topology
                .members
                .get(&node)
                .is_some_and(|member| member.ephemeral);
            is_ephemeral && time >= SILENCE_MAX && !topology.is_removed(node)
        };
        if !self.is_reuniting(&topology) && is_voter && self.silent().into_iter().any(is_silent) {
            // If this fails, the next round checks again.
            let _removed = self.turn_over(|planner| planner.after_silence()).await;
        }
    }

    /// The members that do not answer, or count as such, each with the duration.
    fn silent(&self) -> BTreeMap<NodeNumber, Duration> {
        let mut silent = self.peers.silenced();
        silent.extend(self.topology.missed());
        silent
    }

    /// Whether a member has just returned after a long absence. That allows the removal of others, which may be next.
    fn is_reuniting(&self, topology: &Topology) -> bool {
        let mut absences = self.absences.lock();
        let is_back = |node: &NodeNumber| {
            topology.members.contains_key(node)
                && !topology.is_removed(*node)
                && !self.peers.is_left_out(*node)
        };
        if absences.long.iter().any(is_back) {
            absences.reunion = Some(self.env.deadline(REUNION));
        }
        let missed = self.silent().into_iter();
        absences.long = missed
            .filter(|(node, time)| *time > REUNION && self.peers.is_left_out(*node))
            .map(|(node, _)| node)
            .collect();
        absences.reunion.is_some_and(|end| !end.passed())
    }

    /// Whether this node has found, while it left, that no remaining member has an archive.
    pub(crate) fn ends_archive(&self) -> bool {
        *self.ends_archive.lock()
    }

    /// Removes the members that had the address of a joining node, unless data could be lost.
    ///
    /// # Errors
    /// The same as for `turn_over`.
    pub(crate) async fn remove_predecessors(&self, address: &str) -> Result<()> {
        for (node, known) in self.peers.addresses() {
            if *known == *address {
                self.turn_over(|planner| planner.after_restart(node))
                    .await?;
            }
        }
        Ok(())
    }

    /// Returns the topology, and the reports of its members. Those that are down would only delay them.
    pub(super) async fn ask_all(&self) -> Result<(Arc<Topology>, Reports)> {
        let topology = self.topology.current().ok_or_else(no_cluster)?;
        let is_asked =
            |node: &NodeNumber| !self.peers.is_down(*node) && !topology.is_removed(*node);
        let reports = self
            .ask(topology.members.keys().copied().filter(is_asked), &topology)
            .await;
        Ok((topology, reports))
    }

    /// Asks all members, and proposes the change that `decide` finds necessary, if any.
    ///
    /// # Errors
    /// `QuorumUnavailable` or `Timeout` if the voters did not agree, or another change came first.
    pub(super) async fn turn_over(
        &self,
        decide: impl Fn(TurnoverPlanner<'_>) -> Option<Turnover>,
    ) -> Result<()> {
        let silenced = self.peers.silenced();
        let (topology, reports) = self.ask_all().await?;
        let Some(turnover) = decide(TurnoverPlanner::new(&topology, &reports, &self.settings))
        else {
            return Ok(());
        };
        let holders = self.topology.sole_holders();
        if turnover.removed.is_some_and(|node| holders.contains(&node)) {
            return Ok(());
        }
        let deadline = self.env.deadline(self.settings.timeout());
        let next = self
            .agreement
            .propose(&TopologyChange::Turnover(turnover.clone()), deadline)
            .await?;
        let is_promoted = turnover
            .promoted
            .iter()
            .all(|node| !next.learners().contains(*node));
        let is_removed = turnover
            .removed
            .is_none_or(|node| next.is_removed(node) || next.membership().is_former(node));
        if !is_promoted || !is_removed {
            return Err(Error::new(
                ErrorKind::QuorumUnavailable,
                "the members have changed meanwhile",
            ));
        }
        if let Some(member) = turnover
            .removed
            .and_then(|node| topology.members.get(&node))
        {
            let removal = if silenced.contains_key(&member.number) {
                "was removed, because its disk is faulty. The others have its data. Check that disk"
            } else if member.is_learner {
                "has vanished without a handover, and was removed. It was a learner, and owned nothing. Look for a \
                crash in its log"
            } else {
                "has vanished without a handover, and was removed. The others have its data. Stop replicas with \
                SIGTERM, and give them timeouts.close_ms"
            };
            notice::warn(&format!("{} (n{}) {removal}", member.id, member.number));
        }
        Ok(())
    }
}
