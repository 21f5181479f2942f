//! Follows a task at another member by polling it. The node itself runs the tasks.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::sync::Arc;
use std::time::Duration;

use super::peers::Peers;
use ringkeep_base::Backoff;
use ringkeep_base::env::{Deadline, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::NodeNumber;
use ringkeep_base::watched::Watched;
use ringkeep_wire::control::{self, Kind, TaskId, TaskReport};
use ringkeep_wire::{Request, Response};

/// Pauses between polls, short enough for a live progress display.
const BACKOFF: Backoff = Backoff::from_ms(10, 1_000);
/// Timeout of one poll. Members answer from memory.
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
    let reply = peers
        .call(node, Request::Control(control::encode(kind)), deadline)
        .await;
    match reply.and_then(Response::into_result)? {
        Response::Control(bytes) => control::accept_reply(control::decode(&bytes)?),
        _ => Err(control::unexpected_reply("a control message")),
    }
}

/// Starts, cancels or queries a task at a member.
///
/// # Errors
/// The same as for `ask_member`, and `InvalidArgument` if the member does not know the task.
pub async fn ask_about_task(
    peers: &Peers,
    node: NodeNumber,
    kind: Kind,
    deadline: Deadline,
) -> Result<TaskReport> {
    task_report(ask_member(peers, node, kind, deadline).await?)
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
/// The same as for `ask_about_task`.
pub async fn find_task(
    env: &Env,
    peers: &Arc<Peers>,
    id: TaskId,
    deadline: Deadline,
) -> Result<TaskWatch> {
    let status = Kind::TaskStatus(control::TaskStatus { id: id.number });
    let report = ask_about_task(peers, id.node, status, deadline).await;
    let report = report.map_err(|error| error.maybe_applied_if(false))?;
    Ok(follow(env, peers, TaskReport { id, ..report }))
}

/// Cancels a task at its member.
///
/// # Errors
/// The same as for `ask_about_task`.
pub async fn cancel_task(peers: &Peers, id: TaskId, deadline: Deadline) -> Result<()> {
    let cancel = Kind::CancelTask(control::CancelTask { id: id.number });
    ask_about_task(peers, id.node, cancel, deadline)
        .await
        .map(drop)
}

/// Polls a task at another member, starting from its first report, until it ends or the watch is dropped.
pub fn follow(env: &Env, peers: &Arc<Peers>, first: TaskReport) -> TaskWatch {
    let id = first.id;
    let watch = Arc::new(Watched::new(first));
    let watched = Arc::downgrade(&watch);
    let world = env.clone();
    let peers = Arc::clone(peers);
    env.spawn(async move {
        let mut backoff = BACKOFF;
        let mut silent: Option<Deadline> = None;
        while watched.upgrade().is_some_and(|watch| watch.look(|report| report.outcome.is_none())) {
            world.sleep(backoff.pause()).await;
            let status = Kind::TaskStatus(control::TaskStatus { id: id.number });
            let asked = ask_about_task(&peers, id.node, status, world.deadline(POLL_TIMEOUT)).await;
            let Some(watch) = watched.upgrade() else { return };
            let lost = match asked {
                Ok(report) => {
                    silent = None;
                    watch.replace(TaskReport { id, ..report });
                    continue;
                }
                // The member answers but does not know the task, because it was restarted.
                Err(error) if error.kind() == ErrorKind::InvalidArgument => error,
                Err(error) if silent.get_or_insert_with(|| world.deadline(UNREACHABLE_TIMEOUT)).passed() => {
                    error
                }
                Err(_) => continue,
            };
            let kind = watch.look(|report| report.kind.clone());
            let text = format!(
                "lost contact with n{}, which ran the {kind}: {}. Start it again once that member is back",
                id.node,
                lost.message()
            );
            let error = Error::new(ErrorKind::QuorumUnavailable, text).maybe_applied_if(true);
            watch.change(|report| report.outcome = Some(Err(error)));
        }
    });
    watch
}
