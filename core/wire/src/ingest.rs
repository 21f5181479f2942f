//! Many records for one owner in one message. Hinted handoff, anti-entropy, moves and restore all send them
//! this way.

use bytes::{BufMut, Bytes};

use super::codec::{Reader, put_long_bytes, put_short_bytes};
use super::merkle::{RECORDS_MAX, put_count, read_list};
use super::message::{KEY_BYTES_MAX, Route};
use ringkeep_base::error::Result;
use ringkeep_base::ids::Time;

/// Records of one bucket in one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ingest {
    /// The bucket and partition of the keys.
    pub route: Route,
    /// When the sender read the first record. The receiver refuses records that were captured too long ago.
    pub captured: Time,
    /// Keys with their encoded records. The receiver stores them fastest in key order.
    pub records: Vec<(Bytes, Bytes)>,
}

impl Ingest {
    pub(super) fn put(&self, head: &mut Vec<u8>) {
        self.route.put(head);
        head.put_u64_le(self.captured.0);
        put_count(head, self.records.len());
        for (key, record) in &self.records {
            put_short_bytes(head, key);
            put_long_bytes(head, record);
        }
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self> {
        let record =
            |reader: &mut Reader| Ok((reader.short_bytes(KEY_BYTES_MAX)?, reader.long_bytes(usize::MAX)?));
        Ok(Self {
            route: Route::read(reader)?,
            captured: reader.time()?,
            records: read_list(reader, RECORDS_MAX, 6, record)?,
        })
    }
}
