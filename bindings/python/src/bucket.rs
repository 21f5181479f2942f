//! The methods of a bucket that `operations.rs` does not have: those that call a function, return a handle or
//! take several keys, and the dict protocol. Methods whose names begin with `_` are parts that `ringkeep.aio`
//! combines itself.

use std::borrow::Cow;

use pyo3::exceptions::{PyException, PyKeyError, PyTypeError};
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyTuple;
use pyo3::{IntoPyObjectExt, PyTraverseError, PyVisit};
use ringkeep_surface::{BucketHandle, Operation, Reply, Result, WriteOptions};

use crate::buffers::{Codec, bytes_of, frozen_key};
use crate::call::{Caller, callback, finished, or_raise};
use crate::entry::Entry;
use crate::errors::invalid;
use crate::feed::Feed;
use crate::many::{self, Keys, Puts};
use crate::mirror::{Mirror, MirrorSource};
use crate::queue::Queue;
use crate::scan::{Scan, Yields};
use crate::strong::{Lock, Transaction};
use crate::view::View;
use crate::{Named, Object, options};

/// A named keyspace with its own replication and conflict rules.
#[pyclass(frozen, generic, mapping, subclass, module = "ringkeep")]
pub(crate) struct Bucket {
    pub(crate) handle: BucketHandle,
    pub(crate) view: View,
    pub(crate) caller: Caller,
}

impl Bucket {
    /// Returns a handle that this process can use, also after a fork.
    #[inline]
    pub(crate) fn handle(&self, py: Python<'_>) -> PyResult<Cow<'_, BucketHandle>> {
        let Some(store) = self.handle.inherited_store() else {
            return Ok(Cow::Borrowed(&self.handle));
        };
        let mut handle = crate::store::own(py, &store)?.bucket(Some(self.handle.name()));
        if self.view.resolve.is_some() {
            handle = handle.and_then(BucketHandle::with_siblings);
        }
        or_raise(py, handle).map(Cow::Owned)
    }

    /// The same bucket without its function `resolve`.
    fn plain(&self) -> Self {
        Self {
            handle: self.handle.clone(),
            view: View {
                codec: self.view.codec.clone(),
                resolve: None,
            },
            caller: self.caller.clone(),
        }
    }

    /// Runs an operation and converts its reply.
    pub(crate) fn run(&self, py: Python<'_>, operation: Operation) -> PyResult<Py<PyAny>> {
        self.run_then(py, operation, |py, view, reply| view.object(py, reply))
    }

    /// Like `run`, for an operation that may read a lot of data.
    pub(crate) fn run_long(&self, py: Python<'_>, operation: Operation) -> PyResult<Py<PyAny>> {
        let view = self.view.share(py);
        self.caller.run_long(
            py,
            self.handle(py)?.run(operation),
            |py: Python<'_>, reply| view.object(py, reply),
        )
    }

    /// Like `run`, with another conversion.
    pub(crate) fn run_then(
        &self,
        py: Python<'_>,
        operation: Operation,
        finish: impl FnOnce(Python<'_>, View, Result<Reply>) -> PyResult<Py<PyAny>> + Send + 'static,
    ) -> PyResult<Py<PyAny>> {
        let view = self.view.share(py);
        self.caller.run(
            py,
            self.handle(py)?.run(operation),
            |py: Python<'_>, reply| finish(py, view, reply),
        )
    }

    /// Runs an operation that replies with a handle, and wraps that in an object with this bucket's codec.
    pub(crate) fn start<H, T>(
        &self,
        py: Python<'_>,
        operation: Operation,
        wrap: impl FnOnce(H, Codec, Caller) -> T + Send + 'static,
    ) -> PyResult<Py<PyAny>>
    where
        H: TryFrom<Reply, Error = ringkeep_surface::Error> + 'static,
        T: for<'py> IntoPyObject<'py> + 'static,
    {
        let caller = self.caller.clone();
        self.run_then(py, operation, move |py, view, reply| match reply {
            Ok(handle @ (Reply::Lock(_) | Reply::Claim(_) | Reply::Feed(_) | Reply::Mirror(_))) => {
                wrap(view.content(py, Ok(handle))?, view.codec, caller).into_py_any(py)
            }
            other => view.object(py, other),
        })
    }

    fn begin(
        &self,
        py: Python<'_>,
        operation: &'static str,
        timeout: Option<&Object<'_>>,
        retry: Option<&Object<'_>>,
    ) -> PyResult<Transaction> {
        let WriteOptions { timeout, retry, .. } = options::change(None, timeout, retry)?;
        let handle = or_raise(
            py,
            self.handle(py)?.begin(operation, timeout, retry.as_deref()),
        )?;
        Ok(Transaction::new(
            handle,
            self.view.codec.clone(),
            self.caller.clone(),
        ))
    }
}

#[pymethods]
impl Bucket {
    /// The bucket's name.
    #[getter]
    fn name(&self) -> &str {
        self.handle.name()
    }

    /// Returns the value that the resolver picks, or the default if the key is absent.
    #[pyo3(signature = (key, default=None, /, **options))]
    fn get(
        &self,
        key: &Object<'_>,
        default: Option<Py<PyAny>>,
        options: Option<&Named<'_>>,
    ) -> PyResult<Py<PyAny>> {
        let py = key.py();
        let key = bytes_of(key, "key")?;
        let options = options::read(options)?;
        // A `resolve` function needs all siblings.
        let operation = match self.view.resolve {
            None => Operation::Get { key, options },
            Some(_) => Operation::Read { key, options },
        };
        self.run_then(py, operation, |py, view, reply| {
            view.value(py, reply, default)
        })
    }

    /// Reads all siblings, calls `fn` with them and stores the value that it returns. If `fn` returns None,
    /// the key is deleted. If it raises an exception, nothing changes. For eventual buckets; strong ones have
    /// `update`.
    #[pyo3(signature = (key, r#fn, /, **options))]
    fn merge(
        &self,
        key: &Object<'_>,
        r#fn: &Object<'_>,
        options: Option<&Named<'_>>,
    ) -> PyResult<Py<PyAny>> {
        let py = key.py();
        let key = &frozen_key(key)?;
        let entry = self._read_to_merge(key, options)?.into_bound(py);
        let value = callback(r#fn, entry.getattr("siblings")?)?;
        self._write_merged(key, entry.cast()?, &value, options)
    }

    /// First half of `merge`: reads all siblings with the options of the write.
    #[pyo3(signature = (key, /, **options))]
    fn _read_to_merge(&self, key: &Object<'_>, options: Option<&Named<'_>>) -> PyResult<Py<PyAny>> {
        let py = key.py();
        let key = bytes_of(key, "key")?;
        let options = options::write(options, None)?;
        let limit = Some(or_raise(py, self.handle(py)?.time_limit(options.timeout))?);
        self.run_then(
            py,
            Operation::ReadToMerge { key, options },
            move |py, view, reply| {
                Entry {
                    entry: view.content(py, reply)?,
                    view,
                    limit,
                }
                .into_py_any(py)
            },
        )
    }

    /// Second half of `merge`: stores the value that the user's function returned, with the context of the
    /// read. None deletes the key.
    #[pyo3(signature = (key, entry, value, /, **options))]
    fn _write_merged(
        &self,
        key: &Object<'_>,
        entry: &Bound<'_, Entry>,
        value: &Object<'_>,
        options: Option<&Named<'_>>,
    ) -> PyResult<Py<PyAny>> {
        let py = key.py();
        let key = bytes_of(key, "key")?;
        let read = entry.get();
        let mut options = options::write(options, None)?;
        options.context = Some(read.entry.context().clone());
        options.ttl = options.ttl.or(read.entry.kept_ttl());
        if let Some(limit) = read.limit {
            options.timeout = or_raise(py, limit.left().map_err(|error| error.during("merge")))?;
        }
        let (stored, operation) = if value.is_none() {
            (py.None(), Operation::Delete { key, options })
        } else {
            let bytes = self.view.codec.encode(value)?;
            (
                self.view.codec.stored(value, &bytes),
                Operation::Put {
                    key,
                    value: bytes,
                    options,
                },
            )
        };
        self.run_then(py, operation, |py, view, reply| {
            view.or_raise(py, reply).map(|_| stored)
        })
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
        let py = key.py();
        let key = &frozen_key(key)?;
        let transaction = self.begin(py, "update", timeout, retry)?;
        if transaction.has_taken_effect(retry)? {
            return transaction.get(key, None);
        }
        loop {
            let value = callback(r#fn, transaction.get(key, None)?)?;
            if value.is_none() {
                transaction.delete(key)?;
            } else {
                transaction.put(key, &value, ttl)?;
            }
            // A transaction reads its own writes.
            let after = transaction.get(key, None)?;
            if transaction._commit(py)?.is_truthy(py)? {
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
        let transaction = self.begin(py, "transaction", timeout, retry)?;
        if transaction.has_taken_effect(retry)? {
            return Ok(py.None());
        }
        loop {
            let result = transaction.run(r#fn);
            // After a conflict, an exception only ends this run. Ctrl-C still ends the call.
            let ends = |error: &PyErr| {
                !transaction._conflicted() || !error.is_instance_of::<PyException>(py)
            };
            if result.as_ref().is_err_and(ends) || transaction._commit(py)?.is_truthy(py)? {
                return result.map(Bound::unbind);
            }
        }
    }

    /// Begins a transaction, or one for an `update`.
    #[pyo3(signature = (timeout, is_update, /))]
    fn _begin(
        &self,
        py: Python<'_>,
        timeout: Option<&Object<'_>>,
        is_update: bool,
    ) -> PyResult<Transaction> {
        self.begin(
            py,
            if is_update { "update" } else { "transaction" },
            timeout,
            None,
        )
    }

    /// Takes a lock, which is free again after `with`. Only in strong buckets.
    ///
    /// At most `permits` processes hold it, unless one is paused for longer than `ttl` seconds; see `Lock`.
    /// Others get it in the order of their arrival. This waits up to `wait` seconds, by default as long as the
    /// `ttl`, and then raises ConditionFailed. `wait=0` does not wait.
    #[pyo3(
        signature = (key, /, *, ttl=None, wait=None, permits=None),
        text_signature = "($self, key, /, *, ttl=10, wait=None, permits=1)"
    )]
    fn lock(
        &self,
        key: &Object<'_>,
        ttl: Option<&Object<'_>>,
        wait: Option<&Object<'_>>,
        permits: Option<&Object<'_>>,
    ) -> PyResult<Py<PyAny>> {
        let operation = Operation::Lock {
            key: bytes_of(key, "key")?,
            options: options::lock(ttl, wait, permits)?,
        };
        self.start(key.py(), operation, |handle, _, caller| Lock {
            handle,
            caller,
        })
    }

    /// Returns the value of a key. If it has none, stores and returns what `compute()` returns. Only in strong
    /// buckets.
    ///
    /// One process computes. The others wait for it up to `wait` seconds, and then raise Timeout. If `compute`
    /// raises an exception or its process dies, the next one computes. If the key is written or deleted meanwhile,
    /// the result is not stored.
    #[pyo3(
        signature = (key, compute, /, *, ttl=None, wait=None),
        text_signature = "($self, key, compute, /, *, ttl=None, wait=60)"
    )]
    fn get_or_set(
        &self,
        key: &Object<'_>,
        compute: &Object<'_>,
        ttl: Option<&Object<'_>>,
        wait: Option<&Object<'_>>,
    ) -> PyResult<Py<PyAny>> {
        let py = key.py();
        let key = &frozen_key(key)?;
        let found = self._get_or_lock(key, compute, ttl, wait)?;
        let Ok(lock) = found.bind(py).cast::<Lock>() else {
            return Ok(found);
        };
        let stored = compute
            .call0()
            .and_then(|value| self._fill(lock.get(), &finished(&value)?, ttl));
        // The lock only spares others the work, so its loss is no failure.
        match lock.get().release(py) {
            Err(interrupt) if !interrupt.is_instance_of::<PyException>(py) => Err(interrupt),
            _ => stored,
        }
    }

    /// First half of `get_or_set`: checks all arguments, and returns the value or a `Lock`.
    #[pyo3(signature = (key, compute, ttl, wait, /))]
    fn _get_or_lock(
        &self,
        key: &Object<'_>,
        compute: &Object<'_>,
        ttl: Option<&Object<'_>>,
        wait: Option<&Object<'_>>,
    ) -> PyResult<Py<PyAny>> {
        if !compute.is_callable() {
            return Err(invalid(
                key.py(),
                "compute is not callable: pass a function that returns the value",
            ));
        }
        ttl.map(options::ttl).transpose()?;
        let operation = Operation::GetOrLock {
            key: bytes_of(key, "key")?,
            wait: options::time("wait", wait)?,
        };
        self.start(key.py(), operation, |handle, _, caller| Lock {
            handle,
            caller,
        })
    }

    /// Second half of `get_or_set`: stores a value unless its key has changed, and returns it as a read would.
    #[pyo3(signature = (lock, value, ttl, /))]
    fn _fill(
        &self,
        lock: &Lock,
        value: &Object<'_>,
        ttl: Option<&Object<'_>>,
    ) -> PyResult<Py<PyAny>> {
        let py = value.py();
        let bytes = self.view.codec.encode(value)?;
        let stored = self.view.codec.decode(py, &bytes)?;
        let filling = lock.handle.fill(bytes, options::change(ttl, None, None)?);
        self.caller.run(py, filling, |py: Python<'_>, filled| {
            or_raise(py, filled).map(|()| stored)
        })
    }

    /// Returns the queue of jobs with this name. It needs no creation. Only in strong buckets.
    ///
    /// A job that was claimed `max_attempts` times and not done moves to the dead jobs. After its first failure, it
    /// waits up to `backoff` seconds, and then four times as long each time.
    #[pyo3(signature = (name, /, *, max_attempts=None, backoff=None), text_signature = "($self, name, /, *, max_attempts=5, backoff=4)")]
    fn queue(
        &self,
        name: &Object<'_>,
        max_attempts: Option<&Object<'_>>,
        backoff: Option<&Object<'_>>,
    ) -> PyResult<Queue> {
        Ok(Queue {
            backoff: options::time("backoff", backoff)?,
            bucket: self.plain(),
            name: bytes_of(name, "name")?,
            max_attempts: max_attempts
                .map(|most| options::count("max_attempts", most))
                .transpose()?,
        })
    }

    /// Follows a key, or all keys with a prefix. Yields a `Change` for each present value, and then for each
    /// change.
    ///
    /// A key never goes back to an older state, but states in between may be skipped. If the cluster is away for
    /// `timeout` seconds, a step raises a retryable error, and the watch can go on.
    #[pyo3(signature = (key=None, /, *, prefix=None, timeout=None))]
    fn watch(
        &self,
        py: Python<'_>,
        key: Option<&Object<'_>>,
        prefix: Option<&Object<'_>>,
        timeout: Option<&Object<'_>>,
    ) -> PyResult<Py<PyAny>> {
        let operation = Operation::Watch {
            key: key.map(|key| bytes_of(key, "key")).transpose()?,
            prefix: prefix
                .map(|prefix| bytes_of(prefix, "prefix"))
                .transpose()?,
            timeout: options::timeout(timeout)?,
        };
        self.start(py, operation, Feed::new)
    }

    /// Yields each `Message` that is published on a channel from now on, at most once, and in the order of each
    /// publisher.
    #[pyo3(signature = (channel, /))]
    fn subscribe(&self, channel: &Object<'_>) -> PyResult<Py<PyAny>> {
        self.start(
            channel.py(),
            Operation::Subscribe {
                channel: bytes_of(channel, "channel")?,
            },
            Feed::new,
        )
    }

    /// Returns a read-only mapping in memory with all keys of a prefix, which stays current.
    ///
    /// While the cluster is away, it has old values; beyond `max_age` seconds, reads raise QuorumUnavailable.
    /// It fails if it needs more than `max_bytes`, by default 64 MiB.
    #[pyo3(
        signature = (*, prefix=None, max_age=None, max_bytes=None, timeout=None),
        text_signature = "($self, *, prefix=b'', max_age=None, max_bytes=None, timeout=None)"
    )]
    fn mirror(
        &self,
        py: Python<'_>,
        prefix: Option<&Object<'_>>,
        max_age: Option<&Object<'_>>,
        max_bytes: Option<&Object<'_>>,
        timeout: Option<&Object<'_>>,
    ) -> PyResult<Py<PyAny>> {
        let source = MirrorSource {
            bucket: self.plain(),
            prefix: prefix
                .map(|prefix| bytes_of(prefix, "prefix"))
                .transpose()?
                .unwrap_or_default(),
            max_age: options::time("max_age", max_age)?,
            max_bytes: max_bytes
                .map(|most| options::count("max_bytes", most))
                .transpose()?,
            timeout: options::timeout(timeout)?,
        };
        self.start(py, source.operation(), |handle, _, _| {
            Mirror::new(handle, source)
        })
    }

    /// Returns a dict of the keys that have a value. Raises PartialFailure with the keys that failed.
    #[pyo3(signature = (keys, /, **options))]
    fn get_many(&self, keys: &Object<'_>, options: Option<&Named<'_>>) -> PyResult<Py<PyAny>> {
        let py = keys.py();
        let given = Keys::new(keys)?;
        let options = options::read(options)?;
        let keys = given.bytes();
        let operation = match self.view.resolve {
            None => Operation::GetMany { keys, options },
            Some(_) => Operation::ReadMany { keys, options },
        };
        self.run_then(py, operation, |py, view, reply| match reply {
            Ok(Reply::Entries(entries)) => {
                given.dict(py, entries, &view.codec, |entry| view.resolved(py, &entry))
            }
            reply => given.dict(py, view.content(py, reply)?, &view.codec, |value| {
                view.decoded(py, value)
            }),
        })
    }

    /// Stores any number of values, from a mapping or an iterable of pairs.
    ///
    /// It reads a generator step by step, so the items may exceed the memory. If some items fail, it stores the
    /// others and raises PartialFailure. After 1,000 failures it reads no more.
    #[pyo3(signature = (items, /, **options))]
    fn put_many(&self, items: &Object<'_>, options: Option<&Named<'_>>) -> PyResult<Py<PyAny>> {
        let py = items.py();
        let pairs = many::pairs(items)?;
        let mut puts = self._puts(py, options)?;
        while puts.read(&pairs)? {
            puts.store(py, false)?;
        }
        puts.store(py, true)
    }

    /// Begins to store any number of values.
    #[pyo3(signature = (**options))]
    fn _puts(&self, py: Python<'_>, options: Option<&Named<'_>>) -> PyResult<Puts> {
        Puts::new(py, self, options::write(options, None)?)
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
        Scan::new(
            py,
            self,
            options::range(&self.caller, [prefix, start, end], limit, options)?,
            Yields::Items,
        )
    }

    /// Shows which nodes store a key, what each replica holds and what reads would return now.
    #[pyo3(signature = (key, /))]
    fn explain(&self, key: &Object<'_>) -> PyResult<Py<PyAny>> {
        static EXPLANATION: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
        self.run_then(
            key.py(),
            Operation::Explain {
                key: bytes_of(key, "key")?,
            },
            |py, view, reply| {
                let json = view.object(py, reply)?;
                Ok(EXPLANATION
                    .import(py, "ringkeep._admin", "_explanation")?
                    .call1((json,))?
                    .unbind())
            },
        )
    }

    fn __getitem__(&self, key: &Object<'_>) -> PyResult<Py<PyAny>> {
        item(key, |absent| self.get(key, Some(absent), None))
    }

    fn __setitem__(&self, key: &Object<'_>, value: &Object<'_>) -> PyResult<()> {
        self.put(key.py(), key, value, None, None).map(drop)
    }

    fn __delitem__(&self, key: &Object<'_>) -> PyResult<()> {
        self.delete(key.py(), key, None, None).map(drop)
    }

    /// Whether a key has a value, even if it is in conflict.
    fn __contains__(&self, key: &Object<'_>) -> PyResult<bool> {
        let entry = self.read(key.py(), key, None)?.into_bound(key.py());
        Ok(!entry.cast::<Entry>()?.get().entry.siblings().is_empty())
    }

    fn __iter__(&self, py: Python<'_>) -> PyResult<Scan> {
        Scan::new(
            py,
            self,
            options::range(&self.caller, [None; 3], None, None)?,
            Yields::Keys,
        )
    }

    fn __bool__(&self) -> bool {
        true
    }

    fn __len__(&self) -> PyResult<usize> {
        // Raise TypeError: `list(bucket)` asks for the length first and ignores only this error.
        Err(PyTypeError::new_err(
            "a bucket has no len(): count() reads all its keys",
        ))
    }

    fn __repr__(slf: &Bound<'_, Self>) -> PyResult<String> {
        Ok(format!(
            "<ringkeep.{} {:?}>",
            slf.get_type().name()?,
            slf.get().name()
        ))
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.view.resolve)
    }
}

/// Returns the value of `object[key]`, or raises `KeyError`. `get` returns its argument if the key is absent.
pub(crate) fn item(
    key: &Object<'_>,
    get: impl FnOnce(Py<PyAny>) -> PyResult<Py<PyAny>>,
) -> PyResult<Py<PyAny>> {
    let py = key.py();
    // JSON null decodes to None, so absence needs a marker that no value can equal.
    let absent = PyTuple::new(py, [key])?.into_any().unbind();
    let value = get(absent.clone_ref(py))?;
    if value.is(&absent) {
        Err(PyKeyError::new_err(key.clone().unbind()))
    } else {
        Ok(value)
    }
}
