//! Finds out whether an ephemeral member is ready, and ends its probation.

use std::sync::Arc;

use std::time::Duration;

use tokio::time::Instant;

use super::Departures;
use crate::archive::ArchiveStatus;
use crate::life::SharedLife;
use crate::lifecycle::NodeContext;
use crate::topology::{Joining, NodeTopology};
use ringkeep_base::sync::Mutex;
use ringkeep_base::{Env, Error, ErrorKind, NodeNumber, Result};
use ringkeep_life::{Event, Life, Phase};
use ringkeep_peers::TopologySource;
use ringkeep_ring::moves::Reports;
use ringkeep_ring::{COPIES_MIN, Member, MovePlanner, Topology, majority};
use ringkeep_storage::Engine;

/// The speed of a handover that is assumed unless this node has measured a slower copy, in bytes per second.
const BYTES_PER_SECOND: u64 = 20_000_000;
/// The speed of a smaller copy says little, because elections take most of its time.
const MEASURED_BYTES_MIN: u64 = 100_000_000;

/// The readiness and the probation of this node.
pub(crate) struct Arrival {
    env: Env,
    life: Arc<SharedLife>,
    engine: Arc<dyn Engine>,
    topology: Arc<NodeTopology>,
    joining: Arc<Joining>,
    departures: Arc<Departures>,

    archive_status: Arc<ArchiveStatus>,
    /// Why the last check has found this node not ready.
    obstacle: Mutex<String>,
    progress: Mutex<Progress>,
    /// Lets one caller at a time ask all members.
    checking: tokio::sync::Mutex<()>,
}

/// The speed of the moves that this node waits for.
#[derive(Default)]
struct Progress {
    /// The most partitions that were pending, and when.
    peak: Option<(u64, Instant)>,
    bytes_per_second: Option<u64>,
}

impl Progress {
    /// Notes how many partitions are pending, and describes what is left.
    fn describe(&mut self, pending: u64, partition_bytes: u64, now: Instant) -> String {
        let (most, began) = self
            .peak
            .filter(|(most, _)| *most >= pending)
            .unwrap_or((pending, now));
        self.peak = Some((most, began));
        let done = most - pending;
        let elapsed_ms = u64::try_from((now - began).as_millis()).unwrap_or(u64::MAX);
        let done_bytes = done.saturating_mul(partition_bytes);
        if done_bytes >= MEASURED_BYTES_MIN {
            self.bytes_per_second = Some(done_bytes.saturating_mul(1_000) / elapsed_ms.max(1));
        }
        let bytes = pending.saturating_mul(partition_bytes);
        let seconds = elapsed_ms.saturating_mul(pending).checked_div(done * 1_000);
        format!(
            "{pending} partitions still have to move: about {} MB and {} s are left",
            bytes.div_ceil(1_000_000),
            seconds.unwrap_or(bytes / BYTES_PER_SECOND) + 1
        )
    }
}

fn unready(text: impl Into<String>) -> Error {
    Error::new(ErrorKind::QuorumUnavailable, text.into())
}

impl Arrival {
    pub(crate) fn new(
        context: &NodeContext,
        topology: &Arc<NodeTopology>,
        joining: &Arc<Joining>,
        departures: &Arc<Departures>,
    ) -> Arc<Self> {
        Arc::new(Self {
            env: context.env.clone(),
            life: Arc::clone(&context.life),
            engine: Arc::clone(&context.engine),
            topology: Arc::clone(topology),
            joining: Arc::clone(joining),
            departures: Arc::clone(departures),

            archive_status: Arc::clone(&context.archive_status),
            obstacle: Mutex::new("it has not heard from all members yet".to_owned()),
            progress: Mutex::default(),
            checking: tokio::sync::Mutex::default(),
        })
    }

    /// Asks the voters once. They refuse a former member, which then joins again.
    pub(crate) async fn confirm_membership(&self) {
        let Ok((topology, reports)) = self.departures.ask_all().await else {
            return;
        };
        let answers = topology
            .voters
            .iter()
            .filter(|voter| reports.contains_key(voter));
        if answers.count() >= majority(topology.voters.len()) {
            self.life.tell(Event::Confirmed);
        }
    }

    /// Proposes the promotion of this node.
    pub(crate) async fn propose_promotion(&self) {
        if let Some(me) = self.topology.number() {
            let was_ready = self.life.phase().was_ready();
            let _promoted = self
                .departures
                .turn_over(|planner| planner.after_probation(me, was_ready))
                .await;
        }
    }

    /// Why this node is not ready.
    pub(crate) fn obstacle(&self) -> String {
        self.obstacle.lock().clone()
    }

    /// Checks what `from_env` waits for. A new process needs a member, so a node that has left joins again.
    ///
    /// # Errors
    /// `QuorumUnavailable` while it has to wait, `InvalidArgument` if that is of no use.
    pub(crate) fn check_was_ready(&self) -> Result<()> {
        let standing = &self.topology.standing;
        let phase = self.life.phase();
        if phase == Phase::Left {
            self.life.tell(Event::Removed);
        }
        let is_departing = self.topology.current().is_some_and(|topology| {
            self.topology
                .number()
                .is_some_and(|me| topology.departing.contains_key(&me))
        });
        if standing.is_closing() || phase == Phase::Left || is_departing {
            return Err(unready(
                "this node is leaving the cluster, and joins it again afterwards",
            ));
        }
        if phase.was_ready() {
            return Ok(());
        }
        self.joining.check_listed()?;
        Err(unready("this node has not been ready yet"))
    }

    /// An estimate of the time that this node needs to hand over its data.
    pub(crate) fn handover_time(&self) -> Duration {
        let measured = self.progress.lock().bytes_per_second;
        let bytes_per_second =
            measured.map_or(BYTES_PER_SECOND, |speed| speed.min(BYTES_PER_SECOND));
        let copy_ms =
            self.engine.stats().stored_bytes().saturating_mul(1_000) / bytes_per_second.max(1);
        super::departures::CLOSING_WINDOW + Duration::from_millis(copy_ms)
    }

    /// Checks whether any one other member may stop now. Asks all of them, because gossip notices a death late.
    /// This is also where the node gets ready.
    ///
    /// # Errors
    /// `QuorumUnavailable` with the reason why not.
    pub(crate) async fn check_redundancy(&self) -> Result<()> {
        let checked = self.check_all().await;
        checked.inspect_err(|error| error.message().clone_into(&mut self.obstacle.lock()))
    }

    async fn check_all(&self) -> Result<()> {
        if self
            .topology
            .current()
            .is_some_and(|known| known.loads().is_loading_any())
        {
            return Err(self.archive_status.load_obstacle());
        }
        let _turn = self.checking.lock().await;
        let (topology, reports) = self.departures.ask_all().await?;
        let me = self
            .topology
            .number()
            .filter(|me| topology.members.contains_key(me));
        let me = me.ok_or_else(|| unready("this node is no longer a member"))?;
        self.check_copies(me, &topology, &reports)?;
        check_members(me, &topology, &reports)?;
        let awaits_probation = topology.membership().full_members().len()
            < topology
                .membership()
                .staying_members()
                .len()
                .min(COPIES_MIN);
        // A single member would stop with a second owner that crashes. So that one's application runs first.
        let awaits_third = topology.membership().lacks_third_member()
            && !self.life.look(Life::has_outwaited_probation);
        if !awaits_probation || !awaits_third {
            self.life.tell(Event::Ready);
        }
        if awaits_probation {
            return Err(unready(
                "the cluster needs a new member that is still a learner (probation_ms)",
            ));
        }
        Ok(())
    }

    fn check_copies(&self, me: NodeNumber, topology: &Topology, reports: &Reports) -> Result<()> {
        let missed = self.topology.missed();
        let faulty = self.topology.faulty_disks();
        for Member { id, number, .. } in topology.membership().full_members() {
            let obstacle = if faulty.contains(number) {
                "has a faulty disk"
            } else if missed.contains_key(number) || !reports.contains_key(number) {
                "does not answer"
            } else {
                continue;
            };
            return Err(unready(format!(
                "{id} (n{number}) {obstacle}, and has not been replaced yet: see \"ringkeep status\""
            )));
        }
        let pending = MovePlanner::new(topology, reports).pending(me) as u64;
        if pending > 0 {
            let bytes = partition_bytes(topology, reports);
            return Err(unready(self.progress.lock().describe(
                pending,
                bytes,
                self.env.now(),
            )));
        }
        self.progress.lock().peak = None;
        if topology.with_seats_taken(&|_| true).is_some() {
            return Err(unready("the cluster has not chosen all of its voters yet"));
        }
        Ok(())
    }
}

/// Checks this node and the members that own data.
fn check_members(me: NodeNumber, topology: &Topology, reports: &Reports) -> Result<()> {
    for member in topology
        .members
        .values()
        .filter(|member| !member.is_learner || member.number == me)
    {
        let obstacle = match reports.get(&member.number) {
            _ if topology.departing.contains_key(&member.number) => "is leaving",
            None => "does not answer",
            Some(report) if report.closing => "is closing",
            Some(report) if report.epoch != topology.epoch => "has another topology",
            Some(report) if !report.incomplete.is_empty() || !report.recovering.is_empty() => {
                "has incomplete replicas"
            }
            Some(_) => continue,
        };
        return Err(unready(format!(
            "{} (n{}) {obstacle}",
            member.id, member.number
        )));
    }
    Ok(())
}

/// The average size of a partition, according to the oldest member that has some.
fn partition_bytes(topology: &Topology, reports: &Reports) -> u64 {
    let mut sizes = reports.iter().filter_map(|(node, report)| {
        report
            .stored_bytes
            .checked_div(topology.move_plan().held_by(*node) as u64)
    });
    sizes.next().unwrap_or(0)
}
