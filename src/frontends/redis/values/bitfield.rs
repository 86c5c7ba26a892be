//! `BITFIELD` and `BITFIELD_RO`: integers of any width at any bit of a string.
use std::collections::BTreeMap;

use super::{PlanResult, ValueCall, ValuePlan};
use crate::errors::{SYNTAX, integer_arg};
use crate::resp::{Resp, parse_integer};
use orbweb_protocol::value::{Patch, VALUE_BYTES_MAX, ValueEdit, ValueStep};

/// The type and the place of an integer. Its highest bit comes first.
#[derive(Clone, Copy)]
struct Field {
    is_signed: bool,
    bits: usize,
    offset: usize,
}

/// The handling of a result that doesn't fit.
#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy)]
enum Action {
    Get,
    Set(i64, Overflow),
    Increment(i64, Overflow),
}

/// A string with the bytes that a command has written.
struct Bits<'a> {
    stored: &'a [u8],
    written: BTreeMap<usize, u8>,
}

impl Bits<'_> {
    fn byte(&self, index: usize) -> u8 {
        *self.written.get(&index).or(self.stored.get(index)).unwrap_or(&0)
    }

    fn get(&self, at: usize) -> bool {
        self.byte(at / 8) & 0x80 >> (at % 8) != 0
    }

    fn set(&mut self, at: usize, is_set: bool) {
        let mask = 0x80 >> (at % 8);
        let byte = self.byte(at / 8);
        self.written.insert(at / 8, if is_set { byte | mask } else { byte & !mask });
    }

    /// A patch for each run of bytes that differ from the stored ones.
    fn into_patches(self) -> Vec<Patch> {
        let is_changed = |(index, byte): &(usize, u8)| self.stored.get(*index) != Some(byte);
        let changed: Vec<_> = self.written.into_iter().filter(is_changed).collect();
        let runs = changed.chunk_by(|(previous, _), (index, _)| previous + 1 == *index);
        runs.map(|run| Patch { offset: run[0].0, bytes: run.iter().map(|it| it.1).collect() })
            .collect()
    }
}

impl Field {
    fn parse(name: &[u8], offset: &[u8]) -> Result<Self, Resp> {
        let (is_signed, bits) = match name
            .split_first()
            .map(|(sign, bits)| (sign, parse_integer(bits)))
        {
            Some((b'i', Some(bits @ 1..=64))) => (true, bits),
            Some((b'u', Some(bits @ 1..=63))) => (false, bits),
            _ => {
                return Err(Resp::static_error(
                    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
                ));
            }
        };

        let offset = match offset {
            [b'#', index @ ..] => parse_integer(index).and_then(|index| index.checked_mul(bits)),
            offset => parse_integer(offset),
        };
        let offset = offset
            .and_then(|offset| u32::try_from(offset).ok())
            .ok_or(Resp::static_error("ERR bit offset is not an integer or out of range"))?;
        Ok(Self { is_signed, bits: bits as usize, offset: offset as usize })
    }

    /// The length of the shortest string that has it.
    fn end(self) -> usize {
        (self.offset + self.bits).div_ceil(8)
    }

    fn fit(self, number: i128, overflow: Overflow) -> Option<i128> {
        let count = 1_i128 << self.bits;
        let min = if self.is_signed { -count / 2 } else { 0 };
        match overflow {
            Overflow::Wrap => Some((number - min).rem_euclid(count) + min),
            Overflow::Saturate => Some(number.clamp(min, min + count - 1)),
            Overflow::Fail => (min..min + count).contains(&number).then_some(number),
        }
    }

    fn read(self, bits: &Bits<'_>) -> i128 {
        let bit = |at| i128::from(bits.get(at));
        let sign = if self.is_signed { -bit(self.offset) } else { 0 };
        (self.offset..self.offset + self.bits).fold(sign, |number, at| number << 1 | bit(at))
    }

    fn write(self, number: i128, bits: &mut Bits<'_>) {
        for (shift, at) in (self.offset..self.offset + self.bits).rev().enumerate() {
            bits.set(at, number >> shift & 1 == 1);
        }
    }

    /// Returns the number for the reply, unless the result doesn't fit.
    fn apply(self, action: Action, bits: &mut Bits<'_>) -> Option<i128> {
        let old = self.read(bits);
        let new = match action {
            Action::Get => return Some(old),
            Action::Set(number, overflow) if self.is_signed => self.fit(number.into(), overflow)?,
            Action::Set(number, overflow) => self.fit(number.cast_unsigned().into(), overflow)?,
            Action::Increment(amount, overflow) => self.fit(old + i128::from(amount), overflow)?,
        };

        self.write(new, bits);
        Some(if matches!(action, Action::Set(..)) { old } else { new })
    }
}

fn parse(mut args: &[&[u8]]) -> Result<Vec<(Field, Action)>, Resp> {
    let mut actions = Vec::new();
    let mut overflow = Overflow::Wrap;
    while let Some((word, operands)) = args.split_first() {
        args = match (word.to_ascii_lowercase().as_slice(), operands) {
            (b"get", [name, offset, rest @ ..]) => {
                actions.push((Field::parse(name, offset)?, Action::Get));
                rest
            }
            (word @ (b"set" | b"incrby"), [name, offset, number, rest @ ..]) => {
                let action = if word == b"set" { Action::Set } else { Action::Increment };
                actions.push((Field::parse(name, offset)?, action(integer_arg(number)?, overflow)));
                rest
            }
            (b"overflow", [mode, rest @ ..]) => {
                overflow = match mode.to_ascii_lowercase().as_slice() {
                    b"wrap" => Overflow::Wrap,
                    b"sat" => Overflow::Saturate,
                    b"fail" => Overflow::Fail,
                    _ => return Err(Resp::static_error("ERR Invalid OVERFLOW type specified")),
                };
                rest
            }
            _ => return Err(SYNTAX),
        };
    }
    Ok(actions)
}

pub(crate) fn bitfield(call: &ValueCall<'_>, may_write: bool) -> PlanResult {
    let key = call.key(1)?;
    let actions = parse(&call.args[2..])?;

    let writes = actions.iter().filter(|(_, action)| !matches!(action, Action::Get));
    let written_end = writes.map(|(field, _)| field.end()).max();
    if written_end.is_some() && !may_write {
        return Err(Resp::static_error("ERR BITFIELD_RO only supports the GET subcommand"));
    } else if written_end > Some(VALUE_BYTES_MAX) {
        return Err(super::reply::string_too_long());
    }

    Ok(ValuePlan::read_modify_write(vec![key.clone()], move |values| {
        let stored = values.string(&key)?.unwrap_or_default();
        let mut bits = Bits { stored, written: BTreeMap::new() };
        // The string grows even if each write fails.
        bits.written.extend(written_end.filter(|end| *end > stored.len()).map(|end| (end - 1, 0)));

        let reply = |number: i128| Resp::Integer(number as i64);
        let replies = actions
            .iter()
            .map(|(field, action)| field.apply(*action, &mut bits).map_or(Resp::Nil, reply))
            .collect();

        // The last one comes first, so that the string grows at most once.
        for patch in bits.into_patches().into_iter().rev() {
            values.run(&ValueStep::new(key.clone(), ValueEdit::Patch(patch)));
        }
        Ok(Resp::Array(replies))
    }))
}
