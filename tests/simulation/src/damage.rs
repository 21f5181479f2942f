//! Simulates damaged disk blocks. Reads and scans of a damaged block fail until the node accepts the loss.
//! Keys that were rewritten in the meantime can be read individually.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use ringkeep::Result;
use ringkeep_base::{Error, PartitionId};
use ringkeep_storage::engine::Lost;
use ringkeep_storage::key::{Bounds, DATA, STRONG, after, prefix_bounds};
use ringkeep_storage::{Batch, Engine, MemoryEngine, ScanPage};
use tokio::sync::Notify;

/// Records per block.
const BLOCK: usize = 3;

/// Damaged blocks of a disk. Clones share them.
#[derive(Clone, Default, Debug)]
pub struct Damage {
    blocks: Arc<Mutex<Blocks>>,
    met: Arc<Notify>,
}

#[derive(Default, Debug)]
struct Blocks {
    damaged: Vec<Bounds>,
    /// Keys that were written after the damage.
    anew: BTreeSet<Bytes>,
    /// Whether a read hit damage that was not reported to the node yet.
    met: bool,
    /// Blocks that were reported to the node.
    reported: Vec<Bounds>,
}

fn covers(block: &Bounds, key: &[u8]) -> bool {
    &block.from[..] <= key && key < &block.to[..]
}

impl Damage {
    /// Damages one block of the stored records, if there are any.
    ///
    /// # Errors
    /// The engine cannot be read.
    pub fn strike(&self, engine: &MemoryEngine, random: u64) -> Result<()> {
        let records = |space: u8| engine.scan(&[space], &[space + 1], usize::MAX, usize::MAX);
        let held = match records(STRONG)?.items {
            strong if !strong.is_empty() && !random.is_multiple_of(3) => strong,
            _ => records(DATA)?.items,
        };
        let at = usize::try_from(random % (held.len() as u64).max(1)).unwrap_or(0);
        let block = held.get(at..held.len().min(at + BLOCK)).unwrap_or_default();
        if let (Some((first, _)), Some((last, _))) = (block.first(), block.last()) {
            let block = Bounds {
                from: first.clone(),
                to: after(last),
            };
            let mut blocks = self.blocks.lock();
            blocks.anew.retain(|key| !covers(&block, key));
            blocks.damaged.push(block);
        }
        Ok(())
    }

    /// Damages all records of a partition, and reports that as if a read had met them.
    pub(crate) fn ruin(&self, partition: PartitionId) {
        let [high, low] = partition.0.to_be_bytes();
        let spaces = [DATA, STRONG].map(|space| prefix_bounds(&[space, high, low]));
        self.blocks.lock().damaged.extend(spaces);
        self.meet();
    }

    /// Whether the disk has damage that the node has not accepted yet.
    #[must_use]
    pub fn is_there(&self) -> bool {
        !self.blocks.lock().damaged.is_empty()
    }

    /// A power failure may have lost the rewritten keys.
    pub fn forget_writes(&self) {
        self.blocks.lock().anew.clear();
    }

    pub(crate) fn written(&self, batch: &Batch) {
        let mut blocks = self.blocks.lock();
        for operation in batch.operations() {
            if blocks
                .damaged
                .iter()
                .any(|block| covers(block, operation.key))
            {
                blocks.anew.insert(Bytes::copy_from_slice(operation.key));
            }
        }
    }

    pub(crate) fn dropped(&self, from: &[u8], to: &[u8]) {
        self.blocks
            .lock()
            .damaged
            .retain(|block| &block.from[..] < from || &block.to[..] > to);
    }

    /// Returns an error if the key lies in a damaged block.
    pub(crate) fn check(&self, key: &[u8]) -> Result<()> {
        let blocks = self.blocks.lock();
        let met =
            blocks.damaged.iter().any(|block| covers(block, key)) && !blocks.anew.contains(key);
        drop(blocks);
        if met { Err(self.meet()) } else { Ok(()) }
    }

    /// Returns an error if the page overlaps a damaged block.
    pub(crate) fn check_page(&self, from: &[u8], to: &[u8], page: &ScanPage) -> Result<()> {
        let end = page
            .items
            .last()
            .filter(|_| page.more)
            .map_or(to, |(last, _)| &last[..]);
        let within =
            |block: &Bounds| &block.from[..] <= end && &block.from[..] < to && &block.to[..] > from;
        let met = self.blocks.lock().damaged.iter().any(within);
        if met { Err(self.meet()) } else { Ok(()) }
    }

    fn meet(&self) -> Error {
        self.blocks.lock().met = true;
        self.met.notify_one();
        Error::corrupt("a block cannot be read")
    }

    /// Waits until a read hits damage. Returns all damaged blocks.
    pub(crate) async fn lost(&self) -> Vec<Lost> {
        loop {
            {
                let blocks = &mut *self.blocks.lock();
                if std::mem::take(&mut blocks.met) && !blocks.damaged.is_empty() {
                    blocks.reported.clone_from(&blocks.damaged);
                    return vec![Lost {
                        place: "a block".to_owned(),
                        ranges: blocks.reported.clone(),
                    }];
                }
            }
            self.met.notified().await;
        }
    }

    /// Deletes the records of all reported blocks, except rewritten keys.
    pub(crate) fn accept(&self, engine: &MemoryEngine) -> Result<()> {
        let mut blocks = self.blocks.lock();
        let mut gone = Batch::new();
        for block in std::mem::take(&mut blocks.reported) {
            let held = engine
                .scan(&block.from, &block.to, usize::MAX, usize::MAX)?
                .items;
            let lost = held
                .into_iter()
                .map(|(key, _)| key)
                .filter(|key| !blocks.anew.contains(key));
            lost.for_each(|key| gone.delete(key));
            blocks.damaged.retain(|damaged| *damaged != block);
        }
        engine.apply(gone).map(drop)
    }
}
