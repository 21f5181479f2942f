//! Stores: nodes and clients.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ffi::OsString;

use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use ringkeep_surface::sync::Mutex;
use ringkeep_surface::{Op, StoreHandle, Variables, options};

use crate::Object;
use crate::bucket::Bucket;
use crate::call::{Caller, block, or_raise, plain};
use crate::errors::invalid;
use crate::exit::Registered;
use crate::task::Task;
use crate::view::View;

/// A node or a client. It is also its default bucket.
#[pyclass(frozen, extends = Bucket, subclass, module = "ringkeep")]
pub(crate) struct Store {
    handle: StoreHandle,
    caller: Caller,
    // None after `close`.
    registered: Mutex<Option<Registered>>,
}

/// A cluster member that runs in this process.
#[pyclass(frozen, extends = Store, module = "ringkeep")]
pub(crate) struct Node;

/// A client of a cluster. It stores no data.
#[pyclass(frozen, extends = Store, module = "ringkeep")]
pub(crate) struct Client;

impl Store {
    /// Creates a `Node` or a `Client`.
    pub(crate) fn object(
        py: Python<'_>,
        handle: StoreHandle,
        caller: Caller,
    ) -> PyResult<Py<PyAny>> {
        let bucket = Bucket {
            handle: or_raise(py, handle.bucket(None))?,
            view: View::BYTES,
            caller: caller.clone(),
        };
        let is_client = handle.is_client();
        let registered = Mutex::new(Some(Registered::new(&handle)));
        let store = PyClassInitializer::from(bucket).add_subclass(Self {
            handle,
            caller,
            registered,
        });
        Ok(if is_client {
            Py::new(py, store.add_subclass(Client))?.into_any()
        } else {
            Py::new(py, store.add_subclass(Node))?.into_any()
        })
    }
}

/// Returns a store that this process can use. A forked child attaches or connects again at its first call.
pub(crate) fn own<'a>(py: Python<'_>, store: &'a StoreHandle) -> PyResult<Cow<'a, StoreHandle>> {
    if !store.is_inherited() {
        return Ok(Cow::Borrowed(store));
    }
    if let Some(heir) = store.heir() {
        return Ok(Cow::Borrowed(heir));
    }
    let heir = or_raise(py, block(py, store.reopen())?)?;
    // It stays registered until the process ends.
    std::mem::forget(Registered::new(&heir));
    Ok(Cow::Owned(heir))
}

#[pymethods]
impl Store {
    /// Administration of the cluster that the store belongs to.
    #[getter]
    fn cluster<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        static ADMIN: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
        ADMIN
            .import(slf.py(), "ringkeep._admin", "ClusterAdmin")?
            .call1((slf,))
    }

    /// Returns a bucket by name. Operations fail if it does not exist.
    ///
    /// `codec` converts values: `json` to and from JSON, `utf8` to and from `str`. For your own type, pass
    /// `(encode, decode)`, or an object with these methods. All operations use it, also
    /// `update`, `transaction`, `resolve` and the values in errors. Keys are not converted, so scans return them
    /// as `bytes`.
    ///
    /// `resolve` selects a value from several live siblings, so they also fail if the bucket is strong.
    #[pyo3(
        signature = (name, *, codec=None, resolve=None),
        text_signature = "($self, name, *, codec='bytes', resolve=None)"
    )]
    fn bucket(
        &self,
        name: &Object<'_>,
        codec: Option<&Object<'_>>,
        resolve: Option<Object<'_>>,
    ) -> PyResult<Bucket> {
        let py = name.py();
        let name = name
            .extract::<String>()
            .map_err(|_| invalid(py, "the name of a bucket must be a str"))?;
        let mut handle = or_raise(py, own(py, &self.handle)?.bucket(Some(&name)))?;
        let view = View::new(codec, resolve)?;
        if view.resolve.is_some() {
            handle = or_raise(py, handle.with_siblings())?;
        }
        Ok(Bucket {
            handle,
            view,
            caller: self.caller.clone(),
        })
    }

    /// Metrics: counters and gauges by name.
    fn metrics(&self, py: Python<'_>) -> PyResult<BTreeMap<String, f64>> {
        or_raise(py, own(py, &self.handle)?.metrics())
    }

    /// Waits until the store can serve operations, at most `timeout` seconds, by default a minute.
    ///
    /// A node must have joined a cluster and reach enough of its members. Otherwise this raises Timeout, with the
    /// reason.
    #[pyo3(signature = (timeout=None))]
    fn ready(&self, py: Python<'_>, timeout: Option<&Object<'_>>) -> PyResult<Py<PyAny>> {
        self.caller.run_plain(
            py,
            own(py, &self.handle)?.ready(crate::options::timeout(timeout)?),
        )
    }

    /// Waits for running jobs and operations, up to the timeout, and closes the store. Idempotent. None uses the
    /// configured timeout.
    #[pyo3(signature = (timeout=None))]
    fn close(&self, py: Python<'_>, timeout: Option<&Object<'_>>) -> PyResult<Py<PyAny>> {
        let timeout = crate::options::time("timeout", timeout)?;
        if self.handle.is_inherited() {
            self.handle.mark_closed();
            let Some(heir) = self.handle.heir() else {
                return Ok(py.None());
            };
            return self.caller.run_elsewhere(py, heir.close(timeout), plain);
        }
        if let Caller::EventLoop(_) = self.caller {
            // `ringkeep.aio` calls `_release` after it has awaited this.
            return self
                .caller
                .run_elsewhere(py, self.handle.close(timeout), plain);
        }
        if !self.handle.has_ended() {
            self.caller
                .run_elsewhere(py, self.handle.close(timeout), plain)?;
        }
        self._release(py);
        Ok(py.None())
    }

    /// Removes a closed store from the list for the exit, and from its event loops.
    fn _release(&self, py: Python<'_>) {
        if self.handle.has_ended() {
            let registered = self.registered.lock().take();
            drop(registered);
            if let Caller::EventLoop(loops) = &self.caller {
                loops.detach(py, false);
            }
        }
    }

    #[pyo3(signature = (command, arguments, /))]
    fn _admin(&self, py: Python<'_>, command: &str, arguments: &str) -> PyResult<Py<PyAny>> {
        self.caller
            .run_plain(py, own(py, &self.handle)?.admin(command, arguments))
    }

    #[pyo3(signature = (command, arguments, /))]
    fn _start_task(&self, py: Python<'_>, command: &str, arguments: &str) -> PyResult<Py<PyAny>> {
        let caller = self.caller.clone();
        self.caller.run(
            py,
            own(py, &self.handle)?.start_task(command, arguments),
            |py: Python<'_>, handle| {
                Task {
                    handle: or_raise(py, handle)?,
                    caller,
                }
                .into_py_any(py)
            },
        )
    }

    fn __enter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    #[pyo3(signature = (kind, error, trace, /))]
    fn __exit__(
        &self,
        py: Python<'_>,
        kind: &Object<'_>,
        error: &Object<'_>,
        trace: &Object<'_>,
    ) -> PyResult<()> {
        let _unused = (kind, error, trace);
        self.close(py, None).map(drop)
    }
}

#[pymethods]
impl Node {
    /// The node's stable id.
    #[getter]
    fn id(slf: &Bound<'_, Self>) -> PyResult<Option<String>> {
        Ok(own(slf.py(), &slf.as_super().get().handle)?.node_id())
    }

    /// The node's listen address; None if it has no port.
    #[getter]
    fn address(slf: &Bound<'_, Self>) -> PyResult<Option<String>> {
        Ok(own(slf.py(), &slf.as_super().get().handle)?.address())
    }
}

/// Opens a node.
#[pyfunction]
#[pyo3(signature = (path, settings, /, *, is_async=false))]
pub(crate) fn open_node(
    py: Python<'_>,
    path: Option<&str>,
    settings: &str,
    is_async: bool,
) -> PyResult<Py<PyAny>> {
    let settings = or_raise(py, options::settings_from_json(path, settings))?;
    if settings.saves_at_close() {
        prepare_replica(py)?;
    }
    open(py, StoreHandle::open(settings), is_async)
}

/// Connects a client.
#[pyfunction]
#[pyo3(signature = (uris, options, /, *, is_async=false))]
#[expect(
    clippy::needless_pass_by_value,
    reason = "arguments from Python are owned"
)]
pub(crate) fn connect_client(
    py: Python<'_>,
    uris: Vec<String>,
    options: &str,
    is_async: bool,
) -> PyResult<Py<PyAny>> {
    open(
        py,
        StoreHandle::connect(&uris, or_raise(py, options::connect_from_json(options))?),
        is_async,
    )
}

/// Opens the node or the client that the variables describe.
#[pyfunction]
#[pyo3(signature = (path, variables, /, *, is_async=false))]
pub(crate) fn open_from_env(
    py: Python<'_>,
    path: Option<&str>,
    variables: Vec<(OsString, OsString)>,
    is_async: bool,
) -> PyResult<Py<PyAny>> {
    let variables = Variables::new(variables);
    if StoreHandle::would_save_at_close(path, &variables) {
        prepare_replica(py)?;
    }
    open(py, StoreHandle::from_env(path, &variables), is_async)
}

/// Lets the process hand over at SIGTERM, and log its losses.
fn prepare_replica(py: Python<'_>) -> PyResult<()> {
    py.import("ringkeep._replica")?
        .call_method0("prepare")
        .map(drop)
}

/// Opens a store. With asyncio, the queue that completes this operation becomes the store's own.
fn open(py: Python<'_>, op: Op<StoreHandle>, is_async: bool) -> PyResult<Py<PyAny>> {
    let caller = Caller::new(is_async);
    caller
        .clone()
        .run_elsewhere(py, op, |py: Python<'_>, handle| {
            let handle = or_raise(py, handle)?;
            if handle.saves_at_close() {
                py.import("ringkeep._replica")?.call_method0("note_open")?;
            }
            Store::object(py, handle, caller)
        })
}
