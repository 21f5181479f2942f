//! Backup and restore. A backup is a checkpoint of one node with a manifest, taken while the node serves. A
//! restore merges the backups of a cluster's nodes into a new cluster of any size. Records keep their version
//! vectors, but new writes never reuse the actor numbers in them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::audit::THIS_PROCESS;
use super::tasks::{Body, Progress, body};
use super::{Administration, restore};
use crate::Node;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::settings::check_path;
use ringkeep_base::watched::Watched;
use ringkeep_peers::{TopologySource, no_cluster};
use ringkeep_storage::backup::{
    Manifest, Summing, check, check_tables, data_of, discard, list, prepare,
};
use ringkeep_wire::control::encode_topology;

/// Progress callback: bytes or records done, and the total (0 if unknown).
pub type OnProgress<'a> = &'a (dyn Fn(u64, u64) + Send + Sync);

/// The size of a backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BackedUp {
    /// Number of files.
    pub files: u64,
    /// Total size in bytes.
    pub bytes: u64,
}

/// The result of a restore.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Restored {
    /// Records that were read. A record that is in several backups counts once for each.
    pub records: u64,
    /// Buckets that were created.
    pub buckets: u64,
    /// Warnings about writes that may be missing, or deleted keys that may be back, because of how the
    /// backups were taken. Empty if the set is complete.
    pub notes: Vec<String>,
}

impl Node {
    /// Backs up this node to a new directory while it serves. The backup has everything applied before the
    /// call. To restore a cluster, back up each of its nodes to a directory of its own.
    ///
    /// # Errors
    /// `InvalidArgument` if the directory is not empty or the node is in memory, `Corruption` if the data is
    /// damaged, `Io`, `StorageFull`.
    pub fn backup<'a>(
        &'a self,
        directory: &'a Path,
        on_progress: OnProgress<'a>,
    ) -> BoxFuture<'a, Result<BackedUp>> {
        Box::pin(async move {
            let action = Some(format!("backup {}", directory.display()));
            let core = self.core();
            let doing = core.administration.backup(directory, on_progress);
            core.audit
                .run(THIS_PROCESS, action, doing)
                .await
                .map_err(|error| error.during("backup"))
        })
    }

    /// Loads backups of another cluster's nodes into this cluster, which must be empty. On return, every
    /// owner has every record. Context tokens of the other cluster are invalid here.
    ///
    /// # Errors
    /// - `Corruption` for a damaged backup, with the file and the failed check. Nothing was loaded.
    /// - `InvalidArgument` if this cluster holds data, if a partition is missing, or if the backups are from
    ///   several clusters or from this one.
    /// - `ClockSkew` if the clock of a backup is not safely behind this node's clock.
    /// - `QuorumUnavailable` if an owner is unreachable. Repeat the restore with the same backups.
    pub fn restore<'a>(
        &'a self,
        directories: &'a [PathBuf],
        on_progress: OnProgress<'a>,
    ) -> BoxFuture<'a, Result<Restored>> {
        Box::pin(async move {
            let action = Some(format!("restore {directories:?}"));
            let core = self.core();
            let doing = restore::restore(&core, directories, on_progress);
            core.audit
                .run(THIS_PROCESS, action, doing)
                .await
                .map_err(|error| error.during("restore"))
        })
    }
}

/// Verifies every file of a backup.
///
/// # Errors
/// `Corruption` with the file and the failed check; otherwise as for `Manifest::read`.
pub async fn verify_backup(directory: &Path, on_progress: OnProgress<'_>) -> Result<Manifest> {
    check_path("the backup directory", directory)?;
    let manifest = Manifest::read(directory)?;
    let mut done = 0;
    let total = manifest.bytes();
    for file in &manifest.files {
        let mut summing = Summing::begin(directory, &file.path)?;
        while let read @ 1.. = summing.step()? {
            done += read;
            on_progress(done, total);
            tokio::task::yield_now().await;
        }
        check(directory, &summing.sum(), file)?;
    }
    Ok(manifest)
}

/// A backup that fails or is canceled leaves no files.
struct Unfinished(Option<PathBuf>);

impl Unfinished {
    fn keep(mut self) {
        self.0 = None;
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if let Some(directory) = &self.0 {
            discard(directory);
        }
    }
}

/// Tells the thread of a backup when its caller has gone.
struct Caller(Arc<AtomicBool>);

impl Drop for Caller {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}

impl Administration {
    /// Prepares a backup task. Fails at once if the node has no files or the directory cannot be used.
    ///
    /// # Errors
    /// The same as for `Node::backup`.
    pub(super) fn backup_body(self: &Arc<Self>, directory: PathBuf) -> Result<Body> {
        self.serving()?;
        if directory.as_os_str().is_empty() {
            return Err(Error::invalid(
                "the path is empty: give the path of the backup",
            ));
        }
        if self.settings.path.is_none() {
            return Err(Error::invalid(
                "this node keeps its data in memory: there are no files to back up. Back up the cluster to \
                one file instead",
            ));
        }
        prepare(&directory)?;
        let admin = Arc::clone(self);
        Ok(body(async move |progress: Progress| {
            let on_progress = |done: u64, total: u64| {
                progress.set(
                    part(done, total),
                    format!("{done} of {total} bytes are copied and have a checksum"),
                );
            };
            admin.backup(&directory, &on_progress).await.map(drop)
        }))
    }

    /// Runs a backup on a thread of its own, because its disk may be slow.
    async fn backup(
        self: &Arc<Self>,
        directory: &Path,
        on_progress: OnProgress<'_>,
    ) -> Result<BackedUp> {
        let caller = Caller(Arc::default());
        let progress = Arc::new(Watched::new((0, 0)));
        let admin = Arc::clone(self);
        let directory = directory.to_owned();
        let has_gone = Arc::clone(&caller.0);
        let reported = Arc::clone(&progress);
        let mut work = std::pin::pin!(self.env.aside(move || {
            admin.write_backup(&directory, &|done, total| {
                reported.replace((done, total));
                !has_gone.load(Ordering::Acquire) && !admin.env.stopped()
            })
        }));
        let mut seen = (0, 0);
        let ended = loop {
            seen = tokio::select! {
                biased;
                ended = &mut work => break ended,
                now = progress.wait(|now| (*now != seen).then_some(*now)) => now,
            };
            let (done, total) = seen;
            on_progress(done, total);
        };
        let (size, files) =
            ended.ok_or_else(|| Error::new(ErrorKind::Closed, "the node is closed"))??;
        files.keep();
        on_progress(size.bytes, size.bytes);
        Ok(size)
    }

    /// Copies the files, then reads them for their checksums. Each counts for half of the progress that `go_on` gets.
    fn write_backup(
        &self,
        directory: &Path,
        go_on: &dyn Fn(u64, u64) -> bool,
    ) -> Result<(BackedUp, Unfinished)> {
        let topology = self.topology.current().ok_or_else(no_cluster)?;
        let number = self.serving()?.number;
        prepare(directory)?;
        // If this fails, another node may have made its backup here in the meantime.
        self.engine
            .checkpoint(&data_of(directory), &|done, total| go_on(done / 2, total))?;
        let unfinished = Unfinished(Some(directory.to_owned()));
        let clock = self.clock.now();
        let taken_ms = self.env.unix_ms();
        let cluster = topology.cluster.to_string();
        let id = self.id.clone();
        let mut manifest = Manifest::new(
            cluster,
            number.0,
            id,
            taken_ms,
            clock.0,
            &encode_topology(&topology),
        );
        let files = list(directory)?;
        let mut done = 0;
        let total = files.iter().map(|(_, bytes)| bytes).sum::<u64>();
        let failed = |error: Error| {
            if error.kind() != ErrorKind::Corruption {
                return error;
            }
            self.engine.suspect_damage();
            Error::corrupt(format!(
                "{}; the node now checks its disk and restores lost data from other owners. Repeat the \
                backup afterwards",
                error.message()
            ))
        };
        for (name, _) in files {
            let mut summing = Summing::begin(directory, &name).map_err(failed)?;
            while let read @ 1.. = summing.step().map_err(failed)? {
                done += read;
                if !go_on(total.midpoint(done), total) {
                    return Err(Error::new(ErrorKind::Canceled, "the backup was canceled"));
                }
            }
            manifest.files.push(summing.sum());
        }
        check_tables(directory, &manifest.files).map_err(failed)?;
        manifest.write(directory)?;
        Ok((
            BackedUp {
                files: manifest.files.len() as u64,
                bytes: manifest.bytes(),
            },
            unfinished,
        ))
    }
}

#[expect(clippy::cast_precision_loss, reason = "a share for people")]
fn part(done: u64, total: u64) -> f64 {
    done as f64 / total.max(1) as f64
}
