//! Floating-point numbers in the text forms of Redis, and as keys that sort by their value.

/// The longest text of a number that is read. No number needs more digits.
const TEXT_BYTES_MAX: usize = 1_100;

/// Parses a number. Infinity is one, but not a finite text that is too large.
pub(crate) fn parse_float(text: &[u8]) -> Option<f64> {
    if text.len() > TEXT_BYTES_MAX {
        return None;
    }
    let text = std::str::from_utf8(text).ok()?;
    let number = text.parse::<f64>().ok()?;
    (number.is_finite() || number.is_infinite() && text.contains(['i', 'I'])).then_some(number)
}

/// Drops the fraction of a number. Numbers beyond the range become its ends.
#[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
pub(crate) fn truncate(number: f64) -> i64 {
    number as i64
}

/// Formats a number as `%.{digits}g` does in C.
pub(crate) fn format_float(number: f64, digits: u8) -> String {
    if !number.is_finite() {
        return number.to_string().to_lowercase();
    }
    if number.fract() == 0.0 && number.abs() < 1e14 {
        return truncate(number).to_string();
    }
    let scientific = format!("{number:.*e}", usize::from(digits) - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or_default();
    let exponent = exponent.parse::<i32>().unwrap_or(0);
    let trimmed = |text: &str| {
        if text.contains('.') {
            text.trim_end_matches('0').trim_end_matches('.').to_owned()
        } else {
            text.to_owned()
        }
    };
    match usize::try_from(i32::from(digits) - 1 - exponent) {
        Ok(places) if exponent >= -4 => trimmed(&format!("{number:.places$}")),
        _ => format!("{}e{exponent:+03}", trimmed(mantissa)),
    }
}

/// A number that sorts as the score does.
pub(crate) fn sortable(score: f64) -> u64 {
    // The sum turns -0 into 0.
    let bits = (score + 0.0).to_bits();
    // Negative numbers sort in reverse, so all their bits are flipped. The highest bit puts the others after them.
    if bits >> 63 == 1 {
        !bits
    } else {
        bits | 1 << 63
    }
}

/// The score at the start of a key or a value.
pub(crate) fn score_of(bytes: &[u8]) -> f64 {
    let bits = bytes.first_chunk().copied().map_or(0, u64::from_be_bytes);
    f64::from_bits(if bits >> 63 == 1 {
        bits & !(1 << 63)
    } else {
        !bits
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_formatted_as_in_c() {
        for (number, digits, text) in [
            (1.1, 17, "1.1000000000000001"),
            (1.1, 14, "1.1"),
            (-5.0, 17, "-5"),
            (1e16, 17, "10000000000000000"),
            (1e17, 17, "1e+17"),
            (1e15, 14, "1e+15"),
            (0.000_25, 14, "0.00025"),
            (0.000_025, 14, "2.5e-05"),
            (f64::NEG_INFINITY, 17, "-inf"),
        ] {
            assert_eq!(format_float(number, digits), text);
        }
    }

    #[test]
    fn keys_sort_as_their_scores() {
        let scores = [
            f64::NEG_INFINITY,
            -2.5,
            -1e-300,
            0.0,
            1e-300,
            1.0,
            1e300,
            f64::INFINITY,
        ];
        assert!(scores.map(sortable).is_sorted_by(|one, next| one < next));
        assert_eq!(
            scores.map(|score| score_of(&sortable(score).to_be_bytes())),
            scores
        );
        assert_eq!(sortable(-0.0), sortable(0.0));
    }
}
