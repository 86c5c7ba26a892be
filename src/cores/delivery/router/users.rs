//! Tells subscribers of inboxes and status channels about the user. The router asks the owner, and delivers
//! the answer if it is new.
use std::sync::Arc;

use super::Context;
use super::queries::{Purpose, Queries};
use super::subscriptions::Subscriptions;
use crate::delivery::event::DeliveryBody;
use crate::delivery::operations::Destination;
use crate::ownership::user::user_digest;
use crate::protocol::channel::Channel;
use crate::protocol::ids::Slot;
use crate::protocol::message::Message;
use crate::protocol::peer::{Query, Response};
use crate::protocol::user::UserState;

impl Subscriptions {
    /// Asks the owner what subscribers are told of a user, unless that question waits already.
    pub(super) fn query_user_state(
        &mut self,
        slot: Slot,
        channel: &Channel,
        queries: &mut Queries,
        context: &mut Context<'_>,
    ) {
        let Some(interest) = self.interests.get_mut(slot, channel) else { return };
        if !interest.subscribers.is_empty() && interest.user_query.is_none() {
            let to = Destination { slot, channel: channel.clone(), options: interest.options };
            interest.user_query = queries.submit(to, Query::User, Purpose::User, context);
        }
    }

    /// Takes the owner's answer. If it brings nothing, the next comparison shows what is missing.
    pub(super) fn handle_user_response(
        &mut self,
        query_id: u64,
        Destination { slot, channel, .. }: Destination,
        response: Response,
        queries: &mut Queries,
        context: &mut Context<'_>,
    ) {
        if let Some(interest) = self.interests.get_mut(slot, &channel) {
            interest.user_query = interest.user_query.filter(|pending| *pending != query_id);
        }
        if let Response::User(user) = response {
            self.update_user_state(slot, &channel, user, queries, context);
        }
    }

    /// Notes what the owner says of a user, and tells the channel's subscribers here if they don't know it.
    pub(super) fn update_user_state(
        &mut self,
        slot: Slot,
        channel: &Channel,
        user: UserState,
        queries: &mut Queries,
        context: &mut Context<'_>,
    ) {
        if user == UserState::None {
            // The owner hasn't said it yet, or the channel isn't about a user.
            if channel.user().is_some() {
                self.query_user_state(slot, channel, queries, context);
            }
            return;
        }
        let Some(interest) = self.interests.get_mut(slot, channel) else { return };
        let digest = user_digest(&user);
        if interest.user_digest.replace(digest) == Some(digest) {
            return;
        }
        let body = match user {
            UserState::Subscriptions(channels) => DeliveryBody::Subscriptions(channels),
            UserState::WithRevocations { channels, revoked } => {
                self.deliver_to_shards(
                    slot,
                    channel.clone(),
                    DeliveryBody::Revoked(revoked),
                    context,
                );
                DeliveryBody::Subscriptions(channels)
            }
            UserState::Status(status) => {
                let data = status.to_json().into();
                DeliveryBody::ephemeral(Arc::new(Message { data, ..Message::default() }))
            }
            UserState::None => return,
        };
        self.deliver_to_shards(slot, channel.clone(), body, context);
    }
}
