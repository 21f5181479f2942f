//! Clearing a bucket: a scan that deletes its items in batches, so that memory use stays constant.

use std::future::IntoFuture;

use futures_util::future::join_all;

use super::bucket::Bucket;
use super::many::CONCURRENCY;
use super::options::{ScanOptions, WriteOptions};
use super::scan::ScanItem;
use super::version::Condition;
use crate::TimeLimit;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{ErrorKind, Result};
use ringkeep_base::inner;
use ringkeep_commands::Inner;
use ringkeep_ring::Kind;

/// See [`Bucket::clear`].
#[derive(Debug)]
pub struct Clear {
    bucket: Bucket,
    options: ScanOptions,
}

impl Bucket {
    /// Deletes all entries that a scan finds and returns their number. Concurrent writes that the scan has
    /// not seen survive. After an error, deleted entries stay deleted.
    #[must_use]
    pub fn clear(&self, options: ScanOptions) -> Clear {
        Clear {
            bucket: self.clone(),
            options,
        }
    }
}

impl Clear {
    /// Runs the operation. `advance` receives the number of deleted keys so far.
    ///
    /// # Errors
    /// The same as for a scan and a delete.
    pub async fn telling(self, advance: &(dyn Fn(u64) + Send + Sync)) -> Result<u64> {
        let mut cleared = 0;
        let ended = self.run(&mut cleared, advance).await;
        ended.map_err(|error| {
            let applied = cleared > 0 || error.maybe_applied();
            error.maybe_applied_if(applied)
        })?;
        Ok(cleared)
    }

    /// Keeps the values that `get_or_set` is computing from being stored.
    async fn invalidate(&self, limit: TimeLimit) -> Result<()> {
        let resolved = self
            .bucket
            .resolve_or_wait(self.bucket.deadline(limit.left()?)?)
            .await?;
        if resolved.kind != Kind::Strong {
            return Ok(());
        }
        let locks = ScanOptions {
            prefix: Inner::Computing.prefix(),
            read: self.options.read.clone(),
            ..ScanOptions::default()
        };
        let mut locks = self.bucket.scan(locks);
        while let Some(lock) = locks.next_within(limit).await? {
            let Some(key) =
                inner::name(&lock.key).filter(|key| key.starts_with(&self.options.prefix))
            else {
                continue;
            };
            // A delete ends the lock of the computation. With this condition, it removes no value.
            let condition = Some(Condition::Absent);
            let options = WriteOptions {
                condition,
                timeout: limit.left()?,
                event_loop: true,
                ..WriteOptions::default()
            };
            match self
                .bucket
                .delete(lock.key.slice_ref(key))
                .options(options)
                .await
            {
                Err(error) if error.kind() != ErrorKind::ConditionFailed => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    async fn run(self, cleared: &mut u64, advance: &(dyn Fn(u64) + Send + Sync)) -> Result<()> {
        let limit = self.bucket.time_limit(self.options.read.timeout)?;
        let write = WriteOptions {
            consistency: self.options.read.consistency,
            sloppy: self.options.read.sloppy,
            event_loop: self.options.read.event_loop,
            ..WriteOptions::default()
        };
        let delete = |item: ScanItem, timeout| {
            let entry = item.entry;
            let write = WriteOptions {
                timeout,
                ..write.clone()
            };
            // A value that was written since the scan stays.
            let write = match entry.version() {
                Some(version) => WriteOptions {
                    condition: Some(Condition::Version(version)),
                    ..write
                },
                None => WriteOptions {
                    context: Some(entry.context().clone()),
                    ..write
                },
            };
            self.bucket.delete(item.key).options(write).into_future()
        };
        self.invalidate(limit).await?;
        let mut scan = self.bucket.scan(self.options).with_collections();
        while let Some(first) = scan.next_within(limit).await? {
            // The rest of the page is already buffered.
            let items = std::iter::once(first).chain(std::iter::from_fn(|| scan.buffered()));
            let timeout = limit.left()?;
            for deleted in join_all(items.take(CONCURRENCY).map(|item| delete(item, timeout))).await
            {
                match deleted {
                    Ok(_) => *cleared += 1,
                    Err(error) if error.kind() == ErrorKind::ConditionFailed => {}
                    Err(error) => return Err(error.maybe_applied_if(true)),
                }
                advance(*cleared);
            }
        }
        Ok(())
    }
}

impl IntoFuture for Clear {
    type Output = Result<u64>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            self.telling(&|_| {})
                .await
                .map_err(|error| error.during("clear"))
        })
    }
}
