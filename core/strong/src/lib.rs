//! Strong buckets: linearizable reads, writes and transactions.
//!
//! A bucket has one *shard* in each partition. Its owners elect a leader, which executes all
//! requests and orders their changes in batches. The other owners apply the batches in this order,
//! and a majority commits them. The rules are those of Raft (Ongaro and Ousterhout, 2014), except
//! that the log stores no values: a replica that is behind receives the current records of the keys
//! that changed. `docs/decisions/0039-strong-buckets.md` explains why.
//!
//! - `shard` is one replica: its log position, its vote, and how it follows a leader.
//! - `execute` runs the commands of a transaction; `backlog` holds the recent batches. Both are pure.
//! - `outcomes` recognises repeated requests, and `committed` tells which `reads` any replica may answer.
//! - `maintain_leaders` elects leaders in the background after members have joined, left or failed, and
//!   `transfer` spreads them evenly.
//! - `catch_up` brings replicas up to date that lack more than the backlog, with the keys that `changed` lists.
//! - `local_reads` lets every owner answer reads, under the `leases` that the others grant.
//! - `sender` saves a round trip if a request comes from another owner.
//! - `snapshot` lets a backup read a whole shard as it was at one moment.
//! - `transact` serves requests at the leader, `elect` finds or elects the leader, `replicate` sends
//!   changes to the other owners, and `follow` applies them there.

mod backlog;
mod catch_up;
mod changed;
mod channel;
mod committed;
mod elect;
mod engine;
mod execute;
mod follow;
mod keys;
mod large_outcomes;
mod leading;
mod leases;
mod list;
mod local_reads;
mod locks;
mod maintain;
mod outcomes;
mod poll;
mod reads;
mod record;
mod replicate;
mod sender;
mod shard;
mod snapshot;
mod stored;
mod sweep;
mod transact;
mod transfer;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use hashbrown::HashMap;
use parking_lot::{Mutex, RwLock};
use rustc_hash::FxBuildHasher;

use channel::{Channel, Lane};
use committed::Unannounced;
use keys::HardState;
use local_reads::LocalReads;
pub use maintain::Lag;
use outcomes::Outcomes;
use ringkeep_base::Env;
use ringkeep_base::error::Result;
use ringkeep_base::hlc::Hlc;
use ringkeep_base::ids::{BucketId, Epoch, NodeNumber, PartitionId};
use ringkeep_base::settings::Settings;
use ringkeep_base::throttle::Throttle;
use ringkeep_engines::Lease;
use ringkeep_peers::{Peers, TopologySource};
use ringkeep_ring::Topology;
use ringkeep_ring::shard::{ReplicaState, ShardId};
use ringkeep_storage::Engine;
use ringkeep_storage::key::Bounds;
use ringkeep_wire::strong::{FoundValue, UPDATE_PARTS_MAX};
use shard::{Shard, State, load_sections};
pub use stored::StoredShard;
pub use transact::Shards;

/// The replicas of strong shards on this node.
#[derive(Debug)]
pub struct Strong {
    deps: StrongDeps,
    limits: Limits,
    /// The replicas that are in use. The others are on disk. The order of this map is never used.
    shards: RwLock<HashMap<ShardId, Arc<Shard>, FxBuildHasher>>,
    /// The send queues for each peer that follows a shard led by this node.
    channels: RwLock<BTreeMap<(NodeNumber, Lane), Arc<Channel>>>,
    outcomes: Arc<Outcomes>,
    unannounced: Unannounced,
    local_reads: LocalReads,
    /// Shards without a working leader after the last background round.
    unsettled: AtomicUsize,
    /// Those of them whose replica on this node may lack writes.
    unconfirmed: AtomicUsize,
    /// Whether the engine has found damage, and may still remove records because of it.
    is_salvaging: AtomicBool,
    is_closing: AtomicBool,
    /// Whether the disk was full during the last message from a leader.
    has_refused_updates: AtomicBool,
    /// Signals that the updates of a message were applied.
    updated: tokio::sync::Notify,
    agreed: Mutex<BTreeMap<PartitionId, Epoch>>,
    /// Shards with a damaged local replica. Another owner has to lead them and repair it.
    damaged_shards: Mutex<BTreeSet<ShardId>>,
    /// Shards whose local replica may lack data, and perhaps some that have become complete since.
    incomplete: Mutex<BTreeSet<ShardId>>,
    /// The shards in which this node has led locks since it last looked.
    with_locks: Mutex<BTreeSet<ShardId>>,
    snapshots: snapshot::Snapshots,
    /// See `Countdown::timer`.
    timer: u64,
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
    /// Sets the pace of catch-ups.
    pub throttle: Arc<Throttle>,
}

/// Limits among the settings.
#[derive(Clone, Copy, Debug)]
struct Limits {
    peer_timeout: Duration,
    clock_skew_max_ms: u64,
    key_bytes_max: usize,
    value_bytes_max: usize,
    /// Most bytes that the results of a transaction may have: they are sent in one message.
    results_bytes_max: usize,
    /// Most bytes of one update that is not a single record.
    update_bytes_max: usize,
}

impl Strong {
    /// Opens the shards that an engine holds. Each replica is loaded on first use.
    ///
    /// # Errors
    /// Errors from the storage engine.
    pub fn open(deps: StrongDeps, settings: &Settings) -> Result<Arc<Self>> {
        let limits = Limits {
            peer_timeout: Duration::from_millis(settings.timeouts.peer_ms),
            clock_skew_max_ms: settings.limits.clock_skew_ms,
            key_bytes_max: settings.limits.key_bytes as usize,
            value_bytes_max: settings.limits.value_bytes as usize,
            results_bytes_max: settings.limits.frame_bytes as usize,
            update_bytes_max: (settings.limits.frame_bytes as usize / 2)
                .min(UPDATE_PARTS_MAX * backlog::RECORD_BYTES),
        };
        let (memory, size) = (settings.memory(), |bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        let timer = ringkeep_ring::token(BucketId(0), deps.timer.as_bytes());
        let strong = Self {
            outcomes: Outcomes::new(size(memory.outcomes), size(memory.writer / 4)),
            unannounced: Unannounced::default(),
            local_reads: LocalReads::new(timer, deps.env.uptime()),
            timer,
            with_locks: Mutex::default(),
            snapshots: snapshot::Snapshots::default(),
            deps,
            limits,
            shards: RwLock::default(),
            channels: RwLock::default(),
            unsettled: AtomicUsize::new(0),
            unconfirmed: AtomicUsize::new(0),
            is_salvaging: AtomicBool::new(false),
            is_closing: AtomicBool::new(false),
            has_refused_updates: AtomicBool::new(false),
            updated: tokio::sync::Notify::new(),
            agreed: Mutex::default(),
            damaged_shards: Mutex::default(),
            incomplete: Mutex::default(),
        };
        if strong.deps.engine.opening().may_have_lost() {
            for shard in strong.stored()? {
                strong.shard(shard)?.doubt(ReplicaState::Doubted, strong.engine())?;
                strong.incomplete.lock().insert(shard);
            }
        }
        for lost in strong.engine().lost_at_opening() {
            strong.damaged(&lost.ranges)?;
        }
        strong.is_salvaging.store(false, Ordering::Release);
        let topology = strong.deps.source.current();
        let is_shared =
            |id: &ShardId| topology.as_ref().is_some_and(|topology| strong.has_other_owners(*id, topology));
        strong.unconfirmed.store(strong.stored()?.into_iter().filter(is_shared).count(), Ordering::Release);
        Ok(Arc::new(strong))
    }

    /// Records that the disk has lost data in these ranges. The affected replicas have no vote
    /// until another owner has repaired them. Returns the ranges of shards that have no
    /// other owner; they continue with the remaining data. Call it again without ranges once the engine has
    /// accepted the damage: no repair begins before.
    ///
    /// # Errors
    /// Errors from the storage engine.
    pub fn damaged(&self, ranges: &[Bounds]) -> Result<Vec<Bounds>> {
        self.is_salvaging.store(!ranges.is_empty(), Ordering::Release);
        let (topology, mut alone) = (self.deps.source.current(), Vec::new());
        for id in self.stored()? {
            let bounds = keys::shard(id);
            if !ranges.iter().any(|lost| lost.from < bounds.to && bounds.from < lost.to) {
                continue;
            }
            if topology.as_ref().is_some_and(|topology| self.has_other_owners(id, topology)) {
                {
                    // The write lock prevents that the replica is loaded meanwhile.
                    let shards = self.shards.write();
                    match shards.get(&id) {
                        Some(shard) => drop(shard.doubt(ReplicaState::Incomplete, self.engine())?),
                        None => Shard::note_damage(id, self.engine())?,
                    }
                }
                self.damaged_shards.lock().insert(id);
                self.incomplete.lock().insert(id);
            } else {
                alone.push(bounds);
            }
        }
        Ok(alone)
    }

    /// Whether this node should not lead, because of its clock.
    fn has_wrong_clock(&self) -> bool {
        self.deps.has_wrong_clock.load(Ordering::Acquire)
    }

    fn has_other_owners(&self, id: ShardId, topology: &Topology) -> bool {
        let bucket = topology.buckets.get(&id.bucket);
        let owners = bucket.map(|bucket| topology.leaders(id.partition, bucket)).unwrap_or_default();
        owners.iter().any(|owner| *owner != self.deps.number)
    }

    /// Whether this node is among the owners that elect the leader of a shard.
    fn has_vote(&self, id: ShardId, topology: &Topology) -> bool {
        let bucket = topology.buckets.get(&id.bucket);
        bucket.is_some_and(|bucket| topology.leaders(id.partition, bucket).contains(&self.deps.number))
    }

    /// The loaded replicas that fulfil a condition, in the order of their ids.
    fn loaded(&self, condition: impl Fn(&mut State) -> bool) -> Vec<Arc<Shard>> {
        let mut shards: Vec<_> = self.shards.read().values().cloned().collect();
        shards.retain(|shard| condition(&mut shard.state.lock()));
        shards.sort_unstable_by_key(|shard| shard.id);
        shards
    }

    /// Whether a node owns a shard in the current topology.
    fn is_owner(&self, node: NodeNumber, id: ShardId) -> bool {
        self.deps.source.current().is_some_and(|topology| {
            let bucket = topology.buckets.get(&id.bucket);
            bucket.is_some_and(|bucket| topology.owners(id.partition, bucket).contains(&node))
        })
    }

    fn engine(&self) -> &dyn Engine {
        self.deps.engine.as_ref()
    }

    /// The shards of which this node has a replica.
    fn stored(&self) -> Result<Vec<ShardId>> {
        keys::stored(self.engine())
    }

    /// Whether this node leads a shard, as far as it knows.
    #[must_use]
    pub fn leads(&self, id: ShardId) -> bool {
        self.shards.read().get(&id).is_some_and(|shard| shard.state.lock().leading.is_some())
    }

    /// This node's record of a key, and whether the replica is complete, except perhaps for the
    /// latest writes.
    ///
    /// # Errors
    /// `Corruption`, and errors from the storage engine.
    pub fn inspect(&self, id: ShardId, key: &[u8]) -> Result<(Option<FoundValue>, bool)> {
        let shard = self.shard(id)?;
        let state = shard.state.lock();
        let record = state.read(id, key, self.engine())?;
        Ok((record.map(record::Record::into_found), state.is_consistent()))
    }

    /// The replica of a shard. It is loaded on first use, and unloaded again once it is idle, so
    /// that idle shards cost nothing.
    fn shard(&self, id: ShardId) -> Result<Arc<Shard>> {
        if let Some(shard) = self.shards.read().get(&id) {
            shard.used.store(true, Ordering::Relaxed);
            return Ok(Arc::clone(shard));
        }
        let mut shards = self.shards.write();
        if let Some(shard) = shards.get(&id) {
            return Ok(Arc::clone(shard));
        }
        let shard = Arc::new(Shard::load(id, self.engine(), &self.outcomes)?);
        shards.insert(id, Arc::clone(&shard));
        Ok(shard)
    }

    /// The replica of a shard, unless it is not loaded and belongs to other nodes.
    fn owned(&self, id: ShardId) -> Option<Arc<Shard>> {
        let loaded = self.shards.read().get(&id).cloned();
        loaded.or_else(|| self.is_owner(self.deps.number, id).then(|| self.shard(id).ok())?)
    }

    /// The replica of a shard, to answer a trial ballot. A replica that was never written is not
    /// kept, because a move of a partition polls the shards of all buckets, and most may be unused.
    fn polled(&self, id: ShardId) -> Result<Arc<Shard>> {
        let shards = self.shards.read();
        // The lock prevents that another task loads and writes the replica meanwhile.
        if !shards.contains_key(&id) && self.engine().get(&keys::hard_state(id))?.is_none() {
            return Ok(Arc::new(Shard::load(id, self.engine(), &self.outcomes)?));
        }
        drop(shards);
        self.shard(id)
    }

    /// Whether the data of a replica is complete. Does not load the replica.
    fn is_whole(&self, id: ShardId) -> Result<bool> {
        let shards = self.shards.read();
        let Some(shard) = shards.get(&id).cloned() else {
            let hard_state = HardState::load(id, self.engine())?;
            let is_partial = !load_sections(id, &hard_state, self.engine())?.is_empty();
            return Ok(hard_state.replica_state == ReplicaState::Whole && !is_partial);
        };
        drop(shards);
        let state = shard.state.lock();
        Ok(state.hard_state.replica_state == ReplicaState::Whole && !state.is_partial())
    }

    /// Unloads the replicas that were not used since the last call. The next use loads them again.
    fn unload(&self) {
        let synced = self.engine().stats().synced;
        let loaded: Vec<ShardId> = self.shards.read().keys().copied().collect();
        for id in loaded {
            // Requests wait for this lock, so release it after each shard.
            let mut shards = self.shards.write();
            // `get_mut` fails while a task holds the replica, for example to elect a leader.
            let shard = shards.get_mut(&id).and_then(Arc::get_mut);
            if shard.is_some_and(|shard| shard.is_idle(synced)) {
                shards.remove(&id);
            }
        }
    }
}

#[cfg(test)]
mod tests;
