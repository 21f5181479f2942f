//! Asks `ringkeep_strong::consensus`. The state of the model is compact, so this builds the shipped types from it.

use std::cell::RefCell;
use std::time::Duration;

use ringkeep_base::ids::{BucketId, Epoch, NodeNumber, PartitionId, Time};
use ringkeep_ring::preference::Nodes;
use ringkeep_ring::shard::{self, Position, ShardId};
use ringkeep_strong::consensus::{Leading, Message, Standing};
use ringkeep_wire::strong::{Ballot, LeaseHolder, Sender};
use rustc_hash::FxHashMap;

use super::Flaw;
use super::state::{Batch, Leader, NODES, ReplicaState, Set, State, Term, has, numbered_node};
use super::world::World;

/// The version of the batch about which a leader is asked.
const VERSION: Time = Time(1);

/// The sets of owners and the holder of a lease, as a leader knows them.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Leadership {
    node: u8,
    present: Set,
    next: Set,
    learning: bool,
    /// 0 if commits wait for no holder.
    holder: u8,
}

/// A query of the model to a leader.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Question {
    /// Is a batch committed that these nodes have stored?
    Commits(Set),
    /// May it answer a read that these nodes have confirmed?
    Confirms(Set),
    /// May it answer a read at once? `follows` says whether its sender has named the leader's term.
    TrustsSender { sender: u8, follows: bool },
    /// May it answer a write before the commit? `is_stored` is about its own disk.
    AnswersEarly { sender: u8, is_stored: bool },
}

thread_local! {
    /// A search asks the same few questions millions of times.
    static ANSWERS: RefCell<FxHashMap<(Leadership, Question), bool>> = RefCell::default();
}

impl World {
    /// Asks the leader on this node.
    pub(super) fn ask(
        &self,
        state: &State,
        node: usize,
        leader: &Leader,
        question: Question,
    ) -> bool {
        let stage = self.stage(leader.stage);
        let leadership = Leadership {
            node: numbered_node(node),
            present: stage.remaining(),
            next: if self.flaw == Flaw::OneSetCommits {
                0
            } else {
                stage.next & !stage.removed
            },
            learning: stage.learning,
            holder: if leader.awaits_holder {
                state.lease.holder
            } else {
                0
            },
        };
        ANSWERS.with_borrow_mut(|answers| {
            *answers
                .entry((leadership, question))
                .or_insert_with(|| leadership.answer(question))
        })
    }
}

impl Leadership {
    fn term(self) -> shard::Term {
        shard::Term {
            epoch: Epoch::default(),
            round: if self.learning {
                1
            } else {
                shard::Term::JOINT_ROUND
            },
            leader: NodeNumber(self.node.into()),
        }
    }

    /// A leader that has heard that these nodes have stored its batch.
    fn leading(self, stored: Set) -> Leading {
        let term = self.term();
        let sets = [self.present, self.next]
            .into_iter()
            .filter(|set| *set != 0)
            .map(nodes)
            .collect();
        let mut leading = Leading::new(term, VERSION, Position::default(), sets, 0);
        if self.holder != 0 {
            let holder = LeaseHolder {
                node: NodeNumber(self.holder.into()),
                process: 0,
                left_ms: 1_000,
            };
            leading.inherit_leases(vec![holder], Duration::ZERO);
        }
        for node in nodes(stored) {
            leading.step(if node == term.leader {
                Message::Stored(VERSION)
            } else {
                Message::Followed(
                    node,
                    Position {
                        term,
                        version: VERSION,
                    },
                    0,
                )
            });
        }
        leading
    }

    fn answer(self, question: Question) -> bool {
        let sender_in = |term, node: u8| Sender {
            node: NodeNumber(node.into()),
            term,
            takes_update: false,
            stored: Time(0),
        };
        match question {
            Question::Commits(stored) => self.leading(stored).is_settled(VERSION),
            Question::Confirms(confirmed) => {
                let mut leading = self.leading(0);
                leading.step(Message::Read(None));
                for node in nodes(confirmed) {
                    leading.step(Message::Confirmed(node, leading.read_index()));
                }
                leading.is_settled(Time(0))
            }
            Question::TrustsSender { sender, follows } => {
                let term = if follows {
                    self.term()
                } else {
                    shard::Term::default()
                };
                let mut leading = self.leading(0);
                leading.step(Message::Read(Some(sender_in(term, sender))));
                leading.is_settled(Time(0))
            }
            Question::AnswersEarly { sender, is_stored } => {
                let stored = Set::from(is_stored) << (self.node - 1);
                self.leading(stored)
                    .lacks_only(sender_in(self.term(), sender), VERSION)
            }
        }
    }
}

fn nodes(set: Set) -> Nodes {
    (0..NODES)
        .filter(|node| has(set, *node))
        .map(|node| NodeNumber(numbered_node(node).into()))
        .collect()
}

/// A shipped term with the same order.
pub(super) fn term(term: Term) -> shard::Term {
    shard::Term {
        round: term.into(),
        ..shard::Term::default()
    }
}

pub(super) fn position((own_term, batch): (Term, Batch)) -> Position {
    Position {
        term: term(own_term),
        version: Time(batch.into()),
    }
}

impl State {
    pub(super) fn standing(&self, node: usize) -> Standing {
        let replica = &self.replicas[node];
        Standing {
            current_term: term(replica.promised),
            position: position(self.position(replica.data.last)),
            replica_state: match replica.data.replica_state {
                ReplicaState::Whole => shard::ReplicaState::Whole,
                ReplicaState::Doubted => shard::ReplicaState::Doubted,
                ReplicaState::Incomplete => shard::ReplicaState::Incomplete,
            },
            is_partial: replica.data.partial.is_some(),
        }
    }

    pub(super) fn ballot(&self, candidate: usize) -> Ballot {
        Ballot {
            epoch: Epoch::default(),
            shard: ShardId {
                partition: PartitionId(0),
                bucket: BucketId(0),
            },
            term: term(self.leaders[candidate].term),
            position: self.standing(candidate).position,
            trial: false,
        }
    }
}
