//! Tracks the channels to which the server subscribes a client, and the source of each: the client's token or its
//! user's record. The server API can suppress a channel for one connection.
use std::collections::{BTreeMap, BTreeSet};

use orbweb_protocol::channel::Channel;
use orbweb_protocol::user::UserState;

use crate::token::Grant;

/// The server-side channels of one connection. The client may have its own subscription to such a channel. When that
/// subscription ends, the server-side subscription restarts.
#[derive(Debug, Default)]
pub(super) struct Assignments(Option<Box<AssignedChannels>>);

/// Allocated lazily, because most connections have no assigned channels.
#[derive(Debug, Default)]
struct AssignedChannels {
    /// Channels listed in the token, with their grants; `None` = only the subscription. Excludes the inbox. For a
    /// one-way client, it also has the channels listed in the connect request.
    by_token: BTreeMap<Channel, Option<Box<Grant>>>,
    /// The channels in `by_token` that a one-way client has requested.
    requested: BTreeSet<Channel>,
    /// Channels that the token lists but the server API has suppressed.
    suppressed_in_token: BTreeSet<Channel>,
    /// Channels listed in the record, whether or not the token lists them.
    by_record: BTreeSet<Channel>,
    /// Channels that the record lists but the server API has suppressed.
    suppressed_in_record: BTreeSet<Channel>,
}

impl Assignments {
    /// Adds a channel that the token lists.
    pub(super) fn add_from_token(&mut self, channel: Channel, grant: Option<Box<Grant>>) {
        self.0.get_or_insert_default().by_token.insert(channel, grant);
    }

    /// Adds a channel that a one-way client has requested.
    pub(super) fn add_requested(&mut self, channel: Channel, grant: Option<Box<Grant>>) {
        self.0.get_or_insert_default().requested.insert(channel.clone());
        self.add_from_token(channel, grant);
    }

    /// Whether the token or the record lists a channel.
    pub(super) fn is_from_server(&self, channel: &Channel) -> bool {
        let by_token = self
            .0
            .as_ref()
            .is_some_and(|it| it.by_token.contains_key(channel) && !it.requested.contains(channel));
        by_token || self.is_in_record(channel)
    }

    /// Applies a new token that lists `channels`. Removes the suppressed channels from `channels`, and returns those
    /// that neither the token nor the record lists any longer.
    pub(super) fn sync_with_token(&mut self, channels: &mut Vec<(Channel, Grant)>) -> Vec<Channel> {
        let Some(assigned) = self.inner_mut(channels.is_empty()) else { return Vec::new() };
        let is_listed = |channel: &Channel| channels.iter().any(|(listed, _)| listed == channel);
        assigned.suppressed_in_token.retain(is_listed);
        let mut removed: Vec<_> =
            assigned.by_token.keys().filter(|it| !is_listed(it)).cloned().collect();
        channels.retain(|(channel, _)| !assigned.suppressed_in_token.contains(channel));
        let listed = channels
            .iter()
            .map(|(channel, grant)| (channel.clone(), grant.clone().into_non_default()));
        assigned.by_token = listed.collect();
        removed.retain(|channel| !assigned.by_record.contains(channel));
        removed
    }

    /// Applies a record. Returns the channels that neither the token nor the record lists any longer.
    /// [`Self::add_from_record`] adds the new ones.
    pub(super) fn sync_with_record(&mut self, user: &UserState) -> Vec<Channel> {
        let Some(assigned) = &mut self.0 else { return Vec::new() };
        assigned.suppressed_in_record.retain(|channel| !user.lacks_subscription(channel));
        let removed = assigned.by_record.extract_if(.., |channel| user.lacks_subscription(channel));
        removed.filter(|channel| !assigned.by_token.contains_key(channel)).collect()
    }

    /// Adds a channel that the record lists. Returns false if the server API has suppressed it.
    pub(super) fn add_from_record(&mut self, channel: &Channel) -> bool {
        let assigned = self.0.get_or_insert_default();
        let is_assigned = !assigned.suppressed_in_record.contains(channel);
        if is_assigned {
            assigned.suppressed_in_token.remove(channel);
            assigned.by_record.insert(channel.clone());
        }
        is_assigned
    }

    /// Suppresses a channel until it is restored, or until neither the token nor the record lists it.
    pub(super) fn suppress(&mut self, channel: &Channel) {
        let Some(assigned) = &mut self.0 else { return };
        if assigned.by_record.remove(channel) {
            assigned.suppressed_in_record.insert(channel.clone());
        }
        if assigned.by_token.remove(channel).is_some() {
            assigned.suppressed_in_token.insert(channel.clone());
        }
    }

    /// Restores a suppressed channel. The record applies again immediately; a token applies only if it is a new one.
    pub(super) fn restore(&mut self, channel: &Channel) {
        let Some(assigned) = &mut self.0 else { return };
        if assigned.suppressed_in_record.remove(channel) {
            assigned.by_record.insert(channel.clone());
        }
        assigned.suppressed_in_token.remove(channel);
    }

    /// The client's grant in an assigned channel. `None` if the channel isn't assigned.
    pub(super) fn grant(&self, channel: &Channel) -> Option<Option<Box<Grant>>> {
        let by_token = self.0.as_ref()?.by_token.get(channel).cloned();
        by_token.or_else(|| self.is_in_record(channel).then_some(None))
    }

    /// Whether the record lists a channel. Unlike a token, a record doesn't expire.
    pub(super) fn is_in_record(&self, channel: &Channel) -> bool {
        self.0.as_ref().is_some_and(|assigned| assigned.by_record.contains(channel))
    }

    /// Whether a client-side subscription may replace the server-side one. After a reconnect, the record may subscribe
    /// the client first, while the client still needs to recover missed publications.
    pub(super) fn is_replaceable(&self, channel: &Channel) -> bool {
        let by_token =
            self.0.as_ref().is_some_and(|assigned| assigned.by_token.contains_key(channel));
        self.is_in_record(channel) && !by_token
    }

    /// The channels, allocated on demand. `None` if there are none and there is nothing to add.
    fn inner_mut(&mut self, nothing_to_add: bool) -> Option<&mut AssignedChannels> {
        match nothing_to_add {
            true => self.0.as_deref_mut(),
            false => Some(self.0.get_or_insert_default()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_protocol::user::UserChange;

    const EMPTY: UserState = UserState::Subscriptions(Vec::new());

    fn channel(name: &str) -> Channel {
        Channel::parse(name).expect("a name")
    }

    /// Applies a token that lists these channels. Returns the assigned channels and the removed ones.
    fn sync_token(it: &mut Assignments, names: &[&str]) -> [String; 2] {
        let mut listed = names.iter().map(|name| (channel(name), Grant::default())).collect();
        let removed = it.sync_with_token(&mut listed);
        let names = |channels: Vec<Channel>| {
            channels.iter().map(Channel::as_str).collect::<Vec<_>>().join(" ")
        };
        [names(listed.into_iter().map(|(channel, _)| channel).collect()), names(removed)]
    }

    #[test]
    fn a_client_without_assigned_channels_allocates_nothing() {
        let mut it = Assignments::default();
        assert_eq!(sync_token(&mut it, &[]), ["", ""]);
        assert!(it.sync_with_record(&EMPTY).is_empty() && it.0.is_none());
    }

    #[test]
    fn a_channel_is_removed_when_neither_token_nor_record_lists_it() {
        let mut it = Assignments::default();
        assert_eq!(sync_token(&mut it, &["a", "b"]), ["a b", ""]);
        assert!(it.add_from_record(&channel("b")) && it.add_from_record(&channel("c")));
        assert!(it.is_replaceable(&channel("c")) && !it.is_replaceable(&channel("b")));
        assert_eq!(sync_token(&mut it, &["d"]), ["d", "a"], "the record still lists b");
        assert_eq!(it.grant(&channel("b")), Some(None));
        assert_eq!(sync_token(&mut it, &["b", "d"]), ["b d", ""]);
        assert_eq!(it.sync_with_record(&EMPTY), [channel("c")], "the token lists b again");
        assert_eq!(it.grant(&channel("c")), None);
    }

    #[test]
    fn a_partial_record_removes_only_the_channels_that_it_has_deleted() {
        let mut it = Assignments::default();
        assert!(it.add_from_record(&channel("a")) && it.add_from_record(&channel("b")));

        let partial = EMPTY.into_partial(vec![UserChange::Unsubscribe(channel("b"))]);
        assert_eq!(it.sync_with_record(&partial), [channel("b")]);
        assert_eq!(it.sync_with_record(&EMPTY), [channel("a")]);
    }

    #[test]
    fn a_channel_stays_suppressed_while_the_same_source_lists_it() {
        let (mut it, a) = (Assignments::default(), channel("a"));
        sync_token(&mut it, &["a"]);
        it.suppress(&a);
        assert_eq!(it.grant(&a), None);
        assert_eq!(sync_token(&mut it, &["a", "b"]), ["b", ""]);
        assert_eq!(sync_token(&mut it, &["b"]), ["b", ""]);
        assert_eq!(sync_token(&mut it, &["a", "b"]), ["a b", ""], "one token didn't list it");
        it.suppress(&a);
        assert!(it.add_from_record(&a), "the record is a separate source");
        it.suppress(&a);
        assert!(!it.add_from_record(&a));
        assert!(it.sync_with_record(&EMPTY).is_empty());
        assert!(it.add_from_record(&a), "one record didn't list it");
    }

    #[test]
    fn a_restored_channel_is_assigned_again() {
        let (mut it, a) = (Assignments::default(), channel("a"));
        sync_token(&mut it, &["a"]);
        it.suppress(&a);
        it.restore(&a);
        assert_eq!(it.grant(&a), None, "the token is the old one");
        assert_eq!(sync_token(&mut it, &["a"]), ["a", ""]);
        it.add_from_record(&a);
        it.suppress(&a);
        it.restore(&a);
        assert!(it.is_in_record(&a));
    }
}
