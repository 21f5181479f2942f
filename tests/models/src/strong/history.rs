//! The operations that clients observed, and whether one order explains them. Independent of the
//! protocol.

/// Maximum number of operations in a search.
pub(crate) const OPS: usize = 4;

/// An operation on the keys A and B. Each returns the values that it found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Op {
    /// Creates both keys if both are absent.
    Create,
    /// Exchanges the two values.
    Swap,
    /// Writes A alone.
    PutA,
    /// Deletes both keys.
    Delete,
    /// Reads both keys.
    Read,
}

/// The values of both keys: 0 if absent, else the number of the operation that wrote the value, from 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub(crate) struct Pair(u8);

impl Pair {
    pub(crate) fn new(a: u8, b: u8) -> Self {
        Self(a | b << 4)
    }

    pub(crate) fn get(self, key: usize) -> u8 {
        self.0 >> (4 * key) & 15
    }

    /// These values, with those of `other` for some keys.
    pub(crate) fn with(self, other: Self, keys: u8) -> Self {
        let mask = (15 * (keys & 1)) | (240 * (keys >> 1 & 1));
        Self(self.0 & !mask | other.0 & mask)
    }

    /// The keys whose values differ.
    pub(crate) fn changed(self, other: Self) -> u8 {
        u8::from(self.get(0) != other.get(0)) | u8::from(self.get(1) != other.get(1)) << 1
    }
}

impl Op {
    /// The values after operation `number`, or `None` if it changes nothing.
    pub(crate) fn apply(self, number: u8, found: Pair) -> Option<Pair> {
        let (a, b) = (found.get(0), found.get(1));
        match self {
            Self::Create if (a, b) == (0, 0) => Some(Pair::new(number, number)),
            Self::Swap if a != b => Some(Pair::new(b, a)),
            Self::PutA => Some(Pair::new(number, b)),
            Self::Delete if (a, b) != (0, 0) => Some(Pair::new(0, 0)),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub(crate) enum Progress {
    #[default]
    New,
    Pending,
    Returned,
}

/// One operation, as its client sees it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub(crate) struct Call {
    pub(crate) progress: Progress,
    found: Pair,
    /// The operations that had returned when it began.
    after: u8,
}

/// All operations of a world.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub(crate) struct History(pub(crate) [Call; OPS]);

impl History {
    pub(crate) fn begin(&mut self, op: usize) {
        if self.0[op].progress == Progress::New {
            let returned = (0..OPS).filter(|other| self.0[*other].progress == Progress::Returned);
            let after = returned.map(|other| 1 << other).sum();
            self.0[op] = Call {
                progress: Progress::Pending,
                after,
                ..Call::default()
            };
        }
    }

    pub(crate) fn end(&mut self, op: usize, found: Pair) {
        let call = &mut self.0[op];
        if call.progress == Progress::Pending {
            (call.progress, call.found) = (Progress::Returned, found);
        }
    }

    /// Whether some order of the operations explains every answer.
    pub(crate) fn is_linearizable(&self, ops: &[Op]) -> bool {
        self.continues(ops, 0, Pair::default())
    }

    fn continues(&self, ops: &[Op], placed: u8, values: Pair) -> bool {
        let is_placed = |op: usize| placed >> op & 1 == 1;
        if (0..ops.len()).all(|op| is_placed(op) || self.0[op].progress != Progress::Returned) {
            return true;
        }
        (1..).zip(ops).enumerate().any(|(index, (number, op))| {
            let call = self.0[index];
            if is_placed(index) || call.progress == Progress::New || call.after & !placed != 0 {
                return false;
            }
            let next = op.apply(number, values).unwrap_or(values);
            (call.progress == Progress::Pending || call.found == values)
                && self.continues(ops, placed | 1 << index, next)
        })
    }
}

#[test]
fn a_history_needs_one_order_for_all_answers() {
    let ops = [Op::Create, Op::Read, Op::Read];
    let nothing = Pair::default();
    let created = Pair::new(1, 1);
    let seen = |first: Pair, second: Pair| {
        let mut history = History::default();
        history.begin(0);
        for (op, found) in [(1, first), (2, second)] {
            history.begin(op);
            history.end(op, found);
        }
        history.is_linearizable(&ops)
    };
    assert!(seen(nothing, created) && seen(created, created) && seen(nothing, nothing));
    assert!(
        !seen(created, nothing),
        "a value that was read has vanished"
    );
    assert!(!seen(nothing, Pair::new(1, 0)), "half a transaction");
}
