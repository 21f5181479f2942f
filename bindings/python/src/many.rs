//! Arguments and results of `get_many` and `put_many`, in which single items can fail.

use std::mem::take;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyIterator, PyString};
use ringkeep_surface::sync::Mutex;
use ringkeep_surface::{
    BucketHandle, Error, Op, Operation, Reply, Result, TimeLimit, WriteOptions,
};

use crate::bucket::Bucket;
use crate::buffers::{Codec, bytes_of, frozen_key, with_bytes};
use crate::call::{Caller, or_raise};
use crate::errors::{instance, invalid, make};
use crate::view::View;

/// Most items of `put_many` in memory, and most of their bytes. Enough that each shard gets several items, which
/// then share a disk write.
const BATCH_ITEMS: usize = 8_192;
const BATCH_BYTES: usize = 8 << 20;
/// The number of failed items after which `put_many` reads no more.
const FAILURES_MAX: usize = 1_000;

/// Iterates over the items of `put_many`: a mapping or an iterable of pairs.
pub(crate) fn pairs<'py>(given: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyIterator>> {
    match given.getattr_opt(intern!(given.py(), "items"))? {
        Some(items) => items.call0()?.try_iter(),
        None => given.try_iter(),
    }
}

/// A `put_many` in progress. It reads and stores one batch after the other, so that the items may exceed the
/// memory.
#[pyclass(module = "ringkeep._ringkeep")]
pub(crate) struct Puts {
    bucket: BucketHandle,
    codec: Codec,
    caller: Caller,
    options: WriteOptions,
    limit: TimeLimit,
    batch: Batch,
    outcome: Arc<Mutex<Outcome>>,
}

/// Items that were read and not stored yet.
#[derive(Default)]
struct Batch {
    keys: Vec<Bytes>,
    values: Vec<Bytes>,
    bytes: usize,
}

/// The outcome of the batches so far.
#[derive(Default)]
struct Outcome {
    stored: bool,
    failed: Vec<(Bytes, Error)>,
}

impl Puts {
    pub(crate) fn new(py: Python<'_>, bucket: &Bucket, options: WriteOptions) -> PyResult<Self> {
        Ok(Self {
            bucket: bucket.handle(py)?.into_owned(),
            codec: bucket.view.codec.clone(),
            caller: bucket.caller.clone(),
            limit: or_raise(py, bucket.handle(py)?.time_limit(options.timeout))?,
            options,
            batch: Batch::default(),
            outcome: Arc::default(),
        })
    }
}

#[pymethods]
impl Puts {
    /// Reads pairs until the batch is full. Returns False if they end before.
    #[pyo3(signature = (pairs, /))]
    pub(crate) fn read(&mut self, pairs: &Bound<'_, PyAny>) -> PyResult<bool> {
        for pair in pairs.try_iter()? {
            let pair = pair?;
            let Ok((key, value)) = pair.extract::<(Bound<'_, PyAny>, Bound<'_, PyAny>)>() else {
                return Err(invalid(
                    pairs.py(),
                    "an item is not a pair: pass a dict, or tuples of key and value",
                ));
            };
            let key = bytes_of(&key, "key")?;
            let value = self.codec.encode(&value)?;
            let batch = &mut self.batch;
            batch.bytes += key.len() + value.len();
            batch.keys.push(key);
            batch.values.push(value);
            if batch.keys.len() >= BATCH_ITEMS || batch.bytes >= BATCH_BYTES {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Stores the batch. Raises PartialFailure after the last batch if any item has failed, and earlier if many
    /// have.
    #[pyo3(signature = (*, last))]
    pub(crate) fn store(&mut self, py: Python<'_>, last: bool) -> PyResult<Py<PyAny>> {
        let Batch { keys, values, .. } = take(&mut self.batch);
        let outcome = Arc::clone(&self.outcome);
        let codec = self.codec.clone();
        let op = match self.limit.left() {
            Ok(timeout) => {
                let options = WriteOptions {
                    timeout,
                    ..self.options.clone()
                };
                self.bucket.run(Operation::PutMany {
                    keys: keys.clone(),
                    values,
                    options,
                })
            }
            Err(error) => Op::ready(Ok(Reply::Stored(vec![
                Err(error.during("put"));
                keys.len()
            ]))),
        };
        self.caller.run(py, op, move |py: Python<'_>, reply| {
            let results: Vec<Result<()>> = View::BYTES.content(py, reply)?;
            let mut outcome = outcome.lock();
            for (key, result) in keys.into_iter().zip(results) {
                match result {
                    Ok(()) => outcome.stored = true,
                    Err(error) => outcome.failed.push((key, error)),
                }
            }
            if outcome.failed.is_empty() || !last && outcome.failed.len() < FAILURES_MAX {
                return Ok(py.None());
            }
            let applied = outcome.stored
                || outcome
                    .failed
                    .iter()
                    .any(|(_, error)| error.maybe_applied());
            Err(partial(py, &outcome.failed, &codec, applied, None)?)
        })
    }
}

/// The keys of a `get_many`. Their bytes share one allocation.
pub(crate) struct Keys {
    /// Each key as it was given, and where its bytes are.
    given: Vec<(Py<PyAny>, Range<usize>)>,
    bytes: Bytes,
}

impl Keys {
    pub(crate) fn new(keys: &Bound<'_, PyAny>) -> PyResult<Self> {
        let is_str_or_bytes = |key: &Bound<'_, PyAny>| {
            key.is_instance_of::<PyString>() || key.is_instance_of::<PyBytes>()
        };
        if is_str_or_bytes(keys) {
            return Err(invalid(
                keys.py(),
                "the keys are one str or bytes, not several: pass a list, or use get",
            ));
        }
        let mut given = Vec::new();
        let mut bytes = Vec::new();
        for key in keys.try_iter()? {
            let key = key?;
            let start = bytes.len();
            // Mutable objects are not hashable, so the result uses their bytes as the key.
            let key = if is_str_or_bytes(&key) {
                key
            } else {
                frozen_key(&key)?
            };
            with_bytes(&key, "key", |key| bytes.extend_from_slice(key))?;
            given.push((key.unbind(), start..bytes.len()));
        }
        Ok(Self {
            given,
            bytes: bytes.into(),
        })
    }

    pub(crate) fn bytes(&self) -> Vec<Bytes> {
        self.given
            .iter()
            .map(|(_, range)| self.bytes.slice(range.clone()))
            .collect()
    }

    /// Returns a dict of the values that were found, or PartialFailure if any key failed.
    pub(crate) fn dict<T>(
        self,
        py: Python<'_>,
        found: Vec<Result<T>>,
        codec: &Codec,
        decode: impl Fn(T) -> PyResult<Option<Py<PyAny>>>,
    ) -> PyResult<Py<PyAny>> {
        let values = PyDict::new(py);
        let mut failed = Vec::new();
        for ((key, range), result) in self.given.into_iter().zip(found) {
            match result {
                Ok(value) => {
                    if let Some(value) = decode(value)? {
                        values.set_item(key, value)?;
                    }
                }
                Err(error) => failed.push((self.bytes.slice(range), error)),
            }
        }
        if !failed.is_empty() {
            return Err(partial(py, &failed, codec, false, Some(&values))?);
        }
        Ok(values.into_any().unbind())
    }
}

fn partial(
    py: Python<'_>,
    failed: &[(Bytes, Error)],
    codec: &Codec,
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
    fields.set_item(
        "retryable",
        failed.iter().all(|(_, error)| error.retryable()),
    )?;
    if let Some(values) = values {
        fields.set_item("values", values)?;
    }
    let first = failed
        .first()
        .map_or_else(String::new, |(_, error)| error.to_string());
    let message = format!("{} items failed, the first with: {first}", failed.len());
    Ok(PyErr::from_value(make(py, "PARTIAL", &message, &fields)?))
}
