//! Tests how nodes continue after failures: a broken disk, a moment without file descriptors, and the loss of
//! a majority of the nodes for good, from which commands alone recover the cluster.

use std::io::Read;
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::cli::contains;
use crate::serving::{PROGRAM, Ran, Serving};

#[test]
fn writes_go_on_while_the_disk_of_one_node_of_three_is_broken() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("broken").display().to_string();
    let first = Serving::start(&["--create"]);
    let _second = Serving::start(&["--seeds", &first.address]);
    let small = "memory_bytes=16777216";
    let broken = Serving::start(&["--seeds", &first.address, "--path", &path, "--set", small]);
    first.until_healthy(3);
    first
        .run(&["buckets", "create", "carts", "--kind", "eventual"])
        .ok();
    // Without the whole directory, the node would refuse writes before its first flush.
    std::fs::remove_dir_all(folder.path().join("broken/tables")).unwrap();
    let value = "x".repeat(100_000);
    for number in 0..120 {
        first.run(&["put", &format!("k{number}"), &value]).ok();
    }
    for number in 0..20 {
        broken
            .run(&["put", &format!("k{number}"), &value, "--bucket", "carts"])
            .ok();
    }
    let has_failed = |_| broken.run(&["status"]).ok().contains("the disk has failed");
    assert!((0..2_000).any(has_failed), "{:?}", broken.run(&["status"]));
    let metrics = broken.fetch("/metrics");
    contains(&metrics, &["ringkeep_problem{kind=\"disk_failing\"} 1"]);
    let failures = metrics
        .lines()
        .find_map(|l| l.strip_prefix("ringkeep_engine_background_failures_total "));
    assert!(
        failures.unwrap().parse::<u64>().unwrap() > 0,
        "{failures:?}"
    );
}

#[test]
fn backups_are_possible_after_a_moment_without_file_descriptors() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    let node = Serving::start(&["--create", "--path", &path("data")]);
    let limit = |files: &str| {
        let mut limit = Command::new("prlimit");
        limit.args([
            "--pid",
            &node.process().to_string(),
            &format!("--nofile={files}:"),
        ]);
        assert!(limit.status().unwrap().success());
    };
    limit("1");
    // The node cannot accept this connection. Wait until it has tried.
    let mut waiting = TcpStream::connect(&node.address).unwrap();
    waiting
        .set_read_timeout(Some(Duration::from_millis(300)))
        .unwrap();
    let _unanswered = waiting.read(&mut [0]);
    limit("1024");
    contains(
        &node.run(&["cluster", "backup", &path("backup")]).ok(),
        &["backup done"],
    );
}

#[test]
fn a_node_raises_its_limit_of_file_descriptors() {
    let mut serve = Command::new("prlimit");
    serve.args([
        "--nofile=256:4096",
        PROGRAM,
        "serve",
        "--json",
        "--create",
        "--listen",
        "127.0.0.1:0",
    ]);
    let mut node = serve.stdout(Stdio::piped()).spawn().unwrap();
    // The first line says that the node listens.
    node.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", node.id())).unwrap();
    node.kill().and_then(|()| node.wait()).unwrap();
    let files = limits
        .lines()
        .find(|line| line.starts_with("Max open files"))
        .unwrap();
    assert_eq!(files.split_whitespace().nth(3), Some("4096"), "{files}");
}

#[test]
fn a_ring_that_lost_two_of_three_nodes_goes_on_by_commands_alone() {
    let mut first = Serving::start(&["--create", "--set", "partitions=16"]);
    let others = [0, 1].map(|_| Serving::start(&["--seeds", &first.address]));
    first.until_healthy(3);
    first.run(&["put", "k", "v"]).ok();
    // The write may have been acknowledged by the two other nodes. Wait until the first has it too.
    let everywhere = |_| {
        let explanation = first.run(&["keys", "explain", "k", "--json"]).json();
        explanation["replicas"]
            .as_array()
            .unwrap()
            .iter()
            .all(|replica| !replica["record"].is_null())
    };
    assert!(
        (0..2_000).any(everywhere),
        "{:?}",
        first.run(&["keys", "explain", "k"])
    );
    let refused = first.run(&["cluster", "recover"]);
    assert_eq!(refused.code, 2, "{refused:?}");
    contains(&refused.err, &["of 3 voters can be reached"]);

    // Dropping the nodes kills them. They have no data directory, so they are lost permanently.
    let lost = others.map(|node| node.id.clone());
    assert_eq!(
        first.run(&["cluster", "recover", "--json"]).json()["done"],
        "recover"
    );
    // Remove both members at the same time: data that they shared can only be taken over once neither is
    // waited for. Force accepts that they may have had writes that the first node lacks.
    let removals = lost.map(|id| {
        let mut remove = first.command(&["cluster", "remove", &id, "--force"]);
        remove
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
    });
    for removal in removals {
        contains(
            &Ran::from(removal.wait_with_output().unwrap()).ok(),
            &["remove done"],
        );
    }
    assert_eq!(
        first.run(&["status", "--json"]).json()["members"]
            .as_array()
            .map(Vec::len),
        Some(1)
    );
    assert_eq!(first.run(&["get", "k"]).ok(), "v");
    let is_told =
        |log: &str| log.starts_with("audit: admin operation done") && log.contains("recover");
    while !is_told(first.wait_for("log")["detail"].as_str().unwrap()) {}
}
