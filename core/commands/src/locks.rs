//! Locks and semaphores. Each permit is a record that names its holder, and ends once its time has elapsed. The first
//! one has the key of the lock. Waiters get the permits in the order of their arrival.
//!
//! The arguments are the key, the holder, and packed numbers that begin with the number of permits.

use bytes::Bytes;

use super::call::Call;
use super::lines::Ticket;
use super::packed::{Inner, unpack};
use super::reply::{Done, Reply, Stop};
use super::view::{Expiry, FoundValue, View};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::planted;

/// The start of each holder. It distinguishes locks from other values.
pub const LOCK_MARK: &[u8] = b"lock:";
/// The most permits of a semaphore. Each request reads all of them.
pub const PERMITS_MAX: u32 = 1_024;
/// The shortest time until a waiter looks at a permit again, in milliseconds. Its end is only an estimate.
const RECHECK_MS: u64 = 20;

/// The keys of all permits, with their values.
fn permits(view: &mut dyn View, key: &Bytes, count: u64) -> Result<Vec<(Bytes, Option<FoundValue>)>> {
    if !(1..=u64::from(PERMITS_MAX)).contains(&count) {
        return Err(Error::invalid(format!("permits={count} is not between 1 and {PERMITS_MAX}")));
    }
    let read = |number| {
        let key = if number == 0 { key.clone() } else { Inner::Permit.key(key, [number])? };
        view.get(&key).map(|found| (key, found))
    };
    (0..count).map(read).collect()
}

/// Refuses the transaction if the holder already has a permit, or if the key has another value. Otherwise the reply
/// is OK, or the first permit and the waiter's place. The ticket is the fourth argument.
pub(crate) fn acquire(view: &mut dyn View, call: &Call) -> Done {
    let (key, holder, ticket) = (call.key(), call.argument(1), Ticket::unpack(call.argument(3))?);
    let [count, waits] = unpack(call.argument(2))?;
    let (all, now_ms) = (permits(view, key, count)?, view.now_ms());
    let taken = || all.iter().filter_map(|(_, found)| found.as_ref());
    if let Some(found) = taken().find(|found| found.value == holder || !found.value.starts_with(LOCK_MARK)) {
        view.lines()?.remove(ticket);
        return Err(Stop::Refused(Some(found.clone())));
    }
    let (free, lines) = (all.len() - taken().count(), view.lines()?);
    let is_next = lines.ahead(key, ticket).take(free).count() < free;
    planted!(NewcomersOvertake => let is_next = true);
    let end_ms = taken().filter_map(|found| found.expires).min().unwrap_or(u64::MAX);
    let (reply, free) = match all.iter().find(|(_, found)| found.is_none() && is_next) {
        Some((permit, _)) => {
            lines.remove(ticket);
            view.put(permit, holder.clone(), call.expiry)?;
            (Reply::Ok, free - 1)
        }
        None => {
            let place = lines.join(key, ticket, waits != 0, now_ms)?;
            (Reply::Array(vec![Reply::found(taken().next().cloned()), place]), free)
        }
    };
    let lines = view.lines()?;
    lines.signal_first(key, free);
    // A clock that has gone back must not postpone the next look by more than the ttl.
    let ttl_ms = if let Expiry::ElapsedMs(ttl_ms) = call.expiry { ttl_ms } else { 0 };
    lines.set_alarm(key, end_ms.saturating_sub(now_ms).min(ttl_ms).max(RECHECK_MS));
    Ok(reply)
}

/// The key of the holder's permit, and the number of free ones. Refuses the transaction unless the permit has the
/// version in the arguments.
fn own_permit(view: &mut dyn View, call: &Call) -> Result<(Bytes, usize), Stop> {
    let [count, version] = unpack(call.argument(2))?;
    let mut all = permits(view, call.key(), count)?;
    let free = all.iter().filter(|(_, found)| found.is_none()).count();
    let own =
        all.iter().position(|(_, found)| found.as_ref().is_some_and(|one| one.value == call.argument(1)));
    match all.swap_remove(own.unwrap_or(0)) {
        (permit, Some(found)) if own.is_some() && found.version.0 == version => Ok((permit, free)),
        (_, found) => Err(Stop::Refused(found)),
    }
}

pub(crate) fn renew(view: &mut dyn View, call: &Call) -> Done {
    let (permit, _) = own_permit(view, call)?;
    view.put(&permit, call.argument(1).clone(), call.expiry)?;
    Ok(Reply::Ok)
}

pub(crate) fn release(view: &mut dyn View, call: &Call) -> Done {
    let (permit, free) = own_permit(view, call)?;
    view.delete(&permit)?;
    view.lines()?.signal_first(call.key(), free + 1);
    Ok(Reply::Ok)
}
