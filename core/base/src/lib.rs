//! Foundation of all other crates: errors, settings, ids, the hybrid logical clock, and the environment that
//! provides time, randomness and tasks. Nothing here depends on the ring or on replicas.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

mod access_level;
mod backoff;
pub mod buffer;
pub mod capacity;
mod collect;
pub mod dates;
pub mod env;
pub mod error;
pub mod events;
pub mod heap;
pub mod hex;
pub mod histogram;
pub mod hlc;
pub mod ids;
pub mod inner;
pub mod latch;
pub mod pause_switch;
#[cfg(feature = "planted")]
pub mod planted;
pub mod quota;
pub mod refusals;
pub mod reread;
pub mod secrets;
pub mod settings;
pub mod settings_builder;
pub mod sync;
pub mod throttle;
pub mod trusted;
pub mod variables;
pub mod versions;
pub mod watched;

pub use access_level::AccessLevel;
pub use backoff::Backoff;
pub use collect::CollectMap;
pub use env::{Deadline, Env};
pub use error::{Error, ErrorKind, Result};
pub use events::{Event, EventKind, EventPage, Events};
pub use histogram::{Distribution, Histogram};
pub use ids::{
    Actor, BucketId, ClusterId, CopyNumber, Dot, Epoch, NodeNumber, PartitionId, Time, TraceId,
};
pub use refusals::Refusals;
pub use settings::Settings;
pub use settings_builder::SettingsBuilder;
pub use throttle::Throttle;
pub use trusted::TrustedClock;
pub use variables::Variables;
pub use versions::{Capabilities, VersionRange};
pub use watched::Watched;

/// Plants a bug of `planted::Bug` in the code that follows. Without the Cargo feature `planted`, it expands to nothing.
///
/// - `planted!(NoWriteBack => return Ok(record));` runs a statement.
/// - `planted!(AnyoneLeads => let complete = true);` replaces a variable.
/// - `planted!(SkipsBatches if is_behind => return Updated::Done);` adds a condition.
#[cfg(feature = "planted")]
#[macro_export]
macro_rules! planted {
    ($bug:ident $(if $condition:expr)? => let $name:ident = $wrong:expr) => {
        let $name = if $crate::planted::is($crate::planted::Bug::$bug) $(&& $condition)? { $wrong } else { $name };
    };
    ($bug:ident $(if $condition:expr)? => $wrong:expr) => {
        if $crate::planted::is($crate::planted::Bug::$bug) $(&& $condition)? {
            $wrong;
        }
    };
}

/// Marks a bug that tests plant. This build contains none.
#[cfg(not(feature = "planted"))]
#[macro_export]
macro_rules! planted {
    ($($bug:tt)*) => {};
}
