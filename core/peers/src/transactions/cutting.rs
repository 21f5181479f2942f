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
    /// Adds commands that belong together, and returns whether they fit. The first ones always do.
    pub(super) fn try_add(&mut self, calls: &[Call]) -> bool {
        let is_first = self.calls == 0;
        let call_count = self.calls + calls.len().max(1);
        let bytes = self.bytes + calls.iter().map(Call::byte_len).sum::<usize>();
        let fits = is_first || call_count <= BATCH_CALLS_MAX && bytes <= BATCH_BYTES_MAX;
        if fits {
            self.calls = call_count;
            self.bytes = bytes;
        }
        fits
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

/// Groups transactions by the node to ask first.
pub(super) fn batches(
    transactions: &[Transaction],
    node_of: impl Fn(PartitionId) -> Option<NodeNumber>,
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
pub fn rounds(topology: &Topology, bucket: BucketId, calls: &[Call]) -> Vec<Round> {
    let mut placed_calls = Vec::with_capacity(calls.len());
    for (index, call) in calls.iter().enumerate() {
        let partition = topology.partition_of(bucket, call.key());
        placed_calls.push(PlacedCall {
            partition,
            index,
            call,
        });
    }
    // One number sorts faster than a pair.
    placed_calls
        .sort_unstable_by_key(|placed| u64::from(placed.partition.0) << 48 | placed.index as u64);

    let settings = topology.buckets.get(&bucket);
    let is_colocated = settings.is_some_and(|bucket| bucket.colocated);
    let mut rounds = Vec::<Round>::new();
    for shard_calls in placed_calls.chunk_by(|placed, next| placed.partition == next.partition) {
        let mut remaining = shard_calls;
        let mut round = 0;
        while !remaining.is_empty() {
            let (group, later) = remaining.split_at(group_len(remaining));
            if round == rounds.len() {
                rounds.push(Round::default());
            }
            if is_colocated {
                // All its commands keep their order, as in Redis.
                rounds[round].push(group);
            } else {
                rounds[round].add(group);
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
    fn add(&mut self, group: &[PlacedCall<'_>]) {
        let writes = || group.iter().filter(|placed| placed.call.writes());
        let reads = || group.iter().filter(|placed| !placed.call.writes());
        let is_mixed = group.len() > 1 && writes().next().is_some() && reads().next().is_some();
        let are_apart = is_mixed && {
            let written: BTreeSet<_> = writes().map(|placed| placed.call.key()).collect();
            !reads().any(|placed| written.contains(placed.call.key()))
        };
        if are_apart {
            self.push(&reads().copied().collect::<Vec<_>>());
            self.push(&writes().copied().collect::<Vec<_>>());
        } else {
            self.push(group);
        }
    }

    fn push(&mut self, group: &[PlacedCall<'_>]) {
        let partition = group[0].partition;
        let calls: Calls = group.iter().map(|placed| placed.call.clone()).collect();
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
            let rounds = rounds(&topology.unwrap(), BucketId(0), &calls);
            assert_eq!(rounds[0].indexes, order);
            assert_eq!(rounds[0].transactions.len(), transactions);
        }
    }
}
