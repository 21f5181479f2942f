//! Transactions in strong buckets: several reads and writes that take effect atomically. Each read checks that
//! the earlier ones still hold, so the caller sees one snapshot ("opacity", Guerraoui and Kapałka, 2008). The
//! commit checks them once more, and writes all changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::bucket::{Bucket, StrongBucket};
use super::entry::Entry;
use super::options::{Ttl, after_retry, expiry, milliseconds};
use super::strong::{entry, transact};
use super::version::Version;
use ringkeep_base::Backoff;
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::Time;
use ringkeep_base::planted;
use ringkeep_base::sync::{Mutex, MutexGuard};
use ringkeep_commands::{Call, Command, Expected, FoundValue, pack};
use ringkeep_peers::{Caller, Naming, TransactRequest};
use ringkeep_ring::hash::tag;

/// Pauses after conflicts with other transactions.
const BACKOFF: Backoff = Backoff::from_ms(1, 64);
/// After this many conflicts, a transaction reserves its keys before each further run.
const CONFLICTS_MAX: u32 = 3;
/// The most keys that it reserves.
const RESERVED_MAX: usize = 16;
/// Up to this many earlier reads are checked with each read. With more, a read first tries to do without.
const CHECKED_AT_ONCE: usize = 8;

impl StrongBucket {
    /// Runs `steps`, then writes all of its changes atomically. All of its reads come from one snapshot. If
    /// another writer changes a key that it has read, it runs again. All keys need the same `{tag}`, unless the
    /// bucket is colocated.
    ///
    /// # Errors
    /// The error of `steps`, in which case nothing is written. `Timeout` if conflicts continue
    /// until the deadline. Otherwise as for a write.
    pub async fn transaction<T>(
        &self,
        steps: impl AsyncFnMut(&mut Transaction) -> Result<T>,
    ) -> Result<T> {
        let run = async { self.begin(None)?.repeat(steps).await };
        run.await
            .map_err(|error: Error| error.during("transaction"))
    }

    /// Repeats a transaction whose error had this [request](Error::request). The two calls take effect
    /// at most once. Returns `None` if the first one has taken effect: then `steps` does not run, and
    /// the first result is lost.
    ///
    /// # Errors
    /// `InvalidArgument` if the request belongs to another call. Otherwise as for `transaction`.
    pub async fn retry_transaction<T>(
        &self,
        request: &str,
        steps: impl AsyncFnMut(&mut Transaction) -> Result<T>,
    ) -> Result<Option<T>> {
        let run = async {
            let mut transaction = self.begin(None)?;
            if !transaction.retry(request).await? {
                return Ok(None);
            }
            transaction.repeat(steps).await.map(Some)
        };
        run.await
            .map_err(|error: Error| error.during("transaction"))
    }

    /// Starts a transaction that the caller commits. `timeout` covers the whole transaction.
    ///
    /// # Errors
    /// `InvalidArgument` if the timeout is out of range.
    pub fn begin(&self, timeout: Option<Duration>) -> Result<Transaction> {
        Ok(Transaction {
            bucket: self.0.clone(),
            deadline: self.deadline(timeout)?,
            operation: "transaction",
            steps: Mutex::new(Steps::new(BACKOFF, Duration::ZERO)),
            repeated: Mutex::default(),
            contention: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
        })
    }
}

/// Reads and writes that take effect atomically. See [`StrongBucket::transaction`]. Operations may overlap:
/// each waits for those that began before it.
///
/// After a commit, the transaction has ended, unless a conflict has emptied it. All operations then
/// fail with `InvalidArgument`.
#[derive(Debug)]
pub struct Transaction {
    bucket: Bucket,
    deadline: Deadline,
    /// The call that errors name.
    operation: &'static str,
    steps: Mutex<Steps>,
    repeated: Mutex<Repeated>,
    contention: Mutex<Contention>,
    /// Held during each request.
    turn: tokio::sync::Mutex<()>,
}

/// The earlier call that a transaction repeats, if any.
#[derive(Clone, Default, Debug)]
struct Repeated {
    /// The request of its error.
    request: Option<String>,
    /// The version at which it was canceled. `None` if it has taken effect, or may have.
    canceled: Option<Version>,
}

/// The conflicts of a transaction so far.
#[derive(Default, Debug)]
struct Contention {
    conflicts: u32,
    /// The first keys that it has read.
    keys: BTreeSet<Bytes>,
    /// The number under which it has reserved them at the leader. Other writers then wait for its commit.
    owner: Option<u64>,
}

impl Contention {
    /// The commands that reserve the keys for this time. Zero ends the reservation.
    fn reserve(&self, time_ms: u64) -> Vec<Call> {
        let Some(owner) = self.owner else {
            return Vec::new();
        };
        let call = |key: &Bytes| Command::Reserve.call([key.clone(), pack([owner, time_ms])]);
        self.keys.iter().map(call).collect()
    }
}

/// One run: the steps since the transaction began or became empty.
#[derive(Debug)]
struct Steps {
    /// The snapshot: the keys that were read, each with its value if it had one.
    seen: BTreeMap<Bytes, Option<FoundValue>>,
    changes: BTreeMap<Bytes, StagedWrite>,
    /// The commands that add jobs.
    pushes: Vec<Call>,
    /// Whether a read has found that the snapshot is outdated.
    conflicted: bool,
    ended: bool,
    /// Pauses after the next conflicts.
    backoff: Backoff,
    /// The time that earlier runs have taken.
    earlier: Duration,
    /// The time that this run has waited for the cluster.
    waited: Duration,
}

#[derive(Debug)]
struct StagedWrite {
    /// `None` deletes the key.
    value: Option<Bytes>,
    ttl: Option<Ttl>,
    /// Whether the transaction has read the key since this change.
    was_read: bool,
}

impl Steps {
    fn new(backoff: Backoff, earlier: Duration) -> Self {
        let seen = BTreeMap::new();
        let changes = BTreeMap::new();
        Self {
            seen,
            changes,
            pushes: Vec::new(),
            conflicted: false,
            ended: false,
            backoff,
            earlier,
            waited: Duration::ZERO,
        }
    }

    /// The commands which check that the snapshot is still current.
    fn checks(&self) -> impl Iterator<Item = Call> {
        let expected = |found: &FoundValue| Expected::Version(found.version);
        self.seen.iter().map(move |(key, found)| {
            Call::check(
                key.clone(),
                found.as_ref().map_or(Expected::Absent, expected),
            )
        })
    }

    /// Refuses keys with different tags, even if they happen to lie in one partition.
    fn check_tags(&self, bucket: &Bucket, next: Option<&Bytes>) -> Result<()> {
        let changed = self.changes.keys().chain(self.pushes.iter().map(Call::key));
        // All keys that were read have passed this check, so one stands for them. Only the commit checks all changes.
        let changed = changed.take(if next.is_some() { 1 } else { usize::MAX });
        let mut keys = self.seen.keys().take(1).chain(changed).chain(next);
        let Some(first) = keys.next() else {
            return Ok(());
        };
        let Some(other) = keys.find(|key| tag(key) != tag(first)) else {
            return Ok(());
        };
        // If the bucket is not known yet, its leader checks the keys.
        if bucket
            .resolve()
            .map_or(true, |resolved| resolved.topology.is_colocated(resolved.id))
        {
            return Ok(());
        }
        let shown = |key: &[u8]| {
            String::from_utf8_lossy(key)
                .chars()
                .take(64)
                .collect::<String>()
        };
        let first = shown(first);
        let other = shown(other);
        Err(Error::invalid(format!(
            "the keys {first:?} and {other:?} do not lie together: give them the same {{tag}}"
        )))
    }
}

impl Transaction {
    /// Sets the call that errors name, if it is not `transaction`.
    #[must_use]
    pub fn named(self, operation: &'static str) -> Self {
        Self { operation, ..self }
    }

    /// The part of this call that a repetition must share. Its function may lead to other commands.
    fn naming(&self) -> Naming {
        if self.operation == "update" {
            Naming::Key
        } else {
            Naming::Partition
        }
    }

    /// Runs `steps` until its changes take effect.
    async fn repeat<T>(&mut self, mut steps: impl AsyncFnMut(&mut Self) -> Result<T>) -> Result<T> {
        loop {
            let result = steps(self).await;
            // An error after a conflict means nothing: `commit` then returns false, and the steps run again.
            if result.is_err() && !self.conflicted() || self.commit().await? {
                return result;
            }
        }
    }

    /// Prepares to repeat an update or a transaction whose error had this [request](Error::request). Call
    /// this first. Returns false if the earlier call has taken effect, so that there is nothing left to
    /// do. Otherwise that call is canceled, and this transaction replaces it.
    ///
    /// # Errors
    /// `InvalidArgument` if the request belongs to another call. Otherwise as for a write.
    pub async fn retry(&self, request: &str) -> Result<bool> {
        let _turn = self.turn.lock().await;
        self.cancel(request.to_owned())
            .await
            .map_err(|error| self.complete(error))
    }

    /// Cancels the earlier call, unless it has taken effect. Returns whether it was canceled.
    async fn cancel(&self, request: String) -> Result<bool> {
        *self.repeated.lock() = Repeated {
            request: Some(request.clone()),
            canceled: None,
        };
        let resolved = self.bucket.resolve_or_wait(self.deadline).await?;
        let trace = self.bucket.env().trace();
        let cancel = TransactRequest::cancel(resolved.id, request, self.deadline, trace);
        let cancel = TransactRequest {
            naming: self.naming(),
            caller: Caller::EventLoop,
            ..cancel
        };
        let canceled = transact(&self.bucket, &resolved, cancel).await?.version;
        self.repeated.lock().canceled = canceled;
        Ok(canceled.is_some())
    }

    /// The request of the earlier call that this transaction repeats, as long as that may have taken effect.
    #[must_use]
    pub fn earlier_request(&self) -> Option<String> {
        let repeated = self.repeated.lock();
        if repeated.canceled.is_some() {
            return None;
        }
        repeated.request.clone()
    }

    /// Adds the operation to an error, and says so if an earlier call may have taken effect.
    fn complete(&self, error: Error) -> Error {
        planted!(RetriesForgetEffects => return error.during(self.operation));
        match self.earlier_request() {
            Some(request) => after_retry(&request, error),
            None => error,
        }
        .during(self.operation)
    }

    /// Reads a key. The transaction can only commit if nobody else changes the key before.
    ///
    /// # Errors
    /// `ConditionFailed` if another writer has changed a key that was read before: see `conflicted`. Otherwise
    /// the same as for a read.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>> {
        let found = self
            .find(key.into())
            .await
            .map_err(|error| self.complete(error))?;
        Ok(found.map(|found| found.value))
    }

    /// Like `get`, but also returns the version and expiry. A value that this transaction has
    /// written itself has version 0 and no expiry, because both are set by the commit.
    ///
    /// # Errors
    /// The same as for `get`.
    pub async fn read(&self, key: impl Into<Bytes>) -> Result<Entry> {
        let key = key.into();
        let read = async {
            let found = self.find(key.clone()).await?;
            let resolved = self.bucket.resolve_or_wait(self.deadline).await?;
            Ok(entry(&resolved, key, found))
        };
        read.await.map_err(|error: Error| self.complete(error))
    }

    /// Whether a read has failed because the snapshot is outdated. This run cannot commit any more, and its
    /// errors mean nothing: `commit` returns false, and the caller repeats its steps.
    #[must_use]
    pub fn conflicted(&self) -> bool {
        self.steps.lock().conflicted
    }

    async fn find(&self, key: Bytes) -> Result<Option<FoundValue>> {
        if let Some(change) = self.open_steps()?.changes.get_mut(&key) {
            change.was_read = true;
            return Ok(change.value.clone().map(|value| FoundValue {
                version: Time(0),
                expires: None,
                value,
            }));
        }
        let _turn = self.turn.lock().await;
        let (count, newest) = {
            let steps = self.open_steps()?;
            if steps.conflicted {
                return Err(outdated());
            }
            if let Some(found) = steps.seen.get(&key) {
                return Ok(found.clone());
            }
            steps.check_tags(&self.bucket, Some(&key))?;
            let versions = steps.seen.values().flatten().map(|found| found.version);
            (steps.seen.len(), versions.max())
        };
        let get = || Call::get(key.clone());
        let mut found = None;
        planted!(ReadsSkipValidation => found = self.run(vec![get()]).await?);
        if count > CHECKED_AT_ONCE {
            // Versions rise within a shard. So a value that is no newer than one of the snapshot belongs to it.
            let belongs = |value: &FoundValue| Some(value.version) <= newest;
            found = self.run(vec![get()]).await?.filter(belongs);
        }
        if found.is_none() {
            let steps = self.steps.lock().checks().chain([get()]).collect();
            found = match self.run(steps).await {
                Err(error) if error.kind() == ErrorKind::ConditionFailed => {
                    self.steps.lock().conflicted = true;
                    return Err(outdated());
                }
                found => found?,
            };
        }
        self.open_steps()?.seen.insert(key, found.clone());
        Ok(found)
    }

    /// Runs commands at once. Returns the value that the last one has read.
    async fn run(&self, calls: Vec<Call>) -> Result<Option<FoundValue>> {
        let before = self.deadline.age();
        let found = self.send(calls).await;
        self.steps.lock().waited += self.deadline.age().saturating_sub(before);
        found.map_err(|error| self.blame(error))
    }

    async fn send(&self, calls: Vec<Call>) -> Result<Option<FoundValue>> {
        let resolved = self.bucket.resolve_or_wait(self.deadline).await?;
        let Repeated {
            request: retry,
            canceled,
        } = self.repeated.lock().clone();
        let canceled = canceled.map(Version::time);
        let new = resolved.request(&self.bucket, calls, self.deadline);
        let request = TransactRequest {
            naming: self.naming(),
            retry,
            canceled,
            caller: Caller::EventLoop,
            ..new
        };
        transact(&self.bucket, &resolved, request)
            .await?
            .into_found()
    }

    /// Names the cause that has used up most of the time, if a request fails because the deadline has passed.
    fn blame(&self, error: Error) -> Error {
        let (earlier, waited) = {
            let steps = self.steps.lock();
            (steps.earlier, steps.waited)
        };
        let own = self.deadline.age().saturating_sub(earlier + waited);
        // The error stays if waiting for the cluster took the most time, or if enough time is left for it.
        if !error.retryable() || waited >= earlier.max(own) || self.deadline.remaining() > waited {
            return error;
        }
        let text = if earlier >= own {
            CONFLICTS.to_owned()
        } else {
            format!(
                "the deadline passed: the caller's own code took {} ms. Raise the timeout",
                own.as_millis()
            )
        };
        let request = error.request().map(str::to_owned);
        Error::new(ErrorKind::Timeout, text)
            .maybe_applied_if(error.maybe_applied())
            .with_request(request)
    }

    /// Writes a value when the transaction commits. If it has read the key, the value keeps its expiry.
    pub fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.change(key.into(), Some(value.into()), None);
    }

    /// Like `put`, with a new time to live.
    pub fn put_with_ttl(&self, key: impl Into<Bytes>, value: impl Into<Bytes>, ttl: Ttl) {
        self.change(key.into(), Some(value.into()), Some(ttl));
    }

    /// Deletes a key when the transaction commits.
    pub fn delete(&self, key: impl Into<Bytes>) {
        self.change(key.into(), None, None);
    }

    /// Adds a job to a queue when the transaction commits. The name needs the `{tag}` of the keys.
    pub fn push(&self, queue: impl Into<Bytes>, value: impl Into<Bytes>, delay: Duration) {
        self.push_traced(queue, value, delay, None);
    }

    /// Like `push`, with a [`traceparent`](crate::Push::traceparent).
    pub fn push_traced(
        &self,
        queue: impl Into<Bytes>,
        value: impl Into<Bytes>,
        delay: Duration,
        traceparent: Option<String>,
    ) {
        let push = crate::recipes::queue::push(queue.into(), value.into(), delay, traceparent);
        self.steps.lock().pushes.push(push);
    }

    pub(super) fn change(&self, key: Bytes, value: Option<Bytes>, ttl: Option<Ttl>) {
        let mut steps = self.steps.lock();
        let before = steps.changes.get(&key);
        let was_read =
            steps.seen.contains_key(&key) || before.is_some_and(|change| change.was_read);
        let keeps = was_read && value.is_some();
        planted!(ChangesDropExpiry => let keeps = false);
        let kept = if keeps {
            before.map_or(Some(Ttl::Keep), |change| change.ttl)
        } else {
            None
        };
        steps.changes.insert(
            key,
            StagedWrite {
                value,
                ttl: ttl.or(kept),
                was_read,
            },
        );
    }

    /// Checks that the transaction has not ended.
    ///
    /// # Errors
    /// `InvalidArgument` if it has.
    pub fn check(&self) -> Result<()> {
        self.open_steps().map(drop)
    }

    fn open_steps(&self) -> Result<MutexGuard<'_, Steps>> {
        let steps = self.steps.lock();
        if steps.ended {
            return Err(Error::invalid(
                "the transaction has ended: begin a new transaction",
            ));
        }
        Ok(steps)
    }

    /// Commits all changes and returns true. If another writer has changed a key that was read,
    /// nothing is written and it returns false. The transaction is then empty again, and the caller
    /// repeats its steps.
    ///
    /// # Errors
    /// `Timeout` if conflicts continue until the deadline. Otherwise as for a write.
    pub fn commit(&self) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move { self.write().await.map_err(|error| self.complete(error)) })
    }

    async fn write(&self) -> Result<bool> {
        let _turn = self.turn.lock().await;
        let Some(steps) = self.end()? else {
            return self.after_conflict().await.map(|()| false);
        };
        if steps.is_empty() {
            return Ok(true);
        }
        match self.run(steps).await {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == ErrorKind::ConditionFailed => {
                let repeated = self.repeated.lock().request.clone();
                // A canceled call can be replaced once. So cancel it again before the next attempt.
                if let Some(request) = repeated
                    && !self.cancel(request).await?
                {
                    return Ok(true);
                }
                self.after_conflict().await.map(|()| false)
            }
            Err(error) => Err(error),
        }
    }

    /// Ends the transaction. Returns what is to be committed, or `None` after a conflict.
    fn end(&self) -> Result<Option<Vec<Call>>> {
        let mut steps = self.open_steps()?;
        steps.ended = true;
        let mut contention = self.contention.lock();
        // If this run fails too, the next one reserves its keys.
        if contention.conflicts + 1 >= CONFLICTS_MAX {
            let room = RESERVED_MAX.saturating_sub(contention.keys.len());
            contention
                .keys
                .extend(steps.seen.keys().take(room).cloned());
        }
        if steps.conflicted {
            return Ok(None);
        }
        steps.check_tags(&self.bucket, None)?;
        let changes = std::mem::take(&mut steps.changes)
            .into_iter()
            .map(|(key, change)| match change.value {
                Some(value) => Call::put(key, value, expiry(change.ttl)),
                None => Call::delete(key),
            });
        let resolved = self.bucket.resolve().ok();
        let changes = changes.map(|call| match &resolved {
            Some(resolved) => resolved.sparing_collections(call),
            None => call,
        });
        let pushes = std::mem::take(&mut steps.pushes);
        let mut calls = contention.reserve(0);
        calls.extend(steps.checks().chain(changes).chain(pushes));
        steps.seen.clear();
        Ok(Some(calls))
    }

    /// Counts a conflict. After several, it reserves the keys, so that the next run gets its turn. Returns whether it
    /// has. A reader's token cannot.
    async fn reserve(&self) -> bool {
        let calls = {
            let took = self
                .deadline
                .age()
                .saturating_sub(self.steps.lock().earlier);
            let mut contention = self.contention.lock();
            contention.conflicts += 1;
            if contention.conflicts >= CONFLICTS_MAX {
                contention
                    .owner
                    .get_or_insert_with(|| self.bucket.env().random());
            }
            // The reservation must outlast the next run: four times as long as the last one, plus 20 ms.
            contention.reserve(milliseconds(took).saturating_mul(4).saturating_add(20))
        };
        let send = async {
            let resolved = self.bucket.resolve_or_wait(self.deadline).await?;
            let request = resolved.request(&self.bucket, calls.clone(), self.deadline);
            transact(
                &self.bucket,
                &resolved,
                TransactRequest {
                    caller: Caller::EventLoop,
                    ..request
                },
            )
            .await
        };
        let is_reserved = !calls.is_empty() && send.await.is_ok();
        if !is_reserved {
            self.contention.lock().owner = None;
        }
        is_reserved
    }

    /// Reserves the keys or pauses, then empties the transaction for another attempt.
    async fn after_conflict(&self) -> Result<()> {
        let env = self.bucket.env();
        let mut backoff = self.steps.lock().backoff;
        if !self.reserve().await {
            env.sleep(backoff.jittered(env).min(self.deadline.remaining()))
                .await;
        }
        if self.deadline.passed() {
            return Err(Error::new(ErrorKind::Timeout, CONFLICTS));
        }
        *self.steps.lock() = Steps::new(backoff, self.deadline.age());
        Ok(())
    }
}

const CONFLICTS: &str = "other writers changed the same keys until the deadline passed: try again, raise the timeout, or spread \
    the writes over more keys";

/// The error of a read that would break the snapshot.
fn outdated() -> Error {
    let text =
        "another writer has changed a key that the transaction has read, so it will run again";
    Error::new(ErrorKind::ConditionFailed, text)
}
