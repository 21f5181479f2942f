//! Faults in a cluster of real processes in four languages, under a client that writes to an eventual bucket
//! continuously: kill -9, SIGSTOP, links cut in one or both directions, 40 % packet loss, a lost disk. No
//! acknowledged write is lost, requests succeed while one member is away, and all members settle afterwards.
//! `RINGKEEP_ROUNDS=n` repeats each fault n times (2 in `make test-all`). `RINGKEEP_MEASURE=1` also measures failure
//! detection.

use ringkeep_process::Failure;
use ringkeep_process::load::Load;
use ringkeep_process::member::{
    LOOKS_MAX, Member, POLL_INTERVAL, Status, languages, start_ring, wait,
};
use ringkeep_process::network::Network;
use ringkeep_process::program::programs;
use rustix::process::Signal;

/// One member more than there are owners of a key, so that each key has a non-owner.
const MEMBERS: usize = 4;
/// Writes that must be acknowledged during each fault.
const WRITES: u64 = 150;
/// Keys that must be readable during each fault.
const READS: u64 = 50;
/// Observation time with a faulty link. Longer than failure detection takes.
const WATCH: std::time::Duration = std::time::Duration::from_secs(4);

struct Ring {
    members: Vec<Member>,
    load: Load,
    network: Network,
    /// The removed member, whose disk was lost.
    gone: Option<String>,
    measure: bool,
    kills: Vec<f64>,
    stops: Vec<f64>,
}

#[expect(
    clippy::disallowed_methods,
    reason = "real processes live in real time"
)]
fn now() -> std::time::Instant {
    std::time::Instant::now()
}

impl Ring {
    fn start(network: Network, folder: &std::path::Path) -> Result<Self, Failure> {
        let programs = programs(env!("CARGO_BIN_EXE_ringkeep-process-node"), folder)?;
        let members = start_ring(&network, &programs, folder, MEMBERS)?;
        println!("a ring of {}", languages(&members));
        let all: Vec<usize> = (0..MEMBERS).collect();
        let client = [
            env!("CARGO_BIN_EXE_ringkeep-process-client").to_owned(),
            Member::uri(&network, &all),
        ];
        let mut load = Load::start(network.on_hub(&client))?;
        load.progress(WRITES)?;
        let measure = std::env::var_os("RINGKEEP_MEASURE").is_some();
        let kills = Vec::new();
        let stops = Vec::new();
        let mut ring = Self {
            members,
            load,
            network,
            gone: None,
            measure,
            kills,
            stops,
        };
        ring.settle()?;
        Ok(ring)
    }

    fn member(&mut self, host: usize) -> Result<&mut Member, Failure> {
        self.members
            .get_mut(host % MEMBERS)
            .ok_or_else(|| "no such member".into())
    }

    /// Checks that writes and reads succeed.
    fn goes_on(&mut self) -> Result<(), Failure> {
        self.load.progress(WRITES)?;
        self.load.read(READS)
    }

    /// Checks that requests succeed and that no member considers a live one down, as each still reaches a
    /// majority. The member `but` is cut off: its own view and what others think of it are ignored.
    fn goes_on_with_all(&mut self, but: Option<usize>) -> Result<(), Failure> {
        self.goes_on()?;
        let began = now();
        let but = but.map(|host| host % MEMBERS);
        let away = but
            .and_then(|host| self.members.get(host))
            .map(|member| member.id.clone());
        while began.elapsed() < WATCH {
            for member in self
                .members
                .iter_mut()
                .filter(|member| Some(member.host) != but)
            {
                let states = member.status()?.states.into_iter();
                let down = states
                    .filter(|(id, _)| Some(id) != away.as_ref())
                    .find(|(_, state)| state == "down");
                if let Some((id, _)) = down {
                    return Err(format!(
                        "machine {} takes the live member {id} for down",
                        member.host
                    )
                    .into());
                }
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn settle(&mut self) -> Result<(), Failure> {
        let gone = self.gone.as_deref();
        // The replacement member has to copy everything first.
        let copies = if gone.is_some() {
            self.load.acked()?
        } else {
            0
        };
        wait(&mut self.members, "settle", copies, |status| {
            status.settled(gone)
        })
    }

    /// Returns the seconds until all other members consider this one down.
    fn known_after(&mut self, host: usize) -> Result<f64, Failure> {
        let began = now();
        let id = self.member(host)?.id.clone();
        for _ in 0..LOOKS_MAX {
            let mut known = true;
            for member in self
                .members
                .iter_mut()
                .filter(|member| member.host != host % MEMBERS)
            {
                let state = member.status()?.states.remove(&id);
                known &= state.is_some_and(|state| state == "down");
            }
            if known {
                return Ok(began.elapsed().as_secs_f64());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Err(format!("nobody finds out that the member on machine {host} is away").into())
    }

    fn kill_and_restart(&mut self, host: usize) -> Result<(), Failure> {
        self.member(host)?.kill()?;
        if self.measure {
            let seconds = self.known_after(host)?;
            self.kills.push(seconds);
        }
        self.goes_on()?;
        let seeds: Vec<usize> = (0..MEMBERS)
            .filter(|other| *other != host % MEMBERS)
            .collect();
        let Self {
            members, network, ..
        } = self;
        members
            .get_mut(host % MEMBERS)
            .ok_or("no such member")?
            .start(network, &seeds)?;
        self.settle()
    }

    fn stop_and_continue(&mut self, host: usize) -> Result<(), Failure> {
        self.member(host)?.signal(Signal::STOP)?;
        if self.measure {
            let seconds = self.known_after(host)?;
            self.stops.push(seconds);
        }
        self.goes_on()?;
        self.member(host)?.signal(Signal::CONT)?;
        self.settle()
    }

    fn cut_one_way(&mut self, host: usize) -> Result<(), Failure> {
        self.network.cut(host % MEMBERS, (host + 1) % MEMBERS)?;
        self.goes_on_with_all(None)?;
        self.network.heal_all()?;
        self.settle()
    }

    fn cut_off(&mut self, host: usize) -> Result<(), Failure> {
        self.network.isolate(host % MEMBERS)?;
        self.goes_on_with_all(Some(host))?;
        self.network.heal_all()?;
        self.settle()
    }

    fn lossy_link(&mut self, host: usize) -> Result<(), Failure> {
        let (one, other) = (host % MEMBERS, (host + 2) % MEMBERS);
        self.network.lose(one, other, 40)?;
        self.network.lose(other, one, 40)?;
        self.goes_on_with_all(None)?;
        self.network.heal_all()?;
        self.settle()
    }

    /// Replaces a member whose disk is lost. The machine returns with an empty disk as a new member, and the
    /// operator removes the old one.
    fn lose_disk(&mut self, host: usize) -> Result<(), Failure> {
        self.settle()?;
        let member = self.member(host)?;
        member.kill()?;
        member.wipe()?;
        let gone = member.id.clone();
        self.goes_on()?;
        let seeds: Vec<usize> = (0..MEMBERS)
            .filter(|other| *other != host % MEMBERS)
            .collect();
        let Self {
            members, network, ..
        } = self;
        members
            .get_mut(host % MEMBERS)
            .ok_or("no such member")?
            .start(network, &seeds)?;
        self.goes_on()?;
        self.load.remove(&gone)?;
        self.gone = Some(gone);
        self.goes_on()?;
        self.settle()
    }

    /// Checks that every acknowledged write is readable, and a sample of them through every member.
    fn verify(&mut self) -> Result<u64, Failure> {
        let acked = self.load.verify()?;
        for key in self.load.some(READS)? {
            for member in &mut self.members {
                if !member.holds(&key)? {
                    return Err(format!("{key} cannot be read on machine {}", member.host).into());
                }
            }
        }
        Ok(acked)
    }
}

fn median(times: &mut [f64]) -> Option<f64> {
    times.sort_by(f64::total_cmp);
    times.get(times.len() / 2).copied()
}

type Trouble = fn(&mut Ring, usize) -> Result<(), Failure>;

const TROUBLES: [(&str, Trouble); 5] = [
    ("kill -9", Ring::kill_and_restart),
    ("SIGSTOP", Ring::stop_and_continue),
    ("one direction of a link cut", Ring::cut_one_way),
    ("a member cut off", Ring::cut_off),
    ("40 % loss on a link", Ring::lossy_link),
];

fn run(network: Network, rounds: usize) -> Result<(), Failure> {
    let folder = tempfile::tempdir()?;
    let began = now();
    let mut ring = Ring::start(network, folder.path())?;
    let done = |what: &str| println!("{:6.1} s  {what}", began.elapsed().as_secs_f64());
    for round in 0..rounds {
        for (turn, (what, trouble)) in TROUBLES.iter().enumerate() {
            let host = round + turn;
            trouble(&mut ring, host)
                .map_err(|error| format!("{what}, machine {}: {error}", host % MEMBERS))?;
            done(what);
        }
    }
    ring.lose_disk(2)?;
    done("a lost disk");
    let acked = ring.verify()?;
    done(&format!("{acked} acknowledged writes, none lost"));
    for (what, times, target) in [
        ("kill -9", &mut ring.kills, 1.5),
        ("SIGSTOP", &mut ring.stops, 5.0),
    ] {
        if let Some(median) = median(times) {
            println!(
                "{what} known to all after {median:.1} s (median of {}; target {target} s)",
                times.len()
            );
            if median > target {
                return Err(format!(
                    "{what} was known after {median:.1} s, {target} s are allowed"
                )
                .into());
            }
        }
    }
    for member in &mut ring.members {
        member.end()?;
    }
    Ok(())
}

#[test]
#[ignore = "needs root, ip and nft"]
fn no_acknowledged_write_is_lost_while_members_and_links_fail() -> Result<(), Failure> {
    let usual = if std::env::var_os("TEST_ALL").is_some() {
        2
    } else {
        1
    };
    let rounds = std::env::var("RINGKEEP_ROUNDS")
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(usual);
    run(Network::new(MEMBERS)?, rounds)
}

#[test]
#[ignore = "needs root, ip and nft"]
fn an_idle_ring_is_not_healthy_while_a_link_drops_large_packets() -> Result<(), Failure> {
    let folder = tempfile::tempdir()?;
    let network = Network::new(3)?;
    let mut programs = programs(env!("CARGO_BIN_EXE_ringkeep-process-node"), folder.path())?;
    programs.retain(|program| program.language == "Rust");
    let mut members = start_ring(&network, &programs, folder.path(), 3)?;
    let is_settled = |status: &Status| status.is_healthy && status.settled(None);
    wait(&mut members, "get healthy", 0, is_settled)?;
    network.drop_large(1, 2)?;
    wait(&mut members, "notice", 0, |status| !status.is_healthy)?;
    network.heal_all()?;
    wait(&mut members, "get healthy again", 0, is_settled)?;
    members.iter_mut().try_for_each(Member::end)
}
