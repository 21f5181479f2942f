//! The patterns of Lua, as its manual defines them. The interpreter's own matcher cannot be interrupted, and a short
//! pattern can keep it busy for years. This one counts its steps.

use mlua::{Error, Lua, LuaString, MultiValue, Result, Value};

use super::budget::Budget;

/// The most open choices and captures of a match. Each takes room on the stack of the thread.
const DEPTH_MAX: usize = 200;

/// The end of a capture.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Open,
    At(usize),
    /// The capture is `()`, which stands for its position.
    Position,
}

struct Capture {
    start: usize,
    end: End,
}

struct Matcher<'a> {
    text: &'a [u8],
    budget: &'a Budget,
    captures: Vec<Capture>,
}

fn malformed(reason: &str) -> Error {
    Error::runtime(format!("malformed pattern ({reason})"))
}

/// Whether the class `%letter` has a byte.
fn in_class(letter: u8, byte: u8) -> bool {
    let has = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        // 11 is the vertical tab, which `is_ascii_whitespace` lacks.
        b's' => byte.is_ascii_whitespace() || byte == 11,
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    has == letter.is_ascii_lowercase()
}

/// Whether the inside of `[...]` has a byte.
fn in_set(mut set: &[u8], byte: u8) -> bool {
    loop {
        let (has, rest) = match set {
            [] => return false,
            [b'%', letter, rest @ ..] => (in_class(*letter, byte), rest),
            [first, b'-', last, rest @ ..] => ((*first..=*last).contains(&byte), rest),
            [literal, rest @ ..] => (*literal == byte, rest),
        };
        if has {
            return true;
        }
        set = rest;
    }
}

/// Whether an item for one byte matches it.
fn fits(item: &[u8], byte: u8) -> bool {
    match item {
        b"." => true,
        [b'%', letter] => in_class(*letter, byte),
        [b'[', b'^', set @ .., b']'] => !in_set(set, byte),
        [b'[', set @ .., b']'] => in_set(set, byte),
        literal => literal == [byte],
    }
}

/// Splits a pattern after its first item for one byte.
fn split_item(pattern: &[u8]) -> Result<(&[u8], &[u8])> {
    let length = match pattern {
        [b'%', ..] => 2,
        [b'[', ..] => {
            let first = if pattern.get(1) == Some(&b'^') { 2 } else { 1 };
            let mut at = first;
            // A `]` at the start of the set is a literal.
            while at == first || pattern.get(at) != Some(&b']') {
                let byte = *pattern.get(at).ok_or_else(|| malformed("missing ']'"))?;
                at += if byte == b'%' { 2 } else { 1 };
            }
            at + 1
        }
        _ => 1,
    };
    pattern
        .split_at_checked(length)
        .ok_or_else(|| malformed("ends with '%'"))
}

impl Matcher<'_> {
    fn rest(&self, at: usize) -> &[u8] {
        self.text.get(at..).unwrap_or_default()
    }

    fn fits_at(&self, item: &[u8], at: usize) -> Result<bool> {
        self.budget.spend(item.len())?;
        Ok(self.text.get(at).is_some_and(|byte| fits(item, *byte)))
    }

    /// Matches a pattern at a position. Returns the end of the match.
    fn run(&mut self, mut pattern: &[u8], mut at: usize, depth: usize) -> Result<Option<usize>> {
        if depth > DEPTH_MAX {
            return Err(Error::runtime("pattern too complex"));
        }
        loop {
            self.budget.spend(2)?;
            let (length, rest) = match pattern {
                [] => return Ok(Some(at)),
                b"$" => return Ok((at == self.text.len()).then_some(at)),
                [b'(', b')', rest @ ..] => return self.open(End::Position, rest, at, depth),
                [b'(', rest @ ..] => return self.open(End::Open, rest, at, depth),
                [b')', rest @ ..] => return self.close(rest, at, depth),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(*open, *close, at)?, rest),
                // A frontier: the previous byte is not in the set, and the next one is. Beyond the text, bytes are 0.
                [b'%', b'f', rest @ ..] => {
                    let (set, rest) = split_item(rest)?;
                    let [before, next] = [at.wrapping_sub(1), at]
                        .map(|at| fits(set, self.text.get(at).copied().unwrap_or(0)));
                    self.budget.spend(set.len())?;
                    ((!before && next).then_some(0), rest)
                }
                [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.repeated(*digit, at)?, rest),
                _ => match split_item(pattern)? {
                    (item, [kind @ (b'*' | b'+' | b'?' | b'-'), rest @ ..]) => {
                        return self.repeat(item, *kind, rest, at, depth);
                    }
                    (item, rest) => (self.fits_at(item, at)?.then_some(1), rest),
                },
            };
            let Some(length) = length else {
                return Ok(None);
            };
            pattern = rest;
            at += length;
        }
    }

    fn open(&mut self, end: End, rest: &[u8], at: usize, depth: usize) -> Result<Option<usize>> {
        self.captures.push(Capture { start: at, end });
        let found = self.run(rest, at, depth + 1)?;
        if found.is_none() {
            self.captures.pop();
        }
        Ok(found)
    }

    #[expect(
        clippy::indexing_slicing,
        reason = "a failed match removes only the captures that it has added"
    )]
    fn close(&mut self, rest: &[u8], at: usize, depth: usize) -> Result<Option<usize>> {
        let open = self
            .captures
            .iter()
            .rposition(|capture| capture.end == End::Open);
        let open = open.ok_or_else(|| Error::runtime("invalid pattern capture"))?;
        self.captures[open].end = End::At(at);
        let found = self.run(rest, at, depth + 1)?;
        if found.is_none() {
            self.captures[open].end = End::Open;
        }
        Ok(found)
    }

    /// The length of the text from an opening byte to its closing one.
    fn balanced(&self, open: u8, close: u8, at: usize) -> Result<Option<usize>> {
        let Some(inside) = self.rest(at).strip_prefix(&[open]) else {
            return Ok(None);
        };
        let mut level = 1_usize;
        let end = inside.iter().position(|byte| {
            if *byte == close {
                level -= 1;
            } else if *byte == open {
                level += 1;
            }
            level == 0
        });
        self.budget.spend(end.unwrap_or(inside.len()))?;
        Ok(end.map(|end| end + 2))
    }

    /// The length of an earlier capture, if its text comes again.
    fn repeated(&self, digit: u8, at: usize) -> Result<Option<usize>> {
        let index = usize::from(digit.wrapping_sub(b'1'));
        let Some(Capture {
            start,
            end: End::At(end),
        }) = self.captures.get(index)
        else {
            return Err(Error::runtime("invalid capture index"));
        };
        let earlier = self.text.get(*start..*end).unwrap_or_default();
        self.budget.spend(earlier.len() / 8)?;
        Ok(self.rest(at).starts_with(earlier).then_some(earlier.len()))
    }

    /// Matches an item with a quantifier, and the rest of the pattern.
    fn repeat(
        &mut self,
        item: &[u8],
        kind: u8,
        rest: &[u8],
        at: usize,
        depth: usize,
    ) -> Result<Option<usize>> {
        let mut end = at;
        // `-` takes as few bytes as possible. The others take as many as possible, and then give some back.
        if kind == b'-' {
            loop {
                let found = self.run(rest, end, depth + 1)?;
                if found.is_some() || !self.fits_at(item, end)? {
                    return Ok(found);
                }
                end += 1;
            }
        }
        while (kind != b'?' || end == at) && self.fits_at(item, end)? {
            end += 1;
        }
        let shortest = if kind == b'+' { at + 1 } else { at };
        for end in (shortest..=end).rev() {
            if let Some(found) = self.run(rest, end, depth + 1)? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }
}

/// `string.find`. The arguments are the text, the pattern, the first position, and whether the pattern is plain text.
pub(super) fn search(lua: &Lua, budget: &Budget, arguments: MultiValue) -> Result<MultiValue> {
    let (text, pattern, first, is_plain): (LuaString, LuaString, Option<i64>, bool) =
        lua.unpack_multi(arguments)?;
    let text = text.as_bytes();
    let pattern = pattern.as_bytes();
    let first = first.unwrap_or(1);
    let distance = crate::arguments::index(first.unsigned_abs());
    let first = if first < 0 {
        text.len().saturating_sub(distance)
    } else {
        distance.saturating_sub(1).min(text.len())
    };
    let anchored = if is_plain {
        None
    } else {
        pattern.strip_prefix(b"^")
    };
    let last = if anchored.is_some() {
        first
    } else {
        text.len()
    };
    let mut matcher = Matcher {
        text: &text,
        budget,
        captures: Vec::new(),
    };
    for start in first..=last {
        let end = if is_plain {
            budget.spend(1 + pattern.len() / 32)?;
            matcher
                .rest(start)
                .starts_with(&pattern)
                .then_some(start + pattern.len())
        } else {
            matcher.run(anchored.unwrap_or(&pattern), start, 0)?
        };
        let Some(end) = end else { continue };
        let capture = |Capture { start, end }: &Capture| match end {
            End::At(end) => lua
                .create_string(text.get(*start..*end).unwrap_or_default())
                .map(Value::String),
            End::Position => lua.pack(start + 1),
            End::Open => Err(Error::runtime("unfinished capture")),
        };
        return [lua.pack(start + 1), lua.pack(end)]
            .into_iter()
            .chain(matcher.captures.iter().map(capture))
            .collect();
    }
    lua.pack_multi(Value::Nil)
}
