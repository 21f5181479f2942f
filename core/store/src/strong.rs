//! Operations on strong buckets: conditional writes, counters and atomic updates. Each one becomes a
//! transaction that the leader of the key's shard executes.

use std::future::IntoFuture;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tracing::Instrument;

use super::bucket::{Bucket, Resolved, caller};
use super::context::Context;
use super::entry::Receipt;
use super::options::{ReadOptions, Ttl, WriteOptions, change_options, expiry};
use super::slow::timed;
use super::version::{Condition, Version};
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::{Detail, Error, ErrorKind, Result};
use ringkeep_causality::CausalContext;
use ringkeep_peers::{TransactRequest, Transacted};
use ringkeep_ring::{Consistency, Kind, majority};
use ringkeep_wire::strong::{FoundValue, Outcome, Step};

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
        Kind::Eventual if options.condition.is_some() => {
            Err(only_strong("conditions such as if_absent need a strong bucket"))
        }
        Kind::Eventual if options.retry.is_some() => Err(only_strong("retry needs a strong bucket")),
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
    Error::invalid(format!("{text}; this one is eventual. Create it with kind=strong"))
}

/// The transaction that carries out a step if the condition in the options holds.
pub(super) fn conditional(
    bucket: &Bucket,
    resolved: &Resolved,
    step: Step,
    options: &WriteOptions,
    deadline: Deadline,
) -> TransactRequest {
    let expected = options.condition.map(Condition::expected);
    let check = expected.map(|expected| Step::Check { key: step.key().clone(), expected });
    let steps = check.into_iter().chain([step]).collect();
    let new = TransactRequest::new(resolved.id, steps, deadline, bucket.env().trace());
    TransactRequest { retry: options.retry.clone(), caller: caller(options.event_loop), ..new }
}

/// Runs a transaction. Returns the version of the written keys and the results of the steps.
pub(super) fn transact<'a>(
    bucket: &'a Bucket,
    resolved: &Resolved,
    request: TransactRequest,
) -> impl Future<Output = Result<(Option<Version>, Vec<Option<FoundValue>>)>> + use<'a> {
    // Only checks can be refused, and they come first.
    let checks = request.steps.iter().take_while(|step| matches!(step, Step::Check { .. }));
    let checked: Vec<Bytes> = checks.map(|step| step.key().clone()).collect();
    let measured = (request.trace, request.deadline);
    // This is no async function, because its future would hold the request twice.
    let doing = check_steps(bucket, resolved, &request.steps).map(|()| {
        let span = tracing::debug_span!("transact", trace = %request.trace, bucket = bucket.name());
        Arc::clone(&bucket.store.backend).transact(request).instrument(span)
    });
    async move { results(bucket, timed(bucket, "transact", measured, doing?).await?, &checked) }
}

fn check_steps(bucket: &Bucket, resolved: &Resolved, steps: &[Step]) -> Result<()> {
    if resolved.kind != Kind::Strong {
        return Err(only_strong("atomic updates need a strong bucket"));
    }
    for step in steps.iter().filter(|step| **step != Step::Cancel) {
        bucket.check_key(step.key())?;
        bucket.check_value(step.value())?;
    }
    Ok(())
}

/// Converts the outcome of a transaction. `checked` are the keys of its checks.
fn results(
    bucket: &Bucket,
    Transacted { outcome, now, .. }: Transacted,
    checked: &[Bytes],
) -> Result<(Option<Version>, Vec<Option<FoundValue>>)> {
    bucket.store.absorb(now);
    match outcome {
        Outcome::Done { version, results } => Ok((version.map(Version::from), results)),
        Outcome::Refused { step, found } => {
            let key = checked.get(usize::from(step)).cloned().unwrap_or_default();
            Err(condition_failed(key, found))
        }
        Outcome::Forgotten { .. } | Outcome::Unknown => {
            let text = "the write was carried out, but its result is not known any more";
            Err(Error::new(ErrorKind::Timeout, text).maybe_applied_if(true))
        }
    }
}

fn condition_failed(key: Bytes, found: Option<FoundValue>) -> Error {
    let text = match &found {
        Some(found) => format!("the key has version {}", found.version),
        None => "the key has no value".to_owned(),
    };
    let found = found.map(|found| (found.value, found.version.0));
    Error::new(ErrorKind::ConditionFailed, text).with_detail(Detail::ConditionFailed { key, found })
}

/// The number of owners that have certainly stored a write: a majority.
pub(super) fn owners(bucket: &Bucket, resolved: &Resolved, key: &[u8]) -> u32 {
    let owners = bucket.store.backend.topology().and_then(|topology| {
        let settings = topology.buckets.get(&resolved.id)?;
        u32::try_from(majority(topology.present(topology.partition_of(resolved.id, key), settings).len()))
            .ok()
    });
    owners.unwrap_or(1)
}

/// The receipt of a write.
pub(super) fn receipt(resolved: &Resolved, key: Bytes, owners: u32, version: Option<Version>) -> Receipt {
    let context = Context::seen(resolved.scope, key, CausalContext::default());
    Receipt { context, owners, fallbacks: 0, version }
}

/// See [`Bucket::incr`].
#[derive(Debug)]
pub struct Incr {
    bucket: Bucket,
    key: Bytes,
    by: i64,
    options: WriteOptions,
}

/// See [`Bucket::append`].
#[derive(Debug)]
pub struct Append {
    bucket: Bucket,
    key: Bytes,
    value: Bytes,
    options: WriteOptions,
}

/// See [`Bucket::update`].
#[derive(Debug)]
pub struct Update<F> {
    bucket: Bucket,
    key: Bytes,
    change: F,
    options: WriteOptions,
}

change_options!(Incr);
change_options!(Append);
change_options!(Update<F>);

impl Bucket {
    /// Adds to a decimal integer and returns the sum. An absent key counts as 0. An existing value
    /// keeps its expiry. Only in strong buckets.
    pub fn incr(&self, key: impl Into<Bytes>, by: i64) -> Incr {
        Incr { bucket: self.clone(), key: key.into(), by, options: WriteOptions::default() }
    }

    /// Appends to a value and returns its new length in bytes. An absent key counts as empty. An
    /// existing value keeps its expiry. Only in strong buckets.
    pub fn append(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Append {
        Append {
            bucket: self.clone(),
            key: key.into(),
            value: value.into(),
            options: WriteOptions::default(),
        }
    }

    /// Replaces a value atomically. `change` receives the current value, or `None` if the key is
    /// absent, and returns the new one, or `None` to delete the key. If another writer changes the
    /// key meanwhile, `change` runs again. An existing value keeps its expiry, unless `ttl` is given. Returns
    /// the new value. If a [retry](Update::retry) finds that
    /// the first call has taken effect, it returns the present value. Only in strong buckets.
    pub fn update<F>(&self, key: impl Into<Bytes>, change: F) -> Update<F>
    where
        F: FnMut(Option<&Bytes>) -> Result<Option<Bytes>> + Send + 'static,
    {
        Update { bucket: self.clone(), key: key.into(), change, options: WriteOptions::default() }
    }

    async fn step(&self, options: &WriteOptions, step: Step) -> Result<FoundValue> {
        check_write(options, Kind::Strong)?;
        let deadline = self.deadline(options.timeout)?;
        let resolved = self.resolve_or_wait(deadline).await?;
        let request = conditional(self, &resolved, step, options, deadline);
        let (_, mut results) = transact(self, &resolved, request).await?;
        results.pop().flatten().ok_or_else(|| Error::corrupt("a step that always has a result has none"))
    }
}

impl IntoFuture for Incr {
    type Output = Result<i64>;
    type IntoFuture = BoxFuture<'static, Self::Output>;
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let step = Step::Add { key: self.key, expires: expiry(self.options.ttl), by: self.by };
            let sum = self.bucket.step(&self.options, step).await.and_then(|found| number(&found));
            sum.map_err(|error| self.options.after_retry(error).during("incr"))
        })
    }
}

impl IntoFuture for Append {
    type Output = Result<u64>;
    type IntoFuture = BoxFuture<'static, Self::Output>;
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let step = Step::Append { key: self.key, expires: expiry(self.options.ttl), value: self.value };
            let length = self.bucket.step(&self.options, step).await.and_then(|found| number(&found));
            length.map_err(|error| self.options.after_retry(error).during("append"))
        })
    }
}

fn number<T: std::str::FromStr>(found: &FoundValue) -> Result<T> {
    let parsed = std::str::from_utf8(&found.value).ok().and_then(|text| text.parse().ok());
    parsed.ok_or_else(|| Error::corrupt("the result of a step is not a number"))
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
        let begun = check_write(&self.options, Kind::Strong).and_then(|()| match self.options.condition {
            Some(_) => Err(Error::invalid("update takes no condition: its function gets the present value")),
            None => self.bucket.begin(self.options.timeout),
        });
        let transaction = begun.map_err(|error| self.options.after_retry(error))?.named("update");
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
