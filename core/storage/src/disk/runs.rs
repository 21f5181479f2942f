//! Merges sorted runs of tables. Each run contains a key at most once, and newer runs hide older ones.
//! Simpler than the merge of `lsm-tree`, which also supports reads of old snapshots.

use bytes::Bytes;
use lsm_tree::InternalValue;

use super::chunks;
use super::table::Entry;
use super::table_errors::table_error;
use ringkeep_base::buffer;
use ringkeep_base::error::Result;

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
    /// The run whose head was returned last, if that is a chunk. The runs still stand at its key.
    returned: Option<usize>,
}

impl Runs {
    /// Creates the merge. Runs are ordered newest first, and each starts at its first key in the range.
    pub(super) fn new(
        runs: impl Iterator<Item = Box<dyn Iterator<Item = Item> + Send>>,
        to: &[u8],
    ) -> Result<Self> {
        let mut merged = Self {
            runs: Vec::new(),
            to: to.to_vec(),
            returned: None,
        };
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
        let Some(key) = self
            .returned_chunk()
            .map(|chunk| chunk.key.user_key.clone())
        else {
            return Ok(());
        };
        self.returned = None;
        for run in self.runs.iter_mut().filter(|run| run.key() == Some(&key)) {
            run.advance(&self.to)?;
        }
        self.runs.retain(|run| run.head.is_some());
        Ok(())
    }

    fn returned_chunk(&self) -> Option<&InternalValue> {
        self.runs.get(self.returned?)?.head.as_ref()
    }

    /// Returns the next key with its newest value.
    pub(super) fn next(&mut self) -> Result<Option<Entry>> {
        let Some((key, start)) = self.next_start()?.map(into_entry) else {
            return Ok(None);
        };
        let value = match start {
            Some(start) => Some(self.complete(start)?),
            None => None,
        };
        Ok(Some((key, value)))
    }

    /// The bytes of the last value that were not returned yet.
    pub(super) fn unread_bytes(&self) -> usize {
        self.returned_chunk().map_or(0, chunks::bytes_after)
    }

    /// Returns the whole value whose start was returned last.
    pub(super) fn complete(&mut self, start: Bytes) -> Result<Bytes> {
        if self.unread_bytes() == 0 {
            return Ok(start);
        }
        let mut value = buffer::with_capacity(start.len() + self.unread_bytes());
        value.extend_from_slice(&start);
        while let Some(chunk) = self.next_chunk()? {
            value.extend_from_slice(&chunk.value);
        }
        Ok(value.into())
    }

    /// Returns the next chunk of the last value.
    pub(super) fn next_chunk(&mut self) -> Result<Option<InternalValue>> {
        if self.unread_bytes() == 0 {
            return Ok(None);
        }
        let Some(number) = self.returned else {
            return Ok(None);
        };
        let Some(Run {
            head: Some(head),
            rest,
        }) = self.runs.get_mut(number)
        else {
            return Ok(None);
        };
        let next = rest.next().transpose().map_err(table_error)?;
        *head = chunks::expect_next(head, next)?;
        Ok(Some(head.clone()))
    }

    /// Passes the next key.
    pub(super) fn skip(&mut self) -> Result<()> {
        self.next_start()?;
        self.pass_returned()
    }

    /// Returns the newest entry of the next key. Of a large value, that is the first chunk.
    pub(super) fn next_start(&mut self) -> Result<Option<InternalValue>> {
        self.pass_returned()?;
        if self.runs.is_empty() {
            return Ok(None);
        }
        let mut newest = 0;
        let mut shared = false;
        for number in 1..self.runs.len() {
            let least = self.runs.get(newest).and_then(Run::key);
            match self.runs.get(number).and_then(Run::key).cmp(&least) {
                std::cmp::Ordering::Less => {
                    newest = number;
                    shared = false;
                }
                std::cmp::Ordering::Equal => shared = true,
                std::cmp::Ordering::Greater => {}
            }
        }
        let Some(run) = self.runs.get_mut(newest) else {
            return Ok(None);
        };
        if let Some(item) = run
            .head
            .as_ref()
            .filter(|item| chunks::bytes_after(item) > 0)
        {
            self.returned = Some(newest);
            return Ok(Some(item.clone()));
        }
        let item = run.advance(&self.to)?;
        let ended = run.head.is_none();
        if shared && let Some(item) = &item {
            for older in self.runs.iter_mut().skip(newest + 1) {
                if older.key() == Some(&item.key.user_key) {
                    older.advance(&self.to)?;
                }
            }
        }
        if ended || shared {
            self.runs.retain(|run| run.head.is_some());
        }
        Ok(item)
    }
}

pub(super) fn into_entry(item: InternalValue) -> Entry {
    let value = (!item.is_tombstone()).then(|| item.value.into());
    (item.key.user_key.into(), value)
}

impl Run {
    fn key(&self) -> Option<&[u8]> {
        self.head.as_ref().map(|item| &*item.key.user_key)
    }

    /// Returns the current entry and loads the next one, if its key is below `to`.
    fn advance(&mut self, to: &[u8]) -> Result<Option<InternalValue>> {
        let next = self
            .rest
            .find(|item| item.as_ref().map_or(true, chunks::is_first));
        let next = next.transpose().map_err(table_error)?;
        Ok(std::mem::replace(
            &mut self.head,
            next.filter(|item| &*item.key.user_key < to),
        ))
    }
}
