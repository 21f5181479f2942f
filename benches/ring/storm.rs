//! Measures the latency of requests while a member catches up: it is killed, misses many writes and is
//! restarted. The result is compared with the latency before and after.
//! Usage: `ring storm [keys] [seconds] [threads]`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ringkeep::Client;
use ringkeep_base::env::Env;
use ringkeep_ring::Topology;
use tokio::runtime::Runtime;

use crate::load::{PAUSE, Shape};
use crate::process::Server;
use crate::{Operation, VALUE, node, wire};

/// Load during the measurement. It keeps all members busy without queueing.
const FOREGROUND: Shape = Shape {
    connections: 8,
    depth: 1,
};
/// Highest allowed increase of the p99 latency during the recovery.
const RATIO_MAX: f64 = 2.0;
/// Number of measurements at rest, both before and after.
const QUIET_WINDOWS: usize = 3;
/// Time limit for a status request.
const TIMEOUT: Duration = Duration::from_secs(30);

struct Ring {
    servers: Vec<Server>,
    topology: Arc<Topology>,
    client: Client,
}

/// The p99 latency of each measurement.
#[derive(Default)]
struct Tails {
    put_us: Vec<f64>,
    get_us: Vec<f64>,
}

pub(crate) fn run(keys: u64, seconds: f64, threads: usize) {
    let runtime = crate::runtime(threads);
    let env = Env::system(runtime.handle().clone()).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let path = |index: usize| {
        directory
            .path()
            .join(format!("n{index}"))
            .display()
            .to_string()
    };
    let start = |index: usize, seed: &str, listen: &str| {
        Server::start(&[
            "node",
            "interval",
            &threads.to_string(),
            seed,
            &path(index),
            listen,
        ])
    };
    let mut servers = vec![start(0, "", "")];
    let seed = servers.first().unwrap().address.clone();
    servers.extend((1..3).map(|index| start(index, &seed, "")));
    let topology = runtime.block_on(node::seal(&seed, 3));
    // Closing a client stops its environment, so this one needs its own.
    let own = Env::system(runtime.handle().clone()).unwrap();
    let client = runtime
        .block_on(Client::connect(&format!("ringkeep://{seed}"), own))
        .unwrap();
    let mut ring = Ring {
        servers,
        topology,
        client,
    };
    let window = Duration::from_secs_f64(seconds);

    // Measured before and after, because the speed of a machine changes over time.
    let mut quiet = Tails::default();
    for _ in 0..QUIET_WINDOWS {
        ring.measure(&runtime, &env, window, &mut quiet);
    }
    let away = ring.servers.pop().unwrap();
    let address = away.address.clone();
    away.kill();
    runtime.block_on(node::fill(&ring.client.default_bucket(), keys, |_| {
        Bytes::from_static(&VALUE)
    }));
    let owed = runtime.block_on(ring.owed());
    let back = start(2, &seed, &address);
    let began = Instant::now();
    let mut draining = Tails::default();
    while runtime.block_on(ring.owed()) > 0 {
        ring.measure(&runtime, &env, window, &mut draining);
    }
    let took = began.elapsed().as_secs_f64();
    ring.servers.push(back);
    for _ in 0..QUIET_WINDOWS {
        ring.measure(&runtime, &env, window, &mut quiet);
    }
    let per_second = f64::from(u32::try_from(owed).unwrap()) / took;
    println!(
        "storm: {keys} keys written without a member, {owed} owed; {per_second:.0} a second in {took:.1} s"
    );
    print("put", &mut quiet.put_us, &mut draining.put_us);
    print("get", &mut quiet.get_us, &mut draining.get_us);
}

/// Prints the medians. There are none if the recovery was faster than one measurement.
fn print(operation: &str, quiet_us: &mut [f64], draining_us: &mut [f64]) {
    let median = |windows: &mut [f64]| {
        windows.sort_by(f64::total_cmp);
        windows.get(windows.len() / 2).copied()
    };
    match (median(quiet_us), median(draining_us)) {
        (Some(quiet), Some(draining)) => {
            let ratio = draining / quiet;
            let verdict = if ratio <= RATIO_MAX { "met" } else { "missed" };
            println!(
                "foreground {operation}: p99 {quiet:.0} µs at rest, {draining:.0} µs while it drains: \
                 {ratio:.2} times, at most {RATIO_MAX} ({verdict})"
            );
        }
        _ => println!("foreground {operation}: nothing was left to drain; take more keys"),
    }
}

impl Ring {
    fn measure(&self, runtime: &Runtime, env: &Env, window: Duration, tails: &mut Tails) {
        // Only the members that keep running, so that no connection breaks.
        let staying: Vec<&str> = self
            .servers
            .iter()
            .take(2)
            .map(|server| server.address.as_str())
            .collect();
        let measure = |operation| {
            let topology = Some(Arc::clone(&self.topology));
            let asked = wire::Workload {
                operation,
                topology,
                pause_max: PAUSE,
                per_second: None,
            };
            runtime
                .block_on(wire::run(env, &staying, asked, FOREGROUND, window, || 0.0))
                .p99_us
        };
        tails.put_us.push(measure(Operation::Put));
        tails.get_us.push(measure(Operation::Get));
    }

    /// Number of pending hints on the members that keep running.
    async fn owed(&self) -> u64 {
        let mut owed = 0;
        for member in self.client.status().await.unwrap().members.iter().take(2) {
            let told = self
                .client
                .member_status(&member.id, TIMEOUT)
                .await
                .unwrap();
            owed += told
                .cluster
                .members
                .iter()
                .map(|member| member.hints_pending)
                .sum::<u64>();
        }
        owed
    }
}
