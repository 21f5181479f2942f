//! Dates as text, in the format of RFC 3339. The conversions between days and dates follow Howard Hinnant's
//! "chrono-Compatible Low-Level Date Algorithms", in which a year begins in March.

const DAY_SECONDS: u64 = 86_400;
/// The calendar repeats after an era of 400 years.
const ERA_DAYS: u64 = 146_097;
/// Days from 0000-03-01 to 1970-01-01.
const EPOCH_DAYS: u64 = 719_468;

/// A day in the Gregorian calendar.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Date {
    year: u64,
    month: u64,
    day: u64,
}

impl Date {
    fn from_unix_days(days: u64) -> Self {
        let era = (days + EPOCH_DAYS) / ERA_DAYS;
        let day_of_era = (days + EPOCH_DAYS) % ERA_DAYS;
        // Takes out the leap days: one in 4 years, but none in 100, and again one in 400.
        let year_of_era =
            (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
        let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
        // From March on, the lengths of the months repeat after 5 months, which have 153 days.
        let months_since_march = (5 * day_of_year + 2) / 153;
        let month = (months_since_march + 2) % 12 + 1;
        Self {
            year: era * 400 + year_of_era + u64::from(month <= 2),
            month,
            day: day_of_year - (153 * months_since_march + 2) / 5 + 1,
        }
    }

    /// `None` before 1970, and for a day that does not exist.
    fn unix_days(self) -> Option<u64> {
        let year = self.year.checked_sub(u64::from(self.month <= 2))?;
        let year_of_era = year % 400;
        let months_since_march = (self.month + 9) % 12;
        let day_of_year = (153 * months_since_march + 2) / 5 + self.day.checked_sub(1)?;
        let day_of_era = 365 * year_of_era + year_of_era / 4 - year_of_era / 100 + day_of_year;
        let days = (year / 400 * ERA_DAYS + day_of_era).checked_sub(EPOCH_DAYS)?;
        (Self::from_unix_days(days) == self).then_some(days)
    }
}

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
    let seconds = unix_ms / 1000;
    let Date { year, month, day } = Date::from_unix_days(seconds / DAY_SECONDS);
    let hour = seconds % DAY_SECONDS / 3600;
    let minute = seconds % 3600 / 60;
    let second = seconds % 60;
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}")
}

/// Parses a time with its zone, such as `2026-03-01T15:05:00.25+01:00`, to Unix milliseconds. `None` if it is invalid
/// or before 1970.
#[must_use]
pub fn parse_rfc3339(text: &str) -> Option<u64> {
    let (date, rest) = text.split_once(['T', 't', ' '])?;
    let (time, zone) = rest.split_at_checked(rest.find(['Z', 'z', '+', '-'])?)?;
    let (time, fraction) = time.split_once('.').unwrap_or((time, "0"));
    let [year, month, day] = numbers(date, '-', [4, 2, 2])?;
    let [hour, minute, second] = numbers(time, ':', [2, 2, 2])?;
    if hour > 23 || minute > 59 || second > 59 || !is_digits(fraction) {
        return None;
    }
    // Cuts or pads the fraction to three digits.
    let ms: u64 = format!("{fraction:0<3.3}").parse().ok()?;
    let days = Date { year, month, day }.unix_days()?;
    let local_ms = (days * DAY_SECONDS + hour * 3600 + minute * 60 + second) * 1000 + ms;
    match zone.split_at_checked(1)? {
        ("Z" | "z", "") => Some(local_ms),
        ("+", offset) => local_ms.checked_sub(offset_ms(offset)?),
        ("-", offset) => Some(local_ms + offset_ms(offset)?),
        _ => None,
    }
}

fn offset_ms(text: &str) -> Option<u64> {
    let [hours, minutes] = numbers(text, ':', [2, 2])?;
    (hours < 24 && minutes < 60).then_some((hours * 60 + minutes) * 60_000)
}

/// Parses numbers with exactly these counts of digits.
fn numbers<const N: usize>(text: &str, separator: char, digits: [usize; N]) -> Option<[u64; N]> {
    let mut parts = text.split(separator);
    let mut numbers = [0; N];
    for (number, digits) in numbers.iter_mut().zip(digits) {
        let part = parts.next()?;
        if part.len() != digits || !is_digits(part) {
            return None;
        }
        *number = part.parse().ok()?;
    }
    parts.next().is_none().then_some(numbers)
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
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
            let unix_ms = day * DAY_SECONDS * 1000 + day * 1001;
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
