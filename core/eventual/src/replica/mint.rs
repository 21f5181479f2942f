//! Minting a version, the first step of a write at its coordinator. Decides what a write supersedes, when it
//! is refused, and when its version vector is truncated. Pure.

use bytes::Bytes;

use ringkeep_base::error::{Error, ErrorKind};
use ringkeep_base::ids::{Actor, BucketId, Dot, Time};
use ringkeep_base::planted;
use ringkeep_causality::truncation::truncate_forced;
use ringkeep_causality::{CausalContext, Clock, Payload, Record, Sibling};
use ringkeep_storage::engine::Lsn;

use super::copies::CopyId;
use super::limits::Limits;
use super::store::Target;

/// The versions that a write supersedes.
#[derive(Clone, Debug)]
pub enum Basis {
    /// The versions that the coordinator has stored: a put without context in `lww`, or a delete without
    /// context.
    Stored,
    /// The versions that the client has seen.
    Seen(CausalContext),
    /// Nothing: a put without context in `siblings`.
    Nothing,
}

/// A write to be minted.
#[derive(Clone, Debug)]
pub struct Mint {
    /// The copy to mint at.
    pub copy: CopyId,
    /// The bucket.
    pub bucket: BucketId,
    /// The key.
    pub key: Bytes,
    /// The value, or the tombstone of a delete.
    pub payload: Payload,
    /// Expiry time in Unix milliseconds.
    pub expires: Option<u64>,
    /// The versions that the write supersedes.
    pub basis: Basis,
    /// The latest clock that the client's handle has seen.
    pub floor: Time,
    /// Whether a restore runs. Concurrent writes may have left more siblings in its keys than a put may.
    pub is_restoring: bool,
}

impl Mint {
    pub(super) fn target(&self) -> Target<'_> {
        Target {
            copy: self.copy,
            bucket: self.bucket,
            key: &self.key,
        }
    }
}

/// A version that was minted and stored.
#[derive(Clone, Debug)]
pub struct Minted {
    /// The id of the write.
    pub dot: Dot,
    /// The versions that the client had seen, or that the write replaced.
    pub seen: Clock,
    /// The whole record, encoded, to send to the other owners.
    pub record: Bytes,
    /// This node's clock when the record was made; sent with the record.
    pub captured: Time,
    /// The engine batch to wait for.
    pub lsn: Lsn,
    /// `Copies::losses` at that time.
    pub losses: u64,
}

/// Expired siblings are kept at least this long, in milliseconds. Members' clocks may differ by less.
const EXPIRED_KEPT_MS: u64 = 5_000;

/// Computes the record after a write. `tick` is a new time from the node's clock.
pub(super) fn next_record(
    stored: Record,
    mint: &Mint,
    actor: Actor,
    tick: Time,
    now_ms: u64,
    limits: &Limits,
) -> Result<(Record, Dot), Error> {
    // The version is later than all versions that are stored or that the client has seen. The node's clock is
    // not raised to it, so that one bad clock does not spread. Dots stay unique, as the key's clock covers
    // all dots that this copy issued for it.
    let seen = match &mint.basis {
        Basis::Seen(context) => stored.clock.greatest().max(context.greatest()),
        Basis::Stored | Basis::Nothing => stored.clock.greatest(),
    };
    // Refuse a context far ahead of the stored record. No node of this cluster issued it, and it would block
    // later writes.
    let ahead_ms = seen.unix_ms().saturating_sub(tick.unix_ms());
    if seen > stored.clock.greatest() && ahead_ms > limits.clock_skew_max_ms {
        let text = format!("the context is {ahead_ms} ms ahead of this node's clock. Check NTP");
        return Err(Error::new(ErrorKind::ClockSkew, text));
    }
    let time = tick.max(seen.next());
    if time >= Time::LIMIT {
        return Err(Error::new(
            ErrorKind::ClockSkew,
            "the key's clock has reached the largest possible time",
        ));
    }
    let dot = Dot { time, actor };
    let sibling = Sibling {
        dot,
        payload: mint.payload.clone(),
        expires: mint.expires,
    };
    let record = match &mint.basis {
        Basis::Stored => stored.replace(sibling.clone()),
        // `write` is superseded only if it is stored here. A clock entry for it would also cover earlier
        // writes of the same copy, which the client may not have seen.
        Basis::Seen(context) => stored
            .without(context.write)
            .put(&context.clock, sibling.clone()),
        Basis::Nothing => stored.put(&Clock::new(), sibling.clone()),
    };
    let mut record_limits = limits.record;
    if mint.is_restoring {
        record_limits.siblings_max = u32::MAX;
    }
    let admitted = |record| {
        let record = truncate_forced(record, limits.version_vector_entries_max);
        record_limits.admit(&record, &sibling, now_ms)?;
        Ok((record, dot))
    };
    planted!(UnseenSiblingsStay => return admitted(record));
    admitted(record.tidied(dot, now_ms.saturating_sub(EXPIRED_KEPT_MS)))
}
