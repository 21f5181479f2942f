//! Tests of the fault schedules: they depend only on the seed, contain every kind of fault, and respect their
//! limits.

use super::*;

const EXTENT: Extent = Extent {
    nodes: 5,
    duration_ms: 60_000,
    down_max: 2,
    crashes_max: 3,
    wipes_max: 1,
    damages_max: 0,
    replaces: false,
    leaves_max: 2,
    regions: 1,
    blackouts_max: 0,
    pause_ms_max: 20_000,
    skew_ms_max: 5_000,
    jump: Jump::None,
    gap_ms_max: 600,
};

#[test]
fn a_seed_decides_everything() {
    assert_eq!(schedule(7, EXTENT), schedule(7, EXTENT));
    assert_ne!(schedule(7, EXTENT), schedule(8, EXTENT));
}

#[test]
fn no_schedule_asks_for_more_than_its_extent() {
    for seed in 0..200 {
        let mut down = Vec::new();
        let mut crashes = 0;
        let mut wipes = 0;
        let mut last = 0;
        let mut leaves = 0;
        let mut lost = 0;
        let mut still: Vec<u32> = Vec::new();
        for Timed { at_ms, fault } in schedule(seed, EXTENT) {
            assert!(last <= at_ms && at_ms < EXTENT.duration_ms);
            last = at_ms;
            match fault {
                Fault::Kill { node } | Fault::Crash { node, .. } | Fault::Wipe { node } => {
                    assert!(!down.contains(&node), "seed {seed}: {node} is down already");
                    down.push(node);
                    wipes += usize::from(matches!(fault, Fault::Wipe { .. }));
                    lost += usize::from(matches!(fault, Fault::Wipe { .. }));
                    crashes += usize::from(matches!(fault, Fault::Crash { .. }));
                }
                Fault::Restart { node } => {
                    assert!(down.contains(&node), "seed {seed}: {node} is not down");
                    down.retain(|other| *other != node);
                }
                Fault::Skew { ahead_ms, .. } => {
                    assert!(ahead_ms.unsigned_abs() <= EXTENT.skew_ms_max);
                }
                Fault::Cut { from, to } => assert_ne!(from, to),
                Fault::Pause { node } => still.push(node),
                Fault::Resume { node } => still.retain(|other| *other != node),
                Fault::Leave { node } => {
                    assert!(!down.contains(&node), "seed {seed}: {node} is down");
                    leaves += 1;
                }
                Fault::Remove { .. } => {
                    assert!(lost > 0, "seed {seed}: no member loses its disk");
                    lost -= 1;
                }
                Fault::Image { .. } | Fault::Clone { .. } => {
                    panic!("schedules must not clone disks")
                }
                _ => {}
            }
            assert!(down.len() + still.len() <= EXTENT.down_max, "seed {seed}");
            assert!(leaves <= EXTENT.leaves_max, "seed {seed}");
            assert!(
                crashes <= EXTENT.crashes_max && wipes <= EXTENT.wipes_max,
                "seed {seed}"
            );
        }
    }
}

#[test]
fn one_disk_alone_is_damaged_or_lost() {
    let extent = Extent {
        damages_max: 3,
        ..EXTENT
    };
    let mut most = 0;
    let mut both = false;
    for seed in 0..50 {
        let mut damaged = Vec::new();
        let mut lost = Vec::new();
        for timed in schedule(seed, extent) {
            match timed.fault {
                Fault::Damage { node, .. } => damaged.push(node),
                Fault::Wipe { node } => lost.push(node),
                _ => {}
            }
        }
        most = most.max(damaged.len());
        both |= !damaged.is_empty() && !lost.is_empty();
        damaged.append(&mut lost);
        assert!(
            damaged.windows(2).all(|pair| pair[0] == pair[1]),
            "seed {seed}: {damaged:?}"
        );
    }
    assert_eq!(most, extent.damages_max);
    assert!(both, "schedules with a lost disk also damage disks");
}

#[test]
fn a_region_goes_dark_as_often_as_it_may_and_comes_back() {
    let extent = Extent {
        nodes: 6,
        regions: 2,
        blackouts_max: 2,
        crashes_max: 0,
        wipes_max: 0,
        ..EXTENT
    };
    let mut most = 0;
    for seed in 0..100 {
        let mut down = Vec::new();
        let mut blackouts = 0;
        for timed in schedule(seed, extent) {
            match timed.fault {
                Fault::Crash { node, .. } | Fault::Kill { node } => down.push(node),
                Fault::Restart { node } => down.retain(|other| *other != node),
                _ => continue,
            }
            assert!(down.len() <= extent.down_max + 3, "seed {seed}: {down:?}");
            let dark = (0..2).any(|region| {
                (0..6)
                    .filter(|n| n % 2 == region)
                    .all(|n| down.contains(&n))
            });
            blackouts += usize::from(dark && matches!(timed.fault, Fault::Crash { .. }));
        }
        assert!(blackouts <= extent.blackouts_max, "seed {seed}");
        most = most.max(blackouts);
    }
    assert_eq!(most, extent.blackouts_max);
}

#[test]
fn every_kind_of_fault_happens() {
    let replacing = |seed| {
        schedule(
            seed,
            Extent {
                replaces: seed % 2 == 0,
                damages_max: 1,
                ..EXTENT
            },
        )
    };
    let faults = (0..40).flat_map(replacing).map(|timed| timed.fault);
    let kinds: std::collections::BTreeSet<String> = faults
        .map(|fault| {
            format!("{fault:?}")
                .split([' ', '{'])
                .next()
                .unwrap_or_default()
                .to_owned()
        })
        .collect();
    assert_eq!(kinds.len(), 23, "{kinds:?}");
}
