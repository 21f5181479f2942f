//! An archive: reads and swaps its head.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::{Head, Objects, Reader, RunWriter};
use ringkeep_base::env::{BoxFuture, Env};
use ringkeep_base::error::Result;
use ringkeep_base::ids::BucketId;
use ringkeep_base::settings::Secret;
use ringkeep_ring::shard::ShardId;

/// One state of an archive.
#[derive(Clone, Debug)]
pub struct Point {
    /// A head with the buckets and the runs of that state.
    pub head: Arc<Head>,
    /// It has no write after this time, in Unix milliseconds.
    pub time_ms: u64,
}

/// The points in time that one head or copy of it has.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Span {
    /// The generation of the cluster.
    pub generation: u32,
    /// The first point, in Unix milliseconds.
    pub first_ms: u64,
    /// The last point.
    pub last_ms: u64,
    /// The number of points.
    pub points: usize,
    /// The size of the segments of the last point.
    pub stored_bytes: u64,
    /// The names of the buckets.
    pub buckets: Vec<String>,
}

/// The requests of an `Archive` so far.
#[derive(Clone, Copy, Default, Debug)]
pub struct Traffic {
    /// Writes of objects.
    pub uploads: u64,
    /// Their bytes.
    pub uploaded_bytes: u64,
    /// Reads of objects or of their parts.
    pub downloads: u64,
    /// Their bytes.
    pub downloaded_bytes: u64,
}

/// The archive below one prefix. Each request has a time limit, and is repeated a few times.
#[derive(Debug)]
pub struct Archive {}

impl Archive {
    /// Sends no request. Each of its writers and readers takes about `memory_bytes`, and one value.
    #[must_use]
    pub fn new(
        env: Env,
        objects: Arc<dyn Objects>,
        secret: Option<&Secret>,
        memory_bytes: u64,
    ) -> Arc<Self> {
        unimplemented!()
    }

    /// Reads the head. `None` only if the server says that there is none, and no segment or copy exists either.
    ///
    /// # Errors
    /// `Unauthorized` for a wrong secret, `Corruption`, `VersionMismatch`, and errors of `Objects`.
    pub fn read_head(&self) -> BoxFuture<'_, Result<Option<Arc<Head>>>> {
        unimplemented!()
    }

    /// The head that was read or written last.
    #[must_use]
    pub fn known_head(&self) -> Option<Arc<Head>> {
        unimplemented!()
    }

    /// Creates the archive with a new data key, unless it exists. Returns the head that it has then.
    ///
    /// # Errors
    /// `InvalidArgument` if the server ignores conditions, and the errors of `read_head`.
    pub fn create(&self, head: Head) -> BoxFuture<'_, Result<Arc<Head>>> {
        unimplemented!()
    }

    /// Changes the head by compare-and-swap, and returns the new one. If another writer came first, `change` runs
    /// again on its head, which may even contain the earlier attempt. An error of `change` counts only for a head
    /// that was just read, and is then returned. The old head is first copied to the history if the new one lacks
    /// one of its runs or marks, or has other buckets or another generation.
    ///
    /// # Errors
    /// The same as for `create`. The change may then still take effect.
    pub fn change<'a>(
        &'a self,
        change: &'a (dyn Fn(&mut Head) -> Result<()> + Send + Sync),
    ) -> BoxFuture<'a, Result<Arc<Head>>> {
        unimplemented!()
    }

    /// Begins a run for a head of this archive.
    #[must_use]
    pub fn writer(self: &Arc<Self>, head: &Head) -> RunWriter {
        unimplemented!()
    }

    /// Reads the marked shards of a head: all or those of one bucket, and only the keys after `after`.
    #[must_use]
    pub fn reader(
        self: &Arc<Self>,
        head: &Arc<Head>,
        bucket: Option<BucketId>,
        after: Option<(ShardId, Bytes)>,
    ) -> Reader {
        unimplemented!()
    }

    /// Merges runs of the known head if there are too many, and returns whether it did. `stamp` runs in the change of
    /// the head, and may refuse it. `rest` runs after each piece of work, with the time at which that began.
    ///
    /// # Errors
    /// The errors of `Reader::next` and `change`.
    pub fn compact<'a>(
        self: &'a Arc<Self>,
        stamp: &'a (dyn Fn(&mut Head) -> Result<()> + Send + Sync),
        throttle: &'a ringkeep_base::throttle::Throttle,
    ) -> BoxFuture<'a, Result<bool>> {
        unimplemented!()
    }

    /// Deletes the copies of the head that are a day older than `keep`, and the segments that nothing names.
    ///
    /// # Errors
    /// The errors of `read_head`. No segment is deleted unless all copies could be read.
    pub fn collect(&self, keep: Duration) -> BoxFuture<'_, Result<()>> {
        unimplemented!()
    }

    /// The points in time, oldest first.
    ///
    /// # Errors
    /// `InvalidArgument` if there is no archive, and the errors of `read_head`.
    pub fn history(&self) -> BoxFuture<'_, Result<Vec<Span>>> {
        unimplemented!()
    }

    /// The last complete point at or before a time in Unix milliseconds, or the newest.
    ///
    /// # Errors
    /// `InvalidArgument` if there is none, with the time of the first. The errors of `read_head`.
    pub fn point(&self, at_ms: Option<u64>) -> BoxFuture<'_, Result<Point>> {
        unimplemented!()
    }

    /// Reads and authenticates all segments of these heads, or of all points. Reports its progress from 0 to 1.
    /// Returns the number of segments.
    ///
    /// # Errors
    /// The errors of `Reader::next`.
    pub fn verify<'a>(
        self: &'a Arc<Self>,
        only: Option<&'a Head>,
        progress: &'a (dyn Fn(f64) + Send + Sync),
    ) -> BoxFuture<'a, Result<usize>> {
        unimplemented!()
    }

    /// The requests so far.
    #[must_use]
    pub fn traffic(&self) -> Traffic {
        unimplemented!()
    }
}
