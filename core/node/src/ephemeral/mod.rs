//! Ephemeral members manage themselves (see `docs/decisions/0049-deployments.md`):
//!
//! - `Departures` lets this node leave when it closes, and removes members that stay away.
//! - `Incarnations` lets a former member join again as a new one, behind the same handle.

mod backend;
mod departures;
mod incarnations;

pub(crate) use departures::Departures;
pub(crate) use incarnations::{Incarnation, Incarnations};
