//! Tests the port's own buckets: collections beside the API, waiting clients, channels, and the limits of scripts.
//! `clients/test_random.py` compares the commands with those of Redis.

use std::time::Duration;

use ringkeep::{ErrorKind, Node, ScanOptions};
use ringkeep_commands::Inner;
use ringkeep_gateway::{Gateway, GatewaySettings};
use ringkeep_wire::{Token, hash};

use super::gateway::{TIMEOUT, Talk, alone, served};
use super::three;

pub(super) async fn databases(node: &Node) -> Gateway {
    Gateway::open(node, GatewaySettings::new("127.0.0.1:0"))
        .await
        .unwrap()
}

/// The reply with these bulk strings.
fn bulks(parts: &[&str]) -> String {
    let bulk = |part: &&str| format!("${}\r\n{part}\r\n", part.len());
    format!(
        "*{}\r\n{}",
        parts.len(),
        parts.iter().map(bulk).collect::<String>()
    )
}

/// Waits until a condition holds.
pub(super) async fn until(node: &Node, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = node.env().deadline(TIMEOUT);
    while !holds().await {
        assert!(!deadline.passed());
        node.env().sleep(Duration::from_millis(10)).await;
    }
}

/// Connects a client, and waits until the node has run the first attempt of its blocking command.
async fn blocked(node: &Node, gateway: &Gateway, command: &str) -> Talk {
    // Long polls do not count.
    let operations = || {
        node.operations()
            .iter()
            .map(|(_, measured)| measured.done.count())
            .sum::<u64>()
    };
    let mut talk = Talk::to(gateway).await;
    let before = operations();
    talk.send(&format!("{command}\r\n")).await;
    until(node, async || operations() > before).await;
    talk
}

async fn pages(node: &Node) -> u64 {
    let options = ScanOptions {
        prefix: Inner::Page.prefix(),
        ..ScanOptions::default()
    };
    node.bucket("redis0").count(options).await.unwrap()
}

/// A command that makes a list with many pages.
pub(super) fn long_list(key: &str) -> String {
    format!(
        "RPUSH {key}{}\r\n",
        format!(" {}", "v".repeat(100)).repeat(300)
    )
}

#[tokio::test]
async fn each_database_is_a_colocated_bucket_that_is_created_on_first_use() {
    let node = alone().await;
    let gateway = databases(&node).await;
    let mut talk = Talk::to(&gateway).await;
    talk.ask(
        "SELECT 16\r\nSELECT 5\r\n",
        "-ERR DB index is out of range\r\n+OK\r\n",
    )
    .await;
    talk.ask(
        "MULTI\r\nSET a 1\r\nSET b 2\r\nDBSIZE\r\nEXEC\r\n",
        "+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n",
    )
    .await;
    assert_eq!(talk.lines(4).await, ["*3", "+OK", "+OK", ":2"]);
    let names: Vec<_> = node
        .buckets()
        .unwrap()
        .into_iter()
        .map(|bucket| (bucket.name, bucket.colocated))
        .collect();
    assert_eq!(
        names,
        [("default".to_owned(), false), ("redis5".to_owned(), true)]
    );
    let transaction = node.bucket("redis5").strong().begin(None).unwrap();
    transaction.put("b", transaction.get("a").await.unwrap().unwrap());
    assert!(
        transaction.commit().await.unwrap(),
        "the API needs no tags either"
    );
    talk.ask(
        "GET b\r\nRESET\r\nGET b\r\nFLUSHALL\r\nSELECT 5\r\nGET b\r\n",
        "$1\r\n1\r\n+RESET\r\n$-1\r\n+OK\r\n+OK\r\n$-1\r\n",
    )
    .await;
    talk.ask(
        "MULTI\r\nSELECT 1\r\n",
        "+OK\r\n-ERR SELECT cannot change the database",
    )
    .await;
}

#[tokio::test]
async fn a_sharded_bucket_has_collections_with_the_rules_of_redis_cluster_and_no_scripts() {
    let (node, gateway) = served().await;
    let mut talk = Talk::to(&gateway).await;
    let apart = "-CROSSSLOT Keys in request don't hash to the same slot\r\n";
    talk.ask(
        &format!(
            "{}RENAME {{t}}a b\r\nRENAME {{t}}a {{t}}b\r\n",
            long_list("{t}a")
        ),
        &format!(":300\r\n{apart}+OK\r\n"),
    )
    .await;
    talk.ask(
        "LSET {t}b 150 x\r\nLPOS {t}b x\r\nMGET {t}b\r\nEVAL return 0\r\n",
        "+OK\r\n:150\r\n*1\r\n$-1\r\n",
    )
    .await;
    assert!(talk.lines(1).await[0].starts_with("-ERR this bucket does not allow scripts"));
    let changes = ringkeep_ring::BucketChanges {
        scripts: Some(true),
        ..Default::default()
    };
    node.alter_bucket("default", changes).await.unwrap();
    let script = "EVAL \"return redis.pcall('llen', ARGV[1])\" 1 {t}";
    talk.ask(
        &format!("{script} {{t}}b\r\n{script} another\r\n"),
        &format!(":300\r\n{apart}"),
    )
    .await;
}

#[tokio::test]
async fn the_api_refuses_collections_and_never_shows_their_records() {
    let node = alone().await;
    let gateway = databases(&node).await;
    let bucket = node.bucket("redis0").strong();
    let mut talk = Talk::to(&gateway).await;
    talk.ask(
        &format!("{}SET text v\r\n", long_list("list")),
        ":300\r\n+OK\r\n",
    )
    .await;
    let transaction = bucket.begin(None).unwrap();
    ["list", "other"]
        .into_iter()
        .for_each(|key| transaction.put(key, "v"));
    let errors = [
        bucket.get("list").await.unwrap_err(),
        bucket.get_many(["list"]).await.remove(0).unwrap_err(),
        bucket.incr("list", 1).await.unwrap_err(),
        bucket.touch("list", TIMEOUT).await.unwrap_err(),
        bucket.update("list", |_| Ok(None)).await.unwrap_err(),
        bucket.put("list", "v").await.unwrap_err(),
        bucket
            .put_many([("list", "v"), ("text", "v")])
            .await
            .remove(0)
            .unwrap_err(),
        bucket.delete("list").await.unwrap_err(),
        transaction.commit().await.unwrap_err(),
        bucket.export(&mut Vec::new(), &drop).await.unwrap_err(),
    ];
    for error in errors {
        assert!(
            error.kind() == ErrorKind::InvalidArgument && error.message().contains("Redis"),
            "{error}"
        );
    }
    assert_eq!(
        bucket.explain("list").await.unwrap().reads[0].answer,
        "value"
    );
    assert_eq!(bucket.count(ScanOptions::default()).await.unwrap(), 1);
    let head = bucket
        .scan(ScanOptions::default())
        .with_collections()
        .next()
        .await
        .unwrap()
        .unwrap();
    assert!(
        bucket
            .put("forged", head.entry.siblings()[0].bytes.clone())
            .await
            .is_err()
    );
    assert_eq!(bucket.clear(ScanOptions::default()).await.unwrap(), 2);
}

#[tokio::test]
async fn the_pages_of_deleted_and_expired_collections_are_freed() {
    let node = alone().await;
    let gateway = databases(&node).await;
    let mut talk = Talk::to(&gateway).await;
    talk.ask(&long_list("kept"), ":300\r\n").await;
    let kept = pages(&node).await;
    talk.ask(
        &["deleted", "expired"].map(long_list).concat(),
        ":300\r\n:300\r\n",
    )
    .await;
    assert!(kept > 10 && pages(&node).await == 3 * kept);
    talk.ask("DEL deleted\r\nPEXPIRE expired 1\r\n", ":1\r\n:1\r\n")
        .await;
    until(&node, async || pages(&node).await == kept).await;
    talk.ask("LREM kept 0 x\r\nLLEN kept\r\n", ":0\r\n:300\r\n")
        .await;
}

#[tokio::test]
async fn a_backup_has_the_collections_and_the_settings_of_their_bucket() {
    let node = alone().await;
    let other = alone().await;
    let folder = tempfile::tempdir().unwrap();
    let gateway = databases(&node).await;
    let path = folder.path().join("backup");
    Talk::to(&gateway)
        .await
        .ask(
            &format!("{}LSET list 150 x\r\n", long_list("list")),
            ":300\r\n+OK\r\n",
        )
        .await;
    node.backup(ringkeep::BackupOptions::new(path.to_str().unwrap()))
        .await
        .unwrap()
        .wait(None)
        .await
        .unwrap();
    other
        .restore(ringkeep::RestoreOptions::new(path.to_str().unwrap()))
        .await
        .unwrap()
        .wait(None)
        .await
        .unwrap();
    let gateway = databases(&other).await;
    Talk::to(&gateway)
        .await
        .ask(
            "EVAL \"return redis.call('lpos', 'list', 'x')\" 0\r\n",
            ":150\r\n",
        )
        .await;
}

#[tokio::test]
async fn waiting_clients_get_elements_in_the_order_of_their_arrival() {
    let node = alone().await;
    let gateway = databases(&node).await;
    let mut pusher = Talk::to(&gateway).await;
    pusher
        .ask(
            "BLPOP a b 0.01\r\nXADD x 1 k old\r\n",
            "*-1\r\n$3\r\n1-0\r\n",
        )
        .await;
    let gone = blocked(&node, &gateway, "BLPOP b 0").await;
    let mut first = blocked(&node, &gateway, "BLPOP a b 0").await;
    let mut second = blocked(&node, &gateway, "BRPOPLPUSH b c 0").await;
    let mut third = blocked(&node, &gateway, "BLPOP c 0").await;
    let mut sorted = blocked(&node, &gateway, "BZPOPMIN z 0").await;
    let mut reader = blocked(&node, &gateway, "XREAD BLOCK 0 STREAMS x $").await;
    gone.hang_up().await;
    pusher.ask("RPUSH b 1\r\n", ":1\r\n").await;
    first.ask("", &bulks(&["b", "1"])).await;
    pusher
        .ask(
            "RPUSH b 2\r\nZADD z 7 m\r\nXADD x 2 k new\r\n",
            ":1\r\n:1\r\n$3\r\n2-0\r\n",
        )
        .await;
    second.ask("", "$1\r\n2\r\n").await;
    third.ask("", &bulks(&["c", "2"])).await;
    sorted.ask("", &bulks(&["z", "m", "7"])).await;
    reader
        .ask(
            "",
            &format!(
                "*1\r\n*2\r\n$1\r\nx\r\n*1\r\n*2\r\n$3\r\n2-0\r\n{}",
                bulks(&["k", "new"])
            ),
        )
        .await;
    let waiting = blocked(&node, &gateway, "BLPOP a 0").await;
    gateway.close(2 * TIMEOUT).await;
    assert_eq!(waiting.rest().await, "");
}

#[tokio::test]
async fn each_waiter_gets_its_own_of_several_elements_whichever_fetches_first() {
    let node = alone().await;
    let gateway = databases(&node).await;
    let mut pusher = Talk::to(&gateway).await;
    let mut waiters = Vec::new();
    pusher.ask("DEL q\r\n", ":0\r\n").await;
    for (end, element) in [
        ("L", "0"),
        ("L", "1"),
        ("R", "7"),
        ("L", "2"),
        ("R", "6"),
        ("L", "3"),
    ] {
        waiters.push((
            blocked(&node, &gateway, &format!("B{end}POP q 0")).await,
            element,
        ));
    }
    pusher.ask("RPUSH q 0 1 2 3 4 5 6 7\r\n", ":8\r\n").await;
    for (mut waiter, element) in waiters {
        waiter.ask("", &bulks(&["q", element])).await;
    }
}

#[tokio::test]
async fn messages_reach_the_clients_of_all_nodes_and_the_api_in_order() {
    let cluster = three().await;
    let (node, other) = (cluster.node(0).unwrap(), cluster.node(1).unwrap());
    let (near, far) = (databases(&node).await, databases(&other).await);
    let (mut listener, mut talk) = (Talk::to(&near).await, Talk::to(&far).await);
    listener
        .ask(
            "SUBSCRIBE a\r\n",
            "*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n",
        )
        .await;
    listener
        .ask(
            "PSUBSCRIBE b?\r\n",
            "*3\r\n$10\r\npsubscribe\r\n$2\r\nb?\r\n:2\r\n",
        )
        .await;
    let subscription = node.bucket("redis0").subscribe("a").await.unwrap();
    talk.send("SELECT 1\r\nPUBLISH b 0\r\nPUBLISH b1 1\r\nMULTI\r\nPUBLISH a 2\r\nEXEC\r\n")
        .await;
    talk.send("EVAL \"redis.call('publish', 'b2', 3)\" 0\r\n")
        .await;
    assert_eq!(talk.lines(8).await.last().unwrap(), "$-1");
    other.bucket("redis0").publish("a", "4").await.unwrap();
    let heard = [
        &["pmessage", "b?", "b1", "1"][..],
        &["message", "a", "2"],
        &["pmessage", "b?", "b2", "3"],
        &["message", "a", "4"],
    ];
    listener.ask("", &heard.map(bulks).concat()).await;
    assert_eq!(
        subscription
            .next(Some(TIMEOUT))
            .await
            .unwrap()
            .unwrap()
            .value,
        "2"
    );
    listener
        .ask(
            "PING\r\nGET k\r\n",
            &format!("{}-ERR Can't execute 'get'", bulks(&["pong", ""])),
        )
        .await;
    Talk::to(&near)
        .await
        .ask(
            "PUBLISH b3 5\r\nPUBSUB NUMSUB a\r\n",
            ":1\r\n*2\r\n$1\r\na\r\n:1\r\n",
        )
        .await;
    let counts = "PUBLISH b3 6\r\nPUBLISH c 7\r\nPUBSUB NUMSUB a\r\n";
    talk.ask(counts, ":1\r\n:0\r\n*2\r\n$1\r\na\r\n:2\r\n")
        .await;
    cluster.close().await.unwrap();
}

#[tokio::test]
async fn a_subscriber_that_reads_too_slowly_is_disconnected() {
    let node = alone().await;
    let gateway = databases(&node).await;
    let (mut slow, mut talk) = (Talk::to(&gateway).await, Talk::to(&gateway).await);
    slow.ask(
        "SUBSCRIBE a\r\n",
        "*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n",
    )
    .await;
    let bucket = node.bucket("redis0");
    let message = bytes::Bytes::from(vec![b'v'; 1 << 20]);
    let fast = bucket.subscribe("a").await.unwrap();
    for _ in 0..80 {
        bucket.publish("a", message.clone()).await.unwrap();
        fast.next(Some(TIMEOUT)).await.unwrap().unwrap();
    }
    assert!(
        slow.rest()
            .await
            .ends_with("-OVERLOADED the subscriber reads too slowly\r\n")
    );
    talk.ask("PUBLISH a v\r\n", ":0\r\n").await;
}

#[tokio::test]
async fn a_script_that_exceeds_a_limit_changes_nothing() {
    let node = alone().await;
    let gateway = databases(&node).await;
    let mut talk = Talk::to(&gateway).await;
    for endless in [
        "while true do pcall(function() while true do end end) end",
        "xpcall(function() local s = 'x' while true do s = s .. s end end, type)",
        "string.find(string.rep('a', 999), string.rep('.-', 9) .. 'b', 1)",
        "table.insert({}, -2 ^ 50, 1)",
        "struct.size(string.rep('i1', 1e7))",
        "local s = string.rep(string.char(0), 2e7) while true do local _ = s < s end",
        "local function f() while true do end end local m = {} local t = setmetatable({}, m) m.__close = f pcall(function() local x <close> = t f() end) f()",
        "local function f() while true do end end getmetatable('').__close = f pcall(function() for _ in next, {1}, nil, '' do f() end end) f()",
        // A weak table would let these strings be collected.
        "local t = setmetatable({}, {__mode = 'k'}) for i = 1, 100 do t[{string.rep('x', 2 ^ 20)}] = 1 end",
        "local t = {string.rep('x', 2 ^ 20)} for i = 1, 11 do t = {t, t, t, t} end return t",
        "local t = {} for i = 1, 15 do t = {t, t, t, t} end cmsgpack.pack(t)",
    ] {
        talk.send(&format!(
            "EVAL \"redis.call('set', 'k', 1) {endless}\" 0\r\nEXISTS k\r\n"
        ))
        .await;
        let heard = talk.lines(2).await;
        assert!(
            heard[0].starts_with("-ERR the script has exceeded its limit") && heard[1] == ":0",
            "{endless}: {heard:?}"
        );
    }
}

#[tokio::test]
async fn a_script_has_no_files_no_bytecode_and_nothing_of_earlier_scripts() {
    let node = alone().await;
    let gateway = databases(&node).await;
    let mut talk = Talk::to(&gateway).await;
    let globals =
        "load loadstring loadfile dofile require package io os debug coroutine print".split(' ');
    let others = [
        "string.dump(type)",
        "setmetatable({}, {__gc = type})",
        "cjson.decode(string.rep('[', 99999))",
    ];
    for script in globals
        .chain(others)
        .map(|text| format!("return {text}"))
        .chain(["\\x1bLuaT".to_owned()])
    {
        talk.send(&format!("EVAL \"{script}\" 0\r\n")).await;
        assert!(talk.lines(1).await[0].starts_with("-ERR "), "{script}");
    }
    // Its compilation would take minutes.
    let long = format!("return a{}", " or a".repeat(200_000));
    talk.send(&bulks(&["SCRIPT", "LOAD", &long])).await;
    assert!(talk.lines(1).await[0].starts_with("-ERR a script has at most 16384 names"));
    talk.ask(
        "EVAL \"redis.left = 1\" 0\r\nEVAL \"return redis.left\" 0\r\n",
        "$-1\r\n$-1\r\n",
    )
    .await;
}

#[tokio::test]
async fn scripts_encode_equal_tables_as_equal_bytes() {
    let node = alone().await;
    let gateway = databases(&node).await;
    let mut talk = Talk::to(&gateway).await;
    let script = "local t = {e=1, d=2, c=3, b=4, a=5} return {cjson.encode(t), cmsgpack.pack(t):sub(2):gsub('%A', '') .. ''}";
    talk.send(&bulks(&["EVAL", script, "0"])).await;
    talk.ask("", &bulks(&[r#"{"a":5,"b":4,"c":3,"d":2,"e":1}"#, "abcde"]))
        .await;
}

#[tokio::test]
async fn a_token_needs_the_bucket_of_its_database_and_a_reader_runs_no_script() {
    let tokens = tempfile::NamedTempFile::new().unwrap();
    let entry = |name: &str, rest: &str| {
        format!(
            "[{name}]\nsha256 = \"{}\"\n{rest}\n",
            hash(&Token::new(name).unwrap())
        )
    };
    let known = entry("look", "role = \"reader\"")
        + &entry("one", "role = \"writer\"\nbuckets = [\"redis1\"]");
    std::fs::write(tokens.path(), known + &entry("all", "role = \"writer\"")).unwrap();
    let node = alone().await;
    let settings = GatewaySettings {
        tokens: Some(tokens.path().to_owned()),
        handshake: TIMEOUT,
        ..GatewaySettings::new("127.0.0.1:0")
    };
    let gateway = Gateway::open(&node, settings).await.unwrap();
    let mut talk = Talk::to(&gateway).await;
    let refused = "-NOPERM this token is not valid for the bucket \"redis0\"\r\n";
    talk.ask(
        "AUTH all\r\nSET k v\r\nAUTH one\r\nGET k\r\nGET k\r\n",
        &format!("+OK\r\n+OK\r\n+OK\r\n{refused}{refused}"),
    )
    .await;
    talk.ask(
        "SELECT 1\r\nFLUSHALL\r\nSUBSCRIBE c\r\nAUTH look\r\nSELECT 0\r\n",
        &format!("+OK\r\n+OK\r\n{refused}+OK\r\n+OK\r\n"),
    )
    .await;
    talk.ask(
        "EXISTS k\r\nEVAL_RO return 0\r\n",
        ":1\r\n-NOPERM this token has no permission",
    )
    .await;
}

async fn replace(store: &ringkeep::Store, backup: &std::path::Path) {
    let options = ringkeep::RestoreOptions {
        replace: true,
        ..ringkeep::RestoreOptions::new(backup.to_str().unwrap())
    };
    store
        .restore(options)
        .await
        .unwrap()
        .wait(None)
        .await
        .unwrap();
}

#[tokio::test]
async fn a_restored_collection_has_no_page_of_its_deleted_successor() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("backup");
    let node = alone().await;
    let gateway = databases(&node).await;
    let mut talk = Talk::to(&gateway).await;
    talk.ask(&long_list("list"), ":300\r\n").await;
    let backup = node
        .backup(ringkeep::BackupOptions::new(path.to_str().unwrap()))
        .await
        .unwrap();
    backup.wait(None).await.unwrap();
    // `SET` leaves the pages for an hour.
    let changes = "LSET list 150 later\r\nSET list text\r\nDEL list\r\n";
    talk.ask(changes, "+OK\r\n+OK\r\n:1\r\n").await;
    replace(&node, &path).await;
    talk.ask("LREM list 0 later\r\nLLEN list\r\n", ":0\r\n:300\r\n")
        .await;
}

#[tokio::test]
async fn a_restore_replaces_whole_collections() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("backup");
    let old = alone().await;
    let gateway = databases(&old).await;
    for key in ["missing", "changed"] {
        Talk::to(&gateway)
            .await
            .ask(&long_list(key), ":300\r\n")
            .await;
    }
    old.backup(ringkeep::BackupOptions::new(path.to_str().unwrap()))
        .await
        .unwrap()
        .wait(None)
        .await
        .unwrap();

    let new = alone().await;
    let gateway = databases(&new).await;
    let mut talk = Talk::to(&gateway).await;
    talk.ask("RPUSH changed new\r\n", ":1\r\n").await;
    talk.ask(&long_list("added"), ":300\r\n").await;
    replace(&new, &path).await;
    talk.ask("LSET changed 150 x\r\n", "+OK\r\n").await;
    replace(&new, &path).await;
    talk.ask(
        "LREM missing 0 x\r\nLLEN missing\r\nLREM changed 0 x\r\nLLEN changed\r\nEXISTS added\r\n",
        ":0\r\n:300\r\n:0\r\n:300\r\n:0\r\n",
    )
    .await;
}
