//! Model check of a founding under one name. Nodes start and die at any time, and the name lists those that run.
//! Any of them may look it up and propose, with all addresses as its quorum. Acceptors and proposers are the
//! production code. No second cluster is created while a founder of the first one lives.
//! A node does not remember its vote for a cluster of which it is no founder.
//! An address that is passed over refuses connections, so it is one of the nodes that do not run.

use bytes::Bytes;
use ringkeep_base::NodeNumber;
use ringkeep_membership::consensus::{Acceptor, Ballot, Proposer, Step};
use stateright::{Checker, HasDiscoveries, Model, Property};

const NODES: usize = 3;
const ONE_CLUSTER: &str = "no second cluster is created while a founder of the first one lives";

/// A set of nodes as bits.
type Set = u8;

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Attempt {
    proposer: Proposer,
    /// The nodes that the name listed, and those of them that have not answered in this phase.
    listed: Set,
    open: Set,
    accepting: Option<Bytes>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
struct State {
    started: Set,
    running: Set,
    acceptors: [Acceptor; NODES],
    attempts: [Option<Attempt>; NODES],
    proposed: Set,
    /// The last cluster, and those of its founders that agreed to it.
    cluster: Option<(Bytes, Set)>,
    is_split: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Action {
    Start(usize),
    Die(usize),
    Propose(usize),
    /// The second node answers the first.
    Answer(usize, usize),
}

struct Founding {
    /// The planted flaw: a majority of the addresses is enough.
    by_majority: bool,
}

fn number(node: usize) -> NodeNumber {
    NodeNumber(u32::try_from(node).unwrap() + 1)
}

/// A value consists of its founders and its proposer.
fn founders(cluster: &Bytes) -> Set {
    cluster[0]
}

fn answer(state: &mut State, node: usize, from: usize) -> Option<()> {
    let attempt = state.attempts[node]
        .as_mut()
        .filter(|attempt| attempt.open & state.running & 1 << from != 0)?;
    attempt.open &= !(1 << from);
    let acceptor = &mut state.acceptors[from];
    let ballot = attempt.proposer.ballot();
    let step = match attempt.accepting.clone() {
        None => attempt
            .proposer
            .take_promise(number(from), acceptor.prepare(ballot)),
        Some(value) if founders(&value) & 1 << from == 0 => attempt
            .proposer
            .take_accepted(number(from), acceptor.prepare(ballot).promised),
        Some(value) => attempt
            .proposer
            .take_accepted(number(from), acceptor.accept(ballot, value)),
    };
    match step {
        Step::Wait => return Some(()),
        Step::Accept(value) => {
            (attempt.accepting, attempt.open) = (Some(value), attempt.listed);
            return Some(());
        }
        Step::Outbid(_) => {}
        Step::Decided(value) => {
            let voters = founders(&value) & attempt.listed;
            let before = state.cluster.replace((value.clone(), voters));
            state.is_split |=
                before.is_some_and(|(other, voters)| other != value && voters & state.running != 0);
        }
    }
    state.attempts[node] = None;
    Some(())
}

impl Model for Founding {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for node in 0..NODES {
            if state.started & 1 << node == 0 {
                actions.push(Action::Start(node));
            } else if state.running & 1 << node != 0 {
                actions.push(Action::Die(node));
                actions.extend((state.proposed & 1 << node == 0).then_some(Action::Propose(node)));
                actions.extend((0..NODES).map(|from| Action::Answer(node, from)));
            }
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        match action {
            Action::Start(node) => {
                (state.started, state.running) =
                    (last.started | 1 << node, last.running | 1 << node);
            }
            Action::Die(node) => {
                state.running &= !(1 << node);
                (state.attempts[node], state.acceptors[node]) = Default::default();
            }
            Action::Propose(node) => {
                let listed = last.running;
                let count = last.running.count_ones() as usize;
                let quorum = if self.by_majority {
                    count / 2 + 1
                } else {
                    count
                };
                let value = Bytes::from(vec![listed, u8::try_from(node).unwrap()]);
                let proposer = Proposer::needing(
                    Ballot {
                        round: 1,
                        node: number(node),
                    },
                    quorum,
                    value,
                );
                state.attempts[node] = Some(Attempt {
                    proposer,
                    listed,
                    open: listed,
                    accepting: None,
                });
                state.proposed |= 1 << node;
            }
            Action::Answer(node, from) => answer(&mut state, node, from)?,
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_CLUSTER, |_, state: &State| !state.is_split),
            Property::sometimes("all create a cluster", |_, state: &State| {
                state
                    .cluster
                    .as_ref()
                    .is_some_and(|(_, voters)| voters.count_ones() as usize == NODES)
            }),
        ]
    }
}

#[test]
fn all_addresses_together_create_one_cluster() {
    let checker = Founding { by_majority: false }.checker().spawn_bfs().join();
    checker.assert_properties();
    assert!(checker.is_done(), "the model check must visit all states");
}

#[test]
fn a_majority_of_the_addresses_can_create_a_second_cluster() {
    let checker = Founding { by_majority: true }
        .checker()
        .finish_when(HasDiscoveries::AnyFailures);
    assert!(checker.spawn_bfs().join().discovery(ONE_CLUSTER).is_some());
}
