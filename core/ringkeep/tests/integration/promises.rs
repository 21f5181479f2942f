//! Transactions, locks and expiry at their edges: conflicts in the middle of a function, keys that only happen
//! to lie together, the causes of timeouts, and `close`.

use std::time::Duration;

use ringkeep::{
    Bucket, BucketSettings, Consistency, Env, Error, ErrorKind, Node, Replicas, Settings,
    Transaction, Ttl,
};
use ringkeep_testing::Cluster;

const HOUR: Duration = Duration::from_secs(3_600);

async fn alone(settings: Settings) -> (Node, Bucket) {
    let node = Node::open(
        settings,
        Env::system(tokio::runtime::Handle::current()).unwrap(),
    )
    .await
    .unwrap();
    let bucket = node.default_bucket();
    (node, bucket)
}

#[tokio::test]
async fn a_run_that_would_see_two_states_is_repeated_even_if_it_fails_or_ignores_the_error() {
    let (_node, db) = alone(Settings::default()).await;
    // With many earlier reads, the transaction tries to do without checking them.
    for (earlier, fails) in [(0, false), (0, true), (20, false), (20, true)] {
        db.put_many([("{t}a", "old"), ("{t}b", "old")]).await;
        let mut runs = Vec::new();
        let steps = async |t: &mut Transaction| {
            for number in 0..earlier {
                t.get(format!("{{t}}{number}")).await?;
            }
            let a = t.get("{t}a").await?;
            if runs.is_empty() {
                db.put_many([("{t}a", "new"), ("{t}b", "new")]).await;
            }
            assert_eq!(t.get("{t}a").await?, a, "a key has one value");
            let b = t.get("{t}b").await;
            runs.push(b.as_ref().map(|b| *b == a).map_err(Error::kind));
            t.put(
                format!("{{t}}run {earlier} {fails}"),
                runs.len().to_string(),
            );
            if fails && b.is_err() {
                Err(Error::invalid("an error of the function"))
            } else {
                Ok(())
            }
        };
        db.strong().transaction(steps).await.unwrap();
        assert_eq!(runs, [Err(ErrorKind::ConditionFailed), Ok(true)]);
        assert_eq!(
            db.get(format!("{{t}}run {earlier} {fails}"))
                .await
                .unwrap()
                .unwrap(),
            "2"
        );
    }
}

#[tokio::test]
async fn keys_with_different_tags_are_refused_even_in_one_partition() {
    let (_node, db) = alone(Settings {
        partitions: 1,
        ..Settings::default()
    })
    .await;
    for (reads_first, reads_second) in [(false, false), (false, true), (true, false), (true, true)]
    {
        let steps = async |t: &mut Transaction| {
            for (key, reads) in [("{a}k", reads_first), ("{b}k", reads_second)] {
                if reads {
                    drop(t.get(key).await?);
                } else {
                    t.put(key, "v");
                }
            }
            Ok(())
        };
        assert!(
            db.strong()
                .transaction(steps)
                .await
                .unwrap_err()
                .message()
                .contains("the same {tag}")
        );
    }
}

#[tokio::test]
async fn a_value_that_is_changed_keeps_its_expiry() {
    let (node, db) = alone(Settings::default()).await;
    let expires = async |db: &Bucket| db.read("k").await.unwrap().siblings()[0].expires;
    db.put("k", "1").ttl(HOUR).await.unwrap();
    let before = expires(&db).await;
    db.strong()
        .update("k", |_| Ok(Some("2".into())))
        .await
        .unwrap();
    db.strong()
        .transaction(async |t| t.get("k").await.map(|_| t.put("k", "3")))
        .await
        .unwrap();
    assert_eq!(expires(&db).await, before);
    let twice = async |t: &mut Transaction| {
        t.put_with_ttl("k", "4", Ttl::At(1 << 42));
        t.get("k").await.map(|_| t.put("k", "5"))
    };
    db.strong().transaction(twice).await.unwrap();
    assert_eq!(expires(&db).await, Some(1 << 42));
    let blind = db.strong().begin(None).unwrap();
    blind.put("k", "not read");
    assert!(blind.commit().await.unwrap());
    assert_eq!(expires(&db).await, None);

    node.create_bucket(BucketSettings::eventual("carts", Replicas::Count(1)))
        .await
        .unwrap();
    let carts = node.bucket("carts");
    carts.put("k", "1").ttl(HOUR).await.unwrap();
    let before = expires(&carts).await;
    carts
        .eventual()
        .merge("k", |_| Ok(Some("2".into())))
        .await
        .unwrap();
    assert_eq!(expires(&carts).await, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn close_releases_all_locks_and_ends_the_waiting() {
    let cluster = Cluster::start(crate::strong_cluster()).await.unwrap();
    let other = cluster.node(0).unwrap().default_bucket().strong();
    let _busy = other.lock("busy").await.unwrap();
    let client = cluster.client().await.unwrap();
    let kept = client
        .default_bucket()
        .strong()
        .lock("kept")
        .ttl(HOUR)
        .await
        .unwrap();
    drop(
        client
            .default_bucket()
            .strong()
            .lock("dropped")
            .ttl(HOUR)
            .await
            .unwrap(),
    );
    let waiting = client
        .default_bucket()
        .strong()
        .lock("busy")
        .wait(HOUR)
        .into_future();
    let (waited, closed) = tokio::join!(waiting, client.close(Some(HOUR)));
    closed.unwrap();
    assert_eq!(waited.unwrap_err().kind(), ErrorKind::Closed);
    assert!(kept.check().is_err());
    for key in ["kept", "dropped"] {
        other.lock(key).wait(crate::TIMEOUT).await.unwrap();
    }
}

/// Each write goes through a store of its own, so only the clocks order them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_later_write_wins_within_one_millisecond() {
    let cluster = Cluster::start(crate::strong_cluster()).await.unwrap();
    cluster
        .node(0)
        .unwrap()
        .create_bucket(BucketSettings::eventual("b", Replicas::Count(3)))
        .await
        .unwrap();
    cluster.settle(crate::TIMEOUT).await.unwrap();
    let bucket = |index: usize| cluster.node(index % 3).unwrap().bucket("b");
    for number in 0..1_500 {
        let key = format!("k{number}");
        bucket(number)
            .put(key.clone(), "earlier")
            .w(1)
            .await
            .unwrap();
        bucket(number + 1 + number / 3 % 2)
            .put(key.clone(), "later")
            .await
            .unwrap();
        assert_eq!(
            bucket(0)
                .get(key)
                .consistency(Consistency::All)
                .await
                .unwrap()
                .unwrap(),
            "later"
        );
    }
}
