//! One step of placement: extends the rows of all partitions with few moves and fair shares. It drops nodes
//! that cannot stay, fills the gaps, then trades places until the shares are met.

use super::leading;
use super::queue::Queue;
use super::trade::{Market, Scope};
use super::tree::{LEVELS, ShareRange, Tree};

/// The rows of all partitions, with nodes as dense indexes.
#[derive(Debug)]
pub(super) struct Rows<'a> {
    tree: &'a Tree,
    pub(super) rows: Vec<Vec<u32>>,
    /// Per partition, the number of leading nodes that earlier steps have settled.
    settled: Vec<usize>,
}

impl<'a> Rows<'a> {
    /// Creates rows whose current nodes are all settled.
    pub(super) fn new(tree: &'a Tree, rows: Vec<Vec<u32>>) -> Self {
        let settled = rows.iter().map(Vec::len).collect();
        Self {
            tree,
            rows,
            settled,
        }
    }

    /// Extends every row to `width` nodes. `wish` lists the nodes that held each row before, in order.
    /// `trade` searches for exact shares; without it, shares are only as fair as the gaps allow.
    pub(super) fn extend(&mut self, width: usize, wish: &[Vec<u32>], trade: bool) {
        let width = width.min(self.tree.nodes());
        let none = Vec::new();
        let gaps: Vec<Vec<usize>> = (0..self.rows.len())
            .map(|partition| self.keep(partition, width, wish.get(partition).unwrap_or(&none)))
            .collect();
        self.fill(width, &gaps);
        if trade {
            let (held, fair) = self.shares(width);
            let before: Vec<Vec<u32>> = wish
                .iter()
                .map(|wished| wished.iter().take(width).copied().collect())
                .collect();
            Market::new(
                self.tree,
                &mut self.rows,
                Scope::Behind(&self.settled),
                &before,
                held,
                fair,
            )
            .settle();
        }
        self.settled = self.rows.iter().map(Vec::len).collect();
    }

    /// Orders the first `width` nodes of every row, so that smaller replica counts are spread and fair too.
    pub(super) fn order(&mut self, width: usize, wish: &[Vec<u32>]) {
        for position in 0..width.saturating_sub(1) {
            self.spread(position);
            let (held, fair) = self.shares(position + 1);
            let before = leading(wish, position + 1);
            Market::new(
                self.tree,
                &mut self.rows,
                Scope::Position(position),
                &before,
                held,
                fair,
            )
            .settle();
        }
    }

    /// Swaps a node into this position that keeps the leading places evenly spread.
    fn spread(&mut self, position: usize) {
        for row in &mut self.rows {
            let fits = |at: &usize| {
                let leading: Vec<u32> = row
                    .iter()
                    .take(position)
                    .chain(row.get(*at))
                    .copied()
                    .collect();
                self.tree.fits(&leading, 0)
            };
            if let Some(at) = (position..row.len()).find(fits) {
                row.swap(position, at);
            }
        }
    }

    /// Returns how many of the first `width` places each node holds, and its fair minimum and maximum.
    fn shares(&self, width: usize) -> (Vec<i64>, Vec<ShareRange<i64>>) {
        let held = held(self.tree, &self.rows, width);
        let fair = self.tree.fair_bounds(width, self.rows.len());
        let leaves = || {
            (0..)
                .take(self.tree.nodes())
                .map(|node| self.tree.leaf(node))
        };
        let held = leaves()
            .map(|leaf| held.get(leaf).copied().unwrap_or(0))
            .collect();
        (
            held,
            leaves()
                .map(|leaf| fair.get(leaf).copied().unwrap_or_default())
                .collect(),
        )
    }

    /// Keeps the previous nodes that the spread allows, and returns the gaps.
    fn keep(&mut self, partition: usize, width: usize, wished: &[u32]) -> Vec<usize> {
        let Some(row) = self.rows.get_mut(partition) else {
            return Vec::new();
        };
        let settled = row.len();
        let fresh: Vec<u32> = wished
            .iter()
            .filter(|node| !row.contains(node))
            .copied()
            .collect();
        let mut gaps = Vec::new();
        for (place, at) in (settled..width).enumerate() {
            let Some(node) = fresh.get(place) else {
                gaps.push(at);
                continue;
            };
            row.push(*node);
            if !self.tree.knows(*node) || !self.tree.fits(row, width.saturating_sub(row.len())) {
                row.pop();
                gaps.push(at);
            }
        }
        gaps
    }

    /// Fills each gap with the node furthest below its target, descending from cloud to zone to node.
    fn fill(&mut self, width: usize, gaps: &[Vec<usize>]) {
        let held = held(self.tree, &self.rows, width);
        let targets = self.tree.targets(width, self.rows.len(), &held);
        let remaining: Vec<i64> = targets
            .iter()
            .zip(&held)
            .map(|(target, held)| target - held)
            .collect();
        let mut queue = Queue::new(self.tree, &remaining);
        for (row, gaps) in self.rows.iter_mut().zip(gaps) {
            for (done, place) in gaps.iter().enumerate() {
                let leaf = queue.pick(row, gaps.len() - done, LEVELS);
                let Some(node) = leaf.and_then(|leaf| self.tree.node_of(leaf)) else {
                    break;
                };
                queue.take(self.tree.path(node));
                row.insert((*place).min(row.len()), node);
            }
        }
    }
}

/// Returns how many of the first `width` places each group holds.
pub(super) fn held(tree: &Tree, rows: &[Vec<u32>], width: usize) -> Vec<i64> {
    let mut held = vec![0; tree.groups.len()];
    for group in rows
        .iter()
        .flat_map(|row| row.iter().take(width))
        .flat_map(|node| tree.path(*node))
    {
        if let Some(held) = held.get_mut(*group) {
            *held += 1;
        }
    }
    held
}
