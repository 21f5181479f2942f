//! Tests of the two ways that spare the log: tables that callers write, and deltas.

use std::ops::Range;

use bytes::Bytes;
use tempfile::TempDir;

use super::DiskEngine;
use super::tests::{compact_all, key, open, put, settle, value, wait};
use crate::engine::{Batch, Engine, TableWriter};
use crate::key::Bounds;
use ringkeep_base::error::ErrorKind;

const COPIED: Bytes = Bytes::from_static(&[7; 1_000]);
/// Too few keys for a file, and enough.
const COUNTS: [u32; 2] = [100, 2_000];

fn bounds(numbers: &Range<u32>) -> Bounds {
    Bounds {
        from: key(numbers.start),
        to: key(numbers.end),
    }
}

fn table(engine: &DiskEngine, numbers: Range<u32>) -> Box<dyn TableWriter> {
    let mut table = engine.table_writer(bounds(&numbers)).unwrap();
    for number in numbers {
        table.put(key(number), COPIED).unwrap();
    }
    table
}

fn count(engine: &DiskEngine) -> usize {
    engine
        .scan(&key(0), &key(999_999), usize::MAX, usize::MAX)
        .unwrap()
        .items
        .len()
}

fn files(engine: &DiskEngine) -> u64 {
    engine
        .shared
        .tables
        .folder
        .join("tables")
        .read_dir()
        .unwrap()
        .count() as u64
}

#[test]
fn a_table_enters_the_last_level_past_the_log_and_survives_a_crash() {
    let directory = TempDir::new().unwrap();
    let engine = open(directory.path()).unwrap();
    let unfinished = table(&engine, 4_000..6_000);
    for numbers in [2_000..4_000, 0..2_000] {
        wait(table(&engine, numbers).finish()).unwrap();
    }
    assert_eq!(
        (
            engine.shared.tables.view().run(0).len(),
            engine.stats().log_bytes
        ),
        (2, 0)
    );
    drop(engine);
    let engine = open(directory.path()).unwrap();
    assert_eq!(
        wait(unfinished.finish()).unwrap_err().kind(),
        ErrorKind::Closed
    );
    assert_eq!((count(&engine), files(&engine)), (4_000, 2));
}

#[test]
fn writes_during_a_table_hide_its_values_even_after_a_compaction() {
    for keys in COUNTS {
        let directory = TempDir::new().unwrap();
        let engine = open(directory.path()).unwrap();
        let table = table(&engine, 0..keys);
        let mut batch = Batch::new();
        for number in 0..50 {
            batch.delete(key(number));
        }
        engine.apply(batch).unwrap();
        assert!(!engine.is_unused(&bounds(&(0..keys))).unwrap());
        // This scan remembers a gap.
        assert_eq!(count(&engine), 0);
        put(&engine, 60).unwrap();
        engine.flush().unwrap();
        engine.reclaim().unwrap();
        settle(&engine).unwrap();
        compact_all(&engine).unwrap();
        put(&engine, 61).unwrap();
        wait(table.finish()).unwrap();
        assert_eq!(count(&engine), keys as usize - 50);
        let found = [0, 60, 61, 62].map(|number| engine.get(&key(number)).unwrap());
        assert_eq!(
            found,
            [None, Some(value(60)), Some(value(61)), Some(COPIED)]
        );
    }
}

#[test]
fn a_table_refuses_wrong_keys_and_ends_with_its_range() {
    for keys in COUNTS {
        let directory = TempDir::new().unwrap();
        let engine = open(directory.path()).unwrap();
        let mut table = table(&engine, 0..keys);
        for wrong in [keys - 1, keys] {
            assert!(table.put(key(wrong), COPIED).is_err());
        }
        engine.drop_range(&key(0), &key(keys)).unwrap();
        settle(&engine).unwrap();
        assert!(wait(table.finish()).is_err());
        assert_eq!(count(&engine), 0);
    }
}

fn page(version: u32) -> Bytes {
    [&COPIED[..], format!("version {version}").as_bytes()]
        .concat()
        .into()
}

fn edit(engine: &DiskEngine, versions: Range<u32>) {
    for version in versions {
        let mut batch = Batch::new();
        for (number, version) in [(1, 0), (1, version), (2, version)] {
            batch.edit([&key(number), &[]], page(version));
        }
        engine.apply(batch).unwrap();
    }
}

#[test]
fn edits_log_only_their_changes_and_survive_crashes_and_flushes() {
    let directory = TempDir::new().unwrap();
    let mut engine = open(directory.path()).unwrap();
    for round in 0..4 {
        let before = engine.stats().log_bytes;
        edit(&engine, 0..100);
        assert!(engine.stats().log_bytes - before < 15_000);
        if round == 1 {
            engine.flush().unwrap();
        }
        edit(&engine, 100..103 + round);
        drop(engine);
        engine = open(directory.path()).unwrap();
        assert_eq!(engine.lost_at_opening(), []);
        for number in [1, 2] {
            assert_eq!(engine.get(&key(number)).unwrap(), Some(page(102 + round)));
        }
    }
}

#[test]
fn a_delta_whose_base_is_damaged_counts_as_lost() {
    let directory = TempDir::new().unwrap();
    let engine = open(directory.path()).unwrap();
    put(&engine, 0).unwrap();
    engine.flush().unwrap();
    edit(&engine, 0..5);
    engine.close().unwrap();
    let log = directory.path().join(super::directory::LOG);
    let segment = log
        .read_dir()
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .max()
        .unwrap();
    let mut bytes = std::fs::read(&segment).unwrap();
    bytes[500] ^= 1;
    std::fs::write(segment, bytes).unwrap();
    let engine = open(directory.path()).unwrap();
    assert_eq!(
        engine.lost_at_opening()[1].ranges,
        [1, 2].map(|number| Bounds::of_key(&key(number)))
    );
    assert_eq!(engine.get(&key(1)).unwrap(), None);
}

#[cfg(target_os = "linux")]
#[test]
fn no_table_waits_for_a_disk_that_cannot_read_another() {
    let directory = TempDir::new().unwrap();
    let engine = open(directory.path()).unwrap();
    wait(table(&engine, 0..2_000).finish()).unwrap();
    let unreadable = super::tests::files(&engine.shared.tables.folder.join("tables")).remove(0);
    let begun = table(&engine, 2_000..4_000);
    engine.shared.tables.release_files();
    super::damage_tests::while_unreadable(&unreadable, || {
        engine.get(&key(0)).unwrap_err();
        assert_eq!(wait(begun.finish()).unwrap_err().kind(), ErrorKind::Io);
        assert!(engine.table_writer(bounds(&(2_000..4_000))).is_none());
    });
    assert!(engine.shared.salvage().unwrap());
    wait(table(&engine, 2_000..4_000).finish()).unwrap();
    assert_eq!(count(&engine), 4_000);
}
