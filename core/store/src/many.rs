//! Runs an operation on several keys at once. Each key has its own result, and the timeout covers them all.

use std::future::{IntoFuture, ready};
use std::time::Duration;

use super::strong::read_now;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use ringkeep_commands::Calls;

use super::batches::{Many, run_each};
use super::bucket::{Bucket, Resolved, caller};
use super::entry::Receipt;
use super::options::{ReadOptions, TimeLimit, WriteOptions, expiry};
use super::strong;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::Result;
use ringkeep_commands::{Call, FoundValue};
use ringkeep_ring::Kind;

/// Maximum concurrent items of a batch: enough to fill a connection, few enough to poll together cheaply.
pub(crate) const CONCURRENCY: usize = 64;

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
    stream::iter(items.into_iter().map(start))
        .buffered(CONCURRENCY)
        .collect()
        .await
}

/// Reads keys of a strong bucket together. `None` if the bucket is not known to be strong, or the options are invalid.
pub(super) async fn read(
    bucket: &Bucket,
    keys: &[Bytes],
    options: &ReadOptions,
) -> Option<(Resolved, Vec<Result<Option<FoundValue>>>)> {
    let resolved = bucket
        .resolve()
        .ok()
        .filter(|resolved| resolved.kind == Kind::Strong)?;
    let limit = bucket.time_limit(options.timeout).ok()?;
    let stale = strong::check_read(options).ok()?;
    let mut many = Many {
        limit,
        caller: caller(options.event_loop),
        stale,
    };
    if !resolved.settings()?.local_reads && resolved.n > 1 && resolved.topology.members.len() > 1 {
        // No value is at hand.
        let calls: Calls = keys.iter().cloned().map(Call::get).collect();
        let replies = run_each(bucket, &resolved, &calls, many).await;
        let results = replies
            .into_iter()
            .map(|replied| strong::found(replied?.0))
            .collect();
        return Some((resolved, results));
    }
    let mut local = Vec::with_capacity(keys.len());
    for keys in keys.chunks(4 * CONCURRENCY) {
        if !local.is_empty() {
            // Other tasks get a turn. An event loop's thread is left for another one.
            tokio::task::yield_now().await;
            many.caller = caller(false);
        }
        local.extend(
            keys.iter()
                .map(|key| read_now(bucket, &resolved, key, many.caller)),
        );
    }
    let others = keys.iter().zip(&local).filter(|(_, found)| found.is_none());
    let calls: Calls = others.map(|(key, _)| Call::get(key.clone())).collect();
    let mut others = run_each(bucket, &resolved, &calls, many).await.into_iter();
    let mut next = || Some(others.next()?.and_then(|(reply, _)| strong::found(reply)));
    let results = local
        .into_iter()
        .filter_map(|found| found.map(Ok).or_else(&mut next))
        .collect();
    Some((resolved, results))
}

/// Stores values. In a strong bucket, they share requests, messages and disk writes.
pub(super) async fn put(
    bucket: &Bucket,
    items: Vec<(Bytes, Bytes)>,
    options: WriteOptions,
) -> Vec<Result<Receipt>> {
    // Each condition can fail alone, and a repeated request has one key.
    let shares = options.condition.is_none() && options.retry.is_none() && items.len() > 1;
    let is_strong = |resolved: &Resolved| {
        resolved.kind == Kind::Strong && strong::check_write(&options, Kind::Strong).is_ok()
    };
    let (Some(resolved), Ok(limit)) = (
        bucket.resolve().ok().filter(|one| shares && is_strong(one)),
        bucket.time_limit(options.timeout),
    ) else {
        let put = |(key, value): (Bytes, Bytes), timeout| {
            bucket
                .put(key, value)
                .options(WriteOptions {
                    timeout,
                    ..options.clone()
                })
                .into_future()
        };
        return each(bucket, "put", options.timeout, items, put).await;
    };
    let calls: Calls = items
        .into_iter()
        .map(|(key, value)| {
            resolved.sparing_collections(Call::put(key, value, expiry(options.ttl)))
        })
        .collect();
    let results = run_each(
        bucket,
        &resolved,
        &calls,
        Many {
            limit,
            caller: caller(options.event_loop),
            stale: false,
        },
    )
    .await;
    let receipt = |(result, call): (Result<_>, &Call)| match result {
        Ok((_, version)) => Ok(strong::receipt(&resolved, call.key(), version)),
        Err(error) => Err(error.during("put")),
    };
    results.into_iter().zip(calls.iter()).map(receipt).collect()
}
