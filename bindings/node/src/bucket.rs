//! Buckets and scans, behind `node/lib/bucket.js` and `scan.js`. Operations are functions of an external
//! value, not methods of a class, because napi's checks of `this` would make a local get 10% slower.

use std::rc::Rc;

use napi::bindgen_prelude::External;
use napi_derive::napi;
use ringkeep_surface::{BucketHandle, Operation, Result, ScanHandle};

use crate::arguments::{self, Octets};
use crate::event_loop::ThreadState;
use crate::guard::guard;

/// A named keyspace of a store.
pub struct Bucket {
    thread: Rc<ThreadState>,
    bucket: BucketHandle,
}

impl Bucket {
    pub(crate) fn new(thread: Rc<ThreadState>, bucket: BucketHandle) -> Self {
        Self { thread, bucket }
    }

    /// Starts an operation, unless its arguments are invalid.
    pub(crate) fn run(&self, id: u32, operation: impl FnOnce() -> Result<Operation>) -> i64 {
        self.thread.start(id, || Ok(self.bucket.run(operation()?)))
    }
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
    let begun = guard(|| {
        bucket
            .bucket
            .begin(operation, arguments::timeout(timeout_ms)?, None)
    });
    bucket.thread.reply(id, begun)
}

/// Streams entries in key order.
#[napi]
pub(crate) fn bucket_scan(
    bucket: &External<Bucket>,
    json: Option<String>,
    bounds: Vec<Octets>,
) -> Scan {
    let scan = guard(|| Ok(bucket.bucket.scan(arguments::range(json, bounds)?)));
    Scan {
        thread: Rc::clone(&bucket.thread),
        scan,
    }
}

/// A stream of entries. Invalid options are reported by its first step.
#[napi]
pub struct Scan {
    thread: Rc<ThreadState>,
    scan: Result<ScanHandle>,
}

#[napi]
impl Scan {
    /// Returns the next page.
    #[napi]
    pub fn next(&self, id: u32) -> i64 {
        self.thread
            .start(id, || Ok(self.scan.as_ref().map_err(Clone::clone)?.page()))
    }
}
