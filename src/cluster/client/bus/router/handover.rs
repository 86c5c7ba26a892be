//! Continues the message streams of a node's previous process, for the subscribers that the node has inherited.
//!
//! Peers queue the messages for a missing process anyway. Its successor names the position at which it stopped, and gets
//! the rest of each queue. Until then it ignores a peer's broadcasts: they are in that queue, too.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::members::{FAILURE_TIMEOUT, MISSING_TIMEOUT};
use super::peer::BusPeer;
use super::wire::PeerMessage;
use super::{LocalSubscribers, Router};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::reliable_channel::ReceivePosition;

/// Where a process has stopped receiving. The next release must be able to read it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Checkpoint {
    process: Option<Incarnation>,
    positions: BTreeMap<Incarnation, ReceivePosition>,
    /// The peers that were members. Their queues are lost if they exit.
    live: Vec<Incarnation>,
}

/// The router's part in the handovers from the previous process, and to the next one.
#[derive(Debug, Default)]
pub(super) struct Handover {
    /// See [`super::BusMembers::resumable_as`].
    pub(super) resumable_as: Option<Incarnation>,
    /// Whether the next process has got a checkpoint. A later acknowledgement would drop messages that it needs.
    pub(super) is_frozen: bool,
    /// That of the previous process, without the peers that have responded.
    inherited: Checkpoint,
    /// Whether all inherited subscribers are restored.
    is_ready: bool,
    /// Until when the peers that were live may respond.
    pub(super) deadline: Option<Instant>,
}

impl Handover {
    pub(super) fn awaits(&self, node: Incarnation) -> bool {
        self.inherited.positions.contains_key(&node)
    }

    /// The request for a peer's queue, if it is due.
    pub(super) fn request_for(&self, node: Incarnation) -> Option<PeerMessage> {
        let Checkpoint { process, positions, .. } = &self.inherited;
        let request =
            PeerMessage::Resume { predecessor: (*process)?, position: *positions.get(&node)? };
        self.is_ready.then_some(request)
    }
}

impl Router {
    /// Stops receiving. Returns `None` if a successor couldn't get all later messages.
    pub fn freeze(&mut self) -> Option<Checkpoint> {
        self.handover.is_frozen = true;
        if self
            .peers
            .keys()
            .chain(&self.handover.inherited.live)
            .any(|node| self.handover.awaits(*node))
        {
            return None;
        }

        let mut positions: BTreeMap<_, _> =
            self.peers.iter().map(|(node, peer)| (*node, peer.channel.position())).collect();
        positions.extend(self.peers.given_up().map(|(node, peer)| (node, peer.channel.position())));
        let process = self.handover.resumable_as;
        let live = self.peers.select(BusPeer::is_live);
        (process.is_some() || positions.is_empty()).then_some(Checkpoint {
            process,
            positions,
            live,
        })
    }

    /// Prepares for subscribers of the previous process. Call [`Self::resume`] once they have all subscribed.
    pub fn inherit(&mut self, checkpoint: Checkpoint) {
        self.handover.inherited = checkpoint;
    }

    /// Requests the messages that the previous process didn't get.
    pub fn resume(&mut self, now: Instant) {
        self.handover.deadline =
            (!self.handover.inherited.live.is_empty()).then(|| now + FAILURE_TIMEOUT);
        self.handover.is_ready = true;
        for (node, peer) in self.peers.iter_mut() {
            if let Some(request) = self.handover.request_for(node) {
                peer.send(request);
            }
        }

        // A node that has started meanwhile has no queue, but its first messages are for these subscribers, too.
        for since in &mut self.subscribed_since {
            *since = since.checked_sub(MISSING_TIMEOUT).unwrap_or(*since);
        }
    }

    /// Gives up the queues of peers that haven't responded in time. Call it with [`Self::poll_packets`].
    pub fn expire_resume(&mut self, now: Instant, local: &mut impl LocalSubscribers) {
        if self.handover.deadline.take_if(|deadline| now >= *deadline).is_some() {
            for node in std::mem::take(&mut self.handover.inherited.live) {
                self.finish_resume(node, false, local);
            }
        }
    }

    /// Moves the rest of a process's queue to its successor.
    pub(super) fn handle_resume(
        &mut self,
        successor: Incarnation,
        predecessor: Incarnation,
        position: ReceivePosition,
    ) {
        let previous = self.peers.remove(predecessor);
        self.table.remove_node(predecessor);
        let missed =
            previous.as_ref().and_then(|previous| previous.channel.messages_after(position));
        let Some(peer) = self.peers.get_mut(successor) else { return };

        peer.send(PeerMessage::Resumed { is_complete: missed.is_some() });
        for message in missed.into_iter().flatten() {
            if message.message().is_some() && !is_disabled(Rule::BusResumesQueues) {
                peer.send(message.clone());
            }
        }
    }

    /// Ends the wait for a peer's queue. Subscribers get every message, or are closed.
    pub(super) fn finish_resume(
        &mut self,
        node: Incarnation,
        is_complete: bool,
        local: &mut impl LocalSubscribers,
    ) {
        if self.handover.inherited.positions.remove(&node).is_some() && !is_complete {
            self.report_gap(node, local);
        }
    }
}
