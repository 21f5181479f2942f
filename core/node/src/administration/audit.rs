//! The audit log: one line for each administrative action, with its caller and outcome, under the target
//! `ringkeep::audit`. The node that received the request logs it. Reads and writes of data are not logged.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::sync::Mutex;
use ringkeep_peers::AdminOperation;
use ringkeep_ring::RestoreStep;

/// The caller's name for actions that come from the node's own process.
pub(crate) const THIS_PROCESS: &str = "this process";
/// Maximum number of remembered actions. One more clears them all.
const OUTCOMES_MAX: usize = 256;

/// The audit log of a node.
pub(crate) struct AuditLog {
    /// The stable id of this node.
    node: String,
    /// The last outcome of each action of a joining node, which retries until it is admitted.
    outcomes: Mutex<BTreeMap<String, Option<ErrorKind>>>,
}

impl AuditLog {
    pub(crate) fn new(node: &str) -> Arc<Self> {
        Arc::new(Self {
            node: node.to_owned(),
            outcomes: Mutex::default(),
        })
    }

    /// Runs an action and logs its outcome. Actions without a name are not logged.
    pub(crate) async fn run<T>(
        &self,
        by: impl Display,
        action: Option<String>,
        doing: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let done = doing.await;
        self.log(&by, action, &done);
        done
    }

    /// Logs the outcome of an action. Actions without a name are not logged.
    pub(super) fn log<T>(&self, by: &impl Display, action: Option<String>, done: &Result<T>) {
        let Some(action) = action else { return };
        let node = &self.node;
        match done {
            Ok(_) => {
                tracing::info!(target: "ringkeep::audit", node, %by, action, "admin operation done");
            }
            Err(error) => {
                tracing::warn!(
                    target: "ringkeep::audit", node, %by, action, reason = error.message(),
                    "admin operation failed"
                );
            }
        }
    }

    /// Like `log`, for an action that is retried: logs it only if its outcome has changed.
    pub(crate) fn log_change<T>(
        &self,
        by: &impl Display,
        action: Option<String>,
        done: &Result<T>,
    ) {
        self.log(by, action.filter(|action| self.is_news(action, done)), done);
    }

    /// Remembers the outcome of an action, and returns whether it differs from the last one.
    fn is_news<T>(&self, action: &str, done: &Result<T>) -> bool {
        let outcome = done.as_ref().err().map(Error::kind);
        let mut last = self.outcomes.lock();
        if last.len() >= OUTCOMES_MAX && !last.contains_key(action) {
            last.clear();
        }
        last.insert(action.to_owned(), outcome) != Some(outcome)
    }
}

/// The name of an operation in the log. `None` for one that is part of another.
pub(super) fn operation(operation: &AdminOperation) -> Option<String> {
    Some(match operation {
        AdminOperation::CreateBucket(settings) => format!("create_bucket {}", settings.name),
        AdminOperation::AlterBucket { name, .. } => format!("alter_bucket {name}"),
        AdminOperation::AlterMember { node_id, .. } => format!("alter_member {node_id}"),
        AdminOperation::Recover {} => "recover".to_owned(),
        AdminOperation::FinishUpgrade {} => "finish_upgrade".to_owned(),
        AdminOperation::Repair { bucket } => {
            format!("repair {}", bucket.as_deref().unwrap_or("all"))
        }
        AdminOperation::Compare { .. }
        | AdminOperation::Sweep { .. }
        | AdminOperation::PlanRemoval { .. }
        | AdminOperation::WaitArchived { .. } => return None,
        AdminOperation::DropBucket { name } => format!("drop_bucket {name}"),
        AdminOperation::Leave { node_id: None } => "leave".to_owned(),
        AdminOperation::Leave {
            node_id: Some(node_id),
        } => format!("leave {node_id}"),
        AdminOperation::Remove {
            node_id,
            force: false,
        } => format!("remove {node_id}"),
        AdminOperation::Remove {
            node_id,
            force: true,
        } => format!("remove {node_id} by force"),
        AdminOperation::Backup(_) | AdminOperation::Restore(_) => return None,
        AdminOperation::Restoring {
            step: RestoreStep::End,
            ..
        } => "end restore".to_owned(),
        AdminOperation::Restoring { .. } => "begin restore".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_requests_to_join_are_logged_only_if_the_outcome_changes() {
        let log = AuditLog::new("a");
        let failed = || Err(Error::new(ErrorKind::QuorumUnavailable, "too few voters"));
        let news =
            [failed(), failed(), Ok(()), Ok(())].map(|done| log.is_news("replace a by b", &done));
        assert_eq!(news, [true, false, true, false]);
        assert!(log.is_news("replace a by c", &failed()));
    }
}
