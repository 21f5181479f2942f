//! Runs commands on keys, and those on all keys of the bucket.

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use ringkeep::{Error, ErrorKind, Result, ScanOptions};
use ringkeep_base::env::BoxFuture;
use ringkeep_base::quota::Expected;
use ringkeep_commands::Calls;
use ringkeep_commands::check_value;
use ringkeep_commands::{COLOCATED_KEYS_MAX, Call, Command, ValueError};
use ringkeep_ring::hash::tag;
use tokio_util::sync::CancellationToken;

use super::command::{Running, call_of};
use super::keyspace::Keyspace;
use super::reply::Reply;
use super::request::Request;
use super::request::argument;
use super::scan::Walk;
use super::session::Session;

/// The most keys of a command that are handed to the bucket at once. It bounds the memory of their calls.
const CHUNK_KEYS: usize = 1_024;
/// Number of concurrent writes of an `MSET` that do not travel together.
const WRITE_CONCURRENCY: u32 = 64;
/// The same for reads. Each value can have 8 MiB.
const READ_CONCURRENCY: u32 = 8;

/// Selects the shard of a command without a key, or with only the empty one.
pub(super) const ANY_SHARD_KEY: Bytes = Bytes::from_static(b"?");

/// Runs a command on keys outside a transaction and a batch.
pub(super) async fn run_request(
    bucket: &Keyspace,
    command: &ringkeep_redis::Command,
    mut request: Request,
    resp3: bool,
) -> Result<Reply> {
    if command.basic().is_some() {
        return run_call(bucket, Cow::Owned(call_of(command, &mut request, resp3))).await;
    }
    let arguments = request.get(1..).unwrap_or_default();
    let rules = bucket.rules().await?;
    let call = match shard_key(rules.colocated, command.keys.among(arguments)) {
        Ok(key) => command.call(key, arguments, resp3, None),
        Err(refusal) => return Ok(refusal),
    };
    run(bucket, Cow::Owned(call)).await
}

/// Runs a call by itself. Its keys may lie on different nodes.
pub(super) async fn run_call(bucket: &Keyspace, call: Cow<'_, Call>) -> Result<Reply> {
    if call.command == Command::MSet && call.arguments.len() % 2 == 1 {
        return Ok(Reply::wrong_arity("mset"));
    }
    let has_several_keys = call.keys().nth(1).is_some();
    if has_several_keys && call.writes() {
        // One invalid key must not leave the others written.
        let limits = &bucket.settings().limits;
        call.validate(bucket.settings().tuning.key_bytes as usize)?;
        for value in call.values().iter().step_by(2) {
            check_value(value, limits.value_bytes as usize)?;
        }
    }
    if has_several_keys
        && call.arguments.len() <= COLOCATED_KEYS_MAX
        && bucket.rules().await?.colocated
    {
        match run(bucket, Cow::Borrowed(&*call)).await {
            // It is too large for one transaction.
            Err(error) if error.kind() == ErrorKind::InvalidArgument && !error.maybe_applied() => {}
            ended => return ended,
        }
    }
    match call.command {
        Command::MGet => {
            let call = &*call;
            let read = |limited| async move { run_for_each_key(&limited, call).await };
            Box::pin(bucket.reply_in_room(Expected::Gathered(call.arguments.len()), read)).await
        }
        command if command == Command::MSet || has_several_keys => {
            Box::pin(run_for_each_key(bucket, &call)).await
        }
        _ => run(bucket, call).await,
    }
}

/// A key that selects the shard of these keys. In a colocated bucket, any does.
///
/// # Errors
/// The error of Redis Cluster if the keys have different tags, so that they may lie on different nodes.
pub(super) fn shard_key<'a>(
    colocated: bool,
    keys: impl Iterator<Item = &'a Bytes>,
) -> Result<Bytes, Reply> {
    let mut keys = keys.filter(|key| !key.is_empty());
    match keys.next() {
        Some(first) if colocated || keys.all(|key| tag(key) == tag(first)) => Ok(first.clone()),
        Some(_) => Err(Reply::Error(
            "CROSSSLOT Keys in request don't hash to the same slot".to_owned(),
        )),
        None => Ok(ANY_SHARD_KEY),
    }
}

/// `COPY` with options. To another database it takes two steps, because each is a bucket.
pub(super) fn copy<'a>(
    session: &'a mut Session,
    keyspace: &'a Keyspace,
    request: &'a Request,
) -> BoxFuture<'a, Reply> {
    let run = async |bucket: &Keyspace, request: Request| match request
        .first()
        .and_then(|name| ringkeep_redis::find(name))
    {
        Some(command) => run_request(bucket, command, request, false)
            .await
            .unwrap_or_else(Reply::from),
        None => Reply::Null,
    };
    let copy = async move {
        let mut database = session.database;
        let mut replaces = None;
        let mut options = request.iter().skip(3);
        while let Some(option) = options.next() {
            if option.eq_ignore_ascii_case(b"REPLACE") {
                replaces = Some(option.clone());
            } else if option.eq_ignore_ascii_case(b"DB")
                && let Some(number) = options.next()
            {
                database = session.database_of(number)?;
            } else {
                return Err(Reply::error("syntax error"));
            }
        }
        let words = |name: &'static str, keys: [Bytes; 2]| {
            [name.into()]
                .into_iter()
                .chain(keys)
                .chain(replaces)
                .collect()
        };
        let source = argument(request, 1);
        let target = argument(request, 2);
        if database == session.database {
            return Ok(run(keyspace, words("copy", [source, target])).await);
        } else if !session.may_use(database) {
            return Err(Reply::Error(format!(
                "NOPERM this token is not valid for database {database}"
            )));
        }
        let dump = Request::from_iter(["ringkeep.dump".into(), source]);
        let dumped = match run(keyspace, dump).await {
            Reply::Bulk(dumped) => dumped,
            Reply::Null => return Ok(Reply::Integer(0)),
            refusal => return Ok(refusal),
        };
        let restore = words("ringkeep.restore", [target, dumped]);
        Ok(run(&keyspace.database(database), restore).await)
    };
    Box::pin(async move { copy.await.unwrap_or_else(|refusal: Reply| refusal) })
}

/// Runs a command on one shard.
async fn run(bucket: &Keyspace, call: Cow<'_, Call>) -> Result<Reply> {
    bucket.rules().await?;
    Ok(bucket
        .run([call.into_owned()].into())
        .await?
        .pop()
        .unwrap_or(Reply::Null))
}

/// Runs a command on keys that may lie on different nodes, for each by itself. Combines the replies.
async fn run_for_each_key(bucket: &Keyspace, call: &Call) -> Result<Reply> {
    let mut remaining = call.for_each_key();
    bucket.rules().await?;
    let mut values = Vec::new();
    let mut bytes = 0;
    let mut count = 0;
    let mut changed = false;
    // One command can name the largest value a hundred thousand times.
    let deadline = bucket.env().deadline(bucket.settings().timeout());
    loop {
        let mut calls: Vec<_> = remaining.by_ref().take(CHUNK_KEYS).collect();
        if calls.is_empty() {
            break;
        }
        let is_whole_chunk = calls.len() == CHUNK_KEYS;
        let concurrency = match call.command {
            Command::MSet => {
                // If a key occurs twice, the last value wins.
                calls.reverse();
                calls.sort_by(|one, other| one.key().cmp(other.key()));
                calls.dedup_by(|later, first| later.key() == first.key());
                WRITE_CONCURRENCY
            }
            _ if call.writes() || bucket.reply_limit() == Some(u32::MAX) => 1,
            _ => READ_CONCURRENCY,
        };
        let calls = Calls::from(calls);
        // `None` marks a call that has not run yet. `finish` runs it by itself.
        let done = bucket.run_together(&calls).await;
        // Only a count of 0 shows that a write has changed nothing.
        let has_effect = |done: &Result<Reply>| {
            done.as_ref()
                .map_or_else(Error::maybe_applied, |reply| *reply != Reply::Integer(0))
        };
        let done: Vec<_> = done
            .into_iter()
            .map(|done| done.map(|done| done.map(|(reply, _)| reply)))
            .collect();
        let has_singles = done.iter().any(Option::is_none);
        changed |= done.iter().flatten().any(has_effect);
        // The values of an `MGET` have one room together.
        let share = bucket
            .reply_limit()
            .map(|all| bucket.limited(all / concurrency));
        let share = share.as_ref().unwrap_or(bucket);
        let failed = &CancellationToken::new();
        if done.iter().flatten().any(Result::is_err) {
            failed.cancel();
        }
        let finish = |(call, done): (Call, Option<Result<Reply>>)| async move {
            match done {
                Some(done) => done,
                // The client may have given up by now, and written this key through another node.
                None if call.writes() && failed.is_cancelled() => Ok(Reply::Integer(0)),
                None => run(share, Cow::Owned(call))
                    .await
                    .inspect_err(|_| failed.cancel()),
            }
        };
        let mut replies = stream::iter(calls.iter().cloned().zip(done))
            .map(finish)
            .buffered(concurrency as usize);
        let mut failure = None;
        while let Some(reply) = replies.next().await {
            changed |= has_effect(&reply);
            match reply {
                Ok(Reply::Integer(keys)) => count += keys,
                Ok(Reply::ValueError(ValueError::WrongType)) if call.command == Command::MGet => {
                    values.push(Reply::Null);
                }
                Ok(value) if call.command == Command::MGet => {
                    bytes += value_bytes(&value);
                    values.push(value);
                }
                Ok(_) => {}
                // Writes that have begun run to their end, so that the error tells the truth.
                Err(error) if call.command == Command::MSet => failure = failure.or(Some(error)),
                Err(error) => return Err(error.maybe_applied_if(changed && call.writes())),
            }
            if !call.writes() && has_singles && deadline.passed() {
                return Err(Error::new(
                    ErrorKind::Timeout,
                    "the deadline passed: name fewer keys",
                ));
            }
            if bucket
                .reply_limit()
                .is_some_and(|most| bytes > most as usize)
            {
                return Err(ringkeep_commands::replies_too_large());
            }
            if bytes > bucket.reply_bytes_max() {
                return Ok(Reply::error(format!(
                    "the values have more than {} bytes together",
                    bucket.reply_bytes_max()
                )));
            }
        }
        if let Some(error) = failure {
            return Err(error.maybe_applied_if(changed));
        }
        if is_whole_chunk {
            tokio::task::yield_now().await;
        }
    }
    Ok(match call.command {
        Command::MGet => Reply::Array(values),
        Command::MSet => Reply::Ok,
        _ => Reply::Integer(count),
    })
}

fn value_bytes(reply: &Reply) -> usize {
    reply.bytes().map_or(0, Bytes::len)
}

pub(super) fn dbsize(bucket: &Keyspace, _: &Request) -> Running {
    let bucket = bucket.clone();
    Running::work(async move {
        bucket.rules().await?;
        let mut scan = Walk::new(&bucket, ScanOptions::default());
        let mut count = 0;
        while scan.next().await?.is_some() {
            count += 1;
        }
        Ok(Reply::count(count))
    })
}

/// Deletes all keys of a bucket.
pub(super) async fn clear(bucket: &Keyspace) -> Result<()> {
    let has_begun = &AtomicBool::new(false);
    let clear = |bucket: Keyspace| async move {
        // A second run only deletes the rest. `in_room` repeats only a run without effect, so hide the effect from it.
        bucket.clear(ScanOptions::default()).await.map_err(|error| {
            has_begun.fetch_or(error.maybe_applied(), Ordering::Relaxed);
            error.maybe_applied_if(false)
        })
    };
    match bucket.in_room(bucket.pages(), clear).await {
        Ok(_) => Ok(()),
        Err(error) => Err(error.maybe_applied_if(has_begun.load(Ordering::Relaxed))),
    }
}

/// `FLUSHDB` and `FLUSHALL`. They delete all keys one by one. Concurrent writes survive.
pub(super) fn flush<'a>(
    session: &'a mut Session,
    keyspace: &'a Keyspace,
    request: &'a Request,
) -> BoxFuture<'a, Reply> {
    let known = |option: &Bytes| {
        option.eq_ignore_ascii_case(b"ASYNC") || option.eq_ignore_ascii_case(b"SYNC")
    };
    let flush = async move {
        if request.len() > 2 || !request.iter().skip(1).all(known) {
            return Ok(Reply::error("syntax error"));
        }
        keyspace.rules().await?;
        let is_all = request
            .first()
            .is_some_and(|name| name.eq_ignore_ascii_case(b"flushall"));
        for database in
            (0..session.shared.buckets.len()).filter(|index| is_all || *index == session.database)
        {
            let bucket = keyspace.database(database);
            if session.may_use(database) && bucket.fetch_rules().await?.is_some() {
                clear(&bucket).await?;
            }
        }
        Ok::<_, Error>(Reply::Ok)
    };
    Box::pin(async move { flush.await.unwrap_or_else(Reply::from) })
}
