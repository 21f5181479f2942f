//! Messages of feeds. A store opens a session at each member, and names the keys and channels that it follows. It then
//! polls the session for the names of changed keys, and for published messages.

use bytes::Bytes;

use super::layout::layout;
use super::message::KEY_BYTES_MAX;
use ringkeep_base::capacity::ITEM_BYTES;
use ringkeep_base::ids::{BucketId, Epoch, NodeNumber, Time};

/// Most topics in one request.
pub const TOPICS_MAX: usize = 128;
/// Most bytes of a published message.
pub const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// Most keys, and most messages, of a page.
const ITEMS_MAX: usize = 1 << 16;

/// A key or a channel, or all of them with a prefix.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Topic {
    /// Whether the name is that of a channel. Channels and keys are apart.
    pub is_channel: bool,
    /// Whether the topic includes all names that start with this one.
    pub is_prefix: bool,
    /// The name.
    pub name: Bytes,
}

/// A request about the feed of a bucket.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FeedRequest {
    /// The bucket.
    pub bucket: BucketId,
    /// The member that is meant. Another one passes a client's request on.
    pub member: NodeNumber,
    /// The task of the member.
    pub action: FeedAction,
}

/// The kinds of requests about a feed. None may be repeated: after an error, the store opens another session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FeedAction {
    /// Changes the topics of a session.
    Follow {
        /// The session, a random number.
        session: u64,
        /// Whether the session is new.
        opens: bool,
        /// A number that the following pages repeat. 0 keeps the last one.
        revision: u64,
        /// Topics, each with the number of its listeners in the store. With 0, the session follows it no longer.
        topics: Vec<(Topic, u32)>,
    },
    /// Takes the next page of a session. Waits until there is news.
    Poll {
        /// The session.
        session: u64,
        /// The longest wait in milliseconds.
        wait_ms: u32,
    },
    /// Passes a message to the sessions that follow its channel.
    Publish {
        /// The message.
        message: Published,
    },
    /// Counts the subscribers of a channel outside the process of the member.
    Count {
        /// The channel.
        channel: Bytes,
        /// Whether the subscribers of its prefixes count, too.
        with_prefixes: bool,
    },
}

/// A message on a channel.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Published {
    /// The publishing store, a random number.
    pub publisher: u64,
    /// Rises whenever the publisher changes its member, so that subscribers can drop messages that were overtaken.
    pub route: u64,
    /// The channel.
    pub channel: Bytes,
    /// The content.
    pub value: Bytes,
}

/// The news of a session since its last page. Only the answer to `Poll` has any.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct FeedPage {
    /// The member's epoch.
    pub epoch: Epoch,
    /// The member's clock.
    pub now: Time,
    /// The last revision of the session. The pages so far name all keys that were stored before it arrived.
    pub revision: u64,
    /// How long the member has waited for news, in milliseconds.
    pub waited_ms: u32,
    /// The answer to `Count`.
    pub subscribers: u32,
    /// Whether messages were published at this member before the session began.
    pub began_late: bool,
    /// Whether keys are missing in this page.
    pub lacks_keys: bool,
    /// Whether messages were dropped before those of this page.
    pub lacks_messages: bool,
    /// The keys that the member has stored. A value with the given version or a later one includes the change.
    pub keys: Vec<(Bytes, Time)>,
    /// The messages, oldest first.
    pub messages: Vec<Published>,
}

layout!(Topic {
    is_channel,
    is_prefix,
    name: KEY_BYTES_MAX
});
layout!(FeedRequest {
    bucket,
    member,
    action
});
layout!(enum FeedAction {
    0 => Follow { session, opens, revision, topics: (TOPICS_MAX, ((), ())) },
    1 => Poll { session, wait_ms },
    2 => Publish { message },
    3 => Count { channel: KEY_BYTES_MAX, with_prefixes },
});
layout!(Published {
    publisher,
    route,
    channel: KEY_BYTES_MAX,
    value: MESSAGE_BYTES_MAX
});
layout!(FeedPage {
    epoch,
    now,
    revision,
    waited_ms,
    subscribers,
    began_late,
    lacks_keys,
    lacks_messages,
    keys: (ITEMS_MAX, (KEY_BYTES_MAX, ())),
    messages: (ITEMS_MAX, ()),
});

impl FeedRequest {
    /// Whether the request publishes a message. The others only read.
    #[must_use]
    pub fn publishes(&self) -> bool {
        matches!(self.action, FeedAction::Publish { .. })
    }
}

impl Published {
    /// The memory that the message takes in a queue.
    #[must_use]
    pub fn byte_len(&self) -> usize {
        ITEM_BYTES + self.channel.len() + self.value.len()
    }
}

impl FeedPage {
    /// An upper bound for the encoded keys and messages.
    pub(super) fn content_bytes(&self) -> usize {
        let keys = self.keys.iter().map(|(key, _)| ITEM_BYTES + key.len());
        keys.chain(self.messages.iter().map(Published::byte_len))
            .sum()
    }
}
