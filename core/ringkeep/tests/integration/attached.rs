//! Several processes share one node through its data directory. If the node's process ends, another one takes
//! over. These tests open the directory several times in one process, which its lock does not distinguish.
//! `python/tests` and `node/test` use real processes.

use std::path::Path;
use std::time::Duration;

use ringkeep::{Attached, ErrorKind, Node, Settings};
use ringkeep_base::env::Env;
use ringkeep_ring::{BucketSettings, Replicas};
use ringkeep_testing::{Cluster, ClusterOptions};
use tokio::runtime::Handle;

fn settings(path: &Path) -> Settings {
    Settings {
        path: Some(path.to_owned()),
        ..crate::eventual()
    }
}

fn env() -> Env {
    Env::system(Handle::current()).unwrap()
}

async fn attach(path: &Path) -> Attached {
    Attached::open(settings(path), env()).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_that_could_never_take_over_does_not_attach() {
    let directory = tempfile::tempdir().unwrap();
    let _first = attach(directory.path()).await;
    let mut with_port = settings(directory.path());
    with_port.redis.listen = Some("127.0.0.1:0".to_owned());
    let error = Attached::open(with_port, env()).await.unwrap_err();
    assert!(
        error.message().contains("ringkeep_gateway::open"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_process_is_a_client_of_the_first() {
    let directory = tempfile::tempdir().unwrap();
    let (first, second) = (
        attach(directory.path()).await,
        attach(directory.path()).await,
    );
    assert!(first.node().is_some() && second.node().is_none());
    assert_eq!(second.node_id(), first.node_id());
    first.default_bucket().put("a", "1").await.unwrap();
    second.default_bucket().put("b", "2").await.unwrap();
    assert_eq!(
        second.default_bucket().get("a").await.unwrap().unwrap(),
        "1"
    );
    assert_eq!(first.default_bucket().get("b").await.unwrap().unwrap(), "2");
    second
        .create_bucket(BucketSettings::eventual("carts", Replicas::Count(1)))
        .await
        .unwrap();
    first.bucket("carts").put("c", "3").await.unwrap();
    assert_eq!(second.bucket("carts").get("c").await.unwrap().unwrap(), "3");
    assert_eq!(second.status().await.unwrap().members.len(), 1);
    let needless = second.recover().await.unwrap_err();
    assert!(
        needless.message().contains("1 of 1 voters"),
        "the error is not from the node: {needless}"
    );
    second.close(None).await.unwrap();
    assert_eq!(
        second.default_bucket().get("a").await.unwrap_err().kind(),
        ErrorKind::Closed
    );
    first.close(None).await.unwrap();
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn no_process_goes_on_with_another_store_at_its_path() {
    for has_successor in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("data");
        let first = attach(&path).await;
        let second = attach(&path).await;
        second.default_bucket().put("a", "1").await.unwrap();
        std::fs::rename(&path, directory.path().join("moved")).unwrap();
        let successor = if has_successor {
            Some(attach(&path).await)
        } else {
            None
        };
        let _may_notice_the_move = first.close(None).await;

        let is_refused = |error: ringkeep::Error| error.message().contains("deleted or moved");
        assert!(
            second
                .default_bucket()
                .get("a")
                .await
                .is_err_and(is_refused)
        );
        assert!(
            second
                .default_bucket()
                .put("b", "2")
                .await
                .is_err_and(is_refused)
        );
        assert!(second.status().await.is_err_and(is_refused));
        second.close(None).await.unwrap();
        assert_eq!(path.exists(), has_successor);
        if let Some(successor) = successor {
            assert_eq!(successor.default_bucket().get("b").await.unwrap(), None);
            assert!(path.join("attach.sock").exists());
            successor.close(None).await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_process_learns_of_new_buckets() {
    let directory = tempfile::tempdir().unwrap();
    let first = attach(directory.path()).await;
    let second = attach(directory.path()).await;
    let carts = BucketSettings::eventual("carts", Replicas::Count(1));
    first.create_bucket(carts).await.unwrap();
    let knows_both = || second.buckets().unwrap().len() == 2;
    crate::until(first.env(), "the topology arrives", knows_both).await;
    for store in [second, first] {
        store.close(None).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn another_takes_over_and_requests_wait_for_it() {
    let directory = tempfile::tempdir().unwrap();
    let mut stores = Vec::new();
    for _ in 0..4 {
        stores.push(attach(directory.path()).await);
    }
    let last = stores.pop().unwrap();
    let reader = last.default_bucket();
    reader.put("kept", "0").await.unwrap();
    for turn in 1..=3 {
        let node = stores
            .iter()
            .position(|store| store.node().is_some())
            .unwrap_or_default();
        let gone = stores.remove(node);
        let reading = async {
            for _ in 0..200 {
                reader.get("kept").await.unwrap().unwrap();
            }
        };
        let ((), closed) = tokio::join!(reading, gone.close(None));
        closed.unwrap();
        // Not earlier: a write that is in progress when the node ends can fail.
        reader.put("kept", turn.to_string()).await.unwrap();
        assert_eq!(reader.get("kept").await.unwrap().unwrap(), turn.to_string());
        if last.node().is_some() {
            break;
        }
    }
    // In this order, because any of them could take over.
    for store in stores {
        store.close(None).await.unwrap();
    }
    last.close(None).await.unwrap();
    let node = Node::open(settings(directory.path()), env()).await.unwrap();
    assert!(node.default_bucket().get("kept").await.unwrap().is_some());
    node.close(None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_whose_node_does_not_answer_stays_locked() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::open(settings(directory.path()), env()).await.unwrap();
    std::fs::remove_file(directory.path().join("attach.sock")).unwrap();
    let impatient = Settings {
        timeout_ms: 50,
        ..settings(directory.path())
    };
    let error = Attached::open(impatient, env()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Locked);
    assert!(error.message().contains("attach"), "{error}");
    node.close(None).await.unwrap();
    let shared = Settings {
        attach: true,
        ..crate::eventual()
    };
    assert!(
        Node::open(shared.clone(), env())
            .await
            .unwrap_err()
            .message()
            .contains("attach")
    );
    assert!(
        Attached::open(shared, env())
            .await
            .unwrap_err()
            .message()
            .contains("path")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_path_may_be_longer_than_a_socket_s() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("d".repeat(200));
    let (first, second) = (attach(&path).await, attach(&path).await);
    second.default_bucket().put("a", "1").w(1).await.unwrap();
    assert!(first.default_bucket().get("a").await.unwrap().is_some());
    for store in [second, first] {
        store.close(None).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_is_ready_only_if_the_node_is() {
    let directory = tempfile::tempdir().unwrap();
    let path = Some(directory.path().to_owned());
    let cluster = Cluster::start(ClusterOptions {
        path,
        ..crate::eventual_cluster()
    })
    .await
    .unwrap();
    cluster.settle(crate::TIMEOUT).await.unwrap();
    for index in 0..3 {
        cluster.kill(index).await.unwrap();
    }
    // One of the three members returns, so most keys lack a quorum.
    let path = directory.path().join("node-0");
    let settings = || Settings {
        listen: Some("127.0.0.1:0".to_owned()),
        ..settings(&path)
    };
    let first = Attached::open(settings(), env()).await.unwrap();
    let second = Attached::open(settings(), env()).await.unwrap();
    assert!(first.node().is_some() && second.node().is_none());
    for store in [&second, &first] {
        let error = store
            .ready(Some(Duration::from_millis(500)))
            .await
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");
        store.close(None).await.unwrap();
    }
}
