//! Makes sure that a shard has a leader, wherever that is, by sending it an empty transaction.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::sync::Arc;

use super::transact::Leader;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_peers::current;
use ringkeep_ring::Topology;
use ringkeep_ring::shard::ShardId;
use ringkeep_wire::strong::{Answer, Transact, Transaction};
use ringkeep_wire::{Request, Response};

/// How many redirects to another leader are followed before the shard is left for the next round.
const HOPS: usize = 4;

impl Leader {
    /// Returns once the shard has a leader in the current epoch and all its batches are committed.
    pub(crate) async fn barrier(
        self: &Arc<Self>,
        shard: ShardId,
        topology: &Topology,
        deadline: Deadline,
    ) -> Result<()> {
        let Answer::NotLeader(mut leader) = self.transact_own(shard, [], deadline).await? else {
            return Ok(());
        };
        for _ in 0..HOPS {
            // That of the last change of the owners, or the current one while a lost member is removed.
            let epoch = topology.required_epoch(
                self.replicas
                    .owners_changed(shard, &*current(self.deps.source.as_ref())?),
            );
            let timeout_ms =
                u32::try_from(self.limits.peer_timeout.as_millis()).unwrap_or(u32::MAX);
            let ask = Transact::new(
                shard.bucket,
                epoch,
                timeout_ms,
                [Transaction::new(shard.partition, [])].into(),
            );
            let response = self
                .deps
                .peers
                .call(leader, Request::Transact(ask), deadline)
                .await?
                .into_result()?;
            let Response::Transacted(mut answers) = response else {
                break;
            };
            match answers.pop() {
                Some(Answer::Transacted(_)) => return Ok(()),
                Some(Answer::NotLeader(other)) => leader = other,
                Some(Answer::Failed(error)) => return Err(error),
                _ => break,
            }
        }
        Err(behind())
    }
}

pub(crate) fn behind() -> Error {
    Error::new(
        ErrorKind::QuorumUnavailable,
        "the shard has no leader yet, or is being copied",
    )
}
