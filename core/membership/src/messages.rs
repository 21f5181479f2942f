//! Converts gossip to and from control messages. Callers check the lengths of received lists first.

use super::state::{Digest, GossipState, SUSPECTS_MAX};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{NodeNumber, PartitionId, Time};
use ringkeep_wire::control::{self, proto};

/// Maximum length of a received list: the size of a large cluster.
const ENTRIES_MAX: usize = SUSPECTS_MAX;

/// Checks the lengths of a message's lists, including those in its states.
///
/// # Errors
/// `InvalidArgument` if a list is too long.
pub fn check_lists<'a>(
    lengths: &[usize],
    states: impl IntoIterator<Item = &'a proto::State>,
) -> Result<()> {
    let suspects = states.into_iter().map(|state| state.suspects.len());
    match lengths
        .iter()
        .copied()
        .chain(suspects)
        .find(|length| *length > ENTRIES_MAX)
    {
        Some(length) => Err(Error::invalid(format!(
            "gossip with a list of {length} entries, more than {ENTRIES_MAX}"
        ))),
        None => Ok(()),
    }
}

impl From<GossipState> for proto::State {
    fn from(state: GossipState) -> Self {
        Self {
            number: state.number.0,
            address: state.address,
            start: state.start,
            heartbeat: state.heartbeat,
            version: state.version,
            epoch: Some(state.epoch.into()),
            load: state.load,
            redis: state.redis,
            release: state.release,
            recovering: state
                .recovering
                .into_iter()
                .map(|partition| partition.0.into())
                .collect(),
            problems: state.problems,
            suspects: state.suspects.into_iter().map(|node| node.0).collect(),
            now: state.now.0,
            system_ms: state.system_ms,
        }
    }
}

impl From<proto::State> for GossipState {
    fn from(state: proto::State) -> Self {
        Self {
            number: NodeNumber(state.number),
            address: state.address,
            start: state.start,
            heartbeat: state.heartbeat,
            version: state.version,
            epoch: control::epoch(state.epoch),
            load: state.load,
            redis: state.redis,
            release: state.release,
            recovering: state.recovering.into_iter().filter_map(partition).collect(),
            problems: state.problems,
            suspects: state.suspects.into_iter().map(NodeNumber).collect(),
            now: Time(state.now),
            system_ms: state.system_ms,
        }
    }
}

/// Returns `None` for a number that no ring has.
fn partition(number: u32) -> Option<PartitionId> {
    u16::try_from(number).ok().map(PartitionId)
}

impl From<Digest> for proto::Digest {
    fn from(digest: Digest) -> Self {
        let Digest {
            number,
            start,
            heartbeat,
            version,
        } = digest;
        Self {
            number: number.0,
            start,
            heartbeat,
            version,
        }
    }
}

impl From<proto::Digest> for Digest {
    fn from(digest: proto::Digest) -> Self {
        let proto::Digest {
            number,
            start,
            heartbeat,
            version,
        } = digest;
        Self {
            number: NodeNumber(number),
            start,
            heartbeat,
            version,
        }
    }
}
