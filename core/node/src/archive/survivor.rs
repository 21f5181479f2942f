//! Ends a cluster of ephemeral members that has lost a majority for good. Each survivor uploads what it has, erases
//! its directory and starts as a new node. The new nodes then found the next generation.

use std::time::Duration;

use super::closing::upload_own;
use super::head::{HeadWriter, is_closed, is_restoring};
use super::silence::{Silence, lists_silent_member, needed_silence};
use crate::ephemeral::{Incarnation, notice};
use ringkeep_archive::{Head, State};
use ringkeep_base::{Error, ErrorKind, Result};

/// If the archive lacked more than this when the majority was lost, an operator has to decide.
const LAG_MAX: Duration = Duration::from_secs(60);

/// Watches the cluster of an ephemeral node until the node closes or gives it up.
pub(super) async fn watch(writer: HeadWriter) {
    let core = &writer.core;
    let mut silence = Silence::load(&writer, "archive/survivor");
    let mut logged = String::new();
    while !core.gate.is_closed() {
        silence.pause().await;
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

/// Lets a former member found a cluster if none writes the archive. It would otherwise block all other founders.
async fn check_applicant(writer: &HeadWriter, silence: &mut Silence<'_>) -> Result<()> {
    if writer.core.incarnation == Incarnation::First {
        // Founders pass over the members of the head that refuse connections. Without the head, they only wait.
        let _known = writer.archive.read_head().await;
        return Ok(());
    }
    let Some(head) = writer.archive.read_head().await? else {
        return Ok(());
    };
    let is_dead = is_closed(&head) || silence.observe(head.counter) >= needed_silence(&head, false);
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
        let usual = needed_silence(&head, false);
        if waited < usual || writer.has_majorities(usual) {
            return Ok(());
        }
        if waited < needed_silence(&head, lists_silent_member(writer, &head).await) {
            return Ok(());
        }
        abandon(writer, &head).await?;
    }
    notice::error(
        "the cluster has lost a majority for good: this node archives its replicas, and starts again from the archive",
    );
    core.shutdown.stop_serving().await;
    // The directory may have the only copy of the last writes.
    while upload_own(writer, core.env.deadline(writer.silence()))
        .await
        .is_err()
    {
        silence.pause().await;
    }
    core.gate.start_afresh();
    Ok(())
}

/// Tells the other survivors to give up, if the archive can take the cluster's place.
async fn abandon(writer: &HeadWriter, seen: &Head) -> Result<()> {
    let core = &writer.core;
    let missed = core.topology.missed();
    let lost_for = missed
        .values()
        .copied()
        .filter(|time| *time >= writer.silence())
        .min();
    let lag_ms = core
        .env
        .unix_ms()
        .saturating_sub(seen.strong_ms.unwrap_or(0));
    let lag_at_loss = Duration::from_millis(lag_ms).saturating_sub(lost_for.unwrap_or_default());
    if !seen.is_complete() || lag_at_loss > LAG_MAX + writer.silence() / 3 + writer.interval() {
        return Err(Error::invalid(
            "it was more than a minute behind when the majority was lost. Start the missing members, or run \
            \"ringkeep recover\" to continue with what is left",
        ));
    }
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
