//! Ephemeral members manage themselves (see decision 0061):
//!
//! - `Arrival` finds out when this node is ready, and ends its probation.
//! - `Departures` lets this node leave when it closes, and removes members that stay away.
//! - `Incarnations` lets a former member join again as a new one, behind the same handle.
//! - `notice` tells the application about waits and losses.

mod arrival;
mod departures;
mod incarnations;
pub(crate) mod notice;
mod shell;

pub(crate) use arrival::Arrival;
pub(crate) use departures::Departures;
pub(crate) use incarnations::{Incarnation, Incarnations};
pub use shell::check_reached_by_sigterm;
