//! Runs the shipped `Life`, `Roster` and `Outage` under every sequence of a few faults, with pauses of several
//! lengths between them, and both orders of the nodes. After each sequence the faults heal, and the cluster must serve.
//!
//! It has three ephemeral members, each with all data. Consensus, gossip and uploads are single steps. Members with kept
//! disks, probation, leaving and slow requests are left to the simulation.

mod driver;
mod world;

use stateright::{Checker, HasDiscoveries, Model, Property};

use ringkeep_base::planted::{Bug, plant};
use ringkeep_life::Wait;
use world::{MEMBERS, NAME, Process, World};

/// The rounds after a fault: shorter than each wait, between the waits, and longer than all.
const PAUSES: [u8; 3] = [2, 7, 16];
/// The rounds in which a cluster must heal.
const HEALING_ROUNDS: u8 = 40;
/// It has healed once all its nodes have served for this many.
const CALM_ROUNDS: u8 = 3;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
enum Promise {
    NoOnlyCopyIsErased,
    SurvivorsKeepServing,
    MajoritiesNeedNoRecovery,
    TheLivingAreNotBuried,
    HeadsAloneEndNothing,
    LossesAreBounded,
    WaitsEnd,
    WaitsAreNamed,
}

/// The first members, as a range of machines.
type Machines = (usize, usize);
const FIRST: Machines = (0, 1);
const TWO: Machines = (1, 3);
const ALL: Machines = (0, 3);

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Fault {
    /// The machines are gone, and the name no longer lists them.
    Lose(Machines),
    /// The name still lists them.
    Kill(Machines, Process),
    Restart(Machines),
    CrashLoop(Machines),
    Pause(Machines),
    /// Each is cut off from all other nodes.
    Isolate(Machines),
    /// The lookup is stale.
    Unlist(Machines),
    FailLookups,
    CutOffBucket(Machines),
    RefuseEventualUploads,
    /// The cluster runs a release without the archive.
    TurnArchiveOff,
    /// The majority agrees on a new epoch.
    CreateBucket,
    Add,
    /// A node of another deployment has the same prefix.
    AddStranger,
    Heal,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Step {
    Suffer { fault: Fault, rounds: u8 },
    Settle,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct State {
    world: World,
    is_reversed: bool,
    /// `None` once the cluster has settled.
    suffered: Option<Vec<Fault>>,
}

#[derive(Clone, Copy)]
struct Lives {
    faults: &'static [Fault],
    depth: usize,
    bug: Option<Bug>,
}

impl World {
    fn suffer(&mut self, fault: Fault) {
        let mut each = |(first, end): Machines, change: &dyn Fn(&mut world::Node)| {
            self.nodes[first..end].iter_mut().for_each(change);
        };
        match fault {
            Fault::Lose(some) => {
                self.suffer(Fault::Kill(some, Process::Silent));
                self.suffer(Fault::Unlist(some));
            }
            Fault::Kill(some, process) => each(some, &|node| {
                node.process = process;
                node.keeps_crashing = false;
            }),
            Fault::Restart((first, end)) => (first..end).for_each(|machine| self.restart(machine)),
            Fault::CrashLoop(some) => each(some, &|node| node.keeps_crashing = true),
            Fault::Pause(some) => each(some, &|node| {
                if node.process == Process::Runs {
                    node.process = Process::Paused;
                }
            }),
            Fault::Isolate(some) => each(some, &|node| node.is_isolated = true),
            Fault::Unlist(some) => each(some, &|node| node.is_listed = false),
            Fault::FailLookups => self.lookups_fail = true,
            Fault::CutOffBucket(some) => each(some, &|node| node.has_bucket = false),
            Fault::RefuseEventualUploads => self.archive.refuses_eventual = true,
            Fault::TurnArchiveOff => {
                each(ALL, &|node| node.has_bucket = false);
                self.archive.roster.is_released = self.nodes[..MEMBERS]
                    .iter()
                    .all(|node| node.life.has_majorities());
            }
            Fault::CreateBucket => {
                if let Some(machine) = (0..MEMBERS).find(|machine| self.has_majority(*machine)) {
                    self.agree(machine, |_| {});
                }
            }
            Fault::Add => self.add(NAME),
            Fault::AddStranger => self.add("stranger"),
            Fault::Heal => self.heal(),
        }
    }

    /// Ends all faults but deaths and crash loops.
    fn heal(&mut self) {
        self.lookups_fail = false;
        self.archive.refuses_eventual = false;
        for node in &mut self.nodes {
            if node.process == Process::Paused {
                node.process = Process::Runs;
            }
            node.is_listed |= node.process == Process::Runs;
            node.is_isolated = false;
            node.has_bucket = true;
        }
    }

    fn settle(&mut self, is_reversed: bool) {
        self.heal();
        let runs = |node: &world::Node| {
            node.name == NAME && node.process == Process::Runs && !node.keeps_crashing
        };

        if !self.nodes.iter().any(runs) {
            self.add(NAME);
        }
        let mut calm_rounds = 0;
        for _ in 0..HEALING_ROUNDS {
            self.round(is_reversed);
            // The platform ends a crashing release once a good replica is ready.
            if self
                .nodes
                .iter()
                .any(|node| runs(node) && node.life.phase().was_ready())
            {
                for node in self.nodes.iter_mut().filter(|node| node.keeps_crashing) {
                    node.keeps_crashing = false;
                    node.process = Process::Silent;
                    node.is_listed = false;
                }
            }
            let is_calm = self
                .nodes
                .iter()
                .filter(|node| runs(node))
                .all(|node| node.life.has_majorities());
            calm_rounds = if is_calm { calm_rounds + 1 } else { 0 };
            if calm_rounds == CALM_ROUNDS {
                break;
            }
        }
        let would_lose_much = self.archive.reach.eventual_ms + 20_000 < self.archive.contact_ms;
        let is_done = |node: &world::Node| match node.life.wait() {
            Some(Wait::Lag(_)) => would_lose_much,
            Some(Wait::OtherSeeds) => !self.archive.roster.seeds.contains(NAME),
            _ => node.life.has_majorities(),
        };
        let is_done = self.nodes.iter().filter(|node| runs(node)).any(is_done);
        self.require(Promise::WaitsEnd, is_done);
    }
}

impl Model for Lives {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let state = |is_reversed| State {
            world: World::new(),
            is_reversed,
            suffered: Some(Vec::new()),
        };
        vec![state(false), state(true)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Step>) {
        let Some(suffered) = &state.suffered else {
            return;
        };
        actions.push(Step::Settle);
        let further = self
            .faults
            .iter()
            .filter(|fault| suffered.len() < self.depth && !suffered.contains(fault));
        for &fault in further {
            actions.extend(PAUSES.map(|rounds| Step::Suffer { fault, rounds }));
        }
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = state.clone();
        plant(self.bug);
        if let Step::Suffer { fault, rounds } = step {
            next.suffered.as_mut()?.push(fault);
            next.world.suffer(fault);
            for _ in 0..rounds {
                next.world.round(next.is_reversed);
            }
        } else {
            next.suffered = None;
            next.world.settle(next.is_reversed);
        }
        plant(None);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always(KEPT, |_, state: &State| {
            state.world.broken.is_empty()
        })]
    }
}

const KEPT: &str = "all promises are kept";

impl Lives {
    /// The shortest way to a broken promise, and the world at its end.
    fn counterexample(self) -> Option<(Vec<Step>, World)> {
        let checker = self
            .checker()
            .finish_when(HasDiscoveries::Any)
            .spawn_bfs()
            .join();
        println!("{} states", checker.unique_state_count());
        let path = checker.discovery(KEPT)?;
        Some((path.clone().into_actions(), path.last_state().world.clone()))
    }
}

fn check(faults: &'static [Fault], depth: usize) {
    if let Some((steps, world)) = (Lives {
        faults,
        depth,
        bug: None,
    })
    .counterexample()
    {
        let describe = |node: &world::Node| {
            format!(
                "{} is {:?}, {:?}: {:?}",
                node.id,
                node.process,
                node.life.phase(),
                node.life.wait()
            )
        };
        let nodes = Vec::from_iter(world.nodes.iter().map(describe));
        panic!(
            "{steps:?} break {:?}: {nodes:#?}\n{:?}",
            world.broken, world.archive.roster
        );
    }
}

const SPLITS: &[Fault] = &[
    Fault::Lose(FIRST),
    Fault::Isolate(TWO),
    Fault::Isolate(FIRST),
    Fault::Unlist(TWO),
    Fault::CutOffBucket(TWO),
    Fault::Pause(TWO),
    Fault::FailLookups,
];
const DEATHS: &[Fault] = &[
    Fault::Lose(ALL),
    Fault::Kill(ALL, Process::Silent),
    Fault::Kill(TWO, Process::Ended),
    Fault::Restart(FIRST),
    Fault::CrashLoop(ALL),
    Fault::RefuseEventualUploads,
    Fault::Add,
];
const STRANGERS: &[Fault] = &[
    Fault::AddStranger,
    Fault::CutOffBucket(FIRST),
    Fault::CutOffBucket(ALL),
    Fault::TurnArchiveOff,
    Fault::Pause(ALL),
    Fault::Heal,
];

#[test]
fn splits_pauses_and_bad_lookups_break_no_promise() {
    check(SPLITS, 3);
}

#[test]
fn deaths_restarts_and_crash_loops_break_no_promise() {
    check(DEATHS, 3);
}

#[test]
fn a_stranger_on_the_prefix_breaks_no_promise() {
    check(STRANGERS, 3);
}

#[test]
fn a_survivor_that_has_missed_an_epoch_breaks_no_promise() {
    check(
        &[
            Fault::Isolate(FIRST),
            Fault::CreateBucket,
            Fault::Lose(TWO),
            Fault::Add,
        ],
        4,
    );
}

#[test]
fn any_two_of_all_faults_break_no_promise() {
    check([SPLITS, DEATHS, STRANGERS].concat().leak(), 2);
}

#[test]
fn each_planted_bug_breaks_its_promise() {
    for bug in Bug::OF_LIFE {
        let (faults, promise) = match bug {
            Bug::MinoritiesStaySilent | Bug::FailedLookupsListNobody => {
                (SPLITS, Promise::TheLivingAreNotBuried)
            }
            Bug::OnlyTheArchiverWatches => (STRANGERS, Promise::TheLivingAreNotBuried),
            Bug::HeadsProveSuccession => (STRANGERS, Promise::HeadsAloneEndNothing),
            Bug::CachesNeedRecovery => (SPLITS, Promise::MajoritiesNeedNoRecovery),
            Bug::EventualLagIsIgnored => (DEATHS, Promise::LossesAreBounded),
            _ => (DEATHS, Promise::WaitsEnd),
        };
        let found = Lives {
            faults,
            depth: 3,
            bug: Some(bug),
        }
        .counterexample();
        let (steps, world) = found.unwrap_or_else(|| panic!("{bug:?} was not found"));
        println!("{bug:?}: {steps:?}");
        assert!(
            world.broken.contains(&promise),
            "{bug:?} breaks {:?}",
            world.broken
        );
    }
}
