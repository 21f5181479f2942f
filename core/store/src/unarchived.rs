//! Remembers under which history of the cluster a store has written, until `wait_archived` has confirmed those writes.
//! A recovery begins another history, which may lack them.

use tokio::time::Instant;

use ringkeep_base::env::Env;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{ClusterId, Epoch};
use ringkeep_base::sync::Mutex;
use ringkeep_commands::{Call, Command, Outcome};
use ringkeep_ring::Topology;

/// A part of a cluster's history without a loss, as in PostgreSQL. Later ones are greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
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

/// Whether a transaction has stored data of the application. Workers and rate limits go on by themselves after a loss.
pub(crate) fn has_stored(calls: &[Call], outcome: &Outcome) -> bool {
    let is_routine = |call: &Call| {
        matches!(
            call.command,
            Command::Acquire
                | Command::Claim
                | Command::Finish
                | Command::RateLimit
                | Command::Reserve
                | Command::Fill
        )
    };
    matches!(
        outcome,
        Outcome::Done {
            version: Some(_),
            ..
        }
    ) && changes_data(calls.iter().filter(|call| !is_routine(call)))
}

/// The time of the earliest write that no wait has confirmed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Earliest {
    timeline: Timeline,
    at: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
enum State {
    /// The archive has all writes of the store.
    #[default]
    Archived,
    Pending(Earliest),
    /// A wait has reported a possible loss, and the store has written nothing since.
    Lost,
}

#[derive(Clone, Copy, Default, Debug)]
struct Writes {
    state: State,
    /// It never starts again, so that a wait cannot take later writes for its own.
    count: u64,
}

/// The writes of a store that no wait has confirmed.
#[derive(Default, Debug)]
pub(crate) struct Unarchived(Mutex<Writes>);

/// The start of a wait.
pub(crate) struct Wait {
    writes: Writes,
    timeline: Option<Timeline>,
    began: Instant,
}

impl Wait {
    /// When the first of its writes was answered.
    pub(crate) fn since(&self) -> Instant {
        match self.writes.state {
            State::Pending(earliest) => earliest.at,
            _ => self.began,
        }
    }
}

impl Unarchived {
    /// Notes a write that was sent in this timeline, and has its answer.
    pub(crate) fn note(&self, sent_in: Timeline, env: &Env) {
        self.note_transaction(sent_in, true, env);
    }

    /// The same for one that may have stored nothing. Such a one does not end the report of a loss.
    pub(crate) fn note_transaction(&self, sent_in: Timeline, has_stored: bool, env: &Env) {
        let mut writes = self.0.lock();
        writes.count += 1;
        match &mut writes.state {
            State::Lost if !has_stored => {}
            State::Pending(earliest) => earliest.timeline = sent_in.min(earliest.timeline),
            state => {
                *state = State::Pending(Earliest {
                    timeline: sent_in,
                    at: env.now(),
                });
            }
        }
    }

    /// Begins a wait.
    ///
    /// # Errors
    /// `Corruption` if it repeats one that has failed so.
    pub(crate) fn begin_wait(&self, timeline: Option<Timeline>, began: Instant) -> Result<Wait> {
        let writes = *self.0.lock();
        if writes.state == State::Lost {
            return Err(lost());
        }
        Ok(Wait {
            writes,
            timeline,
            began,
        })
    }

    /// Ends a wait, because the archive has all writes that this timeline had at its start.
    ///
    /// # Errors
    /// `Corruption` if the wait or a write has begun in another timeline.
    pub(crate) fn end_wait(&self, wait: &Wait, timeline: Timeline) -> Result<()> {
        let written_in = match wait.writes.state {
            State::Pending(earliest) => Some(earliest.timeline),
            _ => None,
        };
        let mut earlier = written_in.into_iter().chain(wait.timeline);
        if earlier.any(|earlier| earlier != timeline) {
            return Err(self.report_loss());
        }
        let mut writes = self.0.lock();
        let is_all = writes.count == wait.writes.count;
        match &mut writes.state {
            state @ State::Pending(_) if is_all => *state = State::Archived,
            State::Pending(earliest) => earliest.at = earliest.at.max(wait.began),
            State::Archived | State::Lost => {}
        }
        Ok(())
    }

    /// Lets further waits fail, too.
    pub(crate) fn report_loss(&self) -> Error {
        self.0.lock().state = State::Lost;
        lost()
    }
}

fn lost() -> Error {
    let text = "the cluster has gone on without lost members or after a power failure, so earlier writes may be lost: \
        read them, and write them again";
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
                .begin_wait(Some(timeline(generation)), env.now())
                .unwrap()
        };
        writes.note(timeline(1), &env);
        for wait in [begin(1), begin(1)] {
            writes.end_wait(&wait, timeline(1)).unwrap();
            if writes.0.lock().count == 1 {
                writes.note(timeline(1), &env);
            }
        }
        assert!(writes.end_wait(&begin(2), timeline(2)).is_err());
    }
}
