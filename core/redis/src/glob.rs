//! Glob patterns for `SCAN`, `KEYS` and `PSUBSCRIBE`: `*`, `?`, `[a-z]`, `[^x]` and backslash escapes. Matching takes
//! at most the product of both lengths, for any pattern.

use ringkeep_commands::Reply;

/// Maximum length of a pattern, which limits the time for matching.
const PATTERN_BYTES_MAX: usize = 1_024;

/// Rejects patterns that are too long.
///
/// # Errors
/// The error reply.
pub fn check(pattern: &[u8]) -> Result<(), Reply> {
    if pattern.len() <= PATTERN_BYTES_MAX {
        return Ok(());
    }
    Err(Reply::error(format!(
        "the patterns of a command have at most {PATTERN_BYTES_MAX} bytes"
    )))
}

/// Whether the pattern matches the whole text.
#[must_use]
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    let mut at = 0;
    let mut read = 0;
    // Position after the last star, for backtracking: the star then takes one more byte.
    let mut star = None;
    loop {
        let rest = pattern.get(at..).unwrap_or_default();
        if rest.first() == Some(&b'*') {
            at += 1;
            star = Some((at, read));
            continue;
        }
        let byte = text.get(read);
        let taken = byte.and_then(|byte| match_byte(rest, *byte));
        match (taken, byte) {
            (Some(length), _) => {
                at += length;
                read += 1;
            }
            (None, None) if rest.is_empty() => return true,
            (None, _) => {
                let Some((after, from)) = star.filter(|(_, from)| *from < text.len()) else {
                    return false;
                };
                at = after;
                read = from + 1;
                star = Some((after, from + 1));
            }
        }
    }
}

/// Matches one byte against the first element of the pattern. Returns the length of that element, or `None`.
fn match_byte(pattern: &[u8], byte: u8) -> Option<usize> {
    match pattern {
        [] => None,
        [b'?', ..] => Some(1),
        [b'\\', literal, ..] => (*literal == byte).then_some(2),
        [b'[', class @ ..] => {
            let (fits, length) = in_class(class, byte);
            fits.then_some(length + 1)
        }
        [literal, ..] => (*literal == byte).then_some(1),
    }
}

/// Whether a character class contains a byte, and the length of the class. An unclosed class extends to the
/// end of the pattern, as in Redis.
fn in_class(class: &[u8], byte: u8) -> (bool, usize) {
    let negated = class.first() == Some(&b'^');
    let mut at = usize::from(negated);
    let mut found = false;
    loop {
        match class.get(at..).unwrap_or_default() {
            [] => return (found != negated, at),
            [b']', ..] => return (found != negated, at + 1),
            [b'\\', literal, ..] => {
                found |= *literal == byte;
                at += 2;
            }
            [from, b'-', to, ..] => {
                found |= (*from.min(to)..=*from.max(to)).contains(&byte);
                at += 3;
            }
            [literal, ..] => {
                found |= *literal == byte;
                at += 1;
            }
        }
    }
}

/// Returns the literal prefix that all matches share.
#[must_use]
pub fn prefix(pattern: &[u8]) -> &[u8] {
    let end = pattern
        .iter()
        .position(|byte| b"*?[\\".contains(byte))
        .unwrap_or(pattern.len());
    pattern.get(..end).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_redis() {
        for (pattern, text, fits) in [
            ("*", "", true),
            ("", "", true),
            ("", "a", false),
            ("a*", "abc", true),
            ("*c", "abc", true),
            ("*b*", "abc", true),
            ("a**c", "abc", true),
            ("a*d", "abc", false),
            ("a?c", "abc", true),
            ("?", "", false),
            ("h[ae]llo", "hello", true),
            ("h[^e]llo", "hello", false),
            ("h[a-c]llo", "hbllo", true),
            ("h[c-a]llo", "hbllo", true),
            ("h\\*llo", "h*llo", true),
            ("h\\*llo", "hello", false),
            ("a[b", "ab", true),
            ("*ab*ab", "abab", true),
            ("user:*:name", "user:7:name", true),
        ] {
            assert_eq!(
                matches(pattern.as_bytes(), text.as_bytes()),
                fits,
                "{pattern} {text}"
            );
        }
    }

    #[test]
    fn many_stars_take_no_exponential_time() {
        assert!(!matches(
            "a*".repeat(200).as_bytes(),
            "a".repeat(199).as_bytes()
        ));
        let pattern = format!("{}b", "a*".repeat(100));
        assert!(!matches(pattern.as_bytes(), "a".repeat(20_000).as_bytes()));
    }

    #[test]
    fn a_prefix_is_what_every_match_begins_with() {
        assert_eq!(prefix(b"user:*"), b"user:");
        assert_eq!(prefix(b"user\\*"), b"user");
        assert_eq!(prefix(b"[u]"), b"");
        assert_eq!(prefix(b"user"), b"user");
    }
}
