//! The argument and the reply of `Command::Snapshot`, which reads one committed state of a strong shard page by page:
//! all of its keys, or those that have changed since a position.

use bytes::{BufMut, Bytes};

use super::codec::{Reader, put_count, put_short_bytes, read_list};
use super::layout::{Layout, layout};
use super::message::KEY_BYTES_MAX;
use super::transaction::{put_found, read_found};
use ringkeep_base::buffer;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::Time;
use ringkeep_commands::{Call, Command, FoundValue};
use ringkeep_ring::shard::Position;

/// The most items in a page.
pub const PAGE_ITEMS_MAX: usize = 4_096;
/// The bytes of a page before its items.
const HEAD_BYTES: usize = 34;
/// The bytes of a deleted item besides its key.
const ITEM_BYTES_MIN: usize = 3;
/// The bytes of another item besides its key and its value.
const ITEM_BYTES_MAX: usize = 23;

/// The argument of `Command::Snapshot`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotRequest {
    /// `Time(0)` opens a snapshot. The cursor of each further page is the version of the previous reply.
    pub cursor: Time,
    /// The position whose state the reader has. The default asks for the whole shard. Only the first page uses it.
    pub since: Position,
}

layout!(SnapshotRequest { cursor, since });

impl SnapshotRequest {
    /// Decodes the argument of a call.
    ///
    /// # Errors
    /// `InvalidArgument` if `snapshot_call` has not made it.
    pub fn of(call: &Call) -> Result<Self> {
        let mut reader = Reader::new(call.argument(0).clone());
        match (Self::read(&mut reader), reader.end()) {
            (Ok(request), Ok(())) => Ok(request),
            _ => Err(Error::invalid(
                "the argument of a snapshot is not a cursor and a position",
            )),
        }
    }
}

/// The command that reads a page. See `SnapshotRequest` for the arguments. The reply is a value with an encoded
/// `SnapshotPage`. The transaction is refused if the leader no longer has the snapshot.
#[must_use]
pub fn snapshot_call(cursor: Time, since: Position) -> Call {
    let mut argument = Vec::new();
    SnapshotRequest { cursor, since }.put(&mut argument);
    Command::Snapshot.call([argument.into()])
}

/// A part of one state of a shard.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct SnapshotPage {
    /// The position of that state. It is the same on all pages.
    pub position: Position,
    /// Whether the snapshot has all keys of the shard. Otherwise it has those that changed after `since`.
    pub is_whole: bool,
    /// The keys in order, each with its value, or `None` if it was deleted. Values may have expired.
    pub items: Vec<(Bytes, Option<FoundValue>)>,
    /// Whether another page follows.
    pub more: bool,
}

impl SnapshotPage {
    /// Encodes the page.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let item_bytes = |(key, found): &(Bytes, Option<FoundValue>)| {
            ITEM_BYTES_MAX + key.len() + found.as_ref().map_or(0, |found| found.value.len())
        };
        let items_bytes: usize = self.items.iter().map(item_bytes).sum();
        let mut out = buffer::with_capacity(HEAD_BYTES + items_bytes);
        self.position.put(&mut out);
        out.put_u8(u8::from(self.is_whole));
        out.put_u8(u8::from(self.more));
        put_count(&mut out, self.items.len());
        for (key, found) in &self.items {
            put_short_bytes(&mut out, key);
            let value = put_found(&mut out, found.as_ref());
            out.put_slice(value);
        }
        out.into()
    }

    /// Decodes the output of `encode`. Keys and values are slices of the input.
    ///
    /// # Errors
    /// `Corruption` if the bytes are invalid, or the keys are not in order.
    pub fn decode(bytes: Bytes) -> Result<Self> {
        let mut reader = Reader::new(bytes);
        let item =
            |reader: &mut Reader| Ok((reader.short_bytes(KEY_BYTES_MAX)?, read_found(reader)?));
        let page = Self {
            position: Position::read(&mut reader)?,
            is_whole: reader.bool()?,
            more: reader.bool()?,
            items: read_list(&mut reader, PAGE_ITEMS_MAX, ITEM_BYTES_MIN, item)?,
        };
        reader.end()?;
        if !page.items.is_sorted_by(|(key, _), (next, _)| key < next) {
            return Err(Error::corrupt("the keys of a snapshot are not in order"));
        }
        Ok(page)
    }
}

#[cfg(test)]
mod fuzz {
    use proptest::prelude::*;

    use super::*;
    use ringkeep_fuzzing::any_damage;

    fn page() -> SnapshotPage {
        let found = FoundValue {
            version: Time(5),
            expires: Some(9),
            value: "value".into(),
        };
        SnapshotPage {
            position: Position {
                version: Time(7),
                ..Position::default()
            },
            is_whole: false,
            items: vec![("a".into(), Some(found)), ("b".into(), None)],
            more: true,
        }
    }

    #[test]
    fn pages_and_requests_are_read_as_they_were_written() {
        let mut page = page();
        assert_eq!(SnapshotPage::decode(page.encode()).unwrap(), page);
        page.items.reverse();
        assert!(SnapshotPage::decode(page.encode()).is_err());
        let request = SnapshotRequest::of(&snapshot_call(Time(3), page.position)).unwrap();
        assert_eq!((request.cursor, request.since), (Time(3), page.position));
        assert!(SnapshotRequest::of(&Command::Snapshot.call(["0".into()])).is_err());
    }

    proptest! {
        #[test]
        fn a_damaged_page_is_an_error_or_another_page(damage in any_damage()) {
            let bytes = Bytes::from(damage.of(&page().encode()));
            if let Ok(page) = SnapshotPage::decode(bytes.clone()) {
                prop_assert_eq!(page.encode(), bytes);
            }
        }
    }
}
