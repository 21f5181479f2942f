//! Ids and times, each with its own type, so that they cannot be confused.
//! Algorithms rely on their order. Their widths are those of the disk and wire formats.

use std::fmt;
use std::time::Duration;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number!(
    /// A member's number. The topology assigns it and never reuses it.
    NodeNumber(u32)
);
number!(
    /// One of the Q equal partitions of the hash ring, counted from token 0.
    PartitionId(u16)
);
number!(
    /// A bucket's number. The topology assigns it and never reuses it. The default bucket is 0.
    BucketId(u32)
);
number!(
    /// The number of a copy: one node's replica of a partition. A new copy takes it from the node's clock.
    CopyNumber(u64)
);
number!(
    /// A hybrid logical time below 2^63: Unix milliseconds in the upper 48 bits, their fraction in the lower 16.
    Time(u64)
);

impl Time {
    /// The first invalid time: 2^63.
    pub const LIMIT: Self = Self(1 << 63);
    /// The last valid time.
    pub const MAX: Self = Self(Self::LIMIT.0 - 1);

    /// Converts the time since an origin, such as the Unix epoch. The resolution is 15 ns.
    #[must_use]
    pub fn from_duration(since: Duration) -> Self {
        let whole = Self::from_unix_ms(u64::try_from(since.as_millis()).unwrap_or(u64::MAX));
        // The lower 16 bits are the fraction of the millisecond.
        Self(whole.0 | ((u64::from(since.subsec_nanos() % 1_000_000) << 16) / 1_000_000))
    }

    /// Converts Unix milliseconds.
    #[must_use]
    pub fn from_unix_ms(unix_ms: u64) -> Self {
        // At most 47 bits, so that the time stays below `LIMIT`.
        Self(unix_ms.min((1 << 47) - 1) << 16)
    }

    /// The Unix milliseconds of this time.
    #[must_use]
    pub fn unix_ms(self) -> u64 {
        self.0 >> 16
    }

    /// The next greater time.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// The issuer of a write: a node, and the copy of the partition that it wrote to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Actor {
    /// The member that coordinated the write.
    pub node: NodeNumber,
    /// The copy that it wrote to.
    pub copy: CopyNumber,
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}.{:x}", self.node, self.copy.0)
    }
}

/// The id of one write. Never issued twice.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Dot {
    /// When the write was issued. The first field, as the derived order decides last-write-wins.
    pub time: Time,
    /// The node and copy that issued it.
    pub actor: Actor,
}

/// The number of a topology. A later era wins over any epoch of an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Epoch {
    /// Raised by an operator who recovers a cluster that lost the majority of its voters.
    pub era: u32,
    /// Raised by one with each agreed change.
    pub number: u64,
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.era == 0 {
            write!(f, "{}", self.number)
        } else {
            write!(f, "{}.{}", self.era, self.number)
        }
    }
}

/// The trace id of a caller's request. All requests that result from it carry the same id, which connects the
/// logs of several nodes. 0 means none: a node's own work.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct TraceId(pub u64);

impl fmt::Display for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The random id of a cluster, drawn at its founding.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct ClusterId(pub [u8; 16]);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}
