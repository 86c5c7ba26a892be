//! `cjson.decode`. Unlike a strict parser, it accepts `NaN`, `Infinity`, hexadecimal numbers, and any bytes in a string.
//! A script has often popped a job before it decodes it, so a refusal would lose the job.
use mlua::{Error, Lua, Table, Value};

use crate::script::budget::ScriptBudget;

/// The maximum nesting depth. The parser is recursive.
const DEPTH_MAX: usize = 128;

pub(in crate::script) fn decode(
    lua: &Lua,
    budget: &ScriptBudget,
    text: &[u8],
) -> mlua::Result<Value> {
    let mut parser = Parser { lua, budget, rest: text, len: text.len() };
    let value = parser.value(0)?;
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

impl Parser<'_> {
    fn value(&mut self, depth: usize) -> mlua::Result<Value> {
        self.budget.spend(1)?;
        if depth > DEPTH_MAX {
            return Err(Error::runtime("Found too many nested data structures"));
        }

        if self.take(b"{") {
            self.table(b"}", |parser, table| parser.field(table, depth + 1))
        } else if self.take(b"[") {
            self.table(b"]", |parser, table| table.raw_push(parser.value(depth + 1)?))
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

    /// Reads the items of an array or an object, and its `end`.
    fn table(
        &mut self,
        end: &[u8],
        item: impl Fn(&mut Self, &Table) -> mlua::Result<()>,
    ) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        let mut is_first = true;
        while !self.take(end) {
            if !std::mem::take(&mut is_first) && !self.take(b",") {
                return Err(self.expected("comma"));
            }
            item(self, &table)?;
        }
        Ok(Value::Table(table))
    }

    fn field(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        if !self.take(b"\"") {
            return Err(self.expected("object key string"));
        }
        let name = self.string()?;
        if !self.take(b":") {
            return Err(self.expected("colon"));
        }
        table.raw_set(name, self.value(depth)?)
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
