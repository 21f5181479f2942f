//! Each member tries the bucket now and then. Otherwise it would only learn in its close that it cannot write, or
//! that the URL leads it to another place than the others.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;

use super::head::HeadWriter;
use super::requests::ask_member;
use crate::NodeCore;
use crate::life::marks;
use ringkeep_archive::{Archive, Head};
use ringkeep_base::dates::rfc3339;
use ringkeep_base::env::Deadline;
use ringkeep_base::{Error, ErrorKind, NodeNumber, Result};
use ringkeep_peers::TopologySource;
use ringkeep_ring::{ArchiveEdition, majority};
use ringkeep_wire::control::{FindArchive, FoundArchive, Kind};

const READ_INTERVAL: Duration = Duration::from_secs(20);
/// The members together write once in this time, because writes cost money.
const WRITE_INTERVAL: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// How long the members have to say what they find, and how long each tries to read the head for that.
const FIND_TIMEOUT: Duration = Duration::from_secs(5);
const FRESH_READ_TIME: Duration = Duration::from_secs(1);
/// A head that was read earlier may have been replaced since.
const FINDING_AGE_MAX: Duration = Duration::from_secs(10);
const FIND_PAUSE: Duration = Duration::from_millis(50);

/// Notes that the cluster has an archive at this node's URL, also for the next process.
pub(super) fn expect_archive(core: &NodeCore, created_ms: u64) {
    if let (Some(archive), Some(url)) = (core.archive_status.archive(), &core.settings.archive) {
        archive.expect_created(created_ms);
        marks::set_archive(core.engine.as_ref(), url, created_ms);
    }
}

/// The last head, if it is that of another cluster, and this one is not about to load it.
pub(super) fn foreign_head(core: &NodeCore, archive: &Archive) -> Option<Arc<Head>> {
    let topology = core.topology.current().filter(|known| !known.opening)?;
    let head = archive.known_head()?;
    (head.roster.cluster != topology.cluster).then_some(head)
}

/// The archive with the latest writes that other members find at this node's URL.
pub(super) fn latest(answers: &[Option<FoundArchive>]) -> Option<ArchiveEdition> {
    let at_url = answers.iter().flatten().filter(|found| found.has_url);
    let editions = at_url.filter_map(|found| found.edition);
    editions.max_by_key(|edition| edition.strong_ms)
}

/// Says what this node finds at its URL, and never what it has only heard.
pub(super) async fn find_archive(core: &NodeCore, find: &FindArchive) -> Result<FoundArchive> {
    let status = &core.archive_status;
    let Some(archive) = status.archive() else {
        return Ok(FoundArchive {
            edition: None,
            has_url: false,
        });
    };
    let _an_earlier_read_serves = core
        .env
        .deadline(FRESH_READ_TIME)
        .limit(archive.read_head())
        .await;
    let edition = match foreign_head(core, archive) {
        Some(_) => None,
        None => archive.found()?,
    };
    if edition.is_some() && archive.head_age() > Some(FINDING_AGE_MAX) {
        let text = "this node cannot read the head now";
        return Err(Error::new(ErrorKind::Timeout, text));
    }
    if find.edition.is_some() && find.edition != edition {
        status.has_met_dissent.store(true, Ordering::Relaxed);
    }
    Ok(FoundArchive {
        edition,
        has_url: status.has_url(&find.url),
    })
}

/// Shows whether a founder runs. One that has died before its first gossip never counts as down.
fn is_connected(core: &NodeCore, node: NodeNumber) -> bool {
    let (Some(topology), Some(address)) = (core.topology.current(), core.peers.address(node))
    else {
        return false;
    };
    let hello = core.peers.pool().hello(&address);
    let speaker = hello.and_then(|hello| topology.member_with_id(&hello.id));
    speaker.is_some_and(|member| member.number == node)
}

fn describe(edition: ArchiveEdition) -> String {
    let created = rfc3339(edition.created_ms);
    match edition.strong_ms {
        Some(time_ms) => format!(
            "one of {created} with the writes up to {}",
            rfc3339(time_ms)
        ),
        None => format!("an incomplete one of {created}"),
    }
}

impl HeadWriter {
    /// Asks the other members what they find, because no archiver may have told this one yet. Has an entry for each that
    /// runs, with its answer if that has come in time.
    pub(super) async fn expect_what_others_find(&self) -> Result<Vec<Option<FoundArchive>>> {
        let core = &self.core;
        let mut others = Vec::from_iter(self.topology()?.members.keys().copied());
        others.retain(|node| Some(*node) != core.topology.number());
        let deadline = core.env.deadline(FIND_TIMEOUT);
        let ask = |node: &NodeNumber| deadline.limit(self.ask_for_archive(*node, deadline));
        let replies = join_all(others.iter().map(ask)).await;
        let mut answers = Vec::new();
        for (node, reply) in others.into_iter().zip(replies) {
            let answer = reply.ok().flatten();
            if answer.is_some() || is_connected(core, node) {
                answers.push(answer);
            }
        }
        if let Some(latest) = latest(&answers) {
            // That member may be the misplaced one, and its time would outlive it.
            expect_archive(core, latest.created_ms);
        }
        Ok(answers)
    }

    /// Checks that a new cluster may load the head that this founder has found, or start empty if there is none. Of
    /// different archives, neither the number of founders nor the later writes show which one is meant.
    pub(super) async fn check_founders_agree(&self, head: Option<&Head>) -> Result<()> {
        let answers = self.expect_what_others_find().await?;
        let own = head.map(Head::edition);
        let mut editions = answers.iter().flatten().filter_map(|found| found.edition);
        let has_met_dissent = &self.core.archive_status.has_met_dissent;
        if let Some(other) = editions.find(|other| Some(*other) != own) {
            has_met_dissent.store(true, Ordering::Relaxed);
            let text = format!(
                "the founders find different archives. This node finds {}, and another founder {}: give all members the \
                same URL, and the same volume or endpoint",
                own.map_or_else(|| "nothing".to_owned(), describe),
                describe(other)
            );
            return Err(Error::new(ErrorKind::Io, text));
        }
        let confirmations = 1 + answers.iter().flatten().count();
        let founders = self.topology()?.members.len();
        if has_met_dissent.load(Ordering::Relaxed) && confirmations < majority(founders) {
            let text = "the founders have found different archives, and most no longer answer: start them again";
            return Err(Error::new(ErrorKind::QuorumUnavailable, text));
        }
        if own.is_none() && confirmations < majority(1 + answers.len()) {
            let text = "this node finds no archive, but most founders have not confirmed that: check their access to it";
            return Err(Error::new(ErrorKind::QuorumUnavailable, text));
        }
        Ok(())
    }

    /// Asks until a member answers or is down. A founder that does not know yet that it is one can seem to be down.
    async fn ask_for_archive(&self, node: NodeNumber, deadline: Deadline) -> Option<FoundArchive> {
        let core = &self.core;
        let find = FindArchive {
            url: core.settings.archive.clone()?,
            edition: self.archive.found().unwrap_or_default(),
        };
        while core.topology.is_opening() || !core.peers.is_down(node) {
            let request = Kind::FindArchive(find.clone());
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
        self.archive.check_place().await?;
        // A copy that another cluster has loaded keeps up with this one's time.
        match foreign_head(&self.core, &self.archive) {
            Some(head) => self.check_own(&head),
            None => Ok(()),
        }
    }

    fn write_interval(&self) -> Duration {
        let members = self.topology().map_or(1, |topology| topology.members.len());
        WRITE_INTERVAL * u32::try_from(members).unwrap_or(1)
    }
}
