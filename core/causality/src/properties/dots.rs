//! Model of dots: none is issued twice, and a clock covers only writes that its copy has seen.
//! This holds across new copies, crashes with data loss, restarts, wiped disks and jumping wall clocks.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::{Strategy, prop, prop_assert, prop_oneof, proptest};
use proptest::test_runner::TestCaseError;

use super::sibling_of;
use crate::{Clock, Record};
use ringkeep_base::hlc::{Hlc, LeaseNeeded, Reading};
use ringkeep_base::{Actor, CopyNumber, Dot, NodeNumber, Time};

const NODES: usize = 3;
const KEYS: usize = 2;

#[derive(Clone, Debug)]
enum Step {
    /// A write without a context. If `blind` (`lww`), it supersedes the stored record, otherwise nothing.
    Write {
        at: usize,
        key: usize,
        wall_ms: u64,
        blind: bool,
    },
    /// Merges one node's record of a key into another's.
    Merge { from: usize, to: usize, key: usize },
    /// Everything written so far reaches the disk.
    Sync { at: usize },
    /// The process restarts without data loss: a clean stop, or a kill while the system stays up.
    Restart { at: usize },
    /// The machine crashes. Writes that were not synced are lost.
    Crash { at: usize, wall_ms: u64 },
    /// The disk is lost. The node returns as a new member.
    Wipe { at: usize, wall_ms: u64 },
    /// The copy is dropped and created again.
    Retake { at: usize, key: usize, wall_ms: u64 },
}

fn any_step() -> impl Strategy<Value = Step> {
    let at = 0..NODES;
    let key = 0..KEYS;
    let wall = 0..50_u64;
    prop_oneof![
        8 => (at.clone(), key.clone(), wall.clone(), proptest::bool::ANY)
            .prop_map(|(at, key, wall_ms, blind)| Step::Write { at, key, wall_ms, blind }),
        4 => (at.clone(), at.clone(), key.clone()).prop_map(|(from, to, key)| Step::Merge { from, to, key }),
        1 => at.clone().prop_map(|at| Step::Sync { at }),
        1 => at.clone().prop_map(|at| Step::Restart { at }),
        2 => (at.clone(), wall.clone()).prop_map(|(at, wall_ms)| Step::Crash { at, wall_ms }),
        1 => (at.clone(), wall.clone()).prop_map(|(at, wall_ms)| Step::Wipe { at, wall_ms }),
        1 => (at, key, wall).prop_map(|(at, key, wall_ms)| Step::Retake { at, key, wall_ms }),
    ]
}

/// A copy of one key: its number, its record and the writes that it has really seen.
#[derive(Clone, Default)]
struct Copy {
    number: CopyNumber,
    record: Record,
    seen: BTreeSet<Dot>,
}

struct Node {
    number: NodeNumber,
    hlc: Hlc,
    copies: Vec<Copy>,
    synced: Vec<Copy>,
}

impl Node {
    fn new(number: u32, wall_ms: u64) -> Self {
        let number = NodeNumber(number);
        let hlc = Hlc::above(Time(0));
        let mut node = Self {
            number,
            hlc,
            copies: vec![Copy::default(); KEYS],
            synced: Vec::new(),
        };
        node.renew(wall_ms);
        node.synced.clone_from(&node.copies);
        node
    }

    /// Mints a time as a node does: a lease is synced to disk before any time below it is issued.
    fn mint(&self, wall_ms: u64, floor: Time) -> Time {
        let now = Reading {
            wall: Time::from_unix_ms(wall_ms),
            uptime: std::time::Duration::ZERO,
        };
        loop {
            match self.hlc.mint(now, floor) {
                Ok(time) => return time,
                Err(LeaseNeeded(time)) => self.hlc.extend(Time(time.0 + 5)),
            }
        }
    }

    fn restart(&mut self) {
        self.hlc = Hlc::above(self.hlc.lease());
    }

    fn renew(&mut self, wall_ms: u64) {
        for key in 0..KEYS {
            self.copies[key].number = CopyNumber(self.mint(wall_ms, Time(0)).0);
        }
    }
}

struct World {
    nodes: Vec<Node>,
    members: u32,
    issued: BTreeMap<usize, BTreeSet<Dot>>,
    /// For each key, the join of all clocks that ever existed.
    ever: Vec<Clock>,
    /// Whether a copy gets a new number after a crash. The model must fail without it.
    renews: bool,
}

impl World {
    fn new(renews: bool) -> Self {
        let nodes = (0..NODES)
            .map(|at| Node::new(u32::try_from(at).unwrap(), 0))
            .collect();
        let members = u32::try_from(NODES).unwrap();
        Self {
            nodes,
            members,
            issued: BTreeMap::new(),
            ever: vec![Clock::new(); KEYS],
            renews,
        }
    }

    fn write(
        &mut self,
        at: usize,
        key: usize,
        wall_ms: u64,
        blind: bool,
    ) -> Result<(), TestCaseError> {
        let node = &mut self.nodes[at];
        let time = node.mint(wall_ms, node.copies[key].record.clock.greatest());
        let copy = &mut node.copies[key];
        let dot = Dot {
            time,
            actor: Actor {
                node: node.number,
                copy: copy.number,
            },
        };
        prop_assert!(
            self.issued.entry(key).or_default().insert(dot),
            "{:?} was issued twice",
            dot
        );
        prop_assert!(
            !self.ever[key].covers(dot),
            "{:?} is covered before it exists",
            dot
        );
        let context = if blind {
            copy.record.clock.clone()
        } else {
            Clock::new()
        };
        copy.record = copy.record.put(&context, sibling_of(dot));
        copy.seen.insert(dot);
        self.ever[key].join(&copy.record.clock);
        Ok(())
    }

    fn step(&mut self, step: &Step) -> Result<(), TestCaseError> {
        match *step {
            Step::Write {
                at,
                key,
                wall_ms,
                blind,
            } => self.write(at, key, wall_ms, blind)?,
            Step::Merge { from, to, key } => {
                let sent = self.nodes[from].copies[key].clone();
                let copy = &mut self.nodes[to].copies[key];
                copy.record = copy.record.merge(&sent.record);
                copy.seen.extend(sent.seen);
            }
            Step::Sync { at } => self.nodes[at].synced = self.nodes[at].copies.clone(),
            Step::Restart { at } => {
                self.nodes[at].synced = self.nodes[at].copies.clone();
                self.nodes[at].restart();
            }
            Step::Crash { at, wall_ms } => {
                let node = &mut self.nodes[at];
                node.copies.clone_from(&node.synced);
                node.restart();
                if self.renews {
                    node.renew(wall_ms);
                    node.synced.clone_from(&node.copies);
                }
            }
            Step::Wipe { at, wall_ms } => {
                self.nodes[at] = Node::new(self.members, wall_ms);
                self.members += 1;
            }
            Step::Retake { at, key, wall_ms } => {
                let number = CopyNumber(self.nodes[at].mint(wall_ms, Time(0)).0);
                // Replacing a copy is one synced metadata write, so the old copy is gone at once.
                let copy = Copy {
                    number,
                    ..Copy::default()
                };
                self.nodes[at].synced[key] = copy.clone();
                self.nodes[at].copies[key] = copy;
            }
        }
        self.check()
    }

    fn check(&self) -> Result<(), TestCaseError> {
        for node in &self.nodes {
            for (key, copy) in node.copies.iter().enumerate() {
                for dot in self.issued.get(&key).into_iter().flatten() {
                    let sound = !copy.record.clock.covers(*dot) || copy.seen.contains(dot);
                    prop_assert!(sound, "node {} covers {:?} unseen", node.number, dot);
                }
            }
        }
        Ok(())
    }
}

proptest! {
    #[test]
    fn no_dot_is_issued_twice_and_none_is_covered_unseen(steps in prop::collection::vec(any_step(), 1..80)) {
        let mut world = World::new(true);
        for step in &steps {
            world.step(step)?;
        }
    }
}

/// Riak's bug kv679: if a copy keeps its number after losing writes, its next write covers the lost ones.
#[test]
fn the_model_sees_a_copy_that_keeps_its_number_after_forgetting() {
    let steps = [
        Step::Write {
            at: 0,
            key: 0,
            wall_ms: 1,
            blind: true,
        },
        Step::Merge {
            from: 0,
            to: 1,
            key: 0,
        },
        Step::Crash { at: 0, wall_ms: 1 },
        Step::Write {
            at: 0,
            key: 0,
            wall_ms: 1,
            blind: true,
        },
    ];
    let run = |renews| {
        steps.iter().try_for_each({
            let mut world = World::new(renews);
            move |step| world.step(step)
        })
    };
    assert!(run(false).is_err());
    assert!(run(true).is_ok());
}
