//! The table of requests that wait for a response, each with its callback and deadline. Removing an entry
//! returns its callback, so each callback runs once, and outside the lock. Ids contain a time stamp and a
//! generation, so that a late response never matches a newer request.

use super::lateness::ID_BITS;
use super::response::Response;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::Result;

/// The callback of a request. It runs once, on the thread that delivers the result, and must be short.
pub type Done = Box<dyn FnOnce(Result<Response>) + Send>;

/// Number of id bits for the slot index. The generation uses the bits between the index and the time stamp.
const INDEX_BITS: u32 = 24;
/// Maximum number of pending requests per connection.
const SLOTS_MAX: u32 = 1 << INDEX_BITS;
const GENERATIONS: u64 = 1 << (ID_BITS - INDEX_BITS);

#[derive(Default)]
struct Slot {
    /// The id of the current or the last request in this slot.
    id: u64,
    generation: u64,
    /// The count of responses when that request was added.
    responses: u64,
    entry: Option<(Deadline, Done)>,
}

/// The pending requests of one connection.
#[derive(Default)]
pub(super) struct Pending {
    slots: Vec<Slot>,
    free: Vec<u32>,
    /// When the sweeper runs next. A request with an earlier deadline must wake it.
    armed: Option<Deadline>,
    closed: bool,
    /// Counts the responses.
    responses: u64,
    /// The earliest request that has expired without any response since it was added.
    pub(super) unheard: Option<u64>,
}

/// The result of adding a request.
pub(super) enum Inserted {
    /// The request was added. If `wake` is set, the sweeper must be woken for its deadline.
    Waiting { id: u64, wake: bool },
    /// Too many requests are pending.
    Full(Done),
    /// The connection has ended.
    Closed(Done),
}

impl Pending {
    /// Number of pending requests.
    pub(super) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Adds a request. `stamp` is the time stamp for its id.
    pub(super) fn insert(
        &mut self,
        stamp: u64,
        deadline: Deadline,
        done: Done,
        requests_max: u32,
    ) -> Inserted {
        if self.closed {
            return Inserted::Closed(done);
        }
        let Ok(next) = u32::try_from(self.slots.len()) else {
            return Inserted::Full(done);
        };
        let index = match self.free.pop() {
            Some(index) => index,
            None if next >= requests_max.min(SLOTS_MAX) => return Inserted::Full(done),
            None => {
                self.slots.push(Slot::default());
                next
            }
        };
        let slot = slot_mut(&mut self.slots, index).expect("the free list names slots");
        slot.entry = Some((deadline, done));
        slot.generation = (slot.generation + 1) % GENERATIONS;
        let id = stamp | slot.generation << INDEX_BITS | u64::from(index);
        slot.id = id;
        slot.responses = self.responses;
        let wake = self.armed.is_none_or(|armed| deadline < armed);
        if wake {
            self.armed = Some(deadline);
        }
        Inserted::Waiting { id, wake }
    }

    /// Removes the request with this id. Returns `None` if it is no longer pending.
    pub(super) fn take(&mut self, id: u64) -> Option<Done> {
        self.responses += 1;
        self.unheard = None;
        let index = u32::try_from(id % u64::from(SLOTS_MAX)).ok()?;
        let slot = slot_mut(&mut self.slots, index).filter(|slot| slot.id == id)?;
        let (_, done) = slot.entry.take()?;
        self.free.push(index);
        Some(done)
    }

    /// Removes all expired requests. Also returns the next deadline.
    pub(super) fn expire(&mut self, now: Deadline) -> (Vec<Done>, Option<Deadline>) {
        let mut expired = Vec::new();
        let mut next: Option<Deadline> = None;
        for (index, slot) in (0..).zip(&mut self.slots) {
            match &slot.entry {
                Some((deadline, _)) if *deadline <= now => {
                    if let Some((_, done)) = slot.entry.take() {
                        expired.push(done);
                    }
                    if slot.responses == self.responses {
                        self.unheard = Some(self.unheard.unwrap_or(u64::MAX).min(slot.id));
                    }
                    self.free.push(index);
                }
                Some((deadline, _)) => {
                    next = Some(next.map_or(*deadline, |next| next.min(*deadline)));
                }
                None => {}
            }
        }
        self.armed = next;
        (expired, next)
    }

    /// Removes all requests and rejects new ones.
    pub(super) fn close(&mut self) -> Vec<Done> {
        self.closed = true;
        self.free = Vec::new();
        let slots = std::mem::take(&mut self.slots);
        slots
            .into_iter()
            .filter_map(|slot| slot.entry)
            .map(|(_, done)| done)
            .collect()
    }
}

fn slot_mut(slots: &mut [Slot], index: u32) -> Option<&mut Slot> {
    slots.get_mut(usize::try_from(index).ok()?)
}
