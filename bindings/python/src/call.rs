//! Runs operations for the sync and the asyncio API, which differ only in how they wait.

use std::sync::Arc;

use pyo3::exceptions::PyException;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use ringkeep_surface::{Error, ErrorKind, Op, Reply, Result};

use crate::errors::raise;
use crate::loops::{Loops, begin};
use crate::view::View;
use crate::{exit, gevent};

/// The API that an object belongs to.
#[derive(Clone)]
pub(crate) enum Caller {
    /// Its methods wait for their results.
    Thread,
    /// Its methods return a `Pending` in place of a result that is not there yet. `ringkeep.aio` wraps these
    /// objects, so users never see one.
    EventLoop(Arc<Loops>),
}

/// Converts the result or the error of an operation to Python.
pub(crate) trait Finish<T>:
    FnOnce(Python<'_>, Result<T>) -> PyResult<Py<PyAny>> + Send + 'static
{
}
impl<T, F: FnOnce(Python<'_>, Result<T>) -> PyResult<Py<PyAny>> + Send + 'static> Finish<T> for F {}

impl Caller {
    pub(crate) fn new(is_async: bool) -> Self {
        if is_async {
            Self::EventLoop(Arc::new(Loops::new()))
        } else {
            Self::Thread
        }
    }

    /// Runs an operation, whose first poll keeps the GIL. After a while of local operations, one completes
    /// through the event loop, so that the loop gets a turn.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        py: Python<'_>,
        op: Op<T>,
        finish: impl Finish<T>,
    ) -> PyResult<Py<PyAny>> {
        match (op.now(), self) {
            (Ok(result), Self::EventLoop(loops)) if loops.needs_turn(py) => {
                begin(py, loops, Op::ready(result), finish)
            }
            (Ok(result), _) => finish(py, result),
            (Err(op), _) => self.run_elsewhere(py, op, finish),
        }
    }

    /// Like `run`, for an operation that may read a lot of data: a thread releases the GIL first.
    pub(crate) fn run_long<T: Send + 'static>(
        &self,
        py: Python<'_>,
        op: Op<T>,
        finish: impl Finish<T>,
    ) -> PyResult<Py<PyAny>> {
        match self {
            Self::Thread => self.run_elsewhere(py, op, finish),
            Self::EventLoop(_) => self.run(py, op, finish),
        }
    }

    /// Like `run`, for an operation that begins with disk access: no part of it runs with the GIL.
    pub(crate) fn run_elsewhere<T: Send + 'static>(
        &self,
        py: Python<'_>,
        op: Op<T>,
        finish: impl Finish<T>,
    ) -> PyResult<Py<PyAny>> {
        match self {
            Self::Thread => finish(py, block(py, op)?),
            Self::EventLoop(loops) => begin(py, loops, op, finish),
        }
    }

    /// Like `run`, for an operation whose result contains no values.
    pub(crate) fn run_plain<T: Into<Reply> + Send + 'static>(
        &self,
        py: Python<'_>,
        op: Op<T>,
    ) -> PyResult<Py<PyAny>> {
        self.run(py, op, plain)
    }
}

/// Converts a result that contains no values.
pub(crate) fn plain<T: Into<Reply>>(py: Python<'_>, result: Result<T>) -> PyResult<Py<PyAny>> {
    View::BYTES.object(py, result.map(Into::into))
}

/// Converts an error to an exception.
pub(crate) fn or_raise<T>(py: Python<'_>, result: Result<T>) -> PyResult<T> {
    result.map_err(|error| raise(py, &error))
}

/// Calls a function of the application. Raises TypeError if it returns a coroutine or a generator.
pub(crate) fn callback<'py>(
    function: &Bound<'py, PyAny>,
    argument: impl IntoPyObject<'py>,
) -> PyResult<Bound<'py, PyAny>> {
    finished(&function.call1((argument,))?)
}

/// Returns the result of a function of the application, unless it only stands for work that has not run yet.
pub(crate) fn finished<'py>(result: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
    static FINISHED: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    FINISHED
        .import(result.py(), "ringkeep._callbacks", "finished")?
        .call1((result,))
}

/// Returns the outcome of the clean-up after a body. If the body has failed, its own exception says more.
pub(crate) fn cleaned_up(
    py: Python<'_>,
    outcome: PyResult<Py<PyAny>>,
    body_failed: bool,
) -> PyResult<()> {
    match outcome {
        Err(error) if body_failed && error.is_instance_of::<PyException>(py) => Ok(()),
        outcome => outcome.map(drop),
    }
}

/// Waits for an operation. The first poll never blocks and keeps the GIL. Releasing it would cost more than a
/// local operation, and getting it back could take a whole switch interval of another thread.
pub(crate) fn wait<T: Send + 'static>(py: Python<'_>, op: Op<T>) -> PyResult<T> {
    let result = match op.now() {
        Ok(result) => result,
        Err(pending) => block(py, pending)?,
    };
    or_raise(py, result)
}

/// Lets other threads and greenlets run until the operation ends. Fails if an exception ends the wait.
pub(crate) fn block<T: Send + 'static>(py: Python<'_>, op: Op<T>) -> PyResult<Result<T>> {
    exit::check().map_err(|error| raise(py, &error))?;
    if let Some(waiter) = gevent::waiter(py)? {
        return gevent::wait(&waiter, op);
    }
    let waiting = exit::Waiting::begin().map_err(|error| raise(py, &error))?;
    let mut raised = None;
    let result = py.detach(|| op.wait(|| interrupted(&mut raised)));
    drop(waiting);
    match raised {
        Some(exception) => Err(exception),
        None => Ok(result),
    }
}

/// Runs the handlers of pending signals. An exception from a handler ends the wait.
#[expect(
    clippy::redundant_closure_for_method_calls,
    reason = "the method's path holds for one lifetime only"
)]
fn interrupted(raised: &mut Option<PyErr>) -> Result<()> {
    exit::check()?;
    Python::attach(|py| py.check_signals()).map_err(|signal| {
        *raised = Some(signal);
        Error::new(ErrorKind::Canceled, "a signal handler raised an exception")
    })
}
