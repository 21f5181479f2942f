//! The steps of a restore: it checks all selected data, creates the buckets, deletes the keys that the point lacks, and
//! writes the others. Each step reads the source again, but only the first one downloads it.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use super::permit::Permit;
use super::revert::Reverter;
use super::source::Source;
use super::{Retries, as_directory, open_archive, persevere, retry, share, topology_and_time};
use crate::options::from_majority;
use crate::task::Progress;
use crate::{AdminOperation, Scan, ScanItem, ScanOptions, Store};
use ringkeep_archive::Archive;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_commands::is_inner_key;
use ringkeep_commands::revert::Action;
use ringkeep_ring::{
    BUCKET_DEFAULT, BucketChanges, BucketSettings, Kind, RestoreId, RestoreOptions, Topology,
};

/// The parts of the progress that the steps have.
const CHECKING: Range<f64> = 0.0..0.1;
const DELETING: Range<f64> = 0.1..0.2;
const WRITING: Range<f64> = 0.2..1.0;
/// The most keys of the source whose hashes are in memory, with 16 bytes each. More keys take several rounds.
const HASHES_MAX: u64 = 1 << 21;
/// The keys that are deleted together.
const DELETED_MAX: usize = 1_024;

struct Restore {
    store: Store,
    source: Source,
    options: RestoreOptions,
    progress: Progress,
}

/// See `Store::restore`.
pub(super) async fn restore(
    store: Store,
    mut archive: Arc<Archive>,
    mut options: RestoreOptions,
    progress: Progress,
) -> Result<()> {
    if options.prefix.is_some() || options.into.is_some() {
        options
            .bucket
            .get_or_insert_with(|| BUCKET_DEFAULT.to_owned());
    }
    // A backup of a store without a secret may go to a cluster with one. From a bucket, anybody could have supplied it.
    if let Some(place) = options
        .source
        .as_ref()
        .filter(|place| as_directory(place).is_some())
        && archive
            .read_head()
            .await
            .is_err_and(|error| error.kind() == ErrorKind::Unauthorized)
    {
        archive = open_archive(place, None, store.env())?;
    }
    persevere(&store, &archive).await?;
    let _spool = archive.keep_downloads(&std::env::temp_dir()).await;
    let (_, now_ms) = topology_and_time(&store).await?;
    let source = Source::open(archive, &options, now_ms).await?;
    let restore = Restore {
        store,
        source,
        options,
        progress,
    };
    restore.run().await
}

impl Restore {
    async fn run(&self) -> Result<()> {
        let store = &self.store;
        // A refusal should not wait for the download.
        self.check_cluster().await?;
        let keys = self.check_source().await?;
        let topology = self.check_cluster().await?;
        if self.options.dry_run {
            return self.revert(None, keys).await;
        }
        let head = &self.source.point.head;
        let is_own = head.origin == topology.origin && head.generation <= topology.generation;
        let taken_ms = if is_own { None } else { head.strong_ms };
        let id = self.new_id();
        let permit = Permit::begin(store, &topology, id, taken_ms).await?;
        let restored = async {
            // The member that was asked may have missed the creation of a bucket. It knows all now.
            let has_other_buckets = |now: Arc<Topology>| now.next_bucket != topology.next_bucket;
            if store.topology().is_some_and(has_other_buckets)
                && let Err(error) = self.check_cluster().await
            {
                return permit.end(&[]).await.and(Err(error));
            }
            self.prepare_buckets().await?;
            self.revert(Some(&permit), keys).await?;
            permit.end(&self.finished_others()).await
        };
        restored.await.map_err(|error| error.maybe_applied_if(true))
    }

    fn target(&self) -> Option<u64> {
        hash_of(self.options.into.as_ref().or(self.options.bucket.as_ref()))
    }

    fn bucket_names(&self) -> BTreeSet<&str> {
        self.source
            .buckets
            .iter()
            .map(|bucket| bucket.name.as_str())
            .collect()
    }

    /// A restore of all buckets leaves those alone that its source lacks. So their names take the place of a prefix.
    fn new_id(&self) -> RestoreId {
        let part = match self.target() {
            Some(_) => hash_of(self.options.prefix.as_ref()),
            None => Some(xxh3_64(
                Vec::from_iter(self.bucket_names()).join("\n").as_bytes(),
            )),
        };
        RestoreId::new(self.target(), part, self.store.env().random())
    }

    /// The restores that this one has stopped, and whose buckets it has written as a whole.
    fn finished_others(&self) -> Vec<RestoreId> {
        let (Some(topology), None) = (self.store.topology(), self.target()) else {
            return Vec::new();
        };
        let names = self.bucket_names();
        let has_all = topology
            .buckets
            .values()
            .all(|bucket| names.contains(bucket.name.as_str()));
        let is_written = |id: &RestoreId| {
            names
                .iter()
                .any(|name| id.is_of_bucket(xxh3_64(name.as_bytes())))
        };
        let stopped = topology
            .restoring
            .iter()
            .map(|id| RestoreId(*id))
            .filter(|id| id.is_stopped());
        stopped.filter(|id| has_all || is_written(id)).collect()
    }

    /// Checks that the cluster can take the buckets. Returns its topology.
    async fn check_cluster(&self) -> Result<Arc<Topology>> {
        let (topology, _) = topology_and_time(&self.store).await?;
        check_buckets(&self.source.buckets, &topology)?;
        for bucket in &self.source.buckets {
            let here = topology.bucket_named(&bucket.name);
            if self.options.into.is_some()
                && here.is_some_and(|here| here.resolver != bucket.resolver)
            {
                let text = format!(
                    "bucket {:?} has another resolver than the backup: choose a new name",
                    bucket.name
                );
                return Err(Error::invalid(text));
            }
            if !self.options.replace && topology.bucket_named(&bucket.name).is_some() {
                self.check_empty(bucket).await?;
            }
        }
        Ok(topology)
    }

    async fn check_empty(&self, bucket: &BucketSettings) -> Result<()> {
        let found = if let Some((name, _)) = self.queues(bucket).await?.first() {
            format!("jobs (queue {name:?})")
        } else if let Some(item) = self.next(&mut self.scan(bucket)).await? {
            format!("data (key {:?})", item.key)
        } else {
            return Ok(());
        };
        Err(Error::invalid(format!(
            "bucket {:?} already has {found}: overwrite it with --replace, or load the backup beside it with --into",
            bucket.name
        )))
    }

    /// Reads all selected records, and checks them against the limits of the store. Returns their number.
    async fn check_source(&self) -> Result<u64> {
        let limits = self.store.default_bucket();
        let mut reading = self.source.read();
        let mut keys = 0;
        while let Some((items, _)) = reading.next(&self.store).await? {
            for item in &items {
                if !is_inner_key(&item.key) {
                    limits.check_key(&item.key)?;
                }
                item.values
                    .iter()
                    .try_for_each(|value| limits.check_value(&value.bytes))?;
            }
            keys += items.len() as u64;
            self.report(
                &CHECKING,
                reading.progress(),
                format!("{keys} keys are checked"),
            );
        }
        Ok(keys)
    }

    /// Creates the missing buckets. One that exists keeps its replicas and levels, and if it may be in use, all settings.
    async fn prepare_buckets(&self) -> Result<()> {
        let store = &self.store;
        let may_be_in_use =
            self.options.replace || self.options.prefix.is_some() || self.options.into.is_some();
        for bucket in &self.source.buckets {
            let exists = || {
                store
                    .topology()
                    .is_some_and(|known| known.bucket_named(&bucket.name).is_some())
            };
            let operation = if !exists() {
                AdminOperation::CreateBucket(bucket.clone())
            } else if may_be_in_use {
                continue;
            } else {
                alteration(bucket)
            };
            retry(store, || store.run(operation.clone())).await?;
        }
        Ok(())
    }

    async fn revert(&self, permit: Option<&Permit>, keys: u64) -> Result<()> {
        let action = if self.options.replace {
            Action::Replace
        } else {
            Action::Add
        };
        let mut reverter = Reverter::new(&self.store, &self.source, permit, action);
        // Writes that were set aside are only some shards, so the absence of a key says nothing.
        if self.options.replace && !self.source.point.head.is_partial {
            self.delete_others(&reverter, keys).await?;
        }
        let mut reading = self.source.read();
        while let Some((items, shard)) = reading.next(&self.store).await? {
            reverter.write(&items).await?;
            reverter.finish_before(Some(shard)).await?;
            self.report(&WRITING, reading.progress(), self.describe(&reverter));
        }
        reverter.finish_before(None).await?;
        self.report(&WRITING, 1.0, self.describe(&reverter));
        Ok(())
    }

    /// Deletes the keys that the source lacks, and all jobs.
    async fn delete_others(&self, reverter: &Reverter<'_>, keys: u64) -> Result<()> {
        let present = || {
            self.source
                .buckets
                .iter()
                .enumerate()
                .filter(|(_, bucket)| reverter.exists(bucket))
        };
        let seed = self.store.env().random();
        let hash = |bucket: usize, key: &[u8]| xxh3_128_with_seed(key, seed) ^ bucket as u128;
        let rounds = keys.div_ceil(HASHES_MAX).max(1);
        for round in 0..rounds {
            let is_due = |hash: &u128| hash % u128::from(rounds) == u128::from(round);
            let mut known = Vec::new();
            let mut reading = self.source.read();
            while let Some((items, _)) = reading.next(&self.store).await? {
                known.extend(
                    items
                        .iter()
                        .map(|item| hash(item.bucket, &item.key))
                        .filter(is_due),
                );
            }
            known.sort_unstable();
            for (index, bucket) in Vec::from_iter(present()) {
                let is_unknown = |key: &[u8]| {
                    let hash = hash(index, key);
                    is_due(&hash) && known.binary_search(&hash).is_err()
                };
                self.delete_keys(reverter, bucket, &is_unknown).await?;
            }
            self.report(&DELETING, share(round + 1, rounds), self.describe(reverter));
        }
        for (_, bucket) in Vec::from_iter(present()) {
            // An archive usually leaves caches out. Their values may go at any time, but their jobs may not.
            let head = &self.source.point.head;
            let is_known =
                head.is_backup() || head.marks.keys().any(|shard| shard.bucket == bucket.id);
            for (name, jobs) in self.queues(bucket).await? {
                if bucket.max_bytes.is_some() && !is_known {
                    reverter.keep_jobs(jobs);
                    continue;
                }
                reverter
                    .empty_queue(&self.store.bucket(&bucket.name), &name, jobs)
                    .await?;
            }
        }
        Ok(())
    }

    async fn delete_keys(
        &self,
        reverter: &Reverter<'_>,
        bucket: &BucketSettings,
        is_unknown: &(dyn Fn(&[u8]) -> bool + Sync),
    ) -> Result<()> {
        let mut scan = self.scan(bucket);
        let mut keys = Vec::new();
        while let Some(item) = self.next(&mut scan).await? {
            if is_unknown(&item.key) {
                // A slice would keep its whole page in memory.
                keys.push((Bytes::copy_from_slice(&item.key), item.entry.context));
            }
            if keys.len() == DELETED_MAX {
                reverter.delete(bucket, &std::mem::take(&mut keys)).await?;
                self.report(&DELETING, 0.0, self.describe(reverter));
            }
        }
        reverter.delete(bucket, &keys).await
    }

    /// Scans the selected keys that a bucket has now.
    fn scan(&self, bucket: &BucketSettings) -> Scan {
        let options = ScanOptions {
            prefix: self.source.prefix.clone(),
            read: from_majority(bucket.kind),
            ..ScanOptions::default()
        };
        self.store
            .bucket(&bucket.name)
            .scan(options)
            .with_collections()
    }

    async fn next(&self, scan: &mut Scan) -> Result<Option<ScanItem>> {
        Retries::new(&self.store).next_item(scan).await
    }

    /// The selected queues of a bucket that have jobs now, each with their number.
    async fn queues(&self, bucket: &BucketSettings) -> Result<Vec<(Bytes, u64)>> {
        let mut selected = Vec::new();
        if bucket.kind == Kind::Strong {
            let list = || async {
                self.store
                    .bucket(&bucket.name)
                    .strong()
                    .queues(u64::MAX)
                    .await
            };
            for (name, stats) in retry(&self.store, list).await? {
                let jobs = stats.waiting + stats.claimed + stats.dead;
                if jobs > 0 && name.starts_with(&self.source.prefix) {
                    selected.push((name, jobs));
                }
            }
        }
        Ok(selected)
    }

    fn describe(&self, reverter: &Reverter<'_>) -> String {
        let mode = if self.options.dry_run {
            "nothing was written, but this would be the result: "
        } else {
            ""
        };
        format!(
            "{mode}{}, from {}",
            reverter.counts(),
            self.source.describe()
        )
    }

    fn report(&self, step: &Range<f64>, done: f64, detail: String) {
        self.progress
            .set(step.start + (step.end - step.start) * done, detail);
    }
}

fn hash_of(name: Option<&String>) -> Option<u64> {
    name.filter(|name| !name.is_empty())
        .map(|name| xxh3_64(name.as_bytes()))
}

/// Checks that all buckets of a backup can be created here, before any is.
///
/// # Errors
/// The same as for the creation of a bucket.
fn check_buckets<'a>(
    buckets: impl IntoIterator<Item = &'a BucketSettings>,
    here: &Topology,
) -> Result<()> {
    let mut trial = here.clone();
    for settings in buckets {
        match trial.bucket_named(&settings.name) {
            None => trial = trial.next().with_bucket(settings.clone())?,
            Some(known) if known.kind != settings.kind => {
                return Err(Error::invalid(format!(
                    "bucket {:?} is {} here and {} in the backup: drop it, or use --into. For the default bucket, create the \
                    new cluster with the setting kind={}",
                    settings.name,
                    known.kind.as_str(),
                    settings.kind.as_str(),
                    settings.kind.as_str()
                )));
            }
            Some(known) if known.colocated != settings.colocated => {
                let name = &settings.name;
                return Err(Error::invalid(format!(
                    "bucket {name:?} is colocated either here or in the backup, but not in both: drop it"
                )));
            }
            Some(_) => {}
        }
    }
    Ok(())
}

/// Gives a bucket the rules that it has in the backup.
fn alteration(bucket: &BucketSettings) -> AdminOperation {
    let changes = BucketChanges {
        resolver: Some(bucket.resolver),
        ttl_ms: Some(bucket.ttl_ms.unwrap_or(0)),
        local_reads: Some(bucket.local_reads),
        scripts: Some(bucket.scripts),
        ..BucketChanges::default()
    };
    AdminOperation::AlterBucket {
        name: bucket.name.clone(),
        changes,
    }
}
