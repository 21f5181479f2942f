//! Model check of one key while its partition moves to new owners. The key is written, read and copied; one
//! process may crash, the move may be abandoned and restarted, and any step may be delayed or lost. No later
//! read misses a write that was acknowledged or read. Quorums, copy sources and stages come from the
//! production code. Planted flaws prove that the check can fail.

mod stages;

use stages::{Flaw, NODES, Play, SETS, Set, Stage, World, bit};
use stateright::{Checker, HasDiscoveries, Model, Property};

const ALL: Set = (1 << NODES) - 1;

/// A write or a read in progress.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
struct Request {
    writes: bool,
    at: u8,
    /// The epoch in which it began.
    under: u8,
    answered: Set,
    /// Nodes known to hold the write.
    with: Set,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct State {
    /// The last decided epoch.
    latest: u8,
    /// The epoch that each node has confirmed.
    knows: [u8; NODES],
    /// Nodes that hold the write.
    holds: Set,
    /// The nodes that each node has copied from since it confirmed the last change of owners.
    sources: [Set; NODES],
    /// Nodes that reported a complete copy since the last change of owners. Survives crashes.
    copied: Set,
    /// Nodes that dropped their data (`Flaw::DropsBeforeCopying` only).
    dropped: Set,
    /// Nodes that know that they were skipped, and have not compared their copy since. Reads do not count them.
    recovering: Set,
    request: Option<Request>,
    written: bool,
    /// Whether the write was acknowledged or read.
    known: bool,
    crashes: u8,
    /// Whether a read missed a known write.
    lost: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    /// A node learns of the last epoch.
    Learn(usize),
    Write(usize),
    Read(usize),
    /// A node answers the request.
    Answer(usize),
    /// A node stores the write during read repair.
    WriteBack(usize),
    /// The coordinator completes the request, or restarts it if the owners have changed.
    End,
    GiveUp,
    /// The write reaches an owner late or as a hint.
    Store(usize),
    Drop(usize),
    /// A new owner copies from an old one.
    Copy(usize, usize),
    /// A recovering owner compares its copy with all other owners.
    Recover(usize),
    /// The move enters its next stage.
    Advance,
    Back,
    Crash(usize),
}

impl World {
    fn at(&self, stage: u8) -> &Stage {
        &self.stages[usize::from(stage)]
    }

    fn is_owner(&self, state: &State, node: usize) -> bool {
        self.at(state.knows[node]).owners & bit(node) != 0
    }

    fn is_gone(&self, state: &State, node: usize) -> bool {
        self.play.lost && state.latest > 0 && node == 2
    }

    fn confirm(&self, state: &mut State, node: usize, stage: u8) {
        let known = self.at(state.knows[node]);
        let new = self.at(stage);
        if new.epoch() > known.epoch() {
            state.knows[node] = stage;
            if self.play.flaw != Flaw::CountsUncopied {
                state.recovering |= new.skipped & !known.skipped & bit(node);
            }
            if new.changed() != known.changed() {
                state.sources[node] = 0;
                state.dropped &= !bit(node);
            }
        }
    }

    /// Whether a node accepts a request from epoch `under`. It confirms a newer epoch first, and refuses if
    /// the owners have changed since.
    fn admits(&self, state: &mut State, node: usize, under: u8) -> bool {
        self.confirm(state, node, under);
        self.at(state.knows[node]).changed() <= self.at(under).epoch()
            || self.play.flaw == Flaw::NeverLooksAgain
    }

    fn answer(&self, state: &mut State, node: usize) {
        let Some(mut request) = state.request else {
            return;
        };
        if !self.admits(state, node, request.under) {
            return;
        }
        request.answered |= bit(node)
            & if request.writes {
                ALL
            } else {
                !state.recovering
            };
        if request.writes {
            state.holds |= bit(node);
        } else {
            request.with |= state.holds & bit(node);
        }
        state.request = Some(self.counted(request));
    }

    /// Saves states: once a quorum has answered, it does not matter which nodes did. If all of them hold the
    /// write, it does not matter either which other nodes hold it.
    fn counted(&self, request: Request) -> Request {
        if !self.at(request.under).answers[usize::from(request.answered)] {
            return request;
        }
        let with = if request.with == request.answered {
            ALL
        } else {
            request.with
        };
        Request {
            answered: ALL,
            with,
            ..request
        }
    }

    fn end(&self, state: &mut State) {
        let Some(request) = state.request else { return };
        let at = usize::from(request.at);
        let under = self.at(request.under);
        let known = self.at(state.knows[at]);
        if known.changed() > under.epoch() && self.play.flaw != Flaw::NeverLooksAgain {
            let again = Request {
                under: state.knows[at],
                answered: bit(at),
                ..request
            };
            state.request = request.writes.then(|| self.counted(again));
            return;
        }
        let shows = request.with == 0 || under.holders[usize::from(request.with)];
        if request.answered != ALL || !(request.writes || shows) {
            return;
        }
        // Requests run one at a time, so `known` has not changed since this one began.
        state.lost |= !request.writes && state.known && request.with == 0;
        state.known |= request.writes || request.with != 0;
        state.request = None;
    }

    fn copy(&self, state: &mut State, node: usize, from: usize) {
        let under = state.knows[node];
        // A source with an older epoch confirms this one first. A source whose owners have changed since
        // refuses.
        if !self.admits(state, from, under) {
            return;
        }
        state.sources[node] |= bit(from);
        if state.holds & bit(from) != 0 {
            state.holds |= bit(node);
        }
        let is_asked_for = self.at(under).changed() == self.at(state.latest).changed();
        if is_asked_for && self.at(under).sources[usize::from(state.sources[node])] {
            state.copied |= bit(node);
            state.sources[node] = 0;
        }
    }

    fn enter(&self, state: &mut State, next: Option<u8>) {
        let Some(next) = next else { return };
        if self.at(next).changed() != self.at(state.latest).changed() {
            state.copied = 0;
        }
        state.latest = next;
        // The requests of a lost coordinator end.
        if state
            .request
            .is_some_and(|request| self.is_gone(state, usize::from(request.at)))
        {
            state.request = None;
        }
    }

    fn advance(&self, state: &State) -> Option<u8> {
        let since = self.at(state.latest).changed();
        let confirmed = (0..NODES).filter(|node| {
            !self.is_gone(state, *node) && self.at(state.knows[*node]).epoch() >= since
        });
        let confirmed: usize = confirmed.map(|node| 1 << node).sum();
        self.at(state.latest).next[confirmed * SETS + usize::from(state.copied)]
    }
}

/// The same state with two nodes swapped.
fn swapped(mut state: State, one: usize, other: usize) -> State {
    let swap = |set: Set| {
        let differs = (set >> one ^ set >> other) & 1;
        set ^ (differs << one | differs << other)
    };
    state.knows.swap(one, other);
    state.sources.swap(one, other);
    state.sources = state.sources.map(swap);
    (state.holds, state.copied, state.dropped) =
        (swap(state.holds), swap(state.copied), swap(state.dropped));
    state.request = state.request.map(|request| {
        let at = match usize::from(request.at) {
            at if at == one => other,
            at if at == other => one,
            at => at,
        };
        let (answered, with) = (swap(request.answered), swap(request.with));
        Request {
            at: u8::try_from(at).unwrap(),
            answered,
            with,
            ..request
        }
    });
    state
}

impl World {
    /// Symmetry reduction: states that differ only in the order of equivalent nodes become one.
    fn represent(&self, state: State) -> State {
        let mut least = state;
        let pairs: &[(usize, usize)] = if self.play.leaving == 2 {
            &[(1, 2), (3, 4)]
        } else {
            &[(0, 1)]
        };
        for (one, other) in pairs {
            least = least.min(swapped(least, *one, *other));
        }
        least
    }
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            latest: 0,
            knows: [0; NODES],
            holds: 0,
            sources: [0; NODES],
            copied: 0,
            dropped: 0,
            recovering: 0,
            request: None,
            written: false,
            known: false,
            crashes: 0,
            lost: false,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend([Action::Advance, Action::Back, Action::End, Action::GiveUp]);
        for node in (0..NODES).filter(|node| !self.is_gone(state, *node)) {
            actions.push(Action::Learn(node));
            actions.extend((state.recovering & bit(node) != 0).then_some(Action::Recover(node)));
            let newcomer = self.at(state.knows[node]).newcomers & bit(node) != 0;
            let drops =
                self.play.flaw == Flaw::DropsBeforeCopying && state.dropped & bit(node) == 0;
            actions.extend((newcomer && drops).then_some(Action::Drop(node)));
            if state.crashes < self.play.crashes {
                actions.push(Action::Crash(node));
            }
            if self.is_owner(state, node) && state.request.is_none() {
                actions.push(Action::Read(node));
                actions.extend((!state.written).then_some(Action::Write(node)));
            }
            if self.is_owner(state, node) && state.written {
                actions.push(Action::Store(node));
            }
            if let Some(request) = state.request
                && self.at(request.under).owners & bit(node) != 0
            {
                actions.extend([Action::Answer(node), Action::WriteBack(node)]);
            }
            let stage = self.at(state.knows[node]);
            if newcomer && !drops && state.copied & bit(node) == 0 {
                let present = stage.owners & !stage.newcomers;
                let from =
                    (0..3).filter(|from| present & bit(*from) != 0 && !self.is_gone(state, *from));
                actions.extend(from.map(|from| Action::Copy(node, from)));
            }
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = *last;
        let begin = |node: usize, writes| {
            self.counted(Request {
                writes,
                at: u8::try_from(node).unwrap(),
                under: last.knows[node],
                answered: bit(node) & if writes { ALL } else { !last.recovering },
                with: if writes { 0 } else { last.holds & bit(node) },
            })
        };
        match action {
            Action::Learn(node) => self.confirm(&mut state, node, last.latest),
            Action::Write(node) => {
                (state.written, state.holds) = (true, last.holds | bit(node));
                state.request = Some(begin(node, true));
            }
            Action::Read(node) => state.request = Some(begin(node, false)),
            Action::Answer(node) => {
                if last
                    .request
                    .is_some_and(|request| request.answered & bit(node) == 0)
                {
                    self.answer(&mut state, node);
                }
            }
            Action::WriteBack(node) => {
                let request = last
                    .request
                    .filter(|request| !request.writes && request.with != 0)?;
                if request.answered == ALL && self.admits(&mut state, node, request.under) {
                    state.holds |= bit(node);
                    state.request = Some(Request {
                        with: request.with | bit(node),
                        ..request
                    });
                }
            }
            Action::End => self.end(&mut state),
            Action::GiveUp => state.request = None,
            Action::Store(node) => state.holds |= bit(node),
            Action::Drop(node) => {
                (state.holds, state.dropped) = (last.holds & !bit(node), last.dropped | bit(node));
            }
            Action::Copy(node, from) => self.copy(&mut state, node, from),
            Action::Recover(node) => {
                // The others confirm its epoch, so they accept no write of an earlier one afterwards.
                let owners = self.at(last.knows[node]).owners;
                for other in (0..NODES).filter(|other| owners & bit(*other) != 0) {
                    self.confirm(&mut state, other, last.knows[node]);
                }
                state.holds |= if last.holds & owners == 0 {
                    0
                } else {
                    bit(node)
                };
                state.recovering &= !bit(node);
            }
            Action::Advance => self.enter(&mut state, self.advance(last)),
            Action::Back => self.enter(&mut state, self.at(last.latest).back),
            Action::Crash(node) => {
                state.crashes += 1;
                state.sources[node] = 0;
                state.dropped &= !bit(node);
                state.request = last
                    .request
                    .filter(|request| usize::from(request.at) != node);
            }
        }
        let state = self.represent(state);
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(
                "later reads show every value that was acknowledged or shown",
                |_, state: &State| !state.lost,
            ),
            Property::sometimes(
                "the next owners come into force",
                |world: &Self, state: &State| {
                    state.known
                        && world.at(state.latest).owners & bit(3) != 0
                        && world.at(state.latest).newcomers == 0
                },
            ),
        ]
    }
}

/// One of three owners leaves.
const ONE: Play = Play {
    leaving: 1,
    lost: false,
    back: false,
    skips: false,
    crashes: 0,
    flaw: Flaw::None,
};
/// Two of three owners leave at once.
const TWO: Play = Play { leaving: 2, ..ONE };
/// One owner is lost and replaced.
const LOST: Play = Play { lost: true, ..ONE };

fn exhausts(play: Play) {
    let checker = World::new(play).checker().spawn_bfs().join();
    checker.assert_properties();
    assert!(checker.is_done(), "the model check must visit all states");
}

#[test]
fn nothing_is_lost_while_one_owner_is_replaced_and_one_crashes() {
    exhausts(Play { crashes: 1, ..ONE });
}

#[test]
fn nothing_is_lost_while_one_owner_is_replaced_at_the_second_attempt() {
    exhausts(Play { back: true, ..ONE });
}

#[test]
fn nothing_is_lost_while_a_lost_owner_is_replaced_and_one_crashes() {
    exhausts(Play { crashes: 1, ..LOST });
}

#[test]
fn nothing_is_lost_if_a_leave_does_not_wait_for_a_dead_new_owner() {
    exhausts(Play { skips: true, ..ONE });
}

#[test]
fn nothing_is_lost_while_two_owners_are_replaced() {
    exhausts(TWO);
}

#[test]
#[ignore = "takes minutes: scripts/soak models runs it"]
fn nothing_is_lost_under_all_faults_while_one_owner_is_replaced() {
    exhausts(Play {
        back: true,
        crashes: 1,
        ..ONE
    });
    exhausts(Play {
        back: true,
        crashes: 1,
        ..LOST
    });
}

#[test]
#[ignore = "takes minutes: scripts/soak models runs it"]
fn nothing_is_lost_while_two_owners_are_replaced_and_one_crashes() {
    exhausts(Play { crashes: 1, ..TWO });
}

#[test]
#[ignore = "takes minutes: scripts/soak models runs it"]
fn nothing_is_lost_while_two_owners_are_replaced_at_the_second_attempt() {
    exhausts(Play { back: true, ..TWO });
}

#[test]
#[ignore = "takes minutes: scripts/soak models runs it"]
fn nothing_is_lost_under_all_faults_while_two_owners_are_replaced() {
    exhausts(Play {
        back: true,
        crashes: 1,
        ..TWO
    });
}

fn is_seen(flaw: Flaw) {
    let checker = World::new(Play {
        flaw,
        skips: flaw == Flaw::CountsUncopied,
        ..ONE
    })
    .checker()
    .finish_when(HasDiscoveries::AnyFailures)
    .spawn_bfs()
    .join();
    let lost = "later reads show every value that was acknowledged or shown";
    assert!(
        checker.discovery(lost).is_some(),
        "the checker did not find {flaw:?}"
    );
}

#[test]
fn planted_flaws_are_seen() {
    [
        Flaw::AsksOneSet,
        Flaw::CopiesFromOne,
        Flaw::NeverLooksAgain,
        Flaw::DropsBeforeCopying,
        Flaw::CountsUncopied,
    ]
    .into_iter()
    .for_each(is_seen);
}
