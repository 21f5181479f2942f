//! Tests of a single replica: full copies, replicas that may have lost data, and durability before
//! answers.

use super::*;
use ringkeep_base::ids::{BucketId, NodeNumber, PartitionId, Time};
use ringkeep_base::settings::{Durability, Settings};
use ringkeep_storage::{DiskEngine, DiskSettings, MemoryDisk, MemoryEngine};
use ringkeep_wire::strong::Position;

fn term(round: u32) -> Term {
    Term { epoch: Epoch::default(), round, leader: NodeNumber(round) }
}

fn first_epoch() -> Result<Epoch> {
    Ok(Epoch::default())
}

fn at(version: u64) -> Position {
    Position { term: term(1), version: Time(version) }
}

fn load(id: ShardId, engine: &dyn Engine) -> Shard {
    Shard::load(id, engine, &Outcomes::new(1 << 20)).unwrap()
}

/// An empty replica, and its engine.
fn empty() -> (Shard, MemoryEngine) {
    let engine = MemoryEngine::open(&MemoryDisk::new(), Durability::Sync).unwrap();
    let id = ShardId { partition: PartitionId(1), bucket: BucketId(1) };
    (load(id, &engine), engine)
}

/// An update from the leader of term 1 with one batch of this version.
fn update(shard: &Shard, since: Position, version: u64, scope: Scope) -> Update {
    let info = BatchInfo::new(at(version), [Bytes::from_static(b"k")].iter(), None);
    Update {
        shard: shard.id,
        term: term(1),
        since,
        version: Time(version),
        latest: true,
        committed: Time(0),
        scope,
        batches: vec![info],
        records: vec![(Bytes::from_static(b"k"), None)],
    }
}

/// A replica that has received a full copy, in one page, from the leader of term 1.
fn copied() -> (Shard, MemoryEngine) {
    let (shard, engine) = empty();
    let update = update(&shard, at(4), 5, Scope::Copy { from: Bytes::new(), to: None });
    assert_eq!(shard.update(&update, first_epoch, &engine).unwrap().value, Updated::Done);
    (shard, engine)
}

#[test]
fn a_complete_copy_takes_the_place_of_the_replica() {
    let (shard, engine) = copied();
    assert_eq!(shard.adopt(term(1), &engine).unwrap().value, Updated::Done);
    assert_eq!(shard.state.lock().backlog.position().version, Time(5));
}

/// The disk engine refuses writes to ranges that were dropped.
#[test]
fn a_replica_on_disk_can_be_copied_and_deleted_again_and_again() {
    let directory = tempfile::tempdir().unwrap();
    let engine = DiskEngine::open(directory.path(), DiskSettings::new(&Settings::default(), "")).unwrap();
    let id = ShardId { partition: PartitionId(1), bucket: BucketId(1) };
    let shard = load(id, &engine);
    for version in [5, 7] {
        // The first copy ends after one page. The leader begins again.
        for to in [Some(Bytes::from_static(b"m")), None] {
            let page = update(&shard, at(version), version + 1, Scope::Copy { from: Bytes::new(), to });
            assert_eq!(shard.update(&page, first_epoch, &engine).unwrap().value, Updated::Done);
        }
        assert_eq!(shard.adopt(term(1), &engine).unwrap().value, Updated::Done);
        let next = update(&shard, at(version + 1), version + 2, Scope::Whole);
        assert_eq!(shard.update(&next, first_epoch, &engine).unwrap().value, Updated::Done);
    }
    assert_eq!(load(id, &engine).state.lock().backlog.position(), at(9));
    for _ in 0..2 {
        Shard::delete(id, &engine).unwrap();
        let shard = load(id, &engine);
        assert_eq!(shard.state.lock().backlog.position(), Position::default());
        let first = update(&shard, Position::default(), 5, Scope::Whole);
        assert_eq!(shard.update(&first, first_epoch, &engine).unwrap().value, Updated::Done);
    }
}

#[test]
fn a_copy_is_not_acknowledged_after_a_vote_for_another_leader() {
    let (shard, engine) = copied();
    let ballot = Ballot {
        epoch: Epoch::default(),
        shard: shard.id,
        term: term(2),
        position: Position::default(),
        trial: false,
    };
    assert!(shard.vote(&ballot, Epoch::default(), &engine).unwrap().value.granted);
    let refused = Updated::Refused { promised: term(2) };
    assert_eq!(shard.adopt(term(1), &engine).unwrap().value, refused);
}

#[test]
fn a_copy_with_damage_is_made_anew() {
    let (shard, engine) = copied();
    shard.doubt(ReplicaState::Incomplete, &engine).unwrap();
    assert!(matches!(shard.adopt(term(1), &engine).unwrap().value, Updated::Behind { .. }));
    assert_eq!(shard.state.lock().notes.replica_state, ReplicaState::Incomplete);
}

#[test]
fn only_the_latest_position_ends_doubt() {
    let (shard, engine) = empty();
    shard.doubt(ReplicaState::Doubted, &engine).unwrap();
    let part = Update { latest: false, ..update(&shard, Position::default(), 5, Scope::Whole) };
    let result = |update| shard.update(update, first_epoch, &engine).unwrap().value;
    assert_eq!(result(&part), Updated::Doubted);
    assert_eq!(shard.state.lock().notes.replica_state, ReplicaState::Doubted);
    assert_eq!(result(&update(&shard, at(5), 6, Scope::Whole)), Updated::Done);
    assert_eq!(shard.state.lock().notes.replica_state, ReplicaState::Whole);
}

#[test]
fn a_repeated_update_is_answered_once_the_first_is_on_disk() {
    let (shard, engine) = empty();
    let update = update(&shard, Position::default(), 5, Scope::Whole);
    let first = shard.update(&update, first_epoch, &engine).unwrap();
    let again = shard.update(&update, first_epoch, &engine).unwrap();
    assert_eq!((again.value, again.stored), (Updated::Done, first.stored));
    assert!(first.stored.is_some());
}

#[test]
fn an_update_is_answered_once_the_vote_for_its_leader_is_on_disk() {
    let (shard, engine) = empty();
    let (epoch, position) = (Epoch::default(), Position::default());
    let ballot = Ballot { epoch, shard: shard.id, term: term(1), position, trial: false };
    let vote = shard.vote(&ballot, epoch, &engine).unwrap();
    let update = update(&shard, position, 5, Scope::Whole);
    let answer = shard.update(&update, || Ok(epoch), &engine).unwrap();
    assert!(vote.synced.is_some() && vote.synced == answer.synced);
}

#[test]
fn a_deleted_replica_takes_no_update() {
    let (shard, engine) = empty();
    shard.end();
    let update = update(&shard, Position::default(), 5, Scope::Whole);
    assert!(shard.update(&update, first_epoch, &engine).unwrap_err().retryable());
}

#[test]
fn a_replica_is_unloaded_only_once_its_promise_is_on_disk() {
    let (mut shard, engine) = empty();
    assert!(!shard.is_idle(Lsn(0)), "it was just loaded");
    assert!(shard.is_idle(Lsn(0)));
    let (epoch, position) = (Epoch::default(), Position::default());
    let ballot = Ballot { epoch, shard: shard.id, term: term(1), position, trial: false };
    let promised = shard.vote(&ballot, epoch, &engine).unwrap().synced.unwrap();
    assert!(!shard.is_idle(Lsn(promised.0 - 1)) && shard.is_idle(promised));
}

#[test]
fn a_replica_stays_loaded_until_it_uses_its_copy() {
    let (mut shard, engine) = copied();
    let synced = Lsn(u64::MAX);
    assert!(!shard.is_idle(synced) && !shard.is_idle(synced));
    shard.adopt(term(1), &engine).unwrap();
    assert!(shard.is_idle(synced));
}
