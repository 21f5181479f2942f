//! Converts between replies and the values of Lua, by the rules of Redis.

use mlua::{Lua, Table, Value};

use super::budget::Budget;
use crate::float::{format_float, truncate};
use ringkeep_commands::{FoundValue, Reply};

/// The most levels of tables in a result. Messages between nodes allow a few more.
const DEPTH_MAX: usize = 12;

/// The text of an error.
pub(super) fn text_of(value: &Value) -> String {
    let Some(text) = value.as_string().map(mlua::LuaString::as_bytes) else {
        return String::new();
    };
    String::from_utf8_lossy(text.get(..64 << 10).unwrap_or(&text)).into_owned()
}

/// The number of elements of a table, if its keys are 1 up to that number.
pub(super) fn array_length(table: &Table, budget: &Budget) -> mlua::Result<Option<usize>> {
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
    Ok(highest.filter(|highest| *highest == count))
}

/// Encodes each key of a table with its value, and sorts the results. Each interpreter has its own order of keys, but
/// equal tables must give equal bytes.
pub(super) fn sorted_pairs(
    table: &Table,
    budget: &Budget,
    write: impl Fn([Value; 2], &mut Vec<u8>) -> mlua::Result<()>,
) -> mlua::Result<Vec<Vec<u8>>> {
    let mut parts = Vec::new();
    for pair in table.pairs::<Value, Value>() {
        let mut part = Vec::new();
        write(pair?.into(), &mut part)?;
        budget.spend(20 + part.len() / 16)?;
        parts.push(part);
    }
    parts.sort_unstable();
    Ok(parts)
}

/// Converts the reply of a command.
pub(super) fn to_lua(lua: &Lua, reply: Reply, resp3: bool) -> mlua::Result<Value> {
    let tagged =
        |name: &str, value: Value| lua.create_table_from([(name, value)]).map(Value::Table);
    let convert = |reply| to_lua(lua, reply, resp3);
    let table = |replies: &mut dyn Iterator<Item = Reply>| {
        let table = lua.create_table()?;
        for (reply, at) in replies.zip(1..) {
            table.raw_seti(at, convert(reply)?)?;
        }
        Ok(Value::Table(table))
    };
    let map = |entries: &mut dyn Iterator<Item = (Reply, mlua::Result<Value>)>| {
        let table = lua.create_table()?;
        for (key, value) in entries {
            table.raw_set(convert(key)?, value?)?;
        }
        Ok::<_, mlua::Error>(Value::Table(table))
    };
    match reply {
        Reply::Ok => tagged("ok", lua.pack("OK")?),
        Reply::Simple(text) => tagged("ok", lua.pack(&*text)?),
        Reply::Error(text) => tagged("err", lua.pack(text)?),
        Reply::ValueError(error) => tagged("err", lua.pack(error.text())?),
        Reply::Integer(number) => Ok(Value::Number(number as f64)),
        Reply::Double(text) => tagged("double", Value::Number(text.parse().unwrap_or(f64::NAN))),
        Reply::Bulk(bytes) | Reply::Value(FoundValue { value: bytes, .. }) => {
            lua.create_string(bytes).map(Value::String)
        }
        Reply::Text(text) => lua.pack(text),
        Reply::Null | Reply::NullArray => Ok(if resp3 {
            Value::Nil
        } else {
            Value::Boolean(false)
        }),
        Reply::Set(members) if resp3 => tagged(
            "set",
            map(&mut members
                .into_iter()
                .map(|member| (member, Ok(Value::Boolean(true)))))?,
        ),
        Reply::Map(entries) if resp3 => tagged(
            "map",
            map(&mut entries
                .into_iter()
                .map(|(key, value)| (key, convert(value))))?,
        ),
        Reply::Array(replies) | Reply::Set(replies) => table(&mut replies.into_iter()),
        Reply::Map(entries) => {
            table(&mut entries.into_iter().flat_map(|(key, value)| [key, value]))
        }
    }
}

/// Converts the result of a script.
pub(super) fn to_reply(
    value: &Value,
    budget: &Budget,
    resp3: bool,
    depth: usize,
) -> mlua::Result<Reply> {
    budget.allocate(2 * size_of::<Reply>())?;
    let table = match value {
        Value::Boolean(true) => return Ok(Reply::Integer(1)),
        Value::Integer(number) => return Ok(Reply::Integer(*number)),
        Value::Number(number) => return Ok(Reply::Integer(truncate(*number))),
        Value::String(text) => return budget.copy(text).map(Reply::Bulk),
        Value::Table(_) if depth == DEPTH_MAX => {
            return Ok(Reply::error("reached lua stack limit"));
        }
        Value::Table(table) => table,
        _ => return Ok(Reply::Null),
    };
    let convert = |value: &Value| to_reply(value, budget, resp3, depth + 1);
    let line = |text: &Value| {
        let line = text_of(text).replace(['\r', '\n'], " ");
        budget.allocate(line.len()).map(|()| line)
    };
    let entries = |table: &Table| {
        let converted = table
            .pairs::<Value, Value>()
            .map(|pair| pair.and_then(|(key, value)| Ok((convert(&key)?, convert(&value)?))));
        converted.collect::<mlua::Result<Vec<_>>>()
    };
    let double = |number| {
        if resp3 {
            Reply::Double(format_float(number, 17))
        } else {
            Reply::bulk(format_float(number, 17))
        }
    };
    for name in [
        "err",
        "ok",
        "double",
        "big_number",
        "verbatim_string",
        "map",
        "set",
    ] {
        return Ok(match (name, table.raw_get(name)?) {
            ("err", text @ Value::String(_)) => Reply::Error(line(&text)?),
            ("ok", text @ Value::String(_)) => Reply::Simple(line(&text)?.into()),
            ("double", Value::Number(number)) => double(number),
            ("double", Value::Integer(number)) => double(number as f64),
            ("big_number", digits @ Value::String(_)) => Reply::bulk(line(&digits)?),
            ("verbatim_string", Value::Table(parts)) => match parts.raw_get("string")? {
                Value::String(text) => {
                    Reply::Text(String::from_utf8_lossy(&budget.copy(&text)?).into_owned())
                }
                _ => continue,
            },
            ("map", Value::Table(map)) => Reply::Map(entries(&map)?),
            ("set", Value::Table(set)) => Reply::Set(
                entries(&set)?
                    .into_iter()
                    .map(|(member, _)| member)
                    .collect(),
            ),
            _ => continue,
        });
    }
    table
        .sequence_values()
        .map(|value| convert(&value?))
        .collect::<mlua::Result<_>>()
        .map(Reply::Array)
}
