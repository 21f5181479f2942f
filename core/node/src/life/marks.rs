//! The notes in a directory about the life of its member. The next process of the node goes on from them.

use std::collections::BTreeSet;

use bytes::{Buf, Bytes};

use crate::lifecycle::Identity;
use crate::topology::NodeTopology;
use ringkeep_base::versions::Capabilities;
use ringkeep_base::{PartitionId, Result};
use ringkeep_life::{Cause, Former};
use ringkeep_storage::key::meta_key;
use ringkeep_storage::{Batch, Engine};

/// Exists once the member has been ready.
pub(crate) const READY: &str = "node/ready";
/// Exists if the member has uploaded its replicas, and has not served since.
pub(crate) const UPLOADED: &str = "node/uploaded";
/// Exists if the member has found damage in the archive, and has not seen its end.
pub(crate) const ARCHIVE_DAMAGED: &str = "node/archive-damaged";
/// When the archive of the cluster was created, in Unix milliseconds, and its URL.
const ARCHIVE: &str = "node/archive";
/// The partitions that a new era has given back to the member, until the topology reports them as lost.
pub(super) const REGAINED: &str = "node/regained";
/// The `Cause`, once the node is no longer a member.
const FORMER: &str = "node/former";
/// When the member last saw all majorities, in Unix milliseconds. It is only stored while the archive is behind.
const WORKED: &str = "node/worked";

const CAUSES: [(Cause, &str); 3] = [
    (Cause::HandedOver, "left"),
    (Cause::Uploaded, "uploaded"),
    (Cause::Removed, "removed"),
];

/// A mark that cannot be read counts as absent.
pub(crate) fn has(engine: &dyn Engine, mark: &str) -> bool {
    engine
        .get(&meta_key(mark))
        .is_ok_and(|found| found.is_some())
}

/// Stores a mark without waiting for the disk. If it is lost, the next process is only more careful.
pub(crate) fn set(engine: &dyn Engine, mark: &str) {
    store(engine, mark, Bytes::from_static(b"1"));
}

fn store(engine: &dyn Engine, mark: &str, value: Bytes) {
    let mut batch = Batch::new();
    batch.put(meta_key(mark), value);
    let _stored = engine.apply(batch);
}

/// Removes a mark, durably.
pub(crate) async fn clear(engine: &dyn Engine, mark: &str) -> Result<()> {
    if engine.get(&meta_key(mark))?.is_none() {
        return Ok(());
    }
    let mut batch = Batch::new();
    batch.delete(meta_key(mark));
    engine.synced(engine.apply(batch.freeing_space())?).await
}

pub(super) fn worked_ms(engine: &dyn Engine) -> u64 {
    let stored = engine.get(&meta_key(WORKED)).ok().flatten();
    stored.unwrap_or_default().try_get_u64().unwrap_or(0)
}

pub(super) fn set_worked_ms(engine: &dyn Engine, unix_ms: u64) {
    store(
        engine,
        WORKED,
        Bytes::copy_from_slice(&unix_ms.to_be_bytes()),
    );
}

/// When the archive was created that the cluster has had at this URL.
pub(super) fn archive(engine: &dyn Engine, url: &str) -> Option<u64> {
    let mut stored = engine.get(&meta_key(ARCHIVE)).ok().flatten()?;
    let created_ms = stored.try_get_u64().ok()?;
    (stored == url.trim_end_matches('/')).then_some(created_ms)
}

pub(crate) fn set_archive(engine: &dyn Engine, url: &str, created_ms: u64) {
    if archive(engine, url) != Some(created_ms) {
        let url = url.trim_end_matches('/').as_bytes();
        store(
            engine,
            ARCHIVE,
            [&created_ms.to_be_bytes(), url].concat().into(),
        );
    }
}

pub(crate) fn regained(engine: &dyn Engine) -> Result<BTreeSet<PartitionId>> {
    let mut stored = engine.get(&meta_key(REGAINED))?.unwrap_or_default();
    let numbers = std::iter::from_fn(|| stored.try_get_u16().ok());
    Ok(numbers.map(PartitionId).collect())
}

pub(crate) fn put_regained(batch: &mut Batch, partitions: &BTreeSet<PartitionId>) {
    let bytes = partitions
        .iter()
        .flat_map(|partition| partition.0.to_be_bytes());
    batch.put(meta_key(REGAINED), bytes.collect());
}

/// Notes in a batch that the node is no longer a member.
pub(crate) fn put_former(batch: &mut Batch, cause: Cause) {
    let known = CAUSES.iter().find(|(known, _)| *known == cause);
    let text = known.map_or("sole copies", |(_, text)| text);
    batch.put(meta_key(FORMER), Bytes::from_static(text.as_bytes()));
}

/// The former member of a directory. `None` if it has a present one, or none.
pub(super) fn former(engine: &dyn Engine, capabilities: Capabilities) -> Result<Option<Former>> {
    let Some(stored) = engine.get(&meta_key(FORMER))? else {
        return Ok(None);
    };
    let known = CAUSES.iter().find(|(_, text)| stored == text.as_bytes());
    let cause = known.map_or(Cause::RemovedWithSoleCopies, |(cause, _)| *cause);
    describe_former(engine, capabilities, cause).map(Some)
}

pub(super) fn describe_former(
    engine: &dyn Engine,
    capabilities: Capabilities,
    cause: Cause,
) -> Result<Former> {
    let topology = NodeTopology::stored(engine, capabilities)?;
    Ok(Former {
        id: Identity::stored_id(engine)?.unwrap_or_default(),
        cluster: topology
            .as_ref()
            .map(|known| known.cluster)
            .unwrap_or_default(),
        epoch: topology.map(|known| known.epoch).unwrap_or_default(),
        cause,
    })
}
