//! Backups of a whole cluster in one file. Any store makes and restores them with ordinary requests, as a task in
//! its own process. An archive is restored in the same way.
//! `docs/decisions/0051-backup-file.md` has the design.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

mod archive;
mod file;
mod load;
mod merge;
mod restore;
mod save;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::handle::Store;
use super::options::ReadOptions;
use super::task::{Progress, Task, closed};
pub use archive::open_archive;
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::settings::check_path;
use ringkeep_peers::{EventsRequest, no_cluster};
use ringkeep_ring::{Consistency, Kind, Topology};

/// The path that stands for standard output or input.
const STANDARD_STREAM: &str = "-";
/// A failing request is repeated for this many of the store's timeouts. That outlasts an election or a restart.
const TIMEOUTS_MAX: u32 = 12;
/// The pause before a request is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

impl Store {
    /// Backs up all buckets of the cluster to one file, or to standard output for `-`. Writes go on meanwhile.
    /// The file has every write that a majority had acknowledged before the call, and no half of a transaction. It
    /// appears, or replaces an older one, only when the task succeeds. The task ends if this store closes.
    #[must_use]
    pub fn backup_file(&self, path: impl AsRef<Path>) -> BoxFuture<'static, Result<Task>> {
        self.start_here("backup_file", path.as_ref(), save::save)
    }

    /// Loads a file of [`backup_file`](Self::backup_file), or standard input for `-`, into this cluster. It must
    /// have no keys. An interrupted restore can be repeated. The task ends if this store closes.
    ///
    /// The task checks the whole file before it changes anything. It fails with `Corruption` if the file is
    /// truncated or damaged, and with `InvalidArgument` if the cluster has data. To add the file to
    /// a cluster that is in use, start `AdminOperation::RestoreFile` with `merge`.
    #[must_use]
    pub fn restore_file(&self, path: impl AsRef<Path>) -> BoxFuture<'static, Result<Task>> {
        self.start_here("restore_file", path.as_ref(), |store, path, progress| {
            restore::restore_file(store, path, progress, false)
        })
    }

    /// Like `restore_file`, for a cluster that is in use.
    pub(crate) fn merge_file(&self, path: &Path) -> BoxFuture<'static, Result<Task>> {
        self.start_here("restore_file", path, |store, path, progress| {
            restore::restore_file(store, path, progress, true)
        })
    }

    fn start_here<F: Future<Output = Result<()>> + Send + 'static>(
        &self,
        kind: &'static str,
        path: &Path,
        work: fn(Self, PathBuf, Progress) -> F,
    ) -> BoxFuture<'static, Result<Task>> {
        let store = self.clone();
        let path = path.to_owned();
        Box::pin(async move {
            if path.as_os_str().is_empty() {
                return Err(
                    Error::invalid("the path is empty: give the path of the backup").during(kind),
                );
            }
            check_path("the backup file", &path).map_err(|error| error.during(kind))?;
            // A closed store would never run the task.
            if store.env().stopped() {
                return Err(closed().during(kind));
            }
            Ok(Task::spawn(&store, kind, |progress| {
                work(store.clone(), path, progress)
            }))
        })
    }
}

/// Decides whether a failed request is repeated.
struct Retries<'a> {
    store: &'a Store,
    deadline: Deadline,
}

impl<'a> Retries<'a> {
    fn new(store: &'a Store) -> Self {
        Self {
            store,
            deadline: store
                .env()
                .deadline(store.0.timeout().saturating_mul(TIMEOUTS_MAX)),
        }
    }

    /// Waits for the next attempt, or returns the error.
    async fn after(&self, error: Error) -> Result<()> {
        if !error.retryable() || self.deadline.passed() {
            return Err(error);
        }
        self.store.env().sleep(RETRY_PAUSE).await;
        Ok(())
    }
}

/// Repeats a request while the cluster cannot serve it.
async fn retry<T, F: Future<Output = Result<T>>>(
    store: &Store,
    request: impl Fn() -> F,
) -> Result<T> {
    let retries = Retries::new(store);
    loop {
        match request().await {
            Err(error) => retries.after(error).await?,
            done => return done,
        }
    }
}

/// The deadline of one request.
fn deadline(store: &Store) -> Deadline {
    store.env().deadline(store.0.timeout())
}

/// Fetches the newest topology, and the time of the members in Unix milliseconds. A client's clock may be wrong.
async fn topology_and_time(store: &Store) -> Result<(Arc<Topology>, u64)> {
    retry(store, || async {
        store.driver().refresh(deadline(store)).await?;
        let topology = store.topology().ok_or_else(no_cluster)?;
        Ok((
            topology,
            store
                .driver()
                .events(EventsRequest::default())
                .await?
                .time_ms,
        ))
    })
    .await
}

/// The options that read from a majority of the owners, whatever the bucket's default is.
fn majority(kind: Kind) -> ReadOptions {
    match kind {
        Kind::Strong => ReadOptions::default(),
        Kind::Eventual => ReadOptions {
            consistency: Some(Consistency::Quorum),
            sloppy: Some(false),
            ..ReadOptions::default()
        },
    }
}

/// Runs work with a file on another thread, because the disk or the pipe may be slow.
async fn aside<T: Send + 'static>(
    store: &Store,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    store.env().aside(work).await.ok_or_else(closed)?
}

#[expect(clippy::cast_precision_loss, reason = "a share for people")]
fn share(done: u64, all: u64) -> f64 {
    done as f64 / all.max(1) as f64
}
