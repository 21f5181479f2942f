//! The history of all client requests and answers, in one total order. Every value contains the id of the
//! write that created it, so the checkers need no other information.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ringkeep_causality::Clock;

/// Id of a write. Ids increase in the order in which writes begin.
pub type WriteId = u64;

/// Position in the total order of events.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct Moment(pub u64);

/// The buckets that clients use, each with different settings.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Space {
    /// Resolver `siblings`, with values that are grow-only sets.
    Sets,
    /// Resolver `siblings`, with blind puts, and with puts and deletes that have a context.
    Siblings,
    /// Resolver `lww`, with blind puts and deletes.
    Registers,
    /// As `Siblings`, with sloppy quorums.
    Sloppy,
    /// Resolver `lww`, with blind puts that have a TTL, and deletes.
    Expiring,
}

impl Space {
    /// All spaces.
    pub const ALL: [Self; 5] = [
        Self::Sets,
        Self::Siblings,
        Self::Registers,
        Self::Sloppy,
        Self::Expiring,
    ];
    /// Spaces with strict quorums and without a TTL.
    pub const STRICT: [Self; 3] = [Self::Sets, Self::Siblings, Self::Registers];

    /// Returns the name of the bucket.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Sets => "sets",
            Self::Siblings => "siblings",
            Self::Registers => "registers",
            Self::Sloppy => "sloppy",
            Self::Expiring => "expiring",
        }
    }
}

impl Space {
    /// Returns the space of a bucket id. Id 0 is the default bucket; the spaces follow in order.
    #[must_use]
    pub fn of_bucket(number: u32) -> Option<Self> {
        let index = usize::try_from(number.checked_sub(1)?).ok()?;
        Self::ALL.get(index).copied()
    }
}

/// A key in a space.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Key {
    /// The space.
    pub space: Space,
    /// Number of the key.
    pub number: u32,
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/k{}", self.space.name(), self.number)
    }
}

/// A value as clients store it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Value {
    /// The write that created it.
    pub write: WriteId,
    /// The elements, if the value is a set. Each element is the id of the write that added it.
    pub elements: BTreeSet<WriteId>,
}

impl Value {
    /// Returns the stored form.
    #[must_use]
    pub fn encode(&self) -> String {
        let elements: Vec<String> = self.elements.iter().map(WriteId::to_string).collect();
        format!("{}|{}", self.write, elements.join(","))
    }

    /// Parses the stored form. Returns `None` if no client wrote it.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (write, elements) = std::str::from_utf8(bytes).ok()?.split_once('|')?;
        let elements = elements
            .split(',')
            .filter(|element| !element.is_empty())
            .map(str::parse);
        Some(Self {
            write: write.parse().ok()?,
            elements: elements.collect::<Result<_, _>>().ok()?,
        })
    }
}

/// The writes that a new write has seen.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Basis {
    /// None: a put without a context in a `siblings` bucket.
    Nothing,
    /// Everything that the coordinator had stored, which the client does not know.
    Stored,
    /// The writes that a read returned, and everything that those cover.
    Seen(BTreeSet<WriteId>),
}

/// A client's request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Call {
    /// Reads all siblings.
    Read,
    /// A put or a delete.
    Write {
        /// Id of the write.
        write: WriteId,
        /// The new value, or `None` for a delete.
        value: Option<Value>,
        /// The writes that it has seen and therefore replaces.
        basis: Basis,
        /// Time to live of the value.
        ttl_ms: Option<u64>,
    },
}

/// The answer to a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// No answer yet.
    Pending,
    /// A successful read.
    Shown {
        /// The live siblings. The winner is last.
        siblings: Vec<Value>,
        /// Clock of the read's context.
        clock: Clock,
    },
    /// An acknowledged write.
    Written {
        /// Clock of the receipt's context.
        clock: Clock,
    },
    /// An error. Nothing was applied.
    Failed(String),
    /// An error. The write may have been applied.
    Unknown(String),
}

/// A request of a client with its answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operation {
    /// Number of the client.
    pub client: u32,
    /// The node that received the request.
    pub node: u32,
    /// The key.
    pub key: Key,
    /// The request.
    pub call: Call,
    /// The answer.
    pub outcome: Outcome,
    /// Start of the request.
    pub began: Moment,
    /// Time of the answer.
    pub ended: Option<Moment>,
    /// Start and end in milliseconds since the start of the run.
    pub at_ms: (u64, u64),
}

impl Operation {
    /// Whether the request was answered before this moment.
    #[must_use]
    pub fn ended_before(&self, moment: Moment) -> bool {
        self.ended.is_some_and(|ended| ended < moment)
    }

    /// Returns the siblings and the clock of a successful read.
    #[must_use]
    pub fn shown(&self) -> Option<(&[Value], &Clock)> {
        match &self.outcome {
            Outcome::Shown { siblings, clock } => Some((siblings, clock)),
            _ => None,
        }
    }

    /// Whether this is an acknowledged write.
    #[must_use]
    pub fn acked(&self) -> bool {
        matches!(self.outcome, Outcome::Written { .. })
    }
}

/// A write and its operation.
#[derive(Clone, Copy, Debug)]
pub struct WriteOf<'a> {
    /// Id of the write.
    pub write: WriteId,
    /// The new value, or `None` for a delete.
    pub value: Option<&'a Value>,
    /// The writes that it has seen.
    pub basis: &'a Basis,
    /// The operation.
    pub operation: &'a Operation,
}

/// All operations of a run.
#[derive(Clone, Default, Debug)]
pub struct History {
    operations: Vec<Operation>,
    collected: BTreeMap<Key, Vec<(Moment, Clock)>>,
    clock: u64,
    writes: WriteId,
}

impl History {
    /// Returns a new write id.
    pub fn write_id(&mut self) -> WriteId {
        self.writes += 1;
        self.writes
    }

    /// Records the start of a request. Returns its index, which `end` needs.
    pub fn begin(&mut self, at_ms: u64, (client, node): (u32, u32), key: Key, call: Call) -> usize {
        self.clock += 1;
        let began = Moment(self.clock);
        let operation = Operation {
            client,
            node,
            key,
            call,
            outcome: Outcome::Pending,
            began,
            ended: None,
            at_ms: (at_ms, u64::MAX),
        };
        self.operations.push(operation);
        self.operations.len() - 1
    }

    /// Records the answer to a request.
    pub fn end(&mut self, at_ms: u64, operation: usize, outcome: Outcome) {
        self.clock += 1;
        if let Some(operation) = self.operations.get_mut(operation) {
            operation.outcome = outcome;
            operation.ended = Some(Moment(self.clock));
            operation.at_ms.1 = at_ms;
        }
    }

    /// Records that a node garbage-collected a record or shortened its clock.
    pub fn collected(&mut self, key: Key, clock: Clock) {
        self.clock += 1;
        self.collected
            .entry(key)
            .or_default()
            .push((Moment(self.clock), clock));
    }

    /// Returns all clock entries of a key that were garbage-collected before this moment.
    #[must_use]
    pub fn forgotten(&self, key: Key, by: Moment) -> Clock {
        let mut forgotten = Clock::new();
        let collected = self.collected.get(&key).into_iter().flatten();
        collected
            .filter(|(at, _)| *at < by)
            .for_each(|(_, clock)| forgotten.join(clock));
        forgotten
    }

    /// Returns the number of garbage-collected records.
    #[must_use]
    pub fn collections(&self) -> usize {
        self.collected.values().map(Vec::len).sum()
    }

    /// Returns all operations in the order in which they began.
    #[must_use]
    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }

    /// Returns the operations on each key of a space.
    #[must_use]
    pub fn by_key(&self, space: Space) -> BTreeMap<Key, Vec<&Operation>> {
        let mut keys: BTreeMap<Key, Vec<&Operation>> = BTreeMap::new();
        for operation in self
            .operations
            .iter()
            .filter(|operation| operation.key.space == space)
        {
            keys.entry(operation.key).or_default().push(operation);
        }
        keys
    }
}

/// Returns the writes among these operations.
#[must_use]
pub fn writes<'a>(operations: &[&'a Operation]) -> Vec<WriteOf<'a>> {
    let write_of = |operation: &&'a Operation| match &operation.call {
        Call::Read => None,
        Call::Write {
            write,
            value,
            basis,
            ..
        } => Some(WriteOf {
            write: *write,
            value: value.as_ref(),
            basis,
            operation,
        }),
    };
    operations.iter().filter_map(write_of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_name_their_write_and_their_elements() {
        for elements in [vec![], vec![3], vec![3, 17]] {
            let value = Value {
                write: 17,
                elements: elements.into_iter().collect(),
            };
            assert_eq!(Value::decode(value.encode().as_bytes()), Some(value));
        }
        assert_eq!(Value::decode(b"someone else's"), None);
        assert_eq!(Value::decode(b"1|x"), None);
    }
}
