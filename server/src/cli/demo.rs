//! `ringkeep tools demo`: three nodes in this process, with customers at each. An order gets its number from a
//! counter in a strong bucket. Shopping carts are in an eventual bucket. The user kills, disconnects and
//! restores nodes: orders then need a majority, while every node that runs changes carts.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ringkeep::{Client, Env, Node, ReadOptions, Result, ScanOptions};
use ringkeep_base::Deadline;
use ringkeep_base::sync::Mutex;
use ringkeep_ring::{BucketSettings, Consistency, Replicas, Resolver};
use ringkeep_store::Value;
use ringkeep_testing::{Cluster, ClusterOptions};
use serde::Serialize;
use tokio::runtime::{Builder, Handle};

use super::arguments::Demo;
use super::cluster::event_line;
use super::outcome::Outcome;
use super::output::Output;
use super::terminal::{Look, Screen, course, key_before};

const NODES: usize = 3;
const FRAMES_PER_SECOND: u64 = 2;
/// Time between two frames.
const TICK: Duration = Duration::from_millis(1_000 / FRAMES_PER_SECOND);
/// Number of customers per node who order, and as many who change carts. Each pauses after a request.
const CUSTOMERS: usize = 2;
const PAUSE: Duration = Duration::from_millis(10);
/// Time limit of an order. The nodes need about two seconds to replace a leader that was killed.
const TIMEOUT: Duration = Duration::from_secs(4);
/// Number of carts, and of different items in them.
const CARTS: u64 = 1_000;
const ITEMS: u64 = 10;
/// Number of order numbers that are remembered, to notice one that is given twice.
const NUMBERS: usize = 100_000;
/// Number of events and frames that are kept for display.
const EVENTS: usize = 6;
const SPARKLINE_POINTS: usize = 60;
const UP: &str = "up";
const CUT: &str = "cut off";
const KILLED: &str = "killed";

/// Requests of one kind at one node: successful ones since the last frame, and failed ones so far.
#[derive(Default)]
struct Requests {
    done: AtomicU64,
    refused: AtomicU64,
}

/// The customers of one node.
#[derive(Default)]
struct Customers {
    orders: Requests,
    carts: Requests,
}

/// The results of all customers.
#[derive(Default)]
struct Seen {
    customers: [Customers; NODES],
    numbers: Mutex<BTreeSet<i64>>,
    twice: AtomicU64,
    merged: AtomicU64,
    events: Mutex<VecDeque<String>>,
}

impl Requests {
    fn count(&self, done: bool) {
        let counter = if done { &self.done } else { &self.refused };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the numbers for the next frame.
    fn take(&self) -> Load {
        Load {
            per_second: self.done.swap(0, Ordering::Relaxed) * FRAMES_PER_SECOND,
            refused: self.refused.load(Ordering::Relaxed),
        }
    }
}

impl Seen {
    /// Checks that an order number is new.
    fn check(&self, number: i64) {
        let mut numbers = self.numbers.lock();
        if !numbers.insert(number) {
            self.twice.fetch_add(1, Ordering::Relaxed);
        }
        if numbers.len() > NUMBERS {
            numbers.pop_first();
        }
    }
}

pub(super) fn run(demo: &Demo) -> Outcome {
    let runtime = Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(show(demo))
}

async fn show(demo: &Demo) -> Outcome {
    let cluster = Cluster::start(ClusterOptions {
        size: NODES,
        ..ClusterOptions::default()
    })
    .await?;
    let cluster = Arc::new(cluster);
    let client = cluster.client().await?;
    let carts = BucketSettings {
        resolver: Resolver::Siblings,
        ..BucketSettings::eventual("carts", Replicas::Count(3))
    };
    client.create_bucket(carts).await?;
    let env = Env::system(Handle::current())?;
    let seen = Arc::<Seen>::default();
    for node in 0..NODES {
        for _ in 0..CUSTOMERS {
            env.spawn(order(
                env.clone(),
                Arc::clone(&cluster),
                Arc::clone(&seen),
                node,
            ));
            env.spawn(shop(
                env.clone(),
                Arc::clone(&cluster),
                Arc::clone(&seen),
                node,
            ));
        }
    }
    env.spawn(listen(client, Arc::clone(&seen)));
    let end = demo.timeout.map(|timeout| env.deadline(timeout));
    let screen = Screen::new(Output::new(demo.json))?;
    let mut cut = false;
    let mut next_tick = env.deadline(TICK);
    let mut past = VecDeque::new();
    while !end.is_some_and(Deadline::passed) {
        match key_before(&env, next_tick).await {
            None => {
                next_tick = env.deadline(TICK);
                past.push_back(View::now(&cluster, cut, &seen).await);
                if past.len() > SPARKLINE_POINTS {
                    past.pop_front();
                }
                if let Some(view) = past.back() {
                    screen.draw(&lines(&past, &seen.events.lock()), view)?;
                }
            }
            Some('k') => {
                // Keep one node running, so that the demo can go on.
                let running: Vec<_> = (0..NODES)
                    .filter(|index| cluster.node(*index).is_ok())
                    .collect();
                if let [_, .., last] = running.as_slice() {
                    cluster.kill(*last).await?;
                }
            }
            Some('p') => {
                cluster.partition(&[vec![0]])?;
                cut = true;
            }
            Some('h') => {
                cluster.heal();
                cut = false;
                for index in 0..NODES {
                    cluster.restart(index).await?;
                }
            }
            Some('q' | '\x03') => break,
            Some(_) => {}
        }
    }
    env.stop();
    drop(screen);
    Ok(cluster.close().await?)
}

/// A customer who orders at one node. Each order gets the next number.
async fn order(env: Env, cluster: Arc<Cluster>, seen: Arc<Seen>, index: usize) {
    let Some(customers) = seen.customers.get(index) else {
        return;
    };
    loop {
        if let Ok(node) = cluster.node(index) {
            let number = node
                .default_bucket()
                .strong()
                .incr("orders", 1)
                .timeout(TIMEOUT)
                .await;
            if let Ok(number) = &number {
                seen.check(*number);
            }
            // A node that was killed meanwhile refuses nothing.
            if number.is_ok() || cluster.node(index).is_ok() {
                customers.orders.count(number.is_ok());
            }
        }
        env.sleep(PAUSE).await;
    }
}

/// A customer who puts items into carts at one node. The node asks no others, and merges concurrent changes.
async fn shop(env: Env, cluster: Arc<Cluster>, seen: Arc<Seen>, index: usize) {
    let Some(customers) = seen.customers.get(index) else {
        return;
    };
    loop {
        if let Ok(node) = cluster.node(index) {
            let cart = env.random_below(CARTS);
            let item = env.random_below(ITEMS).to_string();
            let merging = Arc::clone(&seen);
            let merge = move |siblings: &[Value]| -> Result<Option<Bytes>> {
                if siblings.len() > 1 {
                    merging.merged.fetch_add(1, Ordering::Relaxed);
                }
                let stored = siblings
                    .iter()
                    .flat_map(|value| value.bytes.split(|byte| *byte == b','));
                let items: BTreeSet<_> = stored.chain([item.as_bytes()]).collect();
                Ok(Some(
                    items.into_iter().collect::<Vec<_>>().join(&b',').into(),
                ))
            };
            let changing = node
                .bucket("carts")
                .eventual()
                .merge(format!("cart {cart}"), merge);
            let changed = changing.consistency(Consistency::One).await.is_ok();
            if changed || cluster.node(index).is_ok() {
                customers.carts.count(changed);
            }
        }
        env.sleep(PAUSE).await;
    }
}

/// Keeps the latest events that a client receives.
async fn listen(client: Client, seen: Arc<Seen>) {
    let Ok(mut events) = client.events().await else {
        return;
    };
    while let Ok(event) = events.next().await {
        let mut newest = seen.events.lock();
        newest.push_back(event_line(&event));
        if newest.len() > EVENTS {
            newest.pop_front();
        }
    }
}

#[derive(Serialize)]
struct Load {
    per_second: u64,
    /// Since the start of the demo.
    refused: u64,
}

#[derive(Serialize)]
struct NodeView {
    state: &'static str,
    orders: Load,
    carts: Load,
}

/// The data of one frame.
#[derive(Serialize)]
struct View {
    nodes: Vec<NodeView>,
    /// Order numbers that two customers got.
    given_twice: u64,
    conflicts: u64,
    merged: u64,
    /// Pending hints of the running nodes, and partitions that they still compare.
    hints_pending: u64,
    /// Whether the status of each running node is `healthy`.
    healthy: bool,
}

impl View {
    async fn now(cluster: &Cluster, cut: bool, seen: &Seen) -> Self {
        let nodes = cluster.nodes();
        let mut hints_pending = 0;
        let mut healthy = true;
        for node in nodes.iter().flatten() {
            let Ok(status) = node.status().await else {
                healthy = false;
                continue;
            };
            hints_pending += status
                .members
                .iter()
                .map(|member| member.hints_pending)
                .sum::<u64>();
            healthy &= status.health == "healthy";
        }
        let mut views = Vec::new();
        for (index, (node, customers)) in nodes.iter().zip(&seen.customers).enumerate() {
            let state = match node {
                Some(_) if cut && index == 0 => CUT,
                Some(_) => UP,
                None => KILLED,
            };
            views.push(NodeView {
                state,
                orders: customers.orders.take(),
                carts: customers.carts.take(),
            });
        }
        Self {
            nodes: views,
            given_twice: seen.twice.load(Ordering::Relaxed),
            conflicts: conflicts(&nodes).await,
            merged: seen.merged.load(Ordering::Relaxed),
            hints_pending,
            healthy,
        }
    }

    /// Explains the current state to the user.
    fn remark(&self) -> &'static str {
        let count = |state: &str| self.nodes.iter().filter(|node| node.state == state).count();
        if count(KILLED) >= 2 {
            "One of three is not a majority: it refuses orders, but changes carts. Press h to restore \
                the others."
        } else if count(CUT) > 0 {
            "Node 1 has no majority: it refuses orders, but changes carts. The others do both."
        } else if count(KILLED) == 1 {
            "Two of three are a majority: orders go on once they have a new leader. Carts never stop."
        } else if !self.healthy || self.hints_pending > 0 {
            "Together again: the nodes exchange what they missed, and merge the carts that differ."
        } else {
            "All three have everything. Kill one or cut one off, and compare the two kinds of buckets."
        }
    }
}

/// Counts the carts that have siblings on a running node.
async fn conflicts(nodes: &[Option<Node>]) -> u64 {
    let Some(node) = nodes.iter().flatten().last() else {
        return 0;
    };
    let read = ReadOptions {
        consistency: Some(Consistency::One),
        timeout: Some(TICK),
        ..ReadOptions::default()
    };
    let mut carts = node.bucket("carts").scan(ScanOptions {
        read,
        ..ScanOptions::default()
    });
    let mut conflicts = 0;
    while let Ok(Some(cart)) = carts.next().await {
        if cart.entry.conflicted() {
            conflicts += 1;
        }
    }
    conflicts
}

/// Formats the latest frame with sparklines, followed by the events.
fn lines(past: &VecDeque<View>, events: &VecDeque<String>) -> Vec<String> {
    let Some(view) = past.back() else {
        return Vec::new();
    };
    let row = |name: &str, number: fn(&View) -> u64| {
        format!(
            "  {name:<20}{:>6}  {}",
            number(view),
            Look::Quiet.paint(&course(past.iter().map(number)))
        )
    };
    let columns = |state: &str, [orders, no_orders, carts, no_carts]: [&str; 4]| {
        format!("{state:<10}{orders:>17}{no_orders:>9}{carts:>20}{no_carts:>9}")
    };
    let node_line = |index: usize, node: &NodeView| {
        let look = match node.state {
            UP => Look::Good,
            CUT => Look::Warning,
            _ => Look::Bad,
        };
        let orders = &node.orders;
        let carts = &node.carts;
        let loads = [
            orders.per_second,
            orders.refused,
            carts.per_second,
            carts.refused,
        ];
        let loads = loads.map(|load| load.to_string());
        let loads = columns(node.state, loads.each_ref().map(String::as_str));
        format!("  {} node {}   {loads}", look.paint("●"), index + 1)
    };
    let head = "Ringkeep: three nodes in this process, each with all data and customers";
    let heads = columns(
        "",
        [
            "strong: orders/s",
            "refused",
            "eventual: carts/s",
            "refused",
        ],
    );
    let mut lines = vec![
        Look::Head.paint(head),
        String::new(),
        format!("{:13}{heads}", ""),
    ];
    for (index, node) in view.nodes.iter().enumerate() {
        lines.push(node_line(index, node));
    }
    lines.extend([
        String::new(),
        row("orders a second", |view| {
            view.nodes.iter().map(|node| node.orders.per_second).sum()
        }),
        row("carts a second", |view| {
            view.nodes.iter().map(|node| node.carts.per_second).sum()
        }),
        row("numbers given twice", |view| view.given_twice),
        row("carts in conflict", |view| view.conflicts),
        row("merged so far", |view| view.merged),
        row("hints pending", |view| view.hints_pending),
        String::new(),
        format!("  {}", view.remark()),
        String::new(),
        "  k kill a node   p cut node 1 off   h heal everything   q quit".to_owned(),
        String::new(),
    ]);
    lines.extend(
        events
            .iter()
            .map(|event| Look::Quiet.paint(&format!("  {event}"))),
    );
    lines
}
