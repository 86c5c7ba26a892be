//! Validation and encoding of untrusted payloads. Clients receive them unchanged.
//!
//! Nodes always store and send a payload as JSON, so that it can be embedded in JSON frames. Protobuf clients may
//! publish arbitrary bytes. If those aren't JSON, the payload is a JSON string with the bytes in base64, prefixed with
//! a tab as a marker. JSON clients receive that string, and Protobuf clients receive the original bytes.
//!
//! A JSON payload that a client's parser rejects would disconnect every subscriber, so every payload is validated.
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::value::RawValue;
use thiserror::Error;

/// Maximum nesting depth of arrays and objects. Python's parser fails at 991 and PHP's at 512, and a reply nests a
/// publication up to eight levels deep.
pub const NESTING_MAX: usize = 200;
/// Maximum number of consecutive digits in a number. Python rejects an integer of more than 4300 digits, and can be
/// configured to reject one of more than 640.
pub const DIGITS_MAX: usize = 640;

/// The prefix of encoded binary payloads. Few JSON payloads start with it.
pub const BINARY_MARKER: &[u8] = b"\t\"";

/// Why the parsers of some clients would refuse the payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum PayloadError {
    /// Arrays and objects are nested too deeply.
    #[error("lists and objects are nested more than {NESTING_MAX} levels deep")]
    Nesting,
    /// A number is too long.
    #[error("a number has more than {DIGITS_MAX} digits")]
    Digits,
}

/// A payload as a client publishes it.
#[derive(Debug, Clone, Copy)]
pub enum Payload<'a> {
    /// From a JSON client. It can't start with whitespace, so it never has the binary marker.
    Json(&'a RawValue),
    /// From a Protobuf client.
    Bytes(&'a [u8]),
}

impl Payload<'_> {
    /// Validates the payload and converts it to the form that nodes store and send.
    pub fn to_internal(self) -> Result<Bytes, PayloadError> {
        match self {
            Self::Json(json) => {
                check(json.get())?;
                Ok(Bytes::copy_from_slice(json.get().as_bytes()))
            }
            Self::Bytes(bytes) => match as_json(bytes) {
                Some(json) => check(json).map(|()| Bytes::copy_from_slice(bytes)),
                None => Ok(encode_binary(bytes)),
            },
        }
    }
}

/// The bytes as JSON. `None` if they aren't JSON, or if they look like an encoded binary payload, because Protobuf
/// clients would then receive different bytes.
fn as_json(bytes: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(bytes).ok()?;
    serde_json::from_str::<&RawValue>(text).ok()?;
    let has_marker = base64_part(bytes).is_some_and(|text| STANDARD.decode(text).is_ok());
    (!has_marker).then_some(text)
}

fn encode_binary(bytes: &[u8]) -> Bytes {
    let mut text = String::with_capacity(bytes.len().div_ceil(3) * 4 + 3);
    text.push_str("\t\"");
    STANDARD.encode_string(bytes, &mut text);
    text.push('"');
    text.into()
}

/// The base64 part of a payload that has the binary marker.
fn base64_part(internal: &[u8]) -> Option<&[u8]> {
    internal.strip_prefix(BINARY_MARKER)?.strip_suffix(b"\"")
}

/// Appends the original bytes of a payload, as they were published.
pub fn write_original(out: &mut Vec<u8>, internal: &[u8]) {
    let start = out.len();
    if base64_part(internal).is_none_or(|text| STANDARD.decode_vec(text, out).is_err()) {
        out.truncate(start);
        out.extend_from_slice(internal);
    }
}

/// Appends JSON on one line, because line feeds separate messages. In JSON, a line break can always be replaced by a
/// space.
pub fn write_on_one_line(out: &mut Vec<u8>, json: &[u8]) {
    let start = out.len();
    out.extend_from_slice(json);
    for index in memchr::memchr2_iter(b'\n', b'\r', json) {
        out[start + index] = b' ';
    }
}

/// Checks the limits on valid JSON. Most payloads need only the two quick checks.
pub fn check(json: &str) -> Result<(), PayloadError> {
    let json = json.as_bytes();
    if has_many_brackets(json) && is_nested_too_deep(json) {
        return Err(PayloadError::Nesting);
    }
    if has_many_digits(json) && has_long_number(json) {
        return Err(PayloadError::Digits);
    }
    Ok(())
}

/// Whether there are enough opening brackets to exceed the nesting limit. Brackets in strings count, too.
fn has_many_brackets(json: &[u8]) -> bool {
    if json.len() <= 2 * NESTING_MAX {
        return false;
    }
    // The count for each chunk fits into a byte, so the compiler can vectorize the comparison.
    let opening = |chunk: &[u8]| chunk.iter().map(|byte| u8::from(byte | 0x20 == b'{')).sum::<u8>();
    json.chunks(128).map(|chunk| usize::from(opening(chunk))).sum::<usize>() > NESTING_MAX
}

/// Whether there are more than `DIGITS_MAX` consecutive digits, inside or outside strings. It samples every
/// `DIGITS_MAX`th byte, because a longer run must cover one of them.
fn has_many_digits(json: &[u8]) -> bool {
    let digit = |byte: &&u8| byte.is_ascii_digit();
    (DIGITS_MAX..json.len()).step_by(DIGITS_MAX).any(|offset| {
        let (before, after) = json.split_at(offset);
        let after = after.iter().take(DIGITS_MAX + 1).take_while(digit).count();
        after > 0 && after + before.iter().rev().take_while(digit).count() > DIGITS_MAX
    })
}

/// Uses an index, which is a third faster here than an iterator.
fn is_nested_too_deep(json: &[u8]) -> bool {
    let (mut index, mut depth) = (0, 0_usize);
    while index < json.len() {
        match json[index] {
            b'"' => {
                index += 1;
                while index < json.len() && json[index] != b'"' {
                    index += if json[index] == b'\\' { 2 } else { 1 };
                }
            }
            b'[' | b'{' if depth == NESTING_MAX => return true,
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        index += 1;
    }
    false
}

fn has_long_number(json: &[u8]) -> bool {
    let (mut index, mut digits) = (0, 0);
    while let Some(byte) = json.get(index) {
        digits = if byte.is_ascii_digit() { digits + 1 } else { 0 };
        if digits > DIGITS_MAX {
            return true;
        }
        if *byte == b'"' {
            index = end_of_string(json, index).unwrap_or(json.len());
        }
        index += 1;
    }
    false
}

/// The offset of the closing quote of the string that starts at `start`. `None` if a line feed or the end of the input
/// comes first: a JSON string never contains a line feed.
pub fn end_of_string(json: &[u8], start: usize) -> Option<usize> {
    let mut index = start + 1;
    loop {
        index += json.get(index..)?.iter().position(|byte| matches!(byte, b'"' | b'\\' | b'\n'))?;
        match json[index] {
            b'"' => return Some(index),
            b'\\' => index += 2,
            _ => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nested(levels: usize) -> String {
        format!("{}{}", "[".repeat(levels), "]".repeat(levels))
    }

    fn from_bytes(bytes: &[u8]) -> (Bytes, Vec<u8>) {
        let internal = Payload::Bytes(bytes).to_internal().expect("within the limits");
        let mut published = b"before".to_vec();
        write_original(&mut published, &internal);
        assert_eq!(published[..6], *b"before");
        (internal, published.split_off(6))
    }

    #[test]
    fn bytes_that_are_json_pass_through_unchanged() {
        for json in ["{\"a\": 1}", " [\n1 ]\n", "\t5", "\"aGk=\"", "\t\"a text\""] {
            let (internal, published) = from_bytes(json.as_bytes());
            assert_eq!(internal, json, "{json:?}");
            assert_eq!(published, json.as_bytes());
        }
    }

    #[test]
    fn other_bytes_are_a_base64_string_for_json_clients() {
        for (bytes, text) in
            [(&b"hi"[..], "aGk="), (b"\xff\0\n", "/wAK"), (b"\t\"aGk=\"", "CSJhR2s9Ig==")]
        {
            let (internal, published) = from_bytes(bytes);
            assert_eq!(serde_json::from_slice::<String>(&internal).expect("JSON"), text);
            assert_eq!(published, bytes);
        }
    }

    #[test]
    fn json_clients_cannot_set_the_binary_marker() {
        let json: &RawValue = serde_json::from_str("\t\"aGk=\"").expect("JSON");
        assert_eq!(Payload::Json(json).to_internal().expect("short"), "\"aGk=\"");
    }

    proptest::proptest! {
        #[test]
        fn protobuf_clients_get_every_byte_and_json_clients_get_json(
            parts in proptest::collection::vec(0..12_usize, 0..12)
        ) {
            let fragments: [&[u8]; 12] = [
                b"\t", b"\"", b"aGk=", b"1", b" ", b"\n", b"{", b"}", b"[", b"]", b"\xff", b"\\",
            ];
            let bytes: Vec<u8> = parts.iter().flat_map(|part| fragments[*part]).copied().collect();
            let (internal, published) = from_bytes(&bytes);
            proptest::prop_assert_eq!(published, bytes);
            proptest::prop_assert!(serde_json::from_slice::<&RawValue>(&internal).is_ok());
        }
    }

    #[test]
    fn nesting_has_a_limit() {
        assert_eq!(check(&nested(NESTING_MAX)), Ok(()));
        assert_eq!(check(&nested(NESTING_MAX + 1)), Err(PayloadError::Nesting));
        let objects = format!("{}1{}", "{\"a\":".repeat(201), "}".repeat(201));
        assert_eq!(check(&objects), Err(PayloadError::Nesting));
    }

    #[test]
    fn sibling_arrays_and_brackets_in_strings_do_not_count_as_nesting() {
        let wide = format!("[{}1]", "[],{},".repeat(1000));
        assert_eq!(check(&wide), Ok(()));
        assert_eq!(check(&format!("{{\"a\":\"\\\"{}\"}}", "[{".repeat(1000))), Ok(()));
    }

    #[test]
    fn the_digit_limit_applies_at_any_offset() {
        for before in 0..700 {
            let payload = |digits| format!("[\"{}\",{}]", "x".repeat(before), "7".repeat(digits));
            assert_eq!(check(&payload(DIGITS_MAX)), Ok(()), "after {before} characters");
            let long = check(&payload(DIGITS_MAX + 1));
            assert_eq!(long, Err(PayloadError::Digits), "after {before} characters");
        }
        assert_eq!(check(&format!("\"{}\"", "7".repeat(5000))), Ok(()), "a string of digits");
    }
}
