//! Each member tries the bucket now and then. Otherwise it would only learn in its close that it cannot write, or
//! that the URL leads it to another place than the others.

use std::time::Duration;

use futures_util::future::join_all;

use super::head::HeadWriter;
use super::requests::ask_member;
use crate::NodeCore;
use crate::life::marks;
use ringkeep_archive::Head;
use ringkeep_base::dates::rfc3339;
use ringkeep_base::env::Deadline;
use ringkeep_base::{Error, ErrorKind, NodeNumber, Result};
use ringkeep_ring::ArchiveEdition;
use ringkeep_wire::control::{FindArchive, FoundArchive, Kind};

const READ_INTERVAL: Duration = Duration::from_secs(20);
/// The members together write once in this time, because writes cost money.
const WRITE_INTERVAL: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// How long the voters have to say whether they find an archive.
const FIND_TIMEOUT: Duration = Duration::from_secs(5);
const FIND_PAUSE: Duration = Duration::from_millis(20);

/// Notes that the cluster has an archive at this node's URL, also for the next process.
pub(super) fn expect_archive(core: &NodeCore, edition: ArchiveEdition) {
    if let (Some(archive), Some(url)) = (core.archive_status.archive(), &core.settings.archive) {
        archive.expect(edition);
        marks::set_archive(core.engine.as_ref(), url, edition.created_ms);
    }
}

/// Looks for the archive that another member is about to create or load.
pub(super) async fn find_archive(core: &NodeCore, url: &str) -> Result<FoundArchive> {
    let status = &core.archive_status;
    if !status.has_url(url) {
        return Ok(FoundArchive { edition: None });
    }
    let Some(archive) = status.archive() else {
        return Ok(FoundArchive { edition: None });
    };
    // What this node expects may come from the member that asks, so it counts only if the read finds nothing.
    if archive.known_head().is_none()
        && let Err(error) = archive.read_head().await
        && archive.edition().is_none()
    {
        return Err(error);
    }
    Ok(FoundArchive {
        edition: archive.edition(),
    })
}

impl HeadWriter {
    /// Asks the other voters for their archive. No archiver may have told this member of it yet, as in a new cluster.
    /// Returns the answers of those that have given one.
    pub(super) async fn expect_what_others_find(&self) -> Result<Vec<FoundArchive>> {
        let core = &self.core;
        let mut others = self.topology()?.voters.clone();
        others.retain(|node| Some(*node) != core.topology.number());
        let deadline = core.env.deadline(FIND_TIMEOUT);
        let ask = |node: &NodeNumber| deadline.limit(self.ask_for_archive(*node, deadline));
        let replies = join_all(others.iter().map(ask)).await;
        let answers = Vec::from_iter(replies.into_iter().flatten().flatten());
        let editions = answers.iter().filter_map(|found| found.edition);
        if let Some(latest) = editions.max_by_key(|edition| edition.strong_ms) {
            expect_archive(core, latest);
        }
        Ok(answers)
    }

    /// Checks that a new cluster may load this head. If its founders find different archives, neither their number nor
    /// the later writes show which one is meant.
    pub(super) async fn check_founders_agree(&self, head: &Head) -> Result<()> {
        let answers = self.expect_what_others_find().await?;
        let mut editions = answers.iter().filter_map(|found| found.edition);
        if let Some(other) = editions.find(|other| other.created_ms != head.created_ms) {
            let text = format!(
                "the founders find different archives at this URL, created at {} and at {}: give all members the same \
                volume or endpoint, and start them again",
                rfc3339(head.created_ms.min(other.created_ms)),
                rfc3339(head.created_ms.max(other.created_ms))
            );
            return Err(Error::new(ErrorKind::Io, text));
        }
        self.archive.check_place().await
    }

    /// Asks until a member answers or is down. A founder may not know yet that it is one.
    async fn ask_for_archive(&self, node: NodeNumber, deadline: Deadline) -> Option<FoundArchive> {
        let core = &self.core;
        let url = core.settings.archive.clone()?;
        while !core.peers.is_down(node) {
            let request = Kind::FindArchive(FindArchive { url: url.clone() });
            if let Ok(Kind::FoundArchive(found)) = ask_member(core, node, request, deadline).await {
                return Some(found);
            }
            core.env.sleep(FIND_PAUSE).await;
        }
        None
    }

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
