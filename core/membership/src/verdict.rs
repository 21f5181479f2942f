//! Decides which members are down: those that this node and enough other members suspect. Pure.

use std::collections::{BTreeMap, BTreeSet};

use ringkeep_base::CollectMap;
use ringkeep_base::ids::NodeNumber;

/// Number of accusers, including this node, that suffice in a cluster of any size.
const ACCUSERS: usize = 3;

/// Returns the members that count as down. `suspects` are this node's suspects among so many `others`.
/// `accusations` are the suspects of other members. Members that this node suspects cannot accuse, because their information may be old.
///
/// A single accuser is therefore not enough if this node reaches others. A cluster of two still works, and a
/// minority, even of one node, routes around members that it cannot reach.
#[must_use]
pub fn down<'a>(
    suspects: &BTreeSet<NodeNumber>,
    others: usize,
    accusations: impl Iterator<Item = (NodeNumber, &'a BTreeSet<NodeNumber>)>,
) -> BTreeSet<NodeNumber> {
    if suspects.is_empty() {
        return BTreeSet::new();
    }
    let mut accusers: BTreeMap<NodeNumber, usize> =
        suspects.iter().map(|node| (*node, 1)).collect_map();
    for (_, accused) in accusations.filter(|(node, _)| !suspects.contains(node)) {
        for node in accused {
            if let Some(count) = accusers.get_mut(node) {
                *count += 1;
            }
        }
    }
    // At most this node and the members that it does not suspect can accuse.
    let needed = ACCUSERS.min(1 + others.saturating_sub(suspects.len()));
    accusers
        .into_iter()
        .filter(|(_, count)| *count >= needed)
        .map(|(node, _)| node)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(numbers: &[u32]) -> BTreeSet<NodeNumber> {
        numbers.iter().map(|number| NodeNumber(*number)).collect()
    }

    /// Returns the members that node 1 of `size` considers down, given the suspects of each node.
    fn judged(size: u32, suspects: &[(u32, &[u32])]) -> BTreeSet<NodeNumber> {
        let of = |node: u32| {
            suspects
                .iter()
                .find(|(who, _)| *who == node)
                .map_or(&[][..], |(_, whom)| whom)
        };
        let sets: BTreeMap<_, _> = (2..=size)
            .map(|node| (NodeNumber(node), set(of(node))))
            .collect();
        down(
            &set(of(1)),
            sets.len(),
            sets.iter().map(|(node, set)| (*node, set)),
        )
    }

    #[test]
    fn a_member_that_others_reach_is_not_down() {
        assert_eq!(judged(3, &[(1, &[2])]), set(&[]));
        assert_eq!(judged(5, &[(1, &[2]), (3, &[2])]), set(&[]));
        assert_eq!(
            judged(5, &[(2, &[3]), (4, &[3]), (5, &[3])]),
            set(&[]),
            "this node reaches the member"
        );
    }

    #[test]
    fn enough_accusers_do() {
        assert_eq!(judged(3, &[(1, &[2]), (3, &[2])]), set(&[2]));
        assert_eq!(judged(5, &[(1, &[2]), (3, &[2]), (4, &[2])]), set(&[2]));
        assert_eq!(judged(1_000, &[(1, &[2]), (3, &[2]), (4, &[2])]), set(&[2]));
    }

    #[test]
    fn two_nodes_and_minorities_judge_by_themselves() {
        assert_eq!(judged(2, &[(1, &[2])]), set(&[2]));
        assert_eq!(judged(5, &[(1, &[2, 3, 4, 5])]), set(&[2, 3, 4, 5]));
        assert_eq!(
            judged(5, &[(1, &[3, 4, 5]), (2, &[3, 4, 5])]),
            set(&[3, 4, 5])
        );
    }

    #[test]
    fn accusations_of_a_suspected_member_do_not_count() {
        assert_eq!(
            judged(4, &[(1, &[2, 3]), (3, &[2])]),
            set(&[]),
            "node 4 is not suspected, and reaches both"
        );
    }
}
