//! Manual recovery of a cluster that has lost a majority of its voters for good, with real nodes on loopback.

use std::time::Duration;

use crate::TIMEOUT;
use ringkeep::{Env, ErrorKind};
use ringkeep_base::settings::Settings;
use ringkeep_ring::{BucketSettings, Replicas};
use ringkeep_testing::{Cluster, ClusterOptions};

fn settings() -> Settings {
    Settings {
        partitions: 32,
        ..crate::eventual()
    }
}

async fn until(what: &str, mut is: impl FnMut() -> bool) {
    let env = Env::system(tokio::runtime::Handle::current()).expect("the test runs on a runtime");
    let looked = async {
        while !is() {
            env.sleep(Duration::from_millis(10)).await;
        }
    };
    assert!(env.deadline(TIMEOUT).limit(looked).await.is_ok(), "{what}");
}

#[tokio::test(flavor = "multi_thread")]
async fn two_of_five_nodes_serve_again_after_the_voters_are_rebuilt() {
    let options = ClusterOptions {
        size: 5,
        n: 5,
        settings: settings(),
        ..crate::eventual_cluster()
    };
    let mut cluster = Cluster::start(options).await.unwrap();
    let (one, two) = (cluster.node(0).unwrap(), cluster.node(1).unwrap());
    for at in 0..50 {
        one.default_bucket()
            .put(format!("key:{at}"), format!("value:{at}"))
            .await
            .unwrap();
    }
    cluster.settle(TIMEOUT).await.unwrap();
    let refused = one.recover().await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::InvalidArgument, "{refused}");
    assert!(refused.message().contains("5 of 5 voters"), "{refused}");

    let ids: Vec<String> = (2..5)
        .map(|lost| cluster.node(lost).unwrap().id())
        .collect();
    for lost in 2..5 {
        cluster.kill(lost).await.unwrap();
    }
    let after = || BucketSettings::eventual("after", Replicas::Count(2));
    let soon = one.env().deadline(Duration::from_secs(3));
    soon.limit(one.create_bucket(after()))
        .await
        .and_then(|created| created)
        .unwrap_err();
    // A second request during a recovery starts no other era, nor the same one with other voters.
    let (first, second) = tokio::join!(two.recover(), two.recover());
    let needless = first.and(second).unwrap_err();
    assert!(
        needless.message().contains("which is a majority"),
        "{needless}"
    );
    let era = two.topology().unwrap().epoch;
    assert!(era.era > 0);

    // The topology can change again, so lost members can be replaced.
    one.create_bucket(after()).await.unwrap();
    for lost in &ids[1..] {
        one.remove(lost, true).await.unwrap();
    }
    cluster.join(settings()).await.unwrap();
    // One lost member comes back after all. It is still a member.
    cluster.restart(2).await.unwrap();
    let back = cluster.node(2).unwrap();
    until("the lost member adopts the new era", || {
        back.topology().unwrap().epoch > era
    })
    .await;
    let members = || cluster.node(0).unwrap().topology().unwrap();
    until("the moves end", || {
        members().members.len() == 4 && !members().move_plan().is_moving()
    })
    .await;
    cluster.settle(TIMEOUT).await.unwrap();
    for at in 0..50 {
        let found = back
            .default_bucket()
            .get(format!("key:{at}"))
            .r(4)
            .await
            .unwrap();
        assert_eq!(
            found.as_deref(),
            Some(format!("value:{at}").as_bytes()),
            "{at}"
        );
    }
    // A removed member is rejected.
    if cluster.restart(3).await.is_ok() {
        let removed = cluster.node(3).unwrap().default_bucket();
        let env =
            Env::system(tokio::runtime::Handle::current()).expect("the test runs on a runtime");
        let turned_away = async { while removed.get("key:0").await.is_ok() {} };
        env.deadline(TIMEOUT).limit(turned_away).await.unwrap();
    }
    assert_eq!(members().members.len(), 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_has_a_member_that_lives_rebuild_the_voters() {
    let options = ClusterOptions {
        settings: settings(),
        ..crate::eventual_cluster()
    };
    let cluster = Cluster::start(options).await.unwrap();
    let client = cluster.client().await.unwrap();
    client
        .default_bucket()
        .put("key", "value")
        .w(3)
        .await
        .unwrap();
    let refused = client.recover().await.unwrap_err();
    assert_eq!(
        (refused.kind(), refused.maybe_applied()),
        (ErrorKind::InvalidArgument, false),
        "{refused}"
    );
    assert!(refused.message().contains("3 of 3 voters"), "{refused}");

    let lost = [0, 1].map(|lost| cluster.node(lost).unwrap().id());
    for lost in 0..2 {
        cluster.kill(lost).await.unwrap();
    }
    // The first two of the client's addresses belong to lost members.
    let client = cluster.client().await.unwrap();
    client.recover().await.unwrap();
    assert!(
        client.topology().unwrap().epoch.era > 0,
        "the client knows the new era"
    );
    for lost in &lost {
        client.remove(lost, true).await.unwrap();
    }
    client.moved(TIMEOUT).await.unwrap();
    assert_eq!(client.topology().unwrap().members.len(), 1);
    assert_eq!(
        client.default_bucket().get("key").await.unwrap().as_deref(),
        Some(&b"value"[..])
    );
}
