//! Decides when a learner is promoted, and when a silent ephemeral member is removed. No decision loses data.
//! `tests/models/src/turnover.rs` tries them in every order, and decision 0061 has the reasons.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use super::moves::Reports;
use super::planner::DEAD_AFTER;

use super::{COPIES_MIN, Member, MovePlanner, Topology, majority};
use ringkeep_base::{Epoch, NodeNumber, Settings};

/// A change of the ephemeral members. Valid only for the epoch under which it was found safe.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Turnover {
    /// That epoch.
    pub base: Epoch,
    /// The learners whose probation ends.
    pub promoted: BTreeSet<NodeNumber>,
    /// A member that does not answer.
    pub removed: Option<NodeNumber>,
    /// A member that begins to leave in the same epoch, so that the promoted ones keep the copies for its places.
    pub leaving: Option<NodeNumber>,
}

/// The number of members below which no failure shrinks an ephemeral cluster.
#[must_use]
pub fn members_min(settings: &Settings) -> usize {
    COPIES_MIN.min(settings.expect as usize)
}

/// A topology, and the reports of the members that answer.
#[derive(Clone, Copy, Debug)]
pub struct TurnoverPlanner<'a> {
    topology: &'a Topology,
    reports: &'a Reports,
    settings: &'a Settings,
}

impl<'a> TurnoverPlanner<'a> {
    /// Plans with these reports. A member without one has not answered.
    #[must_use]
    pub fn new(topology: &'a Topology, reports: &'a Reports, settings: &'a Settings) -> Self {
        Self {
            topology,
            reports,
            settings,
        }
    }

    /// The promotion of a learner whose probation has ended. If a member is silent, the learner replaces it.
    /// Otherwise it must have been ready during the whole probation, or be needed as a third member. The application
    /// starts only once its node is ready, and the probation should show whether that application crashes.
    #[must_use]
    pub fn after_probation(&self, learner: NodeNumber, was_ready: bool) -> Option<Turnover> {
        if !self.stays(learner) {
            return None;
        }
        let proven = self.topology.membership().full_members();
        let silent: Vec<_> = proven
            .iter()
            .filter(|member| self.is_silent(member))
            .collect();
        if silent.is_empty() {
            return (was_ready || self.topology.membership().lacks_third_member())
                .then(|| self.turnover([learner], None));
        }
        let replaced = silent
            .into_iter()
            .find(|member| self.may_remove(member, self.patience()))?;
        Some(self.turnover([learner], Some(replaced.number)))
    }

    /// The change that closing members need so that others can take their data. It promotes learners if there are too
    /// few members for all copies. Otherwise it removes a dead member, and promotes a learner in its place if necessary.
    #[must_use]
    pub fn before_leave(&self, closing: NodeNumber) -> Option<Turnover> {
        let copies = self
            .topology
            .buckets
            .values()
            .map(|bucket| bucket.n.total())
            .fold(COPIES_MIN, usize::max);
        let places = self.staying_proven();
        let mut silent = self.topology.membership().full_members();
        silent.retain(|member| self.is_silent(member));
        let mut learners = self.learners();
        // A silent member still counts. A learner beside it would take copies away from the members that answer.
        let vacant = copies.saturating_sub(places + silent.len());
        if vacant > 0 && !learners.is_empty() {
            learners.truncate(vacant);
            return Some(Turnover {
                leaving: Some(closing),
                ..self.turnover(learners, None)
            });
        }
        let dead = silent
            .into_iter()
            .find(|member| self.may_remove(member, DEAD_AFTER))?;
        let successor = if places < copies {
            learners.first().copied()
        } else {
            None
        };
        // Beside a dead member, a single one that stays would have no majority.
        (successor.is_some() || places == 1).then(|| self.turnover(successor, Some(dead.number)))
    }

    /// The learners that answer and stay. Those that have copied most come first.
    fn learners(&self) -> Vec<NodeNumber> {
        let mut learners: Vec<_> = self.reports.iter().collect();
        learners
            .retain(|(node, _)| self.topology.learners().contains(**node) && self.stays(**node));
        learners.sort_by_key(|(_, report)| Reverse(report.stored_bytes));
        learners.into_iter().map(|(node, _)| *node).collect()
    }

    /// The removal of a member that has been silent for too long, if the cluster can do without it.
    #[must_use]
    pub fn after_silence(&self) -> Option<Turnover> {
        let has_enough = self.staying_proven() >= members_min(self.settings);
        let is_due = |member: &&Member| {
            if member.is_learner || self.topology.departing.contains_key(&member.number) {
                return self.may_remove(member, self.patience());
            }
            has_enough
                && self.may_remove(member, Duration::from_millis(self.settings.remove_after_ms))
        };
        let removed = self.topology.members.values().find(is_due)?;
        Some(self.turnover([], Some(removed.number)))
    }

    /// The removal of a member at whose address a process with an empty disk runs now. Its copies are gone anyway.
    #[must_use]
    pub fn after_restart(&self, predecessor: NodeNumber) -> Option<Turnover> {
        let member = self.topology.members.get(&predecessor)?;
        self.may_remove(member, Duration::ZERO)
            .then(|| self.turnover([], Some(predecessor)))
    }

    fn turnover(
        &self,
        promoted: impl IntoIterator<Item = NodeNumber>,
        removed: Option<NodeNumber>,
    ) -> Turnover {
        Turnover {
            base: self.topology.epoch,
            promoted: promoted.into_iter().collect(),
            removed,
            leaving: None,
        }
    }

    /// How long a member must be silent before a learner replaces it. It may return soon: a web server such as
    /// gunicorn restarts the worker process that runs the node.
    fn patience(&self) -> Duration {
        let probation = Duration::from_millis(self.settings.probation_ms);
        probation
            .max(DEAD_AFTER)
            .min(Duration::from_millis(self.settings.remove_after_ms))
    }

    fn stays(&self, node: NodeNumber) -> bool {
        !self.topology.departing.contains_key(&node)
            && self
                .reports
                .get(&node)
                .is_some_and(|report| !report.closing)
    }

    /// Counts the full members that answer and stay.
    fn staying_proven(&self) -> usize {
        self.topology
            .membership()
            .full_members()
            .iter()
            .filter(|member| self.stays(member.number))
            .count()
    }

    fn is_silent(&self, member: &Member) -> bool {
        member.ephemeral
            && !self.reports.contains_key(&member.number)
            && !self.topology.is_removed(member.number)
    }

    /// Whether most voters have missed a member for this long, and the others have all of its data.
    fn may_remove(&self, member: &Member, silence: Duration) -> bool {
        let voters = &self.topology.voters;
        let reports = voters.iter().filter_map(|voter| self.reports.get(voter));
        let missed = reports.map(|report| {
            report
                .missed
                .get(&member.number)
                .copied()
                .unwrap_or_default()
        });
        self.is_silent(member)
            && missed.filter(|time| *time >= silence).count() >= majority(voters.len())
            && MovePlanner::new(self.topology, self.reports)
                .lost_without(member.number, true)
                .is_empty()
    }
}
