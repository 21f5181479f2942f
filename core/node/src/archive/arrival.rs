//! Checks that the archiver's uploads arrive where the other members look for them. Its URL may lead it to a mirror of
//! the archive, which it cannot tell by itself. Nobody knows which place is meant, so each difference is an error.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::access::foreign_head;
use super::requests::ask_member;
use crate::NodeCore;
use ringkeep_base::env::Deadline;
use ringkeep_base::{Error, ErrorKind, NodeNumber, Result};
use ringkeep_peers::current;
use ringkeep_ring::{ArchiveEdition, majority};
use ringkeep_wire::control::{ArchiveNews, FindUpload, FoundArchive, Kind};

/// How long the members have to read the head, and how much longer once most have found the upload.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
const STRAGGLER_TIME: Duration = Duration::from_secs(1);

/// Says what this node finds at its URL now. It reads the head unless the known one has the upload.
pub(super) async fn find_upload(core: &NodeCore, upload: &FindUpload) -> Result<FoundArchive> {
    let status = &core.archive_status;
    let Some(archive) = status.archive().filter(|_| status.has_url(&upload.url)) else {
        return Ok(FoundArchive {
            edition: None,
            has_url: false,
        });
    };
    let mut edition = archive.found().unwrap_or_default();
    if !has_upload(edition, upload.edition) {
        let deadline = core.env.deadline(READ_TIMEOUT);
        edition = deadline.limit(archive.read_edition()).await??;
    }
    if foreign_head(core, archive).is_some() {
        edition = None;
    }
    Ok(FoundArchive {
        edition,
        has_url: true,
    })
}

fn has_upload(found: Option<ArchiveEdition>, upload: ArchiveEdition) -> bool {
    found.is_some_and(|found| found.includes(upload))
}

/// Checks that no member misses the last upload of an archiver. Those that cannot read the head in time have no say.
pub(super) async fn check_members_find(
    core: &NodeCore,
    archiver: NodeNumber,
    news: &ArchiveNews,
) -> Result<()> {
    let Some(edition) = news.edition else {
        return Ok(());
    };
    let upload = FindUpload {
        url: news.url.clone(),
        edition,
    };
    let topology = current(core.topology.as_ref())?;
    let mut deadline = core.env.deadline(READ_TIMEOUT);
    let mut answers = FuturesUnordered::new();
    for member in topology.members.values() {
        if member.number != archiver && !core.peers.is_down(member.number) {
            let answer = ask_for_upload(core, member.number, upload.clone(), deadline);
            answers.push(async move { (&member.id, answer.await) });
        }
    }
    let most = majority(1 + answers.len());
    let mut confirmations = 1;
    while let Ok(Some((id, answer))) = deadline.limit(answers.next()).await {
        let Some(found) = answer.filter(|found| found.has_url) else {
            continue;
        };
        if !has_upload(found.edition, edition) {
            return Err(not_arrived(&format!("member {id}")));
        }
        confirmations += 1;
        if confirmations == most {
            deadline = deadline.min(core.env.deadline(STRAGGLER_TIME));
        }
    }
    Ok(())
}

async fn ask_for_upload(
    core: &NodeCore,
    node: NodeNumber,
    upload: FindUpload,
    deadline: Deadline,
) -> Option<FoundArchive> {
    match ask_member(core, node, Kind::FindUpload(upload), deadline).await {
        Ok(Kind::FoundArchive(found)) => Some(found),
        _ => None,
    }
}

/// Checks a closing node's head against an earlier upload of another member. If this one is ahead, or incomplete, some
/// other close may have replaced or healed the archive.
pub(super) fn check_own_head(
    found: Option<ArchiveEdition>,
    upload: Option<ArchiveEdition>,
) -> Result<()> {
    let Some((found, upload)) = found.zip(upload) else {
        return Ok(());
    };
    if found.is_behind(upload) || found.created_ms < upload.created_ms {
        return Err(not_arrived("this node"));
    }
    Ok(())
}

fn not_arrived(reader: &str) -> Error {
    let text = format!(
        "{reader} does not find the last uploads at the URL of the archive: give all members the same volume or endpoint"
    );
    Error::new(ErrorKind::Io, text)
}
