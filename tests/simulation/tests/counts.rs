//! The allocations and frames of the main operations in a ring of three, in all members together. They include those of
//! the simulated disks and network, so `make counts` finds other numbers. Lower a budget when a change allows it.
//!
//! This program has one test, because the allocator counts for all threads.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a test")]

use std::alloc::System;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use ringkeep::Bucket;
use ringkeep_base::settings::Durability;
use ringkeep_ring::{BucketSettings, Replicas};
use ringkeep_simulation::World;
use ringkeep_simulation::cluster::Plan;
use ringkeep_wire::Kind;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const KEYS: usize = 100;
const ROUNDS: usize = 5;
const VALUE: Bytes = Bytes::from_static(&[b'v'; 100]);

/// Each reads or writes all keys once.
#[derive(Clone, Copy, Debug)]
enum Load {
    Gets,
    ConcurrentGets,
    GetMany,
    Puts,
    ConcurrentPuts,
    PutMany,
}

/// The most allocations and frames of each load.
const BUDGETS: [(Load, usize, usize); 6] = [
    (Load::Gets, 2_850, 210),
    (Load::ConcurrentGets, 1_000, 20),
    (Load::GetMany, 300, 6),
    (Load::Puts, 4_800, 215),
    (Load::ConcurrentPuts, 3_300, 40),
    (Load::PutMany, 1_250, 18),
];

impl Load {
    async fn run(self, bucket: &Bucket, keys: &[Bytes]) {
        let keys = keys.iter().cloned();
        match self {
            Self::Gets => {
                for key in keys {
                    bucket.get(key).await.unwrap();
                }
            }
            Self::ConcurrentGets => {
                try_join_all(keys.map(|key| bucket.get(key).into_future()))
                    .await
                    .unwrap();
            }
            Self::GetMany => assert!(bucket.get_many(keys).await.iter().all(Result::is_ok)),
            Self::Puts => {
                for key in keys {
                    bucket.put(key, VALUE).await.unwrap();
                }
            }
            Self::ConcurrentPuts => {
                try_join_all(keys.map(|key| bucket.put(key, VALUE).into_future()))
                    .await
                    .unwrap();
            }
            Self::PutMany => {
                let stored = bucket.put_many(keys.map(|key| (key, VALUE))).await;
                assert!(stored.iter().all(Result::is_ok));
            }
        }
    }
}

#[test]
fn the_main_operations_stay_within_their_budgets() {
    World::run(Plan::new(1, 3, Durability::Interval), async |world| {
        world.cluster.start_all().await.unwrap();
        let node = world.cluster.node(0);
        let settings = BucketSettings {
            kind: ringkeep_ring::Kind::Strong,
            ..BucketSettings::named("counted", Replicas::Count(3))
        };
        node.create_bucket(settings).await.unwrap();
        let bucket = node.bucket("counted");
        let keys: Vec<Bytes> = (0..KEYS)
            .map(|number| format!("user:{number:08}").into())
            .collect();
        Load::Puts.run(&bucket, &keys).await;
        let network = world.cluster.network();
        network.record();
        let mut exceeded = Vec::new();
        for (load, allocations_max, frames_max) in BUDGETS {
            world.env.sleep(Duration::from_secs(1)).await;
            drop(network.take_log());
            let region = Region::new(ALLOCATOR);
            for _ in 0..ROUNDS {
                load.run(&bucket, &keys).await;
            }
            let counted = region.change();
            let allocations = (counted.allocations + counted.reallocations) / ROUNDS;
            let mut log = network.take_log();
            log.retain(|frame| !matches!(frame.kind, Kind::ControlRequest | Kind::ControlResponse));
            let frames = log.len() / ROUNDS;
            println!("{load:?}: {allocations} allocations, {frames} frames");
            if allocations > allocations_max || frames > frames_max {
                exceeded.push(load);
            }
        }
        assert!(exceeded.is_empty(), "above their budgets: {exceeded:?}");
    });
}
