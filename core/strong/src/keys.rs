//! The engine keys of a shard. All data of a replica is in one key range, and its hard state is stored with the node's
//! metadata. A replica that is deleted and created again gets another range, its generation, because an engine
//! refuses writes to a range that was dropped.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::cell::Cell;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use ringkeep_base::ids::Time;
use ringkeep_base::inner::is_inner;
use ringkeep_commands::Inner;
use smallvec::SmallVec;

use super::backlog;
use super::execute::Page;
use super::record::Record;
use super::sweep::first_check_ms;
use crate::deltas;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{BucketId, Epoch, NodeNumber, PartitionId};
use ringkeep_ring::shard::{ReplicaState, ShardId, Term};
use ringkeep_storage::key::{self, Bounds, EXPIRIES, STRONG};
use ringkeep_storage::{Batch, Cached, Engine};
use ringkeep_wire::strong::BatchInfo;

// The parts of a replica. This byte follows the generation in each key.
const BACKLOG: u8 = 0;
const RECORDS: u8 = 1;
const COMMITTED: u8 = 2;
const SECTIONS: u8 = 4;
const CHANGED_SPAN: u8 = 5;
const CHANGED: u8 = 6;
/// Bytes before the generation: space, partition and bucket.
const SHARD_BYTES: usize = 1 + 2 + 4;
/// Bytes before the user's key: those of the shard, the generation and the part.
const PREFIX_BYTES: usize = SHARD_BYTES + 8 + 1;

/// A replica's persistent state apart from its data. Changes are on disk before the replica
/// answers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct HardState {
    /// The greatest term that the replica has seen. It refuses leaders and candidates of lower terms.
    pub(crate) current_term: Term,
    /// The generation that holds the shard's data.
    pub(crate) generation: u64,
    /// Whether the data is complete.
    pub(crate) replica_state: ReplicaState,
}

fn prefix(shard: ShardId, generation: u64, part: u8) -> [u8; PREFIX_BYTES] {
    let mut prefix = [0; PREFIX_BYTES];
    let mut bytes = &mut prefix[..];
    bytes.put_u8(STRONG);
    bytes.put_u16(shard.partition.0);
    bytes.put_u32(shard.bucket.0);
    bytes.put_u64(generation);
    bytes.put_u8(part);
    prefix
}

/// The engine key of a record.
pub(crate) fn record(shard: ShardId, generation: u64, user: &[u8]) -> Bytes {
    [&prefix(shard, generation, RECORDS), user].concat().into()
}

/// The same for a lookup. A short key needs no allocation.
pub(crate) fn lookup(shard: ShardId, generation: u64, user: &[u8]) -> SmallVec<u8, 128> {
    let mut key = SmallVec::from(&prefix(shard, generation, RECORDS));
    key.extend_from_slice_copy(user);
    key
}

/// Reads a record.
pub(crate) fn read(
    shard: ShardId,
    generation: u64,
    user: &[u8],
    engine: &dyn Engine,
) -> Result<Option<Record>> {
    engine
        .get(&lookup(shard, generation, user))?
        .map(Record::take)
        .transpose()
}

/// Reads the first records with `from <= key < to`.
pub(crate) fn scan(
    shard: ShardId,
    generation: u64,
    from: &[u8],
    to: &[u8],
    limit: usize,
    engine: &dyn Engine,
) -> Result<Page> {
    let page = engine.scan(
        &lookup(shard, generation, from),
        &lookup(shard, generation, to),
        limit,
        1 << 20,
    )?;
    let records = page
        .items
        .into_iter()
        .map(|(key, value)| Ok((user_key(key), Record::decode(&value)?)));
    Ok((records.collect::<Result<_>>()?, page.more))
}

/// Adds a record to an engine batch, with its entry in the index by time. `None` deletes the key. Every write of a
/// record must use this function, and hold the lock of the shard until the batch is applied.
///
/// It removes the entry of the old record. Only a delete reads the disk for that. A plain value looks nothing up
/// until the replica `has_expiries`. If the old record stays unknown, its entry stays until it is due.
pub(crate) fn put_record(
    batch: &mut Batch,
    shard: ShardId,
    generation: u64,
    has_expiries: &Cell<bool>,
    user: &[u8],
    record: Option<Bytes>,
    engine: &dyn Engine,
) {
    let prefix = prefix(shard, generation, RECORDS);
    let change = |batch: &mut Batch, record| match record {
        Some(record) if deltas::suits(user, &record) => batch.edit([&prefix, user], record),
        record => batch.change_joined([&prefix, user], record),
    };
    // Pages never expire.
    if Inner::Page.has(user) {
        return change(batch, record);
    }
    if !has_expiries.get() && !is_inner(user) {
        match record {
            Some(record) if Record::is_plain(&record) => {
                return change(batch, Some(record));
            }
            Some(_) => has_expiries.set(true),
            None => {}
        }
    }
    let key = lookup(shard, generation, user);
    let old_record = match engine.get_cached(&key) {
        Cached::Hit(found) => found,
        Cached::Unknown if record.is_none() => engine.get(&key).ok().flatten(),
        Cached::Unknown => None,
    };
    let entry_ms = |bytes: &Bytes| first_check_ms(user, &Record::decode(bytes).ok()?);
    let old_ms = old_record.as_ref().and_then(entry_ms);
    let new_ms = record.as_ref().and_then(entry_ms);
    if old_ms != new_ms
        && let Some(old_ms) = old_ms
    {
        batch.change_joined([&expiry_prefix(old_ms, shard), user], None);
    }
    if let Some(new_ms) = new_ms {
        put_expiry(batch, new_ms, shard, user);
    }
    change(batch, record);
}

/// Adds only the entry in the index by time, for the first record of a key.
pub(crate) fn index_record(
    batch: &mut Batch,
    shard: ShardId,
    has_expiries: &Cell<bool>,
    user: &[u8],
    record: &Bytes,
) {
    if Record::is_plain(record) && !is_inner(user) {
        return;
    }
    has_expiries.set(true);
    if let Some(at_ms) = Record::decode(record)
        .ok()
        .and_then(|record| first_check_ms(user, &record))
    {
        put_expiry(batch, at_ms, shard, user);
    }
}

/// Adds an entry of the index by time to an engine batch. All shards share the index.
pub(crate) fn put_expiry(batch: &mut Batch, at_ms: u64, shard: ShardId, user: &[u8]) {
    batch.change_joined([&expiry_prefix(at_ms, shard), user], Some(Bytes::new()));
}

fn expiry_prefix(at_ms: u64, shard: ShardId) -> [u8; 15] {
    let mut prefix = [0; 15];
    let mut bytes = &mut prefix[..];
    bytes.put_u8(EXPIRIES);
    bytes.put_u64(at_ms);
    bytes.put_u16(shard.partition.0);
    bytes.put_u32(shard.bucket.0);
    prefix
}

/// The time, the shard and the user's key of an entry of the index by time.
///
/// # Errors
/// `Corruption` if the key is too short.
pub(crate) fn split_expiry(key: &[u8]) -> Result<(u64, ShardId, Bytes)> {
    let mut rest = key
        .get(1..)
        .filter(|rest| rest.len() >= 8 + 2 + 4)
        .ok_or_else(|| {
            Error::corrupt(format!(
                "an entry of the index by time has the damaged key {key:02x?}"
            ))
        })?;
    let at_ms = rest.get_u64();
    let partition = PartitionId(rest.get_u16());
    let bucket = BucketId(rest.get_u32());
    Ok((
        at_ms,
        ShardId { partition, bucket },
        Bytes::copy_from_slice(rest),
    ))
}

/// The key range of the entries that are due at this time.
pub(crate) fn expiries_until(now_ms: u64) -> Bounds {
    let to = [&[EXPIRIES][..], &now_ms.saturating_add(1).to_be_bytes()].concat();
    Bounds {
        from: Bytes::from_static(&[EXPIRIES]),
        to: to.into(),
    }
}

/// Adds the backlog entry with this number to an engine batch.
pub(crate) fn put_entry(
    batch: &mut Batch,
    shard: ShardId,
    generation: u64,
    number: u64,
    info: &BatchInfo,
) {
    let key: [&[u8]; 2] = [
        &prefix(shard, generation, BACKLOG),
        &backlog::slot(number).to_be_bytes(),
    ];
    let value = [&number.to_le_bytes(), info.encoded()];
    // The entry that it replaces probably names pages of the same collection.
    if info
        .keys()
        .nth(1)
        .is_some_and(|second| Inner::Page.has(second))
    {
        batch.edit(key, value.concat().into());
    } else {
        batch.put_joined(key, value);
    }
}

/// The user's key within the engine key of a record.
pub(crate) fn user_key(mut key: Bytes) -> Bytes {
    key.advance(PREFIX_BYTES.min(key.len()));
    key
}

/// The key range of all records.
pub(crate) fn records(shard: ShardId, generation: u64) -> Bounds {
    key::prefix_bounds(&prefix(shard, generation, RECORDS))
}

/// The engine key of a batch in the backlog.
pub(crate) fn batch(shard: ShardId, generation: u64, number: u64) -> Bytes {
    [
        &prefix(shard, generation, BACKLOG)[..],
        &backlog::slot(number).to_be_bytes(),
    ]
    .concat()
    .into()
}

/// The key range of all batches in the backlog.
pub(crate) fn batches(shard: ShardId, generation: u64) -> Bounds {
    key::prefix_bounds(&prefix(shard, generation, BACKLOG))
}

/// The engine key of the version up to which the batches are known to be committed.
pub(crate) fn committed(shard: ShardId, generation: u64) -> Bytes {
    Bytes::copy_from_slice(&prefix(shard, generation, COMMITTED))
}

/// The engine key of the sections of a replica that catches up.
pub(crate) fn sections(shard: ShardId, generation: u64) -> Bytes {
    Bytes::copy_from_slice(&prefix(shard, generation, SECTIONS))
}

/// The engine key of the part of the log that the list of changed keys covers.
pub(crate) fn changed_span(shard: ShardId, generation: u64) -> Bytes {
    Bytes::copy_from_slice(&prefix(shard, generation, CHANGED_SPAN))
}

/// The engine key of an entry in the list of changed keys.
pub(crate) fn changed(shard: ShardId, generation: u64, user: &[u8]) -> Bytes {
    [&prefix(shard, generation, CHANGED), user].concat().into()
}

/// The key range of one generation.
pub(crate) fn generation(shard: ShardId, generation: u64) -> Bounds {
    let whole = prefix(shard, generation, BACKLOG);
    key::prefix_bounds(whole.get(..PREFIX_BYTES - 1).unwrap_or_default())
}

/// The key range of a whole shard.
pub(crate) fn shard(shard: ShardId) -> Bounds {
    let whole = prefix(shard, 0, BACKLOG);
    key::prefix_bounds(whole.get(..SHARD_BYTES).unwrap_or_default())
}

/// The key range of all shards in a partition.
pub(crate) fn partition(partition: PartitionId) -> Bounds {
    key::prefix_bounds(&[&[STRONG][..], &partition.0.to_be_bytes()].concat())
}

/// A generation that is greater than all earlier ones of any shard in this engine.
pub(crate) fn new_generation(engine: &dyn Engine) -> u64 {
    engine.stats().applied.0 + 1
}

/// Deletes all generations of a shard before `end`.
///
/// # Errors
/// Errors from the storage engine.
pub(crate) fn drop_generations(id: ShardId, end: u64, engine: &dyn Engine) -> Result<()> {
    engine.drop_range(&shard(id).from, &generation(id, end).from)
}

const HARD_STATE: &str = "strong/";

/// The engine key of a shard's hard state.
pub(crate) fn hard_state(shard: ShardId) -> Bytes {
    key::meta_key(&format!(
        "{HARD_STATE}{:05}/{:010}",
        shard.partition.0, shard.bucket.0
    ))
}

/// Lists the shards that have hard state in an engine.
///
/// # Errors
/// `Corruption`, and errors from the storage engine.
pub(crate) fn stored(engine: &dyn Engine) -> Result<Vec<ShardId>> {
    let bounds = key::meta_bounds(HARD_STATE);
    let mut from = bounds.from;
    let mut found = Vec::new();
    loop {
        let page = engine.scan(&from, &bounds.to, 1_024, 1 << 20)?;
        for (key, _) in &page.items {
            found.push(shard_of(key)?);
        }
        match page.items.last() {
            Some((last, _)) if page.more => from = key::after(last),
            _ => return Ok(found),
        }
    }
}

/// The shard whose hard state has this engine key.
///
/// # Errors
/// `Corruption` if the key is not one that `hard_state` returns.
pub(crate) fn shard_of(key: &Bytes) -> Result<ShardId> {
    let text = key
        .get(1 + HARD_STATE.len()..)
        .and_then(|name| std::str::from_utf8(name).ok());
    let parts = text.and_then(|text| text.split_once('/'));
    let parsed = parts.and_then(|(partition, bucket)| {
        Some(ShardId {
            partition: PartitionId(partition.parse().ok()?),
            bucket: BucketId(bucket.parse().ok()?),
        })
    });
    parsed.ok_or_else(|| {
        Error::corrupt(format!(
            "the hard state of a shard has the damaged key {key:?}"
        ))
    })
}

const VERSION: u8 = 1;
/// The format version, the replica state, the generation, and the term: era, epoch number, round and leader.
const HARD_STATE_BYTES: usize = 1 + 1 + 8 + 4 + 8 + 4 + 4;

impl HardState {
    /// Loads the hard state of a shard. A replica without one is empty, because it is stored before any data.
    ///
    /// Do not search the range of the shard here. It may hold a deleted replica that no compaction has removed yet, and a
    /// scan would read all of that while requests wait.
    ///
    /// # Errors
    /// `Corruption`, and errors from the storage engine.
    pub(crate) fn load(id: ShardId, engine: &dyn Engine) -> Result<Self> {
        if let Some(bytes) = engine.get(&hard_state(id))? {
            return Self::decode(&bytes);
        }
        let generation = new_generation(engine);
        Ok(Self {
            current_term: Term::default(),
            generation,
            replica_state: ReplicaState::Whole,
        })
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(HARD_STATE_BYTES);
        bytes.put_u8(VERSION);
        bytes.put_u8(self.replica_state as u8);
        bytes.put_u64(self.generation);
        let Term {
            epoch,
            round,
            leader,
        } = self.current_term;
        bytes.put_u32(epoch.era);
        bytes.put_u64(epoch.number);
        bytes.put_u32(round);
        bytes.put_u32(leader.0);
        bytes.freeze()
    }

    /// Decodes the hard state.
    ///
    /// # Errors
    /// `Corruption` if the bytes are invalid.
    pub(crate) fn decode(bytes: &Bytes) -> Result<Self> {
        let fault = || {
            Error::corrupt(format!(
                "the hard state of a shard is damaged: {bytes:02x?}"
            ))
        };
        let fixed: &[u8; HARD_STATE_BYTES] = bytes.as_ref().try_into().map_err(|_| fault())?;
        let [version, replica_state, rest @ ..] = fixed;
        let (generation, rest) = rest.split_first_chunk::<8>().ok_or_else(fault)?;
        let (era, rest) = rest.split_first_chunk::<4>().ok_or_else(fault)?;
        let (number, rest) = rest.split_first_chunk::<8>().ok_or_else(fault)?;
        let (round, rest) = rest.split_first_chunk::<4>().ok_or_else(fault)?;
        let leader = rest.first_chunk::<4>().ok_or_else(fault)?;
        let replica_state = ReplicaState::decode(*replica_state)?;
        if *version != VERSION {
            return Err(fault());
        }
        let epoch = Epoch {
            era: u32::from_be_bytes(*era),
            number: u64::from_be_bytes(*number),
        };
        let leader = NodeNumber(u32::from_be_bytes(*leader));
        let current_term = Term {
            epoch,
            round: u32::from_be_bytes(*round),
            leader,
        };
        Ok(Self {
            current_term,
            generation: u64::from_be_bytes(*generation),
            replica_state,
        })
    }
}

/// Adds the version up to which the batches are committed to an engine batch.
pub(crate) fn put_committed(batch: &mut Batch, shard: ShardId, generation: u64, version: Time) {
    batch.put_joined(
        [&prefix(shard, generation, COMMITTED), &[]],
        [&version.0.to_le_bytes(), &[]],
    );
}

/// Adds an entry of the list of changed keys to an engine batch.
pub(crate) fn put_changed(
    batch: &mut Batch,
    shard: ShardId,
    generation: u64,
    user: &[u8],
    version: Time,
) {
    batch.put_joined(
        [&prefix(shard, generation, CHANGED), user],
        [&version.0.to_le_bytes(), &[]],
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId {
        partition: PartitionId(258),
        bucket: BucketId(7),
    };

    #[test]
    fn notes_are_read_as_they_were_written() {
        let current_term = Term {
            epoch: Epoch { era: 1, number: 2 },
            round: 3,
            leader: NodeNumber(4),
        };
        for replica_state in [
            ReplicaState::Whole,
            ReplicaState::Doubted,
            ReplicaState::Incomplete,
        ] {
            let hard_state = HardState {
                current_term,
                generation: 5,
                replica_state,
            };
            assert_eq!(HardState::decode(&hard_state.encode()).unwrap(), hard_state);
        }
        assert!(HardState::decode(&Bytes::from_static(b"short")).is_err());
        assert_eq!(shard_of(&hard_state(SHARD)).unwrap(), SHARD);
        assert!(shard_of(&key::meta_key("strong/x/1")).is_err());
    }

    #[test]
    fn the_parts_of_a_shard_are_apart() {
        let inside = |bounds: &Bounds, key: &Bytes| bounds.from <= *key && *key < bounds.to;
        let one = record(SHARD, 1, b"user");
        let two = record(SHARD, 2, b"user");
        let entry = batch(SHARD, 1, 5);
        assert_eq!(user_key(one.clone()), &b"user"[..]);
        assert!(inside(&records(SHARD, 1), &one) && !inside(&records(SHARD, 1), &entry));
        assert!(inside(&batches(SHARD, 1), &entry) && !inside(&batches(SHARD, 1), &one));
        assert!(inside(&generation(SHARD, 1), &one) && inside(&generation(SHARD, 1), &entry));
        assert!(!inside(&generation(SHARD, 1), &two));
        assert!(
            [&one, &two, &entry]
                .into_iter()
                .all(|key| inside(&shard(SHARD), key))
        );
        assert!(!inside(
            &shard(ShardId {
                bucket: BucketId(8),
                ..SHARD
            }),
            &one
        ));
    }
}
