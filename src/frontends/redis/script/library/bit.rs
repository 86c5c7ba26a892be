//! `bit`: operations on signed 32-bit integers, with the interface of Lua BitOp.
use mlua::{IntoLuaMulti as _, MultiValue};

use super::{Library, LibraryCall};

pub(super) const FUNCTIONS: Library = &[
    ("tobit", |call| unary(call, |bits| bits)),
    ("bnot", |call| unary(call, |bits| !bits)),
    ("bswap", |call| unary(call, u32::swap_bytes)),
    ("band", |call| fold(call, |left, right| left & right)),
    ("bor", |call| fold(call, |left, right| left | right)),
    ("bxor", |call| fold(call, |left, right| left ^ right)),
    ("lshift", |call| shift(call, u32::wrapping_shl)),
    ("rshift", |call| shift(call, u32::wrapping_shr)),
    ("arshift", |call| shift(call, |bits, by| bits.cast_signed().wrapping_shr(by).cast_unsigned())),
    ("rol", |call| shift(call, u32::rotate_left)),
    ("ror", |call| shift(call, u32::rotate_right)),
    ("tohex", tohex),
];

/// Rounds an argument to an integer modulo 2^32. In a sum of this size, the lowest bit of a double has the value 1.
fn bits(call: &LibraryCall<'_>, position: usize) -> mlua::Result<u32> {
    Ok((call.number(position)? + (3_u64 << 51) as f64).to_bits() as u32)
}

fn unary(call: &LibraryCall<'_>, operation: fn(u32) -> u32) -> mlua::Result<MultiValue> {
    operation(bits(call, 1)?).cast_signed().into_lua_multi(call.lua)
}

fn shift(call: &LibraryCall<'_>, operation: fn(u32, u32) -> u32) -> mlua::Result<MultiValue> {
    operation(bits(call, 1)?, bits(call, 2)?).cast_signed().into_lua_multi(call.lua)
}

fn fold(call: &LibraryCall<'_>, operation: fn(u32, u32) -> u32) -> mlua::Result<MultiValue> {
    let mut result = bits(call, 1)?;
    for position in 2..=call.args.len() {
        result = operation(result, bits(call, position)?);
    }
    result.cast_signed().into_lua_multi(call.lua)
}

/// The second argument is the number of digits. A negative one selects upper case.
fn tohex(call: &LibraryCall<'_>) -> mlua::Result<MultiValue> {
    let number = bits(call, 1)?;
    let digits = if call.args.len() < 2 { 8 } else { bits(call, 2)?.cast_signed() };
    let text = if digits < 0 { format!("{number:08X}") } else { format!("{number:08x}") };
    text[8 - digits.unsigned_abs().min(8) as usize..].into_lua_multi(call.lua)
}
