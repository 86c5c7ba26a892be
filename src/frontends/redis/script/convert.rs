//! Converts between replies and Lua values, by Redis' rules for RESP2 scripts.
use bytes::Bytes;
use mlua::{Lua, Table, Value};

use crate::resp::Resp;

/// Maximum nesting depth of tables, in a reply or in MessagePack.
pub(super) const DEPTH_MAX: usize = 100;
/// Bytes charged for each item of a result. This also bounds the number of items.
const ITEM_BYTES: usize = 1024;

/// Converts the reply of a command to the value that the script receives.
pub(super) fn to_lua(lua: &Lua, reply: Resp) -> mlua::Result<Value> {
    let single_field_table =
        |name: &str, text: &str| lua.create_table_from([(name, text)]).map(Value::Table);
    match reply {
        Resp::Status(text) => single_field_table("ok", &text),
        Resp::Error(text) => single_field_table("err", &text),
        Resp::Integer(number) => Ok(Value::Number(number as f64)),
        Resp::Bulk(bytes) => lua.create_string(bytes).map(Value::String),
        Resp::Verbatim(text) | Resp::Double(text) => lua.create_string(text).map(Value::String),
        Resp::Nil | Resp::NilArray | Resp::Encoded(_) => Ok(Value::Boolean(false)),
        Resp::NestedMap(items) => to_lua(
            lua,
            Resp::Array(items.chunks(2).map(|pair| Resp::Array(pair.to_vec())).collect()),
        ),
        Resp::Array(items)
        | Resp::Set(items)
        | Resp::Map(items)
        | Resp::Push(items)
        | Resp::Pairs(items) => {
            let table = lua.create_table_with_capacity(items.len(), 0)?;
            items.into_iter().try_for_each(|item| table.raw_push(to_lua(lua, item)?))?;
            Ok(Value::Table(table))
        }
    }
}

/// Converts the result of a script to the client's reply. Returns `None` if it is too large: a table may reference
/// another one many times.
pub(super) fn to_reply(result: &Value, mut bytes_max: usize) -> Option<Resp> {
    to_reply_bounded(result, DEPTH_MAX, &mut bytes_max)
}

fn to_reply_bounded(value: &Value, depth: usize, bytes_left: &mut usize) -> Option<Resp> {
    let mut charge = |bytes: usize| bytes_left.checked_sub(bytes).map(|left| *bytes_left = left);
    charge(ITEM_BYTES)?;
    Some(match value {
        Value::Boolean(true) => Resp::Integer(1),
        Value::Integer(number) => Resp::Integer(*number),
        Value::Number(number) if number.abs() < i64::MAX as f64 => Resp::Integer(*number as i64),
        Value::Number(_) => Resp::Integer(i64::MIN),
        Value::String(text) => {
            charge(text.as_bytes().len())?;
            Resp::Bulk(Bytes::copy_from_slice(&text.as_bytes()))
        }
        Value::Table(table) => match (string_field(table, "err"), string_field(table, "ok")) {
            (Some(text), _) => charge(text.len()).map(|()| Resp::Error(text.into()))?,
            (None, Some(text)) => charge(text.len()).map(|()| Resp::Status(text.into()))?,
            (None, None) => table_to_reply(table, depth, bytes_left)?,
        },
        _ => Resp::Nil,
    })
}

/// Converts an array, or a table whose one field names a type of RESP3.
fn table_to_reply(table: &Table, depth: usize, bytes_left: &mut usize) -> Option<Resp> {
    let convert = |item: Value| to_reply_bounded(&item, depth.checked_sub(1)?, bytes_left);
    let field = |name: &str| table.raw_get(name).unwrap_or(Value::Nil);

    Some(match (field("double"), field("map"), field("set")) {
        (Value::Integer(number), ..) => Resp::Double(number.to_string()),
        (Value::Number(number), ..) => Resp::Double(format_number(number).to_ascii_lowercase()),
        (_, Value::Table(map), _) => {
            let items = map.pairs().map_while(Result::ok).flat_map(|(key, value)| [key, value]);
            Resp::Map(items.map(convert).collect::<Option<_>>()?)
        }
        (_, _, Value::Table(set)) => {
            let items = set.pairs::<Value, Value>().map_while(Result::ok).map(|(key, _)| key);
            Resp::Set(items.map(convert).collect::<Option<_>>()?)
        }
        _ => Resp::Array(
            table.sequence_values().map_while(Result::ok).map(convert).collect::<Option<_>>()?,
        ),
    })
}

/// Returns a string field of a table, as a single line.
pub(super) fn string_field(table: &Table, field: &str) -> Option<String> {
    let text = table.raw_get::<Value>(field).ok()?;
    Some(to_single_line(&text.as_string()?.to_string_lossy()))
}

pub(super) fn to_single_line(text: &str) -> String {
    text.replace(['\r', '\n'], " ")
}

/// Formats a number as a command argument, in its shortest lossless form.
pub(super) fn format_number(number: f64) -> String {
    match number.abs() {
        size if size == 0.0 || (1e-5..1e19).contains(&size) => number.to_string(),
        _ => format!("{number:e}"),
    }
}
