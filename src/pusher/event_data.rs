//! The content of events. Applications send a text, which is nearly always JSON. The cluster carries JSON, so that clients
//! with other SDKs see plain payloads, and notes where it was another text.
use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::value::RawValue;

use crate::protocol::ids::ClientId;
use crate::protocol::message::Message;
use crate::protocol::payload;

/// The tag that has the event's name.
const EVENT_TAG: &str = "event";
/// The tag of data that isn't JSON, but a text.
const TEXT_TAG: &str = "text";
/// The tag that has the `socket_id` of the connection that doesn't get the event.
const EXCEPT_TAG: &str = "except";
/// The name of publications that came without one.
const DEFAULT_EVENT: &str = "message";
/// The names of events of clients begin so.
pub(super) const CLIENT_EVENT_PREFIX: &str = "client-";

/// An event on its way into the cluster.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TaggedData {
    /// JSON.
    pub(super) data: String,
    pub(super) tags: BTreeMap<String, String>,
}

impl TaggedData {
    /// The event of this name with data that is a text.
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

    /// The same event for all but one connection.
    pub(super) fn excluding(mut self, socket_id: Option<&str>) -> Self {
        self.tags.extend(socket_id.map(|id| (EXCEPT_TAG.to_owned(), id.to_owned())));
        self
    }
}

/// The name of the event that a publication is.
pub(super) fn event_name(message: &Message) -> &str {
    message.tags.get(EVENT_TAG).map_or(DEFAULT_EVENT, String::as_str)
}

/// The data of an event as its sender wrote it.
pub(super) fn data_string(message: &Message) -> Cow<'_, str> {
    let json = str::from_utf8(&message.data).unwrap_or("null").trim_ascii();
    let is_text = message.tags.contains_key(TEXT_TAG);
    let text = is_text.then(|| serde_json::from_str(json).ok()).flatten();
    text.map_or(Cow::Borrowed(json), Cow::Owned)
}

/// The connection that doesn't get a publication: the one that the application names, or the client that has published it.
pub(super) fn excluded_client(message: &Message) -> Option<ClientId> {
    if let Some(id) = message.tags.get(EXCEPT_TAG) {
        return parse_socket_id(id);
    }
    let info =
        message.info.as_ref().filter(|_| event_name(message).starts_with(CLIENT_EVENT_PREFIX));
    info.map(|info| info.client)
}

/// The id of a connection as clients and applications know it: two numbers.
pub(super) fn socket_id(ClientId(id): ClientId) -> String {
    format!("{}.{}", (id >> 64) as u64, id as u64)
}

/// The connection with such an id; `None` if no connection can have it.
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
        assert!(TaggedData::new("e", &deep).tags.contains_key(TEXT_TAG), "no parser fails");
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
