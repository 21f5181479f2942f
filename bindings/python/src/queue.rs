//! Queues of jobs, and the claim of one job.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyDict;
use ringkeep_surface::{ClaimHandle, JobEnd, Operation, Reply, Result};

use crate::bucket::Bucket;
use crate::buffers::Codec;
use crate::call::{Caller, cleaned_up, or_raise, plain};
use crate::errors::invalid;
use crate::{Object, options};

/// Jobs that workers claim, the oldest first. Each job is delivered at least once.
#[pyclass(frozen, generic, module = "ringkeep")]
pub(crate) struct Queue {
    pub(crate) bucket: Bucket,
    pub(crate) name: Bytes,
    pub(crate) max_attempts: Option<u64>,
    pub(crate) backoff: Option<Duration>,
}

#[pymethods]
impl Queue {
    /// Adds a job, which can be claimed after `delay` seconds. Returns its id.
    #[pyo3(
        signature = (value, /, *, delay=None, traceparent=None, timeout=None, retry=None),
        text_signature = "($self, value, /, *, delay=0, traceparent=None, timeout=None, retry=None)"
    )]
    fn push(
        &self,
        value: &Object<'_>,
        delay: Option<&Object<'_>>,
        traceparent: Option<String>,
        timeout: Option<&Object<'_>>,
        retry: Option<&Object<'_>>,
    ) -> PyResult<Py<PyAny>> {
        let operation = Operation::Push {
            queue: self.name.clone(),
            value: self.bucket.view.codec.encode(value)?,
            delay: options::time("delay", delay)?,
            traceparent,
            options: options::change(None, timeout, retry)?,
        };
        self.bucket.run(value.py(), operation)
    }

    /// Claims the oldest job, to be used in `with`. Returns None if there is none after `wait` seconds.
    ///
    /// The claim is renewed in the background. If this process dies, another gets the job after `ttl` seconds.
    #[pyo3(signature = (*, ttl=None, wait=None), text_signature = "($self, *, ttl=30, wait=0)")]
    fn claim(
        &self,
        py: Python<'_>,
        ttl: Option<&Object<'_>>,
        wait: Option<&Object<'_>>,
    ) -> PyResult<Py<PyAny>> {
        let operation = Operation::Claim {
            queue: self.name.clone(),
            ttl: options::time("ttl", ttl)?,
            wait: options::time("wait", wait)?,
            max_attempts: self.max_attempts,
            backoff: self.backoff,
        };
        self.start(py, operation)
    }

    /// Claims the next job of a worker's loop. Returns None if the loop ends.
    #[pyo3(signature = (ttl, wait, /))]
    fn _next(
        &self,
        py: Python<'_>,
        ttl: Option<&Object<'_>>,
        wait: Option<&Object<'_>>,
    ) -> PyResult<Py<PyAny>> {
        let operation = Operation::NextJob {
            queue: self.name.clone(),
            ttl: options::time("ttl", ttl)?,
            wait: options::time("wait", wait)?,
            max_attempts: self.max_attempts,
            backoff: self.backoff,
        };
        self.start(py, operation)
    }

    /// Yields the jobs for a loop of your own, which stops as `work` does. Use each in `with`, or it is not done.
    #[pyo3(signature = (**options), text_signature = "($self, *, ttl=30, wait=None)")]
    fn jobs<'py>(
        slf: &Bound<'py, Self>,
        options: Option<&Bound<'py, PyDict>>,
    ) -> PyResult<Object<'py>> {
        slf.py()
            .import("ringkeep._worker")?
            .call_method("jobs", (slf,), options)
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
                    let (id, value, attempts, error) = or_raise(py, dead_job(job))?;
                    // A job often dies because its value does not fit the codec.
                    let value = view
                        .codec
                        .decode(py, &value)
                        .or_else(|_| Codec::Bytes.decode(py, &value))?;
                    jobs.push((id, value, attempts, (!error.is_empty()).then_some(error)));
                }
                jobs.into_py_any(py)
            },
        )
    }

    /// Puts a dead job back into the queue, with new attempts. Returns False if no dead job has this id.
    #[pyo3(signature = (id, /))]
    fn requeue(&self, id: &Object<'_>) -> PyResult<Py<PyAny>> {
        self.bucket.run(
            id.py(),
            Operation::RequeueJob {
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

impl Queue {
    fn start(&self, py: Python<'_>, claim: Operation) -> PyResult<Py<PyAny>> {
        let is_in_loop = matches!(claim, Operation::NextJob { .. });
        self.bucket
            .start(py, claim, move |handle, codec, caller| Claim {
                handle,
                codec,
                caller,
                value: PyOnceLock::new(),
                is_released: AtomicBool::new(false),
                is_in_loop,
            })
    }
}

fn dead_job(record: Reply) -> Result<(String, Bytes, u64, String)> {
    let (_, fields): (&str, Vec<Reply>) = record.try_into()?;
    match <[Reply; 4]>::try_from(fields) {
        Ok(
            [
                Reply::Text(id),
                Reply::Value(Some(value)),
                Reply::Count(attempts),
                Reply::Text(error),
            ],
        ) => Ok((id, value, attempts, error)),
        _ => Err(Reply::unexpected()),
    }
}

/// A job that this process works on. At the end of `with` it is done; an exception fails it.
///
/// The claim is renewed in the background. Deleting this object before its end fails the job, too.
#[pyclass(frozen, generic, module = "ringkeep")]
pub(crate) struct Claim {
    handle: ClaimHandle,
    codec: Codec,
    caller: Caller,
    /// Decoded on first use, so that a value that does not fit the codec fails inside `with`.
    value: PyOnceLock<Py<PyAny>>,
    /// Whether `release` was called. The block then does not complete the job, even if that call was refused.
    is_released: AtomicBool,
    /// The end of `with` must then not raise, because that would end the worker's loop.
    is_in_loop: bool,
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

    /// The error with which the job has last failed, or None.
    #[getter]
    fn error(&self) -> Option<&str> {
        self.handle.error()
    }

    /// The `traceparent` of its push, or None.
    #[getter]
    fn traceparent(&self) -> Option<&str> {
        self.handle.traceparent()
    }

    /// Raises ConditionFailed if the claim is lost, so that another worker may have the job.
    fn check(&self, py: Python<'_>) -> PyResult<()> {
        or_raise(py, self.handle.check())
    }

    /// Removes the job from the queue. Raises ConditionFailed if the claim was lost. Ending a job twice raises
    /// InvalidArgument.
    fn done(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.caller.run_plain(py, self.handle.end(JobEnd::Done))
    }

    /// Gives the job back with an exception or a text, to be claimed again after its backoff. After its last attempt, it
    /// is dead.
    fn fail(&self, error: &Object<'_>) -> PyResult<Py<PyAny>> {
        self.caller
            .run_plain(error.py(), self.handle.end(failure(error)?))
    }

    /// Gives the job back, to be claimed again after `delay` seconds. After its last attempt, it is dead.
    #[pyo3(signature = (delay=None), text_signature = "($self, delay=0)")]
    fn release(&self, py: Python<'_>, delay: Option<&Object<'_>>) -> PyResult<Py<PyAny>> {
        self.is_released.store(true, Ordering::Relaxed);
        let delay = options::time("delay", delay)?.unwrap_or_default();
        self.caller
            .run_plain(py, self.handle.end(JobEnd::Release(delay)))
    }

    /// Whether the worker should no longer wait for its jobs.
    fn _is_overdue(&self) -> bool {
        self.handle.is_overdue()
    }

    /// Notes that the worker's loop ends with this job.
    fn _leave_loop(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.caller
            .run(py, self.handle.leave_loop(), |py: Python<'_>, _| {
                Ok(py.None())
            })
    }

    /// Ends the claim as its block has ended: with this exception, or with None.
    #[pyo3(signature = (error, /))]
    fn _end(&self, error: &Object<'_>) -> PyResult<Py<PyAny>> {
        let py = error.py();
        self.handle.set_handling(false);
        if self.handle.has_ended() {
            return Ok(py.None());
        }
        let end = if error.is_none() && self.is_released.load(Ordering::Relaxed) {
            JobEnd::Fail("its release has failed".to_owned())
        } else if error.is_none() {
            JobEnd::Done
        } else if py
            .import("ringkeep._worker")?
            .call_method1("is_stop", (error,))?
            .is_truthy()?
        {
            JobEnd::Stop
        } else {
            failure(error)?
        };
        let has_failed = !error.is_none();
        let id_in_loop = self.is_in_loop.then(|| self.handle.id().to_owned());
        let finish = move |py: Python<'_>, ended: Result<()>| match (plain(py, ended), id_in_loop) {
            // The block's own exception says more.
            _ if has_failed => Ok(py.None()),
            (Err(error), Some(id)) => py
                .import("ringkeep._worker")?
                .call_method1("log_unfinished", (id, error))
                .map(Bound::unbind),
            (ended, _) => ended,
        };
        self.caller.run(py, self.handle.end(end), finish)
    }

    fn __enter__(slf: Bound<'_, Self>) -> PyResult<Bound<'_, Self>> {
        if slf.get().handle.has_ended() {
            return Err(invalid(
                slf.py(),
                "the job has ended already: use it in only one block",
            ));
        }
        slf.get().handle.set_handling(true);
        Ok(slf)
    }

    #[pyo3(signature = (kind, error, trace, /))]
    fn __exit__(&self, kind: &Object<'_>, error: &Object<'_>, trace: &Object<'_>) -> PyResult<()> {
        let _unused = trace;
        cleaned_up(kind.py(), self._end(error), !kind.is_none())
    }
}

fn failure(error: &Object<'_>) -> PyResult<JobEnd> {
    let text = error
        .py()
        .import("ringkeep._worker")?
        .call_method1("describe", (error,))?;
    text.extract().map(JobEnd::Fail)
}
