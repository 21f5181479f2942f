//! Tests `ringkeep backup FILE` and `restore FILE` with real processes: under transfers between accounts, with a
//! member that dies, and with bad files.

use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Stdio};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use ringkeep::{Bucket, Client, Env, ErrorKind, ScanOptions, Store, Transaction};

use crate::cli::contains;
use crate::serving::{Ran, Serving, signal};

/// With `PADDING`, the accounts fill many pages of a snapshot.
const ACCOUNTS: u64 = 1_000;
const PADDING: usize = 4_000;
const BALANCE: i64 = 100;
const SMALL: [&str; 3] = ["--create", "--set", "partitions=4"];

fn env() -> Env {
    Env::system(tokio::runtime::Handle::current()).unwrap()
}

async fn connect(node: &Serving) -> Client {
    Client::connect(&node.uri(), env()).await.unwrap()
}

fn account(number: u64) -> String {
    format!("{{bank}}:{number:04}")
}

fn padded(balance: i64) -> String {
    format!("{balance:PADDING$}")
}

fn balance(value: &[u8]) -> i64 {
    std::str::from_utf8(value).unwrap().trim().parse().unwrap()
}

async fn open_accounts(store: &Store) {
    let accounts = (0..ACCOUNTS).map(|number| (account(number), padded(BALANCE)));
    assert!(
        store
            .default_bucket()
            .put_many(accounts)
            .await
            .iter()
            .all(Result::is_ok)
    );
}

/// Moves 1 from one of the first accounts to one of the last. Returns whether that was acknowledged.
async fn transfer(bank: &Bucket, number: u64) -> bool {
    let steps = async |transaction: &mut Transaction| {
        for (key, change) in [
            (account(number % 50), -1),
            (account(ACCOUNTS - 1 - number % 50), 1),
        ] {
            let value = transaction.get(key.clone()).await?.unwrap();
            transaction.put(key, padded(balance(&value) + change));
        }
        Ok(())
    };
    bank.transaction(steps).await.is_ok()
}

/// Makes this many transfers with each of four writers.
async fn transfers(bank: &Bucket, count: u64) {
    let writer = async |writer: u64| {
        for number in 0..count {
            let deadline = env().deadline(Duration::from_secs(180));
            while !transfer(bank, number * 4 + writer).await {
                assert!(!deadline.passed(), "writers are blocked");
            }
        }
    };
    join_all((0..4).map(writer)).await;
}

/// Starts a backup to a pipe, and reads its beginning. The full pipe then stops it in the middle of the accounts.
fn begin_backup(node: &Serving) -> (Child, Vec<u8>) {
    let mut backup = node
        .command(&["backup", "-"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut file = vec![0; 100_000];
    backup
        .stdout
        .as_mut()
        .unwrap()
        .read_exact(&mut file)
        .unwrap();
    (backup, file)
}

/// Reads the rest of a backup while transfers go on.
async fn finish_backup(bank: &Bucket, (backup, mut file): (Child, Vec<u8>)) -> Vec<u8> {
    let env = env();
    let output = tokio::select! {
        biased;
        output = env.aside(|| backup.wait_with_output().unwrap()) => output.unwrap(),
        () = transfers(bank, u64::MAX) => unreachable!(),
    };
    assert!(output.status.success());
    file.extend(output.stdout);
    file
}

/// Restores a backup from a pipe, checks the sum of all accounts, and returns the number of transfers in it.
async fn restored_transfers(file: &[u8]) -> i64 {
    let new = Serving::start(&["--create", "--set", "partitions=8"]);
    contains(
        &new.run_with(&["restore", "-"], file).ok(),
        &["restore done: 1000 keys"],
    );
    let mut scan = connect(&new)
        .await
        .default_bucket()
        .scan(ScanOptions::default());
    let mut balances = Vec::new();
    while let Some(item) = scan.next().await.unwrap() {
        balances.push(balance(&item.entry.siblings()[0].bytes) - BALANCE);
    }
    assert_eq!(
        (balances.len() as u64, balances.iter().sum::<i64>()),
        (ACCOUNTS, 0),
        "half a transfer"
    );
    balances.iter().filter(|change| **change > 0).sum()
}

#[tokio::test]
async fn transactions_are_whole_in_a_backup_although_writes_go_on_and_the_leader_dies() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    // With little memory, the accounts are partly in tables.
    let start = |name: &str, more: &[&str]| {
        Serving::start(
            &[
                &["--path", &path(name), "--set", "memory_bytes=16777216"],
                more,
            ]
            .concat(),
        )
    };
    let mut nodes = vec![start("a", &SMALL)];
    for name in ["b", "c"] {
        nodes.push(start(name, &["--seeds", &nodes[0].address]));
    }
    nodes[0].until_healthy(3);
    let client = connect(&nodes[0]).await;
    let bank = client.default_bucket();
    open_accounts(&client).await;
    transfers(&bank, 5).await;

    let backup = begin_backup(&nodes[0]);
    transfers(&bank, 50).await;
    assert!(restored_transfers(&finish_backup(&bank, backup).await).await >= 20);

    let partition = nodes[0].run(&["explain", &account(0), "--json"]).json()["partition"]
        .as_u64()
        .unwrap();
    let backup = begin_backup(&nodes[0]);
    transfers(&bank, 5).await;
    let leader = (0..2_000).find_map(|_| {
        let ring = nodes[0].run(&["ring", "--json"]).json();
        nodes.iter().position(|node| {
            ring[usize::try_from(partition).unwrap()]["leader"] == node.id.as_str()
        })
    });
    drop(nodes.remove(leader.unwrap()));
    transfers(&bank, 5).await;
    let file = finish_backup(&bank, backup).await;
    assert!(
        String::from_utf8_lossy(&file).contains("\n{\"discard\":"),
        "the snapshot has died with its leader"
    );
    assert!(restored_transfers(&file).await >= 260);
}

/// Everything that a node shows of its buckets and keys. Siblings are in the order of their writes.
fn contents(node: &Serving) -> Vec<String> {
    let exports =
        ["default", "carts", "sessions"].map(|bucket| node.run(&["export", "-b", bucket]).ok());
    [&exports[..], &[node.run(&["buckets", "--json"]).ok()]].concat()
}

#[tokio::test]
async fn a_file_restores_settings_siblings_expiry_times_and_counters_with_greater_fences() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("file").to_str().unwrap().to_owned();
    let old = Serving::start(&SMALL);
    old.run(&[
        "buckets",
        "create",
        "carts",
        "--kind",
        "eventual",
        "--resolver",
        "siblings",
        "-w",
        "1",
    ])
    .ok();
    old.run(&["buckets", "create", "sessions", "-n", "2", "--ttl", "1h"])
        .ok();
    old.run(&["put", "cart", "milk", "-b", "carts"]).ok();
    old.run(&["put", "cart", "eggs", "-b", "carts", "--ttl", "2h"])
        .ok();
    old.run(&["put", "ada", "token", "-b", "sessions"]).ok();
    old.run(&["incr", "visits"]).ok();
    let bucket = connect(&old).await.default_bucket();
    bucket
        .put(&b"\xff\x00"[..], Bytes::from(vec![0xfe; 8 << 20]))
        .await
        .unwrap();
    let progress = old.run(&["backup", &file, "--json"]);
    contains(&progress.err, &["\"progress\":1.0"]);
    assert_eq!(progress.json()["done"], "backup");
    assert_eq!(
        std::fs::metadata(&file).unwrap().permissions().mode() & 0o777,
        0o600
    );
    let before = contents(&old);
    let fence = bucket.lock("leader").await.unwrap().fence();

    // The new cluster issues later versions than the old one can, even with a clock that is ahead.
    let new = Serving::start(&["--create"]);
    contains(
        &new.run(&["restore", &file, "--json"]).err,
        &["\"progress\":1.0"],
    );
    assert!(contents(&new) == before);
    assert_eq!(new.run(&["incr", "visits"]).ok().trim(), "2");
    let later = bucket.lock("later").await.unwrap().fence();
    let first = connect(&new)
        .await
        .default_bucket()
        .lock("leader")
        .await
        .unwrap()
        .fence();
    assert!(first > later && later > fence);
    new.until_healthy(1);
    contains(&new.run(&["restore", &file]).err, &["already has data"]);
}

#[test]
fn a_truncated_or_damaged_file_changes_nothing() {
    let old = Serving::start(&SMALL);
    old.run(&["buckets", "create", "other"]).ok();
    old.run(&["put", "k", "value"]).ok();
    let file = old.run(&["backup", "-"]).ok();
    let new = Serving::start(&SMALL);
    for (bad, code, why) in [
        (
            &file[..file.trim_end().rfind('\n').unwrap() + 1],
            3,
            "truncated",
        ),
        ("", 3, "truncated"),
        (
            &file.replace("\"value\":\"value\"", "\"value\":\"Value\""),
            3,
            "checksum differs",
        ),
        (&old.run(&["export"]).ok(), 2, "not a backup"),
    ] {
        let refused = new.run_with(&["restore", "-"], bad.as_bytes());
        assert!(
            refused.code == code && refused.err.contains(why),
            "{refused:?}"
        );
    }
    assert_eq!(
        new.run(&["buckets", "--json"])
            .json()
            .as_array()
            .map(Vec::len),
        Some(1)
    );
    assert_eq!(new.run(&["scan"]).ok(), "");
    let eventual = Serving::start(&["--create", "--set", "kind=eventual"]);
    contains(
        &eventual.run_with(&["restore", "-"], file.as_bytes()).err,
        &["kind=strong"],
    );
}

fn reports_a_restore(node: &Serving) -> bool {
    (0..2_000).any(|_| {
        node.run(&["status"])
            .out
            .contains("a restore has not finished")
    })
}

#[tokio::test]
async fn an_unfinished_merge_is_reported_after_another_one_until_a_repair() {
    let old = Serving::start(&SMALL);
    old.run(&["put", "short", "v"]).ok();
    let fitting = old.run(&["backup", "-"]).ok();
    old.run(&["put", "long", "a long value"]).ok();
    let failing = old.run(&["backup", "-"]).ok();
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().to_str().unwrap();
    let new = Serving::start(&["--create", "--path", path, "--set", "limits.value_bytes=8"]);
    let merge = |file: &str| new.run_with(&["restore", "--merge", "-"], file.as_bytes());
    assert_eq!(merge(&failing).code, 2);
    merge(&fitting).ok();
    let topology = connect(&new).await.topology().unwrap();
    assert_eq!(topology.restoring.len(), 1);
    assert!(reports_a_restore(&new));
    new.run(&["repair"]).ok();
    new.until_healthy(1);
}

#[test]
fn an_unfinished_restore_of_a_file_is_reported_and_can_be_repeated() {
    let old = Serving::start(&SMALL);
    old.run(&[
        "buckets",
        "create",
        "carts",
        "--kind",
        "eventual",
        "--resolver",
        "siblings",
    ])
    .ok();
    old.run(&["buckets", "create", "sessions"]).ok();
    old.run(&["put", "cart", "milk", "-b", "carts"]).ok();
    old.run(&["put", "ada", "a long value", "-b", "sessions"])
        .ok();
    let file = old.run(&["backup", "-"]).ok();
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().to_str().unwrap();
    // The last bucket fails, because the program does not know this limit.
    let mut new = Serving::start(&["--create", "--path", path, "--set", "limits.value_bytes=8"]);
    assert_eq!(new.run_with(&["restore", "-"], file.as_bytes()).code, 2);
    assert!(reports_a_restore(&new));
    assert_eq!(new.terminate(), Some(0));
    let new = Serving::start(&["--path", path]);
    old.run(&["put", "k", "later"]).ok();
    let other = old.run(&["backup", "-"]).ok();
    old.run(&["delete", "k"]).ok();
    let refused = new.run_with(&["restore", "-"], other.as_bytes());
    contains(&refused.err, &["with the same backup"]);
    new.run_with(&["restore", "-"], file.as_bytes()).ok();
    assert_eq!(contents(&new), contents(&old));
    new.until_healthy(1);
}

#[tokio::test]
async fn a_backup_that_fails_or_is_canceled_keeps_the_previous_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("file");
    std::fs::write(&file, "previous").unwrap();
    let files = || std::fs::read_dir(&folder).unwrap().count();
    let first = Serving::start(&SMALL);
    let second = Serving::start(&["--seeds", &first.address]);
    first.until_healthy(2);
    first.run(&["put", "k", "v"]).ok();
    drop(second);

    let client = connect(&first).await;
    let task = client.backup_file(&file).await.unwrap();
    let backup = first
        .command(&["backup", file.to_str().unwrap(), "--json"])
        .stderr(Stdio::piped())
        .spawn();
    let mut backup = backup.unwrap();
    // After its first line of progress, the program handles Ctrl-C.
    backup
        .stderr
        .as_mut()
        .unwrap()
        .read_exact(&mut [0])
        .unwrap();
    while files() < 3 {
        env().sleep(Duration::from_millis(10)).await;
    }
    signal(backup.id(), "-INT");
    assert_eq!(Ran::from(backup.wait_with_output().unwrap()).code, 130);
    task.cancel().await.unwrap();
    assert_eq!(
        task.wait(None).await.unwrap_err().kind(),
        ErrorKind::Canceled
    );

    let failed = first.run(&["backup", file.to_str().unwrap(), "--timeout", "500ms"]);
    assert_eq!(failed.code, 4, "{failed:?}");
    assert_eq!(
        (files(), std::fs::read_to_string(&file).unwrap().as_str()),
        (1, "previous")
    );
}
