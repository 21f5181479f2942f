//! Arguments and results of `get_many` and `put_many`, in which single items can fail.

use std::mem::take;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyIterator, PyString};
use ringkeep_surface::{BucketHandle, Error, Op, Receipt, Result, TimeLimit, WriteOptions};

use crate::buffers::{Codec, bytes_of};
use crate::call::Call;
use crate::errors::{instance, invalid, make};
use crate::keyspace::Finish;

/// Most items of `put_many` in memory, and most of their bytes. Enough that each shard gets several items, which
/// then share a disk write.
const BATCH_ITEMS: usize = 8_192;
const BATCH_BYTES: usize = 8 << 20;
/// The number of failed items after which `put_many` reads no more.
const FAILURES_MAX: usize = 1_000;

/// Each key as given and as bytes.
pub(crate) struct Keys(Vec<(Py<PyAny>, Bytes)>);

/// Converts the keys of `get_many`.
pub(crate) fn keys(given: &Bound<'_, PyAny>) -> PyResult<Keys> {
    let py = given.py();
    if given.is_instance_of::<PyString>() || given.is_instance_of::<PyBytes>() {
        return Err(invalid(py, "the keys are one str or bytes, not several"));
    }
    let keys = given.try_iter()?.map(|key| {
        let key = key?;
        let bytes = bytes_of(&key, "key")?;
        // Mutable objects are not hashable, so the result uses their bytes as the key.
        let known = key.is_instance_of::<PyString>() || key.is_instance_of::<PyBytes>();
        let key = if known { key.unbind() } else { PyBytes::new(py, &bytes).into_any().unbind() };
        Ok((key, bytes))
    });
    keys.collect::<PyResult<Vec<_>>>().map(Keys)
}

/// Iterates over the items of `put_many`: a mapping or an iterable of pairs.
pub(crate) fn pairs<'py>(given: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyIterator>> {
    match given.getattr_opt(intern!(given.py(), "items"))? {
        Some(items) => items.call0()?.try_iter(),
        None => given.try_iter(),
    }
}

/// A `put_many` in progress. It reads and stores one batch after the other, so that the items may exceed the
/// memory.
pub(crate) struct Puts {
    bucket: BucketHandle,
    codec: Codec,
    options: WriteOptions,
    limit: TimeLimit,
    batch: Vec<(Bytes, Bytes)>,
    bytes: usize,
    ended: Arc<Mutex<Ended>>,
}

/// The outcome of the batches so far.
#[derive(Default)]
struct Ended {
    stored: bool,
    failed: Vec<(Bytes, Error)>,
}

impl Puts {
    pub(crate) fn new(bucket: BucketHandle, codec: Codec, options: WriteOptions, limit: TimeLimit) -> Self {
        Self { bucket, codec, options, limit, batch: Vec::new(), bytes: 0, ended: Arc::default() }
    }

    /// Reads items until the batch is full. Returns false if they end before.
    pub(crate) fn read(&mut self, pairs: &Bound<'_, PyIterator>) -> PyResult<bool> {
        for pair in pairs {
            let pair = pair?;
            let Ok((key, value)) = pair.extract::<(Bound<'_, PyAny>, Bound<'_, PyAny>)>() else {
                return Err(invalid(pairs.py(), "an item is not a pair of key and value"));
            };
            let (key, value) = (bytes_of(&key, "key")?, self.codec.encode(&value)?);
            self.bytes += key.len() + value.len();
            self.batch.push((key, value));
            if self.batch.len() >= BATCH_ITEMS || self.bytes >= BATCH_BYTES {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Stores the batch. Raises PartialFailure after the last batch if any item has failed, and earlier if many
    /// have.
    pub(crate) fn store(
        &mut self,
        last: bool,
    ) -> Call<Vec<Result<Receipt>>, impl Finish<Vec<Result<Receipt>>> + use<>> {
        let (batch, ended, codec) = (take(&mut self.batch), Arc::clone(&self.ended), self.codec);
        self.bytes = 0;
        let keys: Vec<Bytes> = batch.iter().map(|(key, _)| key.clone()).collect();
        let op = match self.limit.left() {
            Ok(timeout) => self.bucket.put_many(batch, WriteOptions { timeout, ..self.options.clone() }),
            Err(error) => Op::ready(Ok(vec![Err(error.during("put")); batch.len()])),
        };
        Call::new(op, move |py: Python<'_>, results: Vec<Result<Receipt>>| {
            let mut ended = ended.lock();
            ended.stored |= results.iter().any(Result::is_ok);
            let failed = keys.into_iter().zip(results);
            ended.failed.extend(failed.filter_map(|(key, result)| Some((key, result.err()?))));
            if ended.failed.is_empty() || !last && ended.failed.len() < FAILURES_MAX {
                return Ok(py.None());
            }
            let applied = ended.stored || ended.failed.iter().any(|(_, error)| error.maybe_applied());
            Err(partial(py, &ended.failed, codec, applied, None)?)
        })
    }
}

impl Keys {
    pub(crate) fn bytes(&self) -> impl Iterator<Item = Bytes> {
        self.0.iter().map(|(_, bytes)| bytes.clone())
    }

    /// Returns a dict of the values that were found, or PartialFailure if any key failed.
    pub(crate) fn dict<T>(
        self,
        py: Python<'_>,
        found: Vec<Result<T>>,
        codec: Codec,
        decode: impl Fn(T) -> PyResult<Option<Py<PyAny>>>,
    ) -> PyResult<Py<PyAny>> {
        let values = PyDict::new(py);
        let mut failed = Vec::new();
        for ((key, bytes), result) in self.0.into_iter().zip(found) {
            match result {
                Ok(value) => {
                    if let Some(value) = decode(value)? {
                        values.set_item(key, value)?;
                    }
                }
                Err(error) => failed.push((bytes, error)),
            }
        }
        match failed.first() {
            None => Ok(values.into_any().unbind()),
            Some(_) => Err(partial(py, &failed, codec, false, Some(&values))?),
        }
    }
}

fn partial(
    py: Python<'_>,
    failed: &[(Bytes, Error)],
    codec: Codec,
    maybe_applied: bool,
    values: Option<&Bound<'_, PyDict>>,
) -> PyResult<PyErr> {
    let errors = PyDict::new(py);
    for (key, error) in failed {
        errors.set_item(PyBytes::new(py, key), instance(py, error, codec)?)?;
    }
    let fields = PyDict::new(py);
    fields.set_item("errors", errors)?;
    fields.set_item("maybe_applied", maybe_applied)?;
    fields.set_item("retryable", failed.iter().all(|(_, error)| error.retryable()))?;
    if let Some(values) = values {
        fields.set_item("values", values)?;
    }
    let first = failed.first().map_or_else(String::new, |(_, error)| error.to_string());
    let message = format!("{} items failed, the first with: {first}", failed.len());
    Ok(PyErr::from_value(make(py, "PARTIAL", &message, &fields)?))
}
