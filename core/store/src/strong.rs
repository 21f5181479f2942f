//! Operations on strong buckets: conditional writes, counters and atomic updates. Each one becomes a
//! transaction that the leader of the key's shard executes.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::future::IntoFuture;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tracing::Instrument;

use super::backend::Backend;
use super::batches::Replied;
use super::bucket::{Bucket, Resolved, StrongBucket, caller, wrong_kind};
use super::context::Context;
use super::driver::Effect;
use super::entry::{Entry, Receipt, Value};
use super::options::{ReadOptions, Ttl, WriteOptions, change_options, expiry};
use super::slow::timed;
use super::unarchived::{Timeline, changes_data};
use super::version::{Condition, Version};
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::{Detail, Error, ErrorKind, Result};
use ringkeep_commands::collections::{NOT_A_STRING, is_collection};
use ringkeep_commands::{Call, Calls, Command, FoundValue, Outcome, Replies, Reply, ValueError};
use ringkeep_peers::{Caller, TransactRequest};
use ringkeep_ring::{Consistency, Kind, majority};
use ringkeep_wire::strong::Transacted;

/// Rejects options that the bucket's kind does not support.
pub(super) fn check_write(options: &WriteOptions, kind: Kind) -> Result<()> {
    let eventual = options.consistency.is_some()
        || options.w.is_some()
        || options.sloppy.is_some()
        || options.context.is_some();
    match kind {
        Kind::Strong if eventual => Err(Error::invalid(
            "consistency, w, sloppy and context belong to eventual buckets; this one is strong: \
             every write waits for a majority",
        )),
        Kind::Eventual if options.ttl == Some(Ttl::Keep) => {
            Err(only_strong("keeping the expiry needs a strong bucket"))
        }
        Kind::Eventual if options.condition.is_some() => Err(only_strong(
            "conditions such as if_absent need a strong bucket",
        )),
        Kind::Eventual if options.retry.is_some() => {
            Err(only_strong("retry needs a strong bucket"))
        }
        _ => Ok(()),
    }
}

/// Checks the options of a read. Returns whether any replica may answer.
pub(super) fn check_read(options: &ReadOptions) -> Result<bool> {
    match options.consistency {
        None | Some(Consistency::One) if options.r.is_none() && options.sloppy.is_none() => {
            Ok(options.consistency.is_some())
        }
        _ => Err(Error::invalid(
            "consistency, r and sloppy belong to eventual buckets; this one is strong: reads are up to date, or may be out of date \
             with consistency=one",
        )),
    }
}

fn only_strong(text: &str) -> Error {
    Error::invalid(format!(
        "{text}; this one is eventual. Create it with kind=strong"
    ))
}

/// The transaction that runs a command if the condition in the options holds.
pub(super) fn conditional(
    bucket: &Bucket,
    resolved: &Resolved,
    call: Call,
    options: &WriteOptions,
    deadline: Deadline,
) -> TransactRequest {
    let new = match options.condition.map(Condition::expected) {
        Some(expected) => resolved.request(
            bucket,
            [Call::check(call.key().clone(), expected), call],
            deadline,
        ),
        None => resolved.request(bucket, [call], deadline),
    };
    TransactRequest {
        retry: options.retry.clone(),
        caller: caller(options.event_loop),
        ..new
    }
}

/// The result of a transaction whose checks have held.
#[derive(Clone, Debug)]
pub(crate) struct Executed {
    /// The version of the written keys.
    pub(crate) version: Option<Version>,
    pub(crate) replies: Replies,
}

impl Executed {
    /// The reply to the last command, and the version.
    pub(crate) fn last(mut self) -> Result<Replied> {
        Ok((self.replies.pop().ok_or_else(no_reply)?, self.version))
    }

    /// The value that the last command has read.
    pub(crate) fn into_found(mut self) -> Result<Option<FoundValue>> {
        self.replies.pop().map_or(Ok(None), found)
    }
}

/// The value in the reply to a read.
pub(super) fn found(reply: Reply) -> Result<Option<FoundValue>> {
    match reply {
        Reply::ValueError(ValueError::WrongType) => Err(Error::invalid(NOT_A_STRING)),
        reply => Ok(reply.into_found()),
    }
}

/// Whether a read can return this. Otherwise it takes the way of a transaction, which reports the error.
fn is_string(found: &Option<FoundValue>) -> bool {
    !found
        .as_ref()
        .is_some_and(|found| is_collection(&found.value))
}

pub(super) fn no_reply() -> Error {
    Error::corrupt("the leader has sent no valid reply to a command")
}

/// The packed numbers of a reply.
pub(super) fn numbers<const N: usize>(reply: &Reply) -> Result<[u64; N]> {
    reply
        .bytes()
        .and_then(|bytes| ringkeep_commands::unpack(bytes).ok())
        .ok_or_else(no_reply)
}

/// Refuses a transaction that cannot reach its leader, which checks the exact limit.
fn check_fits_frame(bucket: &Bucket, calls: &[Call]) -> Result<()> {
    if calls.len() == 1 {
        return Ok(());
    }
    let bytes: usize = calls.iter().flat_map(Call::values).map(Bytes::len).sum();
    if bytes > bucket.store.driver.settings().tuning.frame_bytes as usize {
        return Err(Error::invalid(format!(
            "the transaction writes {bytes} bytes, which is too much: split it"
        )));
    }
    Ok(())
}

/// Runs a request with one transaction.
pub(super) fn transact<'a>(
    bucket: &'a Bucket,
    resolved: &Resolved,
    mut request: TransactRequest,
) -> impl Future<Output = Result<Executed>> + use<'a> {
    request.reply_bytes_max = bucket.reply_limit().unwrap_or(u32::MAX);
    let calls = request
        .transactions
        .first()
        .map(|only| only.calls.clone())
        .unwrap_or_default();
    let trace = request.trace;
    let deadline = request.deadline;
    // A timeline would make the future too large.
    let written_in = changes_data(calls.iter()).then(|| Arc::clone(&resolved.topology));
    let checked = match resolved.kind {
        Kind::Strong => check_calls(bucket, &calls).and_then(|()| check_fits_frame(bucket, &calls)),
        Kind::Eventual => Err(wrong_kind(Kind::Eventual)),
    };
    // This is no async function, because its future would hold the request twice.
    let doing = checked.map(|()| {
        let span = tracing::debug_span!("transact", trace = %request.trace, bucket = bucket.name());
        bucket
            .store
            .driver
            .run(
                Effect::Writes,
                Some(resolved.cluster()),
                deadline,
                request,
                Backend::transact,
            )
            .instrument(span)
    });
    async move {
        let done = timed(bucket, "transact", trace, deadline, doing?)
            .await?
            .only()?;
        if let Some(topology) = &written_in {
            bucket
                .store
                .unarchived
                .note(Timeline::of(topology), deadline, bucket.env());
        }
        executed(bucket, done, &calls)
    }
}

/// Converts the outcome of a transaction with these commands.
pub(super) fn executed(
    bucket: &Bucket,
    Transacted { outcome, now, .. }: Transacted,
    calls: &[Call],
) -> Result<Executed> {
    bucket.store.absorb(now);
    match outcome {
        Outcome::Done { version, replies } => Ok(Executed {
            version: version.map(Version::from),
            replies,
        }),
        Outcome::Refused { index, found } => {
            let key = calls
                .get(usize::from(index))
                .map(|check| check.key().clone())
                .unwrap_or_default();
            Err(condition_failed(key, found))
        }
        Outcome::Unknown => {
            let text = "the key's leader does not know whether the write was carried out: read the key to find out";
            Err(Error::new(ErrorKind::Timeout, text).maybe_applied_if(true))
        }
        Outcome::Forgotten { .. } => {
            let text = "the write was carried out, but its result is not known any more: read the key, and do not \
                repeat the write";
            Err(Error::new(ErrorKind::Timeout, text).maybe_applied_if(true))
        }
    }
}

fn condition_failed(key: Bytes, found: Option<FoundValue>) -> Error {
    let text = match &found {
        Some(found) => format!("the key has version {}", found.version),
        None => "the key has no value".to_owned(),
    };
    let shown = |value: Bytes| {
        if is_collection(&value) {
            Bytes::new()
        } else {
            value
        }
    };
    let found = found.map(|found| (shown(found.value), found.version.0));
    Error::new(ErrorKind::ConditionFailed, text).with_detail(Detail::ConditionFailed { key, found })
}

/// The receipt of a write. A majority of the owners has certainly stored it.
pub(super) fn receipt(resolved: &Resolved, key: &[u8], version: Option<Version>) -> Receipt {
    let owners = resolved.settings().map(|bucket| {
        resolved
            .topology
            .replica_set(resolved.partition(key), bucket)
            .present()
            .len()
    });
    let owners = u32::try_from(majority(owners.unwrap_or(1))).unwrap_or(u32::MAX);
    Receipt {
        context: Context::none(),
        owners,
        fallbacks: 0,
        version,
    }
}

/// The result of a read.
pub(super) fn entry(resolved: &Resolved, key: Bytes, found: Option<FoundValue>) -> Entry {
    let version = found.as_ref().map(|found| Version::from(found.version));
    let siblings = Vec::from_iter(found.map(|found| Value {
        bytes: found.value,
        expires: found.expires,
    }));
    let shown = version.map(|_| 0);
    let resolver = resolved.resolver;
    Entry {
        key,
        siblings,
        shown,
        deleted: false,
        resolver,
        context: Context::none(),
        version,
    }
}

/// See [`StrongBucket::incr`].
#[derive(Debug)]
pub struct Incr {
    bucket: Bucket,
    key: Bytes,
    by: i64,
    options: WriteOptions,
}

/// See [`StrongBucket::append`].
#[derive(Debug)]
pub struct Append {
    bucket: Bucket,
    key: Bytes,
    value: Bytes,
    options: WriteOptions,
}

/// See [`StrongBucket::touch`].
#[derive(Debug)]
pub struct Touch {
    bucket: Bucket,
    key: Bytes,
    ttl: Duration,
    options: WriteOptions,
}

/// See [`StrongBucket::update`].
#[derive(Debug)]
pub struct Update<F> {
    bucket: StrongBucket,
    key: Bytes,
    change: F,
    options: WriteOptions,
}

change_options!(Incr);
change_options!(Append);
change_options!(Touch);
change_options!(Update<F>);

impl StrongBucket {
    /// Adds to a decimal integer and returns the sum. An absent key counts as 0. An existing value
    /// keeps its expiry.
    pub fn incr(&self, key: impl Into<Bytes>, by: i64) -> Incr {
        Incr {
            bucket: self.0.clone(),
            key: key.into(),
            by,
            options: WriteOptions::default(),
        }
    }

    /// Appends to a value and returns its new length in bytes. An absent key counts as empty. An
    /// existing value keeps its expiry.
    pub fn append(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Append {
        Append {
            bucket: self.0.clone(),
            key: key.into(),
            value: value.into(),
            options: WriteOptions::default(),
        }
    }

    /// Gives a value a new time to live, without sending the value. Zero means that it never expires. The value
    /// gets a new version. Returns whether the key exists. Ignores the option `ttl`.
    pub fn touch(&self, key: impl Into<Bytes>, ttl: Duration) -> Touch {
        Touch {
            bucket: self.0.clone(),
            key: key.into(),
            ttl,
            options: WriteOptions::default(),
        }
    }

    /// Replaces a value atomically. `change` receives the current value, or `None` if the key is
    /// absent, and returns the new one, or `None` to delete the key. If another writer changes the
    /// key meanwhile, `change` runs again. An existing value keeps its expiry, unless `ttl` is given. Returns
    /// the new value. If a [retry](Update::retry) finds that
    /// the first call has taken effect, it returns the present value.
    pub fn update<F>(&self, key: impl Into<Bytes>, change: F) -> Update<F>
    where
        F: FnMut(Option<&Bytes>) -> Result<Option<Bytes>> + Send + 'static,
    {
        Update {
            bucket: self.clone(),
            key: key.into(),
            change,
            options: WriteOptions::default(),
        }
    }
}

impl Bucket {
    /// Like `get` without options, but only if the value is at hand: this node is the only owner of a strong bucket's
    /// key. It needs no future and no runtime.
    #[must_use]
    #[inline]
    pub fn get_now(&self, key: &[u8], event_loop: bool) -> Option<Option<Bytes>> {
        let topology = self.store.driver.topology()?;
        let bucket = self
            .find(&topology)
            .ok()
            .filter(|bucket| bucket.kind == Kind::Strong)?;
        self.check_key(key).ok()?;
        let found = self
            .store
            .driver
            .read_now(&topology, bucket, key, caller(event_loop))
            .filter(is_string)?;
        Some(found.map(|found| found.value))
    }
}

/// Runs commands on keys with one tag at one moment, and returns their replies. `retry` is the request that they
/// repeat.
///
/// # Errors
/// `ConditionFailed` if a check fails. Otherwise as for a write.
pub async fn run_commands(bucket: &Bucket, calls: Calls, retry: Option<&str>) -> Result<Replies> {
    let deadline = bucket.deadline(None)?;
    let resolved = bucket.resolve_or_wait(deadline).await?;
    let running = transact(
        bucket,
        &resolved,
        TransactRequest {
            retry: retry.map(str::to_owned),
            ..resolved.request(bucket, calls, deadline)
        },
    );
    Ok(running.await?.replies)
}

/// Reads a key of a strong bucket at once, if that needs no other node.
pub(crate) fn read_now(
    bucket: &Bucket,
    resolved: &Resolved,
    key: &[u8],
    caller: Caller,
) -> Option<Option<FoundValue>> {
    if bucket.reply_limit().is_some() {
        return None;
    }
    bucket.check_key(key).ok()?;
    bucket
        .store
        .driver
        .read_now(&resolved.topology, resolved.settings()?, key, caller)
        .filter(is_string)
}

/// Checks the size of keys and values, before they are sent.
pub(crate) fn check_calls(bucket: &Bucket, calls: &[Call]) -> Result<()> {
    let key_bytes_max = bucket.store.driver.settings().tuning.key_bytes as usize;
    for call in calls {
        call.validate(key_bytes_max)?;
        for value in call.values() {
            bucket.check_value(value)?;
        }
    }
    Ok(())
}

/// Runs a command, and returns its reply.
pub(crate) async fn command_on_key(
    bucket: &Bucket,
    call: Call,
    options: &WriteOptions,
) -> Result<Reply> {
    check_write(options, Kind::Strong)?;
    let deadline = bucket.deadline(options.timeout)?;
    let resolved = bucket.resolve_or_wait(deadline).await?;
    let sending = transact(
        bucket,
        &resolved,
        conditional(bucket, &resolved, call, options, deadline),
    );
    Ok(sending.await?.last()?.0)
}

/// Runs a command that changes a key and replies with an integer. A new value gets the ttl of the options.
async fn change_key(
    bucket: &Bucket,
    command: Command,
    arguments: &[Bytes],
    options: &WriteOptions,
) -> Result<i64> {
    let call = || Call {
        expiry: expiry(options.ttl),
        ..command.call(arguments.iter().cloned())
    };
    match command_on_key(bucket, call(), options).await? {
        Reply::Integer(number) => Ok(number),
        Reply::ValueError(error) => Err(explain_refusal(bucket, call().key(), error)),
        Reply::Error(text) => Err(Error::invalid(text.trim_start_matches("ERR "))),
        _ => Err(no_reply()),
    }
}

/// Explains why a command does not fit the value of its key.
fn explain_refusal(bucket: &Bucket, key: &[u8], error: ValueError) -> Error {
    let key = String::from_utf8_lossy(key.get(..64).unwrap_or(key));
    Error::invalid(match error {
        ValueError::NotAnInteger => {
            format!("the value of {key:?} is not a 64-bit integer: use another key for the counter")
        }
        ValueError::Overflow => format!("the sum at {key:?} exceeds 64 bits"),
        ValueError::TooLong => {
            let most = bucket.store.driver.settings().limits.value_bytes;
            format!(
                "the value of {key:?} would have more than {most} bytes: continue under another key"
            )
        }
        ValueError::WrongType => NOT_A_STRING.to_owned(),
    })
}

impl IntoFuture for Incr {
    type Output = Result<i64>;
    type IntoFuture = BoxFuture<'static, Self::Output>;
    fn into_future(self) -> Self::IntoFuture {
        let Self {
            bucket,
            key,
            by,
            options,
        } = self;
        let arguments = [
            key,
            if by == 1 {
                Bytes::from_static(b"1")
            } else {
                by.to_string().into()
            },
        ];
        Box::pin(async move {
            let sum = change_key(&bucket, Command::IncrBy, &arguments, &options).await;
            sum.map_err(|error| options.after_retry(error).during("incr"))
        })
    }
}

impl IntoFuture for Append {
    type Output = Result<u64>;
    type IntoFuture = BoxFuture<'static, Self::Output>;
    fn into_future(self) -> Self::IntoFuture {
        let Self {
            bucket,
            key,
            value,
            options,
        } = self;
        let arguments = [key, value];
        Box::pin(async move {
            let length = change_key(&bucket, Command::Append, &arguments, &options).await;
            length
                .map(i64::unsigned_abs)
                .map_err(|error| options.after_retry(error).during("append"))
        })
    }
}

impl IntoFuture for Touch {
    type Output = Result<bool>;
    type IntoFuture = BoxFuture<'static, Self::Output>;
    fn into_future(self) -> Self::IntoFuture {
        // The method `ttl` puts it into the options, where it replaces any other.
        let ttl = self.ttl;
        let Self {
            bucket,
            key,
            options,
            ..
        } = self.ttl(ttl);
        Box::pin(async move {
            let count = change_key(&bucket, Command::Refresh, &[key], &options).await;
            count
                .map(|count| count == 1)
                .map_err(|error| options.after_retry(error).during("touch"))
        })
    }
}

impl<F> IntoFuture for Update<F>
where
    F: FnMut(Option<&Bytes>) -> Result<Option<Bytes>> + Send + 'static,
{
    type Output = Result<Option<Bytes>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.run().await.map_err(|error| error.during("update")) })
    }
}

impl<F> Update<F>
where
    F: FnMut(Option<&Bytes>) -> Result<Option<Bytes>> + Send + 'static,
{
    async fn run(mut self) -> Result<Option<Bytes>> {
        let begun =
            check_write(&self.options, Kind::Strong).and_then(|()| match self.options.condition {
                Some(_) => Err(Error::invalid(
                    "update takes no condition: its function gets the present value",
                )),
                None => self.bucket.begin(self.options.timeout),
            });
        let transaction = begun
            .map_err(|error| self.options.after_retry(error))?
            .named("update");
        if let Some(request) = &self.options.retry
            && !transaction.retry(request).await?
        {
            return transaction.get(self.key).await;
        }
        loop {
            let before = transaction.get(self.key.clone()).await?;
            let after = (self.change)(before.as_ref())?;
            transaction.change(self.key.clone(), after.clone(), self.options.ttl);
            if transaction.commit().await? {
                return Ok(after);
            }
        }
    }
}
