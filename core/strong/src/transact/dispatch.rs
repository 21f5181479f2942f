//! Decides how the followers learn of a transaction that the leader has executed, and whether its answer waits for them.

use std::sync::Arc;

use ringkeep_base::sync::MutexGuard;
use ringkeep_commands::Call;
use ringkeep_ring::preference::Nodes;
use ringkeep_ring::shard::Position;
use ringkeep_wire::strong::{Answer, Early, Transaction};

use super::{Leader, Run};
use crate::leading::Follower;
use crate::outcomes::has_large_outcome;
use crate::replicate::CARRIED_BYTES_MAX;
use crate::shard::{Shard, State};

/// A transaction that is not settled yet.
pub(super) struct Executed<'a> {
    /// Its index in the request.
    pub(super) index: usize,
    pub(super) transaction: &'a Transaction,
    /// The position of the shard before it.
    pub(super) before: Position,
    pub(super) answer: Answer,
}

impl Leader {
    /// Sends or queues the updates for a transaction. Returns its answer, which is early unless `run` waits for it.
    pub(super) fn dispatch(
        &self,
        run: &mut Run<'_>,
        shard: &Arc<Shard>,
        mut state: MutexGuard<'_, State>,
        executed: Executed<'_>,
    ) -> Answer {
        let Executed {
            index,
            transaction,
            before,
            answer,
        } = executed;
        let State {
            leading, backlog, ..
        } = &mut *state;
        let leading = leading
            .as_mut()
            .expect("the caller has found the leader under this lock");
        let version = backlog.position().version;
        // A retry may come from a sender that has waited for the batch in vain.
        let is_new_write = version > before.version && !transaction.again;
        // A sender that waits too long asks again, and a large outcome may be forgotten by then.
        let is_repeatable = || !backlog.back(0).is_some_and(has_large_outcome);
        let early_sender = match (&answer, transaction.sender) {
            (Answer::Transacted(_), Some(sender))
                if is_new_write && leading.commits_with(sender, backlog) && is_repeatable() =>
            {
                Some(sender)
            }
            _ => None,
        };
        let is_lone_call = run.request.transactions.len() == 1;
        let carrier = early_sender.filter(|sender| {
            is_lone_call
                && sender.takes_update
                && !run.bucket.local_reads
                && leading.may_carry(sender.node, backlog)
        });

        let mut quorum = None;
        if is_lone_call && is_new_write && is_small(transaction) && leading.may_defer(backlog) {
            self.replicator.deferred.add(shard, leading);
            quorum = match early_sender {
                Some(sender) => Some(Nodes::from([sender.node])),
                None => run.ready.nearest_quorum(leading),
            };
        }
        let is_due = |follower: &Follower| {
            quorum
                .as_ref()
                .is_none_or(|quorum| quorum.contains(&follower.node))
        };
        let term = leading.term;
        let mut carried_to = None;
        for follower in leading.followers() {
            // The update of a follower that lacks more may need the disk, so a task builds it.
            if !follower.busy
                && follower.is_in_sync()
                && follower.position == before
                && is_due(follower)
            {
                follower.busy = true;
                if carrier.is_some_and(|sender| sender.node == follower.node) {
                    carried_to = Some(follower.node);
                } else {
                    run.ready.update(shard, term, follower.node);
                }
            }
        }
        self.replicator.notify_if(shard, leading, is_due);
        if early_sender.is_none() {
            run.wait(index, shard, leading, version);
        }
        drop(state);
        match answer {
            Answer::Transacted(done) if early_sender.is_some() => Answer::Early(Box::new(Early {
                done,
                version,
                update: carried_to.and_then(|node| self.replicator.carry(shard, term, node)),
            })),
            answer => answer,
        }
    }
}

fn is_small(transaction: &Transaction) -> bool {
    transaction.calls.iter().map(Call::byte_len).sum::<usize>() <= CARRIED_BYTES_MAX
}
