//! Tests the Redis gateway with real nodes: order of replies, several nodes, hostile clients and
//! shutdown. `tests/program/clients.rs` tests it with real Redis clients.

use std::cell::Cell;
use std::time::Duration;

use ringkeep::{Env, Node, Settings};
use ringkeep_gateway::{Gateway, GatewaySettings};
use ringkeep_node::internal;
use ringkeep_testing::{Cluster, ClusterOptions};
use ringkeep_wire::{Token, hash};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

pub(super) const TIMEOUT: Duration = Duration::from_secs(120);

pub(super) async fn alone() -> Node {
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    Node::open(Settings::default(), env).await.unwrap()
}

/// The settings of a gateway for the default bucket.
pub(super) fn sharded() -> GatewaySettings {
    GatewaySettings {
        bucket: Some("default".to_owned()),
        ..GatewaySettings::new("127.0.0.1:0")
    }
}

pub(super) async fn gateway(node: &Node) -> Gateway {
    Gateway::open(node, sharded()).await.unwrap()
}

/// Starts a node of its own with a gateway.
pub(super) async fn served() -> (Node, Gateway) {
    let node = alone().await;
    let gateway = gateway(&node).await;
    (node, gateway)
}

pub(super) struct Talk(pub(super) TcpStream);

impl Talk {
    pub(super) async fn to(gateway: &Gateway) -> Self {
        Self(TcpStream::connect(gateway.address()).await.unwrap())
    }

    pub(super) async fn send(&mut self, text: &str) {
        self.0.write_all(text.as_bytes()).await.unwrap();
    }

    /// Reads exactly the expected reply.
    async fn hear(&mut self, expected: &str) {
        let mut heard = vec![0; expected.len()];
        self.0.read_exact(&mut heard).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&heard), expected);
    }

    pub(super) async fn ask(&mut self, text: &str, expected: &str) {
        self.send(text).await;
        self.hear(expected).await;
    }

    /// Reads some lines, without their ends.
    pub(super) async fn lines(&mut self, count: usize) -> Vec<String> {
        let mut heard = Vec::new();
        let mut ends = 0;
        while ends < count {
            heard.push(self.0.read_u8().await.unwrap());
            ends += usize::from(heard.ends_with(b"\n"));
        }
        String::from_utf8_lossy(&heard)
            .lines()
            .map(str::to_owned)
            .collect()
    }

    /// Closes the sending side, and waits until the gateway has closed the connection without a reply.
    pub(super) async fn hang_up(mut self) {
        self.0.shutdown().await.unwrap();
        assert_eq!(self.rest().await, "");
    }

    /// Reads until the connection closes.
    pub(super) async fn rest(mut self) -> String {
        let mut heard = Vec::new();
        self.0.read_to_end(&mut heard).await.unwrap();
        String::from_utf8_lossy(&heard).into_owned()
    }
}

#[tokio::test]
async fn pipelined_commands_of_one_key_run_and_reply_in_order() {
    let cluster = super::three().await;
    let node = cluster.node(1).unwrap();
    let gateway = gateway(&node).await;
    let mut talk = Talk::to(&gateway).await;
    let mut asked = String::new();
    let mut expected = String::new();
    for number in 0..300 {
        let key = number % 7;
        asked.push_str(&format!(
            "SET k{key} {number}\r\nGET k{key}\r\nPING {number}\r\nGET none{number}\r\n"
        ));
        let text = number.to_string();
        expected.push_str(&format!(
            "+OK\r\n${0}\r\n{text}\r\n${0}\r\n{text}\r\n$-1\r\n",
            text.len()
        ));
    }
    talk.ask(&asked, &expected).await;
    talk.ask(
        "MSET a 1 b 2 a 3\r\nMGET a b c\r\nDEL a b c\r\nDBSIZE\r\n",
        "+OK\r\n*3\r\n$1\r\n3\r\n$1\r\n2\r\n$-1\r\n:2\r\n:7\r\n",
    )
    .await;
    cluster.close().await.unwrap();
}

#[tokio::test]
async fn pipelined_commands_that_share_no_transaction_keep_the_order_of_their_keys() {
    let cluster = super::three().await;
    let node = cluster.node(1).unwrap();

    let mut asked = String::new();
    let mut expected = String::new();
    for number in 100..200 {
        let [one, two, three] = [0, 1, 2].map(|offset| format!("k{}", (number + offset) % 7));
        asked.push_str(&format!("MSET {one} old {two} old\r\n"));
        asked.push_str(&format!("MSET {two} {number} {three} {number}\r\n"));
        asked.push_str(&format!(
            "GET {two}\r\nDEL {one} {three}\r\nGET {three}\r\n"
        ));
        expected.push_str(&format!("+OK\r\n+OK\r\n$3\r\n{number}\r\n:2\r\n$-1\r\n"));
    }
    let gateway = gateway(&node).await;
    Talk::to(&gateway).await.ask(&asked, &expected).await;
    cluster.close().await.unwrap();
}

#[tokio::test]
async fn every_member_knows_every_gateway_and_the_slots_are_shared() {
    let cluster = super::three().await;
    let mut gateways = Vec::new();
    for index in 0..3 {
        gateways.push(gateway(&cluster.node(index).unwrap()).await);
    }
    let node = cluster.node(0).unwrap();
    let deadline = node.env().deadline(TIMEOUT);
    while node.gateways().len() < 3 {
        assert!(!deadline.passed(), "{:?}", node.gateways());
        node.env().sleep(Duration::from_millis(10)).await;
    }
    let addresses: Vec<_> = node
        .gateways()
        .into_iter()
        .map(|gateway| gateway.address)
        .collect();
    assert_eq!(
        addresses,
        gateways
            .iter()
            .map(|gateway| gateway.address().to_owned())
            .collect::<Vec<_>>()
    );
    let mut talk = Talk::to(&gateways[0]).await;
    talk.ask(
        "CLUSTER SLOTS\r\n",
        "*3\r\n*3\r\n:0\r\n:5460\r\n*4\r\n$9\r\n127.0.0.1\r\n",
    )
    .await;
    let mut talk = Talk::to(&gateways[0]).await;
    talk.ask(
        "CLUSTER SHARDS\r\n",
        "*3\r\n*4\r\n$5\r\nslots\r\n*2\r\n:0\r\n:5460\r\n$5\r\nnodes\r\n",
    )
    .await;
    let mut talk = Talk::to(&gateways[0]).await;
    talk.send("CLUSTER INFO\r\nQUIT\r\n").await;
    let info = talk.rest().await;
    assert!(
        info.contains("cluster_state:ok") && info.contains("cluster_known_nodes:3"),
        "{info}"
    );
    gateways[2].close(TIMEOUT).await;
    while node.gateways().len() > 2 {
        assert!(!deadline.passed(), "{:?}", node.gateways());
        node.env().sleep(Duration::from_millis(10)).await;
    }
    cluster.close().await.unwrap();
}

#[tokio::test]
async fn malformed_requests_get_an_error_and_do_not_affect_other_clients() {
    let (_node, gateway) = served().await;
    let mut well = Talk::to(&gateway).await;
    for nonsense in [
        "*1\r\n$-5\r\n",
        "*9999999999\r\n",
        "GET \"a\r\n",
        "*2\r\n$3\r\nGET\r\n:1\r\n",
    ] {
        let mut talk = Talk::to(&gateway).await;
        talk.send("PING\r\n").await;
        talk.send(nonsense).await;
        talk.send("SET never 1\r\n").await;
        let heard = talk.rest().await;
        assert!(
            heard.starts_with("+PONG\r\n-ERR Protocol error: "),
            "{nonsense:?}: {heard}"
        );
        assert_eq!(heard.lines().count(), 2);
    }
    let mut slow = Talk::to(&gateway).await;
    slow.send("*3\r\n$3\r\nSET\r\n$5\r\nnever\r\n$8000000\r\nx")
        .await;
    drop(slow);
    well.ask("EXISTS never\r\n", ":0\r\n").await;
    let too_long = format!("*2\r\n$3\r\nGET\r\n$5000\r\n{}\r\n", "k".repeat(5_000));
    well.ask(&too_long, "-ERR the key has 5000 bytes, more than 4096\r\n")
        .await;
    well.ask("PING\r\n", "+PONG\r\n").await;
}

#[tokio::test]
async fn too_many_clients_are_refused_and_a_place_comes_back() {
    let node = alone().await;
    let settings = GatewaySettings {
        clients_max: 2,
        ..sharded()
    };
    let gateway = Gateway::open(&node, settings).await.unwrap();
    let (mut first, mut second) = (Talk::to(&gateway).await, Talk::to(&gateway).await);
    first.ask("PING\r\n", "+PONG\r\n").await;
    second.ask("PING\r\n", "+PONG\r\n").await;
    assert_eq!(
        Talk::to(&gateway).await.rest().await,
        "-ERR max number of clients reached\r\n"
    );
    first.ask("QUIT\r\n", "+OK\r\n").await;
    assert_eq!(first.rest().await, "");
    let deadline = node.env().deadline(TIMEOUT);
    loop {
        let mut talk = Talk::to(&gateway).await;
        talk.send("PING\r\n").await;
        let mut heard = [0; 5];
        if talk.0.read_exact(&mut heard).await.is_ok() && heard == *b"+PONG" {
            break;
        }
        assert!(
            !deadline.passed(),
            "a disconnected client still counts towards the limit"
        );
    }
}

#[tokio::test]
async fn a_gateway_that_closes_answers_what_was_asked() {
    let (node, gateway) = served().await;
    let mut talk = Talk::to(&gateway).await;
    talk.ask("SET a 1\r\n", "+OK\r\n").await;
    gateway.close(TIMEOUT).await;
    assert_eq!(
        talk.rest().await,
        "",
        "an idle connection is closed without a message"
    );
    assert!(TcpStream::connect(gateway.address()).await.is_err());
    assert_eq!(
        node.default_bucket().get("a").await.unwrap().as_deref(),
        Some(b"1".as_slice())
    );
}

#[tokio::test]
async fn a_gateway_off_loopback_needs_insecure() {
    let node = alone().await;
    let error = Gateway::open(&node, GatewaySettings::new("0.0.0.0:0"))
        .await
        .unwrap_err();
    assert!(error.message().contains("insecure"), "{error}");
    let taken = gateway(&node).await;
    let error = Gateway::open(&node, GatewaySettings::new(taken.address()))
        .await
        .unwrap_err();
    assert!(error.message().contains("cannot listen"), "{error}");
}

#[tokio::test]
async fn each_client_needs_a_token_and_gets_its_rights() {
    let directory = tempfile::tempdir().unwrap();
    let tokens = directory.path().join("tokens.toml");
    let entry = |name: &str, rest: &str| {
        let sha256 = hash(&Token::new(format!("{name}-secret")).unwrap());
        format!("[{name}]\nsha256 = \"{sha256}\"\n{rest}\n")
    };
    let known = [
        entry("look", "role = \"reader\""),
        entry("shop", "role = \"writer\"\nbuckets = [\"default\"]"),
        entry("carts", "role = \"admin\"\nbuckets = [\"carts\"]"),
    ];
    std::fs::write(&tokens, known.concat()).unwrap();
    let node = alone().await;
    let settings = GatewaySettings {
        tokens: Some(tokens),
        ..sharded()
    };
    let gateway = Gateway::open(&node, settings).await.unwrap();
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";

    let mut talk = Talk::to(&gateway).await;
    for closed in ["GET k\r\n", "PING\r\n", "FLUSHALL\r\n", "INFO\r\n"] {
        talk.ask(closed, "-NOAUTH Authentication required.\r\n")
            .await;
    }
    talk.ask("HELLO 3\r\n", "-NOAUTH").await;
    let mut talk = Talk::to(&gateway).await;
    for refused in [
        "AUTH nothing\r\n",
        "AUTH shop look-secret\r\n",
        "HELLO 3 AUTH default nothing\r\n",
    ] {
        talk.ask(refused, wrong).await;
    }
    talk.ask(
        "AUTH carts-secret\r\n",
        "-NOPERM this token is not valid for the bucket \"default\"\r\n",
    )
    .await;
    talk.ask("AUTH shop shop-secret\r\n", "+OK\r\n").await;
    talk.ask("SET k v\r\n", "+OK\r\n").await;
    // `RESET` ends the authentication.
    talk.ask("RESET\r\n", "+RESET\r\n").await;
    talk.ask("GET k\r\n", "-NOAUTH Authentication required.\r\n")
        .await;
    talk.ask("AUTH look-secret\r\n", "+OK\r\n").await;
    talk.ask("GET k\r\n", "$1\r\nv\r\n").await;
    talk.ask(
        "DEL k\r\n",
        "-NOPERM this token has no permission to run the 'del' command\r\n",
    )
    .await;
    talk.ask("GET k\r\n", "$1\r\nv\r\n").await;
}

#[tokio::test]
async fn a_revoked_token_stops_working_on_open_connections() {
    let tokens = tempfile::NamedTempFile::new().unwrap();
    let entry = |name: &str, role: &str| {
        format!(
            "[{name}]\nsha256 = \"{}\"\nrole = \"{role}\"\n",
            hash(&Token::new(name).unwrap())
        )
    };
    std::fs::write(
        tokens.path(),
        entry("shop", "writer") + &entry("look", "reader"),
    )
    .unwrap();
    let node = alone().await;
    let known = Some(tokens.path().to_owned());
    let settings = GatewaySettings {
        tokens: known,
        ..sharded()
    };
    let gateway = Gateway::open(&node, settings).await.unwrap();
    let (mut shop, mut look) = (Talk::to(&gateway).await, Talk::to(&gateway).await);
    shop.ask("AUTH shop\r\nSET k v\r\n", "+OK\r\n+OK\r\n").await;
    look.ask("AUTH look\r\nGET k\r\n", "+OK\r\n$1\r\nv\r\n")
        .await;

    std::fs::write(tokens.path(), entry("shop", "reader")).unwrap();
    // A new login makes the gateway read the file again, as it also does regularly.
    Talk::to(&gateway)
        .await
        .ask("AUTH look\r\n", "-WRONGPASS")
        .await;
    shop.ask(
        "SET k w\r\n",
        "-NOPERM this token has no permission to run the 'set' command\r\n",
    )
    .await;
    shop.ask("GET k\r\n", "$1\r\nv\r\n").await;
    look.send("GET k\r\nGET k\r\n").await;
    assert_eq!(
        look.rest().await,
        "-NOAUTH the token of this connection was revoked.\r\n"
    );
}

/// Starts a gateway that requires tokens, with an empty token file.
async fn guarded(node: &Node, settings: GatewaySettings) -> Gateway {
    let tokens = tempfile::NamedTempFile::new().unwrap();
    Gateway::open(
        node,
        GatewaySettings {
            tokens: Some(tokens.path().to_owned()),
            ..settings
        },
    )
    .await
    .unwrap()
}

#[tokio::test]
async fn a_client_without_a_token_is_disconnected_at_the_deadline() {
    let node = alone().await;
    let handshake = Duration::from_millis(50);
    let gateway = guarded(
        &node,
        GatewaySettings {
            handshake,
            ..sharded()
        },
    )
    .await;
    assert_eq!(
        Talk::to(&gateway).await.rest().await,
        "-ERR the client sent no token in time\r\n"
    );
}

#[tokio::test]
async fn a_stranger_sends_little_and_an_address_has_its_part() {
    let node = alone().await;
    let settings = GatewaySettings {
        clients_per_address_max: 1,
        handshake: TIMEOUT,
        ..sharded()
    };
    let gateway = guarded(&node, settings).await;
    let mut stranger = Talk::to(&gateway).await;
    stranger
        .ask("PING\r\n", "-NOAUTH Authentication required.\r\n")
        .await;
    stranger.send("*2\r\n$4\r\nAUTH\r\n$1000000\r\n").await;
    assert_eq!(
        stranger.rest().await,
        "-ERR Protocol error: invalid bulk length\r\n"
    );
    // When the limit is reached, the oldest unauthenticated client is disconnected.
    let mut silent = Talk::to(&gateway).await;
    silent
        .ask("PING\r\n", "-NOAUTH Authentication required.\r\n")
        .await;
    Talk::to(&gateway)
        .await
        .ask("PING\r\n", "-NOAUTH Authentication required.\r\n")
        .await;
    assert_eq!(silent.rest().await, "");
}

#[tokio::test]
async fn a_client_may_send_a_whole_pipeline_before_it_reads_the_first_reply() {
    const COMMANDS: usize = 2_000;
    let (_node, gateway) = served().await;
    let mut talk = Talk::to(&gateway).await;
    let value = "v".repeat(10_000);
    talk.ask(
        &format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$10000\r\n{value}\r\n"),
        "+OK\r\n",
    )
    .await;
    // Both directions carry more than the sockets buffer.
    let command = format!("*3\r\n$6\r\nGETSET\r\n$1\r\nk\r\n$10000\r\n{value}\r\n");
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    env.deadline(TIMEOUT)
        .limit(talk.send(&command.repeat(COMMANDS)))
        .await
        .expect("the gateway accepts the client");
    talk.hear(&format!("$10000\r\n{value}\r\n").repeat(COMMANDS))
        .await;
}

#[tokio::test]
async fn a_client_with_a_large_pipeline_does_not_block_others() {
    const COMMANDS: usize = 100_000;
    let (_node, gateway) = served().await;
    let mut talk = Talk::to(&gateway).await;
    let asked = "PING\r\n".repeat(COMMANDS);
    let mut heard = vec![0; 7 * COMMANDS];
    let turns = Cell::new(0);
    let (mut reads, mut sends) = talk.0.split();
    let talks = async {
        tokio::join!(
            sends.write_all(asked.as_bytes()),
            reads.read_exact(&mut heard)
        )
    };
    // All tasks share one thread.
    let others = async {
        loop {
            turns.update(|turns| turns + 1);
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        biased;
        (sent, read) = talks => assert!(sent.is_ok() && read.is_ok()),
        () = others => {}
    }
    assert!(turns.get() > COMMANDS / 500, "{} turns", turns.get());
}

#[tokio::test]
async fn replies_that_have_left_take_no_room_however_many_are_under_way() {
    let (node, gateway) = served().await;
    let mut talk = Talk::to(&gateway).await;
    let value = "v".repeat(100_000);
    talk.ask(
        &format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$100000\r\n{value}\r\n"),
        "+OK\r\n",
    )
    .await;
    // Replies are always pending, and the total is much larger than the buffers.
    let reply = format!("$100000\r\n{value}\r\n");
    talk.send(&"GET k\r\n".repeat(100)).await;
    for _ in 0..300 {
        // Requests in two parts are the ones that are rejected if memory is short.
        talk.send("GET").await;
        talk.send(" k\r\n").await;
        talk.hear(&reply).await;
        assert!(internal::memory_pool(&node).held() < 8 << 20);
    }
    talk.hear(&reply.repeat(100)).await;
}

#[tokio::test]
async fn a_client_that_closes_its_sending_side_gets_every_reply() {
    let (node, gateway) = served().await;
    let mut talk = Talk::to(&gateway).await;
    node.default_bucket()
        .put("k", vec![b'v'; 8_000_000])
        .await
        .unwrap();
    // More than the output buffer holds: the last commands start only after the client has read replies.
    talk.send(&format!("{}SET last done\r\n", "GET k\r\n".repeat(12)))
        .await;
    talk.0.shutdown().await.unwrap();
    let read = talk.rest().await;
    assert!(
        read.len() > 96_000_000 && read.ends_with("v\r\n+OK\r\n"),
        "{}",
        read.len()
    );
    assert_eq!(
        node.default_bucket().get("last").await.unwrap().unwrap(),
        "done"
    );
}

#[tokio::test]
async fn a_stranger_that_reads_nothing_is_not_waited_for() {
    let node = alone().await;
    let handshake = Duration::from_millis(100);
    let gateway = guarded(
        &node,
        GatewaySettings {
            handshake,
            ..sharded()
        },
    )
    .await;
    let mut talk = Talk::to(&gateway).await;
    let asks = async { while talk.0.write_all(&b"x\n".repeat(50_000)).await.is_ok() {} };
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    env.deadline(TIMEOUT)
        .limit(asks)
        .await
        .expect("the gateway closes the connection");
}

#[tokio::test]
async fn a_gateway_on_all_interfaces_announces_a_usable_address() {
    let cluster = Cluster::start(ClusterOptions {
        size: 1,
        ..ClusterOptions::patient()
    })
    .await
    .unwrap();
    let node = cluster.node(0).unwrap();
    let settings = GatewaySettings {
        insecure: true,
        ..GatewaySettings::new("0.0.0.0:0")
    };
    let gateway = Gateway::open(&node, settings).await.unwrap();
    assert!(
        gateway.address().starts_with("127.0.0.1:"),
        "{}",
        gateway.address()
    );
    Talk::to(&gateway).await.ask("PING\r\n", "+PONG\r\n").await;
    cluster.close().await.unwrap();
}

#[tokio::test]
async fn a_pattern_that_takes_long_is_refused() {
    let (_node, gateway) = served().await;
    let ask = format!("SCAN 0 MATCH {}\r\n", "*[x".repeat(400));
    let mut talk = Talk::to(&gateway).await;
    talk.ask(
        &ask,
        "-ERR the patterns of a command have at most 1024 bytes\r\n",
    )
    .await;
    // All patterns of a command count together.
    let ask = format!(
        "CONFIG GET {}\r\n",
        format!("{} ", "*[x".repeat(20)).repeat(20)
    );
    talk.ask(
        &ask,
        "-ERR the patterns of a command have at most 1024 bytes\r\n",
    )
    .await;
    let many = format!("COMMAND INFO {}\r\n", "get ".repeat(2_000));
    talk.ask(&many, "-ERR command takes at most 1024 arguments\r\n")
        .await;
}

#[tokio::test]
async fn help_lists_the_subcommands_that_there_are() {
    let (_node, gateway) = served().await;
    for command in ["CLIENT", "CLUSTER", "COMMAND", "CONFIG", "PUBSUB", "SCRIPT"] {
        let mut talk = Talk::to(&gateway).await;
        talk.send(&format!("{command} HELP\r\nQUIT\r\n")).await;
        let read = talk.rest().await;
        assert!(
            read.starts_with('*') && read.contains(&format!("\r\n+{command} <subcommand> ")),
            "{read}"
        );
        assert!(
            read.ends_with("\r\n+HELP\r\n+    Prints this help.\r\n+OK\r\n"),
            "{read}"
        );
    }
}

#[tokio::test]
async fn a_client_that_never_reads_does_not_delay_shutdown() {
    let (node, gateway) = served().await;
    node.default_bucket()
        .put("k", vec![b'v'; 8_000_000])
        .await
        .unwrap();
    let mut silent = Talk::to(&gateway).await;
    silent.send("GET k\r\n").await;
    silent.0.readable().await.unwrap();
    // Ends when the gateway closes the connection.
    let sends = async {
        while silent
            .0
            .write_all(&b"GET k\r\n".repeat(1_000))
            .await
            .is_ok()
        {}
    };
    let stops = async {
        gateway.close(Duration::ZERO).await;
        node.close(Some(2 * TIMEOUT)).await
    };
    let both = async { tokio::join!(sends, stops).1 };
    node.env()
        .deadline(TIMEOUT)
        .limit(both)
        .await
        .expect("the node shuts down")
        .unwrap();
}
