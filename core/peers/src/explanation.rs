//! The request to explain a key, and the findings from which a node makes its `Explanation`.

use bytes::Bytes;

use ringkeep_base::env::Deadline;
use ringkeep_base::ids::{BucketId, NodeNumber};
use ringkeep_wire::control::KeyState;

/// A request to explain one key.
#[derive(Clone, Debug)]
pub struct ExplainRequest {
    /// The bucket.
    pub bucket: BucketId,
    /// The key.
    pub key: Bytes,
    /// Deadline of the whole operation.
    pub deadline: Deadline,
}

/// A replica and its reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaReply {
    /// The node.
    pub node: NodeNumber,
    /// True for an owner, false for a fallback.
    pub owner: bool,
    /// The replica's data, or why it is unknown.
    pub held: Result<KeyState, String>,
}

/// The result of a read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReadOutcome {
    /// One value.
    Value,
    /// No value: missing, deleted or expired.
    Absent,
    /// Several live siblings, which the client must merge.
    Siblings(usize),
    /// Too few owners can reply, and why.
    Unavailable(String),
}

/// Returns the name of a replica's role.
#[must_use]
pub fn role(owner: bool) -> String {
    if owner { "owner" } else { "fallback" }.to_owned()
}
