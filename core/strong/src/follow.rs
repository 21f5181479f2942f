//! Applies the updates in a leader's message. Usually each of them only extends the log of its shard. Such
//! updates share one write to the engine, because each write costs a system call.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ringkeep_base::env::BoxFuture;
use ringkeep_base::settings::Durability;
use smallvec::SmallVec;
use tokio::sync::Notify;
use tokio::sync::oneshot;

use super::StrongDeps;
use super::replicas::LocalReplicas;
use super::shard::{Answer, Shard, State};
use crate::committed::Commits;
use crate::shard::Table;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::sync::MutexGuard;
use ringkeep_peers::current;
use ringkeep_ring::Topology;
use ringkeep_storage::Engine;
use ringkeep_storage::engine::{Batch, Lsn};
use ringkeep_wire::strong::{Update, Updated};

/// The answers to the updates so far.
#[derive(Default)]
struct Applied {
    answers: Vec<Updated>,
    /// Wait for this batch according to the node's durability setting.
    stored: Option<Lsn>,
    /// Always wait until this batch is on disk.
    synced: Option<Lsn>,
    /// Whether the disk is full. Each update then needs a write of its own, because some are still stored.
    is_full: bool,
    /// Wait until the engine has these tables.
    tables: Vec<oneshot::Receiver<Result<()>>>,
}

/// Updates that share the next write. Their shards stay locked until then.
#[derive(Default)]
struct Group<'a> {
    batch: Batch,
    shards: SmallVec<(MutexGuard<'a, State>, &'a Update), 4>,
    /// The number of answers before those of this group.
    first: usize,
}

impl<'a> Group<'a> {
    /// Adds an update if it only extends the log of its shard, or has no batches.
    fn add(
        &mut self,
        shard: &'a Shard,
        update: &'a Update,
        applied: &mut Applied,
        engine: &dyn Engine,
    ) -> bool {
        // Do not wait for a lock here: its owner may wait for a shard of this group.
        let Some(mut state) = shard.state.try_lock() else {
            return false;
        };
        state.hear(update);
        if !state.continues(update) {
            return false;
        }
        state.is_current |= update.latest;
        applied.answers.push(Updated::Done);
        applied.synced = applied.synced.max(state.term_lsn);
        if update.batches.is_empty() {
            // The last batch may not be on disk yet.
            applied.stored = applied.stored.max(state.written);
        } else {
            state.add_update(shard.id, update, &mut self.batch, engine);
        }
        self.shards.push((state, update));
        true
    }

    /// Writes the group. If this fails, nothing is applied, and its answers are removed.
    fn write(&mut self, applied: &mut Applied, engine: &dyn Engine) -> Result<()> {
        let mut shards = std::mem::take(&mut self.shards);
        let mut lsn = None;
        if !self.batch.is_empty() {
            let written = engine.apply(std::mem::take(&mut self.batch));
            lsn = Some(written.inspect_err(|_| applied.answers.truncate(self.first))?);
        }
        applied.stored = applied.stored.max(lsn);
        let mut commits = Commits::default();
        for (state, update) in &mut shards {
            if let Some(lsn) = lsn
                && !update.batches.is_empty()
            {
                state.extended(update, lsn);
            }
            state.commit(
                update.shard,
                update.committed.min(update.version),
                &mut commits,
            );
        }
        commits.store(engine);
        self.first = applied.answers.len();
        Ok(())
    }
}

/// The answers to the updates of a message.
pub enum Updating {
    /// They can be sent now.
    Done(Vec<Updated>),
    /// They wait for the disk, or for the pace of a catch-up.
    Waits(BoxFuture<'static, Result<Vec<Updated>>>),
}

/// Stores what the leaders of other nodes send.
#[derive(Debug)]
pub struct Receiver {
    pub(crate) deps: Arc<StrongDeps>,
    pub(crate) replicas: Arc<LocalReplicas>,
    /// Whether the disk was full during the last message from a leader.
    pub(crate) has_refused_updates: AtomicBool,
    /// Signals that the updates of a message were applied.
    pub(crate) updated: Notify,
}

impl Receiver {
    pub(crate) fn new(replicas: &Arc<LocalReplicas>) -> Arc<Self> {
        Arc::new(Self {
            deps: Arc::clone(&replicas.deps),
            replicas: Arc::clone(replicas),
            has_refused_updates: AtomicBool::new(false),
            updated: Notify::new(),
        })
    }

    /// Applies updates from the leaders of some shards. The answers stop before the first update
    /// that failed.
    ///
    /// # Errors
    /// Errors from the storage engine if the first update fails.
    pub fn step(&self, updates: &[Update]) -> Result<Updating> {
        let is_paced = |update: &Update| update.page.as_ref().is_some_and(|page| !page.urgent);
        let paced_since = updates.iter().any(is_paced).then(|| self.deps.env.now());
        let applied = self.apply(updates)?;
        self.updated.notify_waiters();
        let unsynced = self.unsynced(applied.stored, applied.synced);
        if paced_since.is_none() {
            self.deps.throttle.note_request();
            if unsynced.is_none() && applied.tables.is_empty() {
                return Ok(Updating::Done(applied.answers));
            }
        }
        let deps = Arc::clone(&self.deps);
        Ok(Updating::Waits(Box::pin(async move {
            if let Some(began) = paced_since {
                deps.throttle.rest(began).await;
            }
            for added in applied.tables {
                added
                    .await
                    .map_err(|_| Error::new(ErrorKind::Closed, "the node is closed"))??;
            }
            if let Some(lsn) = unsynced {
                deps.engine().synced(lsn).await?;
            }
            Ok(applied.answers)
        })))
    }

    #[cfg(test)]
    pub(crate) async fn update(&self, updates: &[Update]) -> Result<Vec<Updated>> {
        match self.step(updates)? {
            Updating::Done(answers) => Ok(answers),
            Updating::Waits(answers) => answers.await,
        }
    }

    /// Applies the update in an early answer, and does not wait for the disk.
    ///
    /// # Errors
    /// Errors from the storage engine.
    pub fn take_carried(&self, update: &Update) -> Result<()> {
        self.apply(std::slice::from_ref(update))?;
        self.updated.notify_waiters();
        Ok(())
    }

    /// The engine batch whose sync an acknowledgement must wait for. See `Applied` for the arguments.
    pub(crate) fn unsynced(&self, stored: Option<Lsn>, synced: Option<Lsn>) -> Option<Lsn> {
        let engine = self.deps.engine();
        let needed = match engine.durability() {
            Durability::Sync => stored.max(synced),
            Durability::Interval => synced,
        };
        needed.filter(|lsn| *lsn > engine.last_synced())
    }

    fn apply(&self, updates: &[Update]) -> Result<Applied> {
        // Find all shards before one is locked, because loading one takes other locks.
        let shards: SmallVec<_, 4> = updates
            .iter()
            .map(|update| self.replicas.shard(update.shard))
            .collect();
        let mut applied = Applied::default();
        let mut group = Group::default();
        applied.answers.reserve(updates.len());
        if updates.len() > 1 {
            group.batch.reserve(
                updates
                    .iter()
                    .map(|update| update.batches.len() + update.records.len())
                    .sum(),
            );
            group.shards.reserve(updates.len());
        }
        applied.is_full =
            self.has_refused_updates.load(Ordering::Relaxed) && self.deps.engine().stats().is_full;
        let topology = current(self.deps.source.as_ref())?;
        let mut pending = updates.iter().zip(&shards);
        let ended = pending.try_for_each(|(update, shard)| {
            let shard = shard.as_ref().map_err(Error::clone)?;
            self.apply_one(shard, update, &topology, &mut applied, &mut group)
        });
        let written = group.write(&mut applied, self.deps.engine());
        let ended = ended.and(written);
        let is_full = applied.is_full
            || ended
                .as_ref()
                .is_err_and(|error| error.kind() == ErrorKind::StorageFull);
        self.has_refused_updates.store(is_full, Ordering::Relaxed);
        if applied.answers.is_empty() {
            ended.map(|()| applied)
        } else {
            Ok(applied)
        }
    }

    /// Adds a table in a task, because the request may be canceled.
    fn add_table(&self, shard: &Arc<Shard>, table: Box<Table>) -> oneshot::Receiver<Result<()>> {
        let (sender, receiver) = oneshot::channel();
        let shard = Arc::clone(shard);
        let deps = Arc::clone(&self.deps);
        self.deps.env.spawn(async move {
            let _canceled = sender.send(shard.add_table(table, deps.engine()).await);
        });
        receiver
    }

    fn apply_one<'a>(
        &self,
        shard: &'a Arc<Shard>,
        update: &'a Update,
        topology: &Topology,
        applied: &mut Applied,
        group: &mut Group<'a>,
    ) -> Result<()> {
        if topology.is_removed(update.term.leader) {
            applied.answers.push(Updated::Refused {
                current_term: update.term,
            });
            return Ok(());
        }
        if !applied.is_full && group.add(shard, update, applied, self.deps.engine()) {
            return Ok(());
        }
        group.write(applied, self.deps.engine())?;
        if update.page.is_some() && self.replicas.is_salvaging() {
            return Err(Error::new(
                ErrorKind::QuorumUnavailable,
                "the disk is damaged, and not repaired yet",
            ));
        }
        let epoch = || {
            Ok(self
                .replicas
                .owners_changed(update.shard, &*current(self.deps.source.as_ref())?))
        };
        let answer = match shard.update(update, epoch, self.deps.engine()) {
            // The updates of other shards must not wait for this one.
            Err(error) if error.kind() == ErrorKind::StorageFull && update.page.is_none() => {
                applied.is_full = true;
                Answer::now(Updated::Full)
            }
            answer => answer?,
        };
        if matches!(answer.value, Updated::CatchingUp(_))
            && self.replicas.has_vote(update.shard, topology)
        {
            self.replicas.note_incomplete(update.shard);
        }
        applied.stored = applied.stored.max(answer.stored);
        applied.synced = applied.synced.max(answer.synced);
        applied
            .tables
            .extend(answer.table.map(|table| self.add_table(shard, table)));
        applied.answers.push(answer.value);
        group.first = applied.answers.len();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ringkeep_base::ids::{NodeNumber, Time};
    use ringkeep_ring::shard::Position;
    use ringkeep_ring::shard::ShardId;
    use ringkeep_ring::shard::Term;
    use ringkeep_wire::strong::BatchInfo;

    use super::super::tests::{alone, shard};
    use super::*;
    use crate::Strong;

    /// An update that changes a key from one version to the next.
    fn update(strong: &Strong, shard: ShardId, version: u64) -> Update {
        let term = Term {
            epoch: strong
                .replicas
                .owners_changed(shard, &strong.replicas.deps.source.current().unwrap()),
            round: 1,
            leader: NodeNumber(1),
        };
        let at = |version| Position {
            term,
            version: Time(version),
        };
        let key = Bytes::from_static(b"k");
        Update {
            shard,
            term,
            since: if version == 1 {
                Position::default()
            } else {
                at(version - 1)
            },
            version: Time(version),
            latest: true,
            uses_reserve: false,
            committed: Time(0),
            replicated: Time(0),
            page: None,
            batches: [BatchInfo::new(at(version), [key.clone()].iter(), None)].into(),
            records: [(key, Some(Bytes::from_static(b"record")))].into(),
            large_outcomes: Vec::new(),
        }
    }

    #[tokio::test]
    async fn updates_of_several_shards_share_a_write() {
        let (strong, _) = alone();
        let position = |number| {
            let replica = strong.replicas.shard(shard(number)).unwrap();
            let state = replica.state.lock();
            (state.backlog.position().version, state.written)
        };
        let first: Vec<_> = (1..4)
            .map(|number| update(&strong, shard(number), 1))
            .collect();
        assert_eq!(
            strong.receiver.update(&first).await.unwrap(),
            vec![Updated::Done; 3]
        );
        assert!(
            position(1).1 < position(2).1,
            "each replica first promises to follow the leader"
        );
        // A shard cannot be in the same write twice.
        let next =
            [(1, 2), (2, 2), (1, 3), (3, 2)].map(|(number, to)| update(&strong, shard(number), to));
        assert_eq!(
            strong.receiver.update(&next).await.unwrap(),
            vec![Updated::Done; 4]
        );
        assert_eq!(
            [1, 2, 3].map(|number| position(number).0),
            [Time(3), Time(2), Time(2)]
        );
        assert!(position(2).1 < position(1).1 && position(1).1 < position(3).1);
        let last: Vec<_> = [(1, 4), (2, 3), (3, 3)]
            .map(|(number, to)| update(&strong, shard(number), to))
            .into();
        assert_eq!(
            strong.receiver.update(&last).await.unwrap(),
            vec![Updated::Done; 3]
        );
        assert!(position(1).1 == position(2).1 && position(2).1 == position(3).1);
        // Repeated updates change nothing.
        assert_eq!(
            strong.receiver.update(&last).await.unwrap(),
            vec![Updated::Done; 3]
        );
        assert_eq!(position(1).0, Time(4));
    }
}
