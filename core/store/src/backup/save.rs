//! Writes a backup file. A strong bucket is read shard by shard, each from a snapshot at its leader. An eventual
//! bucket has no transactions, so a scan suffices. Only a few pages are in memory at a time.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::future::try_join_all;

use super::file::Writer;
use super::{Retries, STANDARD_STREAM, aside, deadline, majority, retry, share, topology_and_time};
use crate::entry::Value;
use crate::many::CONCURRENCY;
use crate::task::Progress;
use crate::{Replacement, ScanOptions, Store};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::Time;
use ringkeep_commands::{Call, Outcome};
use ringkeep_peers::TransactRequest;
use ringkeep_ring::shard::{Position, ShardId};
use ringkeep_ring::{BucketSettings, Kind};
use ringkeep_wire::snapshot::{SnapshotPage, snapshot_call};

/// Bytes that are written at a time.
const CHUNK_BYTES: usize = 256 << 10;
/// How often the snapshot of one shard may be lost.
const SNAPSHOTS_MAX: usize = 20;

/// A backup in progress.
struct Backup {
    store: Store,
    path: PathBuf,
    file: Arc<File>,
    writer: Writer,
    progress: Progress,
    /// From 0 to 1.
    done: f64,
    keys: u64,
    bytes: usize,
}

/// See `Store::backup_file`.
pub(super) async fn save(store: Store, path: PathBuf, progress: Progress) -> Result<()> {
    let target = path.clone();
    let unique = store.env().random();
    let create =
        move || create(&target, unique).map_err(|error| Error::io(target.display(), error));
    let (file, replacement) = aside(&store, create).await?;
    let (topology, taken_ms) = topology_and_time(&store).await?;
    let file = Arc::new(file);
    let writer = Writer::new(topology.version, taken_ms)?;
    let mut backup = Backup {
        store,
        path,
        file,
        writer,
        progress,
        done: 0.0,
        keys: 0,
        bytes: 0,
    };
    for bucket in topology.buckets.values() {
        let partitions: Vec<_> = topology.partitions_with(bucket.id, b"").collect();
        let part = share(1, (topology.buckets.len() * partitions.len()) as u64);
        backup.writer.bucket(bucket)?;
        if bucket.kind == Kind::Eventual {
            backup.scan(bucket).await?;
            backup.done += share(1, topology.buckets.len() as u64);
            continue;
        }
        for partitions in partitions.chunks(CONCURRENCY) {
            let shards = partitions.iter().map(|partition| ShardId {
                partition: *partition,
                bucket: bucket.id,
            });
            let shards: Vec<_> = shards.collect();
            // Idle shards elect their leaders together, which is faster than one after the other.
            try_join_all(
                shards
                    .iter()
                    .map(|shard| transact(&backup.store, *shard, &[])),
            )
            .await?;
            for shard in shards {
                backup.shard(shard).await?;
                backup.done += part;
            }
        }
    }
    // The file would have parts of two clusters.
    let now = backup.store.topology();
    if now.is_some_and(|now| now.cluster != topology.cluster) {
        return Err(crate::driver::replaced());
    }
    backup.writer.end()?;
    backup.flush().await?;
    let Backup { store, path, .. } = backup;
    let finish = move || replacement.map_or(Ok(()), Replacement::finish);
    aside(&store, move || {
        finish().map_err(|error| Error::io(path.display(), error))
    })
    .await
}

fn create(path: &Path, unique: u64) -> io::Result<(File, Option<Replacement>)> {
    if path == Path::new(STANDARD_STREAM) {
        return Ok((ringkeep_platform::files::duplicate(&io::stdout())?, None));
    }
    if !Replacement::suits(path) {
        return Ok((File::create(path)?, None));
    }
    let replacement = Replacement::begin(path, unique)?;
    Ok((replacement.file()?, Some(replacement)))
}

/// Runs commands at the leader of a shard.
async fn transact(store: &Store, shard: ShardId, calls: &[Call]) -> Result<Outcome> {
    let send = || {
        store.driver().transact(TransactRequest::new(
            shard,
            calls,
            deadline(store),
            store.env().trace(),
        ))
    };
    Ok(retry(store, send).await?.only()?.outcome)
}

impl Backup {
    /// Writes one state of a shard. If its leader changes meanwhile, it begins again.
    async fn shard(&mut self, shard: ShardId) -> Result<()> {
        for _ in 0..SNAPSHOTS_MAX {
            let before = self.keys;
            if self.snapshot(shard).await? {
                return Ok(());
            }
            self.writer.discard(self.keys - before)?;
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
    async fn snapshot(&mut self, shard: ShardId) -> Result<bool> {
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
                self.key(
                    &key,
                    &[Value {
                        bytes: found.value,
                        expires: found.expires,
                    }],
                )
                .await?;
            }
            self.report();
            if !page.more {
                return Ok(true);
            }
            cursor = found.version;
        }
    }

    async fn scan(&mut self, bucket: &BucketSettings) -> Result<()> {
        let store = self.store.clone();
        let read = majority(bucket.kind);
        let mut scan = store.bucket(&bucket.name).scan(ScanOptions {
            read,
            ..ScanOptions::default()
        });
        loop {
            let retries = Retries::new(&store);
            let item = loop {
                match scan.next().await {
                    Ok(Some(item)) => break item,
                    Ok(None) => return Ok(()),
                    Err(error) => retries.after(error).await?,
                }
            };
            // A scan omits the keys for which a `get` would find no value.
            self.key(&item.key, item.entry.siblings()).await?;
        }
    }

    async fn key(&mut self, key: &[u8], values: &[Value]) -> Result<()> {
        self.writer.key(key, values)?;
        self.keys += 1;
        if self.writer.pending_bytes() >= CHUNK_BYTES {
            self.flush().await?;
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<()> {
        let chunk = self.writer.take();
        let file = Arc::clone(&self.file);
        let path = self.path.clone();
        self.bytes += chunk.len();
        let write = move || {
            (&*file)
                .write_all(&chunk)
                .map_err(|error| Error::io(path.display(), error))
        };
        aside(&self.store, write).await?;
        self.report();
        Ok(())
    }

    fn report(&self) {
        self.progress.set(
            self.done,
            format!("{} keys in {} bytes", self.keys, self.bytes),
        );
    }
}
