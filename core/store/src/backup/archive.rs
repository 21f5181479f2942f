//! A store waits for the members to write their archive, and reads an archive as the source of a restore.

use std::sync::Arc;
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use super::load::{Item, load, no_bucket};
use super::restore::{
    CHECK_SHARE, CHUNK_BYTES, Checked, Chunk, Source, check_sizes, for_merge, restore,
};
use super::{RETRY_PAUSE, Retries};
use crate::entry::Value;
use crate::task::{Progress, Task, closed};
use crate::unarchived::Timeline;
use crate::{AdminOperation, RestoreArchive, Store, check_timeout};
use ringkeep_archive::{Archive, Content, Point, Reader, open_objects};
use ringkeep_base::dates::{rfc3339, rfc3339_ms};
use ringkeep_base::env::{BoxFuture, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::settings::{Secret, check_archive_url};
use ringkeep_causality::{Record, Sibling};
use ringkeep_peers::no_cluster;
use ringkeep_ring::{BucketSettings, Kind, Resolver};

/// How long `wait_archived` waits by default.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The memory of a reader of an archive.
const READER_BYTES: u64 = 32 << 20;
/// The low bits of the checksum of a restore, which identify the archive and the bucket. The others are the time of
/// the point, so that a later attempt can name it.
const ORIGIN_BITS: u32 = 22;

/// Opens an archive for reading. Only for the crates of Ringkeep.
///
/// # Errors
/// `InvalidArgument` for an invalid URL.
#[doc(hidden)]
pub fn open_archive(url: &str, secret: Option<&Secret>, env: &Env) -> Result<Arc<Archive>> {
    check_archive_url(url)?;
    let objects = open_objects(url, env)?;
    Ok(Archive::new(env.clone(), objects, secret, READER_BYTES))
}

impl Store {
    /// Waits until the archive has all writes that were acknowledged before this call. They then survive the loss of
    /// all replicas. The default timeout is one minute.
    ///
    /// # Errors
    /// `InvalidArgument` if the cluster has no archive, and `Timeout`. `Corruption` if a recovery may have lost a
    /// write of this store since its last successful wait. Further waits then fail, too, until it writes again.
    #[must_use]
    pub fn wait_archived(&self, timeout: Option<Duration>) -> BoxFuture<'static, Result<()>> {
        let store = self.clone();
        Box::pin(async move {
            let timeout = check_timeout(timeout.unwrap_or(WAIT_TIMEOUT))?;
            let mut obstacle = None;
            let waiting = wait_archived(&store, &mut obstacle);
            let waited = store.env().deadline(timeout).limit(waiting).await;
            waited.unwrap_or_else(|_| {
                let advice = obstacle
                    .as_ref()
                    .map_or("see `ringkeep status`", Error::message);
                let text = format!("the writes are not archived after {timeout:?}: {advice}");
                Err(Error::new(ErrorKind::Timeout, text).during("wait_archived"))
            })
        })
    }

    /// Loads a point in time of an archive, which may be that of another cluster. It works like
    /// [`restore_file`](Self::restore_file), and reads all keys once before it changes anything.
    #[must_use]
    pub fn restore_archive(&self, wanted: RestoreArchive) -> BoxFuture<'static, Result<Task>> {
        let store = self.clone();
        Box::pin(async move {
            let kind = "restore_archive";
            // A closed store would never run the task.
            if store.env().stopped() {
                return Err(closed().during(kind));
            }
            let archive = open_archive(&wanted.url, wanted.secret.as_ref(), store.env());
            let archive = archive.map_err(|error| error.during(kind))?;
            Ok(Task::spawn(&store, kind, |progress| {
                restore_archive(store.clone(), archive, wanted, progress)
            }))
        })
    }

    /// Writes keys of an archive with these buckets to the buckets of the same names. Strong records are loaded
    /// exactly, and of eventual ones the visible values. It can be repeated. Only for the crates of Ringkeep.
    #[doc(hidden)]
    #[must_use]
    pub fn load_archived(
        &self,
        buckets: &[BucketSettings],
        items: Vec<ringkeep_archive::Item>,
    ) -> BoxFuture<'static, Result<()>> {
        let store = self.clone();
        let buckets = buckets.to_vec();
        Box::pin(async move {
            let items = decode(&buckets, items, store.env().unix_ms())?;
            load(&store, &buckets, &items, None).await
        })
    }
}

/// Asks again if a member is busy or gone, because a later wait includes the same writes. Notes the last reason.
async fn wait_archived(store: &Store, obstacle: &mut Option<Error>) -> Result<()> {
    let timeline = || store.topology().as_deref().map(Timeline::of);
    let wait = store.0.unarchived.begin_wait(timeline())?;
    loop {
        let waited = match store.start_task(AdminOperation::WaitArchived {}).await {
            Ok(task) => task.wait(None).await,
            Err(error) => Err(error),
        };
        match waited {
            Err(error) if error.retryable() => *obstacle = Some(error),
            // The member joins again.
            Err(error) if error.kind() == ErrorKind::Closed && !store.env().stopped() => {}
            Err(error) => return Err(error),
            Ok(()) => break,
        }
        store.env().sleep(RETRY_PAUSE).await;
    }
    store.refresh().await?;
    let timeline = timeline().ok_or_else(no_cluster)?;
    store.0.unarchived.end_wait(&wait, timeline)
}

async fn restore_archive(
    store: Store,
    archive: Arc<Archive>,
    wanted: RestoreArchive,
    progress: Progress,
) -> Result<()> {
    let point = archive.point(wanted.at_ms).await?;
    let mut first_reading = ArchivedKeys::new(&archive, &point, &wanted)?;
    let limits = store.default_bucket();
    let mut keys = 0;
    loop {
        let chunk = first_reading.next(&store, point.time_ms).await?;
        for item in &chunk.items {
            check_sizes(&limits, &item.key, &item.values)?;
        }
        keys += chunk.items.len();
        progress.set(CHECK_SHARE * chunk.done, format!("{keys} keys are checked"));
        if chunk.is_last {
            break;
        }
    }
    // A merge of the latest point is repeated by a merge of the point that is the latest by then.
    let is_latest = wanted.merge && wanted.at_ms.is_none();
    let checked = Checked {
        checksum: first_reading.checksum(if is_latest { 0 } else { point.time_ms }),
        buckets: first_reading.buckets,
        is_partial: wanted.bucket.is_some(),
        taken_ms: point.time_ms,
    };
    drop(first_reading.reader);
    let source = Source::Archive(Box::new(ArchivedKeys::new(&archive, &point, &wanted)?));
    restore(&store, &checked, source, &progress, wanted.merge).await
}

/// One reading of a point in time.
pub(super) struct ArchivedKeys {
    reader: Reader,
    /// The buckets that it reads.
    buckets: Vec<BucketSettings>,
    /// Says up to which time the data reaches.
    origin: String,
    /// A hash of the URL and the name of the bucket.
    origin_hash: u64,
}

impl ArchivedKeys {
    fn new(archive: &Arc<Archive>, point: &Point, wanted: &RestoreArchive) -> Result<Self> {
        let mut buckets = point.head.buckets.clone();
        let mut only = None;
        if let Some(name) = &wanted.bucket {
            buckets.retain(|bucket| bucket.name == *name);
            let bucket = buckets.first().ok_or_else(|| {
                let text = format!(
                    "the archive has no bucket {name:?} at {}: `ringkeep archive list` shows when it had one",
                    rfc3339_ms(point.time_ms)
                );
                Error::new(ErrorKind::NoSuchBucket, text)
            })?;
            only = Some(bucket.id);
        }
        let complete_ms = buckets.iter().filter_map(|bucket| match bucket.kind {
            Kind::Strong => point.head.strong_ms,
            Kind::Eventual => point.head.eventual_ms,
        });
        let origin = format!(
            "the archive at {}, with all writes before {}",
            rfc3339_ms(point.time_ms),
            rfc3339(complete_ms.min().unwrap_or(point.time_ms))
        );
        let url = wanted.url.trim_end_matches('/');
        let name = wanted.bucket.as_deref().unwrap_or_default();
        Ok(Self {
            reader: archive.reader(&point.head, only, None),
            buckets,
            origin,
            origin_hash: xxh3_64(format!("{url} {name}").as_bytes()),
        })
    }

    pub(super) async fn next(&mut self, store: &Store, now_ms: u64) -> Result<Chunk> {
        let bytes_max = usize::try_from(CHUNK_BYTES).unwrap_or(usize::MAX);
        let retries = Retries::new(store);
        let archived = loop {
            match self.reader.next(bytes_max).await {
                Ok(archived) => break archived,
                Err(error) => retries.after(error).await?,
            }
        };
        Ok(Chunk {
            is_last: archived.is_empty(),
            items: decode(&self.buckets, archived, now_ms)?,
            done: self.reader.progress(),
            origin: self.origin.clone(),
        })
    }

    /// Identifies a restore of these buckets at a time.
    fn checksum(&self, time_ms: u64) -> u64 {
        (time_ms << ORIGIN_BITS) | (self.origin_hash >> (u64::BITS - ORIGIN_BITS))
    }

    /// The options of an unfinished restore, if that has read the same buckets of the same archive.
    pub(super) fn options_of(&self, unfinished: u64) -> Option<String> {
        let time_of = |checksum: u64| {
            let time_ms = checksum >> ORIGIN_BITS;
            (self.checksum(time_ms) == checksum).then(|| rfc3339_ms(time_ms))
        };
        match time_of(unfinished) {
            None if unfinished == for_merge(self.checksum(0)) => Some("--merge".to_owned()),
            Some(time) => Some(format!("--at {time}")),
            None => time_of(for_merge(unfinished)).map(|time| format!("--merge --at {time}")),
        }
    }
}

/// Converts keys of an archive, and groups them by bucket. It omits those of eventual buckets that have no value at
/// `now_ms`.
fn decode(
    buckets: &[BucketSettings],
    archived: Vec<ringkeep_archive::Item>,
    now_ms: u64,
) -> Result<Vec<Item>> {
    let mut items = Vec::with_capacity(archived.len());
    let mut bucket = 0;
    for item in archived {
        let is_its_bucket = |settings: &BucketSettings| settings.id == item.shard.bucket;
        if !buckets.get(bucket).is_some_and(is_its_bucket) {
            bucket = buckets
                .iter()
                .position(is_its_bucket)
                .ok_or_else(no_bucket)?;
        }
        let settings = buckets.get(bucket).ok_or_else(no_bucket)?;
        let values = match (settings.kind, item.content) {
            (Kind::Strong, Content::Value { bytes, expires }) => vec![Value { bytes, expires }],
            (Kind::Eventual, Content::Record(encoded)) => {
                let record = ringkeep_causality::decode(&encoded)?;
                live_values(&record, settings.resolver, now_ms)
            }
            _ => {
                return Err(Error::corrupt(format!(
                    "the archive has a record of the wrong kind in the {} bucket {:?}",
                    settings.kind.as_str(),
                    settings.name
                )));
            }
        };
        if !values.is_empty() {
            items.push(Item {
                bucket,
                key: item.key,
                values,
            });
        }
    }
    // The archive is sorted by partition first. The shards of a bucket can be loaded at the same time.
    items.sort_by_key(|item| item.bucket);
    Ok(items)
}

/// The siblings of a key, oldest first. None if a `get` would find no value.
fn live_values(record: &Record, resolver: Resolver, now_ms: u64) -> Vec<Value> {
    let value = |sibling: &Sibling| {
        Some(Value {
            bytes: sibling.value(now_ms)?.clone(),
            expires: sibling.expires,
        })
    };
    if resolver == Resolver::Lww && record.shown(now_ms).is_none() {
        return Vec::new();
    }
    record.siblings.iter().filter_map(value).collect()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use ringkeep_base::{Actor, BucketId, CopyNumber, Dot, NodeNumber, PartitionId, Time};
    use ringkeep_causality::Payload;
    use ringkeep_ring::shard::ShardId;

    const NOW_MS: u64 = 1_000;

    fn bucket(id: u32, kind: Kind, resolver: Resolver) -> BucketSettings {
        BucketSettings {
            id: BucketId(id),
            kind,
            resolver,
            ..BucketSettings::default()
        }
    }

    fn item(bucket: u32, key: &'static str, content: Content) -> ringkeep_archive::Item {
        let shard = ShardId {
            partition: PartitionId(0),
            bucket: BucketId(bucket),
        };
        ringkeep_archive::Item {
            shard,
            key: key.into(),
            content,
            generation: None,
        }
    }

    fn expired() -> Content {
        Content::Value {
            bytes: "old".into(),
            expires: Some(1),
        }
    }

    /// A record with concurrent writes, oldest first. An empty text is a delete, and `expired` has expired.
    fn record(writes: &[&'static str]) -> Content {
        let mut record = Record::default();
        for (number, write) in (1..).zip(writes) {
            let actor = Actor {
                node: NodeNumber(number),
                copy: CopyNumber(1),
            };
            let dot = Dot {
                time: Time(number.into()),
                actor,
            };
            let payload = if write.is_empty() {
                Payload::Tombstone
            } else {
                Payload::Value(Bytes::from(*write))
            };
            let expires = (*write == "expired").then_some(NOW_MS);
            record = record.merge(&Record::first(Sibling {
                dot,
                payload,
                expires,
            }));
        }
        Content::Record(ringkeep_causality::encode(&record))
    }

    #[test]
    fn strong_records_are_kept_exactly_and_eventual_ones_with_their_siblings() {
        let buckets = [
            bucket(0, Kind::Strong, Resolver::Lww),
            bucket(4, Kind::Eventual, Resolver::Lww),
            bucket(7, Kind::Eventual, Resolver::Siblings),
        ];
        let archived = vec![
            item(7, "siblings", record(&["a", "expired", "b", ""])),
            item(7, "deleted", record(&[""])),
            item(4, "winner", record(&["a", "b"])),
            item(4, "deleted", record(&["a", ""])),
            item(4, "expired", record(&["a", "expired"])),
            item(0, "strong", expired()),
        ];
        let mut shown = Vec::new();
        for item in decode(&buckets, archived, NOW_MS).unwrap() {
            for value in item.values {
                shown.push(format!(
                    "{} {} {}",
                    item.bucket,
                    item.key.escape_ascii(),
                    value.bytes.escape_ascii()
                ));
            }
        }
        assert_eq!(
            shown,
            [
                "0 strong old",
                "1 winner a",
                "1 winner b",
                "2 siblings a",
                "2 siblings b"
            ]
        );
    }

    #[test]
    fn a_record_that_does_not_fit_its_bucket_is_corruption() {
        let buckets = [
            bucket(0, Kind::Strong, Resolver::Lww),
            bucket(1, Kind::Eventual, Resolver::Lww),
        ];
        for wrong in [
            item(0, "k", record(&["a"])),
            item(1, "k", expired()),
            item(1, "k", Content::Record("nonsense".into())),
            item(2, "k", expired()),
        ] {
            let error = decode(&buckets, vec![wrong], NOW_MS).err().unwrap();
            assert_eq!(error.kind(), ErrorKind::Corruption, "{error}");
        }
    }
}
