//! A request has the same trace id in the spans of every node that takes part.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ringkeep::{Client, Env, Node, ScanOptions};
use ringkeep_base::sync::Mutex;
use ringkeep_store::remote::ConnectOptions;
use ringkeep_testing::Cluster;
use ringkeep_wire::{Limits, TcpTransport};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

/// The name of a span, and the kind of request that it is about.
type Seen = String;

/// Collects spans by trace id.
#[derive(Clone, Default)]
struct Spans {
    traces: Arc<Mutex<BTreeMap<String, Vec<Seen>>>>,
    next: Arc<AtomicU64>,
}

#[derive(Default)]
struct Fields(BTreeMap<&'static str, String>);

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.0.insert(field.name(), format!("{value:?}"));
    }
}

impl Subscriber for Spans {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_span()
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        let mut fields = Fields::default();
        span.record(&mut fields);
        if let Some(trace) = fields.0.remove("trace") {
            let kind = fields.0.remove("kind").unwrap_or_default();
            let seen = format!("{} {kind}", span.metadata().name())
                .trim()
                .to_owned();
            self.traces.lock().entry(trace).or_default().push(seen);
        }
        Id::from_u64(self.next.fetch_add(1, Ordering::Relaxed) + 1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn event(&self, _: &Event<'_>) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

impl Spans {
    /// Returns the spans that share a trace id with the only span of this name, sorted. Forgets all spans.
    fn take(&self, first: &str) -> Vec<Seen> {
        let traces = std::mem::take(&mut *self.traces.lock());
        let mut with = traces
            .into_values()
            .filter(|seen| seen.iter().any(|seen| seen == first));
        let mut seen = with.next().unwrap();
        assert!(with.next().is_none(), "{first} once");
        seen.sort();
        seen
    }

    /// Like `take`, with each kind of span once. If a member is slow to answer a read, the client also asks
    /// another one.
    fn kinds(&self, first: &str) -> Vec<Seen> {
        let mut seen = self.take(first);
        seen.dedup();
        seen
    }
}

async fn client(cluster: &Cluster) -> Client {
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    let settings = crate::eventual();
    let transport = Arc::new(TcpTransport::new(&env, Limits::of(&settings)));
    let address = cluster.node(0).unwrap().address().unwrap().to_owned();
    let options = ConnectOptions::parse(&format!("ringkeep://{address}")).unwrap();
    Client::connect_with(options, settings, env, transport)
        .await
        .unwrap()
}

/// On one thread, because the subscriber sees only that thread, and thus no other test.
#[tokio::test]
async fn a_request_has_one_id_at_every_node() {
    let spans = Spans::default();
    let _until_the_end = tracing::subscriber::set_default(spans.clone());
    let cluster = Cluster::start(crate::eventual_cluster()).await.unwrap();
    let client = client(&cluster).await;
    client.default_bucket().put("first", "write").await.unwrap();
    cluster.settle(crate::TIMEOUT).await.unwrap();

    spans.traces.lock().clear();
    client
        .default_bucket()
        .put("key", "value")
        .w(3)
        .await
        .unwrap();
    assert_eq!(
        spans.take("write"),
        ["answer Apply", "answer Apply", "answer Write", "write"]
    );
    client.default_bucket().get("key").r(3).await.unwrap();
    assert_eq!(spans.kinds("read"), ["answer Fetch", "answer Read", "read"]);
    client
        .default_bucket()
        .scan(ScanOptions::default())
        .next()
        .await
        .unwrap();
    assert_eq!(spans.kinds("scan"), ["answer Page", "answer Scan", "scan"]);
}

/// The keys form a queue: its first key is greater than all keys that were taken from it.
#[tokio::test]
async fn the_first_key_behind_many_deleted_ones_takes_few_pages() {
    let spans = Spans::default();
    let _until_the_end = tracing::subscriber::set_default(spans.clone());
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    let node = Node::open(crate::eventual(), env).await.unwrap();
    let queue = node.default_bucket();
    for number in 0..2_000 {
        queue.put(format!("job-{number:04}"), "x").await.unwrap();
        queue.delete(format!("job-{number:04}")).await.unwrap();
    }
    queue.put("last", "x").await.unwrap();
    spans.traces.lock().clear();
    let first = queue
        .scan(ScanOptions {
            limit: Some(1),
            ..ScanOptions::default()
        })
        .next()
        .await
        .unwrap();
    assert_eq!(first.unwrap().key, "last");
    let pages = spans
        .traces
        .lock()
        .values()
        .flatten()
        .filter(|seen| *seen == "scan")
        .count();
    assert!((1..10).contains(&pages), "{pages} pages");
}

#[tokio::test]
async fn a_long_scan_fetches_its_next_page_while_the_application_reads_one() {
    let spans = Spans::default();
    let _until_the_end = tracing::subscriber::set_default(spans.clone());
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    let node = Node::open(crate::eventual(), env).await.unwrap();
    let db = node.default_bucket();
    let keys: Vec<String> = (0..2_000).map(|number| format!("{number:04}")).collect();
    for stored in db.put_many(keys.iter().map(|key| (key.clone(), "x"))).await {
        stored.unwrap();
    }
    spans.traces.lock().clear();
    let pages = || {
        spans
            .traces
            .lock()
            .values()
            .flatten()
            .filter(|seen| *seen == "scan")
            .count()
    };
    let mut scan = db.scan(ScanOptions::default());
    let mut seen = vec![scan.next().await.unwrap().unwrap().key];
    while pages() == 1 {
        seen.push(scan.next().await.unwrap().unwrap().key);
    }
    let fetched_ahead = async {
        while pages() == 2 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(crate::TIMEOUT, fetched_ahead)
        .await
        .unwrap();
    while let Some(item) = scan.next().await.unwrap() {
        seen.push(item.key);
    }
    assert_eq!(seen, keys);
}
