//! Tests clusters with members that lack the Cargo feature `redis`. Their environment says so here.
//! `tests/packages/without_redis.py` tests a program that was really built without it.

use std::path::Path;

use ringkeep::{Env, Error, ErrorKind, Node, Result, ScanOptions, Settings};
use ringkeep_base::Capabilities;
use ringkeep_commands::Inner;

use super::databases::{databases, long_list, until};
use super::gateway::{TIMEOUT, Talk, alone};

const WITH_REDIS: Capabilities = Capabilities::ALL;
const WITHOUT_REDIS: Capabilities = Capabilities {
    redis: false,
    ..Capabilities::ALL
};

/// Opens a node that joins `seed` or creates a cluster, and waits until it is ready.
async fn member(path: &Path, seed: Option<&Node>, capabilities: Capabilities) -> Result<Node> {
    let env = Env::system(tokio::runtime::Handle::current())?.with_capabilities(capabilities);
    let settings = Settings {
        path: Some(path.to_owned()),
        listen: Some("127.0.0.1:0".to_owned()),
        create: seed.is_none(),
        seeds: seed
            .iter()
            .map(|seed| seed.address().unwrap().to_owned())
            .collect(),
        timeout_ms: 60_000,
        ..Settings::default()
    };
    let node = Node::open(settings, env).await?;
    node.ready(Some(TIMEOUT)).await?;
    Ok(node)
}

async fn until_it_uses_redis(node: &Node) {
    until(node, async || node.topology().unwrap().uses_redis).await;
}

fn assert_names_the_feature(error: &Error) {
    assert_eq!(error.kind(), ErrorKind::VersionMismatch, "{error}");
    assert!(
        error
            .message()
            .contains("enable the Cargo feature \"redis\""),
        "{error}"
    );
}

#[tokio::test]
async fn a_node_without_redis_neither_joins_nor_restarts_in_a_cluster_with_a_redis_port() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("first");
    let first = member(&path, None, WITH_REDIS).await.unwrap();
    let gateway = databases(&first).await;
    until_it_uses_redis(&first).await;

    let joined = member(&folder.path().join("second"), Some(&first), WITHOUT_REDIS).await;
    assert_names_the_feature(&joined.unwrap_err());
    assert_eq!(first.topology().unwrap().members.len(), 1);

    drop(gateway);
    first.close(None).await.unwrap();
    assert_names_the_feature(&member(&path, None, WITHOUT_REDIS).await.unwrap_err());
    member(&path, None, WITH_REDIS)
        .await
        .unwrap()
        .close(None)
        .await
        .unwrap();
}

#[tokio::test]
async fn a_member_that_missed_the_first_redis_port_does_not_get_ready_without_redis() {
    let folder = tempfile::tempdir().unwrap();
    let first = member(&folder.path().join("first"), None, WITH_REDIS)
        .await
        .unwrap();
    let _second = member(&folder.path().join("second"), Some(&first), WITH_REDIS)
        .await
        .unwrap();
    let path = folder.path().join("third");
    let third = member(&path, Some(&first), WITH_REDIS).await.unwrap();
    third.close(None).await.unwrap();

    let _gateway = databases(&first).await;
    until_it_uses_redis(&first).await;
    assert_names_the_feature(
        &member(&path, Some(&first), WITHOUT_REDIS)
            .await
            .unwrap_err(),
    );
}

#[tokio::test]
async fn the_redis_port_refuses_commands_until_every_member_runs_them() {
    let folder = tempfile::tempdir().unwrap();
    let first = member(&folder.path().join("first"), None, WITH_REDIS)
        .await
        .unwrap();
    let path = folder.path().join("second");
    let second = member(&path, Some(&first), WITHOUT_REDIS).await.unwrap();
    assert_eq!(
        second
            .default_bucket()
            .strong()
            .incr("visits", 1)
            .await
            .unwrap(),
        1
    );

    let gateway = databases(&first).await;
    let mut talk = Talk::to(&gateway).await;
    talk.send("PING\r\nRPUSH list a\r\nGET key\r\n").await;
    let refusal = format!(
        "-VERSION_MISMATCH member {} was built without Redis commands",
        second.id()
    );
    for line in talk.lines(3).await {
        assert!(line.starts_with(&refusal), "{line}");
    }

    second.close(None).await.unwrap();
    let _rebuilt = member(&path, Some(&first), WITH_REDIS).await.unwrap();
    let all_run_redis = async || {
        first
            .topology()
            .unwrap()
            .compatibility()
            .check_members_run_redis()
            .is_ok()
    };
    until(&first, all_run_redis).await;
    talk.ask("RPUSH list a\r\n", ":1\r\n").await;
    // The port tries to register only from time to time, and the command must not overtake that.
    let put = first.bucket("redis0").put("list", "b").await;
    assert_eq!(put.unwrap_err().kind(), ErrorKind::InvalidArgument);
}

#[tokio::test]
async fn a_node_without_redis_keeps_the_collections_of_a_backup() {
    let folder = tempfile::tempdir().unwrap();
    let backup = folder.path().join("backup");
    let source = alone().await;
    let gateway = databases(&source).await;
    Talk::to(&gateway)
        .await
        .ask(&long_list("list"), ":300\r\n")
        .await;
    source
        .backup(ringkeep::BackupOptions::new(backup.to_str().unwrap()))
        .await
        .unwrap()
        .wait(None)
        .await
        .unwrap();

    let path = folder.path().join("data");
    let node = member(&path, None, WITHOUT_REDIS).await.unwrap();
    node.restore(ringkeep::RestoreOptions::new(backup.to_str().unwrap()))
        .await
        .unwrap()
        .wait(None)
        .await
        .unwrap();
    let anchors = ScanOptions {
        prefix: Inner::Anchor.prefix(),
        ..ScanOptions::default()
    };
    assert_eq!(node.bucket("redis0").count(anchors).await.unwrap(), 1);
    node.close(None).await.unwrap();

    let rebuilt = member(&path, None, WITH_REDIS).await.unwrap();
    let gateway = databases(&rebuilt).await;
    until_it_uses_redis(&rebuilt).await;
    Talk::to(&gateway)
        .await
        .ask("LREM list 0 x\r\nLLEN list\r\n", ":0\r\n:300\r\n")
        .await;
}
