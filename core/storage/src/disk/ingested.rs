//! Ingestion of large sorted batches, such as the pages of a partition that moves. A memtable keeps each of them
//! in one allocation, without a hash slot and an index entry for every key. Their key ranges never overlap.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use ringkeep_base::buffer;
use ringkeep_base::sync::RwLock;

use super::table::Entry;
use crate::engine::Operation;

/// The fewest puts that are ingested together. Each ingested batch slows down lookups a little.
pub(super) const PUTS_MIN: usize = 96;

/// The positions of a key and its value in a sorted batch.
#[derive(Clone, Copy, Debug)]
struct Span {
    key: usize,
    value: usize,
    end: usize,
}

/// Keys and values in key order.
#[derive(Debug)]
struct SortedBatch {
    bytes: Bytes,
    spans: Box<[Span]>,
}

impl SortedBatch {
    fn new(puts: &[Operation<'_>]) -> Self {
        let size = |put: &Operation<'_>| put.key.len() + put.value.map_or(0, <[u8]>::len);
        let mut bytes = buffer::with_capacity(puts.iter().map(size).sum());
        let mut spans = Vec::with_capacity(puts.len());
        for put in puts {
            let key = bytes.len();
            bytes.extend_from_slice(put.key);
            bytes.extend_from_slice(put.value.unwrap_or_default());
            spans.push(Span {
                key,
                value: key + put.key.len(),
                end: bytes.len(),
            });
        }
        Self {
            bytes: bytes.into(),
            spans: spans.into_boxed_slice(),
        }
    }

    fn key(&self, span: &Span) -> &[u8] {
        self.bytes.get(span.key..span.value).unwrap_or_default()
    }

    fn first_key(&self) -> &[u8] {
        self.spans.first().map_or(&[], |span| self.key(span))
    }

    /// Memory use in bytes.
    fn size(&self) -> u64 {
        (self.bytes.len() + size_of_val(&*self.spans)) as u64
    }
}

/// The sorted batches of a memtable.
#[derive(Debug, Default)]
pub(super) struct Ingested {
    /// The batches by their last key.
    batches: RwLock<BTreeMap<Box<[u8]>, SortedBatch>>,
    /// Whether there are any batches. In the usual case a lookup then costs one atomic load.
    any: AtomicBool,
}

/// Splits operations into the longest sequences of puts with ascending keys, and single deletes.
pub(super) fn sorted_parts<'a>(
    operations: &'a [Operation<'a>],
) -> impl Iterator<Item = &'a [Operation<'a>]> {
    operations.chunk_by(|a, b| a.value.is_some() && b.value.is_some() && a.key < b.key)
}

impl Ingested {
    /// Adds one of the `sorted_parts` and returns its memory use. Returns `None` and adds nothing if the part is
    /// small, or if it overlaps an earlier one.
    pub(super) fn add(&self, puts: &[Operation<'_>]) -> Option<u64> {
        let [first, .., last] = puts else { return None };
        if puts.len() < PUTS_MIN {
            return None;
        }
        let mut batches = self.batches.write();
        let next = batches
            .range::<[u8], _>((Bound::Included(first.key), Bound::Unbounded))
            .next();
        if next.is_some_and(|(_, next)| *next.first_key() <= *last.key) {
            return None;
        }
        let batch = SortedBatch::new(puts);
        let size = batch.size();
        batches.insert(Box::from(last.key), batch);
        self.any.store(true, Ordering::Release);
        Some(size)
    }

    /// Returns a copy of a key's value. A slice would keep its whole batch in memory.
    pub(super) fn get(&self, key: &[u8]) -> Option<Bytes> {
        if !self.any.load(Ordering::Acquire) {
            return None;
        }
        let batches = self.batches.read();
        let (_, batch) = batches
            .range::<[u8], _>((Bound::Included(key), Bound::Unbounded))
            .next()?;
        let index = batch
            .spans
            .binary_search_by(|span| batch.key(span).cmp(key))
            .ok()?;
        let span = batch.spans.get(index)?;
        batch.bytes.get(span.value..span.end).map(buffer::copy)
    }

    /// Returns at most `max` entries between `from` and `to`.
    pub(super) fn entries(&self, from: Bound<&[u8]>, to: Bound<&[u8]>, max: usize) -> Vec<Entry> {
        if !self.any.load(Ordering::Acquire) {
            return Vec::new();
        }
        let has_begun = |key: &[u8]| RangeBounds::<[u8]>::contains(&(from, Bound::Unbounded), key);
        let is_before_end =
            |key: &[u8]| RangeBounds::<[u8]>::contains(&(Bound::Unbounded, to), key);
        let batches = self.batches.read();
        let spans = batches
            .range::<[u8], _>((from, Bound::Unbounded))
            .flat_map(|(_, batch)| {
                let skipped = batch
                    .spans
                    .partition_point(|span| !has_begun(batch.key(span)));
                batch
                    .spans
                    .iter()
                    .skip(skipped)
                    .map(move |span| (batch, span))
            });
        let entry = |(batch, span): (&SortedBatch, &Span)| {
            (
                batch.bytes.slice(span.key..span.value),
                Some(batch.bytes.slice(span.value..span.end)),
            )
        };
        spans
            .take_while(|(batch, span)| is_before_end(batch.key(span)))
            .take(max)
            .map(entry)
            .collect()
    }

    /// Removes the batches that lie entirely within `from <= key < to`. Returns their memory use.
    pub(super) fn remove_range(&self, from: &[u8], to: &[u8]) -> u64 {
        let mut removed = 0;
        self.batches.write().retain(|last, batch| {
            let is_within = from <= batch.first_key() && **last < *to;
            if is_within {
                removed += batch.size();
            }
            !is_within
        });
        removed
    }
}
