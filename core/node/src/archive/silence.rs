//! Measures for how long a number in the head has not changed. The time is on disk, because a web server may replace
//! the node's process more often than the wait lasts.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use tokio::time::Instant;

use super::head::HeadWriter;
use ringkeep_archive::Head;
use ringkeep_base::{Deadline, ErrorKind};
use ringkeep_storage::Batch;
use ringkeep_storage::key::meta_key;

/// While a missing member may return with its disk, the wait is `LONG_WAITS / USUAL_WAITS` times as long: by default
/// ten minutes instead of 45 seconds.
const LONG_WAITS: u32 = 40;
const USUAL_WAITS: u32 = 3;
/// The longest pause between two reads of the head.
const READ_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// A longer gap between two reads counts only this much, because the archive may have been unreachable for everybody.
const GAP_MAX: Duration = Duration::from_secs(5);

/// The time for which a number has stayed the same.
pub(super) struct Silence<'a> {
    writer: &'a HeadWriter,
    key: Bytes,
    number: Option<u64>,
    waited: Duration,
    observed: Option<Instant>,
}

/// How long a head must stay unchanged before its cluster counts as dead.
pub(super) fn usual_silence(head: &Head) -> Duration {
    Duration::from_millis(head.silence_ms)
}

/// The same if a member of that cluster may still return.
pub(super) fn long_silence(head: &Head) -> Duration {
    usual_silence(head).saturating_mul(LONG_WAITS) / USUAL_WAITS
}

impl<'a> Silence<'a> {
    /// Continues the wait with this name. If it cannot be read, it begins again.
    pub(super) fn load(writer: &'a HeadWriter, name: &str) -> Self {
        let key = meta_key(name);
        let stored = writer.core.engine.get(&key).ok().flatten();
        let mut stored = stored.unwrap_or_default();
        let number = stored.try_get_u64().ok();
        let waited_ms = stored.try_get_u64().unwrap_or(0);
        Self {
            writer,
            key,
            number,
            waited: Duration::from_millis(waited_ms),
            observed: None,
        }
    }

    /// Notes the number in a head that was just read. Returns for how long it has been the same.
    pub(super) fn observe(&mut self, number: u64) -> Duration {
        let now = self.writer.core.env.now();
        if self.number != Some(number) {
            self.waited = Duration::ZERO;
        } else if let Some(before) = self.observed {
            self.waited += now.saturating_duration_since(before).min(GAP_MAX);
        }
        self.number = Some(number);
        self.observed = Some(now);
        let mut bytes = Vec::new();
        bytes.put_u64(number);
        bytes.put_u64(u64::try_from(self.waited.as_millis()).unwrap_or(u64::MAX));
        let mut batch = Batch::new();
        batch.put(self.key.clone(), bytes.into());
        // Without the entry, the next process only waits longer.
        let _stored = self.writer.core.engine.apply(batch);
        self.waited
    }

    /// Begins again. The cluster may only have been silent because the archive was unreachable.
    pub(super) fn reset(&mut self) {
        if self.number.take().is_some() {
            let mut batch = Batch::new();
            batch.delete(self.key.clone());
            let _stored = self.writer.core.engine.apply(batch);
        }
    }

    /// Waits until the head is read again.
    pub(super) async fn pause(&self) {
        let pause = READ_INTERVAL_MAX.min(self.writer.silence() / 10);
        self.writer.core.env.sleep(pause).await;
    }
}

/// The addresses of the members of a head that have not closed, and that the seeds still list. Not this node's.
/// `None` if a seed cannot be looked up.
pub(super) async fn members_among_seeds(writer: &HeadWriter, head: &Head) -> Option<Vec<String>> {
    let core = &writer.core;
    let mut listed = core.settings.seeds.clone();
    for seed in &core.settings.seeds {
        let deadline = connect_deadline(writer);
        listed.extend(core.peers.pool().resolve(seed, deadline).await?);
    }
    let mut addresses = Vec::new();
    for member in &head.members {
        let is_own = core.address.get() == Some(&member.address);
        if !is_own && member.closed_start.is_none() && listed.contains(&member.address) {
            addresses.push(member.address.clone());
        }
    }
    Some(addresses)
}

/// Whether the seeds still list a member of a head that does not answer. It may return with data that is newer.
pub(super) async fn lists_silent_member(writer: &HeadWriter, head: &Head) -> bool {
    let Some(addresses) = members_among_seeds(writer, head).await else {
        return true;
    };
    let pool = writer.core.peers.pool();
    for address in addresses {
        // A process that answers is the member itself, or has replaced it. One of another cluster answers with a refusal.
        let dialed = pool.connection(&address, connect_deadline(writer)).await;
        if dialed.is_err_and(|error| error.kind() != ErrorKind::InvalidArgument) {
            return true;
        }
    }
    false
}

fn connect_deadline(writer: &HeadWriter) -> Deadline {
    let timeout = Duration::from_millis(writer.core.settings.timeouts.connect_ms);
    writer.core.env.deadline(timeout)
}
