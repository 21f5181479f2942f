//! Benchmark client for Redis from Debian. Either a primary with two replicas, or a single server that fsyncs
//! every write. Like redis-benchmark, a connection sends a batch of commands and then reads all replies. With
//! replicas, a batch of writes ends with one WAIT, which blocks the connection and covers all of them.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::load::{KEYS, Lane, LoadResult, Shape, key, observe};
use crate::process::{Server, free_port};
use crate::{Operation, VALUE};

/// Time limit for the replicas to connect.
const START: Duration = Duration::from_secs(20);
/// Room for replies, so that one system call reads all replies of a batch.
const READ_BYTES: usize = 16 << 10;
/// The least share of redis-benchmark's figure that this client must measure.
const SHARE_MIN: f64 = 2.0 / 3.0;

/// Starts a primary with two replicas. Returns `None` if redis-server is not installed.
pub(crate) fn start_replicated(
    runtime: &tokio::runtime::Runtime,
    directory: &Path,
) -> Option<Vec<Server>> {
    let primary = start(directory, &["--appendonly", "no"])?;
    let port = primary.address.rsplit(':').next().unwrap().to_owned();
    let replica = || {
        start(
            directory,
            &["--appendonly", "no", "--replicaof", "127.0.0.1", &port],
        )
    };
    let servers = vec![primary, replica()?, replica()?];
    runtime.block_on(attached(servers.first().unwrap().address.parse().unwrap()));
    Some(servers)
}

/// Starts a single server that fsyncs every write.
pub(crate) fn start_synced(directory: &Path) -> Option<Vec<Server>> {
    Some(vec![start(
        directory,
        &["--appendonly", "yes", "--appendfsync", "always"],
    )?])
}

/// Starts a ring of three on disk, with Redis ports. Returns `None` unless the program `ringkeep` lies beside this one.
pub(crate) fn start_ringkeep(directory: &Path) -> Option<Vec<Server>> {
    let program = std::env::current_exe().unwrap().with_file_name("ringkeep");
    let free_address = || format!("127.0.0.1:{}", free_port());
    let mut members: Vec<String> = Vec::new();
    let mut servers = Vec::new();
    for name in ["a", "b", "c"] {
        let listen = free_address();
        let redis = free_address();
        let mut serve = Command::new(&program);
        serve.args(["serve", "--listen", &listen, "--redis", &redis]);
        serve.arg("--path").arg(directory.join(name));
        match members.first() {
            Some(seed) => serve.args(["--seeds", seed]),
            None => serve.arg("--create"),
        };
        servers.push(Server::start_peer(&serve, &redis)?);
        members.push(listen);
    }
    for member in members {
        let mut wait = Command::new(&program);
        wait.args(["wait", "--connect", &format!("ringkeep://{member}")]);
        assert!(wait.output().unwrap().status.success());
    }
    Some(servers)
}

fn start(directory: &Path, settings: &[&str]) -> Option<Server> {
    let port = free_port().to_string();
    // Each server needs its own directory, because replicas store the primary's first snapshot there.
    let own = directory.join(&port);
    std::fs::create_dir_all(&own).unwrap();
    let mut command = Command::new("redis-server");
    command.args([
        "--port",
        &port,
        "--bind",
        "127.0.0.1",
        "--save",
        "",
        "--loglevel",
        "warning",
    ]);
    command.args(settings).arg("--dir").arg(own);
    Server::start_peer(&command, &format!("127.0.0.1:{port}"))
}

/// Waits until both replicas are connected. WAIT returns the number of replicas that have received the
/// preceding write.
async fn attached(address: SocketAddr) {
    let began = Instant::now();
    let mut stream = TcpStream::connect(address).await.unwrap();
    while began.elapsed() < START {
        stream
            .write_all(b"SET first write\r\nWAIT 2 500\r\n")
            .await
            .unwrap();
        let mut reply = Vec::new();
        while reply.iter().filter(|byte| **byte == b'\n').count() < 2 {
            assert!(
                stream.read_buf(&mut reply).await.unwrap() > 0,
                "redis ended"
            );
        }
        if reply.ends_with(b":2\r\n") {
            return;
        }
    }
    panic!("no two replicas within {START:?}");
}

/// Compares this client with redis-benchmark on one server without persistence. Returns whether it measures at
/// least `SHARE_MIN` of that tool's figure for each load, in the median of alternating rounds.
pub(crate) fn check_client(seconds: Duration, rounds: usize) -> bool {
    let runtime = crate::runtime(1);
    let directory = tempfile::tempdir().unwrap();
    let Some(server) = start(directory.path(), &["--appendonly", "no"]) else {
        println!("redis-server: not installed (scripts/bench-setup)");
        return true;
    };
    let servers = [server];
    let mut is_fair = true;
    println!(
        "{:<16}{:>12}{:>18}{:>8}",
        "Redis, ops/s", "our client", "redis-benchmark", "ratio"
    );
    // The puts come first, so that the gets of both clients find their keys.
    for (operation, name) in [(Operation::Put, "set"), (Operation::Get, "get")] {
        for shape in crate::SHAPES.into_iter().rev() {
            let round = |_| {
                let ours = runtime.block_on(run(&servers, operation, shape, seconds, || 0.0));
                assert!(ours.errors.is_empty(), "{:?}", ours.errors);
                let requests = ours.per_second * seconds.as_secs_f64();
                let theirs = redis_benchmark(&servers[0], name, shape, requests);
                [ours.per_second / theirs, ours.per_second, theirs]
            };
            let mut measured: Vec<_> = (0..rounds).map(round).collect();
            measured.sort_by(|[a, ..], [b, ..]| a.total_cmp(b));
            let [ratio, ours, theirs] = *measured
                .get(rounds / 2)
                .expect("there is at least one round");
            let load = format!("{name} {} × {}", shape.connections, shape.depth);
            let verdict = if ratio >= SHARE_MIN {
                ""
            } else {
                "  FAILED: our client handicaps Redis"
            };
            println!("{load:<16}{ours:>12.0}{theirs:>18.0}{ratio:>8.2}{verdict}");
            is_fair &= ratio >= SHARE_MIN;
        }
    }
    is_fair
}

/// Returns the operations per second that redis-benchmark measures.
fn redis_benchmark(server: &Server, operation: &str, shape: Shape, requests: f64) -> f64 {
    let port = server.address.rsplit(':').next().unwrap();
    let bytes = VALUE.len();
    let Shape { connections, depth } = shape;
    let options = format!(
        "-p {port} -c {connections} -P {depth} -n {requests:.0} -r {KEYS} -d {bytes} -t {operation} --csv"
    );
    let ran = Command::new("redis-benchmark")
        .args(options.split(' '))
        .output();
    let output = String::from_utf8(ran.expect("redis-tools is installed").stdout).unwrap();
    let figure = output
        .lines()
        .last()
        .and_then(|row| row.split(',').nth(1)?.trim_matches('"').parse().ok());
    figure.unwrap_or_else(|| panic!("redis-benchmark printed {output:?}"))
}

/// Runs the load on the first of these servers. If there are others, they are its replicas, and a write waits for one.
pub(crate) async fn run(
    servers: &[Server],
    operation: Operation,
    shape: Shape,
    seconds: Duration,
    cpu_us: impl Fn() -> f64,
) -> LoadResult {
    let address: SocketAddr = servers.first().unwrap().address.parse().unwrap();
    let waits = servers.len() > 1 && operation != Operation::Get;
    // Encoded in advance, because Redis answers faster than a client can format keys.
    let commands: Arc<[_]> = (0..KEYS)
        .map(|number| request(operation, &key(number.try_into().unwrap(), 0)))
        .collect();
    let mut lanes = Vec::new();
    for number in 0..shape.connections {
        let stream = TcpStream::connect(address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let lane = Arc::new(Lane::default());
        lanes.push(Arc::clone(&lane));
        let caller = Caller {
            lane,
            commands: Arc::clone(&commands),
            depth: shape.depth,
            waits,
        };
        drop(tokio::spawn(
            caller.run(stream, number * commands.len() / shape.connections),
        ));
    }
    observe(&lanes, seconds, cpu_us).await
}

/// The load on one connection.
struct Caller {
    lane: Arc<Lane>,
    /// One command for each key.
    commands: Arc<[Vec<u8>]>,
    depth: usize,
    /// Whether a batch ends with WAIT.
    waits: bool,
}

impl Caller {
    async fn run(self, mut stream: TcpStream, first: usize) {
        let mut commands = self.commands.iter().cycle().skip(first);
        let mut out = Vec::new();
        let mut replies = Vec::with_capacity(READ_BYTES);
        let wait = if self.waits {
            encode(&[b"WAIT", b"1", b"0"])
        } else {
            Vec::new()
        };
        while !self.lane.stopped() {
            out.clear();
            commands
                .by_ref()
                .take(self.depth)
                .chain([&wait])
                .for_each(|command| out.extend_from_slice(command));
            let began = Instant::now();
            match self.exchange(&mut stream, &out, &mut replies).await {
                Ok(succeeded) => (0..succeeded).for_each(|_| self.lane.succeeded(began)),
                Err(error) => return self.lane.failed(&error.to_string()),
            }
        }
    }

    /// Sends a batch and reads its replies. Returns the number of operations that have succeeded.
    async fn exchange(
        &self,
        stream: &mut TcpStream,
        out: &[u8],
        replies: &mut Vec<u8>,
    ) -> std::io::Result<usize> {
        stream.write_all(out).await?;
        replies.clear();
        let mut from = 0;
        let mut succeeded = self.depth;
        for _ in 0..self.depth + usize::from(self.waits) {
            let reply = loop {
                if let Some(reply) = first_reply(replies.get(from..).unwrap_or_default()) {
                    break reply;
                }
                if stream.read_buf(replies).await? == 0 {
                    return Err(std::io::ErrorKind::UnexpectedEof.into());
                }
            };
            from += reply.len();
            // An error, or a key without a value.
            if reply.starts_with(b"-") || reply == b"$-1\r\n" {
                self.lane.failed(&String::from_utf8_lossy(reply));
                succeeded = succeeded.saturating_sub(1);
            }
        }
        Ok(succeeded)
    }
}

fn request(operation: Operation, key: &str) -> Vec<u8> {
    match operation {
        Operation::Put => encode(&[b"SET", key.as_bytes(), &VALUE]),
        Operation::Incr => encode(&[b"INCR", b"counter"]),
        _ => encode(&[b"GET", key.as_bytes()]),
    }
}

fn encode(words: &[&[u8]]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        out.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
    out
}

/// The first reply, or `None` if it is incomplete. A line that starts with `$` announces further bytes.
fn first_reply(replies: &[u8]) -> Option<&[u8]> {
    let line = replies.get(..=replies.iter().position(|byte| *byte == b'\n')?)?;
    let digits = line
        .strip_prefix(b"$")
        .map(|digits| std::str::from_utf8(digits.trim_ascii_end()).unwrap());
    let announced = digits.and_then(|digits| digits.parse::<usize>().ok());
    replies.get(..line.len() + announced.map_or(0, |bytes| bytes + 2))
}
