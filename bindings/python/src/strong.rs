//! Transactions and locks of strong buckets.

use std::sync::atomic::{AtomicBool, Ordering};

use pyo3::prelude::*;
use ringkeep_surface::{LockHandle, Reply, Result, TransactionHandle};

use crate::bucket::item;
use crate::buffers::{Codec, bytes_of};
use crate::call::{Caller, callback, cleaned_up, or_raise};
use crate::errors::invalid;
use crate::view::View;
use crate::{Object, options};

/// Reads and writes that take effect together, or not at all.
#[pyclass(frozen, generic, mapping, module = "ringkeep")]
pub(crate) struct Transaction {
    handle: TransactionHandle,
    codec: Codec,
    caller: Caller,
    /// Whether the function that got this object has ended.
    ended: AtomicBool,
}

impl Transaction {
    pub(crate) fn new(handle: TransactionHandle, codec: Codec, caller: Caller) -> Self {
        Self {
            handle,
            codec,
            caller,
            ended: AtomicBool::new(false),
        }
    }

    /// Calls a function with a transaction object, which it can use until it ends.
    pub(crate) fn run<'py>(&self, function: &Object<'py>) -> PyResult<Object<'py>> {
        let run = Py::new(
            function.py(),
            Self::new(self.handle.clone(), self.codec.clone(), self.caller.clone()),
        )?;
        let result = callback(function, &run);
        run.get().ended.store(true, Ordering::Relaxed);
        result
    }

    /// Whether `retry` names a call that has taken effect, so that there is nothing left to do.
    pub(crate) fn has_taken_effect(&self, retry: Option<&Object<'_>>) -> PyResult<bool> {
        let Some(request) = retry else {
            return Ok(false);
        };
        let must_run = self._retry(request)?.is_truthy(request.py())?;
        Ok(!must_run)
    }

    fn handle(&self, py: Python<'_>) -> PyResult<&TransactionHandle> {
        if self.ended.load(Ordering::Relaxed) {
            let message = "this run of the transaction has ended: use the object only in the function that gets it";
            return Err(invalid(py, message));
        }
        Ok(&self.handle)
    }
}

#[pymethods]
impl Transaction {
    /// Returns the value, or the default if the key is absent. If another writer changes the key before the
    /// end, the transaction runs again.
    #[pyo3(signature = (key, default=None, /))]
    pub(crate) fn get(&self, key: &Object<'_>, default: Option<Py<PyAny>>) -> PyResult<Py<PyAny>> {
        let py = key.py();
        let view = View {
            codec: self.codec.clone(),
            resolve: None,
        };
        let op = self.handle(py)?.get(bytes_of(key, "key")?);
        self.caller
            .run(py, op, move |py: Python<'_>, value: Result<_>| {
                view.value(py, value.map(Reply::Value), default)
            })
    }

    /// Stores a value at the end of the transaction. Without `ttl`, a key that was read keeps its expiry.
    #[pyo3(signature = (key, value, /, *, ttl=None))]
    pub(crate) fn put(
        &self,
        key: &Object<'_>,
        value: &Object<'_>,
        ttl: Option<&Object<'_>>,
    ) -> PyResult<()> {
        let py = key.py();
        let handle = self.handle(key.py())?;
        let key = bytes_of(key, "key")?;
        let value = self.codec.encode(value)?;
        let ttl = ttl.map(options::ttl).transpose()?;
        or_raise(py, handle.put(key, value, ttl))
    }

    /// Deletes a key at the end of the transaction.
    #[pyo3(signature = (key, /))]
    pub(crate) fn delete(&self, key: &Object<'_>) -> PyResult<()> {
        or_raise(
            key.py(),
            self.handle(key.py())?.delete(bytes_of(key, "key")?),
        )
    }

    /// Adds a job to a queue at the end of the transaction. The name of the queue needs the same `{tag}`.
    #[pyo3(signature = (queue, value, /, *, delay=None, traceparent=None), text_signature = "($self, queue, value, /, *, delay=0, traceparent=None)")]
    fn push(
        &self,
        queue: &Object<'_>,
        value: &Object<'_>,
        delay: Option<&Object<'_>>,
        traceparent: Option<String>,
    ) -> PyResult<()> {
        let py = queue.py();
        let delay = options::time("delay", delay)?.unwrap_or_default();
        or_raise(
            py,
            self.handle(py)?.push(
                bytes_of(queue, "name")?,
                self.codec.encode(value)?,
                delay,
                traceparent,
            ),
        )
    }

    /// Prepares to repeat the call whose error had this request. Returns False if that call has taken effect.
    #[pyo3(signature = (request, /))]
    fn _retry(&self, request: &Object<'_>) -> PyResult<Py<PyAny>> {
        self.caller.run_plain(
            request.py(),
            self.handle.retry(options::text("retry", request)?),
        )
    }

    /// Whether a read has failed because another writer changed a key that was read before.
    pub(crate) fn _conflicted(&self) -> bool {
        self.handle.conflicted()
    }

    /// Carries out all changes and returns True. After a conflict it returns False: run the steps again.
    pub(crate) fn _commit(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.caller.run_plain(py, self.handle.commit())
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

/// At most one process holds a lock, unless that process is paused for longer than the `ttl`.
///
/// It then loses the lock without noticing, and may continue while the next holder already works. So a lock
/// alone cannot protect other systems. The `fence` can: send it with each request, and let the other system
/// refuse requests with a smaller fence than it has seen.
///
/// The lock is renewed in the background until it is released or this object is deleted. If the process dies,
/// the lock becomes free after the `ttl`.
#[pyclass(frozen, module = "ringkeep")]
pub(crate) struct Lock {
    pub(crate) handle: LockHandle,
    pub(crate) caller: Caller,
}

#[pymethods]
impl Lock {
    /// A number that is greater for every later holder.
    #[getter]
    fn fence(&self) -> u64 {
        self.handle.fence()
    }

    /// Raises ConditionFailed if the lock is lost. Stop the work that it protects then.
    fn check(&self, py: Python<'_>) -> PyResult<()> {
        or_raise(py, self.handle.check())
    }

    /// Releases the lock, unless it was released before. Raises ConditionFailed if it was lost.
    pub(crate) fn release(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.caller.run_plain(py, self.handle.release())
    }

    fn __enter__(slf: Py<Self>) -> Py<Self> {
        slf.get().handle.begin_block();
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
        cleaned_up(py, self.release(py), !kind.is_none())
    }
}
