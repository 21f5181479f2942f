//! The right of one restore to write. It lasts while the topology names the restore, so a process that has stalled
//! cannot go on after another one has done its work. The leaders of strong shards check that, too.

use std::sync::Arc;
use std::time::Duration;

use super::{deadline, retry};
use crate::handle::driver_of;
use crate::unarchived::Timeline;
use crate::{AdminOperation, Store};
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_peers::no_cluster;
use ringkeep_ring::{RestoreId, RestoreStep, Topology};

/// How long a look at the topology counts.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// After this time without a look, the store's own member may be out of date, too. The voters decide then.
const PAUSE_MAX: Duration = Duration::from_secs(3);

pub(super) struct Permit {
    store: Store,
    pub(super) id: RestoreId,
    taken_ms: Option<u64>,
    timeline: Timeline,
    next_check: tokio::sync::Mutex<Deadline>,
}

impl Permit {
    /// Tells the members of a restore.
    pub(super) async fn begin(
        store: &Store,
        topology: &Topology,
        id: RestoreId,
        taken_ms: Option<u64>,
    ) -> Result<Self> {
        let permit = Self {
            store: store.clone(),
            id,
            taken_ms,
            timeline: Timeline::of(topology),
            next_check: store.env().deadline(Duration::ZERO).into(),
        };
        retry(store, || permit.announce(RestoreStep::Begin)).await?;
        let is_known = || async {
            if permit.newest_topology().await?.restoring.contains(&id.0) {
                return Ok(());
            }
            let text =
                "the members do not know of this restore: another one may have taken its place";
            Err(Error::new(ErrorKind::QuorumUnavailable, text))
        };
        retry(store, is_known).await?;
        Ok(permit)
    }

    /// Checks that the restore may write now.
    pub(super) async fn check(&self) -> Result<()> {
        let mut next_check = self.next_check.lock().await;
        if !next_check.passed() {
            return Ok(());
        }
        let later = self.store.env().deadline(CHECK_INTERVAL);
        if next_check.age() > PAUSE_MAX {
            self.announce(RestoreStep::Resume).await?;
        }
        self.check_topology().await?;
        *next_check = later;
        Ok(())
    }

    /// Ends this restore, and the stopped ones whose work it has done.
    pub(super) async fn end(self, others: &[RestoreId]) -> Result<()> {
        retry(&self.store, || self.check_topology()).await?;
        for id in others {
            let end = AdminOperation::Restoring {
                id: *id,
                step: RestoreStep::End,
                taken_ms: None,
            };
            retry(&self.store, || self.store.run(end.clone())).await?;
        }
        retry(&self.store, || self.announce(RestoreStep::End)).await
    }

    async fn check_topology(&self) -> Result<()> {
        let topology = self.newest_topology().await?;
        if Timeline::of(&topology) != self.timeline {
            let text = "the cluster has gone on without lost members, and may lack restored keys: restore again";
            return Err(Error::corrupt(text));
        }
        if !topology.restoring.contains(&self.id.0) {
            let text = "this restore was given up, or another one has taken its place: see \"ringkeep status\"";
            return Err(Error::invalid(text));
        }
        Ok(())
    }

    async fn newest_topology(&self) -> Result<Arc<Topology>> {
        driver_of(&self.store)
            .refresh(deadline(&self.store))
            .await?;
        self.store.topology().ok_or_else(no_cluster)
    }

    async fn announce(&self, step: RestoreStep) -> Result<()> {
        let Self { id, taken_ms, .. } = *self;
        self.store
            .run(AdminOperation::Restoring { id, step, taken_ms })
            .await
    }
}
