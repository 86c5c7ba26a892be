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
    taken_from_token: BTreeSet<Channel>,
    /// Channels that the record names, whether or not the token does.
    by_record: BTreeSet<Channel>,
    /// Channels that the record names, too, and that the server API has taken away.
    taken_from_record: BTreeSet<Channel>,
    /// The client's positions in channels that the record may name. It isn't known yet.
    claimed: BTreeMap<Channel, Recover>,
}

impl Assignments {
    /// Notes that the token names a channel.
    pub(super) fn add(&mut self, channel: Channel, grant: Option<Box<Grant>>) {
        let all = self.0.get_or_insert_default();
        all.claimed.remove(&channel);
        all.by_token.insert(channel, grant);
    }

    /// Notes the client's positions in channels that its user's record may name.
    pub(super) fn claim(&mut self, claimed: BTreeMap<Channel, Recover>) {
        if let Some(all) = self.unless_empty(claimed.is_empty()) {
            all.claimed = claimed;
        }
    }

    /// Those positions, until the record is known.
    pub(super) fn claimed(&self) -> Option<&BTreeMap<Channel, Recover>> {
        self.0.as_ref().map(|all| &all.claimed)
    }

    /// Takes them out.
    pub(super) fn take_claimed(&mut self) -> BTreeMap<Channel, Recover> {
        self.0.as_mut().map(|all| std::mem::take(&mut all.claimed)).unwrap_or_default()
    }

    /// Follows a new token that names these channels. Removes those that the server API has taken away, and returns
    /// those that nothing names any more.
    pub(super) fn follow_token(&mut self, channels: &mut Vec<(Channel, Grant)>) -> Vec<Channel> {
        let Some(all) = self.unless_empty(channels.is_empty()) else { return Vec::new() };
        let names = |channel: &Channel| channels.iter().any(|(named, _)| named == channel);
        all.taken_from_token.retain(names);
        let mut gone: Vec<_> = all.by_token.keys().filter(|it| !names(it)).cloned().collect();
        channels.retain(|(channel, _)| !all.taken_from_token.contains(channel));
        let named =
            channels.iter().map(|(channel, grant)| (channel.clone(), grant.clone().if_any()));
        all.by_token = named.collect();
        gone.retain(|channel| !all.by_record.contains(channel));
        gone
    }

    /// Follows a record that names these channels. Returns those that nothing names any more. [`Self::add_recorded`]
    /// adds the new ones.
    pub(super) fn follow_record(&mut self, channels: &[Channel]) -> Vec<Channel> {
        let Some(all) = &mut self.0 else { return Vec::new() };
        all.taken_from_record.retain(|channel| channels.contains(channel));
        let gone = all.by_record.extract_if(.., |channel| !channels.contains(channel));
        gone.filter(|channel| !all.by_token.contains_key(channel)).collect()
    }

    /// Notes that the record names a channel. Returns false if the server API has taken it away.
    pub(super) fn add_recorded(&mut self, channel: &Channel) -> bool {
        let all = self.0.get_or_insert_default();
        let counts = !all.taken_from_record.contains(channel);
        if counts {
            all.taken_from_token.remove(channel);
            all.by_record.insert(channel.clone());
        }
        counts
    }

    /// Takes a channel away. That holds until it is given back, or until neither token nor record names it.
    pub(super) fn take_away(&mut self, channel: &Channel) {
        let Some(all) = &mut self.0 else { return };
        if all.by_record.remove(channel) {
            all.taken_from_record.insert(channel.clone());
        }
        if all.by_token.remove(channel).is_some() {
            all.taken_from_token.insert(channel.clone());
        }
    }

    /// Lets record and token count again in a channel that was taken away. The token must be a new one.
    pub(super) fn give_back(&mut self, channel: &Channel) {
        let Some(all) = &mut self.0 else { return };
        if all.taken_from_record.remove(channel) {
            all.by_record.insert(channel.clone());
        }
        all.taken_from_token.remove(channel);
    }

    /// The grant of the client in a channel to which the server subscribes it. `None`: the server doesn't.
    pub(super) fn grant(&self, channel: &Channel) -> Option<Option<Box<Grant>>> {
        let by_token = self.0.as_ref()?.by_token.get(channel).cloned();
        by_token.or_else(|| self.is_recorded(channel).then_some(None))
    }

    /// Whether the record names a channel. It has no end, unlike a token.
    pub(super) fn is_recorded(&self, channel: &Channel) -> bool {
        self.0.as_ref().is_some_and(|all| all.by_record.contains(channel))
    }

    /// Whether a subscription of the client's own may take the place of the server's. The record may have brought that
    /// first, because the user has connected again, and the client may have missed something.
    pub(super) fn gives_way(&self, channel: &Channel) -> bool {
        let by_token = self.0.as_ref().is_some_and(|all| all.by_token.contains_key(channel));
        self.is_recorded(channel) && !by_token
    }

    /// The channels, to change them. `None` if there are none, and none come.
    fn unless_empty(&mut self, none_come: bool) -> Option<&mut AssignedChannels> {
        match none_come {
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
    fn follow(it: &mut Assignments, names: &[&str]) -> [String; 2] {
        let mut named = names.iter().map(|name| (channel(name), Grant::default())).collect();
        let gone = it.follow_token(&mut named);
        let names =
            |all: Vec<Channel>| all.iter().map(Channel::as_str).collect::<Vec<_>>().join(" ");
        [names(named.into_iter().map(|(channel, _)| channel).collect()), names(gone)]
    }

    #[test]
    fn a_client_without_such_channels_takes_no_room_for_them() {
        let mut it = Assignments::default();
        it.claim(BTreeMap::new());
        assert_eq!(follow(&mut it, &[]), ["", ""]);
        assert!(it.take_claimed().is_empty() && it.follow_record(&[]).is_empty() && it.0.is_none());
    }

    #[test]
    fn a_subscription_ends_when_neither_token_nor_record_names_it() {
        let mut it = Assignments::default();
        assert_eq!(follow(&mut it, &["a", "b"]), ["a b", ""]);
        assert!(it.add_recorded(&channel("b")) && it.add_recorded(&channel("c")));
        assert!(it.gives_way(&channel("c")) && !it.gives_way(&channel("b")));
        assert_eq!(follow(&mut it, &["d"]), ["d", "a"], "the record still names b");
        assert_eq!(it.grant(&channel("b")), Some(None));
        assert_eq!(follow(&mut it, &["b", "d"]), ["b d", ""]);
        assert_eq!(it.follow_record(&[]), [channel("c")], "the token names b again");
        assert_eq!(it.grant(&channel("c")), None);
    }

    #[test]
    fn a_channel_that_is_taken_away_stays_away_while_the_same_names_it() {
        let (mut it, a) = (Assignments::default(), channel("a"));
        follow(&mut it, &["a"]);
        it.take_away(&a);
        assert_eq!(it.grant(&a), None);
        assert_eq!(follow(&mut it, &["a", "b"]), ["b", ""]);
        assert_eq!(follow(&mut it, &["b"]), ["b", ""]);
        assert_eq!(follow(&mut it, &["a", "b"]), ["a b", ""], "one token didn't name it");
        it.take_away(&a);
        assert!(it.add_recorded(&a), "the record is another reason");
        it.take_away(&a);
        assert!(!it.add_recorded(&a));
        assert!(it.follow_record(&[]).is_empty());
        assert!(it.add_recorded(&a), "one record didn't name it");
    }

    #[test]
    fn a_channel_that_is_given_back_counts_again() {
        let (mut it, a) = (Assignments::default(), channel("a"));
        follow(&mut it, &["a"]);
        it.take_away(&a);
        it.give_back(&a);
        assert_eq!(it.grant(&a), None, "the token is the old one");
        assert_eq!(follow(&mut it, &["a"]), ["a", ""]);
        it.add_recorded(&a);
        it.take_away(&a);
        it.give_back(&a);
        assert!(it.is_recorded(&a));
    }
}
