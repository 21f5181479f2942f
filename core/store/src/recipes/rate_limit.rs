//! Rate limits. The leader of the key counts the calls of all processes, so each takes one round trip.

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;

use crate::bucket::{Bucket, StrongBucket};
use crate::options::{WriteOptions, milliseconds, request_options};
use crate::strong::{command_on_key, numbers};
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::Result;
use ringkeep_commands::{Command, pack};

/// The answer of a rate limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RateLimit {
    /// Whether the call may pass. Only then it has counted.
    pub allowed: bool,
    /// How many more calls would pass right now.
    pub remaining: u64,
    /// The time until a refused call would pass, unless others come first. Zero if it is allowed.
    pub retry_after: Duration,
}

/// See [`StrongBucket::rate_limit`].
#[derive(Debug)]
pub struct CheckRate {
    bucket: Bucket,
    key: Bytes,
    limit: u64,
    per: Duration,
    cost: u64,
    options: WriteOptions,
}

request_options!(CheckRate);

impl StrongBucket {
    /// Counts a call, unless it exceeds the limit. `limit` calls may pass at once, and then one more after each
    /// `per / limit`, by the generic cell rate algorithm (GCRA). `per` is between 1 ms and 366 days. Each period of a
    /// key counts apart, and does not touch the key's value.
    pub fn rate_limit(&self, key: impl Into<Bytes>, limit: u64, per: Duration) -> CheckRate {
        CheckRate {
            bucket: self.0.clone(),
            key: key.into(),
            limit,
            per,
            cost: 1,
            options: WriteOptions::default(),
        }
    }
}

impl CheckRate {
    /// Sets how many calls this one counts as, at most the limit. Default 1. With 0, it only looks.
    #[must_use]
    pub fn cost(mut self, cost: u64) -> Self {
        self.cost = cost;
        self
    }

    async fn run(&self) -> Result<RateLimit> {
        let period_ms = if self.per.is_zero() {
            0
        } else {
            milliseconds(self.per)
        };
        let call =
            Command::RateLimit.call([self.key.clone(), pack([self.limit, period_ms, self.cost])]);
        let [allowed, remaining, retry_ms] =
            numbers(&command_on_key(&self.bucket, call, &self.options).await?)?;
        Ok(RateLimit {
            allowed: allowed == 1,
            remaining,
            retry_after: Duration::from_millis(retry_ms),
        })
    }
}

impl IntoFuture for CheckRate {
    type Output = Result<RateLimit>;
    type IntoFuture = BoxFuture<'static, Self::Output>;
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            self.run()
                .await
                .map_err(|error| self.options.after_retry(error).during("rate_limit"))
        })
    }
}
