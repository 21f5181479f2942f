//! Clients that fill a bucket that evicts, and invalidate values while `get_or_set` computes them.

use bytes::Bytes;
use futures_util::future::join;
use ringkeep::{Bucket, ScanOptions};

use super::Run;

pub(super) const MAX_BYTES: u64 = 20_000;
const BOUNDED: &str = "a cache knows its size, and stays within max_bytes";
const NEVER_STALE: &str = "a value from before a delete is not stored";

impl Run<'_> {
    pub(super) async fn use_cache(&self, bucket: &Bucket) {
        let filling = async {
            while self.is_on() {
                let value = vec![0; usize::try_from(self.below(2_000)).unwrap_or(0)];
                drop(bucket.put(format!("page{}", self.below(200)), value).await);
                self.sleep_ms(self.below(50)).await;
            }
        };
        join(filling, self.invalidate(bucket)).await;
    }

    async fn invalidate(&self, bucket: &Bucket) {
        while self.is_on() {
            let key = format!("page-{}", self.world.env.random());
            let deleting = bucket.delete(key.clone());
            let compute = async move || deleting.await.map(|_| Bytes::from("stale"));
            drop(bucket.strong().get_or_set(key.clone(), compute).await);
            let found = bucket.get(key).await;
            self.expect(!matches!(found, Ok(Some(_))), NEVER_STALE, || {
                format!("{found:?}")
            });
            self.sleep_ms(self.below(300)).await;
        }
    }

    pub(super) async fn check_cache(&self, bucket: &Bucket) {
        self.sleep_ms(12_000).await;
        let mut scan = bucket.scan(ScanOptions {
            prefix: "page".into(),
            ..ScanOptions::default()
        });
        let mut stored = 0;
        while let Some(item) = scan.next().await.expect("the faults are over") {
            stored +=
                u32::try_from(item.key.len() + item.entry.siblings()[0].bytes.len()).unwrap_or(0);
        }
        self.sleep_ms(6_000).await;
        let cluster = &self.world.cluster;
        let counted: f64 = cluster
            .numbers()
            .map(|node| cluster.node(node).metrics()["cache_bytes"])
            .sum();
        let holds = u64::from(stored) <= MAX_BYTES && (counted - f64::from(stored)).abs() < 1.0;
        self.expect(holds, BOUNDED, || {
            format!("{stored} bytes are stored, and {counted} counted")
        });
    }
}
