//! Runs many independent commands on a strong bucket. Those of a shard share a transaction, and the transactions for
//! a node share a batch. Commands on the same key keep their order.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, stream};
use ringkeep_commands::Calls;

use super::backend::Backend;
use super::bucket::{Bucket, Resolved};
use super::driver::Effect;
use super::options::TimeLimit;
use super::slow::timed;
use super::strong::{self, Executed, check_calls};
use super::version::Version;
use crate::unarchived::{Timeline, changes_data};
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::PartitionId;
use ringkeep_commands::{Call, Command, Reply};
use ringkeep_peers::{BATCH_CALLS_MAX, Caller, TransactRequest, rounds};
use ringkeep_wire::strong::Transactions;

/// A command that must run by itself, and the place for its result.
struct SingleCall<'a> {
    partition: PartitionId,
    call: &'a Call,
    result: &'a mut Option<Result<Replied>>,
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

/// Runs commands on one key each together. `None` means that a command has had no effect and must run by itself,
/// because the leader refuses one or the replies are large. Those must keep their order.
pub fn run_together<'a>(
    bucket: &'a Bucket,
    calls: &'a Calls,
) -> BoxFuture<'a, Vec<Option<Result<Replied>>>> {
    Box::pin(async move {
        let Ok(resolved) = bucket.resolve() else {
            return vec![None; calls.len()];
        };
        let many = Many {
            limit: TimeLimit(None),
            caller: Caller::Thread,
            stale: false,
        };
        together(bucket, &resolved, calls, many).await
    })
}

/// Answers invalid commands in their places, and sends the others.
async fn together(
    bucket: &Bucket,
    resolved: &Resolved,
    calls: &Calls,
    many: Many,
) -> Vec<Option<Result<Replied>>> {
    let check = |call: &Call| check_calls(bucket, std::slice::from_ref(call));
    let valid = match check_calls(bucket, calls) {
        Ok(()) => calls.clone(),
        Err(_) => calls
            .iter()
            .filter(|call| check(call).is_ok())
            .cloned()
            .collect(),
    };
    let sent = send_rounds(bucket, resolved, &valid, many).await;
    if sent.len() == calls.len() {
        return sent;
    }
    let mut sent = sent.into_iter();
    let mut results = Vec::with_capacity(calls.len());
    for call in calls.iter() {
        let result = match check(call) {
            Ok(()) => sent.next().flatten(),
            // The caller may repeat the whole rest in smaller parts, so that gets no result in between.
            Err(_) if matches!(results.last(), Some(None)) => None,
            Err(invalid) => Some(Err(invalid)),
        };
        results.push(result);
    }
    results
}

async fn send_rounds(
    bucket: &Bucket,
    resolved: &Resolved,
    calls: &Calls,
    many: Many,
) -> Vec<Option<Result<Replied>>> {
    let mut results = Vec::new();
    results.resize_with(calls.len(), || None);
    // The shards with a command that must run by itself. Their later commands must not overtake it.
    let mut stopped = BTreeSet::new();
    for round in rounds(&resolved.topology, resolved.id, calls) {
        let mut transactions = Transactions::with_capacity(round.transactions.len());
        let mut sent = Vec::with_capacity(round.transactions.len());
        let mut remaining = round.indexes.as_slice();
        for transaction in round.transactions {
            let partition = transaction.partition;
            let (indexes, later) = remaining.split_at(transaction.calls.len());
            remaining = later;
            if !stopped.contains(&partition) {
                sent.push((partition, indexes));
                transactions.push(transaction);
            }
        }
        if sent.is_empty() {
            break;
        }
        let reply_bytes_max = match bucket.reply_limit() {
            Some(all) if all < u32::MAX => {
                u32::try_from(u64::from(all) * round.indexes.len() as u64 / calls.len() as u64)
                    .unwrap_or(all)
            }
            _ => u32::MAX,
        };
        let outcomes = send(bucket, resolved, transactions, many, reply_bytes_max).await;
        let mut outages = BTreeMap::new();
        for ((partition, indexes), outcome) in sent.into_iter().zip(outcomes) {
            match outcome {
                Ok(Executed { version, replies }) => {
                    let mut replies = replies.into_iter();
                    for &index in indexes {
                        let reply = replies.next().ok_or_else(strong::no_reply);
                        results[index] = Some(reply.map(|reply| (reply, version)));
                    }
                }
                Err(error) if runs_alone(&error, indexes.iter().map(|index| &calls[*index])) => {
                    stopped.insert(partition);
                }
                Err(mut error) => {
                    if is_outage(&error) {
                        outages.insert(partition, error.kind());
                    }
                    if error.exceeds_reply() && bucket.reply_limit().is_some() {
                        // The port repeats the transaction in a larger room.
                        stopped.insert(partition);
                    } else {
                        // A single command could not repeat this request.
                        error = error.with_request(None);
                    }
                    for &index in indexes {
                        results[index] = Some(Err(error.clone()));
                    }
                }
            }
        }
        // The client of a port may have given up, and gone on at another node. Further commands would overwrite that.
        // So the port decides about those of the shards that work.
        if !outages.is_empty() && bucket.reply_limit().is_some() {
            let text =
                "it was not sent, because an earlier command for its partition got no answer";
            for (result, call) in results.iter_mut().zip(calls.iter()) {
                if let Some(kind) = outages.get(&resolved.partition(call.key())) {
                    result.get_or_insert_with(|| Err(Error::new(*kind, text)));
                }
            }
            break;
        }
    }
    results
}

/// Runs a round. Returns the result of each transaction.
async fn send(
    bucket: &Bucket,
    resolved: &Resolved,
    transactions: Transactions,
    many: Many,
    reply_bytes_max: u32,
) -> Vec<Result<Executed>> {
    let count = transactions.len();
    let trace = bucket.env().trace();
    let Many {
        limit,
        caller,
        stale,
    } = many;

    let sending = async {
        let deadline = bucket.deadline(limit.left()?)?;
        let new = TransactRequest::of(resolved.id, transactions, deadline, trace);
        let request = TransactRequest {
            caller,
            stale,
            reply_bytes_max,
            has_independent_calls: true,
            ..new
        };
        let writes = changes_data(request.calls());
        let transacting = bucket.store.driver.run(
            Effect::Writes,
            Some(resolved.cluster()),
            deadline,
            request,
            Backend::transact,
        );
        let results = timed(bucket, "transact", trace, deadline, transacting).await;
        if writes && results.is_ok() {
            bucket
                .store
                .unarchived
                .note(Timeline::of(&resolved.topology), deadline, bucket.env());
        }
        results
    };
    match sending.await {
        Ok(results) => results
            .0
            .into_iter()
            .map(|done| strong::executed(bucket, done?, &[]))
            .collect(),
        Err(error) => vec![Err(error); count],
    }
}

/// Runs commands on one key each, together as far as possible. Returns their results in the same order.
pub(crate) async fn run_each(
    bucket: &Bucket,
    resolved: &Resolved,
    calls: &Calls,
    mut many: Many,
) -> Vec<Result<Replied>> {
    if many.caller == Caller::EventLoop && calls.len() > BATCH_CALLS_MAX {
        // Leave the event loop's thread, even if everything is in memory. Another thread continues.
        tokio::task::yield_now().await;
        many.caller = Caller::Thread;
    }
    let mut results = together(bucket, resolved, calls, many).await;
    let mut singles = Vec::new();
    for (result, call) in results.iter_mut().zip(calls.iter()) {
        if result.is_none() {
            let partition = resolved.partition(call.key());
            singles.push(SingleCall {
                partition,
                call,
                result,
            });
        }
    }
    singles.sort_by_key(|single| single.partition);
    let shards = singles
        .chunk_by_mut(|single, next| single.partition == next.partition)
        .map(|shard| run_alone(bucket, resolved, shard, many));
    stream::iter(shards.collect::<Vec<_>>())
        .buffer_unordered(super::many::CONCURRENCY)
        .collect::<()>()
        .await;
    results
        .into_iter()
        .map(|result| result.expect("each call has run together or alone"))
        .collect()
}

/// Runs commands one after the other, and fills in their results.
async fn run_alone(bucket: &Bucket, resolved: &Resolved, calls: &mut [SingleCall<'_>], many: Many) {
    for SingleCall { call, result, .. } in calls {
        let run = async {
            let new = resolved.request(
                bucket,
                [Call::clone(call)],
                bucket.deadline(many.limit.left()?)?,
            );
            let request = TransactRequest {
                caller: many.caller,
                stale: many.stale,
                ..new
            };
            strong::transact(bucket, resolved, request).await?.last()
        };
        **result = Some(run.await.map_err(|error| error.with_request(None)));
    }
}

/// Whether the commands of a transaction with this error may succeed by themselves.
fn runs_alone<'a>(error: &Error, mut calls: impl Iterator<Item = &'a Call>) -> bool {
    match error.kind() {
        _ if error.maybe_applied() => false,
        ErrorKind::InvalidArgument | ErrorKind::Overloaded | ErrorKind::Closed => true,
        ErrorKind::StorageFull => calls
            .any(|call| !call.writes() || matches!(call.command, Command::Del | Command::Unlink)),
        _ => false,
    }
}

fn is_outage(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Timeout | ErrorKind::QuorumUnavailable
    )
}
