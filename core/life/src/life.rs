//! The state machine. Each step notes one event, and decides what follows from it.

mod judge;

use std::time::Duration;

use crate::claims::{Facts, Stance};
use crate::former::Fate;
use crate::{
    Action, Cause, Config, Directory, Event, Former, Founding, HeadView, Phase, Probe, Proof,
    Times, View, Wait, Waits,
};
use ringkeep_base::planted;

/// A node in trouble reads the head this many times between two renewals.
const URGENT_READS: u32 = 5;

/// Something that a node has seen in the head, and for how long.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Sighting {
    number: u64,
    age: Duration,
}

/// The state of this node's requests for the head. It sends one at a time.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Access {
    Unread,
    /// The last request has succeeded this long ago.
    Answered(Duration),
    /// A request has been under way for this long.
    Waiting(Duration),
    /// The last request has failed this long ago.
    Failed(Duration),
    /// A request is under way, and the one before has failed.
    Retrying,
}

/// The life of one node. All its times count up from an event, so it needs no clock.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Life {
    config: Config,
    phase: Phase,
    in_phase: Duration,
    id: String,
    start: u64,
    directory: Directory,
    /// The time since the launch, or since the process has last paused.
    uptime: Duration,
    view: Option<View>,
    /// For how long the cluster has lacked a majority.
    lacking: Duration,
    /// When this member last saw all majorities, in Unix milliseconds.
    worked_ms: u64,
    /// The last such time in the directory.
    noted_ms: u64,
    head: Option<Box<HeadView>>,
    access: Access,
    /// The duration of the last request for the head.
    latency: Duration,
    probe: Option<Probe>,
    /// The last renewal of the claim, and of the loader's lease.
    claim: Option<Sighting>,
    loader: Option<Sighting>,
    /// The time since another member has voided a claim, or has made one on this member.
    voided: Option<Duration>,
    /// Whether this process has yielded to a claim in vain.
    has_yielded: bool,
}

impl Life {
    /// A node that has not opened its directory yet.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self {
            config,
            phase: Phase::Launching,
            in_phase: Duration::ZERO,
            id: String::new(),
            start: 0,
            directory: Directory::Empty,
            uptime: Duration::ZERO,
            view: None,
            lacking: Duration::ZERO,
            worked_ms: 0,
            noted_ms: 0,
            head: None,
            access: Access::Unread,
            latency: Duration::ZERO,
            probe: None,
            claim: None,
            loader: None,
            voided: None,
            has_yielded: false,
        }
    }

    /// Takes an event, and the time since the previous one.
    pub fn step(&mut self, event: Event, elapsed: Duration) -> Vec<Action> {
        self.age(elapsed);
        let phase = self.phase;
        match event {
            Event::Launched {
                id,
                start,
                directory,
                worked_ms,
            } if phase == Phase::Launching => {
                self.launch(id, start, directory, worked_ms);
            }
            Event::Observed(view) => self.observe(view),
            Event::Tick => return self.tick(),
            Event::Head(head) => {
                self.note_head(head);
                return self.judge_head();
            }
            Event::HeadChanged if matches!(self.access, Access::Answered(_)) => {
                return vec![self.request(Action::ReadHead)];
            }
            Event::HeadFailed => {
                self.access = Access::Failed(Duration::ZERO);
                // The missing members may have had no chance to object.
                self.claim = None;
            }
            Event::Probed(probe) => {
                self.probe = Some(probe);
                if self.has_met_successor() {
                    return vec![self.give_way()];
                }
            }
            Event::Confirmed | Event::Ready if phase == Phase::Resuming => self.take_place(),
            Event::Ready if phase == Phase::Copying => {
                self.directory = Directory::Ready;
                self.take_place();
                return vec![Action::NoteReady];
            }
            Event::LeaveBegan if phase.successors().contains(&Phase::Leaving) => {
                self.enter(Phase::Leaving);
            }
            Event::LeaveCancelled if phase == Phase::Leaving => self.take_place(),
            Event::HandedOver if phase == Phase::Leaving && self.config.is_ephemeral => {
                self.enter(Phase::Left);
            }
            Event::HandedOver if phase == Phase::Leaving => self.enter(Phase::Stopped),
            Event::Removed
                if phase.is_member() || matches!(phase, Phase::Joining | Phase::Left) =>
            {
                return vec![self.give_way()];
            }
            Event::Admitted(admission) if phase == Phase::Applying => {
                let fate = self
                    .former()
                    .after_admission(&admission, self.head.as_deref());
                return Vec::from_iter(fate.map(|fate| self.meet(fate)));
            }
            Event::Saved(proof) if phase == Phase::SettingAside => {
                return vec![self.meet(Fate::Erase(proof))];
            }
            Event::Fenced if phase != Phase::Stopped => self.enter(Phase::Stopped),
            // The event is late, or repeated.
            _ => {}
        }
        Vec::new()
    }

    /// The present phase.
    #[must_use]
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// The present wait of the node, apart from other members' work.
    #[must_use]
    pub fn wait(&self) -> Option<Wait> {
        let view = self.view.as_ref();
        let needs_head =
            self.phase == Phase::Restoring || view.is_some_and(|view| !view.loss.is_none());
        if self.phase == Phase::Yielding {
            return Some(Wait::Verdict);
        }
        if (needs_head || self.awaits_loader()) && self.is_cut_off() {
            return Some(Wait::Archive);
        }
        if self.awaits_loader() {
            return Some(Wait::Load);
        }
        match self.stance() {
            Stance::Waits(wait) => Some(wait),
            Stance::Claims(needed) => self.claim_wait(&needed),
            Stance::Content if view.is_some_and(|view| view.is_loading) => Some(Wait::Load),
            Stance::Content if self.phase == Phase::Probation => Some(Wait::Probation(
                self.config.times.probation.saturating_sub(self.in_phase),
            )),
            Stance::Content => None,
        }
    }

    /// Whether this node may found a cluster, and with whom.
    #[must_use]
    pub fn founding(&self) -> Founding {
        if self.phase != Phase::Joining {
            return Founding::Barred;
        }
        let Some(facts) = self.facts() else {
            return Founding::WithAll;
        };
        // Members that have closed get time to start again with their directories.
        let has_waited = self.in_phase >= self.config.times.absence && self.probe.is_some();
        match self.stance() {
            Stance::Waits(Wait::Survivors) => Founding::Barred,
            Stance::Claims(needed)
                if has_waited && facts.head.roster.time_left(&needed).is_zero() =>
            {
                facts.founding_without_dead()
            }
            _ => Founding::WithAll,
        }
    }

    /// Whether this former member must not ask to join yet. It could not take its place until the load has ended, and
    /// the load might wait for it.
    #[must_use]
    pub fn awaits_loader(&self) -> bool {
        self.phase == Phase::Applying
            && self.head.as_ref().is_some_and(|head| head.loader.is_some())
    }

    /// Whether this owner has waited long enough for others to end their probation. They may keep crashing.
    #[must_use]
    pub fn has_outwaited_probation(&self) -> bool {
        let Times {
            probation, absence, ..
        } = self.config.times;
        let is_owner = self.view.as_ref().is_some_and(|view| !view.is_learner);
        self.phase == Phase::Copying && is_owner && self.in_phase > probation + absence
    }

    /// Whether this member has run for long enough, without a pause, to know which others answer.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.phase.is_member() && self.uptime >= self.config.times.settling
    }

    /// Whether this member is sure that its cluster has all majorities.
    #[must_use]
    pub fn has_majorities(&self) -> bool {
        self.is_settled()
            && self
                .view
                .as_ref()
                .is_some_and(|view| view.loss.is_none() && !view.is_loading)
    }

    /// When this member last saw all majorities, in Unix milliseconds. It is not in the future, even if the clocks have
    /// been corrected since.
    #[must_use]
    pub fn worked_ms(&self) -> u64 {
        let now_ms = self.view.as_ref().map_or(u64::MAX, |view| view.now_ms);
        self.worked_ms.min(now_ms)
    }

    /// Whether this node reads the head in time to object to a claim.
    #[must_use]
    pub fn reaches_archive(&self) -> bool {
        match self.access {
            Access::Answered(age) => age < self.config.times.absence,
            Access::Waiting(age) => age < self.config.times.renewal,
            Access::Unread | Access::Failed(_) | Access::Retrying => false,
        }
    }

    /// Whether this node's claim has stood, so that it would recover if it were the archiver.
    #[must_use]
    pub fn would_recover(&self) -> bool {
        matches!(self.stance(), Stance::Claims(needed) if self.claim_wait(&needed) == Some(Wait::Load))
    }

    /// Like `would_recover`, apart from members that no claim names yet. One that keeps crashing is missed for a moment
    /// each time.
    #[must_use]
    pub fn has_standing_claim(&self) -> bool {
        let (Some(head), Stance::Claims(mut needed)) = (&self.head, self.stance()) else {
            return false;
        };
        needed.retain(|id, _| head.roster.claim_on(id).is_some());
        self.would_recover() || !needed.is_empty() && self.claim_wait(&needed) == Some(Wait::Load)
    }

    /// Whether this node's claim is about to end. Each upload would spoil an objection that is under way.
    #[must_use]
    pub fn awaits_objections(&self) -> bool {
        let (Some(head), Stance::Claims(needed)) = (&self.head, self.stance()) else {
            return false;
        };
        let left = head.roster.time_left(&needed);
        head.roster.claim.is_some() && !left.is_zero() && left <= self.config.times.absence
    }

    /// Whether the member that loads the archive has stopped, so that none of its writes is under way.
    #[must_use]
    pub fn has_loader_stopped(&self) -> bool {
        let has_closed = |head: &HeadView| {
            let loader = head.loader.as_ref();
            loader.is_some_and(|loader| head.roster.has_closed(&loader.id))
        };
        let lease = self.config.times.lease + self.config.timeout;
        self.head.as_deref().is_some_and(has_closed)
            || self.loader.is_some_and(|seen| seen.age > lease)
    }

    /// Whether another member should archive in this one's place.
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        planted!(OnlyTheArchiverWatches => return false);
        match self.access {
            Access::Unread | Access::Answered(_) => false,
            Access::Waiting(age) => age >= self.config.times.absence,
            Access::Failed(_) | Access::Retrying => true,
        }
    }

    /// Whether the other members need not read the head themselves.
    #[must_use]
    pub fn watches_head(&self) -> bool {
        self.claim.is_none() && (self.access == Access::Unread || self.reaches_archive())
    }

    fn enter(&mut self, next: Phase) {
        let phase = self.phase;
        if next != phase {
            assert!(
                phase.successors().contains(&next),
                "{next:?} cannot follow {phase:?}"
            );
            self.phase = next;
            self.in_phase = Duration::ZERO;
        }
    }

    fn age(&mut self, elapsed: Duration) {
        self.in_phase += elapsed;
        self.uptime += elapsed;
        self.lacking += elapsed;
        if elapsed > self.config.times.settling {
            // The process has paused, so its view and the sighting of the claim are out of date.
            self.uptime = Duration::ZERO;
            self.lacking = Duration::ZERO;
            self.claim = None;
        }
        if let Access::Answered(age) | Access::Waiting(age) | Access::Failed(age) = &mut self.access
        {
            *age += elapsed;
        }
        for sighting in [&mut self.claim, &mut self.loader].into_iter().flatten() {
            sighting.age += elapsed;
        }
        self.voided = self.voided.map(|age| age + elapsed);
        self.voided.take_if(|age| *age > self.config.times.loss);
    }

    fn launch(&mut self, id: String, start: u64, directory: Directory, worked_ms: u64) {
        let phase = match directory {
            Directory::Empty => Phase::Joining,
            Directory::Unready | Directory::Ready => Phase::Resuming,
            Directory::Former(_) => Phase::Applying,
        };
        *self = Self {
            id,
            start,
            directory,
            worked_ms,
            noted_ms: worked_ms,
            has_yielded: self.has_yielded,
            // They keep a node from founding the same needless cluster again.
            head: self.head.take(),
            probe: self.probe.take(),
            ..Self::new(self.config.clone())
        };
        self.enter(phase);
    }

    fn observe(&mut self, view: View) {
        let now_ms = view.now_ms;
        // The wait for a cluster does not count, or a founder would give up at once.
        if view.loss.is_none() || self.view.is_none() {
            self.lacking = Duration::ZERO;
        }
        self.view = Some(view);
        if self.has_majorities() {
            self.worked_ms = now_ms;
            self.voided = None;
        }
    }

    /// Enters the phase that the topology and the directory give a member.
    fn take_place(&mut self) {
        let Some(view) = &self.view else {
            return;
        };
        let next = if view.is_new {
            Phase::Restoring
        } else if !self.config.is_ephemeral {
            Phase::Serving
        } else if self.directory != Directory::Ready {
            Phase::Copying
        } else if view.is_learner {
            Phase::Probation
        } else {
            Phase::Serving
        };
        // A late topology must not take a member back.
        if self.phase.successors().contains(&next) {
            self.enter(next);
        }
    }

    fn tick(&mut self) -> Vec<Action> {
        let times = self.config.times;
        let awaits_voters = self.config.is_ephemeral && self.directory == Directory::Ready;
        match self.phase {
            Phase::Resuming if awaits_voters && self.in_phase < times.settling => {}
            Phase::Yielding if self.in_phase > times.absence && !self.reaches_archive() => {
                return vec![self.resume()];
            }
            // The load may have ended long ago. This wait has the same end as for a head that was just read.
            Phase::Applying if self.awaits_loader() && self.is_cut_off() => {
                let actions = self.judge_head();
                if !actions.is_empty() {
                    return actions;
                }
            }
            // Its cluster may be gone, and the founders of the next one wait for all addresses.
            Phase::Applying
                if !self.config.has_archive
                    && self.former().cause == Cause::HandedOver
                    && self.in_phase > times.absence =>
            {
                return vec![self.meet(Fate::Erase(Proof::TakenOver))];
            }
            Phase::Leaving => {}
            phase if phase == Phase::Joining || phase.is_member() => self.take_place(),
            _ => {}
        }
        let mut actions = Vec::new();
        if self.is_read_due() {
            actions.push(self.request(Action::ReadHead));
        }
        let Some(view) = self.member_view() else {
            return actions;
        };
        match self.phase {
            Phase::Resuming => actions.push(Action::Confirm),
            Phase::Copying => actions.push(Action::CheckReady),
            _ => {}
        }
        let wants_place = match self.phase {
            Phase::Copying | Phase::Probation => true,
            // The load may wait for a shard that has lost one of two owners.
            Phase::Restoring => !view.missing.is_empty(),
            _ => false,
        };
        if view.is_learner && wants_place && self.in_phase >= times.probation {
            actions.push(Action::Promote);
        }
        actions.push(Action::RemoveSilent);
        actions.extend(view.has_stale_caches.then_some(Action::EmptyCaches));
        actions.extend(view.has_unreported_loss.then_some(Action::ReportLoss));
        actions.extend(view.may_be_stranded.then_some(Action::Waive));
        let reach_ms = view.reach.strong_ms.min(view.reach.eventual_ms);
        let is_lagging = Duration::from_millis(view.now_ms.saturating_sub(reach_ms)) > times.loss;
        // The clocks have been corrected since.
        let is_noted_wrong = self.noted_ms > self.worked_ms;
        if self.config.has_archive && (is_lagging || is_noted_wrong) && self.has_majorities() {
            self.noted_ms = self.worked_ms;
            actions.push(Action::NoteWorked(self.worked_ms));
        }
        actions
    }

    fn is_read_due(&self) -> bool {
        let Some(interval) = self.read_interval() else {
            return false;
        };
        match self.access {
            Access::Unread => true,
            Access::Answered(age) | Access::Failed(age) => age >= interval,
            Access::Waiting(_) | Access::Retrying => false,
        }
    }

    /// `None` if the node can rely on the archiver.
    fn read_interval(&self) -> Option<Duration> {
        if !self.config.has_archive {
            return None;
        }
        let usual = self.config.times.renewal;
        let urgent = usual / URGENT_READS;
        if matches!(
            self.phase,
            Phase::Joining | Phase::Yielding | Phase::Applying
        ) {
            return Some(urgent);
        }
        let view = self.member_view()?;
        planted!(OnlyTheArchiverWatches if !view.is_archiver && !view.is_new => return None);
        if !view.loss.is_none() || view.is_loading || self.claim.is_some() || self.loader.is_some()
        {
            return Some(urgent);
        }
        let relies_on_archiver =
            !view.is_archiver && view.is_head_watched && view.missing.is_empty();
        (!relies_on_archiver || self.is_cut_off()).then_some(usual)
    }

    /// Notes that a request for the head begins.
    fn request(&mut self, action: Action) -> Action {
        self.access = match self.access {
            Access::Failed(_) | Access::Retrying => Access::Retrying,
            _ => Access::Waiting(Duration::ZERO),
        };
        action
    }

    fn note_head(&mut self, head: Option<Box<HeadView>>) {
        if let Access::Waiting(age) = self.access {
            self.latency = age;
        }
        self.access = Access::Answered(Duration::ZERO);
        let sight = |before: Option<Sighting>, number: u64| {
            let same = before.filter(|before| before.number == number);
            same.unwrap_or(Sighting {
                number,
                age: Duration::ZERO,
            })
        };
        let claim = head.as_ref().and_then(|head| head.roster.claim.as_ref());
        let loader = head.as_ref().and_then(|head| head.loader.as_ref());
        let is_own_write = head.as_ref().is_some_and(|head| head.is_own_write);
        let verdict = |head: Option<&HeadView>| head.and_then(|head| head.roster.verdict.clone());
        let is_decided = verdict(head.as_deref()) != verdict(self.head.as_deref());
        let was_voided = self.claim.is_some() && claim.is_none() && !is_decided && !is_own_write;
        let is_accused =
            claim.is_some_and(|claim| !claim.by_new_node && claim.waited.contains_key(&self.id));
        if was_voided || is_accused {
            self.voided = Some(Duration::ZERO);
        }
        self.claim = claim.map(|claim| sight(self.claim, claim.renewal));
        self.loader = loader.map(|loader| sight(self.loader, loader.renewals));
        self.head = head;
    }

    fn facts(&self) -> Option<Facts<'_>> {
        Some(Facts {
            config: &self.config,
            head: self.head.as_deref()?,
            probe: self.probe.as_ref(),
        })
    }

    fn former(&self) -> &Former {
        match &self.directory {
            Directory::Former(former) => former,
            _ => unreachable!("only a former member applies"),
        }
    }

    /// Whether the node can begin again with an empty directory, and find a cluster.
    fn can_start_anew(&self) -> bool {
        self.config.is_ephemeral && !self.config.seeds.is_empty()
    }

    /// `None` unless the node takes part in a cluster.
    fn member_view(&self) -> Option<&View> {
        if self.phase.is_member() {
            self.view.as_ref()
        } else {
            None
        }
    }

    /// The view of a member whose cluster owns the head.
    fn survivor(&self) -> Option<&View> {
        let head = self.head.as_ref()?;
        self.view
            .as_ref()
            .filter(|view| view.cluster == head.roster.cluster)
    }

    fn stance(&self) -> Stance {
        let Some(facts) = self.facts() else {
            return Stance::Content;
        };
        match (self.phase, self.survivor()) {
            (Phase::Joining | Phase::Restoring, None) => facts.of_new_node(),
            (Phase::Restoring | Phase::Copying, Some(view)) => facts.of_member(view, true),
            (Phase::Probation | Phase::Serving | Phase::Leaving, Some(view)) => {
                facts.of_member(view, view.has_replacement)
            }
            _ => Stance::Content,
        }
    }

    fn claim_wait(&self, needed: &Waits) -> Option<Wait> {
        let facts = self.facts()?;
        let left = facts.head.roster.time_left(needed);
        let lag = facts.excessive_lag(needed, self.survivor(), self.worked_ms());
        // In a split, each claim is voided soon. An operator must not be called while that may still happen.
        let is_recent = |age: Duration| lag.is_some() || age < 2 * self.config.times.renewal;
        if self.voided.is_some_and(is_recent) && !left.is_zero() {
            return Some(Wait::Split);
        }
        if let Some(lag) = lag {
            return Some(Wait::Lag(lag));
        }
        if left.is_zero() {
            return (self.phase != Phase::Joining).then_some(Wait::Load);
        }
        Some(Wait::Claim {
            missing: needed.keys().cloned().collect(),
            left: left.saturating_sub(self.claim.map_or(Duration::ZERO, |claim| claim.age)),
        })
    }

    /// Serves again after yielding.
    fn resume(&mut self) -> Action {
        self.has_yielded = self.claim.is_some();
        self.enter(Phase::Launching);
        Action::Resume
    }

    /// Ends a membership that the cluster has ended.
    fn give_way(&mut self) -> Action {
        if self.config.is_ephemeral {
            self.enter(Phase::Launching);
            Action::Retire
        } else {
            self.enter(Phase::Stopped);
            Action::Stop
        }
    }

    /// The only place that orders a directory erased.
    fn meet(&mut self, fate: Fate) -> Action {
        match fate {
            Fate::Erase(proof) => {
                self.enter(Phase::Launching);
                Action::Erase(proof)
            }
            Fate::SetAside(unsaved) => {
                self.enter(Phase::SettingAside);
                Action::SetAside(unsaved)
            }
        }
    }
}
