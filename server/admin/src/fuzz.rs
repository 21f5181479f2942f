//! Property test with damaged HTTP requests: the server answers each one or closes the connection.

use std::net::IpAddr;

use proptest::prelude::{prop_assert, proptest};
use proptest::sample::select;
use ringkeep::{Env, Node, Settings};
use ringkeep_fuzzing::any_damage;
use ringkeep_wire::{ConnectionLimit, Limits};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::access::Access;
use super::document::Document;
use super::{Peer, Shared, converse};

/// One request of each kind: for a file, with headers, with a query, HTTP/1.0, with a body, with a chunked
/// body.
const REQUESTS: &[&str] = &[
    "GET / HTTP/1.1\r\nhost: localhost\r\n\r\n",
    "HEAD /api/v1/status HTTP/1.1\r\nhost: 127.0.0.1:7480\r\nauthorization: Bearer secret\r\n\r\n",
    "GET /api/v1/explain?bucket=default&key_hex=00ff HTTP/1.1\r\nhost: [::1]:7480\r\n\r\n",
    "GET /api/v1/history?after_ms=17 HTTP/1.0\r\n\r\n",
    "POST /api/v1/repair HTTP/1.1\r\nhost: localhost\r\norigin: http://localhost\r\n\
        content-type: application/json\r\ncontent-length: 18\r\n\r\n{\"bucket\": \"none\"}",
    "POST /api/v1/remove HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n\
        transfer-encoding: chunked\r\n\r\n10\r\n{\"id\": \"nobody\"}\r\n0\r\n\r\n",
];

/// Sends a request and returns everything that the server sends until it closes the connection.
async fn heard(shared: &Shared, request: &[u8]) -> String {
    let address = IpAddr::from([127, 0, 0, 1]);
    let permit = ConnectionLimit::new(Limits::default())
        .take(Some(address))
        .unwrap();
    let peer = Peer {
        permit,
        charge: Default::default(),
    };
    let (mut client, server) = tokio::io::duplex(64 << 10);
    client.write_all(request).await.unwrap();
    // Hyper does not answer the last request of a client that has closed its side, so send another one.
    // Closing the connection ends the wait for the rest of a truncated request.
    client
        .write_all(b"GET /health HTTP/1.1\r\n\r\n")
        .await
        .unwrap();
    client.shutdown().await.unwrap();
    let mut heard = Vec::new();
    let (_ended, read) = tokio::join!(
        converse(shared, &peer, server),
        client.read_to_end(&mut heard)
    );
    read.unwrap();
    String::from_utf8_lossy(&heard).into_owned()
}

#[test]
fn damaged_requests_are_answered_or_end_their_connection() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let shared = runtime.block_on(async {
        let env = Env::system(tokio::runtime::Handle::current()).unwrap();
        let node = Node::open(Settings::default(), env).await.unwrap();
        let (refusals, history, changes) = Default::default();
        Shared {
            node,
            access: Access::new([], None, None),
            document: Document::new(),
            refusals,
            history,
            changes,
        }
    });
    let ask = |request: &[u8]| runtime.block_on(heard(&shared, request));
    for request in REQUESTS {
        assert!(ask(request.as_bytes()).starts_with("HTTP/1."), "{request}");
    }
    proptest!(|(request in select(REQUESTS), damage in any_damage())| {
        let answer = ask(&damage.of(request.as_bytes()));
        prop_assert!(answer.is_empty() || answer.starts_with("HTTP/1."), "{}", answer);
        prop_assert!(!answer.starts_with("HTTP/1.1 500"), "{}", answer);
    });
    runtime.block_on(shared.node.close(None)).unwrap();
}
