//! The keys of one shard, as commands see them.

use bytes::Bytes;

use super::call::Call;
use super::lines::Lines;
use super::reply::Done;
use ringkeep_base::Env;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::Time;

/// The most keys that one transaction may change.
pub const KEYS_MAX: usize = 1_024;
/// The same in a colocated bucket, where programs for Redis send whole pipelines as transactions.
pub const COLOCATED_KEYS_MAX: usize = 16_384;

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

    /// Whether a key is a lock that somebody holds.
    ///
    /// # Errors
    /// The same as for `get`.
    fn is_held(&mut self, _key: &Bytes) -> Result<bool> {
        Ok(false)
    }

    /// Returns the first keys with `from <= key < to` and their values, at most `limit`. Longer values are cut.
    ///
    /// # Errors
    /// The same as for `get`. Only the view of a leader has ranges.
    fn range(
        &mut self,
        _from: &Bytes,
        _to: &Bytes,
        _limit: usize,
        _value_bytes_max: usize,
    ) -> Result<Vec<(Bytes, FoundValue)>> {
        Err(needs_leader())
    }

    /// Returns the waiters of the shard. Their changes stay, even if the transaction fails.
    ///
    /// # Errors
    /// `InvalidArgument` unless this is the view of a leader.
    fn lines(&mut self) -> Result<&mut Lines> {
        Err(needs_leader())
    }

    /// Returns a random number.
    ///
    /// # Errors
    /// `InvalidArgument` unless this is the view of a leader.
    fn random(&self) -> Result<u64> {
        Err(needs_leader())
    }

    /// Takes the right to store from whoever computes the value of a key. `delete` does that, too.
    ///
    /// # Errors
    /// The same as for `get`.
    fn invalidate(&mut self, _key: &Bytes) -> Result<()> {
        Ok(())
    }

    /// Passes a command to the leader's [`Extension`].
    ///
    /// # Errors
    /// `InvalidArgument` unless this is the view of a leader, and those of the command.
    fn run_extension(&mut self, _call: &Call) -> Done {
        Err(needs_leader().into())
    }

    /// Counts work that is not in proportion to the records that were read, in bytes.
    ///
    /// # Errors
    /// `InvalidArgument` if the transaction has done too much.
    fn work(&mut self, _bytes: usize) -> Result<()> {
        Ok(())
    }

    /// Counts memory that the running command holds. Returns how much more it may hold.
    ///
    /// # Errors
    /// `InvalidArgument` if that is too much.
    fn hold(&mut self, _bytes: usize) -> Result<usize> {
        Ok(usize::MAX)
    }

    /// Whether the running command may keep this many further bytes that it could read again.
    fn may_cache(&mut self, _bytes: usize) -> bool {
        true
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

/// Runs commands that this crate does not know: those on the collections of Redis, and scripts.
pub trait Extension: Send + Sync + std::fmt::Debug {
    /// Runs `ExtensionRead`, `ExtensionWrite` or `Collect`.
    ///
    /// # Errors
    /// The error reply of the command, or the reason to end the transaction.
    fn run(&self, view: &mut dyn View, call: &Call, shard: ShardRules<'_>) -> Done;
}

/// The rules of a shard for an [`Extension`], which must check the keys of its commands itself.
#[derive(Clone, Copy)]
pub struct ShardRules<'a> {
    /// The source of random numbers, and of time limits.
    pub env: &'a Env,
    /// Whether the shard is the whole bucket.
    pub colocated: bool,
    /// Whether the bucket allows scripts.
    pub scripts: bool,
    /// The most bytes of a key.
    pub key_bytes_max: usize,
    /// The most memory of a script's interpreter, and the most bytes that it may copy out of it.
    pub script_bytes_max: usize,
    /// Whether a key belongs to the shard.
    pub has_key: &'a dyn Fn(&[u8]) -> bool,
}

/// The error of a command that only the leader of a strong bucket can run.
#[must_use]
pub fn needs_leader() -> Error {
    Error::invalid("the command needs the leader of a strong bucket")
}
