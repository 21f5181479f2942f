//! Tests of replacing damaged tables while the engine runs. Deleted keys must not return, and further faults must not
//! stall the repair.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::DiskEngine;
use super::damage_tests::{COUNT, Sample, flushed, know};
use super::tests::{files, key, open, put, settings, value, wait};
use crate::engine::{Batch, Engine, Older};
use crate::key::Bounds;
use ringkeep_base::error::ErrorKind;
use ringkeep_base::settings::Durability;

#[test]
fn older_values_reappear_only_if_no_owner_has_a_better_copy() {
    // The newest values of the even keys are in a table of their own.
    let sample = Sample::after(|engine| {
        engine.flush().unwrap();
        for number in (0..COUNT).step_by(2) {
            let mut batch = Batch::new();
            batch.put(key(number), value(number + 500));
            engine.apply(batch).unwrap();
        }
        flushed(engine);
    });
    let tables = files(&sample.whole.join("tables").join("tables"));
    assert_eq!(tables.len(), 2);
    let apart = Bounds {
        from: key(8),
        to: key(9),
    };
    for (older, left) in [
        (Older::Shown, Some(value(8))),
        (Older::Removed(Vec::new()), None),
        (Older::Removed(vec![apart]), Some(value(8))),
    ] {
        let mut settings = settings();
        settings.durability = Durability::Interval;
        settings.sync_interval = Duration::from_secs(3_600);
        let path = sample.with(&tables[1], |bytes| bytes[100] ^= 0x20);
        let engine = DiskEngine::open(path, settings).unwrap();
        assert_eq!(
            engine.get(&key(8)).unwrap_err().kind(),
            ErrorKind::Corruption
        );
        assert_eq!(wait(engine.damaged()).len(), 1);
        wait(engine.accept_damage(older.clone())).unwrap();
        assert_eq!(engine.get(&key(8)).unwrap(), left, "{older:?}");
        assert_eq!(engine.shared.log.synced(), engine.shared.log.applied());
        let odd = (1..COUNT)
            .step_by(2)
            .filter(|n| engine.get(&key(*n)).unwrap() == Some(value(*n)));
        // The Bloom filter has 1% false positives, which read the damaged table.
        assert!(odd.count() >= COUNT as usize / 2 - 3, "{older:?}");
    }
}

/// An older table with many blocks, below one that deletes its first key. Returns a copy in which the delete is
/// damaged, and this byte of the older table, and the number of the newer table.
fn with_damage_below_a_damaged_delete(offset: usize) -> (Sample, u64) {
    let sample = Sample::after(|engine| {
        let mut batch = Batch::new();
        (COUNT..500).for_each(|number| batch.put(key(number), value(number)));
        engine.apply(batch).unwrap();
        engine.flush().unwrap();
        let mut batch = Batch::new();
        batch.delete(key(0));
        batch.put(key(1), value(1));
        engine.apply(batch).unwrap();
        flushed(engine);
    });
    let tables = files(&sample.whole.join("tables/tables"));
    assert_eq!(tables.len(), 2);
    sample.with(&tables[0], |bytes| bytes[offset] ^= 1);
    let name = tables[1].file_name().unwrap();
    let newer = sample.used.join("tables/tables").join(name);
    let mut bytes = fs::read(&newer).unwrap();
    bytes[50] ^= 1;
    fs::write(newer, bytes).unwrap();
    (sample, name.to_str().unwrap().parse().unwrap())
}

#[test]
fn a_deleted_key_does_not_return_from_another_damaged_table() {
    let (sample, _) = with_damage_below_a_damaged_delete(10_000);
    let engine = open(&sample.used).unwrap();
    engine.shared.suspect_damage();
    assert_eq!(wait(engine.damaged()).len(), 2);
    wait(engine.accept_damage(Older::Removed(Vec::new()))).unwrap();
    assert_eq!(engine.get(&key(0)).unwrap(), None);
}

#[test]
fn a_repair_that_meets_further_damage_begins_again_with_all_of_it() {
    let (sample, newer) = with_damage_below_a_damaged_delete(1_000);
    let engine = open(&sample.used).unwrap();
    engine.shared.suspect_table(newer);
    for tables in [1, 2] {
        assert_eq!(wait(engine.damaged()).len(), tables);
        wait(engine.accept_damage(Older::Removed(Vec::new()))).unwrap();
    }
    assert_eq!(engine.get(&key(0)).unwrap(), None);
}

fn drafts(path: &Path) -> Vec<PathBuf> {
    let mut files = files(&path.join("tables"));
    files.retain(|file| file.to_string_lossy().contains(".tmp-table-"));
    files
}

#[test]
fn a_repair_begins_again_if_a_salvaged_table_is_damaged() {
    let (sample, _) = with_damage_below_a_damaged_delete(10_000);
    let engine = open(&sample.used).unwrap();
    drop(engine.shared.tables.find_damage(&|_| true).unwrap());
    assert_eq!(drafts(&sample.used), Vec::<PathBuf>::new());

    engine.shared.suspect_damage();
    wait(engine.damaged());
    let tables = || files(&sample.used.join("tables/tables"));
    let before = tables();
    fs::write(&drafts(&sample.used)[0], "cut").unwrap();
    wait(engine.accept_damage(Older::Removed(Vec::new()))).unwrap();
    assert_eq!(wait(engine.damaged()).len(), 2);
    assert_eq!(tables(), before, "the first copies would fill the disk");
    wait(engine.accept_damage(Older::Removed(Vec::new()))).unwrap();
    assert_eq!(engine.get(&key(0)).unwrap(), None);
}

#[test]
fn damage_is_repaired_even_if_writes_have_stopped_for_it() {
    let (sample, _) = with_damage_below_a_damaged_delete(10_000);
    let mut settings = settings();
    settings.memtable_bytes = 1;
    let engine = DiskEngine::open(&sample.used, settings).unwrap();
    engine.shared.suspect_damage();
    wait(engine.damaged());
    assert!((1_000..2_000).any(|number| put(&engine, number).is_err()));

    know(&engine, "copy", "recovering");
    wait(engine.accept_damage(Older::Removed(Vec::new()))).unwrap();
    assert_eq!(engine.get(&key(0)).unwrap(), None);
}

#[test]
fn damaged_tables_are_replaced_even_if_the_first_attempt_fails() {
    // Enough values for several blocks, so that a part of the table can be salvaged.
    let sample = Sample::after(|engine| {
        for number in 100..300 {
            put(engine, number).unwrap();
        }
        flushed(engine);
    });
    let table = files(&sample.whole.join("tables").join("tables"))[0].clone();
    let path = sample.with(&table, |bytes| bytes[100] ^= 0x20);
    let settings = settings();
    // At first, the process has no file descriptors for a moment.
    settings
        .faults
        .planted()
        .exhausted
        .store(2, Ordering::Release);
    let engine = DiskEngine::open(path, settings).unwrap();
    assert_eq!(
        engine.get(&key(8)).unwrap_err().kind(),
        ErrorKind::Corruption
    );
    assert_eq!(wait(engine.damaged()).len(), 1);
    // The list of tables is written to this file first, so a folder of that name is in the way.
    let obstacle = path.join("tables").join("current.new");
    fs::create_dir(&obstacle).unwrap();
    let before = engine.stats().background_failures;
    std::thread::scope(|scope| {
        let accepted = scope.spawn(|| wait(engine.accept_damage(Older::Shown)));
        while engine.stats().background_failures == before && !accepted.is_finished() {
            std::thread::yield_now();
        }
        fs::remove_dir(&obstacle).unwrap();
        accepted.join().unwrap().unwrap();
    });
    assert_eq!(engine.get(&key(8)).unwrap(), None);
    assert_eq!(engine.get(&key(299)).unwrap(), Some(value(299)));
    put(&engine, 8).unwrap();
}

#[test]
fn a_deleted_key_does_not_return_if_its_block_reads_well_after_the_salvage() {
    let (sample, newer) = with_damage_below_a_damaged_delete(10_000);
    let engine = open(&sample.used).unwrap();
    engine.shared.suspect_damage();
    wait(engine.damaged());
    let table = format!("tables/tables/{newer}");
    fs::copy(sample.whole.join(&table), sample.used.join(&table)).unwrap();
    wait(engine.accept_damage(Older::Removed(Vec::new()))).unwrap();
    assert_eq!(engine.get(&key(0)).unwrap(), None);
}

#[cfg(target_os = "linux")]
#[test]
fn a_table_that_the_disk_cannot_read_is_reported_and_kept() {
    let sample = Sample::after(flushed);
    let table = files(&sample.whole.join("tables/tables")).remove(0);
    let name = table.file_name().unwrap().to_str().unwrap();
    let engine = open(&sample.whole).unwrap();
    // The second failure follows a check that has found nothing.
    for number in [0, 1] {
        engine.shared.tables.release_files();
        super::damage_tests::while_unreadable(&table, || {
            assert_eq!(engine.get(&key(number)).unwrap_err().kind(), ErrorKind::Io);
            assert!(!engine.shared.salvage().unwrap());
            let failure = engine.read_failure().unwrap();
            assert!(failure.message().contains(name), "{failure}");
            put(&engine, COUNT + number).unwrap();
        });
        assert!(engine.shared.salvage().unwrap());
        let stats = engine.stats();
        assert!(engine.read_failure().is_none() && !stats.suspects_damage && stats.damages == 0);
    }
    assert!((0..COUNT).all(|number| engine.get(&key(number)).unwrap() == Some(value(number))));
}

#[cfg(target_os = "linux")]
#[test]
fn a_deleted_log_is_noticed_while_the_disk_cannot_read_a_table() {
    let sample = Sample::after(flushed);
    let table = files(&sample.whole.join("tables/tables")).remove(0);
    let engine = open(&sample.whole).unwrap();
    engine.shared.tables.release_files();
    super::damage_tests::while_unreadable(&table, || {
        engine.get(&key(0)).unwrap_err();
        assert!(!engine.shared.salvage().unwrap());
        put(&engine, COUNT).unwrap();
        let runs = engine.shared.tables.view().runs;
        let mut logs = files(&sample.whole.join(super::directory::LOG));
        fs::remove_file(logs.pop().unwrap()).unwrap();
        engine.shared.request_merge();
        // A flush stores the write again.
        while engine.shared.tables.view().runs == runs {
            std::thread::yield_now();
        }
    });
}

#[test]
fn a_start_salvages_suspected_tables_only_if_the_last_one_has_failed_on_them() {
    let sample = Sample::after(flushed);
    let table = files(&sample.whole.join("tables/tables")).remove(0);
    let path = sample.with(&table, |bytes| bytes[100] ^= 0x20);
    open(path).unwrap().get(&key(8)).unwrap_err();
    // As after a power failure.
    fs::remove_file(path.join("STATE")).unwrap();
    let engine = open(path).unwrap();
    assert_eq!(engine.lost_at_opening(), []);
    engine.salvage_at_next_start().unwrap();
    drop(engine);

    let engine = open(path).unwrap();
    assert_eq!(engine.lost_at_opening().len(), 1);
    assert_eq!(engine.get(&key(8)).unwrap(), None);
    assert!(!path.join("tables/blocks-start").exists());
}
