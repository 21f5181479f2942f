//! Stores, behind `node/lib/store.js`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use napi::bindgen_prelude::External;
use napi_derive::napi;
use ringkeep_surface::{BucketHandle, Error, StoreHandle, Variables};

use crate::arguments;
use crate::bucket::Bucket;
use crate::event_loop::ThreadState;
use crate::guard::guard;

/// A node or a client.
#[napi]
pub struct Store {
    thread: Rc<ThreadState>,
    store: StoreHandle,
    opened: RefCell<Option<BucketHandle>>,
}

impl Store {
    pub(crate) fn new(thread: Rc<ThreadState>, store: StoreHandle) -> Self {
        Self {
            thread,
            store,
            opened: RefCell::default(),
        }
    }
}

#[napi]
impl Store {
    /// Whether the store is a client.
    #[napi(getter)]
    pub fn is_client(&self) -> bool {
        self.store.is_client()
    }

    /// Whether the store is a node that saves its data when it closes.
    #[napi(getter)]
    pub fn saves_at_close(&self) -> bool {
        self.store.saves_at_close()
    }

    /// The node's stable id.
    #[napi(getter)]
    pub fn node_id(&self) -> Option<String> {
        self.store.node_id()
    }

    /// The node's listen address.
    #[napi(getter)]
    pub fn address(&self) -> Option<String> {
        self.store.address()
    }

    /// Opens a bucket, by default the default one. Fetch it with `takeBucket`. With `resolves`, the caller
    /// resolves siblings itself, and operations fail if the bucket is strong.
    #[napi]
    pub fn open_bucket(&self, name: Option<String>, resolves: Option<bool>) -> i64 {
        let opened = guard(|| {
            let bucket = self.store.bucket(name.as_deref())?;
            if resolves == Some(true) {
                bucket.with_siblings()
            } else {
                Ok(bucket)
            }
        });
        match opened {
            Ok(bucket) => {
                self.opened.replace(Some(bucket));
                self.thread.reply(0, Ok(()))
            }
            Err(error) => self.thread.reply::<()>(0, Err(error)),
        }
    }

    /// Returns the bucket that was opened last.
    #[napi]
    pub fn take_bucket(&self) -> Option<External<Bucket>> {
        let bucket = self.opened.take()?;
        Some(External::new(Bucket::new(Rc::clone(&self.thread), bucket)))
    }

    /// Waits until the store can serve operations.
    #[napi]
    pub fn ready(&self, id: u32, timeout_ms: Option<f64>) -> i64 {
        self.thread
            .start(id, || Ok(self.store.ready(arguments::timeout(timeout_ms)?)))
    }

    /// Closes the store.
    #[napi]
    pub fn close(&self, id: u32, timeout_ms: Option<f64>) -> i64 {
        // At most a day, like every other timeout.
        let timeout =
            timeout_ms.map(|ms| Duration::from_secs_f64((ms / 1_000.0).clamp(0.0, 86_400.0)));
        self.thread
            .start_elsewhere(id, || Ok(self.store.close(timeout)))
    }

    /// Runs an admin command: JSON in, JSON out.
    #[napi]
    pub fn admin(&self, id: u32, command: String, json: String) -> i64 {
        let operation = || Ok(self.store.admin(&command, &json));
        if command == "events" {
            // Events come from memory. Polling here fixes the start of an event stream before this returns.
            return self.thread.start(id, operation);
        }
        self.thread.start_elsewhere(id, operation)
    }

    /// Starts a task. Fetch it with `takeTask`.
    #[napi]
    pub fn start_task(&self, id: u32, command: String, json: String) -> i64 {
        self.thread
            .start_elsewhere(id, || Ok(self.store.start_task(&command, &json)))
    }

    /// Metrics by name, as JSON.
    #[napi]
    pub fn metrics(&self) -> i64 {
        let metrics = guard(|| {
            let metrics = self.store.metrics()?;
            serde_json::to_string(&metrics).map_err(|error| Error::invalid(error.to_string()))
        });
        self.thread.reply(0, metrics)
    }
}

/// Closes all nodes of the process that save their data, and blocks until they have closed. Returns whether all with an
/// archive have succeeded.
#[napi]
pub(crate) fn close_saving() -> bool {
    ringkeep_surface::exit::close_saving()
}

/// Lets a failed close change the exit code, whatever the listeners for `exit` do.
#[napi]
pub(crate) fn fail_exit_unless_saved() {
    ringkeep_surface::exit::fail_exit_unless_saved();
}

/// Lets SIGTERM close those nodes, unless the main thread handles it.
#[napi]
pub(crate) fn close_at_sigterm() -> napi::Result<()> {
    ringkeep_surface::exit::close_at_sigterm()
        .map_err(|error| napi::Error::from_reason(error.to_string()))
}

/// Notes that the process ends because of a signal.
#[napi]
pub(crate) fn begin_termination() {
    ringkeep_surface::exit::begin_termination();
}

/// Whether `fromEnv` would open such a node.
#[napi]
pub(crate) fn would_save_at_close(
    path: Option<String>,
    variables: BTreeMap<String, String>,
) -> bool {
    StoreHandle::would_save_at_close(path.as_deref(), &Variables::new(variables))
}
