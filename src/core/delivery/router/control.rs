//! Executes control commands of the server API on a user's connections, on whichever nodes they are. The coordinator is
//! the node that received the API call:
//!
//! 1. The coordinator queries the owner of the inbox for the nodes that have connections of the user.
//! 2. The coordinator sends `PeerFrame::ControlCommand` to each of these nodes.
//! 3. Each node passes the command to its shards.
//! 4. Each node responds with `PeerFrame::ControlResult`, which lists the matching connections.
//!
//! Cluster-wide queries and commands for anonymous clients go to all nodes. A node executes each mutating command only
//! once, however often it is resent.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::Context;
use super::queries::{Purpose, QUERIES_MAX, Queries};
use super::search::BROADCAST_TIMEOUT_MS;
use crate::event::{Action, Delivery, DeliveryBody, RemoteRequestId, Reply, RequestId, ShardId};
use crate::interest::Interests;
use crate::operations::{Destination, OPERATION_TIMEOUT_MS};
use orbweb_ownership::state::ClusterState;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::{Incarnation, NodeName};
use orbweb_protocol::peer::{
    ConnectionAction, ConnectionSelector, ControlCommand, ControlResult, Lane, PeerFrame, Query,
    Response,
};
use orbweb_protocol::time::Millis;

/// The interval between retries to a node that hasn't responded.
const RETRY_INTERVAL_MS: u64 = 500;
/// The maximum bytes of connection descriptions in one response. A longer list is truncated.
const RESULT_BYTES_MAX: usize = 1 << 20;

/// A server API call that waits for responses from nodes.
#[derive(Debug)]
struct ControlCall {
    request: RequestId,
    command: Arc<ControlCommand>,
    pending_nodes: BTreeSet<Incarnation>,
    /// For a cluster-wide query: the names of all nodes at the time of the call.
    names: BTreeMap<Incarnation, NodeName>,
    results: Vec<(Incarnation, ControlResult)>,
    started_at: Millis,
    sent_at: Millis,
}

/// A command that this node's shards are executing, or have executed recently.
#[derive(Debug)]
struct Execution {
    pending_shards: BTreeSet<ShardId>,
    connections: Vec<Bytes>,
    started_at: Millis,
    /// A read-only command isn't kept for deduplication, because executing it again is harmless.
    read_only: bool,
}

/// The control commands in progress, both those that this node coordinates and those that it executes.
#[derive(Debug, Default)]
pub(crate) struct ControlCommands {
    calls: BTreeMap<u64, ControlCall>,
    executions: BTreeMap<RemoteRequestId, Execution>,
    last_number: u64,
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
        let Response::Requesters(pending_nodes) = response else {
            return context.reply(request, response.into());
        };
        if self.calls.len() >= QUERIES_MAX {
            return context.fail(request, ErrorCode::TooManyRequests);
        }
        self.last_number += 1;
        let (started_at, sent_at) = (context.now, context.now);
        let names = match *command {
            ControlCommand::Channels { .. } | ControlCommand::Count | ControlCommand::Keys(_) => {
                node_names(context.ownership.cluster_state())
            }
            ControlCommand::Connections { .. } => BTreeMap::new(),
        };
        let (pending_nodes, results) = (pending_nodes.into_iter().collect(), Vec::new());
        let call =
            ControlCall { request, command, pending_nodes, names, results, started_at, sent_at };
        call.send(self.last_number, context);
        self.calls.insert(self.last_number, call);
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
        if let Some(call) = self.calls.get_mut(&number)
            && call.pending_nodes.remove(&from)
        {
            call.results.push((from, result));
        }
        self.complete_calls(context);
    }

    /// Replies to the calls that wait for no more live nodes, or that have timed out.
    fn complete_calls(&mut self, context: &mut Context<'_>) {
        let (cluster_state, now) = (context.ownership.cluster_state(), context.now);
        // The connections of a dead node are gone.
        let is_live = |node: &Incarnation| cluster_state.is_live(*node);
        let finished = self.calls.extract_if(.., |_, call| {
            let timeout_ms = match *call.command {
                ControlCommand::Channels { .. }
                | ControlCommand::Count
                | ControlCommand::Keys(_) => BROADCAST_TIMEOUT_MS,
                ControlCommand::Connections { .. } => OPERATION_TIMEOUT_MS,
            };
            !call.pending_nodes.iter().any(is_live) || now.since(call.started_at) >= timeout_ms
        });
        for (_, call) in finished {
            let reply = match *call.command {
                // It is unknown whether those nodes executed the command.
                ControlCommand::Connections { .. } if call.pending_nodes.iter().any(is_live) => {
                    Reply::Failed(ErrorCode::Internal)
                }
                ControlCommand::Connections { .. } => {
                    Reply::Control { results: call.results, unresponsive: vec![] }
                }
                // A node that has left in the meantime counts as unresponsive, because its data is missing from the
                // result.
                ControlCommand::Channels { .. }
                | ControlCommand::Count
                | ControlCommand::Keys(_) => {
                    let name = |node| match call.names.get(node) {
                        Some(name) => name.to_string(),
                        None => node.to_string(),
                    };
                    let unresponsive = call.pending_nodes.iter().map(name).collect();
                    Reply::Control { results: call.results, unresponsive }
                }
            };
            context.reply(call.request, reply);
        }
    }
}

impl ControlCall {
    fn send(&self, number: u64, context: &mut Context<'_>) {
        let cluster_state = context.ownership.cluster_state();
        let nodes = self.pending_nodes.iter().copied();
        let nodes: Vec<_> = nodes.filter(|node| cluster_state.is_live(*node)).collect();
        let command = self.command.clone();
        context.out.send_all(&nodes, Lane::Data, PeerFrame::ControlCommand { number, command });
    }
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
        let execution =
            Execution { pending_shards, connections: Vec::new(), started_at, read_only };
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
        context: &mut Context<'_>,
    ) {
        let Some(execution) = self.executions.get_mut(&remote_id) else { return };
        if execution.pending_shards.remove(&shard) {
            execution.connections.extend(connections);
        }
        self.respond_if_done(remote_id, context);
    }

    /// Responds to the coordinator if all shards have executed the command.
    fn respond_if_done(&mut self, remote_id: RemoteRequestId, context: &mut Context<'_>) {
        let Some(execution) =
            self.executions.get(&remote_id).filter(|it| it.pending_shards.is_empty())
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

impl ControlCommands {
    /// Whether no call is pending here, and no coordinator waits for this node.
    pub(super) fn is_idle(&self) -> bool {
        self.calls.is_empty()
            && self.executions.values().all(|execution| execution.pending_shards.is_empty())
    }

    /// Retries and times out pending calls, and drops executions that can no longer be retried.
    pub(super) fn tick(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        self.executions
            .retain(|_, execution| now.since(execution.started_at) < OPERATION_TIMEOUT_MS);
        self.complete_calls(context);
        for (number, call) in &mut self.calls {
            if now.since(call.sent_at) >= RETRY_INTERVAL_MS {
                call.sent_at = now;
                call.send(*number, context);
            }
        }
    }
}

/// The names of all nodes that are in the view or joining. Other nodes are known only by their incarnation.
fn node_names(cluster_state: &ClusterState) -> BTreeMap<Incarnation, NodeName> {
    let members = cluster_state.view.members().iter().chain(&cluster_state.joining);
    members.map(|member| (member.id.incarnation, member.id.name.clone())).collect()
}
