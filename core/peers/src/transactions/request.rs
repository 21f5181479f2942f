//! A request to a strong bucket, and its results.

use ringkeep_wire::strong::RequestId;
use smallvec::SmallVec;

use crate::request::Caller;
use crate::retry::{self, Naming};
use crate::session::Session;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, Epoch, PartitionId, Time, TraceId};
use ringkeep_commands::{ARGUMENTS_MAX, CALLS_MAX, Call, Calls, Command};
use ringkeep_ring::Topology;
use ringkeep_ring::shard::ShardId;
use ringkeep_wire::strong::{Transact, Transacted, Transaction, Transactions};

/// Most bytes of the replies to a batch of independent commands. Those with larger ones run by themselves.
const INDEPENDENT_REPLY_BYTES_MAX: u32 = 1 << 20;

/// Independent transactions on one bucket.
#[derive(Clone, Debug)]
pub struct TransactRequest {
    /// The bucket.
    pub bucket: BucketId,
    /// At least one transaction. The router gives ids to those that write.
    pub transactions: Transactions,
    /// Whether this node forwards a client's transactions, which already have their ids.
    pub is_forwarded: bool,
    /// The name of the request that the only transaction repeats, from [`Error::request`].
    pub retry: Option<String>,
    /// The part of the request that its name covers.
    pub naming: Naming,
    /// The version at which the repeated request was canceled, if this one has other commands.
    pub canceled: Option<Time>,
    /// Whether any replica may answer, possibly without the latest writes. Only for reads.
    pub stale: bool,
    /// See [`Transact::reply_bytes_max`]. Each batch gets a share for each of its commands.
    pub reply_bytes_max: u32,
    /// Whether the commands only share their transactions, so that the caller can also send them one by one.
    pub has_independent_calls: bool,
    /// Deadline of the whole operation.
    pub deadline: Deadline,
    /// Kind of the calling thread.
    pub caller: Caller,
    /// Trace id, passed to every node that takes part.
    pub trace: TraceId,
}

/// The end of each transaction of a request, in their order.
#[derive(Debug)]
pub struct TransactResults(pub SmallVec<Result<Transacted>, 1>);

impl TransactResults {
    /// The result of a request with one transaction.
    ///
    /// # Errors
    /// The error of the transaction.
    pub fn only(mut self) -> Result<Transacted> {
        self.0.pop().unwrap_or_else(|| {
            Err(Error::new(
                ErrorKind::Internal,
                "a transaction has no result",
            ))
        })
    }

    /// Lets the whole request fail if its only transaction has, or if all have without any effect. Callers can then
    /// repeat it as a whole.
    ///
    /// # Errors
    /// The error of the last transaction.
    pub fn lift(self) -> Result<Self> {
        let is_void = |result: &Result<_>| {
            result
                .as_ref()
                .is_err_and(|error: &Error| !error.maybe_applied())
        };
        match self.0.last() {
            Some(Err(error)) if self.0.len() == 1 || self.0.iter().all(is_void) => {
                Err(error.clone())
            }
            _ => Ok(self),
        }
    }
}

impl TransactRequest {
    /// Creates a request that starts here, on a thread that may block on disk I/O.
    #[must_use]
    pub fn of(
        bucket: BucketId,
        transactions: Transactions,
        deadline: Deadline,
        trace: TraceId,
    ) -> Self {
        Self {
            bucket,
            transactions,
            is_forwarded: false,
            retry: None,
            naming: Naming::Commands,
            canceled: None,
            stale: false,
            reply_bytes_max: u32::MAX,
            has_independent_calls: false,
            deadline,
            caller: Caller::Thread,
            trace,
        }
    }

    /// Like `of`, for one transaction.
    pub fn new(
        shard: ShardId,
        calls: impl Into<Calls>,
        deadline: Deadline,
        trace: TraceId,
    ) -> Self {
        Self::of(
            shard.bucket,
            [Transaction::new(shard.partition, calls)].into(),
            deadline,
            trace,
        )
    }

    /// Like `new`, in the shard of the first key.
    pub fn on_keys(
        topology: &Topology,
        bucket: BucketId,
        calls: impl Into<Calls>,
        deadline: Deadline,
        trace: TraceId,
    ) -> Self {
        let calls = calls.into();
        let partition = calls
            .first()
            .map(|call| topology.partition_of(bucket, call.key()))
            .unwrap_or_default();
        Self::new(ShardId { partition, bucket }, calls, deadline, trace)
    }

    /// Creates a request that cancels an earlier one, unless that was executed. `name` is that of a
    /// replaceable request. The outcome has a version if the earlier request was canceled.
    #[must_use]
    pub fn cancel(bucket: BucketId, name: String, deadline: Deadline, trace: TraceId) -> Self {
        let shard = ShardId {
            partition: retry::partition(&name),
            bucket,
        };
        Self {
            retry: Some(name),
            naming: Naming::Partition,
            ..Self::new(shard, [Command::Cancel.call([])], deadline, trace)
        }
    }

    /// The commands of all transactions.
    pub fn calls(&self) -> impl Iterator<Item = &Call> {
        self.transactions
            .iter()
            .flat_map(|transaction| transaction.calls.iter())
    }

    /// Whether the request may wait at the leader for most of its time.
    #[must_use]
    pub fn is_long_poll(&self) -> bool {
        self.calls().next().is_some_and(Call::is_long_poll) && self.calls().nth(1).is_none()
    }

    /// Checks that each transaction fits into a message.
    ///
    /// # Errors
    /// `InvalidArgument` if one has too many commands or arguments.
    pub fn check_size(&self) -> Result<()> {
        for Transaction { calls, .. } in &self.transactions {
            let arguments = calls.iter().map(|call| call.arguments.len()).sum();
            for (name, count, most) in [
                ("commands", calls.len(), CALLS_MAX),
                ("arguments", arguments, ARGUMENTS_MAX),
            ] {
                if count > most {
                    return Err(Error::invalid(format!(
                        "the transaction has {count} {name}, more than {most}: split it"
                    )));
                }
            }
        }
        Ok(())
    }

    /// The message with some of these transactions.
    #[must_use]
    pub fn batch(&self, transactions: Transactions, epoch: Epoch, timeout_ms: u32) -> Transact {
        let Self {
            bucket,
            trace,
            stale,
            ..
        } = *self;
        let reply_bytes_max = self.reply_share(&transactions);
        Transact {
            bucket,
            epoch,
            trace,
            stale,
            forward: false,
            is_shared: false,
            timeout_ms,
            reply_bytes_max,
            transactions,
        }
    }

    /// The most bytes of the replies to some of these transactions.
    pub(super) fn reply_share(&self, transactions: &[Transaction]) -> u32 {
        let mut reply_bytes_max = self.reply_bytes_max;
        if reply_bytes_max < u32::MAX && transactions.len() < self.transactions.len() {
            let count = |all: &[Transaction]| {
                all.iter()
                    .map(|one| one.calls.len().max(1) as u64)
                    .sum::<u64>()
            };
            let share =
                u64::from(reply_bytes_max) * count(transactions) / count(&self.transactions);
            reply_bytes_max = u32::try_from(share).unwrap_or(reply_bytes_max);
        }
        // The caller could not split a transaction that may have been executed.
        if self.has_independent_calls && !transactions.iter().any(|transaction| transaction.again) {
            reply_bytes_max = reply_bytes_max.min(INDEPENDENT_REPLY_BYTES_MAX);
        }
        reply_bytes_max
    }

    /// Frees the slot of an id, unless another node or an earlier call has taken it.
    pub(super) fn free_id(&self, id: RequestId, session: &Session) {
        if id != RequestId::default() && !self.is_forwarded && self.retry.is_none() {
            session.end(id);
        }
    }

    pub(super) fn shard(&self, partition: PartitionId) -> ShardId {
        ShardId {
            partition,
            bucket: self.bucket,
        }
    }
}
