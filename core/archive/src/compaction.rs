//! Merges runs, so that a restore reads few objects and deleted data goes. The policy is size-tiered.
//! A byte is uploaded once when it is new, once for each level, and once or twice for the merges of all runs.

use std::future::poll_fn;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::reader::{Merged, Merger, Step};
use crate::segment::Action;
use crate::{Archive, Head, Run, RunWriter};
use ringkeep_base::env::{BoxFuture, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::throttle::Throttle;

/// This many new runs are merged into one.
const FAN_IN: usize = 64;
/// The same for higher levels. Two levels then hold the runs of two months.
const FAN_IN_ABOVE: usize = 128;
/// Fewer than `FAN_IN` runs are merged only if those after the first have this many bytes.
const GARBAGE_BYTES_MIN: u64 = 64 << 20;
/// Each run in a merge takes memory, so a longer backlog is first merged in parts.
const INPUTS_MAX: usize = 256;

/// A run as the policy sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunSize {
    pub(crate) level: u8,
    pub(crate) bytes: u64,
}

/// Chooses the runs to merge: all, or some of one level after the first run.
pub(crate) fn plan(runs: &[RunSize]) -> Option<Range<usize>> {
    let (first, later) = runs.split_first()?;
    let later_bytes: u64 = later.iter().map(|run| run.bytes).sum();
    let is_worthwhile = runs.len() >= FAN_IN || later_bytes >= GARBAGE_BYTES_MIN;
    // A merge of all runs rewrites the first one, so it waits until the later ones are as large.
    let all = (later_bytes >= first.bytes && is_worthwhile).then_some(0..runs.len());
    if all.is_some() && runs.len() <= INPUTS_MAX {
        return all;
    }
    let mut start = 1;
    for tier in later.chunk_by(|a, b| a.level == b.level) {
        let is_new = tier.first()?.level == 0;
        let fan_in = if is_new { FAN_IN } else { FAN_IN_ABOVE };
        // Runs that are this large bring on a merge of all runs soon enough.
        let bytes: u64 = tier.iter().take(fan_in).map(|run| run.bytes).sum();
        let can_wait = is_new && runs.len() <= INPUTS_MAX && bytes >= first.bytes / 4;
        if tier.len() >= fan_in && !can_wait {
            return Some(start..start + fan_in);
        }
        start += tier.len();
    }
    all
}

impl Archive {
    /// Merges runs of the known head if there are too many, unless they have more than `bytes_max`. Returns whether it
    /// did. `stamp` runs in the change of the head, and may refuse it. `throttle` sets the pace.
    ///
    /// # Errors
    /// The errors of `Reader::next` and `change`.
    pub fn compact<'a>(
        self: &'a Arc<Self>,
        bytes_max: u64,
        stamp: &'a (dyn Fn(&mut Head) -> Result<()> + Send + Sync),
        throttle: &'a Throttle,
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let Some(head) = self.known_head() else {
                return Ok(false);
            };
            let size = |run: &Run| RunSize {
                level: run.level,
                bytes: run.stored_bytes(),
            };
            let sizes: Vec<RunSize> = head.runs.iter().map(size).collect();
            let is_small = |range: &Range<usize>| {
                let inputs = sizes.get(range.clone()).unwrap_or_default();
                inputs.iter().map(|run| run.bytes).sum::<u64>() <= bytes_max
            };
            match plan(&sizes).filter(is_small) {
                Some(range) => self.merge_runs(&head, range, stamp, throttle).await,
                None => Ok(false),
            }
        })
    }

    /// Replaces some runs of a head by their merge. Returns false if another writer has replaced them meanwhile.
    pub(crate) async fn merge_runs(
        &self,
        head: &Head,
        range: Range<usize>,
        stamp: &(dyn Fn(&mut Head) -> Result<()> + Send + Sync),
        throttle: &Throttle,
    ) -> Result<bool> {
        let env = &self.requests.env;
        let is_base = range.start == 0;
        let inputs = head.runs.get(range).expect("the plan is for this head");
        let level = inputs.iter().map(|run| run.level).max().unwrap_or(0);
        // A new base leaves out the shards without a mark.
        let shards = is_base.then(|| head.marks.keys().copied().collect());
        let mut compaction = Compaction {
            merger: Merger::new(self, inputs, shards),
            writer: RunWriter::new(self, head, level.saturating_add(1)),
            is_base,
            generation: head.generation,
            now_ms: env.unix_ms(),
        };
        while throttled(env, throttle, compaction.work()).await? {}
        let output = compaction.writer.finish().await?;

        let is_obsolete = AtomicBool::new(false);
        let replace = |head: &mut Head| {
            stamp(head)?;
            let start = head
                .runs
                .windows(inputs.len())
                .position(|runs| runs == inputs);
            let Some(start) = start.filter(|start| !is_base || *start == 0) else {
                // The known head may only be behind, so this counts if `change` returns the error.
                is_obsolete.store(true, Ordering::Relaxed);
                return Err(Error::new(ErrorKind::ConditionFailed, "the runs are gone"));
            };
            head.runs
                .splice(start..start + inputs.len(), output.clone());
            Ok(())
        };
        match self.change(&replace).await {
            Ok(_) => Ok(true),
            Err(error)
                if error.kind() == ErrorKind::ConditionFailed
                    && is_obsolete.load(Ordering::Relaxed) =>
            {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }
}

struct Compaction {
    merger: Merger,
    writer: RunWriter,
    /// Whether no run lies before the inputs. The output then needs nothing that only hides earlier data.
    is_base: bool,
    generation: u32,
    now_ms: u64,
}

impl Compaction {
    /// Does a short piece of the work. Returns whether there is more.
    async fn work(&mut self) -> Result<bool> {
        while !self.merger.has_worked_enough() {
            match self.merger.step().await? {
                Step::Merged(merged) if self.is_base && self.is_garbage(&merged)? => {}
                Step::Merged(merged) => self.write(merged).await?,
                Step::Skipped => {}
                Step::End => return Ok(false),
            }
        }
        Ok(true)
    }

    /// A tombstone of the present generation stays, because a replica may still send an older record. An expired
    /// value of a strong bucket stays until its leader deletes it.
    fn is_garbage(&self, merged: &Merged) -> Result<bool> {
        match merged.action {
            Action::Delete => Ok(true),
            Action::Record { generation } | Action::Merge { generation }
                if generation < self.generation =>
            {
                let record = ringkeep_causality::decode(&merged.value)?;
                Ok(record.live(self.now_ms).next().is_none())
            }
            _ => Ok(false),
        }
    }

    async fn write(&mut self, merged: Merged) -> Result<()> {
        let place = merged.place;
        if self.writer.shard() != Some(place.shard) {
            self.writer.begin_shard(place.shard, place.key.is_none());
        }
        match place.key {
            Some(key) => {
                self.writer
                    .add_entry(&key, merged.action, merged.value)
                    .await
            }
            None => Ok(()),
        }
    }
}

/// Runs a piece of work, and rests for it. The time in which it waits for the network does not count.
async fn throttled<T>(env: &Env, throttle: &Throttle, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    let mut busy = Duration::ZERO;
    let timed = poll_fn(|context| {
        let began = env.now();
        let polled = work.as_mut().poll(context);
        busy += env.now() - began;
        polled
    });
    let result = timed.await;
    // The throttle takes the start of the work, so this is the start that it would have had without waits.
    throttle.rest(env.now() - busy).await;
    result
}
