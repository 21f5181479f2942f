//! Remembers under which history of the cluster a store has written, until `wait_archived` has confirmed those writes.
//! A recovery begins another history, which may lack them. A store cannot tell its callers apart, so nothing that one of
//! them does ends the doubt about a write. A caller can only say when its own writes began.

use tokio::time::Instant;

use ringkeep_base::env::{Deadline, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{ClusterId, Epoch};
use ringkeep_base::sync::Mutex;
use ringkeep_commands::{Call, Command};
use ringkeep_ring::Topology;

/// A part of a cluster's history without a loss, as in PostgreSQL.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Timeline {
    generation: u32,
    forced: Epoch,
    cluster: ClusterId,
}

impl Timeline {
    pub(crate) fn of(topology: &Topology) -> Self {
        Self {
            generation: topology.generation,
            forced: topology.forced,
            cluster: topology.cluster,
        }
    }
}

/// Whether the application changes data with these calls. A store tends its locks and claims by itself.
pub(crate) fn changes_data<'a>(mut calls: impl Iterator<Item = &'a Call>) -> bool {
    let is_upkeep = |call: &Call| {
        matches!(
            call.command,
            Command::Renew | Command::Release | Command::Extend | Command::Leave
        )
    };
    calls.any(|call| call.writes() && !is_upkeep(call))
}

/// All times are those of the wall clock, in Unix milliseconds.
#[derive(Default, Debug)]
struct Writes {
    /// It never starts again, so that a wait cannot take later writes for its own.
    count: u64,
    /// A reading of the wall clock, and when it was taken.
    reading: Option<(u64, Instant)>,
    /// When the first write was sent that no wait has confirmed.
    unconfirmed_ms: Option<u64>,
    /// The timeline and the time of the last write.
    last: Option<(Timeline, u64)>,
    /// Unconfirmed writes up to this time may be lost.
    doubted_ms: Option<u64>,
}

impl Writes {
    /// Follows the wall clock, but goes on at the same pace if that steps back.
    fn read_clock(&mut self, env: &Env) -> u64 {
        let (now_ms, _) = self.read_clocks(env);
        now_ms
    }

    fn read_clocks(&mut self, env: &Env) -> (u64, Instant) {
        let wall_ms = env.unix_ms();
        let now = env.now();
        let (read_ms, read_at) = *self.reading.get_or_insert((wall_ms, now));
        let elapsed = now.saturating_duration_since(read_at);
        let paced_ms = read_ms.saturating_add(elapsed.as_millis().try_into().unwrap_or(u64::MAX));
        if wall_ms > paced_ms {
            self.reading = Some((wall_ms, now));
        }
        (wall_ms.max(paced_ms), now)
    }

    /// Doubts the writes so far, unless they belong to this timeline.
    fn enter(&mut self, timeline: Timeline) {
        if let Some((written_in, written_ms)) = self.last
            && written_in != timeline
        {
            self.doubted_ms = self.doubted_ms.max(Some(written_ms));
        }
    }

    fn check_undoubted(&self, wait: &Wait) -> Result<()> {
        if wait.first_ms.is_some() && self.doubted_ms >= wait.first_ms {
            return Err(lost());
        }
        Ok(())
    }
}

/// The writes of a store that no wait has confirmed.
#[derive(Default, Debug)]
pub(crate) struct Unarchived(Mutex<Writes>);

/// The start of a wait.
pub(crate) struct Wait {
    /// The time from which the writes of the store count. `None` if all are confirmed.
    first_ms: Option<u64>,
    count: u64,
    timeline: Option<Timeline>,
    began_ms: u64,
}

impl Wait {
    /// The time from which a power failure may have lost one of its writes.
    fn since_ms(&self) -> u64 {
        self.first_ms.unwrap_or(self.began_ms)
    }
}

impl Unarchived {
    /// Notes a write that was sent in this timeline and with this deadline, and has its answer. The process may have been
    /// paused before it read that.
    pub(crate) fn note(&self, sent_in: Timeline, deadline: Deadline, env: &Env) {
        let mut writes = self.0.lock();
        let (now_ms, now) = writes.read_clocks(env);
        let age_ms = u64::try_from(now.saturating_duration_since(deadline.made()).as_millis())
            .unwrap_or(u64::MAX);
        writes.count += 1;
        let sent_ms = now_ms.saturating_sub(age_ms);
        writes.unconfirmed_ms = Some(sent_ms.min(writes.unconfirmed_ms.unwrap_or(sent_ms)));
        writes.enter(sent_in);
        writes.last = Some((sent_in, now_ms));
    }

    /// Begins a wait for the writes from `since_ms` on.
    ///
    /// # Errors
    /// `Corruption` if one of them is in doubt already.
    pub(crate) fn begin_wait(
        &self,
        since_ms: u64,
        timeline: Option<Timeline>,
        env: &Env,
    ) -> Result<Wait> {
        let mut writes = self.0.lock();
        let wait = Wait {
            first_ms: writes.unconfirmed_ms.map(|first_ms| first_ms.max(since_ms)),
            count: writes.count,
            timeline,
            began_ms: writes.read_clock(env),
        };
        writes.check_undoubted(&wait)?;
        Ok(wait)
    }

    /// The age of the first write of a wait, in milliseconds.
    pub(crate) fn age_ms(&self, wait: &Wait, env: &Env) -> u64 {
        self.0
            .lock()
            .read_clock(env)
            .saturating_sub(wait.since_ms())
    }

    /// Ends a wait, because the archive has all writes that this timeline had at its start.
    ///
    /// # Errors
    /// `Corruption` if the wait or one of its writes has begun in another timeline.
    pub(crate) fn end_wait(&self, wait: &Wait, timeline: Timeline) -> Result<()> {
        let mut writes = self.0.lock();
        writes.enter(timeline);
        writes.check_undoubted(wait)?;
        if wait.timeline.is_some_and(|began_in| began_in != timeline) {
            return Err(lost());
        }
        let Some(unconfirmed_ms) = writes.unconfirmed_ms else {
            return Ok(());
        };
        if unconfirmed_ms >= wait.since_ms() {
            let has_written_since = writes.count != wait.count;
            writes.unconfirmed_ms = has_written_since.then_some(unconfirmed_ms.max(wait.began_ms));
        }
        Ok(())
    }

    /// Doubts all writes so far.
    pub(crate) fn report_loss(&self) -> Error {
        let mut writes = self.0.lock();
        writes.doubted_ms = writes.last.map(|(_, written_ms)| written_ms);
        lost()
    }
}

fn lost() -> Error {
    let text = "the cluster has gone on without lost members or after a power failure or damage, so earlier writes \
        of this store may be lost: write them again, and pass the time before that as since";
    Error::new(ErrorKind::Corruption, text).during("wait_archived")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_slow_wait_does_not_confirm_a_later_write() {
        let env = Env::system(tokio::runtime::Handle::current()).unwrap();
        let timeline = |generation| Timeline {
            generation,
            forced: Epoch::default(),
            cluster: ClusterId::default(),
        };
        let writes = Unarchived::default();
        let begin = |generation| {
            writes
                .begin_wait(0, Some(timeline(generation)), &env)
                .unwrap()
        };
        writes.note(timeline(1), env.deadline(std::time::Duration::ZERO), &env);
        let quick = begin(1);
        let slow = begin(1);
        writes.end_wait(&quick, timeline(1)).unwrap();
        writes.note(timeline(1), env.deadline(std::time::Duration::ZERO), &env);
        writes.end_wait(&slow, timeline(1)).unwrap();
        assert!(writes.end_wait(&begin(2), timeline(2)).is_err());
    }
}
