//! Counts what a node refused from outside, by reason. The log names ever fewer of them, so that a hostile
//! peer cannot fill the disk.

use std::collections::BTreeMap;

use crate::sync::Mutex;

/// Refusal counters, by reason.
#[derive(Default, Debug)]
pub struct Refusals {
    counts: Mutex<BTreeMap<&'static str, u64>>,
}

impl Refusals {
    /// Counts a refusal. Logs the 1st, 2nd, 4th, 8th … of its kind, and returns true for them.
    pub fn note(&self, what: &'static str, reason: &str) -> bool {
        let count = self.count(what);
        let telling = count.is_power_of_two();
        if telling {
            tracing::warn!(what, count, reason, "request refused");
        }
        telling
    }

    /// Counts a refusal without logging it. Returns the number of its kind.
    pub fn count(&self, what: &'static str) -> u64 {
        let mut counts = self.counts.lock();
        let count = counts.entry(what).or_insert(0);
        *count += 1;
        *count
    }

    /// The number of refusals by reason.
    #[must_use]
    pub fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.counts.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_refusal_is_counted_but_few_are_logged() {
        let refusals = Refusals::default();
        let logged = (0..100)
            .filter(|_| refusals.note("gossip_foreign", "of another cluster"))
            .count();
        assert_eq!((logged, refusals.counts()["gossip_foreign"]), (7, 100));
    }
}
