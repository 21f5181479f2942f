//! The same call opens a single node, a member or a client, depending on the variables.

use std::path::Path;

use crate::TIMEOUT;
use ringkeep::{Env, Store, StoreSettings, Variables};

async fn open(path: &Path, variables: &[(&str, &str)]) -> Store {
    let always = [
        ("RINGKEEP_TIMEOUT_MS", "60000"),
        ("RINGKEEP_SECRET", "0123456789abcdef0123456789abcdef"),
    ];
    let variables = Variables::new(always.iter().chain(variables).copied());
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    let store = StoreSettings::new(Some(path), &variables)
        .unwrap()
        .open(env)
        .await
        .unwrap();
    store.ready(Some(TIMEOUT)).await.unwrap();
    store
}

#[tokio::test(flavor = "multi_thread")]
async fn the_variables_decide_between_a_shared_node_a_member_and_a_client() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let listen = ("RINGKEEP_LISTEN", "127.0.0.1:0");
    let first = open(&path("first"), &[listen, ("RINGKEEP_CREATE", "true")]).await;
    let address = first.status().await.unwrap().members[0].address.clone();
    let worker = open(&path("first"), &[]).await;
    let member = open(&path("member"), &[listen, ("RINGKEEP_SEEDS", &address)]).await;
    let client = open(
        &path("client"),
        &[("RINGKEEP_CONNECT", &format!("ringkeep://{address}"))],
    )
    .await;
    for (store, count) in [&first, &worker, &member, &client].into_iter().zip(1..) {
        assert_eq!(
            store
                .default_bucket()
                .strong()
                .incr("visits", 1)
                .await
                .unwrap(),
            count
        );
    }
    assert_eq!(member.status().await.unwrap().members.len(), 2);
    assert!(!path("client").exists());
    for store in [client, worker, member, first] {
        store.close(None).await.unwrap();
    }
}
