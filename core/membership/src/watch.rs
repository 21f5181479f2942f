//! Chooses the members that this node watches, and decides which of them are suspected or down. Pure.
//!
//! A node always watches its *neighbours*. Their number grows with the logarithm of the cluster. It watches any
//! other member only while there is a doubt: a request has failed, or others suspect the member. So the work
//! of a round, and the number of connections, do not grow with the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::detector::{Detector, Evidence};
use super::fanout::{FANOUT, digests_max, heard_every};
use super::members::{MemberStateChange, Members};
use super::verdict;
use ringkeep_base::ids::NodeNumber;

/// Members up to this distance are neighbours. So in a cluster of up to 17, all are.
const NEIGHBOUR_DISTANCE: usize = 8;
/// After a pause of more rounds than this, a node ignores how long the others were silent.
const PAUSE_ROUNDS: u32 = 4;

/// The watched members, and which of them were suspected or down at the last `judge`.
#[derive(Clone, Default, Debug)]
pub(super) struct Watchlist {
    pub(super) neighbours: BTreeSet<NodeNumber>,
    /// One for each neighbour, and one for each other member in doubt.
    pub(super) detectors: BTreeMap<NodeNumber, Detector>,
    pub(super) suspects: BTreeSet<NodeNumber>,
    pub(super) down: BTreeSet<NodeNumber>,
    /// Members to probe in the next rounds, for example because another member has begun to suspect them.
    pub(super) to_probe: BTreeSet<NodeNumber>,
    judged: Option<Instant>,
}

impl Watchlist {
    /// Whether this node suspects a third of its neighbours.
    fn is_cut_off(&self) -> bool {
        let suspected = self
            .neighbours
            .iter()
            .filter(|node| self.suspects.contains(node));
        !self.suspects.is_empty() && suspected.count() * 3 >= self.neighbours.len()
    }
}

/// The neighbours of `me` among the other members, which are sorted. All members form a circle. Neighbours are
/// near, or at a distance that is a power of two, as the fingers of Chord (Stoica et al., 2001).
fn neighbours(me: NodeNumber, others: &[NodeNumber]) -> BTreeSet<NodeNumber> {
    let (before, after) = others.split_at(others.partition_point(|node| *node < me));
    let is_neighbour = |(steps, _): &(usize, &NodeNumber)| {
        // The shorter way around the circle.
        let distance = (steps + 1).min(others.len() - steps);
        distance <= NEIGHBOUR_DISTANCE || distance.is_power_of_two()
    };
    after
        .iter()
        .chain(before)
        .enumerate()
        .filter(is_neighbour)
        .map(|(_, node)| *node)
        .collect()
}

impl Members {
    /// Chooses the neighbours after a change of the members.
    pub(super) fn choose_neighbours(&mut self, now: Instant) {
        let watch = &mut self.watch;
        let entries = &self.entries;
        let before = std::mem::replace(
            &mut watch.neighbours,
            neighbours(self.own.number, &self.numbers),
        );
        for set in [&mut watch.suspects, &mut watch.down, &mut watch.to_probe] {
            set.retain(|node| entries.contains_key(node));
        }
        let stays = |node: &NodeNumber| watch.neighbours.contains(node) || !before.contains(node);
        watch.detectors.retain(|node, _| {
            watch.suspects.contains(node) || entries.contains_key(node) && stays(node)
        });
        let rounds = heard_every(self.numbers.len() + 1, watch.neighbours.len());
        for node in self.watch.neighbours.clone() {
            self.start_watching(node, self.timing.interval * rounds, now);
        }
    }

    /// Returns the detector of a member, or `None` for a stranger. A new one expects heartbeats at this interval.
    fn start_watching(
        &mut self,
        node: NodeNumber,
        expected: Duration,
        now: Instant,
    ) -> Option<&mut Detector> {
        let is_heard = self.entries.get(&node)?.heartbeat > 0;
        let new = || Detector::new(self.timing, expected, is_heard, now);
        Some(self.watch.detectors.entry(node).or_insert_with(new))
    }

    /// The members with which this node gossips regularly.
    #[must_use]
    pub fn neighbours(&self) -> &BTreeSet<NodeNumber> {
        &self.watch.neighbours
    }

    /// Records the result of a request to a member.
    pub fn see(&mut self, node: NodeNumber, evidence: Evidence, now: Instant) {
        self.news.is_unjudged |=
            evidence != Evidence::Answered || self.watch.suspects.contains(&node);
        if evidence == Evidence::Answered && !self.watch.neighbours.contains(&node) {
            self.watch.detectors.remove(&node);
        } else if let Some(detector) = self.start_watching(node, self.timing.interval, now) {
            detector.see(evidence);
        }
    }

    /// Updates the status of the watched members. Returns whether there is a new suspect, which the caller
    /// should gossip at once. After a pause of this node, it first forgives the others' silence.
    pub fn judge(&mut self, now: Instant) -> bool {
        let watch = &mut self.watch;
        self.news.is_unjudged = false;
        let paused = watch
            .judged
            .replace(now)
            .map(|judged| now.saturating_duration_since(judged));
        if paused.is_some_and(|paused| paused > self.timing.interval * PAUSE_ROUNDS) {
            for detector in watch.detectors.values_mut() {
                detector.excuse(now);
            }
        }
        let suspects = watch
            .detectors
            .iter()
            .filter(|(_, detector)| detector.suspects(now));
        let suspects: BTreeSet<NodeNumber> = suspects.map(|(node, _)| *node).collect();
        let accusations =
            |node: &NodeNumber| Some((*node, &self.entries.get(node)?.state.as_ref()?.suspects));
        let down = verdict::down(
            &suspects,
            self.entries.len(),
            self.accusers.iter().filter_map(accusations),
        );
        for node in suspects.union(&watch.suspects) {
            let change = match (watch.suspects.contains(node), suspects.contains(node)) {
                _ if down.contains(node) && !watch.down.contains(node) => MemberStateChange::Down,
                (false, true) => MemberStateChange::Suspected,
                (true, false) => MemberStateChange::Up,
                _ => continue,
            };
            self.changes.push((*node, change));
        }
        watch.suspects = suspects;
        watch.down = down;
        self.accuse()
    }

    /// Puts suspects into this node's state. Returns whether one is new.
    ///
    /// Only neighbours accuse a member, or its death would change the state of every node. But a node that
    /// suspects a third of its neighbours may be cut off from many members, and from their neighbours as well.
    /// It asks all members, and accuses every suspect.
    fn accuse(&mut self) -> bool {
        let watch = &mut self.watch;
        let mut accused = &watch.suspects & &watch.neighbours;
        if watch.is_cut_off() {
            if !accused.is_subset(&self.own.suspects) {
                watch.to_probe.extend(
                    self.numbers
                        .iter()
                        .filter(|node| !watch.detectors.contains_key(node)),
                );
            }
            accused.clone_from(&watch.suspects);
        }
        let is_news = !accused.is_subset(&self.own.suspects);
        if self.own.suspects != accused {
            self.own.suspects = accused;
            self.own.version += 1;
        }
        is_news
    }

    /// Chooses the peers of a round: members in doubt, some random neighbours, and one suspect,
    /// as it may be back. `random` returns a number below its argument.
    pub fn peers(&mut self, now: Instant, mut random: impl FnMut(u64) -> u64) -> Vec<NodeNumber> {
        let watch = &mut self.watch;
        // A member in doubt is asked in every round anyway.
        watch.to_probe.retain(|node| {
            !watch.detectors.contains_key(node)
                || watch.neighbours.contains(node)
                || watch.suspects.contains(node)
        });
        // Limited, because a faulty member could accuse everybody.
        let most = FANOUT.max(digests_max(self.entries.len() + 1));
        let asked: BTreeSet<_> = std::iter::from_fn(|| watch.to_probe.pop_first())
            .take(most)
            .collect();
        for node in &asked {
            self.start_watching(*node, self.timing.interval, now);
        }
        let watch = &mut self.watch;
        let mut suspected = Vec::new();
        let mut trusted = Vec::new();
        let mut chosen = Vec::new();
        for (node, detector) in &watch.detectors {
            if asked.contains(node) {
                chosen.push(*node);
            } else if watch.suspects.contains(node) {
                suspected.push(*node);
            } else if detector.is_overdue(now) || !watch.neighbours.contains(node) {
                chosen.push(*node);
            } else {
                trusted.push(*node);
            }
        }
        let mut draw = |from: &mut Vec<NodeNumber>| {
            let at = usize::try_from(random(from.len() as u64)).unwrap_or(0);
            from.swap_remove(at)
        };
        for _ in 0..FANOUT.min(trusted.len()) {
            chosen.push(draw(&mut trusted));
        }
        // A node that is cut off may reach only members that are not its neighbours.
        let mut unwatched = Vec::new();
        if watch.is_cut_off() {
            unwatched.extend(
                self.numbers
                    .iter()
                    .filter(|node| !watch.detectors.contains_key(node)),
            );
        }
        if !suspected.is_empty() {
            chosen.push(draw(&mut suspected));
        }
        if !unwatched.is_empty() {
            chosen.push(draw(&mut unwatched));
        }
        for node in &chosen {
            if let Some(detector) = watch.detectors.get_mut(node) {
                detector.ask(now);
            }
        }
        chosen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(me: u32, size: u32) -> BTreeSet<NodeNumber> {
        let others: Vec<_> = (1..=size)
            .filter(|node| *node != me)
            .map(NodeNumber)
            .collect();
        neighbours(NodeNumber(me), &others)
    }

    #[test]
    fn neighbours_are_mutual_and_few() {
        for (size, count) in [(1, 0), (2, 1), (17, 16), (18, 16), (100, 20), (1_000, 26)] {
            for me in (1..=size).step_by(7) {
                let neighbours = of(me, size);
                assert_eq!(neighbours.len(), count, "n{me} of {size}");
                assert!(
                    neighbours
                        .iter()
                        .all(|other| of(other.0, size).contains(&NodeNumber(me)))
                );
            }
        }
    }
}
