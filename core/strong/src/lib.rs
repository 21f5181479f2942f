//! Strong buckets: linearizable reads, writes and transactions.
//!
//! A bucket has one *shard* in each partition. Its owners elect a leader, which executes all
//! requests and orders their changes in batches. The other owners apply the batches in this order,
//! and a majority commits them. The rules are those of Raft (Ongaro and Ousterhout, 2014), except
//! that the log stores no values: a replica that is behind receives the current records of the keys
//! that changed. `docs/decisions/0039-strong-buckets.md` explains why.
//!
//! `Strong` consists of parts. Each owns its state, and uses only those that are listed before it:
//!
//! - `consensus` has the pure rules. A `settlement` waits for their result.
//! - `replicas` loads each `shard`: a log position, a vote, and the recent batches in its `backlog`.
//! - `follow` applies a leader's updates, and saves a round trip if this node is the `sender` of a request.
//! - `replicate` sends the updates that `source` builds to the other owners, and tells them what is `committed`. For
//!   replicas that lack more than the backlog, `catch_up` builds pages from the keys that `changed` lists.
//! - `ready` sends the updates of a request, and asks followers whether this node still leads. Followers that no
//!   majority needs are `deferred`.
//! - `local_reads` answers `reads` without a message, also under the `leases` that other owners grant.
//! - `append` stores the batches of a leader.
//! - `elect` finds or elects the leader.
//! - `transact` serves requests at the leader: `execute` runs their commands, `outcomes` recognises repeated ones,
//!   `waiters` wait, `list` scans, and `snapshot` reads a shard or its changes for a backup or the archive.
//! - `maintain` elects leaders in the background after members have joined, left or failed. It also drives the
//!   `sweep` of expired values, the checkpoints of `locks`, `moves` to new owners and the `transfer` of leaders.
//! - `cache` evicts old values of buckets with `max_bytes`.
//! - `load` gives an unused shard its first state, from the archive.
//! - `archiving` tells the archive which replicas have changed. Their `unarchived` keys continue each backlog.

mod append;
mod archiving;
mod backlog;
mod barrier;
mod cache;
mod catch_up;
mod changed;
mod channel;
mod committed;
pub mod consensus;
mod deferred;
mod deltas;
mod elect;
mod engine;
mod execute;
mod follow;
mod keys;
mod large_outcomes;
mod leading;
mod leases;
mod list;
mod load;
mod local_reads;
mod locks;
mod maintain;
mod message_size;
mod moves;
mod outcomes;
mod poll;
mod reads;
mod ready;
mod record;
mod replicas;
mod replicate;
mod sender;
mod settlement;
mod shard;
mod snapshot;
mod source;
mod sweep;
mod transact;
mod transfer;
mod unarchived;
mod waiters;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use append::Appender;
pub use cache::Caches;
pub use elect::Elections;
use execute::Rules;
pub use follow::{Receiver, Updating};
pub use load::ShardLoad;
pub use local_reads::LocalReads;
use locks::Checkpoints;
pub use maintain::{Lag, Maintenance};
pub use replicas::LocalReplicas;
use replicate::Replicator;
use ringkeep_base::Env;
use ringkeep_base::error::Result;
use ringkeep_base::hlc::Hlc;
use ringkeep_base::ids::NodeNumber;
use ringkeep_base::settings::Settings;
use ringkeep_base::throttle::Throttle;
use ringkeep_commands::Extension;
use ringkeep_engines::{Lease, Sessions};
use ringkeep_peers::{Peers, TopologySource};
use ringkeep_ring::BucketSettings;
use ringkeep_storage::Engine;
use ringkeep_wire::strong::UPDATE_PARTS_MAX;
pub use snapshot::ShardSnapshot;
pub use transact::{Leader, Progress, Shards};

/// The engine of strong buckets on one node.
#[derive(Debug)]
pub struct Strong {
    /// The replicas on this node.
    pub replicas: Arc<LocalReplicas>,
    /// Takes the updates of other leaders.
    pub receiver: Arc<Receiver>,
    /// Answers reads without a message.
    pub local_reads: Arc<LocalReads>,
    /// Answers ballots.
    pub elections: Arc<Elections>,
    /// Serves transactions and scans.
    pub leader: Arc<Leader>,
    /// Knows which replicas are behind.
    pub maintenance: Arc<Maintenance>,
    replicator: Arc<Replicator>,
    checkpoints: Arc<Checkpoints>,
}

impl Strong {
    /// Opens the shards that an engine holds. Each replica is loaded on first use.
    ///
    /// # Errors
    /// Errors from the storage engine.
    pub fn open(deps: StrongDeps, settings: &Settings) -> Result<Arc<Self>> {
        let replicas = LocalReplicas::open(deps, settings)?;
        let receiver = Receiver::new(&replicas);
        let replicator = Replicator::new(&replicas);
        let local_reads = LocalReads::new(&replicas);
        let checkpoints = Checkpoints::new(&replicas);
        let appender = Appender::new(&replicas, &replicator, &checkpoints);
        let elections = Elections::new(&replicas, &appender, &replicator, &local_reads);
        let leader = Leader::new(&replicas, &elections, &appender, &replicator, &local_reads);
        let maintenance = Maintenance::new(&replicas, &elections, &leader, &checkpoints)?;
        Ok(Arc::new(Self {
            replicas,
            receiver,
            local_reads,
            elections,
            leader,
            maintenance,
            replicator,
            checkpoints,
        }))
    }
}

/// The components of the node that its shards use.
#[derive(Debug)]
pub struct StrongDeps {
    /// Time, randomness and tasks.
    pub env: Env,
    /// The disk.
    pub engine: Arc<dyn Engine>,
    /// The node's clock, from which versions come.
    pub hlc: Arc<Hlc>,
    /// The lease that limits the versions this node may issue.
    pub lease: Arc<Lease>,
    /// The other members.
    pub peers: Arc<Peers>,
    /// The topology.
    pub source: Arc<dyn TopologySource>,
    /// The node's number.
    pub number: NodeNumber,
    /// Whether the system clock is wrong, or may be.
    pub has_wrong_clock: Arc<AtomicBool>,
    /// Names the origin of `Env::uptime`: this node, and the boot of its machine.
    pub timer: String,
    /// Learns of the keys that this node changes as a leader.
    pub sessions: Arc<Sessions>,
    /// Sets the pace of catch-ups.
    pub throttle: Arc<Throttle>,
    /// Runs the commands that the crate `commands` does not know.
    pub extension: Arc<dyn Extension>,
}

impl StrongDeps {
    fn engine(&self) -> &dyn Engine {
        self.engine.as_ref()
    }

    /// Whether other owners should take over the shards that this node leads, because of its disk or its clock.
    fn is_unfit(&self) -> bool {
        self.lease.runs_out() || self.has_wrong_clock() || self.engine().read_failure().is_some()
    }

    /// Whether this node should not lead, because of its clock.
    fn has_wrong_clock(&self) -> bool {
        self.has_wrong_clock.load(Ordering::Acquire)
    }
}

/// Limits among the settings.
#[derive(Clone, Copy, Debug)]
struct Limits {
    peer_timeout: Duration,
    clock_skew_max_ms: u64,
    key_bytes_max: usize,
    value_bytes_max: usize,
    script_bytes_max: usize,
    command_bytes_max: usize,
    /// Most bytes that the results of a transaction may have: they are sent in one message.
    results_bytes_max: usize,
    /// Most bytes of one update that is not a single record.
    update_bytes_max: usize,
}

impl Limits {
    fn of(settings: &Settings) -> Self {
        Self {
            peer_timeout: Duration::from_millis(settings.timeouts.peer_ms),
            clock_skew_max_ms: settings.tuning.clock_skew_ms,
            key_bytes_max: settings.tuning.key_bytes as usize,
            value_bytes_max: settings.limits.value_bytes as usize,
            script_bytes_max: usize::try_from(settings.memory().script).unwrap_or(usize::MAX),
            command_bytes_max: usize::try_from(settings.memory().command).unwrap_or(usize::MAX),
            results_bytes_max: settings.tuning.frame_bytes as usize,
            update_bytes_max: (settings.tuning.frame_bytes as usize / 2)
                .min(UPDATE_PARTS_MAX * backlog::RECORD_BYTES),
        }
    }

    /// The time for a page: `timeouts.peer_ms` for each 512 KiB. A single value can make it much larger than that.
    fn page_timeout(&self, bytes: usize) -> Duration {
        self.peer_timeout * u32::try_from(bytes >> 19).unwrap_or(u32::MAX).max(1)
    }

    fn rules(&self, bucket: &BucketSettings) -> Rules {
        let Self {
            value_bytes_max,
            update_bytes_max,
            ..
        } = *self;
        Rules {
            ttl_ms: bucket.ttl_ms,
            value_bytes_max,
            update_bytes_max,
            colocated: bucket.colocated,
        }
    }
}

#[cfg(test)]
mod tests;
