//! Deterministic simulation: real nodes on one thread with simulated time, an in-memory network with delays,
//! loss and cuts, and disks that lose unsynced writes. One seed always produces the same log.
//!
//! `workload` and `faults` draw what happens, `cluster` runs the machines, `harm` applies the faults,
//! `history` records all requests and answers, `checkers` judge them, and `run` combines everything.

pub mod application;
pub mod checkers;
pub mod client;
pub mod clock;
pub mod cluster;
pub mod damage;
pub mod deployment;
mod disks;
pub mod faults;
pub mod feeds;
mod founding;
mod harm;
pub mod history;
pub mod journal;
pub mod liveness;
pub mod next_release;
pub mod notices;
pub mod observed;
mod operator;
mod plan;
pub mod platform;
pub mod run;
pub mod scenes;
pub mod strong;
pub mod workload;
pub mod world;

pub use run::{Report, Scale, run};
pub use world::World;
