//! Lets concurrent calls for one leader share a frame, without a timer. While few calls are in flight, each caller sends
//! its own. Beyond that, a task sends all that have arrived by the time it runs. No call waits for an earlier frame.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use tokio::sync::oneshot;

use super::answers_of;
use super::cutting::BatchSize;
use crate::peers::Peers;
use crate::pool::closed;
use crate::router::{Router, timeout_ms};
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Detail, Result};
use ringkeep_base::ids::{BucketId, NodeNumber};
use ringkeep_base::sync::Mutex;
use ringkeep_wire::Request;
use ringkeep_wire::strong::{Answer, Transact};

/// From this many other calls in flight to a leader on, a shared frame is worth the wait for its task.
const SHARING_CALLS_MIN: usize = 4;
/// The bytes of all replies in a shared frame. Calls with larger ones are repeated by themselves.
const REPLY_BYTES_MAX: u32 = 256 << 10;

/// The calls that a member has in flight to each other one.
#[derive(Default, Debug)]
pub(crate) struct Links(Mutex<BTreeMap<NodeNumber, Link>>);

#[derive(Default, Debug)]
struct Link {
    in_flight: usize,
    /// Their tasks own them. So the callers get an error if the environment stops.
    open: BTreeMap<BucketId, Weak<OpenBatch>>,
}

/// `None` once its task has taken it.
type OpenBatch = Mutex<Option<SharedBatch>>;

#[derive(Debug)]
struct SharedBatch {
    batch: Transact,
    size: BatchSize,
    /// One for each transaction.
    callers: Vec<oneshot::Sender<Result<Answer>>>,
}

/// A call from its sending until its answer is processed.
pub(super) struct InFlight<'a> {
    router: &'a Router,
    node: NodeNumber,
    /// The other calls to this node when it began.
    others: usize,
}

impl<'a> InFlight<'a> {
    pub(super) fn begin(router: &'a Router, node: NodeNumber) -> Self {
        let mut links = router.links.0.lock();
        let link = links.entry(node).or_default();
        let others = link.in_flight;
        link.in_flight += 1;
        Self {
            router,
            node,
            others,
        }
    }

    pub(super) fn is_alone(&self) -> bool {
        self.others == 0
    }

    pub(super) fn is_worth_sharing(&self) -> bool {
        self.others >= SHARING_CALLS_MIN
    }

    /// Sends a batch of one transaction together with others. It may get their deadline, which is a little earlier.
    pub(super) fn share(
        &self,
        batch: Transact,
        deadline: Deadline,
    ) -> impl Future<Output = Result<Answer>> + use<> {
        let (caller, answer) = oneshot::channel();
        if let Some(open) = self.join(batch, caller) {
            let peers = Arc::clone(&self.router.peers);
            self.router
                .env
                .spawn(send(open, peers, self.node, deadline));
        }
        async move {
            let ended = answer.await;
            ended.unwrap_or_else(|_| Err(closed().maybe_applied_if(true)))
        }
    }

    /// Adds a call to the open batch of its bucket. If that is full or gone, returns a new one, which needs a task.
    fn join(
        &self,
        batch: Transact,
        caller: oneshot::Sender<Result<Answer>>,
    ) -> Option<Arc<OpenBatch>> {
        let calls = &batch.transactions[0].calls;
        let mut links = self.router.links.0.lock();
        let link = links.entry(self.node).or_default();
        if let Some(open) = link.open.get(&batch.bucket).and_then(Weak::upgrade)
            && let Some(shared) = &mut *open.lock()
            && shared.size.try_add(calls)
        {
            shared.batch.epoch = shared.batch.epoch.max(batch.epoch);
            shared.batch.transactions.extend(batch.transactions);
            shared.callers.push(caller);
            return None;
        }
        let bucket = batch.bucket;
        let mut size = BatchSize::default();
        size.try_add(calls);
        let open = Arc::new(Mutex::new(Some(SharedBatch {
            batch,
            size,
            callers: vec![caller],
        })));
        link.open.insert(bucket, Arc::downgrade(&open));
        Some(open)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let mut links = self.router.links.0.lock();
        let link = links.entry(self.node).or_default();
        link.in_flight -= 1;
        if link.in_flight == 0 {
            links.remove(&self.node);
        }
    }
}

/// Sends an open batch, and gives each caller its answer.
async fn send(open: Arc<OpenBatch>, peers: Arc<Peers>, node: NodeNumber, deadline: Deadline) {
    // Let other tasks that are ready add their calls.
    tokio::task::yield_now().await;
    let taken = open.lock().take();
    let SharedBatch {
        mut batch, callers, ..
    } = taken.expect("only its task takes a batch");
    let count = callers.len();
    let is_shared = count > 1;
    if is_shared {
        batch.is_shared = true;
        batch.reply_bytes_max = REPLY_BYTES_MAX;
        // The leader must give up on slow shards while the other answers still count.
        batch.timeout_ms = timeout_ms(deadline).div_ceil(2);
    }
    let answers = match peers.call(node, Request::Transact(batch), deadline).await {
        Ok(response) => answers_of(response, count).into_iter().map(Ok).collect(),
        Err(error) => vec![Err(error); count],
    };
    for (caller, mut answer) in callers.into_iter().zip(answers) {
        if is_shared && lacked_room(&answer) {
            // The caller asks the same node again.
            answer = Ok(Answer::NotLeader(node));
        }
        let _gone = caller.send(answer);
    }
}

fn lacked_room(answer: &Result<Answer>) -> bool {
    let Ok(Answer::Failed(error)) = answer else {
        return false;
    };
    matches!(error.detail(), Detail::RepliesTooLarge) && !error.maybe_applied()
}
