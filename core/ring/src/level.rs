//! Consistency levels: how many replicas must answer a request.

use std::fmt;
use std::str::FromStr;

use ringkeep_base::{Error, Result};
use serde::{Deserialize, Serialize};

use super::replicas::Replicas;

/// The number of copies with which a majority survives a failure.
pub const COPIES_MIN: usize = 3;

/// Named consistency level: how many replicas must answer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Consistency {
    /// One replica, in any data centre.
    One,
    /// A majority of all replicas.
    Quorum,
    /// All replicas.
    All,
    /// One replica in the caller's data centre.
    LocalOne,
    /// A majority of the replicas in the caller's data centre.
    LocalQuorum,
    /// A majority of the replicas in each data centre.
    EachQuorum,
}

impl Consistency {
    /// All levels, in the order of their codes.
    pub const ALL: [Self; 6] = [
        Self::One,
        Self::Quorum,
        Self::All,
        Self::LocalOne,
        Self::LocalQuorum,
        Self::EachQuorum,
    ];

    /// Returns the level's name, which is the same in every language.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::One => "one",
            Self::Quorum => "quorum",
            Self::All => "all",
            Self::LocalOne => "local_one",
            Self::LocalQuorum => "local_quorum",
            Self::EachQuorum => "each_quorum",
        }
    }

    /// Returns the code used in messages, starting at 1.
    #[must_use]
    pub fn code(self) -> u8 {
        match self {
            Self::One => 1,
            Self::Quorum => 2,
            Self::All => 3,
            Self::LocalOne => 4,
            Self::LocalQuorum => 5,
            Self::EachQuorum => 6,
        }
    }

    /// Returns the level with this code.
    #[must_use]
    pub fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|level| level.code() == code)
    }
}

impl FromStr for Consistency {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self> {
        Self::ALL
            .into_iter()
            .find(|level| level.as_str() == name)
            .ok_or_else(|| {
                let names: Vec<_> = Self::ALL.into_iter().map(Self::as_str).collect();
                Error::invalid(format!(
                    "consistency {name:?} is none of {}: choose one of them",
                    names.join(", ")
                ))
            })
    }
}

impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Number of replicas that must answer: a fixed count, or a level that depends on the replica count.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(untagged, try_from = "CountOrName")]
pub enum Level {
    /// A fixed count, from 1 to the bucket's replica count.
    Count(u8),
    /// A named level.
    Consistency(Consistency),
}

/// A level in JSON. Its conversion to a `Level` names a wrong name, which `untagged` alone would not.
#[derive(Deserialize)]
#[serde(
    untagged,
    expecting = "r and w are a number of owners or the name of a level"
)]
enum CountOrName {
    Count(u8),
    Name(String),
}

impl TryFrom<CountOrName> for Level {
    type Error = Error;

    fn try_from(level: CountOrName) -> Result<Self> {
        match level {
            CountOrName::Count(count) => Ok(Self::Count(count)),
            CountOrName::Name(name) => name.parse().map(Self::Consistency),
        }
    }
}

impl Level {
    /// Whether the level counts replicas per data centre.
    #[must_use]
    pub fn is_local(self) -> bool {
        use Consistency::{EachQuorum, LocalOne, LocalQuorum};
        matches!(self, Self::Consistency(LocalOne | LocalQuorum | EachQuorum))
    }

    /// Checks that fallbacks can satisfy the level.
    ///
    /// # Errors
    /// `InvalidArgument` for `all`: it needs every owner, so no fallback can stand in for one.
    pub fn check_sloppy(self) -> Result<()> {
        if self == Self::Consistency(Consistency::All) {
            return Err(Error::invalid(
                "sloppy does not work with consistency=all, which needs every owner: set a number, or \
                sloppy=false",
            ));
        }
        Ok(())
    }

    /// Converts the level for partitions that still follow another replica count because they have not moved
    /// yet. Read and write quorums that overlap still do afterwards, and a majority stays a majority.
    #[must_use]
    pub fn scaled(self, n: &Replicas, there: &Replicas) -> Self {
        match self {
            Self::Count(count) => {
                Self::Count(u8::try_from(scaled(count.into(), n, there)).unwrap_or(u8::MAX))
            }
            named @ Self::Consistency(_) => named,
        }
    }

    /// Checks that the bucket can satisfy the level.
    ///
    /// # Errors
    /// `InvalidArgument` for 0 or more than the bucket's owners. `what` names the option, `"r"` or `"w"`.
    pub fn validate(self, what: &str, n: &Replicas) -> Result<()> {
        match self {
            Self::Count(0) => Err(Error::invalid(format!(
                "{what}=0 is too low; the minimum is 1. Raise it, or leave it out"
            ))),
            Self::Count(count) if usize::from(count) > n.total() => Err(Error::invalid(format!(
                "{what}={count} exceeds the bucket's {} owners: lower it, or raise n",
                n.total()
            ))),
            Self::Count(_) | Self::Consistency(_) => Ok(()),
        }
    }
}

/// Converts a number of owners from one replica count to another; see `Level::scaled`.
#[must_use]
pub fn scaled(count: usize, n: &Replicas, there: &Replicas) -> usize {
    let from = n.total();
    let to = there.total();
    // Reads and writes each take half of the added replicas, rounded up, so their quorums still overlap.
    count.min(to) + to.saturating_sub(from).div_ceil(2)
}

/// Returns the smallest majority.
#[must_use]
pub fn majority(of: usize) -> usize {
    of / 2 + 1
}

/// Returns the smallest number of owners that includes one of every majority.
#[must_use]
pub fn copies_needed(owners: usize) -> usize {
    owners + 1 - majority(owners)
}

/// The consistency level of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RequestedLevel {
    /// The default of the bucket.
    Default,
    /// A fixed number of replicas.
    Count(u8),
    /// A named consistency level, by its code.
    Level(u8),
}

/// Encodes a level for a request.
#[must_use]
pub fn need_of(level: Level) -> RequestedLevel {
    match level {
        Level::Count(count) => RequestedLevel::Count(count),
        Level::Consistency(named) => RequestedLevel::Level(named.code()),
    }
}

/// Decodes the level of a request. `bucket` is the default if the request names none.
///
/// # Errors
/// `InvalidArgument` for an unknown level code.
pub fn level_of(need: RequestedLevel, bucket: Level) -> Result<Level> {
    match need {
        RequestedLevel::Default => Ok(bucket),
        RequestedLevel::Count(count) => Ok(Level::Count(count)),
        RequestedLevel::Level(code) => Consistency::from_code(code)
            .map(Level::Consistency)
            .ok_or_else(|| Error::invalid(format!("unknown consistency code {code}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicas::REPLICAS_MAX;

    #[test]
    fn levels_survive_conversion_to_names_and_codes() {
        for level in Consistency::ALL {
            assert_eq!(level.as_str().parse::<Consistency>().unwrap(), level);
            assert_eq!(Consistency::from_code(level.code()), Some(level));
        }
        assert!("most".parse::<Consistency>().is_err());
        assert_eq!(Consistency::from_code(0), None);
    }

    #[test]
    fn levels_that_overlap_do_so_among_the_owners_of_another_count() {
        let scaled = |count: u8, n: u8, there: u8| match Level::Count(count)
            .scaled(&Replicas::Count(n), &Replicas::Count(there))
        {
            Level::Count(count) => usize::from(count),
            Level::Consistency(_) => panic!("a count must be parsed as a count"),
        };
        for (n, there) in
            (1..=REPLICAS_MAX).flat_map(|n| (1..=REPLICAS_MAX).map(move |there| (n, there)))
        {
            for r in 1..=n {
                assert!(
                    (1..=usize::from(there)).contains(&scaled(r, n, there)),
                    "{r} of {n} among {there}"
                );
                assert!(n != there || scaled(r, n, there) == usize::from(r));
                let is_majority = usize::from(r) >= majority(n.into());
                assert!(!is_majority || scaled(r, n, there) >= majority(there.into()));
                for w in n + 1 - r..=n {
                    assert!(
                        scaled(r, n, there) + scaled(w, n, there) > there.into(),
                        "{r}+{w} of {n} among {there}"
                    );
                }
            }
        }
    }
}
