//! The reasons for which a replica stores no version, and whether its caller should try again.

use ringkeep_base::error::{Error, ErrorKind};
use ringkeep_base::ids::Time;

/// Why nothing was minted or merged.
#[derive(Debug)]
pub enum Refusal {
    /// The clock's lease must be extended to this time first.
    Lease(Time),
    /// The record to merge is stale: by this node's clock it was read too long ago.
    Stale {
        /// When the record was read.
        captured: Time,
        /// The node's clock.
        now: Time,
    },
    /// Any other error.
    Error(Error),
}

impl Refusal {
    /// The time to which the lease must be extended before a retry.
    ///
    /// # Errors
    /// The refusal itself, if a retry would not help.
    pub fn lease(self) -> Result<Time, Error> {
        match self {
            Self::Lease(needed) => Ok(needed),
            Self::Stale { captured, now } => {
                let age_ms = now.unix_ms().saturating_sub(captured.unix_ms());
                Err(Error::new(
                    ErrorKind::Timeout,
                    format!("the record was captured {age_ms} ms ago"),
                ))
            }
            Self::Error(error) => Err(error),
        }
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self::Error(error)
    }
}
