//! Restores this node's data from its disk. The node is then a new incarnation: it has no role, and its data is an
//! ordinary replica. Claims merge the data of all nodes.
use super::disk::DiskState;
use crate::data::slot_data::{SlotData, SnapshotAssembler, SnapshotParts};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Epoch, Slot};
use orbweb_protocol::peer::RecentChange;
use orbweb_protocol::time::Millis;

/// How many parts of a snapshot one step restores. Gossip and links run between two steps.
const PARTS_PER_STEP: usize = 8;

/// The data of a slot, as read from a disk. It is restored part by part.
#[derive(Debug)]
pub struct StoredSlot {
    /// The highest epoch that the node had promised, or that the parts so far have.
    pub promised: Epoch,
    parts: SnapshotParts,
    recent: Vec<RecentChange>,
    /// The time of the replay, from which the TTLs in the parts count.
    read_at: Millis,
    assembler: SnapshotAssembler,
    restored: SlotData,
}

impl StoredSlot {
    pub(super) fn new(slot: Slot, promised: Epoch, data: &SlotData, read_at: Millis) -> Self {
        Self {
            promised,
            parts: data.start_snapshot(slot, &[], None, read_at),
            recent: data.values.recent_changes(read_at).collect(),
            read_at,
            assembler: SnapshotAssembler::default(),
            restored: SlotData::default(),
        }
    }
}

impl DiskState<'_> {
    /// Restores a slot. Call this before the first cluster state is set.
    pub fn restore(&mut self, slot: Slot, stored: StoredSlot, now: Millis) {
        let mut rest = Some(stored);
        while let Some(stored) = rest {
            rest = self.restore_step(slot, stored, now);
        }
    }

    /// Restores some parts of a slot, and returns the rest.
    pub fn restore_step(
        &mut self,
        slot: Slot,
        mut stored: StoredSlot,
        now: Millis,
    ) -> Option<StoredSlot> {
        let state = self.slots.get_mut(slot)?;
        let StoredSlot { promised: highest, parts, read_at, assembler, restored: data, .. } =
            &mut stored;
        let parts_of_step = std::iter::from_fn(|| parts.next(*read_at)).take(PARTS_PER_STEP);
        for mut part in parts_of_step.filter_map(|part| assembler.push(part, now)) {
            let snapshot = &mut part.snapshot;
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
            data.merge_from(part, false, now);
            *highest = data.max_epoch_of(&channels).unwrap_or(Epoch::NONE).max(*highest);
        }
        if !stored.parts.is_empty() {
            return Some(stored);
        }
        let StoredSlot { promised: highest, recent, restored: mut data, .. } = stored;
        if let Some(table) = data.values.existing_mut() {
            table.restore_recent(recent, now);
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
        None
    }
}
