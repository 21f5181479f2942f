//! Each member tries the bucket now and then. Otherwise it would only learn in its close that it cannot write, or
//! that the URL leads it to another place than the others.

use std::time::Duration;

use super::head::HeadWriter;
use crate::NodeCore;
use crate::life::marks;
use ringkeep_base::Result;

const READ_INTERVAL: Duration = Duration::from_secs(20);
/// The members together write once in this time, because writes cost money.
const WRITE_INTERVAL: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Notes that the cluster has an archive at this node's URL, also for the next process.
pub(super) fn expect_archive(core: &NodeCore, created_ms: u64) {
    if let (Some(archive), Some(url)) = (core.archive_status.archive(), &core.settings.archive) {
        archive.expect(created_ms);
        marks::set_archive(core.engine.as_ref(), url, created_ms);
    }
}

impl HeadWriter {
    /// Tells the status whether this member can use the bucket, until the node closes.
    pub(super) async fn watch_access(self) {
        // This takes many requests, for which an objection has no time.
        let has_written = self.archive.prepare_changes().await.is_ok();
        tokio::select! {
            biased;
            () = self.core.gate.closed() => {}
            () = self.repeat_trials(has_written) => {}
        }
    }

    async fn repeat_trials(&self, has_written: bool) {
        let env = &self.core.env;
        let mut written = has_written.then(|| env.now());
        let mut has_failed = !has_written;
        loop {
            let pause = if has_failed {
                RETRY_PAUSE
            } else {
                READ_INTERVAL
            };
            env.sleep(pause).await;
            let began = env.now();
            let mut tried = self.try_read().await;
            if tried.is_ok() && written.is_none_or(|at| at + self.write_interval() <= began) {
                tried = self.archive.try_write().await;
                written = tried.is_ok().then_some(began);
            }
            has_failed = tried.is_err();
            self.core.archive_status.note_access(tried.err(), began);
        }
    }

    async fn try_read(&self) -> Result<()> {
        self.archive.try_read().await?;
        self.archive.check_place().await
    }

    fn write_interval(&self) -> Duration {
        let members = self.topology().map_or(1, |topology| topology.members.len());
        WRITE_INTERVAL * u32::try_from(members).unwrap_or(1)
    }
}
