//! The first seconds of an ephemeral member: it joins, copies its share, gets ready, and serves its probation.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::{Departures, notice};
use crate::archive::ArchiveStatus;
use crate::lifecycle::{NodeContext, ShutdownGate};
use crate::topology::{Joining, NodeTopology};
use ringkeep_base::sync::Mutex;
use ringkeep_base::{Env, Error, ErrorKind, NodeNumber, Result, Settings};
use ringkeep_peers::TopologySource;
use ringkeep_ring::moves::Reports;
use ringkeep_ring::{COPIES_MIN, MovePlanner, Topology, majority};
use ringkeep_storage::key::meta_key;
use ringkeep_storage::{Batch, Engine};

/// Exists once this member has been ready.
const READY: &str = "node/ready";
/// Pause between two checks, each of which asks all members.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How often a node logs what it waits for.
const NOTICE_INTERVAL: Duration = Duration::from_secs(5);
/// An obstacle that is logged more often than this deserves a warning.
const USUAL_REPEATS: u32 = 4;
/// How long a member that was ready before tries to find out whether it has been removed since.
const CONFIRMATION_TIME: Duration = Duration::from_secs(5);
/// The speed of a handover that is assumed unless this node has measured a slower copy, in bytes per second.
const BYTES_PER_SECOND: u64 = 20_000_000;
/// The speed of a smaller copy says little, because elections take most of its time.
const MEASURED_BYTES_MIN: u64 = 100_000_000;

/// The readiness and the probation of this node.
pub(crate) struct Arrival {
    env: Env,
    settings: Arc<Settings>,
    engine: Arc<dyn Engine>,
    topology: Arc<NodeTopology>,
    joining: Arc<Joining>,
    departures: Arc<Departures>,
    gate: Arc<ShutdownGate>,
    archive_status: Arc<ArchiveStatus>,
    was_ready: AtomicBool,
    /// When this process began to run the node, or when the node got ready, because its application starts only then.
    probation_since: Mutex<Instant>,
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

/// Logs what this node waits for.
#[derive(Default)]
struct Notices {
    last: String,
    repeats: u32,
}

impl Notices {
    /// An obstacle that stays the same becomes a warning, with pauses that double.
    fn log(&mut self, obstacle: &str) {
        let text = format!("this replica is not ready yet: {obstacle}");
        self.repeats = if text == self.last {
            self.repeats + 1
        } else {
            0
        };
        if self.repeats < USUAL_REPEATS {
            notice::info(&text);
        } else if self.repeats.is_power_of_two() {
            notice::warn(&text);
        }
        self.last = text;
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
        gate: &Arc<ShutdownGate>,
    ) -> Arc<Self> {
        Arc::new(Self {
            env: context.env.clone(),
            settings: Arc::clone(&context.settings),
            engine: Arc::clone(&context.engine),
            topology: Arc::clone(topology),
            joining: Arc::clone(joining),
            departures: Arc::clone(departures),
            gate: Arc::clone(gate),
            archive_status: Arc::clone(&context.archive_status),
            // A node without a port has nobody to wait for.
            was_ready: AtomicBool::new(context.settings.listen.is_none()),
            probation_since: Mutex::new(context.env.now()),
            progress: Mutex::default(),
            checking: tokio::sync::Mutex::default(),
        })
    }

    /// Runs until this node has been ready and its probation is over.
    pub(crate) async fn run(self: Arc<Self>) {
        if self
            .engine
            .get(&meta_key(READY))
            .is_ok_and(|found| found.is_some())
        {
            let _confirmed = self
                .env
                .deadline(CONFIRMATION_TIME)
                .limit(self.confirm_membership())
                .await;
            self.was_ready
                .store(!self.gate.is_closed(), Ordering::Release);
        }
        let probation = Duration::from_millis(self.settings.probation_ms);
        let mut next_notice = self.env.deadline(NOTICE_INTERVAL);
        let mut notices = Notices::default();
        while !self.gate.is_closed() && !self.topology.standing.has_left() {
            if self.topology.number().is_some()
                && !self.was_ready()
                && let Err(obstacle) = self.check_redundancy().await
                && next_notice.passed()
                && !self.was_ready()
            {
                notices.log(obstacle.message());
                next_notice = self.env.deadline(NOTICE_INTERVAL);
            }
            // In this order, because getting ready starts the probation again.
            let was_ready = self.was_ready();
            let served = self
                .env
                .now()
                .saturating_duration_since(*self.probation_since.lock());
            match self.newcomer() {
                Some(me) if served >= probation => {
                    // If this fails, the next round tries again.
                    let _promoted = self
                        .departures
                        .turn_over(|planner| planner.after_probation(me, was_ready))
                        .await;
                }
                None if was_ready => return,
                _ => {}
            }
            self.env.sleep(CHECK_INTERVAL).await;
        }
    }

    /// Waits until most voters have answered. They refuse a former member, which then joins again.
    async fn confirm_membership(&self) {
        while let Ok((topology, reports)) = self.departures.ask_all().await {
            let answers = topology
                .voters
                .iter()
                .filter(|voter| reports.contains_key(voter))
                .count();
            if answers >= majority(topology.voters.len()) {
                return;
            }
            self.env.sleep(CHECK_INTERVAL).await;
        }
    }

    /// This node's number, if it is on probation.
    fn newcomer(&self) -> Option<NodeNumber> {
        let topology = self.topology.current()?;
        self.topology
            .number()
            .filter(|me| topology.is_on_probation(*me))
    }

    fn note_ready(&self) {
        let mut since = self.probation_since.lock();
        if !self.was_ready.swap(true, Ordering::AcqRel) {
            *since = self.env.now();
            let mut batch = Batch::new();
            batch.put(meta_key(READY), Bytes::from_static(b"1"));
            // Without the entry, the next process only waits longer.
            let _stored = self.engine.apply(batch);
        }
    }

    /// Whether this directory has been ready since it has joined.
    pub(crate) fn was_ready(&self) -> bool {
        self.was_ready.load(Ordering::Acquire)
    }

    /// Checks what `from_env` waits for. A new process needs a member, so a node that has left joins again.
    ///
    /// # Errors
    /// `QuorumUnavailable` while it has to wait, `InvalidArgument` if that is of no use.
    pub(crate) fn check_was_ready(&self) -> Result<()> {
        let standing = &self.topology.standing;
        if standing.has_left() && !self.gate.is_closed() {
            self.gate.supersede();
        }
        let is_departing = self.topology.current().is_some_and(|topology| {
            self.topology
                .number()
                .is_some_and(|me| topology.departing.contains_key(&me))
        });
        if standing.is_closing() || standing.has_left() || is_departing {
            return Err(unready(
                "this node is leaving the cluster, and joins it again afterwards",
            ));
        }
        if self.was_ready() {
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
    /// This is also where the node gets ready (`note_ready`).
    ///
    /// # Errors
    /// `QuorumUnavailable` with the reason why not.
    pub(crate) async fn check_redundancy(&self) -> Result<()> {
        if self.topology.is_opening() {
            return Err(self.archive_status.opening_obstacle());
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
        let awaits_probation =
            topology.proven_members().len() < topology.staying_members().len().min(COPIES_MIN);
        // A single member would stop with a second owner that crashes. So that one's application runs first.
        if !awaits_probation || !topology.lacks_third_member() {
            self.note_ready();
        }
        if awaits_probation {
            return Err(unready(
                "the cluster needs a new member that is still on probation (probation_ms)",
            ));
        }
        Ok(())
    }

    fn check_copies(&self, me: NodeNumber, topology: &Topology, reports: &Reports) -> Result<()> {
        let missed = self.topology.missed();
        for member in topology.proven_members() {
            if missed.contains_key(&member.number) || !reports.contains_key(&member.number) {
                return Err(unready(format!(
                    "{} (n{}) does not answer, and has not been replaced yet: see \"ringkeep status\"",
                    member.id, member.number
                )));
            }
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
        .filter(|member| !member.on_probation || member.number == me)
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
            .checked_div(topology.held_by(*node) as u64)
    });
    sizes.next().unwrap_or(0)
}
