//! Handles to admin operations that run as tasks.

use std::sync::Arc;
use std::time::Duration;

use ringkeep_base::error::Result;
use ringkeep_store::{Task, TaskReport};
use serde::Deserialize;
use serde_json::json;

use crate::admin::parse_operation;
use crate::op::{Kind, Op};
use crate::store::{Inner, Shared};

/// An admin operation. It continues if the handle is dropped.
#[derive(Clone, Debug)]
pub struct TaskHandle(Arc<Shared<Task>>);

impl TaskHandle {
    /// Starts the task for a command.
    pub(crate) fn start(inner: &Arc<Inner>, command: &str, json: &str) -> Op<Self> {
        let store = match inner.scope.check().and_then(|()| inner.store()) {
            Ok(store) => store.clone(),
            Err(error) => return Op::ready(Err(error)),
        };
        let operation = match parse_operation(command, json) {
            Ok(operation) => operation,
            Err(error) => return Op::ready(Err(error)),
        };
        let inner_of_task = Arc::clone(inner);
        Op::new(&inner.scope, Kind::Write, async move {
            let task = store.start_task(operation).await?;
            Ok(Self(Shared::new(&inner_of_task, task)))
        })
    }

    fn task(&self) -> Result<&Task> {
        self.0.inner.scope.check_process()?;
        self.0.object()
    }

    /// The task's id. Any member or client can look it up with `admin("task", …)`.
    ///
    /// # Errors
    /// `Forked`.
    pub fn id(&self) -> Result<String> {
        Ok(self.task()?.id().to_string())
    }

    /// Progress from 0 to 1, as last reported to this process. It is 1 only when the task is done. Never
    /// blocks.
    ///
    /// # Errors
    /// `Forked`.
    pub fn progress(&self) -> Result<f64> {
        Ok(self.task()?.progress())
    }

    /// A human-readable description of the current step and of what the task waits for. Never blocks.
    ///
    /// # Errors
    /// `Forked`.
    pub fn detail(&self) -> Result<String> {
        Ok(self.task()?.report().detail)
    }

    /// Waits until the task has ended, up to `timeout`. A timeout does not cancel the task.
    pub fn wait(&self, timeout: Option<Duration>) -> Op<()> {
        let task = match self.task() {
            Ok(task) => task,
            Err(error) => return Op::ready(Err(error)),
        };
        // A restore that ends with its store may have changed keys.
        let is_restore = task.report().kind == "restore";
        let scope = &self.0.inner.scope;
        if let Err(error) = scope.check() {
            return Op::ready(Err(error.maybe_applied_if(is_restore)));
        }
        let kind = if is_restore { Kind::Write } else { Kind::Read };
        Op::boxed(scope, kind, task.wait(timeout))
    }

    /// Requests cancellation. Completed work is not undone.
    pub fn cancel(&self) -> Op<()> {
        match self.task() {
            Ok(task) => Op::boxed(&self.0.inner.scope, Kind::Write, task.cancel()),
            Err(error) => Op::ready(Err(error)),
        }
    }
}

/// Formats a task report as the JSON answer of a command.
pub(crate) fn report_text(report: TaskReport) -> String {
    let (state, error) = match report.outcome {
        None => ("running", None),
        Some(Ok(())) => ("done", None),
        Some(Err(error)) => ("failed", Some(error)),
    };
    let error = error.map(|error| json!({"code": error.kind().code(), "message": error.message()}));
    json!({
        "task": report.id.to_string(),
        "kind": report.kind,
        "progress": report.progress,
        "detail": report.detail,
        "state": state,
        "error": error,
    })
    .to_string()
}

/// Arguments of `task` and `cancel_task`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Known {
    pub(crate) task: String,
}
