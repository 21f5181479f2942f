//! The seam to object storage. The simulation has its own implementation.

use std::fmt::Debug;
use std::ops::Range;

use bytes::Bytes;

use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::Result;

/// Identifies the content that an object had when it was read or written.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ObjectVersion {
    /// The entity tag.
    pub e_tag: Option<String>,
    /// The generation, in Google Cloud Storage.
    pub version: Option<String>,
}

/// A whole object.
#[derive(Clone, Debug)]
pub struct Object {
    /// Its content.
    pub bytes: Bytes,
    /// The version of that content.
    pub version: ObjectVersion,
}

/// The condition of a write. No object is ever overwritten blindly.
#[derive(Clone, Debug)]
pub enum Condition {
    /// The object must not exist.
    Absent,
    /// The object must exist with this version.
    Version(ObjectVersion),
}

/// The answer to a write.
#[derive(Clone, Debug)]
pub enum Put {
    /// The object has this version now.
    Stored(ObjectVersion),
    /// The condition did not hold, or the server met a concurrent write. An earlier attempt of the same request may
    /// have been stored, so only a read tells.
    Refused,
}

/// The objects below one prefix. Names are relative to it, with `/` between their parts.
///
/// Errors are `Io` or `Timeout` if another attempt may succeed, `Unauthorized` for refused credentials, and
/// `InvalidArgument` for a wrong address. A write that fails may still take effect, even later.
pub trait Objects: Send + Sync + Debug + 'static {
    /// Reads an object. `None` only if the server has said that it does not exist.
    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Object>>>;
    /// Reads a part of an object, which may be shorter at its end. `None` as for `get`.
    fn get_range<'a>(
        &'a self,
        name: &'a str,
        range: Range<u64>,
    ) -> BoxFuture<'a, Result<Option<Bytes>>>;
    /// Writes an object atomically and durably, if the condition holds.
    fn put<'a>(
        &'a self,
        name: &'a str,
        bytes: Bytes,
        condition: Condition,
    ) -> BoxFuture<'a, Result<Put>>;
    /// The full names of the objects in a directory, such as `segments`, in any order.
    fn list<'a>(&'a self, directory: &'a str) -> BoxFuture<'a, Result<Vec<String>>>;
    /// Deletes an object, if it exists.
    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>>;
    /// The bytes of parts that have arrived so far, including those of unfinished reads. `None` if the objects are on
    /// this machine.
    fn received_bytes(&self) -> Option<u64> {
        None
    }
}
