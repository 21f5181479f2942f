//! Deletes the keys that the survivors of a loss may hold wrongly, because later writes had deleted or replaced them.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use crate::NodeCore;
use crate::notice;
use ringkeep_base::ids::Time;
use ringkeep_base::{Error, ErrorKind, Result};
use ringkeep_commands::{Command, Outcome, Reply, pack};
use ringkeep_membership::chain::TopologyChange;
use ringkeep_peers::{TransactRequest, current};
use ringkeep_ring::shard::ShardId;
use ringkeep_ring::{Topology, majority};

/// The records that one transaction looks at. A power of four.
const RECORDS_MAX: u64 = 256;

/// The shards of caches that this member owns, and has to empty. Those without a majority must not hold up the rest.
pub(super) fn stale_caches(core: &NodeCore, topology: &Topology) -> BTreeSet<ShardId> {
    let Some(me) = core.topology.number() else {
        return BTreeSet::new();
    };
    let can_empty = |shard: &ShardId| {
        let mut owners = topology.present_owners(*shard).unwrap_or_default();
        owners.retain(|owner| !topology.is_removed(*owner));
        let running = owners.iter().filter(|owner| !core.peers.is_down(**owner));
        owners.contains(&me) && running.count() >= majority(owners.len())
    };
    topology
        .emptying
        .iter()
        .copied()
        .filter(can_empty)
        .collect()
}

/// Empties those shards, and lets them serve again.
pub(super) async fn empty_caches(core: &Arc<NodeCore>) -> Result<()> {
    let mut emptied = BTreeSet::new();
    let mut failure = Ok(());
    for shard in stale_caches(core, &*current(core.topology.as_ref())?) {
        let check = || {
            if current(core.topology.as_ref())?.emptying.contains(&shard) {
                return Ok(());
            }
            Err(Error::new(
                ErrorKind::ConditionFailed,
                "another owner has emptied the shard",
            ))
        };
        match discard(core, shard, Time(u64::MAX), &check).await {
            Ok(()) => drop(emptied.insert(shard)),
            Err(error) => failure = Err(error),
        }
    }
    let count = emptied.len();
    if count > 0 {
        let deadline = core.env.deadline(core.settings.timeout());
        core.agreement
            .propose(&TopologyChange::Emptied(emptied), deadline)
            .await?;
        notice::warn(&format!(
            "{count} shards of caches start empty, because their latest values may be lost"
        ));
    }
    failure
}

/// Deletes the records of a strong shard up to a version. `check` runs before each transaction.
pub(crate) async fn discard(
    core: &Arc<NodeCore>,
    shard: ShardId,
    until: Time,
    check: &(dyn Fn() -> Result<()> + Sync),
) -> Result<()> {
    let mut from = Some(Bytes::new());
    let mut records_max = RECORDS_MAX;
    while let Some(key) = from.clone() {
        check()?;
        match discard_page(core, shard, key, pack([until.0, records_max])).await {
            Ok(next) => from = next,
            // The records are too large for one transaction.
            Err(error) if error.kind() == ErrorKind::InvalidArgument && records_max > 1 => {
                records_max /= 4;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Returns the key at which to go on.
async fn discard_page(
    core: &Arc<NodeCore>,
    shard: ShardId,
    from: Bytes,
    limits: Bytes,
) -> Result<Option<Bytes>> {
    let call = Command::Discard.call([from, limits]);
    let deadline = core.env.deadline(core.settings.timeout());
    let request = TransactRequest::new(shard, [call], deadline, core.env.trace());
    let Outcome::Done { replies, .. } = core.route(&request).await?.only()?.outcome else {
        return Err(Error::new(
            ErrorKind::QuorumUnavailable,
            "a shard has got another leader",
        ));
    };
    match replies.first() {
        Some(Reply::Bulk(next)) => Ok(Some(next.clone())),
        Some(Reply::Null) => Ok(None),
        other => Err(Error::invalid(format!(
            "old keys cannot be deleted: {other:?}"
        ))),
    }
}
