//! Foundation of all other crates: errors, settings, ids, the hybrid logical clock, and the environment that
//! provides time, randomness and tasks. Nothing here depends on the ring or on replicas.

pub mod account;
pub mod env;
pub mod error;
pub mod events;
pub mod hex;
pub mod histogram;
pub mod hlc;
pub mod ids;
pub mod latch;
pub mod pause_switch;
pub mod planted;
pub mod refusals;
pub mod reread;
pub mod secrets;
pub mod settings;
pub mod settings_builder;
pub mod throttle;
pub mod trusted;
pub mod variables;
pub mod versions;
pub mod watched;

pub use env::{Deadline, Env};
pub use error::{Error, ErrorKind, Result};
pub use events::{Event, EventKind, EventPage, Events};
pub use histogram::{Distribution, Histogram};
pub use ids::{Actor, BucketId, ClusterId, CopyNumber, Dot, Epoch, NodeNumber, PartitionId, Time, TraceId};
pub use refusals::Refusals;
pub use settings::Settings;
pub use settings_builder::SettingsBuilder;
pub use throttle::Throttle;
pub use trusted::TrustedClock;
pub use variables::Variables;
pub use versions::VersionRange;
pub use watched::Watched;
