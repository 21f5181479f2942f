//! Anti-entropy in virtual time: copies that differ become equal in the background, equal copies cost one
//! root hash each, and traffic grows only with the differences.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringkeep::{Env, Node, Settings};
use ringkeep_base::env::SystemClock;
use ringkeep_base::ids::{Time, TraceId};
use ringkeep_base::settings::Durability;
use ringkeep_eventual::repair::Exchanged;
use ringkeep_node::{NodeParts, internal};
use ringkeep_storage::{MemoryDisk, MemoryEngine};
use ringkeep_testing::stranger;
use ringkeep_wire::{Limits, MemoryNetwork, Request, Response, Route};

const TIMEOUT: Duration = Duration::from_secs(300);
const PARTITIONS: u32 = 16;

/// Three nodes in virtual time that run anti-entropy at this interval.
pub(crate) struct Ring {
    pub(crate) env: Env,
    network: MemoryNetwork,
    pub(crate) nodes: Vec<Node>,
    pub(crate) disks: Vec<MemoryDisk>,
    interval_ms: u64,
}

impl Ring {
    fn new(runtime: &tokio::runtime::Handle, interval_ms: u64) -> Self {
        let env = Env::new(runtime.clone(), Arc::new(SystemClock), 7, "boot".to_owned());
        let network = MemoryNetwork::new(&env, 7, Limits::default());
        Self {
            env,
            network,
            nodes: Vec::new(),
            disks: Vec::new(),
            interval_ms,
        }
    }

    async fn start(&mut self) {
        for number in 0..3 {
            self.disks.push(MemoryDisk::new());
            let node = self.open(number).await;
            node.ready(Some(TIMEOUT)).await.unwrap();
            self.nodes.push(node);
        }
        self.nodes[0]
            .default_bucket()
            .put("first", "write")
            .w(3)
            .await
            .unwrap();
        self.settle().await;
    }

    async fn open(&self, number: usize) -> Node {
        let mut settings = Settings {
            listen: Some(format!("10.0.0.{number}:7400")),
            seeds: if number == 0 {
                Vec::new()
            } else {
                vec!["10.0.0.0:7400".to_owned()]
            },
            create: number == 0,
            insecure: true,
            partitions: PARTITIONS,
            ..crate::eventual()
        };
        settings.tuning.anti_entropy_interval_ms = self.interval_ms;
        let env = Env::new(
            self.env.handle().clone(),
            Arc::new(SystemClock),
            number as u64,
            "boot".to_owned(),
        );
        let engine =
            Arc::new(MemoryEngine::open(&self.disks[number], Durability::Interval).unwrap());
        let transport = self.network.transport(&format!("10.0.0.{number}"));
        internal::open_with(NodeParts {
            settings,
            env,
            engine,
            transport,
            objects: None,
            set_aside: None,
        })
        .await
        .unwrap()
    }

    async fn settle(&self) {
        self.until("no hint is left", || {
            self.nodes.iter().all(|node| node.unsettled() == 0)
        })
        .await;
    }

    async fn until(&self, what: &str, mut holds: impl FnMut() -> bool) {
        let deadline = self.env.deadline(TIMEOUT);
        while !holds() {
            assert!(!deadline.passed(), "timeout: {what}");
            self.env.sleep(Duration::from_millis(20)).await;
        }
    }

    fn metric(&self, node: usize, name: &str) -> u64 {
        let value = self.nodes[node]
            .metrics()
            .get(name)
            .copied()
            .unwrap_or_default();
        format!("{value:.0}").parse().unwrap()
    }

    /// Writes records to one node only, without hints for the others.
    async fn slip(&self, node: usize, keys: impl Iterator<Item = u64>) {
        let topology = self.nodes[node].topology().unwrap();
        let node = &self.nodes[node];
        let transport = self.network.transport("10.0.0.9");
        let hello = stranger::hello(node).unwrap();
        let connection = stranger::dial(&self.env, transport.as_ref(), node, hello)
            .await
            .unwrap();
        let bucket = topology.bucket_named("default").unwrap().id;
        for number in keys {
            let key = Bytes::from(format!("key:{number}"));
            let partition = topology.partition_of(bucket, &key);
            let epoch = topology.epoch;
            let route = Route {
                bucket,
                partition,
                epoch,
                sloppy: false,
                trace: TraceId(0),
            };
            let record = stranger::record(number, Bytes::from(format!("value {number}")));
            let captured = Time::from_unix_ms(self.env.unix_ms());
            let apply = Request::Apply {
                route,
                key,
                captured,
                record,
            };
            let applied = connection
                .call(&apply, self.env.deadline(TIMEOUT))
                .await
                .unwrap();
            assert!(matches!(applied, Response::Applied { .. }), "{applied:?}");
        }
    }

    async fn holds(&self, node: usize, number: u64) -> bool {
        let held = self.nodes[node]
            .default_bucket()
            .get(format!("key:{number}"))
            .r(1)
            .await;
        held.unwrap() == Some(Bytes::from(format!("value {number}")))
    }

    pub(crate) async fn close(self) {
        for node in self.nodes {
            node.close(None).await.unwrap();
        }
    }
}

pub(crate) fn run(interval_ms: u64, test: impl AsyncFnOnce(Ring)) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build()
        .unwrap();
    let ring = Ring::new(runtime.handle(), interval_ms);
    runtime.block_on(async {
        let mut ring = ring;
        ring.start().await;
        test(ring).await;
    });
}

#[test]
fn replicas_that_differ_without_hints_become_equal_in_the_background() {
    run(10_000, async |ring| {
        // Each node has records that the others lack and for which there are no hints. Some
        // are in the same partitions.
        for (node, first) in (0..3).zip(0_u64..) {
            ring.slip(node, (0..40).map(|number| number * 3 + first))
                .await;
        }
        assert!(
            !ring.holds(0, 1).await,
            "no other node has a hint for the key"
        );
        let began = ring.env.now();
        let mut missing = true;
        while missing {
            assert!(
                began.elapsed() < Duration::from_secs(60),
                "anti-entropy took more than a minute"
            );
            ring.env.sleep(Duration::from_millis(500)).await;
            missing = false;
            for number in 0..120 {
                for node in 0..3 {
                    missing |= !ring.holds(node, number).await;
                }
            }
        }
        for node in 0..3 {
            assert_eq!(ring.metric(node, "hints_delivered"), 0);
            assert_eq!(
                internal::check_trees(&ring.nodes[node]).unwrap(),
                Vec::<String>::new()
            );
        }
        ring.close().await;
    });
}

#[test]
fn a_partition_that_cannot_be_compared_keeps_no_other_from_it() {
    run(10_000, async |ring| {
        ring.slip(0, 0..40).await;
        ring.slip(1, 40..80).await;
        // A node with a full disk cannot take records, but still sends its own.
        ring.disks[0].set_full(true);
        ring.env.sleep(Duration::from_secs(60)).await;
        for number in 0..40 {
            assert!(
                ring.holds(1, number).await && ring.holds(2, number).await,
                "key:{number}"
            );
        }
        ring.disks[0].set_full(false);
        ring.close().await;
    });
}

#[test]
fn metrics_show_that_a_member_was_not_compared_for_long() {
    run(10_000, async |mut ring| {
        let is_fresh = |ring: &Ring| ring.metric(0, "anti_entropy_oldest_ms") < 60_000;
        ring.env.sleep(Duration::from_secs(120)).await;
        assert!(is_fresh(&ring));
        ring.nodes[2].kill();
        ring.disks[2].kill();
        let repair = ring.nodes[0].repair(None).await.unwrap();
        ring.env.sleep(Duration::from_secs(600)).await;
        assert!(ring.metric(0, "anti_entropy_oldest_ms") >= 600_000);
        assert_eq!(ring.metric(0, "comparisons_pending"), u64::from(PARTITIONS));
        assert!(ring.metric(0, "replicas_out_of_sync") > 0);

        let node = ring.open(2).await;
        node.ready(Some(TIMEOUT)).await.unwrap();
        ring.nodes[2] = node;
        repair.wait(Some(TIMEOUT)).await.unwrap();
        ring.until("all replicas were compared", || is_fresh(&ring))
            .await;
        ring.settle().await;
        assert_eq!(
            (
                ring.metric(0, "comparisons_pending"),
                ring.metric(0, "replicas_out_of_sync")
            ),
            (0, 0)
        );
        ring.close().await;
    });
}

#[test]
fn comparing_equal_replicas_takes_one_hash_each() {
    run(0, async |ring| {
        for number in 0..2_000 {
            let put = ring.nodes[0]
                .default_bucket()
                .put(format!("key:{number}"), format!("value {number}"));
            put.w(3).await.unwrap();
        }
        ring.settle().await;
        let exchanged = internal::repair_now(&ring.nodes[1]).await.unwrap();
        let pairs = u64::from(PARTITIONS) * 2;
        assert_eq!((exchanged.equal, exchanged.compared), (pairs, 0));
        assert_eq!((exchanged.pulled, exchanged.pushed), (0, 0));
        // One request and one response per copy, however many keys it has.
        assert!(
            exchanged.bytes <= pairs * 128,
            "{} bytes for {pairs} copies",
            exchanged.bytes
        );
        ring.close().await;
    });
}

#[test]
fn traffic_grows_with_the_number_of_different_keys() {
    const KEYS: u64 = 20_000;
    run(0, async |ring| {
        for node in 0..3 {
            ring.slip(node, 0..KEYS).await;
        }
        let built = || (0..3).all(|node| ring.metric(node, "merkle_trees_wanted") == 0);
        ring.until("every tree has as many leaves as it needs", built)
            .await;
        let mut from = KEYS;
        let mut exchange = async |differing: u64| -> Exchanged {
            ring.slip(1, from..from + differing).await;
            from += differing;
            internal::repair_now(&ring.nodes[0]).await.unwrap()
        };
        let equal = exchange(0).await;
        for differing in [1, 10, 1_000] {
            let exchanged = exchange(differing).await;
            let bytes = exchanged.bytes - equal.bytes;
            let compared = exchanged.compared;
            println!("{differing} of {KEYS} keys differ: {bytes} bytes, {compared} keys listed");
            // Node 0 pulls them from one peer and pushes them to the other, so each key is compared twice.
            assert_eq!((exchanged.pulled, exchanged.pushed), (differing, differing));
            // Per key: the hashes of each level, the keys of a leaf, the record, and
            // the messages around them.
            assert!(
                bytes <= 3_072 * 2 * differing,
                "{bytes} bytes for {differing} keys"
            );
            assert!(
                compared <= 16 * 2 * differing,
                "{compared} keys listed for {differing}"
            );
        }
        ring.close().await;
    });
}

#[test]
fn an_empty_copy_is_filled_by_pages_and_an_empty_peer_by_pushes() {
    const KEYS: u64 = 3_000;
    run(0, async |ring| {
        ring.slip(1, 0..KEYS).await;
        let pulled = internal::repair_now(&ring.nodes[0]).await.unwrap();
        assert_eq!(pulled.pulled, KEYS);
        // The third node was empty. Node 0 gave it what it had by then, partition by partition.
        let pushed = internal::repair_now(&ring.nodes[1]).await.unwrap();
        assert_eq!(pulled.pushed + pushed.pushed, KEYS);
        let again = internal::repair_now(&ring.nodes[2]).await.unwrap();
        assert_eq!(
            (again.equal, again.pulled + again.pushed),
            (u64::from(PARTITIONS) * 2, 0)
        );
        for node in 0..3 {
            assert!(ring.holds(node, KEYS - 1).await);
            assert_eq!(
                internal::check_trees(&ring.nodes[node]).unwrap(),
                Vec::<String>::new()
            );
        }
        ring.close().await;
    });
}

#[test]
fn a_node_that_was_killed_compares_by_roots_after_building_its_trees() {
    run(0, async |mut ring| {
        ring.slip(0, 0..500).await;
        internal::repair_now(&ring.nodes[0]).await.unwrap();
        let before = ring.metric(0, "anti_entropy_compared");
        ring.nodes[2].kill();
        ring.disks[2].kill();
        ring.env.sleep(Duration::from_secs(1)).await;
        let node = ring.open(2).await;
        node.ready(Some(TIMEOUT)).await.unwrap();
        ring.nodes[2] = node;
        ring.settle().await;
        assert!(
            ring.metric(2, "merkle_trees_built") > 0,
            "trees do not survive a kill"
        );
        assert_eq!(
            ring.metric(2, "anti_entropy_compared"),
            0,
            "equal trees need no list of keys"
        );
        assert_eq!(ring.metric(0, "anti_entropy_compared"), before);
        assert!(ring.metric(2, "anti_entropy_equal") >= u64::from(PARTITIONS) * 2);
        ring.close().await;
    });
}
