//! A bucket handle with its codec and resolver. Each operation is defined once, for both the sync and the
//! asyncio API.

use bytes::Bytes;
use pyo3::exceptions::PyKeyError;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyDict, PyList, PyString, PyTuple};
use ringkeep_surface::{BucketHandle, LockHandle, Op, Result, ScanHandle, TimeLimit};

use crate::buffers::{Codec, bytes_of};
use crate::call::{Call, callback};
use crate::entry::{Entry, Receipt};
use crate::errors::{invalid, raise, raise_decoded};
use crate::many::{self, Puts};
use crate::options::{lock_options, read_options, scan_options, step_options, timeout, whole, write_options};
use crate::strong::Steps;

type Object<'py> = Bound<'py, PyAny>;
/// Result of a `get`.
type Found = Option<Bytes>;
/// One result per item, in the order of the items.
type Each<T> = Vec<Result<T>>;
type Options<'a, 'py> = Option<&'a Bound<'py, PyDict>>;

/// The state of a Python bucket object.
pub(crate) struct Keyspace {
    pub(crate) handle: BucketHandle,
    pub(crate) codec: Codec,
    pub(crate) resolve: Option<Py<PyAny>>,
}

/// Converts the result of an operation to a Python object.
pub(crate) trait Finish<T>: FnOnce(Python<'_>, T) -> PyResult<Py<PyAny>> + Send + 'static {}
impl<T, F: FnOnce(Python<'_>, T) -> PyResult<Py<PyAny>> + Send + 'static> Finish<T> for F {}

impl Keyspace {
    pub(crate) fn new(handle: BucketHandle, codec: Codec, resolve: Option<Py<PyAny>>) -> Self {
        Self { handle, codec, resolve }
    }

    /// Clones the keyspace. Each clone has its own reference to the resolver, as Python's garbage collector
    /// requires.
    pub(crate) fn share(&self, py: Python<'_>) -> Self {
        let resolve = self.resolve.as_ref().map(|resolve| resolve.clone_ref(py));
        Self { handle: self.handle.clone(), codec: self.codec, resolve }
    }

    /// Returns the decoded value that the resolver picks.
    pub(crate) fn shown(
        &self,
        py: Python<'_>,
        entry: &ringkeep_surface::Entry,
    ) -> PyResult<Option<Py<PyAny>>> {
        if let Some(resolve) = &self.resolve
            && entry.conflicted()
        {
            let value = callback(resolve.bind(py), PyList::new(py, self.siblings(py, entry)?)?)?;
            return Ok(Some(self.codec.stored(&value, &self.codec.encode(&value)?)));
        }
        let value = entry.value().map_err(|error| raise_decoded(py, &error, self.codec))?;
        value.map(|value| self.codec.decode(py, &value.bytes)).transpose()
    }

    /// Decodes all live values of a key.
    pub(crate) fn siblings(
        &self,
        py: Python<'_>,
        entry: &ringkeep_surface::Entry,
    ) -> PyResult<Vec<Py<PyAny>>> {
        entry.siblings().iter().map(|value| self.codec.decode(py, &value.bytes)).collect()
    }

    pub(crate) fn get(
        &self,
        key: &Object<'_>,
        default: Option<Py<PyAny>>,
        options: Options<'_, '_>,
    ) -> PyResult<Call<Found, impl Finish<Found> + use<>>> {
        let op = self.handle.get(bytes_of(key, "key")?, read_options(options)?);
        Ok(Call::new(op, to_value(self.codec, default)).with_codec(self.codec))
    }

    /// `get` for handles with a `resolve` function, which needs all siblings.
    pub(crate) fn get_resolved(
        &self,
        key: &Object<'_>,
        default: Option<Py<PyAny>>,
        options: Options<'_, '_>,
    ) -> PyResult<Call<ringkeep_surface::Entry, impl Finish<ringkeep_surface::Entry> + use<>>> {
        let op = self.handle.read(bytes_of(key, "key")?, read_options(options)?);
        let keyspace = self.share(key.py());
        Ok(Call::new(op, move |py, entry: ringkeep_surface::Entry| {
            Ok(keyspace.shown(py, &entry)?.or(default).unwrap_or_else(|| py.None()))
        }))
    }

    pub(crate) fn read(
        &self,
        key: &Object<'_>,
        options: Options<'_, '_>,
    ) -> PyResult<Call<ringkeep_surface::Entry, impl Finish<ringkeep_surface::Entry> + use<>>> {
        let op = self.handle.read(bytes_of(key, "key")?, read_options(options)?);
        Ok(Call::new(op, self.to_entry(key.py(), None)))
    }

    /// Whether a key has a value, even if it is in conflict.
    pub(crate) fn contains(
        &self,
        key: &Object<'_>,
    ) -> PyResult<Call<ringkeep_surface::Entry, impl Finish<ringkeep_surface::Entry> + use<>>> {
        let op = self.handle.read(bytes_of(key, "key")?, read_options(None)?);
        Ok(Call::new(op, |py, entry: ringkeep_surface::Entry| {
            Ok((!entry.siblings().is_empty()).into_pyobject(py)?.to_owned().into_any().unbind())
        }))
    }

    pub(crate) fn put(
        &self,
        key: &Object<'_>,
        value: &Object<'_>,
        context: Option<&Object<'_>>,
        options: Options<'_, '_>,
    ) -> PyResult<Call<ringkeep_surface::Receipt, impl Finish<ringkeep_surface::Receipt> + use<>>> {
        let (key, value) = (bytes_of(key, "key")?, self.codec.encode(value)?);
        let op = self.handle.put(key, value, write_options(options, context)?);
        Ok(Call::new(op, to_receipt).with_codec(self.codec))
    }

    pub(crate) fn delete(
        &self,
        key: &Object<'_>,
        context: Option<&Object<'_>>,
        options: Options<'_, '_>,
    ) -> PyResult<Call<ringkeep_surface::Receipt, impl Finish<ringkeep_surface::Receipt> + use<>>> {
        let op = self.handle.delete(bytes_of(key, "key")?, write_options(options, context)?);
        Ok(Call::new(op, to_receipt).with_codec(self.codec))
    }

    /// First half of `merge`: reads all siblings with the options of the write.
    pub(crate) fn read_to_merge(
        &self,
        key: &Object<'_>,
        options: Options<'_, '_>,
    ) -> PyResult<Call<ringkeep_surface::Entry, impl Finish<ringkeep_surface::Entry> + use<>>> {
        let (py, key, options) = (key.py(), bytes_of(key, "key")?, write_options(options, None)?);
        let limit = self.handle.time_limit(options.timeout).map_err(|error| raise(py, &error))?;
        Ok(Call::new(self.handle.read_to_merge(key, &options), self.to_entry(py, Some(limit))))
    }

    /// Second half of `merge`: stores the value that the user's function returned, with the context of the
    /// read. None deletes the key.
    pub(crate) fn write_merged(
        &self,
        key: &Object<'_>,
        entry: &Bound<'_, Entry>,
        value: &Object<'_>,
        options: Options<'_, '_>,
    ) -> PyResult<Call<ringkeep_surface::Receipt, impl Finish<ringkeep_surface::Receipt> + use<>>> {
        let mut options = write_options(options, None)?;
        let read = entry.get();
        options.context = Some(read.entry.context().clone());
        options.ttl = options.ttl.or(read.entry.kept_ttl());
        if let Some(limit) = read.limit {
            options.timeout = limit.left().map_err(|error| raise(key.py(), &error.during("merge")))?;
        }
        let key = bytes_of(key, "key")?;
        let (op, stored) = if value.is_none() {
            (self.handle.delete(key, options), value.py().None())
        } else {
            let bytes = self.codec.encode(value)?;
            let stored = self.codec.stored(value, &bytes);
            (self.handle.put(key, bytes, options), stored)
        };
        Ok(Call::new(op, move |_: Python<'_>, _| Ok(stored)))
    }

    pub(crate) fn incr(
        &self,
        key: &Object<'_>,
        by: Option<&Object<'_>>,
        ttl: Option<&Object<'_>>,
        timeout: Option<&Object<'_>>,
        retry: Option<&Object<'_>>,
    ) -> PyResult<Call<i64, impl Finish<i64> + use<>>> {
        let by = by.map_or(Ok(1), |by| whole("by", by))?;
        let op = self.handle.incr(bytes_of(key, "key")?, by, step_options(ttl, timeout, retry)?);
        Ok(Call::new(op, |py: Python<'_>, sum: i64| Ok(sum.into_pyobject(py)?.into_any().unbind())))
    }

    pub(crate) fn append(
        &self,
        key: &Object<'_>,
        value: &Object<'_>,
        ttl: Option<&Object<'_>>,
        timeout: Option<&Object<'_>>,
        retry: Option<&Object<'_>>,
    ) -> PyResult<Call<u64, impl Finish<u64> + use<>>> {
        if self.codec == Codec::Json {
            return Err(invalid(key.py(), "cannot append to a JSON value; use update"));
        }
        let (key, value) = (bytes_of(key, "key")?, self.codec.encode(value)?);
        Ok(Call::new(self.handle.append(key, value, step_options(ttl, timeout, retry)?), to_int))
    }

    pub(crate) fn begin(
        &self,
        py: Python<'_>,
        operation: &'static str,
        limit: Option<&Object<'_>>,
        retry: Option<&Object<'_>>,
    ) -> PyResult<Steps> {
        let retry = retry.map(|request| crate::options::text("retry", request)).transpose()?;
        let transaction = self
            .handle
            .begin(operation, timeout(limit)?, retry.as_deref())
            .map_err(|error| raise(py, &error))?;
        Ok(Steps { transaction, codec: self.codec })
    }

    pub(crate) fn lock(
        &self,
        key: &Object<'_>,
        ttl: Option<&Object<'_>>,
        wait: Option<&Object<'_>>,
    ) -> PyResult<Op<LockHandle>> {
        Ok(self.handle.lock(bytes_of(key, "key")?, lock_options(ttl, wait)?))
    }

    pub(crate) fn get_many(
        &self,
        keys: &Object<'_>,
        options: Options<'_, '_>,
    ) -> PyResult<Call<Each<Found>, impl Finish<Each<Found>> + use<>>> {
        let keys = many::keys(keys)?;
        let op = self.handle.get_many(keys.bytes().collect(), read_options(options)?);
        let codec = self.codec;
        Ok(Call::new(op, move |py, found| {
            keys.dict(py, found, codec, |value: Found| {
                value.map(|value| codec.decode(py, &value)).transpose()
            })
        }))
    }

    /// `get_many` for handles with a `resolve` function, which needs all siblings.
    pub(crate) fn get_many_resolved(
        &self,
        keys: &Object<'_>,
        options: Options<'_, '_>,
    ) -> PyResult<Call<Each<ringkeep_surface::Entry>, impl Finish<Each<ringkeep_surface::Entry>> + use<>>>
    {
        let keyspace = self.share(keys.py());
        let keys = many::keys(keys)?;
        let op = self.handle.read_many(keys.bytes().collect(), read_options(options)?);
        Ok(Call::new(op, move |py, found| {
            keys.dict(py, found, keyspace.codec, |entry| keyspace.shown(py, &entry))
        }))
    }

    /// Begins to store any number of values.
    pub(crate) fn put_many(&self, py: Python<'_>, options: Options<'_, '_>) -> PyResult<Puts> {
        let options = write_options(options, None)?;
        let limit = self.handle.time_limit(options.timeout).map_err(|error| raise(py, &error))?;
        Ok(Puts::new(self.handle.clone(), self.codec, options, limit))
    }

    pub(crate) fn explain(&self, key: &Object<'_>) -> PyResult<Call<String, impl Finish<String> + use<>>> {
        let op = self.handle.explain(bytes_of(key, "key")?);
        Ok(Call::new(op, |py: Python<'_>, json: String| {
            static EXPLANATION: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
            let made = EXPLANATION.import(py, "ringkeep._admin", "_explanation")?.call1((json,))?;
            Ok(made.unbind())
        }))
    }

    pub(crate) fn scan(
        &self,
        event_loop: bool,
        prefix: Option<&Object<'_>>,
        start: Option<&Object<'_>>,
        end: Option<&Object<'_>>,
        limit: Option<&Object<'_>>,
        options: Options<'_, '_>,
    ) -> PyResult<ScanHandle> {
        Ok(self.handle.scan(scan_options(event_loop, prefix, start, end, limit, options)?))
    }

    pub(crate) fn count(
        &self,
        event_loop: bool,
        prefix: Option<&Object<'_>>,
    ) -> PyResult<Call<u64, impl Finish<u64> + use<>>> {
        Ok(Call::new(self.handle.count(scan_options(event_loop, prefix, None, None, None, None)?), to_int))
    }

    pub(crate) fn clear(
        &self,
        event_loop: bool,
        prefix: Option<&Object<'_>>,
    ) -> PyResult<Call<u64, impl Finish<u64> + use<>>> {
        Ok(Call::new(self.handle.clear(scan_options(event_loop, prefix, None, None, None, None)?), to_int))
    }

    fn to_entry(
        &self,
        py: Python<'_>,
        limit: Option<TimeLimit>,
    ) -> impl Finish<ringkeep_surface::Entry> + use<> {
        let keyspace = self.share(py);
        move |py: Python<'_>, entry| Ok(Py::new(py, Entry { entry, keyspace, limit })?.into_any())
    }
}

/// Decodes the value of a `get`.
pub(crate) fn to_value(codec: Codec, default: Option<Py<PyAny>>) -> impl Finish<Found> {
    move |py: Python<'_>, value: Found| match value {
        Some(value) => codec.decode(py, &value),
        None => Ok(default.unwrap_or_else(|| py.None())),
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
    if value.is(&absent) { Err(PyKeyError::new_err(key.clone().unbind())) } else { Ok(value) }
}

fn to_receipt(py: Python<'_>, receipt: ringkeep_surface::Receipt) -> PyResult<Py<PyAny>> {
    Ok(Py::new(py, Receipt(receipt))?.into_any())
}

fn to_int(py: Python<'_>, count: u64) -> PyResult<Py<PyAny>> {
    Ok(count.into_pyobject(py)?.into_any().unbind())
}

/// Converts a scanned item to a tuple of key and value.
pub(crate) fn pair(
    py: Python<'_>,
    keyspace: &Keyspace,
    item: &ringkeep_surface::ScanItem,
) -> PyResult<Py<PyAny>> {
    let value = keyspace.shown(py, &item.entry)?;
    Ok((PyBytes::new(py, &item.key), value).into_pyobject(py)?.into_any().unbind())
}

/// Validates the arguments of `Store.bucket` and creates the keyspace.
pub(crate) fn typed(
    handle: BucketHandle,
    codec: Option<&Object<'_>>,
    resolve: Option<Object<'_>>,
) -> PyResult<Keyspace> {
    let codec = match codec {
        None => Codec::Bytes,
        Some(codec) => match codec.cast::<PyString>() {
            Ok(name) => Codec::named(codec.py(), name.to_str()?)?,
            Err(_) => return Err(invalid(codec.py(), "codec is not bytes, utf8 or json")),
        },
    };
    if let Some(resolve) = &resolve
        && !resolve.is_callable()
    {
        return Err(invalid(resolve.py(), "resolve is not callable"));
    }
    let handle = if resolve.is_some() { handle.with_siblings() } else { handle };
    Ok(Keyspace::new(handle, codec, resolve.map(Bound::unbind)))
}
