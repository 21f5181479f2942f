//! Handles of long-running operations, to follow, await or cancel them from any store. A task continues if its
//! handle is dropped.

use std::sync::Arc;
use std::time::Duration;

use super::handle::{Store, StoreInner};
use super::unarchived::Timeline;
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::NodeNumber;
use ringkeep_base::latch::Latch;
use ringkeep_base::watched::Watched;
use ringkeep_peers::{AdminOperation, TaskId, TaskReport, TaskWatch};
use ringkeep_ring::BucketChanges;

/// A long-running operation. Clones refer to the same task.
#[derive(Clone, Debug)]
pub struct Task {
    store: Arc<StoreInner>,
    watch: TaskWatch,
    /// Cancels a task that runs in this process. `None` if a member runs it.
    stop: Option<Arc<Latch>>,
}

/// Publishes the progress of a task that runs in this process.
#[derive(Clone)]
pub(crate) struct Progress(TaskWatch);

impl Progress {
    /// Sets the progress, from 0 to 1. It never decreases, and reaches 1 only when the task succeeds.
    pub(crate) fn set(&self, done: f64, detail: String) {
        self.0.change(|report| {
            report.progress = done.clamp(report.progress, 0.999);
            report.detail = detail;
        });
    }
}

/// Ends a task as `Closed` if its future is dropped.
struct Running(TaskWatch);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.change(|report| {
            report.outcome.get_or_insert_with(|| Err(closed()));
        });
    }
}

pub(crate) fn closed() -> Error {
    Error::new(ErrorKind::Closed, "the store was closed: open it again")
}

impl Task {
    /// Runs a task in this process. No member knows it, and it ends when the store closes.
    pub(crate) fn spawn<F>(store: &Store, kind: &str, work: impl FnOnce(Progress) -> F) -> Self
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let id = TaskId {
            node: NodeNumber(0),
            number: store.env().random(),
        };
        let report = TaskReport {
            id,
            kind: kind.to_owned(),
            progress: 0.0,
            detail: String::new(),
            outcome: None,
        };
        let watch = Arc::new(Watched::new(report));
        let stop = Arc::<Latch>::default();
        let work = work(Progress(Arc::clone(&watch)));
        let running = Running(Arc::clone(&watch));
        let stopped = Arc::clone(&stop);
        store.env().spawn(async move {
            let outcome = tokio::select! {
                biased;
                () = stopped.wait() => Err(Error::new(ErrorKind::Canceled, "the task was canceled")),
                outcome = work => outcome,
            };
            running.0.change(|report| {
                if outcome.is_ok() {
                    report.progress = 1.0;
                }
                report.outcome = Some(outcome);
            });
            drop(running);
        });
        Self {
            store: Arc::clone(&store.0),
            watch,
            stop: Some(stop),
        }
    }

    /// Returns the task's id, with which other stores can open a task that a member runs.
    #[must_use]
    pub fn id(&self) -> TaskId {
        self.watch.look(|report| report.id)
    }

    /// Returns the latest report. Reports from other members may be up to a second old.
    #[must_use]
    pub fn report(&self) -> TaskReport {
        self.watch.get()
    }

    /// Returns the progress from 0 to 1. It is 1 only when the task is done.
    #[must_use]
    pub fn progress(&self) -> f64 {
        self.watch.look(|report| report.progress)
    }

    /// Waits until the task has ended. The task continues after a timeout. `None` waits without a limit.
    ///
    /// # Errors
    /// The error of the task, `Canceled`, `Timeout` with the progress, or `Closed`. `QuorumUnavailable` if the
    /// member that ran the task is gone; the task may have completed.
    pub fn wait(&self, timeout: Option<Duration>) -> BoxFuture<'static, Result<()>> {
        let store = Arc::clone(&self.store);
        let watch = Arc::clone(&self.watch);
        Box::pin(async move {
            let kind = name_of(&watch);
            let ended = ended(&store, &watch);
            let outcome = match timeout {
                None => ended.await,
                Some(timeout) => match store.driver.env().deadline(timeout).limit(ended).await {
                    Ok(outcome) => outcome,
                    Err(_) => Err(still_running(&watch.get(), timeout)),
                },
            };
            let is_cut_short = |error: &Error| {
                let is_running = watch.look(|report| report.outcome.is_none());
                is_running || matches!(error.kind(), ErrorKind::Canceled | ErrorKind::Closed)
            };
            outcome.map_err(|error| {
                let may_have_written =
                    error.maybe_applied() || kind == "restore" && is_cut_short(&error);
                error.during(kind).maybe_applied_if(may_have_written)
            })
        })
    }

    /// Cancels the task. Completed work is not undone. Has no effect if the task has ended.
    ///
    /// # Errors
    /// `Timeout`, `Closed`, or `QuorumUnavailable` if the member that runs the task does not answer.
    pub fn cancel(&self) -> BoxFuture<'static, Result<()>> {
        let Self { store, watch, stop } = self.clone();
        Box::pin(async move {
            if let Some(stop) = stop {
                stop.set();
                return Ok(());
            }
            let (id, ended) = watch.look(|report| (report.id, report.outcome.is_some()));
            if ended {
                return Ok(());
            }
            let deadline = deadline_of(&store);
            let canceled = store.driver.cancel_task(id, deadline);
            deadline
                .limit(canceled)
                .await
                .and_then(|result| result)
                .map_err(|error| error.during("cancel"))
        })
    }
}

async fn ended(store: &StoreInner, watch: &TaskWatch) -> Result<()> {
    tokio::select! {
        biased;
        outcome = watch.wait(|report| report.outcome.clone()) => outcome,
        () = store.driver.env().stopping() => Err(closed()),
    }
}

fn still_running(report: &TaskReport, timeout: Duration) -> Error {
    let percent = report.progress * 100.0;
    let text = format!(
        "it is still running, {percent:.0} % done after {timeout:?}: {}. Wait again, or cancel it",
        report.detail
    );
    Error::new(ErrorKind::Timeout, text)
}

/// Returns the name of the operation for error messages.
fn name_of(watch: &TaskWatch) -> &'static str {
    watch.look(|report| match report.kind.as_str() {
        "repair" => "repair",
        "drop_bucket" => "drop_bucket",
        "leave" => "leave",
        "remove" => "remove",
        "backup" => "backup",
        "restore" => "restore",
        "wait_archived" => "wait_archived",
        _ => "task",
    })
}

fn deadline_of(store: &StoreInner) -> Deadline {
    store.driver.env().deadline(store.timeout())
}

impl Store {
    /// Starts an admin operation: at the node itself, or from a client at any member. Short operations have
    /// ended when this returns.
    ///
    /// # Errors
    /// If the deadline has passed, the operation may have started (`maybe_applied`).
    pub fn start_task(&self, operation: AdminOperation) -> BoxFuture<'static, Result<Task>> {
        match &operation {
            AdminOperation::Backup(options) => return self.backup(options.clone()),
            AdminOperation::Restore(options) => return self.restore(options.clone()),
            _ => {}
        }
        let store = Arc::clone(&self.0);
        Box::pin(async move {
            let kind = operation.kind();
            let deadline = deadline_of(&store);
            let timeline = || store.driver.topology().as_deref().map(Timeline::of);
            let sent_in = timeline();
            let changes_data = operation.changes_data();
            let started = store.driver.start_task(operation, deadline);
            let late = |late: Error| Err(late.maybe_applied_if(true));
            let watch = deadline.limit(started).await.unwrap_or_else(late);
            if changes_data
                && watch.is_ok()
                && let Some(timeline) = sent_in.or_else(timeline)
            {
                store
                    .unarchived
                    .note(timeline, deadline, store.driver.env());
            }
            watch
                .map(|watch| Task {
                    store,
                    watch,
                    stop: None,
                })
                .map_err(|error| error.during(kind))
        })
    }

    /// Opens a task by id, even if another store has started it.
    pub fn task(&self, id: TaskId) -> BoxFuture<'static, Result<Task>> {
        let store = Arc::clone(&self.0);
        Box::pin(async move {
            let deadline = deadline_of(&store);
            let found = store.driver.watch_task(id, deadline);
            let watch = deadline.limit(found).await.and_then(|result| result);
            watch
                .map(|watch| Task {
                    store,
                    watch,
                    stop: None,
                })
                .map_err(|error| error.during("task"))
        })
    }

    /// Compares all copies of an eventual bucket, or of all of them, and repairs the differences. The task
    /// waits for members that are down. Strong buckets need no repair: their leaders keep all replicas up to
    /// date.
    pub fn repair(&self, bucket: Option<&str>) -> BoxFuture<'static, Result<Task>> {
        self.start_task(AdminOperation::Repair {
            bucket: bucket.map(str::to_owned),
        })
    }

    /// Drops a bucket with all its data. Requests fail as soon as this returns. The task ends when every
    /// member has deleted its data, including members that are down now.
    pub fn drop_bucket(&self, name: &str) -> BoxFuture<'static, Result<Task>> {
        self.start_task(AdminOperation::DropBucket {
            name: name.to_owned(),
        })
    }

    /// Removes a dead member permanently. Its id and number cannot be used again. The task ends when other
    /// members have taken over its partitions; canceling it only stops the wait.
    ///
    /// Requires `force` if the member is up, or if the other reachable members may lack some of its data. That
    /// data is then lost.
    pub fn remove(&self, node_id: &str, force: bool) -> BoxFuture<'static, Result<Task>> {
        self.start_task(AdminOperation::Remove {
            node_id: node_id.to_owned(),
            force,
        })
    }

    /// Changes the settings of a bucket. All members apply them within a second.
    pub fn alter_bucket(
        &self,
        name: &str,
        changes: BucketChanges,
    ) -> BoxFuture<'static, Result<()>> {
        self.run(AdminOperation::AlterBucket {
            name: name.to_owned(),
            changes,
        })
    }

    /// Runs an operation whose task needs no attention, because it has ended or the cluster continues it.
    pub(crate) fn run(&self, operation: AdminOperation) -> BoxFuture<'static, Result<()>> {
        let started = self.start_task(operation);
        Box::pin(async move { started.await.map(drop) })
    }
}
