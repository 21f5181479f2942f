//! Tests with damage in every file of a data directory. The engine must open, return no wrong data, report
//! what is lost and keep the rest. Later starts and compactions must not meet the damage again.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use tempfile::TempDir;

use super::tests::{compact_all, files, key, open, put, settings, value, wait};
use super::{DiskEngine, DiskSettings};
use crate::engine::{Batch, Engine, Lost, Older};
use crate::key::{Bounds, after, all_bounds, meta_key};
use ringkeep_base::error::{ErrorKind, Result};

pub(super) const COUNT: u32 = 40;

/// A data directory. Each test case damages a fresh copy of it.
pub(super) struct Sample {
    _directory: TempDir,
    pub(super) whole: PathBuf,
    pub(super) used: PathBuf,
}

impl Sample {
    /// Creates the directory: a run stores node metadata and `COUNT` durable values, then calls `end`.
    pub(super) fn after(end: impl FnOnce(&DiskEngine)) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let whole = directory.path().join("whole");
        let used = directory.path().join("used");
        let engine = open(&whole).unwrap();
        know(&engine, "node/id", "before");
        for number in 0..COUNT {
            put(&engine, number).unwrap();
        }
        know(&engine, "node/id", "me");
        end(&engine);
        drop(engine);
        Self {
            _directory: directory,
            whole,
            used,
        }
    }

    /// Makes a fresh copy in which one file is changed.
    pub(super) fn with(&self, file: &Path, change: impl FnOnce(&mut Vec<u8>)) -> &Path {
        if self.used.exists() {
            fs::remove_dir_all(&self.used).unwrap();
        }
        copy_all(&self.whole, &self.used);
        let file = self.used.join(file.strip_prefix(&self.whole).unwrap());
        let mut bytes = fs::read(&file).unwrap();
        change(&mut bytes);
        fs::write(&file, bytes).unwrap();
        &self.used
    }

    fn without(&self, file: &Path) -> &Path {
        let used = self.with(file, |_| {});
        fs::remove_file(used.join(file.strip_prefix(&self.whole).unwrap())).unwrap();
        used
    }
}

pub(super) fn know(engine: &DiskEngine, name: &str, what: &'static str) {
    let mut batch = Batch::new();
    batch.put(meta_key(name), Bytes::from_static(what.as_bytes()));
    let lsn = engine.apply(batch).unwrap();
    wait(engine.synced(lsn)).unwrap();
}

/// The copy of a data directory passes for the original.
pub(super) fn copy_all(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(|entry| entry.unwrap()) {
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_all(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
    if let Ok(marker) = fs::read_to_string(to.join("STATE")) {
        let place = super::directory::place_of;
        fs::write(to.join("STATE"), marker.replace(&place(from), &place(to))).unwrap();
    }
}

pub(super) fn flushed(engine: &DiskEngine) {
    engine.flush().unwrap();
    engine.close().unwrap();
}

/// Reads all keys and accepts any damage found. Returns the missing keys and the reported losses.
fn read_all(engine: &DiskEngine, at: &str) -> (Vec<u32>, Vec<Lost>) {
    let mut reported = engine.lost_at_opening();
    assert_eq!(
        reported.is_empty(),
        !engine.opening().may_have_forgotten(),
        "{at}"
    );
    assert_eq!(
        engine.get(&meta_key("node/id")).unwrap().as_deref(),
        Some(&b"me"[..]),
        "{at}"
    );
    let mut met = false;
    let mut check = |found: Result<Option<Bytes>>, number| match found {
        Ok(found) => assert!(
            found.is_none() || found == Some(value(number)),
            "{number}, {at}"
        ),
        Err(error) => {
            assert_eq!(error.kind(), ErrorKind::Corruption, "{error}, {at}");
            met = true;
        }
    };
    for number in 0..COUNT {
        check(engine.get(&key(number)), number);
    }
    check(engine.scan(&[1], &[2], 100, usize::MAX).map(|_| None), 0);
    // Compaction finds damage that reads do not reach. Skip it if a read has already started the damage
    // check: the compaction could replace the table before the check reads it.
    if met || engine.shared.noting(compact_all(engine)).is_err() {
        reported.extend(wait(engine.damaged()));
        wait(engine.accept_damage(Older::Shown)).unwrap();
    }
    let page = engine.scan(&[1], &[2], 100, usize::MAX).unwrap();
    let left: Vec<Bytes> = page.items.iter().map(|(key, _)| key.clone()).collect();
    let lost: Vec<u32> = (0..COUNT)
        .filter(|number| !left.contains(&key(*number)))
        .collect();
    assert_eq!(left.len() + lost.len(), COUNT as usize, "{at}");
    assert!(page.items.iter().all(|(found, content)| {
        (0..COUNT).any(|n| (key(n), value(n)) == (found.clone(), content.clone()))
    }));
    compact_all(engine).unwrap_or_else(|error| panic!("{error}, {at}"));
    (lost, reported)
}

/// Finds the first place of a key in the bytes of a log.
fn place(log: &[u8], number: u32) -> usize {
    log.windows(11)
        .position(|bytes| bytes == &key(number)[..])
        .unwrap()
}

fn names(reported: &[Lost], number: u32) -> bool {
    reported
        .iter()
        .flat_map(|lost| &lost.ranges)
        .any(|range| range.from <= key(number) && key(number) < range.to)
}

/// Reopens the directory. Once a loss was accepted, a later start must find no new one.
fn check_again(path: &Path, lost: &[u32], at: &str) {
    let engine = open(path).unwrap_or_else(|error| panic!("{error}, {at}"));
    let (still, reported) = read_all(&engine, at);
    assert_eq!((&still[..], reported), (lost, Vec::new()), "{at}");
}

#[test]
fn every_flipped_byte_of_the_log_costs_its_batch_alone_and_is_named() {
    for closed in [false, true] {
        let sample = Sample::after(|engine| {
            if closed {
                engine.close().unwrap();
            }
        });
        let log = files(&sample.whole.join("log"))[0].clone();
        let bytes = fs::read(&log).unwrap();
        let last = bytes.len() - 200;
        for offset in (0..400).chain(last..bytes.len()).step_by(7) {
            let at = format!("offset {offset} of {}, closed {closed}", bytes.len());
            let path = sample.with(&log, |bytes| bytes[offset] ^= 0x20);
            let engine = open(path).unwrap_or_else(|error| panic!("{error}, {at}"));
            let (lost, reported) = read_all(&engine, &at);
            assert!(
                lost.len() <= 1 && reported.len() == 1,
                "{lost:?} {reported:?}, {at}"
            );
            assert_eq!(engine.stats().damages, reported.len() as u64);
            // A damaged key is reported with its damaged name.
            let is_hit = |number: u32| {
                let key = place(&bytes, number);
                (key..key + 11).contains(&offset)
            };
            assert!(
                lost.iter()
                    .all(|number| is_hit(*number) || names(&reported, *number)),
                "{reported:?}, {at}"
            );
            engine.accept_opening().unwrap();
            engine.flush().unwrap();
            drop(engine);
            check_again(path, &lost, &at);
        }
    }
}

#[test]
fn lost_batches_with_unknown_keys_count_for_all_keys() {
    let sample = Sample::after(|engine| engine.close().unwrap());
    let log = files(&sample.whole.join("log"))[0].clone();
    let ranges = |change: &dyn Fn(&mut Vec<u8>)| -> Vec<Bounds> {
        let reported = open(sample.with(&log, change)).unwrap().lost_at_opening();
        reported.into_iter().flat_map(|lost| lost.ranges).collect()
    };
    let flip = |bytes: &mut Vec<u8>, number: u32| {
        let value = place(bytes, number) + 11;
        bytes[value] ^= 0x20;
    };
    assert_eq!(
        ranges(&|bytes| flip(bytes, 7)),
        [Bounds {
            from: key(7),
            to: after(&key(7))
        }]
    );
    let two = ranges(&|bytes| {
        flip(bytes, 7);
        flip(bytes, 8);
    });
    assert_eq!(two, [all_bounds()], "two batches");
    let zeroed = ranges(&|bytes| {
        let key = place(bytes, 7);
        bytes[key - 7..key + 11].fill(0);
    });
    assert_eq!(zeroed, [all_bounds()], "a batch without its keys");
    assert!(
        ranges(&|bytes| bytes.truncate(bytes.len() / 2)).contains(&all_bounds()),
        "half of the log"
    );
}

#[test]
fn a_log_that_is_cut_or_gone_is_seen() {
    let sample = Sample::after(|engine| engine.close().unwrap());
    let log = files(&sample.whole.join("log"))[0].clone();
    let cut = |path: &Path, all: bool| {
        let engine = open(path).unwrap();
        let (lost, reported) = read_all(&engine, "cut");
        assert!(
            !reported.is_empty() && (lost.len() == COUNT as usize) == all,
            "{lost:?} {reported:?}"
        );
        // Until the loss is accepted, every start must report it.
        drop(engine);
        let engine = open(path).unwrap();
        assert!(engine.opening().may_have_forgotten());
        engine.accept_opening().unwrap();
        engine.flush().unwrap();
        put(&engine, 1_000).unwrap();
        engine.close().unwrap();
        drop(engine);
        let engine = open(path).unwrap();
        assert!(engine.opening().clean && engine.get(&key(1_000)).unwrap().is_some());
    };
    cut(
        sample.with(&log, |bytes| bytes.truncate(bytes.len() - 1)),
        false,
    );
    cut(
        sample.with(&log, |bytes| bytes.truncate(bytes.len() / 2)),
        false,
    );
    cut(sample.without(&log), true);
}

#[test]
fn after_power_loss_only_a_synced_frame_proves_damage() {
    let after = |synced: bool| {
        let sample = Sample::after(|engine| {
            for number in 0..3 {
                let lsn = put(engine, 100 + number).unwrap();
                if synced {
                    wait(engine.synced(lsn)).unwrap();
                }
            }
        });
        let log = files(&sample.whole.join("log"))[0].clone();
        // The block with the first of these batches was never written, but a later one was.
        let path = sample.with(&log, |bytes| {
            let at = place(bytes, 100);
            bytes[at - 20..at + 20].fill(0);
        });
        let engine = DiskEngine::open(
            path,
            DiskSettings {
                boot: "the boot after".to_owned(),
                ..settings()
            },
        )
        .unwrap();
        assert!(engine.opening().may_have_forgotten());
        let left = (0..3)
            .filter(|number| engine.get(&key(100 + number)).unwrap().is_some())
            .count();
        (
            left,
            engine.lost_at_opening().len(),
            engine.stats().torn_bytes > 0,
        )
    };
    assert_eq!(after(true), (2, 1, false));
    assert_eq!(after(false), (0, 0, true));
}

#[test]
fn a_flipped_byte_in_a_table_loses_only_its_block() {
    let sample = Sample::after(flushed);
    let tables = sample.whole.join("tables");
    let mut damaged: Vec<_> = files(&tables)
        .into_iter()
        .filter(|path| path.is_file())
        .collect();
    damaged.extend(files(&tables.join("tables")));
    assert_eq!(
        damaged.len(),
        3,
        "the list, its second copy, and the table: {damaged:?}"
    );
    let mut losses = 0;
    for file in damaged {
        let length = fs::read(&file).unwrap().len();
        for offset in (0..length).step_by((length / 60).max(1)) {
            let at = format!("{} at {offset} of {length}", file.display());
            let path = sample.with(&file, |bytes| bytes[offset] ^= 0x20);
            let engine = open(path).unwrap_or_else(|error| panic!("{error}, {at}"));
            let (lost, reported) = read_all(&engine, &at);
            assert!(
                lost.iter().all(|number| names(&reported, *number)),
                "{lost:?} {reported:?}, {at}"
            );
            losses += lost.len();
            engine.accept_opening().unwrap();
            drop(engine);
            check_again(path, &lost, &at);
        }
    }
    assert!(losses > 0, "no block of data was damaged");
}

#[test]
fn truncated_or_missing_tables_lose_only_their_own_data() {
    let sample = Sample::after(|engine| {
        engine.flush().unwrap();
        put(engine, 1_000).unwrap();
        flushed(engine);
    });
    let tables = files(&sample.whole.join("tables").join("tables"));
    assert_eq!(tables.len(), 2);
    for (gone, lost) in [(false, 0), (true, COUNT as usize)] {
        let path = match gone {
            false => sample.with(&tables[0], |bytes| bytes.truncate(bytes.len() - 1)),
            true => sample.without(&tables[0]),
        };
        let engine = open(path).unwrap();
        assert!(engine.opening().may_have_forgotten() && engine.lost_at_opening().len() == 1);
        assert_eq!(engine.get(&key(1_000)).unwrap(), Some(value(1_000)));
        assert_eq!(
            (0..COUNT)
                .filter(|n| engine.get(&key(*n)).unwrap().is_none())
                .count(),
            lost
        );
        assert_eq!(
            engine.get(&meta_key("node/id")).unwrap().as_deref(),
            Some(&b"me"[..])
        );
    }
    // The table list is restored from its second copy. Without both, the current tables are unknown.
    let list = sample.whole.join("tables").join("current");
    assert!(
        !open(sample.without(&list))
            .unwrap()
            .opening()
            .may_have_forgotten()
    );
    let path = sample.without(&list);
    fs::remove_file(path.join("tables").join("spare")).unwrap();
    let refused = open(path).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Corruption);
    assert!(refused.message().contains("Restore a backup"), "{refused}");
}

#[test]
fn the_metadata_of_a_node_survives_any_single_damage() {
    let ends: [fn(&DiskEngine); 2] = [|_| {}, flushed];
    for end in ends {
        let sample = Sample::after(end);
        let own = files(&sample.whole.join("own"));
        assert_eq!(own.len(), 2);
        for file in &own {
            let length = fs::read(file).unwrap().len();
            for offset in (0..length).step_by(5) {
                let engine = open(sample.with(file, |bytes| bytes[offset] ^= 0x20)).unwrap();
                assert_eq!(
                    read_all(&engine, &format!("offset {offset}")),
                    (Vec::new(), Vec::new())
                );
            }
            read_all(&open(sample.without(file)).unwrap(), "gone");
        }
        // Without the folder, log and tables still have the metadata.
        let path = sample.without(&own[0]);
        fs::remove_dir_all(path.join("own")).unwrap();
        fs::remove_file(path.join("own.expected")).unwrap();
        read_all(&open(path).unwrap(), "never there");
    }
    // Without the second copy, metadata may have been in the damaged part of the log.
    let sample = Sample::after(|_| {});
    let log = files(&sample.whole.join("log"))[0].clone();
    let path = sample.with(&log, |bytes| bytes[300] ^= 0x20);
    fs::remove_dir_all(path.join("own")).unwrap();
    let refused = open(path).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Corruption);
    assert!(refused.message().contains("start a new node"), "{refused}");
    let path = sample.without(&log);
    fs::remove_dir_all(path.join("own")).unwrap();
    for _ in 0..2 {
        assert_eq!(open(path).unwrap_err().kind(), ErrorKind::Corruption);
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_start_that_cannot_read_a_file_is_refused_and_loses_nothing() {
    let sample = Sample::after(|engine| {
        engine.flush().unwrap();
        put(engine, 0).unwrap();
    });
    let first_in = |folder| files(&sample.whole.join(folder)).remove(0);
    for file in [
        first_in("log"),
        first_in("own"),
        sample.whole.join("tables/current"),
        sample.whole.join("STATE"),
    ] {
        let at = file.display().to_string();
        let refused = while_unreadable(&file, || open(&sample.whole).unwrap_err());
        assert_eq!(refused.kind(), ErrorKind::Io, "{refused}, {at}");
    }
    let engine = open(&sample.whole).unwrap();
    assert_eq!(read_all(&engine, "readable"), (Vec::new(), Vec::new()));
}

/// Lets reads from the start of a file fail with EIO during `step`, as on a failing disk.
#[cfg(target_os = "linux")]
pub(super) fn while_unreadable<T>(file: &Path, step: impl FnOnce() -> T) -> T {
    let away = tempfile::tempdir().unwrap();
    let [kept, link] = ["kept", "link"].map(|name| away.path().join(name));
    fs::hard_link(file, &kept).unwrap();
    std::os::unix::fs::symlink("/proc/self/mem", &link).unwrap();
    fs::rename(link, file).unwrap();
    let result = step();
    fs::rename(kept, file).unwrap();
    result
}

#[test]
fn a_large_value_is_whole_or_lost_and_a_restart_remembers_its_damage() {
    let large = |number| Bytes::from(value(number).repeat(6_000));
    let sample = Sample::after(|engine| {
        let mut batch = Batch::new();
        (0..3).for_each(|number| batch.put(key(number), large(number)));
        (3..COUNT).for_each(|number| batch.delete(key(number)));
        engine.apply(batch).unwrap();
        engine.flush().unwrap();
        engine.close().unwrap();
    });
    let tables = files(&sample.whole.join("tables/tables"));
    let table = tables
        .iter()
        .max_by_key(|file| fs::metadata(file).unwrap().len())
        .unwrap();
    // The first, a middle and the last chunk of the second value.
    for offset in [213_000, 300_000, 419_000] {
        let path = sample.with(table, |bytes| bytes[offset] ^= 1);
        let engine = open(path).unwrap();
        assert_eq!(
            engine.get(&key(1)).unwrap_err().kind(),
            ErrorKind::Corruption
        );
        drop(engine);

        let engine = open(path).unwrap();
        let reported = wait(engine.damaged());
        assert_eq!(
            [0, 1, 2].map(|number| names(&reported, number)),
            [false, true, false]
        );
        wait(engine.accept_damage(Older::Shown)).unwrap();
        compact_all(&engine).unwrap();
        let page = engine.scan(&[1], &[2], 100, usize::MAX).unwrap();
        assert!(page.items == [0, 2].map(|number| (key(number), large(number))));
    }
}

#[test]
fn a_damaged_count_of_sections_does_not_abort_the_process() {
    let sample = Sample::after(flushed);
    let tables = files(&sample.whole.join("tables/tables"));
    let path = sample.with(&tables[0], |bytes| {
        let contents = bytes.windows(4).rposition(|magic| magic == b"TOC!");
        bytes[contents.unwrap() + 4..][..4].fill(0xff);
    });
    let (lost, reported) = read_all(&open(path).unwrap(), "count");
    assert!(lost.iter().all(|number| names(&reported, *number)));
}

#[test]
fn tables_that_are_copied_from_another_directory_replace_none() {
    let sample = Sample::after(flushed);
    copy_all(&sample.whole, &sample.used);
    for (path, start) in [(&sample.whole, 100), (&sample.used, 200)] {
        let mut settings = settings();
        settings.skipped_table_numbers = start;
        let engine = DiskEngine::open(path, settings).unwrap();
        let mut batch = Batch::new();
        batch.put(key(0), value(start));
        engine.apply(batch).unwrap();
        flushed(&engine);
    }
    copy_all(
        &sample.used.join("tables/tables"),
        &sample.whole.join("tables/tables"),
    );
    let engine = open(&sample.whole).unwrap();
    assert_eq!(engine.get(&key(0)).unwrap(), Some(value(100)));
}

/// The first table has all keys, and the second one a key again.
fn with_two_tables() -> (Sample, Vec<PathBuf>) {
    let sample = Sample::after(|engine| {
        engine.flush().unwrap();
        put(engine, 0).unwrap();
        flushed(engine);
    });
    let tables = files(&sample.whole.join("tables/tables"));
    (sample, tables)
}

#[test]
fn a_start_refuses_a_table_under_the_name_of_another_and_changes_nothing() {
    let (sample, tables) = with_two_tables();
    let second = fs::read(&tables[1]).unwrap();
    fs::rename(&tables[0], &tables[1]).unwrap();
    let refused = open(&sample.whole).unwrap_err();
    assert!(refused.message().contains("contains table"), "{refused}");

    fs::rename(&tables[1], &tables[0]).unwrap();
    fs::write(&tables[1], second).unwrap();
    let engine = open(&sample.whole).unwrap();
    assert_eq!(read_all(&engine, "put back"), (Vec::new(), Vec::new()));
}

#[test]
fn a_table_that_another_one_overwrites_counts_as_lost() {
    let (sample, tables) = with_two_tables();
    let engine = open(&sample.whole).unwrap();
    fs::copy(&tables[1], &tables[0]).unwrap();
    engine.shared.suspect_damage();
    let reported = wait(engine.damaged());
    assert!((0..COUNT).all(|number| names(&reported, number)));
}

#[test]
fn a_start_that_ends_after_it_has_mended_a_table_leaves_all_keys_in_doubt() {
    let sample = Sample::after(flushed);
    let tables = files(&sample.whole.join("tables").join("tables"));
    let path = sample.without(&tables[0]);
    drop(open(path).unwrap());
    // A full disk or a failed sync does that.
    fs::remove_file(path.join("STATE")).unwrap();
    let reported = open(path).unwrap().lost_at_opening();
    assert!((0..COUNT).all(|number| names(&reported, number)));
}

#[test]
fn nothing_is_lost_if_the_files_are_put_back_after_a_refused_start() {
    for is_clean in [true, false] {
        let sample = Sample::after(|engine| {
            if is_clean {
                engine.close().unwrap();
            }
        });
        let path = &sample.whole;
        let away = &sample.used;
        fs::create_dir(away).unwrap();
        for folder in ["own", "log"] {
            fs::rename(path.join(folder), away.join(folder)).unwrap();
        }
        for _ in 0..2 {
            assert_eq!(open(path).unwrap_err().kind(), ErrorKind::Corruption);
        }
        for folder in ["own", "log"] {
            copy_all(&away.join(folder), &path.join(folder));
        }
        let engine = open(path).unwrap();
        assert_eq!(engine.lost_at_opening(), []);
        assert!((0..COUNT).all(|number| engine.get(&key(number)).unwrap().is_some()));
    }
}

#[test]
fn a_start_without_the_folder_of_the_tables_changes_nothing() {
    let sample = Sample::after(flushed);
    let folder = sample.whole.join("tables").join("tables");
    fs::rename(&folder, &sample.used).unwrap();
    let refused = open(&sample.whole).unwrap_err();
    assert!(refused.message().contains("put it back"), "{refused}");
    fs::rename(&sample.used, &folder).unwrap();
    let engine = open(&sample.whole).unwrap();
    assert_eq!(read_all(&engine, "put back"), (Vec::new(), Vec::new()));
}

#[test]
fn the_identity_is_not_taken_from_tables_that_an_earlier_start_has_mended() {
    let sample = Sample::after(flushed);
    let tables = files(&sample.whole.join("tables").join("tables"));
    let path = sample.without(&tables[0]);
    drop(open(path).unwrap());
    // A failed write does that.
    fs::remove_dir_all(path.join("own")).unwrap();
    fs::remove_file(path.join("own.expected")).unwrap();
    let refused = open(path).unwrap_err();
    assert!(refused.message().contains("identity"), "{refused}");
}

#[test]
fn every_start_reports_deleted_folders_until_that_is_handled() {
    for folders in [["log", "tables"], ["log", "own"]] {
        let sample = Sample::after(|engine| engine.flush().unwrap());
        let path = &sample.whole;
        fs::remove_file(path.join("STATE")).unwrap();
        for folder in folders {
            fs::remove_dir_all(path.join(folder)).unwrap();
        }
        if folders.contains(&"own") {
            open(path).unwrap_err();
            fs::remove_file(path.join("own.expected")).unwrap();
        }
        for _ in 0..2 {
            assert!(names(&open(path).unwrap().lost_at_opening(), 0));
        }
        know(&open(path).unwrap(), "node/id", "me");
        let engine = open(path).unwrap();
        assert!(names(&engine.lost_at_opening(), 0));
        engine.accept_opening().unwrap();
        assert!(!path.join("DOUBT").exists() && !path.join("REFUSED").exists());
    }
}

#[test]
fn neither_an_empty_folder_nor_a_refused_start_hides_that_the_tables_are_gone() {
    let sample = Sample::after(flushed);
    let path = &sample.whole;
    fs::remove_file(path.join("STATE")).unwrap();
    fs::remove_dir_all(path.join("log")).unwrap();
    fs::remove_dir_all(path.join("tables")).unwrap();
    fs::create_dir_all(path.join("tables").join("tables")).unwrap();
    fs::rename(path.join("own"), &sample.used).unwrap();
    assert_eq!(open(path).unwrap_err().kind(), ErrorKind::Corruption);
    copy_all(&sample.used, &path.join("own"));
    assert!(names(&open(path).unwrap().lost_at_opening(), 0));
}

#[test]
fn a_missing_log_is_damage_however_the_last_run_seems_to_have_ended() {
    let closed: fn(&DiskEngine) = |engine| engine.close().unwrap();
    for end in [closed, |_| {}] {
        let sample = Sample::after(end);
        let path = &sample.whole;
        fs::remove_file(path.join("STATE")).unwrap();
        fs::remove_dir_all(path.join("log")).unwrap();
        assert!(names(&open(path).unwrap().lost_at_opening(), 0));
    }
}
