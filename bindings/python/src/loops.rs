//! Integration with asyncio: one completion queue per store and event loop. The loop drains it when its file
//! descriptor becomes readable. Only operations that are pending after their first poll need a future.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pyo3::exceptions::{PyNotImplementedError, PyRuntimeError, PyStopIteration};
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::{PyTraverseError, PyVisit};
use ringkeep_surface::sync::Mutex;
use ringkeep_surface::{Op, Queue, Result, Ticket, Wake};

use crate::errors::raise;

/// Maximum number of completions per loop iteration, so that other callbacks also run.
const DRAIN_MAX: usize = 1_024;

/// Time for consecutive local operations before timers and sockets get a turn.
const TURN_MAX: Duration = Duration::from_millis(1);

thread_local! {
    /// When the first local operation in this turn of the thread's event loop ended.
    static TURN_BEGAN: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// The queues of one store, one per event loop.
pub(crate) struct Loops {
    pid: u32,
    served: Mutex<Vec<LoopQueue>>,
}

struct LoopQueue {
    event_loop: Py<PyAny>,
    drain: Py<Drain>,
}

/// The reader callback of an event loop.
#[pyclass(frozen, module = "ringkeep._ringkeep")]
pub(crate) struct Drain {
    event_loop: Py<PyAny>,
    queue: Arc<Queue>,
}

#[pymethods]
impl Drain {
    fn __call__(&self) {
        self.queue.drain(DRAIN_MAX);
    }

    /// Runs all completions and removes the queue from its loop. Must run on the loop's thread.
    #[pyo3(signature = (cancels=false))]
    fn end(&self, py: Python<'_>, cancels: bool) -> PyResult<()> {
        // Release the GIL: the remaining operations may need it to finish.
        py.detach(|| {
            if cancels {
                self.queue.cancel_and_drain();
            } else {
                self.queue.finish();
            }
        });
        let removed =
            self.event_loop
                .call_method1(py, intern!(py, "remove_reader"), (self.queue.fd(),));
        if let Err(error) = removed
            && !error.is_instance_of::<PyNotImplementedError>(py)
        {
            return Err(error);
        }
        self.queue.close();
        Ok(())
    }

    /// Whether no completion will come any more.
    fn is_closed(&self) -> bool {
        self.queue.is_closed()
    }
}

/// A callback that runs when the event loop has had a turn.
#[pyclass(frozen, module = "ringkeep._ringkeep")]
pub(crate) struct TurnEnded;

#[pymethods]
impl TurnEnded {
    fn __call__(&self) {
        TURN_BEGAN.set(None);
    }
}

/// Returns the event loop that runs on this thread.
fn running_loop(py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
    static RUNNING: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    RUNNING.import(py, "asyncio", "get_running_loop")?.call0()
}

fn is_closed(event_loop: &Bound<'_, PyAny>) -> bool {
    event_loop
        .call_method0(intern!(event_loop.py(), "is_closed"))
        .and_then(|closed| closed.is_truthy())
        .unwrap_or(true)
}

impl Loops {
    pub(crate) fn new() -> Self {
        Self {
            pid: std::process::id(),
            served: Mutex::new(Vec::new()),
        }
    }

    /// Returns the queue for an event loop; created on first use.
    fn queue(&self, event_loop: &Bound<'_, PyAny>) -> PyResult<Arc<Queue>> {
        let py = event_loop.py();
        if let Some(served) = self
            .served
            .lock()
            .iter()
            .find(|served| served.event_loop.is(event_loop))
        {
            return Ok(Arc::clone(&served.drain.get().queue));
        }
        let queue = Queue::new(Wake::EventFd).map_err(|error| raise(py, &error))?;
        let drain = Py::new(
            py,
            Drain {
                event_loop: event_loop.clone().unbind(),
                queue: Arc::clone(&queue),
            },
        )?;
        match event_loop.call_method1("add_reader", (queue.fd(), &drain)) {
            Err(error) if error.is_instance_of::<PyNotImplementedError>(py) => py
                .import("ringkeep._proactor")?
                .call_method1("add_reader", (event_loop, queue.fd(), &drain))?,
            added => added?,
        };
        self.served.lock().push(LoopQueue {
            event_loop: event_loop.clone().unbind(),
            drain,
        });
        self.remove_closed(py);
        Ok(queue)
    }

    /// Removes the queues of closed loops. Asks them without the lock, because that runs Python code.
    fn remove_closed(&self, py: Python<'_>) {
        let loops: Vec<_> = self
            .served
            .lock()
            .iter()
            .map(|served| served.event_loop.clone_ref(py))
            .collect();
        let closed: Vec<_> = loops
            .into_iter()
            .filter(|event_loop| is_closed(event_loop.bind(py)))
            .collect();
        let is_gone = |served: &mut LoopQueue| {
            closed
                .iter()
                .any(|event_loop| event_loop.is(&served.event_loop))
        };
        let gone: Vec<_> = self.served.lock().extract_if(.., is_gone).collect();
        for served in gone {
            served.drain.get().queue.close();
        }
    }

    /// Whether a local operation must complete through the event loop. Awaits that never wait would block its
    /// timers and sockets.
    #[expect(clippy::disallowed_methods, reason = "event loops run in real time")]
    pub(crate) fn needs_turn(&self, py: Python<'_>) -> bool {
        if let Some(began) = TURN_BEGAN.get() {
            if began.elapsed() < TURN_MAX {
                return false;
            }
            TURN_BEGAN.set(None);
            return running_loop(py)
                .and_then(|event_loop| self.queue(&event_loop))
                .is_ok();
        }
        // This is the first local operation of the turn. The loop runs the callback when it gets control again.
        let turned = Py::new(py, TurnEnded).and_then(|turned| {
            running_loop(py)?
                .call_method1(intern!(py, "call_soon"), (turned,))
                .map(drop)
        });
        let began = if turned.is_ok() {
            Some(Instant::now())
        } else {
            None
        };
        TURN_BEGAN.set(began);
        false
    }

    /// Removes the queues from their loops. If another thread runs a loop, the removal is scheduled on that
    /// loop. With `cancels`, running operations are canceled instead of awaited.
    pub(crate) fn detach(&self, py: Python<'_>, cancels: bool) {
        // A forked child shares the parent's epoll instance: removing a descriptor would stop the parent's
        // notifications.
        if self.pid != std::process::id() {
            return;
        }
        let served = std::mem::take(&mut *self.served.lock());
        let running = running_loop(py).ok();
        for LoopQueue { event_loop, drain } in served {
            let event_loop = event_loop.bind(py);
            let ended = if running
                .as_ref()
                .is_some_and(|running| running.is(event_loop))
            {
                drain.get().end(py, cancels)
            } else if is_closed(event_loop) {
                drain.get().queue.close();
                Ok(())
            } else {
                let end = drain.getattr(py, "end");
                end.and_then(|end| event_loop.call_method1("call_soon_threadsafe", (end, cancels)))
                    .map(drop)
            };
            if ended.is_err() {
                // The loop closed meanwhile, so nobody drains this queue any more.
                drain.get().queue.close();
            }
        }
    }
}

impl Drop for Loops {
    fn drop(&mut self) {
        // The last store or bucket handle is gone. If the interpreter is gone too, there are no loops to
        // clean up.
        Python::try_attach(|py| self.detach(py, true));
    }
}

/// A pending operation that a coroutine awaits.
#[pyclass(frozen, generic, module = "ringkeep._ringkeep")]
pub(crate) struct Pending {
    future: Py<PyAny>,
    ticket: Ticket,
}

#[pymethods]
impl Pending {
    /// The future that gets the result.
    #[getter]
    fn future(&self, py: Python<'_>) -> Py<PyAny> {
        self.future.clone_ref(py)
    }

    /// Requests cancellation of the operation.
    fn cancel(&self) {
        self.ticket.cancel();
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.future)
    }
}

/// Starts an operation that completes through the running loop's queue. No part of it runs on this thread.
pub(crate) fn begin<T, F>(
    py: Python<'_>,
    loops: &Loops,
    op: Op<T>,
    finish: F,
) -> PyResult<Py<PyAny>>
where
    T: Send + 'static,
    F: FnOnce(Python<'_>, Result<T>) -> PyResult<Py<PyAny>> + Send + 'static,
{
    let event_loop = running_loop(py)?;
    let queue = loops.queue(&event_loop)?;
    let future = event_loop
        .call_method0(intern!(py, "create_future"))?
        .unbind();
    let waiter = future.clone_ref(py);
    let done = move |result: Result<T>| {
        Python::attach(|py| settle(py, &waiter, || finish(py, result)));
    };
    let ticket = op.start_queued_elsewhere(&queue, done);
    Ok(Py::new(py, Pending { future, ticket })?.into_any())
}

/// Sets the result of a future, unless it is already done or canceled.
fn settle(py: Python<'_>, future: &Py<PyAny>, convert: impl FnOnce() -> PyResult<Py<PyAny>>) {
    let given = future
        .call_method0(py, intern!(py, "done"))
        .and_then(|done| {
            if done.is_truthy(py)? {
                return Ok(());
            }
            match convert() {
                Ok(value) => future.call_method1(py, intern!(py, "set_result"), (value,))?,
                Err(error) => {
                    let error = storable(py, error).into_value(py);
                    future.call_method1(py, intern!(py, "set_exception"), (error,))?
                }
            };
            Ok(())
        });
    if let Err(error) = given {
        // The loop closed while it drained the queue, so nobody awaits the future any more.
        error.write_unraisable(py, Some(future.bind(py)));
    }
}

/// Wraps StopIteration, which a resolver may raise but a future does not accept. Python generators do the
/// same.
fn storable(py: Python<'_>, error: PyErr) -> PyErr {
    if !error.is_instance_of::<PyStopIteration>(py) {
        return error;
    }
    let stored = PyRuntimeError::new_err("a resolver raised StopIteration");
    stored.set_cause(py, Some(error));
    stored
}
