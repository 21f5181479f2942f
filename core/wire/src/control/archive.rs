//! Messages between the archiver and the other members.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::PolledCopies;
use crate::layout::extensible::{extensible, messages};
use crate::message::KEY_BYTES_MAX;
use ringkeep_base::Error;
use ringkeep_base::ids::Epoch;
use ringkeep_ring::shard::{Position, ShardId};
use ringkeep_ring::{ArchiveEdition, HeadRevision};

/// The most shards in a message. A frame has no room for more.
pub(super) const SHARDS_MAX: usize = 1 << 22;
/// The most power failures that a member remembers.
pub const POWER_FAILURES_MAX: usize = 64;
/// The most roots of one shard.
const ROOTS: (usize, ()) = (64, ());

/// The states of the shards of one kind that the archive has.
#[derive(Clone, Debug)]
pub enum ArchiveMarks {
    /// The position of each shard.
    Strong(BTreeMap<ShardId, Position>),
    /// The Merkle roots of copies of each shard.
    Eventual(BTreeMap<ShardId, Vec<u128>>),
    /// The positions of strong shards that have lost their majority. The answer lists the replicas that have reached them.
    Lost(BTreeMap<ShardId, Position>),
}

/// The result of a member's search for an upload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UploadSearch {
    /// The head at its URL has the upload.
    Found,
    /// That head lacks it.
    Missed,
    /// That head has been written too often since then to tell.
    Inconclusive,
    /// The member has no say, because it has another URL, or none.
    Abstained,
}

extensible! { enum UploadSearch { 0 => Found, 1 => Missed, 2 => Inconclusive, 3 => Abstained } }
extensible! { ArchiveEdition { created_ms, strong_ms } }
extensible! { HeadRevision { edition, counter, token } }
extensible! {
    enum ArchiveMarks {
        0 => Strong(positions: (SHARDS_MAX, (), ())),
        1 => Eventual(roots: (SHARDS_MAX, (), ROOTS)),
        2 => Lost(positions: (SHARDS_MAX, (), ())),
    }
}

messages! {
    /// Asks a member for its replicas that differ from the archive.
    pub struct PollArchive {
        /// The sender's epoch. A receiver that is behind updates itself first.
        epoch: Epoch,
        /// The state of each shard in the archive.
        marks: ArchiveMarks,
    }

    /// The replicas of a member that differ from the archive.
    #[derive(Default)]
    pub struct PolledArchive {
        /// The member's epoch before it looked at them.
        epoch: Epoch,
        /// Its epoch afterwards.
        last_epoch: Epoch,
        /// The strong ones, with their positions. One without a position may lack data.
        ahead: BTreeMap<ShardId, Option<Position>> = (SHARDS_MAX, (), ()),
        /// The eventual ones.
        copies: PolledCopies,
        /// Whether its disk has lost data, which the archive may still have.
        is_damaged: bool,
    }

    /// Asks an owner for a page of the changed records of an eventual shard.
    pub struct FetchChanges {
        /// The shard.
        shard: ShardId,
        /// The root that the copy had before the changes. `None` for all records.
        since: Option<u128>,
        /// The last key of the previous page.
        after: Option<Bytes> = KEY_BYTES_MAX,
    }

    /// Tells a member how far the archive reaches. Answered by an `ArchiveTicket` without a demand.
    #[derive(Default)]
    pub struct ArchiveNews {
        /// The random number of the archiver's process.
        nonce: u64,
        /// The archive has all writes to strong buckets before this time, in Unix milliseconds.
        strong_ms: Option<u64>,
        /// The same for eventual buckets.
        eventual_ms: Option<u64>,
        /// The archive has all writes before the archiver's demand with this number.
        served: u64,
        /// The progress of a load from the archive.
        activity: String,
        /// Why the archive cannot be read or written.
        failure: Option<Error>,
        /// Whether the archiver reads the head in time, and finds no claim there. Otherwise all members read it.
        watches_head: bool,
        /// Whether another member should archive, because this one cannot reach the archive.
        is_cut_off: bool,
        /// Whether its claim has stood. If not, a member whose claim has may take its place.
        would_recover: bool,
        /// The archiver's setting `archive`.
        url: String,
        /// When the archive at that URL was created. `None` if the archiver knows of none.
        created_ms: Option<u64>,
        /// The last head that the archiver itself has found there. A time that members only passed on to each other could
        /// never be corrected.
        revision: Option<HeadRevision>,
        /// The archiver's setting `archive_caches`.
        has_caches: bool,
    }

    /// Asks the archiver to archive all writes now.
    pub struct HurryArchive {}

    /// Identifies a `HurryArchive` in later news.
    pub struct ArchiveTicket {
        /// The random number of the archiver's process.
        nonce: u64,
        /// The number of the demand.
        demand: u64,
    }

    /// Asks a member which archive it finds. Answered by a `FoundArchive`.
    pub struct FindArchive {
        /// The sender's setting `archive`.
        url: String,
        /// The archive that the sender has found there.
        edition: Option<ArchiveEdition>,
    }

    /// Asks a member to look for an upload. Answered by an `UploadSearch`.
    pub struct FindUpload {
        /// The archiver's setting `archive`.
        url: String,
        /// The head that it has written there.
        revision: HeadRevision,
    }

    /// The archive that a member finds at its own URL.
    pub struct FoundArchive {
        /// `None` if there is no archive, or if the member lacks the setting.
        edition: Option<ArchiveEdition>,
        /// Whether its URL is the sender's.
        has_url: bool,
    }

    /// Asks a member for its `Watermark`.
    pub struct AskWatermark {
        /// The time at which the archive was created. A member has a watermark for each archive.
        created_ms: u64,
        /// Whether the member first raises it, durably.
        raises: bool,
    }

    /// Tells a member's directory from an old image of it.
    pub struct Watermark {
        /// When it was last raised.
        unix_ms: u64,
    }

    /// The latest power failures that a member knows. The answer is the same message.
    #[derive(Default)]
    pub struct PowerFailures {
        /// By a random id of each: the milliseconds that have at least passed since its member has returned.
        ages_ms: BTreeMap<u64, u64> = (POWER_FAILURES_MAX, (), ()),
    }
}
