//! Tests of cloned disks: a process that starts on an old image of a member's disk does not know that it lost
//! writes. The cluster must reject it.

use std::time::Duration;

use ringkeep_base::settings::Durability;
use ringkeep_simulation::World;
use ringkeep_simulation::cluster::Plan;
use ringkeep_simulation::faults::Fault;
use ringkeep_simulation::history::{Key, Outcome, Space};
use ringkeep_simulation::scenes::{act, play, shows, write};
use ringkeep_simulation::workload::Action;

const KEY: Key = Key {
    space: Space::Sets,
    number: 0,
};

async fn pause(world: &World) {
    world.env.sleep(Duration::from_secs(3)).await;
}

/// Takes an image of member 1's disk and then restarts the member `restarts` times. Members 0 and 1 then hold
/// a write that is missing in the image and on member 2.
async fn forget_by_an_image(world: &World, restarts: u32) {
    act(world, 0, Action::PutBlind(KEY)).await;
    pause(world).await;
    world.cluster.apply(&Fault::Image { node: 1 });
    for _ in 0..restarts {
        world.cluster.apply(&Fault::Kill { node: 1 });
        world.cluster.apply(&Fault::Restart { node: 1 });
        pause(world).await;
    }
    world.cluster.apply(&Fault::Isolate { node: 2 });
    write(world, 0, Action::PutBlind(KEY)).await;
    world.cluster.apply(&Fault::Isolate { node: 0 });
    world.cluster.network().heal_both("m1", "m2");
}

/// Checks that the cluster rejects the image and accepts the member's own disk.
fn is_refused_after(restarts: u32) {
    play(Plan::new(1, 3, Durability::Interval), async |world| {
        forget_by_an_image(world, restarts).await;
        world.cluster.apply(&Fault::Clone { node: 1 });
        pause(world).await;
        for machine in [1, 2] {
            let read = act(world, machine, Action::Read(KEY)).await;
            assert!(
                matches!(read, Outcome::Failed(_)),
                "m{machine} with the cloned disk, after {restarts}: {read:?}"
            );
        }
        world.cluster.apply(&Fault::Restart { node: 1 });
        pause(world).await;
        for machine in [1, 2] {
            shows(world, machine, KEY, 2).await;
        }
    });
}

#[test]
fn an_image_of_the_start_before_is_refused() {
    is_refused_after(1);
}

#[test]
fn an_image_of_an_earlier_start_is_refused() {
    is_refused_after(2);
}
