//! `cmsgpack.pack` and `cmsgpack.unpack`, for MessagePack without its extension types.

use mlua::{Error, Lua, LuaString, MultiValue, Result, Value};
use rmp::{Marker, decode, encode};

use super::budget::Budget;
use super::values::{array_length, sorted_pairs};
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

fn write(value: &Value, budget: &Budget, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    budget.spend(30)?;
    let count = |length: usize| u32::try_from(length).map_err(Error::runtime);
    match value {
        Value::Boolean(flag) => encode::write_bool(out, *flag)?,
        Value::Integer(integer) => {
            encode::write_sint(out, *integer).map_err(Error::runtime)?;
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
                encode::write_f32(out, short).map_err(Error::runtime)?;
            } else {
                encode::write_f64(out, *float).map_err(Error::runtime)?;
            }
        }
        Value::String(text) => {
            let text = budget.copy(text)?;
            encode::write_str_len(out, count(text.len())?).map_err(Error::runtime)?;
            out.extend_from_slice(&text);
        }
        Value::Table(table) if depth < PACKED_DEPTH_MAX => match array_length(table, budget)? {
            Some(length) => {
                encode::write_array_len(out, count(length)?).map_err(Error::runtime)?;
                for value in table.sequence_values::<Value>() {
                    write(&value?, budget, depth + 1, out)?;
                }
            }
            None => {
                let pairs = sorted_pairs(table, budget, |[key, value], out| {
                    write(&key, budget, depth + 1, out)?;
                    write(&value, budget, depth + 1, out)
                })?;
                encode::write_map_len(out, count(pairs.len())?).map_err(Error::runtime)?;
                out.extend(pairs.concat());
            }
        },
        _ => encode::write_nil(out)?,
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

fn missing<E>(_: E) -> Error {
    Error::runtime("Missing bytes in input.")
}

impl<'a> Parser<'a> {
    fn read<T, E>(&mut self, read: fn(&mut &'a [u8]) -> std::result::Result<T, E>) -> Result<T> {
        read(&mut self.rest).map_err(missing)
    }

    fn string(&mut self, length: u32) -> Result<Value> {
        let bytes = self
            .rest
            .split_off(..length as usize)
            .ok_or_else(|| missing(()))?;
        self.lua.create_string(bytes).map(Value::String)
    }

    fn value(&mut self, depth: usize) -> Result<Value> {
        self.budget.spend(20)?;
        let first = self.rest.first().ok_or_else(|| missing(()))?;
        if depth > DEPTH_MAX {
            return Err(Error::runtime("The input is nested too deeply."));
        }
        Ok(match Marker::from_u8(*first) {
            Marker::Null => self.read(decode::read_nil).map(|()| Value::Nil)?,
            Marker::True | Marker::False => Value::Boolean(self.read(decode::read_bool)?),
            Marker::FixPos(_)
            | Marker::FixNeg(_)
            | Marker::I8
            | Marker::I16
            | Marker::I32
            | Marker::I64 => Value::Number(self.read(decode::read_int::<i64, _>)? as f64),
            Marker::U8 | Marker::U16 | Marker::U32 | Marker::U64 => {
                Value::Number(self.read(decode::read_int::<u64, _>)? as f64)
            }
            Marker::F32 => Value::Number(self.read(decode::read_f32)?.into()),
            Marker::F64 => Value::Number(self.read(decode::read_f64)?),
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
                let length = self.read(decode::read_str_len)?;
                self.string(length)?
            }
            Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => {
                let length = self.read(decode::read_bin_len)?;
                self.string(length)?
            }
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => {
                let table = self.lua.create_table()?;
                for index in 1..=self.read(decode::read_array_len)? {
                    table.raw_set(index, self.value(depth + 1)?)?;
                }
                Value::Table(table)
            }
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => {
                let table = self.lua.create_table()?;
                for _ in 0..self.read(decode::read_map_len)? {
                    table.raw_set(self.value(depth + 1)?, self.value(depth + 1)?)?;
                }
                Value::Table(table)
            }
            _ => return Err(Error::runtime("Bad data format in input.")),
        })
    }
}
