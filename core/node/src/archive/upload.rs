//! Uploads the changes of shards as runs, and moves their marks in the head. A long upload commits after each
//! interval, so that another member can go on from there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;

use super::head::{HeadChange, HeadWriter};
use ringkeep_archive::{Change, Head, Mark, Run, RunWriter};
use ringkeep_base::env::Deadline;
use ringkeep_base::{Error, ErrorKind, NodeNumber, Result};
use ringkeep_ring::Topology;
use ringkeep_ring::shard::ShardId;

/// The longest wait for the disks before a commit.
const SYNC_TIMEOUT: Duration = Duration::from_secs(3);

/// Selects the shards for an upload.
pub(super) type ShardFilter<'a> = &'a (dyn Fn(ShardId) -> bool + Send + Sync);

/// The changes of some shards since one head.
pub(super) struct Upload<'a> {
    writer: &'a HeadWriter,
    /// The head whose marks the changes continue.
    pub(super) base: Arc<Head>,
    run: RunWriter,
    /// The runs before it that are not committed yet.
    ended: Vec<Run>,
    /// The new marks of the shards in these runs.
    marks: Vec<(ShardId, Mark)>,
    /// The shards whose changes only merge records, so that another upload may come first.
    pub(super) merged: BTreeSet<ShardId>,
    /// The owners whose disks have failed a read.
    pub(super) unreadable: BTreeSet<NodeNumber>,
    /// When the run is committed, even if further shards follow.
    commit_due: Deadline,
    /// Whether a segment could not be uploaded, which spoils the run.
    is_broken: bool,
    /// The shards that are missing, each with the reason.
    pub(super) left_out: BTreeMap<ShardId, Error>,
}

pub(super) fn overtaken() -> Error {
    Error::new(
        ErrorKind::QuorumUnavailable,
        "another member has archived the same shards meanwhile",
    )
}

impl<'a> Upload<'a> {
    pub(super) fn new(writer: &'a HeadWriter, base: Arc<Head>) -> Self {
        Self {
            run: writer.archive.writer(&base),
            base,
            ended: Vec::new(),
            marks: Vec::new(),
            merged: BTreeSet::new(),
            unreadable: BTreeSet::new(),
            commit_due: writer.core.env.deadline(writer.interval()),
            is_broken: false,
            left_out: BTreeMap::new(),
            writer,
        }
    }

    /// Begins a shard. Shards come in ascending order. With `is_whole`, its changes replace all earlier ones.
    pub(super) fn begin_shard(&mut self, shard: ShardId, is_whole: bool) {
        // Old runs may have keys of a shard that has lost its mark.
        let clears = is_whole || !self.base.marks.contains_key(&shard);
        self.run.begin_shard(shard, clears);
    }

    pub(super) async fn add(&mut self, key: &[u8], change: Change) -> Result<()> {
        let added = self.run.add(key, change).await;
        self.is_broken |= added.is_err();
        added
    }

    /// Ends the shard that was begun: with its new mark, or with the reason why it could not be read.
    pub(super) async fn end_shard(&mut self, shard: ShardId, read: Result<Mark>) -> Result<()> {
        match read {
            Ok(mark) => self.marks.push((shard, mark)),
            Err(error) if self.is_broken => return Err(error),
            Err(error) => {
                self.run.discard_shard();
                self.leave_out(shard, error);
            }
        }
        if self.commit_due.passed() && self.has_changes() {
            self.commit(&|_| Ok(())).await?;
        }
        Ok(())
    }

    /// Leaves a shard out if its owners may have less than the archive. Returns whether it did.
    pub(super) fn skips(&mut self, topology: &Topology, shard: ShardId) -> bool {
        let reason = if self.base.is_loading(shard) || topology.loads().is_loading(shard) {
            "is being loaded from it"
        } else if topology.epoch < self.base.roster.epoch && topology.is_joint(shard.partition) {
            "may have other owners by now"
        } else {
            return false;
        };
        let text = format!("partition {} {reason}", shard.partition);
        self.leave_out(shard, Error::new(ErrorKind::QuorumUnavailable, text));
        true
    }

    /// Notes that a shard is missing. The others are still committed.
    pub(super) fn leave_out(&mut self, shard: ShardId, error: Error) {
        self.left_out.insert(shard, error);
    }

    /// The bytes of the keys and values in the present run.
    pub(super) fn bytes(&self) -> u64 {
        self.run.bytes()
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.marks.is_empty()
    }

    /// Commits the rest. If no shard is missing, `completion` changes the head, too.
    pub(super) async fn finish(mut self, completion: HeadChange<'_>) -> Result<()> {
        let Some((_, error)) = self.left_out.pop_first() else {
            return self.commit(completion).await;
        };
        if self.has_changes() {
            self.commit(&|_| Ok(())).await?;
        }
        Err(error)
    }

    /// Commits the rest, and begins an upload whose shards start from the first one again.
    pub(super) async fn begin_next(self) -> Result<Self> {
        if !self.has_changes() && self.left_out.is_empty() {
            return Ok(Self::new(self.writer, self.base));
        }
        let writer = self.writer;
        let base = Arc::clone(&self.base);
        self.finish(&|_| Ok(())).await?;
        Ok(Self::new(
            writer,
            writer.archive.known_head().unwrap_or(base),
        ))
    }

    /// Lets other shards follow, from the first one again. That costs no write of the head.
    pub(super) async fn end_run(&mut self) -> Result<()> {
        let run = std::mem::replace(&mut self.run, self.writer.archive.writer(&self.base));
        self.ended.extend(run.finish().await?);
        Ok(())
    }

    /// Commits the shards that have ended. `also` changes the head, too.
    pub(super) async fn commit(&mut self, also: HeadChange<'_>) -> Result<()> {
        let writer = self.writer;
        // Otherwise a cluster could return from a power failure without archived writes, and then overwrite them. But a
        // disk that fails must not stop the uploads.
        let is_needed = self.has_changes() && !writer.core.gate.is_closed();
        let sync = async {
            if is_needed {
                let _best_effort = writer.sync_majorities(SYNC_TIMEOUT).await;
            }
        };
        let (ended, ()) = join(self.end_run(), Box::pin(sync)).await;
        ended?;
        let base = &self.base;
        let merged = &self.merged;
        let runs = std::mem::take(&mut self.ended);
        let marks = std::mem::take(&mut self.marks);
        let change = |head: &mut Head| {
            let topology = writer.topology()?;
            let is_archived = |shard: &ShardId| {
                let has_bucket = head.buckets.iter().any(|bucket| bucket.id == shard.bucket);
                has_bucket && writer.kind_of(&topology, shard.bucket).is_some()
            };
            // The objects may have been deleted, and the archive created anew.
            let is_lost = |shard: &ShardId| !head.marks.contains_key(shard) && is_archived(shard);
            // The marks of the shards that a recovery loads must not move.
            let floor = |head: &Head| head.restore.as_ref().map(|restore| restore.floor);
            if floor(head) != floor(base)
                || writer.is_removed(head)
                || base.marks.keys().any(is_lost)
            {
                return Err(overtaken());
            }
            let mut moved = Vec::new();
            for (shard, mark) in marks.iter().filter(|(shard, _)| is_archived(shard)) {
                if head.marks.get(shard) == base.marks.get(shard) {
                    moved.push((*shard, mark.clone()));
                } else if !merged.contains(shard) {
                    return Err(overtaken());
                }
            }
            head.marks.extend(moved);
            for run in &runs {
                head.append(run);
            }
            also(head)
        };
        writer.change(&change).await?;
        self.commit_due = writer.core.env.deadline(writer.interval());
        Ok(())
    }
}
