//! Administration: buckets, members, repairs and backups. Each operation is a job, and the audit log says who
//! started it. `restore` loads backups through the node's own reads and writes.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

mod audit;
mod backup;
mod backup_set;
mod buckets;
mod departing;
mod jobs;
mod repairing;
mod restore;
mod restore_strong;

use std::fmt::Display;
use std::sync::{Arc, OnceLock};

use super::health::NodeClock;
use super::topology::{Agreement, Moves, NodeTopology};
use crate::ephemeral::Departures;
use crate::lifecycle::{NodeContext, Serving, ShutdownGate};
pub(super) use audit::{AuditLog, THIS_PROCESS};
pub use backup::{BackedUp, OnProgress, Restored, verify_backup};
use jobs::{Body, Jobs};
use ringkeep_base::env::{Deadline, Env};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::settings::Settings;
use ringkeep_base::watched::Watched;
use ringkeep_membership::chain::TopologyChange;
use ringkeep_peers::{
    AdminOperation, JobId, JobReport, JobWatch, Peers, TopologySource, no_cluster,
};
use ringkeep_storage::Engine;
use ringkeep_wire::Connection;
use ringkeep_wire::control::{self, Kind, proto};

/// Runs admin operations.
pub(super) struct Administration {
    env: Env,
    settings: Arc<Settings>,
    /// The stable id of this node.
    id: String,
    engine: Arc<dyn Engine>,
    clock: Arc<NodeClock>,
    peers: Arc<Peers>,
    serving: Arc<OnceLock<Serving>>,
    topology: Arc<NodeTopology>,
    agreement: Arc<Agreement>,
    moves: Arc<Moves>,
    departures: Arc<Departures>,
    gate: Arc<ShutdownGate>,
    audit: Arc<AuditLog>,
    jobs: Jobs,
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
            clock: Arc::clone(&context.clock),
            peers: Arc::clone(&context.peers),
            serving: Arc::clone(&context.serving),
            topology: Arc::clone(topology),
            agreement: Arc::clone(agreement),
            moves: Arc::clone(moves),
            departures: Arc::clone(departures),
            gate: Arc::clone(gate),
            audit: Arc::clone(audit),
            jobs: Jobs::default(),
        })
    }

    fn serving(&self) -> Result<&Serving> {
        self.serving.get().ok_or_else(no_cluster)
    }

    /// Starts an operation on this node for a caller. A short one has ended when this returns, and its job is
    /// not kept.
    ///
    /// # Errors
    /// `Overloaded` if too many jobs are running, and errors that rule out the operation itself.
    pub(super) async fn start(
        self: &Arc<Self>,
        by: impl Display,
        operation: AdminOperation,
        deadline: Deadline,
    ) -> Result<JobWatch> {
        let action = audit::operation(&operation);
        self.audit
            .run(by, action, self.begin(operation, deadline))
            .await
    }

    async fn begin(
        self: &Arc<Self>,
        operation: AdminOperation,
        deadline: Deadline,
    ) -> Result<JobWatch> {
        let kind = operation.kind();
        // Before the members agree on anything.
        self.jobs.check_limit(&self.env)?;
        let work = match operation {
            AdminOperation::CreateBucket(settings) => {
                self.agreement
                    .propose(&TopologyChange::CreateBucket(settings), deadline)
                    .await?;
                return self.ended_job(kind);
            }
            AdminOperation::AlterBucket { name, changes } => {
                self.bucket_by_name(&name, deadline).await?;
                self.agreement
                    .propose(&TopologyChange::AlterBucket { name, changes }, deadline)
                    .await?;
                return self.ended_job(kind);
            }
            AdminOperation::AlterMember {
                node_id,
                capacity,
                location,
            } => {
                self.agreement
                    .propose(
                        &TopologyChange::Alter(node_id, capacity, location),
                        deadline,
                    )
                    .await?;
                return self.ended_job(kind);
            }
            AdminOperation::Recover {} => {
                self.agreement.recover(deadline).await?;
                return self.ended_job(kind);
            }
            AdminOperation::Repair { bucket } => self.repair_body(bucket, deadline).await?,
            AdminOperation::Compare { bucket } => {
                self.compare_body(bucket.as_deref(), deadline).await?
            }
            AdminOperation::DropBucket { name } => self.drop_bucket_body(&name, deadline).await?,
            AdminOperation::Leave { node_id } => self.leave_body(node_id, deadline).await?,
            AdminOperation::Remove { node_id, force } => {
                self.remove_body(node_id, force, deadline).await?
            }
            AdminOperation::Backup { path } => self.backup_body(path)?,
            AdminOperation::Restoring { checksum, taken_ms } => {
                self.agreement
                    .propose(&self.restoring(checksum, taken_ms)?, deadline)
                    .await?;
                return self.ended_job(kind);
            }
            AdminOperation::BackupFile { .. } | AdminOperation::RestoreFile { .. } => {
                return Err(Error::invalid(format!(
                    "{kind} is a job of the store, not of a member"
                )));
            }
        };
        self.run_job(kind, work)
    }

    /// Reports a short operation as done.
    fn ended_job(&self, kind: &str) -> Result<JobWatch> {
        let id = JobId {
            node: self.serving()?.number,
            number: self.env.random(),
        };
        let kind = kind.to_owned();
        let outcome = Some(Ok(()));
        let report = JobReport {
            id,
            kind,
            progress: 1.0,
            detail: String::new(),
            outcome,
        };
        Ok(Arc::new(Watched::new(report)))
    }

    /// Runs a job under a new id.
    fn run_job(&self, kind: &str, work: Body) -> Result<JobWatch> {
        let node = self.serving()?.number;
        self.jobs.start(
            &self.env,
            JobId {
                node,
                number: self.env.random(),
            },
            kind,
            work,
        )
    }

    /// Follows the reports of a job on this node.
    ///
    /// # Errors
    /// `InvalidArgument` for an unknown job.
    pub(super) fn watch(&self, number: u64) -> Result<JobWatch> {
        self.jobs.watch(number)
    }

    /// Cancels a job on this node for a caller. Work that is done is not undone.
    ///
    /// # Errors
    /// `InvalidArgument` for an unknown job.
    pub(super) fn cancel(&self, by: &impl Display, number: u64) -> Result<JobWatch> {
        let canceled = self.jobs.cancel(number);
        self.audit
            .log(by, Some(format!("cancel_job {number}")), &canceled);
        canceled
    }

    /// The jobs that run on this node, and those that ended recently.
    pub(super) fn reports(&self) -> Vec<JobReport> {
        self.jobs.reports()
    }

    /// Answers a request to start, follow or cancel a job.
    pub(super) async fn answer(self: &Arc<Self>, kind: Kind, peer: &Connection) -> Result<Kind> {
        let mut topology = None;
        let watch = match kind {
            Kind::StartJob(start) => {
                let deadline = self.env.deadline(self.settings.timeout());
                let known = control::epoch(start.epoch);
                self.topology.catch_up(known).await;
                let operation = AdminOperation::try_from(&start)?;
                let watch = self.start(peer.who(), operation, deadline).await?;
                if start.epoch.is_some() {
                    // A client's next request may depend on the change.
                    topology = self
                        .topology
                        .current()
                        .filter(|topology| topology.epoch > known);
                }
                watch
            }
            Kind::JobStatus(proto::JobStatus { id }) => self.jobs.watch(id)?,
            Kind::CancelJob(proto::CancelJob { id }) => self.cancel(&peer.who(), id)?,
            _ => return Err(Error::invalid("not a request about a job")),
        };
        let topology = topology.map(|topology| topology.as_ref().into());
        Ok(Kind::JobReply(proto::JobReply {
            topology,
            ..watch.get().into()
        }))
    }
}
