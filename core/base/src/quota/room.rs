//! Reserves memory for the reply to a request, whose size nobody knows before it is read. The request gets the size of
//! its room as its largest reply. If that is too small, it fails without effect, and its port runs it again.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;

use super::{Charge, Holder, Quota};
use crate::Result;
use crate::error::{Detail, Error};

/// The smallest room. The charge for a request covers it.
const SMALL_BYTES: usize = 4 << 10;
/// The first room for one command on an idle node, and the second one on a busy node.
const MEDIUM_BYTES: usize = 1 << 20;
/// The room for the largest message.
const LARGE_BYTES: usize = 16 << 20;
/// The first room for each further command of a batch.
const CALL_BYTES: usize = 16 << 10;
/// The same for all of them.
const CALLS_BYTES_MAX: usize = 4 << 20;
/// The lists that make up a page, and its encoding.
const PAGE_BYTES: usize = 4 << 20;
/// The position of a scan in one partition, with the longest keys.
const CURSOR_BYTES: usize = 8 << 10;
/// How often the first waiting request of a connection looks for free memory.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The reply that a port expects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expected {
    /// No values. The request may wait for long.
    Nothing,
    /// The replies to this many commands.
    Replies(usize),
    /// This many values, which need not fit into one message.
    Gathered(usize),
    /// Pages of a scan, one at a time.
    Pages {
        /// The number of partitions of the ring.
        partitions: usize,
    },
}

/// Reserved memory for one reply.
#[derive(Debug)]
pub struct Room {
    expected: Expected,
    /// `u32::MAX` in the largest room, where only the limits of messages apply.
    reply_bytes_max: u32,
    charge: Charge,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Room {
    /// The largest reply that the request may have.
    #[must_use]
    pub fn reply_bytes_max(&self) -> u32 {
        self.reply_bytes_max
    }

    /// Whether there is no larger room.
    #[must_use]
    pub fn is_largest(&self) -> bool {
        self.reply_bytes_max == u32::MAX
    }

    /// Like `grow`, but to the size that the error of the last attempt names.
    ///
    /// # Errors
    /// `Overloaded` if there is no room in time.
    pub async fn grow_after(self, excess: &Error, wait_max: Duration) -> Result<Self> {
        let Detail::RepliesTooLarge {
            bytes: Some(needed),
        } = *excess.detail()
        else {
            return self.grow(wait_max).await;
        };
        // Each attempt at least doubles the room, so a value that grows needs few.
        let bytes = needed.max(self.reply_bytes_max as usize).saturating_mul(2);
        if bytes >= LARGE_BYTES {
            return self.grow(wait_max).await;
        }
        let quota = Arc::clone(self.charge.quota());
        let expected = self.expected;
        drop(self);
        quota.wait_for(expected, bytes, wait_max).await
    }

    /// Frees this room, and waits for a larger one.
    ///
    /// # Errors
    /// `Overloaded` if there is none in time.
    pub async fn grow(self, wait_max: Duration) -> Result<Self> {
        let quota = Arc::clone(self.charge.quota());
        let expected = self.expected;
        let is_small = (self.reply_bytes_max as usize) < MEDIUM_BYTES / 2;
        drop(self);
        if is_small {
            return quota.wait_for(expected, MEDIUM_BYTES, wait_max).await;
        }
        let bytes = match expected {
            Expected::Gathered(_) => quota.gathered_bytes_max(),
            Expected::Pages { partitions } => LARGE_BYTES + partitions * CURSOR_BYTES,
            Expected::Nothing | Expected::Replies(_) => LARGE_BYTES,
        };
        let mut largest = quota.wait_for(expected, bytes, wait_max).await?;
        largest.reply_bytes_max = u32::MAX;
        Ok(largest)
    }
}

impl Quota {
    /// Reserves a room for the replies to some commands, without a wait. It shrinks as the pool fills.
    #[must_use]
    pub fn spare_room(self: &Arc<Self>, expected: Expected) -> Room {
        let mut charge = self.results();
        if let Expected::Replies(calls) | Expected::Gathered(calls) = expected {
            let pool = &self.pool.usage;
            let results = pool.results.load(Relaxed);
            let first = ((pool.bytes_max / 8).saturating_sub(results) / 16).min(MEDIUM_BYTES);
            let further = calls
                .saturating_sub(1)
                .saturating_mul(CALL_BYTES)
                .min(CALLS_BYTES_MAX);
            let _fits =
                charge.try_set((first + further).min((pool.bytes_max / 3).saturating_sub(results)));
        }
        Room {
            expected,
            reply_bytes_max: clamp(SMALL_BYTES + charge.bytes()),
            charge,
            _permit: None,
        }
    }

    /// Reserves the first room of a request. Only scans wait for it.
    ///
    /// # Errors
    /// `Overloaded` if there is none in time.
    pub async fn first_room(
        self: &Arc<Self>,
        expected: Expected,
        wait_max: Duration,
    ) -> Result<Room> {
        let Expected::Pages { partitions } = expected else {
            return Ok(self.spare_room(expected));
        };
        let bytes = PAGE_BYTES + partitions * CURSOR_BYTES;
        let mut room = Box::pin(self.wait_for(expected, bytes, wait_max)).await?;
        room.reply_bytes_max = clamp(PAGE_BYTES / 2);
        Ok(room)
    }

    /// Waits behind the earlier requests of this connection, then behind those of other clients.
    async fn wait_for(
        self: &Arc<Self>,
        expected: Expected,
        bytes: usize,
        wait_max: Duration,
    ) -> Result<Room> {
        let pool = &self.pool;
        let charged_bytes = bytes.min(pool.usage.bytes_max / 16 * 7);
        let reserve = async {
            let _first = self.waiting.lock().await;
            let _permit = match self.holder {
                Holder::Member => None,
                _ => Arc::clone(&pool.rooms)
                    .acquire_many_owned(clamp(charged_bytes >> 10))
                    .await
                    .ok(),
            };
            let mut charge = self.results();
            while !charge.try_set(charged_bytes) {
                pool.env.sleep(POLL_INTERVAL).await;
            }
            Room {
                expected,
                reply_bytes_max: clamp(bytes),
                charge,
                _permit,
            }
        };
        let mut reserve = std::pin::pin!(reserve);
        // The wait goes on while the queue moves. A refused request would come again, and read its value again.
        loop {
            let served = self.served.load(Relaxed);
            if let Ok(room) = pool.env.deadline(wait_max).limit(reserve.as_mut()).await {
                self.served.fetch_add(1, Relaxed);
                return Ok(room);
            }
            if self.served.load(Relaxed) == served {
                return Err(self.refuse());
            }
        }
    }
}

fn clamp(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}
