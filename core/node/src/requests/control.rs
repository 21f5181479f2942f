//! Answers control messages: agreement, topology, joining, gossip, status, events and tasks.

use std::sync::Arc;

use bytes::Bytes;

use super::inquiry::answer_inquiry;
use super::responses::closed;
use crate::archive::is_permanent;
use crate::{NodeCore, archive};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_membership::chain::TopologyChange;
use ringkeep_membership::state::ADDRESS_BYTES_MAX;
use ringkeep_peers::TopologySource;
use ringkeep_ring::member::NODE_ID_BYTES_MAX;
use ringkeep_storage::Batch;
use ringkeep_store::Readiness;
use ringkeep_wire::control::{self, Kind};
use ringkeep_wire::{Connection, Role};

/// With more requests in flight on its connection, a long poll does not wait. It is answered
/// at once, and the reader asks again.
const WAITING_MAX: u32 = 256;

/// Removes details from events for a token that is limited to some buckets. Those can name other buckets.
fn without_buckets(mut reply: Kind) -> Kind {
    if let Kind::EventsReply(page) = &mut reply {
        for event in &mut page.events {
            if !event.kind.starts_with("member_") && !event.kind.starts_with("problem_") {
                event.detail.clear();
            }
        }
    }
    reply
}

/// Answers one control message. An error travels inside a message, which preserves its kind.
pub(super) async fn answer_control(
    core: &Arc<NodeCore>,
    bytes: Bytes,
    peer: &Arc<Connection>,
) -> Result<Bytes> {
    let hello = peer.hello();
    let from_member = hello.role != Role::Client;
    if !from_member {
        control::check_client_length(&bytes)?;
    }
    let mut kind = control::decode(&bytes)?;
    // Free the buffer, because waiting for an event can take long.
    drop(bytes);
    if let Kind::FetchEvents(control::EventsRequest { wait_ms, .. })
    | Kind::AwaitTask(control::AwaitTask { wait_ms, .. }) = &mut kind
        && peer.answering() > WAITING_MAX
    {
        *wait_ms = 0;
    }
    // A former member gets answers to these, because they tell it that it is no longer a member.
    if !matches!(
        kind,
        Kind::Join(_) | Kind::FetchTopology(_) | Kind::Status(_) | Kind::Gossip(_)
    ) {
        core.handshakes.check_former(hello)?;
    }
    let reply = match kind {
        Kind::Prepare(_) | Kind::Accept(_) | Kind::GossipDelta(_) if !from_member => {
            Err(Error::new(
                ErrorKind::Unauthorized,
                "only members may send this message",
            ))
        }
        // Founders are not members yet. They agree on a decree that is named after their seed list.
        Kind::Prepare(_) | Kind::Accept(_) => core.paxos.answer(kind).await,
        Kind::Learn(learn) => core.agreement.answer_learn(learn, from_member).await,
        Kind::FetchTopology(fetch) => core.topology.answer_fetch(&fetch, from_member),
        Kind::VerifyTopology(fetch) => core.topology.answer_verify(&fetch).await,
        Kind::Join(join) => answer_join(core, join, peer).await,
        Kind::Gossip(gossip) => {
            let reply = core.gossip.answer(gossip, hello);
            if let (Ok(_), Some(sender)) = (&reply, core.handshakes.speaker(hello)) {
                // A leader that can open no connections needs one before any other owner sends it a ballot.
                core.peers.note_inbound(sender, peer);
            }
            reply
        }
        Kind::GossipDelta(delta) => core.gossip.answer_delta(delta),
        Kind::AskMoves(ask) => core.moves.answer(ask).await,
        Kind::Persist(_) => answer_persist(core, from_member).await,
        Kind::PollArchive(_)
        | Kind::FetchChanges(_)
        | Kind::ArchiveNews(_)
        | Kind::FindArchive(_)
        | Kind::FindUpload(_)
        | Kind::AskWatermark(_)
        | Kind::PowerFailures(_)
        | Kind::HurryArchive(_) => {
            let sender = core.handshakes.speaker(hello);
            core.handshakes.check_sender(from_member, sender)?;
            archive::answer_archive(core, kind, sender.unwrap_or_default()).await
        }
        Kind::Status(status) => answer_status(core, status).await,
        Kind::AskLoss(_)
        | Kind::Inspect(_)
        | Kind::FetchMemory(_)
        | Kind::Explain(_)
        | Kind::FetchEvents(_) => {
            let reply = tokio::select! {
                biased;
                // First, because each of a thousand waiting questions would otherwise still read its value.
                () = peer.closed() => Err(closed()),
                reply = answer_inquiry(core, kind) => reply,
            };
            // The token may have been limited during the wait.
            reply.map(|reply| {
                if peer.sees_some_buckets() {
                    without_buckets(reply)
                } else {
                    reply
                }
            })
        }
        Kind::StartTask(_) | Kind::AwaitTask(_) | Kind::CancelTask(_) => {
            core.administration.answer(kind, peer.who()).await
        }
        _ => Err(Error::invalid("a reply where a request was expected")),
    };
    Ok(control::encode(reply.unwrap_or_else(Kind::Error)))
}

async fn answer_status(core: &NodeCore, status: control::AskStatus) -> Result<Kind> {
    let readiness = if status.once {
        Readiness::Once
    } else {
        Readiness::Now
    };
    let checked = if status.ready {
        core.health.check_started(readiness).await
    } else {
        core.topology.await_stored().await;
        core.topology.check_follows()?;
        Ok(())
    };
    let unready = match checked {
        Ok(()) => String::new(),
        Err(error) if is_permanent(&error) => return Err(error),
        Err(error) => error.message().to_owned(),
    };
    Ok(Kind::StatusReply(status_reply(core, unready)))
}

async fn answer_join(core: &Arc<NodeCore>, join: control::Join, peer: &Connection) -> Result<Kind> {
    let member = join.member;
    let id = member.id.clone();
    if join.address.len() > ADDRESS_BYTES_MAX {
        return Err(Error::invalid(format!(
            "an address of {} bytes",
            join.address.len()
        )));
    }
    if join.replace.len() > NODE_ID_BYTES_MAX {
        return Err(Error::invalid(format!(
            "a lost node's id of {} bytes",
            join.replace.len()
        )));
    }
    if core.topology.standing.is_closing() || core.topology.standing.has_left() {
        // If all members close, the new one would be left without a majority.
        return Err(Error::new(
            ErrorKind::QuorumUnavailable,
            "this member is closing",
        ));
    }
    if let Err(error) = core.archive_status.check_directories() {
        // New members would copy the old data, and then replace the archive with it.
        let text = format!(
            "the cluster takes no new members, because its archive fails: {}",
            error.message()
        );
        return Err(Error::new(ErrorKind::QuorumUnavailable, text));
    }
    let deadline = core.env.deadline(core.settings.timeout());
    if member.ephemeral
        && core
            .topology
            .current()
            .is_some_and(|now| now.member_with_id(&id).is_none())
    {
        if join.under_name {
            core.joining
                .check_applicant(&join.address, deadline)
                .await?;
        }
        core.joining.note_applicant();
        // It would be removed again and again, and keep other replicas from getting ready.
        let dialed = core.peers.pool().connection(&join.address, deadline).await;
        let reason = |error: Error| {
            let text = format!(
                "members cannot reach this node: {}. Check its advertise setting and the firewall",
                error.message()
            );
            Error::new(ErrorKind::QuorumUnavailable, text)
        };
        // The next connection has the node's number.
        dialed.map_err(reason)?.close();
        core.departures.remove_predecessors(&join.address).await?;
    }
    core.agreement.release_joiner(&id, deadline).await?;
    core.topology.expect_joiner(&id, join.address);
    let (change, action) = if join.replace.is_empty() {
        (TopologyChange::Join(member), None)
    } else {
        let action = format!("replace {} by {id}", join.replace);
        (TopologyChange::Replace(member, join.replace), Some(action))
    };
    let decided = core.agreement.propose_new(&change, deadline).await;
    core.topology.forget_joiner(&id);
    core.audit.log_change(&peer.who(), action, &decided);
    let topology = decided?;
    if topology.member_with_id(&id).is_none() {
        let text = "a member that joined is not in the topology";
        return Err(Error::new(ErrorKind::Internal, text));
    }
    let missed = core.topology.missed_members(&topology);
    Ok(Kind::JoinReply(control::JoinReply {
        lacks_majority: !topology.without(&missed).lost_shards().is_empty(),
        topology,
        peers: core.topology.known_peers(),
    }))
}

/// Makes all applied writes durable, whatever the durability mode.
async fn answer_persist(core: &NodeCore, from_member: bool) -> Result<Kind> {
    if !from_member {
        return Err(Error::new(
            ErrorKind::Unauthorized,
            "only members may request a sync of the disk",
        ));
    }
    let barrier = core.engine.apply(Batch::new())?;
    core.engine.synced(barrier).await?;
    let losses = core.serving()?.eventual.replica.copies().losses();
    Ok(Kind::PersistReply(control::PersistReply {
        start: core.identity.start,
        losses,
    }))
}

fn status_reply(core: &NodeCore, unready: String) -> control::StatusReply {
    let (operations_done, operations_failed) = core.latencies.all();
    control::StatusReply {
        status: core.health.status(),
        cluster: core.topology.current().map(|topology| topology.cluster),
        unsettled: u32::try_from(core.health.unsettled()).unwrap_or(u32::MAX),
        operations_done,
        operations_failed,
        unready,
    }
}
