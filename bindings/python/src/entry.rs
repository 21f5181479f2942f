//! Results of reads and writes: contexts, receipts and entries.

use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyDateTime, PyTuple, PyType, PyTzInfo};
use pyo3::{PyTraverseError, PyVisit};
use ringkeep_surface::{TimeLimit, Version};

use crate::buffers::bytes_of;
use crate::errors::invalid;
use crate::view::View;

/// The causal context of a key, from a read or a write. Opaque, and valid only for that key.
#[pyclass(frozen, module = "ringkeep")]
pub(crate) struct Context(pub(crate) ringkeep_surface::Context);

impl Context {
    pub(crate) fn from_token(token: Bytes) -> Self {
        Self(ringkeep_surface::Context::from_bytes(token))
    }
}

#[pymethods]
impl Context {
    #[classmethod]
    #[pyo3(signature = (data, /))]
    fn from_bytes(_class: &Bound<'_, PyType>, data: &Bound<'_, PyAny>) -> PyResult<Self> {
        if data.is_instance_of::<pyo3::types::PyString>() {
            return Err(invalid(
                data.py(),
                "the context is str: pass the result of bytes(context)",
            ));
        }
        Ok(Self::from_token(bytes_of(data, "context")?))
    }

    fn __bytes__<'py>(&self, py: Python<'py>) -> Bound<'py, PyBytes> {
        PyBytes::new(py, &self.0.to_bytes())
    }

    fn __eq__(&self, other: &Bound<'_, PyAny>) -> bool {
        other
            .cast::<Self>()
            .is_ok_and(|other| other.get().0 == self.0)
    }

    fn __hash__(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.0.to_bytes().hash(&mut hasher);
        hasher.finish()
    }

    fn __reduce__<'py>(
        slf: &Bound<'py, Self>,
    ) -> PyResult<(Bound<'py, PyAny>, (Bound<'py, PyBytes>,))> {
        let from_bytes = slf.get_type().getattr("from_bytes")?;
        Ok((from_bytes, (slf.get().__bytes__(slf.py()),)))
    }

    fn __repr__(&self) -> &'static str {
        "<ringkeep.Context>"
    }
}

/// The result of a write.
#[pyclass(frozen, module = "ringkeep")]
pub(crate) struct Receipt(pub(crate) ringkeep_surface::Receipt);

#[pymethods]
impl Receipt {
    /// Covers this write and the versions that it replaced.
    #[getter]
    fn context(&self) -> Context {
        Context(self.0.context().clone())
    }

    /// The version of the value in a strong bucket, for `if_match`. None in eventual buckets.
    #[getter]
    fn version(&self) -> Option<u64> {
        self.0.version().map(Version::number)
    }

    /// The number of owners that had stored the write when the call returned.
    #[getter]
    fn owners(&self) -> u32 {
        self.0.owners()
    }

    /// The number of fallback nodes that had stored the write for unavailable owners.
    #[getter]
    fn fallbacks(&self) -> u32 {
        self.0.fallbacks()
    }

    fn __repr__(&self) -> String {
        format!(
            "<ringkeep.Receipt owners={} fallbacks={}>",
            self.0.owners(),
            self.0.fallbacks()
        )
    }
}

/// All live siblings of a key, and the context that covers them.
#[pyclass(frozen, generic, module = "ringkeep")]
pub(crate) struct Entry {
    pub(crate) entry: ringkeep_surface::Entry,
    pub(crate) view: View,
    /// The time limit of the `merge` that read this entry.
    pub(crate) limit: Option<TimeLimit>,
}

#[pymethods]
impl Entry {
    /// The live values, oldest first. Empty if the key is absent.
    #[getter]
    fn siblings<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyTuple>> {
        PyTuple::new(py, self.view.siblings(py, &self.entry)?)
    }

    /// Pass it to `put` or `delete` to replace all siblings of this entry.
    #[getter]
    fn context(&self) -> Context {
        Context(self.entry.context().clone())
    }

    /// The version of the value in a strong bucket, for `if_match`. None if the key is absent, and in eventual
    /// buckets.
    #[getter]
    fn version(&self) -> Option<u64> {
        self.entry.version().map(Version::number)
    }

    /// The value that the resolver picks. Raises Conflict if it cannot decide.
    #[getter]
    fn value(&self, py: Python<'_>) -> PyResult<Option<Py<PyAny>>> {
        self.view.resolved(py, &self.entry)
    }

    /// Whether the key has more than one live sibling.
    #[getter]
    fn conflicted(&self) -> bool {
        self.entry.conflicted()
    }

    /// The expiry time of each sibling; None if it never expires.
    #[getter]
    fn expires<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyTuple>> {
        let times: PyResult<Vec<_>> = self
            .entry
            .siblings()
            .iter()
            .map(|value| datetime(py, value.expires))
            .collect();
        PyTuple::new(py, times?)
    }

    fn __repr__(&self) -> String {
        format!("<ringkeep.Entry siblings={}>", self.entry.siblings().len())
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.view.resolve)
    }
}

/// Converts Unix milliseconds to a UTC datetime, limited to the last one that Python supports.
fn datetime(py: Python<'_>, unix_ms: Option<u64>) -> PyResult<Option<Py<PyAny>>> {
    static DATETIME: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    // 9999-12-31T23:59:59 UTC.
    const LAST_MS: u64 = 253_402_300_799_000;
    let Some(unix_ms) = unix_ms else {
        return Ok(None);
    };
    let utc = PyTzInfo::utc(py)?;
    let capped_ms = unix_ms.min(LAST_MS);
    let seconds = i64::try_from(capped_ms / 1_000).unwrap_or(i64::MAX);
    let micros = capped_ms % 1_000 * 1_000;
    let class = DATETIME.import(py, "datetime", "datetime")?;
    let time = class.call_method1("fromtimestamp", (seconds, utc))?;
    let fields = pyo3::types::PyDict::new(py);
    fields.set_item("microsecond", micros)?;
    let time = time.call_method("replace", (), Some(&fields))?;
    debug_assert!(time.is_instance_of::<PyDateTime>());
    Ok(Some(time.unbind()))
}
