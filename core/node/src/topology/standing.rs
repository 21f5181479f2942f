//! This node's standing in the cluster: whether it is about to leave or has left, which members it misses, and
//! what it must note on disk before it follows a new topology.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::NodeTopology;
use crate::lifecycle::renew;
use ringkeep_base::error::Result;
use ringkeep_base::ids::{Epoch, NodeNumber};
use ringkeep_client::TopologySource;
use ringkeep_replica::{Lease, Replica};
use ringkeep_ring::{Departure, Topology};
use ringkeep_storage::key::meta_key;
use ringkeep_storage::{Batch, Engine};

/// Exists once this node has stored a topology in which it has left or was removed.
const FORMER: &str = "node/former";
/// The last value of `Member::skipped` for which this node has marked its copies.
const SKIPPED: &str = "node/skipped";

#[derive(Debug, Default)]
pub(crate) struct Standing {
    /// The number of callers that want this node to leave now.
    closing: AtomicUsize,
    /// Whether this node was asked to leave since it started.
    is_leaving: AtomicBool,
    /// Whether it has left, but still forwards the operations of its application as a client.
    has_left: AtomicBool,
    /// The members that are not up, each since when.
    missed: Mutex<BTreeMap<NodeNumber, Instant>>,
}

/// Tells other members that this node is about to leave, until it is dropped.
pub(crate) struct Closing<'a>(&'a Standing);

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        self.0.closing.fetch_sub(1, Ordering::AcqRel);
    }
}

impl Standing {
    pub(crate) fn announce_closing(&self) -> Closing<'_> {
        self.closing.fetch_add(1, Ordering::AcqRel);
        Closing(self)
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Acquire) > 0
    }

    pub(crate) fn begin_leave(&self) {
        self.is_leaving.store(true, Ordering::Release);
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::Acquire)
    }

    /// Returns whether this is news.
    pub(crate) fn end_leave(&self) -> bool {
        !self.has_left.swap(true, Ordering::AcqRel)
    }

    pub(crate) fn has_left(&self) -> bool {
        self.has_left.load(Ordering::Acquire)
    }
}

/// Whether the node of this engine has left its cluster or was removed.
pub(crate) fn is_former_member(engine: &dyn Engine) -> Result<bool> {
    Ok(engine.get(&meta_key(FORMER))?.is_some())
}

/// Marks all copies as recovering if this node has become an owner while it was down. Call it before the node
/// serves under this topology.
pub(crate) async fn renew_if_skipped(replica: &Replica, lease: &Lease, topology: &Topology) -> Result<()> {
    let skipped = topology.members.get(&replica.number()).map(|member| member.skipped);
    let Some(skipped) = skipped.filter(|epoch| *epoch != Epoch::default()) else { return Ok(()) };
    let (engine, skipped) = (replica.engine(), Bytes::from(skipped.to_string()));
    if engine.get(&meta_key(SKIPPED))?.as_ref() != Some(&skipped) {
        renew(replica, lease, topology, true).await?;
        let mut batch = Batch::new();
        batch.put(meta_key(SKIPPED), skipped);
        engine.apply(batch)?;
    }
    Ok(())
}

impl NodeTopology {
    /// Notes a departure of this node in the batch that stores the next topology.
    pub(super) fn note_departure(&self, next: &Topology, batch: &mut Batch) {
        let Some(before) = self.current() else { return };
        let Some(me) = before.member_with_id(&self.id).map(|member| member.number) else { return };
        if next.departing.get(&me) == Some(&Departure::Leaving) && !before.departing.contains_key(&me) {
            self.standing.begin_leave();
        }
        if next.is_removed(me) || next.member_with_id(&self.id).is_none() {
            batch.put(meta_key(FORMER), Bytes::from_static(b"1"));
        }
    }

    /// The members that this node suspects or has never heard, each with the duration. It counts from the first
    /// call that found the member so.
    pub(crate) fn missed(&self) -> BTreeMap<NodeNumber, Duration> {
        let absent = self.with_members(|members| members.absent()).unwrap_or_default();
        let (mut missed, now) = (self.standing.missed.lock(), self.env.now());
        missed.retain(|node, _| absent.contains(node));
        absent
            .into_iter()
            .map(|node| (node, now.saturating_duration_since(*missed.entry(node).or_insert(now))))
            .collect()
    }
}
