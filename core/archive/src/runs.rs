//! Writes runs, and reads them merged.

use bytes::Bytes;

use crate::Run;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::Result;
use ringkeep_ring::shard::ShardId;

/// The data of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Content {
    /// The value in a strong bucket.
    Value {
        /// Its bytes.
        bytes: Bytes,
        /// When it expires, in Unix milliseconds.
        expires: Option<u64>,
    },
    /// The encoded record in an eventual bucket, with its siblings and versions.
    Record(Bytes),
}

/// What a run says about a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// Replaces what earlier runs have.
    Put(Content),
    /// Merges an encoded record with that of earlier runs. It replaces one of an earlier generation, because the
    /// versions of two clusters cannot be compared.
    Merge(Bytes),
    /// Removes the key.
    Delete,
}

/// Encodes a run, and uploads each segment when it is full.
#[derive(Debug)]
pub struct RunWriter {}

impl RunWriter {
    /// Begins the changes of a shard. Shards come in ascending order. With `clears`, the keys that earlier runs have
    /// of it no longer count.
    pub fn begin_shard(&mut self, shard: ShardId, clears: bool) {
        unimplemented!()
    }

    /// Adds a change of the current shard. Keys come in ascending order.
    ///
    /// # Errors
    /// `InvalidArgument` for a key out of order, and errors of an upload. The run is then useless.
    pub async fn add(&mut self, key: &[u8], change: Change) -> Result<()> {
        unimplemented!()
    }

    /// Takes back all that was added since `begin_shard`, even if some of it is uploaded. The same shard may then
    /// begin again.
    pub fn discard_shard(&mut self) {
        unimplemented!()
    }

    /// The bytes of the keys and values so far.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        unimplemented!()
    }

    /// Uploads the rest. `None` if the run changes nothing.
    #[must_use]
    pub fn finish(self) -> BoxFuture<'static, Result<Option<Run>>> {
        unimplemented!()
    }
}

/// A key in an archive.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Item {
    /// Its shard in the archived cluster.
    pub shard: ShardId,
    /// The key.
    pub key: Bytes,
    /// Its data.
    pub content: Content,
}

/// Reads the keys of a point in time, in the order of their shards and keys.
#[derive(Debug)]
pub struct Reader {}

impl Reader {
    /// Returns the next keys, with about `bytes_max` bytes. Empty at the end. After an error, a further call goes on
    /// at the same place.
    ///
    /// # Errors
    /// `Corruption` for a damaged or missing segment, with its name. Errors of `Objects`.
    pub fn next(&mut self, bytes_max: usize) -> BoxFuture<'_, Result<Vec<Item>>> {
        unimplemented!()
    }

    /// The share of the segments' bytes that lies behind, from 0 to 1.
    #[must_use]
    pub fn progress(&self) -> f64 {
        unimplemented!()
    }
}
