//! The last upload of a member that acknowledges nothing any more. It needs no other member. Each acknowledged write
//! is on some member, so the archive has all of them once all members have closed, in any order.

use std::sync::Arc;
use std::time::Duration;

use super::archiver::is_damage;
use super::arrival::check_own_head;
use super::head::HeadWriter;
use super::status::is_permanent;
use super::upload::{Upload, overtaken};
use super::{eventual, strong};
use crate::NodeCore;
use crate::life::marks;
use crate::notice;
use ringkeep_archive::Head;
use ringkeep_base::env::Deadline;
use ringkeep_base::{Backoff, Error, ErrorKind, Result};
use ringkeep_life::Phase;
use ringkeep_ring::shard::ShardId;
use ringkeep_ring::{ArchiveEdition, Kind};

/// An ephemeral member gives up its handover this long before its deadline, to upload its replicas.
pub(crate) const CLOSING_TIME: Duration = Duration::from_secs(5);
/// The time for one attempt to upload the replicas of a member that yields. It must suffice for the largest shard.
const UPLOAD_TIME: Duration = Duration::from_secs(3_600);
/// For this long, any error may pass, such as a token that is being renewed, or a bucket that its server does not find.
const PATIENCE: Duration = Duration::from_secs(60);
/// For this long, damage may be a passing fault of the server.
const DOUBT_TIME: Duration = Duration::from_secs(4);
/// A member's share is committed by itself only if it has this many bytes, and takes this long. That costs a write of the head.
const SHARE_BYTES_MIN: u64 = 256 << 10;
const SHARE_TIME_MIN: Duration = Duration::from_secs(2);
/// With a bucket that needs longer for the head, no time is left for that write.
const SHARE_LATENCY_MAX: Duration = Duration::from_secs(1);
/// A member then waits for the shares of the others, for one part in this many of the time that it has used, or has left.
const SHARE_WAIT_PART: u32 = 3;
/// A member doubts damage for that time, but for at most one part in this many of its close.
const DOUBT_PART: u32 = 6;
/// A member spends at most one part in this many of its close on reading the newest segments.
const CHECK_PART: u32 = 20;
/// The last member reads them for one part in this many of the time that it has left, unless that shows a fault.
const READ_BACK_PART: u32 = 3;
/// It reads at least this long, because only then does a request count as unanswered.
const READ_BACK_TIME_MIN: Duration = Duration::from_secs(7);
const READ_BACK_PAUSE: Duration = Duration::from_millis(250);
/// The last member to close merges this many bytes, or twice as many as its process has downloaded.
const MERGED_BYTES: u64 = 64 << 20;
/// A member that has left uploads nothing, so it waits no longer than this for the head.
const LAST_READ_TIME: Duration = Duration::from_secs(2);
/// Pauses after a failure. Members that close together overtake each other.
const BACKOFF: Backoff = Backoff::from_ms(10, 500);

/// Uploads this member's replicas, unless it has handed them over.
///
/// # Errors
/// The reason why the archive could not be written in time, or is of no use. It is logged, too.
pub(crate) async fn archive_at_close(core: &Arc<NodeCore>, deadline: Deadline) -> Result<()> {
    let Some(writer) = HeadWriter::of(core) else {
        return Ok(());
    };
    let phase = core.life.phase();
    if phase == Phase::Left && core.departures.ends_archive() {
        // If this fails, the archive only looks as if its cluster had been killed.
        let _released = deadline.limit(release(&writer)).await;
    }
    let upload_of_other = core.archive_status.upload_of_other(core.topology.number());
    if phase == Phase::Left {
        return check_successors(&writer, upload_of_other, deadline).await;
    }
    if core.serving.get().is_none() || !(phase.is_member() || phase == Phase::Yielding) {
        return Ok(());
    }
    let mismatch = core.archive_status.mismatch();
    writer.archive.hurry(deadline);
    let mut defect = core.archive_status.damage();
    if defect.is_none() {
        defect = find_new_damage(&writer, deadline).await;
    }
    let half = core.env.deadline(deadline.remaining() / 2);
    if defect.is_some()
        && matches!(
            half.limit(remove_damage(&writer, deadline)).await,
            Ok(Ok(true))
        )
    {
        defect = None;
    }
    let uploaded = upload_own(&writer, deadline).await;
    let has_time_to_doubt = deadline.remaining() > DOUBT_TIME;
    // The next steps must leave time for `read_back`.
    let early = core
        .env
        .deadline(deadline.remaining() * (READ_BACK_PART - 1) / READ_BACK_PART);
    if uploaded.is_ok() && defect.is_none() && core.archive_status.has_failure() {
        // The bucket may take writes, and yet fail to read old segments.
        let sampled = early.limit(writer.archive.check_newest()).await;
        defect = sampled.ok().and_then(Result::err);
    }
    // Another member may have healed it.
    if uploaded.is_ok()
        && defect.is_some()
        && matches!(deadline.limit(is_intact(&writer)).await, Ok(Ok(true)))
    {
        defect = None;
    }
    let is_last = |head: Arc<Head>| head.roster.is_closed() && head.restore.is_none();
    if uploaded.is_ok() && writer.archive.known_head().is_some_and(is_last) {
        // The next process merges what is left.
        if let Ok(Err(error)) = early.limit(merge_small_runs(&writer)).await
            && is_damage(&error)
            && defect.is_none()
        {
            defect = outwait(&writer, error, deadline).await.err();
        }
        if defect.is_none() && has_time_to_doubt {
            defect = read_back(&writer, deadline).await.err();
        }
    }
    let head = writer.archive.known_head();
    // Members with another archive will never complete this one.
    if !head.as_ref().is_some_and(|head| head.is_complete()) {
        defect = defect.or(mismatch);
    }
    if defect.is_none() {
        let found = head.as_deref().map(Head::edition);
        let arrived = check_own_head(found, upload_of_other);
        defect = arrived.and(writer.archive.check_steady()).err();
    }
    if defect.is_none() && head.is_some_and(|head| head.is_suspect) {
        let text = "the last recovery could not use the archive: check it with \"ringkeep archive verify\"";
        defect = Some(Error::corrupt(text));
    }
    let Some(error) = uploaded.err().or(defect) else {
        return Ok(());
    };
    // A cluster that has not opened has no data of its own.
    if core.topology.is_opening() {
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

/// Checks that the members which have taken over this one's replicas write the archive that it finds. Once it has gone,
/// nobody may be left to notice a difference.
async fn check_successors(
    writer: &HeadWriter,
    upload: Option<ArchiveEdition>,
    deadline: Deadline,
) -> Result<()> {
    if upload.is_none() {
        return Ok(());
    }
    let limit = deadline.min(writer.core.env.deadline(LAST_READ_TIME));
    let Ok(Ok(found)) = limit.limit(writer.archive.read_edition()).await else {
        return Ok(());
    };
    check_own_head(found, upload).inspect_err(|error| notice::error(error.message()))
}

/// Stops serving, and uploads this member's replicas for the new node that claims its place.
pub(crate) async fn yield_place(core: &Arc<NodeCore>) {
    let Some(writer) = HeadWriter::of(core) else {
        return;
    };
    core.shutdown.stop_serving().await;
    if let Err(error) = upload_own(&writer, core.env.deadline(UPLOAD_TIME)).await {
        notice::error(&format!(
            "this node cannot archive its replicas, and tries again: {}",
            error.message()
        ));
        core.env.sleep(core.life.config.times.renewal).await;
    }
}

/// Records that the cluster goes on without its archive.
async fn release(writer: &HeadWriter) -> Result<()> {
    let release = |head: &mut Head| {
        writer.check_own(head)?;
        head.roster.is_released = true;
        Ok(())
    };
    writer.archive.change(&release).await?;
    notice::warn("no remaining member has the setting archive, so later writes are not archived");
    Ok(())
}

/// Reads the newest segments, because nobody may do so again before they are the only copy. Each member does, since
/// nobody can heal them once one has closed.
async fn find_new_damage(writer: &HeadWriter, deadline: Deadline) -> Option<Error> {
    let core = &writer.core;
    let part = |parts: u32| core.env.deadline(deadline.remaining() / parts);
    // Only the archiver knows the newest head.
    if core.archive_status.heard.get().from != core.topology.number() {
        part(DOUBT_PART)
            .limit(writer.archive.read_head())
            .await
            .ok()?
            .ok()?;
    }
    let checked = part(CHECK_PART).limit(writer.archive.check_newest()).await;
    let damage = checked.ok()?.err().filter(is_damage)?;
    // The server may have erred for a moment.
    let doubt = part(DOUBT_PART).min(core.env.deadline(DOUBT_TIME));
    let mut backoff = BACKOFF;
    while !doubt.passed() {
        core.env.sleep(backoff.pause()).await;
        if matches!(doubt.limit(writer.archive.check_newest()).await, Ok(Ok(()))) {
            return None;
        }
    }
    Some(damage)
}

async fn is_intact(writer: &HeadWriter) -> Result<bool> {
    let head = writer.read_or_create().await?;
    Ok(writer.archive.find_damage(&head).await?.first().is_none())
}

/// Takes damaged segments out of the head, if all members can still upload their replicas. Returns whether it is intact.
async fn remove_damage(writer: &HeadWriter, deadline: Deadline) -> Result<bool> {
    writer.core.archive_status.check_directories()?;
    let seen = writer.read_or_create().await?;
    let damage = writer.archive.find_damage(&seen).await?;
    if damage.first().is_none() {
        return Ok(true);
    }
    let is_unreadable = writer.core.engine.read_failure().is_some();
    if is_unreadable || !writer.core.shutdown.missed_at_close().is_empty() {
        // Another member may heal it, unless this one has closed by then.
        let pause = DOUBT_TIME.min(deadline.remaining() / DOUBT_PART);
        writer.core.env.sleep(pause).await;
        return is_intact(writer).await;
    }
    let remove = |head: &mut Head| {
        let has_closed = head
            .roster
            .members
            .iter()
            .any(|member| member.closed_start.is_some());
        let before = head.stored_bytes();
        damage.remove_from(head);
        if head.stored_bytes() < before && (has_closed || head.restore.is_some()) {
            return Err(Error::new(
                ErrorKind::Canceled,
                "the archive may have the only copies",
            ));
        }
        Ok(())
    };
    writer.change(&remove).await.map(|_| true)
}

/// Waits for the end of damage, because the server may have erred for a moment. Returns it if it stays.
async fn outwait(writer: &HeadWriter, damage: Error, deadline: Deadline) -> Result<()> {
    let env = &writer.core.env;
    let end = deadline.min(env.deadline(PATIENCE));
    while !end.passed() {
        env.sleep(READ_BACK_PAUSE.min(end.remaining())).await;
        if matches!(end.limit(writer.archive.recheck(&damage)).await, Ok(Ok(()))) {
            return Ok(());
        }
    }
    Err(damage)
}

/// Processes that live briefly would otherwise leave more runs with each start.
async fn merge_small_runs(writer: &HeadWriter) -> Result<()> {
    let check = |head: &mut Head| writer.check_own(head);
    let throttle = &writer.core.throttle;
    let bytes_max = MERGED_BYTES.max(2 * writer.archive.traffic().downloaded_bytes);
    writer
        .archive
        .compact(bytes_max, &check, throttle)
        .await
        .map(drop)
}

/// Reads the newest segments once they are the only copy. No other member needs the link any more, so there is time to
/// tell a lasting fault from a passing one.
async fn read_back(writer: &HeadWriter, deadline: Deadline) -> Result<()> {
    let env = &writer.core.env;
    let archive = &writer.archive;
    let end = deadline.min(env.deadline(PATIENCE));
    let first_wait = READ_BACK_TIME_MIN.max(end.remaining() / READ_BACK_PART);
    let mut next_look = end.min(env.deadline(first_wait));
    let mut check = archive.read_back();
    let mut failure = None;
    loop {
        match next_look.limit(&mut check).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) if is_damage(&error) => {
                outwait(writer, error, end).await?;
                check = archive.read_back();
                next_look = end.min(env.deadline(first_wait));
                continue;
            }
            Ok(Err(error)) => {
                failure = Some(error);
                env.sleep(READ_BACK_PAUSE.min(end.remaining())).await;
                check = archive.read_back();
            }
            Err(_) => next_look = end.min(env.deadline(READ_BACK_PAUSE)),
        }
        match failure.clone().or_else(|| archive.recent_failure()) {
            // A slow link is no fault.
            None => return Ok(()),
            Some(error) if end.passed() => return Err(error),
            Some(_) => {}
        }
    }
}

/// Uploads this member's replicas and records that it has closed. It tries until the deadline.
async fn upload_own(writer: &HeadWriter, deadline: Deadline) -> Result<()> {
    let env = &writer.core.env;
    let mut backoff = BACKOFF;
    let text = "the time ran out: raise timeouts.close_ms and the grace period of the platform";
    let mut failure = Error::new(ErrorKind::Timeout, text);
    // With other members, the head that this one has read last may lack their uploads, and nobody would repeat these.
    let is_alone = writer.topology()?.members.len() == 1;
    let mut doubted_since = None;
    let mut may_pass = |error: &Error| {
        if !is_permanent(error) {
            doubted_since = None;
            return true;
        }
        if error.kind() != ErrorKind::Unauthorized && is_refused(writer) {
            return false;
        }
        let since = *doubted_since.get_or_insert_with(|| env.now());
        env.now().saturating_duration_since(since) < PATIENCE
    };
    loop {
        match deadline.limit(Box::pin(attempt(writer, deadline))).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error))
                if is_alone
                    && is_damage(&error)
                    && matches!(deadline.limit(writer.heal_head()).await, Ok(true)) => {}
            Ok(Err(error)) if !may_pass(&error) => return Err(error),
            // That text would suggest that nothing is missing.
            Ok(Err(error)) if error.message() == overtaken().message() => {}
            Ok(Err(error)) => failure = error,
            Err(_) => return Err(failure),
        }
        // An attempt that fails at once never meets its time limit.
        if deadline.passed() {
            return Err(failure);
        }
        env.sleep(backoff.jittered(env).min(deadline.remaining()))
            .await;
    }
}

/// Whether this member must not write the archive, whatever its server answers.
fn is_refused(writer: &HeadWriter) -> bool {
    let head = writer.archive.known_head();
    let is_foreign = head.is_some_and(|head| writer.check_own(&head).is_err());
    is_foreign || writer.core.archive_status.check_directories().is_err()
}

async fn attempt(writer: &HeadWriter, deadline: Deadline) -> Result<()> {
    let soon = writer.core.env.deadline(SHARE_LATENCY_MAX);
    let head = writer.read_or_create().await?;
    let is_near = !soon.passed();
    let cluster = writer.topology()?.cluster;
    let is_removed = head.roster.cluster == cluster && writer.is_removed(&head);
    let is_succeeded =
        head.roster.predecessors.contains(&cluster) && writer.core.life.config.is_ephemeral;
    if is_removed || is_succeeded {
        // `Incarnations` sets its writes aside.
        return Ok(());
    }
    writer.check_own(&head)?;
    writer.core.archive_status.check_directories()?;
    let head = writer.without_abandoned_load(head).await?;
    writer.raise_own_watermark(&head).await;
    let identity = &writer.core.identity;
    let close = |head: &mut Head| {
        for member in &mut head.roster.members {
            if member.id == identity.id {
                member.closed_start = Some(identity.start);
            }
        }
        if head.roster.is_closed() && head.restore.is_none() {
            // The others have raised their watermarks when they closed. They may have served again since, without the archive.
            let others = head
                .roster
                .members
                .iter()
                .filter(|member| member.id != identity.id);
            let closes = others.map(|member| member.watermark_ms);
            let first_ms = Some(closes.fold(writer.core.env.unix_ms(), u64::min));
            head.strong_ms = first_ms.max(head.strong_ms);
            head.eventual_ms = first_ms.max(head.eventual_ms);
        }
        Ok(())
    };
    if writer.core.topology.is_opening() && head.restore.is_some() {
        // It has nothing but keys from the archive.
        return writer.change(&close).await.map(drop);
    }
    let head = if is_near {
        upload_share(writer, head, deadline).await?
    } else {
        head
    };
    // These come first, because they can drain into this node's own copies.
    let mut upload = Upload::new(writer, head);
    eventual::add_fallbacks(writer, &mut upload).await?;
    let mut upload = upload.begin_next().await?;
    eventual::add_own(writer, &mut upload, &|_| true).await?;
    upload.end_run().await?;
    strong::add_own(writer, &mut upload, &|_| true).await?;
    upload.finish(&close).await?;
    marks::set(writer.core.engine.as_ref(), marks::UPLOADED);
    Ok(())
}

/// Members that close together would all send the same backlog over their link. So each begins with the shards whose
/// first owner it is. If that is quick, it drops them, and uploads everything at once. Returns the head to go on from.
async fn upload_share(
    writer: &HeadWriter,
    head: Arc<Head>,
    deadline: Deadline,
) -> Result<Arc<Head>> {
    let env = &writer.core.env;
    let began = env.now();
    let topology = writer.topology()?;
    let me = writer.core.serving()?.number;
    let is_share = |shard: ShardId| {
        topology.buckets.get(&shard.bucket).is_some_and(|bucket| {
            let owners = topology.leaders(shard.partition, bucket);
            owners.len() > 1 && owners.first() == Some(&me)
        })
    };
    let mut was_slow = false;
    for kind in [Kind::Strong, Kind::Eventual] {
        let quick = env.deadline(SHARE_TIME_MIN);
        let mut upload = Upload::new(writer, Arc::clone(&head));
        match kind {
            Kind::Strong => strong::add_own(writer, &mut upload, &is_share).await?,
            Kind::Eventual => eventual::add_own(writer, &mut upload, &is_share).await?,
        }
        if upload.bytes() >= SHARE_BYTES_MIN {
            upload.end_run().await?;
        }
        if quick.passed() && upload.has_changes() {
            upload.commit(&|_| Ok(())).await?;
        }
        was_slow |= quick.passed();
    }
    if !was_slow {
        return Ok(writer.archive.known_head().unwrap_or(head));
    }
    let took = env.now().saturating_duration_since(began);
    env.sleep(took.min(deadline.remaining()) / SHARE_WAIT_PART)
        .await;
    writer.read_or_create().await
}
