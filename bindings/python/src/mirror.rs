//! Mirrors. A value is decoded at its first read, and the object is kept until the value changes.

#![expect(
    clippy::disallowed_types,
    reason = "reads must be as fast as a dict's, and no order is visible"
)]

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use pyo3::exceptions::PyKeyError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyIterator, PyList};
use ringkeep_surface::sync::Mutex;
use ringkeep_surface::{Error, ErrorKind, MirrorHandle, Operation};

use crate::bucket::Bucket;
use crate::buffers::with_bytes;
use crate::call::{or_raise, wait};
use crate::{Object, options};

/// A read-only mapping in memory that stays current. Reads never wait.
///
/// It takes keys as `str` or bytes, and yields them as bytes. All readers get the same decoded objects, so do
/// not change them.
#[pyclass(frozen, generic, mapping, module = "ringkeep")]
pub(crate) struct Mirror {
    handle: MirrorHandle,
    source: MirrorSource,
    /// The mirror that a forked child has loaded in place of `handle`.
    heir: Mutex<Option<MirrorHandle>>,
    is_closed: AtomicBool,
    // Never locked while Python code runs, which may switch to another reader.
    decoded: Mutex<HashMap<Vec<u8>, Decoded>>,
}

/// The arguments with which a mirror was opened.
pub(crate) struct MirrorSource {
    pub(crate) bucket: Bucket,
    pub(crate) prefix: Bytes,
    pub(crate) max_age: Option<Duration>,
    pub(crate) max_bytes: Option<u64>,
    pub(crate) timeout: Option<Duration>,
}

impl MirrorSource {
    pub(crate) fn operation(&self) -> Operation {
        let Self {
            max_age,
            max_bytes,
            timeout,
            ..
        } = *self;
        Operation::Mirror {
            prefix: self.prefix.clone(),
            max_age,
            max_bytes,
            timeout,
        }
    }
}

struct Decoded {
    /// The last generation of the mirror in which the key was known to have these bytes.
    generation: u64,
    bytes: Bytes,
    object: Py<PyAny>,
}

impl Mirror {
    pub(crate) fn new(handle: MirrorHandle, source: MirrorSource) -> Self {
        Self {
            handle,
            source,
            heir: Mutex::default(),
            is_closed: AtomicBool::new(false),
            decoded: Mutex::default(),
        }
    }

    /// Returns a handle that this process can use. A forked child loads the mirror again at its first read.
    fn handle(&self, py: Python<'_>) -> PyResult<Cow<'_, MirrorHandle>> {
        if !self.handle.is_inherited() {
            return Ok(Cow::Borrowed(&self.handle));
        }
        if let Some(heir) = self.heir.lock().clone().filter(|heir| !heir.is_inherited()) {
            return Ok(Cow::Owned(heir));
        }
        if self.is_closed.load(Ordering::Relaxed) {
            return or_raise(
                py,
                Err(Error::new(
                    ErrorKind::Closed,
                    "the mirror is closed: open a new one",
                )),
            );
        }
        let loaded = wait(
            py,
            self.source.bucket.handle(py)?.run(self.source.operation()),
        )?;
        let heir: MirrorHandle = or_raise(py, loaded.try_into())?;
        *self.heir.lock() = Some(heir.clone());
        self.forget_objects();
        Ok(Cow::Owned(heir))
    }

    fn forget_objects(&self) {
        let decoded = std::mem::take(&mut *self.decoded.lock());
        drop(decoded);
    }

    fn generation(&self, py: Python<'_>) -> PyResult<u64> {
        let handle = self.handle(py)?;
        let mirror = or_raise(py, handle.open())?;
        or_raise(py, mirror.generation())
    }

    fn bytes(&self, py: Python<'_>, key: &[u8]) -> PyResult<Option<Bytes>> {
        let handle = self.handle(py)?;
        let mirror = or_raise(py, handle.open())?;
        or_raise(py, mirror.get(key))
    }

    fn value(&self, key: &Object<'_>) -> PyResult<Option<Py<PyAny>>> {
        let py = key.py();
        with_bytes(key, "key", |key| {
            let generation = self.generation(py)?;
            if let Some(known) = self
                .decoded
                .lock()
                .get(key)
                .filter(|known| known.generation == generation)
            {
                return Ok(Some(known.object.clone_ref(py)));
            }
            self.bytes(py, key)?
                .map(|bytes| self.object(py, key, bytes, generation))
                .transpose()
        })?
    }

    /// Returns the object for bytes that were read in this generation or a later one.
    fn object(
        &self,
        py: Python<'_>,
        key: &[u8],
        bytes: Bytes,
        generation: u64,
    ) -> PyResult<Py<PyAny>> {
        if let Some(known) = self
            .decoded
            .lock()
            .get_mut(key)
            .filter(|known| known.bytes == bytes)
        {
            known.generation = generation;
            return Ok(known.object.clone_ref(py));
        }
        let object = self.source.bucket.view.codec.decode(py, &bytes)?;
        let keys = self.__len__(py)?;
        let handle = self.handle(py)?;
        let mirror = or_raise(py, handle.open())?;
        let mut decoded = self.decoded.lock();
        let replaced = decoded.insert(
            key.to_vec(),
            Decoded {
                generation,
                bytes,
                object: object.clone_ref(py),
            },
        );
        // Forgets deleted keys once they are the majority.
        let mut deleted = Vec::new();
        if decoded.len() > 2 * keys {
            deleted.extend(decoded.extract_if(|key, _| !matches!(mirror.get(key), Ok(Some(_)))));
        }
        // Dropping an object may run Python code, so the lock goes first.
        drop(decoded);
        drop((replaced, deleted));
        Ok(object)
    }
}

#[pymethods]
impl Mirror {
    /// Returns the value, or the default if the key is absent.
    #[pyo3(signature = (key, default=None))]
    fn get(&self, key: &Object<'_>, default: Option<Py<PyAny>>) -> PyResult<Option<Py<PyAny>>> {
        Ok(self.value(key)?.or(default))
    }

    /// The seconds since the mirror was last known to be complete.
    #[getter]
    fn age(&self, py: Python<'_>) -> PyResult<f64> {
        Ok(or_raise(py, self.handle(py)?.open())?.age().as_secs_f64())
    }

    /// Waits until the mirror has every write that was confirmed before this call.
    #[pyo3(signature = (timeout=None))]
    fn sync(&self, py: Python<'_>, timeout: Option<&Object<'_>>) -> PyResult<Py<PyAny>> {
        self.source
            .bucket
            .caller
            .run_plain(py, self.handle(py)?.sync(options::timeout(timeout)?))
    }

    /// Returns the present contents as a dict, in key order.
    fn copy<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let generation = self.generation(py)?;
        let copy = PyDict::new(py);
        let handle = self.handle(py)?;
        let mirror = or_raise(py, handle.open())?;
        for (key, bytes) in or_raise(py, mirror.items())? {
            copy.set_item(
                PyBytes::new(py, &key),
                self.object(py, &key, bytes, generation)?,
            )?;
        }
        Ok(copy)
    }

    /// Returns the present keys. The result does not follow later changes.
    fn keys<'py>(&self, py: Python<'py>) -> PyResult<Object<'py>> {
        py.get_type::<PyDict>()
            .call_method1("fromkeys", (self.__iter__(py)?,))?
            .call_method0("keys")
    }

    /// Returns the present values. The result does not follow later changes.
    fn values<'py>(&self, py: Python<'py>) -> PyResult<Object<'py>> {
        self.copy(py)?.call_method0("values")
    }

    /// Returns the present keys and values. The result does not follow later changes.
    fn items<'py>(&self, py: Python<'py>) -> PyResult<Object<'py>> {
        self.copy(py)?.call_method0("items")
    }

    /// Ends the mirror. Reads then raise Closed. Idempotent.
    fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        self.heir.lock().as_ref().unwrap_or(&self.handle).close();
        self.forget_objects();
    }

    fn __getitem__(&self, key: &Object<'_>) -> PyResult<Py<PyAny>> {
        self.value(key)?
            .ok_or_else(|| PyKeyError::new_err(key.clone().unbind()))
    }

    fn __contains__(&self, key: &Object<'_>) -> PyResult<bool> {
        Ok(with_bytes(key, "key", |bytes| self.bytes(key.py(), bytes))??.is_some())
    }

    fn __len__(&self, py: Python<'_>) -> PyResult<usize> {
        let handle = self.handle(py)?;
        let mirror = or_raise(py, handle.open())?;
        or_raise(py, mirror.len())
    }

    fn __iter__<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyIterator>> {
        let handle = self.handle(py)?;
        let mirror = or_raise(py, handle.open())?;
        let keys = or_raise(py, mirror.keys())?;
        PyList::new(py, keys.iter().map(|key| PyBytes::new(py, key)))?.try_iter()
    }

    fn __eq__(&self, other: &Object<'_>) -> PyResult<bool> {
        self.copy(other.py())?.eq(other)
    }

    fn __enter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    #[pyo3(signature = (kind, error, trace, /))]
    fn __exit__(&self, kind: &Object<'_>, error: &Object<'_>, trace: &Object<'_>) {
        let _unused = (kind, error, trace);
        self.close();
    }
}
