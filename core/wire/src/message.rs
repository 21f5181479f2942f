//! Common parts of requests and responses, and their limits. See docs/internals/FORMATS.md for the layouts.

use bytes::{BufMut, Bytes};

use super::codec::Reader;
use super::layout::{Layout, layout};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{BucketId, Epoch, PartitionId, TraceId};
pub use ringkeep_commands::Expiry;
use ringkeep_ring::RequestedLevel;

/// Maximum size of a key in bytes.
pub const KEY_BYTES_MAX: usize = 4_096;

/// Maximum size of a value in bytes.
pub const VALUE_BYTES_MAX: usize = 8 << 20;

/// Maximum size of a position in bytes: a bucket id and a key.
pub(super) const POSITION_BYTES_MAX: usize = 4 + KEY_BYTES_MAX;

/// Maximum number of keys in a garbage collection request.
pub const SETTLED_ITEMS_MAX: usize = 1_024;

/// The empty second part of messages that have only one.
pub(super) static EMPTY: Bytes = Bytes::new();

/// Routing information of a request for one key: its place, and the epoch in which the sender determined it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Route {
    /// The bucket.
    pub bucket: BucketId,
    /// The partition of the key.
    pub partition: PartitionId,
    /// The sender's epoch, or an earlier one since which nothing has changed for the key.
    pub epoch: Epoch,
    /// Whether fallback nodes may replace unavailable owners.
    pub sloppy: bool,
    /// The trace id of the operation.
    pub trace: TraceId,
}

layout!(Route {
    bucket,
    partition,
    epoch,
    sloppy,
    trace
});

/// Encodes a position in a copy: the bucket id in big-endian, then the key.
#[must_use]
pub fn position(bucket: BucketId, key: &[u8]) -> Bytes {
    let mut bytes = Vec::with_capacity(4 + key.len());
    bytes.extend_from_slice(&bucket.0.to_be_bytes());
    bytes.extend_from_slice(key);
    bytes.into()
}

impl Layout for RequestedLevel {
    fn put(&self, out: &mut Vec<u8>) {
        let (tag, number) = match *self {
            Self::Default => (0, 0),
            Self::Count(count) => (1, count),
            Self::Level(level) => (2, level),
        };
        out.put_slice(&[tag, number]);
    }

    fn read(reader: &mut Reader) -> Result<Self> {
        match (reader.u8()?, reader.u8()?) {
            (0, 0) => Ok(Self::Default),
            (1, count) => Ok(Self::Count(count)),
            (2, level) => Ok(Self::Level(level)),
            (tag, number) => Err(Error::corrupt(format!(
                "message has the unknown level {tag}:{number}"
            ))),
        }
    }
}

pub(super) fn put_expiry(out: &mut Vec<u8>, expiry: Expiry) {
    match expiry {
        Expiry::Bucket => out.put_u8(0),
        Expiry::Never => out.put_u8(1),
        Expiry::AfterMs(after) => {
            out.put_u8(2);
            out.put_u64_le(after);
        }
        Expiry::Keep => out.put_u8(3),
        Expiry::AtMs(at) => {
            out.put_u8(4);
            out.put_u64_le(at);
        }
        Expiry::ElapsedMs(elapsed) => {
            out.put_u8(5);
            out.put_u64_le(elapsed);
        }
    }
}

pub(super) fn read_expiry(reader: &mut Reader) -> Result<Expiry> {
    match reader.u8()? {
        0 => Ok(Expiry::Bucket),
        1 => Ok(Expiry::Never),
        2 => Ok(Expiry::AfterMs(reader.u64()?)),
        3 => Ok(Expiry::Keep),
        4 => Ok(Expiry::AtMs(reader.u64()?)),
        5 => Ok(Expiry::ElapsedMs(reader.u64()?)),
        tag => Err(Error::corrupt(format!(
            "message has the unknown expiry {tag}"
        ))),
    }
}

/// One key of a page.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PageItem {
    /// Its bucket.
    pub bucket: BucketId,
    /// Its partition.
    pub partition: PartitionId,
    /// The key.
    pub key: Bytes,
    /// The record, its 16-byte hash, or nothing, depending on the request.
    pub content: Bytes,
}

/// A node's answer about one key in tombstone garbage collection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Confirmation {
    /// The key cannot be collected now.
    No,
    /// The node holds exactly the expected record, or has collected it as ordered.
    Yes,
    /// This owner has a different record of the key, or none.
    Differs,
}

layout!(enum Confirmation { 0 => No, 1 => Yes, 2 => Differs });

/// A key that may be ready for garbage collection, because all owners seem to hold the same record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SettledItem {
    /// The key.
    pub key: Bytes,
    /// The hash of the record that all owners should hold.
    pub hash: u128,
    /// Whether to truncate the record's version vector instead of removing the record.
    pub truncate: bool,
}

layout!(SettledItem {
    hash,
    truncate,
    key: KEY_BYTES_MAX
});
