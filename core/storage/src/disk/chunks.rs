//! Tables store a large value as several entries with the same key. So all blocks are small: a merge holds a block of
//! each run, and a search reads the block of a neighbour. The sequence number of a chunk is twice the number of bytes
//! that follow it, plus one unless it is the first.

use bytes::Bytes;
use lsm_tree::{InternalValue, Table, ValueType};

use ringkeep_base::error::{Error, Result};

/// A value up to this size is one entry.
const WHOLE_BYTES_MAX: usize = 32 << 10;
/// The first chunk is small, because searches read it.
const FIRST_BYTES: usize = 4 << 10;
const CHUNK_BYTES: usize = 64 << 10;

/// The entries of a value.
pub(super) fn split(key: Bytes, mut value: Bytes) -> impl Iterator<Item = InternalValue> {
    let mut is_first = true;
    std::iter::from_fn(move || {
        if !is_first && value.is_empty() {
            return None;
        }
        let length = if !is_first {
            CHUNK_BYTES.min(value.len())
        } else if value.len() <= WHOLE_BYTES_MAX {
            value.len()
        } else {
            FIRST_BYTES
        };
        let chunk = value.split_to(length);
        let number = 2 * value.len() as u64 + u64::from(!is_first);
        is_first = false;
        Some(InternalValue::from_components(
            key.clone(),
            chunk,
            number,
            ValueType::Value,
        ))
    })
}

/// Whether an entry is a tombstone, a whole value, or the start of one.
pub(super) fn is_first(entry: &InternalValue) -> bool {
    entry.key.seqno.is_multiple_of(2)
}

/// The bytes of the value that follow an entry.
pub(super) fn bytes_after(entry: &InternalValue) -> usize {
    u32::try_from(entry.key.seqno / 2).unwrap_or(u32::MAX) as usize
}

/// The size of the largest value of a table. A smaller one than `WHOLE_BYTES_MAX` counts as `FIRST_BYTES`.
pub(super) fn largest_value_bytes(table: &Table) -> u64 {
    FIRST_BYTES as u64 + table.get_highest_seqno() / 2
}

/// Whether `next` is the chunk that follows `entry`.
pub(super) fn continues(entry: &InternalValue, next: &InternalValue) -> bool {
    !is_first(next)
        && next.key.user_key == entry.key.user_key
        && next.value.len() + bytes_after(next) == bytes_after(entry)
}

/// Checks that `next` is the chunk that follows `entry`.
pub(super) fn expect_next(
    entry: &InternalValue,
    next: Option<InternalValue>,
) -> Result<InternalValue> {
    next.filter(|next| continues(entry, next))
        .ok_or_else(|| Error::corrupt("a table is damaged: a value lacks one of its chunks"))
}
