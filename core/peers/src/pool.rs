//! Connection pool with one connection per address. Connections are opened on first use and again after a
//! failure. Callers that need the same connection wait for the same dial.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, oneshot};

use ringkeep_base::env::{Deadline, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::sync::Mutex;
use ringkeep_wire::{Connection, Handler, Hello, Limits, Request, Response, Transport};

/// Creates the hello that introduces this side in a handshake.
pub type Introduce = Arc<dyn Fn() -> Hello + Send + Sync>;

/// Validates the peer's hello after a dial. An error closes the connection.
pub type Check = Arc<dyn Fn(&Hello) -> Result<()> + Send + Sync>;

/// Receives the connection to an address, or the reason why there is none.
type Connected = Box<dyn FnOnce(Result<Arc<Connection>>) + Send>;

/// Time between two checks for callers whose deadline passes during a dial.
const SWEEP_INTERVAL: Duration = Duration::from_millis(10);

/// How long a link stays doubted without a further dial that fails.
const DOUBT_TIME: Duration = Duration::from_secs(60);

/// The connection pool of a node or client.
pub struct Pool {
    env: Env,
    transport: Arc<dyn Transport>,
    introduce: Introduce,
    check: Check,
    handler: Option<Arc<dyn Handler>>,
    limits: Limits,
    connect_timeout: Duration,
    slots: Mutex<BTreeMap<String, Slot>>,
    lost: Arc<Lost>,
    /// The addresses that are dialed with a large hello, and until when.
    doubted: Mutex<BTreeMap<String, Deadline>>,
}

/// Addresses of connections that have ended and were not reported yet.
#[derive(Default)]
struct Lost {
    addresses: Mutex<BTreeSet<String>>,
    added: Notify,
}

#[derive(Default)]
struct Slot {
    open: Option<Arc<Connection>>,
    dialing: bool,
    /// The callers that wait for the dial, each until its deadline.
    waiting: Vec<(Deadline, Connected)>,
}

impl Slot {
    fn connection(&self) -> Option<Arc<Connection>> {
        self.open.clone().filter(|open| open.is_open())
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool")
            .field("transport", &self.transport)
            .finish_non_exhaustive()
    }
}

impl Pool {
    /// Whether the process is running out of file descriptors.
    #[must_use]
    pub fn lacks_descriptors(&self) -> bool {
        self.transport.lacks_descriptors()
    }

    /// Expiry of this side's TLS certificate in Unix milliseconds, or `None` without a certificate.
    #[must_use]
    pub fn certificate_expires_ms(&self) -> Option<u64> {
        self.transport.certificate_expires_ms()
    }

    /// Creates an empty pool. `handler` answers requests that peers send over these connections.
    #[must_use]
    pub fn new(
        env: Env,
        transport: Arc<dyn Transport>,
        introduce: Introduce,
        check: Check,
        handler: Option<Arc<dyn Handler>>,
        limits: Limits,
        connect_timeout: Duration,
    ) -> Arc<Self> {
        let slots = Mutex::new(BTreeMap::new());
        let lost = Arc::default();
        Arc::new(Self {
            env,
            transport,
            introduce,
            check,
            handler,
            limits,
            connect_timeout,
            slots,
            lost,
            doubted: Mutex::default(),
        })
    }

    /// The most bytes that may wait for one peer.
    pub(super) fn peer_bytes_max(&self) -> u64 {
        self.limits.peer_bytes_in_flight_max
    }

    /// Whether this pool belongs to a client, which has no handler for requests.
    #[must_use]
    pub fn is_client(&self) -> bool {
        self.handler.is_none()
    }

    /// Passes the connection to an address to `then`: at once if it is open, otherwise after a dial. `then`
    /// runs exactly once. It gets an error if the dial fails or takes longer than the deadline, if too many
    /// callers wait, or if the pool closes.
    pub fn connect(
        self: &Arc<Self>,
        address: &str,
        deadline: Deadline,
        then: impl FnOnce(Result<Arc<Connection>>) + Send + 'static,
    ) {
        let mut slots = self.slots.lock();
        if let Some(open) = slots.get(address).and_then(Slot::connection) {
            drop(slots);
            return then(Ok(open));
        }
        let slot = slots.entry(address.to_owned()).or_default();
        if slot.waiting.len() >= self.limits.requests_in_flight_max as usize {
            drop(slots);
            let text = format!("too many requests wait for a connection to {address}");
            return then(Err(Error::new(ErrorKind::Overloaded, text)));
        }
        slot.waiting.push((deadline, Box::new(then)));
        if !slot.dialing {
            slot.dialing = true;
            drop(slots);
            let pool = Arc::clone(self);
            let address = address.to_owned();
            self.env.spawn(
                Dial {
                    pool,
                    address,
                    result: Err(closed()),
                }
                .run(),
            );
        }
    }

    /// Returns the connection to an address, after a dial if necessary.
    ///
    /// # Errors
    /// The error of the dial, `Timeout`, `Overloaded` or `Closed`.
    pub async fn connection(
        self: &Arc<Self>,
        address: &str,
        deadline: Deadline,
    ) -> Result<Arc<Connection>> {
        let (sender, connected) = oneshot::channel();
        self.connect(address, deadline, |connection| {
            drop(sender.send(connection));
        });
        deadline
            .limit(connected)
            .await?
            .unwrap_or_else(|_| Err(closed()))
    }

    /// Returns the addresses for which a seed stands now. Empty if the name is unknown, `None` after the deadline.
    pub async fn resolve(&self, seed: &str, deadline: Deadline) -> Option<Vec<String>> {
        deadline.limit(self.transport.resolve(seed)).await.ok()
    }

    /// Returns what to dial for a seed: its addresses if it has several, else the seed itself.
    pub async fn expand(&self, seed: &str) -> Vec<String> {
        let found = self
            .resolve(seed, self.env.deadline(self.connect_timeout))
            .await;
        found
            .filter(|found| found.len() > 1)
            .unwrap_or_else(|| vec![seed.to_owned()])
    }

    /// Sends a request to an address and waits for the reply.
    ///
    /// # Errors
    /// The error of the dial, `Timeout`, `Overloaded` or `Closed`, with `maybe_applied` once it was sent.
    pub async fn call(
        self: &Arc<Self>,
        address: &str,
        request: &Request,
        deadline: Deadline,
    ) -> Result<Response> {
        let connection = self.connection(address, deadline).await?;
        Self::call_over(&connection, request, deadline).await
    }

    /// Like `call`, for a caller that has checked who is at the other end of a connection.
    ///
    /// # Errors
    /// The same as for `call`.
    pub async fn call_over(
        connection: &Arc<Connection>,
        request: &Request,
        deadline: Deadline,
    ) -> Result<Response> {
        let reply = deadline.limit(connection.call(request, deadline)).await;
        reply.unwrap_or_else(|late| Err(late.maybe_applied_if(true)))
    }

    /// Whether there is an open connection to an address.
    #[must_use]
    pub fn is_open(&self, address: &str) -> bool {
        self.slots
            .lock()
            .get(address)
            .and_then(Slot::connection)
            .is_some()
    }

    /// Returns the peer's hello from the open connection to an address.
    #[must_use]
    pub fn hello(&self, address: &str) -> Option<Hello> {
        Some(
            self.slots
                .lock()
                .get(address)?
                .connection()?
                .hello()
                .clone(),
        )
    }

    /// Closes the open connection to an address, if the peer's hello meets a condition.
    pub fn close_if(&self, address: &str, condition: impl FnOnce(&Hello) -> bool) {
        let open = self.slots.lock().get(address).and_then(Slot::connection);
        if let Some(open) = open
            && condition(open.hello())
        {
            open.close();
        }
    }

    /// Checks that the open connections to these addresses lead to one cluster.
    ///
    /// # Errors
    /// `QuorumUnavailable` with the clusters and their addresses.
    pub fn check_one_cluster(&self, addresses: &[String]) -> Result<()> {
        let mut clusters = BTreeMap::<_, Vec<&str>>::new();
        for address in addresses {
            if let Some(cluster) = self.hello(address).and_then(|hello| hello.cluster) {
                clusters.entry(cluster).or_default().push(address);
            }
        }
        if clusters.len() <= 1 {
            return Ok(());
        }
        let names: Vec<_> = clusters
            .iter()
            .map(|(id, at)| format!("{id} at {}", at.join(", ")))
            .collect();
        let text = format!(
            "the addresses lead to different clusters: {}. Correct them, and give each cluster its own secret",
            names.join(" and ")
        );
        Err(Error::new(ErrorKind::QuorumUnavailable, text))
    }

    /// Waits until connections have ended and returns their addresses. Each end is reported once.
    pub async fn lost(&self) -> BTreeSet<String> {
        loop {
            let added = self.lost.added.notified();
            let lost = std::mem::take(&mut *self.lost.addresses.lock());
            if !lost.is_empty() {
                return lost;
            }
            added.await;
        }
    }

    /// Notes that the link to an address may drop large packets. No new connection opens there while it does.
    pub fn doubt_link(&self, address: &str) {
        let mut doubted = self.doubted.lock();
        doubted.retain(|_, until| !until.passed());
        doubted.insert(address.to_owned(), self.env.deadline(DOUBT_TIME));
    }

    /// Closes all connections. Callers that wait for one fail.
    pub fn close(&self) {
        let slots = std::mem::take(&mut *self.slots.lock());
        for slot in slots.into_values() {
            if let Some(open) = slot.open {
                open.close();
            }
            for (_, then) in slot.waiting {
                then(Err(closed()));
            }
        }
    }

    /// Reports the end of a connection to `lost`.
    fn watch(&self, address: String, connection: Arc<Connection>) {
        let lost = Arc::clone(&self.lost);
        let backs_off = self.transport.backs_off();
        self.env.spawn(async move {
            if backs_off {
                connection.retire_if_silent().await;
            }
            connection.closed().await;
            lost.addresses.lock().insert(address);
            lost.added.notify_one();
        });
    }

    /// Opens a connection to an address.
    async fn open(&self, address: &str) -> Result<Arc<Connection>> {
        let deadline = self.env.deadline(self.connect_timeout);
        let doubt = self.doubted.lock().remove(address);
        let is_large = doubt.is_some_and(|until| !until.passed());
        let hello = Hello {
            is_large,
            ..(self.introduce)()
        };
        let dialed = Connection::dial(
            &self.env,
            self.transport.as_ref(),
            address,
            hello,
            self.handler.clone(),
            self.limits,
            deadline,
        );
        let opened = match deadline.limit(dialed).await {
            Ok(dialed) => dialed.and_then(|connection| match (self.check)(connection.hello()) {
                Ok(()) => Ok(connection),
                Err(error) => {
                    connection.close();
                    Err(error)
                }
            }),
            Err(_) => Err(Error::new(
                ErrorKind::Timeout,
                format!("{address} did not answer in time"),
            )),
        };
        match &opened {
            Ok(connection) => self.watch(address.to_owned(), Arc::clone(connection)),
            Err(_) if is_large => self.doubt_link(address),
            Err(_) => {}
        }
        // A failed dial has not sent any request.
        opened.map_err(|error| {
            let error = error.maybe_applied_if(false);
            // The peer rejected the handshake.
            if error.kind() == ErrorKind::InvalidArgument {
                error.with_source(NoMember)
            } else {
                error
            }
        })
    }

    /// Ends the wait of callers whose deadline has passed.
    fn expire(&self, address: &str) {
        let mut late = Vec::new();
        if let Some(slot) = self.slots.lock().get_mut(address) {
            late.extend(
                slot.waiting
                    .extract_if(.., |(deadline, _)| deadline.passed()),
            );
        }
        for (_, then) in late {
            then(Err(Error::new(ErrorKind::Timeout, "the deadline passed")));
        }
    }
}

/// A dial. When it ends, for example because the environment stops, its result goes to all callers that wait.
struct Dial {
    pool: Arc<Pool>,
    address: String,
    result: Result<Arc<Connection>>,
}

impl Dial {
    async fn run(mut self) {
        self.result = {
            let mut opening = std::pin::pin!(self.pool.open(&self.address));
            loop {
                tokio::select! {
                    biased;
                    opened = &mut opening => break opened,
                    () = self.pool.env.sleep(SWEEP_INTERVAL) => self.pool.expire(&self.address),
                }
            }
        };
    }
}

impl Drop for Dial {
    fn drop(&mut self) {
        self.pool.expire(&self.address);
        let waiting = {
            let mut slots = self.pool.slots.lock();
            // Members come and go with their addresses.
            slots.retain(|_, slot| {
                slot.dialing || slot.open.as_ref().is_some_and(|open| open.is_open())
            });
            let slot = slots.entry(std::mem::take(&mut self.address)).or_default();
            slot.dialing = false;
            slot.open = self.result.as_ref().ok().cloned();
            std::mem::take(&mut slot.waiting)
        };
        for (_, then) in waiting {
            then(self.result.clone());
        }
    }
}

/// The error of requests that end with the pool.
pub(super) fn closed() -> Error {
    Error::new(ErrorKind::Closed, "the connections were closed")
}

/// Source of an error when the node at a member's address is in no cluster yet. It may be the member itself,
/// before it knows that it was admitted.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("no member")]
pub(super) struct NoMember;
