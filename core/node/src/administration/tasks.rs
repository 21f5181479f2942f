//! The admin tasks of a node, which end with it. The number of tasks is limited. Finished tasks are
//! kept for a while, so that late callers still learn the outcome.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use ringkeep_base::env::{BoxFuture, Deadline, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::sync::Mutex;
use ringkeep_base::watched::Watched;
use ringkeep_peers::{TaskId, TaskReport, TaskWatch};

/// Maximum number of running tasks. More would only wait for each other.
const RUNNING_MAX: usize = 64;
/// The kind of task that every writer may start. It has a limit of its own, so that it cannot keep an operator out.
const WAIT_KIND: &str = "wait_archived";
/// Maximum number of finished tasks that are remembered.
const ENDED_MAX: usize = 256;
/// How long finished tasks are remembered. Enough for a client to reconnect to this node.
const ENDED_KEPT: Duration = Duration::from_secs(600);

/// The work of a task, after its preconditions were checked.
pub(super) type Body = Box<dyn FnOnce(Progress) -> BoxFuture<'static, Result<()>> + Send>;

/// Creates the body of a task from an async function.
pub(super) fn body<F>(work: impl FnOnce(Progress) -> F + Send + 'static) -> Body
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    Box::new(move |progress| Box::pin(work(progress)))
}

/// Publishes the progress of a task.
#[derive(Clone, Debug)]
pub(super) struct Progress(TaskWatch);

impl Progress {
    /// Sets the progress, from 0 to 1. It never decreases, and reaches 1 only when the task succeeds.
    pub(super) fn set(&self, done: f64, detail: impl Into<String>) {
        let detail = detail.into();
        self.0.change(|report| {
            report.progress = done.clamp(report.progress, 0.999);
            report.detail = detail;
        });
    }

    fn end(&self, outcome: Result<()>) {
        self.0.change(|report| {
            if outcome.is_ok() {
                report.progress = 1.0;
            }
            report.outcome = Some(outcome);
        });
    }
}

#[derive(Debug)]
struct TaskEntry {
    progress: Progress,
    stop: CancellationToken,
    /// When to forget the task. Set after the task has ended.
    kept: Option<Deadline>,
}

impl TaskEntry {
    fn has_ended(&self) -> bool {
        self.progress.0.look(|report| report.outcome.is_some())
    }
}

/// The tasks of a node.
#[derive(Debug, Default)]
pub(super) struct Tasks(Mutex<BTreeMap<u64, TaskEntry>>);

impl Tasks {
    /// Starts a task.
    ///
    /// # Errors
    /// `Overloaded` if too many tasks are running.
    pub(super) fn start(&self, env: &Env, id: TaskId, kind: &str, work: Body) -> Result<TaskWatch> {
        let report = TaskReport {
            id,
            kind: kind.to_owned(),
            progress: 0.0,
            detail: String::new(),
            outcome: None,
        };
        let watch = Arc::new(Watched::new(report));
        let progress = Progress(Arc::clone(&watch));
        let stop = CancellationToken::new();
        let mut table = self.0.lock();
        check_limit(&mut table, env, kind)?;
        table.insert(
            id.number,
            TaskEntry {
                progress: progress.clone(),
                stop: stop.clone(),
                kept: None,
            },
        );
        drop(table);
        let guard = EndsOnDrop(progress.clone());
        env.spawn(async move {
            let _guard = guard;
            let work = work(progress.clone());
            let outcome = stop.run_until_cancelled(work).await;
            let canceled = || Err(Error::new(ErrorKind::Canceled, "the task was canceled"));
            progress.end(outcome.unwrap_or_else(canceled));
        });
        Ok(watch)
    }

    /// Checks whether another task may start.
    ///
    /// # Errors
    /// `Overloaded` if too many tasks are running.
    pub(super) fn check_limit(&self, env: &Env, kind: &str) -> Result<()> {
        check_limit(&mut self.0.lock(), env, kind)
    }

    /// Follows the reports of a task.
    ///
    /// # Errors
    /// `InvalidArgument` for an unknown task.
    pub(super) fn watch(&self, number: u64) -> Result<TaskWatch> {
        let table = self.0.lock();
        table
            .get(&number)
            .map(|entry| Arc::clone(&entry.progress.0))
            .ok_or_else(|| unknown(number))
    }

    /// The latest report of every remembered task.
    pub(super) fn reports(&self) -> Vec<TaskReport> {
        self.0
            .lock()
            .values()
            .map(|entry| entry.progress.0.get())
            .collect()
    }

    /// Cancels a running task. Work that is done is not undone.
    ///
    /// # Errors
    /// `InvalidArgument` for an unknown task.
    pub(super) fn cancel(&self, number: u64) -> Result<TaskWatch> {
        let table = self.0.lock();
        let entry = table.get(&number).ok_or_else(|| unknown(number))?;
        entry.stop.cancel();
        Ok(Arc::clone(&entry.progress.0))
    }
}

fn unknown(number: u64) -> Error {
    Error::invalid(format!(
        "this node knows no task {number:016x}: it ended long ago, or before a restart. Start it again if \
        necessary"
    ))
}

/// Forgets finished tasks that are too old, then the oldest ones above the limit.
fn forget(table: &mut BTreeMap<u64, TaskEntry>, env: &Env) {
    for entry in table.values_mut().filter(|entry| entry.has_ended()) {
        entry.kept.get_or_insert_with(|| env.deadline(ENDED_KEPT));
    }
    table.retain(|_, entry| entry.kept.is_none_or(|kept| !kept.passed()));
    let mut ended: Vec<_> = table
        .iter()
        .filter_map(|(number, entry)| Some((entry.kept?, *number)))
        .collect();
    ended.sort_unstable();
    for (_, number) in ended.iter().take(ended.len().saturating_sub(ENDED_MAX)) {
        table.remove(number);
    }
}

fn check_limit(table: &mut BTreeMap<u64, TaskEntry>, env: &Env, kind: &str) -> Result<()> {
    forget(table, env);
    let competes = |report: &TaskReport| {
        report.outcome.is_none() && (report.kind == WAIT_KIND) == (kind == WAIT_KIND)
    };
    let running = table
        .values()
        .filter(|entry| entry.progress.0.look(competes))
        .count();
    if running >= RUNNING_MAX {
        let text = format!(
            "this node already runs {running} long operations, which is the limit: wait for one, or cancel \
            it"
        );
        return Err(Error::new(ErrorKind::Overloaded, text));
    }
    Ok(())
}

/// Ends a task whose node stops. A handle outlives that node if the member joins again.
struct EndsOnDrop(Progress);

impl Drop for EndsOnDrop {
    fn drop(&mut self) {
        let Self(progress) = self;
        if progress.0.look(|report| report.outcome.is_none()) {
            progress.end(Err(Error::new(
                ErrorKind::Closed,
                "the node of the task has stopped",
            )));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::oneshot;

    use super::*;
    use ringkeep_base::env::SystemClock;
    use ringkeep_base::ids::NodeNumber;

    fn env() -> Env {
        Env::new(
            tokio::runtime::Handle::current(),
            Arc::new(SystemClock),
            1,
            String::new(),
        )
    }

    fn id(number: u64) -> TaskId {
        TaskId {
            node: NodeNumber(1),
            number,
        }
    }

    async fn ended(watch: TaskWatch) -> TaskReport {
        watch
            .wait(|report| report.outcome.is_some().then(|| report.clone()))
            .await
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_says_how_far_it_is_and_how_it_ended() {
        let env = env();
        let tasks = Tasks::default();
        let (go, gone) = oneshot::channel::<()>();
        let work = body(async |progress: Progress| {
            progress.set(0.5, "half");
            progress.set(0.25, "not back");
            progress.set(2.0, "not whole");
            gone.await.map_err(|_| Error::invalid("nobody"))
        });
        let watch = tasks.start(&env, id(7), "test", work).unwrap();
        let report = watch
            .wait(|report| (report.detail == "not whole").then(|| report.clone()))
            .await;
        assert!(report.progress < 1.0 && report.outcome.is_none());
        go.send(()).unwrap();
        let report = ended(tasks.watch(7).unwrap()).await;
        assert!(matches!(report.outcome, Some(Ok(()))));
        assert_eq!(
            (report.progress, report.detail.as_str()),
            (1.0, "not whole")
        );
        let fails = body(async |_| Err(Error::invalid("no")));
        let report = ended(tasks.start(&env, id(8), "test", fails).unwrap()).await;
        assert_eq!(
            report.outcome.unwrap().unwrap_err().kind(),
            ErrorKind::InvalidArgument
        );
        assert!(report.progress < 1.0);
    }

    #[tokio::test(start_paused = true)]
    async fn canceling_ends_a_running_task_and_does_not_change_a_finished_one() {
        let env = env();
        let tasks = Tasks::default();
        let for_ever = body(async |_| std::future::pending().await);
        let watch = tasks.start(&env, id(1), "test", for_ever).unwrap();
        tasks.cancel(1).unwrap();
        assert_eq!(
            ended(watch).await.outcome.unwrap().unwrap_err().kind(),
            ErrorKind::Canceled
        );
        let done = tasks
            .start(&env, id(2), "test", body(async |_| Ok(())))
            .unwrap();
        ended(done).await;
        assert!(matches!(
            ended(tasks.cancel(2).unwrap()).await.outcome,
            Some(Ok(()))
        ));
        assert_eq!(
            tasks.cancel(3).unwrap_err().kind(),
            ErrorKind::InvalidArgument
        );
        assert_eq!(
            tasks.watch(3).unwrap_err().kind(),
            ErrorKind::InvalidArgument
        );
    }

    #[tokio::test(start_paused = true)]
    async fn waits_for_the_archive_leave_room_for_other_tasks() {
        let env = env();
        let tasks = Tasks::default();
        let wait = ringkeep_ring::AdminOperation::WaitArchived { age_ms: 0 }.kind();
        for number in 0..RUNNING_MAX as u64 {
            let for_ever = body(async |_| std::future::pending().await);
            tasks.start(&env, id(number), wait, for_ever).unwrap();
        }
        assert!(tasks.check_limit(&env, wait).is_err());
        tasks.check_limit(&env, "remove").unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn tasks_are_bounded_and_forgotten_in_time() {
        let env = env();
        let tasks = Tasks::default();
        for number in 0..ENDED_MAX as u64 + 10 {
            ended(
                tasks
                    .start(&env, id(number), "test", body(async |_| Ok(())))
                    .unwrap(),
            )
            .await;
        }
        for number in 0..RUNNING_MAX as u64 {
            let for_ever = body(async |_| std::future::pending().await);
            tasks
                .start(&env, id(1_000 + number), "test", for_ever)
                .unwrap();
        }
        let full = tasks
            .start(&env, id(9_999), "test", body(async |_| Ok(())))
            .unwrap_err();
        assert_eq!(full.kind(), ErrorKind::Overloaded);
        assert!(tasks.0.lock().len() <= ENDED_MAX + RUNNING_MAX);
        env.sleep(ENDED_KEPT + Duration::from_secs(1)).await;
        tasks.cancel(1_000).unwrap();
        ended(tasks.watch(1_000).unwrap()).await;
        tasks
            .start(&env, id(9_999), "test", body(async |_| Ok(())))
            .unwrap();
        assert!(
            tasks.watch(5).is_err(),
            "a task that ended ten minutes ago is forgotten"
        );
        assert!(tasks.watch(1_001).is_ok(), "a running task is kept");
    }
}
