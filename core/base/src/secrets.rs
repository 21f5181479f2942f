//! Keeps secrets out of messages. A message quotes the input that is wrong, and this may be a private key or
//! a token that was given in the wrong place. So every error and every log line passes [`redact`].

use std::borrow::Cow;
use std::ops::Range;

use crate::error::{Error, Result};

/// The text that replaces a secret.
pub(crate) const HIDDEN: &str = "<hidden>";
/// The length of a token from `ringkeep tools token`, and of a line of PEM.
const ENCODED_MIN: usize = 64;

/// Replaces everything that looks like a secret: PEM text, long runs of hexadecimal digits or base64, the
/// value of `token=` or `secret=`, and the password in a URL.
#[must_use]
pub fn redact(text: &str) -> Cow<'_, str> {
    let mut text = Cow::Borrowed(text);
    for find in [pem, token_option, credentials, base64, hexadecimal] {
        let mut shown = String::new();
        let mut rest = &*text;
        while let Some(found) = find(rest) {
            shown.extend([rest.get(..found.start).unwrap_or_default(), HIDDEN]);
            rest = rest.get(found.end..).unwrap_or_default();
        }
        if !shown.is_empty() {
            text = Cow::Owned(shown + rest);
        }
    }
    text
}

/// Checks a text that the status shows to everyone, such as a location.
///
/// # Errors
/// `InvalidArgument` if it looks like a secret.
pub fn check_public(name: &str, text: &str) -> Result<()> {
    match redact(text) {
        Cow::Borrowed(_) => Ok(()),
        Cow::Owned(_) => Err(Error::invalid(format!(
            "{name} looks like a token or a key, but is public: give it another value"
        ))),
    }
}

/// Finds a block of PEM. A block without its last line takes the rest of the text.
fn pem(text: &str) -> Option<Range<usize>> {
    let start = text.find("-----BEGIN")?;
    let after = |from: usize, mark: &str| Some(from + text.get(from..)?.find(mark)? + mark.len());
    let end = after(start, "-----END").and_then(|end| after(end, "-----"));
    Some(start..end.unwrap_or(text.len()))
}

fn ends_word(letter: char) -> bool {
    letter.is_whitespace() || matches!(letter, '"' | '\'' | '`')
}

/// Finds the value of `token=` or `secret=`. It may contain an unescaped `&`, so the options after it count, too.
fn token_option(text: &str) -> Option<Range<usize>> {
    let is_secret = |name: &str| {
        let endings = ["token", "secret", "TOKEN", "SECRET"];
        endings.iter().any(|ending| name.ends_with(ending))
    };
    text.match_indices('=')
        .filter(|(at, _)| text.get(..*at).is_some_and(is_secret))
        .find_map(|(at, _)| {
            let start = at + 1;
            let length = text.get(start..)?.split(ends_word).next()?.len();
            (length > 0).then_some(start..start + length)
        })
}

/// Finds the user and the password in `scheme://user:password@host` or `user:password@host`.
fn credentials(text: &str) -> Option<Range<usize>> {
    let mut from = 0;
    loop {
        let first = from + text.get(from..)?.find('@')?;
        let start = first - text.get(..first)?.rsplit(ends_word).next()?.len();
        let word = text.get(start..)?.split(ends_word).next()?;
        let (before, _) = word.rsplit_once('@')?;
        let secret = before
            .split_once(":/")
            .map_or(before, |(_, rest)| rest.trim_start_matches('/'));
        if before.contains(':') && !secret.is_empty() {
            let end = start + before.len();
            return Some(end - secret.len()..end);
        }
        from = start + word.len();
    }
}

/// Finds a long run of base64 with its line breaks. A path has the same characters, but few capitals.
fn base64(text: &str) -> Option<Range<usize>> {
    // At least a sixth of the characters are capitals, and at least a sixth are lower case.
    let is_mixed = |run: &[u8]| {
        let kinds = [u8::is_ascii_uppercase, u8::is_ascii_lowercase];
        kinds
            .iter()
            .all(|kind| run.iter().filter(|byte| kind(byte)).count() * 6 >= run.len())
    };
    long_run(
        text,
        |byte| byte.is_ascii_alphanumeric() || b"+/=\\\r\n".contains(byte),
        is_mixed,
    )
}

fn hexadecimal(text: &str) -> Option<Range<usize>> {
    long_run(text, u8::is_ascii_hexdigit, |_| true)
}

fn long_run(
    text: &str,
    belongs: impl Fn(&u8) -> bool,
    fits: impl Fn(&[u8]) -> bool,
) -> Option<Range<usize>> {
    if text.len() < ENCODED_MIN {
        return None;
    }
    let mut start = 0;
    text.as_bytes()
        .split(|byte| !belongs(byte))
        .find_map(|run| {
            let range = start..start + run.len();
            start = range.end + 1;
            (run.len() >= ENCODED_MIN && fits(run)).then_some(range)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINE: &str = "MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQg0+example/OfAKey";

    #[test]
    fn every_form_of_a_secret_is_hidden() {
        let token = "0123456789abcdef".repeat(4);
        let key = format!("-----BEGIN KEY-----\n{LINE}\nrest==\n-----END KEY-----");
        for (secret, shown) in [
            (key.clone(), HIDDEN),
            (key.replace('\n', " "), HIDDEN),
            (key.replace('\n', "\\n"), HIDDEN),
            (format!("{LINE}\nrest=="), HIDDEN),
            (token.clone(), HIDDEN),
            (
                format!("{token}:7400 {LINE} {token}"),
                "<hidden>:7400 <hidden> <hidden>",
            ),
            (
                "ringkeep://a?token=half&rest".to_owned(),
                "ringkeep://a?token=<hidden>",
            ),
            (
                "ringkeep://a?secret=x&token=y".to_owned(),
                "ringkeep://a?secret=<hidden>",
            ),
            ("redis://:wörd@a:1".to_owned(), "redis://<hidden>@a:1"),
            ("ada:w@rd@a:1".to_owned(), "<hidden>@a:1"),
        ] {
            let error = Error::invalid(format!("\"{secret}\" is wrong"));
            assert_eq!(error.message(), format!("\"{shown}\" is wrong"));
            assert_eq!(redact(error.message()), error.message());
            assert!(check_public("location", &secret).is_err());
        }
        assert_eq!(
            redact("option -----BEGIN KEY----- cut off"),
            "option <hidden>"
        );
    }

    #[test]
    fn ordinary_messages_stay_unchanged() {
        for text in [
            "a token is given as ?token=",
            "key \"ada@example.com\" is not an integer",
            "cannot open /srv/Applications/Shop/production/ringkeep/data/tables/level0/000123",
        ] {
            assert_eq!(redact(text), text);
        }
    }

    proptest::proptest! {
        #[test]
        fn any_text_can_be_redacted(text in "(-----BEGIN|-----END|-----|token=|[:/@ \"ä\u{2003}]|[aA0]{40})*") {
            proptest::prop_assert!(!redact(&text).contains("-----BEGIN"));
        }
    }
}
