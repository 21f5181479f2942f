//! Cuts many commands into transactions, and many transactions into batches, by one rule. Pure.

use std::collections::{BTreeMap, BTreeSet};

use ringkeep_base::ids::{BucketId, NodeNumber, PartitionId};
use ringkeep_commands::{Call, Calls};
use ringkeep_ring::Topology;
use ringkeep_wire::strong::{Transaction, Transactions};

/// The most independent commands that share a transaction or a batch.
pub const BATCH_CALLS_MAX: usize = 256;
/// The same for the bytes of their arguments.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// The size of a transaction or a batch that is being filled.
#[derive(Default, Debug)]
pub(super) struct BatchSize {
    calls: usize,
    bytes: usize,
}

impl BatchSize {
    pub(super) fn of(transactions: &[Transaction]) -> Self {
        let mut size = Self::default();
        for transaction in transactions {
            let own = Self::of_calls(&transaction.calls);
            size.calls += own.calls;
            size.bytes += own.bytes;
        }
        size
    }

    fn of_calls(calls: &[Call]) -> Self {
        Self {
            calls: calls.len().max(1),
            bytes: calls.iter().map(Call::byte_len).sum(),
        }
    }

    /// Adds commands that belong together, and returns whether they fit. The first ones always do.
    pub(super) fn try_join(&mut self, other: &Self) -> bool {
        let sum = Self {
            calls: self.calls + other.calls,
            bytes: self.bytes + other.bytes,
        };
        let fits = self.calls == 0 || sum.calls <= BATCH_CALLS_MAX && sum.bytes <= BATCH_BYTES_MAX;
        if fits {
            *self = sum;
        }
        fits
    }

    fn try_add(&mut self, calls: &[Call]) -> bool {
        self.try_join(&Self::of_calls(calls))
    }
}

/// Transactions that share a frame.
#[derive(Default)]
pub(super) struct Batch {
    /// `None` if the shards have no owner.
    pub(super) node: Option<NodeNumber>,
    /// The places of its transactions in the request.
    pub(super) indexes: Vec<usize>,
    size: BatchSize,
}

impl Batch {
    /// Whether it is worth waiting for other callers.
    pub(super) fn is_small(&self) -> bool {
        self.size.calls <= BATCH_CALLS_MAX / 2 && self.size.bytes <= BATCH_BYTES_MAX / 2
    }
}

/// Groups transactions by the node to ask first.
pub(super) fn batches(
    transactions: &[Transaction],
    mut node_of: impl FnMut(PartitionId) -> Option<NodeNumber>,
) -> Vec<Batch> {
    let mut batches = Vec::new();
    let mut open = BTreeMap::<_, Batch>::new();
    for (index, transaction) in transactions.iter().enumerate() {
        let node = node_of(transaction.partition);
        let batch = open.entry(node).or_default();
        // This closes at most one batch, because an empty one takes any transaction.
        while !batch.size.try_add(&transaction.calls) {
            batches.push(std::mem::take(batch));
        }
        batch.node = node;
        batch.indexes.push(index);
    }
    batches.extend(open.into_values());
    batches
}

/// Transactions that can run at the same time.
#[derive(Debug, Default)]
pub struct Round {
    /// The transactions.
    pub transactions: Transactions,
    /// The index of each of their commands in the input.
    pub indexes: Vec<usize>,
}

/// Groups commands on one key each into transactions of a moderate size. The rounds must run in their order.
#[must_use]
pub fn rounds(topology: &Topology, bucket: BucketId, calls: &Calls) -> Vec<Round> {
    let is_colocated = topology
        .buckets
        .get(&bucket)
        .is_some_and(|bucket| bucket.colocated);
    let common = is_colocated.then(|| topology.partition_of(bucket, &[]));
    let mut placed_calls = Vec::with_capacity(calls.len());
    for (index, call) in calls.iter().enumerate() {
        let partition = common.unwrap_or_else(|| topology.partition_of(bucket, call.key()));
        placed_calls.push(PlacedCall {
            partition,
            index,
            call,
        });
    }
    // One number sorts faster than a pair.
    placed_calls
        .sort_unstable_by_key(|placed| u64::from(placed.partition.0) << 48 | placed.index as u64);

    let shards = placed_calls.chunk_by(|placed, next| placed.partition == next.partition);
    let mut rounds = vec![Round {
        transactions: Transactions::with_capacity(shards.clone().count()),
        indexes: Vec::with_capacity(calls.len()),
    }];
    for shard_calls in shards {
        let mut remaining = shard_calls;
        let mut round = 0;
        while !remaining.is_empty() {
            let (group, later) = remaining.split_at(group_len(remaining));
            if round == rounds.len() {
                rounds.push(Round::default());
            }
            if is_colocated {
                // All its commands keep their order, as in Redis.
                rounds[round].push(calls, group);
            } else {
                rounds[round].add(calls, group);
            }
            remaining = later;
            round += 1;
        }
    }
    rounds
}

/// Returns how many of the first commands share a transaction: at least one.
fn group_len(calls: &[PlacedCall<'_>]) -> usize {
    if calls.len() == 1 {
        return 1;
    }
    let mut size = BatchSize::default();
    let fits = |placed: &&PlacedCall<'_>| size.try_add(std::slice::from_ref(placed.call));
    calls.iter().take_while(fits).count()
}

/// A command with its partition and its index in the input.
#[derive(Clone, Copy)]
struct PlacedCall<'a> {
    partition: PartitionId,
    index: usize,
    call: &'a Call,
}

impl Round {
    /// Adds commands of one shard. Replicas keep the replies of a transaction that writes. So reads get one of their
    /// own, unless their order with the writes matters.
    fn add(&mut self, all: &Calls, group: &[PlacedCall<'_>]) {
        let writes = || group.iter().filter(|placed| placed.call.writes());
        let reads = || group.iter().filter(|placed| !placed.call.writes());
        let is_mixed = group.len() > 1 && writes().next().is_some() && reads().next().is_some();
        let are_apart = is_mixed && {
            let written: BTreeSet<_> = writes().map(|placed| placed.call.key()).collect();
            !reads().any(|placed| written.contains(placed.call.key()))
        };
        if are_apart {
            self.push(all, &reads().copied().collect::<Vec<_>>());
            self.push(all, &writes().copied().collect::<Vec<_>>());
        } else {
            self.push(all, group);
        }
    }

    fn push(&mut self, all: &Calls, group: &[PlacedCall<'_>]) {
        let partition = group[0].partition;
        let first = group[0].index;
        let is_consecutive = group[group.len() - 1].index == first + group.len() - 1;
        let calls = if is_consecutive {
            all.slice(first..first + group.len())
        } else {
            group.iter().map(|placed| placed.call.clone()).collect()
        };
        self.indexes.extend(group.iter().map(|placed| placed.index));
        self.transactions.push(Transaction::new(partition, calls));
    }
}

#[cfg(test)]
mod tests {
    use ringkeep_base::ids::ClusterId;
    use ringkeep_commands::Expiry;
    use ringkeep_ring::{BucketSettings, Member, Replicas};

    use super::*;

    #[test]
    fn only_a_sharded_bucket_separates_the_reads_and_writes_of_a_shard() {
        let calls = [Call::put("{t}a", "1", Expiry::Never), Call::get("{t}b")];
        for (colocated, order, transactions) in [(true, [0, 1], 1), (false, [1, 0], 2)] {
            let bucket = BucketSettings {
                colocated,
                ..BucketSettings::named("default", Replicas::Count(1))
            };
            let members = vec![Member::named("one")];
            let topology = Topology::found(ClusterId([1; 16]), [2; 16], 8, bucket, members, true);
            let rounds = rounds(&topology.unwrap(), BucketId(0), &calls[..].into());
            assert_eq!(rounds[0].indexes, order);
            assert_eq!(rounds[0].transactions.len(), transactions);
        }
    }
}
