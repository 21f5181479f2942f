//! Configuration of a simulated cluster: number of machines, regions and durability.

use ringkeep::Settings;
use ringkeep_base::settings::Durability;

/// Configuration shared by all machines.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Seed of all randomness.
    pub seed: u64,
    /// Number of machines.
    pub nodes: u32,
    /// Whether writes are acknowledged before or after the fsync.
    pub durability: Durability,
    /// Maximum age of a record in flight. Garbage collection of settled records waits this long.
    pub record_age_max_ms: u64,
    /// Number of regions. Each is a data centre; machines are assigned to them round-robin.
    pub regions: u32,
    /// Changes further settings of every node.
    pub tune: fn(&mut Settings),
}

impl Plan {
    /// Creates a plan for `nodes` machines in one region.
    #[must_use]
    pub fn new(seed: u64, nodes: u32, durability: Durability) -> Self {
        Self {
            seed,
            nodes,
            durability,
            record_age_max_ms: 30_000,
            regions: 1,
            tune: |_| {},
        }
    }
}

/// Returns the data-centre name of a region.
#[must_use]
pub fn data_centre(region: u32) -> String {
    format!("r{region}")
}

/// Number of partitions. Small, so that each has several keys.
pub const PARTITIONS: u32 = 16;
