//! Converts between the plain text that GatewayWorker clients get and the JSON that all other clients get. Text that is
//! valid JSON stays as it is; other text becomes a JSON string, and vice versa.
use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::value::RawValue;

use orbweb_protocol::message::Message;
use orbweb_protocol::payload::{Payload, PayloadError};

/// The tag with a message from PHP in base64, if its data doesn't convert back to the same bytes.
const EXACT_TEXT_TAG: &str = "gatewayworker_b64";

/// Converts a message from PHP into data for other clients. Invalid UTF-8 is encoded as base64, as for Protobuf
/// clients.
pub(crate) fn to_data(message: &[u8]) -> Result<Bytes, PayloadError> {
    let Ok(text) = std::str::from_utf8(message) else {
        return Payload::Bytes(message).to_internal();
    };
    match serde_json::from_str::<&RawValue>(text) {
        Ok(json) => Payload::Json(json).to_internal(),
        Err(_) => Ok(serde_json::Value::from(text).to_string().into()),
    }
}

/// Converts the data of a publication into a message for GatewayWorker clients.
pub(crate) fn to_message(data: &[u8]) -> Cow<'_, [u8]> {
    let data = data.trim_ascii();
    let text = data.starts_with(b"\"").then(|| serde_json::from_slice::<String>(data).ok());
    text.flatten().map_or(Cow::Borrowed(data), |text| Cow::Owned(text.into_bytes()))
}

/// The tag that a stored message from PHP needs, if any. `data` is the result of [`to_data`].
pub(crate) fn exact_text_tag(text: &[u8], data: &[u8]) -> Option<(String, String)> {
    (*to_message(data) != *text).then(|| (EXACT_TEXT_TAG.to_owned(), STANDARD.encode(text)))
}

/// Like [`to_message`], but returns a message from PHP exactly as it was sent.
pub(crate) fn to_exact_message(message: &Message) -> Cow<'_, [u8]> {
    let exact = message.tags.get(EXACT_TEXT_TAG).and_then(|text| STANDARD.decode(text).ok());
    exact.map_or_else(|| to_message(&message.data), Cow::Owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_becomes_json_and_json_becomes_text() {
        for (message, data) in [
            ("hello", r#""hello""#),
            ("a \"b\"\n", r#""a \"b\"\n""#),
            ("", r#""""#),
            (r#"{"type":"say"}"#, r#"{"type":"say"}"#),
            ("[1, 2]", "[1, 2]"),
            ("12", "12"),
            ("012", r#""012""#),
        ] {
            assert_eq!(to_data(message.as_bytes()).expect("readable"), data);
            assert_eq!(*to_message(data.as_bytes()), *message.as_bytes());
        }
        assert_eq!(to_data(b"\"hi\"").expect("readable"), r#""hi""#);
    }

    #[test]
    fn other_bytes_are_base64() {
        let data = to_data(b"\xff\0\n").expect("readable");
        assert_eq!(*to_message(&data), *b"/wAK");
    }

    #[test]
    fn json_that_some_clients_cannot_parse_is_rejected() {
        let deep = format!("{}{}", "[".repeat(300), "]".repeat(300));
        assert_eq!(to_data(deep.as_bytes()), Err(PayloadError::Nesting));
    }
}
