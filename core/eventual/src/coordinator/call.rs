//! One request to several members: sends it, counts the replies, and reports once whether they are enough.
//! Gets, puts, read repairs and scans use it. A call outlives its caller, so that late failures
//! still leave hints.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;
use tokio::sync::oneshot::error::RecvError;
use tokio::sync::{Notify, oneshot};

use super::in_flight::InFlightPermit;
use super::tally::{Count, Coverage, Progress, Tally};
use super::{Coordinator, refusal, reported_epoch};
use crate::replica::Hints;
use ringkeep_base::Env;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{Epoch, NodeNumber, Time};
use ringkeep_base::sync::Mutex;
use ringkeep_peers::{HealthObservation, Peers};
use ringkeep_ring::preference::Nodes;
use ringkeep_wire::{Request, Response};

/// How much longer than for other requests a member may take to list a page, before others are asked, too.
const LISTING: Duration = Duration::from_millis(50);

/// The content of each reply, in the order of their arrival.
pub(super) type Replies<T> = SmallVec<(NodeNumber, T), 3>;

/// Accepts the reply of a replica that has stored a record.
pub(super) fn applied(response: Response) -> Result<(), Response> {
    match response {
        Response::Applied { .. } => Ok(()),
        other => Err(other),
    }
}

/// Waits for `result`, and meanwhile runs `own`, this node's part of the request. The other members can be
/// enough, so a local disk that hangs does not delay the result.
pub(super) async fn beside<T>(result: impl Future<Output = T>, own: impl Future<Output = ()>) -> T {
    let mut result = std::pin::pin!(result);
    tokio::select! {
        biased;
        result = &mut result => return result,
        () = own => {}
    }
    result.await
}

/// A request to several members.
pub(super) struct QuorumCall<T, C = Tally> {
    env: Env,
    peers: Arc<Peers>,
    peer_timeout: Duration,
    request: Request,
    deadline: Deadline,
    /// Takes the content of a reply. Returns the response of a member that refused.
    accept: fn(Response) -> Result<T, Response>,
    /// For a write: the owners that get a hint if they do not confirm it.
    pub(super) hints: Option<(Arc<Hints>, Nodes)>,
    /// For a write: counts it in `Coordinator::writes_in_flight`.
    pub(super) counted: Option<Arc<()>>,
    pub(super) state: Mutex<CallState<T, C>>,
    /// Notified when a member fails.
    pub(super) failure: Notify,
}

/// The replies so far.
pub(super) struct CallState<T, C> {
    tally: C,
    replies: Replies<T>,
    /// The latest epoch that a member reported when it refused.
    newest_epoch: Epoch,
    /// The latest clock of a member that refused the record as too old.
    newest_clock: Time,
    /// The newest member that did not know itself as one.
    newest_stranger: Option<NodeNumber>,
    /// The channel for the result. `None` after it was sent.
    finish: Option<oneshot::Sender<Result<Replies<T>>>>,
    /// Released with the result.
    pub(super) permit: InFlightPermit,
}

impl<T: Send + 'static, C: Count> QuorumCall<T, C> {
    /// Prepares a request, and the channel for its result.
    pub(super) fn new(
        coordinator: &Coordinator,
        request: Request,
        deadline: Deadline,
        tally: C,
        accept: fn(Response) -> Result<T, Response>,
    ) -> (Self, oneshot::Receiver<Result<Replies<T>>>) {
        let (sender, result) = oneshot::channel();
        let replies = Replies::new();
        let newest_epoch = Epoch::default();
        let state = CallState {
            tally,
            replies,
            newest_epoch,
            newest_clock: Time::default(),
            newest_stranger: None,
            finish: Some(sender),
            permit: None,
        };
        let call = Self {
            env: coordinator.context.env.clone(),
            peers: Arc::clone(&coordinator.context.peers),
            peer_timeout: coordinator.peer_timeout,
            request,
            deadline,
            accept,
            hints: None,
            counted: None,
            state: Mutex::new(state),
            failure: Notify::new(),
        };
        (call, result)
    }

    /// Sends the request to some members. Replies may be counted before this returns.
    pub(super) fn ask(self: &Arc<Self>, nodes: &[NodeNumber]) {
        for node in nodes.iter().copied() {
            let call = Arc::clone(self);
            let deadline = self.deadline.min(self.env.deadline(self.peer_timeout));
            let done = Box::new(move |reply| call.take(node, reply));
            self.peers
                .submit(node, self.request.clone(), deadline, done);
        }
    }

    /// Counts the reply of a member. After a failure, it also adds a hint and asks the next fallbacks.
    fn take(self: &Arc<Self>, node: NodeNumber, reply: Result<Response>) {
        let (error, reported) = match reply.and_then(Response::into_result).map(self.accept) {
            Ok(Ok(reply)) => return self.answered(node, reply),
            Ok(Err(other)) => {
                if let Response::StaleRecord { now } = other {
                    let mut state = self.state.lock();
                    state.newest_clock = state.newest_clock.max(now);
                }
                (refusal(&other), reported_epoch(&other))
            }
            Err(error) => (error, Epoch::default()),
        };
        self.add_hint(node);
        // Outside the lock, as a request to a node without an address fails before `ask` returns.
        self.ask(&self.failed(node, &error, reported));
    }

    /// Adds a hint for an owner that may lack a write.
    pub(super) fn add_hint(&self, node: NodeNumber) {
        if let (Some((hints, owners)), Request::Apply { route, key, .. }) =
            (&self.hints, &self.request)
            && owners.contains(&node)
        {
            hints.note(node, route.partition, route.bucket, key);
        }
    }

    /// Counts a successful reply.
    pub(super) fn answered(&self, node: NodeNumber, reply: T) {
        let mut state = self.state.lock();
        state.replies.push((node, reply));
        let progress = state.tally.answered(node);
        state.advance(progress);
    }

    /// Counts a failure. Returns the fallbacks to ask instead.
    pub(super) fn failed(&self, node: NodeNumber, error: &Error, reported: Epoch) -> Nodes {
        let mut state = self.state.lock();
        state.newest_epoch = state.newest_epoch.max(reported);
        if HealthObservation::of(error) == HealthObservation::Stranger {
            state.newest_stranger = state.newest_stranger.max(Some(node));
        }
        let progress = state.tally.failed(node, error);
        state.advance(progress);
        self.failure.notify_one();
        if state.finish.is_some() {
            state.tally.next_fallbacks()
        } else {
            Nodes::new()
        }
    }

    /// Waits for the result, at most until the deadline.
    pub(super) async fn wait(
        &self,
        result: impl Future<Output = Result<Result<Replies<T>>, RecvError>>,
    ) -> Result<Replies<T>> {
        match self.deadline.limit(result).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) | Err(_) => Err(self.timeout()),
        }
    }

    /// The error of a call whose deadline has passed.
    pub(super) fn timeout(&self) -> Error {
        self.state.lock().tally.timeout()
    }

    /// The latest epoch that a member reported when it refused.
    pub(super) fn newest_epoch(&self) -> Epoch {
        self.state.lock().newest_epoch
    }

    /// The latest clock of a member that refused the record as too old, or zero.
    pub(super) fn newest_clock(&self) -> Time {
        self.state.lock().newest_clock
    }

    /// The newest member that did not know itself as one. It may just have been admitted.
    pub(super) fn newest_stranger(&self) -> Option<NodeNumber> {
        self.state.lock().newest_stranger
    }
}

impl<T, C: Count> CallState<T, C> {
    /// Sends the result once it is known.
    pub(super) fn advance(&mut self, progress: Progress) {
        let result = match progress {
            Progress::Wait => return,
            Progress::Done => Ok(std::mem::take(&mut self.replies)),
            Progress::Impossible => Err(self.tally.error()),
        };
        if let Some(finish) = self.finish.take() {
            // The caller may have given up.
            let _unsent = finish.send(result);
            self.permit = None;
        }
    }
}

impl Coordinator {
    /// Asks as many members of `coverage` as needed, and the others once one fails or is slow. Returns when it
    /// is met, when all have replied, or at the deadline. `accept` takes the content of a reply, or returns the
    /// response of a member that refused. An error comes with the latest epoch that a member reported.
    pub(super) async fn ask_all<T: Send + 'static>(
        &self,
        request: Request,
        deadline: Deadline,
        coverage: Coverage,
        accept: fn(Response) -> Result<T, Response>,
    ) -> Result<Replies<T>, (Error, Epoch)> {
        if coverage.is_met() {
            return Ok(Replies::new());
        }
        // Ask only as many members as the quorums of all partitions need. The others stand in for those that fail.
        let (first, later) = coverage.open.split_at(coverage.enough());
        let first = first.to_vec();
        let later = later.to_vec();
        let (call, mut result) = QuorumCall::new(self, request, deadline, coverage, accept);
        let call = Arc::new(call);
        call.ask(&first);
        let hedged = async {
            tokio::select! {
                biased;
                ended = &mut result => return ended,
                () = call.failure.notified() => {}
                () = self.context.env.sleep(self.context.peers.hedge(&first) + LISTING) => {}
            }
            call.ask(&later);
            result.await
        };
        let result = call.wait(hedged).await;
        result.map_err(|error| (error, call.newest_epoch()))
    }
}
