//! Checks that transactions on a few keys are linearizable: one order explains all results, and
//! each operation takes effect between its start and its return. The search follows Wing and Gong
//! (1993), with the memoization of Lowe (2017).

use std::collections::{BTreeMap, BTreeSet};

/// One step of an operation. Every written value is unique, except those of `Add`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Reads a key.
    Get(u8),
    /// Aborts unless the key has this value, or unless it is absent (`None`).
    Check(u8, Option<u64>),
    /// Writes a value.
    Put(u8, u64),
    /// Deletes a key.
    Delete(u8),
    /// Adds 1. The result is the sum.
    Add(u8),
}

/// The outcome that the client received.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Seen {
    /// All steps were executed, with these results.
    Done(Vec<Option<u64>>),
    /// A check failed.
    Refused,
    /// All steps were executed, but their results are unknown.
    Applied,
    /// The operation may take effect at any time after its start, or never.
    Unknown,
}

/// An operation of a client.
#[derive(Clone, Debug)]
pub struct Operation {
    /// Its steps.
    pub steps: Vec<Step>,
    /// When it began. No two events have the same time.
    pub began: u64,
    /// When it returned. `None` if the client received no answer.
    pub returned: Option<u64>,
    /// The outcome that the client received.
    pub seen: Seen,
}

type State = BTreeMap<u8, u64>;

/// Executes the steps and returns their results. `None` if a check fails, which changes nothing.
fn apply(steps: &[Step], state: &State) -> Option<(State, Vec<Option<u64>>)> {
    let mut state = state.clone();
    let mut results = Vec::new();
    for step in steps {
        results.push(match step {
            Step::Get(key) => state.get(key).copied(),
            Step::Check(key, expected) if state.get(key).copied() != *expected => return None,
            Step::Check(..) => None,
            Step::Put(key, value) => {
                state.insert(*key, *value);
                None
            }
            Step::Delete(key) => {
                state.remove(key);
                None
            }
            Step::Add(key) => {
                let sum = state.get(key).copied().unwrap_or(0) + 1;
                state.insert(*key, sum);
                Some(sum)
            }
        });
    }
    Some((state, results))
}

struct Search<'a> {
    operations: &'a [Operation],
    /// Sets of executed operations with the resulting state, from which no valid order was found.
    failed: BTreeSet<(Vec<u64>, State)>,
}

/// Checks whether one order explains all results.
///
/// # Errors
/// The history up to the first operation that no order explains.
pub fn check(operations: &[Operation]) -> Result<(), String> {
    let mut ordered: Vec<_> = operations.to_vec();
    ordered.sort_by_key(|one| one.began);
    if explains(&ordered) {
        return Ok(());
    }
    // Find the shortest prefix of the history that is wrong, which shows best what happened.
    let (mut right, mut wrong) = (0, ordered.len());
    let front = |length: usize| -> Vec<Operation> {
        let end = ordered.get(length).map_or(u64::MAX, |next| next.began);
        let cut = |one: &Operation| match one.returned {
            Some(at) if at < end => one.clone(),
            _ => Operation {
                returned: None,
                seen: Seen::Unknown,
                ..one.clone()
            },
        };
        ordered.iter().take(length).map(cut).collect()
    };
    while right + 1 < wrong {
        let middle = usize::midpoint(right, wrong);
        if explains(&front(middle)) {
            right = middle;
        } else {
            wrong = middle;
        }
    }
    let last: Vec<String> = front(wrong)
        .iter()
        .rev()
        .take(12)
        .map(|one| format!("{one:?}"))
        .collect();
    Err(format!("no order explains {}", last.join("; after ")))
}

fn explains(operations: &[Operation]) -> bool {
    let mut search = Search {
        operations,
        failed: BTreeSet::new(),
    };
    search.go_on(&mut vec![0; operations.len().div_ceil(64)], &State::new())
}

impl Search<'_> {
    fn go_on(&mut self, done: &mut Vec<u64>, state: &State) -> bool {
        let is_done = |done: &[u64], at: usize| {
            done.get(at / 64)
                .is_some_and(|bits| bits >> (at % 64) & 1 == 1)
        };
        let open = self
            .operations
            .iter()
            .enumerate()
            .filter(|(at, _)| !is_done(done, *at));
        // The next operation in the order must have begun before every remaining one returned.
        let first = open.clone().filter_map(|(_, one)| one.returned).min();
        let Some(first) = first else { return true };
        if self.failed.contains(&(done.clone(), state.clone())) {
            return false;
        }
        let mut next: Vec<usize> = open
            .filter(|(_, one)| one.began < first)
            .map(|(at, _)| at)
            .collect();
        // Try operations with a known result first. They leave the fewest possibilities.
        next.sort_by_key(|at| {
            self.operations
                .get(*at)
                .is_some_and(|one| one.returned.is_none())
        });
        for at in next {
            let Some(one) = self.operations.get(at) else {
                continue;
            };
            let after = match (apply(&one.steps, state), &one.seen) {
                (Some((after, results)), Seen::Done(seen)) if results == *seen => after,
                (Some((after, _)), Seen::Applied | Seen::Unknown) => after,
                (None, Seen::Refused) => state.clone(),
                _ => continue,
            };
            if one.returned.is_none() && after == *state {
                // The operation changes nothing, so it does not matter whether it took effect.
                continue;
            }
            let bit = 1 << (at % 64);
            if let Some(bits) = done.get_mut(at / 64) {
                *bits |= bit;
            }
            if self.go_on(done, &after) {
                return true;
            }
            if let Some(bits) = done.get_mut(at / 64) {
                *bits &= !bit;
            }
        }
        self.failed.insert((done.clone(), state.clone()));
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(steps: &[Step], began: u64, returned: u64, seen: Seen) -> Operation {
        Operation {
            steps: steps.to_vec(),
            began,
            returned: Some(returned),
            seen,
        }
    }

    fn get(began: u64, returned: u64, value: Option<u64>) -> Operation {
        operation(&[Step::Get(1)], began, returned, Seen::Done(vec![value]))
    }

    fn put(value: u64, began: u64, returned: u64) -> Operation {
        operation(
            &[Step::Put(1, value)],
            began,
            returned,
            Seen::Done(vec![None]),
        )
    }

    #[test]
    fn a_read_that_goes_back_in_time_has_no_explanation() {
        check(&[
            put(7, 0, 10),
            get(2, 3, None),
            get(4, 5, Some(7)),
            get(6, 7, Some(7)),
        ])
        .unwrap();
        check(&[put(7, 0, 10), get(2, 3, Some(7)), get(4, 5, None)]).unwrap_err();
        check(&[put(7, 0, 1), put(8, 2, 3), get(4, 5, Some(7))]).unwrap_err();
    }

    #[test]
    fn an_unanswered_write_takes_effect_once_at_any_later_time_or_never() {
        let lost = Operation {
            returned: None,
            seen: Seen::Unknown,
            ..put(7, 0, 0)
        };
        check(&[lost.clone(), get(1, 2, None), get(3, 4, Some(7))]).unwrap();
        check(&[
            lost.clone(),
            get(1, 2, None),
            put(8, 3, 4),
            get(5, 6, Some(8)),
        ])
        .unwrap();
        check(&[lost, get(1, 2, Some(7)), put(8, 3, 4), get(5, 6, Some(7))]).unwrap_err();
    }

    #[test]
    fn a_transaction_is_all_or_nothing_and_its_checks_hold() {
        let both = [Step::Put(1, 7), Step::Put(2, 7)];
        let done = || operation(&both, 0, 1, Seen::Done(vec![None, None]));
        let pair = |one, two| {
            operation(
                &[Step::Get(1), Step::Get(2)],
                2,
                3,
                Seen::Done(vec![one, two]),
            )
        };
        check(&[done(), pair(Some(7), Some(7))]).unwrap();
        check(&[done(), pair(Some(7), None)]).unwrap_err();
        let absent = |seen| operation(&[Step::Check(1, None), Step::Put(1, 9)], 4, 5, seen);
        check(&[done(), absent(Seen::Refused)]).unwrap();
        check(&[done(), absent(Seen::Done(vec![None, None]))]).unwrap_err();
    }
}
