//! Clients whose cluster is replaced by one that was restored from its archive.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use ringkeep::{
    Attached, BucketSettings, Client, Env, ErrorKind, Kind, MirrorOptions, Node, Settings, Watch,
    WatchOptions,
};
use ringkeep_node::attached::socket_in;

use crate::{TIMEOUT, patient, until};

/// Longer than any test, so that no lock ends by its time.
const TTL: Duration = Duration::from_secs(3_600);

fn env() -> Env {
    Env::system(tokio::runtime::Handle::current()).unwrap()
}

/// The address, the directory and the archive of one node after another.
struct Site {
    folder: tempfile::TempDir,
    settings: Settings,
}

impl Site {
    fn new(kind: Kind) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let settings = Settings {
            path: Some(folder.path().join("data")),
            listen: Some("127.0.0.1:0".to_owned()),
            create: true,
            partitions: 8,
            kind,
            archive: Some(format!("file://{}/archive", folder.path().display())),
            archive_interval_ms: 100,
            archive_silence_ms: 3_000,
            ..patient()
        };
        let site = Self { folder, settings };
        std::fs::create_dir(site.path("archive")).unwrap();
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Opens a node at the address of the last one, and waits until it is ready.
    async fn open(&mut self) -> Node {
        let clock = env();
        let deadline = clock.deadline(TIMEOUT);
        let node = loop {
            match Node::open(self.settings.clone(), env()).await {
                Ok(node) => break node,
                // Another test may have the port for a moment.
                Err(error) => assert!(error.is_taken() && !deadline.passed(), "{error}"),
            }
            clock.sleep(Duration::from_millis(10)).await;
        };
        node.ready(Some(TIMEOUT)).await.unwrap();
        self.settings.listen = node.address().map(str::to_owned);
        node
    }

    /// Restarts a node, and saves its archive in between.
    async fn save_archive(&mut self, node: Node) -> Node {
        node.close(Some(TIMEOUT)).await.unwrap();
        copy(&self.path("archive"), &self.path("saved"));
        self.open().await
    }

    /// Replaces a node by a new cluster, which lacks all writes since `save_archive`.
    async fn restore_saved(&mut self, node: Node) -> Node {
        node.close(Some(TIMEOUT)).await.unwrap();
        std::fs::remove_dir_all(self.path("data")).unwrap();
        std::fs::remove_dir_all(self.path("archive")).unwrap();
        std::fs::rename(self.path("saved"), self.path("archive")).unwrap();
        self.open().await
    }
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

async fn connect(node: &Node) -> Client {
    let uri = format!("ringkeep://{}?timeout=60s", node.address().unwrap());
    Client::connect(&uri, env()).await.unwrap()
}

/// Skips changes until a key has this state.
async fn until_changed(watch: &Watch, key: &str, value: Option<&str>) {
    loop {
        let change = watch.next(Some(TIMEOUT)).await.unwrap().unwrap();
        if change.key == key && change.value.as_deref() == value.map(str::as_bytes) {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_a_mirror_and_a_subscription_go_on_in_the_restored_cluster() {
    for kind in [Kind::Strong, Kind::Eventual] {
        let mut site = Site::new(kind);
        let old = site.open().await;
        old.default_bucket().put("kept", "archived").await.unwrap();
        let old = site.save_archive(old).await;
        old.default_bucket().put("kept", "later").await.unwrap();
        old.default_bucket().put("lost", "later").await.unwrap();
        let client = connect(&old).await;
        let db = client.default_bucket();
        let options = WatchOptions {
            timeout: Some(TIMEOUT),
            ..WatchOptions::default()
        };
        let watch = db.watch(options).await.unwrap();
        until_changed(&watch, "lost", Some("later")).await;
        let mirror = db.mirror(MirrorOptions::default()).await.unwrap();
        let subscription = db.subscribe("news").await.unwrap();

        let new = site.restore_saved(old).await;
        // No call of the application makes the client look for the new cluster.
        until_changed(&watch, "lost", None).await;
        assert_eq!(client.topology().unwrap().generation, 2);
        mirror.sync(Some(TIMEOUT)).await.unwrap();
        assert_eq!(
            mirror.items().unwrap(),
            [(Bytes::from("kept"), Bytes::from("archived"))]
        );
        db.put("next", "1").await.unwrap();
        until_changed(&watch, "next", Some("1")).await;
        new.default_bucket().publish("news", "back").await.unwrap();
        let message = subscription.next(Some(TIMEOUT)).await.unwrap().unwrap();
        assert_eq!(message.value, "back");
        assert!(message.missed);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_does_not_go_on_in_another_bucket_with_the_same_id() {
    let named = |name: &str| BucketSettings {
        name: name.to_owned(),
        ..BucketSettings::default()
    };
    let mut site = Site::new(Kind::Strong);
    let old = site.open().await;
    let old = site.save_archive(old).await;
    old.create_bucket(named("lost")).await.unwrap();
    let client = connect(&old).await;
    let options = WatchOptions {
        timeout: Some(TIMEOUT),
        ..WatchOptions::default()
    };
    let watch = client.bucket("lost").watch(options).await.unwrap();

    let new = site.restore_saved(old).await;
    new.create_bucket(named("other")).await.unwrap();
    new.bucket("other").put("k", "v").await.unwrap();
    let ended = watch.next(Some(TIMEOUT)).await.unwrap_err();
    assert_eq!(ended.kind(), ErrorKind::NoSuchBucket);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_is_held_in_the_restored_cluster_only_if_the_archive_has_it() {
    let mut site = Site::new(Kind::Strong);
    let old = site.open().await;
    let client = connect(&old).await;
    let db = client.default_bucket().strong();
    let kept = db.lock("kept").ttl(TTL).await.unwrap();
    let old = site.save_archive(old).await;
    client.ready(Some(TIMEOUT)).await.unwrap();
    let lost = db.lock("lost").ttl(TTL).wait(TIMEOUT).await.unwrap();

    let new = site.restore_saved(old).await;
    client.ready(Some(TIMEOUT)).await.unwrap();
    assert_eq!(lost.check().unwrap_err().kind(), ErrorKind::ConditionFailed);
    let try_lock = async |key: &'static str| {
        let attempt = new.default_bucket().strong().lock(key).wait(Duration::ZERO);
        attempt.await
    };
    assert!(try_lock("lost").await.unwrap().fence() > lost.fence());
    let refused = try_lock("kept").await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::ConditionFailed);
    kept.release().await.unwrap();
    assert!(try_lock("kept").await.unwrap().fence() > kept.fence());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_at_a_socket_follows_its_node_into_the_restored_cluster() {
    let site = Site::new(Kind::Strong);
    let attach = async || {
        let node = Attached::open(site.settings.clone(), env()).await.unwrap();
        node.ready(Some(TIMEOUT)).await.unwrap();
        node
    };
    let old = attach().await;
    let socket = socket_in(&site.path("data")).unwrap();
    let worker = Client::at_socket(&socket, patient(), env()).unwrap();
    let db = worker.default_bucket().strong();
    assert_eq!(db.incr("count", 1).await.unwrap(), 1);
    old.close(Some(TIMEOUT)).await.unwrap();
    std::fs::remove_dir_all(site.path("data")).unwrap();

    let _new = attach().await;
    worker.ready(Some(TIMEOUT)).await.unwrap();
    assert_eq!(worker.topology().unwrap().generation, 2);
    assert_eq!(db.incr("count", 1).await.unwrap(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_refuses_an_earlier_generation_and_one_of_another_origin() {
    let mut site = Site::new(Kind::Strong);
    let first = site.open().await;
    let client = connect(&first).await;
    first.close(Some(TIMEOUT)).await.unwrap();
    std::fs::rename(site.path("data"), site.path("first")).unwrap();
    let second = site.open().await;
    until(second.env(), "the client has followed", || {
        client.topology().unwrap().generation == 2
    })
    .await;
    second.close(Some(TIMEOUT)).await.unwrap();

    let mut other = Site::new(Kind::Strong);
    for _ in 0..2 {
        let node = other.open().await;
        node.close(Some(TIMEOUT)).await.unwrap();
        std::fs::remove_dir_all(other.path("data")).unwrap();
    }
    other.settings.listen.clone_from(&site.settings.listen);
    site.settings.path = Some(site.path("first"));
    site.settings.archive = None;
    for (mut site, generation) in [(site, 1), (other, 3)] {
        let node = site.open().await;
        assert_eq!(node.topology().unwrap().generation, generation);
        let refused = client.ready(Some(TIMEOUT)).await.unwrap_err();
        assert!(
            refused.message().contains("now lead to another one"),
            "{refused}"
        );
        client.default_bucket().put("k", "v").await.unwrap_err();
        assert_eq!(node.default_bucket().get("k").await.unwrap(), None);
        node.close(Some(TIMEOUT)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_connects_to_a_cluster_that_is_opening_and_waits_for_it() {
    let mut site = Site::new(Kind::Strong);
    let old = site.open().await;
    old.default_bucket().put("k", "v").await.unwrap();
    // It cannot open while the old cluster has the archive.
    let settings = Settings {
        path: Some(site.path("new")),
        listen: Some("127.0.0.1:0".to_owned()),
        archive_silence_ms: 450_000,
        ..site.settings.clone()
    };
    let new = Node::open(settings, env()).await.unwrap();
    let client = connect(&new).await;
    assert!(client.topology().is_none());
    assert!(!client.status().await.unwrap().available);
    let early = client.ready(Some(Duration::from_millis(300))).await;
    assert_eq!(early.unwrap_err().kind(), ErrorKind::Timeout);

    old.close(Some(TIMEOUT)).await.unwrap();
    client.ready(Some(TIMEOUT)).await.unwrap();
    assert_eq!(
        client.default_bucket().get("k").await.unwrap().unwrap(),
        "v"
    );
}
