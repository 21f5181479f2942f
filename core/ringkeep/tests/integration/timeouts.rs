//! A timeout covers the whole call, however many keys it has.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringkeep::{Bucket, Client, Env, Error, ErrorKind, Node, ReadOptions, ScanOptions, Settings};
use ringkeep_node::{NodeParts, internal};
use ringkeep_storage::{MemoryDisk, MemoryEngine};
use ringkeep_store::remote::ConnectOptions;
use ringkeep_wire::{Limits, LinkQuality, MemoryNetwork};

/// All of these keys together take much longer than `SOON`, although no operation waits for anything.
const KEYS: u32 = 50_000;
const SOON: Duration = Duration::from_millis(2);

async fn bucket() -> Bucket {
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    let db = Node::open(crate::eventual(), env)
        .await
        .unwrap()
        .default_bucket();
    // The first write of a cluster needs an agreement, which takes time.
    db.put("first", "write").await.unwrap();
    db.delete("first").await.unwrap();
    db
}

fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(|number| format!("{number:05}"))
}

fn soon() -> ScanOptions {
    ScanOptions {
        read: ReadOptions {
            timeout: Some(SOON),
            ..ReadOptions::default()
        },
        ..ScanOptions::default()
    }
}

fn is_late<T>(results: &[Result<T, Error>]) -> bool {
    let late = |error: &Error| error.kind() == ErrorKind::Timeout && !error.maybe_applied();
    results
        .last()
        .is_some_and(|last| last.as_ref().is_err_and(late))
}

#[tokio::test]
async fn a_timeout_covers_all_keys_of_a_batch() {
    let db = bucket().await;
    let items = || keys().map(|key| (key, "v"));
    let stored = db.put_many(items()).timeout(SOON).await;
    assert!(is_late(&stored));
    let count = stored.iter().filter(|stored| stored.is_ok()).count() as u64;
    assert_eq!(db.count(ScanOptions::default()).await.unwrap(), count);
    assert!(db.put_many(items()).await.iter().all(Result::is_ok));
    assert!(is_late(&db.get_many(keys()).timeout(SOON).await));
    assert!(is_late(&db.read_many(keys()).timeout(SOON).await));
}

#[tokio::test]
async fn a_timeout_covers_all_pages_of_a_scan() {
    let db = bucket().await;
    assert!(
        db.put_many(keys().map(|key| (key, "v")))
            .await
            .iter()
            .all(Result::is_ok)
    );
    assert_eq!(
        db.count(soon()).await.unwrap_err().kind(),
        ErrorKind::Timeout
    );
    assert_eq!(
        db.clear(soon()).await.unwrap_err().kind(),
        ErrorKind::Timeout
    );
    assert!(db.clear(ScanOptions::default()).await.unwrap() > 0);
    // The first step has to skip all deleted keys.
    assert_eq!(
        db.scan(soon()).next().await.unwrap_err().kind(),
        ErrorKind::Timeout
    );
    assert!(
        db.scan(ScanOptions::default())
            .next()
            .await
            .unwrap()
            .is_none()
    );
}

#[tokio::test]
async fn a_timeout_covers_the_read_the_function_and_the_write_of_a_merge() {
    let db = bucket().await;
    let merge = db.eventual().merge("k", |_| {
        std::thread::sleep(2 * SOON);
        Ok(Some(Bytes::from("v")))
    });
    let error = merge.timeout(SOON).await.unwrap_err();
    assert_eq!(
        (error.kind(), error.maybe_applied()),
        (ErrorKind::Timeout, false)
    );
    assert_eq!(db.get("k").await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn the_timeout_of_a_client_also_applies_to_its_status() {
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    let network = MemoryNetwork::new(&env, 1, Limits::default());
    let listen = Some("10.0.0.1:7400".to_owned());
    let settings = Settings {
        listen,
        create: true,
        insecure: true,
        ..crate::eventual()
    };
    let engine =
        Arc::new(MemoryEngine::open(&MemoryDisk::faithful(), settings.durability).unwrap());
    let parts = NodeParts {
        settings,
        env: env.clone(),
        engine,
        transport: network.transport("10.0.0.1"),
        objects: None,
        set_aside: None,
    };
    let node = internal::open_with(parts).await.unwrap();
    let options = ConnectOptions::parse("ringkeep://10.0.0.1:7400?timeout=30s").unwrap();
    let transport = network.transport("10.0.0.2");
    let client = Client::connect_with(options, Settings::default(), env, transport)
        .await
        .unwrap();

    // Longer than the default timeout of 5 seconds.
    let slow = LinkQuality {
        delay: Duration::from_secs(6),
        ..LinkQuality::default()
    };
    network.set_link("10.0.0.2", "10.0.0.1", slow);
    assert_eq!(client.status().await.unwrap().members.len(), 1);
    node.close(None).await.unwrap();
}
