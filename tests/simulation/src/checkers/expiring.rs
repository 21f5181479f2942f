//! Checks values with a TTL: every node returns them until they expire, even with a wrong clock.

use super::Violation;
use super::registers::version;
use crate::history::{Call, History, Operation, Outcome, Space};

/// How much earlier than its TTL a value may vanish, because clocks differ and the cluster's time can jump.
const SKEW_MS: u64 = 45_000;

/// Until an acknowledged value expires, reads return it or a concurrent or later write. With wrong clocks, an earlier
/// write that its coordinator did not know can also win, because the latest by clock does.
#[must_use]
pub fn values_live_until_they_expire(history: &History) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (key, operations) in history.by_key(Space::Expiring) {
        for write in operations.iter().filter(|one| one.acked()) {
            let Call::Write {
                write: id,
                value: Some(_),
                ttl_ms: Some(ttl_ms),
                ..
            } = &write.call
            else {
                continue;
            };
            let lives_until = write.at_ms.0 + ttl_ms.saturating_sub(SKEW_MS);
            let is_other = |other: &&&Operation| {
                matches!(other.call, Call::Write { .. })
                    && !std::ptr::eq(**other, *write)
                    && !matches!(other.outcome, Outcome::Failed(_))
                    // A write without an answer has an unknown version, which may be the latest.
                    && (!other.acked() || !other.ended_before(write.began) || version(other) > version(write))
            };
            let reads = operations
                .iter()
                .filter(|read| write.ended_before(read.began) && read.at_ms.1 < lives_until);
            for read in reads {
                let Some((siblings, _)) = read.shown() else {
                    continue;
                };
                let is_replaced = operations
                    .iter()
                    .filter(is_other)
                    .any(|other| other.began < read.ended.unwrap_or_default());
                if !is_replaced && siblings.last().map(|value| value.write) != Some(*id) {
                    let found = format!(
                        "{key}: write {id} lives for {ttl_ms} ms, and the read at {:?} lacks it",
                        read.began
                    );
                    violations.push(Violation {
                        promise: "a value is shown until it expires",
                        found,
                    });
                }
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use ringkeep_causality::Clock;

    use super::super::tests::{clock, written};
    use super::*;
    use crate::history::{Basis, Key, Value, WriteId};

    const KEY: Key = Key {
        space: Space::Expiring,
        number: 1,
    };

    /// Adds an acknowledged put of a value that lives for a minute.
    fn put(history: &mut History, at_ms: u64) -> WriteId {
        let write = history.write_id();
        let value = Some(Value {
            write,
            elements: BTreeSet::new(),
        });
        let call = Call::Write {
            write,
            value,
            basis: Basis::Stored,
            ttl_ms: Some(60_000),
        };
        let operation = history.begin(at_ms, (0, 0), KEY, call);
        history.end(at_ms, operation, written());
        write
    }

    /// Adds a read that returns this write, or nothing.
    fn read(history: &mut History, at_ms: u64, shown: Option<WriteId>) {
        let operation = history.begin(at_ms, (0, 0), KEY, Call::Read);
        let siblings = shown
            .into_iter()
            .map(|write| Value {
                write,
                elements: BTreeSet::new(),
            })
            .collect();
        history.end(
            at_ms,
            operation,
            Outcome::Shown {
                siblings,
                clock: Clock::new(),
            },
        );
    }

    #[test]
    fn values_that_are_replaced_or_expire_pass() {
        let mut history = History::default();
        put(&mut history, 0);
        let two = put(&mut history, 1_000);
        read(&mut history, 2_000, Some(two));
        read(&mut history, 61_000, None);
        assert_eq!(values_live_until_they_expire(&history), []);
    }

    #[test]
    fn an_earlier_write_wins_only_with_a_later_time() {
        for (times, violations) in [([9, 5], 0), ([5, 9], 1)] {
            let mut history = History::default();
            for (at_ms, time) in [0, 1_000].into_iter().zip(times) {
                let write = history.write_id();
                let value = Some(Value {
                    write,
                    elements: BTreeSet::new(),
                });
                let call = Call::Write {
                    write,
                    value,
                    basis: Basis::Stored,
                    ttl_ms: Some(60_000),
                };
                let operation = history.begin(at_ms, (0, 0), KEY, call);
                history.end(
                    at_ms,
                    operation,
                    Outcome::Written {
                        clock: clock(&[(1, time)]),
                    },
                );
            }
            read(&mut history, 2_000, None);
            assert_eq!(
                values_live_until_they_expire(&history).len(),
                violations,
                "{times:?}"
            );
        }
    }

    #[test]
    fn a_value_that_expires_early_is_caught() {
        let mut history = History::default();
        put(&mut history, 0);
        read(&mut history, 10_000, None);
        assert_eq!(values_live_until_they_expire(&history).len(), 1);
    }
}
