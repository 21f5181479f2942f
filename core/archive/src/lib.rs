//! The archive of a cluster in object storage. This crate knows its objects, but no running cluster.
//!
//! The archive is a log-structured merge tree. A *run* has sorted changes in immutable, compressed and encrypted
//! *segments*. The *head* names the runs. It is the only object that changes, always by compare-and-swap.
//! `docs/decisions/0064-archive.md` has the design.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

mod archive;
#[cfg(feature = "cloud")]
mod cloud;
mod codec;
mod compaction;
mod cursor;
mod directory;
mod envelope;
#[cfg(test)]
mod fuzz;
mod head;
mod history;
mod layout;
mod ledger;
mod memory;
mod objects;
mod open;
mod place;
mod probe;
mod reader;
mod requests;
mod scrub;
mod seal;
mod segment;
mod set_aside;
mod spool;
#[cfg(test)]
mod tests;
mod writer;

pub use archive::Archive;
pub use head::{Head, Mark, Restore, Run, Writer};
pub use history::{Point, Span};
pub use ledger::Ledger;
pub use memory::{MemoryObjects, ObjectCounts, ObjectFaults};
pub use objects::{Condition, Object, ObjectVersion, Objects, Put};
pub use open::{open_directory, open_objects};
pub use reader::{Item, Reader};
pub use requests::Traffic;
pub use scrub::{Damage, Scrub};
pub use set_aside::set_aside_url;
pub use spool::Spool;
pub use writer::{Change, Content, RunWriter};
