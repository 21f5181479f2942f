//! Buckets with `max_bytes`. Each batch stores the `usage` of its shard, reads note their `recency` in memory, and the
//! `evictor` deletes the oldest values of a sample, as Redis does. See decision 0062.

mod evictor;
mod recency;
mod sample;
mod usage;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

use crate::StrongDeps;
use crate::execute::WriteSet;
pub(crate) use evictor::Evictor;
use recency::Recency;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::BucketId;
use ringkeep_base::sync::Mutex;
use ringkeep_commands::{Call, Command, Reply};
use ringkeep_ring::shard::ShardId;
use ringkeep_ring::token;

/// The bytes that a cache may take between two passes of the evictor: at least, and at most.
const ALLOWANCE_MIN: u64 = 4 << 10;
const ALLOWANCE_MAX: u64 = 2 << 20;
/// How long a writer without room on the disk waits before it looks again.
const DISK_PAUSE: Duration = Duration::from_millis(50);
/// How long a refused write counts as a problem.
const REFUSAL_TTL: Duration = Duration::from_secs(30);

/// The writes to one cache that the evictor has not made room for.
#[derive(Debug)]
struct Inflow {
    bytes: u64,
    /// More bytes than these wake the evictor, and twice as many let writers wait.
    allowance: u64,
}

impl Default for Inflow {
    fn default() -> Self {
        Self {
            bytes: 0,
            allowance: ALLOWANCE_MIN,
        }
    }
}

/// The use of the caches on this node.
#[derive(Debug)]
pub struct Caches {
    deps: Arc<StrongDeps>,
    recency: Mutex<Recency>,
    inflows: Mutex<BTreeMap<BucketId, Inflow>>,
    /// The bytes that all caches may still write to the disk. Each pass of the evictor measures them again.
    disk_room: AtomicU64,
    /// Whether a writer has lacked that room since the last pass.
    lacks_disk_room: AtomicBool,
    /// Until when the last write that has failed for lack of this room is a problem of the node.
    refused_until: Mutex<Option<Deadline>>,
    pass_wanted: Notify,
    pass_ended: Notify,
    hits: AtomicU64,
    misses: AtomicU64,
    evictions: AtomicU64,
    bytes: AtomicU64,
}

impl Caches {
    pub(crate) fn new(deps: &Arc<StrongDeps>, memory_bytes: usize) -> Self {
        Self {
            deps: Arc::clone(deps),
            recency: Mutex::new(Recency::new(memory_bytes)),
            inflows: Mutex::default(),
            disk_room: AtomicU64::new(deps.engine().room_for_cache_writes()),
            lacks_disk_room: AtomicBool::new(false),
            refused_until: Mutex::default(),
            pass_wanted: Notify::new(),
            pass_ended: Notify::new(),
            hits: AtomicU64::new(0),
            misses: AtomicU64::new(0),
            evictions: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
        }
    }

    /// Notes that this node has answered a read of a cache.
    pub fn note_read(&self, bucket: BucketId, key: &[u8], is_hit: bool) {
        if is_hit {
            self.hits.fetch_add(1, Ordering::Relaxed);
            self.note_use(bucket, key);
        } else {
            self.misses.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn note_use(&self, bucket: BucketId, key: &[u8]) {
        self.recency
            .lock()
            .note(token(bucket, key), self.deps.env.unix_ms());
    }

    /// Notes the reads among the commands of a transaction.
    pub(crate) fn note_reads(&self, bucket: BucketId, calls: &[Call], replies: &[Reply]) {
        for (call, reply) in calls.iter().zip(replies) {
            match (call.command, reply) {
                (Command::Get | Command::GetEx, _) => {
                    self.note_read(bucket, call.key(), *reply != Reply::Null);
                }
                (Command::MGet, Reply::Array(values)) => {
                    for (key, value) in call.keys().zip(values) {
                        self.note_read(bucket, key, *value != Reply::Null);
                    }
                }
                (
                    Command::ExtensionRead
                    | Command::ExtensionWrite
                    | Command::GetRange
                    | Command::Touch,
                    _,
                ) => {
                    for key in call.keys() {
                        self.note_use(bucket, key);
                    }
                }
                _ => {}
            }
        }
    }

    /// Accounts for a transaction's writes: adds the new size of the shard to its changes, takes room on the disk, and
    /// wakes the evictor if necessary. Fails with `StorageFull` if the values would take the last room of the disk.
    pub(crate) fn count(
        &self,
        id: ShardId,
        generation: u64,
        max_bytes: u64,
        changes: &mut WriteSet,
    ) -> Result<()> {
        let sizes = changes
            .0
            .iter()
            .filter_map(|(key, record)| Some(usage::size(key, record.as_ref()?)));
        // It would evict all others, and then itself.
        if let Some(bytes) = sizes.max().filter(|bytes| *bytes > max_bytes) {
            return Err(Error::invalid(format!(
                "the key and its value have {bytes} bytes, more than the whole bucket may have: raise its max_bytes"
            )));
        }
        let written = usage::count(
            id,
            generation,
            changes,
            self.deps.env.unix_ms(),
            self.deps.engine(),
        )?;
        let mut inflows = self.inflows.lock();
        self.take_disk_room(written)?;
        let inflow = inflows.entry(id.bucket).or_default();
        inflow.bytes += written;
        if written > 0 && inflow.bytes > inflow.allowance {
            self.pass_wanted.notify_one();
        }
        Ok(())
    }

    fn take_disk_room(&self, bytes: u64) -> Result<()> {
        let take = |room: u64| room.checked_sub(bytes);
        let taken = self
            .disk_room
            .try_update(Ordering::Relaxed, Ordering::Relaxed, take);
        if taken.is_err() {
            self.lacks_disk_room.store(true, Ordering::Relaxed);
            let text = "the disk is nearly full, and the rest is for buckets that are no caches: write more slowly, or \
                add space";
            return Err(Error::new(ErrorKind::StorageFull, text));
        }
        Ok(())
    }

    /// Measures the room on the disk, unless writers wait for a flush: the disk does not show their values yet.
    fn measure_disk_room(&self) {
        let engine = self.deps.engine();
        if engine.is_behind() {
            return;
        }
        let room = engine.room_for_cache_writes();
        let inflows = self.inflows.lock();
        // The latest writes may not have reached the disk either.
        let latest_bytes = inflows.values().map(|inflow| inflow.bytes).sum();
        self.disk_room
            .store(room.saturating_sub(latest_bytes), Ordering::Relaxed);
    }

    /// Notes that a write has waited for room on the disk in vain.
    pub(crate) fn note_refusal(&self) {
        *self.refused_until.lock() = Some(self.deps.env.deadline(REFUSAL_TTL));
    }

    /// Whether a write has lately failed for lack of room on the disk.
    #[must_use]
    pub fn has_refused_lately(&self) -> bool {
        self.refused_until
            .lock()
            .is_some_and(|until| !until.passed())
    }

    /// Gives evictions and compactions a moment to free the disk.
    pub(crate) async fn wait_for_disk(&self, patience: Deadline) {
        self.deps
            .env
            .sleep(DISK_PAUSE.min(patience.remaining()))
            .await;
        let ended = self.pass_ended.notified();
        self.pass_wanted.notify_one();
        let _measured = patience.limit(ended).await;
    }

    /// Slows a writer down to the pace of the evictor, for at most half of its time.
    pub(crate) async fn wait_for_room(&self, bucket: BucketId, deadline: Deadline) {
        let patience = self.deps.env.deadline(deadline.remaining() / 2);
        loop {
            let ended = self.pass_ended.notified();
            let has_room = self
                .inflows
                .lock()
                .get(&bucket)
                .is_none_or(|inflow| inflow.bytes <= 2 * inflow.allowance);
            if has_room || patience.limit(ended).await.is_err() {
                return;
            }
        }
    }

    pub(crate) fn metrics(&self) -> [(&'static str, u64); 4] {
        [
            ("cache_hits", &self.hits),
            ("cache_misses", &self.misses),
            ("cache_evictions", &self.evictions),
            ("cache_bytes", &self.bytes),
        ]
        .map(|(name, number)| (name, number.load(Ordering::Relaxed)))
    }
}
