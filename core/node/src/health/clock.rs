//! Compares this node's clock with its peers' clocks. A node whose clock is wrong creates no versions and
//! reports a problem. It still merges versions from other nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::Rejections;
use ringkeep_base::env::{Env, WallClock};
use ringkeep_base::hlc::Hlc;
use ringkeep_base::ids::{NodeNumber, Time};
use ringkeep_base::planted::{self, Bug};
use ringkeep_base::trusted::TrustedClock;
use ringkeep_base::{Error, ErrorKind, Result};
use ringkeep_membership::Clocks;

/// Two years. A clock that is further behind has not been set, so peers do not advance it.
const BEHIND_MS_MAX: u64 = 2 * 366 * 86_400_000;

/// This node's clock, and what it knows of its peers' clocks.
#[derive(Debug)]
pub(crate) struct NodeClock {
    /// Its wall clock is `system`.
    env: Env,
    hlc: Arc<Hlc>,
    system: Arc<TrustedClock>,
    rejections: Arc<Rejections>,
    /// Largest acceptable difference between two clocks, in milliseconds.
    skew_ms_max: u64,
    peers: Mutex<Clocks>,
    /// How far this node's clock is ahead of its peers, in milliseconds. 0 if the difference is acceptable.
    lead_ms: Arc<AtomicU64>,
}

impl NodeClock {
    pub(crate) fn new(
        env: Env,
        hlc: Arc<Hlc>,
        system: Arc<TrustedClock>,
        rejections: Arc<Rejections>,
        skew_ms_max: u64,
    ) -> Self {
        let (peers, lead_ms) = (Mutex::default(), Arc::default());
        Self { env, hlc, system, rejections, skew_ms_max, peers, lead_ms }
    }

    /// The time of the hybrid logical clock.
    pub(crate) fn now(&self) -> Time {
        self.hlc.read(self.env.unix_ms())
    }

    /// The time by which values expire, in Unix milliseconds. It does not include a lead over the peers.
    pub(crate) fn unix_ms(&self) -> u64 {
        let lead = if planted::is(Bug::JumpsBelieved) { 0 } else { self.lead_ms() };
        self.now().unix_ms().saturating_sub(lead)
    }

    /// The time of the system clock, even if this node considers it wrong.
    pub(crate) fn system_ms(&self) -> u64 {
        self.system.system_ms()
    }

    /// How far this node's clock is ahead of its peers, in milliseconds. 0 if the difference is acceptable.
    pub(crate) fn lead_ms(&self) -> u64 {
        self.lead_ms.load(Ordering::Acquire)
    }

    /// The same as `lead_ms`, for the replicas of strong buckets.
    pub(crate) fn shared_lead_ms(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.lead_ms)
    }

    /// How far a member's clock is ahead of this node's, in milliseconds. `None` if unknown.
    pub(crate) fn ahead_ms(&self, node: NodeNumber) -> Option<i64> {
        self.peers.lock().ahead_ms(node)
    }

    /// Checks the system clock for jumps, and this node's lead over the median of its neighbours in the
    /// gossip. `me` is this node's number.
    pub(crate) fn compare(&self, neighbours: &BTreeSet<NodeNumber>, me: Option<NodeNumber>) {
        let wall = self.env.unix_ms();
        let (median, peers) = {
            let mut clocks = self.peers.lock();
            // Members that are down stay: their clocks still reveal a jump of this node's clock.
            clocks.retain(|node| neighbours.contains(&node));
            (clocks.median_ms(), clocks.len())
        };
        let jumped = self.system.check(median);
        if self.env.unix_ms().abs_diff(wall) > self.skew_ms_max {
            // This node's clock has just changed, so the measured differences are outdated.
            self.peers.lock().retain(|_| false);
            return;
        }
        if jumped > 0 {
            let reason =
                format!("this node's clock jumped {jumped} ms ahead of its peers; the jump is ignored");
            self.rejections.report("clock_jump", me, &reason);
        }
        let ours = i64::try_from(self.hlc.read(wall).unix_ms()).unwrap_or(i64::MAX);
        let theirs = i64::try_from(wall).unwrap_or(i64::MAX).saturating_add(median.unwrap_or(0));
        let lead = if peers == 0 { 0 } else { u64::try_from(ours.saturating_sub(theirs)).unwrap_or(0) };
        let lead = if lead > self.skew_ms_max { lead } else { 0 };
        self.lead_ms.store(lead, Ordering::Release);
        if lead > 0 {
            let reason =
                format!("writes refused: this node's clock is {lead} ms ahead of its peers. Check NTP");
            self.rejections.report("clock_lead", me, &reason);
        }
    }

    /// Takes over a clock that a peer has just reported. If it is plausible, it advances this node's clock.
    pub(crate) fn hear(&self, node: NodeNumber, now: Time, system_ms: u64) {
        if now >= Time::LIMIT {
            let reason = "a clock beyond the largest possible time";
            return self.rejections.report("clock_ahead", Some(node), reason);
        }
        self.peers.lock().hear(node, system_ms.max(1), self.env.unix_ms());
        self.absorb(node, now);
    }

    /// Advances this node's clock to a peer's clock, if that is plausible: not far ahead of this node's
    /// clock, or of the median of several peers if this node is behind.
    fn absorb(&self, node: NodeNumber, now: Time) {
        let behind = {
            let clocks = self.peers.lock();
            let median = clocks.median_ms().filter(|_| clocks.len() > 1);
            median.and_then(|median| u64::try_from(median).ok()).filter(|behind| *behind <= BEHIND_MS_MAX)
        };
        let ours = self.env.unix_ms().saturating_add(behind.unwrap_or(0));
        if now.unix_ms() <= ours.saturating_add(self.skew_ms_max) {
            self.hlc.absorb(now);
        } else {
            let reason =
                format!("clock skew: the peer's clock is {} ms ahead of this node's", now.unix_ms() - ours);
            self.rejections.report("clock_ahead", Some(node), &reason);
        }
    }

    /// Checks whether this node may create versions.
    ///
    /// # Errors
    /// `ClockSkew` if its clock is far ahead of its peers' median.
    pub(crate) fn check(&self) -> Result<()> {
        match self.lead_ms() {
            0 => Ok(()),
            lead => Err(Error::new(
                ErrorKind::ClockSkew,
                format!("this node's clock is {lead} ms ahead of its peers. Check NTP"),
            )),
        }
    }

    /// The clock to report in a response. 0 if this node's clock is wrong, because callers
    /// pass it on to other nodes.
    pub(crate) fn trusted(&self, now: Time) -> Time {
        if self.lead_ms() == 0 { now } else { Time(0) }
    }

    /// Describes the difference between this machine's clock and the other members'. `None` if it is small.
    pub(super) fn problem(&self) -> Option<String> {
        let lead = self.lead_ms();
        if lead > 0 {
            return Some(format!(
                "the clock is {} s ahead of the other members: this node accepts no writes until it is \
                corrected. Check NTP",
                lead / 1_000
            ));
        }
        let system = i64::try_from(self.system_ms()).unwrap_or(i64::MAX);
        let believed = i64::try_from(self.env.unix_ms()).unwrap_or(i64::MAX);
        let median = self.peers.lock().median_ms();
        let members = median.map_or(believed, |ahead| believed.saturating_add(ahead));
        let behind = members.saturating_sub(system);
        if behind.unsigned_abs() <= self.skew_ms_max {
            return None;
        }
        let how = if behind > 0 { "behind" } else { "ahead of" };
        Some(format!(
            "the clock of this machine is {} s {how} the cluster's. Check NTP",
            behind.unsigned_abs() / 1_000
        ))
    }
}

#[cfg(test)]
mod tests {
    use ringkeep_base::env::SystemClock;

    use super::*;

    #[tokio::test]
    async fn a_node_whose_clock_is_ahead_of_its_peers_creates_no_versions() {
        let env = Env::new(tokio::runtime::Handle::current(), Arc::new(SystemClock), 1, String::new());
        let system = Arc::new(TrustedClock::new(Arc::new(SystemClock), env.clone(), 1_000, 0));
        let rejections = Arc::new(Rejections::new(env.clone(), Arc::default()));
        let hlc = Arc::new(Hlc::above(Time(0)));
        let clock = NodeClock::new(env.clone(), hlc, system, Arc::clone(&rejections), 60_000);
        for (behind_ms, is_right) in [(1_000, true), (100_000, false), (0, true)] {
            for peer in [2, 3].map(NodeNumber) {
                clock.hear(peer, Time(0), env.unix_ms() - behind_ms);
            }
            clock.compare(&[2, 3].map(NodeNumber).into(), Some(NodeNumber(1)));
            assert_eq!(clock.check().is_ok(), is_right, "{behind_ms} ms");
            assert_eq!(clock.problem().is_none(), is_right, "{behind_ms} ms");
        }
        assert_eq!(rejections.counts().get("clock_lead"), Some(&1));
    }
}
