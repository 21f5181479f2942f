//! Tests `ringkeep cluster backup` and `restore` with real processes: under transfers between accounts, with a
//! member that dies, and with damage.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use ringkeep::{
    BackupOptions, Bucket, Client, Env, ErrorKind, RestoreOptions, ScanOptions, Store, Task,
    Transaction,
};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

use crate::cli::contains;
use crate::serving::Serving;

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
    bank.strong().transaction(steps).await.is_ok()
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

/// A task of a client whose runtime stands still, as that of a stalled process does.
struct Stalled {
    runtime: Runtime,
    task: Task,
    _client: Client,
}

impl Stalled {
    /// Runs an operation until its detail meets a condition.
    async fn after(
        node: &Serving,
        operation: ringkeep::AdminOperation,
        has_begun: fn(&str) -> bool,
    ) -> Self {
        let uri = node.uri();
        let begin = move || {
            let runtime = Builder::new_current_thread()
                .enable_all()
                .event_interval(1)
                .build()
                .unwrap();
            let (client, task) = runtime.block_on(async {
                let client = Client::connect(&uri, env()).await.unwrap();
                let task = client.start_task(operation).await.unwrap();
                while !has_begun(&task.report().detail) {
                    assert!(task.report().outcome.is_none(), "{:?}", task.report());
                    tokio::task::yield_now().await;
                }
                (client, task)
            });
            Self {
                runtime,
                task,
                _client: client,
            }
        };
        env().aside(begin).await.unwrap()
    }

    async fn finish(self) -> ringkeep::Result<()> {
        let finish = move || {
            let stalled = self;
            stalled.runtime.block_on(stalled.task.wait(None))
        };
        env().aside(finish).await.unwrap()
    }
}

fn path_in(folder: &TempDir, name: &str) -> String {
    folder.path().join(name).to_str().unwrap().to_owned()
}

/// Starts a backup, and stops it in the middle of the accounts.
async fn begin_backup(node: &Serving, target: &str) -> Stalled {
    let backup = ringkeep::AdminOperation::Backup(BackupOptions::new(target));
    Stalled::after(node, backup, |detail| {
        detail.starts_with(|digit| ('1'..='9').contains(&digit))
    })
    .await
}

/// Lets a backup end while transfers go on.
async fn finish_backup(bank: &Bucket, backup: Stalled) {
    tokio::select! {
        biased;
        finished = backup.finish() => finished.unwrap(),
        () = transfers(bank, u64::MAX) => unreachable!(),
    }
}

/// Restores a backup, checks the sum of all accounts, and returns the number of transfers in it.
async fn restored_transfers(backup: &str) -> i64 {
    let new = Serving::start(&["--create", "--set", "partitions=8"]);
    contains(
        &new.run(&["cluster", "restore", backup]).ok(),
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

    let backup = begin_backup(&nodes[0], &path("first")).await;
    transfers(&bank, 50).await;
    finish_backup(&bank, backup).await;
    assert!(restored_transfers(&path("first")).await >= 20);

    let partition = nodes[0]
        .run(&["keys", "explain", &account(0), "--json"])
        .json()["partition"]
        .as_u64()
        .unwrap();
    let backup = begin_backup(&nodes[0], &path("second")).await;
    transfers(&bank, 5).await;
    let leader = (0..2_000).find_map(|_| {
        let ring = nodes[0].run(&["cluster", "ring", "--json"]).json();
        nodes.iter().position(|node| {
            ring[usize::try_from(partition).unwrap()]["leader"] == node.id.as_str()
        })
    });
    drop(nodes.remove(leader.unwrap()));
    transfers(&bank, 5).await;
    finish_backup(&bank, backup).await;
    // The snapshot has died with its leader, so the backup has the later transfers, too.
    assert!(restored_transfers(&path("second")).await >= 260);
}

/// Everything that a node shows of its buckets and keys. Siblings are in the order of their writes.
fn contents(node: &Serving) -> Vec<String> {
    let exports =
        ["default", "carts", "sessions"].map(|bucket| node.run(&["export", "-b", bucket]).ok());
    [&exports[..], &[node.run(&["buckets", "--json"]).ok()]].concat()
}

#[tokio::test]
async fn a_backup_restores_settings_siblings_expiry_times_and_counters_with_greater_fences() {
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
    old.run(&["keys", "incr", "visits"]).ok();
    let bucket = connect(&old).await.default_bucket().strong();
    bucket
        .put(&b"\xff\x00"[..], Bytes::from(vec![0xfe; 8 << 20]))
        .await
        .unwrap();
    let progress = old.run(&["cluster", "backup", &file, "--json"]);
    contains(&progress.err, &["\"progress\":1.0"]);
    assert_eq!(progress.json()["done"], "backup");
    assert_eq!(
        std::fs::metadata(&file).unwrap().permissions().mode() & 0o777,
        0o700
    );
    let before = contents(&old);
    let fence = bucket.lock("leader").await.unwrap().fence();

    // The new cluster issues later versions than the old one can, even with a clock that is ahead.
    let new = Serving::start(&["--create"]);
    contains(
        &new.run(&["cluster", "restore", &file, "--json"]).err,
        &["\"progress\":1.0"],
    );
    assert!(contents(&new) == before);
    assert_eq!(new.run(&["keys", "incr", "visits"]).ok().trim(), "2");
    let later = bucket.lock("later").await.unwrap().fence();
    let first = connect(&new)
        .await
        .default_bucket()
        .strong()
        .lock("leader")
        .await
        .unwrap()
        .fence();
    assert!(first > later && later > fence);
    new.until_healthy(1);
    contains(
        &new.run(&["cluster", "restore", &file]).err,
        &["already has data"],
    );
}

#[test]
fn a_damaged_backup_or_another_kind_of_bucket_changes_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let backup = path_in(&folder, "backup");
    let old = Serving::start(&SMALL);
    old.run(&["buckets", "create", "other"]).ok();
    old.run(&["put", "k", "value"]).ok();
    old.run(&["cluster", "backup", &backup]).ok();
    contains(
        &old.run(&["cluster", "backup", &backup]).err,
        &["already has a backup"],
    );
    contains(&old.run(&["cluster", "backup", "-"]).err, &["use export"]);
    let eventual = Serving::start(&["--create", "--set", "kind=eventual"]);
    contains(
        &eventual.run(&["cluster", "restore", &backup]).err,
        &["kind=strong"],
    );

    for segment in std::fs::read_dir(folder.path().join("backup/segments")).unwrap() {
        std::fs::write(segment.unwrap().path(), "short").unwrap();
    }
    let new = Serving::start(&SMALL);
    new.run(&["put", "k", "present"]).ok();
    let refused = new.run(&["cluster", "restore", &backup, "--replace"]);
    assert!(
        refused.code == 3 && refused.err.contains("truncated"),
        "{refused:?}"
    );
    assert!(!new.run(&["buckets"]).ok().contains("other"));
    assert_eq!(new.run(&["get", "k"]).ok(), "present");
}

pub(crate) fn reports_a_restore(node: &Serving) -> bool {
    (0..2_000).any(|_| {
        node.run(&["status"])
            .out
            .contains("a restore has not finished")
    })
}

#[tokio::test]
async fn an_unfinished_restore_is_reported_after_one_of_other_keys_until_a_repair() {
    let folder = tempfile::tempdir().unwrap();
    let backup = path_in(&folder, "backup");
    let old = Serving::start(&SMALL);
    old.run(&["put", "short", "v"]).ok();
    old.run(&["put", "long", "a long value"]).ok();
    old.run(&["cluster", "backup", &backup]).ok();
    // The program does not know this limit.
    let new = Serving::start(&[
        "--create",
        "--path",
        &path_in(&folder, "new"),
        "--set",
        "limits.value_bytes=8",
    ]);
    assert_eq!(
        new.run(&["cluster", "restore", &backup, "--prefix", "long"])
            .code,
        3
    );
    new.run(&["cluster", "restore", &backup, "--prefix", "short"])
        .ok();
    let topology = connect(&new).await.topology().unwrap();
    assert_eq!(topology.restoring.len(), 1);
    assert!(reports_a_restore(&new));
    new.run(&["cluster", "repair"]).ok();
    new.until_healthy(1);
}

#[tokio::test]
async fn a_stalled_restore_cannot_go_on_after_its_repetition() {
    for kind in ["kind=strong", "kind=eventual"] {
        let folder = tempfile::tempdir().unwrap();
        let backup = path_in(&folder, "backup");
        let node = Serving::start(&[&SMALL[..], &["--set", kind]].concat());
        let client = connect(&node).await;
        open_accounts(&client).await;
        node.run(&["cluster", "backup", &backup]).ok();
        let restore = ringkeep::AdminOperation::Restore(RestoreOptions {
            replace: true,
            ..RestoreOptions::new(&backup)
        });
        let is_writing =
            |detail: &str| detail.contains(" unchanged") && !detail.contains(" 0 unchanged");
        let stalled = Stalled::after(&node, restore, is_writing).await;
        node.run(&["cluster", "restore", &backup, "--replace"]).ok();
        node.until_healthy(1);
        let bank = client.default_bucket();
        let last = account(ACCOUNTS - 1);
        bank.put(last.clone(), "newer").await.unwrap();
        let error = stalled.finish().await.unwrap_err();
        assert!(error.message().contains("taken its place"), "{error}");
        assert_eq!(bank.get(last).await.unwrap().unwrap(), "newer");
    }
}

#[tokio::test]
async fn an_unfinished_backup_cannot_be_restored_but_repeated() {
    let folder = tempfile::tempdir().unwrap();
    let backup = path_in(&folder, "backup");
    let node = Serving::start(&SMALL);
    open_accounts(&*connect(&node).await).await;
    let stalled = begin_backup(&node, &backup).await;
    stalled.task.cancel().await.unwrap();
    assert_eq!(
        stalled.finish().await.unwrap_err().kind(),
        ErrorKind::Canceled
    );
    contains(
        &node.run(&["cluster", "restore", &backup, "--replace"]).err,
        &["no complete point"],
    );
    node.run(&["cluster", "backup", &backup]).ok();
    assert_eq!(restored_transfers(&backup).await, 0);
}
