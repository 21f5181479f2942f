//! TLS from a shared secret: members and clients that have it connect, others get the reason, and a rotation
//! keeps all of them connected.

use crate::TIMEOUT;
use ringkeep::{Client, Env, ErrorKind, Node, Result, Secret, Settings};

const OLD: &str = "old-0123456789abcdef0123456789abcdef";
const NEW: &str = "new-0123456789abcdef0123456789abcdef";

fn env() -> Env {
    Env::system(tokio::runtime::Handle::current()).unwrap()
}

async fn member(secret: &str, seed: Option<&Node>) -> Node {
    let settings = Settings {
        listen: Some("127.0.0.1:0".to_owned()),
        create: seed.is_none(),
        seeds: seed
            .and_then(Node::address)
            .map(str::to_owned)
            .into_iter()
            .collect(),
        secret: Some(Secret::new(secret)),
        ..crate::eventual()
    };
    let node = Node::open(settings, env()).await.unwrap();
    node.ready(Some(TIMEOUT)).await.unwrap();
    node
}

async fn client(node: &Node, options: &str) -> Result<Client> {
    Client::connect(
        &format!("ringkeep://{}?{options}", node.address().unwrap()),
        env(),
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn members_and_clients_of_neighbouring_steps_of_a_rotation_work_together() {
    let steps = [
        OLD.to_owned(),
        format!("{OLD},{NEW}"),
        format!("{NEW},{OLD}"),
        NEW.to_owned(),
    ];
    for pair in steps.windows(2) {
        let first = member(&pair[0], None).await;
        let second = member(&pair[1], Some(&first)).await;
        for secret in pair {
            let client = client(&first, &format!("timeout=60s&secret={secret}"))
                .await
                .unwrap();
            assert_eq!(
                client
                    .default_bucket()
                    .put("k", "v")
                    .w(2)
                    .await
                    .unwrap()
                    .owners(),
                2
            );
            let shown = format!("{client:?} {:?}", client.status().await.unwrap());
            assert!(!shown.contains("0123456789abcdef"), "{shown}");
            client.close(None).await.unwrap();
        }
        for node in [second, first] {
            node.close(None).await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_without_the_secret_is_refused() {
    let node = member(OLD, None).await;
    // The first client rejects the node. The second accepts it, and is rejected.
    for secret in [NEW.to_owned(), format!("{NEW},{OLD}")] {
        let patience = env().deadline(TIMEOUT);
        loop {
            // On a busy machine, the handshake may exceed its time limit.
            let refused = client(&node, &format!("secret={secret}"))
                .await
                .unwrap_err();
            if refused.kind() == ErrorKind::Unauthorized {
                assert!(refused.message().contains("the same secret"), "{refused}");
                break;
            }
            assert!(!patience.passed(), "{refused}");
        }
    }
    assert!(client(&node, "timeout=1s").await.is_err());
    for options in [
        "secret=short".to_owned(),
        format!("secret={OLD}&token=t"),
        format!("secret={OLD}&tls.ca=a"),
    ] {
        assert_eq!(
            client(&node, &options).await.unwrap_err().kind(),
            ErrorKind::InvalidArgument
        );
    }
    node.close(None).await.unwrap();
}
