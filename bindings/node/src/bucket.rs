//! Buckets and scans, behind `node/lib/bucket.js` and `scan.js`. Operations are functions of an external
//! value, not methods of a class, because napi's checks of `this` would make a local get 10% slower.

use std::rc::Rc;

use bytes::Bytes;
use napi::bindgen_prelude::{BufferSlice, External};
use napi_derive::napi;
use ringkeep_surface::{BucketHandle, LockOptions, Result, ScanHandle, ScanItem};

use crate::arguments::{self, Bounds, Octets, bytes};
use crate::event_loop::Local;
use crate::guard::guard;
use crate::reply::Page;

/// Limits for one page of a scan. Large enough to amortise the cost of a call, small enough to buffer.
const PAGE_ITEMS_MAX: usize = 256;
const PAGE_BYTES_MAX: usize = 256 << 10;

/// A named keyspace of a store.
pub struct Bucket {
    local: Rc<Local>,
    bucket: BucketHandle,
}

impl Bucket {
    pub(crate) fn new(local: Rc<Local>, bucket: BucketHandle) -> Self {
        Self { local, bucket }
    }
}

/// Reads the value that the resolver picks.
#[napi]
pub(crate) fn bucket_get(bucket: &External<Bucket>, id: u32, key: Octets<'_>, json: Option<String>) -> i64 {
    let key = bytes(key);
    bucket.local.start(id, || Ok(bucket.bucket.get(key, arguments::read(json.as_deref())?)), |value| value)
}

/// Reads all live siblings and the context.
#[napi]
pub(crate) fn bucket_read(bucket: &External<Bucket>, id: u32, key: Octets<'_>, json: Option<String>) -> i64 {
    let key = bytes(key);
    bucket.local.start(id, || Ok(bucket.bucket.read(key, arguments::read(json.as_deref())?)), |entry| entry)
}

/// Reads a key for a merge, with the options of the merge's write.
#[napi]
pub(crate) fn bucket_read_for_merge(
    bucket: &External<Bucket>,
    id: u32,
    key: Octets<'_>,
    json: Option<String>,
) -> i64 {
    let key = bytes(key);
    let read = || Ok(bucket.bucket.read_to_merge(key, &arguments::write(json.as_deref(), None)?));
    bucket.local.start(id, read, |entry| entry)
}

/// Stores a value.
#[napi]
pub(crate) fn bucket_put(
    bucket: &External<Bucket>,
    id: u32,
    key: Octets<'_>,
    value: Octets<'_>,
    json: Option<String>,
    context: Option<BufferSlice<'_>>,
) -> i64 {
    let (key, value) = (bytes(key), bytes(value));
    let put = || Ok(bucket.bucket.put(key, value, arguments::write(json.as_deref(), context.as_ref())?));
    bucket.local.start(id, put, |receipt| receipt)
}

/// Deletes a key.
#[napi]
pub(crate) fn bucket_delete(
    bucket: &External<Bucket>,
    id: u32,
    key: Octets<'_>,
    json: Option<String>,
    context: Option<BufferSlice<'_>>,
) -> i64 {
    let key = bytes(key);
    let delete = || Ok(bucket.bucket.delete(key, arguments::write(json.as_deref(), context.as_ref())?));
    bucket.local.start(id, delete, |receipt| receipt)
}

/// Adds to an integer. `by` and the sum are texts, because a JavaScript number has only 53 bits.
#[napi]
pub(crate) fn bucket_incr(
    bucket: &External<Bucket>,
    id: u32,
    key: Octets<'_>,
    by: String,
    json: Option<String>,
) -> i64 {
    let key = bytes(key);
    let incr = || {
        let by = arguments::integer("by", &by)?;
        Ok(bucket.bucket.incr(key, by, arguments::write(json.as_deref(), None)?))
    };
    bucket.local.start(id, incr, |sum| sum.to_string())
}

/// Appends to a value.
#[napi]
pub(crate) fn bucket_append(
    bucket: &External<Bucket>,
    id: u32,
    key: Octets<'_>,
    value: Octets<'_>,
    json: Option<String>,
) -> i64 {
    let (key, value) = (bytes(key), bytes(value));
    let append = || Ok(bucket.bucket.append(key, value, arguments::write(json.as_deref(), None)?));
    bucket.local.start(id, append, |length| length)
}

/// Begins a transaction, or one for an `update`. Fetch it with `takeTransaction`.
#[napi]
pub(crate) fn bucket_begin(
    bucket: &External<Bucket>,
    id: u32,
    is_update: bool,
    timeout_ms: Option<f64>,
) -> i64 {
    let operation = if is_update { "update" } else { "transaction" };
    let begun = guard(|| bucket.bucket.begin(operation, arguments::timeout(timeout_ms)?, None));
    bucket.local.reply(id, begun)
}

/// Takes a lock. Fetch it with `takeLock`.
#[napi]
pub(crate) fn bucket_lock(
    bucket: &External<Bucket>,
    id: u32,
    key: Octets<'_>,
    ttl_ms: Option<f64>,
    wait_ms: Option<f64>,
) -> i64 {
    let key = bytes(key);
    let lock = || Ok(bucket.bucket.lock(key, LockOptions { ttl_ms, wait_ms }));
    bucket.local.start(id, lock, |lock| lock)
}

/// Reads several keys.
#[napi]
pub(crate) fn bucket_get_many(
    bucket: &External<Bucket>,
    id: u32,
    keys: Vec<Octets<'_>>,
    json: Option<String>,
) -> i64 {
    let keys = all(keys);
    bucket.local.start(
        id,
        || Ok(bucket.bucket.get_many(keys, arguments::read(json.as_deref())?)),
        |values| values,
    )
}

/// Reads all siblings of several keys.
#[napi]
pub(crate) fn bucket_read_many(
    bucket: &External<Bucket>,
    id: u32,
    keys: Vec<Octets<'_>>,
    json: Option<String>,
) -> i64 {
    let keys = all(keys);
    bucket.local.start(
        id,
        || Ok(bucket.bucket.read_many(keys, arguments::read(json.as_deref())?)),
        |entries| entries,
    )
}

/// Stores several values.
#[napi]
pub(crate) fn bucket_put_many(
    bucket: &External<Bucket>,
    id: u32,
    keys: Vec<Octets<'_>>,
    values: Vec<Octets<'_>>,
    json: Option<String>,
) -> i64 {
    let items = all(keys).into_iter().zip(all(values)).collect();
    let put = || Ok(bucket.bucket.put_many(items, arguments::write(json.as_deref(), None)?));
    // Receipts would cost more than the writes.
    let stored = |receipts: Vec<Result<_>>| receipts.into_iter().map(|receipt| receipt.map(drop)).collect();
    bucket.local.start::<_, Vec<Result<()>>>(id, put, stored)
}

/// Describes the placement of a key and the state of its replicas, as JSON.
#[napi]
pub(crate) fn bucket_explain(bucket: &External<Bucket>, id: u32, key: Octets<'_>) -> i64 {
    let key = bytes(key);
    bucket.local.start_elsewhere(id, || Ok(bucket.bucket.explain(key)))
}

/// Streams entries in key order.
#[napi]
pub(crate) fn bucket_scan(
    bucket: &External<Bucket>,
    json: Option<String>,
    prefix: Option<Octets<'_>>,
    start: Option<Octets<'_>>,
    end: Option<Octets<'_>>,
) -> Scan {
    let bounds = Bounds::new(prefix, start, end);
    let scan = guard(|| Ok(bucket.bucket.scan(bounds.scan(json.as_deref())?)));
    Scan { local: Rc::clone(&bucket.local), scan }
}

/// Counts the keys for which `get` would return a value.
#[napi]
pub(crate) fn bucket_count(
    bucket: &External<Bucket>,
    id: u32,
    json: Option<String>,
    prefix: Option<Octets<'_>>,
    start: Option<Octets<'_>>,
    end: Option<Octets<'_>>,
) -> i64 {
    let bounds = Bounds::new(prefix, start, end);
    bucket.local.start(id, || Ok(bucket.bucket.count(bounds.scan(json.as_deref())?)), |count| count)
}

/// Deletes all entries that a scan returns.
#[napi]
pub(crate) fn bucket_clear(
    bucket: &External<Bucket>,
    id: u32,
    json: Option<String>,
    prefix: Option<Octets<'_>>,
    start: Option<Octets<'_>>,
    end: Option<Octets<'_>>,
) -> i64 {
    let bounds = Bounds::new(prefix, start, end);
    bucket.local.start(id, || Ok(bucket.bucket.clear(bounds.scan(json.as_deref())?)), |count| count)
}

fn all(octets: Vec<Octets<'_>>) -> Vec<Bytes> {
    octets.into_iter().map(bytes).collect()
}

/// A stream of entries. Invalid options are reported by its first step.
#[napi]
pub struct Scan {
    local: Rc<Local>,
    scan: Result<ScanHandle>,
}

#[napi]
impl Scan {
    /// Returns the next page: waits for one item and adds those that are already buffered.
    #[napi]
    pub fn next(&self, id: u32) -> i64 {
        match &self.scan {
            Ok(scan) => {
                let rest = scan.clone();
                self.local.start(id, || Ok(scan.next()), move |first| page(first, &rest))
            }
            Err(error) => self.local.reply::<()>(id, Err(error.clone())),
        }
    }
}

fn page(first: Option<ScanItem>, rest: &ScanHandle) -> Page {
    let Some(first) = first else { return Page { items: Vec::new(), last: true } };
    let mut bytes = size(&first);
    let mut items = vec![first];
    while items.len() < PAGE_ITEMS_MAX && bytes < PAGE_BYTES_MAX {
        let Some(item) = rest.buffered() else { break };
        bytes += size(&item);
        items.push(item);
    }
    Page { items, last: false }
}

fn size(item: &ScanItem) -> usize {
    item.key.len() + item.entry.siblings().iter().map(|sibling| sibling.bytes.len()).sum::<usize>()
}
