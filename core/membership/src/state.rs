//! The state that a member gossips about itself, and its digest.

use std::collections::BTreeSet;

use ringkeep_base::ids::{Epoch, NodeNumber, PartitionId, Time};

/// Maximum number of suspects in one state: the size of a large cluster.
const SUSPECTS_MAX: usize = 4_096;
/// Maximum length of an address in bytes: a host name of 253 and a port.
pub const ADDRESS_BYTES_MAX: usize = 260;

/// Maximum number of problems, and maximum length of each in bytes.
const PROBLEMS_MAX: usize = 32;
const PROBLEM_BYTES_MAX: usize = 512;

/// Maximum length of a release name in bytes.
const RELEASE_BYTES_MAX: usize = 64;
/// Maximum length of a `LifeReport` in bytes. It has two paths.
const LIFE_BYTES_MAX: usize = 16 << 10;

/// The state of a member. Heartbeat, epoch, load and clocks change often, so only messages of the member itself are
/// up to date. Any other change raises `version` and spreads to all members.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct GossipState {
    /// The member's number.
    pub number: NodeNumber,
    /// The address on which it listens.
    pub address: String,
    /// How often it has been started.
    pub start: u64,
    /// Gossip rounds since that start.
    pub heartbeat: u64,
    /// Changes of this state since that start, except those of heartbeat, epoch, load and clocks.
    pub version: u64,
    /// The newest topology epoch that it has confirmed.
    pub epoch: Epoch,
    /// Operations in progress, as the exponent of the next power of two.
    pub load: u32,
    /// Address of its Redis gateway. Empty if it has none.
    pub redis: String,
    /// Its release of Ringkeep. Empty if it does not report one.
    pub release: String,
    /// Partitions whose copy may have lost writes. Reads do not count these copies yet.
    pub recovering: BTreeSet<PartitionId>,
    /// Its problems. Each one says what to do.
    pub problems: Vec<String>,
    /// The phase of its life.
    pub life: LifeReport,
    /// The neighbours that it suspects, or all suspects if it may be cut off.
    pub suspects: BTreeSet<NodeNumber>,
    /// Its hybrid logical clock at sending time. Valid only when received directly from the member.
    pub now: Time,
    /// Its system clock in Unix milliseconds, even if the member itself distrusts it.
    pub system_ms: u64,
}

/// The phase of a member, for the status of the others.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct LifeReport {
    /// The name of the phase.
    pub phase: String,
    /// Its present wait, and the end of that. Empty if there is none.
    pub waits_for: String,
    /// Names the writes that it has set aside on its disk. Empty if there are none.
    pub set_aside: String,
}

impl GossipState {
    /// The digest of this state.
    #[must_use]
    pub fn digest(&self) -> Digest {
        let Self {
            number,
            start,
            heartbeat,
            version,
            ..
        } = *self;
        Digest {
            number,
            start,
            heartbeat,
            version,
        }
    }

    /// Whether every field is within its limit.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.number != NodeNumber(0)
            && self.address.len().max(self.redis.len()) <= ADDRESS_BYTES_MAX
            && self.release.len() <= RELEASE_BYTES_MAX
            && self.suspects.len() <= SUSPECTS_MAX
            && self.problems.len() <= PROBLEMS_MAX
            && self
                .problems
                .iter()
                .all(|problem| problem.len() <= PROBLEM_BYTES_MAX)
            && self.life.phase.len() + self.life.waits_for.len() + self.life.set_aside.len() <= LIFE_BYTES_MAX
&& self.now < Time::LIMIT
            // So that additions to these cannot overflow.
            && self.heartbeat < u64::MAX / 2
            && self.version < u64::MAX / 2
    }
}

/// Summarizes how recent a node's information about a member is.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Digest {
    /// The member's number.
    pub number: NodeNumber,
    /// Its start number. 0 if the sender has no state of the member.
    pub start: u64,
    /// Its heartbeat in that start.
    pub heartbeat: u64,
    /// The version of its state.
    pub version: u64,
}
