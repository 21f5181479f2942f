//! The keys of one shard, as commands see them.

use bytes::Bytes;

use super::lines::Lines;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::Time;

/// The most keys that one transaction may change.
pub const KEYS_MAX: usize = 1_024;

/// When a written value expires.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Expiry {
    /// After the bucket's TTL, if it has one.
    Bucket,
    /// Never, even if the bucket has a TTL.
    Never,
    /// This many milliseconds after the write, by the clock of the leader or coordinator.
    AfterMs(u64),
    /// At this Unix time in milliseconds.
    AtMs(u64),
    /// When the current value of the key expires. Without one, as `Bucket`. Only in strong buckets.
    Keep,
    /// Once this many milliseconds have elapsed, whatever the clocks say. For locks in strong buckets.
    ElapsedMs(u64),
}

/// A value with its version and expiry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FoundValue {
    /// The version of the transaction that wrote it. 0 while that is still running.
    pub version: Time,
    /// Expiry time in Unix milliseconds.
    pub expires: Option<u64>,
    /// The value.
    pub value: Bytes,
}

/// The keys of one shard, with the changes of the earlier commands of the transaction. Expired values are absent.
/// An error ends the whole transaction, which then changes nothing.
pub trait View {
    /// The Unix time in milliseconds. It stands still during a transaction.
    fn now_ms(&self) -> u64;

    /// The most bytes of a value.
    fn value_bytes_max(&self) -> usize;

    /// Returns the value of a key.
    ///
    /// # Errors
    /// `InvalidArgument` if the transaction reads too much, and errors of the disk.
    fn get(&mut self, key: &Bytes) -> Result<Option<FoundValue>>;

    /// Returns the first keys with `from <= key < to` and their values, at most `limit`.
    ///
    /// # Errors
    /// The same as for `get`. Only the view of a leader has ranges.
    fn range(&mut self, _from: &Bytes, _to: &Bytes, _limit: usize) -> Result<Vec<(Bytes, FoundValue)>> {
        Err(needs_leader())
    }

    /// Returns the waiters of the shard. Their changes stay, even if the transaction fails.
    ///
    /// # Errors
    /// `InvalidArgument` unless this is the view of a leader.
    fn lines(&mut self) -> Result<&mut Lines> {
        Err(needs_leader())
    }

    /// Writes a value.
    ///
    /// # Errors
    /// `InvalidArgument` if the value or the transaction is too large, and errors of the disk.
    fn put(&mut self, key: &Bytes, value: Bytes, expiry: Expiry) -> Result<()>;

    /// Deletes a key.
    ///
    /// # Errors
    /// `InvalidArgument` if the transaction is too large.
    fn delete(&mut self, key: &Bytes) -> Result<()>;

    /// Stores the remaining time of a lock, without a new version. Other keys stay as they are.
    ///
    /// # Errors
    /// The same as for `get`.
    fn checkpoint(&mut self, _key: &Bytes) -> Result<()> {
        Ok(())
    }
}

/// The error of a command that only the leader of a strong bucket can run.
#[must_use]
pub fn needs_leader() -> Error {
    Error::invalid("the command needs the leader of a strong bucket")
}

/// Writes a value, or deletes the key if the time to live is zero.
pub(crate) fn store(view: &mut dyn View, key: &Bytes, value: Bytes, expiry: Expiry) -> Result<()> {
    if expiry == Expiry::AfterMs(0) { view.delete(key) } else { view.put(key, value, expiry) }
}
