//! Property test of the C API: random calls in any order, with valid and invalid objects and arguments. Every
//! call returns a documented status, failed calls return no object, and each started operation calls back
//! once.

use std::ffi::c_void;
use std::ptr::{null, null_mut};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use proptest::array::uniform9;
use proptest::collection::vec;
use proptest::prelude::{Just, Strategy, any, prop_oneof, proptest};
use proptest::sample::select;
use ringkeep_surface::{ErrorKind, errors};

use crate::admin::rk_admin;
use crate::asynchronous::{
    rk_get_async, rk_op_cancel, rk_op_free, rk_queue, rk_queue_drain, rk_queue_free, rk_queue_open,
};
use crate::bucket::{rk_bucket, rk_bucket_free, rk_bucket_open, rk_get};
use crate::entry::{rk_entry, rk_entry_context, rk_entry_free, rk_receipt, rk_receipt_free};
use crate::feed::{
    rk_feed, rk_feed_close, rk_feed_free, rk_feed_next, rk_feed_next_async, rk_subscribe, rk_watch,
};
use crate::guard::empty;
use crate::input::size_of_u32;
use crate::lock::{rk_lock, rk_lock_check, rk_lock_free, rk_lock_handle, rk_lock_release};
use crate::mirror::{rk_mirror, rk_mirror_free, rk_mirror_get, rk_mirror_handle, rk_mirror_keys};
use crate::operations::{
    rk_append, rk_count, rk_delete, rk_incr, rk_publish, rk_put, rk_put_async, rk_rate_limit,
    rk_read,
};
use crate::queue::{
    rk_claim, rk_claim_done, rk_claim_free, rk_claim_handle, rk_claim_release, rk_push,
    rk_requeue_job,
};
use crate::scan::{rk_iter, rk_iter_free, rk_iter_next, rk_scan};
use crate::store::{rk_close, rk_open, rk_ready, rk_store, rk_store_free};
use crate::transaction::{
    rk_begin, rk_transaction, rk_transaction_commit, rk_transaction_delete, rk_transaction_free,
    rk_transaction_get, rk_transaction_put,
};
use crate::types::{rk_bytes, rk_error, rk_opts, rk_status};
use crate::update::{rk_get_or_set, rk_merge, rk_update};

const CALLS: &[&str] = &[
    "put",
    "get",
    "read",
    "delete",
    "merge",
    "update",
    "incr",
    "append",
    "begin",
    "get in transaction",
    "put in transaction",
    "delete in transaction",
    "commit",
    "lock",
    "check lock",
    "release lock",
    "get_or_set",
    "rate_limit",
    "push",
    "claim",
    "done",
    "release claim",
    "requeue job",
    "watch",
    "subscribe",
    "publish",
    "next of feed",
    "next_async",
    "close feed",
    "mirror",
    "get of mirror",
    "keys of mirror",
    "count",
    "scan",
    "next",
    "put_async",
    "get_async",
    "drain",
    "open",
    "ready",
    "close",
    "bucket",
    "strong bucket",
    "queue",
    "free store",
    "free bucket",
    "free queue",
    "free iterator",
    "free transaction",
    "free lock",
    "free claim",
    "free feed",
    "free mirror",
];

/// Bytes and the length that is passed with them. Empty bytes are passed as NULL.
type Given = (&'static [u8], usize);

const GIVEN: &[Given] = &[
    (b"k", 1),
    (b"other", 5),
    (b"\0\xff", 2),
    (b"", 0),
    (&[7; 5_000], 5_000),
    (b"", 4),
    (b"k", usize::MAX),
];

/// A call and its arguments.
#[derive(Clone, Debug)]
struct Call {
    name: &'static str,
    key: Given,
    value: Given,
    /// The numeric options; -1: not given.
    numbers: [i32; 9],
    /// A variation of the call: with the last read's context, on a missing bucket, or canceled at once.
    also: bool,
}

impl Call {
    fn valid(name: &'static str) -> Self {
        Self {
            name,
            key: (b"k", 1),
            value: (b"v", 1),
            numbers: [-1; 9],
            also: false,
        }
    }
}

fn any_call() -> impl Strategy<Value = Call> {
    let given = || prop_oneof![4 => Just::<Given>((b"k", 1)), 1 => select(GIVEN)];
    let number =
        prop_oneof![20 => Just(-1_i32), 1 => select(&[0, 1, 9, -7, i32::MAX, i32::MIN][..])];
    (
        select(CALLS),
        given(),
        given(),
        uniform9(number),
        any::<bool>(),
    )
        .prop_map(|(name, key, value, numbers, also)| Call {
            name,
            key,
            value,
            numbers,
            also,
        })
}

fn bytes((data, len): Given) -> rk_bytes {
    rk_bytes {
        data: if data.is_empty() {
            null()
        } else {
            data.as_ptr().cast()
        },
        len,
    }
}

/// Counts callbacks. An error that does not match its status adds a million, so that the final check fails.
unsafe extern "C" fn called(
    user: *mut c_void,
    status: rk_status,
    _: *const rk_entry,
    _: *const rk_receipt,
    err: *const rk_error,
) {
    // SAFETY: a pointer to the counter, which lives until all operations have called back.
    let calls = unsafe { &*user.cast::<AtomicUsize>() };
    calls.fetch_add(
        if err.is_null() == (status >= 0) {
            1
        } else {
            1_000_000
        },
        Ordering::Relaxed,
    );
}

/// A function that deletes the key.
unsafe extern "C" fn delete_key(_: *mut c_void, _: *const rk_entry, _: *mut rk_bytes) -> rk_status {
    errors::NOT_FOUND
}

/// The objects of a program. Freed and missing ones are NULL.
struct Held {
    store: *mut rk_store,
    bucket: *mut rk_bucket,
    queue: *mut rk_queue,
    iterator: *mut rk_iter,
    entry: *mut rk_entry,
    transaction: *mut rk_transaction,
    lock: *mut rk_lock_handle,
    claim: *mut rk_claim_handle,
    feed: *mut rk_feed,
    mirror: *mut rk_mirror_handle,
    started: usize,
    calls: Arc<AtomicUsize>,
}

impl Held {
    fn new() -> Self {
        Self {
            store: null_mut(),
            bucket: null_mut(),
            queue: null_mut(),
            iterator: null_mut(),
            entry: null_mut(),
            transaction: null_mut(),
            lock: null_mut(),
            claim: null_mut(),
            feed: null_mut(),
            mirror: null_mut(),
            started: 0,
            calls: Arc::default(),
        }
    }

    fn options(&self, call: &Call) -> rk_opts {
        let [
            consistency,
            r,
            w,
            sloppy,
            timeout_ms,
            ttl_ms,
            if_absent,
            if_present,
            if_match,
        ] = call.numbers;
        // SAFETY: the entry is NULL or valid, and stays so until the call with these options has returned.
        let seen = unsafe { rk_entry_context(self.entry) };
        rk_opts {
            size: size_of_u32::<rk_opts>(),
            // For this option, 0 means not given.
            consistency: consistency.wrapping_add(1),
            r,
            w,
            sloppy,
            timeout_ms: timeout_ms.into(),
            ttl_ms: ttl_ms.into(),
            context: if call.also { seen } else { bytes((b"", 0)) },
            if_absent,
            if_present,
            if_match: i64::from(if_match).cast_unsigned(),
            retry: null(),
        }
    }

    /// Makes a call that reports to `err`.
    fn ask(&mut self, call: &Call, err: *mut rk_error) -> rk_status {
        let key = bytes(call.key);
        let options = self.options(call);
        let o = &raw const options;
        let timeout_ms = options.timeout_ms;
        let bucket = if call.also { c"none".as_ptr() } else { null() };
        let mut entry = null_mut();
        let mut receipt = null_mut();
        let mut count = 0;
        // SAFETY: all objects are NULL or valid, because each freed one is replaced. All other arguments
        // outlive the call.
        unsafe {
            let status = match call.name {
                "put" => rk_put(
                    self.bucket,
                    key,
                    bytes(call.value),
                    o,
                    &raw mut receipt,
                    err,
                ),
                "get" => rk_get(self.bucket, key, o, &raw mut entry, err),
                "read" => rk_read(self.bucket, key, o, &raw mut entry, err),
                "delete" => rk_delete(self.bucket, key, o, &raw mut receipt, err),
                "merge" => rk_merge(
                    self.bucket,
                    key,
                    Some(delete_key),
                    null_mut(),
                    o,
                    &raw mut entry,
                    err,
                ),
                "count" => rk_count(self.bucket, null(), o, &raw mut count, err),
                "next" => rk_iter_next(self.iterator, null_mut(), null_mut(), err),
                "ready" => rk_ready(self.store, timeout_ms, err),
                "close" => rk_close(self.store, timeout_ms, err),
                "scan" => {
                    rk_iter_free(self.iterator);
                    rk_scan(self.bucket, null(), o, &raw mut self.iterator, err)
                }
                "open" => {
                    rk_store_free(self.store);
                    rk_open(null(), null(), &raw mut self.store, err)
                }
                "bucket" => {
                    rk_bucket_free(self.bucket);
                    rk_bucket_open(self.store, bucket, &raw mut self.bucket, err)
                }
                "queue" => {
                    rk_queue_free(self.queue);
                    rk_queue_open(self.store, &raw mut self.queue, err)
                }
                _ => self.ask_strong(call, &raw mut entry, err),
            };
            assert!(
                status >= 0 || (entry.is_null() && receipt.is_null()),
                "{status} gives something: {call:?}"
            );
            rk_receipt_free(receipt);
            if !entry.is_null() {
                rk_entry_free(self.entry);
                self.entry = entry;
            }
            status
        }
    }

    /// Makes a call that needs a strong bucket. Only some find one.
    fn ask_strong(
        &mut self,
        call: &Call,
        entry: *mut *mut rk_entry,
        err: *mut rk_error,
    ) -> rk_status {
        let key = bytes(call.key);
        let value = bytes(call.value);
        let options = self.options(call);
        let o = &raw const options;
        // SAFETY: as above. `entry` is writable.
        unsafe {
            match call.name {
                "strong bucket" => {
                    let settings = c"{\"name\": \"strong\", \"kind\": \"strong\"}".as_ptr();
                    // It fails if the bucket exists.
                    let _created = rk_admin(
                        self.store,
                        c"create_bucket".as_ptr(),
                        settings,
                        null_mut(),
                        null_mut(),
                    );
                    rk_bucket_free(self.bucket);
                    rk_bucket_open(self.store, c"strong".as_ptr(), &raw mut self.bucket, err)
                }
                "update" => rk_update(
                    self.bucket,
                    key,
                    Some(delete_key),
                    null_mut(),
                    o,
                    entry,
                    err,
                ),
                "incr" => rk_incr(self.bucket, key, i64::MAX, o, null_mut(), err),
                "append" => rk_append(self.bucket, key, value, o, null_mut(), err),
                "begin" => {
                    rk_transaction_free(self.transaction);
                    rk_begin(self.bucket, o, &raw mut self.transaction, err)
                }
                "get in transaction" => rk_transaction_get(self.transaction, key, entry, err),
                "put in transaction" => rk_transaction_put(self.transaction, key, value, o, err),
                "delete in transaction" => rk_transaction_delete(self.transaction, key, err),
                "commit" => rk_transaction_commit(self.transaction, err),
                "lock" => {
                    rk_lock_free(self.lock);
                    // A wait would last as long as the ttl, because other calls write the same keys.
                    rk_lock(self.bucket, key, options.ttl_ms, 0, &raw mut self.lock, err)
                }
                "check lock" => rk_lock_check(self.lock, err),
                "release lock" => rk_lock_release(self.lock, err),
                _ => self.ask_waiting(call, entry, err),
            }
        }
    }

    /// Makes a call of a queue, a feed or a mirror. None of them waits.
    fn ask_waiting(
        &mut self,
        call: &Call,
        entry: *mut *mut rk_entry,
        err: *mut rk_error,
    ) -> rk_status {
        let b = self.bucket;
        let key = bytes(call.key);
        let value = bytes(call.value);
        let options = self.options(call);
        let o = &raw const options;
        let [first, second, third, ..] = call.numbers.map(i64::from);
        // SAFETY: as above.
        unsafe {
            match call.name {
                "get_or_set" => {
                    rk_get_or_set(b, key, Some(delete_key), null_mut(), 0, o, entry, err)
                }
                "rate_limit" => {
                    let [limit, cost] = [first, second].map(i64::unsigned_abs);
                    rk_rate_limit(b, key, limit, third.abs(), cost, o, null_mut(), err)
                }
                "push" => rk_push(b, key, value, first, o, entry, err),
                "claim" => {
                    rk_claim_free(self.claim);
                    rk_claim(b, key, first, 0, second, -1, &raw mut self.claim, err)
                }
                "done" => rk_claim_done(self.claim, err),
                "release claim" => rk_claim_release(self.claim, first, err),
                "requeue job" => rk_requeue_job(b, key, value, err),
                "watch" => {
                    rk_feed_free(self.feed);
                    rk_watch(b, key, first, &raw mut self.feed, err)
                }
                "subscribe" => {
                    rk_feed_free(self.feed);
                    rk_subscribe(b, key, &raw mut self.feed, err)
                }
                "publish" => rk_publish(b, key, value, o, err),
                "next of feed" => rk_feed_next(self.feed, 0, entry, err),
                "close feed" => {
                    rk_feed_close(self.feed);
                    rk_feed_next(self.feed, -1, entry, err)
                }
                "mirror" => {
                    rk_mirror_free(self.mirror);
                    rk_mirror(b, key, first, second, third, &raw mut self.mirror, err)
                }
                "get of mirror" => rk_mirror_get(self.mirror, key, entry, err),
                "keys of mirror" => rk_mirror_keys(self.mirror, entry, err),
                other => unreachable!("{other}"),
            }
        }
    }

    /// Starts an operation that completes through the queue, if there is one.
    fn start(&mut self, call: &Call) -> rk_status {
        let key = bytes(call.key);
        let options = self.options(call);
        let o = &raw const options;
        let user = Arc::as_ptr(&self.calls).cast_mut().cast();
        let mut op = null_mut();
        // SAFETY: as above. The counter lives until all operations have called back.
        unsafe {
            let status = if call.name == "get_async" {
                rk_get_async(
                    self.bucket,
                    key,
                    o,
                    self.queue,
                    Some(called),
                    user,
                    &raw mut op,
                )
            } else if call.name == "next_async" {
                rk_feed_next_async(
                    self.feed,
                    options.timeout_ms,
                    self.queue,
                    Some(called),
                    user,
                    &raw mut op,
                )
            } else {
                let value = bytes(call.value);
                rk_put_async(
                    self.bucket,
                    key,
                    value,
                    o,
                    self.queue,
                    Some(called),
                    user,
                    &raw mut op,
                )
            };
            self.started += usize::from(status == errors::OK);
            if call.also {
                rk_op_cancel(op);
            }
            rk_op_free(op);
            status
        }
    }

    /// Frees an object.
    fn free(&mut self, name: &str) {
        // SAFETY: each object is NULL or valid, and is forgotten here.
        unsafe {
            match name {
                "free store" => rk_store_free(std::mem::replace(&mut self.store, null_mut())),
                "free bucket" => rk_bucket_free(std::mem::replace(&mut self.bucket, null_mut())),
                "free queue" => rk_queue_free(std::mem::replace(&mut self.queue, null_mut())),
                "free iterator" => rk_iter_free(std::mem::replace(&mut self.iterator, null_mut())),
                "free transaction" => {
                    rk_transaction_free(std::mem::replace(&mut self.transaction, null_mut()));
                }
                "free lock" => rk_lock_free(std::mem::replace(&mut self.lock, null_mut())),
                "free claim" => rk_claim_free(std::mem::replace(&mut self.claim, null_mut())),
                "free feed" => rk_feed_free(std::mem::replace(&mut self.feed, null_mut())),
                "free mirror" => rk_mirror_free(std::mem::replace(&mut self.mirror, null_mut())),
                "free entry" => rk_entry_free(std::mem::replace(&mut self.entry, null_mut())),
                other => unreachable!("{other}"),
            }
        }
    }

    fn make(&mut self, call: &Call) -> rk_status {
        let status = match call.name {
            "put_async" | "get_async" | "next_async" => self.start(call),
            "drain" => {
                // SAFETY: the queue is NULL or valid.
                let ran = unsafe { rk_queue_drain(self.queue, 3) };
                assert!(ran <= 3);
                errors::OK
            }
            name if name.starts_with("free ") => {
                self.free(name);
                errors::OK
            }
            _ => {
                let mut err = empty();
                let mut found = null_mut();
                err.found = &raw mut found;
                let status = self.ask(call, &raw mut err);
                assert_eq!(err.code, status, "{call:?}");
                assert!(
                    found.is_null() || status == errors::status(ErrorKind::ConditionFailed),
                    "{call:?}"
                );
                // SAFETY: NULL, or an entry that the call has given.
                unsafe { rk_entry_free(found) };
                status
            }
        };
        assert!(
            status != errors::INTERNAL && errors::name(status) != c"UNKNOWN",
            "{status}: {call:?}"
        );
        status
    }
}

proptest! {
    #[test]
    fn calls_in_any_order_have_clear_outcomes(calls in vec(any_call(), 1..32)) {
        let mut held = Held::new();
        for name in ["open", "bucket", "queue"] {
            assert_eq!(held.make(&Call::valid(name)), errors::OK);
        }
        for call in &calls {
            held.make(call);
        }
        let objects = ["entry", "iterator", "transaction", "lock", "claim", "feed", "mirror", "bucket", "queue", "store"];
        for name in objects {
            held.free(&format!("free {name}"));
        }
        assert_eq!(held.calls.load(Ordering::Relaxed), held.started);
    }
}
