//! Holds back the answers of a request until no later leader can take back what they say.

use std::sync::Arc;

use super::{Leader, Run, Waiting};
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind};
use ringkeep_wire::strong::Answer;

impl Leader {
    /// Waits until the transactions of a request are committed, and their leaders are confirmed. Replaces the
    /// answers of those that fail.
    pub(super) async fn settle(
        self: &Arc<Self>,
        run: &mut Run<'_>,
        answers: &mut [Answer],
        deadline: Deadline,
    ) {
        run.confirmations.send(&self.replicator);
        let Run {
            request,
            waiting,
            unstored,
            ..
        } = run;
        let mut fail = |index: usize, error: Error| {
            let writes = request.transactions[index].writes();
            answers[index] = Answer::Failed(error.maybe_applied_if(writes));
        };
        let ended = deadline.limit(async {
            let mut settled = std::pin::pin!(async {
                while let Some(last) = waiting.last_mut() {
                    if (&mut last.settled).await.is_err() {
                        fail(last.index, stepped_down());
                    }
                    waiting.pop();
                }
            });
            // The followers alone may be a majority, so this does not wait for a local disk that is slow or hangs.
            tokio::select! {
                biased;
                stored = unstored.store() => stored?,
                () = &mut settled => return Ok(()),
            }
            settled.await;
            Ok(())
        });
        let (error, lacks_majority) = match ended.await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => (error, false),
            // The time has passed in the wait for the local disk.
            Err(late) if !unstored.batches.is_empty() => (late, false),
            Err(_) => (
                Error::new(
                    ErrorKind::Timeout,
                    "no majority of the key's owners answered in time. Check the members with `ringkeep \
                    status`, or raise the timeout",
                ),
                true,
            ),
        };
        for Waiting {
            index,
            shard,
            mut settled,
        } in waiting.drain(..)
        {
            if settled.try_recv().is_err() {
                // A leader that is stuck steps down, because another owner may reach a majority.
                let now = self.deps.env.now();
                let longest = self.limits.peer_timeout;
                shard
                    .state
                    .lock()
                    .leading
                    .take_if(|leading| lacks_majority && leading.is_stuck(now, longest));
                fail(index, error.clone());
            }
        }
    }
}

fn stepped_down() -> Error {
    Error::new(
        ErrorKind::QuorumUnavailable,
        "the key's leader has stepped down: no majority of the owners follows it. Check the members \
            with `ringkeep status`",
    )
}
