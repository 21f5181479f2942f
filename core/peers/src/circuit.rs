//! Circuit breaker for one member (Nygard, "Release It!", 2007). It opens when requests fail, or when answers
//! take much longer than usual. Slow or half-connected members are thus avoided before gossip detects them.
//! Pure: the caller passes the time.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

/// How long the breaker stays open after one failure. Short, so that a restarted member is used again soon.
const OPEN_TIME: Duration = Duration::from_millis(500);
/// Maximum doublings of that time after repeated failures: one attempt every 4 s is enough for a dead member.
const DOUBLINGS_MAX: u32 = 3;
/// Maximum doublings of the time without writes for a member that lost some. Each retry risks one more.
const LOST_DOUBLINGS_MAX: u32 = 6;
/// Silence up to this is never a failure: a disk or a scheduler may take as long.
const SILENCE_MIN: Duration = Duration::from_millis(250);
/// Silence that counts as a failure, as a multiple of the usual latency.
const SILENCE_TIMES: u64 = 8;
/// Assumed latency before the first answer: slower than most round trips in a data centre.
pub(super) const INITIAL_LATENCY: Duration = Duration::from_millis(20);
/// The shortest delay before a hedged request. Shorter ones double the work.
const HEDGE_MIN: Duration = Duration::from_millis(1);
/// The longest such delay. Longer ones are noticeable.
const HEDGE_MAX: Duration = Duration::from_millis(100);

/// How long a slow transfer gives later ones more time.
const TRANSFER_MEMORY: Duration = Duration::from_secs(60);
/// The most time of a transfer, as a multiple of the usual timeout.
const TRANSFER_TIMES_MAX: u32 = 128;

/// Health of one member. Times are nanoseconds since an origin that the caller chooses.
#[derive(Debug, Default)]
pub(super) struct Circuit {
    /// Number of requests in flight.
    under_way: AtomicU32,
    /// Start of the current silence while requests are in flight.
    silent_since: AtomicU64,
    /// Length of the silence when callers gave up. Reset by the next answer.
    given_up_after: AtomicU64,
    /// Failures since the last answer. Each doubles the time for which the breaker stays open.
    failures: AtomicU32,
    open_until: AtomicU64,
    /// Earliest time of the next health probe.
    probe_at: AtomicU64,
    /// Consecutive writes with unknown outcome that this member coordinated.
    lost_writes: AtomicU32,
    /// Until this time, other members should coordinate writes.
    writes_elsewhere_until: AtomicU64,
    /// Estimated 99th percentile of the latency, or 0 before the first answer.
    usual: AtomicU64,
    /// How long the slowest recent transfer took until its answer or its timeout.
    slowest_transfer: AtomicU64,
    /// When that is forgotten.
    slowest_until: AtomicU64,
    /// The bytes of eventual writes that the member has not confirmed yet. Some may still wait for a connection.
    pub(super) unconfirmed: AtomicU64,
}

impl Circuit {
    /// Records that a request was sent.
    pub(super) fn begin(&self, now: u64) {
        if self.under_way.fetch_add(1, Ordering::Relaxed) == 0 {
            let before = self.given_up_after.load(Ordering::Relaxed);
            self.silent_since
                .store(now.saturating_sub(before), Ordering::Relaxed);
        }
    }

    /// Records an answer. `since` is when the request was sent, if its duration is a useful latency sample.
    /// Returns whether the member had failed before.
    pub(super) fn answered(&self, now: u64, since: Option<u64>) -> bool {
        self.under_way.fetch_sub(1, Ordering::Relaxed);
        self.silent_since.store(now, Ordering::Relaxed);
        if let Some(since) = since {
            self.sample(now.saturating_sub(since));
        }
        // Load before storing, so that the common case does not write to shared cache lines.
        if self.given_up_after.load(Ordering::Relaxed) > 0 {
            self.given_up_after.store(0, Ordering::Relaxed);
        }
        if self.failures.load(Ordering::Relaxed) == 0 {
            return false;
        }
        self.failures.store(0, Ordering::Relaxed);
        self.open_until.store(0, Ordering::Relaxed);
        true
    }

    /// Records a failed request.
    pub(super) fn failed(&self, now: u64) {
        self.under_way.fetch_sub(1, Ordering::Relaxed);
        // Requests that fail together count as one failure.
        if self.open_until.load(Ordering::Relaxed) <= now {
            let failures = self
                .failures
                .fetch_add(1, Ordering::Relaxed)
                .min(DOUBLINGS_MAX);
            self.open_until.store(
                now.saturating_add(nanos(OPEN_TIME) << failures),
                Ordering::Relaxed,
            );
        }
    }

    /// Records that a caller gave up early. Such waits add up until the member answers or counts as silent.
    pub(super) fn given_up(&self, now: u64) {
        let silence = now.saturating_sub(self.silent_since.load(Ordering::Relaxed));
        if silence >= self.silence() {
            self.given_up_after.store(0, Ordering::Relaxed);
            return self.failed(now);
        }
        self.given_up_after.store(silence.max(1), Ordering::Relaxed);
        self.under_way.fetch_sub(1, Ordering::Relaxed);
    }

    /// Whether any answer has arrived after this time. A request must have been in flight since then.
    pub(super) fn has_answered_since(&self, time: u64) -> bool {
        self.silent_since.load(Ordering::Relaxed) > time
    }

    /// Whether the last request failed or was abandoned. Writes should then go to other members.
    pub(super) fn is_doubted(&self) -> bool {
        self.failures.load(Ordering::Relaxed) > 0 || self.given_up_after.load(Ordering::Relaxed) > 0
    }

    /// Records a write with unknown outcome. The member may answer but not reach other owners.
    pub(super) fn lost_write(&self, now: u64) {
        let lost = self
            .lost_writes
            .fetch_add(1, Ordering::Relaxed)
            .min(LOST_DOUBLINGS_MAX);
        self.writes_elsewhere_until.store(
            now.saturating_add(nanos(OPEN_TIME) << lost),
            Ordering::Relaxed,
        );
    }

    /// Records a successfully coordinated write.
    pub(super) fn wrote(&self) {
        if self.lost_writes.load(Ordering::Relaxed) > 0 {
            self.lost_writes.store(0, Ordering::Relaxed);
            self.writes_elsewhere_until.store(0, Ordering::Relaxed);
        }
    }

    /// Whether the member has lost a write recently.
    pub(super) fn loses_writes(&self, now: u64) -> bool {
        self.writes_elsewhere_until.load(Ordering::Relaxed) > now
    }

    /// Whether a health probe is due. Returns true to only one caller per interval.
    pub(super) fn is_probed(&self, now: u64) -> bool {
        let at = self.probe_at.load(Ordering::Relaxed);
        let next = now.saturating_add(nanos(OPEN_TIME));
        let claim = || {
            self.probe_at
                .compare_exchange(at, next, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
        };
        at <= now && claim()
    }

    /// Records that a request was not sent for a local reason, which says nothing about the member.
    pub(super) fn withdrawn(&self) {
        self.under_way.fetch_sub(1, Ordering::Relaxed);
    }

    /// Whether a request sent at `began` is too recent to conclude that the member is silent.
    pub(super) fn is_soon(&self, began: u64, now: u64) -> bool {
        now.saturating_sub(began) < self.silence()
    }

    /// How long the member may be silent before that counts as a failure.
    fn silence(&self) -> u64 {
        nanos(SILENCE_MIN).max(
            self.usual
                .load(Ordering::Relaxed)
                .saturating_mul(SILENCE_TIMES),
        )
    }

    /// Whether the circuit is closed at any time, so that the caller need not read the clock.
    pub(super) fn is_idle(&self) -> bool {
        self.under_way.load(Ordering::Relaxed) == 0 && self.open_until.load(Ordering::Relaxed) == 0
    }

    /// Whether requests are in flight, and none was answered within the usual time.
    pub(super) fn is_overdue(&self, now: impl FnOnce() -> u64) -> bool {
        self.under_way.load(Ordering::Relaxed) > 0
            && now().saturating_sub(self.silent_since.load(Ordering::Relaxed))
                > nanos(self.hedge().max(INITIAL_LATENCY))
    }

    /// Whether other members should be asked first.
    pub(super) fn is_open(&self, now: u64) -> bool {
        if self.open_until.load(Ordering::Relaxed) > now {
            return true;
        }
        let silence = now.saturating_sub(self.silent_since.load(Ordering::Relaxed));
        self.under_way.load(Ordering::Relaxed) > 0 && silence > self.silence()
    }

    /// How long to wait for an answer before asking another replica too.
    pub(super) fn hedge(&self) -> Duration {
        match self.usual.load(Ordering::Relaxed) {
            0 => INITIAL_LATENCY,
            usual => Duration::from_nanos(usual).clamp(HEDGE_MIN, HEDGE_MAX),
        }
    }

    /// Records a request that carried data, and was answered or has timed out.
    pub(super) fn transferred(&self, began: u64, now: u64) {
        let took = now.saturating_sub(began);
        let slowest = self.slowest_transfer(now);
        if took > slowest / 2 {
            self.slowest_transfer
                .store(took.max(slowest), Ordering::Relaxed);
            self.slowest_until.store(
                now.saturating_add(nanos(TRANSFER_MEMORY)),
                Ordering::Relaxed,
            );
        }
    }

    fn slowest_transfer(&self, now: u64) -> u64 {
        if now < self.slowest_until.load(Ordering::Relaxed) {
            self.slowest_transfer.load(Ordering::Relaxed)
        } else {
            0
        }
    }

    /// Twice the time of the slowest recent transfer. So each timeout doubles it, as in RFC 6298, section 5.5.
    pub(super) fn transfer_timeout(&self, usual: Duration, now: u64) -> Duration {
        let slowest = Duration::from_nanos(self.slowest_transfer(now));
        (slowest * 2).clamp(usual, usual * TRANSFER_TIMES_MAX)
    }

    /// Updates the estimate: up by a quarter for a slower sample, down by 1/400 for a faster one. Settles at
    /// the 99th percentile. Ma, Muthukrishnan and Sandler, "Frugal Streaming for Estimating Quantiles", 2013.
    fn sample(&self, took: u64) {
        let usual = self.usual.load(Ordering::Relaxed);
        let next = match usual {
            0 => took.saturating_mul(2).max(1),
            usual if took > usual => usual + usual / 4 + 1,
            usual => usual - usual / 400,
        };
        self.usual.store(next, Ordering::Relaxed);
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[test]
    fn failures_open_it_for_ever_longer_and_an_answer_closes_it() {
        let circuit = Circuit::default();
        let mut now = 0;
        for open_ms in [500, 1_000, 2_000, 4_000, 4_000] {
            circuit.begin(now);
            circuit.failed(now);
            assert!(circuit.is_open(now + open_ms * MS - 1), "after {now}");
            now += open_ms * MS;
            assert!(!circuit.is_open(now));
        }
        circuit.begin(now);
        assert!(circuit.answered(now, None));
        circuit.begin(now);
        circuit.failed(now);
        assert!(!circuit.is_open(now + 500 * MS));
    }

    #[test]
    fn requests_that_fail_together_are_one_failure() {
        let circuit = Circuit::default();
        for _ in 0..64 {
            circuit.begin(0);
        }
        for _ in 0..64 {
            circuit.failed(5);
        }
        assert!(circuit.is_open(6) && !circuit.is_open(500 * MS + 5));
    }

    #[test]
    fn silence_opens_it_only_while_requests_are_under_way_and_unusually_long() {
        let circuit = Circuit::default();
        assert!(!circuit.is_open(9_000 * MS));
        circuit.begin(0);
        assert!(!circuit.is_open(250 * MS));
        assert!(circuit.is_open(251 * MS));
        circuit.answered(260 * MS, Some(0));
        assert!(!circuit.is_open(9_000 * MS));
        // A member that is always slow gets more time.
        circuit.begin(9_000 * MS);
        assert!(!circuit.is_open(10_000 * MS));
    }

    #[test]
    fn an_answer_to_any_request_ends_the_silence() {
        let circuit = Circuit::default();
        circuit.begin(10 * MS);
        circuit.begin(20 * MS);
        assert!(!circuit.has_answered_since(10 * MS));
        circuit.answered(30 * MS, None);
        assert!(circuit.has_answered_since(10 * MS) && !circuit.has_answered_since(30 * MS));
    }

    #[test]
    fn writes_go_elsewhere_for_ever_longer_until_one_ends_well() {
        let circuit = Circuit::default();
        let mut now = 0;
        for lost_ms in [500, 1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 32_000] {
            circuit.lost_write(now);
            assert!(circuit.loses_writes(now + lost_ms * MS - 1), "after {now}");
            now += lost_ms * MS;
            assert!(!circuit.loses_writes(now));
        }
        circuit.lost_write(now);
        circuit.wrote();
        assert!(!circuit.loses_writes(now));
    }

    #[test]
    fn impatient_callers_add_up_until_something_is_heard() {
        let circuit = Circuit::default();
        for turn in 0..3 {
            // Time between the requests does not count as silence.
            let began = turn * 9_000 * MS;
            circuit.begin(began);
            assert!(circuit.is_soon(began, began + 100 * MS));
            circuit.given_up(began + 100 * MS);
            assert!(circuit.is_doubted());
            assert_eq!(circuit.is_open(began + 101 * MS), turn == 2, "after {turn}");
        }
        assert!(
            circuit.is_probed(0) && !circuit.is_probed(499 * MS) && circuit.is_probed(500 * MS)
        );
        circuit.begin(40_000 * MS);
        circuit.answered(40_001 * MS, None);
        assert!(!circuit.is_doubted() && !circuit.is_open(40_002 * MS));
    }

    #[test]
    fn the_hedge_delay_is_the_99th_percentile_of_latencies() {
        let circuit = Circuit::default();
        assert_eq!(circuit.hedge(), INITIAL_LATENCY);
        for number in 0..50_000_u64 {
            circuit.begin(0);
            // Latencies of 1 to 10 ms, evenly distributed. One request in a thousand takes a second.
            let took = if number % 1_000 == 7 {
                1_000 * MS
            } else {
                (1 + number * 7_919 % 1_000 / 111) * MS
            };
            circuit.answered(took, Some(0));
        }
        let hedge = circuit.hedge();
        assert!(
            hedge >= Duration::from_millis(9) && hedge <= Duration::from_millis(16),
            "{hedge:?}"
        );
    }
}
