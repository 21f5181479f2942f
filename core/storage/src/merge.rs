//! Merges sorted sources, such as the ranges of many partitions: finds the source with the smallest next key.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use bytes::Bytes;

/// A source's next key, after its first bytes as a number: most comparisons end there, without a look at the
/// key in another place of the memory.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Next {
    prefix: u128,
    key: Bytes,
    source: usize,
}

/// The next key of each source that has one.
#[derive(Debug, Default)]
pub struct NextKeys(BinaryHeap<Reverse<Next>>);

impl NextKeys {
    /// Adds the next key of a source.
    pub fn push(&mut self, key: Bytes, source: usize) {
        self.0.push(next(key, source));
    }

    /// The smallest key and its source. Among equal keys, the smallest source.
    #[must_use]
    pub fn first(&self) -> Option<(&Bytes, usize)> {
        self.0
            .peek()
            .map(|Reverse(first)| (&first.key, first.source))
    }

    /// Removes the smallest key, and adds the key that follows it in the same source.
    pub fn replace_first(&mut self, following: Option<Bytes>) -> Option<Bytes> {
        let mut first = self.0.peek_mut()?;
        let Reverse(removed) = match following {
            Some(key) => {
                let Reverse(Next { source, .. }) = *first;
                std::mem::replace(&mut *first, next(key, source))
            }
            None => PeekMut::pop(first),
        };
        Some(removed.key)
    }
}

/// Estimates how many more items a page needs from one source. So far, `taken` of the page's `merged` items came
/// from this source. The page has room for `left` more.
#[must_use]
pub fn refill(taken: usize, merged: usize, left: usize) -> usize {
    let expected = left.saturating_mul(taken) / merged.max(taken).max(1);
    // A margin, because finding the position again costs as much as reading many items.
    expected.saturating_add(2 * expected.isqrt() + 4)
}

fn next(key: Bytes, source: usize) -> Reverse<Next> {
    let mut prefix = [0; 16];
    for (to, from) in prefix.iter_mut().zip(&key) {
        *to = *from;
    }
    Reverse(Next {
        prefix: u128::from_be_bytes(prefix),
        key,
        source,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_is_refilled_by_its_part_of_the_items_so_far() {
        assert_eq!(
            refill(70, 16_000, 384),
            1 + 2 + 4,
            "one of many sources, near the end of a page"
        );
        assert_eq!(
            refill(70, 70, 900),
            900 + 60 + 4,
            "the only source with keys in the range"
        );
        assert_eq!(refill(8, 0, 0), 4, "only deleted keys so far");
        assert_eq!(refill(1, 1, usize::MAX), usize::MAX);
    }

    #[test]
    fn merged_keys_are_in_order() {
        let sources: [&[&str]; 4] = [
            &["a", "a key of more than 16 bytes: 2", "c"],
            &[
                "a key of more than 16 bytes: 1",
                "a key of more than 16 bytes: 3",
            ],
            &[],
            &["", "a\0", "b"],
        ];
        let mut rest =
            sources.map(|keys| keys.iter().map(|key| Bytes::from_static(key.as_bytes())));
        let mut keys = NextKeys::default();
        for (source, rest) in rest.iter_mut().enumerate() {
            if let Some(key) = rest.next() {
                keys.push(key, source);
            }
        }
        let mut merged = Vec::new();
        while let Some((_, source)) = keys.first() {
            merged.push(keys.replace_first(rest[source].next()).unwrap());
        }
        let mut sorted = sources.concat();
        sorted.sort_unstable();
        assert_eq!(merged, sorted);
    }
}
