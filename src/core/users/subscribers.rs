//! The subscribers of one slot: which requesters subscribe to which channels, and which clients are present in them. Only
//! the owner keeps this. Requesters report their interest to the owner, and again to each new owner.
mod channel;

use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

pub use channel::{ChannelSubscribers, PresenceStats};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{ClientId, Incarnation, Position};
use orbweb_protocol::message::ClientInfo;
pub use orbweb_protocol::message::PRESENCE_CLIENTS_MAX;
use orbweb_protocol::peer::{ChannelInterest, FRAME_BYTES_MAX, InterestBound, InterestSpan};
use orbweb_protocol::small_map::SmallMap;

/// The maximum size of a channel's presence in bytes, because the response to a presence query is one frame.
pub const PRESENCE_BYTES_MAX: usize = 20 << 20;
const _: () = assert!(PRESENCE_BYTES_MAX + (1 << 20) <= FRAME_BYTES_MAX, "it must fit in a frame");
/// The approximate size in bytes of one part of a requester's interest. Parts are small to limit head-of-line blocking.
pub const PART_BYTES: usize = 256 * 1024;

/// The bytes counted for each channel in a part, in addition to its name and its clients.
const CHANNEL_OVERHEAD_BYTES: usize = 128;

/// A list of requesters.
pub type RequesterNodes = SmallVec<[Incarnation; 4]>;

/// A client that has joined or left a channel, and the requesters to notify.
#[derive(Clone, PartialEq, Debug)]
pub struct PresenceChange {
    /// The channel whose presence has changed.
    pub channel: Channel,
    /// The requesters to notify.
    pub requesters: RequesterNodes,
    /// The client that has joined or left.
    pub info: ClientInfo,
}

/// The subscribers of all channels of one slot.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Subscribers {
    channels: SmallMap<Channel, Box<ChannelSubscribers>>,
    /// The size in bytes of the clients in all channels.
    bytes: usize,
}

impl Subscribers {
    /// The approximate memory usage of the clients in all channels, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The requesters that subscribe to a channel.
    pub fn requesters(&self, channel: &Channel) -> &[Incarnation] {
        self.channels.get(channel).map_or(&[], |subscribers| &subscribers.requesters)
    }

    /// Whether any requester subscribes to a channel. For a presence entry: whether its user is in the channel.
    pub fn has_subscribers(&self, channel: &Channel) -> bool {
        match channel.as_presence_entry() {
            Some((user, channel)) => {
                self.channels.get(&channel).is_some_and(|it| it.has_user(user))
            }
            None => !self.requesters(channel).is_empty(),
        }
    }

    /// The presence entries of a channel's users.
    pub fn presence_entries(&self, channel: &Channel) -> impl Iterator<Item = Channel> {
        let users =
            self.channels.get(channel).into_iter().flat_map(|subscribers| subscribers.users());
        users.filter_map(|user| channel.presence_entry(user))
    }

    /// Whether a requester subscribes to a channel and, if a client is given, has reported it as present.
    pub fn contains(
        &self,
        requester: Incarnation,
        channel: &Channel,
        client: Option<ClientId>,
    ) -> bool {
        self.channels.get(channel).is_some_and(|subscribers| {
            subscribers.requesters.contains(&requester)
                && client.is_none_or(|client| subscribers.has_client(client, requester))
        })
    }

    /// Adds a requester to a channel, and a client to its presence. Returns the join event to broadcast, if the client or
    /// its info is new, and the channel has join and leave events.
    pub fn subscribe(
        &mut self,
        requester: Incarnation,
        channel: &Channel,
        join_leave: bool,
        info: Option<ClientInfo>,
    ) -> Option<PresenceChange> {
        let subscribers = self.channels.get_or_default(channel.clone());
        subscribers.join_leave = join_leave;
        if let Err(at) = subscribers.requesters.binary_search(&requester) {
            subscribers.requesters.insert(at, requester);
        }
        let info = info?;
        let before = subscribers.bytes();
        let is_changed = subscribers.remove(info.client).as_ref() != Some(&info);
        let announced = (join_leave && is_changed).then(|| info.clone());
        let is_listed = subscribers.add(requester, info);
        self.bytes = self.bytes + subscribers.bytes() - before;
        announced.filter(|_| is_listed).map(|info| subscribers.presence_change(channel, info))
    }

    /// Removes a client from a channel's presence. With `detach`, removes the requester from the channel with all its
    /// clients. Returns the leave events to broadcast.
    pub fn unsubscribe(
        &mut self,
        requester: Incarnation,
        channel: &Channel,
        client: ClientId,
        detach: bool,
    ) -> Vec<PresenceChange> {
        let Some(subscribers) = self.channels.get_mut(channel) else { return vec![] };
        let left: Vec<ClientId> = match detach {
            true => {
                subscribers.listed_of(requester).chain(subscribers.unlisted_of(requester)).collect()
            }
            false => {
                Some(client).filter(|c| subscribers.has_client(*c, requester)).into_iter().collect()
            }
        };
        if detach {
            subscribers.requesters.retain(|g| *g != requester);
        }
        let before = subscribers.bytes();
        let left: Vec<ClientInfo> =
            left.into_iter().filter_map(|c| subscribers.remove(c)).collect();
        self.bytes -= before - subscribers.bytes();
        let announced = left.into_iter().filter(|_| subscribers.join_leave);
        let changes = announced.map(|info| subscribers.presence_change(channel, info)).collect();
        if subscribers.requesters.is_empty() {
            self.channels.remove(channel);
        }
        changes
    }

    /// Replaces a requester's interest within one span of the slot. Returns the join and the leave events to broadcast.
    pub fn replace(
        &mut self,
        requester: Incarnation,
        interest: Vec<ChannelInterest>,
        span: &InterestSpan,
    ) -> (Vec<PresenceChange>, Vec<PresenceChange>) {
        let mut joined = Vec::new();
        let kept: BTreeMap<Channel, BTreeSet<ClientId>> = interest
            .iter()
            .map(|c| (c.channel.clone(), c.present.iter().map(|info| info.client).collect()))
            .collect();
        let left = self.retain(requester, |channel, client| {
            if !span.contains(channel, client) {
                return Some(true);
            }
            kept.get(channel).map(|clients| client.is_none_or(|c| clients.contains(&c)))
        });
        for ChannelInterest { channel, options, present, .. } in interest {
            joined.extend(self.subscribe(requester, &channel, options.join_leave, None));
            for info in present {
                joined.extend(self.subscribe(requester, &channel, options.join_leave, Some(info)));
            }
        }
        (joined, left)
    }

    /// Removes a requester with all its clients. Returns the leave events to broadcast.
    pub fn remove_requester(&mut self, requester: Incarnation) -> Vec<PresenceChange> {
        self.retain(requester, |_, _| None)
    }

    /// Removes a part of a requester's interest. `keep` returns `None` if the requester has unsubscribed from the channel,
    /// and otherwise whether to keep the client.
    fn retain(
        &mut self,
        requester: Incarnation,
        keep: impl Fn(&Channel, Option<ClientId>) -> Option<bool>,
    ) -> Vec<PresenceChange> {
        let mut left = Vec::new();
        let bytes = &mut self.bytes;
        self.channels.retain(|channel, subscribers| {
            let before = subscribers.bytes();
            if keep(channel, None).is_none() {
                subscribers.requesters.retain(|g| *g != requester);
            }
            let clients =
                subscribers.listed_of(requester).chain(subscribers.unlisted_of(requester));
            let removed = clients.filter(|client| !keep(channel, Some(*client)).unwrap_or(false));
            for client in removed.collect::<Vec<_>>() {
                if let Some(info) = subscribers.remove(client)
                    && subscribers.join_leave
                {
                    left.push(subscribers.presence_change(channel, info));
                }
            }
            *bytes -= before - subscribers.bytes();
            !subscribers.requesters.is_empty()
        });
        left
    }

    /// The clients that a channel's presence lists.
    pub fn present(&self, channel: &Channel) -> impl Iterator<Item = &ClientInfo> {
        self.channels.get(channel).into_iter().flat_map(|subscribers| subscribers.present())
    }

    /// How many clients and users are in a channel.
    pub fn presence_stats(&self, channel: &Channel) -> PresenceStats {
        self.channels
            .get(channel)
            .map(|subscribers| subscribers.presence_stats())
            .unwrap_or_default()
    }

    /// The fingerprint of a requester's interest, as the owner knows it. If the requester's own ([`interest_digest`])
    /// differs, the requester resends everything. It also differs once presence has capacity for unlisted clients.
    pub fn digest(&self, requester: Incarnation) -> u64 {
        let channels = self.channels.iter().filter(|(_, a)| a.requesters.contains(&requester));
        interest_digest(channels.map(|(channel, subscribers)| {
            let unlisted =
                subscribers.unlisted_of(requester).filter(|_| subscribers.is_nearly_full());
            let mut clients: Vec<_> = subscribers.listed_of(requester).chain(unlisted).collect();
            clients.sort_unstable();
            (channel, clients)
        }))
    }

    /// The fingerprint of the members of a requester's channels with join and leave events.
    pub fn members_digest(&self, requester: Incarnation) -> u64 {
        let channels = self
            .channels
            .iter()
            .filter(|(_, it)| it.join_leave && it.requesters.contains(&requester));
        members_digest(channels.map(|(channel, it)| (channel, it.present_digest())))
    }

    /// The requesters that subscribe to any channel, possibly with duplicates.
    pub fn all_requesters(&self) -> impl Iterator<Item = Incarnation> {
        self.channels.values().flat_map(|subscribers| subscribers.requesters.iter().copied())
    }

    /// The channels that any requester subscribes to.
    pub fn channels(&self) -> impl Iterator<Item = &Channel> {
        self.channels.keys()
    }

    /// The channels that a requester subscribes to.
    pub fn channels_of(&self, requester: Incarnation) -> impl Iterator<Item = &Channel> {
        let subscribed =
            self.channels.iter().filter(move |(_, a)| a.requesters.contains(&requester));
        subscribed.map(|(channel, _)| channel)
    }
}

/// Splits a requester's interest in a slot into parts of about `PART_BYTES`, in order. Each part comes with the span that
/// it replaces.
pub fn split_interest(interest: Vec<ChannelInterest>) -> Vec<(Vec<ChannelInterest>, InterestSpan)> {
    let mut parts = Vec::new();
    let mut part: Vec<ChannelInterest> = Vec::new();
    let mut bytes = 0;
    let mut after = None;
    for ChannelInterest { channel, options, position, present, latest_time_ms } in interest {
        let empty_interest = |position| {
            let (channel, present) = (channel.clone(), vec![]);
            ChannelInterest { channel, options, position, present, latest_time_ms }
        };
        let mut reserve =
            |part: &mut Vec<ChannelInterest>, bytes: &mut usize, added_bytes: usize| {
                if *bytes > 0 && *bytes + added_bytes > PART_BYTES {
                    let up_to = part.last().map(upper_bound);
                    let span =
                        InterestSpan { after: std::mem::replace(&mut after, up_to.clone()), up_to };
                    parts.push((std::mem::take(part), span));
                    *bytes = 0;
                }
                *bytes += added_bytes;
            };
        reserve(&mut part, &mut bytes, channel.as_str().len() + CHANNEL_OVERHEAD_BYTES);
        part.push(empty_interest(position));
        for info in present {
            reserve(&mut part, &mut bytes, info.size_bytes());
            if part.is_empty() {
                // An earlier part already carries the channel's position.
                part.push(empty_interest(None));
            }
            if let Some(channel) = part.last_mut() {
                channel.present.push(info.clone());
            }
        }
    }
    parts.push((part, InterestSpan { after, up_to: None }));
    parts
}

/// The approximate size of interest in a frame, in bytes.
pub fn interest_bytes(interest: &[ChannelInterest]) -> usize {
    let channels = interest.iter().map(|it| {
        let present = it.present.iter().map(ClientInfo::size_bytes);
        it.channel.as_str().len() + CHANNEL_OVERHEAD_BYTES + present.sum::<usize>()
    });
    channels.sum()
}

/// The end of a part, given its last channel.
fn upper_bound(last: &ChannelInterest) -> InterestBound {
    let client = last.present.last().map(|info| info.client);
    InterestBound { channel: last.channel.clone(), client }
}

/// The fingerprint of channels and of the clients present in them. Both must be sorted.
pub fn interest_digest<'a>(channels: impl Iterator<Item = (&'a Channel, Vec<ClientId>)>) -> u64 {
    let mut hash = Xxh3::new();
    for (channel, present) in channels {
        hash.update(channel.as_str().as_bytes());
        hash.update(&[0]);
        for client in present {
            hash.update(&client.0.to_le_bytes());
        }
    }
    hash.digest()
}

/// Combines the fingerprints of member lists, in any order. Empty lists don't count.
pub fn members_digest<'a>(lists: impl Iterator<Item = (&'a Channel, u64)>) -> u64 {
    let lists = lists.filter(|(_, digest)| *digest != 0);
    let digests =
        lists.map(|(channel, digest)| xxh3_64_with_seed(channel.as_str().as_bytes(), digest));
    digests.fold(0, u64::wrapping_add)
}

/// The fingerprint of the last positions of streams. The channels must be sorted.
pub fn positions_digest<'a>(positions: impl Iterator<Item = (&'a Channel, Position)>) -> u64 {
    let mut hash = Xxh3::new();
    for (channel, position) in positions {
        hash.update(channel.as_str().as_bytes());
        position.hash_into(&mut hash);
    }
    hash.digest()
}

#[cfg(test)]
mod tests;
