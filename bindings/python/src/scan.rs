//! Scans. Items that are already buffered are returned without releasing the GIL.

use pyo3::prelude::*;
use pyo3::types::PyBytes;
use pyo3::{IntoPyObjectExt, PyTraverseError, PyVisit};
use ringkeep_surface::sync::Mutex;
use ringkeep_surface::{Op, ScanHandle, ScanItem, ScanOptions};

use crate::bucket::Bucket;
use crate::call::Caller;
use crate::view::View;

#[derive(Clone, Copy)]
pub(crate) enum Yields {
    Items,
    Keys,
}

/// Yields keys and values in key order. Conflict is raised for one key only: the next iteration continues
/// after it.
#[pyclass(frozen, generic, module = "ringkeep")]
pub(crate) struct Scan {
    view: View,
    caller: Caller,
    // None after `close`.
    handle: Mutex<Option<ScanHandle>>,
    yields: Yields,
}

impl Scan {
    pub(crate) fn new(
        py: Python<'_>,
        bucket: &Bucket,
        options: ScanOptions,
        yields: Yields,
    ) -> PyResult<Self> {
        let handle = Mutex::new(Some(bucket.handle(py)?.scan(options)));
        Ok(Self {
            view: bucket.view.share(py),
            caller: bucket.caller.clone(),
            handle,
            yields,
        })
    }
}

#[pymethods]
impl Scan {
    fn __iter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __next__(&self, py: Python<'_>) -> PyResult<Option<Py<PyAny>>> {
        let item = self._next(py)?;
        if item.is_none(py) {
            Ok(None)
        } else {
            Ok(Some(item))
        }
    }

    /// Returns the next item, or None at the end.
    fn _next(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let Some(handle) = self.handle.lock().clone() else {
            return Ok(py.None());
        };
        let view = self.view.share(py);
        let yields = self.yields;
        let finish = move |py: Python<'_>, item| {
            let Some(ScanItem { key, entry, .. }) = view.or_raise(py, item)? else {
                return Ok(py.None());
            };
            match yields {
                Yields::Items => {
                    (PyBytes::new(py, &key), view.resolved(py, &entry)?).into_py_any(py)
                }
                Yields::Keys => PyBytes::new(py, &key).into_py_any(py),
            }
        };
        match handle.buffered() {
            Some(item) => self.caller.run(py, Op::ready(Ok(Some(item))), finish),
            None => self.caller.run_long(py, handle.next(), finish),
        }
    }

    /// Ends the scan. Idempotent.
    fn close(&self) {
        let handle = self.handle.lock().take();
        drop(handle);
    }

    fn __enter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    #[pyo3(signature = (kind, error, trace, /))]
    fn __exit__(
        &self,
        kind: &Bound<'_, PyAny>,
        error: &Bound<'_, PyAny>,
        trace: &Bound<'_, PyAny>,
    ) {
        let _unused = (kind, error, trace);
        self.close();
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.view.resolve)
    }
}
