//! An operation together with the conversion of its result to a Python object. Each operation is defined
//! once. The sync API runs it with `now`, the asyncio API with `start`.

use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use ringkeep_surface::Op;
use ringkeep_surface::{Error, ErrorKind, Result};

use crate::buffers::Codec;
use crate::errors::{raise, raise_decoded};
use crate::keyspace::Finish;
use crate::loops::{Loops, begin};
use crate::{exit, gevent};

/// An operation and the conversion of its result.
pub(crate) struct Call<T, F> {
    op: Op<T>,
    finish: F,
    /// Decodes the values in an error.
    codec: Codec,
}

impl<T, F> Call<T, F>
where
    T: Send + 'static,
    F: FnOnce(Python<'_>, T) -> PyResult<Py<PyAny>> + Send + 'static,
{
    pub(crate) fn new(op: Op<T>, finish: F) -> Self {
        Self { op, finish, codec: Codec::Bytes }
    }

    /// Sets the codec for the values in an error.
    pub(crate) fn with_codec(self, codec: Codec) -> Self {
        Self { codec, ..self }
    }

    /// Returns the operation, and the conversion of its result or error.
    fn split(self) -> (Op<T>, impl Finish<Result<T>>) {
        let Self { op, finish, codec } = self;
        (op, move |py: Python<'_>, result: Result<T>| {
            finish(py, result.map_err(|error| raise_decoded(py, &error, codec))?)
        })
    }

    /// Runs the operation on this thread and converts its result.
    pub(crate) fn now(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let (op, convert) = self.split();
        convert(py, op.now().or_else(|op| block(py, op))?)
    }

    /// Like `now`, but releases the GIL first. For operations that may read a lot of data.
    pub(crate) fn away(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let (op, convert) = self.split();
        convert(py, block(py, op)?)
    }

    /// Returns the converted result if the first poll completes the operation, otherwise a `Pending` of the
    /// running loop. After a while of such operations, one is `Pending` too, so that the loop gets a turn.
    pub(crate) fn start(self, py: Python<'_>, loops: &Loops) -> PyResult<Py<PyAny>> {
        let (op, convert) = self.split();
        match op.now() {
            Ok(result) if loops.needs_turn(py) => begin(py, loops, Op::ready(result), convert),
            Ok(result) => convert(py, result),
            Err(op) => begin(py, loops, op, convert),
        }
    }

    /// Like `start`, but for operations that begin with disk access: nothing runs on the loop's thread.
    pub(crate) fn start_elsewhere(self, py: Python<'_>, loops: &Loops) -> PyResult<Py<PyAny>> {
        let (op, convert) = self.split();
        begin(py, loops, op, convert)
    }
}

/// Converts the result of an operation that returns nothing.
pub(crate) fn to_none(py: Python<'_>, (): ()) -> PyResult<Py<PyAny>> {
    Ok(py.None())
}

/// Calls a function of the application. Raises TypeError if it returns a coroutine or a generator.
pub(crate) fn callback<'py>(
    function: &Bound<'py, PyAny>,
    argument: impl IntoPyObject<'py>,
) -> PyResult<Bound<'py, PyAny>> {
    static FINISHED: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let result = function.call1((argument,))?;
    FINISHED.import(function.py(), "ringkeep._callbacks", "finished")?.call1((result,))
}

/// Waits for an operation. The first poll never blocks and keeps the GIL. Releasing it would cost more than a
/// local operation, and getting it back could take a whole switch interval of another thread.
pub(crate) fn wait<T: Send + 'static>(py: Python<'_>, op: Op<T>) -> PyResult<T> {
    op.now().or_else(|op| block(py, op))?.map_err(|error| raise(py, &error))
}

/// Waits for an operation with the GIL released.
pub(crate) fn wait_away<T: Send + 'static>(py: Python<'_>, op: Op<T>) -> PyResult<T> {
    block(py, op)?.map_err(|error| raise(py, &error))
}

/// Lets other threads and greenlets run until the operation ends. Fails if an exception ends the wait.
fn block<T: Send + 'static>(py: Python<'_>, op: Op<T>) -> PyResult<Result<T>> {
    exit::check().map_err(|error| raise(py, &error))?;
    if let Some(waiter) = gevent::waiter(py)? {
        return gevent::wait(&waiter, op);
    }
    let waiting = exit::Waiting::begin().map_err(|error| raise(py, &error))?;
    let mut raised = None;
    let result = py.detach(|| op.wait(|| interrupted(&mut raised)));
    drop(waiting);
    raised.map_or(Ok(result), Err)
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
