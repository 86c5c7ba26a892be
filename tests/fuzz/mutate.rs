//! Mutates inputs at random. The input format determines which mutations keep an input parseable.
use std::ops::Range;

use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

/// The maximum input size, which is larger than any client message.
pub(crate) const INPUT_BYTES_MAX: usize = 160 << 10;
/// The maximum number of mutations per input.
const MUTATIONS_MAX: u32 = 6;
/// Boundary values at which parsers tend to fail. They are inserted as text or as bytes.
const BOUNDARY_VALUES: [u64; 16] = [
    0,
    1,
    125,
    126,
    127,
    255,
    256,
    0x7fff,
    0xffff,
    0x1_0000,
    0x7fff_ffff,
    0xffff_ffff,
    1 << 53,
    u64::MAX / 4,
    i64::MAX as u64,
    u64::MAX,
];

/// The format of a target's inputs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum InputFormat {
    /// Binary data with length fields.
    Bytes,
    /// Data whose numbers are written in decimal digits.
    Text,
    /// A sequence of MessagePack values.
    MessagePack,
}

/// Returns a mutation of `input`, which may contain parts of `other`.
pub(crate) fn mutate(input: &[u8], other: &[u8], form: InputFormat, rng: &mut StdRng) -> Vec<u8> {
    let mut bytes = input.to_vec();
    for _ in 0..rng.random_range(1..=MUTATIONS_MAX) {
        let by_value = form == InputFormat::MessagePack && rng.random_ratio(4, 5);
        if !(by_value && mutate_value(&mut bytes, other, rng)) {
            mutate_bytes(&mut bytes, other, form, rng);
        }
    }
    bytes.truncate(INPUT_BYTES_MAX);
    bytes
}

fn mutate_bytes(bytes: &mut Vec<u8>, other: &[u8], form: InputFormat, rng: &mut StdRng) {
    let at = rng.random_range(0..=bytes.len());
    let range = random_range(bytes, rng);
    match rng.random_range(0..8) {
        0 => {
            if let Some(byte) = bytes.get_mut(at) {
                *byte ^= 1 << (at % 8);
            }
        }
        1 => {
            if let Some(byte) = bytes.get_mut(at) {
                *byte = rng.random();
            }
        }
        2 => drop(bytes.drain(range)),
        3 => drop(bytes.splice(at..at, other[random_range(other, rng)].iter().copied())),
        4 => drop(bytes.splice(range, other[random_range(other, rng)].iter().copied())),
        5 => {
            let repeated = bytes[range.clone()].repeat(rng.random_range(1..=64));
            let bytes_left = INPUT_BYTES_MAX.saturating_sub(bytes.len());
            bytes.splice(range.end..range.end, repeated.into_iter().take(bytes_left));
        }
        6 => drop(bytes.splice(at..at, boundary_value(form, rng))),
        _ => {
            let number = boundary_value(form, rng);
            let end = (at + number.len()).min(bytes.len());
            bytes.splice(at..end, number);
        }
    }
}

/// Picks a random range of the bytes, usually a short one.
fn random_range(bytes: &[u8], rng: &mut StdRng) -> Range<usize> {
    let start = rng.random_range(0..=bytes.len());
    let max_len = if rng.random_ratio(3, 4) { 16 } else { bytes.len() };
    start..rng.random_range(start..=bytes.len().min(start + max_len))
}

fn boundary_value(form: InputFormat, rng: &mut StdRng) -> Vec<u8> {
    let number = BOUNDARY_VALUES.choose(rng).copied().unwrap_or_default();
    if form == InputFormat::Text {
        let sign = if rng.random_ratio(1, 8) { "-" } else { "" };
        return format!("{sign}{number}").into_bytes();
    }
    let bytes = number.to_be_bytes();
    let length = *[1, 2, 4, 8].choose(rng).unwrap_or(&8);
    let mut bytes = bytes[8 - length..].to_vec();
    if rng.random() {
        bytes.reverse();
    }
    bytes
}

/// Replaces, repeats or removes whole MessagePack values, so that the result still parses. Returns false if there is no
/// suitable value.
fn mutate_value(bytes: &mut Vec<u8>, other: &[u8], rng: &mut StdRng) -> bool {
    let values = value_ranges(bytes);
    let Some(value) = values.choose(rng).cloned() else { return false };
    let marker = bytes[value.start];
    match rng.random_range(0..4) {
        // Replace a number with a boundary value, or any value with another one of the same type.
        0 | 1 if is_number(marker) => {
            let mut number = vec![0xcf];
            number.extend(BOUNDARY_VALUES.choose(rng).copied().unwrap_or_default().to_be_bytes());
            bytes.splice(value, number);
        }
        0..=2 => {
            let source = if rng.random() { bytes.clone() } else { other.to_vec() };
            let candidates: Vec<Range<usize>> = self::value_ranges(&source)
                .into_iter()
                .filter(|other| type_class(source[other.start]) == type_class(marker))
                .collect();
            let Some(replacement) = candidates.choose(rng) else { return false };
            bytes.splice(value, source[replacement.clone()].iter().copied());
        }
        _ => return resize_array(bytes, value, rng),
    }
    true
}

/// Repeats or removes an element of an array.
fn resize_array(bytes: &mut Vec<u8>, array: Range<usize>, rng: &mut StdRng) -> bool {
    let Some((Header { items, length: header_len, .. }, b'[')) =
        parse_header(&bytes[array.start..])
            .map(|header_len| (header_len, type_class(bytes[array.start])))
    else {
        return false;
    };
    let mut elements = Vec::new();
    let mut at = array.start + header_len;
    for _ in 0..items {
        let Some(length) = value_len(&bytes[at..]) else { return false };
        elements.push(at..at + length);
        at += length;
    }
    let Some(element) = elements.choose(rng).cloned() else { return false };
    let (items, times) = match rng.random_range(0..4) {
        0 => (items - 1, 0),
        1 => (items + 300, 301),
        _ => (items + 1, 2),
    };
    let element_bytes = bytes[element.clone()].repeat(times);
    if bytes.len() + element_bytes.len() > INPUT_BYTES_MAX {
        return false;
    }
    bytes.splice(element, element_bytes);
    let mut header = vec![0xdd];
    header.extend((items as u32).to_be_bytes());
    bytes.splice(array.start..array.start + header_len, header);
    true
}

/// The header of a MessagePack value.
struct Header {
    /// The size of the header in bytes, without the content.
    length: usize,
    /// How many bytes of content follow.
    content: usize,
    /// How many nested values follow.
    items: usize,
}

fn is_number(marker: u8) -> bool {
    type_class(marker) == b'0'
}

/// Maps a MessagePack marker byte to its type. Values of the same type can replace each other.
fn type_class(marker: u8) -> u8 {
    match marker {
        0x00..=0x7f | 0xcc..=0xd3 | 0xe0..=0xff => b'0',
        0x80..=0x8f | 0xde | 0xdf => b'{',
        0x90..=0x9f | 0xdc | 0xdd => b'[',
        0xa0..=0xbf | 0xd9..=0xdb => b'"',
        0xc4..=0xc6 => b'b',
        _ => b'?',
    }
}

fn parse_header(bytes: &[u8]) -> Option<Header> {
    let count = |width: usize| -> Option<usize> {
        let digits = bytes.get(1..1 + width)?;
        Some(digits.iter().fold(0, |sum, digit| sum << 8 | usize::from(*digit)))
    };
    let (length, content, items) = match *bytes.first()? {
        0x00..=0x7f | 0xc0..=0xc3 | 0xe0..=0xff => (1, 0, 0),
        map @ 0x80..=0x8f => (1, 0, 2 * usize::from(map & 0xf)),
        array @ 0x90..=0x9f => (1, 0, usize::from(array & 0xf)),
        text @ 0xa0..=0xbf => (1, usize::from(text & 0x1f), 0),
        0xc4 | 0xd9 => (2, count(1)?, 0),
        0xc5 | 0xda => (3, count(2)?, 0),
        0xc6 | 0xdb => (5, count(4)?, 0),
        0xcc | 0xd0 => (2, 0, 0),
        0xcd | 0xd1 => (3, 0, 0),
        0xca | 0xce | 0xd2 => (5, 0, 0),
        0xcb | 0xcf | 0xd3 => (9, 0, 0),
        0xdc => (3, 0, count(2)?),
        0xdd => (5, 0, count(4)?),
        0xde => (3, 0, 2 * count(2)?),
        0xdf => (5, 0, 2 * count(4)?),
        _ => return None,
    };
    Some(Header { length, content, items })
}

/// The size in bytes of the first value, including its nested values.
fn value_len(bytes: &[u8]) -> Option<usize> {
    let (mut at, mut remaining) = (0, 1_usize);
    while remaining > 0 {
        let header = parse_header(bytes.get(at..)?)?;
        at += header.length + header.content;
        remaining = remaining - 1 + header.items;
    }
    (at <= bytes.len()).then_some(at)
}

/// The byte ranges of all values, including nested ones.
fn value_ranges(bytes: &[u8]) -> Vec<Range<usize>> {
    let (mut at, mut found) = (0, Vec::new());
    while let Some(header) = bytes.get(at..).and_then(parse_header) {
        if let Some(length) = value_len(&bytes[at..]) {
            found.push(at..at + length);
        }
        at += header.length + header.content;
    }
    found
}
