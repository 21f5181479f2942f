//! The queue of calls for each leader, which may be this node. The first two concurrent callers send their own frames.
//! Further calls are records in a batch, which leaves when the frame before it is answered. So batches grow with the load.
//! A call has one transaction, or those of a `get_many` or a pipeline that are for this leader.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ringkeep_base::env::Deadline;
use ringkeep_base::error::{ErrorKind, Result};
use ringkeep_base::ids::{BucketId, NodeNumber};
use ringkeep_base::sync::Mutex;
use ringkeep_ring::Topology;
use ringkeep_wire::strong::Answers;
use ringkeep_wire::strong::{Answer, Transactions};
use tokio::sync::{Notify, oneshot};

use super::attempt::Attempt;
use super::cutting::BatchSize;
use super::routing::{Target, View};
use super::{LocalReplica, Sending, TransactRequest};
use crate::router::Router;

/// The longest wait for the answer to another frame, which may have a slow shard or a long way.
const WAIT_MAX: Duration = Duration::from_millis(1);

/// The bytes of all replies to a batch. Calls with larger ones are repeated by themselves.
const REPLY_BYTES_MAX: u32 = 4 << 20;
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
    /// One for each caller, in the order of the transactions.
    slots: Vec<Slot>,
    /// The sum of the callers' limits.
    reply_bytes_max: u32,
    size: BatchSize,
    /// The newest topology of any caller.
    topology: Arc<Topology>,
}

#[derive(Debug)]
struct Slot {
    transactions: usize,
    answers: oneshot::Sender<Result<Answers>>,
}

/// A frame from its sending until its answer is processed.
pub(super) struct InFlight {
    queue: SharedQueue,
    /// Whether no other frame was in flight when it began.
    pub(super) is_alone: bool,
    /// See `Transact::is_shared`.
    pub(super) is_shared: bool,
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
    /// A canceled write could replace what its caller has written since.
    fn remove_canceled(&mut self) {
        let mut start = 0;
        self.slots.retain(|slot| {
            let is_canceled = slot.answers.is_closed();
            if is_canceled {
                self.transactions.drain(start..start + slot.transactions);
            } else {
                start += slot.transactions;
            }
            !is_canceled
        });
    }

    /// Adds a call whose size was counted.
    fn add(&mut self, transactions: Transactions, sending: &Sending<'_>) -> Attempt<'static> {
        if sending.topology.epoch > self.topology.epoch {
            self.topology = Arc::clone(&sending.topology);
        }
        self.reply_bytes_max = self
            .reply_bytes_max
            .saturating_add(sending.request.reply_share(&transactions));
        let (answers, slot) = oneshot::channel();
        self.slots.push(Slot {
            transactions: transactions.len(),
            answers,
        });
        self.transactions.extend(transactions);
        Attempt::Queued(slot)
    }
}

impl<'a> Sending<'a> {
    /// Begins the first attempt of a call at its known leader. `limit` is the end of that attempt.
    pub(super) fn enqueue(
        &self,
        leader: NodeNumber,
        transactions: Transactions,
        limit: Deadline,
    ) -> Attempt<'a> {
        let queue = self.router.queues.get(leader, self.request.bucket);
        let mut locked = queue.lock();
        let open = locked.open.upgrade();
        let is_idle =
            open.is_none() && locked.shared_frames == 0 && CORKED.with_borrow(Option::is_none);
        // A batch could outlast a call with a short timeout.
        if is_idle || self.request.deadline <= limit {
            let is_shared = is_idle && locked.frames > 0;
            let frame = InFlight::begin(&queue, &mut locked, is_shared);
            drop(locked);
            return self.ask_in(
                Some(frame),
                Target::of(leader, self.origin()),
                transactions,
                limit,
            );
        }
        let size = BatchSize::of(&transactions);
        if let Some(open) = open {
            if let Some(calls) = &mut *open.calls.lock()
                && calls.size.try_join(&size)
            {
                return calls.add(transactions, self);
            }
            open.due.notify_one();
        }
        let mut calls = QueuedCalls {
            transactions: Transactions::new(),
            slots: Vec::new(),
            reply_bytes_max: 0,
            size,
            topology: Arc::clone(&self.topology),
        };
        let attempt = calls.add(transactions, self);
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
            .spawn(self.batch_task(leader, queue, limit).run(open));
        attempt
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
    async fn run(mut self, open: Arc<OpenBatch>) {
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
            reply_bytes_max,
            ..
        } = calls;
        if slots.is_empty() {
            return;
        }
        let has_several = slots.len() > 1;
        self.request.reply_bytes_max = if has_several {
            reply_bytes_max.min(REPLY_BYTES_MAX)
        } else {
            reply_bytes_max
        };

        let sending = Sending {
            router: &self.router,
            request: &self.request,
            local: self.local.as_deref(),
            topology,
        };
        let target = Target::of(self.leader, sending.origin());
        let mut attempt =
            sending.ask_in(Some(frame), target, transactions, sending.attempt_limit());
        match sending.finish(&mut attempt).await {
            Ok(mut answers) => {
                for answer in &mut answers {
                    if has_several && may_be_due_to_others(answer) {
                        // The caller asks the same node again.
                        *answer = Answer::NotLeader(self.leader);
                    }
                }
                let mut answers = answers.into_iter();
                for slot in slots {
                    let _gone = slot
                        .answers
                        .send(Ok(answers.by_ref().take(slot.transactions).collect()));
                }
            }
            Err(error) => {
                for slot in slots {
                    let _gone = slot.answers.send(Err(error.clone()));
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
