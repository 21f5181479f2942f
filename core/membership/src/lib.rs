//! Cluster membership: agreement on the topology (Paxos), gossip and failure detection.
//! Everything here is pure and does no I/O. The `node` crate drives it.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

pub mod chain;
pub mod clocks;
pub mod consensus;
pub mod detector;
mod fanout;
pub mod gossip;
pub mod members;
mod news;
pub mod state;
pub mod verdict;
mod watch;

pub use chain::{Chain, Decree, Founders};
pub use clocks::Clocks;
pub use detector::{Evidence, Timing};
pub use members::{MemberState, MemberStateChange, Members, Refused};
pub use state::{Digest, GossipState, LifeReport};
