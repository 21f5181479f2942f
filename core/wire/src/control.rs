//! Control messages: agreement, gossip, status, events and tasks. They carry the types that the other crates work with,
//! and a later release may add fields to each. Decoding validates topologies and members.

use bytes::Bytes;

use crate::codec::{Reader, clipped};
use crate::layout::Field;
use crate::layout::extensible::{self, Varint, extensible};
use ringkeep_base::{Error, Result};
use ringkeep_membership::gossip::Ack;
use ringkeep_ring::Topology;
use ringkeep_ring::moves::Report;

mod agreement;
mod archive;
mod archive_changes;
mod events;
mod explain;
mod gossip;
mod patch;
mod status;
mod tasks;
mod topology;

pub use agreement::{
    Accept, Accepted, AskMoves, FetchTopology, Join, JoinReply, Learn, Peer, Prepare, Promise,
    TopologyReply,
};
pub use archive::{
    ArchiveMarks, ArchiveNews, ArchiveTicket, AskWatermark, FetchChanges, FindArchive, FindUpload,
    FoundArchive, HurryArchive, POWER_FAILURES_MAX, PollArchive, PolledArchive, PowerFailures,
    UploadSearch, Watermark,
};
pub use archive_changes::{
    CHANGES_PAGE_ITEMS_MAX, ChangedRecord, ChangesPage, CopyChanges, PolledCopies,
};
pub use events::{ClusterEvent, EVENTS_PAGE_MAX, EventsPage, EventsRequest};
pub use explain::{
    Explain, Explanation, FetchMemory, HeldRecord, Inspect, KeyState, MemoryUse, ReadAnswer,
    ReplicaInfo,
};
pub use gossip::{Gossip, GossipDelta, GossipDeltaReply};
pub use patch::Patch;
pub use status::{
    AskLoss, AskStatus, LossReply, MemberInfo, Persist, PersistReply, Status, StatusReply,
};
pub use tasks::{AwaitTask, CancelTask, StartTask, TaskId, TaskReply, TaskReport};

/// Maximum size of a client's control request in bytes. It contains at most a key, path or data centres.
pub const CLIENT_BYTES_MAX: usize = 16 << 10;
/// Maximum length of the detail of an event or a task in bytes, so that a page of events fits into a frame.
const DETAIL_BYTES_MAX: usize = 1_024;

/// Declares `Kind`. Tags are never reused.
macro_rules! kinds {
    ($($tag:literal => $variant:ident($message:ty),)*) => {
        /// A control message.
        #[derive(Clone, Debug)]
        #[allow(missing_docs, reason = "the type of each variant has its description")]
        pub enum Kind {
            $($variant($message),)*
        }

        extensible!(enum Kind { $($tag => $variant(message)),* });

        #[cfg(test)]
        pub(crate) const TAGS: &[u8] = &[$($tag),*];
    };
}

kinds! {
    1 => Error(Error),
    2 => Prepare(Prepare),
    3 => Promise(Promise),
    4 => Accept(Accept),
    5 => Accepted(Accepted),
    6 => Learn(Learn),
    7 => FetchTopology(FetchTopology),
    8 => TopologyReply(TopologyReply),
    9 => Join(Join),
    10 => JoinReply(JoinReply),
    11 => AskMoves(AskMoves),
    12 => MovesReply(Report),
    13 => Gossip(Gossip),
    14 => GossipReply(Ack),
    15 => GossipDelta(GossipDelta),
    16 => GossipDeltaReply(GossipDeltaReply),
    17 => Status(AskStatus),
    18 => StatusReply(StatusReply),
    19 => Persist(Persist),
    20 => PersistReply(PersistReply),
    21 => Inspect(Inspect),
    22 => InspectReply(KeyState),
    23 => Explain(Explain),
    24 => ExplainReply(Explanation),
    25 => FetchEvents(EventsRequest),
    26 => EventsReply(EventsPage),
    27 => StartTask(StartTask),
    28 => AwaitTask(AwaitTask),
    29 => CancelTask(CancelTask),
    30 => TaskReply(TaskReply),
    31 => PollArchive(PollArchive),
    32 => PolledArchive(PolledArchive),
    33 => FetchChanges(FetchChanges),
    34 => Changes(ChangesPage),
    35 => ArchiveNews(ArchiveNews),
    36 => HurryArchive(HurryArchive),
    37 => ArchiveTicket(ArchiveTicket),
    38 => AskWatermark(AskWatermark),
    39 => Watermark(Watermark),
    40 => PowerFailures(PowerFailures),
    41 => VerifyTopology(FetchTopology),
    42 => FetchMemory(FetchMemory),
    43 => MemoryReply(MemoryUse),
    44 => AskLoss(AskLoss),
    45 => LossReply(LossReply),
    46 => FindArchive(FindArchive),
    47 => FoundArchive(FoundArchive),
    48 => FindUpload(FindUpload),
    49 => UploadSearch(UploadSearch),
}

/// Encodes a topology, for Paxos, storage and peers.
#[must_use]
pub fn encode_topology(topology: &Topology) -> Bytes {
    encoded(topology)
}

/// Decodes and validates a topology.
///
/// # Errors
/// `InvalidArgument` if the topology is invalid.
pub fn decode_topology(bytes: &[u8]) -> Result<Topology> {
    decoded("topology", Bytes::copy_from_slice(bytes))
}

/// Encodes a control message. Long details of events and tasks are truncated.
#[must_use]
pub fn encode(mut kind: Kind) -> Bytes {
    let clip = |detail: &mut String| detail.truncate(clipped(detail, DETAIL_BYTES_MAX).len());
    match &mut kind {
        Kind::EventsReply(page) => {
            for event in &mut page.events {
                clip(&mut event.detail);
            }
        }
        Kind::TaskReply(reply) => clip(&mut reply.report.detail),
        _ => {}
    }
    encoded(&kind)
}

/// Decodes and validates a control message.
///
/// # Errors
/// `InvalidArgument` if the message is invalid or of an unknown kind.
pub fn decode(bytes: &Bytes) -> Result<Kind> {
    decoded("control message", bytes.clone())
}

fn encoded(value: &impl Field<Varint>) -> Bytes {
    let mut bytes = Vec::new();
    extensible::put(value, &mut bytes);
    bytes.into()
}

fn decoded<T: Field<Varint, Limit = ()>>(what: &str, bytes: Bytes) -> Result<T> {
    let mut reader = Reader::new(bytes);
    let value = extensible::read(&mut reader, ()).and_then(|value| reader.end().map(|()| value));
    value.map_err(|error| Error::invalid(format!("{what}: {}", error.message())))
}

/// Rejects requests over the size limit for clients, before they are decoded.
///
/// # Errors
/// `InvalidArgument` with both sizes.
pub fn check_client_length(bytes: &Bytes) -> Result<()> {
    let length = bytes.len();
    if length <= CLIENT_BYTES_MAX {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "a control request of {length} bytes; a client's has {CLIENT_BYTES_MAX} at most"
    )))
}

/// Converts an error reply into an error. Returns every other message unchanged.
///
/// # Errors
/// The error that the peer sent.
pub fn accept_reply(kind: Kind) -> Result<Kind> {
    match kind {
        Kind::Error(error) => Err(error),
        other => Ok(other),
    }
}

/// The error for a reply whose kind does not match the request.
#[must_use]
pub fn unexpected_reply(to: &str) -> Error {
    Error::invalid(format!("unexpected answer to {to}"))
}
