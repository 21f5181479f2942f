//! Two clusters of three members share a prefix. They create, claim, restore, close, resume and abandon it, while
//! members die or are cut off, the archive fails, and a former archiver stalls.

mod rules;
mod state;

use stateright::{Model, Property};

use super::{check, has, violates};
use state::{
    Cluster, Data, FORMER, Head, KEYS, MEMBERS, Member, Request, SPARE, Stalled, State, covers,
};

const OWN: &str = "only the head's cluster changes it";
const LOADED: &str = "a cluster that serves has all archived data, and its own writes";
const KEPT: &str = "the archive loses nothing, and has what its marks say";
const SPARED: &str = "a cluster that needs the head loses it only after a silence or a close";
const FOLLOWS: &str = "a complete archive can always get a working cluster";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    Outage,
    CutOff,
    /// One member that is up gets this state.
    One(Member),
    /// All members that are up get it.
    All(Member),
    Stall(Request),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Open,
    EndOpening,
    Write,
    Upload,
    Beat,
    WaitToClaim,
    WaitToAbandon,
    EndClose(usize),
    Resume(usize),
    GiveUp(usize),
    /// It finds its id among the predecessors.
    Stop,
    Wake,
    Heal,
    Fail(Fault),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Action {
    cluster: usize,
    step: Step,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Flaw {
    /// A change does not check whose head it is.
    AnyCluster,
    UnreadableIsAbsent,
    /// A head without a complete base is claimed.
    IncompleteBase,
    ServesWhileRestoring,
    /// A claim continues after the keys that another cluster has loaded.
    InheritedProgress,
    /// Owners accept a loaded key after the opening has ended.
    LateLoad,
    /// Progress and the end of a restore are written to a head that is already open.
    LateFinish,
    /// A member that closes uploads what has been restored so far.
    UploadsWhileRestoring,
    /// `Abandoned` replaces `Restoring`, and the next beat makes it `Open`.
    AbandonsWhileRestoring,
    /// The first member that sees nobody stay declares the whole cluster closed.
    EarlyClosed,
    /// A member that returns serves before it has told the head.
    SilentResume,
    /// The time in which the head cannot be read counts as silence.
    WaitsThroughOutage,
    /// A survivor abandons a head whose beat has risen since its wait.
    StaleWait,
    /// Members of a cluster that has lost its majority while it opened never give up.
    OpeningSurvivorsStay,
}

struct Generations {
    faults: u8,
    flaw: Option<Flaw>,
}

fn fail(state: &mut State, cluster: usize, fault: Fault) -> Option<()> {
    let own = &mut state.clusters[cluster];
    let mut up = own.members.iter_mut().filter(|old| **old == Member::Up);
    match fault {
        Fault::Outage => state.has_outage = true,
        Fault::CutOff => own.is_cut_off = true,
        Fault::One(new) => *up.next()? = new,
        Fault::All(new) => up.for_each(|member| *member = new),
        Fault::Stall(request) => {
            let cluster = u8::try_from(cluster).unwrap();
            state.stalled = Some(Stalled { cluster, request });
        }
    }
    Some(())
}

impl Generations {
    fn take(&self, state: &mut State, cluster: usize, step: Step) -> Option<()> {
        let own = state.clusters[cluster];
        let serves = own.serves && own.works();
        match step {
            Step::Open => self.perform(state, cluster, Self::next_request(state, cluster)?)?,
            Step::EndOpening => self.end_opening(state, cluster)?,
            Step::Write if serves && !own.has_written => {
                let own = &mut state.clusters[cluster];
                own.has_written = true;
                own.data[0] += 1;
                own.expected[0] += 1;
            }
            Step::Upload if serves => state.swap(cluster, self.uploaded(state, cluster)?),
            Step::Beat if own.works() => self.perform(state, cluster, Request::Beat)?,
            Step::WaitToClaim => self.wait_to_claim(state, cluster)?,
            Step::WaitToAbandon => Self::wait_to_abandon(state, cluster)?,
            Step::EndClose(member) => self.end_close(state, cluster, member)?,
            Step::Resume(member) if own.members[member] == Member::Down => {
                self.resume(state, cluster, member);
            }
            Step::GiveUp(member) => self.give_up(state, cluster, member)?,
            Step::Stop if state.reaches(cluster) && has(state.head?.predecessors, cluster) => {
                state.clusters[cluster].members = [Member::Erased; MEMBERS];
            }
            Step::Wake => {
                let stalled = state.stalled.take()?;
                self.perform(state, stalled.cluster.into(), stalled.request);
            }
            Step::Heal => {
                state.has_outage = false;
                state.clusters[cluster].is_cut_off = false;
            }
            Step::Fail(fault) => {
                fail(state, cluster, fault)?;
                state.faults += 1;
            }
            Step::Write | Step::Upload | Step::Beat | Step::Resume(_) | Step::Stop => return None,
        }
        Some(())
    }

    /// The archive works again, no member returns, and new nodes start. Nobody helps.
    fn recovers(&self, mut state: State) -> bool {
        state.has_outage = false;
        for cluster in &mut state.clusters {
            cluster.is_cut_off = false;
        }
        let owner = state.head.map_or(SPARE, Head::owner);
        self.take(&mut state, owner, Step::WaitToAbandon);
        for member in 0..MEMBERS {
            self.take(&mut state, owner, Step::EndClose(member));
            self.take(&mut state, owner, Step::GiveUp(member));
        }
        let works = state.clusters[owner].works();
        let cluster = if works { owner } else { SPARE };
        self.take(&mut state, cluster, Step::WaitToClaim);
        for _ in 0..2 * KEYS + 2 {
            self.take(&mut state, cluster, Step::Open);
        }
        self.take(&mut state, cluster, Step::EndOpening);
        state.clusters[cluster].serves || state.head.is_some_and(|head| !head.is_complete)
    }
}

impl Model for Generations {
    type State = State;
    type Action = Action;

    /// The archive is absent, or belongs to a cluster that serves or is gone. Its first base may be incomplete.
    fn init_states(&self) -> Vec<State> {
        const DATA: Data = [1, 1];
        let mut empty = State::default();
        empty.clusters[FORMER].members = [Member::Erased; MEMBERS];
        let mut states = vec![empty];
        for owner in [0, FORMER] {
            let mut state = empty;
            for cluster in &mut state.clusters {
                cluster.expected = DATA;
            }
            state.clusters[owner].serves = true;
            state.clusters[owner].data = DATA;
            state.head = Some(Head::open(owner, DATA));
            states.push(state);
            state.head = Some(Head {
                is_complete: false,
                ..Head::open(owner, [1, 0])
            });
            states.push(state);
        }
        states
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for cluster in 0..FORMER {
            let mut add = |step| actions.push(Action { cluster, step });
            for step in [
                Step::Open,
                Step::EndOpening,
                Step::Write,
                Step::Upload,
                Step::Beat,
                Step::WaitToClaim,
                Step::WaitToAbandon,
                Step::Stop,
                Step::Wake,
                Step::Heal,
            ] {
                add(step);
            }
            // Of the members in the same state, only the first acts.
            let members = state.clusters[cluster].members;
            for member in (0..MEMBERS).filter(|i| !members[..*i].contains(&members[*i])) {
                add(Step::EndClose(member));
                add(Step::Resume(member));
                add(Step::GiveUp(member));
            }
            if state.faults == self.faults {
                continue;
            }
            add(Step::Fail(Fault::Outage));
            add(Step::Fail(Fault::CutOff));
            for member in [Member::Apart, Member::Closing, Member::Down] {
                add(Step::Fail(Fault::One(member)));
                add(Step::Fail(Fault::All(member)));
            }
            let request = Self::next_request(state, cluster).unwrap_or(Request::Beat);
            if state.stalled.is_none() && state.clusters[cluster].works() {
                add(Step::Fail(Fault::Stall(request)));
            }
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = *last;
        self.take(&mut state, action.cluster, action.step)?;
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(OWN, |_, state: &State| !state.has_foreign_write),
            Property::always(LOADED, |_, state: &State| {
                let is_loaded = |cluster: &Cluster| covers(cluster.data, cluster.expected);
                let mut clusters = state.clusters.iter();
                clusters.all(|cluster| !cluster.serves || is_loaded(cluster))
            }),
            Property::always(KEPT, |_, state: &State| {
                !state.has_lost_data && state.head.is_none_or(|head| head.marked == head.data)
            }),
            Property::always(SPARED, |_, state: &State| !state.has_victim),
            Property::always(FOLLOWS, |model: &Self, state: &State| {
                model.recovers(*state)
            }),
            Property::sometimes("both clusters archive a write", |_, state: &State| {
                state.head.is_some_and(|head| head.data[0] == 3)
            }),
        ]
    }
}

#[test]
fn generations_follow_each_other_safely() {
    check(Generations {
        faults: 2,
        flaw: None,
    });
}

#[test]
#[ignore = "takes long: scripts/soak models runs it"]
fn generations_follow_each_other_safely_with_more_faults() {
    check(Generations {
        faults: 3,
        flaw: None,
    });
}

#[test]
fn each_planted_flaw_is_found() {
    for (flaw, property) in [
        (Flaw::AnyCluster, OWN),
        (Flaw::UnreadableIsAbsent, LOADED),
        (Flaw::IncompleteBase, LOADED),
        (Flaw::ServesWhileRestoring, LOADED),
        (Flaw::InheritedProgress, LOADED),
        (Flaw::LateLoad, LOADED),
        (Flaw::LateFinish, KEPT),
        (Flaw::UploadsWhileRestoring, KEPT),
        (Flaw::AbandonsWhileRestoring, LOADED),
        (Flaw::EarlyClosed, SPARED),
        (Flaw::SilentResume, SPARED),
        (Flaw::WaitsThroughOutage, SPARED),
        (Flaw::StaleWait, SPARED),
        (Flaw::OpeningSurvivorsStay, FOLLOWS),
    ] {
        let model = Generations {
            faults: 2,
            flaw: Some(flaw),
        };
        assert!(violates(model, property), "{flaw:?} must be found");
    }
}
