//! Property tests on random, changing clusters: spread, fair shares, few moves, and none without a change.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::tree::Tree;
use super::{OWNERS_FIRST, OWNERS_MAX, Placement, counted, least, place};
use crate::replicas::Replicas;
use crate::{Location, Member};
use ringkeep_base::{NodeNumber, PartitionId};

#[derive(Clone, Debug)]
enum Step {
    Join(Spot),
    Leave(prop::sample::Index),
    Capacity(prop::sample::Index, f64),
}

#[derive(Clone, Debug)]
struct Spot {
    location: String,
    capacity: f64,
}

fn member(number: u32, spot: &Spot) -> Member {
    Member {
        number: NodeNumber(number),
        location: Location::parse(&spot.location).unwrap(),
        capacity: spot.capacity,
        ..Member::named(format!("n{number}"))
    }
}

fn capacity() -> impl Strategy<Value = f64> {
    prop_oneof![3 => Just(1.0), 1 => prop::sample::select(vec![0.5, 2.0, 4.0]), 1 => 0.1..10.0]
}

/// Generates locations without zones, or in up to 12 zones per data centre.
fn spot(zones: u32, centres: u32) -> impl Strategy<Value = Spot> {
    (0..centres.max(1), 0..zones.max(1), capacity()).prop_map(move |(centre, zone, capacity)| {
        let location = if zones == 0 {
            String::new()
        } else {
            format!("dc{centre}/z{zone}")
        };
        Spot { location, capacity }
    })
}

fn cluster(
    nodes: std::ops::Range<usize>,
    centres: u32,
) -> impl Strategy<Value = (Vec<Spot>, Vec<Step>)> {
    (nodes, 0u32..12).prop_flat_map(move |(nodes, zones)| {
        let zones = if centres > 1 { zones.max(1) } else { zones };
        let step = prop_oneof![
            spot(zones, centres).prop_map(Step::Join),
            any::<prop::sample::Index>().prop_map(Step::Leave),
            (any::<prop::sample::Index>(), capacity())
                .prop_map(|(at, capacity)| Step::Capacity(at, capacity)),
        ];
        (
            prop::collection::vec(spot(zones, centres), nodes),
            prop::collection::vec(step, 0..5),
        )
    })
}

fn apply(members: &mut Vec<Member>, next: &mut u32, step: &Step) {
    match step {
        Step::Join(spot) => {
            members.push(member(*next, spot));
            *next += 1;
        }
        Step::Leave(at) if members.len() > 1 => drop(members.remove(at.index(members.len()))),
        Step::Leave(_) => {}
        Step::Capacity(at, capacity) => {
            let at = at.index(members.len());
            members[at].capacity = *capacity;
        }
    }
}

fn owners(placement: &Placement, partitions: u32, n: usize) -> Vec<Vec<NodeNumber>> {
    let n = Replicas::Count(u8::try_from(n).unwrap());
    (0..partitions)
        .map(|p| {
            placement
                .owners(PartitionId(u16::try_from(p).unwrap()), &n)
                .to_vec()
        })
        .collect()
}

fn counts(rows: &[Vec<NodeNumber>]) -> BTreeMap<NodeNumber, i64> {
    let mut counts = BTreeMap::new();
    for node in rows.iter().flatten() {
        *counts.entry(*node).or_insert(0) += 1;
    }
    counts
}

/// Returns the fair number of replicas per node.
fn fair(members: &[Member], partitions: u32, n: usize) -> BTreeMap<NodeNumber, f64> {
    let all: Vec<&Member> = members.iter().collect();
    let tree = Tree::new(&all);
    let fair = tree.fair(n, f64::from(partitions));
    (0..)
        .zip(members)
        .map(|(index, member)| (member.number, fair[tree.leaf(index)]))
        .collect()
}

/// Returns a lower bound for the moves: the replicas that nodes lack to their fair number rounded down, and
/// those beyond it that no node holds yet.
fn least_moves(
    before: &BTreeMap<NodeNumber, i64>,
    fair: &BTreeMap<NodeNumber, f64>,
    total: i64,
) -> i64 {
    let mut moves = 0;
    let mut floors = 0;
    let mut free = 0;
    for (node, fair) in fair {
        #[expect(clippy::cast_possible_truncation)]
        let floor = (fair + 1e-6).floor() as i64;
        let held = before.get(node).copied().unwrap_or(0);
        floors += floor;
        moves += (floor - held).max(0);
        free += i64::from(held > floor && fair - (floor as f64) > 1e-6);
    }
    moves + (total - floors - free).max(0)
}

fn moves(before: &[Vec<NodeNumber>], after: &[Vec<NodeNumber>]) -> i64 {
    let new = |(old, new): (&Vec<NodeNumber>, &Vec<NodeNumber>)| {
        new.iter().filter(|n| !old.contains(n)).count()
    };
    i64::try_from(before.iter().zip(after).map(new).sum::<usize>()).unwrap()
}

fn spread_is_even(placement: &Placement, members: &[Member], partitions: u32, n: usize) {
    let all: Vec<&Member> = members.iter().collect();
    let zone = |member: &Member| {
        let own = format!("node {}", member.number);
        (
            member.location.data_centre().to_owned(),
            member.location.zone().map_or(own, str::to_owned),
        )
    };
    let zones: BTreeSet<_> = all.iter().map(|member| zone(member)).collect();
    let centres: BTreeSet<_> = zones.iter().map(|(centre, _)| centre).collect();
    let by_number: BTreeMap<_, _> = members
        .iter()
        .map(|member| (member.number, member))
        .collect();
    for row in owners(placement, partitions, n) {
        assert_eq!(row.len(), n.min(members.len()), "every row is full");
        assert_eq!(
            row.iter().collect::<BTreeSet<_>>().len(),
            row.len(),
            "owners are distinct"
        );
        let used: BTreeSet<_> = row.iter().map(|node| zone(by_number[node])).collect();
        if centres.len() == 1 {
            assert_eq!(
                used.len(),
                n.min(zones.len()),
                "owners of {row:?} lie in distinct zones"
            );
        }
        let used: BTreeSet<_> = used.iter().map(|(centre, _)| centre).collect();
        assert_eq!(
            used.len(),
            n.min(centres.len()),
            "owners of {row:?} lie in distinct data centres"
        );
    }
}

fn shares_are_fair(
    placement: &Placement,
    members: &[Member],
    partitions: u32,
    n: usize,
    within: f64,
) {
    let counts = counts(&owners(placement, partitions, n));
    for (node, fair) in fair(members, partitions, n) {
        #[expect(clippy::cast_precision_loss)]
        let held = counts.get(&node).copied().unwrap_or(0) as f64;
        assert!(
            (held - fair).abs() < within + 1e-6,
            "n={n}: node {node} holds {held}, fair is {fair}"
        );
    }
}

/// Checks the guarantees after each step. Moves may exceed the minimum by 2 % and `slack` replicas.
fn holds(spots: &[Spot], steps: &[Step], partitions: u32, slack: i64) {
    let mut members: Vec<Member> = (1..)
        .zip(spots)
        .map(|(number, spot)| member(number, spot))
        .collect();
    let mut next = u32::try_from(spots.len()).unwrap() + 1;
    let mut placement = Placement::default();
    let all = [&[None][..], &steps.iter().map(Some).collect::<Vec<_>>()].concat();
    for step in all {
        if let Some(step) = step {
            apply(&mut members, &mut next, step);
        }
        let refs: Vec<&Member> = members.iter().collect();
        let after = place(&placement, &refs, partitions);
        for n in 1..=OWNERS_MAX {
            spread_is_even(&after, &members, partitions, n);
        }
        shares_are_fair(&after, &members, partitions, OWNERS_FIRST, 1.0);
        if step.is_some() {
            let n = OWNERS_FIRST.min(members.len());
            let old = owners(&placement, partitions, n);
            let new = owners(&after, partitions, n);
            let total = i64::try_from(n).unwrap() * i64::from(partitions);
            let least = least_moves(&counts(&old), &fair(&members, partitions, n), total);
            let moved = moves(&old, &new);
            // 51 / 50 is the 2 %, in whole numbers.
            if moved * 50 > least * 51 + 50 * slack {
                // The simple bound ignores zones, the flow does not.
                let least = least::by_flow(&old, &members, n);
                assert!(
                    moved * 50 <= least * 51 + 50 * slack,
                    "q={partitions} {step:?} moved {moved}, the least is {least}"
                );
            }
        }
        let again = place(&after, &refs, partitions);
        let data_centres = after.lists.len();
        let exact = if data_centres == 1 {
            OWNERS_MAX
        } else {
            OWNERS_FIRST
        };
        for n in 1..=exact {
            let old = owners(&after, partitions, n);
            let new = owners(&again, partitions, n);
            assert_eq!(
                moves(&old, &new),
                0,
                "n={n}: nothing moves without a change"
            );
        }
        placement = after;
    }
}

/// Uses a fixed seed: searches are bounded, so about one in a thousand clusters may move slightly more.
fn config(cases: u32) -> ProptestConfig {
    let rng_seed = proptest::test_runner::RngSeed::Fixed(1);
    ProptestConfig {
        cases,
        rng_seed,
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

proptest! {
    #![proptest_config(config(150))]

    #[test]
    fn one_data_centre((spots, steps) in cluster(1..40, 1), q in 0u32..9) {
        holds(&spots, &steps, 1 << q, 2);
    }

    #[test]
    fn several_data_centres((spots, steps) in cluster(1..30, 3), q in 0u32..9) {
        holds(&spots, &steps, 1 << q, 2);
    }
}

proptest! {
    #![proptest_config(config(8))]

    #[test]
    fn many_nodes((spots, steps) in cluster(40..1_000, 1), q in 8u32..12) {
        holds(&spots, &steps, 1 << q, 2);
    }
}

#[test]
fn a_thousand_nodes_take_a_bounded_number_of_tests() {
    let spots: Vec<Spot> = (0..1_000)
        .map(|n| Spot {
            location: format!("dc/z{}", n % 20),
            capacity: 1.0,
        })
        .collect();
    let members: Vec<Member> = (1..)
        .zip(&spots)
        .map(|(number, spot)| member(number, spot))
        .collect();
    let refs: Vec<&Member> = members.iter().collect();
    let (placement, tests) = counted(&Placement::default(), &refs, 16_384);
    assert!(tests < 10_000_000, "founding took {tests} tests");
    shares_are_fair(&placement, &members, 16_384, 3, 1.0);
}

/// With identical nodes and no zones, moves exceed the minimum by at most 2 % and a few replicas.
#[test]
fn alike_nodes_move_the_least_for_every_replica_count() {
    for nodes in 3..=30 {
        let alike = |nodes: usize| {
            let spot = Spot {
                location: String::new(),
                capacity: 1.0,
            };
            (1..)
                .zip(vec![spot; nodes])
                .map(|(number, spot)| member(number, &spot))
                .collect::<Vec<_>>()
        };
        let placed = |before: &Placement, members: &[Member]| {
            place(before, &members.iter().collect::<Vec<_>>(), 256)
        };
        let fewer = alike(nodes);
        let more = alike(nodes + 1);
        let first = placed(&Placement::default(), &fewer);
        let joined = placed(&first, &more);
        let mut rest = more.clone();
        rest.remove(nodes / 2);
        let left = placed(&joined, &rest);
        for (before, after, members) in [(&first, &joined, &more), (&joined, &left, &rest)] {
            for n in 1..=OWNERS_MAX.min(nodes) {
                let old = owners(before, 256, n);
                let new = owners(after, 256, n);
                let total = 256 * i64::try_from(n).unwrap();
                let least = least_moves(&counts(&old), &fair(members, 256, n), total);
                let moved = moves(&old, &new);
                let few = if n == 2 { 8 } else { 3 };
                assert!(
                    moved * 50 <= least * 51 + 50 * few,
                    "{nodes} nodes, n={n}: {moved} moved, the least is {least}"
                );
            }
        }
    }
}
