//! A cluster member: a process on its own machine with its own data directory. In every language, it answers
//! these requests, one line each:
//! - `status`: the cluster's status and the node's metrics as JSON.
//! - `get KEY`: the value in the eventual bucket, read with `r=1`, or `-`.
//! - Requests on the default bucket, which is strong. Each answers `done` with the results, `refused` if a
//!   condition does not hold, `unknown` if it may have taken effect, or `failed`.
//!   `incr KEY`: the sum. `claim KEY VALUE` (if absent) and `replace KEY VERSION VALUE` (if the version still
//!   matches): the new version. `read KEY`: version and value, or nothing. `lock KEY TTL_MS`: the fence, without
//!   waiting for another holder. `check` and `release`: nothing; they are about the last lock.
//! - Only in Rust, `allow_local_reads` changes this setting of the default bucket, and `local_reads` returns the
//!   number of reads that the member has answered under a lease.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::{Pid, Signal};
use serde_json::Value;

use crate::network::Network;
use crate::program::Program;
use crate::talk::Talk;
use crate::{Failure, value_of};

const PORT: u16 = 7400;
/// Polling interval.
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Number of polls before a wait fails.
pub const LOOKS_MAX: u32 = 6_000;
/// Records that a member copies at least per polling interval while it has other requests.
const COPIED: u64 = 80;

/// A member, running or not.
#[derive(Debug)]
pub struct Member {
    /// The program that it runs.
    pub program: Program,
    /// Its machine in the network.
    pub host: usize,
    /// Its member id, known after the first start.
    pub id: String,
    directory: PathBuf,
    talk: Option<Talk>,
}

/// Answer to a request on the strong bucket.
#[derive(Clone, Debug)]
pub enum Answer {
    /// It took effect and has these results.
    Done(Vec<u64>),
    /// A condition did not hold, so nothing changed.
    Refused,
    /// It may have taken effect.
    Unknown(String),
    /// It had no effect.
    Failed(String),
}

/// Status of the cluster as one member sees it.
#[derive(Debug)]
pub struct Status {
    /// Whether it calls the cluster `healthy`. Only the member in Rust reports that.
    pub is_healthy: bool,
    /// Number of copies that are being compared or moved, plus pending hints.
    pub unsettled: u64,
    /// Member states by id.
    pub states: BTreeMap<String, String>,
    /// Pending hints by id of the member that they are for.
    pub owed: BTreeMap<String, u64>,
}

impl Status {
    /// Whether all members are up and this one has no repair left to do. Except for `gone`, which was removed
    /// permanently: neither its state nor hints for it count.
    #[must_use]
    pub fn settled(&self, gone: Option<&str>) -> bool {
        let void = gone
            .and_then(|gone| self.owed.get(gone))
            .copied()
            .unwrap_or(0);
        let is_fine = |(id, state): (&String, &String)| state == "up" || Some(id.as_str()) == gone;
        self.unsettled <= void && self.states.iter().all(is_fine)
    }
}

impl Member {
    /// Creates a member without starting it.
    #[must_use]
    pub fn new(program: Program, host: usize, directory: PathBuf) -> Self {
        Self {
            program,
            host,
            id: String::new(),
            directory,
            talk: None,
        }
    }

    /// Returns the address on which the member of a machine listens.
    #[must_use]
    pub fn address(network: &Network, host: usize) -> String {
        format!("{}:{PORT}", network.ip(host))
    }

    /// Returns a connection string with the members of these machines, and a timeout for a busy machine.
    #[must_use]
    pub fn uri(network: &Network, hosts: &[usize]) -> String {
        let addresses: Vec<_> = hosts
            .iter()
            .map(|host| Self::address(network, *host))
            .collect();
        format!("ringkeep://{}?timeout=60s", addresses.join(","))
    }

    /// Starts the process and waits until it serves requests. Without seeds it creates a new cluster.
    ///
    /// # Errors
    /// The process does not start.
    pub fn start(&mut self, network: &Network, seeds: &[usize]) -> Result<(), Failure> {
        let seeds: Vec<String> = seeds
            .iter()
            .map(|seed| Self::address(network, *seed))
            .collect();
        let seeds = if seeds.is_empty() {
            "-".to_owned()
        } else {
            seeds.join(",")
        };
        let mut command = self.program.command.clone();
        command.push(self.directory.display().to_string());
        command.push(Self::address(network, self.host));
        command.push(seeds);
        let name = format!(
            "the {} member on machine {}",
            self.program.language, self.host
        );
        let mut talk = Talk::start(&name, network.on_host(self.host, &command))?;
        let line = talk.hear()?;
        let id = line
            .strip_prefix("ready ")
            .ok_or_else(|| format!("{name} says {line:?}"))?;
        id.clone_into(&mut self.id);
        self.talk = Some(talk);
        Ok(())
    }

    fn talk(&mut self) -> Result<&mut Talk, Failure> {
        self.talk
            .as_mut()
            .ok_or_else(|| format!("the member on machine {} does not run", self.host).into())
    }

    /// Kills the process with `kill -9`.
    ///
    /// # Errors
    /// The process is not running.
    pub fn kill(&mut self) -> Result<(), Failure> {
        self.talk()?.kill()?;
        self.talk = None;
        Ok(())
    }

    /// Sends SIGSTOP or SIGCONT.
    ///
    /// # Errors
    /// The process is not running.
    pub fn signal(&mut self, signal: Signal) -> Result<(), Failure> {
        self.talk()?.signal(signal)
    }

    /// Returns the process id, for signals while another thread waits for an answer.
    ///
    /// # Errors
    /// The process is not running.
    pub fn pid(&mut self) -> Result<Pid, Failure> {
        Ok(self.talk()?.pid())
    }

    /// Shuts the process down gracefully.
    ///
    /// # Errors
    /// The process is not running or exits with an error.
    pub fn end(&mut self) -> Result<(), Failure> {
        self.talk()?;
        self.talk.take().map_or(Ok(()), Talk::end)
    }

    /// Deletes the data directory.
    ///
    /// # Errors
    /// The directory cannot be deleted.
    pub fn wipe(&self) -> Result<(), Failure> {
        Ok(std::fs::remove_dir_all(&self.directory)?)
    }

    /// Returns the cluster's status as this member sees it.
    ///
    /// # Errors
    /// The member does not answer with valid JSON.
    pub fn status(&mut self) -> Result<Status, Failure> {
        let line = self.talk()?.ask("status")?;
        let report: Value =
            serde_json::from_str(&line).map_err(|error| format!("{line:?}: {error}"))?;
        // Some languages print whole metrics as floating-point numbers.
        let whole =
            |value: &Value| -> Option<u64> { format!("{:.0}", value.as_f64()?).parse().ok() };
        let unsettled = report
            .pointer("/metrics/replicas_out_of_sync")
            .and_then(whole);
        let unsettled = unsettled.ok_or("no replicas_out_of_sync")?;
        let health = report.pointer("/status/health").and_then(Value::as_str);
        let mut status = Status {
            is_healthy: health == Some("healthy"),
            unsettled,
            states: BTreeMap::new(),
            owed: BTreeMap::new(),
        };
        for member in report
            .pointer("/status/members")
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
        {
            let text = |name: &str| {
                member
                    .get(name)
                    .and_then(Value::as_str)
                    .unwrap_or_default()
                    .to_owned()
            };
            let owed = member
                .get("hints_pending")
                .and_then(Value::as_u64)
                .unwrap_or(0);
            status.states.insert(text("id"), text("state"));
            status.owed.insert(text("id"), owed);
        }
        Ok(status)
    }

    /// Sends a request on the strong bucket.
    ///
    /// # Errors
    /// The process has ended, or does not understand the request.
    pub fn act(&mut self, request: &str) -> Result<Answer, Failure> {
        let line = self.talk()?.ask(request)?;
        let (outcome, rest) = line.split_once(' ').unwrap_or((line.as_str(), ""));
        Ok(match outcome {
            "done" => Answer::Done(
                rest.split_whitespace()
                    .map(str::parse)
                    .collect::<Result<Vec<u64>, _>>()?,
            ),
            "refused" => Answer::Refused,
            "unknown" => Answer::Unknown(rest.to_owned()),
            "failed" => Answer::Failed(rest.to_owned()),
            _ => return Err(format!("{request}: {line}").into()),
        })
    }

    /// Reads a key of the eventual bucket through this member with `r=1`. Returns whether the value is correct.
    ///
    /// # Errors
    /// The member does not answer.
    pub fn holds(&mut self, key: &str) -> Result<bool, Failure> {
        Ok(self.talk()?.ask(&format!("get {key}"))? == value_of(key))
    }
}

/// Starts a new ring with a member on each of the first `size` machines. They run all programs in turn.
///
/// # Errors
/// A member does not start.
pub fn start_ring(
    network: &Network,
    programs: &[Program],
    folder: &Path,
    size: usize,
) -> Result<Vec<Member>, Failure> {
    let mut members = Vec::new();
    for (host, program) in programs.iter().cycle().take(size).enumerate() {
        let mut member = Member::new(program.clone(), host, folder.join(format!("m{host}")));
        member.start(network, if host == 0 { &[] } else { &[0] })?;
        members.push(member);
    }
    Ok(members)
}

/// Returns the languages of members, separated by commas.
#[must_use]
pub fn languages(members: &[Member]) -> String {
    let languages: Vec<_> = members
        .iter()
        .map(|member| member.program.language)
        .collect();
    languages.join(", ")
}

/// Waits until the status of every member satisfies `should`. Allows extra time for copying `copies` records.
///
/// # Errors
/// This takes too long, or a member does not answer.
pub fn wait(
    members: &mut [Member],
    what: &str,
    copies: u64,
    should: impl Fn(&Status) -> bool,
) -> Result<(), Failure> {
    let mut others = Vec::new();
    for _ in 0..u64::from(LOOKS_MAX) + copies / COPIED {
        others.clear();
        for member in &mut *members {
            others.push(member.status()?);
        }
        others.retain(|status| !should(status));
        if others.is_empty() {
            return Ok(());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(format!("the members do not {what}: {others:?}").into())
}
