//! Versions of the protocol and of shared formats: the ones that a side supports, and the one that two sides
//! use. docs/internals/FORMATS.md lists the changes in each version.

use super::error::{Error, ErrorKind, Result};

/// The release of this build, which is also the version of its packages.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// The parts of the protocol that a build of Ringkeep supports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Capabilities {
    /// Its versions.
    pub versions: VersionRange,
    /// Whether it runs the collections and scripts of Redis, which need the Cargo feature `redis`.
    pub redis: bool,
}

impl Capabilities {
    /// The capabilities of this release with all Cargo features.
    pub const ALL: Self = Self {
        versions: VersionRange::SUPPORTED,
        redis: true,
    };
}

/// The versions that a side supports. It can speak them, and read data that was stored or forwarded in them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VersionRange {
    /// The oldest.
    pub least: u8,
    /// The newest.
    pub most: u8,
}

impl VersionRange {
    /// The versions that this build supports.
    pub const SUPPORTED: Self = Self { least: 1, most: 1 };

    /// Whether this version is supported.
    #[must_use]
    pub fn contains(self, version: u8) -> bool {
        (self.least..=self.most).contains(&version)
    }

    /// Returns the greatest version that both sides support.
    ///
    /// # Errors
    /// `VersionMismatch` if there is none.
    pub fn agree(self, theirs: Self) -> Result<u8> {
        let version = self.most.min(theirs.most);
        if self.contains(version) && theirs.contains(version) {
            return Ok(version);
        }
        Err(Error::new(
            ErrorKind::VersionMismatch,
            format!(
                "this side supports versions {self}, the other side {theirs}: upgrade the older one"
            ),
        ))
    }
}

impl std::fmt::Display for VersionRange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} to {}", self.least, self.most)
    }
}
