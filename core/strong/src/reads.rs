//! Reads that need no other node.

use bytes::Bytes;

use super::execute::{Rules, execute};
use super::keys;
use super::local_reads::LocalReads;
use super::record::{ExpiryPolicy, Record};
use super::shard::State;
use crate::execute::Allowance;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::Epoch;
use ringkeep_commands::{Call, Command, FoundValue, Outcome};
use ringkeep_peers::Caller;
use ringkeep_ring::shard::{Position, ShardId};
use ringkeep_storage::engine::{Cached, Engine};

impl LocalReads {
    /// Reads a key at once, if this node is its only owner. `epoch` is the last change of the owners. `None` if the
    /// read needs a transaction: to wait, to delete an expired value or to report an error.
    #[must_use]
    #[inline]
    pub fn read_now(
        &self,
        id: ShardId,
        epoch: Epoch,
        key: &[u8],
        caller: Caller,
    ) -> Option<Option<FoundValue>> {
        let shard = self.replicas.get(id)?;
        let state = shard.state.lock();
        let leading = state
            .leading
            .as_ref()
            .filter(|leading| leading.is_only_owner(epoch))?;
        if leading.is_paused || !leading.is_settled(state.backlog.position().version) {
            return None;
        }
        let record = state.read_for(caller, id, key, self.deps.engine())?;
        let has_expired = |record: &Record| {
            record.expiry.is_some()
                && self
                    .replicas
                    .expiry_policy(leading.elected_ms)
                    .has_expired(record)
        };
        if record.as_ref().is_some_and(has_expired) {
            return None;
        }
        Some(record.map(Record::into_found))
    }

    /// Whether this node may read the disk if it gets a command on this key. Followers only run `stale` reads, and
    /// those under a lease.
    #[must_use]
    pub fn may_read_disk(&self, id: ShardId, key: &Bytes, stale: bool) -> bool {
        let Some(shard) = self.replicas.get(id) else {
            return true;
        };
        let state = shard.state.lock();
        (stale || state.leading.is_some() || state.lease.last_read.is_some())
            && self
                .deps
                .engine()
                .get_cached(&keys::lookup(id, state.hard_state.generation, key))
                == Cached::Unknown
    }

    /// Reads keys from this node's replica, which may lack the latest writes. Returns `None` if the
    /// replica is empty or incomplete, or cannot tell whether its values are committed. The leader answers then.
    ///
    /// # Errors
    /// `InvalidArgument` for commands other than `GET` and for replies that are too large, and errors from the
    /// storage engine.
    pub(crate) fn read_stale(
        &self,
        id: ShardId,
        calls: &[Call],
        rules: Rules,
        room: &mut Allowance,
    ) -> Result<Option<Outcome>> {
        if calls.iter().any(|call| call.command != Command::Get) {
            return Err(Error::invalid("only reads can be answered by any replica"));
        }
        let shard = self.replicas.shard(id)?;
        let state = shard.state.lock();
        if !state.is_consistent() || state.backlog.position() == Position::default() {
            return Ok(None);
        }
        // The leader deletes expired values, but this replica may not have received that yet. Only the leader knows
        // when a lock ends, so no time elapses here.
        let policy = ExpiryPolicy {
            now_ms: self.deps.env.unix_ms(),
            timer: self.replicas.timer,
            uptime_ms: 0,
            elected_ms: 0,
        };
        let mut room_left = *room;
        let (outcome, _) = execute(calls, &|| policy, rules, &mut room_left, &mut |key| {
            state.read(id, key, self.deps.engine())
        })
        .inspect_err(|_| *room = room_left)?;
        let Outcome::Done { replies, .. } = &outcome else {
            return Ok(None);
        };
        if !state.is_committed(calls, replies) {
            return Ok(None);
        }
        *room = room_left;
        Ok(Some(outcome))
    }
}

impl State {
    /// The stored record of a key. `None` after an error, and if an event loop would wait for the disk.
    pub(crate) fn read_for(
        &self,
        caller: Caller,
        id: ShardId,
        key: &[u8],
        engine: &dyn Engine,
    ) -> Option<Option<Record>> {
        let key = keys::lookup(id, self.hard_state.generation, key);
        let stored = match caller {
            Caller::Thread => engine.get(&key).ok()?,
            Caller::EventLoop => match engine.get_cached(&key) {
                Cached::Hit(stored) => stored,
                Cached::Unknown => return None,
            },
        };
        stored.map(Record::take).transpose().ok()
    }
}
