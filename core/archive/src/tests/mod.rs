//! Tests of whole archives, and what they share.

#![allow(clippy::cast_possible_truncation, reason = "test numbers are small")]

mod directory;
mod head;
mod history;
mod model;
mod policy;
mod segments;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use crate::{Archive, Change, Content, Head, Item, Mark, MemoryObjects, Reader, Run};
use ringkeep_base::env::{Env, WallClock};
use ringkeep_base::settings::Secret;
use ringkeep_base::{Actor, BucketId, CopyNumber, Dot, NodeNumber, PartitionId, Result};
use ringkeep_base::{ClusterId, Epoch, Throttle, Time};
use ringkeep_causality::{Payload, Record, Sibling};
use ringkeep_life as life;
use ringkeep_ring::shard::ShardId;

const MEMORY_BYTES: u64 = 256 << 10;
const START_MS: u64 = 1_800_000_000_000;

#[derive(Debug)]
struct Clock(AtomicU64);

impl WallClock for Clock {
    fn unix_ms(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// An archive in memory, with a wall clock that only the test moves.
pub(crate) struct Fixture {
    pub(crate) env: Env,
    clock: Arc<Clock>,
    pub(crate) objects: Arc<MemoryObjects>,
    pub(crate) archive: Arc<Archive>,
}

impl Fixture {
    fn absent(seed: u64) -> Self {
        let clock = Arc::new(Clock(AtomicU64::new(START_MS)));
        let handle = tokio::runtime::Handle::current();
        let env = Env::new(handle, clock.clone(), seed, String::new());
        let objects = MemoryObjects::new(&env, seed);
        let archive = Archive::new(env.clone(), objects.clone(), None, MEMORY_BYTES);
        Self {
            env,
            clock,
            objects,
            archive,
        }
    }

    pub(crate) async fn new(seed: u64) -> Self {
        let fixture = Self::absent(seed);
        fixture.archive.create(complete()).await.unwrap();
        fixture
    }

    /// The same archive in another process.
    fn other(&self, secret: Option<&str>) -> Arc<Archive> {
        let secret = secret.map(Secret::new);
        let objects = self.objects.handle();
        Archive::new(self.env.clone(), objects, secret.as_ref(), MEMORY_BYTES)
    }

    pub(crate) fn head(&self) -> Arc<Head> {
        self.archive.known_head().unwrap()
    }

    fn advance(&self, ms: u64) {
        self.clock.0.fetch_add(ms, Ordering::Relaxed);
    }

    /// Lets hours pass in which the head is written.
    async fn live(&self, hours: u64) {
        for _ in 0..hours {
            self.advance(crate::ledger::HOUR_MS);
            self.archive.change(&beat).await.unwrap();
        }
    }

    /// Writes a run for shard 0.
    async fn run(&self, changes: &[(&str, Change)]) -> Run {
        let mut writer = self.archive.writer(&self.head());
        writer.begin_shard(shard(0), false);
        for (key, change) in changes {
            writer.add(key.as_bytes(), change.clone()).await.unwrap();
        }
        writer.finish().await.unwrap().unwrap()
    }

    /// Appends a run, and marks the first shards.
    async fn append(&self, run: &Run, shards: u16) -> Result<Arc<Head>> {
        let append = |head: &mut Head| {
            head.append(run);
            head.marks.extend((0..shards).map(|n| (shard(n), mark())));
            Ok(())
        };
        self.archive.change(&append).await
    }

    pub(crate) async fn commit(&self, changes: &[(&str, Change)]) {
        self.append(&self.run(changes).await, 1).await.unwrap();
    }

    async fn merge(&self, range: std::ops::Range<usize>) -> Result<bool> {
        let throttle = Throttle::new(self.env.clone());
        let head = self.head();
        self.archive
            .merge_runs(&head, range, &beat, &throttle)
            .await
    }

    pub(crate) async fn read(&self, head: &Arc<Head>) -> Result<Vec<Item>> {
        drain(self.archive.reader(head, None, None)).await
    }

    async fn keys(&self, head: &Arc<Head>) -> Vec<Bytes> {
        let items = self.read(head).await.unwrap();
        items.into_iter().map(|item| item.key).collect()
    }

    pub(crate) fn names(&self, directory: &str) -> Vec<String> {
        let names = self.objects.contents().into_keys();
        names.filter(|name| name.starts_with(directory)).collect()
    }

    /// Bytes that cannot be compressed.
    fn noise(&self, bytes: usize) -> Bytes {
        let mut noise = Vec::new();
        while noise.len() < bytes {
            noise.extend_from_slice(&self.env.random().to_le_bytes());
        }
        Bytes::from(noise).slice(..bytes)
    }
}

pub(crate) async fn drain(mut reader: Reader) -> Result<Vec<Item>> {
    let mut items = Vec::new();
    loop {
        let next = reader.next(10_000).await?;
        if next.is_empty() {
            assert_eq!(reader.progress(), 1.0);
            return Ok(items);
        }
        items.extend(next);
    }
}

pub(crate) fn complete() -> Head {
    Head {
        version: 1,
        generation: 1,
        strong_ms: Some(1),
        eventual_ms: Some(1),
        ..Head::default()
    }
}

pub(crate) fn beat(head: &mut Head) -> Result<()> {
    head.roster.worked_ms += 1;
    Ok(())
}

pub(crate) fn mark() -> Mark {
    Mark::Roots(vec![u128::MAX])
}

/// Shards in ascending order, which alternate between two buckets.
pub(crate) fn shard(number: u16) -> ShardId {
    ShardId {
        partition: PartitionId(number / 2),
        bucket: BucketId(u32::from(number % 2)),
    }
}

pub(crate) fn put(bytes: impl Into<Bytes>) -> Change {
    Change::Put(Content::Value {
        bytes: bytes.into(),
        expires: None,
    })
}

fn record(node: u32, time: u64, payload: Payload) -> Bytes {
    let actor = Actor {
        node: NodeNumber(node),
        copy: CopyNumber(1),
    };
    let time = Time(time);
    ringkeep_causality::encode(&Record::first(Sibling {
        dot: Dot { time, actor },
        payload,
        expires: None,
    }))
}

/// A head in which no field has its default.
pub(crate) fn full_head() -> Head {
    use ringkeep_ring::shard::{Position, Term};
    use ringkeep_ring::{BucketSettings, Level, Replicas};
    let epoch = Epoch { era: 1, number: 2 };
    let strong = BucketSettings {
        id: BucketId(3),
        ttl_ms: Some(u64::MAX),
        has_had_local_reads: true,
        changed: epoch,
        earlier: [(Replicas::Count(1), [PartitionId(4)].into())].into(),
        ..BucketSettings::named("jobs", Replicas::Count(3))
    };
    let eventual = BucketSettings {
        id: BucketId(5),
        w: Level::Count(1),
        ..BucketSettings::eventual("carts", Replicas::PerDc([("east".to_owned(), 2)].into()))
    };
    let position = Position {
        term: Term {
            epoch,
            round: 6,
            leader: NodeNumber(7),
        },
        version: Time::MAX,
    };
    Head {
        roster: full_roster(epoch),
        name: Some("shop".to_owned()),
        restore: Some(crate::Restore {
            floor: Time(10),
            shards: [shard(0), shard(1)].into(),
            after: Some((shard(1), "key".into())),
            loader: life::Loader {
                id: "a".to_owned(),
                renewals: 11,
            },
        }),
        writer: crate::Writer {
            id: "a".to_owned(),
            start: 12,
            nonce: u64::MAX,
        },
        time: Time(13),
        created_ms: 19,
        origin: ClusterId([15; 16]),
        partitions: 16,
        buckets: vec![strong, eventual],
        next_bucket: 14,
        uses_redis: true,
        is_suspect: true,
        is_partial: true,
        unfinished_restores: [1, u64::MAX].into(),
        lost: [PartitionId(3)].into(),
        topology: "encoded".into(),
        marks: [(shard(0), Mark::Position(position)), (shard(1), mark())].into(),
        ..complete()
    }
}

fn full_roster(epoch: Epoch) -> life::Roster {
    life::Roster {
        cluster: ClusterId([8; 16]),
        predecessors: vec![ClusterId([9; 16])],
        seeds: ["app:7400".to_owned()].into(),
        epoch,
        forced: epoch,
        members: vec![life::Member {
            id: "b".to_owned(),
            address: "127.0.0.1:7400".to_owned(),
            is_ephemeral: true,
            closed_start: Some(17),
            watermark_ms: 18,
        }],
        is_released: true,
        worked_ms: 20,
        claim: Some(life::Claim {
            waited: [("b".to_owned(), std::time::Duration::from_secs(21))].into(),
            by_new_node: true,
            renewal: 22,
        }),
        verdict: Some(life::Verdict {
            dead: ["c".to_owned()].into(),
            reach: life::Reach {
                strong_ms: 23,
                eventual_ms: 24,
            },
            cluster: ClusterId([25; 16]),
            epochs: Epoch::default()..=epoch,
        }),
    }
}
