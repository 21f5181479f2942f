//! Diagnostics: owners and leaders of partitions, the state of a key, and cluster events.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};

use super::backend::Backend;
use super::bucket::Bucket;
use super::driver::Effect;
use super::handle::{Store, StoreInner};
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{ErrorKind, Result};
use ringkeep_base::ids::NodeNumber;
use ringkeep_peers::{
    ClusterEvent, EventsPage, EventsRequest, ExplainRequest, Explanation, TransactRequest,
    TransactResults, gone, no_cluster,
};
use ringkeep_ring::Kind;
use ringkeep_ring::shard::ShardId;

/// Events per request of a stream.
const STREAM_EVENTS_MAX: u32 = 64;
/// The longest wait for the first event of such a request.
const STREAM_WAIT_MS: u32 = 10_000;
/// Time limit for finding the leaders of a bucket.
const LEADERS_WAIT: Duration = Duration::from_secs(2);
/// Number of partitions that are asked for their leader concurrently.
const LEADERS_CONCURRENCY: usize = 256;

impl Bucket {
    /// Returns the owners of each partition, as node ids in preference order.
    ///
    /// # Errors
    /// `NoSuchBucket`, and `QuorumUnavailable` before the store has joined a cluster.
    pub fn owners(&self) -> Result<Vec<Vec<String>>> {
        let topology = self.store.driver.topology().ok_or_else(no_cluster)?;
        let bucket = self.resolve()?.id;
        let settings = topology.buckets.get(&bucket).ok_or_else(|| gone(bucket))?;
        let id = |number: &NodeNumber| {
            topology
                .members
                .get(number)
                .map_or_else(String::new, |m| m.id.clone())
        };
        let owners = |partition| {
            topology
                .owners(partition, settings)
                .iter()
                .map(id)
                .collect()
        };
        Ok(topology.partition_ids().map(owners).collect())
    }

    /// Returns the leader of each partition, as a node id. If a partition has none yet, its owners elect one.
    /// `None` if no majority of them answers, and in eventual buckets, which have no leaders.
    pub fn leaders(&self) -> BoxFuture<'static, Result<Vec<Option<String>>>> {
        let bucket = self.clone();
        Box::pin(async move {
            let found = leaders_now(&bucket).await;
            found.map_err(|error| error.during("leaders"))
        })
    }

    /// Explains the state of a key: its partition, the record on each owner and fallback, and what reads
    /// would return now. Unreachable replicas are part of the result, not errors.
    pub fn explain(&self, key: impl Into<Bytes>) -> BoxFuture<'static, Result<Explanation>> {
        let bucket = self.clone();
        let key = key.into();
        Box::pin(async move {
            explain_now(bucket, key)
                .await
                .map_err(|error| error.during("explain"))
        })
    }
}

async fn leaders_now(bucket: &Bucket) -> Result<Vec<Option<String>>> {
    let resolved = bucket.resolve_or_wait(bucket.deadline(None)?).await?;
    let driver = &bucket.store.driver;
    let topology = driver.topology().ok_or_else(no_cluster)?;
    let deadline = driver.env().deadline(LEADERS_WAIT);
    let mut asked = Vec::new();
    // Without data there are no leaders. An election would also fix the owners of all partitions.
    if resolved.kind != Kind::Strong || !topology.sealed {
        return Ok(vec![None; topology.partitions as usize]);
    }

    for partition in topology.partition_ids() {
        // A transaction without commands only finds the leader.
        let shard = ShardId {
            partition,
            bucket: resolved.id,
        };
        let request = TransactRequest::new(shard, [], deadline, driver.env().trace());
        let answer = driver.run(
            Effect::Writes,
            Some(resolved.cluster()),
            deadline,
            request,
            Backend::transact,
        );
        asked.push(async move { (partition, answer.await.and_then(TransactResults::only)) });
    }
    let answers: Vec<_> = stream::iter(asked)
        .buffer_unordered(LEADERS_CONCURRENCY)
        .collect()
        .await;
    let mut leaders = BTreeMap::new();
    for (partition, answer) in answers {
        match answer {
            Ok(done) => {
                leaders.insert(partition, done.leader);
            }
            Err(error) if error.kind() == ErrorKind::Unauthorized => return Err(error),
            // The partition has no leader at the moment.
            Err(_) => {}
        }
    }
    let id = |number: &NodeNumber| topology.members.get(number).map(|member| member.id.clone());
    Ok(topology
        .partition_ids()
        .map(|partition| leaders.get(&partition).and_then(id))
        .collect())
}

async fn explain_now(bucket: Bucket, key: Bytes) -> Result<Explanation> {
    bucket.check_key(&key)?;
    let deadline = bucket.deadline(None)?;
    let resolved = bucket.resolve_or_wait(deadline).await?;
    let request = ExplainRequest {
        bucket: resolved.id,
        key,
        deadline,
    };
    deadline.limit(bucket.store.driver.explain(request)).await?
}

impl Store {
    /// Subscribes to cluster events from now on. A node reports its own view. A client asks any member, and
    /// switches to another if that one fails.
    pub fn events(&self) -> BoxFuture<'static, Result<ClusterEvents>> {
        let store = Arc::clone(&self.0);
        Box::pin(async move {
            let asked = EventsRequest::default();
            let page = store
                .driver
                .events(asked)
                .await
                .map_err(|error| error.during("events"))?;
            let mut events = ClusterEvents {
                store,
                next: EventsRequest::default(),
                read: VecDeque::new(),
            };
            events.take(page);
            Ok(events)
        })
    }

    /// Returns one page of events, for callers that track their own position.
    pub fn events_page(&self, request: EventsRequest) -> BoxFuture<'static, Result<EventsPage>> {
        let driver = Arc::clone(&self.0.driver);
        Box::pin(async move {
            let page = driver
                .events(request.clone())
                .await
                .map_err(|error| error.during("events"))?;
            Ok(page.with_notes(&request))
        })
    }
}

/// A stream of cluster events. Drop it to unsubscribe.
#[derive(Debug)]
pub struct ClusterEvents {
    store: Arc<StoreInner>,
    next: EventsRequest,
    read: VecDeque<ClusterEvent>,
}

impl ClusterEvents {
    /// Waits for the next event. Cancel-safe: dropping the future loses no events.
    ///
    /// # Errors
    /// `Closed` once the store is closed, `QuorumUnavailable` while no member answers. Calls may be repeated.
    pub async fn next(&mut self) -> Result<ClusterEvent> {
        loop {
            if let Some(event) = self.read.pop_front() {
                return Ok(event);
            }
            let asked = self.next.clone();
            let page = self.store.driver.events(asked.clone()).await;
            let page = page.map_err(|error| error.during("events"))?;
            self.take(page.with_notes(&asked));
        }
    }

    fn take(&mut self, page: EventsPage) {
        self.next = EventsRequest {
            after: Some(page.last),
            max: STREAM_EVENTS_MAX,
            wait_ms: STREAM_WAIT_MS,
            source: page.source,
            since_ms: page.time_ms,
        };
        self.read.extend(page.events);
    }
}
