//! Queues of jobs, and the claim of one job.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use ringkeep_surface::{ClaimHandle, Operation, Reply, Result};

use crate::bucket::Bucket;
use crate::buffers::Codec;
use crate::call::{Caller, cleaned_up, or_raise, plain};
use crate::{Object, options};

/// Jobs that workers claim, the oldest first. Each job is delivered at least once.
#[pyclass(frozen, generic, module = "ringkeep")]
pub(crate) struct Queue {
    pub(crate) bucket: Bucket,
    pub(crate) name: Bytes,
    pub(crate) max_attempts: Option<u64>,
}

#[pymethods]
impl Queue {
    /// Adds a job, which can be claimed after `delay` seconds. Returns its id.
    #[pyo3(
        signature = (value, /, *, delay=None, timeout=None, retry=None),
        text_signature = "($self, value, /, *, delay=0, timeout=None, retry=None)"
    )]
    fn push(
        &self,
        value: &Object<'_>,
        delay: Option<&Object<'_>>,
        timeout: Option<&Object<'_>>,
        retry: Option<&Object<'_>>,
    ) -> PyResult<Py<PyAny>> {
        let operation = Operation::Push {
            queue: self.name.clone(),
            value: self.bucket.view.codec.encode(value)?,
            delay: options::time("delay", delay)?,
            options: options::change(None, timeout, retry)?,
        };
        self.bucket.run(value.py(), operation)
    }

    /// Claims the oldest job, to be used in `with`. Returns None if there is none after `wait` seconds.
    ///
    /// The claim is renewed in the background. If this process dies, another gets the job after `lease` seconds.
    #[pyo3(signature = (*, lease=None, wait=None), text_signature = "($self, *, lease=30, wait=0)")]
    fn claim(
        &self,
        py: Python<'_>,
        lease: Option<&Object<'_>>,
        wait: Option<&Object<'_>>,
    ) -> PyResult<Py<PyAny>> {
        let operation = Operation::Claim {
            queue: self.name.clone(),
            lease: options::time("lease", lease)?,
            wait: options::time("wait", wait)?,
            max_attempts: self.max_attempts,
        };
        self.bucket
            .start(py, operation, |handle, codec, caller| Claim {
                handle,
                codec,
                caller,
                value: PyOnceLock::new(),
                is_in_loop: AtomicBool::new(false),
            })
    }

    /// Yields the jobs for a worker's loop, each to be used in `with`. At the latest, a job is done when the loop goes on.
    ///
    /// The loop outlasts outages. It ends when the store closes, or if there is no job for `wait` seconds.
    #[pyo3(signature = (*, lease=None, wait=None), text_signature = "($self, *, lease=30, wait=None)")]
    fn jobs<'py>(
        slf: &Bound<'py, Self>,
        lease: Option<&Object<'py>>,
        wait: Option<&Object<'py>>,
    ) -> PyResult<Object<'py>> {
        slf.py()
            .import("ringkeep._queue")?
            .call_method1("jobs", (slf, lease, wait))
    }

    /// Returns the numbers of waiting, claimed and dead jobs, and the age of the oldest one that is ready.
    fn stats(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.bucket.run(
            py,
            Operation::QueueStats {
                queue: self.name.clone(),
            },
        )
    }

    /// Yields the jobs that have used up their attempts.
    fn dead<'py>(slf: &Bound<'py, Self>) -> PyResult<Object<'py>> {
        slf.py()
            .import("ringkeep._queue")?
            .call_method1("dead_jobs", (slf,))
    }

    /// Returns the fields of the next dead jobs after an id.
    #[pyo3(signature = (after, /))]
    fn _dead(&self, py: Python<'_>, after: Option<String>) -> PyResult<Py<PyAny>> {
        self.bucket.run_then(
            py,
            Operation::DeadJobs {
                queue: self.name.clone(),
                after,
            },
            |py, view, reply| {
                let mut jobs = Vec::new();
                for job in view.content::<Vec<Reply>>(py, reply)? {
                    let (id, value, attempts) = or_raise(py, dead_job(job))?;
                    // A job often dies because its value does not fit the codec.
                    let value = view
                        .codec
                        .decode(py, &value)
                        .or_else(|_| Codec::Bytes.decode(py, &value))?;
                    jobs.push((id, value, attempts));
                }
                jobs.into_py_any(py)
            },
        )
    }

    /// Puts a dead job back into the queue, with new attempts. Returns False if no dead job has this id.
    #[pyo3(signature = (id, /))]
    fn retry(&self, id: &Object<'_>) -> PyResult<Py<PyAny>> {
        self.bucket.run(
            id.py(),
            Operation::RetryJob {
                queue: self.name.clone(),
                job: options::text("id", id)?,
            },
        )
    }

    /// Deletes a dead job. Returns False if no dead job has this id.
    #[pyo3(signature = (id, /))]
    fn discard(&self, id: &Object<'_>) -> PyResult<Py<PyAny>> {
        self.bucket.run(
            id.py(),
            Operation::DiscardJob {
                queue: self.name.clone(),
                job: options::text("id", id)?,
            },
        )
    }

    fn __repr__(&self) -> String {
        format!("<ringkeep.Queue {:?}>", String::from_utf8_lossy(&self.name))
    }
}

fn dead_job(record: Reply) -> Result<(String, Bytes, u64)> {
    let (_, fields): (&str, Vec<Reply>) = record.try_into()?;
    match <[Reply; 3]>::try_from(fields) {
        Ok(
            [
                Reply::Text(id),
                Reply::Value(Some(value)),
                Reply::Count(attempts),
            ],
        ) => Ok((id, value, attempts)),
        _ => Err(Reply::unexpected()),
    }
}

/// A job that this process works on. At the end of `with` it is done; an exception gives it back.
///
/// The lease is renewed in the background. Deleting this object before `done` gives the job back, too.
#[pyclass(frozen, generic, module = "ringkeep")]
pub(crate) struct Claim {
    handle: ClaimHandle,
    codec: Codec,
    caller: Caller,
    /// Decoded on first use, so that a value that does not fit the codec fails inside `with`.
    value: PyOnceLock<Py<PyAny>>,
    is_in_loop: AtomicBool,
}

#[pymethods]
impl Claim {
    /// The id that `push` returned.
    #[getter]
    fn id(&self) -> &str {
        self.handle.id()
    }

    /// The value that was pushed.
    #[getter]
    fn value(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        Ok(self
            .value
            .get_or_try_init(py, || self.codec.decode(py, &self.handle.value()))?
            .clone_ref(py))
    }

    /// How often the job was claimed. It is 1 the first time.
    #[getter]
    fn attempts(&self) -> u32 {
        self.handle.attempts()
    }

    /// Raises ConditionFailed if the lease is lost, so that another worker may have the job.
    fn check(&self, py: Python<'_>) -> PyResult<()> {
        or_raise(py, self.handle.check())
    }

    /// Removes the job from the queue. Raises ConditionFailed if the lease was lost. Only the first call of
    /// `done` or `release` counts.
    fn done(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.caller.run_plain(py, self.handle.done())
    }

    /// Gives the job back, to be claimed again after `delay` seconds. After its last attempt, it is dead.
    #[pyo3(signature = (delay=None), text_signature = "($self, delay=0)")]
    fn release(&self, py: Python<'_>, delay: Option<&Object<'_>>) -> PyResult<Py<PyAny>> {
        self.caller.run_plain(
            py,
            self.handle
                .release(options::time("delay", delay)?.unwrap_or_default()),
        )
    }

    /// Notes that the end of `with` must not raise, because that would end the worker's loop.
    fn _join_loop(&self) {
        self.is_in_loop.store(true, Ordering::Relaxed);
        self.handle.prefetch_next();
    }

    /// Ends the claim as its block has ended: with this exception, or with None.
    #[pyo3(signature = (error, /))]
    fn _end(&self, error: &Object<'_>) -> PyResult<Py<PyAny>> {
        let py = error.py();
        let ending = if error.is_none() {
            self.handle.done()
        } else if py
            .import("ringkeep._queue")?
            .call_method1("is_stop", (error,))?
            .is_truthy()?
        {
            self.handle.stop()
        } else {
            self.handle.release(std::time::Duration::ZERO)
        };
        // If the block has failed, its own exception says more.
        let raises = error.is_none() && !self.is_in_loop.load(Ordering::Relaxed);
        self.caller
            .run(py, ending, move |py: Python<'_>, ended: Result<()>| {
                if raises {
                    plain(py, ended)
                } else {
                    Ok(py.None())
                }
            })
    }

    fn __enter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    #[pyo3(signature = (kind, error, trace, /))]
    fn __exit__(&self, kind: &Object<'_>, error: &Object<'_>, trace: &Object<'_>) -> PyResult<()> {
        let _unused = trace;
        cleaned_up(kind.py(), self._end(error), !kind.is_none())
    }
}
