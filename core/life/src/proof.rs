//! The conditions under which a member may erase its directory. Without one of them, it may be the only copy.

/// Why a directory holds nothing that exists only there.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Proof {
    /// It has never had a cluster that accepts writes.
    NeverServed,
    /// The other members have taken over its partitions.
    TakenOver,
    /// The archive has its writes.
    Archived,
    /// The writes that the cluster may lack are set aside.
    SetAside,
}

/// The writes in a directory that its cluster may lack. Each field is the time of the first one, in Unix milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Unsaved {
    /// `None` if the cluster has all writes to strong buckets.
    pub strong_since_ms: Option<u64>,
    /// The same for eventual buckets.
    pub eventual_since_ms: Option<u64>,
}

impl Unsaved {
    /// All writes.
    pub const ALL: Self = Self {
        strong_since_ms: Some(0),
        eventual_since_ms: Some(0),
    };
}
