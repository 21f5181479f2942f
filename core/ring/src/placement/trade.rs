//! Trades places until every node has its fair number, rounded down or up. A trade replaces a node in one
//! partition. If none helps, a search finds the shortest chain, like an augmenting path in a flow network.
//!
//! A *row* is the ordered list of a partition's owners, and a *place* is one entry in it. Placement fills the rows in
//! several *steps*. The start of a row that earlier steps have filled is *settled*, and does not change any more.

use std::collections::{BTreeSet, VecDeque};

use super::tree::{ShareRange, Tree, mix};

/// Limits of one search: nodes visited and places tested. Chains longer than two are rare.
const SEARCH_NODES_MAX: usize = 64;
const SEARCH_TESTS_MAX: u64 = 20_000;

/// Failed searches after which a step gives up, because earlier steps leave no valid solution.
const SEARCHES_FRUITLESS_MAX: usize = 64;
/// The signs of `Market::off`.
const TOO_FEW: i64 = -1;
const TOO_MANY: i64 = 1;
/// The values of `free` in `Market::chain`.
const FREE_TRADES: bool = true;
const ANY_TRADES: bool = false;

/// The places of each row that a step may trade.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Scope<'a> {
    /// A node from outside the row may replace one after the settled part, whose length is given for each partition.
    Behind(&'a [usize]),
    /// The node at this position may swap places with a later one in its row.
    Position(usize),
}

/// A trade: in one partition, `inward` replaces `outward`.
#[derive(Clone, Copy, Debug)]
struct Link {
    partition: usize,
    inward: u32,
    outward: u32,
}

/// The state of rebalancing.
pub(super) struct Market<'a> {
    tree: &'a Tree,
    scope: Scope<'a>,
    rows: &'a mut [Vec<u32>],
    /// Per node, the partitions in which it has a tradable place.
    places: Vec<Vec<usize>>,
    /// The rows before the change. Replacing a node that arrived since costs no additional move.
    before: &'a [Vec<u32>],
    /// Places per node, and the fair minimum and maximum.
    held: Vec<i64>,
    fair: Vec<ShareRange<i64>>,
}

impl<'a> Market<'a> {
    /// `held` and `fair` count the leading places that this step balances, per node.
    pub(super) fn new(
        tree: &'a Tree,
        rows: &'a mut [Vec<u32>],
        scope: Scope<'a>,
        before: &'a [Vec<u32>],
        held: Vec<i64>,
        fair: Vec<ShareRange<i64>>,
    ) -> Self {
        let mut places = vec![Vec::new(); tree.nodes()];
        for (partition, row) in rows.iter().enumerate() {
            let from = match scope {
                Scope::Behind(settled) => settled.get(partition).copied().unwrap_or(0),
                Scope::Position(position) => position,
            };
            for node in row.iter().skip(from) {
                if let Some(places) = places.get_mut(*node as usize) {
                    places.push(partition);
                }
            }
        }
        Self {
            tree,
            scope,
            rows,
            places,
            before,
            held,
            fair,
        }
    }

    /// Trades until every node has a fair number of places, or no trade helps.
    pub(super) fn settle(&mut self) {
        let mut fruitless = 0;
        let mut progress = true;
        while progress {
            // Start with nodes that have too few places. They take from nodes with too many, if any.
            progress = self.round(TOO_FEW, &mut fruitless);
            progress |= self.round(TOO_MANY, &mut fruitless);
        }
        self.recall();
    }

    /// Undoes moves where the shares allow it, or where free trades can compensate.
    fn recall(&mut self) {
        for partition in 0..self.before.len().min(self.rows.len()) {
            let before = self.before.get(partition).map_or(&[][..], Vec::as_slice);
            let row = self.placed(partition).to_vec();
            let gone = before
                .iter()
                .filter(|node| self.tree.knows(**node) && !row.contains(node));
            for (inward, outward) in gone.zip(row.iter().filter(|node| !before.contains(node))) {
                let link = Link {
                    partition,
                    inward: *inward,
                    outward: *outward,
                };
                if self.allowed(&link) && self.off(*inward) == 0 && self.off(*outward) == 0 {
                    self.take_back(&link);
                }
            }
        }
    }

    /// Undoes one move, unless that leaves a node with too many or too few places.
    fn take_back(&mut self, link: &Link) {
        self.apply(link);
        if self.off(link.inward) == 0 && self.off(link.outward) == 0 {
            return;
        }
        // Free trades may restore the shares. Otherwise the move is made again.
        let giver = |other| other == link.inward;
        if let Some(chain) = self.chain(&[link.outward], &giver, FREE_TRADES)
            && chain.iter().all(|step| step.partition != link.partition)
        {
            for step in &chain {
                self.apply(step);
            }
            return;
        }
        self.apply(&Link {
            inward: link.outward,
            outward: link.inward,
            ..*link
        });
    }

    /// Trades for nodes with `TOO_FEW` or `TOO_MANY` places, as `side` says. Returns whether any trade was made.
    fn round(&mut self, side: i64, fruitless: &mut usize) -> bool {
        let mut progress = false;
        for node in self.nodes() {
            while self.off(node).signum() == side && *fruitless < SEARCHES_FRUITLESS_MAX {
                let chain = if side < 0 {
                    self.chain_into(node)
                } else {
                    self.chain_out_of(node)
                };
                let Some(chain) = chain else {
                    *fruitless += 1;
                    break;
                };
                for link in &chain {
                    self.apply(link);
                }
                progress = true;
            }
        }
        progress
    }

    fn nodes(&self) -> std::ops::Range<u32> {
        0..u32::try_from(self.tree.nodes()).unwrap_or(u32::MAX)
    }

    fn held(&self, node: u32) -> i64 {
        self.held.get(node as usize).copied().unwrap_or(0)
    }

    fn fair(&self, node: u32) -> ShareRange<i64> {
        self.fair.get(node as usize).copied().unwrap_or_default()
    }

    /// Returns by how much a node exceeds (positive) or misses (negative) its fair range.
    fn off(&self, node: u32) -> i64 {
        let held = self.held(node);
        let ShareRange { least, most } = self.fair(node);
        (held - most).max(0) + (held - least).min(0)
    }

    /// Finds trades that give a node one more place: free ones, else from nodes above their maximum.
    fn chain_into(&self, node: u32) -> Option<Vec<Link>> {
        let above = |other: u32| other != node && self.off(other) > 0;
        let spare = |other: u32| other != node && self.held(other) > self.fair(other).least;
        if let Some(chain) = self.chain(&[node], &spare, FREE_TRADES) {
            return Some(chain);
        }
        if self.nodes().any(above)
            && let Some(chain) = self.chain(&[node], &above, ANY_TRADES)
        {
            return Some(chain);
        }
        self.chain(&[node], &spare, ANY_TRADES)
    }

    /// Finds trades that take one place from a node and give it to a node below its maximum.
    fn chain_out_of(&self, node: u32) -> Option<Vec<Link>> {
        let room: Vec<u32> = self
            .nodes()
            .filter(|other| self.held(*other) < self.fair(*other).most)
            .collect();
        let wanted = |other| other == node;
        self.chain(&room, &wanted, FREE_TRADES)
            .or_else(|| self.chain(&room, &wanted, ANY_TRADES))
    }

    /// Finds the shortest chain of trades that gives a node in `starts` one more place and takes one from a
    /// `wanted` node. With `free`, uses only trades that cause no additional move.
    fn chain(&self, starts: &[u32], wanted: &dyn Fn(u32) -> bool, free: bool) -> Option<Vec<Link>> {
        let tests_before = self.tree.tests.get();
        let mut visited: BTreeSet<u32> = starts.iter().copied().collect();
        let mut steps: Vec<(Link, Option<usize>)> = Vec::new();
        let mut queue: VecDeque<(u32, Option<usize>)> =
            starts.iter().map(|start| (*start, None)).collect();
        let mut budget = SEARCH_NODES_MAX.max(starts.len());
        while let Some((inward, step)) = queue.pop_front() {
            let so_far: Vec<Link> = Back {
                steps: &steps,
                at: step,
            }
            .collect();
            if let Some(link) = self.links(inward, &so_far, wanted, free, 1).pop() {
                return Some([vec![link], so_far].concat());
            }
            budget = budget.saturating_sub(1);
            if budget == 0 || self.tree.tests.get() - tests_before > SEARCH_TESTS_MAX {
                return None;
            }
            let new = |other: u32| !visited.contains(&other);
            for link in self.links(inward, &so_far, &new, free, SEARCH_NODES_MAX) {
                visited.insert(link.outward);
                steps.push((link, step));
                queue.push_back((link.outward, Some(steps.len() - 1)));
            }
        }
        None
    }

    /// Returns up to `most` trades of different `wanted` nodes for `inward`, in partitions outside the chain.
    fn links(
        &self,
        inward: u32,
        so_far: &[Link],
        wanted: &dyn Fn(u32) -> bool,
        free: bool,
        most: usize,
    ) -> Vec<Link> {
        let link = |partition: usize, outward: u32| {
            let untouched = so_far.iter().all(|link| link.partition != partition);
            let link = Link {
                partition,
                inward,
                outward,
            };
            (untouched && (!free || self.free(&link)) && self.allowed(&link)).then_some(link)
        };
        match self.scope {
            Scope::Behind(_) => {
                let others = self
                    .nodes()
                    .filter(|other| *other != inward && wanted(*other));
                let first = |outward: u32| {
                    let places = self.places.get(outward as usize)?;
                    // Start elsewhere for each pair, so that a new node's partitions spread over the ring.
                    let pair = u64::from(inward) << 32 | u64::from(outward);
                    let start =
                        usize::try_from(mix(pair) % (places.len().max(1) as u64)).unwrap_or(0);
                    let round = || places.iter().cycle().skip(start).take(places.len());
                    // Try the last place first, so that buckets with fewer replicas do not have to move data.
                    let stands = |at: usize| {
                        move |partition: &&usize| self.row(**partition).get(at) == Some(&outward)
                    };
                    let width = places
                        .first()
                        .map_or(0, |partition| self.row(*partition).len());
                    (0..width).rev().find_map(|at| {
                        round()
                            .filter(stands(at))
                            .find_map(|partition| link(*partition, outward))
                    })
                };
                others.filter_map(first).take(most).collect()
            }
            Scope::Position(position) => {
                let mut seen = BTreeSet::new();
                let places = self
                    .places
                    .get(inward as usize)
                    .map_or(&[][..], Vec::as_slice);
                let at = |partition: &usize| {
                    let outward = self.row(*partition).get(position).copied()?;
                    if outward == inward || !wanted(outward) || seen.contains(&outward) {
                        return None;
                    }
                    let link = link(*partition, outward)?;
                    seen.insert(outward);
                    Some(link)
                };
                places.iter().filter_map(at).take(most).collect()
            }
        }
    }

    fn row(&self, partition: usize) -> &[u32] {
        self.rows.get(partition).map_or(&[], Vec::as_slice)
    }

    /// Returns the places of a row that this step balances.
    fn placed(&self, partition: usize) -> &[u32] {
        let row = self.row(partition);
        match self.scope {
            Scope::Behind(_) => row,
            Scope::Position(position) => row.get(..=position).unwrap_or(row),
        }
    }

    /// Whether a trade causes no additional move.
    fn free(&self, link: &Link) -> bool {
        let before = self
            .before
            .get(link.partition)
            .map_or(&[][..], Vec::as_slice);
        before.contains(&link.inward) || !before.contains(&link.outward)
    }

    fn allowed(&self, link: &Link) -> bool {
        let row = self.row(link.partition);
        let Some(out) = row.iter().position(|node| *node == link.outward) else {
            return false;
        };
        let within = row.iter().position(|node| *node == link.inward);
        let after: Vec<u32> = match self.scope {
            Scope::Behind(settled) => {
                if within.is_some()
                    || settled
                        .get(link.partition)
                        .is_none_or(|settled| out < *settled)
                {
                    return false;
                }
                row.iter()
                    .map(|node| {
                        if *node == link.outward {
                            link.inward
                        } else {
                            *node
                        }
                    })
                    .collect()
            }
            Scope::Position(position) => {
                if out != position || within.is_none_or(|within| within <= position) {
                    return false;
                }
                row.iter()
                    .take(position)
                    .copied()
                    .chain([link.inward])
                    .collect()
            }
        };
        // The row must stay spread over zones and data centres, without any further node.
        let holes = 0;
        self.tree.fits(&after, holes)
    }

    fn apply(&mut self, link: &Link) {
        let Some(row) = self.rows.get_mut(link.partition) else {
            return;
        };
        let Some(out) = row.iter().position(|node| *node == link.outward) else {
            return;
        };
        if let Some(within) = row.iter().position(|node| *node == link.inward) {
            row.swap(out, within);
        } else {
            if let Some(slot) = row.get_mut(out) {
                *slot = link.inward;
            }
            if let Some(places) = self.places.get_mut(link.outward as usize) {
                places.retain(|partition| *partition != link.partition);
            }
            if let Some(places) = self.places.get_mut(link.inward as usize) {
                places.push(link.partition);
            }
        }
        for (node, change) in [(link.inward, 1), (link.outward, -1)] {
            if let Some(held) = self.held.get_mut(node as usize) {
                *held += change;
            }
        }
    }
}

/// Iterates over a chain of search steps from its end to its start.
struct Back<'a> {
    steps: &'a [(Link, Option<usize>)],
    at: Option<usize>,
}

impl Iterator for Back<'_> {
    type Item = Link;

    fn next(&mut self) -> Option<Link> {
        let (link, before) = self.steps.get(self.at?)?;
        self.at = *before;
        Some(*link)
    }
}
