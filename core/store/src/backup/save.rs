//! Writes a backup. A strong shard is read from a snapshot at its leader. An eventual bucket has no transactions, so a
//! scan suffices. The head gets its only point in time at the end, so an unfinished backup cannot be restored.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::{
    RETRY_PAUSE, Retries, as_directory, deadline, persevere, retry, retry_time, share,
    topology_and_time,
};
use crate::entry::Value;
use crate::handle::driver_of;
use crate::many::CONCURRENCY;
use crate::options::from_majority;
use crate::task::{Progress, closed};
use crate::unarchived::Timeline;
use crate::{ScanItem, ScanOptions, Store};
use ringkeep_archive::{Archive, Change, Content, Head, Mark, RunWriter};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::Time;
use ringkeep_base::versions::VersionRange;
use ringkeep_base::{Actor, CopyNumber, Dot, NodeNumber};
use ringkeep_causality::{Payload, Record, Sibling};
use ringkeep_commands::{Call, Outcome, is_inner_key};
use ringkeep_peers::TransactRequest;
use ringkeep_platform::files;
use ringkeep_ring::shard::{Position, ShardId};
use ringkeep_ring::{BackupOptions, BucketSettings, Kind, Topology};
use ringkeep_wire::snapshot::{SnapshotPage, snapshot_call};

/// A scan is in the order of keys, and a run in that of shards. So this many bytes are sorted into each run.
const SORTED_BYTES: usize = 16 << 20;
/// The memory of a sorted key, apart from its bytes and its record.
const ENTRY_BYTES: usize = 128;
/// How often the snapshot of one shard may be lost.
const SNAPSHOTS_MAX: usize = 20;

/// A backup in progress.
struct Backup {
    store: Store,
    topology: Arc<Topology>,
    archive: Arc<Archive>,
    /// The head that the backup will have, with the runs and marks so far.
    head: Head,
    progress: Progress,
    /// The shards that are complete, and all.
    shards_done: u64,
    shards: u64,
    keys: u64,
    is_encrypted: bool,
}

/// See `Store::backup`.
pub(super) async fn save(
    store: Store,
    archive: Arc<Archive>,
    options: BackupOptions,
    progress: Progress,
) -> Result<()> {
    let (topology, taken_ms) = topology_and_time(&store).await?;
    if let Some(directory) = as_directory(&options.target).map(ToOwned::to_owned) {
        let create = move || {
            files::create_private_directory(&directory)
                .map_err(|error| Error::io(directory.display(), error))
        };
        store.env().aside(create).await.ok_or_else(closed)??;
    }
    persevere(&store, &archive).await?;
    let probing = store.env().deadline(retry_time(&store));
    while archive
        .prepare_changes()
        .await
        .is_err_and(|error| error.kind() == ErrorKind::Io)
        && !probing.passed()
    {
        store.env().sleep(RETRY_PAUSE).await;
    }
    // A client of the previous release writes its own version.
    let version = topology.version.min(VersionRange::SUPPORTED.most);
    let empty = archive
        .create(Head {
            version,
            ..Head::default()
        })
        .await?;
    check_unused(&empty)?;
    let head = Head {
        version,
        created_ms: taken_ms,
        origin: topology.origin,
        name: driver_of(&store).settings().cluster_name.clone(),
        generation: topology.generation,
        time: Time::from_unix_ms(taken_ms).max(topology.version_floor),
        partitions: topology.partitions,
        buckets: topology.archived_buckets(),
        next_bucket: topology.next_bucket,
        uses_redis: topology.uses_redis,
        unfinished_restores: topology.restoring.clone(),
        lost: topology.lost.clone(),
        strong_ms: Some(taken_ms),
        eventual_ms: Some(taken_ms),
        ledger: empty.ledger.clone(),
        written_ms: empty.written_ms,
        ..Head::default()
    };
    let shards = topology
        .buckets
        .values()
        .flat_map(|bucket| shards_of(&topology, bucket))
        .count() as u64;
    let backup = Backup {
        store,
        topology,
        archive,
        head,
        progress,
        shards_done: 0,
        shards,
        keys: 0,
        is_encrypted: options.secret.is_some(),
    };
    backup.run().await
}

/// Only the remains of an unfinished backup may be overwritten.
fn check_unused(head: &Head) -> Result<()> {
    if head.is_complete() || !head.is_backup() {
        return Err(Error::invalid(
            "the target already has a backup or an archive: give each backup its own directory or prefix",
        ));
    }
    Ok(())
}

fn shards_of(topology: &Topology, bucket: &BucketSettings) -> Vec<ShardId> {
    let shard = |partition| ShardId {
        partition,
        bucket: bucket.id,
    };
    topology
        .partitions_with(bucket.id, b"")
        .map(shard)
        .collect()
}

/// Runs commands at the leader of a shard.
async fn transact(store: &Store, shard: ShardId, calls: &[Call]) -> Result<Outcome> {
    let send = || {
        driver_of(store).transact(TransactRequest::new(
            shard,
            calls,
            deadline(store),
            store.env().trace(),
        ))
    };
    Ok(retry(store, send).await?.only()?.outcome)
}

/// Encodes values as concurrent writes in their order. A restore gives them new versions.
fn record_of(values: &[Value]) -> Bytes {
    let mut record = Record::default();
    for (number, value) in (1..).zip(values) {
        let actor = Actor {
            node: NodeNumber(number),
            copy: CopyNumber(1),
        };
        record = record.merge(&Record::first(Sibling {
            dot: Dot {
                time: Time(number.into()),
                actor,
            },
            payload: Payload::Value(value.bytes.clone()),
            expires: value.expires,
        }));
    }
    ringkeep_causality::encode(&record)
}

impl Backup {
    async fn run(mut self) -> Result<()> {
        let topology = Arc::clone(&self.topology);
        let mut strong = Vec::new();
        for bucket in topology.buckets.values() {
            let shards = shards_of(&topology, bucket);
            if bucket.kind == Kind::Strong {
                strong.extend(shards);
            } else {
                self.scan(bucket).await?;
                self.shards_done += shards.len() as u64;
            }
        }
        strong.sort_unstable();
        let mut run = self.archive.writer(&self.head);
        for shards in strong.chunks(CONCURRENCY) {
            // Idle shards elect their leaders together, which is faster than one after the other.
            try_join_all(
                shards
                    .iter()
                    .map(|shard| transact(&self.store, *shard, &[])),
            )
            .await?;
            for shard in shards {
                self.shard(*shard, &mut run).await?;
                self.shards_done += 1;
            }
        }
        self.head.runs.extend(run.finish().await?);
        if self
            .store
            .topology()
            .is_some_and(|now| Timeline::of(&now) != Timeline::of(&topology))
        {
            let text = "the cluster has gone on without lost members during the backup: repeat it";
            return Err(Error::new(ErrorKind::QuorumUnavailable, text));
        }
        let ask = || driver_of(&self.store).has_lost_keys(deadline(&self.store));
        if self.head.lost.is_empty() && retry(&self.store, ask).await? {
            // A damaged disk does not name its partitions.
            self.head.lost = topology.partition_ids().collect();
        }
        let complete = |head: &mut Head| {
            check_unused(head)?;
            head.clone_from(&self.head);
            Ok(())
        };
        self.archive.change(&complete).await?;
        self.report();
        Ok(())
    }

    /// Writes one state of a shard. If its leader changes meanwhile, it begins again.
    async fn shard(&mut self, shard: ShardId, run: &mut RunWriter) -> Result<()> {
        let before = self.keys;
        for _ in 0..SNAPSHOTS_MAX {
            run.begin_shard(shard, false);
            if self.snapshot(shard, run).await? {
                return Ok(());
            }
            run.discard_shard();
            self.keys = before;
        }
        let text = format!(
            "the snapshot of partition {} was lost {SNAPSHOTS_MAX} times: run fewer backups at once, and \
            check `ringkeep status`",
            shard.partition
        );
        Err(Error::new(ErrorKind::QuorumUnavailable, text))
    }

    /// Writes a new snapshot of a shard. Returns false if it was lost before its end.
    async fn snapshot(&mut self, shard: ShardId, run: &mut RunWriter) -> Result<bool> {
        let mut cursor = Time(0);
        loop {
            let next = snapshot_call(cursor, Position::default());
            let Some(found) = transact(&self.store, shard, &[next]).await?.into_found() else {
                return Ok(false);
            };
            let page = SnapshotPage::decode(found.value)?;
            for (key, found) in page.items {
                let found = found.ok_or_else(|| {
                    Error::corrupt("the snapshot of a whole shard has a deleted key")
                })?;
                let content = Content::Value {
                    bytes: found.value,
                    expires: found.expires,
                };
                run.add(&key, Change::Put(content)).await?;
                self.head
                    .marks
                    .entry(shard)
                    .or_insert(Mark::Position(Position::default()));
                self.keys += u64::from(!is_inner_key(&key));
            }
            self.report();
            if !page.more {
                return Ok(true);
            }
            cursor = found.version;
        }
    }

    async fn scan(&mut self, bucket: &BucketSettings) -> Result<()> {
        let mut scan = self.store.bucket(&bucket.name).scan(ScanOptions {
            read: from_majority(bucket.kind),
            ..ScanOptions::default()
        });
        let mut sorted = BTreeMap::<_, Vec<_>>::new();
        let mut bytes = 0;
        // A scan omits the keys for which a `get` would find no value.
        while let Some(ScanItem { key, entry }) =
            Retries::new(&self.store).next_item(&mut scan).await?
        {
            let shard = ShardId {
                partition: self.topology.partition_of(bucket.id, &key),
                bucket: bucket.id,
            };
            let record = record_of(entry.siblings());
            bytes += ENTRY_BYTES + key.len() + record.len();
            // A slice would keep its whole page in memory.
            sorted
                .entry(shard)
                .or_default()
                .push((Bytes::copy_from_slice(&key), record));
            // Otherwise the page would stay in memory during the upload.
            drop((key, entry));
            self.keys += 1;
            if bytes >= SORTED_BYTES {
                self.write_records(std::mem::take(&mut sorted)).await?;
                bytes = 0;
            }
        }
        self.write_records(sorted).await
    }

    async fn write_records(
        &mut self,
        sorted: BTreeMap<ShardId, Vec<(Bytes, Bytes)>>,
    ) -> Result<()> {
        let mut run = self.archive.writer(&self.head);
        for (shard, records) in sorted {
            run.begin_shard(shard, false);
            for (key, record) in records {
                run.add(&key, Change::Put(Content::Record(record))).await?;
            }
            self.head.marks.insert(shard, Mark::Roots(Vec::new()));
        }
        self.head.runs.extend(run.finish().await?);
        self.report();
        Ok(())
    }

    fn report(&self) {
        let bytes = self.archive.traffic().uploaded_bytes;
        let mut detail = format!("{} keys in {bytes} bytes", self.keys);
        if !self.is_encrypted {
            detail += ", not encrypted";
        }
        if !self.head.unfinished_restores.is_empty() || !self.head.lost.is_empty() {
            detail += ". The cluster reports that keys may be missing: see \"ringkeep status\"";
        }
        self.progress
            .set(share(self.shards_done, self.shards), detail);
    }
}
