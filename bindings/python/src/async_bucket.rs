//! The native part of `ringkeep.aio.Bucket`. Each operation returns its result at once or a `Pending` to
//! await.

use std::sync::Arc;

use parking_lot::Mutex;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use pyo3::{PyTraverseError, PyVisit};
use ringkeep_surface::LockHandle;

use crate::call::Call;
use crate::entry::Entry;
use crate::keyspace::Keyspace;
use crate::loops::Loops;
use crate::many::Puts;
use crate::scan::AsyncScan;
use crate::strong::{AsyncLock, AsyncTransaction};

type Object<'py> = Bound<'py, PyAny>;
type Named<'py> = Bound<'py, PyDict>;

/// A bucket whose operations complete through the running event loop.
#[pyclass(frozen, generic, subclass, module = "ringkeep._ringkeep")]
pub(crate) struct AsyncBucket {
    pub(crate) keyspace: Keyspace,
    pub(crate) loops: Arc<Loops>,
}

#[pymethods]
impl AsyncBucket {
    /// The bucket's name.
    #[getter]
    fn name(&self) -> &str {
        self.keyspace.handle.name()
    }

    #[pyo3(signature = (key, default=None, /, **options))]
    fn get(
        &self,
        key: &Object<'_>,
        default: Option<Py<PyAny>>,
        options: Option<&Named<'_>>,
    ) -> PyResult<Py<PyAny>> {
        let py = key.py();
        if self.keyspace.resolve.is_some() {
            return self.keyspace.get_resolved(key, default, options)?.start(py, &self.loops);
        }
        self.keyspace.get(key, default, options)?.start(py, &self.loops)
    }

    #[pyo3(signature = (key, /, **options))]
    fn read(&self, key: &Object<'_>, options: Option<&Named<'_>>) -> PyResult<Py<PyAny>> {
        self.keyspace.read(key, options)?.start(key.py(), &self.loops)
    }

    #[pyo3(signature = (key, value, /, *, context=None, **options))]
    fn put(
        &self,
        key: &Object<'_>,
        value: &Object<'_>,
        context: Option<&Object<'_>>,
        options: Option<&Named<'_>>,
    ) -> PyResult<Py<PyAny>> {
        self.keyspace.put(key, value, context, options)?.start(key.py(), &self.loops)
    }

    #[pyo3(signature = (key, /, *, context=None, **options))]
    fn delete(
        &self,
        key: &Object<'_>,
        context: Option<&Object<'_>>,
        options: Option<&Named<'_>>,
    ) -> PyResult<Py<PyAny>> {
        self.keyspace.delete(key, context, options)?.start(key.py(), &self.loops)
    }

    #[pyo3(signature = (key, /, **options))]
    fn read_to_merge(&self, key: &Object<'_>, options: Option<&Named<'_>>) -> PyResult<Py<PyAny>> {
        self.keyspace.read_to_merge(key, options)?.start(key.py(), &self.loops)
    }

    #[pyo3(signature = (key, entry, value, /, **options))]
    fn write_merged(
        &self,
        key: &Object<'_>,
        entry: &Bound<'_, Entry>,
        value: &Object<'_>,
        options: Option<&Named<'_>>,
    ) -> PyResult<Py<PyAny>> {
        self.keyspace.write_merged(key, entry, value, options)?.start(key.py(), &self.loops)
    }

    #[pyo3(
        signature = (key, /, by=None, *, ttl=None, timeout=None, retry=None),
        text_signature = "($self, key, /, by=1, *, ttl=None, timeout=None, retry=None)"
    )]
    fn incr(
        &self,
        key: &Object<'_>,
        by: Option<&Object<'_>>,
        ttl: Option<&Object<'_>>,
        timeout: Option<&Object<'_>>,
        retry: Option<&Object<'_>>,
    ) -> PyResult<Py<PyAny>> {
        self.keyspace.incr(key, by, ttl, timeout, retry)?.start(key.py(), &self.loops)
    }

    #[pyo3(signature = (key, value, /, *, ttl=None, timeout=None, retry=None))]
    fn append(
        &self,
        key: &Object<'_>,
        value: &Object<'_>,
        ttl: Option<&Object<'_>>,
        timeout: Option<&Object<'_>>,
        retry: Option<&Object<'_>>,
    ) -> PyResult<Py<PyAny>> {
        self.keyspace.append(key, value, ttl, timeout, retry)?.start(key.py(), &self.loops)
    }

    /// Begins a transaction, or one for an `update`.
    #[pyo3(signature = (timeout, is_update, /))]
    fn begin(
        &self,
        py: Python<'_>,
        timeout: Option<&Object<'_>>,
        is_update: bool,
    ) -> PyResult<AsyncTransaction> {
        let operation = if is_update { "update" } else { "transaction" };
        Ok(AsyncTransaction {
            steps: self.keyspace.begin(py, operation, timeout, None)?,
            loops: Arc::clone(&self.loops),
        })
    }

    #[pyo3(signature = (key, /, *, ttl=None, wait=None))]
    fn lock(
        &self,
        key: &Object<'_>,
        ttl: Option<&Object<'_>>,
        wait: Option<&Object<'_>>,
    ) -> PyResult<Py<PyAny>> {
        let loops = Arc::clone(&self.loops);
        let finish = move |py: Python<'_>, handle: LockHandle| {
            Ok(Py::new(py, AsyncLock { handle, loops })?.into_any())
        };
        Call::new(self.keyspace.lock(key, ttl, wait)?, finish).start(key.py(), &self.loops)
    }

    #[pyo3(signature = (keys, /, **options))]
    fn get_many(&self, keys: &Object<'_>, options: Option<&Named<'_>>) -> PyResult<Py<PyAny>> {
        let py = keys.py();
        if self.keyspace.resolve.is_some() {
            return self.keyspace.get_many_resolved(keys, options)?.start(py, &self.loops);
        }
        self.keyspace.get_many(keys, options)?.start(py, &self.loops)
    }

    /// Begins to store any number of values.
    #[pyo3(signature = (**options))]
    fn put_many(&self, py: Python<'_>, options: Option<&Named<'_>>) -> PyResult<AsyncPuts> {
        Ok(AsyncPuts { puts: self.keyspace.put_many(py, options)?, loops: Arc::clone(&self.loops) })
    }

    #[pyo3(
        signature = (*, prefix=None, start=None, end=None, limit=None, **options),
        text_signature = "($self, *, prefix=b'', start=b'', end=b'', limit=None, **options)"
    )]
    fn scan(
        &self,
        py: Python<'_>,
        prefix: Option<&Object<'_>>,
        start: Option<&Object<'_>>,
        end: Option<&Object<'_>>,
        limit: Option<&Object<'_>>,
        options: Option<&Named<'_>>,
    ) -> PyResult<AsyncScan> {
        let handle = self.keyspace.scan(true, prefix, start, end, limit, options)?;
        Ok(AsyncScan {
            keyspace: self.keyspace.share(py),
            handle: Mutex::new(Some(handle)),
            loops: Arc::clone(&self.loops),
        })
    }

    #[pyo3(signature = (*, prefix=None), text_signature = "($self, *, prefix=b'')")]
    fn count(&self, py: Python<'_>, prefix: Option<&Object<'_>>) -> PyResult<Py<PyAny>> {
        self.keyspace.count(true, prefix)?.start(py, &self.loops)
    }

    #[pyo3(signature = (*, prefix=None), text_signature = "($self, *, prefix=b'')")]
    fn clear(&self, py: Python<'_>, prefix: Option<&Object<'_>>) -> PyResult<Py<PyAny>> {
        self.keyspace.clear(true, prefix)?.start(py, &self.loops)
    }

    #[pyo3(signature = (key, /))]
    fn explain(&self, key: &Object<'_>) -> PyResult<Py<PyAny>> {
        self.keyspace.explain(key)?.start(key.py(), &self.loops)
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.keyspace.resolve)
    }
}

/// A `put_many` in progress.
#[pyclass(module = "ringkeep._ringkeep")]
pub(crate) struct AsyncPuts {
    puts: Puts,
    loops: Arc<Loops>,
}

#[pymethods]
impl AsyncPuts {
    /// Reads pairs until there are enough to store. Returns False if they end before.
    #[pyo3(signature = (pairs, /))]
    fn read(&mut self, pairs: &Object<'_>) -> PyResult<bool> {
        self.puts.read(&pairs.try_iter()?)
    }

    /// Stores the items that were read. Raises PartialFailure after the last ones if any item has failed, and
    /// earlier if many have.
    #[pyo3(signature = (*, last))]
    fn store(&mut self, py: Python<'_>, last: bool) -> PyResult<Py<PyAny>> {
        self.puts.store(last).start(py, &self.loops)
    }
}
