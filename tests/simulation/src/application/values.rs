//! Clients that repeat failed updates, move money in transactions, and read values with a ttl.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use ringkeep::{Bucket, Error, ErrorKind, Result, Transaction, WriteOptions};

use super::Run;

/// The loop of ERRORS.md applies an update at most once, and once if it succeeds.
pub const COUNTS_ONCE: &str = "a repeated update counts once";
/// All reads of one run of a function come from one committed state.
pub const SNAPSHOT: &str = "a transaction's function sees one snapshot";
/// With right clocks, a value lives as long as its ttl and no longer, also after an update.
pub const EXPIRES_ON_TIME: &str = "a value expires on time";
/// Both kinds of buckets work through every node once the clocks are right again.
pub const WORKS_AGAIN: &str = "the cluster works once the clocks are right";

const TTL_MS: u64 = 2_000;
/// Enough accounts that a transaction reads some of them without checking the others.
const ACCOUNTS: u64 = 12;

/// The updates of a run. Each appends its number to one of a few keys.
#[derive(Default)]
pub(super) struct Written {
    /// Whether each has succeeded.
    updates: Mutex<Vec<bool>>,
}

fn number(value: Option<Bytes>) -> i64 {
    value
        .and_then(|value| std::str::from_utf8(&value).ok()?.parse().ok())
        .unwrap_or(0)
}

impl Run<'_> {
    /// Updates keys, and repeats each failed call with the request of its error.
    pub(super) async fn count(&self, bucket: &Bucket) {
        while self.is_on() {
            let id = self.values.updates.lock().len();
            self.values.updates.lock().push(false);
            let mut retry = None;
            while self.is_on() {
                let append = move |old: Option<&Bytes>| {
                    Ok(Some(
                        [
                            &old.cloned().unwrap_or_default()[..],
                            format!("{id} ").as_bytes(),
                        ]
                        .concat()
                        .into(),
                    ))
                };
                let timeout = Some(Duration::from_millis(150));
                let options = WriteOptions {
                    retry: retry.take(),
                    timeout,
                    ..WriteOptions::default()
                };
                let Err(error) = bucket
                    .strong()
                    .update(format!("log {}", id % 4), append)
                    .options(options)
                    .await
                else {
                    self.values.updates.lock().splice(id..=id, [true]);
                    self.succeeded();
                    break;
                };
                self.note(&format!(
                    "update {id}: {error}; request {:?}",
                    error.request()
                ));
                retry = error.request().map(str::to_owned);
                self.sleep_ms(self.below(50)).await;
            }
            self.sleep_ms(self.below(100)).await;
        }
    }

    /// Moves money between accounts whose sum is 0.
    pub(super) async fn transfer(&self, bucket: &Bucket) {
        let account = |number: u64| format!("{{bank}}{number}");
        while self.is_on() {
            let count = if self.world.plan.seed.is_multiple_of(4) {
                ACCOUNTS
            } else {
                3
            };
            let (from, to) = (account(self.below(count)), account(self.below(count)));
            let steps = async |t: &mut Transaction| {
                let mut sum = 0;
                for key in (0..count).map(account) {
                    sum += number(t.get(key).await?);
                }
                self.expect(sum == 0, SNAPSHOT, || format!("the accounts have {sum}"));
                t.put(
                    from.clone(),
                    (number(t.get(from.clone()).await?) - 1).to_string(),
                );
                t.put(
                    to.clone(),
                    (number(t.get(to.clone()).await?) + 1).to_string(),
                );
                Ok(())
            };
            match bucket.strong().transaction(steps).await {
                Ok(()) => self.succeeded(),
                Err(error) => {
                    self.expect(error.kind() != ErrorKind::ConditionFailed, SNAPSHOT, || {
                        error.to_string()
                    });
                }
            }
            self.sleep_ms(self.below(400)).await;
        }
    }

    /// Writes and updates values with a ttl, and reads them until they have expired.
    pub(super) async fn use_ttls(&self, bucket: &Bucket) {
        while self.is_on() && self.has_right_clocks {
            let key = format!("code {}", self.world.env.random());
            if let Err(error) = self.outlive(bucket, &key).await {
                self.note(&format!("{key}: {error}"));
                self.sleep_ms(100).await;
            }
        }
    }

    async fn outlive(&self, bucket: &Bucket, key: &str) -> Result<()> {
        let earliest_ms = self.elapsed_ms() + TTL_MS;
        bucket
            .put(key.to_owned(), "1")
            .ttl(Duration::from_millis(TTL_MS))
            .await?;
        let latest_ms = self.elapsed_ms() + TTL_MS;
        bucket
            .strong()
            .update(key.to_owned(), |old| Ok(old.map(|_| "2".into())))
            .await?;
        self.watch_expiry(bucket, key, (earliest_ms, latest_ms))
            .await;
        Ok(())
    }

    /// Reads a value until it must have expired, which happens between these two times.
    async fn watch_expiry(&self, bucket: &Bucket, key: &str, (earliest_ms, latest_ms): (u64, u64)) {
        loop {
            let began_ms = self.elapsed_ms();
            if let Ok(found) = bucket.get(key.to_owned()).await {
                let is_right = if found.is_some() {
                    began_ms <= latest_ms
                } else {
                    self.elapsed_ms() >= earliest_ms
                };
                let found = || {
                    format!(
                        "{key} is {found:?} at {began_ms}; it expires at {earliest_ms} to {latest_ms}"
                    )
                };
                self.expect(is_right, EXPIRES_ON_TIME, found);
            }
            if began_ms > latest_ms {
                return;
            }
            self.sleep_ms(400).await;
        }
    }

    /// Checks the updates, and that both kinds of buckets work after the faults.
    pub(super) async fn check_values(&self, bucket: &Bucket) {
        let checked = async {
            self.check_updates(bucket).await?;
            self.outlive(bucket, "last code").await?;
            // The default bucket is eventual. The later write must win, whichever node takes it.
            let eventual = |node| self.world.cluster.node(node).default_bucket();
            for node in self.world.cluster.numbers() {
                let key = format!("last {node}");
                let earliest_ms = self.elapsed_ms() + TTL_MS;
                eventual(node).put(key.clone(), "earlier").await?;
                eventual((node + 1) % 3)
                    .put(key.clone(), "later")
                    .ttl(Duration::from_millis(TTL_MS))
                    .await?;
                self.watch_expiry(
                    &eventual(node),
                    &key,
                    (earliest_ms, self.elapsed_ms() + TTL_MS),
                )
                .await;
            }
            Ok::<_, Error>(())
        };
        let checked = checked.await;
        self.expect(checked.is_ok(), WORKS_AGAIN, || format!("{checked:?}"));
    }

    async fn check_updates(&self, bucket: &Bucket) -> Result<()> {
        let mut applied = BTreeSet::new();
        for key in 0..4 {
            let log = bucket.get(format!("log {key}")).await?.unwrap_or_default();
            for id in String::from_utf8_lossy(&log).split_whitespace() {
                self.expect(applied.insert(id.to_owned()), COUNTS_ONCE, || {
                    format!("update {id} counted twice")
                });
            }
        }
        for (id, succeeded) in self.values.updates.lock().iter().enumerate() {
            let is_there = applied.contains(&id.to_string());
            self.expect(is_there || !succeeded, COUNTS_ONCE, || {
                format!("update {id} is lost")
            });
        }
        Ok(())
    }
}
