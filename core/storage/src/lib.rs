//! The storage engine: an ordered key-value store with atomic batches, on disk or in memory. An engine sees
//! only bytes. The module `key` defines the key layout; higher crates define the values.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

pub mod delta;
pub mod disk;
pub mod engine;
pub mod key;
pub mod memory;
mod memory_map;
mod merge;
#[cfg(test)]
mod model_tests;
mod tree_key;

pub use disk::{DiskEngine, DiskSettings};
pub use engine::{
    Batch, Cached, Engine, EngineStats, Lsn, Opening, Operation, ScanPage, SmallPage, TableWriter,
};
pub use memory::{MemoryDisk, MemoryEngine};
pub use merge::{NextKeys, refill};
