//! Backups and restores. Any store does them with ordinary requests, as a task in its own process. A backup is an
//! archive with one point in time. `docs/decisions/0051-backup.md` has the design.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

mod load;
mod permit;
mod restore;
mod revert;
mod save;
mod source;
mod wait;

pub use load::load_archived;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::handle::Store;
use super::scan::{Scan, ScanItem};
use super::task::{Progress, Task, closed};
use crate::handle::driver_of;
use ringkeep_archive::{Archive, open_directory, open_objects};
use ringkeep_base::env::{BoxFuture, Deadline, Env};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::settings::{Secret, check_archive_url, check_path};
use ringkeep_peers::{EventsRequest, no_cluster};
use ringkeep_ring::{BackupOptions, RestoreOptions, Topology};

/// A failing request is repeated for this many of the store's timeouts. That outlasts an election or a restart.
const TIMEOUTS_MAX: u32 = 12;
/// The pause before a request is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The memory of a reader or a writer of an archive.
const ARCHIVE_BYTES: u64 = 32 << 20;

/// Opens the archive at a URL or in a directory. Sends no request.
///
/// # Errors
/// `InvalidArgument` for an invalid URL or path.
pub fn open_archive(place: &str, secret: Option<&Secret>, env: &Env) -> Result<Arc<Archive>> {
    let objects = match as_directory(place) {
        None => {
            check_archive_url(place)?;
            open_objects(place, env)?
        }
        Some(_) if place.is_empty() => {
            return Err(Error::invalid(
                "the path is empty: give a directory or a URL",
            ));
        }
        Some(_) if place == "-" => {
            let text = "a backup is no stream: give a directory or a URL. For pipes, use export and import";
            return Err(Error::invalid(text));
        }
        Some(path) => {
            check_path("the directory of the backup", path)?;
            open_directory(path, env)?
        }
    };
    Ok(Archive::new(env.clone(), objects, secret, ARCHIVE_BYTES))
}

/// `None` for a URL.
fn as_directory(place: &str) -> Option<&Path> {
    (!place.contains("://")).then(|| Path::new(place))
}

impl Store {
    /// Backs up all buckets of the cluster to a directory or a bucket. Writes go on meanwhile. The backup has every write
    /// that a majority had acknowledged before the call, and no half of a transaction. It can be restored only once the
    /// task has succeeded. The task ends if this store closes.
    ///
    /// The task fails with `InvalidArgument` if the target has an archive or a backup.
    pub fn backup(&self, mut options: BackupOptions) -> BoxFuture<'static, Result<Task>> {
        options.secret = options.secret.or_else(|| self.secret_of_archive());
        let archive = open_archive(&options.target, options.secret.as_ref(), self.env());
        self.start_here("backup", archive, |store, archive, progress| {
            save::save(store, archive, options, progress)
        })
    }

    /// Loads a backup, or a point in time of an archive, which may be that of another cluster. The detail of the task
    /// counts the changes. The task ends if this store closes.
    ///
    /// It checks all selected data before it changes anything. It fails with `Corruption` if that is damaged, and with
    /// `InvalidArgument` if a bucket has data and `replace` is not set.
    pub fn restore(&self, mut options: RestoreOptions) -> BoxFuture<'static, Result<Task>> {
        options.secret = options.secret.or_else(|| self.secret_of_archive());
        options.source = options
            .source
            .or_else(|| driver_of(self).settings().archive.clone());
        let archive = match &options.source {
            Some(source) => open_archive(source, options.secret.as_ref(), self.env()),
            None => Err(Error::invalid(
                "the source is missing: give the directory or the URL of a backup or an archive",
            )),
        };
        self.start_here("restore", archive, |store, archive, progress| {
            restore::restore(store, archive, options, progress)
        })
    }

    fn secret_of_archive(&self) -> Option<Secret> {
        driver_of(self).settings().secret_of_archive().cloned()
    }

    fn start_here<F: Future<Output = Result<()>> + Send + 'static>(
        &self,
        kind: &'static str,
        archive: Result<Arc<Archive>>,
        work: impl FnOnce(Self, Arc<Archive>, Progress) -> F + Send + 'static,
    ) -> BoxFuture<'static, Result<Task>> {
        let store = self.clone();
        Box::pin(async move {
            // A closed store would never run the task.
            if store.env().stopped() {
                return Err(closed().during(kind));
            }
            let archive = archive.map_err(|error| error.during(kind))?;
            Ok(Task::spawn(&store, kind, |progress| {
                Box::pin(work(store.clone(), archive, progress))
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
            deadline: store.env().deadline(retry_time(store)),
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

    async fn next_item(self, scan: &mut Scan) -> Result<Option<ScanItem>> {
        loop {
            match scan.next().await {
                Err(error) => self.after(error).await?,
                item => return item,
            }
        }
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

fn retry_time(store: &Store) -> Duration {
    store.0.timeout().saturating_mul(TIMEOUTS_MAX)
}

/// Lets the requests to an archive outlast an outage. But a wrong address should fail soon.
async fn persevere(store: &Store, archive: &Archive) -> Result<()> {
    archive.read_head().await?;
    archive.persevere(retry_time(store));
    Ok(())
}

/// The deadline of one request.
fn deadline(store: &Store) -> Deadline {
    store.env().deadline(store.0.timeout())
}

/// Fetches the newest topology, and the time of the members in Unix milliseconds. A client's clock may be wrong.
async fn topology_and_time(store: &Store) -> Result<(Arc<Topology>, u64)> {
    retry(store, || async {
        driver_of(store).refresh(deadline(store)).await?;
        Ok((
            verified_topology(store).await?,
            driver_of(store)
                .events(EventsRequest::default())
                .await?
                .time_ms,
        ))
    })
    .await
}

/// A topology that most voters confirm. A member that is cut off may not know of all buckets.
async fn verified_topology(store: &Store) -> Result<Arc<Topology>> {
    let deadline = deadline(store);
    loop {
        let known = store.topology().ok_or_else(no_cluster)?;
        driver_of(store).verify(deadline).await?;
        if store.topology().is_some_and(|now| now.epoch == known.epoch) {
            return Ok(known);
        }
    }
}

#[expect(clippy::cast_precision_loss, reason = "a share for people")]
fn share(done: u64, all: u64) -> f64 {
    done as f64 / all.max(1) as f64
}
