//! Runs the program `ringkeep` for tests: nodes in separate processes, and commands with their output and
//! exit code.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, ChildStdout, Command, Output, Stdio};

use serde_json::Value;

/// The program that was built together with these tests.
pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_ringkeep");

/// Creates a command without the `RINGKEEP_` variables of the test environment.
pub(crate) fn command(arguments: &[&str]) -> Command {
    let mut command = Command::new(PROGRAM);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("RINGKEEP_") {
            command.env_remove(name);
        }
    }
    command.args(arguments).stdin(Stdio::null());
    command
}

/// Sends a signal to a process.
pub(crate) fn signal(process: u32, name: &str) {
    assert!(
        Command::new("kill")
            .args([name, &process.to_string()])
            .status()
            .unwrap()
            .success()
    );
}

/// A running node on free ports. Dropping it kills it.
pub(crate) struct Serving {
    child: Child,
    log: BufReader<ChildStdout>,
    /// The address for members and clients.
    pub(crate) address: String,
    /// The address of the Redis gateway.
    pub(crate) redis: String,
    /// The address of the web server.
    pub(crate) admin: String,
    /// The node's id.
    pub(crate) id: String,
}

impl Serving {
    /// Starts a node with a Redis gateway and waits until it is ready.
    pub(crate) fn start(arguments: &[&str]) -> Self {
        Self::start_in(arguments, &[])
    }

    /// Like `start`, with additional environment variables.
    pub(crate) fn start_in(arguments: &[&str], environment: &[(&str, &str)]) -> Self {
        let always = [
            "serve",
            "--json",
            "--listen",
            "127.0.0.1:0",
            "--redis",
            "127.0.0.1:0",
        ];
        let mut serve = command(&always);
        serve.args(["--admin", "127.0.0.1:0"]);
        // A busy machine can stand still for seconds.
        serve.envs([
            ("RINGKEEP_TIMEOUT_MS", "60000"),
            ("RINGKEEP_TIMEOUTS_PEER_MS", "20000"),
        ]);
        serve
            .args(arguments)
            .envs(environment.iter().copied())
            .stdout(Stdio::piped());
        let mut child = serve.spawn().unwrap();
        let log = BufReader::new(child.stdout.take().unwrap());
        let (address, redis, admin, id) = Default::default();
        let mut serving = Self {
            child,
            log,
            address,
            redis,
            admin,
            id,
        };
        let first = serving.wait_for("listening");
        let text = |name: &str| first[name].as_str().unwrap().to_owned();
        (serving.address, serving.redis) = (text("address"), text("redis"));
        (serving.admin, serving.id) = (text("admin"), text("id"));
        // A node that starts on a full disk says so instead, and serves what it can.
        let is_full = |line: &Value| {
            line["kind"] == "waiting" && line["detail"].to_string().contains("the disk is full")
        };
        serving.wait_for_line("ready", |line| line["kind"] == "ready" || is_full(line));
        serving
    }

    /// The process id.
    pub(crate) fn process(&self) -> u32 {
        self.child.id()
    }

    /// Reads the log until a line of this kind.
    pub(crate) fn wait_for(&mut self, kind: &str) -> Value {
        self.wait_for_line(kind, |line| line["kind"] == kind)
    }

    fn wait_for_line(&mut self, name: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
        loop {
            let mut line = String::new();
            assert!(
                self.log.read_line(&mut line).unwrap() > 0,
                "the node ended before it printed {name}"
            );
            let line: Value = serde_json::from_str(&line).unwrap();
            if is_wanted(&line) {
                return line;
            }
        }
    }

    /// Where commands connect. Their default timeout is one that a busy machine does not exceed.
    pub(crate) fn uri(&self) -> String {
        format!("ringkeep://{}?timeout=60s", self.address)
    }

    /// Creates a command for this node.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = command(arguments);
        command.env("RINGKEEP_CONNECT", self.uri());
        command
    }

    /// Runs a command against this node.
    pub(crate) fn run(&self, arguments: &[&str]) -> Ran {
        self.run_with(arguments, b"")
    }

    /// Stores the keys `key:0` and so on.
    pub(crate) fn fill(&self, bucket: &str, count: usize) {
        let line = |number| format!("{{\"key\": \"key:{number}\", \"value\": \"v\"}}\n");
        let lines: String = (0..count).map(line).collect();
        self.run_with(&["import", "--bucket", bucket], lines.as_bytes())
            .ok();
    }

    /// Runs a command with standard input.
    pub(crate) fn run_with(&self, arguments: &[&str], input: &[u8]) -> Ran {
        let mut command = self.command(arguments);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        // Fails if the command ends before it has read everything.
        let _written = child.stdin.take().unwrap().write_all(input);
        Ran::from(child.wait_with_output().unwrap())
    }

    /// Returns the response of the web server to a GET request, with its head.
    pub(crate) fn fetch(&self, path: &str) -> String {
        let mut stream = TcpStream::connect(&self.admin).unwrap();
        let host = &self.admin;
        write!(
            stream,
            "GET {path} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n"
        )
        .unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        answer
    }

    /// Polls the status until the cluster is healthy and has this number of members.
    pub(crate) fn until_healthy(&self, members: usize) {
        let healthy = |_| {
            let status = self.run(&["status", "--json"]);
            let status: Value = serde_json::from_str(&status.out).unwrap_or_default();
            status["health"] == "healthy"
                && status["members"].as_array().map(Vec::len) == Some(members)
        };
        assert!((0..2_000).any(healthy), "{:?}", self.run(&["status"]));
    }

    /// Sends SIGTERM and returns the exit code.
    pub(crate) fn terminate(&mut self) -> Option<i32> {
        signal(self.child.id(), "-TERM");
        self.exit_code()
    }

    /// Waits until the process has ended.
    pub(crate) fn exit_code(&mut self) -> Option<i32> {
        self.child.wait().unwrap().code()
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        // Fails if the process has already ended.
        let _killed = self.child.kill();
        let _ended = self.child.wait();
    }
}

/// The result of a command.
#[derive(Debug)]
pub(crate) struct Ran {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl From<Output> for Ran {
    fn from(output: Output) -> Self {
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        Self {
            code: output.status.code().unwrap_or(-1),
            out: text(output.stdout),
            err: text(output.stderr),
        }
    }
}

impl Ran {
    /// Returns the output. Panics if the command failed.
    #[track_caller]
    pub(crate) fn ok(self) -> String {
        assert_eq!(self.code, 0, "{self:?}");
        self.out
    }

    /// Returns the output as JSON.
    #[track_caller]
    pub(crate) fn json(self) -> Value {
        serde_json::from_str(&self.ok()).unwrap()
    }
}
