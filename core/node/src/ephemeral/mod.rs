//! The work of ephemeral members, which `life` orders (see decision 0061):
//!
//! - `Arrival` finds out when this node is ready, and ends its probation.
//! - `Departures` lets this node leave when it closes, and removes members that stay away.

mod arrival;
mod departures;
mod shell;

pub(crate) use arrival::Arrival;
pub(crate) use departures::Departures;

pub use shell::check_reached_by_sigterm;
