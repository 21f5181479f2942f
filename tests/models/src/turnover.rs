//! Model check of ephemeral members that come and go. Learners join and die at any time. Proven members close or
//! die one at a time, each after the copies were restored. The topology and both planners are the production code.
//! A live member copies whatever it has to, and every timeout can pass at any moment.

use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};
use std::time::Duration;

use ringkeep_base::{ClusterId, NodeNumber, PartitionId, Settings};
use ringkeep_membership::chain::TopologyChange;
use ringkeep_ring::moves::{Report, Reports};
use ringkeep_ring::turnover::{Turnover, TurnoverPlanner};
use ringkeep_ring::{
    BucketSettings, COPIES_MIN, Member, MovePlanner, Replicas, Topology, majority,
};
use stateright::{Checker, HasDiscoveries, Model, Property};

const MAJORITIES: &str = "two owners of each partition live, and so do most voters";
const LEARNERS: u32 = 2;

#[derive(Clone, PartialEq, Debug)]
struct State {
    topology: Topology,
    dead: BTreeSet<NodeNumber>,
    closing: Option<NodeNumber>,
    /// The members that may die at any time.
    untried: BTreeSet<NodeNumber>,
    /// How many full members may still close or die.
    failures: u32,
}

/// Leaves out the epochs, which only count the steps.
impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Topology {
            members,
            placement,
            target,
            moves,
            departing,
            voters,
            next_node,
            ..
        } = &self.topology;
        let members: Vec<_> = members
            .values()
            .map(|member| (member.number, member.is_learner))
            .collect();
        (
            members,
            &placement.lists,
            target.as_ref().map(|target| &target.lists),
            voters,
            next_node,
        )
            .hash(hasher);
        format!("{moves:?}{departing:?}").hash(hasher);
        (&self.dead, self.closing, &self.untried, self.failures).hash(hasher);
    }
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Action {
    Join,
    Die(NodeNumber),
    Close(NodeNumber),
    /// A process asks to join from the address of this member.
    Restart(NodeNumber),
    Leave,
    /// A step of the moves, in which this partition is too slow to finish.
    Advance(Option<PartitionId>),
    Promote(NodeNumber),
    EndSilence,
}

struct Deployment {
    founders: u32,
    failures: u32,
    /// The planted flaw: a learner counts at once.
    skips_probation: bool,
    settings: Settings,
}

fn member(number: u32) -> Member {
    Member {
        ephemeral: true,
        ..Member::named(format!("node{number}"))
    }
}

impl State {
    fn live(&self) -> Vec<NodeNumber> {
        self.topology
            .members
            .keys()
            .copied()
            .filter(|node| !self.dead.contains(node))
            .collect()
    }

    fn reports(&self) -> Reports {
        let topology = &self.topology;
        let all = || {
            topology
                .partition_ids()
                .map(|partition| (partition, topology.changed_at(partition)))
                .collect()
        };
        let report = |node| Report {
            epoch: topology.epoch,
            copied: all(),
            agreed: all(),
            dropped: all(),
            down: self.dead.clone(),
            missed: self
                .dead
                .iter()
                .map(|dead| (*dead, Duration::MAX))
                .collect(),
            closing: self.closing == Some(node),
            ..Report::default()
        };
        self.live()
            .into_iter()
            .map(|node| (node, report(node)))
            .collect()
    }

    fn live_owners_min(&self) -> usize {
        let live = |partition| {
            self.topology
                .holders(partition)
                .difference(&self.dead)
                .count()
        };
        self.topology.partition_ids().map(live).min().unwrap()
    }

    fn is_restored(&self) -> bool {
        let misses_proven = self
            .dead
            .iter()
            .any(|dead| !self.topology.learners().contains(*dead));
        self.live_owners_min() >= COPIES_MIN && self.closing.is_none() && !misses_proven
    }

    fn apply(&mut self, change: &TopologyChange) -> Option<()> {
        let next = change.apply(&self.topology).unwrap()?;
        self.topology = next.with_voters_up(&self.topology, &|node| !self.dead.contains(&node));
        self.topology.validate().unwrap();
        let is_member = |node: &NodeNumber| self.topology.members.contains_key(node);
        self.dead.retain(is_member);
        self.untried.retain(is_member);
        self.closing = self.closing.filter(is_member);
        Some(())
    }

    fn turn_over(&mut self, turnover: Turnover) -> Option<()> {
        self.untried
            .retain(|node| !turnover.promoted.contains(node));
        self.apply(&TopologyChange::Turnover(turnover))
    }

    /// The steps that the members take by themselves.
    fn own_actions(&self) -> Vec<Action> {
        let mut actions = vec![Action::Leave, Action::EndSilence, Action::Advance(None)];
        let learners = self
            .live()
            .into_iter()
            .filter(|node| self.topology.learners().contains(*node));
        actions.extend(learners.map(Action::Promote));
        actions
    }
}

impl Model for Deployment {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let bucket = BucketSettings::named("default", Replicas::Count(3));
        let members = (1..=self.founders).map(member).collect();
        let topology =
            Topology::found(ClusterId([1; 16]), [2; 16], 4, bucket, members, true).unwrap();
        vec![State {
            topology,
            dead: BTreeSet::new(),
            closing: None,
            untried: BTreeSet::new(),
            failures: self.failures,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend(state.own_actions());
        actions.push(Action::Advance(Some(PartitionId(0))));
        actions.extend(state.dead.iter().copied().map(Action::Restart));
        if state.topology.next_node <= self.founders + LEARNERS {
            actions.push(Action::Join);
        }
        // The death of such a member would be a second failure at the same time.
        let has_untried_owner = state
            .untried
            .iter()
            .any(|node| !state.topology.learners().contains(*node));
        for node in state.live() {
            if state.untried.contains(&node) || state.closing == Some(node) && !has_untried_owner {
                actions.push(Action::Die(node));
            } else if state.failures > 0 && state.is_restored() && !has_untried_owner {
                actions.extend([Action::Die(node), Action::Close(node)]);
            }
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        let reports = last.reports();
        let turnovers = TurnoverPlanner::new(&last.topology, &reports, &self.settings);
        let moves = MovePlanner::new(&last.topology, &reports);
        match action {
            Action::Join => {
                let number = NodeNumber(last.topology.next_node);
                state.apply(&TopologyChange::Join(member(number.0)))?;
                if self.skips_probation {
                    state.turn_over(Turnover {
                        base: state.topology.epoch,
                        promoted: [number].into(),
                        removed: None,
                        leaving: None,
                    })?;
                }
                state.untried.insert(number);
            }
            Action::Die(node) => {
                let was_closing = state.closing.take_if(|closing| *closing == node).is_some();
                state.failures -= u32::from(!was_closing && !last.untried.contains(&node));
                state.dead.insert(node);
            }
            Action::Close(node) => {
                state.failures -= 1;
                state.closing = Some(node);
            }
            Action::Leave => {
                let id = last.topology.members[&last.closing?].id.clone();
                match turnovers.before_leave(last.closing?) {
                    // These learners may still die.
                    Some(turnover) => state.apply(&TopologyChange::Turnover(turnover))?,
                    None => state.apply(&TopologyChange::Leave(id))?,
                }
            }
            Action::Advance(slow) => {
                let mut step = moves.advance();
                step.finish.retain(|partition| Some(*partition) != slow);
                step.abandon = moves.unservable();
                state.apply(&TopologyChange::Advance(step))?;
            }
            Action::Promote(node) => {
                let is_ready = last.is_restored() && moves.pending(node) == 0;
                state.turn_over(turnovers.after_probation(node, is_ready)?)?;
            }
            Action::EndSilence => state.turn_over(turnovers.after_silence()?)?,
            Action::Restart(node) => state.turn_over(turnovers.after_restart(node)?)?,
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(MAJORITIES, |_, state: &State| {
                let voters = &state.topology.voters;
                let live = voters
                    .iter()
                    .filter(|voter| !state.dead.contains(voter))
                    .count();
                state.live_owners_min() >= majority(COPIES_MIN) && live >= majority(voters.len())
            }),
            Property::always(
                "no learner owns or votes",
                |_, State { topology, .. }: &State| {
                    let owners = topology
                        .partition_ids()
                        .flat_map(|partition| topology.holders(partition));
                    !owners
                        .chain(topology.voters.clone())
                        .any(|node| topology.learners().contains(node))
                },
            ),
            Property::always(
                "three live members go on until all is restored",
                |model: &Self, state: &State| {
                    let is_settled = state.is_restored() && !state.topology.move_plan().is_moving();
                    let goes_on = || {
                        state
                            .own_actions()
                            .into_iter()
                            .any(|action| model.next_state(state, action).is_some())
                    };
                    state.live().len() < COPIES_MIN || is_settled || goes_on()
                },
            ),
            Property::always(
                "only a learner keeps a member out of the target",
                |_, State { topology, .. }: &State| {
                    let goal = topology.target.as_ref().unwrap_or(&topology.placement);
                    let is_listed = |member: &&Member| {
                        goal.lists
                            .values()
                            .flatten()
                            .flatten()
                            .any(|node| *node == member.number)
                    };
                    let staying = topology.membership().staying_members();
                    staying.iter().all(is_listed) || staying.iter().any(|member| member.is_learner)
                },
            ),
            Property::sometimes(
                "the cluster recovers from all failures",
                |_, state: &State| state.failures == 0 && state.is_restored(),
            ),
        ]
    }
}

fn check(founders: u32, failures: u32) {
    let model = Deployment {
        founders,
        failures,
        skips_probation: false,
        settings: Settings::default(),
    };
    let checker = model.checker().spawn_bfs().join();
    checker.assert_properties();
    assert!(checker.is_done(), "the model check must visit all states");
}

#[test]
fn dying_learners_and_one_failure_cost_no_majority() {
    check(3, 1);
}

#[test]
#[ignore = "takes minutes"]
fn dying_learners_and_two_failures_cost_no_majority() {
    check(3, 2);
    check(4, 1);
}

#[test]
fn learners_without_a_probation_take_a_majority_with_them() {
    let model = Deployment {
        founders: 3,
        failures: 0,
        skips_probation: true,
        settings: Settings::default(),
    };
    let checker = model
        .checker()
        .finish_when(HasDiscoveries::AnyOf([MAJORITIES].into()));
    assert!(checker.spawn_bfs().join().discovery(MAJORITIES).is_some());
}
