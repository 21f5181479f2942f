//! Compares clusters of three processes with Redis, etcd and a baseline in the same run. The baseline
//! (`floor`) is a plain map over the same transport, without versions, checksums or durability.
//! `scripts/bench-setup` installs Redis and etcd. Rounds alternate between the stores; the table shows
//! medians and the distance to the targets.
//!
//! - `ring [seconds] [threads] [stores] [rounds] [operations] [loads]`: throughput, latency and CPU time. The last
//!   three are lists with commas, such as `64x1,64x16`; empty means all. `BENCH_BEFORE` names an earlier build of
//!   this program, which then runs as the stores `before` and `before sync`.
//! - `ring check [seconds] [rounds]`: fails if our client for Redis is much slower than redis-benchmark.
//! - `ring storm`: latency while a member that was down catches up.
//! - `ring join`: latency while a new member joins.
//! - `ring overload`: goodput at ten times the load.

#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a benchmark prints its figures"
)]
#![expect(clippy::disallowed_methods, reason = "a benchmark reads real clocks")]
#![expect(
    clippy::unwrap_used,
    reason = "a benchmark ends when its stores cannot be set up"
)]

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ringkeep_base::env::Env;
use ringkeep_base::ids::{
    Actor, BucketId, CopyNumber, Dot, Epoch, NodeNumber, PartitionId, Time, TraceId,
};
use ringkeep_ring::Topology;
use ringkeep_wire::Route;
use tokio::runtime::Runtime;

#[path = "support/cpu.rs"]
mod cpu;
#[path = "ring/etcd.rs"]
mod etcd;
#[path = "ring/floor.rs"]
mod floor;
#[path = "ring/join.rs"]
mod join;
#[path = "support/load.rs"]
mod load;
#[path = "ring/node.rs"]
mod node;
#[path = "ring/overload.rs"]
mod overload;
#[path = "support/paced.rs"]
mod paced;
#[path = "support/process.rs"]
mod process;
#[path = "ring/redis.rs"]
mod redis;
#[path = "ring/report.rs"]
mod report;
#[path = "ring/storm.rs"]
mod storm;
#[path = "ring/wire.rs"]
mod wire;

use load::{LoadResult, Shape};
use process::Server;
use report::{Report, SHAPES};

static VALUE: [u8; 100] = [b'v'; 100];
const ROUTE: Route = Route {
    bucket: BucketId(0),
    partition: PartitionId(0),
    epoch: Epoch { era: 0, number: 1 },
    sloppy: false,
    trace: TraceId(0),
};
/// The dot of every write in the baseline.
const DOT: Dot = Dot {
    time: Time(1),
    actor: Actor {
        node: NodeNumber(1),
        copy: CopyNumber(1),
    },
};
/// Load that fills each store before the first round, so that reads find their keys.
const FILL: (Shape, Duration) = (
    Shape {
        connections: 64,
        depth: 16,
    },
    Duration::from_secs(1),
);

/// The operation that a load repeats.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Operation {
    Put,
    Get,
    /// A get with `r=1`, answered by one owner.
    GetOne,
    /// The same in a strong bucket.
    StrongPut,
    StrongGet,
    /// All connections add to one key.
    Incr,
}

impl Operation {
    fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::GetOne => "get r1",
            Self::StrongPut => "strong put",
            Self::StrongGet => "strong get",
            Self::Incr => "incr",
        }
    }

    /// The operation of a simpler store that does the same.
    fn plain(self) -> Self {
        match self {
            Self::StrongPut => Self::Put,
            Self::GetOne | Self::StrongGet => Self::Get,
            same => same,
        }
    }

    fn is_strong(self) -> bool {
        matches!(self, Self::StrongPut | Self::StrongGet | Self::Incr)
    }
}

enum Protocol {
    Floor,
    Ring(Arc<Topology>),
    Redis,
    /// The Redis port of a ring.
    RedisPort,
    Etcd,
}

/// A running store and its protocol.
struct Store {
    name: &'static str,
    protocol: Protocol,
    servers: Vec<Server>,
}

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let text = |at: usize| arguments.get(at).cloned().unwrap_or_default();
    match text(0).as_str() {
        "floor" => return floor::run(text(1).parse().unwrap()),
        "node" => {
            return node::run(
                &text(1),
                text(2).parse().unwrap(),
                &text(3),
                (&text(4), &text(5)),
            );
        }
        "check" => {
            let seconds = Duration::from_secs_f64(text(1).parse().unwrap_or(2.0));
            std::process::exit(i32::from(!redis::check_client(
                seconds,
                text(2).parse().unwrap_or(3),
            )));
        }
        "overload" => {
            return overload::run(text(1).parse().unwrap_or(3.0), text(2).parse().unwrap_or(1));
        }
        "join" => {
            let megabytes = text(1).parse().unwrap_or(1_000);
            let per_second = text(2).parse().unwrap_or(2_000);
            let bucket = arguments.get(4).map_or(node::STRONG, String::as_str);
            return join::run(megabytes, per_second, text(3).parse().unwrap_or(2), bucket);
        }
        "storm" => {
            let keys = text(1).parse().unwrap_or(100_000);
            let seconds = text(2).parse().unwrap_or(1.0);
            return storm::run(keys, seconds, text(3).parse().unwrap_or(2));
        }
        _ => {}
    }
    let seconds = Duration::from_secs_f64(text(0).parse().unwrap_or(2.0));
    let threads = text(1).parse::<u64>().unwrap_or(1);
    let rounds = text(3).parse().unwrap_or(3);
    let runtime = runtime(usize::try_from(threads).unwrap());
    let env = Env::system(runtime.handle().clone()).unwrap();
    // Deleted after the servers have ended, because locals are dropped in reverse order.
    let directory = tempfile::tempdir().unwrap();
    let stores = start(&runtime, threads, directory.path(), &text(2));
    for store in &stores {
        let _warm = store.measure(&runtime, &env, Operation::Put, FILL.0, FILL.1);
        if matches!(store.protocol, Protocol::Ring(_)) {
            let _warm = store.measure(&runtime, &env, Operation::StrongPut, FILL.0, FILL.1);
        }
    }
    let mut report = Report::default();
    for round in 0..rounds {
        eprintln!("round {} of {rounds}", round + 1);
        for store in &stores {
            let wanted = |(operation, shape): &(Operation, Shape)| {
                let load = format!("{}x{}", shape.connections, shape.depth);
                wants(&text(4), operation.name()) && wants(&text(5), &load)
            };
            for (operation, shape) in store.loads().into_iter().filter(wanted) {
                let measured = store.measure(&runtime, &env, operation, shape, seconds);
                report.take(store.name, operation, shape, measured);
            }
        }
    }
    report.print();
    println!(
        "\nwhat a member that comes back costs the others: ring storm [keys] [seconds] [threads]"
    );
}

/// Whether a list of names contains this one, or is empty.
fn wants(names: &str, name: &str) -> bool {
    names.is_empty() || names.split(',').any(|one| one == name)
}

/// Starts all installed stores whose name is in the filter.
fn start(runtime: &Runtime, threads: u64, directory: &Path, filter: &str) -> Vec<Store> {
    let this = std::env::current_exe().unwrap();
    let before = std::env::var_os("BENCH_BEFORE");
    let ring = |members, kind| Some(start_ring(runtime, &this, members, kind, threads));
    let earlier = |kind| {
        Some(start_ring(
            runtime,
            before.as_ref()?.as_ref(),
            3,
            kind,
            threads,
        ))
    };
    let mut stores = Vec::new();
    for name in [
        "floor",
        "memory",
        "interval",
        "sync",
        "before",
        "before sync",
        "sync single",
        "redis port",
        "redis ×3",
        "redis AOF",
        "etcd no fsync",
        "etcd",
    ] {
        if !wants(filter, name) || name.starts_with("before") && before.is_none() {
            continue;
        }
        let own = directory.join(name);
        let plain =
            |protocol, servers: Option<Vec<Server>>| servers.map(|servers| (protocol, servers));
        let started = match name {
            "floor" => Some((Protocol::Floor, start_floor(threads))),
            "before" => earlier("interval"),
            "before sync" => earlier("sync"),
            "sync single" => ring(1, "sync"),
            "redis port" => plain(Protocol::RedisPort, redis::start_ringkeep(&own)),
            "redis ×3" => plain(Protocol::Redis, redis::start_replicated(runtime, &own)),
            "redis AOF" => plain(Protocol::Redis, redis::start_synced(&own)),
            "etcd no fsync" => plain(
                Protocol::Etcd,
                etcd::start(runtime, &own, &["--unsafe-no-fsync"]),
            ),
            "etcd" => plain(Protocol::Etcd, etcd::start(runtime, &own, &[])),
            kind => ring(3, kind),
        };
        match started {
            Some((protocol, servers)) => stores.push(Store {
                name,
                protocol,
                servers,
            }),
            None => println!("{name}: not installed (scripts/bench-setup)"),
        }
    }
    stores
}

impl Store {
    /// The measurements of a store. Single servers are compared by their puts only.
    fn loads(&self) -> Vec<(Operation, Shape)> {
        use Operation::{Get, GetOne, Incr, Put, StrongGet, StrongPut};
        let operations: &[Operation] = match (&self.protocol, self.servers.len()) {
            (Protocol::Ring(_), 1) => &[Put, StrongPut],
            (_, 1) => &[Put],
            (Protocol::Ring(_), _) => &[Put, Get, GetOne, StrongPut, StrongGet, Incr],
            (Protocol::Redis, _) => &[Put, Get, Incr],
            _ => &[Put, Get],
        };
        operations
            .iter()
            .flat_map(|operation| SHAPES.map(|shape| (*operation, shape)))
            .collect()
    }

    fn measure(
        &self,
        runtime: &Runtime,
        env: &Env,
        operation: Operation,
        shape: Shape,
        seconds: Duration,
    ) -> LoadResult {
        let cpu_us = || self.servers.iter().map(Server::cpu_us).sum();
        let addresses: Vec<&str> = self
            .servers
            .iter()
            .map(|server| server.address.as_str())
            .collect();
        let asked = |topology| wire::Workload {
            operation,
            topology,
            pause_max: load::PAUSE,
            per_second: None,
        };
        let own = |topology| wire::run(env, &addresses, asked(topology), shape, seconds, cpu_us);
        match &self.protocol {
            Protocol::Floor => runtime.block_on(own(None)),
            Protocol::Ring(topology) => runtime.block_on(own(Some(Arc::clone(topology)))),
            Protocol::Redis => {
                runtime.block_on(redis::run(&self.servers, operation, shape, seconds, cpu_us))
            }
            Protocol::RedisPort => {
                // A ring answers only once a majority has the write.
                let first = &self.servers[..1];
                runtime.block_on(redis::run(first, operation, shape, seconds, cpu_us))
            }
            Protocol::Etcd => {
                runtime.block_on(etcd::run(&self.servers, operation, shape, seconds, cpu_us))
            }
        }
    }
}

fn runtime(threads: usize) -> Runtime {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .enable_all()
        .build()
        .unwrap()
}

fn start_floor(threads: u64) -> Vec<Server> {
    let threads = threads.to_string();
    let servers: Vec<Server> = (0..3)
        .map(|_| Server::start(&["floor", &threads]))
        .collect();
    let addresses: Vec<&str> = servers
        .iter()
        .map(|server| server.address.as_str())
        .collect();
    for server in &servers {
        server.join(&addresses.join(" "));
    }
    servers
}

fn start_ring(
    runtime: &Runtime,
    program: &Path,
    members: u8,
    kind: &str,
    threads: u64,
) -> (Protocol, Vec<Server>) {
    let threads = threads.to_string();
    let mut servers: Vec<Server> = Vec::new();
    for _ in 0..members {
        let seed = servers
            .first()
            .map(|server| server.address.clone())
            .unwrap_or_default();
        servers.push(Server::start_build(
            program,
            &["node", kind, &threads, &seed],
        ));
    }
    let address = servers.first().unwrap().address.clone();
    let topology = runtime.block_on(node::seal(&address, members));
    (Protocol::Ring(topology), servers)
}
