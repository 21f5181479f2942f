//! The keys of inner records, which hold the parts of queues, semaphores and rate limits. They are ordinary data of a
//! strong bucket, so replication, moves, backups and expiry need nothing new. Scans end before them.
//!
//! A key consists of [`MARK`], a kind, the length of a name (two bytes), the name, and a suffix. It lies in the
//! partition of its name.

/// The start of each inner key. Every greater key starts with it, too. It is one byte longer than the last UUID.
pub const MARK: &[u8] = &[0xFF; 17];
/// The most bytes of a name. The rest of a key fits into the 96 bytes up to the longest key.
pub const NAME_BYTES_MAX: usize = 4_000;

/// Whether a key is that of an inner record.
#[must_use]
#[inline]
pub fn is_inner(key: &[u8]) -> bool {
    key.starts_with(MARK)
}

/// Builds an inner key. `None` if the name is too long.
#[must_use]
pub fn key(kind: u8, name: &[u8], suffix: &[u8]) -> Option<Vec<u8>> {
    if name.len() > NAME_BYTES_MAX {
        return None;
    }
    let length = u16::try_from(name.len()).ok()?;
    Some([MARK, &[kind], &length.to_be_bytes(), name, suffix].concat())
}

/// The name in an inner key. `None` for other keys.
#[must_use]
#[inline]
pub fn name(key: &[u8]) -> Option<&[u8]> {
    let ([_, length @ ..], rest) = key.strip_prefix(MARK)?.split_first_chunk::<3>()?;
    rest.get(..usize::from(u16::from_be_bytes(*length)))
}
