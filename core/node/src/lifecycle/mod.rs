//! The life of a node: it opens (`open`), serves data once it is a member (`Serving`), and closes (`close`).
//! Operations enter through the `ShutdownGate`. All parts of a node are built from the `NodeContext`.

mod close;
mod context;
mod gate;
mod host;
mod identity;
mod open;
mod serving;

pub(crate) use close::{LeaveUntil, Shutdown};
pub(crate) use context::NodeContext;
pub(crate) use gate::{OperationGuard, ShutdownGate};
pub(crate) use host::Host;
pub(crate) use identity::Identity;
pub(crate) use open::{engine, open, open_on, open_with, refuse_servers, start};
pub(crate) use serving::{Serving, engines};
