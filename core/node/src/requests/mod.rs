//! Requests of clients and other members:
//!
//! - `service` receives them and sends the responses.
//! - `coordinating` and `strong` handle requests for any key: they find its owners, or its leader.
//! - `scans` merges the keys of all leaders.
//! - `control` passes messages about the cluster to the other parts, and admits joining nodes.
//! - `feeds` serves watchers, subscribers and publishers.
//! - `inquiry` answers questions about the replicas of a key, and about events.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

mod control;
mod coordinating;
mod feeds;
mod inquiry;
mod responses;
mod scans;
mod service;
mod strong;

pub(crate) use coordinating::{read_anywhere, scan_here, write_anywhere, write_elsewhere};
pub(crate) use feeds::feed_anywhere;
pub(crate) use inquiry::{events_page, explain_now, has_lost_keys};
pub(crate) use service::Service;
pub(crate) use strong::{
    may_wait_for_disk, note_latency, owner, read_here, transact_unshared, unshared,
};
