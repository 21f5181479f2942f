//! Progress reports of tasks, and following a task at another member by polling it. The node itself runs the
//! tasks.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use super::peers::Peers;
use ringkeep_base::Backoff;
use ringkeep_base::env::{Deadline, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::NodeNumber;
use ringkeep_base::watched::Watched;
use ringkeep_wire::control::{self, Kind, proto};
use ringkeep_wire::{Request, Response};

/// Maximum length of a detail or kind in bytes.
const TEXT_BYTES_MAX: usize = 1_024;
/// Pauses between polls, short enough for a live progress display.
const BACKOFF: Backoff = Backoff::from_ms(10, 1_000);
/// Timeout of one poll. Members answer from memory.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a member may be unreachable before its task counts as lost. Brief stalls are shorter.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Id of a task and the member that runs it. Its text form is `n2/00ff00ff00ff00ff`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TaskId {
    /// The member that runs the task.
    pub node: NodeNumber,
    /// Random number of the task at that member.
    pub number: u64,
}

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}/{:016x}", self.node, self.number)
    }
}

impl FromStr for TaskId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let fault = || {
            Error::invalid(format!(
                "{text:?} is not the name of a task, such as n2/00ff00ff00ff00ff"
            ))
        };
        let (node, number) = text
            .strip_prefix('n')
            .and_then(|rest| rest.split_once('/'))
            .ok_or_else(fault)?;
        let node = NodeNumber(node.parse().map_err(|_| fault())?);
        Ok(Self {
            node,
            number: u64::from_str_radix(number, 16).map_err(|_| fault())?,
        })
    }
}

/// Progress report of a task.
#[derive(Clone, Debug)]
pub struct TaskReport {
    /// Id of the task.
    pub id: TaskId,
    /// Name of the operation, as `AdminOperation::kind`.
    pub kind: String,
    /// Progress from 0 to 1. It is 1 only when the task is done.
    pub progress: f64,
    /// Current step and what it waits for, as text for people.
    pub detail: String,
    /// Result of the task, or `None` while it runs. Canceled tasks end with `Canceled`.
    pub outcome: Option<Result<()>>,
}

/// Latest report of a task, with a way to wait for changes.
pub type TaskWatch = Arc<Watched<TaskReport>>;

impl From<TaskReport> for proto::TaskReply {
    fn from(report: TaskReport) -> Self {
        Self {
            node: report.id.node.0,
            id: report.id.number,
            kind: report.kind,
            progress: report.progress,
            detail: clipped(report.detail),
            done: matches!(report.outcome, Some(Ok(()))),
            error: report
                .outcome
                .and_then(Result::err)
                .map(|error| (&error).into()),
            topology: None,
        }
    }
}

impl TryFrom<proto::TaskReply> for TaskReport {
    type Error = Error;

    fn try_from(reply: proto::TaskReply) -> Result<Self> {
        if !(0.0..=1.0).contains(&reply.progress) {
            return Err(Error::invalid(format!(
                "a task's progress of {}",
                reply.progress
            )));
        }
        Ok(Self {
            id: TaskId {
                node: NodeNumber(reply.node),
                number: reply.id,
            },
            kind: clipped(reply.kind),
            progress: reply.progress,
            detail: clipped(reply.detail),
            outcome: match reply.error {
                Some(failure) => Some(Err(failure.into())),
                None => reply.done.then_some(Ok(())),
            },
        })
    }
}

fn clipped(mut text: String) -> String {
    let end = (0..=TEXT_BYTES_MAX.min(text.len()))
        .rev()
        .find(|end| text.is_char_boundary(*end));
    text.truncate(end.unwrap_or_default());
    text
}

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
        Kind::TaskReply(reply) => reply.try_into(),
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
    let status = Kind::TaskStatus(proto::TaskStatus { id: id.number });
    let report = ask_about_task(peers, id.node, status, deadline).await;
    let report = report.map_err(|error| error.maybe_applied_if(false))?;
    Ok(follow(env, peers, TaskReport { id, ..report }))
}

/// Cancels a task at its member.
///
/// # Errors
/// The same as for `ask_about_task`.
pub async fn cancel_task(peers: &Peers, id: TaskId, deadline: Deadline) -> Result<()> {
    let cancel = Kind::CancelTask(proto::CancelTask { id: id.number });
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
            let status = Kind::TaskStatus(proto::TaskStatus { id: id.number });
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

#[cfg(test)]
mod tests {
    use super::*;

    fn report(outcome: Option<Result<()>>) -> TaskReport {
        let id = TaskId {
            node: NodeNumber(3),
            number: 0xff,
        };
        TaskReport {
            id,
            kind: "repair".to_owned(),
            progress: 0.5,
            detail: "half".to_owned(),
            outcome,
        }
    }

    #[test]
    fn a_task_has_a_name_that_can_be_read_back() {
        let id = TaskId {
            node: NodeNumber(3),
            number: 0xff,
        };
        assert_eq!(id.to_string(), "n3/00000000000000ff");
        assert_eq!(id.to_string().parse::<TaskId>().unwrap(), id);
        for bad in ["", "n3", "3/ff", "n/ff", "n3/xyz", "n3/fffffffffffffffff"] {
            assert!(bad.parse::<TaskId>().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn a_report_travels_with_its_outcome_and_an_absurd_one_is_refused() {
        let travelled =
            |outcome| TaskReport::try_from(proto::TaskReply::from(report(outcome))).unwrap();
        assert!(travelled(None).outcome.is_none());
        assert!(matches!(travelled(Some(Ok(()))).outcome, Some(Ok(()))));
        let canceled = travelled(Some(Err(Error::new(ErrorKind::Canceled, "by hand"))));
        let error = canceled.outcome.unwrap().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Canceled);
        assert_eq!((canceled.id, canceled.progress), (report(None).id, 0.5));
        for progress in [-0.1, 1.1, f64::NAN] {
            let reply = proto::TaskReply {
                progress,
                ..report(None).into()
            };
            assert!(TaskReport::try_from(reply).is_err(), "{progress}");
        }
        let long = TaskReport {
            detail: "é".repeat(TEXT_BYTES_MAX),
            ..report(None)
        };
        assert_eq!(proto::TaskReply::from(long).detail.len(), TEXT_BYTES_MAX);
    }
}
