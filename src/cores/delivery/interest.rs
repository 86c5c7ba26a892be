//! The channels that this node's clients want, with their subscribers and how far each stream was delivered.
//! The router keeps this and tells owners of it.
use std::collections::BTreeMap;
use std::ops::Bound;

use smallvec::SmallVec;

use super::channel_stats::TopChannels;
use super::event::{RequestId, ShardId};
use crate::ownership::subscribers::{interest_digest, positions_digest};
use crate::ownership::user::combine_user_digests;
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::ids::{ClientId, Position, Slot};
use crate::protocol::message::ClientInfo;
use crate::protocol::peer::{ChannelInterest, ChannelSummary};
use crate::small_map::SmallMap;

/// Channels in an answer to the API.
pub const SEARCH_RESULTS_MAX: usize = 10_000;

/// Shards with subscribers.
pub type Shards = SmallVec<[ShardId; 4]>;

/// A local subscriber.
#[derive(Clone, Debug)]
pub struct Subscriber {
    /// The shard of its connection.
    pub shard: ShardId,
    /// The information that presence shows.
    pub info: Option<Box<ClientInfo>>,
}

/// A client whose subscription the owner hasn't answered.
#[derive(Clone, Debug)]
pub struct PendingSubscriber {
    /// The number of the question.
    pub query_id: u64,
    /// The request that waits for the answer.
    pub request: RequestId,
    /// The information that presence is to show.
    pub info: Option<Box<ClientInfo>>,
}

/// One channel that local clients want.
#[derive(Debug, Default)]
pub struct Interest {
    /// The channel's configuration.
    pub options: ChannelOptions,
    /// The clients that get its deliveries.
    pub subscribers: SmallMap<ClientId, Subscriber>,
    /// Clients whose subscriptions the owner hasn't answered.
    pub pending: SmallMap<ClientId, PendingSubscriber>,
    /// How far the stream was delivered; `None` for ephemeral channels and before the first answer.
    pub position: Option<Position>,
    /// Of an ephemeral channel: the last publication with an idempotency key. After the death of an owner, the next one
    /// may send it again.
    pub last_keyed_position: Option<Box<Position>>,
    /// Whether clients that learn epochs from publications may not know the position's epoch.
    pub epoch_unannounced: bool,
    /// The question that asks for missing publications, while it waits for its answer.
    pub catch_up_query: Option<u64>,
    /// Of an inbox or a status channel: the fingerprint of what local subscribers were told of its user.
    pub user_digest: Option<u64>,
    /// The question that asks for `user`, while it waits for its answer.
    pub user_query: Option<u64>,
    shards: SmallVec<[(ShardId, u32); 2]>,
}

impl Interest {
    /// Adds a subscriber.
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

    /// Removes a subscriber.
    pub fn remove(&mut self, client: ClientId) {
        let Some(removed) = self.subscribers.remove(&client) else { return };
        if let Some((_, count)) = self.shards.iter_mut().find(|(id, _)| *id == removed.shard) {
            *count -= 1;
        }
        self.shards.retain(|(_, count)| *count > 0);
    }

    /// The shards that have subscribers.
    pub fn shards(&self) -> Shards {
        self.shards.iter().map(|(shard, _)| *shard).collect()
    }

    /// Whether no client here wants the channel any more.
    pub fn is_empty(&self) -> bool {
        self.subscribers.is_empty() && self.pending.is_empty()
    }

    /// The clients that presence shows, also those whose subscription the owner hasn't answered yet. Their
    /// questions reach the owner before this interest does, and it must not drop them again.
    fn presence(&self) -> BTreeMap<ClientId, &ClientInfo> {
        let active = self.subscribers.iter().filter_map(|(c, s)| Some((*c, s.info.as_deref()?)));
        let pending = self.pending.iter().filter_map(|(c, p)| Some((*c, p.info.as_deref()?)));
        active.chain(pending).collect()
    }

    fn present_clients(&self) -> Vec<ClientId> {
        self.presence().into_keys().collect()
    }
}

/// All channels that local clients want, by slot.
#[derive(Debug, Default)]
pub struct Interests {
    slots: BTreeMap<Slot, SmallMap<Channel, Box<Interest>>>,
    channels: u64,
}

impl Interests {
    /// A channel's interest, if there is any.
    pub fn get(&self, slot: Slot, channel: &Channel) -> Option<&Interest> {
        self.slots.get(&slot)?.get(channel).map(Box::as_ref)
    }

    /// A channel's interest, to change it.
    pub fn get_mut(&mut self, slot: Slot, channel: &Channel) -> Option<&mut Interest> {
        self.slots.get_mut(&slot)?.get_mut(channel).map(Box::as_mut)
    }

    /// A channel's interest, made if there is none.
    pub fn entry(&mut self, slot: Slot, channel: &Channel) -> &mut Interest {
        let slot = self.slots.entry(slot).or_default();
        if !slot.contains_key(channel) {
            self.channels += 1;
        }
        slot.get_or_default(channel.clone())
    }

    /// Forgets a channel, and returns its interest.
    pub fn remove(&mut self, slot: Slot, channel: &Channel) -> Option<Box<Interest>> {
        let channels = self.slots.get_mut(&slot)?;
        let interest = channels.remove(channel);
        self.channels -= u64::from(interest.is_some());
        if channels.is_empty() {
            self.slots.remove(&slot);
        }
        interest
    }

    /// How many channels have local subscribers.
    pub fn channels(&self) -> u64 {
        self.channels
    }

    /// All channels, or those behind one of them.
    pub fn iter_after(
        &self,
        last: Option<&(Slot, Channel)>,
    ) -> impl Iterator<Item = (Slot, &Channel, &Interest)> {
        let same_slot = last.and_then(|(slot, channel)| {
            let channels = self.slots.get(slot)?.iter_after(channel);
            Some(channels.map(|(channel, interest)| (*slot, channel, &**interest)))
        });
        let first = last.map_or(Bound::Unbounded, |(slot, _)| Bound::Excluded(*slot));
        let later_slots = self.slots.range((first, Bound::Unbounded));
        let later_slots = later_slots.flat_map(|(slot, channels)| {
            channels.iter().map(|(channel, interest)| (*slot, channel, &**interest))
        });
        same_slot.into_iter().flatten().chain(later_slots)
    }

    /// Adds the channels of a slot with subscribers here, apart from those that are of one user. Returns how many it has
    /// looked at.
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

    /// Whether this node waits for an answer that tells the position of a channel's subscribers.
    pub fn awaits_position(&self, slot: Slot, channel: &Channel) -> bool {
        let interest = self.get(slot, channel);
        interest.is_some_and(|i| !i.pending.is_empty() || i.catch_up_query.is_some())
    }

    /// One channel as a search finds it; none if it has no subscribers here.
    pub fn search_exact(&self, slot: Slot, channel: &Channel) -> Vec<ChannelSummary> {
        let clients = self.get(slot, channel).map_or(0, |interest| interest.subscribers.len());
        let clients = u32::try_from(clients).unwrap_or(u32::MAX);
        let found = ChannelSummary { channel: channel.clone(), clients };
        Some(found).filter(|found| found.clients > 0).into_iter().collect()
    }

    /// Whether no client here wants a channel of the slot.
    pub fn is_empty(&self, slot: Slot) -> bool {
        !self.slots.contains_key(&slot)
    }

    /// The channels of a slot that have a position and for which no missing publications are asked for.
    pub fn resumable_channels(&self, slot: Slot) -> Vec<Channel> {
        let channels = self.slots.get(&slot).into_iter().flatten();
        let resumable =
            channels.filter(|(_, i)| i.position.is_some() && i.catch_up_query.is_none());
        resumable.map(|(channel, _)| channel.clone()).collect()
    }

    /// The interest in a slot, as owners are told of it.
    pub fn for_slot(&self, slot: Slot) -> Vec<ChannelInterest> {
        let channels = self.iter_slot(slot);
        channels
            .map(|(channel, interest)| ChannelInterest {
                channel: channel.clone(),
                options: interest.options,
                position: interest.position,
                present: interest.presence().into_values().cloned().collect(),
            })
            .collect()
    }

    /// The fingerprint of [`Interests::for_slot`] without positions.
    pub fn digest(&self, slot: Slot) -> u64 {
        interest_digest(self.iter_slot(slot).map(|(channel, i)| (channel, i.present_clients())))
    }

    /// The inboxes and status channels of a slot.
    pub fn user_channels(&self, slot: Slot) -> Vec<Channel> {
        let channels = self.iter_slot(slot).map(|(channel, _)| channel);
        let user_channels = channels.filter(|channel| channel.user().is_some());
        user_channels.cloned().collect()
    }

    /// The fingerprint of the positions and of what was told of users; `None` while missing publications are
    /// asked for.
    pub fn positions_digest(&self, slot: Slot) -> Option<u64> {
        if self.iter_slot(slot).any(|(_, interest)| interest.catch_up_query.is_some()) {
            return None;
        }
        let positions = self.iter_slot(slot).filter_map(|(c, i)| Some((c, i.position?)));
        let users = self.iter_slot(slot);
        let users = users.map(|(c, i)| (c, i.user_digest.unwrap_or(0)));
        Some(combine_user_digests(positions_digest(positions), users))
    }

    fn iter_slot(&self, slot: Slot) -> impl Iterator<Item = (&Channel, &Interest)> {
        let channels = self.slots.get(&slot).into_iter().flatten();
        channels.map(|(channel, interest)| (channel, &**interest))
    }
}
