//! Tests the commands that only strong buckets have: conditional writes, counters and appends.

use std::process::Stdio;

use serde_json::Value;

use crate::cli::contains;
use crate::serving::{Ran, Serving, signal};

#[test]
fn a_write_is_refused_if_its_condition_does_not_hold() {
    let node = Serving::start(&["--create"]);
    let write = |arguments: &[&str]| node.run(arguments).code;
    assert_eq!(write(&["put", "seat", "Ada", "--if-present"]), 1);
    assert_eq!(write(&["put", "seat", "Ada", "--if-absent"]), 0);
    let taken = node.run(&["put", "seat", "Bob", "--if-absent"]);
    assert_eq!((taken.code, taken.out.as_str()), (1, ""));
    let seat = node.run(&["get", "seat", "--json"]).json();
    assert_eq!(seat["values"][0]["value"], "Ada");
    let version = seat["version"].as_str().unwrap();
    contains(&taken.err, &["the key has version", version]);
    assert_eq!(write(&["put", "seat", "Eve", "--if-match", version]), 0);
    for late in [
        &["put", "seat", "Bob", "--if-match", version][..],
        &["delete", "seat", "--if-match", version],
    ] {
        assert_eq!(write(late), 1, "{late:?}");
    }
    assert_eq!(node.run(&["get", "seat"]).ok(), "Eve");
    assert_eq!(
        [0, 1].map(|_| write(&["delete", "seat", "--if-present"])),
        [0, 1]
    );
    assert_eq!(
        write(&["put", "seat", "Ada", "--if-absent", "--if-present"]),
        2
    );
    node.run(&["buckets", "create", "carts", "--kind", "eventual"])
        .ok();
    let eventual = node.run(&["put", "k", "v", "--if-absent", "-b", "carts"]);
    assert_eq!(eventual.code, 2);
    contains(&eventual.err, &["need a strong bucket"]);
}

#[test]
fn commands_that_count_at_the_same_time_get_different_numbers() {
    let node = Serving::start(&["--create"]);
    let counting = [(); 8].map(|()| {
        node.command(&["keys", "incr", "visits"])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap()
    });
    let mut numbers = counting.map(|incr| {
        let printed = Ran::from(incr.wait_with_output().unwrap()).ok();
        printed.trim_end().parse::<i64>().unwrap()
    });
    numbers.sort_unstable();
    assert_eq!(numbers, [1, 2, 3, 4, 5, 6, 7, 8]);
    assert_eq!(node.run(&["keys", "incr", "visits", "-10"]).ok(), "-2\n");
    assert_eq!(
        node.run(&["keys", "incr", "visits", "5", "--json"]).json()["value"],
        3
    );
    node.run(&["keys", "incr", "limit", "--ttl", "1h"]).ok();
    assert!(node.run(&["get", "limit", "--json"]).json()["values"][0]["expires"].is_u64());
    node.run(&["put", "name", "Ada"]).ok();
    assert_eq!(
        node.run(&["keys", "incr", "name"]).code,
        2,
        "the value is not a number"
    );
}

#[test]
fn text_is_appended_from_the_command_line_and_from_a_pipe() {
    let node = Serving::start(&["--create"]);
    assert_eq!(node.run(&["keys", "append", "log", "one\n"]).ok(), "");
    node.run_with(&["keys", "append", "log"], b"two\n").ok();
    assert_eq!(
        node.run(&["keys", "append", "log", "three\n", "--json"])
            .json()["length"],
        14
    );
    assert_eq!(node.run(&["get", "log"]).ok(), "one\ntwo\nthree\n");
    let script = node.run_with(&["tools", "shell"], b"keys append log\nput after x\n");
    assert_eq!(
        script.code, 2,
        "the lines of a script are commands, not values: {script:?}"
    );
}

/// A member stores the increment of a key that it leads, but cannot confirm it while the other one is stopped.
#[test]
fn an_increment_that_was_not_confirmed_is_repeated_without_counting_twice() {
    let node = Serving::start(&["--create"]);
    let other = Serving::start(&["--seeds", &node.address]);
    node.until_healthy(2);
    let keys: Vec<String> = (0..20).map(|number| format!("k{number}")).collect();
    for key in &keys {
        node.run(&["put", key, "0"]).ok();
    }
    signal(other.process(), "-STOP");
    let lost = keys.iter().find_map(|key| {
        let failed = node.run(&["keys", "incr", key, "--timeout", "1s", "--json"]);
        let error: Value = serde_json::from_str(&failed.err).unwrap();
        error["request"]
            .as_str()
            .map(|request| (key, request.to_owned()))
    });
    signal(other.process(), "-CONT");
    let (key, request) = lost.unwrap();
    let again = ["keys", "incr", key, "--retry", &request];
    assert!(
        (0..100).any(|_| node.run(&again).code == 0),
        "{:?}",
        node.run(&again)
    );
    assert_eq!(node.run(&again).ok(), "1\n");
    assert_eq!(
        node.run(&["keys", "append", key, "1", "--retry", &request])
            .code,
        3,
        "this is another command, and the first one may have been applied"
    );
    assert_eq!(node.run(&["keys", "incr", key]).ok(), "2\n");
}
