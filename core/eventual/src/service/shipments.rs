//! Receives records from another data centre, many in one message. This node merges those that it owns, and
//! forwards them to the other owners in its data centre.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::oneshot;

use super::ReplicaService;
use crate::replica::is_left_out;
use ringkeep_base::error::Result;
use ringkeep_base::ids::{NodeNumber, Time};
use ringkeep_peers::no_cluster;
use ringkeep_ring::Topology;
use ringkeep_wire::{Request, Response, ShippedRecord};

/// The confirmations for a shipment.
struct Confirmed {
    masks: Vec<u8>,
    /// The highest clock of an owner that rejected a record as too old.
    stale: Option<Time>,
}

impl Confirmed {
    fn take(&mut self, (record, shipped): (usize, &ShippedRecord), owner: usize, reply: &Result<Response>) {
        match reply {
            Ok(Response::Applied { winner, .. }) if !is_left_out(*winner, &shipped.record) => {
                if let Some(mask) = self.masks.get_mut(record) {
                    *mask |= 1_u8.checked_shl(u32::try_from(owner).unwrap_or(u32::MAX)).unwrap_or(0);
                }
            }
            Ok(Response::StaleRecord { now }) => self.stale = self.stale.max(Some(*now)),
            // The sender keeps its hint and sends the record again.
            _ => {}
        }
    }
}

impl ReplicaService {
    /// Merges and forwards the records of a shipment, and returns which owners have which record. A record
    /// with an outdated epoch is confirmed by none. If all are outdated, the response is `StaleEpoch`.
    ///
    /// # Errors
    /// `InvalidArgument` if a record exceeds a limit.
    pub async fn take_shipment(&self, records: Vec<ShippedRecord>) -> Result<Response> {
        for shipped in &records {
            self.checks.key(&shipped.key)?;
            self.checks.record(&shipped.record)?;
        }
        let topology = self.context.source.current().ok_or_else(no_cluster)?;
        let is_stale = |shipped: &ShippedRecord| {
            matches!(self.checks.current(shipped.route), Err(Response::StaleEpoch { .. }))
        };
        if !records.is_empty() && records.iter().all(is_stale) {
            return Ok(Response::StaleEpoch { epoch: topology.epoch });
        }
        let mut confirmed = Confirmed { masks: vec![0; records.len()], stale: None };
        // Forward first, so that the others merge while this node does.
        let mut forwarded = Vec::new();
        let deadline =
            self.context.env.deadline(Duration::from_millis(self.context.settings.timeouts.peer_ms));
        let me = self.context.replica.number();
        for (record, shipped) in records.iter().enumerate() {
            for (owner, node) in shipped.owners.iter().copied().enumerate() {
                if node == me || !self.is_beside(&topology, node, shipped) {
                    if !topology.members.contains_key(&node) {
                        self.rejections.report(
                            "unknown_member",
                            None,
                            &format!("a record for n{node}, which is not a member"),
                        );
                    }
                    continue;
                }
                let (sender, receiver) = oneshot::channel();
                // The receiver may be gone.
                let done = Box::new(move |reply| drop(sender.send(reply)));
                self.context.peers.submit(node, apply_of(shipped), deadline, done);
                forwarded.push(((record, shipped), owner, receiver));
            }
        }
        self.keep_shipped(me, &records, &mut confirmed).await;
        for (record, owner, receiver) in forwarded {
            if let Ok(reply) = receiver.await {
                confirmed.take(record, owner, &reply);
            }
        }
        let now = confirmed.stale.unwrap_or_else(|| self.context.replica.now());
        Ok(Response::Shipped { confirmed: confirmed.masks, epoch: topology.epoch, now })
    }

    /// Merges the records that this node owns, and waits for the disk once. If this node cannot store them,
    /// for example on a full disk, the other owners' confirmations still count.
    async fn keep_shipped(&self, me: NodeNumber, records: &[ShippedRecord], confirmed: &mut Confirmed) {
        let mut kept = BTreeMap::new();
        for (record, shipped) in records.iter().enumerate() {
            let Some(owner) = shipped.owners.iter().position(|node| *node == me) else { continue };
            match self.merge(shipped.route, &shipped.key, shipped.captured, &shipped.record).await {
                Ok(Ok(merged)) => drop(kept.insert((record, owner), merged)),
                Ok(Err(refusal)) => confirmed.take((record, shipped), owner, &Ok(refusal)),
                Err(error) => confirmed.take((record, shipped), owner, &Err(error)),
            }
        }
        let Some(last) = kept.values().map(|merged| merged.lsn).max() else { return };
        if self.stored(last).await.is_err() {
            return;
        }
        for ((record, owner), merged) in kept {
            let Some(shipped) = records.get(record) else { continue };
            confirmed.take((record, shipped), owner, &self.applied(shipped.route, merged.winner));
        }
    }

    /// Whether a node owns a record and is in this node's data centre.
    fn is_beside(&self, topology: &Topology, node: NodeNumber, shipped: &ShippedRecord) -> bool {
        let centre = |node| topology.data_centre_of(node);
        let owns = topology.buckets.get(&shipped.route.bucket).is_some_and(|bucket| {
            u32::from(shipped.route.partition.0) < topology.partitions
                && topology.owners(shipped.route.partition, bucket).contains(&node)
        });
        owns && centre(node).is_some() && centre(node) == centre(self.context.replica.number())
    }
}

fn apply_of(shipped: &ShippedRecord) -> Request {
    Request::Apply {
        route: shipped.route,
        key: shipped.key.clone(),
        captured: shipped.captured,
        record: shipped.record.clone(),
    }
}
