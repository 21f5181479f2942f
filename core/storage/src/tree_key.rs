//! A key of a search tree in memory. Most keys are short and are stored in the nodes of the tree, so that a
//! search reads no other memory.

use std::borrow::Borrow;
use std::cmp::Ordering;

/// A key, ordered like its bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum TreeKey {
    /// The bytes, padded with zeros, and their number.
    Short([u8; Self::INLINE_BYTES], u8),
    Long(Box<[u8]>),
}

impl TreeKey {
    /// The length of the longest key that needs no allocation. With its length and the tag, it fills 40 bytes.
    pub(crate) const INLINE_BYTES: usize = 38;

    pub(crate) fn new(key: &[u8]) -> Self {
        let mut bytes = [0; Self::INLINE_BYTES];
        match (bytes.get_mut(..key.len()), u8::try_from(key.len())) {
            (Some(start), Ok(length)) => {
                start.copy_from_slice(key);
                Self::Short(bytes, length)
            }
            _ => Self::Long(key.into()),
        }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Self::Short(bytes, length) => bytes.split_at((*length).into()).0,
            Self::Long(bytes) => bytes,
        }
    }
}

impl Ord for TreeKey {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let (Self::Short(one, length), Self::Short(other, other_length)) = (self, other) else {
            return self.bytes().cmp(other.bytes());
        };
        // Numbers are compared without a call of `memcmp`. The last word overlaps the one before it.
        let word = |bytes: &[u8], at| {
            bytes
                .split_at(at)
                .1
                .first_chunk()
                .map_or(0, |word| u64::from_be_bytes(*word))
        };
        for at in [0, 8, 16, 24, Self::INLINE_BYTES - 8] {
            let one = word(one, at);
            let other = word(other, at);
            if one != other {
                return one.cmp(&other);
            }
        }
        // The keys can only differ in zeros at their end, which look like the padding.
        length.cmp(other_length)
    }
}

impl PartialOrd for TreeKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Borrow<[u8]> for TreeKey {
    fn borrow(&self) -> &[u8] {
        self.bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_ordered_like_their_bytes() {
        let ends: [&[u8]; 5] = [b"", b"\0", b"\0\0", b"\0\x01", b"\xff"];
        let keys = (0..42).flat_map(|length| ends.map(|end| [&vec![7; length][..], end].concat()));
        let keys: Vec<Vec<u8>> = keys.collect();
        for one in &keys {
            assert_eq!(TreeKey::new(one).bytes(), one);
            for other in &keys {
                assert_eq!(
                    TreeKey::new(one).cmp(&TreeKey::new(other)),
                    one.cmp(other),
                    "{one:?} {other:?}"
                );
            }
        }
    }
}
