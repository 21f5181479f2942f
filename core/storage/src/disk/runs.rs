//! Merges sorted runs of tables. Each run contains a key at most once, and newer runs hide older ones.
//! Simpler than the merge of `lsm-tree`, which also supports reads of old snapshots.

use bytes::Bytes;
use lsm_tree::{InternalValue, UserKey};

use super::sstable::table_error;
use ringkeep_base::error::Result;

/// After a value of this size, a scan reads the next block only if it needs it. That block may be as large.
pub(super) const LARGE_BYTES: usize = 1 << 20;

/// An entry as `lsm-tree` returns it.
pub(super) type Item = lsm_tree::Result<InternalValue>;

/// A run and its next entry.
struct Run {
    head: Option<InternalValue>,
    rest: Box<dyn Iterator<Item = Item> + Send>,
}

/// Iterator over the merged entries of a range. Tombstones are returned as `None`.
pub(super) struct Runs {
    /// Newest first.
    runs: Vec<Run>,
    to: Vec<u8>,
    /// The key of the large value that was returned last, while the runs still stand at it.
    returned: Option<UserKey>,
}

impl Runs {
    /// Creates the merge. Runs are ordered newest first, and each starts at its first key in the range.
    pub(super) fn new(
        runs: impl Iterator<Item = Box<dyn Iterator<Item = Item> + Send>>,
        to: &[u8],
    ) -> Result<Self> {
        let mut merged = Self { runs: Vec::new(), to: to.to_vec(), returned: None };
        for rest in runs {
            let mut run = Run { head: None, rest };
            run.advance(to)?;
            if run.head.is_some() {
                merged.runs.push(run);
            }
        }
        Ok(merged)
    }

    /// The next key.
    pub(super) fn peek(&mut self) -> Result<Option<&[u8]>> {
        self.pass_returned()?;
        Ok(self.runs.iter().filter_map(Run::key).min())
    }

    fn pass_returned(&mut self) -> Result<()> {
        let Some(key) = self.returned.take() else { return Ok(()) };
        for run in self.runs.iter_mut().filter(|run| run.key() == Some(&key)) {
            run.advance(&self.to)?;
        }
        self.runs.retain(|run| run.head.is_some());
        Ok(())
    }

    /// Returns the next key with its newest value.
    pub(super) fn next(&mut self) -> Result<Option<(Bytes, Option<Bytes>)>> {
        self.pass_returned()?;
        let Some(mut newest) = self.runs.first().map(|_| 0) else { return Ok(None) };
        let mut shared = false;
        for number in 1..self.runs.len() {
            let least = self.runs.get(newest).and_then(Run::key);
            match self.runs.get(number).and_then(Run::key).cmp(&least) {
                std::cmp::Ordering::Less => (newest, shared) = (number, false),
                std::cmp::Ordering::Equal => shared = true,
                std::cmp::Ordering::Greater => {}
            }
        }
        let Some(run) = self.runs.get_mut(newest) else { return Ok(None) };
        if let Some(item) = run.head.as_ref().filter(|item| item.value.len() >= LARGE_BYTES) {
            self.returned = Some(item.key.user_key.clone());
            return Ok(Some((item.key.user_key.clone().into(), Some(item.value.clone().into()))));
        }
        let item = run.advance(&self.to)?;
        let ended = run.head.is_none();
        if shared && let Some(item) = &item {
            for run in
                self.runs.iter_mut().skip(newest + 1).filter(|run| run.key() == Some(&item.key.user_key))
            {
                run.advance(&self.to)?;
            }
        }
        if ended || shared {
            self.runs.retain(|run| run.head.is_some());
        }
        Ok(item.map(|item| {
            let value = (!item.is_tombstone()).then(|| item.value.into());
            (item.key.user_key.into(), value)
        }))
    }
}

impl Run {
    fn key(&self) -> Option<&[u8]> {
        self.head.as_ref().map(|item| &*item.key.user_key)
    }

    /// Returns the current entry and loads the next one, if its key is below `to`.
    fn advance(&mut self, to: &[u8]) -> Result<Option<InternalValue>> {
        let next = self.rest.next().transpose().map_err(table_error)?;
        Ok(std::mem::replace(&mut self.head, next.filter(|item| &*item.key.user_key < to)))
    }
}
