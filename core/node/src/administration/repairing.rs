//! Runs a repair as a task. Every member compares its own copies with the other owners', and this node follows
//! their progress. A member that is down keeps the repair open until it is back.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Administration;
use super::tasks::{Body, Progress, body};
use ringkeep_base::Backoff;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, PartitionId, Time};
use ringkeep_engines::{DAMAGE_UNREPAIRED, end_pending_damage};
use ringkeep_membership::chain::TopologyChange;
use ringkeep_peers::{AdminOperation, TopologySource};
use ringkeep_ring::Kind;
use ringkeep_storage::Batch;
use ringkeep_storage::key::meta_key;

impl Administration {
    /// Prepares a repair of one eventual bucket or of all, at every member. A repair of all also accepts the
    /// loss of data that was reported when it began, and gives up the restores that were unfinished then.
    ///
    /// # Errors
    /// `NoSuchBucket`, and `InvalidArgument` for a strong bucket.
    pub(super) async fn repair_body(
        self: &Arc<Self>,
        bucket: Option<String>,
        deadline: Deadline,
    ) -> Result<Body> {
        self.bucket_to_compare(bucket.as_deref(), deadline).await?;
        let admin = Arc::clone(self);
        let reported = if bucket.is_none() {
            self.topology.current()
        } else {
            None
        };
        Ok(body(async move |progress: Progress| {
            let operation = AdminOperation::Compare { bucket };
            admin.run_parts(&operation, "compared", &progress).await?;
            if let Some(reported) = reported {
                admin.accept_loss(&reported.lost).await?;
                admin.give_up_restores(&reported.restoring).await?;
            }
            Ok(())
        }))
    }

    /// The partitions whose data is reported as lost.
    fn lost(&self) -> BTreeSet<PartitionId> {
        self.topology
            .current()
            .map(|topology| topology.lost.clone())
            .unwrap_or_default()
    }

    /// Ends the report of lost data, unless more was lost in the meantime.
    async fn accept_loss(self: &Arc<Self>, known: &BTreeSet<PartitionId>) -> Result<()> {
        if known.is_empty() || *known != self.lost() {
            return Ok(());
        }
        let deadline = self.env.deadline(self.settings.timeout());
        self.agreement
            .propose(&TopologyChange::AcceptLoss, deadline)
            .await
            .map(drop)
    }

    async fn give_up_restores(self: &Arc<Self>, backups: &BTreeSet<u64>) -> Result<()> {
        if backups.is_empty() {
            return Ok(());
        }
        let deadline = self.env.deadline(self.settings.timeout());
        let change = TopologyChange::EndRestores(backups.clone(), Time::default());
        self.agreement.propose(&change, deadline).await.map(drop)
    }

    /// Prepares this member's part of a repair.
    ///
    /// # Errors
    /// The same as for `repair_body`.
    pub(super) async fn compare_body(
        self: &Arc<Self>,
        bucket: Option<&str>,
        deadline: Deadline,
    ) -> Result<Body> {
        let bucket = self.bucket_to_compare(bucket, deadline).await?;
        let accepts_damage =
            bucket.is_none() && self.engine.get(&meta_key(DAMAGE_UNREPAIRED))?.is_some();
        let engine = Arc::clone(&self.engine);
        let scheduler = Arc::clone(&self.serving()?.eventual.scheduler);
        let bucket_engines = self.serving()?.engines();
        let env = self.env.clone();
        Ok(body(async move |progress: Progress| {
            let noted = scheduler.note(bucket)?;
            let mut backoff = Backoff::from_ms(10, 250);
            loop {
                let pending = scheduler.left_of(&noted);
                if pending.is_empty() {
                    break;
                }
                let detail = scheduler.why_left(&pending);
                progress.set(share(noted.len() - pending.len(), noted.len()), detail);
                env.sleep(backoff.pause()).await;
            }
            if accepts_damage {
                let mut batch = Batch::new();
                batch.delete(meta_key(DAMAGE_UNREPAIRED));
                engine.apply(batch)?;
                end_pending_damage(engine.as_ref(), &bucket_engines)?;
            }
            Ok(())
        }))
    }

    async fn bucket_to_compare(
        &self,
        name: Option<&str>,
        deadline: Deadline,
    ) -> Result<Option<BucketId>> {
        let Some(name) = name else { return Ok(None) };
        let bucket = self.bucket_by_name(name, deadline).await?;
        if bucket.kind == Kind::Strong {
            return Err(Error::invalid(format!(
                "bucket {name:?} is strong and needs no repair: its leaders keep all replicas up to date"
            )));
        }
        Ok(Some(bucket.id))
    }
}

/// The error for an unknown bucket.
pub(super) fn no_bucket_named(name: &str) -> Error {
    Error::new(
        ErrorKind::NoSuchBucket,
        format!("bucket {name:?} does not exist: check its name, or create it"),
    )
}

/// A fraction from 0 to 1.
#[expect(clippy::cast_precision_loss, reason = "a share for people")]
pub(super) fn share(done: usize, total: usize) -> f64 {
    if total == 0 {
        1.0
    } else {
        done as f64 / total as f64
    }
}
