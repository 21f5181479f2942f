//! Clusters of real processes, to test faults of processes, links and disks.
//! - `network`: one network namespace per machine, with links that can be cut.
//! - `talk`: a child process, controlled by lines on its input and output.
//! - `member`: a cluster member in one of four languages.
//! - `load`: a client that writes to an eventual bucket continuously and remembers the acknowledged writes.
//! - `deployment`: an orchestrator for replicas of a web application.

pub mod deployment;
pub mod load;
pub mod member;
pub mod network;
pub mod program;
pub mod talk;

/// Any error, as text.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Name of the eventual bucket that members read and `bin/client.rs` writes. The default bucket is strong.
pub const EVENTUAL: &str = "eventual";
/// The keys that the client verifies for one request. All keys of a long run would take longer than an answer may.
pub const VERIFIED_KEYS: usize = 5_000;

/// The value that clients store under a key. Readers can derive it from the key and check it.
#[must_use]
pub fn value_of(key: &str) -> String {
    format!("{key} is stored here, and nothing else. ").repeat(3)
}
