//! Tests that costs follow the change, not the size of the data: dropped ranges, deleted keys, snapshots and the
//! scrub. They count bytes and entries. Small tables give a few megabytes the shape of a large database.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

use tempfile::TempDir;

use super::compaction::Compaction;
use super::damage_tests::copy_all;
use super::scrub::Scrub;
use super::tests::{compact_all, key, put, settings, settle, wait};
use super::{DiskEngine, DiskSettings};
use crate::engine::{Batch, Engine};

const TABLE_BYTES: u64 = 64 << 10;

thread_local! {
    /// The entries that the scans of this thread have read.
    pub(super) static ENTRIES_READ: Cell<u64> = const { Cell::new(0) };
}

fn open(path: &Path) -> DiskEngine {
    DiskEngine::open(
        path,
        DiskSettings {
            table_bytes: TABLE_BYTES,
            ..settings()
        },
    )
    .unwrap()
}

/// Puts values of this size, or deletes the keys.
fn write(engine: &DiskEngine, numbers: impl Iterator<Item = u32>, bytes: Option<usize>) {
    let mut batch = Batch::new();
    for number in numbers {
        match bytes {
            Some(bytes) => batch.put(key(number), vec![7; bytes].into()),
            None => batch.delete(key(number)),
        }
    }
    engine.apply(batch).unwrap();
}

/// An engine with values of 1,000 bytes in the tables of several levels.
fn filled(count: u32) -> (TempDir, DiskEngine) {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    for part in 0..10 {
        write(&engine, (part..count).step_by(10), Some(1_000));
        engine.flush().unwrap();
    }
    // This also empties level 0, so that the next flush starts no ordinary compaction.
    engine.reclaim().and_then(|()| settle(&engine)).unwrap();
    (directory, engine)
}

/// The sizes of the tables by their numbers.
fn tables(engine: &DiskEngine) -> BTreeMap<u64, u64> {
    engine
        .shared
        .tables
        .view()
        .iter()
        .map(|table| (table.id(), table.bytes()))
        .collect()
}

/// Runs a change and all background work after it. Returns the size of the tables that are new.
fn rewritten(engine: &DiskEngine, change: impl FnOnce()) -> u64 {
    let before = tables(engine);
    change();
    for _ in 0..2 {
        settle(engine)
            .and_then(|()| engine.flush())
            .and_then(|()| settle(engine))
            .unwrap();
    }
    tables(engine)
        .iter()
        .filter(|(id, _)| !before.contains_key(id))
        .map(|(_, bytes)| bytes)
        .sum()
}

fn count(engine: &DiskEngine, numbers: Range<u32>) -> usize {
    engine
        .scan(
            &key(numbers.start),
            &key(numbers.end),
            usize::MAX,
            usize::MAX,
        )
        .unwrap()
        .items
        .len()
}

#[test]
fn the_size_of_a_range_is_estimated_from_the_tables() {
    let (_directory, engine) = filled(4_000);
    let percent =
        |from, to| engine.estimate_bytes(&key(from), &key(to)) * 100 / engine.stats().table_bytes;
    assert_eq!((percent(0, 4_000), percent(4_000, 5_000)), (100, 0));
    assert!((20..30).contains(&percent(1_000, 2_000)));
}

#[test]
fn a_merge_spares_the_tables_between_its_keys() {
    let (_directory, engine) = filled(200);
    let bytes = rewritten(&engine, || {
        for _ in 0..super::seeks::RUNS {
            write(&engine, [0, 200].into_iter(), Some(10));
            engine.flush().unwrap();
        }
    });
    assert_eq!(engine.shared.tables.view().runs, 0);
    assert!(bytes < 2 * TABLE_BYTES, "{bytes} bytes");
    assert_eq!(count(&engine, 0..300), 201);
}

#[test]
fn small_dropped_ranges_rewrite_little_and_are_forgotten() {
    let (directory, engine) = filled(6_000);
    let drop_all =
        || (0..100).for_each(|at| engine.drop_range(&key(at * 60), &key(at * 60 + 1)).unwrap());
    let bytes = rewritten(&engine, drop_all);
    assert!(
        bytes < engine.stats().table_bytes / 10,
        "{bytes} bytes were written"
    );
    assert_eq!(
        (engine.shared.dropped.list(), count(&engine, 0..6_000)),
        (Vec::new(), 5_900)
    );
    drop(engine);
    let engine = open(directory.path());
    assert_eq!(
        (engine.shared.dropped.list(), count(&engine, 0..6_000)),
        (Vec::new(), 5_900)
    );
}

#[test]
fn a_large_dropped_range_frees_its_space_and_leaves_the_other_tables() {
    let (_directory, engine) = filled(6_000);
    let before = engine.stats().table_bytes;
    let bytes = rewritten(&engine, || {
        engine.drop_range(&key(1_000), &key(4_000)).unwrap();
    });
    assert!(bytes < before / 10, "{bytes} bytes were written");
    assert!(
        engine.stats().table_bytes < before * 6 / 10,
        "{before} bytes, now {:?}",
        engine.stats()
    );
    assert_eq!(count(&engine, 0..6_000), 3_000);
}

#[test]
fn compaction_frees_a_dropped_range_before_it_is_cleared() {
    let (_directory, engine) = filled(6_000);
    let before = engine.stats().table_bytes;
    let merging = engine.shared.merging.lock();
    engine.drop_range(&key(1), &key(5_999)).unwrap();
    let tables = &engine.shared.tables;
    for table in tables.view().iter() {
        table.garbage.store(table.bytes(), Ordering::Release);
    }
    while let Some(step) = Compaction::of_garbage(&tables.view()) {
        let compacted = engine.shared.compact(&tables.view(), &step, &mut || true);
        compacted.unwrap();
    }
    assert!(engine.stats().table_bytes < before / 10);
    drop(merging);
    settle(&engine).unwrap();
    assert_eq!(count(&engine, 0..6_000), 2);
}

#[test]
fn a_key_that_a_sealed_memtable_deletes_stays_gone_if_its_drop_is_replayed() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    write(&engine, 0..2, Some(1));
    engine.flush().unwrap();
    let shared = &engine.shared;
    let merging = shared.merging.lock();
    let flushing = shared.flushing.lock();
    write(&engine, 0..1, None);
    shared.seal_now(&mut shared.stack.write()).unwrap();
    engine.drop_range(&key(0), &key(1)).unwrap();
    while shared.clear_dropped().unwrap() {}
    let killed = tempfile::tempdir().unwrap();
    copy_all(directory.path(), killed.path());
    drop((merging, flushing));
    assert_eq!(open(killed.path()).get(&key(0)).unwrap(), None);
}

#[test]
fn a_forgotten_range_stays_gone_if_the_log_is_replayed_into_several_memtables() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    (0..10).for_each(|part| write(&engine, part * 50..(part + 1) * 50, Some(1_000)));
    engine.drop_range(&key(0), &key(400)).unwrap();
    settle(&engine).unwrap();
    drop(engine);
    let engine = DiskEngine::open(
        directory.path(),
        DiskSettings {
            memtable_bytes: 64 << 10,
            ..settings()
        },
    );
    assert_eq!(count(&engine.unwrap(), 0..500), 100);
}

#[test]
fn deleted_keys_free_their_space_without_a_request() {
    let (_directory, engine) = filled(12_000);
    let before = engine.stats().table_bytes;
    write(&engine, 0..100, None);
    engine.shared.flush_deletes(&mut 0).unwrap();
    assert!(
        engine.stats().memory_bytes > 0 && !engine.shared.has_sealed(),
        "a few deletes need no flush"
    );
    write(&engine, (0..12_000).filter(|number| number % 10 != 0), None);
    for _ in 0..1_000 {
        if engine.stats().table_bytes < before / 5 {
            break;
        }
        engine.shared.rest(std::time::Duration::from_millis(100));
    }
    assert!(
        engine.stats().table_bytes < before / 5,
        "{before} bytes, now {:?}",
        engine.stats()
    );
    assert_eq!(count(&engine, 0..12_000), 1_190);
}

#[test]
fn deletes_in_one_place_rewrite_only_its_tables_even_after_a_restart() {
    let (directory, engine) = filled(6_000);
    let before = engine.stats().table_bytes;
    {
        // The engine stops after it has counted the garbage.
        let _alone = engine.shared.merging.lock();
        write(&engine, 2_000..3_000, None);
        engine.flush().unwrap();
        assert!(engine.shared.count_garbage(&mut || true).unwrap());
        engine.shared.stop();
    }
    let old = tables(&engine);
    drop(engine);
    let engine = open(directory.path());
    settle(&engine).unwrap();
    let kept: u64 = tables(&engine)
        .iter()
        .filter(|(id, _)| old.contains_key(id))
        .map(|(_, bytes)| bytes)
        .sum();
    let now = engine.stats().table_bytes;
    assert!(
        now < before - 800_000 && now - kept < before / 10,
        "{before} bytes, now {now}, kept {kept}"
    );
    assert_eq!(count(&engine, 0..6_000), 5_000);
}

#[test]
fn only_the_first_scan_reads_the_deleted_keys_before_the_head_of_a_queue() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    let _no_compaction = engine.shared.merging.lock();
    let head = || {
        let before = ENTRIES_READ.get();
        let page = engine.scan(&key(0), &key(99_999), 1, usize::MAX).unwrap();
        (page.items[0].0.clone(), ENTRIES_READ.get() - before)
    };
    write(&engine, 0..6_000, Some(10));
    write(&engine, 0..2_500, None);
    engine.flush().unwrap();
    write(&engine, 2_500..5_000, None);
    assert!(head().1 > 5_000);
    for number in 5_000..5_500 {
        // A key that returns to the deleted part is found, too.
        for number in [number % 100 * 40, number] {
            put(&engine, number).unwrap();
            let (found, read) = head();
            assert!(
                found == key(number) && read < 600,
                "{found:?} for {number}, after {read} entries"
            );
            write(&engine, number..number + 1, None);
        }
    }
    head();
    assert!(head().1 < 20);
    write(&engine, 5_500..6_000, None);
    let mut read = 0;
    for _ in 0..2 {
        let before = ENTRIES_READ.get();
        assert_eq!(count(&engine, 0..99_999), 0);
        read = ENTRIES_READ.get() - before;
    }
    assert_eq!(read, 0, "an empty queue needs no seek");
    for number in [7_000, 6_500] {
        put(&engine, number).unwrap();
        assert_eq!(head().0, key(number));
    }
}

#[test]
fn a_scan_finds_each_key_that_was_put_among_deleted_ones_during_other_scans() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    write(&engine, 0..300, None);
    let round = AtomicU32::new(0);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while round.load(Ordering::Acquire) < 3_000 {
                engine.shared.gaps.clear();
                count(&engine, 0..500);
            }
        });
        let mut missed = 0;
        while let number @ ..3_000 = round.fetch_add(1, Ordering::AcqRel) {
            let number = number * 7 % 400;
            put(&engine, number).unwrap();
            missed += (0..3).filter(|_| count(&engine, 0..500) != 1).count();
            write(&engine, number..number + 1, None);
        }
        assert_eq!(missed, 0);
    });
}

#[test]
fn a_snapshot_keeps_its_state_through_writes_flushes_and_compactions() {
    let (_directory, engine) = filled(300);
    write(&engine, 10..20, None);
    write(&engine, 250..900, Some(7));
    let before = engine
        .scan(&key(5), &key(800), usize::MAX, usize::MAX)
        .unwrap()
        .items;
    assert_eq!(before.len(), 785);
    let snapshot = engine.snapshot(&key(5), &key(800)).unwrap();
    write(&engine, 0..600, None);
    write(&engine, 600..1_000, Some(9));
    engine.flush().and_then(|()| compact_all(&engine)).unwrap();
    assert!(snapshot.map(Result::unwrap).eq(before));
}

#[test]
fn a_snapshot_of_keys_keeps_their_state_through_writes_flushes_and_compactions() {
    let (_directory, engine) = filled(300);
    write(&engine, 10..20, None);
    write(&engine, 250..900, Some(7));
    let keys: Vec<_> = (0..1_000).step_by(3).map(key).collect();
    let before: Vec<_> = keys
        .iter()
        .map(|key| (key.clone(), engine.get(key).unwrap()))
        .collect();
    let snapshot = engine.snapshot_keys(keys).unwrap();
    write(&engine, 0..600, None);
    write(&engine, 600..1_000, Some(9));
    engine.flush().and_then(|()| compact_all(&engine)).unwrap();
    assert!(snapshot.map(Result::unwrap).eq(before));
}

#[test]
fn a_snapshot_of_a_small_range_reads_no_other_entries() {
    let (_directory, engine) = filled(300);
    write(&engine, 0..5_000, Some(7));
    let before = ENTRIES_READ.get();
    assert_eq!(engine.snapshot(&key(5), &key(8)).unwrap().count(), 3);
    assert!(ENTRIES_READ.get() - before < 10);
}

fn damage_oldest_table(engine: &DiskEngine) -> u64 {
    let view = engine.shared.tables.view();
    let table = view.iter().min_by_key(|table| table.id()).unwrap();
    let mut bytes = fs::read(&*table.table.path).unwrap();
    bytes[100] ^= 0x20;
    fs::write(&*table.table.path, bytes).unwrap();
    table.id()
}

#[test]
fn damage_is_reported_although_nobody_reads() {
    let (_directory, engine) = filled(300);
    damage_oldest_table(&engine);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap();
    let env = ringkeep_base::Env::system(runtime.handle().clone()).unwrap();
    let limit = env.deadline(std::time::Duration::from_secs(120));
    let lost = runtime.block_on(limit.limit(engine.damaged())).unwrap();
    assert_eq!((lost.len(), lost[0].ranges.len()), (1, 1));
    wait(engine.accept_damage(crate::engine::Older::Shown)).unwrap();
    assert!((290..300).contains(&count(&engine, 0..300)));
}

#[test]
fn the_scrub_reads_a_little_at_a_time_and_continues_after_a_restart() {
    let (_directory, engine) = filled(6_000);
    engine.stop_threads();
    let damaged = damage_oldest_table(&engine);
    let tables = &engine.shared.tables;
    let _none = fs::remove_file(tables.folder.join("scrub"));
    let found: Vec<_> = (0..20)
        .map(|_| Scrub::resume(tables).step(tables))
        .collect();
    let steps = found.iter().position(|found| *found == Some(damaged));
    assert!(matches!(steps, Some(5..)), "{found:?}");
}
