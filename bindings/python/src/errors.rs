//! Converts errors to Python exceptions. `ringkeep.errors` chooses the class by error code; the fields come
//! from the error's detail.

use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyDict, PyList, PyString};
use ringkeep_surface::{Detail, Error};

use crate::buffers::Codec;
use crate::entry::Context;

static MAKE: PyOnceLock<Py<PyAny>> = PyOnceLock::new();

/// Converts an error to an exception.
pub(crate) fn raise(py: Python<'_>, error: &Error) -> PyErr {
    raise_decoded(py, error, &Codec::Bytes)
}

/// Like `raise`, for an error that may contain values of a bucket with a codec.
pub(crate) fn raise_decoded(py: Python<'_>, error: &Error, codec: &Codec) -> PyErr {
    instance(py, error, codec).map_or_else(|failed| failed, PyErr::from_value)
}

/// Hides the secrets in a message.
#[pyfunction]
#[pyo3(signature = (message, /))]
pub(crate) fn redact(message: &Bound<'_, PyString>) -> String {
    ringkeep_surface::redact(&message.to_string_lossy()).into_owned()
}

/// Creates the exception for an invalid argument.
pub(crate) fn invalid(py: Python<'_>, message: impl Into<String>) -> PyErr {
    raise(py, &Error::invalid(message))
}

/// Like `invalid`, with another exception as its cause.
pub(crate) fn invalid_from(py: Python<'_>, message: impl Into<String>, cause: PyErr) -> PyErr {
    let error = invalid(py, message);
    error.set_cause(py, Some(cause));
    error
}

/// Creates the exception object without raising it.
pub(crate) fn instance<'py>(
    py: Python<'py>,
    error: &Error,
    codec: &Codec,
) -> PyResult<Bound<'py, PyAny>> {
    // A value that does not fit the codec must not hide the error.
    let decode = |value: &[u8]| {
        codec
            .decode(py, value)
            .or_else(|_| Codec::Bytes.decode(py, value))
    };
    let fields = PyDict::new(py);
    if error.maybe_applied() {
        fields.set_item("maybe_applied", true)?;
    }
    if let Some(request) = error.request() {
        fields.set_item("request", request)?;
    }
    match error.detail() {
        Detail::Quorum {
            needed,
            received,
            replicas,
        } => {
            fields.set_item("needed", needed)?;
            fields.set_item("received", received)?;
            fields.set_item("replicas", replicas)?;
        }
        Detail::Locked { pid } => fields.set_item("pid", pid)?,
        Detail::TooManySiblings { limit } => fields.set_item("limit", limit)?,
        Detail::Conflict {
            key,
            siblings,
            context,
        } => {
            fields.set_item("key", PyBytes::new(py, key))?;
            let siblings = siblings
                .iter()
                .map(|value| decode(value))
                .collect::<PyResult<Vec<_>>>()?;
            fields.set_item("siblings", PyList::new(py, siblings)?)?;
            fields.set_item("context", Context::from_token(context.clone()))?;
        }
        Detail::ConditionFailed { key, found } => {
            fields.set_item("key", PyBytes::new(py, key))?;
            if let Some((value, version)) = found {
                fields.set_item("value", decode(value)?)?;
                fields.set_item("version", version)?;
            }
        }
        Detail::Partial { errors } => {
            let by_key = PyDict::new(py);
            for (key, error) in errors {
                by_key.set_item(PyBytes::new(py, key), instance(py, error, codec)?)?;
            }
            fields.set_item("errors", by_key)?;
        }
        _ => {}
    }
    make(py, error.kind().code(), &error.to_string(), &fields)
}

/// Creates the exception object for an error code, with these fields.
pub(crate) fn make<'py>(
    py: Python<'py>,
    code: &str,
    message: &str,
    fields: &Bound<'py, PyDict>,
) -> PyResult<Bound<'py, PyAny>> {
    MAKE.import(py, "ringkeep.errors", "_make")?
        .call1((code, message, fields))
}
