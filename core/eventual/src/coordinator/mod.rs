//! The coordinator: handles client requests at an owner of the key. It reads or mints locally, asks the other
//! owners, and answers once the consistency level is met. Non-owners forward the request to an owner.

mod call;
pub mod explain;
mod get;
pub mod in_flight;
mod put;
pub mod quorum;
mod read_before_write;
mod read_repair;
mod scan;
pub mod tally;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::Context;
use crate::replica::{CopyId, CopyRole, Minted};
use in_flight::InFlightLimit;
use quorum::Requirement;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, Epoch, NodeNumber, PartitionId, Time, TraceId};
use ringkeep_peers::{Caller, WriteRequest};
use ringkeep_ring::preference::Nodes;
use ringkeep_ring::{BucketSettings, Level, Topology};
use ringkeep_storage::{Batch, Lsn};
use ringkeep_wire::{Response, Route};

/// Coordinates requests at a node.
#[derive(Debug)]
pub struct Coordinator {
    context: Context,
    /// Each write holds a reference until all owners have confirmed it, or have a hint.
    writes: Arc<()>,
    /// Whether a write may have been acknowledged with a single copy, here or by an earlier process with hints left.
    has_written_alone: AtomicBool,
    /// Limits its requests in flight to other members.
    in_flight: InFlightLimit,
    /// Writes that will share the next write to the log.
    queued: ringkeep_base::sync::Mutex<Vec<put::Queued>>,
    /// The longest wait for one peer.
    peer_timeout: Duration,
    /// Milliseconds by which the clock of a client's handle may be ahead.
    clock_skew_max_ms: u64,
}

/// A key's partition and owners, in the topology under which its request is coordinated.
struct KeyReplicas {
    topology: Arc<Topology>,
    bucket: BucketId,
    partition: PartitionId,
    owners: Nodes,
    /// Whether fallbacks may take part.
    sloppy: bool,
    /// This node's copy that serves the key.
    copy: CopyId,
    /// The trace id of the request.
    trace: TraceId,
    /// The latest epoch that a replica reported when it refused the request.
    newest_epoch: ringkeep_base::sync::Mutex<Epoch>,
}

impl KeyReplicas {
    fn settings(&self) -> &BucketSettings {
        self.topology
            .buckets
            .get(&self.bucket)
            .expect("the bucket was found in this topology")
    }

    /// Whether a node gets the key's writes only because its partition is moving there.
    fn is_next_owner(&self, node: NodeNumber) -> bool {
        let replica_set = self.topology.replica_set(self.partition, self.settings());
        self.owners.contains(&node) && !replica_set.present().contains(&node)
    }

    fn note_epoch(&self, epoch: Epoch) {
        let mut newest = self.newest_epoch.lock();
        *newest = newest.max(epoch);
    }

    /// The route for replicas. Sloppy requests need the current epoch, as fallbacks depend on all members.
    fn route(&self) -> Route {
        let Self {
            bucket,
            partition,
            sloppy,
            trace,
            ..
        } = *self;
        let epoch = if sloppy {
            self.topology.epoch
        } else {
            self.topology
                .required_epoch(self.topology.changed_for(partition, self.settings()))
        };
        Route {
            bucket,
            partition,
            epoch,
            sloppy,
            trace,
        }
    }
}

impl Coordinator {
    pub(crate) fn new(context: Context) -> Self {
        let settings = &context.settings;
        Self {
            writes: Arc::default(),
            has_written_alone: AtomicBool::new(!context.hints.is_empty()),
            in_flight: InFlightLimit::new(settings),
            queued: ringkeep_base::sync::Mutex::default(),
            peer_timeout: Duration::from_millis(settings.timeouts.peer_ms),
            clock_skew_max_ms: settings.tuning.clock_skew_ms,
            context,
        }
    }

    /// The number of writes that are still on their way to an owner. Their callers may have an answer already.
    #[must_use]
    pub fn writes_in_flight(&self) -> usize {
        Arc::strong_count(&self.writes) - 1
    }

    /// Whether one of its hints may stand for an acknowledged write that no other node has.
    pub(crate) fn has_hints_of_sole_copies(&self) -> bool {
        self.has_written_alone.load(Ordering::Relaxed) && !self.context.hints.is_empty()
    }

    /// The role in which this node may coordinate a key: owner, or fallback for a sloppy request. `None` if
    /// it must forward the request.
    ///
    /// # Errors
    /// `NoSuchBucket`, or `QuorumUnavailable` before there is a topology.
    pub fn holds(&self, bucket: BucketId, key: &[u8], sloppy: bool) -> Result<Option<CopyRole>> {
        let topology = ringkeep_peers::current(self.context.source.as_ref())?;
        let settings = topology
            .buckets
            .get(&bucket)
            .ok_or_else(|| no_such_bucket(bucket))?;
        Ok(CopyRole::of(
            self.me(),
            &topology,
            topology.partition_of(bucket, key),
            settings,
            sloppy,
        ))
    }

    /// Whether this node's copy counts for a key: it is not recovering, or this node is a new owner
    /// (`is_incoming`).
    fn counts(&self, replicas: &KeyReplicas) -> bool {
        if self.context.replica.counts(replicas.copy) {
            return true;
        }
        replicas.copy.role == CopyRole::Owner
            && replicas
                .topology
                .replica_set(replicas.partition, replicas.settings())
                .is_incoming(self.me())
    }

    /// Whether no copy here may have lost writes since this write was minted.
    fn is_undamaged_since(&self, minted: &Minted) -> bool {
        minted.losses == self.context.replica.copies().losses()
    }

    /// Stores a write again that may have been lost to disk damage since it was minted. This node's copy was
    /// counted for it, and may have recovered from owners that did not have the write yet.
    async fn store_again(
        &self,
        copy: CopyId,
        minted: &Minted,
        request: &WriteRequest,
    ) -> Result<()> {
        let unsure = |error: Error| error.maybe_applied_if(true);
        loop {
            let losses = self.context.replica.copies().losses();
            let pending = self.context.replica.locks.begin_fetch(
                request.bucket,
                &request.key,
                self.context.replica.clock.now(),
            );
            self.merge_here(copy, request, &minted.record, &pending)
                .await?;
            let barrier = self
                .context
                .replica
                .engine()
                .apply(Batch::new())
                .map_err(unsure)?;
            self.acknowledged(barrier, request.deadline).await?;
            if self.context.replica.copies().losses() == losses {
                return Ok(());
            }
        }
    }

    /// Refuses a write if its client's clock is too far ahead.
    fn check_floor(&self, floor: Time) -> Result<()> {
        // A recovery lifts the versions of all members above those of the dead.
        let lifted = self
            .context
            .source
            .current()
            .map_or(0, |topology| topology.version_floor.unix_ms());
        let now = self.context.env.unix_ms().max(lifted);
        // This node may have issued the time itself, if its own wall clock is slow.
        if floor.unix_ms() > now.saturating_add(self.clock_skew_max_ms)
            && floor > self.context.replica.clock.now()
        {
            return Err(Error::new(
                ErrorKind::ClockSkew,
                format!(
                    "the caller's clock is {} ms ahead of this node's; {} ms are allowed. Check NTP",
                    floor.unix_ms() - now,
                    self.clock_skew_max_ms
                ),
            ));
        }
        Ok(())
    }

    /// Whether a partition's owners changed since the request began. Replies counted so far may be void then.
    fn owners_changed(&self, replicas: &KeyReplicas) -> bool {
        let now = ringkeep_peers::current(self.context.source.as_ref());
        now.is_ok_and(|topology| topology.changed_at(replicas.partition) > replicas.topology.epoch)
    }

    /// Fetches a later epoch that a replica reported. Returns whether the request must be repeated because
    /// the owners changed.
    async fn catch_up(&self, replicas: &KeyReplicas, reported: Epoch, deadline: Deadline) -> bool {
        if reported > replicas.topology.epoch {
            // If this fails, the request keeps its result.
            let _fetched = Box::pin(
                self.context
                    .source
                    .refresh(reported, self.peer_deadline(deadline)),
            )
            .await;
        }
        self.owners_changed(replicas) && !deadline.passed()
    }

    fn me(&self) -> NodeNumber {
        self.context.replica.number()
    }

    fn key_replicas(
        &self,
        bucket: BucketId,
        key: &[u8],
        sloppy: bool,
        trace: TraceId,
    ) -> Result<KeyReplicas> {
        let topology = ringkeep_peers::current(self.context.source.as_ref())?;
        let settings = topology
            .buckets
            .get(&bucket)
            .ok_or_else(|| no_such_bucket(bucket))?;
        let partition = topology.partition_of(bucket, key);
        topology.loads().check_loaded(partition, bucket)?;
        let owners = topology.owners(partition, settings);
        let copy = match CopyRole::of(self.me(), &topology, partition, settings, sloppy) {
            Some(role) => CopyId { partition, role },
            None => partition.into(),
        };
        let newest_epoch = ringkeep_base::sync::Mutex::default();
        Ok(KeyReplicas {
            topology,
            bucket,
            partition,
            owners,
            sloppy,
            copy,
            trace,
            newest_epoch,
        })
    }

    /// The replies that a level needs. For a sloppy request, fallbacks may stand in for owners.
    fn requirement(&self, name: &str, level: Level, replicas: &KeyReplicas) -> Result<Requirement> {
        let me = self.me();
        let topology = replicas.topology.as_ref();
        let settings = replicas.settings();
        let strict = Requirement::of(name, level, topology, settings, replicas.partition, me)?;
        if !replicas.sloppy {
            return Ok(strict);
        }
        level.check_sloppy()?;
        let healthy = |node| node == me || self.context.peers.is_healthy(node);
        let down = |node| node != me && self.context.peers.is_down(node);
        Ok(strict.or_fallbacks(
            level,
            topology,
            settings,
            replicas.partition,
            (healthy, down),
        ))
    }

    fn peer_deadline(&self, deadline: Deadline) -> Deadline {
        deadline.min(self.context.env.deadline(self.peer_timeout))
    }

    /// Leaves an event loop's thread before the disk is used: one trip through the runtime's queue.
    async fn leave_event_loop(caller: Caller) {
        if caller == Caller::EventLoop {
            tokio::task::yield_now().await;
        }
    }

    /// Waits until a batch may be acknowledged, as the durability setting demands.
    async fn acknowledged(&self, lsn: Lsn, deadline: Deadline) -> Result<()> {
        let Some(waiting) = self.context.replica.engine().acknowledged(lsn) else {
            return Ok(());
        };
        Box::pin(deadline.limit(waiting))
            .await
            .map_err(|error| error.maybe_applied_if(true))?
    }
}

fn no_such_bucket(bucket: BucketId) -> Error {
    Error::new(
        ErrorKind::NoSuchBucket,
        format!(
            "bucket number {bucket} does not exist: it was dropped. Create it again, or use another bucket"
        ),
    )
}

/// The epoch that a replica reported, if that is why it refused.
fn reported_epoch(response: &Response) -> Epoch {
    match response {
        Response::StaleEpoch { epoch } | Response::NotOwner { epoch } => *epoch,
        _ => Epoch::default(),
    }
}

/// The error of a member whose response is no success.
fn refusal(response: &Response) -> Error {
    let reason = match response {
        Response::StaleEpoch { epoch } => format!("it is at epoch {epoch}, this node is behind"),
        Response::NotOwner { epoch } => format!("it is not an owner at its epoch {epoch}"),
        Response::StaleRecord { .. } => "the record is too old by its clock".to_owned(),
        other => format!("it answered with {:?}", other.kind()),
    };
    Error::new(ErrorKind::QuorumUnavailable, reason)
}
