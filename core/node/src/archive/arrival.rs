//! Checks that the archiver's uploads arrive where the other members look for them. Its URL may lead it to a mirror of
//! the archive, which it cannot tell by itself. Nobody knows which place is meant, so each difference is an error.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::access::foreign_head;
use super::requests::ask_member;
use crate::NodeCore;
use ringkeep_archive::Archive;
use ringkeep_base::env::Deadline;
use ringkeep_base::{Error, ErrorKind, NodeNumber, Result};
use ringkeep_peers::{TopologySource, current};
use ringkeep_ring::{ArchiveEdition, HeadRevision, majority};
use ringkeep_wire::control::{FindUpload, Kind, UploadSearch};

/// How long the other members have once most have found an upload.
const STRAGGLER_TIME: Duration = Duration::from_secs(1);
/// How long a request waits for the read of another one. Its sender then asks again.
const QUEUE_TIME: Duration = Duration::from_secs(1);
const ASK_PAUSE: Duration = Duration::from_millis(250);

/// Looks for an upload at this node's URL. A read of the head serves all requests that came before it began.
pub(super) async fn find_upload(core: &NodeCore, upload: &FindUpload) -> Result<UploadSearch> {
    let status = &core.archive_status;
    let Some(archive) = status.archive() else {
        return Ok(UploadSearch::Abstained);
    };
    if !status.has_url(&upload.url) {
        return Ok(UploadSearch::Abstained);
    }
    let search = || search_known_head(core, archive, upload.revision);
    if search() == UploadSearch::Found {
        return Ok(UploadSearch::Found);
    }
    let asked = core.env.now();
    let queue_time = core.env.deadline(QUEUE_TIME);
    let mut last_read = queue_time.limit(status.upload_search.lock()).await?;
    let is_current = last_read.is_some_and(|began| began > asked);
    if !is_current && search() != UploadSearch::Found {
        let began = core.env.now();
        archive.read_edition().await?;
        *last_read = Some(began);
    }
    Ok(search())
}

fn search_known_head(core: &NodeCore, archive: &Archive, revision: HeadRevision) -> UploadSearch {
    let Some(head) = archive.known_head() else {
        return UploadSearch::Missed;
    };
    if foreign_head(core, archive).is_some() {
        return UploadSearch::Missed;
    }
    match head.includes(revision) {
        Some(true) => UploadSearch::Found,
        Some(false) => UploadSearch::Missed,
        None => UploadSearch::Inconclusive,
    }
}

/// Waits until most of the running members with an archiver's URL have found its upload there.
///
/// # Errors
/// `Io` if any of them misses it, and `Timeout`.
pub(super) async fn check_members_find(
    core: &NodeCore,
    archiver: NodeNumber,
    upload: &FindUpload,
    mut deadline: Deadline,
) -> Result<()> {
    let topology = current(core.topology.as_ref())?;
    let mut answers = FuturesUnordered::new();
    for member in topology.members.values() {
        if member.number != archiver && is_running(core, member.number) {
            let answer = ask_for_upload(core, member.number, upload, deadline);
            answers.push(async move { (&member.id, answer.await) });
        }
    }
    let mut witnesses = 1 + answers.len();
    let mut confirmations = 1;
    while let Ok(Some((id, search))) = deadline.limit(answers.next()).await {
        match search {
            UploadSearch::Found => confirmations += 1,
            UploadSearch::Missed => return Err(not_arrived(&format!("member {id}"))),
            UploadSearch::Inconclusive => {}
            UploadSearch::Abstained => witnesses -= 1,
        }
        if confirmations >= majority(witnesses) {
            deadline = deadline.min(core.env.deadline(STRAGGLER_TIME));
        }
    }
    if confirmations < majority(witnesses) {
        let text =
            "too few members have read the last upload from the bucket: check their access to it";
        return Err(Error::new(ErrorKind::Timeout, text));
    }
    Ok(())
}

/// Asks until a member has read the head. One that goes down keeps its say, because it may return.
async fn ask_for_upload(
    core: &NodeCore,
    node: NodeNumber,
    upload: &FindUpload,
    deadline: Deadline,
) -> UploadSearch {
    while is_running(core, node) {
        let request = Kind::FindUpload(upload.clone());
        if let Ok(Kind::UploadSearch(search)) = ask_member(core, node, request, deadline).await {
            return search;
        }
        core.env.sleep(ASK_PAUSE).await;
    }
    UploadSearch::Inconclusive
}

fn is_running(core: &NodeCore, node: NodeNumber) -> bool {
    let Some(topology) = core.topology.current() else {
        return false;
    };
    let is_member = topology.members.contains_key(&node) && !topology.is_removed(node);
    is_member && !core.peers.is_down(node)
}

/// Checks that the head which a closing node finds is not older than another member's last upload. A newer or an
/// incomplete archive passes, because another member may have replaced or healed it in its own close.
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
