//! Property test of log replay with random damage. Replay may return only batches that were written, in
//! order, and must report every missing one.

use std::fs;
use std::path::Path;

use bytes::Bytes;
use proptest::prelude::{Just, any, prop_assert, prop_assert_eq, prop_oneof, proptest};

use super::directory::LastRun;
use super::frame::{Frame, Framing};
use super::replay::{ExpectedLog, replay};
use super::segment::Segment;
use crate::engine::{Batch, Lsn};
use ringkeep_fuzzing::any_damage;

/// Last batch of the log, which has two segments.
const LAST: u64 = 9;
const FIRST_OF_SECOND: u64 = 6;

/// Encodes a segment. Each batch is written when the one before the last is durable.
fn segment(number: u64, lsns: std::ops::Range<u64>) -> Vec<u8> {
    let framing = Framing::new(number);
    let mut bytes = framing.header(Lsn(lsns.start)).to_vec();
    for lsn in lsns {
        let mut batch = Batch::new();
        batch.put(
            Bytes::from(format!("\x01key-{lsn}")),
            Bytes::from(format!("value-{lsn}")),
        );
        batch.delete(Bytes::from(format!("\x01gone-{lsn}")));
        let mut frame = Vec::new();
        framing.write(&mut frame, Lsn(lsn), Lsn(lsn.saturating_sub(2)), &batch);
        bytes.extend_from_slice(&frame);
    }
    bytes
}

fn write(directory: &Path, number: u64, bytes: &[u8]) {
    fs::write(
        Segment {
            number,
            first: Lsn(0),
            bytes: 0,
        }
        .path(directory),
        bytes,
    )
    .unwrap();
}

proptest! {
    #[test]
    fn a_damaged_log_returns_only_written_data_and_reports_losses(
        damage in any_damage(),
        second in any::<bool>(),
        persisted in 0..=LAST,
        last_run in prop_oneof![Just(LastRun::Clean(Lsn(LAST))), Just(LastRun::Open("boot".to_owned()))],
        same_boot in any::<bool>(),
    ) {
        let directory = tempfile::tempdir().unwrap();
        let sound = [segment(1, 1..FIRST_OF_SECOND), segment(2, FIRST_OF_SECOND..LAST + 1)];
        for (number, bytes) in (1..).zip(&sound) {
            let damaged = second == (number == 2);
            write(directory.path(), number, &if damaged { damage.of(bytes) } else { bytes.clone() });
        }
        let clean = last_run == LastRun::Clean(Lsn(LAST));
        let same_boot = same_boot && !clean;
        let known = ExpectedLog { persisted: Lsn(persisted), last_run, same_boot, seen: None, synced: Lsn(0) };
        let mut read = Vec::new();
        let mut apply = |_segment, frame: &Frame<'_>| {
            read.push((frame.lsn.0, frame.payload.to_vec()));
            Ok(())
        };
        let replayed = replay(directory.path(), &known, &mut apply, &|| Ok(())).unwrap();
        prop_assert!(read.is_sorted_by_key(|(lsn, _)| *lsn) && replayed.next.0 > persisted);
        for (lsn, payload) in &read {
            let written = &sound[usize::from(*lsn >= FIRST_OF_SECOND)];
            prop_assert!(written.windows(payload.len()).any(|bytes| bytes == payload), "batch {}", lsn);
        }
        if replayed.lost.is_empty() {
            let lsns: Vec<u64> = read.iter().map(|(lsn, _)| *lsn).collect();
            let end = if clean { LAST } else { persisted + lsns.len() as u64 };
            prop_assert_eq!(lsns, (persisted + 1..=end).collect::<Vec<_>>());
        }
    }
}
