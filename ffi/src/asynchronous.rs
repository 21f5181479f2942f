//! Asynchronous operations, which complete through a queue or on a thread of the library.

use std::ffi::{c_int, c_void};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ringkeep_surface::sync::Mutex;
use ringkeep_surface::{
    Entry, Error, ErrorKind, Op, Operation, Queue, Reply, Result, StoreHandle, Ticket, Wake, errors,
};

use crate::bucket::{get_operation, hand_over, rk_bucket, shown};
use crate::entry::{rk_entry, rk_receipt};
use crate::guard::{Out, error_struct, free, guard, guard_or, renamed};
use crate::input;
use crate::store::rk_store;
use crate::types::{User, rk_bytes, rk_error, rk_opts, rk_status};

/// A running operation.
pub struct rk_op(Arc<Started>);

/// Links a handle to its operation. The caller gets the handle before the operation starts, because the
/// callback may run and free it before the starting call returns.
#[derive(Default)]
struct Started(Mutex<Cancellation>);

#[derive(Default)]
struct Cancellation {
    ticket: Option<Ticket>,
    is_requested: bool,
}

impl Started {
    fn cancel(&self) {
        let mut cancellation = self.0.lock();
        cancellation.is_requested = true;
        if let Some(ticket) = &cancellation.ticket {
            ticket.cancel();
        }
    }

    fn begun(&self, ticket: Ticket) {
        let mut cancellation = self.0.lock();
        if cancellation.is_requested {
            ticket.cancel();
        }
        cancellation.ticket = Some(ticket);
    }
}

/// A completion queue: finished operations wait here until a thread drains it.
pub struct rk_queue {
    queue: Arc<Queue>,
    store: StoreHandle,
    is_being_freed: AtomicBool,
}

/// Completion callback. It runs exactly once, even if the operation is canceled: on the thread that drains
/// the queue, or with queue NULL on a thread of the library, one at a time. entry or receipt is NULL unless
/// the operation returns one. err is NULL unless it failed. With RK_CONDITION_FAILED, entry is the key's
/// present entry. All pointers are borrowed until the callback returns. A callback may call every function
/// except rk_close and rk_store_free of its own store. For rk_queue_free, see there.
pub type rk_done = Option<
    unsafe extern "C" fn(
        user: *mut c_void,
        s: rk_status,
        entry: *const rk_entry,
        receipt: *const rk_receipt,
        err: *const rk_error,
    ),
>;

/// Opens a completion queue for operations of this store.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_queue_open(
    s: *mut rk_store,
    out: *mut *mut rk_queue,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    let out = unsafe { Out::clear(out) };
    let body = || {
        let out = out.required()?;
        // SAFETY: as above.
        let store = unsafe { input::handle(s, "the store")? };
        store.handle.check()?;
        let queue = Queue::new(Wake::EventFd)?;
        store.adopt(&queue);
        out.give(rk_queue {
            queue,
            store: store.handle.clone(),
            is_being_freed: AtomicBool::new(false),
        });
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { guard(err, body) }
}

/// The file descriptor to poll: readable while completions wait. Do not read from it. -1 if q is NULL.
/// On Windows, it is a SOCKET.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_queue_fd(q: *const rk_queue) -> c_int {
    // SAFETY: guaranteed by this function's caller.
    unsafe { q.as_ref() }
        .and_then(|queue| queue.queue.fd())
        .unwrap_or(-1)
}

/// Runs at most max callbacks on this thread and returns how many it ran. Never blocks.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_queue_drain(q: *mut rk_queue, max: usize) -> usize {
    // SAFETY: guaranteed by this function's caller.
    let queue = unsafe { q.as_ref() }.map(|queue| Arc::clone(&queue.queue));
    // Hold an own reference, because a callback may free the queue.
    guard_or(0, || queue.map_or(0, |queue| queue.drain(max)))
}

/// Frees a queue: cancels its pending operations and runs their callbacks on this thread. If one of them starts
/// an operation on this queue, it gets RK_CLOSED. Waits for the queue's callbacks on other threads, so these
/// must not wait for the caller: for its mutex, or to free a queue or close a store whose callback it is in.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_queue_free(q: *mut rk_queue) {
    // SAFETY: guaranteed by this function's caller.
    if let Some(queue) = unsafe { q.as_ref() } {
        guard_or((), || {
            queue.is_being_freed.store(true, Ordering::Release);
            // A callback on another thread may still be starting an operation.
            queue.queue.wait_for_drains();
            queue.queue.cancel_and_drain();
            // Meanwhile, `rk_close` may have taken a callback, which can still use the handle.
            queue.queue.wait_for_drains();
            queue.queue.close();
        });
    }
    // SAFETY: guaranteed by this function's caller.
    unsafe { free(q) }
}

/// Like rk_get, but returns at once. If the status is not RK_OK, nothing was started and the callback does
/// not run. An invalid key or option is reported to the callback. op may be NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_get_async(
    b: *mut rk_bucket,
    key: rk_bytes,
    o: *const rk_opts,
    q: *mut rk_queue,
    cb: rk_done,
    user: *mut c_void,
    op: *mut *mut rk_op,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    unsafe {
        start(
            b,
            q,
            cb,
            user,
            op,
            || get_operation(key, o, true),
            Completed::got,
        )
    }
}

/// Requests cancellation. The callback still runs, with RK_CANCELED or the result.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_op_cancel(op: *mut rk_op) {
    // SAFETY: guaranteed by this function's caller.
    let op = unsafe { op.as_ref() };
    guard_or((), || {
        if let Some(op) = op {
            op.0.cancel();
        }
    });
}

/// Frees the handle of an operation. The operation continues.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_op_free(op: *mut rk_op) {
    // SAFETY: guaranteed by this function's caller.
    unsafe { free(op) }
}

/// The arguments of a callback.
pub(crate) struct Completed {
    status: rk_status,
    entry: Option<rk_entry>,
    receipt: Option<rk_receipt>,
    error: Option<Box<rk_error>>,
}

impl Completed {
    fn got(reply: Result<Reply>) -> Self {
        let entry: Result<Entry> = reply.and_then(Reply::try_into);
        match entry.map_err(renamed("get")) {
            Ok(entry) => Self::with(shown(&entry)),
            Err(error) => Self::failed(&error),
        }
    }

    pub(crate) fn with(outcome: Result<(rk_status, Option<rk_entry>)>) -> Self {
        match outcome {
            Ok((status, entry)) => Self {
                status,
                entry,
                receipt: None,
                error: None,
            },
            Err(error) => Self::failed(&error),
        }
    }

    pub(crate) fn of(reply: Result<Reply>) -> Self {
        let done = Self {
            status: errors::OK,
            entry: None,
            receipt: None,
            error: None,
        };
        match reply {
            Ok(Reply::Nothing(())) => done,
            Ok(Reply::Receipt(receipt)) => Self {
                receipt: Some(rk_receipt::new(&receipt)),
                ..done
            },
            Ok(reply) => match rk_entry::from_reply(reply) {
                Ok(entry) => Self {
                    entry: Some(entry),
                    ..done
                },
                Err(error) => Self::failed(&error),
            },
            Err(error) => Self::failed(&error),
        }
    }

    fn failed(error: &Error) -> Self {
        let status = errors::status(error.kind());
        Self {
            status,
            entry: rk_entry::found(error),
            receipt: None,
            error: Some(error_struct(error)),
        }
    }

    /// Calls the caller's callback.
    fn call_back(&self, cb: rk_done, user: &User) {
        fn lent<T>(part: Option<&T>) -> *const T {
            part.map_or(std::ptr::null(), std::ptr::from_ref)
        }
        if let Some(cb) = cb {
            // SAFETY: the caller's function with its own pointer. The other arguments live until it returns.
            unsafe {
                cb(
                    user.get(),
                    self.status,
                    lent(self.entry.as_ref()),
                    lent(self.receipt.as_ref()),
                    lent(self.error.as_deref()),
                );
            }
        }
    }
}

impl rk_bucket {
    /// Prepares an asynchronous operation. Invalid arguments are reported to its callback.
    fn prepare(&self, operation: Result<Operation>) -> Op<Reply> {
        match operation {
            Ok(operation) => self.handle.run(operation),
            Err(error) => self.handle.refused(error),
        }
    }
}

/// Starts an operation of a bucket.
///
/// # Safety
/// Pointers are NULL or valid, as the header requires.
pub(crate) unsafe fn start(
    b: *mut rk_bucket,
    q: *mut rk_queue,
    cb: rk_done,
    user: *mut c_void,
    op: *mut *mut rk_op,
    operation: impl FnOnce() -> Result<Operation>,
    completed: fn(Result<Reply>) -> Completed,
) -> rk_status {
    // SAFETY: guaranteed by this function's caller.
    unsafe {
        launch(q, cb, user, op, || {
            let bucket = input::handle(b, "the bucket")?;
            Ok((&bucket.store, bucket.prepare(operation()), completed))
        })
    }
}

/// Starts an operation whose result is a handle. Writes `object` of it to `out` before the callback runs.
///
/// # Safety
/// Pointers are NULL or valid, as the header requires.
pub(crate) unsafe fn acquire_async<
    H: TryFrom<Reply, Error = Error> + 'static,
    T: Send + 'static,
>(
    b: *mut rk_bucket,
    (out, object): (*mut *mut T, fn(H) -> T),
    q: *mut rk_queue,
    cb: rk_done,
    user: *mut c_void,
    op: *mut *mut rk_op,
    operation: impl FnOnce() -> Result<Operation>,
) -> rk_status {
    // SAFETY: guaranteed by this function's caller.
    unsafe {
        let out = Out::clear(out);
        launch(q, cb, user, op, || {
            let bucket = input::handle(b, "the bucket")?;
            let out = out.required()?;
            let completed = move |reply: Result<Reply>| {
                Completed::with(reply.and_then(|reply| Ok((hand_over(reply, out, object)?, None))))
            };
            Ok((&bucket.store, bucket.prepare(operation()), completed))
        })
    }
}

/// Starts any operation. `prepare` returns its store, the operation, and the conversion of its result.
///
/// # Safety
/// Pointers are NULL or valid, as the header requires.
pub(crate) unsafe fn launch<
    'a,
    T: Send + 'static,
    C: FnOnce(Result<T>) -> Completed + Send + 'static,
>(
    q: *mut rk_queue,
    cb: rk_done,
    user: *mut c_void,
    op: *mut *mut rk_op,
    prepare: impl FnOnce() -> Result<(&'a StoreHandle, Op<T>, C)>,
) -> rk_status {
    // SAFETY: guaranteed by this function's caller.
    let out = unsafe { Out::clear(op) };
    let body = || {
        if cb.is_none() {
            return Err(Error::invalid(
                "cb is NULL: pass a function that receives the result",
            ));
        }
        let (store, operation, completed) = prepare()?;
        // SAFETY: guaranteed by this function's caller.
        let queue = match unsafe { q.as_ref() } {
            Some(queue) if !queue.store.is(store) => {
                return Err(Error::invalid(
                    "the queue belongs to another store: open one for the store of this bucket",
                ));
            }
            Some(queue) if queue.is_being_freed.load(Ordering::Acquire) => {
                return Err(Error::new(ErrorKind::Closed, "the queue is being freed"));
            }
            Some(queue) => {
                store.check()?;
                Arc::clone(&queue.queue)
            }
            None => store.delivery()?,
        };
        let user = User::new(user);
        let started = Arc::new(Started::default());
        out.lend(rk_op(Arc::clone(&started)));
        match operation
            .try_start_queued(&queue, move |result| completed(result).call_back(cb, &user))
        {
            Ok(ticket) => started.begun(ticket),
            Err(error) => {
                // SAFETY: no callback runs, so the caller has not seen the handle.
                unsafe { out.take_back() };
                return Err(error);
            }
        }
        Ok(errors::OK)
    };
    // SAFETY: NULL is a valid error struct.
    unsafe { guard(std::ptr::null_mut(), body) }
}
