//! Keeps the cluster's data in its archive, and loads it into a new cluster (see decision 0064):
//!
//! - `Archiver` runs on one member at a time. In each `pass`, it polls all members and uploads what has changed in
//!   `strong` and `eventual` shards.
//! - `opening` loads the archive before a new cluster serves anybody.
//! - `closing` uploads the replicas of a member that ends.
//! - `survivor` gives up a cluster of ephemeral members that has lost a majority.
//! - `watermark` refuses directories from old disk images.
//! - All of them change the head through `HeadWriter`. `ArchiveStatus` has what every member knows.

mod archiver;
mod closing;
mod eventual;
mod head;
mod loader;
mod opening;
mod poll;
mod requests;
mod silence;
mod status;
mod strong;
mod survivor;
mod upload;
mod watermark;

use std::sync::Arc;
use std::time::Duration;

use crate::NodeCore;
use crate::ephemeral::notice;
use archiver::Archiver;
pub(crate) use closing::CLOSING_TIME;
use head::HeadWriter;
pub(crate) use requests::await_archived;
use ringkeep_archive::Member;
use ringkeep_base::{Error, Result};
use ringkeep_peers::TopologySource;
pub(crate) use status::{ArchiveStatus, is_permanent};

/// How long a member that starts waits for the head. It serves without it, because the archive may be unreachable.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(2);

impl NodeCore {
    /// Starts this node's tasks for the archive, if it has one. A member whose cluster was succeeded stops at once.
    ///
    /// # Errors
    /// `InvalidArgument` if that member cannot join the next generation by itself.
    pub(crate) async fn start_archiving(self: &Arc<Self>) -> Result<()> {
        let Some(writer) = HeadWriter::of(self) else {
            return Ok(());
        };
        if self.topology.current().is_some_and(|known| !known.opening) {
            let limit = self.env.deadline(FIRST_READ_TIMEOUT);
            // The archiver reports an archive that cannot be used.
            let _resumed = limit.limit(Box::pin(resume(&writer))).await;
        }
        self.env.spawn(Archiver::run(writer.clone()));
        if self.joins_again() {
            self.env.spawn(survivor::watch(writer));
        } else if let Some(reason) = self.gate.fenced() {
            return Err(reason.clone());
        }
        Ok(())
    }

    /// Whether another incarnation can take the place of this one.
    fn joins_again(&self) -> bool {
        self.settings.ephemeral && !self.settings.seeds.is_empty()
    }

    /// Stops this member, because a later generation has taken over the archive. An ephemeral one joins that.
    fn stop_as_succeeded(&self) {
        if self.gate.is_closed() {
            return;
        }
        let cause = "another cluster has taken over the archive of this one, so this node's data is out of date";
        if self.joins_again() {
            notice::error(&format!(
                "{cause}: it stops serving, and joins the new cluster. If both are meant to run, give each its own archive"
            ));
            self.gate.supersede();
        } else {
            let text = format!(
                "{cause}: start it on an empty directory. To keep its data instead, give it another archive"
            );
            self.gate.fence(&Error::invalid(text));
        }
    }
}

/// Checks that a member with a directory still belongs to the cluster of the archive, and records that it is back.
async fn resume(writer: &HeadWriter) -> Result<()> {
    let core = &writer.core;
    let Some(head) = writer.archive.read_head().await? else {
        return Ok(());
    };
    if writer.is_succeeded(&head) {
        core.stop_as_succeeded();
    }
    writer.check_own(&head)?;
    core.archive_status.begin_with(&head);
    let is_closed =
        |member: &Member| member.id == core.identity.id && member.closed_start.is_some();
    if head.members.iter().any(is_closed) {
        writer.resume().await?;
    }
    Ok(())
}
