//! `cjson.encode` and `cjson.decode`, configured as in Redis.
mod decode;

use mlua::{Error, Function, Lua, LuaString, Table, Value};

use super::budget::ScriptBudget;
pub(super) use decode::decode;
use orbweb_protocol::value::VALUE_BYTES_MAX;

/// The maximum nesting depth. That many calls would overflow a thread's stack, so neither direction is recursive.
const DEPTH_MAX: usize = 1000;
/// A sparse array is rejected if it is longer than this and less than half full.
const SPARSE_LEN_MAX: usize = 10;

pub(super) fn encode(lua: &Lua, budget: &ScriptBudget, value: &Value) -> mlua::Result<LuaString> {
    let mut writer = Encoder {
        lua,
        budget,
        next: lua.globals().raw_get("next")?,
        open: Vec::new(),
        out: Vec::new(),
    };
    writer.value(value)?;
    while let Some(table) = writer.open.pop() {
        writer.next_item(table)?;
    }
    lua.create_string(writer.out)
}

struct Encoder<'a> {
    lua: &'a Lua,
    budget: &'a ScriptBudget,
    /// Lua's own function, which no script can replace.
    next: Function,
    open: Vec<OpenTable>,
    out: Vec<u8>,
}

/// A table whose end wasn't written yet.
enum OpenTable {
    Array { table: Table, written: usize, len: usize },
    Object { table: Table, last_key: Value },
}

impl Encoder<'_> {
    /// Writes a scalar, or the start of a table.
    fn value(&mut self, value: &Value) -> mlua::Result<()> {
        self.budget.spend(1)?;
        match value {
            Value::Nil | Value::LightUserData(_) => self.write(b"null"),
            Value::Boolean(flag) => self.write(if *flag { b"true" } else { b"false" }),
            Value::Number(number) if !number.is_finite() => {
                Err(serialize_error("number: must not be NaN or Inf"))
            }
            Value::Number(_) | Value::Integer(_) => {
                self.write(&self.to_lua_string(value)?.as_bytes())
            }
            Value::String(text) => self.quoted(&text.as_bytes()),
            Value::Table(_) if self.open.len() == DEPTH_MAX => {
                Err(serialize_error("table: excessive nesting"))
            }
            Value::Table(table) => match self.array_len(table)? {
                0 => {
                    self.open
                        .push(OpenTable::Object { table: table.clone(), last_key: Value::Nil });
                    self.write(b"{")
                }
                len => {
                    self.open.push(OpenTable::Array { table: table.clone(), written: 0, len });
                    self.write(b"[")
                }
            },
            other => Err(serialize_error(&format!("{}: type not supported", other.type_name()))),
        }
    }

    /// Returns 0 if the table is empty or has a key that isn't a positive integer.
    fn array_len(&self, table: &Table) -> mlua::Result<usize> {
        let (mut len, mut filled) = (0, 0);
        for pair in table.pairs::<Value, Value>() {
            self.budget.spend(1)?;
            let Some(index @ 1..) = pair?.0.as_usize() else { return Ok(0) };
            (len, filled) = (len.max(index), filled + 1);
        }
        let is_sparse = len > SPARSE_LEN_MAX.max(2 * filled);
        if is_sparse { Err(serialize_error("table: excessively sparse array")) } else { Ok(len) }
    }

    /// Writes the next item of a table, or its end.
    fn next_item(&mut self, mut open: OpenTable) -> mlua::Result<()> {
        let item = match &mut open {
            OpenTable::Array { written, len, .. } if written == len => return self.write(b"]"),
            OpenTable::Array { table, written, .. } => {
                self.write(if *written == 0 { b"" } else { b"," })?;
                *written += 1;
                table.raw_get(*written)?
            }
            OpenTable::Object { table, last_key } => {
                let (key, item): (Value, Value) = self.next.call((&*table, &*last_key))?;
                if key.is_nil() {
                    return self.write(b"}");
                }
                self.write(if last_key.is_nil() { b"" } else { b"," })?;
                self.quoted(&self.to_lua_string(&key)?.as_bytes())?;
                self.write(b":")?;
                *last_key = key;
                item
            }
        };

        self.open.push(open);
        self.value(&item)
    }

    fn to_lua_string(&self, value: &Value) -> mlua::Result<LuaString> {
        let invalid_key = || format!("{}: table key must be a number or string", value.type_name());
        self.lua.coerce_string(value.clone())?.ok_or_else(|| serialize_error(&invalid_key()))
    }

    fn quoted(&mut self, text: &[u8]) -> mlua::Result<()> {
        self.write(b"\"")?;
        for &byte in text {
            match (byte, b"\x08\t\n\x0c\r".iter().position(|escaped| *escaped == byte)) {
                (_, Some(index)) => self.write(&[b'\\', b"btnfr"[index]]),
                (b'"' | b'\\' | b'/', _) => self.write(&[b'\\', byte]),
                (0..0x20 | 0x7f, _) => self.write(format!("\\u{byte:04x}").as_bytes()),
                _ => self.write(&[byte]),
            }?;
        }
        self.write(b"\"")
    }

    fn write(&mut self, bytes: &[u8]) -> mlua::Result<()> {
        if self.out.len() + bytes.len() > VALUE_BYTES_MAX {
            return Err(serialize_error(&format!("more than {VALUE_BYTES_MAX} bytes")));
        }
        self.out.extend_from_slice(bytes);
        Ok(())
    }
}

fn serialize_error(what: &str) -> Error {
    Error::runtime(format!("Cannot serialise {what}"))
}
