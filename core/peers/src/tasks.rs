//! Follows a task at another member by long polls. The node itself runs the tasks.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::sync::{Arc, Weak};
use std::time::Duration;

use super::peers::Peers;
use ringkeep_base::Backoff;
use ringkeep_base::env::{Deadline, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::NodeNumber;
use ringkeep_base::watched::Watched;
use ringkeep_wire::control::{self, Kind, TaskId, TaskReport};
use ringkeep_wire::{Request, Response};

/// How long successive polls wait for the end of a task, short enough for a live progress display.
pub const TASK_WAITS: Backoff = Backoff::from_ms(10, 1_000);
/// Timeout of one poll, beyond its wait. Members answer from memory.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a member may be unreachable before its task counts as lost. Brief stalls are shorter.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Latest report of a task, with a way to wait for changes.
pub type TaskWatch = Arc<Watched<TaskReport>>;

/// Sends a control message to a member and waits for the answer.
///
/// # Errors
/// The member's error reply, and as for `Peers::call`.
pub async fn ask_member(
    peers: &Peers,
    node: NodeNumber,
    kind: Kind,
    deadline: Deadline,
) -> Result<Kind> {
    let is_long_poll = matches!(kind, Kind::AwaitTask(_));
    let request = Request::Control(control::encode(kind));
    let reply = if is_long_poll {
        peers.long_poll(node, &request, deadline).await
    } else {
        peers.call(node, request, deadline).await
    };
    match reply.and_then(Response::into_result)? {
        Response::Control(bytes) => control::accept_reply(control::decode(&bytes)?),
        _ => Err(control::unexpected_reply("a control message")),
    }
}

/// The request for the report of a task, once it has ended or `wait` has passed.
#[must_use]
pub fn await_task(id: u64, wait: Duration) -> Kind {
    let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
    Kind::AwaitTask(control::AwaitTask { id, wait_ms })
}

/// Extracts the task report from an answer.
///
/// # Errors
/// `InvalidArgument` if the answer is of another kind.
pub fn task_report(kind: Kind) -> Result<TaskReport> {
    match kind {
        Kind::TaskReply(reply) => Ok(reply.report),
        _ => Err(control::unexpected_reply("a request about a task")),
    }
}

/// Finds a task at another member and follows it.
///
/// # Errors
/// The same as for `ask_member`, and `InvalidArgument` if the member does not know the task.
pub async fn find_task(
    env: &Env,
    peers: &Arc<Peers>,
    id: TaskId,
    deadline: Deadline,
) -> Result<TaskWatch> {
    let poll = await_task(id.number, Duration::ZERO);
    let report = ask_member(peers, id.node, poll, deadline)
        .await
        .and_then(task_report);
    let report = report.map_err(|error| error.maybe_applied_if(false))?;
    Ok(follow(env, peers, TaskReport { id, ..report }))
}

/// Cancels a task at its member.
///
/// # Errors
/// The same as for `ask_member`, and `InvalidArgument` if the member does not know the task.
pub async fn cancel_task(peers: &Peers, id: TaskId, deadline: Deadline) -> Result<()> {
    let cancel = Kind::CancelTask(control::CancelTask { id: id.number });
    ask_member(peers, id.node, cancel, deadline).await.map(drop)
}

/// Follows a task at another member, starting from its first report, until it ends or the watch is dropped.
pub fn follow(env: &Env, peers: &Arc<Peers>, first: TaskReport) -> TaskWatch {
    let has_ended = first.outcome.is_some();
    let id = first.id;
    let watch = Arc::new(Watched::new(first));
    if !has_ended {
        env.spawn(poll(
            env.clone(),
            Arc::clone(peers),
            id,
            Arc::downgrade(&watch),
        ));
    }
    watch
}

async fn poll(env: Env, peers: Arc<Peers>, id: TaskId, watched: Weak<Watched<TaskReport>>) {
    let mut waits = TASK_WAITS;
    let mut unreachable: Option<Deadline> = None;
    loop {
        let wait = waits.pause();
        let round = env.deadline(wait);
        let deadline = env.deadline(wait + POLL_TIMEOUT);
        let answer = ask_member(&peers, id.node, await_task(id.number, wait), deadline).await;
        let Some(watch) = watched.upgrade() else {
            return;
        };
        match answer.and_then(task_report) {
            Ok(report) => {
                unreachable = None;
                watch.replace(TaskReport { id, ..report });
            }
            Err(error) => {
                // A member that was restarted answers, but does not know the task.
                let is_unknown = error.kind() == ErrorKind::InvalidArgument;
                let patience = unreachable.get_or_insert_with(|| env.deadline(UNREACHABLE_TIMEOUT));
                if is_unknown || patience.passed() {
                    watch.change(|report| report.outcome = Some(Err(lost(report, &error))));
                }
            }
        }
        if watch.look(|report| report.outcome.is_some()) {
            return;
        }
        // A member that is busy or down answers at once.
        env.sleep(round.remaining()).await;
    }
}

fn lost(task: &TaskReport, reason: &Error) -> Error {
    let text = format!(
        "lost contact with n{}, which ran the {}: {}. Start it again once that member is back",
        task.id.node,
        task.kind,
        reason.message()
    );
    Error::new(ErrorKind::QuorumUnavailable, text).maybe_applied_if(true)
}
