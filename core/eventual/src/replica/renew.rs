//! Handles copies that may have lost writes, at a start or by damage of the disk. Such a copy gets a new actor
//! number, and does not count in reads until it was compared with its other owners.

use super::copies::CopyState;
use super::refusal::Refusal;
use super::store::Replica;
use ringkeep_base::error::Result;
use ringkeep_base::ids::{CopyNumber, PartitionId};
use ringkeep_storage::key::{Bounds, copy_bounds};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

impl Replica {
    /// Gives every copy a new actor number, as the node may have forgotten versions that it minted. If
    /// acknowledged writes may be `lost`, also marks the copies as recovering. An owned partition without a
    /// copy gets one, as the whole copy may have been lost.
    ///
    /// # Errors
    /// `Refusal::Lease` as for `mint`, and errors of the engine.
    pub fn renew_copies(
        &self,
        owned: impl IntoIterator<Item = PartitionId>,
        lost: bool,
    ) -> Result<(), Refusal> {
        for partition in owned {
            self.open_copy(partition.into())?;
        }
        for (partition, _) in self.fallbacks.all() {
            // A fallback copy counts in no strict quorum, so it has no recovery.
            let actor = self.clock.copy_number()?;
            self.fallbacks
                .renew(partition, actor, self.engine.as_ref())?;
        }
        for (partition, copy) in self.copies.all() {
            let actor = self.clock.copy_number()?;
            self.copies.set(
                partition,
                CopyState {
                    actor,
                    recovering: copy.recovering || lost,
                    ..copy
                },
                self.engine.as_ref(),
            )?;
        }
        Ok(())
    }

    /// Ends a copy's recovery, if it still has this actor number: a copy that lost more writes since has a
    /// new one. Returns whether the copy counts in quorums.
    ///
    /// # Errors
    /// Errors of the engine.
    pub fn recovered(&self, partition: PartitionId, actor: Option<CopyNumber>) -> Result<bool> {
        let is_same = |copy: &CopyState| copy.recovering && Some(copy.actor) == actor;
        let recovered = |copy| {
            Ok::<_, ringkeep_base::Error>(is_same(&copy).then_some(CopyState {
                recovering: false,
                ..copy
            }))
        };
        self.copies
            .replace(partition, self.engine.as_ref(), recovered)?;
        Ok(self.counts(partition))
    }

    /// Finds the copies that may have lost data in these ranges of engine keys, and gives them new actor
    /// numbers. Owners' copies are also marked as recovering; returns their partitions.
    ///
    /// # Errors
    /// `Refusal::Lease` as for `mint`, and errors of the engine. Some copies may be marked by then.
    pub fn doubt_copies(&self, lost: &[Bounds]) -> Result<BTreeSet<PartitionId>, Refusal> {
        let touched = |partition: PartitionId, generation: CopyNumber| {
            let copy = copy_bounds(partition, generation);
            lost.iter()
                .any(|lost| lost.from < copy.to && copy.from < lost.to)
        };
        for (partition, copy) in self.fallbacks.all() {
            if touched(partition, copy.generation) {
                let actor = self.clock.copy_number()?;
                self.fallbacks
                    .renew(partition, actor, self.engine.as_ref())?;
            }
        }
        let mut doubted = BTreeSet::new();
        for (partition, copy) in self.copies.all() {
            if !touched(partition, copy.generation) {
                continue;
            }
            let actor = self.clock.copy_number()?;
            let doubt = |copy| {
                Ok::<_, Refusal>(Some(CopyState {
                    actor,
                    recovering: true,
                    ..copy
                }))
            };
            if self
                .copies
                .replace(partition, self.engine.as_ref(), doubt)?
            {
                self.trees.doubt(partition);
                doubted.insert(partition);
            }
        }
        self.copies.note_loss();
        self.damaged
            .fetch_add(doubted.len() as u64, Ordering::Relaxed);
        Ok(doubted)
    }

    /// How often a copy was found damaged since the start.
    #[must_use]
    pub fn damaged(&self) -> u64 {
        self.damaged.load(Ordering::Relaxed)
    }
}
