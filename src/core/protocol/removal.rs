//! How a backend takes clients out of channels that an application has signed for them, as in Pusher's protocol. Such a
//! client may have no user, so commands select it by an [`Alias`]. A [`Removal`] is recorded, so that the client can't
//! recover later what it has missed since. The server API writes the records, and the gateway reads them.
use std::fmt;
use std::str::FromStr;

use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::channel::{Channel, ChannelOptions};
use super::ids::ClientId;
use super::message::{HistoryQuery, Message, Publication};

/// How long a removal is remembered. A subscription that is older can't be resumed.
pub const REMOVAL_TTL_MS: u64 = 30 * 24 * 3600 * 1000;
/// The number of logs. Reading a stream creates it, so a log for each user would fill the memory with empty streams.
const LOGS: u128 = 4096;
/// The number of removals that a log keeps. A client that resumes costs one read of them.
const LOG_LEN: u32 = 32;

/// A log of removals is a stream with these options.
pub const LOG_OPTIONS: ChannelOptions = ChannelOptions {
    history_size: LOG_LEN,
    history_ttl_ms: REMOVAL_TTL_MS,
    presence: false,
    join_leave: false,
};
/// Reads a whole log, oldest removal first.
pub const LOG_QUERY: HistoryQuery =
    HistoryQuery { limit: LOG_LEN, since: None, reverse: false, bytes: u32::MAX };

/// Names a group of connections. A control command has it in the place of a session id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Alias(pub ClientId);

impl Alias {
    /// The connections for which their application has signed this user id.
    pub fn user(user: &str) -> Self {
        Self::hash(1, user)
    }

    /// The connections with a signed channel for which their application has signed no user id. `prefix` is what the
    /// application's channels begin with.
    pub fn unidentified(prefix: &str) -> Self {
        Self::hash(2, prefix)
    }

    /// Those of them that have subscribed to this channel.
    pub fn unidentified_in(channel: &Channel) -> Self {
        Self::hash(3, channel.as_str())
    }

    fn hash(kind: u64, name: &str) -> Self {
        Self(ClientId(xxh3_128_with_seed(name.as_bytes(), kind)))
    }

    /// The log with the removals of these connections. No namespace can have its name, so no client can reach it.
    pub fn log(self) -> Channel {
        Channel::parse(&format!("orbweb/removals:{}", self.0.0 % LOGS)).expect("a short name")
    }
}

impl fmt::Display for Alias {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(ClientId(id)) = *self;
        write!(f, "{id:x}")
    }
}

impl FromStr for Alias {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u128::from_str_radix(text, 16).map(|id| Self(ClientId(id)))
    }
}

/// A backend has ended the subscriptions that some connections had at this time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Removal {
    /// The connections, including those that were closed at that time.
    pub subject: Alias,
    /// `None` = all their channels.
    pub channel: Option<Channel>,
    /// In milliseconds since the Unix epoch.
    pub time_ms: u64,
}

impl Removal {
    /// The entry for [the subject's log](Alias::log). Logs are stored, so this format must stay readable.
    pub fn to_message(&self) -> Message {
        let channel = self.channel.as_ref().map_or("", Channel::as_str);
        let data = format!("{} {} {channel}", self.subject, self.time_ms);
        Message { data: data.into(), time_ms: self.time_ms, ..Message::default() }
    }

    fn from_message(message: &Message) -> Option<Self> {
        let mut fields = str::from_utf8(&message.data).ok()?.splitn(3, ' ');
        let subject = fields.next()?.parse().ok()?;
        let time_ms = fields.next()?.parse().ok()?;
        Some(Self { subject, channel: Channel::parse(fields.next()?).ok(), time_ms })
    }
}

/// Whether the subject's log shows that its subscription to a channel, which began at `since_ms`, was never ended.
pub fn is_never_removed(
    log: &[Publication],
    subject: Alias,
    channel: &Channel,
    since_ms: u64,
) -> bool {
    let is_full = log.len() >= LOG_LEN as usize;
    log.iter().enumerate().all(|(index, entry)| {
        let Some(removal) = Removal::from_message(&entry.message) else { return false };

        // A full log has dropped what preceded its first entry, and that may have concerned the subject.
        let hides_others = is_full && index == 0;
        let applies = removal.subject == subject && removal.channel.is_none_or(|it| it == *channel);
        removal.time_ms < since_ms || !(applies || hides_others)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::StreamEpoch;

    fn channel(name: &str) -> Channel {
        Channel::parse(name).expect("a short name")
    }

    fn entry(user: &str, from: Option<&str>, time_ms: u64) -> Publication {
        let removal = Removal { subject: Alias::user(user), channel: from.map(channel), time_ms };
        Publication { epoch: StreamEpoch::NONE, offset: 1, message: removal.to_message().into() }
    }

    #[test]
    fn a_removal_ends_only_the_earlier_subscriptions_that_it_names() {
        let log = [entry("ann", Some("app:a b"), 10), entry("bo", None, 20)];
        for (user, name, since_ms, lasts) in [
            ("ann", "app:a b", 10, false),
            ("ann", "app:a b", 11, true),
            ("ann", "app:c", 5, true),
            ("bo", "app:c", 15, false),
            ("cy", "app:a b", 5, true),
        ] {
            let found = is_never_removed(&log, Alias::user(user), &channel(name), since_ms);
            assert_eq!(found, lasts, "{user} in {name} since {since_ms}");
        }
    }

    #[test]
    fn a_full_log_says_nothing_about_the_time_before_its_first_entry() {
        let log = vec![entry("bo", None, 20); LOG_LEN as usize];
        let lasts = |since_ms| is_never_removed(&log, Alias::user("ann"), &channel("a"), since_ms);
        assert_eq!([lasts(19), lasts(21)], [false, true]);
    }
}
