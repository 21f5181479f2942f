//! Many records for one owner in one message. Hinted handoff, anti-entropy, moves and restore all send them
//! this way.

use bytes::Bytes;

use super::codec::{put_count, put_length, put_long_bytes};
use super::layout::{Field, Fixed, Layout, layout};
use super::merkle::RECORDS_MAX;
use super::message::{EMPTY, KEY_BYTES_MAX, Route};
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

layout!(Ingest {
    route,
    captured,
    records: (RECORDS_MAX, (KEY_BYTES_MAX, usize::MAX))
});

impl Ingest {
    /// Appends the same bytes as `put`, except for the last record, which is returned. A large record travels alone,
    /// so it is never copied.
    pub(super) fn encode(&self, head: &mut Vec<u8>) -> &Bytes {
        self.route.put(head);
        self.captured.put(head);
        put_count(head, self.records.len());
        let Some(((last_key, last_record), others)) = self.records.split_last() else {
            return &EMPTY;
        };
        for key_and_record in others {
            Field::<Fixed>::put_field(key_and_record, head);
        }
        put_long_bytes(head, last_key);
        put_length(head, last_record);
        last_record
    }
}
