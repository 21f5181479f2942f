//! Decides what becomes of the directory of a former member: whether the cluster has its writes, or which it may lack.

use std::ops::RangeInclusive;

use crate::{Admission, HeadView, Proof, Reach, Roster, Unsaved};
use ringkeep_base::{ClusterId, Epoch};

/// The state in which a member has ended.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Cause {
    /// It has handed over its data.
    HandedOver,
    /// It has uploaded its replicas.
    Uploaded,
    /// It was removed, and a majority of the owners had each of its writes.
    Removed,
    /// It was removed, and may be the only one with some writes to eventual buckets.
    RemovedWithSoleCopies,
}

/// A member that its cluster no longer has.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Former {
    /// Its id.
    pub id: String,
    /// Its cluster.
    pub cluster: ClusterId,
    /// The last epoch that it has known.
    pub epoch: Epoch,
    /// How it has ended.
    pub cause: Cause,
}

/// The fate of a directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fate {
    Erase(Proof),
    SetAside(Unsaved),
}

impl Former {
    /// The fate once a cluster has admitted the node again. `None` until that has loaded the archive.
    pub(crate) fn after_admission(
        &self,
        admission: &Admission,
        head: Option<&HeadView>,
    ) -> Option<Fate> {
        // In the first case, another era has removed it. In the second, those that took its partitions may be dead.
        if admission.members.contains(&self.id) || admission.lacks_majority {
            return Some(self.given(Reach::default()));
        }
        let is_loading = head.is_some_and(|head| head.loader.is_some());
        let roster = head.map(|head| &head.roster);
        let fate = self.according_to(admission.cluster, admission.forced, roster);
        (!is_loading).then_some(fate)
    }

    /// The writes to set aside if the node closes under this roster. Its directory may go with its machine.
    /// `has_ended` says that the node knows its membership to be over, even if the roster still lists it.
    #[must_use]
    pub fn unsaved_at_close(&self, roster: &Roster, has_ended: bool) -> Option<Unsaved> {
        let is_gone = has_ended || roster.has_removed(&self.id, self.epoch);
        let is_removed = roster.cluster == self.cluster && is_gone;
        let is_out = is_removed || roster.predecessors.contains(&self.cluster);
        match self.according_to(roster.cluster, roster.forced, Some(roster)) {
            Fate::SetAside(unsaved) if is_out => Some(unsaved),
            _ => None,
        }
    }

    /// The fate if this cluster has gone on without the member.
    fn according_to(&self, cluster: ClusterId, forced: Epoch, roster: Option<&Roster>) -> Fate {
        if let Some(verdict) = roster.and_then(|roster| roster.verdict_on(&self.id)) {
            return self.by_archive(verdict.cluster, &verdict.epochs, verdict.reach);
        }
        // A higher era has competed with that of the cluster.
        let is_same_era = cluster == self.cluster && forced.era == self.epoch.era;
        let was_lossless = is_same_era && forced <= self.epoch;
        match self.cause {
            Cause::Removed | Cause::Uploaded if was_lossless => Fate::Erase(Proof::TakenOver),
            Cause::RemovedWithSoleCopies if was_lossless => Fate::SetAside(Unsaved {
                strong_since_ms: None,
                eventual_since_ms: Some(0),
            }),
            _ => self.given(Reach::default()),
        }
    }

    /// The fate according to the head. `None` if the node should rather wait for its admission, which proves more.
    pub(crate) fn after_reading(&self, head: &HeadView, has_waited: bool) -> Option<Fate> {
        let roster = &head.roster;
        if head.loader.is_some() {
            // The load may fail.
            return has_waited.then(|| self.given(Reach::default()));
        }
        if let Some(verdict) = roster.verdict_on(&self.id) {
            return Some(self.by_archive(verdict.cluster, &verdict.epochs, verdict.reach));
        }
        if !has_waited && !roster.is_closed() && !roster.predecessors.contains(&self.cluster) {
            return None;
        }
        Some(self.by_archive(roster.cluster, &roster.epochs(), head.reach))
    }

    /// The fate by the reach of an archive, which holds only for the members of these epochs.
    fn by_archive(&self, cluster: ClusterId, epochs: &RangeInclusive<Epoch>, reach: Reach) -> Fate {
        if cluster == self.cluster && epochs.contains(&self.epoch) {
            self.given(reach)
        } else {
            self.given(Reach::default())
        }
    }

    /// The fate if the cluster has all writes up to these times that a majority of their owners had.
    fn given(&self, reach: Reach) -> Fate {
        let eventual_ms = match self.cause {
            Cause::HandedOver => return Fate::Erase(Proof::TakenOver),
            Cause::Uploaded if reach != Reach::default() => return Fate::Erase(Proof::Archived),
            Cause::Removed => reach.eventual_ms,
            Cause::Uploaded | Cause::RemovedWithSoleCopies => 0,
        };
        Fate::SetAside(Unsaved {
            strong_since_ms: Some(reach.strong_ms),
            eventual_since_ms: Some(eventual_ms),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_of_a_competing_era_erases_nothing() {
        let former = Former {
            id: "a".to_owned(),
            cluster: ClusterId::default(),
            epoch: Epoch { era: 2, number: 9 },
            cause: Cause::Removed,
        };
        let fate = |era| former.according_to(former.cluster, Epoch { era, number: 5 }, None);
        assert_eq!(fate(2), Fate::Erase(Proof::TakenOver));
        assert_eq!(fate(1), Fate::SetAside(Unsaved::ALL));
        assert_eq!(fate(3), Fate::SetAside(Unsaved::ALL));
    }
}
