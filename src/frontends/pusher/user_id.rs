//! User IDs keep their JSON type. In the cluster an ID is a string, and 7 and "7" are the same user. So a member whose
//! application signed a number has `{"user_id":7}` as its connection info in that channel.
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;

use super::app::App;
use orbweb_protocol::message::ClientInfo;

/// Maximum length of a user ID in bytes.
pub(super) const USER_ID_BYTES_MAX: usize = 255;

/// A user ID as the application wrote it.
#[derive(Debug, Clone, Copy)]
pub(super) struct UserId<'a> {
    pub(super) text: &'a str,
    is_number: bool,
}

impl<'a> UserId<'a> {
    /// The ID of a channel's member; `None` if the user doesn't belong to the app.
    pub(super) fn of(app: &App, info: &'a ClientInfo) -> Option<Self> {
        let text = app.user_id(&info.user)?;
        let number =
            info.conn_info.strip_prefix(br#"{"user_id":"#).and_then(|it| it.strip_suffix(b"}"));
        let is_number = number == Some(text.as_bytes());
        Some(Self { text, is_number })
    }
}

impl Serialize for UserId<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.is_number.then(|| serde_json::from_str::<&RawValue>(self.text)) {
            Some(Ok(number)) => number.serialize(serializer),
            _ => self.text.serialize(serializer),
        }
    }
}

/// The connection info of a member whose ID is this number.
pub(super) fn number_marker(id: &str) -> String {
    format!("{{\"user_id\":{id}}}")
}

/// Parses a string or a whole number. Also returns whether it is a number.
pub(super) fn parse(raw: &RawValue) -> Option<(String, bool)> {
    let is_number = raw.get().bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
    let id = if is_number { raw.get().to_owned() } else { serde_json::from_str(raw.get()).ok()? };
    (1..=USER_ID_BYTES_MAX).contains(&id.len()).then_some((id, is_number))
}
