//! Handles to admin operations that run as jobs.

use std::sync::Arc;
use std::time::Duration;

use ringkeep_base::error::Result;
use ringkeep_store::{Job, JobReport};
use serde::Deserialize;
use serde_json::json;

use crate::admin::parse_operation;
use crate::op::{Kind, Op};
use crate::store::{Inner, Shared};

/// An admin operation. It continues if the handle is dropped.
#[derive(Clone, Debug)]
pub struct JobHandle(Arc<Shared<Job>>);

impl JobHandle {
    /// Starts the job for a command.
    pub(crate) fn start(inner: &Arc<Inner>, command: &str, json: &str) -> Op<Self> {
        let store = match inner.scope.check().and_then(|()| inner.store()) {
            Ok(store) => store.clone(),
            Err(error) => return Op::ready(Err(error)),
        };
        let operation = match parse_operation(command, json) {
            Ok(operation) => operation,
            Err(error) => return Op::ready(Err(error)),
        };
        let inner_of_job = Arc::clone(inner);
        Op::new(&inner.scope, Kind::Write, async move {
            let job = store.start_job(operation).await?;
            Ok(Self(Shared::new(&inner_of_job, job)))
        })
    }

    fn job(&self) -> Result<&Job> {
        self.0.inner.scope.check_process()?;
        self.0.object()
    }

    /// The job's id. Any member or client can look it up with `admin("job", …)`.
    ///
    /// # Errors
    /// `Forked`.
    pub fn id(&self) -> Result<String> {
        Ok(self.job()?.id().to_string())
    }

    /// Progress from 0 to 1, as last reported to this process. It is 1 only when the job is done. Never
    /// blocks.
    ///
    /// # Errors
    /// `Forked`.
    pub fn progress(&self) -> Result<f64> {
        Ok(self.job()?.progress())
    }

    /// A human-readable description of the current step and of what the job waits for. Never blocks.
    ///
    /// # Errors
    /// `Forked`.
    pub fn detail(&self) -> Result<String> {
        Ok(self.job()?.report().detail)
    }

    /// Waits until the job has ended, up to `timeout`. A timeout does not cancel the job.
    pub fn wait(&self, timeout: Option<Duration>) -> Op<()> {
        match self.job() {
            Ok(job) => Op::boxed(&self.0.inner.scope, Kind::Read, job.wait(timeout)),
            Err(error) => Op::ready(Err(error)),
        }
    }

    /// Requests cancellation. Completed work is not undone.
    pub fn cancel(&self) -> Op<()> {
        match self.job() {
            Ok(job) => Op::boxed(&self.0.inner.scope, Kind::Write, job.cancel()),
            Err(error) => Op::ready(Err(error)),
        }
    }
}

/// Formats a job report as the JSON answer of a command.
pub(crate) fn report_text(report: JobReport) -> String {
    let (state, error) = match report.outcome {
        None => ("running", None),
        Some(Ok(())) => ("done", None),
        Some(Err(error)) => ("failed", Some(error)),
    };
    let error = error.map(|error| json!({"code": error.kind().code(), "message": error.message()}));
    json!({
        "job": report.id.to_string(),
        "kind": report.kind,
        "progress": report.progress,
        "detail": report.detail,
        "state": state,
        "error": error,
    })
    .to_string()
}

/// Arguments of `job` and `cancel_job`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Known {
    pub(crate) job: String,
}
