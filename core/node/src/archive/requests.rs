//! Answers the archiver's requests, and lets callers wait until their writes are archived.

use std::sync::Arc;
use std::time::Duration;

use super::access::{expect_archive, find_archive};
use super::arrival::{check_members_find, find_upload};
use super::power::{has_lost_power, learn_power_failures, power_failures};
use super::status::{ArchiveStatus, Heard, is_permanent};
use super::watermark::{raise_watermark, watermark};
use crate::NodeCore;
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::{Error, ErrorKind, NodeNumber, Result};
use ringkeep_engines::{has_lost_data, knows_damage};
use ringkeep_peers::current;
use ringkeep_wire::control::{
    self, ArchiveMarks, ArchiveNews, ArchiveTicket, FetchChanges, FindUpload, HurryArchive, Kind,
    PollArchive, PolledArchive, Watermark,
};
use ringkeep_wire::{Request, Response, check_record};

/// A caller asks the archiver again after this time. It may have handed its role to another member.
const ASK_INTERVAL: Duration = Duration::from_secs(2);
/// A wait ends after this time, because its caller may have gone. One that is still there begins another.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// A wait fails once members have missed this many uploads. One may have been lost with a damaged or deleted archive.
const MISSES_MAX: u32 = 3;

/// Sends a request about the archive to a member, which may be this node.
pub(super) fn ask_member(
    core: &NodeCore,
    node: NodeNumber,
    request: Kind,
    deadline: Deadline,
) -> BoxFuture<'_, Result<Kind>> {
    Box::pin(async move {
        if core.topology.number() == Some(node) {
            return answer_archive(core, request, node).await;
        }
        let request = Request::Control(control::encode(request));
        match core
            .peers
            .call(node, request, deadline)
            .await?
            .into_result()?
        {
            Response::Control(bytes) => control::accept_reply(control::decode(&bytes)?),
            _ => Err(control::unexpected_reply("a request about the archive")),
        }
    })
}

/// Answers a member's request about the archive. This node needs no access to the archive for that.
pub(crate) async fn answer_archive(
    core: &NodeCore,
    request: Kind,
    from: NodeNumber,
) -> Result<Kind> {
    let serving = core.serving()?;
    match request {
        Kind::PollArchive(poll) => answer_poll(core, poll).await.map(Kind::PolledArchive),
        Kind::FetchChanges(FetchChanges {
            shard,
            since,
            after,
        }) => {
            let page = serving.eventual.changes_page(shard, since, after.as_ref());
            let page = page.await?;
            if from != serving.number {
                for item in &page.items {
                    check_record(&item.key, item.record.as_deref().unwrap_or_default())?;
                }
            }
            Ok(Kind::Changes(page))
        }
        Kind::ArchiveNews(news) => {
            hear_archiver(core, news, from);
            // News demand nothing: this ticket is only an acknowledgement.
            Ok(Kind::ArchiveTicket(ticket(core, 0)))
        }
        Kind::HurryArchive(_) => Ok(Kind::ArchiveTicket(ticket(
            core,
            core.archive_status.demand(),
        ))),
        Kind::FindArchive(find) => find_archive(core, &find).await.map(Kind::FoundArchive),
        Kind::FindUpload(upload) => find_upload(core, &upload).await.map(Kind::UploadSearch),
        Kind::AskWatermark(ask) => {
            let unix_ms = if ask.raises {
                raise_watermark(core, ask.created_ms).await?
            } else {
                watermark(core, ask.created_ms)?
            };
            Ok(Kind::Watermark(Watermark { unix_ms }))
        }
        Kind::PowerFailures(heard) => {
            learn_power_failures(core, heard)?;
            power_failures(core).map(Kind::PowerFailures)
        }
        _ => Err(Error::invalid("not a request about the archive")),
    }
}

pub(super) fn hear_archiver(core: &NodeCore, news: ArchiveNews, from: NodeNumber) {
    let Ok(serving) = core.serving() else {
        return;
    };
    // Without the setting, this node would not notice that the archive is turned off.
    if core.settings.archive.is_some() {
        let archived_ms = news.eventual_ms.unwrap_or(0);
        serving.eventual.collector.set_archived_ms(archived_ms);
    }
    if core.archive_status.has_url(&news.url) {
        expect_what_archiver_finds(core, &news);
    }
    core.archive_status.hear(news, from, serving.number);
}

fn expect_what_archiver_finds(core: &NodeCore, news: &ArchiveNews) {
    if let Some(created_ms) = news.created_ms {
        expect_archive(core, created_ms);
    }
    if let (Some(revision), Some(archive)) = (news.revision, core.archive_status.archive()) {
        archive.expect(revision.edition);
    }
}

fn ticket(core: &NodeCore, demand: u64) -> ArchiveTicket {
    ArchiveTicket {
        nonce: core.identity.nonce,
        demand,
    }
}

async fn answer_poll(core: &NodeCore, poll: PollArchive) -> Result<PolledArchive> {
    if matches!(poll.marks, ArchiveMarks::Lost(_)) {
        // A recovery waits for this answer, and an owner with a failed disk can take no topology.
        core.topology.catch_up(poll.epoch).await;
    } else {
        core.topology.catch_up_or_refuse(poll.epoch).await?;
    }
    let serving = core.serving()?;
    let topology = current(core.topology.as_ref())?;
    let mut answer = PolledArchive::default();
    match &poll.marks {
        ArchiveMarks::Strong(marks) => {
            answer.ahead.extend(serving.strong.ahead_of(marks).await?);
        }
        ArchiveMarks::Lost(marks) => answer.ahead.extend(serving.strong.caught_up_with(marks)?),
        ArchiveMarks::Eventual(marks) => {
            answer.copies = serving.eventual.poll_changes(&topology, marks).await;
            let engine = core.engine.as_ref();
            answer.is_damaged = knows_damage(engine) || has_lost_data(engine);
        }
    }
    // A former owner deletes its replicas, which would then seem unchanged.
    answer.epoch = topology.epoch;
    answer.last_epoch = current(core.topology.as_ref())?.epoch;
    Ok(answer)
}

/// Waits until the archive has all writes that were acknowledged before this call. `report` gets what it waits for.
///
/// # Errors
/// `InvalidArgument` without an archive, and the failures of the archive that only an operator can end.
/// `Timeout` after a minute. `ConditionFailed` if a disk may have lost a write of the last `age_ms`. `Io` if a member
/// does not find the uploads at the URL.
pub(crate) async fn await_archived(
    core: Arc<NodeCore>,
    age_ms: u64,
    report: impl Fn(String) + Sync,
) -> Result<()> {
    let write_age = (age_ms, core.env.now());
    let end = core.env.deadline(WAIT_MAX);
    for attempt in 1.. {
        let (archiver, upload) = await_upload(&core, end, &report).await?;
        report("too few members have read the last upload from the bucket".to_owned());
        match check_members_find(&core, archiver, &upload, end).await {
            Ok(()) => break,
            Err(error) if error.kind() == ErrorKind::Io && attempt < MISSES_MAX => {}
            Err(error) => return Err(error),
        }
        core.env.sleep(ASK_INTERVAL).await;
    }
    if let Some(error) = core.archive_status.mismatch() {
        return Err(error);
    }
    if has_lost_power(&core, write_age).await? {
        return Err(Error::new(
            ErrorKind::ConditionFailed,
            "members have lost power since",
        ));
    }
    Ok(())
}

/// Asks the archiver for a pass. Returns that member, and the head that it has written.
async fn await_upload(
    core: &NodeCore,
    end: Deadline,
    report: &(impl Fn(String) + Sync),
) -> Result<(NodeNumber, FindUpload)> {
    let status: &ArchiveStatus = &core.archive_status;
    let mut ticket: Option<ArchiveTicket> = None;
    loop {
        status.check_exists()?;
        let Heard { news, from, .. } = status.heard.get();
        if core.gate.is_closed() || core.topology.standing.has_left() {
            let text = "this node is no longer a member: ask another one";
            return Err(Error::new(ErrorKind::QuorumUnavailable, text));
        }
        let activity = match &news.failure {
            Some(error) if is_permanent(error) => {
                let text = format!("the archive fails: {}", error.message());
                return Err(Error::new(error.kind(), text));
            }
            Some(error) => error.message(),
            None => "the archiver uploads the last writes",
        };
        if end.passed() {
            let text = format!("the archive still lacks writes: {activity}");
            return Err(Error::new(ErrorKind::Timeout, text));
        }
        report(activity.to_owned());
        let deadline = core.env.deadline(ASK_INTERVAL);
        let has_ticket = ticket.as_ref().is_some_and(|one| one.nonce == news.nonce);
        if let Some(archiver) = from
            && !has_ticket
        {
            let request = Kind::HurryArchive(HurryArchive {});
            if let Ok(Kind::ArchiveTicket(new)) =
                ask_member(core, archiver, request, deadline).await
            {
                ticket = Some(new);
            }
        }
        let serves = |news: &ArchiveNews| {
            let is_served =
                |one: &ArchiveTicket| one.nonce == news.nonce && one.demand <= news.served;
            news.revision.is_some() && ticket.as_ref().is_some_and(is_served)
        };
        let changed = status.heard.wait(|heard| {
            let has_changed = serves(&heard.news) || heard.from != from;
            has_changed.then(|| heard.clone())
        });
        if let Ok(heard) = deadline.limit(changed).await
            && let Some(archiver) = heard.from
            && let Some(revision) = heard.news.revision
            && serves(&heard.news)
        {
            let url = heard.news.url;
            return Ok((archiver, FindUpload { url, revision }));
        }
    }
}
