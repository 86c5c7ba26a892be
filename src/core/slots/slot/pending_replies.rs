//! Replies to other nodes. They are buffered while an event is handled, and sent after it.
use std::collections::BTreeMap;

use super::output::Output;
use orbweb_protocol::ids::{Epoch, Incarnation, Slot};
use orbweb_protocol::peer::{Lane, PeerFrame, SlotEpoch, TailAck};

/// The buffered replies, by kind.
#[derive(Debug)]
pub(crate) struct PendingReplies {
    me: Incarnation,
    /// For each owner: its slots that this node has promised to another node.
    fenced: BTreeMap<Incarnation, Vec<SlotEpoch>>,
    /// For each owner: the acknowledgements of its changes.
    acks: BTreeMap<Incarnation, Vec<TailAck>>,
    /// For requesters: responses to requests that waited for a slot that this node has lost.
    redirects: Vec<(Incarnation, PeerFrame)>,
}

impl PendingReplies {
    pub(crate) fn new(me: Incarnation) -> Self {
        Self { me, fenced: BTreeMap::new(), acks: BTreeMap::new(), redirects: Vec::new() }
    }

    /// Notifies an owner that this node has promised its slot to another node.
    pub(crate) fn fence(&mut self, owner: Incarnation, slot: Slot, promised: Epoch) {
        if owner != self.me && promised.owner != owner {
            self.fenced.entry(owner).or_default().push(SlotEpoch { slot, epoch: promised });
        }
    }

    /// Makes room for this many acknowledgements to an owner.
    pub(crate) fn reserve_acks(&mut self, owner: Incarnation, count: usize) {
        self.acks.entry(owner).or_default().reserve(count);
    }

    /// Acknowledges changes of a slot to its owner.
    pub(crate) fn ack(&mut self, owner: Incarnation, ack: TailAck) {
        let acks = self.acks.entry(owner).or_default();
        match acks.last_mut().filter(|last| last.slot == ack.slot) {
            Some(last) => *last = ack,
            None => acks.push(ack),
        }
    }

    /// Queues a frame for a requester.
    pub(crate) fn redirect(&mut self, requester: Incarnation, frame: PeerFrame) {
        self.redirects.push((requester, frame));
    }

    /// Sends all buffered replies.
    pub(crate) fn flush(&mut self, out: &mut Output) {
        if self.fenced.is_empty() && self.acks.is_empty() && self.redirects.is_empty() {
            return;
        }
        // `Fenced` goes first. Otherwise an owner would count the acknowledgements as coming from a node that still
        // accepts its epoch.
        for (owner, slots) in std::mem::take(&mut self.fenced) {
            out.send(owner, Lane::Control, PeerFrame::Fenced { slots });
        }
        for (owner, slots) in std::mem::take(&mut self.acks) {
            if !slots.is_empty() {
                out.send(owner, Lane::Control, PeerFrame::Replicated { slots });
            }
        }
        for (requester, frame) in std::mem::take(&mut self.redirects) {
            out.send(requester, Lane::Data, frame);
        }
    }
}
