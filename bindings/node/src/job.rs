//! Long operations (jobs), behind `node/lib/job.js`.

use std::rc::Rc;

use napi_derive::napi;
use ringkeep_surface::JobHandle;

use crate::arguments;
use crate::event_loop::ThreadState;

/// A long operation. It continues without its handle.
#[napi]
pub struct Job {
    thread: Rc<ThreadState>,
    job: JobHandle,
}

impl Job {
    pub(crate) fn new(thread: Rc<ThreadState>, job: JobHandle) -> Self {
        Self { thread, job }
    }
}

#[napi]
impl Job {
    /// The job's id: the member that runs it and a number.
    #[napi(getter)]
    pub fn id(&self) -> String {
        self.job.id().unwrap_or_default()
    }

    /// Progress from 0 to 1.
    #[napi(getter)]
    pub fn progress(&self) -> f64 {
        self.job.progress().unwrap_or_default()
    }

    /// A description of the current step and of what the job waits for.
    #[napi(getter)]
    pub fn detail(&self) -> String {
        self.job.detail().unwrap_or_default()
    }

    /// Waits until the job has ended.
    #[napi]
    pub fn wait(&self, id: u32, timeout_ms: Option<f64>) -> i64 {
        self.thread
            .start(id, || Ok(self.job.wait(arguments::timeout(timeout_ms)?)))
    }

    /// Requests cancellation.
    #[napi]
    pub fn cancel(&self, id: u32) -> i64 {
        self.thread.start(id, || Ok(self.job.cancel()))
    }
}
