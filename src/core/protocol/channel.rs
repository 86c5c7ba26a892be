//! Channel names, and the options of a channel that its owner needs.
use std::borrow::Cow;
use std::fmt;
use std::sync::{Arc, LazyLock};

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::ids::Slot;
use orbweb_primitives::impl_validated_string;

/// Maximum length of a channel name in bytes, as in Centrifuge servers. An escaped comma in a user id counts as one
/// byte.
pub const CHANNEL_BYTES_MAX: usize = 255;

/// Starts the name of a [presence entry](Channel::presence_entry), and terminates the user id in it.
const PRESENCE_MARKER: char = '\u{1}';

/// Why a channel name is refused.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ChannelError {
    /// The name is empty.
    #[error("the channel name is empty")]
    Empty,
    /// The name is too long.
    #[error("the channel name has {0} bytes; at most {CHANNEL_BYTES_MAX} are allowed")]
    TooLong(usize),
    /// The name is that of a [presence entry](Channel::presence_entry).
    #[error("the channel name starts with U+0001 and has a second one; such names are reserved")]
    Reserved,
}

/// A channel's name: `name`, `namespace:name`, `name#user1,user2` (limited to the users after the last `#`), `#user`
/// (that user's inbox) or `@user` (that user's online status). A comma in a user id is escaped as `&comma;`: see
/// [`escape_user_id`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Channel(Arc<str>);

impl Channel {
    /// Validates a name from a client or a backend.
    pub fn parse(name: &str) -> Result<Self, ChannelError> {
        match split_presence_entry(name) {
            Some(_) => Err(ChannelError::Reserved),
            None => Self::parse_stored(name),
        }
    }

    /// Validates a name from a peer or a file, which may also be that of a presence entry.
    fn parse_stored(name: &str) -> Result<Self, ChannelError> {
        match counted_len(name) {
            0 => Err(ChannelError::Empty),
            n if n > CHANNEL_BYTES_MAX => Err(ChannelError::TooLong(n)),
            _ if name == "#" => Ok(Self::anonymous()),
            _ => Ok(Self(name.into())),
        }
    }

    /// The channel that all connections of a user subscribe to: `#` and the escaped user id.
    pub fn inbox(user: &str) -> Result<Self, ChannelError> {
        Self::parse(&format!("#{}", escape_user_id(user)))
    }

    /// The name that control commands of the server API use to address anonymous clients. These have no inbox, so this
    /// channel has no subscribers.
    pub fn anonymous() -> Self {
        // Every operation on values names it, so all share one allocation.
        static ANONYMOUS: LazyLock<Channel> = LazyLock::new(|| Channel("#".into()));
        ANONYMOUS.clone()
    }

    /// Whether this is [`Channel::anonymous`].
    pub fn is_anonymous(&self) -> bool {
        &*self.0 == "#"
    }

    /// The name as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The escaped user id, if this is an inbox: `#` followed by a single user.
    pub fn inbox_user(&self) -> Option<&str> {
        self.0.strip_prefix('#').filter(|user| !user.is_empty() && !user.contains(','))
    }

    /// The unescaped user id, as in the user's token, if this is an inbox.
    pub fn inbox_user_id(&self) -> Option<String> {
        self.inbox_user().map(unescape_user_id)
    }

    /// The escaped user id, if this is a status channel: `@user`.
    pub fn status_user(&self) -> Option<&str> {
        self.0.strip_prefix('@').filter(|user| !user.is_empty() && !user.contains(','))
    }

    /// The escaped user id, if this is an inbox or a status channel.
    pub fn user(&self) -> Option<&str> {
        self.inbox_user().or(self.status_user())
    }

    /// Converts an inbox into the status channel of the same user.
    pub fn to_status_channel(&self) -> Self {
        Self(format!("@{}", self.inbox_user().unwrap_or_default()).into())
    }

    /// Converts a status channel into the inbox of the same user.
    pub fn to_inbox(&self) -> Self {
        Self(format!("#{}", self.status_user().unwrap_or_default()).into())
    }

    /// Whether the name allows `user` to use this channel. True unless the channel is limited to other users.
    pub fn allows_user(&self, user: &str) -> bool {
        if self.status_user().is_some() {
            return true;
        }
        let user = escape_user_id(user);
        match (self.inbox_user(), self.0.rsplit_once('#')) {
            (Some(owner), _) => owner == user,
            (None, Some((_, users))) => {
                !user.is_empty() && users.split(',').any(|other| other == user)
            }
            (None, None) => true,
        }
    }

    /// The name of the presence entry in which this channel's owner records whether a user is in the channel. Nobody
    /// subscribes to it. `None` if the user id is empty or can't be encoded in such a name.
    pub fn presence_entry(&self, user: &str) -> Option<Self> {
        let is_valid = !user.is_empty()
            && !user.contains(PRESENCE_MARKER)
            && !self.0.starts_with(PRESENCE_MARKER);
        is_valid.then(|| Self(format!("{PRESENCE_MARKER}{user}{PRESENCE_MARKER}{self}").into()))
    }

    /// The user and the channel, if this is the name of a presence entry.
    pub fn as_presence_entry(&self) -> Option<(&str, Self)> {
        let (user, channel) = split_presence_entry(&self.0)?;
        Some((user, Self(channel.into())))
    }

    /// The namespace before the first `:`, if any.
    pub fn namespace(&self) -> Option<&str> {
        if self.status_user().is_some() {
            return None;
        }
        let base_name = self.0.split_once('#').map_or(&*self.0, |(base_name, _)| base_name);
        base_name.split_once(':').map(|(namespace, _)| namespace)
    }

    /// The string that determines the slot: the user id for an inbox or a status channel, otherwise the name. A
    /// presence entry is in the slot of its channel.
    pub fn key(&self) -> &str {
        let entry = split_presence_entry(&self.0);
        entry.map_or_else(|| self.user().unwrap_or(&self.0), |(_, channel)| channel)
    }

    /// The slot in a cluster of `slots` slots.
    pub fn slot(&self, slots: u16) -> Slot {
        Slot::for_key(self.key(), slots)
    }
}

impl_validated_string!(Channel, Channel::parse_stored, ChannelError);

/// The user and the channel in the name of a presence entry.
fn split_presence_entry(name: &str) -> Option<(&str, &str)> {
    name.strip_prefix(PRESENCE_MARKER)?.split_once(PRESENCE_MARKER)
}

/// The length that counts towards the limit. For a presence entry, that of its channel or of its user.
fn counted_len(name: &str) -> usize {
    match split_presence_entry(name) {
        Some((user, channel)) if name.len() > CHANNEL_BYTES_MAX => {
            unescaped_len(channel).max(user.len())
        }
        _ => unescaped_len(name),
    }
}

fn unescaped_len(name: &str) -> usize {
    if name.len() <= CHANNEL_BYTES_MAX || !name.contains(['#', '@']) {
        return name.len();
    }
    let escape_overhead = |escaped: &str, unescaped: &str| {
        name.matches(escaped).count() * (escaped.len() - unescaped.len())
    };
    name.len() - escape_overhead("&comma;", ",") - escape_overhead("&amp;", "&")
}

/// Escapes a user id for channel names, in which commas separate users: `Ng, Alice` becomes `Ng&comma; Alice`. The
/// escaping is injective: `&comma;` itself becomes `&amp;comma;`, that becomes `&amp;amp;comma;`, and so on. All other
/// ids are unchanged. Nodes without this rule treat an escaped id as that of another user.
pub fn escape_user_id(user: &str) -> Cow<'_, str> {
    if !user.contains(',') && !user.contains("comma;") {
        return Cow::Borrowed(user);
    }
    let mut name = String::with_capacity(user.len() + 8);
    for (index, character) in user.char_indices() {
        match character {
            ',' => name.push_str("&comma;"),
            '&' if user[index + 1..].trim_start_matches("amp;").starts_with("comma;") => {
                name.push_str("&amp;");
            }
            character => name.push(character),
        }
    }
    Cow::Owned(name)
}

/// The inverse of [`escape_user_id`].
fn unescape_user_id(name: &str) -> String {
    let mut user = String::with_capacity(name.len());
    let mut rest = name;
    while let Some(index) = rest.find('&') {
        let (before, after) = rest.split_at(index);
        user.push_str(before);
        rest = match after.strip_prefix("&comma;") {
            Some(rest) => {
                user.push(',');
                rest
            }
            None => {
                user.push('&');
                let escaped = after.strip_prefix("&amp;");
                let is_comma = |rest: &&str| rest.trim_start_matches("amp;").starts_with("comma;");
                escaped.filter(is_comma).unwrap_or(&after[1..])
            }
        };
    }
    user + rest
}

/// The part of a channel's configuration that its owner needs. Requesters send it with each request. So an
/// owner needs no channel configuration of its own, and nodes can be reconfigured one by one.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct ChannelOptions {
    /// The number of publications to retain; 0 = ephemeral, with at-most-once delivery.
    pub history_size: u32,
    /// How long publications are retained, in milliseconds.
    pub history_ttl_ms: u64,
    /// Whether the owner keeps a list of the subscribers.
    pub presence: bool,
    /// Whether subscribers are notified when others join and leave.
    pub join_leave: bool,
}

impl ChannelOptions {
    /// Whether the channel has a stream: publications are numbered, retained and recoverable.
    pub fn is_stream(&self) -> bool {
        self.history_size > 0 && self.history_ttl_ms > 0
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_inbox_is_in_the_slot_of_its_user() {
        let inbox = Channel::inbox("alice").expect("a short name");
        assert_eq!(inbox.key(), "alice");
        assert_eq!(inbox.inbox_user(), Some("alice"));
        assert!(inbox.allows_user("alice") && !inbox.allows_user("bob") && !inbox.allows_user(""));
    }

    #[test]
    fn a_status_channel_is_in_the_slot_of_its_user_and_allows_other_users() {
        let status = Channel::parse("@team:alice#1").expect("a short name");
        assert_eq!((status.status_user(), status.namespace()), (Some("team:alice#1"), None));
        let inbox = Channel::inbox("team:alice#1").expect("a short name");
        assert_eq!((status.to_inbox(), inbox.to_status_channel()), (inbox, status.clone()));
        assert_eq!(status.key(), "team:alice#1");
        assert!(status.allows_user("bob"));
        assert_eq!(Channel::parse("@a,b").expect("a short name").status_user(), None);
    }

    #[test]
    fn nested_presence_prefixes_count_towards_the_length_limit() {
        let name = format!("{PRESENCE_MARKER}{PRESENCE_MARKER}").repeat(1 << 20) + "a";
        assert!(matches!(Channel::parse_stored(&name), Err(ChannelError::TooLong(_))));
    }

    #[test]
    fn a_presence_entry_is_in_the_slot_of_its_channel_and_encodes_user_and_channel() {
        let channel = Channel::parse(&format!("app:{}", "x".repeat(250))).expect("a short name");
        for user in ["7", "Ng, Alice", "a:b#c", &"u".repeat(254)] {
            let entry = channel.presence_entry(user).expect("a presence entry");
            assert_eq!(entry.as_presence_entry(), Some((user, channel.clone())));
            assert_eq!(entry.slot(16_384), channel.slot(16_384));
            assert_eq!(entry.user(), None);
            assert_eq!(Channel::parse_stored(entry.as_str()), Ok(entry.clone()));
            // Otherwise, a publication to this name would be reported as the user's join.
            assert_eq!(Channel::parse(entry.as_str()), Err(ChannelError::Reserved));
            assert_eq!(entry.presence_entry("8"), None);
        }
        assert!(
            channel.presence_entry("").is_none() && channel.presence_entry("a\u{1}b").is_none()
        );
        assert_eq!(channel.as_presence_entry(), None);
    }

    #[test]
    fn user_limited_channels_allow_only_the_listed_users() {
        let channel = Channel::parse("dm:x#a,b").expect("a short name");
        assert!(channel.allows_user("a") && channel.allows_user("b") && !channel.allows_user("c"));
        assert_eq!(channel.namespace(), Some("dm"));
        assert_eq!(channel.inbox_user(), None);
    }

    #[test]
    fn users_follow_the_last_hash_sign_except_in_an_inbox() {
        for (name, allowed, others) in [
            ("room#1#42", "42", ["1", "1#42"]),
            ("room#1#7,42", "7", ["1", "1#7"]),
            ("#1#42", "1#42", ["42", "1"]),
            ("#a,b", "b", ["a,b", "#a"]),
            ("room#", "", ["", "room"]),
        ] {
            let channel = Channel::parse(name).expect("a short name");
            assert_eq!(channel.allows_user(allowed), !allowed.is_empty(), "{allowed} in {name}");
            assert!(!others.iter().any(|other| channel.allows_user(other)), "{name}");
        }
    }

    #[test]
    fn user_ids_with_commas_have_an_inbox_of_their_own() {
        for (user, name) in [
            ("Ng, Alice", "#Ng&comma; Alice"),
            ("CN=Alice,OU=Staff", "#CN=Alice&comma;OU=Staff"),
            ("Ng&comma; Alice", "#Ng&amp;comma; Alice"),
            ("&amp;comma;", "#&amp;amp;comma;"),
            ("a%2Cb & c&amp; comma", "#a%2Cb & c&amp; comma"),
        ] {
            let inbox = Channel::inbox(user).expect("a short name");
            assert_eq!(inbox.as_str(), name);
            assert!(inbox.inbox_user().is_some() && inbox.allows_user(user));
            assert_eq!(inbox.to_status_channel().to_inbox(), inbox);
            assert_eq!(inbox.inbox_user_id().as_deref(), Some(user));
        }
        let channel = Channel::parse("dm#Ng&comma; Alice,Bob").expect("a short name");
        assert!(
            channel.allows_user("Ng, Alice")
                && channel.allows_user("Bob")
                && !channel.allows_user("Ng")
        );
    }

    proptest! {
        #[test]
        fn no_two_users_share_an_inbox(parts in vec(0..5_usize, 0..8), others in vec(0..5_usize, 0..8)) {
            let user = |parts: &[usize]| -> String {
                parts.iter().map(|part| [",", "&", "amp;", "comma;", "a"][*part]).collect()
            };
            let (one, other) = (user(&parts), user(&others));
            prop_assert_eq!(one == other, escape_user_id(&one) == escape_user_id(&other));
            prop_assert!(!escape_user_id(&one).contains(','));
            prop_assert_eq!(unescape_user_id(&escape_user_id(&one)), one);
        }
    }

    #[test]
    fn names_have_limits() {
        assert_eq!(Channel::parse(""), Err(ChannelError::Empty));
        assert!(Channel::parse(&"x".repeat(255)).is_ok());
        assert_eq!(Channel::parse(&"x".repeat(256)), Err(ChannelError::TooLong(256)));
        // A user id may have 254 bytes, whatever characters it contains.
        for user in [
            ",".repeat(254),
            "&comma;".repeat(36),
            format!("{}{}", "a,".repeat(20), "b".repeat(214)),
        ] {
            let inbox = Channel::inbox(&user).expect("a user id of at most 254 bytes");
            assert_eq!(Channel::parse(inbox.as_str()), Ok(inbox));
        }
        assert_eq!(Channel::inbox(&",".repeat(255)), Err(ChannelError::TooLong(256)));
        assert!(Channel::parse(&"&comma;".repeat(37)).is_err(), "the name contains no user id");
    }
}
