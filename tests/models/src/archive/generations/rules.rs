//! The rules by which clusters change the head. Each change checks its preconditions on the head that it swaps.

use super::state::{ALL_MEMBERS, Head, KEYS, MEMBERS, Member, Phase, Request, State};
use super::{Flaw, Generations};
use crate::archive::has;

impl Generations {
    fn plants(&self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    fn own_head(&self, state: &State, cluster: usize) -> Option<Head> {
        let head = state.head?;
        let is_own = head.owner() == cluster || self.plants(Flaw::AnyCluster);
        (is_own && state.reaches(cluster)).then_some(head)
    }

    /// The next request of the archiver of a cluster that opens.
    pub(super) fn next_request(state: &State, cluster: usize) -> Option<Request> {
        let own = state.clusters[cluster];
        if own.serves || !own.works() || !state.reaches(cluster) {
            return None;
        }
        let Some(head) = state.head else {
            return Some(Request::Create);
        };
        if head.owner() != cluster {
            return Some(Request::Claim);
        }
        let Phase::Restoring(key) = head.phase else {
            return None;
        };
        Some(match head.data.get(usize::from(key)) {
            None => Request::Finish,
            Some(value) if *value == own.data[usize::from(key)] => Request::Progress(key + 1),
            Some(value) => Request::Load { key, value: *value },
        })
    }

    pub(super) fn perform(
        &self,
        state: &mut State,
        cluster: usize,
        request: Request,
    ) -> Option<()> {
        let own = state.clusters[cluster];
        let head = match request {
            Request::Create if state.head.is_some() || !state.reaches(cluster) => return None,
            Request::Create => Head::open(cluster, own.data),
            Request::Claim => self.claim(state, cluster)?,
            Request::Load { .. } if own.serves && !self.plants(Flaw::LateLoad) => return None,
            Request::Load { key, value } => {
                state.clusters[cluster].data[usize::from(key)] = value;
                return Some(());
            }
            Request::Progress(keys) => Head {
                phase: Phase::Restoring(keys),
                ..self.restoring_head(state, cluster)?
            },
            Request::Finish => Head {
                phase: Phase::Open,
                marked: own.data,
                ..self.restoring_head(state, cluster)?
            },
            Request::Beat => self.beat(state, cluster)?,
        };
        state.swap(cluster, head);
        Some(())
    }

    fn restoring_head(&self, state: &State, cluster: usize) -> Option<Head> {
        let head = self.own_head(state, cluster)?;
        (head.is_restoring() || self.plants(Flaw::LateFinish)).then_some(head)
    }

    fn claim(&self, state: &mut State, cluster: usize) -> Option<Head> {
        let old = state.head?;
        let is_new = old.owner() != cluster && !has(old.predecessors, cluster);
        let is_free = old.closed == ALL_MEMBERS
            || old.phase == Phase::Abandoned
            || state.clusters[cluster].saw_silence;
        let is_complete = old.is_complete || self.plants(Flaw::IncompleteBase);
        if !is_new || !is_free || !is_complete || !state.reaches(cluster) {
            return None;
        }
        let owner = state.clusters[old.owner()];
        let needs_head = owner.works() || (owner.serves && owner.count(Member::Closing) > 0);
        state.has_victim |= needs_head && state.reaches(old.owner()) && !state.may_be_superseded;
        state.may_be_superseded = false;
        state.saw_no_beat = false;
        if old.is_complete {
            state.clusters[cluster].expected = old.data;
        }
        let keeps_progress = old.is_restoring() && self.plants(Flaw::InheritedProgress);
        Some(Head {
            predecessors: old.predecessors | (1 << old.cluster),
            phase: if keeps_progress {
                old.phase
            } else {
                Phase::Restoring(0)
            },
            ..Head::open(cluster, old.data)
        })
    }

    fn beat(&self, state: &mut State, cluster: usize) -> Option<Head> {
        let mut head = self.own_head(state, cluster)?;
        if head.phase == Phase::Abandoned {
            head.phase = Phase::Open;
        }
        for member in 0..MEMBERS {
            if state.clusters[cluster].members[member] == Member::Up {
                head.closed &= !(1 << member);
            }
        }
        state.may_be_superseded = false;
        if !self.plants(Flaw::StaleWait) {
            state.saw_no_beat = false;
        }
        Some(head)
    }

    pub(super) fn end_opening(&self, state: &mut State, cluster: usize) -> Option<()> {
        let may_serve = match self.own_head(state, cluster) {
            Some(head) => !head.is_restoring() || self.plants(Flaw::ServesWhileRestoring),
            None => !state.reaches(cluster) && self.plants(Flaw::UnreadableIsAbsent),
        };
        if !may_serve || !state.clusters[cluster].works() {
            return None;
        }
        state.clusters[cluster].serves = true;
        Some(())
    }

    /// The head with all data of the cluster. A restore that has not ended leaves the runs alone.
    pub(super) fn uploaded(&self, state: &State, cluster: usize) -> Option<Head> {
        let mut head = self.own_head(state, cluster)?;
        if head.is_restoring() && !self.plants(Flaw::UploadsWhileRestoring) {
            return None;
        }
        let data = state.clusters[cluster].data;
        for key in (0..KEYS).filter(|key| data[*key] != head.marked[*key]) {
            head.data[key] = data[key];
        }
        head.marked = data;
        head.is_complete = true;
        Some(head)
    }

    pub(super) fn end_close(&self, state: &mut State, cluster: usize, member: usize) -> Option<()> {
        if state.clusters[cluster].members[member] != Member::Closing {
            return None;
        }
        state.clusters[cluster].members[member] = Member::Down;
        if let Some(mut head) = self.uploaded(state, cluster) {
            head.closed |= 1 << member;
            if self.plants(Flaw::EarlyClosed) && state.clusters[cluster].count(Member::Up) == 0 {
                head.closed = ALL_MEMBERS;
            }
            state.swap(cluster, head);
        }
        Some(())
    }

    pub(super) fn resume(&self, state: &mut State, cluster: usize, member: usize) {
        state.clusters[cluster].members[member] = Member::Up;
        if self.plants(Flaw::SilentResume) {
            return;
        }
        if let Some(mut head) = self.own_head(state, cluster) {
            head.closed &= !(1 << member);
            state.swap(cluster, head);
        } else if let Some(head) = state.head {
            state.may_be_superseded |= head.owner() == cluster && has(head.closed, member);
        }
    }

    /// A whole wait passes. Each member that runs and reaches the archive would write the head in that time.
    pub(super) fn wait_to_claim(&self, state: &mut State, cluster: usize) -> Option<()> {
        let owner = state.head?.owner();
        let is_silent = !state.clusters[owner].runs() || !state.reaches(owner);
        let watches = state.reaches(cluster) || self.plants(Flaw::WaitsThroughOutage);
        if Self::is_beyond_claims(state, cluster) || !is_silent || !watches {
            return None;
        }
        state.clusters[cluster].saw_silence = true;
        state.may_be_superseded |= !state.has_outage;
        Some(())
    }

    fn is_beyond_claims(state: &State, cluster: usize) -> bool {
        let own = state.clusters[cluster];
        own.serves || !own.works() || state.head.is_some_and(|head| head.owner() == cluster)
    }

    /// A member without a majority may reach the archive although the others do not.
    pub(super) fn wait_to_abandon(state: &mut State, cluster: usize) -> Option<()> {
        let own = state.clusters[cluster];
        let beats = own.works() && state.reaches(cluster);
        let has_survivor = (0..MEMBERS).any(|member| own.is_stranded(member));
        if state.head?.owner() != cluster || beats || !has_survivor || state.has_outage {
            return None;
        }
        state.saw_no_beat = true;
        state.may_be_superseded = true;
        Some(())
    }

    /// An ephemeral member without a majority erases its directory.
    pub(super) fn give_up(&self, state: &mut State, cluster: usize, member: usize) -> Option<()> {
        let own = state.clusters[cluster];
        if !own.is_stranded(member) {
            return None;
        }
        let head = state.head?;
        let is_own = head.owner() == cluster;
        if is_own && head.is_restoring() && self.plants(Flaw::AbandonsWhileRestoring) {
            Self::abandon(state, cluster, head)?;
        } else if !own.serves && self.plants(Flaw::OpeningSurvivorsStay) {
            return None;
        } else if is_own && own.serves && head.phase != Phase::Abandoned {
            Self::abandon(state, cluster, self.uploaded(state, cluster)?)?;
        }
        state.clusters[cluster].members[member] = Member::Erased;
        Some(())
    }

    fn abandon(state: &mut State, cluster: usize, mut head: Head) -> Option<()> {
        if !state.saw_no_beat {
            return None;
        }
        head.phase = Phase::Abandoned;
        state.swap(cluster, head);
        Some(())
    }
}
