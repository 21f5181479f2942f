//! Tests of a single replica: catch-ups, replicas that may have lost data, and durability before
//! answers.

use super::*;
use ringkeep_base::ids::{BucketId, NodeNumber, PartitionId, Time};
use ringkeep_base::settings::{Durability, Settings};
use ringkeep_ring::shard::Position;
use ringkeep_storage::{DiskEngine, DiskSettings, MemoryDisk, MemoryEngine};
use ringkeep_wire::strong::{Page, Progress};

fn term(round: u32) -> Term {
    Term {
        epoch: Epoch::default(),
        round,
        leader: NodeNumber(round),
    }
}

fn first_epoch() -> Result<Epoch> {
    Ok(Epoch::default())
}

fn at(version: u64) -> Position {
    Position {
        term: term(1),
        version: Time(version),
    }
}

fn load(id: ShardId, engine: &dyn Engine) -> Shard {
    Shard::load(id, engine, &Outcomes::new(1 << 20, 1 << 20)).unwrap()
}

/// An empty replica, and its engine.
fn empty() -> (Shard, MemoryEngine) {
    let engine = MemoryEngine::open(&MemoryDisk::new(), Durability::Sync).unwrap();
    let id = ShardId {
        partition: PartitionId(1),
        bucket: BucketId(1),
    };
    (load(id, &engine), engine)
}

/// An update from the leader of term 1 with one batch of this version.
fn update(shard: &Shard, since: Position, version: u64, page: Option<Page>) -> Update {
    let info = BatchInfo::new(at(version), [Bytes::from_static(b"k")].iter(), None);
    Update {
        shard: shard.id,
        term: term(1),
        since,
        version: Time(version),
        latest: true,
        uses_reserve: false,
        committed: Time(0),
        replicated: Time(0),
        page: page.map(Box::new),
        batches: [info].into(),
        records: [(Bytes::from_static(b"k"), None)].into(),
        large_outcomes: Vec::new(),
    }
}

/// Asks a replica for its progress, as a leader does that shares no batch with it.
fn progress(shard: &Shard, engine: &dyn Engine) -> Progress {
    let page = Page {
        to: Some(Bytes::new()),
        ..Page::default()
    };
    match shard
        .update(
            &update(shard, Position::default(), 0, Some(page)),
            first_epoch,
            engine,
        )
        .unwrap()
        .value
    {
        Updated::CatchingUp(progress) => *progress,
        other => panic!("{other:?}"),
    }
}

/// Sends the page that brings the keys before `to` to a version.
fn page(
    shard: &Shard,
    token: u64,
    to: Option<&'static str>,
    version: u64,
    engine: &dyn Engine,
) -> Updated {
    let page = Page {
        token,
        to: to.map(Bytes::from),
        ..Page::default()
    };
    shard
        .update(
            &update(shard, at(version - 1), version, Some(page)),
            first_epoch,
            engine,
        )
        .unwrap()
        .value
}

fn next_page(
    shard: &Shard,
    to: Option<&'static str>,
    version: u64,
    engine: &dyn Engine,
) -> Updated {
    page(shard, progress(shard, engine).token, to, version, engine)
}

fn sections(shard: &Shard, engine: &dyn Engine) -> Vec<(Bytes, Option<u64>)> {
    let short = |section: Section| {
        (
            section.from,
            section.position.map(|position| position.version.0),
        )
    };
    progress(shard, engine)
        .sections
        .into_iter()
        .map(short)
        .collect()
}

#[test]
fn a_catch_up_continues_after_a_restart() {
    let (shard, engine) = empty();
    // A replica with data gets no table.
    let mut batch = Batch::new();
    batch.put(
        keys::record(shard.id, shard.state.lock().hard_state.generation, b"z"),
        Bytes::new(),
    );
    engine.apply(batch).unwrap();
    next_page(&shard, Some("m"), 5, &engine);
    next_page(&shard, Some("c"), 7, &engine);
    let shard = load(shard.id, &engine);
    assert_eq!(
        sections(&shard, &engine),
        [
            ("".into(), Some(7)),
            ("c".into(), Some(5)),
            ("m".into(), None)
        ]
    );
    next_page(&shard, Some("m"), 8, &engine);
    assert_eq!(
        sections(&shard, &engine),
        [("".into(), Some(8)), ("m".into(), None)]
    );
    assert_eq!(next_page(&shard, None, 9, &engine), Updated::Done);
    let shard = load(shard.id, &engine);
    let state = shard.state.lock();
    assert_eq!(
        (
            state.is_partial(),
            state.backlog.base(),
            state.backlog.position()
        ),
        (false, at(8), at(9))
    );
}

#[test]
fn a_partial_replica_votes_by_its_old_position_and_takes_no_other_update() {
    let (shard, engine) = empty();
    shard
        .update(
            &update(&shard, Position::default(), 2, None),
            first_epoch,
            &engine,
        )
        .unwrap();
    next_page(&shard, Some("m"), 5, &engine);
    let next = shard
        .update(&update(&shard, at(2), 3, None), first_epoch, &engine)
        .unwrap();
    assert_eq!(next.value, Updated::Behind { ends: Vec::new() });
    let vote = |position| {
        let ballot = Ballot {
            epoch: Epoch::default(),
            shard: shard.id,
            term: term(2),
            position,
            trial: true,
        };
        shard
            .vote(&ballot, Epoch::default(), false, &engine)
            .unwrap()
            .value
    };
    assert!(vote(at(2)).granted && vote(at(2)).is_partial && !vote(at(1)).granted);
}

#[test]
fn a_page_from_before_damage_is_not_applied() {
    let (shard, engine) = empty();
    next_page(&shard, Some("m"), 5, &engine);
    let token = progress(&shard, &engine).token;
    shard.doubt(ReplicaState::Incomplete, &engine).unwrap();
    assert_eq!(sections(&shard, &engine), [("".into(), None)]);
    assert!(matches!(
        page(&shard, token, None, 6, &engine),
        Updated::CatchingUp(_)
    ));
    assert_eq!(
        sections(&load(shard.id, &engine), &engine),
        [("".into(), None)]
    );
}

#[test]
fn interruptions_leave_a_bounded_number_of_sections() {
    let (shard, engine) = empty();
    for (version, at) in (2..).zip((0..26).rev()) {
        next_page(
            &shard,
            Some(&"abcdefghijklmnopqrstuvwxyz"[at..=at]),
            version,
            &engine,
        );
    }
    let sections = sections(&shard, &engine);
    assert_eq!(
        (sections.len(), sections[0].1, sections[1].1),
        (16, Some(27), None)
    );
}

/// The disk engine refuses writes to ranges that were dropped.
#[test]
fn a_replica_on_disk_can_be_deleted_again_and_again() {
    let directory = tempfile::tempdir().unwrap();
    let engine = DiskEngine::open(
        directory.path(),
        DiskSettings::new(&Settings::default(), ""),
    )
    .unwrap();
    let id = ShardId {
        partition: PartitionId(1),
        bucket: BucketId(1),
    };
    next_page(&load(id, &engine), Some("m"), 5, &engine);
    for _ in 0..2 {
        Shard::delete(id, &engine).unwrap();
        let shard = load(id, &engine);
        assert_eq!(shard.state.lock().backlog.position(), Position::default());
        let first = update(&shard, Position::default(), 5, None);
        assert_eq!(
            shard.update(&first, first_epoch, &engine).unwrap().value,
            Updated::Done
        );
    }
}

#[test]
fn a_new_replica_does_not_read_what_an_earlier_one_has_left() {
    let disk = MemoryDisk::new();
    let engine = MemoryEngine::open(&disk, Durability::Sync).unwrap();
    let id = ShardId {
        partition: PartitionId(1),
        bucket: BucketId(1),
    };
    // A value stands for the tombstones, which an engine in memory does not keep.
    let mut batch = Batch::new();
    batch.put(
        keys::record(id, keys::new_generation(&engine), b"k"),
        vec![0; 1_000].into(),
    );
    engine.apply(batch).unwrap();
    let before = disk.bytes_read();
    assert_eq!(
        load(id, &engine)
            .state
            .lock()
            .read(id, b"k", &engine)
            .unwrap(),
        None
    );
    Shard::delete(id, &engine).unwrap();
    assert_eq!(disk.bytes_read(), before);
    let bounds = keys::shard(id);
    assert!(
        engine
            .scan(&bounds.from, &bounds.to, 1, 1)
            .unwrap()
            .items
            .is_empty()
    );
}

#[test]
fn only_the_latest_position_ends_doubt() {
    let (shard, engine) = empty();
    shard.doubt(ReplicaState::Doubted, &engine).unwrap();
    let part = Update {
        latest: false,
        ..update(&shard, Position::default(), 5, None)
    };
    let result = |update| shard.update(update, first_epoch, &engine).unwrap().value;
    assert_eq!(result(&part), Updated::Doubted);
    assert_eq!(
        shard.state.lock().hard_state.replica_state,
        ReplicaState::Doubted
    );
    assert_eq!(result(&update(&shard, at(5), 6, None)), Updated::Done);
    assert_eq!(
        shard.state.lock().hard_state.replica_state,
        ReplicaState::Whole
    );
}

#[test]
fn a_repeated_update_is_answered_once_the_first_is_on_disk() {
    let (shard, engine) = empty();
    let update = update(&shard, Position::default(), 5, None);
    let first = shard.update(&update, first_epoch, &engine).unwrap();
    let again = shard.update(&update, first_epoch, &engine).unwrap();
    assert_eq!((again.value, again.stored), (Updated::Done, first.stored));
    assert!(first.stored.is_some());
}

#[test]
fn an_update_is_answered_once_the_vote_for_its_leader_is_on_disk() {
    let (shard, engine) = empty();
    let epoch = Epoch::default();
    let position = Position::default();
    let ballot = Ballot {
        epoch,
        shard: shard.id,
        term: term(1),
        position,
        trial: false,
    };
    let vote = shard.vote(&ballot, epoch, false, &engine).unwrap();
    let update = update(&shard, position, 5, None);
    let answer = shard.update(&update, || Ok(epoch), &engine).unwrap();
    assert!(vote.synced.is_some() && vote.synced == answer.synced);
}

#[test]
fn a_deleted_replica_takes_no_update() {
    let (shard, engine) = empty();
    shard.end();
    let update = update(&shard, Position::default(), 5, None);
    assert!(
        shard
            .update(&update, first_epoch, &engine)
            .unwrap_err()
            .retryable()
    );
}

#[test]
fn a_replica_is_unloaded_only_once_its_promise_is_on_disk() {
    let (mut shard, engine) = empty();
    assert!(!shard.is_idle(Lsn(0)), "it was just loaded");
    assert!(shard.is_idle(Lsn(0)));
    let epoch = Epoch::default();
    let position = Position::default();
    let ballot = Ballot {
        epoch,
        shard: shard.id,
        term: term(1),
        position,
        trial: false,
    };
    let current_term = shard
        .vote(&ballot, epoch, false, &engine)
        .unwrap()
        .synced
        .unwrap();
    assert!(!shard.is_idle(Lsn(current_term.0 - 1)) && shard.is_idle(current_term));
}

/// Sends a page of a copy in which each key has a large value, or is deleted. Returns the table that it has finished.
fn copy(
    shard: &Shard,
    records: &[(&'static str, bool)],
    to: Option<&'static str>,
    engine: &dyn Engine,
) -> Option<Box<Table>> {
    let page = Page {
        token: progress(shard, engine).token,
        to: to.map(Bytes::from),
        ..Page::default()
    };
    let record = Record {
        version: Time(1),
        expiry: None,
        value: vec![1; 400_000].into(),
    }
    .encode();
    let records = records
        .iter()
        .map(|(key, exists)| (Bytes::from(*key), exists.then(|| record.clone())));
    let update = Update {
        records: records.collect(),
        ..update(shard, at(1), 2, Some(page))
    };
    shard.update(&update, first_epoch, engine).unwrap().table
}

#[tokio::test]
async fn a_copy_counts_only_once_its_table_is_added_and_keeps_later_deletes() {
    let directory = tempfile::tempdir().unwrap();
    let engine = &DiskEngine::open(
        directory.path(),
        DiskSettings::new(&Settings::default(), "boot"),
    )
    .unwrap();
    let id = empty().0.id;
    let shard = load(id, engine);
    assert!(copy(&shard, &[("a", true), ("b", true)], Some("c"), engine).is_none());
    let table = copy(&shard, &[("a", false), ("c", true)], None, engine).unwrap();
    let positions_after_a_crash = || {
        let sections = load(id, engine).state.into_inner().sections;
        sections
            .iter()
            .map(|section| section.position)
            .collect::<Vec<_>>()
    };
    assert_eq!(positions_after_a_crash(), [None]);
    assert!(
        shard
            .state
            .lock()
            .replace_log(id, Backlog::default(), Batch::new(), engine)
            .is_err()
    );

    shard.add_table(table, engine).await.unwrap();
    assert_eq!(positions_after_a_crash(), [Some(at(2)), None]);
    assert!(copy(&shard, &[], None, engine).is_none());
    let state = shard.state.lock();
    assert_eq!(state.whole_position(), Some(at(2)));
    assert_eq!(
        [b"a", b"b", b"c"].map(|key| state.read(id, key, engine).unwrap().is_some()),
        [false, true, true]
    );
    assert!(engine.stats().log_bytes < 100_000);
}
