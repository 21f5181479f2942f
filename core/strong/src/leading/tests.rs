//! Tests of a leader's majorities: when a batch is committed, and when a read is confirmed.

use super::*;

fn leading(sets: &[&[u32]]) -> Leading {
    leading_in(Term::JOINT_ROUND, sets)
}

fn leading_in(round: u32, sets: &[&[u32]]) -> Leading {
    let sets = sets
        .iter()
        .map(|set| set.iter().map(|node| NodeNumber(*node)).collect())
        .collect();
    let term = Term {
        leader: NodeNumber(1),
        round,
        ..Term::default()
    };
    Leading::new(term, Time(1), Position::default(), sets, 0)
}

#[tokio::test]
async fn a_batch_is_committed_by_a_majority_of_each_set() {
    let mut alone = leading(&[&[1]]);
    assert!(!alone.is_settled(Time(1)));
    alone.stored(Time(1));
    assert!(alone.is_settled(Time(1)));
    let mut joint = leading(&[&[1, 2, 3], &[1, 3, 4]]);
    joint.stored(Time(5));
    let at = |version| Position {
        term: Term::default(),
        version: Time(version),
    };
    joint.followed(NodeNumber(2), at(5), 0);
    assert_eq!(
        joint.committed,
        Time(0),
        "the next owners have confirmed nothing"
    );
    joint.followed(NodeNumber(4), at(3), 0);
    assert_eq!(joint.committed, Time(3));
    joint.followed(NodeNumber(3), at(4), 0);
    assert_eq!(joint.committed, Time(4));
}

#[test]
fn learners_count_only_after_their_promotion() {
    let mut leading = leading_in(1, &[&[1], &[1, 2, 3]]);
    leading.first = Time(3);
    leading.stored(Time(5));
    assert!(leading.is_settled(Time(5)) && !leading.depends_on(NodeNumber(2)));
    leading.followed(
        NodeNumber(2),
        Position {
            term: leading.term,
            version: Time(1),
        },
        0,
    );
    assert!(
        !leading.may_promote(|node| node != NodeNumber(3)),
        "it has only the first of the old batches"
    );
    leading.followed(
        NodeNumber(2),
        Position {
            term: leading.term,
            version: Time(5),
        },
        0,
    );
    assert!(
        !leading.may_promote(|_| true),
        "the other learner is up, and lacks the data"
    );
    assert!(leading.may_promote(|node| node != NodeNumber(3)));
}

#[tokio::test]
async fn a_read_waits_for_a_confirmation_from_after_its_arrival() {
    let mut leading = leading(&[&[1, 2, 3]]);
    leading.stored(Time(1));
    let at = Position {
        term: leading.term,
        version: Time(1),
    };
    leading.followed(NodeNumber(2), at, leading.read_index());
    assert!(leading.is_settled(Time(1)));
    let earlier = leading.read_index();
    leading.next_read_index();
    assert!(!leading.is_settled(Time(1)));
    let env = ringkeep_base::Env::system(tokio::runtime::Handle::current()).unwrap();
    let settlement = crate::settlement::Settlement::default();
    leading.wait(Time(1), env.now(), settlement.waiter());
    leading.followed(NodeNumber(3), at, earlier);
    assert!(
        leading.has_waiting(),
        "the update started before the read, so it cannot confirm it"
    );
    leading.followed(NodeNumber(2), at, leading.read_index());
    assert!(matches!(settlement.into_results()[..], [Some(Ok(()))]));
}
