//! Charges requests to the quota of their connection, and runs them in a room for their results.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use super::Connection;
use crate::frame::{Frame, Kind};
use crate::handler::Handler;
use crate::hello::Role;
use crate::lateness;
use crate::request::Request;
use crate::response::Response;
use crate::transaction::{Answer, Transaction};
use crate::{Handled, PageRequest};
use ringkeep_base::capacity::ITEM_BYTES;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::quota::{Charge, Expected, Quota, Room};
use ringkeep_commands::Call;

/// From this size on, the values of a response carry their own charge until they are sent.
pub(super) const LARGE_BYTES: usize = 16 << 10;

/// How long a client's request waits for room. The client may need an answer before it reads from its other
/// connections, whose replies take the room.
const ROOM_WAIT_MAX: Duration = Duration::from_millis(500);

/// The memory of a request in progress, without its body: its task, and the futures of the layers below. A heap profile
/// of 1,024 waiting reads showed this much.
const REQUEST_BYTES: usize = 10 << 10;

/// The body of the `Failed` response to requests for which a quota has no room. It is encoded only once,
/// because an overloaded node sends many.
pub(super) static REFUSAL: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let text = "this connection has too many requests in flight at this node, or too large ones: try again, with fewer \
        at once";
    let mut body = Vec::new();
    Response::Failed(Error::new(ErrorKind::Overloaded, text)).encode(&mut body);
    body
});

/// A request's share of its connection's quota.
pub(super) struct Admitted {
    charge: Charge,
}

impl Admitted {
    pub(super) fn quota(&self) -> &Arc<Quota> {
        self.charge.quota()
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
        }
    }
}

/// The quota has no room for a request.
pub(super) struct NoRoom;

impl Connection {
    /// Charges a request before it is decoded. Replication and repair have limits of their own.
    pub(super) fn admit(&self, frame: &Frame) -> Result<Option<Admitted>, NoRoom> {
        let Some(quota) = &self.quota else {
            return Ok(None);
        };
        let mut charge = if frame.kind.is_coordinated() {
            quota.request().ok_or(NoRoom)?
        } else if self.theirs.role == Role::Client || matches!(frame.kind, Kind::List | Kind::Page)
        {
            // A client at its limit of requests can still ask for the topology and the status.
            quota.input()
        } else {
            return Ok(None);
        };
        // A control message is decoded into a copy.
        let copies = if frame.kind == Kind::ControlRequest {
            2
        } else {
            1
        };
        charge
            .set(REQUEST_BYTES + copies * frame.body.len())
            .map_err(|_| NoRoom)?;
        Ok(Some(Admitted { charge }))
    }

    /// Answers a request in a room for its reply.
    pub(super) fn serve(
        self: &Arc<Self>,
        handler: &Arc<dyn Handler>,
        mut request: Request,
        quota: &Arc<Quota>,
    ) -> Handled {
        let expected = match &request {
            Request::Transact(batch) if batch.calls().all(Call::is_long_poll) => Expected::Nothing,
            Request::Transact(batch) => {
                Expected::Replies(batch.transactions.iter().map(|one| one.calls.len()).sum())
            }
            Request::Read { .. } => Expected::Replies(1),
            Request::Scan(_)
            | Request::List(_)
            | Request::Page(PageRequest {
                partition: None, ..
            }) => {
                return Handled::later(self.serving(handler, request).scan(Arc::clone(quota)));
            }
            Request::Feed(_) => {
                return Handled::later(check_news(
                    handler.handle(self, request),
                    Arc::clone(quota),
                ));
            }
            _ => return handler.handle(self, request),
        };
        let room = quota.spare_room(expected);
        let is_batch = matches!(&request, Request::Transact(batch) if batch.transactions.len() > 1);
        let original = (!is_batch).then(|| request.clone());
        let is_limited = limit(&mut request, &room);
        let handled = handler.handle(self, request);
        if matches!(&handled, Handled::Now(response) if excess(response).is_none()) {
            return handled;
        }
        if let Some(original) = original {
            let serving = self.serving(handler, original);
            return Handled::later(async move {
                let response = handled.response().await;
                if excess(&response).is_none() {
                    return response;
                }
                Box::pin(serving.repeat(response, room)).await
            });
        }
        Handled::later(async move {
            let mut response = handled.response().await;
            drop(room);
            // The sender repeats these transactions by themselves.
            for_each_error(&mut response, |error| {
                if error.exceeds_reply() && (is_limited || error.maybe_applied()) {
                    *error = no_room().maybe_applied_if(error.maybe_applied());
                }
            });
            response
        })
    }

    fn serving(self: &Arc<Self>, handler: &Arc<dyn Handler>, request: Request) -> Serving {
        Serving {
            connection: Arc::clone(self),
            handler: Arc::clone(handler),
            request,
            arrived: self.age(),
        }
    }
}

/// A request that may have to run again in a larger room.
struct Serving {
    connection: Arc<Connection>,
    handler: Arc<dyn Handler>,
    request: Request,
    /// The age of the connection at its arrival.
    arrived: Duration,
}

impl Serving {
    async fn scan(self, quota: Arc<Quota>) -> Response {
        let expected = Expected::Pages {
            partitions: self.handler.partitions(),
        };
        let is_list = !matches!(self.request, Request::Scan(_));
        // The coordinator of a scan would take a refusal for the failure of this member.
        let wait_max = if is_list {
            self.connection.limits.control_late_max
        } else {
            ROOM_WAIT_MAX
        };
        match quota.first_room(expected, wait_max).await {
            Ok(room) => {
                let response = self.run(&room).await;
                self.repeat(response, room).await
            }
            Err(error) => Response::Failed(error),
        }
    }

    /// Runs the request again for as long as only its room limits the reply.
    async fn repeat(mut self, mut response: Response, mut room: Room) -> Response {
        let mut is_uncertain = false;
        while let Some(error) = excess(&response) {
            if error.maybe_applied()
                && let Request::Transact(batch) = &mut self.request
            {
                // The leader recognises the id. The sender could not split the transaction any more.
                is_uncertain = true;
                batch.reply_bytes_max = u32::MAX;
                for transaction in &mut batch.transactions {
                    transaction.again = true;
                }
            }
            if reply_bytes_max(&mut self.request).is_none_or(|most| *most <= room.reply_bytes_max())
            {
                break;
            }
            room = match room.grow_after(error, ROOM_WAIT_MAX).await {
                Ok(larger) => larger,
                Err(error) => return Response::Failed(error.maybe_applied_if(is_uncertain)),
            };
            response = self.run(&room).await;
        }
        if is_uncertain {
            for_each_error(&mut response, |error| {
                *error = error.clone().maybe_applied_if(true);
            });
        }
        response
    }

    /// Passes the request to the handler, with the time that it has left.
    async fn run(&self, room: &Room) -> Response {
        let mut request = self.request.clone();
        let waited = self.connection.age().saturating_sub(self.arrived);
        if waited.as_millis() > 0 && lateness::spend(&mut request, waited, Duration::MAX).is_err() {
            return Response::Failed(no_room());
        }
        limit(&mut request, room);
        self.handler
            .handle(&self.connection, request)
            .response()
            .await
    }
}

fn no_room() -> Error {
    Error::new(
        ErrorKind::Overloaded,
        "the node has no room for the reply: try again, with fewer requests at once",
    )
}

/// The field of a request that limits its reply.
fn reply_bytes_max(request: &mut Request) -> Option<&mut u32> {
    match request {
        Request::Transact(batch) => Some(&mut batch.reply_bytes_max),
        Request::Read {
            reply_bytes_max, ..
        } => Some(reply_bytes_max),
        Request::Scan(scan) => Some(&mut scan.bytes_max),
        _ => None,
    }
}

/// Limits the reply to a room. Returns whether the sender would take a larger one.
fn limit(request: &mut Request, room: &Room) -> bool {
    match reply_bytes_max(request) {
        Some(most) if *most > room.reply_bytes_max() => {
            *most = room.reply_bytes_max();
            true
        }
        _ => false,
    }
}

/// The first error that says that a reply is too large.
fn excess(response: &Response) -> Option<&Error> {
    match response {
        Response::Failed(error) if error.exceeds_reply() => Some(error),
        Response::Transacted(answers) => answers.iter().find_map(|answer| match answer {
            Answer::Failed(error) if error.exceeds_reply() => Some(error),
            _ => None,
        }),
        _ => None,
    }
}

fn for_each_error(response: &mut Response, change: impl Fn(&mut Error)) {
    match response {
        Response::Failed(error) => change(error),
        Response::Transacted(answers) => {
            for answer in answers {
                if let Answer::Failed(error) = answer {
                    change(error);
                }
            }
        }
        _ => {}
    }
}

/// The news of a feed wait in a session, perhaps of another member. So a poll reserves no room for them.
async fn check_news(handled: Handled, quota: Arc<Quota>) -> Response {
    let news = handled.response().await;
    let bytes = news.content_bytes();
    if bytes < LARGE_BYTES || quota.results().try_set(bytes) {
        news
    } else {
        Response::Failed(quota.refuse())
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
