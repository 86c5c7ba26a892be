//! Executes control commands of the server API on a user's connections, on whichever nodes they are. The coordinator is
//! the node that received the API call:
//!
//! 1. The coordinator queries the owner of the inbox for the nodes that have connections of the user.
//! 2. The coordinator sends `PeerFrame::ControlCommand` to each of these nodes.
//! 3. Each node passes the command to its shards. After a `subscribe`, it waits for the owner of the channel.
//! 4. Each node responds with `PeerFrame::ControlResult`, which lists the matching connections.
//!
//! Cluster-wide queries and commands for anonymous clients go to all nodes. A node executes each mutating command only
//! once, however often it is resent.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::Context;
use super::queries::{Purpose, QUERIES_MAX, Queries};
use super::scatter_gather::{Call, ScatterGather};
use super::search::BROADCAST_TIMEOUT_MS;
use crate::event::{Action, Delivery, DeliveryBody, RemoteRequestId, Reply, RequestId, ShardId};
use crate::interest::Interests;
use crate::operations::{Destination, OPERATION_TIMEOUT_MS};
use orbweb_members::state::ClusterState;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::{ClientId, Incarnation, NodeName};
use orbweb_protocol::peer::{
    ConnectionAction, ConnectionSelector, ControlCommand, ControlResult, Lane, PeerFrame, Query,
    Response,
};
use orbweb_protocol::time::Millis;

/// The maximum bytes of connection descriptions in one response. A longer list is truncated.
const RESULT_BYTES_MAX: usize = 1 << 20;

/// The state that the coordinator needs for its reply to the server API.
#[derive(Debug)]
struct Gathered {
    scope: Scope,
    results: Vec<(Incarnation, ControlResult)>,
}

/// The target of a command.
#[derive(Debug)]
enum Scope {
    /// Some connections. The call fails unless all live nodes respond.
    Connections,
    /// All nodes, with their names at the time of the call. The reply names those that haven't responded.
    Cluster(BTreeMap<Incarnation, NodeName>),
}

/// A command that this node's shards are executing, or have executed recently.
#[derive(Debug)]
struct Execution {
    pending_shards: BTreeSet<ShardId>,
    connections: Vec<Bytes>,
    started_at: Millis,
    /// A read-only command isn't kept for deduplication, because executing it again is harmless.
    read_only: bool,
    /// For a `subscribe` that the shards haven't executed yet: the user's inbox, and the channel.
    subscription: Option<(Channel, Channel)>,
}

/// The control commands in progress, both those that this node coordinates and those that it executes.
#[derive(Debug, Default)]
pub(crate) struct ControlCommands {
    calls: ScatterGather<Gathered>,
    executions: BTreeMap<RemoteRequestId, Execution>,
    /// The executions whose clients wait for the owner of a channel. A publication before that would miss them.
    subscribing: BTreeMap<RemoteRequestId, (Channel, Vec<ClientId>)>,
    /// The number of shards with clients; they have the lowest ids. Commands for anonymous clients go to all of them.
    pub(crate) shards: u16,
}

/// The coordinator's side.
impl ControlCommands {
    /// Sends a command of the server API to the nodes that it affects.
    pub(super) fn submit(
        &mut self,
        request: RequestId,
        options: ChannelOptions,
        command: Arc<ControlCommand>,
        queries: &mut Queries,
        context: &mut Context<'_>,
    ) {
        match &*command {
            ControlCommand::Connections { user, .. } if !user.is_anonymous() => {
                let to = Destination { slot: context.slot(user), channel: user.clone(), options };
                let purpose = Purpose::Control { request, command };
                queries.submit_or_fail(request, to, Query::Requesters, purpose, context);
            }
            // No owner tracks where anonymous clients are connected.
            _ => {
                let nodes = context.ownership.cluster_state().live.iter().copied().collect();
                self.handle_requesters(request, command, Response::Requesters(nodes), context);
            }
        }
    }

    /// Sends a command to the nodes listed in the response.
    pub(super) fn handle_requesters(
        &mut self,
        request: RequestId,
        command: Arc<ControlCommand>,
        response: Response,
        context: &mut Context<'_>,
    ) {
        let Response::Requesters(nodes) = response else {
            return context.reply(request, response.into());
        };
        if self.calls.len() >= QUERIES_MAX {
            return context.fail(request, ErrorCode::TooManyRequests);
        }
        let scope = match *command {
            ControlCommand::Channels { .. } | ControlCommand::Count | ControlCommand::Keys(_) => {
                Scope::Cluster(node_names(context.ownership.cluster_state()))
            }
            ControlCommand::Connections { .. } => Scope::Connections,
        };
        let frame = |number| PeerFrame::ControlCommand { number, command };
        let gathered = Gathered { scope, results: Vec::new() };
        self.calls.start(request, nodes.into_iter().collect(), frame, gathered, context);
        self.complete_calls(context);
    }

    /// Records a node's result of a command.
    pub(super) fn handle_result(
        &mut self,
        from: Incarnation,
        number: u64,
        result: ControlResult,
        context: &mut Context<'_>,
    ) {
        if let Some(gathered) = self.calls.gather(number, from) {
            gathered.results.push((from, result));
        }
        self.complete_calls(context);
    }

    fn complete_calls(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        self.calls.complete(context, |call, cluster_state| reply(call, cluster_state, now));
    }
}

/// The reply to a call that waits for no more live nodes, or that has timed out.
fn reply(call: &mut Call<Gathered>, cluster_state: &ClusterState, now: Millis) -> Option<Reply> {
    // The connections of a dead node are gone.
    let is_waiting = call.pending_nodes.iter().any(|node| cluster_state.is_live(*node));
    let timeout_ms = match call.state.scope {
        Scope::Connections => OPERATION_TIMEOUT_MS,
        Scope::Cluster(_) => BROADCAST_TIMEOUT_MS,
    };
    if is_waiting && now.since(call.started_at) < timeout_ms {
        return None;
    }
    let unresponsive = match &call.state.scope {
        // It is unknown whether those nodes executed the command.
        Scope::Connections if is_waiting => return Some(Reply::Failed(ErrorCode::Internal)),
        Scope::Connections => vec![],
        // A node that has left in the meantime counts as unresponsive, because its data is missing from the result.
        Scope::Cluster(names) => {
            let name = |node| match names.get(node) {
                Some(name) => name.to_string(),
                None => node.to_string(),
            };
            call.pending_nodes.iter().map(name).collect()
        }
    };
    Some(Reply::Control { results: std::mem::take(&mut call.state.results), unresponsive })
}

/// The side of the nodes that have the connections.
impl ControlCommands {
    /// Executes a command on this node's connections.
    pub(super) fn handle_command(
        &mut self,
        remote_id: RemoteRequestId,
        user: &Channel,
        selection: &ConnectionSelector,
        action: &ConnectionAction,
        interests: &Interests,
        context: &mut Context<'_>,
    ) {
        if self.executions.contains_key(&remote_id) {
            return self.respond_if_done(remote_id, context);
        }
        if self.executions.len() >= QUERIES_MAX {
            return;
        }
        let interest = interests.get(context.slot(user), user);
        let shards = match user.is_anonymous() {
            true => (0..self.shards).map(ShardId).collect(),
            false => interest.map(|interest| interest.shards()).unwrap_or_default(),
        };
        let (pending_shards, started_at) = (shards.iter().copied().collect(), context.now);
        let read_only = matches!(action, ConnectionAction::Count | ConnectionAction::Describe);
        let subscription = match action {
            ConnectionAction::Subscribe(it) => Some((user.clone(), it.channel.clone())),
            _ => None,
        };
        let connections = Vec::new();
        let execution =
            Execution { pending_shards, connections, started_at, read_only, subscription };
        self.executions.insert(remote_id, execution);
        if shards.is_empty() {
            return self.respond_if_done(remote_id, context);
        }
        let (selection, action) = (selection.clone(), action.clone());
        let body = DeliveryBody::Control { remote_id, selection, action };
        let delivery = Delivery { channel: user.clone(), body };
        context.actions.push(Action::Deliver { shards, delivery });
    }

    /// Records that a shard has executed a command.
    pub(super) fn handle_shard_done(
        &mut self,
        shard: ShardId,
        remote_id: RemoteRequestId,
        connections: Vec<Bytes>,
        interests: &Interests,
        context: &mut Context<'_>,
    ) {
        let Some(execution) = self.executions.get_mut(&remote_id) else { return };
        if execution.pending_shards.remove(&shard) {
            execution.connections.extend(connections);
        }

        // A shard reports after its requests, so these are pending or done.
        let is_executed = execution.pending_shards.is_empty();
        if let Some((user, channel)) = execution.subscription.take_if(|_| is_executed) {
            let clients = pending_clients(&user, &channel, interests, context);
            if !clients.is_empty() {
                self.subscribing.insert(remote_id, (channel, clients));
            }
        }
        self.respond_if_done(remote_id, context);
    }

    /// Responds to the commands whose clients are subscribed. Call this whenever subscriptions may have started.
    pub(super) fn advance(&mut self, interests: &Interests, context: &mut Context<'_>) {
        let done = self.subscribing.extract_if(.., |_, (channel, clients)| {
            let interest = interests.get(context.slot(channel), channel);
            interest.is_none_or(|it| clients.iter().all(|client| !it.pending.contains_key(client)))
        });
        for (remote_id, _) in Vec::from_iter(done) {
            self.respond_if_done(remote_id, context);
        }
    }

    /// Responds to the coordinator if all shards have executed the command.
    fn respond_if_done(&mut self, remote_id: RemoteRequestId, context: &mut Context<'_>) {
        let execution = self.executions.get(&remote_id).filter(|it| it.pending_shards.is_empty());
        let Some(execution) = execution.filter(|_| !self.subscribing.contains_key(&remote_id))
        else {
            return;
        };

        let mut budget = RESULT_BYTES_MAX;
        let included = execution.connections.iter().take_while(|connection| {
            let remaining = budget.checked_sub(connection.len());
            budget = remaining.unwrap_or(0);
            remaining.is_some()
        });
        let result = ControlResult::Connections(included.cloned().collect());
        if execution.read_only {
            self.executions.remove(&remote_id);
        }
        let RemoteRequestId { node: to, number } = remote_id;
        context.out.send(to, Lane::Data, PeerFrame::ControlResult { number, result });
    }
}

/// The local connections of a user whose subscriptions to a channel are pending. For the anonymous user, this lists
/// all pending clients, because the router doesn't know which are anonymous.
fn pending_clients(
    user: &Channel,
    channel: &Channel,
    interests: &Interests,
    context: &Context<'_>,
) -> Vec<ClientId> {
    let [connections, interest] = [user, channel].map(|it| interests.get(context.slot(it), it));
    let is_users = |client: &ClientId| {
        user.is_anonymous() || connections.is_some_and(|it| it.subscribers.contains_key(client))
    };
    interest.into_iter().flat_map(|it| it.pending.keys().copied()).filter(is_users).collect()
}

impl ControlCommands {
    /// Whether no call is pending here, and no coordinator waits for this node.
    pub(super) fn is_idle(&self) -> bool {
        self.calls.is_empty()
            && self.subscribing.is_empty()
            && self.executions.values().all(|execution| execution.pending_shards.is_empty())
    }

    /// Retries and times out pending calls, and drops executions that can no longer be retried.
    pub(super) fn tick(&mut self, interests: &Interests, context: &mut Context<'_>) {
        let now = context.now;
        self.executions
            .retain(|_, execution| now.since(execution.started_at) < OPERATION_TIMEOUT_MS);
        self.advance(interests, context);
        self.complete_calls(context);
        self.calls.retry(context);
    }
}

/// The names of all nodes that are in the view or joining. Other nodes are known only by their incarnation.
fn node_names(cluster_state: &ClusterState) -> BTreeMap<Incarnation, NodeName> {
    let members = cluster_state.view.members().iter().chain(&cluster_state.joining);
    members.map(|member| (member.id.incarnation, member.id.name.clone())).collect()
}
