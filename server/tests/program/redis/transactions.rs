//! Tests atomic commands and transactions, which need a strong bucket.

use futures_util::future::join_all;
use ringkeep_node::{Operation, internal};

use super::gateway::{Talk, gateway, served};
use super::three;

#[tokio::test]
async fn no_increment_of_concurrent_clients_is_lost() {
    const CLIENTS: usize = 6;
    const ROUNDS: usize = 20;
    let cluster = three().await;
    let mut gateways = Vec::new();
    let mut talks = Vec::new();
    for index in 0..3 {
        gateways.push(gateway(&cluster.node(index).unwrap()).await);
    }
    for index in 0..CLIENTS {
        talks.push(Talk::to(&gateways[index % 3]).await);
    }
    join_all(talks.iter_mut().map(|talk| async move {
        for _ in 0..ROUNDS {
            talk.send("INCR one\r\nINCRBYFLOAT half 0.5\r\n").await;
            talk.send("MULTI\r\nINCR {n}up\r\nDECRBY {n}down 2\r\nEXEC\r\n")
                .await;
            let heard = talk.lines(9).await;
            assert!(heard.iter().all(|line| !line.starts_with('-')), "{heard:?}");
        }
    }))
    .await;
    let totals = "*4\r\n$3\r\n120\r\n$2\r\n60\r\n$3\r\n120\r\n$4\r\n-240\r\n";
    talks[0]
        .ask("MGET one half {n}up {n}down\r\n", totals)
        .await;
    cluster.close().await.unwrap();
}

#[tokio::test]
async fn a_lone_counter_or_append_is_one_request() {
    let (node, gateway) = served().await;
    let mut talk = Talk::to(&gateway).await;
    let commands = "INCR k\r\nINCRBY k 10\r\nDECR k\r\nDECRBY k 3\r\nAPPEND k 0\r\n";
    talk.ask(commands, ":1\r\n:11\r\n:10\r\n:7\r\n:2\r\n").await;
    let done = node
        .operations()
        .into_iter()
        .map(|(operation, measured)| (operation, measured.done.count()));
    assert_eq!(
        done.filter(|(_, count)| *count > 0).collect::<Vec<_>>(),
        [(Operation::Put, 5)]
    );
}

#[tokio::test]
async fn a_change_of_the_value_keeps_the_expiry_time_exactly() {
    let (_node, gateway) = served().await;
    let mut talk = Talk::to(&gateway).await;
    talk.send("SET k 1 PX 100000\r\nPEXPIRETIME k\r\n").await;
    let expires = talk.lines(2).await.remove(1);
    for (change, replies) in [
        ("SET k 2 KEEPTTL", "+OK\r\n"),
        ("SETRANGE k 0 3", ":1\r\n"),
        ("INCRBYFLOAT k 1", "$1\r\n4\r\n"),
        (
            "MULTI\r\nINCR k\r\nAPPEND k 0\r\nEXEC",
            "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:5\r\n:2\r\n",
        ),
    ] {
        talk.ask(
            &format!("{change}\r\nPEXPIRETIME k\r\n"),
            &format!("{replies}{expires}\r\n"),
        )
        .await;
    }
}

#[tokio::test]
async fn an_expiry_that_has_passed_deletes_the_key() {
    let (_node, gateway) = served().await;
    let mut talk = Talk::to(&gateway).await;
    for (change, reply) in [
        ("EXPIRE k -1", ":1"),
        ("PEXPIREAT k 1", ":1"),
        ("GETEX k EXAT 1", "$1\r\nv"),
    ] {
        talk.ask(
            "SET k v\r\nEXPIRE k 100\r\nEXPIRE k 100 NX\r\n",
            "+OK\r\n:1\r\n:0\r\n",
        )
        .await;
        talk.ask(
            &format!("{change}\r\nEXISTS k\r\n"),
            &format!("{reply}\r\n:0\r\n"),
        )
        .await;
    }
    talk.ask(
        "EXPIRE k 100\r\nGETEX k EX 100\r\nEXISTS k\r\n",
        ":0\r\n$-1\r\n:0\r\n",
    )
    .await;
}

#[tokio::test]
async fn one_client_sets_a_key_that_does_not_exist() {
    let (_node, gateway) = served().await;
    let mut talks = Vec::new();
    for _ in 0..8 {
        talks.push(Talk::to(&gateway).await);
    }
    let result = join_all(talks.iter_mut().map(|talk| async move {
        talk.send("SET lock me NX PX 100000\r\nSETNX other 1\r\n")
            .await;
        talk.lines(2).await
    }))
    .await;
    for (index, won) in ["+OK", ":1"].into_iter().enumerate() {
        assert_eq!(
            result.iter().filter(|lines| lines[index] == won).count(),
            1,
            "{result:?}"
        );
    }
}

#[tokio::test]
async fn a_transaction_runs_only_if_no_watched_key_has_changed() {
    let (_node, gateway) = served().await;
    let (mut talk, mut other) = (Talk::to(&gateway).await, Talk::to(&gateway).await);
    let sets = "MULTI\r\nSET {t}a 3\r\nEXEC\r\n";
    let begun = "+OK\r\n+QUEUED\r\n";
    for key in ["{t}a", "{t}absent"] {
        talk.ask(
            &format!("SET {{t}}a 1\r\nWATCH {key}\r\n"),
            "+OK\r\n+OK\r\n",
        )
        .await;
        other.ask(&format!("SET {key} 2\r\n"), "+OK\r\n").await;
        talk.ask(sets, &format!("{begun}*-1\r\n")).await;
        // `EXEC` has ended the watch.
        talk.ask(sets, &format!("{begun}*1\r\n+OK\r\n")).await;
    }
    for ends in ["UNWATCH", "MULTI\r\nDISCARD", "RESET"] {
        talk.ask("WATCH {t}a\r\n", "+OK\r\n").await;
        talk.send(&format!("{ends}\r\n")).await;
        talk.lines(ends.lines().count()).await;
        other.ask("SET {t}a 2\r\n", "+OK\r\n").await;
        talk.ask(sets, &format!("{begun}*1\r\n+OK\r\n")).await;
    }
}

#[tokio::test]
async fn a_transaction_needs_one_tag_as_in_redis_cluster() {
    let (_node, gateway) = served().await;
    let mut talk = Talk::to(&gateway).await;
    let apart = "-CROSSSLOT Keys in request don't hash to the same slot\r\n";
    talk.ask(
        "MULTI\r\nSET a 1\r\nSET b 1\r\nEXEC\r\n",
        &format!("+OK\r\n+QUEUED\r\n+QUEUED\r\n{apart}"),
    )
    .await;
    talk.ask("WATCH a b\r\nWATCH a\r\n", &format!("{apart}+OK\r\n"))
        .await;
    talk.ask(
        "MULTI\r\nSET b 1\r\nEXEC\r\nDBSIZE\r\n",
        &format!("+OK\r\n+QUEUED\r\n{apart}:0\r\n"),
    )
    .await;
    talk.ask(
        "MULTI\r\nDBSIZE\r\nDISCARD\r\n",
        "+OK\r\n-ERR DBSIZE cannot be part of a transaction\r\n+OK\r\n",
    )
    .await;
}

#[tokio::test]
async fn a_transaction_that_is_too_large_changes_nothing() {
    let (_node, gateway) = served().await;
    let mut talk = Talk::to(&gateway).await;
    let sets: String = (0..1_025)
        .map(|number| format!("SET {{t}}{number} v\r\n"))
        .collect();
    let queued = "+QUEUED\r\n".repeat(1_025);
    let refused = "-ERR the transaction changes more than 1024 keys: split it\r\n";
    talk.ask(
        &format!("MULTI\r\n{sets}EXEC\r\nDBSIZE\r\n"),
        &format!("+OK\r\n{queued}{refused}:0\r\n"),
    )
    .await;
    // The number of commands does not matter.
    talk.send(&format!(
        "MULTI\r\n{}EXEC\r\n",
        "INCR {t}n\r\n".repeat(1_100)
    ))
    .await;
    assert_eq!(talk.lines(2 * 1_101).await.last().unwrap(), ":1100");
}

#[tokio::test]
async fn a_transaction_can_watch_and_change_as_many_keys_as_it_can_change() {
    const KEYS: usize = 512;
    let (_node, gateway) = served().await;
    let (mut talk, mut other) = (Talk::to(&gateway).await, Talk::to(&gateway).await);
    let keys = |before: &str, after: &str| -> String {
        (0..KEYS)
            .map(|number| format!("{before}{{t}}{number}{after}"))
            .collect()
    };
    let watch = format!("WATCH{}\r\n", keys(" ", ""));
    let queued = "+QUEUED\r\n".repeat(KEYS);
    let adds = format!("MULTI\r\n{}EXEC\r\n", keys("INCR ", "\r\n"));
    let replies = ":1\r\n".repeat(KEYS);
    talk.ask(
        &format!("{watch}{adds}"),
        &format!("+OK\r\n+OK\r\n{queued}*{KEYS}\r\n{replies}"),
    )
    .await;
    // If a watched key changes, nothing is stored.
    talk.ask(&watch, "+OK\r\n").await;
    other.ask("INCR {t}0\r\n", ":2\r\n").await;
    talk.ask(&adds, &format!("+OK\r\n{queued}*-1\r\n")).await;
    talk.ask("MGET {t}0 {t}1\r\n", "*2\r\n$1\r\n2\r\n$1\r\n1\r\n")
        .await;
}

#[tokio::test]
async fn unread_replies_of_writes_stay_within_the_quota() {
    let cluster = three().await;
    let quota = ringkeep::Settings::default().memory().ports;
    // At least one of these nodes does not lead the keys.
    for index in 0..2 {
        let node = cluster.node(index).unwrap();
        let gateway = gateway(&node).await;
        let bucket = node.default_bucket();
        let counter = format!("{{t}}count{index}");
        bucket.put("{t}large", vec![0; 1 << 20]).await.unwrap();
        let request = format!(
            "MULTI\r\nINCR {counter}\r\n{}EXEC\r\n",
            "GET {t}large\r\n".repeat(12)
        );
        let mut talks = Vec::new();
        for _ in 0..30 {
            let mut talk = Talk::to(&gateway).await;
            talk.send(&request).await;
            talks.push(talk);
        }
        while bucket.get(counter.clone()).await.unwrap().is_none() {
            node.env().sleep(std::time::Duration::from_millis(10)).await;
        }
        for _ in 0..100 {
            let held = internal::memory_pool(&node).held() as u64;
            assert!(
                held < quota / 4 * 5,
                "{held} bytes are held for a quota of {quota}"
            );
            node.env().sleep(std::time::Duration::from_millis(10)).await;
        }
    }
    cluster.close().await.unwrap();
}
