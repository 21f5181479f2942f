//! Converts keys and values between Python and Rust: `str` as UTF-8, bytes-like objects, and the codecs of
//! typed buckets.

use std::sync::Arc;

use bytes::Bytes;
use pyo3::exceptions::PyException;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyDict, PyMemoryView, PyString};

use crate::call::callback;
use crate::errors::{invalid, invalid_from};

/// Copies the bytes of a `str` or bytes-like object. `what` names the argument in errors.
pub(crate) fn bytes_of(object: &Bound<'_, PyAny>, what: &str) -> PyResult<Bytes> {
    with_bytes(object, what, Bytes::copy_from_slice)
}

/// Lends the bytes of a `str` or bytes-like object to `take`.
pub(crate) fn with_bytes<T>(
    object: &Bound<'_, PyAny>,
    what: &str,
    take: impl FnOnce(&[u8]) -> T,
) -> PyResult<T> {
    if let Ok(bytes) = object.cast::<PyBytes>() {
        return Ok(take(bytes.as_bytes()));
    }
    let py = object.py();
    if let Ok(text) = object.cast::<PyString>() {
        return text
            .to_str()
            .map(|text| take(text.as_bytes()))
            .map_err(|cause| {
                invalid_from(
                    py,
                    format!("the {what} is a str that cannot be encoded as UTF-8: pass bytes"),
                    cause,
                )
            });
    }
    let kind = object.get_type().name()?;
    let Ok(view) = PyMemoryView::from(object) else {
        return Err(invalid(
            py,
            format!("the {what} is {kind}: convert it to str or bytes"),
        ));
    };
    Ok(take(
        view.call_method0("tobytes")?.cast::<PyBytes>()?.as_bytes(),
    ))
}

/// Copies a key that a call uses several times. The caller may change a `bytearray` in between.
#[pyfunction]
#[pyo3(signature = (key, /))]
pub(crate) fn frozen_key<'py>(key: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
    with_bytes(key, "key", |bytes| PyBytes::new(key.py(), bytes).into_any())
}

/// The value type of a bucket handle.
#[derive(Clone, Debug)]
pub(crate) enum Codec {
    Bytes,
    Utf8,
    Json,
    Custom(Arc<Functions>),
}

/// The codec of an application.
#[derive(Debug)]
pub(crate) struct Functions {
    encode: Py<PyAny>,
    decode: Py<PyAny>,
}

impl Codec {
    /// Takes a name, a pair of functions, or an object that has them as `encode` and `decode`.
    pub(crate) fn of(codec: &Bound<'_, PyAny>) -> PyResult<Self> {
        if let Ok(name) = codec.cast::<PyString>() {
            return Self::named(codec.py(), name.to_str()?);
        }
        let methods = codec
            .getattr("encode")
            .and_then(|encode| Ok((encode, codec.getattr("decode")?)));
        match methods.or_else(|_| codec.extract()) {
            Ok((encode, decode)) if encode.is_callable() && decode.is_callable() => {
                Ok(Self::Custom(Arc::new(Functions {
                    encode: encode.unbind(),
                    decode: decode.unbind(),
                })))
            }
            _ => Err(invalid(
                codec.py(),
                "codec must be \"bytes\", \"utf8\", \"json\", or a pair of the functions encode and decode",
            )),
        }
    }

    fn named(py: Python<'_>, name: &str) -> PyResult<Self> {
        match name {
            "bytes" => Ok(Self::Bytes),
            "utf8" => Ok(Self::Utf8),
            "json" => Ok(Self::Json),
            _ => Err(invalid(
                py,
                format!("codec {name:?} is unknown: use bytes, utf8 or json"),
            )),
        }
    }

    /// Encodes a value for storage.
    pub(crate) fn encode(&self, value: &Bound<'_, PyAny>) -> PyResult<Bytes> {
        match self {
            Self::Bytes => bytes_of(value, "value"),
            Self::Utf8 if value.cast::<PyString>().is_ok() => bytes_of(value, "value"),
            Self::Utf8 => {
                let kind = value.get_type().name()?;
                Err(invalid(
                    value.py(),
                    format!("the value is {kind}, and a utf8 bucket takes only str: convert it"),
                ))
            }
            Self::Json => to_json(value),
            Self::Custom(codec) => bytes_of(
                &call_codec("encode", &codec.encode, value)?,
                "result of encode",
            ),
        }
    }

    /// Encodes the end of a value, for `append`.
    pub(crate) fn encode_suffix(&self, value: &Bound<'_, PyAny>) -> PyResult<Bytes> {
        if matches!(self, Self::Json | Self::Custom(_)) {
            return Err(invalid(
                value.py(),
                "cannot append to a JSON value, or to one with your own codec: use update",
            ));
        }
        self.encode(value)
    }

    /// Decodes a stored value.
    pub(crate) fn decode(&self, py: Python<'_>, bytes: &[u8]) -> PyResult<Py<PyAny>> {
        match self {
            Self::Bytes => Ok(PyBytes::new(py, bytes).into_any().unbind()),
            Self::Utf8 => match std::str::from_utf8(bytes) {
                Ok(text) => Ok(PyString::new(py, text).into_any().unbind()),
                Err(error) => Err(invalid(
                    py,
                    format!(
                        "the stored value is not UTF-8 ({error}): read it through a bucket without codec"
                    ),
                )),
            },
            Self::Json => from_json(py, bytes),
            Self::Custom(codec) => {
                call_codec("decode", &codec.decode, &PyBytes::new(py, bytes)).map(Bound::unbind)
            }
        }
    }

    /// Returns the result of a write that has encoded `value` as `bytes`. It is not decoded again.
    pub(crate) fn stored(&self, value: &Bound<'_, PyAny>, bytes: &[u8]) -> Py<PyAny> {
        match self {
            Self::Bytes => PyBytes::new(value.py(), bytes).into_any().unbind(),
            Self::Utf8 | Self::Json | Self::Custom(_) => value.clone().unbind(),
        }
    }
}

/// An exception of the codec becomes the cause. By itself, a `KeyError` would look like an absent key.
fn call_codec<'py>(
    name: &str,
    function: &Py<PyAny>,
    argument: &Bound<'py, PyAny>,
) -> PyResult<Bound<'py, PyAny>> {
    let py = argument.py();
    callback(function.bind(py), argument).map_err(|cause| {
        if !cause.is_instance_of::<PyException>(py) {
            return cause;
        }
        invalid_from(
            py,
            format!("the codec cannot {name} the value: {cause}"),
            cause,
        )
    })
}

fn to_json(value: &Bound<'_, PyAny>) -> PyResult<Bytes> {
    static DUMPS: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let py = value.py();
    let options = PyDict::new(py);
    options.set_item("ensure_ascii", false)?;
    options.set_item("allow_nan", false)?;
    options.set_item("separators", (",", ":"))?;
    let text = DUMPS
        .import(py, "json", "dumps")?
        .call((value,), Some(&options))
        .map_err(|cause| {
            let message = format!(
                "the value cannot be encoded as JSON ({}): convert it, or use another codec",
                cause.value(py)
            );
            invalid_from(py, message, cause)
        })?;
    bytes_of(&text, "value")
}

fn from_json(py: Python<'_>, bytes: &[u8]) -> PyResult<Py<PyAny>> {
    static LOADS: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let value = LOADS
        .import(py, "json", "loads")?
        .call1((PyBytes::new(py, bytes),))
        .map_err(|cause| {
            let message = format!(
                "the stored value is not JSON ({}): read it through a bucket without codec",
                cause.value(py)
            );
            invalid_from(py, message, cause)
        })?;
    Ok(value.unbind())
}
