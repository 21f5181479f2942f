//! The sync bucket: operations that run on the caller's thread, and the dict protocol.

use pyo3::exceptions::PyException;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyDict};
use pyo3::{PyTraverseError, PyVisit};

use crate::buffers::frozen_key;
use crate::call;
use crate::keyspace::{Keyspace, item};
use crate::many;
use crate::scan::Scan;
use crate::strong::{Lock, Transaction};

type Object<'py> = Bound<'py, PyAny>;
type Named<'py> = Bound<'py, PyDict>;

/// A named keyspace with its own replication and conflict rules.
#[pyclass(frozen, generic, mapping, subclass, module = "ringkeep")]
pub(crate) struct Bucket(pub(crate) Keyspace);

impl Bucket {
    fn value(
        &self,
        key: &Object<'_>,
        default: Option<Py<PyAny>>,
        options: Option<&Named<'_>>,
    ) -> PyResult<Py<PyAny>> {
        let py = key.py();
        if self.0.resolve.is_some() {
            return self.0.get_resolved(key, default, options)?.now(py);
        }
        self.0.get(key, default, options)?.now(py)
    }
}

#[pymethods]
impl Bucket {
    /// The bucket's name.
    #[getter]
    fn name(&self) -> &str {
        self.0.handle.name()
    }

    /// Returns the value that the resolver picks, or the default if the key is absent.
    #[pyo3(signature = (key, default=None, /, **options))]
    fn get(
        &self,
        key: &Object<'_>,
        default: Option<Py<PyAny>>,
        options: Option<&Named<'_>>,
    ) -> PyResult<Py<PyAny>> {
        self.value(key, default, options)
    }

    /// Returns all live siblings and the context that covers them.
    #[pyo3(signature = (key, /, **options))]
    fn read(&self, key: &Object<'_>, options: Option<&Named<'_>>) -> PyResult<Py<PyAny>> {
        self.0.read(key, options)?.now(key.py())
    }

    /// Stores a value. In a strong bucket, `if_absent`, `if_present` or `if_match` makes the write conditional.
    /// It raises ConditionFailed if the condition does not hold.
    #[pyo3(signature = (key, value, /, *, context=None, **options))]
    fn put(
        &self,
        key: &Object<'_>,
        value: &Object<'_>,
        context: Option<&Object<'_>>,
        options: Option<&Named<'_>>,
    ) -> PyResult<Py<PyAny>> {
        self.0.put(key, value, context, options)?.now(key.py())
    }

    /// Deletes a key. Without a context, this deletes the versions that the coordinator has stored. Takes the
    /// same conditions as `put`.
    #[pyo3(signature = (key, /, *, context=None, **options))]
    fn delete(
        &self,
        key: &Object<'_>,
        context: Option<&Object<'_>>,
        options: Option<&Named<'_>>,
    ) -> PyResult<Py<PyAny>> {
        self.0.delete(key, context, options)?.now(key.py())
    }

    /// Reads all siblings, calls `fn` with them and stores the value that it returns. If `fn` returns None,
    /// the key is deleted. If it raises an exception, nothing changes. For eventual buckets; strong ones have
    /// `update`.
    #[pyo3(signature = (key, r#fn, /, **options))]
    fn merge(&self, key: &Object<'_>, r#fn: &Object<'_>, options: Option<&Named<'_>>) -> PyResult<Py<PyAny>> {
        let (py, key) = (key.py(), &frozen_key(key)?);
        let entry = self.0.read_to_merge(key, options)?.now(py)?;
        let entry = entry.bind(py).cast()?;
        let value = call::callback(r#fn, entry.as_any().getattr("siblings")?)?;
        self.0.write_merged(key, entry, &value, options)?.now(py)
    }

    /// Adds to a decimal integer and returns the sum. An absent key counts as 0. Only in strong buckets.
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
        self.0.incr(key, by, ttl, timeout, retry)?.now(key.py())
    }

    /// Appends to a value and returns its new length in bytes. An absent key counts as empty. Only in strong
    /// buckets.
    #[pyo3(signature = (key, value, /, *, ttl=None, timeout=None, retry=None))]
    fn append(
        &self,
        key: &Object<'_>,
        value: &Object<'_>,
        ttl: Option<&Object<'_>>,
        timeout: Option<&Object<'_>>,
        retry: Option<&Object<'_>>,
    ) -> PyResult<Py<PyAny>> {
        self.0.append(key, value, ttl, timeout, retry)?.now(key.py())
    }

    /// Replaces a value atomically by what `fn` returns for it. Returns the new value. Only in strong buckets.
    ///
    /// `fn` gets None if the key is absent, and returns None to delete it. If another writer changes the key
    /// meanwhile, `fn` is called again with the new value. If it raises an exception, nothing changes.
    /// Without `ttl`, the value keeps its expiry.
    ///
    /// `retry` repeats a failed call. If that has taken effect after all, this returns the present value.
    #[pyo3(signature = (key, r#fn, /, *, ttl=None, timeout=None, retry=None))]
    fn update(
        &self,
        key: &Object<'_>,
        r#fn: &Object<'_>,
        ttl: Option<&Object<'_>>,
        timeout: Option<&Object<'_>>,
        retry: Option<&Object<'_>>,
    ) -> PyResult<Py<PyAny>> {
        let (py, key) = (key.py(), &frozen_key(key)?);
        let steps = self.0.begin(py, "update", timeout, retry)?;
        if let Some(request) = retry
            && !call::wait(py, steps.retry(request)?)?
        {
            return steps.get(key, None)?.now(py);
        }
        loop {
            let before = steps.get(key, None)?.now(py)?;
            let value = call::callback(r#fn, before)?;
            if value.is_none() {
                steps.delete(key)?;
            } else {
                steps.put(key, &value, ttl)?;
            }
            // A transaction reads its own writes.
            let after = steps.get(key, None)?.now(py)?;
            if call::wait(py, steps.transaction.commit())? {
                return Ok(after);
            }
        }
    }

    /// Calls `fn` with a transaction, then writes all its changes at once. Returns what `fn` returned. Only in
    /// strong buckets.
    ///
    /// `fn` sees one snapshot. If another writer changes a key that it has read, nothing is written and `fn` is
    /// called again. If it raises an exception, nothing changes. All keys need the same `{tag}`, as in
    /// `{order:7}total`.
    ///
    /// `retry` repeats a failed call. If that has taken effect after all, `fn` is not called, and this returns
    /// None.
    #[pyo3(signature = (r#fn, /, *, timeout=None, retry=None))]
    fn transaction(
        &self,
        r#fn: &Object<'_>,
        timeout: Option<&Object<'_>>,
        retry: Option<&Object<'_>>,
    ) -> PyResult<Py<PyAny>> {
        let py = r#fn.py();
        let steps = self.0.begin(py, "transaction", timeout, retry)?;
        if let Some(request) = retry
            && !call::wait(py, steps.retry(request)?)?
        {
            return Ok(py.None());
        }
        loop {
            let result = Transaction::run(&steps, r#fn);
            // After a conflict, an exception only ends this run. Ctrl-C still ends the call.
            let ends =
                |error: &PyErr| !steps.transaction.conflicted() || !error.is_instance_of::<PyException>(py);
            if result.as_ref().is_err_and(ends) || call::wait(py, steps.transaction.commit())? {
                return result.map(Bound::unbind);
            }
        }
    }

    /// Takes a lock, which is free again after `with`. Only in strong buckets.
    ///
    /// At most one process holds it, unless that process is paused for longer than `ttl` seconds; see
    /// `Lock`. While another process holds the lock, this waits up to `wait` seconds, by default as long as the
    /// `ttl`, and then raises ConditionFailed. `wait=0` does not wait.
    #[pyo3(
        signature = (key, /, *, ttl=None, wait=None),
        text_signature = "($self, key, /, *, ttl=10, wait=None)"
    )]
    fn lock(&self, key: &Object<'_>, ttl: Option<&Object<'_>>, wait: Option<&Object<'_>>) -> PyResult<Lock> {
        call::wait(key.py(), self.0.lock(key, ttl, wait)?).map(Lock)
    }

    /// Returns a dict of the keys that have a value. Raises PartialFailure with the keys that failed.
    #[pyo3(signature = (keys, /, **options))]
    fn get_many(&self, keys: &Object<'_>, options: Option<&Named<'_>>) -> PyResult<Py<PyAny>> {
        if self.0.resolve.is_some() {
            return self.0.get_many_resolved(keys, options)?.now(keys.py());
        }
        self.0.get_many(keys, options)?.now(keys.py())
    }

    /// Stores any number of values, from a mapping or an iterable of pairs.
    ///
    /// It reads a generator step by step, so the items may exceed the memory. If some items fail, it stores the
    /// others and raises PartialFailure. After 1,000 failures it reads no more.
    #[pyo3(signature = (items, /, **options))]
    fn put_many(&self, items: &Object<'_>, options: Option<&Named<'_>>) -> PyResult<Py<PyAny>> {
        let (py, pairs) = (items.py(), many::pairs(items)?);
        let mut puts = self.0.put_many(py, options)?;
        while puts.read(&pairs)? {
            puts.store(false).now(py)?;
        }
        puts.store(true).now(py)
    }

    /// Streams pairs of key and value in key order. The scan is not a snapshot.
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
    ) -> PyResult<Scan> {
        Ok(Scan::items(self.0.share(py), self.0.scan(false, prefix, start, end, limit, options)?))
    }

    /// Counts the keys that have a value.
    #[pyo3(signature = (*, prefix=None), text_signature = "($self, *, prefix=b'')")]
    fn count(&self, py: Python<'_>, prefix: Option<&Object<'_>>) -> PyResult<Py<PyAny>> {
        self.0.count(false, prefix)?.away(py)
    }

    /// Deletes all keys that a scan returns. Returns their number.
    #[pyo3(signature = (*, prefix=None), text_signature = "($self, *, prefix=b'')")]
    fn clear(&self, py: Python<'_>, prefix: Option<&Object<'_>>) -> PyResult<Py<PyAny>> {
        self.0.clear(false, prefix)?.away(py)
    }

    /// Shows which nodes store a key, what each replica holds and what reads would return now.
    #[pyo3(signature = (key, /))]
    fn explain(&self, key: &Object<'_>) -> PyResult<Py<PyAny>> {
        self.0.explain(key)?.now(key.py())
    }

    fn __getitem__(&self, key: &Object<'_>) -> PyResult<Py<PyAny>> {
        item(key, |absent| self.value(key, Some(absent), None))
    }

    fn __setitem__(&self, key: &Object<'_>, value: &Object<'_>) -> PyResult<()> {
        self.0.put(key, value, None, None)?.now(key.py()).map(drop)
    }

    fn __delitem__(&self, key: &Object<'_>) -> PyResult<()> {
        self.0.delete(key, None, None)?.now(key.py()).map(drop)
    }

    fn __contains__(&self, key: &Object<'_>) -> PyResult<bool> {
        let found = self.0.contains(key)?.now(key.py())?;
        Ok(found.bind(key.py()).cast::<PyBool>()?.is_true())
    }

    fn __iter__(&self, py: Python<'_>) -> PyResult<Scan> {
        Ok(Scan::keys(self.0.share(py), self.0.scan(false, None, None, None, None, None)?))
    }

    fn __bool__(&self) -> bool {
        true
    }

    fn __len__(&self) -> PyResult<usize> {
        // Raise TypeError: `list(bucket)` asks for the length first and ignores only this error.
        Err(PyTypeError::new_err("a bucket has no len(): count() reads all its keys"))
    }

    fn __repr__(slf: &Bound<'_, Self>) -> PyResult<String> {
        Ok(format!("<ringkeep.{} {:?}>", slf.get_type().name()?, slf.get().name()))
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.0.resolve)
    }
}
