//! The archive of a cluster in object storage. This crate knows its objects, but no running cluster.
//!
//! The archive is a log-structured merge tree. A *run* has sorted changes in immutable, compressed and encrypted
//! *segments*. The *head* names the runs. It is the only object that changes, always by compare-and-swap.
//! `docs/decisions/0064-archive.md` has the design.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]
#![allow(unused, clippy::all)]

mod archive;
#[cfg(feature = "cloud")]
mod cloud;
mod head;
mod objects;
mod runs;

pub use archive::{Archive, Point, Span, Traffic};
pub use head::{Head, Mark, Run, State, Writer};
pub use objects::{Condition, Object, ObjectVersion, Objects, Put, open_objects};
pub use runs::{Change, Content, Item, Reader, RunWriter};
