//! The backends of an attached store: a client of the process that runs the node, until this process takes over.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::visit::may_have_visitor;
use super::{AttachedCore, PAUSE, PROBE_TIMEOUT, in_place_of};
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_store::{Backend, ReadyWait, Succession, driver_of};
use ringkeep_wire::control::Status;

const VISITOR_LACKS_ARCHIVE: &str = "the archive lacks the writes of this process, because a command with --path runs its \
    node: end that command, and give this process the variables of the application";

impl Succession for AttachedCore {
    fn backend(&self) -> Arc<dyn Backend> {
        match self.node.get() {
            Some(node) => driver_of(node).backend(),
            None => driver_of(&self.client).backend(),
        }
    }

    fn nonce(&self) -> Option<u64> {
        match self.node.get() {
            Some(node) => node.incarnations.nonce(),
            None => self.client.relay().map(|hello| hello.nonce),
        }
    }

    fn await_successor(
        &self,
        nonce: Option<u64>,
        error: Error,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.check_open()?;
            if let Some(node) = self.node.get() {
                return node
                    .incarnations
                    .await_successor(nonce, error, deadline)
                    .await;
            }
            let has_changed = nonce.is_none() || self.nonce() != nonce;
            let is_gone = error.kind() == ErrorKind::Closed || has_changed && error.retryable();
            if is_gone {
                self.check_directory()
                    .map_err(|cause| in_place_of(&error, cause))?;
            }
            if !is_gone || deadline.remaining() <= PAUSE {
                return Err(self.explain(self.final_error(error)));
            }
            self.env.sleep(PAUSE).await;
            // If no node is found in time, the operation reports that.
            let _found = deadline
                .limit(self.found.wait(|found| found.then_some(())))
                .await;
            Ok(())
        })
    }

    fn final_error(&self, error: Error) -> Error {
        if error.kind() != ErrorKind::Closed || self.closed() {
            return error;
        }
        let text = "the process that ran the node has closed it: try again";
        let passing = || Error::new(ErrorKind::QuorumUnavailable, text);
        in_place_of(&error, self.check_directory().err().unwrap_or_else(passing))
    }

    fn check_archive(&self) -> Result<()> {
        match self.node.get() {
            Some(_) => Ok(()),
            None => self.last_settings.check_archive(),
        }
    }

    fn amend(&self, status: &mut Status) {
        let misses_archive = self.settings.archive.is_some() && status.archive_lag_ms.is_none();
        let is_visited = self.node.get().is_none() && may_have_visitor(self.directory());
        let of_visitor =
            (misses_archive && is_visited).then(|| Error::invalid(VISITOR_LACKS_ARCHIVE));
        if self.check_archive().is_err() {
            status.archive_lag_ms = None;
            status.archive_eventual_lag_ms = None;
        }
        for error in self.other_settings().chain(of_visitor) {
            status.notes.insert(0, error.message().to_owned());
            if status.available {
                "degraded".clone_into(&mut status.health);
            }
        }
    }

    fn await_ready(self: Arc<Self>, wait: ReadyWait) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            loop {
                self.check_open()?;
                if let Some(node) = self.node.get() {
                    return Arc::clone(&node.incarnations).await_ready(wait).await;
                }
                self.check_directory()?;
                let ended = tokio::select! {
                    biased;
                    ended = wait(driver_of(&self.client).backend().control()) => ended,
                    // This process has taken over, so its client may never get an answer.
                    () = self.found.wait(|_| self.node.get().map(drop)) => continue,
                };
                match ended {
                    // The process that runs the node is closing it. Another one takes over.
                    Err(error) if error.kind() == ErrorKind::Closed => {}
                    Err(error) => return Err(error),
                    // The node may have joined its cluster only now.
                    Ok(()) => match self.meet(self.env.deadline(PROBE_TIMEOUT)).await {
                        Err(error) if error.retryable() => {}
                        met => return met,
                    },
                }
                self.env.sleep(PAUSE).await;
            }
        })
    }

    fn close(self: Arc<Self>, timeout: Duration) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            self.closed.store(true, Ordering::Release);
            // A takeover in progress sees the flag and gives the directory back first.
            let _turn = self.turn.lock().await;
            let deadline = self.env.deadline(timeout);
            let closed = self.close_node(timeout).await;
            // A client has no data to lose.
            let _closed = self.client.close(Some(deadline.remaining())).await;
            self.env.stop();
            closed
        })
    }

    fn abandon(&self) {
        self.closed.store(true, Ordering::Release);
        if let Some(node) = self.node.get() {
            driver_of(node).abandon();
        }
        driver_of(&self.client).abandon();
        // A takeover in progress needs its tasks to clean up.
        if self.turn.try_lock().is_ok() {
            self.env.stop();
        }
    }
}

#[cfg(test)]
mod tests {
    use ringkeep_base::{Env, Settings};

    use super::*;
    use crate::Node;

    #[tokio::test]
    async fn only_a_closed_handle_reports_closed() {
        let directory = tempfile::tempdir().unwrap();
        let settings = Settings {
            path: Some(directory.path().to_owned()),
            ..Settings::default()
        };
        let env = Env::system(tokio::runtime::Handle::current()).unwrap();
        let core = AttachedCore::new(settings, env.clone(), Arc::new(Node::open)).unwrap();
        let closed = Error::new(ErrorKind::Closed, "the node has closed");

        let too_late = core.await_successor(None, closed.clone(), env.deadline(Duration::ZERO));
        assert!(too_late.await.unwrap_err().retryable());

        let uncertain = closed.clone().maybe_applied_if(true);
        let uncertain = core.final_error(uncertain.with_request(Some("name".to_owned())));
        assert!(uncertain.retryable() && uncertain.maybe_applied());
        assert_eq!(uncertain.request(), Some("name"));

        core.abandon();
        assert_eq!(core.final_error(closed).kind(), ErrorKind::Closed);
    }
}
