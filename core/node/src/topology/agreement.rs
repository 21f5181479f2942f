//! Changes of the topology. The voters decide on each by Paxos. This node then confirms the new epoch and sends
//! it to every member. If a majority of the voters is lost for good, an operator can replace them.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;

use super::founding::{FirstMembers, first_topology};
use super::paxos::{Attempt, BUSY, Paxos, Voter};
use super::reservation::Reservation;
use super::{NodeTopology, unwritable_leaver};
use crate::lifecycle::{NodeContext, Serving};
use ringkeep_base::env::{Deadline, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{Epoch, NodeNumber};
use ringkeep_base::settings::Settings;
use ringkeep_engines::has_lost_data;
use ringkeep_membership::MemberState;
use ringkeep_membership::chain::{Decree, TopologyChange};
use ringkeep_membership::consensus::Ballot;
use ringkeep_peers::{Peers, TopologySource, no_cluster};
use ringkeep_ring::moves::{Report, Reports};
use ringkeep_ring::{DEAD_AFTER, Departure, MovePlanner, Topology, majority};
use ringkeep_storage::Engine;
use ringkeep_wire::control::{self, Kind, decode_topology, encode_topology};
use ringkeep_wire::{Request, Response};

/// Pause of a node that has met a founding without itself.
const BYSTANDER_PAUSE: Duration = Duration::from_secs(3);
/// Pause after a failed attempt, times a random number from 1 to 4, so that competing proposers separate.
const PAUSE: Duration = Duration::from_millis(25);
/// Pause before new voters are asked again whether they have the new topology.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(50);
/// The most members to which one node sends a new topology. It reaches 4,096 members in three steps.
const FANOUT: usize = 16;

/// Changes the topology by agreement of the voters.
pub(crate) struct Agreement {
    env: Env,
    settings: Arc<Settings>,
    engine: Arc<dyn Engine>,
    pub(super) peers: Arc<Peers>,
    pub(super) topology: Arc<NodeTopology>,
    serving: Arc<OnceLock<Serving>>,
    paxos: Arc<Paxos>,
    /// Lets one change at a time be proposed.
    proposing: tokio::sync::Mutex<()>,
    reservation: Reservation,
    /// Lets one background task of `seal` run at a time.
    sealing: tokio::sync::Mutex<()>,
    /// Lets one recovery run at a time. Two from the same epoch could give one era two sets of voters.
    pub(crate) rebuilding: tokio::sync::Mutex<()>,
}

impl Agreement {
    pub(crate) fn new(
        context: &NodeContext,
        topology: &Arc<NodeTopology>,
        paxos: &Arc<Paxos>,
    ) -> Arc<Self> {
        Arc::new(Self {
            env: context.env.clone(),
            settings: Arc::clone(&context.settings),
            engine: Arc::clone(&context.engine),
            peers: Arc::clone(&context.peers),
            topology: Arc::clone(topology),
            serving: Arc::clone(&context.serving),
            paxos: Arc::clone(paxos),
            proposing: tokio::sync::Mutex::default(),
            reservation: Reservation::default(),
            sealing: tokio::sync::Mutex::default(),
            rebuilding: tokio::sync::Mutex::default(),
        })
    }

    /// Refuses further shards for which the members have no memory. This node's settings stand for theirs.
    fn check_shards(&self, topology: &Topology, next: &Topology) -> Result<()> {
        let shards = next.shards_per_member();
        let shards_max = self.settings.memory().shards;
        // A restore must not stop halfway.
        let is_refusable = topology.restoring.is_empty() && shards > topology.shards_per_member();
        if shards > shards_max && is_refusable {
            return Err(Error::invalid(format!(
                "each node would have {shards} shards of strong buckets, but has room for {shards_max}: drop a \
                bucket, make it colocated, or raise memory_bytes"
            )));
        }
        Ok(())
    }

    /// Applies a change to the topology, by agreement of the voters.
    ///
    /// # Errors
    /// `InvalidArgument` if the topology does not allow the change. `QuorumUnavailable` or `Timeout` if no
    /// majority of the voters is reachable; the change may still happen later.
    pub(crate) async fn propose(
        &self,
        change: &TopologyChange,
        deadline: Deadline,
    ) -> Result<Arc<Topology>> {
        // One proposal at a time, so that equal ones need only one epoch. For example, each of a hundred
        // concurrent first writes proposes to seal the topology, which records that data may exist.
        if self.proposing.try_lock().is_err()
            && let Some(topology) = self.topology.current()
            && matches!(change.apply(&topology), Ok(None))
        {
            // A founder learns of its cluster by joining, and the other proposal may need its vote.
            return Ok(topology);
        }
        let mut turn = deadline.limit(self.proposing.lock()).await?;
        let mut outbid = Ballot::default();
        let mut maybe_applied = false;
        loop {
            let topology = self.topology.current().ok_or_else(no_cluster)?;
            let Some(next) = change.apply(&topology)? else {
                // The topology has the change, perhaps from the previous attempt.
                return Ok(topology);
            };
            if let Some(end) = self.reserved_until(change, &topology) {
                drop(turn);
                let regained = deadline.limit(self.turn_after(topology.epoch, end)).await;
                turn = regained.map_err(|error| error.maybe_applied_if(maybe_applied))?;
                continue;
            }
            if let TopologyChange::Leave(id) = change
                && let Some(leaver) = topology.member_with_id(id)
                && self.topology.unwritable_disks().contains(&leaver.number)
            {
                return Err(unwritable_leaver(leaver.number).maybe_applied_if(maybe_applied));
            }
            if matches!(
                change,
                TopologyChange::CreateBucket(_) | TopologyChange::AlterBucket { .. }
            ) {
                let checked = self.check_shards(&topology, &next);
                checked.map_err(|error| error.maybe_applied_if(maybe_applied))?;
            }
            if let TopologyChange::Replace(_, lost) = change {
                let checked = self.check_replaceable(&topology, lost, deadline).await;
                checked.map_err(|error| error.maybe_applied_if(maybe_applied))?;
            }
            // A member that moves to another data centre hands over its data like one that leaves.
            let relocates = next.relocating.len() > topology.relocating.len();
            if matches!(change, TopologyChange::Leave(_)) || relocates {
                let checked = self.check_leave(&next).await;
                checked.map_err(|error| error.maybe_applied_if(maybe_applied))?;
            }
            // Voters that are down would delay later changes. One that only failed
            // recently may still be starting.
            let missed = self.topology.missed();
            let is_up = |node| {
                !self.peers.is_down(node) && missed.get(&node).is_none_or(|time| *time < DEAD_AFTER)
            };
            let next = next.with_voters_up(&topology, &is_up);
            let decree = Decree {
                cluster: topology.cluster,
                epoch: next.epoch,
            };
            let me = self.topology.number().ok_or_else(no_cluster)?;
            let voters: Vec<Voter> = topology
                .voters
                .iter()
                .map(|voter| {
                    if *voter == me {
                        Voter::Me(me)
                    } else {
                        Voter::Member(*voter)
                    }
                })
                .collect();
            let value = move |_: FirstMembers| Ok(encode_topology(&next));
            match self
                .paxos
                .attempt(decree, me, &voters, outbid, deadline, value)
                .await
            {
                Ok(Attempt::Decided(value)) => {
                    // The value may be that of another proposer, so the loop checks again.
                    self.decided(&value)
                        .await
                        .map_err(|error| error.maybe_applied_if(true))?;
                }
                Ok(Attempt::Behind) => continue,
                Ok(Attempt::Outbid {
                    ballot,
                    maybe_accepted,
                }) => {
                    outbid = ballot;
                    maybe_applied |= maybe_accepted;
                }
                Err(error) => {
                    // A voter that accepted the value may propose it again, whatever happens
                    // to later attempts.
                    maybe_applied |= error.maybe_applied();
                    if deadline.remaining() <= PAUSE * 4 {
                        let error = self.blame_disks(&topology, error);
                        return Err(error.maybe_applied_if(maybe_applied));
                    }
                    if error.message().contains(BUSY) {
                        // A further ballot could outbid the other proposer at a faster voter.
                        let limit = deadline.min(self.env.deadline(self.topology.peer_timeout));
                        let _decided = limit.limit(self.topology.newer_than(topology.epoch)).await;
                    }
                }
            }
            let pause = u32::try_from(1 + self.env.random_below(4)).unwrap_or(1);
            self.env.sleep(PAUSE * pause).await;
            if deadline.passed() {
                return Err(Error::new(
                    ErrorKind::Timeout,
                    "the voters did not agree in time: try again. Check the members with `ringkeep \
                        status`",
                )
                .maybe_applied_if(true));
            }
        }
    }

    /// The end of the pause that this change has to make. See `reservation`.
    fn reserved_until(&self, change: &TopologyChange, topology: &Topology) -> Option<Deadline> {
        match change {
            TopologyChange::CreateBucket(_)
            | TopologyChange::AlterBucket { .. }
            | TopologyChange::DropBucket(_) => {
                let step_time = self.paxos.step_time();
                self.reservation.end(&self.topology, topology, step_time)
            }
            _ => None,
        }
    }

    /// Waits for a later epoch or the end of a reservation, and then for the turn to propose.
    async fn turn_after(&self, reserved: Epoch, end: Deadline) -> tokio::sync::MutexGuard<'_, ()> {
        let _changed = end.limit(self.topology.newer_than(reserved)).await;
        self.proposing.lock().await
    }

    /// Ends each vote that its proposer has abandoned, until the node closes. Otherwise any later change would carry out
    /// the old one, such as the drop of a bucket that has been in use again for days. A value is only accepted after a
    /// majority has promised, so each majority has a voter that knows of the vote.
    pub(crate) async fn conclude_abandoned_votes(self: Arc<Self>) {
        let step = Duration::from_millis(self.settings.timeouts.peer_ms);
        loop {
            let Some(vote) = self.paxos.open_vote().await else {
                self.paxos.answered.notified().await;
                continue;
            };
            // At different times, so that the voters do not compete.
            let jitter = Duration::from_millis(self.env.random_below(1_000));
            self.env.sleep(step + self.paxos.step_time() + jitter).await;
            if self.paxos.open_vote().await == Some(vote) {
                self.conclude_vote().await;
            }
        }
    }

    /// Ends the open vote, if there is one and most voters are known to be up. After a failure, it stays open.
    pub(crate) async fn conclude_vote(&self) {
        let (Some(topology), Some((epoch, _))) =
            (self.topology.current(), self.paxos.open_vote().await)
        else {
            return;
        };
        let is_up = |voter: &&NodeNumber| self.topology.member_state(**voter) == MemberState::Up;
        if topology.voters.iter().filter(is_up).count() >= majority(topology.voters.len()) {
            let time = self.topology.peer_timeout + self.paxos.step_time();
            let deadline = self.env.deadline(time);
            let _concluded = self
                .propose(&TopologyChange::Conclude(epoch), deadline)
                .await;
        }
    }

    /// Seals the topology for a request. If the voters need longer than it can wait, the proposal goes on for the next
    /// request.
    pub(crate) async fn seal(self: &Arc<Self>, deadline: Deadline) -> Result<()> {
        let Err(error) = self.propose(&TopologyChange::Seal, deadline).await else {
            return Ok(());
        };
        let agreement = Arc::clone(self);
        let time = self.settings.timeout() + self.paxos.step_time();
        let deadline = self.env.deadline(time);
        self.env.spawn(async move {
            if let Ok(_turn) = agreement.sealing.try_lock() {
                let _sealed = agreement.propose(&TopologyChange::Seal, deadline).await;
            }
        });
        Err(error)
    }

    /// Proposes a change, but rejects a departure that was already requested.
    pub(crate) async fn propose_new(
        &self,
        change: &TopologyChange,
        deadline: Deadline,
    ) -> Result<Arc<Topology>> {
        let topology = self.topology.current().ok_or_else(no_cluster)?;
        change.check_new(&topology)?;
        self.propose(change, deadline).await
    }

    /// Removes a leaving member that asks to join and owns no partition. It has not learned that it is a
    /// member, so it has nothing to hand over.
    pub(crate) async fn release_joiner(&self, id: &str, deadline: Deadline) -> Result<()> {
        let leaves = |topology: &Topology| {
            topology.membership().departure(id) == Some(Departure::Leaving)
                && topology
                    .member_with_id(id)
                    .is_some_and(|member| !topology.move_plan().lists(member.number))
        };
        if self
            .topology
            .current()
            .is_some_and(|topology| leaves(&topology))
        {
            self.propose(&TopologyChange::Remove(id.to_owned()), deadline)
                .await?;
        }
        Ok(())
    }

    /// Rejects the replacement of a member that still answers, or that may have the only copy of some writes.
    async fn check_replaceable(
        &self,
        topology: &Topology,
        id: &str,
        deadline: Deadline,
    ) -> Result<()> {
        let Some(number) = topology.member_with_id(id).map(|member| member.number) else {
            return Ok(());
        };
        // Ask a member that is suspected, or was not heard since this node started.
        let up = match self.topology.member_state(number) {
            MemberState::Up => true,
            MemberState::Down => false,
            MemberState::Suspect | MemberState::Unheard => self
                .reach([number].into_iter(), topology.epoch, deadline)
                .await
                .contains_key(&number),
        };
        if up {
            return Err(Error::invalid(format!(
                "node {id} is running: only a node that is down can be replaced. Stop it, or join \
                    without replace"
            )));
        }
        // The other owners may be missing, too, or have damaged copies.
        let others = topology.members.keys().copied();
        let others = others.filter(|node| *node != number && !self.peers.is_down(*node));
        let limit = self.env.deadline(deadline.remaining() / 2);
        let reports = self.reach(others, topology.epoch, limit).await;
        let by_majority = true;
        let lost = MovePlanner::new(topology, &reports).lost_without(number, by_majority);
        if !lost.is_empty() {
            let text = format!(
                "some writes may have been only on {id} and other missing or damaged members: start them again. Or run \
                \"ringkeep cluster remove {id} --force\", which shows the loss and uses the archive, and join without replace"
            );
            return Err(Error::new(ErrorKind::QuorumUnavailable, text));
        }
        Ok(())
    }

    /// Rejects a leave that would cost partitions their majority of reachable owners.
    async fn check_leave(&self, next: &Topology) -> Result<()> {
        if !next.sealed
            || next
                .move_plan()
                .keeps_quorums(&|node| self.peers.is_healthy(node))
        {
            return Ok(());
        }
        // A member that failed recently may only have been slow, so ask again.
        let deadline = self
            .env
            .deadline(Duration::from_millis(self.settings.timeouts.peer_ms));
        let epoch = self
            .topology
            .current()
            .map(|topology| topology.epoch)
            .unwrap_or_default();
        let reached = self
            .reach(next.members.keys().copied(), epoch, deadline)
            .await;
        let is_there = |node| reached.contains_key(&node);
        if next.move_plan().keeps_quorums(&is_there) {
            return Ok(());
        }
        let away = next
            .membership()
            .staying_members()
            .into_iter()
            .filter(|member| !is_there(member.number));
        let away: Vec<_> = away.map(|member| member.id.as_str()).collect();
        Err(Error::new(
            ErrorKind::QuorumUnavailable,
            format!(
                "some partitions would lose their majority of reachable owners: first restart or remove {}, \
                which cannot be reached",
                away.join(", ")
            ),
        ))
    }

    /// Tries once to found a cluster with the nodes at these addresses, of which `own` is this one. `proposer`
    /// makes its ballots unique, and `outbid` is the highest ballot that earlier attempts have met.
    ///
    /// # Errors
    /// `QuorumUnavailable` if too few agree.
    pub(super) async fn found(
        &self,
        addresses: &[String],
        own: usize,
        proposer: NodeNumber,
        outbid: &mut Ballot,
    ) -> Result<()> {
        let Some(decree) = self.paxos.founding() else {
            return Ok(());
        };
        let mut voters = Vec::new();
        for (number, address) in (1..).map(NodeNumber).zip(addresses) {
            let is_own = voters.len() == own;
            voters.push(if is_own {
                Voter::Me(number)
            } else {
                Voter::Address(number, address.clone())
            });
        }
        let value = |founders: FirstMembers| {
            let sealed = false;
            first_topology(&self.env, &self.settings, founders, sealed)
                .map(|first| encode_topology(&first))
        };
        let deadline = self.env.deadline(self.settings.timeout());
        match self
            .paxos
            .attempt(decree, proposer, &voters, *outbid, deadline, value)
            .await?
        {
            Attempt::Decided(value) if self.paxos.is_bystander(&decode_topology(&value)?) => {
                // Its founders finish it. Further attempts would outbid them.
                self.env.sleep(BYSTANDER_PAUSE).await;
            }
            Attempt::Decided(value) => self.decided(&value).await?,
            Attempt::Outbid { ballot, .. } => *outbid = ballot,
            Attempt::Behind => {}
        }
        Ok(())
    }

    /// Confirms a decided topology and sends it to every member.
    async fn decided(&self, value: &Bytes) -> Result<()> {
        self.announce(decode_topology(value)?).await
    }

    /// Confirms a topology and sends it to every member.
    async fn announce(&self, topology: Topology) -> Result<()> {
        let before = self.topology.current();
        let old = before.as_deref().map(encode_topology).unwrap_or_default();
        let patch = control::Patch::between(&old, &encode_topology(&topology));
        let before: BTreeSet<_> = before
            .iter()
            .flat_map(|before| before.members.keys().copied())
            .collect();
        self.topology.learn(topology.clone()).await?;
        self.topology.locate_joiners(&topology);
        let mut peers = self.topology.known_peers();
        peers.retain(|peer| !before.contains(&peer.number));
        // Former members too, so that they learn that they have left.
        let recipients = before
            .iter()
            .chain(topology.members.keys())
            .copied()
            .collect();
        self.pass_on(control::Learn {
            topology: None,
            peers,
            recipients,
            epoch: topology.epoch,
            patch,
        });
        Ok(())
    }

    /// Answers a member that announces a topology.
    pub(crate) async fn answer_learn(
        &self,
        mut learn: control::Learn,
        from_member: bool,
    ) -> Result<Kind> {
        // A joining node learns the topology from the reply to its own request. It ignores any other.
        if self.topology.current().is_some() {
            if !from_member {
                return Err(Error::new(
                    ErrorKind::Unauthorized,
                    "only members may announce a topology",
                ));
            }
            let whole = learn.topology.take().map(Arc::unwrap_or_clone);
            let topology = if whole.is_some() {
                whole
            } else {
                self.patched(&learn).await?
            };
            if let Some(topology) = topology {
                self.topology.learn(topology).await?;
            }
            if !self.topology.is_behind(learn.epoch) {
                for peer in &learn.peers {
                    self.topology.take_peer(peer);
                }
                self.pass_on(learn);
            }
        }
        let epoch = self.topology.current().map(|topology| topology.epoch);
        Ok(Kind::TopologyReply(control::TopologyReply {
            epoch,
            ..control::TopologyReply::default()
        }))
    }

    /// Applies the patch of an announcement. `None` if this node has another topology than its sender had.
    async fn patched(&self, learn: &control::Learn) -> Result<Option<Topology>> {
        // The previous topology may still wait for the disk. If that is slow, the sender sends the whole one.
        tokio::select! {
            biased;
            turn = self.topology.confirming.lock() => drop(turn),
            () = self.topology.disk_stalls() => {}
        }
        let old = self
            .topology
            .current()
            .filter(|old| old.epoch < learn.epoch);
        let Some(old) = old else {
            return Ok(None);
        };
        let Some(new) = learn.patch.apply(&encode_topology(&old)) else {
            return Ok(None);
        };
        decode_topology(&new).map(Some)
    }

    /// Divides the recipients of a topology into groups, and sends it to one member of each. That member passes
    /// it on in the same way. A member that misses it learns of the epoch by gossip.
    fn pass_on(&self, mut learn: control::Learn) {
        let recipients: BTreeSet<_> = learn.recipients.drain(..).collect();
        let is_other = |node: &NodeNumber| Some(*node) != self.topology.number();
        let recipients: Vec<_> = recipients.into_iter().filter(is_other).collect();
        let deadline = self.env.deadline(self.settings.timeout());
        for group in recipients.chunks(recipients.len().div_ceil(FANOUT).max(1)) {
            let healthy = group.iter().find(|node| self.peers.is_healthy(**node));
            let Some(first) = healthy.or(group.first()) else {
                continue;
            };
            let recipients = group
                .iter()
                .filter(|node| *node != first)
                .copied()
                .collect();
            self.send(
                *first,
                control::Learn {
                    recipients,
                    ..learn.clone()
                },
                deadline,
            );
        }
    }

    /// Sends an announcement. If the member answers with an older epoch, it could not apply the patch, and gets
    /// the whole topology.
    fn send(&self, member: NodeNumber, learn: control::Learn, deadline: Deadline) {
        let request = |learn| Request::Control(control::encode(Kind::Learn(learn)));
        let peers = Arc::clone(&self.peers);
        let topology = Arc::clone(&self.topology);
        let first = request(learn.clone());
        let answered = move |reply| {
            if let Ok(Response::Control(bytes)) = reply
                && let Ok(Kind::TopologyReply(control::TopologyReply {
                    epoch: Some(theirs),
                    ..
                })) = control::decode(&bytes)
                && theirs < learn.epoch
            {
                let topology = topology.current();
                peers.submit(
                    member,
                    request(control::Learn { topology, ..learn }),
                    deadline,
                    Box::new(drop),
                );
            }
        };
        self.peers
            .submit(member, first, deadline, Box::new(answered));
    }

    /// Asks all members, and fetches the newest topology among them. Returns it, and the members that have answered.
    ///
    /// # Errors
    /// `Timeout` if that topology cannot be fetched.
    pub(crate) async fn survey(&self) -> Result<(Arc<Topology>, Reports)> {
        let deadline = self.env.deadline(self.settings.timeout());
        loop {
            let topology = self.topology.current().ok_or_else(no_cluster)?;
            let limit = self
                .env
                .deadline(Duration::from_millis(self.settings.timeouts.peer_ms));
            let members = topology
                .members
                .keys()
                .copied()
                .filter(|node| !topology.is_removed(*node));
            let reached = self.reach(members, topology.epoch, limit).await;
            if reached
                .values()
                .all(|theirs| theirs.epoch <= topology.epoch)
            {
                return Ok((topology, reached));
            }
            // Another member has a newer topology, which may name further members.
            if deadline.passed() {
                return Err(Error::new(
                    ErrorKind::Timeout,
                    "the latest topology could not be fetched",
                ));
            }
        }
    }

    /// Takes the first topology of a new era, and waits until a majority of its voters has it, too.
    ///
    /// # Errors
    /// `Timeout` if too few confirm; the era has started anyway.
    pub(crate) async fn begin_era(&self, first: Topology) -> Result<()> {
        tracing::warn!(epoch = %first.epoch, voters = ?first.voters, "replacing the lost voters");
        self.announce(first.clone())
            .await
            .map_err(|error| error.maybe_applied_if(true))?;
        self.until_stored(&first, self.env.deadline(self.settings.timeout()))
            .await
    }

    /// Waits until a majority of the voters of a new era has stored it.
    async fn until_stored(&self, next: &Topology, deadline: Deadline) -> Result<()> {
        loop {
            let confirmed = self
                .reach(next.voters.iter().copied(), next.epoch, deadline)
                .await;
            let has_stored = |voter: &&NodeNumber| {
                confirmed
                    .get(voter)
                    .is_some_and(|theirs| theirs.epoch >= next.epoch)
            };
            let stored = next.voters.iter().filter(has_stored).count();
            if stored >= majority(next.voters.len()) {
                return Ok(());
            }
            if deadline.passed() {
                let text = format!(
                    "only {stored} of {} new voters have confirmed the change. Check the members with \
                        `ringkeep status`",
                    next.voters.len()
                );
                return Err(Error::new(ErrorKind::Timeout, text).maybe_applied_if(true));
            }
            self.env.sleep(CONFIRM_INTERVAL).await;
        }
    }

    /// Asks nodes for their epochs and the state of their copies. Returns the reports of those that
    /// answered, and of this node, which must have `epoch`. Fetches the latest topology among them.
    pub(crate) async fn reach(
        &self,
        nodes: impl Iterator<Item = NodeNumber>,
        epoch: Epoch,
        deadline: Deadline,
    ) -> Reports {
        let me = self.topology.number();
        let others = nodes.filter(|node| Some(*node) != me);
        let others: Vec<Voter> = others.map(Voter::Member).collect();
        let ask = Kind::AskMoves(control::AskMoves { epoch });
        let mut replies = self.paxos.ask_voters(&others, &ask, deadline);
        let mut reached = Reports::new();
        if let Some(me) = me {
            reached.insert(
                me,
                Report {
                    epoch,
                    ..self.report()
                },
            );
        }
        while let Some((node, reply)) = replies.recv().await {
            if let Ok(Kind::MovesReply(report)) = reply {
                reached.insert(node, report);
            }
        }
        let latest = reached.values().map(|theirs| theirs.epoch).max();
        if let Some(latest) = latest.filter(|latest| *latest > epoch) {
            // If this fails, the next attempt starts from the same state.
            let _fetched = self.topology.refresh(latest, deadline).await;
        }
        reached
    }

    /// This node's progress with the moves.
    pub(crate) fn report(&self) -> Report {
        let down = self.peers.down();
        let Some(serving) = self.serving.get() else {
            return Report {
                down,
                ..Report::default()
            };
        };
        let missed = self.topology.missed();
        let closing = self.topology.standing.is_closing();
        let stored_bytes = self.topology.engine.stats().stored_bytes();
        let mut report = Report {
            down,
            missed,
            closing,
            has_archive: self.settings.archive.is_some(),
            stored_bytes,
            unreadable: self.engine.read_failure().is_some(),
            ..Report::default()
        };
        for engine in &serving.engines() {
            engine.report(&mut report);
        }
        report.keeps |= self.leaves_with_loss();
        report
    }

    /// Whether this member departs, and only its disk tells that damage has lost keys. It stays until the topology does.
    pub(crate) fn leaves_with_loss(&self) -> bool {
        let (Some(topology), Some(me)) = (self.topology.current(), self.topology.number()) else {
            return false;
        };
        topology.departing.contains_key(&me)
            && topology.lost.is_empty()
            && has_lost_data(self.engine.as_ref())
    }
}
