//! Charges requests and responses to the account of their client: those that arrive here, and those that this
//! node sends to other members for a client.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use super::{Connection, Done};
use crate::frame::{Frame, Kind};
use crate::hello::Role;
use crate::request::Request;
use crate::response::Response;
use crate::transaction::{Answer, Transaction};
use crate::transport::Admission;
use ringkeep_base::account::{Charge, ITEM_BYTES, Principal, REQUEST_WORK, Scope};
use ringkeep_base::error::{Error, ErrorKind, Result};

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
    pub(super) scope: Scope,
    charge: Charge,
}

impl Admitted {
    /// Adds the commands of a decoded request and their replies, which are much larger than in the frame.
    pub(super) fn add_calls(&mut self, request: &Request) {
        if let Request::Transact(batch) = request {
            let calls = batch
                .calls()
                .map(|call| call.arguments.len().max(2))
                .sum::<usize>();
            let items = calls + 4 * (batch.transactions.len() - 1);
            self.charge.force(self.charge.bytes() + items * ITEM_BYTES);
            self.scope.account().work(items * REQUEST_WORK / 2);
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
        origin: Option<Principal>,
    ) -> Result<Option<Admitted>, NoRoom> {
        let (Some(own), Some(handler)) = (&self.account, &self.handler) else {
            return Ok(None);
        };
        let scope = match (self.theirs.role, origin) {
            (Role::Client, _) => Scope::waiting(Arc::clone(own), ROOM_WAIT_MAX),
            // Requests of members never wait for room, because two members could wait for each other.
            (_, Some(origin)) => match handler.accounts() {
                Some(accounts) => Scope::waiting(accounts.of(origin), Duration::ZERO),
                None => return Ok(None),
            },
            (_, None) if frame.kind.is_coordinated() => {
                Scope::waiting(Arc::clone(own), Duration::ZERO)
            }
            (_, None) => return Ok(None),
        };
        let account = scope.account();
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
        Ok(Some(Admitted { scope, charge }))
    }

    /// Charges a large response before it is received. If it finds no room, its request fails.
    pub(super) fn admit_response(&self, id: u64, bytes: usize) -> Admission {
        let scope = self.pending.lock().scope_mut(id).cloned();
        match scope.map(|scope| scope.map(|scope| scope.reserve(bytes)).transpose()) {
            Some(Ok(charge)) => Admission::Receive(charge),
            Some(Err(error)) => {
                let done = self.pending.lock().take(id);
                if let Some(done) = done {
                    done(Ok(Response::Failed(error.clone())));
                }
                Admission::Skip
            }
            None => Admission::Skip,
        }
    }
}

/// Lets the callback of a request for a client charge the response. A result that finds no room is dropped.
pub(super) fn charging(scope: Scope, request: &Request, done: Done) -> Done {
    let writes = writes(request);
    Box::new(move |result| {
        done(result.map(|response| {
            match &response {
                // The write may have taken effect, so its caller needs the result.
                _ if writes => response,
                _ if is_overloaded(&response) => {
                    scope.note_lack(1);
                    response
                }
                _ => scope
                    .hold(response.held_bytes())
                    .map_or_else(Response::Failed, |()| response),
            }
        }));
    })
}

/// Whether a response has no result, because the other member lacked room.
fn is_overloaded(response: &Response) -> bool {
    let lacks_room = |error: &Error| error.kind() == ErrorKind::Overloaded;
    match response {
        Response::Failed(error) => lacks_room(error),
        Response::Transacted(answers) => answers
            .iter()
            .all(|answer| matches!(answer, Answer::Failed(error) if lacks_room(error))),
        _ => false,
    }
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
