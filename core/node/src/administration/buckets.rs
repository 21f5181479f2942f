//! Drops buckets by agreement of the voters. After a drop, this node waits until every member has deleted
//! the data.

use std::sync::Arc;

use super::Administration;
use super::repairing::no_bucket_named;
use super::tasks::{Body, Progress, body};
use ringkeep_base::Backoff;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::BucketId;
use ringkeep_membership::chain::TopologyChange;
use ringkeep_peers::{AdminOperation, TopologySource, no_cluster};
use ringkeep_ring::BucketSettings;

/// Pauses between two looks at the engines.
const BACKOFF: Backoff = Backoff::from_ms(10, 250);

impl Administration {
    /// Finds a bucket by name. Asks the voters before it reports that there is none.
    ///
    /// # Errors
    /// `NoSuchBucket`. `QuorumUnavailable` without a cluster, or without most voters.
    pub(super) async fn bucket_by_name(
        &self,
        name: &str,
        deadline: Deadline,
    ) -> Result<BucketSettings> {
        let mut verified = None;
        loop {
            let topology = self.topology.current().ok_or_else(no_cluster)?;
            if let Some(settings) = topology.bucket_named(name) {
                return Ok(settings.clone());
            }
            if verified == Some(topology.epoch) {
                return Err(no_bucket_named(name));
            }
            self.topology.verify(deadline).await?;
            verified = Some(topology.epoch);
        }
    }

    /// Drops a bucket by agreement, before this returns. The returned task waits until every member has
    /// deleted its data. A member that is down keeps the task open. It deletes its data when it is back,
    /// with or without the task.
    ///
    /// # Errors
    /// `NoSuchBucket`, `InvalidArgument` for the default bucket, and errors of `propose`.
    pub(super) async fn drop_bucket_body(
        self: &Arc<Self>,
        name: &str,
        deadline: Deadline,
    ) -> Result<Body> {
        self.topology.verify_latest(deadline).await?;
        let bucket = self.bucket_by_name(name, deadline).await?.id;
        self.change(&TopologyChange::DropBucket(bucket), deadline)
            .await?;
        let admin = Arc::clone(self);
        Ok(body(async move |progress| {
            let operation = AdminOperation::Sweep { bucket: bucket.0 };
            admin.run_parts(&operation, "deleted it", &progress).await
        }))
    }

    /// Prepares this member's part of a drop. Its engines delete the data in any case, so the part only waits.
    ///
    /// # Errors
    /// `InvalidArgument` if the bucket was not dropped, as far as this node knows.
    pub(super) fn await_swept_body(self: &Arc<Self>, bucket: BucketId) -> Result<Body> {
        let topology = self.topology.current().ok_or_else(no_cluster)?;
        if !topology.has_dropped(bucket) {
            return Err(Error::invalid(format!(
                "this node knows of no drop of bucket number {bucket}"
            )));
        }
        let admin = Arc::clone(self);
        Ok(body(async move |progress: Progress| {
            let mut backoff = BACKOFF;
            while !admin.serving()?.has_swept(topology.epoch) {
                progress.set(0.0, "it is still deleting the data");
                admin.env.sleep(backoff.pause()).await;
            }
            Ok(())
        }))
    }
}
