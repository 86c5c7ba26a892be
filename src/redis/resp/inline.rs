//! A request that is a line of text, as a person types it: words between spaces, with quotes around a word that has
//! spaces in it.
use std::ops::Range;

use super::RespFault;

/// Finds the words of a line. It writes each word without its quotes and escapes over the place where it stood.
pub(super) fn split(line: &mut [u8], words: &mut Vec<Range<usize>>) -> Result<(), RespFault> {
    let mut at = 0;
    loop {
        at += line[at..].iter().take_while(|byte| byte.is_ascii_whitespace()).count();
        if at == line.len() {
            return Ok(());
        }
        words.push(read_word(line, &mut at)?);
    }
}

fn read_word(line: &mut [u8], at: &mut usize) -> Result<Range<usize>, RespFault> {
    let mut word = *at..*at;
    while line.get(*at).is_some_and(|byte| !byte.is_ascii_whitespace() && !b"\"'".contains(byte)) {
        *at += 1;
    }
    word.end = *at;
    let Some(&quote @ (b'"' | b'\'')) = line.get(*at) else { return Ok(word) };
    *at += 1;
    while line.get(*at) != Some(&quote) {
        let (byte, length) = unescaped(&line[*at..], quote).ok_or(RespFault::Quotes)?;
        line[word.end] = byte;
        word.end += 1;
        *at += length;
    }
    *at += 1;
    match line.get(*at) {
        Some(next) if !next.is_ascii_whitespace() => Err(RespFault::Quotes),
        _ => Ok(word),
    }
}

/// The byte with which a text between quotes begins, and how many bytes stand for it.
fn unescaped(text: &[u8], quote: u8) -> Option<(u8, usize)> {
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
