//! Answers that a node owes to others. They are gathered while an event is handled, and sent after it.
use std::collections::BTreeMap;

use crate::ownership::slot::output::Output;
use crate::protocol::ids::{Epoch, Incarnation, Slot};
use crate::protocol::peer::{Lane, PeerFrame, SlotEpoch, TailAck};

/// See the module.
#[derive(Debug)]
pub(crate) struct PendingReplies {
    me: Incarnation,
    /// For owners: which of their slots were promised to others.
    fenced: BTreeMap<Incarnation, Vec<SlotEpoch>>,
    /// For owners: which of their changes are held here.
    acks: BTreeMap<Incarnation, Vec<TailAck>>,
    /// For gateways: answers to what waited for a slot that this node has lost.
    redirects: Vec<(Incarnation, PeerFrame)>,
}

impl PendingReplies {
    pub(crate) fn new(me: Incarnation) -> Self {
        Self { me, fenced: BTreeMap::new(), acks: BTreeMap::new(), redirects: Vec::new() }
    }

    /// Makes sure that an owner hears that this node has promised its slot to another one.
    pub(crate) fn fence(&mut self, owner: Incarnation, slot: Slot, promised: Epoch) {
        if owner != self.me && promised.owner != owner {
            self.fenced.entry(owner).or_default().push(SlotEpoch { slot, epoch: promised });
        }
    }

    /// Tells an owner how far this node holds the changes of a slot.
    pub(crate) fn ack(&mut self, owner: Incarnation, ack: TailAck) {
        let acks = self.acks.entry(owner).or_default();
        match acks.last_mut().filter(|last| last.slot == ack.slot) {
            Some(last) => *last = ack,
            None => acks.push(ack),
        }
    }

    /// Answers a gateway.
    pub(crate) fn redirect(&mut self, gateway: Incarnation, frame: PeerFrame) {
        self.redirects.push((gateway, frame));
    }

    /// Sends all of this.
    pub(crate) fn flush(&mut self, out: &mut Output) {
        if self.fenced.is_empty() && self.acks.is_empty() && self.redirects.is_empty() {
            return;
        }
        // `Fenced` goes first, so that an owner doesn't take the acknowledgements after it for those of a
        // node that is still bound to it.
        for (owner, slots) in std::mem::take(&mut self.fenced) {
            out.send(owner, Lane::Control, PeerFrame::Fenced { slots });
        }
        for (owner, slots) in std::mem::take(&mut self.acks) {
            out.send(owner, Lane::Control, PeerFrame::Replicated { slots });
        }
        for (gateway, frame) in std::mem::take(&mut self.redirects) {
            out.send(gateway, Lane::Data, frame);
        }
    }
}
