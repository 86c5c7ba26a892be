//! Keeps this node's [member lists](crate::member_list) equal to the owners' presence, and delivers their events. Joins
//! and leaves get lost with an owner, a link or a move of the slot. So anti-entropy compares fingerprints, and the router
//! reads the presence of the channels that differ.
use super::Context;
use super::queries::{PendingQuery, Queries};
use super::reads::Reads;
use super::subscriptions::Subscriptions;
use crate::event::DeliveryBody;
use crate::mutant::{Rule, is_disabled};
use crate::operations::Destination;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::message::ClientInfo;
use orbweb_protocol::peer::{Lane, Query, Response, SlotComparison, UNSOLICITED};

/// How many member lists are read at once. After a reconnect storm all are stale, and publications would time out behind
/// their responses.
const REPAIRS_MAX: usize = 32;

impl Subscriptions {
    /// Handles a join or a leave from an owner.
    pub(super) fn handle_presence(
        &mut self,
        slot: Slot,
        channel: Channel,
        info: ClientInfo,
        joined: bool,
        context: &mut Context<'_>,
    ) {
        if self.interests.get(slot, &channel).is_some_and(|it| !it.options.join_leave) {
            // The channel has these events only in the configuration of another node.
            let body = if joined { DeliveryBody::Join(info) } else { DeliveryBody::Leave(info) };
            return self.deliver_to_shards(slot, channel, body, context);
        }
        self.interests
            .update_members(slot, &channel, |list| list.record(info, joined, context.now));
        self.deliver_member_events(slot, channel, context);
    }

    /// Compares the member lists of a slot with its owner's, and records the channels whose presence must be read.
    pub(super) fn compare_members(&mut self, compared: &SlotComparison, context: &Context<'_>) {
        let (slot, now) = (compared.slot, context.now);
        if compared.positions_digest == UNSOLICITED || is_disabled(Rule::RepairMemberLists) {
            return;
        }
        let Some(local) = self.interests.received_digests(slot).members else { return };
        if compared.members_digest == Some(local) {
            return self.interests.confirm_members(slot, now);
        }

        let stale = self.interests.iter_slot(slot).filter(|(_, it)| it.options.join_leave);
        self.stale_members.extend(stale.map(|(channel, _)| (slot, channel.clone())));
    }

    /// Takes as many of those channels as may be read now.
    fn next_member_repairs(&mut self, queries: &Queries) -> Vec<Destination> {
        if self.stale_members.is_empty() {
            return Vec::new();
        }

        let count = REPAIRS_MAX.saturating_sub(queries.member_repairs());
        let stale = std::iter::from_fn(|| self.stale_members.pop_first());
        let subscribed = stale.filter_map(|(slot, channel)| {
            let options = self.interests.get(slot, &channel)?.options;
            Some(Destination { slot, channel, options })
        });
        subscribed.take(count).collect()
    }

    /// Syncs a channel's member list with the response to a presence query, whoever sent it. Returns the response for
    /// the readers, which equals the list.
    pub(super) fn sync_members(
        &mut self,
        pending: &PendingQuery,
        response: Response,
        context: &mut Context<'_>,
    ) -> Response {
        let Response::Presence(present) = &response else { return response };
        let sent_at = pending.last_sent_at();
        let Destination { slot, channel, .. } = &pending.to;
        // Joins and leaves can overtake a response in another lane.
        let sent_at = Some(sent_at).filter(|_| response.lane() != Lane::Data);
        let merged = self.interests.update_members(*slot, channel, |list| {
            if list.equals(present) {
                list.confirm(context.now);
                return None;
            }
            list.sync(present, sent_at, context.now);
            sent_at.map(|_| Response::Presence(list.clients().cloned().collect()))
        });
        self.deliver_member_events(*slot, channel.clone(), context);
        merged.flatten().unwrap_or(response)
    }

    /// Delivers the events that have waited for this tick.
    pub(super) fn deliver_delayed_member_events(&mut self, context: &mut Context<'_>) {
        for (slot, channel) in std::mem::take(&mut self.delayed_member_events) {
            self.deliver_member_events(slot, channel, context);
        }
    }

    fn deliver_member_events(&mut self, slot: Slot, channel: Channel, context: &mut Context<'_>) {
        let subscribers = self.interests.get(slot, &channel).map_or(0, |it| it.subscribers.len());
        let now = context.now;
        while let Some(Some(event)) =
            self.interests.update_members(slot, &channel, |list| list.next_event(subscribers, now))
        {
            self.deliver_to_shards(slot, channel.clone(), event, context);
        }
        if self.interests.update_members(slot, &channel, |list| list.has_events()) == Some(true) {
            self.delayed_member_events.insert((slot, channel));
        }
    }
}

impl Reads {
    /// Reads the presence of the next channels whose member lists are stale.
    pub(super) fn repair_members(
        &mut self,
        subscriptions: &mut Subscriptions,
        queries: &mut Queries,
        context: &mut Context<'_>,
    ) {
        for to in subscriptions.next_member_repairs(queries) {
            self.read(None, to, Query::Presence, queries, context);
        }
    }
}
