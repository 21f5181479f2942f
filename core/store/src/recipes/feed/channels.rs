//! Publish and subscribe. A store sends all its messages through one member, which keeps their order. Subscribers
//! listen to all members. Nothing is stored or repeated, so a message arrives at most once.

use std::collections::BTreeMap;
use std::future::IntoFuture;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::task::coop::consume_budget;
use tokio::time::Instant;

use super::mailbox::Mailbox;
use super::{Listener, Registration, closed, listen, unavailable};
use crate::Bucket;
use ringkeep_base::Backoff;
use ringkeep_base::capacity::ITEM_BYTES;
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{NodeNumber, Time};
use ringkeep_base::planted;
use ringkeep_ring::Topology;
use ringkeep_wire::feed::{FeedAction, FeedRequest, MESSAGE_BYTES_MAX, Published, Topic};

/// Most bytes of the messages that wait in a subscription. The oldest are dropped beyond that.
const QUEUE_BYTES_MAX: usize = 8 << 20;
/// Most publishers whose routes a feed remembers.
const ROUTES_MAX: usize = 4_096;
/// Pauses after all members have failed.
const BACKOFF: Backoff = Backoff::from_ms(20, 400);

/// A published message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    /// The channel.
    pub channel: Bytes,
    /// The content.
    pub value: Bytes,
    /// Whether messages before this one may have been lost, because the subscriber was slow or a member went away.
    pub missed: bool,
}

/// The way of a store's messages.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Publisher {
    /// Chosen at the first message.
    id: Option<u64>,
    member: Option<NodeNumber>,
    /// See `Published::route`.
    route: u64,
    has_failed: bool,
}

impl Publisher {
    /// Chooses the member for the next message: the store's own, or the last one until it fails.
    fn choose(&mut self, bucket: &Bucket, topology: &Topology) -> Self {
        let is_member = |member: &NodeNumber| topology.members.contains_key(member);
        let id = *self.id.get_or_insert_with(|| bucket.env().random());
        let members = || topology.members.keys().copied();
        let home = bucket.store.driver.home().filter(is_member);
        let member = match self.member {
            _ if home.is_some() => home,
            Some(last) if is_member(&last) && !self.has_failed => Some(last),
            Some(last) => members()
                .find(|member| *member > last)
                .or_else(|| members().next()),
            None => {
                let first = usize::try_from(id % members().len().max(1) as u64).unwrap_or(0);
                members().nth(first)
            }
        };
        // After a failure, even the same member may get the messages over two connections.
        if std::mem::take(&mut self.has_failed)
            || self.member.is_some_and(|last| Some(last) != member)
        {
            self.route += 1;
        }
        self.member = member;
        *self
    }
}

/// The latest route of the publishers that have changed theirs.
#[derive(Debug, Default)]
pub(super) struct Routes {
    latest: BTreeMap<u64, LatestRoute>,
    /// Counts the messages that were noted. It serves as the clock for `LatestRoute::seen`.
    seen: u64,
}

/// A publisher's route, and when it was last seen.
#[derive(Debug)]
struct LatestRoute {
    route: u64,
    seen: u64,
}

impl Routes {
    /// Whether no later message of the same publisher has arrived by another way. Also notes its route.
    pub(super) fn is_in_order(&mut self, message: &Published) -> bool {
        planted!(OvertakenMessagesArrive => return true);
        let latest = self
            .latest
            .get(&message.publisher)
            .map_or(0, |latest| latest.route);
        if message.route > 0 && message.route >= latest {
            self.seen += 1;
            let route = LatestRoute {
                route: message.route,
                seen: self.seen,
            };
            self.latest.insert(message.publisher, route);
        }
        // Forget the publishers that were seen least recently, at least half of all.
        if self.latest.len() > ROUTES_MAX {
            self.latest
                .retain(|_, latest| latest.seen + ROUTES_MAX as u64 / 2 > self.seen);
        }
        message.route >= latest
    }
}

/// See [`Bucket::publish`].
#[derive(Debug)]
pub struct Publish {
    bucket: Bucket,
    channel: Bytes,
    value: Bytes,
    timeout: Option<Duration>,
}

/// See [`Bucket::subscribe`].
#[derive(Debug)]
pub struct Subscribe {
    bucket: Bucket,
    topic: Topic,
    timeout: Option<Duration>,
}

/// Receives the messages of a channel. Dropping it ends the subscription.
#[derive(Debug)]
pub struct Subscription {
    /// Keeps the store open.
    bucket: Bucket,
    registration: Registration,
    queue: Arc<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    messages: Mailbox<Message>,
    /// Whether the next message that arrives follows a gap.
    has_missed: AtomicBool,
}

impl Bucket {
    /// Sends a message of at most 1 MiB to the present subscribers of a channel, on all nodes and clients. Each gets
    /// it at most once, and after the messages that this store has published before. It is not stored, and the call
    /// does not wait for subscribers.
    pub fn publish(&self, channel: impl Into<Bytes>, value: impl Into<Bytes>) -> Publish {
        Publish {
            bucket: self.clone(),
            channel: channel.into(),
            value: value.into(),
            timeout: None,
        }
    }

    /// Subscribes to a channel. Messages that are published after the call has ended arrive. Each bucket has its own
    /// channels, which are apart from its keys.
    pub fn subscribe(&self, channel: impl Into<Bytes>) -> Subscribe {
        subscribe_to(
            self,
            Topic {
                is_channel: true,
                is_prefix: false,
                name: channel.into(),
            },
        )
    }

    /// Subscribes to all channels with a prefix.
    pub fn subscribe_prefix(&self, prefix: impl Into<Bytes>) -> Subscribe {
        subscribe_to(
            self,
            Topic {
                is_channel: true,
                is_prefix: true,
                name: prefix.into(),
            },
        )
    }
}

/// Subscribes to the names of keys that may have changed. Each is the channel of an empty message, and may arrive
/// several times. Unlike a watch, this reads nothing.
pub fn subscribe_keys(bucket: &Bucket, prefix: impl Into<Bytes>) -> Subscribe {
    subscribe_to(
        bucket,
        Topic {
            is_channel: false,
            is_prefix: true,
            name: prefix.into(),
        },
    )
}

/// Counts the subscribers of a channel in other processes than that of the store's member.
///
/// # Errors
/// `NoSuchBucket`, and `QuorumUnavailable` if the store has no member.
pub async fn distant_subscribers(
    bucket: &Bucket,
    channel: Bytes,
    with_prefixes: bool,
) -> Result<u32> {
    let driver = &bucket.store.driver;
    let action = FeedAction::Count {
        channel,
        with_prefixes,
    };
    let member = driver.home().ok_or_else(ringkeep_peers::no_cluster)?;
    let resolved = bucket.resolve()?;
    let request = FeedRequest {
        bucket: resolved.id,
        member,
        action,
    };
    Ok(driver
        .feed(resolved.cluster(), request, bucket.deadline(None)?)
        .await?
        .subscribers)
}

fn subscribe_to(bucket: &Bucket, topic: Topic) -> Subscribe {
    Subscribe {
        bucket: bucket.clone(),
        topic,
        timeout: None,
    }
}

impl Publish {
    /// Sets the timeout.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self {
            timeout: Some(timeout),
            ..self
        }
    }

    fn check(&self) -> Result<Deadline> {
        let key_bytes_max = self.bucket.store.driver.settings().tuning.key_bytes as usize;
        if !(1..=key_bytes_max).contains(&self.channel.len()) {
            let bytes = self.channel.len();
            return Err(Error::invalid(format!(
                "the channel has {bytes} bytes: give it 1 to {key_bytes_max}"
            )));
        }
        if self.value.len() > MESSAGE_BYTES_MAX {
            return Err(Error::invalid(format!(
                "the message has {} bytes, more than {MESSAGE_BYTES_MAX}: store it, and publish its key",
                self.value.len()
            )));
        }
        self.bucket.deadline(self.timeout)
    }

    async fn run(self) -> Result<()> {
        let deadline = self.check()?;
        let mut backoff = BACKOFF;
        let mut failures = 0;
        let Self {
            bucket,
            channel,
            value,
            ..
        } = self;
        let driver = &bucket.store.driver;
        let feeds = &bucket.store.feeds;
        // A loop of local calls would never let the subscribers on this thread run.
        consume_budget().await;
        loop {
            let resolved = bucket.resolve_or_wait(deadline).await?;
            let Publisher {
                id, member, route, ..
            } = feeds.publisher.lock().choose(&bucket, &resolved.topology);
            let publisher = id.ok_or_else(ringkeep_peers::no_cluster)?;
            let member = member.ok_or_else(ringkeep_peers::no_cluster)?;
            let message = Published {
                publisher,
                route,
                channel: channel.clone(),
                value: value.clone(),
            };
            let request = FeedRequest {
                bucket: resolved.id,
                member,
                action: FeedAction::Publish { message },
            };
            let Err(error) = driver.feed(resolved.cluster(), request, deadline).await else {
                return Ok(());
            };
            let is_final = matches!(
                error.kind(),
                ErrorKind::InvalidArgument | ErrorKind::Unauthorized
            );
            if is_final || feeds.open.lock().is_closed {
                return Err(error);
            }
            {
                let mut publisher = feeds.publisher.lock();
                // A concurrent call may already have changed the route.
                publisher.has_failed |= publisher.route == route;
            }
            failures += 1;
            if error.maybe_applied() || deadline.passed() {
                let is_retryable = error.retryable();
                return Err(if is_retryable {
                    error
                } else {
                    unavailable(&error).maybe_applied_if(error.maybe_applied())
                });
            }
            // Pause after as many failures as there are members.
            if failures % resolved.topology.members.len() == 0 {
                let _fetched = deadline.limit(driver.refresh(deadline)).await;
                deadline
                    .limit(bucket.env().sleep(backoff.pause()))
                    .await
                    .map_err(|_| unavailable(&error))?;
            }
        }
    }
}

impl IntoFuture for Publish {
    type Output = Result<()>;
    type IntoFuture = BoxFuture<'static, Self::Output>;
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.run().await.map_err(|error| error.during("publish")) })
    }
}

impl Subscribe {
    /// Sets the timeout for setting up the subscription.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self {
            timeout: Some(timeout),
            ..self
        }
    }

    async fn run(self) -> Result<Subscription> {
        let Self {
            bucket,
            topic,
            timeout,
        } = self;
        let deadline = bucket.deadline(timeout)?;
        let queue = Arc::<Queue>::default();
        let registration = listen(&bucket, topic, Arc::clone(&queue) as _, deadline).await?;
        let subscription = Subscription {
            bucket,
            registration,
            queue,
        };
        let Registration { feed, revision, .. } = &subscription.registration;
        feed.confirm(*revision, deadline)
            .await
            .map(|()| subscription)
    }
}

impl IntoFuture for Subscribe {
    type Output = Result<Subscription>;
    type IntoFuture = BoxFuture<'static, Self::Output>;
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.run().await.map_err(|error| error.during("subscribe")) })
    }
}

impl Subscription {
    /// Waits for the next message. Returns `None` after `wait`, if that is given. A dropped call loses no message.
    ///
    /// # Errors
    /// `Closed` after `close` of the subscription or the store, `NoSuchBucket`, and `Unauthorized`. All are final.
    pub async fn next(&self, wait: Option<Duration>) -> Result<Option<Message>> {
        self.queue
            .messages
            .next(self.bucket.env(), wait)
            .await
            .map_err(|error| error.during("subscribe"))
    }

    /// Returns the next message if it has already arrived. Needs no runtime.
    #[must_use]
    pub fn buffered(&self) -> Option<Message> {
        self.queue.messages.pop()
    }

    /// Ends the subscription, and all calls that wait for it. Idempotent.
    pub fn close(&self) {
        self.registration.leave(&closed("subscription"));
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.close();
    }
}

impl Listener for Queue {
    fn changed(&self, key: &Bytes, _: Time, _: Instant) {
        self.received(&Message {
            channel: key.clone(),
            value: Bytes::new(),
            missed: false,
        });
    }

    fn received(&self, Message { channel, value, .. }: &Message) {
        let missed = self.has_missed.swap(false, Ordering::Relaxed);
        // A slice would keep its whole page in memory.
        let message = Message {
            channel: Bytes::copy_from_slice(channel),
            value: Bytes::copy_from_slice(value),
            missed,
        };
        self.messages.fill(|queue| {
            queue.push(message, ITEM_BYTES + channel.len() + value.len());
            while queue.bytes > QUEUE_BYTES_MAX {
                queue.pop();
                if let Some(next) = queue.first() {
                    next.missed = true;
                }
            }
        });
    }

    fn missed(&self, _: Instant) {
        self.has_missed.store(true, Ordering::Relaxed);
    }

    fn ended(&self, reason: &Error) {
        self.messages.end(reason);
    }
}
