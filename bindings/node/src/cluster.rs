//! The testing cluster behind `node/lib/testing.js`.

use std::rc::Rc;
use std::time::Duration;

use napi_derive::napi;
use ringkeep_surface::ClusterHandle;

use crate::arguments;
use crate::event_loop::ThreadState;
use crate::store::Store;

/// Default time limit of `settle`. Generous, because tests often run on busy machines.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster of real nodes in this process, for tests.
#[napi]
pub struct Cluster {
    thread: Rc<ThreadState>,
    cluster: ClusterHandle,
}

impl Cluster {
    pub(crate) fn new(thread: Rc<ThreadState>, cluster: ClusterHandle) -> Self {
        Self { thread, cluster }
    }
}

#[napi]
impl Cluster {
    /// Returns the current handle of the node at `index`.
    #[napi]
    pub fn node(&self, index: u32) -> Option<Store> {
        let node = self.cluster.nodes().into_iter().nth(to_usize(index))?;
        Some(Store::new(Rc::clone(&self.thread), node))
    }

    /// Connects a client.
    #[napi]
    pub fn client(&self, id: u32) -> i64 {
        self.thread
            .start_elsewhere(id, || Ok(self.cluster.client()))
    }

    /// Kills a node like `kill -9`.
    #[napi]
    pub fn kill(&self, id: u32, index: u32) -> i64 {
        self.thread
            .start_elsewhere(id, || Ok(self.cluster.kill(to_usize(index))))
    }

    /// Restarts a killed member.
    #[napi]
    pub fn restart(&self, id: u32, index: u32) -> i64 {
        self.thread
            .start_elsewhere(id, || Ok(self.cluster.restart(to_usize(index))))
    }

    /// Cuts the network between groups of nodes.
    #[napi]
    pub fn partition(&self, id: u32, groups: Vec<Vec<u32>>) -> i64 {
        let groups = groups
            .into_iter()
            .map(|group| group.into_iter().map(to_usize).collect())
            .collect();
        self.thread
            .start_elsewhere(id, || Ok(self.cluster.partition(groups)))
    }

    /// Reconnects all nodes.
    #[napi]
    pub fn heal(&self, id: u32) -> i64 {
        self.thread.start_elsewhere(id, || Ok(self.cluster.heal()))
    }

    /// Waits until all replicas have converged.
    #[napi]
    pub fn settle(&self, id: u32, timeout_ms: Option<f64>) -> i64 {
        let settle = || {
            Ok(self
                .cluster
                .settle(arguments::timeout(timeout_ms)?.unwrap_or(SETTLE_TIMEOUT)))
        };
        self.thread.start_elsewhere(id, settle)
    }

    /// Closes all nodes.
    #[napi]
    pub fn close(&self, id: u32) -> i64 {
        self.thread.start_elsewhere(id, || Ok(self.cluster.close()))
    }
}

fn to_usize(index: u32) -> usize {
    usize::try_from(index).unwrap_or(usize::MAX)
}
