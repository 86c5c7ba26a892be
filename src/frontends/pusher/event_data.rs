//! Maps Pusher events to publications and back. An event's data is a string, which nearly always contains JSON. The
//! cluster stores it as JSON, so that clients with other SDKs see ordinary payloads. A tag marks data that wasn't JSON.
use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::value::RawValue;

use orbweb_protocol::ids::ClientId;
use orbweb_protocol::message::Message;
use orbweb_protocol::payload;

/// The tag with the event's name.
const EVENT_TAG: &str = "event";
/// The tag that marks data as a plain string instead of JSON.
const TEXT_TAG: &str = "text";
/// The tag with the `socket_id` of the connection that is excluded from the event.
const EXCEPT_TAG: &str = "except";
/// The event name of publications without one.
const DEFAULT_EVENT: &str = "message";
/// The prefix of the names of client events.
pub(super) const CLIENT_EVENT_PREFIX: &str = "client-";

/// An event, converted to the payload and tags of a publication.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TaggedData {
    /// The payload as JSON.
    pub(super) data: String,
    pub(super) tags: BTreeMap<String, String>,
}

impl TaggedData {
    /// Converts the event with this name and data.
    pub(super) fn new(event: &str, text: &str) -> Self {
        let mut tags = BTreeMap::from([(EVENT_TAG.to_owned(), event.to_owned())]);
        let is_json = serde_json::from_str::<&RawValue>(text).is_ok_and(|json| json.get() == text)
            && payload::check(text).is_ok();
        let data = if is_json {
            text.to_owned()
        } else {
            tags.insert(TEXT_TAG.to_owned(), "1".to_owned());
            serde_json::Value::from(text).to_string()
        };
        Self { data, tags }
    }

    /// Excludes one connection from the event.
    pub(super) fn excluding(mut self, socket_id: Option<&str>) -> Self {
        self.tags.extend(socket_id.map(|id| (EXCEPT_TAG.to_owned(), id.to_owned())));
        self
    }
}

/// The event name of a publication.
pub(super) fn event_name(message: &Message) -> &str {
    message.tags.get(EVENT_TAG).map_or(DEFAULT_EVENT, String::as_str)
}

/// The data of an event, as its sender wrote it.
pub(super) fn data_string(message: &Message) -> Cow<'_, str> {
    let json = str::from_utf8(&message.data).unwrap_or("null").trim_ascii();
    let is_text = message.tags.contains_key(TEXT_TAG);
    let text = is_text.then(|| serde_json::from_str(json).ok()).flatten();
    text.map_or(Cow::Borrowed(json), Cow::Owned)
}

/// The connection that is excluded from a publication: the one that the application names, or the client that published
/// it.
pub(super) fn excluded_client(message: &Message) -> Option<ClientId> {
    if let Some(id) = message.tags.get(EXCEPT_TAG) {
        return parse_socket_id(id);
    }
    let info =
        message.info.as_ref().filter(|_| event_name(message).starts_with(CLIENT_EVENT_PREFIX));
    info.map(|info| info.client)
}

/// Formats a connection's ID as a Pusher socket ID: two numbers separated by a dot.
pub(super) fn socket_id(ClientId(id): ClientId) -> String {
    format!("{}.{}", (id >> 64) as u64, id as u64)
}

/// Parses a socket ID; `None` if it is invalid.
pub(super) fn parse_socket_id(socket_id: &str) -> Option<ClientId> {
    let number = |digits: &str| {
        let are_digits = digits.bytes().all(|byte| byte.is_ascii_digit());
        digits.parse::<u64>().ok().filter(|_| are_digits)
    };
    let (high, low) = socket_id.split_once('.')?;
    Some(ClientId(u128::from(number(high)?) << 64 | u128::from(number(low)?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_stored_verbatim_and_other_data_as_a_string() {
        for (text, data, is_json) in [
            (r#"{"a": 1}"#, r#"{"a": 1}"#, true),
            ("17", "17", true),
            (r#""quoted""#, r#""quoted""#, true),
            ("hello", r#""hello""#, false),
            ("", r#""""#, false),
            (" 17", r#"" 17""#, false),
            ("{\"a\"", r#""{\"a\"""#, false),
        ] {
            let tagged = TaggedData::new("e", text);
            assert_eq!(tagged.data, data, "{text}");
            assert_eq!(!tagged.tags.contains_key(TEXT_TAG), is_json, "{text}");
        }
        let deep = format!("{}{}", "[".repeat(500), "]".repeat(500));
        assert!(
            TaggedData::new("e", &deep).tags.contains_key(TEXT_TAG),
            "deep nesting must not reach other parsers"
        );
    }

    #[test]
    fn socket_ids_round_trip() {
        for id in [0, 7, u128::MAX - 1, (5 << 64) | 9] {
            assert_eq!(parse_socket_id(&socket_id(ClientId(id))), Some(ClientId(id)));
        }
        assert_eq!(socket_id(ClientId((5 << 64) | 9)), "5.9");
        for invalid in ["", ".", "1", "1.", "+1.2", "1.2.3", "1.99999999999999999999"] {
            assert_eq!(parse_socket_id(invalid), None, "{invalid}");
        }
    }
}
