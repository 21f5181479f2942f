//! Administration: buckets, members and repairs. Each operation is a task, and the audit log says who started it.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

mod audit;
mod buckets;
mod departing;
mod parts;
mod recovering;
mod repairing;
mod restoring;
mod tasks;

use std::fmt::Display;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use super::topology::{Agreement, Moves, NodeTopology};
use crate::NodeCore;
use crate::archive::{ArchiveStatus, await_archived};
use crate::ephemeral::Departures;
use crate::lifecycle::{NodeContext, Serving, ShutdownGate};
use crate::notice;
pub(super) use audit::{AuditLog, THIS_PROCESS};
pub(crate) use restoring::version_floor;
use ringkeep_base::env::{Deadline, Env};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::BucketId;
use ringkeep_base::settings::Settings;
use ringkeep_base::watched::Watched;
use ringkeep_membership::chain::TopologyChange;
use ringkeep_peers::{
    AdminOperation, Peers, TaskId, TaskReport, TaskWatch, TopologySource, no_cluster,
};
use ringkeep_ring::BucketSettings;
use ringkeep_storage::Engine;
use ringkeep_wire::control::{self, Kind};
use tasks::{Body, Tasks, body};

/// Maximum wait for the end of a task in one request.
const TASK_WAIT_MAX: Duration = Duration::from_secs(1);

/// How often an operation checks whether the cluster has loaded its archive.
const OPENING_INTERVAL: Duration = Duration::from_millis(20);
/// How long the creation of a bucket that exists waits for the voters.
const VERIFY_TIME: Duration = Duration::from_millis(250);

/// Runs admin operations.
pub(super) struct Administration {
    env: Env,
    settings: Arc<Settings>,
    /// The stable id of this node.
    id: String,
    engine: Arc<dyn Engine>,
    peers: Arc<Peers>,
    serving: Arc<OnceLock<Serving>>,
    topology: Arc<NodeTopology>,
    agreement: Arc<Agreement>,
    moves: Arc<Moves>,
    departures: Arc<Departures>,
    gate: Arc<ShutdownGate>,
    audit: Arc<AuditLog>,
    archive_status: Arc<ArchiveStatus>,
    core: Weak<NodeCore>,
    tasks: Tasks,
}

impl Administration {
    pub(super) fn new(
        context: &NodeContext,
        topology: &Arc<NodeTopology>,
        agreement: &Arc<Agreement>,
        moves: &Arc<Moves>,
        departures: &Arc<Departures>,
        gate: &Arc<ShutdownGate>,
        audit: &Arc<AuditLog>,
    ) -> Arc<Self> {
        Arc::new(Self {
            env: context.env.clone(),
            settings: Arc::clone(&context.settings),
            id: context.identity.id.clone(),
            engine: Arc::clone(&context.engine),
            peers: Arc::clone(&context.peers),
            serving: Arc::clone(&context.serving),
            topology: Arc::clone(topology),
            agreement: Arc::clone(agreement),
            moves: Arc::clone(moves),
            departures: Arc::clone(departures),
            gate: Arc::clone(gate),
            audit: Arc::clone(audit),
            archive_status: Arc::clone(&context.archive_status),
            core: context.core.clone(),
            tasks: Tasks::default(),
        })
    }

    fn core(&self) -> Result<Arc<NodeCore>> {
        self.core.upgrade().ok_or_else(|| self.gate.reason())
    }

    fn serving(&self) -> Result<&Serving> {
        self.serving.get().ok_or_else(no_cluster)
    }

    /// Starts an operation on this node for a caller. A short one has ended when this returns, and its task is
    /// not kept.
    ///
    /// # Errors
    /// `Overloaded` if too many tasks are running, and errors that rule out the operation itself.
    pub(super) async fn start(
        self: &Arc<Self>,
        by: impl Display,
        operation: AdminOperation,
        deadline: Deadline,
    ) -> Result<TaskWatch> {
        let action = audit::operation(&operation);
        self.audit
            .run(by, action, self.begin(operation, deadline))
            .await
    }

    /// Makes a change, and waits until most voters have it. Verify the topology before: under an old one, the change
    /// may seem to be in effect already.
    async fn change(&self, change: &TopologyChange, deadline: Deadline) -> Result<()> {
        self.topology.check_stores().await?;
        self.agreement.propose(change, deadline).await?;
        let verified = self.topology.verify(deadline).await;
        verified.map_err(|error| error.maybe_applied_if(true))
    }

    async fn create_bucket(&self, wanted: BucketSettings, deadline: Deadline) -> Result<()> {
        let known = || self.topology.newest().ok_or_else(no_cluster);
        let mut verified = Ok(());
        if known()?.bucket_named(&wanted.name).is_some() {
            // It may have been dropped. But an application that repeats the creation at each start must not depend on
            // the voters.
            let limit = self.env.deadline(VERIFY_TIME.min(deadline.remaining() / 4));
            verified = self.topology.verify_latest(limit).await;
        }
        let change = TopologyChange::CreateBucket(wanted.clone());
        if change.apply(&*known()?)?.is_some() {
            self.change(&change, deadline).await?;
        } else if verified.is_err() {
            notice::warn(&format!(
                "bucket {:?} exists as far as this member knows, but most voters have not confirmed that",
                wanted.name
            ));
        }
        let topology = known()?;
        let bucket = topology.bucket_named(&wanted.name);
        if bucket.is_some_and(|bucket| !bucket.same_as(&wanted)) {
            notice::warn(&format!(
                "bucket {:?} exists with other settings than create_bucket has given, and keeps them: to change \
                 them, use alter_bucket",
                wanted.name
            ));
        }
        Ok(())
    }

    async fn begin(
        self: &Arc<Self>,
        operation: AdminOperation,
        deadline: Deadline,
    ) -> Result<TaskWatch> {
        let kind = operation.kind();
        // Before the members agree on anything.
        self.tasks.check_limit(&self.env, kind)?;
        let concerns_members = matches!(
            operation,
            AdminOperation::AlterMember { .. }
                | AdminOperation::Recover {}
                | AdminOperation::Leave { .. }
                | AdminOperation::Remove { .. }
                | AdminOperation::PlanRemoval { .. }
        );
        if !concerns_members {
            self.await_opening(deadline).await?;
        }
        if self.needs_own_disk(&operation) {
            self.topology.check_stores().await?;
        }
        let work = match operation {
            AdminOperation::CreateBucket(settings) => {
                self.create_bucket(settings, deadline).await?;
                return self.ended_task(kind);
            }
            AdminOperation::AlterBucket { name, changes } => {
                self.topology.verify_latest(deadline).await?;
                self.change(&TopologyChange::AlterBucket { name, changes }, deadline)
                    .await?;
                return self.ended_task(kind);
            }
            AdminOperation::AlterMember {
                node_id,
                capacity,
                location,
            } => {
                self.topology.verify_latest(deadline).await?;
                self.change(
                    &TopologyChange::Alter(node_id, capacity, location),
                    deadline,
                )
                .await?;
                return self.ended_task(kind);
            }
            AdminOperation::Recover {} => {
                let _turn = deadline.limit(self.agreement.rebuilding.lock()).await?;
                let plan = self.plan_recovery().await?;
                plan.carry_out(self).await?;
                return self.ended_with(kind, plan.to_string());
            }
            AdminOperation::PlanRemoval { node_id: None, .. } => {
                return self.ended_with(kind, self.plan_recovery().await?.to_string());
            }
            AdminOperation::PlanRemoval {
                node_id: Some(id),
                force,
            } => {
                return self.ended_with(kind, self.plan_removal(&id, force).await?.to_string());
            }
            AdminOperation::FinishUpgrade {} => {
                self.finish_upgrade(deadline).await?;
                return self.ended_task(kind);
            }
            AdminOperation::Repair { bucket } => self.repair_body(bucket, deadline).await?,
            AdminOperation::Compare { bucket } => {
                self.compare_body(bucket.as_deref(), deadline).await?
            }
            AdminOperation::DropBucket { name } => self.drop_bucket_body(&name, deadline).await?,
            AdminOperation::Sweep { bucket } => self.await_swept_body(BucketId(bucket))?,
            AdminOperation::Leave { node_id } => self.leave_body(node_id, deadline).await?,
            AdminOperation::Remove { node_id, force } => {
                self.remove_body(&node_id, force, deadline).await?
            }
            AdminOperation::WaitArchived { age_ms } => self.wait_archived_body(age_ms)?,
            AdminOperation::Restoring { id, step, taken_ms } => {
                self.agreement
                    .propose(&self.restoring(id, step, taken_ms)?, deadline)
                    .await?;
                return self.ended_task(kind);
            }
            AdminOperation::Backup(_) | AdminOperation::Restore(_) => {
                return Err(Error::invalid(format!(
                    "{kind} is a task of the store, not of a member"
                )));
            }
        };
        self.run_task(kind, work)
    }

    /// Whether another member should do this if this one's disk stores nothing.
    fn needs_own_disk(&self, operation: &AdminOperation) -> bool {
        match operation {
            // The first may find its bucket, and the others concern only this member.
            AdminOperation::CreateBucket(_)
            | AdminOperation::Compare { .. }
            | AdminOperation::Sweep { .. }
            | AdminOperation::WaitArchived { .. } => false,
            AdminOperation::Leave { node_id } => node_id.as_ref().is_some_and(|id| *id != self.id),
            _ => true,
        }
    }

    /// Waits until the cluster has loaded its archive, which replaces all buckets.
    async fn await_opening(&self, deadline: Deadline) -> Result<()> {
        while let Err(obstacle) = self.topology.check_opened() {
            // Gives up just before the deadline, so that the caller gets the reason instead of a timeout.
            if !obstacle.retryable() || deadline.remaining() <= 2 * OPENING_INTERVAL {
                return Err(obstacle);
            }
            self.env.sleep(OPENING_INTERVAL).await;
        }
        Ok(())
    }

    async fn finish_upgrade(&self, deadline: Deadline) -> Result<()> {
        let topology = self.topology.current().ok_or_else(no_cluster)?;
        if let Some(version) = topology.compatibility().next_version() {
            let change = TopologyChange::UseVersion(version);
            self.agreement.propose(&change, deadline).await?;
        }
        Ok(())
    }

    fn wait_archived_body(&self, age_ms: u64) -> Result<Body> {
        self.archive_status.check_exists()?;
        let core = self.core()?;
        Ok(body(move |progress| {
            await_archived(core, age_ms, move |activity| progress.set(0.0, activity))
        }))
    }

    /// Reports a short operation as done.
    fn ended_task(&self, kind: &str) -> Result<TaskWatch> {
        self.ended_with(kind, String::new())
    }

    fn ended_with(&self, kind: &str, detail: String) -> Result<TaskWatch> {
        let id = TaskId {
            node: self.serving()?.number,
            number: self.env.random(),
        };
        let kind = kind.to_owned();
        let outcome = Some(Ok(()));
        let report = TaskReport {
            id,
            kind,
            progress: 1.0,
            detail,
            outcome,
        };
        Ok(Arc::new(Watched::new(report)))
    }

    /// Runs a task under a new id.
    fn run_task(&self, kind: &str, work: Body) -> Result<TaskWatch> {
        let node = self.serving()?.number;
        self.tasks.start(
            &self.env,
            TaskId {
                node,
                number: self.env.random(),
            },
            kind,
            work,
        )
    }

    /// Follows the reports of a task on this node.
    ///
    /// # Errors
    /// `InvalidArgument` for an unknown task.
    pub(super) fn watch(&self, number: u64) -> Result<TaskWatch> {
        self.tasks.watch(number)
    }

    /// Cancels a task on this node for a caller. Work that is done is not undone.
    ///
    /// # Errors
    /// `InvalidArgument` for an unknown task.
    pub(super) fn cancel(&self, by: &impl Display, number: u64) -> Result<TaskWatch> {
        let canceled = self.tasks.cancel(number);
        self.audit
            .log(by, Some(format!("cancel_task {number}")), &canceled);
        canceled
    }

    /// The tasks that run on this node, and those that ended recently.
    pub(super) fn reports(&self) -> Vec<TaskReport> {
        self.tasks.reports()
    }

    /// Answers a request to start, follow or cancel a task.
    pub(super) async fn answer(self: &Arc<Self>, kind: Kind, by: impl Display) -> Result<Kind> {
        let mut topology = None;
        let watch = match kind {
            Kind::StartTask(start) => {
                let deadline = self.env.deadline(self.settings.timeout());
                let known = start.epoch.unwrap_or_default();
                self.topology.catch_up(known).await;
                let operation = AdminOperation::try_from(&start)?;
                let watch = self.start(by, operation, deadline).await?;
                // A client's next request may depend on the change. One without a topology needs none.
                if start.epoch.is_some() {
                    topology = self
                        .topology
                        .newest()
                        .filter(|topology| topology.epoch > known);
                }
                watch
            }
            Kind::AwaitTask(control::AwaitTask { id, wait_ms }) => {
                let watch = self.tasks.watch(id)?;
                let ended = watch.wait(|report| report.outcome.is_some().then_some(()));
                let wait = Duration::from_millis(wait_ms.into()).min(TASK_WAIT_MAX);
                // A task that still runs reports its progress.
                let _is_running = self.env.deadline(wait).limit(ended).await;
                watch
            }
            Kind::CancelTask(control::CancelTask { id }) => self.cancel(&by, id)?,
            _ => return Err(Error::invalid("not a request about a task")),
        };
        let report = watch.get();
        Ok(Kind::TaskReply(control::TaskReply { report, topology }))
    }
}
