//! The commands that count, list, revive, delete and restore the jobs of a queue.

use bytes::Bytes;

use super::{Queue, TIMERS_MAX, Timer};
use crate::call::Call;
use crate::job_notes::JobNotes;
use crate::packed::{Inner, pack, suffix, unpack};
use crate::reply::{Done, Reply};
use crate::view::{Expiry, View};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::inner;

/// The most dead jobs in a reply, and the bytes of values after which it ends.
const DEAD_JOBS_MAX: usize = 1_000;
const DEAD_BYTES_MAX: usize = 1 << 20;
/// The most jobs that one command deletes, and the bytes of values after which it ends.
const DELETED_MAX: u64 = 256;
const DELETED_BYTES_MAX: usize = 1 << 20;
/// The error of a dead job whose last lease has ended.
const LEASE_ENDED: &str = "the claim has expired: its worker has died, hung or lost its connection";

/// The reply has the numbers of waiting, claimed and dead jobs, and the age of the oldest ready one in milliseconds.
pub(crate) fn stats(view: &mut dyn View, call: &Call) -> Done {
    let mut queue = Queue::load(view, call)?;
    if !queue.settle()? {
        return Ok(Reply::Null);
    }
    let first_fresh = queue.first_fresh()?.map_or(u64::MAX, |([due, _], _)| due);
    let oldest = queue
        .due_timers()?
        .iter()
        .map(|timer| timer.id[0])
        .fold(first_fresh, u64::min);
    let Queue {
        fresh,
        timers,
        claimed,
        dead,
        ..
    } = queue;
    let waiting = fresh.saturating_add(timers).saturating_sub(claimed);
    Ok(Reply::Bulk(pack([
        waiting,
        claimed,
        dead,
        queue.now.saturating_sub(oldest),
    ])))
}

/// The second argument has the id after which to begin, and a limit. The reply has two items for each job, as that of
/// `claim`.
pub(crate) fn dead_jobs(view: &mut dyn View, call: &Call) -> Done {
    let [due, number, limit] = unpack(call.argument(1))?;
    let mut queue = Queue::load(view, call)?;
    let Some(limit) = usize::try_from(limit)
        .ok()
        .filter(|limit| (1..=DEAD_JOBS_MAX).contains(limit))
    else {
        return Err(Error::invalid(format!(
            "limit={limit} is not between 1 and {DEAD_JOBS_MAX}"
        ))
        .into());
    };
    if !queue.settle()? {
        return Ok(Reply::Null);
    }
    let mut replies = Vec::new();
    let mut bytes = 0;
    for (id @ [due, number], attempts) in queue.following(Inner::Dead, [due, number], limit)? {
        let [attempts, has_expired] = unpack(&attempts)?;
        let mut notes = JobNotes::decode(&queue.notes(id)?);
        if has_expired == 1 {
            notes.error = Some(LEASE_ENDED.to_owned());
        }
        let head = [pack([due, number, attempts]), notes.encode()].concat();
        let job = queue.view.get(&Inner::Job.key(queue.name, id)?)?;
        let value = job.map(|job| job.value).unwrap_or_default();
        bytes += head.len() + value.len();
        replies.extend([head.into(), value].map(Reply::Bulk));
        if bytes >= DEAD_BYTES_MAX {
            break;
        }
    }
    Ok(Reply::Array(replies))
}

/// The second argument has the id, and 1 to deliver the job again or 0 to delete it. The reply is 1 if it was dead.
pub(crate) fn revive(view: &mut dyn View, call: &Call) -> Done {
    let [due, number, again] = unpack(call.argument(1))?;
    let mut queue = Queue::load(view, call)?;
    let id = [due, number];
    let key = Inner::Dead.key(queue.name, [due, number])?;
    if !queue.settle()? {
        return Ok(Reply::Null);
    }
    if queue.view.get(&key)?.is_none() {
        return Ok(Reply::Integer(0));
    }
    queue.view.delete(&key)?;
    queue.dead = queue.dead.saturating_sub(1);
    if again == 0 {
        queue.delete_job(id)?;
    } else {
        queue.set_timer(Timer {
            at: queue.now,
            id,
            attempts: 0,
            attempts_max: 0,
            stops: 0,
        })?;
        queue.announce(queue.now)?;
    }
    queue.store()?;
    Ok(Reply::Integer(1))
}

/// The reply is the number of deleted jobs. It is 0 once the queue is gone.
pub(crate) fn delete(view: &mut dyn View, call: &Call) -> Done {
    let (deleted, _) = delete_jobs(view, call.key(), DELETION_START)?;
    Ok(Reply::count(deleted))
}

/// How far a deletion of jobs is: the last serial number that it deletes, and the id after which it goes on.
type Deletion = [u64; 3];
/// A deletion of the jobs that a queue has now.
pub const DELETION_START: Deletion = [u64::MAX, 0, 0];

/// Deletes some jobs of a queue. Returns their number, and how to go on. It passes fresh jobs that were pushed after its
/// start, so that it ends at any rate of pushes.
pub(crate) fn delete_jobs(
    view: &mut dyn View,
    name: &Bytes,
    [serial, due, number]: Deletion,
) -> Result<(u64, Option<Deletion>)> {
    let mut queue = Queue::named(view, name)?;
    let serial_max = serial.min(queue.serial);
    let mut deleted = 0;
    let mut passed = 0;
    let mut bytes = 0;
    let mut after = queue.head.max([due, number]);
    let mut timers = queue.timers_between([queue.floor, 0, 0], u64::MAX)?;
    let mut dead = queue.following(Inner::Dead, [0, 0], TIMERS_MAX)?;
    let mut has_more = timers.len() == TIMERS_MAX || dead.len() == TIMERS_MAX;
    loop {
        if deleted + passed >= DELETED_MAX || bytes >= DELETED_BYTES_MAX {
            has_more = true;
            break;
        }
        let id = if let Some(timer) = timers.pop() {
            queue.clear_timer(timer)?;
            queue
                .view
                .delete(&Inner::Lease.key(queue.name, timer.id)?)?;
            timer.id
        } else if let Some((id, _)) = dead.pop() {
            queue.dead = queue.dead.saturating_sub(1);
            queue.view.delete(&Inner::Dead.key(queue.name, id)?)?;
            id
        } else if let Some((id @ [due, number], value)) =
            queue.following(Inner::Job, after, 1)?.pop()
        {
            if number > serial_max {
                after = [due, u64::MAX];
                passed += 1;
                bytes += value.len();
                continue;
            }
            queue.fresh = queue.fresh.saturating_sub(1);
            after = id;
            id
        } else {
            break;
        };
        let key = Inner::Job.key(queue.name, id)?;
        bytes += queue.view.get(&key)?.map_or(0, |job| job.value.len());
        queue.delete_job(id)?;
        deleted += 1;
    }
    if deleted == 0 && after == queue.head {
        queue.view.delete(&queue.key)?;
    } else {
        queue.store()?;
    }
    let [due, number] = after;
    Ok((deleted, has_more.then_some([serial_max, due, number])))
}

/// Adds a job of a backup, or the mark of a dead one, which must come before its job. A job keeps its id, so a
/// repetition finds it.
pub(crate) fn restore_job(view: &mut dyn View, call: &Call) -> Done {
    let key = call.key();
    let value = call.argument(1);
    let Some(name) = inner::name(key) else {
        return Ok(Reply::Ok);
    };
    let name = key.slice_ref(name);
    let mut queue = Queue::named(view, &name)?;
    let [due, mut number] = suffix(key)?;
    while let Some(job) = queue.view.get(&Inner::Job.key(&name, [due, number])?)? {
        if Inner::Dead.has(key) || job.value == value {
            return Ok(Reply::Ok);
        }
        // Both queues have used this id. A large step avoids the numbers of the jobs that were pushed after it.
        number = number.wrapping_add(1 << 32);
    }
    let id = [due, number];
    let is_dead = queue.view.get(&Inner::Dead.key(&name, id)?)?.is_some();
    if Inner::Dead.has(key) {
        // A job after the head cannot be dead, so it gets new attempts.
        if is_dead || id > queue.head {
            return Ok(Reply::Ok);
        }
        queue.dead = queue.dead.saturating_add(1);
        queue
            .view
            .put(&Inner::Dead.key(&name, id)?, value.clone(), Expiry::Never)?;
    } else {
        queue
            .view
            .put(&Inner::Job.key(&name, id)?, value.clone(), Expiry::Never)?;
        if id > queue.head {
            queue.fresh = queue.fresh.saturating_add(1);
        } else if !is_dead {
            queue.set_timer(Timer {
                at: queue.now,
                id,
                attempts: 0,
                attempts_max: 0,
                stops: 0,
            })?;
        }
        queue.announce(due)?;
    }
    queue.serial = queue.serial.max(number);
    queue.store()?;
    Ok(Reply::Ok)
}
