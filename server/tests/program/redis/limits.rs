//! Tests that connections stay within their memory, and that the commands of a client end when it has gone.

use std::pin::pin;
use std::time::Duration;

use ringkeep::{Env, Node, Settings};
use ringkeep_base::env::poll_once;
use ringkeep_base::quota::Charge;
use ringkeep_commands::{Call, Expiry};
use ringkeep_gateway::{Gateway, GatewaySettings};
use ringkeep_node::internal;
use ringkeep_store::run_together;
use ringkeep_testing::{Cluster, ClusterOptions};
use ringkeep_wire::{Token, hash};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

use super::gateway::{TIMEOUT, Talk, alone, served, sharded};

/// Number of operations that the node has carried out.
fn operations(node: &Node) -> u64 {
    node.operations()
        .iter()
        .map(|(_, measured)| measured.done.count())
        .sum()
}

/// Returns a gateway with short time limits. The charge leaves no room for large things in the pool.
pub(super) async fn crowded() -> (Node, Gateway, Charge) {
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    let node = Node::open(
        Settings {
            timeout_ms: 5_000,
            ..Settings::default()
        },
        env,
    )
    .await
    .unwrap();
    let room_wait_max = Duration::from_millis(50);
    let settings = GatewaySettings {
        room_wait_max,
        ..sharded()
    };
    let gateway = Gateway::open(&node, settings).await.unwrap();
    let mut unread = internal::memory_pool(&node).of_member().results();
    unread.force(usize::try_from(Settings::default().memory().ports).unwrap() / 16 * 15);
    (node, gateway, unread)
}

/// A node with the smallest pool.
async fn small() -> Node {
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    let settings = Settings {
        memory_bytes: 112 << 20,
        timeout_ms: 120_000,
        ..Settings::default()
    };
    Node::open(settings, env).await.unwrap()
}

/// Returns a gateway with the tokens `reader` and `writer`.
async fn with_tokens(node: &Node) -> Gateway {
    let tokens = tempfile::NamedTempFile::new().unwrap();
    let entry = |role| {
        format!(
            "[{role}]\nsha256 = \"{}\"\nrole = \"{role}\"\n",
            hash(&Token::new(role).unwrap())
        )
    };
    std::fs::write(tokens.path(), entry("reader") + &entry("writer")).unwrap();
    let tokens = tokens.into_temp_path().keep().unwrap();
    let settings = GatewaySettings {
        tokens: Some(tokens.clone()),
        handshake: TIMEOUT,
        ..sharded()
    };
    let gateway = Gateway::open(node, settings).await.unwrap();
    // Without the file, the tokens stay valid.
    std::fs::remove_file(tokens).unwrap();
    gateway
}

async fn log_in(gateway: &Gateway, token: &str) -> Talk {
    let mut talk = Talk::to(gateway).await;
    talk.ask(&format!("AUTH {token}\r\n"), "+OK\r\n").await;
    talk
}

async fn until(node: &Node, what: &str, holds: impl Fn() -> bool) {
    let deadline = node.env().deadline(TIMEOUT);
    while !holds() {
        assert!(!deadline.passed(), "waited in vain until {what}");
        node.env().sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn commands_that_read_many_values_stop_when_the_quota_is_used_up() {
    let (node, gateway, _unread) = crowded().await;
    let keys: Vec<_> = (0..50).map(|number| format!("{{t}}{number}")).collect();
    for key in &keys {
        node.default_bucket()
            .put(key.clone(), vec![b'v'; 100_000])
            .timeout(TIMEOUT)
            .await
            .unwrap();
    }
    let mut talk = Talk::to(&gateway).await;
    talk.send(&format!("MGET {}\r\n", keys.join(" "))).await;
    assert!(talk.lines(1).await[0].starts_with("-OVERLOADED "));
    let gets: String = keys.iter().map(|key| format!("GET {key}\r\n")).collect();
    talk.send(&format!("MULTI\r\n{gets}EXEC\r\n")).await;
    let result = talk.lines(keys.len() + 2).await;
    assert!(
        result[keys.len() + 1].starts_with("-OVERLOADED "),
        "{result:?}"
    );
    talk.ask("SET k v\r\nGET k\r\n", "+OK\r\n$1\r\nv\r\n").await;
}

#[tokio::test]
async fn a_request_that_finds_no_room_in_time_ends_its_connection() {
    let (_node, gateway, _unread) = crowded().await;
    let mut large = Talk::to(&gateway).await;
    large
        .send("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$4000000\r\n")
        .await;
    assert!(large.rest().await.starts_with("-OVERLOADED "));
}

#[tokio::test]
async fn a_client_with_too_many_unread_replies_is_disconnected() {
    let (node, gateway, mut unread) = crowded().await;
    unread.force(unread.quota().bytes_max() / 2);
    node.default_bucket()
        .put("k", vec![b'v'; 8_000_000])
        .timeout(TIMEOUT)
        .await
        .unwrap();
    let mut slow = Talk::to(&gateway).await;
    // More than the sockets buffer.
    slow.ask(&"GET k\r\n".repeat(12), "$8000000").await;
    until(&node, "its memory is free", || {
        internal::memory_pool(&node).held() == unread.bytes()
    })
    .await;
}

#[tokio::test]
async fn the_replies_of_session_commands_count_towards_the_size_of_a_transaction() {
    let node = small().await;
    let gateway = with_tokens(&node).await;
    let mut talk = log_in(&gateway, "reader").await;
    talk.ask(
        &format!("CLIENT SETNAME {}\r\n", "a".repeat(2_000)),
        "-ERR a client's name has at most 1024 bytes\r\n",
    )
    .await;
    talk.ask(
        &format!("CLIENT SETNAME {}\r\nMULTI\r\n", "a".repeat(1_000)),
        "+OK\r\n+OK\r\n",
    )
    .await;
    talk.ask(
        &"CLIENT GETNAME\r\n".repeat(20_000),
        &"+QUEUED\r\n".repeat(20_000),
    )
    .await;
    talk.ask(
        "EXEC\r\n",
        "-ERR the values of the transaction have more than",
    )
    .await;
}

#[tokio::test]
async fn open_transactions_stay_within_the_pool() {
    let node = small().await;
    let gateway = with_tokens(&node).await;
    let echo = format!(
        "*2\r\n$4\r\nECHO\r\n$1000000\r\n{}\r\n",
        "x".repeat(1_000_000)
    );
    let mut open = Vec::new();
    let mut queued = 0;
    for _ in 0..30 {
        let mut talk = log_in(&gateway, "reader").await;
        talk.ask("MULTI\r\n", "+OK\r\n").await;
        talk.send(&echo).await;
        queued += usize::from(talk.lines(1).await[0] == "+QUEUED");
        open.push(talk);
    }
    assert!((10..23).contains(&queued), "{queued}");
    let set = format!(
        "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$8000000\r\n{}\r\n",
        "v".repeat(8_000_000)
    );
    let mut writer = log_in(&gateway, "writer").await;
    writer.ask("SET k v\r\n", "+OK\r\n").await;
    drop(open);
    until(&node, "the pool is empty", || {
        internal::memory_pool(&node).held() == 0
    })
    .await;
    writer.ask(&set, "+OK\r\n").await;
}

#[tokio::test]
async fn a_reader_gets_more_large_values_than_fit_into_its_quota() {
    let node = small().await;
    let gateway = with_tokens(&node).await;
    let value = "v".repeat(8_000_000);
    node.default_bucket().put("k", value.clone()).await.unwrap();
    let mut talk = log_in(&gateway, "reader").await;
    let reply = format!("$8000000\r\n{value}\r\n");
    talk.ask(&"GET k\r\n".repeat(12), &reply.repeat(12)).await;
    talk.ask("MGET k k\r\n", &format!("*2\r\n{reply}{reply}"))
        .await;
    talk.ask("MGET k k k\r\n", "-ERR the values have more than")
        .await;
}

#[tokio::test]
async fn a_long_read_ends_when_its_client_has_gone() {
    leave_during_a_long_read("").await;
}

#[tokio::test]
async fn a_long_read_ends_when_its_client_has_gone_and_further_input_waits() {
    leave_during_a_long_read(&"PING\r\n".repeat(100_000)).await;
}

async fn leave_during_a_long_read(further_input: &str) {
    const KEYS: usize = 40_000;
    let node = alone().await;
    let gateway = with_tokens(&node).await;
    node.default_bucket().put("k", "v").await.unwrap();
    let mut talk = log_in(&gateway, "reader").await;
    let before = operations(&node);
    let exists = format!(
        "*{}\r\n$6\r\nEXISTS\r\n{}",
        KEYS + 1,
        "$1\r\nk\r\n".repeat(KEYS)
    );
    talk.send(&format!("PING\r\n{exists}{further_input}")).await;
    // All tasks share one thread, so the command has only begun after this.
    while operations(&node) == before {
        tokio::task::yield_now().await;
    }
    // The unread reply makes the kernel reset the connection.
    drop(talk);
    until(&node, "the quota is empty", || {
        internal::memory_pool(&node).held() == 0
    })
    .await;
    assert!(operations(&node) - before < KEYS as u64 / 2);
}

#[tokio::test]
async fn commands_of_a_client_that_has_gone_run_only_if_they_write() {
    let (node, gateway) = served().await;
    let db = node.default_bucket();
    db.put("large", vec![b'v'; 8_000_000])
        .timeout(TIMEOUT)
        .await
        .unwrap();
    let before = operations(&node);
    let mut talk = Talk::to(&gateway).await;
    // The first reply does not fit into the sockets, so the other commands have to wait.
    talk.send(&format!(
        "{}SET last done\r\n",
        "GET large\r\n".repeat(1_000)
    ))
    .await;
    talk.lines(1).await;
    drop(talk);
    let deadline = node.env().deadline(TIMEOUT);
    let mut polls = 1;
    while db.get("last").await.unwrap().is_none() {
        assert!(!deadline.passed(), "the write was not carried out");
        node.env().sleep(Duration::from_millis(10)).await;
        polls += 1;
    }
    let ran = operations(&node) - before - polls;
    assert!(ran < 100, "{ran} commands ran");
}

#[tokio::test]
async fn a_blocking_command_whose_client_has_gone_before_it_was_read_takes_nothing() {
    let (node, gateway) = served().await;
    let mut other = Talk::to(&gateway).await;
    other.ask("LPUSH jobs first\r\n", ":1\r\n").await;
    let large = node.default_bucket().put("large", vec![b'v'; 8_000_000]);
    large.timeout(TIMEOUT).await.unwrap();
    let mut worker = Talk::to(&gateway).await;
    // These replies do not fit into the sockets, so the last command has to wait.
    let commands = "GET large\r\n".repeat(4) + "BRPOP jobs 1\r\n";
    worker.send(&commands).await;
    worker.0.shutdown().await.unwrap();
    assert!(!worker.rest().await.contains("first"));
    other.ask("LLEN jobs\r\n", ":1\r\n").await;
}

#[tokio::test]
async fn other_clients_are_served_while_a_command_reads_many_keys() {
    const KEYS: usize = 100_000;
    let (_node, gateway) = served().await;
    let (mut busy, mut other) = (Talk::to(&gateway).await, Talk::to(&gateway).await);
    busy.send(&format!(
        "*{}\r\n$6\r\nEXISTS\r\n{}",
        KEYS + 1,
        "$1\r\nk\r\n".repeat(KEYS)
    ))
    .await;
    other.ask("PING\r\n", "+PONG\r\n").await;
    let mut reply = pin!(busy.lines(1));
    let arrived = poll_once(reply.as_mut()).await;
    assert_eq!(
        arrived, None,
        "the other client had to wait for the whole command"
    );
    assert_eq!(reply.await, [":0"]);
}

/// One of the four nodes owns no replica of a key, and most do not lead it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_that_exceed_their_first_room_arrive_at_every_port_of_small_nodes() {
    let large = "v".repeat(8 << 20);
    let medium = "m".repeat(100_000);
    let keys: Vec<_> = (0..30).map(|number| format!("k{number}")).collect();
    let mut settings = Settings {
        memory_bytes: 64 << 20,
        partitions: 8,
        timeout_ms: 120_000,
        ..Settings::default()
    };
    settings.tuning.connect_ms = Some(60_000);
    settings.timeouts.peer_ms = 60_000;
    let options = ClusterOptions {
        size: 4,
        n: 3,
        path: None,
        settings,
    };
    let cluster = Cluster::start(options).await.unwrap();
    let client = cluster.client().await.unwrap();
    let db = client.default_bucket();
    db.put("large", large.clone()).await.unwrap();
    for key in &keys {
        db.put(key.clone(), medium.clone()).await.unwrap();
    }
    let mut buckets = vec![db];
    for node in cluster.nodes().into_iter().flatten() {
        buckets.push(node.default_bucket());
        let gateway = super::gateway::gateway(&node).await;
        let mut talk = Talk::to(&gateway).await;
        let reply = format!("${}\r\n{large}\r\n", large.len());
        talk.ask("GET large\r\n", &reply).await;
        let values = format!("$100000\r\n{medium}\r\n").repeat(keys.len());
        let mget = format!("MGET {}\r\n", keys.join(" "));
        talk.ask(&mget, &format!("*30\r\n{values}")).await;
        let gets: String = keys.iter().map(|key| format!("GET {key}\r\n")).collect();
        talk.ask(&gets, &values).await;
        talk.ask("DBSIZE\r\n", ":31\r\n").await;
    }
    for bucket in buckets {
        assert_eq!(bucket.get("large").await.unwrap().unwrap().len(), 8 << 20);
        for value in bucket.get_many(keys.clone()).await {
            assert_eq!(value.unwrap().unwrap().len(), medium.len());
        }
    }
}

#[tokio::test]
async fn no_call_of_a_pipeline_waits_for_the_memory_of_its_other_replies() {
    let mut options = ClusterOptions::default();
    options.settings.memory_bytes = 112 << 20;
    options.settings.timeout_ms = 60_000;
    let cluster = Cluster::start(options).await.unwrap();
    let bucket = cluster.node(0).unwrap().default_bucket();
    // Small replies let many calls start at once.
    let mut asked = "GET {t}absent\r\n".repeat(10);
    let mut expected = "$-1\r\n".repeat(10);
    for (key, bytes, count) in [("{t}large", 2_000_000, 15), ("{t}medium", 500_000, 45)] {
        let value = "v".repeat(bytes);
        asked += &format!("GET {key}\r\n").repeat(count);
        expected += &format!("${bytes}\r\n{value}\r\n").repeat(count);
        bucket.put(key, value).await.unwrap();
    }
    // The client reads only after it has sent more than the sockets hold.
    let set = format!(
        "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$100000\r\n{}\r\n",
        "v".repeat(100_000)
    );
    asked += &set.repeat(80);
    expected += &"+OK\r\n".repeat(80);
    for index in 0..3 {
        let gateway = super::gateway::gateway(&cluster.node(index).unwrap()).await;
        Talk::to(&gateway).await.ask(&asked, &expected).await;
    }
}

#[tokio::test]
async fn a_colocated_pipeline_with_large_replies_runs_each_command_once_and_in_order() {
    let node = small().await;
    let gateway = Gateway::open(&node, GatewaySettings::new("127.0.0.1:0"))
        .await
        .unwrap();
    let mut talk = Talk::to(&gateway).await;
    let value = "v".repeat(30_000);
    talk.ask(&format!("SET k {value}\r\n"), "+OK\r\n").await;
    let mut expected = String::new();
    for count in 1..=300 {
        expected += &format!("$30000\r\n{value}\r\n:{count}\r\n");
    }
    talk.ask(&"GET k\r\nINCR n\r\n".repeat(300), &expected)
        .await;
}

#[tokio::test]
async fn the_neighbours_of_invalid_commands_share_their_transaction() {
    let node = small().await;
    let keys = ["", "{t}a", &"{t}".repeat(30_000), "{t}b"].map(str::to_owned);
    let calls = keys.map(|key| Call::put(key, "v", Expiry::Never));
    let results = run_together(&node.default_bucket(), &calls[..].into()).await;
    let [
        Some(Err(_)),
        Some(Ok((_, first))),
        Some(Err(_)),
        Some(Ok((_, second))),
    ] = &results[..]
    else {
        panic!("{results:?}");
    };
    assert_eq!(first.unwrap(), second.unwrap());
}

#[tokio::test]
async fn the_reads_of_a_colocated_pipeline_never_go_back_in_time() {
    let cluster = super::three().await;
    let mut gateways = Vec::new();
    for node in cluster.nodes().into_iter().flatten() {
        let settings = GatewaySettings::new("127.0.0.1:0");
        gateways.push(Gateway::open(&node, settings).await.unwrap());
    }
    let mut writer = Talk::to(&gateways[0]).await;
    writer
        .ask("SETRANGE large 599999 v\r\n", ":600000\r\n")
        .await;
    let mut write = async |count: u32| {
        let both = format!("SET small {count:09}\r\nSETRANGE large 0 {count:09}\r\n");
        writer.ask(&both, "+OK\r\n:600000\r\n").await;
    };
    write(0).await;
    let writing = async {
        for count in 1..u32::MAX {
            write(count).await;
        }
    };
    let reading = async {
        for gateway in &gateways {
            let mut talk = Talk::to(gateway).await;
            talk.send(&"GET large\r\nGET small\r\n".repeat(30)).await;
            let mut lines = BufReader::new(talk.0).lines();
            let mut next_count = async || {
                let _length = lines.next_line().await.unwrap();
                let value = lines.next_line().await.unwrap().unwrap();
                value[..9].parse::<u32>().unwrap()
            };
            for _ in 0..30 {
                let large = next_count().await;
                assert!(next_count().await >= large);
            }
        }
    };
    tokio::select! {
        biased;
        () = writing => unreachable!("the writer outlasts the reader"),
        () = reading => {}
    }
}

#[tokio::test]
async fn the_empty_key_has_no_collection_and_stops_a_whole_write() {
    let node = small().await;
    let gateway = Gateway::open(&node, GatewaySettings::new("127.0.0.1:0"))
        .await
        .unwrap();
    let mut talk = Talk::to(&gateway).await;
    talk.ask("SET a 1\r\n", "+OK\r\n").await;
    talk.ask("HGET \"\" f\r\nLLEN \"\"\r\n", "$-1\r\n:0\r\n")
        .await;
    for write in ["MSET a 2 \"\" 2", "DEL a \"\"", "HSET \"\" f v"] {
        talk.send(&format!("{write}\r\nGET a\r\n")).await;
        let lines = talk.lines(3).await;
        assert!(
            lines[0].contains("the key is empty") && lines[2] == "1",
            "{lines:?}"
        );
    }
}

#[tokio::test]
async fn no_command_of_a_batch_begins_after_an_outage() {
    let mut options = ClusterOptions::default();
    options.settings.timeout_ms = 2_000;
    let cluster = Cluster::start(options).await.unwrap();
    let mut bucket = cluster.node(0).unwrap().default_bucket();
    bucket.limit_replies(u32::MAX);
    cluster.partition(&[vec![0]]).unwrap();
    let calls = vec![Call::put("key", "old", Expiry::Never); 300];
    let mut results = run_together(&bucket, &calls.into()).await;
    let last = results.pop().unwrap().unwrap().unwrap_err();
    assert!(
        last.message().contains("not sent") && !last.maybe_applied(),
        "{last}"
    );
}

#[tokio::test]
async fn the_later_writes_of_a_pipeline_are_refused_after_an_outage() {
    let mut options = ClusterOptions::default();
    options.settings.timeout_ms = 2_000;
    let cluster = Cluster::start(options).await.unwrap();
    let gateway = super::gateway::gateway(&cluster.node(0).unwrap()).await;
    let mut talk = Talk::to(&gateway).await;
    cluster.partition(&[vec![0]]).unwrap();
    let later = "SET a 1\r\nSET b 1\r\nMULTI\r\nSET c 1\r\nEXEC\r\nMSET d 1 e 1\r\n";
    talk.send(&format!("GET k\r\nPING\r\n{later}")).await;
    let lines = talk.lines(8).await;
    let is_refused = |line: &&String| line.contains("was not run");
    assert_eq!(lines.iter().filter(is_refused).count(), 4, "{lines:?}");
}
