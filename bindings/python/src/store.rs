//! Stores (nodes and clients) for the sync and the asyncio API.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::Arc;

use parking_lot::Mutex;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use ringkeep_surface::{JobHandle, Op, StoreHandle, Variables, options};

use crate::async_bucket::AsyncBucket;
use crate::bucket::Bucket;
use crate::buffers::Codec;
use crate::call::{Call, to_none, wait, wait_away};
use crate::errors::{invalid, raise};
use crate::exit::Registered;
use crate::job::{AsyncJob, Job};
use crate::keyspace::{Keyspace, typed};
use crate::loops::Loops;
use crate::options::close_timeout;

type Object<'py> = Bound<'py, PyAny>;

/// A node or a client. It is also its default bucket.
#[pyclass(frozen, extends = Bucket, subclass, module = "ringkeep")]
pub(crate) struct Store {
    handle: StoreHandle,
    // None after `close`.
    registered: Mutex<Option<Registered>>,
}

/// A cluster member that runs in this process.
#[pyclass(frozen, extends = Store, module = "ringkeep")]
pub(crate) struct Node;

/// A client of a cluster. It stores no data.
#[pyclass(frozen, extends = Store, module = "ringkeep")]
pub(crate) struct Client;

fn default_keyspace(py: Python<'_>, handle: &StoreHandle) -> PyResult<Keyspace> {
    let bucket = handle.bucket(None).map_err(|error| raise(py, &error))?;
    Ok(Keyspace::new(bucket, Codec::Bytes, None))
}

fn base(py: Python<'_>, handle: StoreHandle) -> PyResult<PyClassInitializer<Store>> {
    let bucket = Bucket(default_keyspace(py, &handle)?);
    let registered = Mutex::new(Some(Registered::new(&handle)));
    Ok(PyClassInitializer::from(bucket).add_subclass(Store { handle, registered }))
}

impl Node {
    pub(crate) fn object(py: Python<'_>, handle: StoreHandle) -> PyResult<Py<Self>> {
        Py::new(py, base(py, handle)?.add_subclass(Self))
    }
}

impl Client {
    pub(crate) fn object(py: Python<'_>, handle: StoreHandle) -> PyResult<Py<Self>> {
        Py::new(py, base(py, handle)?.add_subclass(Self))
    }
}

#[pymethods]
impl Store {
    /// Administration of the cluster that the store belongs to.
    #[getter]
    fn cluster<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        static ADMIN: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
        ADMIN.import(slf.py(), "ringkeep._admin", "ClusterAdmin")?.call1((slf,))
    }

    /// Returns a bucket by name. Operations fail if it does not exist.
    ///
    /// `codec` converts values: `json` to and from JSON, `utf8` to and from `str`. All operations use it, also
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
        Ok(Bucket(named(&self.handle, name, codec, resolve)?))
    }

    /// Metrics: counters and gauges by name.
    fn metrics(&self, py: Python<'_>) -> PyResult<BTreeMap<String, f64>> {
        self.handle.metrics().map_err(|error| raise(py, &error))
    }

    /// Waits until the store can serve operations, at most `timeout` seconds, by default a minute.
    ///
    /// A node must have joined a cluster and reach enough of its members. Otherwise this raises Timeout, with the
    /// reason.
    #[pyo3(signature = (timeout=None), name = "ready")]
    fn ready_within(&self, py: Python<'_>, timeout: Option<&Object<'_>>) -> PyResult<()> {
        wait(py, self.handle.ready(crate::options::timeout(timeout)?))
    }

    /// Waits for running operations, up to the timeout, and closes the store. Idempotent. None uses the
    /// configured timeout.
    #[pyo3(signature = (timeout=None))]
    fn close(&self, py: Python<'_>, timeout: Option<&Object<'_>>) -> PyResult<()> {
        let timeout = close_timeout(timeout)?;
        if !self.handle.has_ended() {
            wait_away(py, self.handle.close(timeout))?;
        }
        let registered = self.registered.lock().take();
        drop(registered);
        Ok(())
    }

    #[pyo3(signature = (command, arguments, /))]
    fn _admin(&self, py: Python<'_>, command: &str, arguments: &str) -> PyResult<String> {
        wait(py, self.handle.admin(command, arguments))
    }

    #[pyo3(signature = (command, arguments, /))]
    fn _start_job(&self, py: Python<'_>, command: &str, arguments: &str) -> PyResult<Job> {
        wait(py, self.handle.start_job(command, arguments)).map(Job)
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
        self.close(py, None)
    }
}

#[pymethods]
impl Node {
    /// The node's stable id.
    #[getter]
    fn id(slf: &Bound<'_, Self>) -> Option<String> {
        slf.as_super().get().handle.node_id()
    }

    /// The node's listen address; None if it has no port.
    #[getter]
    fn address(slf: &Bound<'_, Self>) -> Option<String> {
        slf.as_super().get().handle.address()
    }
}

/// The native part of `ringkeep.aio.Store`.
#[pyclass(frozen, extends = AsyncBucket, module = "ringkeep._ringkeep")]
pub(crate) struct AsyncStore {
    handle: StoreHandle,
    loops: Arc<Loops>,
    registered: Mutex<Option<Registered>>,
}

impl AsyncStore {
    fn object(py: Python<'_>, handle: StoreHandle, loops: Arc<Loops>) -> PyResult<Py<PyAny>> {
        let bucket = AsyncBucket { keyspace: default_keyspace(py, &handle)?, loops: Arc::clone(&loops) };
        let registered = Mutex::new(Some(Registered::new(&handle)));
        let store = PyClassInitializer::from(bucket).add_subclass(Self { handle, loops, registered });
        Ok(Py::new(py, store)?.into_any())
    }
}

#[pymethods]
impl AsyncStore {
    #[getter]
    fn is_client(&self) -> bool {
        self.handle.is_client()
    }

    #[getter]
    fn id(&self) -> Option<String> {
        self.handle.node_id()
    }

    #[getter]
    fn address(&self) -> Option<String> {
        self.handle.address()
    }

    #[pyo3(
        signature = (name, *, codec=None, resolve=None),
        text_signature = "($self, name, *, codec='bytes', resolve=None)"
    )]
    fn bucket(
        &self,
        name: &Object<'_>,
        codec: Option<&Object<'_>>,
        resolve: Option<Object<'_>>,
    ) -> PyResult<AsyncBucket> {
        let keyspace = named(&self.handle, name, codec, resolve)?;
        Ok(AsyncBucket { keyspace, loops: Arc::clone(&self.loops) })
    }

    fn metrics(&self, py: Python<'_>) -> PyResult<BTreeMap<String, f64>> {
        self.handle.metrics().map_err(|error| raise(py, &error))
    }

    #[pyo3(signature = (timeout=None), name = "ready")]
    fn ready_within(&self, py: Python<'_>, timeout: Option<&Object<'_>>) -> PyResult<Py<PyAny>> {
        Call::new(self.handle.ready(crate::options::timeout(timeout)?), to_none).start(py, &self.loops)
    }

    #[pyo3(signature = (timeout=None))]
    fn close(&self, py: Python<'_>, timeout: Option<&Object<'_>>) -> PyResult<Py<PyAny>> {
        Call::new(self.handle.close(close_timeout(timeout)?), to_none).start_elsewhere(py, &self.loops)
    }

    /// Removes a closed store from its event loops.
    fn detach(&self, py: Python<'_>) {
        if self.handle.has_ended() {
            let registered = self.registered.lock().take();
            drop(registered);
            self.loops.detach(py, false);
        }
    }

    #[pyo3(signature = (command, arguments, /))]
    fn start_job(&self, py: Python<'_>, command: &str, arguments: &str) -> PyResult<Py<PyAny>> {
        let loops = Arc::clone(&self.loops);
        let finish =
            move |py: Python<'_>, handle: JobHandle| Ok(Py::new(py, AsyncJob { handle, loops })?.into_any());
        Call::new(self.handle.start_job(command, arguments), finish).start(py, &self.loops)
    }

    #[pyo3(signature = (command, arguments, /))]
    fn admin(&self, py: Python<'_>, command: &str, arguments: &str) -> PyResult<Py<PyAny>> {
        let finish = |py: Python<'_>, answer: String| Ok(answer.into_pyobject(py)?.into_any().unbind());
        Call::new(self.handle.admin(command, arguments), finish).start(py, &self.loops)
    }
}

fn named(
    handle: &StoreHandle,
    name: &Object<'_>,
    codec: Option<&Object<'_>>,
    resolve: Option<Object<'_>>,
) -> PyResult<Keyspace> {
    let py = name.py();
    let Ok(name) = name.extract::<String>() else {
        return Err(invalid(py, "the bucket's name is not a str"));
    };
    let bucket = handle.bucket(Some(&name)).map_err(|error| raise(py, &error))?;
    typed(bucket, codec, resolve)
}

fn opened(py: Python<'_>, path: Option<&str>, settings: &str) -> PyResult<Op<StoreHandle>> {
    let settings = options::settings_from_json(path, settings).map_err(|error| raise(py, &error))?;
    Ok(StoreHandle::open(settings))
}

fn connected(py: Python<'_>, uris: &[String], json: &str) -> PyResult<Op<StoreHandle>> {
    let options = options::connect_from_json(json).map_err(|error| raise(py, &error))?;
    Ok(StoreHandle::connect(uris, options))
}

/// Opens a node.
#[pyfunction]
#[pyo3(signature = (path, settings, /))]
pub(crate) fn open_node(py: Python<'_>, path: Option<&str>, settings: &str) -> PyResult<Py<Node>> {
    let handle = wait_away(py, opened(py, path, settings)?)?;
    Node::object(py, handle)
}

/// Connects a client.
#[pyfunction]
#[pyo3(signature = (uris, options, /))]
#[expect(clippy::needless_pass_by_value, reason = "arguments from Python are owned")]
pub(crate) fn connect_client(py: Python<'_>, uris: Vec<String>, options: &str) -> PyResult<Py<Client>> {
    let handle = wait(py, connected(py, &uris, options)?)?;
    Client::object(py, handle)
}

/// Opens the node or the client that the variables describe.
#[pyfunction]
#[pyo3(signature = (path, variables, /))]
pub(crate) fn open_from_env(
    py: Python<'_>,
    path: Option<&str>,
    variables: Vec<(OsString, OsString)>,
) -> PyResult<Py<PyAny>> {
    let handle = wait_away(py, StoreHandle::from_env(path, &Variables::new(variables)))?;
    Ok(if handle.is_client() {
        Client::object(py, handle)?.into_any()
    } else {
        Node::object(py, handle)?.into_any()
    })
}

/// The same from a coroutine.
#[pyfunction]
#[pyo3(signature = (path, variables, /))]
pub(crate) fn start_from_env(
    py: Python<'_>,
    path: Option<&str>,
    variables: Vec<(OsString, OsString)>,
) -> PyResult<Py<PyAny>> {
    start(py, StoreHandle::from_env(path, &Variables::new(variables)))
}

/// Opens a node from a coroutine.
#[pyfunction]
#[pyo3(signature = (path, settings, /))]
pub(crate) fn start_open(py: Python<'_>, path: Option<&str>, settings: &str) -> PyResult<Py<PyAny>> {
    start(py, opened(py, path, settings)?)
}

/// Connects a client from a coroutine.
#[pyfunction]
#[pyo3(signature = (uris, options, /))]
#[expect(clippy::needless_pass_by_value, reason = "arguments from Python are owned")]
pub(crate) fn start_connect(py: Python<'_>, uris: Vec<String>, options: &str) -> PyResult<Py<PyAny>> {
    start(py, connected(py, &uris, options)?)
}

/// Opens a store. The queue that completes this operation becomes the store's own.
fn start(py: Python<'_>, op: Op<StoreHandle>) -> PyResult<Py<PyAny>> {
    let loops = Arc::new(Loops::new());
    let of_store = Arc::clone(&loops);
    Call::new(op, move |py: Python<'_>, handle| AsyncStore::object(py, handle, of_store))
        .start_elsewhere(py, &loops)
}
