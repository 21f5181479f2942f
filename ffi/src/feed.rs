//! Watches and subscriptions, which both give a feed of entries.

use std::ffi::c_void;

use ringkeep_surface::{FeedHandle, Operation, Result, StoreHandle, errors};

use crate::asynchronous::{Completed, launch, rk_done, rk_op, rk_queue};
use crate::bucket::{acquire, rk_bucket};
use crate::entry::rk_entry;
use crate::guard::{Out, call, free, guard_or};
use crate::input;
use crate::store::wait;
use crate::types::{rk_bytes, rk_error, rk_status};

/// A watch or a subscription. Several threads may share it; each entry goes to one of them.
pub struct rk_feed {
    handle: FeedHandle,
    store: StoreHandle,
}

impl rk_feed {
    fn new(handle: FeedHandle, bucket: &rk_bucket) -> Self {
        Self {
            handle,
            store: bucket.store.clone(),
        }
    }
}

/// Takes the entry that a wait has ended with, and returns it with its status.
fn take(feed: &FeedHandle) -> Result<(rk_status, Option<rk_entry>)> {
    Ok(match feed.take()? {
        Some(notice) => (errors::OK, Some(rk_entry::notice(notice))),
        None if feed.is_closed() => (errors::END, None),
        None => (errors::NOT_FOUND, None),
    })
}

/// Watches a key. The feed gives its present value, and then its latest state after each change. It never goes
/// back to an older state, but may skip some. If the cluster is away for timeout_ms, a call fails, and the watch
/// continues; -1: 30 s.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_watch(
    b: *mut rk_bucket,
    key: rk_bytes,
    timeout_ms: i64,
    out: *mut *mut rk_feed,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    unsafe {
        let watch = || {
            let key = input::bytes(key, "the key")?;
            let timeout = input::duration("timeout_ms", timeout_ms)?;
            Ok(Operation::Watch {
                key: Some(key),
                prefix: None,
                timeout,
            })
        };
        acquire("watch", b, out, err, watch, rk_feed::new)
    }
}

/// Like rk_watch, for all keys with a prefix. There is no order between the keys.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_watch_prefix(
    b: *mut rk_bucket,
    prefix: rk_bytes,
    timeout_ms: i64,
    out: *mut *mut rk_feed,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    unsafe {
        let watch = || {
            let prefix = input::bytes(prefix, "the prefix")?;
            let timeout = input::duration("timeout_ms", timeout_ms)?;
            Ok(Operation::Watch {
                key: None,
                prefix: Some(prefix),
                timeout,
            })
        };
        acquire("watch", b, out, err, watch, rk_feed::new)
    }
}

/// Subscribes to a channel. The feed gives the messages that are published after this call: each at most once, in
/// the order of its publisher.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_subscribe(
    b: *mut rk_bucket,
    channel: rk_bytes,
    out: *mut *mut rk_feed,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    unsafe {
        let subscribe = || {
            Ok(Operation::Subscribe {
                channel: input::bytes(channel, "the channel")?,
            })
        };
        acquire("subscribe", b, out, err, subscribe, rk_feed::new)
    }
}

/// Waits for the next change or message; wait_ms -1: without a limit. rk_entry_key tells its key or channel. After
/// a delete or an expiry, the entry has no value. RK_NOT_FOUND: nothing came within wait_ms, or another thread took
/// it. RK_END: the feed was closed. In both cases *out is NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_feed_next(
    f: *mut rk_feed,
    wait_ms: i64,
    out: *mut *mut rk_entry,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    let out = unsafe { Out::clear(out) };
    let next = |feed: &rk_feed| {
        let out = out.required()?;
        let limit = input::duration("wait_ms", wait_ms)?;
        loop {
            wait(feed.handle.ready(limit))?;
            let (status, entry) = take(&feed.handle)?;
            if let Some(entry) = entry {
                out.lend(entry);
            }
            if status != errors::NOT_FOUND || limit.is_some() {
                return Ok(status);
            }
        }
    };
    // SAFETY: as above.
    unsafe { call(f, "the feed", err, next) }
}

/// Like rk_feed_next, but returns at once: see rk_get_async. A call that is canceled loses no entry.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_feed_next_async(
    f: *mut rk_feed,
    wait_ms: i64,
    q: *mut rk_queue,
    cb: rk_done,
    user: *mut c_void,
    op: *mut *mut rk_op,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    unsafe {
        launch(q, cb, user, op, || {
            let rk_feed { handle, store } = input::handle(f, "the feed")?;
            let ready = handle.ready(input::duration("wait_ms", wait_ms)?);
            let feed = handle.clone();
            Ok((store, ready, move |ready: Result<bool>| {
                Completed::with(ready.and_then(|_| take(&feed)))
            }))
        })
    }
}

/// Ends a feed, and the calls that wait for it in other threads. No effect if it was closed before.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_feed_close(f: *mut rk_feed) {
    // SAFETY: guaranteed by this function's caller.
    if let Some(feed) = unsafe { f.as_ref() } {
        guard_or((), || feed.handle.close());
    }
}

/// Closes and frees a feed.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_feed_free(f: *mut rk_feed) {
    // SAFETY: guaranteed by this function's caller.
    unsafe {
        rk_feed_close(f);
        free(f);
    }
}
