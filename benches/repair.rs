//! Measures anti-entropy: traffic and time for a few differences among many keys, and the latency of other
//! requests during a full repair.
//! Usage: `repair [--quick] [--keys N]`. Runs three nodes with disks in one process.

#![expect(clippy::print_stdout, reason = "a benchmark prints its figures")]
#![expect(clippy::disallowed_methods, reason = "a benchmark reads real clocks")]
#![expect(clippy::unwrap_used, reason = "a benchmark ends at the first surprise")]

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ringkeep::{Env, Node};
use ringkeep_base::ids::{Time, TraceId};
use ringkeep_node::internal;
use ringkeep_testing::{Cluster, ClusterOptions, stranger};
use ringkeep_wire::{Limits, Request, Response, Route, TcpTransport};

#[path = "support/paced.rs"]
mod paced;

use paced::Felt;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Requests per second during a repair. Far below the capacity of the nodes.
const PER_SECOND: u64 = 2_000;
/// Highest allowed increase of their p99 latency.
const RATIO_MAX: f64 = 1.5;
/// Maximum number of records in flight while a node is filled.
const WINDOW: usize = 256;

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let quick = arguments.iter().any(|argument| argument == "--quick");
    let keys = arguments
        .iter()
        .position(|argument| argument == "--keys")
        .map(|at| arguments[at + 1].parse().unwrap());
    let keys: u64 = keys.unwrap_or(if quick { 100_000 } else { 1_000_000 });
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let ring = Ring::start(keys).await;
        ring.differences().await;
        ring.foreground(Duration::from_secs(if quick { 3 } else { 10 }))
            .await;
        ring.cluster.close().await.unwrap();
    });
}

struct Ring {
    /// Data directory of the nodes.
    _directory: tempfile::TempDir,
    cluster: Cluster,
    env: Env,
    keys: u64,
}

impl Ring {
    async fn start(keys: u64) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = Some(directory.path().to_owned());
        let mut options = ClusterOptions {
            path,
            ..ClusterOptions::eventual()
        };
        options.settings.tuning.anti_entropy_interval_ms = 0;
        let cluster = Cluster::start(options).await.unwrap();
        cluster
            .node(0)
            .unwrap()
            .default_bucket()
            .put("first", "write")
            .w(3)
            .await
            .unwrap();
        cluster.settle(TIMEOUT).await.unwrap();
        let env = Env::system(tokio::runtime::Handle::current()).unwrap();
        let ring = Self {
            _directory: directory,
            cluster,
            env,
            keys,
        };
        for node in 0..3 {
            ring.slip(node, 0..keys).await;
        }
        loop {
            let wanted = |node: &Node| {
                node.metrics()
                    .get("merkle_trees_wanted")
                    .copied()
                    .unwrap_or_default()
            };
            if ring
                .cluster
                .nodes()
                .iter()
                .flatten()
                .all(|node| wanted(node) == 0.0)
            {
                return ring;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Writes records to a single node, without hints for the other owners.
    async fn slip(&self, node: usize, keys: std::ops::Range<u64>) {
        let node = self.cluster.node(node).unwrap();
        let topology = node.topology().unwrap();
        let transport = TcpTransport::new(&self.env, Limits::default());
        let hello = stranger::hello(&node);
        let connection = stranger::dial(&self.env, &transport, &node, hello.unwrap())
            .await
            .unwrap();
        let window = Arc::new(tokio::sync::Semaphore::new(WINDOW));
        let bucket = topology.bucket_named("default").unwrap().id;
        for number in keys {
            let permit = Arc::clone(&window).acquire_owned().await.unwrap();
            let key = Bytes::from(format!("key:{number:010}"));
            let partition = topology.partition_of(bucket, &key);
            let route = Route {
                bucket,
                partition,
                epoch: topology.epoch,
                sloppy: false,
                trace: TraceId(0),
            };
            let record = stranger::record(number, Bytes::from(vec![b'v'; 100]));
            let captured = Time::from_unix_ms(self.env.unix_ms());
            let apply = Request::Apply {
                route,
                key,
                captured,
                record,
            };
            let done = Box::new(move |reply| {
                assert!(matches!(reply, Ok(Response::Applied { .. })));
                drop(permit);
            });
            connection.submit(&apply, self.env.deadline(TIMEOUT), done);
        }
        let _all = window
            .acquire_many(u32::try_from(WINDOW).unwrap())
            .await
            .unwrap();
    }

    async fn differences(&self) {
        println!(
            "\n{} keys of 100 bytes on three nodes; one compares with both others",
            self.keys
        );
        println!(
            "{:>9} {:>12} {:>14} {:>9} {:>9} {:>9}",
            "differ", "bytes", "bytes a key", "listed", "moved", "ms"
        );
        let mut from = self.keys;
        for differing in [0, 1, 10, 1_000] {
            self.slip(1, from..from + differing).await;
            from += differing;
            let began = Instant::now();
            let done = internal::repair_now(&self.cluster.node(0).unwrap())
                .await
                .unwrap();
            let ms = began.elapsed().as_millis();
            let moved = done.pulled + done.pushed;
            let each = done.bytes.checked_div(differing).unwrap_or_default();
            println!(
                "{differing:>9} {:>12} {each:>14} {:>9} {moved:>9} {ms:>9}",
                done.bytes, done.compared
            );
        }
    }

    /// Compares the latency of requests without a repair and during one that copies a fifth of the keys.
    async fn foreground(&self, length: Duration) {
        let (quiet, repairing) = (Arc::new(Felt::default()), Arc::new(Felt::default()));
        let nodes: Vec<Node> = (0..3)
            .map(|node| self.cluster.node(node).unwrap())
            .collect();
        let request = |number: u64| {
            let bucket = nodes[usize::try_from(number % 3).unwrap()].default_bucket();
            let key = format!("key:{:010}", number * 104_729 % self.keys);
            async move {
                if number.is_multiple_of(2) {
                    return bucket.put(key, "another value").await.map(drop);
                }
                bucket.get(key).await.map(drop)
            }
        };
        paced::ask(&quiet, PER_SECOND, request, tokio::time::sleep(length)).await;
        let from = self.keys * 2;
        self.slip(1, from..from + self.keys / 5).await;
        let began = Instant::now();
        let repaired = paced::ask(
            &repairing,
            PER_SECOND,
            request,
            internal::repair_now(&nodes[0]),
        )
        .await
        .unwrap();
        let took = began.elapsed().as_secs_f64();
        paced::ask(&quiet, PER_SECOND, request, tokio::time::sleep(length)).await;
        let moved = repaired.pulled + repaired.pushed;
        println!(
            "\na repair moved {moved} records, {} bytes, in {took:.1} s, beside {PER_SECOND} requests a second",
            repaired.bytes
        );
        paced::compare(&quiet, &repairing, "while it runs", RATIO_MAX);
    }
}
