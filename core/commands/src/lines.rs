//! The waiters of one shard. Only the leader has them, in memory. See decision 0056.
//!
//! A command that cannot succeed yet gives its waiter a place in the *line* of a topic, such as a lock. Another command
//! or an alarm *signals* the first waiters, which then try again. A store has one *session* in the shard, and fetches
//! the signals for all of its waiters with one long poll. If the session is lost, as in an election, all of them try
//! again, and get their former places. So a fault here can delay a waiter, but never gives a lock or a job to two.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;

use super::call::Call;
use super::packed::{pack, unpack};
use super::reply::{Done, Reply};
use super::table::Command;
use super::view::View;
use ringkeep_base::capacity::{Capacity, Share};
use ringkeep_base::error::Result;

/// How long a waiter keeps its place after a signal, in milliseconds. A dead process delays the others this long,
/// and several twice as long.
pub const GRACE_MS: u64 = 1_000;
/// The longest poll, in milliseconds.
pub const POLL_MS: u64 = 5_000;
/// The longest time for which an update may reserve a key, and for which a write waits, in milliseconds.
pub const RESERVATION_MS_MAX: u64 = 1_000;
/// A session ends after this many milliseconds without a poll.
const SESSION_MS: u64 = 3 * POLL_MS;
/// The memory of a place apart from its topic, and that of a session, in bytes.
const ENTRY_BYTES: usize = 512;
/// The most reserved keys of a shard. Further updates do without.
const RESERVATIONS_MAX: usize = 256;
/// The most signals in a reply. A session that leaves more unread has few places for them: see `signal`.
const SIGNALS_MAX: usize = 4_096;

/// A signal for no waiter. It only shows whether a store still polls.
const PROBE: u64 = u64::MAX;

/// Identifies a waiter. Tickets sort in the order of arrival.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct Ticket {
    /// When it first had to wait, in Unix microseconds. 0 before that.
    pub arrival: u64,
    /// The session of its store.
    pub session: u64,
    /// Its number in the session.
    pub waiter: u64,
}

impl Ticket {
    /// The form in which commands take it.
    #[must_use]
    pub fn pack(self) -> Bytes {
        pack([self.arrival, self.session, self.waiter])
    }

    /// Reads the output of `pack`.
    ///
    /// # Errors
    /// `InvalidArgument` for other bytes.
    pub fn unpack(bytes: &[u8]) -> Result<Self> {
        unpack(bytes).map(|[arrival, session, waiter]| Self {
            arrival,
            session,
            waiter,
        })
    }
}

/// The elements of a list or a sorted set that a waiter will take.
#[derive(Clone, Copy, Debug)]
pub struct Demand {
    /// Whether it takes them from the right end.
    pub at_right: bool,
    /// The most that it takes.
    pub count: u64,
}

#[derive(Default, Debug)]
struct Line {
    asleep: BTreeSet<Ticket>,
    /// The waiters that were signaled, each with the end of its grace.
    awake: BTreeMap<Ticket, u64>,
    alarm_ms: Option<u64>,
}

#[derive(Debug)]
struct Place {
    topic: Bytes,
    ticket: Ticket,
    demand: Demand,
    _memory: Option<Share>,
}

#[derive(Debug)]
struct Session {
    /// Differs from that of all earlier sessions of the store.
    incarnation: u64,
    /// By waiter.
    places: BTreeMap<u64, Place>,
    /// The signaled waiters that the store has not confirmed, and the number of those before.
    signals: VecDeque<u64>,
    confirmed: u64,
    end_ms: u64,
    poll: Option<Waker>,
    _memory: Option<Share>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Timer {
    Alarm(Bytes),
    Grace(Ticket),
    Session(u64),
}

#[derive(Debug)]
struct Reservation {
    owner: u64,
    end_ms: u64,
}

/// The waiters of a shard. Times are uptimes in milliseconds.
#[derive(Default, Debug)]
pub struct Lines {
    /// The present time. The leader sets it before each use.
    pub now_ms: u64,
    /// Whether a task calls `tick`.
    pub is_ticking: bool,
    lines: BTreeMap<Bytes, Line>,
    sessions: BTreeMap<u64, Session>,
    timers: BTreeSet<(u64, Timer)>,
    ticker: Option<Waker>,
    last_arrival: u64,
    last_incarnation: u64,
    /// By key.
    reservations: BTreeMap<Bytes, Reservation>,
    /// The writes that wait for a reservation.
    writers: Vec<Waker>,
    /// For the waiters of all shards.
    memory: Option<Arc<Capacity>>,
}

impl Lines {
    /// Creates empty lines. Each leader of the shard passes a number that is far from those of the others.
    #[must_use]
    pub fn new(incarnation: u64) -> Self {
        let mut lines = Self::default();
        lines.last_incarnation = incarnation;
        lines
    }

    /// Whether no store has a session, so that nobody waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    fn place(&self, ticket: Ticket) -> Option<&Place> {
        self.sessions
            .get(&ticket.session)?
            .places
            .get(&ticket.waiter)
    }

    /// Notes the demand of a waiter, until it joins again.
    pub fn set_demand(&mut self, ticket: Ticket, demand: Demand) {
        if let Some(session) = self.sessions.get_mut(&ticket.session)
            && let Some(place) = session.places.get_mut(&ticket.waiter)
        {
            place.demand = demand;
        }
    }

    /// The demand of a waiter.
    #[must_use]
    pub fn demand(&self, ticket: Ticket) -> Option<Demand> {
        self.place(ticket).map(|place| place.demand)
    }

    /// The ticket with its time of arrival. A newcomer gets `u64::MAX`, so it comes last.
    fn complete(&self, ticket: Ticket) -> Ticket {
        let arrival = if ticket.arrival == 0 {
            u64::MAX
        } else {
            ticket.arrival
        };
        self.place(ticket)
            .map_or(Ticket { arrival, ..ticket }, |place| place.ticket)
    }

    /// The waiters that have arrived before this one.
    pub fn ahead(&self, topic: &[u8], ticket: Ticket) -> impl Iterator<Item = Ticket> {
        let ticket = self.complete(ticket);
        self.lines.get(topic).into_iter().flat_map(move |line| {
            line.awake
                .range(..ticket)
                .map(|(ticket, _)| ticket)
                .chain(line.asleep.range(..ticket))
                .copied()
        })
    }

    /// Lets a waiter sleep in a line. Returns its arrival and the incarnation of its session. If it `waits` no longer, it
    /// leaves instead, and the reply is null.
    ///
    /// # Errors
    /// `Overloaded` if the node has no memory for further waiters.
    pub fn join(
        &mut self,
        topic: &[u8],
        ticket: Ticket,
        waits: bool,
        unix_ms: u64,
    ) -> Result<Reply> {
        let mut ticket = self.complete(ticket);
        if !waits {
            self.remove(ticket);
            return Ok(Reply::Null);
        }
        if ticket.arrival == u64::MAX {
            ticket.arrival = self
                .last_arrival
                .saturating_add(1)
                .max(unix_ms.saturating_mul(1_000));
        }
        // A later leader continues after the arrivals of an earlier one, unless they lie over a day ahead.
        let plausible = unix_ms.saturating_add(86_400_000).saturating_mul(1_000);
        self.last_arrival = self.last_arrival.max(ticket.arrival.min(plausible));
        self.remove(ticket);
        // The topic may be a slice of a large message.
        let place = Place {
            topic: Bytes::copy_from_slice(topic),
            ticket,
            demand: Demand {
                at_right: false,
                count: 1,
            },
            _memory: self.take_memory(ENTRY_BYTES + topic.len())?,
        };
        let topic = place.topic.clone();
        let session = self.open(ticket.session)?;
        session.places.insert(ticket.waiter, place);
        let incarnation = session.incarnation;
        self.lines.entry(topic).or_default().asleep.insert(ticket);
        Ok(Reply::Bulk(pack([ticket.arrival, incarnation])))
    }

    /// Limits the number of waiters.
    pub fn limit_to(&mut self, memory: &Arc<Capacity>) {
        self.memory = Some(Arc::clone(memory));
    }

    fn take_memory(&self, bytes: usize) -> Result<Option<Share>> {
        self.memory
            .as_ref()
            .map(|memory| memory.take(bytes))
            .transpose()
    }

    /// Returns the session with this id, and creates it if there is none.
    fn open(&mut self, id: u64) -> Result<&mut Session> {
        let end_ms = self.now_ms + SESSION_MS;
        let mut memory = None;
        if !self.sessions.contains_key(&id) {
            memory = self.take_memory(ENTRY_BYTES)?;
            self.last_incarnation = self.last_incarnation.wrapping_add(1);
            self.set_timer(end_ms, Timer::Session(id));
        }
        Ok(self.sessions.entry(id).or_insert_with(|| Session {
            incarnation: self.last_incarnation,
            places: BTreeMap::new(),
            signals: VecDeque::new(),
            confirmed: 0,
            end_ms,
            poll: None,
            _memory: memory,
        }))
    }

    /// Removes a waiter from its line. Returns the topic if it had a signal, which another waiter may need now.
    pub fn remove(&mut self, ticket: Ticket) -> Option<Bytes> {
        let Place { topic, ticket, .. } = self
            .sessions
            .get_mut(&ticket.session)?
            .places
            .remove(&ticket.waiter)?;
        let line = self.lines.get_mut(&topic)?;
        line.asleep.remove(&ticket);
        let grace_end_ms = line.awake.remove(&ticket);
        if let Some(end_ms) = grace_end_ms {
            self.timers.remove(&(end_ms, Timer::Grace(ticket)));
        }
        if line.asleep.is_empty() && line.awake.is_empty() {
            if let Some(at_ms) = line.alarm_ms {
                self.timers.remove(&(at_ms, Timer::Alarm(topic.clone())));
            }
            self.lines.remove(&topic);
        }
        grace_end_ms.is_some().then_some(topic)
    }

    /// Removes a waiter that gives up, and passes its signal on.
    pub fn leave(&mut self, ticket: Ticket) {
        if let Some(topic) = self.remove(ticket) {
            self.signal(&topic);
        }
    }

    /// Signals the first waiter that sleeps.
    pub(crate) fn signal(&mut self, topic: &[u8]) {
        let end_ms = self.now_ms + GRACE_MS;
        let Some(line) = self.lines.get_mut(topic) else {
            return;
        };
        let Some(ticket) = line.asleep.pop_first() else {
            return;
        };
        line.awake.insert(ticket, end_ms);
        self.send(ticket);
    }

    /// Passes a signal to the store of a waiter, and begins its grace.
    fn send(&mut self, ticket: Ticket) {
        self.set_timer(self.now_ms + GRACE_MS, Timer::Grace(ticket));
        if let Some(session) = self.sessions.get_mut(&ticket.session) {
            // Only a client that never polls gets here with more signals than places.
            if session.signals.len() < session.places.len() + SIGNALS_MAX {
                session.signals.push_back(ticket.waiter);
            }
            if let Some(waker) = session.poll.take() {
                waker.wake();
            }
        }
    }

    /// Signals all waiters that sleep.
    pub fn signal_all(&mut self, topic: &[u8]) {
        while self
            .lines
            .get(topic)
            .is_some_and(|line| !line.asleep.is_empty())
        {
            self.signal(topic);
        }
    }

    /// Makes sure that this many of the first waiters have a signal.
    pub fn signal_first(&mut self, topic: &[u8], count: usize) {
        let is_due = |line: &Line| {
            line.asleep
                .first()
                .is_some_and(|first| line.awake.range(..first).take(count).count() < count)
        };
        while self.lines.get(topic).is_some_and(is_due) {
            self.signal(topic);
        }
    }

    /// Signals the first waiter after this time, unless an earlier alarm is set. That waiter sets the next one.
    pub(crate) fn set_alarm(&mut self, topic: &[u8], after_ms: u64) {
        let at_ms = self.now_ms.saturating_add(after_ms);
        let Some(line) = self.lines.get_mut(topic) else {
            return;
        };
        if line.alarm_ms.is_some_and(|alarm_ms| alarm_ms <= at_ms) {
            return;
        }
        let topic = Bytes::copy_from_slice(topic);
        if let Some(later_ms) = line.alarm_ms.replace(at_ms) {
            self.timers.remove(&(later_ms, Timer::Alarm(topic.clone())));
        }
        self.set_timer(at_ms, Timer::Alarm(topic));
    }

    fn set_timer(&mut self, at_ms: u64, timer: Timer) {
        if self
            .timers
            .first()
            .is_none_or(|(first_ms, _)| at_ms < *first_ms)
            && let Some(waker) = self.ticker.take()
        {
            waker.wake();
        }
        self.timers.insert((at_ms, timer));
    }

    /// Handles the timers that are due. Returns the time of the next one. `None` if nobody waits any more.
    pub fn tick(&mut self) -> Option<u64> {
        while self
            .timers
            .first()
            .is_some_and(|(at_ms, _)| *at_ms <= self.now_ms)
        {
            let (_, timer) = self.timers.pop_first()?;
            match timer {
                Timer::Alarm(topic) => {
                    if let Some(line) = self.lines.get_mut(&topic) {
                        line.alarm_ms = None;
                    }
                    self.signal_first(&topic, 1);
                }
                Timer::Grace(ticket) => match self.sessions.get(&ticket.session) {
                    // The store is dead or paused, so its other waiters would cause the same delay.
                    Some(session) if session.signals.contains(&ticket.waiter) => {
                        self.close(ticket.session);
                        if ticket.waiter != PROBE {
                            self.probe();
                        }
                    }
                    _ => self.leave(ticket),
                },
                Timer::Session(id) => match self.sessions.get(&id) {
                    Some(session) if session.end_ms > self.now_ms => {
                        self.set_timer(session.end_ms, Timer::Session(id));
                    }
                    _ => self.close(id),
                },
            }
        }
        self.timers.first().map(|(at_ms, _)| *at_ms)
    }

    /// Finds all dead stores within one grace. Processes often end together, and each would delay the others again.
    fn probe(&mut self) {
        let is_due = |(_, session): &(&u64, &Session)| {
            !session.places.is_empty() && session.signals.is_empty()
        };
        let sessions: Vec<_> = self
            .sessions
            .iter()
            .filter(is_due)
            .map(|(id, _)| *id)
            .collect();
        for session in sessions {
            self.send(Ticket {
                arrival: 0,
                session,
                waiter: PROBE,
            });
        }
    }

    /// Ends a session, and passes the signals of its waiters on.
    fn close(&mut self, id: u64) {
        let Some(session) = self.sessions.get(&id) else {
            return;
        };
        let tickets: Vec<_> = session.places.values().map(|place| place.ticket).collect();
        let signaled: Vec<_> = tickets
            .into_iter()
            .filter_map(|ticket| self.remove(ticket))
            .collect();
        if let Some(waker) = self.sessions.remove(&id).and_then(|session| session.poll) {
            waker.wake();
        }
        for topic in &signaled {
            self.signal(topic);
        }
    }

    /// Ready once a timer is due before this time.
    pub fn poll_timers(&mut self, at_ms: u64, context: &Context<'_>) -> Poll<()> {
        if self
            .timers
            .first()
            .is_some_and(|(first_ms, _)| *first_ms < at_ms)
        {
            return Poll::Ready(());
        }
        self.ticker = Some(context.waker().clone());
        Poll::Pending
    }

    /// Ready once the command `Poll` with this argument has something to report.
    pub fn poll_signals(&mut self, argument: &[u8], context: &Context<'_>) -> Poll<()> {
        match unpack(argument)
            .ok()
            .and_then(|numbers| self.confirm(numbers))
        {
            Some((session, true)) if session.signals.is_empty() => {
                session.poll = Some(context.waker().clone());
                Poll::Pending
            }
            _ => Poll::Ready(()),
        }
    }

    /// Prolongs a session, and drops the signals that its store has. Also returns whether the store knows this
    /// incarnation.
    fn confirm(&mut self, [id, incarnation, received]: [u64; 3]) -> Option<(&mut Session, bool)> {
        let session = self.sessions.get_mut(&id)?;
        session.end_ms = self.now_ms + SESSION_MS;
        let is_known = session.incarnation == incarnation;
        while is_known && session.confirmed < received && session.signals.pop_front().is_some() {
            session.confirmed += 1;
        }
        Some((session, is_known))
    }

    /// The end of the reservation that keeps these commands from running now, if there is one.
    pub fn reserved_until(&mut self, calls: &[Call]) -> Option<u64> {
        let now_ms = self.now_ms;
        self.reservations
            .retain(|_, reservation| reservation.end_ms > now_ms);
        // A transaction that begins with `Reserve` names its owner, and never waits for its own reservations.
        let first = calls
            .first()
            .filter(|call| call.command == Command::Reserve);
        let own = first
            .and_then(|call| unpack(call.argument(1)).ok())
            .map(|[owner, _]| owner);
        let keys = calls
            .iter()
            .filter(|call| call.writes())
            .flat_map(Call::keys);
        let reservations = keys.filter_map(|key| self.reservations.get(key));
        let others = reservations.filter(|reservation| Some(reservation.owner) != own);
        others.map(|reservation| reservation.end_ms).max()
    }

    /// Whether any key may be reserved.
    #[must_use]
    pub fn has_reservations(&self) -> bool {
        !self.reservations.is_empty()
    }

    /// Ready once these commands need not wait for a reservation.
    pub fn poll_reservations(&mut self, calls: &[Call], context: &Context<'_>) -> Poll<()> {
        if self.reserved_until(calls).is_none() {
            return Poll::Ready(());
        }
        self.writers.push(context.waker().clone());
        Poll::Pending
    }
}

/// The leadership has ended, so everybody has to ask the next leader.
impl Drop for Lines {
    fn drop(&mut self) {
        let polls = self
            .sessions
            .values_mut()
            .filter_map(|session| session.poll.take());
        for waker in polls
            .chain(self.ticker.take())
            .chain(self.writers.drain(..))
        {
            waker.wake();
        }
    }
}

/// The argument has a session, the incarnation that its store knows, and the number of signals that it has received.
/// The reply has the incarnation, which is 0 without a session, and the number of signals so far. The signaled
/// waiters follow.
pub(crate) fn poll(view: &mut dyn View, call: &Call) -> Done {
    let Some((session, _)) = view.lines()?.confirm(unpack(call.argument(0))?) else {
        return Ok(Reply::Bulk(pack([0, 0])));
    };
    let signals = session.signals.iter().copied().take(SIGNALS_MAX);
    let numbers = [
        session.incarnation,
        session.confirmed + signals.len() as u64,
    ]
    .into_iter()
    .chain(signals);
    Ok(Reply::Bulk(numbers.flat_map(u64::to_be_bytes).collect()))
}

pub(crate) fn leave(view: &mut dyn View, call: &Call) -> Done {
    view.lines()?.leave(Ticket::unpack(call.argument(0))?);
    Ok(Reply::Ok)
}

/// The second argument has the owner, and the time in milliseconds. With 0, it ends its reservation.
pub(crate) fn reserve(view: &mut dyn View, call: &Call) -> Done {
    let [owner, time_ms] = unpack(call.argument(1))?;
    let lines = view.lines()?;
    if time_ms > 0 && lines.reservations.len() < RESERVATIONS_MAX {
        let end_ms = lines.now_ms + time_ms.min(RESERVATION_MS_MAX);
        lines.reservations.insert(
            Bytes::copy_from_slice(call.key()),
            Reservation { owner, end_ms },
        );
    } else if lines
        .reservations
        .get(call.key())
        .is_some_and(|reservation| reservation.owner == owner)
    {
        lines.reservations.remove(call.key());
    }
    for waker in lines.writers.drain(..) {
        waker.wake();
    }
    Ok(Reply::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lines in which the waiters of these sessions have arrived in this order. Their numbers count from 0.
    fn waiting(sessions: &[u64]) -> (Lines, Vec<Ticket>) {
        let mut lines = Lines::new(7);
        let join = |(session, waiter): (&u64, u64)| {
            let ticket = Ticket {
                arrival: 0,
                session: *session,
                waiter,
            };
            lines.join(b"lock", ticket, true, 5).unwrap();
            lines.complete(ticket)
        };
        let tickets = sessions.iter().zip(0..).map(join).collect();
        (lines, tickets)
    }

    fn awake(lines: &Lines) -> Vec<u64> {
        lines.lines[&b"lock"[..]]
            .awake
            .keys()
            .map(|ticket| ticket.waiter)
            .collect()
    }

    #[test]
    fn a_dead_store_delays_the_others_once_however_many_waiters_it_has() {
        let (mut lines, _) = waiting(&[1, 1, 1, 2]);
        lines.signal_first(b"lock", 1);
        lines.signal_first(b"lock", 1);
        assert_eq!((awake(&lines), lines.tick()), (vec![0], Some(GRACE_MS)));
        lines.now_ms = GRACE_MS;
        lines.tick();
        assert_eq!(awake(&lines), [3]);
    }

    #[test]
    fn many_dead_stores_delay_the_others_twice() {
        let (mut lines, _) = waiting(&[1, 2, 3, 4, 5, 6]);
        lines.signal(b"lock");
        for now_ms in [GRACE_MS, 2 * GRACE_MS] {
            lines.now_ms = now_ms;
            lines.tick();
            lines.confirm([5, 12, 1]);
        }
        assert_eq!((awake(&lines), lines.sessions.len()), (vec![4], 1));
    }

    #[test]
    fn a_waiter_that_ignores_its_signal_loses_only_its_own_place() {
        let (mut lines, _) = waiting(&[1, 1, 2]);
        lines.signal(b"lock");
        lines.confirm([1, 8, 1]);
        lines.now_ms = GRACE_MS;
        lines.tick();
        assert_eq!(awake(&lines), [1]);
    }

    #[test]
    fn a_new_leader_restores_the_order_and_puts_newcomers_last_whatever_its_clock_says() {
        let (_, tickets) = waiting(&[1, 2]);
        let mut lines = Lines::new(99);
        let newcomer = Ticket {
            arrival: 0,
            session: 3,
            waiter: 2,
        };
        for ticket in [tickets[1], newcomer, tickets[0]] {
            lines.join(b"lock", ticket, true, 1).unwrap();
        }
        lines.signal_first(b"lock", 3);
        assert_eq!(awake(&lines), [0, 1, 2]);
    }

    #[test]
    fn nothing_stays_behind_after_the_sessions_have_ended() {
        let (mut lines, tickets) = waiting(&[1, 2]);
        lines.set_alarm(b"lock", u64::MAX);
        lines.signal(b"lock");
        lines.leave(tickets[0]);
        assert_eq!(awake(&lines), [1]);
        lines.now_ms = SESSION_MS;
        assert_eq!(
            (lines.tick(), lines.is_empty(), lines.lines.len()),
            (None, true, 0)
        );
    }
}
