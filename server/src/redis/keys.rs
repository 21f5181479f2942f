//! Runs commands on keys, and those on all keys of the bucket.

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use ringkeep::{Error, Kind, Result, ScanOptions};
use ringkeep_commands::{Call, Command};

use super::command::Running;
use super::eventual;
use super::keyspace::Keyspace;
use super::reply::Reply;
use super::request::Request;

/// The most keys of a command that are sent together.
const CHUNK_KEYS: usize = 1_024;
/// Number of concurrent writes of an `MSET` that do not travel together.
const WRITE_CONCURRENCY: usize = 64;
/// The same for reads. Each value can have 8 MiB.
const READ_CONCURRENCY: usize = 8;

/// Starts a command outside a transaction.
pub(super) fn start(bucket: &Keyspace, call: Call) -> Running {
    let bucket = bucket.clone();
    Running::work(async move {
        match call.command {
            Command::MSet if call.arguments.len() % 2 == 1 => Ok(Reply::wrong_arity("mset")),
            Command::MGet => Box::pin(bucket.read_together(|| run_for_each_key(&bucket, &call))).await,
            command if command == Command::MSet || call.keys().nth(1).is_some() => {
                Box::pin(run_for_each_key(&bucket, &call)).await
            }
            _ => run(&bucket, call).await,
        }
    })
}

/// Runs a command on one key.
async fn run(bucket: &Keyspace, call: Call) -> Result<Reply> {
    match bucket.rules().await? {
        (Kind::Strong, _) => Ok(bucket.run([call].into()).await?.pop().unwrap_or(Reply::Null)),
        (Kind::Eventual, ttl_ms) => Box::pin(eventual::run(bucket, &call, ttl_ms)).await,
    }
}

/// Runs a command on keys that may lie on different nodes, for each by itself. Combines the replies.
async fn run_for_each_key(bucket: &Keyspace, call: &Call) -> Result<Reply> {
    let (mut all, is_strong) = (call.for_each_key(), bucket.rules().await?.0 == Kind::Strong);
    let (mut values, mut bytes, mut count, mut changed) = (Vec::new(), 0, 0, false);
    loop {
        let mut calls: Vec<_> = all.by_ref().take(CHUNK_KEYS).collect();
        let concurrency = match call.command {
            _ if calls.is_empty() => break,
            Command::MSet => {
                // If a key occurs twice, the last value wins.
                calls.reverse();
                calls.sort_by(|one, other| one.key().cmp(other.key()));
                calls.dedup_by(|later, first| later.key() == first.key());
                WRITE_CONCURRENCY
            }
            _ if call.writes() => 1,
            _ => READ_CONCURRENCY,
        };
        let done = if is_strong { bucket.run_together(&calls).await } else { vec![None; calls.len()] };
        let has_effect = |done: &Result<Reply>| {
            done.as_ref().map_or_else(Error::maybe_applied, |reply| *reply != Reply::Integer(0))
        };
        let done: Vec<_> =
            done.into_iter().map(|done| done.map(|done| done.map(|(reply, _)| reply))).collect();
        changed |= done.iter().flatten().any(has_effect);
        let finish = |(call, done): (Call, Option<Result<Reply>>)| async move {
            match done {
                Some(done) => done,
                None => run(bucket, call).await,
            }
        };
        let (mut replies, mut failure) =
            (stream::iter(calls.into_iter().zip(done)).map(finish).buffered(concurrency), None);
        while let Some(reply) = replies.next().await {
            changed |= has_effect(&reply);
            match reply {
                Ok(Reply::Integer(one)) => count += one,
                Ok(value) if call.command == Command::MGet => {
                    bytes += value.bytes().map_or(0, Bytes::len);
                    values.push(value);
                }
                Ok(_) => {}
                // Writes that have begun run to their end, so that the error tells the truth.
                Err(error) if call.command == Command::MSet => failure = failure.or(Some(error)),
                Err(error) => return Err(error.maybe_applied_if(changed && call.writes())),
            }
            if bytes > bucket.reply_bytes_max() {
                return Ok(Reply::error(format!(
                    "the values have more than {} bytes together",
                    bucket.reply_bytes_max()
                )));
            }
        }
        failure.map_or(Ok(()), |error| Err(error.maybe_applied_if(changed)))?;
    }
    Ok(match call.command {
        Command::MGet => Reply::Array(values),
        Command::MSet => Reply::Ok,
        _ => Reply::Integer(count),
    })
}

pub(super) fn dbsize(bucket: &Keyspace, _: &Request) -> Running {
    let count = bucket.count(ScanOptions::default());
    Running::work(async move { Ok(Reply::count(count.await?)) })
}

/// Deletes all keys one by one. Concurrent writes survive.
pub(super) fn flush(bucket: &Keyspace, request: &Request) -> Running {
    let known =
        |option: &Bytes| option.eq_ignore_ascii_case(b"ASYNC") || option.eq_ignore_ascii_case(b"SYNC");
    if request.len() > 2 || !request.iter().skip(1).all(known) {
        return Running::ended(Reply::error("syntax error"));
    }
    let cleared = bucket.clear(ScanOptions::default());
    Running::work(async move {
        cleared.await?;
        Ok(Reply::Ok)
    })
}
