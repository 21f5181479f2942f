//! The commands of a transaction. The transactions of a batch, and all attempts to send them, share one list.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::{Deref, Range};
use std::sync::Arc;

use crate::Call;

/// A part of a shared list of commands. Cheap to clone.
#[derive(Clone, Default)]
pub struct Calls {
    all: Arc<[Call]>,
    start: u32,
    end: u32,
}

impl Calls {
    /// Some of these commands. Panics if the range exceeds them.
    #[must_use]
    #[inline]
    pub fn slice(&self, range: Range<usize>) -> Self {
        assert!(
            range.start <= range.end && range.end <= self.len(),
            "the range lies within the commands"
        );
        Self {
            all: Arc::clone(&self.all),
            start: self.start + narrow(range.start),
            end: self.start + narrow(range.end),
        }
    }

    #[inline]
    fn of(all: Arc<[Call]>) -> Self {
        Self {
            start: 0,
            end: narrow(all.len()),
            all,
        }
    }
}

#[inline]
fn narrow(index: usize) -> u32 {
    u32::try_from(index).expect("a list has fewer than 2^32 commands")
}

impl Deref for Calls {
    type Target = [Call];

    #[inline]
    fn deref(&self) -> &[Call] {
        self.all
            .get(self.start as usize..self.end as usize)
            .unwrap_or_default()
    }
}

impl<T: Into<Arc<[Call]>>> From<T> for Calls {
    fn from(calls: T) -> Self {
        Self::of(calls.into())
    }
}

impl FromIterator<Call> for Calls {
    fn from_iter<I: IntoIterator<Item = Call>>(calls: I) -> Self {
        Self::of(calls.into_iter().collect())
    }
}

impl PartialEq for Calls {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Calls {}

impl Hash for Calls {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}

impl fmt::Debug for Calls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}
