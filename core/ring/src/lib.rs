//! The hash ring: maps keys to partitions and partitions to nodes, and holds the topology record. All
//! functions are pure: no clock, randomness or I/O.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

mod admin;
pub mod bucket;
pub mod buckets;
pub mod era;
pub mod hash;
mod inheritance;
mod learners;
mod level;
pub mod location;
pub mod member;
pub mod members;
mod membership;
pub mod moves;
mod next_epoch;
mod outage;
mod owners;
pub mod placement;
mod planner;
pub mod preference;
mod recovery;
mod replicas;
pub mod shard;
pub mod topology;
mod transition;
pub mod turnover;
#[cfg(test)]
mod vectors;
pub mod versions;
pub mod voters;
mod waiver;

pub use admin::{AdminOperation, BackupOptions, RestoreId, RestoreOptions, RestoreStep};
pub use bucket::{BUCKET_DEFAULT, BucketChanges, BucketSettings, Kind, Resolver};
pub use hash::{partition, token};
pub use inheritance::{ArchiveEdition, HeadRevision, Inheritance};
pub use learners::Learners;
pub use level::COPIES_MIN;
pub use level::{
    Consistency, Level, RequestedLevel, copies_needed, level_of, majority, need_of, scaled,
};
pub use location::Location;
pub use member::Member;
pub use membership::Membership;
pub use moves::{Departure, MoveStep, Stage};
pub use next_epoch::NextEpoch;
pub use outage::{Cover, Loss, Outage};
pub use owners::{HolderSet, Quorums, ReplicaSet};
pub use placement::Placement;
pub use planner::{DEAD_AFTER, MovePlanner};
pub use recovery::{Loads, Recovery};
pub use replicas::{REPLICA_DATA_CENTRES_MAX, Replicas};
pub use topology::Topology;
pub use transition::Transition;
pub use waiver::Waivers;
