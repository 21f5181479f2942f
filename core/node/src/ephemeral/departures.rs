//! Lets ephemeral members go without an operator, and tells when the next one may. Nothing here uses force.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::lifecycle::{NodeContext, ShutdownGate};
use crate::topology::{Agreement, Moves, NodeTopology};
use ringkeep_base::env::Env;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::NodeNumber;
use ringkeep_base::settings::Settings;
use ringkeep_membership::chain::TopologyChange;
use ringkeep_peers::{Peers, TopologySource, no_cluster};
use ringkeep_ring::MovePlanner;
use ringkeep_ring::moves::{Report, Reports};
use ringkeep_ring::{Member, Topology, majority};

/// Members that begin to close within this time of each other know of it before any of them leaves.
const CLOSING_WINDOW: Duration = Duration::from_secs(1);
/// How often a closing node asks whether another member stays.
const CLOSING_INTERVAL: Duration = Duration::from_millis(50);
/// How long a closing node waits if no member that might stay answers. One may only change its process.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// How often a voter looks for members to remove.
const REMOVAL_INTERVAL: Duration = Duration::from_millis(500);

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
    gate: Arc<ShutdownGate>,
    /// Lets one caller at a time ask all members whether one may stop.
    checking: tokio::sync::Mutex<()>,
}

fn unavailable(text: impl Into<String>) -> Error {
    Error::new(ErrorKind::QuorumUnavailable, text.into())
}

impl Departures {
    pub(crate) fn new(
        context: &NodeContext,
        topology: &Arc<NodeTopology>,
        agreement: &Arc<Agreement>,
        moves: &Arc<Moves>,
        gate: &Arc<ShutdownGate>,
    ) -> Arc<Self> {
        Arc::new(Self {
            env: context.env.clone(),
            settings: Arc::clone(&context.settings),
            id: context.identity.id.clone(),
            peers: Arc::clone(&context.peers),
            topology: Arc::clone(topology),
            agreement: Arc::clone(agreement),
            moves: Arc::clone(moves),
            gate: Arc::clone(gate),
            checking: tokio::sync::Mutex::default(),
        })
    }

    async fn ask(&self, nodes: impl Iterator<Item = NodeNumber>, topology: &Topology) -> Reports {
        let deadline = self.env.deadline(Duration::from_millis(self.settings.timeouts.peer_ms));
        self.agreement.reach(nodes, topology.epoch, deadline).await
    }

    /// Hands over this node's data and leaves. Calls `look` with each topology on the way. Returns false if no
    /// other member stays: this node then keeps its data.
    ///
    /// # Errors
    /// `InvalidArgument` if a bucket needs this member. `Closed`.
    pub(crate) async fn leave(&self, look: &(dyn Fn(&Topology) + Send + Sync)) -> Result<bool> {
        let _closing = self.topology.standing.announce_closing();
        let Some(me) = self.topology.number() else { return Ok(false) };
        tokio::select! {
            biased;
            left = self.moves.left(look) => left.map(|()| true),
            given_up = self.leave_while_another_stays(me) => given_up.map(|()| false),
        }
    }

    /// Proposes to leave, as often as necessary. Returns once there is nobody to take the data.
    async fn leave_while_another_stays(&self, me: NodeNumber) -> Result<()> {
        let window = self.env.deadline(CLOSING_WINDOW);
        let (mut closing, mut staying, mut silence) = (BTreeSet::new(), None, None);
        loop {
            let topology = self.topology.current().ok_or_else(no_cluster)?;
            let others = topology.staying_members().into_iter().map(|member| member.number);
            let others: BTreeSet<_> = others.filter(|node| *node != me).collect();
            // During the window, any of the others may begin to close. Later, one that stays is enough.
            let is_asked = |node: &NodeNumber| {
                !self.peers.is_down(*node) && staying.is_none_or(|one| one == *node || !window.passed())
            };
            let mut reports = self.ask(others.iter().copied().filter(is_asked), &topology).await;
            reports.remove(&me);
            closing.retain(|node| !reports.contains_key(node));
            closing.extend(reports.iter().filter(|(_, report)| report.closing).map(|(node, _)| *node));
            staying = reports.keys().copied().find(|node| !closing.contains(node));
            silence = staying.is_none().then(|| silence.unwrap_or_else(|| self.env.deadline(SILENCE_MAX)));
            match silence {
                _ if others.is_empty() && (window.passed() || topology.members.len() == 1) => return Ok(()),
                _ if !window.passed() => {}
                Some(silence) if silence.passed() || others.is_subset(&closing) => return Ok(()),
                Some(_) => {}
                None => {
                    self.topology.standing.begin_leave();
                    let deadline = self.env.deadline(self.settings.timeout());
                    match self.agreement.propose(&TopologyChange::Leave(self.id.clone()), deadline).await {
                        // A member that is down may return, or be removed.
                        Err(error) if !error.retryable() => return Err(error),
                        _ => {}
                    }
                }
            }
            self.env.sleep(CLOSING_INTERVAL).await;
        }
    }

    /// Removes ephemeral members that stay away, while this node is a voter. Runs until the node closes.
    pub(crate) async fn run(self: Arc<Self>) {
        let after = Duration::from_millis(self.settings.remove_after_ms);
        while !self.gate.is_closed() {
            self.env.sleep(REMOVAL_INTERVAL).await;
            // If this fails, the next process only removes later.
            let _stored = self.topology.store_missed();
            for (node, _) in self.topology.missed().into_iter().filter(|(_, time)| *time >= after) {
                let Some(topology) = self.topology.current() else { continue };
                let is_voter = self.topology.number().is_some_and(|me| topology.voters.contains(&me));
                let member = topology.members.get(&node).filter(|member| member.ephemeral);
                if let Some(member) = member.filter(|_| is_voter && !topology.is_removed(node)) {
                    self.remove_if_safe(member, &topology, after).await;
                }
            }
        }
    }

    async fn remove_if_safe(&self, member: &Member, topology: &Topology, after: Duration) {
        let reports = self.ask(topology.members.keys().copied(), topology).await;
        let misses = |voter: &&NodeNumber| {
            reports
                .get(voter)
                .and_then(|report| report.missed.get(&member.number))
                .is_some_and(|time| *time >= after)
        };
        if reports.contains_key(&member.number)
            || topology.voters.iter().filter(misses).count() < majority(topology.voters.len())
            || !MovePlanner::new(topology, &reports).lost_without(member.number, true).is_empty()
        {
            return;
        }
        let removal = TopologyChange::RemoveAt(member.id.clone(), topology.epoch);
        // If this fails, or the topology has changed, the next round checks again.
        let next = self.agreement.propose(&removal, self.env.deadline(self.settings.timeout())).await;
        if next.is_ok_and(|next| next.is_removed(member.number) || next.is_former(member.number)) {
            tracing::warn!(member = member.id, "removed an ephemeral member that was missed for {after:?}");
        }
    }

    /// Checks whether any one other member may stop now. Asks all of them, because gossip notices a death late.
    ///
    /// # Errors
    /// `QuorumUnavailable` with the reason why not.
    pub(crate) async fn check_redundancy(&self) -> Result<()> {
        let _turn = self.checking.lock().await;
        let topology = self.topology.current().ok_or_else(no_cluster)?;
        if topology.member_with_id(&self.id).is_none() {
            return Err(unavailable("this node is no longer a member"));
        }
        let name = |node: NodeNumber| {
            format!("{} (n{node})", topology.members.get(&node).map_or("", |member| member.id.as_str()))
        };
        let silent =
            |node| unavailable(format!("{} does not answer, and has not been removed yet", name(node)));
        if let Some(node) = self.topology.missed().into_keys().find(|node| !topology.is_removed(*node)) {
            return Err(silent(node));
        }
        if topology.is_moving() {
            return Err(unavailable(format!("{} partitions still have to move", topology.moving())));
        }
        if topology.with_seats_taken(&|_| true).is_some() {
            return Err(unavailable("the cluster has not chosen all of its voters yet"));
        }
        let reports = self.ask(topology.members.keys().copied(), &topology).await;
        for node in topology.members.keys() {
            let Report { epoch, incomplete, recovering, closing, .. } =
                reports.get(node).ok_or_else(|| silent(*node))?;
            let obstacle = match () {
                () if *closing => "is closing",
                () if *epoch != topology.epoch => "has another topology",
                () if !incomplete.is_empty() || !recovering.is_empty() => "has incomplete replicas",
                () => continue,
            };
            return Err(unavailable(format!("{} {obstacle}", name(*node))));
        }
        Ok(())
    }
}
