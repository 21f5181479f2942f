//! One attempt to run some transactions at a node. It is a record of the frame that has left, and of the slot for its answers.

use super::Sending;
use super::queue::InFlight;
use super::routing::Target;
use crate::pool::closed;
use crate::request::unexpected;
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{Epoch, PartitionId};
use ringkeep_commands::Outcome;
use ringkeep_ring::shard::{Position, Term};
use ringkeep_wire::strong::{
    Answer, Answers, Early, Sender, Transacted, Transaction, Transactions,
};
use ringkeep_wire::{Request, Response};
use smallvec::SmallVec;
use tokio::sync::oneshot;

pub(super) enum Attempt<'a> {
    /// It shares a batch with others.
    Queued(oneshot::Receiver<Result<Answers>>),
    Here(Frame, BoxFuture<'a, Result<Answers>>),
    Sent(Frame, oneshot::Receiver<Result<Response>>),
}

pub(super) struct Frame {
    in_flight: Option<InFlight>,
    /// The partition of each transaction, and the term that this node has named as its sender.
    senders: SmallVec<(PartitionId, Option<Term>), 1>,
    deadline: Deadline,
}

impl<'a> Sending<'a> {
    /// The end of an attempt that begins now, unless its request ends earlier.
    pub(super) fn attempt_limit(&self) -> Deadline {
        self.router.env.deadline(self.router.try_timeout)
    }

    /// Begins an attempt in a frame of its own.
    pub(super) fn ask(&self, target: Target, transactions: Transactions) -> Attempt<'a> {
        let in_flight = match target {
            Target::Send(node) if !self.request.is_long_poll() => {
                Some(self.router.queues.begin(node, self.request.bucket))
            }
            _ => None,
        };
        self.ask_in(in_flight, target, transactions, self.attempt_limit())
    }

    /// Like `ask`, in a frame that its queue has counted.
    pub(super) fn ask_in(
        &self,
        in_flight: Option<InFlight>,
        target: Target,
        mut transactions: Transactions,
        limit: Deadline,
    ) -> Attempt<'a> {
        let request = self.request;
        let bucket = self.bucket();
        let mut senders = SmallVec::with_capacity(transactions.len());
        let mut changed = Epoch::default();
        for transaction in &mut transactions {
            // This also removes what a client claims.
            transaction.sender = self.sender(target, transaction);
            if let Some(sender) = &mut transaction.sender {
                sender.takes_update = in_flight.as_ref().is_some_and(|frame| frame.is_alone);
            }
            senders.push((
                transaction.partition,
                transaction.sender.map(|sender| sender.term),
            ));
            changed = changed.max(self.topology.changed_for(transaction.partition, bucket));
        }
        // A load has large values and much time. Another attempt would only wait behind this one on a slow link.
        let is_load = self.topology.loads().is_loading_any()
            && senders
                .iter()
                .all(|(partition, _)| self.topology.loads().is_loading(request.shard(*partition)));
        let deadline = if request.is_long_poll() || is_load {
            request.deadline
        } else {
            request.deadline.min(limit)
        };
        let timeout_ms = u32::try_from(deadline.remaining_at(limit).as_millis())
            .unwrap_or(u32::MAX)
            .max(1);
        // A node answers a batch as a whole. It must give up on slow shards while the other answers still count.
        let timeout_ms = timeout_ms.div_ceil(if senders.len() > 1 { 2 } else { 1 });
        let mut batch = request.batch(
            transactions,
            self.topology.required_epoch(changed),
            timeout_ms,
        );
        batch.is_shared = in_flight.as_ref().is_some_and(|frame| frame.is_shared);
        batch.forward = matches!(target, Target::Forward(_));
        let frame = Frame {
            in_flight,
            senders,
            deadline,
        };
        match (target, self.local) {
            (Target::Here(_), Some(local)) => Attempt::Here(frame, local.answer(batch)),
            _ => Attempt::Sent(
                frame,
                self.router
                    .peers
                    .start_call(target.node(), Request::Transact(batch), deadline),
            ),
        }
    }

    /// This node as the sender of a transaction, if its replica counts. An empty one has to reach all followers.
    fn sender(&self, target: Target, transaction: &Transaction) -> Option<Sender> {
        if !matches!(target, Target::Send(_)) || self.request.stale || transaction.calls.is_empty()
        {
            return None;
        }
        self.local?
            .sender(self.request.shard(transaction.partition))
    }

    /// Returns an answer for each transaction of an attempt. The error is that of the connection.
    pub(super) async fn finish(&self, attempt: &mut Attempt<'_>) -> Result<Answers> {
        let lost = || closed().maybe_applied_if(true);
        let (mut answers, frame) = match attempt {
            Attempt::Queued(answers) => return answers.await.map_err(|_| lost())?,
            Attempt::Here(frame, answers) => (
                Ok(answers.await.unwrap_or_else(|error| frame.failed(error))),
                frame,
            ),
            Attempt::Sent(frame, response) => {
                let response = response.await.unwrap_or_else(|_| Err(lost()));
                (response.map(|response| frame.answers(response)), frame)
            }
        };
        if let Ok(answers) = &mut answers {
            for (answer, (partition, term)) in answers.iter_mut().zip(&frame.senders) {
                if let (Answer::Early(early), Some(term)) = (&mut *answer, term) {
                    let stored = match self.store_early(early, *partition, *term, frame.deadline) {
                        Some(arrival) => arrival.await,
                        None => Ok(()),
                    };
                    *answer = commit(early, stored);
                }
            }
            self.note_time(answers);
        }
        frame.in_flight = None;
        answers
    }

    /// Stores the update of an early answer. Returns the wait for its batch, unless this node has that now.
    fn store_early(
        &self,
        early: &Early,
        partition: PartitionId,
        term: Term,
        deadline: Deadline,
    ) -> Option<BoxFuture<'a, Result<()>>> {
        let local = self.local.expect("only an owner is a sender");
        let shard = self.request.shard(partition);
        if let Some(update) = &early.update
            && update.shard == shard
            && update.term == term
            && let Err(error) = local.take_carried(update)
        {
            return Some(Box::pin(std::future::ready(Err(error))));
        }
        local.await_batch(
            shard,
            Position {
                term,
                version: early.version,
            },
            deadline,
        )
    }

    fn note_time(&self, answers: &[Answer]) {
        for answer in answers.iter().rev() {
            if let Answer::Transacted(done) = answer
                && done.outcome != Outcome::Unknown
            {
                return self.router.session.heard(done.now, self.router.env.now());
            }
        }
    }
}

impl Frame {
    fn answers(&self, response: Response) -> Answers {
        match response {
            Response::Transacted(answers) if answers.len() == self.senders.len() => answers,
            Response::Failed(error) => self.failed(error),
            other => self.failed(unexpected(&other).maybe_applied_if(true)),
        }
    }

    fn failed(&self, error: Error) -> Answers {
        smallvec::from_elem(Answer::Failed(error), self.senders.len())
    }
}

/// Makes an early answer final, if this node has stored its batch.
fn commit(early: &mut Early, stored: Result<()>) -> Answer {
    if let Err(error) = stored {
        let text = format!("this node has not stored the write: {}", error.message());
        return Answer::Failed(
            Error::new(ErrorKind::QuorumUnavailable, text).maybe_applied_if(true),
        );
    }
    let outcome = std::mem::replace(&mut early.done.outcome, Outcome::Unknown);
    Answer::Transacted(Transacted {
        outcome,
        ..early.done
    })
}
