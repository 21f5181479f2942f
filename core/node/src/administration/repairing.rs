//! Runs a repair as a task. Every member compares its own copies with the other owners', and this node follows
//! their progress. A member that is down keeps the repair open until it is back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::Administration;
use super::tasks::{Body, Progress, body};
use ringkeep_base::Backoff;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, NodeNumber, PartitionId};
use ringkeep_engines::DAMAGE_UNREPAIRED;
use ringkeep_membership::chain::TopologyChange;
use ringkeep_peers::{AdminOperation, TaskReport, TopologySource, ask_about_task};
use ringkeep_ring::{Kind as BucketKind, Topology};
use ringkeep_storage::Batch;
use ringkeep_storage::key::meta_key;
use ringkeep_wire::control::{self, Kind};

/// Pauses between two progress checks.
const BACKOFF: Backoff = Backoff::from_ms(10, 1_000);

/// One member's part of a repair.
#[derive(Clone, Debug, Default)]
struct MemberRepair {
    /// The number of its task at the member, once that has started.
    number: Option<u64>,
    progress: f64,
    done: bool,
    /// The member did not answer the last request.
    silent: bool,
    detail: String,
}

/// The repairs of all members. Dropping them cancels those that are still running.
struct MemberRepairs {
    admin: Arc<Administration>,
    by_member: BTreeMap<NodeNumber, MemberRepair>,
}

impl Drop for MemberRepairs {
    fn drop(&mut self) {
        for (node, part) in self.by_member.iter().filter(|(_, part)| !part.done) {
            if let Some(id) = part.number {
                let admin = Arc::clone(&self.admin);
                let node = *node;
                self.admin.env.spawn(async move {
                    // If this fails, the part merely keeps waiting.
                    let _canceled = admin
                        .ask_part(node, Kind::CancelTask(control::CancelTask { id }))
                        .await;
                });
            }
        }
    }
}

impl Administration {
    /// Prepares a repair of one eventual bucket or of all, at every member. A repair of all also accepts the
    /// loss of data that was reported when it began.
    ///
    /// # Errors
    /// `NoSuchBucket`, and `InvalidArgument` for a strong bucket.
    pub(super) async fn repair_body(
        self: &Arc<Self>,
        bucket: Option<String>,
        deadline: Deadline,
    ) -> Result<Body> {
        self.bucket_to_compare(bucket.as_deref(), deadline).await?;
        let admin = Arc::clone(self);
        let lost = if bucket.is_none() {
            self.lost()
        } else {
            BTreeSet::new()
        };
        Ok(body(async move |progress: Progress| {
            let operation = AdminOperation::Compare { bucket };
            let mut repairs = MemberRepairs {
                admin: Arc::clone(&admin),
                by_member: BTreeMap::new(),
            };
            let mut backoff = BACKOFF;
            loop {
                let topology = admin
                    .topology
                    .current()
                    .ok_or_else(ringkeep_peers::no_cluster)?;
                // Members may have left or joined since the last check.
                repairs
                    .by_member
                    .retain(|node, _| topology.members.contains_key(node));
                for node in topology.members.keys() {
                    let part = repairs.by_member.entry(*node).or_default();
                    if !part.done {
                        admin
                            .advance_part(&topology, *node, part, &operation)
                            .await?;
                    }
                }
                if repairs.by_member.values().all(|part| part.done) {
                    return admin.accept_loss(&lost).await;
                }
                progress.set(mean(&repairs.by_member), waits_for(&repairs.by_member));
                admin.env.sleep(backoff.pause()).await;
            }
        }))
    }

    /// The partitions whose data is reported as lost.
    fn lost(&self) -> BTreeSet<PartitionId> {
        self.topology
            .current()
            .map(|topology| topology.lost.clone())
            .unwrap_or_default()
    }

    /// Ends the report of lost data, unless more was lost in the meantime.
    async fn accept_loss(self: &Arc<Self>, known: &BTreeSet<PartitionId>) -> Result<()> {
        if known.is_empty() || *known != self.lost() {
            return Ok(());
        }
        let deadline = self.env.deadline(self.settings.timeout());
        self.agreement
            .propose(&TopologyChange::AcceptLoss, deadline)
            .await
            .map(drop)
    }

    /// Starts a member's part, or asks for its progress. Failures are shown in the detail, and retried.
    async fn advance_part(
        self: &Arc<Self>,
        topology: &Topology,
        node: NodeNumber,
        part: &mut MemberRepair,
        operation: &AdminOperation,
    ) -> Result<()> {
        let asked = match part.number {
            Some(id) => {
                self.ask_part(node, Kind::TaskStatus(control::TaskStatus { id }))
                    .await
            }
            None => {
                self.ask_part(node, Kind::StartTask(operation.try_into()?))
                    .await
            }
        };
        match asked {
            Ok(report) => {
                part.silent = false;
                part.number = Some(report.id.number);
                part.progress = report.progress;
                part.detail = report.detail;
                match report.outcome {
                    Some(Ok(())) => part.done = true,
                    Some(Err(error)) => return Err(error),
                    None => {}
                }
            }
            // The bucket was dropped in the meantime.
            Err(error) if error.kind() == ErrorKind::NoSuchBucket => return Err(error),
            Err(error) => {
                if error.kind() == ErrorKind::InvalidArgument {
                    // The member restarted and forgot its part.
                    part.number = None;
                }
                let id = topology
                    .members
                    .get(&node)
                    .map(|member| member.id.as_str())
                    .unwrap_or_default();
                part.silent = true;
                part.detail = format!("n{node} ({id}) does not answer: {}", error.message());
            }
        }
        Ok(())
    }

    /// Sends a task request to a member, or handles it here if the member is this node.
    async fn ask_part(self: &Arc<Self>, node: NodeNumber, kind: Kind) -> Result<TaskReport> {
        let deadline = self
            .env
            .deadline(Duration::from_millis(self.settings.timeouts.peer_ms));
        if self.topology.number() != Some(node) {
            return ask_about_task(&self.peers, node, kind, deadline).await;
        }
        let watch = match kind {
            Kind::StartTask(start) => match AdminOperation::try_from(&start)? {
                AdminOperation::Compare { bucket } => {
                    let work = self.compare_body(bucket.as_deref(), deadline).await?;
                    self.run_task("compare", work)?
                }
                other => {
                    return Err(Error::invalid(format!(
                        "{} is not part of a repair",
                        other.kind()
                    )));
                }
            },
            Kind::TaskStatus(control::TaskStatus { id }) => self.tasks.watch(id)?,
            Kind::CancelTask(control::CancelTask { id }) => self.tasks.cancel(id)?,
            _ => return Err(Error::invalid("not a request about a task")),
        };
        Ok(watch.get())
    }

    /// Prepares this member's part of a repair.
    ///
    /// # Errors
    /// The same as for `repair_body`.
    pub(super) async fn compare_body(
        self: &Arc<Self>,
        bucket: Option<&str>,
        deadline: Deadline,
    ) -> Result<Body> {
        let bucket = self.bucket_to_compare(bucket, deadline).await?;
        let accepts_damage =
            bucket.is_none() && self.engine.get(&meta_key(DAMAGE_UNREPAIRED))?.is_some();
        let engine = Arc::clone(&self.engine);
        let scheduler = Arc::clone(&self.serving()?.eventual.scheduler);
        let env = self.env.clone();
        Ok(body(async move |progress: Progress| {
            let noted = scheduler.note(bucket)?;
            let mut backoff = Backoff::from_ms(10, 250);
            loop {
                let pending = scheduler.left_of(&noted);
                if pending.is_empty() {
                    break;
                }
                let detail = scheduler.why_left(&pending);
                progress.set(share(noted.len() - pending.len(), noted.len()), detail);
                env.sleep(backoff.pause()).await;
            }
            if accepts_damage {
                let mut batch = Batch::new();
                batch.delete(meta_key(DAMAGE_UNREPAIRED));
                engine.apply(batch)?;
            }
            Ok(())
        }))
    }

    async fn bucket_to_compare(
        &self,
        name: Option<&str>,
        deadline: Deadline,
    ) -> Result<Option<BucketId>> {
        let Some(name) = name else { return Ok(None) };
        let bucket = self.bucket_by_name(name, deadline).await?;
        if bucket.kind == BucketKind::Strong {
            return Err(Error::invalid(format!(
                "bucket {name:?} is strong and needs no repair: its leaders keep all replicas up to date"
            )));
        }
        Ok(Some(bucket.id))
    }
}

/// The error for an unknown bucket.
pub(super) fn no_bucket_named(name: &str) -> Error {
    Error::new(
        ErrorKind::NoSuchBucket,
        format!("bucket {name:?} does not exist: check its name, or create it"),
    )
}

/// A fraction from 0 to 1.
#[expect(clippy::cast_precision_loss, reason = "a share for people")]
pub(super) fn share(done: usize, total: usize) -> f64 {
    if total == 0 {
        1.0
    } else {
        done as f64 / total as f64
    }
}

fn mean(repairs: &BTreeMap<NodeNumber, MemberRepair>) -> f64 {
    let sum: f64 = repairs
        .values()
        .map(|part| if part.done { 1.0 } else { part.progress })
        .sum();
    #[expect(clippy::cast_precision_loss, reason = "members are few")]
    let count = repairs.len().max(1) as f64;
    sum / count
}

/// Describes what the repair waits for: a member that does not answer, or else the first part with a detail.
fn waits_for(repairs: &BTreeMap<NodeNumber, MemberRepair>) -> String {
    let pending: Vec<(&NodeNumber, &MemberRepair)> =
        repairs.iter().filter(|(_, part)| !part.done).collect();
    let silent = pending.iter().find(|(_, part)| part.silent);
    let first = silent.or_else(|| pending.iter().find(|(_, part)| !part.detail.is_empty()));
    let first = first
        .map(|(node, part)| format!(": n{node}: {}", part.detail))
        .unwrap_or_default();
    format!(
        "{} of {} members have compared{first}",
        repairs.len() - pending.len(),
        repairs.len()
    )
}
