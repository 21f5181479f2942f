//! Membership changes. Each call returns once the cluster has agreed on the change. Partitions then move in
//! the background while requests are served; `moving` returns how many are left.

use std::time::Duration;

use super::handle::{Store, driver_of};
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_peers::{AdminOperation, no_cluster};
use ringkeep_ring::Location;

/// Poll interval of `moved`.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Polls between fetches of the topology. Nodes receive each change, but clients have to ask.
const POLLS_PER_FETCH: u64 = 10;
/// How long `moved` waits for the status that explains its timeout.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

impl Store {
    /// Changes the capacity or location of a member. A move to another data centre works like a leave and a
    /// join: the member hands over its data first, then gets its new share. Until that is done, the location
    /// can be changed again.
    ///
    /// # Errors
    /// `InvalidArgument` if the member is unknown or leaving, or a value is out of range. Also if the data
    /// centre changes and the member is the only one with data, or a bucket would lack replicas without it.
    pub fn alter_member(
        &self,
        id: &str,
        capacity: Option<f64>,
        location: Option<Location>,
    ) -> BoxFuture<'static, Result<()>> {
        self.run(AdminOperation::AlterMember {
            node_id: id.to_owned(),
            capacity,
            location,
        })
    }

    /// Restores the cluster after a majority of its voters was lost permanently. The members that this node
    /// can reach become the voters of a new era, which supersedes all earlier changes. Returns once a
    /// majority of them has stored it. Lost members adopt it if they return, and stay members until removed.
    /// Ephemeral members that do not answer are removed at once, even if data is lost with them. Shards that the
    /// archive has in a later state than the remaining members are loaded from it.
    ///
    /// A client asks the members of its connection string, and the first one that answers runs the recovery.
    ///
    /// # Errors
    /// `InvalidArgument` if a majority of the voters and all ephemeral members are still reachable. If `maybe_applied` is set, the new era
    /// may have begun.
    pub fn recover(&self) -> BoxFuture<'static, Result<()>> {
        self.run(AdminOperation::Recover {})
    }

    /// Lets the cluster use the formats of the new release now, without the wait of `finish_upgrade_after_ms`.
    /// The release can then no longer be rolled back. Has no effect if no member has newer formats.
    ///
    /// # Errors
    /// `VersionMismatch` if a member still has the previous release.
    pub fn finish_upgrade(&self) -> BoxFuture<'static, Result<()>> {
        self.run(AdminOperation::FinishUpgrade {})
    }

    /// Returns the number of partitions that are changing owners or still have a copy at a former owner.
    ///
    /// # Errors
    /// `QuorumUnavailable` before the store has joined a cluster.
    pub fn moving(&self) -> Result<usize> {
        self.topology()
            .map(|topology| topology.move_plan().moving())
            .ok_or_else(no_cluster)
    }

    /// Waits until no partition is moving, as far as this store knows.
    ///
    /// # Errors
    /// `Timeout` with the number of partitions left, and the notes of the status.
    pub fn moved(&self, timeout: Duration) -> BoxFuture<'static, Result<()>> {
        let store = self.clone();
        Box::pin(async move {
            let deadline = store.env().deadline(timeout);
            for polls in 1_u64.. {
                let topology = store.topology().ok_or_else(no_cluster)?;
                if !topology.move_plan().is_moving() {
                    return Ok(());
                }
                if deadline.passed() {
                    let status = driver_of(&store).status(store.env().deadline(STATUS_TIMEOUT));
                    let notes = status.await.map(|status| status.notes).unwrap_or_default();
                    let advice = if notes.is_empty() {
                        "wait longer. `ringkeep status` shows the progress".to_owned()
                    } else {
                        notes.join(". ")
                    };
                    let text = format!(
                        "{} partitions are still moving: {advice}",
                        topology.move_plan().moving()
                    );
                    return Err(Error::new(ErrorKind::Timeout, text).during("moved"));
                }
                store.env().sleep(POLL_INTERVAL).await;
                if polls.is_multiple_of(POLLS_PER_FETCH) {
                    // If no member answers now, a later poll tries again.
                    let _fetched = store.0.driver.refresh(deadline).await;
                }
            }
            Ok(())
        })
    }
}
