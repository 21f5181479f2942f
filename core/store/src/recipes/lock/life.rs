//! The life of a lock at its holder, as a state machine without I/O. It says which request to send and when, and
//! learns from each reply. All times are uptimes, so a step of the wall clock has no effect.
//!
//! ```text
//! Acquiring ──▶ Held ──▶ Lost
//!     └──────────┴────────┴────▶ Ended: removes whatever the cluster may still have
//! ```

use std::collections::VecDeque;
use std::time::Duration;

use crate::version::Version;
use ringkeep_base::Backoff;
use ringkeep_base::planted;

/// Pauses after failed requests.
const BACKOFF: Backoff = Backoff::from_ms(20, 1_000);
/// The cleanup goes on for the ttl, and at least this long. A lock does not run down while its shard has no leader.
const CLEANUP_MIN: Duration = Duration::from_secs(120);
/// The most unanswered attempts to remember. The older ones have arrived or were dropped long ago.
const UNANSWERED_MAX: usize = 16;
/// Stands for the version of a write that was not answered. No value has it.
const UNKNOWN: Version = Version::from_number(0);
/// The loss of a lock whose renewals were late or failed.
const LATE: &str = "it was not renewed in time";

/// A request to the leader of the lock's key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Request {
    /// Stores the lock if the key is absent.
    Take,
    /// Stores it again if the key has this version.
    Renew(Version),
    /// Deletes the key if it has this version.
    Delete(Version),
    /// Prevents that the unanswered `Take` with this name takes effect later.
    Cancel(String),
}

/// The result of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Reply {
    /// It has taken effect, with this version. `Cancel` has none if it came too late.
    Done(Option<Version>),
    /// The key has this holder's lock, but with another version: the reply to an earlier write was lost.
    Own(Version),
    /// The key does not have this holder's lock, for this reason.
    Gone(&'static str),
    /// There is no answer. `name` identifies the request if it may still take effect.
    Failed {
        retryable: bool,
        maybe_applied: bool,
        name: Option<String>,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Acquiring,
    /// Nobody else can have the lock before `until`.
    Held {
        until: Duration,
    },
    /// Final: a holder that was told so must be able to rely on it. The key stays until the holder stops.
    Lost(&'static str),
    /// The holder has stopped. `loss` is set if it had lost the lock before.
    Ended {
        loss: Option<&'static str>,
        cleanup_until: Duration,
    },
}

/// The state of the lock, as its holder sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Status {
    Acquiring,
    Held,
    Lost(&'static str),
    Released,
}

/// The next action of the background task.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Next {
    Send,
    /// Waits this long, or until the holder stops.
    Wait(Duration),
    Finish,
}

/// The state of one attempt to hold a lock.
#[derive(Debug)]
pub(super) struct Life {
    ttl: Duration,
    phase: Phase,
    /// The last known version of this holder's key. `None` if the cluster does not have it.
    stored: Option<Version>,
    /// The names of the requests `Take` that may still take effect.
    unanswered: VecDeque<String>,
    /// When the background task sends its next request.
    due: Duration,
    /// Equals `BACKOFF` unless the last request has failed.
    backoff: Backoff,
}

impl Life {
    pub(super) fn new(ttl: Duration) -> Self {
        let phase = Phase::Acquiring;
        let unanswered = VecDeque::new();
        Self {
            ttl,
            phase,
            stored: None,
            unanswered,
            due: Duration::ZERO,
            backoff: BACKOFF,
        }
    }

    /// Returns the status. First marks a held lock as lost if its time is over, so others call it for that alone.
    pub(super) fn status(&mut self, now: Duration) -> Status {
        match self.phase {
            Phase::Acquiring => Status::Acquiring,
            Phase::Held { until } if now < until => Status::Held,
            Phase::Held { .. } => {
                planted!(LostLocksReturn => return Status::Lost(LATE));
                self.phase = Phase::Lost(LATE);
                Status::Lost(LATE)
            }
            Phase::Lost(loss)
            | Phase::Ended {
                loss: Some(loss), ..
            } => Status::Lost(loss),
            Phase::Ended { loss: None, .. } => Status::Released,
        }
    }

    /// The version of this holder's key, as long as the cluster may have it.
    pub(super) fn stored(&self) -> Option<Version> {
        self.stored
    }

    pub(super) fn has_ended(&self) -> bool {
        matches!(self.phase, Phase::Ended { .. })
    }

    /// Stops the holder. No renewal is sent from now on, whatever becomes of the release.
    pub(super) fn end(&mut self, now: Duration) {
        let loss = if let Status::Lost(loss) = self.status(now) {
            Some(loss)
        } else {
            None
        };
        self.phase = Phase::Ended {
            loss,
            cleanup_until: now.saturating_add(self.ttl.max(CLEANUP_MIN)),
        };
        self.due = now;
    }

    /// Lets a held lock be renewed without waiting for its time.
    pub(super) fn renew_now(&mut self, now: Duration) {
        if self.status(now) == Status::Held {
            self.due = now;
        }
    }

    /// Gives up a held lock that others may have taken.
    pub(super) fn lose(&mut self, reason: &'static str, now: Duration) {
        if self.status(now) == Status::Held {
            self.phase = Phase::Lost(reason);
        }
    }

    /// Stops the holder, and leaves its key as it is.
    pub(super) fn abandon(&mut self, now: Duration) {
        self.end(now);
        if let Phase::Ended { cleanup_until, .. } = &mut self.phase {
            *cleanup_until = now;
        }
        self.stored = None;
        self.unanswered.clear();
    }

    pub(super) fn next(&mut self, now: Duration) -> Next {
        match (self.request(now), self.phase) {
            (None, Phase::Ended { .. }) => Next::Finish,
            (_, Phase::Ended { cleanup_until, .. }) if now >= cleanup_until => Next::Finish,
            (None, _) => Next::Wait(Duration::MAX),
            (Some(_), _) if now < self.due => Next::Wait(self.due - now),
            (Some(_), _) => Next::Send,
        }
    }

    /// The request that brings the lock forward. Only one may be in flight.
    pub(super) fn request(&mut self, now: Duration) -> Option<Request> {
        self.status(now);
        match self.phase {
            Phase::Acquiring => Some(
                self.stored
                    .filter(|own| *own != UNKNOWN)
                    .map_or(Request::Take, Request::Renew),
            ),
            Phase::Held { .. } => self.stored.map(Request::Renew),
            Phase::Ended { .. } => self
                .stored
                .map(Request::Delete)
                .or_else(|| self.unanswered.front().cloned().map(Request::Cancel)),
            Phase::Lost(_) => None,
        }
    }

    /// Takes the reply to a request that was sent at `sent`.
    pub(super) fn reply(&mut self, request: &Request, sent: Duration, reply: Reply, now: Duration) {
        self.status(now);
        let backoff = std::mem::replace(&mut self.backoff, BACKOFF);
        match (request, reply) {
            // The leader has only cleaned up its queue.
            (Request::Take, Reply::Done(None)) => {}
            (Request::Take | Request::Renew(_), Reply::Done(version)) => {
                self.stored_at(version, sent, now);
            }
            (Request::Delete(_), Reply::Done(_)) => self.stored = None,
            (Request::Cancel(_), Reply::Done(canceled)) => {
                self.unanswered.pop_front();
                // The cancellation came too late, so the cluster may have the lock.
                if self.stored.is_none() && canceled.is_none() {
                    self.stored = Some(UNKNOWN);
                }
            }
            (_, Reply::Own(version)) => self.stored = Some(version),
            (_, Reply::Gone(reason)) => {
                let was_known = self.stored.take().is_some_and(|own| own != UNKNOWN);
                match &mut self.phase {
                    Phase::Held { .. } => self.phase = Phase::Lost(reason),
                    // After a failed release, the key may be gone because of that release.
                    Phase::Ended {
                        loss: loss @ None, ..
                    } if was_known && backoff == BACKOFF => {
                        *loss = Some(reason);
                    }
                    _ => {}
                }
            }
            (
                request,
                Reply::Failed {
                    retryable,
                    maybe_applied,
                    name,
                },
            ) => {
                // Several attempts must fit between a renewal that fails and the end of the lock.
                self.backoff = backoff;
                self.due = now + self.backoff.pause().min(self.ttl / 10);
                planted!(FailedReleaseRenews if matches!(request, Request::Delete(_)) =>
                    self.phase = Phase::Held { until: now + self.ttl });
                self.failed(request, maybe_applied, name);
                if !retryable && let Phase::Ended { cleanup_until, .. } = &mut self.phase {
                    *cleanup_until = now;
                }
            }
        }
    }

    /// The leader has stored the lock, and counts its ttl from a moment after `sent`.
    fn stored_at(&mut self, version: Option<Version>, sent: Duration, now: Duration) {
        self.stored = version;
        // Less than the ttl, because clocks run at different speeds.
        let until = sent.saturating_add(self.ttl / 10 * 9);
        // A late reply leaves the phase as it is. A holder that is still acquiring then renews first.
        if matches!(self.phase, Phase::Acquiring | Phase::Held { .. }) && now < until {
            self.phase = Phase::Held { until };
            self.due = sent + self.ttl / 3;
        }
    }

    fn failed(&mut self, request: &Request, maybe_applied: bool, name: Option<String>) {
        planted!(AbandonedAttemptsStay if matches!(request, Request::Delete(UNKNOWN)) =>
            *self = Self { phase: self.phase, ..Self::new(self.ttl) });
        match request {
            Request::Take if maybe_applied => {
                self.stored = Some(UNKNOWN);
                if let Some(name) = name {
                    self.unanswered.push_back(name);
                }
                let excess = self.unanswered.len().saturating_sub(UNANSWERED_MAX);
                self.unanswered.drain(..excess);
            }
            // Another one may be canceled meanwhile.
            Request::Cancel(_) => self.unanswered.rotate_left(1),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(30);

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn version(number: u64) -> Version {
        Version::from_number(number)
    }

    fn timeout(name: Option<&str>) -> Reply {
        Reply::Failed {
            retryable: true,
            maybe_applied: true,
            name: name.map(str::to_owned),
        }
    }

    /// Checks the request at this second, and answers it at once.
    fn exchange(life: &mut Life, second: u64, request: &Request, reply: Reply) {
        assert_eq!(life.request(at(second)).as_ref(), Some(request));
        life.reply(request, at(second), reply, at(second));
    }

    fn held() -> Life {
        let mut life = Life::new(TTL);
        exchange(&mut life, 0, &Request::Take, Reply::Done(Some(version(1))));
        life
    }

    #[test]
    fn a_failed_renewal_is_repeated_soon_until_the_lock_is_lost() {
        let mut life = held();
        assert_eq!(life.next(at(1)), Next::Wait(at(9)));
        for second in 10..27 {
            assert_eq!(
                (life.status(at(second)), life.next(at(second))),
                (Status::Held, Next::Send)
            );
            exchange(
                &mut life,
                second,
                &Request::Renew(version(1)),
                timeout(None),
            );
        }
        assert_eq!(life.status(at(27)), Status::Lost(LATE));
    }

    #[test]
    fn a_lost_lock_stays_lost_and_its_key_is_deleted_at_the_end() {
        let mut life = held();
        life.reply(
            &Request::Renew(version(1)),
            at(26),
            Reply::Done(Some(version(2))),
            at(28),
        );
        assert_eq!(
            (life.status(at(28)), life.request(at(28))),
            (Status::Lost(LATE), None)
        );
        life.end(at(29));
        exchange(
            &mut life,
            29,
            &Request::Delete(version(2)),
            Reply::Done(None),
        );
        assert_eq!(
            (life.status(at(29)), life.next(at(29))),
            (Status::Lost(LATE), Next::Finish)
        );
    }

    #[test]
    fn a_failed_release_is_repeated_and_never_becomes_a_renewal() {
        let mut life = held();
        life.end(at(1));
        for second in 1..100 {
            exchange(
                &mut life,
                second,
                &Request::Delete(version(1)),
                timeout(None),
            );
        }
        assert_eq!(life.next(at(121)), Next::Finish, "the cleanup has a limit");
        exchange(
            &mut life,
            100,
            &Request::Delete(version(1)),
            Reply::Gone("deleted"),
        );
        assert_eq!(
            (life.status(at(100)), life.next(at(100))),
            (Status::Released, Next::Finish)
        );
    }

    #[test]
    fn an_unanswered_attempt_is_canceled_or_undone() {
        let mut life = Life::new(TTL);
        exchange(&mut life, 0, &Request::Take, timeout(Some("a")));
        life.end(at(1));
        exchange(
            &mut life,
            1,
            &Request::Delete(UNKNOWN),
            Reply::Gone("absent"),
        );
        // The attempt arrives between the two requests.
        exchange(
            &mut life,
            1,
            &Request::Cancel("a".to_owned()),
            Reply::Done(None),
        );
        exchange(
            &mut life,
            1,
            &Request::Delete(UNKNOWN),
            Reply::Own(version(5)),
        );
        exchange(
            &mut life,
            1,
            &Request::Delete(version(5)),
            Reply::Done(None),
        );
        assert_eq!(life.next(at(1)), Next::Finish);
    }

    #[test]
    fn a_lock_of_unknown_age_is_renewed_before_it_counts() {
        let mut life = Life::new(TTL);
        exchange(&mut life, 0, &Request::Take, timeout(Some("a")));
        exchange(&mut life, 5, &Request::Take, Reply::Own(version(1)));
        life.reply(
            &Request::Renew(version(1)),
            at(5),
            Reply::Done(Some(version(2))),
            at(40),
        );
        assert_eq!(life.status(at(40)), Status::Acquiring);
        exchange(
            &mut life,
            40,
            &Request::Renew(version(2)),
            Reply::Done(Some(version(3))),
        );
        assert_eq!(life.status(at(66)), Status::Held);
    }
}
