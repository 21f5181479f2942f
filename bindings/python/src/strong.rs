//! Transactions and locks of strong buckets, for the sync and the asyncio API.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use pyo3::exceptions::PyException;
use pyo3::prelude::*;
use ringkeep_surface::{LockHandle, Op, TransactionHandle};

use crate::buffers::{Codec, bytes_of};
use crate::call::{Call, callback, to_none, wait};
use crate::errors::{invalid, raise};
use crate::keyspace::{Finish, item, to_value};
use crate::loops::Loops;
use crate::options::{text, time_to_live};

type Object<'py> = Bound<'py, PyAny>;

/// A transaction with the codec of its bucket.
#[derive(Clone)]
pub(crate) struct Steps {
    pub(crate) transaction: TransactionHandle,
    pub(crate) codec: Codec,
}

impl Steps {
    /// Prepares to repeat an earlier call. The result is false if that call has taken effect.
    pub(crate) fn retry(&self, request: &Object<'_>) -> PyResult<Op<bool>> {
        Ok(self.transaction.retry(text("retry", request)?))
    }

    pub(crate) fn get(
        &self,
        key: &Object<'_>,
        default: Option<Py<PyAny>>,
    ) -> PyResult<Call<Option<Bytes>, impl Finish<Option<Bytes>> + use<>>> {
        Ok(Call::new(self.transaction.get(bytes_of(key, "key")?), to_value(self.codec, default)))
    }

    pub(crate) fn put(&self, key: &Object<'_>, value: &Object<'_>, ttl: Option<&Object<'_>>) -> PyResult<()> {
        let (bytes, value) = (bytes_of(key, "key")?, self.codec.encode(value)?);
        let put = self.transaction.put(bytes, value, time_to_live(ttl)?);
        put.map_err(|error| raise(key.py(), &error))
    }

    pub(crate) fn delete(&self, key: &Object<'_>) -> PyResult<()> {
        let delete = self.transaction.delete(bytes_of(key, "key")?);
        delete.map_err(|error| raise(key.py(), &error))
    }
}

/// Reads and writes that take effect together, or not at all.
#[pyclass(frozen, generic, mapping, module = "ringkeep")]
pub(crate) struct Transaction {
    steps: Steps,
    /// Whether the function that got this object has ended.
    ended: AtomicBool,
}

impl Transaction {
    /// Calls a function with a transaction object, which it can use until it ends.
    pub(crate) fn run<'py>(steps: &Steps, function: &Object<'py>) -> PyResult<Object<'py>> {
        let run = Self { steps: steps.clone(), ended: AtomicBool::new(false) };
        let run = Py::new(function.py(), run)?;
        let result = callback(function, &run);
        run.get().ended.store(true, Ordering::Relaxed);
        result
    }

    fn steps(&self, py: Python<'_>) -> PyResult<&Steps> {
        if self.ended.load(Ordering::Relaxed) {
            let message =
                "this run of the transaction has ended: use the object only in the function that gets it";
            return Err(invalid(py, message));
        }
        Ok(&self.steps)
    }
}

#[pymethods]
impl Transaction {
    /// Returns the value, or the default if the key is absent. If another writer changes the key before the
    /// end, the transaction runs again.
    #[pyo3(signature = (key, default=None, /))]
    fn get(&self, key: &Object<'_>, default: Option<Py<PyAny>>) -> PyResult<Py<PyAny>> {
        self.steps(key.py())?.get(key, default)?.now(key.py())
    }

    /// Stores a value at the end of the transaction. Without `ttl`, a key that was read keeps its expiry.
    #[pyo3(signature = (key, value, /, *, ttl=None))]
    fn put(&self, key: &Object<'_>, value: &Object<'_>, ttl: Option<&Object<'_>>) -> PyResult<()> {
        self.steps(key.py())?.put(key, value, ttl)
    }

    /// Deletes a key at the end of the transaction.
    #[pyo3(signature = (key, /))]
    fn delete(&self, key: &Object<'_>) -> PyResult<()> {
        self.steps(key.py())?.delete(key)
    }

    fn __getitem__(&self, key: &Object<'_>) -> PyResult<Py<PyAny>> {
        item(key, |absent| self.get(key, Some(absent)))
    }

    fn __setitem__(&self, key: &Object<'_>, value: &Object<'_>) -> PyResult<()> {
        self.put(key, value, None)
    }

    fn __delitem__(&self, key: &Object<'_>) -> PyResult<()> {
        self.delete(key)
    }
}

/// The native part of `ringkeep.aio.Transaction`.
#[pyclass(frozen, generic, module = "ringkeep._ringkeep")]
pub(crate) struct AsyncTransaction {
    pub(crate) steps: Steps,
    pub(crate) loops: Arc<Loops>,
}

#[pymethods]
impl AsyncTransaction {
    /// Prepares to repeat the call whose error had this request. Returns False if that call has taken effect.
    #[pyo3(signature = (request, /))]
    fn retry(&self, request: &Object<'_>) -> PyResult<Py<PyAny>> {
        Call::new(self.steps.retry(request)?, to_bool).start(request.py(), &self.loops)
    }

    #[pyo3(signature = (key, default=None, /))]
    fn get(&self, key: &Object<'_>, default: Option<Py<PyAny>>) -> PyResult<Py<PyAny>> {
        self.steps.get(key, default)?.start(key.py(), &self.loops)
    }

    #[pyo3(signature = (key, value, /, *, ttl=None))]
    fn put(&self, key: &Object<'_>, value: &Object<'_>, ttl: Option<&Object<'_>>) -> PyResult<()> {
        self.steps.put(key, value, ttl)
    }

    #[pyo3(signature = (key, /))]
    fn delete(&self, key: &Object<'_>) -> PyResult<()> {
        self.steps.delete(key)
    }

    /// Whether a read has failed because another writer changed a key that was read before.
    fn conflicted(&self) -> bool {
        self.steps.transaction.conflicted()
    }

    /// Carries out all changes and returns True. After a conflict it returns False: run the steps again.
    fn commit(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        Call::new(self.steps.transaction.commit(), to_bool).start(py, &self.loops)
    }
}

fn to_bool(py: Python<'_>, value: bool) -> PyResult<Py<PyAny>> {
    Ok(value.into_pyobject(py)?.to_owned().into_any().unbind())
}

/// At most one process holds a lock, unless that process is paused for longer than the `ttl`.
///
/// It then loses the lock without noticing, and may continue while the next holder already works. So a lock
/// alone cannot protect other systems. The `fence` can: send it with each request, and let the other system
/// refuse requests with a smaller fence than it has seen.
///
/// The lock is renewed in the background until it is released or this object is deleted. If the process dies,
/// the lock becomes free after the `ttl`.
#[pyclass(frozen, module = "ringkeep")]
pub(crate) struct Lock(pub(crate) LockHandle);

#[pymethods]
impl Lock {
    /// A number that is greater for every later holder.
    #[getter]
    fn fence(&self) -> u64 {
        self.0.fence()
    }

    /// Raises ConditionFailed if the lock is lost. Stop the work that it protects then.
    fn check(&self, py: Python<'_>) -> PyResult<()> {
        self.0.check().map_err(|error| raise(py, &error))
    }

    /// Releases the lock, unless it was released before. Raises ConditionFailed if it was lost.
    fn release(&self, py: Python<'_>) -> PyResult<()> {
        wait(py, self.0.release())
    }

    fn __enter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    /// Releases the lock. If the body has failed, its exception is raised, and not that of the release.
    #[pyo3(signature = (kind, error, trace, /))]
    fn __exit__(
        &self,
        py: Python<'_>,
        kind: &Object<'_>,
        error: &Object<'_>,
        trace: &Object<'_>,
    ) -> PyResult<()> {
        let _unused = (error, trace);
        match self.release(py) {
            Err(failed) if !kind.is_none() && failed.is_instance_of::<PyException>(py) => Ok(()),
            released => released,
        }
    }
}

/// The native part of `ringkeep.aio.Lock`.
#[pyclass(frozen, module = "ringkeep._ringkeep")]
pub(crate) struct AsyncLock {
    pub(crate) handle: LockHandle,
    pub(crate) loops: Arc<Loops>,
}

#[pymethods]
impl AsyncLock {
    #[getter]
    fn fence(&self) -> u64 {
        self.handle.fence()
    }

    fn check(&self, py: Python<'_>) -> PyResult<()> {
        self.handle.check().map_err(|error| raise(py, &error))
    }

    fn release(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        Call::new(self.handle.release(), to_none).start(py, &self.loops)
    }
}
