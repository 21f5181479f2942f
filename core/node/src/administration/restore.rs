//! Restores backups of another cluster. The records of a key from all backups are merged first. The result is
//! then sent to the key's owners in this cluster, in sorted batches.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};

use super::Administration;
use super::backup::{OnProgress, Restored, verify_backup};
use super::backup_set::{Backup, check_set, fingerprint, notes};
use super::restore_strong::{check_strong, load_strong};
use crate::NodeCore;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, PartitionId, Time, TraceId};
use ringkeep_causality::encoding;
use ringkeep_eventual::Eventual;
use ringkeep_eventual::repair::{Batcher, Delivery};
use ringkeep_membership::chain::TopologyChange;
use ringkeep_peers::{Caller, ScanRequest, TopologySource, current};
use ringkeep_ring::{BucketChanges, Consistency, Kind, Level, RequestedLevel, Topology};
use ringkeep_storage::backup::{RESTORING, data_of, unpack};
use ringkeep_storage::key::{Bounds, DATA, after, copy_bounds, split_data_key};
use ringkeep_storage::{Batch, DiskEngine, DiskSettings, Engine};
use ringkeep_store::check_buckets;
use ringkeep_wire::control::decode_topology;
use ringkeep_wire::{Ingest, Route};

/// Number of batches in flight to owners.
const CONCURRENCY: usize = 8;
/// The most records and bytes that are sorted into batches at a time.
const SORT_RECORDS_MAX: usize = 16_384;
const SORT_BYTES_MAX: usize = 4 << 20;
/// Page size for reading a backup.
const PAGE_RECORDS_MAX: usize = 256;
const PAGE_BYTES_MAX: usize = 1 << 20;
/// Block cache of each open backup, in bytes.
const CACHE_BYTES: u64 = 4 << 20;
/// Maximum number of retries before a restore gives up.
const TRIES: u32 = 20;
/// Pause before each retry.
const PAUSE: Duration = Duration::from_millis(500);

/// Loads backups of another cluster. See `Node::restore`.
pub(super) async fn restore(
    core: &Arc<NodeCore>,
    directories: &[PathBuf],
    on_progress: OnProgress<'_>,
) -> Result<Restored> {
    let mut backups = Vec::new();
    for directory in directories {
        let manifest = verify_backup(directory, &|_, _| {}).await?;
        let topology = decode_topology(&manifest.topology()?)?;
        backups.push(Backup {
            directory: directory.clone(),
            manifest,
            topology,
        });
    }
    let Some(newest) = backups.iter().max_by_key(|backup| backup.topology.epoch) else {
        return Err(Error::invalid(
            "no backup was given: give the directories of the backups",
        ));
    };
    let here = core
        .topology
        .current()
        .ok_or_else(ringkeep_peers::no_cluster)?;
    check_set(&backups, &newest.topology, &here)?;
    check_buckets(newest.topology.buckets.values(), &here)?;
    check_clock_of(core, &backups)?;
    // An interrupted restore may be repeated: loading a key twice does no harm.
    let restoring = Some(fingerprint(&backups));
    if here.restoring != restoring {
        check_empty(core, &here).await?;
    }
    // Open all backups before anything is created here. Unreadable data or a full disk then
    // fails the restore early.
    let opened = backups
        .iter()
        .map(|backup| open_backup(core, backup))
        .collect::<Result<Vec<_>>>()?;
    let engines: Vec<&dyn Engine> = opened
        .iter()
        .map(|backup| &backup.engine as &dyn Engine)
        .collect();
    check_strong(&engines)?;
    let notes = notes(
        &backups,
        &newest.topology,
        core.settings.limits.record_age_ms,
    );
    let mut restored = Restored {
        notes,
        ..Restored::default()
    };
    let latest_ms = backups
        .iter()
        .map(|backup| Time(backup.manifest.clock).unix_ms())
        .max();
    let begin = TopologyChange::Restoring(
        restoring,
        core.administration.version_floor(latest_ms.unwrap_or(0)),
    );
    core.agreement
        .propose(&begin, core.env.deadline(core.settings.timeout()))
        .await?;
    let buckets = make_buckets(core, &newest.topology, &mut restored).await?;
    let deadline = core.env.deadline(core.settings.timeout());
    if !core.topology.sealed() {
        core.agreement
            .propose(&TopologyChange::Seal, deadline)
            .await?;
    }
    load(core, &opened, &buckets, &mut restored, on_progress).await?;
    Box::pin(load_strong(
        core,
        &engines,
        &newest.topology,
        &buckets,
        &mut restored,
        on_progress,
    ))
    .await?;
    let engine = &core.engine;
    let barrier = engine.apply(Batch::new())?;
    engine.synced(barrier).await?;
    let end = TopologyChange::Restoring(None, Time(0));
    core.agreement
        .propose(&end, core.env.deadline(core.settings.timeout()))
        .await?;
    Ok(restored)
}

/// Ensures that no write id (dot) is issued twice. Copy numbers come from clocks, so this cluster's clock
/// must be ahead of all backups.
fn check_clock_of(core: &NodeCore, backups: &[Backup]) -> Result<()> {
    let greatest = backups.iter().map(|backup| backup.manifest.taken_ms).max();
    let greatest = greatest.unwrap_or(0);
    let now = core.env.unix_ms();
    if greatest.saturating_add(core.settings.limits.clock_skew_ms) >= now {
        let ahead = greatest.saturating_add(core.settings.limits.clock_skew_ms) - now;
        let text =
            format!("the backup is too recent for this node's clock: try again in {ahead} ms");
        return Err(Error::new(ErrorKind::ClockSkew, text));
    }
    Ok(())
}

impl Administration {
    /// The change that begins or ends the restore of a file.
    ///
    /// # Errors
    /// `ClockSkew` for a backup from the future, whose time would become that of all versions.
    pub(super) fn restoring(&self, checksum: Option<u64>, taken_ms: u64) -> Result<TopologyChange> {
        let ahead_ms = taken_ms.saturating_sub(self.env.unix_ms());
        if ahead_ms > self.settings.limits.clock_skew_ms {
            let text =
                format!("the backup is {ahead_ms} ms ahead of the cluster's clock. Check NTP");
            return Err(Error::new(ErrorKind::ClockSkew, text));
        }
        Ok(TopologyChange::Restoring(
            checksum,
            self.version_floor(taken_ms),
        ))
    }

    /// A time above all versions that the old cluster may have issued since its backup. Its clocks may have been
    /// ahead by the allowed skew, and its versions by a lease more after a restart.
    fn version_floor(&self, backup_ms: u64) -> Time {
        let ahead_ms =
            self.settings.limits.clock_skew_ms + 2 * self.settings.storage.clock_lease_ms;
        Time::from_unix_ms(backup_ms.max(self.env.unix_ms()) + ahead_ms)
    }
}

async fn check_empty(core: &Arc<NodeCore>, here: &Topology) -> Result<()> {
    for bucket_settings in here.buckets.values() {
        let request = ScanRequest {
            bucket: bucket_settings.id,
            after: Bytes::new(),
            inclusive: true,
            prefix: Bytes::new(),
            end: Bytes::new(),
            items_max: 1,
            level: Level::Consistency(Consistency::All),
            need: RequestedLevel::Level(Consistency::All.code()),
            sloppy: false,
            deadline: core.env.deadline(core.settings.timeout()),
            caller: Caller::Thread,
            trace: core.env.trace(),
        };
        let first = match bucket_settings.kind {
            Kind::Strong => core
                .scan_strong(&request)
                .await?
                .items
                .first()
                .map(|(key, _)| key.clone()),
            Kind::Eventual => {
                let page = core.serving()?.eventual.coordinator.scan(&request).await?;
                page.items.first().map(|(key, _)| key.clone())
            }
        };
        if let Some(key) = first {
            let remedy = match here.restoring {
                Some(_) => "Repeat the unfinished restore with the same backups",
                None => "Use import to add data to this one",
            };
            let text = format!(
                "bucket {:?} already has data (key {key:?}): restore needs a new cluster. {remedy}",
                bucket_settings.name
            );
            return Err(Error::invalid(text));
        }
    }
    Ok(())
}

/// Creates the buckets of the backups. Returns their numbers here by their numbers in the backups. A
/// bucket that exists already gets the resolver and time to live from the backup, since these decide
/// which values are visible.
async fn make_buckets(
    core: &Arc<NodeCore>,
    there: &Topology,
    restored: &mut Restored,
) -> Result<BTreeMap<BucketId, BucketId>> {
    for bucket_settings in there.buckets.values() {
        let here = core
            .topology
            .current()
            .ok_or_else(ringkeep_peers::no_cluster)?;
        let deadline = core.env.deadline(core.settings.timeout());
        if here.bucket_named(&bucket_settings.name).is_none() {
            core.agreement
                .propose(
                    &TopologyChange::CreateBucket(bucket_settings.clone()),
                    deadline,
                )
                .await?;
            restored.buckets += 1;
            continue;
        }
        let resolver = Some(bucket_settings.resolver);
        let ttl_ms = Some(bucket_settings.ttl_ms.unwrap_or(0));
        let changes = BucketChanges {
            resolver,
            ttl_ms,
            scripts: Some(bucket_settings.scripts),
            ..BucketChanges::default()
        };
        core.agreement
            .propose(
                &TopologyChange::AlterBucket {
                    name: bucket_settings.name.clone(),
                    changes,
                },
                deadline,
            )
            .await?;
    }
    let here = core
        .topology
        .current()
        .ok_or_else(ringkeep_peers::no_cluster)?;
    let pair = |bucket_settings: &ringkeep_ring::BucketSettings| {
        Some((
            bucket_settings.id,
            here.bucket_named(&bucket_settings.name)?.id,
        ))
    };
    Ok(there.buckets.values().filter_map(pair).collect())
}

/// Opens a backup through links and copies, so that the backup itself never changes.
fn open_backup(core: &NodeCore, backup: &Backup) -> Result<Opened> {
    let name = format!(
        "{RESTORING}{:016x}-{}",
        core.env.random(),
        backup.manifest.node
    );
    let scratch = Scratch(match &core.settings.path {
        Some(path) => path.join(name),
        None => std::env::temp_dir().join(name),
    });
    unpack(&backup.directory, &backup.manifest, &scratch.0)?;
    // All data is read once and in order, so a small cache is enough.
    let mut settings = DiskSettings::new(&core.settings, "");
    settings.block_cache_bytes = CACHE_BYTES;
    let engine = DiskEngine::open(&data_of(&scratch.0), settings)?;
    if let Some(lost) = engine.lost_at_opening().first() {
        let text = format!(
            "the backup {} is damaged: {}. Use another backup",
            backup.directory.display(),
            lost.place
        );
        return Err(Error::corrupt(text));
    }
    Ok(Opened {
        engine,
        _scratch: scratch,
    })
}

/// Loads all backups together, key by key. If one were loaded after the other, a tombstone could be
/// garbage-collected before the next backup brings an older value of its key.
async fn load(
    core: &Arc<NodeCore>,
    opened: &[Opened],
    buckets: &BTreeMap<BucketId, BucketId>,
    restored: &mut Restored,
    on_progress: OnProgress<'_>,
) -> Result<()> {
    for copies in copies_of(opened)?.into_values() {
        let mut runs: Vec<_> = copies
            .into_iter()
            .map(|(engine, bounds)| Run::new(engine, bounds))
            .collect::<Result<_>>()?;
        let mut records = Vec::new();
        let mut bytes = 0;
        while let Some(merged) = next_of(&mut runs)? {
            // The bucket was dropped before the newest backup.
            let Some(bucket) = buckets.get(&merged.bucket) else {
                continue;
            };
            restored.records += merged.copies;
            bytes += merged.key.len() + merged.record.len();
            records.push(MergedRecord {
                bucket: *bucket,
                ..merged
            });
            if records.len() >= SORT_RECORDS_MAX || bytes >= SORT_BYTES_MAX {
                send_all(core, std::mem::take(&mut records)).await?;
                on_progress(restored.records, 0);
                bytes = 0;
            }
        }
        send_all(core, records).await?;
        on_progress(restored.records, 0);
    }
    Ok(())
}

/// Sends records to their owners in this cluster, in sorted batches.
async fn send_all(core: &NodeCore, mut records: Vec<MergedRecord>) -> Result<()> {
    let topology = current(core.topology.as_ref())?;
    // The sort is stable, so the keys of a partition stay in order.
    records.sort_by_cached_key(|record| topology.partition_of(record.bucket, &record.key));
    let mut batcher = Batcher::default();
    let mut batches = Vec::new();
    for MergedRecord {
        bucket,
        key,
        record,
        ..
    } in records
    {
        let partition = topology.partition_of(bucket, &key);
        let route = Route {
            bucket,
            partition,
            epoch: topology.epoch,
            sloppy: false,
            trace: TraceId::default(),
        };
        batches.extend(batcher.add(route, Time::default(), key, record));
    }
    batches.extend(batcher.finish());
    for batches in batches.chunks(CONCURRENCY) {
        try_join_all(batches.iter().map(|batch| send(core, batch))).await?;
    }
    Ok(())
}

/// Sends a batch until all of its owners have confirmed it.
async fn send(core: &NodeCore, batch: &Ingest) -> Result<()> {
    let Eventual {
        replica, exchange, ..
    } = &*core.serving()?.eventual;
    let mut tries = 0;
    loop {
        // The owners may have changed since the last try.
        let topology = current(core.topology.as_ref())?;
        let Some(settings) = topology.buckets.get(&batch.route.bucket) else {
            return Ok(());
        };
        let route = Route {
            epoch: topology.epoch,
            ..batch.route
        };
        let deliver = async |owner| {
            let batch = Ingest {
                route,
                captured: replica.clock.now(),
                records: batch.records.clone(),
            };
            match exchange.deliver(owner, batch).await {
                Ok(Delivery::Stored(_)) => None,
                Ok(Delivery::Stale(_)) => Some((owner, "its clock is ahead".to_owned())),
                Err(error) => Some((owner, error.to_string())),
            }
        };
        let failures = join_all(
            topology
                .owners(route.partition, settings)
                .into_iter()
                .map(deliver),
        )
        .await;
        let Some((owner, why)) = failures.into_iter().flatten().next() else {
            return Ok(());
        };
        if tries == TRIES {
            let text = format!(
                "n{owner} did not accept {} records: {why}. Run the restore again once it is healthy",
                batch.records.len()
            );
            return Err(Error::new(ErrorKind::QuorumUnavailable, text).maybe_applied_if(true));
        }
        tries += 1;
        core.env.sleep(PAUSE).await;
    }
}

/// A temporary directory, deleted on drop. It has only links and copies.
struct Scratch(PathBuf);

impl Drop for Scratch {
    fn drop(&mut self) {
        let _gone = std::fs::remove_dir_all(&self.0);
    }
}

/// An open backup.
struct Opened {
    engine: DiskEngine,
    // Dropped after the engine, whose files it has.
    _scratch: Scratch,
}

/// The copies of each partition in the open backups.
type Copies<'a> = BTreeMap<PartitionId, Vec<(&'a DiskEngine, Bounds)>>;

fn copies_of(opened: &[Opened]) -> Result<Copies<'_>> {
    let mut copies = Copies::new();
    for Opened { engine, .. } in opened {
        let mut from = Bytes::from_static(&[DATA]);
        while let Some((first, _)) = engine.scan(&from, &[DATA + 1], 1, 1)?.items.first() {
            let parts = split_data_key(first)?;
            let bounds = copy_bounds(parts.partition, parts.generation);
            from = bounds.to.clone();
            copies
                .entry(parts.partition)
                .or_default()
                .push((engine, bounds));
        }
    }
    Ok(copies)
}

/// Reads the records of one copy in key order.
struct Run<'a> {
    engine: &'a DiskEngine,
    unread: Option<Bounds>,
    page: std::vec::IntoIter<(Bytes, Bytes)>,
    next: Option<RunEntry>,
}

struct RunEntry {
    bucket: BucketId,
    key: Bytes,
    record: Bytes,
}

impl<'a> Run<'a> {
    fn new(engine: &'a DiskEngine, bounds: Bounds) -> Result<Self> {
        let mut run = Self {
            engine,
            unread: Some(bounds),
            page: Vec::new().into_iter(),
            next: None,
        };
        run.take()?;
        Ok(run)
    }

    /// Returns the current record and reads the next one.
    fn take(&mut self) -> Result<Option<Bytes>> {
        let following = loop {
            if let Some((key, record)) = self.page.next() {
                let parts = split_data_key(&key)?;
                break Some(RunEntry {
                    bucket: parts.bucket,
                    key: parts.key,
                    record,
                });
            }
            let Some(Bounds { from, to }) = self.unread.take() else {
                break None;
            };
            let page = self
                .engine
                .scan(&from, &to, PAGE_RECORDS_MAX, PAGE_BYTES_MAX)?;
            if page.more
                && let Some((last, _)) = page.items.last()
            {
                self.unread = Some(Bounds {
                    from: after(last),
                    to,
                });
            }
            self.page = page.items.into_iter();
        };
        Ok(std::mem::replace(&mut self.next, following).map(|entry| entry.record))
    }
}

/// A key with its records from all backups.
struct MergedRecord {
    bucket: BucketId,
    key: Bytes,
    /// The merged record.
    record: Bytes,
    /// Number of copies that had the key.
    copies: u64,
}

/// Returns the lowest remaining key in the copies of a partition.
fn next_of(runs: &mut [Run<'_>]) -> Result<Option<MergedRecord>> {
    let heads = runs.iter().filter_map(|run| run.next.as_ref());
    let Some((bucket, key)) = heads.map(|head| (head.bucket, &head.key)).min() else {
        return Ok(None);
    };
    let key = key.clone();
    let mut merged = None;
    let mut copies = 0;
    for run in runs {
        let has_key = run
            .next
            .as_ref()
            .is_some_and(|head| head.bucket == bucket && head.key == key);
        if has_key && let Some(record) = run.take()? {
            merged = encoding::merge(merged.as_ref(), &record)?
                .changed
                .or(merged);
            copies += 1;
        }
    }
    Ok(merged.map(|record| MergedRecord {
        bucket,
        key,
        record,
        copies,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkeep_base::ids::{Actor, CopyNumber, Dot, NodeNumber};
    use ringkeep_base::settings::Settings;
    use ringkeep_causality::{Payload, Record, Sibling, encode};
    use ringkeep_storage::key::data_key;

    fn written(node: u32) -> Record {
        let actor = Actor {
            node: NodeNumber(node),
            copy: CopyNumber(node.into()),
        };
        let payload = Payload::Value(Bytes::from(format!("by {node}")));
        Record::first(Sibling {
            dot: Dot {
                time: Time(node.into()),
                actor,
            },
            payload,
            expires: None,
        })
    }

    #[test]
    fn copies_of_a_key_in_several_backups_are_merged() {
        let folder = tempfile::tempdir().unwrap();
        let old = written(1);
        let new = written(2);
        let both = old.merge(&new);
        // Each backup has its own generation of the copy. The second has an older one, too.
        let held = [
            vec![
                (1, 5, &b"a"[..], &old),
                (1, 5, b"b", &old),
                (2, 5, b"z", &new),
            ],
            vec![(1, 3, b"b", &new), (1, 9, b"a", &new), (1, 9, b"c", &new)],
        ];
        let mut opened = Vec::new();
        for (number, entries) in held.into_iter().enumerate() {
            let scratch = Scratch(folder.path().join(number.to_string()));
            let engine =
                DiskEngine::open(&scratch.0, DiskSettings::new(&Settings::default(), "")).unwrap();
            for (partition, generation, key, record) in entries {
                let key = data_key(
                    PartitionId(partition),
                    CopyNumber(generation),
                    BucketId(0),
                    key,
                );
                let mut batch = Batch::new();
                batch.put(key, encode(record));
                engine.apply(batch).unwrap();
            }
            opened.push(Opened {
                engine,
                _scratch: scratch,
            });
        }
        let mut found = Vec::new();
        for copies in copies_of(&opened).unwrap().into_values() {
            let runs = copies
                .into_iter()
                .map(|(engine, bounds)| Run::new(engine, bounds));
            let mut runs: Vec<_> = runs.collect::<Result<_>>().unwrap();
            while let Some(MergedRecord {
                key,
                record,
                copies,
                ..
            }) = next_of(&mut runs).unwrap()
            {
                found.push((String::from_utf8(key.to_vec()).unwrap(), record, copies));
            }
        }
        let expected = [
            ("a", &both, 2),
            ("b", &both, 2),
            ("c", &new, 1),
            ("z", &new, 1),
        ];
        assert_eq!(
            found,
            expected.map(|(key, record, copies)| (key.to_owned(), encode(record), copies))
        );
    }
}
