//! Checks `lww` buckets: of the acknowledged writes, reads return the latest by clock.

use super::Violation;
use crate::history::{History, Operation, Outcome, Space, WriteOf, writes};
use ringkeep_base::Time;

/// A read returns the acknowledged write with the latest version, or one whose version the client never learned.
#[must_use]
pub fn the_latest_by_clock_shows(history: &History) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (key, operations) in history.by_key(Space::Registers) {
        let writes = writes(&operations);
        for read in &operations {
            let Some((siblings, _)) = read.shown() else {
                continue;
            };
            let winner = siblings.last().map(|value| value.write);
            // An empty result may come from any delete.
            let could_be_shown = |write: &&WriteOf<'_>| match winner {
                Some(winner) => write.write == winner,
                None => write.value.is_none(),
            };
            let candidates: Vec<_> = writes
                .iter()
                .filter(could_be_shown)
                .filter(|write| !matches!(write.operation.outcome, Outcome::Failed(_)))
                .filter(|write| write.operation.began < read.ended.unwrap_or_default())
                .collect();
            let acked = writes.iter().filter(|write| {
                write.operation.acked() && write.operation.ended_before(read.began)
            });
            for write in acked {
                let allowed = candidates.iter().any(|shown| {
                    shown.write == write.write
                        || !shown.operation.acked()
                        || version(shown.operation) >= version(write.operation)
                });
                if !allowed {
                    let found = format!(
                        "{key}: write {} was acknowledged and the read at {:?} shows {winner:?}",
                        write.write, read.began
                    );
                    violations.push(Violation {
                        promise: "reads show the latest acknowledged write by clock",
                        found,
                    });
                }
            }
        }
    }
    violations
}

/// The version of an acknowledged write, or 0.
pub(super) fn version(operation: &Operation) -> Time {
    match &operation.outcome {
        Outcome::Written { clock } => clock.greatest(),
        _ => Time(0),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Script, clock, unknown};
    use super::*;
    use crate::history::{Basis, WriteId};

    /// Adds an acknowledged put with this version.
    fn put(script: &mut Script, version: u64) -> WriteId {
        let (operation, write) = script.open(Basis::Stored, &[]);
        script.end(
            operation,
            Outcome::Written {
                clock: clock(&[(1, version)]),
            },
        );
        write
    }

    #[test]
    fn the_latest_write_passes() {
        let mut script = Script::new(Space::Registers);
        script.read(&[]);
        let one = put(&mut script, 5);
        script.read(&[one]);
        // It was written later, at a node whose clock is behind.
        put(&mut script, 4);
        script.read(&[one]);
        let (open, two) = script.open(Basis::Stored, &[]);
        script.read(&[two]);
        script.end(open, unknown());
        assert_eq!(the_latest_by_clock_shows(&script.history), []);
    }

    #[test]
    fn an_earlier_version_is_caught() {
        let mut script = Script::new(Space::Registers);
        let one = put(&mut script, 4);
        put(&mut script, 5);
        script.read(&[one]);
        assert_eq!(the_latest_by_clock_shows(&script.history).len(), 1);
    }

    #[test]
    fn an_acked_write_that_is_gone_is_caught() {
        let mut script = Script::new(Space::Registers);
        script.delete(Basis::Stored);
        put(&mut script, 5);
        script.read(&[]);
        assert_eq!(the_latest_by_clock_shows(&script.history).len(), 1);
    }
}
