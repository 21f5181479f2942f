//! The parts of Redis's collections that the rest of Ringkeep must know: how to recognise one, and when to free its
//! pages. The crate `redis` has their contents and commands. See decision 0058.
//!
//! The key of a collection holds its *head*, a value that begins with a mark. A large collection also has *pages*,
//! which are inner records. An *anchor* says when to check whether they still belong to a key.

use bytes::{BufMut, Bytes};

use super::packed::{Inner, suffix};
use super::reply::{Reply, ValueError};
use super::view::{Expiry, View};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::inner;

/// The start of each head. No string may begin with it.
const MARK: &[u8] = b"\xFFringkeep\x00\x9C\x4E\xD1\x27\xB8";
/// The bytes at the start of a value that tell its type.
pub const TYPE_BYTES: usize = MARK.len() + 1;
/// The error of Ringkeep's own API for a key that holds a collection.
pub const NOT_A_STRING: &str = "the key holds a hash, list, set or stream of a Redis client: use it through the Redis \
    port, or take another key";

/// The type of a collection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Type {
    /// Fields with values.
    Hash = b'h',
    /// Values in the order of their insertion.
    List = b'l',
    /// Members without an order.
    Set = b's',
    /// Members in the order of their scores.
    SortedSet = b'z',
    /// Entries in the order of their ids.
    Stream = b'x',
}

/// Whether a stored value is the head of a collection.
#[must_use]
#[inline]
pub fn is_collection(value: &[u8]) -> bool {
    value.starts_with(MARK)
}

/// The name that Redis has for the type of a stored value.
#[must_use]
pub fn type_name(value: &[u8]) -> &'static str {
    match Type::of(value) {
        None => "string",
        Some(Type::Hash) => "hash",
        Some(Type::List) => "list",
        Some(Type::Set) => "set",
        Some(Type::SortedSet) => "zset",
        Some(Type::Stream) => "stream",
    }
}

/// The name of the line for a key of this type. It differs from that of all locks and queues.
#[must_use]
pub fn topic(kind: Type, key: &[u8]) -> Vec<u8> {
    [inner::MARK, b"w", &[kind as u8], key].concat()
}

/// The reply to a command on a key of another type.
#[must_use]
pub fn wrong_type() -> Reply {
    Reply::ValueError(ValueError::WrongType)
}

impl Type {
    /// The type of a stored value. `None` for a string.
    #[must_use]
    pub fn of(value: &[u8]) -> Option<Self> {
        Self::from_code(*value.strip_prefix(MARK)?.first()?)
    }

    /// The type with this number.
    #[must_use]
    pub fn from_code(code: u8) -> Option<Self> {
        [
            Self::Hash,
            Self::List,
            Self::Set,
            Self::SortedSet,
            Self::Stream,
        ]
        .into_iter()
        .find(|kind| *kind as u8 == code)
    }

    /// Begins a head. The caller appends its contents, which have about this many bytes.
    #[must_use]
    pub fn head(self, pages: Option<&Pages>, bytes: usize) -> Vec<u8> {
        let mut head = Vec::with_capacity(32 + pages.map_or(0, |pages| pages.name.len()) + bytes);
        head.put_slice(MARK);
        head.put_u8(self as u8);
        head.put_u8(u8::from(pages.is_some()));
        if let Some(Pages { id, name }) = pages {
            head.put_u64(*id);
            head.put_u16(u16::try_from(name.len()).unwrap_or(u16::MAX));
            head.put_slice(name);
        }
        head
    }
}

/// Identifies the pages of a collection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pages {
    /// Differs from that of all other pages with this name.
    pub id: u64,
    /// The key that the collection had when it got pages. It decides their partition.
    pub name: Bytes,
}

/// Splits a head into its pages, if it has any, and its contents. `None` for other values.
#[must_use]
pub fn split_head(head: &Bytes) -> Option<(Option<Pages>, Bytes)> {
    let ([_, has_pages], rest) = head.strip_prefix(MARK)?.split_first_chunk()?;
    if *has_pages == 0 {
        return Some((None, head.slice_ref(rest)));
    }
    let (id, rest) = rest.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let (name, rest) = rest.split_at_checked(usize::from(u16::from_be_bytes(*length)))?;
    Some((
        Some(Pages {
            id: u64::from_be_bytes(*id),
            name: head.slice_ref(name),
        }),
        head.slice_ref(rest),
    ))
}

impl Pages {
    /// The pages of a stored value, if it is a large collection.
    #[must_use]
    pub fn of(value: &Bytes) -> Option<Self> {
        let (pages, _) = split_head(value)?;
        pages
    }

    /// The pages to which an anchor belongs, and its number.
    ///
    /// # Errors
    /// `InvalidArgument` if this is not the key of an anchor.
    pub fn of_anchor(key: &Bytes) -> Result<(Self, u64)> {
        if !is_anchor(key) {
            return Err(Error::invalid("the key is not that of an anchor"));
        }
        Self::of_record(key)
    }

    /// The pages to which a page or an anchor belongs, and its number.
    ///
    /// # Errors
    /// `InvalidArgument` if the key is malformed.
    pub fn of_record(key: &Bytes) -> Result<(Self, u64)> {
        let name = inner::name(key)
            .ok_or_else(|| Error::invalid("the key is not that of an inner record"))?;
        suffix(key).map(|[id, number]| {
            (
                Self {
                    id,
                    name: key.slice_ref(name),
                },
                number,
            )
        })
    }

    /// The key of a page. Numbers begin at 1.
    ///
    /// # Errors
    /// `InvalidArgument` if the name is too long.
    pub fn page(&self, number: u64) -> Result<Bytes> {
        Inner::Page.key(&self.name, [self.id, number])
    }

    /// The key of the anchor of a page and those below it. With 0, it is that of all pages.
    ///
    /// # Errors
    /// `InvalidArgument` if the name is too long.
    pub fn anchor(&self, number: u64) -> Result<Bytes> {
        Inner::Anchor.key(&self.name, [self.id, number])
    }

    /// Writes an anchor. At this Unix time, the leader frees its pages unless the key `owner` still has them.
    ///
    /// # Errors
    /// Those of the view.
    pub fn put_anchor(
        &self,
        view: &mut dyn View,
        number: u64,
        due_ms: u64,
        owner: &[u8],
    ) -> Result<()> {
        view.put(
            &self.anchor(number)?,
            anchor_value(due_ms, owner),
            Expiry::Never,
        )
    }

    /// Lets the leader free all pages soon.
    ///
    /// # Errors
    /// Those of the view.
    pub fn release(&self, view: &mut dyn View) -> Result<()> {
        let now_ms = view.now_ms();
        self.put_anchor(view, 0, now_ms, b"")
    }
}

/// Whether a key is that of an anchor.
#[must_use]
pub fn is_anchor(key: &[u8]) -> bool {
    Inner::Anchor.has(key)
}

/// The value of an anchor.
#[must_use]
pub fn anchor_value(due_ms: u64, owner: &[u8]) -> Bytes {
    [&due_ms.to_be_bytes(), owner].concat().into()
}

/// The key in the value of an anchor.
#[must_use]
pub fn anchor_owner(value: &Bytes) -> Bytes {
    value.slice(value.len().min(size_of::<u64>())..)
}

/// The time at which a record is due, if it is an anchor.
#[must_use]
pub fn anchor_due_ms(key: &[u8], value: &[u8]) -> Option<u64> {
    if !is_anchor(key) {
        return None;
    }
    value.first_chunk().map(|due| u64::from_be_bytes(*due))
}

/// Lets the leader free the pages of a value soon, if it has any. The caller deletes or replaces the value.
///
/// # Errors
/// Those of the view.
pub fn release_pages(view: &mut dyn View, value: &Bytes) -> Result<()> {
    Pages::of(value).map_or(Ok(()), |pages| pages.release(view))
}
