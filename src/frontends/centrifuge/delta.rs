//! Delta compression of payloads, in the format of the Fossil version control system. SDKs that request it keep the
//! previous payload, and reconstruct the next one from a delta.
//!
//! A delta consists of the new length, a list of instructions, and a checksum of the new payload. `N@O,` copies N bytes
//! from offset O of the old payload, and `N:` inserts the N bytes that follow it. Numbers are in base 64.
use std::collections::HashMap;

use orbweb_protocol::payload::BINARY_MARKER;

/// The minimum length of a match. Shorter matches save little more than their instruction costs.
const BLOCK_BYTES: usize = 16;
/// Maximum number of offsets in the old payload that are indexed for identical blocks. Without a limit, a payload of
/// identical bytes would take quadratic time.
const OFFSETS_MAX: usize = 8;
const DIGITS: &[u8; 64] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ_abcdefghijklmnopqrstuvwxyz~";

/// The delta from one payload to another. `None` if it isn't shorter than the new payload, or if either payload isn't
/// JSON, because JSON and Protobuf clients then have different bytes.
pub fn compute_delta(old: &[u8], new: &[u8]) -> Option<Vec<u8>> {
    if old.starts_with(BINARY_MARKER) || new.starts_with(BINARY_MARKER) {
        return None;
    }
    Some(encode_delta(old, new)).filter(|delta| delta.len() < new.len())
}

/// Both payloads are UTF-8. So is the delta, because it is sent as a string.
fn encode_delta(old: &[u8], new: &[u8]) -> Vec<u8> {
    let mut delta = Vec::with_capacity(64);
    write_number(&mut delta, new.len() as u32);
    delta.push(b'\n');
    let blocks = index_blocks(old);
    let (mut index, mut written) = (0, 0);
    while index + BLOCK_BYTES <= new.len() {
        match longest_match(old, new, written, index, &blocks) {
            Some(matched) => {
                write_insert(&mut delta, &new[written..matched.to]);
                write_number(&mut delta, matched.len as u32);
                delta.push(b'@');
                write_number(&mut delta, matched.from as u32);
                delta.push(b',');
                index = matched.to + matched.len;
                written = index;
            }
            None => index += 1,
        }
    }
    write_insert(&mut delta, &new[written..]);
    write_number(&mut delta, checksum(new));
    delta.push(b';');
    delta
}

/// A range of bytes that is identical in both payloads.
#[derive(Clone, Copy)]
struct Match {
    /// The offset in the old payload.
    from: usize,
    /// The offset in the new payload.
    to: usize,
    len: usize,
}

/// Indexes the offsets of each block of the old payload. Blocks don't overlap, so a match of twice the block length
/// always contains a complete block.
fn index_blocks(old: &[u8]) -> HashMap<&[u8], Vec<usize>> {
    let mut blocks: HashMap<&[u8], Vec<usize>> = HashMap::with_capacity(old.len() / BLOCK_BYTES);
    for (number, block) in old.chunks_exact(BLOCK_BYTES).enumerate() {
        let offsets = blocks.entry(block).or_default();
        if offsets.len() < OFFSETS_MAX {
            offsets.push(number * BLOCK_BYTES);
        }
    }
    blocks
}

/// The longest match around the block at `index`. It doesn't extend back beyond `written`.
fn longest_match(
    old: &[u8],
    new: &[u8],
    written: usize,
    index: usize,
    blocks: &HashMap<&[u8], Vec<usize>>,
) -> Option<Match> {
    let offsets = blocks.get(&new[index..index + BLOCK_BYTES])?;
    let candidates = offsets.iter().map(|&offset| {
        let before =
            common_prefix_len(old[..offset].iter().rev(), new[written..index].iter().rev());
        let after = common_prefix_len(&old[offset..], &new[index..]);
        Match { from: offset - before, to: index - before, len: before + after }
    });
    candidates
        .map(|matched| trim_to_char_boundaries(new, matched))
        .max_by_key(|matched| matched.len)
        .filter(|matched| matched.len >= BLOCK_BYTES)
}

fn common_prefix_len<'a>(
    one: impl IntoIterator<Item = &'a u8>,
    other: impl IntoIterator<Item = &'a u8>,
) -> usize {
    one.into_iter().zip(other).take_while(|(one, other)| one == other).count()
}

/// Trims a match to UTF-8 character boundaries, so that the inserted bytes between matches are valid UTF-8.
fn trim_to_char_boundaries(new: &[u8], matched: Match) -> Match {
    let is_continuation_byte =
        |offset: &usize| new.get(*offset).is_some_and(|byte| byte & 0xc0 == 0x80);
    let end = matched.to + matched.len;
    let first = (matched.to..end).take_while(is_continuation_byte).count();
    let last = (matched.to + first..=end).rev().take_while(is_continuation_byte).count();
    Match { from: matched.from + first, to: matched.to + first, len: matched.len - first - last }
}

fn write_insert(delta: &mut Vec<u8>, bytes: &[u8]) {
    if !bytes.is_empty() {
        write_number(delta, bytes.len() as u32);
        delta.push(b':');
        delta.extend_from_slice(bytes);
    }
}

fn write_number(delta: &mut Vec<u8>, number: u32) {
    let digits = (32 - number.leading_zeros()).div_ceil(6).max(1);
    delta.extend((0..digits).rev().map(|digit| DIGITS[(number >> (6 * digit)) as usize & 63]));
}

/// The sum of all 32-bit words. The last one is padded with zeros.
fn checksum(bytes: &[u8]) -> u32 {
    let (words, rest) = bytes.as_chunks::<4>();
    let mut last = [0; 4];
    last[..rest.len()].copy_from_slice(rest);
    let words = words.iter().chain([&last]);
    words.fold(0, |sum: u32, word| sum.wrapping_add(u32::from_be_bytes(*word)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse_number(digits: &[u8]) -> usize {
        digits.iter().fold(0, |value, digit| {
            value * 64 + DIGITS.iter().position(|known| known == digit).expect("a digit")
        })
    }

    /// Reconstructs the new payload as an SDK does.
    fn apply(old: &[u8], delta: &[u8]) -> Vec<u8> {
        let next_delimiter = |from: usize| {
            let end = delta[from..].iter().position(|byte| b"\n@,:;".contains(byte));
            from + end.expect("a delimiter after each number")
        };
        let mut index = next_delimiter(0);
        let len = parse_number(&delta[..index]);
        let mut new = vec![];
        loop {
            let end = next_delimiter(index + 1);
            let count = parse_number(&delta[index + 1..end]);
            match delta[end] {
                b'@' => {
                    index = next_delimiter(end + 1);
                    let from = parse_number(&delta[end + 1..index]);
                    new.extend_from_slice(&old[from..from + count]);
                }
                b':' => {
                    index = end + count;
                    new.extend_from_slice(&delta[end + 1..=index]);
                }
                _ => {
                    assert_eq!((new.len(), checksum(&new) as usize), (len, count));
                    return new;
                }
            }
        }
    }

    #[test]
    fn deltas_use_the_fossil_format() {
        let old = b"{\"price\":100,\"name\":\"a share\"}";
        let new = b"{\"price\":101,\"name\":\"a share\"}";
        // 30 bytes; the first 11 are new, because the block with the change isn't in the old payload.
        assert_eq!(encode_delta(old, old), b"U\nU@0,1aVY_s;");
        assert_eq!(apply(old, &encode_delta(old, new)), new);
        assert_eq!(encode_delta(b"", b""), b"0\n0;");
    }

    #[test]
    fn a_small_change_makes_a_small_delta() {
        let payload = |price| {
            let shares = (0..40).map(|n| format!("{{\"id\":{n},\"price\":{}}}", price + n * 7));
            format!("[{}]", shares.collect::<Vec<_>>().join(","))
        };
        let (old, new) = (payload(100), payload(100).replace("\"price\":170", "\"price\":171"));
        let delta = encode_delta(old.as_bytes(), new.as_bytes());
        assert_eq!(apply(old.as_bytes(), &delta), new.as_bytes());
        assert!(delta.len() < 50, "{} of {} bytes", delta.len(), new.len());
    }

    proptest! {
        #[test]
        fn applying_a_delta_restores_the_new_payload(
            parts in prop::collection::vec((0..6_usize, 0..6_usize, any::<bool>()), 0..60)
        ) {
            let words = ["aaaaaaaaaaaaaaaaaaaa", "{\"user\":\"é€𝄞é€𝄞é\"}", "x", "𝄞", "0123456789abcdefghij", ""];
            let text = |new: bool| -> String {
                let word = |&(old, other, same): &(usize, usize, bool)| {
                    words[if new && !same { other } else { old }]
                };
                parts.iter().map(word).collect()
            };
            let (old, new) = (text(false), text(true));
            let delta = encode_delta(old.as_bytes(), new.as_bytes());
            prop_assert!(std::str::from_utf8(&delta).is_ok());
            prop_assert_eq!(apply(old.as_bytes(), &delta), new.into_bytes());
        }
    }
}
