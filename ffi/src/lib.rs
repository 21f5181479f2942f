//! The C API over `ringkeep-surface`. `include/ringkeep.h` is generated from this crate, so the doc comments
//! of exported functions and types are written for C users. Every exported function clears its out parameters
//! first. It turns panics into `RK_INTERNAL` and reports detectable misuse as a status.
//!
//! Safety rules for all exported functions: pointers are NULL or valid as the header says. Objects come from
//! an out parameter and have not been freed. Input bytes stay readable, and output locations writable, until
//! the call returns.

#![allow(
    clippy::missing_safety_doc,
    reason = "said once, above, and in the header for those who call"
)]
#![allow(non_camel_case_types, reason = "these are the names of the C API")]

pub mod admin;
pub mod asynchronous;
pub mod bucket;
pub mod cluster;
pub mod entry;
pub mod feed;
#[cfg(test)]
mod fuzz;
pub mod guard;
#[cfg(test)]
mod header_tests;
pub mod input;
pub mod lock;
pub mod log;
pub mod many;
pub mod memory;
pub mod mirror;
pub mod task;
#[rustfmt::skip]
pub mod operations;
pub mod program;
pub mod queue;
pub mod scan;
pub mod status;
pub mod store;
pub mod transaction;
pub mod types;
pub mod update;
