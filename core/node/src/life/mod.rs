//! Carries out the decisions of the state machine in the crate `life` (see decision 0066):
//!
//! - `SharedLife` has the machine. Every part of the node can tell it an event, or ask for the phase.
//! - `driver` is the one loop that looks at the node, and runs the actions. `observe` gathers the facts.
//! - `Incarnations` lets a former member begin again behind the same handle. Only it erases a directory.
//! - `SetAside` first saves the writes that the cluster may lack.
//! - `discard` deletes the keys that the survivors of a loss may hold wrongly.
//! - `marks` are the notes in the directory from which the next process goes on.

mod discard;
mod driver;
mod incarnations;
pub(crate) mod marks;
mod observe;
mod set_aside;
mod shared;

pub(crate) use discard::discard;
pub(crate) use driver::{begin, look};
pub(crate) use incarnations::{Incarnation, Incarnations};
pub(crate) use set_aside::SetAside;
pub(crate) use shared::SharedLife;
