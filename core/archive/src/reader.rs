//! Reads several runs as one: the newest entry of a key wins, and causal records merge as they do between replicas.
//! A call that fails or is dropped loses nothing, so the next one goes on at the same place.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use tokio::task::yield_now;

use crate::cursor::Cursor;
use crate::segment::{Action, Entry, FRAME_BYTES, Place, Segment, Stored};
use crate::{Archive, Content, Head, Run};
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::Result;
use ringkeep_base::ids::BucketId;
use ringkeep_causality::encoding::merge;
use ringkeep_ring::shard::ShardId;

/// An entry costs about as much work and memory as this many further bytes.
const ENTRY_BYTES: usize = 128;

/// A key in an archive.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Item {
    /// Its shard in the archived cluster.
    pub shard: ShardId,
    /// The key.
    pub key: Bytes,
    /// Its data.
    pub content: Content,
}

impl Item {
    /// Its size, as `Reader::next` counts it.
    #[must_use]
    pub fn byte_len(&self) -> usize {
        let (Content::Value { bytes, .. } | Content::Record(bytes)) = &self.content;
        ENTRY_BYTES + self.key.len() + bytes.len()
    }
}

/// Reads the keys of a point in time, in the order of their shards and keys.
#[derive(Debug)]
pub struct Reader {
    merger: Merger,
    total_bytes: u64,
    /// The next result so far, and its size.
    items: Vec<Item>,
    items_bytes: usize,
}

impl Reader {
    pub(crate) fn new(
        archive: &Archive,
        head: &Head,
        bucket: Option<BucketId>,
        after: Option<(ShardId, Bytes)>,
    ) -> Self {
        let is_wanted = |shard: &ShardId| bucket.is_none_or(|bucket| shard.bucket == bucket);
        let mut shards: BTreeSet<ShardId> = head.marks.keys().copied().filter(is_wanted).collect();
        let segments = head.runs.iter().flat_map(|run| select(run, Some(&shards)));
        let total_bytes = segments.map(|segment| segment.bytes).sum();
        if let Some((shard, _)) = &after {
            shards = shards.split_off(shard);
        }
        let mut merger = Merger::new(archive, &head.runs, Some(shards));
        merger.after = after.map(|(shard, key)| Place {
            shard,
            key: Some(key),
        });
        Self {
            merger,
            total_bytes,
            items: Vec::new(),
            items_bytes: 0,
        }
    }

    /// Returns the next keys, with about `bytes_max` bytes. Empty at the end. After an error, a further call goes on
    /// at the same place.
    ///
    /// # Errors
    /// `Corruption` for a damaged or missing segment, with its name. Errors of `Objects`.
    pub fn next(&mut self, bytes_max: usize) -> BoxFuture<'_, Result<Vec<Item>>> {
        Box::pin(async move {
            while self.items.is_empty() || self.items_bytes < bytes_max {
                if self.merger.has_worked_enough() {
                    yield_now().await;
                }
                match self.merger.step().await? {
                    Step::Merged(merged) => self.keep(merged),
                    Step::Skipped => {}
                    Step::End => break,
                }
            }
            self.items_bytes = 0;
            Ok(std::mem::take(&mut self.items))
        })
    }

    /// The share of the segments' bytes that lies behind, from 0 to 1.
    #[must_use]
    pub fn progress(&self) -> f64 {
        let remaining: u64 = self
            .merger
            .cursors
            .iter()
            .map(Cursor::remaining_bytes)
            .sum();
        1.0 - remaining as f64 / self.total_bytes.max(1) as f64
    }

    fn keep(&mut self, merged: Merged) {
        let Some(key) = merged.place.key else {
            return;
        };

        let bytes = merged.value;
        let content = match merged.action {
            Action::Delete => return,
            Action::Value { expires } => Content::Value { bytes, expires },
            Action::Record { .. } | Action::Merge { .. } => Content::Record(bytes),
        };
        let item = Item {
            shard: merged.place.shard,
            // A slice would keep its whole frame in memory.
            key: Bytes::copy_from_slice(&key),
            content,
        };
        self.items_bytes += item.byte_len();
        self.items.push(item);
    }
}

/// The segments of a run that may have one of these shards, or all.
fn select(run: &Run, shards: Option<&BTreeSet<ShardId>>) -> Vec<Segment> {
    let mut selected = Vec::new();
    for (index, segment) in run.segments.iter().enumerate() {
        let next = run.segments.get(index + 1);
        let end = next.map_or(Bound::Unbounded, |next| Bound::Included(next.first));
        let range = (Bound::Included(segment.first), end);
        if shards.is_none_or(|shards| shards.range(range).next().is_some()) {
            selected.push(*segment);
        }
    }
    selected
}

/// The merged entries of all runs for one place.
#[derive(Debug)]
pub(crate) struct Merged {
    pub(crate) place: Place,
    pub(crate) action: Action,
    pub(crate) value: Bytes,
}

pub(crate) enum Step {
    Merged(Merged),
    /// The entries of one place do not count.
    Skipped,
    End,
}

/// The entry at which the cursor of a run stands.
#[derive(Debug)]
struct Front {
    run: usize,
    entry: Entry,
}

/// Merges consecutive runs.
#[derive(Debug)]
pub(crate) struct Merger {
    /// One for each run, oldest first.
    cursors: Vec<Cursor>,
    is_started: bool,
    /// The shards that count, or all.
    shards: Option<BTreeSet<ShardId>>,
    /// Keys up to here do not count.
    after: Option<Place>,
    /// The runs whose cursors must advance before the next step.
    spent: Vec<usize>,
    /// The entries of the other runs, by their place, and newest first.
    fronts: BTreeMap<(Place, Reverse<usize>), Front>,
    /// The entries of the place that is being merged, newest first.
    group: Vec<Front>,
    /// The last shard that was cleared, and the newest run that did it.
    cleared: Option<(ShardId, usize)>,
    /// The bytes that were handled since the last pause.
    work: usize,
}

impl Merger {
    pub(crate) fn new(archive: &Archive, runs: &[Run], shards: Option<BTreeSet<ShardId>>) -> Self {
        let total_bytes: u64 = runs.iter().map(Run::stored_bytes).sum();
        let cursor = |run: &Run| {
            // A run is read at a speed in proportion to its size, so all need about as many requests.
            let share =
                run.stored_bytes().saturating_mul(archive.memory_bytes) / total_bytes.max(1);
            let segments = select(run, shards.as_ref());
            Cursor::new(&archive.requests, &run.key, segments, share)
        };
        Self {
            cursors: runs.iter().map(cursor).collect(),
            is_started: false,
            shards,
            after: None,
            spent: (0..runs.len()).collect(),
            fronts: BTreeMap::new(),
            group: Vec::new(),
            cleared: None,
            work: 0,
        }
    }

    /// Whether the caller should pause now. It then counts from zero again.
    pub(crate) fn has_worked_enough(&mut self) -> bool {
        let is_enough = self.work >= FRAME_BYTES;
        if is_enough {
            self.work = 0;
        }
        is_enough
    }

    /// Merges the entries of the next place.
    pub(crate) async fn step(&mut self) -> Result<Step> {
        if self.group.is_empty() {
            self.advance().await?;
            self.take_group();
        }
        let Some(newest) = self.group.first() else {
            return Ok(Step::End);
        };
        let place = &newest.entry.place;
        if place.key.is_none() {
            self.cleared = Some((place.shard, newest.run));
        }
        // Runs before the one that has cleared the shard do not count.
        let oldest_run = match self.cleared {
            Some((shard, run)) if shard == place.shard => run,
            _ => 0,
        };
        let is_wanted = newest.run >= oldest_run
            && self.after.as_ref() < Some(place)
            && (self.shards.as_ref()).is_none_or(|shards| shards.contains(&place.shard));
        let step = if is_wanted {
            Step::Merged(self.merge_group(oldest_run).await?)
        } else {
            Step::Skipped
        };
        self.spent
            .extend(self.group.drain(..).map(|front| front.run));
        Ok(step)
    }

    async fn advance(&mut self) -> Result<()> {
        if !self.is_started {
            self.is_started = true;
            self.cursors.iter_mut().for_each(Cursor::start);
        }
        while let Some(&run) = self.spent.last() {
            if let Some(entry) = cursor_of(&mut self.cursors, run).next().await? {
                self.work += ENTRY_BYTES + entry.place.key.as_ref().map_or(0, Bytes::len);
                self.work += match &entry.value {
                    Stored::Inline(value) => value.len(),
                    Stored::Apart(_) => FRAME_BYTES,
                };
                let order = (entry.place.clone(), Reverse(run));
                self.fronts.insert(order, Front { run, entry });
            }
            self.spent.pop();
            // Each of many runs may have to open a frame.
            tokio::task::consume_budget().await;
        }
        Ok(())
    }

    fn take_group(&mut self) {
        while let Some(next) = self.fronts.first_entry() {
            let is_other = |first: &Front| first.entry.place != next.get().entry.place;
            if self.group.first().is_some_and(is_other) {
                return;
            }
            self.group.push(next.remove());
        }
    }

    /// Goes back from the newest entry for as long as the result still depends on earlier ones.
    async fn merge_group(&mut self, oldest_run: usize) -> Result<Merged> {
        let (newest, earlier) = self.group.split_first().expect("the group has an entry");
        let cursor = cursor_of(&mut self.cursors, newest.run);
        let mut value = cursor.load(&newest.entry.value).await?;
        let mut action = newest.entry.action;
        for front in earlier {
            let Action::Merge { generation } = action else {
                break;
            };
            if front.run < oldest_run {
                break;
            }
            match front.entry.action {
                Action::Merge { .. } => {}
                Action::Record { .. } => action = Action::Record { generation },
                Action::Delete | Action::Value { .. } => {
                    action = Action::Record { generation };
                    break;
                }
            }
            let cursor = cursor_of(&mut self.cursors, front.run);
            let record = cursor.load(&front.entry.value).await?;
            let merged =
                merge(Some(&value), &record).map_err(|error| cursor.damaged(error.message()))?;
            value = merged.changed.unwrap_or(value);
        }
        Ok(Merged {
            place: newest.entry.place.clone(),
            action,
            value,
        })
    }
}

fn cursor_of(cursors: &mut [Cursor], run: usize) -> &mut Cursor {
    cursors.get_mut(run).expect("each run has a cursor")
}
