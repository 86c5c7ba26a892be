//! Lets the server API wait until a subscription change is applied. The API subscribes a user to a channel or
//! unsubscribes the user, and gets its reply once all the user's connections have applied the change. The coordinator
//! is the node that received the API call:
//!
//! 1. The coordinator queries the owner of the inbox for the nodes that have connections of the user.
//! 2. The coordinator sends `PeerFrame::WaitApplied` to each of these nodes.
//! 3. Each node queries the owner for the user's record, delivers it to its connections, and waits until they have
//!    subscribed or unsubscribed.
//! 4. Each node responds to the coordinator with `PeerFrame::Applied`.
use std::collections::{BTreeMap, BTreeSet};

use super::Context;
use super::queries::{Purpose, QUERIES_MAX, Queries};
use super::scatter_gather::ScatterGather;
use super::subscriptions::Subscriptions;
use crate::event::{Action, DeliveryBody, RemoteRequestId, Reply, RequestId, ShardId};
use crate::interest::Interests;
use crate::operations::{Destination, OPERATION_TIMEOUT_MS};
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::{
    ConnectionAction, ConnectionSelector, Lane, PeerFrame, Query, Response, Subscription,
};
use orbweb_protocol::time::Millis;

/// The id of a control command that needs no response. Real request numbers start at 1.
const NO_REQUESTER: RemoteRequestId = RemoteRequestId { node: Incarnation(0), number: 0 };

/// A coordinator that waits until this node's connections of a user have applied the user's record.
#[derive(Debug)]
struct Waiter {
    /// The user's inbox.
    user: Channel,
    channel: Channel,
    step: WaitStep,
    started_at: Millis,
}

/// The step that a `Waiter` is waiting for.
#[derive(Debug, PartialEq)]
enum WaitStep {
    /// The user's record, as of after the API call.
    Record,
    /// The barrier responses from the shards whose connections received the record.
    Shards { pending: BTreeSet<ShardId>, subscribed: bool },
    /// The channel owner's responses to the connections' subscribes.
    Subscriptions,
    /// After an unsubscribe: the owner's response to a barrier query that was sent after the unsubscribes.
    Unsubscribes,
}

/// The waits in progress, both those that this node coordinates and those that it takes part in.
#[derive(Debug, Default)]
pub(super) struct ApplyWaits {
    calls: ScatterGather<()>,
    waiters: BTreeMap<RemoteRequestId, Waiter>,
}

/// The coordinator's side.
impl ApplyWaits {
    /// Sends the request to the nodes that, according to the owner, have connections of the user.
    pub(super) fn handle_requesters(
        &mut self,
        request: RequestId,
        user: Channel,
        channel: Channel,
        response: Response,
        context: &mut Context<'_>,
    ) {
        let Response::Requesters(nodes) = response else {
            return context.reply(request, response.into());
        };
        let cluster_state = context.ownership.cluster_state();
        let nodes = nodes.into_iter().filter(|node| cluster_state.is_live(*node)).collect();
        let frame = |number| PeerFrame::WaitApplied { number, user, channel };
        self.calls.start(request, nodes, frame, (), context);
        self.complete_calls(context);
    }

    /// Records that a node's connections have applied the record.
    pub(super) fn handle_applied(
        &mut self,
        from: Incarnation,
        number: u64,
        context: &mut Context<'_>,
    ) {
        self.calls.gather(number, from);
        self.complete_calls(context);
    }

    fn complete_calls(&mut self, context: &mut Context<'_>) {
        self.calls
            .complete(context, |call, _| call.pending_nodes.is_empty().then_some(Reply::Applied));
    }
}

/// The participant's side.
impl ApplyWaits {
    /// Handles a request to respond once this node's connections of a user have applied the record.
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

    /// Delivers the owner's current record to the connections, and sends a barrier to their shards. The response arrives
    /// after all requests that the connections make because of the record.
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
            // The API may have unsubscribed a single connection, which then deviates from the record.
            let (no_requester, selection) = (NO_REQUESTER, ConnectionSelector::default());
            let action = ConnectionAction::Subscribe(Subscription::new(channel).into());
            let body = DeliveryBody::Control { remote_id: no_requester, selection, action };
            subscriptions.deliver_to_shards(slot, inbox.clone(), body, context);
        }
        let interests = &subscriptions.interests;
        let shards = interests.get(slot, &inbox).map(|interest| interest.shards());
        let shards = shards.unwrap_or_default();
        waiter.step = WaitStep::Shards { pending: shards.iter().copied().collect(), subscribed };
        let barrier = |shard| Action::Barrier { shard, inbox: inbox.clone(), remote_id };
        context.actions.extend(shards.into_iter().map(barrier));
        self.advance(interests, queries, context);
    }

    /// Records that a shard's connections have acted on the record.
    pub(super) fn handle_barrier(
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

    /// Handles the response to the barrier query, which shows that the owner has processed all unsubscribes.
    pub(super) fn handle_unsubscribe_barrier(
        &mut self,
        remote_id: RemoteRequestId,
        response: &Response,
        context: &mut Context<'_>,
    ) {
        match response {
            // The query timed out.
            Response::Failed(ErrorCode::Internal) => self.drop_waiter(remote_id),
            _ => self.complete_waiter(remote_id, context),
        }
    }

    /// Notifies the coordinator that this node's connections have applied the record.
    fn complete_waiter(&mut self, remote_id: RemoteRequestId, context: &mut Context<'_>) {
        if self.waiters.remove(&remote_id).is_some() {
            send_applied(remote_id, context);
        }
    }

    /// Drops a `Waiter` that failed. The coordinator retries.
    fn drop_waiter(&mut self, remote_id: RemoteRequestId) {
        self.waiters.remove(&remote_id);
    }

    /// Advances each `Waiter` if possible. Call this whenever subscriptions may have started.
    pub(super) fn advance(
        &mut self,
        interests: &Interests,
        queries: &mut Queries,
        context: &mut Context<'_>,
    ) {
        self.waiters.retain(|&remote_id, waiter| {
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
            let is_done =
                waiter.step == WaitStep::Subscriptions && waiter.is_subscribed(interests, context);
            if is_done {
                send_applied(remote_id, context);
            }
            !is_done
        });
    }
}

fn send_applied(to: RemoteRequestId, context: &mut Context<'_>) {
    context.out.send(to.node, Lane::Data, PeerFrame::Applied { number: to.number });
}

impl Waiter {
    /// Whether all local connections of the user are subscribed to the channel.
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
    /// Whether no call is pending here, and no coordinator waits for this node.
    pub(super) fn is_idle(&self) -> bool {
        self.calls.is_empty() && self.waiters.is_empty()
    }

    /// Retries and times out pending calls.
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
        self.calls.complete(context, |call, cluster_state| {
            // The connections of a dead node are gone.
            call.pending_nodes.retain(|node| cluster_state.is_live(*node));
            let is_overdue = now.since(call.started_at) >= OPERATION_TIMEOUT_MS;
            is_overdue.then_some(Reply::Failed(ErrorCode::Internal))
        });
        self.calls.retry(context);
        self.complete_calls(context);
    }
}
