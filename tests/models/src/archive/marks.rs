//! One strong shard with three replicas, two archivers, and members that upload their own replica when they close.
//! A member that is killed takes no further step, so each state is also one after any kills. A change of the head
//! is a step of its own: it may land at any later time, and an archiver may repeat it after a lost answer.

use stateright::{Model, Property};

use super::{Set, check, has, includes, violates};

const REPLICAS: usize = 3;
const KEYS: usize = 2;
const BATCHES_MAX: usize = 8;

const FOLDS: &str = "the runs fold to the state at the mark";
const CLOSED: &str = "after all have closed, the archive has all acknowledged writes";
const REPORTED: &str = "the archive has all writes that were acknowledged before its time";

/// Batches are numbered in the order of their creation, like the hybrid time.
type Version = u8;

/// For each key, the batch that wrote it last.
type Data = [Version; KEYS];

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
struct Batch {
    term: u8,
    /// This batch and all before it.
    history: Set,
    data: Data,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
struct Leading {
    /// The last batch of this term that a follower has stored. Its answer may still be on the way.
    stored: Option<Version>,
    committed: Option<Version>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
enum Life {
    #[default]
    Running,
    /// It has read this mark, and uploads its replica.
    Uploading(Version),
    Closed,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
struct Replica {
    promised: u8,
    last: Version,
    leading: Option<Leading>,
    life: Life,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Stage {
    /// These replicas have answered that they are not ahead.
    Polling(Set),
    Unchanged,
    Uploading(Version),
}

/// One interval of an archiver.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Round {
    since: Version,
    /// The time that it will report, as the batches that were acknowledged until then.
    time: Set,
    stage: Stage,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
struct State {
    batches: [Batch; BATCHES_MAX],
    newest: Version,
    replicas: [Replica; REPLICAS],
    acknowledged: Set,
    rounds: [Option<Round>; 2],
    mark: Version,
    folded: Data,
    time: Set,
    used: Bounds,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
struct Bounds {
    writes: u8,
    elections: u8,
    rounds: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Action {
    Elect { leader: usize, voter: usize },
    Write { leader: usize },
    Replicate { leader: usize, follower: usize },
    Commit { leader: usize },
    Begin { archiver: usize },
    Answer { archiver: usize, replica: usize },
    Snapshot { archiver: usize, leader: usize },
    Swap { archiver: usize },
    Close { member: usize },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Flaw {
    /// A run is appended although the mark that it continues has gone.
    NoPrecondition,
    /// A snapshot replaces a mark that is ahead of it.
    FallingMark,
    /// Replicas are compared by their versions, without the terms.
    VersionOrder,
    /// A delta continues a mark that is not in the sender's history.
    ForeignMark,
    /// One answer shows that a shard is unchanged.
    MinorityPoll,
    /// A leader gives a snapshot without asking whether it still leads.
    UnconfirmedLeader,
    /// The reported time is that of the head's write.
    LateTime,
    /// Members that close still acknowledge writes.
    ServesWhileClosing,
}

struct Marks {
    bounds: Bounds,
    members_close: bool,
    flaw: Option<Flaw>,
}

impl State {
    fn batch(&self, version: Version) -> Batch {
        self.batches[usize::from(version)]
    }

    fn is_ahead(&self, version: Version, other: Version) -> bool {
        (self.batch(version).term, version) > (self.batch(other).term, other)
    }

    fn append(&mut self, leader: usize, key: Option<usize>) {
        self.newest += 1;
        let mut batch = self.batch(self.replicas[leader].last);
        batch.term = self.replicas[leader].promised;
        batch.history |= 1 << self.newest;
        if let Some(key) = key {
            batch.data[key] = self.newest;
        }
        self.batches[usize::from(self.newest)] = batch;
        self.replicas[leader].last = self.newest;
    }

    fn archives(&self, batches: Set) -> bool {
        includes(self.batch(self.mark).history, batches)
    }

    fn have_all_closed(&self) -> bool {
        self.replicas
            .iter()
            .all(|replica| replica.life == Life::Closed)
    }
}

impl Marks {
    fn plants(&self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    fn is_ahead(&self, state: &State, version: Version, mark: Version) -> bool {
        if self.plants(Flaw::VersionOrder) {
            return version > mark;
        }
        state.is_ahead(version, mark)
    }

    fn follows(&self, state: &State, follower: usize, leader: usize) -> bool {
        let replica = state.replicas[follower];
        let answers = replica.life == Life::Running || self.plants(Flaw::ServesWhileClosing);
        follower != leader && answers && replica.promised <= state.replicas[leader].promised
    }

    /// Appends the run that leads from one position to another, if the head still has the first as its mark.
    fn append_run(&self, state: &mut State, since: Version, until: Version) -> Option<()> {
        if state.mark != since && !self.plants(Flaw::NoPrecondition) {
            return None;
        }
        let batch = state.batch(until);
        let is_delta = has(batch.history, since.into()) || self.plants(Flaw::ForeignMark);
        for (folded, version) in state.folded.iter_mut().zip(batch.data) {
            if !is_delta || version > since {
                *folded = version;
            }
        }
        state.mark = until;
        Some(())
    }

    fn elect(state: &mut State, leader: usize, voter: usize) -> Option<()> {
        let candidate = state.replicas[leader];
        let other = state.replicas[voter];
        if other.life != Life::Running || state.is_ahead(other.last, candidate.last) {
            return None;
        }
        state.used.elections += 1;
        state.replicas[voter].promised = state.used.elections;
        state.replicas[voter].leading = None;
        state.replicas[leader].promised = state.used.elections;
        state.replicas[leader].leading = Some(Leading::default());
        state.append(leader, None);
        Some(())
    }

    fn answer(&self, state: &mut State, archiver: usize, replica: usize) -> Option<()> {
        let mut round = state.rounds[archiver]?;
        let Stage::Polling(answered) = round.stage else {
            return None;
        };
        if self.is_ahead(state, state.replicas[replica].last, round.since) {
            return None;
        }
        let answered = answered | (1 << replica);
        round.stage = if answered.count_ones() >= 2 || self.plants(Flaw::MinorityPoll) {
            Stage::Unchanged
        } else {
            Stage::Polling(answered)
        };
        state.rounds[archiver] = Some(round);
        Some(())
    }

    fn snapshot(&self, state: &mut State, archiver: usize, leader: usize) -> Option<()> {
        let mut round = state.rounds[archiver]?;
        let committed = state.replicas[leader].leading?.committed?;
        let is_confirmed = (0..REPLICAS).any(|follower| self.follows(state, follower, leader))
            || self.plants(Flaw::UnconfirmedLeader);
        if round.stage != Stage::Polling(0) || !is_confirmed {
            return None;
        }
        let rises = self.is_ahead(state, committed, round.since);
        round.stage = if rises || self.plants(Flaw::FallingMark) {
            Stage::Uploading(committed)
        } else {
            Stage::Unchanged
        };
        state.rounds[archiver] = Some(round);
        Some(())
    }

    /// The round stays, so that its change can be repeated.
    fn swap(&self, state: &mut State, archiver: usize) -> Option<()> {
        let round = state.rounds[archiver]?;
        match round.stage {
            Stage::Polling(_) => return None,
            Stage::Unchanged => {}
            Stage::Uploading(until) => self.append_run(state, round.since, until)?,
        }
        state.time |= round.time;
        if self.plants(Flaw::LateTime) {
            state.time = state.acknowledged;
        }
        Some(())
    }

    /// After each upload, the member reads the head again. So it does not matter whether it got the answer.
    fn close(&self, state: &mut State, member: usize) {
        let replica = state.replicas[member];
        if let Life::Uploading(since) = replica.life
            && since == state.mark
        {
            self.append_run(state, since, replica.last);
        }
        let is_ahead = self.is_ahead(state, replica.last, state.mark);
        let life = if is_ahead {
            Life::Uploading(state.mark)
        } else {
            Life::Closed
        };
        if self.plants(Flaw::ServesWhileClosing) {
            state.replicas[member].life = life;
            return;
        }
        state.replicas[member] = Replica {
            life,
            last: if is_ahead { replica.last } else { 0 },
            ..Replica::default()
        };
    }
}

impl Model for Marks {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut state = State::default();
        state.replicas[0].leading = Some(Leading {
            stored: Some(0),
            committed: Some(0),
        });
        state.batches[0].history = 1;
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let next_archiver = usize::from(state.used.rounds) % state.rounds.len();
        if state.used.rounds < self.bounds.rounds {
            actions.push(Action::Begin {
                archiver: next_archiver,
            });
        }
        for archiver in 0..state.rounds.len() {
            actions.push(Action::Swap { archiver });
        }
        for (member, replica) in state.replicas.iter().enumerate() {
            if self.members_close && replica.life != Life::Closed {
                actions.push(Action::Close { member });
            }
            let leader = member;
            if replica.leading.is_some() {
                actions.push(Action::Commit { leader });
                if state.used.writes < self.bounds.writes {
                    actions.push(Action::Write { leader });
                }
                for follower in (0..REPLICAS).filter(|other| self.follows(state, *other, leader)) {
                    actions.push(Action::Replicate { leader, follower });
                }
            }
            if replica.life != Life::Running {
                continue;
            }
            for archiver in 0..state.rounds.len() {
                actions.push(Action::Snapshot { archiver, leader });
                actions.push(Action::Answer {
                    archiver,
                    replica: member,
                });
            }
            if state.used.elections < self.bounds.elections {
                for voter in (0..REPLICAS).filter(|voter| *voter != leader) {
                    actions.push(Action::Elect { leader, voter });
                }
            }
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        match action {
            Action::Elect { leader, voter } => Self::elect(&mut state, leader, voter)?,
            Action::Write { leader } => {
                state.append(leader, Some(usize::from(last.used.writes) % KEYS));
                state.used.writes += 1;
            }
            Action::Replicate { leader, follower } => {
                let sender = last.replicas[leader];
                state.replicas[follower] = Replica {
                    leading: None,
                    life: last.replicas[follower].life,
                    ..sender
                };
                state.replicas[leader].leading.as_mut()?.stored = Some(sender.last);
            }
            Action::Commit { leader } => {
                let leading = state.replicas[leader].leading.as_mut()?;
                leading.committed = leading.stored;
                state.acknowledged |= last.batch(leading.stored?).history;
            }
            Action::Begin { archiver } => {
                state.used.rounds += 1;
                state.rounds[archiver] = Some(Round {
                    since: last.mark,
                    time: last.acknowledged,
                    stage: Stage::Polling(0),
                });
            }
            Action::Answer { archiver, replica } => self.answer(&mut state, archiver, replica)?,
            Action::Snapshot { archiver, leader } => self.snapshot(&mut state, archiver, leader)?,
            Action::Swap { archiver } => self.swap(&mut state, archiver)?,
            Action::Close { member } => self.close(&mut state, member),
        }
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(FOLDS, |_, state: &State| {
                state.folded == state.batch(state.mark).data
            }),
            Property::always(CLOSED, |_, state: &State| {
                !state.have_all_closed() || state.archives(state.acknowledged)
            }),
            Property::always(REPORTED, |_, state: &State| state.archives(state.time)),
            Property::sometimes("all end with a write", |model: &Self, state: &State| {
                let has_ended = state.have_all_closed() == model.members_close;
                let is_reported = state.time > 1 || model.bounds.rounds == 0;
                has_ended && is_reported && state.folded != Data::default()
            }),
        ]
    }
}

fn two_archivers(writes: u8, elections: u8) -> Marks {
    Marks {
        bounds: Bounds {
            writes,
            elections,
            rounds: 2,
        },
        members_close: false,
        flaw: None,
    }
}

fn closers(writes: u8, elections: u8, rounds: u8) -> Marks {
    Marks {
        bounds: Bounds {
            writes,
            elections,
            rounds,
        },
        members_close: true,
        flaw: None,
    }
}

#[test]
fn two_archivers_keep_the_marks_and_the_time_true() {
    check(two_archivers(2, 1));
}

#[test]
fn members_that_close_in_any_order_lose_nothing() {
    check(closers(2, 1, 1));
}

#[test]
#[ignore = "takes long: scripts/soak models runs it"]
fn marks_are_true_with_more_elections_and_rounds() {
    check(closers(2, 2, 0));
    check(closers(1, 1, 2));
}

#[test]
fn each_planted_flaw_is_found() {
    for (flaw, property, mut model) in [
        (Flaw::NoPrecondition, FOLDS, two_archivers(2, 0)),
        (Flaw::FallingMark, CLOSED, closers(1, 0, 1)),
        (Flaw::VersionOrder, CLOSED, closers(2, 1, 0)),
        (Flaw::ForeignMark, FOLDS, closers(1, 1, 0)),
        (Flaw::MinorityPoll, REPORTED, two_archivers(1, 0)),
        (Flaw::UnconfirmedLeader, REPORTED, two_archivers(1, 1)),
        (Flaw::LateTime, REPORTED, two_archivers(1, 0)),
        (Flaw::ServesWhileClosing, CLOSED, closers(1, 0, 0)),
    ] {
        model.flaw = Some(flaw);
        assert!(violates(model, property), "{flaw:?} must be found");
    }
}
