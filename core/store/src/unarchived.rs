//! Remembers under which history of the cluster a store has written, until `wait_archived` has confirmed those writes.
//! A recovery begins another history, which may lack them.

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

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
enum State {
    /// The archive has all writes of the store.
    #[default]
    Archived,
    /// It may lack `writes` of them. The earliest was sent in this timeline.
    Pending { earliest: Timeline, writes: u64 },
    /// A wait has reported a possible loss, and the store has written nothing since.
    Lost,
}

/// The writes of a store that no wait has confirmed.
#[derive(Default, Debug)]
pub(crate) struct Unarchived(Mutex<State>);

/// The start of a wait.
pub(crate) struct Wait {
    state: State,
    timeline: Option<Timeline>,
}

impl Unarchived {
    /// Notes a write that was sent in this timeline, and has its answer.
    pub(crate) fn note(&self, sent_in: Timeline) {
        self.note_transaction(sent_in, true);
    }

    /// The same for one that may have stored nothing. Such a one does not end the report of a loss.
    pub(crate) fn note_transaction(&self, sent_in: Timeline, has_stored: bool) {
        match &mut *self.0.lock() {
            State::Lost if !has_stored => {}
            State::Pending { earliest, writes } => {
                *earliest = sent_in.min(*earliest);
                *writes += 1;
            }
            state => {
                *state = State::Pending {
                    earliest: sent_in,
                    writes: 1,
                };
            }
        }
    }

    /// Begins a wait.
    ///
    /// # Errors
    /// `Corruption` if it repeats one that has failed so.
    pub(crate) fn begin_wait(&self, timeline: Option<Timeline>) -> Result<Wait> {
        match *self.0.lock() {
            State::Lost => Err(lost()),
            state => Ok(Wait { state, timeline }),
        }
    }

    /// Ends a wait, because the archive has all writes that this timeline had at its start.
    ///
    /// # Errors
    /// `Corruption` if the wait or a write has begun in another timeline.
    pub(crate) fn end_wait(&self, wait: &Wait, timeline: Timeline) -> Result<()> {
        let mut state = self.0.lock();
        let written_in = match wait.state {
            State::Pending { earliest, .. } => Some(earliest),
            _ => None,
        };
        let mut earlier = written_in.into_iter().chain(wait.timeline);
        if earlier.any(|earlier| earlier != timeline) {
            *state = State::Lost;
            return Err(lost());
        }
        if *state == wait.state {
            *state = State::Archived;
        }
        Ok(())
    }
}

fn lost() -> Error {
    let text = "the cluster has gone on without lost members, so earlier writes may be lost: read them, and write \
        them again";
    Error::new(ErrorKind::Corruption, text).during("wait_archived")
}
