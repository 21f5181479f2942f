//! Deletes the data and hints of dropped buckets from every copy, in the background. After a restart it also
//! finishes interrupted sweeps and catches up on drops that the node missed.

use std::sync::Arc;
use std::time::Duration;

use crate::replica::{CopyId, Hints, Replica};
use ringkeep_base::Env;
use ringkeep_base::error::Result;
use ringkeep_base::ids::Epoch;
use ringkeep_base::watched::Watched;
use ringkeep_ring::Topology;

/// Pause after each copy that had something to delete, so that other requests are not slowed down.
const PAUSE: Duration = Duration::from_millis(2);
/// Pause before the next try after a disk error, such as a full disk.
const ERROR_PAUSE: Duration = Duration::from_secs(1);

/// Deletes the data of dropped buckets.
#[derive(Debug)]
pub struct Sweep {
    env: Env,
    replica: Arc<Replica>,
    hints: Arc<Hints>,
    /// All buckets dropped up to this epoch are deleted here.
    swept: Watched<Epoch>,
}

impl Sweep {
    /// Creates a sweep of a node's copies.
    #[must_use]
    pub fn new(env: Env, replica: Arc<Replica>, hints: Arc<Hints>) -> Self {
        Self {
            env,
            replica,
            hints,
            swept: Watched::new(Epoch::default()),
        }
    }

    /// The newest epoch up to which all dropped buckets are deleted here.
    #[must_use]
    pub fn swept(&self) -> Epoch {
        self.swept.get()
    }

    /// Sweeps whenever a topology drops a bucket, until the environment stops.
    pub async fn run(self: Arc<Self>, topologies: Arc<Watched<Option<Arc<Topology>>>>) {
        let mut dropped = 0;
        loop {
            let swept = self.swept();
            let newer = |topology: &Option<Arc<Topology>>| {
                topology
                    .as_ref()
                    .filter(|topology| topology.epoch > swept)
                    .map(Arc::clone)
            };
            let topology = topologies.wait(newer).await;
            if topology.dropped_buckets() > dropped {
                while self.sweep(&topology).await.is_err() {
                    self.env.sleep(ERROR_PAUSE).await;
                }
                dropped = topology.dropped_buckets();
            }
            self.swept.replace(topology.epoch);
        }
    }

    async fn sweep(&self, topology: &Topology) -> Result<()> {
        self.replica.retire(topology);
        self.hints
            .forget_buckets(|bucket| topology.has_dropped(bucket));
        for partition in topology.partition_ids() {
            for copy in [CopyId::from(partition), CopyId::fallback(partition)] {
                if self.replica.drop_retired(topology, copy)? > 0 {
                    self.env.sleep(PAUSE).await;
                }
            }
            tokio::task::yield_now().await;
        }
        Ok(())
    }
}
