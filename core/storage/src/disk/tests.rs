//! Tests of the disk engine: directory lock, foreign files, recovery, full and failing disks, dropped ranges.
//! Tests of damaged files are in `damage_tests` and `repair_tests`.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tempfile::TempDir;

use super::{DiskEngine, DiskSettings};
use crate::engine::{Batch, Cached, Engine, Lsn};
use ringkeep_base::error::{Detail, ErrorKind, Result};
use ringkeep_base::settings::{Durability, Settings};

pub(super) fn settings() -> DiskSettings {
    DiskSettings::new(
        &Settings {
            durability: Durability::Sync,
            ..Settings::default()
        },
        "boot",
    )
}

pub(super) fn open(path: &Path) -> Result<DiskEngine> {
    DiskEngine::open(path, settings())
}

pub(super) fn key(number: u32) -> Bytes {
    Bytes::from(format!("\x01key-{number:06}"))
}

pub(super) fn value(number: u32) -> Bytes {
    Bytes::from(format!("value-{number}").repeat(5))
}

pub(super) fn put(engine: &DiskEngine, number: u32) -> Result<Lsn> {
    let mut batch = Batch::new();
    batch.put(key(number), value(number));
    engine.apply(batch)
}

pub(super) fn wait<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap()
        .block_on(future)
}

/// Does the work of the compaction thread, until none is left.
pub(super) fn settle(engine: &DiskEngine) -> Result<()> {
    super::background::merge(&engine.shared, &mut || Ok(()))
}

/// Rewrites all tables.
pub(super) fn compact_all(engine: &DiskEngine) -> Result<()> {
    let shared = &engine.shared;
    let _alone = shared.merging.lock();
    shared
        .tables
        .view()
        .iter()
        .for_each(|table| table.garbage.store(table.bytes(), Ordering::Release));
    loop {
        let view = shared.tables.view();
        let Some(step) = super::compaction::Compaction::of_garbage(&view) else {
            return Ok(());
        };
        // The compaction thread would otherwise meet the same damage.
        let forget = |_: &_| {
            view.iter()
                .for_each(|table| table.garbage.store(0, Ordering::Release));
        };
        shared
            .compact(&view, &step, &mut || true)
            .inspect_err(forget)?;
    }
}

/// Creates a directory whose engine was killed after writing and syncing these keys.
fn killed(numbers: std::ops::Range<u32>) -> (TempDir, PathBuf) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("data");
    let engine = open(&path).unwrap();
    for number in numbers {
        let lsn = put(&engine, number).unwrap();
        wait(engine.synced(lsn)).unwrap();
    }
    drop(engine);
    (directory, path)
}

pub(super) fn files(folder: &Path) -> Vec<PathBuf> {
    let mut files: Vec<_> = fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    files.sort();
    files
}

#[test]
fn a_second_open_is_refused_with_the_holders_pid() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path()).unwrap();
    let refused = open(directory.path()).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Locked);
    assert!(
        matches!(refused.detail(), Detail::Locked { pid } if *pid == std::process::id()),
        "{refused}"
    );
    engine.close().unwrap();
    let again = open(directory.path()).unwrap();
    drop(engine);
    assert_eq!(
        open(directory.path()).unwrap_err().kind(),
        ErrorKind::Locked,
        "a closed engine holds no lock"
    );
    drop(again);
    open(directory.path()).unwrap();
}

#[test]
fn foreign_and_unusable_paths_are_refused_clearly() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("thesis.txt"), "mine").unwrap();
    let refused = open(directory.path()).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::InvalidArgument);
    assert!(refused.message().contains("thesis.txt"), "{refused}");
    assert_eq!(
        files(directory.path()).len(),
        1,
        "the foreign directory must not change"
    );

    let file = directory.path().join("thesis.txt");
    assert_eq!(open(&file).unwrap_err().kind(), ErrorKind::InvalidArgument);
    assert_eq!(open(&file.join("below")).unwrap_err().kind(), ErrorKind::Io);

    let (_directory, path) = killed(0..1);
    let foreign = path.join("tables").join("tables").join("notes");
    fs::write(&foreign, "mine").unwrap();
    assert!(open(&path).unwrap_err().message().contains("notes"));
    fs::remove_file(&foreign).unwrap();
    fs::write(path.join("FORMAT"), "ringkeep data 9\n").unwrap();
    assert_eq!(open(&path).unwrap_err().kind(), ErrorKind::VersionMismatch);
}

#[test]
fn nothing_is_readable_to_others() {
    use std::os::unix::fs::PermissionsExt;
    let (_directory, path) = killed(0..1);
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o077, 0);
    for name in ["LOCK", "FORMAT", "STATE", "log", "tables", "own"] {
        assert_eq!(
            fs::metadata(path.join(name)).unwrap().permissions().mode() & 0o077,
            0,
            "{name}"
        );
    }
    for file in files(&path.join("log")) {
        assert_eq!(
            fs::metadata(file).unwrap().permissions().mode() & 0o777,
            0o600
        );
    }
}

#[test]
fn a_killed_engine_keeps_its_data_and_reports_possible_losses() {
    let (_directory, path) = killed(0..50);
    let mut elsewhere = settings();
    elsewhere.boot = "another boot".to_owned();
    let engine = DiskEngine::open(&path, elsewhere).unwrap();
    assert!(engine.opening().may_have_forgotten());
    engine.accept_opening().unwrap();
    drop(engine);
    let mut elsewhere = settings();
    elsewhere.boot = "another boot".to_owned();
    let engine = DiskEngine::open(&path, elsewhere).unwrap();
    assert!(!engine.opening().may_have_forgotten() && !engine.opening().clean);
    for number in 0..50 {
        assert_eq!(engine.get(&key(number)).unwrap(), Some(value(number)));
    }
    assert_eq!(
        engine.get_cached(&key(50)),
        Cached::Hit(None),
        "without tables on disk, no read is needed to know that a key is absent"
    );
    assert_eq!(put(&engine, 50).unwrap(), Lsn(51));
}

#[test]
fn a_tail_that_is_cut_anywhere_loses_only_what_was_cut() {
    let (_directory, path) = killed(0..4);
    let log = files(&path.join("log"))[0].clone();
    let whole = fs::read(&log).unwrap();
    let frame = (whole.len() - 32) / 4;
    for length in 0..whole.len() {
        for file in files(&path.join("log")) {
            fs::remove_file(file).unwrap();
        }
        fs::write(&log, &whole[..length]).unwrap();
        let engine = open(&path).unwrap();
        let kept = u32::try_from(length.saturating_sub(32) / frame).unwrap();
        for number in 0..4 {
            let expected = (number < kept).then(|| value(number));
            assert_eq!(
                engine.get(&key(number)).unwrap(),
                expected,
                "cut at {length}"
            );
        }
        assert_eq!(put(&engine, 9).unwrap(), Lsn(u64::from(kept) + 1));
    }
}

#[test]
fn possible_losses_are_reported_until_a_run_accepts_them() {
    let (_directory, path) = killed(0..5);
    let elsewhere = || {
        let mut settings = settings();
        settings.boot = "another boot".to_owned();
        DiskEngine::open(&path, settings).unwrap()
    };
    // The first run is killed before it can handle the loss, the second one shuts down cleanly.
    drop(elsewhere());
    let engine = elsewhere();
    assert!(engine.opening().may_have_forgotten());
    put(&engine, 5).unwrap();
    engine.close().unwrap();
    drop(engine);
    let engine = elsewhere();
    assert!(engine.opening().may_have_forgotten());
    assert_eq!(
        (0..6)
            .filter_map(|number| engine.get(&key(number)).unwrap())
            .count(),
        6
    );
    engine.accept_opening().unwrap();
    engine.close().unwrap();
    assert!(engine.accept_opening().is_err());
    drop(engine);
    assert!(elsewhere().opening().clean);
}

#[test]
fn a_full_disk_refuses_writes_serves_reads_and_recovers() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings();
    let faults = settings.faults.clone();
    let engine = DiskEngine::open(directory.path(), settings).unwrap();
    put(&engine, 0).unwrap();
    faults.planted().full.store(true, Ordering::Release);
    for number in 1..5 {
        assert_eq!(
            put(&engine, number).unwrap_err().kind(),
            ErrorKind::StorageFull
        );
        assert_eq!(engine.get(&key(number)).unwrap(), None);
    }
    assert_eq!(engine.get(&key(0)).unwrap(), Some(value(0)));
    faults.planted().full.store(false, Ordering::Release);
    let lsn = put(&engine, 1).unwrap();
    assert_eq!(lsn, Lsn(2), "a refused batch gets no sequence number");
    wait(engine.synced(lsn)).unwrap();
    drop(engine);
    let engine = open(directory.path()).unwrap();
    assert_eq!(engine.get(&key(1)).unwrap(), Some(value(1)));
    assert_eq!(engine.get(&key(2)).unwrap(), None);
}

#[test]
fn a_disk_that_refuses_a_write_counts_as_failing_until_it_takes_one() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings();
    let faults = settings.faults.clone();
    let engine = DiskEngine::open(directory.path(), settings).unwrap();
    faults.planted().unwritable.store(true, Ordering::Release);
    assert_eq!(put(&engine, 0).unwrap_err().kind(), ErrorKind::Io);
    assert!(engine.stats().is_failing);
    faults.planted().unwritable.store(false, Ordering::Release);
    put(&engine, 0).unwrap();
    assert!(!engine.stats().is_failing);
}

#[test]
fn a_disk_counts_as_hanging_while_a_sync_does_not_end() {
    let directory = tempfile::tempdir().unwrap();
    let settings = DiskSettings {
        memtable_bytes: 64 << 10,
        ..settings()
    };
    let faults = settings.faults.clone();
    let engine = DiskEngine::open(directory.path(), settings).unwrap();
    // Creates the files of the metadata, as the start of a node does.
    put(&engine, 0).unwrap();
    engine.flush().unwrap();
    let hanging = faults.planted().hanging.lock();
    let lsn = put(&engine, 0).unwrap();
    assert!(!engine.is_hanging());
    let synced = engine.synced(lsn);
    while !engine.is_hanging() {
        std::thread::yield_now();
    }
    assert!(engine.sync_times().running >= crate::engine::HANG_TIMEOUT);
    let refused = (1..100_000).find_map(|number| put(&engine, number).err());
    assert!(refused.unwrap().message().contains("does not answer"));
    drop(hanging);
    wait(synced).unwrap();
    assert!(!engine.is_hanging());
}

#[test]
fn a_failed_fsync_ends_acknowledgements_and_the_trust_in_this_boot() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings();
    let faults = settings.faults.clone();
    let engine = DiskEngine::open(directory.path(), settings).unwrap();
    let before = put(&engine, 0).unwrap();
    wait(engine.synced(before)).unwrap();
    faults.planted().unsyncable.store(true, Ordering::Release);
    let lsn = put(&engine, 1).unwrap();
    assert_eq!(wait(engine.synced(lsn)).unwrap_err().kind(), ErrorKind::Io);
    faults.planted().unsyncable.store(false, Ordering::Release);
    assert_eq!(
        wait(engine.synced(lsn)).unwrap_err().kind(),
        ErrorKind::Io,
        "a later fsync does not prove that earlier writes are on disk"
    );
    wait(engine.synced(before)).unwrap();
    assert_eq!(put(&engine, 2).unwrap_err().kind(), ErrorKind::Io);
    assert_eq!(engine.get(&key(0)).unwrap(), Some(value(0)));
    assert!(engine.close().is_err());
    drop(engine);
    assert!(
        open(directory.path())
            .unwrap()
            .opening()
            .may_have_forgotten()
    );
}

#[test]
fn bad_batches_are_refused_whole() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path()).unwrap();
    for bad in [
        Bytes::new(),
        Bytes::from(vec![1; 70_000]),
        Bytes::from_static(b"\xffd"),
    ] {
        let mut batch = Batch::new();
        batch.put(key(0), value(0));
        batch.put(bad, value(1));
        assert_eq!(
            engine.apply(batch).unwrap_err().kind(),
            ErrorKind::InvalidArgument
        );
    }
    assert_eq!(engine.get(&key(0)).unwrap(), None);
    put(&engine, 0).unwrap();
    engine.flush().unwrap();
}

#[test]
fn a_dropped_range_stays_gone_and_its_space_comes_back() {
    let (_directory, path) = killed(0..3_000);
    let engine = open(&path).unwrap();
    engine.flush().unwrap();
    assert!(engine.stats().table_bytes > 50_000);
    put(&engine, 5_000).unwrap();
    let not_cleared = engine.shared.merging.lock();
    engine.drop_range(&key(0), &key(4_000)).unwrap();
    let check = |engine: &DiskEngine| {
        assert_eq!(engine.get(&key(7)).unwrap(), None);
        assert_eq!(
            engine.scan(&[1], &[2], 10, usize::MAX).unwrap().items,
            [(key(5_000), value(5_000))]
        );
    };
    check(&engine);
    assert_eq!(
        put(&engine, 7).unwrap_err().kind(),
        ErrorKind::InvalidArgument
    );
    engine.shared.stop();
    drop(not_cleared);
    drop(engine);
    let engine = open(&path).unwrap();
    check(&engine);
    engine.flush().unwrap();
    engine.close().unwrap();
    let engine = open(&path).unwrap();
    check(&engine);
    // The space is reclaimed by a compaction after a flush, and each iteration causes one.
    for number in 6_000..6_100 {
        if engine.stats().table_bytes < 20_000 {
            break;
        }
        put(&engine, number).unwrap();
        engine.flush().unwrap();
    }
    assert!(engine.stats().table_bytes < 20_000, "{:?}", engine.stats());
    assert_eq!(engine.get(&key(7)).unwrap(), None);
}

#[test]
fn the_space_of_many_small_ranges_comes_back_when_it_is_wanted() {
    let (_directory, path) = killed(0..3_000);
    let engine = open(&path).unwrap();
    engine.flush().unwrap();
    let before = engine.stats().table_bytes;
    for from in (0..3_000).step_by(100) {
        engine.drop_range(&key(from), &key(from + 90)).unwrap();
    }
    engine.reclaim().unwrap();
    // Each iteration gives the compaction thread time.
    for _ in 0..1_000 {
        if engine.stats().table_bytes < before / 4 {
            break;
        }
        engine.shared.rest(std::time::Duration::from_millis(100));
    }
    assert!(
        engine.stats().table_bytes < before / 4,
        "{before} bytes, now {:?}",
        engine.stats()
    );
    assert_eq!(engine.get(&key(195)).unwrap(), Some(value(195)));
    assert_eq!(engine.get(&key(189)).unwrap(), None);
    drop(engine);
    let engine = open(&path).unwrap();
    assert_eq!(
        engine
            .scan(&[1], &[2], 1_000, usize::MAX)
            .unwrap()
            .items
            .len(),
        300
    );
}

#[test]
fn a_range_that_only_the_log_has_as_dropped_is_not_discarded_from_tables() {
    let (_directory, path) = killed(0..100);
    let engine = open(&path).unwrap();
    engine.flush().unwrap();
    engine.drop_range(&[1], &[2]).unwrap();
    compact_all(&engine).unwrap();
    drop(engine);
    let engine = open(&path).unwrap();
    assert_eq!(engine.get(&key(7)).unwrap(), None);
    engine.flush().unwrap();
    compact_all(&engine).unwrap();
    drop(engine);
    let engine = open(&path).unwrap();
    assert_eq!(engine.scan(&[1], &[2], 10, usize::MAX).unwrap().items, []);
}

#[test]
fn an_engine_says_when_writers_would_wait_for_its_flushes() {
    let folder = tempfile::tempdir().unwrap();
    let engine = open(&folder.path().join("data")).unwrap();
    let flushing = engine.shared.flushing.lock();
    for number in 0..3 {
        assert!(!engine.is_behind());
        put(&engine, number).unwrap();
        engine
            .shared
            .seal_now(&mut engine.shared.stack.write())
            .unwrap();
    }
    assert!(engine.is_behind());
    drop(flushing);
    engine.shared.flush().unwrap();
    assert!(!engine.is_behind());
}

/// A scan reads its range in pages while another thread drops part of it.
#[test]
fn a_scan_is_complete_while_another_range_is_dropped() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(&directory.path().join("data")).unwrap();
    let key = |range: u8, round: u32, number: u32| {
        Bytes::from(
            [
                &[crate::key::DATA, range][..],
                &round.to_be_bytes(),
                &number.to_be_bytes(),
            ]
            .concat(),
        )
    };
    let fill = |range, round, count| {
        let mut batch = Batch::new();
        for number in 0..count {
            batch.put(key(range, round, number), Bytes::from_static(b"value"));
        }
        engine.apply(batch).unwrap();
    };
    fill(9, 0, 1_000);
    for round in 0..300 {
        fill(1, round, 250);
        let start = std::sync::Barrier::new(2);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                start.wait();
                engine
                    .drop_range(&key(1, round, 0), &key(1, round + 1, 0))
                    .unwrap();
            });
            start.wait();
            for _ in 0..3 {
                let page = engine
                    .scan(&key(1, 0, 0), &key(10, 0, 0), 100_000, usize::MAX)
                    .unwrap();
                let untouched = page.items.iter().filter(|(key, _)| key[1] == 9).count();
                assert_eq!(untouched, 1_000, "in round {round}");
            }
        });
    }
}

#[test]
fn only_the_owner_can_read_a_data_directory_that_was_there_before() {
    use std::os::unix::fs::PermissionsExt;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("data");
    fs::create_dir(&path).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    drop(open(&path).unwrap());
    assert_eq!(
        fs::metadata(&path).unwrap().permissions().mode() & 0o777,
        0o700
    );
}

#[test]
fn an_erased_engine_is_empty_and_keeps_its_lock_and_an_interrupted_erasure_is_completed() {
    let folder = TempDir::new().unwrap();
    let engine = open(folder.path()).unwrap();
    put(&engine, 1)
        .and_then(|_| engine.flush())
        .and_then(|()| put(&engine, 2))
        .unwrap();
    let empty = engine.erase().unwrap();
    drop(engine);
    assert_eq!(open(folder.path()).unwrap_err().kind(), ErrorKind::Locked);
    assert!(
        empty.opening().clean
            && empty
                .scan(&key(0), &key(9), 9, 1 << 20)
                .unwrap()
                .items
                .is_empty()
    );
    let mut batch = Batch::new();
    batch.put(key(3), value(3));
    empty
        .apply(batch)
        .and_then(|_| empty.flush())
        .and_then(|()| empty.close())
        .unwrap();
    assert_eq!(
        open(folder.path()).unwrap().get(&key(3)).unwrap(),
        Some(value(3))
    );

    fs::write(folder.path().join("ERASING"), "").unwrap();
    fs::remove_dir_all(folder.path().join("log")).unwrap();
    let engine = open(folder.path()).unwrap();
    assert!(engine.opening().clean && engine.get(&key(3)).unwrap().is_none());
}

#[cfg(unix)]
#[test]
fn a_link_in_the_directory_changes_no_other_file() {
    let folder = TempDir::new().unwrap();
    let [data, other] = ["data", "other"].map(|name| folder.path().join(name));
    drop(open(&data).unwrap());
    fs::write(&other, "text").unwrap();
    for name in ["RESERVE", "STATE.new", "LOCK"] {
        let _absent = fs::remove_file(data.join(name));
        std::os::unix::fs::symlink(&other, data.join(name)).unwrap();
        drop(open(&data));
        assert_eq!(fs::read(&other).unwrap(), b"text", "{name}");
    }
}

#[cfg(unix)]
#[test]
fn root_does_not_open_the_files_of_another_user_in_its_own_directory() {
    let folder = TempDir::new().unwrap();
    drop(open(folder.path()).unwrap());
    let shared = std::os::unix::fs::PermissionsExt::from_mode(0o777);
    fs::set_permissions(folder.path(), shared).unwrap();
    // Only root can give a file away.
    if std::os::unix::fs::chown(folder.path().join("FORMAT"), Some(65_534), None).is_ok() {
        let refused = open(folder.path()).unwrap_err();
        assert!(refused.message().contains("as that user"), "{refused}");
    }
}

#[cfg(unix)]
#[test]
fn an_engine_whose_log_is_deleted_refuses_writes() {
    let folder = TempDir::new().unwrap();
    let engine = open(folder.path()).unwrap();
    put(&engine, 1).unwrap();
    fs::remove_dir_all(folder.path().join(super::directory::LOG)).unwrap();
    engine.shared.check_directory();
    assert!(put(&engine, 2).is_err());
}

#[cfg(unix)]
#[test]
fn writes_outlast_a_log_that_another_program_has_spoiled() {
    let spoilers: [fn(&std::path::Path); 3] = [
        |log| fs::remove_file(log).unwrap(),
        |log| fs::write(log, "").unwrap(),
        |log| {
            let content = fs::read(log).unwrap();
            fs::remove_file(log).unwrap();
            fs::write(log, content).unwrap();
        },
    ];
    for (number, is_killed) in [(1, false), (1, true), (2, false), (2, true)] {
        for spoil in spoilers {
            let folder = TempDir::new().unwrap();
            let engine = open(folder.path()).unwrap();
            put(&engine, 1).unwrap();
            drop(engine);
            let engine = open(folder.path()).unwrap();
            put(&engine, 2).unwrap();
            spoil(&folder.path().join(format!("log/{number:016x}.log")));
            put(&engine, 3).unwrap();
            if is_killed {
                engine.shared.check_directory();
                while engine.shared.has_sealed() {
                    std::thread::yield_now();
                }
            } else {
                engine.close().unwrap();
            }
            drop(engine);
            let engine = open(folder.path()).unwrap();
            assert!((1..=3).all(|number| engine.get(&key(number)).unwrap().is_some()));
        }
    }
}

#[cfg(unix)]
#[test]
fn a_start_after_a_kill_needs_the_metadata_files_unless_the_engine_has_written_them_again() {
    for is_noticed in [true, false] {
        let folder = TempDir::new().unwrap();
        let engine = open(folder.path()).unwrap();
        put(&engine, 1).unwrap();
        engine.flush().unwrap();
        put(&engine, 2).unwrap();
        fs::remove_dir_all(folder.path().join("own")).unwrap();
        if is_noticed {
            engine.shared.check_directory();
        }
        drop(engine);
        if !is_noticed {
            let refused = open(folder.path()).unwrap_err();
            assert!(refused.message().contains("own.expected"), "{refused}");
            fs::remove_file(folder.path().join("own.expected")).unwrap();
        }
        let engine = open(folder.path()).unwrap();
        assert_eq!(engine.opening().may_have_forgotten(), !is_noticed);
        assert_eq!(engine.lost_at_opening().is_empty(), is_noticed);
        assert_eq!(engine.get(&key(2)).unwrap(), Some(value(2)));
    }
}

#[cfg(unix)]
#[test]
fn a_deleted_list_of_tables_is_written_again_and_a_deleted_table_is_damage() {
    let folder = TempDir::new().unwrap();
    let tables = folder.path().join(super::directory::TABLES);
    let engine = open(folder.path()).unwrap();
    put(&engine, 1).unwrap();
    engine.flush().unwrap();
    for name in ["current", "spare", "../FORMAT"] {
        fs::remove_file(tables.join(name)).unwrap();
    }
    engine.close().unwrap();
    let engine = open(folder.path()).unwrap();
    assert_eq!(engine.stats().tables, 1);
    engine.shared.tables.release_files();
    for table in fs::read_dir(tables.join(super::manifest::FILES)).unwrap() {
        fs::remove_file(table.unwrap().path()).unwrap();
    }
    engine.shared.check_directory();
    assert!(!wait(engine.damaged()).is_empty());
    wait(engine.accept_damage(crate::engine::Older::Shown)).unwrap();
    assert!(engine.get(&key(1)).unwrap().is_none());
}

#[cfg(unix)]
#[test]
fn a_copy_of_an_open_directory_may_lack_writes() {
    let folder = TempDir::new().unwrap();
    let [original, copy, renamed] =
        ["original", "copy", "renamed"].map(|name| folder.path().join(name));
    let engine = open(&original).unwrap();
    put(&engine, 1).unwrap();
    super::damage_tests::copy_all(&original, &copy);
    fs::copy(original.join("STATE"), copy.join("STATE")).unwrap();
    drop(engine);
    fs::rename(original, &renamed).unwrap();
    assert!(open(&copy).unwrap().opening().may_have_forgotten());
    assert!(!open(&renamed).unwrap().opening().may_have_forgotten());
}
