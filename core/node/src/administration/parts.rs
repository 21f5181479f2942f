//! Tasks that have a part at every member, such as a repair. Each part is a task of its member, which this node starts
//! and follows. A member that is down keeps the whole task open until it is back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::tasks::Progress;
use super::{Administration, THIS_PROCESS};
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::{ErrorKind, Result};
use ringkeep_base::ids::NodeNumber;
use ringkeep_peers::{
    AdminOperation, TASK_WAITS, TaskReport, ask_member, await_task, current, task_report,
};
use ringkeep_ring::Member;
use ringkeep_wire::control::{CancelTask, Kind, StartTask};

/// One member's part.
#[derive(Default)]
struct Part {
    /// The number of its task at the member, once that has started.
    number: Option<u64>,
    progress: f64,
    done: bool,
    /// The member did not answer the last request.
    silent: bool,
    detail: String,
}

/// The parts of all members. Dropping them cancels those that are still running.
struct Parts {
    admin: Arc<Administration>,
    by_member: BTreeMap<NodeNumber, Part>,
}

impl Drop for Parts {
    fn drop(&mut self) {
        for (node, part) in self.by_member.iter().filter(|(_, part)| !part.done) {
            if let Some(id) = part.number {
                let cancel = Kind::CancelTask(CancelTask { id });
                let canceled = self.admin.ask_part(*node, cancel, Duration::ZERO);
                // If this fails, the part merely keeps waiting.
                self.admin.env.spawn(async move { drop(canceled.await) });
            }
        }
    }
}

impl Parts {
    fn progress(&self) -> f64 {
        let sum: f64 = self.by_member.values().map(|part| part.progress).sum();
        #[expect(clippy::cast_precision_loss, reason = "members are few")]
        let count = self.by_member.len().max(1) as f64;
        sum / count
    }

    /// Names a member that does not answer, or else the first part with a detail.
    fn describe(&self, achieved: &str) -> String {
        let pending: Vec<_> = self
            .by_member
            .iter()
            .filter(|(_, part)| !part.done)
            .collect();
        let silent = pending.iter().find(|(_, part)| part.silent);
        let first = silent.or_else(|| pending.iter().find(|(_, part)| !part.detail.is_empty()));
        let reason = first
            .map(|(node, part)| format!(": n{node}: {}", part.detail))
            .unwrap_or_default();
        let total = self.by_member.len();
        let done = total - pending.len();
        format!("{done} of {total} members have {achieved}{reason}")
    }
}

impl Administration {
    /// Runs an operation at every member, and waits until all have ended. `achieved` completes "3 of 5 members have".
    pub(super) async fn run_parts(
        self: &Arc<Self>,
        operation: &AdminOperation,
        achieved: &str,
        progress: &Progress,
    ) -> Result<()> {
        let mut parts = Parts {
            admin: Arc::clone(self),
            by_member: BTreeMap::new(),
        };
        let mut waits = TASK_WAITS;
        loop {
            let round = self.env.deadline(waits.pause());
            let topology = current(self.topology.as_ref())?;
            let start = StartTask {
                epoch: Some(topology.epoch),
                ..operation.try_into()?
            };
            // Members may have left or joined since the last round.
            parts
                .by_member
                .retain(|node, _| topology.members.contains_key(node));
            for member in topology.members.values() {
                let part = parts.by_member.entry(member.number).or_default();
                if !part.done {
                    self.advance_part(member, part, &start, round).await?;
                }
            }
            progress.set(parts.progress(), parts.describe(achieved));
            if parts.by_member.values().all(|part| part.done) {
                return Ok(());
            }
            self.env.sleep(round.remaining()).await;
        }
    }

    /// Starts a member's part, or waits for its end until the round is over. Failures are shown in the detail, and
    /// retried.
    async fn advance_part(
        self: &Arc<Self>,
        member: &Member,
        part: &mut Part,
        start: &StartTask,
        round: Deadline,
    ) -> Result<()> {
        let wait = round.remaining();
        let request = match part.number {
            Some(id) => await_task(id, wait),
            None => Kind::StartTask(start.clone()),
        };
        match self.ask_part(member.number, request, wait).await {
            Ok(report) => {
                part.silent = false;
                part.number = Some(report.id.number);
                part.progress = report.progress;
                part.detail = report.detail;
                part.done = report.outcome.transpose()?.is_some();
            }
            // The bucket was dropped in the meantime.
            Err(error) if error.kind() == ErrorKind::NoSuchBucket => return Err(error),
            Err(error) => {
                if error.kind() == ErrorKind::InvalidArgument {
                    // The member restarted and forgot its part.
                    part.number = None;
                }
                part.silent = true;
                part.detail = format!(
                    "n{} ({}) does not answer: {}",
                    member.number,
                    member.id,
                    error.message()
                );
            }
        }
        Ok(())
    }

    /// Sends a request about a task to a member, which may be this node. The member may hold it back for `wait`.
    fn ask_part(
        self: &Arc<Self>,
        node: NodeNumber,
        request: Kind,
        wait: Duration,
    ) -> BoxFuture<'static, Result<TaskReport>> {
        let admin = Arc::clone(self);
        Box::pin(async move {
            if admin.topology.number() == Some(node) {
                return task_report(admin.answer(request, THIS_PROCESS).await?);
            }
            let timeout = Duration::from_millis(admin.settings.timeouts.peer_ms);
            let deadline = admin.env.deadline(wait + timeout);
            task_report(ask_member(&admin.peers, node, request, deadline).await?)
        })
    }
}
