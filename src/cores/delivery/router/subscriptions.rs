//! The subscriptions of this node's clients. The owner of a channel is asked for each, unless it is plain and others here
//! have the channel already. [`positions`](super::positions) and [`users`](super::users) tell subscribers what follows.
use super::Context;
use super::comparisons::Comparisons;
use super::questions::{Purpose, Questions};
use crate::delivery::event::{Reply, RequestId};
use crate::delivery::interest::{Interest, Interests, Joining, Subscriber};
use crate::delivery::operations::Destination;
use crate::ownership::user::user_digest;
use crate::protocol::channel::Channel;
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::{ClientId, Position, Slot};
use crate::protocol::message::Recover;
use crate::protocol::peer::{Answer, Lane, PeerFrame, Query, Subscribed};
use crate::protocol::time::Millis;
use crate::protocol::user::UserState;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    pub(super) interests: Interests,
    /// Keeps owners informed of `interests`.
    pub(super) comparisons: Comparisons,
}

impl Subscriptions {
    /// Begins a subscription. `query` asks the owner for it.
    pub(super) fn subscribe(
        &mut self,
        request: RequestId,
        client: ClientId,
        to: Destination,
        query: Query,
        questions: &mut Questions,
        context: &mut Context<'_>,
    ) {
        let Destination { slot, channel, options } = to.clone();
        let is_plain = matches!(query, Query::Subscribe { info: None, recover: Recover::No });
        // Only the owner knows what subscribers are to be told of a user.
        let is_plain = is_plain && !options.is_stream() && channel.user().is_none();
        let known = self.interests.get_mut(slot, &channel).filter(|_| is_plain);
        if let Some(interest) = known.filter(|interest| !interest.subscribers.is_empty()) {
            interest.add(client, Subscriber { shard: request.shard, info: None });
            let (publications, user) = (vec![], UserState::None);
            let subscribed = Subscribed { position: None, recovered: false, publications, user };
            return context.reply(request, Reply::Subscribed(subscribed));
        }
        let info = match &query {
            Query::Subscribe { info, .. } => info.clone().map(Box::new),
            _ => None,
        };
        let purpose = Purpose::Subscribe { client, begun: false };
        let Some(question) = questions.ask(to, query, purpose, context) else {
            return context.fail(request, ErrorCode::TooManyRequests);
        };
        self.comparisons.note(slot);
        let interest = self.interests.entry(slot, &channel);
        interest.options = options;
        if let Some(older) = interest.joining.insert(client, Joining { question, request, info }) {
            cancel(&older, questions, context);
        }
    }

    /// Whether a subscription can begin at the position in the owner's answer: no other subscriber here holds another.
    pub(super) fn can_begin(&self, to: &Destination, position: Option<Position>) -> bool {
        self.interests.get(to.slot, &to.channel).is_none_or(|interest| {
            interest.catching_up.is_none()
                && (interest.position == position || interest.subscribers.is_empty())
        })
    }

    /// Takes the owner's answer: the subscription begins or has failed. If it has `begun` with an earlier answer, this one
    /// only brings what was published since.
    pub(super) fn handle_answer(
        &mut self,
        client: ClientId,
        begun: bool,
        Destination { slot, channel, .. }: Destination,
        answer: Answer,
        questions: &mut Questions,
        context: &mut Context<'_>,
    ) {
        let Some(interest) = self.interests.get_mut(slot, &channel) else { return };
        let Some(Joining { request, info, .. }) = interest.joining.remove(&client) else { return };
        let Answer::Subscribed(mut subscribed) = answer else {
            // The owner may have heard of it, so it is told.
            self.tell_gone(slot, channel, client, questions, context);
            return context.reply(request, answer.into());
        };
        interest.position = subscribed.position;
        if interest.subscribers.is_empty() {
            // The client is the only subscriber, and the reply tells it all.
            let user = &subscribed.user;
            interest.user = (*user != UserState::None).then(|| user_digest(user));
            interest.untold_epoch = false;
        }
        interest.add(client, Subscriber { shard: request.shard, info });
        self.take_user(slot, &channel, subscribed.user.clone(), questions, context);
        subscribed.recovered &= !begun;
        context.reply(request, Reply::Subscribed(subscribed));
    }

    pub(super) fn unsubscribe(
        &mut self,
        slot: Slot,
        channel: Channel,
        client: ClientId,
        questions: &mut Questions,
        context: &mut Context<'_>,
    ) {
        let Some(interest) = self.interests.get_mut(slot, &channel) else { return };
        let shown = interest.subscribers.get(&client).is_some_and(|s| s.info.is_some());
        interest.remove(client);
        let joining = interest.joining.remove(&client);
        if let Some(joining) = &joining {
            cancel(joining, questions, context);
        }
        if shown || joining.is_some() || interest.is_empty() {
            self.tell_gone(slot, channel, client, questions, context);
        }
    }

    /// Tells the owner that a client is gone. Forgets the channel if no client here wants it any more.
    fn tell_gone(
        &mut self,
        slot: Slot,
        channel: Channel,
        client: ClientId,
        questions: &mut Questions,
        context: &mut Context<'_>,
    ) {
        let detach = self.interests.get(slot, &channel).is_some_and(Interest::is_empty);
        if detach {
            self.forget(slot, &channel, questions, context.now);
        }
        if let Some(owner) = context.home(slot) {
            let frame = PeerFrame::Unsubscribe { slot, channel, client, detach };
            context.out.send(owner, Lane::Data, frame);
        }
    }

    /// Forgets a channel that no client here wants any more, and the questions about it.
    pub(super) fn forget(
        &mut self,
        slot: Slot,
        channel: &Channel,
        questions: &mut Questions,
        now: Millis,
    ) {
        if let Some(interest) = self.interests.remove(slot, channel) {
            for number in [interest.catching_up, interest.asking].into_iter().flatten() {
                questions.remove(number);
            }
        }
        self.comparisons.note_end(slot, now);
    }
}

/// Ends the question of a subscribe that its client took back. The request is answered all the same, because the gateway
/// counts open requests.
fn cancel(joining: &Joining, questions: &mut Questions, context: &mut Context<'_>) {
    questions.remove(joining.question);
    context.fail(joining.request, ErrorCode::Internal);
}
