//! Scripted scenarios that random runs rarely hit. A correct cluster brings back no deleted or lost data in
//! them; the tests of planted bugs use them to show that a broken one does.

use std::time::Duration;

use ringkeep_causality::{Record, decode};
use ringkeep_storage::Engine;
use ringkeep_storage::key::{DATA, split_data_key};

use crate::World;
use crate::checkers::check;
use crate::client::Client;
use crate::cluster::Plan;
use crate::faults::Fault;
use crate::history::{Key, Outcome, Space};
use crate::workload::Action;

/// Long enough for garbage collection to finish if records live for seconds.
pub const LONG: Duration = Duration::from_secs(60);

/// Performs one action at a machine and returns its answer.
///
/// # Panics
/// If the machine is down.
pub async fn act(world: &World, machine: u32, action: Action) -> Outcome {
    let mut client = Client::new(machine, world.cluster.clone(), world.recorder.clone());
    let host = world.cluster.inside(machine).expect("the machine runs");
    client.act(action, &host).await;
    let history = world.recorder.book().history;
    let own = history
        .operations()
        .iter()
        .rfind(|one| one.client == machine);
    own.expect("the client has sent a request").outcome.clone()
}

/// Starts an action at a machine in the background.
///
/// # Panics
/// If the machine is down.
pub fn begin(world: &World, client: u32, machine: u32, action: Action) {
    let mut client = Client::new(client, world.cluster.clone(), world.recorder.clone());
    let host = world.cluster.inside(machine).expect("the machine runs");
    world
        .env
        .spawn(async move { client.act(action, &host).await });
}

/// Performs a write that must be acknowledged.
///
/// # Panics
/// If it fails.
pub async fn write(world: &World, machine: u32, action: Action) {
    let result = act(world, machine, action).await;
    assert!(
        matches!(result, Outcome::Written { .. }),
        "m{machine} {action:?}: {result:?}"
    );
}

/// Reads a key that must have this number of values.
///
/// # Panics
/// If it has another number.
pub async fn shows(world: &World, machine: u32, key: Key, values: usize) {
    let read = act(world, machine, Action::Read(key)).await;
    let shown = matches!(&read, Outcome::Shown { siblings, .. } if siblings.len() == values);
    assert!(
        shown,
        "m{machine} {key}: {read:?} instead of {values} values"
    );
}

/// Returns all events so far.
#[must_use]
pub fn log(world: &World) -> String {
    world.recorder.book().log.join("\n")
}

/// Starts a cluster, writes a first key, and waits until the members know each other.
///
/// # Panics
/// If a node cannot start.
pub async fn start_cluster(world: &World) {
    world.start().await.expect("no fault is active");
    act(
        world,
        0,
        Action::PutBlind(Key {
            space: Space::Sets,
            number: 99,
        }),
    )
    .await;
    world.env.sleep(Duration::from_secs(2)).await;
}

/// Runs a scenario in a new cluster whose members know each other, and checks the history afterwards.
///
/// # Panics
/// If a promise is broken.
pub fn play(plan: Plan, scene: impl AsyncFnOnce(&World)) {
    World::run(plan, async |world| {
        start_cluster(&world).await;
        scene(&world).await;
        let broken = check(&world.recorder.book().history);
        assert!(broken.is_empty(), "{broken:?}\n{}", log(&world));
    });
}

/// Returns the records of a key on all running machines, from all copies.
///
/// # Panics
/// If an engine cannot be read.
#[must_use]
pub fn held(world: &World, key: Key) -> Vec<(u32, Record)> {
    let mut held = Vec::new();
    for machine in world.cluster.numbers() {
        let Some(engine) = world.cluster.engine(machine) else {
            continue;
        };
        for (stored, record) in engine
            .scan(&[DATA], &[DATA + 1], 10_000, usize::MAX)
            .expect("memory can be read")
            .items
        {
            let parts = split_data_key(&stored).expect("a node wrote it");
            let same = parts.key == format!("k{}", key.number);
            if same && Space::of_bucket(parts.bucket.0) == Some(key.space) {
                held.push((machine, decode(&record).expect("a node wrote it")));
            }
        }
    }
    held
}

/// Returns the first key of a space whose owners satisfy `wanted`.
///
/// # Panics
/// If none of the first 1000 keys does.
#[must_use]
pub fn key_where(world: &World, space: Space, wanted: impl Fn(&[u32]) -> bool) -> Key {
    let mut keys = (0..1_000).map(|number| Key { space, number });
    keys.find(|key| wanted(&world.replicas(*key).0))
        .expect("one of many keys has these owners")
}

/// Reads a key while it is being written, then cuts the power of all machines. Fsyncs are slow.
pub async fn power_failure_after_a_read(world: &World) {
    let key = Key {
        space: Space::Siblings,
        number: 0,
    };
    let pause = async |ms| world.env.sleep(Duration::from_millis(ms)).await;
    world.cluster.slow_syncs(30);
    begin(world, 10, 0, Action::PutBlind(key));
    pause(world.plan.seed % 40).await;
    act(world, 1, Action::Read(key)).await;
    pause(world.plan.seed / 40).await;
    for node in world.cluster.numbers() {
        world.cluster.apply(&Fault::Crash { node, random: 0 });
    }
    for node in world.cluster.numbers() {
        world.cluster.apply(&Fault::Restart { node });
    }
    world.settle().await;
    act(world, 2, Action::Read(key)).await;
}

/// Deletes a key many times with the context of its first value, which a second one has replaced. Returns the
/// key.
///
/// # Panics
/// If a write fails.
pub async fn deletes_by_an_old_context(world: &World) -> Key {
    let carts = || world.cluster.node(0).bucket(Space::Siblings.name());
    let old = carts()
        .put("k0", "first")
        .await
        .expect("no fault is active");
    carts()
        .put("k0", "second")
        .await
        .expect("no fault is active");
    for _ in 0..250 {
        carts()
            .delete("k0")
            .context(old.context())
            .await
            .expect("no fault is active");
    }
    Key {
        space: Space::Siblings,
        number: 0,
    }
}

/// Deletes a key without a context, at an owner that has missed its value. Returns the key.
pub async fn delete_at_an_owner_without_the_value(world: &World) -> Key {
    let key = Key {
        space: Space::Siblings,
        number: 0,
    };
    world.cluster.apply(&Fault::Cut { from: 1, to: 0 });
    write(world, 1, Action::PutBlind(key)).await;
    world.cluster.apply(&Fault::Heal);
    write(world, 0, Action::DeleteBlind(key)).await;
    world.settle().await;
    key
}

/// Delivers a write to one owner only after a delete that covers it, but within the maximum age of a record.
pub async fn late_record(world: &World) -> Key {
    let key = key_where(world, Space::Siblings, |owners| owners.first() == Some(&1));
    let delay_ms = world.plan.record_age_max_ms.saturating_sub(500);
    world.cluster.apply(&Fault::Link {
        from: 0,
        to: 2,
        delay_ms,
        lost_per_million: 0,
    });
    act(world, 0, Action::PutBlind(key)).await;
    act(world, 1, Action::DeleteSeen(key)).await;
    world.env.sleep(LONG).await;
    world.cluster.apply(&Fault::Heal);
    act(world, 2, Action::Read(key)).await;
    key
}

/// Isolates a fallback node that holds a write, and deletes that write. Returns the key and its number of
/// copies while the fallback was isolated.
///
/// # Panics
/// If no fallback took the write.
pub async fn stranded_fallback(world: &World) -> (Key, usize) {
    let key = Key {
        space: Space::Sloppy,
        number: 0,
    };
    let (owners, _) = world.replicas(key);
    let [first, second, third] = owners[..] else {
        return (key, 0);
    };
    act(world, first, Action::PutBlind(key)).await;
    world.cluster.apply(&Fault::Kill { node: third });
    world.env.sleep(Duration::from_secs(5)).await;
    act(world, first, Action::PutBlind(key)).await;
    let mut holders = held(world, key).into_iter().map(|(machine, _)| machine);
    let fallback = holders
        .find(|machine| !owners.contains(machine))
        .expect("a fallback accepted the write");
    world.cluster.apply(&Fault::Isolate { node: fallback });
    world.cluster.apply(&Fault::Restart { node: third });
    world.env.sleep(Duration::from_secs(20)).await;
    act(world, second, Action::DeleteSeen(key)).await;
    world.env.sleep(LONG).await;
    let meanwhile = held(world, key).len();
    world.cluster.apply(&Fault::Heal);
    world.env.sleep(LONG).await;
    // This owner was down, so the fallback still had to hand the write over to it.
    act(world, third, Action::Read(key)).await;
    (key, meanwhile)
}
