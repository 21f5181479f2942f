//! Conversion of consistency levels to and from their encoding in requests.

use ringkeep_base::error::{Error, Result};
use ringkeep_ring::{Consistency, Level};
use ringkeep_wire::RequestedLevel;

/// Encodes a level for a request.
#[must_use]
pub fn need_of(level: Level) -> RequestedLevel {
    match level {
        Level::Count(count) => RequestedLevel::Count(count),
        Level::Consistency(named) => RequestedLevel::Level(named.code()),
    }
}

/// Decodes the level of a request. `bucket` is the default if the request names none.
///
/// # Errors
/// `InvalidArgument` for an unknown level code.
pub fn level_of(need: RequestedLevel, bucket: Level) -> Result<Level> {
    match need {
        RequestedLevel::Default => Ok(bucket),
        RequestedLevel::Count(count) => Ok(Level::Count(count)),
        RequestedLevel::Level(code) => Consistency::from_code(code)
            .map(Level::Consistency)
            .ok_or_else(|| Error::invalid(format!("unknown consistency code {code}"))),
    }
}
