//! Adapts the text of a script for Lua 5.1 to Lua 5.4. Lines keep their numbers.
//!
//! The integers of Lua 5.4 wrap around, but Lua 5.1 has only doubles. So `7` becomes `7.0`.
//!
//! Lua 5.4 joins the result of `10 / 2` to a string as `5.0`, which would change keys. So each `..` gets an operand
//! in between, whose metamethod formats numbers as Lua 5.1 does. So does each `%`, because the two versions compute
//! remainders differently: `-6 % 3` would be `-0`. Lua 5.1 also accepts unknown escapes in strings.

/// Replace `..` and `%`. The prelude defines the name.
const JOIN: &[u8] = b" .. __right .. ";
const REMAINDER: &[u8] = b"%__right^";

/// The most names, numbers and strings of a script. Compiling cannot be interrupted, and its time can grow with the
/// square of their number.
pub(super) const WORDS_MAX: usize = 16_384;

/// The flags that a script can declare. Only the first has an effect.
const FLAGS: [&str; 5] = [
    "no-writes",
    "allow-oom",
    "allow-stale",
    "no-cluster",
    "allow-cross-slot-keys",
];
/// The most bytes of the line with the flags. Errors quote it.
const FLAGS_BYTES_MAX: usize = 1_024;

/// The first line of a script, if that has its flags, and the rest.
fn split_flags(source: &[u8]) -> (&[u8], &[u8]) {
    let length = if source.starts_with(b"#!") {
        line_length(source)
    } else {
        0
    };
    source.split_at(length)
}

/// Checks the first line of a script. The error is that of Redis.
pub(super) fn check_flags(source: &[u8]) -> Result<(), String> {
    let (line, rest) = split_flags(source);
    if line.is_empty() {
        return Ok(());
    } else if rest.is_empty() || line.len() > FLAGS_BYTES_MAX {
        return Err("Invalid script shebang".to_owned());
    }
    let line = String::from_utf8_lossy(line);
    let mut words = line.split_ascii_whitespace();
    if let Some(engine) = words.next().filter(|engine| *engine != "#!lua") {
        return Err(format!("Unexpected engine in script shebang: {engine}"));
    }
    for word in words {
        let flags = word
            .strip_prefix("flags=")
            .ok_or_else(|| format!("Unknown lua shebang option: {word}"))?;
        if let Some(flag) = flags
            .split_terminator(',')
            .find(|flag| !FLAGS.contains(flag))
        {
            return Err(format!("Unexpected flag in script shebang: {flag}"));
        }
    }
    Ok(())
}

/// Whether a script declares that it only reads.
pub(super) fn has_no_writes(source: &[u8]) -> bool {
    let (line, _) = split_flags(source);
    line.split(|byte| b" \t=,".contains(byte))
        .any(|flag| flag == b"no-writes")
}

fn line_length(text: &[u8]) -> usize {
    text.iter()
        .position(|byte| b"\r\n".contains(byte))
        .unwrap_or(text.len())
}

/// The length of the long string at the start of a text, such as `[==[a]==]`.
fn long_length(text: &[u8]) -> Option<usize> {
    let level = |text: &[u8]| {
        text.iter()
            .skip(1)
            .take_while(|byte| **byte == b'=')
            .count()
    };
    if text.first() != Some(&b'[') {
        return None;
    }
    let wanted = level(text);
    if text.get(wanted + 1) != Some(&b'[') {
        return None;
    }
    let closes = |rest: &[u8]| {
        rest.first() == Some(&b']') && level(rest) == wanted && rest.get(wanted + 1) == Some(&b']')
    };
    let close = (0..text.len()).find(|at| text.get(*at..).is_some_and(closes));
    Some(close.map_or(text.len(), |at| at + wanted + 2))
}

/// Copies a string whose opening quote was read, without the backslashes of unknown escapes. Returns the rest.
fn copy_quoted<'a>(quote: u8, mut rest: &'a [u8], out: &mut Vec<u8>) -> &'a [u8] {
    out.push(quote);
    while let Some(&byte) = rest.split_off_first() {
        if byte == b'\\'
            && let Some(&escaped) = rest.split_off_first()
        {
            if escaped.is_ascii_digit() || b"abfnrtv\\\"'\r\n".contains(&escaped) {
                out.push(byte);
            }
            out.push(escaped);
            continue;
        }
        out.push(byte);
        if byte == quote {
            break;
        }
    }
    rest
}

/// The length of the name or the number at the start of a text.
fn word_length(text: &[u8]) -> usize {
    let is_decimal =
        matches!(text, [b'0'..=b'9' | b'.', ..]) && !matches!(text, [b'0', b'x' | b'X', ..]);
    let goes_on = |pair: &&[u8]| match pair {
        [b'e' | b'E', b'+' | b'-'] | [_, b'.'] => is_decimal,
        _ => pair
            .last()
            .is_some_and(|byte| byte.is_ascii_alphanumeric() || *byte == b'_'),
    };
    1 + text.windows(2).take_while(goes_on).count()
}

/// Rewrites a script. `None` if it has too many words.
pub(super) fn adapt(source: &[u8]) -> Option<Vec<u8>> {
    let (_, mut rest) = split_flags(source);
    let mut out = Vec::with_capacity(source.len() + 256);
    let mut words = 0;
    while words <= WORDS_MAX {
        let length = match rest {
            [] => return Some(out),
            [b'a'..=b'z' | b'A'..=b'Z' | b'_' | b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => {
                let word = rest.split_off(..word_length(rest))?;
                let is_whole = word.iter().all(u8::is_ascii_digit)
                    || matches!(word, [b'0', b'x' | b'X', _, ..]);
                out.extend_from_slice(word);
                if is_whole {
                    out.extend_from_slice(b".0 ");
                }
                words += 1;
                continue;
            }
            [quote @ (b'"' | b'\''), after @ ..] => {
                words += 1;
                rest = copy_quoted(*quote, after, &mut out);
                continue;
            }
            [b'.', b'.', b'.', ..] => 3,
            [b'.', b'.', after @ ..] => {
                out.extend_from_slice(JOIN);
                rest = after;
                continue;
            }
            [b'%', after @ ..] => {
                out.extend_from_slice(REMAINDER);
                rest = after;
                continue;
            }
            [b'-', b'-', after @ ..] => {
                2 + long_length(after).unwrap_or_else(|| line_length(after))
            }
            _ => match long_length(rest) {
                Some(length) => {
                    words += 1;
                    length
                }
                None => 1,
            },
        };
        out.extend_from_slice(rest.split_off(..length).unwrap_or_default());
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_operators_whole_numbers_and_unknown_escapes_change() {
        let adapted = |text: &str| String::from_utf8(adapt(text.as_bytes()).unwrap()).unwrap();
        for same in [
            "f(...)",
            "'a..b%c'",
            r#""\"..\\" -- it's .."#,
            "[=[ ]] .. ]=]",
            "--[[ '\n.. ]] a[b[c1]] .5 1e-3 2.5",
            "'a",
        ] {
            assert_eq!(adapted(same), same);
        }
        assert_eq!(
            adapted("#!lua flags=no-writes\n'\\.'..a"),
            "\n'.' .. __right .. a"
        );
        assert_eq!(adapted("a%-b"), "a%__right^-b");
        assert_eq!(adapted("7-0xFE-1"), "7.0 -0xFE.0 -1.0 ");
        assert!(has_no_writes(b"#!lua flags=a,no-writes\n") && !has_no_writes(b"-- no-writes"));
    }
}
