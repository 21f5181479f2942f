//! Status reports for administration: the health of the cluster and its members.

use ringkeep_base::histogram::Distribution;
pub use ringkeep_wire::control::{MemberInfo, Status};

/// Status that one member reports about itself.
#[derive(Clone, PartialEq, Debug)]
pub struct MemberStatus {
    /// The cluster as this member sees it. `hints_pending` counts the hints that this member stores.
    pub cluster: Status,
    /// Latency distribution of the operations since the member's start.
    pub done: Distribution,
    /// Number of failed operations.
    pub failed: u64,
    /// Repairs, catch-ups and hints that the member has not finished.
    pub unsettled: u32,
}
