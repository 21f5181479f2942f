//! Restores strong buckets. For each shard, the backup with the latest log position is used,
//! because it has every write that the others have.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::backup::{OnProgress, Restored};
use crate::NodeCore;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::BucketId;
use ringkeep_commands::{Call, Command, Expiry, FoundValue};
use ringkeep_peers::{TransactRequest, current, rounds};
use ringkeep_ring::shard::ShardId;
use ringkeep_ring::{Topology, majority};
use ringkeep_storage::Engine;
use ringkeep_strong::StoredShard;
use ringkeep_wire::strong::Transactions;

/// The latest replica of a shard.
struct LatestReplica<'a> {
    engine: &'a dyn Engine,
    shard: StoredShard,
    /// The number of backups that have a whole replica of the shard.
    backups: usize,
}

impl<'a> LatestReplica<'a> {
    /// Adds the replica of a further backup.
    fn add(&mut self, engine: &'a dyn Engine, shard: StoredShard) {
        if !shard.is_partial {
            self.backups += 1;
        }
        // A partial replica has no position, but more than an empty one.
        if (shard.position, shard.is_partial) > (self.shard.position, self.shard.is_partial) {
            self.engine = engine;
            self.shard = shard;
        }
    }
}

/// Refuses backups that have some shard only from a node that was catching up.
pub(super) fn check_strong(engines: &[&dyn Engine]) -> Result<()> {
    if latest(engines)?
        .values()
        .any(|replica| replica.shard.is_partial)
    {
        return Err(Error::invalid(
            "a node was catching up during its backup, which may contain half a transaction: add the backup of \
            another node",
        ));
    }
    Ok(())
}

/// Writes the values of all shards to this cluster, where they get new versions.
pub(super) async fn load_strong(
    core: &Arc<NodeCore>,
    engines: &[&dyn Engine],
    there: &Topology,
    buckets: &BTreeMap<BucketId, BucketId>,
    restored: &mut Restored,
    on_progress: OnProgress<'_>,
) -> Result<()> {
    let mut few = 0_usize;
    for (
        id,
        LatestReplica {
            engine,
            shard,
            backups,
        },
    ) in latest(engines)?
    {
        let Some(bucket) = buckets.get(&id.bucket) else {
            continue;
        };
        let owners = there.buckets.get(&id.bucket).map_or(0, |settings| {
            there.replica_set(id.partition, settings).present().len()
        });
        if backups < majority(owners) {
            few += 1;
        }
        let mut behind: Option<Bytes> = None;
        loop {
            let page = shard.read(engine, behind.as_ref())?;
            let Some((last, _)) = page.last() else { break };
            behind = Some(last.clone());
            restored.records += page.len() as u64;
            for transactions in writes_of(core, *bucket, page)? {
                let deadline = core.env.deadline(core.settings.timeout());
                let trace = core.env.trace();
                let request = TransactRequest::of(*bucket, transactions, deadline, trace);
                let results = core.transact_anywhere(&request).await?;
                for written in results.0 {
                    written?;
                }
            }
            on_progress(restored.records, 0);
        }
    }
    if few > 0 {
        let text = format!(
            "{few} partitions of strong buckets are in too few of these backups: their latest writes may \
            be missing"
        );
        restored.notes.push(text);
    }
    Ok(())
}

/// Turns values into requests. Leaves out expired values.
fn writes_of(
    core: &NodeCore,
    bucket: BucketId,
    values: Vec<(Bytes, FoundValue)>,
) -> Result<Vec<Transactions>> {
    let topology = current(core.topology.as_ref())?;
    let now = core.env.unix_ms();
    let put = |(key, FoundValue { expires, value, .. })| {
        let expires = match expires {
            None => Expiry::Never,
            Some(at) if at > now => Expiry::AfterMs(at - now),
            Some(_) => return None,
        };
        Some(Call {
            expiry: expires,
            ..Command::Restore.call([key, value])
        })
    };
    let calls: Vec<_> = values.into_iter().filter_map(put).collect();
    Ok(rounds(&topology, bucket, &calls)
        .into_iter()
        .map(|round| round.transactions)
        .collect())
}

fn latest<'a>(engines: &[&'a dyn Engine]) -> Result<BTreeMap<ShardId, LatestReplica<'a>>> {
    let mut latest = BTreeMap::new();
    for engine in engines {
        for shard in StoredShard::list(*engine)? {
            let known = latest.entry(shard.id).or_insert(LatestReplica {
                engine: *engine,
                shard,
                backups: 0,
            });
            known.add(*engine, shard);
        }
    }
    Ok(latest)
}

#[cfg(test)]
mod tests {
    use ringkeep_base::settings::Durability;
    use ringkeep_base::{Env, Settings};
    use ringkeep_storage::{MemoryDisk, MemoryEngine};
    use ringkeep_wire::{Limits, TcpTransport};

    use super::*;
    use crate::{Node, NodeParts};

    #[tokio::test]
    async fn a_partial_replica_counts_for_no_majority() {
        let env = Env::system(tokio::runtime::Handle::current()).unwrap();
        let engine = MemoryEngine::open(&MemoryDisk::new(), Durability::Sync).unwrap();
        let engine: Arc<dyn Engine> = Arc::new(engine);
        let parts = NodeParts {
            settings: Settings::default(),
            transport: Arc::new(TcpTransport::new(&env, Limits::default())),
            env,
            engine: Arc::clone(&engine),
            objects: None,
        };
        let node = Node::open_with(parts).await.unwrap();
        node.default_bucket().put("k", "v").await.unwrap();
        let (_, mut known) = latest(&[&*engine]).unwrap().pop_first().unwrap();
        let whole = known.shard;
        let mut partial = whole;
        partial.is_partial = true;
        known.add(&*engine, whole);
        known.add(&*engine, partial);
        assert_eq!(known.backups, 2);
    }
}
