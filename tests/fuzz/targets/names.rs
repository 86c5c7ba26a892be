//! Fuzzes the parsers of names: channels, users, nodes, incarnations, epochs and addresses.
use std::fmt::Display;
use std::str::FromStr;

use orbweb_config::HostPort;
use orbweb_protocol::channel::{CHANNEL_BYTES_MAX, Channel};
use orbweb_protocol::ids::{ClientId, Incarnation, NodeName, StreamEpoch};

use super::{outcome, seeds::string_literals};

/// An odd number of slots exposes a slot that isn't computed from the whole key.
const SLOTS: u16 = 1_021;

pub(crate) fn run(input: &[u8]) -> u64 {
    let text = String::from_utf8_lossy(input);
    let parsed = [
        round_trips::<NodeName>(&text),
        round_trips::<Incarnation>(&text),
        round_trips::<ClientId>(&text),
        round_trips::<StreamEpoch>(&text),
        address_round_trips(&text),
    ];
    check_inbox(&text);
    match Channel::parse(&text) {
        Ok(channel) => outcome((parsed, check_channel(&channel, &text))),
        Err(error) => {
            let cause: String = error.to_string().chars().filter(|c| !c.is_numeric()).collect();
            outcome((parsed, cause))
        }
    }
}

/// Checks that a parsed name is formatted to a string that parses to the same name.
fn round_trips<T: FromStr<Err: Display> + Display + PartialEq>(text: &str) -> bool {
    match text.parse::<T>() {
        Ok(name) => {
            assert!(name.to_string().parse::<T>().is_ok_and(|reparsed| reparsed == name), "{name}");
            true
        }
        Err(error) => {
            assert!(error.to_string().chars().count() < 400 + 8 * text.len(), "{error}");
            false
        }
    }
}

/// An IP address has several notations, and is formatted in the canonical one.
fn address_round_trips(text: &str) -> bool {
    let Ok(address) = text.parse::<HostPort>() else { return false };
    let reparsed =
        address.to_string().parse::<HostPort>().expect("a formatted address can be parsed");
    assert_eq!((address.literal(), address.port), (reparsed.literal(), reparsed.port));
    address.literal().is_some() || address == reparsed
}

/// Every user ID has an inbox that admits only that user.
fn check_inbox(user: &str) {
    let Ok(inbox) = Channel::inbox(user) else { return };
    if user.is_empty() {
        return;
    }
    assert!(inbox.inbox_user().is_some() && inbox.allows_user(user), "{inbox} isn't for {user:?}");
    let parts = user.split([',', ';', '&']);
    for other in parts.chain([inbox.as_str(), inbox.key(), &format!("{user}x")]) {
        assert!(other == user || !inbox.allows_user(other), "{inbox} is for {other:?}, too");
    }
}

fn check_channel(channel: &Channel, text: &str) -> [bool; 5] {
    assert_eq!(channel.as_str(), text);
    // In a user ID, a comma and a `&` count as one byte each, even when escaped.
    let unescaped = text.replace("&comma;", ",").replace("&amp;", "&");
    assert!(!text.is_empty() && unescaped.len() <= CHANNEL_BYTES_MAX, "{} bytes", unescaped.len());
    assert!(!channel.key().is_empty(), "the ring has nothing to hash");
    assert!(channel.slot(SLOTS).0 < SLOTS);
    if channel.inbox_user().is_some() {
        assert!(!channel.allows_user(""), "an inbox is for its user");
        let status = channel.to_status_channel();
        assert_eq!(status.to_inbox(), *channel);
        assert_eq!(status.slot(SLOTS), channel.slot(SLOTS), "both must have the same owner");
    }
    if channel.status_user().is_some() {
        assert!(channel.allows_user("") && channel.allows_user(text), "anybody may query a status");
    }
    assert!(channel.inbox_user().is_none() || channel.status_user().is_none());
    if let Some(namespace) = channel.namespace() {
        assert!(text.starts_with(&format!("{namespace}:")), "{namespace:?}");
    }
    let json = serde_json::to_string(channel).expect("a channel is serializable");
    assert!(serde_json::from_str::<Channel>(&json).is_ok_and(|reparsed| reparsed == *channel));
    [
        channel.inbox_user().is_some(),
        channel.status_user().is_some(),
        channel.namespace().is_some(),
        channel.allows_user(""),
        channel.allows_user("a"),
    ]
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    string_literals(|text| {
        (1..=CHANNEL_BYTES_MAX + 1).contains(&text.len()) && !text.contains([' ', '{'])
    })
}
