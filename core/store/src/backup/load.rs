//! Writes the keys of an archive to shards that do not serve yet. Loading a key twice does no harm. It also has the
//! requests that a restore shares.

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::source::{Item, decode, no_bucket, record_bytes_max};
use super::{deadline, retry};
use crate::batches::Many;
use crate::context::Context;
use crate::entry::{Entry, Value};
use crate::export::ttl_of;
use crate::many::CONCURRENCY;
use crate::options::expiry;
use crate::options::from_majority;
use crate::{Bucket, Store, TimeLimit, WriteOptions, batches};
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{ErrorKind, Result};
use ringkeep_commands::collections::Pages;
use ringkeep_commands::{Call, Command, Inner, Reply, is_inner_key, pack};
use ringkeep_peers::{BATCH_CALLS_MAX, Caller};
use ringkeep_ring::{BucketSettings, Kind};

/// The transactions that one shard gets at a time. They share the writes of its replicas.
const TRANSACTIONS_MAX: usize = 8;
/// The pages of a deleted collection that one command frees. A power of four.
const FREED_PAGES_MAX: u64 = 64;

/// Writes strong records of an archive with these buckets to the buckets of the same names. It can be repeated.
pub fn load_archived(
    store: &Store,
    buckets: &[BucketSettings],
    items: Vec<ringkeep_archive::Item>,
) -> BoxFuture<'static, Result<()>> {
    let store = store.clone();
    let buckets = buckets.to_vec();
    Box::pin(async move {
        let items = decode(
            &buckets,
            items,
            store.env().unix_ms(),
            record_bytes_max(&store),
        )?;
        for (settings, items) in by_bucket(&buckets, &items)? {
            let bucket = &store.bucket(&settings.name);
            load_strong(&store, bucket, items).await?;
        }
        Ok(())
    })
}

pub(super) fn by_bucket<'a>(
    buckets: &'a [BucketSettings],
    items: &'a [Item],
) -> Result<Vec<(&'a BucketSettings, &'a [Item])>> {
    let mut groups = Vec::new();
    for items in items.chunk_by(|one, next| one.bucket == next.bucket) {
        let settings = items.first().and_then(|item| buckets.get(item.bucket));
        groups.push((settings.ok_or_else(no_bucket)?, items));
    }
    Ok(groups)
}

/// Splits the keys of an eventual bucket into parts that are written at the same time.
pub(super) fn key_lanes<T>(keys: &[T]) -> std::slice::Chunks<'_, T> {
    keys.chunks(keys.len().div_ceil(CONCURRENCY).max(1))
}

/// The same for calls. Most are for the same shard, to which `run_each` sends one transaction after the other.
pub(super) fn call_lanes(calls: &[Call]) -> std::slice::Chunks<'_, Call> {
    calls.chunks(calls.len().div_ceil(TRANSACTIONS_MAX).max(BATCH_CALLS_MAX))
}

async fn load_strong(store: &Store, bucket: &Bucket, items: &[Item]) -> Result<()> {
    let mut calls = Vec::new();
    // A cache counts its size again. That key would lead to another shard, which may be taking a table.
    for item in items.iter().filter(|item| !Inner::Usage.has(&item.key)) {
        for value in &item.values {
            calls.push(Call {
                expiry: expiry(Some(ttl_of(value))),
                ..Command::Restore.call([item.key.clone(), value.bytes.clone()])
            });
        }
    }
    free_old_pages(store, bucket, &calls).await?;
    let mut lanes = Vec::new();
    for lane in call_lanes(&calls) {
        lanes.push(retry(store, || run_each(store, bucket, lane)));
    }
    try_join_all(lanes).await.map(drop)
}

/// Frees the pages that large collections have left in this cluster since they were deleted. They would mix with the
/// pages of the archive, which have the same keys. The leader keeps the pages of a collection that exists.
async fn free_old_pages(store: &Store, bucket: &Bucket, calls: &[Call]) -> Result<()> {
    let mut anchors = Vec::new();
    for call in calls {
        if !is_inner_key(call.key())
            && let Some(pages) = Pages::of(call.argument(1))
        {
            anchors.push(pages.anchor(0)?);
        }
    }
    let mut pages_max = FREED_PAGES_MAX;
    while !anchors.is_empty() {
        let mut collects = Vec::new();
        for anchor in &anchors {
            collects.push(Command::Collect.call([anchor.clone(), pack([pages_max])]));
        }
        match retry(store, || run_each(store, bucket, &collects)).await {
            Ok(replies) => {
                let mut replies = replies.into_iter();
                // The reply 1 means that the anchor may have more pages.
                anchors.retain(|_| matches!(replies.next(), Some(Reply::Integer(1))));
            }
            // The pages are too large for one transaction.
            Err(error) if error.kind() == ErrorKind::InvalidArgument && pages_max > 1 => {
                pages_max /= 4;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Runs commands, and returns their replies. After an error, any of them may have been applied.
pub(super) async fn run_each(store: &Store, bucket: &Bucket, calls: &[Call]) -> Result<Vec<Reply>> {
    let resolved = bucket.resolve_or_wait(deadline(store)).await?;
    let many = Many {
        limit: TimeLimit(None),
        caller: Caller::Thread,
        stale: false,
    };
    let results = batches::run_each(bucket, &resolved, &calls.into(), many).await;
    results
        .into_iter()
        .map(|result| result.map(|(reply, _)| reply))
        .collect()
}

pub(super) async fn read(bucket: &Bucket, key: &Bytes) -> Result<Entry> {
    let options = from_majority(Kind::Eventual);
    bucket.read(key.clone()).options(options).await
}

/// Values that are put with the same context become siblings, and replace those of the context.
pub(super) async fn put(
    bucket: &Bucket,
    key: &Bytes,
    value: &Value,
    context: Option<&Context>,
) -> Result<()> {
    let options = WriteOptions {
        ttl: Some(ttl_of(value)),
        ..to_majority(context)
    };
    let put = bucket.put(key.clone(), value.bytes.clone());
    put.options(options).await.map(drop)
}

/// The options that write to a majority of the owners in an eventual bucket.
pub(super) fn to_majority(context: Option<&Context>) -> WriteOptions {
    let level = from_majority(Kind::Eventual);
    WriteOptions {
        context: context.cloned(),
        consistency: level.consistency,
        sloppy: level.sloppy,
        ..WriteOptions::default()
    }
}
