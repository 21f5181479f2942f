//! Long operations (tasks).

use pyo3::prelude::*;
use ringkeep_surface::TaskHandle;

use crate::Object;
use crate::call::{Caller, or_raise};
use crate::options::time;

/// A long operation. It continues without its handle.
#[pyclass(frozen, module = "ringkeep")]
pub(crate) struct Task {
    pub(crate) handle: TaskHandle,
    pub(crate) caller: Caller,
}

#[pymethods]
impl Task {
    /// The task's id: the member that runs it and a number.
    #[getter]
    fn id(&self, py: Python<'_>) -> PyResult<String> {
        or_raise(py, self.handle.id())
    }

    /// Progress from 0 to 1. It is 1 only when the task is done.
    #[getter]
    fn progress(&self, py: Python<'_>) -> PyResult<f64> {
        or_raise(py, self.handle.progress())
    }

    /// A human-readable description of the current step and of what the task waits for.
    #[getter]
    fn detail(&self, py: Python<'_>) -> PyResult<String> {
        or_raise(py, self.handle.detail())
    }

    /// Waits until the task has ended, up to `timeout` seconds. Raises the task's error if it failed. A timeout
    /// does not cancel the task.
    #[pyo3(signature = (timeout=None))]
    fn wait(&self, py: Python<'_>, timeout: Option<&Object<'_>>) -> PyResult<Py<PyAny>> {
        self.caller
            .run_plain(py, self.handle.wait(time("timeout", timeout)?))
    }

    /// Requests cancellation. Completed work is not undone.
    fn cancel(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.caller.run_plain(py, self.handle.cancel())
    }
}
