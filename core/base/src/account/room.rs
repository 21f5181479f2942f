//! Reserves room for the results of a request before it runs. Nobody knows their size before they are read. So a
//! request first runs in a small room. If that is not enough, it fails without effect, and its port runs it again in a
//! larger one.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;

use super::{Account, Charge, SMALL_BYTES};
use crate::Backoff;
use crate::budget::{Budget, REQUEST_WORK};
use crate::env::Deadline;
use crate::error::{Detail, Error, ErrorKind, Result};

/// The room for one command, which the charge for its request covers.
pub const ROOM_MIN: usize = 4 << 10;
/// The most room that an idle client gets at first for one command.
const SPARE_ROOM_MAX: usize = 1 << 20;
/// The first room for each further command of a batch.
const BATCH_ROOM_STEP: usize = 16 << 10;
/// The same for all of them.
const BATCH_ROOM_MAX: usize = 4 << 20;
/// The factor between a room and the next one.
const GROWTH: usize = 4;
/// The rooms that requests have waited for share half of an account. It has this many parts. The other half is left
/// for requests of other members, whose senders wait for them with rooms of their own.
pub(super) const PARTS: u32 = 1_024;
/// How often a request whose turn has come looks whether the client has read its replies.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The pause before a request runs again because another member had no room.
const MEMBER_PAUSE: Duration = Duration::from_millis(8);

/// The results that a port expects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expected {
    /// No values. The request may wait for long.
    Nothing,
    /// The replies to this many commands.
    Replies(usize),
    /// Pages of a scan, one at a time.
    Pages,
}

/// A number of bytes for the results of a request.
#[derive(Debug)]
pub(crate) struct Room {
    /// `usize::MAX` for the largest room, in which only the limits of messages and of work apply.
    bytes: usize,
    taken: AtomicUsize,
    /// Whether it is smaller than the room that the sender has for these results.
    is_short: bool,
    reservation: Arc<Reservation>,
}

#[derive(Debug)]
struct Reservation {
    charge: Charge,
    /// `None` for a first room.
    parts: Option<OwnedSemaphorePermit>,
}

impl Room {
    fn new(bytes: usize, charge: Charge, parts: Option<OwnedSemaphorePermit>) -> Self {
        Self {
            bytes,
            taken: AtomicUsize::new(0),
            is_short: false,
            reservation: Arc::new(Reservation { charge, parts }),
        }
    }

    pub(crate) fn left(&self) -> usize {
        if self.bytes == usize::MAX {
            return usize::MAX;
        }
        self.bytes.saturating_sub(self.taken.load(Relaxed))
    }

    pub(crate) fn has_grown(&self) -> bool {
        self.reservation.parts.is_some()
    }

    pub(crate) fn take(&self, bytes: usize) -> Result<()> {
        if bytes <= self.left() {
            self.taken.fetch_add(bytes, Relaxed);
            return Ok(());
        }
        // 0 tells the sender that its own room is large enough, and that this member had less.
        let needed = if self.is_short {
            0
        } else {
            self.taken.load(Relaxed).saturating_add(bytes)
        };
        let needed = u32::try_from(needed).unwrap_or(u32::MAX);
        let text = "the node has no room for the results: try again";
        Err(Error::new(ErrorKind::Overloaded, text).with_detail(Detail::NoRoom { needed }))
    }

    /// A room with `parts` of `all` equal shares of the remaining bytes. It has the same reservation.
    pub(crate) fn share(&self, parts: usize, all: usize) -> Self {
        let bytes = match self.left() {
            usize::MAX if parts == all => usize::MAX,
            usize::MAX => self.reservation.charge.bytes() / all * parts,
            left => left / all * parts,
        };
        Self {
            bytes,
            taken: AtomicUsize::new(0),
            is_short: self.is_short,
            reservation: Arc::clone(&self.reservation),
        }
    }
}

impl Account {
    /// Runs an operation in the client's turn, with room for its results. If they need more, it waits behind the
    /// earlier requests of this client that do, and runs the operation again. The caller charges the results at once.
    ///
    /// # Errors
    /// The operation's error. `Overloaded` if there was no room within `wait_max`.
    pub async fn run_in_room<T, F>(
        self: &Arc<Self>,
        expected: Expected,
        wait_max: Duration,
        mut operation: impl FnMut() -> F,
    ) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let mut room = self.first_room(expected);
        let mut deadline = None;
        loop {
            let mut bytes = room.bytes;
            let budget = Budget::with(self, room);
            self.start_in_turn().await;
            let error = match budget.run(async { operation().await }).await {
                Ok(result) => return Ok(result),
                Err(error) => error,
            };
            let Some(needed) = error.needed_room() else {
                return Err(error);
            };
            if error.maybe_applied() {
                return Err(error.with_detail(Detail::None));
            }
            let deadline = *deadline.get_or_insert_with(|| self.shared.env.deadline(wait_max));
            // Otherwise another member was short of room, or this room is the largest. The same size is tried again.
            let grows = needed > 0 && bytes < usize::MAX;
            if grows {
                bytes = self.room_after(bytes, needed);
            }
            room = Box::pin(self.wait_for_room(bytes, grows, deadline)).await?;
        }
    }

    /// Runs the request of a member that has this much room for the results. It never waits for room, because two
    /// members could wait for each other. It takes what there is, and the sender's port repeats it if necessary.
    pub async fn run_for_member<F: Future>(self: &Arc<Self>, bytes: usize, future: F) -> F::Output {
        let mut room = self.room_up_to(bytes, usize::MAX);
        room.is_short = room.bytes < bytes;
        self.start_in_turn().await;
        Budget::with(self, room).run(future).await
    }

    async fn start_in_turn(&self) {
        if self.is_turn_over() {
            Box::pin(self.turn()).await;
        }
        self.work(REQUEST_WORK);
    }

    /// The room for the pages of a scan.
    pub(crate) fn scan_room(&self) -> usize {
        self.bytes_max() / 16
    }

    /// A room that needs no wait. An idle client gets a spare one, so that most values are read only once.
    fn first_room(self: &Arc<Self>, expected: Expected) -> Room {
        let results = self.usage.results.load(Relaxed);
        // A sixteenth of the free part of an eighth of the account, so it shrinks as the results of the client grow.
        let spare = (self.bytes_max() / 8).saturating_sub(results) / 16;
        let bytes = match expected {
            Expected::Nothing => ROOM_MIN,
            Expected::Replies(count) => {
                let further = (count.saturating_sub(1) * BATCH_ROOM_STEP).min(BATCH_ROOM_MAX);
                spare.clamp(ROOM_MIN, SPARE_ROOM_MAX) + further
            }
            Expected::Pages => self.scan_room(),
        };
        self.room_up_to(bytes, (self.bytes_max() / 3).saturating_sub(results))
    }

    /// Reserves these bytes, or fewer if they are not free or cost more than `charge_max`.
    fn room_up_to(self: &Arc<Self>, mut bytes: usize, charge_max: usize) -> Room {
        let mut charge = self.results();
        while self.cost(bytes) > charge_max || !charge.try_set(self.cost(bytes)) {
            bytes = (bytes / GROWTH).clamp(ROOM_MIN, self.bytes_max() / 2);
        }
        Room::new(bytes, charge, None)
    }

    /// The room that follows one in which results of `needed` bytes did not fit. It is larger than that, because
    /// the request ended before it had read all results.
    fn room_after(&self, bytes: usize, needed: usize) -> usize {
        let half = self.bytes_max() / 2;
        if bytes >= half || needed > half {
            return usize::MAX;
        }
        (needed + SMALL_BYTES).max(bytes * GROWTH).min(half)
    }

    /// The charge for a room, at most three quarters of the account. That of the request covers `ROOM_MIN`.
    fn cost(&self, bytes: usize) -> usize {
        bytes.saturating_sub(ROOM_MIN).min(self.bytes_max() / 4 * 3)
    }

    /// Waits in order for parts of the account, and then until the charge fits. Unless the room `grows`, it first
    /// pauses, so that the member that had no room can free some.
    async fn wait_for_room(
        self: &Arc<Self>,
        bytes: usize,
        grows: bool,
        deadline: Deadline,
    ) -> Result<Room> {
        let env = &self.shared.env;
        let part_bytes = self.bytes_max() / 2 / PARTS as usize;
        let parts = u32::try_from(bytes.div_ceil(part_bytes)).unwrap_or(PARTS);
        // Even the largest room leaves some parts to others.
        let parts = parts.min(PARTS / 8 * 7);
        let reserve = async {
            if !grows {
                env.sleep(Backoff::jitter(MEMBER_PAUSE, env)).await;
            }
            let parts = Arc::clone(&self.parts).acquire_many_owned(parts).await;
            let mut charge = self.results();
            while !charge.try_set(self.cost(bytes)) {
                env.sleep(POLL_INTERVAL).await;
            }
            Room::new(bytes, charge, parts.ok())
        };
        tokio::select! {
            biased;
            room = reserve => Ok(room),
            () = env.sleep(deadline.remaining()) => {
                self.shared.refused.fetch_add(1, Relaxed);
                Err(self.refusal())
            }
        }
    }
}
