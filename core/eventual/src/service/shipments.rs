//! Receives a shipment from another data centre, and passes each of its batches to its owners in this one.

use std::time::Duration;

use futures_util::future::join_all;

use super::ReplicaService;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::NodeNumber;
use ringkeep_peers::current;
use ringkeep_ring::Topology;
use ringkeep_wire::{Ingest, Request, Response, ShippedBatch};

impl ReplicaService {
    /// Delivers the batches of a shipment, and returns which owners have which record. No owner confirms a batch
    /// with an outdated epoch. If all are outdated, the response is `StaleEpoch`.
    ///
    /// # Errors
    /// `QuorumUnavailable` before there is a topology.
    pub async fn take_shipment(&self, batches: &[ShippedBatch]) -> Result<Response> {
        let topology = current(self.context.source.as_ref())?;
        let is_stale = |shipped: &ShippedBatch| {
            matches!(
                self.checks.current(shipped.batch.route),
                Err(Response::StaleEpoch { .. })
            )
        };
        if !batches.is_empty() && batches.iter().all(is_stale) {
            return Ok(Response::StaleEpoch {
                epoch: topology.epoch,
            });
        }
        let deliveries = batches.iter().map(|ShippedBatch { owners, batch }| {
            join_all(
                owners
                    .iter()
                    .map(|owner| self.pass_on(&topology, *owner, batch)),
            )
        });
        let mut confirmed = Vec::new();
        let mut stale = None;
        for (shipped, replies) in batches.iter().zip(join_all(deliveries).await) {
            // One for each record. Bit `i` is set if the `i`-th owner of the batch has stored it.
            let mut masks = vec![0; shipped.batch.records.len()];
            for (owner, reply) in replies.into_iter().enumerate() {
                match reply {
                    Ok(Response::Shipped { confirmed, .. }) => {
                        for (mask, has) in masks.iter_mut().zip(confirmed) {
                            *mask |= (has & 1) << owner;
                        }
                    }
                    Ok(Response::StaleRecord { now }) => stale = stale.max(Some(now)),
                    // The sender keeps its hints and sends the records again.
                    _ => {}
                }
            }
            confirmed.extend(masks);
        }
        let now = stale.unwrap_or_else(|| self.context.replica.clock.now());
        Ok(Response::Shipped {
            confirmed,
            epoch: topology.epoch,
            now,
        })
    }

    /// Passes a batch to an owner in this data centre, which may be this node.
    async fn pass_on(
        &self,
        topology: &Topology,
        owner: NodeNumber,
        batch: &Ingest,
    ) -> Result<Response> {
        let me = self.context.replica.number();
        if owner == me {
            return self.ingest(batch).await;
        }
        if !topology.members.contains_key(&owner) {
            let reason = format!("a record for n{owner}, which is not a member");
            self.rejections.report("unknown_member", None, &reason);
        }
        if topology.data_centre_of(owner) != topology.data_centre_of(me) {
            return Err(Error::invalid(format!(
                "n{owner} is not in this data centre"
            )));
        }
        let deadline = self.context.env.deadline(Duration::from_millis(
            self.context.settings.timeouts.peer_ms,
        ));
        self.context
            .peers
            .call(owner, Request::Ingest(batch.clone()), deadline)
            .await
    }
}
