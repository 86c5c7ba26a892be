//! Inline commands, as a person types them: one line of space-separated arguments, with quotes around an argument that
//! contains spaces.
use std::ops::Range;

use super::ProtocolError;

/// Splits a line into arguments. Removes quotes and escapes in place.
pub(super) fn split(line: &mut [u8], args: &mut Vec<Range<usize>>) -> Result<(), ProtocolError> {
    let mut pos = 0;
    loop {
        pos += line[pos..].iter().take_while(|byte| byte.is_ascii_whitespace()).count();
        if pos == line.len() {
            return Ok(());
        }
        args.push(read_arg(line, &mut pos)?);
    }
}

fn read_arg(line: &mut [u8], pos: &mut usize) -> Result<Range<usize>, ProtocolError> {
    let mut arg = *pos..*pos;
    while line.get(*pos).is_some_and(|byte| !byte.is_ascii_whitespace() && !b"\"'".contains(byte)) {
        *pos += 1;
    }
    arg.end = *pos;
    let Some(&quote @ (b'"' | b'\'')) = line.get(*pos) else { return Ok(arg) };
    *pos += 1;
    while line.get(*pos) != Some(&quote) {
        let (byte, length) =
            unescape(&line[*pos..], quote).ok_or(ProtocolError::UnbalancedQuotes)?;
        line[arg.end] = byte;
        arg.end += 1;
        *pos += length;
    }
    *pos += 1;
    match line.get(*pos) {
        Some(next) if !next.is_ascii_whitespace() => Err(ProtocolError::UnbalancedQuotes),
        _ => Ok(arg),
    }
}

/// Decodes the first byte of a quoted string. Returns it with the number of input bytes consumed.
fn unescape(text: &[u8], quote: u8) -> Option<(u8, usize)> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    if let (b'"', [b'\\', b'x', high, low, ..]) = (quote, text)
        && let (Some(high), Some(low)) = (digit(high), digit(low))
    {
        return Some(((high * 16 + low) as u8, 4));
    }
    Some(match (quote, text) {
        (b'"', [b'\\', b'n', ..]) => (b'\n', 2),
        (b'"', [b'\\', b'r', ..]) => (b'\r', 2),
        (b'"', [b'\\', b't', ..]) => (b'\t', 2),
        (b'"', [b'\\', b'b', ..]) => (0x08, 2),
        (b'"', [b'\\', b'a', ..]) => (0x07, 2),
        (b'"', [b'\\', other, ..]) => (*other, 2),
        (_, [b'\\', b'\'', ..]) => (b'\'', 2),
        _ => (*text.first()?, 1),
    })
}
