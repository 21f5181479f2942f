//! Exact decimal numbers for `INCRBYFLOAT`, with 17 digits after the point like the replies of Redis. Redis
//! itself calculates in binary, so that 100000.3 plus 0.1 becomes 100000.39999999999999858.

use std::fmt;

/// Digits after the point.
const PLACES: i32 = 17;
/// One, in units of the last place.
const ONE: u128 = 100_000_000_000_000_000;
/// Maximum length of a number, as in Redis.
const TEXT_BYTES_MAX: usize = 255;
/// Digits after the point that are read. The last one is only for rounding.
const PLACES_READ: usize = 18;

/// A number, counted in units of the last place. The largest one is about 1.7 * 10^21.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Decimal(i128);

impl Decimal {
    /// Parses a number such as `-1.5` or `2e3`. Returns `None` for other text and for numbers out of range.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Self> {
        if text.len() > TEXT_BYTES_MAX {
            return None;
        }
        let text = std::str::from_utf8(text).ok()?;
        let (number, exponent) = match text.split_once(['e', 'E']) {
            Some((number, exponent)) => (number, exponent.parse::<i32>().ok()?),
            None => (text, 0),
        };
        let digits = number.strip_prefix(['+', '-']).unwrap_or(number);
        let (whole, part) = digits.split_once('.').unwrap_or((digits, ""));
        let plain = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
        if whole.len() + part.len() == 0 || !plain(whole) || !plain(part) {
            return None;
        }
        // A positive exponent moves further digits into the places that count.
        let places = PLACES_READ + usize::try_from(exponent).unwrap_or(0);
        let part = part.get(..places).unwrap_or(part);
        let mut units = 0_i128;
        for digit in whole.bytes().chain(part.bytes()) {
            units = units
                .checked_mul(10)?
                .checked_add(i128::from(digit - b'0'))?;
        }
        // The digits times 10^shift are the units of the last place. A division rounds to the nearest.
        let shift = exponent
            .saturating_add(PLACES)
            .saturating_sub(i32::try_from(part.len()).ok()?);
        let power = 10_i128.checked_pow(shift.unsigned_abs());
        let units = match power {
            _ if units == 0 => 0,
            Some(power) if shift < 0 => units.checked_add(power / 2)? / power,
            // Too small to be seen.
            None if shift < 0 => 0,
            power => units.checked_mul(power?)?,
        };
        Some(Self(if number.starts_with('-') {
            -units
        } else {
            units
        }))
    }

    /// Adds a number. Returns `None` if the sum is out of range.
    #[must_use]
    pub fn checked_add(self, other: Self) -> Option<Self> {
        self.0.checked_add(other.0).map(Self)
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = self.0.unsigned_abs();
        let part = format!("{:017}", units % ONE);
        let part = part.trim_end_matches('0');
        let sign = if self.0 < 0 { "-" } else { "" };
        let point = if part.is_empty() { "" } else { "." };
        write!(f, "{sign}{}{point}{part}", units / ONE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sum(one: &str, other: &str) -> Option<String> {
        let sum = Decimal::parse(one.as_bytes())?.checked_add(Decimal::parse(other.as_bytes())?)?;
        Some(sum.to_string())
    }

    #[test]
    fn sums_are_exact() {
        for (one, other, expected) in [
            ("10.5", "0.1", "10.6"),
            ("0.1", "0.2", "0.3"),
            ("100000.3", "0.1", "100000.4"),
            ("99.99", "0.01", "100"),
            ("5.0e3", "2.0e2", "5200"),
            ("-0.5", "+.5", "0"),
            ("-0.25", "0", "-0.25"),
            ("5.", "-6", "-1"),
            ("0", "1e-17", "0.00000000000000001"),
            ("0", "1e-400", "0"),
            ("0", "0.0000000000000000001e5", "0.00000000000001"),
            ("3.141592653589793238", "0", "3.14159265358979324"),
            ("0e999999999", "9007199254740993", "9007199254740993"),
        ] {
            assert_eq!(
                sum(one, other).as_deref(),
                Some(expected),
                "{one} + {other}"
            );
        }
    }

    #[test]
    fn other_text_and_huge_numbers_are_refused() {
        for text in [
            "", "-", ".", "x", "1x", " 1", "1 ", "1e", "e1", "1.2.3", "nan", "inf", "0x10", "--1",
            "1e22",
        ] {
            assert_eq!(Decimal::parse(text.as_bytes()), None, "{text:?}");
        }
        assert_eq!(
            Decimal::parse(&[b'0'; TEXT_BYTES_MAX + 1]),
            None,
            "reading a long value takes time"
        );
        assert_eq!(sum("1e21", "1e21"), None, "the sum is out of range");
    }
}
