//! A careless platform, total losses and lost majorities, with a bucket that is slow, fails and loses its answers.
//! `RINGKEEP_SEEDS=n` sets the number of runs, and `RINGKEEP_SEED_FIRST=s` the first one.

use std::time::Duration;

use futures_util::future::join_all;
use ringkeep_archive::ObjectFaults;
use ringkeep_simulation::deployment::{Deployment, GRACE};
use ringkeep_simulation::platform::Platform;

use crate::archive::SECOND;
use crate::seeds::{on_all_threads, seeds};

#[derive(Clone, Copy, Debug)]
enum Step {
    Roll,
    BadRelease,
    LoseMachine,
    Split,
    Pause,
    FailLookups,
    CutOffBucket,
    AddRival,
    CloseAll,
    KillAll,
    LoseMajority,
    LoseContact,
}

const DEPLOYMENTS: [Step; 3] = [Step::Roll, Step::BadRelease, Step::LoseMachine];
/// Faults that must cost no write and no member.
const FAULTS: [Step; 5] = [
    Step::Split,
    Step::Pause,
    Step::FailLookups,
    Step::CutOffBucket,
    Step::AddRival,
];
const DISASTERS: [Step; 4] = [
    Step::CloseAll,
    Step::KillAll,
    Step::LoseMajority,
    Step::LoseContact,
];

fn index_below(app: &Deployment, bound: usize) -> usize {
    usize::try_from(app.env.random_below(bound as u64)).unwrap()
}

fn random_faults(app: &Deployment) -> ObjectFaults {
    ObjectFaults {
        latency: Duration::from_millis(app.env.random_below(800)),
        fail_percent: app.env.random_below(15),
        lost_answer_percent: app.env.random_below(15),
        late_percent: app.env.random_below(10),
        late_by: Duration::from_millis(app.env.random_below(60_000)),
        conflict_percent: app.env.random_below(10),
        ..ObjectFaults::default()
    }
}

/// Closes all replicas. Only an error of `close` excuses a loss.
async fn close_all(app: &Deployment) {
    let span = app.span().await;
    let reach = app.reported_reach().await;
    let close = async |replica: u32| {
        app.env
            .sleep(Duration::from_millis(app.env.random_below(3_000)))
            .await;
        let closed = app.node(replica).close(Some(GRACE)).await;
        app.lose(&[replica]);
        closed
    };
    let closed = join_all(app.running().into_iter().map(close)).await;
    if closed.iter().any(Result::is_err) {
        app.journal.allow_loss(span, reach);
    }
}

/// Waits until the archive has caught up after the last fault. A loss of over a minute needs an operator.
async fn allow_loss_of_small_lag(app: &Deployment) {
    let deadline = app.env.deadline(SECOND * 60);
    loop {
        let reach = app.reported_reach().await;
        if app.stopwatch.elapsed_ms() - reach.strong_ms.min(reach.eventual_ms) < 60_000 {
            return app.journal.allow_loss(app.span().await, reach);
        }
        app.require(!deadline.passed(), "the archive catches up")
            .await;
        app.env.sleep(SECOND).await;
    }
}

/// Kills all replicas but this many.
async fn kill_all_but(app: &Deployment, survivors: usize) {
    allow_loss_of_small_lag(app).await;
    let mut lost = app.running();
    for _ in 0..survivors {
        lost.remove(index_below(app, lost.len()));
    }
    app.lose(&lost);
}

/// Lets a fault hit some replicas for up to three minutes. The partitions that keep a majority serve all the time.
async fn disturb(app: &Deployment, step: Step) {
    let span = app.span().await;
    let all = app.running();
    let mut others = all.clone();
    let count = 1 + index_below(app, all.len() / 2);
    let hit = Vec::from_iter((0..count).map(|_| others.remove(index_below(app, others.len()))));
    let mut absent = &hit[..];
    let mut rivals = Vec::new();
    match step {
        Step::Split => app.split_off(&hit),
        Step::Pause => hit
            .iter()
            .for_each(|replica| app.pause_switch(*replica).begin()),
        Step::FailLookups => {
            all.iter().for_each(|replica| app.list(*replica, false));
            app.split_off(&hit);
        }
        Step::CutOffBucket => {
            hit.iter()
                .for_each(|replica| app.cut_off_bucket(*replica, true));
            absent = &[];
        }
        _ => {
            rivals.extend(app.add_other_set().await);
            absent = &[];
        }
    }
    tokio::select! {
        biased;
        _ = app.require_service_without(others[0], absent) => {}
        () = app.env.sleep(Duration::from_millis(app.env.random_below(180_000))) => {}
    }
    app.lose(&rivals);
    app.network.heal_all();
    for replica in all {
        app.list(replica, true);
        app.cut_off_bucket(replica, false);
        app.pause_switch(replica).end();
    }
    app.env.sleep(SECOND * 10).await;
    app.require(app.span().await == span, "no recovery").await;
}

/// Cuts all replicas but one off from it, from the bucket and from the name, until they are declared dead. Each write
/// that they acknowledge meanwhile must be served or set aside.
async fn lose_contact(app: &Deployment) {
    let span = app.span().await;
    allow_loss_of_small_lag(app).await;
    let began_ms = app.stopwatch.elapsed_ms();
    let mut hit = app.running();
    hit.remove(index_below(app, hit.len()));
    app.split_off(&hit);
    for replica in &hit {
        app.cut_off_bucket(*replica, true);
        app.list(*replica, false);
    }
    app.await_recovery(span).await;
    app.env
        .sleep(Duration::from_millis(app.env.random_below(60_000)))
        .await;
    for replica in &hit {
        app.cut_off_bucket(*replica, false);
        app.list(*replica, true);
    }
    app.network.heal_all();
    app.env.sleep(SECOND * 30).await;
    app.settle().await;
    app.objects.set_faults(ObjectFaults::default());
    app.check_set_aside(began_ms..app.stopwatch.elapsed_ms() - 5_000)
        .await;
}

async fn take(app: &Deployment, step: Step) {
    let replicas = app.running().len();
    let span = app.span().await;
    let generation = app.head().await.generation;
    let platform = Platform::new(app);
    match step {
        Step::Roll => return platform.roll().await,
        Step::BadRelease => return platform.ship_bad_release().await,
        Step::LoseMachine => return platform.lose_machine().await,
        Step::Split | Step::Pause | Step::FailLookups | Step::CutOffBucket | Step::AddRival => {
            return disturb(app, step).await;
        }
        Step::LoseContact => {
            lose_contact(app).await;
            let has_stayed = app.head().await.generation == generation;
            return app
                .require(has_stayed, "the survivor keeps its cluster")
                .await;
        }
        Step::CloseAll => close_all(app).await,
        Step::KillAll => kill_all_but(app, 0).await,
        Step::LoseMajority => kill_all_but(app, 1).await,
    }
    let missing = replicas - app.running().len();
    app.add_many(u32::try_from(missing).unwrap()).await;
    if missing == replicas {
        app.await_generation(generation + 1).await;
    } else {
        app.await_recovery(span).await;
    }
}

/// Returns the history of the application, and the names and sizes of all objects.
fn run(seed: u64, rounds: u32) -> String {
    let replicas = 3 + u32::try_from(seed % 3).unwrap();
    Deployment::run_archived(
        seed,
        replicas,
        |_| {},
        async |app| {
            for _ in 0..rounds {
                for steps in [&DEPLOYMENTS[..], &FAULTS, &DISASTERS] {
                    let step = steps[index_below(app, steps.len())];
                    let faults = random_faults(app);
                    println!(
                        "seed {seed}, at {:?}: {step:?} with {faults:?}",
                        app.stopwatch.elapsed()
                    );
                    app.objects.set_faults(faults);
                    Box::pin(take(app, step)).await;
                    app.settle_and_check(&format!("{step:?} has ended")).await;
                    app.env
                        .sleep(SECOND * 2 + Duration::from_millis(app.env.random_below(15_000)))
                        .await;
                }
            }
            let mut history = app.journal.history();
            for (name, bytes) in app.objects.contents() {
                history += &format!("\n{name}: {} bytes", bytes.len());
            }
            history
        },
    )
}

#[test]
fn a_careless_platform_and_a_faulty_bucket_lose_at_most_the_lag() {
    let failed = on_all_threads(seeds(3, 24), |seed| {
        std::panic::catch_unwind(|| run(seed, 2))
            .is_err()
            .then_some(seed)
    });
    let failed: Vec<_> = failed.into_iter().flatten().collect();
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
}

/// The survivor still has the connections with which it has joined, and the others remove it meanwhile.
#[test]
fn a_member_that_has_recovered_ignores_its_removal_in_the_earlier_era() {
    run(13, 1);
}

#[test]
fn a_former_member_creates_a_cluster_if_the_one_that_has_admitted_it_dies() {
    Deployment::run_archived(
        1,
        4,
        |_| {},
        async |app| {
            let members = || app.node(0).topology().unwrap().members.len();
            let deadline = app.env.deadline(SECOND * 600);
            let until = async |holds: &dyn Fn() -> bool| {
                while !holds() {
                    assert!(!deadline.passed());
                    app.env.sleep(Duration::from_millis(1)).await;
                }
            };
            app.split_off(&[3]);
            until(&|| members() == 3).await;
            app.allow_loss_of_lag().await;
            app.slow_down_bucket(3, SECOND);
            app.network.heal_all();
            until(&|| members() == 4).await;
            app.env.sleep(SECOND / 5).await;
            assert!(
                app.node(3).topology().is_none(),
                "it still sets writes aside"
            );
            app.lose(&[0, 1, 2]);
            app.slow_down_bucket(3, Duration::ZERO);
            app.add_many(2).await;
            app.await_generation(2).await;
            app.settle().await;
        },
    );
}

#[test]
fn the_same_seed_gives_the_same_history() {
    let first = run(3, 1);
    let second = run(3, 1);
    for (number, (one, other)) in first.lines().zip(second.lines()).enumerate() {
        assert_eq!(one, other, "line {number}");
    }
    assert_eq!(first.len(), second.len());
}
