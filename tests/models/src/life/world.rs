//! The surroundings of the state machines: disks, the network, the name, and the archive. Time passes in rounds. In each,
//! all nodes read the head before any writes it, so their changes race.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use std::time::Duration;

use super::Promise;
use ringkeep_base::{ClusterId, Epoch, NodeNumber};
use ringkeep_life::{
    Action, Config, Directory, Event, Former, Founding, Life, Loader, Phase, Reach, Roster, Times,
    View,
};
use ringkeep_ring::{BucketSettings, Kind, Loss, Member, Replicas, Topology};

pub(super) const ROUND: Duration = Duration::from_secs(5);
pub(super) const ROUND_MS: u64 = 5_000;
/// The defaults, but with shorter long waits.
pub(super) const TIMES: Times = Times {
    settling: ROUND,
    probation: ROUND,

    renewal: ROUND,
    absence: Duration::from_secs(20),
    silence: Duration::from_secs(60),
    lease: Duration::from_secs(20),
    loss: Duration::from_secs(20),
};
pub(super) const MEMBERS: usize = 3;
pub(super) const NAME: &str = "app";
/// The most requests that follow each other in one round.
const PASSES: usize = 6;
/// A process in a crash loop runs in one of this many rounds.
const CRASH_PERIOD: u64 = 3;

/// Real topologies of one, two and three members, with a bucket of each kind and a cache of one replica.
static RINGS: LazyLock<Vec<Topology>> = LazyLock::new(|| (1..=MEMBERS).map(ring).collect());

fn ring(size: usize) -> Topology {
    let members = (0..size).map(|index| Member::named(address(index)));
    let strong = BucketSettings::named("default", Replicas::Count(3));
    let cache = BucketSettings {
        max_bytes: Some(64 << 20),
        ..BucketSettings::named("cache", Replicas::Count(1))
    };
    let mut topology = Topology::found(
        ClusterId([1; 16]),
        [2; 16],
        4,
        strong,
        members.collect(),
        true,
    )
    .unwrap();
    for bucket in [
        BucketSettings::eventual("eventual", Replicas::Count(3)),
        cache,
    ] {
        topology = topology.next().with_bucket(bucket).unwrap();
    }
    topology
}

/// The part of a topology that the life of a member depends on.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub(super) struct Cluster {
    pub(super) id: ClusterId,
    pub(super) epoch: Epoch,
    pub(super) forced: Epoch,
    /// The machine of each member, by its id.
    pub(super) members: BTreeMap<String, usize>,
    pub(super) is_new: bool,
    pub(super) is_loading: bool,
}

/// An acknowledged write.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) struct Write {
    pub(super) at_ms: u64,
    pub(super) is_strong: bool,
    coordinator: usize,
}

#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub(super) struct Disk {
    pub(super) cluster: Option<Cluster>,
    pub(super) former: Option<Former>,
    pub(super) writes: BTreeSet<Write>,
    pub(super) is_ready: bool,
    pub(super) is_uploaded: bool,
    pub(super) worked_ms: u64,
}

/// The condition of a process.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Process {
    Runs,
    Paused,
    /// Its machine refuses connections.
    Ended,
    /// Its machine is gone.
    Silent,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Node {
    pub(super) life: Life,
    pub(super) id: String,
    pub(super) start: u64,
    pub(super) name: &'static str,
    pub(super) disk: Disk,
    pub(super) process: Process,
    pub(super) keeps_crashing: bool,
    pub(super) is_isolated: bool,
    pub(super) is_listed: bool,
    pub(super) has_bucket: bool,
    /// The time that its machine has not been told yet.
    pub(super) untold: Duration,
    /// For how long it has been unable to object.
    pub(super) unable: Duration,
    /// For how long it has not been in touch with a majority.
    pub(super) away: Duration,
    pub(super) actions: Vec<Action>,
}

#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub(super) struct Archive {
    pub(super) roster: Roster,
    pub(super) reach: Reach,
    pub(super) loader: Option<Loader>,
    /// The machine of the last member that has written the head.
    pub(super) writer: usize,
    /// The topology from which the roster has its members.
    pub(super) topology: Cluster,
    /// The survivors of the last verdict.
    pub(super) era: Option<Cluster>,
    pub(super) writes: BTreeSet<Write>,
    pub(super) set_aside: BTreeSet<Write>,
    /// When a member last archived strong buckets.
    pub(super) contact_ms: u64,
    pub(super) refuses_eventual: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub(super) struct World {
    pub(super) now_ms: u64,
    pub(super) nodes: Vec<Node>,
    pub(super) archive: Archive,
    pub(super) lookups_fail: bool,
    /// Stands in for random numbers.
    pub(super) counter: u64,
    pub(super) broken: BTreeSet<Promise>,
}

pub(super) fn address(machine: usize) -> String {
    format!("m{machine}")
}

pub(super) fn config(name: &str, machine: usize) -> Config {
    Config {
        times: TIMES,
        usual_lag: Reach {
            strong_ms: ROUND_MS,
            eventual_ms: ROUND_MS,
        },
        timeout: ROUND,
        is_ephemeral: true,
        has_archive: true,
        seeds: [name.to_owned()].into(),
        address: Some(address(machine)),
    }
}

impl Node {
    /// Whether it answers as a member.
    pub(super) fn serves(&self) -> bool {
        self.process == Process::Runs && self.life.phase().is_member()
    }
}

impl World {
    /// Three members that have served for a while.
    pub(super) fn new() -> Self {
        let mut world = Self {
            now_ms: 1_000_000,
            ..Self::default()
        };
        for _ in 0..MEMBERS {
            world.add(NAME);
        }
        world.archive.roster.is_released = true;
        for _ in 0..10 {
            world.round(false);
        }
        assert!(
            world.nodes.iter().all(|node| node.life.has_majorities()),
            "{world:#?}"
        );
        world
    }

    pub(super) fn number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    /// Starts a node with an empty disk.
    pub(super) fn add(&mut self, name: &'static str) {
        let machine = self.nodes.len();
        self.nodes.push(Node {
            life: Life::new(config(name, machine)),
            id: address(machine),
            start: 0,
            name,
            disk: Disk::default(),
            process: Process::Runs,
            keeps_crashing: false,
            is_isolated: false,
            is_listed: true,
            has_bucket: true,
            untold: Duration::ZERO,
            unable: Duration::ZERO,
            away: Duration::ZERO,
            actions: Vec::new(),
        });
        self.launch(machine);
    }

    /// Starts a new process with the disk that a machine has.
    pub(super) fn restart(&mut self, machine: usize) {
        let node = &mut self.nodes[machine];
        node.life = Life::new(config(node.name, machine));
        node.process = Process::Runs;
        node.is_listed = true;
        node.untold = Duration::ZERO;
        self.launch(machine);
    }

    pub(super) fn launch(&mut self, machine: usize) {
        let node = &mut self.nodes[machine];
        node.start += 1;
        node.actions.clear();
        let directory = match (&node.disk.former, &node.disk.cluster) {
            (Some(former), _) => Directory::Former(former.clone()),
            (None, None) => Directory::Empty,
            (None, Some(_)) if node.disk.is_ready => Directory::Ready,
            (None, Some(_)) => Directory::Unready,
        };
        let launched = Event::Launched {
            id: node.id.clone(),
            start: node.start,
            directory,
            worked_ms: node.disk.worked_ms,
        };
        self.tell(machine, launched);
        // A member reads the head before it serves.
        if self.nodes[machine].life.phase() == Phase::Resuming {
            self.tell_head(machine, true);
        }
    }

    pub(super) fn tell(&mut self, machine: usize, event: Event) {
        let node = &mut self.nodes[machine];
        let actions = node.life.step(event, std::mem::take(&mut node.untold));
        node.actions.extend(actions);
    }

    pub(super) fn observe(&mut self, machine: usize) {
        if let Some(view) = self.view(machine) {
            self.tell(machine, Event::Observed(view));
        }
    }

    /// Lets five seconds pass.
    pub(super) fn round(&mut self, is_reversed: bool) {
        self.now_ms += ROUND_MS;
        let mut order = Vec::from_iter(0..self.nodes.len());
        if is_reversed {
            order.reverse();
        }
        for &machine in &order {
            self.age(machine);
        }
        order.retain(|machine| self.nodes[*machine].process == Process::Runs);
        for &machine in &order {
            self.meet_others(machine);
        }
        for &machine in &order {
            if self.is_joining(machine) {
                // It does so five times in a round.
                self.act(machine, Action::Probe);
            }
            self.observe(machine);
            self.tell(machine, Event::Tick);
        }
        for _ in 0..PASSES {
            for &machine in &order {
                for action in std::mem::take(&mut self.nodes[machine].actions) {
                    self.act(machine, action);
                }
            }
        }
        for &machine in &order {
            self.work(machine);
            self.check_wait(machine);
        }
    }

    fn age(&mut self, machine: usize) {
        if self.nodes[machine].keeps_crashing {
            self.nodes[machine].process = Process::Ended;
            if (self.now_ms / ROUND_MS + machine as u64).is_multiple_of(CRASH_PERIOD) {
                self.restart(machine);
            }
        }
        let has_majority = self.has_majority(machine);
        let node = &mut self.nodes[machine];
        node.untold += ROUND;
        node.unable += ROUND;
        node.away += ROUND;
        if node.process == Process::Runs && node.has_bucket {
            node.unable = Duration::ZERO;
        }
        if has_majority {
            node.away = Duration::ZERO;
        }
    }

    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        from == to || !self.nodes[from].is_isolated && !self.nodes[to].is_isolated
    }

    /// The machines of the members that answer this one, with itself.
    pub(super) fn peers(&self, machine: usize) -> Vec<usize> {
        let node = &self.nodes[machine];
        let (Some(cluster), true) = (&node.disk.cluster, node.serves()) else {
            return Vec::new();
        };
        let answers = |(id, other): &(&String, &usize)| {
            let node = &self.nodes[**other];
            node.id == **id && node.serves() && self.reaches(machine, **other)
        };
        cluster
            .members
            .iter()
            .filter(answers)
            .map(|(_, other)| *other)
            .collect()
    }

    fn loss(&self, machine: usize, cluster: &Cluster) -> Loss {
        let peers = self.peers(machine);
        let numbered = (1..).map(NodeNumber).zip(cluster.members.values());
        let missing = numbered.filter(|(_, other)| !peers.contains(other));
        RINGS[cluster.members.len() - 1]
            .without(&missing.map(|(number, _)| number).collect())
            .loss()
    }

    pub(super) fn has_majority(&self, machine: usize) -> bool {
        let cluster = self.nodes[machine].disk.cluster.as_ref();
        cluster.is_some_and(|cluster| !self.loss(machine, cluster).lacks_voters)
    }

    /// The nodes that a lookup of this one's name returns.
    pub(super) fn listed(&self, machine: usize) -> Vec<usize> {
        let is_listed = |other: &usize| {
            let node = &self.nodes[*other];
            node.is_listed && node.name == self.nodes[machine].name && !self.lookups_fail
        };
        (0..self.nodes.len()).filter(is_listed).collect()
    }

    fn is_joining(&self, machine: usize) -> bool {
        let node = &self.nodes[machine];
        node.process == Process::Runs
            && node.life.phase() == Phase::Joining
            && node.disk.cluster.is_none()
    }

    pub(super) fn is_archiver(&self, machine: usize) -> bool {
        let is_before = |other: &usize| *other < machine && !self.nodes[*other].life.is_cut_off();
        self.nodes[machine].serves() && !self.peers(machine).iter().any(is_before)
    }

    pub(super) fn view(&self, machine: usize) -> Option<View> {
        let node = &self.nodes[machine];
        let (Some(cluster), None) = (&node.disk.cluster, &node.disk.former) else {
            return None;
        };
        let peers = self.peers(machine);
        let missing = cluster
            .members
            .iter()
            .filter(|(_, other)| **other != machine && !peers.contains(other));
        let applies = |other: usize| {
            self.is_joining(other)
                && self.reaches(machine, other)
                && self.listed(other).contains(&machine)
        };
        let watches =
            |other: &usize| self.is_archiver(*other) && self.nodes[*other].life.watches_head();
        Some(View {
            cluster: cluster.id,
            epoch: cluster.epoch,
            is_new: cluster.is_new,
            is_loading: cluster.is_loading,
            is_uploaded: node.disk.is_uploaded,
            missing: missing.map(|(id, _)| id.clone()).collect(),
            loss: self.loss(machine, cluster),
            has_replacement: (0..self.nodes.len()).any(applies),
            is_archiver: self.is_archiver(machine),
            is_head_watched: peers.iter().any(watches),
            now_ms: self.now_ms,
            ..View::default()
        })
    }

    /// Lets the members that answer agree on the next epoch.
    pub(super) fn agree(&mut self, machine: usize, change: impl FnOnce(&mut Cluster)) {
        let mut cluster = self.nodes[machine].disk.cluster.clone().unwrap();
        cluster.epoch.number += 1;
        change(&mut cluster);
        let peers = self.peers(machine);
        let writes = BTreeSet::from_iter(
            peers
                .iter()
                .flat_map(|peer| self.nodes[*peer].disk.writes.clone()),
        );
        for peer in peers {
            self.nodes[peer].disk.cluster = Some(cluster.clone());
            self.nodes[peer].disk.writes.clone_from(&writes);
        }
    }

    /// Gossip, joining and founding.
    fn meet_others(&mut self, machine: usize) {
        let admits = |other: &usize| self.reaches(machine, *other) && self.has_majority(*other);
        let host = self.listed(machine).into_iter().find(admits);
        match (self.nodes[machine].life.phase(), host) {
            (Phase::Applying, Some(host)) => {
                let Cluster {
                    id: cluster,
                    forced,
                    members,
                    ..
                } = self.nodes[host].disk.cluster.clone().unwrap();
                let members = members.into_keys().collect();
                self.tell(
                    machine,
                    Event::Admitted(ringkeep_life::Admission {
                        cluster,
                        forced,
                        members,
                        lacks_majority: false,
                    }),
                );
            }
            (Phase::Joining, Some(host)) if self.is_joining(machine) => self.join(machine, host),
            (Phase::Joining, None) if self.is_joining(machine) => self.found(machine),
            _ if self.nodes[machine].serves() => self.gossip(machine),
            _ => {}
        }
    }

    fn gossip(&mut self, machine: usize) {
        let mut newest = self.nodes[machine].disk.cluster.clone().unwrap();
        for (other, node) in self.nodes.iter().enumerate() {
            if node.serves()
                && self.reaches(machine, other)
                && let Some(theirs) = &node.disk.cluster
                && theirs.id == newest.id
                && theirs.epoch > newest.epoch
            {
                newest.clone_from(theirs);
            }
        }
        if newest.members.contains_key(&self.nodes[machine].id) {
            self.nodes[machine].disk.cluster = Some(newest);
        } else {
            self.tell(machine, Event::Removed);
        }
    }

    fn join(&mut self, machine: usize, host: usize) {
        let id = self.nodes[machine].id.clone();
        if self.nodes[host]
            .disk
            .cluster
            .as_ref()
            .is_some_and(|cluster| cluster.members.len() < MEMBERS)
        {
            self.agree(host, |cluster| {
                cluster.members.retain(|_, other| *other != machine);
                cluster.members.insert(id, machine);
            });
            self.nodes[machine].disk = Disk {
                is_ready: false,
                ..self.nodes[host].disk.clone()
            };
        }
    }

    /// A founder needs an answer from each listed address that it does not pass over.
    fn found(&mut self, machine: usize) {
        let mut founders = self.listed(machine);
        let answers = |other: usize| {
            self.nodes[other].process == Process::Runs && self.reaches(machine, other)
        };
        match self.nodes[machine].life.founding() {
            Founding::Barred => return,
            Founding::WithAll => {}
            Founding::Without(dead) => {
                founders.retain(|other| !dead.contains(&address(*other)) && answers(*other));
            }
        }
        let agrees = |other: &usize| self.is_joining(*other) && self.reaches(machine, *other);
        if !founders.contains(&machine) || !founders.iter().all(agrees) {
            return;
        }
        founders.truncate(MEMBERS);
        let cluster = Cluster {
            id: ClusterId(u128::from(self.number()).to_be_bytes()),
            members: founders
                .iter()
                .map(|one| (self.nodes[*one].id.clone(), *one))
                .collect(),
            is_new: true,
            is_loading: true,
            ..Cluster::default()
        };
        for founder in founders {
            self.nodes[founder].disk.cluster = Some(cluster.clone());
            self.observe(founder);
            self.tell(founder, Event::Tick);
        }
    }

    /// The application writes, and the archiver uploads.
    fn work(&mut self, machine: usize) {
        let peers = self.peers(machine);
        let Some(cluster) = &self.nodes[machine].disk.cluster else {
            return;
        };
        if 2 * peers.len() <= cluster.members.len()
            || cluster.is_loading
            || !self.is_archiver(machine)
        {
            return;
        }
        let mut writes = BTreeSet::from_iter(
            peers
                .iter()
                .flat_map(|peer| self.nodes[*peer].disk.writes.clone()),
        );
        for kind in [Kind::Strong, Kind::Eventual] {
            writes.insert(Write {
                at_ms: self.now_ms,
                is_strong: kind == Kind::Strong,
                coordinator: machine,
            });
        }
        for peer in peers {
            self.nodes[peer].disk.writes.clone_from(&writes);
            self.nodes[peer].disk.is_uploaded = false;
        }
        if !self.stamp(machine) {
            return;
        }
        // The last write comes after the upload.
        let archive = &mut self.archive;
        writes.retain(|write| {
            write.at_ms < self.now_ms && (write.is_strong || !archive.refuses_eventual)
        });
        archive.writes.extend(writes);
        archive.contact_ms = self.now_ms;
        archive.reach.strong_ms = self.now_ms;
        if !archive.refuses_eventual {
            archive.reach.eventual_ms = self.now_ms;
        }
    }

    fn check_wait(&mut self, machine: usize) {
        let node = &self.nodes[machine];
        let is_stuck = node.life.phase() == Phase::Serving
            && node.away > TIMES.absence
            && !self.has_majority(machine);
        let is_own = node
            .disk
            .cluster
            .as_ref()
            .is_some_and(|cluster| cluster.id == self.archive.roster.cluster);
        let is_silent = is_stuck && is_own && node.life.wait().is_none();
        self.require(Promise::WaitsAreNamed, !is_silent);
    }

    pub(super) fn require(&mut self, promise: Promise, holds: bool) {
        if !holds {
            self.broken.insert(promise);
        }
    }
}
