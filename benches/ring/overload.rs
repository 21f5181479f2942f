//! Measures goodput (successful operations per second) of a cluster under overload: with ten times as many
//! clients, and with ten times as many requests per second. Other requests are refused as `Overloaded`.
//!
//! Clients retry with exponential backoff, or stubbornly every 5 ms. Each result is compared with the peaks
//! before and after it, because the speed of a machine changes over time. Servers and clients run on separate
//! processors, so that the clients do not slow down the servers.
//! Usage: `ring overload [seconds] [threads]`.

use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use ringkeep_base::env::Env;

use crate::load::{LoadResult, PAUSE, Shape};
use crate::process::Server;
use crate::{Operation, node, wire};

/// Load that saturates a cluster on two cores. More requests in flight only increase the latency.
const PEAK: Shape = Shape {
    connections: 64,
    depth: 32,
};
/// Factor of the overload.
const TIMES: f64 = 10.0;
const OVER: Shape = Shape { depth: 320, ..PEAK };
/// Maximum backoff of a client.
const PATIENT: Duration = Duration::from_millis(256);
/// Lowest allowed ratio of the goodput to the peak, during and after an overload.
const RATIO_MIN: f64 = 0.8;
const ROUNDS: usize = 5;

/// A load and its label.
#[derive(Clone, Copy)]
enum Load {
    Peak(&'static str),
    /// Ten times as many clients, with this maximum backoff.
    Callers(&'static str, Duration),
    /// Ten times as many requests per second, regardless of the answers.
    Offered(&'static str),
}

/// All loads in the order of their measurement.
const LOADS: [Load; 7] = [
    Load::Peak("peak"),
    Load::Callers("ten times the callers", PATIENT),
    Load::Peak("after it"),
    Load::Callers("stubborn ones", PAUSE),
    Load::Peak("after them"),
    Load::Offered("ten times the requests"),
    Load::Peak("after them"),
];

/// Pins this process and its future children to a range of processors.
fn stay_on(first: usize, last: usize) {
    let processors = format!("{first}-{last}");
    let own = std::process::id().to_string();
    let moved = Command::new("taskset")
        .args(["-cp", &processors, &own])
        .stdout(Stdio::null())
        .status();
    assert!(moved.unwrap().success(), "taskset -cp {processors}");
}

pub(crate) fn run(seconds: f64, threads: usize) {
    let processors = std::thread::available_parallelism().unwrap().get();
    assert!(
        processors > 1,
        "the servers and the load need a processor each"
    );
    stay_on(0, processors / 2 - 1);
    let start = |seed: &str| Server::start(&["node", "interval", &threads.to_string(), seed]);
    let first = start("");
    let seed = first.address.clone();
    let servers = [first, start(&seed), start(&seed)];
    stay_on(processors / 2, processors - 1);
    let runtime = crate::runtime(threads);
    let env = Env::system(runtime.handle().clone()).unwrap();
    let topology = runtime.block_on(node::seal(&seed, 3));
    let addresses: Vec<&str> = servers
        .iter()
        .map(|server| server.address.as_str())
        .collect();
    let cpu_us = || servers.iter().map(Server::cpu_us).sum();
    let measure = |shape, pause_max, per_second| -> LoadResult {
        let topology = Some(Arc::clone(&topology));
        let asked = wire::Workload {
            operation: Operation::Put,
            topology,
            pause_max,
            per_second,
        };
        runtime.block_on(wire::run(
            &env,
            &addresses,
            asked,
            shape,
            Duration::from_secs_f64(seconds),
            cpu_us,
        ))
    };
    let memory = || servers.iter().map(Server::resident_mb).fold(0.0, f64::max);
    let _warm = measure(PEAK, PAUSE, None);
    let mut rows: Vec<Vec<(LoadResult, f64)>> = LOADS.iter().map(|_| Vec::new()).collect();
    for _ in 0..ROUNDS {
        let mut peak = None;
        for (row, load) in rows.iter_mut().zip(LOADS) {
            let measured = match load {
                Load::Peak(_) => measure(PEAK, PAUSE, None),
                Load::Callers(_, pause_max) => measure(OVER, pause_max, None),
                Load::Offered(_) => measure(PEAK, PAUSE, peak.map(|peak: f64| peak * TIMES)),
            };
            peak.get_or_insert(measured.per_second);
            row.push((measured, memory()));
        }
    }
    let median = |row: &[(LoadResult, f64)], of: &dyn Fn(&(LoadResult, f64)) -> f64| {
        let mut values: Vec<f64> = row.iter().map(of).collect();
        values.sort_by(f64::total_cmp);
        values.get(values.len() / 2).copied().unwrap_or_default()
    };
    let refused = |measured: &LoadResult| {
        f64::from(u32::try_from(measured.errors.values().sum::<u64>()).unwrap())
    };
    println!(
        "put                      goodput/s   p99 µs   refused/s   servers µs/success   MB   ÷ peak"
    );
    for (at, (row, Load::Peak(name) | Load::Callers(name, _) | Load::Offered(name))) in
        rows.iter().zip(LOADS).enumerate()
    {
        let ratio = ratio(&rows, at);
        let verdict = if ratio >= RATIO_MIN { "met" } else { "missed" };
        println!(
            "{name:<22}  {:>10.0}  {:>7.0}  {:>10.0}   {:>18.1} {:>4.0}   {ratio:.2}, at least {RATIO_MIN} ({verdict})",
            median(row, &|(measured, _)| measured.per_second),
            median(row, &|(measured, _)| measured.p99_us),
            median(row, &|(measured, _)| refused(measured)) / seconds,
            median(row, &|(measured, _)| measured.cpu_us),
            median(row, &|(_, memory)| *memory),
        );
    }
}

/// Median ratio of a load's goodput to the peaks before and after it in the same round. A peak is compared
/// with the previous peak.
fn ratio(rows: &[Vec<(LoadResult, f64)>], at: usize) -> f64 {
    let goodput = |at: usize, round: usize| {
        rows.get(at)
            .and_then(|row| row.get(round))
            .map(|(measured, _)| measured.per_second)
    };
    let mut ratios: Vec<f64> = (0..ROUNDS)
        .map(|round| {
            let beside = if matches!(LOADS.get(at), Some(Load::Peak(_))) {
                [at.saturating_sub(2), at.saturating_sub(2)]
            } else {
                [at - 1, at + 1]
            };
            let peaks: Vec<f64> = beside
                .iter()
                .filter_map(|beside| goodput(*beside, round))
                .collect();
            goodput(at, round).unwrap() * 2.0 / peaks.iter().sum::<f64>()
        })
        .collect();
    ratios.sort_by(f64::total_cmp);
    ratios.get(ROUNDS / 2).copied().unwrap()
}
