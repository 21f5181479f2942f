//! Job queues. Each command reads and writes a few inner records, however long the queue is. See decision 0056.
//!
//! Jobs are sorted by their id: the time at which they are due, and a serial number. The *head* is the last job that
//! was claimed for the first time. Each job up to it is done, dead, or has a *timer*, which says when to look at it
//! again. A claim has a lease, which ends by elapsed time as a lock does. So a wrong clock never lets two hold a job.

mod upkeep;

pub use upkeep::DELETION_START;
pub(crate) use upkeep::{dead_jobs, delete, delete_jobs, restore_job, revive, stats};

use bytes::Bytes;

use super::call::Call;
use super::job_notes::JobNotes;
use super::lines::Ticket;
use super::packed::{Inner, pack, suffix, unpack};
use super::reply::{Done, Reply, Stop};
use super::view::{Expiry, FoundValue, View};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::planted;

/// The id of a job: when it is due by the clock of its queue, and a serial number. Each queue begins these at a
/// random number of 62 bits, so the jobs of other queues and clusters have other ids.
type Id = [u64; 2];

/// The longest delay: 3,660 days.
const DELAY_MS_MAX: u64 = 3_660 * 86_400_000;
/// The most timers that one command handles.
const TIMERS_MAX: usize = 128;
/// How often a waiting worker looks for leases that have ended, in milliseconds. To find the next timer instead, it
/// would have to pass those of all finished jobs.
const RECHECK_MS: u64 = 500;
/// A claim that finds no job stores how far it has read the timers after this many milliseconds.
const FLOOR_MS: u64 = 10_000;
/// How long the record of an empty queue stays, in milliseconds.
const EMPTY_MS: u64 = 3_600_000;
/// Further stops count as attempts, because the job itself may end its workers.
const STOPS_MAX: u64 = 25;

/// The mode of a claim that no worker has asked for yet. It only takes a small job that was never claimed, and that has
/// further attempts. So a job never dies unseen.
pub const PREFETCHES: u64 = 2;
/// The log keeps the reply for such a job, so a repeated request always gets it.
const PREFETCHED_BYTES_MAX: usize = 768;

/// How a claim ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ending {
    /// The job is deleted.
    Done = 0,
    /// The job returns after a delay, unless this was its last attempt.
    Released = 1,
    /// No worker has seen the job, so the attempt does not count.
    Unseen = 2,
    /// The worker was told to stop. The job returns after a delay, and the attempt does not count.
    Stopped = 3,
}

/// Checks the delay of a job.
///
/// # Errors
/// `InvalidArgument` if it exceeds ten years.
pub fn check_delay(delay_ms: u64) -> Result<()> {
    if delay_ms > DELAY_MS_MAX {
        return Err(Error::invalid(format!(
            "delay={} s exceeds ten years: check its unit",
            delay_ms / 1_000
        )));
    }
    Ok(())
}

/// A queue during a command.
struct Queue<'a> {
    view: &'a mut dyn View,
    name: &'a Bytes,
    key: Bytes,
    /// The time by the clock of the queue: the wall clock plus `offset_ms`. It never goes back, and never stands still.
    now: u64,
    offset_ms: u64,
    /// Whether the wall clock has gone back since the last write.
    has_new_offset: bool,
    /// The serial number of the last job that was pushed.
    serial: u64,
    head: Id,
    /// No timer is earlier. Scans begin there, so they pass each deleted timer only once.
    floor: u64,
    /// No timer up to this time and id belongs to a claim.
    settled: [u64; 3],
    /// The numbers of jobs after the head, of timers, of timers that belong to a claim, and of dead jobs.
    fresh: u64,
    timers: u64,
    claimed: u64,
    dead: u64,
}

/// A job that was claimed before, and is neither done nor dead.
#[derive(Clone, Copy)]
struct Timer {
    at: u64,
    id: Id,
    attempts: u64,
    /// The `max_attempts` of its claim. 0 if it was given back.
    attempts_max: u64,
    /// How often its worker was stopped.
    stops: u64,
}

impl<'a> Queue<'a> {
    fn load(view: &'a mut dyn View, call: &'a Call) -> Result<Self> {
        Self::named(view, call.key())
    }

    fn named(view: &'a mut dyn View, name: &'a Bytes) -> Result<Self> {
        let wall_ms = view.now_ms();
        let key = Inner::Queue.key(name, [])?;
        let [
            written,
            offset_ms,
            serial,
            due,
            number,
            floor,
            fresh,
            timers,
            claimed,
            dead,
            settled @ ..,
        ] = match view.get(&key)? {
            Some(found) => unpack::<13>(&found.value)?,
            // A new queue: a random serial number of 62 bits, and the head and the floor at the present time.
            None => [
                0,
                0,
                view.random()? >> 2,
                wall_ms,
                0,
                wall_ms,
                0,
                0,
                0,
                0,
                0,
                0,
                0,
            ],
        };
        let now = wall_ms.saturating_add(offset_ms).max(written);
        let head = [due, number];
        let has_new_offset = now - wall_ms != offset_ms;
        let offset_ms = now - wall_ms;
        Ok(Self {
            view,
            name,
            key,
            now,
            offset_ms,
            has_new_offset,
            serial,
            head,
            floor,
            settled,
            fresh,
            timers,
            claimed,
            dead,
        })
    }

    fn store(&mut self) -> Result<()> {
        let Self {
            now,
            offset_ms,
            serial,
            head: [due, number],
            fresh,
            timers,
            claimed,
            dead,
            ..
        } = *self;
        let floor = if timers == 0 { now } else { self.floor };
        let is_empty = fresh == 0 && timers == 0 && dead == 0;
        let expiry = if is_empty {
            Expiry::AfterMs(EMPTY_MS)
        } else {
            Expiry::Never
        };
        let numbers = pack([
            now, offset_ms, serial, due, number, floor, fresh, timers, claimed, dead,
        ]);
        self.view.put(
            &self.key,
            [numbers, pack(self.settled)].concat().into(),
            expiry,
        )
    }

    /// The time after a delay.
    fn after(&self, delay_ms: u64) -> Result<u64> {
        check_delay(delay_ms)?;
        Ok(self.now.saturating_add(delay_ms))
    }

    /// Tells the waiting workers about a job that is ready at this time.
    fn announce(&mut self, at: u64) -> Result<()> {
        match at.saturating_sub(self.now) {
            0 => self.view.lines()?.signal(&self.key),
            delay_ms => self.view.lines()?.set_alarm(&self.key, delay_ms),
        }
        Ok(())
    }

    /// The first records of a kind after an id, with their ids.
    fn following(
        &mut self,
        kind: Inner,
        [due, number]: Id,
        limit: usize,
    ) -> Result<Vec<(Id, Bytes)>> {
        let from = kind.key(self.name, [due, number.saturating_add(1)])?;
        let found = self
            .view
            .range(&from, &kind.key(self.name, [u64::MAX])?, limit, usize::MAX)?;
        found
            .into_iter()
            .map(|(key, found)| Ok((suffix(&key)?, found.value)))
            .collect()
    }

    /// The first job after the head.
    fn first_fresh(&mut self) -> Result<Option<(Id, Bytes)>> {
        if self.fresh == 0 {
            Ok(None)
        } else {
            Ok(self.following(Inner::Job, self.head, 1)?.pop())
        }
    }

    fn due_timers(&mut self) -> Result<Vec<Timer>> {
        self.timers_between([self.floor, 0, 0], self.now)
    }

    /// The first timers from a time and an id, up to a time.
    fn timers_between(&mut self, first: [u64; 3], last_ms: u64) -> Result<Vec<Timer>> {
        if self.timers == 0 {
            return Ok(Vec::new());
        }
        let from = Inner::Timer.key(self.name, first)?;
        let to = Inner::Timer.key(self.name, [last_ms, u64::MAX])?;
        let decode = |(key, found): (Bytes, FoundValue)| {
            let [at, due, number] = suffix(&key)?;
            let [attempts, attempts_max, stops] = unpack(&found.value)?;
            Ok(Timer {
                at,
                id: [due, number],
                attempts,
                attempts_max,
                stops,
            })
        };
        self.view
            .range(&from, &to, TIMERS_MAX, usize::MAX)?
            .into_iter()
            .map(decode)
            .collect()
    }

    fn timer_key(&self, at: u64, [due, number]: Id) -> Result<Bytes> {
        Inner::Timer.key(self.name, [at, due, number])
    }

    fn set_timer(
        &mut self,
        Timer {
            at,
            id,
            attempts,
            attempts_max,
            stops,
        }: Timer,
    ) -> Result<()> {
        self.timers = self.timers.saturating_add(1);
        if attempts_max > 0 {
            self.claimed = self.claimed.saturating_add(1);
        }
        self.view.put(
            &self.timer_key(at, id)?,
            pack([attempts, attempts_max, stops]),
            Expiry::Never,
        )
    }

    fn clear_timer(&mut self, timer: Timer) -> Result<()> {
        self.timers = self.timers.saturating_sub(1);
        if timer.attempts_max > 0 {
            self.claimed = self.claimed.saturating_sub(1);
        }
        self.view.delete(&self.timer_key(timer.at, timer.id)?)
    }

    /// The encoded notes of a job, or nothing.
    fn notes(&mut self, id: Id) -> Result<Bytes> {
        let found = self.view.get(&Inner::Notes.key(self.name, id)?)?;
        Ok(found.map(|found| found.value).unwrap_or_default())
    }

    fn set_notes(&mut self, id: Id, notes: &JobNotes) -> Result<()> {
        let mut encoded = notes.encode();
        encoded.truncate(self.view.value_bytes_max());
        self.view
            .put(&Inner::Notes.key(self.name, id)?, encoded, Expiry::Never)
    }

    fn delete_job(&mut self, id: Id) -> Result<()> {
        if !self.notes(id)?.is_empty() {
            self.view.delete(&Inner::Notes.key(self.name, id)?)?;
        }
        self.view.delete(&Inner::Job.key(self.name, id)?)
    }

    /// Moves a job to the dead ones if its claim was its last attempt. Returns whether it was.
    fn bury(&mut self, timer: Timer, has_expired: bool) -> Result<bool> {
        if timer.attempts_max == 0 || timer.attempts < timer.attempts_max {
            return Ok(false);
        }
        self.dead = self.dead.saturating_add(1);
        self.view.put(
            &Inner::Dead.key(self.name, timer.id)?,
            pack([timer.attempts, has_expired.into()]),
            Expiry::Never,
        )?;
        Ok(true)
    }

    /// Clears a timer that is due, and returns whether its job is ready. Otherwise that is still claimed, or now dead.
    fn fire(&mut self, timer: Timer) -> Result<bool> {
        self.clear_timer(timer)?;
        let lease_key = Inner::Lease.key(self.name, timer.id)?;
        let lease = self.view.get(&lease_key)?;
        planted!(ClaimsIgnoreLeases => let lease = None::<FoundValue>);
        let Some(lease) = lease else {
            return Ok(!self.bury(timer, true)?);
        };
        // The worker has renewed its lease. That does not move the timer.
        let [holder, _, lease_ms] = unpack(&lease.value)?;
        let left_ms = lease
            .expires
            .unwrap_or(0)
            .saturating_sub(self.view.now_ms());
        let at = self
            .now
            .saturating_add(left_ms.max(RECHECK_MS).min(lease_ms).max(1));
        self.set_timer(Timer { at, ..timer })?;
        self.view
            .put(&lease_key, pack([holder, at, lease_ms]), Expiry::Keep)?;
        Ok(false)
    }

    /// Ends some claims whose leases have ended, as a read deletes an expired value. Returns whether none is left.
    /// Otherwise the command replies with null, and its caller repeats it.
    fn settle(&mut self) -> Result<bool> {
        if self.claimed == 0 {
            return Ok(true);
        }
        let [at, due, number] = self.settled;
        let first = [at, due, number.saturating_add(1)].max([self.floor, 0, 0]);
        let timers = self.timers_between(first, self.now)?;
        let Some(&Timer {
            at,
            id: [due, number],
            ..
        }) = timers.last()
        else {
            return Ok(true);
        };
        for timer in &timers {
            // If its lease has ended, the job waits again as if it was given back.
            if timer.attempts_max > 0 && self.fire(*timer)? {
                self.set_timer(Timer {
                    attempts_max: 0,
                    ..*timer
                })?;
            }
        }
        self.settled = [at, due, number];
        self.store()?;
        Ok(timers.len() < TIMERS_MAX)
    }

    /// Handles due timers until one has a job to deliver again. Returns it with the job's value.
    fn take_returned(&mut self, due: Vec<Timer>) -> Result<Option<(Timer, Bytes)>> {
        let is_all = due.len() < TIMERS_MAX;
        for timer in due {
            self.floor = timer.at;
            if self.fire(timer)?
                && let Some(job) = self.view.get(&Inner::Job.key(self.name, timer.id)?)?
            {
                return Ok(Some((timer, job.value)));
            }
        }
        if is_all {
            self.floor = self.now;
        }
        Ok(None)
    }

    /// The lease of a holder, and its timer. The second argument has the id of the job, and the holder. Refuses the
    /// transaction if the lease has ended.
    fn own_lease(&mut self, call: &Call) -> Result<(Bytes, Timer), Stop> {
        let [due, number, holder] = unpack(call.argument(1))?;
        let id = [due, number];
        let key = Inner::Lease.key(self.name, [due, number])?;
        let lease = self
            .view
            .get(&key)?
            .map(|found| unpack(&found.value))
            .transpose()?;
        let [_, at, _] = lease
            .filter(|[other, _, _]| *other == holder)
            .ok_or(Stop::Refused(None))?;
        let timer = self
            .view
            .get(&self.timer_key(at, id)?)?
            .ok_or(Stop::Refused(None))?;
        let [attempts, attempts_max, stops] = unpack(&timer.value)?;
        Ok((
            key,
            Timer {
                at,
                id,
                attempts,
                attempts_max,
                stops,
            },
        ))
    }
}

/// The arguments are the queue, the value, the delay in milliseconds, and perhaps a `traceparent`. The reply is the id.
pub(crate) fn push(view: &mut dyn View, call: &Call) -> Done {
    let [delay_ms] = unpack(call.argument(2))?;
    let mut queue = Queue::load(view, call)?;
    queue.serial = queue.serial.saturating_add(1);
    queue.fresh = queue.fresh.saturating_add(1);
    let due = queue.after(delay_ms)?;
    let id = [due, queue.serial];
    queue.view.put(
        &Inner::Job.key(queue.name, id)?,
        call.argument(1).clone(),
        Expiry::Never,
    )?;
    if let Some(traceparent) = call.arguments.get(3) {
        queue.set_notes(id, &JobNotes::with_trace(traceparent)?)?;
    }
    queue.store()?;
    queue.announce(due)?;
    Ok(Reply::Bulk(pack(id)))
}

/// The second argument has the holder, the lease in milliseconds, the most attempts, and 1 if the worker waits, or
/// `PREFETCHES`. The third is its ticket. The reply has the id, the attempts and the notes, and then the value. Without a job, it has null and the
/// waiter's place. It is only null if more timers are due, so that the caller has to repeat the command.
pub(crate) fn claim(view: &mut dyn View, call: &Call) -> Done {
    let [holder, lease_ms, attempts_max, mode] = unpack(call.argument(1))?;
    let ticket = Ticket::unpack(call.argument(2))?;
    let mut queue = Queue::load(view, call)?;
    let due = queue.due_timers()?;
    if mode == PREFETCHES && (attempts_max < 2 || !due.is_empty()) {
        return Ok(Reply::Null);
    }
    let is_unfinished = due.len() == TIMERS_MAX;
    // Whether the queue must be stored even if there is no job: for its timers, its clock or its floor.
    let is_changed = !due.is_empty()
        || queue.has_new_offset
        || queue.timers > 0 && queue.floor.saturating_add(FLOOR_MS) < queue.now;
    let mut job = queue.take_returned(due)?;
    let mut next_due = u64::MAX;
    if job.is_none() {
        match queue.first_fresh()? {
            Some((_, value)) if mode == PREFETCHES && value.len() > PREFETCHED_BYTES_MAX => {
                return Ok(Reply::Null);
            }
            Some((id @ [due, _], value)) if due <= queue.now => {
                queue.head = id;
                queue.fresh -= 1;
                job = Some((
                    Timer {
                        at: due,
                        id,
                        attempts: 0,
                        attempts_max: 0,
                        stops: 0,
                    },
                    value,
                ));
            }
            Some(([due, _], _)) => next_due = due,
            None => {}
        }
    }
    let Some((
        Timer {
            id: id @ [due, number],
            attempts,
            stops,
            ..
        },
        value,
    )) = job
    else {
        if is_changed {
            queue.store()?;
        }
        if is_unfinished {
            return Ok(Reply::Null);
        }
        let next_due = if queue.timers > 0 {
            next_due.min(queue.after(RECHECK_MS)?)
        } else {
            next_due
        };
        let unix_ms = queue.view.now_ms();
        let lines = queue.view.lines()?;
        let place = lines.join(&queue.key, ticket, mode == 1, unix_ms)?;
        lines.set_alarm(&queue.key, next_due - queue.now);
        return Ok(Reply::Array(vec![Reply::Null, place]));
    };
    let at = queue.now.saturating_add(lease_ms.max(1));
    let attempts = attempts.saturating_add(1);
    queue.set_timer(Timer {
        at,
        id,
        attempts,
        attempts_max: attempts_max.max(1),
        stops,
    })?;
    queue.view.put(
        &Inner::Lease.key(queue.name, id)?,
        pack([holder, at, lease_ms]),
        Expiry::ElapsedMs(lease_ms),
    )?;
    queue.store()?;
    let lines = queue.view.lines()?;
    lines.remove(ticket);
    // Further jobs may be ready. If they are not, the next worker sets the alarm for them.
    if queue.fresh > 0 || queue.timers > queue.claimed {
        lines.signal_first(&queue.key, 1);
    }
    lines.set_alarm(&queue.key, lease_ms.min(RECHECK_MS));
    Ok(Reply::Array(vec![
        Reply::Bulk(
            [pack([due, number, attempts]), queue.notes(id)?]
                .concat()
                .into(),
        ),
        Reply::Bulk(value),
    ]))
}

pub(crate) fn extend(view: &mut dyn View, call: &Call) -> Done {
    let mut queue = Queue::load(view, call)?;
    let (key, _) = queue.own_lease(call)?;
    let lease = queue.view.get(&key)?.ok_or(Stop::Refused(None))?;
    queue.view.put(&key, lease.value, call.expiry)?;
    Ok(Reply::Ok)
}

/// The third argument has the `Ending`, and a delay in milliseconds. A fourth is the error of a failed job.
pub(crate) fn finish(view: &mut dyn View, call: &Call) -> Done {
    let [ending, delay_ms] = unpack(call.argument(2))?;
    let mut queue = Queue::load(view, call)?;
    let (lease, timer) = queue.own_lease(call)?;
    let at = queue.after(delay_ms)?;
    queue.view.delete(&lease)?;
    queue.clear_timer(timer)?;
    if let Some(error) = call.arguments.get(3) {
        let mut notes = JobNotes::decode(&queue.notes(timer.id)?);
        notes.error = Some(String::from_utf8_lossy(error).into_owned());
        queue.set_notes(timer.id, &notes)?;
    }
    let is_stop = ending == Ending::Stopped as u64 && timer.stops < STOPS_MAX;
    let is_attempt = !is_stop && ending != Ending::Unseen as u64;
    if ending == Ending::Done as u64 {
        queue.delete_job(timer.id)?;
    } else if !is_attempt || !queue.bury(timer, false)? {
        let attempts = if is_attempt {
            timer.attempts
        } else {
            timer.attempts.saturating_sub(1)
        };
        let stops = if is_stop {
            timer.stops + 1
        } else {
            timer.stops
        };
        queue.set_timer(Timer {
            at,
            attempts,
            attempts_max: 0,
            stops,
            ..timer
        })?;
        queue.announce(at)?;
    }
    queue.store()?;
    Ok(Reply::Ok)
}
