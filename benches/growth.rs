//! Measures how the cost of membership grows with the number of nodes: traffic and CPU time of a node at rest,
//! and for a new bucket, a join, a death and a pause. Runs real nodes in the simulation, on one thread.
//! Usage: `growth [nodes]...`

#![expect(clippy::print_stdout, reason = "a benchmark prints its figures")]
#![expect(clippy::unwrap_used, reason = "a benchmark ends at the first surprise")]

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use ringkeep::Node;
use ringkeep_base::Env;
use ringkeep_base::env::SystemClock;
use ringkeep_base::settings::Durability;
use ringkeep_node::internal;
use ringkeep_ring::{BucketSettings, Replicas};
use ringkeep_simulation::clock::Stopwatch;
use ringkeep_simulation::cluster::{Cluster, Plan};
use ringkeep_simulation::faults::Fault;
use ringkeep_wire::LinkQuality;
use ringkeep_wire::control::encode_topology;

#[path = "support/cpu.rs"]
mod cpu;

const SIZES: [u32; 6] = [3, 10, 30, 100, 300, 1_000];
/// Enough for every node of the largest ring to own some.
const PARTITIONS: u32 = 1_024;
/// Time after which a change causes no more traffic.
const AFTERMATH: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

fn main() {
    let sizes: Vec<u32> = std::env::args()
        .skip(1)
        .map(|size| size.parse().unwrap())
        .collect();
    println!(
        "For each change: seconds until all nodes know of it; kB and CPU ms that it costs each node; and kB"
    );
    println!("that the busiest node sends.");
    for size in if sizes.is_empty() {
        SIZES.to_vec()
    } else {
        sizes
    } {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build();
        let runtime = runtime.unwrap();
        let env = Env::new(
            runtime.handle().clone(),
            Arc::new(SystemClock),
            1,
            String::new(),
        );
        runtime.block_on(measure(size, &env));
    }
}

/// The cost of all nodes together in some time.
#[derive(Default)]
struct Cost {
    seconds: f64,
    cpu_ms: f64,
    messages: f64,
    /// The bytes that each node has sent.
    bytes: BTreeMap<String, f64>,
}

struct Ring {
    cluster: Cluster,
    env: Env,
    nodes: u32,
}

async fn measure(nodes: u32, env: &Env) {
    let plan = Plan {
        tune: |settings| {
            settings.partitions = PARTITIONS;
            settings.seeds.truncate(3);
        },
        ..Plan::new(1, nodes + 1, Durability::Interval)
    };
    let cluster = Cluster::new(plan, env, &Stopwatch::start(env));
    cluster.network().set_usual(LinkQuality {
        delay: Duration::from_micros(500),
        ..LinkQuality::default()
    });
    cluster.found(nodes, PARTITIONS).await.unwrap();
    for machine in 0..nodes {
        cluster.start(machine).await.unwrap();
    }
    let ring = Ring {
        cluster,
        env: env.clone(),
        nodes,
    };
    let seconds = ring
        .until(|node| internal::members_absent_and_down(node) == Some((0, 0)))
        .await;
    println!("{nodes} nodes have heard of each other after {seconds:.1} s");
    env.sleep(AFTERMATH * 2).await;

    // The kernel counts CPU time in units of 10 ms, so small rings need longer.
    let rest = ring
        .cost(env.sleep(AFTERMATH.max(Duration::from_secs(u64::from(3_000 / nodes)))))
        .await;
    let each = |total: f64| total / f64::from(nodes) / rest.seconds;
    let messages = each(rest.messages);
    let bytes = each(rest.bytes.values().sum());
    let cpu_ms = each(rest.cpu_ms);
    println!(
        "  at rest, each node: {messages:.1} messages/s, {bytes:.0} B/s, {cpu_ms:.2} CPU ms/s"
    );

    let first = ring.cluster.node(0);
    let bucket = BucketSettings::eventual("new", Replicas::Count(3));
    let created = async { first.create_bucket(bucket).await.unwrap() };
    let has_bucket = |node: &Node| node.topology().unwrap().bucket_named("new").is_some();
    ring.change("new bucket", &rest, created, has_bucket).await;

    let joined = async { ring.cluster.start(nodes).await.unwrap() };
    let has_joined = |node: &Node| {
        let topology = node.topology().unwrap();
        topology.members.len() > nodes as usize && !topology.move_plan().is_moving()
    };
    ring.change("join", &rest, joined, has_joined).await;

    let fail = async |fault: Fault| ring.cluster.apply(&fault);
    let down =
        |count| move |node: &Node| internal::members_absent_and_down(node) == Some((count, count));
    ring.change("pause", &rest, fail(Fault::Pause { node: nodes }), down(1))
        .await;
    ring.change(
        "resume",
        &rest,
        fail(Fault::Resume { node: nodes }),
        down(0),
    )
    .await;
    ring.change("death", &rest, fail(Fault::Kill { node: nodes }), down(1))
        .await;
    ring.cluster.end_all();
    env.stop();
}

impl Ring {
    /// Makes a change and waits until every node knows of it. Prints its cost, without that of the same time at rest.
    async fn change(
        &self,
        name: &str,
        rest: &Cost,
        change: impl Future<Output = ()>,
        knows: impl Fn(&Node) -> bool,
    ) {
        let mut seconds = 0.0;
        let stopwatch = Stopwatch::start(&self.env);
        let epoch = || self.cluster.node(0).topology().unwrap().epoch.number;
        let before = epoch();
        let whole = async {
            change.await;
            self.until(knows).await;
            seconds = stopwatch.elapsed().as_secs_f64();
            self.env.sleep(AFTERMATH).await;
        };
        let cost = self.cost(whole).await;
        let longer = cost.seconds / rest.seconds;
        let expected = |host| rest.bytes.get(host).copied().unwrap_or_default() * longer;
        let more: Vec<f64> = cost
            .bytes
            .iter()
            .map(|(host, bytes)| (bytes - expected(host)) / 1_000.0)
            .collect();
        let each = more.iter().sum::<f64>() / f64::from(self.nodes);
        let cpu_ms = (cost.cpu_ms - rest.cpu_ms * longer) / f64::from(self.nodes);
        let busiest = more.iter().copied().fold(0.0, f64::max);
        print!("  {name:<10} {seconds:>6.2} s {each:>7.1} kB {cpu_ms:>6.1} ms {busiest:>7.0} kB");
        let topology_kb = encode_topology(&self.cluster.node(0).topology().unwrap()).len() / 1_000;
        match epoch() - before {
            0 => println!(),
            epochs => println!("   topologies: {epochs} of about {topology_kb} kB"),
        }
    }

    /// Waits until something holds for every node. Returns the seconds that this took.
    async fn until(&self, holds: impl Fn(&Node) -> bool) -> f64 {
        let stopwatch = Stopwatch::start(&self.env);
        for machine in 0..self.nodes {
            while !holds(&self.cluster.node(machine)) {
                self.env.sleep(POLL_INTERVAL).await;
            }
        }
        stopwatch.elapsed().as_secs_f64()
    }

    async fn cost(&self, meanwhile: impl Future<Output = ()>) -> Cost {
        self.cluster.network().record();
        let stopwatch = Stopwatch::start(&self.env);
        let cpu_us = cpu::cpu_us(std::process::id());
        meanwhile.await;
        let cpu_ms = (cpu::cpu_us(std::process::id()) - cpu_us) / 1_000.0;
        let mut cost = Cost {
            seconds: stopwatch.elapsed().as_secs_f64(),
            cpu_ms,
            ..Cost::default()
        };
        for delivery in self.cluster.network().take_log() {
            cost.messages += 1.0;
            *cost.bytes.entry(delivery.from).or_default() += delivery.bytes as f64;
        }
        cost
    }
}
