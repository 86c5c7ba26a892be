//! Calls of the server API that send one frame to several nodes, and wait until each has responded. The caller decides
//! when a call is finished, and what its reply is.
use std::collections::{BTreeMap, BTreeSet};

use super::Context;
use crate::event::{Reply, RequestId};
use orbweb_members::state::ClusterState;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::{Lane, PeerFrame};
use orbweb_protocol::time::Millis;
use orbweb_replication::Backoff;

/// The interval between retries to a node that hasn't responded.
const RETRY_INTERVAL_MS: u64 = 500;

/// The pending calls of one kind. `S` is what the caller gathers from the responses.
#[derive(Debug)]
pub(super) struct ScatterGather<S> {
    /// By the number that the frame carries, and that each response repeats.
    calls: BTreeMap<u64, Call<S>>,
    last_number: u64,
}

/// A call that waits for responses.
#[derive(Debug)]
pub(super) struct Call<S> {
    request: RequestId,
    frame: PeerFrame,
    /// The nodes that haven't responded. Only the live ones get the frame.
    pub(super) pending_nodes: BTreeSet<Incarnation>,
    pub(super) state: S,
    pub(super) started_at: Millis,
    retry: Backoff,
}

impl<S> Default for ScatterGather<S> {
    fn default() -> Self {
        Self { calls: BTreeMap::new(), last_number: 0 }
    }
}

impl<S> ScatterGather<S> {
    /// Starts a call. `frame` gets the call's number.
    pub(super) fn start(
        &mut self,
        request: RequestId,
        nodes: BTreeSet<Incarnation>,
        frame: impl FnOnce(u64) -> PeerFrame,
        state: S,
        context: &mut Context<'_>,
    ) {
        self.last_number += 1;
        let (frame, started_at) = (frame(self.last_number), context.now);
        let retry = Backoff::start(started_at, RETRY_INTERVAL_MS);
        let call = Call { request, frame, pending_nodes: nodes, state, started_at, retry };
        call.send(context);
        self.calls.insert(self.last_number, call);
    }

    /// Records a node's response, and returns the state of its call; `None` for a duplicate or a late response.
    pub(super) fn gather(&mut self, number: u64, from: Incarnation) -> Option<&mut S> {
        let call = self.calls.get_mut(&number)?;
        call.pending_nodes.remove(&from).then_some(&mut call.state)
    }

    /// Ends each call for which `reply` returns a reply, oldest first.
    pub(super) fn complete(
        &mut self,
        context: &mut Context<'_>,
        mut reply: impl FnMut(&mut Call<S>, &ClusterState) -> Option<Reply>,
    ) {
        self.calls.retain(|_, call| {
            let Some(reply) = reply(call, context.ownership.cluster_state()) else { return true };
            context.reply(call.request, reply);
            false
        });
    }

    /// Sends the frames again whose retry is due.
    pub(super) fn retry(&mut self, context: &mut Context<'_>) {
        for call in self.calls.values_mut() {
            if call.retry.is_due(context.now) {
                call.retry.restart(context.now);
                call.send(context);
            }
        }
    }

    pub(super) fn len(&self) -> usize {
        self.calls.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }
}

impl<S> Call<S> {
    fn send(&self, context: &mut Context<'_>) {
        let cluster_state = context.ownership.cluster_state();
        let nodes = self.pending_nodes.iter().copied();
        let nodes: Vec<_> = nodes.filter(|node| cluster_state.is_live(*node)).collect();
        context.out.send_all(&nodes, Lane::Data, self.frame.clone());
    }
}
