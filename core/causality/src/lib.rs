//! Causality of writes: version vectors, siblings, context tokens and their encodings.
//! Every rule is a pure function of records, without clocks, I/O or async, so that it can be model-checked.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

pub mod context;
mod cursor;
pub mod encoding;
pub mod limits;
#[cfg(test)]
mod properties;
pub mod seen;
pub mod settled;
pub mod siblings;
pub mod truncation;
pub mod version;

pub use context::{ContextKey, open, seal};
pub use encoding::{Merged, decode, encode, hash_of, winner_of};
pub use seen::CausalContext;
pub use settled::{Collect, collectable};
pub use siblings::{Payload, Record, RecordHash, Sibling, Siblings};
pub use truncation::{truncate_forced, truncate_settled};
pub use version::Clock;
