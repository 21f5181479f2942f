//! Changes of many records that share one engine batch: sorted records from another node, and writes that this
//! node coordinates at the same time. If the batch fails, none of them takes effect.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::collect::RecentlyCollected;
use super::copies::CopyRole;
use super::locks::stripe_of;
use super::merkle::RecordChange;
use super::mint::{Mint, Minted};
use super::refusal::Refusal;
use super::store::{OpenCopy, Replica, Target};
use ringkeep_base::CollectMap;
use ringkeep_base::error::{ErrorKind, Result};
use ringkeep_base::ids::{BucketId, PartitionId, Time};
use ringkeep_base::sync::{MutexGuard, RwLockReadGuard};
use ringkeep_causality::encoding;
use ringkeep_storage::key::{DATA_PREFIX_BYTES, after, data_key};
use ringkeep_storage::{Batch, Lsn};

/// The most bytes that are read to find out which keys of a sorted batch are stored already.
const STORED_BYTES_MAX: usize = 128 << 10;
/// The longest time that this may take. Other writers wait while it is repeated.
const STORED_TIME_MAX: Duration = Duration::from_millis(2);

/// The bytes of records after which `mint_all` stops. A small write can join large siblings.
const MINTED_BYTES_MAX: usize = 2 << 20;

/// A version that is minted, and the locks that keep its key unchanged until it is stored.
struct Pending<'a> {
    mint: &'a Mint,
    before: Option<Bytes>,
    minted: Minted,
    locks: Locks<'a>,
}

struct Locks<'a> {
    open: OpenCopy<'a>,
    _stripe: MutexGuard<'a, RecentlyCollected>,
    _trees: RwLockReadGuard<'a, ()>,
}

impl Replica {
    /// Stores those of the sorted records whose keys this copy lacks, without a lookup for each. Returns the
    /// indexes of the others, which the caller must merge. That is all of them if the copy already has many keys
    /// in their range, or if the disk is slow. `captured` is the same as for `merge`.
    ///
    /// # Errors
    /// See `merge`.
    pub fn ingest(
        &self,
        partition: PartitionId,
        bucket: BucketId,
        records: &[(Bytes, Bytes)],
        captured: Time,
    ) -> Result<Vec<usize>, Refusal> {
        let all_indexes = || Ok((0..records.len()).collect());
        // A single record needs only one lookup anyway.
        let [(first, _), .., (last, _)] = records else {
            return all_indexes();
        };
        self.clock.check_age(captured)?;
        let open = self.open_copy(partition.into())?;
        let generation = open.state.generation;
        let from = data_key(partition, generation, bucket, first);
        let to = after(&data_key(partition, generation, bucket, last));
        // Scans the range for stored keys. `None` if the scan fails, or if they are too many.
        let stored = || {
            let page = self
                .engine
                .scan(&from, &to, records.len() / 2, STORED_BYTES_MAX)
                .ok()?;
            if page.more {
                return None;
            }
            Some(
                page.items
                    .into_iter()
                    .map(|(key, _)| key.slice(DATA_PREFIX_BYTES..))
                    .collect::<BTreeSet<_>>(),
            )
        };
        // The first scan does the disk reads, so that no writer waits for them. It is slow if it passes many
        // deleted keys.
        let is_sorted = records.is_sorted_by(|(a, _), (b, _)| a < b);
        let limit = self.env.deadline(STORED_TIME_MAX);
        if !is_sorted || self.engine.is_slow() || stored().is_none() || limit.passed() {
            return all_indexes();
        }
        // In ascending order, to prevent deadlocks.
        let numbers: BTreeSet<_> = records
            .iter()
            .map(|(key, _)| stripe_of(bucket, key))
            .collect();
        let lock = |number| Some((number, self.locks.stripes.get::<usize>(number)?.lock.lock()));
        let mut stripes: BTreeMap<_, _> = numbers.into_iter().filter_map(lock).collect_map();
        self.retired.check(bucket)?;
        self.clock.check_age(captured)?;
        let Some(stored) = stored() else {
            return all_indexes();
        };
        let mut changes = Vec::with_capacity(records.len());
        let mut others = Vec::new();
        for (index, (key, record)) in records.iter().enumerate() {
            let target = Target {
                copy: partition.into(),
                bucket,
                key,
            };
            let recently_collected = stripes
                .get_mut(&stripe_of(bucket, key))
                .expect("every key's stripe is locked");
            // `merge` decides about a record that was just collected.
            let is_stored = stored.contains(key);
            if is_stored || recently_collected.has(target, record, is_stored, &self.env)? {
                others.push(index);
                continue;
            }
            self.sibling_stats()
                .note(encoding::merge(None, record)?.siblings);
            let after = Some(record);
            changes.push(RecordChange {
                partition,
                generation,
                bucket,
                key,
                before: None,
                after,
            });
        }
        let _entered = self.trees.enter(partition)?;
        match self.write_all(&changes) {
            // A full disk may still accept some of them.
            Err(error) if error.kind() == ErrorKind::StorageFull => all_indexes(),
            Err(error) => Err(error.into()),
            Ok(_) => Ok(others),
        }
    }

    /// Like `mint` for each of the writes, in order. They share writes to the log. It stops after some megabytes of records,
    /// so the last writes may have no result.
    pub fn mint_all<'a>(
        &self,
        mints: impl Iterator<Item = &'a Mint>,
    ) -> Vec<Result<Minted, Refusal>> {
        let mut results = Vec::with_capacity(mints.size_hint().0);
        let mut group = Vec::new();
        let mut bytes = 0;
        for mint in mints {
            if bytes > MINTED_BYTES_MAX {
                break;
            }
            let locks = self.try_lock(mint).or_else(|| {
                // The group itself may hold the lock.
                self.store_group(&mut group, &mut results);
                self.try_lock(mint)
            });
            let Some(locks) = locks else {
                results.push(
                    self.mint(mint)
                        .inspect(|minted| bytes += minted.record.len()),
                );
                continue;
            };
            match self
                .next_version(&locks.open, mint)
                .inspect(|(_, minted)| bytes += minted.record.len())
            {
                Ok((before, minted)) => group.push(Pending {
                    mint,
                    before,
                    minted,
                    locks,
                }),
                Err(refusal) => {
                    drop(locks);
                    self.store_group(&mut group, &mut results);
                    results.push(Err(refusal));
                }
            }
        }
        self.store_group(&mut group, &mut results);
        results
    }

    /// Takes the locks for a write to an existing copy of an owner. Never waits, because the holder of a lock may
    /// wait for another lock of the group.
    fn try_lock(&self, mint: &Mint) -> Option<Locks<'_>> {
        if mint.copy.role != CopyRole::Owner {
            return None;
        }
        let partition = mint.copy.partition;
        Some(Locks {
            open: OpenCopy::of_owner(self.copies.try_hold(partition)?)?,
            _stripe: self.locks.stripe(mint.bucket, &mint.key).lock.try_lock()?,
            _trees: self.trees.try_enter(partition)?,
        })
    }

    fn store_group(
        &self,
        group: &mut Vec<Pending<'_>>,
        results: &mut Vec<Result<Minted, Refusal>>,
    ) {
        let changes = group.iter().map(
            |Pending {
                 mint,
                 before,
                 minted,
                 locks,
             }| RecordChange {
                partition: mint.copy.partition,
                generation: locks.open.state.generation,
                bucket: mint.bucket,
                key: &mint.key,
                before: before.as_ref(),
                after: Some(&minted.record),
            },
        );
        match self.write_all(&changes.collect::<Vec<_>>()) {
            Ok(lsn) => results.extend(group.drain(..).map(|pending| {
                Ok(Minted {
                    lsn,
                    ..pending.minted
                })
            })),
            // A full disk may still accept some of them.
            Err(error) if error.kind() == ErrorKind::StorageFull => {
                let unlocked: Vec<_> = group.drain(..).map(|pending| pending.mint).collect();
                for mint in unlocked {
                    results.push(self.mint(mint));
                }
            }
            Err(error) => results.extend(group.drain(..).map(|_| Err(error.clone().into()))),
        }
    }

    /// Stores records of an owner's copies. The caller holds their stripes and has entered their trees.
    fn write_all(&self, changes: &[RecordChange<'_>]) -> Result<Lsn> {
        if changes.is_empty() {
            return Ok(Lsn::default());
        }
        let mut batch = Batch::new();
        for RecordChange {
            partition,
            generation,
            bucket,
            key,
            after,
            ..
        } in changes
        {
            let key = data_key(*partition, *generation, *bucket, key);
            batch.put(key, after.cloned().unwrap_or_default());
        }
        let slots: Vec<_> = changes
            .iter()
            .map(|change| self.unsynced.begin(change.bucket, change.key))
            .collect();
        let lsn = self.engine.apply(batch).inspect_err(|error| {
            for change in changes {
                self.write_failed(change.partition, error);
            }
        })?;
        self.unsynced.note_written(lsn);
        for (change, mut slot) in changes.iter().zip(slots) {
            slot.applied(lsn);
            self.stored(change);
        }
        Ok(lsn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::Basis;
    use crate::replica::unsynced::tests::{BUCKET, PARTITION, open};
    use ringkeep_base::ids::{Actor, Dot};
    use ringkeep_causality::{Payload, Record, Sibling, decode, encode};
    use ringkeep_storage::MemoryDisk;

    fn key(number: u32) -> Bytes {
        format!("k{number:03}").into()
    }

    fn mint(number: u32) -> Mint {
        let copy = PARTITION.into();
        let payload = Payload::Value(Bytes::from("minted"));
        Mint {
            copy,
            bucket: BUCKET,
            key: key(number),
            payload,
            expires: None,
            basis: Basis::Nothing,
            floor: Time(0),
            is_restoring: false,
        }
    }

    fn ingest(replica: &Replica, numbers: impl Iterator<Item = u32>) -> Vec<usize> {
        let dot = Dot {
            time: Time(1),
            actor: Actor::default(),
        };
        let record = Record::first(Sibling {
            dot,
            payload: Payload::Value(Bytes::from("sent")),
            expires: None,
        });
        let records: Vec<_> = numbers
            .map(|number| (key(number), encode(&record)))
            .collect();
        replica
            .ingest(PARTITION, BUCKET, &records, replica.clock.now())
            .unwrap()
    }

    fn values(replica: &Replica, number: u32) -> usize {
        let record = replica.read(PARTITION, BUCKET, &key(number)).unwrap();
        record.map_or(0, |record| decode(&record).unwrap().values())
    }

    // The clock stands still, so that no scan exceeds `STORED_TIME_MAX` on a busy machine.
    #[tokio::test(start_paused = true)]
    async fn new_keys_share_a_write_and_stored_keys_are_left_to_the_merge() {
        let disk = MemoryDisk::new();
        let replica = open(&disk);
        let minted = replica.mint(&mint(7)).unwrap();
        assert_eq!(ingest(&replica, 0..100), [7]);
        assert_eq!(replica.engine.stats().applied, Lsn(minted.lsn.0 + 1));
        assert_eq!(
            replica.read(PARTITION, BUCKET, &key(7)).unwrap(),
            Some(minted.record)
        );
        assert_eq!(
            ingest(&replica, 50..110).len(),
            60,
            "most of these keys are stored"
        );
        assert_eq!(
            ingest(&replica, [201, 200, 200].into_iter()).len(),
            3,
            "these keys are not sorted"
        );
        assert_eq!(replica.check_trees().unwrap(), [""; 0]);
        disk.kill();
        assert_eq!([99, 100].map(|number| values(&open(&disk), number)), [1, 0]);
    }

    #[tokio::test]
    async fn writes_of_one_key_in_a_group_see_each_other() {
        let replica = open(&MemoryDisk::new());
        let first = replica.mint(&mint(0)).unwrap().lsn.0;
        let mints = [1, 2, 1, 3].map(mint);
        let writes = replica
            .mint_all(mints.iter())
            .into_iter()
            .map(|minted| minted.unwrap().lsn.0 - first);
        assert_eq!(Vec::from_iter(writes), [1, 1, 2, 2]);
        assert_eq!([1, 2, 3].map(|number| values(&replica, number)), [2, 1, 1]);
        assert_eq!(replica.check_trees().unwrap(), [""; 0]);
    }

    #[tokio::test]
    async fn a_group_that_the_disk_refuses_has_no_effect() {
        let disk = MemoryDisk::new();
        let replica = open(&disk);
        replica.mint(&mint(0)).unwrap();
        disk.set_failing(true);
        for refused in replica.mint_all([1, 2].map(mint).iter()) {
            assert!(matches!(refused, Err(Refusal::Error(error)) if !error.maybe_applied()));
        }
        assert_eq!([1, 2].map(|number| values(&replica, number)), [0, 0]);
    }
}
