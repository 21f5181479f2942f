//! Tests the program `ringkeep` against real nodes: the output, exit codes and error messages of every
//! command.

use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;

use serde_json::Value;

use crate::serving::{Ran, Serving, command};

pub(crate) fn run(arguments: &[&str]) -> Ran {
    let output = command(arguments)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .output()
        .unwrap();
    Ran::from(output)
}

pub(crate) fn contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in {text}");
    }
}

#[test]
fn keys_are_stored_shown_and_deleted() {
    let node = Serving::start(&["--create"]);
    assert_eq!(node.run(&["put", "k", "a value"]).ok(), "");
    assert_eq!(
        node.run(&["get", "k"]).ok(),
        "a value",
        "a pipe gets only the value"
    );
    assert_eq!(node.run_with(&["put", "from input"], b"\x01\n").ok(), "");
    assert_eq!(node.run(&["get", "from input"]).ok(), "\x01\n");
    let receipt = node.run(&["put", "k", "2", "--ttl", "1h", "--json"]).json();
    assert_eq!(receipt["owners"], 1);
    let shown = node.run(&["get", "k", "--json"]).json();
    assert_eq!(
        (&shown["values"][0]["value"], &shown["version"]),
        (&"2".into(), &receipt["version"])
    );
    assert!(shown["values"][0]["expires"].as_u64().is_some());
    assert_eq!(
        node.run(&["keys", "scan"]).ok(),
        "from input\t\u{1}\n\nk\t2\n"
    );
    assert_eq!(
        node.run(&["keys", "scan", "k", "--keys", "--limit", "1"])
            .ok(),
        "k\n"
    );
    assert_eq!(node.run(&["delete", "k"]).ok(), "");
    let absent = node.run(&["get", "k"]);
    assert_eq!(
        (absent.code, absent.out.as_str(), absent.err.as_str()),
        (1, "", "")
    );
    assert_eq!(node.run(&["get", "k", "--siblings"]).code, 1);
}

#[test]
fn siblings_are_merged_by_their_context() {
    let node = Serving::start(&["--create"]);
    let carts = [
        "buckets",
        "create",
        "carts",
        "--kind",
        "eventual",
        "--resolver",
        "siblings",
    ];
    node.run(&[&carts[..], &["-n", "3", "-r", "quorum", "-w", "1"]].concat())
        .ok();
    node.run(&["put", "k", "a", "-b", "carts"]).ok();
    node.run(&["put", "k", "b", "-b", "carts"]).ok();
    let conflict = node.run(&["get", "k", "-b", "carts"]);
    assert_eq!(conflict.code, 3);
    contains(&conflict.err, &["ringkeep: ", "2 live siblings"]);
    let entry = node
        .run(&["get", "k", "-b", "carts", "--siblings", "--json"])
        .json();
    assert_eq!(entry["values"].as_array().map(Vec::len), Some(2));
    let context = entry["context"].as_str().unwrap();
    node.run(&["put", "k", "ab", "-b", "carts", "--context", context])
        .ok();
    assert_eq!(node.run(&["get", "k", "-b", "carts"]).ok(), "ab");
    assert_eq!(
        node.run(&["put", "other", "x", "-b", "carts", "--context", context])
            .code,
        2
    );
}

#[test]
fn buckets_are_listed_changed_and_dropped() {
    let node = Serving::start(&["--create"]);
    node.run(&[
        "buckets", "create", "b", "--kind", "eventual", "--ttl", "1h",
    ])
    .ok();
    node.run(&[
        "buckets", "alter", "b", "-n", "2", "--ttl", "0", "--sloppy", "true",
    ])
    .ok();
    let buckets = node.run(&["buckets", "--json"]).json();
    let rules = ["name", "kind", "n", "sloppy"].map(|rule| buckets[1][rule].to_string());
    assert_eq!(rules, ["\"b\"", "\"eventual\"", "2", "true"]);
    assert!(buckets[1]["ttl_ms"].is_null());
    contains(
        &node.run(&["buckets", "list"]).ok(),
        &["kind", "default  strong", "lww", "never"],
    );
    contains(
        &node.run(&["buckets", "drop", "b"]).ok(),
        &["drop_bucket done"],
    );
    let gone = node.run(&["get", "k", "-b", "b"]);
    assert_eq!(gone.code, 2);
    contains(&gone.err, &["\"b\" does not exist"]);
    node.run(&["buckets", "alter", "default", "--local-reads", "true"])
        .ok();
    assert_eq!(
        node.run(&["buckets", "--json"]).json()[0]["local_reads"],
        true
    );
    // Without --kind, a bucket is strong and has no r.
    let strong = ["create", "c", "-r", "1"];
    for bad in [
        strong,
        ["create", "c", "-n", "9"],
        ["create", "c", "--kind", "x"],
        ["alter", "b", "-r", "most"],
    ] {
        let refused = node.run(&[&["buckets"], bad.as_slice()].concat());
        assert_eq!(refused.code, 2, "{refused:?}");
    }
}

#[test]
fn a_ring_is_looked_into_and_members_come_and_go() {
    let first = Serving::start(&["--create"]);
    let mut second = Serving::start(&["--seeds", &first.address]);
    first.until_healthy(2);
    first.run(&["put", "k", "v"]).ok();
    contains(
        &first.run(&["status"]).ok(),
        &["healthy", &first.id, &second.id, &second.address],
    );
    assert_eq!(
        first.run(&["status", "--json"]).json()["members"]
            .as_array()
            .map(Vec::len),
        Some(2)
    );
    contains(
        &first.run(&["cluster", "ring"]).ok(),
        &["partition", "leader", &first.id],
    );
    first
        .run(&["buckets", "create", "carts", "--kind", "eventual"])
        .ok();
    let leads = |bucket: &str| {
        let ring = first
            .run(&["cluster", "ring", "--bucket", bucket, "--json"])
            .json();
        let partitions = ring.as_array().unwrap();
        assert!(partitions.len() == 256 && partitions[0]["owners"].as_array().unwrap().len() == 2);
        partitions
            .iter()
            .any(|one| one["leader"] == first.id.as_str())
    };
    // The command does not wait for leaders that answer late.
    assert!((0..100).any(|_| leads("default")) && !leads("carts"));
    // The other member may store the write a moment later.
    let has_both = |_| {
        first
            .run(&["keys", "explain", "k"])
            .ok()
            .contains("r=2 answers value")
    };
    assert!(
        (0..2_000).any(has_both),
        "{:?}",
        first.run(&["keys", "explain", "k"])
    );
    contains(
        &first.run(&["keys", "explain", "k"]).ok(),
        &["partition", "leader"],
    );
    assert_eq!(
        first.run(&["keys", "explain", "k", "--json"]).json()["replicas"]
            .as_array()
            .map(Vec::len),
        Some(2)
    );
    contains(&first.run(&["cluster", "repair"]).ok(), &["repair done"]);
    contains(
        &first.run(&["cluster", "leave", &second.id]).ok(),
        &["leave done"],
    );
    assert_eq!(
        second.exit_code(),
        Some(0),
        "a node that has left shuts down"
    );
    let mut third = Serving::start(&["--seeds", &first.address]);
    first.until_healthy(2);
    assert_eq!(third.terminate(), Some(0));
    contains(
        &first.run(&["cluster", "remove", &third.id]).ok(),
        &["remove done"],
    );
    assert_eq!(first.run(&["get", "k"]).ok(), "v");
    assert_eq!(first.run(&["cluster", "remove", "nobody"]).code, 2);
}

#[test]
fn a_bucket_is_exported_and_imported() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    let node = Serving::start(&["--create", "--path", &path("data")]);
    node.run(&["put", "a", "1"]).ok();
    node.run(&["put", "b", "2"]).ok();
    let lines = node.run(&["export"]).ok();
    assert_eq!(lines.lines().count(), 2);
    for stream in ["-", "/dev/stdout"] {
        assert_eq!(node.run(&["export", stream]).ok(), lines);
    }
    contains(&node.run(&["export", &path("lines")]).ok(), &["2 keys"]);
    let mode = std::fs::metadata(path("lines"))
        .unwrap()
        .permissions()
        .mode();
    assert_eq!(
        mode & 0o777,
        0o600,
        "only the owner can read exported values"
    );
    let other = Serving::start(&["--create"]);
    other.run(&["buckets", "create", "copy"]).ok();
    let done = other
        .run_with(&["import", "-", "-b", "copy", "--json"], lines.as_bytes())
        .json();
    assert_eq!((&done["keys"], &done["values"]), (&2.into(), &2.into()));
    assert_eq!(
        other.run(&["keys", "scan", "-b", "copy"]).ok(),
        "a\t1\nb\t2\n"
    );
    other
        .run_with(&["import"], br#"{"key":"short","value":"form"}"#)
        .ok();
    assert_eq!(other.run(&["keys", "scan"]).ok(), "short\tform\n");
    for line in ["{}", r#"{"key":"","values":[{"value":"1"}]}"#] {
        let wrong = other.run_with(&["import"], format!("{lines}{line}").as_bytes());
        assert_eq!(wrong.code, 2);
        contains(&wrong.err, &["line 3", "Earlier lines are imported"]);
    }
}

#[test]
fn a_cluster_with_certificates_accepts_a_token_and_logs_its_use() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    let made = |arguments: &[&str]| Ran::from(command(arguments).output().unwrap());
    contains(
        &made(&["tools", "certs", &path("certs")]).ok(),
        &["tls.cert="],
    );
    assert_eq!(
        made(&["tools", "certs", &path("certs")]).code,
        3,
        "existing files are not overwritten"
    );
    let file = path("tokens.toml");
    let token = made(&[
        "tools", "token", "ops", "--role", "admin", "--bucket", "carts", "--file", &file,
    ])
    .ok();
    assert_eq!(
        made(&["tools", "token", "ops", "--role", "reader", "--file", &file]).code,
        2,
        "the token exists already"
    );
    let writer = made(&["tools", "token", "app", "--role", "writer", "--file", &file]).ok();
    let settings = ["ca=ca.pem", "cert=member.pem", "key=member.key.pem"].map(|setting| {
        let (name, file) = setting.split_once('=').unwrap();
        format!("tls.{name}={}", path(&format!("certs/{file}")))
    });
    let tokens = format!("tls.tokens={file}");
    let mut serve = vec!["--create", "--set", &tokens];
    settings
        .iter()
        .for_each(|setting| serve.extend(["--set", setting]));
    let mut node = Serving::start(&serve);
    let connect = |arguments: &[&str], token: &str| {
        let uri = format!(
            "ringkeep://{}?timeout=60s&tls.ca={}",
            node.address,
            path("certs/ca.pem")
        );
        let mut command = command(arguments);
        Ran::from(
            command
                .env("RINGKEEP_CONNECT", uri)
                .env("RINGKEEP_TOKEN", token)
                .output()
                .unwrap(),
        )
    };
    connect(&["buckets", "create", "carts"], token.trim()).ok();
    connect(&["put", "k", "v", "--bucket", "carts"], token.trim()).ok();
    contains(&connect(&["get", "k"], token.trim()).err, &["carts"]);
    contains(
        &connect(
            &[
                "cluster",
                "backup",
                tempfile::tempdir().unwrap().path().to_str().unwrap(),
            ],
            writer.trim(),
        )
        .err,
        &["right to back up"],
    );
    contains(&connect(&["status"], "guessed").err, &["not known"]);
    // The node accepts a certificate that is valid for this member only, without a restart.
    let status = connect(&["status", "--json"], token.trim()).json();
    let id = status["members"][0]["id"].as_str().unwrap();
    made(&["tools", "certs", &path("certs"), "--node", id]).ok();
    assert_eq!(
        made(&["tools", "certs", &path("certs"), "--node", "../x"]).code,
        2
    );
    for end in ["pem", "key.pem"] {
        std::fs::copy(
            path(&format!("certs/{id}.{end}")),
            path(&format!("certs/member.{end}")),
        )
        .unwrap();
    }
    connect(&["put", "k", "w", "--bucket", "carts"], token.trim()).ok();
    let is_told = |log: &str| log.contains("create_bucket carts") && log.contains("token ops");
    while !is_told(node.wait_for("log")["detail"].as_str().unwrap()) {}
}

#[test]
fn every_error_is_explained_where_it_is_met() {
    let run = |arguments: &[&str]| Ran::from(command(arguments).output().unwrap());
    let nobody = || {
        run(&[
            "get",
            "k",
            "--connect",
            "ringkeep://127.0.0.1:1",
            "--timeout",
            "200ms",
        ])
    };
    // On a busy machine, the time can be over before the connection is refused.
    let is_told = |_| {
        nobody()
            .err
            .contains("`ringkeep tools error QUORUM_UNAVAILABLE` says more")
    };
    assert!((0..50).any(is_told), "{:?}", nobody());
    contains(
        &run(&["tools", "error", "QUORUM_UNAVAILABLE"]).ok(),
        &["Too few owners", "Try again"],
    );
    contains(
        &run(&["tools", "error", "rk_timeout", "--json", "--timeout", "1s"]).ok(),
        &["\"TIMEOUT\"", "deadline"],
    );
    assert_eq!(run(&["tools", "error"]).ok().lines().count(), 20);
    let unknown = run(&["tools", "error", "HICCUP"]);
    assert_eq!(unknown.code, 2);
    contains(&unknown.err, &["HICCUP", "TIMEOUT"]);
}

#[test]
fn every_setting_is_printed_with_its_default() {
    contains(
        &run(&["tools", "settings"]).ok(),
        &["\n#partitions = 256", "# Accepts 1 to 16384."],
    );
    let settings = run(&["tools", "settings", "--json"]).json();
    let timeout = settings
        .as_array()
        .unwrap()
        .iter()
        .find(|setting| setting["name"] == "timeout_ms");
    assert_eq!(timeout.unwrap()["default"], 5_000);
}

#[test]
fn lines_from_a_pipe_are_a_script_that_its_first_failure_ends() {
    let node = Serving::start(&["--create"]);
    let done = node.run_with(
        &["tools", "shell"],
        b"put 'a key' value\nget absent\nget 'a key'\n",
    );
    assert_eq!(done.ok(), "value");
    for (line, code) in [
        ("get k -b nowhere", 2),
        ("gett k", 2),
        ("put 'k", 2),
        ("import -", 2),
        ("export /dev/null", 2),
        ("get k", 0),
    ] {
        let ended = node.run_with(
            &["tools", "shell"],
            format!("{line}\nput after x\n").as_bytes(),
        );
        assert_eq!(ended.code, code, "{line}: {ended:?}");
        assert_eq!(
            node.run(&["get", "after"]).code,
            if code == 0 { 0 } else { 1 },
            "{line}"
        );
    }
}

#[test]
fn every_invalid_setting_is_reported_with_its_source() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("ringkeep.toml");
    std::fs::write(
        &file,
        "colour = \"red\"\nn = \"many\"\npartitions = 100\nredis.listen = 6379\n",
    )
    .unwrap();
    let name = file.to_str().unwrap();
    let mut serve = command(&[
        "serve",
        "--config",
        name,
        "--set",
        "create=maybe",
        "--set",
        "oops",
    ]);
    serve
        .env("RINGKEEP_TIMEOUT_MS", "soon")
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let refused = Ran::from(serve.output().unwrap());
    assert_eq!(refused.code, 2);
    let parts = [
        "unknown option \"colour\"",
        "toml: n: invalid type",
        "toml: redis.listen: invalid type: integer",
        "RINGKEEP_TIMEOUT_MS: timeout_ms=\"soon\" is not a whole number",
        "--set: create=\"maybe\"",
        "\"oops\" has no '='",
        "partitions=100 is not a power of two",
    ];
    contains(&refused.err, &parts);
    assert_eq!(refused.err.lines().count(), parts.len(), "{}", refused.err);
    std::fs::write(&file, "n = = 1").unwrap();
    contains(&run(&["serve", "--config", name]).err, &["line 1"]);
    contains(
        &run(&["serve", "--config", "nowhere.toml"]).err,
        &["nowhere.toml: No such file"],
    );
    let bare = [
        "serve",
        "--create",
        "--redis",
        "127.0.0.1:0",
        "--set",
        "redis.tls=true",
        "--set",
        "n=0",
    ];
    contains(&run(&bare).err, &["tls needs cert, key and ca", "n=0"]);
    contains(
        &run(&["serve", "--create", "--redis", "0.0.0.0:1"]).err,
        &["set insecure to allow it"],
    );
}

#[test]
fn the_command_line_goes_before_the_environment_and_that_before_the_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("ringkeep.toml");
    std::fs::write(
        &file,
        "partitions = 8\nlocation = \"a/b/file\"\ncreate = true\nlimits.value_bytes = 3\n",
    )
    .unwrap();
    let mut node = Serving::start_in(
        &["--config", file.to_str().unwrap(), "--location", "a/b/flag"],
        &[
            ("RINGKEEP_PARTITIONS", "16"),
            ("RINGKEEP_LOCATION", "a/b/environment"),
        ],
    );
    let status = node.run(&["status", "--json"]).json();
    assert_eq!(
        (&status["partitions"], &status["members"][0]["location"]),
        (&16.into(), &"a/b/flag".into())
    );
    assert_eq!(node.terminate(), Some(0));
}

#[test]
fn wrong_usage_and_absent_rings_have_their_exit_codes() {
    let help = run(&["--help"]);
    contains(
        &help.ok(),
        &[
            "serve",
            "cluster",
            "Exit codes: 0 done, 1 the key is absent",
        ],
    );
    for wrong in [
        &["gett", "k"][..],
        &["get"],
        &["get", "k", "--timeout", "soon"],
        &["put", "k", "v", "--ttl", "x"],
    ] {
        let refused = run(wrong);
        assert_eq!(refused.code, 2, "{refused:?}");
    }
    let nowhere = "ringkeep://127.0.0.1:1";
    let away = run(&["get", "k", "--connect", nowhere, "--timeout", "200ms"]);
    assert_eq!(away.code, 4, "{away:?}");
    let result = run(&["get", "k", "-c", nowhere, "--timeout", "200ms", "--json"]);
    let result: serde_json::Value = serde_json::from_str(&result.err).unwrap();
    assert!(["QUORUM_UNAVAILABLE", "TIMEOUT"].contains(&result["error"].as_str().unwrap()));
    assert_eq!(run(&["get", "k", "--connect", "redis://x"]).code, 2);
    let mut unset = command(&["get", "k", "--timeout", "200ms"]);
    unset.envs([("RINGKEEP_CONNECT", ""), ("RINGKEEP_SEEDS", "127.0.0.1:1")]);
    assert_eq!(unset.output().unwrap().status.code(), Some(4));
}

#[test]
fn wrong_usage_is_reported_as_json_if_requested() {
    for wrong in [
        &["gett", "k", "--json"][..],
        &["get", "--json"],
        &["get", "k", "--json", "--timeout", "soon"],
    ] {
        let refused = run(wrong);
        let result: Value = serde_json::from_str(&refused.err).unwrap();
        assert_eq!(
            (refused.code, result["error"].as_str()),
            (2, Some("INVALID_ARGUMENT")),
            "{refused:?}"
        );
        assert!(
            !result["message"].as_str().unwrap().starts_with("error"),
            "{result}"
        );
    }
}

#[test]
fn a_token_on_the_command_line_is_refused() {
    let refused = run(&[
        "get",
        "k",
        "--connect",
        "ringkeep://127.0.0.1:1?token=hunter2&tls.ca=ca.pem",
    ]);
    assert_eq!(refused.code, 2);
    contains(&refused.err, &["RINGKEEP_TOKEN"]);
    assert!(!refused.err.contains("hunter2"), "{refused:?}");
}

#[test]
fn watch_prints_present_values_and_then_changes() {
    use std::io::{BufRead, BufReader};
    let node = Serving::start(&["--create"]);
    node.run(&["put", "job:1", "new"]).ok();
    let mut watch = node
        .command(&["keys", "watch", "job:", "--limit", "3"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(watch.stdout.take().unwrap())
        .lines()
        .map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "job:1\tnew");
    node.run(&["put", "other", "v"]).ok();
    node.run(&["put", "job:2", "two"]).ok();
    assert_eq!(lines.next().unwrap(), "job:2\ttwo");
    node.run(&["delete", "job:1"]).ok();
    assert_eq!(lines.collect::<Vec<_>>(), ["job:1"]);
    assert!(watch.wait().unwrap().success());
    let change = node
        .run(&["keys", "watch", "--key", "job:2", "--limit", "1", "--json"])
        .json();
    assert!(
        change["value"] == "two" && change["version"].is_string(),
        "{change}"
    );
}

#[test]
fn events_are_printed_as_lines_of_json() {
    let node = Serving::start(&["--create"]);
    let events = ["cluster", "events", "--limit", "2", "--json"];
    let mut events = node
        .command(&events)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    // The test cannot see when the command starts to listen, so create buckets until it has printed two
    // events and exits.
    let ended = |number| {
        node.run(&["buckets", "create", &format!("b{number}")]).ok();
        events.try_wait().unwrap().is_some()
    };
    assert!((0..200).any(ended));
    let result = Ran::from(events.wait_with_output().unwrap()).ok();
    let kinds: Vec<serde_json::Value> = result
        .lines()
        .map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap()["kind"].take())
        .collect();
    assert_eq!(kinds, ["topology_changed", "topology_changed"]);
}

/// Runs a long operation and returns the progress that it reported, without the entries of unknown total.
pub(crate) fn progress(node: &Serving, arguments: &[&str]) -> Vec<f64> {
    let ran = node.run(&[arguments, &["--json"]].concat());
    let of =
        |line: &str| serde_json::from_str::<serde_json::Value>(line).unwrap()["progress"].take();
    let result: Vec<_> = ran.err.lines().map(of).collect();
    assert!(
        ran.code == 0 && !result.is_empty(),
        "{arguments:?}: {ran:?}"
    );
    let known: Vec<f64> = result
        .iter()
        .filter_map(serde_json::Value::as_f64)
        .collect();
    assert!(
        known.iter().all(|done| (0.0..=1.0).contains(done)),
        "{result:?}"
    );
    known
}

#[test]
fn long_operations_report_their_progress() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    let node = Serving::start(&["--create", "--path", &path("data")]);
    node.fill("default", 2_000);
    for long in ["export", "import"] {
        // The progress of an export is unknown until the keys have been counted.
        let known = progress(&node, &[long, &path("lines")]);
        assert!(known.is_sorted(), "{long}: {known:?}");
    }
    assert_eq!(
        progress(&node, &["cluster", "backup", &path("backup")]).last(),
        Some(&1.0)
    );
    let other = Serving::start(&["--create"]);
    progress(&other, &["cluster", "restore", &path("backup")]);
    for way in ["leave", "remove"] {
        let mut second = Serving::start(&["--seeds", &node.address]);
        node.until_healthy(2);
        if way == "remove" {
            assert_eq!(second.terminate(), Some(0));
        }
        assert!(
            !progress(&node, &["cluster", way, &second.id]).is_empty(),
            "{way}"
        );
    }
}

#[tokio::test]
async fn queues_are_shown_and_come_back_from_a_backup_file() {
    let (old, new) = (Serving::start(&["--create"]), Serving::start(&["--create"]));
    let env = ringkeep::Env::system(tokio::runtime::Handle::current()).unwrap();
    let client = ringkeep::Client::connect(&old.uri(), env).await.unwrap();
    for value in ["one", "two"] {
        client
            .default_bucket()
            .strong()
            .queue("mail")
            .push(value)
            .await
            .unwrap();
    }
    let _held = client
        .default_bucket()
        .strong()
        .queue("mail")
        .claim()
        .await
        .unwrap();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("backup").display().to_string();
    old.run(&["cluster", "backup", &file]).ok();
    // Only jobs keep a cluster from being restored.
    let used = ringkeep::Client::connect(&new.uri(), client.env().clone())
        .await
        .unwrap()
        .default_bucket()
        .strong()
        .queue("mail");
    used.push("old").await.unwrap();
    contains(
        &new.run(&["cluster", "restore", &file]).err,
        &["already has jobs"],
    );
    used.claim().await.unwrap().unwrap().done().await.unwrap();
    new.run(&["cluster", "restore", &file]).ok();
    contains(&new.run(&["queues"]).ok(), &["WAITING", "default  mail"]);
    let fetched: Value = serde_json::from_str(
        old.fetch("/api/v1/queues")
            .split_once("\r\n\r\n")
            .unwrap()
            .1,
    )
    .unwrap();
    for shown in [new.run(&["queues", "--json"]).json(), fetched] {
        let counts = ["waiting", "claimed"].map(|name| shown[0][name].as_u64().unwrap());
        assert!(
            counts.iter().sum::<u64>() == 2 && shown[0]["age_ms"].as_u64() > Some(0),
            "{shown}"
        );
    }
    assert_eq!(new.run(&["keys", "scan"]).ok(), "");
}
