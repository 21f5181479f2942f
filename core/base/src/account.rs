//! One account for each client, on every port. The ports charge the memory that they keep for a client to its
//! account, and reserve room for the results of each request. A client can use up its own account, but never that of
//! another (see `docs/decisions/0044-accounts.md`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use crate::sync::Mutex;
use bytes::Bytes;
use tokio::sync::Semaphore;

use super::env::Env;
use super::error::{Error, ErrorKind, Result};
use super::settings::Settings;
pub(crate) use room::Room;
pub use room::{Expected, ROOM_MIN};

mod room;
#[cfg(test)]
mod tests;

/// The charge for an open connection: its task, its smallest buffers and the state of TLS.
const CONNECTION_BYTES: usize = 32 << 10;
/// The charge for a Redis command in progress, without its keys and values.
pub const REQUEST_BYTES: usize = 4 << 10;
/// The memory that one read of the disk can take: a block with a record of the largest size.
const READ_BYTES: usize = 16 << 20;
/// Charges above this size leave a sixteenth of the account free, so that small requests still pass.
const SMALL_BYTES: usize = 64 << 10;
/// Each account has this much room, even if others have used up the limit for all.
const ASSURED_BYTES: usize = 1 << 20;
/// Bytes of work after which other clients get a turn: about a millisecond of reading and copying.
const TURN_BYTES: usize = 1 << 20;
/// The input that a client may send in each turn, whatever its requests cost.
const TURN_INPUT_BYTES: usize = 128 << 10;

/// The holder of an account: a token, a certificate, an address, or the application of another member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Principal {
    /// A hash of its name. It is the same on all members.
    pub id: u64,
    /// Whether it may write. Readers have smaller accounts.
    pub writes: bool,
}

/// The accounts of a node.
#[derive(Debug)]
pub struct Accounts {
    shared: Arc<Shared>,
    table: Mutex<Table>,
}

#[derive(Debug)]
struct Shared {
    env: Env,
    reader_bytes: usize,
    writer_bytes: usize,
    /// The limit for all accounts together, and their charges.
    all_bytes: usize,
    all: Usage,
    requests_max: usize,
    connections_max: usize,
    refused: AtomicU64,
    /// Bytes of work in the turns that have ended.
    past_work: AtomicUsize,
}

#[derive(Debug, Default)]
struct Table {
    accounts: BTreeMap<u64, Arc<Account>>,
    /// Number of accounts at which the unused ones are removed.
    prune_at: usize,
}

impl Accounts {
    /// Creates accounts with the limits of the settings.
    #[must_use]
    pub fn new(env: &Env, settings: &Settings) -> Arc<Self> {
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let memory = settings.memory();
        let shared = Arc::new(Shared {
            env: env.clone(),
            reader_bytes: size(memory.reader),
            writer_bytes: size(memory.writer),
            all_bytes: size(memory.accounts),
            all: Usage::default(),
            requests_max: settings.limits.client_requests as usize,
            connections_max: settings.limits.connections_per_address as usize,
            refused: AtomicU64::new(0),
            past_work: AtomicUsize::new(0),
        });
        Arc::new(Self {
            shared,
            table: Mutex::default(),
        })
    }

    /// Returns the account of a client. Its size follows the client's present role.
    #[must_use]
    pub fn of(&self, principal: Principal) -> Arc<Account> {
        let mut table = self.table.lock();
        if table.accounts.len() >= table.prune_at {
            table
                .accounts
                .retain(|_, account| Arc::strong_count(account) > 1);
            table.prune_at = 2 * table.accounts.len() + 64;
        }
        let account = table
            .accounts
            .entry(principal.id)
            .or_insert_with(|| self.create(principal.id));
        account.writes.store(principal.writes, Relaxed);
        Arc::clone(account)
    }

    /// Returns an account for one connection that has not authenticated yet. Strangers share no account, so
    /// that none can keep another from logging in.
    #[must_use]
    pub fn of_stranger(&self) -> Arc<Account> {
        self.create(0)
    }

    fn create(&self, id: u64) -> Arc<Account> {
        Arc::new(Account {
            shared: Arc::clone(&self.shared),
            id,
            writes: AtomicBool::new(false),
            usage: Usage::default(),
            requests: AtomicUsize::new(0),
            connections: AtomicUsize::new(0),
            work: AtomicUsize::new(0),
            yielding: tokio::sync::Mutex::default(),
            receiving: tokio::sync::Mutex::default(),
            received: AtomicUsize::new(0),
            parts: Arc::new(Semaphore::new(room::PARTS as usize)),
            reading: Mutex::default(),
        })
    }

    /// Number of requests that were refused because their account was used up.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.shared.refused.load(Relaxed)
    }

    /// Bytes of work that this node has done for all clients. The last turn of a client that has gone may be missing.
    #[must_use]
    pub fn work(&self) -> usize {
        let table = self.table.lock();
        let current: usize = table
            .accounts
            .values()
            .map(|account| account.work.load(Relaxed))
            .sum();
        self.shared.past_work.load(Relaxed) + current
    }

    /// Bytes that are charged to all accounts together.
    #[must_use]
    pub fn held(&self) -> usize {
        self.shared.all.held()
    }
}

/// The memory and the work of one client on one node.
#[derive(Debug)]
pub struct Account {
    shared: Arc<Shared>,
    id: u64,
    writes: AtomicBool,
    usage: Usage,
    requests: AtomicUsize,
    connections: AtomicUsize,
    /// Bytes of work since the client last yielded.
    work: AtomicUsize,
    /// The queue of tasks whose turn is over.
    yielding: tokio::sync::Mutex<()>,
    /// The same queue for the tasks that read its connections.
    receiving: tokio::sync::Mutex<()>,
    /// The bytes that these have read since their last turn.
    received: AtomicUsize,
    /// The queue of requests that need a larger room, and the part of the account that such rooms share.
    parts: Arc<Semaphore>,
    /// Held during the one read of the disk that needs no room in the account.
    reading: Mutex<()>,
}

/// The charges of one account, or of all.
#[derive(Debug, Default)]
struct Usage {
    /// Bytes of connections, requests and the state of sessions. They get half of the limit, so that the
    /// requests among them always find room for their results.
    input: AtomicUsize,
    /// Bytes of rooms, and of results until the client has received them.
    results: AtomicUsize,
}

impl Usage {
    fn held(&self) -> usize {
        self.input.load(Relaxed) + self.results.load(Relaxed)
    }

    /// Whether a charge of `own` bytes may grow by `more`, within a limit of `all`.
    fn has_room(&self, all: usize, purpose: Purpose, own: usize, more: usize) -> bool {
        let input = self.input.load(Relaxed);
        let results = self.results.load(Relaxed);
        let most = if own + more > SMALL_BYTES {
            all - all / 16
        } else {
            all
        };
        let fits = input + results + more <= most;
        match purpose {
            Purpose::Input | Purpose::Request | Purpose::Connection => {
                fits && input + more <= most / 2
            }
            // An operation that is alone always runs. Otherwise the largest record and its copy in a reply
            // would never fit beside the input.
            Purpose::Results => fits || results.saturating_sub(own) <= all / 16,
        }
    }

    fn counter(&self, purpose: Purpose) -> &AtomicUsize {
        if purpose == Purpose::Results {
            &self.results
        } else {
            &self.input
        }
    }
}

/// The purpose of a charge.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Purpose {
    Input,
    /// Input that also counts towards `limits.client_requests`.
    Request,
    /// Input that also counts towards `limits.connections_per_address`.
    Connection,
    Results,
}

impl Account {
    /// The holder of this account.
    #[must_use]
    pub fn principal(&self) -> Principal {
        Principal {
            id: self.id,
            writes: self.writes.load(Relaxed),
        }
    }

    /// The size of this account in bytes.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        if self.writes.load(Relaxed) {
            self.shared.writer_bytes
        } else {
            self.shared.reader_bytes
        }
    }

    /// Bytes that are charged now.
    #[must_use]
    pub fn held(&self) -> usize {
        self.usage.held()
    }

    /// Bytes of connections, requests and the state of sessions that are charged now.
    #[must_use]
    pub fn input_held(&self) -> usize {
        self.usage.input.load(Relaxed)
    }

    /// Whether forced charges exceed the account. The node then starts nothing new for this client.
    #[must_use]
    pub fn is_overdrawn(&self) -> bool {
        self.held() > self.bytes_max() || self.input_held() > self.bytes_max() / 2
    }

    /// Returns an empty charge for input: connections, requests and the state of sessions.
    #[must_use]
    pub fn input(self: &Arc<Self>) -> Charge {
        Charge {
            account: Arc::clone(self),
            purpose: Purpose::Input,
            bytes: 0,
        }
    }

    /// Returns an empty charge for results.
    #[must_use]
    pub fn results(self: &Arc<Self>) -> Charge {
        Charge {
            account: Arc::clone(self),
            purpose: Purpose::Results,
            bytes: 0,
        }
    }

    /// Returns an empty charge for the input of a request that counts towards `limits.client_requests`. `None`
    /// if this limit is reached.
    #[must_use]
    pub fn request(self: &Arc<Self>) -> Option<Charge> {
        // Count first, then check, so that two concurrent requests cannot both pass.
        let before = self.requests.fetch_add(1, Relaxed);
        let charge = Charge {
            account: Arc::clone(self),
            purpose: Purpose::Request,
            bytes: 0,
        };
        if before >= self.shared.requests_max {
            self.shared.refused.fetch_add(1, Relaxed);
            return None;
        }
        Some(charge)
    }

    /// Returns the charge for a connection.
    ///
    /// # Errors
    /// `Overloaded` if the account has no room, or as many connections as one address may have.
    pub fn connection(self: &Arc<Self>) -> Result<Charge> {
        let before = self.connections.fetch_add(1, Relaxed);
        let mut charge = Charge {
            account: Arc::clone(self),
            purpose: Purpose::Connection,
            bytes: 0,
        };
        if before >= self.shared.connections_max {
            let text = format!(
                "this client has {before} connections (limits.connections_per_address): close some"
            );
            return Err(Error::new(ErrorKind::Overloaded, text));
        }
        charge.set(CONNECTION_BYTES).map(|()| charge)
    }

    /// Whether a charge of `own` bytes may grow by `more`.
    fn has_room(&self, purpose: Purpose, own: usize, more: usize) -> bool {
        let Shared { all, all_bytes, .. } = &*self.shared;
        self.usage.has_room(self.bytes_max(), purpose, own, more)
            && (self.held() + more <= ASSURED_BYTES || all.has_room(*all_bytes, purpose, own, more))
    }

    /// The error for a request that finds no room.
    #[must_use]
    pub fn refusal(&self) -> Error {
        let text = format!(
            "this client holds {} bytes of the node's memory, and there is no room for more (memory_bytes): \
             read the replies, or send fewer requests at once",
            self.held()
        );
        Error::new(ErrorKind::Overloaded, text)
    }

    /// Runs a read of the disk. One read of a client may exceed its account. Each further one at the same time needs
    /// room for the largest record, or blocks until the first has ended.
    pub(crate) fn read_disk<T>(self: &Arc<Self>, read: impl FnOnce() -> T) -> T {
        if let Some(_first) = self.reading.try_lock() {
            return read();
        }
        // Charge first, then check, so that two threads cannot take the same room.
        let mut charge = self.results();
        charge.force(READ_BYTES);
        // Further reads leave an eighth of the account free.
        if self.held() <= self.bytes_max() / 8 * 7 {
            return read();
        }
        drop(charge);
        let _first = self.reading.lock();
        read()
    }

    /// Returns the charge for a read on another thread. `None` if the client has used a quarter of its account.
    pub(crate) fn charge_for_read(self: &Arc<Self>) -> Option<Charge> {
        if self.held() > self.bytes_max() / 4 {
            return None;
        }
        let mut charge = self.results();
        charge.force(READ_BYTES);
        Some(charge)
    }

    /// Counts work: bytes that were read, copied or compared.
    pub fn work(&self, bytes: usize) {
        self.work.fetch_add(bytes, Relaxed);
    }

    /// Whether the client has to yield before its next work.
    #[must_use]
    pub fn is_turn_over(&self) -> bool {
        self.work.load(Relaxed) > TURN_BYTES
    }

    /// Lets other clients run if this one has had its turn. All of its tasks wait in one queue, so more
    /// connections give it no more turns.
    pub async fn turn(&self) {
        self.wait_in(&self.yielding).await;
    }

    /// Like `turn`, after this many bytes of input. Input has its own queue and its own share of each turn. Behind the
    /// client's requests, a connection could take minutes to reach the end of its stream, which ends those requests.
    pub async fn turn_to_receive(&self, bytes: usize) {
        self.work(bytes);
        if self.received.fetch_add(bytes, Relaxed) > TURN_INPUT_BYTES {
            self.wait_in(&self.receiving).await;
            self.received.store(0, Relaxed);
        }
    }

    async fn wait_in(&self, queue: &tokio::sync::Mutex<()>) {
        if !self.is_turn_over() {
            return;
        }
        let _first = queue.lock().await;
        if self.is_turn_over() {
            // Twice, because a caller may poll a new request once itself before it hands it to a set of
            // futures, which polls it again at once.
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
            let work = self.work.swap(0, Relaxed);
            self.shared.past_work.fetch_add(work, Relaxed);
        }
    }
}

/// Bytes that are charged to an account until this is dropped.
#[derive(Debug)]
pub struct Charge {
    account: Arc<Account>,
    purpose: Purpose,
    bytes: usize,
}

impl Charge {
    /// The account that is charged.
    #[must_use]
    pub fn account(&self) -> &Arc<Account> {
        &self.account
    }

    /// The charged bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the charge if the account has room, and returns whether it had. Call it before the memory is
    /// allocated.
    #[must_use]
    pub fn try_set(&mut self, bytes: usize) -> bool {
        let fits = bytes <= self.bytes
            || self
                .account
                .has_room(self.purpose, self.bytes, bytes - self.bytes);
        if fits {
            self.force(bytes);
        }
        fits
    }

    /// Like `try_set`, for callers that refuse a request if there is no room.
    ///
    /// # Errors
    /// `Overloaded`. The charge is unchanged then.
    pub fn set(&mut self, bytes: usize) -> Result<()> {
        if self.try_set(bytes) {
            return Ok(());
        }
        self.account.shared.refused.fetch_add(1, Relaxed);
        Err(self.account.refusal())
    }

    /// Changes the charge even if the account has no room. For memory that takes the place of other memory,
    /// such as an encoded reply, and for the results of writes that have taken effect.
    pub fn force(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        for usage in [&self.account.usage, &self.account.shared.all] {
            if bytes > before {
                usage
                    .counter(self.purpose)
                    .fetch_add(bytes - before, Relaxed);
            } else if bytes < before {
                usage
                    .counter(self.purpose)
                    .fetch_sub(before - bytes, Relaxed);
            }
        }
    }

    /// Forces the charge to `size`, and lets it last until the last slice of `bytes` is dropped.
    #[must_use]
    pub fn attach(mut self, size: usize, bytes: Bytes) -> Bytes {
        self.force(size);
        Bytes::from_owner(Charged {
            bytes,
            _charge: self,
        })
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.force(0);
        if self.purpose == Purpose::Request {
            self.account.requests.fetch_sub(1, Relaxed);
        } else if self.purpose == Purpose::Connection {
            self.account.connections.fetch_sub(1, Relaxed);
        }
    }
}

struct Charged {
    bytes: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
