//! Scripted scenarios that random seeds rarely hit, verified by the same checkers.

use std::time::Duration;

use bytes::Bytes;
use ringkeep_base::ids::{BucketId, NodeNumber};
use ringkeep_base::settings::Durability;
use ringkeep_simulation::World;
use ringkeep_simulation::client::Client;
use ringkeep_simulation::cluster::Plan;
use ringkeep_simulation::faults::Fault;
use ringkeep_simulation::history::{Key, Outcome, Space, writes};
use ringkeep_simulation::scenes::{act, begin, held, key_where, log, play, shows, write};
use ringkeep_simulation::workload::Action;
use ringkeep_storage::key::hint_key;
use ringkeep_storage::{Batch, Engine};

fn plan(durability: Durability) -> Plan {
    Plan::new(1, 3, durability)
}

fn links(delay_ms: u64) -> Fault {
    Fault::Links {
        delay_ms,
        jitter_ms: 0,
        lost_per_million: 0,
        reorder: false,
    }
}

async fn put(world: &World, machine: u32, key: Key) {
    write(world, machine, Action::PutBlind(key)).await;
}

fn keys(count: u32) -> impl Iterator<Item = Key> {
    (0..count).map(|number| Key {
        space: Space::Sets,
        number,
    })
}

#[test]
fn a_read_returns_a_new_value_only_after_other_owners_have_it() {
    play(plan(Durability::Sync), async |world| {
        let key = Key {
            space: Space::Siblings,
            number: 0,
        };
        // All messages of the write are lost. Its coordinator still waits for answers.
        world.cluster.apply(&Fault::Isolate { node: 0 });
        begin(world, 0, 0, Action::PutBlind(key));
        world.env.sleep(Duration::from_millis(1)).await;
        world.cluster.apply(&Fault::Heal);
        world.cluster.apply(&links(100));
        // The read finds the write on its coordinator. Messages still in flight when it returns are lost.
        let read = act(world, 0, Action::Read(key)).await;
        world.cluster.apply(&Fault::Isolate { node: 0 });
        world.cluster.apply(&links(1));
        assert!(
            matches!(&read, Outcome::Shown { siblings, .. } if siblings.len() == 1),
            "{read:?}"
        );
        let read = act(world, 1, Action::Read(key)).await;
        assert!(matches!(read, Outcome::Shown { .. }), "{read:?}");
    });
}

#[test]
fn a_quorum_read_repairs_the_last_owner_too() {
    play(plan(Durability::Sync), async |world| {
        let key = key_where(world, Space::Sets, |owners| owners.last() == Some(&2));
        world.cluster.apply(&Fault::Isolate { node: 2 });
        put(world, 0, key).await;
        world.cluster.apply(&Fault::Heal);
        // Only a read can repair the last owner now: the writer holds the hint.
        world.cluster.apply(&Fault::Isolate { node: 0 });
        shows(world, 1, key, 1).await;
        assert!(held(world, key).iter().any(|(machine, _)| *machine == 2));
    });
}

#[test]
fn acknowledged_writes_survive_a_power_failure_of_all_nodes() {
    play(plan(Durability::Sync), async |world| {
        for (key, machine) in keys(4).zip([0, 1, 2, 0]) {
            put(world, machine, key).await;
        }
        for node in world.cluster.numbers() {
            world.cluster.apply(&Fault::Crash { node, random: 0 });
        }
        for node in world.cluster.numbers() {
            world.cluster.apply(&Fault::Restart { node });
        }
        world.settle().await;
        for key in keys(4) {
            shows(world, 1, key, 1).await;
        }
    });
}

#[test]
fn a_replica_that_lost_writes_does_not_count_until_it_was_compared() {
    World::run(plan(Durability::Interval), async |world| {
        // Without a first write, so that the owner can forget even that it has the partition.
        world.start().await.unwrap();
        let key = Key {
            space: Space::Sets,
            number: 0,
        };
        // Two of three owners hold the write, and one of them forgets that it ever held the partition.
        world.cluster.apply(&Fault::Isolate { node: 2 });
        put(&world, 0, key).await;
        world.cluster.apply(&Fault::Crash { node: 1, random: 0 });
        world.cluster.apply(&Fault::Heal);
        world.cluster.apply(&Fault::Isolate { node: 0 });
        world.cluster.apply(&Fault::Restart { node: 1 });
        world.env.sleep(Duration::from_secs(2)).await;
        let read = act(&world, 2, Action::Read(key)).await;
        assert!(
            matches!(read, Outcome::Failed(_)),
            "two of three owners lack the value, and one of them is recovering: {read:?}"
        );
    });
}

#[test]
fn owners_have_a_write_on_disk_before_its_fallback_deletes_it() {
    play(
        Plan {
            nodes: 5,
            ..plan(Durability::Interval)
        },
        async |world| {
            let key = Key {
                space: Space::Sloppy,
                number: 0,
            };
            let (owners, fallbacks) = world.replicas(key);
            let groups = world
                .cluster
                .numbers()
                .map(|machine| u64::from(owners.contains(&machine)))
                .collect();
            world.cluster.apply(&Fault::Split { groups });
            world.env.sleep(Duration::from_secs(20)).await;
            let holder = *fallbacks.first().expect("five nodes have fallbacks");
            put(world, holder, key).await;
            let copies = || {
                let held = |machine: &u32| world.cluster.node(*machine).metrics();
                fallbacks
                    .iter()
                    .map(|machine| held(machine)["fallback_replicas"])
                    .sum::<f64>()
            };
            assert!(copies() > 0.0, "the owners could not be reached");
            world.cluster.apply(&Fault::Heal);
            while copies() > 0.0 {
                world.env.sleep(Duration::from_millis(1)).await;
            }
            for node in owners {
                world.cluster.apply(&Fault::Crash { node, random: 0 });
                world.cluster.apply(&Fault::Restart { node });
            }
            world.settle().await;
            shows(world, holder, key, 1).await;
        },
    );
}

#[test]
fn sloppy_writes_on_both_sides_of_a_split_become_siblings() {
    play(
        Plan {
            nodes: 5,
            ..plan(Durability::Sync)
        },
        async |world| {
            let key = Key {
                space: Space::Sloppy,
                number: 0,
            };
            world.cluster.apply(&Fault::Split {
                groups: vec![0, 0, 1, 1, 1],
            });
            // Failure detection takes a moment, so the first writes may time out.
            for machine in [0, 2] {
                let mut tries = 0;
                while !matches!(
                    act(world, machine, Action::PutBlind(key)).await,
                    Outcome::Written { .. }
                ) {
                    tries += 1;
                    assert!(tries < 10, "{}", log(world));
                }
            }
            world.cluster.apply(&Fault::Heal);
            world.settle().await;
            for machine in world.cluster.numbers() {
                let mut auditor = Client::new(9, world.cluster.clone(), world.recorder.clone());
                let host = world.cluster.inside(machine).expect("the machine runs");
                // Each value is a set with the id of its own write, so two acknowledged writes give two elements.
                let shown = auditor.audit(key, &host).await.unwrap();
                let history = world.recorder.book().history;
                let acked = history
                    .operations()
                    .iter()
                    .filter(|one| one.key == key && one.acked());
                assert_eq!(acked.clone().count(), 2);
                for write in writes(&acked.collect::<Vec<_>>()) {
                    assert!(
                        shown.contains(&write.write),
                        "m{machine} lacks {}: {shown:?}",
                        write.write
                    );
                }
            }
        },
    );
}

#[test]
fn losses_of_power_one_after_the_other_cost_no_acknowledged_write() {
    play(plan(Durability::Sync), async |world| {
        for (key, node) in keys(3).zip([0, 1, 2]) {
            put(world, node, key).await;
            // The next machine fails before this one has settled, so incomplete copies meet each other.
            world.cluster.apply(&Fault::Crash { node, random: 0 });
            world.cluster.apply(&Fault::Restart { node });
            world.env.sleep(Duration::from_millis(700)).await;
        }
        world.settle().await;
        for (key, machine) in keys(3).zip([1, 2, 0]) {
            shows(world, machine, key, 1).await;
        }
    });
}

#[test]
fn a_write_that_waits_for_a_paused_owner_lets_go_of_its_request() {
    for paused in [1, 2] {
        play(plan(Durability::Interval), async |world| {
            let bucket = |machine| {
                let store = world.cluster.inside(machine).unwrap().store;
                store.bucket(Space::Siblings.name())
            };
            // The coordinator misses this write, so it must read before it can replace it.
            world.cluster.apply(&Fault::Isolate { node: 0 });
            let missed = bucket(1).put("key", "old").await.unwrap();
            world.cluster.apply(&Fault::Heal);
            world.cluster.apply(&Fault::Pause { node: paused });
            let request = Bytes::from(b"keynew".to_vec());
            let put = bucket(0).put(request.slice(..3), request.slice(3..));
            put.context(missed.context()).await.unwrap();
            assert!(request.is_unique());
        });
    }
}

#[test]
fn a_resumed_process_catches_up_before_it_answers() {
    play(plan(Durability::Interval), async |world| {
        for key in keys(2) {
            put(world, 0, key).await;
        }
        world.cluster.apply(&Fault::Pause { node: 2 });
        let mut keys = keys(2);
        let (changed, begun) = (keys.next().unwrap(), keys.next().unwrap());
        put(world, 0, changed).await;
        shows(world, 1, changed, 2).await;
        // This client runs inside the paused process, so its read is paused too.
        let host = world.cluster.inside(2).unwrap();
        let mut client = Client::new(9, world.cluster.clone(), world.recorder.clone());
        let pause_switch = host.pause_switch.clone();
        let read = pause_switch.hold(async move { client.act(Action::Read(begun), &host).await });
        world.env.spawn(read);
        world.env.sleep(Duration::from_secs(20)).await;
        let history = world.recorder.book().history;
        assert!(
            history
                .operations()
                .last()
                .is_some_and(|last| last.key == changed)
        );
        world.cluster.apply(&Fault::Resume { node: 2 });
        shows(world, 2, changed, 2).await;
        world.settle().await;
        let history = world.recorder.book().history;
        let late = history.operations().iter().find(|one| one.client == 9);
        assert!(late.is_some_and(|read| read.ended.is_some()));
    });
}

#[test]
fn no_write_is_lost_if_a_machine_loses_its_disk_and_joins_again() {
    play(plan(Durability::Interval), async |world| {
        for (key, machine) in keys(3).zip([0, 1, 2]) {
            put(world, machine, key).await;
        }
        let lost = world.cluster.node(0).id();
        world.cluster.apply(&Fault::Wipe { node: 0 });
        for key in keys(3) {
            shows(world, 1, key, 1).await;
        }
        world.cluster.apply(&Fault::Restart { node: 0 });
        world.cluster.apply(&Fault::Remove { node: 0 });
        world.env.sleep(Duration::from_secs(1)).await;
        world.settle().await;
        let new = world.cluster.node(0);
        let members = new.status().await.unwrap().members;
        let of = |id: &str| {
            members
                .iter()
                .find(|member| member.id == id)
                .map(|member| member.owns)
        };
        assert_eq!(
            (members.len(), of(&lost), of(&new.id())),
            (3, None, Some(1.0 / 3.0))
        );
        // The new member has the address of the lost one. Messages for the lost member must not disturb it.
        for _ in 0..50 {
            world.env.sleep(Duration::from_millis(100)).await;
            let members = world.cluster.node(1).status().await.unwrap().members;
            let state = members
                .into_iter()
                .find(|member| member.id == new.id())
                .map(|member| member.state);
            assert_eq!(state.as_deref(), Some("up"));
        }
        for (key, machine) in keys(3).zip([0, 1, 2]) {
            shows(world, machine, key, 1).await;
            put(world, machine, key).await;
            shows(world, 0, key, 2).await;
        }
    });
}

#[test]
fn a_copy_counts_once_the_lost_member_is_removed() {
    play(plan(Durability::Interval), async |world| {
        for (key, machine) in keys(3).zip([0, 1, 2]) {
            put(world, machine, key).await;
        }
        world.cluster.apply(&Fault::Wipe { node: 0 });
        world.cluster.apply(&Fault::Crash { node: 1, random: 7 });
        world.cluster.apply(&Fault::Restart { node: 1 });
        world.env.sleep(Duration::from_secs(10)).await;
        // The only complete copy is no majority.
        let read = act(world, 2, Action::Read(keys(1).next().unwrap())).await;
        assert!(matches!(read, Outcome::Failed(_)), "{read:?}");
        let status = world
            .cluster
            .node(2)
            .status()
            .await
            .expect("the node is ready");
        assert!(!status.available, "{status:?}");
        world.cluster.apply(&Fault::Restart { node: 0 });
        world.cluster.apply(&Fault::Remove { node: 0 });
        world.env.sleep(Duration::from_secs(1)).await;
        world.settle().await;
        for (key, machine) in keys(3).zip([1, 2, 0]) {
            shows(world, machine, key, 1).await;
        }
    });
}

#[test]
fn a_split_lets_the_majority_go_on_and_the_minority_answers_nothing_old() {
    play(plan(Durability::Interval), async |world| {
        let key = keys(1).next().unwrap();
        put(world, 0, key).await;
        world.cluster.apply(&Fault::Split {
            groups: vec![0, 1, 1],
        });
        put(world, 1, key).await;
        shows(world, 2, key, 2).await;
        let read = act(world, 0, Action::Read(key)).await;
        assert!(matches!(read, Outcome::Failed(_)), "{read:?}");
        world.cluster.apply(&Fault::Heal);
        world.settle().await;
        shows(world, 0, key, 2).await;
    });
}

fn metric(world: &World, machine: u32, name: &str) -> f64 {
    world
        .cluster
        .node(machine)
        .metrics()
        .get(name)
        .copied()
        .unwrap_or_default()
}

async fn until(world: &World, what: &str, mut holds: impl FnMut() -> bool) {
    let began = world.stopwatch.elapsed_ms();
    while !holds() {
        world.env.sleep(Duration::from_millis(10)).await;
        assert!(
            world.stopwatch.elapsed_ms() < began + 120_000,
            "{what}: {}",
            world.cluster.unsettled()
        );
    }
}

const MISSED: u32 = 100;

/// Isolates the last machine while the first one writes, until the first holds a hint for every key.
async fn miss(world: &World) {
    world.start().await.expect("a cluster comes up");
    act(
        world,
        0,
        Action::PutBlind(Key {
            space: Space::Sets,
            number: 0,
        }),
    )
    .await;
    until(world, "the cluster settles", || world.cluster.settled()).await;
    world.cluster.apply(&Fault::Isolate { node: 2 });
    let writer = world.cluster.node(0);
    for number in 0..MISSED {
        let put = writer
            .default_bucket()
            .put(format!("key {number}"), format!("value {number}"));
        put.await.expect("two of three owners have the value");
    }
    until(world, "every key has a hint", || {
        metric(world, 0, "hints_pending") == f64::from(MISSED)
    })
    .await;
}

async fn has_everything(world: &World, machine: u32) {
    let node = world.cluster.node(machine);
    for number in 0..MISSED {
        let held = node
            .default_bucket()
            .get(format!("key {number}"))
            .r(1)
            .await;
        assert_eq!(
            held.expect("the value is readable on this node"),
            Some(format!("value {number}").into())
        );
    }
}

#[test]
fn hints_alone_deliver_all_missed_writes() {
    World::run(plan(Durability::Interval), async |world| {
        miss(&world).await;
        let exchanged = |machine| metric(&world, machine, "anti_entropy_compared");
        let before: Vec<f64> = world.cluster.numbers().map(exchanged).collect();
        world.cluster.apply(&Fault::Heal);
        until(&world, "the cluster settles", || world.cluster.settled()).await;
        assert_eq!(
            world.cluster.numbers().map(exchanged).collect::<Vec<_>>(),
            before
        );
        assert!(metric(&world, 0, "hints_delivered") >= f64::from(MISSED));
        has_everything(&world, 2).await;
    });
}

#[test]
fn a_holder_of_hints_is_not_healthy_until_they_are_delivered() {
    World::run(plan(Durability::Interval), async |world| {
        miss(&world).await;
        // The owner is up again, but its hints are slow to arrive.
        world.cluster.apply(&Fault::Heal);
        world.cluster.network().set_link(
            "m0",
            "m2",
            ringkeep_wire::LinkQuality {
                delay_per_mb: Duration::from_secs(200),
                ..Default::default()
            },
        );
        let holder = world.cluster.node(0);
        let mut all_were_up = false;
        while metric(&world, 0, "hints_pending") > 0.0 {
            let status = holder.status().await.unwrap();
            assert!(
                status.health != "healthy" && status.notes.concat().contains(" hints for "),
                "{status:?}"
            );
            all_were_up |= status.members.iter().all(|member| member.state == "up");
            world.env.sleep(Duration::from_millis(10)).await;
        }
        assert!(all_were_up);
        until(&world, "the cluster settles", || world.cluster.settled()).await;
        assert_eq!(holder.status().await.unwrap().health, "healthy");
    });
}

#[test]
fn a_holder_killed_in_the_middle_of_delivery_loses_nothing() {
    World::run(plan(Durability::Interval), async |world| {
        miss(&world).await;
        // With a high latency, delivery takes several round trips.
        world.cluster.apply(&links(100));
        world.cluster.apply(&Fault::Heal);
        until(&world, "hints are being delivered", || {
            metric(&world, 0, "hints_delivered") > 0.0
        })
        .await;
        let left = metric(&world, 0, "hints_pending");
        assert!(
            left > 0.0,
            "no hint is left, so the kill would come too late"
        );
        world.cluster.apply(&Fault::Kill { node: 0 });
        world.cluster.apply(&Fault::Restart { node: 0 });
        until(&world, "the holder is back", || {
            world.cluster.live(0).is_some()
        })
        .await;
        let owed = metric(&world, 0, "hints_pending");
        let delivered = metric(&world, 0, "hints_delivered");
        assert!(
            owed + delivered >= left,
            "of {left} hints, {owed} are pending and {delivered} were delivered"
        );
        until(&world, "the cluster settles", || world.cluster.settled()).await;
        has_everything(&world, 2).await;
    });
}

#[test]
fn an_owner_whose_clock_is_a_day_ahead_gets_what_it_missed() {
    World::run(plan(Durability::Interval), async |world| {
        miss(&world).await;
        // A node does not adopt a sudden clock jump, but it accepts a wrong clock at startup.
        world.cluster.apply(&Fault::Skew {
            node: 2,
            ahead_ms: 86_400_000,
        });
        world.cluster.apply(&Fault::Kill { node: 2 });
        world.cluster.apply(&Fault::Restart { node: 2 });
        // No peer corrects its clock meanwhile.
        world.env.sleep(Duration::from_secs(3)).await;
        world.cluster.apply(&Fault::Heal);
        until(&world, "the cluster settles", || world.cluster.settled()).await;
        assert!(metric(&world, 2, "refused_stale_record") > 0.0);
        has_everything(&world, 2).await;
    });
}

#[test]
fn a_hint_for_a_former_owner_goes_to_the_present_owners() {
    play(plan(Durability::Interval), async |world| {
        let holder = world.cluster.node(0);
        holder
            .default_bucket()
            .put("key", "value")
            .w(3)
            .await
            .unwrap();
        until(world, "the cluster settles", || world.cluster.settled()).await;
        let partition = holder
            .topology()
            .expect("the node is a member")
            .partition_of(BucketId(0), b"key");
        let mut batch = Batch::new();
        batch.put(
            hint_key(NodeNumber(77), partition, Some((BucketId(0), b"key"))),
            Bytes::new(),
        );
        let engine = world.cluster.engine(0).expect("the machine runs");
        engine.apply(batch).unwrap();
        world.cluster.apply(&Fault::Kill { node: 0 });
        world.cluster.apply(&Fault::Restart { node: 0 });
        until(world, "the holder is back", || {
            world.cluster.live(0).is_some()
        })
        .await;
        until(world, "the cluster settles", || world.cluster.settled()).await;
        assert!(
            (metric(world, 0, "hints_delivered") - 2.0).abs() < 0.1,
            "both other owners receive the key"
        );
    });
}

#[test]
fn a_killed_member_is_down_everywhere_within_1500_ms() {
    for seed in 1..=20 {
        play(Plan::new(seed, 5, Durability::Interval), async |world| {
            world.cluster.apply(&Fault::Kill { node: 4 });
            world.env.sleep(Duration::from_millis(1_500)).await;
            for machine in 0..4 {
                let members = world.cluster.node(machine).status().await.unwrap().members;
                let states: Vec<_> = members.iter().map(|member| member.state.as_str()).collect();
                let down = states.iter().filter(|state| **state == "down").count();
                assert_eq!(down, 1, "seed {seed}, m{machine}: {states:?}");
            }
        });
    }
}
