//! Limits of a transport and its connections. They come from `Settings`, which explains each value.

use std::time::Duration;

use crate::frame::Kind;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::settings::Settings;

/// The limit of a frame with merged records. Each owner that is cut off can accept siblings up to `tuning.record_bytes`.
pub const MERGED_BYTES_MAX: usize = 128 << 20;
/// Such a frame has room for a record of this size, with its key.
const RECORD_BYTES_MAX: usize = MERGED_BYTES_MAX - (8 << 10);

/// Minimum timeout assumed for control requests. Members may wait longer for them than `timeout_ms`.
const CONTROL_LATE: Duration = Duration::from_secs(5);

/// Limits of a transport and its connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Maximum frame size in bytes, including the header. Frames with merged records may be larger.
    pub frame_bytes_max: u32,
    /// Maximum number of bytes queued to one peer.
    pub peer_bytes_in_flight_max: u64,
    /// Maximum number of concurrent requests per connection and direction.
    pub requests_in_flight_max: u32,
    /// Maximum number of open connections of a server.
    pub connections_max: u32,
    /// Maximum number of open connections from one IP address.
    pub connections_per_address_max: u32,
    /// Handshake timeout on the accepting side.
    pub handshake: Duration,
    /// A control request that arrives this late is refused, because its sender no longer waits.
    pub control_late_max: Duration,
}

impl Limits {
    /// Takes the limits from the settings.
    #[must_use]
    pub fn of(settings: &Settings) -> Self {
        Self {
            frame_bytes_max: settings.tuning.frame_bytes,
            peer_bytes_in_flight_max: settings.memory().peer,
            requests_in_flight_max: settings.tuning.requests_in_flight,
            connections_max: settings.limits.connections,
            connections_per_address_max: settings.connections_per_address(),
            handshake: settings.connect_timeout(),
            control_late_max: settings.timeout().max(CONTROL_LATE),
        }
    }

    /// The largest frame of a kind.
    pub(crate) fn frame_bytes_of(&self, kind: Kind) -> usize {
        if kind.has_merged_records() {
            return MERGED_BYTES_MAX;
        }
        self.frame_bytes_max as usize
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self::of(&Settings::default())
    }
}

/// Checks that a member can send a record to another. Concurrent writes on more than eight nodes can make one that is too large.
///
/// # Errors
/// `TooManySiblings`, with the key.
pub fn check_record(key: &bytes::Bytes, record: &[u8]) -> Result<()> {
    if record.len() < RECORD_BYTES_MAX {
        return Ok(());
    }
    let text = format!(
        "the siblings of the key {key:?} have {} bytes, which no member can send to another: delete that key",
        record.len()
    );
    Err(Error::new(ErrorKind::TooManySiblings, text))
}
