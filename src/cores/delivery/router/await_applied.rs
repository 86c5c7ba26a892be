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
use super::queries::{Purpose, QUERIES_MAX, Queries};
use super::subscriptions::Subscriptions;
use crate::delivery::event::{Action, DeliveryBody, RemoteRequestId, Reply, RequestId, ShardId};
use crate::delivery::interest::Interests;
use crate::delivery::operations::{Destination, OPERATION_TIMEOUT_MS};
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::Incarnation;
use crate::protocol::peer::{
    ConnectionAction, ConnectionSelector, Lane, PeerFrame, Query, Response, Subscription,
};
use crate::protocol::time::Millis;

/// Pause before a node that hasn't answered is asked again.
const RETRY_INTERVAL_MS: u64 = 500;

/// Stands in an order whose answer nobody awaits: numbers begin with 1.
const NO_REQUESTER: RemoteRequestId = (Incarnation(0), 0);

/// A call of the API that waits for the nodes with connections of the user.
#[derive(Debug)]
struct ApiCall {
    request: RequestId,
    user: Channel,
    channel: Channel,
    pending_nodes: BTreeSet<Incarnation>,
    started_at: Millis,
    sent_at: Millis,
}

/// A node that waits until this node's connections of a user follow the user's record.
#[derive(Debug)]
struct Waiter {
    user: Channel,
    channel: Channel,
    step: WaitStep,
    started_at: Millis,
}

/// The next thing that a `Waiter` waits for.
#[derive(Debug, PartialEq)]
enum WaitStep {
    /// The record, as it is after the call.
    Record,
    /// The echoes of the shards whose connections were told of it.
    Shards { pending: BTreeSet<ShardId>, subscribed: bool },
    /// The answers of the channel's owner to the subscribes of the connections.
    Subscriptions,
    /// If subscriptions ended: the owner's answer to a question that was sent behind the unsubscribes.
    Unsubscribes,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct ApplyWaits {
    calls: BTreeMap<u64, ApiCall>,
    waiters: BTreeMap<RemoteRequestId, Waiter>,
    last_number: u64,
}

/// The part for the node that was called.
impl ApplyWaits {
    /// Asks the nodes that have connections of the user, as the owner says.
    pub(super) fn handle_gateways(
        &mut self,
        request: RequestId,
        user: Channel,
        channel: Channel,
        response: Response,
        context: &mut Context<'_>,
    ) {
        let Response::Gateways(nodes) = response else {
            return context.reply(request, response.into());
        };
        let cluster_state = context.ownership.cluster_state();
        let nodes = nodes.into_iter().filter(|node| cluster_state.is_live(*node)).collect();
        self.last_number += 1;
        let (started_at, sent_at) = (context.now, context.now);
        let call = ApiCall { request, user, channel, pending_nodes: nodes, started_at, sent_at };
        call.send(self.last_number, context);
        self.calls.insert(self.last_number, call);
        self.complete_calls(context);
    }

    /// Notes that a node's connections follow the record.
    pub(super) fn handle_applied(
        &mut self,
        from: Incarnation,
        number: u64,
        context: &mut Context<'_>,
    ) {
        if let Some(call) = self.calls.get_mut(&number) {
            call.pending_nodes.remove(&from);
        }
        self.complete_calls(context);
    }

    fn complete_calls(&mut self, context: &mut Context<'_>) {
        for (_, call) in self.calls.extract_if(.., |_, call| call.pending_nodes.is_empty()) {
            context.reply(call.request, Reply::Applied);
        }
    }
}

impl ApiCall {
    fn send(&self, number: u64, context: &mut Context<'_>) {
        let nodes: Vec<Incarnation> = self.pending_nodes.iter().copied().collect();
        let (user, channel) = (self.user.clone(), self.channel.clone());
        context.out.send_all(&nodes, Lane::Data, PeerFrame::WaitApplied { number, user, channel });
    }
}

/// The part for the nodes that it asks.
impl ApplyWaits {
    /// A node asks to be told when this one's connections of a user follow the record.
    pub(super) fn handle_await_applied(
        &mut self,
        remote_id: RemoteRequestId,
        user: Channel,
        channel: Channel,
        interests: &Interests,
        queries: &mut Queries,
        context: &mut Context<'_>,
    ) {
        if self.waiters.contains_key(&remote_id) || self.waiters.len() >= QUERIES_MAX {
            return;
        }
        let slot = context.slot(&user);
        let options = interests.get(slot, &user).map(|interest| interest.options);
        let to = Destination { slot, channel: user.clone(), options: options.unwrap_or_default() };
        if queries.submit(to, Query::User, Purpose::Record(remote_id), context).is_some() {
            let started_at = context.now;
            self.waiters
                .insert(remote_id, Waiter { user, channel, step: WaitStep::Record, started_at });
        }
    }

    /// Tells connections the record, as the owner has it now, and asks their shards for an echo. The echo
    /// comes behind all requests that the connections make because of the record.
    pub(super) fn handle_record(
        &mut self,
        remote_id: RemoteRequestId,
        response: Response,
        subscriptions: &mut Subscriptions,
        queries: &mut Queries,
        context: &mut Context<'_>,
    ) {
        let Response::User(user) = response else { return self.drop_waiter(remote_id) };
        let Some(waiter) = self.waiters.get_mut(&remote_id) else { return };
        let (inbox, channel) = (waiter.user.clone(), waiter.channel.clone());
        let subscribed = user.channels().is_some_and(|channels| channels.contains(&channel));
        let slot = context.slot(&inbox);
        subscriptions.update_user_state(slot, &inbox, user, queries, context);
        if subscribed {
            // The API may have unsubscribed a connection alone, which then doesn't follow the record.
            let (no_requester, selection) = (NO_REQUESTER, ConnectionSelector::default());
            let action = ConnectionAction::Subscribe(Subscription::new(channel).into());
            let body = DeliveryBody::Control { remote_id: no_requester, selection, action };
            subscriptions.deliver_to_shards(slot, inbox.clone(), body, context);
        }
        let interests = &subscriptions.interests;
        let shards = interests.get(slot, &inbox).map(|interest| interest.shards());
        let shards = shards.unwrap_or_default();
        waiter.step = WaitStep::Shards { pending: shards.iter().copied().collect(), subscribed };
        let echo = |shard| Action::Echo { shard, inbox: inbox.clone(), remote_id: remote_id };
        context.actions.extend(shards.into_iter().map(echo));
        self.advance(interests, queries, context);
    }

    /// Notes that a shard's connections have done what the record says.
    pub(super) fn handle_echo(
        &mut self,
        shard: ShardId,
        remote_id: RemoteRequestId,
        interests: &Interests,
        queries: &mut Queries,
        context: &mut Context<'_>,
    ) {
        if let Some(Waiter { step: WaitStep::Shards { pending, .. }, .. }) =
            self.waiters.get_mut(&remote_id)
        {
            pending.remove(&shard);
        }
        self.advance(interests, queries, context);
    }

    /// Takes the answer of an owner that knows of all subscriptions that have ended.
    pub(super) fn handle_unsubscribe_barrier(
        &mut self,
        remote_id: RemoteRequestId,
        response: &Response,
        context: &mut Context<'_>,
    ) {
        match response {
            // There was none in time.
            Response::Failed(ErrorCode::Internal) => self.drop_waiter(remote_id),
            _ => self.complete_waiter(remote_id, context),
        }
    }

    /// This node's connections follow the record: tells the node that waits for it.
    fn complete_waiter(&mut self, remote_id: RemoteRequestId, context: &mut Context<'_>) {
        if self.waiters.remove(&remote_id).is_some() {
            let (to, number) = remote_id;
            context.out.send(to, Lane::Data, PeerFrame::Applied { number });
        }
    }

    /// Forgets a `Waiter` that failed. The node that waits asks again.
    fn drop_waiter(&mut self, remote_id: RemoteRequestId) {
        self.waiters.remove(&remote_id);
    }

    /// Moves each `Waiter` a step further if it can. To be called when subscriptions may have begun.
    pub(super) fn advance(
        &mut self,
        interests: &Interests,
        queries: &mut Queries,
        context: &mut Context<'_>,
    ) {
        for remote_id in self.waiters.keys().copied().collect::<Vec<_>>() {
            let Some(waiter) = self.waiters.get_mut(&remote_id) else { continue };
            if let WaitStep::Shards { pending, subscribed } = &waiter.step
                && pending.is_empty()
            {
                waiter.step =
                    if *subscribed { WaitStep::Subscriptions } else { WaitStep::Unsubscribes };
                if waiter.step == WaitStep::Unsubscribes {
                    let (channel, options) = (waiter.channel.clone(), ChannelOptions::default());
                    let to = Destination { slot: context.slot(&channel), channel, options };
                    queries.submit(
                        to,
                        Query::PresenceStats,
                        Purpose::UnsubscribeBarrier(remote_id),
                        context,
                    );
                }
            }
            if waiter.step == WaitStep::Subscriptions && waiter.is_subscribed(interests, context) {
                self.complete_waiter(remote_id, context);
            }
        }
    }
}

impl Waiter {
    /// Whether all connections of the user here are subscribed to the channel.
    fn is_subscribed(&self, interests: &Interests, context: &Context<'_>) -> bool {
        let interest_in = |channel| interests.get(context.slot(channel), channel);
        let channel_interest = interest_in(&self.channel);
        let has_subscribed = |client| {
            channel_interest.is_some_and(|interest| interest.subscribers.contains_key(client))
        };
        interest_in(&self.user)
            .is_none_or(|connections| connections.subscribers.keys().all(has_subscribed))
    }
}

impl ApplyWaits {
    /// Whether no call waits here, and no node waits for this one.
    pub(super) fn is_idle(&self) -> bool {
        self.calls.is_empty() && self.waiters.is_empty()
    }

    /// Asks again, and gives up what has waited too long.
    pub(super) fn tick(
        &mut self,
        interests: &Interests,
        queries: &mut Queries,
        context: &mut Context<'_>,
    ) {
        if self.is_idle() {
            return;
        }
        let now = context.now;
        self.waiters.retain(|_, waiter| now.since(waiter.started_at) < OPERATION_TIMEOUT_MS);
        self.advance(interests, queries, context);
        self.calls.retain(|number, call| {
            call.pending_nodes.retain(|node| context.ownership.cluster_state().is_live(*node));
            if now.since(call.started_at) >= OPERATION_TIMEOUT_MS {
                context.fail(call.request, ErrorCode::Internal);
                return false;
            }
            if now.since(call.sent_at) >= RETRY_INTERVAL_MS {
                call.sent_at = now;
                call.send(*number, context);
            }
            true
        });
        self.complete_calls(context);
    }
}
