//! Entries and receipts, the results of reads and writes. Bytes read from one are borrowed until it is freed.

use std::sync::OnceLock;

use bytes::Bytes;
use ringkeep_surface::{
    Context, Detail, Entry, Error, Notice, Receipt, Reply, Result, Value, Version,
};

use crate::bucket::Output;
use crate::guard::{free, guard_or};
use crate::types::rk_bytes;

/// Result of a read: the siblings of a key and their context.
pub struct rk_entry {
    siblings: Vec<Value>,
    context: Token,
    version: u64,
    /// Only an entry of a feed has these two.
    key: Bytes,
    missed: bool,
}

/// Result of a write.
pub struct rk_receipt {
    context: Token,
    owners: i32,
    fallbacks: i32,
    version: u64,
}

/// A context token that is encoded on first use. Most callers never need it.
struct Token {
    context: Option<Context>,
    bytes: OnceLock<Bytes>,
}

impl Token {
    fn new(context: Option<Context>) -> Self {
        Self {
            context,
            bytes: OnceLock::new(),
        }
    }

    fn bytes(&self) -> rk_bytes {
        let made = || {
            self.context
                .as_ref()
                .map(Context::to_bytes)
                .unwrap_or_default()
        };
        borrowed(self.bytes.get_or_init(made))
    }
}

/// Converts a version for C, where 0 stands for none.
fn number(version: Option<Version>) -> u64 {
    version.map_or(0, Version::number)
}

pub(crate) const EMPTY: rk_bytes = rk_bytes {
    data: std::ptr::null(),
    len: 0,
};

pub(crate) fn borrowed(bytes: &[u8]) -> rk_bytes {
    rk_bytes {
        data: bytes.as_ptr().cast(),
        len: bytes.len(),
    }
}

impl rk_entry {
    /// Creates an entry with all siblings.
    pub(crate) fn all(entry: &Entry) -> Self {
        Self::with(entry.siblings().to_vec(), entry)
    }

    /// Creates an entry with the value that the resolver picks.
    pub(crate) fn resolved(entry: &Entry) -> Result<Self> {
        Ok(Self::with(
            entry.value()?.cloned().into_iter().collect(),
            entry,
        ))
    }

    fn with(siblings: Vec<Value>, entry: &Entry) -> Self {
        Self {
            siblings,
            version: number(entry.version()),
            ..Self::of(None, Some(entry.context().clone()))
        }
    }

    /// Creates an entry with values that never expire, and a context.
    pub(crate) fn of(values: impl IntoIterator<Item = Bytes>, context: Option<Context>) -> Self {
        let siblings = values
            .into_iter()
            .map(|bytes| Value {
                bytes,
                expires: None,
            })
            .collect();
        Self {
            siblings,
            context: Token::new(context),
            version: 0,
            key: Bytes::new(),
            missed: false,
        }
    }

    /// Converts a change or a message.
    pub(crate) fn notice(
        Notice {
            key,
            value,
            version,
            missed,
        }: Notice,
    ) -> Self {
        Self {
            version: number(version),
            key,
            missed,
            ..Self::of(value, None)
        }
    }

    /// Converts the result of an operation. A number becomes a value in decimal text, and a record one value
    /// for each field.
    pub(crate) fn from_reply(reply: Reply) -> Result<Self> {
        let fields = match reply {
            Reply::Entry(entry) => return Ok(Self::all(&entry)),
            Reply::Value(value) => return Ok(Self::of(value, None)),
            Reply::Record((_, fields)) => fields,
            number => vec![number],
        };
        let decimal = |field| {
            let text = match field {
                Reply::Flag(flag) => u8::from(flag).to_string(),
                Reply::Count(count) => count.to_string(),
                Reply::Text(text) => text,
                other => <i64 as Output>::of(other)?.to_string(),
            };
            Ok(Value {
                bytes: text.into(),
                expires: None,
            })
        };
        Ok(Self {
            siblings: fields.into_iter().map(decimal).collect::<Result<_>>()?,
            ..Self::of(None, None)
        })
    }

    /// Creates the entry that a failed condition found. `None` for other errors.
    pub(crate) fn found(error: &Error) -> Option<Self> {
        let Detail::ConditionFailed { found, .. } = error.detail() else {
            return None;
        };
        let (value, version) = found.clone().unzip();
        Some(Self {
            version: version.unwrap_or_default(),
            ..Self::of(value, None)
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.siblings.is_empty()
    }
}

impl rk_receipt {
    pub(crate) fn new(receipt: &Receipt) -> Self {
        let count = |owners: u32| i32::try_from(owners).unwrap_or(i32::MAX);
        Self {
            context: Token::new(Some(receipt.context().clone())),
            owners: count(receipt.owners()),
            fallbacks: count(receipt.fallbacks()),
            version: number(receipt.version()),
        }
    }
}

/// The number of live siblings. 0: the key is absent; 1: it has a value; more: conflict.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_entry_count(e: *const rk_entry) -> usize {
    // SAFETY: guaranteed by this function's caller.
    unsafe { e.as_ref() }.map_or(0, |entry| entry.siblings.len())
}

/// The value of sibling i, oldest first. NULL with length 0 if there is no such sibling.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_entry_value(e: *const rk_entry, i: usize) -> rk_bytes {
    // SAFETY: guaranteed by this function's caller.
    let sibling = unsafe { e.as_ref() }.and_then(|entry| entry.siblings.get(i));
    sibling.map_or(EMPTY, |value| borrowed(&value.bytes))
}

/// The expiry time of sibling i in Unix milliseconds. -1 if it never expires or does not exist.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_entry_expires_ms(e: *const rk_entry, i: usize) -> i64 {
    // SAFETY: guaranteed by this function's caller.
    let sibling = unsafe { e.as_ref() }.and_then(|entry| entry.siblings.get(i));
    sibling
        .and_then(|value| value.expires)
        .map_or(-1, |at| i64::try_from(at).unwrap_or(i64::MAX))
}

/// The context that covers all siblings: opaque bytes to pass to rk_put or rk_delete.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_entry_context(e: *const rk_entry) -> rk_bytes {
    guard_or(EMPTY, || {
        // SAFETY: guaranteed by this function's caller.
        unsafe { e.as_ref() }.map_or(EMPTY, |entry| entry.context.bytes())
    })
}

/// The version of the value in a strong bucket, below 2^63. Each write gives a greater one. 0 if the key is
/// absent, and in eventual buckets.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_entry_version(e: *const rk_entry) -> u64 {
    // SAFETY: guaranteed by this function's caller.
    unsafe { e.as_ref() }.map_or(0, |entry| entry.version)
}

/// The key of a change, or the channel of a message. Empty unless the entry comes from a feed.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_entry_key(e: *const rk_entry) -> rk_bytes {
    // SAFETY: guaranteed by this function's caller.
    unsafe { e.as_ref() }.map_or(EMPTY, |entry| borrowed(&entry.key))
}

/// 1 if a subscriber may have missed messages before this one, for example because it was too slow.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_entry_missed(e: *const rk_entry) -> i32 {
    // SAFETY: guaranteed by this function's caller.
    unsafe { e.as_ref() }.map_or(0, |entry| entry.missed.into())
}

/// Frees an entry.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_entry_free(e: *mut rk_entry) {
    // SAFETY: guaranteed by this function's caller.
    unsafe { free(e) }
}

/// The context that covers this write and the versions that it replaced.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_receipt_context(r: *const rk_receipt) -> rk_bytes {
    guard_or(EMPTY, || {
        // SAFETY: guaranteed by this function's caller.
        unsafe { r.as_ref() }.map_or(EMPTY, |receipt| receipt.context.bytes())
    })
}

/// The number of owners that had stored the write when the call returned.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_receipt_owners(r: *const rk_receipt) -> i32 {
    // SAFETY: guaranteed by this function's caller.
    unsafe { r.as_ref() }.map_or(0, |receipt| receipt.owners)
}

/// The number of fallback nodes that had stored the write for unavailable owners.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_receipt_fallbacks(r: *const rk_receipt) -> i32 {
    // SAFETY: guaranteed by this function's caller.
    unsafe { r.as_ref() }.map_or(0, |receipt| receipt.fallbacks)
}

/// The version that this write gave to the key in a strong bucket. 0 in eventual buckets, and if there was
/// nothing to delete.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_receipt_version(r: *const rk_receipt) -> u64 {
    // SAFETY: guaranteed by this function's caller.
    unsafe { r.as_ref() }.map_or(0, |receipt| receipt.version)
}

/// Frees a receipt.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_receipt_free(r: *mut rk_receipt) {
    // SAFETY: guaranteed by this function's caller.
    unsafe { free(r) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_has_one_value_for_each_field_with_times_rounded_up() {
        let time = std::time::Duration::from_micros(1_001);
        let entry = rk_entry::from_reply(Reply::Record((
            "Limit",
            vec![true.into(), 7_u64.into(), time.into()],
        )));
        let values: Vec<_> = entry
            .unwrap()
            .siblings
            .into_iter()
            .map(|value| value.bytes)
            .collect();
        assert_eq!(values, ["1", "7", "2"]);
    }
}
