//! Carries out the actions of a state machine, as the driver of a node does, and checks the promises that they touch.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Promise;
use super::world::{Cluster, Disk, Process, ROUND, ROUND_MS, TIMES, World, Write, address};
use ringkeep_base::Epoch;
use ringkeep_life::{
    Action, Cause, Event, Former, HeadView, Loader, Member, Phase, Presence, Probe, Proof, Renewal,
    Unsaved, Waits,
};

const REMOVE_AFTER: Duration = Duration::from_secs(30);

impl World {
    pub(super) fn act(&mut self, machine: usize, action: Action) {
        match action {
            Action::ReadHead => self.tell_head(machine, true),
            Action::Object => {
                let is_written = self.stamp(machine);
                self.tell_head(machine, is_written);
            }
            Action::Claim(renewal) => self.claim(machine, &renewal),
            Action::Resume => self.launch(machine),
            Action::Retire => self.retire(machine),
            Action::Erase(_) => self.erase(machine),
            Action::SetAside(unsaved) => self.set_aside(machine, unsaved),
            Action::Yield => self.upload(machine),
            Action::Probe => self.probe(machine),
            _ if self.nodes[machine].serves() => self.act_as_member(machine, action),
            _ => {}
        }
    }

    fn act_as_member(&mut self, machine: usize, action: Action) {
        let has_majority = self.has_majority(machine);
        let node = &mut self.nodes[machine];
        match action {
            Action::Confirm if has_majority => self.tell(machine, Event::Confirmed),
            Action::CheckReady if has_majority => self.tell(machine, Event::Ready),
            Action::NoteReady => node.disk.is_ready = true,
            Action::NoteWorked(unix_ms) => node.disk.worked_ms = unix_ms,
            Action::RemoveSilent if has_majority => self.remove_silent(machine),
            Action::Recover(needed) if node.has_bucket => self.recover(machine, &needed),
            Action::TakeOver(needed) if node.has_bucket => self.take_over(machine, &needed),
            Action::ApplyVerdict if node.has_bucket => self.apply_verdict(machine),
            Action::Load(replaced) if node.has_bucket => self.load(machine, replaced),
            _ => {}
        }
    }

    fn cluster(&self, machine: usize) -> Cluster {
        self.nodes[machine].disk.cluster.clone().unwrap_or_default()
    }

    fn is_verdict_pending(&self, machine: usize) -> bool {
        let cluster = self.cluster(machine);
        self.archive
            .era
            .as_ref()
            .is_some_and(|era| era.id == cluster.id && era.epoch > cluster.epoch)
    }

    pub(super) fn tell_head(&mut self, machine: usize, has_succeeded: bool) {
        self.observe(machine);
        if !has_succeeded || !self.nodes[machine].has_bucket {
            return self.tell(machine, Event::HeadFailed);
        }
        let head = HeadView {
            roster: self.archive.roster.clone(),
            reach: self.archive.reach,
            loader: self.archive.loader.clone(),
            is_own_write: self.archive.writer == machine,
            is_verdict_pending: self.is_verdict_pending(machine),
            is_inheritable: true,
        };
        self.tell(machine, Event::Head(Some(Box::new(head))));
    }

    /// Writes the head as a member of its cluster. Returns false if that fails.
    pub(super) fn stamp(&mut self, machine: usize) -> bool {
        let cluster = self.cluster(machine);
        let node = &self.nodes[machine];
        let roster = &mut self.archive.roster;
        if !node.has_bucket || roster.cluster != cluster.id || roster.verdict_on(&node.id).is_some()
        {
            return false;
        }
        let member = |(id, other): (&String, &usize)| {
            let closed_start = roster.member(id).and_then(|before| before.closed_start);
            let has_returned = *other == machine && Some(node.start) > closed_start;
            Member {
                id: id.clone(),
                address: address(*other),
                is_ephemeral: true,
                closed_start: if has_returned { None } else { closed_start },
                watermark_ms: 0,
            }
        };
        if cluster.epoch >= roster.epoch {
            self.archive.topology.clone_from(&cluster);
        }
        roster.describe(
            cluster.epoch,
            cluster.forced,
            cluster.members.iter().map(member).collect(),
        );
        roster.seeds = [node.name.to_owned()].into();
        roster.worked_ms = roster.worked_ms.max(node.life.worked_ms());
        if node.life.phase() != Phase::Yielding {
            roster.note_write(&node.id, node.life.has_majorities());
        }
        self.archive.writer = machine;
        true
    }

    fn claim(&mut self, machine: usize, renewal: &Renewal) {
        let is_own = self.cluster(machine).id == self.archive.roster.cluster;
        let is_written = if is_own {
            self.stamp(machine)
        } else {
            self.nodes[machine].has_bucket
        };
        if is_written {
            let number = self.number();
            self.archive.roster.renew(renewal, number);
        }
        self.tell_head(machine, is_written);
    }

    fn probe(&mut self, machine: usize) {
        let listed = self.listed(machine);
        let mut probe = Probe {
            lists_me: listed.contains(&machine),
            ..Probe::default()
        };
        for member in &self.archive.roster.members {
            let other = (0..self.nodes.len())
                .find(|other| address(*other) == member.address)
                .unwrap();
            let node = &self.nodes[other];
            let presence = match node.process {
                _ if other == machine => Presence::Replaced,
                _ if !listed.contains(&other) => Presence::Unlisted,
                _ if !self.reaches(machine, other) => Presence::Silent,
                Process::Paused | Process::Silent => Presence::Silent,
                Process::Runs if node.id != member.id => Presence::Replaced,
                Process::Runs if node.serves() => Presence::Answers,
                Process::Runs | Process::Ended => Presence::Refuses,
            };
            probe.members.insert(member.id.clone(), presence);
        }
        self.tell(machine, Event::Probed(probe));
    }

    fn remove_silent(&mut self, machine: usize) {
        let peers = self.peers(machine);
        let mut members = self.cluster(machine).members;
        members.retain(|id, other| {
            let node = &self.nodes[*other];
            peers.contains(other) || node.id == *id && node.away < REMOVE_AFTER
        });
        if members != self.cluster(machine).members {
            self.agree(machine, |cluster| cluster.members = members);
        }
    }

    fn recover(&mut self, machine: usize, needed: &Waits) {
        let peers = self.peers(machine);
        let mut era = self.cluster(machine);
        let later = &self.archive.topology;
        if later.id == era.id && later.epoch > era.epoch {
            self.nodes[machine].disk.cluster = Some(later.clone());
            return;
        }
        let roster = &self.archive.roster;
        let is_current = roster.cluster == era.id && roster.epoch <= era.epoch;
        let is_named = era
            .members
            .iter()
            .all(|(id, other)| peers.contains(other) != needed.contains_key(id));
        if !is_current || !is_named || roster.verdict_on(&self.nodes[machine].id).is_some() {
            return;
        }
        era.members.retain(|_, other| peers.contains(other));
        era.epoch = Epoch {
            era: era.epoch.era + 1,
            number: 0,
        };
        era.forced = era.epoch;
        era.is_loading = true;
        if self
            .archive
            .roster
            .bury(needed, self.archive.reach, Some(era.epoch))
        {
            self.require(
                Promise::MajoritiesNeedNoRecovery,
                !self.has_majority(machine),
            );
            self.archive.era = Some(era);
            self.begin_load(machine, needed);
        }
    }

    fn take_over(&mut self, machine: usize, needed: &Waits) {
        let cluster = self.cluster(machine).id;
        let roster = &mut self.archive.roster;
        if roster.cluster != cluster && roster.succeed(cluster, needed, self.archive.reach) {
            self.archive.era = None;
            self.stamp(machine);
            self.begin_load(machine, needed);
        }
    }

    /// Follows each verdict.
    fn begin_load(&mut self, machine: usize, dead: &Waits) {
        let survivors = BTreeSet::from_iter(
            self.peers(machine)
                .iter()
                .flat_map(|peer| self.nodes[*peer].disk.writes.clone()),
        );
        for index in 0..self.nodes.len() {
            let node = &self.nodes[index];
            if !dead.contains_key(&node.id) {
                continue;
            }
            let has_process = matches!(node.process, Process::Runs | Process::Paused)
                && node.life.phase().was_ready();
            let time = if self.is_truly_listed(machine, index) {
                TIMES.silence
            } else {
                TIMES.absence
            };
            let is_early = has_process && node.unable + 2 * ROUND < time;
            let is_lost =
                |write: &&Write| !self.archive.writes.contains(write) && !survivors.contains(write);
            let loses_old_writes = node
                .disk
                .writes
                .iter()
                .filter(is_lost)
                .any(|write| self.is_old(write));
            self.require(Promise::TheLivingAreNotBuried, !is_early);
            self.require(Promise::LossesAreBounded, !loses_old_writes);
        }
        self.archive.loader = Some(Loader {
            id: self.nodes[machine].id.clone(),
            renewals: 0,
        });
    }

    fn is_truly_listed(&self, machine: usize, other: usize) -> bool {
        self.nodes[other].is_listed && self.nodes[other].name == self.nodes[machine].name
    }

    /// Whether the head shows that a write is older than a recovery may lose.
    pub(super) fn is_old(&self, write: &Write) -> bool {
        u128::from(write.at_ms + 3 * ROUND_MS) + TIMES.loss.as_millis()
            < u128::from(self.archive.contact_ms)
    }

    fn apply_verdict(&mut self, machine: usize) {
        if self.is_verdict_pending(machine)
            && let Some(era) = self.archive.era.clone()
            && era.members.contains_key(&self.nodes[machine].id)
        {
            self.nodes[machine].disk.cluster = Some(era);
        }
    }

    fn load(&mut self, machine: usize, replaced: Option<u64>) {
        let may_load = |loader: &Loader| {
            loader.id == self.nodes[machine].id || replaced == Some(loader.renewals)
        };
        let is_free = self.archive.loader.as_ref().is_none_or(may_load);
        if !is_free
            || self.is_verdict_pending(machine)
            || !self.has_majority(machine)
            || !self.stamp(machine)
        {
            return;
        }
        self.archive.loader = None;
        self.nodes[machine].disk.writes.extend(&self.archive.writes);
        self.agree(machine, |cluster| {
            cluster.is_new = false;
            cluster.is_loading = false;
        });
    }

    /// Uploads the replicas of a member that yields.
    fn upload(&mut self, machine: usize) {
        if self.archive.refuses_eventual || !self.stamp(machine) {
            return;
        }
        let node = &mut self.nodes[machine];
        self.archive.writes.extend(&node.disk.writes);
        node.disk.is_uploaded = true;
        for member in self
            .archive
            .roster
            .members
            .iter_mut()
            .filter(|member| member.id == node.id)
        {
            member.closed_start = Some(node.start);
        }
    }

    fn retire(&mut self, machine: usize) {
        let cluster = self.cluster(machine);
        let node = &self.nodes[machine];
        let roster = &self.archive.roster;
        let has_dropped = |later: &Cluster| {
            later.id == cluster.id
                && later.epoch > cluster.epoch
                && !later.members.contains_key(&node.id)
        };
        let is_removed = self
            .nodes
            .iter()
            .filter_map(|other| other.disk.cluster.as_ref())
            .chain(&self.archive.era)
            .any(has_dropped);
        let is_succeeded = roster.predecessors.contains(&cluster.id);
        let has_stranger = is_succeeded && !roster.seeds.contains(node.name);
        let former = Former {
            id: node.id.clone(),
            cluster: cluster.id,
            epoch: cluster.epoch,
            cause: if node.disk.is_uploaded {
                Cause::Uploaded
            } else {
                Cause::Removed
            },
        };
        self.require(Promise::SurvivorsKeepServing, is_removed || is_succeeded);
        self.require(Promise::HeadsAloneEndNothing, is_removed || !has_stranger);
        self.nodes[machine].disk.former = Some(former);
        self.rename(machine);
    }

    fn set_aside(&mut self, machine: usize, unsaved: Unsaved) {
        for write in &self.nodes[machine].disk.writes {
            let since_ms = if write.is_strong {
                unsaved.strong_since_ms
            } else {
                unsaved.eventual_since_ms
            };
            if since_ms.is_some_and(|since_ms| write.at_ms >= since_ms) {
                self.archive.set_aside.insert(*write);
            }
        }
        self.tell(machine, Event::Saved(Proof::SetAside));
    }

    fn erase(&mut self, machine: usize) {
        let Disk { writes, .. } = std::mem::take(&mut self.nodes[machine].disk);
        let is_elsewhere = |write: &Write| {
            let has_it = |node: &super::world::Node| {
                node.disk.former.is_none() && node.disk.writes.contains(write)
            };
            self.archive.writes.contains(write)
                || self.archive.set_aside.contains(write)
                || self.nodes.iter().any(has_it)
        };
        self.require(Promise::NoOnlyCopyIsErased, writes.iter().all(is_elsewhere));
        self.rename(machine);
    }

    fn rename(&mut self, machine: usize) {
        self.nodes[machine].id = format!("{}.{}", address(machine), self.number());
        self.launch(machine);
    }
}
