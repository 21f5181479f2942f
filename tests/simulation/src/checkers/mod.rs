//! Checkers: pure functions that search the recorded history and the stored data for broken promises. Each is
//! tested with histories that must pass and histories that must fail.

pub mod clocks;
pub mod convergence;
pub mod epochs;
pub mod errors;
pub mod expiring;
pub mod linearizable;
pub mod registers;
pub mod sets;
pub mod siblings;

use std::fmt;

use crate::history::History;

/// A broken promise.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The promise.
    pub promise: &'static str,
    /// Details of the violation.
    pub found: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.promise, self.found)
    }
}

/// Runs all checkers of client histories. A history ends with reads of every key after the cluster has
/// healed.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    let checkers = [
        sets::acked_elements_stay,
        siblings::no_false_causality,
        siblings::no_resurrection,
        siblings::no_phantom,
        registers::the_latest_by_clock_shows,
        clocks::quorum_reads_never_go_back,
        expiring::values_live_until_they_expire,
        errors::one_failing_disk_refuses_no_request,
    ];
    checkers
        .iter()
        .flat_map(|checker| checker(history))
        .collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeSet;

    use ringkeep_base::{Actor, CopyNumber, Dot, NodeNumber, Time};
    use ringkeep_causality::Clock;

    use crate::history::{Basis, Call, History, Key, Outcome, Space, Value, WriteId};

    /// Builds histories by hand. Operations follow each other unless they are left open.
    pub(crate) struct Script {
        pub(crate) history: History,
        key: Key,
    }

    impl Script {
        pub(crate) fn new(space: Space) -> Self {
            Self {
                history: History::default(),
                key: Key { space, number: 1 },
            }
        }

        /// Starts a put without finishing it.
        pub(crate) fn open(&mut self, basis: Basis, elements: &[WriteId]) -> (usize, WriteId) {
            let write = self.history.write_id();
            let elements = elements.iter().copied().chain([write]).collect();
            let value = Some(Value { write, elements });
            (
                self.history.begin(
                    0,
                    (0, 0),
                    self.key,
                    Call::Write {
                        write,
                        value,
                        basis,
                        ttl_ms: None,
                    },
                ),
                write,
            )
        }

        pub(crate) fn end(&mut self, operation: usize, outcome: Outcome) {
            self.history.end(0, operation, outcome);
        }

        /// Adds an acknowledged put.
        pub(crate) fn put(&mut self, basis: Basis, elements: &[WriteId]) -> WriteId {
            let (operation, write) = self.open(basis, elements);
            self.end(operation, written());
            write
        }

        /// Adds an acknowledged delete.
        pub(crate) fn delete(&mut self, basis: Basis) -> WriteId {
            let write = self.history.write_id();
            let operation = self.history.begin(
                0,
                (0, 0),
                self.key,
                Call::Write {
                    write,
                    value: None,
                    basis,
                    ttl_ms: None,
                },
            );
            self.end(operation, written());
            write
        }

        /// Adds a read that returns these writes. Each is a set with its own element and the given ones.
        pub(crate) fn read_sets(&mut self, shown: &[(WriteId, &[WriteId])]) {
            let value = |(write, elements): &(WriteId, &[WriteId])| Value {
                write: *write,
                elements: elements.iter().copied().chain([*write]).collect(),
            };
            let operation = self.history.begin(0, (0, 0), self.key, Call::Read);
            let siblings = shown.iter().map(value).collect();
            self.end(
                operation,
                Outcome::Shown {
                    siblings,
                    clock: Clock::new(),
                },
            );
        }

        /// Adds a read that returns these writes.
        pub(crate) fn read(&mut self, shown: &[WriteId]) {
            let sets: Vec<(WriteId, &[WriteId])> =
                shown.iter().map(|write| (*write, &[][..])).collect();
            self.read_sets(&sets);
        }

        /// Adds a read that returns no values, only this clock.
        pub(crate) fn read_clock(&mut self, clock: Clock) {
            let operation = self.history.begin(0, (0, 0), self.key, Call::Read);
            self.end(
                operation,
                Outcome::Shown {
                    siblings: Vec::new(),
                    clock,
                },
            );
        }
    }

    pub(crate) fn seen(writes: &[WriteId]) -> Basis {
        Basis::Seen(writes.iter().copied().collect::<BTreeSet<_>>())
    }

    pub(crate) fn written() -> Outcome {
        Outcome::Written {
            clock: Clock::new(),
        }
    }

    pub(crate) fn unknown() -> Outcome {
        Outcome::Unknown("TIMEOUT".to_owned())
    }

    pub(crate) fn clock(entries: &[(u32, u64)]) -> Clock {
        let dot = |(node, time): &(u32, u64)| Dot {
            time: Time(*time),
            actor: Actor {
                node: NodeNumber(*node),
                copy: CopyNumber(1),
            },
        };
        entries.iter().map(dot).collect()
    }
}
