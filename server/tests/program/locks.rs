//! Tests `ringkeep lock`: one command at a time runs, and it learns of signals and of the loss of its lock.

use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdout, Command, Stdio};

use crate::cli::{contains, run};
use crate::serving::{Ran, Serving, signal};

/// A shell script that runs while it holds the lock `report`, and has printed its first line.
struct Holder {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Holder {
    fn start(node: &Serving, options: &[&str], script: &str) -> Self {
        let lock = [&["lock", "report"], options, &["--", "sh", "-c", script]].concat();
        let mut lock = node.command(&lock);
        lock.stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        // In the background, even if the tests run in a terminal.
        lock.process_group(0);
        let mut child = lock.spawn().unwrap();
        let mut output = BufReader::new(child.stdout.take().unwrap());
        let mut line = String::new();
        output.read_line(&mut line).unwrap();
        assert_eq!(line, "begun\n");
        Self { child, output }
    }

    /// Closes the input and waits for the end. Returns what was printed since the first line.
    fn end(mut self) -> Ran {
        drop(self.child.stdin.take());
        let mut rest = String::new();
        self.output.read_to_string(&mut rest).unwrap();
        Ran {
            out: rest,
            ..Ran::from(self.child.wait_with_output().unwrap())
        }
    }
}

#[test]
fn a_lock_is_held_while_the_command_runs_and_its_fence_rises() {
    let node = Serving::start(&["--create"]);
    // The script ends when its input does.
    let first = Holder::start(
        &node,
        &[],
        "echo begun; read end; echo $RINGKEEP_FENCE; exit 7",
    );
    let second = [
        "lock",
        "report",
        "--wait",
        "0",
        "--",
        "sh",
        "-c",
        "echo $RINGKEEP_FENCE",
    ];
    let refused = node.run(&second);
    assert_eq!((refused.code, refused.out.as_str()), (4, ""));
    contains(&refused.err, &["another process holds the lock \"report\""]);
    let first = first.end();
    assert_eq!(first.code, 7, "{first:?}");
    let fences =
        [first.out, node.run(&second).ok()].map(|fence| fence.trim_end().parse::<u64>().unwrap());
    assert!(fences.is_sorted() && fences[0] != fences[1], "{fences:?}");
}

#[test]
fn a_command_gets_the_signals_of_the_program_that_holds_its_lock() {
    let node = Serving::start(&["--create"]);
    let script = "sleep 600 & trap \"kill $!; echo stopped; exit 5\" TERM; echo begun; wait";
    let holder = Holder::start(&node, &[], script);
    signal(holder.child.id(), "-TERM");
    let ended = holder.end();
    assert_eq!((ended.code, ended.out.as_str()), (5, "stopped\n"));
    let killed = node.run(&[
        "lock",
        "report",
        "--wait",
        "0",
        "--",
        "sh",
        "-c",
        "kill -KILL $$",
    ]);
    assert_eq!(killed.code, 128 + 9, "{killed:?}");
}

#[test]
fn signals_reach_the_child_processes_of_a_command() {
    let node = Serving::start(&["--create"]);
    for start in ["", "exec setsid"] {
        let holder = Holder::start(
            &node,
            &[],
            &format!("{start} sh -c 'echo begun; sleep 600; echo after'"),
        );
        signal(holder.child.id(), "-TERM");
        // The output ends when the last process has closed it.
        let ended = holder.end();
        assert_eq!((ended.code, ended.out.as_str()), (128 + 15, ""));
    }
}

#[test]
fn no_child_of_a_command_outlives_the_lock_after_a_signal() {
    let node = Serving::start(&["--create"]);
    for (start, name, number) in [
        ("", "-TERM", 15),
        ("setsid", "-TERM", 15),
        ("setsid", "-HUP", 1),
    ] {
        let script =
            format!("{start} sh -c \"trap '' TERM; echo begun; exec sleep 600\"; echo after");
        let holder = Holder::start(&node, &[], &script);
        signal(holder.child.id(), name);
        let ended = holder.end();
        assert_eq!((ended.code, ended.out.as_str()), (128 + number, ""));
    }
}

#[test]
fn a_command_inherits_which_signals_are_ignored() {
    let node = Serving::start(&["--create"]);
    let lock = node.command(&[
        "lock",
        "report",
        "--",
        "sh",
        "-c",
        "kill -HUP $$; echo alive",
    ]);
    let mut ignoring = Command::new("env");
    ignoring
        .arg("--ignore-signal=HUP")
        .arg(lock.get_program())
        .args(lock.get_args());
    ignoring.env("RINGKEEP_CONNECT", node.uri());
    assert_eq!(Ran::from(ignoring.output().unwrap()).ok(), "alive\n");
}

#[test]
fn a_command_is_ended_when_its_lock_is_lost() {
    let node = Serving::start(&["--create"]);
    let holder = Holder::start(
        &node,
        &["--ttl", "10s"],
        "echo begun; sleep 600; echo after",
    );
    node.run(&["delete", "report"]).ok();
    let ended = holder.end();
    assert_eq!(ended.code, 3);
    contains(&ended.err, &["the lock \"report\" was lost"]);
}

#[test]
fn a_command_that_cannot_run_leaves_no_lock() {
    let node = Serving::start(&["--create"]);
    for (program, code) in [("/no/such/program", 127), ("/", 126)] {
        let refused = node.run(&["lock", "report", "--", program]);
        assert_eq!(refused.code, code);
        contains(&refused.err, &["cannot run ", program]);
    }
    node.run(&["lock", "report", "--wait", "0", "--", "true"])
        .ok();
    assert_eq!(
        node.run(&["lock", "report"]).code,
        2,
        "the command to run is missing"
    );
    assert_eq!(
        node.run(&["lock", "report", "--ttl", "1ms", "--", "true"])
            .code,
        2,
        "the ttl is too short"
    );
}

#[test]
fn a_cluster_that_cannot_be_reached_is_no_lock_that_is_held() {
    let nowhere = ["--connect", "ringkeep://127.0.0.1:1", "--timeout", "200ms"];
    let refused = run(&[&["lock", "report"], &nowhere[..], &["--", "true"]].concat());
    assert_eq!(refused.code, 3, "{refused:?}");
    assert!(!refused.err.contains("another process"), "{refused:?}");
}

/// A command that outlives SIGTERM, with a child that does so in a process group of its own. The output ends only
/// when all of them have ended.
const STUBBORN: &str = "trap '' TERM; setsid sh -c 'echo begun; exec sleep 600' & wait; echo after";

#[test]
fn a_command_that_ignores_the_loss_of_its_lock_is_killed() {
    let node = Serving::start(&["--create"]);
    let holder = Holder::start(&node, &["--ttl", "10s"], STUBBORN);
    node.run(&["delete", "report"]).ok();
    let ended = holder.end();
    assert_eq!((ended.code, ended.out.as_str()), (3, ""));
}

#[test]
fn a_command_ends_when_the_program_that_holds_its_lock_is_killed() {
    let node = Serving::start(&["--create"]);
    let polite = "sleep 600 & trap 'echo stopped; exit' TERM; echo begun; wait";
    for (script, ttl, output) in [(polite, "200s", "stopped\n"), (STUBBORN, "10s", "")] {
        let mut holder = Holder::start(&node, &["--ttl", ttl], script);
        // Its whole group, as supervisors do.
        let group = rustix::process::Pid::from_child(&holder.child);
        rustix::process::kill_process_group(group, rustix::process::Signal::KILL).unwrap();
        let mut rest = String::new();
        holder.output.read_to_string(&mut rest).unwrap();
        assert_eq!(rest, output);
        holder.child.wait().unwrap();
        node.run(&["delete", "report"]).ok();
    }
}
