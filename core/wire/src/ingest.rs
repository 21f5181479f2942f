//! Many records for one owner in one message. Hinted handoff, anti-entropy, moves and restore all send them
//! this way.

use bytes::Bytes;

use super::layout::layout;
use super::merkle::RECORDS_MAX;
use super::message::{KEY_BYTES_MAX, Route};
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
