//! Counting keys: a scan that keeps no items.

use std::future::IntoFuture;

use super::bucket::Bucket;
use super::options::ScanOptions;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::Result;

/// See [`Bucket::count`].
#[derive(Debug)]
pub struct Count {
    bucket: Bucket,
    options: ScanOptions,
}

impl Bucket {
    /// Counts the keys that have a value.
    #[must_use]
    pub fn count(&self, options: ScanOptions) -> Count {
        Count {
            bucket: self.clone(),
            options,
        }
    }
}

impl Count {
    async fn run(self) -> Result<u64> {
        let limit = self.bucket.time_limit(self.options.read.timeout)?;
        let mut scan = self.bucket.scan(self.options);
        let mut count = 0;
        while let Some(first) = scan.next_within(limit).await? {
            let page = std::iter::once(first).chain(std::iter::from_fn(|| scan.buffered()));
            // Keys with conflicting siblings count too.
            count += page
                .filter(|item| !item.entry.siblings().is_empty())
                .count() as u64;
        }
        Ok(count)
    }
}

impl IntoFuture for Count {
    type Output = Result<u64>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.run().await.map_err(|error| error.during("count")) })
    }
}
