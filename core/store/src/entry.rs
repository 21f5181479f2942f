//! Results of reads and writes: an entry with all live siblings, and the receipt of a write.

use bytes::Bytes;

use super::context::Context;
use super::options::Ttl;
use super::version::Version;
use ringkeep_base::error::{Detail, Error, ErrorKind, Result};
use ringkeep_ring::Resolver;

/// One live value of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Value {
    /// The value's bytes.
    pub bytes: Bytes,
    /// Expiry time in Unix milliseconds, or `None` if the value does not expire.
    pub expires: Option<u64>,
}

/// All live siblings of a key, with the context that covers them.
#[derive(Clone, Debug)]
pub struct Entry {
    pub(crate) key: Bytes,
    pub(crate) siblings: Vec<Value>,
    pub(crate) shown: Option<usize>,
    pub(crate) deleted: bool,
    pub(crate) resolver: Resolver,
    pub(crate) context: Context,
    pub(crate) version: Option<Version>,
}

impl Entry {
    /// Returns the version of the value. `None` if the key has no value, or in an eventual bucket.
    #[must_use]
    pub fn version(&self) -> Option<Version> {
        self.version
    }

    /// Returns the live siblings, oldest first. Empty if the key has no value.
    #[must_use]
    pub fn siblings(&self) -> &[Value] {
        &self.siblings
    }

    /// Returns the context. A put with this context supersedes everything in this entry.
    #[must_use]
    pub fn context(&self) -> &Context {
        &self.context
    }

    /// Whether there is more than one live sibling.
    #[must_use]
    pub fn conflicted(&self) -> bool {
        self.siblings.len() > 1
    }

    /// Whether the key has a tombstone that no later write has seen. Its siblings are concurrent writes.
    #[must_use]
    pub fn deleted(&self) -> bool {
        self.deleted
    }

    /// Returns the value that the bucket's resolver selects.
    ///
    /// # Errors
    /// `Conflict` if the resolver is `siblings` and there is more than one live sibling.
    pub fn value(&self) -> Result<Option<&Value>> {
        if self.resolver == Resolver::Siblings && self.conflicted() {
            return Err(self.conflict());
        }
        Ok(self.shown.and_then(|index| self.siblings.get(index)))
    }

    /// The time to live with which a merged value keeps the latest expiry of the siblings. `None` without any.
    #[must_use]
    pub fn kept_ttl(&self) -> Option<Ttl> {
        let latest = self
            .siblings
            .iter()
            .map(|value| value.expires.unwrap_or(u64::MAX))
            .max()?;
        Some(if latest == u64::MAX {
            Ttl::Never
        } else {
            Ttl::At(latest)
        })
    }

    fn conflict(&self) -> Error {
        let count = self.siblings.len();
        Error::new(
            ErrorKind::Conflict,
            format!("the key has {count} live siblings: read, merge and put with the context"),
        )
        .with_detail(Detail::Conflict {
            key: self.key.clone(),
            siblings: self
                .siblings
                .iter()
                .map(|value| value.bytes.clone())
                .collect(),
            context: self.context.to_bytes(),
        })
    }
}

/// Result of a write.
#[derive(Clone, Debug)]
pub struct Receipt {
    pub(crate) context: Context,
    pub(crate) owners: u32,
    pub(crate) fallbacks: u32,
    pub(crate) version: Option<Version>,
}

impl Receipt {
    /// Returns the new version of the key in a strong bucket. `None` in an eventual bucket, and if
    /// a delete found no value.
    #[must_use]
    pub fn version(&self) -> Option<Version> {
        self.version
    }

    /// Returns the context of the write and all that its writer had seen, but not of concurrent writes.
    #[must_use]
    pub fn context(&self) -> &Context {
        &self.context
    }

    /// Number of owners that had stored the write when the call returned.
    #[must_use]
    pub fn owners(&self) -> u32 {
        self.owners
    }

    /// Number of fallbacks that had stored the write when the call returned.
    #[must_use]
    pub fn fallbacks(&self) -> u32 {
        self.fallbacks
    }
}
