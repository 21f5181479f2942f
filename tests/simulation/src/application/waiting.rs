//! Clients that push and claim jobs, share a semaphore and a rate limit, and queue for a lock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join_all, join3};
use parking_lot::Mutex;
use ringkeep::{Bucket, Claim, Lock, Queue};

use super::Run;
use crate::faults::Fault;

/// Each job that was pushed is delivered until a worker is done with it, and has one id.
pub const NO_JOB_IS_LOST: &str = "a job is neither lost nor pushed twice";
/// While `check` of a claim succeeds, nobody else has its job. After `done`, nobody gets it.
pub const ONE_CLAIM: &str = "a job has one valid claim";
/// At most as many hold a semaphore as it has permits.
pub const PERMITS: &str = "a semaphore has no more holders than permits";
/// With right clocks, at most `limit × (1 + t / per)` calls pass in any time t.
pub const RATE: &str = "a rate limit holds";
/// Waiters get a lock in the order of their arrival, also after an election.
pub const IN_ORDER: &str = "waiters are served in order";

const LEASE: Duration = Duration::from_secs(1);
/// The rate limit: calls, and their period in milliseconds.
const LIMIT: (u64, u64) = (5, 1_000);

/// The things that the clients have seen.
#[derive(Default)]
pub(super) struct Seen {
    /// The number of values so far, and those whose push has succeeded.
    count: u64,
    pushed: BTreeSet<Bytes>,
    ids: BTreeMap<Bytes, String>,
    /// The values for which a worker has called `done`, and whether that has succeeded.
    done: BTreeMap<Bytes, bool>,
    claims: Vec<Arc<Claim>>,
    permits: Vec<Arc<Lock>>,
    /// The start and the end of each call that the rate limit has allowed, in milliseconds.
    allowed: Vec<(u64, u64)>,
}

fn queue(bucket: &Bucket) -> Queue {
    bucket.strong().queue("jobs").max_attempts(3)
}

impl Run<'_> {
    /// The work of one client.
    pub(super) async fn wait_for_things(&self, bucket: &Bucket) {
        let jobs = join3(self.push_jobs(bucket), self.work(bucket), self.work(bucket));
        join3(jobs, self.share_permits(bucket), self.call_often(bucket)).await;
    }

    async fn push_jobs(&self, bucket: &Bucket) {
        while self.is_on() {
            self.waiting.lock().count += 1;
            let value = Bytes::from(self.waiting.lock().count.to_string());
            let delay = Duration::from_millis(self.below(2) * self.below(1_000));
            let push = || queue(bucket).push(value.clone()).delay(delay);
            let mut pushed = push()
                .timeout(Duration::from_millis(1 + self.below(400)))
                .await;
            while let Some(request) = pushed.as_ref().err().and_then(|error| error.request())
                && self.is_on()
            {
                self.sleep_ms(20).await;
                pushed = push().retry(request).await;
            }
            self.note(&format!("push {value:?}: {pushed:?}"));
            if let Ok(id) = pushed {
                self.note_id(&value, &id);
                self.waiting.lock().pushed.insert(value);
            }
            self.sleep_ms(self.below(600)).await;
        }
    }

    fn note_id(&self, value: &Bytes, id: &str) {
        let first = self
            .waiting
            .lock()
            .ids
            .entry(value.clone())
            .or_insert_with(|| id.to_owned())
            .clone();
        self.expect(first == id, NO_JOB_IS_LOST, || {
            format!("{value:?} has the ids {first} and {id}")
        });
    }

    /// Claims jobs. Some calls are canceled, some jobs take longer than their lease, and some are given back.
    async fn work(&self, bucket: &Bucket) {
        while self.is_on() {
            let claim = queue(bucket)
                .claim()
                .ttl(LEASE)
                .wait(Duration::from_millis(self.below(2_000)));
            let patience = self
                .world
                .env
                .deadline(Duration::from_millis(self.below(3_000)));
            let Ok(Ok(Some(claim))) = patience.limit(claim.into_future()).await else {
                self.sleep_ms(20).await;
                continue;
            };
            let claim = self.receive(claim);
            self.sleep_ms(self.below(if self.below(8) == 0 { 3_000 } else { 200 }))
                .await;
            if self.below(4) == 0 {
                drop(claim.release(Duration::from_millis(self.below(300))).await);
            } else {
                self.finish(&claim).await;
            }
        }
    }

    fn receive(&self, claim: Claim) -> Arc<Claim> {
        self.note(&format!(
            "{:?} is claimed as {}, attempt {}",
            claim.value(),
            claim.id(),
            claim.attempts()
        ));
        self.note_id(claim.value(), claim.id());
        let claim = Arc::new(claim);
        let mut seen = self.waiting.lock();
        seen.claims.retain(|other| other.check().is_ok());
        // A paused worker may get its answer after the lease has ended.
        if claim.check().is_ok() {
            let is_free = seen.claims.iter().all(|other| other.id() != claim.id());
            let is_open = seen.done.get(claim.value()) != Some(&true);
            self.expect(is_free && is_open, ONE_CLAIM, || {
                format!("{:?} is delivered again", claim.value())
            });
        }
        seen.claims.push(Arc::clone(&claim));
        claim
    }

    async fn finish(&self, claim: &Claim) {
        self.waiting
            .lock()
            .done
            .entry(claim.value().clone())
            .or_insert(false);
        let done = claim.done().await;
        self.note(&format!("{:?} is done: {done:?}", claim.value()));
        if done.is_ok() {
            self.waiting.lock().done.insert(claim.value().clone(), true);
            self.succeeded();
        }
    }

    async fn share_permits(&self, bucket: &Bucket) {
        while self.is_on() {
            if let Ok(permit) = bucket
                .strong()
                .lock("gpu")
                .permits(2)
                .ttl(LEASE)
                .await
                .map(Arc::new)
            {
                {
                    let permits = &mut self.waiting.lock().permits;
                    permits.push(Arc::clone(&permit));
                    permits.retain(|other| other.check().is_ok());
                    self.expect(permits.len() <= 2, PERMITS, || {
                        format!("{} hold it", permits.len())
                    });
                }
                self.sleep_ms(self.below(1_500)).await;
                drop(permit.release().await);
            }
            self.sleep_ms(self.below(50)).await;
        }
    }

    async fn call_often(&self, bucket: &Bucket) {
        while self.is_on() && self.has_right_clocks {
            let began_ms = self.elapsed_ms();
            let answer = bucket
                .strong()
                .rate_limit("api", LIMIT.0, Duration::from_millis(LIMIT.1))
                .await;
            if answer.is_ok_and(|answer| answer.allowed) {
                self.waiting
                    .lock()
                    .allowed
                    .push((began_ms, self.elapsed_ms()));
            }
            self.sleep_ms(self.below(200)).await;
        }
    }

    /// Checks the promises that concern the whole run, after the faults.
    pub(super) async fn check_waiting(&self, buckets: &[Bucket]) {
        let allowed = self.waiting.lock().allowed.clone();
        for (from, to) in allowed
            .iter()
            .flat_map(|(from, _)| allowed.iter().map(|(_, to)| (*from, *to)))
        {
            let count = allowed
                .iter()
                .filter(|(began, ended)| from <= *began && *ended <= to)
                .count() as u64;
            let holds = count * LIMIT.1 <= LIMIT.0 * (LIMIT.1 + to.saturating_sub(from));
            self.expect(holds, RATE, || {
                format!("{count} calls passed between {from} and {to} ms")
            });
        }
        self.check_jobs(&queue(buckets.get(1).expect("there are three clients")))
            .await;
        self.check_order(buckets).await;
    }

    async fn check_jobs(&self, queue: &Queue) {
        // The first round lets the leases end, and buries the jobs that had their last attempt.
        for _ in 0..2 {
            for dead in queue.dead(None, 1_000).await.unwrap_or_default() {
                drop(queue.requeue(&dead.id).await);
            }
            while let Ok(Some(claim)) = queue.claim().wait(LEASE * 4).await {
                self.finish(&self.receive(claim)).await;
            }
        }
        let stats = queue.stats().await;
        let seen = self.waiting.lock();
        let lost: Vec<_> = seen
            .pushed
            .iter()
            .filter(|value| !seen.done.contains_key(*value))
            .collect();
        let is_empty = stats
            .as_ref()
            .is_ok_and(|stats| *stats == Default::default());
        self.expect(lost.is_empty() && is_empty, NO_JOB_IS_LOST, || {
            format!("{lost:?} are missing, {stats:?}")
        });
    }

    /// Waiters arrive one after the other while a node dies. The holder asks again while it releases.
    async fn check_order(&self, buckets: &[Bucket]) {
        let order = Mutex::new(Vec::new());
        let node = u32::try_from(self.below(3)).unwrap_or(0);
        let take = async |number: usize| {
            let bucket = buckets
                .iter()
                .cycle()
                .nth(number)
                .expect("there are clients");
            let lock = bucket
                .strong()
                .lock("line")
                .wait(Duration::from_secs(60))
                .await;
            order.lock().extend(lock.as_ref().map(|_| number));
            lock
        };
        let first = take(0).await;
        let waiters = join_all((1..=5).map(async |number| {
            self.sleep_ms(500 * number as u64).await;
            drop(take(number).await);
        }));
        let holder = async {
            self.sleep_ms(3_000).await;
            self.world.cluster.apply(&Fault::Kill { node });
            self.sleep_ms(10_000).await;
            // The new request arrives before the first waiter has heard of the release.
            let (_released, last) = join(join_all(first.iter().map(Lock::release)), take(6)).await;
            drop(last);
        };
        join(waiters, holder).await;
        self.expect(order.lock().iter().copied().eq(0..=6), IN_ORDER, || {
            format!("{order:?}")
        });
    }
}
