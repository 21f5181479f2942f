//! Tests of the in-memory engine and its simulated disk.

use super::*;

fn put(engine: &MemoryEngine, key: &'static str, value: &'static str) -> Lsn {
    let mut batch = Batch::new();
    batch.put(
        Bytes::from_static(key.as_bytes()),
        Bytes::from_static(value.as_bytes()),
    );
    engine.apply(batch).unwrap()
}

fn open(disk: &MemoryDisk) -> MemoryEngine {
    MemoryEngine::open(disk, Durability::Sync).unwrap()
}

#[test]
fn a_faithful_disk_keeps_everything_once() {
    let disk = MemoryDisk::faithful();
    put(&open(&disk), "a", "1");
    disk.crash(0);
    let engine = open(&disk);
    assert_eq!(engine.get(b"a").unwrap().as_deref(), Some(&b"1"[..]));
    assert_eq!(engine.stats().applied, engine.stats().synced);
    let state = disk.0.lock();
    assert!(state.durable.bytes == 0 && state.pending.is_empty());
}

#[tokio::test]
async fn a_crash_loses_a_suffix_of_what_was_not_synced() {
    for (random, left) in [(0, (0, 0)), (1, (1, 0)), (2, (1, 1)), (3, (0, 0))] {
        let disk = MemoryDisk::new();
        let engine = open(&disk);
        let first = put(&engine, "a", "1");
        engine.synced(first).await.unwrap();
        put(&engine, "b", "2");
        put(&engine, "c", "3");
        disk.crash(random);
        let engine = open(&disk);
        assert!(engine.opening().may_have_forgotten());
        assert_eq!(engine.get(b"a").unwrap().as_deref(), Some(&b"1"[..]));
        let there = |key: &[u8]| u64::from(engine.get(key).unwrap().is_some());
        assert_eq!((there(b"b"), there(b"c")), left);
        assert_eq!(put(&engine, "d", "4").0, 2 + there(b"b") + there(b"c"));
    }
}

#[test]
fn a_crash_stays_in_doubt_until_a_run_accepts_it() {
    let disk = MemoryDisk::new();
    let _crashed = open(&disk);
    disk.crash(0);
    let _killed = open(&disk);
    disk.kill();
    let closed = open(&disk);
    assert!(closed.opening().may_have_forgotten());
    closed.close().unwrap();
    let accepted = open(&disk);
    assert!(accepted.opening().may_have_forgotten());
    accepted.accept_opening().unwrap();
    disk.kill();
    assert!(!open(&disk).opening().may_have_forgotten());
}

#[test]
fn a_killed_process_forgets_nothing_and_cannot_write_any_more() {
    let disk = MemoryDisk::new();
    let killed = open(&disk);
    put(&killed, "a", "1");
    disk.kill();
    let engine = open(&disk);
    assert_eq!(
        engine.opening(),
        Opening {
            clean: false,
            same_boot: true,
            synced: true
        }
    );
    assert_eq!(engine.get(b"a").unwrap().as_deref(), Some(&b"1"[..]));
    assert_eq!(
        killed.apply(Batch::new()).unwrap_err().kind(),
        ErrorKind::Closed
    );
    killed.close().unwrap();
    put(&engine, "b", "2");
}

#[test]
fn a_small_value_does_not_keep_a_large_network_buffer() {
    let engine = open(&MemoryDisk::faithful());
    let buffer = Bytes::from(vec![b'v'; 1 << 20]);
    let mut batch = Batch::new();
    batch.put(Bytes::from_static(b"a"), buffer.slice(..1));
    engine.apply(batch).unwrap();
    assert!(buffer.is_unique());
    assert_eq!(engine.get(b"a").unwrap().as_deref(), Some(&b"v"[..]));
}

#[test]
fn one_engine_at_a_time() {
    let disk = MemoryDisk::new();
    let engine = open(&disk);
    let refused = MemoryEngine::open(&disk, Durability::Sync).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Locked);
    engine.close().unwrap();
    assert_eq!(
        open(&disk).opening(),
        Opening {
            clean: true,
            same_boot: true,
            synced: true
        }
    );
}

#[test]
fn a_full_disk_refuses_writes_and_serves_reads() {
    let disk = MemoryDisk::new();
    let engine = open(&disk);
    put(&engine, "a", "1");
    disk.set_full(true);
    let mut batch = Batch::new();
    batch.put(Bytes::from_static(&[crate::key::DATA]), Bytes::new());
    assert_eq!(
        engine.apply(batch.clone()).unwrap_err().kind(),
        ErrorKind::StorageFull
    );
    assert!(engine.get(b"a").unwrap().is_some());
    engine.apply(batch.freeing_space()).unwrap();
    disk.set_full(false);
    put(&engine, "a", "2");
}

#[test]
fn a_broken_disk_refuses_all_writes_and_serves_reads() {
    let disk = MemoryDisk::new();
    let engine = open(&disk);
    put(&engine, "a", "1");
    disk.set_failing(true);
    let mut batch = Batch::new();
    batch.delete(Bytes::from_static(b"a"));
    assert_eq!(engine.apply(batch).unwrap_err().kind(), ErrorKind::Io);
    assert!(engine.get(b"a").unwrap().is_some() && engine.stats().is_failing);
    disk.set_failing(false);
    put(&engine, "a", "2");
}

#[test]
fn scans_stop_at_their_limits_and_say_so() {
    let disk = MemoryDisk::new();
    let engine = open(&disk);
    for key in ["a", "b", "c", "d"] {
        put(&engine, key, "v");
    }
    let page = |from: &str, to: &str, items, bytes| {
        let page = engine
            .scan(from.as_bytes(), to.as_bytes(), items, bytes)
            .unwrap();
        let keys: Vec<_> = page
            .items
            .iter()
            .map(|(k, _)| String::from_utf8_lossy(k).into_owned())
            .collect();
        (keys.concat(), page.more)
    };
    assert_eq!(page("a", "d", 10, 100), ("abc".to_owned(), false));
    assert_eq!(page("a", "z", 2, 100), ("ab".to_owned(), true));
    assert_eq!(page("b", "z", 10, 0), ("b".to_owned(), true));
    assert_eq!(page("d", "b", 10, 100), (String::new(), false));
    engine.drop_range(b"b", b"d").unwrap();
    assert_eq!(page("a", "z", 10, 100), ("ad".to_owned(), false));
}
