//! Charges requests to the account of their client, and runs them in a room for their results.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use super::answering::LARGE_BYTES;
use super::{Connection, Done};
use crate::frame::{Frame, Kind};
use crate::handler::Handler;
use crate::hello::Role;
use crate::lateness;
use crate::origin::Origin;
use crate::request::Request;
use crate::response::Response;
use crate::transaction::{Answer, Transaction};
use ringkeep_base::account::{Account, Charge, Expected, ROOM_MIN};
use ringkeep_base::budget::{Budget, ITEM_BYTES, REQUEST_WORK};
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Detail, Error, ErrorKind, Result};
use ringkeep_commands::Call;

/// How long a client's request waits for room. The client may need an answer before it reads from its other
/// connections, whose replies take the room.
const ROOM_WAIT_MAX: Duration = Duration::from_millis(500);

/// The memory of a request in progress, without its body: its task, and the futures of the layers below. A heap profile
/// of 1,024 waiting reads showed this much.
const REQUEST_BYTES: usize = 10 << 10;

/// The body of the `Failed` response to requests for which an account has no room. It is encoded only once,
/// because an overloaded node sends many.
pub(super) static REFUSAL: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let text = "this client has too many requests in flight at this node, or too large ones: try again, with fewer \
        at once";
    let mut body = Vec::new();
    Response::Failed(Error::new(ErrorKind::Overloaded, text)).encode(&mut body);
    body
});

/// A request's share of its client's account.
pub(super) struct Admitted {
    charge: Charge,
    /// The room that the sender has reserved for the results, if it is a member that works for a client.
    room: Option<usize>,
}

impl Admitted {
    pub(super) fn account(&self) -> &Arc<Account> {
        self.charge.account()
    }

    /// Adds the commands of a decoded request and their replies, which are much larger than in the frame.
    pub(super) fn add_calls(&mut self, request: &Request) {
        if let Request::Transact(batch) = request {
            let arguments = batch
                .calls()
                .map(|call| call.arguments.len().max(2))
                .sum::<usize>();
            // An estimate: each further transaction of the batch counts as four arguments.
            let items = arguments + 4 * (batch.transactions.len() - 1);
            self.charge.force(self.charge.bytes() + items * ITEM_BYTES);
            self.account().work(items * REQUEST_WORK / 2);
        }
    }
}

/// The account has no room for a request.
pub(super) struct NoRoom;

impl Connection {
    /// Charges a request before it is decoded. `origin` is the client for which a member sends it. The work
    /// that members do among themselves has no account.
    pub(super) fn admit(
        &self,
        frame: &Frame,
        origin: Option<Origin>,
    ) -> Result<Option<Admitted>, NoRoom> {
        let (Some(own), Some(handler)) = (&self.account, &self.handler) else {
            return Ok(None);
        };
        // A client pays for itself, and for the requests that a member sends for it. A member pays only for the
        // requests of its own application.
        let (account, room) = match (self.theirs.role, origin) {
            (Role::Client, _) => (Arc::clone(own), None),
            (_, Some(origin)) => match handler.accounts() {
                Some(accounts) => (accounts.of(origin.principal), origin.room),
                None => return Ok(None),
            },
            (_, None) if frame.kind.is_coordinated() => (Arc::clone(own), None),
            (_, None) => return Ok(None),
        };
        // A client at its limit of requests can still ask for the topology and the status.
        let charge = if frame.kind.is_coordinated() {
            account.request()
        } else {
            Some(account.input())
        };
        let mut charge = charge.ok_or(NoRoom)?;
        // A control message is decoded into a copy.
        let copies = if frame.kind == Kind::ControlRequest {
            2
        } else {
            1
        };
        charge
            .set(REQUEST_BYTES + copies * frame.body.len())
            .map_err(|_| NoRoom)?;
        account.work(frame.body.len());
        Ok(Some(Admitted { charge, room }))
    }

    /// Answers a request within the limits of its client.
    pub(super) fn serve(
        self: &Arc<Self>,
        handler: &Arc<dyn Handler>,
        request: Request,
        admitted: &Admitted,
    ) -> BoxFuture<'static, Response> {
        let account = Arc::clone(admitted.account());
        let serving = Serving {
            connection: Arc::clone(self),
            handler: Arc::clone(handler),
            request,
            arrived: self.age(),
            is_uncertain: AtomicBool::new(false),
        };
        match admitted.room {
            Some(room) => {
                Box::pin(async move { account.run_for_member(room, serving.handle()).await })
            }
            None => Box::pin(async move { serving.respond(&account).await }),
        }
    }
}

/// A request of a client, which may have to run again in a larger room.
struct Serving {
    connection: Arc<Connection>,
    handler: Arc<dyn Handler>,
    request: Request,
    /// The age of the connection at its arrival.
    arrived: Duration,
    /// Whether an earlier run may have executed its transactions.
    is_uncertain: AtomicBool,
}

impl Serving {
    async fn respond(&self, account: &Arc<Account>) -> Response {
        let expected = expected(&self.request);
        let ended = account.run_in_room(expected, ROOM_WAIT_MAX, || self.run());
        let is_uncertain = || self.is_uncertain.load(Ordering::Relaxed);
        match ended.await {
            Err(error) => Response::Failed(error.maybe_applied_if(is_uncertain())),
            Ok(Response::Failed(error)) if is_uncertain() => {
                Response::Failed(error.maybe_applied_if(true))
            }
            Ok(Response::Transacted(mut answers)) => {
                for answer in &mut answers {
                    if let Answer::Failed(error) = answer {
                        let maybe_applied = error.maybe_applied() || is_uncertain();
                        *error = for_sender(error.clone()).maybe_applied_if(maybe_applied);
                    }
                }
                Response::Transacted(answers)
            }
            // The news of a feed wait in a session, perhaps of another member. A poll reserves no room for them.
            Ok(news @ Response::Fed(_)) if !has_room(account, news.content_bytes()) => {
                Response::Failed(account.refusal())
            }
            Ok(response) => response,
        }
    }

    /// Runs the request once. Fails if all of it has lacked room.
    async fn run(&self) -> Result<Response> {
        let response = self.handle().await;
        let Some(error) = lack_of_room(&response) else {
            return Ok(response);
        };
        // A transaction has its id from the sender, so a leader recognises one that it has executed.
        self.is_uncertain
            .fetch_or(error.maybe_applied(), Ordering::Relaxed);
        Err(error.clone().maybe_applied_if(false))
    }

    /// Passes the request to the handler, with the time that it has left.
    async fn handle(&self) -> Response {
        let mut request = self.request.clone();
        let waited = self.connection.age().saturating_sub(self.arrived);
        // `Duration::MAX`: a control request has no timeout, so no wait is too long for it.
        if waited.as_millis() > 0 && lateness::spend(&mut request, waited, Duration::MAX).is_err() {
            let text = "the request has waited too long behind others of this client: try again, with fewer at once";
            return Response::Failed(Error::new(ErrorKind::Overloaded, text));
        }
        if let Request::Transact(batch) = &mut request {
            for transaction in &mut batch.transactions {
                transaction.again |= self.is_uncertain.load(Ordering::Relaxed);
            }
        }
        self.handler.handle(&self.connection, request).await
    }
}

/// The results for which a request needs room.
fn expected(request: &Request) -> Expected {
    match request {
        Request::Transact(batch) if batch.calls().all(Call::is_long_poll) => Expected::Nothing,
        Request::Transact(batch) => Expected::Replies(batch.calls().count()),
        Request::Read { .. } | Request::Fetch { full: true, .. } => Expected::Replies(1),
        Request::Scan(_) | Request::Page(_) | Request::List(_) => Expected::Pages,
        _ => Expected::Nothing,
    }
}

/// Whether the account could hold results of this size now. Nothing stays charged.
fn has_room(account: &Arc<Account>, bytes: usize) -> bool {
    bytes < LARGE_BYTES || account.results().try_set(bytes)
}

/// The error of a response that has no result, because all results have lacked room.
fn lack_of_room(response: &Response) -> Option<&Error> {
    let is_void = |answer: &Answer| matches!(answer, Answer::Failed(error) if error.needed_room().is_some() && !error.maybe_applied());
    let error = match response {
        Response::Failed(error) => error,
        Response::Transacted(answers) => match &answers[..] {
            [Answer::Failed(error), others @ ..] if others.iter().all(is_void) => error,
            _ => return None,
        },
        _ => return None,
    };
    error.needed_room().map(|_| error)
}

/// Turns the lack of room for a part of a batch into a plain overload. The sender then repeats this part by itself.
fn for_sender(error: Error) -> Error {
    match error.needed_room() {
        Some(_) => error.with_detail(Detail::None),
        None => error,
    }
}

/// The origin of a request that this node sends for a client.
pub(super) fn origin_of(request: &Request, budget: &Budget) -> Origin {
    let room = match expected(request) {
        Expected::Nothing if !matches!(request, Request::Transact(_)) => Some(ROOM_MIN),
        _ => budget.room(),
    };
    let principal = budget.principal();
    Origin { principal, room }
}

/// Keeps the room of a request until its values have arrived, even if the client has gone. A scan does not wait for
/// all of its lists, which are small.
pub(super) fn keeping_room(request: &Request, budget: Budget, done: Done) -> Done {
    if !matches!(expected(request), Expected::Replies(_)) {
        return done;
    }
    Box::new(move |result| {
        done(result);
        drop(budget);
    })
}

/// Whether a request may change something. Other requests end when their client has gone.
pub(super) fn writes(request: &Request) -> bool {
    match request {
        Request::Transact(batch) => batch.transactions.iter().any(Transaction::writes),
        Request::Feed(feed) => feed.publishes(),
        Request::Read { .. } | Request::Scan { .. } => false,
        Request::Fetch { .. } | Request::Page { .. } | Request::List(_) => false,
        _ => true,
    }
}
