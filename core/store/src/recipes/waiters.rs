//! The calls of a store that wait for a lock or a job. All waiters in a shard share one long poll, with which the
//! store fetches their signals from the leader. See `ringkeep_commands::Lines`.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use crate::bucket::Bucket;
use crate::driver::Driver;
use crate::handle::StoreInner;
use crate::strong::no_reply;
use ringkeep_base::Backoff;
use ringkeep_base::env::{Deadline, Env};
use ringkeep_base::error::{ErrorKind, Result};
use ringkeep_base::sync::Mutex;
use ringkeep_commands::{Call, Command, Outcome, POLL_MS, Reply, Ticket, pack, unpack};
use ringkeep_peers::TransactRequest;
use ringkeep_ring::shard::ShardId;

/// The timeout of a poll. A leader that hangs is noticed after this time.
const POLL_TIMEOUT: Duration = Duration::from_millis(POLL_MS * 3 / 2);
/// Pauses after failed polls.
const BACKOFF: Backoff = Backoff::from_ms(20, 500);
/// How many waiters of a shard ask for a lost place at the same time. All together would overload the leader. It would
/// then refuse the poll, too, and drop their places again.
const REJOINS_MAX: usize = 32;

/// The waiters of a store.
#[derive(Default, Debug)]
pub(crate) struct Waiters {
    session: OnceLock<u64>,
    state: Mutex<State>,
}

#[derive(Default, Debug)]
struct State {
    /// By the number of the waiter. It is here before its first attempt, because the signal may overtake the answer.
    signals: BTreeMap<u64, Arc<Notify>>,
    /// The shards that have a task with a poll.
    polls: BTreeMap<ShardId, Polling>,
}

#[derive(Debug)]
struct Polling {
    /// The incarnation of the session at the leader, and the number of its signals that have arrived.
    incarnation: u64,
    received: u64,
    /// The waiters that have a place in this incarnation.
    asleep: BTreeSet<u64>,
    /// Ends a poll for an earlier incarnation.
    restart: Arc<Notify>,
    /// Permits for the attempts of waiters that have lost their places.
    rejoins: Arc<Semaphore>,
}

impl Default for Polling {
    fn default() -> Self {
        Self {
            incarnation: 0,
            received: 0,
            asleep: BTreeSet::new(),
            restart: Arc::default(),
            rejoins: Arc::new(Semaphore::new(REJOINS_MAX)),
        }
    }
}

impl State {
    /// Changes to another incarnation. The waiters of the former one have lost their places, so they try again.
    fn follow(&mut self, shard: ShardId, incarnation: u64) -> &mut Polling {
        let polling = self.polls.entry(shard).or_default();
        if polling.incarnation != incarnation {
            polling.incarnation = incarnation;
            polling.received = 0;
            let lost = std::mem::take(&mut polling.asleep);
            for waiter in lost {
                if let Some(signal) = self.signals.get(&waiter) {
                    signal.notify_one();
                }
            }
        }
        polling
    }

    /// Takes the reply to a poll: the incarnation, the count of its signals, and the numbers of the waiters to wake.
    /// An empty reply stands for incarnation 0, so all waiters lose their places.
    fn receive(&mut self, shard: ShardId, reply: &[u8]) {
        let mut numbers = reply
            .as_chunks::<8>()
            .0
            .iter()
            .map(|bytes| u64::from_be_bytes(*bytes));
        let incarnation = numbers.next().unwrap_or(0);
        let received = numbers.next().unwrap_or(0);
        self.follow(shard, incarnation).received = received;
        for waiter in numbers {
            if let Some(signal) = self.signals.get(&waiter) {
                signal.notify_one();
            }
        }
    }
}

/// One call that may have to wait.
#[derive(Debug)]
pub(crate) struct Waiter {
    bucket: Bucket,
    number: u64,
    arrival: AtomicU64,
    /// The shard in which it has a place, and the incarnation of the session there.
    place: Mutex<Option<(ShardId, u64)>>,
    signal: Arc<Notify>,
    /// Held from the loss of its place until a leader has answered again.
    rejoin: Mutex<Option<OwnedSemaphorePermit>>,
}

impl Waiter {
    /// Creates a waiter with a number that is unique in its store.
    pub(crate) fn new(bucket: Bucket, number: u64) -> Self {
        let signal = Arc::new(Notify::new());
        bucket
            .store
            .waiters
            .state
            .lock()
            .signals
            .insert(number, Arc::clone(&signal));
        Self {
            bucket,
            number,
            arrival: AtomicU64::new(0),
            place: Mutex::default(),
            signal,
            rejoin: Mutex::default(),
        }
    }

    pub(crate) fn ticket(&self) -> Ticket {
        let session = *self
            .bucket
            .store
            .waiters
            .session
            .get_or_init(|| self.bucket.env().random());
        Ticket {
            arrival: self.arrival.load(Ordering::Relaxed),
            session,
            waiter: self.number,
        }
    }

    /// Takes the part of a reply that says where it waits. Null if it does not.
    pub(crate) fn place(&self, shard: ShardId, reply: &Reply) -> Result<()> {
        let place = reply.bytes().map(|bytes| unpack::<2>(bytes)).transpose()?;
        if let Some([arrival, _]) = place {
            self.arrival.store(arrival, Ordering::Relaxed);
        }
        *self.place.lock() = place.map(|[_, incarnation]| (shard, incarnation));
        *self.rejoin.lock() = None;
        Ok(())
    }

    pub(crate) fn has_place(&self) -> bool {
        self.place.lock().is_some()
    }

    pub(crate) fn wake(&self) {
        self.signal.notify_one();
    }

    /// Waits for a signal, or for its turn to replace a lost place. Returns at once without a place.
    pub(crate) async fn sleep(&self, deadline: Deadline) {
        *self.rejoin.lock() = None;
        let Some((shard, incarnation)) = *self.place.lock() else {
            return;
        };
        let store = &self.bucket.store;
        let env = self.bucket.env();
        let rejoins = {
            let mut state = store.waiters.state.lock();
            match state.polls.get(&shard) {
                None => env.spawn(poll(
                    Arc::downgrade(store),
                    env.clone(),
                    shard,
                    self.ticket().session,
                )),
                Some(polling) if polling.incarnation != incarnation => polling.restart.notify_one(),
                Some(_) => {}
            }
            let polling = state.follow(shard, incarnation);
            polling.asleep.insert(self.number);
            Arc::clone(&polling.rejoins)
        };
        let asleep = Asleep {
            waiter: self,
            shard,
        };
        let _late = deadline.limit(self.signal.notified()).await;
        if asleep.has_place() {
            return;
        }
        let permit = tokio::select! {
            biased;
            permit = deadline.limit(rejoins.acquire_owned()) => permit,
            () = self.signal.notified() => return,
        };
        if let Ok(Ok(permit)) = permit {
            *self.rejoin.lock() = Some(permit);
        }
    }

    /// Gives up its place, so that the next waiter need not wait for the end of its grace.
    pub(crate) async fn leave(&self, deadline: Deadline) {
        let Some((shard, _)) = self.place.lock().take() else {
            return;
        };
        let call = Command::Leave.call([self.ticket().pack()]);
        let request = TransactRequest::new(shard, [call], deadline, self.bucket.env().trace());
        let _failed = self.bucket.store.driver.transact(request).await;
    }
}

/// The places of a blocking Redis command, one for each of its keys.
#[derive(Debug)]
pub struct Places(Vec<Waiter>);

impl Places {
    /// Creates places that no leader knows yet.
    #[must_use]
    pub fn new(bucket: &Bucket, count: usize) -> Self {
        Self(
            (0..count)
                .map(|_| Waiter::new(bucket.clone(), bucket.env().random()))
                .collect(),
        )
    }

    /// The tickets for the next attempt.
    pub fn tickets(&self) -> impl Iterator<Item = Ticket> {
        self.0.iter().map(Waiter::ticket)
    }

    /// Takes the replies of the lines that an attempt has joined, in the shard of a key.
    ///
    /// # Errors
    /// `NoSuchBucket`, and `InvalidArgument` for other replies.
    pub fn note(&self, key: &[u8], replies: &[Reply]) -> Result<()> {
        for (waiter, reply) in self.0.iter().zip(replies) {
            let resolved = waiter.bucket.resolve()?;
            let shard = ShardId {
                partition: resolved.partition(key),
                bucket: resolved.id,
            };
            waiter.place(shard, reply)?;
        }
        Ok(())
    }

    /// Waits for a signal in any line.
    pub async fn sleep(&self, deadline: Deadline) {
        let placed = self.0.iter().filter(|waiter| waiter.has_place());
        let mut sleeping: FuturesUnordered<_> =
            placed.map(|waiter| waiter.sleep(deadline)).collect();
        sleeping.next().await;
    }

    /// Gives up all places.
    pub async fn leave(&self, deadline: Deadline) {
        for waiter in &self.0 {
            if deadline.passed() {
                break;
            }
            waiter.leave(deadline).await;
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.bucket
            .store
            .waiters
            .state
            .lock()
            .signals
            .remove(&self.number);
    }
}

struct NextPoll {
    driver: Arc<Driver>,
    call: Call,
    restart: Arc<Notify>,
}

impl NextPoll {
    /// Ends the polling of the shard and returns `None` if no waiter sleeps there, or if the store is gone.
    fn prepare(store: &Weak<StoreInner>, shard: ShardId, session: u64) -> Option<Self> {
        let store = store.upgrade()?;
        let mut state = store.waiters.state.lock();
        let polling = state.polls.get(&shard)?;
        if polling.asleep.is_empty() {
            state.polls.remove(&shard);
            return None;
        }
        let numbers = [session, polling.incarnation, polling.received];
        let restart = Arc::clone(&polling.restart);
        drop(state);
        Some(Self {
            driver: Arc::clone(&store.driver),
            call: Command::Poll.call([pack(numbers)]),
            restart,
        })
    }
}

struct Asleep<'a> {
    waiter: &'a Waiter,
    shard: ShardId,
}

impl Asleep<'_> {
    /// Whether the session at the leader is still the one in which the waiter has fallen asleep.
    fn has_place(&self) -> bool {
        let state = self.waiter.bucket.store.waiters.state.lock();
        let polling = state.polls.get(&self.shard);
        polling.is_some_and(|polling| polling.asleep.contains(&self.waiter.number))
    }
}

impl Drop for Asleep<'_> {
    fn drop(&mut self) {
        let mut state = self.waiter.bucket.store.waiters.state.lock();
        if let Some(polling) = state.polls.get_mut(&self.shard) {
            polling.asleep.remove(&self.waiter.number);
        }
    }
}

/// Fetches the signals of a shard while any waiter sleeps there. It does not keep the store open. The leader of a
/// restored cluster does not know the session, like any new leader, so the waiters try again.
async fn poll(store: Weak<StoreInner>, env: Env, shard: ShardId, session: u64) {
    let mut backoff = BACKOFF;
    while let Some(next) = NextPoll::prepare(&store, shard, session) {
        let NextPoll {
            driver,
            call,
            restart,
        } = next;
        let request = TransactRequest::new(shard, [call], env.deadline(POLL_TIMEOUT), env.trace());
        let polled = tokio::select! {
            biased;
            () = restart.notified() => continue,
            polled = driver.transact(request) => polled,
        };
        let reply = polled.and_then(|results| match results.only()?.outcome {
            Outcome::Done { replies, .. } => replies
                .first()
                .and_then(Reply::bytes)
                .cloned()
                .ok_or_else(no_reply),
            _ => Err(no_reply()),
        });
        let receive = |reply: &[u8]| {
            if let Some(store) = store.upgrade() {
                store.waiters.state.lock().receive(shard, reply);
            }
        };
        match reply {
            Ok(reply) => {
                backoff = BACKOFF;
                receive(&reply);
            }
            Err(error) => {
                // The waiters get the error from their own attempts.
                if !error.retryable() {
                    receive(&[]);
                }
                if error.kind() != ErrorKind::Closed {
                    env.sleep(backoff.jittered(&env)).await;
                }
            }
        }
    }
}
