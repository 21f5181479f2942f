//! Converts replies to Python objects, with the codec and the resolver of a bucket handle.

use bytes::Bytes;
use pyo3::prelude::*;
use pyo3::types::{PyList, PyTuple};
use pyo3::{IntoPyObjectExt, intern};
use ringkeep_surface::{Reply, Result};

use crate::Object;
use crate::buffers::Codec;
use crate::call::callback;
use crate::entry::{Entry, Receipt};
use crate::errors::{invalid, raise, raise_decoded};

/// How a bucket handle shows values.
pub(crate) struct View {
    pub(crate) codec: Codec,
    pub(crate) resolve: Option<Py<PyAny>>,
}

impl View {
    pub(crate) const BYTES: Self = Self {
        codec: Codec::Bytes,
        resolve: None,
    };

    /// Validates the arguments of `Store.bucket`.
    pub(crate) fn new(codec: Option<&Object<'_>>, resolve: Option<Object<'_>>) -> PyResult<Self> {
        let codec = codec.map_or(Ok(Codec::Bytes), Codec::of)?;
        if let Some(resolve) = &resolve
            && !resolve.is_callable()
        {
            return Err(invalid(
                resolve.py(),
                "resolve is not callable: pass a function of the siblings",
            ));
        }
        Ok(Self {
            codec,
            resolve: resolve.map(Bound::unbind),
        })
    }

    /// Clones the view. Each clone has its own reference to the resolver, as Python's garbage collector
    /// requires.
    pub(crate) fn share(&self, py: Python<'_>) -> Self {
        Self {
            codec: self.codec.clone(),
            resolve: self.resolve.as_ref().map(|resolve| resolve.clone_ref(py)),
        }
    }

    /// Converts an error to an exception, whose values are decoded.
    pub(crate) fn or_raise<T>(&self, py: Python<'_>, result: Result<T>) -> PyResult<T> {
        result.map_err(|error| raise_decoded(py, &error, &self.codec))
    }

    /// Returns the content of a reply.
    pub(crate) fn content<T>(&self, py: Python<'_>, reply: Result<Reply>) -> PyResult<T>
    where
        T: TryFrom<Reply, Error = ringkeep_surface::Error>,
    {
        self.or_raise(py, reply.and_then(Reply::try_into))
    }

    /// Converts a reply. Lists and handles need more than a view, so their operations convert them.
    pub(crate) fn object(self, py: Python<'_>, reply: Result<Reply>) -> PyResult<Py<PyAny>> {
        match self.or_raise(py, reply)? {
            Reply::Nothing(()) => Ok(py.None()),
            Reply::Flag(flag) => flag.into_py_any(py),
            Reply::Integer(number) => number.into_py_any(py),
            Reply::Count(count) => count.into_py_any(py),
            Reply::Duration(time) => time.as_secs_f64().into_py_any(py),
            Reply::Text(text) => text.into_py_any(py),
            Reply::Value(value) => self.decoded(py, value)?.into_py_any(py),
            Reply::Entry(entry) => Entry {
                entry,
                view: self,
                limit: None,
            }
            .into_py_any(py),
            Reply::Receipt(receipt) => Receipt(receipt).into_py_any(py),
            Reply::Record((class, fields)) => {
                let fields = fields
                    .into_iter()
                    .map(|field| self.share(py).object(py, Ok(field)));
                let fields = PyTuple::new(py, fields.collect::<PyResult<Vec<_>>>()?)?;
                Ok(py
                    .import(intern!(py, "ringkeep._types"))?
                    .call_method1(class, fields)?
                    .unbind())
            }
            _ => Err(raise(py, &Reply::unexpected())),
        }
    }

    /// Returns the value in the reply of a get or a read, or the default if the key is absent.
    pub(crate) fn value(
        &self,
        py: Python<'_>,
        reply: Result<Reply>,
        default: Option<Py<PyAny>>,
    ) -> PyResult<Py<PyAny>> {
        let value = match reply {
            Ok(Reply::Entry(entry)) => self.resolved(py, &entry)?,
            reply => self.decoded(py, self.content(py, reply)?)?,
        };
        Ok(value.or(default).unwrap_or_else(|| py.None()))
    }

    pub(crate) fn decoded(
        &self,
        py: Python<'_>,
        value: Option<Bytes>,
    ) -> PyResult<Option<Py<PyAny>>> {
        value.map(|value| self.codec.decode(py, &value)).transpose()
    }

    /// Returns the decoded value that the resolver picks.
    pub(crate) fn resolved(
        &self,
        py: Python<'_>,
        entry: &ringkeep_surface::Entry,
    ) -> PyResult<Option<Py<PyAny>>> {
        if let Some(resolve) = &self.resolve
            && entry.conflicted()
        {
            let value = callback(
                resolve.bind(py),
                PyList::new(py, self.siblings(py, entry)?)?,
            )?;
            return Ok(Some(self.codec.stored(&value, &self.codec.encode(&value)?)));
        }
        self.or_raise(py, entry.value())?
            .map(|value| self.codec.decode(py, &value.bytes))
            .transpose()
    }

    /// Decodes all live values of a key.
    pub(crate) fn siblings(
        &self,
        py: Python<'_>,
        entry: &ringkeep_surface::Entry,
    ) -> PyResult<Vec<Py<PyAny>>> {
        entry
            .siblings()
            .iter()
            .map(|value| self.codec.decode(py, &value.bytes))
            .collect()
    }
}
