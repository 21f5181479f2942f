//! Drops buckets by agreement of the voters. After a drop, this node asks every member whether it has deleted
//! the data.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::Administration;
use super::repairing::{no_bucket_named, share};
use super::tasks::{Body, Progress, body};
use ringkeep_base::Backoff;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::Result;
use ringkeep_base::ids::{Epoch, NodeNumber};
use ringkeep_membership::chain::TopologyChange;
use ringkeep_peers::{TopologySource, ask_member, no_cluster};
use ringkeep_ring::BucketSettings;
use ringkeep_wire::control::{self, Kind};

/// Pauses between two rounds of questions.
const BACKOFF: Backoff = Backoff::from_ms(10, 1_000);

impl Administration {
    /// Finds a bucket by name. Asks other members before it reports that there is none.
    ///
    /// # Errors
    /// `NoSuchBucket`. `QuorumUnavailable` before this node belongs to a cluster.
    pub(super) async fn bucket_by_name(
        &self,
        name: &str,
        deadline: Deadline,
    ) -> Result<BucketSettings> {
        let find = || -> Result<Option<BucketSettings>> {
            let topology = self.topology.current().ok_or_else(no_cluster)?;
            Ok(topology.bucket_named(name).cloned())
        };
        if let Some(settings) = find()? {
            return Ok(settings);
        }
        // If no other member answers, this node's topology decides.
        let _refreshed = self.topology.refresh(Epoch::default(), deadline).await;
        find()?.ok_or_else(|| no_bucket_named(name))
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
        let bucket = self.bucket_by_name(name, deadline).await?.id;
        let epoch = self
            .agreement
            .propose(&TopologyChange::DropBucket(bucket), deadline)
            .await?
            .epoch;
        let admin = Arc::clone(self);
        Ok(body(async move |progress| {
            admin.await_sweeps(epoch, &progress).await
        }))
    }

    /// Waits until every member has deleted the buckets that were dropped up to an epoch.
    async fn await_sweeps(self: &Arc<Self>, epoch: Epoch, progress: &Progress) -> Result<()> {
        let mut swept = BTreeSet::new();
        let mut backoff = BACKOFF;
        loop {
            let topology = self.topology.current().ok_or_else(no_cluster)?;
            let mut first_reason = None;
            for (node, member) in &topology.members {
                if swept.contains(node) {
                    continue;
                }
                match self.has_swept(*node, epoch).await {
                    Ok(true) => {
                        swept.insert(*node);
                    }
                    Ok(false) => {
                        first_reason.get_or_insert_with(|| {
                            format!("n{node} ({}) is still deleting it", member.id)
                        });
                    }
                    Err(error) => {
                        let reason = format!(
                            "n{node} ({}) does not answer: {}",
                            member.id,
                            error.message()
                        );
                        first_reason.get_or_insert(reason);
                    }
                }
            }
            let total = topology.members.len();
            let done = topology
                .members
                .keys()
                .filter(|node| swept.contains(node))
                .count();
            if done == total {
                return Ok(());
            }
            let reason = first_reason
                .map(|reason| format!(": {reason}"))
                .unwrap_or_default();
            progress.set(
                share(done, total),
                format!("{done} of {total} members have deleted it{reason}"),
            );
            self.env.sleep(backoff.pause()).await;
        }
    }

    async fn has_swept(&self, node: NodeNumber, epoch: Epoch) -> Result<bool> {
        let serving = self.serving()?;
        if serving.number == node {
            return Ok(serving.has_swept(epoch));
        }
        let deadline = self
            .env
            .deadline(Duration::from_millis(self.settings.timeouts.peer_ms));
        let status = Kind::SweepStatus(control::SweepStatus { epoch });
        match ask_member(&self.peers, node, status, deadline).await? {
            Kind::SweepReply(reply) => Ok(reply.swept),
            _ => Err(control::unexpected_reply("a question about a sweep")),
        }
    }

    /// Answers whether this node has deleted the buckets that were dropped up to an epoch.
    pub(crate) async fn answer_sweep(&self, status: control::SweepStatus) -> Result<Kind> {
        let epoch = status.epoch;
        self.topology.catch_up(epoch).await;
        let swept = self.serving()?.has_swept(epoch);
        Ok(Kind::SweepReply(control::SweepReply { swept }))
    }
}
