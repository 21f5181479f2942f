//! The life of a member. Pure.

mod proof;

pub use proof::{Proof, Unsaved};
