//! A node in a process of its own, so that its allocator counts nothing else. The process is this test binary.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use peak_alloc::PeakAlloc;
use ringkeep::{Env, Settings};
use ringkeep_base::settings::TlsSettings;
use ringkeep_gateway::{Gateway, GatewaySettings};
use ringkeep_node::internal;
use serde::{Deserialize, Serialize};

use crate::TIMEOUT;
use crate::requests::Port;

/// Marks the lines of a node among those of the test harness.
const MARK: &str = "node says: ";

/// The state of a node, and its worst since the last measurement.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measured {
    pub(crate) bytes: usize,
    pub(crate) peak_bytes: usize,
    pub(crate) charged_bytes: usize,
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
            // Otherwise `base::buffer` asks for blocks that it never touches, and they would count.
            .env("MALLOC_MMAP_THRESHOLD_", "524288")
            .env("HOSTILE_DATA", directory.join(number.to_string()))
            .env(
                "HOSTILE_SEEDS",
                seed.map_or("", |seed| seed.address(Port::Wire)),
            )
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let mut node = Self {
            child,
            output,
            addresses: Vec::new(),
        };
        node.addresses = node.words();
        node
    }

    pub(crate) fn address(&self, port: Port) -> &str {
        &self.addresses[port as usize]
    }

    fn words(&mut self) -> Vec<String> {
        let mut lines = (&mut self.output).lines().map(Result::unwrap);
        let line = lines
            .find_map(|line| Some(line.split_once(MARK)?.1.to_owned()))
            .expect("the node has ended");
        line.split(' ').map(str::to_owned).collect()
    }

    /// Merges all tables. Otherwise scans start a compaction, whose memory belongs to no client.
    pub(crate) fn compact(&mut self) {
        self.child
            .stdin
            .as_ref()
            .unwrap()
            .write_all(b"compact\n")
            .unwrap();
        self.words();
    }

    pub(crate) fn measure(&mut self) -> Measured {
        self.child.stdin.as_ref().unwrap().write_all(b"\n").unwrap();
        serde_json::from_str(&self.words()[0]).unwrap()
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
    let listen = Some("127.0.0.1:0".to_owned());
    let admin = Some("127.0.0.1:0".to_owned());
    let path = Some(path);
    let create = seeds.is_empty();
    let mut settings = Settings {
        path,
        listen,
        admin,
        create,
        seeds,
        tls,
        timeout_ms: 60_000,
        ..Settings::default()
    };
    settings.tuning.connect_ms = Some(60_000);
    settings.timeouts.peer_ms = 20_000;
    settings.memory_bytes = crate::MEMORY_BYTES as u64;
    // Large values are in tables and not cached, so each read allocates.
    settings.tuning.block_cache_bytes = 2 << 20;
    // Repair would add memory that belongs to no client.
    settings.tuning.anti_entropy_interval_ms = 0;
    settings
}

#[test]
#[ignore = "the other tests run it as a process"]
fn serve() {
    let (Some(path), Ok(seeds)) = (
        std::env::var_os("HOSTILE_DATA"),
        std::env::var("HOSTILE_SEEDS"),
    ) else {
        return;
    };
    let settings = settings(
        path.into(),
        seeds.split_terminator(',').map(str::to_owned).collect(),
    );
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    let env = Env::system(runtime.handle().clone()).unwrap();
    let tokens = settings.tls.tokens.clone();
    let handshake = TIMEOUT;
    let (node, page) = runtime
        .block_on(ringkeep_admin::open(settings, env.clone()))
        .unwrap();
    runtime.block_on(node.ready(Some(TIMEOUT))).unwrap();
    let redis = GatewaySettings {
        tokens,
        handshake,
        bucket: Some("default".to_owned()),
        room_wait_max: Duration::from_millis(200),
        ..GatewaySettings::new("127.0.0.1:0")
    };
    let gateway = runtime.block_on(Gateway::open(&node, redis)).unwrap();
    let page = page.unwrap();

    println!(
        "{MARK}{} {} {}",
        node.address().unwrap(),
        gateway.address(),
        page.address()
    );
    for line in std::io::stdin().lines() {
        if line.unwrap() == "compact" {
            internal::engine_of(&node).flush().unwrap();
            internal::engine_of(&node).reclaim().unwrap();
            let deadline = env.deadline(TIMEOUT);
            while internal::engine_of(&node).stats().runs > 1 {
                assert!(!deadline.passed(), "the tables were not compacted");
                std::thread::sleep(Duration::from_millis(10));
            }
        }
        let measured = Measured {
            bytes: PeakAlloc.current_usage(),
            peak_bytes: PeakAlloc.peak_usage(),
            charged_bytes: internal::memory_pool(&node).held(),
        };
        PeakAlloc.reset_peak_usage();
        println!("{MARK}{}", serde_json::to_string(&measured).unwrap());
    }
}
