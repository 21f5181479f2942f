//! The messages with which a replica of a strong bucket catches up in pages. The replica reports its progress, and
//! the leader answers with the next page. docs/internals/FORMATS.md has the layouts.

use bytes::{BufMut, Bytes};

use super::codec::{Reader, flag, put_count, put_short_bytes, read_flags, read_list};
use super::layout::Layout;
use super::message::KEY_BYTES_MAX;
use super::strong::{BatchInfo, UPDATE_PARTS_MAX, put_batches, put_keys, read_batches, read_keys};
use ringkeep_base::error::{Error, Result};
use ringkeep_ring::shard::Position;

/// Marks an update as a page of a catch-up. It brings all keys before `to` to the leader's position.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Page {
    /// The token of the progress from which the page was built. 0 only asks for the progress.
    pub token: u64,
    /// The first key after the page. `None` if it completes the replica.
    pub to: Option<Bytes>,
    /// Whether the leader needs the hashes of the keys from `to` on.
    pub compare: bool,
    /// Whether the shard cannot commit without this replica. The throttle does not apply then.
    pub urgent: bool,
    /// In the last page: recent requests from before the update's batches, in entries without keys.
    pub outcomes: Vec<BatchInfo>,
}

/// A range of keys of a replica that catches up. It ends where the next one begins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Section {
    /// The first key. Empty in the first section.
    pub from: Bytes,
    /// The log position whose records the range has. `None` if it is unknown.
    pub position: Option<Position>,
}

/// The hashes of the next records of a replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Digest {
    /// The key at which the list begins.
    pub from: Bytes,
    /// Keys in ascending order, each with the hash of its record.
    pub hashes: Vec<(Bytes, u64)>,
    /// Whether more keys may follow.
    pub more: bool,
}

/// The state of a replica that catches up.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Progress {
    /// Identifies this state of the replica, so that it applies no page that was built for another one.
    pub token: u64,
    /// All keys, in ascending ranges.
    pub sections: Vec<Section>,
    /// Keys of the last section that the replica has changed after its position.
    pub diverged: Vec<Bytes>,
    /// Hashes, if the leader needs them.
    pub digest: Option<Digest>,
}

const FLAG_LAST: u8 = 1;
const FLAG_COMPARE: u8 = 2;
const FLAG_URGENT: u8 = 4;
/// The smallest encoded section: the length of its key, and whether it has a position.
const SECTION_BYTES_MIN: usize = 2 + 1;
/// The smallest encoded item of a digest: the length of its key, and the hash.
const KEY_HASH_BYTES_MIN: usize = 2 + 8;
/// A range can begin just after the longest key.
const BOUND_BYTES_MAX: usize = KEY_BYTES_MAX + 1;

impl Page {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        let flags = flag(self.compare, FLAG_COMPARE) | flag(self.urgent, FLAG_URGENT);
        out.put_u8(flags | flag(self.to.is_none(), FLAG_LAST));
        out.put_u64_le(self.token);
        if let Some(to) = &self.to {
            put_short_bytes(out, to);
        }
        put_batches(out, &self.outcomes);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self> {
        let flags = read_flags(reader, FLAG_LAST | FLAG_COMPARE | FLAG_URGENT)?;
        Ok(Self {
            token: reader.u64()?,
            to: if flags & FLAG_LAST == 0 {
                Some(reader.short_bytes(BOUND_BYTES_MAX)?)
            } else {
                None
            },
            compare: flags & FLAG_COMPARE != 0,
            urgent: flags & FLAG_URGENT != 0,
            outcomes: read_batches(reader)?,
        })
    }
}

impl Section {
    /// Encodes all sections of a replica. Messages and the disk use the same layout.
    #[must_use]
    pub fn encode_all(sections: &[Self]) -> Bytes {
        let mut out = Vec::new();
        put_count(&mut out, sections.len());
        for Self { from, position } in sections {
            put_short_bytes(&mut out, from);
            out.put_u8(u8::from(position.is_some()));
            if let Some(position) = &position {
                position.put(&mut out);
            }
        }
        out.into()
    }

    /// Decodes what `encode_all` returned.
    ///
    /// # Errors
    /// `Corruption` if the bytes are invalid.
    pub fn decode_all(bytes: Bytes) -> Result<Vec<Self>> {
        let mut reader = Reader::new(bytes);
        let sections = Self::read_all(&mut reader)?;
        reader.end().map(|()| sections)
    }

    fn read_all(reader: &mut Reader) -> Result<Vec<Self>> {
        let sections = read_list(reader, UPDATE_PARTS_MAX, SECTION_BYTES_MIN, |reader| {
            let from = reader.short_bytes(BOUND_BYTES_MAX)?;
            Ok(Self {
                from,
                position: if reader.bool()? {
                    Some(Position::read(reader)?)
                } else {
                    None
                },
            })
        })?;
        let begins = sections.first().is_some_and(|first| first.from.is_empty());
        if !begins || !sections.is_sorted_by(|one, next| one.from < next.from) {
            return Err(Error::corrupt(
                "the sections of a replica do not cover all keys in order",
            ));
        }
        Ok(sections)
    }
}

impl Progress {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.token);
        out.put_slice(&Section::encode_all(&self.sections));
        put_keys(out, &self.diverged);
        out.put_u8(u8::from(self.digest.is_some()));
        let Some(Digest { from, hashes, more }) = &self.digest else {
            return;
        };
        put_short_bytes(out, from);
        put_count(out, hashes.len());
        for (key, hash) in hashes {
            put_short_bytes(out, key);
            out.put_u64_le(*hash);
        }
        out.put_u8(u8::from(*more));
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self> {
        let token = reader.u64()?;
        let sections = Section::read_all(reader)?;
        let diverged = read_keys(reader)?;
        let mut progress = Self {
            token,
            sections,
            diverged,
            digest: None,
        };
        if reader.bool()? {
            let from = reader.short_bytes(BOUND_BYTES_MAX)?;
            let hash =
                |reader: &mut Reader| Ok((reader.short_bytes(KEY_BYTES_MAX)?, reader.u64()?));
            let hashes = read_list(reader, UPDATE_PARTS_MAX, KEY_HASH_BYTES_MIN, hash)?;
            progress.digest = Some(Digest {
                from,
                hashes,
                more: reader.bool()?,
            });
        }
        Ok(progress)
    }
}
