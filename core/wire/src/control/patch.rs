//! Encodes a topology as its difference from the previous one, so that a change costs a large ring few bytes.
//! Each piece of the new encoding is compressed by LZ4, with the nearby bytes of the old one as the dictionary.

use bytes::Bytes;
use lz4_flex::block;

use crate::layout::extensible::messages;

/// Size of a piece before compression. The dictionary has three times this size, and LZ4 looks back 64 KiB.
const PIECE_BYTES: usize = 16 << 10;
/// The most pieces: a topology fits into a frame of 16 MiB.
const PIECES_MAX: usize = 1_024;

messages! {
    /// The difference between an encoded topology and the one before it.
    pub struct Patch {
        /// LZ4 blocks. Bytes that cannot be compressed grow a little.
        pieces: Vec<Bytes> = (PIECES_MAX, 2 * PIECE_BYTES),
        /// The 64-bit xxh3 of the result.
        checksum: u64,
    }
}

impl Patch {
    /// Creates the patch that turns `old` into `new`.
    #[must_use]
    pub fn between(old: &[u8], new: &[u8]) -> Self {
        let compress =
            |(index, piece)| block::compress_with_dict(piece, dictionary(old, index)).into();
        let pieces = new.chunks(PIECE_BYTES).enumerate().map(compress).collect();
        Self {
            pieces,
            checksum: xxhash_rust::xxh3::xxh3_64(new),
        }
    }

    /// Returns the new bytes. `None` if the patch is invalid, or was made for other bytes than `old`.
    #[must_use]
    pub fn apply(&self, old: &[u8]) -> Option<Vec<u8>> {
        let mut new = Vec::new();
        for (index, piece) in self.pieces.iter().enumerate() {
            new.extend(
                block::decompress_with_dict(piece, PIECE_BYTES, dictionary(old, index)).ok()?,
            );
        }
        (xxhash_rust::xxh3::xxh3_64(&new) == self.checksum).then_some(new)
    }
}

/// The piece of `old` with this index, and those before and after it.
fn dictionary(old: &[u8], index: usize) -> &[u8] {
    let end = old.len().min((index + 2) * PIECE_BYTES);
    old.get(end.saturating_sub(3 * PIECE_BYTES)..end)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Bytes that cannot be compressed.
    fn noise(words: u64) -> Vec<u8> {
        (0..words)
            .flat_map(|word| xxhash_rust::xxh3::xxh3_64(&word.to_le_bytes()).to_le_bytes())
            .collect()
    }

    #[test]
    fn a_small_change_of_a_large_topology_makes_a_small_patch() {
        let old = noise(25_000);
        let mut new = old.clone();
        new.splice(1_000..1_000, *b"a new member");
        new[150_000] ^= 1;
        let patch = Patch::between(&old, &new);
        assert_eq!(patch.apply(&old), Some(new));
        let length = crate::control::encoded(&patch).len();
        assert!(length < old.len() / 20, "{length} bytes");
    }

    #[test]
    fn a_patch_does_not_apply_to_another_topology() {
        let old = noise(100);
        let new = noise(101);
        let mut other = old.clone();
        other[400] ^= 1;
        let patch = Patch::between(&old, &new);
        assert_eq!([patch.apply(&other), patch.apply(&[])], [None, None]);
        assert_eq!(Patch::between(&[], &new).apply(&[]), Some(new));
    }
}
