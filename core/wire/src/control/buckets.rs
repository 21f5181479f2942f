//! Buckets in the topology: their protobuf messages, and the conversion to and from `BucketSettings`.

#![allow(missing_docs, reason = "`BucketSettings` documents the fields")]

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ringkeep_base::{BucketId, CollectMap, Error, PartitionId, Result};
use ringkeep_ring::{BucketSettings, Consistency, Kind, Level as BucketLevel, Replicas, Resolver};

use super::proto::Epoch;
use super::topology::small;

#[derive(Clone, PartialEq, prost::Message)]
pub struct Bucket {
    #[prost(uint32, tag = "1")]
    pub id: u32,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(message, optional, tag = "5")]
    pub r: Option<Level>,
    #[prost(message, optional, tag = "6")]
    pub w: Option<Level>,
    #[prost(bool, tag = "7")]
    pub sloppy: bool,
    /// 1 `lww`, 2 `siblings`.
    #[prost(uint32, tag = "8")]
    pub resolver: u32,
    #[prost(uint64, optional, tag = "9")]
    pub ttl_ms: Option<u64>,
    /// The epoch that created the bucket or last changed its settings.
    #[prost(message, optional, tag = "10")]
    pub changed: Option<Epoch>,
    #[prost(message, repeated, tag = "11")]
    pub earlier: Vec<Earlier>,
    /// Strong rather than eventual.
    #[prost(bool, tag = "12")]
    pub strong: bool,
    #[prost(bool, tag = "13")]
    pub local_reads: bool,
    #[prost(bool, tag = "14")]
    pub has_had_local_reads: bool,
    #[prost(bool, tag = "15")]
    pub colocated: bool,
    #[prost(bool, tag = "16")]
    pub scripts: bool,
    #[prost(uint64, optional, tag = "17")]
    pub max_bytes: Option<u64>,
    #[prost(oneof = "bucket::N", tags = "3, 4")]
    pub n: Option<bucket::N>,
}

pub mod bucket {
    #[derive(Clone, PartialEq, prost::Oneof)]
    pub enum N {
        #[prost(uint32, tag = "3")]
        Count(u32),
        #[prost(message, tag = "4")]
        PerDataCentre(super::PerDataCentre),
    }
}

/// Partitions that still use an earlier replica count of their bucket.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Earlier {
    /// One bit per partition, lowest bit first in each byte.
    #[prost(bytes = "bytes", tag = "3")]
    pub partitions: Bytes,
    #[prost(oneof = "earlier::N", tags = "1, 2")]
    pub n: Option<earlier::N>,
}

pub mod earlier {
    #[derive(Clone, PartialEq, prost::Oneof)]
    pub enum N {
        #[prost(uint32, tag = "1")]
        Count(u32),
        #[prost(message, tag = "2")]
        PerDataCentre(super::PerDataCentre),
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct PerDataCentre {
    #[prost(btree_map = "string, uint32", tag = "1")]
    pub counts: BTreeMap<String, u32>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct Level {
    #[prost(oneof = "level::Level", tags = "1, 2")]
    pub level: Option<level::Level>,
}

pub mod level {
    #[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Oneof)]
    pub enum Level {
        #[prost(uint32, tag = "1")]
        Count(u32),
        /// 1 one, 2 quorum, 3 all, 4 `local_one`, 5 `local_quorum`, 6 `each_quorum`.
        #[prost(uint32, tag = "2")]
        Consistency(u32),
    }
}

impl From<&BucketSettings> for Bucket {
    fn from(bucket: &BucketSettings) -> Self {
        let n = match &bucket.n {
            Replicas::Count(count) => bucket::N::Count(u32::from(*count)),
            Replicas::PerDc(counts) => bucket::N::PerDataCentre(counts.into()),
        };
        Self {
            id: bucket.id.0,
            name: bucket.name.clone(),
            n: Some(n),
            r: Some(bucket.r.into()),
            w: Some(bucket.w.into()),
            sloppy: bucket.sloppy,
            resolver: match bucket.resolver {
                Resolver::Lww => 1,
                Resolver::Siblings => 2,
            },
            ttl_ms: bucket.ttl_ms,
            changed: Some(bucket.changed.into()),
            earlier: bucket.earlier.iter().map(encode_earlier).collect(),
            strong: bucket.kind == Kind::Strong,
            colocated: bucket.colocated,
            scripts: bucket.scripts,
            max_bytes: bucket.max_bytes,
            local_reads: bucket.local_reads,
            has_had_local_reads: bucket.has_had_local_reads,
        }
    }
}

impl TryFrom<Bucket> for BucketSettings {
    type Error = Error;

    fn try_from(message: Bucket) -> Result<Self> {
        let n = match message.n {
            Some(bucket::N::Count(n)) => Replicas::Count(small("n", n)?),
            Some(bucket::N::PerDataCentre(map)) => per_data_centre(map)?,
            None => return Err(Error::invalid("a bucket without a replica count")),
        };
        let bucket = Self {
            id: BucketId(message.id),
            name: message.name,
            kind: if message.strong {
                Kind::Strong
            } else {
                Kind::Eventual
            },
            n,
            r: decode_level("r", message.r)?,
            w: decode_level("w", message.w)?,
            sloppy: message.sloppy,
            resolver: match message.resolver {
                1 => Resolver::Lww,
                2 => Resolver::Siblings,
                other => return Err(Error::invalid(format!("resolver {other} is unknown"))),
            },
            ttl_ms: message.ttl_ms,
            colocated: message.colocated,
            scripts: message.scripts,
            max_bytes: message.max_bytes,
            local_reads: message.local_reads,
            has_had_local_reads: message.has_had_local_reads || message.local_reads,
            changed: super::epoch(message.changed),
            earlier: message
                .earlier
                .into_iter()
                .map(decode_earlier)
                .collect::<Result<_>>()?,
        };
        bucket.validate()?;
        Ok(bucket)
    }
}

impl From<BucketLevel> for Level {
    fn from(level: BucketLevel) -> Self {
        let level = match level {
            BucketLevel::Count(count) => level::Level::Count(count.into()),
            BucketLevel::Consistency(consistency) => {
                level::Level::Consistency(consistency.code().into())
            }
        };
        Self { level: Some(level) }
    }
}

fn decode_level(what: &str, message: Option<Level>) -> Result<BucketLevel> {
    match message.and_then(|message| message.level) {
        Some(level::Level::Count(count)) => Ok(BucketLevel::Count(small(what, count)?)),
        Some(level::Level::Consistency(code)) => Consistency::from_code(small(what, code)?)
            .map(BucketLevel::Consistency)
            .ok_or_else(|| Error::invalid(format!("consistency {code} is unknown"))),
        None => Err(Error::invalid(format!("a bucket without {what}"))),
    }
}

impl From<&BTreeMap<String, u8>> for PerDataCentre {
    fn from(counts: &BTreeMap<String, u8>) -> Self {
        Self {
            counts: counts
                .iter()
                .map(|(name, count)| (name.clone(), u32::from(*count)))
                .collect_map(),
        }
    }
}

fn per_data_centre(map: PerDataCentre) -> Result<Replicas> {
    let counts = map
        .counts
        .into_iter()
        .map(|(name, n)| Ok((name, small("n", n)?)));
    counts.collect::<Result<_>>().map(Replicas::PerDc)
}

fn encode_earlier((n, partitions): (&Replicas, &BTreeSet<PartitionId>)) -> Earlier {
    let n = match n {
        Replicas::Count(count) => earlier::N::Count(u32::from(*count)),
        Replicas::PerDc(counts) => earlier::N::PerDataCentre(counts.into()),
    };
    let last = partitions
        .last()
        .map_or(0, |partition| usize::from(partition.0) / 8);
    let mut bits = vec![0_u8; last + 1];
    for partition in partitions {
        if let Some(byte) = bits.get_mut(usize::from(partition.0) / 8) {
            *byte |= 1 << (partition.0 % 8);
        }
    }
    Earlier {
        n: Some(n),
        partitions: bits.into(),
    }
}

fn decode_earlier(message: Earlier) -> Result<(Replicas, BTreeSet<PartitionId>)> {
    let n = match message.n {
        Some(earlier::N::Count(n)) => Replicas::Count(small("n", n)?),
        Some(earlier::N::PerDataCentre(map)) => per_data_centre(map)?,
        None => return Err(Error::invalid("an earlier replica count that is none")),
    };
    let is_set = |partition: &u16| {
        let byte = message.partitions.get(usize::from(*partition) / 8);
        byte.is_some_and(|byte| byte >> (partition % 8) & 1 == 1)
    };
    Ok((n, (0..=u16::MAX).filter(is_set).map(PartitionId).collect()))
}
