//! A client's state for strong buckets: its request ids, the leaders, and the cluster's time.
//!
//! Each write carries a time from before it was first sent. A leader that has all outcomes since then can rule out
//! that the write was executed. So the time must be recent, or the write cannot be repeated.

use std::collections::BTreeMap;
use std::time::Duration;

use hashbrown::HashMap;
use rustc_hash::FxBuildHasher;
use tokio::time::Instant;

use ringkeep_base::ids::{NodeNumber, Time};
use ringkeep_base::sync::{Mutex, RwLock};
use ringkeep_ring::shard::ShardId;
use ringkeep_wire::strong::RequestId;

/// How long the client extrapolates the clock of an answer. Its own clock drifts by milliseconds meanwhile.
const ESTIMATE_MAX: Duration = Duration::from_secs(60);

/// Per-client state for strong buckets.
#[derive(Debug)]
pub(super) struct Session {
    client: u64,
    slots: Mutex<Slots>,
    /// The clock of the last answer, and its arrival. Each answer replaces it, so that a wrong clock is not kept.
    clock: Mutex<Option<(Time, Instant)>>,
    /// The last known leader of each shard. The order of this map is never used.
    leaders: RwLock<HashMap<ShardId, NodeNumber, FxBuildHasher>>,
    /// The times that leaders have demanded, mostly because a wrong clock has left their versions ahead.
    pub(super) floors: RwLock<BTreeMap<ShardId, Time>>,
}

/// The request slots: the last number used in each, and the free ones.
#[derive(Debug, Default)]
struct Slots {
    numbers: Vec<u32>,
    free: Vec<u32>,
}

impl Session {
    pub(super) fn new(client: u64) -> Self {
        let leaders = RwLock::default();
        let floors = RwLock::default();
        Self {
            client,
            slots: Mutex::default(),
            clock: Mutex::default(),
            leaders,
            floors,
        }
    }

    /// Returns the id for a new request: a free or new slot, with the next number of that slot.
    pub(super) fn begin(&self) -> RequestId {
        let mut slots = self.slots.lock();
        let slot = slots.free.pop().unwrap_or_else(|| {
            slots.numbers.push(0);
            u32::try_from(slots.numbers.len() - 1).unwrap_or(u32::MAX)
        });
        let number = slots.numbers.get_mut(slot as usize).map_or(0, |number| {
            *number += 1;
            *number
        });
        RequestId {
            token: 0,
            client: self.client,
            slot,
            number,
        }
    }

    /// Frees the slot of a request whose outcome is known. Other slots are never reused, because the
    /// caller may repeat the request.
    pub(super) fn end(&self, id: RequestId) {
        // Numbers must increase, so retire a slot that has used them all.
        if id.number < u32::MAX {
            self.slots.lock().free.push(id.slot);
        }
    }

    pub(super) fn leader(&self, shard: ShardId) -> Option<NodeNumber> {
        self.leaders.read().get(&shard).copied()
    }

    pub(super) fn note_leader(&self, shard: ShardId, leader: NodeNumber) {
        if self.leader(shard) != Some(leader) {
            self.leaders.write().insert(shard, leader);
        }
    }

    /// Records the clock of an answer. A node that distrusts its clock sends 0.
    pub(super) fn heard(&self, clock: Time, now: Instant) {
        if clock > Time(0) {
            *self.clock.lock() = Some((clock, now));
        }
    }

    /// Estimates the cluster's time. `None` without a recent answer.
    pub(super) fn time(&self, now: Instant) -> Option<Time> {
        let (clock, heard) = (*self.clock.lock())?;
        let elapsed = now.saturating_duration_since(heard);
        if elapsed >= ESTIMATE_MAX {
            return None;
        }
        let elapsed_ms = u64::try_from(elapsed.as_millis()).ok()?;
        Some(clock.max(Time::from_unix_ms(clock.unix_ms() + elapsed_ms)))
    }
}
