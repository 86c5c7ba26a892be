//! The permissions that an application has signed for one connection, and those that its backend has revoked.
use super::Entitlement;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::removal::Alias;

/// How many user ids and revoked channels a connection remembers. One that would need more must reconnect.
const ENTRIES_MAX: usize = 1000;

/// The signatures of one connection.
#[derive(Debug, Clone, Default)]
pub(crate) struct Access {
    /// The user ids that were signed. They stay after the client has left their channels, because it can send the same
    /// signatures again.
    users: Vec<Alias>,
    /// Set once the client has subscribed to a signed channel.
    signed: Option<SignedSubscriptions>,
    /// The channels from which the backend has removed the client.
    revoked: Vec<Channel>,
}

#[derive(Debug, Clone, Copy)]
struct SignedSubscriptions {
    /// The connection's alias while its user is unknown.
    unidentified: Alias,
    /// The time of the latest one, in milliseconds since the Unix epoch.
    latest_ms: u64,
}

impl Access {
    /// Records that the application has signed a user id for the connection.
    pub(crate) fn add_user(&mut self, user: &str) {
        let user = Alias::user(user);
        self.users.retain(|it| *it != user);
        self.users.push(user);
    }

    /// Records a signed subscription. `prefix` is what the application's channels begin with.
    pub(crate) fn add_subscription(&mut self, prefix: &str, unix_ms: u64) {
        let unidentified = Alias::unidentified(prefix);
        self.signed = Some(SignedSubscriptions { unidentified, latest_ms: unix_ms });
    }

    /// Records that the backend has removed the client from a channel.
    pub(crate) fn revoke(&mut self, channel: &Channel) {
        if !self.is_full() && !self.revoked.contains(channel) {
            self.revoked.push(channel.clone());
        }
    }

    /// Whether a signature for this channel counts. A signature covers only the connection and the channel, so after a
    /// removal, a new one can't be distinguished from the old one.
    pub(crate) fn accepts_signature(&self, channel: &Channel) -> bool {
        !self.is_full() && !self.revoked.contains(channel)
    }

    fn is_full(&self) -> bool {
        self.users.len() + self.revoked.len() >= ENTRIES_MAX
    }

    /// Whether a command for this alias selects the connection.
    pub(crate) fn has_alias(&self, alias: Alias) -> bool {
        self.users.contains(&alias) || self.is_unidentified(alias)
    }

    /// Whether the alias selects the connection because its user is unknown.
    pub(crate) fn is_unidentified(&self, alias: Alias) -> bool {
        self.users.is_empty() && self.signed.is_some_and(|it| it.unidentified == alias)
    }

    /// The entitlement to the channels that the client is subscribed to now.
    pub(crate) fn entitlement(&self) -> Entitlement {
        let since_ms = self.signed.map_or(0, |it| it.latest_ms);
        Entitlement { user: self.users.last().copied(), since_ms }
    }
}
