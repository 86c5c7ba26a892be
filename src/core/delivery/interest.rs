//! This node's interest: the channels that local clients subscribe to, with their subscribers and how far each stream
//! has been delivered. The router maintains it and reports it to the owners.
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::ops::Bound;
use std::sync::OnceLock;

use smallvec::SmallVec;

use super::channel_stats::TopChannels;
use super::event::{RequestId, ShardId};
use super::member_list::MemberList;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::ids::{ClientId, Position, Slot};
use orbweb_protocol::message::ClientInfo;
use orbweb_protocol::peer::{ChannelInterest, ChannelSummary};
use orbweb_protocol::small_map::SmallMap;
use orbweb_protocol::time::Millis;
use orbweb_users::record::combine_user_digests;
use orbweb_users::subscribers::{interest_digest, members_digest, positions_digest};

/// The maximum number of channels in a search result for the server API.
pub const SEARCH_RESULTS_MAX: usize = 10_000;

/// Shards with subscribers.
pub type Shards = SmallVec<[ShardId; 4]>;

/// A client of this node whose subscription the owner has confirmed.
#[derive(Clone, Debug)]
pub struct Subscriber {
    /// Deliveries for the client go to this shard.
    pub shard: ShardId,
    /// The client's presence information.
    pub info: Option<Box<ClientInfo>>,
}

/// A client whose subscription the owner hasn't confirmed yet.
#[derive(Clone, Debug)]
pub struct PendingSubscriber {
    /// The number of the query to the owner.
    pub query_id: u64,
    /// The request that waits for the response.
    pub request: RequestId,
    /// The client's presence information.
    pub info: Option<Box<ClientInfo>>,
}

/// The local interest in one channel.
#[derive(Debug, Default)]
pub struct Interest {
    /// This node's configuration of the channel, which it reports to the owner.
    pub options: ChannelOptions,
    /// When the first of its clients began to subscribe.
    pub created_at: Millis,
    /// The clients that receive its deliveries.
    pub subscribers: SmallMap<ClientId, Subscriber>,
    /// The clients whose subscriptions the owner hasn't confirmed yet.
    pub pending: SmallMap<ClientId, PendingSubscriber>,
    /// How far the stream has been delivered; `None` for channels without history and before the owner's first
    /// response.
    pub position: Option<Position>,
    /// The latest `Message::time_ms` among the publications that were delivered; 0 = none.
    pub latest_time_ms: u64,
    /// For a channel without history: the position of the last publication with an idempotency key. After an owner
    /// fails, its successor may resend that publication.
    pub last_idempotent_position: Option<Box<Position>>,
    /// Whether clients that learn epochs from publications may not know the position's epoch.
    pub epoch_unannounced: bool,
    /// The pending query for missed publications, if any.
    pub catch_up_query: Option<u64>,
    /// For an inbox or a status channel (which carries a user's online status): the fingerprint of the user state that
    /// local subscribers last received.
    pub user_digest: Option<u64>,
    /// The pending query for the user state, if any.
    pub user_query: Option<u64>,
    /// For a channel with join and leave events: its members. [`Interests::update_members`] changes them.
    members: Option<Box<MemberList>>,
    shards: SmallVec<[(ShardId, u32); 2]>,
}

impl Interest {
    /// Adds a subscriber, or replaces the one with this id.
    pub fn add(&mut self, client: ClientId, subscriber: Subscriber) {
        let shard = subscriber.shard;
        if self.subscribers.insert(client, subscriber).is_some() {
            return;
        }
        match self.shards.iter_mut().find(|(id, _)| *id == shard) {
            Some((_, count)) => *count += 1,
            None => self.shards.push((shard, 1)),
        }
    }

    /// Removes a subscriber, and its shard if no other subscriber is on it. An unknown client is ignored.
    pub fn remove(&mut self, client: ClientId) {
        let Some(removed) = self.subscribers.remove(&client) else { return };
        if let Some((_, count)) = self.shards.iter_mut().find(|(id, _)| *id == removed.shard) {
            *count -= 1;
        }
        self.shards.retain(|(_, count)| *count > 0);
        debug_assert_eq!(
            self.shards.iter().map(|(_, count)| *count as usize).sum::<usize>(),
            self.subscribers.len(),
            "the subscribers of the shards {:?}",
            self.shards
        );
    }

    /// The shards that have subscribers.
    pub fn shards(&self) -> Shards {
        self.shards.iter().map(|(shard, _)| *shard).collect()
    }

    /// Whether the channel has neither active nor pending local subscribers.
    pub fn is_empty(&self) -> bool {
        self.subscribers.is_empty() && self.pending.is_empty()
    }

    /// The clients in presence, including pending subscribers. Their queries reach the owner before this interest does,
    /// and the owner must not remove them again.
    fn presence(&self) -> BTreeMap<ClientId, &ClientInfo> {
        let active = self.subscribers.iter().filter_map(|(c, s)| Some((*c, s.info.as_deref()?)));
        let pending = self.pending.iter().filter_map(|(c, p)| Some((*c, p.info.as_deref()?)));
        active.chain(pending).collect()
    }

    fn present_clients(&self) -> Vec<ClientId> {
        self.presence().into_keys().collect()
    }
}

/// The place of a channel in [`Interests`], from which an iteration continues.
#[derive(Debug)]
pub struct InterestCursor {
    /// Channels are ordered by slot first.
    pub slot: Slot,
    /// The last channel that was visited. It may have been removed since.
    pub channel: Channel,
}

/// The fingerprints of what this node has received for the channels of a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReceivedDigests {
    /// The stream positions and user states; `None` while a channel is catching up.
    pub positions: Option<u64>,
    /// The member lists; `None` if no channel has join and leave events.
    pub members: Option<u64>,
}

/// The channels of one slot. Their digests are cached, so anti-entropy hashes only the slots that have changed.
#[derive(Debug, Default)]
struct SlotChannels {
    channels: SmallMap<Channel, Box<Interest>>,
    interest_digest: OnceLock<u64>,
    received_digests: OnceLock<ReceivedDigests>,
}

impl SlotChannels {
    /// Drops the cached digests. Each change that affects a digest must use this method.
    fn channels_mut(&mut self) -> &mut SmallMap<Channel, Box<Interest>> {
        self.interest_digest.take();
        self.received_digests.take();
        &mut self.channels
    }

    fn interest_digest(&self) -> u64 {
        *self.interest_digest.get_or_init(|| {
            interest_digest(
                self.channels.iter().map(|(channel, it)| (channel, it.present_clients())),
            )
        })
    }

    fn received_digests(&self) -> ReceivedDigests {
        *self.received_digests.get_or_init(|| ReceivedDigests {
            positions: self.positions_digest(),
            members: self.members_digest(),
        })
    }

    fn positions_digest(&self) -> Option<u64> {
        if self.channels.values().any(|interest| interest.catch_up_query.is_some()) {
            return None;
        }
        let positions =
            self.channels.iter().filter_map(|(channel, it)| Some((channel, it.position?)));
        let users =
            self.channels.iter().map(|(channel, it)| (channel, it.user_digest.unwrap_or(0)));
        Some(combine_user_digests(positions_digest(positions), users))
    }

    fn members_digest(&self) -> Option<u64> {
        let channels = self.channels.iter().filter(|(_, it)| it.options.join_leave);
        let mut lists = channels
            .map(|(channel, it)| (channel, it.members.as_ref().map_or(0, |list| list.digest())))
            .peekable();
        lists.peek().is_some().then(|| members_digest(lists))
    }
}

/// The local interest in all channels, by slot.
#[derive(Debug, Default)]
pub struct Interests {
    slots: BTreeMap<Slot, SlotChannels>,
    channels: u64,
    /// The memory of all member lists.
    member_bytes: usize,
}

impl Interests {
    /// Returns a channel's interest, if any.
    pub fn get(&self, slot: Slot, channel: &Channel) -> Option<&Interest> {
        self.slots.get(&slot)?.channels.get(channel).map(Box::as_ref)
    }

    /// Returns a channel's interest mutably, if any.
    pub fn get_mut(&mut self, slot: Slot, channel: &Channel) -> Option<&mut Interest> {
        self.slots.get_mut(&slot)?.channels_mut().get_mut(channel).map(Box::as_mut)
    }

    /// Returns a channel's interest, creating it if needed.
    pub fn entry(&mut self, slot: Slot, channel: &Channel) -> &mut Interest {
        let slot = self.slots.entry(slot).or_default().channels_mut();
        if !slot.contains_key(channel) {
            self.channels += 1;
        }
        slot.get_or_default(channel.clone())
    }

    /// Removes a channel and returns its interest.
    pub fn remove(&mut self, slot: Slot, channel: &Channel) -> Option<Box<Interest>> {
        let channels = self.slots.get_mut(&slot)?.channels_mut();
        let interest = channels.remove(channel);
        self.channels -= u64::from(interest.is_some());
        self.member_bytes -=
            interest.as_ref().and_then(|it| it.members.as_ref()).map_or(0, |it| it.bytes());
        if channels.is_empty() {
            self.slots.remove(&slot);
        }
        debug_assert_eq!(self.slots.is_empty(), self.channels == 0, "{} channels", self.channels);
        interest
    }

    /// Changes the member list of a channel. Returns `None` if the channel has no local interest, or no join and leave
    /// events.
    pub fn update_members<R>(
        &mut self,
        slot: Slot,
        channel: &Channel,
        update: impl FnOnce(&mut MemberList) -> R,
    ) -> Option<R> {
        let channels = self.slots.get_mut(&slot)?.channels_mut();
        let interest = channels.get_mut(channel).filter(|it| it.options.join_leave)?;
        let list = interest.members.get_or_insert_default();
        let before = list.bytes();
        let result = update(list);
        self.member_bytes = self.member_bytes + list.bytes() - before;
        Some(result)
    }

    /// Records that the owner of a slot has the same member lists. That changes no digest.
    pub fn confirm_members(&mut self, slot: Slot, now: Millis) {
        let interests =
            self.slots.get_mut(&slot).into_iter().flat_map(|it| it.channels.values_mut());
        for interest in interests.filter(|it| it.options.join_leave) {
            let list = interest.members.get_or_insert_default();
            self.member_bytes -= list.bytes();
            list.confirm(now);
            self.member_bytes += list.bytes();
        }
    }

    /// The memory of all member lists, in bytes.
    pub fn member_bytes(&self) -> usize {
        self.member_bytes
    }

    /// How many channels have local subscribers.
    pub fn channels(&self) -> u64 {
        self.channels
    }

    /// Iterates over the channels after `last`, or over all channels.
    pub fn iter_after(
        &self,
        last: Option<&InterestCursor>,
    ) -> impl Iterator<Item = (Slot, &Channel, &Interest)> {
        let same_slot = last.and_then(|InterestCursor { slot, channel }| {
            let channels = self.slots.get(slot)?.channels.iter_after(channel);
            Some(channels.map(|(channel, interest)| (*slot, channel, &**interest)))
        });
        let first = last.map_or(Bound::Unbounded, |last| Bound::Excluded(last.slot));
        let later_slots = self.slots.range((first, Bound::Unbounded));
        let later_slots = later_slots.flat_map(|(slot, SlotChannels { channels, .. })| {
            channels.iter().map(|(channel, interest)| (*slot, channel, &**interest))
        });
        same_slot.into_iter().flatten().chain(later_slots)
    }

    /// Records the subscriber counts of a slot's channels, except inboxes and status channels. Returns the number of
    /// channels scanned.
    pub fn collect_stats(&self, slot: Slot, by_subscribers: &mut TopChannels) -> usize {
        let mut scanned = 0;
        for (channel, interest) in self.iter_slot(slot) {
            scanned += 1;
            if channel.user().is_none() {
                by_subscribers.record(interest.subscribers.len() as u64, channel, 0);
            }
        }
        scanned
    }

    /// Whether this node waits for a response that sets the position of a channel's subscribers.
    pub fn awaits_position(&self, slot: Slot, channel: &Channel) -> bool {
        let interest = self.get(slot, channel);
        interest.is_some_and(|i| !i.pending.is_empty() || i.catch_up_query.is_some())
    }

    /// The search result for exactly this channel; empty if it has no local subscribers.
    pub fn search_exact(&self, slot: Slot, channel: &Channel) -> Vec<ChannelSummary> {
        let clients = self.get(slot, channel).map_or(0, |interest| interest.subscribers.len());
        let clients = u32::try_from(clients).unwrap_or(u32::MAX);
        let found = ChannelSummary { channel: channel.clone(), clients };
        Some(found).filter(|found| found.clients > 0).into_iter().collect()
    }

    /// Whether there is no local interest in any channel of the slot.
    pub fn is_empty(&self, slot: Slot) -> bool {
        !self.slots.contains_key(&slot)
    }

    /// The channels of a slot that have a position and aren't already catching up.
    pub fn resumable_channels(&self, slot: Slot) -> Vec<Channel> {
        let resumable = self
            .iter_slot(slot)
            .filter(|(_, i)| i.position.is_some() && i.catch_up_query.is_none());
        resumable.map(|(channel, _)| channel.clone()).collect()
    }

    /// The interest in a slot, in the form that is sent to its owner. Nodes of release 0.7 can't decode the times.
    pub fn for_slot(&self, slot: Slot, with_times: bool) -> Vec<ChannelInterest> {
        let channels = self.iter_slot(slot);
        channels
            .map(|(channel, interest)| ChannelInterest {
                channel: channel.clone(),
                options: interest.options,
                position: interest.position,
                present: interest.presence().into_values().cloned().collect(),
                latest_time_ms: NonZeroU64::new(if with_times {
                    interest.latest_time_ms
                } else {
                    0
                }),
            })
            .collect()
    }

    /// The fingerprint of [`Interests::for_slot`] without positions.
    pub fn digest(&self, slot: Slot) -> u64 {
        self.slots.get(&slot).unwrap_or(&SlotChannels::default()).interest_digest()
    }

    /// The inboxes and status channels of a slot.
    pub fn user_channels(&self, slot: Slot) -> Vec<Channel> {
        let channels = self.iter_slot(slot).map(|(channel, _)| channel);
        let user_channels = channels.filter(|channel| channel.user().is_some());
        user_channels.cloned().collect()
    }

    /// The fingerprints that are compared with the response of the slot's owner.
    pub fn received_digests(&self, slot: Slot) -> ReceivedDigests {
        self.slots.get(&slot).unwrap_or(&SlotChannels::default()).received_digests()
    }

    /// The channels of a slot, in order.
    pub fn iter_slot(&self, slot: Slot) -> impl Iterator<Item = (&Channel, &Interest)> {
        let channels = self.slots.get(&slot).into_iter().flat_map(|it| &it.channels);
        channels.map(|(channel, interest)| (channel, &**interest))
    }
}
