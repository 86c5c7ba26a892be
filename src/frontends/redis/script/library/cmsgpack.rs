//! `cmsgpack`: converts between Lua values and MessagePack. As in Redis, it has no binary or extension types.
use mlua::{Error, IntoLuaMulti as _, MultiValue, Table, Value};
use rmp::{Marker, encode};

use super::{Library, LibraryCall, append, push_result};
use crate::script::convert::DEPTH_MAX;

pub(super) const FUNCTIONS: Library = &[
    ("pack", pack),
    ("unpack", |call| unpack(call, 0, 0)),
    ("unpack_one", |call| unpack(call, 1, call.optional_integer(2)?.unwrap_or(0))),
    ("unpack_limit", |call| {
        unpack(call, call.number(2)? as i64, call.optional_integer(3)?.unwrap_or(0))
    }),
];

/// As in Redis, a table that is nested deeper is packed as nil. This also ends cycles.
const PACKED_DEPTH_MAX: usize = 16;

fn pack(call: &LibraryCall<'_>) -> mlua::Result<MultiValue> {
    if call.args.is_empty() {
        return Err(call.bad_argument(0, "MessagePack pack needs input."));
    }
    let mut encoder = Encoder { call, out: Vec::new() };
    call.args.iter().try_for_each(|value| encoder.value(value, 0))?;
    call.lua.create_string(encoder.out)?.into_lua_multi(call.lua)
}

/// Unpacks at most `limit` values, and returns the next offset before them; -1 at the end. If both `limit` and `offset`
/// are 0, it returns all values and no offset.
fn unpack(call: &LibraryCall<'_>, limit: i64, offset: i64) -> mlua::Result<MultiValue> {
    let input = call.string(1)?.as_bytes();
    let len = input.len();
    if limit < 0 || offset < 0 {
        let text =
            format!("Invalid request to unpack with offset of {offset} and limit of {limit}.");
        return Err(Error::runtime(text));
    }
    let Some(rest) = input.get(offset as usize..) else {
        let text = format!("Start offset {offset} greater than input length {len}.");
        return Err(Error::runtime(text));
    };
    let (mut decoder, mut results) = (Decoder { call, rest }, MultiValue::new());
    let unpacks_all = limit == 0 && offset == 0;
    while !decoder.rest.is_empty() && (unpacks_all || results.len() < limit as usize) {
        push_result(&mut results, decoder.value(0)?)?;
    }
    if !unpacks_all {
        let next = if decoder.rest.is_empty() { -1 } else { (len - decoder.rest.len()) as i64 };
        results.push_front(Value::Integer(next));
    }
    Ok(results)
}

struct Encoder<'a> {
    call: &'a LibraryCall<'a>,
    out: Vec<u8>,
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        self.call.budget.spend(1)?;
        match *value {
            Value::Boolean(flag) => self.head(|out| encode::write_bool(out, flag)),
            Value::Integer(number) => self.head(|out| encode::write_sint(out, number)),
            // Negative zero is the only integer that arrives as a float.
            Value::Number(0.0) => self.head(|out| encode::write_sint(out, 0)),
            Value::Number(number) if f64::from(number as f32) == number => {
                self.head(|out| encode::write_f32(out, number as f32))
            }
            Value::Number(number) => self.head(|out| encode::write_f64(out, number)),
            Value::String(ref text) => {
                let text = text.as_bytes();
                self.head(|out| encode::write_str_len(out, text.len() as u32))?;
                append(&mut self.out, &text)
            }
            Value::Table(ref table) if depth < PACKED_DEPTH_MAX => self.table(table, depth + 1),
            _ => self.head(encode::write_nil),
        }
    }

    /// A table is an array if its keys are exactly 1 to n.
    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        let (mut len, mut last_index) = (0, 0);
        for pair in table.pairs::<Value, Value>() {
            self.call.budget.spend(1)?;
            let index = pair?.0.as_usize().filter(|index| *index > 0);
            (len, last_index) = (len + 1, last_index.max(index.unwrap_or(usize::MAX)));
        }
        if last_index == len {
            self.head(|out| encode::write_array_len(out, len as u32))?;
            return (1..=len).try_for_each(|index| self.value(&table.raw_get(index)?, depth));
        }
        self.head(|out| encode::write_map_len(out, len as u32))?;
        table.pairs::<Value, Value>().try_for_each(|pair| {
            let (key, value) = pair?;
            self.value(&key, depth).and_then(|()| self.value(&value, depth))
        })
    }

    /// Writes a marker with its number or length.
    fn head<T, E: ToString>(
        &mut self,
        write: impl FnOnce(&mut Vec<u8>) -> Result<T, E>,
    ) -> mlua::Result<()> {
        write(&mut self.out).map_err(|error| Error::runtime(error.to_string()))?;
        append(&mut self.out, &[])
    }
}

struct Decoder<'a> {
    call: &'a LibraryCall<'a>,
    rest: &'a [u8],
}

impl<'a> Decoder<'a> {
    fn value(&mut self, depth: usize) -> mlua::Result<Value> {
        self.call.budget.spend(1)?;
        if depth > DEPTH_MAX {
            return Err(Error::runtime(format!(
                "can't unpack more than {DEPTH_MAX} nested tables"
            )));
        }
        let number = |number: f64| Ok(Value::Number(number));
        match Marker::from_u8(self.take(1)?[0]) {
            Marker::Null => Ok(Value::Nil),
            Marker::True => Ok(Value::Boolean(true)),
            Marker::False => Ok(Value::Boolean(false)),
            Marker::FixPos(value) => number(value.into()),
            Marker::FixNeg(value) => number(value.into()),
            Marker::U8 => number(self.unsigned(1)? as f64),
            Marker::U16 => number(self.unsigned(2)? as f64),
            Marker::U32 => number(self.unsigned(4)? as f64),
            Marker::U64 => number(self.unsigned(8)? as f64),
            Marker::I8 => number((self.unsigned(1)? as i8).into()),
            Marker::I16 => number((self.unsigned(2)? as i16).into()),
            Marker::I32 => number((self.unsigned(4)? as i32).into()),
            Marker::I64 => number(self.unsigned(8)? as i64 as f64),
            Marker::F32 => number(f32::from_bits(self.unsigned(4)? as u32).into()),
            Marker::F64 => number(f64::from_bits(self.unsigned(8)?)),
            Marker::FixStr(len) => self.string(len.into()),
            Marker::Str8 => self.unsigned(1).and_then(|len| self.string(len)),
            Marker::Str16 => self.unsigned(2).and_then(|len| self.string(len)),
            Marker::Str32 => self.unsigned(4).and_then(|len| self.string(len)),
            Marker::FixArray(len) => self.array(len.into(), depth),
            Marker::Array16 => self.unsigned(2).and_then(|len| self.array(len, depth)),
            Marker::Array32 => self.unsigned(4).and_then(|len| self.array(len, depth)),
            Marker::FixMap(len) => self.map(len.into(), depth),
            Marker::Map16 => self.unsigned(2).and_then(|len| self.map(len, depth)),
            Marker::Map32 => self.unsigned(4).and_then(|len| self.map(len, depth)),
            _ => Err(Error::runtime("Bad data format in input.")),
        }
    }

    fn string(&mut self, len: u64) -> mlua::Result<Value> {
        self.call.lua.create_string(self.take(len as usize)?).map(Value::String)
    }

    fn array(&mut self, len: u64, depth: usize) -> mlua::Result<Value> {
        let table = self.call.lua.create_table()?;
        (1..=len).try_for_each(|index| table.raw_set(index, self.value(depth + 1)?))?;
        Ok(Value::Table(table))
    }

    fn map(&mut self, len: u64, depth: usize) -> mlua::Result<Value> {
        let table = self.call.lua.create_table()?;
        for _ in 0..len {
            match self.value(depth + 1)? {
                Value::Nil => return Err(Error::runtime("table index is nil")),
                Value::Number(key) if key.is_nan() => {
                    return Err(Error::runtime("table index is NaN"));
                }
                key => table.raw_set(key, self.value(depth + 1)?)?,
            }
        }
        Ok(Value::Table(table))
    }

    /// Reads a big-endian integer of `len` bytes.
    fn unsigned(&mut self, len: usize) -> mlua::Result<u64> {
        Ok(self.take(len)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn take(&mut self, len: usize) -> mlua::Result<&'a [u8]> {
        self.rest.split_off(..len).ok_or_else(|| Error::runtime("Missing bytes in input."))
    }
}
