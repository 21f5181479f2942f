//! Watches and subscriptions. An item leaves the handle only after the wait has ended, so that a cancelled
//! wait loses nothing.

use std::time::{Duration, Instant};

use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyBytes;
use ringkeep_surface::{Error, ErrorKind, FeedHandle, Notice, Version};

use crate::buffers::Codec;
use crate::call::{Caller, or_raise};
use crate::errors::raise;
use crate::{Object, options};

/// The changes of a watch, or the messages of a subscription. A loop ends when this or its store is closed.
///
/// Threads may share it; each item goes to one of them. After an error of one item, the loop can go on.
#[pyclass(frozen, generic, module = "ringkeep")]
pub(crate) struct Feed {
    handle: FeedHandle,
    codec: Codec,
    caller: Caller,
}

impl Feed {
    pub(crate) fn new(handle: FeedHandle, codec: Codec, caller: Caller) -> Self {
        Self {
            handle,
            codec,
            caller,
        }
    }
}

#[pymethods]
impl Feed {
    /// Returns the next item, or None if there is none after `wait` seconds. By default it waits without a
    /// limit. Raises Closed after `close`.
    #[pyo3(signature = (wait=None))]
    #[expect(
        clippy::disallowed_methods,
        reason = "the caller's threads run in real time"
    )]
    fn next(&self, py: Python<'_>, wait: Option<&Object<'_>>) -> PyResult<Option<Py<PyAny>>> {
        let wait = options::time("wait", wait)?;
        let began = Instant::now();
        loop {
            let remaining = wait.map(|wait| wait.saturating_sub(began.elapsed()));
            let ready = self
                .caller
                .run_plain(py, self.handle.ready(remaining))?
                .is_truthy(py)?;
            let item = self._take(py)?;
            // Otherwise another thread was faster.
            if item.is_some() || !ready {
                return Ok(item);
            }
        }
    }

    /// First half of `next`: waits for an item. `spent` seconds of the wait have passed.
    #[pyo3(signature = (wait, spent, /))]
    fn _ready(&self, py: Python<'_>, wait: Option<&Object<'_>>, spent: f64) -> PyResult<Py<PyAny>> {
        let spent = Duration::try_from_secs_f64(spent).unwrap_or_default();
        let remaining = options::time("wait", wait)?.map(|wait| wait.saturating_sub(spent));
        self.caller.run_plain(py, self.handle.ready(remaining))
    }

    /// Second half of `next`: takes the item, if there is one.
    fn _take(&self, py: Python<'_>) -> PyResult<Option<Py<PyAny>>> {
        static CHANGE: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
        static MESSAGE: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
        if self.handle.is_closed() {
            return Err(raise(
                py,
                &Error::new(ErrorKind::Closed, "the feed was closed: start a new one"),
            ));
        }
        let Some(Notice {
            key,
            value,
            version,
            missed,
        }) = or_raise(py, self.handle.take())?
        else {
            return Ok(None);
        };
        let key = PyBytes::new(py, &key);
        let value = value
            .map(|value| self.codec.decode(py, &value))
            .transpose()?;
        let item = if self.handle.is_watch() {
            CHANGE.import(py, "ringkeep._types", "Change")?.call1((
                key,
                value,
                version.map(Version::number),
            ))
        } else {
            MESSAGE
                .import(py, "ringkeep._types", "Message")?
                .call1((key, value, missed))
        };
        Ok(Some(item?.unbind()))
    }

    /// Whether the feed or its store was closed.
    fn _has_ended(&self) -> bool {
        self.handle.has_ended()
    }

    /// Ends the feed, also for threads that wait for it. Idempotent.
    fn close(&self) {
        self.handle.close();
    }

    fn __iter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __next__(&self, py: Python<'_>) -> PyResult<Option<Py<PyAny>>> {
        static CLOSED: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
        match self.next(py, None) {
            Err(error)
                if self._has_ended()
                    && error.is_instance(py, CLOSED.import(py, "ringkeep.errors", "Closed")?) =>
            {
                Ok(None)
            }
            item => item,
        }
    }

    fn __enter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    #[pyo3(signature = (kind, error, trace, /))]
    fn __exit__(&self, kind: &Object<'_>, error: &Object<'_>, trace: &Object<'_>) {
        let _unused = (kind, error, trace);
        self.close();
    }
}
