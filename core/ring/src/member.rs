//! The record of one member in the topology.

use super::location::Location;
use ringkeep_base::{Capabilities, Epoch, Error, NodeNumber, Result};

/// Maximum length of a node id in bytes.
pub const NODE_ID_BYTES_MAX: usize = 26;

/// Maximum capacity of a member.
pub const CAPACITY_MAX: f64 = 1_000.0;

/// A member of the cluster.
#[derive(Clone, PartialEq, Debug)]
pub struct Member {
    /// Node number, from 1. Numbers are never reused.
    pub number: NodeNumber,
    /// Stable id that the node generated with its data directory: 1 to 26 letters and digits.
    pub id: String,
    /// Location of the node.
    pub location: Location,
    /// Relative share of partitions, above 0 and at most 1,000.
    pub capacity: f64,
    /// Whether the node stores its state on disk. Memory nodes vote only if there are no durable ones.
    pub durable: bool,
    /// The versions and features that the node supports.
    pub capabilities: Capabilities,
    /// Whether the others may remove the node when it stays away.
    pub ephemeral: bool,
    /// Whether it is a learner: an ephemeral member that copies partitions, but neither owns nor votes yet.
    pub is_learner: bool,
    /// The hash of the boot id with which an ephemeral member has joined. 0 if unknown.
    pub machine: u64,
    /// The last epoch in which it became an owner without the data, in a move or a load. Default: never.
    pub skipped: Epoch,
}

impl Member {
    /// Creates a durable member with capacity 1 that supports all versions. Number and location are not set.
    #[must_use]
    pub fn named(id: impl Into<String>) -> Self {
        Self {
            number: NodeNumber(0),
            id: id.into(),
            location: Location::default(),
            capacity: 1.0,
            durable: true,
            capabilities: Capabilities::ALL,
            ephemeral: false,
            is_learner: false,
            machine: 0,
            skipped: Epoch::default(),
        }
    }

    /// Checks all values except the number.
    ///
    /// # Errors
    /// `InvalidArgument` for the first invalid value.
    pub fn validate(&self) -> Result<()> {
        let plain = self
            .id
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_');
        if self.id.is_empty() || self.id.len() > NODE_ID_BYTES_MAX || !plain {
            return Err(Error::invalid(format!(
                "node id of {} bytes is not 1 to {NODE_ID_BYTES_MAX} letters and digits",
                self.id.len()
            )));
        }
        if !(self.capacity > 0.0 && self.capacity <= CAPACITY_MAX) {
            return Err(Error::invalid(format!(
                "capacity={} is not above 0 and at most {CAPACITY_MAX}: give the node's size relative \
                    to the others, such as 1 or 2",
                self.capacity
            )));
        }
        Ok(())
    }
}
