//! Drains fallback copies: hands each to all owners of its data, then drops it. A copy is dropped only when
//! every owner has all of it on disk. If it is written meanwhile, it is handed over again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::exchange::{Exchange, Memory};
use crate::Context;
use crate::replica::{CopyId, FallbackMark};
use ringkeep_base::error::Result;
use ringkeep_base::events::EventKind;
use ringkeep_base::ids::{CopyNumber, NodeNumber, PartitionId};
use ringkeep_peers::current;

/// Pause between rounds while copies are left, usually because owners are down.
const PAUSE: Duration = Duration::from_millis(200);

/// Drains this node's fallback copies in the background.
#[derive(Debug)]
pub struct Drain {
    context: Context,
    exchange: Exchange,
}

/// The owners that have everything on disk that a copy held at `mark`, each with its `Memory` at that time.
#[derive(Debug)]
struct Handed {
    mark: FallbackMark,
    owners: BTreeMap<NodeNumber, Memory>,
    sent: u64,
}

impl Drain {
    /// Creates the task; `run` starts it.
    pub(crate) fn new(context: Context, exchange: Exchange) -> Self {
        Self { context, exchange }
    }

    /// Runs until the environment stops.
    pub async fn run(self) {
        let mut handed = BTreeMap::new();
        // Copies from an earlier run were already announced.
        let mut reported: BTreeSet<_> = self.copies();
        loop {
            let copies = self.copies();
            self.tell(&copies, &mut reported);
            self.drain(&copies, &mut handed).await;
            if self.copies().is_empty() {
                self.context.replica.fallbacks().started().await;
            } else {
                self.context.env.sleep(PAUSE).await;
            }
        }
    }

    fn copies(&self) -> BTreeSet<(PartitionId, CopyNumber)> {
        let copies = self.context.replica.fallbacks().all().into_iter();
        copies
            .map(|(partition, copy)| (partition, copy.generation))
            .collect()
    }

    /// Publishes an event for each copy that is not in `reported`, and updates that set.
    fn tell(
        &self,
        copies: &BTreeSet<(PartitionId, CopyNumber)>,
        reported: &mut BTreeSet<(PartitionId, CopyNumber)>,
    ) {
        for (partition, _) in copies.difference(reported) {
            let detail =
                format!("partition {partition}: storing writes here for unavailable owners");
            self.publish(EventKind::FallbackStarted, detail);
        }
        reported.clone_from(copies);
    }

    fn publish(&self, kind: EventKind, detail: String) {
        self.context.events.publish(
            self.context.env.unix_ms(),
            kind,
            Some(self.context.replica.number()),
            detail,
        );
    }

    /// Hands copies to their healthy owners, and drops each copy that all of its owners have on disk.
    async fn drain(
        &self,
        copies: &BTreeSet<(PartitionId, CopyNumber)>,
        handed: &mut BTreeMap<PartitionId, Handed>,
    ) {
        let mut lacking: BTreeMap<NodeNumber, Vec<PartitionId>> = BTreeMap::new();
        for (partition, _) in copies {
            // Taken before the first record is read, so that any later write changes the mark.
            let Some(mark) = self.context.replica.fallbacks().mark(*partition) else {
                continue;
            };
            let Ok(owners) = self.owners(*partition) else {
                continue;
            };
            let fresh = || Handed {
                mark,
                owners: BTreeMap::new(),
                sent: 0,
            };
            let so_far = handed.entry(*partition).or_insert_with(fresh);
            if so_far.mark != mark {
                *so_far = fresh();
            }
            for owner in owners
                .iter()
                .filter(|owner| !so_far.owners.contains_key(owner))
            {
                lacking.entry(*owner).or_default().push(*partition);
            }
        }
        for (owner, partitions) in lacking {
            if owner == self.context.replica.number() {
                let memory = self.own_memory();
                for partition in partitions {
                    if let Ok(sent) = self.exchange.keep(partition).await
                        && let Some(so_far) = handed.get_mut(&partition)
                    {
                        so_far.sent += sent;
                        so_far.owners.insert(owner, memory);
                    }
                }
            } else if self.context.peers.is_healthy(owner) {
                // If an owner fails, its copies stay here and a later round tries again.
                let _later = self.hand_over(owner, &partitions, handed).await;
            }
        }
        handed.retain(|partition, _| copies.iter().any(|(copy, _)| copy == partition));
        let memories = self.memories(handed).await;
        for (partition, _) in copies {
            // If the disk fails here, the copy stays until a later round or the next start.
            let _later = self.drop_if_handed(*partition, handed, &memories);
        }
    }

    /// Sends copies to an owner. They count as handed over only if the owner synced them to disk and lost no
    /// confirmed write meanwhile.
    async fn hand_over(
        &self,
        owner: NodeNumber,
        partitions: &[PartitionId],
        handed: &mut BTreeMap<PartitionId, Handed>,
    ) -> Result<()> {
        let before = self.exchange.persist(owner).await?;
        let mut taken = Vec::with_capacity(partitions.len());
        for partition in partitions {
            match self
                .exchange
                .hand_over(CopyId::fallback(*partition), None, owner)
                .await
            {
                Ok(sent) => taken.push((*partition, sent)),
                Err(error) if !self.context.peers.is_healthy(owner) => return Err(error),
                // Other copies may still succeed.
                Err(_) => {}
            }
        }
        if self.exchange.persist(owner).await? != before {
            return Ok(());
        }
        for (partition, sent) in taken {
            if let Some(so_far) = handed.get_mut(&partition) {
                so_far.sent += sent;
                so_far.owners.insert(owner, before);
            }
        }
        Ok(())
    }

    fn own_memory(&self) -> Memory {
        Memory {
            losses: self.context.replica.copies().losses(),
            ..Memory::default()
        }
    }

    /// The current `Memory` of the owners of fully handed-over copies, asked once each. Unreachable owners
    /// are missing.
    async fn memories(
        &self,
        handed: &BTreeMap<PartitionId, Handed>,
    ) -> BTreeMap<NodeNumber, Memory> {
        let whole = |(partition, so_far): &(&PartitionId, &Handed)| {
            self.owners(**partition)
                .is_ok_and(|owners| owners.iter().all(|owner| so_far.owners.contains_key(owner)))
        };
        let asked: BTreeSet<NodeNumber> = handed
            .iter()
            .filter(whole)
            .flat_map(|(_, so_far)| so_far.owners.keys().copied())
            .collect();
        let mut memories = BTreeMap::new();
        for owner in asked {
            if owner == self.context.replica.number() {
                memories.insert(owner, self.own_memory());
            } else if self.context.peers.is_healthy(owner)
                && let Ok(memory) = self.exchange.persist(owner).await
            {
                memories.insert(owner, memory);
            }
        }
        memories
    }

    /// Drops a copy that all owners have. An owner that may have lost writes since it got the copy is handed
    /// it again.
    fn drop_if_handed(
        &self,
        partition: PartitionId,
        handed: &mut BTreeMap<PartitionId, Handed>,
        memories: &BTreeMap<NodeNumber, Memory>,
    ) -> Result<()> {
        let Some(so_far) = handed.get_mut(&partition) else {
            return Ok(());
        };
        let owners = self.owners(partition)?;
        so_far
            .owners
            .retain(|owner, before| memories.get(owner).is_none_or(|now| now == before));
        let lacking: BTreeSet<_> = owners
            .iter()
            .copied()
            .filter(|owner| !so_far.owners.contains_key(owner))
            .collect();
        let mark = so_far.mark;
        let sent = so_far.sent;
        if !lacking.is_empty() {
            self.context
                .replica
                .fallbacks()
                .note_lacking(partition, mark, lacking);
            return Ok(());
        }
        if !owners.iter().all(|owner| memories.contains_key(owner)) {
            return Ok(());
        }
        if self.context.replica.fallbacks().drop_unless_written(
            partition,
            mark,
            self.context.replica.engine().as_ref(),
        )? {
            handed.remove(&partition);
            let detail = format!(
                "partition {partition}: {sent} records sent, {} owners are up to date",
                owners.len()
            );
            self.publish(EventKind::FallbackDrained, detail);
        }
        Ok(())
    }

    /// The owners of all buckets that a copy holds records of.
    fn owners(&self, partition: PartitionId) -> Result<BTreeSet<NodeNumber>> {
        let topology = current(self.context.source.as_ref())?;
        let mut owners = BTreeSet::new();
        // A fallback copy exists for the owners that are down, so only a departing node gives them up.
        let departs = topology
            .departing
            .contains_key(&self.context.replica.number());
        let is_given_up = |node| departs && self.context.peers.is_left_out(node);
        for bucket in self
            .context
            .replica
            .buckets_in(CopyId::fallback(partition))?
        {
            if let Some(bucket) = topology.buckets.get(&bucket) {
                owners.extend(
                    topology
                        .replica_set(partition, bucket)
                        .recipients(&is_given_up)?,
                );
            }
        }
        Ok(owners)
    }
}
