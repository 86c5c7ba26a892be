//! Delivers a user's state to the subscribers of inboxes and status channels. The router queries the owner, and
//! delivers the state if it has changed.
use std::sync::Arc;

use super::Context;
use super::queries::{Purpose, Queries};
use super::subscriptions::Subscriptions;
use crate::event::DeliveryBody;
use crate::operations::Destination;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::message::Message;
use orbweb_protocol::peer::{Query, Response};
use orbweb_protocol::user::UserState;
use orbweb_users::record::user_digest;

impl Subscriptions {
    /// Queries the owner for the user state, unless such a query is already pending.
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

    /// Handles the owner's response. If it carries no user state, the next anti-entropy round detects the difference.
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

    /// Records the user state from the owner, and delivers it to the local subscribers if it has changed.
    pub(super) fn update_user_state(
        &mut self,
        slot: Slot,
        channel: &Channel,
        user: UserState,
        queries: &mut Queries,
        context: &mut Context<'_>,
    ) {
        if user == UserState::None {
            // The owner hasn't sent the state yet, or the channel doesn't belong to a user.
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
            UserState::Subscriptions(_)
            | UserState::WithRevocations { .. }
            | UserState::Record(_)
            | UserState::Partial(_) => DeliveryBody::Record(user),
            UserState::Status(status) => {
                let data = status.to_json().into();
                DeliveryBody::ephemeral(Arc::new(Message { data, ..Message::default() }))
            }
            UserState::None => return,
        };
        self.deliver_to_shards(slot, channel.clone(), body, context);
    }
}
