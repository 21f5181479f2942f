//! Gossip: in each round a node sends digests to a few members, and both sides exchange the states that the
//! other lacks. After Scuttlebutt (van Renesse et al., "Efficient Reconciliation and Flow Control for
//! Anti-Entropy Protocols", 2008). News goes first, so the size of a message grows only with the logarithm of
//! the cluster. Sans-I/O: messages are plain values.

use std::collections::BTreeSet;

use tokio::time::Instant;

use super::fanout::digests_max;
use super::members::{Members, Refused};
use super::state::{Digest, GossipState};
use ringkeep_base::ids::NodeNumber;

/// How often a node repeats news, per doubling of the cluster size. It reaches everybody almost certainly.
const TELLS_PER_DOUBLING: usize = 3;
/// The most states of unheard members that one message asks for.
const UNHEARD_MAX: usize = 32;
/// The start number in a digest that asks for the state of an unheard member. Real ones are higher.
const UNHEARD_START: u64 = 0;

/// The first message of an exchange.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Syn {
    /// The sender's own state.
    pub own: GossipState,
    /// Digests of some other members.
    pub digests: Vec<Digest>,
}

/// The reply to a `Syn`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ack {
    /// The replying node's own state.
    pub own: GossipState,
    /// States that the sender of the `Syn` lacks.
    pub states: Vec<GossipState>,
    /// Members whose states are newer at the sender of the `Syn`.
    pub wanted: Vec<NodeNumber>,
    /// Digests of some other members.
    pub digests: Vec<Digest>,
}

/// The binary logarithm of the cluster size, rounded up.
fn doublings(members: usize) -> usize {
    usize::try_from(members.max(2).next_power_of_two().ilog2()).unwrap_or(1)
}

impl Members {
    /// Creates the first message of an exchange. `random` returns a number below its argument.
    pub fn syn(&mut self, random: impl FnMut(u64) -> u64) -> Syn {
        Syn {
            own: self.own.clone(),
            digests: self.sample(random),
        }
    }

    /// Answers a `Syn`. Invalid entries go to `refuse` and change nothing.
    pub fn ack(
        &mut self,
        syn: Syn,
        now: Instant,
        random: impl FnMut(u64) -> u64,
        refuse: &mut impl FnMut(NodeNumber, Refused),
    ) -> Ack {
        let from = syn.own.number;
        let (states, wanted) = self.compare(&syn.digests, from, now, refuse);
        if let Err(refused) = self.hear(syn.own, now) {
            refuse(from, refused);
        }
        let mut digests = self.sample(random);
        digests.retain(|digest| digest.number != from);
        Ack {
            own: self.own.clone(),
            states,
            wanted,
            digests,
        }
    }

    /// Handles an `Ack`. Returns the states that the replying node lacks.
    pub fn take_ack(
        &mut self,
        ack: Ack,
        now: Instant,
        refuse: &mut impl FnMut(NodeNumber, Refused),
    ) -> Vec<GossipState> {
        let from = ack.own.number;
        let (mut states, _) = self.compare(&ack.digests, from, now, refuse);
        if let Err(refused) = self.hear(ack.own, now) {
            refuse(from, refused);
        }
        self.take_states(ack.states, now, refuse);
        let included: BTreeSet<_> = states.iter().map(|state| state.number).collect();
        let wanted: BTreeSet<_> = ack.wanted.into_iter().collect();
        states.extend(
            wanted
                .difference(&included)
                .filter_map(|node| self.state(*node).cloned()),
        );
        states
    }

    /// Handles states of other members.
    pub fn take_states(
        &mut self,
        states: Vec<GossipState>,
        now: Instant,
        refuse: &mut impl FnMut(NodeNumber, Refused),
    ) {
        for state in states {
            let number = state.number;
            if number != self.own.number
                && let Err(refused) = self.hear_of(state, now)
            {
                refuse(number, refused);
            }
        }
    }

    /// Returns the states that the sender of these digests lacks, and the members of which it has newer ones.
    fn compare(
        &mut self,
        digests: &[Digest],
        from: NodeNumber,
        now: Instant,
        refuse: &mut impl FnMut(NodeNumber, Refused),
    ) -> (Vec<GossipState>, Vec<NodeNumber>) {
        let mut states = Vec::new();
        let mut wanted = Vec::new();
        let mut named = BTreeSet::new();
        for digest in digests {
            if digest.number == self.own.number
                || digest.number == from
                || !named.insert(digest.number)
            {
                continue;
            }
            if digest.start == UNHEARD_START {
                if let Some(state) = self.state(digest.number) {
                    states.push(state.clone());
                }
                continue;
            }
            if let Err(refused) = self.hear_digest(*digest, now) {
                refuse(digest.number, refused);
                continue;
            }
            let theirs = (digest.start, digest.version);
            match self.state(digest.number) {
                Some(ours) if (ours.start, ours.version) > theirs => states.push(ours.clone()),
                Some(ours) if (ours.start, ours.version) == theirs => {}
                _ => wanted.push(digest.number),
            }
        }
        (states, wanted)
    }

    /// Returns digests of some members: first those with news, then others from a random position. Empty digests
    /// ask for the states of unheard members.
    fn sample(&mut self, mut random: impl FnMut(u64) -> u64) -> Vec<Digest> {
        let members = self.entries.len() + 1;
        let room = digests_max(members);
        let doublings = doublings(members);
        // News gets at most one entry per doubling, so that heartbeats always have room.
        let news = self.take_news(doublings.min(room - 1), doublings * TELLS_PER_DOUBLING);
        let position = usize::try_from(random(self.numbers.len().max(1) as u64)).unwrap_or(0);
        let (before, after) = self.numbers.split_at_checked(position).unwrap_or_default();
        let others = after
            .iter()
            .chain(before)
            .filter(|node| !news.contains(node));
        let mut digests: Vec<_> = news
            .iter()
            .chain(others)
            .filter_map(|node| self.digest(*node))
            .take(room)
            .collect();
        let first = after.first().copied().unwrap_or_default();
        let unheard = self
            .unheard
            .range(first..)
            .chain(self.unheard.range(..first))
            .take(UNHEARD_MAX);
        digests.extend(unheard.map(|node| Digest {
            number: *node,
            start: UNHEARD_START,
            heartbeat: 0,
            version: 0,
        }));
        digests
    }

    /// Returns up to `count` members whose news was sent least often, and counts this message for each. News that
    /// has then been sent `sends_max` times is no longer spread.
    fn take_news(&mut self, count: usize, sends_max: usize) -> Vec<NodeNumber> {
        let sends_max = u32::try_from(sends_max).unwrap_or(u32::MAX);
        let least_sent: Vec<_> = self.news.to_spread.iter().take(count).copied().collect();
        let mut nodes = Vec::new();
        for (sent_before, node) in least_sent {
            self.news.to_spread.remove(&(sent_before, node));
            let sent_count = sent_before + 1;
            if sent_count < sends_max
                && let Some(entry) = self.entries.get_mut(&node)
            {
                entry.sent_count = sent_count;
                self.news.to_spread.insert((sent_count, node));
            }
            nodes.push(node);
        }
        nodes
    }

    fn digest(&self, node: NodeNumber) -> Option<Digest> {
        let entry = self.entries.get(&node)?;
        let state = entry.state.as_ref()?;
        // A state from an earlier start has no version in the current one.
        let version = if state.start == entry.start {
            state.version
        } else {
            0
        };
        Some(Digest {
            number: node,
            start: entry.start,
            heartbeat: entry.heartbeat,
            version,
        })
    }
}
