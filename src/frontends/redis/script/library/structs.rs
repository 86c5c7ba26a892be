//! `struct`: converts between Lua values and binary records that a format string describes. Sizes and the default
//! byte order are those of Redis on a 64-bit little-endian machine, so that all nodes agree.
use mlua::{Error, IntoLuaMulti as _, MultiValue, Value};

use super::{Library, LibraryCall, append, push_result};

pub(super) const FUNCTIONS: Library = &[("pack", pack), ("unpack", unpack), ("size", size)];

/// Maximum size of an integer field in bytes. Only the lowest eight hold a value.
const INTEGER_BYTES_MAX: usize = 32;

fn pack(call: &LibraryCall<'_>) -> mlua::Result<MultiValue> {
    let text = call.string(1)?.as_bytes();
    let (mut format, mut out, mut position) = (Format::new(call, &text), Vec::new(), 1);
    while let Some(field) = format.next_field()? {
        let padding = format.padding(field, out.len());
        append(&mut out, &[0; INTEGER_BYTES_MAX][..padding])?;
        position += usize::from(field != Field::Padding);
        match field {
            Field::Padding => append(&mut out, &[0])?,
            Field::Integer { size, .. } => {
                let number = call.number(position)?;
                let bits = if number < 0.0 { number as i64 as u64 } else { number as u64 };
                append(&mut out, &format.encode(bits, size))?;
            }
            Field::Float => {
                let bits = (call.number(position)? as f32).to_bits();
                append(&mut out, &format.encode(bits.into(), 4))?;
            }
            Field::Double => append(&mut out, &format.encode(call.number(position)?.to_bits(), 8))?,
            Field::Chars(0) => append(&mut out, &call.string(position)?.as_bytes())?,
            Field::Chars(len) => match call.string(position)?.as_bytes().get(..len) {
                Some(chars) => append(&mut out, chars)?,
                None => return Err(call.bad_argument(position, "string too short")),
            },
            Field::ZeroTerminated => {
                append(&mut out, &call.string(position)?.as_bytes_with_nul())?;
            }
        }
    }
    call.lua.create_string(out)?.into_lua_multi(call.lua)
}

/// Returns the values, and then the position after them.
fn unpack(call: &LibraryCall<'_>) -> mlua::Result<MultiValue> {
    let (text, data) = (call.string(1)?.as_bytes(), call.string(2)?.as_bytes());
    let mut offset = match call.optional_integer(3)?.unwrap_or(1) {
        position @ 1.. => position as usize - 1,
        _ => return Err(call.bad_argument(3, "offset must be 1 or greater")),
    };
    let (mut format, mut results) = (Format::new(call, &text), MultiValue::new());
    let too_short = || call.bad_argument(2, "data string too short");
    while let Some(field) = format.next_field()? {
        offset += format.padding(field, offset);
        let rest = data.get(offset..).ok_or_else(too_short)?;
        let len = match field {
            Field::Chars(0) => {
                let previous = call.lua.coerce_number(results.pop_back().unwrap_or(Value::Nil))?;
                let len = previous.ok_or(Error::runtime("format 'c0' needs a previous size"))?;
                if len < 0.0 { usize::MAX } else { len as usize }
            }
            Field::ZeroTerminated => {
                let end = rest.iter().position(|byte| *byte == 0);
                end.ok_or(Error::runtime("unfinished string in data"))? + 1
            }
            _ => field.size(),
        };
        let bytes = rest.get(..len).ok_or_else(too_short)?;
        offset += len;
        let value = match field {
            Field::Padding => continue,
            Field::Integer { is_signed: true, size } => {
                let unused_bits = 64 - 8 * size.clamp(1, 8);
                let number = (format.decode(bytes) << unused_bits).cast_signed() >> unused_bits;
                Value::Number(number as f64)
            }
            Field::Integer { .. } => Value::Number(format.decode(bytes) as f64),
            Field::Float => Value::Number(f32::from_bits(format.decode(bytes) as u32).into()),
            Field::Double => Value::Number(f64::from_bits(format.decode(bytes))),
            Field::Chars(_) => Value::String(call.lua.create_string(bytes)?),
            Field::ZeroTerminated => Value::String(call.lua.create_string(&bytes[..len - 1])?),
        };
        push_result(&mut results, value)?;
    }
    results.push_back(Value::Number(offset as f64 + 1.0));
    Ok(results)
}

fn size(call: &LibraryCall<'_>) -> mlua::Result<MultiValue> {
    let text = call.string(1)?.as_bytes();
    let (mut format, mut size) = (Format::new(call, &text), 0);
    while let Some(field) = format.next_field()? {
        size += match field {
            Field::ZeroTerminated => Err(call.bad_argument(1, "option 's' has no fixed size")),
            Field::Chars(0) => Err(call.bad_argument(1, "option 'c0' has no fixed size")),
            _ => Ok(format.padding(field, size) + field.size()),
        }?;
    }
    size.into_lua_multi(call.lua)
}

#[derive(Clone, Copy, PartialEq)]
enum Field {
    /// One zero byte.
    Padding,
    Integer {
        is_signed: bool,
        size: usize,
    },
    Float,
    Double,
    /// A string of this length. With 0, `pack` takes the whole string, and `unpack` the previous value as the length.
    Chars(usize),
    ZeroTerminated,
}

impl Field {
    /// The size in bytes; 0 if it depends on the value.
    fn size(self) -> usize {
        match self {
            Self::Padding => 1,
            Self::Integer { size, .. } | Self::Chars(size) => size,
            Self::Float => 4,
            Self::Double => 8,
            Self::ZeroTerminated => 0,
        }
    }
}

/// Parses a format string. Its options change the byte order and the alignment of the fields after them.
struct Format<'a> {
    call: &'a LibraryCall<'a>,
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn new(call: &'a LibraryCall<'a>, text: &'a [u8]) -> Self {
        Self { call, rest: text, is_big_endian: false, alignment: 1 }
    }

    fn next_field(&mut self) -> mlua::Result<Option<Field>> {
        while let Some(&option @ 1..) = self.rest.split_off_first() {
            self.call.budget.spend(1)?;
            match option {
                b' ' => {}
                b'<' | b'>' => self.is_big_endian = option == b'>',
                b'!' => match self.number(8)? {
                    alignment if alignment.is_power_of_two() => self.alignment = alignment,
                    other => {
                        return Err(Error::runtime(format!(
                            "alignment {other} is not a power of 2"
                        )));
                    }
                },
                _ => return self.field(option).map(Some),
            }
        }
        Ok(None)
    }

    fn field(&mut self, option: u8) -> mlua::Result<Field> {
        let integer = |size| Field::Integer { is_signed: option.is_ascii_lowercase(), size };
        Ok(match option {
            b'x' => Field::Padding,
            b'b' | b'B' => integer(1),
            b'h' | b'H' => integer(2),
            b'l' | b'L' | b'T' => integer(8),
            b'i' | b'I' => match self.number(4)? {
                size @ ..=INTEGER_BYTES_MAX => integer(size),
                size => {
                    return Err(Error::runtime(format!(
                        "integral size {size} is larger than limit of {INTEGER_BYTES_MAX}"
                    )));
                }
            },
            b'f' => Field::Float,
            b'd' => Field::Double,
            b'c' => Field::Chars(self.number(1)?),
            b's' => Field::ZeroTerminated,
            _ => {
                let problem = format!("invalid format option '{}'", option.escape_ascii());
                return Err(self.call.bad_argument(1, problem));
            }
        })
    }

    /// Reads the number after an option.
    fn number(&mut self, default: usize) -> mlua::Result<usize> {
        let len = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        self.call.budget.spend(len)?;
        let Some(digits @ [_, ..]) = self.rest.split_off(..len) else { return Ok(default) };
        let number = str::from_utf8(digits).ok().and_then(|digits| digits.parse::<i32>().ok());
        number.map(|number| number as usize).ok_or_else(|| Error::runtime("integral size overflow"))
    }

    /// The number of bytes that align a field at this offset.
    fn padding(&self, field: Field, offset: usize) -> usize {
        match (field, field.size().min(self.alignment)) {
            (Field::Chars(_), _) | (_, 0) => 0,
            (_, alignment) => (alignment - (offset & (alignment - 1))) & (alignment - 1),
        }
    }

    fn encode(&self, bits: u64, size: usize) -> Vec<u8> {
        let mut bytes = bits.to_le_bytes().to_vec();
        bytes.resize(size, 0);
        if self.is_big_endian {
            bytes.reverse();
        }
        bytes
    }

    fn decode(&self, bytes: &[u8]) -> u64 {
        let push = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
        if self.is_big_endian { bytes.iter().fold(0, push) } else { bytes.iter().rfold(0, push) }
    }
}
