//! The rules of claims: who may make one, whom it names, how long it must stand, and when a loss needs an operator.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::{Config, Founding, HeadView, Presence, Probe, Reach, Roster, View, Wait, Waits};
use ringkeep_base::planted;
use ringkeep_ring::Cover;

/// A node's position on the members that it misses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Stance {
    /// It has nothing to claim.
    Content,
    /// It may not claim.
    Waits(Wait),
    /// It claims. Each member must have had this much time to object.
    Claims(Waits),
}

/// The facts from which a stance follows.
pub(crate) struct Facts<'a> {
    pub(crate) config: &'a Config,
    pub(crate) head: &'a HeadView,
    pub(crate) probe: Option<&'a Probe>,
}

impl Facts<'_> {
    /// Whether the roster's cluster is the same deployment as this node. Without seeds, only a single node can be, or
    /// one at the same address.
    pub(crate) fn has_same_name(&self) -> bool {
        let Roster { seeds, members, .. } = &self.head.roster;
        planted!(OnlyTheArchiverWatches => return true);
        if !self.config.seeds.is_empty() {
            return !self.config.seeds.is_disjoint(seeds);
        }
        let has_address =
            |member: &crate::Member| Some(&member.address) == self.config.address.as_ref();
        seeds.is_empty() && members.len() == 1 || members.iter().any(has_address)
    }

    /// Whether a member of the roster that has not closed answers under this node's seeds.
    pub(crate) fn has_survivor(&self) -> bool {
        let mut members = self.head.roster.members.iter();
        members.any(|member| {
            member.closed_start.is_none() && self.presence(&member.id) == Presence::Answers
        })
    }

    pub(crate) fn presence(&self, id: &str) -> Presence {
        let presence = self.probe.and_then(|probe| probe.members.get(id));
        presence.copied().unwrap_or(Presence::Silent)
    }

    fn is_listed(&self) -> bool {
        planted!(FailedLookupsListNobody => return true);
        self.probe.is_some_and(|probe| probe.lists_me)
    }

    /// The stance of a node that does not belong to the roster's cluster, and has no data.
    pub(crate) fn of_new_node(&self) -> Stance {
        let roster = &self.head.roster;
        if !self.head.is_inheritable {
            return Stance::Content;
        }
        if roster.is_released {
            return Stance::Claims(Waits::new());
        }
        if !roster.is_closed() {
            if self.has_survivor() {
                return Stance::Waits(Wait::Survivors);
            }
            if !self.has_same_name() {
                return Stance::Waits(Wait::OtherSeeds);
            }
            if !self.is_listed() {
                return Stance::Content;
            }
        }
        let ids = roster.members.iter().map(|member| &member.id);
        let is_replacement = true;
        Stance::Claims(self.needed(ids, is_replacement))
    }

    /// The members that a new node misses, if it may claim.
    pub(crate) fn absent(&self) -> Waits {
        let may_claim = self.has_same_name() && self.is_listed();
        let ids = self.head.roster.members.iter().map(|member| &member.id);
        let is_replacement = true;
        self.needed(
            ids.filter(|id| may_claim && self.presence(id) != Presence::Answers),
            is_replacement,
        )
    }

    /// The stance of a member of the roster's cluster.
    pub(crate) fn of_member(&self, view: &View, has_replacement: bool) -> Stance {
        let roster = &self.head.roster;
        let keeps_disk = |id: &String| roster.member(id).is_some_and(|member| !member.is_ephemeral);
        if view.loss.is_none() || view.is_closing || view.missing.iter().any(keeps_disk) {
            return Stance::Content;
        }
        // A member that has missed epochs takes them from the head once this claim has stood. It may then miss further ones.
        let is_behind = view.epoch < roster.epoch;
        let mut missing = Vec::from_iter(&view.missing);
        missing.retain(|id| !is_behind || roster.member(id).is_some());
        // A survivor that was slow for a moment would void the whole claim.
        missing.retain(|id| self.presence(id) != Presence::Answers);
        if missing.is_empty() && !is_behind {
            return Stance::Waits(Wait::Split);
        }
        Stance::Claims(self.needed(missing.into_iter(), has_replacement))
    }

    /// The time that each member gets to object. It is short only with evidence that its process is gone.
    fn needed<'a>(
        &self,
        missing: impl Iterator<Item = &'a String>,
        has_replacement: bool,
    ) -> Waits {
        let times = &self.config.times;
        let mut needed = Waits::new();
        for id in missing {
            let time = match self.presence(id) {
                Presence::Replaced => times.absence,
                Presence::Unlisted if self.is_listed() => times.absence,
                Presence::Refuses if has_replacement => times.absence,
                _ => times.silence,
            };
            needed.insert(id.clone(), time);
        }
        needed
    }

    /// The time whose writes a verdict on these members would lose, if that is too much. `survivor` is the view of a
    /// member, and `worked_ms` the last time at which this node saw all majorities.
    pub(crate) fn excessive_lag(
        &self,
        dead: &Waits,
        survivor: Option<&View>,
        worked_ms: u64,
    ) -> Option<Duration> {
        let HeadView { roster, reach, .. } = self.head;
        if dead.keys().all(|id| roster.has_closed(id)) {
            return None;
        }
        let allowed = self.config.times.loss;
        let lost_ms = roster.worked_ms.max(worked_ms);
        planted!(DowntimeIsLag => let lost_ms = survivor.map_or(lost_ms, |view| view.now_ms));
        let is_current = Duration::from_millis(lost_ms - worked_ms) <= allowed;
        let heard = survivor.map_or(Reach::default(), |view| view.reach);
        let lag = |cover: Option<Cover>, reach_ms: u64, usual_ms: u64| {
            let lag = Duration::from_millis(lost_ms.saturating_sub(reach_ms));
            let is_covered =
                cover == Some(Cover::Majority) || cover == Some(Cover::Survivor) && is_current;
            (!is_covered && lag > allowed + Duration::from_millis(usual_ms)).then_some(lag)
        };
        let usual = self.config.usual_lag;
        let strong = lag(
            survivor.map(|view| view.loss.strong),
            reach.strong_ms.max(heard.strong_ms),
            usual.strong_ms,
        );
        planted!(EventualLagIsIgnored => return strong);
        let eventual = lag(
            survivor.map(|view| view.loss.eventual),
            reach.eventual_ms.max(heard.eventual_ms),
            usual.eventual_ms,
        );
        strong.max(eventual)
    }

    /// The founders once all members of the roster count as dead.
    pub(crate) fn founding_without_dead(&self) -> Founding {
        let mut addresses = BTreeSet::new();
        for member in &self.head.roster.members {
            let presence = self.presence(&member.id);
            planted!(FoundersAwaitTheSilent if presence == Presence::Silent => return Founding::WithAll);
            match presence {
                Presence::Replaced => {}
                _ if member.is_ephemeral => drop(addresses.insert(member.address.clone())),
                _ => return Founding::WithAll,
            }
        }
        Founding::Without(addresses)
    }
}
