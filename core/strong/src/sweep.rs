//! Deletes expired values in the background to free their space. Each leader knows when the next value
//! of its shard expires. It scans a shard only after that time, one page at a time. Shards without
//! expired values cost nothing.

use std::sync::Arc;

use bytes::Bytes;

use super::Strong;
use super::keys;
use super::record::{Expiry, Record};
use super::shard::{Shard, State};
use ringkeep_base::error::Result;
use ringkeep_storage::key::after;
use ringkeep_wire::strong::{ShardId, Term};

/// The most keys and bytes in a page.
const PAGE: (usize, usize) = (1_024, 1 << 20);
/// The least time before a shard is scanned again, in milliseconds.
const AGAIN_MS: u64 = 10_000;

/// A scan in progress.
#[derive(Debug)]
pub(crate) struct Sweep {
    shard: ShardId,
    /// The leader's term. Another leader may have written expiring values before `from`.
    term: Term,
    from: Bytes,
    /// The earliest expiry among the values seen so far.
    due_ms: u64,
}

impl Strong {
    /// Scans the next page of a shard that has expired values.
    ///
    /// # Errors
    /// Errors from the storage engine.
    pub(crate) async fn sweep(self: &Arc<Self>, under_way: &mut Option<Sweep>) -> Result<()> {
        if self.has_wrong_clock() {
            return Ok(());
        }
        let Some(sweep) = under_way.take().or_else(|| self.next_due()) else { return Ok(()) };
        let Some(shard) = self.shards.read().get(&sweep.shard).cloned() else { return Ok(()) };
        let swept = self.sweep_page(&shard, sweep).await;
        if swept.is_err() {
            // Start again, because the rest of the page still has to be deleted.
            let mut state = shard.state.lock();
            let before_ms = state.next_expiry_ms();
            state.due_ms = self.deps.env.unix_ms() + AGAIN_MS;
            self.plan_sweep(shard.id, before_ms, state.next_expiry_ms());
        }
        *under_way = swept?;
        Ok(())
    }

    /// Deletes the expired values of a page. Returns where the scan continues, or `None` at the end.
    async fn sweep_page(self: &Arc<Self>, shard: &Shard, sweep: Sweep) -> Result<Option<Sweep>> {
        let Sweep { shard: id, term, from, mut due_ms } = sweep;
        let mut expired = Vec::new();
        let rest = {
            let mut state = shard.state.lock();
            let Some(leading) = state.leading.as_ref().filter(|leading| leading.term == term) else {
                return Ok(None);
            };
            let expiry_policy = self.expiry_policy(leading, self.now());
            if from.is_empty() {
                (state.due_ms, state.noted_ms) = (0, u64::MAX);
            }
            let bounds = keys::records(id, state.notes.generation);
            let page = self.engine().scan(&from.max(bounds.from), &bounds.to, PAGE.0, PAGE.1)?;
            for (key, bytes) in &page.items {
                let record = Record::decode(bytes)?;
                match record.expiry {
                    Some(_) if expiry_policy.has_expired(&record) => {
                        expired.push(keys::user_key(key.clone()));
                    }
                    Some(Expiry { countdown: lock @ Some(_), .. }) => {
                        let key = keys::user_key(key.clone());
                        if !state.checkpoints.contains_key(&key) {
                            self.track_lock(id, &mut state, &key, lock);
                        }
                    }
                    Some(expiry) => due_ms = due_ms.min(expiry.at_ms.max(expiry_policy.now_ms + AGAIN_MS)),
                    None => {}
                }
            }
            let rest = page.items.last().filter(|_| page.more).map(|(key, _)| after(key));
            if rest.is_none() {
                // Values that were written during the scan are in `noted_ms`.
                let before_ms = state.next_expiry_ms();
                state.due_ms = due_ms.min(state.noted_ms);
                state.noted_ms = u64::MAX;
                self.plan_sweep(id, before_ms, state.due_ms);
            }
            rest
        };
        let deadline = self.deps.env.deadline(self.limits.peer_timeout);
        self.expire(id, &expired, deadline).await?;
        Ok(rest.map(|from| Sweep { shard: id, term, from, due_ms }))
    }

    /// Plans the next scan of a shard that this node leads, in place of the one at `before_ms`.
    pub(crate) fn plan_sweep(&self, id: ShardId, before_ms: u64, due_ms: u64) {
        let mut sweeps = self.sweeps.lock();
        sweeps.remove(&(before_ms, id));
        if due_ms < u64::MAX {
            sweeps.insert((due_ms, id));
        }
    }

    /// The next shard that this node leads and that has expired values.
    pub(crate) fn next_due(&self) -> Option<Sweep> {
        let now_ms = self.deps.env.unix_ms();
        loop {
            let shard = {
                let mut sweeps = self.sweeps.lock();
                if sweeps.first()?.0 > now_ms {
                    return None;
                }
                sweeps.pop_first()?.1
            };
            let term = |state: &State| {
                let leading = state.leading.as_ref().filter(|_| state.next_expiry_ms() <= now_ms);
                leading.map(|leading| leading.term)
            };
            let loaded = self.shards.read().get(&shard).cloned();
            if let Some(term) = loaded.and_then(|shard| term(&shard.state.lock())) {
                return Some(Sweep { shard, term, from: Bytes::new(), due_ms: u64::MAX });
            }
        }
    }
}
