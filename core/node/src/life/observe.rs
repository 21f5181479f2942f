//! Gathers the facts on which the state machine decides: from the topology, the head, and the network.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;

use super::discard::stale_caches;
use super::marks;
use crate::topology::LOOKUP_TIMEOUT;
use crate::{NodeCore, archive};
use ringkeep_archive::Head;
use ringkeep_base::ErrorKind;
use ringkeep_base::error::Detail;
use ringkeep_life::{Event, HeadView, Life, Member, Presence, Probe, Roster, Unsaved, View};
use ringkeep_peers::{Pool, TopologySource};

use ringkeep_ring::{Cover, Topology};
use ringkeep_wire::Request;
use ringkeep_wire::control::{self, Kind};

/// `None` unless this node's topology names it.
pub(super) fn view(core: &NodeCore) -> Option<View> {
    let topology = core.topology.current()?;
    let me = topology.member_with_id(&core.identity.id)?;
    let missed = core.topology.missed_members(&topology);
    let missing = missed.iter().filter_map(|node| topology.members.get(node));
    let mut view = View {
        cluster: topology.cluster,
        epoch: topology.epoch,
        is_new: topology.opening,
        is_loading: topology.loads().is_loading_any(),
        has_stale_caches: !stale_caches(core, &topology).is_empty(),
        has_unreported_loss: marks::has(core.engine.as_ref(), marks::REGAINED)
            || core.agreement.leaves_with_loss(),
        may_be_stranded: may_be_stranded(core, &topology),
        is_learner: me.is_learner,
        is_closing: core.topology.standing.is_closing() || core.gate.is_closed(),
        missing: missing.map(|member| member.id.clone()).collect(),
        now_ms: core.env.unix_ms(),
        ..View::default()
    };
    if core.life.config.has_archive {
        let is_learner =
            |member: &ringkeep_ring::Member| member.is_learner && !missed.contains(&member.number);
        view.has_replacement =
            core.joining.has_applicant() || topology.members.values().any(is_learner);
        if !missed.is_empty() {
            let lacking = core.topology.lacking(core.serving().ok());
            view.loss = core.topology.loss(&topology, missed, lacking);
        }
        view.is_uploaded = marks::has(core.engine.as_ref(), marks::UPLOADED);
        view.is_archiver = archive::is_archiver(core);
        view.is_head_watched = core.archive_status.is_head_watched();
        view.reach = core.archive_status.reach();
    }
    Some(view)
}

fn may_be_stranded(core: &NodeCore, topology: &Topology) -> bool {
    let has_removed = topology
        .members
        .keys()
        .any(|node| topology.is_removed(*node));
    if !has_removed {
        return false;
    }
    let Ok(serving) = core.serving() else {
        return false;
    };
    let recovering = serving.recovering();
    !recovering.is_empty() && !core.topology.trusts_waivers()
        || topology.waivers().needs_waiver_in(recovering)
}

pub(super) fn head_event(core: &NodeCore, head: Option<&Head>) -> Event {
    Event::Head(head.map(|head| {
        Box::new(HeadView {
            roster: head.roster.clone(),
            reach: head.reach(),
            loader: head.restore.as_ref().map(|restore| restore.loader.clone()),
            is_own_write: head.writer.id == core.identity.id,
            is_verdict_pending: archive::is_verdict_pending(core, head),
            is_inheritable: archive::check_inheritable(core, head).is_ok(),
        })
    }))
}

/// The writes with less than a majority that this member has accepted before it closed. The members that it has
/// missed may run, and would not load them from the archive.
pub(super) fn sole_writes(core: &NodeCore, roster: &Roster) -> Option<Unsaved> {
    let topology = core.topology.current()?;
    let mut missed = core.shutdown.missed_at_close();
    missed.retain(|node| {
        let member = topology.members.get(node);
        member.is_some_and(|member| !roster.has_closed(&member.id))
    });
    let was_cut_off = topology.without(&missed).loss().eventual != Cover::Majority;
    let has_some = core.serving().ok()?.eventual.may_have_sole_copies();
    (was_cut_off && has_some).then(|| Unsaved {
        strong_since_ms: None,
        eventual_since_ms: Some(core.life.look(Life::worked_ms)),
    })
}

/// Looks up the seeds, and dials the members of a roster that they list. Other addresses may belong to strangers by now.
pub(super) async fn probe(core: &NodeCore, roster: &Roster) -> Probe {
    let seeds = &core.life.config.seeds;
    let found = join_all(seeds.iter().map(|seed| addresses_of(core, seed))).await;
    let has_failed = found.iter().any(Vec::is_empty);
    let mut listed = seeds.clone();
    listed.extend(found.into_iter().flatten());
    let lists_me = match core.address.get() {
        // Without seeds, no lookup says anything about the members of this node's own cluster.
        _ if seeds.is_empty() => core.topology.is_opening(),
        Some(own) => !has_failed && is_among(core, own, &listed).await,
        None => false,
    };
    let is_own_cluster = core
        .topology
        .current()
        .is_some_and(|known| known.cluster == roster.cluster);
    let others = roster
        .members
        .iter()
        .filter(|member| member.id != core.identity.id);
    let probes = others.map(async |member| {
        let presence = presence(core, member, &listed, is_own_cluster).await;
        (member.id.clone(), presence)
    });
    let members = join_all(probes).await.into_iter().collect();
    Probe { lists_me, members }
}

async fn addresses_of(core: &NodeCore, name: &str) -> Vec<String> {
    let found = core
        .peers
        .pool()
        .resolve(name, core.env.deadline(LOOKUP_TIMEOUT));
    found.await.unwrap_or_default()
}

async fn is_among(core: &NodeCore, address: &str, listed: &BTreeSet<String>) -> bool {
    if listed.contains(address) {
        return true;
    }
    let is_name =
        !listed.is_empty() && !address.is_empty() && address.parse::<SocketAddr>().is_err();
    is_name
        && addresses_of(core, address)
            .await
            .iter()
            .any(|found| listed.contains(found))
}

async fn presence(
    core: &NodeCore,
    member: &Member,
    listed: &BTreeSet<String>,
    is_own_cluster: bool,
) -> Presence {
    if core.address.get() == Some(&member.address) {
        return Presence::Replaced;
    }
    if !is_among(core, &member.address, listed).await {
        return Presence::Unlisted;
    }
    let pool = core.peers.pool();
    let request = Request::Control(control::encode(
        Kind::AskMoves(control::AskMoves::default()),
    ));
    let deadline = core
        .env
        .deadline(Duration::from_millis(core.settings.timeouts.peer_ms));
    let answer = match pool.connection(&member.address, deadline).await {
        // The hello must suffice: any request that is meant for the member closes this connection.
        Ok(connection) if connection.hello().id != member.id => return Presence::Replaced,
        Ok(connection) => Pool::call_over(&connection, &request, deadline).await,
        Err(error) => Err(error),
    };
    match answer {
        Ok(_) => Presence::Answers,
        Err(error) if error.is_refused() => Presence::Refuses,
        // A node of another cluster than this one refuses the handshake, and does not tell its id.
        Err(error) if matches!(error.detail(), Detail::ForeignCluster) && is_own_cluster => {
            Presence::Replaced
        }
        Err(error) if matches!(error.detail(), Detail::ForeignCluster) => Presence::Answers,
        Err(error) if error.kind() == ErrorKind::Locked => Presence::Answers,
        Err(_) => Presence::Silent,
    }
}
