//! The command-line program. It uses the same `Store` API as all language bindings.

pub mod cli;
pub mod program;
