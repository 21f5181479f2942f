//! The replication factor of a bucket: one number, or one for each data centre.

use std::collections::BTreeMap;

use ringkeep_base::{Error, Result};
use serde::{Deserialize, Serialize};

/// Maximum number of replicas in one data centre, and in total for buckets with a single replica count.
pub(crate) const REPLICAS_MAX: u8 = 7;

/// Maximum number of data centres in a bucket's replica map.
pub const REPLICA_DATA_CENTRES_MAX: usize = 16;

/// Number and location of a bucket's replicas.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(
    untagged,
    expecting = "n is neither a number of owners nor a map from data centre to number"
)]
pub enum Replicas {
    /// A total number, spread over clouds, data centres and zones.
    Count(u8),
    /// A number per data centre.
    PerDc(BTreeMap<String, u8>),
}

impl Replicas {
    /// Returns the configured number of replicas. There are fewer if the cluster has too few nodes.
    #[must_use]
    pub fn total(&self) -> usize {
        match self {
            Self::Count(count) => usize::from(*count),
            Self::PerDc(counts) => counts.values().map(|count| usize::from(*count)).sum(),
        }
    }

    /// Checks counts and names.
    ///
    /// # Errors
    /// `InvalidArgument` for the first invalid value.
    pub fn validate(&self) -> Result<()> {
        let range = |count: u8| {
            if count == 0 || count > REPLICAS_MAX {
                return Err(Error::invalid(format!(
                    "n={count} is not between 1 and {REPLICAS_MAX}: set n=3 unless you need another count"
                )));
            }
            Ok(())
        };
        match self {
            Self::Count(count) => range(*count),
            Self::PerDc(counts) => {
                if counts.is_empty() || counts.len() > REPLICA_DATA_CENTRES_MAX {
                    return Err(Error::invalid(format!(
                        "n names {} data centres, not 1 to {REPLICA_DATA_CENTRES_MAX}: give a count for \
                            each, or one number",
                        counts.len()
                    )));
                }
                for (name, count) in counts {
                    validate_data_centre(name)?;
                    range(*count)?;
                }
                Ok(())
            }
        }
    }
}

/// Checks the name of a data centre, which is one part of a location.
pub(crate) fn validate_data_centre(name: &str) -> Result<()> {
    if name.is_empty()
        || name.len() > 256
        || name.contains('/')
        || name.chars().any(char::is_control)
    {
        return Err(Error::invalid(format!(
            "data centre {name:?} is not a valid part of a location: use the first part of a member's \
            location"
        )));
    }
    Ok(())
}
