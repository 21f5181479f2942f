//! Commands on strings and their expiry that the store carries out in one operation.

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use ringkeep::{Bucket, Error, ErrorKind, Kind, Result};
use ringkeep_wire::Expiry;
use ringkeep_wire::strong::{Expected, Outcome, Step};

use super::atomic;
use super::command::{Running, wrong_number};
use super::edits::increment;
use super::expiry::{parse_expire, parse_getex, parse_setex, parse_ttl};
use super::keyspace::Keyspace;
use super::reply::Reply;
use super::request::Request;

/// Number of concurrent writes of an `MSET`.
const CONCURRENCY: usize = 64;
/// Number of concurrent reads of an `MGET`. Each value can have 8 MiB.
const READ_CONCURRENCY: usize = 8;

/// Error message for an invalid number.
pub(super) const NO_INTEGER: &str = "value is not an integer or out of range";

/// Returns an argument. The command table guarantees that it exists.
pub(super) fn argument(request: &Request, index: usize) -> Bytes {
    request.get(index).cloned().unwrap_or_default()
}

pub(super) fn get(bucket: &Keyspace, request: &Request) -> Running {
    Running::Value(bucket.get(argument(request, 1)).into_future())
}

pub(super) fn mget(bucket: &Keyspace, request: &Request) -> Running {
    let (bucket, request) = (bucket.clone(), request.clone());
    Running::work(async move { bucket.read_together(|| get_all(&bucket, &request)).await })
}

async fn get_all(bucket: &Keyspace, request: &Request) -> Result<Reply> {
    let (mut replies, mut bytes, most) = (Vec::with_capacity(request.len()), 0, bucket.reply_bytes_max());
    let get = |index: usize| bucket.get(argument(request, index)).into_future();
    let mut values = stream::iter((1..request.len()).map(get)).buffered(READ_CONCURRENCY);
    while let Some(value) = values.next().await {
        let value = value?;
        bytes += value.as_ref().map_or(0, Bytes::len);
        if bytes > most {
            return Ok(Reply::error(format!("the values have more than {most} bytes together")));
        }
        replies.push(Reply::value(value));
    }
    Ok(Reply::Array(replies))
}

pub(super) fn mset(bucket: &Keyspace, request: &Request) -> Running {
    if request.len().is_multiple_of(2) {
        return Running::ended(wrong_number("mset"));
    }
    let (bucket, request) = (bucket.clone(), request.clone());
    Running::work(async move {
        let mut changed = false;
        for pairs in request.get(1..).unwrap_or_default().chunks(2 * CONCURRENCY) {
            let pairs = pairs.chunks_exact(2).filter_map(|pair| match pair {
                [key, value] => Some((key.clone(), value.clone())),
                _ => None,
            });
            let results = latest(pairs.collect(), &bucket).await;
            changed |= results.iter().any(|stored| stored.as_ref().err().is_none_or(Error::maybe_applied));
            for stored in results {
                stored.map_err(|error| error.maybe_applied_if(changed))?;
            }
        }
        Ok(Reply::Ok)
    })
}

/// Stores pairs. If a key occurs twice, the last value wins.
async fn latest(mut pairs: Vec<(Bytes, Bytes)>, bucket: &Bucket) -> Vec<Result<ringkeep::Receipt>> {
    pairs.reverse();
    pairs.sort_by(|one, other| one.0.cmp(&other.0));
    pairs.dedup_by(|later, first| later.0 == first.0);
    bucket.put_many(pairs).await
}

/// `SETEX` and `PSETEX`.
pub(super) fn setex(bucket: &Keyspace, request: &Request) -> Running {
    match parse_setex(request, bucket.unix_ms()) {
        Ok(Expiry::AfterMs(ttl_ms)) => put_with(bucket, argument(request, 1), argument(request, 3), ttl_ms),
        Ok(_) => atomic::run(bucket, request),
        Err(reply) => Running::ended(reply),
    }
}

fn put_with(bucket: &Keyspace, key: Bytes, value: Bytes, ttl_ms: u64) -> Running {
    Running::Stored(bucket.put(key, value).ttl(Duration::from_millis(ttl_ms)).into_future())
}

/// Options of `SET`.
#[derive(Clone, Copy)]
pub(super) struct SetOptions {
    /// `EX`, `PX`, `EXAT`, `PXAT` or `KEEPTTL`. A time to live of zero: the time has passed.
    pub(super) expires: Expiry,
    /// `GET`.
    pub(super) get: bool,
    /// `NX` or `XX`.
    pub(super) expected: Option<Expected>,
}

impl SetOptions {
    /// Parses the options.
    ///
    /// # Errors
    /// The error reply for invalid or conflicting options.
    pub(super) fn parse(options: &[Bytes], now: u64) -> Result<Self, Reply> {
        let mut found = Self { expires: Expiry::Bucket, get: false, expected: None };
        let mut rest = options.iter();
        while let Some(option) = rest.next() {
            let unset = found.expires == Expiry::Bucket;
            match option.to_ascii_uppercase().as_slice() {
                b"GET" => found.get = true,
                b"KEEPTTL" if unset || found.expires == Expiry::Keep => found.expires = Expiry::Keep,
                b"NX" if found.expected != Some(Expected::Present) => found.expected = Some(Expected::Absent),
                b"XX" if found.expected != Some(Expected::Absent) => found.expected = Some(Expected::Present),
                unit @ (b"EX" | b"PX" | b"EXAT" | b"PXAT") if unset => {
                    found.expires = parse_ttl(unit, rest.next(), now, "set")?;
                }
                _ => return Err(Reply::error("syntax error")),
            }
        }
        Ok(found)
    }

    /// Whether the result depends on the current value.
    pub(super) fn needs_value(&self) -> bool {
        self.expires == Expiry::Keep || self.get || self.expected.is_some()
    }
}

pub(super) fn set(bucket: &Keyspace, request: &Request) -> Running {
    let Some(options) = request.get(3..).filter(|options| !options.is_empty()) else {
        return Running::Stored(bucket.put(argument(request, 1), argument(request, 2)).into_future());
    };
    match SetOptions::parse(options, bucket.unix_ms()) {
        Ok(SetOptions { expires: Expiry::AfterMs(ttl_ms @ 1..), get: false, expected: None }) => {
            put_with(bucket, argument(request, 1), argument(request, 2), ttl_ms)
        }
        Ok(options) => {
            let (bucket, request) = (bucket.clone(), request.clone());
            Running::work(async move { set_with(&bucket, request, options).await })
        }
        Err(reply) => Running::ended(reply),
    }
}

/// `SET` with options that need the current value.
async fn set_with(bucket: &Keyspace, request: Request, options: SetOptions) -> Result<Reply> {
    let strong = bucket.bucket_settings().await?.kind == Kind::Strong;
    if !strong && options.expected.is_some() {
        return Err(bucket.needs_strong("SET with NX or XX"));
    }
    if !strong {
        return atomic::run_one(bucket, request).await;
    }
    let (key, value) = (argument(&request, 1), argument(&request, 2));
    let get = options.get.then(|| Step::Get { key: key.clone() });
    let check = options.expected.map(|expected| Step::Check { key: key.clone(), expected });
    let write = match options.expires {
        // The value would never be visible.
        Expiry::AfterMs(0) => Step::Delete { key },
        expires => Step::Put { key, expires, value },
    };
    let outcome = bucket.transact(get.into_iter().chain(check).chain([write]).collect()).await?;
    Ok(match outcome {
        outcome if options.get => Reply::value(value_before(outcome)),
        Outcome::Refused { .. } => Reply::Null,
        _ => Reply::Ok,
    })
}

/// The value that a command found. Its first step returns it.
fn value_before(outcome: Outcome) -> Option<Bytes> {
    let found = match outcome {
        Outcome::Done { results, .. } => results.into_iter().next().flatten(),
        Outcome::Refused { found, .. } => found,
        Outcome::Forgotten { .. } | Outcome::Unknown => None,
    };
    found.map(|found| found.value)
}

pub(super) fn getset(bucket: &Keyspace, request: &Request) -> Running {
    let get = std::iter::once(Bytes::from_static(b"GET"));
    set(bucket, &request.iter().cloned().chain(get).collect())
}

pub(super) fn getdel(bucket: &Keyspace, request: &Request) -> Running {
    expire_after(bucket, request, Expiry::AfterMs(0), Reply::value)
}

pub(super) fn getex(bucket: &Keyspace, request: &Request) -> Running {
    match parse_getex(request, bucket.unix_ms()) {
        Ok(expires @ (Expiry::AfterMs(_) | Expiry::AtMs(_))) => {
            expire_after(bucket, request, expires, Reply::value)
        }
        // Without a time, there may be nothing to write.
        _ => atomic::run(bucket, request),
    }
}

/// `EXPIRE`, `PEXPIRE`, `EXPIREAT` and `PEXPIREAT`.
pub(super) fn expire(bucket: &Keyspace, request: &Request) -> Running {
    match parse_expire(request, bucket.unix_ms()) {
        Ok(expires) if request.len() == 3 => {
            expire_after(bucket, request, expires, |value| Reply::Integer(value.is_some().into()))
        }
        // Conditions depend on the current expiry.
        _ => atomic::run(bucket, request),
    }
}

/// Changes the expiry of a key. A time to live of zero deletes it. `reply` gets the value, if there is one.
fn expire_after(
    bucket: &Keyspace,
    request: &Request,
    expires: Expiry,
    reply: fn(Option<Bytes>) -> Reply,
) -> Running {
    let (bucket, request) = (bucket.clone(), request.clone());
    Running::work(async move {
        if bucket.bucket_settings().await?.kind != Kind::Strong {
            return atomic::run_one(&bucket, request).await;
        }
        let key = argument(&request, 1);
        let steps = match expires {
            Expiry::AfterMs(0) => vec![Step::Get { key: key.clone() }, Step::Delete { key }],
            expires => vec![Step::Expire { key, expires }],
        };
        Ok(reply(value_before(bucket.transact(steps).await?)))
    })
}

pub(super) fn setnx(bucket: &Keyspace, request: &Request) -> Running {
    let put = bucket.put(argument(request, 1), argument(request, 2)).if_absent().into_future();
    operation(bucket, request, async move {
        match put.await {
            Ok(_) => Ok(Reply::Integer(1)),
            Err(error) if error.kind() == ErrorKind::ConditionFailed => Ok(Reply::Integer(0)),
            Err(error) => Err(error),
        }
    })
}

pub(super) fn append(bucket: &Keyspace, request: &Request) -> Running {
    let append = bucket.append(argument(request, 1), argument(request, 2)).into_future();
    operation(bucket, request, async move { Ok(Reply::count(append.await?)) })
}

/// `INCR`, `DECR`, `INCRBY` and `DECRBY`.
pub(super) fn incr(bucket: &Keyspace, request: &Request) -> Running {
    let by = match increment(request) {
        Ok(by) => by,
        Err(reply) => return Running::ended(reply),
    };
    let incr = bucket.incr(argument(request, 1), by).into_future();
    operation(bucket, request, async move { Ok(Reply::Integer(incr.await?)) })
}

/// Runs an operation of the store. If the store finds it invalid, `atomic` runs the command again and gives
/// the error that Redis would give.
fn operation(
    bucket: &Keyspace,
    request: &Request,
    operation: impl Future<Output = Result<Reply>> + Send + 'static,
) -> Running {
    let (bucket, request) = (bucket.clone(), request.clone());
    Running::work(async move {
        match operation.await {
            Err(error) if error.kind() == ErrorKind::InvalidArgument => {
                atomic::run_one(&bucket, request).await
            }
            done => done,
        }
    })
}
