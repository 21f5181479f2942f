//! Prints the measurements as a table, and the distance to the targets. Each target is a ratio of two rows of
//! the same run.

use std::collections::BTreeMap;

use crate::Operation;
use crate::load::{LoadResult, Shape};

const ONE: Shape = Shape {
    connections: 1,
    depth: 1,
};
const MANY: Shape = Shape {
    connections: 64,
    depth: 1,
};
const PIPELINED: Shape = Shape {
    connections: 64,
    depth: 16,
};
/// The load shapes with which each store is measured.
pub(crate) const SHAPES: [Shape; 3] = [ONE, MANY, PIPELINED];

/// Measurements of one load on one store, from all rounds.
struct Line {
    store: &'static str,
    operation: Operation,
    shape: Shape,
    rounds: Vec<LoadResult>,
}

/// All measurements of a run.
#[derive(Default)]
pub(crate) struct Report {
    lines: Vec<Line>,
    errors: BTreeMap<String, u64>,
}

/// A figure of a row.
#[derive(Clone, Copy)]
enum Figure {
    Throughput,
    Cpu,
    P50,
}

/// The ratio of two stores under loads of the same shape, with its required and desired value. For costs, lower
/// is better.
struct Target {
    figure: Figure,
    shape: Shape,
    ours: Case,
    peer: Case,
    must: f64,
    aim: f64,
}

impl Line {
    fn median(&self, of: impl Fn(&LoadResult) -> f64) -> f64 {
        let mut values: Vec<f64> = self.rounds.iter().map(of).collect();
        values.sort_by(f64::total_cmp);
        values.get(values.len() / 2).copied().unwrap_or_default()
    }

    fn figure(&self, figure: Figure) -> f64 {
        match figure {
            Figure::Throughput => self.median(|round| round.per_second),
            Figure::Cpu => self.median(|round| round.cpu_us),
            Figure::P50 => self.median(|round| round.p50_us),
        }
    }
}

impl Report {
    pub(crate) fn take(
        &mut self,
        store: &'static str,
        operation: Operation,
        shape: Shape,
        mut measured: LoadResult,
    ) {
        for (why, count) in std::mem::take(&mut measured.errors) {
            *self
                .errors
                .entry(format!("{store}, {}: {why}", operation.name()))
                .or_default() += count;
        }
        let same = |line: &&mut Line| {
            line.store == store && line.operation == operation && line.shape == shape
        };
        match self.lines.iter_mut().find(same) {
            Some(line) => line.rounds.push(measured),
            None => self.lines.push(Line {
                store,
                operation,
                shape,
                rounds: vec![measured],
            }),
        }
    }

    fn line(&self, store: &str, operation: Operation, shape: Shape) -> Option<&Line> {
        let same = |line: &&Line| {
            line.store == store && line.operation == operation && line.shape == shape
        };
        self.lines.iter().find(same)
    }

    pub(crate) fn print(&self) {
        println!(
            "\n{:<16}{:<8}{:>12}{:>12}{:>9}{:>9}{:>14}{:>16}{:>14}",
            "store",
            "load",
            "connections",
            "ops/s",
            "p50 µs",
            "p99 µs",
            "server µs/op",
            "ops/s ÷ floor",
            "CPU ÷ floor"
        );
        for line in &self.lines {
            let floor = self.line("floor", line.operation.plain(), line.shape);
            let ratio = |figure| {
                floor.map_or_else(String::new, |floor| {
                    format!("{:.2}", line.figure(figure) / floor.figure(figure))
                })
            };
            println!(
                "{:<16}{:<8}{:>12}{:>12.0}{:>9.0}{:>9.0}{:>14.2}{:>16}{:>14}",
                line.store,
                line.operation.name(),
                format!("{} × {}", line.shape.connections, line.shape.depth),
                line.figure(Figure::Throughput),
                line.figure(Figure::P50),
                line.median(|round| round.p99_us),
                line.figure(Figure::Cpu),
                ratio(Figure::Throughput),
                ratio(Figure::Cpu)
            );
        }
        self.print_errors();
        self.print_targets();
    }

    fn print_errors(&self) {
        println!(
            "\nerrors: {}",
            if self.errors.is_empty() { "none" } else { "" }
        );
        for (why, count) in &self.errors {
            println!("  {count:>8} × {why}");
        }
    }

    fn print_targets(&self) {
        println!(
            "\n{:<62}{:>8}{:>8}{:>8}  distance",
            "ratio, in this run", "here", "must", "aim"
        );
        for target in targets() {
            let what = target.name();
            let find = |(store, operation)| self.line(store, operation, target.shape);
            let (Some(ours), Some(peer)) = (find(target.ours), find(target.peer)) else {
                println!("{what:<62}{:>8}", "not run");
                continue;
            };
            let here = ours.figure(target.figure) / peer.figure(target.figure);
            let must = target.must;
            let aim = target.aim;
            let distance = target.distance(here);
            println!("{what:<62}{here:>8.2}{must:>8}{aim:>8}  {distance}");
        }
    }
}

impl Target {
    fn name(&self) -> String {
        let figure = match self.figure {
            Figure::Throughput => "ops/s",
            Figure::Cpu => "server CPU",
            Figure::P50 => "p50",
        };
        let [ours, peer] =
            [self.ours, self.peer].map(|(store, load)| format!("{store} {}", load.name()));
        format!(
            "{figure}, {} × {}: {ours} ÷ {peer}",
            self.shape.connections, self.shape.depth
        )
    }

    /// Describes the distance to the required and the desired value.
    fn distance(&self, here: f64) -> String {
        let less_is_better = !matches!(self.figure, Figure::Throughput);
        let times = |goal: f64| {
            if less_is_better {
                here / goal
            } else {
                goal / here
            }
        };
        if times(self.aim) <= 1.0 {
            "aim met".to_owned()
        } else if times(self.must) <= 1.0 {
            format!("must met, {:.1} times off the aim", times(self.aim))
        } else {
            format!("{:.1} times off", times(self.must))
        }
    }
}

/// A store and the load on it.
type Case = (&'static str, Operation);

fn target(figure: Figure, shape: Shape, ours: Case, peer: Case, must: f64, aim: f64) -> Target {
    Target {
        figure,
        shape,
        ours,
        peer,
        must,
        aim,
    }
}

/// All targets that this benchmark can check. Stores on disk sync at intervals unless the name says
/// otherwise.
fn targets() -> [Target; 23] {
    use Figure::{Cpu, P50, Throughput};
    use Operation::{Get, GetOne, Incr, Put, StrongGet, StrongPut};
    [
        target(
            Throughput,
            MANY,
            ("interval", Put),
            ("redis ×3", Put),
            0.8,
            1.3,
        ),
        target(
            Throughput,
            MANY,
            ("interval", Put),
            ("etcd no fsync", Put),
            8.0,
            15.0,
        ),
        target(Cpu, MANY, ("interval", Put), ("floor", Put), 2.5, 1.6),
        target(
            Throughput,
            PIPELINED,
            ("interval", Put),
            ("floor", Put),
            0.25,
            0.5,
        ),
        target(Throughput, MANY, ("sync", Put), ("etcd", Put), 5.0, 12.0),
        target(
            Throughput,
            MANY,
            ("sync single", Put),
            ("redis AOF", Put),
            0.8,
            1.2,
        ),
        target(P50, ONE, ("interval", Put), ("floor", Put), 1.3, 1.1),
        target(
            Throughput,
            MANY,
            ("interval", Get),
            ("floor", Get),
            0.5,
            0.8,
        ),
        target(
            Throughput,
            MANY,
            ("interval", Get),
            ("etcd", Get),
            6.0,
            14.0,
        ),
        target(
            Throughput,
            MANY,
            ("interval", GetOne),
            ("redis ×3", Get),
            0.7,
            1.1,
        ),
        target(P50, ONE, ("interval", Get), ("floor", Get), 1.3, 1.1),
        target(
            Throughput,
            MANY,
            ("interval", StrongPut),
            ("redis ×3", Put),
            1.0,
            1.5,
        ),
        target(
            Throughput,
            PIPELINED,
            ("interval", StrongPut),
            ("redis ×3", Put),
            1.5,
            3.0,
        ),
        target(
            Throughput,
            PIPELINED,
            ("interval", StrongPut),
            ("floor", Put),
            0.5,
            0.8,
        ),
        target(
            Throughput,
            MANY,
            ("interval", StrongPut),
            ("interval", Put),
            1.0,
            1.5,
        ),
        target(
            Throughput,
            MANY,
            ("interval", Incr),
            ("redis ×3", Incr),
            1.0,
            3.0,
        ),
        target(
            Throughput,
            MANY,
            ("sync", StrongPut),
            ("etcd", Put),
            5.0,
            12.0,
        ),
        target(P50, ONE, ("interval", StrongPut), ("floor", Put), 1.3, 1.1),
        target(
            Throughput,
            MANY,
            ("interval", StrongGet),
            ("redis ×3", Get),
            1.0,
            1.5,
        ),
        target(
            Throughput,
            PIPELINED,
            ("interval", StrongGet),
            ("redis ×3", Get),
            2.0,
            4.0,
        ),
        target(
            Throughput,
            MANY,
            ("interval", StrongGet),
            ("interval", Get),
            1.3,
            2.0,
        ),
        target(
            Throughput,
            PIPELINED,
            ("redis port", Put),
            ("redis ×3", Put),
            0.0,
            1.0,
        ),
        target(P50, ONE, ("interval", StrongGet), ("floor", Get), 1.3, 1.1),
    ]
}
