//! Tests `ringkeep tools demo`: what customers of strong and eventual buckets can do while nodes fail.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

use serde_json::Value;

use crate::serving::command;

/// Whether customers of this kind were served at a node since the last frame.
fn serves(view: &Value, node: usize, kind: &str) -> bool {
    view["nodes"][node][kind]["per_second"].as_u64() > Some(0)
}

#[test]
fn orders_need_a_majority_and_carts_do_not() {
    let mut demo = command(&["tools", "demo", "--json"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut keys = demo.stdin.take().unwrap();
    let mut lines = BufReader::new(demo.stdout.take().unwrap()).lines();
    let mut see = |wanted: &dyn Fn(&Value) -> bool| {
        let seen = lines.by_ref().take(600).any(|line| {
            let view: Value = serde_json::from_str(&line.unwrap()).unwrap();
            assert_eq!(view["given_twice"], 0, "{view}");
            wanted(&view)
        });
        assert!(
            seen,
            "the demo did not reach this state within five minutes"
        );
    };
    let has_state = |view: &Value, node: usize, state: &str| view["nodes"][node]["state"] == state;
    let has_hints = |view: &Value| view["hints_pending"].as_u64() > Some(0);
    see(&|view| (0..3).all(|node| serves(view, node, "orders") && serves(view, node, "carts")));
    keys.write_all(b"k").unwrap();
    see(&|view| has_state(view, 2, "killed") && has_hints(view) && serves(view, 0, "orders"));
    keys.write_all(b"h").unwrap();
    see(&|view| has_state(view, 2, "up") && !has_hints(view));
    keys.write_all(b"p").unwrap();
    see(&|view| {
        let refuses =
            view["nodes"][0]["orders"]["refused"].as_u64() > Some(0) && !serves(view, 0, "orders");
        has_state(view, 0, "cut off")
            && refuses
            && serves(view, 0, "carts")
            && serves(view, 1, "orders")
    });
    keys.write_all(b"h").unwrap();
    see(&|view| view["merged"].as_u64() > Some(0) && !has_hints(view) && serves(view, 0, "orders"));
    keys.write_all(b"q").unwrap();
    assert_eq!(demo.wait().unwrap().code(), Some(0));
}
