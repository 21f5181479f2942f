//! Gathers the facts on which the state machine decides: from the topology, the head, and the network.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;

use super::marks;
use crate::NodeCore;
use crate::topology::LOOKUP_TIMEOUT;
use ringkeep_archive::Head;
use ringkeep_base::ErrorKind;
use ringkeep_base::error::Detail;
use ringkeep_life::{Event, HeadView, Life, Member, Presence, Probe, Roster, Unsaved, View};
use ringkeep_peers::{Pool, TopologySource};

use ringkeep_ring::{Cover, Topology};
use ringkeep_wire::Request;
use ringkeep_wire::control::{self, Kind};

impl NodeCore {
    /// `None` unless this node's topology names it.
    pub(super) fn view(&self) -> Option<View> {
        let topology = self.topology.current()?;
        let me = topology.member_with_id(&self.identity.id)?;
        let missed = self.topology.missed_members(&topology);
        let missing = missed.iter().filter_map(|node| topology.members.get(node));
        let mut view = View {
            cluster: topology.cluster,
            epoch: topology.epoch,
            is_new: topology.opening,
            is_loading: topology.is_loading_any(),
            has_stale_caches: !self.stale_caches(&topology).is_empty(),
            has_regained: marks::has(self.engine.as_ref(), marks::REGAINED),
            may_be_stranded: self.may_be_stranded(&topology),
            is_on_probation: me.on_probation,
            is_closing: self.topology.standing.is_closing() || self.gate.is_closed(),
            missing: missing.map(|member| member.id.clone()).collect(),
            now_ms: self.env.unix_ms(),
            ..View::default()
        };
        if self.life.config.has_archive {
            let is_newcomer = |member: &ringkeep_ring::Member| {
                member.on_probation && !missed.contains(&member.number)
            };
            view.has_replacement =
                self.joining.has_applicant() || topology.members.values().any(is_newcomer);
            if !missed.is_empty() {
                let lacking = self.topology.lacking(self.serving().ok());
                view.loss = self.topology.loss(&topology, missed, lacking);
            }
            view.is_uploaded = marks::has(self.engine.as_ref(), marks::UPLOADED);
            view.is_archiver = self.is_archiver();
            view.is_head_watched = self.archive_status.is_head_watched();
            view.reach = self.archive_status.reach();
        }
        Some(view)
    }

    fn may_be_stranded(&self, topology: &Topology) -> bool {
        let has_removed = topology
            .members
            .keys()
            .any(|node| topology.is_removed(*node));
        if !has_removed {
            return false;
        }
        let Ok(serving) = self.serving() else {
            return false;
        };
        let recovering = serving.recovering();
        !recovering.is_empty() && !self.topology.trusts_waivers()
            || topology.needs_waiver_in(recovering)
    }

    pub(super) fn head_event(&self, head: Option<&Head>) -> Event {
        Event::Head(head.map(|head| {
            Box::new(HeadView {
                roster: head.roster.clone(),
                reach: head.reach(),
                loader: head.restore.as_ref().map(|restore| restore.loader.clone()),
                is_own_write: head.writer.id == self.identity.id,
                is_verdict_pending: self.is_verdict_pending(head),
                is_inheritable: self.check_inheritable(head).is_ok(),
            })
        }))
    }

    /// The writes with less than a majority that this member has accepted before it closed. The members that it has
    /// missed may run, and would not load them from the archive.
    pub(super) fn sole_writes(&self, roster: &Roster) -> Option<Unsaved> {
        let topology = self.topology.current()?;
        let mut missed = self.shutdown.missed_at_close();
        missed.retain(|node| {
            let member = topology.members.get(node);
            member.is_some_and(|member| !roster.has_closed(&member.id))
        });
        let was_cut_off = topology.without(&missed).loss().eventual != Cover::Majority;
        let has_some = self.serving().ok()?.eventual.may_have_sole_copies();
        (was_cut_off && has_some).then(|| Unsaved {
            strong_since_ms: None,
            eventual_since_ms: Some(self.life.look(Life::worked_ms)),
        })
    }

    /// Looks up the seeds, and dials the members of a roster that they list. Other addresses may belong to strangers by now.
    pub(super) async fn probe(&self, roster: &Roster) -> Probe {
        let seeds = &self.life.config.seeds;
        let found = join_all(seeds.iter().map(|seed| self.addresses_of(seed))).await;
        let has_failed = found.iter().any(Vec::is_empty);
        let mut listed = seeds.clone();
        listed.extend(found.into_iter().flatten());
        let lists_me = match self.address.get() {
            // Without seeds, no lookup says anything about the members of this node's own cluster.
            _ if seeds.is_empty() => self.topology.is_opening(),
            Some(own) => !has_failed && self.is_among(own, &listed).await,
            None => false,
        };
        let is_own_cluster = self
            .topology
            .current()
            .is_some_and(|known| known.cluster == roster.cluster);
        let others = roster
            .members
            .iter()
            .filter(|member| member.id != self.identity.id);
        let probes = others.map(async |member| {
            let presence = self.presence(member, &listed, is_own_cluster).await;
            (member.id.clone(), presence)
        });
        let members = join_all(probes).await.into_iter().collect();
        Probe { lists_me, members }
    }

    async fn addresses_of(&self, name: &str) -> Vec<String> {
        let found = self
            .peers
            .pool()
            .resolve(name, self.env.deadline(LOOKUP_TIMEOUT));
        found.await.unwrap_or_default()
    }

    async fn is_among(&self, address: &str, listed: &BTreeSet<String>) -> bool {
        if listed.contains(address) {
            return true;
        }
        let is_name =
            !listed.is_empty() && !address.is_empty() && address.parse::<SocketAddr>().is_err();
        is_name
            && self
                .addresses_of(address)
                .await
                .iter()
                .any(|found| listed.contains(found))
    }

    async fn presence(
        &self,
        member: &Member,
        listed: &BTreeSet<String>,
        is_own_cluster: bool,
    ) -> Presence {
        if self.address.get() == Some(&member.address) {
            return Presence::Replaced;
        }
        if !self.is_among(&member.address, listed).await {
            return Presence::Unlisted;
        }
        let pool = self.peers.pool();
        let request = Request::Control(control::encode(Kind::AskMoves(
            control::AskMoves::default(),
        )));
        let deadline = self
            .env
            .deadline(Duration::from_millis(self.settings.timeouts.peer_ms));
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
}
