//! Clients that compete for locks, and clients that give up on theirs. An observer calls `check` on every lock.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use ringkeep::{Bucket, Lock};

use super::Run;

/// While `check` succeeds, nobody else has the lock, and nobody has had a greater fence.
pub const ONE_HOLDER: &str = "a lock has one holder, with the greatest fence";
/// Once `check` has failed, it always does.
pub const LOST_IS_FINAL: &str = "a lost lock stays lost";
/// A lock becomes free after a release or a failed call, long before its ttl ends.
pub const LOCK_IS_FREED: &str = "a lock that nobody holds becomes free";

/// The ttl of the locks for which clients compete.
const SHORT: Duration = Duration::from_secs(2);
/// The ttl of the locks that only a release can free during a run.
const LONG: Duration = Duration::from_secs(100);

/// All locks of a run. They are kept to its end, as a variable in a program would keep them.
#[derive(Default)]
pub(super) struct Holders {
    held: Mutex<Vec<Held>>,
    /// The keys of all locks with the long ttl.
    abandoned: Mutex<Vec<String>>,
}

struct Held {
    key: String,
    lock: Arc<Lock>,
    /// Whether a `check` has failed.
    is_over: bool,
}

impl Run<'_> {
    /// Takes one of two locks, holds it for a while and releases it, again and again.
    pub(super) async fn compete(&self, bucket: &Bucket) {
        while self.is_on() {
            let key = format!("shared {}", self.below(2));
            let wait = Duration::from_millis(self.below(2_000));
            if let Ok(lock) = bucket
                .strong()
                .lock(key.clone())
                .ttl(SHORT)
                .wait(wait)
                .await
            {
                self.hold(key, lock, self.below(4_000)).await;
            }
            self.sleep_ms(self.below(200)).await;
        }
    }

    /// Takes locks that nobody else wants. Some calls are canceled.
    pub(super) async fn abandon_locks(&self, bucket: &Bucket) {
        while self.is_on() {
            let key = format!("own {}", self.locks.abandoned.lock().len());
            self.locks.abandoned.lock().push(key.clone());
            let patience = self
                .world
                .env
                .deadline(Duration::from_millis(self.below(100)));
            if let Ok(Ok(lock)) = patience
                .limit(bucket.strong().lock(key.clone()).ttl(LONG).into_future())
                .await
            {
                self.hold(key, lock, self.below(500)).await;
            }
            self.sleep_ms(self.below(1_000)).await;
        }
    }

    async fn hold(&self, key: String, lock: Lock, for_ms: u64) {
        self.note(&format!("{key} is held with fence {}", lock.fence()));
        self.succeeded();
        let lock = Arc::new(lock);
        self.locks.held.lock().push(Held {
            key: key.clone(),
            lock: Arc::clone(&lock),
            is_over: false,
        });
        self.observe();
        self.sleep_ms(for_ms).await;
        let released = lock.release().await;
        self.note(&format!(
            "{key} with fence {} is released: {released:?}",
            lock.fence()
        ));
    }

    pub(super) async fn watch_holders(&self) {
        while self.is_on() {
            self.observe();
            self.sleep_ms(20).await;
        }
    }

    fn observe(&self) {
        let mut all = self.locks.held.lock();
        for held in all.iter_mut() {
            let holds = held.lock.check().is_ok();
            self.expect(!(holds && held.is_over), LOST_IS_FINAL, || {
                format!("{} is held again", held.key)
            });
            held.is_over = !holds;
        }
        for held in all.iter().filter(|held| !held.is_over) {
            let fence = held.lock.fence();
            let is_later = |other: &&Held| other.key == held.key && other.lock.fence() >= fence;
            let count = all.iter().filter(is_later).count();
            self.expect(count == 1, ONE_HOLDER, || {
                format!("{} with fence {fence} has a successor", held.key)
            });
        }
    }

    /// Checks that all locks are free after the faults.
    pub(super) async fn check_locks(&self, bucket: &Bucket) {
        let abandoned = self.locks.abandoned.lock().clone();
        for key in abandoned
            .into_iter()
            .chain(["shared 0", "shared 1"].map(str::to_owned))
        {
            let taken = bucket.strong().lock(key.clone()).wait(SHORT * 3).await;
            self.expect(taken.is_ok(), LOCK_IS_FREED, || format!("{key}: {taken:?}"));
        }
    }
}
