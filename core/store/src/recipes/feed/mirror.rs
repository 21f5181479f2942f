//! Mirrors: a copy of a range in memory, which a watcher keeps current. Reads never wait.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::values::Values;
use super::watch::PATIENCE;
use super::watcher::Watcher;
use crate::Bucket;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_wire::feed::Topic;

/// The default of `max_bytes`.
const BYTES_MAX: u64 = 64 << 20;
/// The least `max_age`. The age of an idle mirror rises to a second.
const AGE_MIN: Duration = Duration::from_secs(2);

/// The keys and limits of a mirror.
#[derive(Clone, Debug, Default)]
pub struct MirrorOptions {
    /// Only keys with this prefix.
    pub prefix: Bytes,
    /// Reads fail while the mirror is older, at least 2 seconds. By default, they return old values.
    pub max_age: Option<Duration>,
    /// Reads fail while the keys need more memory. Each key counts 256 bytes more. The default is 64 MiB.
    pub max_bytes: Option<u64>,
    /// How long the first read of all keys may take. By default, the store's timeout applies to the first page, and
    /// 30 seconds to the rest.
    pub timeout: Option<Duration>,
}

/// A read-only copy of some keys that stays current. Its reads need no runtime. Dropping it ends the mirror.
#[derive(Debug)]
pub struct Mirror {
    watcher: Watcher,
    max_age: Option<Duration>,
}

impl Bucket {
    /// Copies the keys with a prefix into memory, and keeps them current, as a [watch](Bucket::watch) does. Ends once
    /// the copy is complete. While the cluster is away, the mirror keeps its values.
    pub fn mirror(&self, options: MirrorOptions) -> BoxFuture<'static, Result<Mirror>> {
        let bucket = self.clone();
        let MirrorOptions {
            prefix,
            max_age,
            max_bytes,
            timeout,
        } = options;
        let start = async move {
            if let Some(age) = max_age.filter(|age| *age < AGE_MIN) {
                let text = format!(
                    "max_age={age:?} is below 2 s: raise it, and call sync for fresher values"
                );
                return Err(Error::invalid(text));
            }
            if max_bytes == Some(0) {
                return Err(Error::invalid(
                    "max_bytes=0: it must be above zero. Leave it out for the default",
                ));
            }
            let values = Values::new(max_bytes.unwrap_or(BYTES_MAX));
            let first_page = bucket.deadline(timeout)?;
            let whole_scan = bucket.deadline(timeout.or(Some(PATIENCE)))?;
            let topic = Topic {
                is_channel: false,
                is_prefix: true,
                name: prefix,
            };
            let watcher = Watcher::start(bucket, topic, Some(values), PATIENCE, first_page).await?;
            watcher.finish_first_scan(whole_scan).await?;
            Ok(Mirror { watcher, max_age })
        };
        Box::pin(async move { start.await.map_err(|error| error.during("mirror")) })
    }
}

impl Mirror {
    /// Reads the contents, if they may be used.
    fn read<T>(&self, read: impl FnOnce(&BTreeMap<Bytes, Bytes>) -> T) -> Result<T> {
        self.look(|values| values.read(read))
    }

    /// Fails if the mirror has ended or is too old. Otherwise returns the result of `look`.
    fn look<T>(&self, look: impl FnOnce(&Values) -> Result<T>) -> Result<T> {
        let values = self
            .watcher
            .shared
            .values
            .as_ref()
            .expect("a mirror's watcher has values");
        let seen = look(values);
        if values.has_ended() {
            self.watcher
                .shared
                .changes
                .check()
                .map_err(|error| error.during("mirror"))?;
        }
        let seen = seen.map_err(|error| error.during("mirror"))?;
        match self.max_age.map(|most| (self.age(), most)) {
            Some((age, most)) if age > most => {
                let text = format!(
                    "the mirror is {:.1} s old, and max_age is {most:?}. Check the members with `ringkeep status`",
                    age.as_secs_f64()
                );
                Err(Error::new(ErrorKind::QuorumUnavailable, text).during("mirror"))
            }
            _ => Ok(seen),
        }
    }

    /// Returns the value of a key. Keys outside the prefix have none.
    ///
    /// # Errors
    /// `QuorumUnavailable` while the mirror is older than `max_age`. `InvalidArgument` while it exceeds
    /// `max_bytes`, and the final errors of a [watch](crate::Watch::next).
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.read(|map| map.get(key).cloned())
    }

    /// Returns all keys in order.
    ///
    /// # Errors
    /// The same as for `get`.
    pub fn keys(&self) -> Result<Vec<Bytes>> {
        self.read(|map| map.keys().cloned().collect())
    }

    /// Returns all keys with their values, in order.
    ///
    /// # Errors
    /// The same as for `get`.
    pub fn items(&self) -> Result<Vec<(Bytes, Bytes)>> {
        self.read(|map| {
            map.iter()
                .map(|(key, value)| (key.clone(), value.clone()))
                .collect()
        })
    }

    /// Returns the number of keys.
    ///
    /// # Errors
    /// The same as for `get`.
    pub fn len(&self) -> Result<usize> {
        self.read(BTreeMap::len)
    }

    /// Whether the mirror has no keys.
    ///
    /// # Errors
    /// The same as for `get`.
    pub fn is_empty(&self) -> Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Returns a number that rises with each change. To keep decoded values, read it before them.
    ///
    /// # Errors
    /// The same as for `get`.
    pub fn generation(&self) -> Result<u64> {
        self.look(Values::generation)
    }

    /// Returns the time since the mirror last was known to have all changes. It is up to a second while nothing changes.
    #[must_use]
    pub fn age(&self) -> Duration {
        self.watcher.age()
    }

    /// Waits until the mirror has every write that a majority of the owners confirmed before the call. In an eventual
    /// bucket, this reads all keys of the mirror again.
    ///
    /// # Errors
    /// `Timeout`, `QuorumUnavailable`, and the final errors of `get`.
    pub fn sync(&self, timeout: Option<Duration>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let synced = async {
                self.watcher
                    .sync(self.watcher.bucket.deadline(timeout)?)
                    .await
            };
            synced.await.map_err(|error| error.during("sync"))
        })
    }

    /// Ends the mirror, and frees its memory. Idempotent.
    pub fn close(&self) {
        self.watcher.close();
    }
}
