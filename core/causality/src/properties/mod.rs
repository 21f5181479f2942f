//! Property tests on random records and histories (proptest).
//! The reference models use sets of writes instead of clocks, and a register instead of siblings.

mod dots;
mod encoding;
mod fuzz;
mod merge;
mod truncation;
mod vectors;

use bytes::Bytes;
use proptest::prelude::{Just, Strategy, any, prop};

use super::siblings::tests::dot;
use super::{Clock, Payload, Record, Sibling};
use ringkeep_base::Dot;

/// The sibling of a dot. Payload and expiry follow from the dot, because a dot identifies one write.
fn sibling_of(dot: Dot) -> Sibling {
    let payload = match dot.time.0 % 3 {
        0 => Payload::Tombstone,
        _ => Payload::Value(Bytes::from(format!("{}@{}", dot.actor, dot.time))),
    };
    let expires = (dot.time.0 % 4 == 1).then_some(dot.time.0 * 10);
    Sibling {
        dot,
        payload,
        expires,
    }
}

fn any_dot() -> impl Strategy<Value = Dot> {
    (1..6_u32, 1..9_u64).prop_map(|(node, time)| dot(node, time))
}

fn any_clock() -> impl Strategy<Value = Clock> {
    prop::collection::vec(any_dot(), 0..6).prop_map(|dots| dots.into_iter().collect())
}

/// Any valid record: siblings are sorted, covered by the clock and determined by their dots.
fn any_record() -> impl Strategy<Value = Record> {
    any_clock()
        .prop_flat_map(|clock| {
            let mut covered: Vec<Dot> = clock
                .iter()
                .flat_map(|(actor, until)| (1..=until.0).map(move |time| dot(actor.node.0, time)))
                .collect();
            covered.sort_unstable();
            let count = covered.len();
            (
                Just(clock),
                Just(covered),
                prop::collection::vec(any::<bool>(), count),
            )
        })
        .prop_map(|(clock, covered, chosen)| {
            let siblings = covered
                .into_iter()
                .zip(chosen)
                .filter(|(_, chosen)| *chosen)
                .map(|(dot, _)| sibling_of(dot))
                .collect();
            Record { clock, siblings }
        })
}
