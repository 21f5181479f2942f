//! Measures how long the operations of applications and clients take, and logs slow ones.

use std::sync::Arc;
use std::time::Duration;

use crate::topology::NodeTopology;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::Result;
use ringkeep_base::histogram::{Distribution, Histogram};
use ringkeep_base::ids::{BucketId, TraceId};
use ringkeep_base::throttle::Throttle;
use ringkeep_causality::Payload;
use ringkeep_peers::{TopologySource, WriteRequest};

/// A kind of operation of applications and clients.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Operation {
    /// Reads a key.
    Read,
    /// Writes a value.
    Put,
    /// Deletes a key.
    Delete,
    /// Reads one page of a scan.
    Scan,
}

impl Operation {
    /// All kinds.
    pub const ALL: [Self; 4] = [Self::Read, Self::Put, Self::Delete, Self::Scan];

    /// The name in logs and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Put => "put",
            Self::Delete => "delete",
            Self::Scan => "scan",
        }
    }

    pub(crate) fn of(request: &WriteRequest) -> Self {
        match request.change {
            Payload::Value(_) => Self::Put,
            Payload::Tombstone => Self::Delete,
        }
    }
}

/// Latencies of one kind of operation since the node started.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct OperationLatency {
    /// Successful operations.
    pub done: Distribution,
    /// Failed operations.
    pub failed: Distribution,
}

/// A request of a client or another node.
pub(crate) struct Served {
    pub(crate) operation: Operation,
    pub(crate) bucket: BucketId,
    pub(crate) trace: TraceId,
    /// Forwarded requests are measured by the member that forwards them.
    pub(crate) from_member: bool,
}

#[derive(Debug, Default)]
struct Histograms {
    done: Histogram,
    failed: Histogram,
}

/// The latencies of all operations since this node started.
#[derive(Debug)]
pub(crate) struct Latencies {
    topology: Arc<NodeTopology>,
    /// Operations that take this long are logged. Zero: none.
    slow: Duration,
    pub(super) throttle: Arc<Throttle>,
    /// In the order of `Operation::ALL`.
    histograms: [Histograms; 4],
}

/// Whether the port runs a request again in a larger room. Only that run is measured.
pub(crate) fn lacks_room<T>(result: &Result<T>) -> bool {
    matches!(result, Err(error) if error.exceeds_reply())
}

impl Latencies {
    pub(crate) fn new(
        topology: Arc<NodeTopology>,
        slow: Duration,
        throttle: &Arc<Throttle>,
    ) -> Self {
        Self {
            topology,
            slow,
            throttle: Arc::clone(throttle),
            histograms: Default::default(),
        }
    }

    /// Records a request, as `record` does. Logs it if it was slow. The caller logs the same trace id.
    pub(crate) fn served<T>(
        &self,
        served: &Served,
        deadline: Deadline,
        result: Result<T>,
    ) -> Result<T> {
        let operation = served.operation;
        let took = deadline.age();
        let trace = served.trace;
        if !self.slow.is_zero() && took >= self.slow {
            let topology = self.topology.current();
            let bucket = topology
                .as_ref()
                .and_then(|topology| topology.buckets.get(&served.bucket));
            let bucket = bucket.map_or("", |bucket| bucket.name.as_str());
            let operation = operation.name();
            let ms = took.as_millis();
            tracing::warn!(
                target: "ringkeep::slow", %trace, operation, bucket, ms,
                "slow operation, coordinated by this node"
            );
        }
        if !served.from_member && !lacks_room(&result) {
            self.note(operation, took, result.is_ok());
        }
        result
    }

    /// Records how long an operation took, and returns its result. The time counts from the creation of the
    /// deadline, which saves a clock read. Operations that the caller gave up are not recorded.
    pub(crate) fn record<T>(
        &self,
        operation: Operation,
        deadline: Deadline,
        result: Result<T>,
    ) -> Result<T> {
        if !lacks_room(&result) {
            self.note(operation, deadline.age(), result.is_ok());
        }
        result
    }

    pub(crate) fn note(&self, operation: Operation, took: Duration, succeeded: bool) {
        self.throttle.note_request();
        if let Some(Histograms { done, failed }) = self.histograms.get(operation as usize) {
            if succeeded {
                done.note(took);
            } else {
                failed.note(took);
            }
        }
    }

    /// Lets the throttle adjust the pace of background work. Scans are left out, because they are always slow.
    pub(crate) fn adjust_throttle(&self) {
        let short = [Operation::Read, Operation::Put, Operation::Delete];
        self.throttle
            .adjust(Distribution::from_counts(&self.sum(&short)));
    }

    /// The latencies of each kind of operation.
    pub(super) fn by_operation(&self) -> Vec<(Operation, OperationLatency)> {
        let read = |Histograms { done, failed }: &Histograms| OperationLatency {
            done: done.read(),
            failed: failed.read(),
        };
        Operation::ALL
            .into_iter()
            .zip(self.histograms.iter().map(read))
            .collect()
    }

    /// The latency histogram of all successful operations, and the number of failed ones.
    pub(crate) fn all(&self) -> (Vec<u64>, u64) {
        let failed = self
            .histograms
            .iter()
            .map(|histograms| histograms.failed.read().count());
        (self.sum(&Operation::ALL), failed.sum())
    }

    /// The latency histogram of the successful operations of some kinds.
    fn sum(&self, operations: &[Operation]) -> Vec<u64> {
        let mut sums = Vec::new();
        for operation in operations {
            let Some(histograms) = self.histograms.get(*operation as usize) else {
                continue;
            };
            let done = histograms.done.read();
            sums.resize(done.counts().len(), 0);
            for (sum, count) in sums.iter_mut().zip(done.counts()) {
                *sum += count;
            }
        }
        sums
    }
}
