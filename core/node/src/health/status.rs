//! The status of this node, and its view of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::available::partitions_available;
use super::causes::{absence_notes, disk_notes, moves_note, quorum_note};
use super::deployment::{handover_note, machine_note, probation_notes, shortage_note};
use super::problems::{ProblemKind, ProblemMonitor, refuses_writes, shared_problems};
use crate::ephemeral::Arrival;
use crate::lifecycle::{NodeContext, engines};
use crate::notice;
use crate::topology::{Joining, NodeTopology, upgrade_note};
use ringkeep_base::sync::Mutex;
use ringkeep_base::versions::RELEASE;
use ringkeep_base::{CollectMap, Error, ErrorKind, NodeNumber, Result};
use ringkeep_life::Phase;
use ringkeep_membership::state::LifeReport;
use ringkeep_membership::{MemberState, Members};
use ringkeep_peers::TopologySource;
use ringkeep_ring::moves::Reports;
use ringkeep_ring::{BucketSettings, Departure, Kind, Topology, majority};
use ringkeep_store::{MemberInfo, Readiness, Status};

/// The application is told about a member that has been silent for this long. A restart takes less.
const SILENCE_ANNOUNCED: Duration = Duration::from_secs(5);
/// The same for a replica that has not been ready yet. On a busy machine, it needs this long to connect to all.
const LEARNER_SILENCE_ANNOUNCED: Duration = Duration::from_secs(20);

/// Reports the status of the cluster as this node sees it, and whether it is ready.
pub(crate) struct Health {
    context: NodeContext,
    topology: Arc<NodeTopology>,
    problems: Arc<ProblemMonitor>,
    joining: Arc<Joining>,
    arrival: Arc<Arrival>,
    /// Why the last check has found that no other member may stop.
    unready: Mutex<String>,
    /// The silent members of which the application has been told.
    announced: Mutex<BTreeSet<NodeNumber>>,
}

impl Health {
    pub(crate) fn new(
        context: &NodeContext,
        topology: &Arc<NodeTopology>,
        problems: &Arc<ProblemMonitor>,
        joining: &Arc<Joining>,
        arrival: &Arc<Arrival>,
    ) -> Self {
        Self {
            context: context.clone(),
            topology: Arc::clone(topology),
            problems: Arc::clone(problems),
            joining: Arc::clone(joining),
            arrival: Arc::clone(arrival),
            announced: Mutex::default(),
            unready: Mutex::new("this node has not heard from all other members yet".to_owned()),
        }
    }

    /// Says why this node is not ready.
    pub(crate) fn unready(&self) -> String {
        self.check_ready().map_or_else(
            |error| error.message().to_owned(),
            |()| self.unready.lock().clone(),
        )
    }

    /// The amount of unfinished background work.
    pub(crate) fn unsettled(&self) -> usize {
        engines(&self.context.serving)
            .map(|engine| engine.unsettled())
            .sum()
    }

    pub(crate) fn status(&self) -> Status {
        let topology = match self.topology.current() {
            Some(topology) if !self.topology.standing.has_left() => topology,
            _ => {
                return Status {
                    health: "unavailable".to_owned(),
                    available: false,
                    epoch: 0,
                    partitions: 0,
                    partitions_available: 0,
                    partitions_moving: 0,
                    archive_lag_ms: None,
                    archive_eventual_lag_ms: None,
                    members: Vec::new(),
                    notes: vec![self.membership_obstacle()],
                };
            }
        };
        let members = self.member_infos(&topology);
        let reachable = members
            .iter()
            .filter(|member| matches!(member.state.as_str(), "up" | "suspect" | "leaving"));
        let reachable: Vec<_> = reachable.map(|member| NodeNumber(member.number)).collect();
        let me = self
            .context
            .serving
            .get()
            .map(|serving| serving.number)
            .unwrap_or_default();
        let lacking = self.topology.lacking(self.context.serving.get());
        let is_sure = |node, partition| {
            lacking
                .get(&node)
                .is_none_or(|report| !report.recovering.contains(&partition))
        };
        let refusing = self.refusing();
        let count_available =
            |up: &[NodeNumber]| partitions_available(&topology, me, up, &is_sure, &refusing);
        let partitions_available = count_available(&reachable);

        let available = partitions_available == topology.partitions;
        let all_up = members
            .iter()
            .all(|member| matches!(member.state.as_str(), "up" | "leaving"));
        let mut notes = self.problem_notes(&members);
        notes.extend(self.set_aside_notes(&topology));
        // A lost majority has its own note, and further replicas would not end it.
        if available {
            notes.extend(shortage_note(&topology, &reachable, &self.context.settings));
        }
        if all_up {
            notes.extend(seats_note(&topology));
            notes.extend(self.skipped_note(&topology, me));
        }
        let moving = topology.move_plan().moving();
        // Requests may still succeed with a faulty disk in their quorum, but not all of them.
        let faulty = self.topology.faulty_disks();
        let mut working = reachable.clone();
        working.retain(|node| !faulty.contains(node));
        let needs_faulty_disk =
            !faulty.is_empty() && count_available(&working) < topology.partitions;
        let is_served = available && !needs_faulty_disk;
        let health = match (all_up && notes.is_empty() && moving == 0, is_served) {
            (true, true) => "healthy",
            (_, true) => "degraded",
            (_, false) => "unavailable",
        };
        let absences = self.absence_notes(&topology, &members, partitions_available);
        if topology.loads().is_loading_any() {
            let obstacle = self.topology.load_obstacle();
            notes.insert(0, obstacle.message().to_owned());
        } else if !available && absences.is_empty() && refusing.is_empty() {
            notes.push(quorum_note(&topology, partitions_available));
        }
        notes.splice(..0, absences);
        let holders = self.topology.sole_holders();
        notes.extend(disk_notes(&topology, &members, &self.lacking(), &holders));
        if let Err(error) = self.topology.check_follows() {
            notes.insert(0, error.message().to_owned());
        }
        if moving > 0 && topology.departing.is_empty() && topology.relocating.is_empty() {
            notes.push(moves_note(&topology, &members, &faulty));
        }
        for (number, departure) in &topology.departing {
            let id = topology
                .members
                .get(number)
                .map(|member| member.id.as_str())
                .unwrap_or_default();
            let what = match departure {
                Departure::Leaving => "is leaving",
                Departure::Removed => "was removed",
            };
            notes.push(format!(
                "{id} (n{number}) {what}: {moving} partitions still have to move"
            ));
        }
        for (number, to) in &topology.relocating {
            let id = topology
                .members
                .get(number)
                .map(|member| member.id.as_str())
                .unwrap_or_default();
            notes.push(format!(
                "{id} (n{number}) is moving to {to}: {moving} partitions still have to move"
            ));
        }
        notes.extend(upgrade_note(&topology, &self.context.settings));
        notes.extend(self.collection_notes(&topology));
        notes.extend(pair_note(&topology));
        notes.extend(probation_notes(&topology));

        notes.extend(handover_note(
            self.arrival.handover_time(),
            &self.context.settings,
        ));
        notes.extend(machine_note(&topology));
        let archive_lag = self.context.archive_status.lag();
        Status {
            health: health.to_owned(),
            available: is_served,
            epoch: topology.epoch.number,
            partitions: topology.partitions,
            partitions_available,
            partitions_moving: u32::try_from(moving).unwrap_or(u32::MAX),
            archive_lag_ms: archive_lag.strong_ms,
            archive_eventual_lag_ms: archive_lag.eventual_ms,
            members,
            notes,
        }
    }

    /// Tells the application of an ephemeral node when further owners have fallen silent, and what follows from it.
    pub(crate) fn announce_losses(&self) {
        let Some(topology) = self.topology.current() else {
            return;
        };
        if !self.context.settings.ephemeral || self.topology.standing.has_left() {
            return;
        }
        let silence = if self.context.life.phase().was_ready() {
            SILENCE_ANNOUNCED
        } else {
            LEARNER_SILENCE_ANNOUNCED
        };
        let mut missed = self.topology.missed();
        missed.retain(|node, time| {
            *time >= silence && !topology.learners().contains(*node) && !topology.is_removed(*node)
        });
        let silent: BTreeSet<_> = missed.into_keys().collect();
        let announced = std::mem::replace(&mut *self.announced.lock(), silent.clone());
        if silent.is_subset(&announced) {
            return;
        }
        let me = self.topology.number().unwrap_or_default();
        let mut members = self.member_infos(&topology);
        // Without a majority, a member may never count as down.
        for member in members
            .iter_mut()
            .filter(|member| silent.contains(&NodeNumber(member.number)))
        {
            "down".clone_into(&mut member.state);
        }
        let reachable: Vec<_> = topology
            .members
            .keys()
            .copied()
            .filter(|node| !silent.contains(node))
            .collect();
        let available = partitions_available(&topology, me, &reachable, &|_, _| true, &[]);
        let notes = self
            .absence_notes(&topology, &members, available)
            .join(". ");
        if available < topology.partitions && !topology.without(&silent).loss().is_none() {
            notice::error(&format!("the majority is lost: {notes}"));
        } else {
            notice::warn(&format!(
                "a member has vanished without a handover: {notes}"
            ));
        }
    }

    fn absence_notes(
        &self,
        topology: &Topology,
        members: &[MemberInfo],
        partitions_available: u32,
    ) -> Vec<String> {
        let waits_for = self.context.life.waits_for();
        absence_notes(
            topology,
            members,
            &self.lacking(),
            partitions_available,
            &self.context.settings,
            waits_for.as_deref(),
        )
    }

    /// The members on whose copies no removal relies. Any faulty disk counts as unreadable.
    fn lacking(&self) -> Reports {
        let mut lacking = self.topology.lacking(self.context.serving.get());
        for node in self.topology.faulty_disks() {
            lacking.entry(node).or_default().unreadable = true;
        }
        lacking
    }

    fn set_aside_notes(&self, topology: &Topology) -> Vec<String> {
        let mut notes = Vec::new();
        for member in topology.members.values() {
            let LifeReport { set_aside, .. } = self.life_of(member.number);
            if !set_aside.is_empty() {
                notes.push(format!("{}: {set_aside}", member.id));
            }
        }
        notes
    }

    /// The phase of a member. Empty if unknown.
    fn life_of(&self, number: NodeNumber) -> LifeReport {
        if self.topology.number() == Some(number) {
            return self.problems.life();
        }
        let read = |members: &mut Members| members.state(number).map(|state| state.life.clone());
        let mut report = self
            .topology
            .with_members(read)
            .flatten()
            .unwrap_or_default();
        if self.topology.member_state(number) == MemberState::Down {
            report.phase.clear();
            report.waits_for.clear();
        }
        report
    }

    /// The line with which the log says what this node waits for. `Joining` logs the wait for a cluster.
    pub(crate) fn wait_notice(&self) -> Option<String> {
        let life = &self.context.life;
        let phase = life.phase();
        let obstacle = match phase {
            Phase::Restoring => self
                .context
                .archive_status
                .load_obstacle()
                .message()
                .to_owned(),
            Phase::Copying => life.waits_for().map_or_else(
                || self.arrival.obstacle(),
                |wait| format!("it waits for {wait}"),
            ),
            Phase::Serving | Phase::Yielding => {
                return life
                    .waits_for()
                    .map(|wait| format!("this node is {}, and waits for {wait}", phase.name()));
            }
            _ => return None,
        };
        Some(format!(
            "this replica is not ready yet: {obstacle}. Its phase is {}",
            phase.name()
        ))
    }

    /// The members whose disks accept no writes.
    fn refusing(&self) -> Vec<NodeNumber> {
        let me = self.topology.number();
        let mut refusing = Vec::from_iter(self.topology.members_with(refuses_writes));
        if let Some(me) = me
            && self
                .problems
                .current()
                .keys()
                .any(|kind| kind.keeps_from_serving())
        {
            refusing.push(me);
        }
        refusing
    }

    /// Names the members that delay the collection. Only the first owner of each partition reports them.
    fn collection_notes(&self, topology: &Topology) -> Vec<String> {
        let waits_for = self
            .context
            .serving
            .get()
            .map(|serving| serving.eventual.collector.waits_for())
            .unwrap_or_default();
        let note = |(number, partitions): (NodeNumber, u32)| {
            let id = topology
                .members
                .get(&number)
                .map_or("", |member| member.id.as_str());
            format!(
                "deleted keys still use disk space in {partitions} partitions: they are removed once {id} \
                (n{number}) is back"
            )
        };
        let stays = |(node, _): &(NodeNumber, u32)| {
            !topology.is_removed(*node) && !topology.membership().is_former(*node)
        };
        waits_for.into_iter().filter(stays).map(note).collect()
    }

    /// Names a member that was left out of a move or a load, until its own report can tell of that.
    fn skipped_note(&self, topology: &Topology, me: NodeNumber) -> Option<String> {
        self.topology.with_members(|members| {
            let mut others = members.states().filter(|state| state.number != me);
            others.find_map(|state| {
                let member = topology.members.get(&state.number)?;
                let note = || format!("{} has missed data, and has yet to catch up", member.id);
                (state.epoch < member.skipped).then(note)
            })
        })?
    }

    /// The known problems of all members, each prefixed with the member's id.
    fn problem_notes(&self, members: &[MemberInfo]) -> Vec<String> {
        let mut problems: BTreeMap<u32, Vec<String>> = self
            .topology
            .with_members(|members| {
                members
                    .states()
                    .map(|state| (state.number.0, state.problems.clone()))
                    .collect_map()
            })
            .unwrap_or_default();
        let own = self.problems.current();
        let mut notes: Vec<String> = own
            .iter()
            .filter(|(kind, _)| kind.is_common())
            .map(|(_, text)| text.clone())
            .collect();
        if let Some(me) = self.topology.number() {
            problems.insert(me.0, shared_problems(own));
        }
        for member in members.iter().filter(|member| member.state != "down") {
            let Some(texts) = problems.get(&member.number) else {
                continue;
            };
            for text in texts {
                notes.push(format!("{}: {text}", member.id));
            }
        }
        notes
    }

    /// Checks whether every key can be read and written through this node.
    ///
    /// # Errors
    /// `QuorumUnavailable`, `StorageFull` or `Io` with the reason.
    pub(crate) fn check_ready(&self) -> Result<()> {
        if let Some((kind, text)) = self
            .problems
            .current()
            .into_iter()
            .find(|(kind, _)| kind.keeps_from_serving())
        {
            let error = if kind == ProblemKind::DiskFull {
                ErrorKind::StorageFull
            } else {
                ErrorKind::Io
            };
            return Err(Error::new(error, text));
        }
        if self.context.serving.get().is_none() || self.topology.standing.has_left() {
            return Err(Error::new(
                ErrorKind::QuorumUnavailable,
                self.membership_obstacle(),
            ));
        }
        self.check_opened()?;
        self.topology.standing.check_not_saving()?;
        let status = self.status();
        let is_up = |number: NodeNumber| {
            status.members.iter().any(|member| {
                member.number == number.0 && matches!(&*member.state, "up" | "leaving")
            })
        };
        let voters = self
            .topology
            .current()
            .map(|topology| topology.voters.clone())
            .unwrap_or_default();
        let reached = voters.iter().filter(|voter| is_up(**voter)).count();
        let text = if status.partitions_available < status.partitions {
            format!(
                "{} of {} partitions have a quorum: \"ringkeep status\" names the cause and the remedy",
                status.partitions_available, status.partitions
            )
        } else if reached < majority(voters.len()) {
            format!(
                "only {reached} of {} voters can be reached: members and buckets cannot be changed",
                voters.len()
            )
        } else if !self.is_accepted() {
            "the voters have not accepted this node's new release yet".to_owned()
        } else {
            return Ok(());
        };
        Err(Error::new(ErrorKind::QuorumUnavailable, text))
    }

    /// Checks that this node is a member of a cluster that has loaded its archive.
    fn check_opened(&self) -> Result<()> {
        if self.context.serving.get().is_none() {
            let obstacle = self.membership_obstacle();
            return Err(Error::new(ErrorKind::QuorumUnavailable, obstacle));
        }
        self.topology.check_opened()
    }

    /// See `Node::check_ready`.
    pub(crate) fn check_serves(&self) -> Result<()> {
        let serves_some = || {
            self.context.settings.ephemeral
                && self.context.life.phase().was_ready()
                && self.status().partitions_available > 0
        };
        match self.check_ready() {
            Err(error) if error.kind() == ErrorKind::QuorumUnavailable && serves_some() => Ok(()),
            checked => checked,
        }
    }

    /// Whether the topology has this node's capabilities. Until then, a later epoch may need one that it lacks.
    fn is_accepted(&self) -> bool {
        let Some(topology) = self.topology.current() else {
            return false;
        };
        let capabilities = crate::features::capabilities(&self.context.env);
        let me = topology.member_with_id(&self.context.identity.id);
        me.is_none_or(|me| me.capabilities == capabilities)
    }

    /// Says why this node is no member.
    fn membership_obstacle(&self) -> String {
        if self.topology.standing.has_left() {
            "this node has left the cluster: it joins again at its next start".to_owned()
        } else {
            self.joining.obstacle()
        }
    }

    /// Checks what `ready` waits for: requests work, and if this node is ephemeral, any one other member may stop.
    ///
    /// # Errors
    /// The same as for `check_ready`.
    pub(crate) async fn check_started(&self, readiness: Readiness) -> Result<()> {
        if readiness == Readiness::Once {
            if !self.context.settings.ephemeral {
                return self.check_opened();
            }
            self.topology.check_opened()?;
            return self.arrival.check_was_ready();
        }
        self.check_ready()?;
        if !self.context.settings.ephemeral {
            return Ok(());
        }
        let checked = self.arrival.check_redundancy().await;
        checked.inspect_err(|error| error.message().clone_into(&mut self.unready.lock()))
    }

    /// The release that a member runs. Empty if unknown.
    fn release_of(&self, number: NodeNumber) -> String {
        let read = |members: &mut Members| members.state(number).map(|state| state.release.clone());
        self.topology
            .with_members(read)
            .flatten()
            .unwrap_or_default()
    }

    fn member_infos(&self, topology: &Topology) -> Vec<MemberInfo> {
        let pending = match self.context.serving.get() {
            Some(serving) => serving.eventual.pending_by_member(topology),
            None => BTreeMap::new(),
        };
        let info = |number: &NodeNumber| {
            let hints_pending = pending.get(number).copied().unwrap_or_default();
            self.member_info(topology, *number, hints_pending)
        };
        topology.members.keys().map(info).collect()
    }

    fn member_info(
        &self,
        topology: &Topology,
        number: NodeNumber,
        hints_pending: u64,
    ) -> MemberInfo {
        let member = topology.members.get(&number);
        let me = self
            .context
            .serving
            .get()
            .is_some_and(|serving| serving.number == number);
        let LifeReport {
            phase, waits_for, ..
        } = self.life_of(number);
        MemberInfo {
            phase,
            waits_for,
            id: member.map(|member| member.id.clone()).unwrap_or_default(),
            number: number.0,
            address: if me {
                self.context.address.get().cloned().unwrap_or_default()
            } else {
                self.context
                    .peers
                    .address(number)
                    .map(|address| address.to_string())
                    .unwrap_or_default()
            },
            location: member
                .map(|member| member.location.as_str().to_owned())
                .unwrap_or_default(),
            state: match topology.departing.get(&number) {
                Some(Departure::Removed) => "down".to_owned(),
                // A member that fails while it leaves is down.
                Some(Departure::Leaving) if self.topology.state_of(number) != "down" => {
                    "leaving".to_owned()
                }
                _ => self.topology.state_of(number).to_owned(),
            },
            owns: topology.share(number),
            hints_pending,
            version: if me {
                RELEASE.to_owned()
            } else {
                self.release_of(number)
            },
        }
    }
}

/// Reports that the cluster has fewer voters than it can have. It drops those that seem to be down during a change.
fn seats_note(topology: &Topology) -> Option<String> {
    let complete = topology.with_seats_taken(&|_| true)?;
    Some(format!(
        "only {} of {} voters are chosen: the cluster adds the others by itself",
        topology.voters.len(),
        complete.voters.len()
    ))
}

/// Warns about a cluster of two members: a majority of two replicas is both.
fn pair_note(topology: &Topology) -> Option<String> {
    let needs_both = |bucket: &BucketSettings| bucket.kind == Kind::Strong && bucket.n.total() > 1;
    (topology.members.len() == 2 && topology.buckets.values().any(needs_both)).then(|| {
        "with two replicas, strong buckets stop while either member is down: add a third member"
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use ringkeep_base::ClusterId;
    use ringkeep_ring::{Member, Replicas};

    use super::*;

    #[test]
    fn two_members_are_warned_that_strong_buckets_need_both() {
        let is_warned = |members: usize, bucket: BucketSettings| {
            let members = (0..members)
                .map(|number| Member::named(format!("node{number}")))
                .collect();
            pair_note(
                &Topology::found(ClusterId([1; 16]), [2; 16], 8, bucket, members, false).unwrap(),
            )
            .is_some()
        };
        let strong = |n| BucketSettings {
            kind: Kind::Strong,
            ..BucketSettings::named("default", Replicas::Count(n))
        };
        assert!(is_warned(2, strong(3)) && is_warned(2, strong(2)));
        assert!(!is_warned(1, strong(3)) && !is_warned(3, strong(3)) && !is_warned(2, strong(1)));
        assert!(!is_warned(
            2,
            BucketSettings::eventual("default", Replicas::Count(3))
        ));
    }
}
