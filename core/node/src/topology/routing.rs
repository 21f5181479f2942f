//! Lets a node with a broken disk follow the cluster. It cannot store a new topology, so it must not act under
//! it as an owner or a voter. But like a client, it can use that topology to send requests to other members.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::NodeTopology;
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::Result;
use ringkeep_base::ids::{BucketId, Epoch};
use ringkeep_base::sync::Mutex;
use ringkeep_peers::TopologySource;
use ringkeep_ring::Topology;

/// A topology that the disk has refused or is slow to store, if it is newer than the current one.
#[derive(Debug, Default)]
pub(super) struct Unstored {
    /// Lets requests skip the lock while `topology` is `None`.
    is_set: AtomicBool,
    topology: Mutex<Option<Arc<Topology>>>,
}

impl Unstored {
    pub(super) fn get(&self) -> Option<Arc<Topology>> {
        if self.is_set.load(Ordering::Acquire) {
            self.topology.lock().clone()
        } else {
            None
        }
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut Option<Arc<Topology>>)) {
        let mut topology = self.topology.lock();
        change(&mut topology);
        self.is_set.store(topology.is_some(), Ordering::Release);
    }
}

/// The topology by which a node finds the owners of keys: the newest one, whether it is stored or not.
#[derive(Debug)]
pub(crate) struct Routing(pub(crate) Arc<NodeTopology>);

impl TopologySource for Routing {
    fn current(&self) -> Option<Arc<Topology>> {
        self.0.newest()
    }

    fn refresh(&self, least: Epoch, deadline: Deadline) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let is_unstored = || {
                self.0
                    .unstored
                    .get()
                    .is_some_and(|unstored| unstored.epoch >= least)
            };
            if is_unstored() {
                return Ok(());
            }
            match self.0.refresh(least, deadline).await {
                Err(_) if is_unstored() => Ok(()),
                refreshed => refreshed,
            }
        })
    }
}

impl NodeTopology {
    /// The newest topology that this node has seen, whether it is stored or not.
    pub(crate) fn newest(&self) -> Option<Arc<Topology>> {
        self.unstored_or(self.current())
    }

    /// Like `newest`, for a caller that has fetched the stored topology.
    pub(crate) fn unstored_or(&self, stored: Option<Arc<Topology>>) -> Option<Arc<Topology>> {
        self.unstored.get().or(stored)
    }

    /// Remembers a topology that the disk has refused, or is slow to store.
    pub(super) fn keep_unstored(&self, topology: Topology) {
        self.unstored.update(|unstored| {
            let is_newer = unstored
                .as_ref()
                .is_none_or(|old| old.epoch < topology.epoch);
            if is_newer && self.is_behind(topology.epoch) {
                *unstored = Some(Arc::new(topology));
            }
        });
    }

    /// Whether other members must coordinate scans: the disk has refused a newer topology, or this node has left.
    pub(crate) fn is_outdated(&self) -> bool {
        self.unstored.get().is_some() || self.standing.has_left()
    }

    /// Whether a refused topology changes the owners of a key. Other members must then coordinate its requests.
    pub(crate) fn is_outdated_for(&self, bucket: BucketId, key: &[u8]) -> bool {
        self.unstored.get().is_some_and(|unstored| {
            let partition = unstored.partition_of(bucket, key);
            let changed = unstored
                .buckets
                .get(&bucket)
                .map(|bucket| unstored.changed_for(partition, bucket));
            changed.is_some_and(|changed| self.is_behind(changed))
        })
    }
}
