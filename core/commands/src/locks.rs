//! Locks and semaphores. Each permit is a record that names its holder, and ends once its time has elapsed. The first
//! one has the key of the lock. Waiters get the permits in the order of their arrival.
//!
//! The arguments are the key, the holder, and packed numbers that begin with the number of permits.

use bytes::Bytes;

use super::call::Call;
use super::lines::Ticket;
use super::packed::{Inner, pack, unpack};
use super::reply::{Done, Reply, Stop};
use super::strings::put_string;
use super::view::{Expiry, FoundValue, View};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::{inner, planted};

/// The start of each holder. It distinguishes locks from other values.
pub const LOCK_MARK: &[u8] = b"lock:";
/// The most permits of a semaphore. Each request reads all of them.
pub const PERMITS_MAX: u32 = 1_024;
/// The shortest time until a waiter looks at a permit again, in milliseconds. Its end is only an estimate.
const RECHECK_MS: u64 = 20;
/// The width of a semaphore outlasts its permits by at least this many milliseconds.
const WIDTH_MARGIN_MS: u64 = 3_600_000;

/// The permits of a lock. Holders may disagree about their number, so a record has the *width*: how many to read.
struct Permits {
    /// The key of each, and its value if it is taken.
    records: Vec<(Bytes, Option<FoundValue>)>,
    /// The number that the caller allows.
    count: u64,
    /// The stored width, and when its record expires. Without a record, they are 1 and 0.
    width: u64,
    width_expires_ms: u64,
}

impl Permits {
    fn load(view: &mut dyn View, key: &Bytes, count: u64) -> Result<Self> {
        if !(1..=u64::from(PERMITS_MAX)).contains(&count) {
            return Err(Error::invalid(format!(
                "permits={count} is not between 1 and {PERMITS_MAX}"
            )));
        }
        let mut permits = Self {
            records: Vec::new(),
            count,
            width: 1,
            width_expires_ms: 0,
        };
        // A longer key cannot be that of a semaphore.
        if let Ok(width_key) = Inner::Permit.key(key, [0])
            && let Some(found) = view.get(&width_key)?
        {
            [permits.width] = unpack(&found.value)?;
            permits.width_expires_ms = found.expires.unwrap_or(0);
        }
        for number in 0..permits.width.clamp(count, PERMITS_MAX.into()) {
            let key = if number == 0 {
                key.clone()
            } else {
                Inner::Permit.key(key, [number])?
            };
            let found = view.get(&key)?;
            permits.records.push((key, found));
        }
        Ok(permits)
    }

    fn taken(&self) -> impl Iterator<Item = &FoundValue> {
        self.records.iter().filter_map(|(_, found)| found.as_ref())
    }

    fn free(&self) -> usize {
        usize::try_from(self.count)
            .unwrap_or(0)
            .saturating_sub(self.taken().count())
    }

    /// Gives a permit to the holder of a call, and lets the width cover it.
    fn store(&self, view: &mut dyn View, permit: &Bytes, call: &Call) -> Result<()> {
        view.put(permit, call.argument(1).clone(), call.expiry)?;
        let needed_ms = view
            .now_ms()
            .saturating_add(ttl_ms(call))
            .saturating_add(WIDTH_MARGIN_MS);
        // Every request reads the first permit, so that one needs no width.
        let is_first = permit == call.key();
        let is_covered = self.width >= self.count && self.width_expires_ms >= needed_ms;
        if is_first || is_covered {
            return Ok(());
        }
        let last_taken = self
            .records
            .iter()
            .rposition(|(_, found)| found.is_some())
            .unwrap_or(0);
        let width = self.count.max(last_taken as u64 + 1);
        // The second margin lets renewals skip this write until it has passed.
        let expiry = Expiry::AtMs(
            needed_ms
                .saturating_add(WIDTH_MARGIN_MS)
                .max(self.width_expires_ms),
        );
        view.put(&Inner::Permit.key(call.key(), [0])?, pack([width]), expiry)
    }
}

fn ttl_ms(call: &Call) -> u64 {
    if let Expiry::ElapsedMs(ttl_ms) = call.expiry {
        ttl_ms
    } else {
        0
    }
}

/// Takes a permit, or a place in the line. The ticket is the fourth argument.
///
/// The reply is OK, or the first taken permit and the waiter's place (see `Lines::join`). Both are null if the lock is
/// for computing a value that exists.
///
/// Refuses the transaction if the key has a value that is not a lock, or if the holder already has a permit. The
/// refusal carries the record, so a holder that has missed a reply learns the version of its permit.
pub(crate) fn acquire(view: &mut dyn View, call: &Call) -> Done {
    let key = call.key();
    let ticket = Ticket::unpack(call.argument(3))?;
    let [count, waits] = unpack(call.argument(2))?;
    let computed_key = if Inner::Computing.has(key) {
        inner::name(key)
    } else {
        None
    };
    if let Some(name) = computed_key
        && view.get(&key.slice_ref(name))?.is_some()
    {
        view.lines()?.remove(ticket);
        return Ok(Reply::Array(vec![Reply::Null, Reply::Null]));
    }
    let permits = Permits::load(view, key, count)?;
    let is_obstacle = |found: &&FoundValue| {
        found.value == call.argument(1) || !found.value.starts_with(LOCK_MARK)
    };
    if let Some(found) = permits.taken().find(is_obstacle) {
        view.lines()?.remove(ticket);
        return Err(Stop::Refused(Some(found.clone())));
    }
    let now_ms = view.now_ms();
    let mut free = permits.free();
    let lines = view.lines()?;
    // All waiters for a computed value want the same result, so any of them may compute it.
    let is_next = computed_key.is_some() || lines.ahead(key, ticket).take(free).count() < free;
    planted!(NewcomersOvertake => let is_next = true);
    let reply = match permits.records.iter().find(|(_, found)| found.is_none()) {
        Some((permit, _)) if is_next && free > 0 => {
            lines.remove(ticket);
            permits.store(view, permit, call)?;
            free -= 1;
            Reply::Ok
        }
        _ => {
            let place = lines.join(key, ticket, waits != 0, now_ms)?;
            Reply::Array(vec![Reply::found(permits.taken().next().cloned()), place])
        }
    };
    let lines = view.lines()?;
    lines.signal_first(key, free);
    let end_ms = permits
        .taken()
        .filter_map(|found| found.expires)
        .min()
        .unwrap_or(u64::MAX);
    // A clock that has gone back must not postpone the next look by more than the ttl.
    lines.set_alarm(
        key,
        end_ms
            .saturating_sub(now_ms)
            .min(ttl_ms(call))
            .max(RECHECK_MS),
    );
    Ok(reply)
}

/// The key of the holder's permit, and all permits. Refuses the transaction unless it has the version in the arguments.
fn own_permit(view: &mut dyn View, call: &Call) -> Result<(Bytes, Permits), Stop> {
    let [count, version] = unpack(call.argument(2))?;
    let permits = Permits::load(view, call.key(), count)?;
    let is_own = |found: &FoundValue| found.value == call.argument(1);
    let own = permits
        .records
        .iter()
        .find(|(_, found)| found.as_ref().is_some_and(is_own));
    match own.or(permits.records.first()).cloned().unwrap_or_default() {
        (permit, Some(found)) if is_own(&found) && found.version.0 == version => {
            Ok((permit, permits))
        }
        (_, found) => Err(Stop::Refused(found)),
    }
}

pub(crate) fn renew(view: &mut dyn View, call: &Call) -> Done {
    let (permit, permits) = own_permit(view, call)?;
    permits.store(view, &permit, call)?;
    Ok(Reply::Ok)
}

pub(crate) fn release(view: &mut dyn View, call: &Call) -> Done {
    let (permit, permits) = own_permit(view, call)?;
    view.delete(&permit)?;
    if Inner::Computing.has(&permit) {
        view.lines()?.signal_all(&permit);
    } else {
        // `permits` still counts the released one as taken.
        view.lines()?.signal_first(call.key(), permits.free() + 1);
    }
    Ok(Reply::Ok)
}

/// The arguments are the key, the value and the holder. Its lock is a lease as in memcached (Nishtala et al., 2013): a
/// delete of the key has removed it.
pub(crate) fn fill(view: &mut dyn View, call: &Call) -> Done {
    let is_absent = view.get(call.key())?.is_none();
    let lock = Inner::Computing.key(call.key(), [])?;
    if view
        .get(&lock)?
        .is_some_and(|found| found.value == call.argument(2))
    {
        view.delete(&lock)?;
        if is_absent {
            put_string(view, call.key(), call.argument(1).clone(), call.expiry)?;
        }
    }
    Ok(Reply::Ok)
}
