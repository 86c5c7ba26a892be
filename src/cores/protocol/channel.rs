//! Channel names, and the options of a channel that its owner needs.
use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::ids::{Slot, checked_text};

/// Longest channel name in bytes, as in Centrifuge servers. A comma in a user id counts as one, however it is
/// written.
pub const CHANNEL_BYTES_MAX: usize = 255;

/// Begins the name of a [seat](Channel::seat), and ends its user.
const SEAT: char = '\u{1}';

/// Why a channel name is refused.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ChannelError {
    /// No name at all.
    #[error("the channel name is empty")]
    Empty,
    /// Too long.
    #[error("the channel name has {0} bytes; at most {CHANNEL_BYTES_MAX} are allowed")]
    TooLong(usize),
}

/// A channel's name: `name`, `namespace:name`, `name#user1,user2` (only for these users, who follow the last `#`),
/// `#user` (that user's inbox) or `@user` (whether that user is connected). A comma in a user id is written `&comma;`:
/// see [`in_name`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Channel(Arc<str>);

impl Channel {
    /// Checks a name from outside.
    pub fn parse(name: &str) -> Result<Self, ChannelError> {
        match length(name) {
            0 => Err(ChannelError::Empty),
            n if n > CHANNEL_BYTES_MAX => Err(ChannelError::TooLong(n)),
            _ => Ok(Self(name.into())),
        }
    }

    /// The inbox of a user.
    pub fn inbox(user: &str) -> Result<Self, ChannelError> {
        Self::parse(&format!("#{}", in_name(user)))
    }

    /// The name by which orders of the server API reach clients without a user. They have no inbox: nobody is
    /// subscribed to it.
    pub fn of_anonymous() -> Self {
        Self("#".into())
    }

    /// Whether this is [`Channel::of_anonymous`].
    pub fn is_of_anonymous(&self) -> bool {
        &*self.0 == "#"
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The user whose inbox this is, if it is one: `#user`, a single name behind the sign.
    pub fn inbox_user(&self) -> Option<&str> {
        self.0.strip_prefix('#').filter(|user| !user.is_empty() && !user.contains(','))
    }

    /// The id of the user whose inbox this is, as the user's token has it.
    pub fn inbox_owner(&self) -> Option<String> {
        self.inbox_user().map(out_of_name)
    }

    /// The user whose status this channel tells, if it is such a channel: `@user`.
    pub fn status_user(&self) -> Option<&str> {
        self.0.strip_prefix('@').filter(|user| !user.is_empty() && !user.contains(','))
    }

    /// The user whose inbox or status this channel is, if it is one.
    pub fn user(&self) -> Option<&str> {
        self.inbox_user().or(self.status_user())
    }

    /// The channel of the user's status, for an inbox.
    pub fn status_of_inbox(&self) -> Self {
        Self(format!("@{}", self.inbox_user().unwrap_or_default()).into())
    }

    /// The user's inbox, for a status channel.
    pub fn inbox_of_status(&self) -> Self {
        Self(format!("#{}", self.status_user().unwrap_or_default()).into())
    }

    /// Whether the name lets `user` use this channel: true unless it limits the users.
    pub fn admits(&self, user: &str) -> bool {
        if self.status_user().is_some() {
            return true;
        }
        let user = in_name(user);
        match (self.inbox_user(), self.0.rsplit_once('#')) {
            (Some(owner), _) => owner == user,
            (None, Some((_, users))) => {
                !user.is_empty() && users.split(',').any(|other| other == user)
            }
            (None, None) => true,
        }
    }

    /// The name under which the owner of this channel notes whether a user is in it. Nobody subscribes to a seat. `None`:
    /// the user has no id, or one that seats can't name.
    pub fn seat(&self, user: &str) -> Option<Self> {
        let can_be = !user.is_empty() && !user.contains(SEAT) && !self.0.starts_with(SEAT);
        can_be.then(|| Self(format!("{SEAT}{user}{SEAT}{self}").into()))
    }

    /// The user and the channel, if this is a seat.
    pub fn seated(&self) -> Option<(&str, Self)> {
        let (user, channel) = self.0.strip_prefix(SEAT)?.split_once(SEAT)?;
        Some((user, Self(channel.into())))
    }

    /// The namespace in front of the first `:`, if any.
    pub fn namespace(&self) -> Option<&str> {
        if self.status_user().is_some() {
            return None;
        }
        let plain = self.0.split_once('#').map_or(&*self.0, |(plain, _)| plain);
        plain.split_once(':').map(|(namespace, _)| namespace)
    }

    /// The text that gives the slot: the user id for an inbox or a status channel, else the name. A seat lies with its
    /// channel.
    pub fn key(&self) -> &str {
        let seat = self.0.strip_prefix(SEAT).and_then(|seat| seat.split_once(SEAT));
        seat.map_or_else(|| self.user().unwrap_or(&self.0), |(_, channel)| channel)
    }

    /// The slot in a cluster of `slots` slots.
    pub fn slot(&self, slots: u16) -> Slot {
        Slot::of(self.key(), slots)
    }
}

checked_text!(Channel, Channel::parse, ChannelError);

/// The bytes of a name as people write it.
fn length(name: &str) -> usize {
    match name.strip_prefix(SEAT).and_then(|seat| seat.split_once(SEAT)) {
        Some((user, channel)) if name.len() > CHANNEL_BYTES_MAX => {
            unescaped_length(channel).max(user.len())
        }
        _ => unescaped_length(name),
    }
}

fn unescaped_length(name: &str) -> usize {
    if name.len() <= CHANNEL_BYTES_MAX || !name.contains(['#', '@']) {
        return name.len();
    }
    let more =
        |written: &str, byte: &str| name.matches(written).count() * (written.len() - byte.len());
    name.len() - more("&comma;", ",") - more("&amp;", "&")
}

/// A user id as it is written in channel names, where commas separate users: `Ng, Alice` becomes
/// `Ng&comma; Alice`. Each id has its own spelling: `&comma;` itself becomes `&amp;comma;`, that becomes
/// `&amp;amp;comma;`, and so on. All other ids stay as they are. Nodes without this rule take such a name for
/// that of another user.
pub fn in_name(user: &str) -> Cow<'_, str> {
    if !user.contains(',') && !user.contains("comma;") {
        return Cow::Borrowed(user);
    }
    let mut name = String::with_capacity(user.len() + 8);
    for (at, letter) in user.char_indices() {
        match letter {
            ',' => name.push_str("&comma;"),
            '&' if user[at + 1..].trim_start_matches("amp;").starts_with("comma;") => {
                name.push_str("&amp;");
            }
            letter => name.push(letter),
        }
    }
    Cow::Owned(name)
}

/// The user id that [`in_name`] writes so.
fn out_of_name(name: &str) -> String {
    let mut user = String::with_capacity(name.len());
    let mut rest = name;
    while let Some(at) = rest.find('&') {
        let (before, behind) = rest.split_at(at);
        user.push_str(before);
        rest = match behind.strip_prefix("&comma;") {
            Some(rest) => {
                user.push(',');
                rest
            }
            None => {
                user.push('&');
                let written = behind.strip_prefix("&amp;");
                let is_comma = |rest: &&str| rest.trim_start_matches("amp;").starts_with("comma;");
                written.filter(is_comma).unwrap_or(&behind[1..])
            }
        };
    }
    user + rest
}

/// The part of a channel's configuration that its owner needs. Gateways send it with each request. So an
/// owner needs no channel configuration of its own, and nodes can be reconfigured one by one.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct ChannelOptions {
    /// Publications kept; 0 = ephemeral, at most once.
    pub history_size: u32,
    /// How long they are kept, in milliseconds.
    pub history_ttl_ms: u64,
    /// Whether the owner keeps a list of the subscribers.
    pub presence: bool,
    /// Whether subscribers learn of others joining and leaving.
    pub join_leave: bool,
}

impl ChannelOptions {
    /// Whether the channel has a stream: numbered, kept, resumable publications.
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
    fn an_inbox_lies_in_the_slot_of_its_user() {
        let inbox = Channel::inbox("alice").expect("a short name");
        assert_eq!(inbox.key(), "alice");
        assert_eq!(inbox.inbox_user(), Some("alice"));
        assert!(inbox.admits("alice") && !inbox.admits("bob") && !inbox.admits(""));
    }

    #[test]
    fn a_status_lies_in_the_slot_of_its_user_and_is_for_others() {
        let status = Channel::parse("@team:alice#1").expect("a short name");
        assert_eq!((status.status_user(), status.namespace()), (Some("team:alice#1"), None));
        let inbox = Channel::inbox("team:alice#1").expect("a short name");
        assert_eq!((status.inbox_of_status(), inbox.status_of_inbox()), (inbox, status.clone()));
        assert_eq!(status.key(), "team:alice#1");
        assert!(status.admits("bob"));
        assert_eq!(Channel::parse("@a,b").expect("a short name").status_user(), None);
    }

    #[test]
    fn nested_presence_prefixes_count_towards_the_length_limit() {
        let name = format!("{SEAT}{SEAT}").repeat(1 << 20) + "a";
        assert!(matches!(Channel::parse(&name), Err(ChannelError::TooLong(_))));
    }

    #[test]
    fn a_seat_lies_with_its_channel_and_names_both() {
        let channel = Channel::parse(&format!("app:{}", "x".repeat(250))).expect("a short name");
        for user in ["7", "Ng, Alice", "a:b#c", &"u".repeat(254)] {
            let seat = channel.seat(user).expect("a seat");
            assert_eq!(seat.seated(), Some((user, channel.clone())));
            assert_eq!(seat.slot(16_384), channel.slot(16_384));
            assert_eq!((seat.user(), Channel::parse(seat.as_str())), (None, Ok(seat.clone())));
            assert_eq!(seat.seat("8"), None);
        }
        assert!(channel.seat("").is_none() && channel.seat("a\u{1}b").is_none());
        assert_eq!(channel.seated(), None);
    }

    #[test]
    fn user_limited_channels_admit_the_named() {
        let channel = Channel::parse("dm:x#a,b").expect("a short name");
        assert!(channel.admits("a") && channel.admits("b") && !channel.admits("c"));
        assert_eq!(channel.namespace(), Some("dm"));
        assert_eq!(channel.inbox_user(), None);
    }

    #[test]
    fn users_follow_the_last_sign_except_in_an_inbox() {
        for (name, admitted, others) in [
            ("room#1#42", "42", ["1", "1#42"]),
            ("room#1#7,42", "7", ["1", "1#7"]),
            ("#1#42", "1#42", ["42", "1"]),
            ("#a,b", "b", ["a,b", "#a"]),
            ("room#", "", ["", "room"]),
        ] {
            let channel = Channel::parse(name).expect("a short name");
            assert_eq!(channel.admits(admitted), !admitted.is_empty(), "{admitted} in {name}");
            assert!(!others.iter().any(|other| channel.admits(other)), "{name}");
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
            assert!(inbox.inbox_user().is_some() && inbox.admits(user));
            assert_eq!(inbox.status_of_inbox().inbox_of_status(), inbox);
            assert_eq!(inbox.inbox_owner().as_deref(), Some(user));
        }
        let channel = Channel::parse("dm#Ng&comma; Alice,Bob").expect("a short name");
        assert!(channel.admits("Ng, Alice") && channel.admits("Bob") && !channel.admits("Ng"));
    }

    proptest! {
        #[test]
        fn no_two_users_share_an_inbox(parts in vec(0..5_usize, 0..8), others in vec(0..5_usize, 0..8)) {
            let user = |parts: &[usize]| -> String {
                parts.iter().map(|part| [",", "&", "amp;", "comma;", "a"][*part]).collect()
            };
            let (one, other) = (user(&parts), user(&others));
            prop_assert_eq!(one == other, in_name(&one) == in_name(&other));
            prop_assert!(!in_name(&one).contains(','));
            prop_assert_eq!(out_of_name(&in_name(&one)), one);
        }
    }

    #[test]
    fn names_have_limits() {
        assert_eq!(Channel::parse(""), Err(ChannelError::Empty));
        assert!(Channel::parse(&"x".repeat(255)).is_ok());
        assert_eq!(Channel::parse(&"x".repeat(256)), Err(ChannelError::TooLong(256)));
        // User ids have 254 bytes, whatever is in them.
        for user in [
            ",".repeat(254),
            "&comma;".repeat(36),
            format!("{}{}", "a,".repeat(20), "b".repeat(214)),
        ] {
            let inbox = Channel::inbox(&user).expect("a user id of at most 254 bytes");
            assert_eq!(Channel::parse(inbox.as_str()), Ok(inbox));
        }
        assert_eq!(Channel::inbox(&",".repeat(255)), Err(ChannelError::TooLong(256)));
        assert!(Channel::parse(&"&comma;".repeat(37)).is_err(), "nobody's user id is in it");
    }
}
