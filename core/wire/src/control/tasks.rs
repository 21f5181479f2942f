//! Messages for tasks, which run admin operations.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use crate::layout::extensible::messages;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{Epoch, NodeNumber};
use ringkeep_ring::Topology;

messages! {
    /// Starts a task at the receiving member.
    pub struct StartTask {
        /// An `AdminOperation` as JSON, as users write it.
        operation: String,
        /// The epoch of a sender that wants to get a newer topology.
        epoch: Option<Epoch>,
    }

    /// A long poll for the report of a task. It is answered as soon as the task has ended.
    pub struct AwaitTask {
        /// The number of the task at the receiver.
        id: u64,
        /// How long to wait for the end, in milliseconds.
        wait_ms: u32,
    }

    /// Cancels a task.
    pub struct CancelTask {
        /// The number of the task at the receiver.
        id: u64,
    }

    /// The answer to each request about a task.
    pub struct TaskReply {
        /// The latest report.
        report: TaskReport,
        /// The topology after the start of a task, if it is newer than the sender's.
        topology: Option<Arc<Topology>>,
    }

    /// Id of a task and the member that runs it. Its text form is `n2/00ff00ff00ff00ff`.
    #[derive(Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub struct TaskId {
        /// The member that runs the task.
        node: NodeNumber,
        /// Random number of the task at that member.
        number: u64,
    }

    /// Progress report of a task.
    pub struct TaskReport {
        /// Id of the task.
        id: TaskId,
        /// Name of the operation, as `AdminOperation::kind`.
        kind: String,
        /// Progress from 0 to 1. It is 1 only when the task is done.
        progress: f64,
        /// Current step and what it waits for, as text for people.
        detail: String,
        /// Result of the task, or `None` while it runs. Canceled tasks end with `Canceled`.
        outcome: Option<Result<()>>,
    }
    check check_progress;
}

fn check_progress(report: &TaskReport) -> Result<()> {
    if (0.0..=1.0).contains(&report.progress) {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "a task's progress of {}",
        report.progress
    )))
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::{DETAIL_BYTES_MAX, Kind, decode, encode};
    use ringkeep_base::error::ErrorKind;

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
        let travel = |report| {
            let topology = None;
            let sent = encode(Kind::TaskReply(TaskReply { report, topology }));
            match decode(&sent) {
                Ok(Kind::TaskReply(reply)) => Some(reply.report),
                _ => None,
            }
        };
        let travelled = |outcome| travel(report(outcome)).unwrap();
        assert!(travelled(None).outcome.is_none());
        assert!(matches!(travelled(Some(Ok(()))).outcome, Some(Ok(()))));
        let canceled = travelled(Some(Err(Error::new(ErrorKind::Canceled, "by hand"))));
        let error = canceled.outcome.unwrap().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Canceled);
        assert_eq!((canceled.id, canceled.progress), (report(None).id, 0.5));
        for progress in [-0.1, 1.1, f64::NAN] {
            let absurd = TaskReport {
                progress,
                ..report(None)
            };
            assert!(travel(absurd).is_none(), "{progress}");
        }
        let long = TaskReport {
            detail: "é".repeat(DETAIL_BYTES_MAX),
            ..report(None)
        };
        assert_eq!(travel(long).unwrap().detail.len(), DETAIL_BYTES_MAX);
    }
}
