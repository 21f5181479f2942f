//! The last upload of a member that acknowledges nothing any more. It needs no other member. Each acknowledged write
//! is on some member, so the archive has all of them once all members have closed, in any order.

use std::sync::Arc;
use std::time::Duration;

use super::head::{HeadWriter, is_closed, is_restoring};
use super::status::is_permanent;
use super::upload::Upload;
use super::{eventual, strong};
use crate::NodeCore;
use crate::ephemeral::notice;
use ringkeep_archive::{Head, State};
use ringkeep_base::env::Deadline;
use ringkeep_base::{Backoff, Error, ErrorKind, Result};

/// An ephemeral member gives up its handover this long before its deadline, to upload its replicas.
pub(crate) const CLOSING_TIME: Duration = Duration::from_secs(5);
/// Pauses after a failure. Members that close together overtake each other.
const BACKOFF: Backoff = Backoff::from_ms(10, 500);

impl NodeCore {
    /// Uploads this member's replicas, unless it has handed them over.
    ///
    /// # Errors
    /// The reason why the archive could not be written in time, or is of no use. It is logged, too.
    pub(crate) async fn archive_at_close(self: &Arc<Self>, deadline: Deadline) -> Result<()> {
        let Some(writer) = HeadWriter::of(self) else {
            return Ok(());
        };
        let is_member = self.serving.get().is_some() && !self.topology.standing.has_left();
        // A member that has given up its cluster may not have finished its upload.
        let is_giving_up = self.gate.starts_afresh() && !self.gate.is_superseded();
        if !is_member || (self.gate.fenced().is_some() && !is_giving_up) {
            return Ok(());
        }
        let mismatch = self.archive_status.mismatch();
        let uploaded = upload_own(&writer, deadline).await;
        // Members with another archive will never complete this one.
        let is_complete = writer
            .archive
            .known_head()
            .is_some_and(|head| head.is_complete());
        let mut defect = self.archive_status.damage();
        if !is_complete {
            defect = defect.or(mismatch);
        }
        let Some(error) = uploaded.err().or(defect) else {
            return Ok(());
        };
        // A cluster that has not opened has no data of its own.
        if self.topology.is_opening() {
            return Ok(());
        }
        let text = format!(
            "this node has closed without archiving its last writes: {}. Keep its directory, unless other members \
            go on",
            error.message()
        );
        notice::error(&text);
        Err(Error::new(error.kind(), text))
    }
}

/// Uploads this member's replicas and records that it has closed. It tries until the deadline.
pub(super) async fn upload_own(writer: &HeadWriter, deadline: Deadline) -> Result<()> {
    let env = &writer.core.env;
    let mut backoff = BACKOFF;
    let text = "the time ran out: raise timeouts.close_ms and the grace period of the platform";
    let mut failure = Error::new(ErrorKind::Timeout, text);
    loop {
        match deadline.limit(Box::pin(attempt(writer))).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) if is_permanent(&error) => return Err(error),
            Ok(Err(error)) => failure = error,
            Err(_) => return Err(failure),
        }
        env.sleep(backoff.jittered(env).min(deadline.remaining()))
            .await;
    }
}

async fn attempt(writer: &HeadWriter) -> Result<()> {
    let head = writer.read_or_create().await?;
    writer.check_own(&head)?;
    if is_restoring(&head) || writer.is_removed(&head) {
        return Ok(());
    }
    writer.core.archive_status.check_directories()?;
    writer.raise_own_watermark(&head).await;
    let identity = &writer.core.identity;
    let close = |head: &mut Head| {
        for member in &mut head.members {
            if member.id == identity.id {
                member.closed_start = Some(identity.start);
            }
        }
        if is_closed(head) && head.state == State::Open {
            let now_ms = Some(writer.core.env.unix_ms());
            head.strong_ms = now_ms.max(head.strong_ms);
            head.eventual_ms = now_ms.max(head.eventual_ms);
        }
        Ok(())
    };
    // These come first, because they can drain into this node's own copies.
    let mut upload = Upload::new(writer, head);
    eventual::add_fallbacks(writer, &mut upload).await?;
    let mut upload = upload.begin_next().await?;
    eventual::add_own(writer, &mut upload).await?;
    let mut upload = upload.begin_next().await?;
    strong::add_own(writer, &mut upload).await?;
    upload.finish(&close).await
}
