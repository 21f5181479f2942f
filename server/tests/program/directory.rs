//! Tests commands that reach a data directory with `--path`, and those for dead jobs.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Command;

use ringkeep::{Env, Node, Settings, Store};

use crate::cli::contains;
use crate::serving::{PROGRAM, Serving};

/// Lets two jobs of the queue `mail` die.
pub(crate) async fn add_dead_jobs(store: &Store) {
    let mail = store
        .default_bucket()
        .strong()
        .queue("mail")
        .max_attempts(1);
    for value in [r#"{"to": "ada@example.com"}"#, "\x1b[2J"] {
        mail.push(value).await.unwrap();
        let job = mail.claim().await.unwrap().unwrap();
        job.fail("<b>no server</b>").await.unwrap();
    }
}

/// Runs a command that must end with this code. Returns both of its outputs.
fn run(directory: &Path, line: &str, code: i32) -> String {
    let mut command = Command::new(PROGRAM);
    command
        .args(line.split(' '))
        .args(["--timeout", "1m", "--path"])
        .arg(directory);
    let ended = command.output().unwrap();
    assert_eq!(ended.status.code(), Some(code), "{line}: {ended:?}");
    String::from_utf8([ended.stdout, ended.stderr].concat()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_reach_an_open_and_a_closed_directory() {
    let folder = tempfile::tempdir().unwrap();
    let path = &folder.path().join("data");
    contains(&run(path, "get visits", 2), &["no data directory"]);
    contains(&run(path, "repair", 2), &["cluster repair"]);
    assert!(!path.exists());
    let settings = Settings {
        path: Some(path.clone()),
        timeout_ms: 60_000,
        ..Settings::default()
    };
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    let node = Node::open(settings, env).await.unwrap();
    add_dead_jobs(&node).await;
    run(path, "wait", 0);
    assert_eq!(run(path, "keys incr visits", 0), "1\n");
    let table = run(path, "queues dead mail", 0);
    contains(&table, &["<b>no server</b>", r"\u{1b}[2J"]);
    node.close(None).await.unwrap();

    assert_eq!(run(path, "keys incr visits", 0), "2\n");
    let id = table.split_whitespace().nth(4).unwrap();
    contains(
        &run(path, &format!("queues show mail {id}"), 0),
        &["ada@example.com"],
    );
    run(path, &format!("queues requeue mail {id}"), 0);
    contains(
        &run(path, &format!("queues discard mail {id}"), 1),
        &["no dead job"],
    );
    assert_eq!(
        run(path, "queues discard mail --all --limit 0", 0),
        "discarded: 0\n"
    );
    assert_eq!(run(path, "queues discard mail --all", 0), "discarded: 1\n");
    contains(
        &run(path, "queues --json", 0),
        &[r#""waiting":1"#, r#""dead":0"#],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_gives_way_to_an_application_and_goes_on() {
    let folder = tempfile::tempdir().unwrap();
    let open = async || {
        let settings = Settings {
            path: Some(folder.path().to_owned()),
            timeout_ms: 60_000,
            ..Settings::default()
        };
        Node::open(
            settings,
            Env::system(tokio::runtime::Handle::current()).unwrap(),
        )
        .await
    };
    open().await.unwrap().close(None).await.unwrap();
    run(folder.path(), "put k first", 0);
    let mut command = Command::new(PROGRAM);
    command
        .args(["keys", "watch", "--path"])
        .arg(folder.path())
        .stdout(std::process::Stdio::piped());
    let mut watch = command.spawn().unwrap();
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    contains(&lines.next().unwrap().unwrap(), &["first"]);
    // On a busy machine, the command may need longer than one attempt waits.
    let mut opened = open().await;
    for _ in 0..20 {
        if opened.is_err() {
            opened = open().await;
        }
    }
    let node = opened.unwrap();
    node.default_bucket().put("k", "second").await.unwrap();
    node.close(None).await.unwrap();
    assert!(lines.any(|line| line.unwrap().contains("second")));
    watch.kill().unwrap();
    watch.wait().unwrap();
}

#[test]
fn no_command_runs_a_stopped_member() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path();
    let first = Serving::start(&["--create"]);
    let mut second = Serving::start(&["--seeds", &first.address, "--path", path.to_str().unwrap()]);
    first.until_healthy(2);
    contains(&run(path, "wait", 2), &["--connect"]);
    run(path, "put k v", 0);
    assert_eq!(second.terminate(), Some(0));
    contains(&run(path, "get k", 2), &["start the member"]);
}
