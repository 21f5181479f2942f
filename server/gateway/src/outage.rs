//! After the cluster has failed to answer a command, the later writes of its pipeline are refused. The client may have
//! given up unnoticed, and they would overwrite what it has written through another node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ringkeep::{Env, Error, ErrorKind};
use ringkeep_base::env::Deadline;

use super::reply::Reply;

const KINDS: [ErrorKind; 2] = [ErrorKind::Timeout, ErrorKind::QuorumUnavailable];
/// A client that has gone answers a reply with a reset within this time.
const RESET_TIME: Duration = Duration::from_secs(1);

/// Whether the cluster did not answer.
pub(super) fn is_outage(error: &Error) -> bool {
    KINDS.contains(&error.kind())
}

/// The reply of `EXEC` has the errors of its commands.
fn reports_outage(reply: &Reply) -> bool {
    match reply {
        Reply::Error(text) => {
            let code = text.split(' ').next();
            KINDS.iter().any(|kind| code == Some(kind.code())) && *reply != refusal()
        }
        Reply::Array(replies) => replies.iter().any(reports_outage),
        _ => false,
    }
}

/// The reply to a later write.
pub(super) fn refusal() -> Reply {
    let text = "the write was not run, because it has waited behind a command that the cluster did not answer";
    Error::new(ErrorKind::Timeout, text).into()
}

/// One connection's knowledge of outages.
pub(super) struct Outage {
    env: Env,
    /// The unanswered commands of all connections.
    failures: Arc<AtomicU64>,
    /// Their number when the next batch began to wait for memory.
    failures_before_wait: Option<u64>,
    /// Set while writes are refused. Until then, the start of a command continues the pipeline.
    reset: Option<Deadline>,
}

impl Outage {
    pub(super) fn new(env: &Env, failures: &Arc<AtomicU64>) -> Self {
        Self {
            env: env.clone(),
            failures: Arc::clone(failures),
            failures_before_wait: None,
            reset: None,
        }
    }

    pub(super) fn refuses_writes(&self) -> bool {
        self.reset.is_some()
    }

    pub(super) fn begin(&mut self) {
        self.reset = Some(self.env.deadline(RESET_TIME));
    }

    pub(super) fn note_reply(&mut self, reply: &Reply) {
        if reports_outage(reply) {
            self.failures.fetch_add(1, Ordering::AcqRel);
            self.begin();
        }
    }

    pub(super) fn note_wait_for_memory(&mut self) {
        self.failures_before_wait
            .get_or_insert(self.failures.load(Ordering::Acquire));
    }

    /// A batch that has waited for memory was behind the commands of other connections, too.
    pub(super) fn note_batch(&mut self) {
        let before = self.failures_before_wait.take();
        if before.is_some_and(|before| before != self.failures.load(Ordering::Acquire)) {
            self.begin();
        }
    }

    /// Notes that all commands that have arrived are answered. A stream may always end within a command.
    pub(super) fn note_drained(&mut self, is_within_command: bool) {
        self.reset
            .take_if(|reset| !is_within_command || reset.passed());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unanswered_command_of_a_transaction_is_an_outage() {
        let in_transaction = |reply| reports_outage(&Reply::Array(vec![Reply::Ok, reply]));
        assert!(in_transaction(
            Error::new(ErrorKind::QuorumUnavailable, "silent").into()
        ));
        assert!(!in_transaction(Reply::error("syntax error")));
        assert!(!in_transaction(refusal()));
    }
}
