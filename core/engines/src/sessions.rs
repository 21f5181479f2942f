//! The sessions of the stores that watch keys or subscribe to channels at this member. Each collects the names of
//! stored keys and published messages until its store polls. Writers and publishers never wait for a session: a full
//! one drops its news, and its next page says so.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::Instant;

use ringkeep_base::capacity::ITEM_BYTES;
use ringkeep_base::capacity::{Capacity, Share};
use ringkeep_base::env::Env;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, Time};
use ringkeep_base::inner::is_inner;
use ringkeep_base::planted;
use ringkeep_base::settings::Settings;
use ringkeep_base::sync::Mutex;
use ringkeep_peers::Followers;
use ringkeep_wire::feed::{FeedPage, MESSAGE_BYTES_MAX, Published, Topic};

/// The longest wait of a poll. The rights of a client are checked again with the next one.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// A session ends between one and two of these after its last poll.
const IDLE_MAX: Duration = Duration::from_secs(5);
/// The charge for a session. It is far more than its memory, because each one makes work for writers.
const SESSION_BYTES: usize = 32 << 10;
/// The charge for a topic, without its name.
const TOPIC_BYTES: usize = 512;
/// Most bytes of the messages in a session.
const QUEUE_BYTES_MAX: usize = 8 << 20;
/// A page ends after this many bytes of messages.
const PAGE_MESSAGE_BYTES: usize = 256 << 10;
/// How often a closing node looks whether its messages were fetched.
const DRAIN_INTERVAL: Duration = Duration::from_millis(2);

/// The process of a store that follows topics.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Subscriber {
    /// That of this node. No request of a port can name its sessions.
    Own,
    /// A client or another member.
    Remote,
}

/// The subscriber of a session, and the random number that it has chosen.
type SessionId = (Subscriber, u64);

/// The sessions at this member.
#[derive(Debug)]
pub struct Sessions {
    env: Env,
    /// Most bytes of the keys in a session, and of one message. A page with both fits into a frame.
    part_bytes_max: usize,
    /// For the sessions of other processes.
    memory: Arc<Capacity>,
    /// The number of followed keys and prefixes. Without any, writes take no lock.
    watched: AtomicUsize,
    has_published: AtomicBool,
    is_closed: AtomicBool,
    buckets: Mutex<BTreeMap<BucketId, BucketSessions>>,
}

#[derive(Debug, Default)]
struct BucketSessions {
    followers: Followers<SessionId>,
    sessions: BTreeMap<SessionId, Session>,
}

#[derive(Debug, Default)]
struct Session {
    /// Each with the number of its listeners.
    topics: BTreeMap<Topic, u32>,
    topic_bytes: usize,
    keys: BTreeMap<Bytes, Time>,
    key_bytes: usize,
    messages: VecDeque<Published>,
    message_bytes: usize,
    /// The number of the last message. A message that matches several topics of the session is queued only once.
    last_message: u64,
    /// The other fields of the next page.
    page: FeedPage,
    has_news: bool,
    was_polled: bool,
    /// When its last poll began.
    polled: Option<Instant>,
    /// Whether it had to give way to other sessions. It takes no messages until its next poll.
    is_stalled: bool,
    news: Arc<Notify>,
    /// `None` for the node's own process.
    charge: Option<Share>,
}

impl Sessions {
    /// Creates an empty set of sessions.
    #[must_use]
    pub fn new(env: &Env, settings: &Settings) -> Arc<Self> {
        Arc::new(Self {
            env: env.clone(),
            part_bytes_max: settings.tuning.frame_bytes as usize / 4,
            memory: Capacity::new("watches and subscriptions", settings.memory().feeds),
            watched: AtomicUsize::new(0),
            has_published: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            buckets: Mutex::default(),
        })
    }

    /// Names changed keys to their watchers. Call it once a read through the cluster would wait for the change or
    /// see it, and before this node confirms it. Values with `version` or a later one include the change.
    pub fn changed<'a>(
        &self,
        bucket: BucketId,
        version: Time,
        keys: impl IntoIterator<Item = &'a [u8]>,
    ) {
        if self.watched.load(Ordering::SeqCst) == 0 {
            return;
        }
        let mut buckets = self.buckets.lock();
        let Some(BucketSessions {
            followers,
            sessions,
        }) = buckets.get_mut(&bucket)
        else {
            return;
        };
        for key in keys.into_iter().filter(|key| !is_inner(key)) {
            let is_channel = false;
            followers.visit(is_channel, key, |id| {
                if let Some(session) = sessions.get_mut(id) {
                    session.note(key, version, self.part_bytes_max);
                }
            });
        }
    }

    /// Tells the watchers of a bucket that keys have changed whose names are not known.
    pub fn changed_unnamed(&self, bucket: BucketId) {
        if self.watched.load(Ordering::SeqCst) > 0
            && let Some(bucket) = self.buckets.lock().get_mut(&bucket)
        {
            for session in bucket.sessions.values_mut() {
                session.drop_keys();
            }
        }
    }

    /// Passes a message to the sessions that follow its channel.
    ///
    /// # Errors
    /// `InvalidArgument` if it is too large.
    pub fn publish(&self, bucket: BucketId, message: &Published) -> Result<()> {
        let bytes = message.value.len();
        let most = self.part_bytes_max.min(MESSAGE_BYTES_MAX);
        if bytes > most {
            let text =
                format!("the message has {bytes} bytes, more than {most}: send less at once");
            return Err(Error::invalid(text));
        }
        let mut buckets = self.buckets.lock();
        self.has_published.store(true, Ordering::Relaxed);
        let Some(BucketSessions {
            followers,
            sessions,
        }) = buckets.get_mut(&bucket)
        else {
            return Ok(());
        };
        // A slice would keep the buffer of its connection in memory.
        let copy = std::cell::LazyCell::new(|| Published {
            channel: Bytes::copy_from_slice(&message.channel),
            value: Bytes::copy_from_slice(&message.value),
            ..*message
        });
        // Any unique number will do: see `Session::last_message`.
        let number = self.env.trace().0;
        let is_channel = true;
        followers.visit(is_channel, &message.channel, |id| {
            make_room(sessions, *id, message.byte_len());
            if let Some(session) = sessions.get_mut(id) {
                session.push(number, &copy);
            }
        });
        Ok(())
    }

    /// Counts the subscribers of a channel in other processes. Those of a store that has stopped to poll are left out.
    pub fn subscribers(&self, bucket: BucketId, channel: &Bytes, with_prefixes: bool) -> u32 {
        let buckets = self.buckets.lock();
        let now = self.env.now();
        let mut count = 0_u32;
        let Some(BucketSessions {
            followers,
            sessions,
        }) = buckets.get(&bucket)
        else {
            return 0;
        };
        let is_alive = |session: &Session| {
            session
                .polled
                .is_some_and(|at| now.saturating_duration_since(at) < WAIT_MAX)
        };
        followers.visit_topics(true, channel, |prefix, ids| {
            let topic = Topic {
                is_channel: true,
                is_prefix: prefix.is_some(),
                name: prefix.unwrap_or(channel).clone(),
            };
            if prefix.is_some() && !with_prefixes {
                return;
            }
            for id in ids
                .iter()
                .filter(|(subscriber, _)| *subscriber == Subscriber::Remote)
            {
                if let Some(session) = sessions.get(id)
                    && is_alive(session)
                    && let Some(listeners) = session.topics.get(&topic)
                {
                    count = count.saturating_add(*listeners);
                }
            }
        });
        count
    }

    /// Opens a session.
    ///
    /// # Errors
    /// `InvalidArgument` if it exists, `Overloaded` if there is no memory.
    pub fn open(self: &Arc<Self>, bucket: BucketId, id: SessionId) -> Result<()> {
        let (subscriber, session) = id;
        let charge = match subscriber {
            Subscriber::Own => None,
            Subscriber::Remote => Some(self.memory.take(SESSION_BYTES)?),
        };
        let mut buckets = self.buckets.lock();
        let sessions = &mut buckets.entry(bucket).or_default().sessions;
        if sessions.contains_key(&id) {
            return Err(Error::invalid(format!(
                "session {session} exists: choose another number"
            )));
        }
        let page = FeedPage {
            began_late: self.has_published.load(Ordering::Relaxed),
            ..FeedPage::default()
        };
        sessions.insert(
            id,
            Session {
                page,
                charge,
                ..Session::default()
            },
        );
        let sessions = Arc::clone(self);
        self.env.spawn(async move {
            sessions.env.sleep(IDLE_MAX).await;
            while sessions.keep_or_end(bucket, id) {
                sessions.env.sleep(IDLE_MAX).await;
            }
        });
        Ok(())
    }

    /// Ends a session unless it was polled since the last call. Returns whether it goes on.
    fn keep_or_end(&self, bucket: BucketId, id: SessionId) -> bool {
        let mut buckets = self.buckets.lock();
        let Some(BucketSessions {
            followers,
            sessions,
        }) = buckets.get_mut(&bucket)
        else {
            return false;
        };
        if sessions
            .get_mut(&id)
            .is_some_and(|session| std::mem::take(&mut session.was_polled))
        {
            return true;
        }
        let topics = sessions
            .remove(&id)
            .map(|session| session.topics)
            .unwrap_or_default();
        for topic in topics.into_keys() {
            followers.remove(&topic, &id);
            if !topic.is_channel {
                self.watched.fetch_sub(1, Ordering::SeqCst);
            }
        }
        if sessions.is_empty() {
            buckets.remove(&bucket);
        }
        false
    }

    /// Sets the number of listeners of each topic; 0 removes it. Later pages repeat `revision`, unless it is 0.
    ///
    /// # Errors
    /// `QuorumUnavailable` if the session has ended, `Overloaded` if there is no memory.
    pub fn follow(
        &self,
        bucket: BucketId,
        id: SessionId,
        revision: u64,
        topics: &[(Topic, u32)],
    ) -> Result<()> {
        let mut buckets = self.buckets.lock();
        let BucketSessions {
            followers,
            sessions,
        } = buckets.get_mut(&bucket).ok_or_else(ended)?;
        let session = sessions.get_mut(&id).ok_or_else(ended)?;
        for (topic, listeners) in topics {
            let bytes = TOPIC_BYTES + topic.name.len();
            let watches_keys = !topic.is_channel;
            if *listeners > 0
                && let Some(known) = session.topics.get_mut(topic)
            {
                *known = *listeners;
            } else if *listeners > 0 {
                let total_bytes = session.byte_len() + bytes;
                if let Some(charge) = &mut session.charge {
                    charge.set(total_bytes)?;
                }
                let topic = Topic {
                    name: Bytes::copy_from_slice(&topic.name),
                    ..*topic
                };
                followers.add(&topic, id);
                session.topics.insert(topic, *listeners);
                session.topic_bytes += bytes;
                if watches_keys {
                    self.watched.fetch_add(1, Ordering::SeqCst);
                }
            } else if session.topics.remove(topic).is_some() {
                followers.remove(topic, &id);
                session.topic_bytes -= bytes;
                if watches_keys {
                    self.watched.fetch_sub(1, Ordering::SeqCst);
                }
            }
        }
        session.was_polled = true;
        session.update_charge();
        if revision > 0 {
            session.page.revision = revision;
            session.wake();
        }
        Ok(())
    }

    /// Waits until a session has news, at most for `wait`, or until `interrupt` ends. Then takes its page.
    ///
    /// # Errors
    /// `QuorumUnavailable` if the session has ended, or the node closes.
    pub async fn poll(
        &self,
        bucket: BucketId,
        id: SessionId,
        wait: Duration,
        interrupt: impl Future<Output = ()>,
    ) -> Result<FeedPage> {
        let began = self.env.now();
        let news = self.with(bucket, id, |session| {
            session.polled = Some(began);
            Arc::clone(&session.news)
        })?;
        let notified = news.notified();
        if !self.with(bucket, id, |session| session.has_news)? {
            if self.is_closed.load(Ordering::SeqCst) {
                return Err(Error::new(
                    ErrorKind::QuorumUnavailable,
                    "the member is closing",
                ));
            }
            tokio::select! {
                biased;
                () = notified => {}
                () = interrupt => {}
                () = self.env.sleep(wait.min(WAIT_MAX)) => {}
            }
        }
        let waited = self.env.now();
        self.with(bucket, id, |session| session.take_page(began, waited))
    }

    /// Calls `act` with a session, and notes that it was polled.
    fn with<T>(
        &self,
        bucket: BucketId,
        id: SessionId,
        act: impl FnOnce(&mut Session) -> T,
    ) -> Result<T> {
        let mut buckets = self.buckets.lock();
        let bucket = buckets.get_mut(&bucket).ok_or_else(ended)?;
        let session = bucket.sessions.get_mut(&id).ok_or_else(ended)?;
        session.was_polled = true;
        Ok(act(session))
    }

    /// Waits until subscribers have fetched all messages. The caller limits the time.
    pub async fn drained(&self) {
        let has_messages = |bucket: &BucketSessions| {
            bucket
                .sessions
                .values()
                .any(|session| !session.messages.is_empty())
        };
        while self.buckets.lock().values().any(has_messages) {
            self.env.sleep(DRAIN_INTERVAL).await;
        }
    }

    /// Ends all waiting polls, and lets no further one wait.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        let buckets = self.buckets.lock();
        for session in buckets.values().flat_map(|bucket| bucket.sessions.values()) {
            session.news.notify_waiters();
        }
    }
}

impl Session {
    fn byte_len(&self) -> usize {
        SESSION_BYTES + self.topic_bytes + self.key_bytes + self.message_bytes
    }

    /// Whether there is room for more news. A third of the memory stays free for new sessions and topics.
    fn has_room(&self, bytes: usize) -> bool {
        let memory = self.charge.as_ref().map(Share::capacity);
        memory.is_none_or(|memory| memory.held() + bytes <= memory.bytes_max() / 3 * 2)
    }

    /// Sets the charge to the present size.
    fn update_charge(&mut self) {
        let bytes = self.byte_len();
        if let Some(charge) = &mut self.charge {
            charge.force(bytes);
        }
    }

    fn wake(&mut self) {
        if !self.has_news {
            self.has_news = true;
            self.news.notify_waiters();
        }
    }

    fn note(&mut self, key: &[u8], version: Time, bytes_max: usize) {
        let bytes = ITEM_BYTES + key.len();
        if let Some(noted) = self.keys.get_mut(key) {
            *noted = version.max(*noted);
        } else if self.key_bytes + bytes <= bytes_max && self.has_room(bytes) {
            self.keys.insert(Bytes::copy_from_slice(key), version);
            self.key_bytes += bytes;
            self.update_charge();
            self.wake();
        } else {
            self.drop_keys();
        }
    }

    /// Records that the next page lacks keys.
    fn drop_keys(&mut self) {
        planted!(DroppedKeysUnreported => return);
        self.page.lacks_keys = true;
        self.wake();
    }

    fn push(&mut self, number: u64, message: &Published) {
        if self.last_message == number {
            return;
        }
        self.last_message = number;
        let bytes = message.byte_len();
        if self.is_stalled || !self.has_room(bytes) {
            return self.stall();
        }
        while self.message_bytes + bytes > QUEUE_BYTES_MAX && self.pop().is_some() {
            self.page.lacks_messages = true;
        }
        self.messages.push_back(message.clone());
        self.message_bytes += bytes;
        self.update_charge();
        self.wake();
    }

    /// Drops all messages, also those that arrive before the next poll.
    fn stall(&mut self) {
        self.messages = VecDeque::new();
        self.message_bytes = 0;
        self.is_stalled = true;
        self.page.lacks_messages = true;
        self.update_charge();
        self.wake();
    }

    fn pop(&mut self) -> Option<Published> {
        let message = self.messages.pop_front()?;
        self.message_bytes -= message.byte_len();
        Some(message)
    }

    fn take_page(&mut self, began: Instant, now: Instant) -> FeedPage {
        let next = FeedPage {
            revision: self.page.revision,
            began_late: self.page.began_late,
            ..FeedPage::default()
        };
        let mut page = std::mem::replace(&mut self.page, next);
        page.waited_ms =
            u32::try_from(now.saturating_duration_since(began).as_millis()).unwrap_or(0);
        page.keys = std::mem::take(&mut self.keys).into_iter().collect();
        let kept_bytes = self.message_bytes.saturating_sub(PAGE_MESSAGE_BYTES);
        while self.message_bytes > kept_bytes
            && let Some(message) = self.pop()
        {
            page.messages.push(message);
        }
        self.messages.shrink_to(2 * self.messages.len() + 16);
        self.key_bytes = 0;
        self.is_stalled = false;
        self.has_news = !self.messages.is_empty();
        self.update_charge();
        page
    }
}

/// Makes room for a message in a session. Those that are furthest behind give way, so that the
/// sessions of closed or paused stores cost the others nothing.
fn make_room(sessions: &mut BTreeMap<SessionId, Session>, id: SessionId, bytes: usize) {
    while sessions
        .get(&id)
        .is_some_and(|session| !session.is_stalled && !session.has_room(bytes))
    {
        let behind = sessions
            .values_mut()
            .filter(|session| session.charge.is_some() && session.message_bytes > 0);
        let Some(session) = behind.max_by_key(|session| session.message_bytes) else {
            return;
        };
        session.stall();
    }
}

fn ended() -> Error {
    Error::new(
        ErrorKind::QuorumUnavailable,
        "the session has ended: open another one",
    )
}
