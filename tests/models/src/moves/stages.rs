//! Asks the production code about each epoch of a partition move: which answers form a quorum, which owners
//! must be copied from, and which epoch may follow. Precomputes the answer for every set of nodes, to keep
//! the model fast.

use std::collections::BTreeMap;
use std::time::Duration;

use ringkeep_base::{ClusterId, NodeNumber, PartitionId};
use ringkeep_eventual::coordinator::quorum::Requirement;
use ringkeep_ring::MovePlanner;
use ringkeep_ring::moves::{MoveStep, Report, Reports};
use ringkeep_ring::preference::Nodes;
use ringkeep_ring::{
    BucketSettings, Consistency, Level, Member, Replicas, Stage as Moving, Topology,
};

/// Number of nodes. The first three are the old owners; the others replace some of them.
pub(crate) const NODES: usize = 5;
pub(crate) const SETS: usize = 1 << NODES;
const PARTITION: PartitionId = PartitionId(0);

/// A set of nodes as bits. Bit 0 is node 1.
pub(crate) type Set = u8;

/// A deliberate bug in the protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Flaw {
    /// No bug.
    None,
    /// Requests need a quorum of the old owners only, even while old and new owners share the partition.
    AsksOneSet,
    /// A new owner counts as complete after copying from one owner.
    CopiesFromOne,
    /// Nodes ignore that the owners have changed since a request began.
    NeverLooksAgain,
    /// A new owner drops its data before it copies.
    DropsBeforeCopying,
    /// A new owner that was skipped counts in reads at once.
    CountsUncopied,
}

/// A scenario: which owners are replaced, and what goes wrong meanwhile.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Play {
    /// Number of owners that leave.
    pub(crate) leaving: usize,
    /// Whether the leaving owner is lost and no longer answers.
    pub(crate) lost: bool,
    /// Whether the move may be abandoned once.
    pub(crate) back: bool,
    /// Whether a new owner that does not report is taken for dead, so that the move does not wait for it.
    pub(crate) skips: bool,
    pub(crate) crashes: u8,
    pub(crate) flaw: Flaw,
}

/// An epoch, with the decisions of the production code for it.
#[derive(Clone, Debug)]
pub(crate) struct Stage {
    topology: Topology,
    pub(crate) owners: Set,
    pub(crate) newcomers: Set,
    /// Owners that have not copied.
    pub(crate) skipped: Set,
    /// For each set of nodes: whether their answers form a quorum.
    pub(crate) answers: [bool; SETS],
    /// For each set of nodes: whether every later quorum includes one of them.
    pub(crate) holders: [bool; SETS],
    /// For each set of nodes: whether a new owner that copied from them is complete.
    pub(crate) sources: [bool; SETS],
    /// The next epoch, indexed by the nodes that confirmed this one and those that finished copying.
    pub(crate) next: Vec<Option<u8>>,
    pub(crate) back: Option<u8>,
}

impl Stage {
    pub(crate) fn epoch(&self) -> u64 {
        self.topology.epoch.number
    }

    pub(crate) fn changed(&self) -> u64 {
        self.topology.changed_at(PARTITION).number
    }
}

pub(crate) fn bit(node: usize) -> Set {
    1 << node
}

fn nodes_of(set: usize) -> Nodes {
    let in_set = (0..NODES).filter(|node| set >> node & 1 == 1);
    in_set
        .map(|node| NodeNumber(u32::try_from(node).unwrap() + 1))
        .collect()
}

fn set_of(nodes: &Nodes) -> Set {
    nodes
        .iter()
        .map(|node| bit(usize::try_from(node.0).unwrap() - 1))
        .sum()
}

fn member(index: usize) -> Member {
    Member::named(format!("node{index}"))
}

#[derive(Debug)]
pub(crate) struct World {
    pub(crate) play: Play,
    pub(crate) stages: Vec<Stage>,
    returned: bool,
}

impl World {
    pub(crate) fn new(play: Play) -> Self {
        let mut world = Self {
            play,
            stages: Vec::new(),
            returned: !play.back,
        };
        let bucket = BucketSettings::eventual("default", Replicas::Count(3));
        let members = (0..3).map(member).collect();
        let mut first =
            Topology::found(ClusterId([1; 16]), [2; 16], 1, bucket, members, true).unwrap();
        if play.lost {
            world.add(&first);
            first = first.next().with_replacement(member(3), "node2").unwrap().0;
        } else {
            for index in 3..3 + play.leaving {
                first = first.next().with_member(member(index)).unwrap().0;
            }
            for index in 3 - play.leaving..3 {
                first = first.next().with_leave(&format!("node{index}")).unwrap();
            }
        }
        let after = world.add(&first);
        if play.lost {
            world.stages[0].next = vec![Some(after); SETS * SETS];
        }
        world
    }

    /// Adds an epoch and every epoch that can follow it. Returns its index.
    fn add(&mut self, topology: &Topology) -> u8 {
        if let Some(known) = self
            .stages
            .iter()
            .position(|stage| stage.topology == *topology)
        {
            return u8::try_from(known).unwrap();
        }
        let at = self.stages.len();
        self.stages.push(self.stage(topology));
        let is_last = topology.moves.is_empty()
            && quorum(topology).owners().contains(&NodeNumber(4))
            || topology
                .moves
                .values()
                .any(|stage| matches!(stage, Moving::Dropping(_)));
        let mut next = vec![None; SETS * SETS];
        for (index, next) in next.iter_mut().enumerate().filter(|_| !is_last) {
            let reports = reports(topology, index / SETS, index % SETS, self.play.skips);
            *next = topology
                .next()
                .with_advance(&MovePlanner::new(topology, &reports).advance())
                .map(|next| self.add(&next));
        }
        self.stages[at].next = next;
        if self.stages[at].newcomers != 0 && !std::mem::replace(&mut self.returned, true) {
            let back = MoveStep {
                base: topology.epoch,
                abandon: [PARTITION].into(),
                ..MoveStep::default()
            };
            self.stages[at].back = topology
                .next()
                .with_advance(&back)
                .map(|back| self.add(&back));
        }
        u8::try_from(at).unwrap()
    }

    fn stage(&self, topology: &Topology) -> Stage {
        let both = quorum(topology);
        // The old owners are the owners without any moves.
        let still = quorum(&Topology {
            moves: BTreeMap::new(),
            ..topology.clone()
        });
        let asked = if self.play.flaw == Flaw::AsksOneSet {
            &still
        } else {
            &both
        };
        let present = still.owners();
        let held = asked.held_enough();
        let enough = |from: usize| match self.play.flaw {
            Flaw::CopiesFromOne => from & usize::from(set_of(&present)) != 0,
            _ => topology
                .quorums()
                .is_met(&present, &|node| nodes_of(from).contains(&node)),
        };
        Stage {
            topology: topology.clone(),
            owners: set_of(&both.owners()),
            newcomers: set_of(&both.owners()) & !set_of(&present),
            skipped: set_of(
                &topology
                    .members
                    .values()
                    .filter(|member| member.skipped.number > 0)
                    .map(|member| member.number)
                    .collect(),
            ),
            answers: std::array::from_fn(|set| asked.met_by(&nodes_of(set))),
            holders: std::array::from_fn(|set| held.met_by(&nodes_of(set))),
            sources: std::array::from_fn(enough),
            next: Vec::new(),
            back: None,
        }
    }
}

/// The quorum requirement of an epoch.
fn quorum(topology: &Topology) -> Requirement {
    let bucket = topology.buckets.values().next().unwrap();
    let level = Level::Consistency(Consistency::Quorum);
    Requirement::of("r", level, topology, bucket, PARTITION, NodeNumber(1)).unwrap()
}

/// Reports of the nodes in `confirmed`. Those also in `copied` report the partition as copied.
fn reports(topology: &Topology, confirmed: usize, copied: usize, skips: bool) -> Reports {
    let missed = nodes_of(if skips { !confirmed } else { 0 })
        .into_iter()
        .map(|node| (node, Duration::MAX));
    let missed: BTreeMap<_, _> = missed.collect();
    let report_of = |node: NodeNumber| {
        let since = [(PARTITION, topology.changed_at(PARTITION))];
        let copied = nodes_of(copied)
            .contains(&node)
            .then_some(since)
            .into_iter()
            .flatten()
            .collect();
        (
            node,
            Report {
                epoch: topology.epoch,
                copied,
                missed: missed.clone(),
                ..Report::default()
            },
        )
    };
    nodes_of(confirmed).into_iter().map(report_of).collect()
}
