//! `ringkeep serve` under a service manager: its notifications, its shutdown and its restart.

use std::process::Stdio;

use crate::cli::{contains, run};
use crate::serving::{self, Ran, Serving};

#[test]
fn a_service_comes_back_with_its_data_and_stops_when_asked() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("data");
    let path = path.to_str().unwrap();
    let mut node = Serving::start(&["--create", "--path", path]);
    node.run(&["put", "k", "v"]).ok();
    let second = run(&["serve", "--listen", "127.0.0.1:0", "--path", path]);
    assert_eq!(second.code, 3);
    contains(&second.err, &["is open in process"]);
    assert_eq!(node.terminate(), Some(0));
    node.wait_for("stopped");
    let node = Serving::start(&["--path", path]);
    assert_eq!(node.run(&["get", "k"]).ok(), "v");
}

/// Sends a signal to the process of a node.
fn signal(node: &Serving, name: &str) {
    serving::signal(node.process(), name);
}

/// Starts two nodes, suspends the second, and starts a write at the first that waits for the second.
fn with_a_write_under_way() -> (Serving, Serving, std::process::Child) {
    let patient = [
        "--create",
        "--set",
        "kind=eventual",
        "--set",
        "timeouts.peer_ms=20000",
    ];
    let node = Serving::start(&patient);
    let other = Serving::start(&["--seeds", &node.address]);
    node.until_healthy(2);
    node.run(&["put", "before", "v"]).ok();
    // Find a key whose requests go to this node first.
    let is_first = |key: &String| {
        node.run(&["keys", "explain", key, "--json"]).json()["replicas"][0]["id"]
            == node.id.as_str()
    };
    let key = (0..100)
        .map(|number| format!("k{number}"))
        .find(is_first)
        .unwrap();
    signal(&other, "-STOP");
    let put = ["put", &key, "v", "--consistency", "all", "--timeout", "20s"];
    let put = node.command(&put).stderr(Stdio::piped()).spawn().unwrap();
    let has_come = |_| node.run(&["get", &key, "--consistency", "one"]).code == 0;
    assert!((0..2_000).any(has_come), "the write did not reach the node");
    (node, other, put)
}

#[test]
fn a_write_under_way_is_answered_before_the_node_ends() {
    let (mut node, other, put) = with_a_write_under_way();
    signal(&node, "-TERM");
    node.wait_for("stopping");
    assert_eq!(node.wait_for("stopping")["under_way"], 1);
    signal(&other, "-CONT");
    let put = Ran::from(put.wait_with_output().unwrap());
    assert_eq!(put.code, 0, "{put:?}");
    assert_eq!(node.exit_code(), Some(0));
}

#[test]
fn a_node_that_is_asked_twice_ends_at_once() {
    let (mut node, other, put) = with_a_write_under_way();
    signal(&node, "-TERM");
    node.wait_for("stopping");
    // This one comes after a second.
    node.wait_for("stopping");
    signal(&node, "-TERM");
    assert_eq!(
        node.wait_for("stopped")["detail"],
        "stopped at once after a second signal"
    );
    assert_eq!(node.exit_code(), Some(3));
    let put = Ran::from(put.wait_with_output().unwrap());
    signal(&other, "-CONT");
    assert_ne!(
        put.code, 0,
        "the write cannot have been confirmed by all owners: {put:?}"
    );
}

#[test]
fn a_service_manager_is_notified_when_the_node_starts_and_stops() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("notify");
    let manager = std::os::unix::net::UnixDatagram::bind(&path).unwrap();
    let hear = || {
        let mut text = [0; 64];
        let length = manager.recv(&mut text).unwrap();
        String::from_utf8_lossy(&text[..length]).into_owned()
    };
    let mut node = Serving::start_in(&["--create"], &[("NOTIFY_SOCKET", path.to_str().unwrap())]);
    assert_eq!(
        [hear(), hear()],
        ["STATUS=joining the cluster", "READY=1\nSTATUS=serving"]
    );
    assert_eq!(node.terminate(), Some(0));
    assert_eq!(hear(), "STOPPING=1");
}

#[test]
fn an_unread_log_does_not_delay_shutdown() {
    let mut node = Serving::start(&["--create"]);
    // Each bucket logs two lines, so this is more than a pipe buffers.
    for number in 0..250 {
        node.run(&[
            "buckets",
            "create",
            &format!("bucket-with-a-long-name-{number:040}"),
        ])
        .ok();
    }
    signal(&node, "-TERM");
    assert_eq!(node.exit_code(), Some(0));
}
