//! A node in a process of its own, so that its allocator counts nothing else. The process is this test binary.
//! The node has one thread, on which a timer shows how long any other task would have to wait.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ringkeep::{Env, Settings};
use ringkeep_base::settings::TlsSettings;
use ringkeep_gateway::{Gateway, GatewaySettings};
use rustix::time::{ClockId, clock_gettime};

use crate::requests::Port;
use crate::{ALLOCATOR, TIMEOUT};

/// Marks the lines of a node among those of the test harness.
const MARK: &str = "node says: ";

/// The state of a node, and its worst since the last measurement.
#[derive(Debug)]
pub(crate) struct Measured {
    pub(crate) bytes: usize,
    pub(crate) peak_bytes: usize,
    pub(crate) charged_bytes: usize,
    /// The most CPU time between two turns of a waiting task.
    pub(crate) pause: Duration,
}

pub(crate) struct NodeProcess {
    child: Child,
    output: BufReader<ChildStdout>,
    addresses: Vec<String>,
}

impl NodeProcess {
    pub(crate) fn start(directory: &Path, number: usize, seed: Option<&Self>) -> Self {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "node::serve", "--ignored", "--nocapture"])
            .env("HOSTILE_DATA", directory.join(number.to_string()))
            .env("HOSTILE_SEEDS", seed.map_or("", |seed| seed.address(Port::Wire)))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let mut node = Self { child, output, addresses: Vec::new() };
        node.addresses = node.words();
        node
    }

    pub(crate) fn address(&self, port: Port) -> &str {
        &self.addresses[port as usize]
    }

    fn words(&mut self) -> Vec<String> {
        let mut lines = (&mut self.output).lines().map(Result::unwrap);
        let line =
            lines.find_map(|line| Some(line.split_once(MARK)?.1.to_owned())).expect("the node has ended");
        line.split(' ').map(str::to_owned).collect()
    }

    /// Merges all tables. Otherwise scans start a compaction, whose memory belongs to no client.
    pub(crate) fn compact(&mut self) {
        self.child.stdin.as_ref().unwrap().write_all(b"compact\n").unwrap();
        self.words();
    }

    pub(crate) fn measure(&mut self) -> Measured {
        self.child.stdin.as_ref().unwrap().write_all(b"\n").unwrap();
        let numbers: Vec<usize> = self.words().iter().map(|word| word.parse().unwrap()).collect();
        let pause = Duration::from_micros(numbers[3] as u64);
        Measured { bytes: numbers[0], peak_bytes: numbers[1], charged_bytes: numbers[2], pause }
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        let _killed = self.child.kill();
        let _ended = self.child.wait();
    }
}

fn settings(path: PathBuf, seeds: Vec<String>) -> Settings {
    let file = |name| Some(path.with_file_name(name));
    let tls = TlsSettings {
        ca: file("ca.pem"),
        cert: file("member.pem"),
        key: file("member.key.pem"),
        tokens: file("tokens"),
    };
    let (listen, admin) = (Some("127.0.0.1:0".to_owned()), Some("127.0.0.1:0".to_owned()));
    let (path, create) = (Some(path), seeds.is_empty());
    let mut settings =
        Settings { path, listen, admin, create, seeds, tls, timeout_ms: 60_000, ..Settings::default() };
    (settings.timeouts.connect_ms, settings.timeouts.peer_ms) = (60_000, 20_000);
    // Large values are in tables and not cached, so each read allocates.
    settings.memory_bytes = 16 << 20;
    // Repair would add memory that belongs to no client.
    settings.repair.anti_entropy_interval_ms = 0;
    settings
}

fn thread_micros() -> u64 {
    let time = Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap();
    u64::try_from(time.as_micros()).unwrap()
}

#[test]
#[ignore = "the other tests run it as a process"]
fn serve() {
    let (Some(path), Ok(seeds)) = (std::env::var_os("HOSTILE_DATA"), std::env::var("HOSTILE_SEEDS")) else {
        return;
    };
    let settings = settings(path.into(), seeds.split_terminator(',').map(str::to_owned).collect());
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let env = Env::system(runtime.handle().clone()).unwrap();
    let (tokens, handshake) = (settings.tls.tokens.clone(), TIMEOUT);
    let (node, page) = runtime.block_on(ringkeep_admin::open(settings, env.clone())).unwrap();
    runtime.block_on(node.ready(Some(TIMEOUT))).unwrap();
    let redis = GatewaySettings {
        tokens,
        handshake,
        bucket: Some("default".to_owned()),
        room_wait_max: Duration::from_millis(200),
        ..GatewaySettings::new("127.0.0.1:0")
    };
    let eventual = GatewaySettings { bucket: Some("eventual".to_owned()), ..redis.clone() };
    let eventual = runtime.block_on(Gateway::open(&node, eventual)).unwrap();
    let (gateway, page) = (runtime.block_on(Gateway::open(&node, redis)).unwrap(), page.unwrap());
    let longest = Arc::new(AtomicU64::new(0));
    let (timer, pause) = (env.clone(), Arc::clone(&longest));
    env.spawn(async move {
        loop {
            let before = thread_micros();
            timer.sleep(Duration::from_millis(1)).await;
            pause.fetch_max(thread_micros() - before, Ordering::Relaxed);
        }
    });
    println!(
        "{MARK}{} {} {} {}",
        node.address().unwrap(),
        gateway.address(),
        page.address(),
        eventual.address()
    );
    for line in std::io::stdin().lines() {
        if line.unwrap() == "compact" {
            node.engine().flush().unwrap();
            node.engine().reclaim().unwrap();
            let deadline = env.deadline(TIMEOUT);
            while node.engine().stats().runs > 1 {
                assert!(!deadline.passed(), "the tables were not compacted");
                std::thread::sleep(Duration::from_millis(10));
            }
        }
        let (bytes, peak) = (ALLOCATOR.current_usage(), ALLOCATOR.peak_usage());
        ALLOCATOR.reset_peak_usage();
        println!("{MARK}{bytes} {peak} {} {}", node.accounts().held(), longest.swap(0, Ordering::Relaxed));
    }
}
