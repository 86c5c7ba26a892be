//! Lets the server API wait for the effect of a changed subscription. The API subscribes a user to a channel
//! or unsubscribes it, and is answered once the user's connections have followed:
//!
//! ```text
//! node that was called → owner of the inbox   which nodes have connections of the user?
//! node that was called → each of these        Heed
//! each of these        → itself               asks the owner for the record, tells its connections,
//!                                             waits until their subscriptions have begun or ended
//!                      → node that was called Heeded
//! ```
use std::collections::{BTreeMap, BTreeSet};

use super::Context;
use super::questions::{Purpose, QUESTIONS_MAX, Questions};
use super::subscriptions::Subscriptions;
use crate::delivery::event::{Action, DeliveryBody, ErrandId, Reply, RequestId, ShardId};
use crate::delivery::interest::Interests;
use crate::delivery::operations::{Destination, OPERATION_MS};
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::Incarnation;
use crate::protocol::peer::{Act, Answer, Lane, PeerFrame, Query, Selection, Subscription};
use crate::protocol::time::Millis;

/// Pause before a node that hasn't answered is asked again.
const AGAIN_MS: u64 = 500;

/// Stands in an order whose answer nobody awaits: numbers begin with 1.
const NOBODY: ErrandId = (Incarnation(0), 0);

/// A call of the API that waits for the nodes with connections of the user.
#[derive(Debug)]
struct HeedingCall {
    request: RequestId,
    user: Channel,
    channel: Channel,
    nodes: BTreeSet<Incarnation>,
    since: Millis,
    asked: Millis,
}

/// A node that waits until this node's connections of a user follow the user's record.
#[derive(Debug)]
struct Waiter {
    user: Channel,
    channel: Channel,
    step: HeedingStep,
    since: Millis,
}

/// The next thing that a `Waiter` waits for.
#[derive(Debug, PartialEq)]
enum HeedingStep {
    /// The record, as it is after the call.
    Record,
    /// The echoes of the shards whose connections were told of it.
    Shards { left: BTreeSet<ShardId>, subscribed: bool },
    /// The answers of the channel's owner to the subscribes of the connections.
    Subscriptions,
    /// If subscriptions ended: the owner's answer to a question that was sent behind the unsubscribes.
    Ends,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Heeding {
    calls: BTreeMap<u64, HeedingCall>,
    waiters: BTreeMap<ErrandId, Waiter>,
    numbers: u64,
}

/// The part for the node that was called.
impl Heeding {
    /// Asks the nodes that have connections of the user, as the owner says.
    pub(super) fn handle_gateways(
        &mut self,
        request: RequestId,
        user: Channel,
        channel: Channel,
        answer: Answer,
        context: &mut Context<'_>,
    ) {
        let Answer::Gateways(nodes) = answer else { return context.reply(request, answer.into()) };
        let outlook = context.ownership.outlook();
        let nodes = nodes.into_iter().filter(|node| outlook.lives(*node)).collect();
        self.numbers += 1;
        let (since, asked) = (context.now, context.now);
        let call = HeedingCall { request, user, channel, nodes, since, asked };
        call.ask(self.numbers, context);
        self.calls.insert(self.numbers, call);
        self.end_calls(context);
    }

    /// Notes that a node's connections follow the record.
    pub(super) fn handle_heeded(
        &mut self,
        from: Incarnation,
        number: u64,
        context: &mut Context<'_>,
    ) {
        if let Some(call) = self.calls.get_mut(&number) {
            call.nodes.remove(&from);
        }
        self.end_calls(context);
    }

    fn end_calls(&mut self, context: &mut Context<'_>) {
        for (_, call) in self.calls.extract_if(.., |_, call| call.nodes.is_empty()) {
            context.reply(call.request, Reply::Heeded);
        }
    }
}

impl HeedingCall {
    fn ask(&self, number: u64, context: &mut Context<'_>) {
        let nodes: Vec<Incarnation> = self.nodes.iter().copied().collect();
        let (user, channel) = (self.user.clone(), self.channel.clone());
        context.out.send_all(&nodes, Lane::Data, PeerFrame::Heed { number, user, channel });
    }
}

/// The part for the nodes that it asks.
impl Heeding {
    /// A node asks to be told when this one's connections of a user follow the record.
    pub(super) fn handle_heed(
        &mut self,
        key: ErrandId,
        user: Channel,
        channel: Channel,
        interests: &Interests,
        questions: &mut Questions,
        context: &mut Context<'_>,
    ) {
        if self.waiters.contains_key(&key) || self.waiters.len() >= QUESTIONS_MAX {
            return;
        }
        let slot = context.slot(&user);
        let options = interests.get(slot, &user).map(|interest| interest.options);
        let to = Destination { slot, channel: user.clone(), options: options.unwrap_or_default() };
        if questions.ask(to, Query::User, Purpose::Record(key), context).is_some() {
            let since = context.now;
            self.waiters.insert(key, Waiter { user, channel, step: HeedingStep::Record, since });
        }
    }

    /// Tells connections the record, as the owner has it now, and asks their shards for an echo. The echo
    /// comes behind all requests that the connections make because of the record.
    pub(super) fn handle_record(
        &mut self,
        key: ErrandId,
        answer: Answer,
        subscriptions: &mut Subscriptions,
        questions: &mut Questions,
        context: &mut Context<'_>,
    ) {
        let Answer::User(user) = answer else { return self.forget(key) };
        let Some(waiter) = self.waiters.get_mut(&key) else { return };
        let (inbox, channel) = (waiter.user.clone(), waiter.channel.clone());
        let subscribed = user.channels().is_some_and(|channels| channels.contains(&channel));
        let slot = context.slot(&inbox);
        subscriptions.take_user(slot, &inbox, user, questions, context);
        if subscribed {
            // The API may have unsubscribed a connection alone, which then doesn't follow the record.
            let (of, selection) = (NOBODY, Selection::default());
            let act = Act::Subscribe(Subscription::plain(channel).into());
            let body = DeliveryBody::Order { of, selection, act };
            subscriptions.hand_on(slot, inbox.clone(), body, context);
        }
        let interests = &subscriptions.interests;
        let shards = interests.get(slot, &inbox).map(|interest| interest.shards());
        let shards = shards.unwrap_or_default();
        waiter.step = HeedingStep::Shards { left: shards.iter().copied().collect(), subscribed };
        let echo = |shard| Action::Echo { shard, user: inbox.clone(), of: key };
        context.actions.extend(shards.into_iter().map(echo));
        self.advance(interests, questions, context);
    }

    /// Notes that a shard's connections have done what the record says.
    pub(super) fn handle_echo(
        &mut self,
        shard: ShardId,
        of: ErrandId,
        interests: &Interests,
        questions: &mut Questions,
        context: &mut Context<'_>,
    ) {
        if let Some(Waiter { step: HeedingStep::Shards { left, .. }, .. }) =
            self.waiters.get_mut(&of)
        {
            left.remove(&shard);
        }
        self.advance(interests, questions, context);
    }

    /// Takes the answer of an owner that knows of all subscriptions that have ended.
    pub(super) fn handle_ends(
        &mut self,
        key: ErrandId,
        answer: &Answer,
        context: &mut Context<'_>,
    ) {
        match answer {
            // There was none in time.
            Answer::Failed(ErrorCode::Internal) => self.forget(key),
            _ => self.release(key, context),
        }
    }

    /// This node's connections follow the record: tells the node that waits for it.
    fn release(&mut self, key: ErrandId, context: &mut Context<'_>) {
        if self.waiters.remove(&key).is_some() {
            let (to, number) = key;
            context.out.send(to, Lane::Data, PeerFrame::Heeded { number });
        }
    }

    /// Forgets a `Waiter` that failed. The node that waits asks again.
    fn forget(&mut self, key: ErrandId) {
        self.waiters.remove(&key);
    }

    /// Moves each `Waiter` a step further if it can. To be called when subscriptions may have begun.
    pub(super) fn advance(
        &mut self,
        interests: &Interests,
        questions: &mut Questions,
        context: &mut Context<'_>,
    ) {
        for key in self.waiters.keys().copied().collect::<Vec<_>>() {
            let Some(waiter) = self.waiters.get_mut(&key) else { continue };
            if let HeedingStep::Shards { left, subscribed } = &waiter.step
                && left.is_empty()
            {
                waiter.step =
                    if *subscribed { HeedingStep::Subscriptions } else { HeedingStep::Ends };
                if waiter.step == HeedingStep::Ends {
                    let (channel, options) = (waiter.channel.clone(), ChannelOptions::default());
                    let to = Destination { slot: context.slot(&channel), channel, options };
                    questions.ask(to, Query::PresenceStats, Purpose::Ends(key), context);
                }
            }
            if waiter.step == HeedingStep::Subscriptions && waiter.is_subscribed(interests, context)
            {
                self.release(key, context);
            }
        }
    }
}

impl Waiter {
    /// Whether all connections of the user here are subscribed to the channel.
    fn is_subscribed(&self, interests: &Interests, context: &Context<'_>) -> bool {
        let of = |channel| interests.get(context.slot(channel), channel);
        let there = of(&self.channel);
        let is_there =
            |client| there.is_some_and(|interest| interest.subscribers.contains_key(client));
        of(&self.user).is_none_or(|connections| connections.subscribers.keys().all(is_there))
    }
}

impl Heeding {
    /// Whether no call waits here, and no node waits for this one.
    pub(super) fn is_idle(&self) -> bool {
        self.calls.is_empty() && self.waiters.is_empty()
    }

    /// Asks again, and gives up what has waited too long.
    pub(super) fn tick(
        &mut self,
        interests: &Interests,
        questions: &mut Questions,
        context: &mut Context<'_>,
    ) {
        if self.is_idle() {
            return;
        }
        let now = context.now;
        self.waiters.retain(|_, waiter| now.since(waiter.since) < OPERATION_MS);
        self.advance(interests, questions, context);
        self.calls.retain(|number, call| {
            call.nodes.retain(|node| context.ownership.outlook().lives(*node));
            if now.since(call.since) >= OPERATION_MS {
                context.fail(call.request, ErrorCode::Internal);
                return false;
            }
            if now.since(call.asked) >= AGAIN_MS {
                call.asked = now;
                call.ask(*number, context);
            }
            true
        });
        self.end_calls(context);
    }
}
