//! Parses the parts of a token and individual claims, so that an error can name the invalid one.
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::TokenError;
use orbweb_centrifuge::frame::describe_json_error;
use orbweb_protocol::payload::{self, Payload, PayloadError};

/// Maximum number of characters of a claim that an error quotes.
const EXCERPT_CHARS_MAX: usize = 24;

/// Defines a struct whose fields are parsed individually, so that an error can name the invalid one.
macro_rules! raw_fields {
    ($(#[$about:meta])* $vis:vis struct $name:ident { $($field:ident)+ }) => {
        $(#[$about])*
        #[derive(Deserialize)]
        $vis struct $name<'a> {
            $(#[serde(borrow)] $field: Option<&'a RawValue>),+
        }
    };
}
pub(super) use raw_fields;

/// Decodes one part of a token into its JSON string.
pub(super) fn decode_part(part: &str, name: &str) -> Result<String, TokenError> {
    let malformed = |reason: &str| TokenError::Malformed(format!("its {name}: {reason}"));
    let json = from_base64(part).ok_or_else(|| malformed("not base64url"))?;
    String::from_utf8(json).map_err(|_| malformed("not UTF-8"))
}

/// Parses the JSON of a part.
pub(super) fn parse_part<'a, T: Deserialize<'a>>(
    json: &'a str,
    name: &str,
) -> Result<T, TokenError> {
    let reason = |error: serde_json::Error| match error.is_eof() {
        true => "it is truncated".to_owned(),
        false => describe_json_error(json, &error),
    };
    let malformed = |error| TokenError::Malformed(format!("its {name}: {}", reason(error)));
    serde_json::from_str(json).map_err(malformed)
}

/// Decodes unpadded base64url, the encoding of all parts of a token.
pub(super) fn from_base64(part: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(part).ok()
}

/// Parses a claim; `None` if it is absent or `null`.
pub(super) fn parse_claim<T: DeserializeOwned>(
    name: &str,
    expected: &str,
    value: Option<&RawValue>,
) -> Result<Option<T>, TokenError> {
    let Some(value) = value.map(RawValue::get) else { return Ok(None) };
    let parsed = serde_json::from_str(value);
    parsed.map_err(|_| {
        TokenError::Claim(format!("{name} must be {expected}, not {}", excerpt(value)))
    })
}

/// Parses a time in seconds, which may be fractional (RFC 7519, 2).
pub(super) fn parse_time(name: &str, value: Option<&RawValue>) -> Result<Option<u64>, TokenError> {
    let seconds: Option<f64> = parse_claim(name, "a number of seconds", value)?;
    Ok(seconds.map(|seconds| seconds as u64))
}

/// Parses a payload for clients into the form that nodes use internally. The claim is either raw JSON, or arbitrary
/// bytes in base64 under its name with the prefix `b64`. The base64 claim takes precedence.
pub(super) fn parse_payload(
    name: &str,
    json_value: Option<&RawValue>,
    base64: Option<&RawValue>,
) -> Result<Bytes, TokenError> {
    match decode_b64_claim(name, base64)? {
        Some(decoded) => {
            Payload::Bytes(&decoded).to_internal().map_err(|error| payload_error(name, error))
        }
        None => raw_json(name, json_value),
    }
}

fn payload_error(name: &str, error: PayloadError) -> TokenError {
    TokenError::Claim(format!("{name}: {error}"))
}

fn raw_json(name: &str, json_value: Option<&RawValue>) -> Result<Bytes, TokenError> {
    let json = json_value.map_or("", RawValue::get);
    payload::check(json).map_err(|error| payload_error(name, error))?;
    Ok(Bytes::copy_from_slice(json.as_bytes()))
}

fn decode_b64_claim(name: &str, base64: Option<&RawValue>) -> Result<Option<Vec<u8>>, TokenError> {
    let name = format!("b64{name}");
    let encoded: Option<String> = parse_claim(&name, "a string", base64)?;
    let Some(encoded) = encoded.filter(|encoded| !encoded.is_empty()) else { return Ok(None) };
    let decoded = STANDARD.decode(encoded);
    decoded.map(Some).map_err(|_| TokenError::Claim(format!("{name} isn't base64")))
}

/// Truncates a string for an error message.
pub(super) fn excerpt(text: &str) -> String {
    match text.char_indices().nth(EXCERPT_CHARS_MAX) {
        Some((cut_at, _)) => format!("{}…", &text[..cut_at]),
        None => text.to_owned(),
    }
}
