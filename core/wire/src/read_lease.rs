//! The messages with which an owner gets read leases from the other owners of its shards. docs/FORMATS.md has the
//! layouts.

use bytes::BufMut;

use super::codec::Reader;
use super::merkle::{put_count, read_list};
use super::strong::{ShardId, Term};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{NodeNumber, Time};

/// The most shards for which a node holds leases.
pub const LEASED_SHARDS_MAX: usize = 8_192;
/// The most holders that a vote names.
pub const LEASE_HOLDERS_MAX: usize = 256;

/// Asks for read leases, or returns them. The sender is the holder.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaseRequest {
    /// Identifies the sender's process, so that a late release cannot end the lease of its successor.
    pub process: u64,
    /// Whether the sender returns its leases, because it closes.
    pub releases: bool,
    /// The shards, each with the term that the sender follows.
    pub shards: Vec<(ShardId, Term)>,
}

/// An owner's answer for one shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeaseAnswer {
    /// The owner promises nothing.
    Refused,
    /// The owner follows the same term. Its votes name the holder until the lease ends.
    Follows,
    /// The same, from the leader. It commits nothing without the holder until the lease ends.
    Leads {
        /// The version of the leader's latest batch. The lease counts once the holder has it.
        version: Time,
    },
}

/// An owner that may hold a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseHolder {
    /// The owner.
    pub node: NodeNumber,
    /// See [`LeaseRequest::process`]. 0 if it is unknown.
    pub process: u64,
    /// The remaining time of the lease in milliseconds.
    pub left_ms: u16,
}

impl LeaseRequest {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.process);
        out.put_u8(u8::from(self.releases));
        put_count(out, self.shards.len());
        for (shard, term) in &self.shards {
            shard.put(out);
            term.put(out);
        }
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self> {
        let shard = |reader: &mut Reader| Ok((ShardId::read(reader)?, Term::read(reader)?));
        Ok(Self {
            process: reader.u64()?,
            releases: reader.bool()?,
            shards: read_list(reader, LEASED_SHARDS_MAX, 26, shard)?,
        })
    }
}

impl LeaseAnswer {
    pub(super) fn put_all(answers: &[Self], out: &mut Vec<u8>) {
        put_count(out, answers.len());
        for answer in answers {
            match answer {
                Self::Refused => out.put_u8(0),
                Self::Follows => out.put_u8(1),
                Self::Leads { version } => {
                    out.put_u8(2);
                    out.put_u64_le(version.0);
                }
            }
        }
    }

    pub(super) fn read_all(reader: &mut Reader) -> Result<Vec<Self>> {
        read_list(reader, LEASED_SHARDS_MAX, 1, |reader| match reader.u8()? {
            0 => Ok(Self::Refused),
            1 => Ok(Self::Follows),
            2 => Ok(Self::Leads { version: reader.time()? }),
            other => Err(Error::corrupt(format!("a lease has the unknown answer {other}"))),
        })
    }
}

impl LeaseHolder {
    pub(super) fn put_all(holders: &[Self], out: &mut Vec<u8>) {
        put_count(out, holders.len());
        for holder in holders {
            out.put_u32_le(holder.node.0);
            out.put_u64_le(holder.process);
            out.put_u16_le(holder.left_ms);
        }
    }

    pub(super) fn read_all(reader: &mut Reader) -> Result<Vec<Self>> {
        read_list(reader, LEASE_HOLDERS_MAX, 14, |reader| {
            Ok(Self { node: NodeNumber(reader.u32()?), process: reader.u64()?, left_ms: reader.u16()? })
        })
    }
}
