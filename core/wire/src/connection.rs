//! A connection multiplexes requests in both directions and matches responses by request id. The callback of
//! a request runs exactly once: with the response, at the deadline, or when the connection ends. An error
//! reports that the request may have been applied, unless it was never sent.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use tokio::sync::{Notify, oneshot};

use super::frame::{Frame, HEADER_BYTES, Kind, Outgoing};
use super::grant::Grant;
use super::handler::Handler;
use super::hello::{Hello, Role, VERSION_NONE};
use super::lateness::{self, Arrivals};
use super::limits::Limits;
use super::message::EMPTY;
pub use super::pending::Done;
use super::pending::{Inserted, Pending};
use super::request::Request;
use super::response::Response;
use super::rights::Rights;
use super::scratch::with_scratch;
use super::transport::{Duplex, FrameReceiver, FrameSender, Transport};
use answering::Answers;
use charging::{Admitted, NoRoom, REFUSAL};
use ringkeep_base::Backoff;
use ringkeep_base::env::{Deadline, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::latch::Latch;
use ringkeep_base::quota::Quota;
use ringkeep_base::sync::Mutex;

mod answering;
mod charging;

/// Minimum time between two checks for expired deadlines, so that one check handles many of them.
const SWEEP_INTERVAL: Duration = Duration::from_millis(2);

/// A connection is silent once a request has expired, and nothing was answered for this long since it was sent.
const SILENCE: Duration = Duration::from_millis(1_500);

/// Number of requests that a connection handles before it yields to other tasks.
const REQUESTS_PER_TURN: usize = 32;
/// The same in time, for requests on large values.
const TURN: Duration = Duration::from_millis(5);
/// Pauses in reading from a client that overloads the node.
/// Requests that arrive meanwhile are refused together, which is much cheaper.
const READ_BACKOFF: Backoff = Backoff::from_ms(4, 64);

/// One end of a connection. It stays open until a side closes it, a frame is invalid, or `env` stops.
pub struct Connection {
    env: Env,
    limits: Limits,
    remote: String,
    began: tokio::time::Instant,
    version: u8,
    theirs: Hello,
    /// The rights at the handshake. Those of a token may have changed since.
    grant: Option<Grant>,
    /// The quota of the peer, if it has opened the connection.
    quota: Option<Arc<Quota>>,
    sender: Arc<dyn FrameSender>,
    handler: Option<Arc<dyn Handler>>,
    pending: Mutex<Pending>,
    /// Wakes the sweeper if a new request expires before its next check.
    sweep: Notify,
    open: AtomicBool,
    /// Set once the connection accepts no new requests, and closes after the pending ones.
    retired: AtomicBool,
    closing: Latch,
    silent: Latch,
    /// The error that ended the connection, if any.
    reason: Mutex<Option<Error>>,
    /// Number of requests from the peer that are being handled.
    answering: AtomicU32,
}

/// The result of reading one frame.
enum Taken {
    /// A request that the handler has to answer, with its id and its charge.
    Request(u64, Request, Option<Admitted>),
    /// A request that was refused because of overload.
    Refused,
    /// Nothing is left to do.
    Done,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection")
            .field("remote", &self.remote)
            .field("open", &self.is_open())
            .field("waiting", &self.pending.lock().len())
            .finish_non_exhaustive()
    }
}

impl Connection {
    /// Connects and exchanges hellos. The caller must check `hello()` to see whether the peer is the expected
    /// one. The connection stays open until it is closed, even if every reference is dropped.
    ///
    /// # Errors
    /// `Timeout` at the deadline, `Io` if nobody listens, `VersionMismatch`, or the error sent by the peer.
    pub async fn dial(
        env: &Env,
        transport: &dyn Transport,
        address: &str,
        hello: Hello,
        handler: Option<Arc<dyn Handler>>,
        limits: Limits,
        deadline: Deadline,
    ) -> Result<Arc<Self>> {
        let dialed = deadline.limit(async {
            let mut duplex = transport.dial(address).await?;
            let (theirs, version) = introduce(&mut duplex, &hello).await?;
            Ok::<_, Error>((duplex, theirs, version))
        });
        let (duplex, theirs, version) = match dialed.await {
            Ok(dialed) => dialed?,
            Err(_) => {
                return Err(Error::new(
                    ErrorKind::Timeout,
                    format!("dialing {address} took too long"),
                ));
            }
        };
        Ok(Self::start(
            env, duplex, theirs, version, handler, None, limits,
        ))
    }

    /// Starts the tasks of a connection after the handshake.
    pub(super) fn start(
        env: &Env,
        duplex: Duplex,
        theirs: Hello,
        version: u8,
        handler: Option<Arc<dyn Handler>>,
        quota: Option<Arc<Quota>>,
        limits: Limits,
    ) -> Arc<Self> {
        let connection = Arc::new(Self {
            env: env.clone(),
            limits,
            remote: duplex.remote,
            began: env.now(),
            version,
            theirs,
            grant: duplex.grant,
            quota,
            sender: duplex.sender,
            handler,
            pending: Mutex::default(),
            sweep: Notify::new(),
            open: AtomicBool::new(true),
            retired: AtomicBool::new(false),
            closing: Latch::default(),
            silent: Latch::default(),
            reason: Mutex::new(None),
            answering: AtomicU32::new(0),
        });
        let end = EndOnDrop(Arc::clone(&connection));
        env.spawn(async move {
            let mut answers = Answers::new();
            end.0.read(duplex.receiver, &mut answers).await;
            drop(end);
            // Complete the writes that have begun, although their responses are lost.
            let mut answers: Answers = answers
                .into_iter()
                .filter(|answer| !answer.ends_with_client)
                .collect();
            while answers.next().await.is_some() {}
        });
        let end = EndOnDrop(Arc::clone(&connection));
        env.spawn(async move { end.0.sweep_deadlines().await });
        connection
    }

    /// Describes the peer for logs: its token name or access level, and its address.
    #[must_use]
    pub fn who(&self) -> String {
        match &self.grant {
            Some(Grant {
                token: Some(token), ..
            }) => format!("token {token} at {}", self.remote),
            Some(Grant { level, .. }) => format!("{level} at {}", self.remote),
            None => self.remote.clone(),
        }
    }

    /// The name of the token from which the peer has its rights.
    #[must_use]
    pub fn token_name(&self) -> Option<&str> {
        self.grant.as_ref()?.token.as_deref()
    }

    /// Whether the peer's token is now limited to some buckets, or revoked.
    #[must_use]
    pub fn sees_some_buckets(&self) -> bool {
        match (&self.grant, &self.theirs.token, &self.handler) {
            (Some(Grant { token: Some(_), .. }), Some(token), Some(handler)) => !handler
                .grant(token)
                .is_ok_and(|grant| grant.buckets.is_none()),
            _ => false,
        }
    }

    /// Sends a request, from any thread. `done` runs once: with the response, at the deadline, or at the end.
    pub fn submit(&self, request: &Request, deadline: Deadline, done: Done) {
        let requests_max = self.limits.requests_in_flight_max;
        let stamp = lateness::stamp(self.age());
        let inserted = self
            .pending
            .lock()
            .insert(stamp, deadline, done, requests_max);
        let (id, wake) = match inserted {
            Inserted::Waiting { id, wake } => (id, wake),
            Inserted::Full(done) => {
                let text = format!(
                    "{requests_max} requests to {} are in flight: try again, with fewer at once",
                    self.remote
                );
                return done(Err(Error::new(ErrorKind::Overloaded, text)));
            }
            Inserted::Closed(done) => return done(Err(self.ended())),
        };
        if wake {
            self.sweep.notify_one();
        }
        // The sender of a batch has already collected all that is ready, so waiting for further frames is futile.
        let is_batch = match request {
            Request::Replicate { .. } => true,
            Request::Confirm(terms) => terms.len() > 1,
            Request::Transact(batch) => batch.is_shared && batch.transactions.len() > 1,
            _ => false,
        };
        if is_batch {
            self.sender.cork();
        }
        let sent = with_scratch(|head| {
            let tail = request.encode(head);
            self.send(request.kind(), id, head, tail)
        });
        if is_batch {
            self.sender.uncork();
        }
        if let Err(error) = sent {
            // `None` if the connection ended meanwhile. The callback has already run then.
            let done = self.pending.lock().take(id);
            let ended = error.kind() == ErrorKind::Closed;
            if let Some(done) = done {
                done(Err(error));
            }
            // The sender can fail before the reader does. End the connection, so that pools do not reuse it.
            if ended {
                self.end(None);
            }
        }
    }

    fn age(&self) -> Duration {
        self.env.now().saturating_duration_since(self.began)
    }

    /// Sends a request and waits for its response.
    ///
    /// # Errors
    /// `Timeout`, `Overloaded` or `Closed`. A failure that the peer reports is a `Response::Failed` instead.
    pub async fn call(&self, request: &Request, deadline: Deadline) -> Result<Response> {
        let (sender, receiver) = oneshot::channel();
        self.submit(
            request,
            deadline,
            Box::new(move |result| {
                // Fails if the caller stopped waiting.
                let _unsent = sender.send(result);
            }),
        );
        receiver
            .await
            .unwrap_or_else(|_| Err(self.ended().maybe_applied_if(true)))
    }

    /// The peer's hello.
    #[must_use]
    pub fn hello(&self) -> &Hello {
        &self.theirs
    }

    /// The peer's address, for messages.
    #[must_use]
    pub fn remote(&self) -> &str {
        &self.remote
    }

    /// The agreed protocol version.
    #[must_use]
    pub fn version(&self) -> u8 {
        self.version
    }

    /// Number of requests that wait for a response.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.pending.lock().len()
    }

    /// Number of requests from the peer that are being handled.
    #[must_use]
    pub fn answering(&self) -> u32 {
        self.answering.load(Ordering::Relaxed)
    }

    /// Whether the connection accepts new requests.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.open.load(Ordering::Acquire) && !self.retired.load(Ordering::Acquire)
    }

    fn send(&self, kind: Kind, id: u64, head: &[u8], tail: &Bytes) -> Result<()> {
        let frame = Outgoing {
            version: self.version,
            kind,
            id,
            head,
            tail,
        };
        let bytes = frame.byte_len();
        let most = self.limits.frame_bytes_of(kind);
        if bytes <= most {
            return self.sender.send(frame);
        }
        Err(Error::invalid(format!(
            "a message of {bytes} bytes exceeds the frame limit of {most}: send less at once"
        )))
    }

    /// Handles the frames that arrive, and drives the short requests in `answers`, until the connection ends.
    async fn read(self: &Arc<Self>, mut receiver: Box<dyn FrameReceiver>, answers: &mut Answers) {
        let mut frames = Vec::new();
        let mut closing = pin!(self.closing.wait());
        let mut backoff = READ_BACKOFF;
        let mut arrivals = Arrivals::default();
        let mut rights = Rights::new(self.grant.clone(), self.theirs.token.clone());
        loop {
            let received = tokio::select! {
                biased;
                received = self.answer_during(answers, receiver.receive(&mut frames)) => received,
                () = &mut closing => return,
            };
            let mut taken = 0;
            let mut turn_began = None;
            let mut refused = false;

            self.sender.cork();
            // If `receive` failed, handle the valid frames before the invalid one first.
            for frame in frames.drain(..) {
                if !self.open.load(Ordering::Acquire) {
                    return;
                }
                match self.take_frame(frame, &mut arrivals, &mut rights) {
                    Ok(Taken::Done) => taken += 1,
                    Ok(Taken::Request(id, request, admitted)) => {
                        turn_began.get_or_insert(arrivals.latest);
                        taken += 1;
                        if let Some(answer) = self.answer(id, request, admitted) {
                            self.await_answer(answer, answers).await;
                        }
                    }
                    // Refusals are cheap. Without a yield between them, they are sent in one write.
                    Ok(Taken::Refused) => refused = true,
                    Err(error) => return self.end(Some(error)),
                }
                if taken == REQUESTS_PER_TURN
                    || turn_began.is_some_and(|began| arrivals.latest > began + TURN)
                {
                    turn_began = None;
                    taken = 0;
                    self.sender.uncork();
                    self.answer_during(answers, tokio::task::yield_now()).await;
                    self.sender.cork();
                }
            }
            self.sender.uncork();
            frames.shrink_to(REQUESTS_PER_TURN);
            // `received` says whether the peer may send more.
            match received {
                // Pause only clients. Members also send responses and writes that others have accepted.
                Ok(true) if refused && self.theirs.role == Role::Client => {
                    self.answer_during(answers, self.env.sleep(backoff.pause()))
                        .await;
                }
                Ok(true) => backoff = READ_BACKOFF,
                Ok(false) => return self.end(None),
                Err(error) => return self.end(Some(error)),
            }
        }
    }

    /// Completes the request that a frame answers, or checks the request in it.
    fn take_frame(
        self: &Arc<Self>,
        frame: Frame,
        arrivals: &mut Arrivals,
        rights: &mut Rights,
    ) -> Result<Taken> {
        if frame.version != self.version {
            let found = frame.version;
            let agreed = self.version;
            return Err(Error::corrupt(format!(
                "frame of version {found} where {agreed} was agreed"
            )));
        }
        if !frame.kind.is_response() {
            return self.take_request(frame, arrivals, rights);
        }
        // The request may have expired. Nobody waits for the response then.
        let done = self.pending.lock().take(frame.id);
        let Some(done) = done else {
            return Ok(Taken::Done);
        };
        match Response::decode(frame.kind, frame.body) {
            Ok(Response::Late { ms }) => {
                // The caller still waits, so the clocks have drifted apart. A new connection resets them.
                self.retire();
                done(Ok(Response::Failed(lateness::refused(ms))));
                Ok(Taken::Done)
            }
            Ok(response) => {
                done(Ok(response));
                Ok(Taken::Done)
            }
            Err(error) => {
                done(Err(error.clone().maybe_applied_if(true)));
                Err(error)
            }
        }
    }

    /// Charges, decodes and checks a request.
    fn take_request(
        self: &Arc<Self>,
        frame: Frame,
        arrivals: &mut Arrivals,
        rights: &mut Rights,
    ) -> Result<Taken> {
        let id = frame.id;
        let handler = self.handler.as_deref();
        if let Err(error) = rights.check_kind(frame.kind, handler) {
            self.refuse(id, error);
            if rights.gone {
                // The token was revoked. Close once the refusal is sent and earlier requests are answered.
                self.retire();
            }
            return Ok(Taken::Done);
        }
        let bytes = HEADER_BYTES + frame.body.len();
        let most = self.limits.frame_bytes_of(frame.kind);
        if bytes > most {
            self.refuse(
                id,
                Error::invalid(format!(
                    "the request has {bytes} bytes; a message has at most {most}. Send less at once"
                )),
            );
            return Ok(Taken::Done);
        }

        let mut admitted = match self.admit(&frame) {
            Ok(admitted) => admitted,
            // An error here closes the connection: the client does not even read refusals.
            Err(NoRoom) => {
                return self
                    .send(Kind::Failed, id, &REFUSAL, &EMPTY)
                    .map(|()| Taken::Refused);
            }
        };
        let mut request = Request::decode(frame.kind, frame.body)?;
        let late = arrivals.late(id, self.age());
        if let Err(refusal) = lateness::spend(&mut request, late, self.limits.control_late_max) {
            self.reply(id, &refusal, None);
            return Ok(Taken::Done);
        }
        if let Err(error) = rights.check(&request, handler) {
            self.refuse(id, error);
            return Ok(Taken::Done);
        }
        if let Some(admitted) = &mut admitted {
            admitted.add_calls(&request);
        }
        Ok(Taken::Request(id, request, admitted))
    }

    /// Answers a request that the peer may not make, and reports it to the handler.
    fn refuse(&self, id: u64, error: Error) {
        if let (ErrorKind::Unauthorized, Some(handler)) = (error.kind(), &self.handler) {
            handler.refused(
                "unauthorized",
                &format!("{}: {}", self.who(), error.message()),
            );
        }
        self.reply(id, &Response::Failed(error), None);
    }

    /// The sweeper: fails each pending request at its deadline, until the connection ends.
    async fn sweep_deadlines(&self) {
        let mut closing = pin!(self.closing.wait());
        loop {
            let (expired, next) = self
                .pending
                .lock()
                .expire(self.env.deadline(Duration::ZERO));
            for done in expired {
                let text = format!("{} did not answer in time", self.remote);
                done(Err(
                    Error::new(ErrorKind::Timeout, text).maybe_applied_if(true)
                ));
            }
            let next = next.into_iter().chain(self.check_silence()).min();
            let wait = async {
                match next {
                    Some(next) => self.env.sleep(next.remaining().max(SWEEP_INTERVAL)).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = &mut closing => return,
                () = self.sweep.notified() => {}
                () = wait => {}
            }
        }
    }

    /// Notes if the peer is silent. Returns when to look again.
    fn check_silence(&self) -> Option<Deadline> {
        let unheard = self.pending.lock().unheard?;
        let left = SILENCE.saturating_sub(lateness::age_of(unheard, self.age()));
        if left.is_zero() {
            self.silent.set();
            return None;
        }
        Some(self.env.deadline(left))
    }

    /// Accepts no new requests, so that callers reconnect. Closes once all pending requests are answered.
    fn retire(self: &Arc<Self>) {
        if !self.retired.swap(true, Ordering::AcqRel) {
            let connection = Arc::clone(self);
            self.env.spawn(async move {
                while connection.waiting() > 0
                    || connection.answering() > 0 && !connection.closing.is_set()
                {
                    connection.env.sleep(POLL_INTERVAL).await;
                }
                // Frames that are still queued get a few seconds. Expired requests must not keep a slow link busy.
                connection.close();
            });
        }
    }

    /// Takes no further requests once the peer is silent. Returns then, or when the connection has ended.
    pub async fn retire_if_silent(self: &Arc<Self>) {
        tokio::select! {
            biased;
            () = self.closing.wait() => {}
            () = self.silent.wait() => self.retire(),
        }
    }

    /// Waits until the connection has ended.
    pub async fn closed(&self) {
        self.closing.wait().await;
    }

    /// Waits until all requests of the peer are answered and the responses are sent, then closes.
    pub(crate) async fn finish(&self) {
        while self.open.load(Ordering::Acquire)
            && (self.answering.load(Ordering::Acquire) > 0 || !self.sender.is_idle())
        {
            self.env.sleep(POLL_INTERVAL).await;
        }
        self.end(None);
    }

    /// Closes the connection. Queued frames are still sent; pending requests fail.
    pub fn close(&self) {
        self.end(None);
    }

    /// Ends the connection. Only the first reason is kept.
    fn end(&self, reason: Option<Error>) {
        if let Some(reason) = reason {
            self.reason.lock().get_or_insert(reason);
        }
        self.open.store(false, Ordering::Release);
        let waiting = self.pending.lock().close();
        self.closing.set();
        self.sender.close();
        for done in waiting {
            done(Err(self.ended().maybe_applied_if(true)));
        }
    }

    /// The error for requests on a closed connection.
    fn ended(&self) -> Error {
        let text = match &*self.reason.lock() {
            None => format!("the connection to {} is closed", self.remote),
            Some(reason) => format!(
                "the connection to {} is closed: {}",
                self.remote,
                reason.message()
            ),
        };
        Error::new(ErrorKind::Closed, text)
    }
}

/// How often a closing connection checks whether its responses have been sent.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Ends the connection when one of its tasks ends, whether by return, panic or the stop of the environment.
struct EndOnDrop(Arc<Connection>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.end(None);
    }
}

/// Sends our hello, and returns the peer's hello and the agreed protocol version.
pub(super) async fn introduce(duplex: &mut Duplex, hello: &Hello) -> Result<(Hello, u8)> {
    send_hello(&*duplex.sender, hello)?;
    let frame = duplex.receiver.receive_hello().await?.ok_or_else(|| {
        Error::new(
            ErrorKind::Closed,
            format!("{} closed the connection before its hello", duplex.remote),
        )
    })?;
    match frame.kind {
        Kind::Hello => {
            let theirs = Hello::decode(frame.body)?;
            duplex
                .grant
                .as_ref()
                .map_or(Ok(()), |grant| grant.check_id(&theirs))?;
            let version = hello.versions.agree(theirs.versions)?;
            Ok((theirs, version))
        }
        Kind::Failed => {
            Response::decode(frame.kind, frame.body)?.into_result()?;
            Err(Error::corrupt("a failure without an error"))
        }
        other => Err(Error::corrupt(format!("{other:?} where a hello was due"))),
    }
}

pub(super) fn send_hello(sender: &dyn FrameSender, hello: &Hello) -> Result<()> {
    let mut head = Vec::new();
    hello.encode(&mut head);
    sender.send(Outgoing {
        version: VERSION_NONE,
        kind: Kind::Hello,
        id: 0,
        head: &head,
        tail: &EMPTY,
    })
}
