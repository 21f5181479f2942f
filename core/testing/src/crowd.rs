//! Simulates gossip among many members without a network. It uses the real gossip state, encodes
//! and counts every message, and drops messages by a rule. Fast enough for a thousand members or
//! a thousand loss patterns.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::time::Instant;

use ringkeep_base::CollectMap;
use ringkeep_base::ids::{ClusterId, Epoch, NodeNumber, Time};
use ringkeep_base::versions::RELEASE;
use ringkeep_membership::gossip::{Ack, Syn};
use ringkeep_membership::{Evidence, GossipState, MemberState, Members, Timing};
use ringkeep_wire::control::{self, Kind};

/// Time between gossip rounds, as in the default settings.
pub const INTERVAL: Duration = Duration::from_millis(500);

/// The state of a member's process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Condition {
    /// It runs.
    Well,
    /// The process is gone. Connections to it are refused.
    Dead,
    /// The process is paused. Requests to it time out.
    Paused,
}

/// Decides whether a message is lost, from its sender, its receiver and a random number.
pub type Loss = Box<dyn FnMut(NodeNumber, NodeNumber, u64) -> bool>;

/// A simulated cluster.
pub struct Crowd {
    members: BTreeMap<NodeNumber, Members>,
    conditions: BTreeMap<NodeNumber, Condition>,
    random: SmallRng,
    loss: Loss,
    now: Instant,
    bytes: u64,
    refused: u64,
}

impl std::fmt::Debug for Crowd {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Crowd")
            .field("size", &self.members.len())
            .finish_non_exhaustive()
    }
}

impl Crowd {
    /// Creates members that know only each other's numbers.
    #[must_use]
    pub fn new(size: u32, seed: u64, now: Instant, loss: Loss) -> Self {
        let numbers = || (1..=size).map(NodeNumber);
        let member = |number: NodeNumber| {
            let own = GossipState {
                number,
                address: format!("10.0.{}.{}:7400", number.0 / 256, number.0 % 256),
                start: 1,
                heartbeat: 0,
                version: 1,
                epoch: Epoch { era: 0, number: 7 },
                load: 0,
                redis: String::new(),
                release: RELEASE.to_owned(),
                recovering: BTreeSet::new(),
                problems: Vec::new(),
                life: ringkeep_membership::LifeReport::default(),
                system_ms: 0,
                suspects: BTreeSet::new(),
                now: Time::from_unix_ms(1_700_000_000_000),
            };
            let mut members = Members::new(own, Timing { interval: INTERVAL });
            members.admit(Epoch::default(), numbers(), now);
            members
        };
        Self {
            members: numbers()
                .map(|number| (number, member(number)))
                .collect_map(),
            conditions: numbers()
                .map(|number| (number, Condition::Well))
                .collect_map(),
            random: SmallRng::seed_from_u64(seed),
            loss,
            now,
            bytes: 0,
            refused: 0,
        }
    }

    /// Changes the state of a member's process.
    pub fn set(&mut self, node: NodeNumber, condition: Condition) {
        self.conditions.insert(node, condition);
    }

    /// Changes which messages are lost.
    pub fn set_loss(&mut self, loss: Loss) {
        self.loss = loss;
    }

    /// Gives every member the state of all others, as in a cluster that has been stable for long.
    pub fn acquaint(&mut self) {
        let states: Vec<GossipState> = self
            .members
            .values()
            .map(|members| members.own().clone())
            .collect();
        for members in self.members.values_mut() {
            members.take_states(states.clone(), self.now, &mut |_, _| self.refused += 1);
        }
    }

    /// Runs one round of every running member, spread over one interval. Returns the bytes sent.
    pub fn round(&mut self) -> u64 {
        let before = self.bytes;
        let numbers: Vec<NodeNumber> = self.members.keys().copied().collect();
        let step = INTERVAL / u32::try_from(numbers.len().max(1)).unwrap_or(1);
        for node in numbers {
            self.now += step;
            if self.conditions.get(&node) == Some(&Condition::Well) {
                self.turn(node);
            }
        }
        self.bytes - before
    }

    /// The state of member `of`, as judged by member `at`.
    #[must_use]
    pub fn member_state(&self, at: NodeNumber, of: NodeNumber) -> MemberState {
        self.members
            .get(&at)
            .map_or(MemberState::Unheard, |members| members.member_state(of))
    }

    /// Counts the running members that judge `of` to be in this state.
    #[must_use]
    pub fn holding(&self, of: NodeNumber, member_state: MemberState) -> usize {
        let well = self
            .conditions
            .iter()
            .filter(|(_, condition)| **condition == Condition::Well);
        well.filter(|(at, _)| **at != of && self.member_state(**at, of) == member_state)
            .count()
    }

    /// Number of rejected messages. Honest members cause none.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.refused
    }

    fn turn(&mut self, node: NodeNumber) {
        let now = self.now;
        let random = &mut self.random;
        let Some(members) = self.members.get_mut(&node) else {
            return;
        };
        let epoch = members.own().epoch;
        let address = members.own().address.clone();
        members.beat(epoch, &address, 0, BTreeSet::new(), Vec::new());
        members.judge(now);
        let peers = members.peers(now, |bound| random.next_u64() % bound.max(1));
        for peer in peers {
            self.exchange(node, peer);
        }
    }

    fn lost(&mut self, from: NodeNumber, to: NodeNumber) -> bool {
        let random = self.random.next_u64();
        (self.loss)(from, to, random)
    }

    fn exchange(&mut self, node: NodeNumber, peer: NodeNumber) {
        let evidence = match self.conditions.get(&peer) {
            Some(Condition::Well) => return self.converse(node, peer),
            Some(Condition::Paused) => Evidence::Unanswered,
            Some(Condition::Dead) | None => Evidence::Refused,
        };
        self.see(node, peer, evidence);
    }

    fn see(&mut self, node: NodeNumber, peer: NodeNumber, evidence: Evidence) {
        if let Some(members) = self.members.get_mut(&node) {
            members.see(peer, evidence, self.now);
        }
    }

    fn converse(&mut self, node: NodeNumber, peer: NodeNumber) {
        let now = self.now;
        let mut refused = 0;
        let random = &mut self.random;
        let mut draw = |bound: u64| random.next_u64() % bound.max(1);
        let Some(syn) = self
            .members
            .get_mut(&node)
            .map(|members| members.syn(&mut draw))
        else {
            return;
        };
        self.bytes += syn_bytes(&syn);
        if self.lost(node, peer) {
            return self.see(node, peer, Evidence::Unanswered);
        }
        let random = &mut self.random;
        let mut draw = |bound: u64| random.next_u64() % bound.max(1);
        let Some(members) = self.members.get_mut(&peer) else {
            return;
        };
        let ack = members.ack(syn, now, &mut draw, &mut |_, _| refused += 1);
        self.bytes += ack_bytes(&ack);
        if self.lost(peer, node) {
            return self.see(node, peer, Evidence::Unanswered);
        }
        let Some(members) = self.members.get_mut(&node) else {
            return;
        };
        let delta = members.take_ack(ack, now, &mut |_, _| refused += 1);
        if !delta.is_empty() {
            self.bytes += delta_bytes(&delta);
            if !self.lost(node, peer)
                && let Some(members) = self.members.get_mut(&peer)
            {
                members.take_states(delta, now, &mut |_, _| refused += 1);
            }
        }
        self.refused += refused;
    }
}

fn bytes_of(kind: Kind) -> u64 {
    control::encode(kind).len() as u64
}

fn syn_bytes(syn: &Syn) -> u64 {
    bytes_of(Kind::Gossip(control::Gossip {
        cluster: ClusterId::default(),
        syn: syn.clone(),
    }))
}

fn ack_bytes(ack: &Ack) -> u64 {
    bytes_of(Kind::GossipReply(ack.clone()))
}

fn delta_bytes(states: &[GossipState]) -> u64 {
    bytes_of(Kind::GossipDelta(control::GossipDelta {
        states: states.to_vec(),
        ..control::GossipDelta::default()
    }))
}
