//! `cmsgpack.pack` and `cmsgpack.unpack`, for MessagePack without its extension types.

use bytes::BufMut;
use mlua::{Error, Lua, LuaString, MultiValue, Result, Value};

use super::budget::Budget;
use super::values::{array_length, number, sorted_pairs};
use crate::arguments::index;
use crate::float::truncate;

/// Deeper tables are packed as nil, as in Redis.
const PACKED_DEPTH_MAX: usize = 16;
/// The most levels that are unpacked. Each takes room on the stack of the thread.
const DEPTH_MAX: usize = 100;
/// The most values in one text. Lua returns them on its stack.
const VALUES_MAX: usize = 8_000;

pub(super) fn pack(lua: &Lua, budget: &Budget, arguments: MultiValue) -> Result<MultiValue> {
    let mut out = Vec::new();
    for value in arguments {
        write(&value, budget, 0, &mut out)?;
    }
    lua.pack_multi(lua.create_string(out)?)
}

/// Writes the first tag whose width the number fits into, and the number. `tags` has each with its width in bytes.
fn write_sized(number: u64, tags: &[(u8, usize)], out: &mut Vec<u8>) {
    if let Some((tag, bytes)) = tags
        .iter()
        .find(|(_, bytes)| *bytes == 8 || number >> (8 * bytes) == 0)
    {
        out.push(*tag);
        out.put_uint(number, *bytes);
    }
}

/// Writes a length. If it is less than `short`, it is added to the tag `fixed`. Otherwise it follows one of `tags`.
fn write_length(length: usize, fixed: u8, short: u8, tags: &[(u8, usize)], out: &mut Vec<u8>) {
    match u8::try_from(length) {
        Ok(length) if length < short => out.push(fixed + length),
        _ => write_sized(length as u64, tags, out),
    }
}

fn write(value: &Value, budget: &Budget, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    budget.spend(30)?;
    match value {
        Value::Boolean(flag) => out.push(0xC2 + u8::from(*flag)),
        Value::Integer(small @ -32..128) => out.put_int(*small, 1),
        Value::Integer(positive @ 0..) => {
            write_sized(
                positive.unsigned_abs(),
                &[(0xCC, 1), (0xCD, 2), (0xCE, 4), (0xCF, 8)],
                out,
            );
        }
        Value::Integer(negative) => {
            // It fits if its sign bit at that width, and all bits above it, are ones.
            let fits = |(_, bytes): &(u8, usize)| negative >> (8 * bytes - 1) == -1;
            let (tag, bytes) = [(0xD0, 1), (0xD1, 2), (0xD2, 4)]
                .into_iter()
                .find(fits)
                .unwrap_or((0xD3, 8));
            out.push(tag);
            out.put_int(*negative, bytes);
        }
        Value::Number(whole)
            if whole.fract() == 0.0 && (i64::MIN as f64..i64::MAX as f64).contains(whole) =>
        {
            write(&Value::Integer(truncate(*whole)), budget, depth, out)?;
        }
        Value::Number(float) => {
            #[expect(
                clippy::cast_possible_truncation,
                reason = "it is used only if nothing is lost"
            )]
            let short = *float as f32;
            if f64::from(short) == *float {
                out.push(0xCA);
                out.put_f32(short);
            } else {
                out.push(0xCB);
                out.put_f64(*float);
            }
        }
        Value::String(text) => {
            let text = budget.copy(text)?;
            write_length(
                text.len(),
                0xA0,
                32,
                &[(0xD9, 1), (0xDA, 2), (0xDB, 4)],
                out,
            );
            out.extend_from_slice(&text);
        }
        Value::Table(table) if depth < PACKED_DEPTH_MAX => match array_length(table, budget)? {
            Some(length) => {
                write_length(length, 0x90, 16, &[(0xDC, 2), (0xDD, 4)], out);
                for value in table.sequence_values::<Value>() {
                    write(&value?, budget, depth + 1, out)?;
                }
            }
            None => {
                let pairs = sorted_pairs(table, budget, |[key, value], out| {
                    write(&key, budget, depth + 1, out)?;
                    write(&value, budget, depth + 1, out)
                })?;
                write_length(pairs.len(), 0x80, 16, &[(0xDE, 2), (0xDF, 4)], out);
                out.extend(pairs.concat());
            }
        },
        _ => out.push(0xC0),
    }
    Ok(())
}

pub(super) fn unpack(lua: &Lua, budget: &Budget, arguments: MultiValue) -> Result<MultiValue> {
    let text = lua.unpack_multi::<LuaString>(arguments)?.as_bytes();
    let mut parser = Parser {
        lua,
        budget,
        rest: &text,
    };
    let mut values = MultiValue::new();
    budget.spend(text.len() / 8)?;
    while !parser.rest.is_empty() {
        if values.len() == VALUES_MAX {
            return Err(Error::runtime("too many return values at once"));
        }
        values.push_back(parser.value(0)?);
    }
    Ok(values)
}

struct Parser<'a> {
    lua: &'a Lua,
    budget: &'a Budget,
    rest: &'a [u8],
}

impl<'a> Parser<'a> {
    fn bytes(&mut self, count: u64) -> Result<&'a [u8]> {
        self.rest
            .split_off(..index(count))
            .ok_or_else(|| Error::runtime("Missing bytes in input."))
    }

    /// Reads a number of 1, 2, 4 or 8 bytes, for a `power` from 0 to 3.
    fn unsigned(&mut self, power: u64) -> Result<u64> {
        Ok(self
            .bytes(1 << power)?
            .iter()
            .fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn string(&mut self, length: u64) -> Result<Value> {
        self.lua
            .create_string(self.bytes(length)?)
            .map(Value::String)
    }

    fn table(&mut self, count: u64, is_map: bool, depth: usize) -> Result<Value> {
        let table = self.lua.create_table()?;
        for at in 1..=count.cast_signed() {
            let key = if is_map {
                self.value(depth + 1)?
            } else {
                Value::Integer(at)
            };
            table.raw_set(key, self.value(depth + 1)?)?;
        }
        Ok(Value::Table(table))
    }

    fn value(&mut self, depth: usize) -> Result<Value> {
        self.budget.spend(20)?;
        Ok(match self.unsigned(0)? {
            _ if depth > DEPTH_MAX => {
                return Err(Error::runtime("The input is nested too deeply."));
            }
            tag @ 0..0x80 => Value::Integer(tag.cast_signed()),
            // fixmap, then fixarray. The low bits are the count.
            tag @ 0x80..0xA0 => self.table(tag & 15, tag < 0x90, depth)?,
            // fixstr. The low bits are the length.
            tag @ 0xA0..0xC0 => self.string(tag & 31)?,
            0xC0 => Value::Nil,
            tag @ (0xC2 | 0xC3) => Value::Boolean(tag == 0xC3),
            // bin 8, 16 and 32.
            tag @ 0xC4..=0xC6 => self
                .unsigned(tag - 0xC4)
                .and_then(|length| self.string(length))?,
            0xCA => number(f32::from_bits(u32::try_from(self.unsigned(2)?).unwrap_or(0)).into()),
            0xCB => number(f64::from_bits(self.unsigned(3)?)),
            // uint 8 to 64.
            tag @ 0xCC..=0xCF => number(self.unsigned(tag - 0xCC)? as f64),
            // int 8 to 64. The two shifts extend the sign.
            tag @ 0xD0..=0xD3 => {
                let unused = 64 - (8 << (tag - 0xD0));
                Value::Integer((self.unsigned(tag - 0xD0)? << unused).cast_signed() >> unused)
            }
            // str 8, 16 and 32.
            tag @ 0xD9..=0xDB => self
                .unsigned(tag - 0xD9)
                .and_then(|length| self.string(length))?,
            // array 16 and 32, then map 16 and 32.
            tag @ 0xDC..=0xDF => self
                .unsigned(1 + tag % 2)
                .and_then(|count| self.table(count, tag > 0xDD, depth))?,
            // Negative fixint: the tag is the number, as an `i8`.
            tag @ 0xE0.. => Value::Integer(tag.cast_signed() - 0x100),
            _ => return Err(Error::runtime("Bad data format in input.")),
        })
    }
}
