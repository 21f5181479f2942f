//! The version of a value in a strong bucket, and conditions on it.

use std::fmt;

use ringkeep_base::ids::Time;
use ringkeep_commands::Expected;

/// The version of a value in a strong bucket. Each write of a key gets a greater one, even after a
/// delete.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Version(u64);

impl Version {
    /// Creates a version from its number.
    #[must_use]
    pub const fn from_number(number: u64) -> Self {
        Self(number)
    }

    /// Returns the number, which is below 2^63.
    #[must_use]
    pub fn number(self) -> u64 {
        self.0
    }

    pub(super) fn time(self) -> Time {
        Time(self.0)
    }
}

impl From<Time> for Version {
    fn from(time: Time) -> Self {
        Self(time.0)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The state that a key must have for a write to take effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Condition {
    /// The key has no value.
    Absent,
    /// The key has a value.
    Present,
    /// The key's value has this version, so nobody has changed it since.
    Version(Version),
}

impl Condition {
    pub(super) fn expected(self) -> Expected {
        match self {
            Self::Absent => Expected::Absent,
            Self::Present => Expected::Present,
            Self::Version(version) => Expected::Version(version.time()),
        }
    }
}
