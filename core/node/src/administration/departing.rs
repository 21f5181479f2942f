//! Tasks for members that depart: one leaves, or a dead one is removed. The moves are part of the topology and
//! continue without the task, which only reports their progress.

use std::sync::Arc;
use std::time::Duration;

use super::Administration;
use super::repairing::share;
use super::tasks::{Body, Progress, body};
use crate::archive::Plan;
use crate::topology::unwritable_leaver;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::NodeNumber;
use ringkeep_membership::chain::TopologyChange;
use ringkeep_peers::{TopologySource, no_cluster};
use ringkeep_ring::{Departure, MovePlanner, Topology};

/// Maximum number of partitions that an error lists.
const PARTITIONS_NAMED: usize = 16;
/// How soon the process of an ephemeral node usually ends after it was asked to leave.
const STOP_TIME: Duration = Duration::from_secs(10);
/// Polling interval for progress.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Administration {
    /// Has the voters agree that a member leaves, by default this node. The returned task waits until it has
    /// handed over its data.
    ///
    /// # Errors
    /// - `InvalidArgument` for the last node, for one that is already leaving, or if a bucket's r or w could
    ///   no longer be met.
    /// - `QuorumUnavailable` or `Timeout` if no majority of the voters can be reached, or if some partitions
    ///   would lose their majority of reachable owners.
    pub(super) async fn leave_body(
        self: &Arc<Self>,
        id: Option<String>,
        deadline: Deadline,
    ) -> Result<Body> {
        let before = self.topology.current().ok_or_else(no_cluster)?;
        let id = id.unwrap_or_else(|| self.id.clone());
        // An ephemeral node leaves as it does when it closes, because all others may be doing the same.
        let is_ephemeral = id == self.id && self.settings.ephemeral;
        if !is_ephemeral {
            let _closing = (id == self.id).then(|| self.topology.standing.announce_closing());
            let after = self
                .agreement
                .propose_new(&TopologyChange::Leave(id.clone()), deadline)
                .await?;
            if id != self.id {
                return Ok(self.taken_over_body(&id, &after));
            }
            self.topology.standing.begin_leave();
        }
        let admin = Arc::clone(self);
        let number = self.serving()?.number;
        Ok(body(async move |progress: Progress| {
            let total = before.move_plan().held_by(number);
            let on_topology = |topology: &Topology| {
                report_progress(&progress, topology, number, total, "handed over");
            };
            if !is_ephemeral {
                admin
                    .unless_it_stays(number, admin.moves.left(&on_topology))
                    .await?;
            } else if !admin.departures.leave_early(&on_topology).await? {
                progress.set(1.0, "no other member stays, so this node keeps its data");
                admin.env.spawn(Arc::clone(&admin).stay_closing());
                return Ok(());
            }
            progress.set(1.0, format!("all {total} partitions are handed over"));
            Ok(())
        }))
    }

    /// Keeps the other members from handing their data to this one, which is about to be stopped.
    async fn stay_closing(self: Arc<Self>) {
        let _closing = self.topology.standing.announce_closing();
        self.env.sleep(STOP_TIME).await;
    }

    /// Has the voters agree to remove a dead member. The returned task waits until others hold its partitions.
    ///
    /// # Errors
    /// `InvalidArgument` if the member is unknown, the last one, or this node itself. Without `force`, also
    /// if it is running, or if the reachable members may lack some of its data.
    pub(super) async fn remove_body(
        self: &Arc<Self>,
        id: &str,
        force: bool,
        deadline: Deadline,
    ) -> Result<Body> {
        let _turn = deadline.limit(self.agreement.rebuilding.lock()).await?;
        loop {
            let before = self.topology.current().ok_or_else(no_cluster)?;
            let removed = self.try_to_remove(id, force).await;
            let after = self.topology.current().ok_or_else(no_cluster)?;
            let Err(error) = removed else {
                return Ok(self.taken_over_body(id, &after));
            };
            let is_overtaken = error.retryable() && after.epoch != before.epoch;
            if !is_overtaken || deadline.passed() {
                return Err(error);
            }
            if after.membership().departure(id) == Some(Departure::Removed)
                || after.membership().has_departed(id)
            {
                // Another member has done it.
                return Ok(self.taken_over_body(id, &after));
            }
        }
    }

    async fn try_to_remove(self: &Arc<Self>, id: &str, force: bool) -> Result<()> {
        let plan = self.plan_removal(id, force).await?;
        plan.force(&self.core()?).await
    }

    /// Plans what `remove_body` does, and fails as it would.
    pub(super) async fn plan_removal(self: &Arc<Self>, id: &str, force: bool) -> Result<Plan> {
        if id == self.id {
            return Err(Error::invalid(
                "this node cannot remove itself: use leave, which hands over its data first",
            ));
        }
        if !force {
            self.check_removal(id).await?;
        }
        Plan::of_removal(&self.core()?, id).await
    }

    /// A task that waits until other members hold the partitions of a departing one.
    fn taken_over_body(self: &Arc<Self>, id: &str, after: &Topology) -> Body {
        // If nothing has to move, the member is gone already.
        let departing = after
            .member_with_id(id)
            .map(|member| (member.number, after.move_plan().held_by(member.number)));
        let is_leaving = after.membership().departure(id) == Some(Departure::Leaving);
        let admin = Arc::clone(self);
        body(async move |progress: Progress| {
            let Some((number, total)) = departing else {
                return Ok(());
            };
            let taken_over = admin.taken_over(number, total, &progress);
            if is_leaving {
                admin.unless_it_stays(number, taken_over).await
            } else {
                taken_over.await
            }
        })
    }

    /// Waits for the handover of a member that is leaving.
    ///
    /// # Errors
    /// `QuorumUnavailable` if a topology lets it stay, or its disk stores nothing any more.
    async fn unless_it_stays(
        &self,
        number: NodeNumber,
        handover: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let stays = |topology: Arc<Topology>| {
            topology.members.contains_key(&number) && !topology.departing.contains_key(&number)
        };
        let cancelled = async {
            while !self.topology.current().is_some_and(stays) {
                self.env.sleep(POLL_INTERVAL).await;
            }
        };
        let stuck = async {
            while !self.peers.silenced().contains_key(&number)
                || !self.topology.unwritable_disks().contains(&number)
            {
                self.env.sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            ended = handover => ended,
            () = stuck => {
                let text = format!("{}. It still leaves if its disk recovers", unwritable_leaver(number).message());
                Err(Error::new(ErrorKind::QuorumUnavailable, text).maybe_applied_if(true))
            }
            () = cancelled => {
                let text = "the member stays, because a recovery needs it or it has restarted: let it leave again \
                    when the cluster is healthy";
                Err(Error::new(ErrorKind::QuorumUnavailable, text))
            }
        }
    }

    /// Rejects the removal of a live member, and a removal that would lose data.
    async fn check_removal(self: &Arc<Self>, id: &str) -> Result<()> {
        // Ask everybody, because gossip takes a while to notice a failure, and this node may have missed a bucket.
        let (topology, reached) = self.agreement.survey().await?;
        let Some(member) = topology.member_with_id(id) else {
            return Ok(());
        };
        if reached.contains_key(&member.number) {
            return Err(Error::invalid(format!(
                "{id} is running: use leave, which hands over its data first, or remove it with force"
            )));
        }
        // One reachable copy is enough for an eventual bucket.
        let by_majority = false;
        let lost = MovePlanner::new(&topology, &reached).lost_without(member.number, by_majority);
        let lost: Vec<_> = lost
            .iter()
            .map(|partition| partition.0.to_string())
            .collect();
        if lost.is_empty() {
            return Ok(());
        }
        let named = lost
            .get(..lost.len().min(PARTITIONS_NAMED))
            .unwrap_or_default()
            .join(", ");
        Err(Error::invalid(format!(
            "the reachable members may lack data of {} of {} partitions ({named}{}): start {id} or another \
            owner of them again. With force, {id} is removed and that data is lost",
            lost.len(),
            topology.partitions,
            if lost.len() > PARTITIONS_NAMED {
                ", …"
            } else {
                ""
            },
        )))
    }

    /// Waits until a member is no longer in the topology.
    async fn taken_over(
        &self,
        number: NodeNumber,
        total: usize,
        progress: &Progress,
    ) -> Result<()> {
        while !self.gate.is_closed() {
            let topology = self.topology.current().ok_or_else(no_cluster)?;
            if topology.members.contains_key(&number) {
                report_progress(progress, &topology, number, total, "taken over");
            } else if topology.loads().is_loading_any() {
                let obstacle = self.topology.load_obstacle();
                if matches!(
                    obstacle.kind(),
                    ErrorKind::Corruption | ErrorKind::Unauthorized
                ) {
                    return Err(obstacle.maybe_applied_if(true));
                }
                progress.set(share(total, total + 1), obstacle.message());
            } else {
                progress.set(1.0, format!("all {total} partitions are taken over"));
                return Ok(());
            }
            self.env.sleep(POLL_INTERVAL).await;
        }
        Err(Error::new(
            ErrorKind::Closed,
            "this node has stopped; the other members continue to move the partitions. `ringkeep \
                status` shows their progress",
        ))
    }
}

/// Reports how many of its `total` partitions a departing member no longer holds.
fn report_progress(
    progress: &Progress,
    topology: &Topology,
    number: NodeNumber,
    total: usize,
    what: &str,
) {
    let done = total.saturating_sub(topology.move_plan().held_by(number));
    progress.set(
        share(done, total),
        format!("{done} of {total} partitions are {what}"),
    );
}
