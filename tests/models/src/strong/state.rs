//! The state of a shard: its replicas, leaders and batches. Messages are not part of it. The
//! content of an update follows from the leader's batches, and it may arrive as long as these
//! exist.

use super::history::{History, OPS, Pair};

pub(crate) const NODES: usize = 5;
/// Maximum number of terms, and of batches in a term.
const TERMS: u8 = 4;
const LENGTH: u8 = 6;
const BATCHES: usize = 1 + (TERMS * LENGTH) as usize;

/// A set of nodes as bits.
pub(crate) type Set = u8;
/// The upper four bits are the epoch that last changed the owners; the lower ones are the number of
/// the election. 0 means no term.
pub(crate) type Term = u8;
/// Index in `State::batches`. 0 is the empty shard.
pub(crate) type Batch = u8;

pub(crate) fn count(set: Set) -> usize {
    usize::try_from(set.count_ones()).unwrap()
}

pub(crate) fn has(set: Set, node: usize) -> bool {
    set >> node & 1 == 1
}

/// The number of a node in fields where 0 means none.
pub(crate) fn numbered_node(node: usize) -> u8 {
    u8::try_from(node).unwrap() + 1
}

/// A batch: changes that replicas apply atomically.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub(crate) struct Changes {
    pub(crate) term: Term,
    /// The previous batch.
    pub(crate) before: Batch,
    /// The values of both keys after the batch.
    pub(crate) values: Pair,
    /// The request that created the batch, counted from 1. 0 if there is none.
    pub(crate) request: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub(crate) enum ReplicaState {
    #[default]
    Whole,
    /// The replica may lack the last batches that it acknowledged.
    Doubted,
    /// The replica may lack any batch.
    Incomplete,
}

/// The data of a replica.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub(crate) struct Data {
    /// The last batch.
    pub(crate) last: Batch,
    pub(crate) values: Pair,
    pub(crate) replica_state: ReplicaState,
    /// Set while the replica is partly updated: the batch whose value the first key has.
    pub(crate) partial: Option<Batch>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub(crate) struct Replica {
    /// The greatest term that the replica has promised to follow. Always on disk.
    pub(crate) promised: Term,
    /// The stage of the latest member removal that the node certainly knows.
    pub(crate) knows: u8,
    pub(crate) data: Data,
    /// The data that survives a power failure.
    pub(crate) disk: Data,
}

/// A leader or candidate.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub(crate) struct Leader {
    /// The term. 0 if the node is neither.
    pub(crate) term: Term,
    /// The stage whose owners elect it.
    pub(crate) stage: u8,
    pub(crate) elected: bool,
    pub(crate) votes: Set,
    /// The voters that may have lost batches.
    pub(crate) doubted: Set,
    /// The last batch of this term that each replica has acknowledged.
    pub(crate) acknowledged: [Batch; NODES],
    /// Whether commits wait for the holder of the lease.
    pub(crate) awaits_holder: bool,
    /// The last committed batch of this term. Only recorded if there are leases.
    pub(crate) committed: Batch,
}

/// A read lease, or the request for one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub(crate) struct Lease {
    /// The holder's node, counted from 1. 0 if there is no lease.
    pub(crate) holder: u8,
    pub(crate) term: Term,
    /// The leader's latest batch at its grant. 0 before that.
    pub(crate) batch: Batch,
    pub(crate) grants: Set,
    /// The grantors whose votes name the holder.
    pub(crate) remembered: Set,
}

/// A request that began at an owner.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub(crate) struct Sent {
    /// The owner, counted from 1. 0 if there is no such request.
    pub(crate) sender: u8,
    /// The term that the owner followed then.
    pub(crate) term: Term,
    pub(crate) is_executed: bool,
    /// The batch that an early answer depends on. 0 before that answer.
    pub(crate) until: Batch,
    pub(crate) found: Pair,
}

/// A request that a leader has executed but not answered yet.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub(crate) struct Waiting {
    /// The leader's node, counted from 1. 0 if no leader works on the request.
    pub(crate) leader: u8,
    pub(crate) found: Pair,
    /// The batch that must be committed before the answer.
    pub(crate) until: Batch,
    /// Whether a majority must also confirm the leader, and the nodes that have done so.
    pub(crate) reads: bool,
    pub(crate) confirmed: Set,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub(crate) struct State {
    pub(crate) replicas: [Replica; NODES],
    pub(crate) leaders: [Leader; NODES],
    pub(crate) batches: [Changes; BATCHES],
    pub(crate) waiting: [Waiting; OPS],
    pub(crate) history: History,
    /// Number of elections so far.
    pub(crate) elections: u8,
    pub(crate) damages: u8,
    pub(crate) power_losses: u8,
    pub(crate) repeats: u8,
    /// Retried requests whose first attempt may still arrive.
    pub(crate) late: u8,
    /// The current stage.
    pub(crate) stage: u8,
    /// Whether the members have agreed that the next owners can take over.
    pub(crate) agreed: bool,
    /// The owners that know of the move and had no batch when they learned of it.
    pub(crate) unused: Set,
    /// A batch of the first leader that has committed. Only recorded if the owners have learners.
    pub(crate) committed: Batch,
    pub(crate) sent: [Sent; OPS],
    pub(crate) lease: Lease,
    /// Number of leases so far.
    pub(crate) leases: u8,
    /// The latest batch that any leader has committed. Only recorded if there are leases.
    pub(crate) announced: Batch,
    /// Whether a holder or a sender has answered a request.
    pub(crate) has_shortcut: bool,
    /// Whether the answers so far are not linearizable.
    pub(crate) wrong: bool,
}

/// The number of a batch within its term, from 1.
pub(crate) fn number(batch: Batch) -> u8 {
    if batch == 0 {
        0
    } else {
        (batch - 1) % LENGTH + 1
    }
}

/// The batch of a term with this number.
pub(crate) fn numbered(term: Term, number: u8) -> Batch {
    assert!(number <= LENGTH, "the model is too small");
    ((term & 15) - 1) * LENGTH + number
}

impl State {
    pub(crate) fn batch(&self, batch: Batch) -> &Changes {
        &self.batches[usize::from(batch)]
    }

    /// The log position of a batch.
    pub(crate) fn position(&self, batch: Batch) -> (Term, Batch) {
        (self.batch(batch).term, batch)
    }

    /// The last batch that two logs share, given the last batch of each.
    pub(crate) fn common(&self, one: Batch, other: Batch) -> Batch {
        let (mut one, mut other) = (one, other);
        while one != other {
            if self.position(one) > self.position(other) {
                one = self.batch(one).before;
            } else {
                other = self.batch(other).before;
            }
        }
        one
    }

    /// The batches after `since` up to `last`, latest first.
    pub(crate) fn between(&self, since: Batch, last: Batch) -> impl Iterator<Item = Batch> + '_ {
        let next = |batch: &Batch| Some(self.batch(*batch).before);
        std::iter::successors(Some(last), next)
            .take_while(move |batch| *batch != since && *batch != 0)
    }

    /// The keys that these batches changed.
    pub(crate) fn changed(&self, since: Batch, last: Batch) -> u8 {
        let change = |batch| {
            self.batch(batch)
                .values
                .changed(self.batch(self.batch(batch).before).values)
        };
        self.between(since, last)
            .map(change)
            .fold(0, |keys, more| keys | more)
    }

    /// The last batch of the leader of a term.
    pub(crate) fn newest(&self, term: Term) -> Batch {
        let mut all = (1..=LENGTH).rev().map(|number| numbered(term, number));
        let inherited = || {
            let mut leaders = (0..NODES).filter(|node| self.leaders[*node].elected);
            leaders
                .find(|node| self.leaders[*node].term == term)
                .map(|node| self.replicas[node].data.last)
        };
        all.find(|batch| self.batch(*batch).term == term)
            .or_else(inherited)
            .unwrap_or(0)
    }

    /// The terms in which a leader was elected, so that its messages may exist.
    pub(crate) fn begun(&self) -> impl Iterator<Item = Term> + '_ {
        (1..=TERMS).filter_map(|election| {
            let first = self.batch(numbered(election, 1)).term;
            let is_it = |leader: &&Leader| leader.elected && leader.term & 15 == election;
            if first != 0 {
                Some(first)
            } else {
                self.leaders.iter().find(is_it).map(|leader| leader.term)
            }
        })
    }

    /// Counts a node for all reads that wait at a leader.
    pub(crate) fn confirm_reads(&mut self, leader: usize, node: usize) {
        for waiting in &mut self.waiting {
            if waiting.reads && waiting.leader == numbered_node(leader) {
                waiting.confirmed |= 1 << node;
            }
        }
    }

    /// A node stops leading. Its clients receive no answers.
    pub(crate) fn depose(&mut self, node: usize) {
        self.leaders[node] = Leader::default();
        let of_it = self
            .waiting
            .iter_mut()
            .filter(|waiting| usize::from(waiting.leader) == node + 1);
        of_it.for_each(|waiting| *waiting = Waiting::default());
    }
}
