//! Answers the requests of the peer. Requests for single keys wait on the task that reads the connection,
//! because a task of their own would cost more than their work. The responses that are ready at the same time
//! share one write.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::task::coop::has_budget_remaining;

use super::Connection;
use super::charging::{Admitted, LARGE_BYTES, writes};
use crate::Handled;
use crate::check_record;
use crate::frame::Kind;
use crate::hello::Role;
use crate::request::Request;
use crate::response::Response;
use crate::scratch::with_scratch;
use ringkeep_base::buffer;
use ringkeep_base::env::{BoxFuture, poll_once};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::quota::Quota;

/// The requests that wait on the task of their connection.
pub(super) type Answers = FuturesUnordered<Answer>;

/// A request in progress. The future sends the response. If it is dropped before, it sends an error.
pub(super) struct Answer {
    connection: Arc<Connection>,
    id: u64,
    kind: Kind,
    /// `None` once the response is sent.
    response: Option<BoxFuture<'static, Response>>,
    admitted: Option<Admitted>,
    /// Whether the request only reads for a client, so that it is useless once the connection has ended.
    pub(super) ends_with_client: bool,
}

impl Connection {
    /// Answers a request. Returns it if it has to wait.
    pub(super) fn answer(
        self: &Arc<Self>,
        id: u64,
        request: Request,
        admitted: Option<Admitted>,
    ) -> Option<Answer> {
        let kind = request.kind();
        let ends_with_client = self.theirs.role == Role::Client && !writes(&request);
        let others = self.answering.fetch_add(1, Ordering::Relaxed);
        let start = || self.start_request(request, admitted.as_ref(), others);
        match catch_unwind(AssertUnwindSafe(start)).unwrap_or_else(|_| Handled::Now(panicked())) {
            Handled::Now(response) => {
                self.reply(id, &response, admitted.as_ref().map(Admitted::quota));
                self.answering.fetch_sub(1, Ordering::Release);
                None
            }
            Handled::Later(response) => Some(Answer {
                connection: Arc::clone(self),
                id,
                kind,
                response: Some(response),
                admitted,
                ends_with_client,
            }),
        }
    }

    /// Passes a request to the handler, unless too many `others` are in progress.
    fn start_request(
        self: &Arc<Self>,
        request: Request,
        admitted: Option<&Admitted>,
        others: u32,
    ) -> Handled {
        let Some(handler) = &self.handler else {
            return Handled::Now(Response::Failed(Error::invalid(
                "this side answers no requests",
            )));
        };
        let requests_max = self.limits.requests_in_flight_max;
        if others >= requests_max {
            let text = format!(
                "{requests_max} requests of this connection are in flight: try again, with fewer at once"
            );
            handler.refused("requests", &text);
            return Handled::Now(Response::Failed(Error::new(ErrorKind::Overloaded, text)));
        }
        match admitted {
            Some(admitted) => self.serve(handler, request, admitted.quota()),
            None => handler.handle(self, request),
        }
    }

    /// Lets a request wait among the others of the connection, or on a task. It returns at once.
    pub(super) async fn await_answer(self: &Arc<Self>, mut answer: Answer, answers: &mut Answers) {
        let is_short = is_short(answer.kind);
        let rarely_waits = matches!(answer.kind, Kind::Apply | Kind::Fetch | Kind::Feed);
        // A request that ends at its first poll needs neither a place among the others nor a task.
        if (rarely_waits || !is_short) && poll_once(Pin::new(&mut answer)).await.is_some() {
            return;
        }
        if is_short {
            answers.push(answer);
            poll_fn(|context| {
                poll_answers(answers, context);
                Poll::Ready(())
            })
            .await;
        } else {
            let connection = Arc::clone(self);
            let ends_with_client = answer.ends_with_client;
            self.env.spawn(async move {
                tokio::select! {
                    biased;
                    () = connection.closed(), if ends_with_client => {}
                    () = answer => {}
                }
            });
        }
    }

    /// Waits for a future, and meanwhile sends the responses that become ready.
    pub(super) async fn answer_during<T>(
        &self,
        answers: &mut Answers,
        future: impl Future<Output = T>,
    ) -> T {
        let mut future = pin!(future);
        poll_fn(|context| {
            if !answers.is_empty() {
                self.sender.cork();
                poll_answers(answers, context);
                self.sender.uncork();
            }
            future.as_mut().poll(context)
        })
        .await
    }

    /// Sends a response. Its values are charged to `quota` until they have left this node.
    pub(super) fn reply(&self, id: u64, response: &Response, quota: Option<&Arc<Quota>>) {
        let Err(error) = self.send_response(id, response, quota) else {
            return;
        };
        if error.kind() == ErrorKind::Closed {
            return self.end(Some(error));
        }
        if let (ErrorKind::Overloaded, Some(handler)) = (error.kind(), &self.handler) {
            handler.refused("replies", error.message());
        }
        // The response is too long, or the queue is full. Send a short error, or else disconnect.
        let too_large = match response {
            Response::Page { items, .. } => items
                .iter()
                .find_map(|item| check_record(&item.key, &item.content).err()),
            _ => None,
        };
        let failed = Response::Failed(too_large.unwrap_or(error).maybe_applied_if(true));
        if let Err(error) = self.send_response(id, &failed, None) {
            self.end(Some(error));
        }
    }

    fn send_response(
        &self,
        id: u64,
        response: &Response,
        quota: Option<&Arc<Quota>>,
    ) -> Result<()> {
        with_scratch(|head| {
            // The operation's room has ended, so a charge must cover both the values and their copy in `head`.
            let mut copying = None;
            if response.is_copied() {
                if let Some(quota) = quota {
                    let charge = copying.insert(quota.results());
                    charge.force(2 * response.content_bytes());
                }
                // A buffer that grows by doubling would take up to three times the memory.
                buffer::reserve(head, response.content_bytes());
            }
            let tail = response.encode(head);
            let bytes = head.len() + tail.len();
            let Some(quota) = quota else {
                return self.send(response.kind(), id, head, tail);
            };
            if bytes < LARGE_BYTES {
                return self.send(response.kind(), id, head, tail);
            }
            if !response.is_copied() {
                return self.send(
                    response.kind(),
                    id,
                    head,
                    &quota.results().attach(bytes, tail.clone()),
                );
            }
            // The whole body becomes one buffer, whose charge replaces `copying` and lasts until it is sent.
            head.extend_from_slice(tail);
            drop(copying);
            let body = quota
                .results()
                .attach(head.capacity(), Bytes::from(std::mem::take(head)));
            self.send(response.kind(), id, &[], &body)
        })
    }
}

/// Whether a request needs little CPU time. Others, such as scans, get a task that another thread can run.
fn is_short(kind: Kind) -> bool {
    matches!(
        kind,
        Kind::Transact
            | Kind::Replicate
            | Kind::Confirm
            | Kind::Write
            | Kind::Read
            | Kind::Apply
            | Kind::Fetch
            | Kind::Feed
    )
}

/// Polls the requests that can continue, until it is the turn of other tasks.
fn poll_answers(answers: &mut Answers, context: &mut Context<'_>) {
    while has_budget_remaining() {
        if answers.poll_next_unpin(context) != Poll::Ready(Some(())) {
            return;
        }
    }
    context.waker().wake_by_ref();
}

fn failed(kind: ErrorKind, text: &str) -> Response {
    Response::Failed(Error::new(kind, text).maybe_applied_if(true))
}

impl Future for Answer {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if let Some(response) = &mut self.response {
            let poll = || response.as_mut().poll(context);
            // A panic must not end the other requests of this task.
            let response = match catch_unwind(AssertUnwindSafe(poll)) {
                Ok(polled) => ready!(polled),
                Err(_) => panicked(),
            };
            self.response = None;
            let quota = self.admitted.as_ref().map(Admitted::quota);
            self.connection.reply(self.id, &response, quota);
        }
        Poll::Ready(())
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        if self.response.is_some() && self.connection.open.load(Ordering::Acquire) {
            self.connection.reply(
                self.id,
                &failed(ErrorKind::Io, "the node closed before it answered"),
                None,
            );
        }
        self.connection.answering.fetch_sub(1, Ordering::Release);
    }
}

fn panicked() -> Response {
    failed(ErrorKind::Internal, "the request caused a panic")
}
