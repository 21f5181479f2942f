//! Simulated machines: network namespaces on a bridge in another namespace, so the host's network stays
//! untouched. nft rules in the sender's namespace cut links or lose packets. Dropping a `Network`
//! deletes its namespaces. The next run deletes those of killed runs.

use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use crate::Failure;

const PREFIX: &str = "rkp";
static NETWORKS: AtomicU32 = AtomicU32::new(0);
/// IP address of the hub.
const HUB: &str = "10.77.0.1";

/// The namespaces of one test run.
#[derive(Debug)]
pub struct Network {
    tag: String,
    hosts: usize,
}

/// Runs a command and returns its output.
fn run(command: &str) -> Result<String, Failure> {
    let mut words = command.split_whitespace();
    let program = words.next().ok_or("no command")?;
    let output = Command::new(program)
        .args(words)
        .stdin(Stdio::null())
        .output();
    let output = output.map_err(|error| format!("{program}: {error}"))?;
    if !output.status.success() {
        let text = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{command}: {}", text.trim()).into());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Deletes namespaces whose process no longer exists.
fn sweep() -> Result<(), Failure> {
    for line in run("ip netns list")?.lines() {
        let name = line.split_whitespace().next().unwrap_or_default();
        let pid = name
            .strip_prefix(PREFIX)
            .and_then(|rest| rest.split_once('-'))
            .map(|(pid, _)| pid);
        if pid.is_some_and(|pid| !std::path::Path::new("/proc").join(pid).exists()) {
            run(&format!("ip netns del {name}"))?;
        }
    }
    Ok(())
}

impl Network {
    /// Creates machines that can all reach each other.
    ///
    /// # Errors
    /// Root, `ip`, `nft` or a kernel feature is missing (namespaces, bridges, nft's `numgen`).
    pub fn new(hosts: usize) -> Result<Self, Failure> {
        if !rustix::process::geteuid().is_root() {
            return Err("making network namespaces takes root".into());
        }
        run("nft --version")?;
        sweep()?;
        let mut network = Self {
            tag: format!(
                "{PREFIX}{}-{}",
                std::process::id(),
                NETWORKS.fetch_add(1, Ordering::Relaxed)
            ),
            hosts: 0,
        };
        let hub = network.hub();
        run(&format!("ip netns add {hub}"))?;
        run(&format!("ip -n {hub} link set lo up"))?;
        run(&format!("ip -n {hub} link add bridge type bridge"))?;
        run(&format!("ip -n {hub} addr add {HUB}/24 dev bridge"))?;
        run(&format!("ip -n {hub} link set bridge up"))?;
        for _ in 0..hosts {
            network.add_host()?;
        }
        Ok(network)
    }

    /// Adds a machine with a new address, and returns its number.
    ///
    /// # Errors
    /// As `new`.
    pub fn add_host(&mut self) -> Result<usize, Failure> {
        let host = self.hosts;
        self.hosts += 1;
        let hub = self.hub();
        let space = self.space(host);
        let ip = self.ip(host);
        run(&format!("ip netns add {space}"))?;
        run(&format!(
            "ip -n {hub} link add port{host} mtu 9000 type veth peer name eth0 mtu 9000 netns {space}"
        ))?;
        run(&format!("ip -n {hub} link set port{host} master bridge up"))?;
        run(&format!("ip -n {space} addr add {ip}/24 dev eth0"))?;
        run(&format!("ip -n {space} link set lo up"))?;
        run(&format!("ip -n {space} link set eth0 up"))?;
        run(&format!("ip netns exec {space} nft add table inet faults"))?;
        let chain = "add chain inet faults out { type filter hook output priority 0 ; }";
        run(&format!("ip netns exec {space} nft {chain}"))?;
        // Finds a missing kernel feature now instead of in the middle of a test.
        self.lose(host, host, 1)?;
        self.heal(host).map(|()| host)
    }

    /// Disconnects a machine for good. Nothing answers at its address, not even with a reset.
    ///
    /// # Errors
    /// `ip` fails.
    pub fn unplug(&self, host: usize) -> Result<(), Failure> {
        run(&format!("ip -n {} link set port{host} down", self.hub())).map(drop)
    }

    fn hub(&self) -> String {
        format!("{}-hub", self.tag)
    }

    fn space(&self, host: usize) -> String {
        format!("{}-{host}", self.tag)
    }

    /// Returns the IP address of a machine.
    #[must_use]
    pub fn ip(&self, host: usize) -> String {
        format!("10.77.0.{}", host + 10)
    }

    /// Returns a command that runs a program on a machine.
    #[must_use]
    pub fn on_host(&self, host: usize, program: &[String]) -> Command {
        self.inside(&self.space(host), program)
    }

    /// Returns a command that runs a program on the hub, whose links are never cut.
    #[must_use]
    pub fn on_hub(&self, program: &[String]) -> Command {
        self.inside(&self.hub(), program)
    }

    fn inside(&self, space: &str, program: &[String]) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", space]).args(program);
        command
    }

    /// Cuts the link in one direction.
    ///
    /// # Errors
    /// `nft` fails.
    pub fn cut(&self, from: usize, to: usize) -> Result<(), Failure> {
        self.rule(from, &format!("ip daddr {} drop", self.ip(to)))
    }

    /// Cuts all links of a machine, in both directions.
    ///
    /// # Errors
    /// `nft` fails.
    pub fn isolate(&self, host: usize) -> Result<(), Failure> {
        for other in (0..self.hosts).filter(|other| *other != host) {
            self.cut(host, other)?;
            self.cut(other, host)?;
        }
        Ok(())
    }

    /// Drops this percentage of packets in one direction.
    ///
    /// # Errors
    /// `nft` fails.
    pub fn lose(&self, from: usize, to: usize, percent: u32) -> Result<(), Failure> {
        self.rule(
            from,
            &format!(
                "ip daddr {} numgen random mod 100 < {percent} drop",
                self.ip(to)
            ),
        )
    }

    /// Drops the packets above 8,500 bytes in one direction, as a tunnel does that reports no error.
    ///
    /// # Errors
    /// `nft` fails.
    pub fn drop_large(&self, from: usize, to: usize) -> Result<(), Failure> {
        let rule = format!("ip daddr {} ip length > 8500 drop", self.ip(to));
        self.rule(from, &rule)
    }

    /// Removes the faults of all outgoing links of a machine.
    ///
    /// # Errors
    /// `nft` fails.
    pub fn heal(&self, host: usize) -> Result<(), Failure> {
        run(&format!(
            "ip netns exec {} nft flush chain inet faults out",
            self.space(host)
        ))
        .map(drop)
    }

    /// Removes all faults.
    ///
    /// # Errors
    /// `nft` fails.
    pub fn heal_all(&self) -> Result<(), Failure> {
        (0..self.hosts).try_for_each(|host| self.heal(host))
    }

    fn rule(&self, host: usize, rule: &str) -> Result<(), Failure> {
        run(&format!(
            "ip netns exec {} nft add rule inet faults out {rule}",
            self.space(host)
        ))
        .map(drop)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for space in (0..self.hosts)
            .map(|host| self.space(host))
            .chain([self.hub()])
        {
            // The namespace may be missing if the setup failed.
            let _deleted = run(&format!("ip netns del {space}"));
        }
    }
}
