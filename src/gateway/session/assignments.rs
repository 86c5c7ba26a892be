//! The channels to which the server subscribes a client, and why: the client's token names them, or the record of its
//! user does. The server API can take a channel away from one connection.
use std::collections::{BTreeMap, BTreeSet};

use crate::delivery::event::Recover;
use crate::protocol::channel::Channel;

use crate::gateway::token::Grant;

/// See the module. The client may have a subscription of its own to such a channel. If that ends, the server's begins
/// again.
#[derive(Debug, Default)]
pub(super) struct Assignments(Option<Box<AssignedChannels>>);

/// Most connections never have any, and take no room for them.
#[derive(Debug, Default)]
struct AssignedChannels {
    /// Channels that the token names, with what it gives there; `None` = nothing more than the subscription. The inbox
    /// isn't among them. For a client that only receives, these are also the channels that its request names.
    by_token: BTreeMap<Channel, Option<Box<Grant>>>,
    /// Channels that the token names, too, and that the server API has taken away.
    suppressed_in_token: BTreeSet<Channel>,
    /// Channels that the record names, whether or not the token does.
    by_record: BTreeSet<Channel>,
    /// Channels that the record names, too, and that the server API has taken away.
    suppressed_in_record: BTreeSet<Channel>,
    /// The client's positions in channels that the record may name. It isn't known yet.
    client_positions: BTreeMap<Channel, Recover>,
}

impl Assignments {
    /// Notes that the token names a channel.
    pub(super) fn add_from_token(&mut self, channel: Channel, grant: Option<Box<Grant>>) {
        let assigned = self.0.get_or_insert_default();
        assigned.client_positions.remove(&channel);
        assigned.by_token.insert(channel, grant);
    }

    /// Notes the client's positions in channels that its user's record may name.
    pub(super) fn set_client_positions(&mut self, client_positions: BTreeMap<Channel, Recover>) {
        if let Some(assigned) = self.inner_mut(client_positions.is_empty()) {
            assigned.client_positions = client_positions;
        }
    }

    /// Those positions, until the record is known.
    pub(super) fn client_positions(&self) -> Option<&BTreeMap<Channel, Recover>> {
        self.0.as_ref().map(|assigned| &assigned.client_positions)
    }

    /// Takes them out.
    pub(super) fn take_client_positions(&mut self) -> BTreeMap<Channel, Recover> {
        self.0
            .as_mut()
            .map(|assigned| std::mem::take(&mut assigned.client_positions))
            .unwrap_or_default()
    }

    /// Follows a new token that names these channels. Removes those that the server API has taken away, and returns
    /// those that nothing names any more.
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

    /// Follows a record that names these channels. Returns those that nothing names any more. [`Self::add_from_record`]
    /// adds the new ones.
    pub(super) fn sync_with_record(&mut self, channels: &[Channel]) -> Vec<Channel> {
        let Some(assigned) = &mut self.0 else { return Vec::new() };
        assigned.suppressed_in_record.retain(|channel| channels.contains(channel));
        let removed = assigned.by_record.extract_if(.., |channel| !channels.contains(channel));
        removed.filter(|channel| !assigned.by_token.contains_key(channel)).collect()
    }

    /// Notes that the record names a channel. Returns false if the server API has taken it away.
    pub(super) fn add_from_record(&mut self, channel: &Channel) -> bool {
        let assigned = self.0.get_or_insert_default();
        let is_assigned = !assigned.suppressed_in_record.contains(channel);
        if is_assigned {
            assigned.suppressed_in_token.remove(channel);
            assigned.by_record.insert(channel.clone());
        }
        is_assigned
    }

    /// Takes a channel away. That holds until it is given back, or until neither token nor record names it.
    pub(super) fn suppress(&mut self, channel: &Channel) {
        let Some(assigned) = &mut self.0 else { return };
        if assigned.by_record.remove(channel) {
            assigned.suppressed_in_record.insert(channel.clone());
        }
        if assigned.by_token.remove(channel).is_some() {
            assigned.suppressed_in_token.insert(channel.clone());
        }
    }

    /// Lets record and token count again in a channel that was taken away. The token must be a new one.
    pub(super) fn restore(&mut self, channel: &Channel) {
        let Some(assigned) = &mut self.0 else { return };
        if assigned.suppressed_in_record.remove(channel) {
            assigned.by_record.insert(channel.clone());
        }
        assigned.suppressed_in_token.remove(channel);
    }

    /// The grant of the client in a channel to which the server subscribes it. `None`: the server doesn't.
    pub(super) fn grant(&self, channel: &Channel) -> Option<Option<Box<Grant>>> {
        let by_token = self.0.as_ref()?.by_token.get(channel).cloned();
        by_token.or_else(|| self.is_in_record(channel).then_some(None))
    }

    /// Whether the record names a channel. It has no end, unlike a token.
    pub(super) fn is_in_record(&self, channel: &Channel) -> bool {
        self.0.as_ref().is_some_and(|assigned| assigned.by_record.contains(channel))
    }

    /// Whether a subscription of the client's own may take the place of the server's. The record may have brought that
    /// first, because the user has connected again, and the client may have missed something.
    pub(super) fn is_replaceable(&self, channel: &Channel) -> bool {
        let by_token =
            self.0.as_ref().is_some_and(|assigned| assigned.by_token.contains_key(channel));
        self.is_in_record(channel) && !by_token
    }

    /// The channels, to change them. `None` if there are none, and none come.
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

    fn channel(name: &str) -> Channel {
        Channel::parse(name).expect("a name")
    }

    /// Follows a token that names these channels. Returns those that count, and those that end.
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
        it.set_client_positions(BTreeMap::new());
        assert_eq!(sync_token(&mut it, &[]), ["", ""]);
        assert!(
            it.take_client_positions().is_empty()
                && it.sync_with_record(&[]).is_empty()
                && it.0.is_none()
        );
    }

    #[test]
    fn a_channel_is_removed_when_neither_token_nor_record_lists_it() {
        let mut it = Assignments::default();
        assert_eq!(sync_token(&mut it, &["a", "b"]), ["a b", ""]);
        assert!(it.add_from_record(&channel("b")) && it.add_from_record(&channel("c")));
        assert!(it.is_replaceable(&channel("c")) && !it.is_replaceable(&channel("b")));
        assert_eq!(sync_token(&mut it, &["d"]), ["d", "a"], "the record still names b");
        assert_eq!(it.grant(&channel("b")), Some(None));
        assert_eq!(sync_token(&mut it, &["b", "d"]), ["b d", ""]);
        assert_eq!(it.sync_with_record(&[]), [channel("c")], "the token names b again");
        assert_eq!(it.grant(&channel("c")), None);
    }

    #[test]
    fn a_channel_stays_suppressed_while_the_same_source_lists_it() {
        let (mut it, a) = (Assignments::default(), channel("a"));
        sync_token(&mut it, &["a"]);
        it.suppress(&a);
        assert_eq!(it.grant(&a), None);
        assert_eq!(sync_token(&mut it, &["a", "b"]), ["b", ""]);
        assert_eq!(sync_token(&mut it, &["b"]), ["b", ""]);
        assert_eq!(sync_token(&mut it, &["a", "b"]), ["a b", ""], "one token didn't name it");
        it.suppress(&a);
        assert!(it.add_from_record(&a), "the record is another reason");
        it.suppress(&a);
        assert!(!it.add_from_record(&a));
        assert!(it.sync_with_record(&[]).is_empty());
        assert!(it.add_from_record(&a), "one record didn't name it");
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
