//! Faults in a ring of five real processes in four languages, which all count, claim jobs and take locks in a
//! strong bucket (`work`): kill -9 of one and of two members, SIGSTOP, and a member that is cut off. While one
//! member is away, all others go on. `RINGKEEP_ROUNDS=n` repeats each fault n times (default 1).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::JoinHandle;

use ringkeep_process::Failure;
use ringkeep_process::member::{
    Answer, LOOKS_MAX, Member, POLL_INTERVAL, languages, start_ring, wait,
};
use ringkeep_process::network::Network;
use ringkeep_process::program::{Program, programs};
use rustix::process::{Pid, Signal, kill_process};

use crate::work::Work;

const MEMBERS: usize = 5;
const NODE: &str = env!("CARGO_BIN_EXE_ringkeep-process-node");

/// A member and the thread that gives it work.
struct Worker {
    pid: Pid,
    thread: JoinHandle<Member>,
}

impl Worker {
    fn start(mut member: Member, work: &Arc<Work>) -> Result<Self, Failure> {
        let pid = member.pid()?;
        let work = Arc::clone(work);
        let run = move || {
            // The work of a killed member ends with an error. `Work::progress` notices it if others end.
            let _ended = work.run(&mut member);
            member
        };
        Ok(Self {
            pid,
            thread: std::thread::Builder::new()
                .name("work".to_owned())
                .spawn(run)?,
        })
    }

    fn signal(&self, signal: Signal) -> Result<(), Failure> {
        Ok(kill_process(self.pid, signal)?)
    }

    /// Waits until the member's work has ended.
    fn join(self) -> Result<Member, Failure> {
        self.thread
            .join()
            .map_err(|_panic| "the thread of a member panicked".into())
    }
}

struct Ring {
    /// The running members by machine.
    workers: BTreeMap<usize, Worker>,
    work: Arc<Work>,
    network: Network,
}

impl Drop for Ring {
    fn drop(&mut self) {
        self.work.end();
        for worker in std::mem::take(&mut self.workers).into_values() {
            // After a failed test, the thread still waits for its member.
            let _killed = worker.signal(Signal::KILL);
            drop(worker.join());
        }
    }
}

impl Ring {
    fn start(network: Network, mut members: Vec<Member>) -> Result<Self, Failure> {
        println!("a ring of {}", languages(&members));
        wait(&mut members, "settle", 0, |status| status.settled(None))?;
        let mut ring = Self {
            workers: BTreeMap::new(),
            work: Arc::new(Work::new(MEMBERS)),
            network,
        };
        members
            .into_iter()
            .try_for_each(|member| ring.give_work(member))?;
        ring.work.progress(&[])?;
        Ok(ring)
    }

    fn give_work(&mut self, member: Member) -> Result<(), Failure> {
        self.workers
            .insert(member.host, Worker::start(member, &self.work)?);
        Ok(())
    }

    fn signal(&self, host: usize, signal: Signal) -> Result<(), Failure> {
        self.workers
            .get(&host)
            .ok_or("no such member")?
            .signal(signal)
    }

    fn kill(&mut self, host: usize) -> Result<Member, Failure> {
        self.signal(host, Signal::KILL)?;
        self.workers.remove(&host).ok_or("no such member")?.join()
    }

    fn restart(&mut self, mut member: Member) -> Result<(), Failure> {
        let seeds: Vec<usize> = self.workers.keys().copied().collect();
        member.start(&self.network, &seeds)?;
        self.give_work(member)
    }

    fn kill_and_restart(&mut self, host: usize) -> Result<(), Failure> {
        let member = self.kill(host)?;
        self.work.progress(&[host])?;
        self.restart(member)?;
        self.work.progress(&[])
    }

    /// Some keys lose two of their three owners. Requests for them fail until one is back.
    fn kill_two(&mut self, host: usize) -> Result<(), Failure> {
        let killed = [self.kill(host)?, self.kill((host + 1) % MEMBERS)?];
        killed
            .into_iter()
            .try_for_each(|member| self.restart(member))?;
        self.work.progress(&[])
    }

    fn stop_and_continue(&mut self, host: usize) -> Result<(), Failure> {
        self.signal(host, Signal::STOP)?;
        self.work.progress(&[host])?;
        self.signal(host, Signal::CONT)?;
        self.work.progress(&[])
    }

    fn cut_off(&mut self, host: usize) -> Result<(), Failure> {
        self.network.isolate(host)?;
        self.work.progress(&[host])?;
        // Alone, the member reaches no majority.
        self.work.failure(host)?;
        self.network.heal_all()?;
        self.work.progress(&[])
    }

    /// Ends the work and returns the members.
    fn end_work(&mut self) -> Result<Vec<Member>, Failure> {
        self.work.end();
        std::mem::take(&mut self.workers)
            .into_values()
            .map(Worker::join)
            .collect()
    }
}

type Fault = fn(&mut Ring, usize) -> Result<(), Failure>;

const FAULTS: [(&str, Fault); 4] = [
    ("kill -9", Ring::kill_and_restart),
    ("SIGSTOP", Ring::stop_and_continue),
    ("a member cut off", Ring::cut_off),
    ("kill -9 of two members", Ring::kill_two),
];

/// Lets the members work during all faults, and checks their answers. Returns the members.
fn survive_faults(ring: &mut Ring) -> Result<Vec<Member>, Failure> {
    let rounds = std::env::var("RINGKEEP_ROUNDS")
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(1);
    for round in 0..rounds {
        for (turn, (what, fault)) in FAULTS.iter().enumerate() {
            let host = (round + turn) % MEMBERS;
            fault(ring, host).map_err(|error| format!("{what}, machine {host}: {error}"))?;
            println!("{what}, machine {host}: {}", ring.work.summary());
        }
    }
    let mut members = ring.end_work()?;
    ring.work.verify(&mut members)?;
    println!("one order explains all answers for each key");
    Ok(members)
}

#[test]
#[ignore = "needs root, ip and nft"]
fn counters_jobs_and_locks_stay_exact_while_members_fail() -> Result<(), Failure> {
    let network = Network::new(MEMBERS)?;
    let folder = tempfile::tempdir()?;
    let members = start_ring(
        &network,
        &programs(NODE, folder.path())?,
        folder.path(),
        MEMBERS,
    )?;
    survive_faults(&mut Ring::start(network, members)?)?
        .iter_mut()
        .try_for_each(Member::end)
}

#[test]
#[ignore = "needs root, ip and nft"]
fn local_reads_stay_linearizable_while_members_fail() -> Result<(), Failure> {
    let network = Network::new(MEMBERS)?;
    let folder = tempfile::tempdir()?;
    let rust = Program {
        language: "Rust",
        command: vec![NODE.to_owned()],
    };
    let mut members = start_ring(&network, &[rust], folder.path(), MEMBERS)?;
    number(
        members.first_mut().ok_or("no members")?,
        "allow_local_reads",
    )?;
    let mut ring = Ring::start(network, members)?;
    let mut members = survive_faults(&mut ring)?;
    for member in &mut members {
        let count = number(member, "local_reads")?;
        println!("machine {}: {count} local reads", member.host);
    }
    for _ in 0..MEMBERS {
        let [holder, writer, ..] = &mut *members else {
            return Err("too few members".into());
        };
        holder_reads_nothing_old(&ring.network, holder, writer)?;
        members.rotate_left(1);
    }
    members.iter_mut().try_for_each(Member::end)
}

/// Repeats a request until it takes effect. Returns its last result, or 0.
fn number(member: &mut Member, request: &str) -> Result<u64, Failure> {
    for _ in 0..LOOKS_MAX {
        if let Answer::Done(results) = member.act(request)? {
            return Ok(results.last().copied().unwrap_or(0));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(format!("{request} keeps failing").into())
}

/// A member that holds a lease is stopped and cut off. It continues as soon as another one has changed the key.
fn holder_reads_nothing_old(
    network: &Network,
    holder: &mut Member,
    writer: &mut Member,
) -> Result<(), Failure> {
    let key = leased_key(holder)?;
    holder.signal(Signal::STOP)?;
    network.isolate(holder.host)?;
    let sum = number(writer, &format!("incr {key}"))?;
    holder.signal(Signal::CONT)?;
    if let Answer::Done(found) = holder.act(&format!("read {key}"))? {
        return Err(format!(
            "machine {} reads {found:?} after the sum {sum}",
            holder.host
        )
        .into());
    }
    network.heal_all()
}

/// Returns a key that the member has just read under a lease.
fn leased_key(holder: &mut Member) -> Result<String, Failure> {
    // The member owns only some of the keys.
    for key in (0..LOOKS_MAX).map(|look| format!("leased{}", look % 10)) {
        let before = number(holder, "local_reads")?;
        number(holder, &format!("read {key}"))?;
        if number(holder, "local_reads")? > before {
            return Ok(key);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(format!("machine {} gets no lease", holder.host).into())
}
