//! Faults that happen only for some seeds. Each kind has its own random generator, so a change to one kind
//! does not affect the others.

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::{Extent, Fault, Timed};

/// Returns all these faults of a seed, unordered.
pub(super) fn faults(seed: u64, extent: Extent) -> Vec<Timed> {
    [
        resizes(seed, extent),
        relocations(seed, extent),
        failing_disks(seed, extent),
        power_failures(seed, extent),
        blocked_dials(seed, extent),
    ]
    .concat()
}

/// For every third seed, changes the replica counts of buckets. Never below two: one lost disk could then
/// lose an acknowledged write.
fn resizes(seed: u64, extent: Extent) -> Vec<Timed> {
    let mut random = SmallRng::seed_from_u64(seed ^ 0x0e51_2e00_0b0c_4e75);
    let mut below = |bound: u64| random.next_u64() % bound.max(1);
    let count = if seed % 3 == 1 && extent.nodes > 3 && extent.regions == 1 {
        2 + below(4)
    } else {
        0
    };
    let mut one = || {
        let bucket = u32::try_from(below(6)).unwrap_or(0);
        let n = 2 + u8::try_from(below(4)).unwrap_or(0);
        Timed {
            at_ms: below(extent.duration_ms),
            fault: Fault::Resize { bucket, n },
        }
    };
    (0..count).map(|_| one()).collect()
}

/// For every fourth seed with one region, all machines lose power at once. Only if writes are synced before
/// their acknowledgement.
fn power_failures(seed: u64, extent: Extent) -> Vec<Timed> {
    let mut random = SmallRng::seed_from_u64(seed ^ 0x0b1a_c000_0000_0007);
    let count = if seed % 4 == 1 && extent.regions == 1 && extent.blackouts_max > 0 {
        2 + random.next_u64() % 5
    } else {
        0
    };
    let mut faults = Vec::new();
    for _ in 0..count {
        let at_ms = random.next_u64() % extent.duration_ms;
        for node in 0..extent.nodes {
            // Loses all unsynced data, because operating systems write it back only after seconds.
            faults.push(Timed {
                at_ms,
                fault: Fault::Crash { node, random: 0 },
            });
            faults.push(Timed {
                at_ms: at_ms + 100,
                fault: Fault::Restart { node },
            });
        }
    }
    faults
}

/// For every fifth seed, fills one disk after the other for a while. For another fifth, breaks them.
fn failing_disks(seed: u64, extent: Extent) -> Vec<Timed> {
    let mut random = SmallRng::seed_from_u64(seed ^ 0x0f11_1ed0_d15c_0dd5);
    let mut below = |bound: u64| random.next_u64() % bound.max(1);
    let mut faults = Vec::new();
    let mut at_ms = 0;
    while matches!(seed % 5, 3 | 4) && at_ms < extent.duration_ms {
        let node = u32::try_from(below(extent.nodes.into())).unwrap_or(0);
        for fails in [true, false] {
            at_ms += 100 + below(extent.duration_ms / 5);
            let fault = match seed % 5 {
                3 => Fault::Fill { node, full: fails },
                _ => Fault::Break {
                    node,
                    broken: fails,
                },
            };
            faults.push(Timed { at_ms, fault });
        }
    }
    faults
}

/// For every fourth seed, moves members to another data centre or back.
fn relocations(seed: u64, extent: Extent) -> Vec<Timed> {
    let mut random = SmallRng::seed_from_u64(seed ^ 0x0d15_7a97_0b1a_ce55);
    let mut below = |bound: u64| random.next_u64() % bound.max(1);
    let count = if seed % 4 == 2 && extent.nodes > 3 {
        1 + below(3)
    } else {
        0
    };
    let mut one = || {
        let node = u32::try_from(below(extent.nodes.into())).unwrap_or(0);
        let region = u32::try_from(below(3)).unwrap_or(0);
        Timed {
            at_ms: below(extent.duration_ms),
            fault: Fault::Relocate { node, region },
        }
    };
    (0..count).map(|_| one()).collect()
}

/// For every third seed, a few nodes cannot open connections until the next `Heal`, but still accept them.
fn blocked_dials(seed: u64, extent: Extent) -> Vec<Timed> {
    let mut random = SmallRng::seed_from_u64(seed ^ 0x0b10_c4ed_0000_d1a1);
    let mut below = |bound: u64| random.next_u64() % bound.max(1);
    let mut faults = Vec::new();
    for _ in 0..if seed.is_multiple_of(3) { 4 } else { 0 } {
        let at_ms = below(extent.duration_ms);
        let from = u32::try_from(below(extent.nodes.into())).unwrap_or(0);
        let others = (0..extent.nodes).filter(|to| *to != from);
        faults.extend(others.map(|to| Timed {
            at_ms,
            fault: Fault::BlockDials { from, to },
        }));
    }
    faults
}
