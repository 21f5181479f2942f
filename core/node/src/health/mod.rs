//! The health of this node. `NodeClock` compares its clock with its peers',
//! `Latencies` measures operations, and `ProblemMonitor` finds problems such as a full disk. `Health`
//! and `metrics` combine these with the state of the other parts into reports.

mod available;
mod causes;
mod clock;
mod deployment;
mod latency;
mod metrics;
mod problems;
mod status;

pub(crate) use clock::NodeClock;
pub(crate) use latency::{Latencies, Served, lacks_room};
pub use latency::{Operation, OperationLatency};
pub use metrics::PeerLoad;
pub(crate) use metrics::metrics_now;
pub(crate) use problems::{
    ProblemKind, ProblemMonitor, has_unconfirmed_writes, is_disk_fault, is_disk_unwritable,
    shared_problems,
};
pub(crate) use status::Health;
