//! Member lists, for subscribers that see presence per user rather than per connection, as in Pusher's presence
//! channels. A member here is a user in a channel, not a node. A shard keeps one list for each channel with such
//! subscribers. A list starts from the owner's presence and is updated by join and leave events. If the owner dies, no
//! leave events are sent for the clients on its node. So the shard periodically compares its count with the owner's,
//! and less often the full list.
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::requests::StateMachineClient;
use crate::connection::ConnectionKey;
use crate::rules::Rules;
use crate::session::NewSubscription;
use crate::timer_wheel::TICKS_PER_SECOND;
use orbweb_delivery::event::Reply;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::message::{ClientInfo, Message, PRESENCE_CLIENTS_MAX};
use orbweb_protocol::peer::{Query, Response};
use orbweb_runtime::memory::{MemoryBudget, MemoryCategory, MemoryTracker};

mod list;

pub(super) use list::MemberChange;
use list::MemberList;

/// The interval between checks of the owner's count.
const COUNT_CHECK_TICKS: u64 = 5 * TICKS_PER_SECOND;
/// The delay before a second check if the counts differ. By then, a new owner knows the clients of all nodes.
const RECHECK_TICKS: u64 = 2 * TICKS_PER_SECOND;
/// The interval between syncs of the full list. The counts alone would match if equally many joins and leaves were
/// missed.
const FULL_SYNC_TICKS: u64 = 60 * TICKS_PER_SECOND;

/// A subscribed client that is waiting for the member list.
#[derive(Debug)]
pub(super) struct PendingMember {
    pub(super) key: ConnectionKey,
    pub(super) subscription: NewSubscription,
    /// Messages to send after the list. Empty unless the client requested the channel's last publication.
    pub(super) trailing: Vec<u8>,
}

/// The clients that are waiting for the member list of one channel.
#[derive(Debug, Default)]
pub(super) struct PendingMembers {
    pub(super) waiting: Vec<PendingMember>,
    /// The latest publication (an event, in Pusher's terms) since the first of them subscribed.
    pub(super) last_event: Option<Arc<Message>>,
}

/// A list that was just synced with the owner's.
#[derive(Debug)]
pub(super) struct SyncedList {
    pub(super) channel: Channel,
    /// The users who joined or left without a join or leave event.
    pub(super) missed: Vec<MemberChange>,
}

/// The member lists of one shard, by channel.
#[derive(Debug)]
pub(super) struct MemberLists {
    channels: HashMap<Channel, WatchedChannel>,
    /// The channel of each pending presence query, by request number.
    pub(super) pending_queries: HashMap<u64, Channel>,
    /// The channels whose full lists must be requested.
    needs_sync: Vec<Channel>,
    /// The number of pending members in all channels.
    waiting: usize,
    memory_tracker: MemoryTracker,
}

/// A channel's member list, with its local subscribers and its sync schedule.
#[derive(Debug, Default)]
struct WatchedChannel {
    list: MemberList,
    pending_members: PendingMembers,
    /// The slab indexes of the connections to notify.
    subscribers: HashSet<usize>,
    /// Whether the owner's count differed at the last check.
    had_mismatch: bool,
    /// The tick of the next check of the owner's count.
    next_count_check: u64,
    /// The tick of the next sync of the full list.
    next_full_sync: u64,
}

impl WatchedChannel {
    /// Compares the owner's count with the local one. Returns whether the full list must be synced.
    fn check_count(&mut self, clients: u64, now: u64) -> bool {
        // The owner returns at most this many presence entries.
        if clients > PRESENCE_CLIENTS_MAX as u64 {
            return false;
        }
        let differs = clients != self.list.clients as u64;
        self.had_mismatch = differs && !self.had_mismatch;
        if self.had_mismatch {
            self.next_count_check = now + RECHECK_TICKS;
            return false;
        }
        differs || self.next_full_sync <= now
    }
}

impl MemberLists {
    pub(super) fn new(memory: &MemoryBudget) -> Self {
        let (channels, pending_queries, needs_sync) = Default::default();
        Self {
            channels,
            pending_queries,
            needs_sync,
            waiting: 0,
            memory_tracker: memory.tracker(MemoryCategory::Clients),
        }
    }

    /// Adds a client that waits for its channel's list. Returns whether the list is already loaded.
    pub(super) fn add_pending(&mut self, pending_member: PendingMember, now: u64) -> bool {
        let channel = pending_member.subscription.channel.clone();
        let new = || WatchedChannel {
            next_count_check: now + COUNT_CHECK_TICKS,
            ..WatchedChannel::default()
        };
        let watched = self.channels.entry(channel.clone()).or_insert_with(new);
        watched.pending_members.waiting.push(pending_member);
        self.waiting += 1;
        if !watched.list.is_loaded {
            self.needs_sync.push(channel);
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

    /// Applies a join or a leave in the channel; see [`MemberList::record_change`].
    pub(super) fn apply_change(
        &mut self,
        channel: &Channel,
        info: &ClientInfo,
        is_join: bool,
    ) -> bool {
        self.update_list(channel, |list| list.record_change(info, is_join)).unwrap_or(false)
    }

    /// Records a publication that pending members would miss. They are guaranteed only the last one that is stored in
    /// the history.
    pub(super) fn record_event(
        &mut self,
        channel: &Channel,
        message: &Arc<Message>,
        is_stored: bool,
    ) {
        if self.waiting == 0 || !is_stored {
            return;
        }
        let watched =
            self.channels.get_mut(channel).filter(|it| !it.pending_members.waiting.is_empty());
        if let Some(watched) = watched {
            watched.pending_members.last_event = Some(message.clone());
        }
    }

    /// Removes a connection's subscription. The list is dropped with its last subscriber.
    pub(super) fn unsubscribe(&mut self, index: usize, channel: &Channel) {
        let Some(watched) = self.channels.get_mut(channel) else { return };
        watched.subscribers.remove(&index);
        let pending_members = &mut watched.pending_members.waiting;
        self.waiting -= pending_members.extract_if(.., |it| it.key.index == index).count();
        if watched.subscribers.is_empty() && pending_members.is_empty() {
            self.memory_tracker.sub(watched.list.bytes);
            self.channels.remove(channel);
        }
    }

    /// Handles the reply to a presence query.
    pub(super) fn handle_reply(
        &mut self,
        request_number: u64,
        reply: &Reply,
        now: u64,
    ) -> Option<SyncedList> {
        let channel = self.pending_queries.remove(&request_number)?;
        let watched = self.channels.get_mut(&channel)?;
        let is_for_list = watched.list.pending_query == Some(request_number);
        match if let Reply::Read(response) = reply { Some(&**response) } else { None } {
            Some(Response::Presence(present)) if is_for_list => {
                watched.next_full_sync = now + FULL_SYNC_TICKS;
                let missed = self.update_list(&channel, |list| list.sync(present))?;
                return Some(SyncedList { channel, missed });
            }
            Some(Response::PresenceStats { clients, .. }) if watched.list.is_loaded => {
                self.needs_sync.extend(watched.check_count(*clients, now).then_some(channel));
            }
            // The query failed. The next check retries it.
            _ if is_for_list => drop(self.update_list(&channel, MemberList::finish_query)),
            _ => {}
        }
        None
    }

    /// Requests the full lists that need a sync from their owners.
    pub(super) fn request_lists(&mut self, requests: &mut StateMachineClient, rules: &Rules) {
        for channel in self.needs_sync.drain(..) {
            let list = self.channels.get_mut(&channel).map(|watched| &mut watched.list);
            let Some(list) = list.filter(|list| list.pending_query.is_none()) else { continue };
            list.pending_query = requests.try_query(&channel, Query::Presence, rules);
            self.pending_queries
                .extend(list.pending_query.map(|request_number| (request_number, channel)));
        }
    }

    /// Reconciles the lists with the owners of their channels. Called once per second.
    pub(super) fn reconcile(&mut self, now: u64, requests: &mut StateMachineClient, rules: &Rules) {
        for (channel, watched) in &mut self.channels {
            if !watched.list.is_loaded {
                self.needs_sync.push(channel.clone());
            } else if watched.next_count_check <= now {
                watched.next_count_check = now + COUNT_CHECK_TICKS;
                let request_number = requests.try_query(channel, Query::PresenceStats, rules);
                self.pending_queries
                    .extend(request_number.map(|request_number| (request_number, channel.clone())));
            }
        }
        self.request_lists(requests, rules);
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
