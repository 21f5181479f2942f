//! Tests `ringkeep archive` and `restore URL` with real processes, and an archive in a directory.

use std::fs;
use std::path::PathBuf;

use serde_json::Value;
use tempfile::TempDir;

use crate::cli::contains;
use crate::serving::{Ran, Serving, command};

const SECRET: &str = "correct-horse-battery-staple-pony";

/// The directories of a node and of its archive.
struct Site {
    directory: TempDir,
    url: String,
}

impl Site {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let url = format!("file://{}/archive", directory.path().display());
        Self { directory, url }
    }

    fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    fn variables(&self) -> [(&str, &str); 4] {
        [
            ("RINGKEEP_ARCHIVE", &self.url),
            ("RINGKEEP_ARCHIVE_SECRET", SECRET),
            ("RINGKEEP_ARCHIVE_INTERVAL_MS", "100"),
            ("RINGKEEP_ARCHIVE_SILENCE_MS", "3000"),
        ]
    }

    fn serve(&self) -> Serving {
        self.serve_with(&[])
    }

    fn serve_with(&self, variables: &[(&str, &str)]) -> Serving {
        let data = self.data();
        let arguments = [
            "--create",
            "--path",
            data.to_str().unwrap(),
            "--set",
            "partitions=4",
            "--set",
            "timeouts.close_ms=60000",
        ];
        Serving::start_in(&arguments, &[&self.variables()[..], variables].concat())
    }

    /// Starts a node with keys in the default bucket, in a bucket `orders` and in an eventual bucket `carts`.
    fn serve_with_keys(&self) -> Serving {
        let node = self.serve();
        node.run(&["buckets", "create", "orders"]).ok();
        node.run(&["buckets", "create", "carts", "--kind", "eventual"])
            .ok();
        for bucket in ["default", "orders", "carts"] {
            node.run(&["put", "k", bucket, "--bucket", bucket]).ok();
        }
        node
    }

    /// Runs a command with the variables of the archive, against a node or without one.
    fn run(&self, node: Option<&Serving>, arguments: &[&str]) -> Ran {
        let mut command = node.map_or_else(|| command(arguments), |node| node.command(arguments));
        command.envs(self.variables()).output().unwrap().into()
    }

    fn restore(&self, node: &Serving, options: &[&str]) -> Ran {
        self.run(
            Some(node),
            &[&["cluster", "restore", self.url.as_str()][..], options].concat(),
        )
    }

    /// Waits until all writes are archived. Returns the time of the newest point.
    fn archived(&self, node: &Serving) -> String {
        self.run(Some(node), &["archive", "wait"]).ok();
        let spans = self.run(None, &["archive", "list", "--json"]).json();
        let newest = spans.as_array().unwrap().last().unwrap();
        newest["last"].as_str().unwrap().to_owned()
    }
}

fn get(node: &Serving, bucket: &str, key: &str) -> String {
    node.run(&["get", key, "--bucket", bucket]).ok()
}

#[track_caller]
fn assert_has_keys(node: &Serving) {
    for bucket in ["default", "orders", "carts"] {
        assert_eq!(get(node, bucket, "k"), bucket);
    }
}

#[track_caller]
fn assert_fails(ran: &Ran, code: i32, parts: &[&str]) {
    assert_eq!(ran.code, code, "{ran:?}");
    contains(&ran.err, parts);
}

#[test]
fn a_cleared_bucket_and_a_dropped_one_are_restored_while_the_others_stay() {
    let site = Site::new();
    let node = site.serve_with_keys();
    let before = site.archived(&node);
    node.run(&["buckets", "clear", "orders"]).ok();
    node.run(&["buckets", "drop", "carts"]).ok();
    node.run(&["put", "k", "later"]).ok();
    site.archived(&node);

    assert_fails(
        &site.restore(&node, &["--at", &before]),
        2,
        &["already has data"],
    );
    assert_fails(
        &site.restore(&node, &["--bucket", "carts"]),
        2,
        &["has no bucket"],
    );
    for bucket in ["orders", "carts"] {
        let restored = site
            .restore(&node, &["--at", &before, "--bucket", bucket])
            .ok();
        contains(&restored, &["restore done", "with all writes before"]);
        assert_eq!(get(&node, bucket, "k"), bucket);
    }
    assert_eq!(get(&node, "default", "k"), "later");
    node.until_healthy(1);
}

#[test]
fn a_bad_release_is_undone_or_its_victims_are_loaded_beside_the_present_data() {
    let site = Site::new();
    let node = site.serve_with_keys();
    for bucket in ["default", "carts"] {
        let run = |arguments: &[&str]| node.run(&[arguments, &["--bucket", bucket]].concat()).ok();
        run(&["put", "a:lost", "good"]);
        run(&["put", "a:changed", "good"]);
        let before = site.archived(&node);
        run(&["delete", "a:lost"]);
        for key in ["a:changed", "a:added", "k"] {
            run(&["put", key, "wrong"]);
        }
        let restore = |options: &[&str]| {
            let point = ["cluster", "restore", "--at", &before, "--bucket", bucket];
            site.run(Some(&node), &[&point, options].concat())
        };
        let present = run(&["export"]);
        assert_fails(
            &restore(&[]),
            2,
            &["already has data", "--replace", "--into"],
        );
        let counted = restore(&["--replace", "--dry-run"]).ok();
        contains(
            &counted,
            &["nothing was written", "1 keys added, 2 changed, 1 deleted"],
        );
        let beside = format!("{bucket}-before");
        restore(&["--into", &beside]).ok();
        assert_eq!(run(&["export"]), present);
        assert_eq!(get(&node, &beside, "a:changed"), "good");

        let counted = restore(&["--replace", "--prefix", "a:"]).ok();
        contains(&counted, &["1 keys added, 1 changed, 1 deleted"]);
        assert_eq!(get(&node, bucket, "k"), "wrong");
        restore(&["--replace"]).ok();
        assert_eq!(
            run(&["export"]),
            node.run(&["export", "--bucket", &beside]).ok()
        );
    }
    node.until_healthy(1);
}

#[test]
fn a_check_tries_a_place_and_a_backup_never_overwrites_an_archive() {
    let site = Site::new();
    let checked = site.run(None, &["archive", "check"]).ok();
    contains(&checked, &["write: works", "conditional writes: works"]);
    let node = site.serve_with_keys();
    site.archived(&node);
    assert_fails(
        &site.run(Some(&node), &["cluster", "backup", &site.url]),
        2,
        &["already has"],
    );
    let refused = Ran::from(command(&["archive", "check", &site.url]).output().unwrap());
    assert_fails(&refused, 3, &["the secret does not open"]);
}

#[test]
fn an_archive_is_restored_into_a_cluster_with_other_partitions_and_bucket_ids() {
    let site = Site::new();
    let node = site.serve_with_keys();
    site.archived(&node);
    let other = Serving::start(&["--create", "--set", "partitions=16"]);
    other.run(&["buckets", "create", "first"]).ok();

    assert_fails(
        &site.restore(&other, &["--at", "2001-01-01T00:00:00Z"]),
        2,
        &[],
    );
    assert_fails(
        &other.run(&["cluster", "restore", "absent"]),
        2,
        &["no archive or backup"],
    );
    assert_eq!(site.restore(&other, &["--json"]).json()["done"], "restore");
    assert_has_keys(&other);
    other.until_healthy(1);
    assert_fails(&other.run(&["archive", "wait"]), 2, &["archive"]);
    assert_eq!(
        other.run(&["status", "--json"]).json()["archive_lag_ms"],
        Value::Null
    );
}

#[test]
fn an_interrupted_restore_outlives_the_disk_and_can_be_repeated() {
    let source = Site::new();
    let node = source.serve_with_keys();
    node.run(&["put", "large", &"v".repeat(4_000), "--bucket", "orders"])
        .ok();
    source.archived(&node);
    // This cluster stops the restore after its beginning: it refuses the large value.
    let site = Site::new();
    let mut strict = site.serve_with(&[("RINGKEEP_LIMITS_VALUE_BYTES", "2048")]);
    strict.run(&["put", "k", "newer"]).ok();
    assert_ne!(source.restore(&strict, &["--replace"]).code, 0);
    assert_eq!(strict.terminate(), Some(0));
    fs::remove_dir_all(site.data()).unwrap();

    let other = site.serve();
    assert!(crate::backup::reports_a_restore(&other));
    source.restore(&other, &["--replace"]).ok();
    assert_has_keys(&other);
    other.until_healthy(1);
}

#[test]
fn a_node_that_has_lost_its_directory_returns_with_all_keys() {
    let site = Site::new();
    let mut node = site.serve_with_keys();
    assert_eq!(node.terminate(), Some(0));
    fs::remove_dir_all(site.data()).unwrap();

    let node = site.serve();
    assert_has_keys(&node);
    node.run(&["put", "new", "v"]).ok();
    site.archived(&node);
    let status = node.run(&["status", "--json"]).json();
    assert!(status["archive_lag_ms"].is_u64(), "{status}");
    assert!(status["archive_eventual_lag_ms"].is_u64(), "{status}");
    contains(&node.run(&["status"]).ok(), &["archive lag"]);
    contains(
        &node.fetch("/metrics"),
        &["\nringkeep_archive_lag_seconds "],
    );
    let spans = site.run(None, &["archive", "list", "--json"]).json();
    assert_eq!(spans.as_array().unwrap().last().unwrap()["generation"], 2);
}

#[test]
fn a_wrong_secret_and_a_damaged_segment_are_refused_before_anything_changes() {
    let site = Site::new();
    assert_eq!(site.serve_with_keys().terminate(), Some(0));
    contains(
        &site.run(None, &["archive", "list"]).ok(),
        &["points", "default,orders,carts"],
    );
    contains(
        &site.run(None, &["archive", "verify", &site.url]).ok(),
        &["segments are intact"],
    );
    let other = Serving::start(&["--create", "--set", "partitions=4"]);

    let wrong = SECRET.replace("pony", "mule");
    for arguments in [
        &["archive", "list"][..],
        &["archive", "verify"],
        &["cluster", "restore"],
    ] {
        let mut command = other.command(arguments);
        command
            .arg(&site.url)
            .env("RINGKEEP_ARCHIVE_SECRET", &wrong);
        let ran = Ran::from(command.output().unwrap());
        assert_fails(&ran, 3, &["UNAUTHORIZED"]);
        assert!(!ran.err.contains("horse"), "{ran:?}");
    }

    for segment in fs::read_dir(site.directory.path().join("archive/segments")).unwrap() {
        let path = segment.unwrap().path();
        let damaged: Vec<u8> = fs::read(&path).unwrap().iter().map(|byte| !byte).collect();
        fs::write(&path, damaged).unwrap();
    }
    assert_fails(&site.run(None, &["archive", "verify"]), 3, &["CORRUPTION"]);
    assert_fails(&site.restore(&other, &[]), 3, &["CORRUPTION"]);
    assert!(!other.run(&["buckets", "list"]).ok().contains("orders"));
    other.until_healthy(1);
}

#[test]
fn the_writes_that_a_dead_member_has_set_aside_are_listed_and_restored() {
    let site = Site::new();
    let variables = [
        ("RINGKEEP_EPHEMERAL", "true"),
        ("RINGKEEP_PROBATION_MS", "0"),
        ("RINGKEEP_PARTITIONS", "4"),
        // No upload comes between the write and the kill. Longer times would also delay the reads of the head.
        ("RINGKEEP_ARCHIVE_INTERVAL_MS", "120000"),
        ("RINGKEEP_ARCHIVE_SILENCE_MS", "360000"),
    ];
    let variables = [&site.variables()[..2], &variables].concat();
    let start = |name: &str, arguments: &[&str]| {
        let path = site.directory.path().join(name);
        Serving::start_in(
            &[&["--path", path.to_str().unwrap()], arguments].concat(),
            &variables,
        )
    };
    let survivor = start("a", &["--create"]);
    let seeds = ["--seeds", survivor.address.as_str()];
    let lost = [start("b", &seeds), start("c", &seeds)];
    survivor.until_healthy(3);
    survivor.run(&["put", "k", "v"]).ok();
    let ids = lost.map(|node| node.id.clone());

    let recovered = survivor.run(&["cluster", "recover", "--yes"]);
    assert_eq!(recovered.code, 0, "{recovered:?}");
    contains(
        &recovered.err,
        &["declared dead", &ids[0], &ids[1], "\"default\" may lose"],
    );
    let _returned = [start("b", &seeds), start("c", &seeds)];
    survivor.until_healthy(3);
    let spans = site.run(None, &["archive", "list", "--json"]).json();
    let mut urls = spans
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|span| span["set_aside"].as_str());
    let url = urls.next().unwrap();
    survivor.run(&["delete", "k"]).ok();
    survivor.run(&["put", "later", "stays"]).ok();
    site.run(Some(&survivor), &["cluster", "restore", "--replace", url])
        .ok();
    assert_eq!(get(&survivor, "default", "later"), "stays");
    assert_eq!(get(&survivor, "default", "k"), "v");
}
