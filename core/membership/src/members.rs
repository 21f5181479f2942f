//! One node's view of the members: their latest states, which ones it suspects, and which are down. Pure. A
//! greater start number means that a member restarted. One below what the member itself has shown belongs to
//! a clone or a forger and is refused.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::detector::{Evidence, Timing};
use super::news::News;
use super::state::{Digest, GossipState, LifeReport};
use super::watch::Watchlist;
use ringkeep_base::ids::{Epoch, NodeNumber, PartitionId};

/// How far gossip may raise a start number above the one that the member showed itself, as it may have
/// restarted unnoticed. Higher ones are refused until the member confirms them.
const STARTS_AHEAD_MAX: u64 = 8;

/// How far gossip may be ahead of a member's own heartbeat and version, because messages overtake each other.
const OVERTAKEN_MAX: u64 = 64;
/// Gossip may raise a heartbeat above the member's own report by this much per round since, plus a margin.
const BEATS_PER_ROUND_MAX: u64 = 8;
const BEATS_MARGIN: u64 = 1_024;

/// Why gossip was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refused {
    /// It concerns a node that is not in the topology.
    Stranger,
    /// Its start number is below one that the member showed itself.
    OldStart,
    /// Others claim a start number far above the one that the member showed itself.
    ForgedStart,
    /// It exceeds a limit.
    Unsound,
}

impl Refused {
    /// The name of the counter for this reason.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Stranger => "gossip_stranger",
            Self::OldStart => "gossip_old_start",
            Self::ForgedStart => "gossip_forged_start",
            Self::Unsound => "gossip_unsound",
        }
    }
}

/// A change of a member's status, published as an event.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemberStateChange {
    /// Heard for the first time, or no longer suspected or down.
    Up,
    /// This node now suspects it.
    Suspected,
    /// It now counts as down.
    Down,
    /// It has restarted.
    Restarted,
}

/// The status of a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemberState {
    /// In the topology, but not heard yet.
    Unheard,
    /// Heard and not suspected.
    Up,
    /// Suspected by this node.
    Suspect,
    /// Suspected by this node and enough others.
    Down,
}

/// The start number and heartbeat that a member last reported itself, and when.
#[derive(Clone, Copy, Debug)]
struct MemberReport {
    start: u64,
    heartbeat: u64,
    at: Instant,
}

/// This node's information about one other member.
#[derive(Clone, Default, Debug)]
pub(super) struct OtherMember {
    pub(super) state: Option<GossipState>,
    /// The latest start and heartbeat that were heard, directly or through others.
    pub(super) start: u64,
    pub(super) heartbeat: u64,
    /// The member's own last report.
    direct: Option<MemberReport>,
    /// How often this node has passed on this version of the state.
    pub(super) sent_count: u32,
}

/// The members of a cluster, as seen by one of them.
#[derive(Clone, Debug)]
pub struct Members {
    pub(super) timing: Timing,
    pub(super) own: GossipState,
    /// The epoch of the topology that lists the members.
    epoch: Option<Epoch>,
    pub(super) entries: BTreeMap<NodeNumber, OtherMember>,
    /// The keys of `entries`, for random access.
    pub(super) numbers: Vec<NodeNumber>,
    /// The members whose state this node lacks.
    pub(super) unheard: BTreeSet<NodeNumber>,
    /// The members whose state names suspects.
    pub(super) accusers: BTreeSet<NodeNumber>,
    pub(super) watch: Watchlist,
    pub(super) changes: Vec<(NodeNumber, MemberStateChange)>,
    pub(super) news: News,
}

impl Members {
    /// Creates the view of a node that knows only itself.
    #[must_use]
    pub fn new(own: GossipState, timing: Timing) -> Self {
        Self {
            timing,
            own,
            epoch: None,
            entries: BTreeMap::new(),
            numbers: Vec::new(),
            unheard: BTreeSet::new(),
            accusers: BTreeSet::new(),
            watch: Watchlist::default(),
            changes: Vec::new(),
            news: News::default(),
        }
    }

    /// Adopts the members of a topology, if it is newer. Departed ones are dropped, and gossip cannot bring them
    /// back.
    pub fn admit(&mut self, epoch: Epoch, members: impl Iterator<Item = NodeNumber>, now: Instant) {
        if self.epoch >= Some(epoch) {
            return;
        }
        self.epoch = Some(epoch);
        let mut named: Vec<NodeNumber> = members.filter(|node| *node != self.own.number).collect();
        named.sort_unstable();
        if named == self.numbers {
            return;
        }
        let stays = |node: &NodeNumber| named.binary_search(node).is_ok();
        self.entries.retain(|node, _| stays(node));
        self.unheard.retain(stays);
        self.accusers.retain(stays);
        for node in &named {
            if self.entries.entry(*node).or_default().state.is_none() {
                self.unheard.insert(*node);
            }
        }
        self.numbers = named;
        self.choose_neighbours(now);
    }

    /// Restores the start number that a member showed to an earlier run of this node.
    pub fn recall(&mut self, node: NodeNumber, start: u64, now: Instant) {
        // 0 means that only the member's address is known.
        if start > 0
            && let Some(entry) = self.entries.get_mut(&node)
        {
            // Dated back, so that gossip about a later start is believed.
            let long_ago = now.checked_sub(Duration::from_secs(3_600)).unwrap_or(now);
            entry.direct.get_or_insert(MemberReport {
                start,
                heartbeat: 0,
                at: long_ago,
            });
            entry.start = entry.start.max(start);
        }
    }

    /// Handles a member's own state. The caller has checked that it comes from that member.
    ///
    /// # Errors
    /// The reason for a refusal. Nothing has changed then.
    pub fn hear(&mut self, state: GossipState, now: Instant) -> Result<(), Refused> {
        if !state.is_sound() {
            return Err(Refused::Unsound);
        }
        let entry = self
            .entries
            .get_mut(&state.number)
            .ok_or(Refused::Stranger)?;
        if entry
            .direct
            .is_some_and(|report| state.start < report.start)
        {
            return Err(Refused::OldStart);
        }
        entry.direct = Some(MemberReport {
            start: state.start,
            heartbeat: state.heartbeat,
            at: now,
        });
        // The member's own report overrides higher claims of others, unless they are just a little ahead.
        let version = entry.state.as_ref().map_or(0, |known| known.version);
        let beyond = entry.start == state.start
            && (entry.heartbeat > state.heartbeat + OVERTAKEN_MAX
                || version > state.version + OVERTAKEN_MAX);
        if entry.start > state.start || beyond {
            entry.start = state.start;
            entry.heartbeat = 0;
            entry.state = None;
        }
        let shows_life = true;
        self.advance(state.digest(), shows_life, now);
        self.see(state.number, Evidence::Answered, now);
        self.store(state);
        Ok(())
    }

    /// Handles a member's state that another member passed on.
    ///
    /// # Errors
    /// The reason for a refusal. Nothing has changed then.
    pub fn hear_of(&mut self, state: GossipState, now: Instant) -> Result<(), Refused> {
        if !state.is_sound() {
            return Err(Refused::Unsound);
        }
        self.hear_digest(state.digest(), now)?;
        if self
            .entries
            .get(&state.number)
            .is_some_and(|entry| entry.start == state.start)
        {
            self.store(state);
        }
        Ok(())
    }

    /// Handles a digest of a member, which may contain a new heartbeat.
    ///
    /// # Errors
    /// The reason for a refusal. Nothing has changed then.
    pub fn hear_digest(&mut self, digest: Digest, now: Instant) -> Result<(), Refused> {
        if digest.number == self.own.number {
            // Other members cannot know more about this node than it does.
            return Ok(());
        }
        if digest.heartbeat >= u64::MAX / 2 || digest.version >= u64::MAX / 2 {
            return Err(Refused::Unsound);
        }
        let fresh = self.timing.interval * 2;
        let entry = self.entries.get(&digest.number).ok_or(Refused::Stranger)?;
        if let Some(report) = entry.direct
            && digest.start == report.start
            // A report that `recall` restored has no heartbeat to compare with.
            && report.heartbeat > 0
        {
            let passed = now.saturating_duration_since(report.at).as_millis()
                / self.timing.interval.as_millis().max(1);
            let rounds = u64::try_from(passed).unwrap_or(u64::MAX);
            // Allows for nodes that gossip faster than their interval because they have news.
            if digest.heartbeat
                > report
                    .heartbeat
                    .saturating_add(rounds.saturating_mul(BEATS_PER_ROUND_MAX))
                    .saturating_add(BEATS_MARGIN)
            {
                return Err(Refused::Unsound);
            }
        }
        if let Some(MemberReport { start, at, .. }) = entry.direct
            && digest.start > start
        {
            // This node probes a member to check such a start number. But a suspect that is not a neighbour may
            // have a new address, which only its new state contains. So that state is accepted.
            let may_have_moved = self.watch.suspects.contains(&digest.number)
                && !self.neighbours().contains(&digest.number);
            if digest.start - start > STARTS_AHEAD_MAX && !may_have_moved {
                self.watch.to_probe.insert(digest.number);
                return Err(Refused::ForgedStart);
            }
            if now.saturating_duration_since(at) <= fresh {
                // The member itself has just reported the old start. It will report a restart itself.
                return Ok(());
            }
        }
        // In a large cluster, a heartbeat may have travelled for many rounds. It must not end a suspicion.
        let is_large = self.neighbours().len() < self.numbers.len();
        self.advance(
            digest,
            !is_large || !self.watch.suspects.contains(&digest.number),
            now,
        );
        Ok(())
    }

    /// Records a heartbeat if it is newer. If `shows_life` is set, it also counts in a neighbour's failure detector.
    fn advance(&mut self, digest: Digest, shows_life: bool, now: Instant) {
        let node = digest.number;
        let Some(entry) = self.entries.get_mut(&node) else {
            return;
        };
        if (digest.start, digest.heartbeat) <= (entry.start, entry.heartbeat) {
            return;
        }
        let has_restarted = digest.start > entry.start && entry.start > 0;
        self.news.is_unjudged |= self.watch.suspects.contains(&node) || entry.heartbeat == 0;
        if has_restarted {
            self.changes.push((node, MemberStateChange::Restarted));
        } else if entry.heartbeat == 0 {
            self.changes.push((node, MemberStateChange::Up));
        }
        entry.start = digest.start;
        entry.heartbeat = digest.heartbeat;
        let Some(detector) = self.watch.detectors.get_mut(&node) else {
            return;
        };
        if has_restarted {
            detector.excuse(now);
        }
        if shows_life && self.watch.neighbours.contains(&node) {
            detector.beat(now);
        }
    }

    /// Returns the status changes since the last call.
    pub fn take_changes(&mut self) -> Vec<(NodeNumber, MemberStateChange)> {
        std::mem::take(&mut self.changes)
    }

    /// The status of a member at the last `judge`.
    #[must_use]
    pub fn member_state(&self, node: NodeNumber) -> MemberState {
        match self.entries.get(&node) {
            _ if node == self.own.number => MemberState::Up,
            None => MemberState::Unheard,
            Some(_) if self.watch.down.contains(&node) => MemberState::Down,
            // A suspect still counts towards quorums. A member that was never heard must not.
            Some(entry) if entry.state.is_none() => MemberState::Unheard,
            Some(_) if self.watch.suspects.contains(&node) => MemberState::Suspect,
            Some(_) => MemberState::Up,
        }
    }

    /// The members that were down at the last `judge`.
    #[must_use]
    pub fn down(&self) -> BTreeSet<NodeNumber> {
        self.watch.down.clone()
    }

    /// The members that were not up at the last `judge`.
    #[must_use]
    pub fn absent(&self) -> BTreeSet<NodeNumber> {
        &self.watch.suspects | &self.unheard
    }

    /// This node's own state.
    #[must_use]
    pub fn own(&self) -> &GossipState {
        &self.own
    }

    /// The state of another member, if it was heard.
    #[must_use]
    pub fn state(&self, node: NodeNumber) -> Option<&GossipState> {
        self.entries
            .get(&node)
            .and_then(|entry| entry.state.as_ref())
    }

    /// The states of all other members that were heard.
    pub fn states(&self) -> impl Iterator<Item = &GossipState> {
        self.entries
            .values()
            .filter_map(|entry| entry.state.as_ref())
    }

    /// Starts a gossip round: raises the heartbeat and updates this node's state.
    pub fn beat(
        &mut self,
        epoch: Epoch,
        address: &str,
        load: u32,
        recovering: BTreeSet<PartitionId>,
        problems: Vec<String>,
    ) {
        self.own.heartbeat += 1;
        let own = &mut self.own;
        let same =
            own.recovering == recovering && own.problems == problems && own.address == address;
        // The epoch and the load do not raise the version: all members change them at the same time, or often.
        own.epoch = epoch;
        own.load = load;
        if !same {
            address.clone_into(&mut own.address);
            own.recovering = recovering;
            own.problems = problems;
            self.own.version += 1;
        }
    }

    /// Lets all members learn that the next beat has reached an epoch.
    pub fn announce_epoch(&mut self, epoch: Epoch) {
        if self.own.epoch < epoch {
            self.own.version += 1;
        }
    }

    /// Announces this node's phase.
    pub fn report_life(&mut self, life: LifeReport) {
        if self.own.life != life {
            self.own.life = life;
            self.own.version += 1;
        }
    }

    /// Announces the address of this node's Redis gateway.
    pub fn speak_redis_at(&mut self, address: &str) {
        address.clone_into(&mut self.own.redis);
        self.own.version += 1;
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests' own paused clock")]
mod tests {
    use super::*;
    use ringkeep_base::ids::Time;

    const OTHER: NodeNumber = NodeNumber(2);

    fn state(number: u32, start: u64, heartbeat: u64, address: &str) -> GossipState {
        GossipState {
            number: NodeNumber(number),
            address: address.to_owned(),
            start,
            heartbeat,
            version: heartbeat,
            epoch: Epoch::default(),
            load: 0,
            redis: String::new(),
            release: String::new(),
            recovering: BTreeSet::new(),
            problems: Vec::new(),
            life: LifeReport::default(),
            system_ms: 0,
            suspects: BTreeSet::new(),
            now: Time(0),
        }
    }

    fn three(now: Instant) -> Members {
        let timing = Timing {
            interval: Duration::from_millis(500),
        };
        let mut members = Members::new(state(1, 1, 1, "a:1"), timing);
        members.admit(Epoch::default(), [1, 2, 3].map(NodeNumber).into_iter(), now);
        members
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_that_has_gone_cannot_come_back_by_gossip() {
        let now = Instant::now();
        let mut members = three(now);
        members.hear(state(2, 1, 5, "b:1"), now).unwrap();
        members.admit(
            Epoch { era: 0, number: 1 },
            [1, 3].map(NodeNumber).into_iter(),
            now,
        );
        assert_eq!(members.state(OTHER), None);
        assert_eq!(
            members.hear(state(2, 1, 6, "b:1"), now),
            Err(Refused::Stranger)
        );
        assert_eq!(
            members.hear_of(state(2, 9, 6, "b:1"), now),
            Err(Refused::Stranger)
        );
        assert_eq!(members.state(OTHER), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_restarted_member_is_new_evidence_and_its_address_may_change() {
        let now = Instant::now();
        let mut members = three(now);
        members.hear(state(2, 1, 900, "b:1"), now).unwrap();
        members.see(OTHER, Evidence::Refused, now);
        members.judge(now);
        assert_eq!(members.member_state(OTHER), MemberState::Suspect);
        members.hear(state(2, 2, 1, "elsewhere:1"), now).unwrap();
        members.judge(now);
        assert_eq!(members.member_state(OTHER), MemberState::Up);
        assert_eq!(
            members.state(OTHER).map(|state| state.address.as_str()),
            Some("elsewhere:1")
        );
        assert!(
            members
                .take_changes()
                .contains(&(OTHER, MemberStateChange::Restarted))
        );
        assert_eq!(
            members.hear(state(2, 1, 901, "b:1"), now),
            Err(Refused::OldStart)
        );
        members.hear_of(state(2, 1, 902, "b:1"), now).unwrap();
        assert_eq!(members.state(OTHER).map(|state| state.start), Some(2));
    }

    #[tokio::test(start_paused = true)]
    async fn the_report_of_a_member_replaces_claims_of_others_about_its_start() {
        let mut now = Instant::now();
        let mut members = three(now);
        members.hear(state(2, 1, 5, "b:1"), now).unwrap();
        assert_eq!(
            members.hear_of(state(2, 1_000, 1, "c:1"), now),
            Err(Refused::ForgedStart)
        );
        // The member itself has just reported start 1.
        members.hear_of(state(2, 2, 1, "c:1"), now).unwrap();
        assert_eq!(members.state(OTHER).map(|state| state.start), Some(1));
        now += Duration::from_secs(5);
        members.hear_of(state(2, 2, 1, "c:1"), now).unwrap();
        assert_eq!(members.state(OTHER).map(|state| state.start), Some(2));
        members.hear(state(2, 1, 6, "b:1"), now).unwrap();
        assert_eq!(
            members.state(OTHER).map(|state| state.address.as_str()),
            Some("b:1")
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_restarted_node_hears_of_distant_members_that_ran_long_or_restarted_often() {
        let now = Instant::now();
        let mut members = three(now);
        members.admit(Epoch { era: 0, number: 1 }, (1..=100).map(NodeNumber), now);
        let steady = NodeNumber(50);
        let restless = NodeNumber(51);
        members.recall(steady, 1, now);
        members.recall(restless, 1, now);
        members
            .hear_of(state(50, 1, 5_000_000, "s:1"), now)
            .unwrap();
        assert_eq!(members.member_state(steady), MemberState::Up);

        assert_eq!(
            members.hear_of(state(51, 20, 1, "new:1"), now),
            Err(Refused::ForgedStart)
        );
        assert!(members.peers(now, |_| 0).contains(&restless));
        members.see(restless, Evidence::Refused, now);
        members.judge(now);
        members.hear_of(state(51, 20, 1, "new:1"), now).unwrap();
        assert!(
            members
                .take_addresses()
                .contains(&(restless, "new:1".to_owned()))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_resumed_node_does_not_suspect_others_for_its_own_pause() {
        let now = Instant::now();
        let mut members = three(now);
        members.hear(state(2, 1, 5, "b:1"), now).unwrap();
        let mut later = now + Duration::from_secs(60);
        members.judge(now);
        assert!(!members.judge(later), "this node was paused, not its peers");
        let mut suspected = false;
        for _ in 0..20 {
            later += Duration::from_millis(500);
            suspected |= members.judge(later);
            members.peers(later, |_| 0);
        }
        assert!(suspected);
    }

    #[tokio::test(start_paused = true)]
    async fn a_forged_heartbeat_or_version_does_not_silence_a_member() {
        let now = Instant::now();
        let mut members = three(now);
        let far = GossipState {
            version: 1 << 60,
            ..state(2, 1, 900, "false:1")
        };
        members.hear_of(far, now).unwrap();
        members.hear(state(2, 1, 5, "b:1"), now).unwrap();
        assert_eq!(
            members.state(OTHER).map(|state| state.address.as_str()),
            Some("b:1")
        );
        assert_eq!(
            members.hear_of(state(2, 1, 1 << 60, "false:1"), now),
            Err(Refused::Unsound)
        );
        members.hear(state(2, 1, 6, "b:1"), now).unwrap();
        assert_eq!(members.state(OTHER).map(|state| state.heartbeat), Some(6));
    }
}
