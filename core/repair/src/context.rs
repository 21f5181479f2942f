//! Handles that all repair tasks share.

use std::sync::Arc;

use ringkeep_base::Env;
use ringkeep_base::events::Events;
use ringkeep_base::throttle::Throttle;
use ringkeep_peers::{Peers, TopologySource};
use ringkeep_replica::{Hints, Lease, Replica};

/// The parts of a node that repair works with. Clones share the same parts.
#[derive(Clone, Debug)]
pub struct RepairContext {
    /// Time, randomness and tasks.
    pub env: Env,
    /// This node's copies of partitions.
    pub replica: Arc<Replica>,
    /// The other members.
    pub peers: Arc<Peers>,
    /// The current topology.
    pub source: Arc<dyn TopologySource>,
    /// Hints that this node holds for other owners.
    pub hints: Arc<Hints>,
    /// The lease of this node's clock.
    pub lease: Arc<Lease>,
    /// Publishes events of this node.
    pub events: Arc<Events>,
    /// Sets the pace of all repair.
    pub throttle: Arc<Throttle>,
}
