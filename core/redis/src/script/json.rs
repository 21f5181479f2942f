//! `cjson.encode` and `cjson.decode`. Strings are bytes, which need not be UTF-8.

use mlua::{Error, Lua, LuaString, MultiValue, Result, Table, Value};

use super::budget::Budget;
use super::values::sorted_pairs;
use crate::float::{format_float, parse_float};

/// The most levels of tables. Each takes room on the stack of the thread.
const DEPTH_MAX: usize = 100;
/// The characters with a short escape, and their letters.
const ESCAPES: [(u8, u8); 8] = [
    (b'"', b'"'),
    (b'\\', b'\\'),
    (b'/', b'/'),
    (8, b'b'),
    (12, b'f'),
    (b'\n', b'n'),
    (b'\r', b'r'),
    (b'\t', b't'),
];

pub(super) fn encode(lua: &Lua, budget: &Budget, mut arguments: MultiValue) -> Result<MultiValue> {
    let mut out = Vec::new();
    write(
        &arguments.pop_front().unwrap_or_default(),
        budget,
        0,
        &mut out,
    )?;
    lua.pack_multi(lua.create_string(out)?)
}

fn write_string(text: &[u8], budget: &Budget, out: &mut Vec<u8>) -> Result<()> {
    budget.spend(text.len())?;
    out.push(b'"');
    for byte in text {
        if *byte >= 0x20 && !matches!(byte, b'"' | b'\\' | b'/' | 0x7F) {
            out.push(*byte);
        } else if let Some((_, letter)) = ESCAPES.iter().find(|(escaped, _)| escaped == byte) {
            out.extend([b'\\', *letter]);
        } else {
            budget.spend(20)?;
            out.extend(format!("\\u{byte:04x}").bytes());
        }
    }
    out.push(b'"');
    Ok(())
}

fn write(value: &Value, budget: &Budget, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    budget.spend(30)?;
    match value {
        Value::Nil | Value::LightUserData(_) => out.extend(b"null"),
        Value::Boolean(flag) => out.extend(flag.to_string().bytes()),
        Value::Integer(number) => out.extend(format_float(*number as f64, 14).bytes()),
        Value::Number(number) if number.is_finite() => {
            out.extend(format_float(*number, 14).bytes());
        }
        Value::Number(_) => {
            return Err(Error::runtime(
                "Cannot serialise number: must not be NaN or Inf",
            ));
        }
        Value::String(text) => write_string(&text.as_bytes(), budget, out)?,
        Value::Table(table) if depth < DEPTH_MAX => write_table(table, budget, depth + 1, out)?,
        Value::Table(_) => return Err(Error::runtime("Cannot serialise, excessive nesting")),
        other => {
            return Err(Error::runtime(format!(
                "Cannot serialise {}: type not supported",
                other.type_name()
            )));
        }
    }
    Ok(())
}

/// A table is an array if it has only positive integers as keys.
fn write_table(table: &Table, budget: &Budget, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    let mut count = 0;
    let mut highest = Some(0);
    table.for_each(|key: Value, _: Value| {
        count += 1;
        highest = match (highest, key.as_usize()) {
            (Some(highest), Some(key)) if key > 0 => Some(key.max(highest)),
            _ => None,
        };
        budget.spend(20)
    })?;
    if let Some(length @ 1..) = highest {
        // The default limits of cjson: beyond ten elements, at least half must be present.
        if length > 10.max(2 * count) {
            return Err(Error::runtime(
                "Cannot serialise table: excessively sparse array",
            ));
        }
        for at in 1..=length {
            out.push(if at == 1 { b'[' } else { b',' });
            write(&table.raw_get(at)?, budget, depth, out)?;
        }
        out.push(b']');
        return Ok(());
    }
    let pairs = sorted_pairs(table, budget, |[key, value], out| {
        match key {
            Value::String(text) => write_string(&text.as_bytes(), budget, out)?,
            Value::Integer(number) => write_string(number.to_string().as_bytes(), budget, out)?,
            Value::Number(number) => {
                write_string(format_float(number, 14).as_bytes(), budget, out)?;
            }
            _ => {
                return Err(Error::runtime(
                    "Cannot serialise table: table key must be a number or string",
                ));
            }
        }
        out.push(b':');
        write(&value, budget, depth, out)
    })?;
    out.push(b'{');
    out.extend(pairs.join(&b','));
    out.push(b'}');
    Ok(())
}

pub(super) fn decode(lua: &Lua, budget: &Budget, arguments: MultiValue) -> Result<MultiValue> {
    let text = lua.unpack_multi::<LuaString>(arguments)?.as_bytes();
    budget.spend(text.len())?;
    let mut parser = Parser {
        lua,
        budget,
        length: text.len(),
        rest: &text,
    };
    let value = parser.value(0)?;
    if parser.rest.trim_ascii().is_empty() {
        lua.pack_multi(value)
    } else {
        Err(parser.expected("the end"))
    }
}

struct Parser<'a> {
    lua: &'a Lua,
    budget: &'a Budget,
    length: usize,
    rest: &'a [u8],
}

impl Parser<'_> {
    fn expected(&self, token: &str) -> Error {
        let at = self.length - self.rest.len() + 1;
        Error::runtime(format!(
            "Expected {token} but found invalid token at character {at}"
        ))
    }

    /// Skips spaces, and then this token if it comes next.
    fn accept(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        let Some(rest) = self.rest.strip_prefix(token.as_bytes()) else {
            return false;
        };
        self.rest = rest;
        true
    }

    fn expect(&mut self, token: &str) -> Result<()> {
        if self.accept(token) {
            Ok(())
        } else {
            Err(self.expected(token))
        }
    }

    fn value(&mut self, depth: usize) -> Result<Value> {
        self.budget.spend(20)?;
        if self.accept("\"") {
            return self.string();
        }
        for (open, close) in [("[", "]"), ("{", "}")] {
            if depth < DEPTH_MAX && self.accept(open) {
                return self.table(close, depth + 1);
            }
        }
        for (word, value) in [
            ("true", Value::Boolean(true)),
            ("false", Value::Boolean(false)),
            ("null", Value::NULL),
            ("NaN", Value::Number(f64::NAN)),
            ("Infinity", Value::Number(f64::INFINITY)),
            ("-Infinity", Value::Number(f64::NEG_INFINITY)),
        ] {
            if self.accept(word) {
                return Ok(value);
            }
        }
        let length = self
            .rest
            .iter()
            .take_while(|byte| b"+-.0123456789eE".contains(byte))
            .count();
        let (digits, rest) = self.rest.split_at(length);
        let parsed = parse_float(digits).ok_or_else(|| self.expected("value"))?;
        self.rest = rest;
        Ok(Value::Number(parsed))
    }

    fn table(&mut self, close: &str, depth: usize) -> Result<Value> {
        let table = self.lua.create_table()?;
        let mut count = 0;
        while !self.accept(close) {
            if count > 0 {
                self.expect(",")?;
            }
            count += 1;
            let mut key = Value::Integer(count);
            if close == "}" {
                self.expect("\"")?;
                key = self.string()?;
                self.expect(":")?;
            }
            table.raw_set(key, self.value(depth)?)?;
        }
        Ok(Value::Table(table))
    }

    /// Reads a string after its opening quote.
    fn string(&mut self) -> Result<Value> {
        let mut bytes = Vec::new();
        loop {
            match self.rest.split_off_first() {
                Some(b'"') => return self.lua.create_string(bytes).map(Value::String),
                Some(b'\\') => self
                    .escape(&mut bytes)
                    .ok_or_else(|| self.expected("an escape"))?,
                Some(byte) => bytes.push(*byte),
                None => return Err(self.expected("the end of a string")),
            }
        }
    }

    /// Reads an escape after its backslash.
    fn escape(&mut self, out: &mut Vec<u8>) -> Option<()> {
        let letter = self.rest.split_off_first()?;
        if *letter != b'u' {
            let (byte, _) = ESCAPES.iter().find(|(_, other)| other == letter)?;
            out.push(*byte);
            return Some(());
        }
        let unit = |rest: &mut &[u8]| {
            u16::from_str_radix(std::str::from_utf8(rest.split_off(..4)?).ok()?, 16).ok()
        };
        let mut units = vec![unit(&mut self.rest)?];
        // The first half of a surrogate pair. The second follows in an escape of its own.
        if matches!(units[..], [0xD800..0xDC00]) {
            self.rest = self.rest.strip_prefix(b"\\u")?;
            units.push(unit(&mut self.rest)?);
        }
        let text = String::from_utf16(&units).ok()?;
        out.extend(text.bytes());
        Some(())
    }
}
