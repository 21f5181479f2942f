//! Tests how the program exits when it is interrupted or fails: one clear message, the right exit code, no
//! lost data.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::cli::{contains, run};
use crate::serving::{Ran, Serving, signal};

/// Number of polls of a directory before a test fails, which takes more than a minute.
const LOOKS: usize = 10_000_000;

#[test]
fn a_fault_in_the_text_of_a_settings_file_is_one_line_without_that_text() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("ringkeep.toml");
    std::fs::write(&file, "n = 3\nlocation = hunter2\n").unwrap();
    let refused = run(&["serve", "--config", file.to_str().unwrap()]);
    assert_eq!(
        (refused.code, refused.err.lines().count()),
        (2, 1),
        "{refused:?}"
    );
    assert!(
        refused.err.contains("ringkeep.toml: line 2, column "),
        "{refused:?}"
    );
    assert!(!refused.err.contains("hunter2"), "{refused:?}");
}

#[test]
fn an_error_in_a_token_file_does_not_quote_the_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("tokens.toml");
    std::fs::write(&file, "[shop]\ntoken = hunter2\n").unwrap();
    let refused = run(&[
        "tools",
        "token",
        "web",
        "--role",
        "reader",
        "--file",
        file.to_str().unwrap(),
    ]);
    assert_eq!(
        (refused.code, refused.err.lines().count()),
        (2, 1),
        "{refused:?}"
    );
    contains(&refused.err, &["tokens.toml: line 2, column "]);
    assert!(
        !refused.err.contains("hunter2") && refused.out.is_empty(),
        "{refused:?}"
    );
}

#[test]
fn a_port_in_use_is_reported_in_one_line() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let refused = run(&[
        "serve",
        "--create",
        "--listen",
        "127.0.0.1:0",
        "--admin",
        &address,
    ]);
    assert_eq!(
        (refused.code, refused.err.lines().count()),
        (3, 1),
        "{refused:?}"
    );
    contains(&refused.err, &["admin", &address, "in use"]);
}

#[test]
fn an_export_that_fails_or_is_interrupted_leaves_the_one_before() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("lines");
    let name = file.to_str().unwrap();
    std::fs::write(&file, "the one before").unwrap();
    let files = || std::fs::read_dir(folder.path()).unwrap().count();
    let is_there = || files() == 1 && std::fs::read_to_string(&file).unwrap() == "the one before";
    let node = Serving::start(&["--create", "--set", "timeouts.peer_ms=20000"]);
    assert_eq!(node.run(&["export", name, "--bucket", "nowhere"]).code, 2);
    assert!(is_there());
    let other = Serving::start(&["--seeds", &node.address]);
    node.until_healthy(2);
    signal(other.process(), "-STOP");
    let mut export = node
        .command(&["export", name, "--timeout", "20s"])
        .spawn()
        .unwrap();
    assert!((0..LOOKS).any(|_| files() == 2), "the export did not start");
    signal(export.id(), "-INT");
    assert_eq!(export.wait().unwrap().code(), Some(130));
    assert!(is_there());
}

#[test]
fn a_clear_that_is_interrupted_says_how_far_it_came() {
    let node = Serving::start(&["--create"]);
    node.fill("default", 1_000);
    // Fill the pipe, so that the command blocks when it reports progress for the first time, after 256 keys.
    let (result, mut full) = std::io::pipe().unwrap();
    rustix::io::ioctl_fionbio(&full, true).unwrap();
    while full.write_all(b"\n").is_ok() {}
    rustix::io::ioctl_fionbio(&full, false).unwrap();
    let mut clear = node
        .command(&["buckets", "clear", "default", "--json"])
        .stderr(full)
        .spawn()
        .unwrap();
    // This is the 113th key in order, and 64 keys are deleted at a time.
    let has_begun = |_| node.run(&["get", "key:2"]).code == 1;
    assert!((0..2_000).any(has_begun), "the clear did not start");
    signal(clear.id(), "-INT");
    let result = std::io::read_to_string(result).unwrap();
    assert_eq!(clear.wait().unwrap().code(), Some(130));
    let last: Value = serde_json::from_str(result.lines().next_back().unwrap()).unwrap();
    assert_eq!(last["interrupted"], "clear");
    let deleted = last["keys"].as_u64().unwrap();
    let left = node.run(&["keys", "scan", "--keys"]).ok().lines().count();
    assert!(
        deleted >= 64 && left > 0 && deleted + left as u64 <= 1_000,
        "{last}, but {left} keys are left"
    );
}

#[test]
fn a_script_ends_when_it_is_interrupted() {
    let node = Serving::start(&["--create"]);
    // If the tests run in the background, they may ignore SIGINT, and child processes inherit that.
    let shell = node.command(&["tools", "shell"]);
    let mut heeding = Command::new("env");
    heeding
        .arg("--default-signal=INT")
        .arg(shell.get_program())
        .args(shell.get_args());
    heeding.env("RINGKEEP_CONNECT", node.uri());
    let mut shell = heeding
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    shell
        .stdin
        .take()
        .unwrap()
        .write_all(b"put before x\nkeys watch\nput after x\n")
        .unwrap();
    let mut views = BufReader::new(shell.stdout.take().unwrap()).lines();
    assert!(views.next().is_some());
    signal(shell.id(), "-INT");
    assert_eq!(shell.wait().unwrap().signal(), Some(2));
    assert_eq!(node.run(&["get", "after"]).code, 1);
}

#[test]
fn an_export_that_is_read_in_part_is_no_failure() {
    let node = Serving::start(&["--create"]);
    node.run(&["put", "a", "1"]).ok();
    // More than a pipe buffers.
    node.run_with(&["put", "b"], "x".repeat(1 << 20).as_bytes())
        .ok();
    let mut export = node
        .command(&["export"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let first = BufReader::new(export.stdout.take().unwrap()).lines().next();
    assert!(first.is_some());
    let ended = Ran::from(export.wait_with_output().unwrap());
    assert_eq!((ended.code, ended.err.as_str()), (0, ""));
}

#[test]
fn a_command_stops_waiting_for_its_task_at_the_timeout() {
    let node = Serving::start(&["--create"]);
    let other = Serving::start(&["--seeds", &node.address]);
    node.until_healthy(2);
    let buckets = ["a", "b", "c"];
    for bucket in buckets {
        node.run(&["buckets", "create", bucket]).ok();
    }
    signal(other.process(), "-STOP");
    // On a busy machine, the time can be over before the task begins.
    let mut drops = buckets
        .into_iter()
        .map(|bucket| node.run(&["buckets", "drop", bucket, "--timeout", "3s"]));
    let left = drops.find(|left| left.err.contains("continues in the background"));
    signal(other.process(), "-CONT");
    assert_eq!(
        left.expect("a command says that its task continues").code,
        3
    );
}
