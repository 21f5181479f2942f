//! Keeps large outcomes, such as that of `GETDEL` on a large value, for the answer to a repeated request. A batch in the
//! backlog has only their hash. They are in memory, within a budget of their own, so that they never push out the small
//! ones. Once one is gone, a repeated request only learns that it was executed. A *token* is that of a client.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

/// The memory of an outcome without its bytes.
const ENTRY_BYTES: usize = 128;

/// The large outcomes of all shards of a node. If the budget is used up, the token with the most bytes loses its
/// oldest ones.
#[derive(Debug)]
pub(crate) struct LargeOutcomes {
    bytes_max: usize,
    tokens: BTreeMap<u64, Kept>,
}

/// The outcomes of one token, oldest first.
#[derive(Debug, Default)]
struct Kept {
    outcomes: VecDeque<Entry>,
    bytes: usize,
}

#[derive(Debug)]
struct Entry {
    /// The second in which the outcome arrived.
    second: u32,
    hash: u64,
    outcome: Bytes,
}

impl Kept {
    fn find(&self, hash: u64) -> Option<usize> {
        self.outcomes.iter().rposition(|entry| entry.hash == hash)
    }

    fn remove(&mut self, index: usize) {
        if let Some(entry) = self.outcomes.remove(index) {
            self.bytes -= ENTRY_BYTES + entry.outcome.len();
        }
    }
}

impl LargeOutcomes {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            tokens: BTreeMap::new(),
        }
    }

    pub(crate) fn insert(&mut self, token: u64, second: u32, hash: u64, outcome: Bytes) {
        // An update may arrive twice.
        self.remove(token, hash);
        let kept = self.tokens.entry(token).or_default();
        kept.bytes += ENTRY_BYTES + outcome.len();
        kept.outcomes.push_back(Entry {
            second,
            hash,
            outcome,
        });
        while self.tokens.values().map(|kept| kept.bytes).sum::<usize>() > self.bytes_max {
            if let Some(largest) = self.tokens.values_mut().max_by_key(|kept| kept.bytes) {
                largest.remove(0);
            }
        }
    }

    pub(crate) fn get(&self, token: u64, hash: u64) -> Option<Bytes> {
        let kept = self.tokens.get(&token)?;
        kept.outcomes
            .get(kept.find(hash)?)
            .map(|entry| entry.outcome.clone())
    }

    pub(crate) fn remove(&mut self, token: u64, hash: u64) {
        if let Some(kept) = self.tokens.get_mut(&token)
            && let Some(index) = kept.find(hash)
        {
            kept.remove(index);
        }
    }

    /// Removes the outcomes that arrived before this second.
    pub(crate) fn remove_before(&mut self, second: u32) {
        self.tokens.retain(|_, kept| {
            while kept
                .outcomes
                .front()
                .is_some_and(|entry| entry.second < second)
            {
                kept.remove(0);
            }
            !kept.outcomes.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_that_uses_up_the_budget_loses_its_own_oldest_outcomes() {
        let mut all = LargeOutcomes::new(3 * (ENTRY_BYTES + 1_000));
        let outcome = Bytes::from(vec![0; 1_000]);
        all.insert(1, 0, 10, outcome.clone());
        for hash in [20, 21, 22, 22] {
            all.insert(2, 5, hash, outcome.clone());
        }
        let kept = |all: &LargeOutcomes| {
            [(1, 10), (2, 20), (2, 21), (2, 22)].map(|(token, hash)| all.get(token, hash).is_some())
        };
        assert_eq!(kept(&all), [true, false, true, true]);
        assert_eq!(all.get(1, 21), None, "another token");
        all.remove(2, 22);
        all.remove_before(5);
        assert_eq!(kept(&all), [false, false, true, false]);
    }
}
