//! A store waits for the members to write their archive.

use std::time::Duration;

use super::RETRY_PAUSE;
use crate::unarchived::Timeline;
use crate::{AdminOperation, Store, Task, check_timeout};
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_peers::no_cluster;

/// How long `wait_archived` waits by default.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// A language may read the clock in another way, and be this much ahead.
const CLOCK_SLACK_MS: u64 = 20;

/// The attempts of a wait, which explain its timeout.
#[derive(Default)]
struct Attempts {
    last_task: Option<Task>,
    last_error: Option<Error>,
}

impl Attempts {
    fn advice(&self) -> String {
        if let Some(error) = &self.last_error {
            return error.message().to_owned();
        }
        let activity = self.last_task.as_ref().map(|task| task.report().detail);
        match activity.filter(|activity| !activity.is_empty()) {
            Some(activity) => format!("{activity}. See `ringkeep status`"),
            None => "see `ringkeep status`".to_owned(),
        }
    }
}

impl Store {
    /// Waits until the archive has all writes that were acknowledged before this call. They then survive the loss of
    /// all replicas. The default timeout is one minute.
    ///
    /// # Errors
    /// `InvalidArgument` if the cluster has no archive, and `Timeout`. `Corruption` if a recovery may have lost a
    /// write of this store since its last successful wait. From then on, only `wait_archived_since` can succeed.
    pub fn wait_archived(&self, timeout: Option<Duration>) -> BoxFuture<'static, Result<()>> {
        self.wait_archived_since(0, timeout)
    }

    /// The same, but the loss of a write that was acknowledged before `since_ms` does not count. That is a Unix time by
    /// the clock of this machine.
    ///
    /// # Errors
    /// The same, and `InvalidArgument` for a time in the future.
    pub fn wait_archived_since(
        &self,
        since_ms: u64,
        timeout: Option<Duration>,
    ) -> BoxFuture<'static, Result<()>> {
        let store = self.clone();
        Box::pin(async move {
            let timeout = check_timeout(timeout.unwrap_or(WAIT_TIMEOUT))?;
            if since_ms > store.env().unix_ms() + CLOCK_SLACK_MS {
                let text = "since is in the future: pass the time at which the writes began, by the clock of this machine";
                return Err(Error::invalid(text).during("wait_archived"));
            }
            let mut attempts = Attempts::default();
            let waiting = wait_archived(&store, since_ms, &mut attempts);
            let waited = store.env().deadline(timeout).limit(waiting).await;
            waited.unwrap_or_else(|_| {
                let advice = attempts.advice();
                let text = format!("the writes are not archived after {timeout:?}: {advice}");
                Err(Error::new(ErrorKind::Timeout, text).during("wait_archived"))
            })
        })
    }
}

/// Asks again if a member is busy or gone, because a later wait includes the same writes.
async fn wait_archived(store: &Store, since_ms: u64, attempts: &mut Attempts) -> Result<()> {
    let timeline = || store.topology().as_deref().map(Timeline::of);
    let wait = store
        .0
        .unarchived
        .begin_wait(since_ms, timeline(), store.env())?;
    loop {
        let age_ms = store.0.unarchived.age_ms(&wait, store.env());
        match ask_member(store, age_ms, attempts).await {
            Err(error) if error.kind() == ErrorKind::ConditionFailed => {
                return Err(store.0.unarchived.report_loss());
            }
            Err(error) if error.retryable() => attempts.last_error = Some(error),
            // The member joins again.
            Err(error) if error.kind() == ErrorKind::Closed && !store.env().stopped() => {}
            Err(error) => return Err(error),
            Ok(()) => break,
        }
        store.env().sleep(RETRY_PAUSE).await;
    }
    store.refresh().await?;
    let timeline = timeline().ok_or_else(no_cluster)?;
    store.0.unarchived.end_wait(&wait, timeline)
}

/// Waits for one member. Its answer counts only if it writes to the archive of this store.
async fn ask_member(store: &Store, age_ms: u64, attempts: &mut Attempts) -> Result<()> {
    // A process with the right archive may still take the node over.
    let check_archive = || {
        let checked = store.0.driver.check_archive();
        checked.map_err(|error| Error::new(ErrorKind::QuorumUnavailable, error.message()))
    };
    check_archive()?;
    let operation = AdminOperation::WaitArchived { age_ms };
    let task = store.start_task(operation).await?;
    attempts.last_task = Some(task.clone());
    task.wait(None).await?;
    check_archive()
}
