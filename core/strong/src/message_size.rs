//! The size of messages with records, which replication, catch-up and loads share.

use bytes::Bytes;

use super::backlog;

/// A message is sent once its updates exceed this size.
pub(crate) const MESSAGE_BYTES: usize = 256 << 10;

/// The approximate size of a record in a message.
pub(crate) fn bytes_of((key, record): &(Bytes, Option<Bytes>)) -> usize {
    backlog::RECORD_BYTES + key.len() + record.as_ref().map_or(0, Bytes::len)
}
