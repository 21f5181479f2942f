//! Several numbers in one argument, reply, key or value. Each has eight bytes, big-endian, so keys sort by them.

use bytes::Bytes;

use ringkeep_base::error::{Error, Result};
use ringkeep_base::inner;

/// Packs numbers.
#[must_use]
pub fn pack<const N: usize>(numbers: [u64; N]) -> Bytes {
    Bytes::copy_from_slice(numbers.map(u64::to_be_bytes).as_flattened())
}

/// Reads packed numbers.
///
/// # Errors
/// `InvalidArgument` if there are more or fewer.
pub fn unpack<const N: usize>(bytes: &[u8]) -> Result<[u64; N]> {
    let (numbers, rest) = bytes.as_chunks::<8>();
    match <[[u8; 8]; N]>::try_from(numbers) {
        Ok(numbers) if rest.is_empty() => Ok(numbers.map(u64::from_be_bytes)),
        _ => Err(Error::invalid(format!(
            "{N} packed numbers were expected, not {} bytes",
            bytes.len()
        ))),
    }
}

/// The kinds of inner records. `docs/internals/FORMATS.md` describes them.
#[derive(Clone, Copy, Debug)]
#[repr(u8)]
pub enum Inner {
    /// The counts and positions of a queue.
    Queue = b'q',
    /// The value of a job.
    Job = b'j',
    /// The trace and the last error of a job, if it has any. It sorts before the job, so a restore writes it first.
    Notes = b'h',
    /// The time at which to look at a job that was claimed before.
    Timer = b't',
    /// The lease of a claim.
    Lease = b'l',
    /// A job that has used up its attempts.
    Dead = b'd',
    /// A permit of a semaphore, apart from the first. Number 0 says how many may be taken.
    Permit = b'p',
    /// The lock of the process that computes a value.
    Computing = b'c',
    /// The state of a rate limit.
    Rate = b'r',
    /// A page of a collection.
    Page = b'e',
    /// The time at which to free pages that no key has. It sorts after them, so a restore writes it later.
    Anchor = b'g',
    /// The size of the values of a shard that evicts.
    Usage = b'u',
}

impl Inner {
    /// The key of such a record.
    ///
    /// # Errors
    /// `InvalidArgument` if the name is too long.
    pub fn key<const N: usize>(self, name: &[u8], suffix: [u64; N]) -> Result<Bytes> {
        let key = inner::key(
            self as u8,
            name,
            suffix.map(u64::to_be_bytes).as_flattened(),
        );
        key.map(Bytes::from).ok_or_else(|| {
            let most = inner::NAME_BYTES_MAX;
            Error::invalid(format!(
                "the name has {} bytes, more than {most}: shorten it",
                name.len()
            ))
        })
    }

    /// Whether a key is that of such a record.
    #[must_use]
    #[inline]
    pub fn has(self, key: &[u8]) -> bool {
        key.strip_prefix(inner::MARK).and_then(<[u8]>::first) == Some(&(self as u8))
    }

    /// The start of the keys of all such records.
    #[must_use]
    pub fn prefix(self) -> Bytes {
        [inner::MARK, &[self as u8]].concat().into()
    }
}

/// Whether a full node must store this change, because nothing could be removed otherwise: a delete, or one of the
/// few small records with which a queue hands out a job, a collection releases its pages, or a cache counts.
#[must_use]
pub fn frees_space(key: &[u8], is_delete: bool) -> bool {
    const KINDS: [Inner; 6] = [
        Inner::Queue,
        Inner::Timer,
        Inner::Lease,
        Inner::Dead,
        Inner::Anchor,
        Inner::Usage,
    ];
    is_delete || inner::is_inner(key) && KINDS.iter().any(|kind| kind.has(key))
}

/// The numbers at the end of an inner key.
pub(crate) fn suffix<const N: usize>(key: &[u8]) -> Result<[u64; N]> {
    unpack(
        key.get(key.len().saturating_sub(8 * N)..)
            .unwrap_or_default(),
    )
}
