//! The memory that the ports keep for requests and replies. All connections share one pool, and each has a quota of it.
//! Only the ports use this module: the layers below get a largest reply (see `docs/decisions/0044-quotas.md`).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use bytes::Bytes;
use tokio::sync::Semaphore;

use crate::capacity::{Capacity, Share, guarded};
use crate::{Env, Error, ErrorKind, Result, Settings};

pub use room::{Expected, Room};

mod room;
#[cfg(test)]
mod tests;

/// The memory of an open connection: its task, its smallest buffers and the state of TLS.
const CONNECTION_BYTES: usize = 32 << 10;
/// The charge for a Redis command in progress, without its keys and values.
pub const REQUEST_BYTES: usize = 4 << 10;
/// Charges above this size leave a sixteenth of a limit free, so that small requests still pass.
const SMALL_BYTES: usize = 64 << 10;

/// The memory of all ports of a node.
#[derive(Debug)]
pub struct Pool {
    env: Env,
    usage: Usage,
    quota_bytes: usize,
    requests_max: usize,
    /// Idle connections take nothing from requests.
    connections: Arc<Capacity>,
    /// The KiB of the rooms that clients have waited for. They get half of the pool, because each may need a room at
    /// another member.
    rooms: Arc<Semaphore>,
    refused: AtomicU64,
}

impl Pool {
    /// Creates a pool with the limits of the settings.
    #[must_use]
    pub fn new(env: &Env, settings: &Settings) -> Arc<Self> {
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let memory = settings.memory();
        Self::with(
            env,
            size(memory.ports),
            size(memory.connection),
            settings.tuning.client_requests as usize,
        )
    }

    fn with(env: &Env, bytes: usize, quota_bytes: usize, requests_max: usize) -> Arc<Self> {
        Arc::new(Self {
            env: env.clone(),
            usage: Usage::new(bytes),
            quota_bytes,
            requests_max,
            connections: Capacity::new("connections", bytes as u64 / 2),
            rooms: Arc::new(Semaphore::new((bytes / 2) >> 10)),
            refused: AtomicU64::new(0),
        })
    }

    /// Returns the quota for a new connection of a client.
    ///
    /// # Errors
    /// `Overloaded` if there is no memory for another connection.
    pub fn of_client(self: &Arc<Self>) -> Result<Arc<Quota>> {
        let _connection = self.connections.take(CONNECTION_BYTES)?;
        Ok(self.quota(Holder::Client { _connection }))
    }

    /// Returns the quota for a new connection of another member.
    #[must_use]
    pub fn of_member(self: &Arc<Self>) -> Arc<Quota> {
        self.quota(Holder::Member)
    }

    /// Returns the quota for a connection that has not authenticated yet. It lies outside the pool, so that strangers
    /// cannot delay others. Their port allows them only tiny requests.
    #[must_use]
    pub fn of_stranger(&self) -> Arc<Quota> {
        Self::with(
            &self.env,
            self.quota_bytes,
            self.quota_bytes,
            self.requests_max,
        )
        .quota(Holder::Stranger)
    }

    fn quota(self: &Arc<Self>, holder: Holder) -> Arc<Quota> {
        Arc::new(Quota {
            pool: Arc::clone(self),
            holder,
            usage: Usage::new(self.quota_bytes),
            requests: AtomicUsize::new(0),
            waiting: tokio::sync::Mutex::default(),
            served: AtomicU64::new(0),
        })
    }

    /// Number of requests that were refused for lack of memory.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.refused.load(Relaxed)
    }

    /// Bytes that are charged to all connections together.
    #[must_use]
    pub fn held(&self) -> usize {
        self.usage.held()
    }
}

/// The memory of one connection.
#[derive(Debug)]
pub struct Quota {
    pool: Arc<Pool>,
    holder: Holder,
    usage: Usage,
    requests: AtomicUsize,
    /// The queue of its requests that need a larger room.
    waiting: tokio::sync::Mutex<()>,
    /// How many of them have got one.
    served: AtomicU64,
}

#[derive(Debug)]
enum Holder {
    Stranger,
    Client {
        _connection: Share,
    },
    /// Its requests may use memory that clients cannot. Otherwise two full members would wait for each other.
    Member,
}

/// The charges of one connection, or of all.
#[derive(Debug)]
struct Usage {
    bytes_max: usize,
    /// Bytes of requests and of the state of connections. They get half of the limit, so that the requests among them
    /// always find room for their results.
    input: AtomicUsize,
    /// Bytes of rooms, and of results until the peer has received them.
    results: AtomicUsize,
}

impl Usage {
    fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            input: AtomicUsize::new(0),
            results: AtomicUsize::new(0),
        }
    }

    fn held(&self) -> usize {
        self.input.load(Relaxed) + self.results.load(Relaxed)
    }

    fn is_overdrawn(&self) -> bool {
        self.held() > self.bytes_max || self.input.load(Relaxed) > self.bytes_max / 2
    }

    /// Whether a charge may grow to this size.
    fn has_room(&self, charge: &Charge, bytes: usize) -> bool {
        let all = self.bytes_max;
        let more = bytes - charge.bytes;
        let input = self.input.load(Relaxed);
        let results = self.results.load(Relaxed);
        let most = if bytes > SMALL_BYTES {
            all - all / 16
        } else {
            all
        };
        let fits = input + results + more <= most;
        match (charge.purpose, &charge.quota.holder) {
            // An operation that is alone always runs. Otherwise the largest record and its copy in a reply
            // would never fit beside the input.
            (Purpose::Results, _) => fits || results.saturating_sub(charge.bytes) <= all / 16,
            (_, Holder::Member) => input + more <= most / 4 * 3,
            _ => fits && input + more <= most / 2,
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
    /// Input that also counts towards `tuning.client_requests`.
    Request,
    Results,
}

impl Quota {
    /// The size of this quota in bytes.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        self.usage.bytes_max
    }

    /// The most bytes of a reply that a port gathers from several requests. It fits into the quota beside its encoding,
    /// and has room for two values of the largest size.
    #[must_use]
    pub fn gathered_bytes_max(&self) -> usize {
        (self.bytes_max() / 5 * 2 + SMALL_BYTES).min(64 << 20)
    }

    /// Bytes that are charged now.
    #[must_use]
    pub fn held(&self) -> usize {
        self.usage.held()
    }

    /// Whether all connections together hold more than half of one quota.
    #[must_use]
    pub fn is_scarce(&self) -> bool {
        self.pool.held() > self.bytes_max() / 2
    }

    /// Whether forced charges exceed the quota or the pool. The port then starts nothing new for a client.
    #[must_use]
    pub fn is_overdrawn(&self) -> bool {
        self.usage.is_overdrawn() || self.pool.usage.is_overdrawn()
    }

    fn charge(self: &Arc<Self>, purpose: Purpose) -> Charge {
        Charge {
            quota: Arc::clone(self),
            purpose,
            bytes: 0,
        }
    }

    /// Returns an empty charge for input: requests and the state of the connection.
    #[must_use]
    pub fn input(self: &Arc<Self>) -> Charge {
        self.charge(Purpose::Input)
    }

    /// Returns an empty charge for results.
    #[must_use]
    pub fn results(self: &Arc<Self>) -> Charge {
        self.charge(Purpose::Results)
    }

    /// Returns an empty charge for the input of a request that counts towards `tuning.client_requests`. `None`
    /// if this limit is reached.
    #[must_use]
    pub fn request(self: &Arc<Self>) -> Option<Charge> {
        let before = self.requests.fetch_add(1, Relaxed);
        let charge = self.charge(Purpose::Request);
        if before >= self.pool.requests_max {
            self.pool.refused.fetch_add(1, Relaxed);
            return None;
        }
        Some(charge)
    }

    /// Counts a request that finds no room, and returns its error.
    #[must_use]
    pub fn refuse(&self) -> Error {
        self.pool.refused.fetch_add(1, Relaxed);
        let text = format!(
            "this connection holds {} bytes of the node's memory and all hold {}, so there is no room for more \
             (memory_bytes): read the replies, or send fewer requests at once",
            self.held(),
            self.pool.held()
        );
        Error::new(ErrorKind::Overloaded, text)
    }
}

/// Bytes that are charged to a quota until this is dropped.
#[derive(Debug)]
pub struct Charge {
    quota: Arc<Quota>,
    purpose: Purpose,
    bytes: usize,
}

impl Charge {
    /// The quota that is charged.
    #[must_use]
    pub fn quota(&self) -> &Arc<Quota> {
        &self.quota
    }

    /// The charged bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the charge if there is room, and returns whether there was. Call it before the memory is allocated.
    #[must_use]
    pub fn try_set(&mut self, bytes: usize) -> bool {
        let Quota { usage, pool, .. } = &*self.quota;
        let fits =
            bytes <= self.bytes || usage.has_room(self, bytes) && pool.usage.has_room(self, bytes);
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
            Ok(())
        } else {
            Err(self.quota.refuse())
        }
    }

    /// Changes the charge even if there is no room. For memory that takes the place of other memory,
    /// such as an encoded reply, and for the results of writes that have taken effect.
    #[inline]
    pub fn force(&mut self, bytes: usize) {
        if bytes != self.bytes {
            for usage in [&self.quota.usage, &self.quota.pool.usage] {
                usage
                    .counter(self.purpose)
                    .fetch_add(bytes.wrapping_sub(self.bytes), Relaxed);
            }
            self.bytes = bytes;
        }
    }

    /// Forces the charge to `size`, and lets it last until the last slice of `bytes` is dropped.
    #[must_use]
    pub fn attach(mut self, size: usize, bytes: Bytes) -> Bytes {
        self.force(size);
        guarded(bytes, self)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.force(0);
        if self.purpose == Purpose::Request {
            self.quota.requests.fetch_sub(1, Relaxed);
        }
    }
}
