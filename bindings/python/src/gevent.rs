//! Integration with gevent. In a thread that has a hub, a waiting operation runs on the runtime, and its
//! greenlet yields until the hub drains the completion. `ringkeep._gevent` has the part that uses gevent.

use std::sync::Arc;

use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyDict;
use ringkeep_surface::sync::Mutex;
use ringkeep_surface::{Error, ErrorKind, Op, Queue, Result, Wake};

use crate::errors::raise;

/// The completion queue of one hub.
#[pyclass(frozen, module = "ringkeep._ringkeep")]
pub(crate) struct Completions(Arc<Queue>);

#[pymethods]
impl Completions {
    #[new]
    fn new(py: Python<'_>) -> PyResult<Self> {
        Queue::new(Wake::EventFd)
            .map(Self)
            .map_err(|error| raise(py, &error))
    }

    /// The file descriptor that is readable while completions wait.
    fn fileno(&self) -> i32 {
        self.0.fd().unwrap_or(-1)
    }

    /// Runs the completions.
    fn drain(&self) {
        self.0.drain(usize::MAX);
    }
}

/// Returns a `Waiter` of `ringkeep._gevent` if the caller can yield to a hub.
pub(crate) fn waiter(py: Python<'_>) -> PyResult<Option<Bound<'_, PyAny>>> {
    static MODULES: PyOnceLock<Py<PyDict>> = PyOnceLock::new();
    if !MODULES
        .import(py, "sys", "modules")?
        .contains(intern!(py, "gevent"))?
    {
        return Ok(None);
    }
    // Not in a `PyOnceLock`: an import may switch to a greenlet that would then wait for this thread.
    let waiter = py
        .import(intern!(py, "ringkeep._gevent"))?
        .call_method0(intern!(py, "waiter"))?;
    Ok((!waiter.is_none()).then_some(waiter))
}

/// Waits for an operation while other greenlets run. An exception, such as `gevent.Timeout`, cancels it.
pub(crate) fn wait<T: Send + 'static>(waiter: &Bound<'_, PyAny>, op: Op<T>) -> PyResult<Result<T>> {
    let py = waiter.py();
    let completions = waiter
        .getattr(intern!(py, "completions"))?
        .cast_into::<Completions>()?;
    let slot = Arc::new(Mutex::new(None));
    let filled = Arc::clone(&slot);
    let woken = waiter.clone().unbind();
    let ticket = op.start_queued_elsewhere(&completions.get().0, move |result| {
        *filled.lock() = Some(result);
        Python::attach(|py| {
            if let Err(error) = woken.call_method0(py, intern!(py, "wake")) {
                error.write_unraisable(py, None);
            }
        });
    });
    waiter
        .call_method0(intern!(py, "wait"))
        .inspect_err(|_| ticket.cancel())?;
    let result = slot.lock().take();
    Ok(result.unwrap_or_else(|| {
        Err(Error::new(
            ErrorKind::Internal,
            "a greenlet woke without a result",
        ))
    }))
}
