//! The loop that tells the state machine what the node sees, and runs its actions. It decides nothing itself.

use std::mem::{Discriminant, discriminant};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::discard::empty_caches;
use super::observe::{head_event, probe, view};
use super::{Incarnation, Incarnations, marks};
use crate::archive::{Check, HeadWriter, is_permanent};
use crate::notice;
use crate::topology::REMOVED_REMEDY;
use crate::{NodeCore, archive};
use ringkeep_archive::Head;
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::{Error, Result};
use ringkeep_life::{Action, Directory, Event, Phase, Unsaved};
use ringkeep_membership::chain::TopologyChange;
use ringkeep_peers::{TopologySource, current};

/// The longest pause between two ticks.
const TICK: Duration = Duration::from_millis(250);
/// How long a member that starts waits for the head. It serves without it, because the archive may be unreachable.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a node logs what it waits for.
const NOTICE_INTERVAL: Duration = Duration::from_secs(5);
/// A wait that is logged more often than this deserves a warning.
const USUAL_REPEATS: u32 = 4;
/// How often a node looks after the writes that it has set aside in its directory.
const KEPT_INTERVAL: Duration = Duration::from_secs(10);
/// Pause after an action has failed, and after it has failed in a way that needs an operator.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
const LONG_RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The actions that run, at most one of each kind.
#[derive(Default)]
struct Running {
    kinds: Vec<Discriminant<Action>>,
    tasks: FuturesUnordered<BoxFuture<'static, Discriminant<Action>>>,
}

/// Logs what a node waits for.
struct Notices {
    due: Deadline,
    last: String,
    repeats: u32,
}

/// Drives the life of a node until it closes.
pub(super) async fn run(incarnations: Arc<Incarnations>) {
    let host = &incarnations.host;
    let life = &host.life;
    let tick = if life.config.has_archive {
        TICK.min(life.config.times.renewal / 2)
    } else {
        TICK
    };
    let mut running = Running::default();
    let mut next_tick = host.env.deadline(tick);
    let mut notices = Notices {
        due: host.env.deadline(NOTICE_INTERVAL),
        last: String::new(),
        repeats: 0,
    };
    loop {
        let core = incarnations.current();
        notice_end(&core);
        if next_tick.passed() {
            look(&core);
            notices.log(&core);
            next_tick = host.env.deadline(tick);
        }
        while let Some(action) = life.next_action() {
            if matches!(action, Action::Resume | Action::Retire | Action::Erase(_)) {
                running = Running::default();
                incarnations.relaunch(&action).await;
            } else {
                running.start(&incarnations, action);
            }
        }
        tokio::select! {
            biased;
            Some(kind) = running.tasks.next() => running.kinds.retain(|other| *other != kind),
            () = life.pause(next_tick.remaining()) => {}
        }
    }
}

/// Uploads the writes that a node has set aside in its directory, or notices that an operator has deleted them.
pub(super) async fn tend_kept(incarnations: Arc<Incarnations>) {
    let host = &incarnations.host;
    let mut may_have_some = host.set_aside.may_have_inherited();
    loop {
        if may_have_some || host.set_aside.note().is_some() {
            may_have_some = host.set_aside.upload_kept().await.unwrap_or(true);
        }
        host.env.sleep(KEPT_INTERVAL).await;
    }
}

/// Tells the machine about a new incarnation. A member first reads the head: it may have to stop before it has served.
///
/// # Errors
/// `InvalidArgument` if the cluster has gone on without a member that cannot join again by itself.
pub(crate) async fn begin(core: &Arc<NodeCore>) -> Result<()> {
    let engine = core.engine.as_ref();
    let view = view(core);
    let directory = match (&core.incarnation, &view) {
        (Incarnation::Applicant(former), _) => Directory::Former(former.clone()),
        (_, None) => Directory::Empty,
        (_, Some(_)) if marks::has(engine, marks::READY) => Directory::Ready,
        (_, Some(_)) => Directory::Unready,
    };
    core.life.tell(Event::Launched {
        id: core.identity.id.clone(),
        start: core.identity.start,
        directory,
        worked_ms: marks::worked_ms(engine),
    });
    if view.is_none_or(|view| view.is_new) {
        return Ok(());
    }
    if let Some(archive) = core.archive_status.archive()
        && let Ok(Ok(Some(head))) = core
            .env
            .deadline(FIRST_READ_TIMEOUT)
            .limit(archive.read_head())
            .await
    {
        tell_head(core, Ok(Some(head)));
    }
    match core.life.phase() {
        Phase::Stopped => return Err(overtaken()),
        Phase::Resuming => {}
        _ => core.gate.suspend(),
    }
    Ok(())
}

/// Tells the machine what the node sees now, and lets it decide.
pub(crate) fn look(core: &NodeCore) {
    observe(core);
    core.life.tell(Event::Tick);
}

fn observe(core: &NodeCore) {
    if let Some(view) = view(core) {
        core.life.tell(Event::Observed(view));
    }
}

fn tell_head(core: &NodeCore, read: Result<Option<Arc<Head>>>) {
    observe(core);
    let refusal = match &read {
        Ok(head) => head
            .as_ref()
            .and_then(|head| archive::check_inheritable(core, head).err()),
        Err(error) => Some(error.clone()),
    };
    core.archive_status.note_read(refusal);
    let Ok(head) = read else {
        core.life.tell(Event::HeadFailed);
        return;
    };
    let is_own = |head: &&Arc<Head>| {
        core.topology
            .current()
            .is_some_and(|known| known.cluster == head.roster.cluster)
    };
    if let Some(head) = head.as_ref().filter(is_own) {
        core.archive_status.begin_with(head);
    }
    core.life.tell(head_event(core, head.as_deref()));
}

fn overtaken() -> Error {
    Error::invalid(format!(
        "the cluster has gone on without this node, or another one has taken over its archive: {REMOVED_REMEDY}"
    ))
}

impl Running {
    fn start(&mut self, incarnations: &Arc<Incarnations>, action: Action) {
        let kind = discriminant(&action);
        if self.kinds.contains(&kind) {
            return;
        }
        let core = incarnations.current();
        let incarnations = Arc::clone(incarnations);
        self.kinds.push(kind);
        self.tasks.push(Box::pin(async move {
            match action {
                Action::ReadHead | Action::Object | Action::Claim(_) => {
                    request_head(&core, action).await;
                }
                Action::SetAside(unsaved) => set_aside(&incarnations, &core, unsaved).await,
                Action::Yield => archive::yield_place(&core).await,
                Action::Stop => core.gate.fence(&overtaken()),
                _ => tokio::select! {
                    biased;
                    () = core.gate.closed() => {}
                    () = Box::pin(act(&core, action)) => {}
                },
            }
            kind
        }));
    }
}

/// These go on while the node closes: a member objects until it has recorded that it has closed.
async fn request_head(core: &Arc<NodeCore>, action: Action) {
    let Some(writer) = HeadWriter::of(core) else {
        return;
    };
    let written = match action {
        Action::Object => writer.resume().await.map(Some),
        Action::Claim(renewal) => writer.claim(&renewal).await,
        _ => writer.archive.read_head().await,
    };
    tell_head(core, written);
}

/// Runs an action that ends when the node stops serving. If it fails, the machine orders it again.
async fn act(core: &Arc<NodeCore>, action: Action) {
    match action {
        Action::Confirm => core.arrival.confirm_membership().await,
        Action::CheckReady => drop(core.arrival.check_redundancy().await),
        Action::NoteReady => marks::set(core.engine.as_ref(), marks::READY),
        Action::NoteWorked(unix_ms) => {
            marks::set_worked_ms(core.engine.as_ref(), unix_ms);
            core.env.sleep(core.life.config.times.renewal).await;
        }
        Action::Promote => core.arrival.propose_promotion().await,
        Action::RemoveSilent => core.departures.remove_silent().await,
        Action::EmptyCaches => drop(empty_caches(core).await),
        Action::ReportLoss if marks::has(core.engine.as_ref(), marks::REGAINED) => {
            drop(report_regained(core).await);
        }
        Action::ReportLoss => drop(report_damage(core).await),
        Action::Waive => {
            // The status names what a waiver waits for.
            let _waived = Box::pin(archive::waive_stranded(core)).await;
            core.env.sleep(RETRY_PAUSE).await;
        }
        _ => {
            let Some(writer) = HeadWriter::of(core) else {
                return;
            };
            let done = act_on_archive(&writer, action).await;
            if let Err(error) = done {
                let pause = if is_permanent(&error) {
                    LONG_RETRY_PAUSE
                } else {
                    RETRY_PAUSE
                };
                core.env.sleep(pause).await;
            }
        }
    }
}

async fn act_on_archive(writer: &HeadWriter, action: Action) -> Result<()> {
    let core = &writer.core;
    let done = match action {
        Action::Probe => {
            if let Some(head) = writer.archive.known_head() {
                core.life
                    .tell(Event::Probed(probe(core, &head.roster).await));
            }
            return Ok(());
        }
        Action::Recover(needed) => Box::pin(writer.recover(&needed)).await,
        Action::TakeOver(needed) => Box::pin(writer.take_over(&needed, Check::Segments)).await,
        Action::ApplyVerdict => Box::pin(writer.apply_verdict()).await,
        Action::Load(replaced) => Box::pin(writer.load(replaced)).await,
        other => unreachable!("{other:?} needs no archive"),
    };
    core.archive_status.note_restore(done.as_ref().err());
    done?;
    // The next step need not wait for the next read.
    observe(core);
    core.life.tell(Event::HeadChanged);
    core.life.tell(Event::Tick);
    Ok(())
}

/// Tries until it succeeds, because the directory may have the only copy.
async fn set_aside(incarnations: &Incarnations, core: &NodeCore, unsaved: Unsaved) {
    let Incarnation::Applicant(former) = &core.incarnation else {
        return;
    };
    let host = &incarnations.host;
    loop {
        let disk = incarnations.disk();
        if let Ok(proof) = host
            .set_aside
            .save(disk.as_ref(), &former.id, unsaved)
            .await
        {
            host.life.tell(Event::Saved(proof));
            return;
        }
        host.env.sleep(LONG_RETRY_PAUSE).await;
    }
}

/// Reports the partitions that this member may serve without their data.
async fn report_regained(core: &NodeCore) -> Result<()> {
    let partitions = marks::regained(core.engine.as_ref())?;
    let count = partitions.len();
    let deadline = core.env.deadline(core.settings.timeout());
    let change = TopologyChange::ReportLoss(partitions);
    core.agreement.propose(&change, deadline).await?;
    notice::error(&format!(
        "a recovery has undone changes of {count} partitions, whose data may have been dropped: the status \
         reports them as lost"
    ));
    marks::clear(core.engine.as_ref(), marks::REGAINED).await
}

/// Lets the report of lost keys outlive this member. Its disk does not name their partitions.
async fn report_damage(core: &NodeCore) -> Result<()> {
    if core.agreement.leaves_with_loss() {
        let partitions = current(core.topology.as_ref())?.partition_ids().collect();
        let deadline = core.env.deadline(core.settings.timeout());
        core.agreement
            .propose(&TopologyChange::ReportLoss(partitions), deadline)
            .await?;
    }
    Ok(())
}

/// Acts on a topology that this node could not take.
fn notice_end(core: &NodeCore) {
    if let Some(error) = core.topology.outgrown() {
        core.gate.fence(error);
    }
    if let Some(reason) = core.topology.standing.removal() {
        core.gate.remove(reason);
    }
    if core.topology.has_left() {
        core.gate.end_leave();
    }
}

impl Notices {
    /// A wait that stays the same becomes a warning, with pauses that double.
    fn log(&mut self, core: &NodeCore) {
        let Some(text) = core.health.wait_notice() else {
            self.due = core.env.deadline(NOTICE_INTERVAL);
            self.last.clear();
            return;
        };
        if !self.due.passed() {
            return;
        }
        self.due = core.env.deadline(NOTICE_INTERVAL);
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
