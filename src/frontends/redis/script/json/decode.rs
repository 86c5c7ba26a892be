//! `cjson.decode`. Unlike a strict parser, it accepts `NaN`, `Infinity`, hexadecimal numbers, and any bytes in a string.
//! A script has often popped a job before it decodes it, so a refusal would lose the job.
use mlua::{Error, Lua, Table, Value};

use super::DEPTH_MAX;
use crate::script::budget::ScriptBudget;

pub(in crate::script) fn decode(
    lua: &Lua,
    budget: &ScriptBudget,
    text: &[u8],
) -> mlua::Result<Value> {
    let mut parser = Parser { lua, budget, rest: text, len: text.len() };
    let value = parser.document()?;
    if parser.rest.trim_ascii_start().is_empty() {
        Ok(value)
    } else {
        Err(parser.expected("the end"))
    }
}

struct Parser<'a> {
    lua: &'a Lua,
    budget: &'a ScriptBudget,
    rest: &'a [u8],
    len: usize,
}

/// An array or an object whose end wasn't read yet.
struct OpenTable {
    table: Table,
    is_object: bool,
    is_empty: bool,
}

impl Parser<'_> {
    fn document(&mut self) -> mlua::Result<Value> {
        let mut open = Vec::new();
        let root = self.value(&mut open)?;

        while let Some(parent) = open.last_mut() {
            if self.take(if parent.is_object { b"}" } else { b"]" }) {
                open.pop();
                continue;
            } else if !std::mem::take(&mut parent.is_empty) && !self.take(b",") {
                return Err(self.expected("comma"));
            }

            let table = parent.table.clone();
            match parent.is_object {
                true => table.raw_set(self.name()?, self.value(&mut open)?)?,
                false => table.raw_push(self.value(&mut open)?)?,
            }
        }
        Ok(root)
    }

    /// Reads a scalar, or the start of a table.
    fn value(&mut self, open: &mut Vec<OpenTable>) -> mlua::Result<Value> {
        self.budget.spend(1)?;
        let is_object = self.take(b"{");
        if is_object || self.take(b"[") {
            if open.len() == DEPTH_MAX {
                return Err(Error::runtime("Found too many nested data structures"));
            }
            let table = self.lua.create_table()?;
            open.push(OpenTable { table: table.clone(), is_object, is_empty: true });
            Ok(Value::Table(table))
        } else if self.take(b"\"") {
            self.string()
        } else if self.take(b"true") {
            Ok(Value::Boolean(true))
        } else if self.take(b"false") {
            Ok(Value::Boolean(false))
        } else if self.take(b"null") {
            Ok(Value::NULL)
        } else {
            self.number().map(Value::Number).ok_or_else(|| self.expected("value"))
        }
    }

    /// Reads the name of a field, and its colon.
    fn name(&mut self) -> mlua::Result<Value> {
        if !self.take(b"\"") {
            return Err(self.expected("object key string"));
        }
        let name = self.string()?;
        if !self.take(b":") {
            return Err(self.expected("colon"));
        }
        Ok(name)
    }

    fn string(&mut self) -> mlua::Result<Value> {
        let mut bytes = Vec::new();
        loop {
            match self.rest.split_off_first() {
                Some(b'"') => return self.lua.create_string(bytes).map(Value::String),
                Some(b'\\') => {
                    let escaped = self.escape().ok_or_else(|| self.expected("escape code"))?;
                    bytes.extend_from_slice(escaped.encode_utf8(&mut [0; 4]).as_bytes());
                }
                Some(0) | None => return Err(self.expected("end of string")),
                Some(byte) => bytes.push(*byte),
            }
        }
    }

    fn escape(&mut self) -> Option<char> {
        let letter = *self.rest.split_off_first()?;
        if letter != b'u' {
            let index = b"\"\\/btnfr".iter().position(|known| *known == letter)?;
            return Some(b"\"\\/\x08\t\n\x0c\r"[index].into());
        }

        let first = self.code_unit()?;
        if let Some(character) = char::from_u32(first.into()) {
            return Some(character);
        }
        self.rest = self.rest.strip_prefix(b"\\u")?;
        char::decode_utf16([first, self.code_unit()?]).next()?.ok()
    }

    fn code_unit(&mut self) -> Option<u16> {
        let digits = self.rest.split_off(..4)?;
        digits
            .iter()
            .try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16))
    }

    fn number(&mut self) -> Option<f64> {
        let len = self
            .rest
            .iter()
            .take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte))
            .count();
        let text = str::from_utf8(self.rest.split_off(..len)?).ok()?;
        match text.split_once(['x', 'X']) {
            Some(("0" | "+0", digits)) => Some(u128::from_str_radix(digits, 16).ok()? as f64),
            Some(("-0", digits)) => Some(-(u128::from_str_radix(digits, 16).ok()? as f64)),
            _ if text.starts_with('.') => None,
            _ => text.parse().ok(),
        }
    }

    /// Skips whitespace, and then the token if it follows.
    fn take(&mut self, token: &[u8]) -> bool {
        self.rest = self.rest.trim_ascii_start();
        let after = self.rest.strip_prefix(token);
        self.rest = after.unwrap_or(self.rest);
        after.is_some()
    }

    fn expected(&self, what: &str) -> Error {
        Error::runtime(format!(
            "Expected {what} but found invalid token at character {}",
            self.len - self.rest.len() + 1
        ))
    }
}
