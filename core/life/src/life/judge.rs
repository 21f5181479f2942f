//! The decisions that follow from the archive's head: objections, claims, loads and the end of a membership.

use std::time::Duration;

use super::{Life, URGENT_READS};
use crate::claims::Stance;
use crate::former::Fate;
use crate::{Action, Claim, HeadView, Phase, Presence, Proof, Renewal, Times, View, Wait, Waits};
use ringkeep_base::planted;

impl Life {
    /// Decides on a head that was just read or written.
    pub(super) fn judge_head(&mut self) -> Vec<Action> {
        let Some(head) = self.head.clone() else {
            let creates = self
                .view
                .as_ref()
                .is_some_and(|view| view.is_new && view.is_archiver);
            return Vec::from_iter(creates.then_some(Action::Load(None)));
        };
        match (self.phase, self.view.clone()) {
            (Phase::Joining, None) if self.is_listed_in_vain(&head) => {
                vec![self.meet(Fate::Erase(Proof::NeverServed))]
            }
            (Phase::Joining, None) => self.press_claim(&head),
            (Phase::Applying, _) => {
                let has_waited =
                    self.in_phase > self.config.times.loss + self.config.times.settling;
                let fate = self.former().after_reading(&head, has_waited);
                Vec::from_iter(fate.map(|fate| self.meet(fate)))
            }
            (Phase::Yielding, Some(view)) => self.await_verdict(&head, &view),
            (phase, Some(view)) if phase.is_member() && view.cluster == head.roster.cluster => {
                self.tend(&head, &view)
            }
            (phase, Some(view)) if phase.is_member() => self.face_other_cluster(&head, &view),
            _ => Vec::new(),
        }
    }

    /// Whether a cluster has admitted this node, and has died before the node got its topology. Other new nodes would
    /// take it for a survivor, and never create a cluster. So it begins again under a new id.
    fn is_listed_in_vain(&self, head: &HeadView) -> bool {
        let has_waited = self.probe.is_some() && self.in_phase > self.config.times.absence;
        let has_survivor = self.facts().is_some_and(|facts| facts.has_survivor());
        head.roster.member(&self.id).is_some()
            && has_waited
            && !has_survivor
            && self.can_start_anew()
    }

    /// Decides on the head of this member's own cluster.
    fn tend(&mut self, head: &HeadView, view: &View) -> Vec<Action> {
        let roster = &head.roster;
        // A member that leaves drops out of the roster before it hears of that.
        let may_be_removed = self.config.is_ephemeral && self.phase != Phase::Leaving;
        if roster.verdict_on(&self.id).is_some()
            || may_be_removed && roster.has_removed(&self.id, view.epoch)
        {
            return vec![self.give_way()];
        }
        let closed_start = roster.member(&self.id).and_then(|me| me.closed_start);
        if closed_start == Some(self.start) {
            return Vec::new();
        }
        let claim = roster.claim_on(&self.id);
        if claim.is_some_and(|claim| self.yields_to(claim, view)) {
            self.enter(Phase::Yielding);
            return vec![Action::Yield];
        }
        planted!(MinoritiesStaySilent if claim.is_some() && !view.loss.is_none() => return Vec::new());
        let mut actions = if claim.is_some() || closed_start.is_some() {
            vec![self.request(Action::Object)]
        } else {
            self.press_claim(head)
        };
        if head.is_verdict_pending {
            actions.push(Action::ApplyVerdict);
        } else {
            actions.extend(self.load(head, view));
        }
        actions
    }

    /// Whether this member makes room for a new node instead of objecting. Processes that keep crashing would object
    /// at each start.
    fn yields_to(&self, claim: &Claim, view: &View) -> bool {
        let has_just_started = self.phase == Phase::Resuming && !self.has_yielded;
        has_just_started && claim.by_new_node && self.can_start_anew() && !view.is_closing
    }

    fn load(&self, head: &HeadView, view: &View) -> Option<Action> {
        let Some(loader) = &head.loader else {
            return (view.is_loading && view.is_archiver).then_some(Action::Load(None));
        };
        if loader.id == self.id {
            return Some(Action::Load(None));
        }
        (self.has_loader_stopped() && view.is_archiver)
            .then_some(Action::Load(Some(loader.renewals)))
    }

    /// Whether a member of a cluster that has taken over this one's archive answers under this node's seeds.
    pub(super) fn has_met_successor(&self) -> bool {
        let (Some(view), Some(facts)) = (self.member_view(), self.facts()) else {
            return false;
        };
        facts.head.roster.predecessors.contains(&view.cluster) && facts.has_survivor()
    }

    /// Decides on a head that belongs to another cluster than this member.
    fn face_other_cluster(&mut self, head: &HeadView, view: &View) -> Vec<Action> {
        let Some(facts) = self.facts() else {
            return Vec::new();
        };
        let times = self.config.times;
        if head.roster.predecessors.contains(&view.cluster) {
            // A head alone proves nothing: somebody may have opened an old archive elsewhere.
            let has_nothing_to_lose =
                view.is_new || view.is_uploaded || self.lacking > times.silence;
            let has_same_name = !self.config.seeds.is_empty() && facts.has_same_name();
            planted!(HeadsProveSuccession => return vec![self.give_way()]);
            if self.has_met_successor() || has_same_name && has_nothing_to_lose {
                return vec![self.give_way()];
            }
            return vec![Action::Probe];
        }
        if self.phase != Phase::Restoring {
            return Vec::new();
        }
        if self.can_start_anew() && (facts.has_survivor() || self.lacking > times.absence) {
            return vec![self.meet(Fate::Erase(Proof::NeverServed))];
        }
        self.press_claim(head)
    }

    /// Makes or renews this node's claim, and acts on it once it has stood long enough.
    fn press_claim(&mut self, head: &HeadView) -> Vec<Action> {
        let is_new_node = self.survivor().is_none();
        let needed = match self.stance() {
            Stance::Claims(needed) => needed,
            Stance::Waits(Wait::Survivors) => return self.claim_beside_survivors(head),
            _ if is_new_node => return vec![Action::Probe],
            _ => {
                self.probe = None;
                return Vec::new();
            }
        };
        let mut actions = vec![Action::Probe];
        let is_archiver = self.view.as_ref().is_some_and(|view| view.is_archiver);
        if is_archiver && self.claim_wait(&needed) == Some(Wait::Load) {
            actions.push(if is_new_node {
                Action::TakeOver(needed.clone())
            } else {
                Action::Recover(needed.clone())
            });
        }
        if let Some(renewal) = self.renewal(head, &needed) {
            actions.push(self.request(Action::Claim(renewal)));
        }
        actions
    }

    /// Names the members that do not answer, if the others do not admit this node. All may be crashing in turn, so that
    /// one always answers. They then yield one by one.
    fn claim_beside_survivors(&mut self, head: &HeadView) -> Vec<Action> {
        let mut actions = vec![Action::Probe];
        let absent = self.facts().map(|facts| facts.absent()).unwrap_or_default();
        if self.in_phase >= self.config.times.absence
            && !absent.is_empty()
            && let Some(renewal) = self.renewal(head, &absent)
        {
            actions.push(self.request(Action::Claim(renewal)));
        }
        actions
    }

    /// The next renewal of the claim, if it is time for one.
    fn renewal(&self, head: &HeadView, needed: &Waits) -> Option<Renewal> {
        let times = self.config.times;
        let roster = &head.roster;
        let by_new_node = !self.phase.was_ready();
        // Members that crash in turn yield only to a claim by a new node that names them. They may be back in a moment.
        let has_crashed = |id: &String| {
            self.facts()
                .is_some_and(|facts| facts.presence(id) == Presence::Refuses)
        };
        let spares = |claim: &Claim| {
            !claim.by_new_node
                || needed
                    .keys()
                    .any(|id| !claim.waited.contains_key(id) && has_crashed(id))
        };
        let is_weaker = by_new_node && roster.claim.as_ref().is_some_and(spares);
        let is_due = match self.claim {
            Some(_) if is_weaker => true,
            Some(claim) => claim.age >= self.renewal_pause(roster.time_left(needed)),
            None if self.voided.is_some_and(|age| age < times.renewal) => false,
            // Closed members need no claim, unless they keep starting again.
            None if roster.time_left(needed).is_zero() => {
                self.phase == Phase::Joining && self.in_phase >= times.absence
            }
            None => true,
        };
        is_due.then(|| Renewal {
            cluster: roster.cluster,
            missing: needed.keys().cloned().collect(),
            by_new_node,
            after: self.claim.map(|claim| claim.number),
            waited: self
                .claim
                .map_or(Duration::ZERO, |claim| claim.age.min(2 * times.renewal)),
        })
    }

    /// Each renewal spoils an objection that is under way. So the pauses are long enough for a member with a slow archive.
    fn renewal_pause(&self, time_left: Duration) -> Duration {
        let usual = self.config.times.renewal;
        let urgent = usual / URGENT_READS;
        let pause = if self.uptime < usual {
            // A process may end soon after its start. Its time counts only once it is in the head.
            urgent
        } else if time_left.is_zero() {
            usual
        } else {
            time_left.clamp(urgent, 2 * usual)
        };
        pause + 3 * self.latency.saturating_sub(urgent)
    }

    fn await_verdict(&mut self, head: &HeadView, view: &View) -> Vec<Action> {
        let roster = &head.roster;
        if roster.cluster != view.cluster || roster.has_removed(&self.id, view.epoch) {
            return vec![self.give_way()];
        }
        let has_lapsed = self
            .claim
            .is_some_and(|claim| claim.age > self.config.times.absence);
        // This process does not crash, and the verdict waits for another member. Its return may give a majority.
        let Times {
            absence, renewal, ..
        } = self.config.times;
        let is_in_vain = self.in_phase > absence + renewal;
        if roster.claim.is_none() || has_lapsed || is_in_vain {
            return vec![self.resume()];
        }
        Vec::from_iter((!view.is_uploaded).then_some(Action::Yield))
    }
}
