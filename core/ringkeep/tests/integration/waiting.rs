//! Queues, fair locks, rate limits and `get_or_set`. Most tests run on a paused clock, so their times are exact.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join_all};
use ringkeep::{Env, Error, ErrorKind, Node, QueueStats, ScanOptions, Settings, StrongBucket};
use ringkeep_base::env::WallClock;
use ringkeep_commands::{Command, pack};
use ringkeep_node::{NodeParts, internal};
use ringkeep_storage::{MemoryDisk, MemoryEngine};
use ringkeep_store::run_commands;
use ringkeep_testing::Cluster;
use ringkeep_wire::{Limits, TcpTransport};
use tokio::time::{Instant, sleep};

use super::strong::Paced;
use super::{TIMEOUT, patient, strong_cluster};

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

async fn alone_in(env: Env) -> (Node, StrongBucket) {
    let node = Node::open(Settings::default(), env).await.unwrap();
    let bucket = node.default_bucket().strong();
    (node, bucket)
}

#[tokio::test(start_paused = true)]
async fn a_queue_delivers_the_oldest_job_first_and_buries_it_after_its_attempts() {
    let (_node, db) = alone_in(Paced::env()).await;
    let mail = db.queue("mail").max_attempts(2);
    mail.push("later").delay(ms(60_000)).await.unwrap();
    let first = mail.push("a").await.unwrap();
    let began = Instant::now();
    mail.push("b").await.unwrap();
    for attempt in 1..=2 {
        let job = mail.claim().await.unwrap().unwrap();
        assert_eq!((job.id(), job.attempts()), (&*first, attempt));
        job.release(Duration::ZERO).await.unwrap();
    }
    sleep(ms(70)).await;
    assert_eq!(
        mail.stats().await.unwrap(),
        QueueStats {
            waiting: 2,
            claimed: 0,
            dead: 1,
            age: ms(70)
        }
    );
    let held = mail.claim().ttl(ms(300)).await.unwrap().unwrap();
    let job = mail.claim().wait(TIMEOUT).await.unwrap().unwrap();
    assert_eq!(
        (held.value(), job.value(), began.elapsed()),
        (&"b".into(), &"later".into(), ms(60_000))
    );
    join_all([held.done(), job.done()])
        .await
        .into_iter()
        .for_each(Result::unwrap);
    let dead = mail.dead(None, 10).await.unwrap();
    assert_eq!(
        (dead.len(), &dead[0].value, dead[0].attempts),
        (1, &"a".into(), 2)
    );
    assert_eq!(mail.dead(Some(&first), 10).await.unwrap(), []);
    assert!(mail.requeue(&first).await.unwrap() && !mail.discard(&first).await.unwrap());
    let job = mail.claim().await.unwrap().unwrap();
    assert_eq!((job.attempts(), job.done().await.is_ok()), (1, true));
    assert_eq!(mail.stats().await.unwrap(), QueueStats::default());
    assert_eq!(
        db.queues(9).await.unwrap(),
        [("mail".into(), QueueStats::default())]
    );
    assert_eq!(
        db.count(ScanOptions::default()).await.unwrap(),
        0,
        "inner records are hidden"
    );
}

/// A wall clock that a test can set back.
#[derive(Debug)]
struct Stepping(Instant, AtomicU64);

impl WallClock for Stepping {
    fn unix_ms(&self) -> u64 {
        1_700_000_000_000 + u64::try_from(self.0.elapsed().as_millis()).unwrap()
            - self.1.load(Ordering::Relaxed)
    }
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_goes_back_holds_up_neither_jobs_nor_limited_calls() {
    let clock = Arc::new(Stepping(Instant::now(), AtomicU64::new(0)));
    let (_node, db) = alone_in(Paced::env().with_wall(Arc::clone(&clock) as _)).await;
    let mail = db.queue("mail");
    mail.push("before").await.unwrap();
    assert!(db.rate_limit("api", 1, ms(1_000)).await.unwrap().allowed);
    clock.1.store(3_600_000, Ordering::Relaxed);
    sleep(ms(60_000)).await;
    mail.push("after").delay(ms(500)).await.unwrap();
    for value in ["before", "after"] {
        let job = mail.claim().wait(ms(1_000)).await.unwrap().unwrap();
        assert_eq!(
            (job.value(), job.done().await.is_ok()),
            (&value.into(), true)
        );
    }
    sleep(
        db.rate_limit("api", 1, ms(1_000))
            .await
            .unwrap()
            .retry_after
            .min(ms(1_000)),
    )
    .await;
    assert!(db.rate_limit("api", 1, ms(1_000)).await.unwrap().allowed);
}

#[tokio::test(start_paused = true)]
async fn a_rate_limit_allows_a_burst_and_then_its_rate_and_a_refusal_writes_nothing() {
    let (node, db) = alone_in(Paced::env()).await;
    let call = |cost| db.rate_limit("user", 4, ms(2_000)).cost(cost);
    assert_eq!(
        (
            call(3).await.unwrap().remaining,
            call(0).await.unwrap().remaining
        ),
        (1, 1)
    );
    let before = internal::engine_of(&node).stats().applied;
    let refused = call(2).await.unwrap();
    assert_eq!(
        (refused.allowed, refused.remaining, refused.retry_after),
        (false, 1, ms(500))
    );
    assert_eq!(internal::engine_of(&node).stats().applied, before);
    assert!(
        db.rate_limit("user", 4, ms(9_000))
            .cost(4)
            .await
            .unwrap()
            .allowed,
        "periods count apart"
    );
    sleep(ms(500)).await;
    assert!(call(2).await.unwrap().allowed && !call(1).await.unwrap().allowed);
    for (limit, per, cost) in [
        (0, 1, 0),
        (1, 0, 1),
        (1, 1, 2),
        (u64::MAX, 1, 1),
        (1, u64::MAX, 1),
    ] {
        let error = db
            .rate_limit("user", limit, ms(per))
            .cost(cost)
            .await
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidArgument, "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn waiters_get_the_permits_in_order_and_at_once_although_some_give_up() {
    let (_node, db) = alone_in(Paced::env()).await;
    let began = Instant::now();
    let take = async |number: u64| {
        sleep(ms(number)).await;
        let lock = db
            .lock("gpu")
            .permits(2)
            .wait(ms(if number == 2 { 50 } else { 9_000 }))
            .into_future();
        let lock = tokio::time::timeout(ms(if number == 3 { 50 } else { 9_000 }), lock)
            .await
            .ok()?
            .ok()?;
        let at = began.elapsed().as_millis();
        sleep(ms(100)).await;
        lock.release().await.ok().map(|()| at)
    };
    assert_eq!(
        join_all((0..7).map(take)).await,
        [
            Some(0),
            Some(1),
            None,
            None,
            Some(100),
            Some(101),
            Some(200)
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn one_caller_computes_a_missing_value_and_the_next_one_if_it_fails() {
    let (_node, db) = alone_in(Paced::env()).await;
    let runs = Arc::new(AtomicU64::new(0));
    let get = |_| {
        let runs = Arc::clone(&runs);
        let compute = async move || {
            sleep(ms(15_000)).await;
            let is_first = runs.fetch_add(1, Ordering::Relaxed) == 0;
            if is_first {
                Err(Error::invalid("broken"))
            } else {
                Ok(Bytes::from("report"))
            }
        };
        db.get_or_set("report", compute)
            .ttl(ms(60_000))
            .into_future()
    };
    let values = join_all((0..20).map(get))
        .await
        .into_iter()
        .flatten()
        .count();
    assert_eq!((values, runs.load(Ordering::Relaxed)), (19, 2));
}

#[tokio::test(start_paused = true)]
async fn a_slow_transaction_gets_its_turn_beside_a_fast_writer_and_pushes_once() {
    let (_node, db) = alone_in(Paced::env()).await;
    let mut runs = 0;
    let slow = db.transaction(async |t| {
        runs += 1;
        let seen = t.get("{a}count").await?.unwrap_or_default();
        sleep(ms(50)).await;
        t.put("{a}copy", seen);
        t.push("{a}mail", "copied", Duration::ZERO);
        Ok(())
    });
    let fast = async {
        for _ in 0..400 {
            db.incr("{a}count", 1).await.unwrap();
            sleep(ms(1)).await;
        }
    };
    join(slow, fast).await.0.unwrap();
    assert_eq!(
        (runs, db.queue("{a}mail").stats().await.unwrap().waiting),
        (4, 1)
    );
}

#[tokio::test]
async fn thousands_of_waiters_share_a_poll_survive_their_leader_and_end_at_close() {
    let cluster = Cluster::start(strong_cluster()).await.unwrap();
    let workers = cluster.client().await.unwrap();
    let producer = cluster.client().await.unwrap();
    let mail = producer.default_bucket().strong().queue("mail");
    let mut waiting = Vec::new();
    for number in 0..2_000 {
        waiting.push(tokio::spawn(
            workers
                .default_bucket()
                .strong()
                .queue("mail")
                .claim()
                .wait(TIMEOUT * 9)
                .into_future(),
        ));
        if number % 100 == 0 {
            workers
                .default_bucket()
                .strong()
                .queue("mail")
                .stats()
                .await
                .unwrap();
        }
    }
    for node in 0..3 {
        cluster.kill(node).await.unwrap();
        let id = mail.push("job").await.unwrap();
        let (job, _, rest) = futures_util::future::select_all(waiting).await;
        let job = job.unwrap().unwrap().unwrap();
        assert_eq!(job.id(), id);
        job.done().await.unwrap();
        waiting = rest;
        for survivor in (0..3).filter(|survivor| *survivor != node) {
            let metrics = cluster.node(survivor).unwrap().metrics();
            let refused = metrics["requests_refused_overloaded"];
            assert!(refused == 0.0, "the waiters have asked all at once");
        }
        cluster.restart(node).await.unwrap();
        cluster.settle(TIMEOUT).await.unwrap();
    }
    workers.close(None).await.unwrap();
    for ended in join_all(waiting).await {
        assert_eq!(ended.unwrap().unwrap_err().kind(), ErrorKind::Closed);
    }
}

#[tokio::test]
async fn a_job_costs_the_same_in_a_long_queue_and_after_many_have_passed() {
    let env = Paced::env();
    let settings = patient();
    let disk = MemoryDisk::faithful();
    let engine = Arc::new(MemoryEngine::open(&disk, settings.durability).unwrap());
    let transport = Arc::new(TcpTransport::new(&env, Limits::of(&settings)));
    let node = internal::open_with(NodeParts {
        settings,
        env,
        engine,
        transport,
        objects: None,
        set_aside: None,
    })
    .await
    .unwrap();
    let mail = node.default_bucket().strong().queue("mail");
    let pass = async |count| {
        let before = disk.bytes_read();
        for _ in 0..count {
            mail.push("job").await.unwrap();
            mail.claim().await.unwrap().unwrap().done().await.unwrap();
        }
        disk.bytes_read() - before
    };
    let short = pass(100).await;
    for _ in 0..5_000 {
        mail.push("job").await.unwrap();
    }
    pass(5_000).await;
    let long = pass(100).await;
    assert!(short > 0 && long < 2 * short, "{long} bytes after {short}");
}

#[tokio::test(start_paused = true)]
async fn the_callers_of_a_function_that_keeps_failing_go_on_together() {
    let (_node, db) = alone_in(Paced::env()).await;
    let began = Instant::now();
    let fail = async || {
        sleep(ms(1_000)).await;
        Err(Error::invalid("broken"))
    };
    join_all((0..20).map(|_| db.get_or_set("report", fail).into_future())).await;
    assert_eq!(began.elapsed(), ms(3_000));
}

#[tokio::test(start_paused = true)]
async fn a_write_or_a_delete_keeps_a_computed_value_from_being_stored() {
    let (_node, db) = alone_in(Paced::env()).await;
    for way in 0..4 {
        let slow = async || {
            sleep(ms(1_000)).await;
            Ok(Bytes::from("old"))
        };
        let change = async {
            sleep(ms(100)).await;
            match way {
                0 => drop(db.delete("k").await.unwrap()),
                1 => drop(db.delete("k").if_present().await.unwrap_err()),
                2 => drop(db.clear(ScanOptions::default()).await.unwrap()),
                _ => drop(db.put("k", "brief").ttl(ms(10)).await.unwrap()),
            }
        };
        assert_eq!(
            join(db.get_or_set("k", slow).into_future(), change)
                .await
                .0
                .unwrap(),
            "old"
        );
        assert_eq!(db.get("k").await.unwrap(), None, "{way}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_answer_of_a_queue_depends_on_its_cleanup() {
    let (_node, db) = alone_in(Paced::env()).await;
    let mut ids = std::collections::BTreeSet::new();
    for name in ["stats", "dead", "claim"] {
        for number in 0..500 {
            assert!(ids.insert(db.queue(name).push("job").await.unwrap()));
            // A worker that never renews its lease. For 300 jobs, it is the last attempt.
            let claim = pack([number, 1_000, 1 + number / 300, 0]);
            run_commands(
                &db,
                [Command::Claim.call([name.into(), claim, pack([0; 3])])].into(),
                None,
            )
            .await
            .unwrap();
        }
    }
    sleep(ms(2_000)).await;
    let stats = db.queue("stats").stats().await.unwrap();
    assert_eq!((stats.waiting, stats.claimed, stats.dead), (200, 0, 300));
    assert_eq!(db.queue("dead").dead(None, 1_000).await.unwrap().len(), 300);
    assert!(db.queue("claim").claim().await.unwrap().is_some());
    assert_eq!(db.delete_queue("stats", None).await.unwrap(), 500);
    assert_eq!(db.queues(9).await.unwrap().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn close_waits_for_the_job_of_a_worker_and_ends_its_loop() {
    let (node, db) = alone_in(Paced::env()).await;
    let mail = db.queue("mail");
    join_all(["a", "b"].map(|value| mail.push(value).into_future())).await;
    let worker = async {
        let mut done = 0;
        while let Some(job) = mail.jobs().next().await.unwrap() {
            sleep(ms(1_000)).await;
            job.done().await.unwrap();
            done += 1;
        }
        done
    };
    let close = async {
        sleep(ms(100)).await;
        node.close(None).await.unwrap();
    };
    assert_eq!(join(worker, close).await.0, 1);
}

#[tokio::test(start_paused = true)]
async fn a_stop_is_no_attempt_unless_the_job_stops_all_its_workers() {
    let (_node, db) = alone_in(Paced::env()).await;
    let mail = db.queue("mail").max_attempts(1);
    mail.push("job").await.unwrap();
    for _ in 0..26 {
        mail.claim().await.unwrap().unwrap().stop().await.unwrap();
    }
    assert_eq!(mail.stats().await.unwrap().dead, 1);
}
