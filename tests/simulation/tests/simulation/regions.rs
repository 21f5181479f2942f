//! Tests with two regions 80 ms apart, each with three machines and three replicas. Local requests never wait
//! for the other region, and a region that was down receives everything that it missed.

use std::time::Duration;

use ringkeep::{Bucket, ErrorKind, Settings};
use ringkeep_base::settings::Durability;
use ringkeep_ring::{BucketSettings, Consistency, Replicas, Resolver};
use ringkeep_simulation::World;
use ringkeep_simulation::cluster::{ClientHost, Plan, data_centre};
use ringkeep_simulation::faults::Fault;
use ringkeep_wire::{Kind, LinkQuality};

const NAME: &str = "both";
/// Delay of a frame between the regions.
const APART_MS: u64 = 80;
/// Delay of a frame within a region.
const NEAR_MS: u64 = 1;
/// Upper limit for local requests. Lower than any request that waits for the other region.
const LOCAL_MS_MAX: u64 = 20;

fn in_two_regions(body: impl AsyncFnOnce(&World)) {
    tuned(|_| {}, body);
}

fn tuned(tune: fn(&mut Settings), body: impl AsyncFnOnce(&World)) {
    let plan = Plan {
        regions: 2,
        tune,
        ..Plan::new(5, 6, Durability::Interval)
    };
    World::run(plan, async |world| {
        world.start().await.expect("no fault is active");
        let n = Replicas::PerDc((0..2).map(|region| (data_centre(region), 3)).collect());
        let bucket_settings = BucketSettings {
            resolver: Resolver::Siblings,
            ..BucketSettings::eventual(NAME, n)
        };
        world
            .cluster
            .node(0)
            .create_bucket(bucket_settings)
            .await
            .expect("all members are up");
        bucket(&world, 0)
            .put("first", "")
            .await
            .expect("no fault is active");
        apart(&world);
        world.env.sleep(Duration::from_secs(5)).await;
        body(&world).await;
    });
}

fn links(world: &World, between: impl Fn(u32, u32) -> u64) {
    for from in world.cluster.numbers() {
        for to in world.cluster.numbers().filter(|to| *to != from) {
            let delay_ms = between(from % 2, to % 2);
            world.cluster.apply(&Fault::Link {
                from,
                to,
                delay_ms,
                lost_per_million: 0,
            });
        }
    }
}

fn apart(world: &World) {
    links(
        world,
        |from, to| if from == to { NEAR_MS } else { APART_MS },
    );
}

fn bucket(world: &World, machine: u32) -> Bucket {
    world.cluster.node(machine).bucket(NAME)
}

async fn put(
    world: &World,
    machine: u32,
    key: &'static str,
    value: &'static str,
    level: Consistency,
) -> Result<u64, ErrorKind> {
    let began = world.stopwatch.elapsed_ms();
    let result = bucket(world, machine)
        .put(key, value)
        .consistency(level)
        .await;
    result
        .map(|_| world.stopwatch.elapsed_ms() - began)
        .map_err(|error| error.kind())
}

async fn values(world: &World, machine: u32, key: &'static str, level: Consistency) -> Vec<String> {
    let entry = bucket(world, machine)
        .read(key)
        .consistency(level)
        .await
        .expect("a quorum is up");
    let mut values: Vec<_> = entry
        .siblings()
        .iter()
        .map(|value| String::from_utf8_lossy(&value.bytes).into_owned())
        .collect();
    values.sort();
    values
}

#[test]
fn a_local_level_does_not_wait_for_the_other_region() {
    in_two_regions(async |world| {
        for machine in world.cluster.numbers() {
            for level in [Consistency::LocalOne, Consistency::LocalQuorum] {
                let took = put(world, machine, "key", "near", level).await.unwrap();
                assert!(took <= LOCAL_MS_MAX, "m{machine} {level}: {took} ms");
                let began = world.stopwatch.elapsed_ms();
                values(world, machine, "key", level).await;
                let took = world.stopwatch.elapsed_ms() - began;
                assert!(
                    took <= LOCAL_MS_MAX,
                    "m{machine} {level}: read in {took} ms"
                );
            }
            let took = put(world, machine, "key", "far", Consistency::EachQuorum)
                .await
                .unwrap();
            assert!(
                (APART_MS * 2..APART_MS * 4).contains(&took),
                "m{machine}: {took} ms"
            );
        }
    });
}

#[test]
fn a_client_asks_its_own_region() {
    in_two_regions(async |world| {
        for machine in [0, 1] {
            let host: ClientHost = world
                .cluster
                .outside_near(10 + machine, machine)
                .await
                .unwrap();
            for other in world.cluster.numbers() {
                let delay_ms = if other % 2 == machine {
                    NEAR_MS
                } else {
                    APART_MS
                };
                let quality = LinkQuality {
                    delay: Duration::from_millis(delay_ms),
                    ..LinkQuality::default()
                };
                world.cluster.network().set_link(
                    &format!("c{}", 10 + machine),
                    &format!("m{other}"),
                    quality,
                );
            }
            for number in 0..30 {
                let bucket = host.store.bucket(NAME);
                let began = world.stopwatch.elapsed_ms();
                bucket
                    .put(format!("k{number}"), "v")
                    .consistency(Consistency::LocalQuorum)
                    .await
                    .unwrap();
                bucket
                    .read(format!("k{number}"))
                    .consistency(Consistency::LocalQuorum)
                    .await
                    .unwrap();
                let took = world.stopwatch.elapsed_ms() - began;
                assert!(took <= LOCAL_MS_MAX * 2, "k{number}: {took} ms");
            }
        }
    });
}

#[test]
fn disconnected_regions_keep_working_and_merge_later() {
    in_two_regions(async |world| {
        put(world, 0, "key", "before", Consistency::EachQuorum)
            .await
            .unwrap();
        world.cluster.apply(&Fault::Split {
            groups: vec![0, 1, 0, 1, 0, 1],
        });
        world.env.sleep(Duration::from_secs(20)).await;
        for (machine, value) in [(0, "left"), (1, "right")] {
            let took = put(world, machine, "cut", value, Consistency::LocalQuorum)
                .await
                .unwrap();
            assert!(took <= LOCAL_MS_MAX, "m{machine}: {took} ms");
            assert!(
                put(world, machine, "cut", "each", Consistency::EachQuorum)
                    .await
                    .is_err()
            );
            assert_eq!(
                values(world, machine, "key", Consistency::LocalQuorum).await,
                ["before"]
            );
        }
        world.cluster.apply(&Fault::Heal);
        apart(world);
        world.settle().await;
        let all = values(world, 0, "cut", Consistency::EachQuorum).await;
        assert!(
            all.contains(&"left".to_owned()) && all.contains(&"right".to_owned()),
            "{all:?}"
        );
        for machine in world.cluster.numbers() {
            assert_eq!(
                values(world, machine, "cut", Consistency::LocalOne).await,
                all,
                "m{machine}"
            );
        }
    });
}

#[test]
fn a_region_that_lost_its_power_has_everything_once_it_is_back() {
    in_two_regions(async |world| {
        for node in [1, 3, 5] {
            world.cluster.apply(&Fault::Crash { node, random: 0 });
        }
        for (machine, key) in [(0, "a"), (2, "b"), (4, "c")] {
            put(world, machine, key, "meanwhile", Consistency::LocalQuorum)
                .await
                .unwrap();
        }
        for node in [1, 3, 5] {
            world.cluster.apply(&Fault::Restart { node });
        }
        world.settle().await;
        for machine in world.cluster.numbers() {
            for key in ["a", "b", "c"] {
                let seen = values(world, machine, key, Consistency::LocalQuorum).await;
                assert_eq!(seen, ["meanwhile"], "m{machine} {key}");
            }
        }
    });
}

/// Number of frames with records that were sent between the regions, and their total size in bytes.
fn crossings(world: &World) -> (usize, usize) {
    crossings_of(world, &[Kind::Apply, Kind::Ingest, Kind::Ship])
}

fn crossings_of(world: &World, kinds: &[Kind]) -> (usize, usize) {
    let region = |host: &str| {
        host.trim_start_matches('m')
            .parse::<u32>()
            .map(|machine| machine % 2)
            .ok()
    };
    let crossed = |from: &str, to: &str| {
        region(from)
            .zip(region(to))
            .is_some_and(|(from, to)| from != to)
    };
    let log = world.cluster.network().take_log();
    let sent = log
        .iter()
        .filter(|one| kinds.contains(&one.kind) && crossed(&one.from, &one.to));
    sent.fold((0, 0), |(frames, bytes), one| {
        (frames + 1, bytes + one.bytes)
    })
}

#[test]
fn a_local_write_crosses_once_and_reaches_every_owner_there() {
    in_two_regions(async |world| {
        world.settle().await;
        world.cluster.network().record();
        put(world, 0, "key", "value", Consistency::LocalQuorum)
            .await
            .unwrap();
        world.settle().await;
        assert_eq!(crossings(world).0, 1);
        for machine in world.cluster.numbers() {
            assert_eq!(
                values(world, machine, "key", Consistency::LocalOne).await,
                ["value"],
                "m{machine}"
            );
        }
    });
}

#[test]
fn anti_entropy_between_regions_stays_below_the_rate_limit() {
    const BYTES_PER_SECOND: usize = 20_000;
    const SECONDS: usize = 10;
    tuned(
        |settings| settings.tuning.cross_dc_bytes_per_second_max = BYTES_PER_SECOND as u64,
        async |world| {
            world.cluster.apply(&Fault::Split {
                groups: vec![0, 1, 0, 1, 0, 1],
            });
            world.env.sleep(Duration::from_secs(20)).await;
            for number in 0..2_000 {
                let result = bucket(world, 0).put(format!("k{number}"), vec![7; 2_000]);
                result.consistency(Consistency::LocalQuorum).await.unwrap();
            }
            world.cluster.network().record();
            world.cluster.apply(&Fault::Heal);
            apart(world);
            world
                .cluster
                .node(1)
                .repair(None)
                .await
                .expect("the node owns partitions");
            world.env.sleep(Duration::from_secs(SECONDS as u64)).await;
            let (_, bytes) = crossings_of(world, &[Kind::PageReply]);
            // Every partition that is compared concurrently may fetch one page before the rate limit applies.
            let most = SECONDS * BYTES_PER_SECOND + 3 * 600_000;
            assert!(
                bytes > 0 && bytes < most,
                "{bytes} bytes, {most} are allowed"
            );
        },
    );
}

#[test]
fn hints_for_another_region_are_compressed_and_stay_below_the_rate_limit() {
    const BYTES_PER_SECOND: u64 = 20_000;
    const KEYS: usize = 2_000;
    tuned(
        |settings| settings.tuning.cross_dc_bytes_per_second_max = BYTES_PER_SECOND,
        async |world| {
            world.cluster.apply(&Fault::Split {
                groups: vec![0, 1, 0, 1, 0, 1],
            });
            world.env.sleep(Duration::from_secs(20)).await;
            let text = "all work and no play makes jack a dull boy. ".repeat(25);
            // Half of each value is random and cannot be compressed.
            let noise = || -> Vec<u8> {
                (0..900)
                    .map(|_| world.env.random_below(256).to_le_bytes()[0])
                    .collect()
            };
            for number in 0..KEYS {
                let value = [text.as_bytes(), &noise()].concat();
                let result = bucket(world, 0).put(format!("k{number}"), value);
                result.consistency(Consistency::LocalQuorum).await.unwrap();
            }
            let backlog = |machine| world.cluster.node(machine).metrics()["cross_dc_hints_pending"];
            assert!(backlog(0) >= 2_000.0, "{}", backlog(0));
            let status = world
                .cluster
                .node(0)
                .status()
                .await
                .expect("the node is a member");
            let away = status
                .members
                .iter()
                .filter(|member| member.location.starts_with(&data_centre(1)));
            let owed: u64 = away.map(|member| member.hints_pending).sum();
            assert!(
                owed >= KEYS as u64,
                "status shows only {owed} pending hints for the other region"
            );
            world.cluster.network().record();
            world.cluster.apply(&Fault::Heal);
            apart(world);
            let began = world.stopwatch.elapsed_ms();
            while world
                .cluster
                .numbers()
                .any(|machine| backlog(machine) > 0.0)
            {
                world.env.sleep(Duration::from_millis(100)).await;
            }
            let took_ms = world.stopwatch.elapsed_ms() - began;
            let (_, bytes) = crossings(world);
            // All three machines send at the maximum rate. The last shipment may exceed it.
            let most = 3 * BYTES_PER_SECOND * took_ms / 1_000 + 300_000;
            assert!((bytes as u64) < most, "{bytes} bytes in {took_ms} ms");
            // Half of each record cannot be compressed.
            let metrics = world.cluster.node(0).metrics();
            let (shipped, raw) = (metrics["cross_dc_bytes"], metrics["cross_dc_raw_bytes"]);
            assert!(
                raw > 0.0 && shipped < raw * 0.6,
                "{shipped} bytes for {raw}"
            );
            for machine in world.cluster.numbers() {
                for number in 0..KEYS {
                    let value = bucket(world, machine)
                        .get(format!("k{number}"))
                        .consistency(Consistency::LocalOne);
                    assert!(value.await.unwrap().is_some(), "m{machine} k{number}");
                }
            }
        },
    );
}

#[test]
fn no_write_is_lost_if_a_relay_between_regions_is_killed() {
    for node in [1, 3, 5] {
        in_two_regions(async |world| {
            for number in 0..50 {
                let result = bucket(world, 0).put(format!("k{number}"), "value");
                result.consistency(Consistency::LocalQuorum).await.unwrap();
            }
            world.env.sleep(Duration::from_millis(APART_MS + 15)).await;
            world.cluster.apply(&Fault::Kill { node });
            world.env.sleep(Duration::from_secs(20)).await;
            for machine in world.cluster.numbers().filter(|machine| *machine != node) {
                for number in 0..50 {
                    let value = bucket(world, machine).get(format!("k{number}"));
                    let value = value.consistency(Consistency::LocalOne).await.unwrap();
                    assert_eq!(
                        value.as_deref(),
                        Some(&b"value"[..]),
                        "m{machine} k{number}"
                    );
                }
            }
            world.cluster.apply(&Fault::Restart { node });
            world.settle().await;
            assert_eq!(
                values(world, node, "k7", Consistency::LocalOne).await,
                ["value"]
            );
        });
    }
}

#[test]
fn a_full_disk_in_another_region_does_not_delay_its_neighbours() {
    const KEYS: u32 = 50;
    in_two_regions(async |world| {
        world.settle().await;
        world.cluster.fill(1, true);
        let owed = || world.cluster.node(0).metrics()["cross_dc_hints_pending"];
        // After the first round, the full machine lacks the most records and would be chosen to forward them
        // to the others.
        for round in 1..=2 {
            for number in 0..KEYS {
                let result = bucket(world, 0).put(format!("r{round}k{number}"), "value");
                result.consistency(Consistency::LocalQuorum).await.unwrap();
            }
            world.env.sleep(Duration::from_secs(10)).await;
            assert_eq!(
                owed(),
                f64::from(round * KEYS),
                "only the member with the full disk has hints"
            );
        }
        world.cluster.network().record();
        world.env.sleep(Duration::from_secs(10)).await;
        let (shipments, _) = crossings_of(world, &[Kind::Ship]);
        assert!(
            shipments <= 12,
            "{shipments} shipments to a full disk in ten seconds"
        );
        world.cluster.fill(1, false);
        world.settle().await;
        assert_eq!(owed(), 0.0);
        assert_eq!(
            values(world, 1, "r2k7", Consistency::LocalOne).await,
            ["value"]
        );
    });
}

#[test]
fn a_member_goes_to_the_other_region_with_its_data() {
    in_two_regions(async |world| {
        let keys: Vec<String> = (0..40).map(|number| format!("key{number}")).collect();
        for key in &keys {
            bucket(world, 0)
                .put(key.clone(), key.clone())
                .await
                .unwrap();
        }
        // Each region has three machines and three replicas.
        let node = world.cluster.node(0);
        world.cluster.apply(&Fault::Relocate { node: 0, region: 1 });
        world.env.sleep(Duration::from_secs(1)).await;
        node.moved(Duration::from_secs(120))
            .await
            .expect("the moves end");
        let topology = node.topology().unwrap();
        let own = topology.member_with_id(&node.id()).unwrap();
        assert_eq!(own.location.data_centre(), data_centre(1));
        let bucket_settings = topology.bucket_named(NAME).unwrap();
        for partition in topology.partition_ids() {
            let owners = topology.owners(partition, bucket_settings);
            let there = |region| {
                let name = data_centre(region);
                owners
                    .iter()
                    .filter(|node| topology.data_centre_of(**node) == Some(&name))
                    .count()
            };
            assert_eq!(
                (there(0), there(1)),
                (2, 3),
                "two machines remain in the first region"
            );
        }
        assert!(topology.move_plan().held_by(own.number) > 0);
        links(world, |_, _| NEAR_MS);
        for key in &keys {
            let entry = bucket(world, 0)
                .read(key.clone())
                .consistency(Consistency::LocalQuorum)
                .await
                .unwrap();
            assert_eq!(entry.siblings()[0].bytes, key.as_bytes());
        }
    });
}
