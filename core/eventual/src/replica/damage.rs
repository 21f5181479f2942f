//! Handles copies that are damaged on disk. Such a copy may have lost writes, so it gets a new actor number.
//! It counts in no quorum until it was compared with other owners.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use super::copies::CopyState;
use super::mint::Refusal;
use super::store::Replica;
use ringkeep_base::ids::{CopyNumber, PartitionId};
use ringkeep_storage::key::{Bounds, copy_bounds};

impl Replica {
    /// Finds the copies that may have lost data in these ranges of engine keys, and gives them new actor
    /// numbers. Owners' copies are also marked as recovering; returns their partitions.
    ///
    /// # Errors
    /// `Refusal::Lease` as for `mint`, and errors of the engine. Some copies may be marked by then.
    pub fn doubt_copies(&self, lost: &[Bounds]) -> Result<BTreeSet<PartitionId>, Refusal> {
        let touched = |partition: PartitionId, generation: CopyNumber| {
            let copy = copy_bounds(partition, generation);
            lost.iter().any(|lost| lost.from < copy.to && copy.from < lost.to)
        };
        for (partition, copy) in self.fallbacks.all() {
            if touched(partition, copy.generation) {
                let actor = self.clock.copy_number()?;
                self.fallbacks.renew(partition, actor, self.engine.as_ref())?;
            }
        }
        let mut doubted = BTreeSet::new();
        for (partition, copy) in self.copies.all() {
            if !touched(partition, copy.generation) {
                continue;
            }
            let actor = self.clock.copy_number()?;
            let doubt = |copy| Ok::<_, Refusal>(Some(CopyState { actor, recovering: true, ..copy }));
            if self.copies.replace(partition, self.engine.as_ref(), doubt)? {
                self.trees.doubt(partition);
                doubted.insert(partition);
            }
        }
        self.copies.note_loss();
        self.damaged.fetch_add(doubted.len() as u64, Ordering::Relaxed);
        Ok(doubted)
    }

    /// How often a copy was found damaged since the start.
    #[must_use]
    pub fn damaged(&self) -> u64 {
        self.damaged.load(Ordering::Relaxed)
    }
}
