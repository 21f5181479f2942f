//! Priority queue of the groups that get the next place: those furthest below their target first. This order
//! makes filling empty rows exact (Gale and Ryser, 1957).

use std::collections::BTreeSet;

use super::tree::{LEVELS, Tree, mix};

/// The position of a child in the queue. Ranks are compared field by field, and the lowest comes first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    surplus: i64,
    tie_breaker: u64,
    child: usize,
}

/// The children of each group, ordered by how far they are below their target.
pub(super) struct Queue<'a> {
    tree: &'a Tree,
    pub(super) remaining: Vec<i64>,
    ordered: Vec<BTreeSet<Rank>>,
}

impl<'a> Queue<'a> {
    pub(super) fn new(tree: &'a Tree, remaining: &[i64]) -> Self {
        let mut ordered = vec![BTreeSet::new(); tree.groups.len()];
        for (group, set) in ordered.iter_mut().enumerate() {
            set.extend(
                tree.children(group)
                    .iter()
                    .map(|child| Self::rank(*child, remaining)),
            );
        }
        Self {
            tree,
            remaining: remaining.to_vec(),
            ordered,
        }
    }

    /// Ties are broken differently for each value, so that the same nodes do not always share a row.
    fn rank(child: usize, remaining: &[i64]) -> Rank {
        let need = remaining.get(child).copied().unwrap_or(0);
        Rank {
            surplus: -need,
            tie_breaker: mix((child as u64) << 32 ^ need.unsigned_abs()),
            child,
        }
    }

    /// Returns a group `levels` below the root. On each level, picks the child furthest below its target that
    /// the spread allows. `holes` is the number of gaps in the row, including the one to fill.
    pub(super) fn pick(&self, row: &[u32], holes: usize, levels: usize) -> Option<usize> {
        let mut group = 0;
        let mut in_group = row.len() + holes;
        for level in 0..levels {
            let (child, most, held) =
                self.ordered
                    .get(group)?
                    .iter()
                    .find_map(|Rank { child, .. }| {
                        self.tree.tests.set(self.tree.tests.get() + 1);
                        let held = row
                            .iter()
                            .filter(|node| self.tree.path(**node).get(level) == Some(child))
                            .count();
                        let most = self.tree.most(*child, in_group);
                        (held < most).then_some((*child, most, held))
                    })?;
            // All remaining gaps of the row may go to this group.
            group = child;
            in_group = most.min(held + holes);
        }
        Some(group)
    }

    /// Returns how far a group is below its target.
    pub(super) fn lacks(&self, group: usize) -> i64 {
        self.remaining.get(group).copied().unwrap_or(0)
    }

    /// Records that a node took a place.
    pub(super) fn take(&mut self, path: &[usize; LEVELS]) {
        let mut parent = 0;
        for group in path {
            if let Some(set) = self.ordered.get_mut(parent) {
                set.remove(&Self::rank(*group, &self.remaining));
                if let Some(remaining) = self.remaining.get_mut(*group) {
                    *remaining -= 1;
                }
                set.insert(Self::rank(*group, &self.remaining));
            }
            parent = *group;
        }
    }
}
