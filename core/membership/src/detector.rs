//! Failure detector: phi accrual over a member's heartbeats, received directly or through others, and the
//! results of this node's own requests. After Hayashibara et al., "The φ Accrual Failure Detector" (2004).
//! Pure; time is an argument.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// Deviations of a heartbeat's delay at a phi of 8: with regular heartbeats, one in 10⁸ is later.
const DEVIATIONS_SUSPECT: f64 = 5.23;
/// The same at a phi of 3. The member is then asked directly, and suspected if it also left requests unanswered.
const DEVIATIONS_OVERDUE: f64 = 3.06;
/// Number of consecutive unanswered requests that count as evidence.
const UNANSWERED_MIN: u32 = 3;
/// A member with that many unanswered requests becomes a suspect after at most this many silent rounds.
const ROUNDS_IGNORED: u32 = 6;
/// Rounds that a silent member gets to answer this node directly, before it becomes a suspect.
const ROUNDS_TO_ANSWER: u32 = 2;
/// Number of remembered intervals, about half a minute in a small cluster.
const INTERVALS: usize = 32;
/// A refused connection counts until this many heartbeats have followed. Fewer may have been in flight
/// through other members when the member died.
const BEATS_AFTER_REFUSAL: u32 = 3;

/// Rounds within which a new member learns that it has joined.
const ROUNDS_TO_SETTLE: u32 = 10;

/// The result of one request to a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Evidence {
    /// It answered.
    Answered,
    /// Nobody listens at its address, or another member does.
    Refused,
    /// The node at its address is no member: it has lost its state, or does not know yet that it joined.
    Stranger,
    /// It did not answer in time, or the connection broke.
    Unanswered,
}

/// Timing of gossip.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Time between two gossip rounds.
    pub interval: Duration,
}

/// The heartbeats and request results of one member.
#[derive(Clone, Debug)]
pub struct Detector {
    timing: Timing,
    heard: bool,
    last: Instant,
    intervals: VecDeque<Duration>,
    /// Silence after which a heartbeat is overdue, and after which the member may be suspected.
    overdue_after: Duration,
    suspect_after: Duration,
    /// When this node first asked the member directly since its last heartbeat.
    asked: Option<Instant>,
    refused: bool,
    /// Whether the node at its address denied being a member before the first heartbeat.
    denied_membership: bool,
    beats_since: u32,
    unanswered: u32,
}

impl Detector {
    /// Creates a detector. `expected` is the likely heartbeat interval. Set `heard` if the member has sent a heartbeat.
    #[must_use]
    pub fn new(timing: Timing, expected: Duration, heard: bool, now: Instant) -> Self {
        let mut detector = Self {
            timing,
            heard,
            last: now,
            intervals: VecDeque::from([expected; 4]),
            overdue_after: Duration::ZERO,
            suspect_after: Duration::ZERO,
            asked: None,
            refused: false,
            denied_membership: false,
            beats_since: 0,
            unanswered: 0,
        };
        detector.set_limits();
        detector
    }

    /// Records a newer heartbeat.
    pub fn beat(&mut self, now: Instant) {
        // One long silence must not distort the average.
        let interval = now
            .saturating_duration_since(self.last)
            .min(self.timing.interval * 40);
        // The first interval, and one that ends a suspicion, count for at most twice the average.
        let usual = self.intervals.iter().sum::<Duration>()
            / u32::try_from(self.intervals.len()).unwrap_or(1).max(1);
        let unusual = !self.heard || self.suspects(now);
        let interval = if unusual {
            interval.min(usual * 2)
        } else {
            interval
        };
        self.last = now;
        self.asked = None;
        self.heard = true;
        if self.intervals.len() == INTERVALS {
            self.intervals.pop_front();
        }
        self.intervals.push_back(interval);
        self.set_limits();
        self.beats_since = self.beats_since.saturating_add(1);
        if self.refused && self.beats_since >= BEATS_AFTER_REFUSAL {
            self.refused = false;
        }
    }

    /// Records the result of a request.
    pub fn see(&mut self, evidence: Evidence) {
        match evidence {
            Evidence::Answered => {
                self.refused = false;
                self.denied_membership = false;
                self.unanswered = 0;
            }
            Evidence::Stranger if !self.heard => self.denied_membership = true,
            Evidence::Refused | Evidence::Stranger => {
                self.refused = true;
                self.beats_since = 0;
            }
            Evidence::Unanswered => self.unanswered = self.unanswered.saturating_add(1),
        }
    }

    /// Records that this node sends gossip to the member.
    pub fn ask(&mut self, now: Instant) {
        self.asked.get_or_insert(now);
    }

    /// Forgets silence and failed requests, because this node was paused or the member has restarted.
    pub fn excuse(&mut self, now: Instant) {
        self.last = now;
        self.asked = None;
        self.refused = false;
        self.unanswered = 0;
    }

    /// Whether this node suspects the member.
    #[must_use]
    pub fn suspects(&self, now: Instant) -> bool {
        if self.refused {
            return true;
        }
        if !self.heard {
            // In a large cluster the first heartbeat may take long, so its absence is no silence.
            let settling = self.timing.interval * ROUNDS_TO_SETTLE;
            let forgot =
                self.denied_membership && now.saturating_duration_since(self.last) > settling;
            return forgot || self.unanswered >= UNANSWERED_MIN;
        }
        let silence = now.saturating_duration_since(self.last);
        // In a large cluster, heartbeats arrive through others at random times. So silence alone proves nothing:
        // the member must also have had time to answer this node.
        let ignored_for = |rounds| {
            self.asked.is_some_and(|at| {
                now.saturating_duration_since(at) >= self.timing.interval * rounds
            })
        };
        (silence > self.suspect_after && ignored_for(ROUNDS_TO_ANSWER))
            || (self.unanswered >= UNANSWERED_MIN
                && (silence > self.overdue_after || ignored_for(ROUNDS_IGNORED)))
    }

    /// Whether this node should ask the member directly: its heartbeat is late, or the last request failed.
    #[must_use]
    pub fn is_overdue(&self, now: Instant) -> bool {
        self.heard
            && (self.unanswered > 0
                || now.saturating_duration_since(self.last) > self.overdue_after)
    }

    /// Derives the limits of silence from the latest intervals, which are assumed to be normally distributed.
    fn set_limits(&mut self) {
        let count = f64::from(u32::try_from(self.intervals.len()).unwrap_or(u32::MAX)).max(1.0);
        let seconds = |duration: &Duration| duration.as_secs_f64();
        let mean = self.intervals.iter().map(seconds).sum::<f64>() / count;
        let variance = self
            .intervals
            .iter()
            .map(|interval| (seconds(interval) - mean).powi(2))
            .sum::<f64>()
            / count;
        let interval = self.timing.interval.as_secs_f64();
        // Even after regular heartbeats, the first late one is no failure. A scheduler may delay it by half
        // an interval, and two rounds may miss a member by chance.
        let deviation = variance.sqrt().max(interval / 2.0).max(mean / 4.0);
        let after =
            |deviations| Duration::from_secs_f64(mean + interval * 2.0 + deviation * deviations);
        self.overdue_after = after(DEVIATIONS_OVERDUE);
        self.suspect_after = after(DEVIATIONS_SUSPECT);
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests' own paused clock")]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(500);

    fn detector(now: Instant) -> Detector {
        Detector::new(Timing { interval: INTERVAL }, INTERVAL, false, now)
    }

    #[tokio::test(start_paused = true)]
    async fn silence_is_suspected_within_four_seconds_and_not_within_two() {
        let mut now = Instant::now();
        let mut detector = detector(now);
        for _ in 0..50 {
            now += INTERVAL;
            detector.beat(now);
            assert!(!detector.suspects(now));
        }
        assert!(
            !detector.suspects(now + INTERVAL * 8),
            "this node has not asked it"
        );
        detector.ask(now + INTERVAL);
        assert!(!detector.suspects(now + INTERVAL * 4));
        assert!(detector.suspects(now + INTERVAL * 8));
        detector.beat(now + INTERVAL * 9);
        assert!(!detector.suspects(now + INTERVAL * 9));
    }

    #[tokio::test(start_paused = true)]
    async fn irregular_heartbeats_are_given_more_time() {
        let mut now = Instant::now();
        let mut regular = detector(now);
        let mut irregular = detector(now);
        for round in 0..32_u32 {
            now += INTERVAL * 2;
            regular.beat(now);
            irregular.beat(if round % 2 == 0 { now - INTERVAL } else { now });
        }
        assert!(regular.suspect_after + INTERVAL < irregular.suspect_after);
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_counts_at_once_and_until_the_member_lives_again() {
        let now = Instant::now();
        let mut detector = detector(now);
        detector.see(Evidence::Refused);
        assert!(detector.suspects(now));
        detector.beat(now);
        assert!(
            detector.suspects(now),
            "a single heartbeat may have been sent before the refusal"
        );
        detector.see(Evidence::Answered);
        assert!(!detector.suspects(now));
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_member_may_not_know_yet_that_it_is_one() {
        let now = Instant::now();
        let mut detector = detector(now);
        detector.see(Evidence::Stranger);
        assert!(!detector.suspects(now) && detector.suspects(now + INTERVAL * 11));
        detector.beat(now);
        detector.see(Evidence::Stranger);
        assert!(
            detector.suspects(now),
            "the peer was a member before, so it must have restarted without its data"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn unanswered_requests_do_not_suspect_a_member_with_heartbeats() {
        let now = Instant::now();
        let mut detector = detector(now);
        detector.beat(now);
        for _ in 0..100 {
            detector.see(Evidence::Unanswered);
        }
        assert!(!detector.suspects(now));
        let late = now + INTERVAL * 5;
        assert!(detector.suspects(late) && INTERVAL * 5 < detector.suspect_after);
    }
}
