//! Keeps this node's [member lists](crate::member_list) equal to the owners' presence, and delivers their events. Joins
//! and leaves get lost with an owner, a link or a move of the slot. So anti-entropy compares fingerprints, and the router
//! reads the presence of the channels that differ.
use super::Context;
use super::queries::PendingQuery;
use super::subscriptions::Subscriptions;
use crate::event::DeliveryBody;
use crate::mutant::{Rule, is_disabled};
use crate::operations::Destination;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::message::ClientInfo;
use orbweb_protocol::peer::{Lane, Response, SlotComparison, UNSOLICITED};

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

    /// Compares the member lists of a slot with its owner's. Returns the channels whose presence must be read.
    pub(super) fn compare_members(
        &mut self,
        compared: &SlotComparison,
        context: &Context<'_>,
    ) -> Vec<Destination> {
        let (slot, now) = (compared.slot, context.now);
        if compared.positions_digest == UNSOLICITED || is_disabled(Rule::RepairMemberLists) {
            return Vec::new();
        }
        let Some(local) = self.interests.received_digests(slot).members else { return Vec::new() };
        if compared.members_digest == Some(local) {
            self.interests.confirm_members(slot, now);
            return Vec::new();
        }

        let stale = self.interests.iter_slot(slot).filter(|(_, it)| it.options.join_leave);
        let stale = stale.map(|(channel, it)| Destination {
            slot,
            channel: channel.clone(),
            options: it.options,
        });
        stale.collect()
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
