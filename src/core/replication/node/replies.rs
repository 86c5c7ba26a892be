//! Replies to other nodes. They are buffered while an event is handled, and sent after it.
use std::collections::BTreeMap;

use crate::message::Message;
use crate::replicated::Replicated;
use orbweb_primitives::frames::{Lane, SlotEpoch, TailAck};
use orbweb_primitives::ids::{Epoch, Incarnation, Slot};

/// The buffered replies, by kind.
#[derive(Debug)]
pub(crate) struct PendingReplies {
    me: Incarnation,
    /// For each owner: its slots that this node has promised to another node.
    fenced: BTreeMap<Incarnation, Vec<SlotEpoch>>,
    /// For each owner: the acknowledgements of its changes.
    acks: BTreeMap<Incarnation, Vec<TailAck>>,
}

impl PendingReplies {
    pub(crate) fn new(me: Incarnation) -> Self {
        Self { me, fenced: BTreeMap::new(), acks: BTreeMap::new() }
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

    /// Sends all buffered replies.
    pub(crate) fn flush<A: Replicated>(&mut self, out: &mut A::Output) {
        if self.fenced.is_empty() && self.acks.is_empty() {
            return;
        }

        // `Fenced` goes first. Otherwise an owner would count the acknowledgements as coming from a node that still
        // accepts its epoch.
        while let Some((owner, slots)) = self.fenced.pop_first() {
            A::send(out, &[owner], Lane::Control, Message::Fenced(slots));
        }
        while let Some((owner, acks)) = self.acks.pop_first() {
            if !acks.is_empty() {
                A::send(out, &[owner], Lane::Control, Message::Replicated(acks));
            }
        }
    }
}
