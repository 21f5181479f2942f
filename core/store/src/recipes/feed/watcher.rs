//! The task behind a watch or a mirror. It reads the keys that its feed names, scans its range at the start and after
//! a gap, and reports what differs from the versions that it knows. Each read begins after the previous one has ended,
//! so a key never goes back.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::sync::Notify;
use tokio::task::coop::consume_budget;
use tokio::time::Instant;

use super::mailbox::Mailbox;
use super::values::Values;
use super::{Listener, Registration, closed, listen, unavailable};
use crate::batches::{Many, run_each};
use crate::bucket::Resolved;
use crate::{Bucket, TimeLimit, Version};
use ringkeep_base::Backoff;
use ringkeep_base::capacity::ITEM_BYTES;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{Actor, Dot, Time};
use ringkeep_base::planted;
use ringkeep_base::sync::Mutex;
use ringkeep_causality::{Record, encoding};
use ringkeep_commands::{Command, FoundValue};
use ringkeep_peers::{Caller, ReadRequest, ScanRequest, Scanned, gone};
use ringkeep_ring::{Consistency, Kind, Level, Resolver, need_of};
use ringkeep_wire::feed::Topic;

/// Most bytes of the names that wait for a watcher. Beyond that, it scans instead.
const NAME_BYTES_MAX: usize = 8 << 20;
/// Most keys of one read, and of one page of a scan.
const READ_KEYS: usize = 64;
const PAGE_KEYS: u32 = 1_024;
/// Pauses after failed reads.
const BACKOFF: Backoff = Backoff::from_ms(20, 500);
/// The pause before a value is read again that has outlived its expiry by the feed's clock.
const EXPIRY_RETRY_MS: u64 = 200;
/// The longest wait for an expiry, because the clock may be set.
const EXPIRY_WAIT_MAX: Duration = Duration::from_secs(30);
/// How often a watcher looks whether it has waited too long for its members.
const STALL_INTERVAL: Duration = Duration::from_millis(250);
/// The version of a name that must be read in any case.
const UNKNOWN: Time = Time::MAX;
const QUORUM: Level = Level::Consistency(Consistency::Quorum);

/// The state that a watcher shares with its feed and its handle.
#[derive(Debug, Default)]
pub(super) struct Shared {
    work: Mutex<Work>,
    /// Wakes the task.
    pub(super) wake: Notify,
    /// Signals that work was finished.
    progressed: Notify,
    /// The changes of a watch. A mirror only uses its errors.
    pub(super) changes: Mailbox<Change>,
    pub(super) values: Option<Values>,
}

/// The work that is not finished.
#[derive(Debug, Default)]
struct Work {
    /// The keys that the feed has named, each with the version of its latest change.
    names: BTreeMap<Bytes, Time>,
    name_bytes: usize,
    /// The beginning of `names`, of those that the task has taken, of the need for a scan, and of the running one.
    named: Option<Mark>,
    reading: Option<Mark>,
    missed: Option<Mark>,
    scanning: Option<Mark>,
    /// The number of the last mark.
    marks: u64,
    /// Whether the first page of the first scan has been read.
    has_page: bool,
    /// Why the task makes no progress, and since when.
    failure: Option<(Error, Instant)>,
}

/// The beginning of some work.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Mark {
    number: u64,
    /// The work has no changes from before this time.
    complete: Instant,
}

impl Work {
    fn mark(&mut self, complete: Instant) -> Mark {
        self.marks += 1;
        Mark {
            number: self.marks,
            complete,
        }
    }

    fn unfinished(&self) -> impl Iterator<Item = Mark> {
        [self.named, self.reading, self.missed, self.scanning]
            .into_iter()
            .flatten()
    }

    fn add(&mut self, key: &[u8], version: Time, mark: Mark) {
        self.named = earlier(self.named, Some(mark));
        if let Some(named) = self.names.get_mut(key) {
            *named = version.max(*named);
        } else if self.name_bytes < NAME_BYTES_MAX {
            self.names.insert(Bytes::copy_from_slice(key), version);
            self.name_bytes += ITEM_BYTES + key.len();
        } else {
            self.missed = earlier(self.missed, Some(mark));
        }
    }
}

fn earlier(one: Option<Mark>, other: Option<Mark>) -> Option<Mark> {
    one.into_iter().chain(other).min()
}

impl Listener for Shared {
    fn changed(&self, key: &Bytes, version: Time, complete: Instant) {
        let mut work = self.work.lock();
        let mark = work.mark(complete);
        work.add(key, version, mark);
        self.wake.notify_one();
    }

    fn missed(&self, complete: Instant) {
        let mut work = self.work.lock();
        work.missed = earlier(work.missed, Some(work.mark(complete)));
        self.wake.notify_one();
    }

    fn ended(&self, reason: &Error) {
        self.changes.end(reason);
        if let Some(values) = &self.values {
            values.end();
        }
        self.wake.notify_one();
        self.progressed.notify_waiters();
    }
}

/// The handle of a watcher's task. Dropping it ends the task.
#[derive(Debug)]
pub(super) struct Watcher {
    pub(super) bucket: Bucket,
    pub(super) shared: Arc<Shared>,
    registration: Registration,
}

impl Watcher {
    /// Starts a watcher, and waits for its first page. It reports an error whenever it has stalled for `patience`.
    pub(super) async fn start(
        bucket: Bucket,
        topic: Topic,
        values: Option<Values>,
        patience: Duration,
        deadline: Deadline,
    ) -> Result<Self> {
        let shared = Arc::new(Shared {
            values,
            ..Shared::default()
        });
        let now = bucket.env().now();
        // This asks for the first scan.
        shared.missed(now);
        let registration =
            listen(&bucket, topic.clone(), Arc::clone(&shared) as _, deadline).await?;
        let task = Task {
            bucket: bucket.clone(),
            shared: Arc::clone(&shared),
            registration: registration.clone(),
            topic,
            patience,
            known: BTreeMap::new(),
            expiries: BTreeSet::new(),
            reading: BTreeMap::new(),
            failed: Vec::new(),
            cursor: None,
            rested: now,
        };
        bucket.env().spawn(task.run());
        let watcher = Self {
            bucket,
            shared,
            registration,
        };
        watcher
            .wait(deadline, |work| work.has_page)
            .await
            .map(|()| watcher)
    }

    /// Waits until the work that is known now is finished.
    pub(super) async fn finish(&self, deadline: Deadline) -> Result<()> {
        let last = self.shared.work.lock().marks;
        self.wait(deadline, |work| {
            work.unfinished().all(|mark| mark.number > last)
        })
        .await
    }

    /// Waits until the first scan has ended.
    pub(super) async fn finish_first_scan(&self, deadline: Deadline) -> Result<()> {
        // The first scan has the mark 1.
        self.wait(deadline, |work| {
            work.unfinished().all(|mark| mark.number > 1)
        })
        .await
    }

    /// Waits until all writes that a majority has confirmed before are reported.
    pub(super) async fn sync(&self, deadline: Deadline) -> Result<()> {
        self.shared.changes.check()?;
        let feed = &self.registration.feed;
        let revision = feed.revise(&mut feed.state.lock());
        feed.confirm(revision, deadline).await?;
        // In an eventual bucket, the read after a name may have asked only owners that the write had not reached.
        if self.bucket.resolve_or_wait(deadline).await?.kind == Kind::Eventual {
            self.shared.missed(feed.state.lock().coverage.complete);
        }
        self.finish(deadline).await
    }

    async fn wait(&self, deadline: Deadline, is_done: impl Fn(&Work) -> bool) -> Result<()> {
        let done = deadline.limit(async {
            loop {
                let progressed = self.shared.progressed.notified();
                // Check the work before the size: a mirror that drops its contents also ends its work.
                let is_done = is_done(&self.shared.work.lock());
                self.shared.changes.check()?;
                if let Some(values) = &self.shared.values {
                    values.check_size()?;
                }
                if is_done {
                    return Ok(());
                }
                progressed.await;
            }
        });
        done.await.map_err(|late| {
            self.shared
                .work
                .lock()
                .failure
                .clone()
                .map_or(late, |(error, _)| error)
        })?
    }

    /// The time since the watcher last had all changes.
    pub(super) fn age(&self) -> Duration {
        // First, because the feed names keys before it advances.
        let complete = self.registration.feed.state.lock().coverage.complete;
        let complete = self
            .shared
            .work
            .lock()
            .unfinished()
            .map(|mark| mark.complete)
            .fold(complete, Instant::min);
        self.bucket.env().now().saturating_duration_since(complete)
    }

    pub(super) fn close(&self) {
        self.registration
            .leave(&closed(if self.shared.values.is_some() {
                "mirror"
            } else {
                "watch"
            }));
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.close();
    }
}

/// The value of a key.
struct Found {
    dot: Dot,
    expires: Option<u64>,
    value: Bytes,
}

/// The position of a scan.
struct Cursor {
    /// The last key that it has compared.
    after: Option<Bytes>,
    began: Instant,
}

struct Task {
    bucket: Bucket,
    shared: Arc<Shared>,
    registration: Registration,
    topic: Topic,
    patience: Duration,
    /// The keys that have a value.
    known: BTreeMap<Bytes, KnownKey>,
    expiries: BTreeSet<(u64, Bytes)>,
    /// The names of this round. Later ones wait for the next, so that busy keys cannot starve others.
    reading: BTreeMap<Bytes, Time>,
    failed: Vec<Bytes>,
    cursor: Option<Cursor>,
    /// No scan begins before this time, which follows the last scan by as long as that took, at most a second.
    rested: Instant,
}

#[derive(Clone, Copy)]
struct KnownKey {
    /// The write that stored the value.
    dot: Dot,
    /// The time of the key's entry in `expiries`.
    due: Option<u64>,
}

impl Task {
    async fn run(mut self) {
        let env = self.bucket.env().clone();
        let mut backoff = BACKOFF;
        let feed = Arc::clone(&self.registration.feed);
        let shared = Arc::clone(&self.shared);
        while shared.changes.check().is_ok() {
            if !shared.changes.is_empty() {
                // A slow consumer causes no reads.
                shared.wake.notified().await;
                continue;
            }
            let confirmed = feed.confirmed.notified();
            let blocked = self.take_work();
            let is_idle = self.reading.is_empty() && self.cursor.is_none();
            let stepped = if is_idle { Ok(()) } else { self.step().await };
            if !self.failed.is_empty() && stepped.is_ok() {
                continue;
            }
            self.report(stepped.as_ref().err().map(unavailable).or(blocked.clone()));
            if stepped.is_err() && self.reading.is_empty() {
                env.sleep(backoff.jittered(&env)).await;
            } else if is_idle {
                backoff = BACKOFF;
                let pause = self.pause(blocked.is_some());
                tokio::select! {
                    biased;
                    () = shared.wake.notified() => {}
                    () = confirmed, if blocked.is_some() => {}
                    () = async { env.sleep(pause.unwrap_or_default()).await }, if pause.is_some() => {}
                }
            }
            // Reads of this process's own node may never have to wait.
            consume_budget().await;
        }
    }

    /// Begins the next round of names and the next scan, if they are due. Returns why a scan cannot begin.
    fn take_work(&mut self) -> Option<Error> {
        let Registration { feed, revision } = &self.registration;
        let now = feed.env().now();
        let now_ms = feed.unix_ms();
        // Under the lock of the feed, no link can fail between the check and the start of the scan.
        let state = feed.state.lock();
        let mut work = self.shared.work.lock();
        // A change before the first page would wait for an application that still waits for that page.
        if self.reading.is_empty() && work.has_page {
            if let Some(mark) = work.reading.take() {
                for key in self.failed.drain(..) {
                    work.add(&key, UNKNOWN, mark);
                }
            }
            while let Some((_, key)) = self.expiries.first().filter(|(due, _)| *due <= now_ms) {
                let mark = work.mark(state.coverage.complete);
                work.add(key, UNKNOWN, mark);
                self.expiries.pop_first();
            }
            self.reading = std::mem::take(&mut work.names);
            work.reading = work.named.take();
            work.name_bytes = 0;
            self.shared.progressed.notify_waiters();
        }
        if work.missed.is_none() || self.cursor.is_some() {
            return None;
        }
        let partition = state
            .listeners
            .get(revision)
            .and_then(|entry| entry.partition);
        if !state.coverage.confirms(*revision) || !state.coverage.covers(partition) {
            let silent = Error::new(ErrorKind::Timeout, "the deadline passed");
            return Some(unavailable(state.failure.as_ref().unwrap_or(&silent)));
        }
        if now >= self.rested {
            self.cursor = Some(Cursor {
                after: None,
                began: now,
            });
            work.scanning = work.missed.take();
        }
        None
    }

    /// How long an idle task may sleep.
    fn pause(&self, is_blocked: bool) -> Option<Duration> {
        let feed = &self.registration.feed;
        let until =
            |(due, _): &(u64, Bytes)| Duration::from_millis(due.saturating_sub(feed.unix_ms()));
        let expiry = self
            .expiries
            .first()
            .map(|first| until(first).min(EXPIRY_WAIT_MAX));
        let scan = if is_blocked {
            Some(STALL_INTERVAL.max(self.patience / 8))
        } else if self.shared.work.lock().missed.is_some() {
            Some(self.rested.saturating_duration_since(feed.env().now()))
        } else {
            None
        };
        expiry.into_iter().chain(scan).min()
    }

    /// Tells the application if the task has stalled for too long.
    fn report(&self, failure: Option<Error>) {
        let now = self.bucket.env().now();
        let mut work = self.shared.work.lock();
        let before = work.failure.take();
        let Some(error) = failure else {
            if before.is_some() {
                self.shared.changes.fill(|changes| changes.warning = None);
            }
            return;
        };
        let mut since = before.map_or(now, |(_, since)| since);
        if now.saturating_duration_since(since) >= self.patience {
            self.shared
                .changes
                .fill(|changes| changes.warning = Some(error.clone()));
            since = now;
        }
        work.failure = Some((error, since));
    }

    /// Reads some named keys, and a page of the scan.
    async fn step(&mut self) -> Result<()> {
        let is_news = |(key, version): &(Bytes, Time)| {
            self.known
                .get(key)
                .is_none_or(|known| known.dot.time < *version)
        };
        let names = std::iter::from_fn(|| self.reading.pop_first()).filter(is_news);
        let keys: Vec<_> = names.take(READ_KEYS).map(|(key, _)| key).collect();
        let read = self.read(keys).await;
        self.scan_page().await.and(read)
    }

    async fn resolve(&self) -> Result<(Resolved, Deadline)> {
        let deadline = self.bucket.deadline(None)?;
        let resolved = self.bucket.resolve_or_wait(deadline).await?;
        let id = self.registration.feed.bucket;
        if resolved.id == id {
            Ok((resolved, deadline))
        } else {
            Err(gone(id))
        }
    }

    /// Reads keys, and reports their changes. Those that fail are kept for the next round.
    async fn read(&mut self, keys: Vec<Bytes>) -> Result<()> {
        if keys.is_empty() {
            return Ok(());
        }
        let (resolved, deadline) = self
            .resolve()
            .await
            .inspect_err(|_| self.failed.extend(keys.clone()))?;
        let mut found = Vec::new();
        let mut ended = Ok(());
        for (key, result) in keys
            .iter()
            .zip(read(&self.bucket, &resolved, &keys, deadline).await)
        {
            match result {
                Ok(value) => found.push((key.clone(), value)),
                Err(error) => {
                    self.failed.push(key.clone());
                    ended = Err(error);
                }
            }
        }
        self.compare(resolved.kind, found);
        ended
    }

    /// Compares the next page of the scan, if one runs, with the known keys.
    async fn scan_page(&mut self) -> Result<()> {
        let Some(Cursor { after, began }) = &self.cursor else {
            return Ok(());
        };
        let after = after.clone();
        let began = *began;
        let (resolved, deadline) = self.resolve().await?;
        let (mut found, last) = if self.topic.is_prefix {
            page(
                &self.bucket,
                &resolved,
                &self.topic.name,
                after.clone(),
                deadline,
            )
            .await?
        } else {
            let key = [self.topic.name.clone()];
            let value = read(&self.bucket, &resolved, &key, deadline)
                .await
                .pop()
                .transpose()?
                .flatten();
            (vec![(self.topic.name.clone(), value)], None)
        };
        let range = (
            after.map_or(Bound::Unbounded, Bound::Excluded),
            last.clone().map_or(Bound::Unbounded, Bound::Included),
        );
        let lacks = |key: &&Bytes| {
            found
                .binary_search_by(|(listed, _)| listed.cmp(key))
                .is_err()
        };
        let deleted: Vec<_> = self
            .known
            .range(range)
            .map(|(key, _)| key)
            .filter(lacks)
            .cloned()
            .collect();
        planted!(ScansKeepDeletedKeys => let deleted = Vec::new());
        found.extend(deleted.into_iter().map(|key| (key, None)));
        self.compare(resolved.kind, found);
        // A mirror that has become too large has given up the scan in `compare`.
        if self.cursor.is_none() {
            return Ok(());
        }
        let now = self.bucket.env().now();
        let mut work = self.shared.work.lock();
        work.has_page = true;
        self.cursor = last.map(|last| Cursor {
            after: Some(last),
            began,
        });
        if self.cursor.is_none() {
            work.scanning = None;
            if let Some(values) = &self.shared.values {
                values.complete();
            }
            self.rested = now
                + now
                    .saturating_duration_since(began)
                    .min(Duration::from_secs(1));
        }
        self.shared.progressed.notify_waiters();
        Ok(())
    }

    /// Reports the keys that differ from what is known.
    fn compare(&mut self, kind: Kind, found: Vec<(Bytes, Option<Found>)>) {
        let mut changes = Vec::new();
        let retry_ms = self.registration.feed.unix_ms() + EXPIRY_RETRY_MS;
        for (key, found) in found {
            let (key, known) = match self.known.remove_entry(&key) {
                Some((key, known)) => (key, Some(known)),
                // A slice would keep its whole page in memory.
                None => (Bytes::copy_from_slice(&key), None),
            };
            let before = known.map(|known| known.dot);
            if let Some(due) = known.and_then(|known| known.due) {
                self.expiries.remove(&(due, key.clone()));
            }
            if let Some(Found { dot, expires, .. }) = found {
                let due = expires.map(|expires| {
                    if before == Some(dot) {
                        expires.max(retry_ms)
                    } else {
                        expires
                    }
                });
                if let Some(due) = due {
                    self.expiries.insert((due, key.clone()));
                }
                self.known.insert(key.clone(), KnownKey { dot, due });
            }
            let dot = found.as_ref().map(|found| found.dot);
            if dot != before {
                let version = match kind {
                    Kind::Strong => dot.map(|dot| Version::from(dot.time)),
                    Kind::Eventual => None,
                };
                changes.push(Change {
                    key,
                    value: found.map(|found| found.value),
                    version,
                });
            }
        }
        if changes.is_empty() {
            return;
        }
        if let Some(values) = &self.shared.values {
            if let Err(pause) = values.apply(changes) {
                self.begin_again(pause);
            }
        } else {
            self.shared.changes.fill(|queue| {
                for change in changes {
                    // The size does not matter: the task reads on only once the queue is empty.
                    queue.push(change, 0);
                }
            });
        }
    }

    /// Forgets all keys, and scans again after a pause.
    fn begin_again(&mut self, pause: Duration) {
        self.known.clear();
        self.expiries.clear();
        self.reading.clear();
        self.cursor = None;
        self.rested = self.bucket.env().now() + pause;
        self.shared
            .missed(self.registration.feed.state.lock().coverage.complete);
        self.shared.progressed.notify_waiters();
    }
}

/// Reads keys from their leaders, or from a majority of their owners.
async fn read(
    bucket: &Bucket,
    resolved: &Resolved,
    keys: &[Bytes],
    deadline: Deadline,
) -> Vec<Result<Option<Found>>> {
    if resolved.kind == Kind::Strong {
        // A name can arrive before its commit. The holder of a read lease would still answer with the old value.
        let command = Command::GetLatest;
        planted!(WatchersReadLocally => let command = Command::Get);
        let calls: Vec<_> = keys.iter().map(|key| command.call([key.clone()])).collect();
        let many = Many {
            limit: TimeLimit(Some(deadline)),
            caller: Caller::Thread,
            stale: false,
        };
        let replies = run_each(bucket, resolved, &calls.into(), many)
            .await
            .into_iter();
        return replies
            .map(|replied| Ok(replied?.0.into_found().and_then(strong_value)))
            .collect();
    }
    let read_key = |key: &Bytes| {
        let reading = bucket.store.driver.read(
            resolved.cluster(),
            ReadRequest {
                reply_bytes_max: u32::MAX,
                bucket: resolved.id,
                key: key.clone(),
                level: QUORUM,
                need: need_of(QUORUM),
                sloppy: false,
                deadline,
                caller: Caller::Thread,
                trace: bucket.env().trace(),
            },
        );
        async move {
            let (record, now) = deadline.limit(reading).await??;
            Ok(record
                .as_ref()
                .map(encoding::decode)
                .transpose()?
                .and_then(|record| shown(resolved, &record, now)))
        }
    };
    join_all(keys.iter().map(read_key)).await
}

/// Reads the page of a range after a key. Also returns its last key, unless the range ends with it.
async fn page(
    bucket: &Bucket,
    resolved: &Resolved,
    prefix: &Bytes,
    after: Option<Bytes>,
    deadline: Deadline,
) -> Result<(Vec<(Bytes, Option<Found>)>, Option<Bytes>)> {
    let scanning = bucket.store.driver.scan(
        resolved.cluster(),
        ScanRequest {
            reply_bytes_max: None,
            bucket: resolved.id,
            inclusive: after.is_none(),
            after: after.unwrap_or_else(|| prefix.clone()),
            prefix: prefix.clone(),
            end: Bytes::new(),
            items_max: PAGE_KEYS,
            level: QUORUM,
            need: need_of(QUORUM),
            sloppy: false,
            deadline,
            caller: Caller::Thread,
            trace: bucket.env().trace(),
        },
    );
    Ok(match deadline.limit(scanning).await?? {
        Scanned::Strong(page) => {
            let last = page
                .items
                .last()
                .map(|(key, _)| Bytes::copy_from_slice(key))
                .unwrap_or_default();
            // Version 0 marks a large value that the list has left out, and that was deleted before it was read.
            let value = |found: FoundValue| {
                if found.version > Time(0) {
                    strong_value(found)
                } else {
                    None
                }
            };
            (
                page.items
                    .into_iter()
                    .map(|(key, found)| (key, value(found)))
                    .collect(),
                page.more.then_some(last),
            )
        }
        Scanned::Eventual(page) => {
            let found = page
                .items
                .into_iter()
                .map(|(key, record)| (key, shown(resolved, &record, page.now)));
            (found.collect(), page.more.then_some(page.last))
        }
    })
}

/// A collection of a Redis client counts as absent.
fn strong_value(
    FoundValue {
        version,
        expires,
        value,
    }: FoundValue,
) -> Option<Found> {
    let dot = Dot {
        time: version,
        actor: Actor::default(),
    };
    (!ringkeep_commands::collections::is_collection(&value)).then_some(Found {
        dot,
        expires,
        value,
    })
}

/// The value of a record. Of several siblings, it is the newest.
fn shown(resolved: &Resolved, record: &Record, now: Time) -> Option<Found> {
    let now = now.unix_ms();
    let sibling = if resolved.resolver == Resolver::Siblings {
        record.live(now).last()
    } else {
        record.shown(now)
    }?;
    Some(Found {
        dot: sibling.dot,
        expires: sibling.expires,
        value: sibling.value(now)?.clone(),
    })
}

/// The new state of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    /// The key.
    pub key: Bytes,
    /// The value, or `None` after a delete or an expiry. Of several siblings, it is the newest.
    pub value: Option<Bytes>,
    /// The version of the value in a strong bucket.
    pub version: Option<Version>,
}
