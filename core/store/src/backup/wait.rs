//! A store waits for the members to write their archive.

use std::time::Duration;

use super::RETRY_PAUSE;
use crate::unarchived::Timeline;
use crate::{AdminOperation, Store, check_timeout};
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_peers::no_cluster;

/// How long `wait_archived` waits by default.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

impl Store {
    /// Waits until the archive has all writes that were acknowledged before this call. They then survive the loss of
    /// all replicas. The default timeout is one minute.
    ///
    /// # Errors
    /// `InvalidArgument` if the cluster has no archive, and `Timeout`. `Corruption` if a recovery may have lost a
    /// write of this store since its last successful wait. Further waits then fail, too, until it writes again.
    #[must_use]
    pub fn wait_archived(&self, timeout: Option<Duration>) -> BoxFuture<'static, Result<()>> {
        let store = self.clone();
        Box::pin(async move {
            let timeout = check_timeout(timeout.unwrap_or(WAIT_TIMEOUT))?;
            let mut obstacle = None;
            let waiting = wait_archived(&store, &mut obstacle);
            let waited = store.env().deadline(timeout).limit(waiting).await;
            waited.unwrap_or_else(|_| {
                let advice = obstacle
                    .as_ref()
                    .map_or("see `ringkeep status`", Error::message);
                let text = format!("the writes are not archived after {timeout:?}: {advice}");
                Err(Error::new(ErrorKind::Timeout, text).during("wait_archived"))
            })
        })
    }
}

/// Asks again if a member is busy or gone, because a later wait includes the same writes. Notes the last reason.
async fn wait_archived(store: &Store, obstacle: &mut Option<Error>) -> Result<()> {
    let timeline = || store.topology().as_deref().map(Timeline::of);
    let wait = store
        .0
        .unarchived
        .begin_wait(timeline(), store.env().now())?;
    loop {
        let age = store.env().now().saturating_duration_since(wait.since());
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        let waited = match store
            .start_task(AdminOperation::WaitArchived { age_ms })
            .await
        {
            Ok(task) => task.wait(None).await,
            Err(error) => Err(error),
        };
        match waited {
            Err(error) if error.kind() == ErrorKind::ConditionFailed => {
                return Err(store.0.unarchived.report_loss());
            }
            Err(error) if error.retryable() => *obstacle = Some(error),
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
