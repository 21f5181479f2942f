//! Compares this node's system clock with its peers'. The node follows the median, so values expire at the same
//! time everywhere. Only system clocks decide whether a clock is wrong. The hybrid logical clock can be ahead
//! for long after a clock error, and then it is ahead on all members.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ringkeep_base::env::Env;
use ringkeep_base::hlc::Hlc;
use ringkeep_base::ids::{NodeNumber, Time};
use ringkeep_base::planted;
use ringkeep_base::sync::Mutex;
use ringkeep_base::trusted::{TOLERANCE_MS, TrustedClock};
use ringkeep_base::{Error, ErrorKind, Result};
use ringkeep_engines::Rejections;
use ringkeep_membership::Clocks;

/// Ninety years. Members do not adopt a logical time that is further ahead, so that it cannot reach its limit.
const AHEAD_MS_MAX: u64 = 90 * 366 * 86_400_000;

/// This node's clock, and what it knows of its peers' clocks.
#[derive(Debug)]
pub(crate) struct NodeClock {
    /// Its wall clock is `trusted`.
    env: Env,
    hlc: Arc<Hlc>,
    trusted: Arc<TrustedClock>,
    rejections: Arc<Rejections>,
    /// Largest acceptable difference between two clocks, in milliseconds.
    skew_ms_max: u64,
    state: Mutex<State>,
    /// Whether the system clock is wrong, or has not been confirmed since a suspicious start.
    is_doubted: Arc<AtomicBool>,
    /// The lead of the logical clock in milliseconds, if the peers do not adopt it. Otherwise 0.
    refused_lead_ms: AtomicU64,
}

#[derive(Debug)]
struct State {
    peers: Clocks,
    /// The last time of the previous run in Unix milliseconds, if the system clock started far from it.
    /// Either the node was down for long, or its clock is wrong. `None` once the peers have told which.
    suspicion_ms: Option<u64>,
}

impl NodeClock {
    /// Creates the clock of a node that starts. `previous` is the last time of the previous run, if this node may
    /// have peers. `hlc` has reached that time.
    pub(crate) fn new(
        env: Env,
        hlc: Arc<Hlc>,
        trusted: Arc<TrustedClock>,
        rejections: Arc<Rejections>,
        skew_ms_max: u64,
        previous: Option<Time>,
    ) -> Self {
        // Measurements are not more exact.
        let skew_ms_max = skew_ms_max.max(TOLERANCE_MS);
        let is_far = |previous_ms: &u64| previous_ms.abs_diff(env.unix_ms()) > skew_ms_max;
        let suspicion_ms = previous.map(Time::unix_ms).filter(is_far);
        let is_doubted = Arc::new(AtomicBool::new(suspicion_ms.is_some()));
        let state = Mutex::new(State {
            peers: Clocks::default(),
            suspicion_ms,
        });
        Self {
            env,
            hlc,
            trusted,
            rejections,
            skew_ms_max,
            state,
            is_doubted,
            refused_lead_ms: 0.into(),
        }
    }

    /// The time of the hybrid logical clock.
    pub(crate) fn now(&self) -> Time {
        self.hlc.read(self.env.reading())
    }

    /// The time of the system clock, even if it is wrong.
    pub(crate) fn system_ms(&self) -> u64 {
        self.trusted.system().unix_ms()
    }

    /// How far the system clock is ahead of the cluster's time, in milliseconds. 0 if that is acceptable.
    pub(crate) fn lead_ms(&self) -> u64 {
        let lead = self.system_ms().saturating_sub(self.env.unix_ms());
        if lead > self.skew_ms_max { lead } else { 0 }
    }

    /// Whether the system clock is wrong or unconfirmed, so that other owners should lead.
    pub(crate) fn is_doubted(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.is_doubted)
    }

    /// How far a member's system clock is ahead of this node's, in milliseconds. `None` if unknown.
    pub(crate) fn ahead_ms(&self, node: NodeNumber) -> Option<i64> {
        let (_, theirs) = self
            .state
            .lock()
            .peers
            .at(self.env.uptime_ms())
            .find(|(peer, _)| *peer == node)?;
        Some(i64::try_from(i128::from(theirs) - i128::from(self.system_ms())).unwrap_or(i64::MAX))
    }

    /// Forgets the clocks of all nodes but the neighbours in the gossip, and follows the median. Neighbours
    /// that are down stay: their clocks still reveal a jump of this node's clock.
    pub(crate) fn compare(
        &self,
        neighbours: Option<&BTreeSet<NodeNumber>>,
        me: Option<NodeNumber>,
    ) {
        let mut state = self.state.lock();
        if let Some(neighbours) = neighbours {
            state.peers.retain(|node| neighbours.contains(&node));
            if neighbours.is_empty() {
                state.suspicion_ms = None;
            }
        }
        self.follow_median(&mut state);
        drop(state);
        if let Some(problem) = self.problem() {
            self.rejections.report("clock_wrong", me, &problem);
        }
    }

    /// Takes a measurement of a peer's system clock: it has just answered a request after this time.
    pub(crate) fn measure(&self, node: NodeNumber, system_ms: u64, round_trip: Duration) {
        // A late answer would look like a slow clock, for example after this process was paused.
        let round_trip_ms = u64::try_from(round_trip.as_millis()).unwrap_or(u64::MAX);
        if round_trip_ms <= TOLERANCE_MS {
            let mut state = self.state.lock();
            state.peers.hear(
                node,
                system_ms.saturating_add(round_trip_ms / 2),
                self.env.uptime_ms(),
            );
            self.follow_median(&mut state);
        }
    }

    fn follow_median(&self, state: &mut State) {
        let system = self.trusted.system();
        let uptime_ms = self.env.uptime_ms();
        let expected_ms = state.suspicion_ms.unwrap_or_else(|| self.env.unix_ms());
        let median_ms = state
            .peers
            .median_ms(system.unix_ms(), expected_ms, uptime_ms);
        let agrees = |(_, ms): &(NodeNumber, u64)| ms.abs_diff(median_ms) <= self.skew_ms_max;
        let peers = state.peers.at(uptime_ms).count();
        let median = Time::from_unix_ms(median_ms);
        self.trusted
            .follow(if peers > 0 { Some(median) } else { None });
        let is_wrong = system.unix_ms().abs_diff(median_ms) > self.skew_ms_max;
        // Three clocks outvote a wrong one. With a single peer, both clocks must agree.
        if peers > 1 || !is_wrong && state.peers.at(uptime_ms).any(|peer| agrees(&peer)) {
            state.suspicion_ms = None;
        }
        self.is_doubted
            .store(is_wrong || state.suspicion_ms.is_some(), Ordering::Release);
        let lead_ms = self.now().unix_ms().saturating_sub(median_ms);
        let allowed_ms = self.allowed_lead_ms(is_wrong);
        let refused = if peers > 0 && lead_ms > allowed_ms {
            lead_ms
        } else {
            0
        };
        self.refused_lead_ms.store(refused, Ordering::Release);
    }

    /// How far a member's logical clock may be ahead of the cluster's time, if the others are to adopt it.
    fn allowed_lead_ms(&self, has_wrong_clock: bool) -> u64 {
        planted!(VersionsJudgeClocks => return self.skew_ms_max);
        if has_wrong_clock {
            self.skew_ms_max
        } else {
            AHEAD_MS_MAX
        }
    }

    /// Advances this node's logical clock to the one that a peer has just reported, if that is plausible.
    pub(crate) fn hear(&self, node: NodeNumber, now: Time, system_ms: u64) {
        let ours = self.env.reading();
        let is_wrong = system_ms.abs_diff(ours.wall.unix_ms()) > self.skew_ms_max;
        let lead_ms = now.unix_ms().saturating_sub(ours.wall.unix_ms());
        if lead_ms <= self.allowed_lead_ms(is_wrong) {
            self.hlc.absorb(now, ours);
        } else if now > self.now() {
            let reason =
                format!("clock skew: the peer's clock is {lead_ms} ms ahead of this node's");
            self.rejections.report("clock_ahead", Some(node), &reason);
        }
    }

    /// Advances this node's logical clock to a time that the cluster has agreed on.
    pub(crate) fn raise(&self, floor: Time) {
        self.hlc
            .absorb_believable(floor, self.env.reading(), AHEAD_MS_MAX);
    }

    /// Checks whether this node may create versions in eventual buckets.
    ///
    /// # Errors
    /// `ClockSkew` if they would be far ahead of those of its peers.
    pub(crate) fn check(&self) -> Result<()> {
        match self.refused_lead_ms.load(Ordering::Acquire) {
            0 => Ok(()),
            lead => Err(Error::new(
                ErrorKind::ClockSkew,
                format!("this node's clock is {lead} ms ahead of its peers. Check NTP"),
            )),
        }
    }

    /// The logical time to report in a response. 0 if the peers would refuse it, because callers pass it on.
    pub(crate) fn trusted(&self, now: Time) -> Time {
        if self.check().is_ok() { now } else { Time(0) }
    }

    /// Describes the difference between this machine's clock and the other members'. `None` if it is small.
    pub(super) fn problem(&self) -> Option<String> {
        let system_ms = self.system_ms();
        let uptime_ms = self.env.uptime_ms();
        // Two members cannot tell whose clock is wrong, so both report the difference.
        let peers: Vec<_> = self.state.lock().peers.at(uptime_ms).take(2).collect();
        let members_ms = if let [(_, only)] = peers[..] {
            only
        } else {
            self.env.unix_ms()
        };
        let seconds = system_ms.abs_diff(members_ms) / 1_000;
        if system_ms.abs_diff(members_ms) > self.skew_ms_max {
            let how = if system_ms < members_ms {
                "behind"
            } else {
                "ahead of"
            };
            return Some(format!(
                "the clock of this machine is {seconds} s {how} the cluster's. Check NTP"
            ));
        }
        self.check().err().map(|_| {
            "this node once ran with a clock that was a century ahead, so it coordinates no writes. Replace the node"
                .to_owned()
        })
    }
}

#[cfg(test)]
mod tests {
    use ringkeep_base::env::SystemClock;

    use super::*;

    const PEERS: [NodeNumber; 2] = [NodeNumber(2), NodeNumber(3)];
    const HOUR_MS: u64 = 3_600_000;

    fn clock(previous: Option<Time>) -> NodeClock {
        let system = Env::new(
            tokio::runtime::Handle::current(),
            Arc::new(SystemClock),
            1,
            String::new(),
        );
        let trusted = TrustedClock::new(&system);
        let env = system.with_wall(Arc::clone(&trusted) as _);
        let rejections = Arc::new(Rejections::new(env.clone(), Arc::default()));
        let hlc = Arc::new(Hlc::above(previous.unwrap_or_default()));
        NodeClock::new(env, hlc, trusted, rejections, 60_000, previous)
    }

    /// Lets both peers report a clock that is this far ahead. Returns whether the own clock counts as right.
    fn is_right(clock: &NodeClock, ahead_ms: i64, round_trip: Duration) -> bool {
        for peer in PEERS {
            clock.measure(
                peer,
                clock.system_ms().saturating_add_signed(ahead_ms),
                round_trip,
            );
        }
        assert_eq!(
            clock.problem().is_some(),
            clock.is_doubted.load(Ordering::Acquire)
        );
        clock.problem().is_none()
    }

    #[tokio::test]
    async fn a_clock_is_wrong_in_either_direction_and_the_node_follows_its_peers() {
        let clock = clock(None);
        for (ahead_ms, right) in [
            (-1_000, true),
            (-400_000, false),
            (400_000, false),
            (0, true),
        ] {
            assert_eq!(
                is_right(&clock, ahead_ms, Duration::ZERO),
                right,
                "{ahead_ms} ms"
            );
            let expected_ms = clock.system_ms().saturating_add_signed(ahead_ms);
            assert!(
                clock.env.unix_ms().abs_diff(expected_ms) < 60_000,
                "{ahead_ms} ms"
            );
        }
    }

    #[tokio::test]
    async fn answers_that_were_read_late_do_not_count_as_slow_clocks() {
        assert!(is_right(&clock(None), -400_000, Duration::from_secs(400)));
    }

    #[tokio::test]
    async fn versions_from_a_clock_that_was_corrected_do_not_make_it_wrong() {
        let system = ringkeep_base::env::WallClock::unix_ms(&SystemClock);
        let clock = clock(Some(Time::from_unix_ms(system + HOUR_MS)));
        assert!(
            clock.is_doubted.load(Ordering::Acquire),
            "no peer has confirmed the clock yet"
        );
        assert!(is_right(&clock, 0, Duration::ZERO));
        clock.check().unwrap();
        // A peer's logical time is adopted once its system clock is right.
        let later = Time::from_unix_ms(system + 2 * HOUR_MS);
        clock.hear(PEERS[0], later, system + 2 * HOUR_MS);
        assert!(clock.now() < later);
        clock.hear(PEERS[0], later, clock.system_ms());
        assert!(clock.now() >= later);
    }
}
