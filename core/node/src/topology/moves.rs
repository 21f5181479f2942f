//! Drives partition moves. One voter asks the members for their progress, computes the next stages and
//! proposes them. All state is in the topology, so another voter can take over at any time. Concurrent
//! drivers are safe, because each step is valid only for the epoch that it was computed from.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{Agreement, NodeTopology};
use crate::lifecycle::{NodeContext, ShutdownGate};
use ringkeep_base::Backoff;
use ringkeep_base::env::Env;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{Epoch, NodeNumber, PartitionId};
use ringkeep_membership::MemberState;
use ringkeep_membership::chain::TopologyChange;
use ringkeep_peers::{Peers, TopologySource, no_cluster};
use ringkeep_ring::MovePlanner;
use ringkeep_ring::Topology;
use ringkeep_ring::moves::Reports;
use ringkeep_wire::control::{self, Kind};

/// Pauses after a step of the moves. They begin short, because small partitions are copied at once.
const BACKOFF: Backoff = Backoff::from_ms(5, 50);
/// Polling interval while partitions move.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Minimum time between steps while other partitions are still being copied, or while any member has requests.
/// Each step costs every voter several disk syncs, which delay other writes.
const STEP_INTERVAL_MIN: Duration = Duration::from_secs(2);
/// The same while an ephemeral member leaves. It may be killed at any moment.
const HANDOVER_STEP_INTERVAL: Duration = Duration::from_millis(250);
/// Polling interval of a voter that has taken over from the first one, and during a probation.
const SLOW_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Polling interval while nothing moves.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time limit for progress reports. Slower members are asked again in the next round.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);
/// Time without progress after which the next voter also drives the moves. The current driver may be cut off
/// from some members.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long partitions wait for a member that went down while copying them. Members that only restart get
/// this time. After it, the partitions return to their present owners.
const RESTART_GRACE: Duration = Duration::from_secs(30);

/// Members that are down and delay moves, each with the start of the wait.
#[derive(Default)]
struct Awaited(BTreeMap<NodeNumber, Instant>);

impl Awaited {
    /// Notes which members delay moves now, and returns the partitions that have waited too long.
    fn overdue_partitions(
        &mut self,
        held_up: BTreeMap<NodeNumber, BTreeSet<PartitionId>>,
        now: Instant,
    ) -> BTreeSet<PartitionId> {
        self.0.retain(|node, _| held_up.contains_key(node));
        let mut overdue = BTreeSet::new();
        for (node, partitions) in held_up {
            let since = *self.0.entry(node).or_insert(now);
            if now.saturating_duration_since(since) >= RESTART_GRACE {
                overdue.extend(partitions);
            }
        }
        overdue
    }
}

/// Whether the members or their moves have changed. Other epochs, as for buckets, say nothing about the driver.
fn has_progressed(before: &Topology, now: &Topology) -> bool {
    before.epoch != now.epoch
        && (before.members != now.members
            || before.departing != now.departing
            || before.moves != now.moves
            || before.move_plan().moving() != now.move_plan().moving())
}

/// Drives the moves.
pub(crate) struct Moves {
    env: Env,
    /// Time limit for a proposal.
    timeout: Duration,
    peers: Arc<Peers>,
    topology: Arc<NodeTopology>,
    agreement: Arc<Agreement>,
    gate: Arc<ShutdownGate>,
}

impl Moves {
    pub(crate) fn new(
        context: &NodeContext,
        topology: &Arc<NodeTopology>,
        agreement: &Arc<Agreement>,
        gate: &Arc<ShutdownGate>,
    ) -> Arc<Self> {
        Arc::new(Self {
            env: context.env.clone(),
            timeout: context.settings.timeout(),
            peers: Arc::clone(&context.peers),
            topology: Arc::clone(topology),
            agreement: Arc::clone(agreement),
            gate: Arc::clone(gate),
        })
    }

    /// Drives the moves while it is this node's turn. Runs until the node closes.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut proposed = self.env.now();
        let mut seen: Option<Arc<Topology>> = None;
        let mut seen_at = self.env.now();
        let mut awaited = Awaited::default();
        let mut backoff = BACKOFF;
        while !self.gate.is_closed() {
            let (Some(topology), false) =
                (self.topology.current(), self.topology.standing.has_left())
            else {
                self.env.sleep(IDLE_POLL_INTERVAL).await;
                continue;
            };
            // Starts the clock for members that have just gone missing.
            self.topology.missed();
            let before = seen.replace(Arc::clone(&topology));
            if before.is_none_or(|before| has_progressed(&before, &topology)) {
                seen_at = self.env.now();
            }
            let turn = self.turn(&topology);
            if turn == Some(0)
                && topology
                    .with_seats_taken(&|node| self.is_up(node))
                    .is_some()
            {
                self.fill_seats(&topology).await;
            }
            // Each voter waits one `STALL_TIMEOUT` for every working voter before it, so the first does not wait.
            let stalled_for = self.env.now().saturating_duration_since(seen_at);
            if !topology.move_plan().is_moving()
                || turn.is_none_or(|turn| stalled_for < STALL_TIMEOUT * turn)
            {
                self.pause(&topology, IDLE_POLL_INTERVAL).await;
                continue;
            }
            let reports = self.ask_moves(&topology).await;
            let planner = MovePlanner::new(&topology, &reports);
            let mut advance = planner.advance();
            advance.abandon = planner.unservable();
            advance
                .abandon
                .extend(awaited.overdue_partitions(planner.held_up(), self.env.now()));
            let is_due = topology.move_plan().is_whole(&advance) && !planner.is_paced();
            let interval = if topology.membership().has_handover() {
                HANDOVER_STEP_INTERVAL
            } else {
                STEP_INTERVAL_MIN
            };
            let is_recent = self.env.now().saturating_duration_since(proposed) < interval;
            // A step that is not urgent waits, so that more partitions share its epoch.
            let gathers = is_recent && !is_due && advance.abandon.is_empty();
            if advance.is_empty() || gathers {
                let pause = backoff.pause();
                let is_held = topology
                    .moves
                    .keys()
                    .any(|partition| topology.learners().delay_move(*partition));
                self.pause(
                    &topology,
                    if turn == Some(0) && !is_held {
                        pause
                    } else {
                        SLOW_POLL_INTERVAL
                    },
                )
                .await;
                continue;
            }
            let step = topology.next().with_advance(&advance);
            proposed = self.env.now();
            backoff = BACKOFF;
            let deadline = self.env.deadline(self.timeout);
            match self
                .agreement
                .propose(&TopologyChange::Advance(advance), deadline)
                .await
            {
                // A voter that took over continues until another one makes progress.
                Ok(next)
                    if step.is_some_and(|step| {
                        (step.epoch, &step.moves) == (next.epoch, &next.moves)
                    }) =>
                {
                    seen = Some(next);
                }
                Ok(_) => {}
                // No majority of the voters is reachable. Moves wait, and data is served as before.
                Err(_) => self.env.sleep(IDLE_POLL_INTERVAL).await,
            }
        }
    }

    /// Waits for this time, or until there is a newer topology.
    async fn pause(&self, topology: &Topology, time: Duration) {
        let _changed = self
            .env
            .deadline(time)
            .limit(self.topology.newer_than(topology.epoch))
            .await;
    }

    /// A member that this process has never heard may be one whose vote `recover` has taken.
    fn is_up(&self, node: NodeNumber) -> bool {
        self.peers.is_healthy(node) && self.topology.member_state(node) == MemberState::Up
    }

    /// Adds voters to empty seats once enough members are up.
    async fn fill_seats(&self, topology: &Topology) {
        let up = topology
            .members
            .keys()
            .copied()
            .filter(|node| self.is_up(*node))
            .collect();
        let deadline = self.env.deadline(self.timeout);
        // Without a majority the voters stay the same. The next poll tries again.
        let _agreed = self
            .agreement
            .propose(&TopologyChange::Vote(up), deadline)
            .await;
    }

    /// Waits until this node is no longer a member. Calls `look` with each topology on the way.
    pub(crate) async fn left(&self, look: &(dyn Fn(&Topology) + Send + Sync)) -> Result<()> {
        while !self.gate.is_closed() {
            let topology = self.topology.current().ok_or_else(no_cluster)?;
            if self.topology.standing.has_left() {
                return Ok(());
            }
            look(&topology);
            let deadline = self.env.deadline(Duration::from_secs(1));
            self.env.sleep(POLL_INTERVAL).await;
            // A node that has handed over everything may not hear of the final epoch, so it asks.
            if !self
                .topology
                .number()
                .is_some_and(|number| topology.move_plan().lists(number))
            {
                let next = Epoch {
                    number: topology.epoch.number + 1,
                    ..topology.epoch
                };
                let _fetched = self.topology.refresh(next, deadline).await;
            }
        }
        match self.gate.fenced() {
            // The other members removed this node before it heard of it.
            Some(error)
                if error.kind() == ErrorKind::Closed || error.kind() == ErrorKind::Locked =>
            {
                Ok(())
            }
            _ => Err(Error::new(
                ErrorKind::Closed,
                "the store was closed: open it again",
            )),
        }
    }

    /// The number of working voters before this one; 0 drives the moves. `None` if this node is no voter.
    fn turn(&self, topology: &Topology) -> Option<u32> {
        let me = self.topology.number()?;
        let before = topology.voters.iter().take_while(|voter| **voter != me);
        let healthy = before
            .clone()
            .filter(|voter| self.peers.is_working(**voter))
            .count();
        (before.count() < topology.voters.len()).then(|| u32::try_from(healthy).unwrap_or(u32::MAX))
    }

    /// Asks the members that take part in the moves for their progress, unless they are down. Members that answer
    /// too late are left out.
    async fn ask_moves(&self, topology: &Topology) -> Reports {
        let is_asked =
            |node: &NodeNumber| !topology.is_removed(*node) && !self.peers.is_down(*node);
        let asked: Vec<NodeNumber> = topology
            .move_plan()
            .members_in_moves()
            .into_iter()
            .filter(is_asked)
            .collect();
        self.agreement
            .reach_working(
                asked.into_iter(),
                topology.epoch,
                self.env.deadline(REPORT_TIMEOUT),
            )
            .await
    }

    /// Answers a driver, after catching up with the driver's epoch.
    pub(crate) async fn answer(&self, ask: control::AskMoves) -> Result<Kind> {
        self.topology.catch_up(ask.epoch).await;
        Ok(Kind::MovesReply(self.agreement.report()))
    }
}
