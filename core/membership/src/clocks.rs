//! Finds the cluster's time: the median of the system clocks of a node and its peers. One bad clock among three
//! has no effect.

use std::collections::BTreeMap;

use ringkeep_base::ids::NodeNumber;

/// The peers' system clocks. They are extrapolated by this node's uptime, which never jumps.
#[derive(Clone, Default, Debug)]
pub struct Clocks {
    readings: BTreeMap<NodeNumber, PeerReading>,
}

/// A peer's clock in Unix milliseconds, and this node's uptime at that moment.
#[derive(Clone, Debug)]
struct PeerReading {
    theirs_ms: u64,
    uptime_ms: u64,
}

impl Clocks {
    /// Records a peer's clock, and this node's uptime at the same moment.
    pub fn hear(&mut self, node: NodeNumber, theirs_ms: u64, uptime_ms: u64) {
        self.readings.insert(
            node,
            PeerReading {
                theirs_ms,
                uptime_ms,
            },
        );
    }

    /// Forgets the clocks of the nodes for which `keep` is false.
    pub fn retain(&mut self, keep: impl Fn(NodeNumber) -> bool) {
        self.readings.retain(|node, _| keep(*node));
    }

    /// Each known clock at this uptime, in Unix milliseconds.
    pub fn at(&self, uptime_ms: u64) -> impl Iterator<Item = (NodeNumber, u64)> {
        self.readings.iter().map(move |(node, reading)| {
            let elapsed_ms = uptime_ms.saturating_sub(reading.uptime_ms);
            (*node, reading.theirs_ms.saturating_add(elapsed_ms))
        })
    }

    /// The median of this node's clock and those of its peers, in Unix milliseconds. Of two middle values, it
    /// is the one that is nearer to `expected_ms`.
    #[must_use]
    pub fn median_ms(&self, own_ms: u64, expected_ms: u64, uptime_ms: u64) -> u64 {
        let mut sorted: Vec<u64> = self
            .at(uptime_ms)
            .map(|(_, ms)| ms)
            .chain([own_ms])
            .collect();
        sorted.sort_unstable();
        let middle = sorted
            .get((sorted.len() - 1) / 2..=sorted.len() / 2)
            .unwrap_or_default();
        middle
            .iter()
            .copied()
            .min_by_key(|ms| ms.abs_diff(expected_ms))
            .unwrap_or(own_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The median, 5 ms after the peers were heard.
    fn median(own_ms: u64, theirs_ms: &[u64]) -> u64 {
        let mut clocks = Clocks::default();
        for (number, theirs) in (1..).zip(theirs_ms) {
            clocks.hear(NodeNumber(number), *theirs, 70);
        }
        clocks.median_ms(own_ms, 1_000, 75)
    }

    #[test]
    fn one_bad_clock_among_others_decides_nothing() {
        assert_eq!(median(1_000, &[1_010, u64::MAX]), 1_015);
        assert_eq!(median(0, &[1_010, 1_020]), 1_015);
        assert_eq!(median(7, &[]), 7);
    }

    #[test]
    fn of_two_clocks_the_one_that_has_not_jumped_counts() {
        assert_eq!(median(1_001, &[9_000]), 1_001);
        assert_eq!(median(9_000, &[1_001]), 1_006);
    }
}
