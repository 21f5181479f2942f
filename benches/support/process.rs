//! Starts the server processes of a benchmark and measures their memory and CPU time.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Time limit for a server to listen.
const LISTEN: Duration = Duration::from_secs(20);

/// A server process. Ringkeep servers end when their standard input closes; other programs are killed.
pub(crate) struct Server {
    child: Child,
    output: Option<Mutex<BufReader<ChildStdout>>>,
    pub(crate) address: String,
}

/// Returns a free port on the loopback interface.
pub(crate) fn free_port() -> u16 {
    TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
        .port()
}

impl Server {
    /// Starts this program with other arguments. Its first line of output is its address.
    pub(crate) fn start(arguments: &[&str]) -> Self {
        Self::start_build(&std::env::current_exe().unwrap(), arguments)
    }

    /// Like `start`, for another build of this program.
    pub(crate) fn start_build(program: &Path, arguments: &[&str]) -> Self {
        let mut command = Command::new(program);
        command
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let mut output = BufReader::new(child.stdout.take().unwrap());
        let mut address = String::new();
        output.read_line(&mut address).unwrap();
        Self {
            child,
            output: Some(Mutex::new(output)),
            address: address.trim().to_owned(),
        }
    }

    /// Starts another program and waits until it listens on this address. Returns `None` if it is not
    /// installed. `setpriv` makes the kernel kill the program when this process ends, even after a crash.
    pub(crate) fn start_peer(program: &Command, address: &str) -> Option<Self> {
        let name = program.get_program();
        let paths = std::env::var_os("PATH").unwrap_or_default();
        if !std::env::split_paths(&paths).any(|path| path.join(name).is_file()) {
            return None;
        }
        let mut command = Command::new("setpriv");
        command
            .args(["--pdeathsig", "KILL", "--"])
            .arg(name)
            .args(program.get_args());
        command.stdin(Stdio::null()).stdout(Stdio::null());
        let child = command.spawn().ok()?;
        let server = Self {
            child,
            output: None,
            address: address.to_owned(),
        };
        let began = Instant::now();
        while TcpStream::connect(address).is_err() {
            assert!(
                began.elapsed() < LISTEN,
                "{} does not listen at {address}",
                name.display()
            );
            std::thread::sleep(Duration::from_millis(20));
        }
        Some(server)
    }

    /// Sends the addresses of all servers and waits until this one has connected to the others.
    pub(crate) fn join(&self, addresses: &str) {
        writeln!(self.child.stdin.as_ref().unwrap(), "{addresses}").unwrap();
        let output = self
            .output
            .as_ref()
            .expect("the process is a child of this one");
        output.lock().read_line(&mut String::new()).unwrap();
    }

    /// Kills the process with `kill -9`.
    pub(crate) fn kill(mut self) {
        self.child.kill().unwrap();
    }

    /// Current memory usage in megabytes.
    pub(crate) fn resident_mb(&self) -> f64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let line = status
            .lines()
            .find(|line| line.starts_with("VmRSS:"))
            .unwrap();
        line.split_whitespace()
            .nth(1)
            .unwrap()
            .parse::<f64>()
            .unwrap()
            / 1_024.0
    }

    /// Total CPU time (user and system) so far, in microseconds.
    pub(crate) fn cpu_us(&self) -> f64 {
        crate::cpu::cpu_us(self.child.id())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if self.output.is_none() {
            self.child.kill().unwrap();
        }
        drop(self.child.stdin.take());
        self.child.wait().unwrap();
    }
}
