//! The head, and the clusters that share it. All members of a cluster have the same data: `marks` covers the rest.

use crate::archive::Set;

pub(super) const MEMBERS: usize = 3;
pub(super) const ALL_MEMBERS: Set = 0b111;
pub(super) const KEYS: usize = 2;

/// The clusters before this one run.
pub(super) const FORMER: usize = 2;
/// This cluster starts only to show that a generation can follow.
pub(super) const SPARE: usize = 3;

/// For each key, the number of its writes.
pub(super) type Data = [u8; KEYS];

pub(super) fn covers(data: Data, other: Data) -> bool {
    (0..KEYS).all(|key| data[key] >= other[key])
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Phase {
    Open,
    Abandoned,
    /// This many keys are loaded.
    Restoring(u8),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Head {
    pub(super) cluster: u8,
    pub(super) predecessors: Set,
    pub(super) phase: Phase,
    /// The members that have closed, and have uploaded all that they had.
    pub(super) closed: Set,
    pub(super) is_complete: bool,
    /// The content of the runs.
    pub(super) data: Data,
    /// That content according to the marks.
    pub(super) marked: Data,
}

impl Head {
    pub(super) fn open(cluster: usize, data: Data) -> Self {
        Self {
            cluster: u8::try_from(cluster).unwrap(),
            predecessors: 0,
            phase: Phase::Open,
            closed: 0,
            is_complete: true,
            data,
            marked: data,
        }
    }

    pub(super) fn owner(self) -> usize {
        self.cluster.into()
    }

    pub(super) fn is_restoring(self) -> bool {
        matches!(self.phase, Phase::Restoring(_))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) enum Member {
    #[default]
    Up,
    /// It runs, but reaches no other member.
    Apart,
    Closing,
    /// It may return with its disk.
    Down,
    Erased,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Cluster {
    pub(super) members: [Member; MEMBERS],
    /// Its topology is no longer opening.
    pub(super) serves: bool,
    pub(super) is_cut_off: bool,
    pub(super) data: Data,
    pub(super) has_written: bool,
    /// The data that its application may expect to read.
    pub(super) expected: Data,
    /// It has waited, and the head still has the counter that it saw.
    pub(super) saw_silence: bool,
}

impl Cluster {
    pub(super) fn count(&self, member: Member) -> usize {
        let members = self.members.iter();
        members.filter(|other| **other == member).count()
    }

    pub(super) fn works(&self) -> bool {
        self.count(Member::Up) > MEMBERS / 2
    }

    pub(super) fn runs(&self) -> bool {
        self.count(Member::Down) + self.count(Member::Erased) < MEMBERS
    }

    pub(super) fn is_stranded(&self, member: usize) -> bool {
        match self.members[member] {
            Member::Up => !self.works(),
            Member::Apart => true,
            Member::Closing | Member::Down | Member::Erased => false,
        }
    }
}

/// The work of an archiver. It decides by its cluster's state, but may stall before it acts.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Request {
    Create,
    Claim,
    Load { key: u8, value: u8 },
    Progress(u8),
    Finish,
    Beat,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Stalled {
    pub(super) cluster: u8,
    pub(super) request: Request,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct State {
    pub(super) head: Option<Head>,
    pub(super) clusters: [Cluster; SPARE + 1],
    pub(super) stalled: Option<Stalled>,
    /// Nobody reaches the archive.
    pub(super) has_outage: bool,
    /// A survivor of the head's cluster has waited, and the head still has the beat that it saw.
    pub(super) saw_no_beat: bool,
    /// Since its last beat, the head's cluster was silent for a wait in which others reached the archive, or it has
    /// resumed without reaching it.
    pub(super) may_be_superseded: bool,
    pub(super) faults: u8,
    pub(super) has_foreign_write: bool,
    pub(super) has_lost_data: bool,
    pub(super) has_victim: bool,
}

impl State {
    pub(super) fn reaches(&self, cluster: usize) -> bool {
        !self.has_outage && !self.clusters[cluster].is_cut_off
    }

    /// Each write of the head raises its counter.
    pub(super) fn swap(&mut self, writer: usize, head: Head) {
        self.has_foreign_write |= head.owner() != writer;
        self.has_lost_data |= self.head.is_some_and(|old| !covers(head.data, old.data));
        self.head = Some(head);
        for cluster in &mut self.clusters {
            cluster.saw_silence = false;
        }
    }
}
