//! The limits of the running request: a number of bytes for its results, and a turn for its work. A port sets them
//! for each request of a client. The node's own process and background work have no budget, and no limits.

use std::sync::Arc;

use bytes::Bytes;
use tokio_util::either::Either;

use crate::Settings;
use crate::account::{Account, Charge, Principal, Room};
use crate::error::Result;

/// The memory of the structures around one key or argument.
pub const ITEM_BYTES: usize = 128;
/// The memory of the position of a scan in one partition, without its keys.
pub const CURSOR_BYTES: usize = 512;
/// The work of decoding a frame, or of running a step or an operation, in bytes.
pub const REQUEST_WORK: usize = 256;
/// The work of finding or electing the leader of a shard, in bytes. One request can ask that for all shards.
pub const ELECTION_WORK: usize = 64 << 10;

tokio::task_local! {
    static BUDGET: Budget;
}

/// The limits of a request. Its room stays reserved as long as a clone exists.
#[derive(Clone, Debug)]
pub struct Budget {
    account: Arc<Account>,
    /// `None` between the operations of a connection.
    room: Option<Arc<Room>>,
}

impl Budget {
    /// A budget that only limits work.
    #[must_use]
    pub fn of(account: Arc<Account>) -> Self {
        Self {
            account,
            room: None,
        }
    }

    pub(crate) fn with(account: &Arc<Account>, room: Room) -> Self {
        Self {
            account: Arc::clone(account),
            room: Some(Arc::new(room)),
        }
    }

    /// The budget of the running request, if it has one.
    #[must_use]
    #[inline]
    pub fn current() -> Option<Self> {
        BUDGET.try_with(Self::clone).ok()
    }

    /// The client.
    #[must_use]
    pub fn principal(&self) -> Principal {
        self.account.principal()
    }

    /// The bytes that results may still have, if the port has reserved a room.
    #[must_use]
    pub fn room(&self) -> Option<usize> {
        self.room.as_deref().map(Room::left)
    }

    /// Runs a future with this budget. Tasks that it spawns have none.
    pub fn run<F: Future>(self, future: F) -> impl Future<Output = F::Output> {
        BUDGET.scope(self, future)
    }

    /// Calls a function with a budget, if there is one.
    pub fn enter<T>(budget: Option<Self>, function: impl FnOnce() -> T) -> T {
        match budget {
            Some(budget) => BUDGET.sync_scope(budget, function),
            None => function(),
        }
    }
}

/// The client of the running request.
#[must_use]
#[inline]
pub fn client() -> Option<Principal> {
    BUDGET.try_with(Budget::principal).ok()
}

/// Counts work: bytes that were read, copied or compared.
#[inline]
pub fn work(bytes: usize) {
    let _outside = BUDGET.try_with(|budget| budget.account.work(bytes));
}

/// Whether the client has to call `turn` before its next work.
#[must_use]
#[inline]
pub fn is_turn_over() -> bool {
    BUDGET
        .try_with(|budget| budget.account.is_turn_over())
        .unwrap_or(false)
}

/// Lets other clients run if this one has had its turn. Call it in every loop whose length a client chooses.
pub async fn turn() {
    if is_turn_over()
        && let Some(budget) = Budget::current()
    {
        Box::pin(budget.account.turn()).await;
    }
}

/// The bytes that results may still have. `usize::MAX` if there is no limit.
fn room() -> usize {
    let room = BUDGET.try_with(Budget::room).ok().flatten();
    room.unwrap_or(usize::MAX)
}

/// Whether the running request has a room.
#[must_use]
pub fn is_in_room() -> bool {
    BUDGET
        .try_with(|budget| budget.room.is_some())
        .unwrap_or(false)
}

/// Whether the port has reserved room for a large result. It has no room for two of them at once.
#[must_use]
pub fn expects_large_result() -> bool {
    BUDGET
        .try_with(|budget| budget.room.as_deref().is_some_and(Room::has_grown))
        .unwrap_or(false)
}

/// Takes the size of a result from the room. Call it right after the read, before any wait or write.
///
/// # Errors
/// `Overloaded` with `Detail::NoRoom`. Drop the result and pass this error on. The port then runs the request again.
pub fn take(bytes: usize) -> Result<()> {
    let take = |budget: &Budget| {
        budget.account.work(bytes);
        budget.room.as_ref().map_or(Ok(()), |room| room.take(bytes))
    };
    BUDGET.try_with(take).unwrap_or(Ok(()))
}

/// Runs `parts` of the `all` parts of a request in their share of the remaining room. Their results are not taken
/// from the whole room.
pub fn share<F: Future>(parts: usize, all: usize, future: F) -> impl Future<Output = F::Output> {
    let share = |budget: &Budget| {
        let room = budget.room.as_ref()?.share(parts, all);
        Some(Budget::with(&budget.account, room))
    };
    match BUDGET.try_with(share).ok().flatten() {
        Some(budget) => Either::Left(budget.run(future)),
        None => Either::Right(future),
    }
}

/// Keeps the room reserved as long as these bytes exist. For a result that outlives its request.
#[must_use]
pub fn outlive(bytes: Bytes) -> Bytes {
    struct Outliving {
        bytes: Bytes,
        _budget: Budget,
    }

    impl AsRef<[u8]> for Outliving {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }

    match Budget::current() {
        Some(budget) => Bytes::from_owner(Outliving {
            bytes,
            _budget: budget,
        }),
        None => bytes,
    }
}

/// Returns an empty charge for state that a member keeps between the requests of a client, such as the session of a
/// feed. No room can cover that.
#[must_use]
pub fn charge_for_state() -> Option<Charge> {
    BUDGET.try_with(|budget| budget.account.input()).ok()
}

/// The size of each of several lists that make up a page, so that all fit into the memory and the room.
#[must_use]
pub fn page_bytes(settings: &Settings, lists: usize) -> u32 {
    const LIST_BYTES_MIN: u64 = 64 << 10;
    const LIST_BYTES_MAX: u32 = 4 << 20;
    // A page does not grow with its room, which has grown for a large value.
    let scan_room = BUDGET
        .try_with(|budget| budget.account.scan_room())
        .unwrap_or(usize::MAX);
    // The rest is for the keys that a list reads ahead, and for the encoded page.
    let page = room().min(scan_room) / 4;
    let list = settings.memory().page.min(page as u64) / lists.max(1) as u64;
    u32::try_from(list.max(LIST_BYTES_MIN)).map_or(LIST_BYTES_MAX, |list| list.min(LIST_BYTES_MAX))
}

/// Whether a member's list for a page leaves out a value, and ends with its key. The coordinator then reads
/// this value by itself. Otherwise a client's page would hold a large value of each member.
#[must_use]
pub fn is_left_out(value_bytes: usize, list_bytes_max: usize) -> bool {
    value_bytes > list_bytes_max && client().is_some()
}

/// Runs a read of the disk, whose size nobody knows before. More threads give a client no more memory.
pub fn read_disk<T>(read: impl FnOnce() -> T) -> T {
    match BUDGET.try_with(|budget| Arc::clone(&budget.account)) {
        Ok(account) => account.read_disk(read),
        Err(_) => read(),
    }
}

/// The permission to read the disk on another thread. Such a read continues after its client has gone.
#[derive(Debug)]
pub struct Aside {
    budget: Option<Budget>,
    _charge: Option<Charge>,
}

impl Aside {
    /// Returns `None` if the client is busy. It then reads on this thread, in its turn.
    #[must_use]
    pub fn permit() -> Option<Self> {
        let budget = Budget::current();
        let charge = match &budget {
            Some(budget) => Some(budget.account.charge_for_read()?),
            None => None,
        };
        Some(Self {
            budget,
            _charge: charge,
        })
    }

    /// Runs the read with the budget of its request.
    pub fn run<T>(self, read: impl FnOnce() -> T) -> T {
        Budget::enter(self.budget.clone(), read)
    }
}
