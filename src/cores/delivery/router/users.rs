//! Tells subscribers of inboxes and status channels about the user. The router asks the owner, and delivers
//! the answer if it is new.
use std::sync::Arc;

use super::Context;
use super::questions::{Purpose, Questions};
use super::subscriptions::Subscriptions;
use crate::delivery::event::DeliveryBody;
use crate::delivery::operations::Destination;
use crate::ownership::user::user_digest;
use crate::protocol::channel::Channel;
use crate::protocol::ids::Slot;
use crate::protocol::message::Message;
use crate::protocol::peer::{Answer, Query};
use crate::protocol::user::UserState;

impl Subscriptions {
    /// Asks the owner what subscribers are told of a user, unless that question waits already.
    pub(super) fn ask_user(
        &mut self,
        slot: Slot,
        channel: &Channel,
        questions: &mut Questions,
        context: &mut Context<'_>,
    ) {
        let Some(interest) = self.interests.get_mut(slot, channel) else { return };
        if !interest.subscribers.is_empty() && interest.asking.is_none() {
            let to = Destination { slot, channel: channel.clone(), options: interest.options };
            interest.asking = questions.ask(to, Query::User, Purpose::User, context);
        }
    }

    /// Takes the owner's answer. If it brings nothing, the next comparison shows what is missing.
    pub(super) fn handle_user(
        &mut self,
        question: u64,
        Destination { slot, channel, .. }: Destination,
        answer: Answer,
        questions: &mut Questions,
        context: &mut Context<'_>,
    ) {
        if let Some(interest) = self.interests.get_mut(slot, &channel) {
            interest.asking = interest.asking.filter(|asking| *asking != question);
        }
        if let Answer::User(user) = answer {
            self.take_user(slot, &channel, user, questions, context);
        }
    }

    /// Notes what the owner says of a user, and tells the channel's subscribers here if they don't know it.
    pub(super) fn take_user(
        &mut self,
        slot: Slot,
        channel: &Channel,
        user: UserState,
        questions: &mut Questions,
        context: &mut Context<'_>,
    ) {
        if user == UserState::None {
            // The owner hasn't said it yet, or the channel isn't about a user.
            if channel.user().is_some() {
                self.ask_user(slot, channel, questions, context);
            }
            return;
        }
        let Some(interest) = self.interests.get_mut(slot, channel) else { return };
        let digest = user_digest(&user);
        if interest.user.replace(digest) == Some(digest) {
            return;
        }
        let body = match user {
            UserState::Subscriptions(channels) => DeliveryBody::Subscriptions(channels),
            UserState::Revoking { channels, revoked } => {
                self.hand_on(slot, channel.clone(), DeliveryBody::Revoked(revoked), context);
                DeliveryBody::Subscriptions(channels)
            }
            UserState::Status(status) => {
                let data = status.to_json().into();
                DeliveryBody::plain(Arc::new(Message { data, ..Message::default() }))
            }
            UserState::None => return,
        };
        self.hand_on(slot, channel.clone(), body, context);
    }
}
