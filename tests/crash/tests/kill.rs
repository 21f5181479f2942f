//! Kills a writing process with `kill -9` repeatedly on the same directory. No acknowledged write is lost,
//! with either durability setting. `RINGKEEP_KILLS` sets the number of kills (default 10).

use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Command, Stdio};

use ringkeep_base::settings::Durability;
use ringkeep_crash::{WRITERS, check, last, open};
use ringkeep_storage::Engine;

fn kills() -> u64 {
    std::env::var("RINGKEEP_KILLS")
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(10)
}

/// Pseudo-random number from a seed (SplitMix64). Chooses the moment of each kill.
fn mix(seed: u64) -> u64 {
    let mut z = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Runs the writer until it has printed `lines` batches and kills it. Returns each writer's last acknowledged
/// batch.
fn run_and_kill(path: &Path, durability: &str, lines: u64) -> [u64; WRITERS as usize] {
    let mut child = Command::new(env!("CARGO_BIN_EXE_ringkeep-crash"))
        .arg(path)
        .arg(durability)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut output = BufReader::new(child.stdout.take().unwrap());
    let mut acknowledged = [0; WRITERS as usize];
    let mut hear = |line: &str| {
        // The kill may cut off the last line. Its batch does not count as acknowledged.
        if let Some((writer, number)) = line
            .strip_suffix('\n')
            .and_then(|line| line.split_once(' '))
        {
            acknowledged[writer.parse::<usize>().unwrap()] = number.parse().unwrap();
        }
    };
    let mut line = String::new();
    for _ in 0..lines {
        line.clear();
        if output.read_line(&mut line).unwrap() == 0 {
            let mut error = String::new();
            child
                .stderr
                .take()
                .unwrap()
                .read_to_string(&mut error)
                .unwrap();
            panic!("the writer ended by itself: {error}");
        }
        hear(&line);
    }
    child.kill().unwrap();
    child.wait().unwrap();
    line.clear();
    while output.read_line(&mut line).unwrap() > 0 {
        hear(&line);
        line.clear();
    }
    acknowledged
}

fn kill_again_and_again(durability: Durability, name: &str) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("data");
    let mut promised = [0; WRITERS as usize];
    for round in 0..kills() {
        // Every fifth round kills during startup; the others mostly hit flushes and compactions.
        let lines = if round % 5 == 4 {
            0
        } else {
            mix(round) % 1_500
        };
        let acknowledged = run_and_kill(&path, name, lines);
        for (promised, acknowledged) in promised.iter_mut().zip(acknowledged) {
            *promised = (*promised).max(acknowledged);
        }
        // In every other round, the next writer recovers directly from the killed state, without a check in
        // between.
        if round % 2 == 0 {
            continue;
        }
        let engine = open(&path, durability).unwrap();
        assert!(
            !engine.opening().may_have_forgotten(),
            "the operating system was not restarted, so nothing is lost"
        );
        for (writer, promised) in (0..WRITERS).zip(promised) {
            check(&engine, writer, promised)
                .unwrap_or_else(|error| panic!("round {round}: {error}"));
        }
        if round % 4 == 1 {
            engine.close().unwrap();
        }
    }
    let engine = open(&path, durability).unwrap();
    let written: u64 = (0..WRITERS)
        .map(|writer| last(&engine, writer).unwrap())
        .sum();
    assert!(
        written > kills() * 100,
        "only {written} batches: the kill came too early"
    );
}

#[test]
fn no_acknowledged_write_is_lost_with_durability_sync() {
    kill_again_and_again(Durability::Sync, "sync");
}

#[test]
fn no_acknowledged_write_is_lost_with_durability_interval() {
    kill_again_and_again(Durability::Interval, "interval");
}
