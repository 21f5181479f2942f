//! Finds damaged and missing segments while the cluster still has their data, and takes them out of the head.
//!
//! Each segment has a fixed time within the period at which it is read. So the work is spread evenly. That time passes only
//! while a scrub runs, and is in the head, so that another process goes on from there.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range, RangeBounds};
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{join_all, try_join, try_join_all};
use tokio::time::Instant;

use crate::cursor::{Cursor, fetch, missing};
use crate::history::PARALLEL;
use crate::requests::is_passing;
use crate::segment::{FRAME_BYTES, Segment, SegmentId};
use crate::{Archive, Head};
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Error, ErrorKind, Result};

/// A sample is taken once in this many rounds.
const SAMPLE_ROUNDS: u64 = 12;
/// An earlier process may not have read its newest segments. This many bytes of them are read in the second round.
const INHERITED_BYTES: u64 = 8 << 20;
/// The last close looks for this many segments besides those that it reads.
const SOUGHT_SEGMENTS: usize = 64;
/// Nobody has read the last segment yet. So it shares the link with at most this many bytes of others.
const BESIDE_LAST_BYTES: u64 = 128 << 10;
/// A segment that cannot be read for this long counts as damaged.
const UNREADABLE_TIME: Duration = Duration::from_secs(30);

/// The state of a scrub between its rounds.
#[derive(Default, Debug)]
pub struct Scrub {
    rounds: u64,
    /// The segments that are not new.
    seen: BTreeSet<SegmentId>,
    /// The Unix time of the last round.
    last_ms: Option<u64>,
    /// The index of the segment with which the next sample begins.
    next_sampled: usize,
}

/// The segments whose last read has failed, although a new one could be read.
#[derive(Default, Debug)]
pub(crate) struct Unreadable {
    since: BTreeMap<SegmentId, Instant>,
    /// How often such segments were replaced. Each time doubles the wait, because the link may be at fault.
    healings: u32,
}

impl Unreadable {
    fn forget_removed(&mut self, head: &Head) {
        let before = self.since.len();
        self.since
            .retain(|id, _| head.segments().any(|segment| segment.id == *id));
        if self.since.len() < before {
            self.healings += 1;
        }
    }

    /// Notes the result of a read. Turns a failure that has lasted into `Corruption`.
    fn judge(&mut self, id: SegmentId, read: Result<()>, now: Instant) -> Result<()> {
        let Some(error) = read.as_ref().err().filter(|error| is_passing(error)) else {
            self.since.remove(&id);
            return read;
        };
        let since = *self.since.entry(id).or_insert(now);
        let patience = UNREADABLE_TIME.saturating_mul(2_u32.saturating_pow(self.healings));
        if now.saturating_duration_since(since) < patience {
            return read;
        }
        Err(Error::corrupt(format!(
            "its server sends new segments, but not {}: {}",
            id.name(),
            error.message()
        )))
    }
}

/// Segments that cannot be read, each with the reason.
#[derive(Debug)]
pub struct Damage(Vec<(SegmentId, Error)>);

impl Damage {
    /// The reason for the first segment. `None` if there is no damage.
    #[must_use]
    pub fn first(&self) -> Option<&Error> {
        self.0.first().map(|(_, error)| error)
    }

    /// Takes the segments out of a head, with the marks of all shards that they may have. The head is incomplete until
    /// those are uploaded again.
    pub fn remove_from(&self, head: &mut Head) {
        let ids = BTreeSet::from_iter(self.0.iter().map(|(id, _)| *id));
        for run in &mut head.runs {
            let mut intact = Vec::new();
            for (index, segment) in run.segments.iter().enumerate() {
                if !ids.contains(&segment.id) {
                    intact.push(*segment);
                    continue;
                }
                let next = run.segments.get(index + 1);
                let end = next.map_or(Bound::Unbounded, |next| Bound::Included(next.first));
                let shards = (Bound::Included(segment.first), end);
                head.marks.retain(|shard, _| !shards.contains(shard));
                head.strong_ms = None;
                head.eventual_ms = None;
            }
            run.segments = intact.into();
        }
        head.runs.retain(|run| !run.segments.is_empty());
    }
}

impl Scrub {
    /// The segments to read in the round for this time: the new ones, and those whose time has come.
    fn due(&self, head: &Head, time_ms: &Range<u64>, period_ms: u64) -> Vec<Segment> {
        if self.rounds == 0 {
            return Vec::new();
        }
        let elapsed_ms = time_ms.end - time_ms.start;
        let mut newer_bytes = 0;
        let mut due = Vec::new();
        for segment in head.runs.iter().rev().flat_map(|run| run.segments.iter()) {
            let is_inherited = self.rounds == 1 && newer_bytes < INHERITED_BYTES;
            newer_bytes += segment.bytes;
            let since_its_time_ms =
                (time_ms.end % period_ms + segment.id.random % period_ms) % period_ms;
            if since_its_time_ms < elapsed_ms || is_inherited || !self.seen.contains(&segment.id) {
                due.push(*segment);
            }
        }
        due
    }

    /// The oldest segment, and the next ones in turn. A rule of the bucket may let objects expire.
    fn sample(&self, head: &Head) -> Vec<Segment> {
        if !self.rounds.is_multiple_of(SAMPLE_ROUNDS) {
            return Vec::new();
        }
        let next = head.segments().skip(1 + self.next_sampled).take(PARALLEL);
        head.segments().take(1).chain(next).copied().collect()
    }
}

impl Archive {
    /// Does one round of a scrub that reads all segments of the known head within `period`. After an error, the next round
    /// reads the same segments.
    ///
    /// # Errors
    /// `Corruption` for a damaged or missing segment, and errors of `Objects`.
    pub fn scrub<'a>(
        &'a self,
        scrub: &'a mut Scrub,
        period: Duration,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let Some(head) = self.known_head() else {
                return Ok(());
            };
            let now_ms = self.requests.env.unix_ms();
            let period_ms = u64::try_from(period.as_millis())
                .unwrap_or(u64::MAX / 2)
                .max(1);
            let elapsed_ms = scrub
                .last_ms
                .map_or(0, |last_ms| now_ms.saturating_sub(last_ms));
            let start_ms = head
                .ledger
                .scrubbed_ms
                .max(self.scrubbed_ms.load(Ordering::Relaxed));
            let time_ms = start_ms..start_ms.saturating_add(elapsed_ms);
            let mut due = scrub.due(&head, &time_ms, period_ms);
            let sample = scrub.sample(&head);
            let mut ends = Vec::new();
            for segment in &sample {
                if segment.bytes > FRAME_BYTES as u64 || scrub.rounds == 0 {
                    ends.push(*segment);
                } else if !due.contains(segment) {
                    due.push(*segment);
                }
            }
            let read_end = |one: &Segment| self.read_end(*one);
            for (segment, end) in ends.iter().zip(join_all(ends.iter().map(read_end)).await) {
                match end {
                    Err(error) if !is_passing(&error) => return Err(error),
                    Err(_) if !due.contains(segment) => due.push(*segment),
                    _ => {}
                }
            }
            if let Some((_, error)) = self.damaged_among(&head, &due).await?.pop() {
                return Err(error);
            }
            if sample.len() > PARALLEL {
                scrub.next_sampled += PARALLEL;
            } else if !sample.is_empty() {
                scrub.next_sampled = 0;
            }
            scrub.rounds += 1;
            scrub.seen = head.segments().map(|segment| segment.id).collect();
            scrub.last_ms = Some(now_ms);
            self.scrubbed_ms.store(time_ms.end, Ordering::Relaxed);
            Ok(())
        })
    }

    /// Does the first two rounds of a scrub: it looks for the oldest segments, and reads the newest.
    ///
    /// # Errors
    /// Those of `scrub`.
    pub fn check_newest(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let mut scrub = Scrub::default();
            self.scrub(&mut scrub, Duration::MAX).await?;
            self.scrub(&mut scrub, Duration::MAX).await
        })
    }

    /// Reads the newest segments, and looks for the oldest. It returns the first error at once, so that a time limit hides
    /// none.
    ///
    /// # Errors
    /// Those of `scrub`.
    pub fn read_back(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let Some(head) = self.known_head() else {
                return Ok(());
            };
            let mut newest = Vec::new();
            let mut bytes = 0;
            for segment in head
                .runs
                .iter()
                .rev()
                .flat_map(|run| run.segments.iter().rev())
            {
                if bytes >= INHERITED_BYTES {
                    break;
                }
                bytes += segment.bytes;
                newest.push(*segment);
            }
            let mut sought = Vec::from_iter(newest.iter().take(PARALLEL).copied());
            let older = head.segments().count() - sought.len();
            sought.extend(head.segments().take(older.min(SOUGHT_SEGMENTS)));
            // This is quick on a slow link, too.
            let seeking = async {
                for batch in sought.chunks(PARALLEL) {
                    try_join_all(batch.iter().map(|segment| self.read_end(*segment))).await?;
                }
                Ok(())
            };
            let reading = async {
                let (last, earlier) = newest.split_at(first_batch_len(&newest));
                for batch in last.chunks(PARALLEL).chain(earlier.chunks(PARALLEL)) {
                    try_join_all(self.checks(&head, batch)?).await?;
                }
                Ok(())
            };
            try_join(seeking, reading).await.map(drop)
        })
    }

    /// Reads just enough to tell whether the damage that an error names is still there.
    ///
    /// # Errors
    /// Those of `scrub`.
    pub fn recheck<'a>(&'a self, damage: &'a Error) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let head = self.known_head().ok_or_else(|| damage.clone())?;
            let named = head
                .segments()
                .find(|segment| damage.message().contains(&segment.id.name()))
                .copied();
            match named {
                Some(segment) if damage.message() == missing(&segment.id.name()).message() => {
                    self.read_end(segment).await
                }
                Some(segment) => try_join_all(self.checks(&head, &[segment])?)
                    .await
                    .map(drop),
                None => self.read_head().await.map(drop),
            }
        })
    }

    /// Reads all segments of a head.
    ///
    /// # Errors
    /// Those of `Objects`.
    pub fn find_damage<'a>(&'a self, head: &'a Head) -> BoxFuture<'a, Result<Damage>> {
        Box::pin(async move {
            let segments = Vec::from_iter(head.segments().copied());
            self.damaged_among(head, &segments).await.map(Damage)
        })
    }

    /// Reads and authenticates segments. Returns those that are damaged or missing, or that the server keeps failing to
    /// send while it sends a new one. Some servers report their own damage in that way.
    async fn damaged_among(
        &self,
        head: &Head,
        segments: &[Segment],
    ) -> Result<Vec<(SegmentId, Error)>> {
        self.unreadable.lock().forget_removed(head);
        let mut damaged = Vec::new();
        let mut suspicion = Ok(());
        for batch in segments.chunks(PARALLEL) {
            let checks = self.verify_segments(head, batch).await?;
            let has_failed = |check: &Result<()>| check.as_ref().is_err_and(is_passing);
            if checks.iter().any(has_failed)
                && let Err(error) = self.try_new_segment(head).await
            {
                self.unreadable.lock().since.clear();
                return Err(error);
            }
            let mut unreadable = self.unreadable.lock();
            for (segment, checked) in batch.iter().zip(checks) {
                match unreadable.judge(segment.id, checked, self.requests.env.now()) {
                    Err(error) if error.kind() == ErrorKind::Corruption => {
                        damaged.push((segment.id, error));
                    }
                    Err(error) if is_passing(&error) => suspicion = Err(error),
                    checked => checked?,
                }
            }
        }
        suspicion.map(|()| damaged)
    }

    /// Writes a small object among the segments, and reads it. Otherwise a replacement would be of no use.
    async fn try_new_segment(&self, head: &Head) -> Result<()> {
        let id = SegmentId {
            clock_ms: head.ledger.clock_ms,
            random: self.requests.env.random(),
        };
        let name = id.name();
        self.requests.put_new(&name, "?".into()).await?;
        let read = self.requests.get_range(&name, 0..1).await;
        let _collected_later = self.requests.delete(&name).await;
        read.map(drop)
    }

    async fn read_end(&self, segment: Segment) -> Result<()> {
        let end = segment.bytes - 1..segment.bytes;
        fetch(&self.requests, segment, end).await.map(drop)
    }

    /// Reads and authenticates up to `PARALLEL` segments at once. Returns the result of each.
    pub(crate) async fn verify_segments(
        &self,
        head: &Head,
        batch: &[Segment],
    ) -> Result<Vec<Result<()>>> {
        Ok(join_all(self.checks(head, batch)?).await)
    }

    fn checks(
        &self,
        head: &Head,
        batch: &[Segment],
    ) -> Result<Vec<impl Future<Output = Result<()>> + use<>>> {
        let key = head.ledger.key()?;
        let share = self.memory_bytes / PARALLEL as u64;
        let mut checks = Vec::new();
        for segment in batch {
            checks.push(Cursor::new(&self.requests, key, vec![*segment], share).verify());
        }
        Ok(checks)
    }
}

/// How many of the newest segments are read first: the last one, and small ones before it.
fn first_batch_len(newest: &[Segment]) -> usize {
    let mut bytes = 0;
    for (index, segment) in newest.iter().enumerate().skip(1) {
        bytes += segment.bytes;
        if bytes > BESIDE_LAST_BYTES {
            return index;
        }
    }
    newest.len()
}
