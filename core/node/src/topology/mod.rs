//! The topology of the cluster, and this node's part in it:
//!
//! - `NodeTopology` has the newest topology that this node knows, and fetches newer ones.
//! - `Routing` also uses a topology that a broken disk has refused, to send requests to other members.
//! - `Agreement` changes the topology, by votes that `Paxos` holds.
//! - `Handshakes` checks that peers are who they claim to be.
//! - `Gossip` exchanges states with other members, which spreads news and detects failures.
//! - `Joining` makes this node a member, and `Moves` drives the moves of partitions.
//! - `UpgradeTimer` raises the version in use, some days after an upgrade.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

mod agreement;
mod current;
mod faulty_disks;
mod founding;
mod gossip;
mod handshakes;
mod joining;
mod moved_shards;
mod moves;
mod paxos;
mod reservation;
mod routing;
mod seeds;
mod standing;
mod upgrade;
mod verification;

pub(crate) use agreement::Agreement;
pub(crate) use current::{Activate, NodeTopology};
pub(crate) use faulty_disks::{is_faulty, unwritable_leaver};
pub(crate) use founding::{FirstMembers, first_topology, founders, is_ephemeral, member};
pub(crate) use gossip::Gossip;
pub(crate) use handshakes::Handshakes;
pub(crate) use joining::{Joining, LOOKUP_TIMEOUT};
pub(crate) use moves::Moves;
pub(crate) use paxos::{AcceptorState, Paxos};
pub(crate) use routing::Routing;
pub(crate) use seeds::{own_address, replicas_name};

pub(crate) use standing::REMOVED_REMEDY;
pub(crate) use upgrade::{UpgradeTimer, upgrade_note};
