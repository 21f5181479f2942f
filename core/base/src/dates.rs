//! Dates as text, in the format of RFC 3339.

use time::format_description::well_known::Rfc3339;
use time::{Duration, OffsetDateTime};

/// Formats Unix milliseconds in UTC, rounded down to seconds: `2026-03-01T14:05:00Z`.
#[must_use]
pub fn rfc3339(unix_ms: u64) -> String {
    format!("{}Z", date_and_time(unix_ms))
}

/// Formats Unix milliseconds in UTC: `2026-03-01T14:05:00.250Z`.
#[must_use]
pub fn rfc3339_ms(unix_ms: u64) -> String {
    format!("{}.{:03}Z", date_and_time(unix_ms), unix_ms % 1000)
}

fn date_and_time(unix_ms: u64) -> String {
    let since_1970 = Duration::seconds((unix_ms / 1000).cast_signed());
    let time = OffsetDateTime::UNIX_EPOCH.saturating_add(since_1970);
    let (hour, minute, second) = time.to_hms();
    format!("{}T{hour:02}:{minute:02}:{second:02}", time.date())
}

/// Parses a time with its zone, such as `2026-03-01T15:05:00.25+01:00`, to Unix milliseconds. `None` if it is invalid
/// or before 1970.
#[must_use]
pub fn parse_rfc3339(text: &str) -> Option<u64> {
    let time = OffsetDateTime::parse(text, &Rfc3339).ok()?;
    u64::try_from(time.unix_timestamp_nanos().div_euclid(1_000_000)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_formatted_in_utc() {
        assert_eq!(rfc3339(0), "1970-01-01T00:00:00Z");
        assert_eq!(rfc3339(951_782_400_999), "2000-02-29T00:00:00Z");
        assert_eq!(rfc3339(4_107_542_399_000), "2100-02-28T23:59:59Z");
        assert_eq!(rfc3339(4_107_542_400_000), "2100-03-01T00:00:00Z");
        assert_eq!(rfc3339_ms(1_700_000_000_025), "2023-11-14T22:13:20.025Z");
        assert!(rfc3339(u64::MAX).ends_with('Z'));
    }

    #[test]
    fn every_day_of_two_centuries_is_parsed_back() {
        for day in 0..73_050 {
            let unix_ms = day * 86_400_000 + day * 1001;
            assert_eq!(parse_rfc3339(&rfc3339_ms(unix_ms)), Some(unix_ms));
        }
    }

    #[test]
    fn zones_and_fractions_are_parsed() {
        for text in [
            "2023-11-14T22:13:20.5Z",
            "2023-11-14 22:13:20.500999z",
            "2023-11-15T00:43:20.50+02:30",
            "2023-11-14T17:13:20.500-05:00",
        ] {
            assert_eq!(parse_rfc3339(text), Some(1_700_000_000_500), "{text}");
        }
    }

    #[test]
    fn invalid_times_are_refused() {
        for text in [
            "",
            "2023-11-14",
            "2023-11-14T22:13:20",
            "2023-11-14T22:13Z",
            "2023-11-14T24:00:00Z",
            "2023-11-14T22:13:20.Z",
            "2023-11-14T22:13:20.éZ",
            "2023-11-14T22:13:20Z1",
            "2023-11-14T22:13:20+1",
            "2023-02-29T00:00:00Z",
            "2023-00-00T00:00:00Z",
            "2023-13-01T00:00:00Z",
            "0000-01-01T00:00:00Z",
            "1969-12-31T23:59:59Z",
            "1970-01-01T00:00:00+01:00",
        ] {
            assert_eq!(parse_rfc3339(text), None, "{text}");
        }
    }
}
