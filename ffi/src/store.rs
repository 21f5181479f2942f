//! Opens, closes and frees stores.

use std::ffi::c_char;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ringkeep_surface::sync::Mutex;
use ringkeep_surface::{
    ConnectOptions, Error, ErrorKind, Op, Queue, Result, StoreHandle, Variables, errors, fork,
    options,
};

use crate::guard::{Out, free, guard, guard_or};
use crate::input;
use crate::types::{rk_error, rk_status};

/// A store: a node or a client. Both have the same operations.
pub struct rk_store {
    pub(crate) handle: StoreHandle,
    // The queues that `rk_close` drains.
    pub(crate) queues: Mutex<Vec<Weak<Queue>>>,
    // Whether the store stays open when this handle is freed, as nodes of a test cluster do.
    outlives: bool,
    node_id: Option<Box<std::ffi::CStr>>,
    address: Option<Box<std::ffi::CStr>>,
}

/// Waits for an operation. A C caller can only limit the time, not interrupt the wait.
pub(crate) fn wait<T: Send + 'static>(op: Op<T>) -> Result<T> {
    op.wait(|| Ok(()))
}

impl rk_store {
    pub(crate) fn new(handle: StoreHandle) -> Self {
        let text = |text: Option<String>| {
            text.and_then(|text| std::ffi::CString::new(text).ok())
                .map(std::ffi::CString::into_boxed_c_str)
        };
        let node_id = text(handle.node_id());
        let address = text(handle.address());
        Self {
            handle,
            queues: Mutex::new(Vec::new()),
            outlives: false,
            node_id,
            address,
        }
    }

    /// Creates a handle that does not close the store when it is freed.
    pub(crate) fn shared(handle: StoreHandle) -> Self {
        Self {
            outlives: true,
            ..Self::new(handle)
        }
    }

    fn close(&self, timeout: Option<Duration>) -> Result<()> {
        let closed = wait(self.handle.close(timeout));
        if closed
            .as_ref()
            .is_err_and(|error| error.kind() == ErrorKind::Forked)
        {
            return closed;
        }
        // All operations have completed. Run the waiting callbacks here; none runs after this function
        // returns.
        let queues: Vec<Arc<Queue>> = self
            .queues
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .collect();
        for queue in queues {
            queue.drain(usize::MAX);
            queue.wait_for_drains();
        }
        self.handle.end_delivery();
        closed
    }

    /// Registers a completion queue, so that `close` drains it.
    pub(crate) fn adopt(&self, queue: &Arc<Queue>) {
        let mut queues = self.queues.lock();
        queues.retain(|known| known.strong_count() > 0);
        queues.push(Arc::downgrade(queue));
    }
}

/// Installs a fork hook. It closes inherited sockets in child processes. Also, operations need not ask the
/// system for the process id.
pub(crate) fn install_hooks() {
    static WATCH: std::sync::Once = std::sync::Once::new();
    WATCH.call_once(fork::watch);
}

/// Opens a node. path NULL: all data stays in memory. options: NULL, or percent-encoded key=value pairs
/// joined by '&', with the names of the settings file. Examples: "create=1&listen=127.0.0.1:7400",
/// "listen=...&seeds=a:7400,b:7400&location=aws/eu-1/a".
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_open(
    path: *const c_char,
    options: *const c_char,
    out: *mut *mut rk_store,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    let out = unsafe { Out::clear(out) };
    let body = || {
        let out = out.required()?;
        install_hooks();
        // SAFETY: as above.
        let path = unsafe { input::text(path, "path")? };
        // SAFETY: as above.
        let pairs = unsafe { input::text(options, "options")? };
        let settings = options::settings_from_pairs(path, pairs.unwrap_or_default());
        let handle = wait(StoreHandle::open(
            settings.map_err(|error| error.during("open"))?,
        ))?;
        out.give(rk_store::new(handle));
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { guard(err, body) }
}

/// Connects a client. uri: addresses of nodes, and options, as in
/// "ringkeep://a:7400,b:7400?cluster_name=shop&timeout=2s". docs/API.md lists them. NULL: a node on this machine.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_connect(
    uri: *const c_char,
    out: *mut *mut rk_store,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    let out = unsafe { Out::clear(out) };
    let body = || {
        let out = out.required()?;
        install_hooks();
        // SAFETY: as above.
        let uri = unsafe { input::text(uri, "uri")? };
        let uris: Vec<String> = uri.map(str::to_owned).into_iter().collect();
        let handle = wait(StoreHandle::connect(&uris, ConnectOptions::default()))?;
        out.give(rk_store::new(handle));
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { guard(err, body) }
}

/// Opens the node or client that the variables RINGKEEP_* describe: see docs/API.md. path as for rk_open.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_from_env(
    path: *const c_char,
    out: *mut *mut rk_store,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    let out = unsafe { Out::clear(out) };
    let body = || {
        let out = out.required()?;
        install_hooks();
        // SAFETY: as above.
        let path = unsafe { input::text(path, "path")? };
        out.give(rk_store::new(wait(StoreHandle::from_env(
            path,
            &Variables::new(std::env::vars_os()),
        ))?));
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { guard(err, body) }
}

/// Waits until the store can serve operations: a new node must join its cluster. timeout_ms -1: one minute.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_ready(
    s: *mut rk_store,
    timeout_ms: i64,
    err: *mut rk_error,
) -> rk_status {
    let body = || {
        // SAFETY: the caller passes NULL or valid pointers.
        let store = unsafe { input::handle(s, "the store")? };
        wait(store.handle.ready(limit(timeout_ms)?))?;
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { guard(err, body) }
}

/// Closes a store. Running operations may finish within timeout_ms (-1: the configured default); the others
/// fail. Then this thread runs the callbacks that wait in its queues. None runs after it returns. Idempotent.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_close(
    s: *mut rk_store,
    timeout_ms: i64,
    err: *mut rk_error,
) -> rk_status {
    let body = || {
        // SAFETY: the caller passes NULL or valid pointers.
        let store = unsafe { input::handle(s, "the store")? };
        store.close(limit(timeout_ms)?)?;
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { guard(err, body) }
}

/// Frees a store, and closes it first if necessary. A node of a test cluster stays open.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_store_free(s: *mut rk_store) {
    // SAFETY: guaranteed by this function's caller.
    if let Some(store) = unsafe { s.as_ref() }.filter(|store| !store.outlives) {
        guard_or((), || {
            // The caller has given up the errors of the close. In a forked child there is nothing to close.
            let _ignored = store.close(None);
        });
    }
    // SAFETY: guaranteed by this function's caller.
    unsafe { free(s) }
}

/// The stable id of a node; NULL for a client. Borrowed until the store is freed.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_node_id(s: *const rk_store) -> *const c_char {
    // SAFETY: guaranteed by this function's caller.
    let id = unsafe { s.as_ref() }.and_then(|store| store.node_id.as_ref());
    id.map_or(std::ptr::null(), |id| id.as_ptr())
}

/// The "host:port" of a node; NULL for a client or a node without a port. Borrowed until the store is freed.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_address(s: *const rk_store) -> *const c_char {
    // SAFETY: guaranteed by this function's caller.
    let address = unsafe { s.as_ref() }.and_then(|store| store.address.as_ref());
    address.map_or(std::ptr::null(), |address| address.as_ptr())
}

/// Converts a time limit; -1 means the default. 0 is valid, for closing at once.
pub(crate) fn limit(timeout_ms: i64) -> Result<Option<Duration>> {
    match timeout_ms {
        -1 => Ok(None),
        0.. => Ok(Some(Duration::from_millis(timeout_ms.unsigned_abs()))),
        _ => Err(Error::invalid(format!(
            "timeout_ms={timeout_ms} is negative; -1 takes the default"
        ))),
    }
}
