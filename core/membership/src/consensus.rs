//! Single-decree Paxos (Lamport, "Paxos Made Simple", 2001). One instance decides each topology epoch.
//! Pure state machines. An acceptor's new state must be on disk before its reply is sent.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};

use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::NodeNumber;

/// Maximum size of a value in bytes, enough for a topology of thousands of members and partitions.
pub const VALUE_BYTES_MAX: usize = 8 << 20;
/// The version of the format in which an acceptor's state is stored.
const FORMAT_VERSION: u8 = 1;

/// A ballot number. It is unique, because it contains the proposer's number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Ballot {
    /// Increases with each attempt. 0 means no attempt.
    pub round: u64,
    /// The proposer.
    pub node: NodeNumber,
}

impl Ballot {
    /// Returns a ballot of this node above `other`.
    #[must_use]
    pub fn above(other: Self, node: NodeNumber) -> Self {
        Self {
            round: other.round.saturating_add(1),
            node,
        }
    }
}

/// A value that an acceptor has accepted, with its ballot.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Vote {
    /// The ballot.
    pub ballot: Ballot,
    /// The value.
    pub value: Bytes,
}

/// An acceptor's reply to a prepare.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Promise {
    /// The greatest promised ballot. If it is above the requested one, the prepare was rejected.
    pub promised: Ballot,
    /// The value that the acceptor has accepted before, if any.
    pub accepted: Option<Vote>,
}

/// A Paxos acceptor. Its state must be on disk before a reply is sent.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct Acceptor {
    promised: Ballot,
    accepted: Option<Vote>,
}

impl Acceptor {
    /// Whether it has accepted a value.
    #[must_use]
    pub fn has_voted(&self) -> bool {
        self.accepted.is_some()
    }

    /// The highest ballot that it has promised.
    #[must_use]
    pub fn promised(&self) -> Ballot {
        self.promised
    }

    /// Handles a prepare: promises to ignore lower ballots, unless a higher one was promised already.
    pub fn prepare(&mut self, ballot: Ballot) -> Promise {
        self.promised = self.promised.max(ballot);
        Promise {
            promised: self.promised,
            accepted: self.accepted.clone(),
        }
    }

    /// Handles an accept: takes the value unless a higher ballot was promised. Returns the promised ballot.
    pub fn accept(&mut self, ballot: Ballot, value: Bytes) -> Ballot {
        if ballot >= self.promised {
            self.promised = ballot;
            self.accepted = Some(Vote { ballot, value });
        }
        self.promised
    }

    /// Encodes the state for the disk: version, promised ballot, then the accepted ballot and value, if any.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(32);
        out.put_u8(FORMAT_VERSION);
        put_ballot(&mut out, self.promised);
        if let Some(vote) = &self.accepted {
            put_ballot(&mut out, vote.ballot);
            out.put_slice(&vote.value);
        }
        out.into()
    }

    /// Decodes the output of `encode`.
    ///
    /// # Errors
    /// `Corruption` for damaged bytes.
    pub fn decode(bytes: &Bytes) -> Result<Self> {
        let fault = || {
            Error::corrupt(format!(
                "an acceptor's state of {} bytes is damaged",
                bytes.len()
            ))
        };
        let mut rest = bytes.clone();
        if rest.try_get_u8().map_err(|_| fault())? != FORMAT_VERSION {
            return Err(fault());
        }
        let promised = get_ballot(&mut rest).ok_or_else(fault)?;
        if rest.is_empty() {
            return Ok(Self {
                promised,
                accepted: None,
            });
        }
        let ballot = get_ballot(&mut rest).ok_or_else(fault)?;
        if ballot > promised || rest.len() > VALUE_BYTES_MAX {
            return Err(fault());
        }
        Ok(Self {
            promised,
            accepted: Some(Vote {
                ballot,
                value: rest,
            }),
        })
    }
}

fn put_ballot(out: &mut Vec<u8>, ballot: Ballot) {
    out.put_u64(ballot.round);
    out.put_u32(ballot.node.0);
}

fn get_ballot(bytes: &mut Bytes) -> Option<Ballot> {
    let round = bytes.try_get_u64().ok()?;
    let node = NodeNumber(bytes.try_get_u32().ok()?);
    Some(Ballot { round, node })
}

/// The proposer's next step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Wait for more replies.
    Wait,
    /// Send an accept with this value to every acceptor.
    Accept(Bytes),
    /// The value is decided.
    Decided(Bytes),
    /// An acceptor has promised this higher ballot. Retry above it.
    Outbid(Ballot),
}

/// A Paxos proposer: one attempt to decide a value.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Proposer {
    ballot: Ballot,
    quorum: usize,
    value: Bytes,
    promises: BTreeMap<NodeNumber, Option<Vote>>,
    accepting: bool,
    accepted: BTreeMap<NodeNumber, ()>,
}

impl Proposer {
    /// Creates an attempt to decide `value`. The caller sends its ballot to all acceptors in a prepare.
    #[must_use]
    pub fn new(ballot: Ballot, acceptors: usize, value: Bytes) -> Self {
        Self::needing(ballot, acceptors / 2 + 1, value)
    }

    /// Like `new`, with another quorum than a majority. The caller ensures that any two quorums intersect.
    #[must_use]
    pub fn needing(ballot: Ballot, quorum: usize, value: Bytes) -> Self {
        Self {
            ballot,
            quorum,
            value,
            promises: BTreeMap::new(),
            accepting: false,
            accepted: BTreeMap::new(),
        }
    }

    /// The ballot of this attempt.
    #[must_use]
    pub fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// Handles a reply to the prepare. A value that an acceptor has accepted replaces the own one.
    pub fn take_promise(&mut self, from: NodeNumber, promise: Promise) -> Step {
        if promise.promised > self.ballot {
            return Step::Outbid(promise.promised);
        }
        if promise.promised < self.ballot || self.accepting {
            return Step::Wait;
        }
        self.promises.insert(from, promise.accepted);
        if self.promises.len() < self.quorum {
            return Step::Wait;
        }
        self.accepting = true;
        let greatest = self
            .promises
            .values()
            .flatten()
            .max_by_key(|vote| vote.ballot);
        if let Some(vote) = greatest {
            self.value = vote.value.clone();
        }
        Step::Accept(self.value.clone())
    }

    /// Handles a reply to the accept: the acceptor's greatest promised ballot.
    pub fn take_accepted(&mut self, from: NodeNumber, promised: Ballot) -> Step {
        if promised > self.ballot {
            return Step::Outbid(promised);
        }
        if promised < self.ballot || !self.accepting {
            return Step::Wait;
        }
        self.accepted.insert(from, ());
        if self.accepted.len() >= self.quorum {
            Step::Decided(self.value.clone())
        } else {
            Step::Wait
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ballot(round: u64, node: u32) -> Ballot {
        Ballot {
            round,
            node: NodeNumber(node),
        }
    }

    #[test]
    fn a_later_attempt_takes_over_the_accepted_value() {
        let mut acceptors = vec![Acceptor::default(); 3];
        let mut first = Proposer::new(ballot(1, 1), 3, Bytes::from("a"));
        for (number, acceptor) in (1..).zip(acceptors.iter_mut().take(2)) {
            let promise = acceptor.prepare(first.ballot());
            let _step = first.take_promise(NodeNumber(number), promise);
        }
        assert_eq!(
            acceptors[0].accept(first.ballot(), Bytes::from("a")),
            first.ballot()
        );
        let mut second = Proposer::new(ballot(2, 2), 3, Bytes::from("b"));
        assert_eq!(
            second.take_promise(NodeNumber(3), acceptors[2].prepare(second.ballot())),
            Step::Wait
        );
        let step = second.take_promise(NodeNumber(1), acceptors[0].prepare(second.ballot()));
        assert_eq!(step, Step::Accept(Bytes::from("a")));
        assert_eq!(
            acceptors[1].accept(first.ballot(), Bytes::from("a")),
            first.ballot()
        );
        assert_eq!(
            first.take_accepted(NodeNumber(1), ballot(2, 2)),
            Step::Outbid(ballot(2, 2))
        );
    }

    #[test]
    fn an_acceptors_state_survives_the_disk() {
        let mut acceptor = Acceptor::default();
        assert_eq!(Acceptor::decode(&acceptor.encode()).unwrap(), acceptor);
        acceptor.prepare(ballot(7, 3));
        assert_eq!(Acceptor::decode(&acceptor.encode()).unwrap(), acceptor);
        acceptor.accept(ballot(9, 2), Bytes::from("value"));
        let bytes = acceptor.encode();
        assert_eq!(Acceptor::decode(&bytes).unwrap(), acceptor);
        for cut in 0..20 {
            assert!(
                Acceptor::decode(&bytes.slice(..cut)).is_err() || cut == 13,
                "{cut}"
            );
        }
    }
}
