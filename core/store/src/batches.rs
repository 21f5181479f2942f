//! Runs many independent commands on a strong bucket. Those of a shard share a transaction, and the transactions for
//! a node share a batch. Commands on the same key keep their order.

use std::collections::BTreeSet;

use futures_util::{StreamExt, stream};

use super::bucket::{Bucket, Resolved};
use super::options::TimeLimit;
use super::slow::timed;
use super::strong::{self, Executed};
use super::version::Version;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, PartitionId};
use ringkeep_commands::{Call, Calls, Reply};
use ringkeep_peers::{Caller, TransactRequest};
use ringkeep_ring::Topology;
use ringkeep_wire::strong::{Transaction, Transactions};

/// Most commands that share a transaction, and most bytes of their arguments. A larger command has its own.
const TRANSACTION: (usize, usize) = (256, 256 << 10);
/// Most bytes of the replies in a batch. Commands with larger ones run by themselves.
const REPLY_BYTES_MAX: u32 = 1 << 20;

/// Transactions that can run at the same time.
#[derive(Debug, Default)]
pub struct Round {
    /// The transactions.
    pub transactions: Transactions,
    /// The index of each of their commands in the input.
    indexes: Vec<usize>,
}

/// Groups commands on one key each into transactions of a moderate size. The rounds must run in their order.
#[must_use]
pub fn rounds(topology: &Topology, bucket: BucketId, calls: &[Call]) -> Vec<Round> {
    let placed = calls
        .iter()
        .enumerate()
        .map(|(index, call)| (topology.partition_of(bucket, call.key()), index, call));
    let mut placed = placed.collect::<Vec<_>>();
    let mut rounds = Vec::<Round>::new();
    placed.sort_unstable_by_key(|(partition, index, _)| (*partition, *index));
    for mut rest in placed.chunk_by(|one, other| one.0 == other.0) {
        for number in 0.. {
            let mut bytes = 0;
            let fits = |(.., call): &&Placed<'_>| {
                bytes += call.byte_len();
                bytes <= TRANSACTION.1
            };
            let length = rest
                .iter()
                .take(TRANSACTION.0)
                .take_while(fits)
                .count()
                .max(1);
            let Some((group, later)) = rest.split_at_checked(length) else {
                break;
            };
            rounds.resize_with(rounds.len().max(number + 1), Round::default);
            rounds[number].add(group);
            rest = later;
        }
    }
    rounds
}

/// A command with its partition and its index.
type Placed<'a> = (PartitionId, usize, &'a Call);

impl Round {
    /// Adds commands of one shard. Replicas keep the replies of a transaction that writes. So reads get one of their
    /// own, unless their order with the writes matters.
    fn add(&mut self, group: &[Placed<'_>]) {
        let writes = || group.iter().filter(|(.., call)| call.writes());
        let reads = || group.iter().filter(|(.., call)| !call.writes());
        let are_apart = writes().next().is_some() && reads().next().is_some() && {
            let written: BTreeSet<_> = writes().map(|(.., call)| call.key()).collect();
            !reads().any(|(.., call)| written.contains(call.key()))
        };
        if are_apart {
            self.push(&reads().copied().collect::<Vec<_>>());
            self.push(&writes().copied().collect::<Vec<_>>());
        } else {
            self.push(group);
        }
    }

    fn push(&mut self, group: &[Placed<'_>]) {
        self.indexes.extend(group.iter().map(|(_, index, _)| index));
        let calls: Calls = group.iter().map(|(.., call)| Call::clone(call)).collect();
        self.transactions.extend(
            group
                .first()
                .map(|(partition, ..)| Transaction::new(*partition, calls)),
        );
    }
}

/// The options of many commands.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Many {
    pub(crate) limit: TimeLimit,
    pub(crate) caller: Caller,
    pub(crate) stale: bool,
}

/// The reply to a command, and the version of its transaction if that has written something.
pub type Replied = (Reply, Option<Version>);

impl Bucket {
    /// Runs commands on one key each together. `None` means that a command has had no effect and must run by itself,
    /// because one is invalid or the replies are large. Those must keep their order. Only for the crates of Ringkeep.
    #[doc(hidden)]
    pub fn run_together<'a>(
        &'a self,
        calls: &'a [Call],
    ) -> BoxFuture<'a, Vec<Option<Result<Replied>>>> {
        Box::pin(async move {
            match self.resolve() {
                Ok(resolved) => {
                    self.together(
                        &resolved,
                        calls,
                        Many {
                            limit: TimeLimit(None),
                            caller: Caller::Thread,
                            stale: false,
                        },
                    )
                    .await
                }
                Err(_) => vec![None; calls.len()],
            }
        })
    }

    async fn together(
        &self,
        resolved: &Resolved,
        calls: &[Call],
        many: Many,
    ) -> Vec<Option<Result<Replied>>> {
        let mut results = vec![None; calls.len()];
        let mut stopped = BTreeSet::new();
        for Round {
            transactions,
            indexes,
        } in rounds(&resolved.topology, resolved.id, calls)
        {
            let mut indexes = indexes.into_iter();
            let mut kept = (Transactions::new(), Vec::with_capacity(calls.len()));
            for transaction in transactions {
                let own = indexes.by_ref().take(transaction.calls.len());
                if stopped.contains(&transaction.partition)
                    || self.check_calls(&transaction.calls).is_err()
                {
                    stopped.insert(transaction.partition);
                    own.for_each(drop);
                } else {
                    kept.1.extend(own);
                    kept.0.push(transaction);
                }
            }
            let shapes: Vec<_> = kept
                .0
                .iter()
                .map(|one| (one.partition, one.calls.len()))
                .collect();
            let mut indexes = kept.1.into_iter();
            for ((partition, length), ended) in shapes
                .into_iter()
                .zip(self.send(resolved, kept.0, many).await)
            {
                if ended.as_ref().is_err_and(runs_alone) {
                    stopped.insert(partition);
                }
                let mut ended =
                    ended.map(|Executed { version, replies }| (version, replies.into_iter()));
                for index in indexes.by_ref().take(length) {
                    results[index] = match &mut ended {
                        Ok((version, replies)) => Some(
                            replies
                                .next()
                                .map(|reply| (reply, *version))
                                .ok_or_else(strong::no_reply),
                        ),
                        Err(error) if runs_alone(error) => None,
                        // A single command could not repeat this request.
                        Err(error) => Some(Err(error.clone().with_request(None))),
                    };
                }
            }
        }
        results
    }

    /// Runs a round. Returns the result of each transaction.
    async fn send(
        &self,
        resolved: &Resolved,
        transactions: Transactions,
        many: Many,
    ) -> Vec<Result<Executed>> {
        let count = transactions.len();
        let trace = self.env().trace();
        let Many {
            limit,
            caller,
            stale,
        } = many;
        if count == 0 {
            return Vec::new();
        }
        let sending = async {
            let deadline = self.deadline(limit.left()?)?;
            let new = TransactRequest::of(resolved.id, transactions, deadline, trace);
            let request = TransactRequest {
                caller,
                stale,
                reply_bytes_max: REPLY_BYTES_MAX,
                has_independent_calls: true,
                ..new
            };
            timed(
                self,
                "transact",
                (trace, deadline),
                self.store.driver.transact(request),
            )
            .await
        };
        match sending.await {
            Ok(results) => results
                .0
                .into_iter()
                .map(|done| strong::executed(self, done?, &[]))
                .collect(),
            Err(error) => vec![Err(error); count],
        }
    }

    /// Runs commands on one key each, together as far as possible. Returns their results in the same order.
    pub(crate) async fn run_each(
        &self,
        resolved: &Resolved,
        calls: &[Call],
        mut many: Many,
    ) -> Vec<Result<Replied>> {
        if many.caller == Caller::EventLoop && calls.len() > TRANSACTION.0 {
            // Leave the event loop's thread, even if everything is in memory. Another thread continues.
            tokio::task::yield_now().await;
            many.caller = Caller::Thread;
        }
        let mut results = self.together(resolved, calls, many).await;
        let left = results
            .iter_mut()
            .zip(calls)
            .filter(|(result, _)| result.is_none());
        let mut left: Vec<_> = left
            .map(|(result, call)| (resolved.partition(call.key()), call, result))
            .collect();
        left.sort_by_key(|(partition, ..)| *partition);
        let shards = left
            .chunk_by_mut(|one, other| one.0 == other.0)
            .map(|shard| self.run_alone(resolved, shard, many));
        stream::iter(shards.collect::<Vec<_>>())
            .buffer_unordered(super::many::CONCURRENCY)
            .collect::<()>()
            .await;
        results.into_iter().flatten().collect()
    }

    /// Runs commands one after the other, and fills in their results.
    async fn run_alone(
        &self,
        resolved: &Resolved,
        calls: &mut [(PartitionId, &Call, &mut Option<Result<Replied>>)],
        many: Many,
    ) {
        for (_, call, result) in calls {
            let run = async {
                let new = resolved.request(
                    self,
                    [Call::clone(call)],
                    self.deadline(many.limit.left()?)?,
                );
                let request = TransactRequest {
                    caller: many.caller,
                    stale: many.stale,
                    ..new
                };
                strong::transact(self, resolved, request).await?.last()
            };
            **result = Some(run.await.map_err(|error| error.with_request(None)));
        }
    }
}

/// Whether the commands of a transaction with this error may succeed by themselves.
fn runs_alone(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::InvalidArgument | ErrorKind::Overloaded | ErrorKind::Closed
    ) && !error.maybe_applied()
}
