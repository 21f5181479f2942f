//! Long operations (tasks), behind `node/lib/task.js`.

use std::rc::Rc;

use napi_derive::napi;
use ringkeep_surface::TaskHandle;

use crate::arguments;
use crate::event_loop::ThreadState;

/// A long operation. It continues without its handle.
#[napi]
pub struct Task {
    thread: Rc<ThreadState>,
    task: TaskHandle,
}

impl Task {
    pub(crate) fn new(thread: Rc<ThreadState>, task: TaskHandle) -> Self {
        Self { thread, task }
    }
}

#[napi]
impl Task {
    /// The task's id: the member that runs it and a number.
    #[napi(getter)]
    pub fn id(&self) -> String {
        self.task.id().unwrap_or_default()
    }

    /// Progress from 0 to 1.
    #[napi(getter)]
    pub fn progress(&self) -> f64 {
        self.task.progress().unwrap_or_default()
    }

    /// A description of the current step and of what the task waits for.
    #[napi(getter)]
    pub fn detail(&self) -> String {
        self.task.detail().unwrap_or_default()
    }

    /// Waits until the task has ended.
    #[napi]
    pub fn wait(&self, id: u32, timeout_ms: Option<f64>) -> i64 {
        self.thread
            .start(id, || Ok(self.task.wait(arguments::timeout(timeout_ms)?)))
    }

    /// Requests cancellation.
    #[napi]
    pub fn cancel(&self, id: u32) -> i64 {
        self.thread.start(id, || Ok(self.task.cancel()))
    }
}
