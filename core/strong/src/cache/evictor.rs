//! Deletes old values of the caches in the shards that this node leads. These shards share one limit. A *hand* walks
//! through their keys, and takes the samples.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;

use super::sample::{Candidate, Sample};
use super::usage::{Usage, size};
use super::{ALLOWANCE_MAX, ALLOWANCE_MIN, Caches};
use crate::keys;
use crate::record::Record;
use crate::transact::Leader;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::Result;
use ringkeep_base::ids::{BucketId, PartitionId};
use ringkeep_base::inner;
use ringkeep_commands::collections::Pages;
use ringkeep_commands::{Call, Command, Outcome, Reply, pack};
use ringkeep_engines::Topologies;
use ringkeep_ring::shard::ShardId;
use ringkeep_ring::{BucketSettings, Topology, token};
use ringkeep_storage::key::after;
use ringkeep_wire::strong::{Answer, Transacted};

/// How often writers without room on the disk cause a flush, if nothing was evicted.
const FLUSH_INTERVAL: Duration = Duration::from_secs(2);
/// How often the evictor looks at a node whose data changes.
const INTERVAL: Duration = Duration::from_millis(100);
/// How often it looks otherwise, because other programs may fill the disk.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// The values that the hand reads at a time.
const PAGE_KEYS: usize = 32;
/// A cache may exceed its limit by one part in this many, before the evictor wakes.
const ALLOWANCE_PART: u64 = 64;

/// This node's replicas of one cache.
#[derive(Default)]
struct Cache {
    /// The node's part of `max_bytes`.
    limit: u64,
    replicas: u64,
    bytes: u64,
    values: u64,
    led: u64,
    led_bytes: u64,
    led_values: u64,
    /// The shards with values that this node leads, with their generations.
    shards: BTreeMap<PartitionId, u64>,
    /// Those that it has still to count.
    uncounted: Vec<ShardId>,
}

impl Cache {
    /// The bytes that this node has to evict. A leader may exceed its part while the others leave room. Each value
    /// counts with the average size, so that all leaders make room for a large one.
    fn excess(&self, limit: u64) -> u64 {
        let own_excess = part(self.bytes, self.led_values, self.values).saturating_sub(part(
            limit,
            self.led,
            self.replicas,
        ));
        own_excess.min(self.bytes.saturating_sub(limit))
    }
}

fn part(whole: u64, numerator: u64, denominator: u64) -> u64 {
    let part = (u128::from(whole) * u128::from(numerator)).checked_div(denominator.into());
    part.and_then(|part| u64::try_from(part).ok())
        .unwrap_or(whole)
}

/// The next key of a cache to be sampled.
#[derive(Default)]
struct Hand {
    partition: u16,
    key: Bytes,
    /// A moving average of the ages at which values were evicted.
    usual_age_ms: u64,
}

impl Hand {
    /// The average rises faster than it falls. Otherwise young victims would excuse further ones.
    fn note_eviction(&mut self, age_ms: u64) {
        let weight = if age_ms > self.usual_age_ms { 2 } else { 64 };
        self.usual_age_ms = ((weight - 1) * self.usual_age_ms + age_ms) / weight;
    }
}

/// The background task that keeps the caches within their limits.
pub(crate) struct Evictor {
    leader: Arc<Leader>,
    hands: BTreeMap<BucketId, Hand>,
    /// The number of evictions at the last flush.
    flushed_evictions: u64,
    /// From then on, it flushes even without further evictions.
    next_flush: Deadline,
}

impl Evictor {
    pub(crate) fn new(leader: &Arc<Leader>) -> Self {
        Self {
            leader: Arc::clone(leader),
            hands: BTreeMap::new(),
            flushed_evictions: 0,
            next_flush: leader.deps.env.deadline(Duration::ZERO),
        }
    }

    fn caches(&self) -> &Caches {
        &self.leader.replicas.caches
    }

    fn deadline(&self) -> Deadline {
        self.leader
            .deps
            .env
            .deadline(self.leader.limits.peer_timeout)
    }

    pub(crate) async fn run(mut self, topologies: Topologies) {
        let deps = Arc::clone(&self.leader.deps);
        loop {
            let had_caches = !self.hands.is_empty();
            let is_due = |topology: &Arc<Topology>| {
                had_caches
                    || topology
                        .buckets
                        .values()
                        .any(|bucket| bucket.max_bytes.is_some())
            };
            let topology = topologies
                .wait(|topology| topology.clone().filter(is_due))
                .await;
            self.hands.retain(|id, _| topology.buckets.contains_key(id));
            self.caches()
                .inflows
                .lock()
                .retain(|id, _| topology.buckets.contains_key(id));
            let applied = deps.engine().stats().applied;
            let passed = self.pass(&topology).await;
            if passed.is_err() {
                // The writers get their own errors.
                self.caches().inflows.lock().clear();
            }
            self.caches().pass_ended.notify_waiters();
            if passed.unwrap_or(false) {
                tokio::task::yield_now().await;
                continue;
            }
            let idle = deps.env.deadline(IDLE_INTERVAL);
            while deps
                .env
                .deadline(INTERVAL)
                .limit(self.caches().pass_wanted.notified())
                .await
                .is_err()
            {
                if idle.passed() || deps.engine().stats().applied != applied {
                    break;
                }
            }
        }
    }

    /// Makes room for the writes so far. Returns whether more is to be done at once.
    async fn pass(&mut self, topology: &Topology) -> Result<bool> {
        self.flush_evictions().await?;
        self.caches().measure_disk_room();
        let mut caches = Vec::new();
        for bucket in topology
            .buckets
            .values()
            .filter(|bucket| bucket.max_bytes.is_some())
        {
            let inflow = self
                .caches()
                .inflows
                .lock()
                .get(&bucket.id)
                .map_or(0, |inflow| inflow.bytes);
            self.hands.entry(bucket.id).or_default();
            let cache = self.measure(bucket, topology)?;
            caches.push((bucket, inflow, cache));
        }
        self.caches().bytes.store(
            caches.iter().map(|(.., cache)| cache.led_bytes).sum(),
            Ordering::Relaxed,
        );
        let held = caches.iter().map(|(.., cache)| cache.bytes).sum();
        let room = self.leader.deps.engine().room_for_caches(held);
        let mut goes_on = false;
        for (bucket, inflow, cache) in caches {
            for id in &cache.uncounted {
                let counted = self
                    .leader
                    .transact_own(*id, [Command::Measure.call([])], self.deadline())
                    .await;
                goes_on |= matches!(counted, Ok(Answer::Transacted(_)));
                tokio::task::yield_now().await;
            }
            let excess = cache.excess(cache.limit.min(part(room, cache.bytes, held)));
            // Writers do not wait until a much lower limit is reached.
            let wanted = excess.min(2 * inflow + ALLOWANCE_MAX);
            let largest = bucket.max_bytes.unwrap_or(0).min(room);
            let freed = self.evict(bucket.id, &cache, wanted, largest).await?;
            goes_on |= freed > 0 && freed < excess;
            let mut inflows = self.caches().inflows.lock();
            let pending = inflows.entry(bucket.id).or_default();
            pending.bytes = pending.bytes.saturating_sub(inflow);
            pending.allowance =
                (cache.limit.min(room) / ALLOWANCE_PART).clamp(ALLOWANCE_MIN, ALLOWANCE_MAX);
        }
        Ok(goes_on)
    }

    /// Only a flush frees the log, and the space of evicted values. Writers that wait for this room cause none.
    async fn flush_evictions(&mut self) -> Result<()> {
        let lacks_room = self.caches().lacks_disk_room.swap(false, Ordering::Relaxed);
        let evictions = self.caches().evictions.load(Ordering::Relaxed);
        let is_due = evictions != self.flushed_evictions || self.next_flush.passed();
        if !lacks_room || !is_due {
            return Ok(());
        }
        self.next_flush = self.leader.deps.env.deadline(FLUSH_INTERVAL);
        self.flushed_evictions = evictions;
        let engine = Arc::clone(&self.leader.deps.engine);
        let flushed = self.leader.deps.env.aside(move || engine.flush()).await;
        flushed.unwrap_or(Ok(()))
    }

    fn measure(&self, bucket: &BucketSettings, topology: &Topology) -> Result<Cache> {
        let Leader { deps, replicas, .. } = &*self.leader;
        let mut cache = Cache::default();
        let mut partitions = 0;
        let mut owned = 0;
        for partition in topology.partitions_with(bucket.id, b"") {
            partitions += 1;
            if !topology.owners(partition, bucket).contains(&deps.number) {
                continue;
            }
            owned += 1;
            let id = ShardId {
                partition,
                bucket: bucket.id,
            };
            // A shard that is being restored counts as empty. The passes go on, because writers wait for them.
            if topology.loads().is_loading(id) {
                continue;
            }
            let Some((generation, leads)) = replicas.peek(id)? else {
                continue;
            };
            let usage = Usage::load(id, generation, deps.engine())?;
            if leads && usage.uncounted.is_some() {
                cache.uncounted.push(id);
            }
            if usage.bytes == 0 {
                continue;
            }
            cache.replicas += 1;
            cache.bytes += usage.bytes;
            cache.values += usage.values;
            if leads {
                cache.led += 1;
                cache.led_bytes += usage.bytes;
                cache.led_values += usage.values;
                cache.shards.insert(partition, generation);
            }
        }
        cache.limit = part(bucket.max_bytes.unwrap_or(0), owned, partitions);
        Ok(cache)
    }

    /// Evicts this many bytes if it can, and returns them. A single value stays unless it exceeds `largest`.
    async fn evict(
        &mut self,
        bucket: BucketId,
        cache: &Cache,
        wanted: u64,
        largest: u64,
    ) -> Result<u64> {
        let mut freed = 0;
        while freed < wanted {
            let sample = self.sample(bucket, cache, wanted - freed).await?;
            if sample.seen() == 1 && cache.bytes.saturating_sub(freed) <= largest {
                break;
            }
            let hand = self.hands.entry(bucket).or_default();
            let mut victims = BTreeMap::<_, Vec<_>>::new();
            let mut planned = freed;
            let mut has_pages = false;
            for candidate in sample.into_oldest() {
                hand.note_eviction(candidate.age_ms);
                planned += candidate.bytes;
                has_pages = candidate.anchor.is_some();
                victims.entry(candidate.shard).or_default().push(candidate);
                if planned >= wanted || has_pages {
                    break;
                }
            }
            let deleted = join_all(
                victims
                    .iter()
                    .map(|(shard, victims)| self.delete(*shard, victims)),
            )
            .await;
            let deleted: u64 = deleted.into_iter().sum();
            freed += deleted;
            // Only the next pass knows the size of the pages.
            if deleted == 0 || has_pages {
                break;
            }
        }
        Ok(freed)
    }

    /// Moves the hand over enough values to choose this many bytes from, but at most once around.
    async fn sample(&mut self, bucket: BucketId, cache: &Cache, wanted: u64) -> Result<Sample> {
        let Hand {
            partition: first,
            key: start,
            usual_age_ms,
        } = self.hands.remove(&bucket).unwrap_or_default();
        let first = PartitionId(first);
        let end = Bytes::from_static(inner::MARK);
        // The shard of the hand comes twice: first from the hand to its end, and last from its start to the hand.
        let later = cache.shards.range(first..).map(|shard| (shard, true));
        let earlier = cache.shards.range(..=first).map(|shard| (shard, false));
        let mut sample = Sample::new(wanted, usual_age_ms);
        for ((&partition, &generation), is_later) in later.chain(earlier).collect::<Vec<_>>() {
            let id = ShardId { partition, bucket };
            let mut from = if partition == first && is_later {
                start.clone()
            } else {
                Bytes::new()
            };
            let to = if partition == first && !is_later {
                &start
            } else {
                &end
            };
            while from < to {
                let engine = self.leader.deps.engine();
                let (records, more) = keys::scan(id, generation, &from, to, PAGE_KEYS, engine)?;
                from = match records.last() {
                    Some((key, _)) if more => after(key),
                    _ => to.clone(),
                };
                for (key, record) in records
                    .into_iter()
                    .filter(|(key, record)| size(key, record) > 0)
                {
                    sample.push(self.candidate(id, &key, &record));
                }
                if sample.is_complete() {
                    self.hands.insert(
                        bucket,
                        Hand {
                            partition: partition.0,
                            key: from,
                            usual_age_ms,
                        },
                    );
                    return Ok(sample);
                }
                tokio::task::yield_now().await;
            }
        }
        self.hands.insert(
            bucket,
            Hand {
                usual_age_ms,
                ..Hand::default()
            },
        );
        Ok(sample)
    }

    fn candidate(&self, shard: ShardId, key: &[u8], record: &Record) -> Candidate {
        let now_ms = self.leader.deps.env.unix_ms();
        let written_ms = record.version.unix_ms();
        let age_ms = match self
            .caches()
            .recency
            .lock()
            .last_read_ms(token(shard.bucket, key))
        {
            // Most values are never read, so those age twice as fast.
            None => 2 * now_ms.abs_diff(written_ms),
            Some(read_ms) => now_ms.abs_diff(read_ms).min(now_ms.abs_diff(written_ms)),
        };
        let anchor = Pages::of(&record.value).and_then(|pages| pages.anchor(0).ok());
        // A slice would keep the value in memory.
        Candidate {
            shard,
            key: Bytes::copy_from_slice(key),
            version: record.version,
            bytes: size(key, record),
            age_ms,
            anchor,
        }
    }

    /// Returns the bytes that were deleted. After a failure, the next pass tries again.
    async fn delete(&self, shard: ShardId, victims: &[Candidate]) -> u64 {
        let evict = |victim: &Candidate| {
            Command::Evict.call([victim.key.clone(), pack([victim.version.0])])
        };
        let calls: Vec<Call> = victims.iter().map(evict).collect();
        let answer = self
            .leader
            .transact_own(shard, calls, self.deadline())
            .await;
        let Ok(Answer::Transacted(Transacted {
            outcome: Outcome::Done { replies, .. },
            ..
        })) = answer
        else {
            return 0;
        };
        let mut bytes = 0;
        for (victim, reply) in victims.iter().zip(replies) {
            if reply == Reply::Integer(1) {
                self.caches().evictions.fetch_add(1, Ordering::Relaxed);
                bytes += victim.bytes;
                let _left_to_the_sweep = self
                    .leader
                    .expire(shard, victim.anchor.as_slice(), self.deadline())
                    .await;
            }
        }
        bytes
    }
}
