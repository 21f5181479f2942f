//! Tests a node on a small disk that fills up.

use std::path::Path;
use std::process::Command;

use crate::cli::contains;
use crate::serving::{Ran, Serving};

/// A mounted file system of 64 MB. Dropping it unmounts it.
struct Disk(tempfile::TempDir);

impl Disk {
    fn mount() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut mount = Command::new("mount");
        mount
            .args(["-t", "tmpfs", "-o", "size=64m", "tmpfs"])
            .arg(folder.path());
        assert!(mount.status().unwrap().success());
        Self(folder)
    }

    fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _unmounted = Command::new("umount").arg(self.path()).status();
    }
}

#[test]
#[ignore = "needs root"]
fn a_node_with_a_full_disk_still_accepts_deletes_and_restarts() {
    let disk = Disk::mount();
    let path = disk.path().join("data").display().to_string();
    let serve = || {
        Serving::start(&[
            "--create",
            "--path",
            &path,
            "--set",
            "memory_bytes=16777216",
        ])
    };
    let mut node = serve();
    let value = vec![b'x'; 1 << 20];
    let put = |node: &Serving, key: usize| node.run_with(&["put", &format!("k{key}")], &value);
    let refused = |ran: &Ran| ran.code != 0;
    // After a refusal, there may be space again once the log has been merged into tables.
    let mut stored = Vec::new();
    let mut refusals = 0;
    for key in 0..200 {
        let ran = put(&node, key);
        if refused(&ran) {
            contains(&ran.err, &["STORAGE_FULL"]);
            refusals += 1;
        } else {
            stored.push(key);
            refusals = 0;
        }
        if refusals == 3 {
            break;
        }
    }
    assert!(refusals == 3 && stored.len() > 20, "{refusals}, {stored:?}");
    let status = node.run(&["status", "--json"]);
    assert_eq!(status.code, 4, "{status:?}");
    contains(&status.out, &["the disk is full", "\"available\":false"]);
    contains(
        &node.fetch("/metrics"),
        &["ringkeep_problem{kind=\"disk_full\"} 1"],
    );
    contains(
        &node.fetch("/ready"),
        &["HTTP/1.1 503 ", "the disk is full"],
    );

    // With a full disk, the node can still be read, restarted and emptied.
    assert_eq!(node.terminate(), Some(0));
    node = serve();
    assert_eq!(node.run(&["get", "k0"]).ok().len(), value.len());
    for key in stored {
        node.run(&["delete", &format!("k{key}")]).ok();
    }
    // The space returns table by table, so the first write can fill the disk again.
    let has_recovered = |_| {
        let written = put(&node, 0);
        let status = node.run(&["status", "--json"]);
        let is_ready = node.fetch("/ready").contains("HTTP/1.1 200 ");
        !refused(&written)
            && !refused(&status)
            && !status.out.contains("the disk is full")
            && is_ready
    };
    assert!((0..2_000).any(has_recovered), "{:?}", node.run(&["status"]));
}
