//! Failure detection in large clusters: dead members are found quickly, live ones are never considered down,
//! and the cost of a round is limited.
use std::collections::BTreeSet;

use ringkeep_base::NodeNumber;
use ringkeep_membership::MemberState;
use ringkeep_testing::crowd::{Condition, Crowd, Loss};
use tokio::time::Instant;

const FIRST: NodeNumber = NodeNumber(1);
const SECOND: NodeNumber = NodeNumber(2);
const SEEDS: u64 = 1_000;

fn none() -> Loss {
    Box::new(|_, _, _| false)
}

fn run(crowd: &mut Crowd, rounds: usize) {
    for _ in 0..rounds {
        crowd.round();
    }
}

fn well(size: u32, seed: u64, loss: Loss, rounds: usize) -> Crowd {
    let mut crowd = Crowd::new(size, seed, Instant::now(), none());
    run(&mut crowd, rounds);
    crowd.set_loss(loss);
    crowd
}

/// Runs rounds in which no member may be considered down.
fn nobody_is_down(
    crowd: &mut Crowd,
    size: u32,
    rounds: u32,
    seed: u64,
    except: Option<NodeNumber>,
) {
    for round in 0..rounds {
        crowd.round();
        for at in (1..=size).map(NodeNumber).filter(|at| Some(*at) != except) {
            for of in (1..=size).map(NodeNumber).filter(|of| *of != at) {
                let member_state = crowd.member_state(at, of);
                assert_ne!(
                    member_state,
                    MemberState::Down,
                    "seed {seed}, round {round}: n{of} at n{at}"
                );
            }
        }
    }
    assert_eq!(crowd.refused(), 0, "seed {seed}");
}

#[test]
fn a_dead_member_is_down_everywhere_within_a_few_rounds() {
    for (size, seed, rounds) in [(2, 1, 3), (3, 2, 3), (5, 3, 4), (10, 4, 6), (300, 5, 12)] {
        let mut crowd = well(size, seed, none(), 20);
        crowd.set(SECOND, Condition::Dead);
        run(&mut crowd, rounds);
        let others = usize::try_from(size).unwrap() - 1;
        assert_eq!(
            crowd.holding(SECOND, MemberState::Down),
            others,
            "of {size} members"
        );
        assert_eq!(crowd.holding(FIRST, MemberState::Down), 0);
    }
}

#[test]
fn a_paused_member_is_down_within_ten_rounds_and_up_once_it_resumes() {
    for (size, seed) in [(2, 1), (3, 2), (5, 3), (10, 4)] {
        let mut crowd = well(size, seed, none(), 20);
        crowd.set(SECOND, Condition::Paused);
        run(&mut crowd, 10);
        let others = usize::try_from(size).unwrap() - 1;
        assert_eq!(
            crowd.holding(SECOND, MemberState::Down),
            others,
            "of {size} members"
        );
        crowd.set(SECOND, Condition::Well);
        run(&mut crowd, 4);
        assert_eq!(
            crowd.holding(SECOND, MemberState::Up),
            others,
            "of {size} members"
        );
    }
}

#[test]
fn a_paused_member_of_a_large_cluster_is_down_within_thirty_rounds_and_up_once_it_resumes() {
    let mut crowd = well(300, 7, none(), 20);
    for (condition, rounds, state) in [
        (Condition::Paused, 30, MemberState::Down),
        (Condition::Well, 12, MemberState::Up),
    ] {
        crowd.set(SECOND, condition);
        run(&mut crowd, rounds);
        assert_eq!(crowd.holding(SECOND, state), 299, "{state:?}");
    }
}

#[test]
fn each_side_of_a_split_in_a_large_cluster_finds_the_other_down_and_then_up_again() {
    const SIZE: u32 = 120;
    // One node alone, two that are not neighbours, a block, two halves, and every third node.
    let sides: [fn(u32) -> bool; 5] = [
        |node| node == 9,
        |node| node % 70 == 1,
        |node| node <= 20,
        |node| node <= 60,
        |node| node % 3 == 0,
    ];
    for (seed, side) in (0..).zip(sides) {
        let mut crowd = well(
            SIZE,
            seed,
            Box::new(move |from, to, _| side(from.0) != side(to.0)),
            20,
        );
        for across in [MemberState::Down, MemberState::Up] {
            run(&mut crowd, 60);
            for (at, of) in (1..=SIZE).flat_map(|at| (1..=SIZE).map(move |of| (at, of))) {
                let expected = if side(at) == side(of) {
                    MemberState::Up
                } else {
                    across
                };
                assert_eq!(
                    crowd.member_state(NodeNumber(at), NodeNumber(of)),
                    expected,
                    "split {seed}: n{of} at n{at}"
                );
            }
            crowd.set_loss(none());
        }
    }
}

#[test]
fn a_member_of_a_large_cluster_gossips_with_few_others() {
    let (sender, links) = std::sync::mpsc::channel();
    let mut crowd = well(
        300,
        8,
        Box::new(move |from, to, _| sender.send((from, to)).is_err()),
        0,
    );
    run(&mut crowd, 100);
    assert_eq!(crowd.holding(SECOND, MemberState::Up), 299);
    let peers: BTreeSet<_> = links
        .try_iter()
        .filter(|(from, _)| *from == FIRST)
        .collect();
    assert_eq!(peers.len(), 24);
}

#[test]
fn bytes_for_a_death_grow_at_most_with_the_logarithm_of_the_members() {
    let cost = |size: u32| {
        let mut crowd = well(size, 5, none(), 30);
        let quiet: u64 = (0..30).map(|_| crowd.round()).sum();
        crowd.set(SECOND, Condition::Dead);
        let bytes = (0..30).map(|_| crowd.round()).sum::<u64>();
        let size = u64::from(size);
        (bytes / (size - 1)).saturating_sub(quiet / size)
    };
    let (few, many) = (cost(100), cost(400));
    assert!(
        many <= few * 3 / 2,
        "100 members: {few} B each, 400: {many} B"
    );
}

#[test]
fn healthy_members_of_a_large_cluster_are_not_suspected() {
    let size = 300;
    let mut crowd = well(size, 6, none(), 0);
    crowd.acquaint();
    for round in 0..60 {
        crowd.round();
        let suspected = (1..=size)
            .map(|of| crowd.holding(NodeNumber(of), MemberState::Suspect))
            .sum::<usize>();
        assert_eq!(suspected, 0, "round {round}");
    }
}

#[test]
fn one_way_loss_on_one_link_marks_no_member_as_down() {
    for seed in 0..SEEDS {
        let size = 3 + u32::try_from(seed % 5).unwrap();
        let loss: Loss = Box::new(|from, to, _| (from, to) == (FIRST, SECOND));
        let mut crowd = well(size, seed, loss, 10);
        nobody_is_down(&mut crowd, size, 40, seed, None);
    }
}

#[test]
fn forty_per_cent_of_loss_marks_no_member_as_down() {
    for seed in 0..SEEDS {
        let size = 3 + u32::try_from(seed % 5).unwrap();
        let mut crowd = well(size, seed, Box::new(|_, _, random| random % 100 < 40), 10);
        nobody_is_down(&mut crowd, size, 40, seed, None);
    }
}

#[test]
fn a_member_that_receives_nothing_marks_no_other_as_down() {
    for seed in 0..SEEDS {
        let size = 3 + u32::try_from(seed % 5).unwrap();
        // The first member's messages arrive, but it receives none.
        let mut crowd = well(size, seed, Box::new(|_, to, _| to == FIRST), 10);
        nobody_is_down(&mut crowd, size, 40, seed, Some(FIRST));
    }
}

#[test]
fn a_minority_routes_around_what_it_cannot_reach() {
    let mut crowd = well(
        5,
        9,
        Box::new(|from, to, _| (from <= SECOND) != (to <= SECOND)),
        20,
    );
    run(&mut crowd, 12);
    for (at, of) in [(1, 3), (1, 4), (2, 5), (3, 1), (4, 2)] {
        assert_eq!(
            crowd.member_state(NodeNumber(at), NodeNumber(of)),
            MemberState::Down,
            "n{of} at n{at}"
        );
    }
    assert_eq!(crowd.member_state(FIRST, SECOND), MemberState::Up);
    assert_eq!(
        crowd.member_state(NodeNumber(4), NodeNumber(5)),
        MemberState::Up
    );
}

#[test]
fn two_data_centres_find_each_other_again_after_a_lost_link() {
    let third = NodeNumber(3);
    let mut crowd = well(
        6,
        11,
        Box::new(move |from, to, _| (from <= third) != (to <= third)),
        20,
    );
    run(&mut crowd, 12);
    let across = |crowd: &Crowd, member_state| {
        let pairs = (1..=3)
            .flat_map(|here| (4..=6).map(move |there| (NodeNumber(here), NodeNumber(there))));
        pairs
            .filter(|(a, b)| {
                crowd.member_state(*a, *b) == member_state
                    && crowd.member_state(*b, *a) == member_state
            })
            .count()
    };
    assert_eq!(across(&crowd, MemberState::Down), 9);
    assert_eq!(crowd.member_state(FIRST, SECOND), MemberState::Up);
    crowd.set_loss(none());
    run(&mut crowd, 6);
    assert_eq!(across(&crowd, MemberState::Up), 9);
}

#[test]
fn bytes_of_a_quiet_round_grow_at_most_with_the_logarithm_of_the_members() {
    let cost = |size: u32| {
        let mut crowd = well(size, 5, none(), 0);
        crowd.acquaint();
        crowd.round();
        let bytes: u64 = (0..5).map(|_| crowd.round()).sum();
        #[expect(clippy::cast_precision_loss, reason = "far below 2^53")]
        let cost = bytes as f64 / 5.0 / f64::from(size);
        cost
    };
    let costs: Vec<(u32, f64)> = [3, 10, 100, 400].map(|size| (size, cost(size))).into();
    for pair in costs.windows(2) {
        let [(few, low), (many, high)] = pair else {
            continue;
        };
        let logarithm = f64::from(*many).ln() / f64::from(*few).ln();
        assert!(
            high / low <= logarithm,
            "{few} members: {low:.0} B, {many}: {high:.0} B"
        );
    }
}
