//! Tracks how far each stream has been delivered on this node. Publications that continue a stream go to the shards. On
//! a gap, the router queries the owner for the missed publications, and closes the subscriptions if that fails. It
//! never reorders publications.
use super::Context;
use super::queries::{Purpose, QUERY_TIMEOUT_MS, Queries};
use super::subscriptions::Subscriptions;
use crate::event::{Action, Delivery, DeliveryBody};
use crate::interest::Interest;
use crate::mutant::{Rule, is_disabled};
use crate::operations::Destination;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{ClientId, Position, Slot};
use orbweb_protocol::message::Publication;
use orbweb_protocol::peer::{Query, Response};

/// A catch-up outlasts the time for which an owner waits for missing replicas. So the owner decides that a position is
/// lost, and records it: otherwise clients that reconnect would get its publications again when the replicas return.
const CATCH_UP_TIMEOUT_MS: u64 = 2 * QUERY_TIMEOUT_MS;

impl Subscriptions {
    /// Handles a publication of a stream. `previous` is the position of its predecessor.
    pub(super) fn deliver(
        &mut self,
        slot: Slot,
        channel: &Channel,
        previous: Position,
        publication: Publication,
        queries: &mut Queries,
        context: &mut Context<'_>,
    ) {
        let Some(interest) = self.interests.get_mut(slot, channel) else { return };
        if interest.subscribers.is_empty() {
            return;
        }
        let Some(position) = interest.position else {
            // On this node the channel is configured without history, so clients get no position.
            let position = publication.position();
            if interest.last_idempotent_position.as_deref().is_some_and(|last| position <= *last) {
                return;
            }
            interest.last_idempotent_position = Some(Box::new(position));
            let body = DeliveryBody::ephemeral(publication.message);
            return deliver_to(interest, channel.clone(), body, context);
        };
        if is_disabled(Rule::ContinuesPosition) {
            return deliver_next(interest, channel, publication, context);
        }
        let is_duplicate = publication.epoch < position.epoch
            || (publication.epoch == position.epoch && publication.offset <= position.offset);
        match previous == position {
            _ if interest.catch_up_query.is_some() => {}
            // The epoch doesn't matter: the position may be on a branch that has diverged.
            true => deliver_next(interest, channel, publication, context),
            false if is_duplicate => {}
            false => self.catch_up(slot, channel, queries, context),
        }
    }

    /// Delivers `body` to the channel's local subscribers.
    pub(super) fn deliver_to_shards(
        &self,
        slot: Slot,
        channel: Channel,
        body: DeliveryBody,
        context: &mut Context<'_>,
    ) {
        if let Some(interest) = self.interests.get(slot, &channel) {
            deliver_to(interest, channel, body, context);
        }
    }

    /// Queries the owner for the publications after the channel's position.
    pub(super) fn catch_up(
        &mut self,
        slot: Slot,
        channel: &Channel,
        queries: &mut Queries,
        context: &mut Context<'_>,
    ) {
        let Some(interest) = self.interests.get_mut(slot, channel) else { return };
        let (Some(position), None) = (interest.position, interest.catch_up_query) else { return };
        let to = Destination { slot, channel: channel.clone(), options: interest.options };
        let query_id = queries.submit(to, Query::Resume(position), Purpose::CatchUp, context);
        interest.catch_up_query = query_id;
        if let Some(query_id) = query_id {
            queries.set_timeout(query_id, CATCH_UP_TIMEOUT_MS);
            self.anti_entropy.mark_reported(slot);
        }
    }

    /// Handles the response with the missed publications. If they can't be recovered, the subscriptions are closed.
    pub(super) fn handle_catch_up(
        &mut self,
        query_id: u64,
        Destination { slot, channel, .. }: Destination,
        response: Response,
        queries: &mut Queries,
        context: &mut Context<'_>,
    ) {
        debug_assert_eq!(
            self.interests.get(slot, &channel).and_then(|it| it.catch_up_query),
            Some(query_id),
            "a query for {channel:?} wasn't cancelled with its catch-up"
        );
        let Response::Subscribed(subscribed) = response else {
            return self.drop_subscribers(slot, channel, queries, context);
        };
        let Some(interest) = self.interests.get_mut(slot, &channel) else { return };

        interest.catch_up_query = None;
        let Some(position) = subscribed.position.filter(|_| subscribed.recovered) else {
            return self.drop_subscribers(slot, channel, queries, context);
        };
        let last_delivered = subscribed.publications.last().map(Publication::position);
        for publication in subscribed.publications {
            deliver_next(interest, &channel, publication, context);
        }
        let Some(previous) =
            interest.position.replace(position).filter(|previous| *previous != position)
        else {
            return;
        };
        // The owner has skipped publications that were already delivered here at other positions.
        interest.epoch_unannounced |= previous.epoch != position.epoch;
        let body = DeliveryBody::PositionAdvanced { position, last_delivered };
        deliver_to(interest, channel, body, context);
    }

    /// Closes all local subscriptions to a channel. Their clients resubscribe and recover.
    pub(super) fn drop_subscribers(
        &mut self,
        slot: Slot,
        channel: Channel,
        queries: &mut Queries,
        context: &mut Context<'_>,
    ) {
        let Some(interest) = self.interests.get_mut(slot, &channel) else { return };
        if let Some(query_id) = interest.catch_up_query.take() {
            queries.remove(query_id);
        }
        let shards = interest.shards();
        let clients: Vec<ClientId> = interest.subscribers.keys().copied().collect();
        for client in clients {
            interest.remove(client);
        }
        (interest.position, interest.epoch_unannounced) = (None, false);
        if interest.is_empty() {
            self.remove_channel(slot, &channel, queries, context.now);
        }
        if !shards.is_empty() {
            let delivery = Delivery { channel, body: DeliveryBody::StreamLost };
            context.actions.push(Action::Deliver { shards, delivery });
        }
    }
}

/// Delivers a publication that continues the channel's position.
fn deliver_next(
    interest: &mut Interest,
    channel: &Channel,
    publication: Publication,
    context: &mut Context<'_>,
) {
    let position = publication.position();
    let previous = interest.position.replace(position);
    interest.latest_time_ms = interest.latest_time_ms.max(publication.message.time_ms);
    let include_epoch = std::mem::take(&mut interest.epoch_unannounced);
    let new_epoch_after = previous.filter(|previous| previous.epoch != position.epoch);
    let (message, position) = (publication.message, Some(position));
    let body = DeliveryBody::Publication { message, position, new_epoch_after, include_epoch };
    deliver_to(interest, channel.clone(), body, context);
}

fn deliver_to(
    interest: &Interest,
    channel: Channel,
    body: DeliveryBody,
    context: &mut Context<'_>,
) {
    let shards = interest.shards();
    if !shards.is_empty() {
        context.actions.push(Action::Deliver { shards, delivery: Delivery { channel, body } });
    }
}
