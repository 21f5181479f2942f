//! Watches and subscriptions, behind `node/lib/feed.js`.

use std::rc::Rc;

use napi_derive::napi;
use ringkeep_surface::{FeedHandle, Notice, Reply, options};

use crate::event_loop::ThreadState;
use crate::guard::guard;

/// A watch or a subscription. It ends when it is closed or garbage-collected.
#[napi]
pub struct Feed {
    thread: Rc<ThreadState>,
    feed: FeedHandle,
}

impl Feed {
    pub(crate) fn new(thread: Rc<ThreadState>, feed: FeedHandle) -> Self {
        Self { thread, feed }
    }
}

#[napi]
impl Feed {
    /// Waits until `take` has a notice. Replies false after the wait, and if the feed is closed.
    #[napi]
    pub fn ready(&self, id: u32, wait_ms: Option<f64>) -> i64 {
        let wait = wait_ms.map(|ms| options::duration("wait", ms)).transpose();
        self.thread.start(id, || Ok(self.feed.ready(wait?)))
    }

    /// Replies with the key, the value, the version and `missed` of the next notice, or with nothing.
    #[napi]
    pub fn take(&self) -> i64 {
        let record = |Notice {
                          key,
                          value,
                          version,
                          missed,
                      }| {
            let version = version.map_or(Reply::Nothing(()), |version| {
                version.number().cast_signed().into()
            });
            Reply::Record((
                "Notice",
                vec![Some(key).into(), value.into(), version, missed.into()],
            ))
        };
        self.thread.reply(
            0,
            guard(|| Ok(self.feed.take()?.map_or(Reply::Nothing(()), record))),
        )
    }

    /// Ends the feed and all waits for it.
    #[napi]
    pub fn close(&self) {
        self.feed.close();
    }
}
