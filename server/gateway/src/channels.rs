//! Publish and subscribe. As in Redis, all databases share their channels: those of the bucket of database 0. Messages
//! reach the subscribers on all nodes. This port counts its own, and its member knows those of other processes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ringkeep::Result;
use ringkeep_base::capacity::ITEM_BYTES;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::quota::Charge;
use ringkeep_base::sync::Mutex;
use ringkeep_store::{Delivery, Inbox, Listening, distant_subscribers};
use tokio::task::coop::consume_budget;

use super::gateway::Shared;
use super::glob;
use super::help::{self, other_subcommand};
use super::keyspace::Keyspace;
use super::reply::Reply;
use super::request::Request;
use super::request::argument;
use super::session::Session;

/// The work that `PUBSUB CHANNELS` may do, in steps of matching. It cannot yield.
const LIST_WORK_MAX: usize = 4 << 20;

/// A channel or a pattern.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Topic {
    is_pattern: bool,
    name: Bytes,
}

/// The number of connections of a port that have subscribed to each topic.
#[derive(Default, Debug)]
pub(super) struct Subscribers {
    counts: Mutex<BTreeMap<Topic, usize>>,
}

/// The subscriptions of a connection.
#[derive(Default, Debug)]
pub(super) struct Subscriptions {
    inbox: Option<Inbox>,
    topics: BTreeMap<Topic, Subscription>,
}

#[derive(Debug)]
struct Subscription {
    shared: Arc<Shared>,
    topic: Topic,
    listening: Listening,
    _charge: Charge,
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut counts = self.shared.subscribers.counts.lock();
        match counts.get_mut(&self.topic) {
            Some(count @ 2..) => *count -= 1,
            _ => {
                counts.remove(&self.topic);
            }
        }
    }
}

impl Subscribers {
    fn of_channel(&self, name: &Bytes) -> usize {
        self.counts
            .lock()
            .get(&Topic {
                is_pattern: false,
                name: name.clone(),
            })
            .copied()
            .unwrap_or(0)
    }

    /// The patterns that pass a test, with their numbers of subscribers.
    fn patterns(&self, keeps: impl Fn(&[u8]) -> bool) -> Vec<(Bytes, usize)> {
        let counts = self.counts.lock();
        let patterns = counts.range(
            Topic {
                is_pattern: true,
                name: Bytes::new(),
            }..,
        );
        patterns
            .filter(|(topic, _)| keeps(&topic.name))
            .map(|(topic, count)| (topic.name.clone(), *count))
            .collect()
    }

    fn channels(&self, pattern: &[u8]) -> Result<Reply, Reply> {
        glob::check(pattern)?;
        let counts = self.counts.lock();
        let prefix = glob::prefix(pattern);
        let mut work = 0;
        let topics = counts.range(
            Topic {
                is_pattern: false,
                name: Bytes::copy_from_slice(prefix),
            }..,
        );
        let mut names = Vec::new();
        for (Topic { name, .. }, _) in
            topics.take_while(|(topic, _)| !topic.is_pattern && topic.name.starts_with(prefix))
        {
            let steps = 16 + name.len() * (pattern.len() - prefix.len());
            work += steps;
            if work > LIST_WORK_MAX {
                return Err(Reply::error(
                    "there are too many channels: give a pattern with a longer prefix",
                ));
            }
            if glob::matches(pattern, name) {
                names.push(Reply::Bulk(name.clone()));
            }
        }
        Ok(Reply::Array(names))
    }
}

impl Subscriptions {
    pub(super) fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    /// Waits for the next message.
    pub(super) async fn next(&self) -> Result<Delivery> {
        match &self.inbox {
            Some(inbox) => inbox.next().await,
            None => std::future::pending().await,
        }
    }

    /// The next message, if it has arrived.
    pub(super) fn buffered(&self) -> Option<Delivery> {
        self.inbox.as_ref()?.buffered()
    }

    /// The parts of a message for the client. `None` if it does not match its pattern, or the client has unsubscribed.
    /// The label of a delivery is the pattern of its subscription, if that has one.
    pub(super) fn parts(
        &self,
        Delivery {
            label,
            channel,
            value,
            ..
        }: Delivery,
    ) -> Option<Vec<Reply>> {
        let topic = Topic {
            is_pattern: label.is_some(),
            name: label.clone().unwrap_or_else(|| channel.clone()),
        };
        let fits = self.topics.contains_key(&topic)
            && label
                .as_ref()
                .is_none_or(|pattern| glob::matches(pattern, &channel));
        let kind = Bytes::from_static(if topic.is_pattern {
            b"pmessage"
        } else {
            b"message"
        });
        fits.then(|| {
            [kind]
                .into_iter()
                .chain(label)
                .chain([channel, value])
                .map(Reply::Bulk)
                .collect()
        })
    }

    fn confirmation(&self, command: &[u8], name: Option<Bytes>) -> Reply {
        Reply::Array(vec![
            Reply::Bulk(Bytes::copy_from_slice(command)),
            Reply::value(name),
            Reply::count(self.topics.len()),
        ])
    }

    /// Subscribes to the topics of a request. Notes the new ones in `added`.
    async fn add(
        &mut self,
        shared: &Arc<Shared>,
        keyspace: &Keyspace,
        request: &Request,
        added: &mut Vec<Topic>,
    ) -> Result<Reply, Reply> {
        let command = argument(request, 0).to_ascii_lowercase();
        let mut replies = Vec::new();
        let is_pattern = command.starts_with(b"p");
        let channels = keyspace.database(0);
        channels.rules().await?;
        for name in request.iter().skip(1) {
            consume_budget().await;
            if !self.topics.contains_key(&Topic {
                is_pattern,
                name: name.clone(),
            }) {
                if is_pattern {
                    glob::check(name)?;
                }
                // Each member keeps the name, too.
                let mut charge = keyspace.quota.input();
                charge.set(16 * (ITEM_BYTES + name.len()))?;
                let topic = Topic {
                    is_pattern,
                    name: Bytes::copy_from_slice(name),
                };
                let label = is_pattern.then(|| topic.name.clone());
                // Members know only prefixes. `parts` matches the rest of a pattern when a message arrives.
                let start = if is_pattern {
                    topic.name.slice(..glob::prefix(name).len())
                } else {
                    topic.name.clone()
                };
                let inbox = self
                    .inbox
                    .get_or_insert_with(|| Inbox::new(ringkeep::Bucket::clone(&channels)));
                let listening = inbox.listen(start, label, &keyspace.quota).await?;
                *shared
                    .subscribers
                    .counts
                    .lock()
                    .entry(topic.clone())
                    .or_default() += 1;
                added.push(topic.clone());
                self.topics.insert(
                    topic.clone(),
                    Subscription {
                        shared: Arc::clone(shared),
                        topic,
                        listening,
                        _charge: charge,
                    },
                );
            }
            replies.push(self.confirmation(&command, Some(name.clone())));
        }
        // Confirming the last subscription confirms all earlier ones.
        if let Some(inbox) = &self.inbox
            && let Some(topic) = added.last()
            && let Some(last) = self.topics.get(topic)
        {
            inbox.confirm(&last.listening).await?;
        }
        Ok(Reply::Array(replies))
    }

    fn remove(&mut self, topic: &Topic) {
        self.topics.remove(topic);
        if self.topics.is_empty() {
            self.inbox = None;
        }
    }
}

/// `SUBSCRIBE` and `PSUBSCRIBE`. Returns the list of all confirmations, or an error. Then nothing has changed.
pub(super) fn subscribe<'a>(
    session: &'a mut Session,
    keyspace: &'a Keyspace,
    request: &'a Request,
) -> BoxFuture<'a, Reply> {
    Box::pin(async move {
        let Session {
            shared,
            subscriptions,
            ..
        } = session;
        let mut added = Vec::new();
        subscriptions
            .add(shared, keyspace, request, &mut added)
            .await
            .unwrap_or_else(|refusal| {
                for topic in &added {
                    subscriptions.remove(topic);
                }
                refusal
            })
    })
}

/// `UNSUBSCRIBE` and `PUNSUBSCRIBE`. Returns the list of all confirmations.
pub(super) fn unsubscribe<'a>(
    session: &'a mut Session,
    _: &'a Keyspace,
    request: &'a Request,
) -> BoxFuture<'a, Reply> {
    Box::pin(async move {
        let command = argument(request, 0).to_ascii_lowercase();
        let subscriptions = &mut session.subscriptions;
        let is_pattern = command.starts_with(b"p");
        let mut replies = Vec::new();
        let topics: Vec<_> = match request.len() {
            1 => subscriptions
                .topics
                .keys()
                .filter(|topic| topic.is_pattern == is_pattern)
                .cloned()
                .collect(),
            _ => request
                .iter()
                .skip(1)
                .map(|name| Topic {
                    is_pattern,
                    name: name.clone(),
                })
                .collect(),
        };
        for topic in topics {
            consume_budget().await;
            subscriptions.remove(&topic);
            replies.push(subscriptions.confirmation(&command, Some(topic.name)));
        }
        if replies.is_empty() {
            replies.push(subscriptions.confirmation(&command, None));
        }
        Reply::Array(replies)
    })
}

/// The subscribers of a channel in other processes. There are none before the bucket of the channels exists.
async fn distant(keyspace: &Keyspace, channel: &Bytes, with_patterns: bool) -> usize {
    consume_budget().await;
    distant_subscribers(&keyspace.database(0), channel.clone(), with_patterns)
        .await
        .unwrap_or(0) as usize
}

/// Publishes a message.
pub(super) async fn send(keyspace: &Keyspace, channel: Bytes, message: Bytes) -> Result<()> {
    let channels = keyspace.database(0);
    channels.rules().await?;
    channels.publish(channel, message).await
}

pub(super) fn publish<'a>(
    session: &'a mut Session,
    keyspace: &'a Keyspace,
    request: &'a Request,
) -> BoxFuture<'a, Reply> {
    Box::pin(async move {
        let channel = argument(request, 1);
        let subscribers = &session.shared.subscribers;
        let with_patterns = true;
        // Count first, because a subscriber may leave as soon as it has the message.
        let mut count =
            subscribers.of_channel(&channel) + distant(keyspace, &channel, with_patterns).await;
        let patterns = subscribers.patterns(|pattern| channel.starts_with(glob::prefix(pattern)));
        if let Err(error) = send(keyspace, channel.clone(), argument(request, 2)).await {
            return error.into();
        }
        for (pattern, subscribers) in patterns {
            consume_budget().await;
            if glob::matches(&pattern, &channel) {
                count += subscribers;
            }
        }
        Reply::count(count)
    })
}

pub(super) fn pubsub<'a>(
    session: &'a mut Session,
    keyspace: &'a Keyspace,
    request: &'a Request,
) -> BoxFuture<'a, Reply> {
    Box::pin(async move {
        let subcommand = argument(request, 1).to_ascii_lowercase();
        let subscribers = &session.shared.subscribers;
        match (subcommand.as_slice(), request.get(2..).unwrap_or_default()) {
            (b"channels", pattern @ ([] | [_])) => subscribers
                .channels(pattern.first().map_or(b"*", |pattern| pattern))
                .unwrap_or_else(|refusal| refusal),
            (b"numsub", names) => {
                let mut replies = Vec::new();
                for name in names {
                    let with_patterns = false;
                    let count =
                        subscribers.of_channel(name) + distant(keyspace, name, with_patterns).await;
                    replies.extend([Reply::Bulk(name.clone()), Reply::count(count)]);
                }
                Reply::Array(replies)
            }
            (b"numpat", []) => Reply::count(subscribers.patterns(|_| true).len()),
            (b"channels" | b"numpat", _) => {
                Reply::wrong_arity(&format!("pubsub|{}", String::from_utf8_lossy(&subcommand)))
            }
            _ => other_subcommand("PUBSUB", help::PUBSUB, request),
        }
    })
}
