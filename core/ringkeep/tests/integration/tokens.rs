//! A token replaces the certificate of a client. Its limits and its revocation also hold on open connections.

use std::fs;

use crate::TIMEOUT;
use crate::tls::{Authority, MEMBER, connect, env, member, settings};
use ringkeep::{Client, ErrorKind, Node, Result};
use ringkeep_base::settings::TlsSettings;
use ringkeep_ring::{BucketSettings, Replicas};
use ringkeep_store::{EventsRequest, driver_of};
use ringkeep_testing::stranger;
use ringkeep_wire::control::{self, Kind};
use ringkeep_wire::{Connection, Hello, Limits, Request, Response, TcpTransport, Token, hash};

/// An entry of the token file. The token is the same as its name.
fn entry(name: &str, role: &str, rest: &str) -> String {
    let sha256 = hash(&Token::new(name).unwrap());
    format!("[{name}]\nsha256 = \"{sha256}\"\nrole = \"{role}\"\n{rest}\n")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_replaces_a_certificate_and_can_be_limited_to_buckets() {
    let authority = Authority::new();
    let tokens = authority.directory.path().join("tokens.toml");
    let carts = "buckets = [\"carts\"]";
    fs::write(
        &tokens,
        entry("shop", "writer", carts) + &entry("look", "reader", ""),
    )
    .unwrap();
    let tls = TlsSettings {
        tokens: Some(tokens.clone()),
        ..authority.sign("node", MEMBER, 2200)
    };
    let node = member(&tls, None).await;
    node.create_bucket(BucketSettings::eventual("carts", Replicas::Count(1)))
        .await
        .unwrap();
    let open = TlsSettings {
        ca: Some(authority.ca()),
        ..TlsSettings::default()
    };

    let shop = connect(&node, open.clone(), Some("shop")).await.unwrap();
    shop.bucket("carts").put("k", "v").await.unwrap();
    let refused = shop.default_bucket().get("k").await.unwrap_err();
    assert!(
        refused.kind() == ErrorKind::Unauthorized && refused.message().contains("carts"),
        "{refused}"
    );
    let look = connect(&node, open.clone(), Some("look")).await.unwrap();
    assert!(look.bucket("carts").get("k").await.unwrap().is_some());
    let refused = look.bucket("carts").put("k", "w").await.unwrap_err();
    assert!(
        refused.message().contains("reader") && !refused.maybe_applied(),
        "{refused}"
    );

    // Events of other buckets come without details, which could name keys and buckets.
    let sees_details = async |store: &Client| {
        let all = EventsRequest {
            after: Some(0),
            max: 100,
            ..EventsRequest::default()
        };
        let events = store.events_page(all).await.unwrap().events;
        events
            .iter()
            .any(|event| event.kind == "topology_changed" && !event.detail.is_empty())
    };
    assert!(sees_details(&look).await && !sees_details(&shop).await);

    // Rejected: an unknown token, no token, and a known token without TLS.
    let refused = connect(&node, open.clone(), Some("other"))
        .await
        .unwrap_err();
    assert!(
        refused.message().contains("not known") && !refused.message().contains("other"),
        "{refused}"
    );
    let refused = connect(&node, open.clone(), None).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::InvalidArgument, "{refused}");
    let refused = connect(&node, TlsSettings::default(), Some("shop"))
        .await
        .unwrap_err();
    assert!(refused.message().contains("tls.ca"), "{refused}");

    // A token that was removed from the file is rejected from the next connection on.
    fs::write(&tokens, entry("look", "reader", "")).unwrap();
    let refused = connect(&node, open, Some("shop")).await.unwrap_err();
    assert!(refused.message().contains("not known"), "{refused}");
    node.close(None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_cannot_use_the_request_ids_of_another() {
    use ringkeep_commands::Command;
    use ringkeep_peers::TransactRequest;
    use ringkeep_wire::strong::RequestId;
    let authority = Authority::new();
    let tokens = authority.directory.path().join("tokens.toml");
    fs::write(
        &tokens,
        entry("shop", "writer", "") + &entry("other", "writer", ""),
    )
    .unwrap();
    let node = member(
        &TlsSettings {
            tokens: Some(tokens),
            ..authority.sign("node", MEMBER, 2200)
        },
        None,
    )
    .await;
    node.create_bucket(BucketSettings::named("jobs", Replicas::Count(1)))
        .await
        .unwrap();
    let bucket = node.topology().unwrap().bucket_named("jobs").unwrap().id;
    let add = async |token, number, again| {
        let open = TlsSettings {
            ca: Some(authority.ca()),
            ..TlsSettings::default()
        };
        let client = connect(&node, open, Some(token)).await.unwrap();
        // The client claims the token of the other one, too.
        let id = RequestId {
            token: 0,
            client: 77,
            slot: 0,
            number,
        }
        .with_token(Some("shop"));
        let topology = client.topology().unwrap();
        let add = [Command::Incr.call(["n".into()])];
        let mut request = TransactRequest::on_keys(
            &topology,
            bucket,
            add,
            env().deadline(TIMEOUT),
            env().trace(),
        );
        (
            request.is_forwarded,
            request.transactions[0].id,
            request.transactions[0].again,
        ) = (true, id, again);
        driver_of(client.store()).transact(request).await?.only()
    };
    add("shop", 1, false).await.unwrap();
    let refused = add("other", 1, true).await.unwrap_err();
    assert!(refused.message().contains("another token"), "{refused}");
    for (token, again) in [("other", false), ("shop", false), ("shop", true)] {
        add(token, 2, again).await.unwrap();
    }
    assert_eq!(
        node.bucket("jobs").get("n").await.unwrap().as_deref(),
        Some(&b"3"[..])
    );
    node.close(None).await.unwrap();
}

async fn ask_for_status(connection: &Connection) -> Result<Response> {
    let status = Request::Control(control::encode(Kind::Status(control::AskStatus::default())));
    connection
        .call(&status, env().deadline(TIMEOUT))
        .await
        .and_then(Response::into_result)
}

#[tokio::test(flavor = "multi_thread")]
async fn two_tokens_leave_connections_for_members() {
    let authority = Authority::new();
    let tokens = authority.directory.path().join("tokens.toml");
    fs::write(
        &tokens,
        entry("shop", "writer", "") + &entry("look", "reader", ""),
    )
    .unwrap();
    let tls = TlsSettings {
        tokens: Some(tokens),
        ..authority.sign("node", MEMBER, 2200)
    };
    let mut few = settings(&tls, None);
    few.limits.connections = 32;
    let node = Node::open(few, env()).await.unwrap();
    let open = TlsSettings {
        ca: Some(authority.ca()),
        ..TlsSettings::default()
    };
    let transport = TcpTransport::new(&env(), Limits::default())
        .secured_by(&open)
        .unwrap();
    let mut connections = Vec::new();
    for (nonce, token) in (1..=40).zip(["shop", "look"].into_iter().cycle()) {
        let hello = Hello {
            token: Some(Token::new(token).unwrap()),
            ..Hello::client(nonce)
        };
        connections.extend(stranger::dial(&env(), &transport, &node, hello).await);
    }
    assert!(
        (24..=28).contains(&connections.len()),
        "{}",
        connections.len()
    );
    let second = member(&tls, Some(&node)).await;
    second.default_bucket().put("k", "v").w(2).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_token_stops_working_on_open_connections() {
    let authority = Authority::new();
    let tokens = authority.directory.path().join("tokens.toml");
    fs::write(
        &tokens,
        entry("shop", "writer", "") + &entry("look", "reader", ""),
    )
    .unwrap();
    let tls = TlsSettings {
        tokens: Some(tokens.clone()),
        ..authority.sign("node", MEMBER, 2200)
    };
    let node = member(&tls, None).await;
    let open = TlsSettings {
        ca: Some(authority.ca()),
        ..TlsSettings::default()
    };
    let shop = connect(&node, open.clone(), Some("shop")).await.unwrap();
    let look = connect(&node, open.clone(), Some("look")).await.unwrap();
    shop.default_bucket().put("k", "v").await.unwrap();
    assert!(look.default_bucket().get("k").await.unwrap().is_some());
    let transport = TcpTransport::new(&env(), Limits::default())
        .secured_by(&open)
        .unwrap();
    let hello = Hello {
        token: Some(Token::new("look").unwrap()),
        ..Hello::client(1)
    };
    let connection = stranger::dial(&env(), &transport, &node, hello)
        .await
        .unwrap();
    ask_for_status(&connection).await.unwrap();

    // The node notices the change by itself. The rename ensures that it never reads half a file.
    let changed = tokens.with_extension("new");
    fs::write(&changed, entry("shop", "reader", "")).unwrap();
    fs::rename(&changed, &tokens).unwrap();
    let patience = env().deadline(TIMEOUT);
    let refused = loop {
        match shop.default_bucket().put("k", "w").await {
            Err(error) if error.kind() == ErrorKind::Unauthorized => break error,
            _ => assert!(!patience.passed(), "a reader still writes"),
        }
    };
    assert!(
        refused.message().contains("reader") && !refused.maybe_applied(),
        "{refused}"
    );
    assert!(shop.default_bucket().get("k").await.unwrap().is_some());

    let gone = ask_for_status(&connection).await.unwrap_err();
    assert!(
        gone.kind() == ErrorKind::Unauthorized && gone.message().contains("not known"),
        "{gone}"
    );
    patience.limit(connection.closed()).await.unwrap();
    // The error comes from the open connection or from a new one.
    for _ in 0..3 {
        let gone = look.default_bucket().get("k").await.unwrap_err();
        assert_eq!(gone.kind(), ErrorKind::Unauthorized, "{gone}");
    }
    node.close(None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_that_is_limited_later_sees_no_details_of_events_on_open_connections() {
    let authority = Authority::new();
    let tokens = authority.directory.path().join("tokens.toml");
    fs::write(&tokens, entry("look", "reader", "")).unwrap();
    let tls = TlsSettings {
        tokens: Some(tokens.clone()),
        ..authority.sign("node", MEMBER, 2200)
    };
    let node = member(&tls, None).await;
    node.create_bucket(BucketSettings::eventual("secret", Replicas::Count(1)))
        .await
        .unwrap();
    let open = TlsSettings {
        ca: Some(authority.ca()),
        ..TlsSettings::default()
    };
    let look = connect(&node, open, Some("look")).await.unwrap();
    let sees_details = async || {
        let page = look
            .events_page(EventsRequest {
                after: Some(0),
                max: 200,
                ..Default::default()
            })
            .await;
        page.unwrap()
            .events
            .iter()
            .any(|event| event.kind.starts_with("topology") && !event.detail.is_empty())
    };
    assert!(sees_details().await);
    let changed = tokens.with_extension("new");
    fs::write(&changed, entry("look", "reader", "buckets = [\"carts\"]\n")).unwrap();
    fs::rename(&changed, &tokens).unwrap();
    let patience = env().deadline(TIMEOUT);
    while look.default_bucket().get("k").await.is_ok() {
        assert!(!patience.passed(), "the token is not limited");
    }
    assert!(!sees_details().await);
    node.close(None).await.unwrap();
}
