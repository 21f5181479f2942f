//! Record changes on a full disk.

use bytes::Bytes;

use super::store::{OpenCopy, Replica};
use ringkeep_base::error::{ErrorKind, Result};
use ringkeep_causality::decode;
use ringkeep_storage::{Batch, engine::Lsn};

impl Replica {
    /// Stores or removes a record. A full disk still accepts changes that free space: removals, smaller
    /// records, and records without values.
    pub(super) fn apply(
        &self,
        open: &OpenCopy<'_>,
        key: &Bytes,
        before: Option<&Bytes>,
        after: Option<&Bytes>,
    ) -> Result<Lsn> {
        let batch = || {
            let mut batch = Batch::new();
            match after {
                Some(record) => batch.put(key.clone(), record.clone()),
                None => batch.delete(key.clone()),
            }
            if open.is_buffered { batch.buffered() } else { batch }
        };
        let lsn = match self.engine.apply(batch()) {
            Err(error) if error.kind() == ErrorKind::StorageFull && frees_space(before, after) => {
                self.engine.apply(batch().freeing_space())
            }
            result => result,
        }?;
        if !open.is_buffered {
            self.unsynced.note_written(lsn);
        }
        Ok(lsn)
    }
}

fn frees_space(before: Option<&Bytes>, after: Option<&Bytes>) -> bool {
    let Some(after) = after else { return true };
    before.is_some_and(|before| after.len() < before.len())
        || decode(after).is_ok_and(|record| record.values() == 0)
}
