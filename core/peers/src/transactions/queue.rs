//! The queue of calls for each leader, which may be this node. The first two concurrent callers send their own frames.
//! Further calls are records in a batch, which leaves when the frame before it is answered. So batches grow with the load.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ringkeep_base::env::Deadline;
use ringkeep_base::error::{ErrorKind, Result};
use ringkeep_base::ids::{BucketId, NodeNumber};
use ringkeep_base::sync::Mutex;
use ringkeep_ring::Topology;
use ringkeep_wire::strong::{Answer, Transaction, Transactions};
use smallvec::smallvec;
use tokio::sync::{Notify, oneshot};

use super::cutting::BatchSize;
use super::routing::{Target, View};
use super::{LocalReplica, Sending, TransactRequest};
use crate::pool::closed;
use crate::router::Router;

/// The longest wait for the answer to another frame, which may have a slow shard or a long way.
const WAIT_MAX: Duration = Duration::from_millis(1);
/// The bytes of all replies to a batch. Calls with larger ones are repeated by themselves.
pub(super) const REPLY_BYTES_MAX: u32 = 256 << 10;
/// From this many queues on, the idle ones are removed before another is added.
const QUEUES_KEPT: usize = 64;

thread_local! {
    /// The batches that wait for `uncork`. `None` unless this thread is corked.
    static CORKED: RefCell<Option<Vec<Weak<OpenBatch>>>> = const { RefCell::new(None) };
}

/// Lets the calls of this thread wait in their queues until `uncork`, for about a millisecond at most. For an event loop
/// that expects further calls in its turn.
pub fn cork() {
    CORKED.with_borrow_mut(|batches| {
        batches.get_or_insert_default();
    });
}

/// Sends the batches that this thread has begun since `cork`.
pub fn uncork() {
    for open in CORKED.take().iter().flatten().filter_map(Weak::upgrade) {
        open.due.notify_one();
    }
}

type SharedQueue = Arc<Mutex<Queue>>;

/// The queues of a process, by leader and bucket.
#[derive(Default, Debug)]
pub(crate) struct Queues(Mutex<BTreeMap<(NodeNumber, BucketId), SharedQueue>>);

#[derive(Default, Debug)]
struct Queue {
    /// The frames in flight, without long polls.
    frames: usize,
    /// Those of them that the leader holds back for no election and no reserved key.
    shared_frames: usize,
    /// Its task owns it. So the callers get an error if the environment stops.
    open: Weak<OpenBatch>,
}

#[derive(Debug)]
struct OpenBatch {
    /// `None` once its task has taken them.
    calls: Mutex<Option<QueuedCalls>>,
    due: Notify,
}

#[derive(Debug)]
struct QueuedCalls {
    transactions: Transactions,
    /// One for each transaction.
    slots: Vec<oneshot::Sender<Result<Answer>>>,
    size: BatchSize,
    /// The newest topology of any caller.
    topology: Arc<Topology>,
}

/// A frame from its sending until its answer is processed.
pub(super) struct InFlight {
    queue: SharedQueue,
    /// Whether no other frame was in flight when it began.
    pub(super) is_alone: bool,
    /// See `Transact::is_shared`.
    pub(super) is_shared: bool,
}

/// The way of a call's first attempt.
enum Place {
    Own(InFlight),
    Queued(oneshot::Receiver<Result<Answer>>),
}

impl Queues {
    fn get(&self, leader: NodeNumber, bucket: BucketId) -> SharedQueue {
        let mut queues = self.0.lock();
        if let Some(queue) = queues.get(&(leader, bucket)) {
            return Arc::clone(queue);
        }
        if queues.len() >= QUEUES_KEPT {
            queues.retain(|_, queue| Arc::strong_count(queue) > 1);
        }
        Arc::clone(queues.entry((leader, bucket)).or_default())
    }

    /// Counts a frame that no call waits for.
    pub(super) fn begin(&self, leader: NodeNumber, bucket: BucketId) -> InFlight {
        let queue = self.get(leader, bucket);
        let is_shared = false;
        InFlight::begin(&queue, &mut queue.lock(), is_shared)
    }
}

impl InFlight {
    fn begin(queue: &SharedQueue, locked: &mut Queue, is_shared: bool) -> Self {
        locked.frames += 1;
        locked.shared_frames += usize::from(is_shared);
        Self {
            queue: Arc::clone(queue),
            is_alone: locked.frames == 1,
            is_shared,
        }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let mut queue = self.queue.lock();
        queue.frames -= 1;
        queue.shared_frames -= usize::from(self.is_shared);
        if self.is_shared
            && let Some(open) = queue.open.upgrade()
        {
            open.due.notify_one();
        }
    }
}

impl QueuedCalls {
    /// A canceled write must not replace what its caller has written since.
    fn remove_canceled(&mut self) {
        for index in (0..self.slots.len()).rev() {
            if self.slots[index].is_closed() {
                self.slots.remove(index);
                self.transactions.remove(index);
            }
        }
    }

    /// Adds a call, unless the batch is full.
    fn add(&mut self, transaction: &Transaction, topology: &Arc<Topology>) -> Option<Place> {
        if !self.size.try_add(&transaction.calls) {
            return None;
        }
        if topology.epoch > self.topology.epoch {
            self.topology = Arc::clone(topology);
        }
        let (slot, answer) = oneshot::channel();
        self.transactions.push(transaction.clone());
        self.slots.push(slot);
        Some(Place::Queued(answer))
    }
}

impl Sending<'_> {
    /// Makes the first attempt of a call at its known leader. The error is that of the connection.
    pub(super) async fn ask_in_turn(
        &self,
        leader: NodeNumber,
        transaction: &mut Transaction,
    ) -> Result<Answer> {
        match self.enqueue(leader, transaction) {
            Place::Own(frame) => {
                let target = Target::of(leader, self.origin());
                let asking = self.ask_in(Some(frame), target, smallvec![transaction.clone()]);
                // Boxed, so that the future of a queued call stays small.
                Ok(Box::pin(asking).await?.swap_remove(0))
            }
            Place::Queued(answer) => match answer.await {
                // The leader gives a batch only half of the time, so the call asks it again.
                Ok(Ok(Answer::Failed(error)))
                    if error.kind() == ErrorKind::Timeout && !self.is_late() =>
                {
                    transaction.again |= error.maybe_applied();
                    Ok(Answer::NotLeader(leader))
                }
                Ok(answer) => answer,
                Err(_) => Err(closed().maybe_applied_if(true)),
            },
        }
    }

    fn enqueue(&self, leader: NodeNumber, transaction: &Transaction) -> Place {
        let queue = self.router.queues.get(leader, self.request.bucket);
        let mut locked = queue.lock();
        let open = locked.open.upgrade();
        if open.is_none() && locked.shared_frames == 0 && CORKED.with_borrow(Option::is_none) {
            let is_shared = locked.frames > 0;
            return Place::Own(InFlight::begin(&queue, &mut locked, is_shared));
        }
        let repeatable = true;
        let deadline = self.router.attempt(self.request.deadline, repeatable);
        if deadline == self.request.deadline {
            // The batch could outlast this call.
            let is_shared = false;
            return Place::Own(InFlight::begin(&queue, &mut locked, is_shared));
        }
        if let Some(open) = open {
            if let Some(calls) = &mut *open.calls.lock()
                && let Some(place) = calls.add(transaction, &self.topology)
            {
                return place;
            }
            open.due.notify_one();
        }
        let mut calls = QueuedCalls {
            transactions: Transactions::new(),
            slots: Vec::new(),
            size: BatchSize::default(),
            topology: Arc::clone(&self.topology),
        };
        let place = calls
            .add(transaction, &self.topology)
            .expect("an empty batch takes any call");
        let open = Arc::new(OpenBatch {
            calls: Mutex::new(Some(calls)),
            due: Notify::new(),
        });
        locked.open = Arc::downgrade(&open);
        drop(locked);
        CORKED.with_borrow_mut(|corked| {
            if let Some(batches) = corked {
                batches.push(Arc::downgrade(&open));
            }
        });
        self.router
            .env
            .spawn(self.batch_task(leader, queue, deadline).run(open));
        place
    }

    fn batch_task(&self, leader: NodeNumber, queue: SharedQueue, deadline: Deadline) -> BatchTask {
        BatchTask {
            router: Arc::clone(self.router),
            local: self.local.map(LocalReplica::boxed),
            request: TransactRequest::of(
                self.request.bucket,
                Transactions::new(),
                deadline,
                self.request.trace,
            ),
            leader,
            queue,
        }
    }
}

/// Sends one batch, and fills the slots of its callers.
struct BatchTask {
    router: Arc<Router>,
    local: Option<Box<dyn LocalReplica>>,
    /// It has the deadline and the trace of the first call.
    request: TransactRequest,
    leader: NodeNumber,
    queue: SharedQueue,
}

impl BatchTask {
    async fn run(self, open: Arc<OpenBatch>) {
        let _is_due = self
            .router
            .env
            .deadline(WAIT_MAX)
            .limit(open.due.notified())
            .await;
        let is_shared = true;
        let frame = InFlight::begin(&self.queue, &mut self.queue.lock(), is_shared);
        let taken = open.calls.lock().take();
        drop(open);
        let mut calls = taken.expect("only its task takes a batch");
        calls.remove_canceled();
        let QueuedCalls {
            transactions,
            slots,
            topology,
            ..
        } = calls;
        if slots.is_empty() {
            return;
        }
        let has_several = slots.len() > 1;

        let sending = Sending {
            router: &self.router,
            request: &self.request,
            local: self.local.as_deref(),
            topology,
        };
        let target = Target::of(self.leader, sending.origin());
        match sending.ask_in(Some(frame), target, transactions).await {
            Ok(answers) => {
                for (slot, mut answer) in slots.into_iter().zip(answers) {
                    if has_several && may_be_due_to_others(&answer) {
                        // The caller asks the same node again.
                        answer = Answer::NotLeader(self.leader);
                    }
                    let _gone = slot.send(Ok(answer));
                }
            }
            Err(error) => {
                for slot in slots {
                    let _gone = slot.send(Err(error.clone()));
                }
            }
        }
    }
}

/// Whether a call may have failed only for the size of its batch, or for the rights that another call needs.
fn may_be_due_to_others(answer: &Answer) -> bool {
    let Answer::Failed(error) = answer else {
        return false;
    };
    matches!(
        error.kind(),
        ErrorKind::InvalidArgument | ErrorKind::Unauthorized
    ) && !error.maybe_applied()
}
