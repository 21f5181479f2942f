//! Reads the keys that a restore has selected from one point of an archive, and converts their records to values.

use std::sync::Arc;

use bytes::Bytes;

use crate::Store;
use crate::entry::Value;
use crate::handle::driver_of;
use ringkeep_archive::{Archive, Content, Point, Reader};
use ringkeep_base::dates::{rfc3339, rfc3339_ms};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::inner;
use ringkeep_causality::Sibling;
use ringkeep_causality::limits::take_excess;
use ringkeep_commands::Inner;
use ringkeep_ring::shard::ShardId;
use ringkeep_ring::{BucketSettings, Kind, Resolver, RestoreOptions};

/// Bytes of the source that are loaded at a time.
const CHUNK_BYTES: usize = 2 << 20;

/// A key with its values, oldest first.
pub(super) struct Item {
    /// Its shard in the archive.
    pub(super) shard: ShardId,
    /// The index of its bucket among those that are read.
    pub(super) bucket: usize,
    pub(super) key: Bytes,
    pub(super) values: Vec<Value>,
}

/// The selected part of a point in time.
pub(super) struct Source {
    archive: Arc<Archive>,
    pub(super) point: Point,
    /// The buckets, with the names that they get here.
    pub(super) buckets: Vec<BucketSettings>,
    pub(super) prefix: Bytes,
    /// Values that expire until then do not count. In Unix milliseconds.
    pub(super) now_ms: u64,
}

/// One reading of a source.
pub(super) struct Reading<'a> {
    source: &'a Source,
    reader: Reader,
}

impl Source {
    pub(super) async fn open(
        archive: Arc<Archive>,
        options: &RestoreOptions,
        now_ms: u64,
    ) -> Result<Self> {
        let point = archive.point(options.at_ms).await?;
        let mut buckets = point.head.buckets.clone();
        if let Some(name) = &options.bucket {
            buckets.retain(|bucket| bucket.name == *name);
            let bucket = buckets.first_mut().ok_or_else(|| {
                let text = format!(
                    "the archive has no bucket {name:?} at {}: `ringkeep archive list` shows when it had one",
                    rfc3339_ms(point.time_ms)
                );
                Error::new(ErrorKind::NoSuchBucket, text)
            })?;
            bucket
                .name
                .clone_from(options.into.as_ref().unwrap_or(name));
        }
        Ok(Self {
            archive,
            point,
            buckets,
            prefix: options.prefix.clone().unwrap_or_default().into(),
            now_ms,
        })
    }

    pub(super) fn read(&self) -> Reading<'_> {
        let only = match self.buckets.as_slice() {
            [only] => Some(only.id),
            _ => None,
        };
        Reading {
            source: self,
            reader: self.archive.reader(&self.point.head, only, None),
        }
    }

    /// Says up to which time the data reaches.
    pub(super) fn describe(&self) -> String {
        let Point { head, time_ms } = &self.point;
        if head.is_partial {
            return format!("the writes that were set aside at {}", rfc3339_ms(*time_ms));
        }
        let complete_ms = self.buckets.iter().filter_map(|bucket| match bucket.kind {
            Kind::Strong => head.strong_ms,
            Kind::Eventual => head.eventual_ms,
        });
        if !head.unfinished_restores.is_empty() || !head.lost.is_empty() {
            return format!(
                "the point {}, at which its cluster had reported that keys may be missing",
                rfc3339_ms(*time_ms)
            );
        }
        format!(
            "the point {}, with all writes before {}",
            rfc3339_ms(*time_ms),
            rfc3339(complete_ms.min().unwrap_or(*time_ms))
        )
    }

    /// The pages of a collection keep their name when it is renamed, so their head decides about them.
    fn selects(&self, item: &Item) -> bool {
        let key = &item.key;
        let is_live = |value: &Value| value.expires.is_none_or(|expires| expires > self.now_ms);
        let name = inner::name(key).unwrap_or(key);
        let is_named =
            name.starts_with(&self.prefix) || Inner::Page.has(key) || Inner::Anchor.has(key);
        is_named && item.values.iter().any(is_live)
    }
}

impl Reading<'_> {
    /// Returns the next keys, grouped by bucket, and the shard in which the reading goes on. `None` at the end.
    pub(super) async fn next(&mut self, store: &Store) -> Result<Option<(Vec<Item>, ShardId)>> {
        let archived = self.reader.next(CHUNK_BYTES).await?;
        let Some(shard) = archived.last().map(|last| last.shard) else {
            return Ok(None);
        };
        let Source {
            buckets, now_ms, ..
        } = self.source;
        let mut items = decode(buckets, archived, *now_ms, record_bytes_max(store))?;
        items.retain(|item| self.source.selects(item));
        Ok(Some((items, shard)))
    }

    /// From 0 to 1.
    pub(super) fn progress(&self) -> f64 {
        self.reader.progress()
    }
}

pub(super) fn record_bytes_max(store: &Store) -> usize {
    driver_of(store).settings().tuning.record_bytes as usize
}

pub(super) fn no_bucket() -> Error {
    Error::corrupt("the archive has a key that belongs to none of its buckets")
}

/// Converts keys of an archive, and groups them by bucket. It omits those of eventual buckets that have no value at
/// `now_ms`.
pub(super) fn decode(
    buckets: &[BucketSettings],
    archived: Vec<ringkeep_archive::Item>,
    now_ms: u64,
    record_bytes_max: usize,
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
                let mut record = ringkeep_causality::decode(&encoded)?;
                if settings.resolver == Resolver::Lww && record.shown(now_ms).is_none() {
                    continue;
                }
                record.siblings.retain(|sibling| sibling.is_live(now_ms));
                for (key, sibling) in take_excess(&item.key, &mut record, record_bytes_max) {
                    if settings.resolver == Resolver::Siblings {
                        tracing::warn!(
                            bucket = settings.name,
                            "the siblings of a key exceed 16 MiB, so one of them is restored as {key:?}"
                        );
                        items.push(Item {
                            shard: item.shard,
                            bucket,
                            key,
                            values: live_values(&[sibling], now_ms),
                        });
                    }
                }
                live_values(&record.siblings, now_ms)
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
                shard: item.shard,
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

fn live_values(siblings: &[Sibling], now_ms: u64) -> Vec<Value> {
    let value = |sibling: &Sibling| {
        Some(Value {
            bytes: sibling.value(now_ms)?.clone(),
            expires: sibling.expires,
        })
    };
    siblings.iter().filter_map(value).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkeep_base::{Actor, BucketId, CopyNumber, Dot, NodeNumber, PartitionId, Time};
    use ringkeep_causality::limits::SIBLING_BYTES;
    use ringkeep_causality::{Payload, Record};
    use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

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
        for item in decode(&buckets, archived, NOW_MS, 1 << 20).unwrap() {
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
    fn siblings_beyond_the_size_of_a_record_get_keys_of_their_own_unless_they_are_hidden() {
        let excess = format!(
            "k#sibling-{:016x} a",
            xxh3_64_with_seed(b"a", xxh3_64(b"k"))
        );
        for (resolver, expected) in [
            (Resolver::Siblings, &[excess.as_str(), "k b", "k c"][..]),
            (Resolver::Lww, &["k b", "k c"]),
        ] {
            let buckets = [bucket(0, Kind::Eventual, resolver)];
            let archived = vec![item(0, "k", record(&["a", "b", "c"]))];
            let mut shown = Vec::new();
            for item in decode(&buckets, archived, NOW_MS, 2 * SIBLING_BYTES + 2).unwrap() {
                let line = |value: &Value| {
                    format!("{} {}", item.key.escape_ascii(), value.bytes.escape_ascii())
                };
                shown.extend(item.values.iter().map(line));
            }
            assert_eq!(shown, expected);
        }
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
            let error = decode(&buckets, vec![wrong], NOW_MS, 1 << 20)
                .err()
                .unwrap();
            assert_eq!(error.kind(), ErrorKind::Corruption, "{error}");
        }
    }
}
