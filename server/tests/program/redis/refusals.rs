//! Tests that no client mistakes a rejected command for executed, or an executed one for rejected.

use ringkeep::Node;
use ringkeep_gateway::{Gateway, GatewaySettings};
use ringkeep_ring::{BucketSettings, Replicas};
use ringkeep_wire::{Token, hash};

use super::gateway::{Talk, alone, served, sharded};
use super::limits::crowded;

/// Starts a gateway for an eventual bucket.
async fn eventual(node: &Node, settings: GatewaySettings) -> Gateway {
    node.create_bucket(BucketSettings::eventual("carts", Replicas::Count(3)))
        .await
        .unwrap();
    Gateway::open(
        node,
        GatewaySettings {
            bucket: Some("carts".to_owned()),
            ..settings
        },
    )
    .await
    .unwrap()
}

const EVENTUAL: &str =
    "-ERR the bucket \"carts\" is eventual: set redis.bucket to a strong one\r\n";
const REFUSED: &str =
    "-ERR not executed, because MULTI was refused. End the transaction with DISCARD\r\n";
const ABORTED: &str = "-EXECABORT Transaction discarded because of previous errors.\r\n";

#[tokio::test]
async fn no_command_of_a_transaction_is_carried_out() {
    // The port refuses an eventual bucket.
    let node = alone().await;
    let gateway = eventual(&node, sharded()).await;
    let mut talk = Talk::to(&gateway).await;
    talk.ask(
        "MULTI\r\nSET k v\r\nEXEC\r\nGET k\r\n",
        &format!("{EVENTUAL}{REFUSED}{ABORTED}{EVENTUAL}"),
    )
    .await;
    talk.ask(
        "multi\r\nSET k v\r\ndiscard\r\nGET k\r\n",
        &format!("{EVENTUAL}{REFUSED}+OK\r\n{EVENTUAL}"),
    )
    .await;
    talk.ask(
        "MULTI\r\nRESET\r\nSET k v\r\n",
        &format!("{EVENTUAL}+RESET\r\n{EVENTUAL}"),
    )
    .await;
    talk.send("MULTI\r\nQUIT\r\n").await;
    assert_eq!(talk.rest().await, format!("{EVENTUAL}+OK\r\n"));
}

#[tokio::test]
async fn a_client_can_authenticate_after_a_refused_transaction() {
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
    let settings = GatewaySettings {
        tokens: Some(tokens.path().to_owned()),
        ..sharded()
    };
    let unknown = "-NOAUTH Authentication required.\r\n";
    let carts = eventual(&node, settings.clone()).await;
    let mut talk = Talk::to(&carts).await;
    // Without authentication, no transaction begins.
    talk.ask(
        "MULTI\r\nAUTH shop\r\nSET k v\r\n",
        &format!("{unknown}+OK\r\n{EVENTUAL}"),
    )
    .await;
    talk.ask(
        "MULTI\r\nAUTH shop\r\nSET k w\r\n",
        &format!("{EVENTUAL}+OK\r\n{REFUSED}"),
    )
    .await;

    let gateway = Gateway::open(&node, settings).await.unwrap();
    let mut look = Talk::to(&gateway).await;
    look.ask("AUTH look\r\nMULTI\r\n", "+OK\r\n+OK\r\n").await;
    look.ask(
        "SET k v\r\n",
        "-NOPERM this token has no permission to run the 'set' command\r\n",
    )
    .await;
    look.ask("GET k\r\nEXEC\r\n", &format!("+QUEUED\r\n{ABORTED}"))
        .await;
}

#[tokio::test]
async fn an_eventual_bucket_refuses_all_commands_on_keys() {
    let node = alone().await;
    let gateway = eventual(&node, sharded()).await;
    let mut talk = Talk::to(&gateway).await;
    for command in [
        "SET k v",
        "MGET a b",
        "HSET k a b",
        "WATCH k",
        "SCAN 0",
        "FLUSHDB",
    ] {
        talk.ask(&format!("{command}\r\n"), EVENTUAL).await;
    }
}

#[tokio::test]
async fn an_expiry_that_overflows_is_refused() {
    let (_node, gateway) = served().await;
    let mut talk = Talk::to(&gateway).await;
    for command in [
        "psetex k 9223372036854775807 v",
        "setex k 9223372036854775 v",
        "set k v PX 9223372036854775807",
    ] {
        let name = command.split(' ').next().unwrap();
        talk.ask(
            &format!("{command}\r\n"),
            &format!("-ERR invalid expire time in '{name}' command\r\n"),
        )
        .await;
    }
}

#[tokio::test]
async fn a_website_cannot_send_commands() {
    let (_node, gateway) = served().await;
    for head in [
        "POST / HTTP/1.1\r\n",
        "PUT / HTTP/1.1\r\nhost: localhost\r\n",
    ] {
        let mut browser = Talk::to(&gateway).await;
        browser
            .send(&format!(
                "{head}Content-Type: text/plain\r\n\r\nSET k stolen\r\n"
            ))
            .await;
        let heard = browser.rest().await;
        assert_eq!(heard.lines().count(), head.lines().count(), "{heard}");
        assert!(
            heard
                .lines()
                .all(|line| line.starts_with("-ERR unknown command")),
            "{heard}"
        );
    }
    Talk::to(&gateway).await.ask("EXISTS k\r\n", ":0\r\n").await;
}

#[tokio::test]
async fn an_error_after_some_keys_were_changed_says_so() {
    let (_node, gateway) = served().await;
    let mut talk = Talk::to(&gateway).await;
    let long = "k".repeat(5_000);
    let refused = "-ERR the key has 5000 bytes, more than 4096";
    // An invalid key is found before anything is written.
    for write in [
        format!("MSET {long} 1"),
        format!("MSET a 1 {long} 1"),
        format!("DEL a {long}"),
    ] {
        talk.send(&format!("{write}\r\nGET a\r\n")).await;
        assert_eq!(talk.lines(2).await, [refused, "$-1"]);
    }
    // Only the leader refuses the mark of a collection.
    let marked = r#""\xFFringkeep\x00\x9C\x4E\xD1\x27\xB8value""#;
    talk.send(&format!("MSET a 1 b {marked}\r\nEXISTS a\r\n"))
        .await;
    let lines = talk.lines(2).await;
    assert!(
        lines[0].ends_with("(it may have been applied)"),
        "{lines:?}"
    );
    assert_eq!(lines[1], ":1");
}

#[tokio::test]
async fn a_write_whose_reply_finds_no_room_changes_nothing() {
    let (node, gateway, unread) = crowded().await;
    node.default_bucket()
        .put("k", vec![b'v'; 3 << 20])
        .await
        .unwrap();
    let mut talk = Talk::to(&gateway).await;
    talk.send("GETDEL k\r\nMULTI\r\nGETDEL k\r\nEXEC\r\n").await;
    let replies = talk.lines(4).await;
    for refusal in [&replies[0], &replies[3]] {
        assert!(
            refusal.starts_with("-OVERLOADED ") && !refusal.contains("applied"),
            "{refusal}"
        );
    }
    drop(unread);
    assert!(node.default_bucket().get("k").await.unwrap().is_some());
}

#[tokio::test]
async fn a_write_that_is_repeated_after_a_lost_connection_gets_its_large_reply() {
    let cluster = super::three().await;
    let node = cluster.node(0).unwrap();
    let gateway = super::gateway::gateway(&node).await;
    let value = "v".repeat(1100 << 10);
    // Other nodes lead most of these keys. Each is deleted by itself, or in a pipeline.
    for number in 0..12 {
        let key = format!("k{number}");
        node.default_bucket()
            .put(key.clone(), value.clone())
            .await
            .unwrap();
        let mut talk = Talk::to(&gateway).await;
        talk.ask("PING\r\n", "+PONG\r\n").await;
        let further = number % 2;
        talk.send(&format!("GETDEL {key}\r\n").repeat(1 + further))
            .await;
        // On this one thread, the request leaves in the next turns, and its answer comes later.
        for _ in 0..=number / 4 {
            tokio::task::yield_now().await;
        }
        cluster.partition(&[vec![0]]).unwrap();
        tokio::task::yield_now().await;
        cluster.heal();
        assert_eq!(talk.lines(1).await, [format!("${}", value.len())]);
        talk.ask("", &format!("{value}\r\n{}", "$-1\r\n".repeat(further)))
            .await;
    }
}
