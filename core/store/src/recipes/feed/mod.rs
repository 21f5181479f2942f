//! Watches, mirrors and channels. All of a store's watchers and subscribers in one bucket share a *feed*: one session
//! at each member, which a task polls. See `docs/decisions/0057-feeds.md`.
//!
//! - `links` keeps the sessions open, and `coverage` decides whether they can have missed a change.
//! - `watcher` reads the keys that the feed names, for `watch` and `mirror`.
//! - `channels` publishes and subscribes, and `mailbox` holds results until the application takes them.
//! - `inbox` has the subscriptions of a client of the Redis port.

mod channels;
mod coverage;
mod inbox;
mod links;
mod mailbox;
mod mirror;
mod values;
mod watch;
mod watcher;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::{Bucket, Driver};
pub use channels::{
    Message, Publish, Subscribe, Subscription, distant_subscribers, subscribe_keys,
};
use channels::{Publisher, Routes};
use coverage::Coverage;
pub use inbox::{Delivery, Inbox, Listening};
pub use mirror::{Mirror, MirrorOptions};
use ringkeep_base::env::{Deadline, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, PartitionId, Time};
use ringkeep_base::sync::Mutex;
use ringkeep_peers::Followers;
use ringkeep_ring::Topology;
use ringkeep_wire::feed::Topic;
pub use watch::{Watch, WatchOptions};
pub use watcher::Change;

/// The feeds of a store.
#[derive(Debug, Default)]
pub(crate) struct Feeds {
    open: Mutex<OpenFeeds>,
    publisher: Mutex<Publisher>,
}

#[derive(Debug, Default)]
struct OpenFeeds {
    feeds: BTreeMap<BucketId, Arc<Feed>>,
    is_closed: bool,
}

/// A watcher or a subscriber. The feed calls it under its lock. `complete` is a time up to which the listener has been
/// told of all earlier changes.
trait Listener: Send + Sync + Debug {
    /// A key has changed. Values with `version` or a later one include the change.
    fn changed(&self, key: &Bytes, version: Time, complete: Instant);
    /// A message has arrived.
    fn received(&self, _message: &Message) {}
    /// Changes or messages may have been lost.
    fn missed(&self, complete: Instant);
    /// Nothing more will arrive.
    fn ended(&self, reason: &Error);
}

/// The sessions of a store for one bucket.
#[derive(Debug)]
struct Feed {
    driver: Arc<Driver>,
    bucket: BucketId,
    state: Mutex<State>,
    /// Signals a new revision, or the end, to the links.
    revised: Notify,
    /// Signals that the result of `Coverage::confirms` or `covers` may have changed.
    confirmed: Notify,
    /// Signals that the topology has changed, or may have.
    outdated: Notify,
}

#[derive(Debug)]
struct State {
    followers: Followers<u64>,
    /// The listeners by the revision that added them.
    listeners: BTreeMap<u64, Entry>,
    /// Rises with each change of the listeners, and with each `sync`.
    revision: u64,
    /// The topology of the last review.
    topology: Arc<Topology>,
    coverage: Coverage,
    /// For each open session, the numbers of listeners that it has not been sent yet.
    unsent: BTreeMap<u64, BTreeMap<Topic, u32>>,
    routes: Routes,
    /// A member's clock in Unix milliseconds, and when it was received.
    clock: (u64, Instant),
    /// The last error of a link.
    failure: Option<Error>,
    ended: Option<Error>,
}

#[derive(Debug)]
struct Entry {
    topic: Topic,
    /// The only partition with keys of the topic, if there is just one.
    partition: Option<PartitionId>,
    listener: Arc<dyn Listener>,
}

/// The place of a listener in a feed.
#[derive(Clone, Debug)]
struct Registration {
    feed: Arc<Feed>,
    revision: u64,
}

impl Feeds {
    /// Ends all watchers and subscribers, and refuses new ones.
    pub(crate) fn close(&self) {
        let mut open = self.open.lock();
        open.is_closed = true;
        for feed in std::mem::take(&mut open.feeds).values() {
            feed.end(&closed("store"));
        }
    }
}

/// Adds a listener to the feed of this bucket. The caller must call `leave`.
async fn listen(
    bucket: &Bucket,
    topic: Topic,
    listener: Arc<dyn Listener>,
    deadline: Deadline,
) -> Result<Registration> {
    let most = bucket.store.driver.settings().tuning.key_bytes as usize;
    if topic.name.len() > most || topic.name.is_empty() && !topic.is_prefix {
        let name = if topic.is_prefix {
            "prefix"
        } else if topic.is_channel {
            "channel"
        } else {
            "key"
        };
        return Err(Error::invalid(format!(
            "the {name} has {} bytes: give it 1 to {most}",
            topic.name.len()
        )));
    }
    let resolved = bucket.resolve_or_wait(deadline).await?;
    let mut open = bucket.store.feeds.open.lock();
    if open.is_closed {
        return Err(closed("store"));
    }
    if let Some(feed) = open.feeds.get(&resolved.id)
        && let Ok(registration) = feed.add(&topic, &listener)
    {
        return Ok(registration);
    }
    let feed = Feed::new(
        Arc::clone(&bucket.store.driver),
        resolved.id,
        &resolved.topology,
    );
    open.feeds
        .retain(|_, feed| feed.state.lock().ended.is_none());
    open.feeds.insert(resolved.id, Arc::clone(&feed));
    let registration = feed.add(&topic, &listener);
    links::start(feed);
    registration
}

impl Feed {
    fn new(driver: Arc<Driver>, bucket: BucketId, topology: &Arc<Topology>) -> Arc<Self> {
        let now = driver.env().now();
        let state = Mutex::new(State {
            followers: Followers::default(),
            listeners: BTreeMap::new(),
            revision: 0,
            topology: Arc::clone(topology),
            coverage: Coverage::new(topology, bucket, now),
            unsent: BTreeMap::new(),
            routes: Routes::default(),
            clock: (driver.env().unix_ms(), now),
            failure: None,
            ended: None,
        });
        Arc::new(Self {
            driver,
            bucket,
            state,
            revised: Notify::new(),
            confirmed: Notify::new(),
            outdated: Notify::new(),
        })
    }

    fn env(&self) -> &Env {
        self.driver.env()
    }

    fn add(self: &Arc<Self>, topic: &Topic, listener: &Arc<dyn Listener>) -> Result<Registration> {
        let mut state = self.state.lock();
        // In a new cluster, another bucket may have the id of this feed.
        let topology = self.driver.topology();
        if topology.is_some_and(|topology| topology.cluster != state.topology.cluster) {
            self.review(&mut state);
        }
        state.ended.clone().map_or(Ok(()), Err)?;
        let revision = self.revise(&mut state);
        let listeners = state.followers.add(topic, revision);
        state.announce(topic, listeners);
        let entry = Entry {
            topic: topic.clone(),
            partition: only_partition(&state.topology, self.bucket, topic),
            listener: Arc::clone(listener),
        };
        state.listeners.insert(revision, entry);
        Ok(Registration {
            feed: Arc::clone(self),
            revision,
        })
    }

    /// Begins a revision. Each member confirms it with a page that has all earlier changes.
    fn revise(&self, state: &mut State) -> u64 {
        state.revision += 1;
        self.revised.notify_waiters();
        state.revision
    }

    /// Waits until all members that answer have confirmed a revision.
    async fn confirm(&self, revision: u64, deadline: Deadline) -> Result<()> {
        let confirmed = deadline.limit(async {
            loop {
                let changed = self.confirmed.notified();
                {
                    let state = self.state.lock();
                    state.ended.clone().map_or(Ok(()), Err)?;
                    if state.coverage.confirms(revision) {
                        return Ok(());
                    }
                }
                changed.await;
            }
        });
        confirmed
            .await
            .map_err(|late| self.state.lock().failure.as_ref().map_or(late, unavailable))?
    }

    /// The time of the cluster in Unix milliseconds. A client's own clock may be wrong.
    fn unix_ms(&self) -> u64 {
        let (then_ms, then) = self.state.lock().clock;
        let passed = self.env().now().saturating_duration_since(then);
        then_ms.saturating_add(u64::try_from(passed.as_millis()).unwrap_or(u64::MAX))
    }

    fn end(&self, reason: &Error) {
        self.end_locked(&mut self.state.lock(), reason);
    }

    fn end_locked(&self, state: &mut State, reason: &Error) {
        let reason = state.ended.get_or_insert_with(|| reason.clone());
        for entry in std::mem::take(&mut state.listeners).values() {
            entry.listener.ended(reason);
        }
        self.confirmed.notify_waiters();
        self.outdated.notify_one();
    }
}

impl Registration {
    /// Removes the listener, and ends it with this reason. Idempotent.
    fn leave(&self, reason: &Error) {
        let mut state = self.feed.state.lock();
        let Some(Entry {
            topic, listener, ..
        }) = state.listeners.remove(&self.revision)
        else {
            return;
        };
        listener.ended(reason);
        let listeners = state.followers.remove(&topic, &self.revision);
        state.announce(&topic, listeners);
        self.feed.revise(&mut state);
    }
}

impl State {
    /// Notes the number of a topic's listeners for all sessions.
    fn announce(&mut self, topic: &Topic, listeners: usize) {
        let listeners = u32::try_from(listeners).unwrap_or(u32::MAX);
        for unsent in self.unsent.values_mut() {
            unsent.insert(topic.clone(), listeners);
        }
    }
}

fn only_partition(topology: &Topology, bucket: BucketId, topic: &Topic) -> Option<PartitionId> {
    if topic.is_prefix {
        topology.partition_of_prefix(bucket, &topic.name)
    } else {
        Some(topology.partition_of(bucket, &topic.name))
    }
}

fn closed(what: &str) -> Error {
    Error::new(
        ErrorKind::Closed,
        format!("the {what} was closed: open it again"),
    )
}

fn unavailable(cause: &Error) -> Error {
    let text = format!(
        "too few members answer ({}). Check them with `ringkeep status`",
        cause.message()
    );
    Error::new(ErrorKind::QuorumUnavailable, text)
}
