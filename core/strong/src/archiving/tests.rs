//! Tests of what the archive gets from a node: snapshots of changes, which must add up to the state of a replica.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use super::*;
use crate::backlog::STORED;
use crate::cache::Evictor;
use crate::record::Record;
use crate::tests::{alone, alone_in, run, shard};
use crate::transact::Shards;
use ringkeep_base::ids::{BucketId, NodeNumber, Time};
use ringkeep_base::settings::Durability;
use ringkeep_base::watched::Watched;
use ringkeep_commands::{Call, Command, Expiry, Outcome};
use ringkeep_engines::KeyBudget;
use ringkeep_ring::shard::{ReplicaState, Term};
use ringkeep_storage::MemoryDisk;
use ringkeep_wire::snapshot::{SnapshotPage, snapshot_call};
use ringkeep_wire::strong::{Answer, BatchInfo, Page, Transact, Transaction, Update, Updated};

type Values = BTreeMap<Bytes, Bytes>;

/// The leaders of a shard, as one follower sees them.
struct History {
    strong: Arc<Strong>,
    term: Term,
    last_version: u64,
    /// Each position of the present log, beginning with the empty one. The last two have their state.
    log: Vec<(Position, Values)>,
}

impl History {
    fn new(strong: &Arc<Strong>) -> Self {
        let topology = strong.replicas.deps.source.current().unwrap();
        Self {
            strong: Arc::clone(strong),
            term: Term {
                epoch: strong.replicas.owners_changed(shard(1), &topology),
                round: 1,
                leader: NodeNumber(1),
            },
            last_version: 0,
            log: vec![(Position::default(), Values::new())],
        }
    }

    fn position(&self) -> Position {
        self.log.last().unwrap().0
    }

    fn values(&self) -> &Values {
        &self.log.last().unwrap().1
    }

    /// Appends a batch that sets or deletes a key, and returns its update.
    fn append(&mut self, key: u64, deletes: bool) -> Update {
        self.last_version += 1;
        let since = self.position();
        let position = Position {
            term: self.term,
            version: Time(self.last_version),
        };
        let key = Bytes::from(key.to_string());
        let mut values = self.values().clone();
        if deletes {
            values.remove(&key);
        } else {
            values.insert(key.clone(), self.last_version.to_string().into());
        }
        if let [.., (_, older), _] = &mut self.log[..] {
            older.clear();
        }
        self.log.push((position, values));
        Update {
            shard: shard(1),
            term: self.term,
            since,
            version: position.version,
            latest: true,
            uses_reserve: false,
            committed: Time(0),
            replicated: Time(0),
            page: None,
            batches: [BatchInfo::new(position, [key.clone()].iter(), None)].into(),
            records: [self.record(key)].into(),
            large_outcomes: Vec::new(),
        }
    }

    fn record(&self, key: Bytes) -> (Bytes, Option<Bytes>) {
        let record = self.values().get(&key).map(|value| Record {
            version: Time(1),
            expiry: None,
            value: value.clone(),
        });
        (key, record.as_ref().map(Record::encode))
    }

    async fn send(&self, update: Update) -> Updated {
        self.strong
            .receiver
            .update(&[update])
            .await
            .unwrap()
            .remove(0)
    }

    async fn write(&mut self, key: u64, deletes: bool) {
        let update = self.append(key, deletes);
        assert_eq!(self.send(update).await, Updated::Done);
    }

    /// Writes keys that differ from each other.
    async fn write_many(&mut self, count: usize) {
        for key in 0..count as u64 {
            self.write(key, false).await;
        }
    }

    /// A new leader takes back some batches, and writes one of its own.
    async fn elect(&mut self, taken_back: usize) {
        self.term.round += 1;
        self.log.truncate(self.log.len() - taken_back);
        let mut update = self.append(0, false);
        match self.send(update.clone()).await {
            Updated::Done => {}
            Updated::Diverged { keys } => {
                update
                    .records
                    .extend(keys.into_iter().map(|key| self.record(key)));
                assert_eq!(self.send(update).await, Updated::Done);
            }
            _ => self.catch_up(update).await,
        }
    }

    /// Replaces the follower's log by the batch of this update, and its records by the present ones.
    async fn catch_up(&self, mut update: Update) {
        let question = Update {
            since: Position::default(),
            page: Some(Box::new(Page {
                to: Some(Bytes::new()),
                ..Page::default()
            })),
            records: Default::default(),
            ..update.clone()
        };
        let Updated::CatchingUp(progress) = self.send(question).await else {
            panic!("the replica does not catch up");
        };
        update.page = Some(Box::new(Page {
            token: progress.token,
            ..Page::default()
        }));
        update.records = (0..KEYS)
            .map(|key| self.record(key.to_string().into()))
            .collect();
        assert_eq!(self.send(update).await, Updated::Done);
    }

    /// Gives the follower's list a memory of its own.
    fn limit_list(&self, bytes: usize) -> Arc<KeyBudget> {
        let memory = KeyBudget::new(bytes);
        let replica = self.strong.replicas.shard(shard(1)).unwrap();
        let unarchived = &mut replica.state.lock().backlog.unarchived;
        unarchived.set_memory(None);
        unarchived.set_memory(Some(&memory));
        memory
    }

    fn first_page(&self, since: Position) -> SnapshotPage {
        let snapshot = self.strong.own_snapshot(shard(1), since).unwrap();
        snapshot.unwrap().next_page().unwrap()
    }
}

/// The number of keys in a random history.
const KEYS: u64 = 200;

async fn ahead_of(strong: &Strong, mark: Position) -> Vec<(ShardId, Option<Position>)> {
    strong.ahead_of(&[(shard(1), mark)].into()).await.unwrap()
}

#[tokio::test]
async fn the_snapshots_of_a_random_history_add_up_to_its_state() {
    for memory_bytes in [4_000, 1 << 20] {
        let (strong, _) = alone();
        let env = &strong.replicas.deps.env;
        let mut history = History::new(&strong);
        let memory = history.limit_list(memory_bytes);
        let mut archive = Values::new();
        let mut mark = Position::default();
        let mut whole_snapshots = 0;
        for _ in 0..100 {
            let longest = [3, 3 * STORED as u64][usize::from(env.random_below(2) == 0)];
            let mut has_forgotten = memory_bytes < 1 << 20 || mark == Position::default();
            if env.random_below(10) == 0 && history.log.len() > 1 {
                // It takes back the batch that the archive has.
                history.elect(1).await;
            }
            for _ in 0..=env.random_below(longest) {
                match env.random_below(1_000) {
                    0 => {
                        history.append(env.random_below(KEYS), false);
                        let update = history.append(1, false);
                        history.catch_up(update).await;
                        has_forgotten = true;
                    }
                    1..20 => history.elect(0).await,
                    _ => {
                        let key = env.random_below(KEYS);
                        history.write(key, env.random_below(3) == 0).await;
                    }
                }
            }
            assert_eq!(
                ahead_of(&strong, mark).await,
                [(shard(1), Some(history.position()))]
            );
            let page = history.first_page(mark);
            let is_in_history = history.log.iter().any(|(position, _)| *position == mark);
            assert!(is_in_history || page.is_whole);
            assert!(!page.is_whole || !is_in_history || has_forgotten);
            if page.is_whole {
                archive.clear();
                whole_snapshots += 1;
            }
            for (key, found) in page.items {
                match found {
                    Some(found) => archive.insert(key, found.value),
                    None => archive.remove(&key),
                };
            }
            mark = page.position;
            assert_eq!(
                (mark, &archive, page.more),
                (history.position(), history.values(), false)
            );
            if env.random_below(2) == 0 {
                assert!(ahead_of(&strong, mark).await.is_empty());
                assert_eq!(memory.left(), memory_bytes);
            }
        }
        assert!((2..100).contains(&whole_snapshots), "{whole_snapshots}");
    }
}

#[tokio::test]
async fn a_batch_that_was_taken_back_is_in_no_history_even_after_the_backlog_has_moved_on() {
    let (strong, _) = alone();
    let mut history = History::new(&strong);
    history.limit_list(1 << 20);
    history.write_many(3).await;
    let lost = history.position();
    let kept = history.log[2].0;
    history.elect(1).await;
    history.write_many(2 * STORED).await;
    assert!(history.first_page(lost).is_whole);
    assert!(!history.first_page(kept).is_whole);
}

#[tokio::test]
async fn keys_are_listed_only_for_an_archive_and_keep_their_replica_loaded() {
    let (strong, _) = alone();
    let memory_bytes = strong.replicas.list_memory.left();
    let mut history = History::new(&strong);
    history.write_many(2 * STORED).await;
    assert_eq!(strong.replicas.list_memory.left(), memory_bytes);
    let mark = history.position();
    assert!(ahead_of(&strong, mark).await.is_empty());
    history.write_many(STORED + 10).await;
    let is_loaded = || {
        strong.replicas.unload();
        strong.replicas.unload();
        strong.replicas.get(shard(1)).is_some()
    };
    assert!(is_loaded() && strong.replicas.list_memory.left() < memory_bytes);
    let page = history.first_page(mark);
    assert_eq!((page.is_whole, page.items.len()), (false, STORED + 10));
    ahead_of(&strong, page.position).await;
    assert!(!is_loaded());
    assert_eq!(strong.replicas.list_memory.left(), memory_bytes);
}

#[tokio::test]
async fn a_poll_loads_no_replica_and_reads_its_backlog_once() {
    let disk = MemoryDisk::new();
    let (strong, _) = alone_in(&disk, Durability::Sync, |_| {});
    let mut history = History::new(&strong);
    // A batch that leaves the backlog would keep the replica loaded.
    history.write_many(STORED - 2).await;
    for _ in 0..2 {
        strong.replicas.unload();
        strong.replicas.unload();
        let expected = [(shard(1), Some(history.position()))];
        assert_eq!(ahead_of(&strong, Position::default()).await, expected);
        let before = disk.bytes_read();
        assert_eq!(ahead_of(&strong, Position::default()).await, expected);
        assert!(disk.bytes_read() - before < 200);
        assert!(strong.replicas.all().is_empty());
        history.write(1, true).await;
    }
}

#[tokio::test]
async fn an_unreadable_replica_is_listed_as_doubted_and_fails_no_poll() {
    let disk = MemoryDisk::new();
    let (strong, _) = alone_in(&disk, Durability::Sync, |_| {});
    let mut history = History::new(&strong);
    history.write_many(2).await;
    strong.replicas.unload();
    strong.replicas.unload();
    for (unreadable, position) in [(true, None), (false, Some(history.position()))] {
        disk.set_unreadable(unreadable);
        let ahead = ahead_of(&strong, Position::default()).await;
        assert_eq!(ahead, [(shard(1), position)]);
    }
}

#[tokio::test]
async fn a_replica_that_may_lack_data_is_always_listed() {
    let (strong, _) = alone();
    let mut history = History::new(&strong);
    history.write_many(2).await;
    let has_snapshot = |id, since| strong.own_snapshot(id, since).unwrap().is_some();
    assert!(!has_snapshot(shard(1), history.position()));
    assert!(!has_snapshot(shard(2), Position::default()));
    let replica = strong.replicas.shard(shard(1)).unwrap();
    for (state, counts) in [
        (ReplicaState::Doubted, true),
        (ReplicaState::Incomplete, false),
    ] {
        replica.doubt(state, strong.replicas.deps.engine()).unwrap();
        assert_eq!(
            ahead_of(&strong, history.position()).await,
            [(shard(1), None)]
        );
        assert_eq!(has_snapshot(shard(1), Position::default()), counts);
    }
}

/// Asks the leader of shard 1 for a page, and for the next cursor.
async fn read(
    strong: &Strong,
    cursor: Time,
    since: Position,
    reply_bytes_max: u32,
) -> Result<Option<(SnapshotPage, Time)>> {
    let topology = strong.replicas.deps.source.current().unwrap();
    let transaction = Transaction::new(shard(1).partition, [snapshot_call(cursor, since)]);
    let request = Transact {
        reply_bytes_max,
        ..Transact::new(BucketId(0), topology.epoch, 0, [transaction].into())
    };
    let deadline = strong.replicas.deps.env.deadline(Duration::from_secs(600));
    let place = (&*topology, &topology.buckets[&BucketId(0)]);
    let mut answers = strong
        .leader
        .transact(&request, place, Shards::Owned, deadline)
        .await;
    match answers.remove(0) {
        Answer::Transacted(done) if matches!(done.outcome, Outcome::Refused { .. }) => Ok(None),
        Answer::Transacted(done) => {
            let found = done.outcome.into_found().unwrap();
            Ok(Some((SnapshotPage::decode(found.value)?, found.version)))
        }
        Answer::Failed(error) => Err(error),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn the_leader_pages_through_one_state_of_the_changes_and_writes_nothing() {
    let disk = MemoryDisk::new();
    let (strong, _) = alone_in(&disk, Durability::Sync, |_| {});
    let put = async |key: &'static str, bytes: usize| {
        let calls = vec![Call::put(key, vec![0; bytes], Expiry::Never)];
        run(&strong, shard(1), calls).await.unwrap();
    };
    let page = async |cursor, since| read(&strong, cursor, since, u32::MAX).await.unwrap();
    put("gone", 1).await;
    put("unchanged", 100_000).await;
    let (whole, _) = page(Time(0), Position::default()).await.unwrap();
    assert_eq!(
        (whole.is_whole, whole.items.len(), whole.more),
        (true, 2, false)
    );
    let since = whole.position;
    let before = disk.bytes_read();
    let (nothing, _) = page(Time(0), since).await.unwrap();
    assert_eq!(
        (nothing.position, nothing.is_whole, nothing.items.len()),
        (since, false, 0)
    );
    assert!(disk.bytes_read() - before < 1_000);

    run(&strong, shard(1), vec![Call::delete("gone")])
        .await
        .unwrap();
    put("largest", 8 << 20).await;
    let (first, cursor) = page(Time(0), since).await.unwrap();
    assert_eq!(
        (&first.items[..], first.more),
        (&[("gone".into(), None)][..], true)
    );
    put("largest", 1).await;
    assert!(read(&strong, cursor, since, 1_000).await.is_err());
    let (second, _) = page(cursor, since).await.unwrap();
    assert_eq!((second.position, second.more), (first.position, false));
    assert_eq!(second.items[0].1.as_ref().unwrap().value.len(), 8 << 20);
    assert_eq!(page(cursor, since).await, None);
}

#[tokio::test(start_paused = true)]
async fn only_requests_change_records_while_the_archive_is_loaded() {
    for opening in [true, false] {
        let (strong, clock) = alone_in(&MemoryDisk::new(), Durability::Sync, |topology| {
            topology.opening = opening;
            topology.buckets.get_mut(&BucketId(0)).unwrap().max_bytes = Some(1_000);
        });
        let command = if opening {
            Command::Restore
        } else {
            Command::Put
        };
        let restore = |key: String, expiry| Call {
            expiry,
            ..command.call([key.into(), vec![0; 500].into()])
        };
        let mut calls: Vec<_> = (0..20)
            .map(|key| restore(key.to_string(), Expiry::Never))
            .collect();
        calls.push(restore("expired".into(), Expiry::AtMs(5)));
        calls.push(restore("lock".into(), Expiry::ElapsedMs(600_000)));
        run(&strong, shard(1), calls).await.unwrap();
        clock.0.fetch_add(1_000, Ordering::Relaxed);
        let mut position = strong.replicas.whole_position(shard(1)).unwrap();
        let mut has_changed = || {
            let now = strong.replicas.whole_position(shard(1)).unwrap();
            std::mem::replace(&mut position, now) != now
        };
        strong.maintenance.sweeper.sweep().await.unwrap();
        assert_eq!(has_changed(), !opening, "the sweep");
        strong.checkpoints.store_due(&strong.leader, u64::MAX).await;
        assert_eq!(has_changed(), !opening, "the checkpoints");
        let topologies = Arc::new(Watched::new(strong.replicas.deps.source.current()));
        let deadline = strong.replicas.deps.env.deadline(Duration::from_secs(60));
        let _endless = deadline
            .limit(Evictor::new(&strong.leader).run(topologies))
            .await;
        assert_eq!(has_changed(), !opening, "the evictor");
    }
}

#[tokio::test]
async fn a_record_of_a_restore_that_has_ended_is_refused() {
    let (strong, _) = alone();
    let revert = ringkeep_commands::revert::Revert {
        restore: Some(1),
        action: ringkeep_commands::revert::Action::Replace,
    };
    for late in [
        Command::Restore.call(["key".into(), "old".into()]),
        revert.call("key".into(), "old".into(), Expiry::Never),
    ] {
        let error = run(&strong, shard(1), vec![late]).await.unwrap_err();
        assert!(error.message().contains("no restore"), "{error}");
    }
}
