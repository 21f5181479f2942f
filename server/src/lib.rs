//! The command-line program. It uses the same `Store` API as all language bindings.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

pub mod cli;
pub mod program;
