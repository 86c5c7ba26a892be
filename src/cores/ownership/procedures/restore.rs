//! Gives this node what its disk has. The node is a new incarnation then: it has no role, and its data is that of any
//! holder. Claims bring together what the nodes have.
use super::disk::DiskState;
use crate::mutant::{Rule, without};
use crate::ownership::data::slot_data::SnapshotAssembler;
use crate::protocol::channel::Channel;
use crate::protocol::ids::{Epoch, Slot};
use crate::protocol::peer::SlotSnapshot;
use crate::protocol::time::Millis;

/// The data that a disk has of a slot.
#[derive(Clone, PartialEq, Debug)]
pub struct StoredSlot {
    /// The highest epoch that the node had promised.
    pub promised: Epoch,
    /// All that it held, in parts.
    pub parts: Vec<SlotSnapshot>,
}

impl DiskState<'_> {
    /// Takes what was kept of a slot. Call this before the first outlook.
    pub fn restore(&mut self, slot: Slot, stored: StoredSlot, now: Millis) {
        let Some(state) = self.slots.get_mut(slot) else { return };
        let (mut assembler, mut highest) = (SnapshotAssembler::default(), stored.promised);
        let data = state.data_or_insert(&mut self.node.slots_with_data);
        for mut snapshot in stored.parts.into_iter().filter_map(|part| assembler.push(part)) {
            let streams = snapshot.streams.iter().map(|stream| &stream.channel);
            let channels: Vec<Channel> =
                streams.chain(snapshot.users.iter().map(|user| &user.user)).cloned().collect();
            // The disk doesn't know of subscribers. They come back in a moment, with their positions. So a quiet stream
            // stays for one more time to live.
            for stream in &mut snapshot.streams {
                stream.idle_ms = stream.idle_ms.min(stream.options.history_ttl_ms);
            }
            // The disk has events of all kinds.
            if let Some(events) = snapshot.extras.as_mut().and_then(|extras| extras.events.as_mut())
            {
                events.pending.retain(|event| self.node.webhook_filter.includes_pending(event));
            }
            data.merge_from(snapshot, false, now);
            highest = highest.max(data.max_epoch_of(&channels).unwrap_or(Epoch::NONE));
        }
        data.expire(now, false);
        if data.is_empty() {
            state.drop_data(self.node);
        } else {
            self.node.memory.usage.record_resize(data, 0);
        }
        // The next epoch must be above all that there were, or a client could take a later publication for an
        // earlier one.
        if !without(Rule::EpochFloor) {
            state.restore(highest);
        }
    }
}
