//! Frames: a 20-byte header (crc32, length, version, kind, request id) and a body. See docs/internals/FORMATS.md for
//! the layout. The decoder checks limits before it allocates, and returns bodies as slices of the read
//! buffer. After an invalid frame the stream cannot be resynchronised, so the connection must be closed.

use bytes::{Buf, Bytes, BytesMut};

use ringkeep_base::buffer;
use ringkeep_base::error::{Error, Result};

/// Size of a frame header in bytes.
pub const HEADER_BYTES: usize = 20;

/// Size of the checksum. It comes first and covers the rest of the frame, so that one pass checks everything.
const CRC_BYTES: usize = 4;

macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $code:literal,)*) => {
        /// The message type of a frame. Responses have the highest bit set.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        #[repr(u8)]
        pub enum Kind {
            $($(#[$doc])* $name = $code,)*
        }

        impl Kind {
            /// All kinds, ordered by code.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// The code of this kind in the frame header.
            #[must_use]
            pub fn code(self) -> u8 {
                match self {
                    $(Self::$name => $code,)*
                }
            }

            /// The kind with this code, if there is one.
            #[must_use]
            pub fn from_code(code: u8) -> Option<Self> {
                match code {
                    $($code => Some(Self::$name),)*
                    _ => None,
                }
            }
        }
    };
}

kinds! {
    /// The first frame of each side.
    Hello = 0x01,
    /// Asks a replica to merge a record.
    Apply = 0x10,
    /// Asks a replica for a record or its hash.
    Fetch = 0x11,
    /// Asks a node to list records or hashes of its copies, in key order.
    Page = 0x12,
    /// Asks a node to coordinate a write.
    Write = 0x13,
    /// Asks a node to coordinate a read.
    Read = 0x14,
    /// Asks a node to coordinate one page of a scan.
    Scan = 0x15,
    /// Anti-entropy: asks about Merkle trees, or for the keys and records below them.
    Merkle = 0x16,
    /// Sends records to another data centre, where the receiver merges and forwards them.
    Ship = 0x1b,
    /// Asks an owner to store many records of one partition.
    Ingest = 0x1c,
    /// Tombstone garbage collection: asks whether keys can be collected, or orders it.
    Collect = 0x1d,

    /// A control request, encoded by `control::encode`.
    ControlRequest = 0x1f,
    /// A batch of transactions on a strong bucket.
    Transact = 0x20,
    /// Sends new batches from the leader of some shards to a follower.
    Replicate = 0x21,
    /// Asks an owner of a shard for its vote.
    Ballot = 0x22,
    /// Asks a node for keys of the shards that it leads.
    List = 0x23,
    /// Asks another owner for read leases, or returns them.
    Lease = 0x24,
    /// Follows keys and channels, polls for their news, or publishes a message.
    Feed = 0x25,
    /// Asks a follower whether it still follows the sender in some shards.
    Confirm = 0x26,
    /// Response to `Apply`.
    Applied = 0x90,
    /// Response to `Fetch` or `Read` with a record.
    Record = 0x91,
    /// Response to `Fetch` with a hash.
    Digest = 0x92,
    /// Response to `Page`, `Scan`, or `Merkle` with records.
    PageReply = 0x93,
    /// Response to `Write`.
    Written = 0x94,
    /// The request's epoch is too old: the partition or bucket has changed since.
    StaleEpoch = 0x95,
    /// The node has no copy of the partition.
    NotOwner = 0x96,
    /// Response to `Apply` or `Ingest`: the record was captured too long ago.
    StaleRecord = 0x97,
    /// Response to `Merkle`.
    MerkleReply = 0x98,
    /// Response to `Ship` or `Ingest`.
    Shipped = 0x9c,
    /// Response to `Collect`.
    Collected = 0x9d,
    /// The request failed.
    Failed = 0x9e,
    /// A control response, encoded by `control::encode`.
    ControlResponse = 0x9f,
    /// The request arrived after its deadline and was not executed.
    Late = 0xa0,
    /// Response to `Transact`.
    Transacted = 0xa1,
    /// Response to `Replicate`.
    Replicated = 0xa3,
    /// Response to `Ballot`.
    Vote = 0xa4,
    /// Response to `List`.
    Listed = 0xa5,
    /// Response to `Lease`.
    Leased = 0xa6,
    /// Response to `Feed`.
    Fed = 0xa7,
    /// Response to `Confirm`.
    Confirmed = 0xa8,
}

impl Kind {
    /// Whether this is the kind of a response.
    #[must_use]
    pub fn is_response(self) -> bool {
        self.code() & 0x80 != 0
    }

    /// Whether a member sends whole records of eventual buckets in it.
    pub(crate) fn has_merged_records(self) -> bool {
        matches!(
            self,
            Self::Apply
                | Self::Ship
                | Self::Ingest
                | Self::Record
                | Self::PageReply
                | Self::ControlResponse
        )
    }

    /// Whether a node coordinates this kind of request for an application.
    #[must_use]
    pub fn is_coordinated(self) -> bool {
        matches!(
            self,
            Self::Write | Self::Read | Self::Scan | Self::Transact | Self::Feed
        )
    }
}

/// A received frame. The body is a slice of the read buffer. Copy a part that you keep for long, because a
/// slice keeps the whole buffer in memory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Frame {
    /// The protocol version. 0 before the peers have agreed on one.
    pub version: u8,
    /// The type of the message.
    pub kind: Kind,
    /// The request id, chosen by the requesting side. A response repeats it.
    pub id: u64,
    /// The encoded message.
    pub body: Bytes,
}

/// A frame to send. Its body has two parts, so that a large value after a small head is not copied.
#[derive(Clone, Copy, Debug)]
pub struct Outgoing<'a> {
    /// The protocol version. 0 before the peers have agreed on one.
    pub version: u8,
    /// The type of the message.
    pub kind: Kind,
    /// The request id.
    pub id: u64,
    /// The first part of the body.
    pub head: &'a [u8],
    /// The second part of the body. May be empty.
    pub tail: &'a Bytes,
}

impl Outgoing<'_> {
    /// Size of the whole frame in bytes.
    #[must_use]
    pub fn byte_len(&self) -> usize {
        HEADER_BYTES + self.head.len() + self.tail.len()
    }

    /// Returns the header with its checksum. Panics if the body has 4 GiB or more.
    #[must_use]
    pub fn header(&self) -> [u8; HEADER_BYTES] {
        let mut header = self.unchecked_header();
        let (crc, checked) = header.split_at_mut(CRC_BYTES);
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(checked);
        hasher.update(self.head);
        hasher.update(self.tail);
        crc.copy_from_slice(&hasher.finalize().to_le_bytes());
        header
    }

    /// Appends the whole frame. Computes the checksum in one pass, where `header` needs three.
    pub fn append_to(&self, out: &mut Vec<u8>) {
        let start = out.len();
        buffer::reserve(out, self.byte_len());
        out.extend_from_slice(&self.unchecked_header());
        out.extend_from_slice(self.head);
        out.extend_from_slice(self.tail);
        if let Some((crc, checked)) = out
            .get_mut(start..)
            .and_then(|frame| frame.split_at_mut_checked(CRC_BYTES))
        {
            crc.copy_from_slice(&crc32fast::hash(checked).to_le_bytes());
        }
    }

    /// Returns the header with a checksum of zeros.
    fn unchecked_header(&self) -> [u8; HEADER_BYTES] {
        let length = u32::try_from(self.head.len() + self.tail.len())
            .expect("senders check the frame limit");
        let [l0, l1, l2, l3] = length.to_le_bytes();
        let [i0, i1, i2, i3, i4, i5, i6, i7] = self.id.to_le_bytes();
        let version = self.version;
        let kind = self.kind.code();
        [
            0, 0, 0, 0, l0, l1, l2, l3, version, kind, 0, 0, i0, i1, i2, i3, i4, i5, i6, i7,
        ]
    }
}

/// The decoded fields of a header.
struct Header {
    length: usize,
    version: u8,
    kind: Kind,
    id: u64,
    crc: u32,
}

impl Header {
    fn parse(bytes: &[u8; HEADER_BYTES]) -> Result<Self> {
        let [
            c0,
            c1,
            c2,
            c3,
            l0,
            l1,
            l2,
            l3,
            version,
            kind,
            r0,
            r1,
            id @ ..,
        ] = *bytes;
        if (r0, r1) != (0, 0) {
            return Err(Error::corrupt(format!(
                "frame has {r0:#04x} {r1:#04x} in its reserved bytes"
            )));
        }
        let kind = Kind::from_code(kind)
            .ok_or_else(|| Error::corrupt(format!("frame of unknown kind {kind:#04x}")))?;
        let length = u32::from_le_bytes([l0, l1, l2, l3]);
        Ok(Self {
            length: usize::try_from(length)
                .map_err(|_| Error::corrupt("frame longer than the address space"))?,
            version,
            kind,
            id: u64::from_le_bytes(id),
            crc: u32::from_le_bytes([c0, c1, c2, c3]),
        })
    }
}

/// Splits a byte stream into frames.
#[derive(Debug)]
pub struct FrameDecoder {
    frame_bytes_max: usize,
    missing: usize,
}

impl FrameDecoder {
    /// Creates a decoder that rejects frames longer than `frame_bytes_max`, header included.
    #[must_use]
    pub fn new(frame_bytes_max: usize) -> Self {
        Self {
            frame_bytes_max,
            missing: 0,
        }
    }

    /// Number of bytes that the current frame still lacks. 0 until its header has arrived.
    pub(super) fn missing(&self) -> usize {
        self.missing
    }

    /// Changes the limit for the following frames.
    pub fn set_frame_bytes_max(&mut self, frame_bytes_max: usize) {
        self.frame_bytes_max = frame_bytes_max;
    }

    /// Removes the next complete frame from the buffer. Allocates nothing.
    ///
    /// # Errors
    /// `Corruption` if the frame is too long, has an unknown kind or fails its checksum.
    pub fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Frame>> {
        self.missing = 0;
        let Some(header) = buffer.first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        let Header {
            length,
            version,
            kind,
            id,
            crc,
        } = Header::parse(header)?;
        if length > self.frame_bytes_max.saturating_sub(HEADER_BYTES) {
            let most = self.frame_bytes_max;
            return Err(Error::corrupt(format!(
                "frame with {length} bytes exceeds the limit of {most}"
            )));
        }
        let total = HEADER_BYTES + length;
        let Some(frame) = buffer.get(..total) else {
            self.missing = total - buffer.len();
            return Ok(None);
        };
        let found = crc32fast::hash(frame.get(CRC_BYTES..).unwrap_or_default());
        if found != crc {
            return Err(Error::corrupt(format!(
                "frame has crc32 {found:08x}, its header says {crc:08x}"
            )));
        }
        buffer.advance(HEADER_BYTES);
        Ok(Some(Frame {
            version,
            kind,
            id,
            body: buffer.split_to(length).freeze(),
        }))
    }
}
