//! Counts the replies to a request: enough, still possible, or impossible. Pure. `Tally` is for one key, and
//! names the fallbacks to ask for a sloppy request. `Coverage` is for a request to many members.

use std::collections::{BTreeMap, BTreeSet};

use super::quorum::{Requirement, quorum_detail, unavailable};
use ringkeep_base::CollectMap;
use ringkeep_base::error::{Error, ErrorKind, reasons};
use ringkeep_base::ids::NodeNumber;
use ringkeep_ring::preference::Nodes;

/// The state of a request after a reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    /// More replies are needed, and may still come.
    Wait,
    /// Enough nodes have replied.
    Done,
    /// Too many nodes have failed.
    Impossible,
}

/// Decides after each reply whether a request has succeeded.
pub trait Count: Send + 'static {
    /// Counts a successful reply.
    fn answered(&mut self, node: NodeNumber) -> Progress;

    /// Counts a failure, unless the node has replied already.
    fn failed(&mut self, node: NodeNumber, error: &Error) -> Progress;

    /// The fallbacks to ask now: one for each owner that is unavailable or failed. Each is returned only
    /// once.
    fn next_fallbacks(&mut self) -> Nodes {
        Nodes::new()
    }

    /// The error of a request that can no longer succeed.
    fn error(&self) -> Error;

    /// The error of a request whose deadline has passed.
    fn timeout(&self) -> Error;
}

/// The replies to a request for one key.
#[derive(Clone, Debug)]
pub struct Tally {
    /// `r` for a read, `w` for a write.
    name: &'static str,
    requirement: Requirement,
    answered: Nodes,
    failed: BTreeMap<NodeNumber, String>,
    /// The fallbacks that were asked.
    asked: Nodes,
    /// A fallback had no space left for a write.
    has_full_fallback: bool,
    /// Whether a node has failed for another reason than a lack of space.
    has_other_failure: bool,
}

impl Tally {
    /// Creates a tally without replies. `name` is `r` or `w`.
    #[must_use]
    pub fn new(name: &'static str, requirement: Requirement) -> Self {
        let answered = Nodes::new();
        let failed = BTreeMap::new();
        let asked = Nodes::new();
        Self {
            name,
            requirement,
            answered,
            failed,
            asked,
            has_full_fallback: false,
            has_other_failure: false,
        }
    }

    /// Adds a replica that the caller asks itself.
    pub fn asks(&mut self, node: NodeNumber) {
        if !self.asked.contains(&node) {
            self.asked.push(node);
        }
    }

    fn progress(&self) -> Progress {
        if self.requirement.met_by(&self.answered) {
            return Progress::Done;
        }
        let possible = self.requirement.groups.iter().all(|group| {
            let may = |nodes: &Nodes| {
                nodes
                    .iter()
                    .filter(|node| !self.failed.contains_key(node))
                    .count()
            };
            may(&group.owners) + may(&group.fallbacks) >= group.needed
        });
        if possible {
            Progress::Wait
        } else {
            Progress::Impossible
        }
    }

    /// The replicas that have not replied, and why.
    fn reasons(&self) -> BTreeMap<String, String> {
        let mut replicas: BTreeMap<_, _> = self
            .failed
            .iter()
            .map(|(node, reason)| (format!("n{node}"), reason.clone()))
            .collect_map();
        let asked = self
            .requirement
            .owners()
            .into_iter()
            .chain(self.asked.iter().copied());
        for node in asked.filter(|node| !self.answered.contains(node)) {
            replicas
                .entry(format!("n{node}"))
                .or_insert_with(|| "no answer".to_owned());
        }
        replicas
    }

    fn whom(&self) -> &'static str {
        if self.requirement.sloppy {
            "owners or fallbacks"
        } else {
            "owners"
        }
    }
}

impl Count for Tally {
    fn answered(&mut self, node: NodeNumber) -> Progress {
        self.failed.remove(&node);
        if !self.answered.contains(&node) {
            self.answered.push(node);
        }
        self.progress()
    }

    fn failed(&mut self, node: NodeNumber, error: &Error) -> Progress {
        // A full disk of an owner is an ordinary failure, because a fallback replaces it.
        let no_space = self.name == "w" && error.kind() == ErrorKind::StorageFull;
        self.has_full_fallback |=
            no_space && self.requirement.sloppy && !self.requirement.owners().contains(&node);
        self.has_other_failure |= !no_space;
        if !self.answered.contains(&node) {
            self.failed.insert(node, error.message().to_owned());
        }
        self.progress()
    }

    fn next_fallbacks(&mut self) -> Nodes {
        if !self.requirement.sloppy {
            return Nodes::new();
        }
        let answered = |node: NodeNumber| self.answered.contains(&node);
        let failed = |node: NodeNumber| self.failed.contains_key(&node);
        let owners = self.requirement.owners();
        let mut next = Nodes::new();
        for node in self
            .requirement
            .groups
            .iter()
            .flat_map(|group| group.stand_ins(&answered, &failed))
        {
            // A node that is an owner in another set is asked anyway.
            if !self.asked.contains(&node) && !owners.contains(&node) && !next.contains(&node) {
                next.push(node);
            }
        }
        self.asked.extend(&next);
        next
    }

    fn error(&self) -> Error {
        let replicas = self.reasons();
        let there = self.requirement.owners().len();
        // While a partition moves, an owner may be in two groups.
        let needed = self.requirement.needed().min(there);
        let received = self.answered.len();
        let error = unavailable(self.name, self.whom(), needed, received, there, replicas);
        // One full owner is an ordinary failure. With more, a coordinator that has space reports the same as a full one.
        let lacks_only_space = self.failed.len() > 1 && !self.has_other_failure;
        if !self.has_full_fallback && !lacks_only_space {
            return error;
        }
        // Retrying does not help: space is free again only after an owner returns or the drain has finished.
        Error::new(ErrorKind::StorageFull, error.message()).with_detail(error.detail().clone())
    }

    fn timeout(&self) -> Error {
        let needed = self.requirement.needed();
        let received = self.answered.len();
        let replicas = self.reasons();
        let message = format!(
            "the deadline passed: {} needs {needed} {}, {received} answered{}. Check the members with \
                `ringkeep status`, or raise the timeout",
            self.name,
            self.whom(),
            reasons(&replicas)
        );
        Error::new(ErrorKind::Timeout, message)
            .with_detail(quorum_detail(needed, received, replicas))
    }
}

/// The replies to a request that goes to many members at once, such as a scan. It fails only after all have
/// replied.
#[derive(Clone, Debug)]
pub struct Coverage {
    /// The replies that are needed, such as those of each partition's owners.
    requirements: Vec<Requirement>,
    /// The members that have not replied yet.
    pub(super) open: Vec<NodeNumber>,
    answered: BTreeSet<NodeNumber>,
    failed: BTreeMap<NodeNumber, String>,
}

impl Coverage {
    pub(super) fn new(
        requirements: Vec<Requirement>,
        members: impl Iterator<Item = NodeNumber>,
    ) -> Self {
        let open = members.collect();
        let answered = BTreeSet::new();
        let failed = BTreeMap::new();
        Self {
            requirements,
            open,
            answered,
            failed,
        }
    }

    /// Whether enough members have replied.
    #[must_use]
    pub fn is_met(&self) -> bool {
        let answered = |node: NodeNumber| self.answered.contains(&node);
        let failed = |node: NodeNumber| self.failed.contains_key(&node);
        self.requirements
            .iter()
            .all(|requirement| requirement.covered_by(&answered, &failed))
    }

    /// How many of the open members, asked in this order, are enough if all reply.
    pub(super) fn enough(&self) -> usize {
        let mut asked = self.clone();
        for (count, node) in self.open.iter().enumerate() {
            if asked.is_met() {
                return count;
            }
            asked.answered.insert(*node);
        }
        self.open.len()
    }

    /// Takes a member that has replied or failed out of `open`, and returns the new state.
    fn count(&mut self, node: NodeNumber) -> Progress {
        self.open.retain(|open| *open != node);
        if self.is_met() {
            Progress::Done
        } else if self.open.is_empty() {
            Progress::Impossible
        } else {
            Progress::Wait
        }
    }

    fn error_of(&self, kind: ErrorKind, text: &str) -> Error {
        let needed = self
            .requirements
            .iter()
            .map(Requirement::needed)
            .max()
            .unwrap_or(1);
        let reasons: String = self
            .failed
            .iter()
            .map(|(node, reason)| format!("; n{node}: {reason}"))
            .collect();
        let replicas = self
            .failed
            .iter()
            .map(|(node, reason)| (format!("n{node}"), reason.clone()))
            .collect_map();
        let detail = quorum_detail(needed, self.answered.len(), replicas);
        Error::new(kind, format!("{text}{reasons}")).with_detail(detail)
    }
}

impl Count for Coverage {
    fn answered(&mut self, node: NodeNumber) -> Progress {
        self.answered.insert(node);
        self.count(node)
    }

    fn failed(&mut self, node: NodeNumber, error: &Error) -> Progress {
        self.failed.insert(node, error.message().to_owned());
        self.count(node)
    }

    fn error(&self) -> Error {
        self.error_of(
            ErrorKind::QuorumUnavailable,
            "some partitions lack enough owners",
        )
    }

    fn timeout(&self) -> Error {
        self.error_of(ErrorKind::Timeout, "the deadline passed")
    }
}

#[cfg(test)]
mod tests {
    use super::super::quorum::tests::{nodes, requirement, sloppy};
    use super::*;

    fn failure(reason: &str) -> Error {
        Error::new(ErrorKind::QuorumUnavailable, reason)
    }

    #[test]
    fn one_fallback_is_asked_for_each_owner_that_is_away() {
        assert!(Tally::new("w", sloppy(2, &[])).next_fallbacks().is_empty());
        let mut tally = Tally::new("w", sloppy(2, &[2, 3]));
        assert_eq!(tally.next_fallbacks(), nodes(&[4, 5]));
        assert!(tally.next_fallbacks().is_empty());
        assert_eq!(tally.answered(NodeNumber(1)), Progress::Wait);
        assert_eq!(tally.answered(NodeNumber(5)), Progress::Done);
        let mut strict = Tally::new("w", requirement(&[(&[1, 2, 3], 2)]));
        strict.failed(NodeNumber(1), &failure("refused"));
        assert!(strict.next_fallbacks().is_empty());
    }

    #[test]
    fn a_replica_that_fails_is_replaced_at_once_until_no_fallback_is_left() {
        let mut tally = Tally::new("w", sloppy(3, &[3]));
        assert_eq!(tally.next_fallbacks(), nodes(&[4]));
        // The unavailable owner fails, but its fallback was asked already.
        assert_eq!(
            tally.failed(NodeNumber(3), &failure("refused")),
            Progress::Wait
        );
        assert!(tally.next_fallbacks().is_empty());
        assert_eq!(
            tally.failed(NodeNumber(4), &failure("full")),
            Progress::Wait
        );
        assert_eq!(tally.next_fallbacks(), nodes(&[5]));
        assert_eq!(
            tally.failed(NodeNumber(1), &failure("slow")),
            Progress::Wait
        );
        assert_eq!(tally.next_fallbacks(), nodes(&[6]));
        assert_eq!(tally.answered(NodeNumber(2)), Progress::Wait);
        assert_eq!(tally.answered(NodeNumber(5)), Progress::Wait);
        assert_eq!(tally.clone().answered(NodeNumber(6)), Progress::Done);
        assert_eq!(
            tally.failed(NodeNumber(6), &failure("refused")),
            Progress::Impossible
        );
        let error = tally.error();
        assert_eq!(error.kind(), ErrorKind::QuorumUnavailable);
        for part in [
            "owners or fallbacks",
            "2 answered",
            "n1: slow",
            "n4: full",
            "n6: refused",
        ] {
            assert!(error.message().contains(part), "{error}");
        }
    }

    #[test]
    fn a_fallback_without_space_makes_the_failure_one_of_space() {
        let mut tally = Tally::new("w", sloppy(1, &[1, 2, 3]));
        let full = Error::new(ErrorKind::StorageFull, "full");
        for node in 1..=6 {
            tally.failed(NodeNumber(node), &full);
        }
        assert_eq!(tally.error().kind(), ErrorKind::StorageFull);
        let mut strict = Tally::new("w", requirement(&[(&[1], 1)]));
        strict.failed(NodeNumber(1), &full);
        assert_eq!(strict.error().kind(), ErrorKind::QuorumUnavailable);
    }

    #[test]
    fn full_owners_make_the_failure_one_of_space_unless_another_is_away() {
        for second in [ErrorKind::StorageFull, ErrorKind::QuorumUnavailable] {
            let mut tally = Tally::new("w", requirement(&[(&[1, 2, 3], 2)]));
            tally.answered(NodeNumber(1));
            tally.failed(NodeNumber(2), &Error::new(ErrorKind::StorageFull, "full"));
            tally.failed(NodeNumber(3), &Error::new(second, "no"));
            assert_eq!(tally.error().kind(), second);
        }
    }

    #[test]
    fn a_sloppy_request_only_waits_while_an_answer_is_missing() {
        // After any failures, in any order: while a request waits, some node that was asked has not replied
        // yet.
        for bits in 0..1_u32 << 12 {
            for needed in 1..=3 {
                let away: Vec<u32> = (1..=3).filter(|owner| bits >> owner & 1 == 1).collect();
                let mut tally = Tally::new("w", sloppy(needed, &away));
                let mut open: Vec<u32> = vec![1, 2, 3];
                let mut progress = Progress::Wait;
                open.extend(tally.next_fallbacks().iter().map(|node| node.0));
                while progress == Progress::Wait {
                    let turn = (bits as usize >> 4) % open.len().max(1);
                    assert!(!open.is_empty(), "needed={needed} bits={bits:#b}");
                    let node = open.remove(turn);
                    progress = if bits >> (node + 5) & 1 == 1 {
                        tally.answered(NodeNumber(node))
                    } else {
                        tally.failed(NodeNumber(node), &failure("away"))
                    };
                    open.extend(tally.next_fallbacks().iter().map(|node| node.0));
                }
            }
        }
    }

    #[test]
    fn two_of_three_is_done_at_two_and_impossible_after_two_failures() {
        let mut tally = Tally::new("w", requirement(&[(&[1, 2, 3], 2)]));
        assert_eq!(tally.answered(NodeNumber(1)), Progress::Wait);
        assert_eq!(tally.answered(NodeNumber(1)), Progress::Wait);
        assert_eq!(
            tally.failed(NodeNumber(2), &failure("refused")),
            Progress::Wait
        );
        assert_eq!(tally.clone().answered(NodeNumber(3)), Progress::Done);
        assert_eq!(
            tally.failed(NodeNumber(3), &failure("slow")),
            Progress::Impossible
        );
        let error = tally.error();
        assert!(
            error.message().contains("n2: refused") && error.message().contains("n3: slow"),
            "{error}"
        );
    }

    #[test]
    fn a_stranger_never_counts() {
        let mut tally = Tally::new("w", requirement(&[(&[1, 2, 3], 1)]));
        assert_eq!(tally.answered(NodeNumber(9)), Progress::Wait);
    }

    #[test]
    fn a_request_to_all_members_fails_only_after_the_last_reply() {
        let partitions = vec![
            requirement(&[(&[1, 2, 3], 2)]),
            requirement(&[(&[2, 3, 4], 2)]),
        ];
        let mut coverage = Coverage::new(partitions, (1..=4).map(NodeNumber));
        assert_eq!(
            coverage.failed(NodeNumber(2), &failure("refused")),
            Progress::Wait
        );
        assert_eq!(coverage.answered(NodeNumber(3)), Progress::Wait);
        assert_eq!(
            coverage.failed(NodeNumber(4), &failure("slow")),
            Progress::Wait
        );
        assert_eq!(
            coverage.clone().failed(NodeNumber(1), &failure("slow")),
            Progress::Impossible
        );
        assert_eq!(coverage.answered(NodeNumber(1)), Progress::Impossible);
        assert!(
            coverage
                .error()
                .message()
                .ends_with("; n2: refused; n4: slow"),
            "{}",
            coverage.error()
        );
        assert!(Coverage::new(Vec::new(), std::iter::empty()).is_met());
    }

    #[test]
    fn only_as_many_members_are_asked_first_as_every_partition_needs() {
        let enough = |partitions: Vec<Requirement>, members: u32| {
            let mut coverage = Coverage::new(partitions, (1..=members).map(NodeNumber));
            coverage.answered(NodeNumber(1));
            coverage.enough()
        };
        assert_eq!(enough(vec![requirement(&[(&[1, 2, 3], 1)])], 3), 0);
        assert_eq!(enough(vec![requirement(&[(&[1, 2, 3], 2)])], 3), 1);
        let partitions = vec![
            requirement(&[(&[1, 2, 3], 2)]),
            requirement(&[(&[2, 3, 4], 2)]),
        ];
        assert_eq!(enough(partitions, 5), 2);
        assert_eq!(enough(vec![requirement(&[(&[1, 2, 3], 3)])], 3), 2);
    }
}
