//! Runs an operation on several keys at once. Each key has its own result, and the timeout covers them all.

use std::collections::BTreeMap;
use std::future::{IntoFuture, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};

use super::bucket::{Bucket, caller};
use super::entry::Receipt;
use super::options::{TimeLimit, WriteOptions, expiry};
use super::strong;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{ErrorKind, Result};
use ringkeep_base::ids::BucketId;
use ringkeep_peers::TransactRequest;
use ringkeep_ring::{Kind, Topology};
use ringkeep_wire::strong::Step;

/// Maximum concurrent items of a batch: enough to fill a connection, few enough to poll together cheaply.
pub const CONCURRENCY: usize = 64;
/// Most items of a shard that share a request, and most of their bytes. A larger item has its own request.
const GROUP_ITEMS: usize = 256;
const GROUP_BYTES: usize = 256 << 10;

/// Runs `start` for each item and returns the results in the same order. `start` also gets the item's timeout.
/// Items that have not started when the time limit passes fail with `Timeout`.
pub(super) async fn each<I, T: Send + 'static>(
    bucket: &Bucket,
    operation: &'static str,
    timeout: Option<Duration>,
    items: Vec<I>,
    start: impl Fn(I, Option<Duration>) -> BoxFuture<'static, Result<T>>,
) -> Vec<Result<T>> {
    let limit = bucket.time_limit(timeout);
    let start = |item: I| -> BoxFuture<'static, Result<T>> {
        match limit.clone().and_then(TimeLimit::left) {
            Ok(timeout) => start(item, timeout),
            Err(error) => Box::pin(ready(Err(error.during(operation)))),
        }
    };
    stream::iter(items.into_iter().map(start)).buffered(CONCURRENCY).collect().await
}

/// Groups independent steps into transactions of a moderate size, each within one partition.
pub fn group_steps(
    topology: &Topology,
    bucket: BucketId,
    steps: impl Iterator<Item = Step>,
) -> Vec<Vec<Step>> {
    let mut partitions = BTreeMap::<_, Vec<(Vec<Step>, usize)>>::new();
    for step in steps {
        let groups = partitions.entry(topology.partition_of(bucket, step.key())).or_default();
        let size = step.key().len() + step.value().len();
        match groups.last_mut() {
            Some((steps, bytes)) if steps.len() < GROUP_ITEMS && *bytes + size <= GROUP_BYTES => {
                steps.push(step);
                *bytes += size;
            }
            _ => groups.push((vec![step], size)),
        }
    }
    partitions.into_values().flatten().map(|(steps, _)| steps).collect()
}

/// A value to store, and its place among the results.
struct Item {
    index: usize,
    key: Bytes,
    value: Bytes,
}

/// Stores values. In a strong bucket, the items of a shard share requests, messages and disk writes.
pub(super) async fn put(
    bucket: &Bucket,
    items: Vec<(Bytes, Bytes)>,
    mut options: WriteOptions,
) -> Vec<Result<Receipt>> {
    // Each condition can fail alone, and a repeated request has one key.
    let shares = options.condition.is_none() && options.retry.is_none() && items.len() > 1;
    let strong = bucket.resolve().ok().filter(|resolved| shares && resolved.kind == Kind::Strong);
    let (Some(resolved), Some(topology), Ok(limit)) =
        (strong, bucket.store.backend.topology(), bucket.time_limit(options.timeout))
    else {
        let put = |(key, value): (Bytes, Bytes), timeout| {
            bucket.put(key, value).options(WriteOptions { timeout, ..options.clone() }).into_future()
        };
        return each(bucket, "put", options.timeout, items, put).await;
    };
    if options.event_loop && items.len() > CONCURRENCY {
        // Leave the event loop's thread, even if everything is in memory. Another thread continues.
        tokio::task::yield_now().await;
        options.event_loop = false;
    }
    let (count, mut shards) = (items.len(), BTreeMap::<_, Vec<Item>>::new());
    for (index, (key, value)) in items.into_iter().enumerate() {
        let partition = topology.partition_of(resolved.id, &key);
        shards.entry(partition).or_default().push(Item { index, key, value });
    }
    let store = |items| put_shard(bucket, items, &options, limit);
    let mut storing = stream::iter(shards.into_values().map(store)).buffer_unordered(CONCURRENCY);
    let mut results = Vec::with_capacity(count);
    while let Some(stored) = storing.next().await {
        results.extend(stored);
    }
    results.sort_unstable_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Stores the items of one shard in their order.
async fn put_shard(
    bucket: &Bucket,
    items: Vec<Item>,
    options: &WriteOptions,
    limit: TimeLimit,
) -> Vec<(usize, Result<Receipt>)> {
    let (mut results, mut rest) = (Vec::with_capacity(items.len()), items.as_slice());
    // The number of items that are stored one by one, because together they were refused.
    let mut alone = 0;
    while !rest.is_empty() {
        let mut bytes = 0;
        let fits = |item: &&Item| {
            bytes += item.key.len() + item.value.len();
            bytes <= GROUP_BYTES
        };
        let most = if alone > 0 { 1 } else { GROUP_ITEMS };
        let length = rest.iter().take(most).take_while(fits).count().max(1);
        let (group, later) = rest.split_at(length);
        match put_group(bucket, group, options, limit).await {
            Ok(receipts) => {
                results.extend(group.iter().zip(receipts).map(|(item, receipt)| (item.index, Ok(receipt))));
            }
            // Nothing was stored. One invalid item must not stop the others.
            Err(error) if error.kind() == ErrorKind::InvalidArgument && length > 1 => {
                alone = length;
                continue;
            }
            Err(error) => {
                // A put of one item could not repeat this request.
                let error = error.with_request(None).during("put");
                results.extend(group.iter().map(|item| (item.index, Err(error.clone()))));
            }
        }
        alone = alone.saturating_sub(1);
        rest = later;
    }
    results
}

/// Stores items of one shard in one transaction.
async fn put_group(
    bucket: &Bucket,
    items: &[Item],
    options: &WriteOptions,
    limit: TimeLimit,
) -> Result<Vec<Receipt>> {
    let deadline = bucket.deadline(limit.left()?)?;
    let resolved = bucket.resolve_or_wait(deadline).await?;
    strong::check_write(options, resolved.kind)?;
    let put = |Item { key, value, .. }: &Item| Step::Put {
        key: key.clone(),
        expires: expiry(options.ttl),
        value: value.clone(),
    };
    let steps = items.iter().map(put).collect();
    let new = TransactRequest::new(resolved.id, steps, deadline, bucket.env().trace());
    let request = TransactRequest { caller: caller(options.event_loop), ..new };
    let (version, _) = strong::transact(bucket, &resolved, request).await?;
    let owners = items.first().map_or(1, |first| strong::owners(bucket, &resolved, &first.key));
    let receipt = |item: &Item| strong::receipt(&resolved, item.key.clone(), owners, version);
    Ok(items.iter().map(receipt).collect())
}
