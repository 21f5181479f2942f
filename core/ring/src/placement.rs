//! Placement: computes the ordered nodes of each partition from the previous placement and the members. Pure.
//! The proposer of a topology runs it; all other nodes use the agreed result.
//!
//! Owners are in distinct clouds, data centres and zones where possible. Within these limits, each node's
//! share of three replicas matches its capacity to within one, and changes move little more than necessary.

use std::collections::BTreeMap;

use ringkeep_base::CollectMap;
use ringkeep_base::NodeNumber;

use super::member::Member;

#[cfg(test)]
mod claims;
#[cfg(test)]
mod least;
mod merge;
mod queue;
mod rows;
mod shape;
mod trade;
mod tree;

use rows::Rows;
use tree::Tree;

/// Maximum nodes that a partition lists per data centre: seven owners and seven fallbacks.
pub const POSITIONS_MAX: usize = 14;

/// Number of positions that are balanced as owners. Later positions only hold fallbacks.
const OWNERS_MAX: usize = 7;

/// The default replica count. It is balanced first, so that its shares are exact.
const OWNERS_FIRST: usize = 3;

/// Index that stands for nodes that are no longer members.
const GONE: u32 = u32::MAX;
/// The values of `trade` in `Rows::extend`. Only owners are worth the search for exact shares.
const EXACT_SHARES: bool = true;
const ROUGH_SHARES: bool = false;

/// The ordered nodes of each partition per data centre, and how these lists are merged.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Placement {
    /// Per data centre and partition, the nodes in order, at most `POSITIONS_MAX`.
    pub lists: BTreeMap<String, Vec<Vec<NodeNumber>>>,
    /// Per partition, the data centre of each position in the merged list, as an index into `lists`. Empty if
    /// there is only one data centre.
    pub order: Vec<Vec<u16>>,
}

/// Computes the placement of `partitions` partitions. Expects 1 or more members in at most 16 data centres.
#[must_use]
pub fn place(previous: &Placement, members: &[&Member], partitions: u32) -> Placement {
    let (placement, _tests) = counted(previous, members, partitions);
    placement
}

/// Like `place`, and also returns the number of spread tests, which dominate the run time.
fn counted(previous: &Placement, members: &[&Member], partitions: u32) -> (Placement, u64) {
    let partitions = usize::try_from(partitions).unwrap_or(0);
    let tree = Tree::new(members);
    let before = Before::new(previous, members, partitions);
    let mut rows = Rows::new(&tree, vec![Vec::new(); partitions]);
    rows.extend(OWNERS_FIRST, &before.merged, EXACT_SHARES);
    rows.order(OWNERS_FIRST, &before.merged);

    let mut groups: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
    for (index, member) in (0..).zip(members) {
        groups
            .entry(member.location.data_centre())
            .or_default()
            .push(index);
    }
    if groups.len() == 1
        && let Some(name) = groups.keys().next()
    {
        lengthen(&mut rows, &before.merged);
        let lists = rows.rows.iter().map(|row| numbers(row, members)).collect();
        let lists = BTreeMap::from([((*name).to_owned(), lists)]);
        return (
            Placement {
                lists,
                order: Vec::new(),
            },
            tree.tests.get(),
        );
    }
    let mut tests = 0;
    let mut lists = BTreeMap::new();
    for (name, indexes) in &groups {
        let (list, spent) = data_centre(&rows.rows, before.lists.get(*name), members, indexes);
        tests += spent;
        lists.insert(*name, list);
    }
    let order = merge::merge(&tree, &mut rows.rows, &lists, &previous.order_by_name());
    let named = |(name, rows): (&str, Vec<Vec<u32>>)| {
        (
            name.to_owned(),
            rows.iter().map(|row| numbers(row, members)).collect(),
        )
    };
    let placement = Placement {
        lists: lists.into_iter().map(named).collect_map(),
        order,
    };
    (placement, tests + tree.tests.get())
}

/// Returns the rows of one data centre: its part of the merged owners in order, then more of its nodes.
fn data_centre(
    merged: &[Vec<u32>],
    wish: Option<&Vec<Vec<u32>>>,
    members: &[&Member],
    indexes: &[u32],
) -> (Vec<Vec<u32>>, u64) {
    let local: BTreeMap<u32, u32> = indexes.iter().copied().zip(0..).collect_map();
    let inside: Vec<&Member> = indexes
        .iter()
        .filter_map(|index| members.get(usize::try_from(*index).ok()?).copied())
        .collect();
    let inward = |row: &Vec<u32>| {
        row.iter()
            .filter_map(|node| local.get(node).copied())
            .collect()
    };
    let tree = Tree::new(&inside);
    let mut rows = Rows::new(&tree, merged.iter().map(inward).collect());
    let none = vec![Vec::new(); merged.len()];
    let wish: Vec<Vec<u32>> = wish.unwrap_or(&none).iter().map(inward).collect();
    rows.extend(OWNERS_FIRST, &leading(&wish, OWNERS_FIRST), EXACT_SHARES);
    lengthen(&mut rows, &wish);
    let outward = |row: &Vec<u32>| {
        row.iter()
            .filter_map(|node| indexes.get(usize::try_from(*node).ok()?).copied())
            .collect()
    };
    (rows.rows.iter().map(outward).collect(), tree.tests.get())
}

/// Adds the remaining owners, one position at a time, then the fallbacks.
fn lengthen(rows: &mut Rows<'_>, wish: &[Vec<u32>]) {
    for width in OWNERS_FIRST + 1..=OWNERS_MAX {
        rows.extend(width, &leading(wish, width), EXACT_SHARES);
    }
    rows.extend(POSITIONS_MAX, &leading(wish, POSITIONS_MAX), ROUGH_SHARES);
}

/// Returns the nodes of the first `width` positions that are still members.
fn leading(wish: &[Vec<u32>], width: usize) -> Vec<Vec<u32>> {
    wish.iter()
        .map(|row| {
            row.iter()
                .take(width)
                .copied()
                .filter(|node| *node != GONE)
                .collect()
        })
        .collect()
}

fn numbers(row: &[u32], members: &[&Member]) -> Vec<NodeNumber> {
    row.iter()
        .filter_map(|node| members.get(usize::try_from(*node).ok()?))
        .map(|member| member.number)
        .collect()
}

/// The previous placement, with nodes as indexes into the current members.
struct Before {
    merged: Vec<Vec<u32>>,
    lists: BTreeMap<String, Vec<Vec<u32>>>,
}

impl Before {
    fn new(previous: &Placement, members: &[&Member], partitions: usize) -> Self {
        let known: BTreeMap<NodeNumber, u32> = members
            .iter()
            .map(|member| member.number)
            .zip(0..)
            .collect_map();
        let index = |node: NodeNumber| known.get(&node).copied().unwrap_or(GONE);
        let dense = |rows: &Vec<Vec<NodeNumber>>| {
            let row = |row: &Vec<NodeNumber>| row.iter().copied().map(index).collect();
            let rows: Vec<Vec<u32>> = rows.iter().map(row).collect();
            rows
        };
        let lists = previous
            .lists
            .iter()
            .map(|(name, rows)| (name.clone(), dense(rows)))
            .collect_map();
        let ids = (0..partitions)
            .filter_map(|at| u16::try_from(at).ok())
            .map(ringkeep_base::PartitionId);
        Self {
            merged: ids
                .map(|id| previous.merged(id).map(index).collect())
                .collect(),
            lists,
        }
    }
}
