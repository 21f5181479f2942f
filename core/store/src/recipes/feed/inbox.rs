//! The subscriptions of one client of the Redis port. They share a queue, so that messages keep their order across
//! channels. The queue is charged to the client, and ends if that reads too slowly.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use super::mailbox::Mailbox;
use super::{Listener, Message, Registration, closed, listen};
use crate::Bucket;
use ringkeep_base::capacity::ITEM_BYTES;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::Time;
use ringkeep_base::quota::{Charge, Quota};
use ringkeep_wire::feed::Topic;

/// The messages for one client.
#[derive(Debug)]
pub struct Inbox {
    bucket: Bucket,
    queue: Arc<Mailbox<Delivery>>,
}

/// A message in an inbox.
#[derive(Debug)]
pub struct Delivery {
    /// The label of the subscription that it has reached.
    pub label: Option<Bytes>,
    /// The channel.
    pub channel: Bytes,
    /// The content.
    pub value: Bytes,
    _charge: Charge,
}

/// A subscription of an inbox. Dropping it ends the subscription.
#[derive(Debug)]
pub struct Listening(Registration);

#[derive(Debug)]
struct Slot {
    label: Option<Bytes>,
    quota: Arc<Quota>,
    queue: Arc<Mailbox<Delivery>>,
}

impl Inbox {
    /// Creates an inbox for the channels of a bucket.
    #[must_use]
    pub fn new(bucket: Bucket) -> Self {
        Self {
            bucket,
            queue: Arc::default(),
        }
    }

    /// Subscribes to a channel. With a label, it subscribes to all channels with this prefix.
    ///
    /// # Errors
    /// `InvalidArgument` for a name that is too long, `NoSuchBucket`, `Closed`, and `QuorumUnavailable`.
    pub async fn listen(
        &self,
        name: Bytes,
        label: Option<Bytes>,
        quota: &Arc<Quota>,
    ) -> Result<Listening> {
        let topic = Topic {
            is_channel: true,
            is_prefix: label.is_some(),
            name,
        };
        let slot = Slot {
            label,
            quota: Arc::clone(quota),
            queue: Arc::clone(&self.queue),
        };
        listen(
            &self.bucket,
            topic,
            Arc::new(slot),
            self.bucket.deadline(None)?,
        )
        .await
        .map(Listening)
    }

    /// Waits until later messages reach this subscription and all earlier ones.
    ///
    /// # Errors
    /// `QuorumUnavailable` if too few members answer, `NoSuchBucket`, and `Closed`.
    pub async fn confirm(&self, Listening(last): &Listening) -> Result<()> {
        last.feed
            .confirm(last.revision, self.bucket.deadline(None)?)
            .await
    }

    /// Returns the next message if it has already arrived.
    #[must_use]
    pub fn buffered(&self) -> Option<Delivery> {
        self.queue.pop()
    }

    /// Waits for the next message. A dropped call loses none.
    ///
    /// # Errors
    /// `Overloaded` after the connection's quota was full, and `NoSuchBucket`. Both are final.
    pub async fn next(&self) -> Result<Delivery> {
        self.queue
            .next(self.bucket.env(), None)
            .await?
            .ok_or_else(|| closed("inbox"))
    }
}

impl Drop for Listening {
    fn drop(&mut self) {
        self.0.leave(&closed("subscription"));
    }
}

impl Listener for Slot {
    fn changed(&self, _: &Bytes, _: Time, _: Instant) {}

    fn received(&self, Message { channel, value, .. }: &Message) {
        let mut charge = self.quota.results();
        let bytes = 2 * ITEM_BYTES + channel.len() + value.len();
        let mut fits = charge.try_set(bytes);
        self.queue.fill(|queue| {
            // One slow connection must leave room for the others.
            fits &= queue.bytes + bytes <= self.quota.bytes_max() / 4;
            if fits {
                // A slice would keep its whole page in memory.
                let channel = Bytes::copy_from_slice(channel);
                let value = Bytes::copy_from_slice(value);
                queue.push(
                    Delivery {
                        label: self.label.clone(),
                        channel,
                        value,
                        _charge: charge,
                    },
                    bytes,
                );
            }
        });
        if !fits {
            self.queue.end(&Error::new(
                ErrorKind::Overloaded,
                "the subscriber reads too slowly",
            ));
        }
    }

    fn missed(&self, _: Instant) {}

    fn ended(&self, reason: &Error) {
        // The other subscriptions go on after one has ended. If the store closes, so does the port.
        if reason.kind() != ErrorKind::Closed {
            self.queue.end(reason);
        }
    }
}
