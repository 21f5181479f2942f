//! Charges the client whose request is running. A port runs each request in a `Scope`, so code at any depth
//! finds the account without a parameter. Outside a scope, these functions do nothing: the node's own process
//! and background work have no account.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio_util::either::Either;

use super::{Account, Charge, ITEM_BYTES, Purpose, READ_BYTES, REQUEST_WORK, SMALL_BYTES};
use crate::env::Deadline;
use crate::error::Result;
use crate::sync::Mutex;

/// How often the first waiting operation of an account looks for room.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

tokio::task_local! {
    static SCOPE: Scope;
}

/// The account for which a request runs.
#[derive(Clone, Debug)]
pub struct Scope {
    account: Arc<Account>,
    /// How long an operation may wait for room, if its deadline allows it.
    wait_max: Duration,
    attempt: Weak<Attempt>,
}

/// One run of an operation.
#[derive(Debug)]
struct Attempt {
    /// The results that it has read so far.
    results: Mutex<Charge>,
    /// The bytes for which it found no room, or 0.
    lacked: AtomicUsize,
    /// Whether an earlier run has found no room.
    is_repeated: bool,
}

impl Scope {
    /// The scope of a request whose operations wait for room until their deadline.
    #[must_use]
    pub fn new(account: Arc<Account>) -> Self {
        Self {
            account,
            wait_max: Duration::MAX,
            attempt: Weak::new(),
        }
    }

    /// The scope of a request whose sender repeats it, so that a long wait for room has no use.
    #[must_use]
    pub fn waiting(account: Arc<Account>, wait_max: Duration) -> Self {
        Self {
            wait_max,
            ..Self::new(account)
        }
    }

    /// The scope of the running request, if there is one.
    #[must_use]
    #[inline]
    pub fn current() -> Option<Self> {
        SCOPE.try_with(Self::clone).ok()
    }

    /// The account that is charged.
    #[must_use]
    pub fn account(&self) -> &Arc<Account> {
        &self.account
    }

    /// Runs a future in this scope. Tasks that it spawns are outside.
    pub fn run<F: Future>(self, future: F) -> impl Future<Output = F::Output> {
        SCOPE.scope(self, future)
    }

    /// Calls a function in a scope, if there is one.
    pub fn enter<T>(scope: Option<Self>, function: impl FnOnce() -> T) -> T {
        match scope {
            Some(scope) => SCOPE.sync_scope(scope, function),
            None => function(),
        }
    }

    /// See [`hold`].
    ///
    /// # Errors
    /// `Overloaded` if the account has no room.
    pub fn hold(&self, bytes: usize) -> Result<()> {
        self.account.work(bytes);
        let Some(attempt) = self.attempt.upgrade() else {
            return Ok(());
        };
        let mut results = attempt.results.lock();
        let all = results.bytes() + bytes;
        results
            .set(all)
            .inspect_err(|_| attempt.lacked.store(all, Relaxed))
    }

    /// Charges a result before it arrives from another member.
    ///
    /// # Errors
    /// `Overloaded` if the account has no room.
    pub fn reserve(&self, bytes: usize) -> Result<Charge> {
        let own = self
            .attempt
            .upgrade()
            .map_or(0, |attempt| attempt.results.lock().bytes());
        if !self.account.has_room(Purpose::Results, own, bytes) {
            self.note_lack(own + bytes);
            return Err(self.account.refusal());
        }
        let mut charge = self.account.results();
        charge.force(bytes);
        Ok(charge)
    }

    /// Notes that a part of the operation has found no room for this many bytes, here or on another member. So
    /// `attempt` repeats the operation if it fails.
    pub fn note_lack(&self, bytes: usize) {
        if let Some(attempt) = self.attempt.upgrade() {
            attempt.lacked.fetch_max(bytes, Relaxed);
        }
    }

    fn is_repeated(&self) -> bool {
        self.attempt
            .upgrade()
            .is_some_and(|attempt| attempt.is_repeated)
    }

    async fn attempt<T, F>(self, deadline: Deadline, operation: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let account = &self.account;
        let mut first = None;
        let mut until = None;
        loop {
            if account.is_turn_over() {
                account.turn().await;
                if deadline.passed() {
                    return Err(account.refusal());
                }
            }
            account.work(REQUEST_WORK);
            let results = Mutex::new(account.results());
            let attempt = Arc::new(Attempt {
                results,
                lacked: 0.into(),
                is_repeated: until.is_some() || self.is_repeated(),
            });
            let inner = Self {
                attempt: Arc::downgrade(&attempt),
                ..Self::waiting(Arc::clone(account), Duration::ZERO)
            };
            let ended = inner.run(async { operation().await }).await;
            let lacked = attempt.lacked.load(Relaxed);
            drop(attempt);
            let error = match ended {
                Err(error) if lacked > 0 && !self.wait_max.is_zero() && !error.maybe_applied() => {
                    error
                }
                ended => {
                    if ended.is_err() {
                        self.note_lack(lacked);
                    }
                    return ended;
                }
            };
            // Repeated operations run one at a time, so that they do not take the room from each other.
            let room = async {
                if first.is_none() {
                    first = Some(account.waiting.lock().await);
                }
                account.shared.env.sleep(POLL_INTERVAL).await;
                while !account.has_room(Purpose::Results, 0, lacked) {
                    account.shared.env.sleep(POLL_INTERVAL).await;
                }
            };
            let until = *until
                .get_or_insert_with(|| deadline.min(account.shared.env.deadline(self.wait_max)));
            if until.limit(room).await.is_err() || until.passed() {
                return Err(error);
            }
        }
    }
}

/// Runs an operation in the client's turn. If its results find no room in the account, it waits for room and
/// runs again. Nobody knows the size of a value before it is read, and reserving the maximum would allow only
/// a few requests at once.
///
/// Of nested attempts, only the outermost waits. So an operation with several reads holds nothing while it waits.
///
/// # Errors
/// The operation's error. That is `Overloaded` if there was no room before the deadline.
pub fn attempt<T, F>(
    deadline: Deadline,
    operation: impl Fn() -> F,
) -> impl Future<Output = Result<T>>
where
    F: Future<Output = Result<T>>,
{
    match Scope::current() {
        None => Either::Left(operation()),
        // Boxed, so that operations of the node's own process keep their small futures.
        Some(scope) => Either::Right(Box::pin(scope.attempt(deadline, operation))),
    }
}

/// Whether the running request is that of a client that may only read.
#[must_use]
pub fn is_reader() -> bool {
    SCOPE
        .try_with(|scope| !scope.account.principal().writes)
        .unwrap_or(false)
}

/// Charges a result until the running `attempt` ends. Call it right after the read, before any wait or write.
///
/// # Errors
/// `Overloaded` if the account has no room. Drop the result and return this error.
pub fn hold(bytes: usize) -> Result<()> {
    SCOPE.try_with(|scope| scope.hold(bytes)).unwrap_or(Ok(()))
}

/// Runs a read of the disk, whose size nobody knows before. One read of a client may exceed its account. Each
/// further one at the same time needs room for the largest record, or blocks until the first has ended. So more
/// threads give a client no more memory.
pub fn read_disk<T>(read: impl FnOnce() -> T) -> T {
    let Ok(account) = SCOPE.try_with(|scope| Arc::clone(&scope.account)) else {
        return read();
    };
    if let Some(_first) = account.reading.try_lock() {
        return read();
    }
    // Charge first, then check, so that two threads cannot take the same room.
    let mut charge = account.results();
    charge.force(READ_BYTES);
    if account.held() <= account.bytes_max() / 8 * 7 {
        return read();
    }
    drop(charge);
    let _first = account.reading.lock();
    read()
}

/// Checks whether all results of the running `attempt` have found room. For callers that tolerate failed parts.
///
/// # Errors
/// `Overloaded` if one has not.
pub fn check_room() -> Result<()> {
    let Some(scope) = Scope::current() else {
        return Ok(());
    };
    match scope.attempt.upgrade() {
        Some(attempt) if attempt.lacked.load(Relaxed) > 0 => Err(scope.account.refusal()),
        _ => Ok(()),
    }
}

/// Whether the running `attempt` repeats one that has found no room. It must not ask several members for the same
/// result: their answers would take the room from each other again.
#[must_use]
pub fn is_repeated() -> bool {
    SCOPE.try_with(Scope::is_repeated).unwrap_or(false)
}

/// Charges a result of `size` bytes that outlives its `attempt`, until the last slice of `bytes` is dropped.
pub fn keep(size: usize, bytes: &mut Bytes) {
    // The charge for the key covers a tiny value.
    if size > ITEM_BYTES / 2
        && let Ok(charge) = SCOPE.try_with(|scope| scope.account.results())
    {
        *bytes = charge.attach(size + ITEM_BYTES, std::mem::take(bytes));
    }
}

/// The size of each of several lists that make up a page, so that all fit into the memory and the account.
#[must_use]
pub fn page_bytes(settings: &crate::Settings, lists: usize) -> u32 {
    const LIST_BYTES_MAX: u32 = 4 << 20;
    let of_account = SCOPE
        .try_with(|scope| scope.account.bytes_max() as u64 / 8)
        .unwrap_or(u64::MAX);
    let share = settings.memory().page.min(of_account) / lists.max(1) as u64;
    u32::try_from(share.max(SMALL_BYTES as u64))
        .map_or(LIST_BYTES_MAX, |share| share.min(LIST_BYTES_MAX))
}

/// Whether a member's list for a page leaves out a value, and ends with its key. The coordinator then reads
/// this value by itself. Otherwise a client's page would hold a large value of each member.
#[must_use]
pub fn is_left_out(value_bytes: usize, list_bytes_max: u32) -> bool {
    value_bytes > list_bytes_max as usize && SCOPE.try_with(|_| ()).is_ok()
}

/// Counts work: bytes that were read, copied or compared.
#[inline]
pub fn work(bytes: usize) {
    let _outside = SCOPE.try_with(|scope| scope.account.work(bytes));
}

/// Whether the client has to call `turn` before its next work.
#[must_use]
#[inline]
pub fn is_turn_over() -> bool {
    SCOPE
        .try_with(|scope| scope.account.is_turn_over())
        .unwrap_or(false)
}

/// Lets other clients run if this one has had its turn. Call it in every loop whose length a client chooses.
pub async fn turn() {
    if is_turn_over()
        && let Some(scope) = Scope::current()
    {
        Box::pin(scope.account.turn()).await;
    }
}
