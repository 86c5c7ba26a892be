//! The subscriptions of local clients. Each subscribe queries the channel's owner, unless it needs no state from the
//! owner and the channel already has local subscribers. [`positions`](super::positions) and [`users`](super::users)
//! deliver later updates to the subscribers.
use std::collections::BTreeSet;

use super::Context;
use super::anti_entropy::AntiEntropy;
use super::queries::{Purpose, Queries};
use crate::event::{Reply, RequestId};
use crate::interest::{Interest, Interests, PendingSubscriber, Subscriber};
use crate::operations::Destination;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::{ClientId, Epoch, Incarnation, Position, Slot};
use orbweb_protocol::message::Recover;
use orbweb_protocol::peer::Replay;
use orbweb_protocol::peer::{
    Lane, PeerFrame, Query, Response, SlotComparison, SlotInterest, Subscribed, UNSOLICITED,
};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::UserState;
use orbweb_users::record::user_digest;
use orbweb_users::subscribers::split_interest;

/// The local subscriptions, and the state that keeps the owners in sync with them.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    pub(super) interests: Interests,
    /// Keeps the owners in sync with `interests`.
    pub(super) anti_entropy: AntiEntropy,
    /// The channels whose join and leave events wait for the next tick.
    pub(super) delayed_member_events: BTreeSet<(Slot, Channel)>,
    /// The channels whose member lists may differ from their owners', and wait to be read.
    pub(super) stale_members: BTreeSet<(Slot, Channel)>,
}

impl Subscriptions {
    /// Starts a subscription. `query` is the subscribe query for the owner.
    pub(super) fn subscribe(
        &mut self,
        request: RequestId,
        client: ClientId,
        to: Destination,
        query: Query,
        queries: &mut Queries,
        context: &mut Context<'_>,
    ) {
        let Destination { slot, channel, options } = to.clone();
        let is_stateless = matches!(query, Query::Subscribe { info: None, recover: Recover::No });
        // Only the owner has the user state that subscribers must receive.
        let is_stateless = is_stateless && !options.is_stream() && channel.user().is_none();
        let existing = self.interests.get_mut(slot, &channel).filter(|_| is_stateless);
        if let Some(interest) = existing.filter(|interest| !interest.subscribers.is_empty()) {
            interest.add(client, Subscriber { shard: request.shard, info: None });
            return context.reply(request, Reply::Subscribed(Subscribed::default()));
        }
        let info = match &query {
            Query::Subscribe { info, .. } => info.clone().map(Box::new),
            _ => None,
        };
        let purpose = Purpose::Subscribe { client, started: false };
        let Some(query_id) = queries.submit(to, query, purpose, context) else {
            return context.fail(request, ErrorCode::TooManyRequests);
        };
        self.anti_entropy.mark_reported(slot);
        let interest = self.interests.entry(slot, &channel);
        interest.options = options;
        if interest.is_empty() {
            interest.created_at = context.now;
        }
        if let Some(subscriber) = interest.subscribers.get_mut(&client).filter(|_| info.is_some()) {
            // The client's info has changed. Anti-entropy reports the new one, even if this query fails.
            subscriber.info.clone_from(&info);
        }
        if let Some(previous) =
            interest.pending.insert(client, PendingSubscriber { query_id, request, info })
        {
            cancel(&previous, queries, context);
        }
    }

    /// Whether a subscription can start at the position in the owner's response: no other local subscriber is at a
    /// different one.
    pub(super) fn can_start_at(&self, to: &Destination, position: Option<Position>) -> bool {
        self.interests.get(to.slot, &to.channel).is_none_or(|interest| {
            interest.catch_up_query.is_none()
                && (interest.position == position || interest.subscribers.is_empty())
        })
    }

    /// Handles the owner's response: the subscription starts or fails. If it already `started` with an earlier
    /// response, this one only carries the publications since then.
    pub(super) fn handle_response(
        &mut self,
        client: ClientId,
        started: bool,
        Destination { slot, channel, .. }: Destination,
        response: Response,
        queries: &mut Queries,
        context: &mut Context<'_>,
    ) {
        debug_assert!(
            self.interests.get(slot, &channel).is_some_and(|it| it.pending.contains_key(&client)),
            "the query of {client:?} for {channel:?} wasn't cancelled with its subscribe"
        );
        let Some(interest) = self.interests.get_mut(slot, &channel) else { return };
        let Some(PendingSubscriber { request, info, .. }) = interest.pending.remove(&client) else {
            return;
        };
        let Response::Subscribed(mut subscribed) = response else {
            // The owner may have registered the subscription, so notify it.
            self.send_unsubscribe(slot, channel, client, queries, context);
            return context.reply(request, response.into());
        };
        interest.position = subscribed.position;
        let recovered = subscribed.publications.iter().map(|it| it.message.time_ms);
        interest.latest_time_ms = recovered.fold(interest.latest_time_ms, u64::max);
        if interest.subscribers.is_empty() {
            // The client is the only subscriber, and the reply gives it the complete state.
            let user = &subscribed.user;
            interest.user_digest = (*user != UserState::None).then(|| user_digest(user));
            interest.epoch_unannounced = false;
        }
        interest.add(client, Subscriber { shard: request.shard, info });
        self.update_user_state(slot, &channel, subscribed.user.clone(), queries, context);
        if started {
            subscribed.recovered = false;
            subscribed.replay = subscribed.replay.map(|it| Replay { is_complete: false, ..it });
        }
        context.reply(request, Reply::Subscribed(subscribed));
    }

    pub(super) fn unsubscribe(
        &mut self,
        slot: Slot,
        channel: Channel,
        client: ClientId,
        queries: &mut Queries,
        context: &mut Context<'_>,
    ) {
        let Some(interest) = self.interests.get_mut(slot, &channel) else { return };
        let in_presence = interest.subscribers.get(&client).is_some_and(|s| s.info.is_some());
        interest.remove(client);
        let pending = interest.pending.remove(&client);
        if let Some(pending) = &pending {
            cancel(pending, queries, context);
        }
        if in_presence || pending.is_some() || interest.is_empty() {
            self.send_unsubscribe(slot, channel, client, queries, context);
        }
    }

    /// Handles the response to an anti-entropy comparison. Sends the interest if the owner's differs, and queries the
    /// owner if it has newer data.
    pub(super) fn handle_digest_response(
        &mut self,
        from: Incarnation,
        SlotComparison { slot, equal, positions_digest, .. }: SlotComparison,
        queries: &mut Queries,
        context: &mut Context<'_>,
    ) {
        let promised = context.ownership.promised(slot);
        if equal && positions_digest != UNSOLICITED && self.interests.is_empty(slot) {
            // Another owner may have inherited this node's earlier interest. The slot must then be compared again.
            if promised == Epoch::NONE || promised.owner == from {
                self.anti_entropy.confirm_removed(slot, context.now);
            }
        } else if !equal {
            for (channels, span) in split_interest(self.interests.for_slot(slot, false)) {
                let interest = SlotInterest { slot, channels };
                context.out.send(from, Lane::Data, PeerFrame::Interest { interest, span });
            }
        } else if self
            .interests
            .received_digests(slot)
            .positions
            .is_some_and(|ours| ours != positions_digest)
        {
            for channel in self.interests.resumable_channels(slot) {
                self.catch_up(slot, &channel, queries, context);
            }
            for channel in self.interests.user_channels(slot) {
                self.query_user_state(slot, &channel, queries, context);
            }
        }
    }

    /// Notifies the owner that a client has unsubscribed. Removes the channel if it has no local subscribers left.
    fn send_unsubscribe(
        &mut self,
        slot: Slot,
        channel: Channel,
        client: ClientId,
        queries: &mut Queries,
        context: &mut Context<'_>,
    ) {
        let detach = self.interests.get(slot, &channel).is_some_and(Interest::is_empty);
        if detach {
            self.remove_channel(slot, &channel, queries, context.now);
        }
        if let Some(owner) = context.preferred_owner(slot) {
            let frame = PeerFrame::Unsubscribe { slot, channel, client, detach };
            context.out.send(owner, Lane::Data, frame);
        }
    }

    /// Removes a channel that has no local subscribers left, and cancels its pending queries.
    pub(super) fn remove_channel(
        &mut self,
        slot: Slot,
        channel: &Channel,
        queries: &mut Queries,
        now: Millis,
    ) {
        if let Some(interest) = self.interests.remove(slot, channel) {
            for number in [interest.catch_up_query, interest.user_query].into_iter().flatten() {
                queries.remove(number);
            }
        }
        self.anti_entropy.mark_removed(slot, now);
    }
}

/// Cancels the query of a subscribe that its client withdrew. The request still gets a reply, because the gateway
/// counts pending requests.
fn cancel(pending: &PendingSubscriber, queries: &mut Queries, context: &mut Context<'_>) {
    queries.remove(pending.query_id);
    context.fail(pending.request, ErrorCode::Internal);
}
