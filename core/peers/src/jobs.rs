//! Progress reports of jobs, and following a job at another member by polling it. The node itself runs the
//! jobs.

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
/// How long a member may be unreachable before its job counts as lost. Brief stalls are shorter.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Id of a job and the member that runs it. Its text form is `n2/00ff00ff00ff00ff`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct JobId {
    /// The member that runs the job.
    pub node: NodeNumber,
    /// Random number of the job at that member.
    pub number: u64,
}

impl fmt::Display for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}/{:016x}", self.node, self.number)
    }
}

impl FromStr for JobId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let fault = || {
            Error::invalid(format!(
                "{text:?} is not the name of a job, such as n2/00ff00ff00ff00ff"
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

/// Progress report of a job.
#[derive(Clone, Debug)]
pub struct JobReport {
    /// Id of the job.
    pub id: JobId,
    /// Name of the operation, as `AdminOperation::kind`.
    pub kind: String,
    /// Progress from 0 to 1. It is 1 only when the job is done.
    pub progress: f64,
    /// Current step and what it waits for, as text for people.
    pub detail: String,
    /// Result of the job, or `None` while it runs. Canceled jobs end with `Canceled`.
    pub outcome: Option<Result<()>>,
}

/// Latest report of a job, with a way to wait for changes.
pub type JobWatch = Arc<Watched<JobReport>>;

impl From<JobReport> for proto::JobReply {
    fn from(report: JobReport) -> Self {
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

impl TryFrom<proto::JobReply> for JobReport {
    type Error = Error;

    fn try_from(reply: proto::JobReply) -> Result<Self> {
        if !(0.0..=1.0).contains(&reply.progress) {
            return Err(Error::invalid(format!(
                "a job's progress of {}",
                reply.progress
            )));
        }
        Ok(Self {
            id: JobId {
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

/// Starts, cancels or queries a job at a member.
///
/// # Errors
/// The same as for `ask_member`, and `InvalidArgument` if the member does not know the job.
pub async fn ask_about_job(
    peers: &Peers,
    node: NodeNumber,
    kind: Kind,
    deadline: Deadline,
) -> Result<JobReport> {
    job_report(ask_member(peers, node, kind, deadline).await?)
}

/// Extracts the job report from an answer.
///
/// # Errors
/// `InvalidArgument` if the answer is of another kind.
pub fn job_report(kind: Kind) -> Result<JobReport> {
    match kind {
        Kind::JobReply(reply) => reply.try_into(),
        _ => Err(control::unexpected_reply("a request about a job")),
    }
}

/// Finds a job at another member and follows it.
///
/// # Errors
/// The same as for `ask_about_job`.
pub async fn find_job(
    env: &Env,
    peers: &Arc<Peers>,
    id: JobId,
    deadline: Deadline,
) -> Result<JobWatch> {
    let status = Kind::JobStatus(proto::JobStatus { id: id.number });
    let report = ask_about_job(peers, id.node, status, deadline).await;
    let report = report.map_err(|error| error.maybe_applied_if(false))?;
    Ok(follow(env, peers, JobReport { id, ..report }))
}

/// Cancels a job at its member.
///
/// # Errors
/// The same as for `ask_about_job`.
pub async fn cancel_job(peers: &Peers, id: JobId, deadline: Deadline) -> Result<()> {
    let cancel = Kind::CancelJob(proto::CancelJob { id: id.number });
    ask_about_job(peers, id.node, cancel, deadline)
        .await
        .map(drop)
}

/// Polls a job at another member, starting from its first report, until it ends or the watch is dropped.
pub fn follow(env: &Env, peers: &Arc<Peers>, first: JobReport) -> JobWatch {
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
            let status = Kind::JobStatus(proto::JobStatus { id: id.number });
            let asked = ask_about_job(&peers, id.node, status, world.deadline(POLL_TIMEOUT)).await;
            let Some(watch) = watched.upgrade() else { return };
            let lost = match asked {
                Ok(report) => {
                    silent = None;
                    watch.replace(JobReport { id, ..report });
                    continue;
                }
                // The member answers but does not know the job, because it was restarted.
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

    fn report(outcome: Option<Result<()>>) -> JobReport {
        let id = JobId {
            node: NodeNumber(3),
            number: 0xff,
        };
        JobReport {
            id,
            kind: "repair".to_owned(),
            progress: 0.5,
            detail: "half".to_owned(),
            outcome,
        }
    }

    #[test]
    fn a_job_has_a_name_that_can_be_read_back() {
        let id = JobId {
            node: NodeNumber(3),
            number: 0xff,
        };
        assert_eq!(id.to_string(), "n3/00000000000000ff");
        assert_eq!(id.to_string().parse::<JobId>().unwrap(), id);
        for bad in ["", "n3", "3/ff", "n/ff", "n3/xyz", "n3/fffffffffffffffff"] {
            assert!(bad.parse::<JobId>().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn a_report_travels_with_its_outcome_and_an_absurd_one_is_refused() {
        let travelled =
            |outcome| JobReport::try_from(proto::JobReply::from(report(outcome))).unwrap();
        assert!(travelled(None).outcome.is_none());
        assert!(matches!(travelled(Some(Ok(()))).outcome, Some(Ok(()))));
        let canceled = travelled(Some(Err(Error::new(ErrorKind::Canceled, "by hand"))));
        let error = canceled.outcome.unwrap().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Canceled);
        assert_eq!((canceled.id, canceled.progress), (report(None).id, 0.5));
        for progress in [-0.1, 1.1, f64::NAN] {
            let reply = proto::JobReply {
                progress,
                ..report(None).into()
            };
            assert!(JobReport::try_from(reply).is_err(), "{progress}");
        }
        let long = JobReport {
            detail: "é".repeat(TEXT_BYTES_MAX),
            ..report(None)
        };
        assert_eq!(proto::JobReply::from(long).detail.len(), TEXT_BYTES_MAX);
    }
}
