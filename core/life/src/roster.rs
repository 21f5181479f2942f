//! The part of the archive's head that says who owns the data. Each change is a compare-and-swap, and checks its
//! conditions on the roster that it replaces.
//!
//! A *claim* names members that somebody misses. One write by any of them voids it. If it has stood long enough, a
//! *verdict* declares them dead.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use ringkeep_base::{ClusterId, Epoch};

/// The most former clusters that a roster names.
const PREDECESSORS_MAX: usize = 256;

/// A time for each of some members, by their ids.
pub type Waits = BTreeMap<String, Duration>;

/// A member of the roster's cluster.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct Member {
    /// Its id.
    pub id: String,
    /// Its address.
    pub address: String,
    /// Whether the other members may declare it dead.
    pub is_ephemeral: bool,
    /// The number of the start with which it has closed and uploaded everything.
    pub closed_start: Option<u64>,
    /// A time in its directory, in Unix milliseconds. A directory with an earlier one is an old copy.
    pub watermark_ms: u64,
}

/// The statement that some members are missing.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct Claim {
    /// For how long each of them could have objected.
    pub waited: Waits,
    /// Whether a node makes it that cannot get ready without them.
    pub by_new_node: bool,
    /// A random number of its last renewal.
    pub renewal: u64,
}

/// A request to make or renew a claim.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Renewal {
    /// The cluster of the members.
    pub cluster: ClusterId,
    /// Their ids.
    pub missing: BTreeSet<String>,
    /// See [`Claim::by_new_node`].
    pub by_new_node: bool,
    /// The last renewal that the claimant has seen.
    pub after: Option<u64>,
    /// For how long the claimant has seen it.
    pub waited: Duration,
}

/// The archive has all writes before these times, in Unix milliseconds. 0 if it is incomplete.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub struct Reach {
    /// For strong buckets.
    pub strong_ms: u64,
    /// For eventual buckets.
    pub eventual_ms: u64,
}

/// The decision that some members are dead.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Verdict {
    /// Their ids.
    pub dead: BTreeSet<String>,
    /// Their later writes may be lost.
    pub reach: Reach,
    /// Their cluster.
    pub cluster: ClusterId,
    /// Its [`Roster::epochs`] before the decision.
    pub epochs: RangeInclusive<Epoch>,
}

/// The cluster that owns an archive, and its members.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct Roster {
    /// The cluster that may write the archive.
    pub cluster: ClusterId,
    /// The last clusters that it has succeeded, oldest first.
    pub predecessors: Vec<ClusterId>,
    /// The seeds of the member that has written last.
    pub seeds: BTreeSet<String>,
    /// The epoch of the topology from which the members come.
    pub epoch: Epoch,
    /// The last epoch that has removed a member whose writes the others may have lacked.
    pub forced: Epoch,
    /// The members.
    pub members: Vec<Member>,
    /// Whether the cluster goes on without the archive.
    pub is_released: bool,
    /// When the cluster last had all its majorities, in Unix milliseconds.
    pub worked_ms: u64,
    /// The claim, if there is one.
    pub claim: Option<Claim>,
    /// The last verdict.
    pub verdict: Option<Verdict>,
}

impl Roster {
    /// The member with this id.
    #[must_use]
    pub fn member(&self, id: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Whether a member has closed after its last upload.
    #[must_use]
    pub fn has_closed(&self, id: &str) -> bool {
        self.member(id)
            .is_some_and(|member| member.closed_start.is_some())
    }

    /// Whether no member will write the archive again, so that any cluster may take it over.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.is_released
            || self
                .members
                .iter()
                .all(|member| member.closed_start.is_some())
    }

    /// The epochs for whose members the reach of the archive holds. A recovery may have given up the writes of an earlier
    /// one, and a later one may have buckets that the archive does not know.
    #[must_use]
    pub fn epochs(&self) -> RangeInclusive<Epoch> {
        self.forced..=self.epoch
    }

    /// The last verdict, if it has declared this member dead.
    #[must_use]
    pub fn verdict_on(&self, id: &str) -> Option<&Verdict> {
        self.verdict
            .as_ref()
            .filter(|verdict| verdict.dead.contains(id))
    }

    /// The claim, if it names this member.
    #[must_use]
    pub fn claim_on(&self, id: &str) -> Option<&Claim> {
        self.claim
            .as_ref()
            .filter(|claim| claim.waited.contains_key(id))
    }

    /// Whether the cluster has gone on without a member that knows this epoch. It must not write the archive then.
    #[must_use]
    pub fn has_removed(&self, id: &str, epoch: Epoch) -> bool {
        self.verdict_on(id).is_some() || self.epoch >= epoch && self.member(id).is_none()
    }

    /// Takes the members of a topology, unless that is older. The dead stay out, even if it still has them.
    pub fn describe(&mut self, epoch: Epoch, forced: Epoch, mut members: Vec<Member>) {
        if epoch >= self.epoch {
            members.retain(|member| self.verdict_on(&member.id).is_none());
            self.members = members;
            self.epoch = epoch;
            self.forced = self.forced.max(forced);
        }
        self.is_released = false;
    }

    /// Notes a write by a member that serves. It voids a claim that names the member, or that is needless.
    pub fn note_write(&mut self, id: &str, has_majorities: bool) {
        if has_majorities || self.claim_on(id).is_some() {
            self.claim = None;
        }
    }

    /// Makes or renews a claim. `number` is random. Returns false if the roster need not be written.
    pub fn renew(&mut self, request: &Renewal, number: u64) -> bool {
        if request.cluster != self.cluster {
            return false;
        }
        let before = self.claim.clone();
        let mut claim = before.clone().unwrap_or_default();
        // Otherwise another claimant has counted the same time.
        let is_next = before.is_some() && request.after == Some(claim.renewal);
        for id in request
            .missing
            .iter()
            .filter(|id| self.member(id).is_some())
        {
            match claim.waited.get_mut(id) {
                Some(waited) if is_next => *waited = waited.saturating_add(request.waited),
                Some(_) => {}
                None => drop(claim.waited.insert(id.clone(), Duration::ZERO)),
            }
        }
        claim.by_new_node |= request.by_new_node;
        if claim.waited.is_empty() || before.as_ref() == Some(&claim) {
            return false;
        }
        claim.renewal = number;
        self.claim = Some(claim);
        true
    }

    /// For how long the claim must still stand until each of these members has had its time to object.
    #[must_use]
    pub fn time_left(&self, needed: &Waits) -> Duration {
        let mut left = Duration::ZERO;
        for (id, needed) in needed {
            if !self.has_closed(id) && self.verdict_on(id).is_none() {
                let waited = self.claim.as_ref().and_then(|claim| claim.waited.get(id));
                left = left.max(needed.saturating_sub(waited.copied().unwrap_or_default()));
            }
        }
        left
    }

    /// Declares members dead, if each has had its time. `era` is the first epoch of the survivors, if they lack a
    /// majority of the voters. Returns false if it is too early.
    pub fn bury(&mut self, needed: &Waits, reach: Reach, era: Option<Epoch>) -> bool {
        if !self.time_left(needed).is_zero() {
            return false;
        }
        self.verdict = Some(self.condemn(needed.keys().cloned().collect(), reach));
        self.members
            .retain(|member| !needed.contains_key(&member.id));
        self.claim = None;
        if let Some(era) = era {
            self.epoch = era;
            self.forced = era;
        }
        true
    }

    /// Declares all members dead, and passes the archive to a new cluster. Returns false if it is too early.
    pub fn succeed(&mut self, cluster: ClusterId, needed: &Waits, reach: Reach) -> bool {
        let is_named =
            |member: &Member| member.closed_start.is_some() || needed.contains_key(&member.id);
        let is_due = self.members.iter().all(is_named) && self.time_left(needed).is_zero();
        if !is_due && !self.is_released {
            return false;
        }
        let mut predecessors = std::mem::take(&mut self.predecessors);
        predecessors.push(self.cluster);
        predecessors.drain(..predecessors.len().saturating_sub(PREDECESSORS_MAX));
        let dead = self
            .members
            .iter()
            .map(|member| member.id.clone())
            .collect();
        *self = Self {
            cluster,
            predecessors,
            verdict: Some(self.condemn(dead, reach)),
            ..Self::default()
        };
        true
    }

    fn condemn(&self, dead: BTreeSet<String>, reach: Reach) -> Verdict {
        Verdict {
            dead,
            reach,
            cluster: self.cluster,
            epochs: self.epochs(),
        }
    }
}
