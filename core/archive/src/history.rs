//! The copies of earlier heads: finds points in time, verifies their segments, and deletes what has expired.
//! A copy is stored before the swap that ends its span. So a listing after a read of the head misses none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;

use crate::envelope::damaged;
use crate::envelope::open_copy;
use crate::ledger::DAY_MS;
use crate::probe::{SCRATCH, scratch_ms};
use crate::segment::{SEGMENTS, Segment, SegmentId};
use crate::{Archive, Head};
use ringkeep_base::dates::rfc3339_ms;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Error, ErrorKind, Result};

/// The directory of the copies.
pub(crate) const HISTORY: &str = "history";
/// The requests in flight for many small objects.
pub(crate) const PARALLEL: usize = 16;

/// One state of an archive.
#[derive(Clone, Debug)]
pub struct Point {
    /// A head with the buckets and the runs of that state. Its marks only say which shards count.
    pub head: Arc<Head>,
    /// It has no write after this time, in Unix milliseconds.
    pub time_ms: u64,
}

/// The points in time that one head or copy of it has.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Span {
    /// The generation of the cluster.
    pub generation: u32,
    /// The first point, in Unix milliseconds.
    pub first_ms: u64,
    /// The last point.
    pub last_ms: u64,
    /// The number of points.
    pub points: usize,
    /// The size of the segments of the last point.
    pub stored_bytes: u64,
    /// The names of the buckets.
    pub buckets: Vec<String>,
}

/// The name of a copy.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct CopyId {
    counter: u64,
    /// The Unix time of its first point, if it has one.
    first_ms: u64,
    /// The archive's clock when the copy was made. Until then, its last point was the newest.
    clock_ms: u64,
}

impl CopyId {
    fn name(self) -> String {
        let Self {
            counter,
            first_ms,
            clock_ms,
        } = self;
        format!("{HISTORY}/{counter:020}-{first_ms:013}-{clock_ms:013}")
    }

    fn parse(name: &str) -> Option<Self> {
        let mut numbers = name.rsplit('/').next()?.split('-');
        let id = Self {
            counter: numbers.next()?.parse().ok()?,
            first_ms: numbers.next()?.parse().ok()?,
            clock_ms: numbers.next()?.parse().ok()?,
        };
        (id.name() == name).then_some(id)
    }
}

pub(crate) fn copy_name(head: &Head, clock_ms: u64) -> String {
    let id = CopyId {
        counter: head.counter,
        first_ms: span(head).map_or(head.written_ms, |span| span.first_ms),
        clock_ms,
    };
    id.name()
}

fn span(head: &Head) -> Option<Span> {
    let times = head.ledger.moments.iter().map(|moment| moment.time_ms);
    let names = head.buckets.iter().map(|bucket| bucket.name.clone());
    Some(Span {
        generation: head.generation,
        first_ms: times.clone().min()?,
        last_ms: times.max()?,
        points: head.ledger.moments.len(),
        stored_bytes: head.stored_bytes(),
        buckets: names.collect(),
    })
}

fn point(head: &Head, at_ms: u64) -> Option<Point> {
    let head = head.rewound(at_ms)?;
    Some(Point {
        time_ms: head.ledger.moments.last()?.time_ms,
        head: Arc::new(head),
    })
}

/// Checks that the copy before the span of a head is among these, unless all earlier ones are gone, too.
fn check_predecessor(head: &Head, copies: &[CopyId]) -> Result<()> {
    let earlier = copies.partition_point(|id| id.counter < head.ledger.span);
    match earlier.checked_sub(1).and_then(|index| copies.get(index)) {
        Some(last) if last.counter + 1 < head.ledger.span => Err(Error::corrupt(format!(
            "an object after {} is missing, with the points before {}: put it back, or choose another time from \
            \"ringkeep archive list\"",
            last.name(),
            rfc3339_ms(span(head).map_or(head.written_ms, |span| span.first_ms))
        ))),
        _ => Ok(()),
    }
}

impl Archive {
    /// Deletes the copies of the head that are a day older than `keep`, and the segments that nothing names.
    /// Ages count up to the last write of the head.
    ///
    /// # Errors
    /// The errors of `read_head`. No segment is deleted unless all copies could be read.
    pub fn collect(&self, keep: Duration) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let Some(head) = self.read_head().await? else {
                return Ok(());
            };
            let yesterday_ms = head.ledger.clock_ms.saturating_sub(DAY_MS);
            let keep_ms = u64::try_from(keep.as_millis()).unwrap_or(u64::MAX);
            let expiry_ms = yesterday_ms.saturating_sub(keep_ms);
            let copies = self.copies().await?;
            let expired = copies.iter().take_while(|id| id.clock_ms < expiry_ms);
            let (expired, kept) = copies.split_at(expired.count());
            let named = self.named_segments(&head, kept).await?;
            // In their order, because a gap counts as damage.
            for id in expired {
                self.requests.delete(&id.name()).await?;
            }

            let mut segments = self.requests.list(SEGMENTS).await?;
            let is_garbage = |id: SegmentId| id.clock_ms < yesterday_ms && !named.contains_key(&id);
            segments.retain(|name| SegmentId::parse(name).is_some_and(is_garbage));
            self.delete_all(&segments).await?;

            let mut scratch = self.requests.list(SCRATCH).await?;
            let stray_ms = head.written_ms.saturating_sub(DAY_MS);
            scratch.retain(|name| scratch_ms(name).is_some_and(|unix_ms| unix_ms < stray_ms));
            self.delete_all(&scratch).await
        })
    }

    /// The points in time, oldest first.
    ///
    /// # Errors
    /// `InvalidArgument` if there is no archive, and the errors of `read_head`.
    pub fn history(&self) -> BoxFuture<'_, Result<Vec<Span>>> {
        Box::pin(async move {
            let head = self.existing_head().await?;
            let copies = self.copies().await?;
            // A swap that lost its race leaves a copy with the first points of a later one.
            let mut spans = BTreeMap::new();
            let mut note = |head: &Head| {
                spans.insert(head.ledger.span, span(head));
            };
            self.visit(&head, &copies, &mut note).await?;
            Ok(spans.into_values().flatten().collect())
        })
    }

    /// The last complete point at or before a time in Unix milliseconds, or the newest.
    ///
    /// # Errors
    /// `InvalidArgument` if there is none, with the time of the first. The errors of `read_head`.
    pub fn point(&self, at_ms: Option<u64>) -> BoxFuture<'_, Result<Point>> {
        Box::pin(async move {
            let at_ms = at_ms.unwrap_or(u64::MAX);
            let head = self.existing_head().await?;
            if let Some(point) = point(&head, at_ms) {
                return Ok(point);
            }
            let copies = self.copies().await?;
            for (index, id) in copies.iter().enumerate().rev() {
                if id.first_ms <= at_ms
                    && let Some(copy) = self.read_copy(&head, *id).await?
                    && let Some(point) = point(&copy, at_ms)
                {
                    if at_ms > copy.written_ms {
                        self.check_successor(&head, &copies, index).await?;
                    }
                    return Ok(point);
                }
            }
            Err(Error::invalid(match self.history().await?.first() {
                Some(first) => format!(
                    "the archive has no point at or before {}: choose {} or later",
                    rfc3339_ms(at_ms),
                    rfc3339_ms(first.first_ms)
                ),
                None => "the archive has no complete point yet: wait until its cluster has written all data, or repeat the backup"
                    .to_owned(),
            }))
        })
    }

    /// Reads and authenticates all segments of the head `only`, or of all points. Reports its progress from 0 to 1.
    /// Returns the number of segments.
    ///
    /// # Errors
    /// The errors of `Reader::next`.
    pub fn verify<'a>(
        self: &'a Arc<Self>,
        only: Option<&'a Head>,
        progress: &'a (dyn Fn(f64) + Send + Sync),
    ) -> BoxFuture<'a, Result<usize>> {
        Box::pin(async move {
            let head = match only {
                Some(head) => Arc::new(head.clone()),
                None => self.existing_head().await?,
            };
            let mut copies = match only {
                Some(_) => Vec::new(),
                None => self.copies().await?,
            };
            let mut gap = Ok(());
            let mut pending = BTreeMap::new();
            let mut note = |head: &Head| {
                gap = gap.clone().and(check_predecessor(head, &copies));
                pending.extend(head.segments().map(|segment| (segment.id, *segment)));
            };
            self.visit(&head, &copies, &mut note).await?;
            gap?;
            let total_bytes: u64 = pending.values().map(|segment| segment.bytes).sum();
            let mut verified_bytes = 0;
            let mut verified = 0;
            while !pending.is_empty() {
                let batch: Vec<Segment> = pending.values().take(PARALLEL).copied().collect();
                let checks = self.verify_segments(&head, &batch).await?;
                if let Some(error) = checks.into_iter().find_map(Result::err) {
                    if error.kind() != ErrorKind::Corruption
                        || !self.drop_expired(&mut copies).await?
                    {
                        return Err(error);
                    }
                    // The collector has deleted some points meanwhile.
                    let named = self.named_segments(&head, &copies).await?;
                    pending.retain(|id, _| named.contains_key(id));
                    continue;
                }
                for segment in batch {
                    pending.remove(&segment.id);
                    verified_bytes += segment.bytes;
                    verified += 1;
                }
                progress(verified_bytes as f64 / total_bytes as f64);
            }
            progress(1.0);
            Ok(verified)
        })
    }

    /// Checks that no copy is missing after the one with this index.
    async fn check_successor(&self, head: &Head, copies: &[CopyId], index: usize) -> Result<()> {
        let next = match copies.get(index + 1) {
            Some(id) => self.read_copy(head, *id).await?,
            None => None,
        };
        check_predecessor(next.as_ref().unwrap_or(head), copies)
    }

    /// Removes the copies that no longer exist, and returns whether there were any.
    async fn drop_expired(&self, copies: &mut Vec<CopyId>) -> Result<bool> {
        let count = copies.len();
        if count > 0 {
            let present = BTreeSet::from_iter(self.copies().await?);
            copies.retain(|id| present.contains(id));
        }
        Ok(copies.len() < count)
    }

    async fn existing_head(&self) -> Result<Arc<Head>> {
        let head = self.read_head().await?;
        head.ok_or_else(|| {
            Error::invalid("there is no archive or backup at this place: check its URL or path")
        })
    }

    /// The copies, oldest first.
    async fn copies(&self) -> Result<Vec<CopyId>> {
        let names = self.requests.list(HISTORY).await?;
        let mut ids: Vec<CopyId> = names
            .iter()
            .filter_map(|name| CopyId::parse(name))
            .collect();
        ids.sort_unstable();
        Ok(ids)
    }

    /// `None` if a collector has deleted it.
    async fn read_copy(&self, head: &Head, id: CopyId) -> Result<Option<Head>> {
        let name = id.name();
        let Some(object) = self.requests.get(&name).await? else {
            return Ok(None);
        };
        let copy = open_copy(
            &name,
            &object.bytes,
            head.ledger.key()?,
            self.newest_version(),
        )?;
        if copy.counter != id.counter {
            return Err(damaged(&name, "it is the copy of another head"));
        }
        Ok(Some(copy))
    }

    /// Shows the copies to `visitor` in their order, and then the head.
    async fn visit(
        &self,
        head: &Head,
        copies: &[CopyId],
        visitor: &mut (dyn FnMut(&Head) + Send),
    ) -> Result<()> {
        for batch in copies.chunks(PARALLEL) {
            let mut reads = Vec::new();
            for id in batch {
                reads.push(self.read_copy(head, *id));
            }
            for copy in try_join_all(reads).await?.iter().flatten() {
                visitor(copy);
            }
        }
        visitor(head);
        Ok(())
    }

    async fn named_segments(
        &self,
        head: &Head,
        copies: &[CopyId],
    ) -> Result<BTreeMap<SegmentId, Segment>> {
        let mut named = BTreeMap::new();
        let mut note = |head: &Head| {
            named.extend(head.segments().map(|segment| (segment.id, *segment)));
        };
        self.visit(head, copies, &mut note).await?;
        Ok(named)
    }

    async fn delete_all(&self, names: &[String]) -> Result<()> {
        for batch in names.chunks(PARALLEL) {
            let mut deletions = Vec::new();
            for name in batch {
                deletions.push(self.requests.delete(name));
            }
            try_join_all(deletions).await?;
        }
        Ok(())
    }
}
