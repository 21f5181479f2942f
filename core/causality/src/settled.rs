//! Garbage collection of settled records. A record is settled if every owner holds exactly it and no older
//! one exists anywhere. It is then removed if it has no visible value; otherwise a long clock is truncated.

use super::siblings::Record;
use super::truncation::truncate_settled;

/// Settled records with more clock entries than this are truncated. It is twice the owners of a usual bucket,
/// plus two, so that a renewed copy or a change of owners does not make every record a candidate.
pub const CLOCK_ENTRIES_SETTLED: usize = 8;

/// Action for a settled record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Collect {
    /// Remove the record, as readers see no value.
    Remove,
    /// Shorten the clock.
    Truncate,
}

/// Returns the action for a record once it is settled, or `None` to keep it unchanged. `lww` means that the
/// bucket shows only the winner. `now_ms` decides which values have expired.
#[must_use]
pub fn collectable(record: &Record, lww: bool, now_ms: u64) -> Option<Collect> {
    let shows = if lww {
        record.shown(now_ms).is_some()
    } else {
        record.live(now_ms).next().is_some()
    };
    if !shows {
        return Some(Collect::Remove);
    }
    let long = record.clock.len() > CLOCK_ENTRIES_SETTLED;
    (long && truncate_settled(record).clock.len() < record.clock.len()).then_some(Collect::Truncate)
}

/// The earliest time at which the record may be collectable, in Unix milliseconds. 0 means now; `None` means
/// not before the next write.
#[must_use]
pub fn due_ms(record: &Record) -> Option<u64> {
    // No value has expired at time 0, so this finds tombstones.
    let dead = |sibling: &super::Sibling| !sibling.is_live(0);
    if record.siblings.is_empty()
        || record.siblings.iter().any(dead)
        || collectable(record, false, 0) == Some(Collect::Truncate)
    {
        return Some(0);
    }
    record
        .siblings
        .iter()
        .filter_map(|sibling| sibling.expires)
        .min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::siblings::tests::{dot, value};
    use crate::{Payload, Sibling};

    fn tombstone(node: u32, time: u64) -> Sibling {
        Sibling {
            dot: dot(node, time),
            payload: Payload::Tombstone,
            expires: None,
        }
    }

    fn until(node: u32, time: u64, expires: u64) -> Sibling {
        Sibling {
            expires: Some(expires),
            ..value(node, time)
        }
    }

    fn siblings(all: &[Sibling]) -> Record {
        let records = all.iter().map(|sibling| Record::first(sibling.clone()));
        records.reduce(|a, b| a.merge(&b)).unwrap_or_default()
    }

    #[test]
    fn only_records_without_a_visible_value_are_collectable() {
        let cases = [
            (
                siblings(&[tombstone(1, 5)]),
                Some(Collect::Remove),
                Some(Collect::Remove),
            ),
            (siblings(&[value(1, 5)]), None, None),
            // The winner is dead, but a `siblings` bucket still shows the other value.
            (
                siblings(&[value(1, 5), tombstone(2, 6)]),
                Some(Collect::Remove),
                None,
            ),
            (siblings(&[tombstone(1, 5), value(2, 6)]), None, None),
            (
                siblings(&[tombstone(1, 5), until(2, 6, 100)]),
                Some(Collect::Remove),
                Some(Collect::Remove),
            ),
            (siblings(&[tombstone(1, 5), until(2, 6, 101)]), None, None),
            (
                Record::default(),
                Some(Collect::Remove),
                Some(Collect::Remove),
            ),
        ];
        for (record, lww, all) in cases {
            assert_eq!(
                (
                    collectable(&record, true, 100),
                    collectable(&record, false, 100)
                ),
                (lww, all),
                "{record:?}"
            );
        }
    }

    #[test]
    fn a_clock_of_more_than_eight_entries_is_cut_if_some_have_no_sibling() {
        let mut record = Record::first(value(1, 1));
        for node in 2..=8 {
            record = record.replace(value(node, u64::from(node)));
        }
        assert_eq!(
            (collectable(&record, true, 0), due_ms(&record)),
            (None, None)
        );
        let long = record.replace(value(9, 9));
        assert_eq!(
            (collectable(&long, true, 0), due_ms(&long)),
            (Some(Collect::Truncate), Some(0))
        );
        assert_eq!(collectable(&truncate_settled(&long), true, 0), None);
        let crowd: Vec<_> = (1..=20).map(|node| value(node, 5)).collect();
        assert_eq!(
            collectable(&siblings(&crowd), false, 0),
            None,
            "every clock entry has a sibling"
        );
    }

    #[test]
    fn a_record_is_due_when_the_first_of_its_siblings_may_be_dead() {
        assert_eq!(due_ms(&siblings(&[value(1, 5)])), None);
        assert_eq!(
            due_ms(&siblings(&[value(1, 5), until(2, 6, 70), until(3, 6, 60)])),
            Some(60)
        );
        assert_eq!(
            due_ms(&siblings(&[until(2, 6, 70), tombstone(3, 7)])),
            Some(0)
        );
    }
}
