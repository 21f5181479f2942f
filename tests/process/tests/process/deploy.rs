//! Deployments of a web application under constant writes, without an operator. No acknowledged write is lost, and
//! every increment counts once. Replicas with gunicorn and with Node.js alternate in one cluster.
//! `RINGKEEP_ROUNDS=n` repeats each test n times, also with one application alone.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ringkeep_process::deployment::{Answer, App, Deployment, Service, request, until};
use ringkeep_process::{Failure, value_of};

const WRITERS: usize = 3;
/// The counters of each writer, so that many partitions have one.
const COUNTERS: usize = 16;
/// A writer gives up after this time, for example on a paused replica.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Each step of a test ends after this many further writes.
const WRITES_PER_STEP: usize = 50;
/// With these settings, only a member that hands over its data gets out of the cluster during a test.
const GRACEFUL: [(&str, &str); 4] = [
    ("RINGKEEP_PROBATION_MS", "3000"),
    ("RINGKEEP_EXPECT", "1"),
    ("RINGKEEP_REMOVE_AFTER_MS", "3600000"),
    ("RINGKEEP_TIMEOUTS_CLOSE_MS", "150000"),
];

/// The increments of a counter that only one writer changes.
#[derive(Default, Debug)]
struct Counter {
    acknowledged: u64,
    unknown: u64,
    /// The last sum that an increment has returned.
    last: u64,
}

impl Counter {
    /// Whether the counter may have this value: an increment with an unknown outcome counts once or not at all.
    fn allows(&self, value: u64) -> bool {
        (self.last.max(self.acknowledged)..=self.acknowledged + self.unknown).contains(&value)
    }
}

/// The answers that a writer has received.
#[derive(Default)]
struct History {
    /// The keys that were put, and whether that was acknowledged. Refused ones are missing.
    keys: BTreeMap<String, bool>,
    counters: BTreeMap<String, Counter>,
    /// The reasons of the requests that failed.
    errors: Vec<String>,
}

impl History {
    fn note_put(&mut self, key: String, answer: &Answer) {
        if !matches!(answer, Answer::Refused(_)) {
            self.keys.insert(key, matches!(answer, Answer::Done(_)));
        }
    }

    fn note_incr(&mut self, key: &str, answer: &Answer) -> Result<(), Failure> {
        let counter = self.counters.entry(key.to_owned()).or_default();
        match answer {
            Answer::Done(sum) => {
                let sum = sum.parse()?;
                counter.acknowledged += 1;
                if sum == counter.last || !counter.allows(sum) {
                    return Err(
                        format!("an increment of {key} returned {sum} after {counter:?}").into(),
                    );
                }
                counter.last = sum;
            }
            Answer::Unknown(_) => counter.unknown += 1,
            Answer::Refused(_) => {}
        }
        Ok(())
    }

    /// Compares the history with all keys and values of the cluster.
    fn verify(&self, scan: &str) -> Result<(), Failure> {
        let mut stored: BTreeMap<_, _> = scan
            .lines()
            .filter_map(|line| line.split_once(' '))
            .collect();
        for (key, counter) in &self.counters {
            let value = stored.remove(key.as_str()).unwrap_or("0").parse()?;
            if !counter.allows(value) {
                return Err(format!("{key} is {value} after {counter:?}").into());
            }
        }
        for (key, is_acknowledged) in &self.keys {
            let value = stored.remove(key.as_str());
            if value.map_or(*is_acknowledged, |value| value != value_of(key)) {
                return Err(format!("{key} was written, but is {value:?}").into());
            }
        }
        stored.keys().next().map_or(Ok(()), |key| {
            Err(format!("{key} was refused, but is stored").into())
        })
    }
}

/// Threads that put new keys and increment counters through all replicas in service.
#[derive(Default)]
struct Writers {
    threads: Vec<JoinHandle<Result<History, Failure>>>,
    acknowledged: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

impl Writers {
    fn start(service: &Service) -> Result<Self, Failure> {
        let mut writers = Self::default();
        for writer in 0..WRITERS {
            let service = Arc::clone(service);
            let count = Arc::clone(&writers.acknowledged);
            let stop = Arc::clone(&writers.stop);
            writers.threads.push(
                std::thread::Builder::new()
                    .spawn(move || write(writer, &service, &count, &stop))?,
            );
        }
        Ok(writers)
    }

    /// Waits until more writes were acknowledged, or a writer has found a fault.
    fn progress(&self) -> Result<(), Failure> {
        let goal = self.acknowledged.load(Ordering::Relaxed) + WRITES_PER_STEP;
        until("more writes", || {
            let count = self.acknowledged.load(Ordering::Relaxed);
            let is_over = count >= goal || self.threads.iter().any(JoinHandle::is_finished);
            is_over.then_some(()).ok_or(format!("{count} of {goal}"))
        })
    }

    fn end(mut self) -> Result<History, Failure> {
        self.stop.store(true, Ordering::Relaxed);
        let mut all = History::default();
        for thread in std::mem::take(&mut self.threads) {
            let History {
                keys,
                counters,
                errors,
            } = thread.join().map_err(|_panic| "a writer panicked")??;
            all.keys.extend(keys);
            all.counters.extend(counters);
            all.errors.extend(errors);
        }
        Ok(all)
    }
}

fn write(
    writer: usize,
    service: &Service,
    count: &AtomicUsize,
    stop: &AtomicBool,
) -> Result<History, Failure> {
    let mut history = History::default();
    for turn in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        // Leaves the processors to the replicas.
        std::thread::sleep(Duration::from_millis(20));
        let Some(socket) = service
            .lock()
            .values()
            .cycle()
            .nth((turn + writer) % 60)
            .cloned()
        else {
            continue;
        };
        let key = format!("key-{writer}-{turn}");
        let counter = format!("count-{writer}-{}", turn % COUNTERS);
        let put = request(
            &socket,
            &format!("/put/{key}"),
            &value_of(&key),
            REQUEST_TIMEOUT,
        );
        history.note_put(key, &put);
        let incr = request(&socket, &format!("/incr/{counter}"), "", REQUEST_TIMEOUT);
        history.note_incr(&counter, &incr)?;
        for answer in [put, incr] {
            match answer {
                Answer::Done(_) => drop(count.fetch_add(1, Ordering::Relaxed)),
                Answer::Refused(why) | Answer::Unknown(why) => history.errors.push(why),
            }
        }
    }
    Ok(history)
}

/// A named part of a test.
type Step = (&'static str, fn(&mut Deployment) -> Result<(), Failure>);

/// Runs steps under constant writes, then checks what every replica reads.
fn run_steps(deployment: &mut Deployment, steps: &[Step]) -> Result<History, Failure> {
    let writers = Writers::start(&deployment.service)?;
    for (name, step) in steps {
        let began = now();
        let done = step(deployment)
            .and_then(|()| writers.progress())
            .and_then(|()| deployment.settle());
        done.map_err(|error| format!("{name}: {error}"))?;
        println!("{name}: {:.1?}", began.elapsed());
    }
    let history = writers.end()?;
    let errors = &history.errors;
    println!(
        "{} keys; {} requests failed",
        history.keys.len(),
        errors.len()
    );
    errors
        .iter()
        .take(20)
        .for_each(|error| println!("  {error}"));
    verify_replicas(deployment, &history)?;
    Ok(history)
}

fn verify_replicas(deployment: &Deployment, history: &History) -> Result<(), Failure> {
    deployment
        .replicas()
        .into_iter()
        .try_for_each(|host| history.verify(&deployment.ask(host, "/scan/", |_| true)?))
}

fn run(settings: &[(&'static str, &'static str)], steps: &[Step]) -> Result<(), Failure> {
    let rounds = std::env::var("RINGKEEP_ROUNDS")
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(1);
    let apps = [
        &[App::Gunicorn, App::Node][..],
        &[App::Gunicorn],
        &[App::Node],
    ];
    for apps in apps.into_iter().cycle().take(rounds) {
        println!("{apps:?}");
        let folder = tempfile::tempdir()?;
        let mut deployment = Deployment::new(folder.path(), apps, settings)?;
        run_steps(&mut deployment, steps).inspect_err(|_| println!("{}", deployment.logs()))?;
    }
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "real processes run in real time")]
fn now() -> Instant {
    Instant::now()
}

fn oldest(deployment: &Deployment) -> Result<usize, Failure> {
    Ok(*deployment.replicas().first().ok_or("no replica")?)
}

/// Replaces every replica: starts a new one, waits for its startup probe, and ends an old one.
fn roll(
    deployment: &mut Deployment,
    end: fn(&mut Deployment, usize) -> Result<(), Failure>,
) -> Result<(), Failure> {
    deployment.replicas().into_iter().try_for_each(|old| {
        deployment.start(1)?;
        end(deployment, old)
    })
}

#[test]
#[ignore = "needs root, ip and nft"]
fn scaling_and_graceful_deployments_lose_no_write() -> Result<(), Failure> {
    let steps: [Step; 7] = [
        ("1 replica", |deployment| deployment.start(1)),
        ("3 replicas", |deployment| deployment.start(2)),
        ("a rolling deployment", |deployment| {
            roll(deployment, |deployment, old| deployment.stop(&[old]))
        }),
        ("6 replicas", |deployment| deployment.start(3)),
        ("2 replicas", |deployment| {
            deployment.stop(deployment.replicas().split_at(4).0)
        }),
        ("3 replicas again", |deployment| deployment.start(1)),
        ("a replacement with a preStop hook", |deployment| {
            let old = oldest(deployment)?;
            deployment.start(1)?;
            deployment.pre_stop(old)?;
            deployment.kill(old)
        }),
    ];
    run(&GRACEFUL, &steps)
}

#[test]
#[ignore = "needs root, ip and nft"]
fn killed_and_paused_replicas_lose_no_write() -> Result<(), Failure> {
    let steps: [Step; 5] = [
        ("3 replicas at once", |deployment| deployment.start(3)),
        ("a rolling deployment that kills", |deployment| {
            roll(deployment, Deployment::kill)
        }),
        ("a replica dies for good", |deployment| {
            deployment.kill(oldest(deployment)?)
        }),
        ("3 replicas again", |deployment| deployment.start(1)),
        ("a replica is paused until it was removed", |deployment| {
            let paused = oldest(deployment)?;
            deployment.pause(paused)?;
            deployment.settle()?;
            deployment.resume(paused)?;
            deployment.ask(paused, "/startup/", |_| true).map(drop)
        }),
    ];
    // With the default of `expect`, no member of three would be removed.
    run(
        &[
            ("RINGKEEP_REMOVE_AFTER_MS", "3000"),
            ("RINGKEEP_PROBATION_MS", "3000"),
            ("RINGKEEP_EXPECT", "2"),
        ],
        &steps,
    )
}

/// Stops all replicas under constant writes. Then kills two of their three successors.
fn stop_all_and_kill_two(deployment: &mut Deployment) -> Result<(), Failure> {
    let steps: [Step; 2] = [
        ("3 replicas at once", |deployment| deployment.start(3)),
        ("all stop, and new ones start", |deployment| {
            deployment.stop(&deployment.replicas())?;
            deployment.start(3)
        }),
    ];
    let history = run_steps(deployment, &steps)?;
    // The survivor runs gunicorn, so a second worker is attached to its node.
    let [first, survivor, last] = deployment.replicas()[..] else {
        return Err("there are not three replicas".into());
    };
    deployment.ask(first, "/archived/", |_| true)?;
    deployment.kill(first)?;
    deployment.kill(last)?;
    deployment.start(2)?;
    deployment.settle()?;
    verify_replicas(deployment, &history)?;
    deployment.ask(survivor, "/incr/after", |_| true).map(drop)
}

#[test]
#[ignore = "needs root, ip and nft"]
fn the_archive_outlives_all_replicas_and_a_lost_majority() -> Result<(), Failure> {
    let folder = tempfile::tempdir()?;
    let archive = format!("file://{}/archive", folder.path().display());
    let settings = [
        ("RINGKEEP_ARCHIVE", archive.as_str()),
        ("RINGKEEP_ARCHIVE_INTERVAL_MS", "500"),
        ("RINGKEEP_ARCHIVE_SILENCE_MS", "6000"),
        ("RINGKEEP_PROBATION_MS", "1000"),
        ("RINGKEEP_TIMEOUTS_CLOSE_MS", "150000"),
    ];
    let mut deployment = Deployment::new(folder.path(), &[App::Gunicorn, App::Node], &settings)?;
    stop_all_and_kill_two(&mut deployment).inspect_err(|_| println!("{}", deployment.logs()))
}

/// Only with `RINGKEEP_MEASURE=1`, because the result depends on the machine.
#[test]
#[ignore = "needs root, ip and nft"]
fn a_graceful_replacement_with_150_mb_takes_under_10_seconds() -> Result<(), Failure> {
    if std::env::var_os("RINGKEEP_MEASURE").is_none() {
        return Ok(());
    }
    let folder = tempfile::tempdir()?;
    let mut deployment = Deployment::new(folder.path(), &[App::Gunicorn, App::Node], &GRACEFUL)?;
    deployment.start(1)?;
    deployment.start(2)?;
    let socket = deployment
        .service
        .lock()
        .values()
        .nth(1)
        .cloned()
        .ok_or("no replica")?;
    let mut state = 1_u64;
    // Random letters, which the engine cannot compress.
    let mut letter = || {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        char::from(b'0' + (state >> 58) as u8)
    };
    for number in 0..30_000 {
        let value: String = (0..5_000).map(|_| letter()).collect();
        until("a put", || {
            match request(
                &socket,
                &format!("/put/data-{number}"),
                &value,
                REQUEST_TIMEOUT,
            ) {
                Answer::Done(_) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })?;
    }
    let writers = Writers::start(&deployment.service)?;
    let mut longest = Duration::ZERO;
    for old in deployment.replicas() {
        let began = now();
        deployment.start(1)?;
        let ready = began.elapsed();
        deployment.stop(&[old])?;
        println!(
            "the new replica was ready after {ready:.1?}, and the old one gone after {:.1?}",
            began.elapsed()
        );
        longest = longest.max(began.elapsed());
    }
    writers.end()?;
    deployment.settle()?;
    (longest < Duration::from_secs(10))
        .then_some(())
        .ok_or(format!("a replacement took {longest:.1?}").into())
}

#[test]
fn the_history_rejects_lost_and_repeated_writes() -> Result<(), Failure> {
    let done = |sum: &str| Answer::Done(sum.to_owned());
    let unknown = Answer::Unknown(String::new());
    let mut history = History::default();
    history.note_put("a".to_owned(), &done(""));
    history.note_put("b".to_owned(), &unknown);
    history.note_put("c".to_owned(), &Answer::Refused(String::new()));
    history.note_incr("n", &done("1"))?;
    history.note_incr("n", &unknown)?;
    let [a, b, c] = ["a", "b", "c"].map(|key| format!("{key} {}\n", value_of(key)));
    history.verify(&format!("{a}n 1"))?;
    history.verify(&format!("{a}{b}n 2"))?;
    for wrong in [
        format!("{b}n 1"),
        format!("{a}{c}n 1"),
        format!("{a}n 3"),
        a,
        "a other\nn 1".to_owned(),
    ] {
        assert!(history.verify(&wrong).is_err(), "{wrong}");
    }
    history.note_incr("n", &done("3"))?;
    assert!(
        history.note_incr("n", &done("3")).is_err(),
        "an increment was lost"
    );
    Ok(())
}
