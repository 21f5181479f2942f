//! The native module of the Node.js package. It only converts between JavaScript values and
//! `ringkeep-surface`.
//!
//! Functions that start an operation return the length of its reply. A positive length means that the reply
//! is in the shared buffer. A negative one means that it is in a separate buffer (`takeLarge`). 0 means that
//! the operation is pending and completes through the queue.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]
#![expect(
    clippy::needless_pass_by_value,
    reason = "napi hands arguments over by value"
)]
#![cfg_attr(
    test,
    allow(dead_code, reason = "napi registers functions outside tests only")
)]

mod arguments;
mod bucket;
mod claim;
mod cluster;
mod event_loop;
mod feed;
mod guard;
mod log;
mod mirror;
mod task;
#[rustfmt::skip]
mod operations;
mod program;
mod reply;
mod store;
mod strong;
