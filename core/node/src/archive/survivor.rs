//! Ends a cluster of ephemeral members that has lost a majority for good. Each survivor uploads what it has, erases
//! its directory and starts as a new node. The new nodes then found the next generation.

use std::sync::Arc;
use std::time::Duration;

use super::closing::upload_own;
use super::head::{HeadWriter, is_closed, is_restoring};
use super::silence::{
    Silence, lists_silent_member, long_silence, members_among_seeds, usual_silence,
};
use crate::ephemeral::{Incarnation, notice};
use ringkeep_archive::{Head, State};
use ringkeep_base::{Error, ErrorKind, Result};

/// If the archive lacked more than this when the majority was lost, an operator has to decide.
const LAG_MAX: Duration = Duration::from_secs(60);
/// The time for one attempt to upload this node's replicas. It must suffice for the largest shard.
const UPLOAD_TIME: Duration = Duration::from_secs(3_600);

/// Watches the cluster of an ephemeral node until the node closes or gives it up.
pub(super) async fn watch(writer: HeadWriter) {
    let core = &writer.core;
    let mut silence = Silence::load(&writer, "archive/survivor");
    let mut logged = String::new();
    let mut last_head = None;
    while !core.gate.is_closed() {
        silence.pause().await;
        if core.topology.is_opening() {
            yield_to_living(&writer, &mut last_head).await;
        }
        let checked = if core.topology.number().is_some() {
            check_cluster(&writer, &mut silence).await
        } else {
            check_applicant(&writer, &mut silence).await
        };
        if let Err(error) = checked {
            silence.reset();
            if error.message() != logged {
                error.message().clone_into(&mut logged);
                notice::error(&format!(
                    "this node cannot start again from the archive: {logged}"
                ));
            }
        }
    }
}

/// Ends a new cluster if the members that its founders have passed over work again. This node then joins them.
async fn yield_to_living(writer: &HeadWriter, last_head: &mut Option<Arc<Head>>) {
    // The archiver reports an archive that cannot be read.
    let (Ok(Some(head)), Ok(topology)) = (writer.archive.read_head().await, writer.topology())
    else {
        return;
    };
    let before = last_head.replace(Arc::clone(&head));
    let works =
        before.is_some_and(|before| before.cluster == head.cluster && before.beat < head.beat);
    if works && head.cluster != topology.cluster {
        let listed = members_among_seeds(writer, &head).await.unwrap_or_default();
        if !listed.is_empty() && writer.core.topology.is_opening() {
            writer.core.gate.start_afresh();
        }
    }
}

/// Lets a former member found a cluster if none writes the archive. It would otherwise block all other founders.
async fn check_applicant(writer: &HeadWriter, silence: &mut Silence<'_>) -> Result<()> {
    if writer.core.incarnation == Incarnation::First {
        // Keep the head for `has_member_at`: founders need not wait for its members if these refuse connections.
        let _known = writer.archive.read_head().await;
        return Ok(());
    }
    let Some(head) = writer.archive.read_head().await? else {
        return Ok(());
    };
    let is_dead = is_closed(&head) || silence.observe(head.counter) >= usual_silence(&head);
    if is_dead && head.is_complete() && writer.core.topology.number().is_none() {
        writer.core.gate.start_afresh();
    }
    Ok(())
}

async fn check_cluster(writer: &HeadWriter, silence: &mut Silence<'_>) -> Result<()> {
    let core = &writer.core;
    let topology = writer.topology()?;
    let is_ephemeral = topology.members.values().all(|member| member.ephemeral);
    if !is_ephemeral || core.topology.standing.has_left() || writer.has_majorities(Duration::ZERO) {
        return Ok(());
    }
    let Some(head) = writer.archive.read_head().await? else {
        return Ok(());
    };
    let is_own = head.cluster == topology.cluster;
    if topology.opening && (!is_own || is_restoring(&head)) {
        // The cluster has served nobody, so it has nothing that the archive lacks.
        if !writer.has_majorities(writer.silence()) {
            core.gate.start_afresh();
        }
        return Ok(());
    }
    if !is_own {
        return Ok(());
    }
    if head.state != State::Abandoned {
        let waited = silence.observe(head.beat);
        let usual = usual_silence(&head);
        if waited < usual || writer.has_majorities(usual) {
            return Ok(());
        }
        check_lag(writer, &head).await?;
        if lists_silent_member(writer, &head).await && waited < long_silence(&head) {
            return Ok(());
        }
        abandon(writer, &head).await?;
    }
    notice::error(
        "the cluster has lost a majority for good: this node archives its replicas, and starts again from the archive",
    );
    core.shutdown.stop_serving().await;
    upload_last_writes(writer).await;
    core.gate.start_afresh();
    Ok(())
}

/// Tries as long as it can help, because the directory may have the only copy of these writes.
async fn upload_last_writes(writer: &HeadWriter) {
    let env = &writer.core.env;
    while let Err(error) = upload_own(writer, env.deadline(UPLOAD_TIME)).await {
        let known = writer.archive.known_head();
        if known.is_some_and(|head| writer.is_succeeded(&head)) {
            return;
        }
        notice::error(&format!(
            "this node cannot archive its replicas, and tries again: {}",
            error.message()
        ));
        env.sleep(writer.silence()).await;
    }
}

/// Checks that the archive can take the cluster's place. If not, this node keeps new clusters from taking it over.
async fn check_lag(writer: &HeadWriter, head: &Head) -> Result<()> {
    let core = &writer.core;
    let absences = core.topology.missed().into_values();
    let lost_for = absences.filter(|time| !writer.has_majorities(*time)).max();
    let archived_ms = head.strong_ms.unwrap_or(0);
    let lag = Duration::from_millis(core.env.unix_ms().saturating_sub(archived_ms));
    let lag_at_loss = lag.saturating_sub(lost_for.unwrap_or_default());
    if head.is_complete() && lag_at_loss <= LAG_MAX + writer.silence() / 3 + writer.interval() {
        return Ok(());
    }
    // A process that keeps crashing does not know when the majority was lost, and must not block the rollback.
    if writer.uptime() >= writer.silence() {
        let beat = |head: &mut Head| {
            head.beat += 1;
            Ok(())
        };
        writer.change(&beat).await?;
    }
    Err(Error::invalid(
        "it was more than a minute behind when the majority was lost. Start the missing members, or run \
        \"ringkeep recover\" to continue with what is left",
    ))
}

/// Tells the other survivors to give up, unless the archive is damaged.
async fn abandon(writer: &HeadWriter, seen: &Head) -> Result<()> {
    let missed = writer.core.topology.missed();
    writer.archive.verify(Some(seen), &|_| {}).await?;
    let topology = writer.topology()?;
    let is_lost = |id: &str| {
        let member = topology.member_with_id(id);
        member.is_none_or(|member| missed.contains_key(&member.number))
    };
    let abandon = |head: &mut Head| {
        if head.beat != seen.beat || is_restoring(head) {
            return Err(Error::new(
                ErrorKind::QuorumUnavailable,
                "the cluster works again",
            ));
        }
        head.state = State::Abandoned;
        for member in head.members.iter_mut().filter(|member| is_lost(&member.id)) {
            // No start of it counts as a return.
            member.closed_start = Some(u64::MAX);
        }
        Ok(())
    };
    writer.change(&abandon).await.map(drop)
}
