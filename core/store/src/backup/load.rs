//! Writes the keys of a backup file or an archive to their buckets. Loading a key twice does no harm.

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::merge::Merge;
use super::{deadline, majority, retry};
use crate::batches::Many;
use crate::context::Context;
use crate::entry::{Entry, Value};
use crate::many::CONCURRENCY;
use crate::options::expiry;
use crate::{Bucket, Store, TimeLimit, Ttl, WriteOptions};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_commands::collections::Pages;
use ringkeep_commands::{Call, Command, Reply, is_inner_key, pack};
use ringkeep_peers::{BATCH_CALLS_MAX, Caller};
use ringkeep_ring::{BucketSettings, Kind, Resolver};

/// The transactions that one shard gets at a time. They share the writes of its replicas.
const TRANSACTIONS_MAX: usize = 8;
/// The pages of a deleted collection that one command frees. A power of four.
const FREED_PAGES_MAX: u64 = 64;

/// A key with its values, and the index of its bucket among those of the backup.
pub(super) struct Item {
    pub(super) bucket: usize,
    pub(super) key: Bytes,
    pub(super) values: Vec<Value>,
}

/// Writes keys to the buckets with the names of these.
pub(super) async fn load(
    store: &Store,
    buckets: &[BucketSettings],
    items: &[Item],
    mut merge: Option<&mut Merge>,
) -> Result<()> {
    let groups: Vec<_> = items
        .chunk_by(|one, next| one.bucket == next.bucket)
        .collect();
    for items in groups {
        let settings = items.first().and_then(|item| buckets.get(item.bucket));
        let settings = settings.ok_or_else(no_bucket)?;
        let bucket = &store.bucket(&settings.name);
        match settings.kind {
            Kind::Strong => load_strong(store, bucket, items, merge.as_deref_mut()).await?,
            Kind::Eventual => {
                load_eventual(store, bucket, settings.resolver, items, merge.is_some()).await?;
            }
        }
    }
    Ok(())
}

pub(super) fn no_bucket() -> Error {
    Error::corrupt("the backup has a key that belongs to none of its buckets")
}

async fn load_eventual(
    store: &Store,
    bucket: &Bucket,
    resolver: Resolver,
    items: &[Item],
    merges: bool,
) -> Result<()> {
    let mut lanes = Vec::new();
    for lane in items.chunks(items.len().div_ceil(CONCURRENCY).max(1)) {
        lanes.push(async move {
            for item in lane {
                retry(store, || put(bucket, resolver, item, merges)).await?;
            }
            Ok(())
        });
    }
    try_join_all(lanes).await.map(drop)
}

async fn load_strong(
    store: &Store,
    bucket: &Bucket,
    items: &[Item],
    merge: Option<&mut Merge>,
) -> Result<()> {
    let command = if merge.is_some() {
        Command::Merge
    } else {
        Command::Restore
    };
    let mut calls = Vec::new();
    for item in items {
        for value in &item.values {
            calls.push(Call {
                expiry: expiry(Some(ttl_of(value))),
                ..command.call([item.key.clone(), value.bytes.clone()])
            });
        }
    }
    free_old_pages(store, bucket, &calls).await?;
    if let Some(merge) = merge {
        return merge.load(store, bucket, calls).await;
    }
    // Most keys are of the same shard, for which `run_all` sends one transaction after the other.
    let lane_len = calls.len().div_ceil(TRANSACTIONS_MAX).max(BATCH_CALLS_MAX);
    let mut lanes = Vec::new();
    for lane in calls.chunks(lane_len) {
        lanes.push(run_all(store, bucket, lane));
    }
    try_join_all(lanes).await.map(drop)
}

/// Frees the pages that large collections have left in this cluster since they were deleted. They would mix with the
/// pages of the backup, which have the same keys. The leader keeps the pages of a collection that exists.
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
        match run_all(store, bucket, &collects).await {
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

/// Runs commands that can be repeated, and returns their replies.
pub(super) async fn run_all(store: &Store, bucket: &Bucket, calls: &[Call]) -> Result<Vec<Reply>> {
    let resolved = &retry(store, || bucket.resolve_or_wait(deadline(store))).await?;
    let many = Many {
        limit: TimeLimit(None),
        caller: Caller::Thread,
        stale: false,
    };
    let run = async || {
        let results = bucket.run_each(resolved, calls, many).await;
        results
            .into_iter()
            .map(|result| result.map(|(reply, _)| reply))
            .collect()
    };
    retry(store, run).await
}

/// Writes the values of a key to an eventual bucket.
async fn put(bucket: &Bucket, resolver: Resolver, item: &Item, merges: bool) -> Result<()> {
    let Item { key, values, .. } = item;
    match resolver {
        Resolver::Siblings => add_siblings(bucket, key, values, merges).await,
        Resolver::Lww if merges => merge_last_write(bucket, key, values).await,
        Resolver::Lww if values.len() == 1 => put_each(bucket, key, values, None).await,
        Resolver::Lww => {
            let earlier_attempt = read(bucket, key).await?;
            put_each(bucket, key, values, Some(earlier_attempt.context())).await
        }
    }
}

async fn read(bucket: &Bucket, key: &Bytes) -> Result<Entry> {
    let options = majority(Kind::Eventual);
    bucket.read(key.clone()).options(options).await
}

/// Writes values in their order. With a context, they become siblings, and replace those of the context.
async fn put_each(
    bucket: &Bucket,
    key: &Bytes,
    values: &[Value],
    context: Option<&Context>,
) -> Result<()> {
    let level = majority(Kind::Eventual);
    for value in values {
        let options = WriteOptions {
            ttl: Some(ttl_of(value)),
            context: context.cloned(),
            consistency: level.consistency,
            sloppy: level.sloppy,
            ..WriteOptions::default()
        };
        let put = bucket.put(key.clone(), value.bytes.clone());
        put.options(options).await?;
    }
    Ok(())
}

fn is_among(value: &Value, values: &[Value]) -> bool {
    values.iter().any(|other| other.bytes == value.bytes)
}

/// Writes values to a bucket with `siblings`. It skips those that an earlier attempt has written.
async fn add_siblings(bucket: &Bucket, key: &Bytes, values: &[Value], merges: bool) -> Result<()> {
    let held = read(bucket, key).await?.siblings;
    // A sibling that the backup lacks comes from the application. A merge leaves such a key alone.
    if merges && held.iter().any(|held| !is_among(held, values)) {
        return Ok(());
    }
    let mut missing = values.to_vec();
    missing.retain(|value| !is_among(value, &held));
    put_each(bucket, key, &missing, None).await
}

/// Writes values to a bucket with `lww`, unless the key has one. An eventual bucket has no conditions. But a write of the
/// application in between stays as a sibling, and is then written again so that it wins.
async fn merge_last_write(bucket: &Bucket, key: &Bytes, values: &[Value]) -> Result<()> {
    let mut entry = read(bucket, key).await?;
    let is_half_written = entry.siblings.len() < values.len()
        && entry
            .siblings
            .iter()
            .zip(values)
            .all(|(held, value)| held.bytes == value.bytes);
    if entry.value()?.is_some() && !is_half_written {
        return Ok(());
    }
    let mut written = values.to_vec();
    loop {
        put_each(bucket, key, &written, Some(entry.context())).await?;
        entry = read(bucket, key).await?;
        let is_shown = entry
            .value()?
            .is_some_and(|shown| is_among(shown, &written));
        let hidden = entry
            .siblings
            .iter()
            .rfind(|sibling| !is_among(sibling, &written));
        match hidden {
            Some(hidden) if is_shown => written = vec![hidden.clone()],
            _ => return Ok(()),
        }
    }
}

fn ttl_of(value: &Value) -> Ttl {
    value.expires.map_or(Ttl::Never, Ttl::At)
}
