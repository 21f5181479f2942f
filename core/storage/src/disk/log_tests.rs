//! Tests of the write-ahead log: batches that wait in its buffer, and filler after its last frame.

use std::fs;
use std::path::Path;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::DiskEngine;
use super::frame::{FILLER, without_filler};
use super::tests::{files, key, open, put, settings, value, wait};
use crate::engine::{Batch, Engine, Lsn};
use crate::key::meta_key;
use ringkeep_base::error::ErrorKind;

fn put_buffered(engine: &DiskEngine, number: u32) -> Lsn {
    let mut batch = Batch::new();
    batch.put(key(number), value(number));
    engine.apply(batch.buffered()).unwrap()
}

fn has(engine: &DiskEngine, number: u32) -> bool {
    engine.get(&key(number)).unwrap() == Some(value(number))
}

#[test]
fn a_buffered_batch_survives_a_kill_once_the_buffer_is_written() {
    let writers: [fn(&DiskEngine, Lsn); 4] = [
        |engine, _| engine.write_buffered().unwrap(),
        |engine, _| assert!(put(engine, 9).is_ok()),
        |engine, lsn| wait(engine.synced(lsn)).unwrap(),
        |engine, _| engine.flush().unwrap(),
    ];
    for write in writers {
        let directory = tempfile::tempdir().unwrap();
        let engine = open(directory.path()).unwrap();
        put_buffered(&engine, 0);
        write(&engine, put_buffered(&engine, 1));
        put_buffered(&engine, 2);
        assert!(has(&engine, 2));
        drop(engine);
        let engine = open(directory.path()).unwrap();
        assert_eq!(
            [0, 1, 2].map(|number| has(&engine, number)),
            [true, true, false]
        );
        assert_eq!(engine.lost_at_opening(), []);
    }
}

#[test]
fn buffered_batches_that_the_disk_refuses_are_written_later() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings();
    let faults = settings.faults.clone();
    let engine = DiskEngine::open(directory.path(), settings).unwrap();
    let lsn = put_buffered(&engine, 0);
    faults.planted().unwritable.store(true, Ordering::Release);
    assert_eq!(engine.write_buffered().unwrap_err().kind(), ErrorKind::Io);
    assert_eq!(wait(engine.synced(lsn)).unwrap_err().kind(), ErrorKind::Io);
    assert_eq!(engine.flush().unwrap_err().kind(), ErrorKind::Io);
    let mut refused = Batch::new();
    refused.put(key(1), value(1));
    assert!(
        engine.apply(refused.buffered()).is_err(),
        "a failing disk buffers nothing"
    );
    faults.planted().unwritable.store(false, Ordering::Release);
    wait(engine.synced(put(&engine, 2).unwrap())).unwrap();
    drop(engine);
    let engine = open(directory.path()).unwrap();
    assert_eq!(
        [0, 1, 2].map(|number| has(&engine, number)),
        [true, false, true]
    );
    assert_eq!(engine.lost_at_opening(), []);
}

/// Kills an engine whose log has filler. The last value, of key 100, ends with bytes that look like filler.
/// Then lets `change` alter the log, and opens the engine again. `change` also gets the end of the last frame.
fn reopened(path: &Path, change: impl FnOnce(&mut Vec<u8>, usize)) -> (DiskEngine, Bytes) {
    let engine = open(path).unwrap();
    // Without a second copy of its identity, a node does not start after damage.
    let mut identity = Batch::new();
    identity.put(meta_key("node/id"), Bytes::from_static(b"me"));
    engine.apply(identity).unwrap();
    for number in 0..100 {
        wait(engine.synced(put(&engine, number).unwrap())).unwrap();
    }
    let mut batch = Batch::new();
    let last = Bytes::from([&[1; 2_000][..], &[FILLER; 3]].concat());
    batch.put(key(100), last.clone());
    engine.apply(batch).unwrap();
    drop(engine);
    let log = files(&path.join("log")).pop().unwrap();
    let mut bytes = fs::read(&log).unwrap();
    let end = without_filler(&bytes).len() + 3;
    assert!(bytes.len() > end + 100_000, "the log has no filler");
    change(&mut bytes, end);
    fs::write(&log, bytes).unwrap();
    let engine = open(path).unwrap();
    assert!((0..99).all(|number| has(&engine, number)));
    (engine, last)
}

#[test]
fn filler_is_neither_a_torn_write_nor_damage() {
    let directory = tempfile::tempdir().unwrap();
    let (engine, last) = reopened(directory.path(), |_, _| {});
    assert_eq!(
        (engine.stats().torn_bytes, engine.lost_at_opening()),
        (0, Vec::new())
    );
    // The next segment continues after the filler of this one.
    put(&engine, 101).unwrap();
    drop(engine);
    let engine = open(directory.path()).unwrap();
    assert_eq!(engine.get(&key(100)).unwrap(), Some(last));
    assert!(has(&engine, 101) && engine.lost_at_opening().is_empty());
}

#[test]
fn a_write_that_is_torn_before_filler_is_no_damage() {
    let directory = tempfile::tempdir().unwrap();
    let (engine, _) = reopened(directory.path(), |log, end| {
        log[(end - 4) / 512 * 512..end].fill(FILLER);
    });
    assert_eq!(engine.get(&key(100)).unwrap(), None);
    assert!(engine.stats().torn_bytes > 0 && engine.lost_at_opening().is_empty());
}

#[test]
fn damage_of_the_last_frame_before_filler_is_reported() {
    let damages: [fn(&mut Vec<u8>, usize); 2] = [
        |log, end| log[end - 100] ^= 1,
        |log, end| log[end - 1_000..].fill(0),
    ];
    for damage in damages {
        let directory = tempfile::tempdir().unwrap();
        let (engine, _) = reopened(directory.path(), damage);
        assert_eq!(engine.get(&key(100)).unwrap(), None);
        assert_eq!(engine.lost_at_opening().len(), 1);
    }
}

#[test]
fn a_damaged_length_that_points_into_filler_hides_no_later_frames() {
    for bit in 0..20 {
        let directory = tempfile::tempdir().unwrap();
        let (engine, last) = reopened(directory.path(), |log, _| {
            let key_at = log
                .windows(key(99).len())
                .position(|bytes| bytes == key(99))
                .unwrap();
            // The length is 23 bytes before the first key of a frame.
            log[key_at - 23 + bit / 8] ^= 1 << (bit % 8);
        });
        assert_eq!(engine.lost_at_opening().len(), 1, "bit {bit}");
        assert_eq!(engine.get(&key(100)).unwrap(), Some(last), "bit {bit}");
    }
}

#[test]
fn a_flush_that_leaves_out_dropped_values_syncs_their_drop() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path()).unwrap();
    let shared = &engine.shared;
    let _merging = shared.merging.lock();
    let _flushing = shared.flushing.lock();
    put(&engine, 0).unwrap();
    shared.seal_now(&mut shared.stack.write()).unwrap();
    engine.drop_range(&key(0), &key(1)).unwrap();
    shared.flush_oldest().unwrap();
    assert_eq!(engine.stats().synced, engine.stats().applied);
}

#[cfg(target_os = "linux")]
#[test]
fn flushed_segments_are_closed_although_nobody_waits_for_a_sync() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path()).unwrap();
    for number in 0..20 {
        put(&engine, number).unwrap();
        engine.flush().unwrap();
    }
    let log = directory.path().join("log");
    let segments = fs::read_dir("/proc/self/fd")
        .unwrap()
        .filter_map(|entry| fs::read_link(entry.ok()?.path()).ok())
        .filter(|path| path.parent() == Some(&log));
    // The flush of the last one may still be ending.
    assert!(segments.count() <= 1);
}
