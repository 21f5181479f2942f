//! The state of the process that Ringkeep runs in: its log, and whether it is the child of a fork. The program
//! `ringkeep` and the language bindings share it.

pub mod fork;
mod generations;
pub mod log;

pub use generations::Generations;
