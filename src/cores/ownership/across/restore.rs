//! Gives this node what its disk has. The node is a new incarnation then: it has no role, and its data is that of any
//! holder. Claims bring together what the nodes have.
use super::disk::Disk;
use crate::mutant::{Rule, without};
use crate::ownership::data::holding::Pieces;
use crate::protocol::channel::Channel;
use crate::protocol::ids::{Epoch, Slot};
use crate::protocol::peer::SlotCopy;
use crate::protocol::time::Millis;

/// The data that a disk has of a slot.
#[derive(Clone, PartialEq, Debug)]
pub struct StoredSlot {
    /// The highest epoch that the node had promised.
    pub promised: Epoch,
    /// All that it held, in parts.
    pub parts: Vec<SlotCopy>,
}

impl Disk<'_> {
    /// Takes what was kept of a slot. Call this before the first outlook.
    pub fn restore(&mut self, slot: Slot, kept: StoredSlot, now: Millis) {
        let Some(state) = self.slots.get_mut(slot) else { return };
        let (mut pieces, mut highest) = (Pieces::default(), kept.promised);
        let holding = state.hold(&mut self.node.held);
        for mut copy in kept.parts.into_iter().filter_map(|part| pieces.join(part)) {
            let streams = copy.streams.iter().map(|stream| &stream.channel);
            let channels: Vec<Channel> =
                streams.chain(copy.users.iter().map(|user| &user.user)).cloned().collect();
            // The disk doesn't know of subscribers. They come back in a moment, with their positions. So a quiet stream
            // stays for one more time to live.
            for stream in &mut copy.streams {
                stream.idle_ms = stream.idle_ms.min(stream.options.history_ttl_ms);
            }
            // The disk has events of all kinds.
            if let Some(events) = copy.rare.as_mut().and_then(|rare| rare.events.as_mut()) {
                events.waiting.retain(|event| self.node.wanted.has_event(event));
            }
            holding.merge_from(copy, false, now);
            highest = highest.max(holding.epoch_of(&channels).unwrap_or(Epoch::NONE));
        }
        holding.expire(now, false);
        if holding.is_empty() {
            state.drop_holding(self.node);
        } else {
            self.node.memory.usage.note(holding, 0);
        }
        // The next epoch must be above all that there were, or a client could take a later publication for an
        // earlier one.
        if !without(Rule::EpochFloor) {
            state.restore(highest);
        }
    }
}
