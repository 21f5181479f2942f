//! Model check of the chain of epochs while the voters change. Two members propose the second epoch, each
//! with different voters for the third; then two members propose the third. Messages are lost, delayed or
//! reordered. Every epoch has exactly one topology. Planted flaws prove that the check can fail.

use bytes::Bytes;
use ringkeep_base::{ClusterId, Epoch, NodeNumber};
use ringkeep_membership::chain::{Chain, Decree, TopologyChange, admit};
use ringkeep_membership::consensus::{Ballot, Promise, Proposer, Step};
use ringkeep_ring::{BucketSettings, Member, Replicas, Topology};
use stateright::{Checker, HasDiscoveries, Model, Property};

/// Number of members. The first three are the initial voters.
const NODES: usize = 4;
/// The node behind each attempt. The first two propose the second epoch, the others the third. None of them
/// leaves.
const PROPOSERS: [usize; 4] = [2, 3, 2, 3];

/// A deliberate bug in the protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Flaw {
    /// No bug.
    None,
    /// One proposer asks the initial voters instead of the current ones, and they vote.
    FormerVotersCount,
    /// Members vote on an epoch without knowing the previous one.
    VotesAhead,
}

#[derive(Debug)]
struct World {
    flaw: Flaw,
    /// Every reachable topology, the initial one first. Votes refer to them by index.
    topologies: Vec<Topology>,
    /// The topology that each attempt proposes after each topology, if any.
    proposals: Vec<[Option<u8>; PROPOSERS.len()]>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Attempt {
    decree: Epoch,
    under: u8,
    proposer: Proposer,
    /// The value sent to the voters once a majority has promised.
    value: Option<Bytes>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct State {
    /// Each member's confirmed topology and its Paxos state, both on disk.
    knows: [u8; NODES],
    votes: [Bytes; NODES],
    attempts: [Option<Attempt>; PROPOSERS.len()],
    /// Bit set of the decided topologies.
    decided: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Action {
    Begin(usize),
    /// Asks a voter for a promise. `heard` is false if the answer is lost.
    Prepare {
        attempt: usize,
        voter: usize,
        heard: bool,
    },
    /// Asks a voter to accept. A late answer needs no case of its own: it equals a decision that nobody has
    /// learned yet.
    Accept {
        attempt: usize,
        voter: usize,
    },
    /// A member learns of a decided topology.
    Learn(usize, u8),
}

fn member(index: usize) -> Member {
    Member::named(format!("node{index}"))
}

fn number(node: usize) -> NodeNumber {
    NodeNumber(u32::try_from(node).unwrap() + 1)
}

impl World {
    fn new(flaw: Flaw) -> Self {
        let bucket = |name: &str| BucketSettings::eventual(name, Replicas::Count(3));
        let members = (0..NODES).map(member).collect();
        let first = Topology::found(
            ClusterId([1; 16]),
            [2; 16],
            1,
            bucket("default"),
            members,
            true,
        )
        .unwrap();
        let changes = [
            TopologyChange::Leave("node0".to_owned()),
            TopologyChange::Leave("node1".to_owned()),
            TopologyChange::CreateBucket(bucket("one")),
            TopologyChange::CreateBucket(bucket("other")),
        ];
        let mut world = Self {
            flaw,
            topologies: vec![first],
            proposals: Vec::new(),
        };
        while let Some(topology) = world.topologies.get(world.proposals.len()).cloned() {
            let mut proposals = [None; PROPOSERS.len()];
            for (at, change) in changes.iter().enumerate() {
                if u64::try_from(at / 2).unwrap() + 1 == topology.epoch.number {
                    proposals[at] = Some(u8::try_from(world.topologies.len()).unwrap());
                    world
                        .topologies
                        .push(change.apply(&topology).unwrap().unwrap());
                }
            }
            world.proposals.push(proposals);
        }
        let voters = |at: usize| {
            world.topologies[at]
                .voters
                .iter()
                .map(|voter| voter.0)
                .collect::<Vec<_>>()
        };
        assert_eq!(
            [voters(0), voters(1), voters(2)],
            [[1, 2, 3], [2, 3, 4], [1, 3, 4]]
        );
        world
    }

    fn known(&self, state: &State, node: usize) -> &Topology {
        &self.topologies[usize::from(state.knows[node])]
    }

    fn voters(&self, attempt: usize, under: u8) -> &[NodeNumber] {
        let under = if self.flaw == Flaw::FormerVotersCount && attempt == 2 {
            0
        } else {
            under
        };
        &self.topologies[usize::from(under)].voters
    }

    /// Lets a voter answer if it may, and stores its new Paxos state.
    fn vote<T>(
        &self,
        state: &mut State,
        voter: usize,
        decree: Epoch,
        vote: impl FnOnce(&mut Chain, Decree) -> T,
    ) -> Option<T> {
        let topology = self.known(state, voter);
        let decree = Decree {
            cluster: topology.cluster,
            epoch: decree,
        };
        let admitted = admit(decree, Some(topology), Some(number(voter)), None).is_ok();
        let flawed = match self.flaw {
            Flaw::None => false,
            Flaw::FormerVotersCount => decree.epoch.number == topology.epoch.number + 1,
            Flaw::VotesAhead => decree.epoch > topology.epoch,
        };
        if !admitted && !flawed {
            return None;
        }
        let stored = &state.votes[voter];
        let mut chain = if stored.is_empty() {
            Chain::default()
        } else {
            Chain::decode(stored).unwrap()
        };
        let answer = vote(&mut chain, decree);
        state.votes[voter] = chain.acceptor_entry();
        Some(answer)
    }

    fn begin(&self, state: &mut State, at: usize) {
        let node = PROPOSERS[at];
        let under = state.knows[node];
        let Some(proposal) = self.proposals[usize::from(under)][at] else {
            return;
        };
        let decree = self.topologies[usize::from(proposal)].epoch;
        let ballot = Ballot {
            round: decree.number,
            node: number(node),
        };
        let value = Bytes::from(vec![proposal]);
        let proposer = Proposer::new(ballot, self.voters(at, under).len(), value);
        state.attempts[at] = Some(Attempt {
            decree,
            under,
            proposer,
            value: None,
        });
    }

    /// Keeps the state space small by dropping state without further effect: votes on an epoch by members
    /// that know it, and attempts at an epoch that a majority of its voters knows.
    fn forget(&self, state: &mut State) {
        let knows = |node: usize, epoch: Epoch| self.known(state, node).epoch >= epoch;
        let done = |attempt: &Attempt| {
            let voters = &self.topologies[usize::from(attempt.under)].voters;
            let there = (0..NODES).filter(|node| voters.contains(&number(*node)));
            there.filter(|node| knows(*node, attempt.decree)).count() > voters.len() / 2
        };
        let over: Vec<bool> = state
            .attempts
            .iter()
            .map(|attempt| attempt.as_ref().is_some_and(done))
            .collect();
        let second = Epoch { era: 0, number: 2 };
        let moot: Vec<bool> = (0..NODES).map(|node| knows(node, second)).collect();
        for (attempt, _) in state
            .attempts
            .iter_mut()
            .zip(over)
            .filter(|(_, over)| *over)
        {
            *attempt = None;
        }
        for (votes, _) in state.votes.iter_mut().zip(moot).filter(|(_, moot)| *moot) {
            // An encoded vote starts with the cluster id and the era; the epoch number follows.
            if votes.get(20..28) == Some(&second.number.to_be_bytes()) {
                *votes = Bytes::new();
            }
        }
    }

    fn take(state: &mut State, at: usize, step: Step) {
        match step {
            Step::Accept(value) => {
                if let Some(attempt) = &mut state.attempts[at] {
                    // Which voters promised no longer matters. This makes such attempts equal and saves
                    // states.
                    let ballot = attempt.proposer.ballot();
                    let mut proposer = Proposer::new(ballot, 3, value.clone());
                    for voter in 0..2 {
                        let _step = proposer.take_promise(
                            number(voter),
                            Promise {
                                promised: ballot,
                                accepted: None,
                            },
                        );
                    }
                    (attempt.proposer, attempt.value) = (proposer, Some(value));
                }
            }
            Step::Decided(value) => state.decided |= 1 << value[0],
            Step::Wait | Step::Outbid(_) => {}
        }
    }
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let votes = std::array::from_fn(|_| Bytes::new());
        vec![State {
            knows: [0; NODES],
            votes,
            attempts: [const { None }; PROPOSERS.len()],
            decided: 0,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (at, attempt) in state.attempts.iter().enumerate() {
            let Some(attempt) = attempt else {
                actions.push(Action::Begin(at));
                continue;
            };
            for voter in
                (0..NODES).filter(|node| self.voters(at, attempt.under).contains(&number(*node)))
            {
                match attempt.value {
                    None => actions.extend([true, false].map(|heard| Action::Prepare {
                        attempt: at,
                        voter,
                        heard,
                    })),
                    Some(_) => actions.push(Action::Accept { attempt: at, voter }),
                }
            }
        }
        // Only the second epoch is worth learning: members that know the third have nothing left to do.
        for decided in (1..=2).filter(|topology| state.decided >> topology & 1 == 1) {
            actions.extend((0..NODES).map(|node| Action::Learn(node, decided)));
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        match action {
            Action::Begin(at) => self.begin(&mut state, at),
            Action::Learn(node, topology) => {
                if self.topologies[usize::from(topology)].epoch > self.known(last, node).epoch {
                    state.knows[node] = topology;
                }
            }
            Action::Prepare {
                attempt: at,
                voter,
                heard,
            } => {
                let Attempt {
                    decree, proposer, ..
                } = last.attempts[at].as_ref()?;
                let ballot = proposer.ballot();
                let promise = self.vote(&mut state, voter, *decree, |chain, decree| {
                    chain.prepare(decree, ballot)
                })?;
                if heard {
                    let step = state.attempts[at]
                        .as_mut()?
                        .proposer
                        .take_promise(number(voter), promise);
                    Self::take(&mut state, at, step);
                }
            }
            Action::Accept { attempt: at, voter } => {
                let Attempt {
                    decree,
                    proposer,
                    value,
                    ..
                } = last.attempts[at].as_ref()?;
                let ballot = proposer.ballot();
                let value = value.clone()?;
                let accept = |chain: &mut Chain, decree| chain.accept(decree, ballot, value);
                let promised = self.vote(&mut state, voter, *decree, accept)?;
                let step = state.attempts[at]
                    .as_mut()?
                    .proposer
                    .take_accepted(number(voter), promised);
                Self::take(&mut state, at, step);
            }
        }
        if self.flaw == Flaw::None {
            self.forget(&mut state);
        }
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(
                "every epoch has one topology",
                |world: &Self, state: &State| {
                    let decided = world
                        .topologies
                        .iter()
                        .enumerate()
                        .filter(|(at, _)| state.decided >> at & 1 == 1);
                    let epochs: Vec<Epoch> = decided.map(|(_, topology)| topology.epoch).collect();
                    epochs.windows(2).all(|pair| pair[0] != pair[1])
                },
            ),
            Property::sometimes(
                "the voters of the second epoch decide the third",
                |world: &Self, state: &State| {
                    let third = |at: usize| world.topologies[at].epoch.number == 3;
                    (0..world.topologies.len()).any(|at| third(at) && state.decided >> at & 1 == 1)
                },
            ),
        ]
    }
}

#[test]
fn every_epoch_has_one_topology_also_where_the_voters_change() {
    let checker = World::new(Flaw::None).checker().spawn_bfs().join();
    println!("{} states", checker.unique_state_count());
    checker.assert_properties();
    assert!(checker.is_done(), "the model check must visit all states");
}

fn is_seen(flaw: Flaw) {
    let checker = World::new(flaw)
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    assert!(
        checker.discovery("every epoch has one topology").is_some(),
        "the checker did not find {flaw:?}"
    );
}

#[test]
fn planted_flaws_are_seen() {
    [Flaw::FormerVotersCount, Flaw::VotesAhead]
        .into_iter()
        .for_each(is_seen);
}
