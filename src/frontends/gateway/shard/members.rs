//! Member lists, for subscribers that see presence per user rather than per connection, as in Pusher's presence
//! channels. A member here is a user in a channel, not a node. A shard keeps one list for each channel with such
//! subscribers. A list starts from the owner's presence and is updated by join and leave events. The state machines
//! repair missed events, for all protocols.
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::requests::StateMachineClient;
use crate::connection::ConnectionKey;
use crate::rules::Rules;
use crate::session::NewSubscription;
use orbweb_delivery::event::Reply;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{ClientId, Position};
use orbweb_protocol::message::{ClientInfo, Message};
use orbweb_protocol::peer::{Query, Response};
use orbweb_runtime::memory::{MemoryBudget, MemoryCategory, MemoryTracker};

mod list;

use list::MemberList;

/// A subscribed client that is waiting for the member list.
#[derive(Debug)]
pub(super) struct PendingMember {
    pub(super) key: ConnectionKey,
    pub(super) subscription: NewSubscription,
    /// Messages to send after the list. Empty unless the client resumes, or wants the channel's last publication.
    pub(super) trailing: Vec<u8>,
}

/// The clients that are waiting for the member list of one channel.
#[derive(Debug, Default)]
pub(super) struct PendingMembers {
    pub(super) waiting: Vec<PendingMember>,
    /// The latest publication (an event, in Pusher's terms) since the first of them subscribed.
    pub(super) last_event: Option<Arc<Message>>,
}

/// The member lists of one shard, by channel.
#[derive(Debug)]
pub(super) struct MemberLists {
    channels: HashMap<Channel, WatchedChannel>,
    /// The channel of each pending presence query, by request number.
    pub(super) pending_queries: HashMap<u64, Channel>,
    /// The channels whose lists must be requested.
    needs_list: Vec<Channel>,
    /// The number of pending members in all channels.
    waiting: usize,
    memory_tracker: MemoryTracker,
}

/// A channel's member list, with its local subscribers.
#[derive(Debug, Default)]
struct WatchedChannel {
    list: MemberList,
    pending_members: PendingMembers,
    /// The slab indexes of the connections to notify.
    subscribers: HashSet<usize>,
    /// The local subscribers that were added before their join arrived. The owner may never list them.
    unlisted: HashMap<ClientId, ClientInfo>,
    /// The number of the pending query for the list.
    pending_query: Option<u64>,
}

impl MemberLists {
    pub(super) fn new(memory: &MemoryBudget) -> Self {
        let (channels, pending_queries, needs_list) = Default::default();
        Self {
            channels,
            pending_queries,
            needs_list,
            waiting: 0,
            memory_tracker: memory.tracker(MemoryCategory::Clients),
        }
    }

    /// Adds a client that waits for its channel's list. Returns whether the list is already loaded.
    pub(super) fn add_pending(&mut self, pending_member: PendingMember) -> bool {
        let channel = pending_member.subscription.channel.clone();
        let watched = self.channels.entry(channel.clone()).or_default();
        watched.pending_members.waiting.push(pending_member);
        self.waiting += 1;
        if !watched.list.is_loaded {
            self.needs_list.push(channel);
        }
        watched.list.is_loaded
    }

    /// Turns the pending members of a channel into subscribers, and returns them.
    pub(super) fn activate_pending(&mut self, channel: &Channel) -> PendingMembers {
        let Some(watched) = self.channels.get_mut(channel) else {
            return PendingMembers::default();
        };
        let pending_members = std::mem::take(&mut watched.pending_members);
        self.waiting -= pending_members.waiting.len();
        watched
            .subscribers
            .extend(pending_members.waiting.iter().map(|pending_member| pending_member.key.index));
        pending_members
    }

    /// One client of each user in a channel.
    pub(super) fn users(&self, channel: &Channel) -> impl Iterator<Item = &ClientInfo> + use<'_> {
        self.channels.get(channel).into_iter().flat_map(|watched| watched.list.users())
    }

    /// Applies a join or a leave in the channel. Returns whether it is the first join or the last leave of a user.
    pub(super) fn apply_change(
        &mut self,
        channel: &Channel,
        info: &ClientInfo,
        is_join: bool,
    ) -> bool {
        let Some(watched) = self.channels.get_mut(channel) else { return false };
        watched.unlisted.remove(&info.client);
        self.update_list(channel, |list| list.apply(info, is_join)).unwrap_or(false)
    }

    /// Adds a new subscriber, who must find itself in the list. Returns whether its user is new.
    pub(super) fn add_subscriber(&mut self, channel: &Channel, info: &ClientInfo) -> bool {
        let watched = self.channels.get_mut(channel).filter(|it| !it.list.contains(info));
        let Some(watched) = watched else { return false };
        watched.unlisted.insert(info.client, info.clone());
        self.update_list(channel, |list| list.apply(info, true)).unwrap_or(false)
    }

    /// Records a publication that pending members would miss. Those that resume get it in their replay. The others are
    /// guaranteed only the last one that is stored in the history.
    pub(super) fn record_event(
        &mut self,
        channel: &Channel,
        message: &Arc<Message>,
        position: Option<Position>,
    ) {
        let Some(position) = position else { return };
        if self.waiting == 0 {
            return;
        }

        let Some(watched) = self.channels.get_mut(channel) else { return };
        let PendingMembers { waiting, last_event } = &mut watched.pending_members;
        if !waiting.is_empty() {
            *last_event = Some(message.clone());
        }
        for replay in waiting.iter_mut().filter_map(|it| it.subscription.replay.as_mut()) {
            replay.up_to = position.offset;
        }
    }

    /// The clients that are waiting for a channel's list.
    pub(super) fn pending(&self, channel: &Channel) -> &[PendingMember] {
        self.channels.get(channel).map_or(&[], |watched| &watched.pending_members.waiting)
    }

    /// Removes a connection's subscription. The list is dropped with its last subscriber. Returns the client if its
    /// user leaves the list now, because no leave event may follow.
    pub(super) fn unsubscribe(
        &mut self,
        index: usize,
        client: ClientId,
        channel: &Channel,
    ) -> Option<ClientInfo> {
        let watched = self.channels.get_mut(channel)?;
        watched.subscribers.remove(&index);
        let pending_members = &mut watched.pending_members.waiting;
        self.waiting -= pending_members.extract_if(.., |it| it.key.index == index).count();
        if watched.subscribers.is_empty() && pending_members.is_empty() {
            self.memory_tracker.sub(watched.list.bytes);
            self.channels.remove(channel);
            return None;
        }
        let unlisted = watched.unlisted.remove(&client)?;
        self.apply_change(channel, &unlisted, false).then_some(unlisted)
    }

    /// Handles a reply, if it is the one to a presence query. Returns the channel if its list is loaded now.
    pub(super) fn handle_reply(&mut self, request_number: u64, reply: &Reply) -> Option<Channel> {
        let channel = self.pending_queries.remove(&request_number)?;
        self.channels
            .get_mut(&channel)?
            .pending_query
            .take_if(|number| *number == request_number)?;
        if let Reply::Read(response) = reply
            && let Response::Presence(present) = &**response
        {
            self.update_list(&channel, |list| list.load(present));
            return Some(channel);
        }
        self.needs_list.push(channel);
        None
    }

    /// Requests the lists that aren't loaded. Those that fail are requested again with the next call.
    pub(super) fn request_lists(&mut self, requests: &mut StateMachineClient, rules: &Rules) {
        self.needs_list.retain(|channel| {
            let watched = self.channels.get_mut(channel);
            let Some(watched) =
                watched.filter(|it| !it.list.is_loaded && it.pending_query.is_none())
            else {
                return false;
            };
            watched.pending_query = requests.try_query(channel, Query::Presence, rules);
            self.pending_queries
                .extend(watched.pending_query.map(|number| (number, channel.clone())));
            watched.pending_query.is_none()
        });
    }

    /// Updates a list and its memory accounting.
    fn update_list<R>(
        &mut self,
        channel: &Channel,
        update: impl FnOnce(&mut MemberList) -> R,
    ) -> Option<R> {
        let list = &mut self.channels.get_mut(channel)?.list;
        let before = list.bytes;
        let result = update(list);
        self.memory_tracker.add(list.bytes);
        self.memory_tracker.sub(before);
        Some(result)
    }
}
