//! The replicas on this node: which are loaded, which may lack data, and which role the topology gives them.
//! All other parts build on this one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use hashbrown::HashMap;
use ringkeep_base::capacity::Capacity;
use rustc_hash::FxBuildHasher;

use super::cache::Caches;
use super::keys::{self, HardState};
use super::outcomes::Outcomes;
use super::record::{self, ExpiryPolicy};
use super::shard::{Shard, State, load_backlog, load_sections};
use super::{Limits, StrongDeps};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, Epoch, NodeNumber, PartitionId};
use ringkeep_base::planted;
use ringkeep_base::settings::Settings;
use ringkeep_base::sync::{Mutex, RwLock};
use ringkeep_engines::KeyBudget;
use ringkeep_peers::current;
use ringkeep_ring::shard::{Position, ReplicaState, ShardId, Term};
use ringkeep_ring::{BucketSettings, Kind, Topology, majority};
use ringkeep_storage::key::Bounds;
use ringkeep_storage::{Batch, Engine};
use ringkeep_wire::strong::FoundValue;

type Shards = HashMap<ShardId, Arc<Shard>, FxBuildHasher>;

/// The first replicas leave room for the backlogs of this many.
const USUAL_SHARDS: usize = 256;

/// The replicas of strong shards on this node.
#[derive(Debug)]
pub struct LocalReplicas {
    pub(crate) deps: Arc<StrongDeps>,
    pub(crate) limits: Limits,
    pub(crate) outcomes: Arc<Outcomes>,
    /// The use of the buckets that evict.
    pub caches: Caches,
    /// The memory for the waiters of all shards.
    pub(crate) waiters: Arc<Capacity>,
    /// The memory for uncommitted records, as far as they are larger than their requests.
    pub(crate) rewritten: Arc<Capacity>,
    /// The memory for the backlogs of all replicas.
    backlog_bytes: usize,
    /// The memory for the unarchived keys of all replicas.
    pub(crate) list_memory: Arc<KeyBudget>,
    /// Whether the cluster has an archive, as far as this node knows.
    has_archive: AtomicBool,
    archives_caches: bool,
    /// The results of `whole_position` for replicas that are not loaded. Changed only under the lock of `shards`.
    unloaded_positions: Mutex<BTreeMap<ShardId, Option<Position>>>,
    /// See `Countdown::timer`.
    pub(crate) timer: u64,
    /// The replicas that are in use. The others are on disk. The order of this map is never used.
    shards: RwLock<Shards>,
    /// Whether the engine has found damage, and may still remove records because of it.
    is_salvaging: AtomicBool,
    is_closing: AtomicBool,
    /// Whether a replica was deleted since the sweep has last asked.
    has_dropped: AtomicBool,
    /// Shards with a damaged local replica. Another owner has to lead them and repair it.
    damaged_shards: Mutex<BTreeSet<ShardId>>,
    /// Shards whose local replica may lack data, and perhaps some that have become complete since.
    incomplete: Mutex<BTreeSet<ShardId>>,
    /// The last epoch that gives this node shards back. No replica is deleted under an earlier one.
    regaining: Mutex<Epoch>,
    /// Shards that wait for a waiver, and perhaps some that have got one since.
    stranded: Mutex<BTreeSet<ShardId>>,
}

impl LocalReplicas {
    /// Whether the replica of a shard on this disk is damaged. It is if its state cannot be read.
    pub fn is_damaged_on(engine: &dyn Engine, id: ShardId) -> bool {
        let stored = HardState::load(id, engine);
        !stored.is_ok_and(|stored| stored.replica_state != ReplicaState::Incomplete)
    }

    /// Marks the replicas that may have lost data while the node was down.
    pub(crate) fn open(deps: StrongDeps, settings: &Settings) -> Result<Arc<Self>> {
        let memory = settings.memory();
        let size = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);
        let deps = Arc::new(deps);
        let replicas = Self {
            caches: Caches::new(&deps, size(memory.recency)),
            rewritten: Capacity::new("changes of large values", memory.rewritten),
            waiters: Capacity::new("waiters", memory.waiters),
            backlog_bytes: size(memory.backlogs),
            list_memory: KeyBudget::new(size(memory.unarchived)),
            has_archive: AtomicBool::new(settings.archive.is_some()),
            archives_caches: settings.archive_caches,
            unloaded_positions: Mutex::default(),
            limits: Limits::of(settings),
            outcomes: Outcomes::new(size(memory.outcomes), size(memory.connection / 4)),
            timer: ringkeep_ring::token(BucketId(0), deps.timer.as_bytes()),
            deps,
            shards: RwLock::default(),
            is_salvaging: AtomicBool::new(false),
            is_closing: AtomicBool::new(false),
            has_dropped: AtomicBool::new(false),
            damaged_shards: Mutex::default(),
            incomplete: Mutex::default(),
            regaining: Mutex::default(),
            stranded: Mutex::default(),
        };
        if replicas.deps.engine.opening().may_have_lost() {
            for shard in replicas.stored()? {
                replicas.doubt(shard)?;
            }
        }
        for lost in replicas.deps.engine().lost_at_opening() {
            replicas.doubt_ranges(&lost.ranges)?;
        }
        replicas.end_salvage();
        Ok(Arc::new(replicas))
    }

    /// Records that a replica may lack batches which it has acknowledged. It then votes only together with all owners.
    fn doubt(&self, id: ShardId) -> Result<()> {
        self.shard(id)?
            .doubt(ReplicaState::Doubted, self.deps.engine())?;
        self.note_incomplete(id);
        Ok(())
    }

    /// Doubts the replicas that a new era gives back to this node, which may have dropped them. A cache may lack values.
    /// Forked replicas were set aside, and start empty. An archive must not follow owners that are all empty, so with one
    /// this needs an owner that was taken for dead. If that does not return, the shard is loaded.
    pub(crate) fn doubt_regained(&self, current: &Topology, next: &Topology) -> Result<()> {
        for id in next.since(current).forked_shards(self.deps.number) {
            let owners = next.present_owners(id).unwrap_or_default();
            if !self.is_archived(id)
                || owners
                    .iter()
                    .any(|owner| current.membership().is_gone(*owner))
            {
                *self.regaining.lock() = next.epoch;
                self.start_empty(
                    id,
                    next.changed_for(id.partition, &next.buckets[&id.bucket]),
                )?;
            }
        }
        for id in next.since(current).regained_shards(self.deps.number) {
            let bucket = &next.buckets[&id.bucket];
            if bucket.kind == Kind::Strong && bucket.max_bytes.is_none() {
                *self.regaining.lock() = next.epoch;
                self.doubt(id)?;
            }
        }
        Ok(())
    }

    /// Replaces a replica with a doubted, empty one, which follows no leader from before an epoch.
    fn start_empty(&self, id: ShardId, epoch: Epoch) -> Result<()> {
        let engine = self.deps.engine();
        // The lock keeps others from finding the replica empty and whole.
        let mut shards = self.shards.write();
        self.delete(&mut shards, id)?;
        let empty = Shard::load(id, engine, &self.outcomes)?;
        empty.doubt(ReplicaState::Doubted, engine)?;
        let term = Term {
            epoch,
            ..Term::default()
        };
        empty.writable()?.promise(id, term, engine)?;
        drop(shards);
        self.note_incomplete(id);
        Ok(())
    }

    /// The replica of a shard, if it is loaded.
    pub(crate) fn get(&self, id: ShardId) -> Option<Arc<Shard>> {
        self.shards.read().get(&id).cloned()
    }

    /// The generation of a replica, and whether this node leads it. Does not load it.
    pub(crate) fn peek(&self, id: ShardId) -> Result<Option<(u64, bool)>> {
        if let Some(shard) = self.get(id) {
            let state = shard.state.lock();
            return Ok(Some((state.hard_state.generation, state.leading.is_some())));
        }
        let Some(stored) = self.deps.engine().get(&keys::hard_state(id))? else {
            return Ok(None);
        };
        Ok(Some((HardState::decode(&stored)?.generation, false)))
    }

    /// The loaded replicas, in no particular order.
    pub(crate) fn all(&self) -> Vec<Arc<Shard>> {
        self.shards.read().values().cloned().collect()
    }

    /// The replica of a shard. It is loaded on first use, and unloaded again once it is idle, so
    /// that idle shards cost nothing.
    pub(crate) fn shard(&self, id: ShardId) -> Result<Arc<Shard>> {
        if let Some(shard) = self.shards.read().get(&id) {
            shard.used.store(true, Ordering::Relaxed);
            return Ok(Arc::clone(shard));
        }
        let list_memory = self.is_archived(id).then_some(&self.list_memory);
        let mut shards = self.shards.write();
        if let Some(shard) = shards.get(&id) {
            return Ok(Arc::clone(shard));
        }
        let shard = Arc::new(Shard::load(id, self.deps.engine(), &self.outcomes)?);
        {
            let backlog = &mut shard.state.lock().backlog;
            backlog.unarchived.set_memory(list_memory);
            backlog.limit_to(self.backlog_bytes / shards.len().max(USUAL_SHARDS));
        }
        self.unloaded_positions.lock().remove(&id);
        shards.insert(id, Arc::clone(&shard));
        Ok(shard)
    }

    /// The replica of a shard, unless it is not loaded and belongs to other nodes.
    pub(crate) fn owned(&self, id: ShardId) -> Option<Arc<Shard>> {
        if let Some(shard) = self.get(id) {
            return Some(shard);
        }
        if !self.is_owner(self.deps.number, id) {
            return None;
        }
        self.shard(id).ok()
    }

    /// The replica of a shard, to answer a trial ballot. A replica that was never written is not
    /// kept, because a move of a partition polls the shards of all buckets, and most may be unused.
    pub(crate) fn polled(&self, id: ShardId) -> Result<Arc<Shard>> {
        let shards = self.shards.read();
        // The lock prevents that another task loads and writes the replica meanwhile.
        if !shards.contains_key(&id) && self.deps.engine().get(&keys::hard_state(id))?.is_none() {
            return Ok(Arc::new(Shard::load(
                id,
                self.deps.engine(),
                &self.outcomes,
            )?));
        }
        drop(shards);
        self.shard(id)
    }

    /// The loaded replicas that fulfil a condition, in the order of their ids.
    pub(crate) fn loaded(&self, condition: impl Fn(&mut State) -> bool) -> Vec<Arc<Shard>> {
        let mut shards = self.all();
        shards.retain(|shard| condition(&mut shard.state.lock()));
        shards.sort_unstable_by_key(|shard| shard.id);
        shards
    }

    /// The shards of which this node has a replica.
    pub(crate) fn stored(&self) -> Result<Vec<ShardId>> {
        keys::stored(self.deps.engine())
    }

    /// Unloads the replicas that were not used since the last call. The next use loads them again.
    pub(crate) fn unload(&self) {
        let synced = self.deps.engine().stats().synced;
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

    /// Whether the data of a replica is complete. Does not load the replica.
    pub(crate) fn is_whole(&self, id: ShardId) -> Result<bool> {
        let shards = self.shards.read();
        let Some(shard) = shards.get(&id).cloned() else {
            let hard_state = HardState::load(id, self.deps.engine())?;
            let is_partial = !load_sections(id, &hard_state, self.deps.engine())?.is_empty();
            return Ok(hard_state.replica_state == ReplicaState::Whole && !is_partial);
        };
        drop(shards);
        let state = shard.state.lock();
        Ok(state.hard_state.replica_state == ReplicaState::Whole && !state.is_partial())
    }

    /// See `State::whole_position`. Loads no replica, and reads each backlog on disk only once.
    pub(crate) fn whole_position(&self, id: ShardId) -> Result<Option<Position>> {
        // The lock prevents that another task loads and writes the replica meanwhile.
        let shards = self.shards.read();
        if let Some(shard) = shards.get(&id).cloned() {
            drop(shards);
            return Ok(shard.state.lock().whole_position());
        }
        if let Some(position) = self.unloaded_positions.lock().get(&id) {
            return Ok(*position);
        }
        let engine = self.deps.engine();
        let hard_state = HardState::load(id, engine)?;
        let is_partial = !load_sections(id, &hard_state, engine)?.is_empty();
        let position = if hard_state.replica_state == ReplicaState::Whole && !is_partial {
            Some(load_backlog(id, &hard_state, engine)?.position())
        } else {
            None
        };
        self.unloaded_positions.lock().insert(id, position);
        Ok(position)
    }

    /// Records that the cluster has an archive, although the settings of this node may name none.
    pub(crate) fn note_archive(&self) {
        self.has_archive.store(true, Ordering::Relaxed);
    }

    /// Whether the archive is expected to read a shard. Nothing would ever prune the unarchived keys of another one.
    pub(crate) fn is_archived(&self, id: ShardId) -> bool {
        let is_cache = || {
            self.deps.source.current().is_some_and(|topology| {
                let bucket = topology.buckets.get(&id.bucket);
                bucket.is_some_and(|bucket| bucket.max_bytes.is_some())
            })
        };
        self.has_archive.load(Ordering::Relaxed) && (self.archives_caches || !is_cache())
    }

    /// Whether a shard is being restored. Only the load may change its records, so that the archive is a copy of it.
    pub(crate) fn is_loading(&self, id: ShardId) -> bool {
        self.deps
            .source
            .current()
            .is_some_and(|topology| topology.loads().is_loading(id))
    }

    /// Deletes a replica that this node no longer owns, or whose bucket was dropped.
    pub(crate) fn drop_shard(&self, id: ShardId) -> Result<()> {
        let mut shards = self.shards.write();
        // The topology may have changed since the caller read it, so check again.
        let topology = current(self.deps.source.as_ref())?;
        let bucket = topology.buckets.get(&id.bucket);
        let is_owner = bucket.is_some_and(|bucket| {
            topology
                .owners(id.partition, bucket)
                .contains(&self.deps.number)
        });
        if is_owner || topology.epoch < *self.regaining.lock() {
            return Err(Error::new(
                ErrorKind::QuorumUnavailable,
                "this node may own the shard again",
            ));
        }
        self.delete(&mut shards, id)
    }

    fn delete(&self, shards: &mut Shards, id: ShardId) -> Result<()> {
        if let Some(shard) = shards.get(&id) {
            shard.end();
        }
        self.unloaded_positions.lock().remove(&id);
        Shard::delete(id, self.deps.engine())?;
        shards.remove(&id);
        self.has_dropped.store(true, Ordering::Release);
        Ok(())
    }

    /// Whether a replica was deleted since the last call.
    pub(crate) fn take_dropped(&self) -> bool {
        self.has_dropped.swap(false, Ordering::AcqRel)
    }

    /// Deletes an entry of the index by time, unless this node has a replica of its shard. Returns whether it did.
    pub(crate) fn delete_stray_entry(&self, id: ShardId, entry: &Bytes) -> Result<bool> {
        let engine = self.deps.engine();
        // The lock prevents that a new replica makes the same entry meanwhile.
        let shards = self.shards.read();
        if shards.contains_key(&id) || engine.get(&keys::hard_state(id))?.is_some() {
            return Ok(false);
        }
        let mut batch = Batch::new();
        batch.delete(entry.clone());
        engine.apply(batch.buffered())?;
        Ok(true)
    }

    /// The partitions with a shard whose replica on this node may lack data.
    pub(crate) fn incomplete(&self) -> BTreeSet<PartitionId> {
        let mut incomplete = self.incomplete.lock();
        incomplete.retain(|id| !self.is_whole(*id).unwrap_or(false));
        let mut lacking = incomplete.clone();
        drop(incomplete);
        lacking.retain(|id| !self.is_half_loaded(*id));
        lacking.iter().map(|id| id.partition).collect()
    }

    /// Whether a replica waits for the rest of a cold start. It has acknowledged nothing, and any loader continues it.
    pub(crate) fn is_half_loaded(&self, id: ShardId) -> bool {
        let is_opening = self.deps.source.current().is_some_and(|now| now.opening);
        is_opening
            && self.shard(id).is_ok_and(|shard| {
                let state = shard.state.lock();
                state.hard_state.replica_state == ReplicaState::Whole
                    && state.backlog.position() == Position::default()
            })
    }

    /// Notes that a shard gets no leader without a waiver.
    pub(crate) fn note_stranded(&self, id: ShardId) {
        self.stranded.lock().insert(id);
    }

    pub(crate) fn stranded(&self) -> BTreeSet<ShardId> {
        let topology = self.deps.source.current();
        let mut stranded = self.stranded.lock();
        stranded.retain(|id| {
            topology
                .as_ref()
                .is_some_and(|now| now.waivers().needs_waiver(*id))
        });
        stranded.clone()
    }

    /// The shards that this node leads.
    pub(crate) fn led(&self) -> usize {
        self.shards
            .read()
            .values()
            .filter(|shard| shard.state.lock().leading.is_some())
            .count()
    }

    /// Whether this node leads a shard, as far as it knows.
    #[must_use]
    pub fn leads(&self, id: ShardId) -> bool {
        self.shards
            .read()
            .get(&id)
            .is_some_and(|shard| shard.state.lock().leading.is_some())
    }

    /// This node's record of a key, and whether the replica is complete, except perhaps for the
    /// latest writes.
    ///
    /// # Errors
    /// `Corruption`, and errors from the storage engine.
    pub fn inspect(&self, id: ShardId, key: &[u8]) -> Result<(Option<FoundValue>, bool)> {
        let shard = self.shard(id)?;
        let state = shard.state.lock();
        let record = state.read(id, key, self.deps.engine())?;
        Ok((
            record.map(record::Record::into_found),
            state.is_consistent(),
        ))
    }

    /// Records that the disk has lost data in these ranges. The affected replicas have no vote
    /// until another owner has repaired them. Returns the ranges of shards that have no
    /// other owner; they continue with the remaining data. No repair begins before `end_salvage`.
    pub(crate) fn doubt_ranges(&self, ranges: &[Bounds]) -> Result<Vec<Bounds>> {
        self.is_salvaging
            .store(!ranges.is_empty(), Ordering::Release);
        let topology = self.deps.source.current();
        let mut alone = Vec::new();
        for id in self.stored()? {
            let bounds = keys::shard(id);
            if !ranges
                .iter()
                .any(|lost| lost.from < bounds.to && bounds.from < lost.to)
            {
                continue;
            }
            let has_others = topology
                .as_ref()
                .is_some_and(|now| self.has_other_owners(id, now));
            if !has_others {
                alone.push(bounds);
            }
            // The last of several owners does not go on before the archive was compared.
            if has_others
                || topology
                    .as_ref()
                    .is_some_and(|now| now.waivers().has_removed_owner(id))
            {
                self.mark_damaged(id)?;
            }
        }
        Ok(alone)
    }

    fn mark_damaged(&self, id: ShardId) -> Result<()> {
        // The write lock prevents that the replica is loaded meanwhile.
        let shards = self.shards.write();
        self.unloaded_positions.lock().remove(&id);
        match shards.get(&id) {
            Some(shard) => drop(shard.doubt(ReplicaState::Incomplete, self.deps.engine())?),
            None => Shard::note_damage(id, self.deps.engine())?,
        }
        drop(shards);
        self.damaged_shards.lock().insert(id);
        self.incomplete.lock().insert(id);
        Ok(())
    }

    /// The shards whose replica was found damaged since the last call.
    pub(crate) fn take_damaged(&self) -> BTreeSet<ShardId> {
        std::mem::take(&mut *self.damaged_shards.lock())
    }

    pub(crate) fn note_incomplete(&self, id: ShardId) {
        self.incomplete.lock().insert(id);
    }

    /// Lets the repair of doubted replicas begin, because the disk now goes on without the damaged data.
    pub(crate) fn end_salvage(&self) {
        self.is_salvaging.store(false, Ordering::Release);
    }

    pub(crate) fn is_salvaging(&self) -> bool {
        self.is_salvaging.load(Ordering::Acquire)
    }

    /// From now on, this node avoids to be elected, and reads under no lease.
    pub(crate) fn begin_closing(&self) {
        self.is_closing.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::SeqCst)
    }

    /// Whether a node owns a shard in the current topology.
    pub(crate) fn is_owner(&self, node: NodeNumber, id: ShardId) -> bool {
        self.deps.source.current().is_some_and(|topology| {
            let bucket = topology.buckets.get(&id.bucket);
            bucket.is_some_and(|bucket| topology.owners(id.partition, bucket).contains(&node))
        })
    }

    /// Whether this node is among the owners that elect the leader of a shard.
    pub(crate) fn has_vote(&self, id: ShardId, topology: &Topology) -> bool {
        let bucket = topology.buckets.get(&id.bucket);
        bucket.is_some_and(|bucket| {
            topology
                .leaders(id.partition, bucket)
                .contains(&self.deps.number)
        })
    }

    pub(crate) fn has_other_owners(&self, id: ShardId, topology: &Topology) -> bool {
        let bucket = topology.buckets.get(&id.bucket);
        let owners = bucket
            .map(|bucket| topology.leaders(id.partition, bucket))
            .unwrap_or_default();
        owners.iter().any(|owner| *owner != self.deps.number)
    }

    /// The epoch that last changed the owners of a shard. Candidates of earlier terms are refused.
    pub(crate) fn owners_changed(&self, shard: ShardId, topology: &Topology) -> Epoch {
        let bucket = topology.buckets.get(&shard.bucket);
        planted!(FormerOwnersVote
            if bucket.is_none_or(|one| !topology.owners(shard.partition, one).contains(&self.deps.number))
            => return Epoch::default());
        // A dropped bucket needs no leader, so refuse all earlier terms.
        bucket.map_or(topology.epoch, |bucket| {
            topology.changed_for(shard.partition, bucket)
        })
    }

    /// Whether a majority of a shard's owners answers the requests of this node.
    pub(crate) fn reaches_majority(&self, id: ShardId, topology: &Topology) -> bool {
        let Some(bucket) = topology.buckets.get(&id.bucket) else {
            return true;
        };
        let owners = topology.leaders(id.partition, bucket);
        let reached = owners
            .iter()
            .filter(|node| **node == self.deps.number || self.deps.peers.reaches(**node));
        planted!(CutOffOwnersLead => return true);
        reached.count() >= majority(owners.len())
    }

    /// Whether this node is the first working owner of the partition.
    pub(crate) fn has_turn(
        &self,
        topology: &Topology,
        partition: PartitionId,
        bucket: &BucketSettings,
    ) -> bool {
        let mut owners = topology.leaders(partition, bucket).into_iter();
        let me = self.deps.number;
        owners.find(|node| *node == me || self.deps.peers.is_working(*node)) == Some(me)
    }

    /// Whether this node should win elections.
    pub(crate) fn can_lead(&self) -> bool {
        let is_unreadable = self.deps.engine().read_failure().is_some();
        !self.deps.has_wrong_clock() && !is_unreadable && !self.is_closing()
    }

    /// Reads the clocks of a node that has led a shard since this uptime.
    pub(crate) fn expiry_policy(&self, elected_ms: u64) -> ExpiryPolicy {
        ExpiryPolicy {
            now_ms: self.deps.env.unix_ms(),
            timer: self.timer,
            uptime_ms: self.deps.env.uptime_ms(),
            elected_ms,
        }
    }
}
