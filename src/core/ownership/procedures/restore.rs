//! Restores this node's data from its disk. The node is then a new incarnation: it has no role, and its data is an
//! ordinary replica. Claims merge the data of all nodes.
use super::disk::DiskState;
use crate::data::slot_data::{SlotData, SnapshotAssembler};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Epoch, Slot};
use orbweb_protocol::mutant::{Rule, is_disabled};
use orbweb_protocol::peer::SlotSnapshot;
use orbweb_protocol::time::Millis;

/// The data of a slot, as read from a disk.
#[derive(Clone, PartialEq, Debug)]
pub struct StoredSlot {
    /// The highest epoch that the node had promised.
    pub promised: Epoch,
    /// A snapshot of all its data, in parts.
    pub parts: Vec<SlotSnapshot>,
}

impl DiskState<'_> {
    /// Restores a slot. Call this before the first cluster state is set.
    pub fn restore(&mut self, slot: Slot, stored: StoredSlot, now: Millis) {
        let Some(state) = self.slots.get_mut(slot) else { return };
        let (mut assembler, mut highest) = (SnapshotAssembler::default(), stored.promised);
        let mut data = SlotData::default();
        for mut snapshot in stored.parts.into_iter().filter_map(|part| assembler.push(part)) {
            let streams = snapshot.streams.iter().map(|stream| &stream.channel);
            let channels: Vec<Channel> =
                streams.chain(snapshot.users.iter().map(|user| &user.user)).cloned().collect();
            // The disk doesn't know the subscribers. They reconnect soon, with their positions. So an idle stream is
            // kept for one more TTL.
            for stream in &mut snapshot.streams {
                stream.idle_ms = stream.idle_ms.min(stream.options.history_ttl_ms);
            }
            // The disk has events of all kinds, including those that the backend doesn't subscribe to.
            if let Some(events) =
                snapshot.extensions.as_mut().and_then(|extensions| extensions.events.as_mut())
            {
                events.pending.retain(|event| self.node.webhook_filter.includes_pending(event));
            }
            data.merge_from(snapshot, false, now);
            highest = highest.max(data.max_epoch_of(&channels).unwrap_or(Epoch::NONE));
        }
        data.expire(now, false);
        if !data.is_empty() {
            state.restore_data(data, self.node);
        }
        // The next epoch must be above all earlier ones. Otherwise a client could mistake a later publication for an
        // earlier one.
        if !is_disabled(Rule::EpochFloor) {
            state.restore(highest);
        }
    }
}
