//! One handle for watches and subscriptions. Waiting and taking are two steps: a language may cancel a wait
//! after it has completed, and would lose a notice that came as its result.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ringkeep_base::env::Env;
use ringkeep_base::error::Result;
use ringkeep_base::sync::Mutex;
use ringkeep_store::{
    Bucket, Change, Message, Publish, Subscription, Version, Watch, WatchOptions, WriteOptions,
};

use crate::bucket::BucketHandle;
use crate::op::{Kind, Op};
use crate::store::Shared;

/// A change of a key, or a message of a channel.
#[derive(Debug)]
pub struct Notice {
    /// The key or the channel.
    pub key: Bytes,
    /// `None` after a delete or an expiry.
    pub value: Option<Bytes>,
    /// The version of a value in a strong bucket.
    pub version: Option<Version>,
    /// Whether messages were lost before this one.
    pub missed: bool,
}

/// A watch or a subscription. It ends when it is closed or dropped. Several callers may share it; each notice
/// goes to one of them.
#[derive(Clone, Debug)]
pub struct FeedHandle(Arc<Shared<Feed>>);

#[derive(Debug)]
struct Feed {
    source: Source,
    env: Env,
    /// Held by the one caller that waits at the source, so that `next` is never overwritten.
    turn: tokio::sync::Mutex<()>,
    next: Mutex<Option<Notice>>,
    closed: AtomicBool,
}

#[derive(Debug)]
enum Source {
    Watch(Watch),
    Subscription(Subscription),
}

impl FeedHandle {
    /// Waits until `take` has a notice, by default without a limit. Returns false after `wait`, and if the
    /// feed is closed. Another caller may still be faster to take the notice.
    pub fn ready(&self, wait: Option<Duration>) -> Op<bool> {
        let shared = Arc::clone(&self.0);
        Op::new(&self.0.inner.scope, Kind::Read, async move {
            let feed = shared.object()?;
            let ready = feed.ready(wait).await;
            if feed.closed.load(Ordering::Acquire) {
                Ok(false)
            } else {
                ready
            }
        })
    }

    /// Takes the notice that `ready` has waited for. Never blocks.
    ///
    /// # Errors
    /// `Closed` if the store is closed, `Forked`.
    pub fn take(&self) -> Result<Option<Notice>> {
        let notice = self.0.open()?.next.lock().take();
        if self.is_closed() {
            Ok(None)
        } else {
            Ok(notice)
        }
    }

    /// Whether this is a watch, and not a subscription.
    #[must_use]
    pub fn is_watch(&self) -> bool {
        self.0
            .object()
            .is_ok_and(|feed| matches!(feed.source, Source::Watch(_)))
    }

    /// Whether `close` was called.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.0
            .object()
            .is_ok_and(|feed| feed.closed.load(Ordering::Acquire))
    }

    /// Whether the feed or its store was closed, so that nothing more will come.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.is_closed() || self.0.inner.scope.is_closed()
    }

    /// Ends the feed and all waits for it. Idempotent, and does nothing in a forked child.
    pub fn close(&self) {
        let Ok(feed) = self
            .0
            .inner
            .scope
            .check_process()
            .and_then(|()| self.0.object())
        else {
            return;
        };
        feed.closed.store(true, Ordering::Release);
        match &feed.source {
            Source::Watch(watch) => watch.close(),
            Source::Subscription(subscription) => subscription.close(),
        }
    }
}

impl Feed {
    fn new(bucket: &Bucket, source: Source) -> Self {
        Self {
            source,
            env: bucket.env().clone(),
            turn: tokio::sync::Mutex::new(()),
            next: Mutex::new(None),
            closed: AtomicBool::new(false),
        }
    }

    async fn ready(&self, wait: Option<Duration>) -> Result<bool> {
        let deadline = self.env.deadline(wait.unwrap_or(Duration::MAX));
        let Ok(_turn) = deadline.limit(self.turn.lock()).await else {
            return Ok(false);
        };
        if self.next.lock().is_some() {
            return Ok(true);
        }
        let wait = wait.map(|_| deadline.remaining());
        let notice = match &self.source {
            Source::Watch(watch) => watch.next(wait).await?.map(
                |Change {
                     key,
                     value,
                     version,
                     ..
                 }| Notice {
                    key,
                    value,
                    version,
                    missed: false,
                },
            ),
            Source::Subscription(subscription) => subscription.next(wait).await?.map(
                |Message {
                     channel,
                     value,
                     missed,
                     ..
                 }| Notice {
                    key: channel,
                    value: Some(value),
                    version: None,
                    missed,
                },
            ),
        };
        let arrived = notice.is_some();
        *self.next.lock() = notice;
        Ok(arrived)
    }
}

pub(crate) fn publish(
    bucket: &Bucket,
    channel: Bytes,
    value: Bytes,
    options: &WriteOptions,
) -> Publish {
    let publish = bucket.publish(channel, value);
    match options.timeout {
        Some(timeout) => publish.timeout(timeout),
        None => publish,
    }
}

impl BucketHandle {
    pub(crate) fn watch(
        &self,
        bucket: &Bucket,
        key: Option<Bytes>,
        prefix: Option<Bytes>,
        timeout: Option<Duration>,
    ) -> impl Future<Output = Result<FeedHandle>> + use<> {
        let inner = Arc::clone(&self.0.inner);
        let bucket = bucket.clone();
        async move {
            let watch = bucket
                .watch(WatchOptions {
                    key,
                    prefix: prefix.unwrap_or_default(),
                    timeout,
                })
                .await?;
            Ok(FeedHandle(Shared::new(
                &inner,
                Feed::new(&bucket, Source::Watch(watch)),
            )))
        }
    }

    pub(crate) fn subscribe(
        &self,
        bucket: &Bucket,
        channel: Bytes,
    ) -> impl Future<Output = Result<FeedHandle>> + use<> {
        let inner = Arc::clone(&self.0.inner);
        let bucket = bucket.clone();
        async move {
            let source = Source::Subscription(bucket.subscribe(channel).await?);
            Ok(FeedHandle(Shared::new(&inner, Feed::new(&bucket, source))))
        }
    }
}
