//! An archive as the source of a restore.

use super::load::{Item, load, no_bucket};
use crate::Store;
use crate::entry::Value;
use ringkeep_archive::Content;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Error, Result};
use ringkeep_causality::{Record, Sibling};
use ringkeep_ring::{BucketSettings, Kind, Resolver};

impl Store {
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

/// Converts keys of an archive. It omits those of eventual buckets that have no value at `now_ms`.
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
                visible_values(&record, settings.resolver, now_ms)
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
    Ok(items)
}

/// The values that a read would show.
fn visible_values(record: &Record, resolver: Resolver, now_ms: u64) -> Vec<Value> {
    let value = |sibling: &Sibling| {
        Some(Value {
            bytes: sibling.value(now_ms)?.clone(),
            expires: sibling.expires,
        })
    };
    match resolver {
        Resolver::Lww => record.winner().and_then(value).into_iter().collect(),
        Resolver::Siblings => record.siblings.iter().filter_map(value).collect(),
    }
}
