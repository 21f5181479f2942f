//! The things for which a node can wait, in the words of the status and the log.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

/// The most ids in a text.
const IDS_MAX: usize = 4;

/// A thing for which a node waits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Wait {
    /// The end of its probation.
    Probation(Duration),
    /// The end of a claim.
    Claim {
        /// The members that it names.
        missing: BTreeSet<String>,
        /// The time until they count as dead.
        left: Duration,
    },
    /// The end of a network split.
    Split,
    /// An operator, because a recovery would lose the writes of this much time.
    Lag(Duration),
    /// An operator, because the archive belongs to a cluster with other seeds.
    OtherSeeds,
    /// Its admission, or a recovery, by members that still run.
    Survivors,
    /// An answer of the archive.
    Archive,
    /// The end of a load from the archive.
    Load,
    /// The verdict on a claim that names it.
    Verdict,
}

impl Wait {
    /// The time until the wait ends by itself, if that is known.
    #[must_use]
    pub fn time_left(&self) -> Option<Duration> {
        match self {
            Self::Probation(left) | Self::Claim { left, .. } => Some(*left),
            _ => None,
        }
    }

    /// Whether the cluster cannot heal itself.
    #[must_use]
    pub fn needs_operator(&self) -> bool {
        matches!(self, Self::Lag(_) | Self::OtherSeeds)
    }
}

/// Continues the words "waits for".
impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Probation(_) => f.write_str("the end of its probation"),
            Self::Claim { missing, .. } => {
                let ids = Vec::from_iter(missing.iter().take(IDS_MAX).map(String::as_str));
                let more = if missing.len() > IDS_MAX { " and others" } else { "" };
                write!(
                    f,
                    "the missing members {}{more}. Unless they return, the cluster goes on from its archive",
                    ids.join(", ")
                )
            }
            Self::Split => f.write_str("the network to heal: the missing members still write the archive"),
            Self::Lag(lag) => write!(
                f,
                "the missing members, because the archive lacks their writes of {} s. Start them again, or run \
                 \"ringkeep cluster recover\" to go on without those writes",
                lag.as_secs()
            ),
            Self::OtherSeeds => f.write_str(
                "the archive, whose cluster has other seeds and has not closed. Give each cluster its own archive. If \
                 that cluster is gone for good, run \"ringkeep cluster recover\"",
            ),
            Self::Survivors => f.write_str("the running members of the archive's cluster to admit it"),
            Self::Archive => f.write_str("an answer of the archive"),
            Self::Load => f.write_str("the data that is loaded from the archive"),
            Self::Verdict => f.write_str("a new replica to take over, because members were missing when this one started"),
        }
    }
}
