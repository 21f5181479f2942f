//! Parses durations with units.

use std::time::Duration;

const UNITS: [(&str, f64); 5] = [
    ("ms", 0.001),
    ("s", 1.0),
    ("m", 60.0),
    ("h", 3_600.0),
    ("d", 86_400.0),
];

/// Parses `500ms`, `2s`, `1.5m`, `12h`, `7d`, or plain seconds.
pub(super) fn parse(text: &str) -> Result<Duration, String> {
    let unit = UNITS
        .iter()
        .find_map(|(name, scale)| Some((text.strip_suffix(name)?, *scale)));
    let (number, scale) = unit.unwrap_or((text, 1.0));
    let seconds = number.parse::<f64>().ok().map(|number| number * scale);
    seconds
        .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok())
        .ok_or_else(|| "expected a time such as 500ms, 2s or 12h".to_owned())
}

/// Parses the same times to whole milliseconds.
pub(super) fn milliseconds(text: &str) -> Result<u64, String> {
    parse(text).map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn times_are_written_with_their_unit() {
        for (text, ms) in [
            ("500ms", 500),
            ("2s", 2_000),
            ("1.5m", 90_000),
            ("12h", 43_200_000),
            ("3", 3_000),
        ] {
            assert_eq!(parse(text).unwrap().as_millis(), ms, "{text}");
        }
        for bad in ["", "s", "soon", "-1s", "1w", "nan", "infd", "1e300d"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
